//! [`Detours`]: finds out whether this node is at one end of a cut link.
//!
//! Silence alone does not show a cut link, because a member that has crashed, or cannot receive or send,
//! is silent too. So this node pings each unheard member through a third one. Only a member behind a
//! cut link answers that.

use std::collections::BTreeMap;

use starling_clock::NodeId;

use crate::base::failover::RELAYED_ANSWERS_MIN;

/// The answers that have come through third nodes.
#[derive(Debug, Default)]
pub(super) struct Detours {
    /// For each unheard member, the number of relayed answers since this node last heard it.
    answers: BTreeMap<NodeId, u32>,
    /// Counts the ticks, to rotate the relaying member.
    ticks: usize,
}

impl Detours {
    /// Calls `ping(relay, target)` for each unheard member. The relay is one of `heard`.
    pub(super) fn tick(
        &mut self,
        heard: &[NodeId],
        unheard: &[NodeId],
        mut ping: impl FnMut(NodeId, NodeId),
    ) {
        self.answers.retain(|node, _| unheard.contains(node));
        if heard.is_empty() {
            return;
        }
        self.ticks = self.ticks.wrapping_add(1);
        for &node in unheard {
            self.answers.entry(node).or_default();
            ping(heard[self.ticks % heard.len()], node);
        }
    }

    /// A member has answered a ping through a third node.
    pub(super) fn handle_answer(&mut self, node: NodeId) {
        if let Some(count) = self.answers.get_mut(&node) {
            *count = count.saturating_add(1);
        }
    }

    /// Whether some member answers only through third nodes.
    pub(super) fn has_cut_link(&self) -> bool {
        self.answers.values().any(|&count| count >= RELAYED_ANSWERS_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_cut_while_a_member_answers_only_through_others() {
        let (unheard, heard) = (NodeId(2), [NodeId(3), NodeId(4)]);
        let mut detours = Detours::default();
        let mut helpers = Vec::new();
        for _ in 0..10 {
            detours.tick(&heard, &[unheard], |helper, _| helpers.push(helper));
        }
        assert!(heard.iter().all(|node| helpers.contains(node)));
        assert!(!detours.has_cut_link(), "the member may be dead");

        let verdicts = [(); 3].map(|()| {
            detours.handle_answer(unheard);
            detours.has_cut_link()
        });
        assert_eq!(verdicts, [false, false, true]);

        detours.tick(&heard, &[], |_, _| panic!("a needless ping"));
        (0..3).for_each(|_| detours.handle_answer(unheard));
        assert!(!detours.has_cut_link(), "late answers do not count");
    }
}
