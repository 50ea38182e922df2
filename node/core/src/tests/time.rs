//! The time of a node in a cluster: after a start, alone, and with a wrong wall clock; also which
//! stamps it accepts.

use starling_clock::{AgeClock, ClusterTime, HybridTime, NodeId, Stamp};
use starling_wire::codec::Blob;
use starling_wire::{ErrorCode, Level, Response};

use super::rig::*;
use crate::base::limits::{Limits, TIME_TOLD_MAX};
use crate::local::storage::StorageRequest;
use crate::peer::{PeerMessage, ReadAnswer, WriteOutcome, encode_event};
use crate::{Input, Output};

const HOUR_MS: u64 = 3_600_000;

fn stamp_of(response: Option<Response>) -> Stamp {
    match response {
        Some(Response::Written { stamp, superseded: false, .. }) => stamp.0,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_wrong_wall_clock_stamps_by_the_others() {
    let mut rig = Rig::new(3, Limits::default());
    rig.now.wall_ms += HOUR_MS;
    let header = rig.header();
    let early = rig.send(header, put_at("k", "v", Some(Level::One)));
    assert_eq!(rig.answer(early), None, "another may say what time it is");
    rig.input(Input::PeerConnected { peer: NodeId(2), address: None, formats: FORMATS });
    let ahead_ms = -HOUR_MS.cast_signed();
    rig.tell_time(2, ahead_ms);
    let first = stamp_of(rig.answer(early));
    assert_eq!(first.time.physical_ms(), START_MS);
    // Alone again, it follows its monotonic clock, wherever the wall clock goes.
    rig.input(Input::PeerDisconnected { peer: NodeId(2) });
    rig.now.wall_ms += 100 * HOUR_MS;
    rig.pass(60_000);
    let second = stamp_of(Some(rig.ask(put_at("k", "v", Some(Level::One)))));
    assert_eq!(second.time.physical_ms(), START_MS + 60_000);
    // After a restart alone, its stored time is at most 10 s old.
    let mut rig = rig.restart();
    let header = rig.header();
    let alone = rig.send(header, put_at("k", "v", Some(Level::One)));
    rig.pass(999);
    assert_eq!(rig.answer(alone), None);
    rig.pass(1);
    let third = stamp_of(rig.answer(alone)).time.physical_ms();
    assert!((START_MS + 60_000..START_MS + 62_000).contains(&third), "{third}");
}

#[test]
fn a_new_node_alone_knows_no_time_and_says_so() {
    let mut rig = Rig::new(3, Limits::default());
    rig.pass(3_000);
    let header = rig.header();
    assert_eq!(rig.code(header, put_at("k", "v", Some(Level::One))), ErrorCode::NotReady);
}

/// Every path by which a peer's events arrive.
#[test]
fn what_is_stamped_too_far_ahead_enters_on_no_path() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    rig.connect(3);
    let header = rig.header();
    let id = rig.send(header, put_at("k", "v", Some(Level::Quorum)));
    let (op, _, mut event) = rig.write_to(2);
    rig.written(2, op, WriteOutcome::Applied);
    stamp_of(rig.answer(id));
    let limit_ms = START_MS + 500;
    for (ms, outcome) in [(limit_ms, WriteOutcome::Applied), (limit_ms + 1, WriteOutcome::Skewed)] {
        for (direct, provenance) in [(true, 1), (false, 2), (false, 3), (false, 4)] {
            event.stamp = Stamp::new(HybridTime::new(ms, provenance), NodeId(2));
            let (epoch, events) = (1, vec![encode_event(&event)].into());
            let op = u64::from(provenance);
            let provenance = u8::try_from(provenance).unwrap();
            rig.messages(2);
            let disks = Some(rig.core.kernel.named_disks());
            let write = PeerMessage::Write {
                op,
                epoch,
                disks,
                direct,
                again: false,
                provenance,
                sync: true,
                events,
            };
            rig.say(2, write);
            let written = PeerMessage::Written { op, outcomes: vec![outcome].into() };
            assert_eq!(rig.messages(2), [written], "{direct} {provenance}");
        }
    }
    // A read that finds such an event elsewhere does not bring it here.
    event.stamp = Stamp::new(HybridTime::new(START_MS + HOUR_MS, 0), NodeId(2));
    rig.messages(2);
    rig.messages(3);
    let header = rig.header();
    let id = rig.send(header, get("k"));
    let (op, _) = rig.read_to(3);
    rig.outputs.clear();
    let found: Blob = encode_event(&event);
    rig.read_done(3, op, ReadAnswer::Event { event: Some(found), cut: false, horizon: None });
    assert!(
        !matches!(rig.answer(id), Some(Response::Value { version: Some(it) }) if it.stamp.0 == event.stamp)
    );
    assert!(rig.core.clock_last().physical_ms() <= limit_ms);
}

#[test]
fn a_time_that_only_one_says_moves_nothing() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    rig.connect(3);
    rig.tell_time(3, i64::MAX);
    let mut header = rig.header();
    header.observed = HybridTime::new(START_MS + HOUR_MS, 0).packed();
    assert_eq!(rig.code(header, put_at("k", "v", Some(Level::One))), ErrorCode::ClockSkew);
    let stamp = stamp_of(Some(rig.ask(put_at("k", "v", Some(Level::One)))));
    assert_eq!(stamp.time.physical_ms(), START_MS);
    // A stranger's time does not count.
    rig.tell_time(9, 1_000_000);
    rig.tell_time(8, 1_000_000);
    rig.pass(5_000);
    assert_eq!(rig.core.time_ms(), START_MS + 5_000);
}

#[test]
fn clients_of_a_node_alone_do_not_drive_its_time_ahead() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    rig.connect(3);
    stamp_of(Some(rig.ask(put_at("k", "v", Some(Level::One)))));
    let mut rig = rig.restart_alone();
    rig.pass(5_000);
    for _ in 0..5 {
        let mut header = rig.header();
        header.observed = HybridTime::new(rig.now.wall_ms + 400, 0).packed();
        let id = rig.send(header, put_at("k", "v", Some(Level::One)));
        rig.pass(400);
        stamp_of(rig.answer(id));
        assert!(rig.core.time_ms() <= rig.now.wall_ms);
    }
}

#[test]
fn a_write_waits_for_a_jump_that_its_client_has_seen() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    rig.connect(3);
    stamp_of(Some(rig.ask(put_at("k", "v", Some(Level::One)))));
    // All wall clocks jump, and another node has already stamped with the new time.
    rig.now.wall_ms += HOUR_MS;
    let mut header = rig.header();
    header.observed = HybridTime::new(START_MS + HOUR_MS, 0).packed();
    let id = rig.send(header, put_at("k", "v", Some(Level::One)));
    assert_eq!(rig.answer(id), None);
    rig.outputs.clear();
    rig.tell_time(2, 0);
    let jumped_ms = START_MS + HOUR_MS;
    let is_told = rig.outputs.iter().any(|output| {
        matches!(output, Output::Peer { to: NodeId(3), message: PeerMessage::Times { time_ms, .. } } if *time_ms == jumped_ms)
    });
    assert!(is_told, "a jump is told at once");
    assert_eq!(stamp_of(rig.answer(id)).time.physical_ms(), START_MS + HOUR_MS);
}

#[test]
fn the_time_is_told_at_once_and_every_second_to_some_in_turn() {
    let mut rig = Rig::new(40, Limits::default());
    let told = |rig: &mut Rig| {
        let told = rig.outputs.iter().filter_map(|output| match output {
            Output::Peer { to, message: PeerMessage::Times { .. } } => Some(to.0),
            _ => None,
        });
        let told: Vec<u64> = told.collect();
        rig.outputs.clear();
        told
    };
    (2..=40).for_each(|node| rig.connect(node));
    assert_eq!(told(&mut rig), (2..=40).collect::<Vec<_>>());
    let mut all = Vec::new();
    for _ in 0..3 {
        rig.pass(1_000);
        let some = told(&mut rig);
        assert_eq!(some.len(), TIME_TOLD_MAX);
        all.extend(some);
    }
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), 39);
}

#[test]
fn ages_go_by_no_jump_over_a_restart_too() {
    let mut rig = Rig::new(1, Limits::default());
    assert_eq!(rig.core.age_ms(), START_MS);
    rig.now.wall_ms += 8 * 24 * HOUR_MS;
    rig.pass(20_000);
    assert_eq!(rig.core.age_ms(), START_MS + 20_000);
    let mut rig = rig.restart();
    rig.outputs.clear();
    rig.hold = true;
    rig.pass(1_000);
    let ages = rig.held.iter().filter_map(|(_, request)| match request {
        StorageRequest::AgeTime { now_ms, .. } => Some(*now_ms),
        _ => None,
    });
    let ages: Vec<u64> = ages.collect();
    assert!(!ages.is_empty());
    assert!(ages.iter().all(|now_ms| (START_MS + 10_000..=START_MS + 21_000).contains(now_ms)));
}

#[test]
fn at_the_end_of_time_writes_are_refused() {
    let mut rig = Rig::new(1, Limits::default());
    let (ages, mono_us) = (AgeClock::default(), rig.now.mono.0);
    let last = ClusterTime::new(1, HybridTime::ZERO, ages, mono_us, u64::MAX);
    rig.core.kernel.time.cluster = last;
    let header = rig.header();
    assert_eq!(rig.code(header, put_at("k", "v", Some(Level::One))), ErrorCode::Overloaded);
}
