//! [`Times`]: from when a value may be gone, and from when it must be.
//!
//! Without faults, both hold to the millisecond. With faults, nodes differ by the delays of their reports,
//! and follow wall clocks by steps of up to 100 ms.
//!
//! Not judged: a value that may have lived through a jump of the clocks which most nodes did not see and
//! store, because they were down then or soon after (G21).

use std::ops::RangeInclusive;

use starling_clock::NodeId;

use crate::check::Excuse;
use crate::history::{History, Incident, IncidentKind, TimedWrite};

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
pub(super) struct Times {
    apart_us: u64,
    has_wrong_clocks: bool,
    /// From each jump that most nodes may have missed, until they were back.
    unseen: Vec<RangeInclusive<u64>>,
}

impl Times {
    pub(super) fn new(history: &History) -> Self {
        let is_jump = |it: &&Incident| matches!(it.what, IncidentKind::Clock { .. });
        let jumps = || history.incidents.iter().filter(is_jump).map(|it| it.at_us);
        let unseen = jumps().filter_map(|at_us| {
            let back: Vec<u64> =
                history.nodes.iter().filter_map(|&it| back_us(history, it, at_us)).collect();
            let rings = history.rings.values().filter(|ring| ring.from_us <= at_us);
            let members = rings.last().map_or(history.nodes.len(), |ring| ring.layout.len());
            let last_us = back.iter().max().filter(|_| members <= 2 * back.len())?;
            Some(at_us..=last_us + STORED_US)
        });
        Self {
            apart_us: if history.is_harmless { EXACT_US } else { APART_US },
            has_wrong_clocks: jumps().next().is_some(),
            unseen: unseen.collect(),
        }
    }

    /// Before this, nothing may treat the value as expired.
    pub(super) fn earliest_us(&self, write: &TimedWrite) -> u64 {
        let Some(ttl_us) = write.ttl_ms.map(|ms| ms * 1000) else { return u64::MAX };
        let drift_us = if self.has_wrong_clocks { ttl_us / DRIFT } else { 0 };
        (write.from_us() + ttl_us).saturating_sub(self.apart_us + drift_us)
    }

    /// Why a value may have expired by then although that is early.
    pub(super) fn excuse(&self, write: &TimedWrite, at_us: u64) -> Option<Excuse> {
        let is_hit =
            |it: &RangeInclusive<u64>| *it.start() <= at_us && write.from_us() <= *it.end();
        Excuse::Clocks.when(write.ttl_ms.is_some() && self.unseen.iter().any(is_hit))
    }

    /// From this on, a value that existed at `seen_us` must count as expired.
    pub(super) fn latest_us(&self, write: &TimedWrite, seen_us: u64) -> Option<u64> {
        let ttl_us = write.ttl_ms? * 1000;
        let slower_us = if self.has_wrong_clocks { ttl_us / SLOWER } else { 0 };
        Some(seen_us + ttl_us + slower_us + self.apart_us)
    }
}

/// When a node started again, if it was down at a jump or before it had stored that.
fn back_us(history: &History, node: NodeId, jump_us: u64) -> Option<u64> {
    let (mut down_us, mut back_us) = (None, None);
    for Incident { at_us, what, .. } in history.incidents_of(node) {
        match what {
            IncidentKind::Crashed { .. } | IncidentKind::Stopped | IncidentKind::SyncFailed => {
                down_us.get_or_insert(*at_us);
            }
            IncidentKind::Started => {
                let was_down = down_us.take().is_some_and(|down_us| down_us <= jump_us + STORED_US);
                back_us = back_us.max((was_down && jump_us <= at_us + STORED_US).then_some(*at_us));
            }
            _ => {}
        }
    }
    back_us
}
