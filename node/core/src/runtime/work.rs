//! [`Work`]: what can happen to a machine in flight. [`Table`]: how the driver lets that happen,
//! whoever owns it.
//!
//! Invariants:
//!
//! - Nothing here changes the node: a machine takes note, and its subsystem carries out what
//!   follows when it drives the operation.

use starling_clock::NodeId;
use starling_storage::{ErasureReport, Outcome};

use crate::base::error::Refusal;
use crate::clock::instant::Instant;
use crate::local::replica::{Declined, ReplicaAnswer};
use crate::local::storage::{StorageAnswer, StorageFailure};
use crate::peer::logs::LogReply;
use crate::peer::{ConditionAnswer, MemberReport, QueueAnswer, Vote, WriteOutcome};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Operations, RequestPurpose};

/// The reply to a request.
#[derive(Debug)]
pub(crate) enum Reply {
    Outcomes(Vec<WriteOutcome>),
    Read(ReplicaAnswer),
    Vote(Vote),
    KeyspacesKept,
    Storage(StorageAnswer),
    Logs(Vec<LogReply>),
    Condition(ConditionAnswer),
    Report(Box<MemberReport>),
    /// With the greatest hybrid time that the peer has seen.
    Erased(ErasureReport, u64),
    Queue(QueueAnswer),
    /// The request could not be sent.
    Unsent,
}

impl Reply {
    /// The reply as a peer would give it, if the request is one that peers get too. A
    /// request that was not sent fails as if the peer were overloaded: it has not seen it.
    fn like_a_peer(self, purpose: RequestPurpose) -> Self {
        match (purpose, self) {
            (RequestPurpose::Write(_), Self::Storage(answer)) => Self::Outcomes(match answer {
                StorageAnswer::Applied(outcomes) => outcomes.into_iter().map(outcome).collect(),
                StorageAnswer::PartlyApplied(results) => {
                    results.into_iter().map(|it| it.map_or_else(failed_outcome, outcome)).collect()
                }
                StorageAnswer::Failed(failure) => vec![failed_outcome(failure)],
                _ => vec![WriteOutcome::Invalid],
            }),
            (RequestPurpose::Write(_), Self::Unsent) => {
                Self::Outcomes(vec![WriteOutcome::Overloaded])
            }
            (RequestPurpose::Read(_), Self::Storage(answer)) => Self::Read(answer.into()),
            (RequestPurpose::Read(_), Self::Unsent) => {
                Self::Read(ReplicaAnswer::Declined(Declined::Overloaded))
            }
            (_, reply) => reply,
        }
    }

    /// The answer of this node's storage, to a request that no peer gets.
    pub(crate) fn into_storage(self) -> Result<StorageAnswer, Mismatch> {
        if let Self::Storage(answer) = self { Ok(answer) } else { Err(Mismatch) }
    }
}

/// A reply, with who sent it and what the request was for.
#[derive(Debug)]
pub(crate) struct Replied {
    pub(crate) from: NodeId,
    pub(crate) purpose: RequestPurpose,
    pub(crate) reply: Reply,
}

/// A reply is of the wrong kind for its request, as the outcome of a write is for a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mismatch;

/// What became of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerEvent {
    /// It is connected again.
    Reachable,
    /// It does not answer.
    Unreachable,
    /// It has another disk: answers of the previous one no longer count.
    Replaced,
}

/// A machine in flight. After each of these calls, its subsystem drives it.
pub(crate) trait Work {
    /// An open request has its reply.
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch>;

    /// Its timer has expired.
    fn handle_timeout(&mut self, _kernel: &Kernel) {}

    /// Returns whether the event affects it. Only then is it driven.
    fn handle_peer(&mut self, _now: Instant, _node: NodeId, _event: PeerEvent) -> bool {
        false
    }

    /// A peer has become [degraded](crate::Degradation), or `node` is this node and has given up
    /// its duties. Returns whether that affects the machine. Only then is it driven.
    fn handle_degraded(&mut self, _kernel: &Kernel, _node: NodeId) -> bool {
        false
    }

    /// Another epoch has been installed. Returns whether the machine restarts: then its open
    /// requests are forgotten, and it is driven.
    fn handle_epoch(&mut self, _kernel: &Kernel) -> bool {
        false
    }

    /// It has waited for a stamp: it may ask again, or gets none.
    fn handle_stamps(&mut self, _refusal: Option<Refusal>) {}
}

/// An operation that only waits for this node's storage.
#[derive(Debug, Default)]
pub(crate) struct StorageCall<T = ()> {
    /// What its subsystem must remember meanwhile.
    pub(crate) state: T,
    pub(crate) answer: Option<StorageAnswer>,
}

impl<T> StorageCall<T> {
    pub(crate) fn new(state: T) -> Self {
        Self { state, answer: None }
    }
}

impl<T> Work for StorageCall<T> {
    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        self.answer = Some(replied.reply.into_storage()?);
        Ok(())
    }
}

/// The operations of any subsystem.
pub(crate) trait Table {
    /// Passes a reply to the operation that sent the request `op` to `from`, if that is still open.
    fn deliver(
        &mut self,
        kernel: &Kernel,
        op: u64,
        from: NodeId,
        reply: Reply,
    ) -> Result<(), Mismatch>;
    /// See [`Operations::is_ready`].
    fn is_ready(&self, id: u64) -> bool;
    /// Wakes the operations whose timers have expired.
    fn wake(&mut self, kernel: &Kernel);
    /// See [`Work::handle_peer`].
    fn handle_peer(&mut self, now: Instant, node: NodeId, event: PeerEvent);
    /// See [`Work::handle_degraded`].
    fn handle_degraded(&mut self, kernel: &Kernel, node: NodeId);
    /// See [`Work::handle_epoch`].
    fn handle_epoch(&mut self, kernel: &Kernel);
    /// See [`Work::handle_stamps`].
    fn handle_stamps(&mut self, id: u64, refusal: Option<Refusal>);
}

impl<W: Work> Table for Operations<W> {
    fn deliver(
        &mut self,
        kernel: &Kernel,
        op: u64,
        from: NodeId,
        reply: Reply,
    ) -> Result<(), Mismatch> {
        let Some((work, purpose)) = self.answered(op, from) else { return Ok(()) };
        work.handle_reply(kernel, Replied { from, purpose, reply: reply.like_a_peer(purpose) })
    }

    fn is_ready(&self, id: u64) -> bool {
        Self::is_ready(self, id)
    }

    fn wake(&mut self, kernel: &Kernel) {
        while let Some(work) = self.next_due(kernel.now.mono) {
            work.handle_timeout(kernel);
        }
    }

    fn handle_peer(&mut self, now: Instant, node: NodeId, event: PeerEvent) {
        self.tell_all(|operation| {
            let is_affected = operation.work.handle_peer(now, node, event);
            if is_affected && event == PeerEvent::Replaced {
                operation.requests.forget(node);
            }
            is_affected
        });
    }

    fn handle_degraded(&mut self, kernel: &Kernel, node: NodeId) {
        self.tell_all(|operation| operation.work.handle_degraded(kernel, node));
    }

    fn handle_epoch(&mut self, kernel: &Kernel) {
        self.tell_all(|operation| {
            let restarts = operation.work.handle_epoch(kernel);
            if restarts {
                operation.requests.forget_all();
            }
            restarts
        });
    }

    fn handle_stamps(&mut self, id: u64, refusal: Option<Refusal>) {
        if let Some(work) = self.tell(id) {
            work.handle_stamps(refusal);
        }
    }
}

/// Storage's outcome for one event, as peers are told.
fn outcome(outcome: Outcome) -> WriteOutcome {
    match outcome {
        Outcome::Applied { newest: true, .. } => WriteOutcome::Applied,
        Outcome::Applied { newest: false, .. } => WriteOutcome::Older,
        Outcome::Duplicate => WriteOutcome::Duplicate,
        Outcome::BelowFloor { .. } => WriteOutcome::BelowFloor,
        Outcome::Replaced => WriteOutcome::Replaced,
        Outcome::Superseded { newest } => WriteOutcome::Superseded(newest.into()),
        Outcome::Late => WriteOutcome::Late,
        Outcome::Closed { closed } => WriteOutcome::Closed(closed.into()),
        // Not the outcome of an event.
        Outcome::Hinted { .. } | Outcome::Done => WriteOutcome::Invalid,
    }
}

/// Why storage took none of the events, as peers are told.
fn failed_outcome(failure: StorageFailure) -> WriteOutcome {
    match failure {
        StorageFailure::Full => WriteOutcome::Full,
        StorageFailure::Poisoned => WriteOutcome::Poisoned,
        StorageFailure::Invalid => WriteOutcome::Invalid,
        // Storage could not read whether the event exists: nothing was written, and a retry may
        // work.
        StorageFailure::Damaged
        | StorageFailure::Busy
        | StorageFailure::OutOfFiles
        | StorageFailure::Lacking => WriteOutcome::Overloaded,
    }
}
