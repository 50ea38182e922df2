//! [`CutLinks`]: the members that this node cannot reach, although gossip says that they are alive.
//!
//! Gossip probes a silent member through others, so a cut between two nodes leaves both alive. A
//! node that has just started or died looks the same for a moment, so a link counts as cut only once
//! that has lasted.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_wire::Liveness;

use crate::base::types::Instant;
use crate::runtime::kernel::Kernel;

/// How often the members are looked at, in milliseconds.
const REVIEW_MS: u64 = 250;
/// How long a member that is alive may be unreachable without a remark, in milliseconds.
const CUT_AFTER_MS: u64 = 3000;

#[derive(Debug, Default)]
pub(crate) struct CutLinks {
    /// Since when each member has been unreachable without being dead.
    since: BTreeMap<NodeId, Instant>,
    review_at: Instant,
}

impl CutLinks {
    /// Looks at the members, unless that was done just now.
    pub(crate) fn review(&mut self, kernel: &Kernel) {
        let Kernel { membership, cluster, now, .. } = kernel;
        if now.mono < self.review_at {
            return;
        }
        self.review_at = now.mono.plus_ms(REVIEW_MS);
        // A member behind a cut link is suspected now and then, and defends itself.
        let is_up = |node| matches!(membership.liveness(node), Liveness::Alive | Liveness::Suspect);
        let silent =
            cluster.members().filter(|&node| !membership.is_reachable(node) && is_up(node));
        self.note(now.mono, silent);
    }

    fn note(&mut self, now: Instant, silent: impl Iterator<Item = NodeId>) {
        let before = std::mem::take(&mut self.since);
        self.since = silent.map(|node| (node, before.get(&node).copied().unwrap_or(now))).collect();
    }

    /// The members that have been silent for too long.
    pub(super) fn lasting(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let lasting = self.since.iter().filter(move |(_, at)| CUT_AFTER_MS <= now.since_ms(**at));
        lasting.map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_cut_once_it_has_been_silent_without_a_break() {
        let mut links = CutLinks::default();
        let mut cut_at = |ms, silent: &[u64]| {
            let now = Instant(0).plus_ms(ms);
            links.note(now, silent.iter().copied().map(NodeId));
            links.lasting(now).map(|node| node.0).collect::<Vec<_>>()
        };
        assert!(cut_at(0, &[2, 3]).is_empty());
        assert!(cut_at(CUT_AFTER_MS - 1, &[2]).is_empty());
        assert_eq!(cut_at(CUT_AFTER_MS, &[2, 3]), [2]);
        assert!(cut_at(CUT_AFTER_MS + 1, &[3]).is_empty());
    }
}
