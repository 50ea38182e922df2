//! Schedules the background work on archives: retention, handovers from the change log, compaction
//! and purges.
//!
//! Invariants:
//!
//! - Only one job runs at a time. Each of its steps takes effect as soon as it is done.
//! - Retention runs first, so that no event is copied only to be removed. A compaction can pause
//!   between segments, and takes turns with the handovers that the change log is waiting for.

use std::collections::{BTreeMap, BTreeSet};

use starling_event::{EVENT_SIZE_LIMIT, LogId};
use starling_mutation::{self as mutation, Mutation};

use super::Archive;
use super::compaction::{AgeCutoffs, Compaction, is_worthwhile};
use super::expiry::Expiry;
use super::handover::Handover;
use super::purge::Purge;
use super::sightings::Sightings;
use crate::partition_log::reader::LogsReader;
use crate::{Error, LogTrim, Progress, RetentionRule};

/// Logs without a compaction deadline are considered for compaction once in this many reviews.
const REVIEWS_PER_COMPACTION: u64 = 6;
/// A compaction pauses after this many steps, once it is between two segments.
const COMPACTION_STEPS: usize = 32;

enum Work {
    Expiry(Expiry),
    Handover(Handover),
    Compaction(Box<Compaction>),
    Purge(Box<Purge>),
}

/// Work on archives that any thread can do.
pub(crate) struct ArchiveJob {
    reader: LogsReader,
    work: Work,
    steps: usize,
    /// The result of the last step: whether there is more to do, or an error.
    outcome: Result<bool, Error>,
}

impl ArchiveJob {
    /// Whether the job is a handover. If so, the cuts of the events that it copies must be on disk
    /// before its first step.
    pub(crate) fn is_handover(&self) -> bool {
        matches!(self.work, Work::Handover(_))
    }

    pub(crate) fn step(&mut self) -> Progress {
        let pauses = matches!(&self.work, Work::Compaction(it) if !it.is_within_segment());
        if !matches!(self.outcome, Ok(true)) || (pauses && COMPACTION_STEPS <= self.steps) {
            return Progress::Idle;
        }
        self.steps += 1;
        self.outcome = match &mut self.work {
            Work::Expiry(expiry) => Ok(expiry.step(&self.reader)),
            Work::Handover(handover) => handover.step(&self.reader),
            Work::Compaction(compaction) => compaction.step(&self.reader),
            Work::Purge(purge) => purge.step(&self.reader.archive),
        };
        if matches!(self.outcome, Ok(true)) { Progress::Did } else { Progress::Idle }
    }
}

/// Tracks which work is due. Times are in milliseconds.
#[derive(Default)]
pub(super) struct Schedule {
    is_running: bool,
    was_handover: bool,
    review_at: u64,
    compact_at: u64,
    is_expiry_due: bool,
    sightings: Sightings,
    /// The logs to archive completely, because a size limit or a compaction deadline also applies
    /// to their events in the change log.
    urgent: BTreeSet<LogId>,
    /// When each log with a deadline was last found due for compaction.
    compacted_at: BTreeMap<LogId, u64>,
    to_compact: BTreeSet<LogId>,
    /// The log that was compacted last, so that logs can take turns.
    compacted: LogId,
    /// The log whose compaction may continue. `paused` holds that compaction between jobs.
    compacting: Option<LogId>,
    paused: Option<Box<Compaction>>,
}

impl Schedule {
    /// Makes the next review due at once, because settings have changed.
    pub(super) fn hurry(&mut self) {
        self.review_at = 0;
        self.compact_at = 0;
    }

    /// Cancels the compaction of the logs for which `is_over` is true, and forgets their recorded
    /// times.
    pub(super) fn cancel(&mut self, is_over: impl Fn(LogId) -> bool) {
        self.compacting.take_if(|log| is_over(*log));
        self.paused.take_if(|pass| is_over(pass.log));
        self.compacted_at.retain(|log, _| !is_over(*log));
        self.sightings.forget(is_over);
    }
}

impl Archive {
    /// Whether a job has begun and is not finished.
    pub(crate) fn is_working(&self) -> bool {
        self.schedule.is_running
    }

    /// Begins the next job. `leaving` is set if the change log wants to drop the changes before
    /// that sequence number. Any other work that takes space is done only if `is_room` is true.
    pub(crate) fn begin_job(
        &mut self,
        now_ms: u64,
        leaving: Option<u64>,
        is_room: bool,
    ) -> Option<ArchiveJob> {
        if self.schedule.is_running || self.policies.is_none() {
            return None;
        }
        if self.schedule.review_at <= now_ms {
            self.review_bounds(now_ms);
            self.review(now_ms);
        }
        let compacts_first = is_room && self.schedule.was_handover;
        let work = self
            .expiry(now_ms)
            .or_else(|| compacts_first.then(|| self.rewrite(now_ms))?)
            .or_else(|| self.handover(leaving, is_room))
            .or_else(|| is_room.then(|| self.rewrite(now_ms))?)?;
        self.store.files().drops.during_job.clear();
        self.schedule.is_running = true;
        Some(ArchiveJob { reader: self.reader.clone()?, work, steps: 0, outcome: Ok(true) })
    }

    /// # Errors
    /// The job's error. A later job does the remaining work.
    pub(crate) fn finish_job(&mut self, job: ArchiveJob) -> Result<(), Error> {
        let schedule = &mut self.schedule;
        schedule.is_running = false;
        match job.work {
            Work::Expiry(_) => self.note_starts(),
            Work::Handover(handover) => {
                // The archives have grown, perhaps beyond their size limits, so retention is due.
                schedule.was_handover = true;
                schedule.is_expiry_due = job.outcome.is_ok();
                self.suspects.extend(handover.damaged);
            }
            Work::Purge(purge) => {
                schedule.was_handover = false;
                self.end_purge(&purge, &job.outcome);
            }
            Work::Compaction(pass) => {
                schedule.was_handover = false;
                match job.outcome {
                    _ if schedule.compacting != Some(pass.log) => {}
                    Ok(true) => schedule.paused = Some(pass),
                    Ok(false) => schedule.to_compact.extend(pass.is_partial().then_some(pass.log)),
                    Err(_) => {}
                }
            }
        }
        job.outcome.map(drop)
    }

    /// Checks the logs whose keyspaces have size or age limits of their own.
    fn review_bounds(&mut self, now_ms: u64) {
        let interval_ms = self.store.config.logs.expire_interval_ms;
        self.schedule.sightings.pass(now_ms, 2 * interval_ms);
        let mut has_expired = false;
        for (&log, holding) in self.store.holdings_mut().iter_mut() {
            let (RetentionRule::Own(own) | RetentionRule::Extended { enforced: own, .. }) =
                self.policy(log.keyspace).rule
            else {
                continue;
            };
            // The sampled estimate can miss a few large events, so assume the largest size that the
            // recent events can have.
            let most = holding.recent_offsets().saturating_mul(EVENT_SIZE_LIMIT as u64);
            let recent = most.min(self.store.config.change_bytes_max).max(holding.recent_bytes());
            if own.bytes.is_some_and(|it| it < holding.archived_bytes().saturating_add(recent)) {
                self.schedule.urgent.insert(log);
            }
            if let Some(age_ms) = own.age_ms.filter(|_| !mutation::is(Mutation::AgeIgnored)) {
                // Add a margin, because the time that storage is given may be out of date by this
                // much.
                let age_ms = age_ms.saturating_add(2 * interval_ms);
                has_expired |=
                    holding.expire(self.schedule.sightings.note(log, holding.next, age_ms));
            }
        }
        if has_expired {
            self.note_starts();
        }
    }

    /// Finds the work that the passing of time has made due.
    fn review(&mut self, now_ms: u64) {
        let config = &self.store.config;
        let after = |ms: u64| now_ms.saturating_add(ms.min(config.change_age_ms_max).max(1));
        let compacts_all = self.schedule.compact_at <= now_ms;
        if compacts_all {
            self.schedule.compact_at =
                after(REVIEWS_PER_COMPACTION * config.logs.expire_interval_ms);
        }
        self.schedule.review_at = after(config.logs.expire_interval_ms);
        self.schedule.is_expiry_due = true;
        for progress in self.purges.values_mut() {
            progress.has_failed = false;
        }
        for (&log, holding) in self.store.holdings().iter() {
            let Some(ripe) = self.ripe(log, now_ms).filter(|_| holding.compacted < holding.next)
            else {
                continue;
            };
            let LogTrim { compaction_lag_ms, compaction_lag_ms_max, .. } = self.trims[&log];
            // Start a pass after half of the allowed time, which leaves the other half for the pass
            // itself.
            let period_ms = compaction_lag_ms_max
                .zip(compaction_lag_ms)
                .map(|(max, min)| max.saturating_sub(min) / 2);
            let last_ms = self.schedule.compacted_at.get(&log).copied().unwrap_or(0);
            if period_ms.is_some_and(|ms| last_ms.saturating_add(ms) <= now_ms) {
                self.schedule.compacted_at.insert(log, now_ms);
                self.schedule.urgent.insert(log);
                self.schedule.to_compact.insert(log);
            } else if compacts_all && is_worthwhile(holding, ripe, config.change_segment_bytes_max)
            {
                self.schedule.to_compact.insert(log);
            }
        }
    }

    /// Which of the log's records are old enough for compaction; `None` if the log is not a
    /// compacted one.
    fn ripe(&self, log: LogId, now_ms: u64) -> Option<AgeCutoffs> {
        let trim = self.trims.get(&log)?;
        // A lag of 0 admits every record, even one whose stamp is ahead of `now_ms`.
        let before = |ms| if ms == 0 { u64::MAX } else { now_ms.saturating_sub(ms) };
        let spared_for_ms =
            trim.compaction_lag_ms_max.map_or(self.store.config.change_age_ms_max, |_| 0);
        Some(AgeCutoffs {
            before_ms: before(trim.compaction_lag_ms?),
            spared_ms: before(spared_for_ms),
        })
    }

    fn expiry(&mut self, now_ms: u64) -> Option<Work> {
        std::mem::take(&mut self.schedule.is_expiry_due).then_some(())?;
        let bounds = |keyspace| self.policy(keyspace).bounds(&self.store.config);
        Expiry::plan(&self.store.holdings(), bounds, now_ms).map(Work::Expiry)
    }

    fn handover(&mut self, leaving: Option<u64>, is_room: bool) -> Option<Work> {
        let urgent =
            if is_room { std::mem::take(&mut self.schedule.urgent) } else { BTreeSet::new() };
        let leaving = leaving.or((!urgent.is_empty()).then_some(0))?;
        let before = |log| if urgent.contains(&log) { u64::MAX } else { leaving };
        Handover::plan(&mut self.store.holdings_mut(), before).map(Work::Handover)
    }

    fn rewrite(&mut self, now_ms: u64) -> Option<Work> {
        let Some(purge) = self.next_purge() else { return self.compaction(now_ms) };
        // Abandon a paused rewrite of the same log, because the purge uses the same temporary file.
        self.schedule.paused.take_if(|pass| pass.log == purge.log && pass.is_within_segment());
        Some(Work::Purge(Box::new(purge)))
    }

    fn compaction(&mut self, now_ms: u64) -> Option<Work> {
        while self.schedule.paused.is_none() {
            let Schedule { to_compact, compacted, urgent, .. } = &mut self.schedule;
            let later = to_compact.range(*compacted..).filter(|log| *log != compacted);
            let log = *later.chain(&*to_compact).find(|log| !urgent.contains(log))?;
            to_compact.remove(&log);
            let may_mark = self.may_mark_compactions;
            let begin = |ripe| {
                Box::new(self.store.change(log, |it| Compaction::begin(log, it, ripe, may_mark)))
            };
            self.schedule.paused = self.ripe(log, now_ms).map(begin);
            self.schedule.compacted = log;
            self.schedule.compacting = Some(log);
        }
        self.schedule.paused.take().map(Work::Compaction)
    }
}
