//! Puts that reach a node together share its requests to the replicas, and nothing else.

use std::ops::Range;

use starling_core::peer::PeerMessage;
use starling_sim::{Pending, Script};
use starling_wire::{ErrorCode, Level, Request, Response};

use crate::support::{
    NOTICED_MS, check_changes, code, get, payload, put, settings, write, written,
};

/// Long enough for all requests that a test sends at once to arrive.
const GATHER_US: u64 = 1_000;

fn gathering(seed: u64) -> Script {
    let mut world = Script::new(seed, 3);
    world.gather_inputs(1, GATHER_US);
    world
}

/// Sends node 1 a put for each of these keys, whose value is the key repeated `size` times.
fn send_puts(world: &mut Script, keys: Range<u8>, size: usize, level: Level) -> Vec<Pending> {
    let send = |key| {
        let put = write("default", &[key], Some(&vec![key; size]), level);
        world.send(1, world.header(5_000), put)
    };
    keys.map(send).collect()
}

fn messages_of_puts(keys: Range<u8>, size: usize) -> u64 {
    let mut world = gathering(1);
    world.lengthen_queues();
    // Cuts would add messages of their own.
    world.stall(|_, _, message| matches!(message, Some(PeerMessage::Logs { .. })));
    let before = world.messages().0;
    for pending in send_puts(&mut world, keys, size, Level::All) {
        assert_eq!(written(world.wait(pending)).2, 3);
    }
    world.messages().0 - before
}

#[test]
fn fifty_small_puts_take_few_more_messages_than_one() {
    let (one, fifty) = (messages_of_puts(0..1, 10), messages_of_puts(0..50, 10));
    assert!(fifty <= one + 4, "{one} messages for one put, {fifty} for fifty");
}

#[test]
fn large_puts_travel_alone() {
    assert!(messages_of_puts(0..1, 16 << 10) + 4 * 2 <= messages_of_puts(0..3, 16 << 10));
}

#[test]
fn a_bundle_may_have_several_puts_of_one_key() {
    let mut world = gathering(1);
    // The five puts arrive together, so one bundle has both puts of the key 2.
    let keys = [1, 2, 3, 2, 4];
    let send = |(place, key)| {
        let put = write("default", &[key], Some(&[place]), Level::All);
        world.send(1, world.header(2_000), put)
    };
    let puts: Vec<_> = (0..).zip(keys).map(send).collect();
    let answers: Vec<_> = puts.into_iter().map(|it| written(world.wait(it))).collect();
    assert!(answers.iter().all(|(_, is_superseded, acks)| !is_superseded && *acks == 3));
    let winner = if answers[1].0 < answers[3].0 { 3 } else { 1 };
    for (key, place) in [(1, 0), (2, winner), (3, 2), (4, 4)] {
        assert_eq!(payload(get(&mut world, 3, &[key], Level::One).unwrap()), [place]);
    }
}

#[test]
fn a_replica_that_refuses_one_event_of_a_bundle_takes_the_others() {
    let mut world = gathering(1);
    // Node 3 does not hear of this keyspace, and so refuses its events.
    world.stall(|_, to, message| to == 3 && !matches!(message, Some(PeerMessage::Write { .. })));
    world.ask(1, Request::KeyspaceCreate { settings: settings("new", 3) });
    let send = |keyspace| {
        world.send(1, world.header(2_000), write(keyspace, b"k", Some(b"v"), Level::All))
    };
    let [before, refused, after] = ["default", "new", "default"].map(send);
    assert_eq!(code(world.wait(refused)), ErrorCode::Failed);
    assert_eq!([before, after].map(|it| written(world.wait(it)).2), [3, 3]);
}

#[test]
fn a_replica_that_misses_a_bundle_gets_each_event_as_a_hint() {
    for seed in 1..5 {
        let mut world = gathering(seed);
        let idle = world.core(1).operations();
        world.stall(|_, to, message| to == 3 && matches!(message, Some(PeerMessage::Write { .. })));
        for pending in send_puts(&mut world, 0..20, 1, Level::Quorum) {
            assert_eq!(written(world.wait(pending)).2, 2);
        }
        world.lose_stalled();
        world.run_ms(2 * NOTICED_MS);
        for key in 0..20 {
            assert_eq!(payload(get(&mut world, 3, &[key], Level::One).unwrap()), [key]);
        }
        check_changes(&world, 3);
        // The bundle that was never answered has ended too.
        world.run_until(|world| world.core(1).operations() <= idle);
    }
}

#[test]
fn no_put_of_a_bundle_counts_a_replica_that_has_not_answered() {
    let mut world = gathering(1);
    written(put(&mut world, 1, b"first", b"value", Level::All));
    world.stall(|from, _, message| {
        from == 3 && matches!(message, Some(PeerMessage::Written { .. }))
    });
    let answers = send_puts(&mut world, 0..20, 1, Level::All);
    let answers: Vec<Response> = answers.into_iter().map(|it| world.wait(it)).collect();
    assert!(answers.into_iter().all(|answer| code(answer) == ErrorCode::Timeout));
}
