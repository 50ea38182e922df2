//! [`Reopener`]: *reopens* a partition's finished offsets, that is, turns them into jobs again.
//!
//! This has two causes. Either an operator rewinds the queue to an earlier time, or disk failures
//! have destroyed the end of the log, and its offsets have been reused for new events.
//!
//! Both cases begin with a search for the first event after some *stamp* (an event's timestamp). To
//! detect a lost log, the stored state has a *mark* ([`LogMark`]): the offset up to which the queue
//! has read, and a stamp that none of those events exceeds. An event before that offset with a
//! later stamp proves that offsets were reused. The mark is *verified* once this replica's log is
//! known to have no such event.
//!
//! Invariant: the dead letters (records of permanently failed jobs) at the offsets are dropped
//! before the offsets are reopened, so that a new job there can get a dead letter of its own.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{LogId, Logged};

use super::io::{ReadKind, Waiter};
use super::letters::{Letters, SweepId};
use crate::clock::instant::Instant;
use crate::consumers::queues::partition::{LogMark, Partition, Ranges, Reopening, Step};
use crate::local::storage::StorageRequest;

/// While this replica's log ends before the mark, verifying the mark is retried after this many
/// milliseconds.
const RECHECK_MS: u64 = 1000;

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// Searching the log for the first event at or after this stamp.
    Seeking(Reopening, Stamp),
    /// The search has ended at this offset, which is before the mark. Reading the events there to
    /// see whether they prove a lost log.
    Suspecting(LogMark, u64),
    /// Dropping the dead letters from this offset on.
    Sweeping(Reopening, u64, SweepId),
    /// Waiting for the reopening to be stored, which replaces this mark.
    Storing(LogMark),
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Reopener {
    stage: Stage,
    /// The node that has requested the current rewind, and waits for the response.
    pub(super) waiter: Option<Waiter>,
    /// Up to this offset, this replica's log is known to have the same events that the queue has
    /// read.
    verified_end: u64,
    recheck_at: Instant,
}

impl Reopener {
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle)
    }

    pub(super) fn is_verified(&self, partition: &Partition) -> bool {
        partition.stored().mark.end <= self.verified_end
    }

    /// Advances the mark, but only once the stored mark is verified: overwriting it earlier would hide
    /// a lost log.
    pub(super) fn note_read(&mut self, partition: &mut Partition, mark: LogMark) {
        if self.is_verified(partition) {
            self.verified_end = self.verified_end.max(mark.end);
            partition.note_mark(mark);
        } else if partition.stored().mark.end <= mark.end {
            self.recheck_at = Instant::default();
        }
    }

    pub(super) fn rewind(&mut self, waiter: Waiter, to_ms: u64, id: u64) {
        let time = HybridTime::new(to_ms.min(HybridTime::PHYSICAL_MS_MAX), 0);
        self.stage = Stage::Seeking(Reopening::Rewind(id), Stamp::new(time, NodeId(0)));
        self.waiter = Some(waiter);
    }

    /// Makes the progress that needs no read of the log. Returns the change to the stored state
    /// that reopens the offsets, once their dead letters are dropped.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        partition: &Partition,
        letters: &Letters,
    ) -> Option<Step> {
        let stored = partition.stored().mark;
        if matches!(self.stage, Stage::Storing(mark) if mark != stored) {
            self.stage = Stage::Idle;
        }
        match self.stage {
            Stage::Idle if !self.is_verified(partition) && self.recheck_at <= now => {
                let after = Stamp::new(stored.stamp.0.time.successor(), NodeId(0));
                self.stage = Stage::Seeking(Reopening::LogLost(stored), after);
                None
            }
            Stage::Sweeping(cause, offset, sweep) if letters.is_swept(sweep) => {
                self.stage = match cause {
                    Reopening::LogLost(mark) => Stage::Storing(mark),
                    Reopening::Rewind(_) => Stage::Idle,
                };
                Some(Step::Reopen { offset, cause })
            }
            _ => None,
        }
    }

    /// The read of the log that the current stage needs, if any, with the offset at which the read
    /// begins.
    pub(super) fn wanted_read(&self, log: LogId) -> Option<(ReadKind, u64, StorageRequest)> {
        match self.stage {
            Stage::Seeking(_, stamp) => {
                Some((ReadKind::Seek, 0, StorageRequest::LogAt { log, stamp }))
            }
            Stage::Suspecting(_, from) => {
                Some((ReadKind::Compare, from, StorageRequest::Records { log, from }))
            }
            Stage::Idle | Stage::Sweeping(..) | Stage::Storing(_) => None,
        }
    }

    /// Handles the offset that the search by stamp has found.
    pub(super) fn handle_offset(&mut self, letters: &mut Letters, offset: u64) {
        match self.stage {
            Stage::Seeking(Reopening::LogLost(mark), _) if offset < mark.end => {
                self.stage = Stage::Suspecting(mark, offset);
            }
            Stage::Seeking(Reopening::LogLost(mark), _) => self.verify(mark),
            Stage::Seeking(cause, _) => self.sweep(letters, cause, offset),
            _ => {}
        }
    }

    /// Checks whether `events`, which were read from the suspected offset, contradict the mark. `end`
    /// is the end of this replica's log.
    pub(super) fn handle_events(
        &mut self,
        now: Instant,
        letters: &mut Letters,
        events: &[Logged],
        end: u64,
    ) {
        let Stage::Suspecting(mark, _) = self.stage else { return };
        let contradicts = |logged: &&Logged| {
            let event = &logged.change.event;
            logged.offset < mark.end && !event.is_hole() && mark.stamp.0 < event.stamp
        };
        if let Some(first_new) = events.iter().find(contradicts) {
            self.sweep(letters, Reopening::LogLost(mark), first_new.offset);
        } else if mark.end <= end {
            self.verify(mark);
        } else {
            // The mark cannot be verified yet: either this replica lags, or the log was lost and
            // has no new event so far. Try again later.
            self.stage = Stage::Idle;
            self.recheck_at = now.plus_ms(RECHECK_MS);
        }
    }

    fn verify(&mut self, mark: LogMark) {
        self.verified_end = mark.end;
        self.stage = Stage::Idle;
    }

    fn sweep(&mut self, letters: &mut Letters, cause: Reopening, offset: u64) {
        let mut offsets = Ranges::default();
        offsets.insert(offset..u64::MAX);
        self.stage = Stage::Sweeping(cause, offset, letters.sweep(offsets));
    }

    pub(super) fn poll_timeout(&self, partition: &Partition) -> Option<Instant> {
        (self.is_idle() && !self.is_verified(partition)).then_some(self.recheck_at)
    }
}
