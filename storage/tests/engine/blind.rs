//! Writes that do not search the tables, and the previous stamps of their changes.

use starling_clock::Stamp;
use starling_storage::{
    Config, HistoryRetention, Outcome, Previous, SimDisk, Storage, Sync, TreeConfig, Work,
};

use crate::support::{KEYSPACE, apply, config, copy, event, fill, open_with, stamp, work_all};

const ALL: HistoryRetention = HistoryRetention { versions_max: None, age_ms_max: None };
const NEWEST: HistoryRetention = HistoryRetention { versions_max: Some(1), age_ms_max: None };
const KEYS: u64 = 300;

fn open(disk: &SimDisk, history: HistoryRetention, keeps_previous_stamps: bool) -> Storage {
    let tree = TreeConfig { block_cache_bytes: 0, ..config().tree };
    let mut storage = open_with(disk, Config { keeps_previous_stamps, tree, ..config() }).unwrap();
    storage.set_keyspaces([(KEYSPACE, history)].into());
    storage.allow_blind_writes();
    storage
}

fn settle(storage: &mut Storage) {
    storage.rotate().unwrap();
    work_all(storage, 1);
}

/// Storage whose tables have each key `n` with the stamp `1000 + n`.
fn filled(disk: &SimDisk, history: HistoryRetention, keeps_previous_stamps: bool) -> Storage {
    let mut storage = open(disk, history, keeps_previous_stamps);
    fill(&mut storage, 0, KEYS);
    settle(&mut storage);
    storage
}

/// Writes key `n`, and returns how many bytes the commit has read.
fn overwrite(disk: &SimDisk, storage: &mut Storage, n: u64, ms: u64) -> u64 {
    let before = disk.traffic(Work::Commit).read;
    let writes = vec![apply(&event(&n.to_be_bytes(), ms, b"new"))];
    let outcomes = Work::Commit.run(|| storage.commit(writes, Sync::Now, 1)).unwrap();
    assert!(matches!(outcomes[..], [Outcome::Applied { newest: true, .. }]), "{outcomes:?}");
    disk.traffic(Work::Commit).read - before
}

fn previous_after_fill(storage: &Storage) -> Vec<Option<Stamp>> {
    let changes = storage.view().changes(KEYS + 1, usize::MAX, usize::MAX).unwrap();
    assert!(!changes.iter().any(|it| matches!(it.previous, Previous::AtMost(_))));
    changes.iter().map(|change| change.previous.known()).collect()
}

#[test]
fn a_write_reads_nothing_and_its_change_still_has_the_previous_stamp() {
    let disk = SimDisk::new(1);
    let mut storage = filled(&disk, ALL, true);
    for (n, ms) in [(7, 5000), (7, 5001), (KEYS, 5002)] {
        assert_eq!(overwrite(&disk, &mut storage, n, ms), 0);
    }
    let expected = [Some(stamp(1007)), Some(stamp(5000)), None];
    assert_eq!(previous_after_fill(&storage), expected);
    settle(&mut storage);
    drop(storage);
    assert_eq!(previous_after_fill(&open(&disk, ALL, true)), expected);
}

#[test]
fn a_write_that_is_not_newer_than_the_tables_is_still_refused() {
    let disk = SimDisk::new(1);
    let mut storage = filled(&disk, ALL, true);
    let late = event(&7_u64.to_be_bytes(), 900, b"late");
    let outcomes = storage.commit(vec![apply(&late)], Sync::Now, 1).unwrap();
    assert_eq!(outcomes, [Outcome::Superseded { newest: stamp(1007) }]);
}

#[test]
fn a_replica_that_catches_up_does_not_search_the_tables_from_before_its_absence() {
    let disk = SimDisk::new(1);
    // A merge would join the small old tables with the new one.
    let tree = TreeConfig { merge_width_min: 32, merge_width_max: 32, ..config().tree };
    let mut storage = open_with(&disk, Config { tree, ..config() }).unwrap();
    storage.set_keyspaces([(KEYSPACE, ALL)].into());
    storage.allow_blind_writes();
    fill(&mut storage, 0, KEYS);
    settle(&mut storage);
    // The replica takes fresh writes again, so the copies are not newer than all tables.
    overwrite(&disk, &mut storage, KEYS, 9000);
    settle(&mut storage);
    let mut copy_of = |n: u64| {
        let writes = vec![copy(&event(&n.to_be_bytes(), 5000 + n, b"missed"))];
        storage.commit(writes, Sync::Now, 1).unwrap()[0]
    };
    let is_blind =
        |it: &Outcome| matches!(it, Outcome::Applied { previous: Previous::AtMost(_), .. });
    let blind = (0..KEYS).map(&mut copy_of).filter(is_blind).count();
    assert_eq!(blind as u64, KEYS);
    assert_eq!(copy_of(7), Outcome::Duplicate);
    let expected: Vec<_> =
        [None].into_iter().chain((0..KEYS).map(|n| Some(stamp(1000 + n)))).collect();
    assert_eq!(previous_after_fill(&storage), expected);
}

#[test]
fn copies_around_a_blind_write_do_not_change_its_previous_stamp() {
    let disk = SimDisk::new(1);
    let mut storage = filled(&disk, ALL, true);
    let of = |n: u64, ms| event(&n.to_be_bytes(), ms, b"value");
    // An old copy before the write, in the same commit, and a racing one after the write.
    let writes =
        vec![copy(&of(7, 900)), apply(&of(7, 5000)), apply(&of(8, 5002)), copy(&of(8, 5001))];
    storage.commit(writes, Sync::Now, 1).unwrap();
    let expected = [1007, 1007, 1008, 5002].map(|ms| Some(stamp(ms)));
    assert_eq!(previous_after_fill(&storage), expected);
}

#[test]
fn a_limited_history_loses_no_previous_stamp_by_default() {
    let disk = SimDisk::new(1);
    let mut storage = filled(&disk, NEWEST, true);
    for ms in [5000, 6000] {
        assert!(overwrite(&disk, &mut storage, 7, ms) > 0);
        settle(&mut storage);
    }
    storage.request_full_merge();
    work_all(&mut storage, 1);
    assert_eq!(previous_after_fill(&storage), [Some(stamp(1007)), Some(stamp(5000))]);
}

#[test]
fn a_limited_history_can_be_blind_and_then_tells_the_stamp_that_it_dropped_last() {
    let disk = SimDisk::new(1);
    let mut storage = filled(&disk, NEWEST, false);
    for ms in [5000, 6000] {
        assert_eq!(overwrite(&disk, &mut storage, 7, ms), 0);
        settle(&mut storage);
    }
    storage.request_full_merge();
    work_all(&mut storage, 1);
    assert_eq!(previous_after_fill(&storage), [None, Some(stamp(5000))]);
}
