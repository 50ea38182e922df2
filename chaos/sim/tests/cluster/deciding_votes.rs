//! Races of cuts that the vote of one replica decides, in a keyspace that takes only ordered writes.

use starling_clock::Stamp;
use starling_core::peer::PeerMessage;
use starling_core::peer::logs::LogQuery;
use starling_sim::Script;
use starling_wire::{Condition, Header, KeyspaceSettings, Level, Request, Response};

use crate::queues::KNOWN_MS;
use crate::support::{NOTICED_MS, homes_of, settings, write_in_if, written};

const SEEDS: std::ops::Range<u64> = 1..9;

/// A key whose proposer has made the last cut. Returns its home replicas and its version.
fn led(mut world: Script) -> (Script, [u64; 3], Stamp) {
    let settings = KeyspaceSettings { conditional_only: true, ..settings("ledger", 3) };
    world.ask(1, Request::KeyspaceCreate { settings });
    world.run_ms(KNOWN_MS);
    let homes: [u64; 3] = homes_of(&world, "ledger", b"k").try_into().expect("three replicas");
    let first = write_in_if("ledger", b"k", b"first", Condition::Absent);
    let (version, ..) = written(world.ask(homes[0], first));
    world.run_ms(20);
    (world, homes, version)
}

fn overwrite(version: Stamp, value: &[u8]) -> Request {
    write_in_if("ledger", b"k", value, Condition::Version(version.into()))
}

fn read(world: &mut Script, node: u64, level: Level) -> Vec<u8> {
    let (keyspace, key) = ("ledger".into(), b"k".to_vec().into());
    match world.ask(node, Request::Get { keyspace, key, at: None, level: Some(level) }) {
        Response::Value { version: Some(version) } => version.payload.to_vec(),
        other => panic!("{other:?} to a get"),
    }
}

fn assert_logs_agree(world: &Script, events: u64) {
    let keyspace = world.core(1).keyspaces().get("ledger").expect("the keyspace exists").id;
    for node in world.nodes() {
        let logs = world.replica(node).logs;
        let ours = logs.iter().filter(|(log, _)| log.keyspace == keyspace);
        assert_eq!(ours.map(|(_, log)| log.end.next).sum::<u64>(), events, "node {node}");
    }
}

fn is_about_logs(message: Option<&PeerMessage>) -> bool {
    matches!(message, Some(PeerMessage::Logs { .. }))
}

#[test]
fn an_answered_write_is_read_after_a_power_cut_everywhere_without_its_proposer() {
    for seed in SEEDS {
        let (mut world, [proposer, voter, third], version) = led(Script::new(seed, 3));
        if seed % 2 == 0 {
            world.stall(move |_, to, message| to == third && is_about_logs(message));
        }
        written(world.ask(proposer, overwrite(version, b"second")));
        for node in world.nodes() {
            world.crash(node);
        }
        world.lose_stalled();
        // No cut can be made, so the read finds only what the replicas have applied.
        world.stall(|_, _, message| is_about_logs(message));
        world.start(voter);
        world.start(third);
        world.run_ms(2 * NOTICED_MS);
        assert_eq!(read(&mut world, third, Level::Quorum), b"second", "seed {seed}");
    }
}

#[test]
fn a_write_that_a_voter_has_decided_happens_once_although_its_proposer_never_hears_of_that() {
    for seed in SEEDS {
        let (mut world, [proposer, voter, third], version) = led(Script::new(seed, 3));
        world.stall(move |_, to, message| to == third && is_about_logs(message));
        world.stall(|_, _, message| matches!(message, Some(PeerMessage::LogsDone { .. })));
        let header = world.header(5_000);
        world.send(proposer, header, overwrite(version, b"second"));
        world.run_ms(10);
        assert_eq!(read(&mut world, voter, Level::One), b"second");
        world.crash(proposer);
        world.crash(voter);
        world.lose_stalled();
        // Only the proposer's own vote tells these two of the cut.
        world.start(proposer);
        world.run_ms(2 * NOTICED_MS);
        let rival = world.ask(third, overwrite(version, b"rival"));
        assert!(matches!(rival, Response::Conflict { .. }), "seed {seed}: {rival:?}");
        let retry =
            world.send(third, Header { attempt: 1, ..header }, overwrite(version, b"second"));
        written(world.wait(retry));
        world.start(voter);
        world.run_ms(10_000);
        assert_logs_agree(&world, 2);
    }
}

#[test]
fn a_write_that_only_its_proposer_has_accepted_is_never_read_and_loses_to_a_rival() {
    for seed in SEEDS {
        let (mut world, [proposer, voter, _], version) = led(Script::new(seed, 3));
        world.stall(|_, _, message| is_about_logs(message));
        world.send(proposer, world.header(5_000), overwrite(version, b"alone"));
        world.run_ms(10);
        assert_eq!(read(&mut world, proposer, Level::All), b"first");
        world.crash(proposer);
        world.lose_stalled();
        world.run_ms(NOTICED_MS);
        written(world.ask(voter, overwrite(version, b"rival")));
        world.start(proposer);
        world.run_ms(10_000);
        assert_eq!(read(&mut world, proposer, Level::One), b"rival", "seed {seed}");
        assert_logs_agree(&world, 2);
    }
}

#[test]
fn a_replica_that_never_gets_the_request_for_its_vote_is_reminded_of_the_cut() {
    let (mut world, [proposer, _, third], version) = led(Script::new(1, 3));
    world.stall(move |_, to, message| to == third && is_about_logs(message));
    written(world.ask(proposer, overwrite(version, b"second")));
    world.run_ms(10);
    world.lose_stalled();
    world.run_ms(1_100);
    assert_logs_agree(&world, 2);
}

#[test]
fn nodes_ask_for_no_deciding_vote_while_one_of_them_may_be_of_the_last_release() {
    let mut world = Script::in_format(1, 3, 5);
    // A write that needed such a request would never be answered.
    world.stall(|_, _, message| {
        let Some(PeerMessage::Logs { requests, .. }) = message else { return false };
        requests.iter().any(|request| matches!(request, LogQuery::AcceptAndDecide { .. }))
    });
    let (mut world, [proposer, ..], version) = led(world);
    written(world.ask(proposer, overwrite(version, b"second")));
    world.run_ms(10);
    assert_logs_agree(&world, 2);
}
