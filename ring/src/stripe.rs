//! Stripes: sets of partitions that are evenly spaced on the ring, as those of a keyspace are.
//!
//! A partition's *position* is its number with the bits reversed. In the order of positions, every
//! stripe is a contiguous range, and its two halves are stripes too.

use crate::{Partition, Partitions};

/// The number of partitions of a keyspace with default settings.
pub const STRIPE: u32 = 16;

/// The partition at a position.
pub(crate) fn partition_at(partitions: Partitions, position: u32) -> Partition {
    let unused_bits = u32::BITS - partitions.count().ilog2();
    Partition(position.reverse_bits().checked_shr(unused_bits).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stripe_is_a_range_of_positions() {
        let at = |count, position| partition_at(Partitions::new(count).unwrap(), position).0;
        assert_eq!([0, 1, 2, 3, 4, 5, 6, 7].map(|it| at(8, it)), [0, 4, 2, 6, 1, 5, 3, 7]);
        assert_eq!(at(1, 0), 0);
    }
}
