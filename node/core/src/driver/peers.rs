//! Routes what other nodes send, and what becomes of them, to the subsystems that it concerns.

use starling_clock::{NodeId, TimeReport};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{KeyspaceId, Mode};
use starling_wire::codec::List;

use crate::base::types::Output;
use crate::clock::stamps;
use crate::local::replica::ReplicaAnswer;
use crate::peer::{PeerMessage, ReadAnswer, RingMessage, Vote};
use crate::requests::writes::ordered;
use crate::runtime::work::{PeerEvent, Reply};
use crate::serving::{Sender, WriteOptions};
use crate::topology::admission;
use crate::topology::format::{Features, NodeFormats};
use crate::topology::membership::gossip_now;
use crate::{Core, agreement, keyspaces};

impl Core {
    pub(crate) fn handle_peer(&mut self, from: NodeId, message: PeerMessage) {
        match message.epoch() {
            _ if self.kernel.transition.is_removed() => {}
            Some(theirs) if theirs != self.kernel.epoch() => {
                if let Some(message) = self.fence.pass(&mut self.kernel, from, theirs, message) {
                    self.route_peer(from, message);
                }
            }
            _ => self.route_peer(from, message),
        }
    }

    fn route_peer(&mut self, from: NodeId, message: PeerMessage) {
        let kernel = &mut self.kernel;
        let (op, reply) = match message {
            PeerMessage::Ring(message) => return self.serve_ring(from, message),
            PeerMessage::Written { op, outcomes } => (op, Reply::Outcomes(outcomes.0)),
            PeerMessage::ReadDone { op, answer } => (
                op,
                Reply::Read(ReplicaAnswer::from_wire(answer, |id, key| kernel.only_place(id, key))),
            ),
            PeerMessage::LogsDone { op, awaited, answers } => {
                self.cuts.pace.demand.note_flag(kernel, awaited);
                if awaited {
                    self.link.handle_consumer_report(kernel.now.mono, from);
                }
                (op, Reply::Logs(answers.0))
            }
            PeerMessage::Judged { op, answer } => (op, Reply::Condition(answer)),
            PeerMessage::Voted { op, promised, accepted, value } => {
                let (promised, accepted) = (promised.0, accepted.0);
                (op, Reply::Vote(Vote { promised, accepted, value: value.map(|value| value.0) }))
            }
            PeerMessage::Erase { op, erasures, hurry } => {
                if !erasures.is_empty() {
                    self.writes.forget_contents();
                }
                return self.erasing.serve(kernel, from, op, &erasures, hurry);
            }
            PeerMessage::Erased { op, report, time } => (op, Reply::Erased(report, time)),
            PeerMessage::Queue { .. }
            | PeerMessage::QueueDone { .. }
            | PeerMessage::Locks(_)
            | PeerMessage::SealPoll(_)
            | PeerMessage::SealConfirmed { .. }
            | PeerMessage::Awaited { .. } => return self.hear_member(from, message),
            PeerMessage::KeyspacesKept { op } => (op, Reply::KeyspacesKept),
            PeerMessage::Write { .. }
            | PeerMessage::Read { .. }
            | PeerMessage::Logs { .. }
            | PeerMessage::Judge { .. }
            | PeerMessage::Append { .. }
            | PeerMessage::Ordered { .. } => return self.serve_data(from, message),
            PeerMessage::Propose { .. }
            | PeerMessage::Keyspaces { .. }
            | PeerMessage::Time { .. }
            | PeerMessage::Times { .. }
            | PeerMessage::Formats(_)
            | PeerMessage::Disks { .. }
            | PeerMessage::DisksKept { .. } => return self.serve_cluster(from, message),
        };
        if from != kernel.node() {
            // A proposer that has stopped hearing this node still reports the failure of its writes.
            if !matches!(reply, Reply::Condition(_)) {
                kernel.membership.handle_answer(from);
            }
            self.deliver(op, from, reply);
        }
    }

    /// A message that counts only if its sender is a member of the cluster.
    fn hear_member(&mut self, from: NodeId, message: PeerMessage) {
        let kernel = &mut self.kernel;
        if !kernel.cluster.is_member(from) {
            return;
        }
        match message {
            PeerMessage::Queue { op, queue, request } => {
                self.queues.serve(kernel, from, op, queue, request);
            }
            PeerMessage::QueueDone { op, answer } => {
                self.queues.handle_answer(kernel, from, op, answer);
            }
            PeerMessage::Locks(notice) => {
                self.transactions.handle_notice(kernel, &mut self.writes, from, notice);
            }
            PeerMessage::Awaited { keyspaces } => {
                let keyspaces = keyspaces.0.into_iter().map(KeyspaceId);
                self.cuts.pace.demand.extend(kernel.now.mono, keyspaces);
            }
            PeerMessage::SealPoll(poll) => self.seals.handle_poll(from, poll),
            PeerMessage::SealConfirmed { poll, fence } => {
                self.seals.handle_confirmed(from, poll, fence.0);
            }
            _ => {}
        }
    }

    /// A peer's request to this node's replica.
    fn serve_data(&mut self, node: NodeId, message: PeerMessage) {
        let Self { kernel, serving, serving_logs, writes, cuts, stamps, comparisons, .. } = self;
        match message {
            PeerMessage::Write { op, epoch, disks, direct, again, provenance, sync, events } => {
                let mode = match (direct, again) {
                    (false, _) => Mode::Copy,
                    (true, false) => Mode::Direct,
                    (true, true) => Mode::Again,
                };
                let options = WriteOptions { mode, provenance, sync };
                serving.serve_write(kernel, Sender { node, op, epoch, disks }, options, &events);
            }
            PeerMessage::Read { op, epoch, disks, query } => {
                serving.serve_read(kernel, Sender { node, op, epoch, disks }, &query);
            }
            PeerMessage::Logs { op, epoch, disks, awaited, copies, requests } => {
                cuts.pace.demand.note_flag(kernel, awaited);
                let sender = Sender { node, op, epoch, disks: Some(disks) };
                let hints = || super::future_hints(&self.handoff, writes, cuts);
                serving_logs.serve(kernel, comparisons, hints, sender, &copies, requests);
                stamps.renew_bound_if_due(kernel);
            }
            PeerMessage::Judge { .. }
            | PeerMessage::Append { .. }
            | PeerMessage::Ordered { .. } => {
                if kernel.cluster.is_member(node) {
                    ordered::serve(writes, kernel, node, message);
                }
            }
            _ => unreachable!("not a request to a replica"),
        }
    }

    /// A peer's message about the cluster as a whole.
    fn serve_cluster(&mut self, from: NodeId, message: PeerMessage) {
        let kernel = &mut self.kernel;
        // A message without an epoch counts in any.
        let epoch = message.epoch().unwrap_or(kernel.epoch());
        match message {
            PeerMessage::Propose { op, ballot, known, disks, value } => {
                if kernel.admit_counted(from, epoch, Some(disks)).is_ok() {
                    self.agreement.handle_propose(kernel, from, op, ballot.0, known.0, value);
                }
            }
            PeerMessage::Keyspaces { op, stamp, disks, value } => {
                // With a ring, a new disk learns of decided values from those that admit it.
                if keyspaces::has_ring(&value)
                    || kernel.admit_counted(from, epoch, Some(disks)).is_ok()
                {
                    self.agreement.handle_keyspaces(kernel, from, op, stamp.0, &value);
                }
            }
            PeerMessage::Time { .. } | PeerMessage::Times { .. }
                if !kernel.cluster.is_member(from) => {}
            PeerMessage::Time { wall_ms, time_ms, age_ms } => {
                let report = TimeReport { wall_ms, time_ms, age_ms, ttl_ms: 0 };
                self.stamps.handle_told(kernel, from, report);
            }
            PeerMessage::Times { wall_ms, time_ms, age_ms, ttl_ms } => {
                let report = TimeReport { wall_ms, time_ms, age_ms, ttl_ms };
                self.stamps.handle_told(kernel, from, report);
            }
            PeerMessage::Formats(formats) => kernel.formats.handle_told(from, formats),
            PeerMessage::Disks { disks, all, answer } => {
                // It asks again, and serves no reads meanwhile.
                let answer = answer && !self.erasing.spread.is_behind(from);
                self.admission.handle_disks(kernel, from, &disks, all, answer);
            }
            PeerMessage::DisksKept { .. } if kernel.epoch() != 1 => {}
            PeerMessage::DisksKept { admitted, time, keyspaces, disks } => {
                admission::handle_disks_kept(kernel, from, admitted, time, keyspaces.0, &disks);
            }
            _ => unreachable!("it is not about the cluster"),
        }
    }

    /// A message was not sent. A request fails at once, as if the peer were overloaded: the peer
    /// has not seen it. An answer that is too large for the peer's queue is replaced by a refusal,
    /// so that the peer asks elsewhere.
    pub(crate) fn handle_unsent(&mut self, to: NodeId, message: &PeerMessage) {
        self.kernel.counters.unsent += 1;
        if mutation::is(Mutation::SilentQueues) {
            return;
        }
        if let PeerMessage::ReadDone { op, answer } = message
            && *answer != ReadAnswer::Overloaded
        {
            self.kernel.send(to, PeerMessage::ReadDone { op: *op, answer: ReadAnswer::Overloaded });
        }
        if let PeerMessage::LogsDone { op, awaited, answers } = message
            && !answers.is_empty()
        {
            let answers = List::default();
            self.kernel.send(to, PeerMessage::LogsDone { op: *op, awaited: *awaited, answers });
        }
        if let &PeerMessage::Voted { op, promised, accepted, value: Some(_) } = message
            && promised.0 < starling_clock::Stamp::MAX
        {
            // Without its value the vote must not count, and a higher promise is the only refusal.
            let promised = crate::local::replica::successor(promised.0).into();
            self.kernel.send(to, PeerMessage::Voted { op, promised, accepted, value: None });
        }
        if let Some(op) = message.request_number() {
            self.deliver(op, to, Reply::Unsent);
        }
    }

    pub(crate) fn handle_peer_connected(&mut self, peer: NodeId, formats: NodeFormats) {
        let kernel = &mut self.kernel;
        kernel.formats.handle_told(peer, formats);
        kernel.membership.handle_connected(kernel.now.mono, peer);
        if kernel.cluster.ring().is_some() && Features::of(formats.allowed).has_ring_changes() {
            if kernel.cluster.has_left(peer) {
                kernel.compare_epochs(peer, 0);
            } else {
                kernel.send(peer, PeerMessage::Ring(RingMessage::Epoch(kernel.epoch())));
            }
        }
        self.meet(peer);
    }

    /// `peer` is connected, and may be a member.
    pub(super) fn meet(&mut self, peer: NodeId) {
        let kernel = &mut self.kernel;
        kernel.with_disks(|disks, now, voters| disks.handle_connected(now, peer, voters));
        if kernel.cluster.is_member(peer) {
            stamps::tell_time(kernel, peer);
            self.cuts.handle_connected(kernel, peer);
            self.erasing.spread.handle_connected(kernel, peer);
            self.comparisons.handle_peer(kernel, peer);
            if kernel.membership.is_reachable(peer) {
                self.tell_operations(peer, PeerEvent::Reachable);
                self.cuts.handle_reachable();
            }
        }
    }

    pub(crate) fn handle_peer_disconnected(&mut self, peer: NodeId) {
        self.kernel.membership.handle_disconnected(self.kernel.now.mono, peer);
        self.kernel.disks.handle_disconnected(peer);
        self.kernel.formats.handle_disconnected(peer);
        self.lose(peer);
        self.comparisons.handle_peer(&self.kernel, peer);
    }

    /// `node` does not answer.
    pub(super) fn lose(&mut self, node: NodeId) {
        self.tell_operations(node, PeerEvent::Unreachable);
        self.cuts.handle_unreachable(&self.kernel, node);
    }

    /// `node` has another disk.
    pub(super) fn forget_disk(&mut self, node: NodeId) {
        // What was written to this node's own disk is still there.
        if node != self.kernel.node() && !mutation::is(Mutation::NoGeneration) {
            self.tell_operations(node, PeerEvent::Replaced);
            self.comparisons.handle_replaced(node);
            self.tombstones.abandon();
            self.erasing.spread.handle_connected(&self.kernel, node);
        }
    }

    fn tell_operations(&mut self, node: NodeId, event: PeerEvent) {
        self.for_each_table(|table, kernel| table.handle_peer(kernel.now.mono, node, event));
    }

    /// Carries out the outputs of gossip.
    pub(super) fn drain_gossip(&mut self) {
        while let Some(output) = self.kernel.membership.gossip.poll_output() {
            match output {
                starling_gossip::Output::Datagram { to, bytes } => {
                    self.kernel.outputs.push_back(Output::Gossip { to, bytes: bytes.into() });
                }
                starling_gossip::Output::PushPull { to, bytes } => {
                    self.kernel.outputs.push_back(Output::PushPull { to, bytes: bytes.into() });
                }
                starling_gossip::Output::MemberChanged { node, to, .. } => {
                    if to.is_up() {
                        self.cuts.handle_reachable();
                    } else {
                        self.lose(node);
                    }
                    self.comparisons.handle_peer(&self.kernel, node);
                }
                starling_gossip::Output::Answered { node } => {
                    self.kernel.membership.handle_answer(node);
                }
                starling_gossip::Output::AnsweredThrough { node } => {
                    self.kernel.membership.handle_relayed_answer(node);
                }
                starling_gossip::Output::StateChanged { .. } => {}
                starling_gossip::Output::RegisterChanged { name } => {
                    self.agreement.adopt_register(&mut self.kernel, &name);
                }
            }
        }
    }

    pub(crate) fn handle_gossip(&mut self, from: NodeId, bytes: &[u8]) {
        let kernel = &mut self.kernel;
        agreement::bound_registers(kernel);
        let now = gossip_now(kernel.now.mono);
        if kernel.cluster.has_left(from) {
            return kernel.compare_epochs(from, 0);
        }
        if kernel.membership.gossip.handle_datagram(now, from, bytes).is_err() {
            kernel.counters.malformed += 1;
        }
    }

    pub(crate) fn handle_push_pull(&mut self, from: NodeId, exchange: u64, bytes: &[u8]) {
        let kernel = &mut self.kernel;
        agreement::bound_registers(kernel);
        let now = gossip_now(kernel.now.mono);
        if kernel.cluster.has_left(from) {
            return;
        }
        match kernel.membership.gossip.handle_push_pull(now, from, bytes) {
            Ok(answer) => {
                let bytes = answer.into();
                kernel.outputs.push_back(Output::PushPullAnswer { exchange, bytes });
            }
            // The exchange ends without an answer.
            Err(_) => kernel.counters.malformed += 1,
        }
    }

    pub(crate) fn handle_push_pull_answer(&mut self, from: NodeId, bytes: &[u8]) {
        let kernel = &mut self.kernel;
        agreement::bound_registers(kernel);
        let now = gossip_now(kernel.now.mono);
        if kernel.cluster.has_left(from) {
            return;
        }
        if kernel.membership.gossip.handle_push_pull_answer(now, from, bytes).is_err() {
            kernel.counters.malformed += 1;
        }
    }
}
