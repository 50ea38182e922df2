//! [`ErasedEntries`]: erases the index entries of erased keys, which contain the keys' values.
//!
//! The client of an erasure asks for that too, so that it can wait for the result. But the client may
//! die first. So an indexer that has deleted such entries checks a little later whether they were
//! erased, and otherwise erases them itself. It waits because every erasure is kept for good, and one
//! covers all partitions of the index.
//!
//! Invariant: the indexer's state records the duty in the append that deletes the entries, so the
//! next indexer of the partition takes it over.

use std::sync::Arc;

use starling_core::{Instant, Keyspace};
use starling_wire::{EraseRequest, ErrorCode, Request};

use crate::error::Error;
use crate::host::{Change, Host};
use crate::index::Index;
use crate::layout::Unerased;
use crate::writer::Writer;

/// How long the client of an erasure has to erase the entries, in milliseconds.
const DELAY_MS: u64 = 10_000;
const TIMEOUT_MS: u32 = 5000;

/// See the module documentation.
pub(crate) struct ErasedEntries {
    /// The keyspace that stores the index.
    entries: Arc<Keyspace>,
    /// When to check on the deleted entries, if there are any.
    due: Instant,
}

impl ErasedEntries {
    pub(crate) fn new(index: &Index, writer: &mut Writer) -> Result<Self, Error> {
        let entries = index.host.snapshot().keyspaces.get(&index.entries.name).cloned();
        let entries = entries
            .ok_or_else(|| Error::refused(ErrorCode::KeyspaceDropped, "the index was dropped"))?;
        let now = index.host.now();
        let mut erased = Self { entries, due: now.plus_ms(DELAY_MS) };
        erased.note_stored(now, writer);
        Ok(erased)
    }

    /// The next commit has this change.
    pub(crate) fn note(&self, change: &Change, writer: &mut Writer) {
        // An index that is younger than an erasure has never had the erased values.
        if change.is_erased && self.entries.created < change.stamp {
            writer.state.unerased = Some(Unerased::ThisAppend);
        }
    }

    /// The writer's state is the stored one.
    pub(crate) fn note_stored(&mut self, now: Instant, writer: &mut Writer) {
        if writer.state.unerased == Some(Unerased::ThisAppend) {
            writer.state.unerased = writer.version.map(|stamp| Unerased::Time(stamp.time.packed()));
            self.due = now.plus_ms(DELAY_MS);
        }
    }

    /// Erases the deleted entries if that is due. Returns whether the writer's state has changed.
    /// After a failure it tries again later, so that the index goes on following its keyspace.
    pub(crate) async fn erase_if_due(&mut self, host: &dyn Host, writer: &mut Writer) -> bool {
        let Some(Unerased::Time(deleted)) = writer.state.unerased else { return false };
        if host.now() < self.due {
            return false;
        }
        let erased_before = host.obsolete_before(self.entries.id).await;
        let is_erased = erased_before.is_some_and(|before| deleted <= before.time.packed())
            || erase_obsolete(host, &self.entries.settings.name).await.is_ok();
        self.due = host.now().plus_ms(DELAY_MS);
        writer.state.unerased.take_if(|_| is_erased).is_some()
    }
}

/// Erases all replaced and deleted entries in the keyspace of an index.
pub(crate) async fn erase_obsolete(host: &dyn Host, keyspace: &str) -> Result<(), Error> {
    let request = Request::Erase { keyspace: keyspace.into(), request: EraseRequest::Obsolete };
    host.request_here(request, TIMEOUT_MS).await.map(drop)
}
