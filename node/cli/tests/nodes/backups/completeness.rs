//! A restore gives all that was there at its time, whatever was backed up later.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;

use starling_client::{Client, NodeId, Start};
use starling_node::io::time::utc;
use starling_wire::KeyspaceStep;

use super::{cluster_of, json, log, put};
use crate::harness::cluster::{Cluster, fails};
use crate::harness::until;

/// A time between all that has happened in a cluster of one node, and all that will.
async fn mark_time(client: &Client) -> String {
    let now_ms = async || client.keyspace_states().await.unwrap().1;
    let at_ms = now_ms().await + 1;
    until(async || at_ms < now_ms().await).await;
    utc(at_ms)
}

#[tokio::test]
async fn settings_and_log_starts_are_those_of_the_time_also_between_two_series() {
    let cluster = cluster_of(1);
    let client = cluster.client().await;
    cluster.succeeds("keyspace create orders -p 1");
    put(&client, 0..10, 10).await;
    let id = log(&client, "orders", Start::Earliest).await.1.keyspace;
    cluster.succeeds("backup create backups");
    let before = mark_time(&client).await;
    cluster.succeeds("keyspace alter orders --ttl 1h");
    let delete = KeyspaceStep::DeleteRecords { partition: 0, before: 7 };
    client.step_keyspace("orders", id, delete).await.unwrap();
    let after = mark_time(&client).await;
    // The series begins without the keyspace, whose log no longer has its beginning.
    cluster.succeeds("backup create backups --full -k default");
    cluster.succeeds("backup create backups");
    for (name, at, ttl_ms, events) in
        [("before", before, None, 10), ("after", after, Some(3_600_000), 3)]
    {
        cluster.succeeds(&format!("backup restore backups -k orders --as {name} --at {at}"));
        assert_eq!(json(&cluster, &format!("keyspace show {name}"))["ttl_ms"].as_u64(), ttl_ms);
        assert_eq!(log(&client, name, Start::Earliest).await.0.len(), events);
    }
}

#[test]
fn no_narrow_backup_empty_successor_prune_or_stray_file_hides_a_keyspace() {
    let (old, dir) = (cluster_of(1), tempfile::tempdir().unwrap());
    let target = dir.path().display();
    let prune = |cluster: &Cluster, flags: &str| {
        json(cluster, &format!("backup prune {target} --keep 1ms{flags}"))["deleted"].to_string()
    };
    for name in ["orders", "invoices"] {
        old.succeeds(&format!("keyspace create {name} -p 1"));
        old.succeeds(&format!("put -k {name} key first"));
    }
    old.succeeds("put key hello");
    old.succeeds(&format!("backup create {target}"));
    for folder in ["", "series-000001/manifests", "series-000001/packs"] {
        for name in [&b"Icon\r"[..], &b"r\xe9sum\xe9.txt"[..]] {
            fs::write(dir.path().join(folder).join(OsStr::from_bytes(name)), "").unwrap();
        }
    }
    old.succeeds("put -k orders key second");
    old.succeeds(&format!("backup create {target} --full -k orders"));
    assert_eq!(prune(&old, " --dropped"), "[]");
    drop(old);

    let new = cluster_of(1);
    new.succeeds(&format!("backup create {target} --full"));
    assert_eq!(prune(&new, " --dropped"), "[]");
    new.succeeds(&format!("backup restore {target}"));
    for (name, value) in [("orders", "second"), ("invoices", "first"), ("default", "hello")] {
        assert_eq!(new.succeeds(&format!("get -k {name} key")).trim(), value);
    }
    new.succeeds("keyspace drop invoices --yes");
    new.succeeds(&format!("backup create {target}"));
    assert_eq!(prune(&new, ""), "[2]");
    assert_eq!(prune(&new, " --dropped"), "[1]");
    assert_eq!(new.succeeds(&format!("--json backup verify {target}")).lines().count(), 1);
}

#[test]
fn a_keyspace_that_is_gone_is_named_also_after_a_new_series_or_behind_an_empty_namesake() {
    let (old, dir) = (cluster_of(1), tempfile::tempdir().unwrap());
    let target = dir.path().display();
    old.succeeds("keyspace create orders -p 1");
    old.succeeds("put -k orders key paid");
    old.succeeds("put key hello");
    old.succeeds(&format!("backup create {target}"));
    old.succeeds("keyspace drop orders --yes");
    old.succeeds("keyspace create orders -p 1");
    old.succeeds(&format!("backup create {target}"));
    let names_it = |cluster: &Cluster, flags: &str| {
        let output = cluster.run(&format!("backup restore {target}{flags}"));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(said.matches("an earlier keyspace orders is left out").count(), 1, "{said}");
    };
    names_it(&old, " -k orders --as first");
    old.succeeds(&format!("backup create {target} --full"));
    names_it(&old, " -k orders --as second");
    for _ in 0..2 {
        old.succeeds(&format!("backup create {target} --full"));
    }
    names_it(&old, " -k orders --as third");
    drop(old);
    names_it(&cluster_of(1), "");
}

#[tokio::test]
async fn an_unavailable_keyspace_is_named_and_the_others_are_backed_up() {
    let mut cluster = cluster_of(3);
    cluster.succeeds("keyspace create orders -p 1");
    cluster.succeeds("keyspace create single -r 1 -p 16");
    cluster.succeeds("keyspace create pair -r 2 -p 16");
    let client = cluster.client().await;
    for name in ["single", "pair"] {
        assert!(client.homes(name).await.unwrap().concat().contains(&NodeId(3)));
    }
    cluster.nodes.remove(&3);
    put(&client, 0..5, 10).await;
    assert_eq!(log(&client, "orders", Start::Earliest).await.0.len(), 5);
    // On a busy machine, the short timeout may hit more than those two.
    until(async || {
        let taken =
            cluster.run("backup create backups -k orders -k single -k pair --timeout 700ms");
        let has_orders =
            String::from_utf8_lossy(&cluster.run("backup list backups").stdout).contains("orders");
        if has_orders {
            fails(&taken, 11, "keyspace single is not backed up");
            fails(&taken, 11, "keyspace pair is not backed up");
        }
        has_orders
    })
    .await;
}
