//! [`Redaction`]: takes the erased values out of a backup's events while they are restored.
//!
//! The nodes are not given the erasures. They would keep them for good, once more for every restore.

use starling_core::keyspaces::KeyspaceSpec;
use starling_event::{Erasure, KeyspaceId, LogId, Partitioning};
use starling_storage::Redactor;
use starling_wire::Row;

use super::batches::{event_of, row_of};
use super::manifest::Keyspace;

/// The erasures that apply to one keyspace of a backup.
pub(super) struct Redaction {
    redactor: Redactor,
    keyspace: KeyspaceId,
    /// The generated keys of records name their partitions of the ring. `None` if the keyspace does
    /// not fit this cluster's ring, which the restore then reports.
    partitioning: Option<Partitioning>,
}

impl Redaction {
    /// `ring` is the cluster's number of partitions.
    pub(super) fn new(keyspace: &Keyspace, erasures: &[Erasure], ring: u32) -> Self {
        let id = KeyspaceId(keyspace.id.0);
        let spec = KeyspaceSpec::decode(&keyspace.settings.0).into_iter().next();
        let fitting = spec.filter(|(spec, _)| spec.log_count() <= ring);
        let partitioning = fitting.map(|(spec, _)| spec.partitioning(ring));
        Self { redactor: Redactor::new(id, erasures), keyspace: id, partitioning }
    }

    /// An event of this partition of the keyspace, without erased values.
    pub(super) fn apply(&self, partition: u32, row: Row) -> Row {
        let partition = self.partitioning.map_or(0, |it| it.ring_partition(partition));
        let mut event = event_of(LogId { keyspace: self.keyspace, partition }, row);
        self.redactor.redact(&mut event);
        row_of(event)
    }
}
