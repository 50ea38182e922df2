//! [`OffsetSet`]: a set of offsets of one log, with a little over one bit for each offset near a
//! member.

use std::collections::BTreeMap;
use std::ops::Range;

/// The offsets that one bitmap covers.
const BITMAP_OFFSETS: u64 = 1024;
/// A set is full at this many bitmaps: 67 million offsets, in about 16 MiB.
const BITMAPS_MAX: usize = 1 << 16;

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub(super) struct OffsetSet {
    /// By the first offset that each covers. Empty bitmaps are removed.
    bitmaps: BTreeMap<u64, [u64; 16]>,
}

/// The first offset of an offset's bitmap, the index of its word there, and the mask of its bit.
fn locate(offset: u64) -> (u64, usize, u64) {
    let within = offset % BITMAP_OFFSETS;
    (offset - within, (within / 64) as usize, 1 << (within % 64))
}

impl OffsetSet {
    pub(super) fn is_empty(&self) -> bool {
        self.bitmaps.is_empty()
    }

    /// Whether it takes so much memory that its owner should add no more.
    pub(super) fn is_full(&self) -> bool {
        self.bitmaps.len() >= BITMAPS_MAX
    }

    pub(super) fn contains(&self, offset: u64) -> bool {
        let (first, word, mask) = locate(offset);
        self.bitmaps.get(&first).is_some_and(|bitmap| bitmap[word] & mask != 0)
    }

    pub(super) fn insert(&mut self, offset: u64) {
        let (first, word, mask) = locate(offset);
        self.bitmaps.entry(first).or_default()[word] |= mask;
    }

    pub(super) fn remove(&mut self, offsets: Range<u64>) {
        let (first, ..) = locate(offsets.start);
        let touched: Vec<u64> =
            self.bitmaps.range(first..offsets.end).map(|(first, _)| *first).collect();
        for first in touched {
            let mut bitmap = self.bitmaps.remove(&first).unwrap_or_default();
            for offset in first.max(offsets.start)..(first + BITMAP_OFFSETS).min(offsets.end) {
                let (_, word, mask) = locate(offset);
                bitmap[word] &= !mask;
            }
            if bitmap != [0; 16] {
                self.bitmaps.insert(first, bitmap);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_has_what_was_inserted_and_not_removed() {
        let mut set = OffsetSet::default();
        for offset in [0, 63, 64, 1023, 1024, 2500, 5000, 5001] {
            set.insert(offset);
        }
        set.remove(64..5001);
        let members: Vec<u64> = (0..6000).filter(|offset| set.contains(*offset)).collect();
        assert_eq!(members, [0, 63, 5001]);
        set.remove(0..5002);
        assert!(set.is_empty());
    }
}
