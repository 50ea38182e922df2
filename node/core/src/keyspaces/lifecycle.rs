//! [`Lifecycle`]: whether a keyspace is live, dropped or being restored, and the steps between
//! those stages.
//!
//! Clients see only live keyspaces. A keyspace that is dropped or being restored does not reserve
//! its name, but is replicated like any other.
//!
//! Invariants:
//!
//! - Repeating a step that has already happened changes nothing.
//! - A restored keyspace has a new id, so it contains none of the data that nodes still have of the
//!   original.
//! - A restore cannot continue while the ring changes, or after a disk was replaced, because a
//!   replica cannot copy a half-restored log.
//! - The cluster's original `default` keyspace is never purged, because a node that was offline
//!   would bring it back.

use std::sync::Arc;

use starling_clock::Stamp;
use starling_storage::KeyspaceId;
use starling_wire::StandbyPhase;

use super::{Capacity, DEFAULT_KEYSPACE, Import, Keyspace, KeyspaceSpec, Keyspaces, Seal, Standby};
use crate::base::error::Refusal;

/// What has happened to a keyspace since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lifecycle {
    /// Whether the keyspace is live, dropped or being restored.
    pub stage: Stage,
    /// A protected keyspace cannot be dropped.
    pub is_protected: bool,
    /// The id of the keyspace from whose backup this one was restored.
    pub former: Option<KeyspaceId>,
    /// The keyspace's id has the same upper 32 bits as `former`. The generated keys of records
    /// begin with those bits, so the restored records keep their keys.
    pub keeps_record_keys: bool,
    /// Set while the keyspace is becoming ordered or read-only.
    pub seal: Option<Seal>,
    /// Set while the keyspace is being restored as a standby.
    pub standby: Option<Standby>,
}

/// Where a keyspace is in its lifecycle. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Clients see the keyspace.
    Live {
        /// The time up to which the last backup is complete, or 0 if there is no backup.
        backed_up_ms: u64,
    },
    /// The keyspace is being filled from a backup.
    Restoring {
        /// The digest of the disks that are being filled.
        disks: u64,
    },
    /// The keyspace was dropped, but its data is kept, so the drop can be undone.
    Dropped {
        /// When it was dropped.
        at_ms: u64,
    },
}

impl Default for Stage {
    fn default() -> Self {
        Self::Live { backed_up_ms: 0 }
    }
}

/// A step in the lifecycle of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LifecycleStep {
    /// Undo a drop.
    Undrop,
    /// Permanently remove a keyspace that is dropped or being restored.
    Purge,
    /// Begin to restore the keyspace under a new id.
    Restore {
        /// The settings of the restored keyspace.
        spec: Box<KeyspaceSpec>,
        /// See [`Import::source`].
        source: u64,
        /// See [`Stage::Restoring`].
        disks: u64,
        /// No event of the backup is stamped after this time, in milliseconds.
        until_ms: u64,
        /// See [`Lifecycle::keeps_record_keys`].
        keeps_record_keys: bool,
    },
    /// Finish a restore by making the keyspace live. It replaces the live keyspace with this id if
    /// that is `default`, or if a standby takes the place of a read-only keyspace.
    Reveal(Option<KeyspaceId>),
    /// Record that these keyspaces are backed up to this time, in milliseconds.
    BackedUp(Vec<KeyspaceId>, u64),
}

impl Keyspace {
    /// An empty keyspace that is to be filled from the backup `source`.
    pub(super) fn to_restore(
        spec: &KeyspaceSpec,
        source: u64,
        lifecycle: Lifecycle,
        stamp: Stamp,
        members: usize,
    ) -> Result<Self, Refusal> {
        spec.check_kind()?;
        spec.check_ttl(spec.ttl_ms)?;
        let import = Some(Import { source, began: stamp.time, ended: None });
        let keyspace = Self { import, ..Self::new(spec.clone().complete(members)?, stamp, stamp) };
        Ok(keyspace.with_lifecycle(lifecycle))
    }

    /// Sets the lifecycle, and adjusts the id if [`Lifecycle::keeps_record_keys`] is set.
    pub(super) fn with_lifecycle(self, lifecycle: Lifecycle) -> Self {
        let upper = lifecycle.former.filter(|_| lifecycle.keeps_record_keys).unwrap_or(self.id);
        let lower = u64::from(u32::MAX);
        Self { id: KeyspaceId((upper.0 & !lower) | (self.id.0 & lower)), lifecycle, ..self }
    }

    /// Whether clients see the keyspace.
    pub fn is_live(&self) -> bool {
        matches!(self.lifecycle.stage, Stage::Live { .. })
    }

    /// Whether the keyspace is being filled from a backup.
    pub fn is_restoring(&self) -> bool {
        matches!(self.lifecycle.stage, Stage::Restoring { .. })
    }

    /// The time up to which the last backup is complete, in milliseconds since the Unix epoch.
    pub fn backed_up_ms(&self) -> Option<u64> {
        match self.lifecycle.stage {
            Stage::Live { backed_up_ms: ms @ 1.. } => Some(ms),
            _ => None,
        }
    }

    /// When the keyspace was dropped. `None` if it is not dropped, or may never be purged.
    pub(crate) fn dropped_ms(&self) -> Option<u64> {
        match self.lifecycle.stage {
            Stage::Dropped { at_ms } if self.created != Stamp::ZERO => Some(at_ms),
            _ => None,
        }
    }
}

impl Keyspaces {
    /// All keyspaces whose data the nodes keep: first the live ones, then those that are dropped or
    /// being restored.
    pub fn stored(&self) -> impl Iterator<Item = &Arc<Keyspace>> {
        self.iter().chain(self.by_id.values().filter(|keyspace| !keyspace.is_live()))
    }

    /// The keyspace with this id, if clients see it.
    pub fn get_live(&self, id: KeyspaceId) -> Option<&Arc<Keyspace>> {
        self.get_id(id).filter(|keyspace| keyspace.is_live())
    }

    /// Whether the keyspace with this id is being restored.
    pub(crate) fn is_restoring(&self, id: KeyspaceId) -> bool {
        self.get_id(id).is_some_and(|keyspace| keyspace.is_restoring())
    }

    /// The keyspace that is being restored under this name.
    pub(crate) fn restoring(&self, name: &str) -> Option<&Arc<Keyspace>> {
        self.by_id.values().find(|it| it.is_restoring() && it.settings.name.as_str() == name)
    }

    /// Of the dropped keyspaces with this name, the one that an undrop would bring back.
    pub fn last_dropped(&self, name: &str) -> Option<&Arc<Keyspace>> {
        let named = self.by_id.values().filter(|it| it.settings.name.as_str() == name);
        let dropped = named.filter(|it| matches!(it.lifecycle.stage, Stage::Dropped { .. }));
        dropped.max_by_key(|keyspace| keyspace.dropped_ms())
    }

    /// Of the dropped keyspaces that may be purged, the one that was dropped first.
    pub(crate) fn first_dropped(&self) -> Option<&Arc<Keyspace>> {
        let dropped = self.by_id.values().filter(|keyspace| keyspace.dropped_ms().is_some());
        dropped.min_by_key(|keyspace| keyspace.dropped_ms())
    }

    /// Drops a live keyspace. If `is_kept`, its data stays so that the drop can be undone;
    /// otherwise it is removed for good.
    pub(super) fn drop_live(
        &mut self,
        known: &Keyspace,
        is_kept: bool,
        stamp: Stamp,
    ) -> Result<(), Refusal> {
        if known.lifecycle.is_protected {
            return refuse(format!(
                "keyspace {:?} is protected: lift that first (starling keyspace alter --unprotect)",
                known.settings.name.0
            ));
        }
        if is_kept {
            self.set_stage(known, Stage::Dropped { at_ms: stamp.time.physical_ms() }, stamp);
        } else {
            self.remove(known.id);
        }
        Ok(())
    }

    /// Applies a step to the keyspace with this name and id.
    pub(super) fn apply_step(
        &mut self,
        capacity: Capacity,
        (name, id): (&str, KeyspaceId),
        step: &LifecycleStep,
        stamp: Stamp,
        members: usize,
    ) -> Result<(), Refusal> {
        match (step, self.get_named(name, id).cloned()) {
            (
                &LifecycleStep::Restore { ref spec, source, disks, until_ms, keeps_record_keys },
                _,
            ) => {
                if stamp.time.physical_ms() <= until_ms {
                    return refuse("the backup is newer than the cluster's time: check the clocks");
                }
                let (stage, former) = (Stage::Restoring { disks }, Some(id));
                let lifecycle =
                    Lifecycle { stage, former, keeps_record_keys, ..Lifecycle::default() };
                let keyspace = Keyspace::to_restore(spec, source, lifecycle, stamp, members)?;
                self.begin_restore(capacity, keyspace)?;
            }
            (LifecycleStep::BackedUp(ids, until_ms), _) => {
                let backed_up_ms = stamp.time.physical_ms().min(*until_ms);
                for id in ids {
                    let known =
                        self.get_live(*id).filter(|it| it.backed_up_ms() < Some(backed_up_ms));
                    if let Some(known) = known.cloned() {
                        self.set_stage(&known, Stage::Live { backed_up_ms }, stamp);
                    }
                }
            }
            (LifecycleStep::Purge, Some(known)) if known.is_live() => {
                return refuse(format!(
                    "keyspace {name:?} is in use: drop it (starling keyspace drop)"
                ));
            }
            (LifecycleStep::Purge, Some(known)) if known.created != Stamp::ZERO => self.remove(id),
            (LifecycleStep::Purge, _) => {}
            (LifecycleStep::Undrop | LifecycleStep::Reveal(_), Some(known)) if known.is_live() => {}
            (LifecycleStep::Undrop, Some(known)) if !known.is_restoring() => {
                self.check_free(name)?;
                self.set_stage(&known, Stage::default(), stamp);
            }
            (&LifecycleStep::Reveal(replaces), Some(known)) if known.is_restoring() => {
                self.reveal(&known, replaces, stamp)?;
            }
            _ => return Err(Refusal::KeyspaceDropped),
        }
        Ok(())
    }

    /// Adds a keyspace that is to be restored. It replaces an unfinished restore under the same
    /// name, unless that is the same restore.
    fn begin_restore(&mut self, capacity: Capacity, keyspace: Keyspace) -> Result<(), Refusal> {
        let name = keyspace.settings.name.as_str();
        if name != DEFAULT_KEYSPACE {
            self.check_free(name)?;
        }
        let attempt = |it: &Keyspace| {
            (
                it.import.map(|it| it.source),
                it.lifecycle,
                it.settings.to_settings(),
                it.settings.ttl_ms,
            )
        };
        match self.restoring(name).cloned() {
            Some(earlier) if attempt(&earlier) == attempt(&keyspace) => return Ok(()),
            Some(earlier) if earlier.lifecycle.standby.is_some() => {
                return refuse(format!(
                    "keyspace {name:?} is a standby: promote it (starling backup promote), restore under another name (--as), or give it up (starling keyspace purge)"
                ));
            }
            Some(earlier) => self.remove(earlier.id),
            None => {}
        }
        self.add_restoring(capacity, keyspace)
    }

    /// Adds a keyspace that is to be restored, of whose name there is no such keyspace yet.
    pub(super) fn add_restoring(
        &mut self,
        capacity: Capacity,
        keyspace: Keyspace,
    ) -> Result<(), Refusal> {
        if self.ring().is_some_and(|ring| ring.target().is_some()) {
            return refuse(
                "the ring is changing: restore once that has ended (starling ring status)",
            );
        }
        if keyspace.lifecycle.former == Some(keyspace.id) {
            // The new id equals the old one, which happens once in 2^32 restores of a topic. A
            // retry has another stamp, and so gets another id.
            return Err(Refusal::KeyspacesBusy);
        }
        self.add(capacity, keyspace)
    }

    fn reveal(
        &mut self,
        known: &Keyspace,
        replaces: Option<KeyspaceId>,
        stamp: Stamp,
    ) -> Result<(), Refusal> {
        let name = known.settings.name.as_str();
        let standby = known.lifecycle.standby;
        if standby.is_some_and(|it| it.phase != StandbyPhase::Ending) {
            return refuse("the time of the promotion is not fixed yet: promote the standby again");
        }
        let is_replaced = |it: &&Arc<Keyspace>| {
            Some(it.id) == replaces
                && (name == DEFAULT_KEYSPACE || (standby.is_some() && it.is_sealed()))
        };
        let mut lifecycle = Lifecycle { standby: None, ..known.lifecycle };
        match self.get(name).filter(is_replaced).map(|it| Keyspace::clone(it)) {
            Some(mut replaced) => {
                // A growth loses no data, so the protection passes to the successor.
                if known.is_successor_of(&replaced) {
                    lifecycle.is_protected = std::mem::take(&mut replaced.lifecycle.is_protected);
                }
                self.drop_live(&replaced, true, stamp)?;
            }
            None => self.check_free(name)?,
        }
        let import = known.import.map(|import| Import { ended: Some(stamp.time), ..import });
        self.set_stage(&Keyspace { import, lifecycle, ..known.clone() }, Stage::default(), stamp);
        Ok(())
    }

    /// Abandons all restores, because the ring is starting to change.
    pub(super) fn abandon_restores(&mut self) {
        Arc::make_mut(&mut self.by_id).retain(|_, keyspace| !keyspace.is_restoring());
    }

    /// Checks that no restore is in progress, which would keep an operator from changing the ring.
    pub(super) fn check_no_restore(&self) -> Result<(), Refusal> {
        let Some(keyspace) = self.by_id.values().find(|it| it.is_restoring()) else {
            return Ok(());
        };
        Err(Refusal::Ring(format!(
            "keyspace {:?} is being restored or is a standby: let that end, or give it up (starling keyspace purge)",
            keyspace.settings.name.0
        )))
    }

    fn check_free(&self, name: &str) -> Result<(), Refusal> {
        self.get(name).map_or(Ok(()), |_| Err(Refusal::NameTaken { name: name.to_owned() }))
    }

    fn set_stage(&mut self, known: &Keyspace, stage: Stage, changed: Stamp) {
        let lifecycle = Lifecycle { stage, ..known.lifecycle };
        self.insert(Arc::new(Keyspace { changed, lifecycle, ..known.clone() }));
    }
}

fn refuse(why: impl Into<String>) -> Result<(), Refusal> {
    Err(Refusal::Lifecycle(why.into()))
}

#[cfg(test)]
mod tests;
