//! The tombstone floor: tombstones below it are dropped, and what they hid never returns.

use std::collections::BTreeMap;

use crate::support::*;
use starling_clock::{DiskId, Stamp};
use starling_storage::{
    Action, Config, CrashMode, Erasure, Event, Fault, FloorRequest, HistoryRetention, LogAnswer,
    LogRequest, Mode, Outcome, Progress, Provenance, Scan, ScanBudget, Scope, SimDisk, Storage,
    Sync, TombstoneFloor, Write, offline,
};

fn delete(key: &[u8], ms: u64) -> Event {
    Event { action: Action::Delete, ..event(key, ms, b"") }
}

fn commit(storage: &mut Storage, write: Write) -> Outcome {
    storage.commit(vec![write], Sync::Now, 1).unwrap()[0]
}

/// A storage with a key that was written, deleted and completely forgotten.
fn forgotten(disk: &SimDisk) -> Storage {
    let mut storage = open(disk);
    let one = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces(BTreeMap::from([(KEYSPACE, one)]));
    for event in [event(b"kept", 4, b"v"), event(b"gone", 5, b"v"), delete(b"gone", 7)] {
        assert!(matches!(commit(&mut storage, apply(&event)), Outcome::Applied { .. }));
    }
    storage.set_tombstone_floor(1, stamp(10));
    storage.rotate().unwrap();
    storage.request_full_merge();
    work_all(&mut storage, 1);
    let view = storage.view();
    assert_eq!(view.newest_stamp(1, KEYSPACE, b"gone").unwrap(), None, "the tombstone went");
    storage
}

/// Found by the simulator.
#[test]
fn a_retry_is_marked_although_its_key_has_left_no_trace() {
    let mut storage = open(&SimDisk::new(1));
    let request = starling_storage::RequestId { client: 9, sequence: 1 };
    commit(&mut storage, apply(&Event { request, ..delete(b"gone", 7) }));
    storage.set_tombstone_floor(1, stamp(10));
    storage.rotate().unwrap();
    storage.request_full_merge();
    work_all(&mut storage, 1);
    assert_eq!(storage.view().newest_stamp(1, KEYSPACE, b"gone").unwrap(), None);
    commit(&mut storage, copy(&Event { request, repeated: true, ..delete(b"gone", 12) }));
    let changes = storage.view().changes(2, 1, 1).unwrap();
    assert_eq!(changes[0].again, Some(stamp(7)));
}

fn check_refused(storage: &mut Storage) {
    let late = event(b"gone", 6, b"late");
    let end = storage.change_range().1;
    assert_eq!(commit(storage, copy(&late)), Outcome::BelowFloor { floor: stamp(10) });
    assert_eq!(commit(storage, apply(&late)), Outcome::Superseded { newest: stamp(10) });
    let at = event(b"new", 10, b"at the floor");
    assert_eq!(commit(storage, copy(&at)), Outcome::BelowFloor { floor: stamp(10) });
    assert_eq!(storage.change_range().1, end, "nothing was published");
    let view = storage.view();
    assert_eq!(view.get(1, KEYSPACE, b"gone", Stamp::MAX).unwrap(), None);
    assert_eq!(view.get(1, KEYSPACE, b"kept", Stamp::MAX).unwrap(), Some(event(b"kept", 4, b"v")));
}

#[test]
fn what_is_not_above_the_floor_stays_away_and_over_restarts_too() {
    let disk = SimDisk::new(1);
    let mut storage = forgotten(&disk);
    check_refused(&mut storage);
    drop(storage);
    for mode in [CrashMode::KeepAll, CrashMode::LoseUnsynced, CrashMode::Torn] {
        disk.restart(mode);
        check_refused(&mut open(&disk));
    }
    let above = Event { stamp: stamp(11), ..event(b"gone", 11, b"again") };
    let applied = commit(&mut open(&disk), apply(&above));
    assert!(matches!(applied, Outcome::Applied { newest: true, .. }), "{applied:?}");
}

#[test]
fn what_is_here_or_was_is_a_duplicate_below_the_floor_too() {
    let disk = SimDisk::new(1);
    let mut storage = forgotten(&disk);
    for known in [event(b"kept", 4, b"v"), event(b"gone", 5, b"v"), delete(b"gone", 7)] {
        assert_eq!(commit(&mut storage, copy(&known)), Outcome::Duplicate, "{known:?}");
        assert_eq!(commit(&mut storage, apply(&known)), Outcome::Duplicate, "{known:?}");
    }
}

#[test]
fn read_repair_of_a_dropped_tombstone_does_not_search_the_change_log() {
    let mut storage = forgotten(&SimDisk::new(1));
    let repair = copy_by(&delete(b"gone", 7), Provenance::ReadRepair);
    assert_eq!(commit(&mut storage, repair), Outcome::BelowFloor { floor: stamp(10) });
}

#[test]
fn an_older_version_of_a_key_with_a_newer_one_stays_away() {
    let disk = SimDisk::new(1);
    let mut storage = forgotten(&disk);
    let newer = event(b"gone", 20, b"newer");
    commit(&mut storage, apply(&newer));
    let late = event(b"gone", 6, b"late");
    assert_eq!(commit(&mut storage, copy(&late)), Outcome::BelowFloor { floor: stamp(10) });
    assert_eq!(commit(&mut storage, apply(&late)), Outcome::Superseded { newest: stamp(20) });
}

#[test]
fn other_partitions_have_floors_of_their_own() {
    let disk = SimDisk::new(1);
    let mut storage = forgotten(&disk);
    let other = Event { partition: 2, ..event(b"gone", 6, b"elsewhere") };
    let (provenance, mode) = (Provenance::Transfer, Mode::Copy);
    let applied = commit(&mut storage, Write::Apply { event: other, provenance, mode });
    assert!(matches!(applied, Outcome::Applied { .. }), "{applied:?}");
}

fn settle(storage: &mut Storage, ms: u64) -> Vec<u32> {
    let request = LogRequest::Floor(FloorRequest::Settle {
        up_to: stamp(ms),
        partitions: vec![1, 2],
        compared: true,
    });
    let answers = storage.serve_logs(&[request], 0, |_| {}).unwrap();
    storage.sync().unwrap();
    let [LogAnswer::Settled { partitions, .. }] = &answers[..] else { panic!("{answers:?}") };
    partitions.clone()
}

fn copy_by(event: &Event, provenance: Provenance) -> Write {
    Write::Apply { event: event.clone(), provenance, mode: Mode::Copy }
}

#[test]
fn a_partition_is_settled_once_its_events_are_in_the_log() {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    commit(&mut storage, apply(&event(b"pending", 5, b"v")));
    assert_eq!(settle(&mut storage, 10), [0; 0], "the stamp is not closed");
    storage.close(stamp(20));
    assert_eq!(settle(&mut storage, 10), [2]);
    assert_eq!(settle(&mut storage, 4), [1, 2]);
}

#[test]
fn what_is_settled_comes_only_from_replicas_and_what_is_collected_not_at_all() {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    storage.close(stamp(20));
    assert_eq!(settle(&mut storage, 10), [1, 2]);
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let mut storage = open(&disk);
    let refused = Outcome::BelowFloor { floor: stamp(10) };
    let hint = event(b"hint", 6, b"v");
    assert_eq!(commit(&mut storage, copy_by(&hint, Provenance::Hint)), refused);
    let applied = commit(&mut storage, copy_by(&event(b"log", 6, b"v"), Provenance::Log));
    assert!(matches!(applied, Outcome::Applied { .. }), "{applied:?}");
    let floor = TombstoneFloor { partition: 1, settled: stamp(10), collected: stamp(10) };
    storage
        .serve_logs(&[LogRequest::Floor(FloorRequest::Raise { floors: vec![floor] })], 0, |_| {})
        .unwrap();
    storage.sync().unwrap();
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let mut storage = open(&disk);
    assert_eq!(storage.tombstone_floors()[0], floor);
    let late = event(b"late", 7, b"v");
    assert_eq!(commit(&mut storage, copy_by(&late, Provenance::Log)), refused);
    drop(storage);
    // A disk with a new id may lack anything.
    offline::renew(&disk, DiskId(77)).unwrap();
    assert_eq!(open(&disk).tombstone_floors(), []);
}

/// A storage whose keyspace keeps the newest version of each key.
fn without_history(disk: &SimDisk) -> Storage {
    let mut storage = open_with(disk, Config::default()).unwrap();
    let one = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces(BTreeMap::from([(KEYSPACE, one)]));
    storage
}

fn commit_all(storage: &mut Storage, events: impl Iterator<Item = Event>) {
    let writes: Vec<Write> = events.map(|event| copy_by(&event, Provenance::Write)).collect();
    for writes in writes.chunks(500) {
        storage.commit(writes.to_vec(), Sync::Now, 1).unwrap();
    }
}

fn raise(storage: &mut Storage, ms: u64) {
    let floor = TombstoneFloor { partition: 1, settled: stamp(ms), collected: stamp(ms) };
    storage
        .serve_logs(&[LogRequest::Floor(FloorRequest::Raise { floors: vec![floor] })], 0, |_| {})
        .unwrap();
    work_all(storage, 1);
}

/// A keyspace that was dropped during an erasure lacks the erasure's deletes. An undrop finds the
/// keys that need one by a scan.
#[test]
fn an_erased_put_stays_until_a_delete_follows_it() {
    let mut storage = without_history(&SimDisk::new(1));
    let events = [event(b"told", 1, b"v"), event(b"untold", 2, b"v"), delete(b"told", 3)];
    commit_all(&mut storage, events.into_iter());
    let erase = |key: &[u8]| Erasure {
        keyspace: KEYSPACE,
        name: 0,
        partition: None,
        scope: Scope::Key(Scope::hash(key)),
        before: stamp(5),
    };
    storage.erase(&[erase(b"told"), erase(b"untold")], false);
    let merge_below = |storage: &mut Storage, floor_ms| {
        storage.rotate().unwrap();
        raise(storage, floor_ms);
        storage.request_full_merge();
        work_all(storage, 1);
    };
    let newest = |storage: &Storage, key: &[u8]| {
        storage.view().get(1, KEYSPACE, key, Stamp::MAX).unwrap().map(|it| (it.stamp, it.payload))
    };
    merge_below(&mut storage, 10);
    assert_eq!(newest(&storage, b"told"), None);
    assert_eq!(newest(&storage, b"untold"), Some((stamp(2), "".into())));

    commit(&mut storage, apply(&delete(b"untold", 11)));
    merge_below(&mut storage, 20);
    assert_eq!(newest(&storage, b"untold"), None);
}

#[test]
fn deleted_keys_leave_the_disk_although_nothing_else_is_written() {
    const KEYS: u64 = 10_000;
    let disk = SimDisk::new(1);
    let mut storage = without_history(&disk);
    // Does not compress.
    let word = |n: u64| (n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
    let payload = |n: u64| (40 * n..40 * (n + 1)).flat_map(word).collect::<Vec<u8>>();
    let put = |n: u64| event(&n.to_be_bytes(), 1 + n, &payload(n));
    commit_all(&mut storage, (0..KEYS).map(put));
    storage.rotate().unwrap();
    work_all(&mut storage, 1);
    let is_live = |n: &u64| n.is_multiple_of(10);
    let deleted = (0..KEYS).filter(|n| !is_live(n));
    commit_all(&mut storage, deleted.map(|n| delete(&n.to_be_bytes(), KEYS + 1 + n)));
    let used = |storage: &Storage| {
        let status = storage.status();
        status.table_bytes + status.wal_bytes
    };
    work_all(&mut storage, 1);
    let live: u64 = (0..KEYS).filter(is_live).map(|n| put(n).data_size() as u64).sum();
    assert!(8 * live < used(&storage), "the replicas have not agreed");
    raise(&mut storage, 2 * KEYS + 60_000);
    assert!(used(&storage) <= 2 * live, "{} of {live} bytes", used(&storage));
    let events = storage.view().digest(1).unwrap().events;
    assert_eq!(events, KEYS / 10);
}

/// Puts at the end of a queue and deletes at its front, while the replicas agree now and then, or
/// never. Returns whether a consumer finds the head without passing many events or blocks.
fn finds_head(agree: bool) -> bool {
    const LENGTH: u64 = 2_000;
    const ROUNDS: u64 = 10;
    let disk = SimDisk::new(1);
    let mut storage = without_history(&disk);
    for round in 0..ROUNDS {
        let (first, ms) = (round * LENGTH, round * 10 * LENGTH);
        let put = |n: u64| event(&n.to_be_bytes(), ms + n - first + 1, &[7; 100]);
        commit_all(&mut storage, (first..first + LENGTH).map(put));
        let pop = |n: u64| delete(&n.to_be_bytes(), ms + LENGTH + n - first + 1);
        commit_all(&mut storage, (first..first + LENGTH - 1).map(pop));
        storage.rotate().unwrap();
        work_all(&mut storage, 1);
        if agree {
            raise(&mut storage, ms + 3 * LENGTH);
        }
    }
    let calls = disk.calls();
    let budget = ScanBudget { live: 1, bytes: 0 };
    let scan = Scan { limit: 10, budget, ..Scan::new(1, KEYSPACE, b"") };
    let page = storage.view().scan_page(&scan).unwrap();
    let head = page.events.iter().find(|event| event.action == Action::Put);
    let is_head = |event: &Event| event.key[..] == (LENGTH - 1).to_be_bytes();
    head.is_some_and(is_head) && disk.calls() - calls <= 10
}

#[test]
fn the_head_of_a_queue_is_found_at_once() {
    assert!(finds_head(true));
    assert!(!finds_head(false), "the deletes are still there");
}

/// Whenever the power fails: once a tombstone is gone, the event it hid is refused.
#[test]
fn a_crash_at_any_call_lets_nothing_come_back() {
    for by_jobs in [false, true] {
        let calls = {
            let disk = SimDisk::new(1);
            run(&disk, by_jobs);
            disk.calls()
        };
        let mut gone = 0;
        for mode in [CrashMode::LoseUnsynced, CrashMode::Torn, CrashMode::KeepAll] {
            for call in 0..calls {
                let disk = SimDisk::new(call);
                disk.inject(call, Fault::Crash);
                run(&disk, by_jobs);
                disk.restart(mode);
                let mut storage = open(&disk);
                let newest = storage.view().newest_stamp(1, KEYSPACE, b"gone").unwrap();
                if newest.is_some() || storage.change_range().1 < 4 {
                    continue;
                }
                gone += 1;
                check_refused(&mut storage);
            }
        }
        assert!(gone > 3, "{gone}");
    }
}

/// Writes, deletes, raises the floor and merges, as far as the disk allows.
fn run(disk: &SimDisk, by_jobs: bool) {
    let Ok(mut storage) = open_with(disk, config()) else { return };
    let one = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces(BTreeMap::from([(KEYSPACE, one)]));
    for event in [event(b"kept", 4, b"v"), event(b"gone", 5, b"v"), delete(b"gone", 7)] {
        if storage.commit(vec![apply(&event)], Sync::Now, 1).is_err() {
            return;
        }
    }
    storage.set_tombstone_floor(1, stamp(10));
    if storage.rotate().is_err() {
        return;
    }
    storage.request_full_merge();
    if by_jobs {
        while let Some(mut job) = storage.begin_job(1) {
            while job.step() == Progress::Did {}
            if storage.finish_job(job).is_err() {
                return;
            }
        }
    }
    while let Ok(Progress::Did) = storage.work(1) {}
}
