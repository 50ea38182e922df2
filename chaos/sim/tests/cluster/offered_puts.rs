//! A put whose cut is offered leaves with the offer, and the decision leaves with the next message.
//! Neither may keep a client waiting.

use starling_sim::Script;
use starling_wire::{Durability, KeyspaceSettings, Level, Request};

use crate::bystanders::{follow_orders, received};
use crate::queues::KNOWN_MS;
use crate::support::{homes_of, settings, write, written};

/// A log with a consumer at its proposer, which has made the last cut. Returns its home replicas.
fn offering(seed: u64) -> (Script, [u64; 3]) {
    let mut world = Script::new(seed, 3);
    let settings = KeyspaceSettings { durability: Durability::Interval, ..settings("orders", 3) };
    world.ask(1, Request::KeyspaceCreate { settings });
    world.run_ms(KNOWN_MS);
    let homes: [u64; 3] = homes_of(&world, "orders", b"key").try_into().expect("three replicas");
    follow_orders(&mut world, homes[0]);
    for _ in 0..3 {
        put_us(&mut world, homes[0]);
        world.run_ms(200);
    }
    (world, homes)
}

/// Puts the key, and returns how many microseconds that took.
fn put_us(world: &mut Script, node: u64) -> u64 {
    let began_us = world.now_us();
    written(world.ask(node, write("orders", b"key", Some(b"v"), Level::Quorum)));
    world.now_us() - began_us
}

/// The number of events that a node's logs of `orders` have.
fn logged(world: &Script, node: u64) -> u64 {
    let keyspace = world.core(node).keyspaces().get("orders").expect("it was created").id;
    let logs = world.replica(node).logs;
    logs.iter().filter(|(log, _)| log.keyspace == keyspace).map(|(_, log)| log.end.next).sum()
}

#[test]
fn a_put_does_not_wait_for_the_stalled_disk_of_its_proposer() {
    let (mut world, [proposer, ..]) = offering(1);
    world.stall_disk(proposer);
    let [first, second] = [(); 2].map(|()| put_us(&mut world, proposer));
    assert!(first < 7_000 && second < 2_000, "{first} and {second} µs");
}

#[test]
fn a_decision_that_no_message_follows_reaches_the_replicas_by_itself() {
    let (mut world, homes) = offering(1);
    let before = logged(&world, homes[0]);
    put_us(&mut world, homes[0]);
    world.run_ms(15);
    assert_eq!(homes.map(|node| logged(&world, node)), [before + 1; 3]);
}

#[test]
fn a_consumer_at_a_voter_does_not_wait_for_the_next_message() {
    for seed in 1..9 {
        let (mut world, [proposer, voter, _]) = offering(seed);
        let consumer = follow_orders(&mut world, voter);
        for puts in 1..4 {
            // Longer than a report of the consumer counts.
            world.run_ms(1_500);
            put_us(&mut world, proposer);
            world.run_ms(4);
            assert_eq!(received(&world, consumer), puts, "seed {seed}");
        }
    }
}
