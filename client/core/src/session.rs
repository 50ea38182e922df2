//! [`Session`]: what a client knows of time: the greatest hybrid time that it has seen, and an
//! estimate of the cluster time.
//!
//! Invariants:
//!
//! - The observed time never goes back.
//! - The estimate is what a node last said, advanced by the caller's monotonic time, and held back
//!   by the stamps of new writes. The client's wall clock plays no part.
//!
//! Hybrid times are packed here, as in a request's header.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use starling_clock::{HybridTime, SLOWER, Stamp};
use starling_wire::{APPEND_EVENTS_MAX, IndexResponse, QueueResponse, Response};

use crate::time::Instant;

/// A node tells the cluster time no longer than this before its answer arrives, as a rule.
const ANSWER_USUAL: Duration = Duration::from_millis(20);

/// See the module documentation. All requests of a client share one, from any thread.
#[derive(Debug, Default)]
pub struct Session {
    observed: AtomicU64,
    /// The cluster time at the origin of [`Instant`], in milliseconds; 0: not known.
    origin_ms: AtomicU64,
    /// The same, had the cluster time run at its slowest until a node last told it.
    origin_slow_ms: AtomicU64,
}

impl Session {
    /// The greatest hybrid time that the client has seen.
    pub fn observed(&self) -> u64 {
        self.observed.load(Ordering::Relaxed)
    }

    /// Orders later writes after `time`.
    pub fn observe(&self, time: u64) {
        self.observed.fetch_max(time, Ordering::Relaxed);
    }

    /// Orders later writes after all of these stamps.
    pub fn observe_newest(&self, stamps: impl Iterator<Item = Stamp>) {
        if let Some(newest) = stamps.max() {
            self.observe(newest.time.packed());
        }
    }

    /// Orders later writes after the stamps in a response.
    pub fn observe_response(&self, response: &Response) {
        match response {
            Response::Written { stamp, .. }
            | Response::Updated { stamp, .. }
            | Response::Conflict { newest: Some(stamp) } => {
                self.observe(stamp.0.time.packed());
            }
            Response::Repeated { first, .. } => self.observe_response(&Response::from(*first)),
            // It does not say how many events follow the first.
            Response::Appended { stamp, .. } => {
                self.observe(stamp.0.time.packed().saturating_add(APPEND_EVENTS_MAX as u64));
            }
            Response::Value { version } => {
                self.observe_newest(version.iter().map(|version| version.stamp.0));
            }
            Response::History { versions, .. } => {
                self.observe_newest(versions.iter().map(|version| version.stamp.0));
            }
            Response::Page { rows, .. }
            | Response::Index(
                IndexResponse::Page { rows, .. } | IndexResponse::Scanned { rows, .. },
            ) => {
                self.observe_newest(rows.iter().map(|row| row.version.stamp.0));
            }
            Response::Queue(QueueResponse::Jobs { jobs, .. }) => {
                self.observe_newest(jobs.iter().map(|job| job.event.version.stamp.0));
            }
            Response::Transacted { steps } => {
                self.observe_newest(steps.iter().filter_map(|step| Some(step.stamp()?.0)));
            }
            Response::TransactionRefusedFor { found, .. } => {
                self.observe(found.stamp.0.time.packed());
            }
            Response::Topology(_)
            | Response::Previous(_)
            | Response::Contract(_)
            | Response::Standbys(_)
            | Response::TransactionRefused { .. }
            | Response::Queue(_)
            | Response::Status(_)
            | Response::KeyspaceCreated { .. }
            | Response::KeyspaceAltered { .. }
            | Response::KeyspaceDropped { .. }
            | Response::Keyspaces { .. }
            | Response::KeyspaceLayouts { .. }
            | Response::KeyspaceDefinitions { .. }
            | Response::Group(_)
            | Response::Release(_)
            | Response::Usage(_)
            | Response::Process(_)
            | Response::Facts(_)
            | Response::EventCounts(_)
            | Response::LoginsSet { .. }
            | Response::Rejected(_)
            | Response::Index(_)
            | Response::Erase(_)
            | Response::Import { .. }
            | Response::Ring(_)
            | Response::KeyspaceStates { .. }
            | Response::KeyspaceChanged { .. }
            | Response::Backup(_)
            | Response::Users(_)
            | Response::Load(_)
            | Response::Error(_)
            | Response::Conflict { newest: None }
            | Response::NotKept { .. } => {}
        }
    }

    /// A node that was asked at `asked_at` tells the cluster time; 0: it does not know it.
    pub fn note_time(&self, now: Instant, asked_at: Instant, time_ms: u64) {
        if time_ms == 0 {
            return;
        }
        // It may have been held up before it answered.
        let told_at = asked_at.0.max(now.0.saturating_sub(ANSWER_USUAL));
        self.origin_ms.store(time_ms.saturating_sub(ms(told_at)), Ordering::Relaxed);
        let age = ms(now.0);
        self.origin_slow_ms.store(time_ms.saturating_sub(age - age / SLOWER), Ordering::Relaxed);
    }

    /// A write that was first sent at `asked_at` got this stamp, so the cluster time was no later
    /// then. This keeps the estimate from running ahead of a cluster time that is slow.
    pub(crate) fn note_stamp(&self, asked_at: Instant, stamp: Stamp) {
        let age = ms(asked_at.0);
        let slowest_ms = self.origin_slow_ms.load(Ordering::Relaxed).saturating_sub(age / SLOWER);
        let origin_ms = stamp.time.physical_ms().saturating_sub(age).max(slowest_ms);
        // Most writes change nothing, and should not contend for the value.
        if 0 < origin_ms && origin_ms < self.origin_ms.load(Ordering::Relaxed) {
            self.origin_ms.fetch_min(origin_ms, Ordering::Relaxed);
        }
    }

    /// The estimate of the cluster time, in milliseconds since the Unix epoch.
    pub fn time_ms(&self, now: Instant) -> u64 {
        let observed = HybridTime::from_packed(self.observed()).unwrap_or(HybridTime::ZERO);
        self.origin_ms.load(Ordering::Relaxed).saturating_add(ms(now.0)).max(observed.physical_ms())
    }

    /// Whether a node has told the cluster time.
    pub fn knows_time(&self) -> bool {
        self.origin_ms.load(Ordering::Relaxed) != 0
    }

    /// The cluster time after `wait` from now or from `observed`, whichever is later, or a little
    /// more than that; 0 if it is not known.
    pub(crate) fn time_after(&self, now: Instant, observed: u64, wait: Duration) -> u64 {
        let origin_ms = self.origin_ms.load(Ordering::Relaxed);
        if origin_ms == 0 {
            return 0;
        }
        let now_ms = origin_ms.saturating_add(ms(now.0)).min(HybridTime::PHYSICAL_MS_MAX);
        let observed = HybridTime::from_packed(observed).unwrap_or(HybridTime::ZERO);
        let from = observed.max(HybridTime::new(now_ms, 0));
        from.plus_ms(ms(wait).saturating_add(1)).packed()
    }

    /// How long until the cluster time is `then`; zero if it is not known.
    pub(crate) fn time_until(&self, now: Instant, then: u64) -> Duration {
        match self.time_after(now, 0, Duration::ZERO) {
            0 => Duration::ZERO,
            time => Duration::from_millis(physical_ms(then).saturating_sub(physical_ms(time))),
        }
    }

    /// How long until the cluster time has passed `then` for certain. It may run slower than the
    /// clock here ([`SLOWER`]).
    pub(crate) fn time_until_past(&self, now: Instant, then: u64) -> Duration {
        let origin_ms = self.origin_slow_ms.load(Ordering::Relaxed);
        let to_go_ms = (physical_ms(then) + 1).saturating_sub(origin_ms);
        Duration::from_millis((to_go_ms * SLOWER).div_ceil(SLOWER - 1)).saturating_sub(now.0)
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn physical_ms(packed: u64) -> u64 {
    HybridTime::from_packed(packed).map_or(0, HybridTime::physical_ms)
}
