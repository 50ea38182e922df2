//! Finds the locks that hold up writes, and finishes or releases locks.
//!
//! Invariants:
//!
//! - A lock is finished or released only while it has the stamp that the write names. So any number
//!   of nodes may try, however late.
//! - The held events and the release of their lock enter the same cut.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::{Lock, lock_key};
use starling_mutation::{self as mutation, Mutation};

use super::recall::result_of_written;
use super::transactions::{form_append, probe, transacted};
use super::writes::{Evaluation, Taken};
use super::{CutBuilder, LockSearch};
use crate::{
    Action, Committed, ConditionOutcome, Effect, Error, Event, OrderedWrite, StepResult,
    Transacted, TransactionWrite,
};

impl CutBuilder<'_> {
    /// The lock on a key, from this cut or an earlier one.
    pub(super) fn lock_of(&self, key: &[u8], taken: &Taken) -> Result<Option<Lock>, Error> {
        let Some(key) = taken.has_locks.then(|| lock_key(key)).flatten() else { return Ok(None) };
        Ok(match taken.newest.get(&key) {
            Some((event, _)) => Lock::of(event),
            None => self.replica.newest_head(self.log, &key)?.as_ref().and_then(Lock::of),
        })
    }

    /// The lock on the first of these keys that has one.
    pub(super) fn first_lock(
        &self,
        keys: Vec<&Bytes>,
        taken: &Taken,
    ) -> Result<Option<Lock>, Error> {
        keys.into_iter().find_map(|key| self.lock_of(key, taken).transpose()).transpose()
    }

    /// The lock that an evaluated write has to wait for. Even a conflict waits: the transaction may
    /// already be visible in another log. A retry does not, because it changes nothing.
    pub(super) fn lock_in_the_way(
        &self,
        write: &OrderedWrite,
        outcome: &ConditionOutcome,
        taken: &Taken,
    ) -> Result<Option<Lock>, Error> {
        let may_wait = match write {
            OrderedWrite::Conditional(..)
            | OrderedWrite::Append(..)
            | OrderedWrite::Update(..)
            | OrderedWrite::Records(..)
            | OrderedWrite::Erasures(..) => taken.has_locks,
            // Topics have no locks, and the other rules look for locks themselves.
            OrderedWrite::Batches { .. }
            | OrderedWrite::Expiries(..)
            | OrderedWrite::DueValues(..)
            | OrderedWrite::Transaction(_) => false,
        };
        let is_retry =
            matches!(outcome, ConditionOutcome::Repeated { .. } | ConditionOutcome::Reused);
        if !may_wait || is_retry || mutation::is(Mutation::WriteIgnoresLock) {
            return Ok(None);
        }
        self.first_lock(write.keys(), taken)
    }

    /// Waits for the locks that were taken at or before `at`, on one key or in the whole log.
    pub(super) fn settle(
        &mut self,
        key: Option<&Bytes>,
        at: Stamp,
        now_ms: u64,
        taken: &Taken,
    ) -> Result<Evaluation, Error> {
        let lock = if let Some(key) = key {
            self.lock_of(key, taken)?
        } else {
            let mut in_cut = taken.newest.values().filter_map(|(event, _)| Lock::of(event));
            match self.replica.lock_up_to(self.log, at, now_ms)? {
                LockSearch::Found(lock) => Some(lock),
                LockSearch::Absent => in_cut.find(|lock| lock.stamp <= at),
                LockSearch::Unfinished => return Ok((ConditionOutcome::Interleaved, Vec::new())),
            }
        };
        Ok(match lock.filter(|it| it.stamp <= at && !mutation::is(Mutation::PastIgnoresLocks)) {
            Some(lock) => (ConditionOutcome::Locked(Box::new(lock)), Vec::new()),
            None => transacted(Transacted::Done(Vec::new()), Vec::new()),
        })
    }

    /// The lock on a key, if it has this stamp.
    fn lock_stamped(&self, key: &[u8], stamp: Stamp, taken: &Taken) -> Result<Option<Lock>, Error> {
        let is_named =
            |lock: &Lock| lock.stamp == stamp || mutation::is(Mutation::FinishWithoutCondition);
        Ok(self.lock_of(key, taken)?.filter(is_named))
    }

    /// The events that a lock holds, as events of this log: a restore may have moved the lock.
    fn held_by(&self, lock: &Lock, taken: &mut Taken) -> Result<Vec<Event>, Error> {
        let key = lock_key(&lock.key).expect("the key is locked");
        let event = match taken.newest.get(&key) {
            Some((event, _)) => Some(event.clone()),
            None => self.replica.version_at(self.log, &key, lock.stamp)?,
        };
        let payload = event.map_or_default(|it| it.payload);
        taken.updated_bytes += payload.len();
        let held = Lock::held_in(&payload).unwrap_or_default().into_iter();
        let (keyspace, partition) = (self.log.keyspace, self.log.partition);
        Ok(held.map(|it| Event { keyspace, partition, key: lock.key.clone(), ..it }).collect())
    }

    pub(super) fn release_locks(
        &self,
        write: &TransactionWrite,
        locks: &[(Bytes, Stamp)],
        taken: &Taken,
    ) -> Result<Evaluation, Error> {
        let mut releases = Vec::with_capacity(locks.len());
        for (key, stamp) in locks {
            if let Some(lock) = self.lock_stamped(key, *stamp, taken)? {
                releases.push((lock.release(write.stamp_at(releases.len()), None), None));
            }
        }
        Ok(transacted(Transacted::Released(releases.len() == locks.len()), releases))
    }

    /// Writes what the locks hold. The releases come first, so that the log ends with an event that
    /// consumers see, and a consumer that has read it has no lag.
    pub(super) fn finish_locks(
        &mut self,
        write: &TransactionWrite,
        locks: &[Committed],
        (decision, wants_values): (Stamp, bool),
        taken: &mut Taken,
        made: &[Event],
    ) -> Result<Evaluation, Error> {
        let mut new = Vec::new();
        let mut held = vec![Vec::new(); locks.len()];
        let mut has_holder = false;
        for (committed, events) in locks.iter().zip(&mut held) {
            if let Some(lock) = self.lock_stamped(&committed.key, committed.lock, taken)? {
                new.push((lock.release(write.stamp_at(new.len()), Some(decision)), None));
                *events = self.held_by(&lock, taken)?;
                has_holder |= lock.holder.is_some();
                // Stamps are reserved only for as many events as the decision has counted.
                events.truncate(committed.effect.events().into());
            }
        }
        form_append(write.stamp_at(new.len()), &mut held.iter_mut().collect::<Vec<_>>());
        // Only from data format 6 on: an update by an older node would copy the header to its value.
        if has_holder && !mutation::is(Mutation::PastByOwnStamp) {
            held.iter_mut().flatten().for_each(|event| event.set_decision(decision));
        }
        let mut results = Vec::with_capacity(locks.len());
        for (committed, events) in locks.iter().zip(held) {
            let wants_value = wants_values && committed.effect == Effect::Update;
            results.push(match (committed.effect, events.last()) {
                (Effect::Read(Some(stamp)), _) if wants_values => {
                    let found = self.replica.version_at(self.log, &committed.key, stamp)?;
                    taken.updated_bytes += found.as_ref().map_or(0, Event::data_size);
                    let found = found.filter(|it| it.stamp == stamp && it.action == Action::Put);
                    found.map_or(StepResult::NotKept, |it| StepResult::Read(Some(it)))
                }
                (Effect::Read(Some(_)), _) => StepResult::NotKept,
                (Effect::Read(None), _) => StepResult::Read(None),
                (Effect::Check, _) => StepResult::Checked(None),
                (Effect::Write(_) | Effect::Update, Some(last)) => {
                    let value = wants_value.then(|| last.payload.clone());
                    self.result_of_writing(&events, value, taken)?
                }
                (Effect::Write(_) | Effect::Update, None) => {
                    self.find_finished(write, committed, wants_value, taken, made)?
                }
            });
            new.extend(events.into_iter().map(|event| (event, None)));
        }
        Ok(transacted(Transacted::Done(results), new))
    }

    /// The result of a writing step whose lock was finished earlier. From data format 6 on, this finds
    /// nothing, and the coordinator recalls the results from its steps.
    fn find_finished(
        &mut self,
        write: &TransactionWrite,
        committed: &Committed,
        wants_value: bool,
        taken: &mut Taken,
        made: &[Event],
    ) -> Result<StepResult, Error> {
        let of_key = write.transaction.of_key(self.log.keyspace, &committed.key);
        let request = of_key.of_part(committed.effect.events().saturating_sub(1));
        let last = Event { request, repeated: true, ..probe(write, &committed.key) };
        let Some(stamp) = self.made_before(&last, taken)? else { return Ok(StepResult::NotKept) };
        let found = self.made_at(&committed.key, stamp, made)?;
        taken.updated_bytes += found.as_ref().map_or(0, Event::data_size);
        Ok(result_of_written(stamp, found, wants_value))
    }
}
