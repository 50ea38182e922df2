//! [`Resolver`]: commits or releases the abandoned locks of a transaction, according to its status.
//!
//! The *status* is the transaction's record. If it holds a decision that commits the locks, the
//! resolver *finishes* the transaction: it has the locks' events written. Otherwise it raises the
//! status's *floor*, a timestamp at or below which no lock can commit, and then releases the locks.
//!
//! Any number of nodes may resolve the same locks, even while their coordinator is still running.
//!
//! Invariant: a lock is released only once the status prevents it from committing, and the status
//! will not expire while the lock's coordinator could still decide.

use std::collections::BTreeMap;

use starling_clock::{HybridTime, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Lock, LogId};

use super::finisher::Finisher;
use super::status::{Commit, NamedLock, Status, StatusKey};
use super::turn::{Call, Put, Reply, Stored, Turn};

/// What the resolver is waiting for.
#[derive(Debug, Default)]
enum Stage {
    #[default]
    New,
    /// Waiting for the keyspace that stores the statuses to be created.
    Creating,
    /// Waiting for the status to be read.
    Asking,
    /// Waiting for this status to be written.
    Writing(Status),
    Finishing(Finisher),
    Releasing,
}

/// See the module documentation. A resolver gives up at its first failure, because locks that
/// remain are found again later.
#[derive(Debug)]
pub(super) struct Resolver {
    key: StatusKey,
    /// The abandoned locks. Empty if the cleanup has found a committed status that only needs to be
    /// finished.
    locks: Vec<Lock>,
    stage: Stage,
}

impl Resolver {
    pub(super) fn new(key: StatusKey, locks: Vec<Lock>) -> Self {
        Self { key, locks, stage: Stage::New }
    }

    pub(super) fn key(&self) -> StatusKey {
        self.key
    }

    /// Handles the replies to the previous calls, and makes the next ones. Returns `true` when the
    /// resolver ends after successfully resolving locks.
    pub(super) fn advance(&mut self, replies: Vec<Reply>, turn: &mut Turn<'_>) -> bool {
        match std::mem::take(&mut self.stage) {
            Stage::New if turn.create_table() => self.stage = Stage::Creating,
            Stage::New | Stage::Creating => self.ask_status(turn),
            Stage::Asking => {
                if let Ok(stored) = Reply::only(replies).into_status() {
                    self.follow_status(stored, turn);
                }
            }
            Stage::Writing(status) => match Reply::only(replies).into_put() {
                Put::Written(stamp) => self.follow_status(Some(Stored { status, stamp }), turn),
                Put::Outdated => self.ask_status(turn),
                Put::Failed(_) | Put::Unknown(_) => {}
            },
            Stage::Finishing(finisher) => {
                return finisher.end(replies, turn).is_ok() && !self.locks.is_empty();
            }
            Stage::Releasing => return replies.into_iter().all(|it| it.into_answer().is_ok()),
        }
        false
    }

    fn ask_status(&mut self, turn: &mut Turn<'_>) {
        turn.get_status(self.key);
        self.stage = Stage::Asking;
    }

    fn follow_status(&mut self, stored: Option<Stored>, turn: &mut Turn<'_>) {
        if let Some(Stored { status: Status::Committed(commit), stamp }) = &stored {
            let is_named = |lock: &Lock| commit.locks.iter().any(|it| it.names(lock));
            if mutation::is(Mutation::DecisionByName) && !self.locks.iter().all(is_named) {
                return self.finish(self.renamed(commit), *stamp, turn);
            }
            // Finish the committed transaction first. Any locks that its decision does not include
            // are found again afterwards, and released then.
            if !commit.is_finished || self.locks.iter().any(is_named) {
                return self.finish(commit.clone(), *stamp, turn);
            }
        }
        let Some(last) = self.locks.iter().map(|lock| lock.stamp).max() else { return };
        let is_barred =
            stored.as_ref().is_some_and(|it| last <= it.status.floor().unwrap_or(it.stamp));
        // Locks that were restored from a backup need no floor, because no coordinator knows them
        // and could commit them.
        if is_barred || self.key.restored.is_some() || mutation::is(Mutation::ReleaseWithoutFloor) {
            return self.release(turn);
        }
        let (old, stamp) = stored.map(|it| (it.status, it.stamp)).unzip();
        // If the status holds a decision that is older than the locks, write it again unchanged,
        // because it might be about to expire.
        let new = old.map_or(Status::Open { floor: last.into() }, |it| it.raised_to(last));
        let call = turn.put_status(self.key, stamp, &new, (last.time, HybridTime::MAX));
        turn.awaited.push(call);
        self.stage = Stage::Writing(new);
    }

    fn finish(&mut self, commit: Commit, stamp: Stamp, turn: &mut Turn<'_>) {
        match Finisher::begin(self.key, (commit, stamp), false, turn) {
            Ok(finisher) if turn.awaited.is_empty() => _ = finisher.end(Vec::new(), turn),
            Ok(finisher) => self.stage = Stage::Finishing(finisher),
            Err(_) => {}
        }
    }

    fn release(&mut self, turn: &mut Turn<'_>) {
        let mut by_log: BTreeMap<LogId, Vec<_>> = BTreeMap::new();
        for lock in &self.locks {
            by_log.entry(lock.log).or_default().push((lock.key.clone(), lock.stamp));
        }
        let calls =
            by_log.into_iter().map(|(log, it)| Call::release(log, self.key.transaction, it));
        turn.awaited.extend(calls);
        self.stage = Stage::Releasing;
    }

    /// Used only by a deliberate bug that the simulator must detect: changes the decision so that
    /// it commits the locks that were found.
    fn renamed(&self, commit: &Commit) -> Commit {
        let rename = |named: &NamedLock| {
            let found = self.locks.iter().find(|it| it.key == named.key.0);
            NamedLock { stamp: found.map_or(named.stamp, |it| it.stamp.into()), ..named.clone() }
        };
        Commit { locks: commit.locks.iter().map(rename).collect(), ..commit.clone() }
    }
}
