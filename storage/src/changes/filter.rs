//! [`IndexFilter`]: a Bloom filter of the hashes in a segment's index. It exists only in memory.
//!
//! A search for a request asks the filters of dozens of segments, and waits for memory at each. So
//! all bits of a hash are in one cache line (a *blocked* filter; Putze, Sanders and Singler, 2007).

use xxhash_rust::xxh3::xxh3_64;

/// Bits for each entry, for about 0.1 % of false positives. Those of all segments add up, and each may
/// wait for the disk.
const BITS_PER_ENTRY: usize = 16;
/// The size of the largest filter. It has 10 bits for each entry of the largest index.
const BYTES_MAX: usize = 640 << 10;
/// The words of a block. A hash sets one bit in each.
const WORDS: usize = 8;

/// One cache line.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Block([u64; WORDS]);

/// See the module documentation.
pub(crate) struct IndexFilter {
    blocks: Box<[Block]>,
}

impl IndexFilter {
    /// The filter of these hashes. Only their upper halves count, which are all that an index stores.
    pub(super) fn build(hashes: &[u64]) -> Self {
        let bytes = (hashes.len() * BITS_PER_ENTRY / 8).clamp(1, BYTES_MAX);
        let count = bytes.div_ceil(size_of::<Block>());
        let mut filter = Self { blocks: vec![Block::default(); count].into() };
        for &hash in hashes {
            let (block, bits) = filter.place(hash >> 32);
            for (word, bit) in filter.blocks[block].0.iter_mut().zip(bits) {
                *word |= bit;
            }
        }
        filter
    }

    /// Whether the index may have this hash.
    pub(crate) fn may_contain(&self, hash: u64) -> bool {
        let (block, bits) = self.place(hash >> 32);
        self.blocks[block].0.iter().zip(bits).fold(0, |unset, (word, bit)| unset | (bit & !word))
            == 0
    }

    pub(crate) fn bytes(&self) -> u64 {
        size_of_val(&*self.blocks) as u64
    }

    /// The block of the upper half of a hash, and its bit in each word.
    fn place(&self, half: u64) -> (usize, [u64; WORDS]) {
        let block =
            usize::try_from((half * self.blocks.len() as u64) >> 32).expect("below a length");
        let spread = xxh3_64(&half.to_le_bytes()).to_le_bytes();
        (block, spread.map(|byte| 1 << (byte % 64)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_finds_every_entry_and_about_one_in_a_thousand_of_the_others() {
        let hash = |number: u64| xxh3_64(&number.to_be_bytes());
        let hashes: Vec<u64> = (0..50_000).map(hash).collect();
        let filter = IndexFilter::build(&hashes);
        assert!((0..50_000).all(|number| filter.may_contain(hash(number))));
        let wrong = (50_000..150_000).filter(|number| filter.may_contain(hash(*number))).count();
        assert!(wrong < 150, "{wrong} of 100,000");
        assert!(!IndexFilter::build(&[]).may_contain(hash(0)));
    }
}
