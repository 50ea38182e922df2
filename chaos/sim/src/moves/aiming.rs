//! Faults that wait for a moment of a change, and faults of nodes that have come or gone.
//!
//! Invariant: an aimed fault happens at most once, and ends before healing begins.

use starling_clock::NodeId;

use crate::event::Event;
use crate::plan::{Fault, FaultKind, Moment};
use crate::world::{BEGIN_US, NOBODY, World};

impl World {
    /// Begins the faults that have waited for this moment.
    pub(super) fn take_aim(&mut self, moment: Moment) {
        let (faults, begun) = (&self.plan.faults, self.ring_operator.begun);
        let is_due = |index: &mut usize| match &faults[*index].kind {
            FaultKind::Aimed(aim) => aim.moment == moment && aim.changes <= begun,
            _ => false,
        };
        for index in self.active.extract_if(.., is_due).collect::<Vec<_>>() {
            let Fault { to_us: last_us, kind: FaultKind::Aimed(aim), .. } =
                self.plan.faults[index].clone()
            else {
                continue;
            };
            let from_us = self.now_us - BEGIN_US + aim.after_us;
            if last_us <= from_us {
                continue;
            }
            let index = self.plan.faults.len();
            if let FaultKind::Change(_) = aim.kind {
                self.plan.faults.push(Fault { from_us, to_us: from_us, kind: aim.kind });
                self.at(aim.after_us, NOBODY, Event::ChangeBegins(index));
                continue;
            }
            let to_us = last_us.min(from_us + aim.length_us);
            self.plan.faults.push(Fault { from_us, to_us, kind: aim.kind });
            self.at(aim.after_us, NOBODY, Event::FaultBegins(index));
            self.at(aim.after_us + to_us - from_us, NOBODY, Event::FaultEnds(index));
        }
    }

    /// Turns a fault of nodes that are not in service on others.
    pub(crate) fn redirect(&mut self, index: usize) {
        if !self.ring_operator.is_planned {
            return;
        }
        let in_service: Vec<NodeId> = self.in_service.iter().map(|&it| self.nodes[it].id).collect();
        for node in self.plan.faults[index].kind.nodes_mut() {
            *node = stand_in(*node, &in_service);
        }
    }
}

/// The node if it is one of these, and otherwise one that stands for it.
pub(super) fn stand_in(node: NodeId, among: &[NodeId]) -> NodeId {
    if among.contains(&node) {
        return node;
    }
    among[usize::try_from(node.0).expect("nodes are few") % among.len()]
}
