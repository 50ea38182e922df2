//! [`Work`]: everything that can be in flight, each machine with its client or peer. [`Resident`]:
//! machines that live as long as the node.
//!
//! Invariants:
//!
//! - Nothing here accesses the node: the owners of the machines (`writes`, `reads`, `peers`,
//!   `agreement`, ..), called by the driver, carry out their outputs.

use std::collections::BTreeMap;

use starling_clock::{HybridTime, NodeId};
use starling_storage::{Event, KeyspaceId, LogAnswer, LogRequest};
use starling_wire::RequestId;
use starling_wire::codec::Blob;

use crate::agreement::proposal::{Proposal, Vote};
use crate::anti_entropy::AntiEntropy;
use crate::asks::AskId;
use crate::changes::log_subscription::LogSubscription;
use crate::changes::subscription::Subscription;
use crate::error::Refusal;
use crate::flights::Flight;
use crate::handoff::replay::Replay;
use crate::keyspaces::Change;
use crate::peer::logs::LogReply;
use crate::peer::{ConditionAnswer, ReadAnswer, WriteOutcome};
use crate::producers::Producing;
use crate::reads::gather::ReadOutput;
use crate::reads::key::Read;
use crate::reads::scan::Scan;
use crate::replica::ReplicaAnswer;
use crate::storage::{StorageAnswer, StorageFailure, StorageRequest};
use crate::types::{Client, Instant, SubscriptionId};
use crate::writes::conditional::Conditional;
use crate::writes::import::Batch;
use crate::writes::put::{Put, PutPlan, Start};

/// Work in flight.
#[derive(Debug)]
pub(super) enum Work {
    Put(PutWork),
    Read(ReadWork),
    PendingChange(PendingChange),
    Proposal(ProposalWork),
    ServedVote(ServedVote),
    Keep(Keep),
    Replay(Replay),
    ServedWrite(ServedWrite),
    ServedRead(ServedRead),
    KeepDisks(KeepDisks),
    /// A bound of the clock that is being made durable.
    Bound(HybridTime),
    Status(Client),
    Subscription(SubscriptionWork),
    /// Reads the new changes of this node's log for those that follow it.
    Tail,
    LogSubscription(LogSubscriptionWork),
    AskedLogs(AskedLogs),
    ServedLogs(ServedLogs),
    Conditional(Box<Conditional>),
    Import(Box<Batch>),
    Produce(Box<Producing>),
}

/// A machine that lives as long as the node.
#[derive(Debug)]
pub(super) enum Resident {
    AntiEntropy(AntiEntropy),
}

/// The reply to a question.
#[derive(Debug)]
pub(super) enum Reply {
    Outcomes(Vec<WriteOutcome>),
    Read(ReplicaAnswer),
    Vote(Vote),
    KeyspacesKept,
    Storage(StorageAnswer),
    Logs(Vec<LogReply>),
    Condition(ConditionAnswer),
    /// The question could not be sent.
    Unsent,
}

impl Work {
    /// The connection to `node` is lost. Returns whether that affects this work.
    pub(super) fn handle_unreachable(&mut self, now: Instant, node: NodeId) -> bool {
        match self {
            Self::Put(work) => work.put.handle_unreachable(node),
            Self::Read(work) => work.reader.handle_unreachable(node),
            Self::Proposal(work) => work.proposal.handle_unreachable(now, node),
            Self::Replay(replay) if replay.target() == node => replay.handle_unreachable(),
            Self::AskedLogs(asked) if asked.to == node => asked.fail(),
            Self::Conditional(work) => return work.handle_unreachable(now, node),
            Self::Import(batch) => return batch.handle_unreachable(node),
            Self::Produce(work) => work.handle_reached(node, None),
            _ => return false,
        }
        true
    }

    /// `node` is connected again: resends writes that wait for it. Reads have asked other replicas
    /// meanwhile.
    pub(super) fn handle_reachable(&mut self, node: NodeId) -> bool {
        let Self::Put(work) = self else { return false };
        work.put.handle_reachable(node);
        true
    }

    /// Passes the refusal to work that waits for a stamp, or lets it ask again.
    pub(super) fn handle_stamps(&mut self, refusal: Option<&Refusal>) {
        match (self, refusal) {
            (Self::Put(work), None) => work.put.ask_again(),
            (Self::Put(work), Some(refusal)) if work.put.is_stamping() => {
                work.put.handle_no_stamp(refusal.clone());
            }
            (Self::Conditional(work), Some(refusal)) => work.refuse(refusal.clone()),
            (Self::Proposal(work), None) => work.proposal.ask_again(),
            (Self::Proposal(work), Some(refusal)) => {
                work.proposal.handle_no_ballot(refusal.clone());
            }
            _ => {}
        }
    }
}

impl Flight<Work> {
    /// `node` has another disk: answers of its previous disk no longer count. Returns whether that
    /// affects this work.
    pub(super) fn handle_replaced(&mut self, now: Instant, node: NodeId) -> bool {
        match &mut self.work {
            Work::Put(work) => work.put.handle_replaced(node),
            Work::Read(work) => work.reader.handle_replaced(node),
            Work::Proposal(work) => work.proposal.handle_replaced(now),
            Work::Replay(replay) if replay.target() == node => replay.handle_unreachable(),
            Work::AskedLogs(asked) if asked.to == node => asked.fail(),
            Work::Conditional(work) => return work.handle_unreachable(now, node),
            Work::Import(batch) => return batch.handle_unreachable(node),
            _ => return false,
        }
        self.questions.forget(node);
        true
    }
}

/// A client's write.
#[derive(Debug)]
pub(super) struct PutWork {
    pub(super) put: Put,
    pub(super) job: WriteJob,
    /// The encoded event and its dispatch number.
    encoded: Option<(u32, Blob)>,
}

/// The client of a write, and its options.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteJob {
    pub(super) client: Client,
    pub(super) request: RequestId,
    /// Distinguishes this start of the request from others.
    pub(super) token: u64,
    pub(super) sync: bool,
    /// The greatest time that the client has observed.
    pub(super) seen: HybridTime,
    /// The greatest time that the event may be stamped with.
    pub(super) until: HybridTime,
    /// When the request came. Without `until`, that limits its stamps.
    pub(super) arrived: Instant,
    /// Memory that the write takes, in bytes.
    pub(super) size: usize,
}

/// A repeated write that first looks for the event of an earlier attempt.
#[derive(Debug)]
pub(super) struct Retry {
    pub(super) job: WriteJob,
    pub(super) plan: PutPlan,
}

impl PutWork {
    pub(super) fn new(job: WriteJob, plan: PutPlan, start: Start) -> Self {
        Self { put: Put::new(plan, start), job, encoded: None }
    }

    /// The encoded event of the dispatch `attempt`.
    pub(super) fn encoded(&mut self, attempt: u32, event: &Event) -> Blob {
        match &self.encoded {
            Some((encoded, bytes)) if *encoded == attempt => bytes.clone(),
            _ => {
                let bytes = crate::peer::encode_event(event);
                self.encoded = Some((attempt, bytes.clone()));
                bytes
            }
        }
    }
}

/// A read of one key or of a page.
#[derive(Debug)]
pub(super) enum Reader {
    Read(Read),
    Scan(Scan),
}

/// The receiver of a read's result.
#[derive(Debug)]
pub(super) enum Sink {
    Client(Client),
    Retry(Box<Retry>),
    /// The result was passed on.
    Drained,
}

/// A read and its receiver.
#[derive(Debug)]
pub(super) struct ReadWork {
    pub(super) reader: Reader,
    pub(super) sink: Sink,
}

impl Reader {
    pub(super) fn handle_answer(&mut self, ask: u32, answer: ReplicaAnswer) {
        match self {
            Self::Read(read) => read.handle_answer(AskId(ask), answer),
            Self::Scan(scan) => scan.handle_answer(AskId(ask), answer),
        }
    }

    pub(super) fn handle_repaired(&mut self, ask: u32, outcomes: &[WriteOutcome]) {
        match self {
            Self::Read(read) => read.handle_repaired(AskId(ask), outcomes),
            Self::Scan(scan) => scan.handle_repaired(AskId(ask), outcomes),
        }
    }

    fn handle_unreachable(&mut self, node: NodeId) {
        match self {
            Self::Read(read) => read.handle_unreachable(node),
            Self::Scan(scan) => scan.handle_unreachable(node),
        }
    }

    fn handle_replaced(&mut self, node: NodeId) {
        match self {
            Self::Read(read) => read.handle_replaced(node),
            Self::Scan(scan) => scan.handle_replaced(node),
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        match self {
            Self::Read(read) => read.handle_timeout(now),
            Self::Scan(scan) => scan.handle_timeout(now),
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        match self {
            Self::Read(read) => read.poll_timeout(),
            Self::Scan(scan) => scan.poll_timeout(),
        }
    }

    pub(super) fn poll_output(&mut self) -> Option<ReadOutput> {
        match self {
            Self::Read(read) => read.poll_output(),
            Self::Scan(scan) => scan.poll_output(),
        }
    }
}

/// A peer's write, in progress in this node's storage.
#[derive(Debug)]
pub(super) struct ServedWrite {
    pub(super) from: NodeId,
    pub(super) op: u64,
    /// Taken when it is sent to storage.
    pub(super) request: Option<StorageRequest>,
    /// One per event; `None`: storage decides.
    pub(super) outcomes: Vec<Option<WriteOutcome>>,
    pub(super) done: bool,
}

impl ServedWrite {
    /// Takes storage's outcomes: one per event that it was given, or one for all.
    pub(super) fn handle_outcomes(&mut self, outcomes: &[WriteOutcome]) {
        let open = self.outcomes.iter_mut().filter(|outcome| outcome.is_none());
        let last = outcomes.last().copied().unwrap_or(WriteOutcome::Invalid);
        let given = outcomes.iter().copied().chain(std::iter::repeat(last));
        for (slot, outcome) in open.zip(given) {
            *slot = Some(outcome);
        }
        self.done = true;
    }
}

/// A peer's read, in progress in this node's storage.
#[derive(Debug)]
pub(super) struct ServedRead {
    pub(super) from: NodeId,
    pub(super) op: u64,
    pub(super) request: Option<StorageRequest>,
    pub(super) answer: Option<ReadAnswer>,
}

/// A client's change to the keyspaces, waiting for its turn.
#[derive(Clone, Debug)]
pub(super) struct PendingChange {
    pub(super) client: Client,
    pub(super) change: Change,
    pub(super) deadline: Instant,
}

/// Changes to the keyspaces that are being agreed on.
#[derive(Debug)]
pub(super) struct ProposalWork {
    pub(super) proposal: Proposal,
    /// The changes, each with its result in the latest value proposed.
    pub(super) wishes: Vec<(PendingChange, Result<(), Refusal>)>,
    /// This node's votes that are not on its disk yet, by question number.
    pub(super) own_votes: BTreeMap<u32, Vote>,
}

impl ProposalWork {
    /// Storage has stored this node's vote, or failed to.
    pub(super) fn handle_own_vote(&mut self, now: Instant, own: NodeId, ask: u32, kept: bool) {
        let vote = self.own_votes.remove(&ask);
        if let Some(vote) = vote.filter(|_| kept) {
            self.proposal.handle_vote(now, own, ask, vote);
        }
    }
}

/// A vote for another member's ballot, being made durable.
#[derive(Debug)]
pub(super) struct ServedVote {
    pub(super) from: NodeId,
    pub(super) op: u64,
    pub(super) vote: Vote,
    /// Taken when it is sent to storage.
    pub(super) request: Option<StorageRequest>,
    /// `Some(false)`: storage failed, so no vote is sent.
    pub(super) durable: Option<bool>,
}

/// Who waits for the keyspaces to be on this node's disk.
#[derive(Clone, Copy, Debug)]
pub(super) enum Waiter {
    Nobody,
    Peer {
        from: NodeId,
        op: u64,
    },
    /// A flight of this node.
    Proposal(u64),
}

/// Progress of storing the keyspaces.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kept {
    /// Not requested yet, or to be retried at this time.
    Not {
        from: Instant,
    },
    /// This many requests are unanswered.
    Asked {
        open: u8,
        failed: bool,
    },
    Done,
    /// Storage refuses writes until the node is restarted. Other members have the keyspaces.
    Poisoned,
}

/// The known keyspaces, being stored.
#[derive(Debug)]
pub(super) struct Keep {
    pub(super) waiter: Waiter,
    pub(super) kept: Kept,
}

impl Keep {
    /// Storage answered one of the requests; failures are retried later.
    pub(super) fn handle_kept(&mut self, now: Instant, retry_ms: u64, answer: &StorageAnswer) {
        let Kept::Asked { open, failed } = self.kept else { return };
        let failed = failed || !matches!(answer, StorageAnswer::Done);
        self.kept = match answer {
            StorageAnswer::Failed(StorageFailure::Poisoned) => Kept::Poisoned,
            _ if 1 < open => Kept::Asked { open: open - 1, failed },
            _ if failed => Kept::Not { from: now.plus_ms(retry_ms) },
            _ => Kept::Done,
        };
    }
}

/// The table of disks being made durable, and the peer that waits for it.
#[derive(Debug)]
pub(super) struct KeepDisks {
    pub(super) revision: u64,
    pub(super) to: Option<NodeId>,
    pub(super) asked: bool,
    pub(super) durable: Option<bool>,
}

/// A client's subscription to this node's changes.
#[derive(Debug)]
pub(super) struct SubscriptionWork {
    pub(super) id: SubscriptionId,
    pub(super) machine: Subscription,
}

/// A client's subscription to the logs of partitions.
#[derive(Debug)]
pub(super) struct LogSubscriptionWork {
    pub(super) reader: LogReader,
    pub(super) machine: LogSubscription,
}

/// Who reads the logs of partitions.
#[derive(Clone, Copy, Debug)]
pub(super) enum LogReader {
    Client(SubscriptionId),
    /// The screen of this keyspace.
    Screen(KeyspaceId),
}

/// Requests about logs that a replica, perhaps this node, is asked together.
#[derive(Debug)]
pub(super) struct AskedLogs {
    pub(super) to: NodeId,
    /// Events that it lacks. Taken when they are sent.
    pub(super) copies: Vec<Event>,
    pub(super) requests: Vec<LogRequest>,
    /// Copies of decided events, which the replica gets as hints if it does not answer by
    /// `hint_at`.
    pub(super) decided: Vec<Event>,
    pub(super) hint_at: Instant,
    pub(super) is_sent: bool,
    /// One per request; `None`: refused.
    pub(super) answers: Option<Vec<Option<LogAnswer>>>,
    pub(super) deadline: Instant,
}

impl AskedLogs {
    pub(super) fn new(
        to: NodeId,
        copies: Vec<Event>,
        requests: Vec<LogRequest>,
        deadline: Instant,
    ) -> Self {
        Self {
            to,
            copies,
            requests,
            decided: Vec::new(),
            hint_at: deadline,
            is_sent: false,
            answers: None,
            deadline,
        }
    }

    /// There is no answer.
    pub(super) fn fail(&mut self) {
        self.answers = Some(vec![None; self.requests.len()]);
    }

    /// This node's storage has answered.
    pub(super) fn handle_storage(&mut self, answer: StorageAnswer) {
        self.answers = Some(log_answers(answer, self.requests.len()));
    }
}

/// A peer's requests about logs, in progress in this node's storage.
#[derive(Debug)]
pub(super) struct ServedLogs {
    pub(super) from: NodeId,
    pub(super) op: u64,
    /// Events to apply first. Taken when they are sent to storage.
    pub(super) copies: Vec<Event>,
    /// Those that storage is asked.
    pub(super) requests: Vec<LogRequest>,
    /// One per request of the peer: whether storage is asked.
    pub(super) is_asked: Vec<bool>,
    pub(super) is_sent: bool,
    /// One per request that storage is asked; `None`: it failed.
    pub(super) answers: Option<Vec<Option<LogAnswer>>>,
}

impl ServedLogs {
    /// This node's storage has answered.
    pub(super) fn handle_storage(&mut self, answer: StorageAnswer) {
        self.answers = Some(log_answers(answer, self.requests.len()));
    }
}

/// Storage's answers to `requests` requests; `None` if it failed.
fn log_answers(answer: StorageAnswer, requests: usize) -> Vec<Option<LogAnswer>> {
    match answer {
        StorageAnswer::Logs(answers) => answers.into_iter().map(Some).collect(),
        _ => vec![None; requests],
    }
}
