//! [`ErasurePlan`]: what a client wants erased, and the deletes and erasures that carry that out.
//!
//! Erasing a key takes two steps. A *delete* goes through the log, so that consumers see it. An
//! *erasure* then tells every node to redact the key's events from before that delete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::batch::{KEYLESS_MARKER, RecordKeys};
use starling_storage::{Action, Erasure, Event, Expected, LogId, OrderedWrite, RequestId, Scope};
use starling_wire::{ERASE_BYTES_MAX, ERASE_KEYS_MAX, EraseRequest, Header};

use crate::base::error::Refusal;
use crate::base::quorum::{Count, Quorum};
use crate::keyspaces::{Keyspace, is_internal};
use crate::runtime::kernel::{Kernel, check_key};

/// A validated request to erase. See the module documentation.
#[derive(Debug)]
pub(super) struct ErasurePlan {
    keyspace: Arc<Keyspace>,
    header: Header,
    /// The keys that get a delete, by their ring partition. The partition is `None` in a topic,
    /// where a key may be in any partition.
    keys: BTreeMap<Option<u32>, BTreeSet<Bytes>>,
    /// The scopes that are erased without a delete, each with the stamp before which it is erased
    /// at most.
    others: Vec<(Scope, Stamp)>,
}

impl ErasurePlan {
    pub(super) fn check(
        kernel: &Kernel,
        header: &Header,
        name: &str,
        request: EraseRequest,
    ) -> Result<Self, Refusal> {
        let keyspace = match request {
            EraseRequest::Restored(_) => {
                kernel.keyspaces.restoring(name).cloned().ok_or(Refusal::NotImporting)?
            }
            _ => kernel.keyspace(name)?,
        };
        let mut plan =
            Self { keyspace, header: *header, keys: BTreeMap::new(), others: Vec::new() };
        match request {
            EraseRequest::Obsolete if plan.keyspace.is_index() => {
                plan.others.push((Scope::Obsolete, Stamp::MAX));
            }
            EraseRequest::Obsolete => {
                return Err(Refusal::OutOfBounds("the keyspace is not that of an index"));
            }
            _ if is_internal(name) => {
                return Err(Refusal::OutOfBounds(
                    "the keys of the cluster's own keyspaces cannot be erased",
                ));
            }
            EraseRequest::Keys(keys) => {
                plan.add_keys(kernel, keys.0.into_iter().map(|key| key.0).collect())?;
            }
            EraseRequest::Prefix { prefix, before } => {
                check_key(&prefix)?;
                let length = u16::try_from(prefix.len()).expect("it is no longer than a key");
                plan.others.push((Scope::Prefix(length, Scope::hash(&prefix)), before.0));
            }
            EraseRequest::Restored(bytes) => {
                let erasures = (bytes.len() <= ERASE_KEYS_MAX * Erasure::SIZE)
                    .then(|| Erasure::decode_all(&bytes));
                let erasures = erasures
                    .flatten()
                    .filter(|all| all.iter().all(|it| it.scope != Scope::Obsolete));
                let erasures = erasures.ok_or(Refusal::Malformed(
                    "a restore takes up to 1,024 erasures of keys at a time",
                ))?;
                plan.others.extend(erasures.iter().map(|it| (it.scope, it.before)));
            }
        }
        Ok(plan)
    }

    fn add_keys(&mut self, kernel: &Kernel, keys: Vec<Bytes>) -> Result<(), Refusal> {
        if ERASE_KEYS_MAX < keys.len() || ERASE_BYTES_MAX < keys.iter().map(Bytes::len).sum() {
            return Err(Refusal::OutOfBounds(
                "a request erases at most 1,024 keys, of 512 KiB together",
            ));
        }
        if !self.header.request.is_named() {
            return Err(Refusal::Malformed("an erasure needs a request id whose client is not 0"));
        }
        for key in keys {
            check_key(&key)?;
            if self.keyspace.is_topic()
                && (key == KEYLESS_MARKER || RecordKeys::is_of_keyspace(&key, self.keyspace.id))
            {
                // A record without a key needs no delete, because consumers know no key to delete.
                self.others.push((Scope::Key(Scope::hash(&key)), Stamp::MAX));
            } else {
                self.keys.entry(kernel.only_place(self.keyspace.id, &key)).or_default().insert(key);
            }
        }
        Ok(())
    }

    fn all_partitions(&self, kernel: &Kernel) -> Vec<u32> {
        let partitioning = kernel.cluster.partitioning(&self.keyspace);
        (0..partitioning.count()).map(|it| partitioning.ring_partition(it)).collect()
    }

    /// The ring partitions that get deletes.
    pub(super) fn partitions(&self, kernel: &Kernel) -> Vec<u32> {
        self.keys
            .keys()
            .copied()
            .collect::<Option<_>>()
            .unwrap_or_else(|| self.all_partitions(kernel))
    }

    /// Checks that the nodes for which `counts` holds form every relevant majority. Then each read
    /// at QUORUM, and each node that starts, hears from at least one of them.
    pub(super) fn check_majorities(
        &self,
        kernel: &Kernel,
        counts: impl Fn(NodeId) -> bool,
    ) -> Result<(), Refusal> {
        let has_only_keys = self.others.is_empty() && !self.keys.is_empty();
        let partitions =
            if has_only_keys { self.partitions(kernel) } else { self.all_partitions(kernel) };
        let homes = partitions.into_iter().filter_map(|partition| {
            kernel.homes_of(LogId { keyspace: self.keyspace.id, partition })
        });
        let mut quorums = homes.map(Quorum::majority).chain([kernel.cluster.admitters().clone()]);
        quorums.find(|it| !it.is_met(&counts)).map_or(Ok(()), |quorum| {
            let Count { nodes: reachable, needed } = quorum.count(&counts);
            Err(Refusal::Unavailable { reachable, needed, replicas: quorum.homes().replicas() })
        })
    }

    /// The deletes for one of [`Self::partitions`].
    pub(super) fn deletes(&self, partition: u32) -> OrderedWrite {
        let keys = self.keys.get(&None).unwrap_or_else(|| &self.keys[&Some(partition)]);
        // Each partition needs its own request ids: replicas treat events with the same request and
        // key as tries of one write, even in different partitions.
        let client = RequestId { client: self.header.request.hash(), sequence: partition.into() }
            .hash()
            .max(1);
        let delete = |(key, sequence): (&Bytes, u64)| {
            let mut event = Event {
                partition,
                keyspace: self.keyspace.id,
                key: key.clone(),
                stamp: Stamp::ZERO,
                request: RequestId { client, sequence },
                repeated: 0 < self.header.attempt,
                action: Action::Delete,
                attributes: Bytes::new(),
                payload: Bytes::new(),
            };
            event.redact();
            event
        };
        OrderedWrite::Records(
            keys.iter().zip(0..).map(delete).collect(),
            vec![Expected::Older; keys.len()],
        )
    }

    /// The erasures to send to all members. `began` is a stamp after all earlier writes, and
    /// `deleted` has the first stamp of the deletes in each partition.
    pub(super) fn erasures(
        &self,
        kernel: &Kernel,
        began: Stamp,
        deleted: &BTreeMap<u32, Stamp>,
    ) -> Vec<Erasure> {
        let keyspace = self.keyspace.id;
        let name = Erasure::hash_name(&self.keyspace.settings.name);
        let erasure =
            |partition, scope, before| Erasure { keyspace, name, partition, scope, before };
        let mut erasures: Vec<_> = self
            .others
            .iter()
            .map(|&(scope, before)| erasure(None, scope, before.min(began)))
            .collect();
        for (&partition, keys) in &self.keys {
            let before = partition
                .map_or_else(|| deleted.values().min(), |it| deleted.get(&it))
                .expect("all are deleted");
            erasures.extend(
                keys.iter().map(|key| erasure(partition, Scope::Key(Scope::hash(key)), *before)),
            );
        }
        // Also erase in dropped and restoring keyspaces of the same name, because an undrop or a
        // restore may put one of them in this keyspace's place.
        let hidden = kernel
            .keyspaces
            .stored()
            .filter(|it| it.settings.name == self.keyspace.settings.name && it.id != keyspace);
        let own = erasures.clone();
        for other in hidden.filter(|_| self.keyspace.is_live()) {
            erasures.extend(own.iter().map(|it| Erasure {
                keyspace: other.id,
                partition: None,
                ..*it
            }));
        }
        erasures
    }
}
