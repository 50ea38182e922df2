//! Subscriptions to the logs of partitions, on a node that is the only home replica.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{
    Action, Ballot, Event, LogAnswer, LogId, LogPosition, LogReport, RequestId,
};
use starling_wire::codec::{List, WireStamp};
use starling_wire::{Condition, ErrorCode, LogBatch, LogFrom, LogItem, LogRequest, Request};

use super::rig::{Rig, blob, put, settings};
use crate::base::limits::{LOG_READS_MAX, Limits};
use crate::local::storage::StorageRequest;
use crate::peer::logs::{LogQuery, LogReply};
use crate::peer::{PeerMessage, encode_events};
use crate::{Input, Output, SubscriptionId};

pub(super) fn request(rig: &Rig, partitions: &[(u32, LogFrom)], follow: bool) -> LogRequest {
    LogRequest {
        keyspace: rig.core.keyspaces().get("default").unwrap().id.0,
        partitions: List(partitions.to_vec()),
        prefix: blob(""),
        action: None,
        hidden: false,
        watermarks: false,
        follow,
    }
}

/// Takes the items of a subscription, whose stream is always ready.
pub(super) fn items(rig: &mut Rig, subscription: SubscriptionId) -> Vec<LogItem> {
    let mut items = Vec::new();
    loop {
        let is_item = |output: &Output| matches!(output, Output::LogItem { subscription: of, .. } if *of == subscription);
        let Some(at) = rig.outputs.iter().position(is_item) else { return items };
        let Output::LogItem { item, .. } = rig.outputs.remove(at) else { unreachable!() };
        items.push((*item).clone());
        rig.input(Input::SubscriptionReady { subscription });
    }
}

pub(super) fn batches(items: &[LogItem]) -> Vec<&LogBatch> {
    let mut all = Vec::new();
    for item in items {
        if let LogItem::Batches(List(batches)) = item {
            all.extend(batches);
        }
    }
    all
}

#[test]
fn writes_arrive_in_the_log_and_a_reader_to_the_end_gets_them() {
    let mut rig = Rig::new(1, Limits::default());
    let all: Vec<_> = (0..16).map(|partition| (partition, LogFrom::Earliest)).collect();
    let subscription = SubscriptionId(1);
    let follow = request(&rig, &all, true);
    rig.input(Input::SubscribeLogs { subscription, request: follow });
    assert_eq!(batches(&items(&mut rig, subscription)).len(), 16);
    for key in ["a", "b", "c"] {
        rig.ask(put(key, "value"));
    }
    // They are not in the log yet.
    let reader = SubscriptionId(2);
    let to_end = request(&rig, &all, false);
    rig.input(Input::SubscribeLogs { subscription: reader, request: to_end });
    let mut read = Vec::new();
    while !read.contains(&LogItem::End) {
        rig.pass(10);
        read.extend(items(&mut rig, reader));
    }
    let events: usize = batches(&read).iter().map(|batch| batch.events.len()).sum();
    assert_eq!(events, 3);
    assert!(rig.now.mono.0 < 500_000, "it did not give up, but knew the end");
    let followed = items(&mut rig, subscription);
    let events: usize = batches(&followed).iter().map(|batch| batch.events.len()).sum();
    assert_eq!(events, 3);
}

/// Those with a prefix do not read the others' events, but get their own and learn where the logs
/// are.
#[test]
fn consumers_of_a_prefix_get_what_they_want_and_know_where_they_are() {
    let mut rig = Rig::new(1, Limits::default());
    let everything = SubscriptionId(1);
    let from = |from| (0..16).map(|partition| (partition, from)).collect::<Vec<_>>();
    let all = request(&rig, &from(LogFrom::Earliest), true);
    rig.input(Input::SubscribeLogs { subscription: everything, request: all.clone() });
    let mut received = BTreeMap::<u64, Vec<LogBatch>>::new();
    let mut receive = |rig: &mut Rig| {
        for id in 1..=7 {
            let items = items(rig, SubscriptionId(id));
            received.entry(id).or_default().extend(batches(&items).into_iter().cloned());
        }
    };
    let prefixes = ["a", "ab", "b", "ab", "none", "a"];
    for round in 0..60_u64 {
        // They join one after the other.
        if round % 8 == 0
            && let Some(prefix) = prefixes.get(usize::try_from(round / 8).unwrap())
        {
            let subscription = SubscriptionId(2 + round / 8);
            let request = LogRequest { prefix: blob(prefix), ..all.clone() };
            rig.input(Input::SubscribeLogs { subscription, request });
        }
        for key in ["a", "ab", "abc", "b", "c"] {
            if !(round + key.len() as u64).is_multiple_of(3) {
                rig.ask(put(&format!("{key}{round}"), "value"));
            }
        }
        rig.pass(round * 7 % 40);
        receive(&mut rig);
    }
    for _ in 0..30 {
        rig.pass(100);
        receive(&mut rig);
    }
    let events = |id: u64, prefix: &str| -> BTreeMap<(u32, u64), Vec<u8>> {
        let of = |batch: &LogBatch| {
            let partition = batch.partition;
            let events =
                batch.events.iter().map(move |it| ((partition, it.offset), it.key.to_vec()));
            events.collect::<Vec<_>>()
        };
        let events = received[&id].iter().flat_map(of);
        events.filter(|(_, key)| key.starts_with(prefix.as_bytes())).collect()
    };
    let ends = |id: u64| -> BTreeMap<u32, u64> {
        received[&id].iter().map(|batch| (batch.partition, batch.next)).collect()
    };
    for (id, prefix) in (2..).zip(prefixes) {
        assert_eq!(events(id, ""), events(1, prefix), "{prefix}");
        let count: usize = received[&id].iter().map(|batch| batch.events.len()).sum();
        assert_eq!(count, events(id, "").len(), "each came once");
        assert_eq!(ends(id), ends(1), "{prefix}");
    }
    assert!(!events(2, "").is_empty());
}

#[test]
fn the_watermark_of_an_idle_log_passes_on() {
    let mut rig = Rig::new(1, Limits::default());
    let subscription = SubscriptionId(1);
    let follow = request(&rig, &[(3, LogFrom::Latest)], true);
    rig.input(Input::SubscribeLogs {
        subscription,
        request: LogRequest { watermarks: true, ..follow },
    });
    let mut last = WireStamp::default();
    for _ in 0..5 {
        rig.pass(300);
        let items = items(&mut rig, subscription);
        let up_to = batches(&items).last().expect("there is news").up_to;
        assert!(last < up_to);
        last = up_to;
    }
    let behind_ms = rig.now.wall_ms - last.0.time.physical_ms();
    assert!(behind_ms < 300, "{behind_ms}");
}

#[test]
fn the_end_of_an_idle_log_is_known_once_the_lag_has_passed() {
    let mut rig = Rig::new(1, Limits::default());
    rig.pass(1000);
    let subscription = SubscriptionId(1);
    let request = request(&rig, &[(3, LogFrom::Earliest)], false);
    rig.input(Input::SubscribeLogs { subscription, request });
    let mut read = items(&mut rig, subscription);
    for _ in 0..=Limits::default().close_lag_ms {
        rig.pass(1);
        read.extend(items(&mut rig, subscription));
    }
    assert!(matches!(&read[..], [LogItem::Batches(_), .., LogItem::End]), "{read:?}");
}

#[test]
fn fetches_leave_the_subscriptions_to_others() {
    let mut rig = Rig::new(1, Limits { subscriptions_max: 1, ..Limits::default() });
    let mut is_served = |id, is_fetch| {
        let subscription = SubscriptionId(id);
        let request = request(&rig, &[(3, LogFrom::Earliest)], true);
        rig.input(if is_fetch {
            Input::FetchLogs { subscription, request }
        } else {
            Input::SubscribeLogs { subscription, request }
        });
        !batches(&items(&mut rig, subscription)).is_empty()
    };
    assert!(is_served(1, true) && is_served(2, true) && is_served(3, false));
    assert!(is_served(4, true) && !is_served(5, false));
}

#[test]
fn only_partitions_that_are_here_are_served() {
    let mut rig = Rig::new(3, Limits { subscriptions_max: 2, ..Limits::default() });
    rig.connect(2);
    let mut next = 0;
    let mut ask = |rig: &mut Rig, request: LogRequest| {
        next += 1;
        let subscription = SubscriptionId(next);
        rig.input(Input::SubscribeLogs { subscription, request });
        items(rig, subscription)
    };
    let code = |items: Vec<LogItem>| match &items[..] {
        [LogItem::Error(error)] => error.code,
        other => panic!("{other:?}"),
    };
    let good = request(&rig, &[(0, LogFrom::Earliest)], true);
    let unknown = LogRequest { keyspace: 1, ..good.clone() };
    assert_eq!(code(ask(&mut rig, unknown)), ErrorCode::KeyspaceDropped);
    for partitions in [vec![], vec![0, 0], vec![16]] {
        let partitions: Vec<_> = partitions.iter().map(|it| (*it, LogFrom::Latest)).collect();
        let wrong = request(&rig, &partitions, true);
        assert_eq!(code(ask(&mut rig, wrong)), ErrorCode::OutOfBounds);
    }
    assert_eq!(batches(&ask(&mut rig, good.clone())).len(), 1);
    assert_eq!(batches(&ask(&mut rig, good.clone())).len(), 1);
    assert_eq!(code(ask(&mut rig, good)), ErrorCode::SubscriptionsMax);
}

/// Each may get an event of any size, so only some read at a time, and those that leave let others
/// in.
#[test]
fn many_subscriptions_take_turns_to_read() {
    let mut rig = Rig::new(1, Limits::default());
    rig.ask(put("a", "value"));
    rig.pass(100);
    let all: Vec<_> = (0..16).map(|partition| (partition, LogFrom::Earliest)).collect();
    let subscriptions = 1..=3 * LOG_READS_MAX as u64;
    rig.hold = true;
    for id in subscriptions.clone() {
        let (subscription, request) = (SubscriptionId(id), request(&rig, &all, true));
        rig.input(Input::SubscribeLogs { subscription, request });
    }
    let is_read = |request: &StorageRequest| matches!(request, StorageRequest::Log { .. });
    assert_eq!(rig.held.iter().filter(|(_, request)| is_read(request)).count(), LOG_READS_MAX);
    for id in subscriptions.clone().step_by(2) {
        rig.input(Input::Unsubscribe { subscription: SubscriptionId(id) });
    }
    rig.hold = false;
    rig.run();
    rig.pass(100);
    for id in subscriptions.skip(1).step_by(2) {
        let items = items(&mut rig, SubscriptionId(id));
        let events: usize = batches(&items).iter().map(|batch| batch.events.len()).sum();
        assert_eq!(events, 1, "subscription {id}");
    }
}

/// The node reads for consumers of a prefix. It once kept its turn if the last one left meanwhile.
#[test]
fn consumers_of_a_prefix_that_leave_at_once_hold_up_nobody() {
    let mut rig = Rig::new(1, Limits::default());
    let all = request(&rig, &[(0, LogFrom::Earliest)], true);
    rig.hold = true;
    for subscription in (1..=2 * LOG_READS_MAX as u64).map(SubscriptionId) {
        let request = LogRequest { prefix: blob("a"), ..all.clone() };
        rig.input(Input::SubscribeLogs { subscription, request });
        rig.input(Input::Unsubscribe { subscription });
    }
    rig.hold = false;
    let subscription = SubscriptionId(0);
    rig.input(Input::SubscribeLogs { subscription, request: all });
    assert_eq!(batches(&items(&mut rig, subscription)).len(), 1);
}

/// Nodes once passed on what they had heard, and so kept their cuts frequent without any consumer.
#[test]
fn peers_are_told_only_of_consumers_that_wait_here() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    let told = |rig: &mut Rig, partition: u32| {
        let keyspace = rig.core.keyspaces().get("default").unwrap().id;
        let prepare = starling_storage::LogRequest::Prepare {
            log: LogId { keyspace, partition },
            ballot: Ballot::default(),
            decided: (0, Ballot::default()),
        };
        let requests = List(vec![LogQuery::new(&prepare)]);
        let (disks, copies) = (rig.core.kernel.named_disks(), List(vec![]));
        rig.outputs.clear();
        rig.say(2, PeerMessage::Logs { op: 1, epoch: 1, disks, awaited: true, copies, requests });
        match rig.messages(2)[..] {
            [PeerMessage::LogsDone { awaited, .. }] => awaited,
            ref other => panic!("{other:?}"),
        }
    };
    assert!(!told(&mut rig, 0));
    let request = request(&rig, &[(0, LogFrom::Latest)], true);
    rig.input(Input::SubscribeLogs { subscription: SubscriptionId(1), request });
    assert!(told(&mut rig, 0));
    assert!(!told(&mut rig, 1));
}

/// Storage reports a backlog a few logs at a time. The others once restarted their wait each time.
#[test]
fn a_node_with_a_backlog_takes_over_from_silent_proposers() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    rig.connect(3);
    for round in 0..40 {
        let event = |number| {
            let key = blob(&format!("{round}/{number}")).0;
            Event {
                partition: rig.place("default", &key),
                keyspace: rig.core.keyspaces().get("default").unwrap().id,
                key,
                stamp: Stamp::new(
                    HybridTime::new(rig.now.wall_ms - 100 + round, number),
                    NodeId(2),
                ),
                request: RequestId::default(),
                repeated: false,
                action: Action::Put,
                attributes: Bytes::new(),
                payload: Bytes::new(),
            }
        };
        let copies = encode_events(&(0..1000).map(event).collect::<Vec<_>>());
        let (disks, requests) = (rig.core.kernel.named_disks(), List(vec![]));
        rig.say(
            2,
            PeerMessage::Logs { op: round, epoch: 1, disks, awaited: false, copies, requests },
        );
    }
    rig.pass(1000);
    let mut joined = BTreeSet::new();
    for output in rig.outputs {
        if let Output::Peer { message: PeerMessage::Logs { requests, .. }, .. } = output {
            joined.extend(
                requests.0.into_iter().filter_map(|query| {
                    query.decode(crate::peer::logs::Receiver::default())?.log()
                }),
            );
        }
    }
    assert_eq!(joined.len(), 16);
}

/// With many logs, each has a single round of requests at a time.
#[test]
fn every_replica_in_a_newer_ballot_is_asked_again_for_the_watermark() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    rig.connect(3);
    let request = LogRequest { watermarks: true, ..request(&rig, &[(0, LogFrom::Latest)], true) };
    rig.input(Input::SubscribeLogs { subscription: SubscriptionId(1), request });
    let asked = |rig: &mut Rig| -> Vec<(NodeId, u64)> {
        let addressee = |output| match output {
            Output::Peer { to, message: PeerMessage::Logs { op, .. } } => Some((to, op)),
            _ => None,
        };
        rig.outputs.drain(..).filter_map(addressee).collect()
    };
    for (node, op) in asked(&mut rig) {
        let newer = LogAnswer::Newer(Ballot { round: 1, node: NodeId(2) });
        let answers = List(vec![LogReply::new(Some(newer))]);
        rig.say(node.0, PeerMessage::LogsDone { op, awaited: false, answers });
    }
    assert_eq!(asked(&mut rig).len(), 2);
}

/// Found by the chaos harness: the watermark stood still until the next round about tombstones.
#[test]
fn a_replica_that_has_missed_empty_cuts_catches_up_for_the_watermark() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    let request = LogRequest { watermarks: true, ..request(&rig, &[(0, LogFrom::Latest)], true) };
    rig.input(Input::SubscribeLogs { subscription: SubscriptionId(1), request });
    for _ in 0..5 {
        for output in std::mem::take(&mut rig.outputs) {
            let Output::Peer { message: PeerMessage::Logs { op, mut requests, .. }, .. } = output
            else {
                continue;
            };
            match requests.0.remove(0).decode(crate::peer::logs::Receiver::default()) {
                Some(starling_storage::LogRequest::Read { from: 0, .. }) => return,
                Some(starling_storage::LogRequest::Prepare { log, .. }) => {
                    let position = LogPosition { cuts: 2, ..LogPosition::default() };
                    let report = LogReport { log, position, ..LogReport::default() };
                    let answers = List(vec![LogReply::new(Some(LogAnswer::Report(report.into())))]);
                    rig.say(2, PeerMessage::LogsDone { op, awaited: false, answers });
                }
                _ => {}
            }
        }
        rig.pass(100);
    }
    panic!("it does not ask for the cuts");
}

#[test]
fn failed_cuts_are_tried_again_as_soon_as_a_node_is_back() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    let header = rig.header();
    rig.send(header, put("k", "value"));
    // Refuses all requests about logs for a moment. Returns whether there were any.
    let refuse = |rig: &mut Rig| {
        rig.tell_time(2, 0);
        rig.pass_with_pings(10);
        let mut is_asked = false;
        for output in std::mem::take(&mut rig.outputs) {
            if let Output::Peer { to, message: PeerMessage::Logs { op, .. } } = output {
                let answers = List::default();
                rig.say(to.0, PeerMessage::LogsDone { op, awaited: false, answers });
                is_asked = true;
            }
        }
        is_asked
    };
    let mut calm = 0;
    assert!((0..1_000).any(|_| {
        let is_asked = refuse(&mut rig);
        let has_backed_off = is_asked && 60 < calm;
        calm = if is_asked { 0 } else { calm + 1 };
        has_backed_off
    }));
    rig.connect(3);
    assert!((0..30).any(|_| refuse(&mut rig)));
}

#[test]
fn a_write_that_waited_for_a_cut_of_a_dropped_keyspace_causes_no_more_work() {
    let mut rig = Rig::new(1, Limits::default());
    rig.ask(Request::KeyspaceCreate { settings: settings("gone", 1) });
    let mut write = put("key", "value");
    if let Request::Write { keyspace, condition, .. } = &mut write {
        (*keyspace, *condition) = ("gone".into(), Some(Condition::Absent));
    }
    let id = rig.send(rig.header(), write);
    rig.ask(Request::KeyspaceDrop { name: "gone".into(), id: None });
    rig.pass(20_000);
    assert!(rig.answer(id).is_some());
    rig.hold = true;
    rig.pass(1000);
    assert!(!rig.held.iter().any(|(_, request)| matches!(request, StorageRequest::Logs { .. })));
}
