//! What happens when this node installs another epoch of the ring, and the messages about the ring.
//!
//! Invariants:
//!
//! - An epoch begins only while no subsystem has anything to do, so nothing that was planned in one
//!   epoch is sent in the next.
//! - Every subsystem restarts its work: no answer of the earlier epoch counts.

use starling_clock::NodeId;

use crate::Core;
use crate::moves::Others;
use crate::peer::RingMessage;
use crate::repair::bootstrap;
use crate::runtime::work::Reply;
use crate::topology::admission;

impl Core {
    /// Installs an epoch that is on disk now. Returns whether there was one, or work that must precede it.
    pub(super) fn begin_epoch(&mut self) -> bool {
        if !self.agreement.has_stored() {
            return false;
        }
        if self.link.queue_all_deferred() {
            return true;
        }
        let (epoch, members) =
            (self.kernel.epoch(), self.kernel.cluster.members().collect::<Vec<_>>());
        if self.agreement.begin_epoch(&mut self.kernel) {
            self.follow_epoch(epoch, &members);
        }
        true
    }

    /// The kernel has left the epoch `before`, which had these members.
    fn follow_epoch(&mut self, before: u64, members: &[NodeId]) {
        self.moves.review(&mut self.kernel);
        self.for_each_table(|table, kernel| table.handle_epoch(kernel));
        let kernel = &mut self.kernel;
        self.handoff.handle_members(kernel);
        self.cuts.handle_members(kernel);
        // The request that made a log grow may have ended with the epoch, before storage answered it.
        for log in self.subscriptions.followed_logs() {
            self.cuts.look_at(kernel, log);
        }
        self.queues.handle_epoch(kernel);
        self.tombstones.abandon();
        self.comparisons.handle_epoch(kernel);
        bootstrap::handle_epoch(&mut self.bootstrap, kernel);
        if !kernel.cluster.has_layout_of(before) {
            self.subscriptions.handle_layout(kernel);
            self.groups.handle_new_coordinators(kernel);
        }
        for &node in members {
            if !self.kernel.cluster.is_member(node) {
                self.lose(node);
            }
        }
        let is_new =
            |node: &NodeId| self.kernel.cluster.is_member(*node) && !members.contains(node);
        for node in self.kernel.membership.connected().filter(is_new).collect::<Vec<_>>() {
            self.meet(node);
        }
        for (from, message) in self.fence.release(self.kernel.now.mono) {
            self.handle_peer(from, message);
        }
    }

    /// A peer's message about the ring. The fence has checked its epoch, if it has one.
    pub(super) fn serve_ring(&mut self, from: NodeId, message: RingMessage) {
        let Self { kernel, agreement, moves, comparisons, handoff, writes, .. } = self;
        match message {
            // A node that has left must learn that, and one that has just joined may know more.
            RingMessage::Epoch(theirs)
                if kernel.cluster.is_member(from)
                    || kernel.cluster.has_left(from)
                    || kernel.epoch() < theirs =>
            {
                kernel.compare_epochs(from, theirs);
            }
            RingMessage::Value { stamp, value } => {
                agreement.handle_value(kernel, from, stamp.0, &value);
            }
            _ if !kernel.cluster.is_member(from) => {}
            RingMessage::Epoch(_) => {}
            RingMessage::Propose { op, epoch, ballot, known, disks, value } => {
                if kernel.admit_counted(from, epoch, Some(disks)).is_ok() {
                    agreement.handle_propose(kernel, from, op, ballot.0, known.0, value);
                }
            }
            RingMessage::DisksKept { epoch, .. }
            | RingMessage::Poll { epoch, .. }
            | RingMessage::Polled { epoch, .. }
                if epoch != kernel.epoch() => {}
            RingMessage::DisksKept { admitted, time, keyspaces, disks, vote, .. } => {
                if !kernel.disks.is_admitted() {
                    agreement.voter.inherit(kernel, vote.0.0, vote.1.0, &vote.2);
                }
                admission::handle_disks_kept(kernel, from, admitted, time, keyspaces.0, &disks);
            }
            RingMessage::Poll { duty, is_strained, .. } => {
                moves.handle_poll(
                    kernel,
                    from,
                    duty,
                    is_strained,
                    Others { comparisons, handoff, writes },
                );
            }
            RingMessage::Polled { duty, progress, .. } => moves.handle_polled(from, duty, progress),
            RingMessage::Inquire { op } => self.operator.handle_inquire(kernel, from, op),
            RingMessage::Inquired { op, report } => self.deliver(op, from, Reply::Report(report)),
            RingMessage::Freeze { op } => agreement.handle_freeze(kernel, from, op),
            RingMessage::Excuse(nodes) => {
                kernel.formats.excuse(&nodes.iter().map(|node| node.0).collect::<Vec<_>>());
            }
        }
    }
}
