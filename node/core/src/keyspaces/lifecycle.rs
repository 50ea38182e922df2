//! [`Lifecycle`]: whether clients see a keyspace, and the steps that change that.
//!
//! A keyspace that is dropped or being restored has no claim to its name, but is replicated as any
//! other.
//!
//! Invariants:
//!
//! - Repeating a step that has happened changes nothing.
//! - A restored keyspace has a new id, so it contains nothing that nodes still have of the old one.
//! - No keyspace is being restored while the ring changes, or after a disk was replaced: its logs are
//!   in no state that a replica could copy.
//! - The first keyspace `default` is never purged: a node that was away would bring it back.

use std::sync::Arc;

use starling_clock::Stamp;
use starling_storage::KeyspaceId;

use super::{Capacity, DEFAULT_KEYSPACE, Import, Keyspace, KeyspaceSpec, Keyspaces};
use crate::base::error::Refusal;

/// What has happened to a keyspace since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lifecycle {
    /// Whether clients see it.
    pub stage: Stage,
    /// It refuses to be dropped.
    pub is_protected: bool,
    /// The keyspace whose backup it was restored from.
    pub former: Option<KeyspaceId>,
    /// Its id has the upper half of the former one, with which the generated keys of records begin.
    pub keeps_record_keys: bool,
}

/// Where a keyspace is in its lifecycle. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Clients see it.
    Live {
        /// Up to when its last backup goes; 0 if it has none.
        backed_up_ms: u64,
    },
    /// It is being filled from a backup.
    Restoring {
        /// The digest of the disks that are being filled.
        disks: u64,
    },
    /// It can be brought back.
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
    /// Bring it back after a drop.
    Undrop,
    /// Remove one that clients do not see.
    Purge,
    /// Begin to restore it, under a new id.
    Restore {
        /// Its settings.
        spec: Box<KeyspaceSpec>,
        /// See [`Import::source`].
        source: u64,
        /// See [`Stage::Restoring`].
        disks: u64,
        /// No event is stamped after this, in milliseconds.
        until_ms: u64,
        /// See [`Lifecycle::keeps_record_keys`].
        keeps_record_keys: bool,
    },
    /// Show it to clients, in place of the keyspace `default` with this id.
    Reveal(Option<KeyspaceId>),
    /// These keyspaces have a backup up to this time, in milliseconds.
    BackedUp(Vec<KeyspaceId>, u64),
}

impl Keyspace {
    /// With this lifecycle, and the id that follows from it.
    pub(super) fn with_lifecycle(self, lifecycle: Lifecycle) -> Self {
        let upper = lifecycle.former.filter(|_| lifecycle.keeps_record_keys).unwrap_or(self.id);
        let lower = u64::from(u32::MAX);
        Self { id: KeyspaceId((upper.0 & !lower) | (self.id.0 & lower)), lifecycle, ..self }
    }

    /// Whether clients see it.
    pub fn is_live(&self) -> bool {
        matches!(self.lifecycle.stage, Stage::Live { .. })
    }

    /// Whether it is being filled from a backup.
    pub fn is_restoring(&self) -> bool {
        matches!(self.lifecycle.stage, Stage::Restoring { .. })
    }

    /// Up to when its last backup goes, in milliseconds since the Unix epoch.
    pub fn backed_up_ms(&self) -> Option<u64> {
        match self.lifecycle.stage {
            Stage::Live { backed_up_ms: ms @ 1.. } => Some(ms),
            _ => None,
        }
    }

    /// When it was dropped, if it can be purged.
    pub(crate) fn dropped_ms(&self) -> Option<u64> {
        match self.lifecycle.stage {
            Stage::Dropped { at_ms } if self.created != Stamp::ZERO => Some(at_ms),
            _ => None,
        }
    }
}

impl Keyspaces {
    /// All keyspaces whose data the nodes keep: first those of [`Self::iter`], then the hidden ones.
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

    /// The keyspace that was dropped first, among those that can be brought back.
    pub(crate) fn first_dropped(&self) -> Option<&Arc<Keyspace>> {
        let dropped = self.by_id.values().filter(|keyspace| keyspace.dropped_ms().is_some());
        dropped.min_by_key(|keyspace| keyspace.dropped_ms())
    }

    /// Drops a keyspace that is live: for good, unless it `is_kept`.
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
                spec.check_kind()?;
                spec.check_ttl(spec.ttl_ms)?;
                let spec = KeyspaceSpec::clone(spec).complete(members)?;
                let mut keyspace = Keyspace::new(spec, stamp, stamp);
                keyspace.import = Some(Import { source, began: stamp.time, ended: None });
                let stage = Stage::Restoring { disks };
                let former = Some(id);
                let lifecycle = Lifecycle { stage, is_protected: false, former, keeps_record_keys };
                self.begin_restore(capacity, keyspace.with_lifecycle(lifecycle))?;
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

    /// Adds a keyspace that is to be restored, in place of an earlier attempt with something else.
    fn begin_restore(&mut self, capacity: Capacity, keyspace: Keyspace) -> Result<(), Refusal> {
        let name = keyspace.settings.name.as_str();
        if name != DEFAULT_KEYSPACE {
            self.check_free(name)?;
        }
        if self.ring().is_some_and(|ring| ring.target().is_some()) {
            return refuse(
                "the ring is changing: restore once that has ended (starling ring status)",
            );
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
            Some(earlier) => self.remove(earlier.id),
            None => {}
        }
        if keyspace.lifecycle.former == Some(keyspace.id) {
            // Once in 2^32 restores of a topic. Another time gives another id.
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
        let is_replaced = |it: &&Arc<Keyspace>| name == DEFAULT_KEYSPACE && Some(it.id) == replaces;
        match self.get(name).filter(is_replaced).cloned() {
            Some(replaced) => self.drop_live(&replaced, true, stamp)?,
            None => self.check_free(name)?,
        }
        let import = known.import.map(|import| Import { ended: Some(stamp.time), ..import });
        self.set_stage(&Keyspace { import, ..known.clone() }, Stage::default(), stamp);
        Ok(())
    }

    /// Gives up all restores, because the ring begins to change.
    pub(super) fn abandon_restores(&mut self) {
        self.by_id.retain(|_, keyspace| !keyspace.is_restoring());
    }

    /// Checks that an operator may change the ring.
    pub(super) fn check_no_restore(&self) -> Result<(), Refusal> {
        let Some(keyspace) = self.by_id.values().find(|it| it.is_restoring()) else {
            return Ok(());
        };
        Err(Refusal::Ring(format!(
            "keyspace {:?} is being restored: let that end, or give it up (starling keyspace purge)",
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
