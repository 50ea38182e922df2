//! The identifiers of leases and attempts, and the stored form of a lease.
//!
//! A *lease* reserves a job for one worker for a limited time. *Cluster time* is the time that the
//! nodes share, of which each node has its own estimate.

use starling_wire::codec::bincode::{BorrowDecode, Encode};

use crate::clock::instant::{Instant, Times};

/// A lease that is read from the stored state gets at least this many more milliseconds, unless its
/// full length is shorter. Its worker may have been unable to reach a node to extend it.
const GRACE_MS: u64 = 1000;

/// Distinguishes the leases of one job. A single attempt has several leases if the job is released,
/// or if a node crashes and its successor hands the job out again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct LeaseId(pub(crate) u16);

impl LeaseId {
    /// The id of every lease in data formats before 6, which do not distinguish leases.
    pub(crate) const UNNAMED: Self = Self(0);

    pub(crate) fn next(self) -> Self {
        Self(self.0.wrapping_add(1).max(1))
    }
}

/// Identifies one attempt at a job. The worker gets these fields in the job's receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) offset: u64,
    /// The number of the attempt, starting at 1.
    pub(crate) number: u32,
    pub(crate) lease: LeaseId,
}

/// A lease in the stored state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct StoredLease {
    pub(crate) id: LeaseId,
    /// When the lease expires, in cluster time.
    pub(crate) until_ms: u64,
    /// The full length of the lease. A node whose cluster time lags lets the lease run no longer
    /// than this.
    pub(crate) length_ms: u64,
}

impl StoredLease {
    /// When the lease expires, by this node's monotonic clock.
    pub(crate) fn end(&self, now: Times) -> Instant {
        let left_ms = self.until_ms.saturating_sub(now.cluster_ms).max(GRACE_MS);
        now.mono.plus_ms(left_ms.min(self.length_ms))
    }
}
