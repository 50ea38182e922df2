//! What the compaction of a log writes, if the log has many more keys than one pass holds.

use super::archive::{open_small, work_all};
use super::batches::{KEPT, batch, compact, produce, records};
use super::*;

/// Thirty times what a pass holds in these tests.
const KEYS: u64 = 240;
/// Batches of other keys, which push the records under test out of the change log.
const PADDING_BATCHES: u64 = 60;

struct Compacted {
    /// Of each record under test that is left, its offset.
    offsets: Vec<u64>,
    archive_bytes: u64,
    bytes_written: u64,
}

/// Compacts a log that has a record of each of these keys.
fn compact_log_of(keys: impl Iterator<Item = u64>) -> Compacted {
    let disk = SimDisk::new(1);
    let mut storage = open_small(&disk, &KEPT);
    let mut keys: Vec<String> = keys.map(|key| format!("k{key}")).collect();
    let tested = keys.len() as u64;
    keys.extend((0..4 * PADDING_BATCHES).map(|key| format!("padding{key}")));
    for (number, keys) in (0..).zip(keys.chunks(4)) {
        let ms = 1 + u64::try_from(number).unwrap();
        assert_eq!(produce(&mut storage, batch(ms, 4 * number, keys)), ConditionOutcome::Taken);
        work_all(&mut storage, ms);
    }
    work_all(&mut storage, 1 << 20);
    let (archive_bytes, before) = (storage.logs.bytes(), disk.bytes_written());
    compact(&mut storage);
    work_all(&mut storage, 1 << 20);
    let offsets = records(&storage, 0).into_keys().filter(|offset| *offset < tested).collect();
    Compacted { offsets, archive_bytes, bytes_written: disk.bytes_written() - before }
}

#[test]
fn a_log_of_different_keys_is_not_copied() {
    let compacted = compact_log_of(0..KEYS);
    assert_eq!(compacted.offsets, (0..KEYS).collect::<Vec<_>>());
    assert_eq!(compacted.bytes_written, 0, "of {} bytes", compacted.archive_bytes);
}

#[test]
fn a_log_whose_keys_are_replaced_in_another_order_is_copied_about_once() {
    // The keys of each pass replace records in many segments.
    let Compacted { offsets, archive_bytes, bytes_written } =
        compact_log_of((0..KEYS).chain((0..KEYS).map(|key| key * 31 % KEYS)));
    assert_eq!(offsets, (KEYS..2 * KEYS).collect::<Vec<_>>());
    // Copies of a half, a quarter and so on add up to the whole, and each has a header and an index.
    assert!(bytes_written <= 2 * archive_bytes, "{bytes_written} bytes for {archive_bytes}");
}
