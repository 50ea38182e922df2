//! Nodes that come and go.
//!
//! Invariants:
//!
//! - A node that is to join asks any other until it is answered, and only then starts. It keeps
//!   the answer as long as its disk.
//! - A node that has left or was killed for good never starts again.

use rand::{Rng, RngExt};
use starling_clock::NodeId;
use starling_core::types::{ConnectionId, Input};
use starling_storage::{CrashMode, SimDisk};
use starling_wire::{Request, RequestId, Response, RingRequest, RingResponse};

use crate::event::Event;
use crate::history::IncidentKind;
use crate::node::{Entry, Node, address_of};
use crate::requests::plain_header;
use crate::world::World;

/// The connection of all nodes that ask to join.
pub(crate) const JOINS: ConnectionId = ConnectionId(1 << 53);
const TIMEOUT_MS: u32 = 1_000;

impl World {
    /// Adds a machine that will join in this zone.
    pub(crate) fn add_node(&mut self, zone: &str) -> NodeId {
        let id = NodeId(self.nodes.len() as u64 + 1);
        let node = Node::new(id, SimDisk::new(self.random.next_u64()));
        self.nodes.push(Node { entry: Entry::Joins, zone: zone.to_owned(), ..node });
        self.history.nodes.push(id);
        self.network.grow();
        self.work_out();
        self.start_later(self.index_of(id));
        id
    }

    /// Asks a node to let this one join, and tries again later.
    pub(crate) fn ask_to_join(&mut self, node: usize) {
        let id = self.nodes[node].id;
        if self.has_left(id) {
            return self.retire(node);
        }
        let request = RingRequest::Join {
            node: id.into(),
            address: address_of(id).into(),
            zone: self.nodes[node].zone.as_str().into(),
            weight: 1,
        };
        self.ask_ring(None, (JOINS, node as u64), Request::Ring(request));
        self.nodes[node].booting = true;
        let after_us = self.random.random_range(100_000..400_000);
        self.at(after_us, node, Event::Boot);
    }

    pub(crate) fn answer_joiner(&mut self, node: u64, response: Response) {
        let node = usize::try_from(node).expect("it is an index");
        let Response::Ring(response) = response else { return };
        let RingResponse::Joined { value, .. } = *response else { return };
        if self.nodes[node].entry != Entry::Joins || self.nodes[node].is_gone {
            return;
        }
        self.nodes[node].entry = Entry::Joined(value.0);
        if !self.in_service.contains(&node) {
            self.in_service.push(node);
        }
    }

    /// Sends a request of an operator or a joining node, to a given node or to any that runs.
    pub(crate) fn ask_ring(
        &mut self,
        node: Option<usize>,
        (connection, id): (ConnectionId, u64),
        request: Request,
    ) {
        let node = node.unwrap_or_else(|| self.any_node());
        let name = RequestId { client: connection.0, sequence: self.next_number() };
        let header = plain_header(name, 0, TIMEOUT_MS);
        let way_us = self.network.way(0);
        let input = Input::Request { connection, id, header, request };
        self.at_life(way_us, node, Event::Input(Box::new(input)));
    }

    /// Whether the node was a member, and is none any more.
    pub(crate) fn has_left(&self, node: NodeId) -> bool {
        !self.ring().members.contains(&node)
            && self.history.rings.values().any(|ring| ring.members.contains(&node))
    }

    /// The node has learned that it is no member any more.
    pub(crate) fn leave(&mut self, node: usize, is_dead: bool) {
        self.incident(node, IncidentKind::Left { is_dead });
        self.retire(node);
    }

    /// Ends the node's process for good.
    pub(crate) fn retire(&mut self, node: usize) {
        self.nodes[node].is_gone = true;
        self.in_service.retain(|&other| other != node);
        if self.nodes[node].running.is_some() {
            self.nodes[node].crash_mode = CrashMode::KeepAll;
            self.crash(node);
            self.lose_connections_to(node);
        }
    }

    /// Stops the former members that know of no present one, so that nobody can tell them.
    pub(crate) fn retire_the_forgotten(&mut self) {
        for node in self.in_service.clone() {
            let Node { id, running, .. } = &self.nodes[node];
            let knows_a_member = running.as_ref().is_some_and(|running| {
                running.core.cluster().members().any(|it| self.ring().members.contains(&it))
            });
            if self.has_left(*id) && running.is_some() && !knows_a_member {
                self.retire(node);
            }
        }
    }
}
