//! [`Limit`]: the latest time at which a client's attempt may still change something.
//!
//! A client that gives up on an attempt orders its next attempt after the limit of the abandoned
//! one (`docs/internals/retries.md`). Writes of keys enforce the limit through their stamps. This
//! type does the same for erasures, keyspaces, the ring and consumer groups.

use starling_clock::{HybridTime, Stamp};
use starling_wire::Header;

use crate::base::error::Refusal;
use crate::runtime::kernel::Kernel;

/// See the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit(pub(crate) HybridTime);

impl Limit {
    /// For callers that set no limit, and for the node's own changes.
    pub(crate) const NONE: Self = Self(HybridTime::MAX);

    /// Returns the limit of a request that has just arrived. Also moves this node's clock past the
    /// limits of the client's abandoned attempts, so that those are too late from now on.
    pub(crate) fn admit(kernel: &mut Kernel, header: &Header) -> Result<Self, Refusal> {
        if header.until == 0 {
            return Ok(Self::NONE);
        }
        let times =
            HybridTime::from_packed(header.observed).zip(HybridTime::from_packed(header.until));
        let (observed, until) =
            times.ok_or(Refusal::Malformed("a time is beyond the end of time"))?;
        kernel.take_stamp(Stamp::new(observed, kernel.node())).map_err(|_| Refusal::NoStamp)?;
        Self(until).check(kernel)?;
        Ok(Self(until))
    }

    /// Whether a change may be ordered at this time.
    pub(crate) fn allows(self, time: HybridTime) -> bool {
        self == Self::NONE || time < self.0
    }

    /// Refuses a change that would take effect now, if the limit has passed.
    pub(crate) fn check(self, kernel: &Kernel) -> Result<(), Refusal> {
        let cluster_time = HybridTime::new(kernel.time.known_ms(kernel.now), 0);
        let now = cluster_time.max(kernel.time.clock.last());
        if self.allows(now) { Ok(()) } else { Err(Refusal::TooLate) }
    }
}
