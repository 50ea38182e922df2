//! The names of leases and attempts, and a lease as it is stored.

use starling_wire::codec::bincode::{BorrowDecode, Encode};

use crate::clock::instant::{Instant, Times};

/// A lease that is read from the stored state lasts at least this many milliseconds, because its
/// worker may have had no node at which to extend it.
const GRACE_MS: u64 = 1000;

/// Tells the leases of one job apart. One attempt has several if the job is released, or if a node
/// crashes and its successor hands the job out again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct LeaseId(pub(crate) u16);

impl LeaseId {
    /// The id of all leases before data format 6.
    pub(crate) const UNNAMED: Self = Self(0);

    pub(crate) fn next(self) -> Self {
        Self(self.0.wrapping_add(1).max(1))
    }
}

/// An attempt at a job, as a receipt names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) offset: u64,
    /// From 1.
    pub(crate) number: u32,
    pub(crate) lease: LeaseId,
}

/// A lease in the stored state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(crate) struct StoredLease {
    pub(crate) id: LeaseId,
    /// When it ends, in cluster time.
    pub(crate) until_ms: u64,
    /// Its length, which bounds it at a node whose cluster time is behind.
    pub(crate) length_ms: u64,
}

impl StoredLease {
    /// When it ends by this node's monotonic clock.
    pub(crate) fn end(&self, now: Times) -> Instant {
        let left_ms = self.until_ms.saturating_sub(now.cluster_ms).max(GRACE_MS);
        now.mono.plus_ms(left_ms.min(self.length_ms))
    }
}
