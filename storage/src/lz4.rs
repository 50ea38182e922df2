//! LZ4 blocks (`lz4_Block_format.md` of lz4).
//!
//! Invariants:
//!
//! - The same input gives the same bytes.
//! - Untrusted input is safe to decode: nothing is written outside the given buffer.
//!
//! Each thread reuses its compression table: allocating one costs as much as compressing a commit
//! of one event.

use std::cell::RefCell;

use lz4_flex::block::{
    CompressTable, compress_into, compress_into_with_table, decompress_into,
    get_maximum_output_size,
};

use crate::buffer;

/// Inputs of this size and larger need the large table.
const SMALL_SIZE_MAX: usize = u16::MAX as usize;

/// Larger inputs are sampled first: many are batches or values that a client has compressed.
const SAMPLED_FROM: usize = 64 << 10;
const SAMPLE_SIZE_MIN: usize = 2 << 10;

thread_local! {
    static TABLE: RefCell<CompressTable> = RefCell::new(CompressTable::small());
}

/// Appends the block of `input` if that saves at least an eighth; returns whether it did.
pub(crate) fn compress_if_smaller(input: &[u8], out: &mut Vec<u8>) -> bool {
    let start = out.len();
    let mut saves = |bytes: &[u8], fraction: usize| {
        out.truncate(start);
        compress(bytes, out);
        out.len() - start + bytes.len() / fraction <= bytes.len()
    };
    // A sample has fewer earlier bytes to refer to, so it needs to save less.
    let is_promising = input.len() < SAMPLED_FROM || samples(input).any(|it| saves(it, 12));
    let is_smaller = is_promising && saves(input, 8);
    if !is_smaller {
        out.truncate(start);
    }
    is_smaller
}

/// A piece from the middle of each quarter.
fn samples(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let size = (input.len() / 64).max(SAMPLE_SIZE_MIN);
    input.chunks_exact(input.len() / 4).map(move |it| &it[(it.len() - size) / 2..][..size])
}

/// Compresses `input` and appends the block to `out`.
fn compress(input: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    buffer::resize(out, start + get_maximum_output_size(input.len()));
    let room = &mut out[start..];
    let size = if input.len() < SMALL_SIZE_MAX {
        TABLE.with_borrow_mut(|table| compress_into_with_table(input, room, table))
    } else {
        compress_into(input, room)
    };
    out.truncate(start + size.expect("there is room for the worst case"));
}

/// Decompresses `block` into `contents`; returns whether it filled it exactly.
pub(crate) fn decompress(block: &[u8], contents: &mut [u8]) -> bool {
    decompress_into(block, contents).is_ok_and(|size| size == contents.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn what_was_compressed_comes_back_and_no_other_length(
            part in prop::collection::vec(any::<u8>(), 0..300),
            times in 1..500_usize,
        ) {
            let input = part.repeat(times);
            let mut out = vec![7];
            compress(&input, &mut out);
            prop_assert_eq!(&out[1..], &lz4_flex::block::compress(&input), "a table used before changes nothing");
            let mut contents = vec![0; input.len()];
            prop_assert!(decompress(&out[1..], &mut contents));
            prop_assert_eq!(&contents, &input);
            prop_assert!(!decompress(&out[1..], &mut vec![0; input.len() + 1]));
        }
    }

    #[test]
    fn only_samples_of_noise_are_compressed() {
        let hash = |number: u32| xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes()).to_le_bytes();
        let mut input: Vec<u8> = (0..1 << 17).flat_map(hash).collect();
        let mut out = vec![7];
        assert!(!compress_if_smaller(&input, &mut out));
        assert!(out == [7] && out.capacity() < input.len() / 16);
        input[3 << 18..].fill(0);
        assert!(compress_if_smaller(&input, &mut out));
        let mut contents = vec![0; input.len()];
        assert!(decompress(&out[1..], &mut contents) && contents == input);
    }
}
