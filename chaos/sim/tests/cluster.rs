//! Clusters of real cores in simulated time, driven step by step: what the nodes guarantee
//! together.
//!
//! `simulation.rs` tests random faults.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_sim::plan::FaultKind;
use starling_sim::{Pending, Script};
use starling_storage::{Action as StoredAction, Attributes, Event, Provenance};
use starling_wire::codec::{Blob, List, Text, WireAttributes};
use starling_wire::{
    Action, ChangesCursor, ChangesFrom, ChangesItem, ChangesRequest, Condition, Cursor, DiskStage,
    ErrorCode, ErrorKind, GroupOffset, GroupProtocol, GroupRequest, GroupResponse, Header,
    KeyspaceSettings, Level, Request, Response, Row, Version, WireError,
};

const HOUR_MS: i64 = 3_600_000;
/// All peers have noticed a crash after this long, in milliseconds.
const NOTICED_MS: u64 = 1_100;

/// A write; without a payload it is a delete.
fn write(keyspace: &str, key: &[u8], payload: Option<&[u8]>, level: Level) -> Request {
    Request::Write {
        keyspace: keyspace.into(),
        key: Blob(Bytes::copy_from_slice(key)),
        action: if payload.is_some() { Action::Put } else { Action::Delete },
        attributes: WireAttributes::default(),
        payload: Blob(Bytes::copy_from_slice(payload.unwrap_or_default())),
        level: Some(level),
        durability: None,
        condition: None,
    }
}

/// At QUORUM.
fn write_if(key: &[u8], payload: &[u8], wanted: Condition) -> Request {
    let mut request = write("default", key, Some(payload), Level::Quorum);
    let Request::Write { condition, .. } = &mut request else { unreachable!() };
    *condition = Some(wanted);
    request
}

fn put(world: &mut Script, id: u64, key: &[u8], payload: &[u8], level: Level) -> Response {
    world.ask(id, write("default", key, Some(payload), level))
}

fn delete(world: &mut Script, id: u64, key: &[u8], level: Level) -> Response {
    world.ask(id, write("default", key, None, level))
}

fn get(
    world: &mut Script,
    id: u64,
    key: &[u8],
    level: Level,
) -> Result<Option<Version>, WireError> {
    let key = Blob(Bytes::copy_from_slice(key));
    let request = Request::Get { keyspace: "default".into(), key, at: None, level: Some(level) };
    match world.ask(id, request) {
        Response::Value { version } => Ok(version),
        Response::Error(error) => Err(error),
        other => panic!("{other:?} to a get"),
    }
}

/// A page of a key's versions from a stamp on, and whether there are more.
fn page(
    world: &mut Script,
    id: u64,
    key: &[u8],
    (from, limit): (Stamp, u32),
    level: Level,
) -> (List<Version>, bool) {
    let request = Request::History {
        keyspace: "default".into(),
        key: Blob(Bytes::copy_from_slice(key)),
        from: from.into(),
        to: Stamp::MAX.into(),
        descending: false,
        limit,
        level: Some(level),
    };
    match world.ask(id, request) {
        Response::History { versions, more } => (versions, more),
        other => panic!("{other:?} to a history"),
    }
}

/// All versions of a key.
fn history(world: &mut Script, id: u64, key: &[u8], level: Level) -> List<Version> {
    let (versions, more) = page(world, id, key, (Stamp::ZERO, 1_000), level);
    assert!(!more);
    versions
}

/// All rows, in pages of `limit`.
fn scan(world: &mut Script, id: u64, limit: u32, level: Level) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut cursor: Option<Cursor> = None;
    loop {
        let request = Request::Scan {
            keyspace: "default".into(),
            prefix: Blob::default(),
            cursor,
            limit,
            deletes: false,
            level: Some(level),
        };
        let Response::Page { rows: page, cursor: next } = world.ask(id, request) else {
            panic!("no page");
        };
        rows.extend(page.0);
        cursor = next;
        if cursor.is_none() {
            return rows;
        }
    }
}

fn written(response: Response) -> (Stamp, bool, u8) {
    match response {
        Response::Written { stamp, superseded, acks, .. } => (stamp.0, superseded, acks),
        other => panic!("{other:?} to a write"),
    }
}

fn code(response: Response) -> ErrorCode {
    match response {
        Response::Error(error) => error.code,
        other => panic!("{other:?}, an error was expected"),
    }
}

fn payload(version: Option<Version>) -> Vec<u8> {
    let version = version.expect("there is a version");
    assert_eq!(version.action, Action::Put);
    version.payload.to_vec()
}

/// Asserts that a node's change log has exactly its events, each once.
fn check_changes(world: &Script, id: u64) {
    let replica = world.replica(id);
    let sequences = replica.changes.iter().map(|change| change.sequence);
    assert!(sequences.eq(1..=replica.changes.len() as u64), "node {id}: a gap");
    let place = |event: &Event| (event.keyspace, event.key.clone(), event.stamp);
    let mut logged: Vec<_> = replica.changes.iter().map(|change| place(&change.event)).collect();
    logged.sort();
    let mut held: Vec<_> = replica.events.iter().map(place).collect();
    held.sort();
    assert_eq!(logged, held, "node {id}: the log and the tables");
}

/// Asserts that all nodes have the same events, and nothing in flight.
fn equal(world: &Script) {
    let events = world.replica(1).events;
    for id in world.nodes() {
        check_changes(world, id);
        assert_eq!(world.replica(id).events, events, "node {id}");
        assert_eq!(world.core(id).in_flight(), 0, "node {id}");
    }
}

fn provenances(world: &Script, id: u64) -> Vec<Provenance> {
    world.replica(id).changes.iter().map(|change| change.provenance).collect()
}

#[test]
fn what_is_written_at_any_node_is_read_at_any_node() {
    let mut world = Script::new(1, 3);
    for (level, key) in [(Level::One, b"a"), (Level::Quorum, b"b"), (Level::All, b"c")] {
        let (stamp, superseded, acks) = written(put(&mut world, 1, key, b"first", level));
        assert!(!superseded && acks >= 1);
        let (second, ..) = written(put(&mut world, 2, key, b"second", level));
        assert!(stamp < second);
        for id in 1..=3 {
            assert_eq!(payload(get(&mut world, id, key, Level::All).unwrap()), b"second");
            assert_eq!(history(&mut world, id, key, Level::Quorum).len(), 2);
        }
    }
    let (stamp, ..) = written(delete(&mut world, 3, b"b", Level::Quorum));
    let version = get(&mut world, 1, b"b", Level::Quorum).unwrap().unwrap();
    assert_eq!((version.action, version.stamp.0), (Action::Delete, stamp));
    assert_eq!(get(&mut world, 2, b"never", Level::All).unwrap(), None);
    let rows = scan(&mut world, 2, 1, Level::Quorum);
    let keys: BTreeSet<_> = rows.iter().map(|row| row.key.to_vec()).collect();
    assert_eq!(keys, BTreeSet::from([b"a".to_vec(), b"c".to_vec()]));
    world.run_ms(500);
    equal(&world);
    assert!(provenances(&world, 1).into_iter().all(|provenance| provenance == Provenance::Write));
}

/// Deposits to one account through all nodes at once, so that writes overtake each other and get
/// new stamps. The history on each replica, page by page, and its change log must add up to the
/// acked writes.
#[test]
fn writes_of_one_key_through_several_nodes_count_once_each() {
    let mut world = Script::new(21, 3);
    let mut acked = BTreeSet::new();
    for round in 0..100_u64 {
        let deposits: Vec<_> = (1..=3).map(|id| format!("{id}-{round}")).collect();
        let begin = |(id, deposit): (u64, &String)| {
            let request = write("default", b"account", Some(deposit.as_bytes()), Level::Quorum);
            world.send(id, world.header(2_000), request)
        };
        let pending: Vec<Pending> = (1..).zip(&deposits).map(begin).collect();
        for (deposit, pending) in deposits.into_iter().zip(pending) {
            written(world.wait(pending));
            acked.insert(deposit.into_bytes());
        }
    }
    world.run_ms(2_000);
    assert!(
        (1..=3).any(|id| acked.len() < world.replica(id).events.len()),
        "some were stamped anew"
    );
    for id in 1..=3 {
        let (mut from, mut shown) = (Stamp::ZERO, Vec::new());
        loop {
            let (versions, more) = page(&mut world, id, b"account", (from, 7), Level::Quorum);
            shown.extend(versions.0.iter().map(|version| version.payload.to_vec()));
            if !more {
                break;
            }
            let last = versions.0.last().expect("a page has something").stamp.0;
            from = Stamp::from_bits(last.to_bits() + 1).unwrap();
        }
        assert_eq!(shown.len(), acked.len(), "node {id}");
        assert_eq!(shown.into_iter().collect::<BTreeSet<_>>(), acked);
        let counted = world.replica(id).changes.into_iter().filter(|change| change.again.is_none());
        let counted: Vec<_> = counted.map(|change| change.event.payload.to_vec()).collect();
        assert_eq!(counted.len(), acked.len(), "node {id}");
        assert_eq!(counted.into_iter().collect::<BTreeSet<_>>(), acked);
    }
}

#[test]
fn a_large_payload_is_fetched_and_repaired() {
    let mut world = Script::new(2, 3);
    world.cut(1, 3);
    world.cut(2, 3);
    world.run_ms(200);
    let large = vec![7; 100_000];
    written(put(&mut world, 1, b"key", &large, Level::Quorum));
    world.heal();
    world.run_ms(20);
    // Node 3 has nothing: it finds the stamp first, then the payload.
    world.run_ms(600);
    assert_eq!(payload(get(&mut world, 3, b"key", Level::All).unwrap()), large);
}

#[test]
fn a_node_that_was_down_gets_its_hints() {
    let mut world = Script::new(3, 3);
    world.crash(3);
    world.run_ms(NOTICED_MS);
    for number in 0..50u8 {
        let (.., acks) =
            written(put(&mut world, 1 + u64::from(number % 2), &[number], b"v", Level::Quorum));
        assert_eq!(acks, 2);
    }
    assert_eq!(code(put(&mut world, 1, b"all", b"v", Level::All)), ErrorCode::Unavailable);
    assert_eq!(get(&mut world, 1, b"all", Level::Quorum).unwrap(), None, "nothing was dispatched");
    let hints = |world: &Script, id| -> u64 {
        world.storage(id).hint_targets().iter().map(|(_, pending, _)| pending).sum()
    };
    assert_eq!(hints(&world, 1) + hints(&world, 2), 50);
    world.start(3);
    world.run_ms(1_500);
    assert_eq!(hints(&world, 1) + hints(&world, 2), 0);
    assert_eq!(provenances(&world, 3), [Provenance::Hint; 50]);
    equal(&world);
}

/// The node does not know that it was paused: its timers and connections are unchanged.
#[test]
fn a_node_that_pauses_gets_what_it_missed() {
    let mut world = Script::new(24, 3);
    let pause = world.begin(FaultKind::Pause(NodeId(3)));
    let Response::Error(error) = put(&mut world, 1, b"all", b"v", Level::All) else { panic!() };
    assert_eq!(error.kind(), ErrorKind::Unknown, "{error:?}");
    written(put(&mut world, 2, b"quorum", b"v", Level::Quorum));
    world.run_ms(5_000);
    assert!(world.replica(3).events.is_empty());
    world.end(pause);
    world.run_ms(10_000);
    assert_eq!(world.replica(3).events.len(), 2);
    equal(&world);
}

#[test]
fn a_quorum_read_repairs_the_replica_that_lacks_the_event() {
    let mut world = Script::new(4, 3);
    world.isolate(3);
    world.run_ms(200);
    let (stamp, ..) = written(put(&mut world, 1, b"key", b"value", Level::Quorum));
    world.crash(2); // So that the read must ask node 3.
    world.heal();
    // Before the hint arrives.
    world.cut(1, 3);
    world.run_ms(100);
    assert!(world.replica(3).events.is_empty());
    assert!(get(&mut world, 3, b"key", Level::Quorum).is_err(), "one of three");
    world.heal();
    for _ in 0..200 {
        world.run_ms(5);
        if let Ok(version) = get(&mut world, 3, b"key", Level::Quorum) {
            assert_eq!(version.unwrap().stamp.0, stamp);
            break;
        }
    }
    assert_eq!(world.replica(3).events.len(), 1);
    let provenance = provenances(&world, 3)[0];
    assert!(matches!(provenance, Provenance::ReadRepair | Provenance::Hint), "{provenance:?}");
}

#[test]
fn a_write_from_a_slow_clock_is_not_lost_to_an_older_one() {
    let mut world = Script::new(5, 3);
    world.skew(1, 300);
    world.skew(2, -150);
    world.run_ms(300);
    let (first, ..) = written(put(&mut world, 1, b"key", b"first", Level::Quorum));
    let (second, superseded, _) = written(put(&mut world, 2, b"key", b"second", Level::Quorum));
    assert!(first < second && !superseded);
    assert_eq!(payload(get(&mut world, 3, b"key", Level::Quorum).unwrap()), b"second");
}

#[test]
fn one_wrong_clock_costs_nothing() {
    for skew_ms in [10_000, HOUR_MS, 400 * 24 * HOUR_MS, -HOUR_MS] {
        let mut world = Script::new(6, 3);
        world.skew(1, skew_ms);
        world.run_ms(2_000);
        // Nor in the first milliseconds after a restart.
        for _ in 0..2 {
            let (stamp, superseded, acks) =
                written(put(&mut world, 1, b"key", b"wrong", Level::Quorum));
            assert!(stamp.time.physical_ms().abs_diff(world.wall_ms()) <= 600 && !superseded);
            assert!(2 <= acks);
            written(delete(&mut world, 2, b"key", Level::Quorum));
            let version = get(&mut world, 3, b"key", Level::Quorum).unwrap().unwrap();
            assert_eq!(version.action, Action::Delete);
            world.crash(1);
            world.start(1);
            world.run_ms(20);
        }
    }
}

#[test]
fn a_lone_node_with_a_wrong_clock_takes_writes_that_stay_and_can_be_written_over() {
    let mut world = Script::new(16, 3);
    written(put(&mut world, 2, b"old", b"before", Level::All));
    world.isolate(1);
    world.run_ms(200);
    world.crash(1);
    world.skew(1, HOUR_MS);
    world.start(1);
    let (stamp, ..) = written(put(&mut world, 1, b"old", b"alone", Level::One));
    written(put(&mut world, 1, b"new", b"alone", Level::One));
    assert!(stamp.time.physical_ms() <= world.wall_ms() + 600);
    world.heal();
    world.run_ms(5_000);
    for (node, key) in [(2, b"old"), (3, b"new")] {
        assert_eq!(payload(get(&mut world, node, key, Level::Quorum).unwrap()), b"alone");
        written(delete(&mut world, node, key, Level::Quorum));
        let version = get(&mut world, 1, key, Level::Quorum).unwrap().unwrap();
        assert_eq!(version.action, Action::Delete);
    }
}

#[test]
fn when_all_clocks_were_ahead_writing_goes_on_at_once() {
    let mut world = Script::new(17, 5);
    let skew_all = |world: &mut Script, skew_ms| {
        world.nodes().for_each(|id| world.skew(id, skew_ms));
    };
    skew_all(&mut world, 24 * HOUR_MS);
    world.run_ms(3_000);
    let (ahead, ..) = written(put(&mut world, 1, b"key", b"tomorrow", Level::One));
    assert!(world.wall_ms() + 23 * HOUR_MS.cast_unsigned() < ahead.time.physical_ms());
    skew_all(&mut world, 0);
    for round in 0..3 {
        for id in world.nodes() {
            let (stamp, superseded, _) =
                written(put(&mut world, id, b"key", b"now", Level::Quorum));
            assert!(ahead < stamp && !superseded, "{round}");
            written(delete(&mut world, id, b"key", Level::Quorum));
            let version = get(&mut world, id, b"key", Level::Quorum).unwrap().unwrap();
            assert_eq!(version.action, Action::Delete);
        }
        // One after the other, then all at once.
        for id in world.nodes() {
            world.crash(id);
            if round == 0 {
                world.run_ms(50);
                world.start(id);
                world.run_ms(500);
            }
        }
        for id in world.nodes().filter(|_| 0 < round) {
            world.start(id);
        }
        world.run_ms(500);
    }
}

#[test]
fn a_repetition_of_an_unknown_write_makes_no_second_event() {
    let mut world = Script::new(7, 3);
    let header = world.header(400);
    // Two of three replicas are unreachable: the write is sent, and times out.
    world.cut(1, 2);
    world.cut(1, 3);
    let request = write("default", b"key", Some(b"value"), Level::Quorum);
    let pending = world.send(1, header, request.clone());
    let response = world.wait(pending);
    let Response::Error(error) = response else { panic!("{response:?}") };
    assert_eq!(error.kind(), ErrorKind::Unknown, "{error:?}");
    world.heal();
    world.run_ms(2_000);
    // The other coordinator has never seen the request.
    let again = Header { attempt: 1, ..header };
    let pending = world.send(2, again, request);
    written(world.wait(pending));
    world.run_ms(2_000);
    for id in 1..=3 {
        assert_eq!(history(&mut world, id, b"key", Level::All).len(), 1);
        assert_eq!(world.replica(id).events.len(), 1, "node {id}");
    }
}

#[test]
fn any_is_taken_while_all_replicas_are_down() {
    let mut world = Script::new(8, 5);
    // With N = 3 of 5, the coordinator is not a home replica of the key.
    let key = b"key".to_vec();
    let probe = written(put(&mut world, 1, &key, b"probe", Level::All));
    let homes: Vec<u64> = (1..=5).filter(|&id| !world.replica(id).events.is_empty()).collect();
    assert_eq!((homes.len(), probe.2), (3, 3));
    let outsider = (1..=5).find(|id| !homes.contains(id)).unwrap();
    for &id in &homes {
        world.crash(id);
    }
    world.run_ms(NOTICED_MS);
    assert_eq!(code(put(&mut world, outsider, &key, b"one", Level::One)), ErrorCode::Unavailable);
    let (stamp, ..) = written(put(&mut world, outsider, &key, b"any", Level::Any));
    for &id in &homes {
        world.start(id);
    }
    world.run_ms(2_000);
    let version = get(&mut world, homes[0], &key, Level::All).unwrap().unwrap();
    assert_eq!((version.stamp.0, &version.payload[..]), (stamp, &b"any"[..]));
}

fn settings(name: &str, replication: u8) -> KeyspaceSettings {
    KeyspaceSettings { name: Text::from(name), replication, ..KeyspaceSettings::default() }
}

#[test]
fn deletes_leave_no_trace_once_all_replicas_agree() {
    let mut world = Script::new(10, 3);
    let queue = KeyspaceSettings { history_versions_max: Some(1), ..settings("queue", 3) };
    let created = world.ask(1, Request::KeyspaceCreate { settings: queue });
    assert!(matches!(created, Response::KeyspaceCreated { nodes: 3 }), "{created:?}");
    let kept = written(world.ask(1, write("queue", b"kept", Some(b"value"), Level::All)));
    world.crash(3);
    world.run_ms(NOTICED_MS);
    for n in 0..1_000_u32 {
        for payload in [Some(&b"value"[..]), None] {
            written(world.ask(1, write("queue", &n.to_be_bytes(), payload, Level::Quorum)));
        }
    }
    world.run_ms(5_000);
    for id in 1..=2 {
        let events = world.replica(id).events;
        let deletes = events.iter().filter(|event| event.action == StoredAction::Delete);
        assert_eq!(deletes.count(), 1_000, "node 3 may lack some of what node {id} has");
    }
    world.start(3);
    world.run_ms(10_000);
    for id in 1..=3 {
        let stamps: Vec<Stamp> = world.replica(id).events.iter().map(|it| it.stamp).collect();
        assert_eq!(stamps, [kept.0], "node {id}");
    }
}

#[test]
fn a_keyspace_is_known_everywhere_and_outlives_restarts() {
    let mut world = Script::new(9, 3);
    let request = write("orders", b"key", Some(b"value"), Level::Quorum);
    assert_eq!(code(world.ask(2, request.clone())), ErrorCode::KeyspaceUnknown);
    let create =
        |replication| Request::KeyspaceCreate { settings: settings("orders", replication) };
    for (replication, fine) in [(3, true), (3, true), (2, false)] {
        let response = world.ask(1, create(replication));
        assert_eq!(
            matches!(response, Response::KeyspaceCreated { nodes: 3 }),
            fine,
            "{response:?}"
        );
    }
    for id in [3, 2, 1] {
        world.crash(id);
        world.run_ms(100);
        world.start(id);
        world.run_ms(500);
        let known = world.replica(id).keyspaces;
        assert!(known.contains("orders"), "node {id} knows {known:?}");
        written(world.ask(id, request.clone()));
    }
}

#[test]
fn a_node_that_lost_its_disk_names_the_keyspaces_that_had_no_other_replica() {
    let mut world = Script::new(23, 3);
    let create = |world: &mut Script, name: &str, replication| {
        let request = Request::KeyspaceCreate { settings: settings(name, replication) };
        assert!(matches!(world.ask(1, request), Response::KeyspaceCreated { nodes: 3 }));
    };
    let lost = |world: &mut Script| -> Vec<String> {
        let Response::Status(status) = world.ask(3, Request::Status) else { panic!("no status") };
        assert_eq!(status.disk.stage, DiskStage::Complete);
        status.disk.lost.iter().map(|name| name.0.clone()).collect()
    };
    create(&mut world, "single", 1);
    create(&mut world, "safe", 2);
    assert!(lost(&mut world).is_empty());
    world.replace_disk(3);
    world.start(3);
    world.run_ms(5_000);
    create(&mut world, "later", 1);
    assert_eq!(lost(&mut world), ["single"]);
    world.crash(3);
    world.start(3);
    world.run_ms(2_000);
    assert!(lost(&mut world).is_empty(), "a restart takes note of it");
}

#[test]
fn stamps_never_go_back_over_restarts_and_jumps_of_the_wall_clock() {
    let mut world = Script::new(11, 3);
    let mut last = Stamp::ZERO;
    for (round, skew_ms) in [0, 400, -5_000, HOUR_MS, -60_000].into_iter().enumerate() {
        world.skew(1, skew_ms);
        let value = [u8::try_from(round).unwrap()];
        let (stamp, superseded, _) = written(put(&mut world, 1, b"key", &value, Level::One));
        assert!(last < stamp && !superseded, "{last} then {stamp}");
        last = stamp;
        world.crash(1);
        world.run_ms(50);
        world.start(1);
        world.run_ms(500);
    }
}

#[test]
fn restarts_in_quick_succession_do_not_add_up() {
    let mut world = Script::new(12, 3);
    let (mut last, ..) = written(put(&mut world, 1, b"key", b"first", Level::All));
    for round in 0..20 {
        world.crash(1);
        world.run_ms(3);
        world.start(1);
        // Some lives end before the node takes requests.
        if round % 3 == 0 {
            continue;
        }
        // The other nodes accept its stamps, even if their clocks are a little behind.
        world.skew(2, -200);
        world.run_ms(150);
        let since = world.now_us();
        let (stamp, ..) = written(put(&mut world, 1, b"key", b"again", Level::All));
        assert!(last < stamp);
        assert!(world.now_us() - since < 600_000, "it waits half a second at most or so");
        last = stamp;
        world.skew(2, 0);
    }
}

#[test]
fn a_start_does_not_wait_for_the_wall_clock() {
    let mut world = Script::new(13, 3);
    written(put(&mut world, 1, b"key", b"value", Level::All));
    world.crash(1);
    world.skew(1, -60_000);
    world.start(1);
    world.run_ms(100);
    assert!(world.core(1).is_serving());
    assert_eq!(payload(get(&mut world, 1, b"key", Level::Quorum).unwrap()), b"value");
    written(put(&mut world, 1, b"key", b"new", Level::All));
}

#[test]
fn after_a_restart_the_clock_is_above_what_storage_holds() {
    let mut world = Script::new(14, 3);
    // Two of three clocks are ahead, so the cluster time follows them.
    world.isolate(1);
    world.skew(2, 30_000);
    world.skew(3, 30_000);
    world.run_ms(3_000);
    let (far, ..) = written(put(&mut world, 2, b"far", b"value", Level::Quorum));
    assert!(world.wall_ms() + 25_000 < far.time.physical_ms());
    world.heal();
    world.run_ms(3_000);
    assert!(world.replica(1).events.iter().any(|event| event.stamp == far));
    world.crash(1);
    // The stored bound of the first life may be below the stamp that it has seen.
    world.start(1);
    assert!(far.time <= world.core(1).clock_last());
    world.run_ms(500);
    let (later, ..) = written(put(&mut world, 1, b"other", b"value", Level::All));
    assert!(far < later);
}

#[test]
fn logs_bring_what_no_hint_brings() {
    let mut world = Script::new(12, 3);
    world.crash(3);
    world.run_ms(NOTICED_MS);
    for number in 0..40u8 {
        written(put(&mut world, 1, &[number], b"value", Level::Quorum));
    }
    // The node that holds the hints stays away.
    world.crash(1);
    world.start(3);
    world.run_ms(8_000);
    assert_eq!(world.replica(3).events, world.replica(2).events);
    assert_eq!(world.replica(3).events.len(), 40);
    assert_eq!(provenances(&world, 3), [Provenance::Log; 40]);
    world.start(1);
    world.run_ms(8_000);
    equal(&world);
}

#[test]
fn a_majority_is_enough_once_any_founder_takes_writes() {
    for (seed, nodes) in (0..60).zip([3, 3, 5].into_iter().cycle()) {
        let mut world = Script::forming(seed, nodes);
        let is_admitted =
            |world: &Script, id| world.is_up(id) && world.core(id).disks().is_admitted();
        world.run_until(|world| world.nodes().any(|id| is_admitted(world, id)));
        world.run_ms([0, 0, 1, 30, 300][usize::try_from(seed % 5).unwrap()]);
        let lost = 1 + seed / 5 % nodes;
        world.crash(lost);
        world.run_ms(5_000);
        let id = 1 + lost % nodes;
        for number in 0..8_u8 {
            written(put(&mut world, id, &[number], b"value", Level::Quorum));
            let read = get(&mut world, id, &[number], Level::Quorum);
            assert_eq!(payload(read.unwrap()), b"value", "seed {seed}");
            written(world.ask(id, write_if(&[1, number], b"in the log", Condition::Absent)));
        }
    }
}

/// While nothing is written, the logs do not grow.
#[test]
fn logs_go_on_after_all_disks_of_an_idle_cluster_were_replaced_in_turn() {
    let mut world = Script::new(27, 3);
    let create = |world: &mut Script, name, replication| {
        let request = Request::KeyspaceCreate { settings: settings(name, replication) };
        assert!(matches!(world.ask(1, request), Response::KeyspaceCreated { nodes: 3 }));
    };
    create(&mut world, "single", 1);
    written(put(&mut world, 1, b"before", b"value", Level::All));
    world.run_ms(2_000);
    for id in 1..=3 {
        world.replace_disk(id);
        world.start(id);
        world.run_ms(10_000);
        assert!(world.core(id).disks().is_complete(), "node {id}");
    }
    create(&mut world, "later", 3);
    for number in 0..40u8 {
        for keyspace in ["default", "later", "single"] {
            written(world.ask(1, write(keyspace, &[number], Some(b"value"), Level::Quorum)));
        }
    }
    world.run_ms(5_000);
    let logged = (1..=3).map(|id| {
        let logs = world.replica(id).logs;
        logs.values().map(|slice| slice.events.len()).sum::<usize>()
    });
    assert_eq!(logged.sum::<usize>(), 3 * (41 + 40) + 40);
}

/// No disk remembers how it voted.
#[test]
fn logs_go_on_after_a_cluster_has_moved() {
    let mut world = Script::new(28, 3);
    for number in 0..40u8 {
        written(put(&mut world, 1, &[number], b"value", Level::All));
    }
    world.run_ms(2_000);
    (1..=3).for_each(|id| world.move_disk(id));
    (1..=3).for_each(|id| world.start(id));
    world.run_ms(5_000);
    for number in 40..80u8 {
        written(put(&mut world, 1, &[number], b"value", Level::All));
    }
    world.run_ms(2_000);
    for id in 1..=3 {
        let logs = world.replica(id).logs;
        assert_eq!(logs.values().map(|slice| slice.events.len()).sum::<usize>(), 80);
    }
}

#[test]
fn conditional_writes_happen_over_what_they_expect_alone() {
    let mut world = Script::new(26, 3);
    let (first, ..) = written(world.ask(2, write_if(b"k", b"1", Condition::Absent)));
    let conflict = |newest: Stamp| Response::Conflict { newest: Some(newest.into()) };
    assert_eq!(world.ask(3, write_if(b"k", b"2", Condition::Absent)), conflict(first));
    let over_first = || write_if(b"k", b"3", Condition::Version(first.into()));
    let (second, ..) = written(world.ask(1, over_first()));
    assert_eq!(world.ask(2, over_first()), conflict(second));
    assert_eq!(get(&mut world, 3, b"k", Level::Quorum).unwrap().unwrap().stamp.0, second);

    let large = |size| write_if(b"large", &vec![7; size], Condition::Absent);
    let refused = world.ask(2, large(1 << 20));
    assert!(matches!(refused, Response::Error(it) if it.code == ErrorCode::OutOfBounds));
    written(world.ask(2, large(1_000_000)));

    let (stock, ..) = written(put(&mut world, 1, b"stock", b"1", Level::Quorum));
    let buyers: Vec<_> = (0..8_u8)
        .map(|buyer| {
            let header = world.header(5_000);
            let request = write_if(b"stock", &[buyer], Condition::Version(stock.into()));
            world.send(u64::from(buyer) % 3 + 1, header, request)
        })
        .collect();
    let answers: Vec<Response> = buyers.into_iter().map(|buyer| world.wait(buyer)).collect();
    let sold = answers.iter().filter(|it| matches!(it, Response::Written { .. })).count();
    let refused = answers.iter().filter(|it| matches!(it, Response::Conflict { .. })).count();
    assert_eq!((sold, refused), (1, 7), "{answers:?}");
    world.run_ms(8_000);
    equal(&world);
}

/// The newest version is on the other nodes, with a stamp ahead of this one's clock.
#[test]
fn a_conditional_write_heeds_what_its_node_has_missed() {
    for behind in 1..=3 {
        let mut world = Script::new(27, 3);
        let (first, ..) = written(put(&mut world, 1, b"k", b"1", Level::Quorum));
        world.run_ms(1_000);
        let ahead = behind % 3 + 1;
        world.cut(behind, ahead);
        let observed = HybridTime::new(world.wall_ms() + 200, 0).packed();
        let header = Header { observed, ..world.header(1_000) };
        let newer = write("default", b"k", Some(b"2"), Level::Quorum);
        let pending = world.send(ahead, header, newer);
        let (second, ..) = written(world.wait(pending));
        let request = write_if(b"k", b"3", Condition::Version(first.into()));
        let mut answer = world.ask(behind, request.clone());
        while matches!(answer, Response::Error(_)) {
            // It has not noticed yet whom it cannot reach.
            world.run_ms(50);
            answer = world.ask(behind, request.clone());
        }
        assert_eq!(answer, Response::Conflict { newest: Some(second.into()) }, "node {behind}");
    }
}

/// The node that judges it stands still, and finds it when another has refused it and its condition
/// holds.
#[test]
fn a_conditional_write_that_was_refused_does_not_happen_later() {
    for judge in 1..=3 {
        let mut world = Script::new(29, 3);
        let other = judge % 3 + 1;
        written(put(&mut world, other, b"k", b"1", Level::All));
        world.run_ms(1_000);
        let pause = world.begin(FaultKind::Pause(NodeId(judge)));
        let request = write_if(b"k", b"2", Condition::Absent);
        let header = world.header(10_000);
        let pending = world.send(other, header, request);
        let answer = world.wait(pending);
        assert!(matches!(answer, Response::Conflict { newest: Some(_) }), "{answer:?}");
        written(world.ask(other, write("default", b"k", None, Level::Quorum)));
        world.end(pause);
        world.run_ms(8_000);
        let found = get(&mut world, other, b"k", Level::All).unwrap().unwrap();
        assert_eq!(found.action, Action::Delete, "node {judge}: {found:?}");
    }
}

/// Cuts off each node at each moment of a conditional write. Returns whether two buyers ever got
/// the one item.
fn sells_twice() -> bool {
    let mut moments = (1..=3).flat_map(|id| (0..75).step_by(3).map(move |ms| (id, ms)));
    moments.any(|(id, ms)| {
        let mut world = Script::new(37, 3);
        // Its own vote takes long, and the others are asked only after that.
        world.begin(FaultKind::SlowDisk { node: NodeId(id), factor: 32 });
        let buy = || write_if(b"item", b"sold", Condition::Absent);
        let first = world.send(id, world.header(5_000), buy());
        world.run_ms(ms);
        world.isolate(id);
        let first = world.wait(first);
        world.run_ms(NOTICED_MS);
        let second = world.ask(id % 3 + 1, buy());
        [first, second].iter().all(|answer| matches!(answer, Response::Written { .. }))
    })
}

/// Its proposer crashes at each moment of a conditional write, and nothing is written afterwards.
#[test]
fn an_abandoned_cut_does_not_keep_tombstones_for_ever() {
    for (id, ms) in (1..=3).flat_map(|id| (0..75).step_by(6).map(move |ms| (id, ms))) {
        let mut world = Script::new(37, 3);
        let slow = world.begin(FaultKind::SlowDisk { node: NodeId(id % 3 + 1), factor: 32 });
        world.send(id, world.header(5_000), write_if(b"item", b"sold", Condition::Absent));
        world.run_ms(ms);
        world.crash(id);
        world.end(slow);
        world.start(id);
        let since_ms = world.wall_ms() + 1_000;
        world.run_ms(10_000);
        let floors = world.storage(id).tombstone_floors();
        // One for each partition of the ring.
        assert_eq!(floors.len(), 32, "node {id} after {ms} ms");
        for floor in floors {
            let floor_ms = floor.collected.time.physical_ms();
            assert!(since_ms < floor_ms, "node {id} after {ms} ms: {floor:?}");
        }
    }
}

#[test]
fn a_conditional_write_is_answered_only_once_its_cut_is_decided() {
    assert!(!sells_twice());
    #[cfg(feature = "mutations")]
    {
        starling_clock::mutation::set(Some(starling_clock::mutation::Mutation::AnswerUndecided));
        assert!(sells_twice());
    }
}

/// Nodes 1 and 2 decide cuts that node 3 misses. Node 2 gets a new disk, and is left alone with node
/// 3 as soon as it is complete. Returns whether the logs then ever differ at an offset.
fn forks_after_a_lost_vote() -> bool {
    (0..40).step_by(10).any(|ms| {
        let mut world = Script::new(38, 3);
        let write_all = |world: &mut Script, id, payload: &[u8]| {
            for key in 0..32 {
                put(world, id, &[key], payload, Level::One);
            }
            world.run_ms(3_000);
        };
        world.isolate(3);
        write_all(&mut world, 1, b"first");
        world.replace_disk(2);
        world.heal();
        world.cut(1, 3);
        world.start(2);
        assert!((0..10_000).any(|_| {
            world.run_ms(1);
            world.core(2).disks().is_complete()
        }));
        world.run_ms(ms);
        world.isolate(1);
        write_all(&mut world, 3, b"second");
        let (one, other) = (world.replica(1).logs, world.replica(3).logs);
        one.iter().filter_map(|(id, log)| Some((log, other.get(id)?))).any(|(one, other)| {
            let mut pairs = one.events.iter().zip(&other.events);
            pairs.any(|(one, other)| one.change.event.stamp != other.change.event.stamp)
                || (one.end.cuts == other.end.cuts && one.end.next != other.end.next)
        })
    })
}

#[test]
fn a_new_disk_does_not_vote_on_cuts_that_the_lost_one_has_decided() {
    assert!(!forks_after_a_lost_vote());
    #[cfg(feature = "mutations")]
    {
        starling_clock::mutation::set(Some(starling_clock::mutation::Mutation::VoteAtOnce));
        assert!(forks_after_a_lost_vote());
    }
}

#[test]
fn a_full_disk_does_not_hold_up_the_conditional_writes_of_its_keys() {
    let mut world = Script::new(31, 3);
    written(put(&mut world, 1, b"k", b"1", Level::All));
    world.run_ms(1_000);
    for full in 1..=3 {
        let fault = world.begin(FaultKind::Full { node: NodeId(full), room: 0 });
        let large = vec![7; 100_000];
        let mut fill = || put(&mut world, full, b"other", &large, Level::All);
        assert!((0..1000).any(|_| matches!(fill(), Response::Error(_))), "node {full}");
        for number in 0..8 {
            let key = format!("{full}/{number}");
            let request = write_if(key.as_bytes(), b"2", Condition::Absent);
            written(world.ask(full % 3 + 1, request));
        }
        world.end(fault);
        world.run_ms(1_000);
    }
}

#[test]
fn a_node_that_is_cut_off_denies_nothing_that_others_may_have_created() {
    let mut world = Script::new(30, 3);
    world.isolate(1);
    world.run_ms(NOTICED_MS);
    let group = |request| Request::Group { group: "readers".into(), request };
    let offset =
        GroupOffset { keyspace: "default".into(), id: 0, partition: 0, offset: 7, note: "".into() };
    let commit = || GroupRequest::Commit { member: None, offsets: List(vec![offset.clone()]) };
    let is_committed = |answer: Response| matches!(answer, Response::Group(GroupResponse::Done));
    assert!(
        is_committed(world.ask(2, group(commit()))) || is_committed(world.ask(3, group(commit())))
    );
    let offsets = world.ask(1, group(GroupRequest::Offsets));
    assert!(!matches!(offsets, Response::Group(GroupResponse::Offsets(_))), "{offsets:?}");
    let created = Request::KeyspaceCreate { settings: settings("new", 3) };
    assert!(matches!(world.ask(2, created), Response::KeyspaceCreated { .. }));
    let found = world.ask(1, write("new", b"k", Some(b"value"), Level::One));
    assert!(matches!(&found, Response::Error(it) if it.code == ErrorCode::NotReady), "{found:?}");
}

#[test]
fn a_group_that_commits_after_it_was_deleted_keeps_its_offsets() {
    let mut world = Script::new(31, 1);
    let ask = |world: &mut Script, request| {
        let answer = world.ask(1, Request::Group { group: "readers".into(), request });
        world.run_ms(200);
        answer
    };
    let offset =
        GroupOffset { keyspace: "default".into(), id: 0, partition: 0, offset: 7, note: "".into() };
    let offsets = || List(vec![offset.clone()]);
    let commit = || GroupRequest::Commit { member: None, offsets: offsets() };
    for request in [commit(), GroupRequest::Delete, commit()] {
        assert_eq!(ask(&mut world, request), Response::Group(GroupResponse::Done));
    }
    world.crash(1);
    world.start(1);
    world.run_ms(NOTICED_MS);
    let kept = Response::Group(GroupResponse::Offsets(offsets()));
    assert_eq!(ask(&mut world, GroupRequest::Offsets), kept);
}

/// Matching them took half a minute of the node's only thread.
#[test]
fn a_member_with_thousands_of_protocols_is_refused() {
    let protocol = |n: u32| GroupProtocol { name: Text(n.to_string()), metadata: Blob::default() };
    let request = GroupRequest::Join {
        member: Text::default(),
        instance: None,
        client: Text::default(),
        kind: "consumer".into(),
        protocols: (0..60_000).map(protocol).collect(),
        session_ms: 1000,
        rebalance_ms: 1000,
    };
    let answer = Script::new(33, 1).ask(1, Request::Group { group: "readers".into(), request });
    assert_eq!(code(answer), ErrorCode::OutOfBounds);
}

/// Three nodes with the keyspace `queue`, which keeps no history.
fn with_queue(seed: u64) -> Script {
    let mut world = Script::new(seed, 3);
    let queue = KeyspaceSettings { history_versions_max: Some(1), ..settings("queue", 3) };
    world.ask(1, Request::KeyspaceCreate { settings: queue });
    world
}

/// Deletes the key `job`, and enough others that merges drop all traces of them.
fn forget_job(world: &mut Script) {
    written(world.ask(1, write("queue", b"job", None, Level::All)));
    for n in 0..1_000_u32 {
        written(world.ask(1, write("queue", &n.to_be_bytes(), None, Level::Quorum)));
    }
    world.run_ms(70_000);
    assert!(world.nodes().all(|id| world.replica(id).events.is_empty()));
}

#[test]
fn a_new_disk_takes_no_deleted_key_from_a_restored_backup() {
    let mut world = with_queue(34);
    written(world.ask(1, write("queue", b"job", Some(b"x"), Level::All)));
    let backup = world.back_up(3);
    forget_job(&mut world);
    world.crash(3);
    world.restore_disk(3, backup);
    world.replace_disk(2);
    world.start(2);
    world.start(3);
    assert!((0..5_000).any(|_| {
        world.run_ms(1);
        world.core(3).disks().is_admitted()
    }));
    // Node 2 copies from the backup before that has learned of the delete.
    world.cut(1, 3);
    world.run_ms(5_000);
    assert!(world.core(2).disks().is_complete());
    world.heal();
    world.run_ms(10_000);
    for id in world.nodes() {
        let newest = world.replica(id).events.into_iter().max_by_key(|event| event.stamp);
        assert!(newest.is_none_or(|event| event.action == StoredAction::Delete), "node {id}");
    }
}

/// For a moment after its start, a node takes writes but answers no reads.
#[test]
fn a_repetition_that_cannot_find_its_first_attempt_undoes_nothing() {
    let mut world = Script::new(36, 3);
    let (header, job) =
        (world.header(2_000), || write("default", b"job", Some(b"x"), Level::Quorum));
    let first = world.send(1, header, job());
    written(world.wait(first));
    written(delete(&mut world, 1, b"job", Level::All));
    world.crash(2);
    world.cut(2, 3);
    world.start(2);
    for _ in 0..30 {
        world.run_ms(50);
        let again = world.send(2, Header { attempt: 1, ..header }, job());
        world.wait(again);
    }
    assert_eq!(history(&mut world, 1, b"job", Level::All).last().unwrap().action, Action::Delete);
}

#[test]
fn a_repetition_is_acknowledged_at_its_own_level() {
    let mut world = Script::new(35, 3);
    let header = world.header(2_000);
    for (attempt, level, acks) in [(0, Level::One, 1), (1, Level::All, 3)] {
        let request = write("default", b"key", Some(b"value"), level);
        let pending = world.send(1, Header { attempt, ..header }, request);
        assert_eq!(written(world.wait(pending)).2, acks);
    }
}

#[test]
fn a_repeated_write_does_not_bring_back_a_key_whose_history_is_gone() {
    let mut world = with_queue(32);
    let (header, job) = (world.header(2_000), || write("queue", b"job", Some(b"x"), Level::All));
    let first = world.send(1, header, job());
    let (stamp, ..) = written(world.wait(first));
    forget_job(&mut world);
    let again = world.send(2, Header { attempt: 1, ..header }, job());
    assert_eq!(written(world.wait(again)).0, stamp);
    assert_eq!(world.replica(2).events, []);
}

/// Headers, and the mark of a request that was sent before, on every way to a replica.
#[test]
fn an_event_is_whole_however_it_arrives() {
    let mut world = Script::new(25, 3);
    let headers =
        vec![("content-type".to_owned(), Some("text/csv".into())), ("a".to_owned(), None)];
    let attributes = Attributes { produced_ms: Some(5), headers }.encode().unwrap();
    let repeat = |world: &mut Script, id, key: &[u8]| {
        let mut request = write("default", key, Some(b"value"), Level::Quorum);
        let Request::Write { attributes: sent, .. } = &mut request else { unreachable!() };
        *sent = WireAttributes(attributes.clone());
        let header = Header { attempt: 1, ..world.header(2_000) };
        let pending = world.send(id, header, request);
        written(world.wait(pending));
    };
    repeat(&mut world, 1, b"write");
    world.run_ms(500);
    world.crash(3);
    world.run_ms(NOTICED_MS);
    repeat(&mut world, 1, b"hint");
    world.start(3);
    world.run_ms(1_500);
    world.crash(3);
    world.run_ms(NOTICED_MS);
    repeat(&mut world, 1, b"log");
    // The node that holds the hint stays away.
    world.crash(1);
    world.start(3);
    world.run_ms(8_000);
    let ways = [Provenance::Write, Provenance::Hint, Provenance::Log];
    assert_eq!(provenances(&world, 3), ways);
    world.start(1);
    world.run_ms(8_000);
    world.replace_disk(2);
    world.start(2);
    world.run_ms(8_000);
    assert_eq!(provenances(&world, 2), [Provenance::AntiEntropy; 3]);
    for id in 1..=3 {
        let events = world.replica(id).events;
        assert_eq!(events.len(), 3, "node {id}");
        assert!(events.iter().all(|it| it.repeated && it.attributes == attributes), "{events:?}");
    }
    equal(&world);
    let found = get(&mut world, 2, b"hint", Level::All).unwrap().unwrap();
    assert_eq!(found.attributes.0, attributes);
    let rows = scan(&mut world, 3, 2, Level::Quorum);
    assert!(rows.len() == 3 && rows.iter().all(|row| row.version.attributes.0 == attributes));
}

#[test]
fn a_subscription_follows_what_the_node_applies() {
    let mut world = Script::new(13, 3);
    written(put(&mut world, 1, b"a1", b"value", Level::All));
    let request = ChangesRequest {
        keyspace: Some("default".into()),
        prefix: Blob::from(b"a".to_vec()),
        partitions: None,
        from: ChangesFrom::Oldest,
        follow: true,
    };
    let follower = world.subscribe(2, request.clone());
    for key in [b"b1", b"a2", b"a3"] {
        written(put(&mut world, 3, key, b"value", Level::All));
    }
    // A consumer may be busy with each batch for nearly half a second.
    world.run_ms(2_000);
    let keys = |items: &[Arc<ChangesItem>]| -> Vec<Vec<u8>> {
        let batch = |item: &Arc<ChangesItem>| match &**item {
            ChangesItem::Batch { changes, .. } => {
                changes.iter().map(|change| change.key.to_vec()).collect()
            }
            _ => Vec::new(),
        };
        items.iter().flat_map(batch).collect()
    };
    assert_eq!(keys(world.items(follower)), [b"a1", b"a2", b"a3"]);
    let reader = world.subscribe(2, ChangesRequest { follow: false, ..request.clone() });
    world.run_ms(2_000);
    assert_eq!(keys(world.items(reader)), [b"a1", b"a2", b"a3"]);
    assert!(matches!(
        **world.items(reader).last().unwrap(),
        ChangesItem::End { next: ChangesCursor { sequence: 5, .. } }
    ));
    let lost = world.subscribe(2, ChangesRequest { keyspace: Some("nowhere".into()), ..request });
    world.run_ms(50);
    let last = world.items(lost).last().unwrap();
    assert!(
        matches!(&**last, ChangesItem::Error(error) if error.code == ErrorCode::KeyspaceUnknown)
    );
}
