//! What the compaction of a log remembers across a restart, and what it must forget.

use super::archive::{open_small, work_all};
use super::batches::{KEPT, batch, produce, records};
use super::*;
use crate::{CrashMode, Disk, Fault, LogTrim, Progress, Work};

/// Five times as many as a pass of compaction holds in these tests.
const KEYS: u64 = 40;
/// Other keys, which push the records under test out of the change log.
const PADDING: u64 = 100;
/// Far beyond the stamps of the records, in milliseconds.
const LATER_MS: u64 = 1 << 20;

/// Opens a replica that compacts records of any age.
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

fn archive_dir(disk: &SimDisk) -> String {
    format!("archive/{}", disk.list("archive").unwrap()[0])
}

/// Removes the archive's segment with this offset, and returns its path and its contents.
fn remove_segment(disk: &SimDisk, offset: u64) -> (String, Vec<u8>) {
    let dir = archive_dir(disk);
    // A segment is named by its first offset plus one.
    let name_max = format!("{:020}.log", offset + 1);
    let names = disk.list(&dir).unwrap().into_iter();
    let name = names.filter(|name| name.contains(".log") && *name <= name_max).max().unwrap();
    let path = format!("{dir}/{name}");
    let contents = disk.contents(&path).unwrap();
    disk.remove(&path).unwrap();
    disk.sync_dir(&dir).unwrap();
    (path, contents)
}

/// A disk with the records of [`write_twice`], not yet compacted.
fn written_disk() -> SimDisk {
    let disk = SimDisk::new(1);
    drop(write_twice(&disk));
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
    // The replica reads no more than one that does not compact.
    assert_eq!(bytes_read(open_compacting), bytes_read(|disk| open_small(disk, &KEPT)));
}

#[test]
fn records_that_a_repair_puts_into_a_hole_are_compacted() {
    let disk = written_disk();
    let (path, contents) = remove_segment(&disk, KEYS + KEYS / 2);
    work_all(&mut open_compacting(&disk), LATER_MS);
    disk.replace(&path, &contents);
    let mut storage = open_compacting(&disk);
    work_all(&mut storage, 2 * LATER_MS);
    assert_compacted(&storage);
}

#[test]
fn a_marker_beyond_the_end_of_the_log_is_ignored() {
    let disk = written_disk();
    disk.replace(&format!("{}/compacted-{:020}", archive_dir(&disk), 1 << 30), &[]);
    let mut storage = open_compacting(&disk);
    work_all(&mut storage, LATER_MS);
    assert_compacted(&storage);
}

#[test]
fn records_that_are_fetched_into_the_compacted_part_are_compacted_after_a_restart() {
    let disk = written_disk();
    work_all(&mut open_compacting(&disk), LATER_MS);
    remove_segment(&disk, KEYS / 2);
    let mut storage = open_compacting(&disk);
    fetch_missing(&mut storage, &mut write_twice(&SimDisk::new(2)));
    let mut storage = restart(storage, &disk);
    work_all(&mut storage, 2 * LATER_MS);
    assert_compacted(&storage);
}

#[test]
fn records_that_are_fetched_during_a_pass_are_compacted() {
    let mut source = write_twice(&SimDisk::new(2));
    // The fetched records replace others, or are replaced themselves.
    for offset in [KEYS + KEYS / 2, KEYS / 2] {
        let template = written_disk();
        remove_segment(&template, offset);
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
    let template = written_disk();
    // Only every 97th call fails in turn, to keep the test short.
    for calls_before_fault in (0..).step_by(97) {
        let disk = template.fork();
        let mut storage = open_compacting(&disk);
        let faulty_call = disk.calls() + calls_before_fault;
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
