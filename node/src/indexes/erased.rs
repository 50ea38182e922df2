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

use starling_client::{ClientError, ErrorCode, Version};
use starling_core::{Instant, Keyspace};
use starling_wire::{EraseRequest, Request};

use super::layout::Unerased;
use super::writer::Writer;
use super::{Index, Service, refused};

/// How long the client of an erasure has to erase the entries, in milliseconds.
const PATIENCE_MS: u64 = 10_000;
const TIMEOUT_MS: u32 = 5000;

/// See the module documentation.
pub(super) struct ErasedEntries {
    /// The keyspace that stores the index.
    entries: Arc<Keyspace>,
    /// When to check on the deleted entries, if there are any.
    due: Instant,
}

impl ErasedEntries {
    pub(super) fn new(index: &Index, writer: &mut Writer) -> Result<Self, ClientError> {
        let entries = index.handle.snapshot().keyspaces.get(index.entries.name()).cloned();
        let entries =
            entries.ok_or_else(|| refused(ErrorCode::KeyspaceDropped, "the index was dropped"))?;
        let now = index.handle.mono();
        let mut erased = Self { entries, due: now.plus_ms(PATIENCE_MS) };
        erased.note_stored(now, writer);
        Ok(erased)
    }

    /// The next commit has a change with this version.
    pub(super) fn note(&self, version: &Version, writer: &mut Writer) {
        // An index that is younger than an erasure has never had the erased values.
        if version.is_erased() && self.entries.created < version.stamp {
            writer.state.unerased = Some(Unerased::ThisAppend);
        }
    }

    /// The writer's state is the stored one.
    pub(super) fn note_stored(&mut self, now: Instant, writer: &mut Writer) {
        if writer.state.unerased == Some(Unerased::ThisAppend) {
            writer.state.unerased = writer.version.map(|it| Unerased::Time(it.time.packed()));
            self.due = now.plus_ms(PATIENCE_MS);
        }
    }

    /// Erases the deleted entries if that is due. Returns whether the writer's state has changed.
    /// After a failure it tries again later, so that the index goes on following its keyspace.
    pub(super) async fn erase_if_due(&mut self, service: &Service, writer: &mut Writer) -> bool {
        let handle = &service.context.handle;
        let Some(Unerased::Time(deleted)) = writer.state.unerased else { return false };
        if handle.mono() < self.due {
            return false;
        }
        let erased_before = handle.obsolete_before(self.entries.id).await;
        let is_erased = erased_before.is_some_and(|before| deleted <= before.time.packed())
            || erase_obsolete(service, &self.entries.settings.name).await.is_ok();
        self.due = handle.mono().plus_ms(PATIENCE_MS);
        writer.state.unerased.take_if(|_| is_erased).is_some()
    }
}

/// Erases all replaced and deleted entries in the keyspace of an index.
pub(super) async fn erase_obsolete(service: &Service, keyspace: &str) -> Result<(), ClientError> {
    let request = Request::Erase { keyspace: keyspace.into(), request: EraseRequest::Obsolete };
    service.ask(request, TIMEOUT_MS).await.map(drop)
}
