//! How the simulated clients of all workloads get a request to a node.

use starling_core::types::Input;
use starling_storage::RequestId;
use starling_wire::Header;

use crate::event::Event;
use crate::world::World;

/// The header of an attempt by a client that has no session, and does not know the ring's epoch.
pub(crate) fn plain_header(request: RequestId, attempt: u8, timeout_ms: u32) -> Header {
    Header { request, attempt, timeout_ms, epoch: 0, observed: 0, until: 0 }
}

impl World {
    /// Sends a client's input to a node. Returns `false` if it is lost because the node is down.
    pub(crate) fn post(&mut self, node: usize, input: Input) -> bool {
        let way_us = self.network.way(0);
        let is_running = self.nodes[node].running.is_some();
        if is_running {
            self.at_life(way_us, node, Event::Input(Box::new(input)));
        }
        is_running
    }
}
