//! A write counts once, however often it is repeated or stamped.

use std::collections::BTreeSet;

use starling_clock::Stamp;
use starling_sim::{Pending, Script};
use starling_wire::{Action, ErrorKind, Header, Level, Response};

use crate::support::{delete, forget_job, history, page, with_queue, write, written};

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
fn a_retry_of_an_unknown_write_makes_no_second_event() {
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

/// For a moment after its start, a node takes writes but answers no reads.
#[test]
fn a_retry_that_cannot_find_its_first_attempt_undoes_nothing() {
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
fn a_retry_is_acknowledged_at_its_own_level() {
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
