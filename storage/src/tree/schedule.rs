//! The schedule: an entry for each value that expires or is due later, in the order of their times.
//!
//! The entries of a log are [marks] in a partition of their own, so no read of the log's
//! keys passes them, and replicas do not compare them. See `FORMAT.md`, "Expiry".
//!
//! Invariants:
//!
//! - An entry is in the same memtable as its value, so it lasts as that does.
//! - Merges drop the entries before a log's place in the [`Sweep`]. That is never past one whose
//!   value is still the newest version of its key.

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};

use super::view::{TreeView, no_internal_key};
use super::{internal_key, marks};
use crate::expiry::{Slot, Sweep};
use crate::{Action, Error, Event, EventRef, LogId, RequestId};

/// Set in the partition of entries. No ring has that many.
const PARTITION_BIT: u32 = 1 << 31;

/// The stamp of all entries.
const STAMP: Stamp = Stamp::new(marks::HORIZON_GREATEST.time, NodeId(0));

impl Slot {
    /// That of a value that expires or is due later. It has the earlier of the two times: a value
    /// that falls due is put again, and the new put gets a slot for its expiry.
    pub(crate) fn of(value: &EventRef<'_>) -> Option<Self> {
        let due_ms = value.due_ms().filter(|_| !mutation::is(Mutation::DueUnscheduled));
        let deadline_ms = value.deadline_ms().into_iter().chain(due_ms).min()?;
        Some(Self { deadline_ms, stamp: value.stamp })
    }

    fn key(self) -> Vec<u8> {
        [&self.deadline_ms.to_be_bytes()[..], &self.stamp.to_bytes()].concat()
    }

    fn of_entry(internal: &[u8]) -> Option<Self> {
        let key = internal_key::decode(internal)?.key;
        let (deadline, stamp) = key.split_first_chunk()?;
        let stamp = Stamp::from_bytes(stamp.try_into().ok()?)?;
        Some(Self { deadline_ms: u64::from_be_bytes(*deadline), stamp })
    }

    /// The entry of the value in this slot, in the form of an event.
    pub(crate) fn entry(self, value: &EventRef<'_>) -> Event {
        Event {
            partition: value.partition | PARTITION_BIT,
            keyspace: value.keyspace,
            key: self.key().into(),
            stamp: STAMP,
            request: RequestId::default(),
            repeated: false,
            action: Action::Put,
            attributes: Bytes::new(),
            payload: Bytes::copy_from_slice(value.key),
        }
    }
}

/// Whether a partition has entries, not events.
pub(crate) fn is_schedule(partition: u32) -> bool {
    partition & PARTITION_BIT != 0
}

/// The log that a log of the tree belongs to: itself, or the one whose schedule it is.
pub(crate) fn owner(log: LogId) -> LogId {
    LogId { partition: log.partition & !PARTITION_BIT, ..log }
}

/// Whether the entry with this internal key is of no more use.
pub(super) fn is_swept(sweep: &Sweep, internal: &[u8]) -> bool {
    let next = internal_key::log_of(internal).and_then(|log| sweep.get(&owner(log)));
    next.is_none_or(|next| Slot::of_entry(internal).is_some_and(|slot| slot < *next))
}

impl TreeView {
    /// Visits the entries of a log from a slot on, each with the key of its value, until `visit` returns
    /// `false`.
    ///
    /// # Errors
    /// As [`Self::get`], or that of `visit`.
    pub(crate) fn visit_schedule(
        &self,
        log: LogId,
        from: Slot,
        mut visit: impl FnMut(Slot, &[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let entries = LogId { partition: log.partition | PARTITION_BIT, ..log };
        let mut cursor = self.cursor(entries.partition)?;
        cursor.seek(&internal_key::prefix(entries.partition, log.keyspace, &from.key()))?;
        while cursor.key().and_then(internal_key::log_of) == Some(entries) {
            cursor.arrive()?;
            let slot = cursor.key().and_then(Slot::of_entry).ok_or_else(no_internal_key)?;
            if !visit(slot, cursor.borrowed()?.body)? {
                break;
            }
            cursor.advance()?;
        }
        Ok(())
    }
}
