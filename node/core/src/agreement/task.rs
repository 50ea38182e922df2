//! [`Task`]: what is in flight for the agreement on keyspaces.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_wire::RingResponse;

use super::install::Keep;
use super::proposal::Proposal;
use crate::base::error::Refusal;
use crate::base::types::{Client, Instant};
use crate::clock::limit::Limit;
use crate::keyspaces::{Change, Fingerprint};
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::peer::Vote;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::RequestPurpose;
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};

/// An operation of the agreement on keyspaces.
#[derive(Debug)]
pub(crate) enum Task {
    Proposal(Box<ProposalWork>),
    Vote(Box<ServedVote>),
    Keep(Keep),
    /// A look at the room on the disk, with storage's answer.
    Room(Option<StorageAnswer>),
}

/// A client's change to the keyspaces, waiting for its turn.
#[derive(Clone, Debug)]
pub(super) struct PendingChange {
    /// `None` for a step of a ring change or a purge, which are repeated if need be.
    pub(super) client: Option<Client>,
    /// For a change of the ring: what its operator is told.
    pub(super) response: Option<Box<RingResponse>>,
    pub(super) change: Change,
    /// Identifies the request in all its attempts, if a second application could do harm.
    pub(super) request: Option<Fingerprint>,
    pub(super) deadline: Instant,
    /// Only a ballot before this limit may apply the change.
    pub(super) limit: Limit,
    /// An earlier ballot has proposed the change, so some voter may have accepted it.
    pub(super) was_proposed: bool,
}

impl PendingChange {
    pub(super) fn new(
        client: Option<Client>,
        change: Change,
        deadline: Instant,
        limit: Limit,
    ) -> Self {
        Self { client, response: None, change, request: None, deadline, limit, was_proposed: false }
    }
}

/// Changes to the keyspaces that are being agreed on.
#[derive(Debug)]
pub(crate) struct ProposalWork {
    pub(super) proposal: Proposal,
    /// The changes, each with its result in the latest value proposed.
    pub(super) changes: Vec<(PendingChange, Result<(), Refusal>)>,
    /// That value has none of the changes: they are for the next proposal.
    pub(super) is_postponed: bool,
    /// This node's votes that are not on its disk yet, by request number.
    pub(super) own_votes: BTreeMap<u32, Vote>,
}

impl ProposalWork {
    /// Whether this node is cut off, and should give up so that clients can turn to another node.
    /// The node's own changes go on, because the verdict may be wrong and nobody else makes them.
    pub(super) fn is_better_off_elsewhere(&self, kernel: &Kernel) -> bool {
        kernel.is_newly_cut_off() && self.changes.iter().all(|(it, _)| it.client.is_some())
    }

    /// Storage has stored this node's vote, or failed to.
    fn handle_own_vote(&mut self, now: Instant, own: NodeId, number: u32, kept: bool) {
        let vote = self.own_votes.remove(&number);
        if let Some(vote) = vote.filter(|_| kept) {
            self.proposal.handle_vote(now, own, number, vote);
        }
    }
}

/// A vote for another member's ballot or for a recovery, being made durable.
#[derive(Debug)]
pub(crate) struct ServedVote {
    pub(super) from: NodeId,
    pub(super) op: u64,
    pub(super) vote: Vote,
    /// Taken when it is sent to storage.
    pub(super) request: Option<StorageRequest>,
    /// `Some(false)`: storage failed, so no vote is sent.
    pub(super) durable: Option<bool>,
}

impl Work for Task {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let Replied { from, purpose, reply } = replied;
        let now = kernel.now.mono;
        match self {
            Self::Proposal(work) => match (purpose, reply) {
                (RequestPurpose::Vote(number), Reply::Vote(vote)) => {
                    work.proposal.handle_vote(now, from, number, vote);
                }
                (RequestPurpose::Vote(number), Reply::Storage(answer)) => {
                    work.handle_own_vote(now, from, number, answer.is_done());
                }
                (RequestPurpose::Keyspaces, Reply::KeyspacesKept) => {
                    work.proposal.handle_told(from);
                }
                (_, Reply::Unsent) => work.proposal.handle_unreachable(now, from),
                _ => return Err(Mismatch),
            },
            Self::Vote(served) => served.durable = Some(reply.into_storage()?.is_done()),
            Self::Room(answer) => *answer = Some(reply.into_storage()?),
            Self::Keep(keep) => {
                keep.handle_kept(now, kernel.limits.retry_ms.1, &reply.into_storage()?);
            }
        }
        Ok(())
    }

    fn handle_timeout(&mut self, kernel: &Kernel) {
        if let Self::Proposal(work) = self {
            work.proposal.handle_timeout(kernel.now.mono);
        }
    }

    fn handle_peer(&mut self, now: Instant, node: NodeId, event: PeerEvent) -> bool {
        match (self, event) {
            (Self::Proposal(work), PeerEvent::Unreachable) => {
                work.proposal.handle_unreachable(now, node);
            }
            (Self::Proposal(work), PeerEvent::Replaced) => work.proposal.handle_replaced(now),
            _ => return false,
        }
        true
    }

    fn handle_degraded(&mut self, kernel: &Kernel, node: NodeId) -> bool {
        let Self::Proposal(work) = self else { return false };
        let node = if work.is_better_off_elsewhere(kernel) { kernel.node() } else { node };
        work.proposal.handle_degraded(kernel.now.mono, node);
        true
    }

    fn handle_epoch(&mut self, kernel: &Kernel) -> bool {
        let Self::Proposal(work) = self else { return false };
        let voters = kernel.cluster.voters().clone();
        work.proposal.handle_epoch(kernel.now.mono, voters, kernel.reachable_members().collect())
    }

    fn handle_stamps(&mut self, refusal: Option<Refusal>) {
        let Self::Proposal(work) = self else { return };
        match refusal {
            None => work.proposal.ask_again(),
            Some(refusal) => work.proposal.handle_no_ballot(refusal),
        }
    }
}
