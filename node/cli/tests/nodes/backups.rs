//! Backups of running clusters come back in others, and dropped keyspaces in their own.

mod bucket;
mod completeness;
mod growth;
mod schemas;
mod standbys;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use futures_util::future::try_join_all;
use rand::TryRng;
use rand::rngs::SysRng;
use rustix::process::Signal;
use serde_json::Value;
use starling_client::{Change, ChangesEvent, Client, KeyspaceSettings, LogCursor, Start};
use starling_node::io::time::utc;

use crate::harness::cluster::{Cluster, fails};
use crate::harness::{in_time, signal, until};
use crate::http::metrics;
use crate::http_data::ask;

pub(crate) fn cluster_of(nodes: u64) -> Cluster {
    let mut cluster = Cluster::start(&[]);
    (2..=nodes).for_each(|id| cluster.join(id));
    if 1 < nodes {
        let ids: Vec<String> = (2..=nodes).map(|id| id.to_string()).collect();
        cluster.succeeds(&format!("ring add {} --wait", ids.join(" ")));
    }
    cluster
}

fn json(cluster: &Cluster, arguments: &str) -> Value {
    let printed = cluster.succeeds(&format!("--json {arguments}"));
    serde_json::from_str(printed.lines().last().unwrap()).unwrap()
}

/// The events of a keyspace by partition and offset, and where its logs end.
pub(crate) async fn log(
    client: &Client,
    name: &str,
    from: Start,
) -> (BTreeMap<(u32, u64), Change>, LogCursor) {
    let mut changes = client.keyspace(name).changes().from(from).follow(false).await.unwrap();
    let mut events = BTreeMap::new();
    while let Some(event) = in_time(changes.next()).await.unwrap() {
        if let ChangesEvent::Change(change) = event {
            events.insert((change.partition, change.offset), change);
        }
    }
    (events, changes.cursor())
}

/// Writes values that cannot be compressed.
async fn put(client: &Client, keys: std::ops::Range<u32>, size: usize) {
    let orders = client.keyspace("orders");
    let puts = keys.map(|key| {
        let mut value = vec![0; size];
        SysRng.try_fill_bytes(&mut value).unwrap();
        orders.put(key.to_string(), value).into_future()
    });
    try_join_all(puts).await.unwrap();
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    files
}

#[tokio::test]
async fn partitions_without_news_cost_a_backup_little() {
    const PARTITIONS: f64 = 32.0 * 16.0;
    let cluster = cluster_of(1);
    let client = cluster.client().await;
    for name in (0..32).map(|number| format!("k{number}")) {
        let settings =
            KeyspaceSettings { name: name.as_str().into(), partitions: 16, ..Default::default() };
        in_time(client.create_keyspace(settings)).await.unwrap();
        in_time(client.keyspace(&name).put("key", "value")).await.unwrap();
    }
    assert_eq!(json(&cluster, "backup create backups")["events"], 32);
    let allocations = async || metrics(&cluster.nodes[&1]).await["starling_allocations_total"];
    let before = allocations().await;
    assert_eq!(json(&cluster, "backup create backups")["events"], 0);
    let each = (allocations().await - before) / PARTITIONS;
    // It is about 50, and twice that with a stream for each partition.
    assert!(each < 75.0, "{each} allocations for each partition");

    cluster.succeeds("put -k k7 other value");
    assert_eq!(json(&cluster, "backup create backups")["events"], 1);
}

#[tokio::test]
async fn a_followed_cluster_of_three_comes_back_in_five_as_it_was_before_a_mass_delete() {
    let (mut old, dir) = (cluster_of(3), tempfile::tempdir().unwrap());
    let (client, target) = (old.client().await, dir.path().display());
    for command in ["keyspace create orders -p 4", "put greeting hello", "user add ann"] {
        old.succeeds(command);
    }
    put(&client, 0..100, 100).await;
    let mut follow =
        old.command(&format!("--json backup create {target} --follow --interval 50ms"));
    let mut follow = follow.stdout(Stdio::piped()).spawn().unwrap();
    let mut backups = BufReader::new(follow.stdout.take().unwrap()).lines();
    backups.next().unwrap().unwrap();
    old.succeeds("groups reset billing -k orders --to latest");
    let committed = client.group("billing").offsets().await.unwrap();
    for round in 0..6 {
        put(&client, round * 50..round * 50 + 100, 100).await;
        if round == 2 {
            old.nodes.remove(&3);
        }
    }
    old.succeeds("append -k orders stream one two three");
    let (before, cursor) = log(&client, "orders", Start::Earliest).await;
    let at = utc(before.values().map(|it| it.version.stamp.time.physical_ms()).max().unwrap());
    old.succeeds("groups reset late -k orders --to latest");
    let orders = client.keyspace("orders");
    try_join_all((0..350).map(|key| orders.delete(key.to_string()).into_future())).await.unwrap();
    let deleted = utc(client.observed().physical_ms());
    let until_of = |line: String| serde_json::from_str::<Value>(&line).unwrap()["until"].clone();
    assert!(backups.any(|line| Some(deleted.as_str()) <= until_of(line.unwrap()).as_str()));
    signal(&follow, Signal::TERM);
    backups.for_each(drop);
    follow.wait().unwrap();
    assert!(
        metrics(&old.nodes[&1])
            .await
            .contains_key(r#"starling_backup_age_seconds{keyspace="orders"}"#)
    );
    drop(old);

    let new = cluster_of(5);
    new.succeeds(&format!("backup verify {target}"));
    let restored = json(&new, &format!("backup restore {target} --at {at}"));
    assert_eq!((&restored["groups"], &restored["users"]), (&1.into(), &1.into()), "{restored}");
    let client = new.client().await;
    let (after, ends) = log(&client, "orders", Start::Earliest).await;
    assert!(700 < before.len() && after == before && ends.offsets == cursor.offsets);
    assert_eq!(
        client.keyspace("orders").scan("").pages().next().await.unwrap().unwrap().len(),
        351
    );
    assert_eq!(new.succeeds("get greeting").trim(), "hello");
    assert!(new.succeeds("user list").contains("ann"));
    let offsets = client.group("billing").offsets().await.unwrap();
    assert!(offsets.iter().map(|it| it.offset).eq(committed.iter().map(|it| it.offset)));
    assert!(offsets.iter().all(|it| it.id == ends.keyspace));
    // A cursor of the old cluster goes on with what is new.
    put(&client, 1000..1010, 10).await;
    assert_eq!(log(&client, "orders", cursor.into()).await.0.len(), 10);
    fails(&new.run(&format!("backup restore {target} -k orders")), 13, "never overwritten");
    new.succeeds(&format!("backup restore {target} -k orders --as later"));
    assert_eq!(new.succeeds("scan -k later").lines().count(), 1, "only the append is left");
}

#[tokio::test]
async fn a_partition_whose_log_has_expired_is_taken_whole_and_keeps_its_offsets() {
    let (old, dir) = (
        Cluster::start(&["--set", "storage.changes_bytes_max=1048576"]),
        tempfile::tempdir().unwrap(),
    );
    let (client, target) = (old.client().await, dir.path().display());
    old.succeeds("keyspace create orders -p 2");
    put(&client, 0..40, 100).await;
    old.succeeds("del -k orders 39");
    let first = json(&old, &format!("backup create {target}"));
    assert_eq!(json(&old, &format!("backup create {target}"))["events"], 0, "nothing is new");
    Box::pin(until(async || {
        put(&client, 0..30, 20_000).await;
        log(&client, "orders", Start::Earliest).await.0.keys().all(|(_, offset)| 60 < *offset)
    }))
    .await;
    let taken = old.run(&format!("backup create {target}"));
    assert!(
        String::from_utf8_lossy(&taken.stderr).contains("in 2 partitions, now taken whole"),
        "{taken:?}"
    );
    let (before, cursor) = log(&client, "orders", Start::Earliest).await;

    let new = cluster_of(3);
    new.succeeds(&format!("backup restore {target} -r 3"));
    let restored = new.client().await;
    let (after, ends) = log(&restored, "orders", Start::Earliest).await;
    assert!(!before.is_empty() && before.iter().all(|(place, it)| after.get(place) == Some(it)));
    assert_eq!(ends.offsets, cursor.offsets);
    for command in ["scan -k orders", "history -k orders 0", "history -k orders 39"] {
        let command = format!("--json {command}");
        assert!(new.succeeds(&command) == old.succeeds(&command), "{command}");
    }
    // The versions from before the log do not enter it.
    put(&restored, 0..10, 10).await;
    assert_eq!(log(&restored, "orders", ends.into()).await.0.len(), 10);
    let at = first["until"].as_str().unwrap();
    new.succeeds(&format!("backup restore {target} -k orders --as first --at {at}"));
    assert_eq!(log(&restored, "first", Start::Earliest).await.0.len(), 41);
}

#[tokio::test]
async fn an_interrupted_backup_continues_and_a_damaged_one_shows_nothing() {
    let (cluster, dir) = (cluster_of(1), tempfile::tempdir().unwrap());
    let (client, target) = (cluster.client().await, dir.path().display());
    cluster.succeeds("keyspace create orders -p 1");
    put(&client, 0..100, 100_000).await;
    // At this rate it takes half a minute, and what it has read shows only once it is interrupted.
    let mut pauses = [1, 2, 4, 8, 16].into_iter().map(std::time::Duration::from_secs);
    while !dir.path().join("series-000001/packs").exists() {
        let mut slow =
            cluster.command(&format!("backup create {target} --rate 256KiB")).spawn().unwrap();
        tokio::time::sleep(pauses.next().expect("it reads something")).await;
        signal(&slow, Signal::TERM);
        slow.wait().unwrap();
    }
    let restore = format!("backup restore {target} -k orders --as copy");
    fails(&cluster.run(&restore), 10, "no complete backup");
    assert!(cluster.succeeds(&format!("backup list {target}")).contains("not complete"));
    put(&client, 100..101, 100).await;
    let added = json(&cluster, &format!("backup create {target}"))["events"].as_u64().unwrap();
    assert!((1..101).contains(&added), "{added}");

    let pack = files(&dir.path().join("series-000001/packs")).pop().unwrap();
    let (name, whole) = (pack.file_name().unwrap().to_str().unwrap(), fs::read(&pack).unwrap());
    fs::write(&pack, [&whole[..whole.len() - 1], &[!whole[whole.len() - 1]]].concat()).unwrap();
    let verified = cluster.run(&format!("backup verify {target}"));
    assert!(
        verified.status.code() == Some(1)
            && String::from_utf8_lossy(&verified.stdout).contains(name)
    );
    fails(&cluster.run(&restore), 1, name);
    fails(&cluster.run("get -k copy 0"), 10, "no such keyspace");
    assert!(cluster.succeeds("keyspace list --dropped").contains("copy  being restored"));
    fs::write(&pack, whole).unwrap();
    cluster.succeeds(&restore);
    let (copy, orders) = (
        log(&client, "copy", Start::Earliest).await,
        log(&client, "orders", Start::Earliest).await,
    );
    assert!(copy.0.len() == 101 && copy.0 == orders.0);

    let prune = |keep| {
        json(&cluster, &format!("backup prune {target} --keep {keep}"))["deleted"].to_string()
    };
    assert_eq!(prune("1ms"), "[]", "the newest stays");
    assert_eq!(json(&cluster, &format!("backup create {target} --full -k orders"))["series"], 2);
    assert_eq!((prune("1h"), prune("1ms")), ("[]".to_owned(), "[1]".to_owned()));
    assert_eq!(files(dir.path()).len(), 1);
    assert_eq!(json(&cluster, &format!("backup verify {target}"))["events"], 101);
}

#[tokio::test]
async fn a_keyspace_that_a_program_has_dropped_comes_back_after_the_ring_has_changed() {
    let mut cluster = cluster_of(1);
    let client = cluster.client().await;
    cluster.succeeds("keyspace create orders");
    put(&client, 0..50, 10).await;
    cluster.succeeds("groups reset billing -k orders --to latest");
    let before = log(&client, "orders", Start::Earliest).await;
    assert!(cluster.succeeds("keyspace alter orders --protect").contains("protected"));
    fails(&cluster.run("keyspace drop orders --yes"), 13, "--unprotect");
    assert_eq!(ask(&cluster.nodes[&1], "DELETE /v1/keyspaces/orders", &[], "").await.0, 400);
    cluster.succeeds("keyspace alter orders --unprotect");
    assert!(ask(&cluster.nodes[&1], "DELETE /v1/keyspaces/orders", &[], "").await.0 < 300);
    fails(&cluster.run("get -k orders 7"), 10, "no such keyspace");
    cluster.join(2);
    cluster.succeeds("ring add 2 --wait");
    cluster.succeeds("keyspace create orders");
    assert_eq!(cluster.succeeds("scan -k orders"), "");
    fails(&cluster.run("keyspace undrop orders"), 13, "drop it first");
    cluster.succeeds("keyspace drop orders --yes");
    cluster.succeeds("keyspace undrop orders");
    let client = cluster.client().await;
    assert!(log(&client, "orders", Start::Earliest).await == before);
    let offsets = client.group("billing").offsets().await.unwrap();
    assert_eq!(offsets.iter().map(|it| it.offset).sum::<u64>(), 50);
    client.drop_keyspace("orders").await.unwrap();
    assert_eq!(client.dropped_keyspaces().await.unwrap().len(), 1);
    cluster.succeeds("keyspace purge orders --yes");
    fails(&cluster.run("keyspace undrop orders"), 10, "no dropped keyspace");
}
