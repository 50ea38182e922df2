//! Counting the events of a log, and what is known of the offsets that retention has removed.

use std::ops::Range;

use starling_event::lock_key;

use super::archive::{HOUR_MS, open_small, small, work_all};
use super::batches::{KEPT, compact, fill, records};
use super::*;
use crate::{Audience, Counting, CrashMode, EventCount, LogRetention, RemovedTail};

fn open_for_an_hour(disk: &SimDisk) -> Storage {
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let mut storage = Storage::open(Arc::new(disk.clone()), small(), identity).unwrap();
    let retention = LogRetention { age_ms: Some(HOUR_MS), bytes: None };
    storage.set_log_retentions([(LOG.keyspace, retention.into())].into());
    storage.allow_storing_removed_tails();
    storage
}

/// Adds an offset for each letter, from the millisecond `ms` on: a lock for `-`, a hidden repeat of
/// the previous write for `=`, and otherwise a put.
fn write(storage: &mut Storage, ms: u64, letters: &str) {
    join(storage, 1);
    let mut previous = event("k", ms);
    for (ms, letter) in (ms..).zip(letters.chars()) {
        previous = match letter {
            '-' => Event { key: lock_key(b"k").unwrap(), ..event("k", ms) },
            '=' => Event { stamp: stamp(ms), repeated: true, ..previous },
            _ => event("k", ms),
        };
        apply(storage, Mode::Copy, &previous);
        storage.close(stamp(ms));
        cut(storage, ms, &[ms]);
        work_all(storage, ms);
    }
    storage.sync().unwrap();
}

/// The lost offsets, the offset of the first event, and the number of events.
fn count(storage: &Storage, offsets: Range<u64>, is_plain: bool) -> (u64, u64, u64) {
    let counting = Counting { audience: Audience::Values, is_plain, bytes_max: 1 << 20 };
    let EventCount { lost, next, events, .. } =
        storage.view().count_log(LOG, offsets, counting).unwrap();
    (lost, next, events)
}

#[test]
fn only_events_count_in_the_archive_and_in_the_change_log() {
    let mut storage = open_for_an_hour(&SimDisk::new(1));
    write(&mut storage, 1, &"--p=-p".repeat(100));
    assert!(storage.logs.archive.bytes() > 0);
    assert_eq!(count(&storage, 0..u64::MAX, false), (0, 2, 200));
    assert_eq!(count(&storage, 3..599, false), (0, 5, 198));
    assert_eq!(count(&storage, 6..8, false), (0, 8, 0));
    assert_eq!(count(&storage, 597..610, false), (0, 599, 11), "this replica may be behind");
}

#[test]
fn a_log_without_locks_is_counted_alike_by_its_index() {
    let mut storage = open_for_an_hour(&SimDisk::new(1));
    write(&mut storage, 1, &"pppppp==p".repeat(5));
    assert_eq!(count(&storage, 6..u64::MAX, true), (0, 8, 29));
    assert_eq!(count(&storage, 0..u64::MAX, true), (0, 0, 35));
}

#[test]
fn what_compaction_has_removed_no_longer_counts() {
    let mut storage = open_small(&SimDisk::new(1), &KEPT);
    let written = fill(&mut storage, 150).len() as u64;
    assert_eq!(count(&storage, 0..u64::MAX, true), (0, 0, written));
    compact(&mut storage);
    work_all(&mut storage, 1 << 20);
    let left = records(&storage, 0);
    let first = *left.keys().next().unwrap();
    assert!((left.len() as u64) < written);
    assert_eq!(count(&storage, 0..u64::MAX, false), (0, first, left.len() as u64));
}

#[test]
fn removed_locks_and_hidden_events_are_no_loss_even_after_a_restart() {
    let disk = SimDisk::new(1);
    let mut storage = open_for_an_hour(&disk);
    write(&mut storage, 1, "--pp=-------");
    work_all(&mut storage, HOUR_MS + 9);
    work_all(&mut storage, 2 * HOUR_MS);
    let tail = RemovedTail { hidden_from: 4, locks_from: 5, end: 12 };
    assert_eq!(storage.view().removed_tail(LOG), tail);
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let mut storage = open_for_an_hour(&disk);
    assert_eq!(storage.view().removed_tail(LOG), tail);
    write(&mut storage, 2 * HOUR_MS, "-p");
    assert_eq!(count(&storage, 4..u64::MAX, false), (0, 13, 1));
    assert_eq!(count(&storage, 2..u64::MAX, false), (2, 13, 1));
    work_all(&mut storage, 4 * HOUR_MS);
    assert_eq!(count(&storage, 4..u64::MAX, false), (10, 14, 0));
}
