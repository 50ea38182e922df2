//! [`Finisher`]: writes what the locks of a committed transaction hold, in all its logs.
//!
//! Invariants:
//!
//! - The events are stamped after the decision, so a restore that has any of them has the decision.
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

/// A round that finishes all logs.
#[derive(Debug)]
pub(super) struct Finisher {
    key: StatusKey,
    pub(super) commit: Commit,
    /// The stamp of the status.
    decision: Stamp,
    /// For each call of the round, the places of its locks in the decision.
    places: Vec<Vec<usize>>,
}

impl Finisher {
    /// Asks all logs. If their keyspaces are purged, there is no call, and the caller goes on with
    /// [`Self::end`] at once.
    ///
    /// # Errors
    /// If this node cannot write to a keyspace yet. Then no log is asked.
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

    /// Takes the replies. Returns the outcome for each lock of the decision.
    ///
    /// # Errors
    /// If a log may still have its locks. They will be found overdue.
    pub(super) fn end(
        &self,
        replies: Vec<Reply>,
        turn: &mut Turn<'_>,
    ) -> Result<Vec<StepOutcome>, Refusal> {
        let mut outcomes = vec![StepOutcome::NotKept; self.commit.locks.len()];
        // A restore that finds the status finished must find the locks gone too. It takes whole
        // milliseconds, so the first stamp of each finish is enough.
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

/// The log of a lock; `None` if its keyspace is gone for good. A keyspace that is only dropped still
/// takes the events, because an undrop can bring it back.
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
