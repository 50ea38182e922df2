//! [`Pace`]: decides when this node *surveys* its storage for events that are in no cut yet, and up
//! to which stamp it *closes*, that is, refuses further direct writes.
//!
//! The pace affects only speed. Cuts are frequent for the keyspaces that are *awaited*, because a
//! consumer or an ordered write waits for them. If in addition those keyspaces have few plain writes,
//! the node is *eager* for them: it offers the other replicas a cut for each write at once, without
//! a survey. For an awaited keyspace that takes no plain writes, the node is always eager. All other
//! keyspaces get their cuts from the *routine* surveys, which are rare.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{KeyspaceId, Outcome};

use super::demand::Demand;
use super::lag::Lag;
use super::traffic::Traffic;
use crate::base::limits::Limits;
use crate::clock::instant::Instant;
use crate::logs::log_link::Local;
use crate::runtime::kernel::Kernel;

/// Milliseconds between awaited cuts for each millisecond of [`Lag`] beyond their least interval.
const LAG_TIMES: u64 = 4;
/// That interval, in milliseconds, is at most the writes per second divided by this.
const RATE_PER_MS: u64 = 200;
/// The interval between surveys while offers make the cuts, in milliseconds.
const RELAXED_MS: u64 = 25;
/// How long surveys stay frequent after an event could not be offered, in milliseconds.
const HURRIED_MS: u64 = 50;

/// The schedule of this node's surveys and offers.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    pub(crate) demand: Demand,
    lag: Lag,
    /// The writes of awaited keyspaces.
    traffic: Traffic,
    /// Until this time, surveys stay frequent instead of relying on offers.
    hurried_until: Instant,
    /// There may be events that are in no cut.
    has_news: bool,
    is_surveying: bool,
    /// The earliest time for the next survey.
    survey_at: Instant,
    /// The first survey from this time on is a routine survey.
    routine_at: Instant,
    /// The current survey is a routine survey.
    is_routine: bool,
    /// Until this time, an awaited keyspace may have events that are in no cut. Only then are there
    /// surveys between the routine ones.
    active_until: Instant,
}

impl Pace {
    /// Starts with a survey due, because the previous run may have left events that are in no cut.
    pub(super) fn new(limits: &Limits) -> Self {
        Self { lag: Lag::new(limits.close_lag_ms), has_news: true, ..Self::default() }
    }

    /// How long this replica waits for writes in flight, in milliseconds.
    pub(crate) fn lag_ms(&self) -> u64 {
        self.lag.ms()
    }

    /// The local state that accompanies requests about logs at this moment.
    pub(crate) fn local(&self, kernel: &Kernel) -> Local {
        Local { close: self.closing(kernel), is_awaited: self.demand.is_local(kernel.now.mono) }
    }

    /// The stamp up to which this node closes now. It lies a few milliseconds in the past, so that
    /// few writes with earlier stamps are still in flight.
    pub(super) fn closing(&self, kernel: &Kernel) -> Stamp {
        let Some(now_ms) = kernel.time.cluster.now_ms(kernel.now.mono.0) else {
            return Stamp::ZERO;
        };
        let time = HybridTime::new(now_ms.saturating_sub(self.lag.ms()), 0);
        Stamp::new(time.min(kernel.time.clock.durable_bound()), NodeId(0))
    }

    /// Adapts the lag to how many of the writes that storage has just answered came too late.
    pub(crate) fn note_outcomes<'a>(
        &mut self,
        kernel: &Kernel,
        outcomes: impl IntoIterator<Item = &'a Outcome>,
    ) {
        let now = kernel.now.mono;
        let mut applied = 0;
        let mut late = 0;
        for outcome in outcomes {
            match outcome {
                Outcome::Applied { .. } | Outcome::Replaced => applied += 1,
                // An offer closed this log early, so a longer lag would not have helped.
                Outcome::Closed { closed }
                    if self.are_offers_cheap(kernel) && self.closing(kernel) < *closed =>
                {
                    self.traffic.note_overtaken(now);
                }
                Outcome::Late | Outcome::Closed { .. } => late += 1,
                _ => {}
            }
        }
        self.lag.note(now, applied, late);
        if applied + late > 0 {
            self.note_news(now);
        }
    }

    /// Notes that storage is asked to apply a plain write of this keyspace.
    pub(super) fn note_write(&mut self, kernel: &Kernel, keyspace: KeyspaceId) {
        if self.demand.is_awaited(kernel.now.mono, keyspace) {
            self.traffic.note_write(kernel.now.mono);
            self.note_activity(kernel);
        }
    }

    /// Whether the new events of this keyspace are offered at once.
    pub(super) fn is_eager(&self, kernel: &Kernel, keyspace: KeyspaceId) -> bool {
        // Offers of ordered writes cost less than reports at any rate, and overtake no plain write.
        let is_ordered_only = || {
            kernel.features().has_cut_offers()
                && kernel.keyspaces.get_id(keyspace).is_some_and(|it| it.is_ordered_only())
        };
        self.demand.is_awaited(kernel.now.mono, keyspace)
            && (self.are_offers_cheap(kernel) || is_ordered_only())
    }

    /// Whether the awaited keyspaces have so few writes that each can have an offer.
    fn are_offers_cheap(&self, kernel: &Kernel) -> bool {
        kernel.features().has_cut_offers()
            && self.traffic.is_light(kernel.now.mono, kernel.limits.offer_writes_per_second)
    }

    /// The least time between two rounds of offers, in milliseconds. The pause gathers plain writes, so
    /// there is none while only ordered keyspaces get offers.
    pub(super) fn offer_pause_ms(&self, kernel: &Kernel) -> u64 {
        if self.are_offers_cheap(kernel) { self.traffic.pause_ms(kernel.now.mono) } else { 0 }
    }

    /// Schedules a survey for when the stamp of a new event will have been closed.
    fn note_news(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.has_news, true) {
            let closed_at = now.plus_ms(self.lag.ms());
            self.survey_at = self.survey_at.max(closed_at);
        }
    }

    /// Notes that a log of this keyspace may need another cut.
    pub(super) fn note_unfinished(&mut self, kernel: &Kernel, keyspace: KeyspaceId) {
        self.has_news = true;
        if self.demand.is_awaited(kernel.now.mono, keyspace) {
            self.note_activity(kernel);
        }
    }

    /// Makes surveys frequent, because an awaited keyspace may have events that are in no cut.
    fn note_activity(&mut self, kernel: &Kernel) {
        let now = kernel.now.mono;
        let was_active = now < self.active_until;
        self.active_until = now.plus_ms(self.lag.ms() + kernel.limits.cut_interval_ms);
        if !was_active {
            let wait_ms = self.interval_ms(kernel, false).max(self.lag.ms() + 1);
            self.survey_at = self.survey_at.min(now.plus_ms(wait_ms));
        }
    }

    /// Notes that an ordered write waits for a cut of this keyspace.
    pub(super) fn note_queued(&mut self, kernel: &Kernel, keyspace: KeyspaceId) {
        self.demand.note_local(kernel, keyspace);
        self.note_news(kernel.now.mono);
        self.note_activity(kernel);
    }

    /// Brings the next survey forward, because something waits for a cut that no offer will make.
    pub(super) fn hurry(&mut self, kernel: &Kernel) {
        let now = kernel.now.mono;
        self.hurried_until = now.plus_ms(HURRIED_MS);
        self.has_news = true;
        self.note_activity(kernel);
        let wait_ms = (self.lag.ms() + 1).max(kernel.limits.cut_awaited_ms);
        self.survey_at = self.survey_at.min(now.plus_ms(wait_ms));
    }

    /// Requests another survey, because some log may need another cut.
    pub(super) fn look_again(&mut self) {
        self.has_news = true;
    }

    /// When the next survey is due.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        (self.has_news && !self.is_surveying).then_some(self.survey_at)
    }

    /// Decides whether the survey that is due is a routine one, and schedules the one after it.
    /// `has_queued` says whether ordered writes are waiting.
    pub(super) fn schedule_next_survey(&mut self, kernel: &Kernel, has_queued: bool) {
        let now = kernel.now.mono;
        self.is_routine = self.routine_at <= now;
        if self.is_routine {
            self.routine_at = now.plus_ms(kernel.limits.cut_interval_ms);
        }
        if has_queued {
            self.note_activity(kernel);
        }
        self.survey_at = now.plus_ms(self.interval_ms(kernel, has_queued)).min(self.routine_at);
    }

    /// Whether the current survey leads to cuts of this keyspace.
    pub(super) fn survey_covers(&self, now: Instant, keyspace: KeyspaceId) -> bool {
        self.is_routine || self.demand.is_awaited(now, keyspace)
    }

    pub(super) fn begin_survey(&mut self) {
        self.has_news = false;
        self.is_surveying = true;
    }

    pub(super) fn end_survey(&mut self, has_more: bool) {
        self.is_surveying = false;
        self.has_news |= has_more;
    }

    /// The time between two surveys, in milliseconds.
    fn interval_ms(&self, kernel: &Kernel, has_queued: bool) -> u64 {
        let Limits { cut_awaited_ms, cut_interval_ms, .. } = kernel.limits;
        if self.active_until <= kernel.now.mono {
            return cut_interval_ms;
        }
        if self.hurried_until <= kernel.now.mono && self.are_offers_cheap(kernel) {
            return RELAXED_MS.min(cut_interval_ms).max(cut_awaited_ms);
        }
        if has_queued {
            return cut_awaited_ms;
        }
        // Many writes and a long lag mean that the nodes are busy. Frequent cuts would slow them
        // down further, and gain little for consumers, who have to wait for the lag anyway.
        let by_lag_ms = self.lag.ms().saturating_sub(cut_awaited_ms) * LAG_TIMES;
        let busy_ms = by_lag_ms.min(self.lag.writes_per_second() / RATE_PER_MS);
        busy_ms.min(cut_interval_ms).max(cut_awaited_ms)
    }
}
