//! [`Stalls`]: messages that a script holds up by their content, as a network may by chance, and
//! work of storage that it holds up as a busy or failing disk may.

use std::collections::BTreeMap;

use starling_core::peer::PeerMessage;
use starling_core::storage::StorageRequest;
use starling_core::types::Input;

use super::Script;
use crate::event::Event;

/// Selects events by the id of their node, and by their content.
type Filter = Box<dyn Fn(u64, &Event) -> bool>;

/// One call of [`Script::stall`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stall(u64);

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Stalls {
    filters: BTreeMap<Stall, Filter>,
    /// The events, each with the first stall that selects it and the node that it is for.
    held: Vec<(Stall, usize, Event)>,
    count: u64,
}

impl Stalls {
    /// Returns an event of a node, unless it is held up.
    pub(crate) fn pass(&mut self, node: usize, event: Event) -> Option<Event> {
        let first = self.filters.iter().find(|(_, filter)| filter(node as u64 + 1, &event));
        let Some((&stall, _)) = first else { return Some(event) };
        self.held.push((stall, node, event));
        None
    }

    fn add(&mut self, filter: Filter) -> Stall {
        self.count += 1;
        self.filters.insert(Stall(self.count), filter);
        Stall(self.count)
    }

    /// Ends some stalls, and returns what they have held up.
    fn end(&mut self, ends: impl Fn(Stall) -> bool) -> Vec<(Stall, usize, Event)> {
        self.filters.retain(|stall, _| !ends(*stall));
        self.held.extract_if(.., |(stall, ..)| ends(*stall)).collect()
    }
}

impl Script {
    /// Holds up the messages that a filter selects when they arrive: by the ids of sender and
    /// receiver, and by their content, which is `None` for gossip.
    pub fn stall(
        &mut self,
        filter: impl Fn(u64, u64, Option<&PeerMessage>) -> bool + 'static,
    ) -> Stall {
        self.world.stalls.add(Box::new(move |to, event| {
            let Event::Arrival { from, input, .. } = event else { return false };
            let message =
                if let Input::Peer { message, .. } = &**input { Some(message) } else { None };
            filter(*from as u64 + 1, to, message)
        }))
    }

    /// Holds up the reads of single keys that a node has given to its storage.
    pub(crate) fn stall_gets(&mut self, id: u64) -> Stall {
        self.world.stalls.add(Box::new(move |node, event| {
            let Event::Read(_, request) = event else { return false };
            node == id && matches!(**request, StorageRequest::Get { .. })
        }))
    }

    /// Stalls a node's disk: its next commit does not end, nor does any background work.
    pub fn stall_disk(&mut self, id: u64) -> Stall {
        self.world.stalls.add(Box::new(move |node, event| {
            node == id && matches!(event, Event::Committed(_) | Event::Step | Event::Sync)
        }))
    }

    /// Lets time pass until a stall holds something up.
    pub(crate) fn run_until_held(&mut self, stall: Stall) {
        self.run_until(|script| script.world.stalls.held.iter().any(|(by, ..)| *by == stall));
    }

    /// Ends a stall: what it has held up arrives now, unless another one selects it.
    pub fn deliver(&mut self, stall: Stall) {
        self.deliver_all(|it| it == stall);
    }

    /// Ends a stall: what it has held up is lost.
    pub(crate) fn discard(&mut self, stall: Stall) {
        self.world.stalls.end(|it| it == stall);
    }

    /// Ends all stalls: what was held up arrives now, unless it is stalled anew.
    pub fn deliver_stalled(&mut self) {
        self.deliver_all(|_| true);
    }

    /// Ends all stalls: what was held up is lost.
    pub fn lose_stalled(&mut self) {
        self.world.stalls.end(|_| true);
    }

    fn deliver_all(&mut self, ends: impl Fn(Stall) -> bool) {
        for (_, node, event) in self.world.stalls.end(ends) {
            self.world.at(0, node, event);
        }
    }
}
