//! Commits or releases the abandoned locks of a transaction, according to its status.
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

use starling_clock::HybridTime;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Lock, LogId};

use super::calls::{Context, Put, Stored, TransactionCall};
use super::finisher::finish;
use super::status::{Commit, NamedLock, Status, StatusKey};

/// Returns whether it has ended the abandoned `locks`. Those are empty if the cleanup has found a
/// committed status that only needs to be finished.
///
/// It gives up at its first failure, because locks that remain are found again later.
pub(super) async fn resolve(cx: &mut Context, key: StatusKey, locks: &[Lock]) -> bool {
    cx.create_table().await;
    let mut read = cx.read_status(key).await;
    while let Ok(stored) = read {
        if let Some(Stored { status: Status::Committed(commit), stamp }) = &stored {
            let is_named = |lock: &Lock| commit.locks.iter().any(|named| named.names(lock));
            if mutation::is(Mutation::DecisionByName) && !locks.iter().all(is_named) {
                return finish(cx, key, (&renamed(commit, locks), *stamp), false).await.is_ok();
            }
            // Finish the committed transaction first. Any locks that its decision does not include
            // are found again afterwards, and released then.
            if !commit.is_finished || locks.iter().any(is_named) {
                return finish(cx, key, (commit, *stamp), false).await.is_ok() && !locks.is_empty();
            }
        }
        let Some(last) = locks.iter().map(|lock| lock.stamp).max() else { break };
        let is_barred = stored
            .as_ref()
            .is_some_and(|stored| last <= stored.status.floor().unwrap_or(stored.stamp));
        // Locks that were restored from a backup need no floor, because no coordinator knows them
        // and could commit them.
        if is_barred || key.restored.is_some() || mutation::is(Mutation::ReleaseWithoutFloor) {
            return release(cx, key, locks).await;
        }
        let (old, stamp) = stored.map(|stored| (stored.status, stored.stamp)).unzip();
        // If the status holds a decision that is older than the locks, write it again unchanged,
        // because it might be about to expire.
        let new = old.map_or(Status::Open { floor: last.into() }, |old| old.raised_to(last));
        read = match cx.write_status(key, stamp, new, (last.time, HybridTime::MAX)).await {
            Put::Written(stored) => Ok(Some(stored)),
            Put::Outdated => cx.read_status(key).await,
            Put::Failed(why) | Put::Unknown(why) => Err(why),
        };
    }
    false
}

async fn release(cx: &mut Context, key: StatusKey, locks: &[Lock]) -> bool {
    let mut by_log: BTreeMap<LogId, Vec<_>> = BTreeMap::new();
    for lock in locks {
        by_log.entry(lock.log).or_default().push((lock.key.clone(), lock.stamp));
    }
    let calls = by_log
        .into_iter()
        .map(|(log, locks)| TransactionCall::release(log, key.transaction, locks));
    cx.call_all(calls.collect()).await.into_iter().all(|reply| reply.into_answer().is_ok())
}

/// Used only by a deliberate bug that the simulator must detect: changes the decision so that it
/// commits the locks that were found.
fn renamed(commit: &Commit, locks: &[Lock]) -> Commit {
    let rename = |named: &NamedLock| {
        let found = locks.iter().find(|lock| lock.key == named.key.0);
        NamedLock { stamp: found.map_or(named.stamp, |lock| lock.stamp.into()), ..named.clone() }
    };
    Commit { locks: commit.locks.iter().map(rename).collect(), ..commit.clone() }
}
