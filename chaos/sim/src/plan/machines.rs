//! [`Machines`]: the profile in which several nodes share a machine, and fail with it.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::NodeId;

use super::{Fault, FaultKind, Plan, RingChange, Shape};

/// The machines of a run. Each is a zone, and the first nodes take turns among them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Machines {
    count: u64,
    nodes_each: u64,
    /// The cluster begins with a hashed placement, and is rebalanced during the run.
    pub(crate) is_rebalanced: bool,
}

impl Machines {
    /// Three or four machines with at least two nodes each, and at least `nodes` in all.
    pub(crate) fn of(seed: u64, nodes: u64) -> Self {
        let count = if seed % 5 == 3 { 4 } else { 3 };
        Self { count, nodes_each: nodes.div_ceil(count).max(2), is_rebalanced: seed % 3 == 2 }
    }

    pub(crate) fn nodes(self) -> u64 {
        self.count * self.nodes_each
    }

    pub(crate) fn zone_of(self, node: NodeId) -> String {
        format!("machine-{}", (node.0 - 1) % self.count)
    }

    /// Makes three in four faults of a plan strike whole machines, and adds any rebalance.
    pub(crate) fn widen(self, plan: &mut Plan, seed: u64, (begin_us, end_us): (u64, u64)) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut faults = Vec::new();
        for fault in plan.faults.drain(..) {
            let is_wide = random.random_range(0..4) != 0;
            let kinds = if is_wide { self.on_machine(&fault.kind) } else { vec![fault.kind] };
            faults.extend(kinds.into_iter().map(|kind| Fault { kind, ..fault }));
        }
        if self.is_rebalanced {
            let from_us = begin_us + random.random_range(0..=(end_us - begin_us) / 2);
            let kind = FaultKind::Change(RingChange::Rebalance);
            faults.push(Fault { from_us, to_us: end_us, kind });
        }
        faults.sort_by_key(|fault| fault.from_us);
        plan.faults = faults;
    }

    /// The faults that do to a node's whole machine what `kind` does to that node.
    fn on_machine(self, kind: &FaultKind) -> Vec<FaultKind> {
        if let FaultKind::Partition(Shape::Split(side)) = kind {
            let mut side: Vec<NodeId> = side.iter().flat_map(|&node| self.beside(node)).collect();
            side.sort();
            side.dedup();
            return vec![FaultKind::Partition(Shape::Split(side))];
        }
        let mut first = kind.clone();
        let [&mut node] = first.nodes_mut()[..] else { return vec![kind.clone()] };
        let moved = |neighbour| {
            let mut kind = kind.clone();
            *kind.nodes_mut()[0] = neighbour;
            kind
        };
        self.beside(node).map(moved).collect()
    }

    /// The nodes of a node's machine.
    fn beside(self, node: NodeId) -> impl Iterator<Item = NodeId> {
        (0..self.nodes_each)
            .map(move |index| NodeId((node.0 - 1) % self.count + 1 + index * self.count))
    }
}
