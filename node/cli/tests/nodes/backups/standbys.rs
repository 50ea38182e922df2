//! Standbys follow a backup target in another cluster, and are promoted.

use std::process::Stdio;

use starling_client::{ChangesEvent, Client, Start};

use super::{cluster_of, log, put};
use crate::erasing::{SECRET, files_with};
use crate::harness::cluster::{Cluster, fails};
use crate::harness::{Process, exit_code, in_time, until};
use crate::http::metrics;
use crate::queues::{key_of, next, take};
use crate::writers::Writers;

/// Starts a command that goes on until it is stopped.
fn in_background(cluster: &Cluster, arguments: &str) -> Process {
    Process::spawn(cluster.command(arguments).stdout(Stdio::null())).unwrap()
}

async fn standby_time(client: &Client, name: &str) -> u64 {
    let standbys = client.standbys().await.unwrap();
    standbys.iter().find(|it| it.keyspace.name.as_str() == name).map_or(0, |it| it.until_ms)
}

#[tokio::test]
async fn a_planned_move_loses_no_write_and_the_way_back_is_another() {
    let (old, new, dir) = (cluster_of(1), cluster_of(3), tempfile::tempdir().unwrap());
    let (there, back) = (dir.path().join("there"), dir.path().join("back"));
    let (there, back) = (there.display(), back.display());
    for command in
        ["keyspace create orders -p 4", "user add ann", "index create -k orders by-n --field n"]
    {
        old.succeeds(command);
    }
    let (client, moved) = (old.client().await, new.client().await);
    let orders = client.keyspace("orders");
    orders.put("first", r#"{"n":1}"#).await.unwrap();
    let queue = orders.queue("mail");
    queue.create(&[]).await.unwrap();
    next(&queue).await.acknowledge().await.unwrap();
    let writers = Writers::start(&old, "orders").await;
    old.succeeds(&format!("backup create {there}"));
    let mut follower = in_background(&new, &format!("backup follow {there} -r 3 --interval 50ms"));
    until(async || 0 < standby_time(&moved, "orders").await).await;
    fails(&new.run("get -k orders first"), 10, "no such keyspace");
    assert!(new.succeeds("keyspace list --dropped").contains("orders  a standby as of"));
    let age = r#"starling_standby_age_seconds{keyspace="orders"}"#;
    until(async || metrics(&new.nodes[&2]).await.contains_key(age)).await;

    // A new series, a new keyspace and a new setting arrive too.
    old.succeeds(&format!("backup create {there} --full"));
    old.succeeds("keyspace create late -p 1");
    old.succeeds("keyspace alter orders --ordered");
    old.succeeds("groups reset billing -k orders --to latest");
    writers.make_progress().await;
    old.succeeds("keyspace alter orders --read-only");
    old.succeeds(&format!("backup create {there}"));
    let said = new.succeeds(&format!("backup promote {there}"));
    assert!(said.contains("1 group, 1 queue and 1 user"), "{said}");
    assert_eq!(said.matches("no write is lost").count(), 1, "{said}");
    assert_eq!(exit_code(&mut follower).await, Some(0));

    let acknowledged = writers.refused().await;
    let (before, cursor) = log(&client, "orders", Start::Earliest).await;
    let (after, ends) = log(&moved, "orders", Start::Earliest).await;
    assert!(after == before && ends.offsets == cursor.offsets);
    acknowledged.assert_are(after.values());
    let orders = moved.keyspace("orders");
    moved.transaction().step(orders.put("second", r#"{"n":2}"#)).await.unwrap();
    assert_eq!(log(&moved, "orders", cursor.clone().into()).await.0.len(), 1);
    assert_eq!(in_time(orders.index("by-n").query().collect()).await.unwrap().len(), 2);
    assert!(key_of(&next(&orders.queue("mail")).await) != "first");

    new.succeeds("keyspace alter orders --read-only");
    new.succeeds(&format!("backup create {back}"));
    fails(&old.run(&format!("backup follow {back} -k orders --once")), 13, "--replace");
    old.succeeds(&format!("backup follow {back} -k orders --once --replace"));
    old.succeeds(&format!("backup promote {back} -k orders --replace"));
    old.succeeds("put -k orders third value");
    assert_eq!(log(&old.client().await, "orders", cursor.into()).await.0.len(), 2);
}

#[tokio::test]
async fn after_a_loss_no_offset_is_used_twice_and_a_consumer_that_was_ahead_gets_a_gap() {
    let (old, new, dir) = (cluster_of(1), cluster_of(1), tempfile::tempdir().unwrap());
    let (client, target) = (old.client().await, dir.path().display());
    old.succeeds("keyspace create orders -p 1");
    old.succeeds("queue create -k orders mail");
    put(&client, 0..10, 10).await;
    let behind = log(&client, "orders", Start::Earliest).await.1;
    put(&client, 10..20, 10).await;
    old.succeeds("groups reset billing -k orders --to latest");
    old.succeeds(&format!("backup create {target}"));
    new.succeeds(&format!("backup follow {target} --once"));
    put(&client, 20..30, 10).await;
    let mut reader =
        client.keyspace("orders").changes().from(Start::Earliest).follow(false).await.unwrap();
    while in_time(reader.next()).await.unwrap().is_some() {}
    let ahead = reader.checkpoint();
    drop(old);

    let said = new.succeeds(&format!("backup promote {target}"));
    assert!(said.contains("later writes are lost"), "{said}");
    new.succeeds(&format!("backup promote {target}"));
    let client = new.client().await;
    put(&client, 100..105, 10).await;
    let (events, _) = log(&client, "orders", Start::Earliest).await;
    assert!(events.len() == 25 && events.keys().all(|(_, offset)| !(20..1000).contains(offset)));
    assert_eq!(log(&client, "orders", behind.into()).await.0.len(), 15);
    let orders = client.keyspace("orders");
    let mut reader = orders.changes().resume(ahead).follow(false).await.unwrap();
    assert!(matches!(in_time(reader.next()).await, Ok(Some(ChangesEvent::Gap { .. }))));
    let mut rest = 0;
    while let Some(event) = in_time(reader.next()).await.unwrap() {
        assert!(matches!(event, ChangesEvent::Change(_)), "{event:?}");
        rest += 1;
    }
    assert_eq!(rest, 5);

    // Whatever counts what is left must not count the hole.
    assert!(new.succeeds("groups describe billing").contains(" 5 events left"));
    let queue = orders.queue("mail");
    assert_eq!(queue.describe().await.unwrap().backlog(), 25);
    queue.acknowledge(&take(&queue, 25).await).await.unwrap();
    new.succeeds("backup create again");
    new.succeeds("backup restore again -k orders --as copy");
    assert!(log(&client, "copy", Start::Earliest).await.0 == events);
}

#[tokio::test]
async fn a_standby_takes_erasures_and_is_not_given_up_for_another_cluster() {
    let (old, new, dir) = (cluster_of(1), cluster_of(1), tempfile::tempdir().unwrap());
    let (target, other) = (dir.path().join("right"), dir.path().join("wrong"));
    let (target, other) = (target.display(), other.display());
    let follow = format!("backup follow {target} --once");
    old.succeeds("keyspace create orders -p 2");
    old.succeeds(&format!("put -k orders ada {SECRET}"));
    old.succeeds("put -k orders bob public");
    old.succeeds(&format!("backup create {target}"));
    new.succeeds(&follow);
    assert!(!files_with(&new.data_dir(1), SECRET).is_empty());
    old.succeeds("erase -k orders ada --yes");
    old.succeeds(&format!("backup create {target}"));
    new.succeeds(&follow);
    new.succeeds("erase --now --timeout 120s");
    assert_eq!(files_with(&new.data_dir(1), SECRET), Vec::<std::path::PathBuf>::new());

    let stranger = cluster_of(1);
    stranger.succeeds("keyspace create orders -p 2");
    stranger.succeeds(&format!("backup create {other}"));
    for command in ["follow --once", "follow --once --anew", "promote"] {
        fails(&new.run(&format!("backup {command} {other}")), 2, "different cluster");
    }
    new.succeeds(&format!("{follow} --anew"));
    new.succeeds(&format!("backup promote {target}"));
    assert_eq!(new.succeeds("scan -k orders").lines().count(), 1);
}

#[tokio::test]
async fn retention_keeps_a_standby_small() {
    let (old, new, dir) = (cluster_of(1), cluster_of(1), tempfile::tempdir().unwrap());
    let (client, target) = (old.client().await, dir.path().display());
    old.succeeds("keyspace create orders -p 1 --log-age 1s --history-versions 1");
    for _ in 0..3 {
        put(&client, 0..20, 100).await;
        old.succeeds(&format!("backup create {target}"));
        new.succeeds(&format!("backup follow {target} --once"));
    }
    old.succeeds("keyspace alter orders --read-only");
    old.succeeds(&format!("backup create {target}"));
    new.succeeds(&format!("backup promote {target}"));
    let client = new.client().await;
    Box::pin(until(async || log(&client, "orders", Start::Earliest).await.0.is_empty())).await;
    assert_eq!(new.succeeds("--json scan -k orders"), old.succeeds("--json scan -k orders"));
}

#[tokio::test]
async fn a_standby_follows_a_growth_but_not_a_new_keyspace_of_its_name() {
    let (old, new, dir) = (cluster_of(1), cluster_of(1), tempfile::tempdir().unwrap());
    let (client, target) = (old.client().await, dir.path().display());
    let follow = || {
        old.succeeds(&format!("backup create {target}"));
        let output = new.run(&format!("backup follow {target} --once"));
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    for name in ["orders", "stock"] {
        old.succeeds(&format!("keyspace create {name} -p 1"));
        old.succeeds(&format!("put -k {name} key value"));
    }
    // The running job keeps the growth from its last step, so a backup falls between its two runs.
    let job = next(&client.keyspace("orders").queue("mail")).await;
    fails(&old.run("keyspace grow orders -p 2"), 11, "the copy is ready");
    follow();
    job.acknowledge().await.unwrap();
    old.succeeds("keyspace grow orders -p 2");
    assert!(follow().contains("orders is restored again"));

    old.succeeds("keyspace drop stock --yes");
    old.succeeds("keyspace create stock -p 1");
    assert!(follow().contains("stock does not continue its standby"));
    new.succeeds(&format!("backup promote {target} -k stock"));
    assert_eq!(new.succeeds("get -k stock key").trim(), "value");
}

#[tokio::test]
async fn the_promotion_of_one_keyspace_leaves_the_others_followed() {
    let (old, new, dir) = (cluster_of(1), cluster_of(1), tempfile::tempdir().unwrap());
    let (client, target) = (new.client().await, dir.path().display());
    old.succeeds("keyspace create orders -p 1");
    old.succeeds("keyspace create stock -p 1");
    old.succeeds(&format!("backup create {target}"));
    new.succeeds(&format!("backup promote {target} -k stock"));
    let _follower = in_background(&new, &format!("backup follow {target} --interval 50ms"));
    until(async || 0 < standby_time(&client, "orders").await).await;
    // Nor does a program that starts too early stop the follower.
    new.succeeds("keyspace create orders");
    for _ in 0..3 {
        let before = standby_time(&client, "orders").await;
        old.succeeds(&format!("backup create {target}"));
        until(async || before < standby_time(&client, "orders").await).await;
    }
}
