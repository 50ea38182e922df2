//! [`Times`]: from when a value may be gone, and from when it must be.
//!
//! Without faults, both hold to the millisecond. With faults, nodes differ by the delays of their reports,
//! and follow wall clocks by steps of up to 100 ms.
//!
//! Not judged (G21):
//!
//! - A value that may have lived through a jump of the clocks which most nodes did not see and store,
//!   because they were down then or soon after.
//! - A value that lives longer by a time in which most nodes were down, after most clocks were wrong:
//!   while the clocks are behind the cluster time, nothing measures that.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use starling_clock::NodeId;

use crate::check::Excuse;
use crate::history::{History, Incident, IncidentKind, RingFacts, TimedWrite};

/// How far the nodes' times differ by rounding and by the way of a report, in microseconds.
const EXACT_US: u64 = 5_000;
/// The same under faults.
const APART_US: u64 = 200_000;
/// A wall clock that drifts gains less than this fraction.
const DRIFT: u64 = 8;
/// After clocks were set back, a time takes longer by this fraction.
const SLOWER: u64 = 15;
/// Nodes have heard of a jump and stored it after this long, in microseconds.
const STORED_US: u64 = 2_500_000;

/// See the module documentation.
pub(crate) struct Times {
    apart_us: u64,
    has_wrong_clocks: bool,
    /// From each jump that most nodes may have missed, until they were back.
    unseen: Vec<RangeInclusive<u64>>,
    /// When most nodes were down, and the wall clocks may have been behind the cluster time.
    unmeasured: Vec<RangeInclusive<u64>>,
}

impl Times {
    pub(crate) fn new(history: &History) -> Self {
        let is_jump = |it: &&Incident| matches!(it.what, IncidentKind::Clock { .. });
        let jumps = || history.incidents.iter().filter(is_jump).map(|it| it.at_us);
        let unseen = jumps().filter_map(|at_us| {
            let back: Vec<u64> =
                history.nodes.iter().filter_map(|&it| back_us(history, it, at_us)).collect();
            let last_us = back.iter().max().filter(|_| is_half(history, at_us, back.len()))?;
            Some(at_us..=last_us + STORED_US)
        });
        Self {
            apart_us: if history.is_harmless { EXACT_US } else { APART_US },
            has_wrong_clocks: jumps().next().is_some(),
            unseen: unseen.collect(),
            unmeasured: unmeasured(history),
        }
    }

    /// Before this, nothing may treat the value as expired.
    pub(crate) fn earliest_us(&self, write: &TimedWrite) -> u64 {
        let Some(ttl_us) = write.ttl_ms.map(|ms| ms * 1000) else { return u64::MAX };
        let drift_us = if self.has_wrong_clocks { ttl_us / DRIFT } else { 0 };
        (write.from_us() + ttl_us).saturating_sub(self.apart_us + drift_us)
    }

    /// Why a value may have expired by then although that is early.
    pub(crate) fn excuse(&self, write: &TimedWrite, at_us: u64) -> Option<Excuse> {
        let is_hit =
            |it: &RangeInclusive<u64>| *it.start() <= at_us && write.from_us() <= *it.end();
        Excuse::Clocks.when(write.ttl_ms.is_some() && self.unseen.iter().any(is_hit))
    }

    /// How much longer than [`Self::latest_us`] says a value may live, as of `at_us`.
    pub(crate) fn unmeasured_us(&self, write: &TimedWrite, at_us: u64) -> u64 {
        let periods = self
            .unmeasured
            .iter()
            .filter(|it| write.from_us() <= *it.end() && *it.start() <= at_us);
        periods.map(|it| it.end() - it.start() + STORED_US).sum()
    }

    /// From this on, a value that existed at `seen_us` must count as expired.
    pub(crate) fn latest_us(&self, write: &TimedWrite, seen_us: u64) -> Option<u64> {
        let ttl_us = write.ttl_ms? * 1000;
        let slower_us = if self.has_wrong_clocks { ttl_us / SLOWER } else { 0 };
        Some(seen_us + ttl_us + slower_us + self.apart_us)
    }
}

/// Whether so many nodes are at least half of the ring of that time.
fn is_half(history: &History, at_us: u64, nodes: usize) -> bool {
    let ring = history.rings.values().rfind(|ring| ring.from_us <= at_us);
    ring.map_or(history.nodes.len(), |ring| ring.layout.len()) <= 2 * nodes
}

/// The times in which a node was down or could store nothing, each until it started again.
fn downtimes(history: &History, node: NodeId) -> Vec<RangeInclusive<u64>> {
    let (mut down_us, mut periods) = (None, Vec::new());
    for Incident { at_us, what, .. } in history.incidents_of(node) {
        match what {
            IncidentKind::Crashed { .. } | IncidentKind::Stopped | IncidentKind::SyncFailed => {
                down_us.get_or_insert(*at_us);
            }
            IncidentKind::Started => periods.extend(down_us.take().map(|down_us| down_us..=*at_us)),
            _ => {}
        }
    }
    periods
}

/// When a node started again, if it was down at a jump or before it had stored that.
fn back_us(history: &History, node: NodeId, jump_us: u64) -> Option<u64> {
    let is_near = |it: &RangeInclusive<u64>| {
        *it.start() <= jump_us + STORED_US && jump_us <= it.end() + STORED_US
    };
    downtimes(history, node).into_iter().rfind(is_near).map(|it| *it.end())
}

/// The first moment by which the clocks of at least half of the ring's voters had jumped. The cluster
/// time can stay ahead of the wall clocks from then on, even if nodes with right clocks join later.
fn misled_us(history: &History) -> Option<u64> {
    let is_jump = |it: &&Incident| matches!(it.what, IncidentKind::Clock { .. });
    let is_misled = |at_us: &u64| {
        let ring = history.rings.values().rfind(|ring| ring.from_us <= *at_us);
        let voters = ring.map_or_else(|| history.nodes.clone(), RingFacts::voters);
        let was_wrong = |node: &&NodeId| {
            history.incidents_of(**node).filter(is_jump).any(|it| it.at_us <= *at_us)
        };
        voters.len() <= 2 * voters.iter().filter(was_wrong).count()
    };
    let jumps = history.incidents.iter().filter(is_jump).map(|it| it.at_us);
    jumps.chain(history.rings.values().map(|ring| ring.from_us)).filter(is_misled).min()
}

fn unmeasured(history: &History) -> Vec<RangeInclusive<u64>> {
    let all: Vec<_> = history.nodes.iter().flat_map(|&node| downtimes(history, node)).collect();
    let misled_us = misled_us(history);
    let mut periods = BTreeMap::new();
    for back_us in all.iter().map(|it| *it.end()) {
        let down = || all.iter().filter(|it| it.contains(&back_us));
        if is_half(history, back_us, down().count()) && misled_us.is_some_and(|us| us <= back_us) {
            let end_us =
                periods.entry(down().map(|it| *it.start()).max().unwrap_or(back_us)).or_default();
            *end_us = back_us.max(*end_us);
        }
    }
    periods.into_iter().map(|(from_us, to_us)| from_us..=to_us).collect()
}
