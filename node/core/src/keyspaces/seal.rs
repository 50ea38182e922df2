//! [`Seal`]: the passage of a keyspace from plain writes to ordered ones, or from any writes to none.
//!
//! The new setting holds for each request that begins at a member which knows of it. The seal ends once
//! no write from before is left outside the logs. `seals` does that work, and
//! `docs/internals/seals.md` describes it.
//!
//! Invariants:
//!
//! - A keyspace takes no transaction while a plain write may still enter its logs.
//! - An ordered keyspace never takes plain writes again.

use std::sync::Arc;

use starling_clock::{HybridTime, Stamp};
use starling_event::Event;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::KeyspaceId;
use starling_wire::StandbyPhase;

use super::settings::require;
use super::{Keyspace, Keyspaces, Lifecycle, WriteRule, is_internal, standby};
use crate::base::error::Refusal;

/// A seal that has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seal {
    /// When it began. Confirmations count only for the seal with this number.
    pub number: HybridTime,
    /// How far it has come.
    pub stage: SealStage,
    /// Whether the keyspace took plain writes before.
    pub follows_plain_writes: bool,
}

/// How far a seal has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealStage {
    /// Members end the writes that they coordinate, and deliver their hints.
    Quieting,
    /// Replicas refuse what still arrives, and put all their events into the logs.
    Draining,
}

/// The conductor's proposal to end a stage, which all members have confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealStep {
    /// The keyspace.
    pub id: KeyspaceId,
    /// The seal, in the stage that ends.
    pub seal: Seal,
    /// The ring epoch whose members have confirmed it.
    pub epoch: u64,
    /// The digest of their disks.
    pub disks: u64,
}

impl Keyspace {
    /// Whether it is read-only, and its logs have all events that they will get.
    pub fn is_sealed(&self) -> bool {
        self.settings.is_read_only && self.lifecycle.seal.is_none()
    }

    /// Whether a coordinator sends puts and deletes straight to the replicas.
    fn begins_plain_writes(&self) -> bool {
        !self.settings.is_ordered() && !self.settings.is_read_only
    }

    /// Whether a plain write may be outside its logs.
    pub(crate) fn may_have_plain_writes(&self) -> bool {
        self.begins_plain_writes() || self.lifecycle.seal.is_some_and(|it| it.follows_plain_writes)
    }

    /// Whether every event of the keyspace has come through a cut.
    pub(crate) fn is_ordered_only(&self) -> bool {
        self.settings.is_ordered() && !self.may_have_plain_writes() && !self.is_importing()
    }

    /// Whether its replicas accept the plain writes that coordinators send them.
    pub(crate) fn accepts_plain_writes(&self) -> bool {
        self.begins_plain_writes() || (self.is_quieting() && self.may_have_plain_writes())
    }

    /// Whether its proposers put new events into cuts.
    pub(crate) fn accepts_ordered_writes(&self) -> bool {
        !self.settings.is_read_only
            || self.is_quieting()
            || mutation::is(Mutation::SealTakesOrderedWrite)
    }

    fn is_quieting(&self) -> bool {
        self.lifecycle.seal.is_some_and(|seal| seal.stage == SealStage::Quieting)
    }

    /// The final refusal of a write.
    pub(crate) fn read_only(&self) -> Refusal {
        Refusal::ReadOnly { name: self.settings.name.0.clone() }
    }

    /// Begins a seal, in the place of one that has not ended.
    fn begin_seal(&mut self, before: &Self, stamp: Stamp) -> Result<(), Refusal> {
        require(
            !self.is_importing(),
            "an import that keeps stamps is filling the keyspace: finish that first",
        )?;
        let follows_plain_writes = before.may_have_plain_writes();
        let seal = Seal { number: stamp.time, stage: SealStage::Quieting, follows_plain_writes };
        self.lifecycle.seal = Some(seal);
        Ok(())
    }
}

impl Keyspaces {
    /// Checks a client's write against the keyspace's schema, and against its being read-only.
    ///
    /// A repeated write may have happened before either was set, so it is not refused yet. The refusal
    /// is returned as an *objection* instead: the caller must then write nothing, and refuse the write
    /// unless it finds an earlier attempt.
    pub(crate) fn check_write(
        &self,
        keyspace: &Keyspace,
        events: &[Event],
        is_repeated: bool,
    ) -> Result<Option<Refusal>, Refusal> {
        let checked = self
            .check_writable(keyspace)
            .and_then(|()| events.iter().try_for_each(|event| keyspace.check_values(event)));
        match checked {
            // An earlier attempt may yet reach the log, and so cannot be ruled out.
            Err(Refusal::ReadOnly { .. }) if is_repeated && !keyspace.is_sealed() => {
                Err(Refusal::Sealing)
            }
            Err(objection @ (Refusal::ReadOnly { .. } | Refusal::Unfit(_))) if is_repeated => {
                Ok(Some(objection))
            }
            checked => checked.map(|()| None),
        }
    }

    /// Checks that a keyspace is not read-only. If it is so only for a growth, the client is told to
    /// try again.
    pub(crate) fn check_writable(&self, keyspace: &Keyspace) -> Result<(), Refusal> {
        if !keyspace.settings.is_read_only {
            return Ok(());
        }
        let is_growing = Some(StandbyPhase::Following) < self.phase_of_successor(keyspace);
        Err(if is_growing { Refusal::Growing } else { keyspace.read_only() })
    }

    /// What a keyspace becomes when it is made read-only, or writable.
    pub(super) fn with_access(
        &self,
        known: &Keyspace,
        is_read_only: bool,
        stamp: Stamp,
    ) -> Result<Keyspace, Refusal> {
        let mut next = known.clone();
        next.settings.is_read_only = is_read_only;
        if is_read_only == known.settings.is_read_only {
            return Ok(next);
        }
        check_not_internal(known)?;
        if is_read_only {
            next.begin_seal(known, stamp)?;
        } else if self.phase_of_successor(known) == Some(StandbyPhase::Ending) {
            return Err(standby::being_promoted());
        } else {
            // A keyspace that is becoming ordered still needs its seal.
            let is_ordered = next.settings.is_ordered();
            next.lifecycle.seal.take_if(|seal| !(is_ordered && seal.follows_plain_writes));
        }
        Ok(next)
    }

    /// Ends a stage of a seal.
    pub(super) fn advance_seal(&mut self, step: &SealStep, stamp: Stamp) -> Result<(), Refusal> {
        let is_stable = self.ring().is_none_or(|ring| ring.target().is_none());
        let is_current = |it: &&Arc<Keyspace>| {
            it.lifecycle.seal == Some(step.seal) && is_stable && self.epoch() == step.epoch
        };
        let known = self.get_live(step.id).filter(is_current).ok_or(Refusal::KeyspacesBusy)?;
        let seal = match step.seal.stage {
            SealStage::Quieting => Some(Seal { stage: SealStage::Draining, ..step.seal }),
            SealStage::Draining => None,
        };
        let lifecycle = Lifecycle { seal, ..known.lifecycle };
        self.update(Keyspace { lifecycle, ..Keyspace::clone(known) }, stamp);
        Ok(())
    }
}

/// What a keyspace becomes under another rule for its writes.
pub(super) fn with_rule(
    known: &Keyspace,
    writes: WriteRule,
    stamp: Stamp,
) -> Result<Keyspace, Refusal> {
    let mut next = known.clone();
    next.settings.writes = writes;
    if writes == known.settings.writes {
        return Ok(next);
    }
    check_not_internal(known)?;
    require(writes != WriteRule::Plain, "an ordered keyspace stays ordered")?;
    next.settings.check()?;
    next.settings.check_kind()?;
    // A sealed keyspace has no write left, and a new seal would let delayed ones in again.
    if !known.settings.is_ordered() && !known.is_sealed() {
        next.begin_seal(known, stamp)?;
    }
    Ok(next)
}

fn check_not_internal(keyspace: &Keyspace) -> Result<(), Refusal> {
    require(
        !is_internal(&keyspace.settings.name),
        "the cluster's own keyspaces cannot be made ordered or read-only",
    )
}

#[cfg(test)]
mod tests {
    use starling_clock::NodeId;

    use super::*;
    use crate::keyspaces::DEFAULT_KEYSPACE;

    #[test]
    fn a_later_seal_reopens_nothing_that_an_earlier_one_has_closed() {
        let (all, stamp) = (Keyspaces::new(3), Stamp::new(HybridTime::new(9, 0), NodeId(1)));
        let plain = all.get(DEFAULT_KEYSPACE).unwrap();
        let ended = |mut keyspace: Keyspace| {
            assert!(keyspace.lifecycle.seal.take().is_some());
            keyspace
        };
        let read_only = ended(all.with_access(plain, true, stamp).unwrap());
        let both = with_rule(&read_only, WriteRule::Ordered, stamp).unwrap();
        assert!(both.is_sealed() && !both.accepts_plain_writes() && !both.accepts_ordered_writes());

        let ordered = ended(with_rule(plain, WriteRule::Ordered, stamp).unwrap());
        assert!(!all.with_access(&ordered, true, stamp).unwrap().accepts_plain_writes());
    }
}
