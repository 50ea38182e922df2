//! [`ErasurePlan`]: what a client wants erased, and the deletes and erasures that carry that out.
//!
//! Erasing a key takes two steps. A *delete* goes through the log, so that consumers see it. An
//! *erasure* then tells every node to redact the key's events from before that delete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::batch::{KEYLESS_MARKER, RecordKeys};
use starling_storage::{
    Action, Erasure, Event, Expected, KeyspaceId, LogId, OrderedWrite, Phase, RequestId, Scope,
    TransactionWrite,
};
use starling_wire::{ERASE_BYTES_MAX, ERASE_KEYS_MAX, EraseRequest, Header};

use super::keys::{Key, Keys};
use crate::base::error::Refusal;
use crate::base::quorum::{Count, Quorum};
use crate::keyspaces::{Keyspace, is_internal};
use crate::runtime::kernel::{Kernel, check_key};

/// A validated request to erase. See the module documentation.
#[derive(Debug)]
pub(super) struct ErasurePlan {
    keyspace: Arc<Keyspace>,
    header: Header,
    /// The keys that get a delete.
    pub(super) keys: Keys,
    /// The client wants to know how many of its keys existed.
    pub(super) is_counted: bool,
    /// The scopes that are erased without a delete, each with the stamp before which it is erased
    /// at most.
    others: Vec<(Scope, Stamp)>,
    /// The ring partitions in which an erasure of a prefix first waits for the locks that it would
    /// erase. Without its lock, a transaction would happen in part.
    unsettled: Vec<u32>,
}

impl ErasurePlan {
    pub(super) fn check(
        kernel: &Kernel,
        header: &Header,
        name: &str,
        request: EraseRequest,
    ) -> Result<Self, Refusal> {
        let keyspace = match request {
            EraseRequest::Restored(_) | EraseRequest::Inherit { .. } => {
                kernel.keyspaces.restoring(name).cloned().ok_or(Refusal::NotImporting)?
            }
            _ => kernel.keyspace(name).or_else(|refusal| {
                // Its values could come back with it.
                let dropped = kernel.keyspaces.last_dropped(name).cloned();
                dropped.filter(|_| kernel.knows_all_keyspaces()).ok_or(refusal)
            })?,
        };
        if keyspace.is_live() {
            kernel.keyspaces.check_writable(&keyspace)?;
        }
        let is_prefix = matches!(request, EraseRequest::Prefix { .. });
        let is_counted = matches!(request, EraseRequest::CountedKeys(_));
        let mut keys = BTreeSet::new();
        let mut others = Vec::new();
        match request {
            EraseRequest::Obsolete if keyspace.is_index() => {
                others.push((Scope::Obsolete, Stamp::MAX));
            }
            EraseRequest::Obsolete => {
                return Err(Refusal::OutOfBounds("the keyspace is not that of an index"));
            }
            _ if is_internal(name) => {
                return Err(Refusal::OutOfBounds(
                    "the keys of the cluster's own keyspaces cannot be erased",
                ));
            }
            EraseRequest::Keys(named) | EraseRequest::CountedKeys(named) => {
                keys = checked_keys(header, named.0.into_iter().map(|key| key.0).collect())?;
                // A record without a key needs no delete, because consumers know no key to delete.
                let keyless = keys.extract_if(.., |key| is_generated(&keyspace, key));
                others.extend(keyless.map(|key| (Scope::Key(Scope::hash(&key)), Stamp::MAX)));
            }
            EraseRequest::Prefix { prefix, before } => {
                check_key(&prefix)?;
                let length = u16::try_from(prefix.len()).expect("it is no longer than a key");
                others.push((Scope::Prefix(length, Scope::hash(&prefix)), before.0));
            }
            EraseRequest::Restored(bytes) => others = restored(&bytes)?,
            EraseRequest::Inherit { donor, until } => {
                // `Kernel::require` would make the client wait for the format, but it can send copies.
                if !kernel.features().has_inherited_erasures() {
                    return Err(Refusal::OutOfBounds(
                        "erasures cannot be inherited in the cluster's data format",
                    ));
                }
                others.push((Scope::Inherited(KeyspaceId(donor)), until.0));
            }
        }
        let partitions = all_partitions(kernel, &keyspace);
        let mut keys = Keys::new(kernel, &keyspace, header.request, keys, &partitions, is_counted);
        keys.existed.take_if(|_| !others.is_empty());
        let may_have_locks = keyspace.settings.is_ordered()
            && !keyspace.is_topic()
            && !keyspace.is_importing()
            && kernel.features().has_lock_holders();
        let unsettled = if is_prefix && may_have_locks { partitions } else { Vec::new() };
        Ok(Self { keyspace, header: *header, keys, is_counted, others, unsettled })
    }

    pub(super) fn keyspace(&self) -> KeyspaceId {
        self.keyspace.id
    }

    /// The ring partitions that get an ordered write, once the keys are searched.
    pub(super) fn partitions(&self) -> Vec<u32> {
        if !self.unsettled.is_empty() {
            return self.unsettled.clone();
        }
        let all = self.keys.all.values().flat_map(|key| &key.partitions).copied();
        all.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Checks that the nodes for which `counts` holds form every relevant majority. Then each read
    /// at QUORUM, and each node that starts, hears from at least one of them.
    pub(super) fn check_majorities(
        &self,
        kernel: &Kernel,
        counts: impl Fn(NodeId) -> bool,
    ) -> Result<(), Refusal> {
        let is_anywhere =
            self.keyspace.is_topic() || !self.others.is_empty() || self.keys.all.is_empty();
        let partitions =
            if is_anywhere { all_partitions(kernel, &self.keyspace) } else { self.partitions() };
        let homes = partitions.into_iter().filter_map(|partition| {
            kernel.homes_of(LogId { keyspace: self.keyspace.id, partition })
        });
        let mut quorums = homes.map(Quorum::majority).chain([kernel.cluster.admitters().clone()]);
        quorums.find(|it| !it.is_met(&counts)).map_or(Ok(()), |quorum| {
            let Count { nodes: reachable, needed } = quorum.count(&counts);
            Err(Refusal::Unavailable { reachable, needed, replicas: quorum.homes().replicas() })
        })
    }

    /// The write for one of [`Self::partitions`]. `began` is a stamp after all earlier writes.
    pub(super) fn write(&self, partition: u32, began: Stamp) -> OrderedWrite {
        if self.unsettled.is_empty() {
            return self.deletes(partition);
        }
        let log = LogId { keyspace: self.keyspace.id, partition };
        let settle = TransactionWrite::new(log, RequestId::default(), Phase::Settle(None, began));
        OrderedWrite::Transaction(Box::new(settle))
    }

    fn deletes(&self, partition: u32) -> OrderedWrite {
        let keys = self.keys.all.iter().filter(|(_, key)| key.partitions.contains(&partition));
        let delete = |(name, key): (&Bytes, &Key)| {
            let mut event = Event {
                partition,
                keyspace: self.keyspace.id,
                key: name.clone(),
                stamp: Stamp::ZERO,
                request: self.keys.id_of_delete(key, partition),
                repeated: self.header.attempt > 0,
                action: Action::Delete,
                attributes: Bytes::new(),
                payload: Bytes::new(),
            };
            event.redact();
            event
        };
        let deletes: Vec<Event> = keys.map(delete).collect();
        let expected = vec![Expected::Older; deletes.len()];
        OrderedWrite::Erasures(deletes, expected)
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
        for (name, key) in &self.keys.all {
            let before = key.partitions.iter().map(|partition| deleted[partition]).min();
            let scope = Scope::Key(Scope::hash(name));
            erasures.push(erasure(
                kernel.only_place(keyspace, name),
                scope,
                before.unwrap_or(began),
            ));
        }
        // Also erase in dropped and restoring keyspaces of the same name, because an undrop or a
        // restore may put one of them in this keyspace's place.
        let hidden = kernel
            .keyspaces
            .stored()
            .filter(|it| it.settings.name == self.keyspace.settings.name && it.id != keyspace);
        let own = erasures.clone();
        for other in hidden.filter(|_| !self.keyspace.is_restoring()) {
            erasures.extend(own.iter().map(|it| Erasure {
                keyspace: other.id,
                partition: None,
                ..*it
            }));
        }
        erasures
    }
}

fn checked_keys(header: &Header, keys: Vec<Bytes>) -> Result<BTreeSet<Bytes>, Refusal> {
    if ERASE_KEYS_MAX < keys.len() || ERASE_BYTES_MAX < keys.iter().map(Bytes::len).sum() {
        return Err(Refusal::OutOfBounds(
            "a request erases at most 1,024 keys, of 512 KiB together",
        ));
    }
    if !header.request.is_named() {
        return Err(Refusal::Malformed("an erasure needs a request id whose client is not 0"));
    }
    keys.iter().try_for_each(check_key)?;
    Ok(keys.into_iter().collect())
}

/// The scopes and stamps of the erasures that a restore has sent.
fn restored(bytes: &[u8]) -> Result<Vec<(Scope, Stamp)>, Refusal> {
    let erasures = (bytes.len() <= ERASE_KEYS_MAX * Erasure::SIZE)
        .then(|| Erasure::decode_all(bytes))
        .flatten()
        .filter(|all| all.iter().all(|it| it.scope != Scope::Obsolete))
        .ok_or(Refusal::Malformed("a restore takes up to 1,024 erasures of keys at a time"))?;
    // Release 0.4 sends inheritances on without knowing them. Their donors may be of another
    // cluster, and the events of their heirs were redacted before they were backed up.
    let own = erasures.iter().filter(|it| !matches!(it.scope, Scope::Inherited(_)));
    Ok(own.map(|it| (it.scope, it.before)).collect())
}

/// Whether a key stands for a topic's records without one.
fn is_generated(keyspace: &Keyspace, key: &Bytes) -> bool {
    keyspace.is_topic() && (key == KEYLESS_MARKER || RecordKeys::is_of_keyspace(key, keyspace.id))
}

fn all_partitions(kernel: &Kernel, keyspace: &Keyspace) -> Vec<u32> {
    let partitioning = kernel.cluster.partitioning(keyspace);
    (0..partitioning.count()).map(|it| partitioning.ring_partition(it)).collect()
}
