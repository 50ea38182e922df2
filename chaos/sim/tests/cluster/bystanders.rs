//! The consumers and ordered writes of one keyspace cost another keyspace nothing, and the reverse.

use starling_core::types::SubscriptionId;
use starling_sim::Script;
use starling_wire::codec::Blob;
use starling_wire::{
    Condition, Durability, KeyspaceSettings, Level, LogFrom, LogItem, LogRequest, Request,
};

use crate::queues::{KNOWN_MS, create, of_queue, order, receive};
use crate::support::{proposer_of, settings, write, write_if, write_in_if, written};

const LOAD_MS: u64 = 1_000;
/// Less than any periodic cut takes, so a change that arrives this soon was offered.
const OFFERED_MS: u64 = 4;

/// Adds `orders`, and the keyspace `plain`, whose puts need no sync of their own.
fn with_keyspaces(mut world: Script) -> Script {
    let plain = KeyspaceSettings { durability: Durability::Interval, ..settings("plain", 3) };
    for settings in [plain, settings("orders", 3)] {
        let settings = KeyspaceSettings { partitions: 8, ..settings };
        world.ask(1, Request::KeyspaceCreate { settings });
    }
    world.run_ms(KNOWN_MS);
    world
}

pub(crate) fn follow_orders(world: &mut Script, node: u64) -> SubscriptionId {
    let keyspace = world.core(node).keyspaces().get("orders").expect("it was created").clone();
    let request = LogRequest {
        keyspace: keyspace.id.0,
        partitions: (0..keyspace.partitions()).map(|it| (it, LogFrom::Latest)).collect(),
        prefix: Blob::default(),
        action: None,
        hidden: false,
        watermarks: false,
        follow: true,
    };
    world.subscribe_logs(node, request)
}

pub(crate) fn received(world: &Script, subscription: SubscriptionId) -> usize {
    let events = |item: &LogItem| match item {
        LogItem::Batches(batches) => batches.iter().map(|it| it.events.len()).sum(),
        _ => 0,
    };
    world.log_items(subscription).iter().map(events).sum()
}

/// Sends this many puts to `plain`, and lets a millisecond pass.
fn load_for_a_millisecond(world: &mut Script, puts: u64) {
    for number in 0..puts {
        let key = (world.now_us() + number).to_le_bytes();
        world.send(1, world.header(1_000), write("plain", &key, Some(b"v"), Level::Quorum));
    }
    world.run_ms(1);
}

/// The messages and syncs that a thousand puts a second add to what `beside` causes by itself.
/// `beside` is called with the number of each millisecond.
fn cost_of_puts(beside: impl Fn(&mut Script, u64)) -> [u64; 2] {
    let [without, with] = [0, 1].map(|puts| {
        let mut world = with_keyspaces(Script::new(1, 3));
        let before = [world.messages().0, world.syncs()];
        for ms in 0..LOAD_MS {
            beside(&mut world, ms);
            load_for_a_millisecond(&mut world, puts);
        }
        [world.messages().0 - before[0], world.syncs() - before[1]]
    });
    [0, 1].map(|count| with[count].saturating_sub(without[count]))
}

fn assert_puts_cost_the_same(beside: impl Fn(&mut Script, u64)) {
    let alone = cost_of_puts(|_, _| {});
    let shared = cost_of_puts(beside);
    let is_same = (0..2).all(|count| shared[count] <= alone[count] + alone[count] / 4);
    assert!(is_same, "messages and syncs: {alone:?} alone, {shared:?} beside the other keyspace");
}

#[test]
fn puts_do_not_pay_for_an_idle_consumer_of_another_keyspace() {
    assert_puts_cost_the_same(|world, ms| {
        if ms == 0 {
            follow_orders(world, 2);
        }
    });
}

#[test]
fn puts_do_not_pay_for_an_idle_worker_of_another_keyspace() {
    assert_puts_cost_the_same(|world, ms| {
        if ms == 0 {
            create(world, &[]);
            world.send(2, world.header(2_000), of_queue(receive(1_000)));
        }
    });
}

#[test]
fn puts_do_not_pay_for_a_busy_consumer_of_another_keyspace() {
    assert_puts_cost_the_same(|world, ms| {
        if ms == 0 {
            follow_orders(world, 2);
        } else if ms % 50 == 0 {
            let put = write("orders", &ms.to_le_bytes(), Some(b"v"), Level::Quorum);
            world.send(1, world.header(1_000), put);
        }
    });
}

#[test]
fn puts_do_not_pay_for_conditional_writes_of_another_keyspace() {
    assert_puts_cost_the_same(|world, ms| {
        if ms % 50 == 0 {
            let put = write_if(&ms.to_le_bytes(), b"v", Condition::Absent);
            world.send(1, world.header(1_000), put);
        }
    });
}

/// Writes the key `order`, and returns how many milliseconds later the consumer has the change.
fn delay_ms(world: &mut Script, consumer: SubscriptionId, puts_beside: u64) -> u64 {
    let before = received(world, consumer);
    order(world, b"order");
    let arrival = (0..1_000).find(|_| {
        let has_arrived = before < received(world, consumer);
        load_for_a_millisecond(world, puts_beside);
        has_arrived
    });
    arrival.expect("the change arrives within a second")
}

#[test]
fn a_consumer_at_any_node_gets_the_first_change_after_a_long_pause_at_once() {
    for node in 1..=3 {
        let mut world = with_keyspaces(Script::new(node, 3));
        let consumer = follow_orders(&mut world, node);
        // The first cut of a log is never offered.
        delay_ms(&mut world, consumer, 0);
        for pause_ms in [1_000, 12_000, 31_000] {
            world.run_ms(pause_ms);
            let delay_ms = delay_ms(&mut world, consumer, 0);
            assert!(delay_ms <= OFFERED_MS, "{delay_ms} ms at node {node} after {pause_ms} ms");
        }
    }
}

#[test]
fn a_bulk_load_of_another_keyspace_does_not_delay_a_consumer() {
    let mut world = with_keyspaces(Script::new(1, 3));
    let consumer = follow_orders(&mut world, 2);
    delay_ms(&mut world, consumer, 0);
    let mut delays = [0; 11].map(|_| {
        (0..53).for_each(|_| load_for_a_millisecond(&mut world, 5));
        delay_ms(&mut world, consumer, 5)
    });
    delays.sort_unstable();
    assert!(delays[5] <= 1, "{delays:?}");
}

#[test]
fn an_ordered_write_takes_one_round_trip_beside_a_consumed_bulk_load() {
    const ROUND_TRIP_MS: u64 = 10;
    let mut world = with_keyspaces(Script::new(1, 3));
    let settings = KeyspaceSettings { conditional_only: true, ..settings("accounts", 3) };
    world.ask(1, Request::KeyspaceCreate { settings });
    world.run_ms(KNOWN_MS);
    world.set_round_trip_ms(ROUND_TRIP_MS);
    follow_orders(&mut world, 2);
    // At this rate, the logs of `orders` get no offers.
    let load_for_a_millisecond = |world: &mut Script| {
        for number in 0..4 {
            let key = (world.now_us() + number).to_le_bytes();
            world.send(1, world.header(1_000), write("orders", &key, Some(b"v"), Level::Quorum));
        }
        world.run_ms(1);
    };
    (0..200).for_each(|_| load_for_a_millisecond(&mut world));

    let proposer = proposer_of(&world, "accounts", b"key");
    let mut condition = Condition::Absent;
    let mut times_ms = [0; 9].map(|_| {
        let put = write_in_if("accounts", b"key", b"v", condition);
        let pending = world.send(proposer, world.header(1_000), put);
        let time_ms = (1..1_000).find(|_| {
            load_for_a_millisecond(&mut world);
            world.answer(pending).is_some()
        });
        condition = Condition::Version(written(world.wait(pending)).0.into());
        time_ms.expect("the write is answered within a second")
    });
    times_ms.sort_unstable();
    assert!(times_ms[4] < 2 * ROUND_TRIP_MS, "{times_ms:?}");
}

#[test]
fn nodes_that_restart_learn_what_a_consumer_waits_for() {
    let mut world = with_keyspaces(Script::new(1, 3));
    let consumer = follow_orders(&mut world, 1);
    for node in [2, 3] {
        world.crash(node);
        world.start(node);
        world.run_ms(1_500);
    }
    for key in 0..16_u8 {
        let before = received(&world, consumer);
        written(world.ask(1, write("orders", &[key], Some(b"v"), Level::Quorum)));
        world.run_ms(30);
        assert_eq!(received(&world, consumer), before + 1, "key {key}");
    }
}

#[test]
fn a_consumer_gets_changes_at_once_before_nodes_can_name_keyspaces() {
    for node in 1..=3 {
        let mut world = with_keyspaces(Script::in_format(node, 3, 5));
        let consumer = follow_orders(&mut world, node);
        delay_ms(&mut world, consumer, 0);
        world.run_ms(1_000);
        let delay_ms = delay_ms(&mut world, consumer, 0);
        assert!(delay_ms <= OFFERED_MS, "{delay_ms} ms at node {node}");
    }
}
