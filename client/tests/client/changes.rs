//! The logs of a keyspace: which nodes are read, and what happens when they fail.

use std::time::Duration;

use futures_util::{FutureExt, TryStreamExt};
use starling_client::transport::{FrameKind, write_frame};
use starling_client::{
    Action, ChangeStream, ChangesEvent, Client, ClientError, ErrorCode, LogCursor, Start,
};
use starling_event::Marks;
use starling_wire::{LogBatch, LogEvent, LogFrom, LogItem, LogRequest, WireError};

use crate::support::{Cluster, Subscribed, soon, stamp, version};

type Followed = Subscribed<LogRequest>;

async fn send(followed: &mut Followed, item: &LogItem) {
    write_frame(&mut followed.send, FrameKind::LogItem, 0, item).await.unwrap();
}

fn batch(partition: u32, offsets: std::ops::Range<u64>, up_to_ms: u64) -> LogBatch {
    let (next, end) = (offsets.end, offsets.end);
    let event = |offset| LogEvent {
        offset,
        key: b"key".to_vec().into(),
        version: version(offset, b"payload"),
        marks: Marks::NONE.into(),
    };
    let up_to = stamp(up_to_ms).into();
    LogBatch { partition, events: offsets.map(event).collect(), next, end, up_to }
}

fn batches(batches: impl IntoIterator<Item = LogBatch>) -> LogItem {
    LogItem::Batches(batches.into_iter().collect())
}

fn partitions(followed: &Followed) -> Vec<u32> {
    followed.request.partitions.iter().map(|(partition, _)| *partition).collect()
}

/// The next event: the partition and offset of a change.
async fn next(changes: &mut ChangeStream) -> (u32, u64) {
    match soon(changes.next()).await.unwrap() {
        Some(ChangesEvent::Change(change)) => (change.partition, change.offset),
        other => panic!("{other:?}"),
    }
}

async fn follow(client: &Client, start: impl Into<Start>) -> ChangeStream {
    soon(client.keyspace("k").changes().from(start).subscribe()).await.unwrap()
}

#[tokio::test]
async fn all_partitions_are_read_at_one_node_and_go_on_at_another() {
    let mut cluster = Cluster::start(3, 3);
    let client = cluster.connect().await;
    let mut changes = follow(&client, Start::Earliest).await;
    let first = tokio::spawn(async move { (next(&mut changes).await, changes) });
    let mut followed = cluster.followed().await;
    assert_eq!(partitions(&followed), (0..16).collect::<Vec<_>>());
    assert_eq!(followed.request.keyspace, 7);
    assert!(followed.request.partitions.iter().all(|(_, from)| *from == LogFrom::Earliest));
    send(&mut followed, &batches([batch(2, 0..2, 1), batch(5, 0..1, 1)])).await;
    let (change, mut changes) = soon(first).await.unwrap();
    assert_eq!(change, (2, 0));
    let cursor = changes.cursor();
    let offsets = [(2, 1), (5, 0)].into();
    assert_eq!(cursor, LogCursor { keyspace: 7, offsets, snapshot: None });
    assert_eq!([next(&mut changes).await, next(&mut changes).await], [(2, 1), (5, 0)]);
    assert_eq!(client.observed(), stamp(1).time);

    followed.connection.close(quinn::VarInt::from_u32(0), b"test");
    let next_one = tokio::spawn(async move { (next(&mut changes).await, changes) });
    let mut other = cluster.followed().await;
    assert_ne!(other.node, followed.node);
    let from = |partition: usize| other.request.partitions[partition].1;
    assert_eq!(
        [from(1), from(2), from(5)],
        [LogFrom::Earliest, LogFrom::Offset(2), LogFrom::Offset(1)]
    );
    send(&mut other, &batches([batch(2, 2..3, 2)])).await;
    let (change, changes) = soon(next_one).await.unwrap();
    assert_eq!(change, (2, 2));
    drop(changes);
    assert!(soon(other.send.stopped()).await.is_ok(), "the node is told");

    // The cursor is good at any node.
    let cursor: LogCursor = cursor.to_string().parse().unwrap();
    let mut changes = follow(&client, cursor).await;
    let next_one = tokio::spawn(async move { next(&mut changes).await });
    let mut again = cluster.followed().await;
    assert_eq!(again.request.partitions[2], (2, LogFrom::Offset(1)));
    send(&mut again, &batches([batch(2, 1..2, 2)])).await;
    assert_eq!(soon(next_one).await.unwrap(), (2, 1));
}

#[tokio::test]
async fn the_latest_place_is_known_before_the_first_event() {
    let mut cluster = Cluster::start(1, 1);
    let client = cluster.connect().await;
    let subscribing = client.keyspace("k").changes().partitions([3, 1, 3]).watermarks();
    let subscribing = subscribing.prefix("order/").only(Action::Put).with_hidden();
    let subscribing = tokio::spawn(subscribing.subscribe());
    let mut followed = cluster.followed().await;
    let LogRequest { partitions, prefix, action, hidden, watermarks, follow, .. } =
        &followed.request;
    assert_eq!(partitions.0, [(1, LogFrom::Latest), (3, LogFrom::Latest)]);
    assert_eq!((&prefix[..], *action), (&b"order/"[..], Some(Action::Put)));
    assert!(*hidden && *watermarks && *follow);
    send(&mut followed, &batches([batch(1, 9..9, 5)])).await;
    assert!(!subscribing.is_finished());
    send(&mut followed, &batches([batch(3, 7..8, 9)])).await;
    let mut changes = soon(subscribing).await.unwrap().unwrap();
    assert_eq!(changes.cursor().offsets, [(1, 9), (3, 7)].into());
    assert_eq!(next(&mut changes).await, (3, 7));
    // The watermark is that of the partition that is behind.
    let watermark = |ms| Some(ChangesEvent::Watermark(stamp(ms)));
    assert_eq!(soon(changes.next()).await.unwrap(), watermark(5));
    send(&mut followed, &batches([batch(1, 9..9, 20)])).await;
    assert_eq!(soon(changes.stream().try_next()).await.unwrap(), watermark(9));
    assert_eq!(changes.ready(), None);
}

#[tokio::test]
async fn what_cannot_work_is_refused_at_once() {
    let mut cluster = Cluster::start(1, 1);
    let client = cluster.connect().await;
    let code = |error: ClientError| error.wire().unwrap().code;
    let unknown = client.keyspace("other").changes().subscribe();
    assert_eq!(code(soon(unknown).await.unwrap_err()), ErrorCode::KeyspaceUnknown);
    let changes = || client.keyspace("k").changes();
    for partitions in [vec![], vec![16]] {
        let wrong = changes().partitions(partitions).subscribe();
        assert_eq!(code(soon(wrong).await.unwrap_err()), ErrorCode::OutOfBounds);
    }
    let old = LogCursor { keyspace: 6, offsets: [(0, 1)].into(), snapshot: None };
    let error = soon(changes().from(old).subscribe()).await.unwrap_err();
    assert!(matches!(error, ClientError::OtherKeyspace { .. }), "{error}");

    let mut changes = follow(&client, Start::Earliest).await;
    let next = tokio::spawn(async move { (changes.next().await, changes) });
    cluster.drop_keyspace();
    let dropped = LogItem::Error(WireError::new(ErrorCode::KeyspaceDropped, "dropped"));
    send(&mut cluster.followed().await, &dropped).await;
    let (event, mut changes) = soon(next).await.unwrap();
    assert_eq!(code(event.unwrap_err()), ErrorCode::KeyspaceDropped);
    assert_eq!(soon(changes.next()).await.unwrap(), None, "it has ended");
}

#[tokio::test]
async fn a_new_subscription_gets_a_keyspace_that_was_just_created_again() {
    let mut cluster = Cluster::start(1, 1);
    let client = cluster.connect().await;
    cluster.recreate_keyspace();
    let mut changes = follow(&client, Start::Earliest).await;
    let first = tokio::spawn(async move { next(&mut changes).await });
    let dropped = LogItem::Error(WireError::new(ErrorCode::KeyspaceDropped, "dropped"));
    send(&mut cluster.followed().await, &dropped).await;
    let mut followed = cluster.followed().await;
    assert_eq!(followed.request.keyspace, 8);
    send(&mut followed, &batches([batch(0, 0..1, 0)])).await;
    assert_eq!(soon(first).await.unwrap(), (0, 0));
}

#[tokio::test]
async fn without_follow_it_ends_and_a_gap_is_named() {
    let mut cluster = Cluster::start(1, 1);
    let client = cluster.connect().await;
    let from = LogCursor { keyspace: 7, offsets: [(0, 2)].into(), snapshot: None };
    let changes = client.keyspace("k").changes().partitions([0]).from(from).follow(false);
    let mut changes = soon(changes.subscribe()).await.unwrap();
    let first = tokio::spawn(async move { (changes.next().await, changes) });
    let gap = LogItem::Gap { partition: 0, from: 2, to: 5 };
    send(&mut cluster.followed().await, &gap).await;
    // There is no other node to ask.
    let mut followed = cluster.followed().await;
    assert_eq!(followed.request.partitions.0, [(0, LogFrom::Offset(5))]);
    send(&mut followed, &batches([batch(0, 5..6, 9)])).await;
    send(&mut followed, &LogItem::End).await;
    followed.send.finish().unwrap();
    let (event, mut changes) = soon(first).await.unwrap();
    assert_eq!(event.unwrap(), Some(ChangesEvent::Gap { partition: 0, from: 2, to: 5 }));
    assert_eq!(next(&mut changes).await, (0, 5));
    assert_eq!(soon(changes.next()).await.unwrap(), None);
    assert_eq!(changes.cursor().offsets, [(0, 6)].into());
}

/// A disk that was repaired with losses names the gap, and others may have the events.
#[tokio::test]
async fn the_earliest_event_is_sought_at_all_nodes() {
    let mut cluster = Cluster::start(2, 2);
    let client = cluster.connect().await;
    let changes = client.keyspace("k").changes().partitions([0]).from(Start::Earliest);
    let mut changes = soon(changes.subscribe()).await.unwrap();
    let first = tokio::spawn(async move { (changes.next().await, changes) });
    let mut repaired = cluster.followed().await;
    send(&mut repaired, &LogItem::Gap { partition: 0, from: 0, to: 5 }).await;
    let mut other = cluster.followed().await;
    assert_ne!(other.node, repaired.node);
    send(&mut other, &LogItem::Gap { partition: 0, from: 0, to: 3 }).await;
    // Nobody has what was before.
    let mut followed = cluster.followed().await;
    assert_eq!(
        (followed.node, &followed.request.partitions.0[..]),
        (other.node, &[(0, LogFrom::Offset(3))][..])
    );
    send(&mut followed, &batches([batch(0, 3..4, 9)])).await;
    let (event, changes) = soon(first).await.unwrap();
    assert!(matches!(event.unwrap(), Some(ChangesEvent::Change(change)) if change.offset == 3));
    assert_eq!(changes.cursor().offsets, [(0, 4)].into());
}

#[tokio::test]
async fn lost_partitions_are_told_and_sought_again() {
    let mut cluster = Cluster::start(2, 1);
    let client = cluster.connect().await;
    let homes = soon(client.homes("k")).await.unwrap();
    let is_at_2 = |partition: &u32| homes[*partition as usize][0].0 == 2;
    let lost: Vec<u32> = (0..16).filter(is_at_2).collect();
    cluster.stop(2).await;
    let changes = client.keyspace("k").changes().from(Start::Earliest);
    let changes = changes.patience(Duration::from_millis(300)).subscribe();
    let mut changes = soon(changes).await.unwrap();
    let first = tokio::spawn(async move { (next(&mut changes).await, changes) });
    let mut followed = cluster.followed().await;
    let served = partitions(&followed);
    send(&mut followed, &batches(served.iter().map(|&it| batch(it, 0..1, 1)))).await;
    let (_, mut changes) = soon(first).await.unwrap();
    let mut seen = 1;
    let error = loop {
        match soon(changes.next()).await {
            Ok(event) => seen += usize::from(event.is_some()),
            Err(error) => break error,
        }
    };
    assert_eq!(seen, served.len(), "what others have comes all the same");
    match error {
        ClientError::PartitionsLost { partitions, .. } => assert_eq!(partitions, lost),
        other => panic!("{other}"),
    }
    soon(cluster.restart(2)).await;
    let again = tokio::spawn(async move {
        loop {
            match changes.next().await {
                Err(ClientError::PartitionsLost { .. }) => {}
                other => return other,
            }
        }
    });
    let mut followed = cluster.followed().await;
    while followed.node != 2 {
        followed = cluster.followed().await;
    }
    send(&mut followed, &batches([batch(lost[0], 0..1, 1)])).await;
    let event = soon(again).await.unwrap().unwrap();
    assert!(matches!(event, Some(ChangesEvent::Change(change)) if change.partition == lost[0]));
}

#[tokio::test]
async fn a_stream_follows_partitions_that_have_moved() {
    let mut cluster = Cluster::start(1, 1);
    let mut config = cluster.config();
    config.topology_refresh = Duration::from_hours(1);
    let client = soon(Client::connect(config)).await.unwrap();
    let mut changes = follow(&client, Start::Earliest).await;
    let _consumer = tokio::spawn(async move { next(&mut changes).await });
    let mut followed = cluster.followed().await;
    cluster.add(2);
    // The streams stay open: one that breaks off would make the client ask anyway.
    let mut ended = Vec::new();
    while followed.node == 1 {
        if partitions(&followed).len() == 16 {
            send(&mut followed, &LogItem::Error(WireError::new(ErrorCode::NotHome, "moved"))).await;
        }
        ended.push(std::mem::replace(&mut followed, cluster.followed().await));
    }
    assert!((1..16).contains(&partitions(&followed).len()));
}

#[tokio::test]
async fn a_consumer_that_pauses_does_not_lose_the_partitions_that_were_still_to_come() {
    let patience = Duration::from_secs(2);
    let mut cluster = Cluster::start(1, 1);
    let client = cluster.connect().await;
    let wanted = client.keyspace("k").changes().partitions([1, 3]).from(Start::Earliest);
    let mut changes = soon(wanted.patience(patience).subscribe()).await.unwrap();
    tokio::time::sleep(patience).await;
    assert!(changes.next().now_or_never().is_none(), "it waits after a pause at the start");
    let mut followed = cluster.followed().await;
    send(&mut followed, &batches([batch(1, 0..1, 1)])).await;
    assert_eq!(next(&mut changes).await, (1, 0));
    tokio::time::sleep(patience).await;
    assert!(changes.next().now_or_never().is_none(), "it waits after a pause between events");
    // The time that it waits for the node still counts.
    let error = soon(changes.next()).await.unwrap_err();
    let ClientError::PartitionsLost { partitions, .. } = error else { panic!("{error}") };
    assert!(partitions.contains(&3), "{partitions:?}");
}
