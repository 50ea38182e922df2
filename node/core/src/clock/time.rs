//! [`Timekeeper`]: the time as this node knows it, and the stamps that it accepts.
//!
//! Invariants (G5):
//!
//! - Stamps are evaluated by the cluster time ([`ClusterTime`]), never by this node's wall clock.
//! - A stamp that is ahead of the cluster time by more than the skew bound is refused. The clock
//!   moves past every accepted stamp.
//! - Retention goes by the *age clock*, which counts only the time that the cluster ran.
//!
//! [`super::stamps`] gives stamps, sends the time to the others, and stores the clock's bound.

use bytes::Bytes;
use starling_clock::{AgeClock, Clock, ClockConfig, ClusterTime, HybridTime, Stamp, TimeReport};
use starling_event::Reader;
use starling_mutation::{self as mutation, Mutation};

use crate::base::error::StartError;
use crate::clock::instant::Now;
use crate::local::storage::{META_CLOCK, META_JUMPED};
use crate::peer::WriteOutcome;

/// What an earlier run stored under [`META_CLOCK`].
#[derive(Clone, Debug, Default)]
pub(crate) struct KeptClock {
    /// No stamp at or above it was given.
    pub(crate) bound: HybridTime,
    pub(crate) ages: AgeClock,
}

impl KeptClock {
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = self.bound.packed().to_le_bytes().to_vec();
        bytes.extend_from_slice(&self.ages.to_bytes());
        bytes.into()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut from = Reader(bytes);
        let bound = HybridTime::from_packed(from.u64().ok()?)?;
        Some(Self { bound, ages: AgeClock::from_bytes(from.0)? })
    }

    pub(crate) fn from_metas(metas: &[(String, Bytes)]) -> Result<Self, StartError> {
        let Some((name, value)) = metas.iter().find(|(name, _)| name == META_CLOCK) else {
            return Ok(Self::default());
        };
        let bad = || StartError::BadMeta { name: name.clone() };
        let mut kept = Self::from_bytes(value).ok_or_else(bad)?;
        if mutation::is(Mutation::ForgetRestartBound) {
            kept.bound = HybridTime::ZERO;
        }
        Ok(kept)
    }
}

/// What an earlier run stored under [`META_JUMPED`].
pub(crate) fn kept_jumped_ms(metas: &[(String, Bytes)]) -> u64 {
    let value = metas.iter().find(|(name, _)| name == META_JUMPED);
    value.and_then(|(_, value)| Reader(value).u64().ok()).unwrap_or(0)
}

/// A time that the cluster had reached when a clock got this bound, or accepted this stamp.
pub(crate) fn reached(config: ClockConfig, stamped: HybridTime) -> HybridTime {
    let ahead_ms = config.skew_ms_max + config.bound_window_ms;
    HybridTime::new(stamped.physical_ms().saturating_sub(ahead_ms), 0)
}

/// This node's hybrid clock, and its estimate of the cluster time.
#[derive(Debug)]
pub(crate) struct Timekeeper {
    pub(crate) clock: Clock,
    pub(crate) cluster: ClusterTime,
}

impl Timekeeper {
    /// The cluster time in milliseconds since the Unix epoch; 0 if unknown.
    pub(crate) fn known_ms(&self, now: Now) -> u64 {
        self.cluster.known_ms(now.mono.0)
    }

    /// The time that ages are measured by; 0 if unknown, and then nothing is old.
    pub(crate) fn age_ms(&self, now: Now) -> u64 {
        if mutation::is(Mutation::AgeByWallClock) {
            return now.wall_ms;
        }
        self.cluster.ages().now_ms()
    }

    /// The time by which values expire.
    pub(crate) fn ttl_ms(&self, now: Now) -> u64 {
        self.cluster.ttl_ms(now.mono.0)
    }

    /// That time at a stamp, unless the cluster time has jumped since.
    pub(crate) fn ttl_at(&self, stamp: Stamp) -> u64 {
        stamp.time.physical_ms().saturating_sub(self.cluster.jumped_ms())
    }

    /// The times that this node sends to the others.
    pub(crate) fn told(&self, now: Now) -> TimeReport {
        self.cluster.told(now.mono.0, now.wall_ms)
    }

    /// Accepts the stamp of an event that is to enter this node's replica or its hints, or returns
    /// why not.
    pub(crate) fn take(&mut self, now: Now, stamp: Stamp) -> Result<(), WriteOutcome> {
        if mutation::is(Mutation::SkewedCopyStays) && stamp.node == self.clock.node() {
            return Ok(());
        }
        let admitted = self.clock.observe(stamp.time, self.known_ms(now));
        // A node that may be behind, as after a start, can accept the stamp later.
        let is_behind = !self.cluster.is_confirmed() || self.may_reach(now, stamp.time);
        let refused = if is_behind { WriteOutcome::Overloaded } else { WriteOutcome::Skewed };
        admitted.map_err(|_| refused)
    }

    /// Whether the cluster time may be about to jump to `time`: this node's wall clock is there
    /// already. The others may have learned of the jump sooner.
    pub(crate) fn may_reach(&self, now: Now, time: HybridTime) -> bool {
        time.physical_ms() <= now.wall_ms.saturating_add(self.skew_ms_max())
    }

    /// The latest acceptable stamp of a register. A node that does not know the time yet uses its
    /// wall clock.
    pub(crate) fn register_time_max(&self, now: Now) -> HybridTime {
        let now_ms = match self.cluster.now_ms(now.mono.0) {
            Some(now_ms) => now_ms,
            None => self.known_ms(now).max(now.wall_ms),
        };
        let latest_ms = now_ms.saturating_add(self.skew_ms_max());
        HybridTime::new(latest_ms.min(HybridTime::PHYSICAL_MS_MAX), u16::MAX)
    }

    /// The skew bound.
    pub(crate) fn skew_ms_max(&self) -> u64 {
        self.clock.config().skew_ms_max
    }
}
