//! [`Round`]: agrees on a stamp up to which all replicas have the same events, so that tombstones
//! can go (G10).
//!
//! A tombstone may go only if nothing that it hides can come back. So all nodes are asked, in four
//! steps, for many partitions at once:
//!
//! 1. No node has hints for a home replica of the partition, or a write in flight up to the stamp.
//! 2. Each home replica has everything that it knows of up to the stamp in its logs, and settles
//!    the stamp: from then on it takes older events only from other home replicas.
//! 3. Each has at least as many cuts as any of them had. Only then do all have the same events.
//! 4. Each may drop tombstones, and takes nothing older that it does not have.
//!
//! Invariants:
//!
//! - A node that does not answer, or says no, stops the partitions that it was asked about, and no
//!   others. They are tried again in the next round.
//! - Nothing depends on the clock: it only suggests the stamp.
//!
//! No IO, no clock.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{
    FloorRequest, HINTS_PARKED, LogAnswer, LogId, LogPosition, LogRequest, TombstoneFloor,
};

use crate::clock::instant::Instant;
use crate::logs::log_link::ReplicaRequest;

/// The request that is being answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Hints,
    Settle,
    Compare,
}

/// One attempt to raise the tombstone floors of some partitions.
#[derive(Debug)]
pub struct Round {
    up_to: Stamp,
    /// The latest change of a keyspace that this node knows.
    keyspaces: Stamp,
    step: Step,
    /// The home replicas of each partition that is still in question, whatever the keyspace.
    homes: BTreeMap<u32, BTreeSet<NodeId>>,
    members: BTreeSet<NodeId>,
    reachable: BTreeSet<NodeId>,
    waiting: BTreeSet<NodeId>,
    /// The nodes that have agreed to each partition in this step.
    agreed: BTreeMap<u32, BTreeSet<NodeId>>,
    /// Where the logs end at each replica.
    ends: BTreeMap<LogId, BTreeMap<NodeId, LogPosition>>,
    /// The most cuts that any replica had when it settled the stamp.
    cuts: BTreeMap<LogId, u64>,
    deadline: Instant,
}

/// A replica that lacks a part of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Behind {
    /// The log.
    pub log: LogId,
    /// The replica.
    pub node: NodeId,
    /// The offset after its last event.
    pub next: u64,
    /// A replica that has more, and where the log ends there.
    pub source: (NodeId, LogPosition),
}

/// What follows from an answer.
#[derive(Debug, Default)]
pub struct Next {
    /// Requests to send.
    pub requests: Vec<ReplicaRequest>,
    /// Replicas that must catch up before the next round.
    pub behind: Vec<Behind>,
    /// It is over.
    pub is_over: bool,
}

impl Round {
    /// Begins a round for `up_to`, among all `members` of the cluster. `homes`: the home replicas
    /// of each partition, over all keyspaces as of their change `keyspaces`. Returns the first
    /// requests.
    pub fn new(
        up_to: Stamp,
        keyspaces: Stamp,
        homes: BTreeMap<u32, BTreeSet<NodeId>>,
        members: BTreeSet<NodeId>,
        reachable: BTreeSet<NodeId>,
        deadline: Instant,
    ) -> (Self, Next) {
        let mut round = Self {
            up_to,
            keyspaces,
            step: Step::Hints,
            homes,
            members,
            reachable,
            waiting: BTreeSet::new(),
            agreed: BTreeMap::new(),
            ends: BTreeMap::new(),
            cuts: BTreeMap::new(),
            deadline,
        };
        let next = round.ask(Step::Hints, false);
        (round, next)
    }

    /// The stamp.
    pub fn up_to(&self) -> Stamp {
        self.up_to
    }

    /// When to give up.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// A node answered, or cannot (`None`). `homes_of`: the home replicas of a log, if its keyspace
    /// exists. `is_compared`: see [`FloorRequest::Settle`]; other nodes put in their own.
    pub fn handle_answer(
        &mut self,
        from: NodeId,
        answer: Option<LogAnswer>,
        is_compared: bool,
        homes_of: impl FnMut(LogId) -> Option<Vec<NodeId>>,
    ) -> Next {
        if !self.waiting.remove(&from) {
            return Next::default();
        }
        match (self.step, answer) {
            (Step::Hints, Some(LogAnswer::Hinted(targets))) => {
                for (partition, homes) in &self.homes {
                    if !targets
                        .iter()
                        .any(|target| homes.contains(target) || *target == HINTS_PARKED)
                    {
                        self.agreed.entry(*partition).or_default().insert(from);
                    }
                }
            }
            (Step::Settle | Step::Compare, Some(LogAnswer::Settled { partitions, logs })) => {
                for partition in partitions {
                    self.agreed.entry(partition).or_default().insert(from);
                }
                for (log, end) in logs {
                    self.ends.entry(log).or_default().insert(from, end);
                }
            }
            _ => {}
        }
        if self.waiting.is_empty() { self.end_step(is_compared, homes_of) } else { Next::default() }
    }

    /// All have answered.
    fn end_step(
        &mut self,
        is_compared: bool,
        homes_of: impl FnMut(LogId) -> Option<Vec<NodeId>>,
    ) -> Next {
        let (agreed, members) = (std::mem::take(&mut self.agreed), &self.members);
        let is_first = self.step == Step::Hints;
        self.homes.retain(|partition, homes| {
            let asked = if is_first { members } else { &*homes };
            let agreed = agreed.get(partition).map_or(0, |by| by.intersection(asked).count());
            is_enough(agreed, asked.len())
        });
        match self.step {
            Step::Hints => self.ask(Step::Settle, is_compared),
            Step::Settle => {
                let most = |ends: &BTreeMap<NodeId, LogPosition>| {
                    ends.values().map(|end| end.cuts).max().unwrap_or(0)
                };
                self.cuts = self.ends.iter().map(|(log, ends)| (*log, most(ends))).collect();
                self.ask(Step::Compare, is_compared)
            }
            Step::Compare => {
                let behind = self.compare(homes_of);
                let floor = |&partition: &u32| TombstoneFloor {
                    partition,
                    settled: self.up_to,
                    collected: self.up_to,
                };
                let raise = |of: &BTreeSet<u32>| {
                    LogRequest::Floor(FloorRequest::Raise {
                        floors: of.iter().map(floor).collect(),
                    })
                };
                Next { requests: self.to_homes(raise), behind, is_over: true }
            }
        }
    }

    /// Leaves only partitions whose logs are the same everywhere; returns the replicas that lack
    /// something.
    fn compare(&mut self, mut homes_of: impl FnMut(LogId) -> Option<Vec<NodeId>>) -> Vec<Behind> {
        let mut all_behind = Vec::new();
        for (&log, &cuts) in &self.cuts {
            let ends = &self.ends[&log];
            // Of a keyspace that not all nodes know, or that was dropped.
            let Some(homes) = homes_of(log) else {
                self.homes.remove(&log.partition);
                continue;
            };
            let end_at = |node: NodeId| ends.get(&node).copied().unwrap_or_default();
            let behind: Vec<NodeId> =
                homes.iter().copied().filter(|node| end_at(*node).cuts < cuts).collect();
            if !is_enough(homes.len() - behind.len(), homes.len()) {
                self.homes.remove(&log.partition);
            }
            let first = ends.iter().find(|(_, end)| cuts <= end.cuts);
            let Some((&source, end)) = first else { continue };
            all_behind.extend(behind.into_iter().map(|node| Behind {
                log,
                node,
                next: end_at(node).next,
                source: (source, *end),
            }));
        }
        all_behind
    }

    fn ask(&mut self, step: Step, compared: bool) -> Next {
        self.step = step;
        let Self { up_to, keyspaces, .. } = *self;
        let requests = match step {
            _ if self.homes.is_empty() => Vec::new(),
            Step::Hints => {
                let request = |&to: &NodeId| {
                    ReplicaRequest::new(
                        to,
                        LogRequest::Floor(FloorRequest::Hinted { up_to, keyspaces }),
                    )
                };
                self.reachable.iter().map(request).collect()
            }
            Step::Settle | Step::Compare => self.to_homes(|of| {
                LogRequest::Floor(FloorRequest::Settle {
                    up_to,
                    partitions: of.iter().copied().collect(),
                    compared,
                })
            }),
        };
        self.waiting = requests.iter().map(|request| request.to).collect();
        Next { is_over: requests.is_empty(), requests, behind: Vec::new() }
    }

    /// A request to each home replica, about its partitions.
    fn to_homes(&self, request: impl Fn(&BTreeSet<u32>) -> LogRequest) -> Vec<ReplicaRequest> {
        let mut of_node: BTreeMap<NodeId, BTreeSet<u32>> = BTreeMap::new();
        for (partition, homes) in &self.homes {
            for home in homes.intersection(&self.reachable) {
                of_node.entry(*home).or_default().insert(*partition);
            }
        }
        of_node
            .into_iter()
            .map(|(to, partitions)| ReplicaRequest::new(to, request(&partitions)))
            .collect()
    }
}

/// Whether these are all that must agree.
fn is_enough(agreed: usize, all: usize) -> bool {
    agreed == all || (mutation::is(Mutation::FloorByMajority) && all / 2 < agreed)
}

#[cfg(test)]
mod tests {
    use starling_storage::{Ballot, KeyspaceId};

    use super::*;
    use crate::local::replica::testing::stamp;

    const HOMES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
    const LOG: LogId = LogId { keyspace: KeyspaceId(5), partition: 7 };

    fn begin() -> (Round, Next) {
        let homes = BTreeMap::from([(7, BTreeSet::from(HOMES)), (8, BTreeSet::from(HOMES))]);
        let members = BTreeSet::from([1, 2, 3, 4].map(NodeId));
        Round::new(stamp(100), Stamp::ZERO, homes, members.clone(), members, Instant(9))
    }

    fn answer(round: &mut Round, from: u64, answer: Option<LogAnswer>) -> Next {
        round.handle_answer(NodeId(from), answer, true, |_| Some(HOMES.to_vec()))
    }

    fn ballot(cuts: u64) -> Ballot {
        Ballot { round: cuts, node: NodeId(1) }
    }

    fn settled(cuts: u64) -> LogAnswer {
        let end = LogPosition { cuts, ballot: ballot(cuts), ..LogPosition::default() };
        LogAnswer::Settled { partitions: vec![7, 8], logs: vec![(LOG, end)] }
    }

    /// The partitions whose floors are raised at the end.
    fn raised(next: &Next) -> Vec<u32> {
        assert!(next.is_over);
        let Some(ReplicaRequest {
            body: LogRequest::Floor(FloorRequest::Raise { floors }), ..
        }) = next.requests.first()
        else {
            return Vec::new();
        };
        assert_eq!(next.requests.len(), 3);
        floors.iter().map(|floor| floor.partition).collect()
    }

    /// Each node's answers to the three requests, except those of the last home replica.
    fn run(hinted: &[u64], first: Option<LogAnswer>, second: Option<LogAnswer>) -> Next {
        let (mut round, next) = begin();
        assert_eq!(next.requests.len(), 4);
        for node in 1..=3 {
            answer(&mut round, node, Some(LogAnswer::Hinted(Vec::new())));
        }
        let hinted = hinted.iter().copied().map(NodeId).collect();
        let mut next = answer(&mut round, 4, Some(LogAnswer::Hinted(hinted)));
        for last in [first, second] {
            if next.is_over {
                return next;
            }
            assert_eq!(next.requests.len(), 3, "home replicas only");
            answer(&mut round, 1, Some(settled(5)));
            answer(&mut round, 2, Some(settled(5)));
            next = answer(&mut round, 3, last);
        }
        next
    }

    #[test]
    fn all_must_have_the_same_logs() {
        assert_eq!(raised(&run(&[], Some(settled(5)), Some(settled(5)))), [7, 8]);
        assert_eq!(
            raised(&run(&[], Some(settled(4)), Some(settled(5)))),
            [7, 8],
            "it has caught up"
        );
        let next = run(&[], Some(settled(4)), Some(settled(4)));
        assert_eq!(raised(&next), [8], "the log of partition 7 is longer elsewhere");
        let Behind { log, node, source: (source, end), .. } = next.behind[0];
        assert_eq!((log, node, source), (LOG, NodeId(3), NodeId(1)));
        // It may have voted on another cut with the same number.
        assert_eq!((end.cuts, end.ballot), (5, ballot(5)));
        // A cut that is new since the others have settled has nothing older.
        assert_eq!(raised(&run(&[], Some(settled(5)), Some(settled(6)))), [7, 8]);
    }

    #[test]
    fn one_that_says_no_or_nothing_stops_it() {
        assert_eq!(raised(&run(&[3], Some(settled(5)), Some(settled(5)))), [0; 0]);
        assert_eq!(
            raised(&run(&[4], Some(settled(5)), Some(settled(5)))),
            [7, 8],
            "a hint for another node"
        );
        assert_eq!(raised(&run(&[], None, Some(settled(5)))), [0; 0]);
        assert_eq!(raised(&run(&[], Some(settled(5)), None)), [0; 0]);
        let only = Some(LogAnswer::Settled { partitions: vec![8], logs: Vec::new() });
        assert_eq!(raised(&run(&[], only, Some(settled(5)))), [8]);
    }
}
