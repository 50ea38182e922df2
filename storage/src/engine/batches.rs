//! Producers' batches: whether one is new here, what it adds to the key index, and how far its
//! producer has come.
//!
//! A batch exists only once a cut has decided it, and is in no memtable or table: the change log
//! alone knows it. Its records are in the tree alone, and never wait for a cut.
//!
//! Invariants:
//!
//! - How far a producer has come follows from the change log, which has the batches of a log in order:
//!   no hint brings one. Memory only spares the search.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use starling_clock::Stamp;
use starling_event::{Event, LogId, RequestId};

use super::Storage;
use crate::batch;
use crate::cut_rules::{EarlierBatch, LastRecord};
use crate::tree::TreeView;
use crate::{Error, Outcome};

/// Producers whose last batches are remembered.
const PRODUCERS_MAX: usize = if cfg!(test) { 2 } else { 16 << 10 };

/// What storage remembers of batches.
pub(super) struct Batches {
    /// By log and client.
    last: BTreeMap<(LogId, u64), LastRecord>,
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

/// The entries of a batch or an expiry in the key index, without those that the tree has if it `may_have` any.
pub(super) fn new_entries(view: &TreeView, batch: &Event, may_have: bool) -> Vec<Event> {
    let mut entries = batch::index_entries(batch);
    if may_have {
        // If a table is damaged, twice is better than never.
        entries.retain(|entry| !view.contains(entry.partition, entry.id()).unwrap_or(false));
    }
    entries
}

impl Storage {
    /// The outcome of a batch or an expiry that no earlier write of its commit has, and that would be change
    /// `sequence`.
    pub(super) fn evaluate_log_only(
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

    /// The last record that the producer of a batch has in the log. This replica has all earlier cuts.
    pub(super) fn last_batch(&mut self, batch: &Event) -> Result<Option<LastRecord>, Error> {
        let id = (batch.log(), batch.request.client);
        if let Some(last) = self.batches.last.get(&id) {
            return Ok(Some(*last));
        }
        let hash = crate::changes::producer_hash(batch.request.client);
        let with = |sequence| RequestId { sequence, ..batch.request };
        let found = self.find_batch(batch, hash, &(with(0)..=with(u64::MAX)))?;
        let last = found.map(|it| (it.stamp, it.request.sequence));
        if PRODUCERS_MAX <= self.batches.last.len() {
            self.batches.last.pop_first();
        }
        self.batches.last.extend(last.map(|last| (id, last)));
        Ok(last)
    }

    /// The newest batch of these requests in the log of `like`. The change log finds them by `hash`.
    pub(super) fn find_batch(
        &mut self,
        like: &Event,
        hash: u64,
        requests: &RangeInclusive<RequestId>,
    ) -> Result<Option<EarlierBatch>, Error> {
        let (first, is_wanted) = (self.first_change(like.log()), |it: &Event| {
            it.log() == like.log() && it.is_batch() && requests.contains(&it.request)
        });
        let candidates = self.changes.candidates_of(hash, Some(like.stamp))?;
        if candidates.iter().any(|sequence| self.change_range().1 <= *sequence) {
            // Changes are readable once they are on disk.
            self.sync()?;
        }
        if let Some(found) = self.changes.newest_among(candidates, first, is_wanted)? {
            return Ok(Some(EarlierBatch::from(&found)));
        }
        let mut newest = None;
        self.changes.request_ids.visit(requests, |it| {
            let span = it.span_in(like.log()).filter(|_| first <= it.change);
            newest = newest.max(span.map(|span| EarlierBatch {
                stamp: it.stamp,
                request: it.request,
                span,
            }));
        })?;
        Ok(newest)
    }
}
