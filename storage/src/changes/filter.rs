//! [`IndexFilter`]: a Bloom filter of the hashes in a segment's index. It exists only in memory.
//!
//! A search for a request asks the filters of dozens of segments, and waits for memory at each. So
//! all bits of a hash are in one cache line (a *blocked* filter; Putze, Sanders and Singler, 2007).

use xxhash_rust::xxh3::xxh3_64;

/// Bits for each entry, for about 1 % of needless searches.
const BITS_PER_ENTRY: usize = 10;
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
    /// The filter of these upper halves of hashes, which are all that an index stores.
    pub(super) fn build(halves: &[u64]) -> Self {
        let count = (halves.len() * BITS_PER_ENTRY).div_ceil(8 * size_of::<Block>()).max(1);
        let mut filter = Self { blocks: vec![Block::default(); count].into() };
        for &half in halves {
            let (block, bits) = filter.place(half);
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
    fn it_finds_every_entry_and_about_one_percent_of_the_others() {
        let hash = |number: u64| xxh3_64(&number.to_be_bytes());
        let halves: Vec<u64> = (0..50_000).map(|number| hash(number) >> 32).collect();
        let filter = IndexFilter::build(&halves);
        assert!((0..50_000).all(|number| filter.may_contain(hash(number))));
        let wrong = (50_000..150_000).filter(|number| filter.may_contain(hash(*number))).count();
        assert!(wrong < 1300, "{wrong} of 100,000");
        assert!(!IndexFilter::build(&[]).may_contain(hash(0)));
    }
}
