//! `Agreement`: accepts changes to the keyspaces and the ring, agrees on them with the other
//! members, stores them, and spreads them by gossip.
//!
//! Invariants:
//!
//! - This node has one proposal at a time, with the changes that were waiting, up to the first of the ring.
//! - A node votes only in the epoch that it has installed, and installs only decided values.
//! - Votes count per disk: a member with a new disk votes again once that is complete, and all
//!   forget its earlier votes. A member that knows a later disk than the proposer refuses the
//!   proposal. The new disk votes on the basis of the decided keyspaces.
//! - A vote is sent only after it is on this node's disk, and so is the confirmation of a
//!   proposal's keyspaces.
//! - What storage refuses is retried until it succeeds: both the keyspaces, and the list of those
//!   that merges keep.
//! - Ballots and registers of other nodes that are ahead of the cluster time by more than the skew
//!   bound are neither accepted nor passed on.

mod changes;
mod contracts;
mod install;
mod last_value;
pub mod proposal;
mod purges;
mod requests;
mod task;
mod voter;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::KeyspaceId;
use starling_wire::codec::Blob;
use starling_wire::{Header, RingResponse};

use crate::base::error::{Refusal, StartError};
use crate::base::limits::CHANGES_PER_PROPOSAL_MAX;
use crate::base::types::{Client, Instant};
use crate::clock::instant::earlier;
use crate::clock::limit::Limit;
use crate::clock::stamps::Stamps;
use crate::keyspaces::{Change, Fingerprint, Keyspace, RingChange};
use crate::local::storage::StorageRequest;
use crate::peer::{PeerMessage, RingMessage, Vote};
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::topology::format::Features;
use crate::topology::ring::FOUNDING_EPOCH;
pub(crate) use changes::{first_ring, nodes_for_keyspaces};
pub(crate) use install::bound_registers;
use install::{Decided, Waiter};
use last_value::LastValue;
use proposal::{Proposal, ProposalOutput};
pub(crate) use requests::{latest_time_ms, restores_before};
use task::{PendingChange, ProposalWork, ServedVote, Task};
pub(crate) use voter::Voter;

/// How long a step of a ring change may take to be decided, in milliseconds.
const STEP_TIMEOUT_MS: u64 = 5000;

/// This node's part in agreeing on the keyspaces.
#[derive(Debug)]
pub(crate) struct Agreement {
    pub(crate) voter: Voter,
    pub(crate) operations: Operations<Task>,
    /// Client changes that wait for their turn.
    pending: VecDeque<PendingChange>,
    /// No deadline of those is earlier.
    expire_at: Option<Instant>,
    is_proposing: bool,
    dropped: VecDeque<Arc<Keyspace>>,
    purged: VecDeque<KeyspaceId>,
    /// The operation that tries again to store the keyspaces.
    keeping: Option<u64>,
    /// The latest decided value of a later epoch, which is being stored.
    next: Option<Decided>,
    /// Values of later epochs that are on disk, and who waits for each.
    stored: Vec<(Decided, Waiter)>,
    /// A step of a ring change is waiting or being proposed.
    has_step: bool,
    /// When to look whether dropped keyspaces are to be purged.
    look_at: Instant,
    last_value: LastValue,
    /// The latest revision of the kernel's keyspaces that is on this node's disk.
    kept_revision: Option<u64>,
    /// The clients whose changes have begun seals. `Seals` takes them over.
    pub(crate) seal_waiters: Vec<SealWaiter>,
}

/// A client that is answered once the seal of a keyspace has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SealWaiter {
    pub(crate) client: Client,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) deadline: Instant,
}

impl Agreement {
    /// Restores the state of an earlier run. In the first run, the keyspaces are those of a new
    /// cluster.
    pub(crate) fn restore(
        kernel: &mut Kernel,
        metas: &[(String, Bytes)],
        ids: &mut OperationIds,
    ) -> Result<Self, StartError> {
        let mut agreement = Self {
            voter: Voter::restore(kernel.epoch(), metas)?,
            next: None,
            stored: Vec::new(),
            has_step: false,
            look_at: kernel.now.mono,
            last_value: LastValue::default(),
            kept_revision: None,
            seal_waiters: Vec::new(),
            operations: Operations::new(ids),
            pending: VecDeque::new(),
            expire_at: None,
            is_proposing: false,
            dropped: VecDeque::new(),
            purged: VecDeque::new(),
            keeping: None,
        };
        if Stamp::ZERO < kernel.keyspaces_stamp {
            install::publish(kernel);
        }
        agreement.keep_keyspaces(kernel, Waiter::Nobody);
        Ok(agreement)
    }

    /// Whether this revision of the kernel's keyspaces, or a later one, is on this node's disk.
    pub(crate) fn has_kept(&self, revision: u64) -> bool {
        Some(revision) <= self.kept_revision
    }

    /// The number of clients' changes that wait for their turn.
    pub(crate) fn waiting(&self) -> usize {
        self.pending.iter().filter(|pending| pending.client.is_some()).count()
    }

    /// Queues a client's change whose retries need not be recognized.
    pub(crate) fn handle_change(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
        change: Change,
    ) -> Result<(), Refusal> {
        self.admit_change(kernel, client, header, change, None)
    }

    fn admit_change(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
        change: Change,
        request: Option<Fingerprint>,
    ) -> Result<(), Refusal> {
        if change.needs_ring(&kernel.keyspaces) {
            kernel.require(Features::has_ring_changes)?;
        }
        check_ready(kernel)?;
        let limit = Limit::admit(kernel, header)?;
        let client = kernel.admit(client)?;
        let pending = PendingChange::new(Some(client), change, kernel.deadline(header), limit);
        self.queue(PendingChange { request, ..pending });
        Ok(())
    }

    /// An operator changes the ring, and gets `response` if that is decided. The client is admitted.
    pub(crate) fn change_ring(
        &mut self,
        client: Client,
        (change, request): (RingChange, Option<Fingerprint>),
        response: Option<RingResponse>,
        deadline: Instant,
        limit: Limit,
    ) {
        let pending = PendingChange::new(Some(client), Change::Ring(change), deadline, limit);
        self.queue(PendingChange { response: response.map(Box::new), request, ..pending });
    }

    /// Proposes the next step of a ring change, unless one is being proposed.
    pub(crate) fn step(&mut self, kernel: &Kernel, step: RingChange) {
        if !std::mem::replace(&mut self.has_step, true) {
            self.queue_own(kernel, Change::Ring(step));
        }
    }

    /// Queues a change that no client waits for.
    pub(crate) fn queue_own(&mut self, kernel: &Kernel, change: Change) {
        let deadline = kernel.now.mono.plus_ms(STEP_TIMEOUT_MS);
        self.queue(PendingChange::new(None, change, deadline, Limit::NONE));
    }

    fn queue(&mut self, pending: PendingChange) {
        self.expire_at = earlier(self.expire_at, Some(pending.deadline));
        self.pending.push_back(pending);
    }

    fn answer(&mut self, kernel: &mut Kernel, pending: PendingChange, nodes: Result<u32, Refusal>) {
        self.has_step &= pending.client.is_some() || !matches!(pending.change, Change::Ring(_));
        if let (Change::Alter { id: Some(keyspace), alteration, .. }, Some(client), Ok(_)) =
            (&pending.change, pending.client, &nodes)
            && alteration.may_seal()
        {
            // The client must still be listening when it is told what the seal waits for.
            let now = kernel.now.mono;
            let deadline = now.plus_ms(pending.deadline.since_ms(now) / 2);
            return self.seal_waiters.push(SealWaiter { client, keyspace: *keyspace, deadline });
        }
        changes::answer(kernel, pending, nodes);
    }

    /// A proposal has ended; on success, this many nodes have its value.
    fn answer_all(
        &mut self,
        kernel: &mut Kernel,
        work: &mut ProposalWork,
        result: &Result<usize, Refusal>,
    ) {
        let changes = std::mem::take(&mut work.changes);
        if work.is_postponed && result.is_ok() {
            for (pending, _) in changes.into_iter().rev() {
                self.expire_at = earlier(self.expire_at, Some(pending.deadline));
                self.pending.push_front(pending);
            }
            return;
        }
        for (pending, outcome) in changes {
            let nodes = result.clone().map(|nodes| u32::try_from(nodes).unwrap_or(u32::MAX));
            self.answer(kernel, pending, nodes.and_then(|nodes| outcome.map(|()| nodes)));
        }
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.expire_at
    }

    /// Refuses the changes that have timed out before their turn.
    pub(crate) fn handle_timeout(&mut self, kernel: &mut Kernel) {
        self.look_at_dropped(kernel);
        if self.expire_at.is_none_or(|at| kernel.now.mono < at) {
            return;
        }
        for pending in std::mem::take(&mut self.pending) {
            if kernel.now.mono < pending.deadline {
                self.pending.push_back(pending);
            } else {
                self.answer(kernel, pending, Err(Refusal::KeyspacesBusy));
            }
        }
        self.expire_at = self.pending.iter().map(|pending| pending.deadline).min();
    }

    pub(crate) fn has_dropped(&self) -> bool {
        !self.dropped.is_empty()
    }

    /// A keyspace that was dropped.
    pub(crate) fn poll_dropped(&mut self) -> Option<Arc<Keyspace>> {
        self.dropped.pop_front()
    }

    pub(crate) fn has_purged(&self) -> bool {
        !self.purged.is_empty()
    }

    /// A keyspace that is gone for good.
    pub(crate) fn poll_purged(&mut self) -> Option<KeyspaceId> {
        self.purged.pop_front()
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, stamps: &mut Stamps) {
        self.propose(kernel);
        drive_ready!(self.operations, kernel, |context, task| match task {
            Task::Proposal(work) => self.drive_proposal(context, work, stamps),
            Task::Vote(served) => drive_served_vote(context, served),
            Task::Keep(keep) => self.drive_keep(context, keep),
            Task::Room(answer) => self.drive_room(context, answer.as_ref()),
        });
    }

    pub(crate) fn may_propose(&self) -> bool {
        !self.is_proposing && !self.pending.is_empty()
    }

    /// Starts to agree on the waiting changes, unless others are in progress.
    fn propose(&mut self, kernel: &Kernel) {
        if !self.may_propose() {
            return;
        }
        let of_ring = self.pending.iter().position(|it| it.change.needs_ring(&kernel.keyspaces));
        let count = of_ring.map_or(self.pending.len(), |at| at + 1).min(CHANGES_PER_PROPOSAL_MAX);
        let changes: Vec<_> = self.pending.drain(..count).map(|it| (it, Ok(()))).collect();
        let deadline = changes.iter().map(|(pending, _)| pending.deadline).min();
        let deadline = deadline.expect("there is at least one");
        let (now, own) = (kernel.now.mono, kernel.node());

        let quorum = kernel.cluster.voters().clone();
        let mut proposal =
            Proposal::new(now, own, kernel.reachable_members().collect(), quorum, deadline);
        for &node in kernel.degraded.keys().filter(|&&it| it != own) {
            proposal.handle_degraded(now, node);
        }
        let mut work =
            ProposalWork { proposal, changes, is_postponed: false, own_votes: BTreeMap::new() };
        if kernel.has_given_up_duties || work.is_better_off_elsewhere(kernel) {
            work.proposal.handle_degraded(now, own);
        }
        self.operations.launch(Task::Proposal(Box::new(work)));
        self.is_proposing = true;
    }

    fn drive_proposal(
        &mut self,
        context: &mut OperationContext<'_>,
        work: &mut ProposalWork,
        stamps: &mut Stamps,
    ) -> Next {
        while let Some(output) = work.proposal.poll_output() {
            match output {
                ProposalOutput::Ballot { above } => {
                    if context.kernel.take_stamp(above).is_err() {
                        work.proposal.handle_no_ballot(Refusal::KeyspacesBusy);
                        continue;
                    }
                    let now = context.kernel.now.mono;
                    match stamps.give(context.kernel, context.id, HybridTime::ZERO) {
                        Ok(Some(ballot)) => work.proposal.handle_ballot(now, ballot),
                        Ok(None) => {}
                        Err(refusal) => work.proposal.handle_no_ballot(refusal),
                    }
                }
                ProposalOutput::Make { last } => {
                    // Each member has checked that the value which it accepted decodes.
                    let last = last.and_then(|it| Some((self.last_value.decode(&it)?, it)));
                    let value = changes::make(context.kernel, work, last);
                    work.proposal.handle_value(context.kernel.now.mono, value);
                }
                ProposalOutput::Ask { to, number, ballot, value }
                    if to == context.kernel.node() =>
                {
                    let known = context.kernel.keyspaces_stamp;
                    let (vote, request) = self.voter.vote(context.kernel, ballot, known, value);
                    work.own_votes.insert(number, vote);
                    context.ask_storage(RequestPurpose::Vote(number), request);
                }
                ProposalOutput::Ask { to, number, ballot, value } => {
                    let (ballot, known) = (ballot.into(), context.kernel.keyspaces_stamp.into());
                    let (disks, value) = (context.kernel.named_disks(), value.map(Blob));
                    let epoch = context.kernel.epoch();
                    let message = |op| {
                        if epoch == 1 {
                            PeerMessage::Propose { op, ballot, known, disks, value }
                        } else {
                            PeerMessage::Ring(RingMessage::Propose {
                                op,
                                epoch,
                                ballot,
                                known,
                                disks,
                                value,
                            })
                        }
                    };
                    context.ask_peer(to, RequestPurpose::Vote(number), message);
                }
                ProposalOutput::Tell { to, ballot, value } if to == context.kernel.node() => {
                    self.take_over(context.kernel, ballot, &value);
                    self.keep_keyspaces(context.kernel, Waiter::Proposal(context.id));
                }
                ProposalOutput::Tell { to, ballot, value } => {
                    let (stamp, value) = (ballot.into(), Blob(value));
                    let disks = context.kernel.named_disks();
                    let message = |op| PeerMessage::Keyspaces { op, stamp, disks, value };
                    context.ask_peer(to, RequestPurpose::Keyspaces, message);
                }
                ProposalOutput::Answer(result) => self.answer_all(context.kernel, work, &result),
            }
        }
        let done = work.proposal.is_done();
        if done {
            stamps.forget(context.id);
            self.is_proposing = false;
        }
        Next::new(done, work.proposal.poll_timeout())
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
        if value.as_ref().is_some_and(|value| self.last_value.decode(value).is_none()) {
            kernel.counters.malformed += 1;
            return;
        }
        // A change of epoch 1 may have been decided after the founding was proposed.
        if kernel.epoch() == FOUNDING_EPOCH
            && self.voter.is_blank()
            && known < kernel.keyspaces_stamp
        {
            return kernel.compare_epochs(from, 0);
        }
        if let Some(value) = value.as_ref().filter(|_| mutation::is(Mutation::InstallAccepted)) {
            self.handle_value(kernel, from, ballot, value);
        }
        // The votes on a lost disk are gone: two values could be decided in one ballot.
        let is_late = kernel.time.register_time_max(kernel.now) < ballot.time;
        if !kernel.disks.is_complete() || is_late || !kernel.serve(from) {
            return;
        }
        let vote = self.voter.vote(kernel, ballot, known, value);
        self.serve_vote(from, op, vote);
    }

    /// A peer begins a recovery: see [`Voter::freeze`].
    pub(crate) fn handle_freeze(&mut self, kernel: &mut Kernel, from: NodeId, op: u64) {
        if kernel.serve(from) {
            let vote = self.voter.freeze(kernel);
            self.serve_vote(from, op, vote);
        }
    }

    fn serve_vote(&mut self, from: NodeId, op: u64, (vote, request): (Vote, StorageRequest)) {
        let served = ServedVote { from, op, vote, request: Some(request), durable: None };
        self.operations.launch(Task::Vote(Box::new(served)));
    }
}

/// Checks that this node may propose.
pub(crate) fn check_ready(kernel: &Kernel) -> Result<(), Refusal> {
    kernel.check_disk()?;
    kernel.check_duties()?;
    kernel.check_contact()?;
    if kernel.disks.is_complete() { Ok(()) } else { Err(Refusal::Starting) }
}

fn drive_served_vote(context: &mut OperationContext<'_>, served: &mut ServedVote) -> Next {
    if let Some(request) = served.request.take() {
        context.ask_storage(RequestPurpose::Local, request);
    }
    if served.durable == Some(true) {
        let Vote { promised, accepted, value } = std::mem::take(&mut served.vote);
        let (promised, accepted) = (promised.into(), accepted.into());
        let value = value.map(Blob);
        let message = PeerMessage::Voted { op: served.op, promised, accepted, value };
        context.kernel.send(served.from, message);
    }
    if served.durable.is_some() {
        context.kernel.served(served.from);
    }
    Next::new(served.durable.is_some(), None)
}
