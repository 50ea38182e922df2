//! Segments that the write-ahead log shares with the change log and the tables. `faults.rs` has their
//! crashes.

use std::sync::Arc;

use starling_clock::DiskId;
use starling_storage::offline::{RepairOptions, repair, verify};
use starling_storage::{
    CrashMode, Cut, Error, Event, HistoryRetention, KeyspaceId, LogAnswer, LogRequest, Marks,
    OsDisk, Scrub, SimDisk, Storage, Sync, Write,
};

use crate::support::large::*;
use crate::support::*;

#[test]
fn a_large_value_is_on_disk_once_and_stays_there_over_merges() {
    let (disk, events) = (SimDisk::new(1), events(300));
    let mut storage = open_sharing(&disk, 1 << 30);
    put_all(&mut storage, &events);
    let before = files(&disk, "tables", ".values");
    storage.request_full_merge();
    work_all(&mut storage, 1);
    assert_eq!((storage.status().tables, files(&disk, "tables", ".values")), (1, before));
    assert!(percent_of(&disk, 300) < 115, "{}", percent_of(&disk, 300));

    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    assert!(verify(&disk, |_, _| {}).unwrap().is_clean());
    let storage = open_sharing(&disk, 1 << 30);
    assert_eq!(changes(&storage), events);
    assert_eq!(storage.view().partition_events(1, None, 999, 1 << 30).unwrap().events, events);
    for event in &events {
        assert_eq!(get(&storage, event).unwrap().as_ref(), Some(event));
    }
}

#[test]
fn nothing_is_shared_until_that_is_allowed() {
    let disk = SimDisk::new(1);
    put_all(&mut open_with(&disk, roomy(1 << 30)).unwrap(), &events(100));
    for path in ["wal", "changes", "tables"].iter().flat_map(|dir| files(&disk, dir, "")) {
        assert!(!disk.contents(&path).unwrap().starts_with(b"STARSHD"), "{path}");
    }
}

#[test]
fn values_outlive_their_changes_and_changes_their_values() {
    let (disk, events) = (SimDisk::new(1), events(300));
    let mut storage = open_sharing(&disk, 96 << 10);
    put_all(&mut storage, &events);
    assert!(changes(&storage).len() < 60);
    assert_eq!(get(&storage, &events[50]).unwrap().as_ref(), Some(&events[50]));

    let disk = SimDisk::new(2);
    let mut storage = open_sharing(&disk, 1 << 30);
    put_all(&mut storage, &events);
    storage.set_keyspaces([(KeyspaceId(5), HistoryRetention::default())].into());
    work_all(&mut storage, 1);
    assert_eq!((files(&disk, "tables", ".values"), changes(&storage)), (Vec::new(), events));
}

#[test]
fn the_space_of_replaced_values_comes_back_though_some_of_each_segment_stay() {
    let disk = SimDisk::new(1);
    let mut storage = open_sharing(&disk, 96 << 10);
    keep_newest(&mut storage);
    // One key in ten is written once, and the others are replaced again and again.
    let key = |n: u64| if n.is_multiple_of(10) { 100 + n } else { n % 10 };
    let events: Vec<Event> = (0..1000).map(|n| large(key(n), 1000 + n)).collect();
    put_all(&mut storage, &events);
    assert!(percent_of(&disk, 1000) < 30, "{}", percent_of(&disk, 1000));
    for event in events.iter().step_by(10).chain(&events[991..]) {
        assert_eq!(get(&storage, event).unwrap().as_ref(), Some(event));
    }
}

#[test]
fn the_change_log_keeps_no_segments_of_other_records() {
    let disk = SimDisk::new(1);
    let mut storage = open_sharing(&disk, 1 << 30);
    put_all(&mut storage, &events(50));
    let before = storage.status().change_bytes;
    for n in 0..500 {
        let other = Write::Meta { name: "n".to_owned(), value: large(0, n).payload };
        let writes = vec![other, apply(&event(b"small", 5000 + n, b"v"))];
        storage.commit(writes, Sync::Now, 1).unwrap();
        work_all(&mut storage, 1);
    }
    let grown = storage.status().change_bytes - before;
    assert!(grown < 60_000, "{grown}");
    assert_eq!(changes(&storage).len(), 550);
}

#[test]
fn a_payload_is_stored_once_for_its_vote_and_its_event() {
    let (disk, events) = (SimDisk::new(1), events(201));
    let mut storage = open_sharing(&disk, 1 << 30);
    for (number, events) in (1..).zip(events.chunks(3)) {
        let stamps = events.iter().map(|event| (event.stamp, Marks::NONE)).collect();
        let cut = Cut { up_to: events[2].stamp, events: stamps, conditional: events.to_vec() };
        let accept = LogRequest::Accept { log: LOG, ballot: BALLOT, number, cut };
        assert_eq!(storage.serve_logs(&[accept], 0, |_| {}).unwrap(), [LogAnswer::Accepted]);
        storage.commit(events.iter().map(copy).collect(), Sync::Now, 1).unwrap();
        storage
            .serve_logs(&[LogRequest::Decide { log: LOG, number, ballot: BALLOT }], 0, |_| {})
            .unwrap();
        work_all(&mut storage, 1);
    }
    storage.sync().unwrap();

    for is_flushed in [false, false, true] {
        if is_flushed {
            put_all(&mut storage, &[]);
            // Segments end often here, and one that ends after a vote has its payloads in vain.
            assert!(percent_of(&disk, 201) < 150, "{}", percent_of(&disk, 201));
        }
        assert_eq!(changes(&storage), events);
        let logged = storage.view().log(LOG, 100, 50, usize::MAX).unwrap().events;
        assert!(logged.iter().map(|it| &it.change.event).eq(&events[100..150]));
        assert!(events.iter().all(|it| get(&storage, it).unwrap().as_ref() == Some(it)));
        drop(storage);
        disk.restart(CrashMode::LoseUnsynced);
        assert!(verify(&disk, |_, _| {}).unwrap().is_clean());
        storage = open_sharing(&disk, 1 << 30);
    }
}

#[test]
fn a_start_copies_no_changes_out_of_a_shared_segment() {
    let (disk, events) = (SimDisk::new(1), events(65));
    let mut storage = open_sharing(&disk, 1 << 30);
    put_all(&mut storage, &events[..50]);
    storage.commit(events[50..].iter().map(apply).collect(), Sync::Now, 1).unwrap();
    drop(storage);
    disk.restart(CrashMode::Torn);
    let before = disk.used();
    let mut storage = open_with(&disk, roomy(1 << 30)).unwrap();
    work_all(&mut storage, 1);
    assert!(disk.used() <= before);
    assert_eq!(changes(&storage), events);
}

#[test]
fn a_damaged_value_is_never_served_and_a_repair_loses_only_that() {
    let (disk, events) = (SimDisk::new(1), events(100));
    let mut storage = open_sharing(&disk, 96 << 10);
    put_all(&mut storage, &events);
    let damaged = files(&disk, "tables", ".values").swap_remove(0);
    disk.flip_bit(&damaged, 3 * SIZE as u64, 1);
    let lost: Vec<&Event> = events.iter().filter(|it| get(&storage, it).is_err()).collect();
    assert_eq!(lost.len(), 1);
    let found = Scrub::new(Arc::new(disk.clone())).step(usize::MAX).damage;
    assert!(found.iter().any(|it| it.file == damaged), "{found:?}");
    drop(storage);

    assert!(verify(&disk, |_, _| {}).unwrap().damage.iter().any(|it| it.file == damaged));
    let options = RepairOptions { write: true, disk: DiskId(8), ..RepairOptions::default() };
    assert!(repair(Arc::new(disk.clone()), &options, |_, _| {}).unwrap().written);
    let storage = open_sharing(&disk, 96 << 10);
    for event in &events {
        assert_eq!(get(&storage, event).unwrap().as_ref(), (event != lost[0]).then_some(event));
    }
}

#[test]
fn any_damage_to_a_shared_segment_is_an_error_or_costs_no_change() {
    let (disk, events) = (SimDisk::new(1), events(60));
    let mut storage = open_sharing(&disk, 1 << 30);
    put_all(&mut storage, &events);
    drop(storage);
    let path = files(&disk, "changes", ".log").pop().unwrap();
    let size = disk.contents(&path).unwrap().len() as u64;
    // Each bit of the headers of segment and frame, and some bytes of everything else.
    let places = (0..56 * 8)
        .map(|bit| (bit / 8, bit % 8))
        .chain((56..size - 24).step_by(499).map(|at| (at, 0)));
    for (offset, bit) in places {
        let disk = disk.fork();
        disk.flip_bit(&path, offset, u32::try_from(bit).unwrap());
        assert!(!verify(&disk, |_, _| {}).unwrap().is_clean(), "{offset}");
        let read =
            open_with(&disk, roomy(1 << 30)).and_then(|it| it.view().changes(1, 99, 1 << 30));
        assert!(matches!(read, Err(Error::Corrupt { .. })), "{offset}");
    }
}

#[test]
fn a_directory_whose_links_were_copied_as_files_opens_whole() {
    let (dir, events) = (tempfile::tempdir().unwrap(), events(100));
    let open = |name: &str| {
        std::fs::create_dir_all(dir.path().join(name)).unwrap();
        let disk = Arc::new(OsDisk::new(dir.path().join(name)).unwrap());
        Storage::open(disk, roomy(1 << 30), identity()).unwrap()
    };
    let mut storage = open("first");
    share(&mut storage);
    for event in &events {
        storage.commit(vec![apply(event)], Sync::Later, 1).unwrap();
        while storage.work(1).unwrap() == starling_storage::Progress::Did {}
    }
    storage.sync().unwrap();
    drop(storage);
    let copy =
        std::process::Command::new("cp").args(["-r", "first", "second"]).current_dir(&dir).status();
    assert!(copy.unwrap().success());
    let mut storage = open("second");
    let more = large(100, 2000);
    storage.commit(vec![apply(&more)], Sync::Now, 1).unwrap();
    assert_eq!(changes(&storage), [&events[..], &[more]].concat());
    assert!(events.iter().all(|it| get(&storage, it).unwrap().as_ref() == Some(it)));
}
