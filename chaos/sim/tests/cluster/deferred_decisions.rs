//! The decision on an offered cut leaves with the next message, but keeps no consumer waiting.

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
        put(&mut world, homes[0]);
        world.run_ms(200);
    }
    (world, homes)
}

fn put(world: &mut Script, node: u64) {
    written(world.ask(node, write("orders", b"key", Some(b"v"), Level::Quorum)));
}

/// The number of events that a node's logs of `orders` have.
fn logged(world: &Script, node: u64) -> u64 {
    let keyspace = world.core(node).keyspaces().get("orders").expect("it was created").id;
    let logs = world.replica(node).logs;
    logs.iter().filter(|(log, _)| log.keyspace == keyspace).map(|(_, log)| log.end.next).sum()
}

#[test]
fn a_decision_that_no_message_follows_reaches_the_replicas_by_itself() {
    let (mut world, homes) = offering(1);
    let before = logged(&world, homes[0]);
    put(&mut world, homes[0]);
    world.run_ms(15);
    assert_eq!(homes.map(|node| logged(&world, node)), [before + 1; 3]);
}

#[test]
fn a_proposer_that_stops_sends_its_last_decision() {
    let (mut world, [proposer, voter, _]) = offering(1);
    let before = logged(&world, proposer);
    put(&mut world, proposer);
    world.run_ms(3);
    assert_eq!([logged(&world, proposer), logged(&world, voter)], [before + 1, before]);
    let began_us = world.now_us();
    world.stop(proposer);
    world.run_ms(3);
    assert!(world.now_us() - began_us < 150_000, "a takeover could have decided the cut");
    assert_eq!(logged(&world, voter), before + 1);
}

#[test]
fn a_consumer_at_a_voter_does_not_wait_for_the_next_message() {
    for seed in 1..9 {
        let (mut world, [proposer, voter, _]) = offering(seed);
        let consumer = follow_orders(&mut world, voter);
        for puts in 1..4 {
            // Longer than a report of the consumer counts.
            world.run_ms(1_500);
            put(&mut world, proposer);
            world.run_ms(4);
            assert_eq!(received(&world, consumer), puts, "seed {seed}");
        }
    }
}
