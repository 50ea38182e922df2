//! Readers of logs that have locks: what they commit, and what is said to be left for them.

use std::time::Duration;

use serde_json::Value;
use starling_client::{ChangesEvent, Client, Keyspace, KeyspaceSettings, Start};
use tokio::time::Instant;

use crate::harness::{Node, in_time, until};
use crate::http::metrics;
use crate::http_data::ask;
use crate::http_semantics::{client, start};

/// Creates the keyspaces `orders` and `stock`, of one log each, and returns the first.
pub(crate) async fn create_shop(client: &Client) -> Keyspace {
    for name in ["orders", "stock"] {
        let settings = KeyspaceSettings {
            name: name.into(),
            partitions: 1,
            conditional_only: true,
            ..KeyspaceSettings::default()
        };
        client.create_keyspace(settings).await.unwrap();
    }
    client.keyspace("orders")
}

/// Writes an order by a transaction, so that its event follows locks.
pub(crate) async fn order(client: &Client, number: u32) {
    let key = format!("order/{number}");
    let put = |name| client.keyspace(name).put(key.clone(), r#"{"n":1}"#);
    client.transaction().step(put("orders")).step(put("stock")).await.unwrap();
}

/// Checks the first order by a transaction, so that the log of `orders` ends with locks.
pub(crate) async fn check_order(client: &Client) {
    let check = client.keyspace("orders").check("order/0").if_exists();
    let put = client.keyspace("stock").put("checked", "yes");
    client.transaction().step(check).step(put).await.unwrap();
}

/// The end of the log, once it has all writes that were acknowledged.
pub(crate) async fn end_of(keyspace: &Keyspace) -> u64 {
    let mut changes = keyspace.changes().from(Start::Earliest).follow(false).await.unwrap();
    while changes.next().await.unwrap().is_some() {}
    changes.cursor().offsets[&0]
}

async fn get(node: &Node, path: &str) -> Value {
    serde_json::from_str(&ask(node, &format!("GET /v1/{path}"), &[], "").await.1).unwrap()
}

#[tokio::test]
async fn the_backlog_of_a_queue_and_its_oldest_job_leave_out_locks() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let client = client(&node).await;
    let orders = create_shop(&client).await;
    let queue = orders.queue("shipping");
    queue.create(&[]).await.unwrap();
    for number in 0..5 {
        order(&client, number).await;
    }
    check_order(&client).await;
    let end = end_of(&orders).await;
    for left in (1..=5).rev() {
        let progress = queue.describe().await.unwrap().partitions.remove(0);
        let jobs = in_time(queue.receive().max(1).wait(Duration::from_secs(30))).await.unwrap();
        let change = jobs[0].change();
        let written_ms = change.version.stamp.time.physical_ms();
        assert_eq!(
            (progress.backlog, progress.offset, progress.oldest_ms),
            (left, change.offset, Some(written_ms))
        );
        queue.acknowledge(&jobs).await.unwrap();
    }
    check_order(&client).await;
    assert!(end < end_of(&orders).await);
    let progress = queue.describe().await.unwrap().partitions.remove(0);
    assert_eq!((progress.backlog, progress.offset, progress.oldest_ms), (0, progress.end, None));
}

#[tokio::test]
async fn the_lag_of_a_group_leaves_out_locks_wherever_it_is_shown() {
    const LAG: &str = r#"starling_group_lag_events{group="mail",keyspace="orders"}"#;
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let client = client(&node).await;
    let orders = create_shop(&client).await;
    for number in 0..3 {
        order(&client, number).await;
    }
    check_order(&client).await;
    let mut changes = orders.changes().from(Start::Earliest).follow(false).await.unwrap();
    for left in (0..3_u32).rev() {
        let Some(ChangesEvent::Change(change)) = changes.next().await.unwrap() else { panic!() };
        let mut cursor = changes.cursor();
        cursor.offsets.insert(0, change.offset + 1);
        client.group("mail").reset("orders", &cursor).await.unwrap();
        let described = &get(&node, "groups/mail").await["partitions"][0];
        assert_eq!(described["lag"], left, "{described}");
        assert_eq!(described["behind_ms"].is_null(), left == 0, "{described}");
        assert_eq!(get(&node, "groups").await["groups"][0]["keyspaces"][0]["lag"], left);
        until(async || metrics(&node).await.get(LAG) == Some(&f64::from(left))).await;
    }
}

#[tokio::test]
async fn a_reader_that_stops_after_the_last_event_is_past_the_locks_behind_it() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let client = client(&node).await;
    let orders = create_shop(&client).await;
    order(&client, 0).await;
    check_order(&client).await;
    let end = end_of(&orders).await;

    let mut member = orders.group("mail").join().await.unwrap();
    in_time(member.next()).await.unwrap();
    member.close().await.unwrap();
    assert_eq!(client.group("mail").offsets().await.unwrap()[0].offset, end);

    // The libraries for Python and TypeScript continue from the cursor of an event.
    let line = get(&node, "keyspaces/orders/changes?follow=false").await;
    let checkpoint: starling_client::Checkpoint = line["cursor"].as_str().unwrap().parse().unwrap();
    assert_eq!(checkpoint.cursor().offsets[&0], end);
}

#[tokio::test]
async fn a_query_does_not_wait_for_its_index_to_pass_locks() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let client = client(&node).await;
    let orders = create_shop(&client).await;
    orders.index("by-n").create("n").await.unwrap();
    order(&client, 0).await;
    let query = async || in_time(orders.index("by-n").query().collect()).await.unwrap().len();
    assert_eq!(query().await, 1);
    // An indexer hears of locks only after a second. The fastest of several queries is spared
    // the pauses of a busy machine.
    let mut fastest = Duration::MAX;
    for _ in 0..5 {
        check_order(&client).await;
        assert_eq!(get(&node, "keyspaces/orders/indexes/by-n").await["lag"], 0);
        #[expect(clippy::disallowed_methods, reason = "real processes take real time")]
        let began = Instant::now();
        assert_eq!(query().await, 1);
        fastest = fastest.min(began.elapsed());
    }
    assert!(fastest < Duration::from_millis(500), "{fastest:?}");
}
