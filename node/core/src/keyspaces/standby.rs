//! [`Standby`]: a keyspace that is restored from one backup after another until it is promoted.
//!
//! A standby that has more partitions than the live keyspace which it copies is that keyspace's
//! *successor*. Promoting a successor is how a keyspace grows.
//!
//! Invariants:
//!
//! - The time of a standby never goes back, and is fixed from [`StandbyPhase::Ending`] on.
//! - A successor reaches that phase only with all events of its read-only predecessor, which cannot
//!   become writable from then on.

use std::sync::Arc;

use starling_clock::Stamp;
use starling_storage::KeyspaceId;
use starling_wire::StandbyPhase;

use super::{Capacity, Keyspace, KeyspaceSpec, Keyspaces, Lifecycle, Stage};
use crate::base::error::Refusal;

/// How far a standby has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standby {
    /// The time up to which it has a complete backup, in milliseconds; 0 if it has none yet.
    pub until_ms: u64,
    /// How far its promotion has come.
    pub phase: StandbyPhase,
}

/// A change of standbys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StandbyChange {
    /// Create a standby, or give the existing one these settings.
    Begin {
        /// Its settings.
        spec: Box<KeyspaceSpec>,
        /// The id of the keyspace in the backup.
        former: KeyspaceId,
        /// See [`Import::source`](super::Import::source).
        source: u64,
        /// See [`Stage::Restoring`].
        disks: u64,
    },
    /// Note the times up to which these standbys have complete backups.
    Reached(Vec<(KeyspaceId, u64)>),
    /// Take these standbys to a phase.
    Enter(Vec<KeyspaceId>, StandbyPhase),
}

impl Keyspace {
    /// Whether it has more partitions than the keyspace from whose backup it was restored.
    pub(super) fn has_grown(&self) -> bool {
        let parent = self.settings.ancestors.last();
        !self.is_topic() && parent.is_some_and(|it| it.partitions < self.partitions())
    }

    /// Whether it has grown from the keyspace with this id, and so has all offsets of that one.
    pub fn has_grown_from(&self, id: KeyspaceId) -> bool {
        self.has_grown() && self.settings.ancestors.last().is_some_and(|it| it.id == id.0)
    }

    /// Whether it continues `other` with more partitions.
    pub(super) fn is_successor_of(&self, other: &Self) -> bool {
        self.lifecycle.former == Some(other.id) && self.has_grown()
    }
}

impl Keyspaces {
    /// All standbys.
    pub fn standbys(&self) -> impl Iterator<Item = (&Arc<Keyspace>, Standby)> {
        self.by_id.values().filter_map(|it| Some((it, it.lifecycle.standby?)))
    }

    /// Whether this id is that of a hidden copy which will replace a live keyspace when that
    /// keyspace's growth ends.
    pub(crate) fn is_successor(&self, id: KeyspaceId) -> bool {
        self.standbys().any(|(hidden, _)| {
            hidden.id == id
                && self.get(&hidden.settings.name).is_some_and(|it| hidden.is_successor_of(it))
        })
    }

    /// The phase of the successor of a live keyspace, if it has one.
    pub(super) fn phase_of_successor(&self, keyspace: &Keyspace) -> Option<StandbyPhase> {
        let hidden = self.restoring(&keyspace.settings.name)?;
        hidden.lifecycle.standby.filter(|_| hidden.is_successor_of(keyspace)).map(|it| it.phase)
    }

    /// Applies a change to all standbys that it names, or to none.
    pub(super) fn change_standbys(
        &mut self,
        capacity: Capacity,
        change: &StandbyChange,
        stamp: Stamp,
        members: usize,
    ) -> Result<(), Refusal> {
        let mut next = self.clone();
        match change {
            &StandbyChange::Begin { ref spec, former, source, disks } => {
                let lifecycle = Lifecycle {
                    stage: Stage::Restoring { disks },
                    former: Some(former),
                    keeps_record_keys: spec.kind.is_topic(),
                    standby: Some(Standby::default()),
                    ..Lifecycle::default()
                };
                let wanted = Keyspace::to_restore(spec, source, lifecycle, stamp, members)?;
                next.begin_standby(capacity, wanted, stamp)?;
            }
            StandbyChange::Reached(times) => {
                for &(id, until_ms) in times {
                    next.change_standby(id, stamp, |_, _, it| it.after_backup(until_ms))?;
                }
            }
            StandbyChange::Enter(ids, phase) => {
                for &id in ids {
                    next.change_standby(id, stamp, |all, hidden, it| {
                        all.standby_in_phase(hidden, it, *phase)
                    })?;
                }
            }
        }
        *self = next;
        Ok(())
    }

    fn begin_standby(
        &mut self,
        capacity: Capacity,
        wanted: Keyspace,
        stamp: Stamp,
    ) -> Result<(), Refusal> {
        let name = wanted.settings.name.as_str();
        let Some(known) = self.restoring(name).cloned() else {
            return self.add_restoring(capacity, wanted);
        };
        let origin = |it: &Keyspace| {
            let Lifecycle { stage, former, standby, .. } = it.lifecycle;
            (stage, former, standby.is_some(), it.import.map(|import| import.source))
        };
        let keeps_placement = if known.is_topic() {
            wanted.is_topic() && known.partitions() <= wanted.partitions()
        } else {
            (known.settings.kind, known.partitions()) == (wanted.settings.kind, wanted.partitions())
        };
        if origin(&known) != origin(&wanted) || !keeps_placement {
            return Err(Refusal::Lifecycle(format!(
                "another copy of keyspace {name:?} is being restored: give that up first (starling keyspace purge)"
            )));
        }
        // The replicas that have the data must stay the same.
        let mut settings = wanted.settings;
        settings.force_replication(known.settings.replication);
        self.update(Keyspace { settings, ..Keyspace::clone(&known) }, stamp);
        Ok(())
    }

    fn change_standby(
        &mut self,
        id: KeyspaceId,
        stamp: Stamp,
        change: impl FnOnce(&Self, &Keyspace, Standby) -> Result<Standby, Refusal>,
    ) -> Result<(), Refusal> {
        let known = self.get_id(id).ok_or(Refusal::KeyspaceDropped)?;
        let standby = known.lifecycle.standby.ok_or(Refusal::NotImporting)?;
        let lifecycle =
            Lifecycle { standby: Some(change(self, known, standby)?), ..known.lifecycle };
        self.update(Keyspace { lifecycle, ..Keyspace::clone(known) }, stamp);
        Ok(())
    }

    fn standby_in_phase(
        &self,
        hidden: &Keyspace,
        standby: Standby,
        phase: StandbyPhase,
    ) -> Result<Standby, Refusal> {
        use StandbyPhase::{Ending, Following, Stopped};
        match (standby.phase, phase) {
            (Ending, Following) => Err(being_promoted()),
            (Ending, Stopped | Ending) => Ok(standby),
            (Following, Ending) => Err(Refusal::Lifecycle(
                "another command has resumed the standby: promote it again".to_owned(),
            )),
            (Stopped, Ending) if !self.may_end(hidden, standby) => Err(Refusal::Lifecycle(
                "the standby may lack the last changes of its keyspace: run the command again"
                    .to_owned(),
            )),
            _ => Ok(Standby { phase, ..standby }),
        }
    }

    /// Whether a standby has applied a backup, which for a successor is from after its predecessor's seal.
    fn may_end(&self, hidden: &Keyspace, standby: Standby) -> bool {
        let live = self.get(&hidden.settings.name).filter(|it| hidden.is_successor_of(it));
        let has_all_of = |live: &Arc<Keyspace>| {
            live.is_sealed() && live.changed.time.physical_ms() <= standby.until_ms
        };
        // An unused `default` has the same id in every cluster, and is replaced without a seal.
        let is_unrelated =
            |live: &Arc<Keyspace>| live.created == Stamp::ZERO && !live.settings.is_read_only;
        standby.until_ms > 0 && live.is_none_or(|live| has_all_of(live) || is_unrelated(live))
    }
}

impl Standby {
    fn after_backup(self, until_ms: u64) -> Result<Self, Refusal> {
        if self.phase == StandbyPhase::Ending && self.until_ms < until_ms {
            return Err(being_promoted());
        }
        Ok(Self { until_ms: self.until_ms.max(until_ms), ..self })
    }
}

pub(super) fn being_promoted() -> Refusal {
    Refusal::Lifecycle(
        "a promotion or a growth is in its last step: run that command again to finish it"
            .to_owned(),
    )
}
