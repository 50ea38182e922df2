//! Delivers the hints for one peer: batch by batch, in order, until none are left.
//!
//! Invariants:
//!
//! - A delivery ends only when storage reports that it holds no hints for the peer. After any other
//!   answer, storage is asked again.
//! - One batch is in flight at a time.
//! - Hints are marked as delivered only after the peer took all events of their batch. Delivering
//!   twice is harmless.
//! - Events that the peer rejects as malformed are skipped: they would never be taken, and would
//!   block the rest. So are hints that are damaged on disk: anti-entropy delivers their events.
//!
//! Call one `handle_*`, then drain [`Replay::poll_output`] until `None`. It is aborted when the
//! peer becomes unreachable; `Handoff` starts another one when the peer is back.

use std::collections::{BTreeSet, VecDeque};

use starling_clock::{Backoff, NodeId};
use starling_storage::Event;

use crate::base::limits::transfer_ms;
use crate::clock::instant::Instant;
use crate::peer::WriteOutcome;

/// What the driver must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplayOutput {
    /// Read a batch of hints after this sequence: [`Replay::handle_batch`].
    Read {
        /// The last delivered sequence.
        after: u64,
    },
    /// Send these events to the peer as copies, durable before it answers:
    /// [`Replay::handle_outcomes`] with the same `batch`.
    Send {
        /// Distinguishes the answer from a late one to an earlier batch.
        batch: u32,
        /// The events.
        events: Vec<Event>,
    },
    /// Tell storage that hints up to here were delivered.
    Delivered {
        /// The sequence.
        up_to: u64,
        /// How many events the peer took.
        events: u64,
    },
}

/// The peers whose hints are being delivered, and those whose hints are due.
///
/// Invariant: a peer for which storage may hold hints is due or being served, until storage reports
/// that it holds none and no hint was written since the request.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    due: BTreeSet<NodeId>,
    running: BTreeSet<NodeId>,
}

impl Deliveries {
    /// Storage may have a hint for `target`.
    pub(super) fn note_hint(&mut self, target: NodeId) {
        self.due.insert(target);
    }

    /// Whether any peer is due, even one that is being served.
    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// The peers that are due and not being served.
    pub(super) fn due(&self) -> impl Iterator<Item = NodeId> {
        self.due.difference(&self.running).copied()
    }

    /// A delivery starts: it finds all hints that storage was asked to store before.
    pub(super) fn begin(&mut self, target: NodeId) {
        self.due.remove(&target);
        assert!(self.running.insert(target), "one delivery a peer");
    }

    /// A delivery ended or was aborted.
    pub(super) fn end(&mut self, replay: &Replay) {
        assert!(self.running.remove(&replay.target), "it began");
        if !replay.is_done() {
            self.due.insert(replay.target);
        }
    }
}

#[derive(Debug)]
enum State {
    Reading,
    /// Nothing could be read although there may be hints: storage is asked again at this time.
    Looking {
        at: Instant,
    },
    Sending {
        events: Vec<Event>,
        up_to: u64,
        give_up: Instant,
    },
    /// The peer refused or did not answer: the same batch is sent again at this time.
    Waiting {
        events: Vec<Event>,
        up_to: u64,
        at: Instant,
    },
    Done,
    /// The peer is unreachable, or has another disk.
    BrokenOff,
}

/// The delivery of one peer's hints.
#[derive(Debug)]
pub struct Replay {
    target: NodeId,
    state: State,
    after: u64,
    batch: u32,
    failures: u32,
    batch_timeout_ms: u64,
    retry_ms: (u64, u64),
    outputs: VecDeque<ReplayOutput>,
}

impl Replay {
    /// Starts with the oldest hint. A batch without an answer for `batch_timeout_ms` is sent again;
    /// the delay between attempts doubles from the first to the second of `retry_ms`.
    pub fn new(target: NodeId, batch_timeout_ms: u64, retry_ms: (u64, u64)) -> Self {
        let outputs = VecDeque::from([ReplayOutput::Read { after: 0 }]);
        let state = State::Reading;
        Self { target, state, after: 0, batch: 0, failures: 0, batch_timeout_ms, retry_ms, outputs }
    }

    /// The peer that the hints are for.
    pub fn target(&self) -> NodeId {
        self.target
    }

    /// Whether storage holds no more hints for the peer.
    pub fn is_done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// Whether the delivery ended or was aborted.
    pub fn is_over(&self) -> bool {
        matches!(self.state, State::Done | State::BrokenOff)
    }

    /// The peer is unreachable, or has another disk: another delivery continues.
    pub fn handle_unreachable(&mut self) {
        if !self.is_done() {
            self.state = State::BrokenOff;
        }
    }

    /// All readable hints up to `up_to`, in order. `held` counts all hints that the peer is not
    /// known to have: some may not be on disk yet, and storage may have failed to record a
    /// delivery.
    pub fn handle_batch(&mut self, now: Instant, hints: Vec<(u64, Event)>, up_to: u64, held: u64) {
        if !matches!(self.state, State::Reading) {
            return;
        }
        assert!(hints.last().is_none_or(|&(last, _)| self.after < last && last <= up_to));
        if !hints.is_empty() {
            self.send(now, hints.into_iter().map(|(_, event)| event).collect(), up_to);
        } else if self.after < up_to {
            self.delivered(up_to, 0);
        } else if held == 0 {
            self.state = State::Done;
        } else {
            self.read_later(now);
        }
    }

    /// Storage could not read the hints.
    pub fn handle_unreadable(&mut self, now: Instant) {
        if matches!(self.state, State::Reading) {
            self.read_later(now);
        }
    }

    /// The peer's outcomes for a batch, one per event. Events of dropped keyspaces (`is_dropped`)
    /// are skipped.
    pub fn handle_outcomes(
        &mut self,
        now: Instant,
        batch: u32,
        outcomes: &[WriteOutcome],
        is_dropped: impl Fn(&Event) -> bool,
    ) {
        let State::Sending { events, up_to, .. } = &mut self.state else { return };
        if batch != self.batch {
            return;
        }
        let is_taken = |outcome: &WriteOutcome| {
            matches!(outcome, WriteOutcome::Applied | WriteOutcome::Older | WriteOutcome::Duplicate)
        };
        let is_final = |(outcome, event): (&WriteOutcome, &Event)| match outcome {
            // All replicas have settled its time without it: it is too late.
            WriteOutcome::Invalid | WriteOutcome::BelowFloor => true,
            WriteOutcome::NoKeyspace => is_dropped(event),
            outcome => is_taken(outcome),
        };
        if outcomes.len() != events.len() || !outcomes.iter().zip(&*events).all(is_final) {
            self.wait(now);
            return;
        }
        let taken = outcomes.iter().filter(|outcome| is_taken(outcome)).count();
        let up_to = *up_to;
        self.failures = 0;
        self.delivered(up_to, taken as u64);
    }

    /// Time has passed. Early calls change nothing.
    pub fn handle_timeout(&mut self, now: Instant) {
        match &mut self.state {
            State::Sending { give_up, .. } if *give_up <= now => self.wait(now),
            State::Waiting { events, up_to, at } if *at <= now => {
                let (events, up_to) = (std::mem::take(events), *up_to);
                self.send(now, events, up_to);
            }
            // Reports the delivery once more: storage may not have recorded it.
            State::Looking { at } if *at <= now => self.delivered(self.after, 0),
            State::Reading
            | State::Looking { .. }
            | State::Sending { .. }
            | State::Waiting { .. }
            | State::Done
            | State::BrokenOff => {}
        }
    }

    /// When to call `handle_timeout` next.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match &self.state {
            State::Sending { give_up, .. } => Some(*give_up),
            State::Waiting { at, .. } | State::Looking { at } => Some(*at),
            State::Reading | State::Done | State::BrokenOff => None,
        }
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<ReplayOutput> {
        self.outputs.pop_front()
    }

    /// Reports the delivery and reads on.
    fn delivered(&mut self, up_to: u64, events: u64) {
        self.after = up_to;
        self.state = State::Reading;
        if up_to > 0 {
            self.outputs.push_back(ReplayOutput::Delivered { up_to, events });
        }
        self.outputs.push_back(ReplayOutput::Read { after: up_to });
    }

    fn send(&mut self, now: Instant, events: Vec<Event>, up_to: u64) {
        self.batch += 1;
        self.outputs.push_back(ReplayOutput::Send { batch: self.batch, events: events.clone() });
        let bytes = events.iter().map(Event::encoded_len).sum();
        let give_up = now.plus_ms(self.batch_timeout_ms + transfer_ms(bytes));
        self.state = State::Sending { events, up_to, give_up };
    }

    fn wait(&mut self, now: Instant) {
        let State::Sending { events, up_to, .. } = &mut self.state else { return };
        let (events, up_to) = (std::mem::take(events), *up_to);
        self.state = State::Waiting { events, up_to, at: self.next_try(now) };
    }

    fn read_later(&mut self, now: Instant) {
        self.state = State::Looking { at: self.next_try(now) };
    }

    /// The delay doubles with each failure in a row.
    fn next_try(&mut self, now: Instant) -> Instant {
        let (first, longest) = self.retry_ms;
        let wait_ms = Backoff::new(first, longest).pause_ms(self.failures);
        self.failures += 1;
        now.plus_ms(wait_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::replica::testing;
    use starling_storage::Action;

    fn hints(sequences: std::ops::Range<u64>) -> Vec<(u64, Event)> {
        sequences.map(|at| (at, testing::event(b"k", at, Action::Put, b"v"))).collect()
    }

    fn outputs(replay: &mut Replay) -> Vec<ReplayOutput> {
        std::iter::from_fn(|| replay.poll_output()).collect()
    }

    fn sent(batch: u32, sequences: std::ops::Range<u64>) -> Vec<ReplayOutput> {
        let events = hints(sequences).into_iter().map(|(_, event)| event).collect();
        vec![ReplayOutput::Send { batch, events }]
    }

    #[test]
    fn batches_go_one_after_the_other_until_there_are_none() {
        let mut replay = Replay::new(NodeId(2), 1000, (100, 400));
        assert_eq!(outputs(&mut replay), [ReplayOutput::Read { after: 0 }]);
        replay.handle_batch(Instant(0), hints(3..6), 5, 3);
        assert_eq!(outputs(&mut replay), sent(1, 3..6));
        // One event is malformed for the peer, and will remain so.
        let taken = [WriteOutcome::Applied, WriteOutcome::Duplicate, WriteOutcome::Invalid];
        replay.handle_outcomes(Instant(0), 1, &taken, |_| false);
        let expected =
            [ReplayOutput::Delivered { up_to: 5, events: 2 }, ReplayOutput::Read { after: 5 }];
        assert_eq!(outputs(&mut replay), expected);
        replay.handle_batch(Instant(0), Vec::new(), 5, 0);
        assert!(replay.is_done());
        assert_eq!(replay.poll_timeout(), None);
    }

    #[test]
    fn what_was_not_taken_is_sent_again_with_growing_waits() {
        let mut replay = Replay::new(NodeId(2), 1000, (100, 400));
        replay.handle_batch(Instant(0), hints(1..3), 2, 2);
        outputs(&mut replay);
        let mut now = Instant(0);
        for (batch, wait_ms) in [(1, 100), (2, 200), (3, 400), (4, 400)] {
            let refused = [WriteOutcome::Applied, WriteOutcome::Overloaded];
            replay.handle_outcomes(now, batch, &refused, |_| false);
            assert_eq!(replay.poll_timeout(), Some(now.plus_ms(wait_ms)));
            replay.handle_timeout(Instant(now.plus_ms(wait_ms).0 - 1));
            assert_eq!(outputs(&mut replay), []);
            now = now.plus_ms(wait_ms);
            replay.handle_timeout(now);
            assert_eq!(outputs(&mut replay), sent(batch + 1, 1..3));
        }
        // A missing answer has the same effect; a late answer to an earlier batch does not count.
        replay.handle_outcomes(now, 4, &[WriteOutcome::Applied; 2], |_| false);
        replay.handle_outcomes(now, 5, &[WriteOutcome::Applied], |_| false);
        assert_eq!(replay.poll_timeout(), Some(now.plus_ms(400)), "an answer of another length");
        replay.handle_timeout(now.plus_ms(400));
        outputs(&mut replay);
        let sent_at = now.plus_ms(400);
        assert_eq!(replay.poll_timeout(), Some(sent_at.plus_ms(1000)));
        replay.handle_timeout(sent_at.plus_ms(1000));
        assert_eq!(replay.poll_timeout(), Some(sent_at.plus_ms(1400)));
        assert!(!replay.is_done());
    }

    #[test]
    fn damaged_hints_are_passed_over_and_count_as_delivered() {
        let mut replay = Replay::new(NodeId(2), 1000, (100, 400));
        outputs(&mut replay);
        // Hints 6 to 8 are damaged, and so is all of the next page.
        replay.handle_batch(Instant(0), hints(3..6), 8, 9);
        assert_eq!(outputs(&mut replay), sent(1, 3..6));
        replay.handle_outcomes(Instant(0), 1, &[WriteOutcome::Applied; 3], |_| false);
        let expected =
            [ReplayOutput::Delivered { up_to: 8, events: 3 }, ReplayOutput::Read { after: 8 }];
        assert_eq!(outputs(&mut replay), expected);
        replay.handle_batch(Instant(0), Vec::new(), 11, 3);
        let expected =
            [ReplayOutput::Delivered { up_to: 11, events: 0 }, ReplayOutput::Read { after: 11 }];
        assert_eq!(outputs(&mut replay), expected);
        assert!(!replay.is_done());
        replay.handle_batch(Instant(0), Vec::new(), 11, 0);
        assert!(replay.is_done());
    }

    #[test]
    fn storage_is_asked_again_until_it_holds_none() {
        let mut replay = Replay::new(NodeId(2), 1000, (100, 400));
        outputs(&mut replay);
        // One hint is not on disk yet; then the disk cannot be read.
        replay.handle_batch(Instant(0), Vec::new(), 0, 1);
        assert_eq!(
            (replay.is_done(), replay.poll_timeout()),
            (false, Some(Instant(0).plus_ms(100)))
        );
        let mut now = Instant(0).plus_ms(100);
        replay.handle_timeout(now);
        assert_eq!(outputs(&mut replay), [ReplayOutput::Read { after: 0 }]);
        replay.handle_unreadable(now);
        now = now.plus_ms(200);
        assert_eq!(replay.poll_timeout(), Some(now));
        replay.handle_timeout(now);
        assert_eq!(outputs(&mut replay), [ReplayOutput::Read { after: 0 }]);
        replay.handle_batch(now, hints(1..2), 1, 1);
        assert_eq!(outputs(&mut replay), sent(1, 1..2));
        replay.handle_outcomes(now, 1, &[WriteOutcome::Applied], |_| false);
        outputs(&mut replay);
        // The disk was full, so the delivery was not recorded.
        replay.handle_batch(now, Vec::new(), 1, 1);
        now = now.plus_ms(100);
        replay.handle_timeout(now);
        let expected =
            [ReplayOutput::Delivered { up_to: 1, events: 0 }, ReplayOutput::Read { after: 1 }];
        assert_eq!(outputs(&mut replay), expected);
        replay.handle_batch(now, Vec::new(), 1, 0);
        assert!(replay.is_done());
    }

    #[test]
    fn a_peer_is_due_until_storage_holds_nothing_for_it() {
        let peer = NodeId(2);
        let mut deliveries = Deliveries::default();
        deliveries.note_hint(peer);
        let due = |deliveries: &Deliveries| deliveries.due().collect::<Vec<_>>();
        let mut replay = Replay::new(peer, 1000, (100, 400));
        deliveries.begin(peer);
        assert_eq!(due(&deliveries), []);
        replay.handle_unreachable();
        assert!(replay.is_over() && !replay.is_done());
        deliveries.end(&replay);
        assert_eq!(due(&deliveries), [peer]);
        // A hint is written while the delivery ends.
        let mut replay = Replay::new(peer, 1000, (100, 400));
        deliveries.begin(peer);
        deliveries.note_hint(peer);
        assert_eq!(due(&deliveries), [], "one delivery a peer");
        replay.handle_batch(Instant(0), Vec::new(), 0, 0);
        deliveries.end(&replay);
        assert_eq!(due(&deliveries), [peer]);
        deliveries.begin(peer);
        deliveries.end(&replay);
        assert_eq!(due(&deliveries), []);
    }

    #[test]
    fn hints_of_a_dropped_keyspace_are_passed_over_and_others_wait_until_the_peer_knows_theirs() {
        for (is_dropped, expected) in [(true, 1), (false, 0)] {
            let mut replay = Replay::new(NodeId(2), 1000, (100, 400));
            replay.handle_batch(Instant(0), hints(1..3), 2, 2);
            outputs(&mut replay);
            let outcomes = [WriteOutcome::Applied, WriteOutcome::NoKeyspace];
            replay.handle_outcomes(Instant(0), 1, &outcomes, |_| is_dropped);
            let delivered = outputs(&mut replay)
                .into_iter()
                .filter(|output| matches!(output, ReplayOutput::Delivered { up_to: 2, events: 1 }));
            assert_eq!(delivered.count(), expected);
        }
    }
}
