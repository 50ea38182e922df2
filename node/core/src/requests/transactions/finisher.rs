//! [`Finisher`]: the last phase of a commit. It asks each log of a committed transaction to write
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

use starling_clock::{HybridTime, Stamp};
use starling_storage::{Committed, KeyspaceId, LogId, Phase};
use starling_wire::StepOutcome;

use super::status::{Commit, NamedLock, Status, StatusKey};
use super::turn::{Call, Reply, Turn};
use crate::base::error::Refusal;
use crate::peer::TransactionAnswer;
use crate::requests::writes::ordered::LOST;
use crate::runtime::kernel::Kernel;

/// The state of the concurrent calls that finish all logs of one transaction.
#[derive(Debug)]
pub(super) struct Finisher {
    key: StatusKey,
    pub(super) commit: Commit,
    /// The stamp of the status that holds the decision.
    decision: Stamp,
    /// For each call, the indices of its locks in `commit.locks`.
    places: Vec<Vec<usize>>,
}

impl Finisher {
    /// Sends a call to each log. If all keyspaces have been permanently deleted, there is no call
    /// to wait for, and the caller must continue with [`Self::end`] at once.
    ///
    /// # Errors
    /// If this node cannot write to one of the keyspaces yet. No call is sent in that case.
    pub(super) fn begin(
        key: StatusKey,
        (commit, decision): (Commit, Stamp),
        wants_values: bool,
        turn: &mut Turn<'_>,
    ) -> Result<Self, Refusal> {
        let mut by_log: BTreeMap<LogId, Vec<usize>> = BTreeMap::new();
        for (place, lock) in commit.locks.iter().enumerate() {
            if let Some(log) = log_of(turn.kernel, lock)? {
                by_log.entry(log).or_default().push(place);
            }
        }
        for (log, places) in &by_log {
            let locks = places.iter().map(|place| &commit.locks[*place]).map(|it| Committed {
                key: it.key.0.clone(),
                lock: it.stamp.0,
                effect: it.effect.into(),
            });
            let decided = commit.decided(key, decision);
            let phase = Phase::Finish { locks: locks.collect(), decision: decided, wants_values };
            turn.awaited.push(Call::unlock(*log, key.transaction, phase, decision.time));
        }
        Ok(Self { key, commit, decision, places: by_log.into_values().collect() })
    }

    /// Handles the replies of the logs, and marks the status as finished. Returns the outcome of
    /// the step behind each lock of the decision.
    ///
    /// # Errors
    /// If a log may still have its locks. Another node will later find them overdue, and finish
    /// that log.
    pub(super) fn end(
        &self,
        replies: Vec<Reply>,
        turn: &mut Turn<'_>,
    ) -> Result<Vec<StepOutcome>, Refusal> {
        let mut outcomes = vec![StepOutcome::NotKept; self.commit.locks.len()];
        // Stamp the finished status after every log's finish, so that a restore which sees the
        // status as finished also sees the locks released. A restore works in whole milliseconds,
        // so the first stamp of each finish is enough.
        let mut seen = self.decision.time;
        for (places, reply) in self.places.iter().zip(replies) {
            let TransactionAnswer::Done { first, steps } = reply.into_answer()? else {
                return Err(LOST);
            };
            seen = seen.max(first.0.time);
            for (place, outcome) in places.iter().zip(steps.0) {
                outcomes[*place] = outcome;
            }
        }
        if !self.commit.is_finished {
            let finished = Status::Committed(Commit { is_finished: true, ..self.commit.clone() });
            let call =
                turn.put_status(self.key, Some(self.decision), &finished, (seen, HybridTime::MAX));
            turn.detached.push(call);
        }
        Ok(outcomes)
    }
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
