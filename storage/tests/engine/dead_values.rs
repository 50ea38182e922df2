//! The space of large values that no history keeps comes back without further writes.

use starling_storage::offline::verify;
use starling_storage::{
    Action, Config, CrashMode, Error, Event, HistoryRetention, KeyspaceId, Progress, SimDisk,
    Storage, Sync,
};

use crate::support::large::*;
use crate::support::*;

const SMALL: KeyspaceId = KeyspaceId(5);
const NEWEST: HistoryRetention = HistoryRetention { versions_max: Some(1), age_ms_max: None };

fn open_keeping(disk: &SimDisk, history: HistoryRetention) -> Storage {
    let mut storage =
        open_with(disk, Config { reserve_bytes: 150 << 10, ..roomy(96 << 10) }).unwrap();
    storage.set_keyspaces([(KEYSPACE, history), (SMALL, HistoryRetention::default())].into());
    storage
}

/// Writes 300 large values beside many small ones, and then `action` over all but each tenth.
fn written(history: HistoryRetention, shares: bool, action: Action) -> (SimDisk, Storage) {
    let disk = SimDisk::new(1);
    let mut storage = open_keeping(&disk, history);
    if shares {
        share(&mut storage);
    }
    let small = |n: u64| Event { keyspace: SMALL, ..event(&n.to_be_bytes(), 500, b"v") };
    put_all(&mut storage, &(0..2000).map(small).collect::<Vec<_>>());
    put_all(&mut storage, &events(300));
    storage.request_full_merge();
    work_all(&mut storage, 1);
    let over = |n: u64| apply(&Event { action, ..event(&n.to_be_bytes(), 2000 + n, b"") });
    storage.commit((0..300).filter(|n| n % 10 != 0).map(over).collect(), Sync::Now, 1).unwrap();
    (disk, storage)
}

/// Lets a minute pass; returns how many bytes the tables then take, in percent of the large values.
fn wait(storage: &mut Storage, from_ms: u64) -> u64 {
    for now_ms in (from_ms..from_ms + 60_000).step_by(1000) {
        for _ in 0..2000 {
            match storage.work(now_ms) {
                Ok(Progress::Did) => {}
                Ok(Progress::Idle) | Err(Error::Full { .. }) => break,
                Err(error) => panic!("{error}"),
            }
        }
    }
    storage.status().table_bytes * 100 / (300 * SIZE as u64)
}

fn check_rest(disk: &SimDisk, storage: Storage) {
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    assert_eq!(verify(disk, |_, _| {}).unwrap().damage, []);
    let storage = open_keeping(disk, NEWEST);
    for (n, event) in (0..).zip(events(300)) {
        let found = get(&storage, &event).unwrap().unwrap();
        let gone = storage.view().horizon(1, KEYSPACE, &event.key).unwrap().map(|it| it.gone);
        if n % 10 == 0 {
            assert_eq!((found, gone), (event, None));
        } else {
            assert_eq!((found.stamp, gone), (stamp(2000 + n), Some(event.stamp)));
        }
    }
}

#[test]
fn deleted_and_replaced_values_go_from_segments_and_from_tables() {
    for (shares, action) in [(true, Action::Delete), (true, Action::Put), (false, Action::Delete)] {
        let (disk, mut storage) = written(NEWEST, shares, action);
        let left = wait(&mut storage, 3000);
        assert!(left < 25, "{shares}, {action:?}: {left}");
        check_rest(&disk, storage);
    }
}

#[test]
fn they_go_on_a_full_disk_after_a_restart() {
    let (disk, storage) = written(NEWEST, true, Action::Delete);
    drop(storage);
    let mut storage = open_keeping(&disk, NEWEST);
    disk.set_capacity(Some(disk.used()));
    let left = wait(&mut storage, 3000);
    assert!(left < 25, "{left}");
    fill(&mut storage, 5000, 1);
    check_rest(&disk, storage);
}

#[test]
fn they_stay_for_as_long_as_their_history() {
    let two = HistoryRetention { versions_max: Some(2), age_ms_max: None };
    assert!(100 <= wait(&mut written(two, true, Action::Delete).1, 3000));
    let aged = HistoryRetention { versions_max: None, age_ms_max: Some(100_000) };
    let (disk, mut storage) = written(aged, true, Action::Delete);
    assert!(100 <= wait(&mut storage, 3000));
    assert!(wait(&mut storage, 103_000) < 25);
    check_rest(&disk, storage);
}
