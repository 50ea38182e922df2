//! [`State`]: what is stored about one partition of a queue, and the [`Step`]s that change it.
//!
//! Invariants:
//!
//! - A step can be applied twice, and to a state that another node has written meanwhile.
//! - A finished offset stays finished, unless an operator retries its dead letter.
//! - Dead letters are stored apart. A job is first marked as dying, then its letter is written, and
//!   only then is it finished. A letter is first marked as leaving, then deleted, and only then is
//!   it forgotten or its job reopened. So a crash neither loses nor doubles a letter.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{List, Text, WireStamp};
use starling_wire::{JOB_ERROR_SIZE_MAX, QueueSettings};

use super::ranges::Ranges;
use crate::consumers::queues::records;

/// A state has to fit into a conditional write. So while this many jobs are dying, further ones keep
/// only [`SHORT_ERROR_SIZE`] bytes of their errors.
const LONG_ERRORS_MAX: usize = 256;
const SHORT_ERROR_SIZE: usize = 32;
/// For the same reason, at most this many letters are leaving at a time, and as many are remembered as
/// removed.
const LEAVING_MAX: usize = 2048;
/// How long a removed letter is remembered, in milliseconds: longer than any request takes.
const REMOVED_MS: u64 = 120_000;
/// Receipts that no node has issued could split the finished offsets without end. Real jobs leave
/// about as many ranges as there are unfinished jobs.
const RANGES_MAX: usize = 30_000;

/// The stored state of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// Counts the writes of the state; 0 until the first.
    pub(crate) version: u64,
    /// The offsets that are done, dead, lost, or no jobs at all.
    pub(crate) finished: Ranges,
    /// The jobs that have failed, and get another attempt.
    pub(crate) failed: BTreeMap<u64, Failed>,
    pub(crate) dying: BTreeMap<u64, Dying>,
    pub(crate) leaving: BTreeMap<u64, Leaving>,
    /// The letters that were removed lately, by the time of that: each with its offset and the stamp
    /// of its record. A repeated removal must not reopen a job that is done by now.
    removed: Vec<(u64, u64, WireStamp)>,
    pub(crate) counts: Counts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct Failed {
    pub(crate) attempts: u32,
    /// When the next attempt may begin, in cluster time.
    pub(crate) due_ms: u64,
    /// The length of the pause, which bounds it at a node whose cluster time is behind.
    pub(crate) delay_ms: u64,
}

/// A job whose dead letter may not be written yet.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct Dying {
    pub(crate) attempts: u32,
    pub(crate) error: Text,
    pub(crate) died_ms: u64,
}

/// A dead letter that may not be deleted yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct Leaving {
    /// The stamp of its record. A delayed delete must not hit the letter of a later death.
    pub(crate) stamp: WireStamp,
    /// Whether it becomes a job again.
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
    /// The queue begins at this offset, unless a state is stored already.
    Begin(u64),
    /// These offsets have no jobs.
    Skip(Range<u64>),
    /// The log no longer has these offsets.
    Lose(Range<u64>),
    Acknowledge(u64),
    /// An attempt has failed.
    Fail {
        offset: u64,
        attempt: u32,
        then: AfterFailure,
        error: Text,
    },
    /// The dead letter of this job is written.
    Bury {
        offset: u64,
        died_ms: u64,
    },
    /// An operator takes a dead letter off the list.
    Remove {
        offset: u64,
        stamp: Stamp,
        retry: bool,
    },
    /// That letter is deleted.
    Removed {
        offset: u64,
        stamp: Stamp,
    },
    /// Nothing changes, and the outcome is this one.
    Decided(bool),
}

/// What follows a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterFailure {
    /// Another attempt after this many milliseconds, or after the queue's backoff.
    Retry(Option<u64>),
    GiveUp,
}

/// A [`State`] as it is encoded.
type Stored = (
    u64,
    List<(u64, u64)>,
    List<(u64, Failed)>,
    List<(u64, Dying)>,
    List<(u64, Leaving)>,
    List<(u64, u64, WireStamp)>,
    Counts,
);

impl State {
    /// The number of the current attempt at a job; `None` if the job is finished or dying.
    pub(crate) fn attempt(&self, offset: u64) -> Option<u32> {
        let is_open = !self.finished.contains(offset) && !self.dying.contains_key(&offset);
        is_open.then(|| self.failed.get(&offset).map_or(1, |it| it.attempts.saturating_add(1)))
    }

    /// Applies a step at the cluster time `now_ms`, and returns whether it has counted.
    pub(crate) fn apply(&mut self, step: &Step, settings: &QueueSettings, now_ms: u64) -> bool {
        match *step {
            Step::Begin(offset) if self.version == 0 => _ = self.finish(0..offset),
            Step::Begin(_) => return false,
            Step::Skip(ref offsets) => _ = self.finish(offsets.clone()),
            Step::Lose(ref offsets) => self.counts.lost += self.finish(offsets.clone()),
            Step::Acknowledge(_) if RANGES_MAX <= self.finished.len() => return false,
            // The letter of a dying job may be written already, so the job stays dead.
            Step::Acknowledge(offset) if self.dying.contains_key(&offset) => {}
            Step::Acknowledge(offset) => _ = self.finish(offset..offset.saturating_add(1)),
            Step::Fail { offset, attempt, then, ref error } => {
                if self.attempt(offset) != Some(attempt) || RANGES_MAX <= self.failed.len() {
                    return false;
                }
                self.counts.failures += 1;
                match then {
                    AfterFailure::Retry(delay_ms) if attempt < settings.attempts => {
                        let delay_ms = delay_ms.unwrap_or_else(|| settings.pause_ms(attempt));
                        let due_ms = now_ms.saturating_add(delay_ms);
                        self.failed.insert(offset, Failed { attempts: attempt, due_ms, delay_ms });
                    }
                    _ => self.kill(offset, attempt, error, now_ms),
                }
            }
            Step::Bury { offset, died_ms } => {
                if self.dying.get(&offset).is_none_or(|it| it.died_ms != died_ms) {
                    return false;
                }
                self.counts.dead += self.finish(offset..offset + 1);
            }
            Step::Remove { offset, stamp, retry } => return self.remove(offset, stamp, retry),
            Step::Removed { offset, stamp } => {
                let leaving = self.leaving.get(&offset).filter(|it| it.stamp.0 == stamp);
                let Some(&Leaving { retry, .. }) = leaving else { return false };
                self.leaving.remove(&offset);
                self.removed.push((now_ms, offset, stamp.into()));
                self.counts.dead = self.counts.dead.saturating_sub(1);
                if retry {
                    self.finished.remove(offset);
                }
            }
            Step::Decided(outcome) => return outcome,
        }
        true
    }

    fn remove(&mut self, offset: u64, stamp: Stamp, retry: bool) -> bool {
        if let Some(leaving) = self.leaving.get(&offset) {
            return leaving.stamp.0 == stamp;
        }
        if self.removed.iter().any(|&(_, at, it)| (at, it.0) == (offset, stamp)) {
            return true;
        }
        let may_leave = self.leaving.len() < LEAVING_MAX && self.finished.contains(offset);
        if may_leave {
            self.leaving.insert(offset, Leaving { stamp: stamp.into(), retry });
        }
        may_leave
    }

    /// Makes this the next version, which is about to be written.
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

    /// Finishes offsets, and returns how many were unfinished.
    fn finish(&mut self, offsets: Range<u64>) -> u64 {
        if offsets.is_empty() {
            return 0;
        }
        self.failed.extract_if(offsets.clone(), |_, _| true).for_each(drop);
        self.dying.extract_if(offsets.clone(), |_, _| true).for_each(drop);
        self.finished.insert(offsets)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let stored: Stored = (
            self.version,
            self.finished.to_steps().into(),
            self.failed.iter().map(|(offset, it)| (*offset, *it)).collect(),
            self.dying.iter().map(|(offset, it)| (*offset, it.clone())).collect(),
            self.leaving.iter().map(|(offset, it)| (*offset, *it)).collect(),
            self.removed.clone().into(),
            self.counts,
        );
        records::encode(&stored)
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let (version, finished, failed, dying, leaving, removed, counts): Stored =
            records::decode(value)?;
        Some(Self {
            version,
            finished: Ranges::from_steps(&finished)?,
            failed: failed.0.into_iter().collect(),
            dying: dying.0.into_iter().collect(),
            leaving: leaving.0.into_iter().collect(),
            removed: removed.0,
            counts,
        })
    }
}

/// The beginning of a text, of at most `size` bytes.
pub(crate) fn shortened(text: &str, size: usize) -> Text {
    let end = (0..=size.min(text.len())).rfind(|at| text.is_char_boundary(*at));
    text[..end.unwrap_or(0)].into()
}
