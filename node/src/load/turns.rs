//! [`Turns`]: a queue for each key that is at its limit, in front of the queues that all keys share.
//!
//! Invariants:
//!
//! - While requests of a key wait, others of it run. Each of those that ends lets one begin.
//! - At most [`BYTES_MAX`] wait. Further requests go on to the core, which has limits of its own.

use std::collections::{BTreeMap, VecDeque};

use super::Ticket;

const BYTES_MAX: usize = 32 << 20;
/// About what a request takes up besides its payloads.
const REQUEST_BYTES: usize = 2 << 10;

/// The requests that wait, with their sizes, by the slot of their key.
#[derive(Debug)]
pub(crate) struct Turns<T> {
    queues: BTreeMap<usize, VecDeque<(T, usize)>>,
    bytes: usize,
}

impl<T> Default for Turns<T> {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), bytes: 0 }
    }
}

impl<T> Turns<T> {
    /// Keeps a request with payloads of `size` bytes, or returns it if it may run.
    pub(crate) fn enter(&mut self, ticket: Ticket, request: T, size: usize) -> Option<T> {
        let size = REQUEST_BYTES + size;
        let waits = |slot: &usize| ticket.must_wait || self.queues.contains_key(slot);
        let Some(slot) = ticket.slot.filter(|slot| waits(slot) && self.bytes + size <= BYTES_MAX)
        else {
            return Some(request);
        };
        self.queues.entry(slot).or_default().push_back((request, size));
        self.bytes += size;
        None
    }

    /// The request whose turn it is, now that the one with this ticket has ended.
    pub(crate) fn next(&mut self, ended: Ticket) -> Option<T> {
        let slot = ended.slot?;
        let queue = self.queues.get_mut(&slot)?;
        let (request, size) = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&slot);
        }
        self.bytes -= size;
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use starling_core::Instant;

    use super::super::Crowding;
    use super::*;

    #[test]
    fn a_burst_on_one_key_runs_in_turn_and_other_keys_pass_it() {
        let (mut crowding, mut turns) = (Crowding::new(2), Turns::default());
        let tickets =
            [1, 2, 2, 2, 2, 1, 2].map(|key| crowding.admit(Instant(0), key << 32).unwrap());
        let running = (0..6).filter_map(|at| turns.enter(tickets[at], at, 0));
        assert_eq!(running.collect::<Vec<_>>(), [0, 1, 2, 5]);
        assert_eq!(turns.enter(tickets[6], 6, BYTES_MAX), Some(6), "there is no room for it");
        assert_eq!([0, 2, 1, 3].map(|at| turns.next(tickets[at])), [None, Some(3), Some(4), None]);
        assert!(turns.queues.is_empty() && turns.bytes == 0);
    }
}
