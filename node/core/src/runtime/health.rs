//! [`Health`]: which members are healthy in one node's view, and which of them serves a partition.
//!
//! Proposers, ordered writes, groups, queues, expiries, indexers and Kafka's leaders all choose their
//! node by [`MemberHealth::rank`]. Views can differ for a moment, so a service must stay correct with two
//! servers. `docs/internals/degraded-nodes.md` says how the verdicts are reached.

use starling_clock::NodeId;

use crate::base::quorum::{Homes, Quorum};

/// What is wrong with a member that may still be reachable, from the mildest to the worst.
///
/// A degraded member comes last for every duty, and requests wait for it only if they need it for a
/// quorum. It is never left out, because the verdict is quick and may be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Degradation {
    /// Its disk is slow or stalled.
    Slow,
    /// It serves no clients, because it lacks the logins that the cluster requires.
    Closed,
    /// It has stopped answering this node, and may be dead.
    Silent,
}

/// What one node knows about the health of a member, which may be that node itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberHealth {
    /// It is connected, and gossip does not consider it dead.
    pub is_reachable: bool,
    /// Its disk has all the data that it should have.
    pub is_complete: bool,
    /// What is wrong with it, if anything.
    pub degradation: Option<Degradation>,
    /// It reports that it reaches some member only through a third node.
    pub has_cut_link: bool,
}

impl MemberHealth {
    /// Whether it is reachable, and its disk is complete.
    pub fn is_available(self) -> bool {
        self.is_reachable && self.is_complete
    }

    /// Orders members for a duty, best first. Two members that cannot reach each other would both take
    /// the duty, so both come after a member that reaches everybody.
    pub fn rank(self) -> impl Ord + use<> {
        (!self.is_reachable, !self.is_complete, self.degradation, self.has_cut_link)
    }
}

/// One node's view of the members. The core keeps it up to date, and other threads read a snapshot.
pub trait Health {
    /// The node whose view this is.
    fn own(&self) -> NodeId;

    /// The health of a member. An unknown node is unreachable.
    fn health_of(&self, node: NodeId) -> MemberHealth;

    /// Whether a majority of the members is silent or unreachable. Either they have failed, or they go
    /// on without this node.
    fn is_cut_off(&self) -> bool;

    /// Whether a member is reachable, and its disk is complete.
    fn is_available(&self, node: NodeId) -> bool {
        self.health_of(node).is_available()
    }

    /// What is wrong with a member, if anything.
    fn degradation(&self, node: NodeId) -> Option<Degradation> {
        self.health_of(node).degradation
    }

    /// Whether a member has a [`Degradation`].
    fn is_degraded(&self, node: NodeId) -> bool {
        self.degradation(node).is_some()
    }

    /// Whether a member is available, and not degraded.
    fn is_healthy(&self, node: NodeId) -> bool {
        self.is_available(node) && !self.is_degraded(node)
    }

    /// Whether a member is reachable, and has not fallen silent. Only such a member is worth waiting for.
    fn hears(&self, node: NodeId) -> bool {
        let health = self.health_of(node);
        health.is_reachable && health.degradation != Some(Degradation::Silent)
    }

    /// The reachable ones of these replicas, best first. Equally healthy ones keep their order.
    fn ranked(&self, replicas: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> =
            replicas.into_iter().filter(|&node| self.health_of(node).is_reachable).collect();
        nodes.sort_by_key(|&node| self.health_of(node).rank());
        nodes
    }

    /// The replica that serves a partition: the first of [`Self::ranked`], if its disk is complete.
    fn server_among(&self, replicas: impl IntoIterator<Item = NodeId>) -> Option<NodeId> {
        let available = replicas.into_iter().filter(|&node| self.is_available(node));
        available.min_by_key(|&node| self.health_of(node).rank())
    }

    /// Whether this node serves a partition with these replicas.
    fn serves(&self, replicas: impl IntoIterator<Item = NodeId>) -> bool {
        self.server_among(replicas) == Some(self.own())
    }

    /// Whether the other healthy members meet a quorum.
    fn can_be_spared(&self, quorum: &Quorum) -> bool {
        quorum.is_met(|node| node != self.own() && self.is_healthy(node))
    }

    /// Whether this node is degraded, and a log with these home replicas can do without it.
    fn leaves_to_others(&self, homes: Homes) -> bool {
        self.is_degraded(self.own()) && self.can_be_spared(&Quorum::majority(homes))
    }

    /// Whether this node is cut off from the cluster, and from a majority of these home replicas.
    fn is_cut_off_from(&self, homes: Homes) -> bool {
        self.is_cut_off() && !Quorum::majority(homes).is_met(|node| self.hears(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
    const HEALTHY: MemberHealth = MemberHealth {
        is_reachable: true,
        is_complete: true,
        degradation: None,
        has_cut_link: false,
    };

    struct View {
        own: NodeId,
        members: [MemberHealth; 3],
    }

    impl Health for View {
        fn own(&self) -> NodeId {
            self.own
        }

        fn health_of(&self, node: NodeId) -> MemberHealth {
            self.members[usize::try_from(node.0).unwrap()]
        }

        fn is_cut_off(&self) -> bool {
            NODES.into_iter().filter(|&node| self.hears(node)).count() < 2
        }
    }

    /// Every state of a member, from the best to the worst.
    fn states() -> Vec<MemberHealth> {
        let mut states = Vec::new();
        for (is_reachable, is_complete) in
            [(true, true), (true, false), (false, true), (false, false)]
        {
            for degradation in [
                None,
                Some(Degradation::Slow),
                Some(Degradation::Closed),
                Some(Degradation::Silent),
            ] {
                for has_cut_link in [false, true] {
                    states.push(MemberHealth {
                        is_reachable,
                        is_complete,
                        degradation,
                        has_cut_link,
                    });
                }
            }
        }
        states
    }

    #[test]
    fn in_every_state_of_three_nodes_the_first_of_the_healthiest_serves() {
        let states = states();
        let count = states.len();
        for number in 0..count.pow(3) {
            let places = [number % count, number / count % count, number / count / count];
            let members = places.map(|place| states[place]);
            let mut expected: Vec<usize> = (0..3).filter(|&at| members[at].is_reachable).collect();
            expected.sort_by_key(|&at| (places[at], at));
            let server =
                expected.first().filter(|&&at| members[at].is_complete).map(|&at| NODES[at]);
            let expected: Vec<NodeId> = expected.into_iter().map(|at| NODES[at]).collect();
            for own in NODES {
                let view = View { own, members };
                assert_eq!(view.ranked(NODES), expected, "{members:?}");
                assert_eq!(view.server_among(NODES), server, "{members:?}");
                assert_eq!(view.serves(NODES), server == Some(own));
                // A node never leaves a partition to others and serves it too.
                assert!(!(view.leaves_to_others(Homes::new(NODES)) && view.serves(NODES)));
            }
        }
    }

    #[test]
    fn all_nodes_name_the_third_one_behind_a_cut_link() {
        for third in NODES {
            // The connection stays open for some seconds.
            for is_connected in [true, false] {
                for own in NODES {
                    let members = NODES.map(|node| {
                        let is_other_end = own != third && node != third && node != own;
                        MemberHealth {
                            is_reachable: is_connected || !is_other_end,
                            degradation: (is_other_end && is_connected)
                                .then_some(Degradation::Silent),
                            has_cut_link: node != third,
                            ..HEALTHY
                        }
                    });
                    let view = View { own, members };
                    assert_eq!(view.server_among(NODES), Some(third));
                    assert!(!view.is_cut_off_from(Homes::new(NODES)));
                }
            }
        }
    }
}
