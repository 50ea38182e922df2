//! The scrub of a running storage: finds all damage in immutable files, and none in an intact
//! directory.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::support::*;
use starling_clock::NodeId;
use starling_storage::{Disk, Scrub, SimDisk, Storage, Sync, Write, offline};

fn filled() -> (SimDisk, Storage) {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    for n in 0..40 {
        let hint = Write::Hint { target: NodeId(7), event: event(b"hinted", n, &[3; 60]) };
        storage.commit(vec![hint], Sync::Now, 1).unwrap();
        fill(&mut storage, n * 5, 5);
        storage.work(1).unwrap();
    }
    work_all(&mut storage, 1);
    fill(&mut storage, 200, 60);
    (disk, storage)
}

/// Files in which a round finds damage.
fn round(scrub: &mut Scrub, bytes: usize) -> BTreeSet<String> {
    let mut files = BTreeSet::new();
    for _ in 0..100_000 {
        let scrubbed = scrub.step(bytes);
        files.extend(scrubbed.damage.into_iter().map(|damage| damage.file));
        if scrubbed.round_ended {
            return files;
        }
    }
    panic!("a round ends");
}

#[test]
fn a_good_disk_is_read_in_small_steps_and_nothing_is_found() {
    let (disk, mut storage) = filled();
    let mut scrub = Scrub::new(Arc::new(disk.clone()));
    let calls = disk.calls();
    let mut steps = 0;
    while !scrub.step(300).round_ended {
        steps += 1;
        // Storage stays in use: files it replaces meanwhile are not damaged.
        fill(&mut storage, 1000 + steps, 1);
        storage.work(1).unwrap();
        assert!(steps < 10_000);
    }
    assert!(20 < steps && calls < disk.calls());
    assert_eq!((scrub.status().rounds, scrub.status().damaged), (1, 0));
    work_all(&mut storage, 1);
    assert_eq!(round(&mut scrub, 1 << 20), BTreeSet::new());
    assert_eq!(scrub.status().rounds, 2);
}

#[test]
fn every_damage_of_what_no_longer_changes_is_found() {
    let (disk, storage) = filled();
    drop(storage);
    let newest = |dir: &str| {
        disk.list(dir).unwrap().into_iter().rfind(|name| name.strip_suffix(".log").is_some())
    };
    let mut looked_at = BTreeSet::new();
    for dir in ["", "wal", "changes", "hints/00000000000000000007", "tables"] {
        for name in disk.list(dir).unwrap() {
            let path = if dir.is_empty() { name.clone() } else { format!("{dir}/{name}") };
            let kind = name.rsplit_once('.').map_or(name.as_str(), |(_, ending)| ending);
            let changes = Some(&name) == newest(dir).as_ref()
                || ["lock", "ids", "NOTES", "copies", "reserve"].contains(&kind);
            let Some(bytes) = disk.contents(&path).filter(|bytes| !changes && !bytes.is_empty())
            else {
                continue;
            };
            looked_at.insert(format!("{dir} {kind}"));
            for offset in (0..bytes.len()).step_by(1 + bytes.len() / 25) {
                if kind == "MANIFEST" && bytes.len() * 3 / 4 < offset {
                    continue; // The last edit may be torn.
                }
                if path.starts_with("wal") {
                    continue; // Its files are used again: what lies behind the last record is of no meaning.
                }
                let copy = disk.fork();
                copy.flip_bit(&path, offset as u64, 2);
                let found = round(&mut Scrub::new(Arc::new(copy)), 1 << 10);
                assert_eq!(found, BTreeSet::from([path.clone()]), "{path} at {offset}");
            }
        }
    }
    assert!(5 <= looked_at.len(), "{looked_at:?}");
}

/// The files in which scrubs find damage, if each of them is stopped after `steps` small steps.
fn found_in_short_lives(disk: &SimDisk, steps: usize) -> BTreeSet<String> {
    let mut files = BTreeSet::new();
    for _ in 0..200 {
        let mut scrub = Scrub::resuming(Arc::new(disk.clone()));
        for _ in 0..steps {
            let scrubbed = scrub.step(100);
            assert!(!scrubbed.round_ended, "a life is shorter than a round");
            files.extend(scrubbed.damage.into_iter().map(|damage| damage.file));
        }
    }
    files
}

/// Damages the first byte of the oldest segment of the hints and of the change log, and the last
/// byte of each table. Returns their paths.
fn damage_files_of_each_kind(disk: &SimDisk) -> BTreeSet<String> {
    let paths = |dir: &'static str, ending: &'static str| {
        let names = disk.list(dir).unwrap().into_iter();
        names.filter(move |name| name.ends_with(ending)).map(move |name| format!("{dir}/{name}"))
    };
    let mut damaged = BTreeSet::new();
    for dir in ["hints/00000000000000000007", "changes"] {
        let path = paths(dir, ".log").next().unwrap();
        disk.flip_bit(&path, 0, 2);
        damaged.insert(path);
    }
    for path in paths("tables", ".table") {
        disk.flip_bit(&path, disk.contents(&path).unwrap().len() as u64 - 1, 2);
        damaged.insert(path);
    }
    damaged
}

#[test]
fn scrubs_that_are_stopped_again_and_again_reach_every_file() {
    let (disk, storage) = filled();
    drop(storage);
    let damaged = damage_files_of_each_kind(&disk);
    // With one step, no life is long enough for a whole segment.
    for steps in [1, 10] {
        assert_eq!(found_in_short_lives(&disk.fork(), steps), damaged, "{steps} steps");
    }
}

#[test]
fn a_round_that_begins_in_the_middle_reads_everything_once() {
    let (disk, storage) = filled();
    drop(storage);
    let damaged = damage_files_of_each_kind(&disk);
    let mut whole = Scrub::new(Arc::new(disk.clone()));
    round(&mut whole, 100);
    for _ in 0..10 {
        Scrub::resuming(Arc::new(disk.clone())).step(1000);
        let mut scrub = Scrub::resuming(Arc::new(disk.fork()));
        assert_eq!(round(&mut scrub, 100), damaged);
        assert_eq!(scrub.status(), whole.status());
    }
}

#[test]
fn a_position_that_cannot_be_read_or_written_is_no_damage() {
    let (disk, storage) = filled();
    drop(storage);
    Scrub::resuming(Arc::new(disk.clone())).step(1000);
    let notes = |disk: &SimDisk| {
        let report = offline::verify(disk, |_, _| {}).unwrap();
        assert!(report.is_clean(), "{report:?}");
        report.notes.iter().filter(|note| note.file == "scrub").count()
    };
    assert_eq!(notes(&disk), 0);
    disk.flip_bit("scrub", 21, 2);
    assert_eq!(notes(&disk), 1);
    assert_eq!(round(&mut Scrub::resuming(Arc::new(disk.clone())), 100), BTreeSet::new());
    assert_eq!(notes(&disk), 0);

    disk.remove("scrub").unwrap();
    disk.set_capacity(Some(disk.used()));
    assert_eq!(round(&mut Scrub::resuming(Arc::new(disk.clone())), 100), BTreeSet::new());
}
