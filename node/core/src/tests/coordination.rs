//! What a coordinator does with its replicas: quorums, restamps, retries, hints and keyspaces,
//! also across a restart.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_wire::codec::{Blob, List, WireStamp};
use starling_wire::{
    ChangesFrom, ChangesItem, ChangesRequest, ErrorCode, Header, Level, Request, Response, Version,
};

use super::rig::*;
use crate::base::limits::{Limits, PEER_EVENTS_MAX, RESENDS_MAX};
use crate::local::storage::{StorageFailure, StorageRequest};
use crate::peer::{PeerMessage, ReadAnswer, ReadQuery, WriteOutcome, encode_event};
use crate::{Input, Now, Output, SubscriptionId};

fn written(response: Option<Response>) -> (Stamp, bool, u8) {
    match response {
        Some(Response::Written { stamp, superseded, acks, .. }) => (stamp.0, superseded, acks),
        other => panic!("{other:?}"),
    }
}

fn value(response: Response) -> Option<Version> {
    match response {
        Response::Value { version } => version,
        other => panic!("{other:?}"),
    }
}

fn three() -> Rig {
    three_with(Limits::default())
}

fn three_with(limits: Limits) -> Rig {
    let mut rig = Rig::new(3, limits);
    rig.connect(2);
    rig.connect(3);
    rig
}

#[test]
fn one_node_keeps_what_it_took_over_a_restart() {
    let mut rig = Rig::new(1, Limits::default());
    let (first, ..) = written(Some(rig.ask(put("k", "v"))));
    let created = rig.ask(Request::KeyspaceCreate { settings: settings("orders", 1) });
    assert_eq!(created, Response::KeyspaceCreated { nodes: 1 });
    let mut rig = rig.restart();
    assert!(rig.core.clock_last() > first.time, "the clock starts above all it gave");
    let found = value(rig.ask(get("k"))).unwrap();
    assert_eq!((found.stamp.0, found.payload), (first, blob("v")));
    let Response::Keyspaces { keyspaces, .. } = rig.ask(Request::KeyspaceList) else { panic!() };
    let names: Vec<_> = keyspaces.iter().map(|keyspace| keyspace.settings.name.as_str()).collect();
    assert_eq!(names, ["default", "orders"]);
    // The wall clock jumps back, but stamps do not.
    rig.now.wall_ms -= 3_600_000;
    let (second, ..) = written(Some(rig.ask(put("k", "w"))));
    assert!(first < second);
}

#[test]
fn a_keyspace_is_made_after_an_idle_time_too() {
    let mut rig = Rig::new(1, Limits::default());
    rig.pass(60_000);
    let created = rig.ask(Request::KeyspaceCreate { settings: settings("orders", 1) });
    assert_eq!(created, Response::KeyspaceCreated { nodes: 1 });
    let again = rig.ask(Request::KeyspaceCreate { settings: settings("orders", 1) });
    assert_eq!(again, Response::KeyspaceCreated { nodes: 1 });
}

#[test]
fn a_quorum_is_enough_and_the_silent_gets_a_hint() {
    let mut rig = three();
    let header = rig.header();
    let id = rig.send(header, put("k", "v"));
    let (op, direct, event) = rig.write_to(2);
    assert!(direct);
    assert_eq!(rig.answer(id), None, "one of three has it");
    // Answers of strangers and of other nodes do not count.
    rig.written(3, op, WriteOutcome::Applied);
    rig.written(9, op, WriteOutcome::Applied);
    assert_eq!(rig.answer(id), None);
    rig.written(2, op, WriteOutcome::Applied);
    assert_eq!(written(rig.answer(id)), (event.stamp, false, 2));
    assert_eq!(rig.hints(3), 0);
    rig.pass(1000);
    assert_eq!(rig.hints(3), 1, "it had a second");
}

#[test]
fn hints_are_delivered_once_their_target_is_back() {
    let mut rig = three();
    rig.input(Input::PeerDisconnected { peer: NodeId(3) });
    let header = rig.header();
    let id = rig.send(header, put("k", "v"));
    let (op, _, event) = rig.write_to(2);
    rig.written(2, op, WriteOutcome::Applied);
    written(rig.answer(id));
    assert_eq!(rig.hints(3), 1);
    assert_eq!(rig.messages(3), []);
    rig.connect(3);
    let messages = rig.messages(3);
    let [PeerMessage::Write { op, direct: false, sync: true, provenance: 2, events, .. }] =
        &messages[..]
    else {
        panic!("{messages:?}")
    };
    assert_eq!(**events, [encode_event(&event)]);
    // Refused: retried later. Taken: done.
    rig.written(3, *op, WriteOutcome::Overloaded);
    assert_eq!(rig.hints(3), 1);
    rig.pass(100);
    let (op, ..) = rig.write_to(3);
    rig.written(3, op, WriteOutcome::Applied);
    assert_eq!(rig.hints(3), 0);
    assert_eq!(rig.core.counters().hints_delivered, 1);
}

#[test]
fn a_hint_that_is_not_on_disk_when_its_delivery_begins_is_delivered_too() {
    // Without cuts, whose votes sync everything.
    let mut rig = three_with(Limits { cut_interval_ms: 1 << 40, ..Limits::default() });
    let header = rig.header();
    let id = rig.send(header, put("k", "v"));
    let (op, ..) = rig.write_to(2);
    rig.written(2, op, WriteOutcome::Applied);
    written(rig.answer(id));
    let (_, _, event) = rig.write_to(3);
    // Node 3 is connected but silent: the hint is written without a sync, and looked for at once.
    rig.pass(1000);
    assert_eq!((rig.hints(3), rig.messages(3)), (1, Vec::new()));
    rig.sync();
    rig.pass(100);
    let (op, direct, hinted) = rig.write_to(3);
    assert!(!direct && hinted == event);
    rig.written(3, op, WriteOutcome::Duplicate);
    assert_eq!(rig.hints(3), 0);
}

#[test]
fn hints_are_delivered_although_storage_failed_to_read_them_or_to_note_it() {
    for chosen in [is_reading_hints as Chosen, is_noting_delivery] {
        let mut rig = three();
        rig.input(Input::PeerDisconnected { peer: NodeId(3) });
        let header = rig.header();
        rig.send(header, put("k", "v"));
        rig.sync();
        rig.fail = Some((chosen, StorageFailure::Full));
        rig.connect(3);
        let answer = |rig: &mut Rig| {
            for message in rig.messages(3) {
                if let PeerMessage::Write { op, .. } = message {
                    rig.written(3, op, WriteOutcome::Applied);
                }
            }
        };
        answer(&mut rig);
        rig.pass(1000);
        assert_eq!(rig.hints(3), 1);
        rig.fail = None;
        rig.pass(5000);
        answer(&mut rig);
        assert_eq!((rig.hints(3), rig.core.counters().hints_delivered), (0, 1));
    }
}

fn is_reading_hints(request: &StorageRequest) -> bool {
    matches!(request, StorageRequest::Hints { .. })
}

fn is_noting_delivery(request: &StorageRequest) -> bool {
    matches!(request, StorageRequest::HintsDelivered { .. })
}

#[test]
fn a_batch_of_the_smallest_hints_is_no_larger_than_a_peer_takes() {
    let mut rig = three();
    rig.input(Input::PeerDisconnected { peer: NodeId(3) });
    let count = 6000;
    for _ in 0..count {
        let header = rig.header();
        rig.send(header, put("k", ""));
        let (op, ..) = rig.write_to(2);
        rig.written(2, op, WriteOutcome::Applied);
    }
    assert_eq!(rig.hints(3), count);
    rig.connect(3);
    let mut delivered = 0;
    while rig.hints(3) > 0 {
        let messages = rig.messages(3);
        let [PeerMessage::Write { op, events, .. }] = &messages[..] else { panic!("no batch") };
        assert!((1..=PEER_EVENTS_MAX).contains(&events.len()), "{} events", events.len());
        delivered += events.len() as u64;
        let outcomes = vec![WriteOutcome::Applied; events.len()].into();
        rig.say(3, PeerMessage::Written { op: *op, outcomes });
    }
    assert_eq!(delivered, count);
}

#[test]
fn reads_of_one_key_go_to_all_its_replicas() {
    for every in 1..5 {
        let mut rig = three();
        let mut asked = [0, 0];
        for number in 0..100 {
            let header = rig.header();
            rig.send(header, get("hot"));
            let by_node = [2, 3].map(|node| rig.messages(node).len());
            assert_eq!(by_node.iter().sum::<usize>(), 1, "one besides this node");
            if number % every == 0 {
                asked = [asked[0] + by_node[0], asked[1] + by_node[1]];
            }
        }
        let reads: usize = asked.iter().sum();
        assert!(asked.iter().all(|&count| count * 10 >= reads * 3), "every {every}: {asked:?}");
    }
}

/// Its client may have repeated it at another node, and written the key again.
#[test]
fn a_write_that_was_held_up_does_not_replace_newer_ones() {
    let mut rig = three();
    let header = rig.header();
    let id = rig.send(header, put_at("k", "old", Some(Level::All)));
    let (op, _, event) = rig.write_to(2);
    rig.write_to(3);
    rig.pass(50);
    let newest = Stamp { time: HybridTime::new(rig.now.wall_ms, 0), node: NodeId(2) };
    assert!(event.stamp < newest);
    rig.written(2, op, WriteOutcome::Superseded(newest.into()));
    for node in [2, 3] {
        let (op, direct, again) = rig.write_to(node);
        assert_eq!((direct, again.stamp), (false, event.stamp));
        rig.written(node, op, WriteOutcome::Applied);
    }
    assert_eq!(written(rig.answer(id)), (event.stamp, true, 3));
    // A request that comes after the time that its client allows does not happen.
    let until = HybridTime::new(rig.now.wall_ms - 1, 0).packed();
    let late = Header { until, ..rig.header() };
    assert_eq!(rig.code(late, put("k", "old")), ErrorCode::Overloaded);
}

#[test]
fn a_write_that_was_held_up_before_its_first_stamp_does_not_happen() {
    // The search for an earlier attempt is never answered; only a write at ONE goes on without.
    for (level, code) in [(Level::One, ErrorCode::Overloaded), (Level::Quorum, ErrorCode::NotReady)]
    {
        let mut rig = three();
        let header = Header { attempt: 1, timeout_ms: 3000, ..rig.header() };
        let id = rig.send(header, put_at("k", "old", Some(level)));
        rig.pass_with_pings(1600);
        assert_eq!(code_of(rig.answer(id).expect("it is refused")), code);
    }
}

#[test]
fn a_large_value_waits_longer_for_the_third_replica_before_it_is_sent_again() {
    for (size, expected_ms) in [(10, 20..=30), (512 << 10, 140..=160)] {
        let mut rig = three();
        let until = HybridTime::new(rig.now.wall_ms + 1000, 0).packed();
        rig.send(Header { until, ..rig.header() }, put("k", &"v".repeat(size)));
        let (op, _, event) = rig.write_to(2);
        rig.written(2, op, WriteOutcome::Closed(event.stamp.into()));
        let resent_after_ms = (10..=200).step_by(10).find(|_| {
            rig.pass(10);
            rig.messages(2).iter().any(|message| matches!(message, PeerMessage::Write { .. }))
        });
        let is_in_time = resent_after_ms.is_some_and(|ms| expected_ms.contains(&ms));
        assert!(is_in_time, "{size} bytes: {resent_after_ms:?}");
    }
}

#[test]
fn a_replica_that_was_late_is_asked_last_for_a_while() {
    let mut rig = three();
    // Which of the others a read asks first.
    let ask = |rig: &mut Rig| {
        let header = rig.header();
        let id = rig.send(header, get("k"));
        let by_node = [2, 3].map(|node| rig.messages(node).len());
        (id, if by_node[0] == 1 { 2 } else { 3 })
    };
    let (id, late) = ask(&mut rig);
    rig.pass(25);
    let other = 5 - late;
    let (op, _) = rig.read_to(other);
    let nothing = ReadAnswer::Event { event: None, cut: false, horizon: None };
    rig.read_done(other, op, nothing);
    assert!(rig.answer(id).is_some());
    assert!((0..20).all(|_| ask(&mut rig).1 == other));
    rig.pass(1000);
    assert!((0..20).any(|_| ask(&mut rig).1 == late));
}

#[test]
fn a_write_on_its_way_when_a_connection_broke_is_sent_again() {
    let mut rig = three();
    let header = rig.header();
    let id = rig.send(header, put_at("k", "v", Some(Level::All)));
    let (lost, _, event) = rig.write_to(2);
    let (op, ..) = rig.write_to(3);
    rig.written(3, op, WriteOutcome::Applied);
    // Another connection replaces the broken one.
    rig.connect(2);
    let (op, direct, again) = rig.write_to(2);
    assert!(direct && again == event && op != lost);
    rig.written(2, op, WriteOutcome::Duplicate);
    assert_eq!(written(rig.answer(id)), (event.stamp, false, 3));
    // However often the connection breaks, a write is sent a bounded number of times.
    let header = rig.header();
    rig.send(header, put_at("other", "v", Some(Level::All)));
    let sent: usize = (0..100)
        .map(|_| {
            rig.connect(2);
            let is_write =
                |message: &&PeerMessage| matches!(message, PeerMessage::Write { direct: true, .. });
            rig.messages(2).iter().filter(is_write).count()
        })
        .sum();
    assert_eq!(sent, 1 + RESENDS_MAX as usize);
}

#[test]
fn a_newer_stamp_is_passed() {
    let mut rig = three();
    let header = rig.header();
    let id = rig.send(header, put("k", "v"));
    let (op, _, first) = rig.write_to(2);
    let newest = Stamp::new(first.stamp.time.plus_ms(100), NodeId(2));
    rig.messages(3);
    rig.written(2, op, WriteOutcome::Superseded(newest.into()));
    let (op, direct, second) = rig.write_to(2);
    assert!(direct && newest < second.stamp && second.request == first.request);
    rig.written(2, op, WriteOutcome::Applied);
    assert_eq!(written(rig.answer(id)), (second.stamp, false, 2));
    assert_eq!(rig.core.counters().restamps, 1);
}

#[test]
fn a_stamp_too_far_ahead_is_not_followed() {
    let mut rig = three();
    let header = rig.header();
    let id = rig.send(header, put("k", "v"));
    let (op, _, first) = rig.write_to(2);
    let newest = Stamp::new(HybridTime::new(START_MS + 100_000, 0), NodeId(2));
    rig.written(2, op, WriteOutcome::Superseded(newest.into()));
    assert!(rig.core.clock_last() < newest.time);
    let (op, direct, second) = rig.write_to(2);
    assert!(!direct);
    rig.written(2, op, WriteOutcome::Applied);
    assert_eq!((second.stamp, written(rig.answer(id))), (first.stamp, (first.stamp, true, 2)));
}

#[test]
fn a_retry_joins_or_gets_the_outcome() {
    let mut rig = three();
    let header = rig.header();
    let first = rig.send(header, put("k", "v"));
    let again = Header { attempt: 1, ..header };
    let second = rig.send(again, put("k", "v"));
    let (op, ..) = rig.write_to(2);
    rig.written(2, op, WriteOutcome::Applied);
    let outcome = written(rig.answer(first));
    assert_eq!(written(rig.answer(second)), outcome);
    let third = rig.send(again, put("k", "v"));
    assert_eq!(written(rig.answer(third)), outcome);
    assert_eq!(rig.core.counters().writes, 1);
    assert_eq!(rig.core.in_flight(), 0);
}

#[test]
fn a_retry_elsewhere_finds_the_event() {
    let mut rig = three();
    // Another coordinator's attempt reached node 2 only.
    let header = Header { attempt: 1, ..rig.header() };
    let id = rig.send(header, put("k", "v"));
    let mut earlier = None;
    for node in [2, 3] {
        for message in rig.messages(node) {
            let PeerMessage::Read { op, .. } = message else { panic!("{message:?}") };
            earlier = Some((node, op));
        }
    }
    let (node, op) = earlier.expect("a quorum needs one more than this node");
    let stamp = Stamp::new(HybridTime::new(START_MS - 50, 0), NodeId(3));
    let event = starling_storage::Event {
        partition: rig.place("default", b"k"),
        keyspace: starling_storage::KeyspaceId::of("default", Stamp::ZERO),
        key: blob("k").0,
        stamp,
        request: header.request,
        repeated: false,
        action: starling_storage::Action::Put,
        attributes: Vec::new().into(),
        payload: blob("v").0,
    };
    let events = List(vec![encode_event(&event)]);
    rig.read_done(node, op, ReadAnswer::Events { events, more: false, horizon: None });
    // This node lacked it and was repaired; now the same event is written everywhere, marked as one
    // whose request may have made others.
    let (op, direct, copy) = rig.write_to(2);
    assert!(!direct);
    assert_eq!(copy, starling_storage::Event { repeated: true, ..event });
    rig.written(2, op, WriteOutcome::Duplicate);
    assert_eq!(written(rig.answer(id)), (stamp, false, 2));
}

#[test]
fn any_is_taken_while_all_replicas_are_away() {
    let mut rig = Rig::new(5, Limits::default());
    let own = NodeId(1);
    // A key that this node is not a home of.
    let is_away = |rig: &mut Rig, key: &str| {
        let partition = rig.place("default", key.as_bytes());
        !rig.core
            .cluster()
            .homes(rig.core.keyspaces().get("default").unwrap(), partition)
            .contains(own)
    };
    let keys: Vec<String> = (0..100).map(|number| format!("key-{number}")).collect();
    let key = keys.iter().find(|key| is_away(&mut rig, key)).unwrap();
    // A peer was connected, and reported its time.
    rig.connect(2);
    rig.input(Input::PeerDisconnected { peer: NodeId(2) });
    let header = rig.header();
    let id = rig.send(header, put_at(key, "v", Some(Level::Any)));
    let (_, superseded, acks) = written(rig.answer(id));
    assert!(!superseded && acks == 0);
    let hints: u64 = (2..=5).map(|node| rig.hints(node)).sum();
    assert_eq!(hints, 3);
}

#[test]
fn a_read_repairs_before_it_answers() {
    let mut rig = three();
    let header = rig.header();
    let id = rig.send(header, put("k", "v"));
    let (op, _, event) = rig.write_to(2);
    rig.written(2, op, WriteOutcome::Applied);
    written(rig.answer(id));
    rig.outputs.clear();
    let header = rig.header();
    let id = rig.send(header, get("k"));
    let asked: Vec<_> = [2, 3]
        .into_iter()
        .flat_map(|node| rig.messages(node).into_iter().map(move |message| (node, message)))
        .collect();
    let [(node, PeerMessage::Read { op, .. })] = asked[..] else { panic!("{asked:?}") };
    rig.read_done(node, op, ReadAnswer::Event { event: None, cut: false, horizon: None });
    assert_eq!(rig.answer(id), None);
    let (op, direct, repair) = rig.write_to(node);
    assert!(!direct && repair == event);
    rig.written(node, op, WriteOutcome::Applied);
    let found = value(rig.answer(id).unwrap()).unwrap();
    assert_eq!(found.stamp, WireStamp(event.stamp));
    assert_eq!(rig.core.counters().read_repairs, 1);
}

#[test]
fn a_keyspace_needs_a_majority_on_disk() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    let header = rig.header();
    let create = Request::KeyspaceCreate { settings: settings("orders", 3) };
    let id = rig.send(header, create);
    vote(&mut rig, false);
    assert_eq!(rig.answer(id), None, "this node has it, a majority not");
    vote(&mut rig, true);
    assert_eq!(rig.answer(id), None, "it is decided, and a majority does not know");
    let messages = rig.messages(2);
    let [PeerMessage::Keyspaces { op, .. }] = &messages[..] else { panic!("{messages:?}") };
    rig.say(2, PeerMessage::KeyspacesKept { op: *op });
    assert_eq!(rig.answer(id), Some(Response::KeyspaceCreated { nodes: 2 }));
    // Once the other node may have accepted the value, the outcome is unknown without its answer.
    for (voted, code) in [(false, ErrorCode::Overloaded), (true, ErrorCode::Timeout)] {
        let header = rig.header();
        let id = rig.send(header, Request::KeyspaceCreate { settings: settings("other", 3) });
        if voted {
            vote(&mut rig, false);
        }
        rig.pass_with_pings(2000);
        assert_eq!(code_of(rig.answer(id).unwrap()), code);
        rig.messages(2);
    }
    assert_eq!(rig.core.in_flight(), 0);
}

/// Node 2 votes as asked: it takes part in a ballot, or accepts a value.
fn vote(rig: &mut Rig, is_value: bool) {
    let messages = rig.messages(2);
    let [PeerMessage::Propose { op, ballot, value, .. }] = &messages[..] else {
        panic!("{messages:?}")
    };
    assert_eq!(value.is_some(), is_value);
    let accepted = if is_value { *ballot } else { Stamp::ZERO.into() };
    rig.say(2, PeerMessage::Voted { op: *op, promised: *ballot, accepted, value: None });
}

#[test]
fn a_keyspace_that_is_made_again_has_nothing_of_the_old_one() {
    let mut rig = Rig::new(1, Limits::default());
    let created = Response::KeyspaceCreated { nodes: 1 };
    let create = Request::KeyspaceCreate { settings: settings("orders", 1) };
    let write = |payload: &str| {
        let mut write = put("k", payload);
        let Request::Write { keyspace, .. } = &mut write else { unreachable!() };
        *keyspace = "orders".into();
        write
    };
    let get = Request::Get { keyspace: "orders".into(), key: blob("k"), at: None, level: None };
    let drop_it = |id| Request::KeyspaceDrop { name: "orders".into(), id };
    assert_eq!(rig.ask(create.clone()), created);
    written(Some(rig.ask(write("old"))));
    let subscription = SubscriptionId(1);
    let request = ChangesRequest {
        keyspace: Some("orders".into()),
        prefix: Blob::default(),
        partitions: None,
        from: ChangesFrom::Now,
        follow: true,
    };
    rig.input(Input::Subscribe { subscription, request });
    rig.input(Input::SubscriptionReady { subscription });
    let old = rig.core.keyspaces().get("orders").unwrap().id;

    assert_eq!(rig.ask(drop_it(None)), Response::KeyspaceDropped { nodes: 1 });
    let is_told = |output: &Output| {
        matches!(output, Output::SubscriptionItem { item, .. }
            if matches!(&**item, ChangesItem::Error(it) if it.code == ErrorCode::KeyspaceDropped))
    };
    assert!(rig.outputs.iter().any(is_told), "{:?}", rig.outputs);
    for request in [get.clone(), write("late"), drop_it(None)] {
        assert_eq!(code_of(rig.ask(request)), ErrorCode::KeyspaceUnknown);
    }
    assert_eq!(rig.ask(create), created);
    assert_eq!(value(rig.ask(get.clone())), None);
    // A late retry of a drop concerns the old keyspace.
    assert_eq!(rig.ask(drop_it(Some(old.0))), Response::KeyspaceDropped { nodes: 1 });
    written(Some(rig.ask(write("new"))));
    let mut rig = rig.restart();
    assert_eq!(value(rig.ask(get)).unwrap().payload, blob("new"));
}

#[test]
fn a_dropped_keyspace_is_purged_after_a_day() {
    let mut rig = Rig::new(1, Limits::default());
    rig.ask(Request::KeyspaceCreate { settings: settings("orders", 1) });
    let id = rig.core.keyspaces().get("orders").unwrap().id;
    rig.ask(Request::KeyspaceDrop { name: "orders".into(), id: None });
    for (hours, is_kept) in [(23, true), (2, false)] {
        let (mono, wall_ms) =
            (rig.now.mono.plus_ms(hours * 3_600_000), rig.now.wall_ms + hours * 3_600_000);
        rig.now = Now { mono, wall_ms };
        rig.pass(10_000);
        assert_eq!(rig.core.keyspaces().get_id(id).is_some(), is_kept);
    }
}

#[test]
fn keyspaces_that_storage_does_not_take_are_tried_again() {
    let mut rig = Rig::new(1, Limits::default());
    let is_kept = |request: &StorageRequest| matches!(request, StorageRequest::Meta { name, .. } if name == "keyspaces");
    rig.fail = Some((is_kept, StorageFailure::Full));
    let header = rig.header();
    let id = rig.send(header, Request::KeyspaceCreate { settings: settings("orders", 1) });
    rig.pass(2000);
    assert_eq!(code_of(rig.answer(id).unwrap()), ErrorCode::Timeout, "it may come yet");
    rig.fail = None;
    rig.pass(Limits::default().retry_ms.1);
    let rig = rig.restart();
    assert!(rig.core.keyspaces().get("orders").is_some());
}

#[test]
fn a_lack_of_file_descriptors_is_named() {
    let mut rig = Rig::new(1, Limits::default());
    let is_write = |request: &StorageRequest| matches!(request, StorageRequest::Apply { .. });
    rig.fail = Some((is_write, StorageFailure::OutOfFiles));
    let header = rig.header();
    let id = rig.send(header, put("k", "v"));
    rig.pass(5000);
    let Some(Response::Error(error)) = rig.answer(id) else { panic!("it cannot succeed") };
    assert!(error.to_string().contains("no file descriptors"), "{error}");
}

/// Returns the core's messages to a node as unsent.
fn refuse_to_send(rig: &mut Rig, node: u64) -> usize {
    let messages = rig.messages(node);
    let count = messages.len();
    for message in messages {
        rig.input(Input::Unsent { to: NodeId(node), message });
    }
    count
}

#[test]
fn what_does_not_leave_is_known_at_once() {
    let mut rig = three();
    // One peer's queue is full: the other peer is enough, and the hint is written without waiting.
    let header = rig.header();
    let id = rig.send(header, put("k", "v"));
    assert_eq!(refuse_to_send(&mut rig, 3), 1);
    let (op, ..) = rig.write_to(2);
    rig.written(2, op, WriteOutcome::Applied);
    assert_eq!(written(rig.answer(id)).2, 2);
    assert_eq!(rig.hints(3), 1);
    // Both queues are full: the write fails without waiting for the deadline.
    let header = rig.header();
    let id = rig.send(header, put("k", "w"));
    assert_eq!(refuse_to_send(&mut rig, 3), 1);
    assert_eq!(refuse_to_send(&mut rig, 2), 1);
    let code = code_of(rig.answer(id).expect("answered at once"));
    assert_eq!(code, ErrorCode::Failed, "this node has it");
    let header = rig.header();
    let id = rig.send(header, get("k"));
    let asked: usize = [2, 3, 2].map(|node| refuse_to_send(&mut rig, node)).iter().sum();
    assert_eq!(asked, 2, "one, and then the other");
    let code = code_of(rig.answer(id).expect("answered at once"));
    assert_eq!(code, ErrorCode::Overloaded);
    assert_eq!(rig.core.in_flight(), 0);
}

#[test]
fn writes_take_room_until_they_are_answered() {
    let mut rig = Rig::new(3, Limits { write_bytes_max: 100, ..Limits::default() });
    rig.connect(2);
    rig.connect(3);
    let header = rig.header();
    rig.send(header, put("k", &"v".repeat(30)));
    assert!(!rig.core.has_room_for_writes());
    let (op, ..) = rig.write_to(2);
    rig.written(2, op, WriteOutcome::Applied);
    assert!(rig.core.has_room_for_writes(), "node 3 is slow, and nobody waits for it");
}

#[test]
fn an_answer_that_finds_no_room_becomes_a_refusal() {
    let mut rig = three();
    let (op, epoch) = (7, rig.core.cluster().epoch().number());
    let query = ReadQuery::Digests { first: 0, last: 1 };
    let disks = Some(disks(3).digest());
    rig.say(2, PeerMessage::Read { op, epoch, disks, query });
    assert_eq!(refuse_to_send(&mut rig, 2), 1);
    let refusal = PeerMessage::ReadDone { op, answer: ReadAnswer::Overloaded };
    assert_eq!(rig.messages(2), std::slice::from_ref(&refusal));
    rig.input(Input::Unsent { to: NodeId(2), message: refusal });
    assert_eq!(rig.messages(2), [], "and that is not said again");
}

#[test]
fn a_request_is_wanted_until_its_operation_is_over() {
    let mut rig = three();
    let header = rig.header();
    rig.send(header, put("k", "v"));
    let (to_second, to_third) = (rig.messages(2).remove(0), rig.messages(3).remove(0));
    assert!(rig.core.is_wanted(NodeId(3), &to_third));
    assert!(rig.core.is_wanted(NodeId(2), &to_second));
    let PeerMessage::Write { op, .. } = to_second else { panic!("{to_second:?}") };
    rig.written(2, op, WriteOutcome::Applied);
    assert!(rig.core.is_wanted(NodeId(3), &to_third));
    rig.pass(1000);
    assert!(!rig.core.is_wanted(NodeId(3), &to_third), "a hint is to bring it");
    assert!(
        rig.core.is_wanted(NodeId(3), &PeerMessage::KeyspacesKept { op }),
        "answers always are"
    );
}

#[test]
fn a_retry_whose_event_is_dropped_is_answered_and_writes_nothing() {
    let mut rig = three();
    let header = Header { attempt: 1, ..rig.header() };
    let id = rig.send(header, put("k", "v"));
    let answer_read = |rig: &mut Rig, answer: ReadAnswer| {
        let mut asked = Vec::new();
        for node in [2, 3] {
            for message in rig.messages(node) {
                let PeerMessage::Read { op, .. } = message else { panic!("{message:?}") };
                asked.push((node, op));
            }
        }
        let [(node, op)] = asked[..] else { panic!("a quorum needs one more than this node") };
        rig.read_done(node, op, answer);
    };
    let stamp = Stamp::new(HybridTime::new(START_MS - 50, 0), NodeId(3));
    let horizon = Some((stamp.into(), stamp.into()));
    answer_read(&mut rig, ReadAnswer::Events { events: List(Vec::new()), more: false, horizon });
    assert_eq!(rig.answer(id), None, "the key is read at the level of the write");
    answer_read(&mut rig, ReadAnswer::Event { event: None, cut: false, horizon: None });
    assert_eq!(written(rig.answer(id)), (stamp, false, 2));
    assert!(rig.messages(2).is_empty() && rig.messages(3).is_empty());
}

#[test]
fn a_different_write_under_a_used_id_gets_the_first_answer_and_is_told_so() {
    let mut rig = three();
    let header = rig.header();
    let again = Header { attempt: 1, ..header };
    let first = rig.send(header, put("k", "v"));
    let joined = rig.send(again, put("k", "other"));
    let (op, ..) = rig.write_to(2);
    rig.written(2, op, WriteOutcome::Applied);
    let later = rig.send(again, put("k", "other"));
    let answer = rig.answer(first).expect("a quorum has it");
    for id in [joined, later] {
        let (repeated, variation) = rig.answer(id).expect("it is answered").split_variation();
        assert!(repeated == answer && variation.differs, "{repeated:?}");
    }
}
