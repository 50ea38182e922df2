//! Records the steps of ring changes that `check/protocol.rs` judges, from the messages between nodes.
//!
//! Invariant: it only looks, so a run is the same with and without it.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{DiskId, NodeId, Stamp};
use starling_core::keyspaces::Keyspaces;
use starling_core::peer::{Duty, PeerMessage, ReadAnswer, RingMessage, WriteOutcome};
use starling_core::types::Input;
use xxhash_rust::xxh3::xxh3_64;

use super::node::Node;
use super::world::World;
use crate::history::{Drain, OutdatedAnswer, ProposedSwitch};

/// What must be remembered from one message to another.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The epochs of requests that came after their end, by receiver, sender and number.
    outdated: BTreeMap<(NodeId, NodeId, u64), u64>,
    /// The members and fences of the drains that are recorded.
    drained: BTreeSet<(NodeId, Stamp)>,
    /// Hashes of the values that have been proposed.
    proposed: BTreeSet<u64>,
    /// When a node first told another one of each disk.
    announced: BTreeMap<DiskId, u64>,
}

impl World {
    /// A node is about to get an input.
    pub(super) fn watch_input(&mut self, node: usize, input: &Input) {
        let Input::Peer { from, message } = input else { return };
        let (Some(op), Some(epoch)) = (message.request_number(), message.epoch()) else { return };
        let Node { id, running: Some(running), .. } = &self.nodes[node] else { return };
        self.history.protocol.requests += 1;
        if epoch < running.core.cluster().epoch().number() {
            self.history.protocol.outdated_requests += 1;
            self.watch.outdated.insert((*id, *from, op), epoch);
        } else {
            // A sender that has restarted may use a number again.
            self.watch.outdated.remove(&(*id, *from, op));
        }
    }

    /// A node sends a message.
    pub(super) fn watch_output(&mut self, node: usize, to: NodeId, message: &PeerMessage) {
        let (at_us, id) = (self.now_us, self.nodes[node].id);
        if let Some((op, request)) = served(message)
            && let Some(epoch) = self.watch.outdated.remove(&(id, to, op))
        {
            let answer = OutdatedAnswer { at_us, node: id, requester: to, epoch, request };
            self.history.protocol.outdated_answers.push(answer);
        }
        match message {
            PeerMessage::Disks { .. } => {
                let disk = self.running(node).writer.storage().disk_id();
                self.watch.announced.entry(disk).or_insert(at_us);
            }
            PeerMessage::Ring(RingMessage::Polled {
                epoch,
                duty: Duty::Drain(fence),
                progress,
            }) if progress.left == 0 && self.watch.drained.insert((id, fence.0)) => {
                let drain = self.drain(node, (*epoch, progress.keyspaces), fence.0);
                self.history.protocol.drains.extend(drain);
            }
            // Whoever finds a value accepted must propose it again, whatever it knows by then.
            PeerMessage::Ring(RingMessage::Propose { epoch, value: Some(value), .. })
                if self.watch.proposed.insert(xxh3_64(value)) =>
            {
                let switch = self.proposed_switch(node, *epoch, value);
                self.history.protocol.switches.extend(switch);
            }
            _ => {}
        }
    }

    /// What the storage of a node has when it confirms a drain for this epoch and these keyspaces.
    fn drain(&self, node: usize, confirmed: (u64, u64), fence: Stamp) -> Option<Drain> {
        let Node { id, running: Some(running), .. } = &self.nodes[node] else { return None };
        let (cluster, keyspaces) = (running.core.cluster(), running.core.keyspaces());
        if confirmed != (cluster.epoch().number(), keyspaces.digest()) {
            return None;
        }
        let view = running.writer.storage().view();
        let moving = cluster.placements(keyspaces).filter(|it| it.has(*id) && it.differ());
        let (up_to, log) = moving.map(|it| (view.log_end(it.log).up_to, it.log)).min()?;
        Some(Drain { at_us: self.now_us, node: *id, fence, log, up_to })
    }

    /// What a node knows of the disks when it proposes a value in an epoch, if that is the switch.
    fn proposed_switch(&self, node: usize, epoch: u64, value: &[u8]) -> Option<ProposedSwitch> {
        let Node { id, running: Some(running), .. } = &self.nodes[node] else { return None };
        let (cluster, disks) = (running.core.cluster(), running.core.disks().table());
        let is_switch = Keyspaces::decode(value)?.ring()?.layout_since() == epoch + 1;
        if !is_switch || !cluster.is_current(epoch) {
            return None;
        }
        let announced = |node| Some((*self.watch.announced.get(&disks.get(node)?.disk)?, node));
        let (announced_us, newest) = cluster.storing().filter_map(announced).max()?;
        Some(ProposedSwitch { at_us: self.now_us, node: *id, epoch, newest, announced_us })
    }
}

/// The number and the kind of the request that a message answers, unless it is a refusal.
fn served(message: &PeerMessage) -> Option<(u64, &'static str)> {
    match message {
        PeerMessage::Written { op, outcomes } if outcomes.iter().any(WriteOutcome::is_taken) => {
            Some((*op, "a write"))
        }
        PeerMessage::ReadDone { op, answer } if *answer != ReadAnswer::NotHome => {
            Some((*op, "a read"))
        }
        PeerMessage::LogsDone { op, answers, .. } if !answers.is_empty() => {
            Some((*op, "a request about logs"))
        }
        PeerMessage::Voted { op, .. } => Some((*op, "a ballot on the ring")),
        _ => None,
    }
}
