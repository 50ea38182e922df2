//! G12: nodes come and go while the cluster serves.

use std::collections::BTreeSet;

use starling_clock::NodeId;
use starling_core::peer::logs::LogQuery;
use starling_core::peer::{Duty, PeerMessage, RingMessage};
use starling_sim::Script;
use starling_sim::plan::FaultKind;
use starling_sim::scale::{DATA, Size, measure, sides};
use starling_sim::workload::key_of;
use starling_wire::codec::{Blob, List, WireNode};
use starling_wire::{
    Condition, ErrorCode, Level, LogFrom, LogItem, LogRequest, Request, Response, RingEdit,
    RingPhase, RingRequest,
};

use crate::support::{code, get, lose_answer, payload, put, write, write_if, written};

const KEYS: u64 = 40;

fn nodes(ids: &[u64]) -> List<WireNode> {
    ids.iter().map(|&id| WireNode(NodeId(id))).collect()
}

fn layout(world: &Script) -> Vec<u64> {
    world.ring().layout.iter().map(|node| node.0).collect()
}

fn filled(seed: u64, count: u64) -> Script {
    let mut world = Script::new(seed, count);
    for key in (0..KEYS).map(key_of) {
        written(put(&mut world, 1, &key, &key, Level::All));
    }
    world
}

/// Asserts that each key is on its replicas and nowhere else, and can be read through any node.
fn check(world: &mut Script, replicas: usize) {
    let ids = layout(world);
    let held: Vec<_> = ids.iter().map(|&id| (id, world.replica(id).events)).collect();
    for (key, &id) in (0..KEYS).map(key_of).zip(ids.iter().cycle()) {
        let holders = held.iter().filter(|(_, events)| events.iter().any(|it| it.key == key));
        let holders: BTreeSet<u64> = holders.map(|(id, _)| *id).collect();
        let (homes, _) = world.sides(std::str::from_utf8(&key).expect("keys are text"));
        assert_eq!((homes.len(), &holders), (replicas, &homes.into_iter().collect()), "{key:?}");
        assert_eq!(payload(get(world, id, &key, Level::One).expect("it is answered")), key);
    }
}

#[test]
fn one_node_grows_to_five_and_shrinks_to_three() {
    let mut world = filled(1, 1);
    for _ in 0..2 {
        let new = [world.join(""), world.join("")];
        world.edit(1, RingEdit::Add { nodes: nodes(&new), replication: None });
        world.settle();
        check(&mut world, 3);
    }
    world.edit(5, RingEdit::Remove { nodes: nodes(&[1, 3]), dead: false });
    world.settle();
    assert_eq!(layout(&world), [2, 4, 5]);
    assert!(world.has_ended(1) && world.has_ended(3));
    check(&mut world, 3);
}

#[test]
fn replication_changes_in_any_step() {
    let mut world = filled(2, 5);
    for replication in [5, 3, 1, 3] {
        world.edit(2, RingEdit::Replication { keyspace: "default".into(), replication });
        world.settle();
        check(&mut world, replication.into());
    }
}

#[test]
fn a_conditional_write_that_outlasts_a_switch_is_acked_by_a_majority_of_the_new_replicas() {
    let mut world = Script::new(6, 1);
    let new = [world.join(""), world.join("")];
    world.stall(|_, _, message| matches!(message, Some(PeerMessage::Judged { .. })));
    let write = world.send(2, world.header(10_000), write_if(b"k", b"v", Condition::Absent));
    world.edit(1, RingEdit::Add { nodes: nodes(&new), replication: None });
    world.settle();
    world.deliver_stalled();
    assert_eq!(written(world.wait(write)).2, 2);
}

#[test]
fn a_write_that_outlasts_a_switch_is_not_acked_by_fewer_replicas_than_it_asked_for() {
    let mut world = Script::new(6, 3);
    world.stall(|_, _, message| matches!(message, Some(PeerMessage::Write { .. })));
    world.edit(1, RingEdit::Replication { keyspace: "default".into(), replication: 1 });
    world.run_until_phase(RingPhase::Joint);
    let stayer = world.sides("k").1[0];
    let request = write("default", b"k", Some(b"v"), Level::Two);
    let pending = world.send(stayer, world.header(10_000), request);
    world.run_ms(10);
    world.lose_stalled();
    let answer = world.wait(pending);
    assert!(
        matches!(answer, Response::Error(_) | Response::Written { acks: 2.., .. }),
        "{answer:?}"
    );
}

#[test]
fn a_dead_node_is_replaced() {
    let mut world = filled(3, 3);
    world.lose(2);
    let new = WireNode(NodeId(world.join("")));
    world.edit(1, RingEdit::Replace { old: WireNode(NodeId(2)), new, dead: true });
    world.settle();
    assert_eq!(layout(&world), [1, 3, 4]);
    check(&mut world, 3);
}

#[test]
fn a_hint_outlives_the_only_replica_of_its_key() {
    let (mut world, dead) = with_one_replica(7);
    let other = dead % 3 + 1;
    world.lose(dead);
    world.run_ms(3_000);
    written(put(&mut world, other, b"k", b"v", Level::Any));
    world.edit(other, RingEdit::Remove { nodes: nodes(&[dead]), dead: true });
    world.settle();
    assert_eq!(payload(get(&mut world, other, b"k", Level::One).unwrap()), b"v");
}

/// Three nodes, one replica of each key, and the node that has `k`.
fn with_one_replica(seed: u64) -> (Script, u64) {
    let mut world = Script::new(seed, 3);
    world.edit(1, RingEdit::Replication { keyspace: "default".into(), replication: 1 });
    world.settle();
    let home = world.sides("k").0[0];
    (world, home)
}

/// Keeps the members from hearing of a duty.
fn hold(world: &mut Script, held: Duty) {
    world.stall(move |_, _, message| {
        matches!(message, Some(PeerMessage::Ring(RingMessage::Poll { duty, .. })) if *duty == held)
    });
}

#[test]
fn a_key_whose_replicas_are_dead_takes_no_write_that_cancelling_would_lose() {
    let (mut world, dead) = with_one_replica(8);
    let other = dead % 3 + 1;
    world.lose(dead);
    hold(&mut world, Duty::Fence);
    world.edit(other, RingEdit::Remove { nodes: nodes(&[dead]), dead: true });
    world.run_until_phase(RingPhase::Joint);
    world.run_ms(100);
    for level in [Level::Any, Level::Quorum] {
        assert_eq!(code(put(&mut world, other, b"k", b"v", level)), ErrorCode::Unavailable);
    }
    let conditional = world.ask(other, write_if(b"k", b"v", Condition::Absent));
    assert_eq!(code(conditional), ErrorCode::Unavailable);
    world.lose_stalled();
    world.settle();
    written(put(&mut world, other, b"k", b"v", Level::Quorum));
}

#[test]
fn a_learner_starts_over_when_the_log_that_it_copied_is_lost() {
    let (mut world, home) = with_one_replica(9);
    let other = home % 3 + 1;
    written(put(&mut world, other, b"k", b"lost", Level::One));
    hold(&mut world, Duty::Copy);
    world.edit(other, RingEdit::Replication { keyspace: "default".into(), replication: 3 });
    world.run_ms(3_000);
    world.replace_disk(home);
    world.start(home);
    world.run_until(|world| world.is_up(home) && world.core(home).disks().is_complete());
    written(put(&mut world, other, b"k", b"new", Level::One));
    world.run_ms(3_000);
    world.lose_stalled();
    world.settle();
    for id in world.nodes() {
        let logs = world.replica(id).logs.into_values().flat_map(|log| log.events);
        let log: Vec<_> = logs.map(|it| (it.offset, it.change.event.payload)).collect();
        assert_eq!(log, [(0, "new".into())], "node {id}");
    }
}

#[test]
fn a_new_disk_that_finds_a_joint_epoch_has_no_event_without_its_log() {
    for seed in 0..4 {
        let (mut world, home) = with_one_replica(seed);
        let other = home % 3 + 1;
        written(put(&mut world, other, b"k", b"v", Level::One));
        world.run_ms(5_000);
        hold(&mut world, Duty::Fence);
        world.edit(other, RingEdit::Replication { keyspace: "default".into(), replication: 3 });
        world.run_until_phase(RingPhase::Joint);
        // It could copy the tree from the learners, but not the log.
        let follows = move |from, _, message: Option<&PeerMessage>| {
            let Some(PeerMessage::Logs { requests, .. }) = message else { return false };
            from == home && requests.iter().any(|it| matches!(it, LogQuery::Read { .. }))
        };
        world.stall(follows);
        world.stall(|_, _, it| matches!(it, Some(PeerMessage::Ring(RingMessage::Propose { .. }))));
        world.replace_disk(home);
        world.start(home);
        world.run_ms(2_000);
        world.lose_stalled();
        hold(&mut world, Duty::Copy);
        world.stall(follows);
        world.run_until_phase(RingPhase::Copying);
        world.lose_stalled();
        world.settle();
        for id in world.nodes() {
            let replica = world.replica(id);
            let logged: usize = replica.logs.values().map(|log| log.events.len()).sum();
            assert_eq!(replica.events.len(), logged, "seed {seed}, node {id}");
        }
    }
}

/// Of two voters, the new disk must be complete before the joint epoch can end.
#[test]
fn a_log_that_begins_anew_has_the_events_below_the_floor() {
    let mut world = Script::new(3, 2);
    world.edit(1, RingEdit::Replication { keyspace: "default".into(), replication: 1 });
    world.settle();
    let home = world.sides("k").0[0];
    written(put(&mut world, home, b"k", b"v", Level::One));
    let stamp = world.replica(home).events[0].stamp;
    let partition = world.replica(home).events[0].partition;
    world.run_until(|world| {
        let floors = world.storage(home).tombstone_floors();
        floors.iter().any(|it| it.partition == partition && stamp <= it.collected)
    });
    hold(&mut world, Duty::Fence);
    world.edit(home, RingEdit::Replication { keyspace: "default".into(), replication: 2 });
    world.run_until_phase(RingPhase::Joint);
    world.run_ms(100);
    world.stall(move |from, _, message| {
        let Some(PeerMessage::Logs { requests, .. }) = message else { return false };
        from == home && requests.iter().any(|it| matches!(it, LogQuery::Read { .. }))
    });
    world.replace_disk(home);
    world.start(home);
    world.run_until_phase(RingPhase::Copying);
    world.lose_stalled();
    world.settle();
    for id in world.nodes() {
        let logs = world.replica(id).logs.into_values().flat_map(|log| log.events);
        assert_eq!(logs.map(|it| it.change.event.stamp).collect::<Vec<_>>(), [stamp], "node {id}");
    }
}

#[test]
fn the_voters_follow_a_jump_of_the_time_that_only_a_spare_has_heard_of() {
    let mut world = Script::new(4, 3);
    let spare = world.join("");
    world.stall(move |_, to, it| to != spare && matches!(it, Some(PeerMessage::Times { .. })));
    for skew_ms in [86_400_000, 0] {
        for id in [1, 2, spare] {
            world.skew(id, skew_ms);
        }
        world.run_ms(2_000);
    }
    world.lose_stalled();
    world.run_ms(2_000);
    let stamp = written(put(&mut world, spare, b"k", b"v", Level::All));
    assert!(world.wall_ms() + 80_000_000 < stamp.0.time.physical_ms());
}

#[test]
fn a_consumer_gets_a_cut_that_arrives_together_with_an_epoch() {
    let weight =
        |weight| RingEdit::Set { node: NodeId(1).into(), zone: None, weight: Some(weight) };
    for id in 1..=3 {
        let (mut world, other) = (Script::new(5, 3), id % 3 + 1);
        world.edit(1, weight(2));
        world.settle();
        let default = world.core(id).keyspaces().get("default").unwrap();
        let request = LogRequest {
            keyspace: default.id.0,
            partitions: vec![(default.settings.partition_of(b"k"), LogFrom::Offset(0))].into(),
            prefix: Blob::default(),
            action: None,
            hidden: false,
            watermarks: false,
            follow: true,
        };
        let subscription = world.subscribe_logs(id, request);
        world.run_ms(100);
        world.stall(move |_, to, message| {
            let Some(PeerMessage::Logs { requests, .. }) = message else { return false };
            to == id && requests.iter().any(|it| matches!(it, LogQuery::Decide { .. }))
        });
        let epoch =
            world.stall(move |_, to, message| match message {
                None
                | Some(
                    PeerMessage::Keyspaces { .. } | PeerMessage::Ring(RingMessage::Value { .. }),
                ) => to == id,
                _ => false,
            });
        written(put(&mut world, other, b"k", b"v", Level::All));
        world.run_ms(70);
        let (edit, dry_run) = (weight(3), false);
        let change = RingRequest::Change { edit, dry_run, force: true, accept_loss: false };
        world.send(other, world.header(5_000), Request::Ring(change));
        world.run_until(|world| world.epoch(id) < world.epoch(other));
        world.run_ms(2);
        // The cut comes while the epoch is being stored.
        world.begin(FaultKind::SlowDisk { node: NodeId(id), factor: 64 });
        world.deliver(epoch);
        world.run_ms(1);
        world.deliver_stalled();
        world.run_ms(5_000);
        let has_it = |item: &LogItem| matches!(item, LogItem::Batches(all) if all.iter().any(|it| it.end == 1));
        assert!(world.log_items(subscription).iter().any(has_it), "node {id}");
    }
}

#[test]
fn one_of_three_nodes_recovers_the_ring() {
    let mut world = filled(4, 3);
    world.lose(1);
    world.lose(3);
    world.run_ms(8_000);
    let answer = world.ask_ring(2, RingRequest::Recover { keep: nodes(&[2]), dry_run: false });
    assert!(matches!(answer, Response::Ring(_)), "{answer:?}");
    world.settle();
    assert_eq!(layout(&world), [2]);
    check(&mut world, 1);
}

#[test]
fn a_ring_of_fifty_nodes_in_three_zones_gains_one_and_loses_one() {
    let size = Size { nodes: 50, partitions: 512, keyspaces: 2, keys: 1_000 };
    let (mut world, cost) = measure(5, size);
    assert!((1..=2 * cost.replicas_min).contains(&cost.replicas), "{cost:?}");
    assert!(cost.joint_ms < 5_000, "{cost:?}");
    world.edit(51, RingEdit::Remove { nodes: nodes(&[7]), dead: false });
    world.settle();
    assert_eq!((layout(&world).len(), world.has_ended(7)), (50, true));
    for sides in sides(&world, 51) {
        let zones: BTreeSet<u64> = sides.old.iter().map(|node| node.0 % 3).collect();
        assert_eq!(zones.len(), 3, "{sides:?}");
    }
    let events: usize = layout(&world).iter().map(|&id| world.replica(id).events.len()).sum();
    assert_eq!(events as u64, 3 * size.keys);
    for key in (0..size.keys).step_by(10).map(key_of) {
        let level = Some(Level::All);
        let request = Request::Get { keyspace: DATA.into(), key: key.into(), at: None, level };
        let answer = world.ask(51, request);
        assert!(matches!(answer, Response::Value { version: Some(_) }), "{answer:?}");
    }
}

#[test]
fn a_retried_change_keeps_what_another_operator_has_set_meanwhile() {
    let mut world = filled(41, 3);
    let weigh = |weight| {
        let edit = RingEdit::Set { node: WireNode(NodeId(2)), zone: None, weight: Some(weight) };
        RingRequest::Change { edit, dry_run: false, force: false, accept_loss: false }
    };
    let throttle = |rate| RingRequest::Throttle { bytes_per_second: Some(rate) };
    for (first, later) in [(throttle(5 << 20), throttle(9 << 20)), (weigh(150), weigh(200))] {
        let (header, retry) = lose_answer(&mut world, Request::Ring(first));
        world.run_ms(20_000);
        assert!(matches!(world.ask(2, Request::Ring(later)), Response::Ring(_)));
        world.run_ms(20_000);
        let before = world.core(3).keyspaces().ring().cloned();
        let pending = world.send(3, header, retry);
        assert!(matches!(world.wait(pending), Response::Ring(_)));
        assert_eq!(world.core(3).keyspaces().ring().cloned(), before);
    }
}
