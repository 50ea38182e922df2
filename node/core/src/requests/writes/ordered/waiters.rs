//! [`Waiters`]: the ordered writes that wait at this proposer for locked keys.
//!
//! The queue only makes waiting fair and cheap. Whether a key is locked is decided in a cut, and a
//! waiter that nobody wakes tries again by itself.
//!
//! Invariants:
//!
//! - A request for locks never passes an older waiter that wants one of its keys. So a transaction
//!   with several hot keys cannot be starved.
//! - Writes that take no lock delay nobody, so they never wait for their turn.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_event::Holder;
use starling_storage::{LockTerms, LogId, OrderedWrite, Phase};

/// The age of a waiter, and its operation.
type Rank = (Holder, u64);

/// The waiters of each key, oldest first, and whether each of them asks for locks.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    by_key: BTreeMap<(LogId, Bytes), BTreeMap<Rank, bool>>,
    ages: BTreeMap<u64, Holder>,
}

/// The terms of a write that asks for locks.
fn lock_terms(write: &OrderedWrite) -> Option<LockTerms> {
    match write.transaction()?.phase {
        Phase::Lock(_, terms) => Some(terms),
        Phase::Apply(_)
        | Phase::Finish { .. }
        | Phase::Release(_)
        | Phase::Recall(..)
        | Phase::Settle(..) => None,
    }
}

/// The age of a write that begins to wait now. All logs must agree on the order of two transactions,
/// or each could wait for the other.
fn age_of(write: &OrderedWrite, now_ms: u64) -> Holder {
    let began_ms = lock_terms(write).map_or(now_ms, |terms| terms.began_ms);
    let holder = write.transaction().and_then(|it| it.holder);
    holder.unwrap_or(Holder { began_ms, ..Holder::default() })
}

fn places(write: &OrderedWrite) -> impl Iterator<Item = (LogId, Bytes)> {
    let log = write.log();
    write.keys().into_iter().map(move |key| (log, key.clone()))
}

impl Waiters {
    pub(crate) fn len(&self) -> usize {
        self.ages.len()
    }

    /// When the oldest waiter began, in milliseconds of the cluster time.
    pub(crate) fn oldest_ms(&self) -> Option<u64> {
        self.ages.values().map(|it| it.began_ms).min()
    }

    /// Adds a write, unless it waits already. It keeps its place until [`Self::leave`].
    pub(super) fn enter(&mut self, operation: u64, write: &OrderedWrite, now_ms: u64) {
        if self.ages.contains_key(&operation) {
            return;
        }
        let age = age_of(write, now_ms);
        let wants_locks = lock_terms(write).is_some();
        self.ages.insert(operation, age);
        for place in places(write) {
            self.by_key.entry(place).or_default().insert((age, operation), wants_locks);
        }
    }

    /// Whether a write that has found a lock is older than the lock's holder.
    pub(super) fn is_older(
        &self,
        operation: u64,
        write: &OrderedWrite,
        now_ms: u64,
        holder: Holder,
    ) -> bool {
        self.ages.get(&operation).copied().unwrap_or_else(|| age_of(write, now_ms)) < holder
    }

    /// Removes a write. Returns whether it has waited.
    pub(super) fn leave(&mut self, operation: u64, write: &OrderedWrite) -> bool {
        let Some(age) = self.ages.remove(&operation) else { return false };
        for place in places(write) {
            let Some(waiters) = self.by_key.get_mut(&place) else { continue };
            waiters.remove(&(age, operation));
            if waiters.is_empty() {
                self.by_key.remove(&place);
            }
        }
        true
    }

    /// Whether a write asks for the lock of a key that an older waiter wants.
    pub(super) fn is_behind_others(&self, operation: u64, write: &OrderedWrite) -> bool {
        let Some(terms) = lock_terms(write) else { return false };
        let own = (age_of(write, terms.began_ms), operation);
        let mut oldest = places(write).filter_map(|place| self.by_key.get(&place)?.keys().next());
        oldest.any(|rank| *rank < own)
    }

    /// The operations that may go on once the keys of `write` are free: first those that take no
    /// lock, and then the oldest request for the lock of each key.
    pub(super) fn next(&self, write: &OrderedWrite) -> Vec<u64> {
        if self.by_key.is_empty() {
            return Vec::new();
        }
        let mut next = Vec::new();
        for waiters in places(write).filter_map(|place| self.by_key.get(&place)) {
            let turns =
                waiters.iter().enumerate().filter(|(turn, (_, locks))| *turn == 0 || !**locks);
            next.extend(turns.map(|(_, (rank, locks))| (*locks, *rank)));
        }
        next.sort_unstable();
        next.dedup();
        next.into_iter().map(|(_, (_, operation))| operation).collect()
    }
}

#[cfg(test)]
mod tests {
    use starling_storage::{Expected, Operation, RequestId, Step, TransactionWrite};

    use super::*;

    /// A write of these keys, which asks for locks if it has a `began_ms`.
    fn write(keys: &[&'static str], began_ms: Option<u64>) -> OrderedWrite {
        let step = |key: &&'static str| Step {
            key: (*key).into(),
            expected: Expected::Older,
            operation: Operation::Read,
        };
        let steps = keys.iter().map(step).collect();
        let phase = match began_ms {
            Some(began_ms) => {
                Phase::Lock(steps, LockTerms { hold_ms: 1, payload_size_max: 1, began_ms })
            }
            None => Phase::Apply(steps),
        };
        let write = TransactionWrite::new(LogId::default(), RequestId::default(), phase);
        OrderedWrite::Transaction(Box::new(write))
    }

    #[test]
    fn the_oldest_request_reserves_all_its_keys() {
        let mut waiters = Waiters::default();
        let both = write(&["a", "b"], Some(10));
        let younger = write(&["b"], Some(20));
        let single = write(&["b"], None);
        waiters.enter(3, &younger, 30);
        waiters.enter(2, &both, 31);
        waiters.enter(1, &single, 32);
        assert!(waiters.is_behind_others(3, &younger));
        assert!(!waiters.is_behind_others(2, &both) && !waiters.is_behind_others(1, &single));
        assert_eq!(waiters.next(&younger), [1, 2]);
        assert!(waiters.leave(2, &both) && waiters.leave(1, &single));
        assert_eq!(waiters.next(&both), [3]);
        assert!(waiters.leave(3, &younger) && waiters.by_key.is_empty());
    }
}
