//! Subscriptions to a node's changes: order, resumption, gaps, and back-pressure.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use starling_client::transport::{FrameKind, write_frame};
use starling_client::{
    ChangesCursor, ChangesFrom, ClientError, ErrorCode, NodeChangesEvent, NodeId,
};
use starling_wire::{Change, ChangesItem, Provenance, WireError};

use crate::support::{Cluster, Subscribed, soon, value, version};

fn change(sequence: u64, payload: &[u8]) -> Change {
    Change {
        sequence,
        keyspace: "k".into(),
        key: b"key".to_vec().into(),
        partition: 1,
        version: version(sequence, payload),
        provenance: Provenance::Write,
        previous: None,
        again: None,
    }
}

/// A place in a node's log; all logs have the same id here.
fn at(sequence: u64) -> ChangesCursor {
    ChangesCursor { log: 7, sequence }
}

fn batch(sequences: std::ops::Range<u64>) -> ChangesItem {
    let next = sequences.end;
    let changes = sequences.map(|sequence| change(sequence, b"payload")).collect();
    ChangesItem::Batch { changes, next: at(next), end: next }
}

async fn send(subscribed: &mut Subscribed, item: &ChangesItem) {
    write_frame(&mut subscribed.send, FrameKind::ChangesItem, 0, item).await.unwrap();
}

fn sequences(event: &NodeChangesEvent) -> Vec<u64> {
    match event {
        NodeChangesEvent::Batch { changes, .. } => {
            changes.iter().map(|change| change.sequence).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_subscription_goes_on_where_it_was() {
    let mut cluster = Cluster::start(2, 2);
    let client = cluster.connect().await;
    let mut changes =
        client.node(NodeId(2)).changes().keyspace("k").from(ChangesFrom::Oldest).stream();
    let first = tokio::spawn(async move { (changes.next().await, changes) });
    let mut subscribed = cluster.subscribed().await;
    assert_eq!(subscribed.node, 2);
    assert_eq!(subscribed.request.from, ChangesFrom::Oldest);
    assert_eq!(subscribed.request.keyspace, Some("k".into()));
    send(&mut subscribed, &batch(0..3)).await;
    let (event, mut changes) = soon(first).await.unwrap();
    assert_eq!(sequences(&event.unwrap().unwrap()), [0, 1, 2]);
    assert_eq!(client.observed(), crate::support::stamp(2).time);

    let second = tokio::spawn(async move { (changes.next().await, changes) });
    subscribed.connection.close(quinn::VarInt::from_u32(0), b"test");
    let mut subscribed = cluster.subscribed().await;
    assert_eq!(subscribed.request.from, ChangesFrom::Cursor(at(3)));
    send(&mut subscribed, &ChangesItem::Gap { from: at(3), to: at(9) }).await;
    send(&mut subscribed, &ChangesItem::End { next: at(9) }).await;
    let (event, mut changes) = soon(second).await.unwrap();
    let gap = NodeChangesEvent::Gap { node: NodeId(2), from: at(3), to: at(9) };
    assert_eq!(event.unwrap(), Some(gap));
    let end = NodeChangesEvent::End { node: NodeId(2), next: at(9) };
    assert_eq!(soon(changes.next()).await.unwrap(), Some(end));
    assert_eq!(soon(changes.next()).await.unwrap(), None);
    assert_eq!(changes.position(), Some(at(9)));
}

#[tokio::test]
async fn a_batch_in_parts_comes_whole_and_once() {
    let mut cluster = Cluster::start(1, 1);
    let mut changes = cluster.connect().await.node(NodeId(1)).changes().stream();
    let next = tokio::spawn(async move { changes.next().await });
    let part = ChangesItem::Batch {
        changes: vec![change(4, b""), change(5, b"")].into(),
        next: at(5),
        end: 6,
    };
    let mut subscribed = cluster.subscribed().await;
    send(&mut subscribed, &part).await;
    send(&mut subscribed, &ChangesItem::Error(WireError::new(ErrorCode::SubscriptionsMax, "full")))
        .await;
    let mut subscribed = cluster.subscribed().await;
    assert_eq!(subscribed.request.from, ChangesFrom::Cursor(at(4)));
    send(&mut subscribed, &part).await;
    send(&mut subscribed, &batch(5..6)).await;
    assert_eq!(sequences(&soon(next).await.unwrap().unwrap().unwrap()), [4, 5, 5]);
}

#[tokio::test]
async fn a_stream_that_never_had_an_item_is_opened_again() {
    let mut cluster = Cluster::start(1, 1);
    let client = cluster.connect().await;
    let patience = Duration::from_secs(2);
    let mut changes = client.node(NodeId(1)).changes().patience(patience).stream();
    let next = tokio::spawn(async move { changes.next().await });
    let subscribed = cluster.subscribed().await;
    tokio::time::sleep(patience).await;
    subscribed.connection.close(quinn::VarInt::from_u32(0), b"test");
    send(&mut cluster.subscribed().await, &batch(1..2)).await;
    assert_eq!(sequences(&soon(next).await.unwrap().unwrap().unwrap()), [1]);
}

#[tokio::test]
async fn a_transient_error_is_waited_out_and_a_lasting_one_told() {
    let mut cluster = Cluster::start(1, 1);
    let client = cluster.connect().await;
    let mut changes = client.node(NodeId(1)).changes().stream();
    let next = tokio::spawn(async move { (changes.next().await, changes) });
    let transient = ChangesItem::Error(WireError::new(ErrorCode::SubscriptionsMax, "full"));
    send(&mut cluster.subscribed().await, &transient).await;
    let lasting = ChangesItem::Error(WireError::new(ErrorCode::KeyspaceUnknown, "no"));
    send(&mut cluster.subscribed().await, &lasting).await;
    let (event, mut changes) = soon(next).await.unwrap();
    assert!(matches!(event, Err(ClientError::Refused(_))), "{event:?}");
    assert_eq!(soon(changes.next()).await.unwrap(), None, "it has ended");
}

#[tokio::test]
async fn a_node_that_stays_away_is_told_and_sought_again() {
    let mut cluster = Cluster::start(2, 2);
    let client = cluster.connect().await;
    cluster.stop(2).await;
    let patience = Duration::from_millis(50);
    let from = ChangesFrom::Cursor(at(77));
    let mut changes = client.node(NodeId(2)).changes().from(from).patience(patience).stream();
    match soon(changes.next()).await {
        Err(ClientError::SubscriptionLost { node: NodeId(2), next: None, .. }) => {}
        other => panic!("{other:?}"),
    }
    soon(cluster.restart(2)).await;
    let next = tokio::spawn(async move {
        loop {
            match changes.next().await {
                Err(ClientError::SubscriptionLost { .. }) => {}
                other => return other,
            }
        }
    });
    let mut subscribed = cluster.subscribed().await;
    assert_eq!(subscribed.request.from, ChangesFrom::Cursor(at(77)));
    send(&mut subscribed, &batch(77..78)).await;
    assert_eq!(sequences(&soon(next).await.unwrap().unwrap().unwrap()), [77]);
}

#[tokio::test]
async fn a_slow_consumer_holds_the_node_back_and_nobody_else() {
    const ITEMS: usize = 600;
    const ITEM_SIZE: usize = 100 << 10;
    /// The stream's window, the sender's buffer, and an item in flight.
    const HELD_MAX: usize = (1 << 20) + (16 << 20) + 2 * ITEM_SIZE;
    const { assert!(ITEMS * ITEM_SIZE > 3 * HELD_MAX) };

    let mut cluster = Cluster::start(1, 1);
    let client = cluster.connect().await;
    let mut changes = client.node(NodeId(1)).changes().from(ChangesFrom::Oldest).stream();
    let first = tokio::spawn(async move { (changes.next().await, changes) });
    let mut subscribed = cluster.subscribed().await;
    let sent = Arc::new(AtomicUsize::new(0));
    let counted = sent.clone();
    let sending = tokio::spawn(async move {
        let payload = vec![7; ITEM_SIZE];
        for sequence in 0..ITEMS as u64 {
            let changes = vec![change(sequence, &payload)].into();
            let next = at(sequence + 1);
            send(&mut subscribed, &ChangesItem::Batch { changes, next, end: 0 }).await;
            counted.fetch_add(ITEM_SIZE, Ordering::Relaxed);
        }
        send(&mut subscribed, &ChangesItem::End { next: at(ITEMS as u64) }).await;
        subscribed.send.finish().unwrap();
        subscribed
    });
    let (event, mut changes) = soon(first).await.unwrap();
    assert_eq!(sequences(&event.unwrap().unwrap()), [0]);

    // Requests on the same connection are not blocked by the unread stream, however long that
    // lasts.
    let mut before = 0;
    let mut quiet = 0;
    while quiet < 50 {
        let read = tokio::spawn(client.keyspace("k").get("key").send());
        cluster.asked().await.answer(&value(1, b"payload"));
        soon(read).await.unwrap().unwrap();
        let now = sent.load(Ordering::Relaxed);
        assert!(now <= HELD_MAX, "{now} bytes are on their way");
        quiet = if now == before { quiet + 1 } else { 0 };
        before = now;
    }

    for at in 1..ITEMS as u64 {
        assert_eq!(sequences(&soon(changes.next()).await.unwrap().unwrap()), [at]);
    }
    assert!(matches!(soon(changes.next()).await, Ok(Some(NodeChangesEvent::End { .. }))));
    soon(sending).await.unwrap();
}
