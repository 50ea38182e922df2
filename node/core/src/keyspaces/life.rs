//! [`Life`]: whether clients see a keyspace, and the steps that change that.
//!
//! A keyspace that is dropped or being restored has no claim to its name, but is replicated as any
//! other. It is encoded as flags (1 byte: the stage 0 live, 1 restoring, 2 dropped; bit 2: protected,
//! bit 3: restored, bit 4: values expire, bit 5: keeps the keys of records),
//! the number of the stage (8), the former id (8) if it was
//! restored, and the time to live in milliseconds (8) if values expire.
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
use starling_storage::{KeyspaceId, TTL_MS_MAX, Ttl};
use starling_wire::{KeyspaceSettings, KeyspaceStage, KeyspaceState};

use super::layout::{self, LayoutStep};
use super::{Capacity, DEFAULT_KEYSPACE, Import, Keyspace, Keyspaces};
use crate::error::Refusal;
use crate::fields::{Reader, Writer};
use starling_wire::Layout;

const PROTECTED: u8 = 4;
const RESTORED: u8 = 8;
const EXPIRING: u8 = 16;
const RECORD_KEYS: u8 = 32;

/// See the module documentation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Life {
    /// Whether clients see it.
    pub stage: Stage,
    /// It refuses to be dropped.
    pub is_protected: bool,
    /// The keyspace whose backup it was restored from.
    pub former: Option<KeyspaceId>,
    /// Its id has the upper half of the former one, with which the generated keys of records begin.
    pub keeps_record_keys: bool,
    /// The time to live of values that name none, in milliseconds.
    pub ttl_ms: Option<u64>,
}

/// Where a keyspace is in its life. Times are in milliseconds since the Unix epoch.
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

/// A step in the life of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LifeStep {
    /// Bring it back after a drop.
    Undrop,
    /// Remove one that clients do not see.
    Purge,
    /// Refuse to drop it, or no longer.
    Protect(bool),
    /// Set [`Life::ttl_ms`].
    Ttl(Option<u64>),
    /// Change its layout.
    Layout(LayoutStep),
    /// Begin to restore it, under a new id.
    Restore {
        /// Its settings.
        settings: Box<KeyspaceSettings>,
        /// Its layout.
        layout: Layout,
        /// See [`Keyspace::enforced`].
        enforced: super::Enforced,
        /// See [`Life::ttl_ms`].
        ttl_ms: Option<u64>,
        /// See [`Import::source`].
        source: u64,
        /// See [`Stage::Restoring`].
        disks: u64,
        /// No event is stamped after this, in milliseconds.
        until_ms: u64,
        /// See [`Life::keeps_record_keys`].
        keeps_record_keys: bool,
    },
    /// Show it to clients, in place of the keyspace `default` with this id.
    Reveal(Option<KeyspaceId>),
    /// These keyspaces have a backup up to this time, in milliseconds.
    BackedUp(Vec<KeyspaceId>, u64),
}

impl Life {
    /// Its greatest size when encoded.
    pub(super) const SIZE_MAX: usize = 25;

    pub(super) fn encode(self, out: &mut Writer) {
        let (stage, number) = match self.stage {
            Stage::Live { backed_up_ms } => (0, backed_up_ms),
            Stage::Restoring { disks } => (1, disks),
            Stage::Dropped { at_ms } => (2, at_ms),
        };
        let protected = if self.is_protected { PROTECTED } else { 0 };
        let fields = self.former.map_or(0, |_| RESTORED) | self.ttl_ms.map_or(0, |_| EXPIRING);
        let keys = if self.keeps_record_keys { RECORD_KEYS } else { 0 };
        out.u8(stage | protected | keys | fields).u64(number);
        for field in self.former.map(|former| former.0).into_iter().chain(self.ttl_ms) {
            out.u64(field);
        }
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Option<Self> {
        let (flags, number) = (from.u8()?, from.u64()?);
        let stage = match flags & !(PROTECTED | RESTORED | EXPIRING | RECORD_KEYS) {
            0 => Stage::Live { backed_up_ms: number },
            1 => Stage::Restoring { disks: number },
            2 => Stage::Dropped { at_ms: number },
            _ => return None,
        };
        let former = if flags & RESTORED == 0 { None } else { Some(KeyspaceId(from.u64()?)) };
        let ttl_ms =
            if flags & EXPIRING == 0 { None } else { Some(from.u64().filter(|ms| is_ttl(*ms))?) };
        let (is_protected, keeps_record_keys) = (flags & PROTECTED != 0, flags & RECORD_KEYS != 0);
        Some(Self { stage, is_protected, former, keeps_record_keys, ttl_ms })
    }
}

impl Keyspace {
    /// With this life, and the id that follows from it.
    pub(super) fn with_life(self, life: Life) -> Self {
        let upper = life.former.filter(|_| life.keeps_record_keys).unwrap_or(self.id);
        let lower = u64::from(u32::MAX);
        Self { id: KeyspaceId((upper.0 & !lower) | (self.id.0 & lower)), life, ..self }
    }

    /// The time to live of values that name none.
    pub fn ttl(&self) -> Option<Ttl> {
        self.life.ttl_ms.map(Ttl::Ms)
    }

    /// Whether clients see it.
    pub fn is_live(&self) -> bool {
        matches!(self.life.stage, Stage::Live { .. })
    }

    /// Whether it is being filled from a backup.
    pub fn is_restoring(&self) -> bool {
        matches!(self.life.stage, Stage::Restoring { .. })
    }

    /// Whether its layout can take this step. A restore deletes records before clients see them.
    fn takes(&self, step: LayoutStep) -> bool {
        self.is_live() || (self.is_restoring() && matches!(step, LayoutStep::DeleteRecords(..)))
    }

    /// Up to when its last backup goes, in milliseconds since the Unix epoch.
    pub fn backed_up_ms(&self) -> Option<u64> {
        match self.life.stage {
            Stage::Live { backed_up_ms: ms @ 1.. } => Some(ms),
            _ => None,
        }
    }

    /// When it was dropped, if it can be purged.
    pub(crate) fn dropped_ms(&self) -> Option<u64> {
        match self.life.stage {
            Stage::Dropped { at_ms } if self.created != Stamp::ZERO => Some(at_ms),
            _ => None,
        }
    }

    /// As clients see it; `None` for the first keyspace `default` once it is replaced.
    pub(crate) fn state(&self) -> Option<KeyspaceState> {
        let stage = match self.life.stage {
            Stage::Live { .. } if self.is_importing() => KeyspaceStage::Importing,
            Stage::Live { .. } => KeyspaceStage::Live,
            Stage::Restoring { .. } => KeyspaceStage::Restoring,
            Stage::Dropped { .. } => KeyspaceStage::Dropped { at_ms: self.dropped_ms()? },
        };
        Some(KeyspaceState {
            id: self.id.0,
            name: self.settings.name.clone(),
            partitions: self.settings.partitions,
            settings: layout::encode(&self.settings, self.layout, &self.starts, self.enforced)
                .into(),
            created_ms: self.created.time.physical_ms(),
            stage,
            is_protected: self.life.is_protected,
            source: self.import.map(|import| import.source),
            former: self.life.former.map(|id| id.0),
            ttl_ms: self.life.ttl_ms,
        })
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
        if known.life.is_protected {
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
    pub(super) fn live_on(
        &mut self,
        capacity: Capacity,
        (name, id): (&str, KeyspaceId),
        step: &LifeStep,
        stamp: Stamp,
        members: usize,
    ) -> Result<(), Refusal> {
        // By name too, because rights are.
        let known = self.by_id.get(&id).filter(|it| it.settings.name.as_str() == name).cloned();
        match (step, known) {
            (
                &LifeStep::Restore {
                    ref settings,
                    layout,
                    enforced,
                    ttl_ms,
                    source,
                    disks,
                    until_ms,
                    keeps_record_keys,
                },
                _,
            ) => {
                if stamp.time.physical_ms() <= until_ms {
                    return refuse("the backup is newer than the cluster's time: check the clocks");
                }
                layout::check(settings, layout)?;
                check_ttl(name, layout, ttl_ms)?;
                let mut keyspace = Keyspace::new(super::complete(settings, members)?, stamp, stamp);
                keyspace.import = Some(Import { source, began: stamp.time, ended: None });
                let (stage, former) = (Stage::Restoring { disks }, Some(id));
                let life = Life { stage, is_protected: false, former, keeps_record_keys, ttl_ms };
                (keyspace.layout, keyspace.enforced) = (layout, enforced);
                self.begin_restore(capacity, keyspace.with_life(life))?;
            }
            (LifeStep::BackedUp(ids, until_ms), _) => {
                let backed_up_ms = stamp.time.physical_ms().min(*until_ms);
                for id in ids {
                    let known =
                        self.get_live(*id).filter(|it| it.backed_up_ms() < Some(backed_up_ms));
                    if let Some(known) = known.cloned() {
                        self.set_stage(&known, Stage::Live { backed_up_ms }, stamp);
                    }
                }
            }
            (LifeStep::Purge, Some(known)) if known.is_live() => {
                return refuse(format!(
                    "keyspace {name:?} is in use: drop it (starling keyspace drop)"
                ));
            }
            (LifeStep::Purge, Some(known)) if known.created != Stamp::ZERO => self.remove(id),
            (LifeStep::Purge, _) => {}
            (LifeStep::Undrop | LifeStep::Reveal(_), Some(known)) if known.is_live() => {}
            (LifeStep::Undrop, Some(known)) if !known.is_restoring() => {
                self.check_free(name)?;
                self.set_stage(&known, Stage::default(), stamp);
            }
            (&LifeStep::Reveal(replaces), Some(known)) if known.is_restoring() => {
                self.reveal(&known, replaces, stamp)?;
            }
            (&LifeStep::Protect(is_protected), Some(known)) if known.is_live() => {
                self.set_life(&known, Life { is_protected, ..known.life }, stamp);
            }
            (&LifeStep::Ttl(ttl_ms), Some(known)) if known.is_live() => {
                check_ttl(name, known.layout, ttl_ms)?;
                self.set_life(&known, Life { ttl_ms, ..known.life }, stamp);
            }
            (&LifeStep::Layout(step), Some(known)) if known.takes(step) => {
                self.change_layout(&known, step, stamp)?;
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
        let attempt = |it: &Keyspace| (it.import.map(|it| it.source), it.life, it.settings.clone());
        match self.restoring(name).cloned() {
            Some(earlier) if attempt(&earlier) == attempt(&keyspace) => return Ok(()),
            Some(earlier) => self.remove(earlier.id),
            None => {}
        }
        if keyspace.life.former == Some(keyspace.id) {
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

    fn set_life(&mut self, known: &Keyspace, life: Life, changed: Stamp) {
        if life != known.life {
            self.insert(Arc::new(Keyspace { changed, life, ..known.clone() }));
        }
    }

    fn set_stage(&mut self, known: &Keyspace, stage: Stage, changed: Stamp) {
        let life = Life { stage, ..known.life };
        self.insert(Arc::new(Keyspace { changed, life, ..known.clone() }));
    }
}

fn is_ttl(ms: u64) -> bool {
    (1..=TTL_MS_MAX).contains(&ms)
}

/// Checks that the keyspace with this name and layout can have this [`Life::ttl_ms`].
///
/// # Errors
/// [`Refusal::KeyspaceSettingsInvalid`].
pub fn check_ttl(name: &str, layout: Layout, ttl_ms: Option<u64>) -> Result<(), Refusal> {
    let rule = match ttl_ms {
        Some(ms) if !is_ttl(ms) => "a time to live is from 1 ms to 36,500 days",
        Some(_) if !layout.has_key_index() => {
            "a topic without a key index has no values that could expire: shorten its retention instead"
        }
        Some(_) if super::is_system(name) => "the cluster's own keyspaces have no time to live",
        _ => return Ok(()),
    };
    Err(Refusal::KeyspaceSettingsInvalid(rule))
}

/// Describes how the existing time to live differs from the requested one; `None` if they are equal.
pub(super) fn difference(stands: Option<u64>, wanted: Option<u64>) -> Option<String> {
    let [stands, wanted] = [stands, wanted].map(|ms| ms.map_or(Ttl::Forever, Ttl::Ms));
    (stands != wanted).then(|| format!("time to live {stands}, not {wanted}"))
}

fn refuse(why: impl Into<String>) -> Result<(), Refusal> {
    Err(Refusal::Life(why.into()))
}

#[cfg(test)]
mod tests;
