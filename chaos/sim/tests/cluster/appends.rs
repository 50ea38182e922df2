//! G19: appends.

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_core::limits::Limits;
use starling_core::peer::PeerMessage;
use starling_ring::{Epoch, Member, Partitions};
use starling_sim::Script;
use starling_storage::{Annotation, sibling};
use starling_wire::{
    ATTRIBUTES_SIZE_MAX, Action, Attributes, Condition, ErrorCode, Expectation, KeyEvents,
    KeyspaceSetting, KeyspaceSettings, Level, NewEvent, Request, Response, WireAttributes,
};

use crate::support::{code, equal, get, history, payload, put, settings, write, write_if, written};

fn of_key(key: &[u8], count: u8) -> KeyEvents {
    let event = |number| NewEvent {
        action: Action::Put,
        attributes: WireAttributes::default(),
        payload: vec![number].into(),
    };
    let events = (0..count).map(event).collect();
    KeyEvents { key: key.to_vec().into(), expected: Expectation::Any, events }
}

fn append(keys: Vec<KeyEvents>) -> Request {
    Request::Append { keyspace: "default".into(), keys: keys.into() }
}

fn appended(response: Response) -> Stamp {
    match response {
        Response::Appended { stamp, .. } => stamp.0,
        other => panic!("{other:?} to an append"),
    }
}

#[test]
fn a_replica_with_a_part_answers_once_it_has_the_rest() {
    let mut world = Script::new(41, 3);
    let (homes, _) = world.sides("k");
    let (proposer, behind) = (homes[0], homes[2]);
    world.stall(move |_, to, message| {
        to == behind
            && matches!(message, Some(PeerMessage::Logs { .. } | PeerMessage::Write { .. }))
    });
    appended(world.ask(proposer, append(vec![of_key(b"k", 3)])));
    assert_eq!(payload(get(&mut world, behind, b"k", Level::Quorum).unwrap()), [2]);
    assert_eq!(world.replica(behind).events.len(), 1, "read repair has brought the last event");

    world.isolate(behind);
    let (key, level) = (b"k".to_vec().into(), Some(Level::One));
    let (keyspace, from, to) = ("default".into(), Stamp::ZERO.into(), Stamp::MAX.into());
    let read = Request::History { keyspace, key, from, to, descending: true, limit: 1, level };
    let Response::Error(error) = world.ask(behind, read.clone()) else { panic!("it shows a part") };
    assert!(error.code == ErrorCode::ReadTimeout && error.message.contains("part of an append"));

    let waiting = world.send(behind, world.header(30_000), read);
    world.run_ms(100);
    world.lose_stalled();
    world.heal();
    let Response::History { versions, .. } = world.wait(waiting) else { panic!() };
    assert_eq!(versions.iter().map(|it| it.payload[0]).collect::<Vec<_>>(), [2, 1, 0]);
}

/// Anti-entropy does not copy what retention drops, so a new disk never gets the first events.
#[test]
fn no_read_waits_for_events_that_retention_has_dropped() {
    let mut world = Script::new(42, 3);
    let settings = vec![KeyspaceSetting::HistoryVersionsMax(Some(2))].into();
    world.ask(1, Request::KeyspaceAlter { name: "default".into(), settings });
    let first = appended(world.ask(1, append(vec![of_key(b"k", 5)])));
    world.replace_disk(3);
    world.start(3);
    world.run_until(|world| world.is_up(3) && world.core(3).disks().is_complete());
    world.isolate(3);
    assert_eq!(world.replica(3).events.len(), 2, "it has not caught up with the log yet");
    let stamps: Vec<Stamp> =
        history(&mut world, 3, b"k", Level::One).iter().map(|it| it.stamp.0).collect();
    assert_eq!(stamps, [sibling(first, 3), sibling(first, 4)]);
}

#[test]
fn malformed_appends_and_forged_annotations_are_refused() {
    let mut world = Script::new(43, 3);
    let forged = Annotation { revision: Some(7), ..Annotation::default() };
    let forged = WireAttributes(forged.attach(&Bytes::new()).unwrap());
    let (mut in_append, mut in_put) =
        (of_key(b"k", 2), write("default", b"k", Some(b"1"), Level::One));
    in_append.events.0[1].attributes = forged.clone();
    let Request::Write { attributes, .. } = &mut in_put else { unreachable!() };
    *attributes = forged;
    let mut large = of_key(b"k", 2);
    large.events.0[0].payload = vec![0; 1 << 20].into();
    for (request, wanted) in [
        (in_put, ErrorCode::Malformed),
        (append(vec![in_append]), ErrorCode::Malformed),
        (append(Vec::new()), ErrorCode::OutOfBounds),
        (append(vec![of_key(b"k", 0)]), ErrorCode::OutOfBounds),
        (append(vec![of_key(b"k", 1), of_key(b"l", 1)]), ErrorCode::OutOfBounds),
        (append(vec![large]), ErrorCode::OutOfBounds),
        (append(vec![of_key(b"", 1)]), ErrorCode::KeyEmpty),
    ] {
        assert_eq!(code(world.ask(2, request)), wanted);
    }
    equal(&world);
    assert_eq!(world.replica(1).events, []);
}

/// Its cut would be decided, and could never enter the log.
#[test]
fn a_value_that_no_replica_would_store_gets_into_no_cut() {
    let members = (1..=3).map(|id| Member { node: NodeId(id), zone: String::new(), weight: 1 });
    let epoch = Epoch::new(1, Partitions::new(32).unwrap(), members.collect()).unwrap();
    let mut world =
        Script::of_ring(44, epoch, Limits { payload_size_max: 100, ..Limits::default() });
    let mut large = of_key(b"k", 2);
    large.events.0[1].payload = vec![0; 101].into();
    for id in 1..=3 {
        for request in [write_if(b"k", &[0; 101], Condition::Absent), append(vec![large.clone()])] {
            assert_eq!(code(world.ask(id, request)), ErrorCode::PayloadTooLarge);
        }
    }
    written(put(&mut world, 1, b"k", b"1", Level::All));
    appended(world.ask(2, append(vec![of_key(b"k", 2)])));
}

/// Earlier releases took it.
#[test]
fn a_conditional_put_whose_headers_leave_no_room_for_a_revision_has_none() {
    let mut world = Script::new(45, 3);
    let settings = KeyspaceSettings { conditional_only: true, ..settings("streams", 3) };
    world.ask(1, Request::KeyspaceCreate { settings });
    world.run_ms(500);
    let value = Some(Bytes::from(vec![b'v'; ATTRIBUTES_SIZE_MAX - 6]));
    let longest = Attributes { produced_ms: None, headers: vec![("h".to_owned(), value)] };
    let longest = longest.encode().unwrap();
    let mut expected = Condition::Absent;
    for sent in [longest.clone(), Bytes::new()] {
        let mut request = write("streams", b"k", Some(b"1"), Level::Quorum);
        let Request::Write { attributes, condition, .. } = &mut request else { unreachable!() };
        (*attributes, *condition) = (WireAttributes(sent), Some(expected));
        expected = Condition::Version(written(world.ask(2, request)).0.into());
    }
    world.run_ms(500);
    let events = world.replica(3).events;
    let [newer, older] = &events[..] else { panic!("{} events", events.len()) };
    assert!(older.attributes == longest);
    assert_eq!(Annotation::of(&newer.attributes).revision, Some(0));
}
