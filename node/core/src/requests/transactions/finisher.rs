//! The last phase of a commit. It asks each log of a committed transaction to write
//! the events that its locks hold, and to release the locks.
//!
//! A *log* orders the writes of one partition. The *status* is the transaction's record, which
//! holds the decision to commit. A *stamp* is the timestamp of a write.
//!
//! Invariants:
//!
//! - The events are stamped after the decision, so a restore to a point in time that includes any
//!   of the events also includes the decision.
//! - The status is allowed to expire only after every log has confirmed that its locks are gone.

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_storage::{Committed, KeyspaceId, LogId, Phase};
use starling_wire::StepOutcome;

use super::calls::{Context, TransactionCall};
use super::status::{Commit, NamedLock, Status, StatusKey};
use crate::base::error::Refusal;
use crate::peer::TransactionAnswer;
use crate::runtime::kernel::Kernel;

/// Why a committed transaction is not finished. Another node will later find its locks overdue, and
/// finish it.
#[derive(Debug)]
pub(super) enum Unfinished {
    /// This node cannot write to one of the keyspaces yet, and has asked no log.
    NotAsked(Refusal),
    /// A log may still have its locks.
    Unanswered,
}

/// Finishes all logs at once, and marks the status as finished. `decision` is the stamp of the status.
/// Returns the outcome of the step behind each lock of `commit`.
pub(super) async fn finish(
    cx: &mut Context,
    key: StatusKey,
    (commit, decision): (&Commit, Stamp),
    wants_values: bool,
) -> Result<Vec<StepOutcome>, Unfinished> {
    let by_log = cx.kernel(|kernel| places_by_log(kernel, commit)).map_err(Unfinished::NotAsked)?;
    let mut calls = Vec::with_capacity(by_log.len());
    for (log, places) in &by_log {
        let locks = places.iter().map(|place| &commit.locks[*place]).map(|lock| Committed {
            key: lock.key.0.clone(),
            lock: lock.stamp.0,
            effect: lock.effect.into(),
        });
        let decided = commit.decided(key, decision);
        let phase = Phase::Finish { locks: locks.collect(), decision: decided, wants_values };
        calls.push(TransactionCall::unlock(*log, key.transaction, phase, decision.time));
    }
    let replies = cx.call_all(calls).await;

    let mut outcomes = vec![StepOutcome::NotKept; commit.locks.len()];
    // Stamp the finished status after every log's finish, so that a restore which sees the status as
    // finished also sees the locks released. A restore works in whole milliseconds, so the first stamp
    // of each finish is enough.
    let mut seen = decision.time;
    for (places, reply) in by_log.values().zip(replies) {
        let Ok(TransactionAnswer::Done { first, steps }) = reply.into_answer() else {
            return Err(Unfinished::Unanswered);
        };
        seen = seen.max(first.0.time);
        for (place, outcome) in places.iter().zip(steps.0) {
            outcomes[*place] = outcome;
        }
    }
    if !commit.is_finished {
        let finished = Status::Committed(Commit { is_finished: true, ..commit.clone() });
        let request = cx.status_write(key, Some(decision), &finished);
        cx.send(TransactionCall::MarkFinished((request, seen)));
    }
    Ok(outcomes)
}

/// The indices of the commit's locks in each log that still exists.
fn places_by_log(kernel: &Kernel, commit: &Commit) -> Result<BTreeMap<LogId, Vec<usize>>, Refusal> {
    let mut by_log: BTreeMap<LogId, Vec<usize>> = BTreeMap::new();
    for (place, lock) in commit.locks.iter().enumerate() {
        if let Some(log) = log_of(kernel, lock)? {
            by_log.entry(log).or_default().push(place);
        }
    }
    Ok(by_log)
}

/// The log that has a lock, or `None` if the keyspace has been permanently deleted. A keyspace that
/// is only dropped still gets the events, because the drop can be undone.
fn log_of(kernel: &Kernel, lock: &NamedLock) -> Result<Option<LogId>, Refusal> {
    let id = KeyspaceId(lock.keyspace);
    let Some(keyspace) = kernel.keyspaces.get_id(id) else {
        let is_purged = kernel.keyspaces.is_purged(id, lock.created.0)
            || (lock.created.0 == Stamp::ZERO && kernel.knows_all_keyspaces());
        return if is_purged { Ok(None) } else { Err(Refusal::KeyspacesMissing) };
    };
    if keyspace.is_restoring() {
        return Err(Refusal::KeyspacesMissing);
    }
    let partition = kernel.cluster.partitioning(keyspace).ring_partition_of(&lock.key);
    Ok(Some(LogId { keyspace: id, partition }))
}
