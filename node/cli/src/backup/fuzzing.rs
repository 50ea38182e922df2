//! Fuzz target: a block of a backup behind a valid checksum, and the batches in it.

use starling_storage::fuzzing::seal_batch;
use starling_wire::{LogEvent, Row};
use xxhash_rust::xxh3::xxh3_64;

use super::batches;
use super::block::{Builder, decode};
use super::manifest::{Block, Hex};

/// The number of events (1 byte), their size (2), and the compressed block. After a size of 0, the
/// events are not compressed yet, which lets the fuzzer change their fields. Returns whether the
/// block is valid.
pub fn backup_block(data: &[u8]) -> bool {
    let [events, low, high, rest @ ..] = data else { return false };
    let (size, stored) = match u16::from_le_bytes([*low, *high]) {
        0 => (rest.len().try_into().expect("inputs are small"), lz4_flex::block::compress(rest)),
        size => (size.into(), rest.to_vec()),
    };
    let checksum = Hex(xxh3_64(&stored));
    let block = Block { size, checksum, events: (*events).into(), ..Block::default() };
    let Ok(events) = decode(&block, &stored) else { return false };
    let mut builder = Builder::default();
    for (row, marks) in &events {
        builder.push(&row.key, &row.version, *marks, None);
    }
    if let Some((block, stored)) = builder.take() {
        assert_eq!(decode(&block, &stored).as_ref(), Ok(&events));
    }
    for (mut row, marks) in events.into_iter().filter(|(row, _)| batches::is_batch(&row.version)) {
        row.version.payload = seal_batch(&row.version.payload).into();
        batches::versions(7, row.clone()).for_each(drop);
        let Row { key, version } = row;
        let _ = batches::rest(LogEvent { offset: 0, key, version, marks: marks.into() }, 1);
    }
    true
}
