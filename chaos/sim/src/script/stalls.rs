//! [`Stalls`]: messages that a script holds up by their content, as a network may by chance.

use starling_core::peer::PeerMessage;
use starling_core::types::Input;

use super::Script;
use crate::event::Event;

/// Selects messages by the ids of sender and receiver, and by their content; `None` is gossip.
type Filter = Box<dyn Fn(u64, u64, Option<&PeerMessage>) -> bool>;

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Stalls {
    filters: Vec<Filter>,
    /// The arrivals, and the nodes that they are for.
    held: Vec<(usize, Event)>,
}

impl Stalls {
    /// Returns an arrival at a node, unless it is held up.
    pub(crate) fn pass(&mut self, node: usize, event: Event) -> Option<Event> {
        let Event::Arrival { from, input, .. } = &event else { return Some(event) };
        let message = if let Input::Peer { message, .. } = &**input { Some(message) } else { None };
        if !self.filters.iter().any(|filter| filter(*from as u64 + 1, node as u64 + 1, message)) {
            return Some(event);
        }
        self.held.push((node, event));
        None
    }
}

impl Script {
    /// Holds up the messages that a filter selects when they arrive: by the ids of sender and
    /// receiver, and by their content, which is `None` for gossip.
    pub fn stall(&mut self, filter: impl Fn(u64, u64, Option<&PeerMessage>) -> bool + 'static) {
        self.world.stalls.filters.push(Box::new(filter));
    }

    /// Ends all stalls: what was held up arrives now, unless it is stalled anew.
    pub fn deliver_stalled(&mut self) {
        for (node, event) in std::mem::take(&mut self.world.stalls).held {
            self.world.at(0, node, event);
        }
    }

    /// Ends all stalls: what was held up is lost.
    pub fn lose_stalled(&mut self) {
        self.world.stalls = Stalls::default();
    }
}
