//! [`Forwarded`]: the ordered writes that peers have recently forwarded to this node.
//!
//! The answer `Refused` promises that nothing has happened. So if a message arrives twice, the
//! second copy must not be evaluated: it might succeed after the first was refused.

use std::collections::{BTreeSet, VecDeque};

use starling_clock::NodeId;

/// How many messages are remembered.
const REMEMBERED_MAX: usize = 4096;

/// The senders and ids of the most recent messages.
#[derive(Debug, Default)]
pub(in crate::requests::writes) struct Forwarded {
    known: BTreeSet<(NodeId, u64)>,
    oldest_first: VecDeque<(NodeId, u64)>,
}

impl Forwarded {
    /// Notes a message, and returns whether it is new.
    pub(super) fn insert(&mut self, from: NodeId, op: u64) -> bool {
        if !self.known.insert((from, op)) {
            return false;
        }
        self.oldest_first.push_back((from, op));
        if REMEMBERED_MAX < self.oldest_first.len()
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.known.remove(&oldest);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_messages_are_recognized_in_bounded_memory() {
        let mut forwarded = Forwarded::default();
        assert!((0..5000).all(|op| forwarded.insert(NodeId(1), op)));
        assert!((1000..5000).all(|op| !forwarded.insert(NodeId(1), op)));
        assert!(forwarded.insert(NodeId(2), 4999));
        assert_eq!(forwarded.known.len(), REMEMBERED_MAX);
    }
}
