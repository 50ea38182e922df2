//! Tracks producers' batches: whether a batch is new at this replica, which entries it adds to the
//! key index, and the last sequence number of its producer.
//!
//! A batch exists only once a cut has decided it. The batch itself is stored in the change log,
//! never in a memtable or table. Its records are indexed only in the tree, and never wait for a
//! cut.
//!
//! Invariants:
//!
//! - A producer's last sequence number follows from the change log. That has the batches of each
//!   log in order, because hints never carry batches. The cache in memory only saves the search.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use starling_clock::Stamp;
use starling_event::{Event, LogId, RequestId};

use super::Storage;
use crate::batch;
use crate::cut_rules::{EarlierBatch, LastRecord};
use crate::tree::TreeView;
use crate::{Error, Outcome};

/// Maximum number of producers whose last batch is cached.
const PRODUCERS_MAX: usize = if cfg!(test) { 2 } else { 16 << 10 };

/// What storage keeps in memory about batches.
pub(super) struct Batches {
    /// The last record of each producer, by log and client id.
    last: BTreeMap<(LogId, u64), LastRecord>,
    /// An upper bound on the stamps of records that were copied here ahead of their batch.
    copied: Stamp,
}

impl Batches {
    /// `greatest` is an upper bound on the stamps of all stored events.
    pub(super) fn new(greatest: Stamp) -> Self {
        Self { last: BTreeMap::new(), copied: greatest }
    }

    pub(super) fn note_copied(&mut self, record: Stamp) {
        self.copied = self.copied.max(record);
    }

    /// Whether the tree may already hold records of a batch that is new at this replica.
    pub(super) fn may_have_records(&self, batch: &Event) -> bool {
        batch.first_stamp() <= self.copied
    }

    pub(super) fn note_applied(&mut self, batch: &Event) {
        // Only update producers that are cached: this may be an old batch from another replica's
        // log, so only a search can tell that it is the last.
        if let Some(known) = self.last.get_mut(&(batch.log(), batch.request.client)) {
            *known = (batch.stamp, batch.request.sequence).max(*known);
        }
    }
}

/// The entries that a batch or an expiry adds to the key index. If `may_have` is set, leaves out
/// the entries that the tree already has.
pub(super) fn new_entries(view: &TreeView, batch: &Event, may_have: bool) -> Vec<Event> {
    let mut entries = batch::index_entries(batch);
    if may_have {
        // If a damaged table prevents the lookup, keep the entry: a duplicate is better than a
        // loss.
        entries.retain(|entry| !view.contains(entry.partition, entry.id()).unwrap_or(false));
    }
    entries
}

impl Storage {
    /// Decides the outcome of a batch or an expiry that is not already in the same commit. If
    /// applied, it becomes change number `sequence`.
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

    /// Whether this replica's log has passed the batch, and so either has it or has dropped it.
    /// Always true for a hole, which stands for records that were removed.
    pub(super) fn is_passed(&self, batch: &Event) -> bool {
        batch.is_hole() || batch.stamp <= self.logs.position(batch.log()).up_to
    }

    /// The last record that the batch's producer has in the log. This replica must have all earlier
    /// cuts.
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

    /// Finds the newest batch that one of `requests` wrote to the same log as `like`. `hash` is the
    /// key under which the change log's index lists those batches.
    pub(super) fn find_batch(
        &mut self,
        like: &Event,
        hash: u64,
        requests: &RangeInclusive<RequestId>,
    ) -> Result<Option<EarlierBatch>, Error> {
        let first = self.first_change(like.log());
        let is_wanted =
            |it: &Event| it.log() == like.log() && it.is_batch() && requests.contains(&it.request);
        let candidates = self.changes.candidates_of(hash, Some(like.stamp))?;
        if candidates.iter().any(|sequence| self.change_range().1 <= *sequence) {
            // A change becomes readable only after a sync.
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
