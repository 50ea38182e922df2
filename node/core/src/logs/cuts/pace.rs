//! [`Pace`]: when this node looks for events that are in no cut, and up to which stamp it closes.
//!
//! It is only about speed: cuts are frequent while somebody waits for them, and rare otherwise.
//! While writes are few, too, it is *eager*: they are offered at once.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::Outcome;

use super::lag::Lag;
use super::traffic::Traffic;
use crate::base::limits::Limits;
use crate::clock::instant::Instant;
use crate::logs::log_link::Local;
use crate::runtime::kernel::Kernel;

/// How long cuts stay frequent after somebody waited for them, in milliseconds.
const AWAITED_MS: u64 = 10_000;
/// The time between awaited cuts grows this many times as fast as the [`Lag`].
const LAG_TIMES: u64 = 4;
/// It is at most a millisecond for this many writes per second.
const RATE_PER_MS: u64 = 200;
/// The time between surveys while offers do the work, in milliseconds.
const RELAXED_MS: u64 = 25;
/// How long surveys stay frequent after offers have left something to them, in milliseconds.
const HURRIED_MS: u64 = 50;

/// The schedule of this node's surveys and offers.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    lag: Lag,
    traffic: Traffic,
    /// The next offers begin no sooner.
    offers_at: Instant,
    /// Until then, surveys do not count on offers.
    hurried_until: Instant,
    /// There may be events that are in no cut.
    has_news: bool,
    is_surveying: bool,
    /// The next survey begins no sooner.
    survey_at: Instant,
    /// Until then somebody waits for changes here, and at another node. Peers are only told of the
    /// former, or they would keep each other's cuts frequent for ever.
    awaited_until: Instant,
    awaited_elsewhere_until: Instant,
}

impl Pace {
    /// An earlier run may have left events that are in no cut.
    pub(super) fn new(limits: &Limits) -> Self {
        Self { lag: Lag::new(limits.close_lag_ms), has_news: true, ..Self::default() }
    }

    /// How long this replica waits for writes in flight, in milliseconds.
    pub(crate) fn lag_ms(&self) -> u64 {
        self.lag.ms()
    }

    /// What goes with requests about logs now.
    pub(crate) fn local(&self, kernel: &Kernel) -> Local {
        Local { close: self.closing(kernel), is_awaited: kernel.now.mono < self.awaited_until }
    }

    /// The stamp up to which this node closes now: some milliseconds ago, so that few writes are on
    /// their way that were stamped before.
    pub(super) fn closing(&self, kernel: &Kernel) -> Stamp {
        let Some(now_ms) = kernel.time.cluster.now_ms(kernel.now.mono.0) else {
            return Stamp::ZERO;
        };
        let time = HybridTime::new(now_ms.saturating_sub(self.lag.ms()), 0);
        Stamp::new(time.min(kernel.time.clock.durable_bound()), NodeId(0))
    }

    /// This node's storage answered writes.
    pub(crate) fn note_outcomes(&mut self, kernel: &Kernel, outcomes: &[Outcome]) {
        let now = kernel.now.mono;
        let (mut applied, mut late) = (0, 0);
        for outcome in outcomes {
            match outcome {
                Outcome::Applied { .. } | Outcome::Replaced => applied += 1,
                // No lag would have helped.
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
        if 0 < applied + late {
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

    /// Returns whether offers may begin now.
    pub(super) fn begin_offers(&mut self, now: Instant) -> bool {
        let is_due = self.may_offer(now);
        if is_due {
            self.offers_at = now.plus_ms(self.traffic.pause_ms(now));
        }
        is_due
    }

    /// There is something to cut, once its time is closed.
    fn note_news(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.has_news, true) {
            let closed_at = now.plus_ms(self.lag.ms());
            self.survey_at = self.survey_at.max(closed_at);
        }
    }

    /// Somebody waits for changes.
    pub(crate) fn note_awaited(&mut self, now: Instant) {
        self.awaited_until = now.plus_ms(AWAITED_MS);
    }

    /// A peer says whether somebody waits for changes there.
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

    /// Something waits for a cut that no offer will make.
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

    /// The next survey comes an interval from now. `has_queued`: ordered writes wait.
    pub(super) fn postpone(&mut self, kernel: &Kernel, has_queued: bool) {
        self.survey_at = kernel.now.mono.plus_ms(self.interval_ms(kernel, has_queued));
    }

    pub(super) fn begin_survey(&mut self) {
        (self.has_news, self.is_surveying) = (false, true);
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
        // Many writes and a long lag mean busy nodes. Frequent cuts would slow them down further,
        // and save consumers little, as those wait for the lag anyway.
        let by_lag_ms = self.lag.ms().saturating_sub(cut_awaited_ms) * LAG_TIMES;
        let busy_ms = by_lag_ms.min(self.lag.writes_per_second() / RATE_PER_MS);
        busy_ms.min(cut_interval_ms).max(cut_awaited_ms)
    }
}
