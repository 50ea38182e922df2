//! Writes and reads at each level, and the repair of replicas that have missed some.

use std::collections::BTreeSet;

use starling_clock::NodeId;
use starling_sim::Script;
use starling_sim::plan::FaultKind;
use starling_storage::{Attributes, Provenance};
use starling_wire::codec::WireAttributes;
use starling_wire::{Action, Condition, ErrorCode, ErrorKind, Header, Level, Request, Response};

use crate::support::{
    NOTICED_MS, code, delete, equal, get, history, payload, provenances, put, scan, write,
    write_if, written,
};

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
