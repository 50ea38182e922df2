//! [`Losses`]: which home replicas may have lost an event within the contract, and when.
//!
//! - The disk was lost (G1: "survives the permanent loss of any W-1 nodes").
//! - An operator gave up the node and declared it dead (G12). If it still ran, that includes what
//!   it took until it exited.
//! - Bits or files of the disk were damaged after the event was written. G14 promises that the
//!   damage is not served, not that the record survives. This excuses the node's copies until the
//!   disk is replaced. Later events are excused only if the damage hit the end of the write-ahead
//!   log, and only until the next start: a damaged end looks like a torn one.
//! - With `interval`, the power failed or a sync failed before the interval had passed (G1: "on
//!   disk within that time"). A node whose process died or whose sync failed syncs nothing until it
//!   has restarted, so a power loss in between counts too.
//!
//! Invariants:
//!
//! - A node that was shut down or removed has lost nothing.
//! - A loss counts only while the node is a replica of the partition, on either side of a joint
//!   epoch.
//! - Once all home replicas were equal, they all have every event acked before: losses are counted
//!   from zero. This does not hold at ANY, where a hint may be the only copy.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use starling_clock::{NodeId, Stamp};

use super::placement::{Homes, Stage};
use crate::history::{Equal, History, Incident, IncidentKind};

/// With durability `interval`, an event is on disk within this time, in microseconds (G1): the
/// default interval, and the time for a sync that has to wait for a commit.
pub(crate) const INTERVAL_US: u64 = 100_000 + 50_000;

/// An event, and the period in which it may have been lost.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Loss {
    pub(crate) stamp: Stamp,
    /// No replica had it before.
    pub(crate) from_us: u64,
    /// When it was acked: `interval` counts from here.
    pub(crate) acked_us: u64,
    /// Later losses do not matter.
    pub(crate) until_us: u64,
    /// Home replicas that had it when it was acked; 0 for ANY.
    pub(crate) required: u8,
    /// Its durability was `interval`.
    pub(crate) interval: bool,
}

/// How many home replicas may have lost an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lost {
    /// The most between two moments at which all replicas were equal.
    pub(crate) most: usize,
    /// Since the last such moment.
    pub(crate) since: usize,
}

/// Why a node may have lost events.
#[derive(Clone, Copy, Debug)]
enum Cause {
    Wiped {
        at_us: u64,
    },
    /// It ran on until `until_us`.
    GivenUp {
        at_us: u64,
        until_us: u64,
    },
    /// Events that began up to `events_us` may be damaged until the disk is replaced.
    Damaged {
        at_us: u64,
        events_us: u64,
        until_us: u64,
    },
    /// What was not on disk at `since_us` was still not on disk at `at_us`.
    Unsynced {
        since_us: u64,
        at_us: u64,
    },
}

/// Why each node may have lost events.
#[derive(Debug)]
pub(crate) struct Losses {
    causes: BTreeMap<NodeId, Vec<Cause>>,
    equal: Vec<Equal>,
}

impl Losses {
    pub(crate) fn new(history: &History) -> Self {
        let mut causes: BTreeMap<NodeId, Vec<Cause>> = BTreeMap::new();
        for incident in &history.incidents {
            let at_us = incident.at_us;
            let after = |wanted: &dyn Fn(&IncidentKind) -> bool| {
                let mut later = history.incidents_of(incident.node).filter(|it| at_us < it.at_us);
                later.find(|it| wanted(&it.what)).map_or(u64::MAX, |it| it.at_us)
            };
            let cause = match incident.what {
                IncidentKind::Wiped => Cause::Wiped { at_us },
                IncidentKind::GivenUp { is_running } => {
                    let left_us = after(&|it| matches!(it, IncidentKind::Left { .. }));
                    Cause::GivenUp { at_us, until_us: if is_running { left_us } else { at_us } }
                }
                IncidentKind::Damaged { end, .. } => {
                    let events_us =
                        if end { after(&|it| *it == IncidentKind::Started) } else { at_us };
                    let until_us = after(&|it| *it == IncidentKind::Wiped);
                    Cause::Damaged { at_us, events_us, until_us }
                }
                IncidentKind::Crashed { power: true } | IncidentKind::SyncFailed => {
                    Cause::Unsynced { since_us: syncless_since(history, incident), at_us }
                }
                _ => continue,
            };
            causes.entry(incident.node).or_default().push(cause);
        }
        Self { causes, equal: history.equal.clone() }
    }

    /// Counts the nodes that may have lost the event.
    pub(crate) fn of(&self, homes: &Homes, loss: &Loss) -> Lost {
        self.by(homes, loss, |_| true)
    }

    fn by(&self, homes: &Homes, loss: &Loss, causes: impl Fn(&Cause) -> bool) -> Lost {
        let synced_us = if loss.interval { INTERVAL_US } else { 0 };
        let counts = |equal: &&Equal| {
            loss.required > 0
                && loss.acked_us.saturating_add(synced_us) <= equal.at_us
                && equal.at_us <= loss.until_us
                && loss.stamp <= equal.up_to
        };
        let (mut most, mut begin_us) = (0, loss.from_us);
        for equal in self.equal.iter().filter(counts) {
            // A disk that is lost at that very moment was lost after the comparison.
            let end_us = equal.at_us.saturating_sub(1);
            most = most.max(self.between(homes, loss, (begin_us, end_us), &causes));
            begin_us = equal.at_us;
        }
        let since = self.between(homes, loss, (begin_us, loss.until_us), &causes);
        Lost { most: most.max(since), since }
    }

    /// Whether all of these nodes have an event that at least `required` of them had.
    pub(crate) fn none(&self, homes: &Homes, loss: &Loss) -> bool {
        self.of(homes, loss).since == 0 && self.leaves_one(homes, loss)
    }

    /// Whether fewer nodes may have lost the event than had it.
    pub(crate) fn leaves_one(&self, homes: &Homes, loss: &Loss) -> bool {
        self.of(homes, loss).most < usize::from(homes.holders(loss.required, loss.until_us).max(1))
    }

    /// Like [`Self::none`], but only for nodes that answer reads: one with a new disk answers none
    /// before it has copied what the others have (G3), and a dead one counts for no quorum of others.
    pub(crate) fn none_that_answers(&self, homes: &Homes, loss: &Loss) -> bool {
        let others = self
            .by(homes, loss, |cause| !matches!(cause, Cause::Wiped { .. } | Cause::GivenUp { .. }));
        others.since == 0 && self.leaves_one(homes, loss)
    }

    /// As [`Self::of_log`], for a log whose replicas change.
    pub(crate) fn of_stages(&self, stages: &[Stage]) -> Vec<RangeInclusive<u64>> {
        let mut periods = Vec::new();
        for stage in stages {
            let sides = [Some(&stage.sides.old), stage.is_joint.then_some(&stage.sides.new)];
            let all = sides.into_iter().flatten().flat_map(|side| self.of_log(side));
            periods.extend(all.filter(|period| overlap(period, &stage.during_us)));
        }
        periods.sort_by_key(|period| (*period.start(), *period.end()));
        periods.dedup();
        periods
    }

    /// When a log with these home replicas may have been lost (G7): so many of their disks were
    /// replaced or damaged, without equal replicas in between, that the others are no majority.
    /// Half of them may be dead: a change then goes on with all of the other half.
    /// Damage lasts until the disk is replaced. The periods are in order of their beginning.
    pub(crate) fn of_log(&self, homes: &[NodeId]) -> Vec<RangeInclusive<u64>> {
        let periods_of = |home: &NodeId| {
            self.causes.get(home).into_iter().flatten().filter_map(|cause| match *cause {
                Cause::Wiped { at_us } => Some(at_us..=at_us),
                Cause::Damaged { at_us, until_us, .. } | Cause::GivenUp { at_us, until_us } => {
                    Some(at_us..=until_us)
                }
                Cause::Unsynced { .. } => None,
            })
        };
        let is_majority_gone = |period: &RangeInclusive<u64>| {
            let at_us = *period.start();
            let equal = self.equal.iter().rfind(|equal| equal.at_us <= at_us);
            let since_us = equal.map_or(0, |equal| equal.at_us);
            let is_hit = |home: &&NodeId| {
                periods_of(home).any(|other| *other.start() <= at_us && since_us <= *other.end())
            };
            let is_dead = |home: &NodeId| {
                self.causes[home]
                    .iter()
                    .any(|it| matches!(it, Cause::GivenUp { at_us: of, .. } if *of <= at_us))
            };
            let are_dead = homes.iter().filter(is_hit).all(is_dead);
            homes.len() + usize::from(are_dead) <= 2 * homes.iter().filter(is_hit).count()
        };
        let mut periods: Vec<_> =
            homes.iter().flat_map(periods_of).filter(is_majority_gone).collect();
        periods.sort_by_key(|period| *period.start());
        periods
    }

    fn between(
        &self,
        homes: &Homes,
        loss: &Loss,
        (begin_us, end_us): (u64, u64),
        causes: impl Fn(&Cause) -> bool,
    ) -> usize {
        let is_hit = |cause: &Cause, (begin_us, end_us): (u64, u64)| match *cause {
            Cause::Wiped { at_us } => begin_us <= at_us && at_us <= end_us,
            Cause::GivenUp { at_us, until_us } => begin_us <= until_us && at_us <= end_us,
            Cause::Damaged { at_us, events_us, until_us } => {
                loss.from_us <= events_us && at_us <= end_us && begin_us <= until_us
            }
            Cause::Unsynced { since_us, at_us } => {
                let synced_us = loss.acked_us.saturating_add(INTERVAL_US);
                loss.interval && begin_us <= at_us && since_us <= synced_us && at_us <= end_us
            }
        };
        let is_lossy = |(home, tenure): &(&NodeId, &RangeInclusive<u64>)| {
            let period = (begin_us.max(*tenure.start()), end_us.min(*tenure.end()));
            let mut of_home = self.causes.get(home).into_iter().flatten();
            of_home.any(|cause| causes(cause) && is_hit(cause, period))
        };
        homes.tenures.iter().filter(is_lossy).count()
    }
}

fn overlap(one: &RangeInclusive<u64>, other: &RangeInclusive<u64>) -> bool {
    one.start() <= other.end() && other.start() <= one.end()
}

/// Since when the node had not synced at this incident: since its process died or a sync failed, if
/// it has not restarted in between.
fn syncless_since(history: &History, incident: &Incident) -> u64 {
    let mut since_us = None;
    for it in history.incidents_of(incident.node).take_while(|it| !std::ptr::eq(*it, incident)) {
        match it.what {
            IncidentKind::Crashed { .. } | IncidentKind::SyncFailed => {
                since_us.get_or_insert(it.at_us);
            }
            // A shutdown syncs everything.
            IncidentKind::Started | IncidentKind::Stopped => since_us = None,
            _ => {}
        }
    }
    since_us.unwrap_or(incident.at_us)
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Builder, stamp};
    use super::*;

    const HOMES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn loss() -> Loss {
        Loss {
            stamp: stamp(100, 1),
            from_us: 1_000,
            acked_us: 2_000,
            until_us: u64::MAX,
            required: 2,
            interval: false,
        }
    }

    fn lost(builder: &Builder, loss: Loss) -> (usize, usize) {
        let lost = Losses::new(&builder.history).of(&Homes::always(&HOMES), &loss);
        (lost.most, lost.since)
    }

    fn damaged(end: bool) -> IncidentKind {
        IncidentKind::Damaged { file: "wal/1".to_owned(), end }
    }

    #[test]
    fn damage_is_an_excuse_for_what_was_there_and_until_the_disk_is_replaced() {
        let mut builder = Builder::new();
        builder.incident(1_500, 1, damaged(false));
        assert_eq!(lost(&builder, loss()), (1, 1));
        assert_eq!(lost(&builder, Loss { from_us: 1_501, ..loss() }), (0, 0), "written later");
        assert_eq!(lost(&builder, Loss { until_us: 1_499, ..loss() }), (0, 0), "not yet");
        builder.history.equal.push(Equal { at_us: 5_000, up_to: stamp(200, 0) });
        assert_eq!(lost(&builder, loss()), (1, 1), "the damage is still there");
        builder.incident(4_000, 1, IncidentKind::Wiped);
        assert_eq!(lost(&builder, loss()), (1, 0));
    }

    #[test]
    fn a_damaged_end_is_an_excuse_until_the_next_start() {
        let mut builder = Builder::new();
        builder.incident(500, 1, damaged(true));
        assert_eq!(lost(&builder, loss()), (1, 1));
        builder.incident(900, 1, IncidentKind::Started);
        assert_eq!(lost(&builder, loss()), (0, 0));
    }

    #[test]
    fn the_interval_counts_from_the_answer_and_not_for_a_stop() {
        let crashed = |at_us, what| {
            let mut builder = Builder::new();
            builder.incident(at_us, 1, what);
            lost(&builder, Loss { interval: true, ..loss() }).0
        };
        let power = || IncidentKind::Crashed { power: true };
        assert_eq!(crashed(2_000 + INTERVAL_US, power()), 1);
        assert_eq!(crashed(2_001 + INTERVAL_US, power()), 0);
        assert_eq!(crashed(999, power()), 0);
        assert_eq!(crashed(2_000, IncidentKind::Crashed { power: false }), 0);
        assert_eq!(crashed(2_000, IncidentKind::Stopped), 0);
        assert_eq!(crashed(2_000, IncidentKind::SyncFailed), 1);
    }

    #[test]
    fn who_syncs_nothing_more_may_lose_it_when_the_power_goes_later() {
        let lost_after = |before: &[(u64, IncidentKind)]| {
            let mut builder = Builder::new();
            for (at_us, what) in before {
                builder.incident(*at_us, 1, what.clone());
            }
            let power = IncidentKind::Crashed { power: true };
            builder.incident(9_000_000, 1, power);
            lost(&builder, Loss { interval: true, ..loss() }).0
        };
        let killed = || (3_000, IncidentKind::Crashed { power: false });
        assert_eq!(lost_after(&[]), 0, "it was synced meanwhile");
        assert_eq!(lost_after(&[killed()]), 1);
        assert_eq!(lost_after(&[(900, IncidentKind::SyncFailed)]), 1, "and still served it");
        assert_eq!(lost_after(&[killed(), (4_000, IncidentKind::Started)]), 0, "recovery syncs");
        assert_eq!(lost_after(&[(3_000, IncidentKind::Stopped)]), 0);
        let late = (2_001 + INTERVAL_US, IncidentKind::Crashed { power: false });
        assert_eq!(lost_after(&[late]), 0, "it was on disk by then");
    }

    /// The simulator compares the replicas and replaces the next disk in the same microsecond.
    #[test]
    #[expect(clippy::single_range_in_vec_init, reason = "these are lists of periods")]
    fn a_log_is_lost_only_with_disks_that_are_replaced_at_once() {
        let mut builder = Builder::new();
        let of_log = |builder: &Builder, homes| Losses::new(&builder.history).of_log(homes);
        builder.incident(3_000, 1, IncidentKind::Wiped);
        assert_eq!(of_log(&builder, &HOMES), []);
        assert_eq!(of_log(&builder, &HOMES[..2]), [3_000..=3_000]);
        builder.incident(6_000, 2, IncidentKind::Wiped);
        assert_eq!(of_log(&builder, &HOMES), [6_000..=6_000]);
        builder.history.equal.push(Equal { at_us: 6_000, up_to: stamp(200, 0) });
        assert_eq!(of_log(&builder, &HOMES), []);
        assert_eq!(lost(&builder, loss()), (1, 1));
        builder.incident(7_000, 3, damaged(false));
        assert_eq!(of_log(&builder, &HOMES), [7_000..=u64::MAX]);
    }

    #[test]
    fn a_loss_counts_only_while_the_node_is_a_replica() {
        let mut builder = Builder::new();
        builder.incident(3_000, 3, IncidentKind::Wiped);
        let losses = Losses::new(&builder.history);
        let most = |tenure| {
            let homes = Homes { tenures: [(NodeId(3), tenure)].into(), switches: Vec::new() };
            losses.of(&homes, &loss()).most
        };
        assert_eq!([0..=2_999, 0..=3_000, 3_001..=u64::MAX].map(most), [0, 1, 0]);
        let fewer = Homes { switches: vec![(2_500, 1)], ..Homes::always(&HOMES) };
        assert!(losses.leaves_one(&Homes::always(&HOMES), &loss()));
        assert!(!losses.leaves_one(&fewer, &loss()), "it was the only replica by then");
    }

    #[test]
    #[expect(clippy::single_range_in_vec_init, reason = "this is a list of periods")]
    fn a_dead_node_loses_what_it_took_until_it_exited_and_half_of_them_lose_no_log() {
        let mut builder = Builder::new();
        builder.incident(500, 1, IncidentKind::GivenUp { is_running: true });
        builder.incident(1_500, 1, IncidentKind::Left { is_dead: true });
        assert_eq!(lost(&builder, loss()), (1, 1));
        assert_eq!(lost(&builder, Loss { from_us: 1_501, ..loss() }), (0, 0));
        let losses = Losses::new(&builder.history);
        assert_eq!(losses.of_log(&HOMES[..2]), []);
        assert_eq!(losses.of_log(&HOMES[..1]), [500..=1_500]);
    }

    #[test]
    fn losses_of_before_and_after_are_not_added_once_all_hold_the_same() {
        let mut builder = Builder::new();
        builder.incident(3_000, 1, IncidentKind::Wiped);
        builder.incident(6_000, 2, IncidentKind::Wiped);
        assert_eq!(lost(&builder, loss()), (2, 2));
        builder.history.equal.push(Equal { at_us: 5_000, up_to: stamp(99, 9) });
        assert_eq!(lost(&builder, loss()), (2, 2), "not compared");
        builder.history.equal[0].up_to = stamp(100, 1);
        assert_eq!(lost(&builder, loss()), (1, 1));
        assert_eq!(lost(&builder, Loss { acked_us: 5_001, ..loss() }), (2, 2), "acked later");
        assert_eq!(lost(&builder, Loss { required: 0, ..loss() }), (2, 2), "only a hint has it");
    }
}
