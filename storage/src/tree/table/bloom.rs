//! The Bloom filter of a table's section (Bloom, 1970; double hashing after Kirsch and
//! Mitzenmacher, 2006).
//!
//! Invariants:
//!
//! - No false negatives: an added key is always found.
//! - At 10 bits per key about 1 % of absent keys are found (`false_positives_are_about_one_percent`
//!   measures it).
//! - The hash is xxh3-64 and part of the format: it never changes within a format version.
//!
//! The filter holds keys, not versions: all versions of a key are one entry.

use xxhash_rust::xxh3::xxh3_64;

use crate::tree::internal_key;
use crate::tree::memtable::prefetch;

/// Bits set for each key, whatever the size of the filter: optimal for 10 bits per key (x ln 2,
/// rounded).
pub(crate) const PROBES: u32 = 7;

/// The hash of a key, computed from its internal key without the stamp.
pub(crate) fn key_hash(prefix: &[u8]) -> u64 {
    xxh3_64(internal_key::filter_part(prefix))
}

/// A filter as stored on disk: only its bits.
#[derive(Clone, Debug)]
pub(crate) struct Bloom {
    bits: Box<[u8]>,
}

impl Bloom {
    /// Builds the filter for these hashes, with `bits_per_key` bits each.
    pub(crate) fn build(hashes: &[u64], bits_per_key: usize) -> Self {
        let mut filter = Self::with_room(hashes.len(), bits_per_key);
        for &hash in hashes {
            filter.add(hash);
        }
        filter
    }

    /// A filter to which `keys` hashes can be added, with `bits_per_key` bits each.
    pub(crate) fn with_room(keys: usize, bits_per_key: usize) -> Self {
        Self { bits: vec![0_u8; (keys * bits_per_key).div_ceil(8)].into() }
    }

    #[inline]
    pub(crate) fn add(&mut self, hash: u64) {
        let count = self.bits.len() as u64 * 8;
        if count > 0 {
            for bit in probes(hash, count) {
                self.bits[bit / 8] |= 1 << (bit % 8);
            }
        }
    }

    /// The reverse of [`Self::bytes`]. Any bytes are a valid filter; an empty one excludes nothing.
    pub(crate) fn from_bytes(bits: &[u8]) -> Self {
        Self { bits: bits.into() }
    }

    /// The bytes to store.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bits
    }

    /// Prefetches what [`Self::may_contain`] reads for this hash.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64) {
        let bits = probes(hash, self.bits.len() as u64 * 8);
        bits.filter_map(|bit| self.bits.get(bit / 8)).for_each(prefetch);
    }

    /// Whether the key with this hash may have been added.
    #[inline]
    pub(crate) fn may_contain(&self, hash: u64) -> bool {
        let bits = &self.bits[..];
        let count = bits.len() as u64 * 8;
        if count == 0 {
            return true;
        }
        // Always tests all bits: this waits for memory once instead of twice on average, and has a
        // single, predictable branch.
        let all = probes(hash, count).fold(u8::MAX, |all, bit| all & bits[bit / 8] >> (bit % 8));
        all & 1 != 0
    }
}

/// The bits of a key in a filter of `count` bits. The high half of the product maps a hash evenly
/// onto the range.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the high half of the product is below `count`, a size in memory"
)]
fn probes(hash: u64, count: u64) -> impl Iterator<Item = usize> {
    let delta = hash.rotate_left(32) | 1;
    (0..u64::from(PROBES)).map(move |probe| {
        let hash = hash.wrapping_add(delta.wrapping_mul(probe));
        ((u128::from(hash) * u128::from(count)) >> 64) as usize
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_event::KeyspaceId;

    fn hashes(keyspace: u64, count: u32) -> Vec<u64> {
        let prefix =
            |n: u32| internal_key::prefix(n % 7, KeyspaceId(keyspace), format!("k{n}").as_bytes());
        (0..count).map(|n| key_hash(&prefix(n))).collect()
    }

    #[test]
    fn no_key_is_missed() {
        for count in [1, 2, 7, 100, 10_000] {
            let hashes = hashes(1, count);
            let bloom = Bloom::from_bytes(Bloom::build(&hashes, 10).bytes());
            assert!(hashes.iter().all(|&hash| bloom.may_contain(hash)), "{count} keys");
        }
    }

    #[test]
    fn false_positives_are_about_one_percent() {
        let bloom = Bloom::build(&hashes(1, 100_000), 10);
        let absent = hashes(2, 100_000);
        let found = absent.iter().filter(|&&hash| bloom.may_contain(hash)).count();
        assert!((500..1_300).contains(&found), "{found} of 100,000");
    }

    #[test]
    fn no_bits_rule_nothing_out() {
        assert!(Bloom::build(&hashes(1, 3), 0).may_contain(7));
        assert!(Bloom::build(&[], 10).may_contain(7));
    }
}
