//! [`Keyspaces`]: all keyspaces of the cluster as one value, which a majority of the members
//! decides on (`agreement`) and gossip spreads to the rest.
//!
//! Invariants:
//!
//! - A keyspace `default` always exists. Until a restore replaces it, it is as old as the cluster:
//!   every node creates the same one without asking.
//! - A keyspace that is created again under the same name has another id, so that it contains
//!   nothing of the old one.
//! - Merging is commutative and idempotent. Nothing is stored about a purged keyspace: if one side
//!   lacks a keyspace although it has seen everything that its creator had made by then, the
//!   keyspace was purged (the optimized observed-remove set of Bieniusa et al. 2012). So a node
//!   does not bring any back, however long it was away.

mod alteration;
mod applied;
mod change;
mod codec;
mod contract;
mod import;
mod index;
mod lifecycle;
mod logins;
mod retention;
mod ring;
mod seal;
pub mod settings;
mod spec;
mod standby;
mod system;
mod target;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::{Partitioning, Reader};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::batch::{KEYLESS_MARKER, RecordKeys};
use starling_storage::{KeyspaceId, Ttl};

use crate::base::error::Refusal;
use crate::base::limits::KEYSPACES_MAX;
use crate::topology::ring::Ring;
pub use alteration::Alteration;
use applied::Applied;
pub(crate) use applied::Fingerprint;
pub use change::Change;
pub use codec::Capacity;
pub(crate) use codec::has_ring;
pub use contract::{ContractChange, NextSchema, StoredContract};
pub use import::Import;
pub use index::{IndexSpec, is_internal};
pub use lifecycle::{Lifecycle, LifecycleStep, Stage};
pub use logins::Logins;
pub use retention::{Retention, Retentions};
pub use ring::{RingChange, Step};
pub use seal::{Seal, SealStage, SealStep};
pub use spec::{Enforced, KeyspaceSpec, Kind, WriteRule};
pub use standby::{Standby, StandbyChange};

/// Gossip's register of all keyspaces, and their name in storage: the ballot that decided them (16
/// bytes, big-endian), then [`Keyspaces::encode`].
pub const KEYSPACES: &str = "keyspaces";
/// The keyspace that always exists.
pub const DEFAULT_KEYSPACE: &str = "default";
/// The keyspace of consumer groups.
pub const GROUPS: &str = "_groups";
/// The keyspace of users.
pub const USERS: &str = "_users";
/// Default number of replicas, in clusters that are large enough.
const DEFAULT_REPLICATION: u8 = 3;
/// Default number of partitions: Kafka's users choose 6 to 30 for a topic.
pub const DEFAULT_PARTITIONS: u32 = 16;

/// By partition, the offset before which its records were deleted.
pub type Starts = BTreeMap<u32, u64>;

/// One keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyspace {
    /// Hash of its name and its creation stamp.
    pub id: KeyspaceId,
    /// Its settings.
    pub settings: KeyspaceSpec,
    /// When it was created; [`Stamp::ZERO`] for the one that is as old as the cluster.
    pub created: Stamp,
    /// When its settings last changed.
    pub changed: Stamp,
    /// Set if it is or was filled with events that keep their stamps.
    pub import: Option<Import>,
    /// Whether clients see it.
    pub lifecycle: Lifecycle,
    /// Where its logs begin, if records were deleted.
    pub starts: Starts,
    /// Its schemas and its owner.
    pub contract: StoredContract,
}

impl Keyspace {
    fn new(settings: KeyspaceSpec, created: Stamp, changed: Stamp) -> Self {
        let is_mutated = mutation::is(Mutation::SameKeyspaceId);
        let id = KeyspaceId::of(&settings.name, if is_mutated { Stamp::ZERO } else { created });
        let (lifecycle, starts) = (Lifecycle::default(), Starts::new());
        let contract = StoredContract::default();
        Self { id, settings, created, changed, import: None, lifecycle, starts, contract }
    }

    /// The time to live of values that name none.
    pub fn ttl(&self) -> Option<Ttl> {
        self.settings.ttl_ms.map(Ttl::Ms)
    }

    /// Whether records stay in the partitions that producers send them to.
    pub fn is_topic(&self) -> bool {
        self.settings.kind.is_topic()
    }

    /// The number of partitions that may have records.
    pub fn partitions(&self) -> u32 {
        self.settings.partitions
    }

    /// Whether transactions may put locks into its logs.
    pub fn may_have_locks(&self) -> bool {
        self.settings.is_ordered()
    }

    /// Whether each offset of its logs has an event, which may be hidden.
    pub(crate) fn has_plain_logs(&self) -> bool {
        let settings = &self.settings;
        let is_compacted =
            settings.has_compacted_log || settings.kind.compaction_lag_ms().is_some();
        !self.may_have_locks() && !is_compacted && settings.ancestors.is_empty()
    }

    /// Checks that its keys can be read.
    pub(crate) fn check_key_index(&self) -> Result<(), Refusal> {
        if self.settings.kind.has_key_index() {
            return Ok(());
        }
        Err(Refusal::Lifecycle(format!(
            "keyspace {:?} is a topic without a key index: produce to it with a client of Kafka, and read its changes",
            self.settings.name.0
        )))
    }

    /// Checks that a client may write this key.
    pub(crate) fn check_written(&self, key: &[u8]) -> Result<(), Refusal> {
        self.check_key_index()?;
        if self.is_topic()
            && (key == KEYLESS_MARKER || key.starts_with(RecordKeys::of_keyspace(self.id).prefix()))
        {
            return Err(Refusal::OutOfBounds(
                "the key stands for a record without one, which cannot be changed",
            ));
        }
        Ok(())
    }

    /// Its partitioning in a ring of this many partitions.
    pub fn partitioning(&self, ring: u32) -> Partitioning {
        self.settings.partitioning(ring)
    }

    /// Tombstone floors below this stamp do not hold for it.
    #[must_use]
    pub fn floor_start(&self) -> Option<Stamp> {
        // A delete in a topic may hide a record in another partition, so it stays. The last stamp
        // itself stands for an import.
        let never = self.is_topic().then_some(Stamp::new(HybridTime::MAX, NodeId(0)));
        self.import.map(Import::floor_start).max(never)
    }

    /// Whether it takes events that keep their stamps.
    pub fn is_importing(&self) -> bool {
        self.import.is_some_and(|import| import.ended.is_none())
    }
}

/// Default number of replicas in a cluster of this many members.
pub fn default_replication(members: usize) -> u8 {
    u8::try_from(members).unwrap_or(u8::MAX).min(DEFAULT_REPLICATION)
}

/// All keyspaces of the cluster and its ring, as one mergeable value.
///
/// Clones share their maps until one is changed, so cloning and comparing them takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keyspaces {
    by_id: Arc<BTreeMap<KeyspaceId, Arc<Keyspace>>>,
    /// The older of two live keyspaces with the same name. There are two only if they were created
    /// independently, after a majority had lost its disks.
    by_name: Arc<BTreeMap<String, Arc<Keyspace>>>,
    /// When each node created the last keyspace that was seen here.
    made: BTreeMap<NodeId, HybridTime>,
    /// `None` in epoch 1.
    ring: Option<Arc<Ring>>,
    logins: Logins,
    applied: Applied,
}

impl Keyspaces {
    /// The keyspaces of a new cluster with this many members.
    pub fn new(members: usize) -> Self {
        let mut keyspaces = Self::default();
        let settings = KeyspaceSpec {
            replication: default_replication(members),
            partitions: DEFAULT_PARTITIONS,
            ..KeyspaceSpec::named(DEFAULT_KEYSPACE)
        };
        keyspaces.insert(Arc::new(Keyspace::new(settings, Stamp::ZERO, Stamp::ZERO)));
        keyspaces
    }

    /// The keyspace with this name.
    pub fn get(&self, name: &str) -> Option<&Arc<Keyspace>> {
        self.by_name.get(name)
    }

    /// The keyspace with this id.
    pub fn get_id(&self, id: KeyspaceId) -> Option<&Arc<Keyspace>> {
        self.by_id.get(&id)
    }

    /// The keyspace with this id, if it has this name: rights go by names.
    fn get_named(&self, name: &str, id: KeyspaceId) -> Option<&Arc<Keyspace>> {
        self.get_id(id).filter(|it| it.settings.name.as_str() == name)
    }

    /// All keyspaces that clients see, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Keyspace>> {
        self.by_name.values()
    }

    /// Applies a change, made at `stamp`, in a cluster of this many members.
    ///
    /// # Errors
    /// A [`Refusal`] if the change is invalid; nothing is changed then.
    pub fn apply(&mut self, change: &Change, stamp: Stamp, members: usize) -> Result<(), Refusal> {
        self.apply_within(Capacity::NEWEST, change, stamp, members)
    }

    /// As [`Self::apply`], in a data format that may hold less.
    pub(crate) fn apply_within(
        &mut self,
        capacity: Capacity,
        change: &Change,
        stamp: Stamp,
        members: usize,
    ) -> Result<(), Refusal> {
        match change {
            Change::Create(spec) => self.create(capacity, spec, stamp, members)?,
            Change::Alter { name, id, alteration } => {
                self.alter(capacity, (name, *id), alteration, stamp)?;
            }
            Change::Contract { name, id, change } => {
                let known = self.get_named(name, *id).cloned().ok_or(Refusal::KeyspaceDropped)?;
                self.change_contract(capacity, &known, change, stamp)?;
            }
            Change::Seal(step) => self.advance_seal(step, stamp)?,
            Change::Standby(change) => self.change_standbys(capacity, change, stamp, members)?,
            Change::Ring(change) => self.change_ring(capacity, change, stamp)?,
            Change::RequireLogins(are_required) => self.require_logins(*are_required, stamp),
            Change::Lifecycle { name, id, step } => {
                self.apply_step(capacity, (name, *id), step, stamp, members)?;
            }
            Change::Import { id, source, ends, .. } => {
                let known = self.get_live(*id).ok_or(Refusal::KeyspaceDropped)?;
                let import = Some(match known.import.filter(|it| it.source == *source) {
                    Some(import) if *ends => {
                        Import { ended: import.ended.or(Some(stamp.time)), ..import }
                    }
                    Some(import) => import,
                    None if *ends => return Err(Refusal::NotImporting),
                    None if known.settings.is_read_only => return Err(known.read_only()),
                    None if known.lifecycle.seal.is_some() => return Err(Refusal::Sealing),
                    None => Import { source: *source, began: stamp.time, ended: None },
                });
                self.update(Keyspace { import, ..(**known).clone() }, stamp);
            }
            Change::Drop { name, .. } if name == DEFAULT_KEYSPACE => {
                return Err(Refusal::KeyspaceSettingsInvalid(
                    "the keyspace `default` is always there: delete its keys instead",
                ));
            }
            Change::Drop { name, id, is_kept } => match self.by_name.get(name).cloned() {
                Some(known) if id.is_none_or(|id| id == known.id) => {
                    system::check_drop(name)?;
                    // An index can be built again.
                    self.drop_live(&known, *is_kept && IndexSpec::of(name).is_none(), stamp)?;
                }
                // Dropped earlier, and perhaps created again since.
                _ if id.is_some() => {}
                _ => return Err(Refusal::KeyspaceUnknown { name: name.clone() }),
            },
        }
        self.invariants();
        Ok(())
    }

    /// Adds a new keyspace. If there is no room, it takes the place of one that was dropped.
    fn add(&mut self, capacity: Capacity, keyspace: Keyspace) -> Result<(), Refusal> {
        if mutation::is(Mutation::SameKeyspaceId) {
            self.remove(keyspace.id);
        }
        if self.by_id.contains_key(&keyspace.id) {
            // Happens once in 2^64 pairs, and would lose data silently. Another time gives another id.
            return Err(Refusal::KeyspacesBusy);
        }
        while !capacity.fits(self.made.len() + 1, self.room_taken() + 1, self.ring_size()) {
            let dropped = self.first_dropped().ok_or(Refusal::KeyspacesFull)?.id;
            self.remove(dropped);
        }
        self.made.insert(keyspace.created.node, keyspace.created.time);
        self.insert(Arc::new(keyspace));
        Ok(())
    }

    /// Adds a keyspace, unless it exists. By default, groups and users get as many replicas as any
    /// other keyspace has.
    fn create(
        &mut self,
        capacity: Capacity,
        wanted: &KeyspaceSpec,
        stamp: Stamp,
        members: usize,
    ) -> Result<(), Refusal> {
        wanted.check_ttl(wanted.ttl_ms)?;
        let mut spec = wanted.clone().complete(members)?;
        let known = self.get(&spec.name).map(|it| &it.settings);
        if wanted.replication == 0 && is_system(&spec.name) {
            let others = self.iter().map(|it| it.settings.replication);
            let most =
                others.filter(|&n| usize::from(n) <= members).fold(spec.replication, u8::max);
            spec.replication = known.map_or(most, |it| it.replication);
        }
        let Some(known) = known else {
            system::check_new(&spec, default_replication(members))?;
            IndexSpec::of(&spec.name).map_or(Ok(()), |index| self.check_index(&index))?;
            return self.add(capacity, Keyspace::new(spec, stamp, stamp));
        };
        match known.difference(&spec) {
            Some(difference) => Err(Refusal::KeyspaceExists { name: spec.name.0, difference }),
            None => Ok(()),
        }
    }

    /// Replaces a keyspace, unless that changes nothing.
    fn update(&mut self, keyspace: Keyspace, changed: Stamp) {
        if self.get_id(keyspace.id).is_some_and(|known| **known != keyspace) {
            self.insert(Arc::new(Keyspace { changed, ..keyspace }));
        }
    }

    /// Merges in what others know. The newer settings of a keyspace win.
    pub fn merge(&mut self, other: &Self) {
        let is_later =
            |ring: &&Arc<Ring>| self.ring.as_ref().is_none_or(|own| ring.is_later_than(own));
        let ring = other.ring.as_ref().filter(is_later).or(self.ring.as_ref()).cloned();
        let logins = self.logins.max(other.logins);
        let applied = self.applied.merged(&other.applied);
        let mut merged = Self { made: self.made.clone(), ring, logins, applied, ..Self::default() };
        for (&node, &time) in &other.made {
            let known = merged.made.entry(node).or_insert(time);
            *known = (*known).max(time);
        }
        if self.is_superseded_by(other) {
            merged.by_id = Arc::clone(&other.by_id);
            merged.by_name = Arc::clone(&other.by_name);
        } else {
            merged.insert_newest(self, other);
            merged.insert_newest(other, self);
        }
        while KEYSPACES_MAX < merged.by_id.len() {
            let youngest = merged.by_id.values().max_by_key(|keyspace| keyspace.created);
            let youngest = youngest.expect("there are many").id;
            merged.remove(youngest);
        }
        *self = merged;
        self.follow_ring(None);
        self.invariants();
    }

    /// Whether merging gives exactly the keyspaces of `other`, as it does after a usual change.
    fn is_superseded_by(&self, other: &Self) -> bool {
        let yields = |own: &Arc<Keyspace>| match other.by_id.get(&own.id) {
            Some(same) => own.changed <= same.changed,
            None => other.has_noted(own.created),
        };
        let is_purged_here = |theirs: &Arc<Keyspace>| {
            !self.by_id.contains_key(&theirs.id) && self.has_noted(theirs.created)
        };
        Arc::ptr_eq(&self.by_id, &other.by_id)
            || (self.by_id.values().all(yields) && !other.by_id.values().any(is_purged_here))
    }

    /// Inserts the keyspaces of `one` that `another` has neither purged nor changed later.
    fn insert_newest(&mut self, one: &Self, another: &Self) {
        for keyspace in one.by_id.values() {
            let is_newest = match another.by_id.get(&keyspace.id) {
                Some(same) => same.changed <= keyspace.changed,
                None => !another.has_noted(keyspace.created),
            };
            if is_newest {
                self.insert(keyspace.clone());
            }
        }
    }

    /// Whether the keyspace with this id and this stamp of its creation was here, and is gone for good.
    pub(crate) fn is_purged(&self, id: KeyspaceId, created: Stamp) -> bool {
        self.get_id(id).is_none() && self.has_noted(created)
    }

    /// Whether what was created then has been seen here: it is known, or was dropped.
    fn has_noted(&self, created: Stamp) -> bool {
        self.made.get(&created.node).is_some_and(|&last| created.time <= last)
    }

    fn insert(&mut self, keyspace: Arc<Keyspace>) {
        Arc::make_mut(&mut self.by_id).insert(keyspace.id, keyspace.clone());
        let older = self.by_name.get(keyspace.settings.name.as_str());
        if !keyspace.is_live() {
            self.free_name(&keyspace);
        } else if older.is_none_or(|older| keyspace.created <= older.created) {
            Arc::make_mut(&mut self.by_name).insert(keyspace.settings.name.0.clone(), keyspace);
        }
    }

    fn remove(&mut self, id: KeyspaceId) {
        if let Some(removed) = Arc::make_mut(&mut self.by_id).remove(&id) {
            self.free_name(&removed);
            for index in self.indexes(id).map(|(_, it)| it.id).collect::<Vec<_>>() {
                self.remove(index);
            }
        }
    }

    /// Takes the name from a keyspace that is no longer live.
    fn free_name(&mut self, gone: &Keyspace) {
        let name = &gone.settings.name;
        if self.by_name.get(name.as_str()).is_some_and(|keyspace| keyspace.id == gone.id) {
            Arc::make_mut(&mut self.by_name).remove(name.as_str());
            let others = self.by_id.values().filter(|it| it.is_live() && it.settings.name == *name);
            if let Some(next) = others.min_by_key(|it| it.created).cloned() {
                Arc::make_mut(&mut self.by_name).insert(name.0.clone(), next);
            }
        }
    }

    fn invariants(&self) {
        assert!(self.by_name.len() <= self.by_id.len());
        assert!(self.by_id.len() <= KEYSPACES_MAX);
        assert!(self.by_name.contains_key(DEFAULT_KEYSPACE));
    }
}

/// Whether the cluster itself needs the keyspace.
fn is_system(name: &str) -> bool {
    name == GROUPS || name == USERS
}

/// A stored value: the stamp, then the rest.
pub fn stamped(stamp: Stamp, value: &[u8]) -> Bytes {
    [&stamp.to_bytes(), value].concat().into()
}

/// Splits a stored value into its stamp and the rest.
pub fn split_stamp(bytes: &[u8]) -> Option<(Stamp, &[u8])> {
    let mut from = Reader(bytes);
    Some((from.stamp().ok()?, from.0))
}

#[cfg(test)]
mod tests;
