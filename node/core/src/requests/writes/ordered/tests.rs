//! The coordinator alone. The home replicas are nodes 1, 2 and 3, in that order.

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Event, Expected, LogId, OrderedWrite, StampedWrite, batch};

use super::machine::{Bounds, Coordinator, LOST, Route, View};
use crate::base::error::Refusal;
use crate::base::quorum::Homes;
use crate::base::types::Instant;
use crate::logs::cuts::{Settled, Verdict};
use crate::peer::ConditionAnswer;

const BOUNDS: Bounds = Bounds { seen: HybridTime::ZERO, until: HybridTime::MAX, timeout_ms: 5_000 };

fn at(ms: u64) -> Instant {
    Instant(0).plus_ms(ms)
}

fn stamp(ms: u64) -> Stamp {
    Stamp::new(HybridTime::new(ms, 0), NodeId(1))
}

fn event() -> Event {
    Event { attributes: Bytes::new(), ..batch::hole(LogId::default(), 1) }
}

fn put_if_absent(bounds: Bounds, is_own: bool) -> Coordinator {
    Coordinator::new(at(0), OrderedWrite::Conditional(event(), Expected::Absent), bounds, is_own)
}

fn view(own: u64) -> View {
    let homes = [1, 2, 3].map(NodeId);
    View {
        own: NodeId(own),
        known_ms: 0,
        clock: HybridTime::ZERO,
        lacks_room: false,
        is_stalled: false,
        homes: Some(Homes::new(homes)),
        proposers: homes.to_vec(),
        has_revisions: false,
    }
}

/// Begins a try at a node that is not a home replica, and returns the proposer.
fn forward(machine: &mut Coordinator, ms: u64) -> u64 {
    assert!(machine.is_due(at(ms)));
    match machine.begin(at(ms), View { known_ms: ms, ..view(4) }) {
        Some(Route::Forward { to, .. }) => to.0,
        other => panic!("{other:?}"),
    }
}

fn queue(machine: &mut Coordinator, ms: u64, view: View) -> Option<StampedWrite> {
    assert!(machine.is_due(at(ms)));
    assert_eq!(machine.begin(at(ms), view), Some(Route::Local));
    machine.write.parts_mut().0[0].stamp = stamp(ms);
    machine.handle_stamped(ms)
}

#[test]
fn the_answer_of_the_proposer_is_the_result() {
    let mut machine = put_if_absent(BOUNDS, true);
    assert_eq!(forward(&mut machine, 0), 1);
    assert_eq!(machine.poll_result(), None);
    machine.handle_answer(at(1), ConditionAnswer::Conflict(None));
    machine.handle_timeout(at(5_000));
    assert_eq!(machine.poll_result(), Some(Ok(Settled::Conflict(None))));
}

#[test]
fn a_write_is_refused_once_each_replica_has_refused_it_twice() {
    let mut machine = put_if_absent(BOUNDS, true);
    for turn in 0..6 {
        assert_eq!(forward(&mut machine, 50 * turn), 1 + turn % 3);
        machine.handle_answer(at(50 * turn), ConditionAnswer::Refused);
        assert!(!machine.is_due(at(50 * turn + 49)));
    }
    assert_eq!(machine.begin(at(300), view(4)), None);
    assert_eq!(machine.poll_result(), Some(Err(Refusal::NotAsked)));
}

#[test]
fn the_try_after_a_silent_proposer_is_newer_and_repeated() {
    let mut machine = put_if_absent(BOUNDS, true);
    forward(&mut machine, 0);
    assert_eq!(machine.poll_timeout(at(0)), at(1_000));
    machine.handle_timeout(at(1_000));
    assert_eq!(machine.seen, stamp(500).time);
    assert!(machine.write.events()[0].repeated);
    assert_eq!(forward(&mut machine, 1_050), 2);
    assert_eq!(machine.poll_timeout(at(1_050)), at(3_050));
}

#[test]
fn the_try_after_a_lost_proposer_waits_until_its_limit_is_near() {
    let mut machine = put_if_absent(BOUNDS, true);
    forward(&mut machine, 0);
    assert!(!machine.handle_lost(at(1), NodeId(2)));
    assert!(machine.handle_lost(at(1), NodeId(1)));
    assert_eq!(machine.poll_timeout(at(1)), at(450));
}

#[test]
fn a_minority_refuses_only_a_write_that_cannot_have_happened() {
    let minority = || View { proposers: vec![NodeId(3)], ..view(4) };
    let mut fresh = put_if_absent(BOUNDS, true);
    assert_eq!(fresh.begin(at(0), minority()), None);
    let unavailable = Refusal::Unavailable { reachable: 1, needed: 2, replicas: 3 };
    assert_eq!(fresh.poll_result(), Some(Err(unavailable)));

    let mut tried = put_if_absent(BOUNDS, true);
    forward(&mut tried, 0);
    tried.handle_answer(at(1), ConditionAnswer::Unknown);
    assert_eq!(tried.begin(at(450), minority()), None);
    assert_eq!(tried.poll_result(), None);
    tried.handle_timeout(at(5_000));
    assert_eq!(tried.poll_result(), Some(Err(Refusal::Timeout { acks: 0, needed: 1 })));
}

#[test]
fn a_stamp_beyond_the_limit_is_not_queued() {
    let mut machine = put_if_absent(Bounds { until: stamp(9).time, ..BOUNDS }, false);
    assert_eq!(queue(&mut machine, 10, view(2)), None);
    assert_eq!(machine.poll_result(), Some(Err(Refusal::NoStamp)));
}

#[test]
fn a_write_without_a_condition_is_stamped_after_a_newer_event() {
    for (has_revisions, expected) in [(false, Expected::Anything), (true, Expected::Older)] {
        let write =
            OrderedWrite::Append(vec![event()], vec![Expected::Older], Vec::new(), Vec::new());
        let mut machine = Coordinator::new(at(0), write, BOUNDS, true);
        queue(&mut machine, 10, View { has_revisions, ..view(1) }).unwrap();
        let conflict = Verdict::Settled(Settled::Conflict(Some(stamp(20))));
        machine.handle_verdict(at(11), stamp(10), conflict);
        assert!(machine.is_due(at(11)));
        assert_eq!((machine.seen, machine.write.parts().1[0]), (stamp(20).time, expected));
    }
}

#[test]
fn only_the_verdict_on_the_last_try_counts() {
    let mut machine = put_if_absent(BOUNDS, true);
    queue(&mut machine, 10, view(1)).unwrap();
    assert!(machine.handle_epoch(at(20), None, false));
    queue(&mut machine, 70, view(1)).unwrap();
    machine.handle_verdict(at(80), stamp(10), Verdict::Settled(Settled::Reused));
    assert_eq!((machine.poll_result(), machine.queued), (None, 1));
    machine.handle_verdict(at(80), stamp(70), Verdict::Interleaved);
    assert!(machine.is_due(at(80)) && machine.interleaved == 1);
}

#[test]
fn a_proposer_that_fails_leaves_the_next_try_to_the_origin() {
    let mut machine = put_if_absent(BOUNDS, false);
    queue(&mut machine, 10, view(2)).unwrap();
    machine.handle_verdict(at(20), stamp(10), Verdict::Failed);
    assert_eq!(machine.poll_result(), Some(Err(LOST)));
}

#[test]
fn a_node_without_disk_space_leaves_the_write_to_others() {
    let full = || View { lacks_room: true, ..view(1) };
    let route = put_if_absent(BOUNDS, true).begin(at(0), full());
    assert!(matches!(route, Some(Route::Forward { to: NodeId(2), .. })));
    let mut forwarded = put_if_absent(BOUNDS, false);
    assert_eq!(forwarded.begin(at(0), full()), None);
    assert_eq!(forwarded.poll_result(), Some(Err(Refusal::DiskFull)));
}

#[test]
fn the_next_try_goes_to_the_new_first_proposer_if_the_slow_one_has_moved_to_the_end() {
    let mut machine = put_if_absent(BOUNDS, true);
    assert_eq!(forward(&mut machine, 0), 1);
    machine.handle_timeout(at(1_000));
    let proposers = [2, 3, 1].map(NodeId).to_vec();
    let route = machine.begin(at(1_050), View { known_ms: 1_050, proposers, ..view(4) });
    assert!(matches!(route, Some(Route::Forward { to: NodeId(2), .. })), "{route:?}");
}

#[test]
fn a_node_with_a_stalled_disk_refuses_a_forwarded_write() {
    let mut machine = put_if_absent(BOUNDS, false);
    assert_eq!(machine.begin(at(0), View { is_stalled: true, ..view(1) }), None);
    assert_eq!(machine.poll_result(), Some(Err(Refusal::DiskStalled)));
}

#[test]
fn a_quick_refusal_gives_the_next_replica_no_more_time() {
    let mut machine = put_if_absent(BOUNDS, true);
    assert_eq!(forward(&mut machine, 0), 1);
    machine.handle_answer(at(1), ConditionAnswer::Refused);
    assert_eq!(forward(&mut machine, 100), 2);
    machine.handle_timeout(at(1100));
    assert_eq!(forward(&mut machine, 1200), 3);
}
