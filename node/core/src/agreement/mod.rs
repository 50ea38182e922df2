//! `Agreement`: accepts changes to the keyspaces from clients, agrees on them with the other
//! members, stores them, and spreads them by gossip.
//!
//! Invariants:
//!
//! - This node has one proposal at a time, with all changes that were waiting.
//! - Votes count per disk: a member with a new disk votes again once that is complete, and all
//!   forget its earlier votes. A member that knows a later disk than the proposer refuses the
//!   proposal. The new disk votes on the basis of the decided keyspaces.
//! - A vote is sent only after it is on this node's disk, and so is the confirmation of a
//!   proposal's keyspaces.
//! - What storage refuses is retried until it succeeds: both the keyspaces, and the list of those
//!   that merges keep.
//! - Ballots and registers of other nodes that are ahead of the cluster time by more than the skew
//!   bound are neither accepted nor passed on.

mod install;
pub mod proposal;
mod task;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_wire::codec::Blob;
use starling_wire::{Header, Response};

use crate::asker::Asker;
use crate::error::{Refusal, StartError};
use crate::flights::{Flights, Next, Owner, Purpose};
use crate::instant::earlier;
use crate::kernel::Kernel;
use crate::keyspaces::{Change, Import, KEYSPACES, Keyspace, Keyspaces, complete, split_stamp};
use crate::limits::CHANGES_PER_PROPOSAL_MAX;
use crate::peer::{PeerMessage, Vote};
use crate::stamps::Stamps;
use crate::storage::StorageRequest;
use crate::types::{Client, Instant};
use install::Waiter;
pub(crate) use install::bound_registers;
use proposal::{Acceptor, Proposal, ProposalOutput};
use task::{PendingChange, ProposalWork, ServedVote, Task};

/// The greatest ballot that this node has promised to take part in: 16 bytes, big-endian.
const PROMISED: &str = "keyspaces/promised";
/// The last ballot whose value this node accepted (16 bytes, big-endian), then the value.
const ACCEPTED: &str = "keyspaces/accepted";

/// This node's part in agreeing on the keyspaces.
#[derive(Debug)]
pub(crate) struct Agreement {
    /// This node's vote.
    acceptor: Acceptor,
    pub(crate) flights: Flights<Task>,
    /// Client changes that wait for their turn.
    pending: VecDeque<PendingChange>,
    /// No deadline of those is earlier.
    expire_at: Option<Instant>,
    is_proposing: bool,
    dropped: VecDeque<Arc<Keyspace>>,
    /// The flight that retries to store the keyspaces.
    keeping: Option<u64>,
}

impl Agreement {
    /// Restores the state of an earlier run. In the first run, the keyspaces are those of a new
    /// cluster.
    pub(crate) fn restore(
        kernel: &mut Kernel,
        metas: &[(String, Bytes)],
        seed: u64,
    ) -> Result<Self, StartError> {
        let find = |name: &str| {
            let Some((_, value)) = metas.iter().find(|(known, _)| known == name) else {
                return Ok(None);
            };
            let bad = || StartError::BadMeta { name: name.to_owned() };
            split_stamp(value).map(Some).ok_or_else(bad)
        };
        let (promised, _) = find(PROMISED)?.unwrap_or_default();
        let (accepted, value) = find(ACCEPTED)?.unwrap_or_default();
        let acceptor = Acceptor::new(promised, accepted, Bytes::copy_from_slice(value));
        let mut agreement = Self {
            acceptor,
            flights: Flights::new(Owner::Agreement, seed),
            pending: VecDeque::new(),
            expire_at: None,
            is_proposing: false,
            dropped: VecDeque::new(),
            keeping: None,
        };
        if let Some((stamp, value)) = find(KEYSPACES)? {
            let bad = || StartError::BadMeta { name: KEYSPACES.to_owned() };
            kernel.keyspaces = Keyspaces::decode(value).ok_or_else(bad)?;
            agreement.take_over(kernel, stamp, value);
        }
        agreement.keep_keyspaces(kernel, Waiter::Nobody);
        Ok(agreement)
    }

    /// The number of changes that wait for their turn.
    pub(crate) fn waiting(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn handle_change(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
        change: Change,
    ) -> Result<(), Refusal> {
        if let Change::Create(settings) = &change {
            // What is invalid whatever keyspaces exist is refused without asking other members.
            let complete = complete(settings, kernel.cluster.epoch().members().len())?;
            if kernel.cluster.epoch().partitions().count() < complete.partitions {
                let rule = "a keyspace has at most as many partitions as the ring";
                return Err(Refusal::KeyspaceSettingsInvalid(rule));
            }
        }
        kernel.check_disk()?;
        if !kernel.disks.is_complete() {
            return Err(Refusal::Starting);
        }
        let client = kernel.admit(client)?;
        let deadline = kernel.now.mono.plus_ms(kernel.timeout_ms(header));
        self.expire_at = earlier(self.expire_at, Some(deadline));
        self.pending.push_back(PendingChange { client, change, deadline });
        Ok(())
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.expire_at
    }

    /// Refuses the changes that have timed out before their turn.
    pub(crate) fn handle_timeout(&mut self, kernel: &mut Kernel) {
        if self.expire_at.is_none_or(|at| kernel.now.mono < at) {
            return;
        }
        self.pending.retain(|pending| {
            let is_in_time = kernel.now.mono < pending.deadline;
            if !is_in_time {
                kernel.refuse(pending.client, Refusal::KeyspacesBusy);
            }
            is_in_time
        });
        self.expire_at = self.pending.iter().map(|pending| pending.deadline).min();
    }

    /// A keyspace that was dropped.
    pub(crate) fn poll_dropped(&mut self) -> Option<Arc<Keyspace>> {
        self.dropped.pop_front()
    }

    /// Drives the flights that are ready. Returns whether there were any.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, stamps: &mut Stamps) -> bool {
        self.propose(kernel);
        let has_ready = self.flights.has_ready();
        while let Some(mut flight) = self.flights.next_ready() {
            let (mut asker, task) = Asker::of(&mut flight, kernel);
            let next = match task {
                Task::Proposal(work) => self.drive_proposal(&mut asker, work, stamps),
                Task::Vote(served) => drive_served_vote(&mut asker, served),
                Task::Keep(keep) => self.drive_keep(&mut asker, keep),
            };
            self.flights.put_back(flight, next);
        }
        has_ready
    }

    /// Starts to agree on the waiting changes, unless others are in progress.
    fn propose(&mut self, kernel: &Kernel) {
        if self.is_proposing || self.pending.is_empty() {
            return;
        }
        let count = self.pending.len().min(CHANGES_PER_PROPOSAL_MAX);
        let changes: Vec<_> = self.pending.drain(..count).map(|it| (it, Ok(()))).collect();
        let deadline = changes.iter().map(|(pending, _)| pending.deadline).min();
        let deadline = deadline.expect("there is one at least");
        let (now, own) = (kernel.now.mono, kernel.node());
        let peers = kernel.cluster.peers().filter(|&peer| kernel.membership.is_reachable(peer));
        let reachable = peers.chain([own]).collect();
        let quorum = kernel.cluster.voters().clone();
        let proposal = Proposal::new(now, own, reachable, quorum, deadline);
        let work = ProposalWork { proposal, changes, own_votes: BTreeMap::new() };
        self.flights.launch(Task::Proposal(Box::new(work)));
        self.is_proposing = true;
    }

    fn drive_proposal(
        &mut self,
        asker: &mut Asker<'_>,
        work: &mut ProposalWork,
        stamps: &mut Stamps,
    ) -> Next {
        while let Some(output) = work.proposal.poll_output() {
            match output {
                ProposalOutput::Ballot { above } => {
                    if asker.kernel.take_stamp(above).is_err() {
                        work.proposal.handle_no_ballot(Refusal::KeyspacesBusy);
                        continue;
                    }
                    let now = asker.kernel.now.mono;
                    match stamps.give(asker.kernel, asker.id, HybridTime::ZERO) {
                        Ok(Some(ballot)) => work.proposal.handle_ballot(now, ballot),
                        Ok(None) => {}
                        Err(refusal) => work.proposal.handle_no_ballot(refusal),
                    }
                }
                ProposalOutput::Make { last } => {
                    let value = make_keyspaces(asker.kernel, work, last.as_deref());
                    work.proposal.handle_value(asker.kernel.now.mono, value);
                }
                ProposalOutput::Ask { to, ask, ballot, value } if to == asker.kernel.node() => {
                    let known = asker.kernel.keyspaces_stamp;
                    let (vote, request) = self.vote(asker.kernel, ballot, known, value);
                    work.own_votes.insert(ask, vote);
                    asker.ask_storage(Purpose::Vote(ask), request);
                }
                ProposalOutput::Ask { to, ask, ballot, value } => {
                    let (ballot, known) = (ballot.into(), asker.kernel.keyspaces_stamp.into());
                    let (disks, value) = (asker.kernel.named_disks(), value.map(Blob));
                    let message = |op| PeerMessage::Propose { op, ballot, known, disks, value };
                    asker.ask_peer(to, Purpose::Vote(ask), message);
                }
                ProposalOutput::Tell { to, ballot, value } if to == asker.kernel.node() => {
                    self.take_over(asker.kernel, ballot, &value);
                    self.keep_keyspaces(asker.kernel, Waiter::Proposal(asker.id));
                }
                ProposalOutput::Tell { to, ballot, value } => {
                    let (stamp, value) = (ballot.into(), Blob(value));
                    let disks = asker.kernel.named_disks();
                    let message = |op| PeerMessage::Keyspaces { op, stamp, disks, value };
                    asker.ask_peer(to, Purpose::Keyspaces, message);
                }
                ProposalOutput::Answer(result) => answer_changes(asker.kernel, work, &result),
            }
        }
        let done = work.proposal.is_done();
        if done {
            stamps.forget(asker.id);
            self.is_proposing = false;
        }
        Next::new(done, work.proposal.poll_timeout())
    }

    /// This node's vote, and what must be on its disk before the vote is sent.
    fn vote(
        &mut self,
        kernel: &Kernel,
        ballot: Stamp,
        known: Stamp,
        value: Option<Bytes>,
    ) -> (Vote, StorageRequest) {
        self.acceptor.learn(kernel.keyspaces_stamp, || kernel.keyspaces.encode().into());
        match value {
            None => {
                let vote = self.acceptor.prepare(ballot, known);
                let promised = Bytes::copy_from_slice(&vote.promised.to_bytes());
                (vote, meta(PROMISED, promised))
            }
            Some(value) => {
                let accepted = stamped(ballot, &value);
                let vote = self.acceptor.accept(ballot, value);
                let is_accepted = vote.accepted == ballot;
                let promised = Bytes::copy_from_slice(&vote.promised.to_bytes());
                let request =
                    if is_accepted { meta(ACCEPTED, accepted) } else { meta(PROMISED, promised) };
                (vote, request)
            }
        }
    }

    /// A peer asks for a vote.
    pub(crate) fn handle_propose(
        &mut self,
        kernel: &mut Kernel,
        from: NodeId,
        op: u64,
        ballot: Stamp,
        known: Stamp,
        value: Option<Blob>,
    ) {
        // Copied, because the message may be a small part of a large buffer.
        let value = value.map(|value| Bytes::copy_from_slice(&value));
        if value.as_ref().is_some_and(|value| Keyspaces::decode(value).is_none()) {
            kernel.counters.malformed += 1;
            return;
        }
        // The votes on a lost disk are gone: two values could be decided in one ballot.
        let is_late = kernel.time.register_time_max(kernel.now) < ballot.time;
        if !kernel.disks.is_complete() || is_late || !kernel.serve(from) {
            return;
        }
        let (vote, request) = self.vote(kernel, ballot, known, value);
        let request = Some(request);
        let served = ServedVote { from, op, vote, request, durable: None };
        self.flights.launch(Task::Vote(Box::new(served)));
    }
}

/// Applies the changes to the last value.
fn make_keyspaces(kernel: &Kernel, work: &mut ProposalWork, last: Option<&[u8]>) -> Bytes {
    let mut next = kernel.keyspaces.clone();
    // No member has accepted a value that does not decode: each checks it first.
    if let Some(last) = last.and_then(Keyspaces::decode) {
        next.merge(&last);
    }
    let members = kernel.cluster.epoch().members().len();
    let ballot = work.proposal.ballot();
    for (pending, outcome) in &mut work.changes {
        *outcome = next.apply(&pending.change, ballot, members);
    }
    next.encode().into()
}

fn answer_changes(kernel: &mut Kernel, work: &mut ProposalWork, result: &Result<usize, Refusal>) {
    for (pending, outcome) in std::mem::take(&mut work.changes) {
        let nodes = match (result, &outcome) {
            (Ok(nodes), Ok(())) => u32::try_from(*nodes).unwrap_or(u32::MAX),
            (Ok(_), Err(refusal)) | (Err(refusal), _) => {
                let refusal = refusal.clone();
                kernel.refuse(pending.client, refusal);
                continue;
            }
        };
        let settings = kernel.keyspaces.get(pending.change.name()).map(|it| it.settings.clone());
        let response = match (&pending.change, settings) {
            (Change::Create(_), _) => Response::KeyspaceCreated { nodes },
            (Change::Drop { .. }, _) => Response::KeyspaceDropped { nodes },
            (Change::Import { id, .. }, _) => {
                let import = kernel.keyspaces.get_id(*id).and_then(|keyspace| keyspace.import);
                Response::Import { import: import.map(Import::to_wire), nodes }
            }
            (Change::Alter { .. }, Some(settings)) => Response::KeyspaceAltered { settings, nodes },
            (Change::Alter { name, .. }, None) => {
                Response::Error(Refusal::KeyspaceUnknown { name: name.clone() }.into())
            }
        };
        kernel.answer(pending.client, response);
    }
}

fn drive_served_vote(asker: &mut Asker<'_>, served: &mut ServedVote) -> Next {
    if let Some(request) = served.request.take() {
        asker.ask_storage(Purpose::Local, request);
    }
    if served.durable == Some(true) {
        let Vote { promised, accepted, value } = std::mem::take(&mut served.vote);
        let (promised, accepted) = (promised.into(), accepted.into());
        let value = value.map(Blob);
        let message = PeerMessage::Voted { op: served.op, promised, accepted, value };
        asker.kernel.send(served.from, message);
    }
    if served.durable.is_some() {
        asker.kernel.served(served.from);
    }
    Next::new(served.durable.is_some(), None)
}

fn stamped(stamp: Stamp, value: &[u8]) -> Bytes {
    [&stamp.to_bytes(), value].concat().into()
}

fn meta(name: &str, value: Bytes) -> StorageRequest {
    StorageRequest::Meta { name: name.to_owned(), value }
}
