//! [`Partition`] and [`Partitions`]: the fixed division of the ring. Other crates map keys to
//! partitions.
//!
//! Invariants:
//!
//! - The number of partitions is a power of two, set when the cluster is created, and never
//!   changes.

use std::fmt;

/// The largest number of partitions of a cluster.
pub const PARTITIONS_MAX: u32 = 1 << 16;

const _: () = assert!(PARTITIONS_MAX.is_power_of_two());

/// A part of the ring: the unit of placement, transfer and digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Partition(pub u32);

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The number is not a power of two, zero, or over [`PARTITIONS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} partitions: the number must be a power of two from 1 to {PARTITIONS_MAX}")]
pub struct PartitionsError(pub u32);

/// The cluster's number of partitions: a power of two from 1 to [`PARTITIONS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Partitions(u32);

impl Default for Partitions {
    /// 1024: at three replicas, each of 200 nodes still holds about 15 of them.
    fn default() -> Self {
        Self(1024)
    }
}

impl Partitions {
    /// Creates `count` partitions.
    ///
    /// # Errors
    /// [`PartitionsError`] if `count` is not a power of two from 1 to [`PARTITIONS_MAX`].
    pub const fn new(count: u32) -> Result<Self, PartitionsError> {
        if count.is_power_of_two() && count <= PARTITIONS_MAX {
            Ok(Self(count))
        } else {
            Err(PartitionsError(count))
        }
    }

    /// Number of partitions.
    pub const fn count(self) -> u32 {
        self.0
    }

    /// Every partition, in order.
    pub fn all(self) -> impl ExactSizeIterator<Item = Partition> + DoubleEndedIterator {
        (0..self.0).map(Partition)
    }

    /// Whether this partition exists.
    pub const fn contains(self, partition: Partition) -> bool {
        partition.0 < self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_powers_of_two_within_the_bound() {
        for count in [1, 2, 1024, PARTITIONS_MAX] {
            assert_eq!(Partitions::new(count).map(Partitions::count), Ok(count));
        }
        for count in [0, 3, 1000, PARTITIONS_MAX + 1, PARTITIONS_MAX * 2, u32::MAX] {
            assert_eq!(Partitions::new(count), Err(PartitionsError(count)));
        }
        assert_eq!(
            PartitionsError(3).to_string(),
            "3 partitions: the number must be a power of two from 1 to 65536"
        );
    }
}
