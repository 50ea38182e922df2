//! [`ClusterTime`]: the time agreed on by the clocks of all members, so that a single wrong clock
//! has no effect.
//!
//! Every member reports its wall clock and the cluster time as it knows it. Reports of the last
//! 10 s count, advanced by the monotonic clock. A member goes by the greatest of its own cluster
//! time, that of any other member, and the median of the wall clocks of all members, of whom those
//! that are not heard count as 0.
//!
//! Invariants:
//!
//! - It never goes back. If all wall clocks were ahead and are corrected, it runs slower by a
//!   sixteenth until they have caught up.
//! - A minority of wrong wall clocks cannot move it beyond what the others report; of two members
//!   the lower time counts.
//! - Once a member goes by a time, so does every other that hears of it, directly or through
//!   others: whatever one stamps, all accept and can overwrite, wherever the wall clocks go.
//! - A node that hears from fewer than a majority continues with its monotonic clock and ignores
//!   the wall clocks. If it has heard from nobody since its start, it waits ([`ALONE_MS`]), then
//!   continues from the greatest time it has persisted: that may be behind by its downtime, but is
//!   never ahead. A new node has persisted none, and has no time until it hears from others.

use std::collections::BTreeMap;

use crate::ages::AgeClock;
use crate::ttl::{STEP_US_MAX, TtlClock};
use crate::{HybridTime, NodeId};
use starling_mutation::{self as mutation, Mutation};

/// How long a report counts, in microseconds.
const HEARD_US_MAX: u64 = 10_000_000;
/// How long a node that has just started waits for a report, in milliseconds.
pub const ALONE_MS: u64 = 1_000;
/// Once a majority has been heard, so have all members that run after this long, in microseconds.
const SETTLE_US: u64 = 2_000_000;

/// A time that is ahead of the wall clocks runs slower by this fraction.
pub const SLOWER: u64 = 16;
/// The cluster time does not jump further ahead: stamps must not run out because of a member that
/// is out of order. 100 years.
const AHEAD_US_MAX: u64 = 100 * 365 * 24 * 3600 * 1_000_000;
/// In a cluster with more members not all are heard within [`HEARD_US_MAX`]: this many suffice.
const COUNTED_MAX: usize = 100;

/// A member's report of the time, in milliseconds since the Unix epoch; 0 means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeReport {
    /// Its wall clock.
    pub wall_ms: u64,
    /// The cluster time it goes by.
    pub time_ms: u64,
    /// Its [`AgeClock`].
    pub age_ms: u64,
    /// The time by which it expires values.
    pub ttl_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    told: TimeReport,
    at_us: u64,
}

/// A time in microseconds carried forward by the monotonic clock, slower as long as it is ahead of
/// `walls`.
#[derive(Clone, Copy, Debug)]
struct Carried {
    since: u64,
    time: u64,
    walls: u64,
}

impl Carried {
    fn new(since: u64, time: u64, walls: u64) -> Self {
        Self { since, time, walls: walls.min(time) }
    }

    fn at(&self, mono_us: u64) -> u64 {
        let passed = mono_us.saturating_sub(self.since);
        (self.time + passed - passed / SLOWER).max(self.walls + passed)
    }
}

/// See the module documentation. `mono_us` is the caller's monotonic clock in microseconds,
/// `wall_ms` its wall clock in milliseconds since the Unix epoch. Call [`Self::reckon`] about once
/// a second.
#[derive(Clone, Debug)]
pub struct ClusterTime {
    members: usize,
    started_us: u64,
    reckoned_us: u64,
    heard: BTreeMap<NodeId, Heard>,
    /// Whether a majority has been heard since the start.
    is_confirmed: bool,
    /// When that was.
    confirmed_us: u64,
    /// Whether the members that were not heard by then have had their say, or could not change much.
    is_settled: bool,
    /// The median of the wall clocks at the last report; the greater one of an even number.
    walls: Option<Carried>,
    /// The greatest time known to have passed.
    time: Option<Carried>,
    /// Whether `time` is the cluster time: until then it is only what an earlier run persisted.
    is_running: bool,
    /// How far this node's wall clock is ahead of the median.
    wall_ahead_us: i64,
    ages: AgeClock,
    ttl: TtlClock,
}

impl ClusterTime {
    /// `members` counts all members of the cluster, this node included: alone, its wall clock is
    /// the cluster's. `kept` is a time that the cluster had reached before a restart, or
    /// [`HybridTime::ZERO`].
    pub fn new(
        members: usize,
        kept: HybridTime,
        ages: AgeClock,
        mono_us: u64,
        wall_ms: u64,
    ) -> Self {
        let mut time = Self {
            members,
            started_us: mono_us,
            reckoned_us: mono_us,
            heard: BTreeMap::new(),
            is_confirmed: false,
            confirmed_us: mono_us,
            is_settled: false,
            walls: None,
            time: None,
            is_running: false,
            wall_ahead_us: 0,
            ages,
            ttl: TtlClock::default(),
        };
        time.recover(kept, mono_us, wall_ms);
        time
    }

    /// The cluster has this many members from now on.
    pub fn set_members(&mut self, members: usize) {
        self.members = members;
    }

    /// Adds another time that the cluster had reached before the restart. Call it before any report
    /// is heard.
    pub fn recover(&mut self, kept: HybridTime, mono_us: u64, wall_ms: u64) {
        let kept_us = us(kept.physical_ms());
        if kept_us > 0 && self.time.is_none_or(|time| time.at(mono_us) < kept_us) {
            self.time = Some(Carried::new(mono_us, kept_us, us(wall_ms)));
        }
        self.reckon(mono_us, wall_ms);
    }

    /// The cluster time in milliseconds; `None` while it is unknown.
    pub fn now_ms(&self, mono_us: u64) -> Option<u64> {
        self.time.filter(|_| self.is_running).map(|time| time.at(mono_us) / 1000)
    }

    /// The greatest time known to have passed, in milliseconds: the cluster time, or the persisted
    /// one, or 0.
    pub fn known_ms(&self, mono_us: u64) -> u64 {
        self.time.map_or(0, |time| time.at(mono_us) / 1000)
    }

    /// Whether this node still waits for a report before it continues alone.
    pub fn is_waiting(&self, mono_us: u64) -> bool {
        !self.is_running && !self.is_alone(mono_us)
    }

    /// Whether a node that has heard from nobody since its start has waited long enough.
    fn is_alone(&self, mono_us: u64) -> bool {
        us(ALONE_MS) <= mono_us.saturating_sub(self.started_us)
    }

    /// How far this node's wall clock is ahead of the median, in milliseconds; 0 while no other
    /// member is heard.
    pub fn wall_ahead_ms(&self) -> i64 {
        self.wall_ahead_us / 1000
    }

    /// The clock for retention.
    pub fn ages(&self) -> &AgeClock {
        &self.ages
    }

    /// The time by which values expire, in milliseconds: the cluster time less its jumps. It may be behind
    /// by the node's downtime unless [`Self::knows_ttl`].
    pub fn ttl_ms(&self, mono_us: u64) -> u64 {
        self.time.map_or(0, |time| time.at(mono_us).saturating_sub(self.ttl.behind_us) / 1000)
    }

    /// Whether this node has learned that time since its start.
    pub fn knows_ttl(&self) -> bool {
        self.ttl.is_set()
    }

    /// How far that time is behind the cluster time, in milliseconds.
    pub fn jumped_ms(&self) -> u64 {
        self.ttl.behind_us / 1000
    }

    /// Sets what [`Self::jumped_ms`] was before the restart. Call it before any report is heard.
    pub fn recover_jumped(&mut self, jumped_ms: u64, mono_us: u64) {
        self.ttl = TtlClock::default();
        self.ttl.behind_us = us(jumped_ms);
        self.pass_ttl(mono_us);
    }

    /// This node's report for the others.
    pub fn told(&self, mono_us: u64, wall_ms: u64) -> TimeReport {
        let time_ms = self.now_ms(mono_us).unwrap_or(0);
        let ttl_ms = if self.knows_ttl() { self.ttl_ms(mono_us) } else { 0 };
        TimeReport { wall_ms, time_ms, age_ms: self.ages.now_ms(), ttl_ms }
    }

    /// Handles the report of another member.
    pub fn hear(&mut self, from: NodeId, told: TimeReport, mono_us: u64, wall_ms: u64) {
        self.heard.insert(from, Heard { told, at_us: mono_us });
        self.reckon(mono_us, wall_ms);
    }

    /// Handles the cluster time of a node whose wall clock does not count. It may have heard of a jump
    /// that was over before the members reckoned, and has stamped by it.
    pub fn follow(&mut self, time_ms: u64, mono_us: u64, wall_ms: u64) {
        let (Some(time), told_us) = (self.time.map(|time| time.at(mono_us)), us(time_ms)) else {
            return;
        };
        if time < told_us && told_us <= time.saturating_add(AHEAD_US_MAX) {
            self.time = Some(Carried::new(mono_us, told_us, told_us));
            self.reckon(mono_us, wall_ms);
        }
    }

    /// Handles the time by which such a node expires values, 0 if unknown: it sets deadlines by that.
    pub fn follow_ttl(&mut self, ttl_ms: u64, mono_us: u64) {
        if let Some(time) = self.time.filter(|_| ttl_ms > 0 && self.knows_ttl()) {
            self.ttl.pass(mono_us, time.at(mono_us), self.is_settled, Some(us(ttl_ms)));
        }
    }

    /// Whether a majority has been heard since the start. Before that the time may be behind by the
    /// node's downtime.
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Handles a time seen by a client. It counts only if no majority has been heard since the
    /// start, and the node's wall clock agrees.
    pub fn hear_client(&mut self, seen: HybridTime, mono_us: u64, wall_ms: u64) {
        let seen_us = us(seen.physical_ms());
        if let Some(time) = self.time.filter(|_| self.is_running && !self.is_confirmed)
            && time.at(mono_us) < seen_us
            && seen_us <= us(wall_ms)
        {
            self.time = Some(Carried::new(mono_us, seen_us, us(wall_ms)));
        }
    }

    /// Computes the time from the latest reports.
    pub fn reckon(&mut self, mono_us: u64, wall_ms: u64) {
        self.heard.retain(|_, heard| mono_us.saturating_sub(heard.at_us) <= HEARD_US_MAX);
        let own_us = us(wall_ms);
        let walls_us = |heard: &Heard| us(heard.told.wall_ms) + mono_us.saturating_sub(heard.at_us);
        let mut walls: Vec<u64> = self.heard.values().map(walls_us).chain([own_us]).collect();
        let (smaller_us, greater_us) = medians(&mut walls);
        self.wall_ahead_us = own_us.cast_signed() - smaller_us.cast_signed();
        let is_heard = 1 < walls.len() || self.members == 1;
        if is_heard {
            self.walls = Some(Carried::new(mono_us, greater_us, greater_us));
        }
        let counted = walls.len().max(self.members.min(COUNTED_MAX));
        let latest_us = (!self.is_settled).then(|| {
            let mut walls = walls.clone();
            walls.resize(counted, u64::MAX);
            medians(&mut walls).0
        });
        walls.resize(counted, 0);
        let agreed_us = Some(medians(&mut walls).0).filter(|&us| us > 0);
        if !self.is_confirmed {
            (self.is_confirmed, self.confirmed_us) = (agreed_us.is_some(), mono_us);
        }
        let time_us = self.time.map(|time| time.at(mono_us));
        let limit_us = time_us.unwrap_or(smaller_us).saturating_add(AHEAD_US_MAX);

        let walls_us = self.walls.map_or(own_us, |walls| walls.at(mono_us));
        let others = self.heard.values().filter(|heard| heard.told.time_ms > 0).map(|heard| {
            let walls_us = walls_us.saturating_sub(mono_us.saturating_sub(heard.at_us));
            Carried::new(heard.at_us, us(heard.told.time_ms), walls_us).at(mono_us)
        });
        let told_us = others.chain(agreed_us).filter(|&us| us <= limit_us).max();
        self.is_running |= told_us.is_some() || (self.time.is_some() && self.is_alone(mono_us));
        self.time = time_us.max(told_us).map(|time_us| Carried::new(mono_us, time_us, walls_us));
        self.pass(is_heard.then_some(smaller_us / 1000), mono_us);
        // A clock that is behind may be among the first that are heard. The step to the right time is no jump.
        let is_near = latest_us <= time_us.max(told_us).map(|us| us + STEP_US_MAX);
        self.is_settled |=
            self.is_confirmed && (is_near || self.confirmed_us + SETTLE_US <= mono_us);
        self.pass_ttl(mono_us);
    }

    fn pass_ttl(&mut self, mono_us: u64) {
        let Some(time) = self.time else { return };
        let others = self.heard.values().filter(|heard| heard.told.ttl_ms > 0);
        let told = others.map(|heard| us(heard.told.ttl_ms) + mono_us.saturating_sub(heard.at_us));
        self.ttl.pass(mono_us, time.at(mono_us), self.is_settled, told.max());
    }

    /// Advances the age clock, by whole milliseconds.
    fn pass(&mut self, walls_ms: Option<u64>, mono_us: u64) {
        let passed_ms = mono_us.saturating_sub(self.reckoned_us) / 1000;
        self.reckoned_us += passed_ms * 1000;
        let others = self.heard.values().map(|heard| heard.told.age_ms);
        let mut others: Vec<u64> = others.filter(|&age_ms| age_ms > 0).collect();
        let others_ms = (!others.is_empty()).then(|| medians(&mut others).0);
        self.ages.pass(passed_ms, walls_ms, others_ms);
    }
}

/// Reported milliseconds as microseconds, within the range of stamps.
fn us(ms: u64) -> u64 {
    ms.min(HybridTime::PHYSICAL_MS_MAX) * 1000
}

/// The lower and the greater median, which are equal for an odd number.
///
/// # Panics
/// If `times` is empty.
fn medians(times: &mut [u64]) -> (u64, u64) {
    times.sort_unstable();
    let last = times.len() - 1;
    if mutation::is(Mutation::FollowGreatestClock) {
        return (times[last], times[last]);
    }
    (times[last / 2], times[times.len() / 2])
}
