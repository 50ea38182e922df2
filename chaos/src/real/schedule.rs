//! [`Schedule`]: the faults and their times, drawn from the seed before the run.
//!
//! Invariants:
//!
//! - The same seed, kinds, nodes and duration give the same schedule.
//! - In each lane, every kind comes once before any comes twice.
//! - A fault that destroys data waits until that is allowed, and is skipped if this takes too long.

use std::fmt;

use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_sim::report::FaultSpan;

use super::cluster::Cluster;
use super::nemesis::{Fault, Kind, Lane};
use super::time::micros;
use crate::processes::HarnessError;

/// How long a fault that destroys data waits for the replicas to be equal, in microseconds.
const DESTROY_US_MAX: u64 = 15_000_000;
/// Shortest and longest fault that is drawn, in microseconds.
const FAULT_US: (u64, u64) = (500_000, 7_000_000);
/// A fault that is drawn longer than this lasts [`LONG_FAULT_US`] instead.
const SHORT_FAULT_US_MAX: u64 = 6_000_000;
/// Long enough for connections to end and for gossip to declare a death, in microseconds.
const LONG_FAULT_US: u64 = 10_000_000;
/// Shortest and longest pause between two faults of a lane, in microseconds.
const PAUSE_US: (u64, u64) = (500_000, 5_000_000);

/// A fault and its time.
#[derive(Debug)]
struct Planned {
    kind: Kind,
    fault: Box<dyn Fault>,
    from_us: u64,
    for_us: u64,
}

/// State of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    Broken { since_us: u64, tick_us: u64 },
}

/// The faults of one lane; the next one is last.
#[derive(Debug)]
struct Row {
    planned: Vec<Planned>,
    stage: Stage,
}

/// All faults of a run.
#[derive(Debug)]
pub(super) struct Schedule {
    rows: Vec<Row>,
}

impl Schedule {
    /// Draws faults of these kinds for a run of `for_us` microseconds.
    pub(super) fn draw(seed: u64, kinds: &[Kind], nodes: usize, for_us: u64) -> Self {
        let mut rows = Vec::new();
        for (number, lane) in (1..).zip(Lane::ALL) {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            random.set_stream(number);
            let of_lane: Vec<Kind> =
                kinds.iter().copied().filter(|kind| kind.lane() == lane).collect();
            let mut planned = draw_row(&mut random, &of_lane, nodes, for_us);
            planned.reverse();
            rows.push(Row { planned, stage: Stage::Waiting });
        }
        Self { rows }
    }

    /// Begins, continues and ends faults that are due `now_us` after the start of the schedule.
    /// Data may be destroyed only if `is_whole`. Returns whether data was destroyed.
    pub(super) fn step(
        &mut self,
        now_us: u64,
        is_whole: bool,
        cluster: &mut Cluster,
    ) -> Result<bool, HarnessError> {
        let mut has_destroyed = false;
        // A fault may destroy more when it ends.
        let is_whole = is_whole && !self.rows.iter().any(Row::is_destroying);
        // The ring's lane first: it rarely destroys, and would otherwise wait behind lost disks.
        for row in self.rows.iter_mut().rev() {
            has_destroyed |= row.step(now_us, is_whole && !has_destroyed, cluster)?;
        }
        Ok(has_destroyed)
    }

    /// Ends all active faults.
    pub(super) fn end(&mut self, now_us: u64, cluster: &mut Cluster) -> Result<(), HarnessError> {
        for row in &mut self.rows {
            if let (Stage::Broken { since_us, .. }, Some(planned)) =
                (row.stage, row.planned.last_mut())
            {
                planned.end(since_us, now_us, cluster)?;
            }
            row.planned.clear();
        }
        Ok(())
    }
}

fn draw_row(random: &mut ChaCha8Rng, kinds: &[Kind], nodes: usize, until_us: u64) -> Vec<Planned> {
    let mut planned = Vec::new();
    let mut round = Vec::new();
    let mut from_us = random.random_range(PAUSE_US.0..PAUSE_US.1);
    while !kinds.is_empty() && from_us + FAULT_US.0 < until_us {
        if round.is_empty() {
            round = kinds.to_vec();
            round.shuffle(random);
        }
        let Some(kind) = round.pop() else { break };
        let drawn_us = random.random_range(FAULT_US.0..FAULT_US.1);
        let wanted_us = if SHORT_FAULT_US_MAX < drawn_us { LONG_FAULT_US } else { drawn_us };
        let for_us = wanted_us.min(until_us - from_us);
        planned.push(Planned { kind, fault: kind.draw(random, nodes), from_us, for_us });
        from_us += for_us + random.random_range(PAUSE_US.0..PAUSE_US.1);
    }
    planned
}

impl Row {
    fn is_destroying(&self) -> bool {
        self.stage != Stage::Waiting && self.planned.last().is_some_and(|it| it.fault.destroys())
    }

    fn step(
        &mut self,
        now_us: u64,
        is_whole: bool,
        cluster: &mut Cluster,
    ) -> Result<bool, HarnessError> {
        let Some(planned) = self.planned.last_mut() else { return Ok(false) };
        match self.stage {
            Stage::Waiting if now_us < planned.from_us => {}
            Stage::Waiting if planned.fault.destroys() && !is_whole => {
                if planned.from_us + DESTROY_US_MAX < now_us {
                    let what = planned.fault.what();
                    cluster
                        .recorder
                        .say(&format!("skipped, because replicas are not equal yet: {what}"));
                    self.planned.pop();
                }
            }
            Stage::Waiting => {
                cluster.recorder.say(&planned.fault.what());
                planned.fault.begin(cluster)?;
                self.stage = Stage::Broken { since_us: now_us, tick_us: now_us };
                return Ok(planned.fault.destroys());
            }
            Stage::Broken { since_us, .. } if since_us + planned.for_us <= now_us => {
                planned.end(since_us, now_us, cluster)?;
                let destroyed = planned.fault.destroys();
                self.planned.pop();
                self.stage = Stage::Waiting;
                return Ok(destroyed);
            }
            Stage::Broken { since_us, tick_us } => {
                let every_us = planned.fault.every().map(micros);
                if every_us.is_some_and(|every_us| tick_us + every_us <= now_us) {
                    planned.fault.tick(cluster)?;
                    self.stage = Stage::Broken { since_us, tick_us: now_us };
                    return Ok(planned.fault.destroys());
                }
            }
        }
        Ok(false)
    }
}

impl Planned {
    fn end(
        &mut self,
        since_us: u64,
        now_us: u64,
        cluster: &mut Cluster,
    ) -> Result<(), HarnessError> {
        self.fault.end(cluster)?;
        let to_us = cluster.recorder.clock.now_us();
        let places = self.fault.nodes().into_iter().filter(|&index| !cluster.is_vacant(index));
        let nodes = places.map(|index| cluster.id(index)).collect();
        let (kind, what) = (self.kind.name(), self.fault.what());
        let from_us = to_us.saturating_sub(now_us.saturating_sub(since_us));
        cluster.recorder.faults.borrow_mut().push(FaultSpan { from_us, to_us, kind, nodes, what });
        Ok(())
    }
}

#[expect(clippy::cast_precision_loss, reason = "for people")]
impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut all: Vec<&Planned> = self.rows.iter().flat_map(|row| &row.planned).collect();
        all.sort_by_key(|planned| planned.from_us);
        for Planned { kind, fault, from_us, for_us } in all {
            let (from, long) = (*from_us as f64 / 1e6, *for_us as f64 / 1e6);
            writeln!(f, "{from:7.1} s, for {long:4.1} s  {:10} {}", kind.name(), fault.what())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn one_seed_gives_one_schedule_with_all_kinds() {
        for seed in 0..20 {
            let draw =
                |seed| Schedule::draw(seed, Kind::value_variants(), 5, 90_000_000).to_string();
            assert_eq!(draw(seed), draw(seed));
            assert_ne!(draw(seed), draw(seed + 1));
            for kind in Kind::value_variants() {
                assert!(draw(seed).contains(kind.name()), "seed {seed} has no {kind}");
            }
        }
        assert_eq!(Schedule::draw(1, &[], 5, 60_000_000).to_string(), "");
    }
}
