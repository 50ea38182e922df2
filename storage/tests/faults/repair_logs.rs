//! A repair of logs and large values loses only what is damaged under every name, and needs little room.

use std::sync::Arc;

use starling_clock::DiskId;
use starling_storage::offline::{Repair, RepairOptions, repair, verify};
use starling_storage::{
    CrashMode, Cut, Disk, Error, Event, Fault, LogRequest, LogRetention, Marks, Scrub, SimDisk,
    Storage, Sync,
};

use crate::support::large::*;
use crate::support::*;

const LONG: u64 = 1 << 30;

fn options() -> RepairOptions {
    RepairOptions { write: true, cut_log: true, disk: DiskId(8), ..RepairOptions::default() }
}

/// Repairs as a dry run has said, and leaves nothing for verify or a scrub to find.
fn mend(disk: &SimDisk) -> Repair {
    let shared = Arc::new(disk.clone());
    let dry =
        repair(shared.clone(), &RepairOptions { write: false, ..options() }, |_, _| {}).unwrap();
    let done = repair(shared.clone(), &options(), |_, _| {}).unwrap();
    assert_eq!((&dry.steps, &dry.losses), (&done.steps, &done.losses));
    disk.restart(CrashMode::LoseUnsynced);
    assert_eq!(verify(disk, |_, _| {}).unwrap().damage, [], "{done:?}");
    assert_eq!(Scrub::new(shared).step(usize::MAX).damage, [], "{done:?}");
    done
}

/// Appends each event to the log, in a cut of its own.
fn append(storage: &mut Storage, events: &[Event]) {
    for (number, event) in (1..).zip(events) {
        storage.commit(vec![apply(event)], Sync::Now, 1).unwrap();
        let events = vec![(event.stamp, Marks::NONE)];
        let cut = Cut { up_to: event.stamp, events, conditional: Vec::new() };
        storage
            .serve_logs(&[LogRequest::Accept { log: LOG, ballot: BALLOT, number, cut }], 0, |_| {})
            .unwrap();
        storage
            .serve_logs(&[LogRequest::Decide { log: LOG, number, ballot: BALLOT }], 0, |_| {})
            .unwrap();
        work_all(storage, 1);
    }
    storage.sync().unwrap();
}

/// The last few events are in the write-ahead log alone.
fn written(count: u64) -> (SimDisk, Vec<Event>) {
    let (disk, events) = (SimDisk::new(1), events(count + 5));
    let mut storage = open_sharing(&disk, LONG);
    let (flushed, last) = events.split_at(events.len() - 5);
    append(&mut storage, flushed);
    put_all(&mut storage, &[]);
    for event in last {
        storage.commit(vec![apply(event)], Sync::Now, 1).unwrap();
    }
    (disk, events)
}

fn flip_middle(disk: &SimDisk, path: &str) {
    disk.flip_bit(path, disk.contents(path).unwrap().len() as u64 / 2 + 500, 1);
}

/// How many of the events are lacking among the values, and among the changes.
fn lacking(disk: &SimDisk, events: &[Event]) -> (usize, usize) {
    let storage = open_sharing(&disk.fork(), LONG);
    let changes = kept_changes(&storage).unwrap();
    assert!(changes.iter().all(|it| it.event == events[usize::try_from(it.sequence).unwrap() - 1]));
    let values = events.iter().filter(|it| get(&storage, it).unwrap().as_ref() != Some(it));
    (values.count(), events.len() - changes.len())
}

/// How many of the events the log does not have at their offsets.
fn lacking_in_log(storage: &Storage, events: &[Event]) -> usize {
    let is_there = |offset, event: &Event| {
        let page = storage.view().log(LOG, offset, 3, usize::MAX).unwrap().events;
        page.first().is_some_and(|it| it.offset == offset && it.change.event == *event)
    };
    (0..).zip(events).filter(|(offset, event)| !is_there(*offset, event)).count()
}

#[test]
fn one_damaged_value_costs_one_record_and_room_for_one_segment() {
    let (disk, events) = written(400);
    flip_middle(&disk, &files(&disk, "tables", ".values")[8]);
    disk.set_capacity(Some(disk.used() + (80 << 10)));
    mend(&disk);
    disk.set_capacity(None);
    assert_eq!(lacking(&disk, &events), (1, 1));
    let storage = open_sharing(&disk, LONG);
    assert!(lacking_in_log(&storage, &events[..400]) <= 1);
    for change in kept_changes(&storage).unwrap().iter().step_by(3) {
        assert_eq!(storage.view().changes_at(change.event.stamp).unwrap(), change.sequence);
    }
}

#[test]
fn a_lost_name_of_a_shared_segment_costs_nothing() {
    let (disk, events) = written(80);
    let mut unflushed = open_sharing(&disk, LONG);
    unflushed.rotate().unwrap();
    drop(unflushed);
    let [values, changes, wal] = [("tables", ".values"), ("changes", ".log"), ("wal", ".log")]
        .map(|(dir, end)| files(&disk, dir, end));
    let is_shared = |path: &&String| disk.contents(path).unwrap().starts_with(b"STARSHD");
    let changes: Vec<String> = changes.iter().filter(is_shared).cloned().collect();
    let singles = values.chunks(1).chain(changes.chunks(1)).chain(wal.chunks(1));
    for gone in singles.chain([&values[..], &changes, &wal]) {
        let disk = disk.fork();
        for path in gone {
            disk.remove(path).unwrap();
        }
        assert_eq!(mend(&disk).losses, [], "{gone:?}");
        assert_eq!(lacking(&disk, &events), (0, 0), "{gone:?}");
        assert_eq!(open_sharing(&disk, LONG).disk_id(), identity().disk);
    }
}

#[test]
fn a_sound_copy_of_a_shared_segment_replaces_a_damaged_one() {
    let (disk, events) = written(80);
    for (dir, suffix) in [("tables", ".values"), ("changes", ".log"), ("wal", ".log")] {
        for offset in [13, 1000] {
            let (disk, path) = (disk.fork(), files(&disk, dir, suffix).pop().unwrap());
            disk.replace(&path, &disk.contents(&path).unwrap());
            disk.flip_bit(&path, offset, 1);
            assert_eq!(mend(&disk).losses, [], "{path}");
            assert_eq!(lacking(&disk, &events), (0, 0), "{path}");
        }
    }
}

#[test]
fn damage_anywhere_in_the_change_log_costs_its_frames() {
    let (disk, events) = written(45);
    for path in files(&disk, "changes", ".log") {
        let size = disk.contents(&path).unwrap().len() as u64;
        // Also the headers of the first frame and of the votes behind it.
        for offset in (32..size - 60).step_by(1777).chain((2080..size.min(2300) - 60).step_by(11)) {
            let disk = disk.fork();
            disk.open(&path).and_then(|it| it.write_at(&[0; 40], offset).and(it.sync())).unwrap();
            let reported = mend(&disk).losses.into_iter().filter(|it| it.file == "changes");
            let reported: u64 = reported.filter_map(|it| it.records).map(|(a, b)| b + 1 - a).sum();
            let (values, changes) = lacking(&disk, &events);
            assert!(values <= 1 && changes <= 2, "{path} at {offset}: {values}, {changes}");
            assert_eq!(changes as u64, reported, "{path} at {offset}");
        }
    }
}

#[test]
fn cutting_the_write_ahead_log_keeps_the_other_changes() {
    let (disk, events) = written(80);
    disk.flip_bit(&files(&disk, "wal", ".log")[0], 3000, 1);
    mend(&disk);
    assert_eq!(lacking(&disk, &events), (1, 1));
    assert_eq!(lacking_in_log(&open_sharing(&disk, LONG), &events[..80]), 0);
}

#[test]
fn holes_hide_no_later_damage_and_go_with_retention() {
    let (disk, events) = written(200);
    let path = files(&disk, "changes", ".log").swap_remove(4);
    flip_middle(&disk, &path);
    mend(&disk);
    for beside in &files(&disk, "changes", ".log")[4..6] {
        let disk = disk.fork();
        disk.remove(beside).unwrap();
        assert!(matches!(open_with(&disk, roomy(LONG)), Err(Error::Corrupt { .. })));
        assert_eq!(mend(&disk).losses.len(), 1);
        assert!(lacking(&disk, &events).1 < 15);
    }
    let mut storage = open_sharing(&disk, 96 << 10);
    work_all(&mut storage, 1);
    assert!(120 < storage.change_range().0);
    drop(storage);
    drop(open_sharing(&disk, 96 << 10));
    assert!(!files(&disk, "changes", "").iter().any(|it| it.contains("lost")));
}

#[test]
fn a_crash_in_a_repair_loses_nothing_more() {
    let (disk, events) = written(45);
    let values = files(&disk, "tables", ".values");
    disk.flip_bit(&values[0], 5500, 1);
    disk.flip_bit(&values[0], 14_000, 1);
    disk.remove(&values[1]).unwrap();
    disk.sync_dir("tables").unwrap();
    let calls = |write| {
        let copy = Arc::new(disk.fork());
        repair(copy.clone(), &RepairOptions { write, ..options() }, |_, _| {}).unwrap();
        copy.calls()
    };
    for call in calls(false)..calls(true) {
        let disk = disk.fork();
        disk.inject(call, Fault::Crash);
        let _ = repair(Arc::new(disk.clone()), &options(), |_, _| {});
        disk.restart(if call % 2 == 0 { CrashMode::Torn } else { CrashMode::LoseUnsynced });
        mend(&disk);
        assert_eq!(lacking(&disk, &events), (2, 2), "call {call}");
    }
}

fn open_archiving(disk: &SimDisk) -> Storage {
    let config =
        starling_storage::Config { change_segment_bytes_max: 160 << 10, ..roomy(96 << 10) };
    let mut storage = open_with(disk, config).unwrap();
    storage.set_log_retentions([(KEYSPACE, LogRetention::default().into())].into());
    storage
}

#[test]
fn a_damaged_archive_loses_one_frame_and_may_have_holes() {
    let (disk, events) = (SimDisk::new(1), events(600));
    append(&mut open_archiving(&disk), &events);
    let dir = files(&disk, "archive", "").remove(0);
    let segments = files(&disk, &dir, ".log");
    let holed = disk.fork();
    holed.remove(&segments[1]).unwrap();
    assert_eq!(mend(&holed), Repair::default());

    let size = |path: &&String| disk.contents(path).unwrap().len();
    let largest = segments.iter().max_by_key(size).unwrap();
    assert!(20 * SIZE < size(&largest), "it has several frames");
    for offset in (100..size(&largest)).step_by(10 * SIZE) {
        let disk = disk.fork();
        disk.flip_bit(largest, offset as u64, 1);
        let losses = mend(&disk).losses;
        let lacking = lacking_in_log(&open_archiving(&disk), &events) as u64;
        assert!((1..=16).contains(&lacking) && losses.len() == 1, "{lacking}: {losses:?}");
        assert!(losses[0].records.is_none_or(|(first, last)| last + 1 - first == lacking));
    }
}
