//! [`Pace`]: decides when this node *surveys* its storage for events that are in no cut yet, and up
//! to which stamp it *closes*, that is, refuses further direct writes.
//!
//! The pace affects only speed. Cuts are frequent while a consumer or an ordered write waits for
//! them, and rare otherwise. If in addition there are few writes, the node is *eager*: it offers a
//! cut for each write at once.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::Outcome;

use super::lag::Lag;
use super::traffic::Traffic;
use crate::base::limits::Limits;
use crate::clock::instant::Instant;
use crate::logs::log_link::Local;
use crate::runtime::kernel::Kernel;

/// How long cuts stay frequent after something has waited for one, in milliseconds.
const AWAITED_MS: u64 = 10_000;
/// The interval between awaited cuts grows this many times as fast as the [`Lag`].
const LAG_TIMES: u64 = 4;
/// That interval grows to at most one millisecond for each this many writes per second.
const RATE_PER_MS: u64 = 200;
/// The interval between surveys while offers make the cuts, in milliseconds.
const RELAXED_MS: u64 = 25;
/// How long surveys stay frequent after an event could not be offered, in milliseconds.
const HURRIED_MS: u64 = 50;

/// The schedule of this node's surveys and offers.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    lag: Lag,
    traffic: Traffic,
    /// The earliest time for the next offers.
    offers_at: Instant,
    /// Until this time, surveys stay frequent instead of relying on offers.
    hurried_until: Instant,
    /// There may be events that are in no cut.
    has_news: bool,
    is_surveying: bool,
    /// The earliest time for the next survey.
    survey_at: Instant,
    /// Until this time, something on this node counts as waiting for cuts.
    awaited_until: Instant,
    /// The same for other nodes. Peers are told only of `awaited_until`, or they would keep each
    /// other's cuts frequent forever.
    awaited_elsewhere_until: Instant,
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
        Local { close: self.closing(kernel), is_awaited: kernel.now.mono < self.awaited_until }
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
    pub(crate) fn note_outcomes(&mut self, kernel: &Kernel, outcomes: &[Outcome]) {
        let now = kernel.now.mono;
        let mut applied = 0;
        let mut late = 0;
        for outcome in outcomes {
            match outcome {
                Outcome::Applied { .. } | Outcome::Replaced => applied += 1,
                // An offer closed this log early, so a longer lag would not have helped.
                Outcome::Closed { closed }
                    if self.is_eager(kernel) && self.closing(kernel) < *closed =>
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

    /// Storage is asked to apply a plain write.
    pub(super) fn note_write(&mut self, now: Instant) {
        self.traffic.note_write(now);
    }

    /// Whether new events are offered at once.
    pub(super) fn is_eager(&self, kernel: &Kernel) -> bool {
        let now = kernel.now.mono;
        now < self.awaited_until.max(self.awaited_elsewhere_until)
            && kernel.features().has_cut_offers()
            && self.traffic.is_light(now, kernel.limits.offer_writes_per_second)
    }

    /// When the next offers may begin.
    pub(super) fn offers_at(&self) -> Instant {
        self.offers_at
    }

    pub(super) fn may_offer(&self, now: Instant) -> bool {
        self.offers_at <= now
    }

    /// Returns whether offers may begin now, and if so, schedules the pause before the next ones.
    pub(super) fn begin_offers(&mut self, now: Instant) -> bool {
        let is_due = self.may_offer(now);
        if is_due {
            self.offers_at = now.plus_ms(self.traffic.pause_ms(now));
        }
        is_due
    }

    /// Schedules a survey for when the stamp of a new event will have been closed.
    fn note_news(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.has_news, true) {
            let closed_at = now.plus_ms(self.lag.ms());
            self.survey_at = self.survey_at.max(closed_at);
        }
    }

    /// Notes that something on this node is waiting for cuts.
    pub(crate) fn note_awaited(&mut self, now: Instant) {
        self.awaited_until = now.plus_ms(AWAITED_MS);
    }

    /// Notes whether a peer says that something there is waiting for cuts.
    pub(crate) fn note_peer(&mut self, now: Instant, is_awaited: bool) {
        if is_awaited {
            self.awaited_elsewhere_until = now.plus_ms(AWAITED_MS);
        }
    }

    /// An ordered write waits for a cut.
    pub(super) fn note_queued(&mut self, now: Instant) {
        self.traffic.note_conditional(now);
        self.note_awaited(now);
        self.note_news(now);
    }

    /// Brings the next survey forward, because something waits for a cut that no offer will make.
    pub(super) fn hurry(&mut self, kernel: &Kernel) {
        let now = kernel.now.mono;
        self.hurried_until = now.plus_ms(HURRIED_MS);
        self.has_news = true;
        let wait_ms = (self.lag.ms() + 1).max(kernel.limits.cut_awaited_ms);
        self.survey_at = self.survey_at.min(now.plus_ms(wait_ms));
    }

    /// Some log may need another cut.
    pub(super) fn look_again(&mut self) {
        self.has_news = true;
    }

    /// When the next survey is due.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        (self.has_news && !self.is_surveying).then_some(self.survey_at)
    }

    /// Schedules the next survey one interval from now. `has_queued` says whether ordered writes
    /// are waiting.
    pub(super) fn postpone(&mut self, kernel: &Kernel, has_queued: bool) {
        self.survey_at = kernel.now.mono.plus_ms(self.interval_ms(kernel, has_queued));
    }

    pub(super) fn begin_survey(&mut self) {
        self.has_news = false;
        self.is_surveying = true;
    }

    pub(super) fn end_survey(&mut self, has_more: bool) {
        self.is_surveying = false;
        self.has_news |= has_more;
    }

    /// The time between two cuts of a log, in milliseconds.
    fn interval_ms(&self, kernel: &Kernel, has_queued: bool) -> u64 {
        let Limits { cut_awaited_ms, cut_interval_ms, .. } = kernel.limits;
        if self.awaited_until.max(self.awaited_elsewhere_until) <= kernel.now.mono {
            return cut_interval_ms;
        }
        if self.hurried_until <= kernel.now.mono && self.is_eager(kernel) {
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
