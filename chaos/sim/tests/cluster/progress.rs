//! G26: requests succeed soon although one node has a fault, and a ring change that does not says why.

use starling_clock::NodeId;
use starling_core::peer::PeerMessage;
use starling_sim::trials::TRIALS;
use starling_sim::{Script, check};
use starling_wire::{Level, RingEdit, RingPhase};

use crate::support::{put, written};

/// Runs a trial with these seeds, which go through its faults at each distance.
fn passes(name: &str, seeds: std::ops::Range<u64>) {
    let trial = TRIALS.iter().find(|it| it.name == name).expect("the trial exists");
    let broken = |seed| Some(format!("seed {seed}: {}", check::check(&(trial.run)(seed)).first()?));
    let broken: Vec<String> = seeds.filter_map(broken).collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn every_kind_of_request_gets_past_a_silent_node_at_each_distance() {
    passes("silent_node", 0..15);
}

#[test]
fn every_kind_of_request_gets_past_a_stalled_or_slow_disk_at_each_distance() {
    passes("stalled_disk", 0..6);
}

#[test]
fn a_node_with_a_stalled_disk_says_so_until_the_disk_is_back() {
    let mut world = Script::new(1, 3);
    let stall = world.stall_disk(2);
    written(put(&mut world, 1, b"key", b"value", Level::Quorum));
    world.run_ms(1_500);
    let says = |world: &Script| [1, 2, 3].map(|id| world.core(id).is_stalled(NodeId(2)));
    assert_eq!(says(&world), [true; 3]);
    assert_eq!([1, 2, 3].map(|id| world.core(id).has_given_up_duties()), [false, true, false]);
    world.deliver(stall);
    world.run_ms(4_000);
    assert_eq!(says(&world), [false; 3]);
    assert!(!world.core(2).has_given_up_duties());
}

#[test]
fn no_node_gives_up_its_duties_if_a_majority_of_the_disks_is_slow() {
    let mut world = Script::new(2, 3);
    world.stall_disk(2);
    world.stall_disk(3);
    put(&mut world, 1, b"key", b"value", Level::Quorum);
    world.run_ms(500);
    assert!(world.core(1).is_stalled(NodeId(2)) && world.core(1).is_stalled(NodeId(3)));
    assert!(world.nodes().all(|id| !world.core(id).has_given_up_duties()));
}

#[test]
fn a_ring_change_without_progress_names_its_partition_and_the_reason() {
    let mut world = Script::new(3, 3);
    written(put(&mut world, 1, b"key", b"value", Level::All));
    let new = world.join("");
    let pages = world.stall(move |_, to, message| {
        to == new && matches!(message, Some(PeerMessage::LogsDone { .. }))
    });
    world
        .edit(1, RingEdit::Replace { old: NodeId(3).into(), new: NodeId(new).into(), dead: false });
    world.run_until_phase(RingPhase::Copying);
    world.run_ms(25_000);
    assert_eq!(world.core(new).ring_standstill(), None);
    world.run_ms(10_000);
    let standstill = world.core(new).ring_standstill().unwrap();
    assert_eq!(standstill.keyspace, "default");
    assert!(standstill.reason.ends_with("sends no usable page of its log"), "{standstill:?}");
    world.deliver(pages);
    world.settle();
    assert_eq!(world.core(new).ring_standstill(), None);
}
