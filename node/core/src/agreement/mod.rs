//! [`Agreement`]: accepts changes to the keyspaces from clients, agrees on them with the other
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
//! - Subscribers to a dropped keyspace are told.

pub mod proposal;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_gossip::Register;
use starling_storage::KeyspaceId;
use starling_wire::codec::Blob;
use starling_wire::{ErrorCode, Header, Response, WireError};

use crate::agreement::proposal::{Acceptor, Proposal, ProposalOutput, Vote};
use crate::error::{Refusal, StartError};
use crate::flights::Purpose;
use crate::kernel::{Asker, Kernel};
use crate::keyspaces::{Change, Import, KEYSPACES, Keyspaces, complete, split_stamp};
use crate::limits::CHANGES_PER_PROPOSAL_MAX;
use crate::membership::gossip_now;
use crate::peer::PeerMessage;
use crate::quorum::Quorum;
use crate::stamps::Stamps;
use crate::storage::StorageRequest;
use crate::types::{Client, Instant};
use crate::work::{Keep, Kept, PendingChange, ProposalWork, ServedVote, Waiter, Work};

/// The greatest ballot that this node has promised to take part in: 16 bytes, big-endian.
const PROMISED: &str = "keyspaces/promised";
/// The last ballot whose value this node accepted (16 bytes, big-endian), then the value.
const ACCEPTED: &str = "keyspaces/accepted";

/// This node's part in agreeing on the keyspaces.
#[derive(Debug, Default)]
pub(crate) struct Agreement {
    /// This node's vote.
    acceptor: Acceptor,
    /// Client changes that wait for their turn, and the flight of those that are being agreed on.
    wishes: BTreeSet<u64>,
    proposing: Option<u64>,
    /// The flight that retries to store the keyspaces.
    keeping: Option<u64>,
}

impl Agreement {
    /// Restores the state of an earlier run. In the first run, the keyspaces are those of a new
    /// cluster.
    pub(crate) fn restore(
        kernel: &mut Kernel,
        metas: &[(String, Bytes)],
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
        if let Some((stamp, value)) = find(KEYSPACES)? {
            let bad = || StartError::BadMeta { name: KEYSPACES.to_owned() };
            kernel.keyspaces = Keyspaces::decode(value).ok_or_else(bad)?;
            take_over(kernel, stamp, value);
        }
        keep_keyspaces(kernel, Waiter::Nobody);
        Ok(Self { acceptor, ..Self::default() })
    }

    /// The number of changes that wait for their turn.
    pub(crate) fn waiting(&self) -> usize {
        self.wishes.len()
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
        kernel.admit()?;
        kernel.in_flight += 1;
        let deadline = kernel.now.mono.plus_ms(kernel.timeout_ms(header));
        self.wishes.insert(kernel.launch(Work::PendingChange(PendingChange {
            client,
            change,
            deadline,
        })));
        Ok(())
    }

    /// A change timed out before its turn.
    pub(crate) fn refuse_wish(&mut self, kernel: &mut Kernel, id: u64, wish: &PendingChange) {
        self.wishes.remove(&id);
        kernel.in_flight -= 1;
        kernel.refuse(wish.client, Refusal::KeyspacesBusy);
    }

    /// Starts to agree on the waiting changes, unless others are in progress. Returns whether it
    /// did.
    pub(crate) fn propose(&mut self, kernel: &mut Kernel) -> bool {
        if self.proposing.is_some() || self.wishes.is_empty() {
            return false;
        }
        let ids: Vec<u64> = self.wishes.iter().copied().take(CHANGES_PER_PROPOSAL_MAX).collect();
        let mut wishes = Vec::with_capacity(ids.len());
        for id in ids {
            self.wishes.remove(&id);
            let flight = kernel.flights.take(id).expect("it waits for its turn");
            kernel.flights.end(id);
            if let Work::PendingChange(wish) = flight.work {
                wishes.push((wish, Ok(())));
            }
        }
        let deadline = wishes.iter().map(|(wish, _)| wish.deadline).min();
        let deadline = deadline.expect("there is one at least");
        let (now, own) = (kernel.now.mono, kernel.node());
        let peers = kernel.cluster.peers().filter(|&peer| kernel.membership.is_reachable(peer));
        let reachable = peers.chain([own]).collect();
        let quorum = Quorum::majority(kernel.cluster.members());
        let proposal = Proposal::new(now, own, reachable, quorum, deadline);
        let work = ProposalWork { proposal, wishes, own_votes: BTreeMap::new() };
        self.proposing = Some(kernel.launch(Work::Proposal(work)));
        true
    }

    pub(crate) fn drive_proposal(
        &mut self,
        asker: &mut Asker<'_>,
        work: &mut ProposalWork,
        stamps: &mut Stamps,
    ) -> (bool, Option<Instant>) {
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
                    take_over(asker.kernel, ballot, &value);
                    keep_keyspaces(asker.kernel, Waiter::Proposal(asker.id));
                }
                ProposalOutput::Tell { to, ballot, value } => {
                    let (stamp, value) = (ballot.into(), Blob(value));
                    let disks = asker.kernel.named_disks();
                    let message = |op| PeerMessage::Keyspaces { op, stamp, disks, value };
                    asker.ask_peer(to, Purpose::Keyspaces, message);
                }
                ProposalOutput::Answer(result) => answer_wishes(asker.kernel, work, &result),
            }
        }
        let done = work.proposal.is_done();
        if done {
            stamps.forget(asker.id);
            self.proposing = None;
        }
        (done, work.proposal.poll_timeout())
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
        (ballot, known): (Stamp, Stamp),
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
        kernel.launch(Work::ServedVote(ServedVote { from, op, vote, request, durable: None }));
    }

    pub(crate) fn drive_keep(
        &mut self,
        asker: &mut Asker<'_>,
        keep: &mut Keep,
    ) -> (bool, Option<Instant>) {
        let Asker { kernel, id, .. } = asker;
        match keep.kept {
            Kept::Not { from } if from <= kernel.now.mono => {
                keep.kept = Kept::Asked { open: 2, failed: false };
                let retentions = StorageRequest::Keyspaces(kernel.keyspaces.retentions());
                let value = stamped(kernel.keyspaces_stamp, &kernel.keyspaces.encode());
                asker.ask_storage(Purpose::Local, retentions);
                asker.ask_storage(Purpose::Local, meta(KEYSPACES, value));
                (false, None)
            }
            Kept::Not { from } => {
                // Nobody waits for the retry, and one is enough.
                tell_waiter(kernel, keep, false);
                let is_first = *self.keeping.get_or_insert(*id) == *id;
                (!is_first, Some(from))
            }
            Kept::Asked { .. } => (false, None),
            Kept::Done | Kept::Poisoned => {
                tell_waiter(kernel, keep, matches!(keep.kept, Kept::Done));
                if self.keeping == Some(*id) {
                    self.keeping = None;
                }
                (true, None)
            }
        }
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
    for (wish, outcome) in &mut work.wishes {
        *outcome = next.apply(&wish.change, ballot, members);
    }
    next.encode().into()
}

fn answer_wishes(kernel: &mut Kernel, work: &mut ProposalWork, result: &Result<usize, Refusal>) {
    for (wish, outcome) in std::mem::take(&mut work.wishes) {
        kernel.in_flight -= 1;
        let nodes = match (result, &outcome) {
            (Ok(nodes), Ok(())) => u32::try_from(*nodes).unwrap_or(u32::MAX),
            (Ok(_), Err(refusal)) | (Err(refusal), _) => {
                let refusal = refusal.clone();
                kernel.refuse(wish.client, refusal);
                continue;
            }
        };
        let settings = kernel.keyspaces.get(wish.change.name()).map(|it| it.settings.clone());
        let response = match (&wish.change, settings) {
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
        kernel.answer(wish.client, response);
    }
}

pub(crate) fn drive_served_vote(asker: &mut Asker<'_>, served: &mut ServedVote) -> bool {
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
    served.durable.is_some()
}

/// A peer sends the decided keyspaces, and waits until they are on this node's disk.
pub(crate) fn handle_keyspaces(
    kernel: &mut Kernel,
    from: NodeId,
    op: u64,
    stamp: Stamp,
    value: &Bytes,
) {
    if Keyspaces::decode(value).is_none() {
        kernel.counters.malformed += 1;
        return;
    }
    // Gossip brings later what is refused now.
    if kernel.time.register_time_max(kernel.now) < stamp.time || !kernel.serve(from) {
        return;
    }
    take_over(kernel, stamp, value);
    keep_keyspaces(kernel, Waiter::Peer { from, op });
}

/// Gossip refuses registers that are ahead of the cluster time by more than the skew bound.
pub(crate) fn bound_registers(kernel: &mut Kernel) {
    let latest = kernel.time.register_time_max(kernel.now);
    kernel.membership.gossip.set_register_time_max(latest);
}

/// Puts the decided keyspaces into gossip and installs them; the caller stores them.
fn take_over(kernel: &mut Kernel, stamp: Stamp, value: &[u8]) {
    let register = Register { name: KEYSPACES.to_owned(), stamp, value: value.to_vec() };
    // Refused if there is a newer value, which is installed as well.
    let _ = kernel.membership.gossip.set_register(gossip_now(kernel.now.mono), &register);
    install(kernel, stamp, value);
}

/// Gossip brought a new value of a register. One that is already installed is being stored.
pub(crate) fn adopt_register(kernel: &mut Kernel, name: &str) {
    let Some(register) = kernel.membership.gossip.register(name).cloned() else { return };
    if name == KEYSPACES && install(kernel, register.stamp, &register.value) {
        keep_keyspaces(kernel, Waiter::Nobody);
    }
}

/// Installs these keyspaces; returns whether they are news.
fn install(kernel: &mut Kernel, stamp: Stamp, value: &[u8]) -> bool {
    let Some(told) = Keyspaces::decode(value) else { return false };
    let mut next = kernel.keyspaces.clone();
    next.merge(&told);
    let is_news = next != kernel.keyspaces || kernel.keyspaces_stamp < stamp;
    // Two histories were merged after a majority had lost its disks: all members must hear of both.
    let is_joined = is_news && next != told;
    kernel.keyspaces_stamp = kernel.keyspaces_stamp.max(stamp);
    let before = std::mem::replace(&mut kernel.keyspaces, next);
    for keyspace in kernel.keyspaces.iter() {
        kernel.cluster.table(keyspace.settings.replication);
    }
    let is_gone = |id: KeyspaceId| kernel.keyspaces.get_id(id).is_none();
    let dropped: Vec<_> = before.iter().filter(|it| is_gone(it.id)).cloned().collect();
    for keyspace in dropped {
        end_subscriptions(kernel, keyspace.id, &keyspace.settings.name);
    }
    if is_joined {
        let Stamp { time, node } = kernel.keyspaces_stamp;
        let stamp = Stamp::new(time.successor(), node);
        kernel.keyspaces_stamp = stamp;
        let value = kernel.keyspaces.encode();
        let register = Register { name: KEYSPACES.to_owned(), stamp, value };
        let _ = kernel.membership.gossip.set_register(gossip_now(kernel.now.mono), &register);
    }
    is_news
}

/// Tells the subscribers of a keyspace that it was dropped.
fn end_subscriptions(kernel: &mut Kernel, keyspace: KeyspaceId, name: &str) {
    let now = kernel.now.mono;
    let error = || {
        let text = format!("keyspace {name:?} was dropped");
        WireError::new(ErrorCode::KeyspaceDropped, text)
    };
    kernel.flights.tell_all(|flight| {
        match &mut flight.work {
            Work::Subscription(work) => work.machine.handle_dropped(keyspace, error()),
            Work::LogSubscription(work) => work.machine.handle_dropped(now, keyspace, error()),
            _ => return false,
        }
        true
    });
}

/// Stores the keyspaces, and tells storage which ones to keep events of.
fn keep_keyspaces(kernel: &mut Kernel, waiter: Waiter) {
    let kept = Kept::Not { from: kernel.now.mono };
    kernel.launch(Work::Keep(Keep { waiter, kept }));
}

/// Tells the waiter that the keyspaces are on disk; if they are not, it times out.
fn tell_waiter(kernel: &mut Kernel, keep: &mut Keep, is_kept: bool) {
    match std::mem::replace(&mut keep.waiter, Waiter::Nobody) {
        Waiter::Peer { from, op } => {
            kernel.served(from);
            if is_kept {
                kernel.send(from, PeerMessage::KeyspacesKept { op });
            }
        }
        Waiter::Proposal(id) if is_kept => {
            let own = kernel.node();
            if let Some(Work::Proposal(work)) = kernel.flights.tell(id) {
                work.proposal.handle_told(own);
            }
        }
        Waiter::Proposal(_) | Waiter::Nobody => {}
    }
}

fn stamped(stamp: Stamp, value: &[u8]) -> Bytes {
    [&stamp.to_bytes(), value].concat().into()
}

fn meta(name: &str, value: Bytes) -> StorageRequest {
    StorageRequest::Meta { name: name.to_owned(), value }
}
