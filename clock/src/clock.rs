//! The hybrid logical clock of one node (Kulkarni, Demirbas et al., "Logical Physical Clocks",
//! 2014).
//!
//! Invariants:
//!
//! - Every stamp is greater than all earlier ones of this clock, across restarts too, whatever the
//!   wall clock does.
//! - Every stamp is greater than all stamps observed since the start. Observations are not
//!   persisted and may be above the durable bound: a caller that keeps events across a restart must
//!   observe the greatest one again.
//! - A remote stamp further ahead of the present time than the skew bound is refused and changes
//!   nothing.
//! - No stamp at or above the durable bound is ever issued: a restart at the bound is above all of
//!   them (the same idea as `CockroachDB`'s `server.clock.persist_upper_bound_interval`).
//!
//! The send and receive rules are implemented here: the crate `hybrid-logical-clock` provides
//! (physical, logical), but its `update()` can go backwards (see `tests/clock/crate_update.rs`).
//!
//! The caller supplies the present time: in a cluster that of [`ClusterTime`](crate::ClusterTime),
//! not the wall clock.
//!
//! Protocol of the bound: when [`Clock::tick`] returns [`BoundNotDurable`], or
//! [`Clock::poll_bound`] returns `Some`, the caller makes [`Clock::wanted_bound`] durable and then
//! calls [`Clock::handle_bound_durable`].

use hybrid_logical_clock::HybridLogicalClock;

use crate::{HybridTime, NodeId, Stamp};

/// Settings of a clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockConfig {
    /// A remote stamp further ahead of the cluster time than this is refused, in milliseconds.
    /// Larger values tolerate slower networks between nodes, and more restarts in quick succession.
    pub skew_ms_max: u64,
    /// How far ahead of the stamps the durable bound is set, in milliseconds: after a restart
    /// stamps start at most this far ahead of the earlier ones. Must not exceed `skew_ms_max`, or
    /// peers refuse a restarted node. Restarts in quicker succession add up until the time has
    /// caught up: see [`Clock::ahead_ms`].
    pub bound_window_ms: u64,
}

impl Default for ClockConfig {
    fn default() -> Self {
        Self { skew_ms_max: 500, bound_window_ms: 250 }
    }
}

/// A remote stamp was too far ahead of the present time. The clock is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{ahead_ms} ms ahead of the cluster's time, over the bound of {limit_ms} ms")]
pub struct SkewError {
    /// How far ahead, in milliseconds.
    pub ahead_ms: u64,
    /// [`ClockConfig::skew_ms_max`].
    pub limit_ms: u64,
}

/// The next stamp would reach the durable bound. The clock is unchanged: make `wanted` durable
/// first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the clock bound {wanted} is not durable yet")]
pub struct BoundNotDurable {
    /// The bound to make durable.
    pub wanted: HybridTime,
}

/// The clock of one node. It never reads the time: the caller passes `now_ms`, milliseconds since
/// the Unix epoch.
#[derive(Clone, Debug)]
pub struct Clock {
    node: NodeId,
    config: ClockConfig,
    /// The greatest time issued or observed.
    last: HybridLogicalClock,
    /// Stamps stay below this bound, which is on disk.
    bound: HybridTime,
}

impl Clock {
    /// A clock that starts at `durable_bound`, the last bound that this node made durable, or
    /// [`HybridTime::ZERO`] for a new node.
    ///
    /// # Panics
    /// If the bound window is zero or above the skew bound.
    pub fn new(node: NodeId, config: ClockConfig, durable_bound: HybridTime) -> Self {
        assert!(config.bound_window_ms > 0);
        assert!(config.bound_window_ms <= config.skew_ms_max);
        Self { node, config, last: durable_bound.into(), bound: durable_bound }
    }

    /// The node that issues the stamps.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The greatest time issued or observed.
    pub fn last(&self) -> HybridTime {
        self.last.into()
    }

    /// No stamp at or above this has been issued.
    pub fn durable_bound(&self) -> HybridTime {
        self.bound
    }

    /// The clock's settings.
    pub fn config(&self) -> ClockConfig {
        self.config
    }

    /// Issues a stamp for a local event: the send rule of the paper.
    ///
    /// # Errors
    /// [`BoundNotDurable`] if the stamp would reach the durable bound. The clock is unchanged.
    pub fn tick(&mut self, now_ms: u64) -> Result<Stamp, BoundNotDurable> {
        let next = self.next(now_ms);
        if next >= self.bound {
            return Err(BoundNotDurable { wanted: self.wanted_bound(now_ms) });
        }
        assert!(self.last() < next);
        self.last = next.into();
        self.invariants();
        Ok(Stamp::new(next, self.node))
    }

    /// Observes a remote stamp: the receive rule of the paper, without the tick for the receipt
    /// itself, which is not an event here.
    ///
    /// # Errors
    /// [`SkewError`] if `remote` is too far ahead of `now_ms`. The clock is unchanged.
    pub fn observe(&mut self, remote: HybridTime, now_ms: u64) -> Result<(), SkewError> {
        let limit_ms = self.config.skew_ms_max;
        let ahead_ms = remote.physical_ms().saturating_sub(now_ms);
        if ahead_ms > limit_ms {
            return Err(SkewError { ahead_ms, limit_ms });
        }
        self.last = self.last().max(remote).into();
        self.invariants();
        Ok(())
    }

    /// Issues only stamps above `time` from now on, however far ahead that is: this node may have
    /// issued or seen stamps up to it before.
    pub fn start_above(&mut self, time: HybridTime) {
        self.last = self.last().max(time).into();
        self.invariants();
    }

    /// The bound to make durable now, or `None` while at least half of the window is left.
    pub fn poll_bound(&self, now_ms: u64) -> Option<HybridTime> {
        let half = self.next(now_ms).plus_ms(self.config.bound_window_ms / 2);
        (half >= self.bound).then(|| self.wanted_bound(now_ms))
    }

    /// How far the next stamp would be ahead of the present time, in milliseconds.
    pub fn ahead_ms(&self, now_ms: u64) -> u64 {
        self.next(now_ms).physical_ms().saturating_sub(now_ms)
    }

    /// The bound that allows a whole window of stamps from `now_ms` on.
    pub fn wanted_bound(&self, now_ms: u64) -> HybridTime {
        self.next(now_ms).plus_ms(self.config.bound_window_ms)
    }

    /// Records that `bound` is on disk. A lower one than the current bound changes nothing.
    pub fn handle_bound_durable(&mut self, bound: HybridTime) {
        self.bound = self.bound.max(bound);
    }

    fn next(&self, now_ms: u64) -> HybridTime {
        let now = HybridTime::new(now_ms.min(HybridTime::PHYSICAL_MS_MAX), 0);
        now.max(self.last().successor())
    }

    fn invariants(&self) {
        assert!(u16::try_from(self.last.logical).is_ok(), "the carry keeps the counter in 16 bits");
    }
}
