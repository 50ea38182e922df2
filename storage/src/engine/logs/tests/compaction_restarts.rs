//! What the compaction of a log remembers across a restart, and what it must forget.

use super::archive::{open_small, work_all};
use super::batches::{KEPT, batch, produce, records};
use super::*;
use crate::{CrashMode, Disk, Fault, LogTrim, Progress, Work};

/// Five times what a pass holds in these tests.
const KEYS: u64 = 40;
/// Other keys, which push the records under test out of the change log.
const PADDING: u64 = 100;
/// Far beyond the stamps of the records, in milliseconds.
const LATER_MS: u64 = 1 << 20;

/// Opens a replica that compacts its whole log at once.
fn open_compacting(disk: &SimDisk) -> Storage {
    let mut storage = open_small(disk, &KEPT);
    storage.allow_marking_compactions();
    let trim = LogTrim { start: 0, compaction_lag_ms: Some(0), compaction_lag_ms_max: Some(1000) };
    storage.set_log_trims([(LOG, trim)].into());
    storage
}

fn restart(storage: Storage, disk: &SimDisk) -> Storage {
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    open_compacting(disk)
}

/// Writes each key twice, and then the padding.
fn write_twice(disk: &SimDisk) -> Storage {
    let mut storage = open_small(disk, &KEPT);
    let keys = (0..KEYS).chain(0..KEYS).chain(KEYS..KEYS + PADDING);
    let keys: Vec<String> = keys.map(|key| format!("k{key}")).collect();
    for (number, keys) in (0..).zip(keys.chunks(4)) {
        let ms = 1 + u64::try_from(number).unwrap();
        assert_eq!(produce(&mut storage, batch(ms, 4 * number, keys)), ConditionOutcome::Taken);
        work_all(&mut storage, ms);
    }
    storage
}

fn assert_compacted(storage: &Storage) {
    let offsets: Vec<u64> = records(storage, 0).into_keys().collect();
    assert_eq!(offsets, (KEYS..2 * KEYS + PADDING).collect::<Vec<_>>());
}

/// A disk whose archive lacks the segment with this offset.
fn disk_without(offset: u64) -> SimDisk {
    let disk = SimDisk::new(1);
    drop(write_twice(&disk));
    let dir = format!("archive/{}", disk.list("archive").unwrap()[0]);
    let last_name = format!("{:020}.log", offset + 1);
    let names = disk.list(&dir).unwrap().into_iter();
    let segment = names.filter(|name| name.contains(".log") && *name <= last_name).max().unwrap();
    disk.remove(&format!("{dir}/{segment}")).unwrap();
    disk.sync_dir(&dir).unwrap();
    disk
}

/// Fetches the missing records from a replica that has not compacted its log.
fn fetch_missing(storage: &mut Storage, source: &mut Storage) {
    let mut offsets = storage.take_lacks(LATER_MS).remove(0).offsets.remove(0);
    while !offsets.is_empty() {
        let from = offsets.start;
        let read = LogRequest::Read { log: LOG, from, bytes_max: 1 << 20 };
        let LogAnswer::Page(page) = ask(source, read) else { panic!() };
        offsets.start = page.next();
        assert_eq!(ask(storage, LogRequest::Fill { log: LOG, from, page }), LogAnswer::Accepted);
    }
}

#[test]
fn a_compacted_log_is_not_read_again_after_a_restart() {
    let disk = SimDisk::new(1);
    let mut storage = restart(write_twice(&disk), &disk);
    work_all(&mut storage, LATER_MS);
    assert_compacted(&storage);
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let bytes_read = |open: fn(&SimDisk) -> Storage| {
        let disk = disk.fork();
        work_all(&mut open(&disk), 2 * LATER_MS);
        // Without other threads, all background work counts as upkeep.
        disk.traffic(Work::Upkeep).read
    };
    assert_eq!(bytes_read(open_compacting), bytes_read(|disk| open_small(disk, &KEPT)));
}

#[test]
fn records_that_are_fetched_into_the_compacted_part_count_after_a_restart() {
    let disk = disk_without(KEYS + KEYS / 2);
    let mut storage = open_compacting(&disk);
    work_all(&mut storage, LATER_MS);
    let mut storage = restart(storage, &disk);
    fetch_missing(&mut storage, &mut write_twice(&SimDisk::new(2)));
    let mut storage = restart(storage, &disk);
    work_all(&mut storage, 2 * LATER_MS);
    assert_compacted(&storage);
}

#[test]
fn records_that_are_fetched_during_a_pass_count() {
    let mut source = write_twice(&SimDisk::new(2));
    // The fetched records replace others, or are replaced themselves.
    for offset in [KEYS + KEYS / 2, KEYS / 2] {
        let template = disk_without(offset);
        for steps in (0..).step_by(5) {
            let mut storage = open_compacting(&template.fork());
            let is_busy = (0..steps).all(|_| storage.work(LATER_MS).unwrap() == Progress::Did);
            fetch_missing(&mut storage, &mut source);
            work_all(&mut storage, LATER_MS);
            work_all(&mut storage, 2 * LATER_MS);
            assert_compacted(&storage);
            if !is_busy {
                break;
            }
        }
    }
}

#[test]
fn a_compaction_that_meets_a_fault_is_completed_after_a_restart() {
    let template = SimDisk::new(1);
    drop(write_twice(&template));
    for call in (0..).step_by(97) {
        let disk = template.fork();
        let mut storage = open_compacting(&disk);
        let faulty_call = disk.calls() + call;
        disk.inject(faulty_call, Fault::Io);
        while storage.work(LATER_MS).is_ok_and(|progress| progress == Progress::Did) {}
        if disk.calls() <= faulty_call {
            break;
        }
        let mut storage = restart(storage, &disk);
        work_all(&mut storage, LATER_MS);
        assert_compacted(&storage);
    }
}
