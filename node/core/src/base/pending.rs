//! [`PendingRequests`]: the open requests and repairs of one machine.
//!
//! Invariants:
//!
//! - An id is used once; an answer to a closed request is ignored.

use starling_clock::NodeId;

use crate::base::small_map::SmallMap;

/// Pairs a request or repair with its answer, within one machine. The caller returns at most one
/// answer for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestNumber(pub u32);

/// The open requests of one machine, by id.
#[derive(Debug, Default)]
pub(crate) struct PendingRequests {
    /// The node that each was sent to.
    open: SmallMap<RequestNumber, NodeId>,
    next: u32,
}

impl PendingRequests {
    /// Creates an empty set with room for this many requests.
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self { open: SmallMap::with_capacity(capacity), next: 0 }
    }

    /// Opens a request to this node.
    pub(crate) fn open(&mut self, to: NodeId) -> RequestNumber {
        let number = RequestNumber(self.next);
        self.next += 1;
        self.open.insert(number, to);
        number
    }

    /// Closes an answered request; returns the node that it was sent to, if it was open.
    pub(crate) fn close(&mut self, number: RequestNumber) -> Option<NodeId> {
        self.open.remove(&number)
    }

    /// Forgets all requests to this node; returns whether there were any.
    pub(crate) fn forget(&mut self, node: NodeId) -> bool {
        let is_asked = self.count(node) > 0;
        self.open.retain(|_, &mut asked| asked != node);
        is_asked
    }

    /// The number of open requests to this node.
    pub(crate) fn count(&self, node: NodeId) -> usize {
        self.nodes().filter(|&asked| asked == node).count()
    }

    /// The node of each open request.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.open.values().copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_once_and_not_from_who_was_forgotten() {
        let mut requests = PendingRequests::default();
        let [first, second, third] = [1, 2, 1].map(|node| requests.open(NodeId(node)));
        assert_eq!((requests.count(NodeId(1)), requests.count(NodeId(3))), (2, 0));
        assert_eq!((requests.close(first), requests.close(first)), (Some(NodeId(1)), None));
        assert!(requests.forget(NodeId(1)) && !requests.forget(NodeId(1)));
        assert_eq!((requests.close(third), requests.close(second)), (None, Some(NodeId(2))));
        assert!(requests.is_empty());
        assert_ne!(requests.open(NodeId(1)), first, "a number is given once");
    }
}
