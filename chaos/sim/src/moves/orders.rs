//! Turns a planned [`RingChange`] into the commands that suit the ring of the moment, and loses the
//! nodes that it wants lost.
//!
//! Invariants:
//!
//! - A target has from three to seven nodes, unless the cluster has fewer.
//! - A node is lost only when its data could be destroyed (`damage.rs`), and so that a majority of
//!   the voters is left. Before a recovery, the nodes that are left know all that was decided.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::NodeId;
use starling_wire::codec::{List, Text, WireNode};
use starling_wire::{KeyspaceSetting, Request, RingEdit, RingRequest};

use super::aiming::stand_in;
use super::operator::{Command, request_of};
use crate::history::IncidentKind;
use crate::plan::{FaultKind, RingChange};
use crate::world::World;

/// The fewest nodes that bear the loss of one.
pub(crate) const NODES_MIN: usize = 3;
/// The ring grows by this many nodes at most, or up to five.
const GROWTH_MAX: usize = 2;

impl World {
    /// Begins the change that a fault of the plan stands for.
    pub(crate) fn begin_change(&mut self, index: usize) {
        let FaultKind::Change(change) = self.plan.faults[index].kind.clone() else { return };
        self.trace.note(self.now_us, 0, 30, index as u64, || format!("the operator: {change:?}"));
        let target = self.ring().target.clone();
        let among = |node| stand_in(node, &target);
        let is_full = self.settings.epoch.members().len().max(3) + GROWTH_MAX <= target.len();
        match change {
            RingChange::Add { .. } if is_full => self.remove(target[0]),
            RingChange::Add { count, replication } => self.add(count.into(), replication),
            RingChange::Remove(_) if target.len() <= NODES_MIN => self.add(1, None),
            RingChange::Remove(node) => self.remove(among(node)),
            RingChange::Replace(node) => {
                let (old, new) = (among(node).into(), self.spares(1)[0].into());
                self.edit(RingEdit::Replace { old, new, dead: false });
            }
            RingChange::DeclareDead { node, is_running, is_replaced } => {
                let node = stand_in(node, &self.ring().members);
                let is_needed = target.len() <= NODES_MIN;
                let has_heir = (is_replaced || is_needed) && target.contains(&node);
                let heir = has_heir.then(|| self.spares(1)[0]);
                self.order(Command::Lose { node, is_running, heir });
            }
            RingChange::Set { node, zone, weight } => {
                let (node, zone) = (among(node).into(), Some(zone.into()));
                self.edit(RingEdit::Set { node, zone, weight: Some(weight) });
            }
            RingChange::Replication { keyspace, replication } => {
                self.alter_replication(keyspace, replication);
            }
            RingChange::Rebalance => self.edit(RingEdit::Rebalance),
            RingChange::Cancel => {
                self.order(Command::Try(Request::Ring(request_of(RingEdit::Cancel))));
            }
            RingChange::Again => {
                let last = self.ring_operator.last.clone();
                self.ring_operator.commands.extend(last.map(Command::Try));
            }
            RingChange::Throttle { bytes_per_second, length_us } => {
                let throttle = |bytes_per_second| RingRequest::Throttle { bytes_per_second };
                self.order(Command::Try(Request::Ring(throttle(Some(bytes_per_second)))));
                self.order(Command::Pause(length_us));
                self.order(Command::Insist(throttle(None)));
            }
            RingChange::Recover { seed } => self.order(Command::LoseMajority { seed }),
        }
        self.give_commands();
    }

    fn order(&mut self, command: Command) {
        self.ring_operator.commands.push_back(command);
    }

    fn edit(&mut self, edit: RingEdit) {
        self.set_target(Request::Ring(request_of(edit)));
    }

    fn set_target(&mut self, request: Request) {
        self.ring_operator.last = Some(request.clone());
        self.order(Command::Try(request));
    }

    /// Spares that an earlier change has left, or new ones.
    fn spares(&mut self, count: usize) -> Vec<NodeId> {
        let ring = self.ring();
        let is_spare = |node: &NodeId| {
            ![&ring.layout, &ring.target, &ring.leaving].iter().any(|it| it.contains(node))
                && !self.nodes[self.index_of(*node)].is_given_up
        };
        let mut spares: Vec<NodeId> = ring.members.iter().copied().filter(is_spare).collect();
        spares.truncate(count);
        while spares.len() < count {
            spares.push(self.add_node(""));
        }
        self.ring_operator.commands.extend(spares.iter().copied().map(Command::Await));
        spares
    }

    fn add(&mut self, count: usize, replication: Option<u8>) {
        let nodes = on_the_wire(&self.spares(count));
        self.edit(RingEdit::Add { nodes, replication });
    }

    fn remove(&mut self, node: NodeId) {
        self.lower_replication(self.ring().target.len() - 1);
        self.edit(RingEdit::Remove { nodes: on_the_wire(&[node]), dead: false });
    }

    /// Alters the keyspaces that have more replicas than there will be nodes.
    fn lower_replication(&mut self, nodes: usize) {
        let replication = u8::try_from(nodes.min(3)).expect("it is small");
        for (keyspace, _) in self.too_large(nodes) {
            let edit = RingEdit::Replication { keyspace, replication };
            self.order(Command::Try(Request::Ring(request_of(edit))));
        }
    }

    /// Lets all keyspaces fit when only so many nodes are alive. One keyspace can be altered only
    /// if that is enough.
    pub(super) fn make_room(&mut self, nodes: usize) {
        let large = self.too_large(nodes);
        match large.iter().map(|(_, replicas)| *replicas).max() {
            Some(most) if 1 < large.len() => self.add(most - nodes, None),
            _ => self.lower_replication(nodes),
        }
    }

    /// The keyspaces that have more replicas than that, and how many.
    fn too_large(&self, nodes: usize) -> Vec<(Text, usize)> {
        let cores = self.nodes.iter().filter_map(|it| Some(&it.running.as_ref()?.core));
        let Some(core) =
            cores.max_by_key(|it| (it.cluster().epoch().number(), it.keyspaces_stamp()))
        else {
            return Vec::new();
        };
        let settings = core.keyspaces().iter().map(|keyspace| &keyspace.settings);
        // Those of the nodes follow by themselves.
        let large = settings
            .filter(|it| nodes < usize::from(it.replication) && !it.name.starts_with('_'))
            .map(|it| (it.name.clone(), it.replication.into()));
        large.collect()
    }

    fn alter_replication(&mut self, keyspace: usize, replication: u8) {
        let mut names = self.clients.keyspaces().to_vec();
        names.extend(self.topics.keyspaces().chain(self.expiry.keyspaces()).map(str::to_owned));
        let name = names[keyspace % names.len()].clone();
        let replication = match (self.history.keyspaces[&name].replication, replication) {
            (3, 3) => 1,
            (known, wanted) if known == wanted => 3,
            (_, wanted) => wanted,
        };
        let missing = usize::from(replication).saturating_sub(self.ring().target.len());
        if missing > 0 {
            self.add(missing, None);
        }
        if self.random.random() {
            return self.edit(RingEdit::Replication { keyspace: name.into(), replication });
        }
        let settings = vec![KeyspaceSetting::Replication(replication)].into();
        self.set_target(Request::KeyspaceAlter { name: name.into(), settings });
    }

    /// Kills a node for good or cuts it off, if that is allowed now, and orders what follows.
    pub(super) fn lose(&mut self, id: NodeId, is_running: bool, heir: Option<NodeId>) -> bool {
        let node = self.index_of(id);
        if self.nodes[node].is_gone {
            return true;
        }
        if !self.may_destroy(node) {
            return false;
        }
        self.give_up(node, is_running);
        let mut next = vec![Command::Declare { node: id, heir }];
        if is_running {
            let length_us = self.random.random_range(0..3_000_000);
            next.extend([Command::Pause(length_us), Command::Reconnect(id)]);
        }
        self.do_next(next);
        true
    }

    /// Kills most voters for good, if that is allowed now, and orders what follows.
    pub(super) fn lose_majority(&mut self, seed: u64) -> bool {
        let (mut random, ring) = (ChaCha8Rng::seed_from_u64(seed), self.ring().clone());
        let mut voters = ring.voters();
        let mut keep = Vec::new();
        for _ in 0..random.random_range(1..=(voters.len() / 2).max(1)) {
            keep.push(voters.swap_remove(random.random_range(0..voters.len())));
        }
        let others = ring.members.iter().filter(|node| !ring.layout.contains(node));
        keep.extend(others.filter(|it| !ring.leaving.contains(it) && random.random()));
        keep.sort();
        let known = |node: &usize| Some(self.nodes[*node].running.as_ref()?.core.keyspaces());
        let are_all_here = self.nodes.iter().all(|node| node.is_gone || node.running.is_some());
        let are_informed = self.in_service.iter().all(|it| known(it) == known(&self.in_service[0]));
        if !are_all_here || !are_informed || !self.may_destroy(usize::MAX) {
            return false;
        }
        for node in self.in_service.clone() {
            if !keep.contains(&self.nodes[node].id) {
                self.give_up(node, false);
            }
        }
        let recover = RingRequest::Recover { keep: on_the_wire(&keep), dry_run: false };
        self.do_next(vec![Command::Insist(recover)]);
        if keep.len() < NODES_MIN {
            self.add(NODES_MIN - keep.len(), Some(3));
        }
        true
    }

    /// Puts commands right behind the one in progress.
    fn do_next(&mut self, commands: Vec<Command>) {
        for (command, at) in commands.into_iter().zip(1..) {
            self.ring_operator.commands.insert(at, command);
        }
    }

    /// Kills a node for good, or cuts it off from the others.
    pub(crate) fn give_up(&mut self, node: usize, is_running: bool) {
        self.incident(node, IncidentKind::GivenUp { is_running });
        self.wiped_us = Some(self.now_us);
        let target = &mut self.nodes[node];
        (target.is_given_up, target.renewed, target.is_cut_off) = (true, true, is_running);
        if is_running {
            self.work_out();
        } else {
            self.retire(node);
        }
    }
}

fn on_the_wire(nodes: &[NodeId]) -> List<WireNode> {
    nodes.iter().copied().map(WireNode).collect()
}
