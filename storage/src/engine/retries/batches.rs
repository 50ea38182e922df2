//! Tracks producers' batches: whether a batch is new at this replica, which entries it adds to the
//! key index, and the last sequence number of its producer.
//!
//! A batch exists only once a cut has decided it. The batch itself is stored in the change log,
//! never in a memtable or table. Its records are indexed only in the tree, and never wait for a
//! cut.
//!
//! Invariants:
//!
//! - A producer's last sequence number follows from the traces of its batches. The cache only saves
//!   the search, and a producer enters it only with a number that its next batch has confirmed.

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_event::{Event, LogId};

use super::Search;
use super::files::Depth;
use super::trace::Wanted;
use crate::batch::{self, SEQUENCES};
use crate::cut_rules::{EarlierBatch, LastRecord};
use crate::engine::Storage;
use crate::tree::TreeView;
use crate::{Error, Outcome, Previous, RequestId};

/// Maximum number of producers whose last batch is cached.
const PRODUCERS_MAX: usize = if cfg!(test) { 2 } else { 16 << 10 };

/// What storage keeps in memory about batches.
pub(in crate::engine) struct Batches {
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

    pub(in crate::engine) fn note_copied(&mut self, record: Stamp) {
        self.copied = self.copied.max(record);
    }

    /// Whether the tree may already hold records of a batch that is new at this replica.
    pub(in crate::engine) fn may_have_records(&self, batch: &Event) -> bool {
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
pub(in crate::engine) fn new_entries(view: &TreeView, batch: &Event, may_have: bool) -> Vec<Event> {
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
    pub(in crate::engine) fn evaluate_log_only(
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
            Outcome::Applied { sequence, newest: true, previous: Previous::Absent }
        })
    }

    /// Whether this replica's log has passed the batch, and so either has it or has dropped it.
    /// Always true for a hole, which stands for records that were removed.
    pub(in crate::engine) fn is_passed(&self, batch: &Event) -> bool {
        batch.is_hole() || batch.stamp <= self.logs.position(batch.log()).up_to
    }

    /// The last record that the batch's producer has in the log. This replica must have all earlier
    /// cuts. If the batch is not the producer's next one, the result may be an earlier record, which
    /// shows that just as well.
    pub(in crate::engine) fn last_batch(
        &mut self,
        batch: &Event,
    ) -> Result<Option<LastRecord>, Error> {
        let id = (batch.log(), batch.request.client);
        if let Some(last) = self.retries.batches.last.get(&id) {
            return Ok(Some(*last));
        }
        // The search by producer reads only the batches that were applied last. A replica that is
        // behind may apply a newly decided batch before all those that it has missed, so the two
        // batches that decide about this one are looked up by their requests.
        let client = batch.request.client;
        let sequence = (batch::first_sequence(batch) + SEQUENCES - 1) % SEQUENCES;
        let newest = self.find_batch(batch, Wanted::Producer(client))?;
        let previous = self.find_batch(batch, Wanted::Request(RequestId { client, sequence }))?;
        let Some(found) = newest.max(previous).max(self.earlier_batch(batch)?) else {
            return Ok(None);
        };
        let last = (found.stamp, found.request.sequence);
        if found.request.sequence == sequence {
            let cached = &mut self.retries.batches.last;
            if PRODUCERS_MAX <= cached.len() {
                cached.pop_first();
            }
            cached.insert(id, last);
        }
        Ok(Some(last))
    }

    /// The newest batch in the log with the request of this one.
    pub(in crate::engine) fn earlier_batch(
        &self,
        batch: &Event,
    ) -> Result<Option<EarlierBatch>, Error> {
        self.find_batch(batch, Wanted::Request(batch.request))
    }

    /// Finds the newest of the wanted batches in the same log as `like`.
    fn find_batch(&self, like: &Event, wanted: Wanted) -> Result<Option<EarlierBatch>, Error> {
        let log = like.log();
        let first = self.first_change(log);
        let search = Search::new(wanted, Some(like.stamp), first, Depth::All);
        let traces = self.retries.find(&self.changes, search)?;
        let batches = traces.iter().filter_map(|it| {
            Some(EarlierBatch { stamp: it.stamp, request: it.request, span: it.span_in(log)? })
        });
        Ok(batches.max())
    }
}
