//! [`State`]: what is stored about one partition of a queue, and the [`Step`]s that change it.
//!
//! Terms:
//!
//! - A *lease* reserves a job for one worker, for one *attempt* at the job.
//! - A *dead letter* is the record of a job that has failed permanently. It is stored under a key
//!   of its own. The job is *dying* until its letter is written. A letter that is being retried or
//!   dropped is *leaving* until it is deleted.
//! - A *revived* job is a retried dead letter whose event the log no longer has. The event is read
//!   from the history of its key instead.
//! - To *reopen* offsets is to turn them into jobs again after they were finished.
//! - A *stamp* is the timestamp that identifies a version of a key. *Cluster time* is the time that
//!   the nodes share, of which each node has its own estimate.
//!
//! Invariants:
//!
//! - A step can safely be applied twice, and to a state that another node has written in the
//!   meantime.
//! - A finished offset stays finished, unless an operator retries its dead letter or rewinds the
//!   queue, or the log has lost the offset and reused it for another event.
//! - A job is first marked as dying, then its letter is written, and only then is the job finished.
//!   A letter is first marked as leaving, then deleted, and only then is it forgotten or its job
//!   reopened. So a crash neither loses nor duplicates a letter.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Text, WireStamp};
use starling_wire::{JOB_ERROR_SIZE_MAX, QueueGaps, QueueSettings};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::lease::{Attempt, LeaseId, StoredLease};
use super::ranges::Ranges;
use crate::peer::EventName;

/// While this many jobs are dying, further ones keep only [`SHORT_ERROR_SIZE`] bytes of their error
/// messages, so that the state still fits into one conditional write.
const LONG_ERRORS_MAX: usize = 256;
const SHORT_ERROR_SIZE: usize = 32;
/// The maximum number of leaving letters, and also of letters that are remembered as removed. This
/// keeps the state small enough for one write.
const LEAVING_MAX: usize = 2048;
/// How long a removed letter is remembered, in milliseconds. This is longer than any request takes.
const REMOVED_MS: u64 = 120_000;
/// The maximum number of ranges of finished offsets, and also of failed jobs.
///
/// Without a limit, workers could fragment the finished offsets endlessly by acknowledging jobs
/// that were never handed out. Real jobs leave about as many ranges as there are unfinished jobs.
pub(super) const RANGES_MAX: usize = 30_000;

/// The maximum number of stored leases in a partition, so that the state fits into one write.
const LEASES_MAX: usize = 12_000;
/// The limit on the total size of the revived jobs, in bytes. Each counts as the length of its key
/// plus [`REVIVED_OVERHEAD`].
const REVIVED_BYTES_MAX: usize = 128 << 10;
const REVIVED_OVERHEAD: usize = 32;

/// The stored state of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// The number of times that the state has been written. 0 means that it is not stored yet.
    pub(crate) version: u64,
    /// The offsets that need no more work: their jobs are done, dead letters or lost, or they never
    /// had jobs.
    pub(crate) finished: Ranges,
    /// The jobs that have failed or were postponed, and will be handed out again, by offset.
    pub(crate) failed: BTreeMap<u64, Failed>,
    pub(crate) dying: BTreeMap<u64, Dying>,
    pub(crate) leaving: BTreeMap<u64, Leaving>,
    /// The recently removed letters, oldest first, as (time of removal, offset, stamp of the
    /// letter's record).
    ///
    /// They are remembered so that a repeated request to retry a letter does not reopen a job that
    /// has been done in the meantime.
    pub(super) removed: Vec<(u64, u64, WireStamp)>,
    pub(crate) counts: Counts,
    /// The stored leases, which a node that takes over must know. The newest leases are not here,
    /// but only in their server's memory.
    pub(crate) leased: BTreeMap<u64, StoredLease>,
    /// The failed jobs whose last lease has expired. Such a job may have crashed its worker, so its
    /// next attempt is handed out alone.
    pub(crate) lone: BTreeSet<u64>,
    /// The cluster time of each job's first failure. Recorded only if the queue has the setting
    /// `retry_for_ms`.
    pub(super) failing_since: BTreeMap<u64, u64>,
    /// The leases that have ended with the postponement of their jobs. The number of the attempt stays
    /// the same, so only this tells that a late verdict under such a lease no longer counts.
    pub(super) postponed: BTreeMap<u64, LeaseId>,
    /// The revived jobs by offset, each with the key and the stamp of its event.
    pub(crate) revived: BTreeMap<u64, EventName>,
    /// How far the log has been read. Used to detect that the log was lost.
    pub(crate) mark: LogMark,
    pub(crate) gaps: QueueGaps,
    pub(crate) reopenings: Reopenings,
}

/// A summary of all [`Step::Reopen`]s that have been applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct Reopenings {
    /// The number of reopenings. It wraps around.
    pub(crate) count: u8,
    /// The lowest offset that was reopened.
    from: u64,
    /// The id of the last rewind request, so that a retry of that request does not rewind again.
    pub(crate) last_rewind: u64,
}

impl Reopenings {
    /// Whether this offset may have been reopened since the number of reopenings was `count`.
    pub(crate) fn has_renewed(&self, offset: u64, count: u8) -> bool {
        count != self.count && self.from <= offset
    }
}

/// Records that every event before the offset `end` has a stamp of at most `stamp`. Finding a newer
/// event there proves that the log was lost, and that its offsets were reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct LogMark {
    pub(crate) end: u64,
    pub(crate) stamp: WireStamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct Failed {
    /// The number of failed attempts.
    pub(crate) attempts: u32,
    /// When the next attempt may begin, in cluster time.
    pub(crate) due_ms: u64,
    /// The full length of the pause before that attempt. A node whose cluster time lags waits no
    /// longer than this.
    pub(crate) delay_ms: u64,
}

/// A job that has failed permanently, and whose dead letter may not be written yet.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct Dying {
    pub(crate) attempts: u32,
    /// The error message for the letter. From data format 6 on, a worker's message is not stored
    /// here, because it may quote the job's value and erasing that value would not remove it.
    pub(crate) error: Text,
    pub(crate) died_ms: u64,
}

/// A dead letter that is being retried or dropped, and may not be deleted yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct Leaving {
    /// The stamp of the letter's record. The delete is conditional on it, so that a delayed delete
    /// cannot remove a newer letter of the same job.
    pub(crate) stamp: WireStamp,
    /// Whether the letter becomes a job again once it is deleted.
    pub(crate) retry: bool,
}

/// See [`starling_wire::QueueProgress`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct Counts {
    pub(crate) dead: u64,
    pub(crate) failures: u64,
    pub(crate) lost: u64,
}

/// A change of a [`State`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Starts the queue at this offset, unless a state is already stored. `missed` counts the
    /// earlier offsets that retention had removed.
    Begin {
        offset: u64,
        missed: u64,
    },
    /// Finishes offsets that have no jobs.
    Skip(Range<u64>),
    /// Finishes offsets that the log no longer has, and counts them as lost.
    Lose(Range<u64>),
    /// Finishes a revived job and counts it as lost, because the history of its key no longer has
    /// its event.
    LoseRevived(u64),
    Acknowledge(u64),
    /// Stores a lease, which lasts this many milliseconds from now.
    Lease(Attempt, u64),
    /// Ends a lease without counting its attempt.
    Release(Attempt),
    /// Ends a lease without counting its attempt, and lets the job wait for this many milliseconds.
    Postpone(Attempt, u64),
    /// Ends the wait of a job, for an operator.
    RunNow(u64),
    /// Makes a dead letter of a job that has had this many attempts, for an operator.
    Abandon {
        offset: u64,
        attempts: u32,
    },
    /// Records that an attempt has failed.
    Fail {
        attempt: Attempt,
        then: AfterFailure,
        error: Text,
    },
    /// Records that a lease has expired, which counts as a failed attempt. Ignored if the stored
    /// lease no longer equals `stored`, for example because it was extended.
    RunOut {
        attempt: Attempt,
        stored: Option<StoredLease>,
    },
    /// Finishes a dying job after its dead letter has been written.
    DeadLetterWritten {
        offset: u64,
        died_ms: u64,
    },
    /// Marks a dead letter as leaving, in order to retry or drop it.
    Remove {
        offset: u64,
        stamp: Stamp,
        retry: bool,
    },
    /// Like a `Remove` that retries, for a letter whose event the log no longer has. `event` says
    /// where to find it in the key's history.
    Revive {
        offset: u64,
        stamp: Stamp,
        event: EventName,
    },
    /// Records that a leaving letter has been deleted, and reopens its job if it is to be retried.
    Removed {
        offset: u64,
        stamp: Stamp,
    },
    /// Turns all offsets from this one on into new jobs.
    Reopen {
        offset: u64,
        cause: Reopening,
    },
    /// Changes nothing, and has this outcome. Stands in for a request whose result is already
    /// known.
    Decided(bool),
}

/// Why offsets become jobs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reopening {
    /// An operator rewinds the queue, by the request with this id.
    Rewind(u64),
    /// The log has an event that contradicts this mark, so the log was lost and its offsets were
    /// reused.
    LogLost(LogMark),
}

impl Step {
    /// The offsets of the jobs whose current attempts this step may end.
    pub(crate) fn offsets(&self) -> Range<u64> {
        match *self {
            Self::Skip(ref offsets) | Self::Lose(ref offsets) => offsets.clone(),
            Self::Acknowledge(offset)
            | Self::LoseRevived(offset)
            | Self::Release(Attempt { offset, .. })
            | Self::Postpone(Attempt { offset, .. }, _)
            | Self::Abandon { offset, .. }
            | Self::Fail { attempt: Attempt { offset, .. }, .. }
            | Self::RunOut { attempt: Attempt { offset, .. }, .. } => {
                offset..offset.saturating_add(1)
            }
            Self::Begin { .. }
            | Self::Lease(..)
            | Self::RunNow(_)
            | Self::DeadLetterWritten { .. }
            | Self::Remove { .. }
            | Self::Revive { .. }
            | Self::Removed { .. }
            | Self::Reopen { .. }
            | Self::Decided(_) => 0..0,
        }
    }
}

/// What happens to a job after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterFailure {
    /// Try again after this many milliseconds. `None` uses the queue's backoff.
    Retry(Option<u64>),
    GiveUp,
}

impl State {
    /// The number of the current attempt at a job; `None` if the job is finished or dying.
    pub(crate) fn attempt(&self, offset: u64) -> Option<u32> {
        let is_open = !self.finished.contains(offset) && !self.dying.contains_key(&offset);
        is_open
            .then(|| self.failed.get(&offset).map_or(1, |failed| failed.attempts.saturating_add(1)))
    }

    /// One past the last job that is finished, failed, dying or leased.
    pub(super) fn untouched_from(&self) -> u64 {
        let last_failed = self.failed.keys().next_back();
        let last_dying = self.dying.keys().next_back();
        let last_leased = self.leased.keys().next_back();
        let last = last_failed.max(last_dying).max(last_leased);
        last.map_or(0, |offset| offset.saturating_add(1)).max(self.finished.end())
    }

    /// Whether the job at this offset has been handed out, and is not finished.
    pub(super) fn is_open_job(&self, offset: u64) -> bool {
        self.failed.contains_key(&offset)
            || self.leased.contains_key(&offset)
            || self.dying.contains_key(&offset)
    }

    /// Whether this attempt is the job's current one, and its worker has not postponed the job.
    pub(super) fn is_current(&self, attempt: Attempt) -> bool {
        self.attempt(attempt.offset) == Some(attempt.number)
            && self.postponed.get(&attempt.offset) != Some(&attempt.lease)
    }

    /// Whether this attempt is current, and no other lease is stored for its job.
    fn allows(&self, attempt: Attempt) -> bool {
        self.is_current(attempt)
            && self.leased.get(&attempt.offset).is_none_or(|lease| lease.id == attempt.lease)
    }

    /// Applies a step at the cluster time `now_ms`. Returns whether the step was accepted.
    pub(crate) fn apply(&mut self, step: &Step, settings: &QueueSettings, now_ms: u64) -> bool {
        match *step {
            Step::Begin { offset, missed } if self.version == 0 => {
                self.finish(0..offset);
                self.gaps.missed = missed;
            }
            Step::Skip(ref offsets) => _ = self.finish_unless_revived(offsets.clone()),
            Step::Lose(ref offsets) => {
                self.counts.lost += self.finish_unless_revived(offsets.clone());
            }
            Step::LoseRevived(offset) => self.counts.lost += self.finish(offset..offset + 1),
            // Other acknowledgements must count even at the limit, because they join the ranges again.
            Step::Acknowledge(offset)
                if RANGES_MAX <= self.finished.len() && !self.finished.touches(offset) =>
            {
                return false;
            }
            // The letter of a dying job may already be written, so do not finish the job here. It
            // becomes a dead letter first.
            Step::Acknowledge(offset) if self.dying.contains_key(&offset) => {}
            // Do not finish the offset again: that would clear its entry in `revived`, although its
            // dead letter may be about to be revived.
            Step::Acknowledge(offset) if self.finished.contains(offset) => {}
            Step::Acknowledge(offset) => _ = self.finish(offset..offset.saturating_add(1)),
            Step::Lease(attempt, length_ms) => return self.lease(attempt, length_ms, now_ms),
            Step::Release(attempt) if self.allows(attempt) => {
                self.leased.remove(&attempt.offset);
            }
            Step::Begin { .. } | Step::Release(_) => return false,
            Step::Postpone(attempt, delay_ms) => return self.postpone(attempt, delay_ms, now_ms),
            Step::RunNow(offset) => {
                let Some(failed) = self.failed.get_mut(&offset) else { return false };
                (failed.due_ms, failed.delay_ms) = (failed.due_ms.min(now_ms), 0);
            }
            Step::Abandon { offset, attempts } => {
                if self.attempt(offset).is_none() {
                    return false;
                }
                self.leased.remove(&offset);
                self.kill(offset, attempts, "an operator gave it up", now_ms);
            }
            Step::Fail { attempt, then, ref error } => {
                return self.fail(attempt, (then, error), settings, now_ms);
            }
            Step::RunOut { attempt, stored } => {
                return self.leased.get(&attempt.offset) == stored.as_ref()
                    && self.run_out(attempt, settings, now_ms);
            }
            Step::DeadLetterWritten { offset, died_ms } => {
                if self.dying.get(&offset).is_none_or(|dying| dying.died_ms != died_ms) {
                    return false;
                }
                self.counts.dead += self.finish(offset..offset + 1);
            }
            Step::Remove { offset, stamp, retry } => return self.remove(offset, stamp, retry),
            Step::Revive { offset, stamp, ref event } => return self.revive(offset, stamp, event),
            Step::Removed { offset, stamp } => {
                let leaving = self.leaving.get(&offset).filter(|leaving| leaving.stamp.0 == stamp);
                let Some(&Leaving { retry, .. }) = leaving else { return false };
                self.leaving.remove(&offset);
                self.removed.push((now_ms, offset, stamp.into()));
                self.counts.dead = self.counts.dead.saturating_sub(1);
                if retry {
                    self.finished.remove(offset);
                }
            }
            Step::Reopen { offset, cause } => self.reopen(offset, cause),
            Step::Decided(outcome) => return outcome,
        }
        true
    }

    fn fail(
        &mut self,
        attempt: Attempt,
        (then, error): (AfterFailure, &str),
        settings: &QueueSettings,
        now_ms: u64,
    ) -> bool {
        if !self.count_failure(attempt, settings, now_ms) {
            return false;
        }
        self.lone.remove(&attempt.offset);
        match then {
            AfterFailure::Retry(delay_ms) if self.may_retry(attempt, settings, now_ms) => {
                let random = xxh3_64_with_seed(&attempt.offset.to_le_bytes(), now_ms);
                let backoff_ms = settings.jittered_pause_ms(attempt.number, random);
                self.pause(attempt.offset, attempt.number, delay_ms.unwrap_or(backoff_ms), now_ms);
            }
            _ => self.kill(attempt.offset, attempt.number, error, now_ms),
        }
        true
    }

    fn postpone(&mut self, attempt: Attempt, delay_ms: u64, now_ms: u64) -> bool {
        if !self.allows(attempt) || RANGES_MAX <= self.failed.len() {
            return false;
        }
        self.leased.remove(&attempt.offset);
        self.lone.remove(&attempt.offset);
        self.postponed.insert(attempt.offset, attempt.lease);
        self.pause(attempt.offset, attempt.number - 1, delay_ms, now_ms);
        true
    }

    fn lease(&mut self, attempt: Attempt, length_ms: u64, now_ms: u64) -> bool {
        let has_room = self.leased.len() < LEASES_MAX || self.leased.contains_key(&attempt.offset);
        let counts = has_room && self.allows(attempt);
        if counts {
            let until_ms = now_ms.saturating_add(length_ms);
            self.leased
                .insert(attempt.offset, StoredLease { id: attempt.lease, until_ms, length_ms });
        }
        counts
    }

    /// Counts an attempt as failed, and ends its lease. Returns `false` if the attempt is no longer
    /// current, or if too many jobs have failed.
    fn count_failure(&mut self, attempt: Attempt, settings: &QueueSettings, now_ms: u64) -> bool {
        if !self.allows(attempt) || RANGES_MAX <= self.failed.len() {
            return false;
        }
        self.counts.failures += 1;
        self.postponed.remove(&attempt.offset);
        self.leased.remove(&attempt.offset);
        if settings.retry_for_ms > 0 {
            self.failing_since.entry(attempt.offset).or_insert(now_ms);
        }
        true
    }

    fn may_retry(&self, attempt: Attempt, settings: &QueueSettings, now_ms: u64) -> bool {
        let has_time = |since_ms: &u64| now_ms.saturating_sub(*since_ms) < settings.retry_for_ms;
        attempt.number < settings.attempts
            || self.failing_since.get(&attempt.offset).is_some_and(has_time)
    }

    fn run_out(&mut self, attempt: Attempt, settings: &QueueSettings, now_ms: u64) -> bool {
        if !self.count_failure(attempt, settings, now_ms) {
            return false;
        }
        // If the lease expires even when the job runs alone, the job probably crashes its workers.
        // Stop once its attempts are used up, even if `retry_for_ms` would allow more.
        let has_run_alone = !self.lone.insert(attempt.offset);
        let is_hopeless = has_run_alone && settings.attempts <= attempt.number;
        if !is_hopeless && self.may_retry(attempt, settings, now_ms) {
            self.pause(attempt.offset, attempt.number, 0, now_ms);
        } else {
            self.kill(attempt.offset, attempt.number, "its lease ran out", now_ms);
        }
        true
    }

    fn pause(&mut self, offset: u64, attempts: u32, delay_ms: u64, now_ms: u64) {
        let due_ms = now_ms.saturating_add(delay_ms);
        self.failed.insert(offset, Failed { attempts, due_ms, delay_ms });
    }

    fn revive(&mut self, offset: u64, stamp: Stamp, event: &EventName) -> bool {
        let size = |event: &EventName| REVIVED_OVERHEAD + event.key.len();
        let is_known = self.revived.contains_key(&offset);
        let bytes = self.revived.values().map(size).sum::<usize>() + size(event);
        let counts = (is_known || bytes <= REVIVED_BYTES_MAX) && self.remove(offset, stamp, true);
        if counts && self.leaving.get(&offset).is_some_and(|letter| letter.retry) {
            self.revived.insert(offset, event.clone());
        }
        counts
    }

    fn reopen(&mut self, offset: u64, cause: Reopening) {
        let before = self.reopenings;
        match cause {
            Reopening::Rewind(id) if id != before.last_rewind => self.reopenings.last_rewind = id,
            Reopening::LogLost(mark) if mark == self.mark => {
                self.gaps.log_losses += 1;
                self.mark.end = offset;
            }
            // This reopening has already been applied.
            Reopening::Rewind(_) | Reopening::LogLost(_) => return,
        }
        self.reopenings.count = before.count.wrapping_add(1);
        self.reopenings.from = if before.count == 0 { offset } else { offset.min(before.from) };
        self.forget_jobs(offset..u64::MAX);
        self.finished.truncate(offset);
    }

    fn remove(&mut self, offset: u64, stamp: Stamp, retry: bool) -> bool {
        if let Some(leaving) = self.leaving.get(&offset) {
            return leaving.stamp.0 == stamp;
        }
        if self.removed.iter().any(|&(_, at, removed)| (at, removed.0) == (offset, stamp)) {
            return true;
        }
        let may_leave = self.leaving.len() < LEAVING_MAX && self.finished.contains(offset);
        if may_leave {
            self.leaving.insert(offset, Leaving { stamp: stamp.into(), retry });
        }
        may_leave
    }

    /// Prepares the state for its next write: increments the version, and forgets letters that were
    /// removed long ago.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        self.version += 1;
        self.removed.retain(|(ms, ..)| now_ms.saturating_sub(*ms) < REMOVED_MS);
        self.removed.drain(..self.removed.len().saturating_sub(LEAVING_MAX));
    }

    fn kill(&mut self, offset: u64, attempts: u32, error: &str, died_ms: u64) {
        if mutation::is(Mutation::DeadWithoutLetter) {
            self.finish(offset..offset + 1);
            return;
        }
        let size =
            if self.dying.len() < LONG_ERRORS_MAX { JOB_ERROR_SIZE_MAX } else { SHORT_ERROR_SIZE };
        self.failed.remove(&offset);
        self.dying.insert(offset, Dying { attempts, error: shortened(error, size), died_ms });
    }

    /// Marks offsets as finished, and returns how many of them were unfinished before.
    pub(crate) fn finish(&mut self, offsets: Range<u64>) -> u64 {
        if offsets.is_empty() {
            return 0;
        }
        self.forget_jobs(offsets.clone());
        self.finished.insert(offsets)
    }

    /// Like [`Self::finish`], but leaves out revived jobs, because they do not depend on the log
    /// having their events.
    fn finish_unless_revived(&mut self, offsets: Range<u64>) -> u64 {
        if offsets.is_empty() {
            return 0;
        }
        let revived: Vec<u64> = self.revived.range(offsets.clone()).map(|(at, _)| *at).collect();
        let mut start = offsets.start;
        let mut count = 0;
        for end in revived.into_iter().chain([offsets.end]) {
            count += self.finish(start..end);
            start = end.saturating_add(1);
        }
        count
    }

    fn forget_jobs(&mut self, offsets: Range<u64>) {
        fn remove<T>(map: &mut BTreeMap<u64, T>, offsets: &Range<u64>) {
            map.extract_if(offsets.clone(), |_, _| true).for_each(drop);
        }
        remove(&mut self.failed, &offsets);
        remove(&mut self.dying, &offsets);
        remove(&mut self.leased, &offsets);
        remove(&mut self.failing_since, &offsets);
        remove(&mut self.postponed, &offsets);
        remove(&mut self.revived, &offsets);
        self.lone.extract_if(offsets, |_| true).for_each(drop);
    }
}

/// Truncates a text to at most `size` bytes, at a character boundary.
pub(crate) fn shortened(text: &str, size: usize) -> Text {
    let end = (0..=size.min(text.len())).rfind(|at| text.is_char_boundary(*at));
    text[..end.unwrap_or(0)].into()
}
