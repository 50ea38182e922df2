//! Producers' batches: whether one is new here, what it adds to the key index, and whether it is its
//! producer's next one.
//!
//! A batch exists only once a cut has decided it, and is in no memtable or table: the change log
//! alone knows it. Its records are in the tree alone, and never wait for a cut.
//!
//! Invariants:
//!
//! - How far a producer has come follows from the change log, which has the batches of a log in order:
//!   no hint brings one. Memory only spares the search.

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_clock::mutation::{self, Mutation};
use starling_event::{Event, LogId, sibling};

use super::Storage;
use crate::batch::{self, Head, SEQUENCES, first_sequence};
use crate::disk::Disk;
use crate::tree::TreeView;
use crate::{ConditionOutcome, ConditionalWrite, Error, Expected, Outcome};

/// Producers whose last batches are remembered.
const PRODUCERS_MAX: usize = if cfg!(test) { 2 } else { 16 << 10 };
/// A producer without a batch for this long may begin at any number, in milliseconds.
const RECENT_MS: u64 = 600_000;

/// The stamp and the number of a producer's last record.
type Last = (Stamp, u64);

/// What storage remembers of batches.
pub(super) struct Batches {
    /// By log and client.
    last: BTreeMap<(LogId, u64), Last>,
    /// No record with a greater stamp has come before its batch, as a copy.
    copied: Stamp,
}

impl Batches {
    /// No event here is stamped after `greatest`.
    pub(super) fn new(greatest: Stamp) -> Self {
        Self { last: BTreeMap::new(), copied: greatest }
    }

    pub(super) fn note_copied(&mut self, record: Stamp) {
        self.copied = self.copied.max(record);
    }

    /// Whether the tree may have records of a batch that is new here.
    pub(super) fn may_have_records(&self, batch: &Event) -> bool {
        batch.first_stamp() <= self.copied
    }

    pub(super) fn note_applied(&mut self, batch: &Event) {
        // Only a search adds a producer: this batch may be an old one, from another replica's log.
        if let Some(known) = self.last.get_mut(&(batch.log(), batch.request.client)) {
            *known = (batch.stamp, batch.request.sequence).max(*known);
        }
    }
}

fn is_numbered(batch: &Event) -> bool {
    Head::of(&batch.payload).is_ok_and(|head| head.is_numbered())
}

/// The entries of a batch or an expiry in the key index, without those that the tree has if it `may_have` any.
pub(super) fn new_entries<D: Disk>(
    view: &TreeView<D>,
    batch: &Event,
    may_have: bool,
) -> Vec<Event> {
    let mut entries = batch::index_entries(batch);
    if may_have {
        // If a table is damaged, twice is better than never.
        entries.retain(|entry| !view.contains(entry.partition, entry.id()).unwrap_or(false));
    }
    entries
}

impl<D: Disk> Storage<D> {
    /// The outcome of a batch or an expiry that no earlier write of its commit has, and that would be change
    /// `sequence`.
    pub(super) fn judge_log_only(
        &self,
        batch: &Event,
        floor: Stamp,
        sequence: u64,
    ) -> Result<Outcome, Error> {
        Ok(if self.is_passed(batch) || self.published(batch)?.is_some() {
            Outcome::Duplicate
        } else if batch.stamp <= floor {
            Outcome::BelowFloor { floor }
        } else {
            Outcome::Applied { sequence, newest: true, previous: None }
        })
    }

    /// Whether the log here has gone beyond a batch, and so has it or has dropped it. A hole counts.
    pub(super) fn is_passed(&self, batch: &Event) -> bool {
        batch.is_hole() || batch.stamp <= self.logs.position(batch.log()).up_to
    }

    /// Whether the batches of a write may enter a cut that has the events `taken` so far.
    pub(super) fn judge_batches(
        &mut self,
        write: &ConditionalWrite,
        taken: &[Event],
    ) -> Result<ConditionOutcome, Error> {
        for (at, batch) in write.events.iter().enumerate() {
            let is_own = |it: &&Event| it.request.client == batch.request.client && it.is_batch();
            let mut in_cut = taken.iter().chain(&write.events[..at]).filter(is_own);
            let (first, is_numbered) = (first_sequence(batch), is_numbered(batch));
            let last = match in_cut.clone().next_back() {
                Some(last) => Some((last.stamp, last.request.sequence)),
                None if is_numbered => self.last_batch(batch)?,
                None => None,
            };
            if last.is_some_and(|(_, last)| (last + 1) % SEQUENCES == first) {
                continue;
            }
            let before = match in_cut.find(|it| it.request == batch.request) {
                None => {
                    self.find_batch(batch, batch.request.hash(), |it| it.request == batch.request)?
                }
                found => found.cloned(),
            };
            if let Some(before) = before.filter(|_| !mutation::is(Mutation::BatchAgain)) {
                let stamp = sibling(before.stamp, 1 - i64::from(batch.span()));
                let is_same = write.events.len() == 1 && before.span() == batch.span();
                let repeated = ConditionOutcome::Repeated { stamp, offset: None, revision: None };
                return Ok(if is_same { repeated } else { ConditionOutcome::Conflict(None) });
            }
            // Later batches may have been in a gap.
            let gap_end = self.logs.gap_end(batch.log());
            let since_ms = batch.stamp.time.physical_ms().saturating_sub(RECENT_MS);
            let is_known = last
                .is_some_and(|(stamp, _)| since_ms <= stamp.time.physical_ms() && gap_end < stamp);
            let may_begin =
                first == 0 || write.expected[at] == Expected::Sequence { may_begin: true };
            let is_mutated =
                mutation::is(Mutation::BatchAfterGap) || mutation::is(Mutation::BatchAgain);
            if (is_known || !may_begin) && !is_mutated {
                return Ok(ConditionOutcome::Conflict(None));
            }
        }
        Ok(ConditionOutcome::Taken)
    }

    /// The last record that the producer of a batch has in the log. This replica has all earlier cuts.
    fn last_batch(&mut self, batch: &Event) -> Result<Option<Last>, Error> {
        let id = (batch.log(), batch.request.client);
        if let Some(last) = self.batches.last.get(&id) {
            return Ok(Some(*last));
        }
        let hash = crate::changes::producer_hash(batch.request.client);
        let found = self.find_batch(batch, hash, |it| it.request.client == batch.request.client)?;
        let last = found.map(|it| (it.stamp, it.request.sequence));
        if PRODUCERS_MAX <= self.batches.last.len() {
            self.batches.last.pop_first();
        }
        self.batches.last.extend(last.map(|last| (id, last)));
        Ok(last)
    }

    /// The newest batch in the log of `like` that the change log finds by this hash.
    fn find_batch(
        &mut self,
        like: &Event,
        hash: u64,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Result<Option<Event>, Error> {
        let (first, is_wanted) = (self.first_change(like.log()), |it: &Event| {
            it.log() == like.log() && it.is_batch() && is_wanted(it)
        });
        let candidates = self.changes.candidates_of(hash, Some(like.stamp))?;
        if candidates.iter().any(|sequence| self.change_range().1 <= *sequence) {
            // Changes are readable once they are on disk.
            self.sync()?;
        }
        self.changes.newest_among(candidates, first, is_wanted)
    }
}
