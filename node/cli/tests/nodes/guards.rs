//! What keeps an operator from harming a cluster by mistake, and what `status` warns of.

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use crate::harness::cluster::{Cluster, fails};
use crate::harness::until;

#[test]
fn the_keyspaces_of_the_system_are_neither_dropped_nor_weakened() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 5");
    fails(&cluster.run("keyspace create _groups --durability interval"), 13, "own keyspaces");
    cluster.succeeds("queue create jobs");
    cluster.succeeds("user add ann");
    for name in ["_groups", "_users"] {
        fails(&cluster.run(&format!("keyspace drop {name} --yes")), 13, "cannot be dropped");
        for setting in ["--durability interval", "--write-level any", "--read-level one"] {
            fails(&cluster.run(&format!("keyspace alter {name} {setting}")), 13, "own keyspaces");
        }
        cluster.succeeds(&format!("keyspace alter {name} --write-level all"));
    }
    assert!(cluster.succeeds("queue list").contains("jobs"));

    cluster.succeeds("index create i --field f --no-wait");
    let listed = cluster.succeeds("keyspace list --json");
    let entries = listed.split('"').find(|word| word.starts_with("_index.")).unwrap();
    fails(&cluster.run(&format!("keyspace alter {entries} --ttl 1h")), 13, "must not expire");
}

#[test]
fn status_warns_of_logins_without_grants_for_groups() {
    let logins = ["--set", "access.enabled=true", "--set", "access.admins=development"];
    let grants = [&logins[..], &["--set", "access.group_grants=true"]].concat();
    for (flags, is_open) in [(&logins[..], true), (&grants[..], false), (&[][..], false)] {
        let status = Cluster::start(flags).succeeds("status --wait-complete");
        assert_eq!(status.contains("lets every reader"), is_open, "{status}");
    }
}

#[tokio::test]
async fn status_blames_a_lack_of_file_descriptors_and_not_the_disk() {
    let cluster = Cluster::start(&[]);
    let table = cluster.client().await.keyspace("default");
    table.put("key", "value").await.unwrap();
    let node = Some(Pid::from_child(&cluster.nodes[&1].child));
    let limit = Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) };
    let usual = prlimit(node, Resource::Nofile, limit).unwrap();
    let status = || String::from_utf8(cluster.run("status").stdout).unwrap();
    // The log needs a new segment sooner or later, and storage then waits for a descriptor.
    let writer = tokio::spawn(async move {
        loop {
            _ = table.put("key", vec![7_u8; 4 << 20]).await;
        }
    });
    let client = cluster.client().await;
    until(async || {
        let health = client.health(starling_client::NodeId(1)).await.unwrap().unwrap();
        !health.stalled.is_empty()
    })
    .await;
    let told = status();
    assert!(told.contains("no file descriptors left") && !told.contains("stalled"), "{told}");
    writer.abort();
    prlimit(node, Resource::Nofile, usual).unwrap();
    until(async || !status().contains("file descriptors")).await;
}
