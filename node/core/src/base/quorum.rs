//! [`Homes`]: the replicas of a key. [`Quorum`]: whether enough of them have answered, or still
//! can.
//!
//! Invariants:
//!
//! - While the ring changes, a key has two sets of homes and a quorum needs enough of each, so it
//!   overlaps with every quorum of either ring.
//! - Only homes count, each once in each set.
//!
//! Pure: callers report what each node did.

use smallvec::SmallVec;
use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};

/// Most keyspaces have three replicas: these fit inline.
type Nodes = SmallVec<NodeId, 4>;

/// The home replicas of a key, or the voters on something.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Homes {
    now: Nodes,
    /// The homes in the next ring, during a change of the ring.
    next: Option<Nodes>,
    /// Homes of the current ring that are dead, and so not in `now`.
    dead: usize,
}

impl Homes {
    /// The homes in a ring that is not changing.
    pub fn new(now: impl IntoIterator<Item = NodeId>) -> Self {
        Self { now: now.into_iter().collect(), next: None, dead: 0 }
    }

    /// Adds `next`, the homes in the ring that the cluster is changing to.
    #[must_use]
    pub fn changing_to(self, next: impl IntoIterator<Item = NodeId>) -> Self {
        Self { next: Some(next.into_iter().collect()), ..self }
    }

    /// Leaves out the homes that are gone for good. Levels are still computed with them.
    #[must_use]
    pub fn without(mut self, is_dead: impl Fn(NodeId) -> bool) -> Self {
        let all = self.now.len();
        self.now.retain(|node| !is_dead(*node));
        Self { dead: self.dead + all - self.now.len(), ..self }
    }

    /// Whether most homes of the current ring are dead, so that the others may lack what a majority
    /// had.
    pub fn is_short(&self) -> bool {
        self.now.len() < self.dead
    }

    /// Whether all homes of the current ring are dead. Then nothing is written before the switch:
    /// the change may still be cancelled, or get another target.
    pub fn is_lost(&self) -> bool {
        self.now.is_empty()
    }

    /// The number of homes in the current ring, dead or alive.
    pub fn replicas(&self) -> usize {
        self.now.len() + self.dead
    }

    /// Each home once, those of the current ring first.
    pub fn iter(&self) -> impl Iterator<Item = NodeId> {
        let next = self.next.iter().flatten().filter(|node| !self.now.contains(node));
        self.now.iter().chain(next).copied()
    }

    /// Whether the node is a home in either ring.
    pub fn contains(&self, node: NodeId) -> bool {
        self.sets().any(|set| set.contains(&node))
    }

    /// The same homes in the order of their ids, so that equal sets compare equal.
    #[must_use]
    pub fn sorted(mut self) -> Self {
        std::iter::once(&mut self.now).chain(&mut self.next).for_each(|set| set.sort_unstable());
        self
    }

    fn sets(&self) -> impl Iterator<Item = &Nodes> {
        std::iter::once(&self.now).chain(&self.next)
    }
}

/// How many homes of one ring responded, and how many are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    /// Nodes that responded.
    pub nodes: usize,
    /// Nodes needed.
    pub needed: usize,
}

impl Count {
    /// Whether enough nodes responded.
    pub fn is_met(self) -> bool {
        self.needed <= self.nodes
    }

    /// How many more nodes are needed.
    pub fn lacking(self) -> usize {
        self.needed.saturating_sub(self.nodes)
    }
}

/// Homes, and how many of them a request needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quorum {
    homes: Homes,
    /// Needed in the current and in the next ring.
    needed: [usize; 2],
}

impl Quorum {
    /// Needs `needed` homes in each ring.
    pub fn new(homes: Homes, needed: usize) -> Self {
        Self { homes, needed: [needed; 2] }
    }

    /// Needs as many homes in each ring as `level` says for their number, and at most all. A ring
    /// that is handing over needs at most those that are alive.
    pub fn of(homes: Homes, level: impl Fn(usize) -> usize) -> Self {
        let now = level(homes.replicas());
        let needed = match &homes.next {
            None => [now.min(homes.replicas()), 0],
            Some(next) if mutation::is(Mutation::SameCountOnBothSides) => {
                [now.min(homes.now.len()), now.min(next.len())]
            }
            Some(next) => [now.min(homes.now.len()), level(next.len()).min(next.len())],
        };
        Self { homes, needed }
    }

    /// Needs a majority of the homes in each ring. A ring that hands over without a majority needs
    /// all of both: any of them may have the most.
    pub fn majority(homes: Homes) -> Self {
        let needs_all = homes.next.is_some() && homes.is_short();
        Self::of(homes, |replicas| if needs_all { replicas } else { replicas / 2 + 1 })
    }

    /// The same, unless a deliberate bug needs only one of two rings.
    #[must_use]
    pub(crate) fn or_only(mut self, old: Mutation, new: Mutation) -> Self {
        if mutation::is(old) && !self.homes.now.is_empty() {
            self.needed[1] = 0;
        } else if mutation::is(new) && self.homes.next.is_some() {
            self.needed[0] = 0;
        }
        self
    }

    /// Whether any two sets of nodes that meet it have one in common.
    pub fn is_majority(&self) -> bool {
        self.homes.sets().zip(self.needed).any(|(set, needed)| set.len() < 2 * needed)
    }

    /// A quorum for reading what was written with this one: it has a node in common with every set
    /// of nodes that meets this one. If fewer nodes are reachable, it needs all of those.
    #[must_use]
    pub fn crossing(&self, is_reachable: impl Fn(NodeId) -> bool) -> Self {
        let mut crossing = self.clone();
        let sets = self.homes.sets().zip([self.homes.dead, 0]);
        for ((set, dead), needed) in sets.zip(&mut crossing.needed) {
            let reachable = set.iter().filter(|node| is_reachable(**node)).count();
            *needed = (set.len() + dead + 1).saturating_sub((*needed).max(1)).min(reachable);
        }
        crossing
    }

    /// The nodes whose answers count.
    pub fn homes(&self) -> &Homes {
        &self.homes
    }

    /// Whether enough homes have `acked`.
    pub fn is_met(&self, acked: impl Fn(NodeId) -> bool) -> bool {
        self.count(acked).is_met()
    }

    /// Whether enough homes have not `failed`.
    pub fn can_be_met(&self, failed: impl Fn(NodeId) -> bool) -> bool {
        self.is_met(|node| !failed(node))
    }

    /// Whether to ask `node` too, given those already `asked`: until a quorum and `spare` more are
    /// asked.
    pub fn wants(&self, node: NodeId, asked: impl Fn(NodeId) -> bool, spare: usize) -> bool {
        self.homes.sets().zip(self.needed).any(|(set, needed)| {
            set.contains(&node) && count(set, needed, &asked).nodes < needed + spare
        })
    }

    /// The progress in the ring that lacks the most.
    pub fn count(&self, acked: impl Fn(NodeId) -> bool) -> Count {
        let [needed, needed_next] = self.needed;
        let now = count(&self.homes.now, needed, &acked);
        let Some(next) = &self.homes.next else { return now };
        let next = count(next, needed_next, &acked);
        if now.lacking() < next.lacking() { next } else { now }
    }
}

fn count(set: &[NodeId], needed: usize, acked: &impl Fn(NodeId) -> bool) -> Count {
    // Runs for every answer to a write, where a loop is cheaper than an iterator.
    let mut nodes = 0;
    for &node in set {
        nodes += usize::from(acked(node));
    }
    Count { nodes, needed }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Current homes, next homes, how many of each are needed (0: a majority); nodes that acked,
    /// nodes that failed; whether the quorum is met, whether it can be, and the count.
    type Case = (
        &'static [u64],
        &'static [u64],
        usize,
        &'static [u64],
        &'static [u64],
        bool,
        bool,
        (usize, usize),
    );

    const CASES: &[Case] = &[
        // One ring.
        (&[1], &[], 1, &[], &[], false, true, (0, 1)),
        (&[1], &[], 1, &[1], &[], true, true, (1, 1)),
        (&[1], &[], 1, &[], &[1], false, false, (0, 1)),
        (&[1, 2, 3], &[], 0, &[1], &[], false, true, (1, 2)),
        (&[1, 2, 3], &[], 0, &[1], &[2], false, true, (1, 2)),
        (&[1, 2, 3], &[], 0, &[1], &[2, 3], false, false, (1, 2)),
        (&[1, 2, 3], &[], 0, &[3, 1], &[2], true, true, (2, 2)),
        (&[1, 2, 3], &[], 3, &[1, 2], &[], false, true, (2, 3)),
        (&[1, 2, 3], &[], 3, &[1, 2], &[3], false, false, (2, 3)),
        (&[1, 2, 3, 4], &[], 0, &[1, 2], &[3], false, true, (2, 3)),
        (&[1, 2, 3, 4], &[], 0, &[1, 2], &[3, 4], false, false, (2, 3)),
        // Nodes that are not homes do not count.
        (&[1, 2, 3], &[], 2, &[1, 4, 5], &[4, 5], false, true, (1, 2)),
        // More needed than there are homes.
        (&[1, 2], &[], 3, &[1, 2], &[], false, false, (2, 3)),
        // One of three is replaced: the two that stay are enough for both rings.
        (&[1, 2, 3], &[1, 2, 4], 0, &[1, 2], &[], true, true, (2, 2)),
        (&[1, 2, 3], &[1, 2, 4], 0, &[1, 3], &[], false, true, (1, 2)),
        (&[1, 2, 3], &[1, 2, 4], 0, &[1, 4], &[], false, true, (1, 2)),
        (&[1, 2, 3], &[1, 2, 4], 0, &[1, 3, 4], &[2], true, true, (2, 2)),
        (&[1, 2, 3], &[1, 2, 4], 0, &[1], &[2, 3], false, false, (1, 2)),
        (&[1, 2, 3], &[1, 2, 4], 0, &[1], &[2, 4], false, false, (1, 2)),
        (&[1, 2, 3], &[1, 2, 4], 3, &[1, 2, 3], &[4], false, false, (2, 3)),
        // All are replaced: a quorum of one ring is not enough.
        (&[1, 2, 3], &[4, 5, 6], 0, &[1, 2, 3], &[], false, true, (0, 2)),
        (&[1, 2, 3], &[4, 5, 6], 0, &[4, 5, 6], &[], false, true, (0, 2)),
        (&[1, 2, 3], &[4, 5, 6], 0, &[1, 2, 5, 6], &[3, 4], true, true, (2, 2)),
        (&[1, 2, 3], &[4, 5, 6], 1, &[1], &[], false, true, (0, 1)),
        (&[1, 2, 3], &[4, 5, 6], 1, &[1, 4], &[], true, true, (1, 1)),
        // Rings of different sizes have different majorities.
        (&[1], &[1, 2, 3], 0, &[1], &[], false, true, (1, 2)),
        (&[1], &[1, 2, 3], 0, &[2, 3], &[], false, true, (0, 1)),
        (&[1], &[1, 2, 3], 0, &[1, 3], &[], true, true, (1, 1)),
        (&[1, 2, 3, 4, 5], &[1, 2, 3], 0, &[1, 2], &[3], false, true, (2, 3)),
        (&[1, 2, 3, 4, 5], &[1, 2, 3], 0, &[1, 4, 5], &[2], false, true, (1, 2)),
    ];

    fn nodes(ids: &[u64]) -> impl Iterator<Item = NodeId> {
        ids.iter().copied().map(NodeId)
    }

    fn quorum(now: &[u64], next: &[u64], needed: usize) -> Quorum {
        let homes = Homes::new(nodes(now));
        let homes = if next.is_empty() { homes } else { homes.changing_to(nodes(next)) };
        if needed == 0 { Quorum::majority(homes) } else { Quorum::new(homes, needed) }
    }

    #[test]
    fn quorums_are_met_as_listed() {
        for case @ &(now, next, needed, acked, failed, is_met, can_be_met, (done, of)) in CASES {
            let quorum = quorum(now, next, needed);
            let acked = |node: NodeId| acked.contains(&node.0);
            let failed = |node: NodeId| failed.contains(&node.0);
            assert_eq!(quorum.is_met(acked), is_met, "{case:?}");
            assert_eq!(quorum.can_be_met(failed), can_be_met, "{case:?}");
            assert_eq!(quorum.count(acked), Count { nodes: done, needed: of }, "{case:?}");
        }
    }

    #[test]
    fn a_home_of_both_rings_is_listed_once() {
        let quorum = quorum(&[3, 1, 2], &[4, 2, 1], 2);
        assert!(quorum.homes().iter().eq(nodes(&[3, 1, 2, 4])));
        assert!(quorum.homes().contains(NodeId(4)) && !quorum.homes().contains(NodeId(5)));
    }

    #[test]
    fn only_homes_of_a_ring_that_lacks_some_are_wanted() {
        let quorum = quorum(&[1, 2, 3, 5], &[1, 2, 4], 2);
        let asked = |node| [NodeId(1), NodeId(3)].contains(&node);
        let wanted = |spare| [2, 4, 5, 6].map(|node| quorum.wants(NodeId(node), asked, spare));
        assert_eq!(wanted(0), [true, true, false, false]);
        assert_eq!(wanted(1), [true, true, true, false]);
    }

    /// A read of the crossing quorum sees every write, in both rings.
    #[test]
    fn crossing_quorums_have_a_node_in_common() {
        let sets =
            |most: u32| (0..1_u32 << most).map(|set| move |node: NodeId| set >> node.0 & 1 == 1);
        for next in [&[][..], &[0, 1, 4], &[3, 4], &[0, 1, 2, 3, 4]] {
            for needed in 1..=2 {
                let written = quorum(&[0, 1, 2], next, needed);
                let read = written.crossing(|_| true);
                for acked in sets(5).filter(|acked| written.is_met(acked)) {
                    for heard in sets(5).filter(|heard| read.is_met(heard)) {
                        assert!((0..5).map(NodeId).any(|node| acked(node) && heard(node)));
                    }
                }
            }
        }
        let all_there = quorum(&[1, 2, 3], &[], 1).crossing(|node| node != NodeId(2));
        assert_eq!(all_there.count(|_| false), Count { nodes: 0, needed: 2 });
    }
}
