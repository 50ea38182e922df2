//! [`Asks`]: the open questions and repairs of one machine.
//!
//! Invariants:
//!
//! - An id is used once; an answer to a closed question is ignored.

use starling_clock::NodeId;

use crate::base::small_map::SmallMap;

/// Pairs a question or repair with its answer, within one machine. The caller returns at most one
/// answer for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AskId(pub u32);

/// The open questions of one machine, by id.
#[derive(Debug, Default)]
pub(crate) struct Asks {
    /// The node that each was sent to.
    open: SmallMap<AskId, NodeId>,
    next: u32,
}

impl Asks {
    /// Creates an empty set with room for `asks` questions.
    pub(crate) fn with_capacity(asks: usize) -> Self {
        Self { open: SmallMap::with_capacity(asks), next: 0 }
    }

    /// Opens a question to this node.
    pub(crate) fn open(&mut self, to: NodeId) -> AskId {
        let ask = AskId(self.next);
        self.next += 1;
        self.open.insert(ask, to);
        ask
    }

    /// Closes an answered question; returns the node that it was sent to, if it was open.
    pub(crate) fn close(&mut self, ask: AskId) -> Option<NodeId> {
        self.open.remove(&ask)
    }

    /// Forgets all questions to this node; returns whether there were any.
    pub(crate) fn forget(&mut self, node: NodeId) -> bool {
        let is_asked = 0 < self.count(node);
        self.open.retain(|_, &mut asked| asked != node);
        is_asked
    }

    /// The number of open questions to this node.
    pub(crate) fn count(&self, node: NodeId) -> usize {
        self.nodes().filter(|&asked| asked == node).count()
    }

    /// The node of each open question.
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
        let mut asks = Asks::default();
        let [first, second, third] = [1, 2, 1].map(|node| asks.open(NodeId(node)));
        assert_eq!((asks.count(NodeId(1)), asks.count(NodeId(3))), (2, 0));
        assert_eq!((asks.close(first), asks.close(first)), (Some(NodeId(1)), None));
        assert!(asks.forget(NodeId(1)) && !asks.forget(NodeId(1)));
        assert_eq!((asks.close(third), asks.close(second)), (None, Some(NodeId(2))));
        assert!(asks.is_empty());
        assert_ne!(asks.open(NodeId(1)), first, "a number is given once");
    }
}
