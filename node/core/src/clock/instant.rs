//! Time as the core gets it from its caller.

/// Monotonic time in microseconds, from an origin that the driver chooses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(pub u64);

impl Instant {
    /// `ms` milliseconds later.
    #[must_use]
    pub fn plus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms.saturating_mul(1000)))
    }

    /// Milliseconds since `earlier`; 0 if that is later.
    pub fn since_ms(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0) / 1000
    }
}

/// Both clocks, read once for each batch of inputs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, for deadlines. Never goes back.
    pub mono: Instant,
    /// Wall clock, in milliseconds since the Unix epoch: what this node tells the others. May jump
    /// anywhere.
    pub wall_ms: u64,
}

/// The time, for machines that evaluate events by their stamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// Monotonic time, for deadlines.
    pub mono: Instant,
    /// The cluster time in milliseconds since the Unix epoch.
    pub cluster_ms: u64,
    /// The time that ages are measured by.
    pub age_ms: u64,
}

/// The earlier of two timers.
#[inline]
pub(crate) fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}
