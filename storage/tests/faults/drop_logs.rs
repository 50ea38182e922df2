//! A log is dropped atomically, whatever else is running and whenever the power fails, and
//! can return later.

use std::collections::{BTreeMap, BTreeSet};

use crate::support::*;
use starling_clock::Stamp;
use starling_storage::offline::verify;
use starling_storage::{
    Action, Change, Config, CrashMode, Digest, Error, Event, Fault, HistoryRetention, Job,
    KeyspaceId, LogId, Mode, Order, Outcome, Progress, Provenance, Scan, SimDisk, Storage, Sync,
    Write,
};

const GONE: LogId = LogId { keyspace: KEYSPACE, partition: 1 };
/// Its neighbours in the tree, in its partition and in the next.
const STAY: [LogId; 3] = [
    LogId { keyspace: KeyspaceId(76), partition: 1 },
    LogId { keyspace: KeyspaceId(78), partition: 1 },
    LogId { keyspace: KEYSPACE, partition: 2 },
];

fn in_log(LogId { keyspace, partition }: LogId, n: u64) -> Event {
    Event { partition, keyspace, ..event(&n.to_be_bytes(), 1000 + n, &[7; 60]) }
}

fn drop_gone(storage: &mut Storage) -> Result<(), Error> {
    storage.retain_logs(|log| log != GONE, 1)
}

fn transfer(event: &Event) -> Write {
    Write::Apply { event: event.clone(), provenance: Provenance::Transfer, mode: Mode::Copy }
}

fn put(storage: &mut Storage, event: &Event) {
    let outcome = storage.commit(vec![transfer(event)], Sync::Now, 1).unwrap()[0];
    assert!(matches!(outcome, Outcome::Applied { .. }), "{outcome:?}");
}

fn fill_all(storage: &mut Storage, from: u64, count: u64) {
    for n in from..from + count {
        for log in STAY.into_iter().chain([GONE]) {
            put(storage, &in_log(log, n));
        }
    }
}

fn digest_of(events: &[Event]) -> Digest {
    let mut digest = Digest::default();
    for event in events {
        digest.add(event.id().hash());
    }
    digest
}

/// The events of a log, checked across all ways to read them.
fn events(storage: &Storage, log: LogId) -> Vec<Event> {
    let (view, LogId { keyspace, partition }) = (storage.view(), log);
    let mut events = view.partition_events(partition, None, usize::MAX, usize::MAX).unwrap().events;
    assert_eq!(view.digest(partition).unwrap(), digest_of(&events));
    events.retain(|event| event.keyspace == keyspace);
    let digests = view.keyspace_digests(partition, Stamp::MAX).unwrap().unwrap();
    let digest = digests.iter().find(|it| it.keyspace == keyspace).map(|it| it.settled);
    assert_eq!(digest.unwrap_or_default(), digest_of(&events));
    assert_eq!(storage.log_sizes().unwrap().contains_key(&log), !events.is_empty());
    let scan = Scan::new(partition, keyspace, b"");
    assert_eq!(view.scan_page(&scan).unwrap().events, events, "one version each");
    let backwards = view.scan_page(&Scan { order: Order::Descending, ..scan }).unwrap().events;
    assert!(backwards.iter().rev().eq(&events));
    let span = view.scan_partitions(&Scan::new(0, keyspace, b""), 3, 1).unwrap().events;
    assert!(span.iter().filter(|event| event.partition == partition).eq(&events));
    for n in 0..200_u64 {
        let key = n.to_be_bytes();
        let wanted = events.iter().find(|event| event.key == key.as_slice());
        let found = view.get(partition, keyspace, &key, Stamp::MAX).unwrap();
        assert_eq!(found.as_ref(), wanted);
        let (from, to, order) = (Stamp::ZERO, Stamp::MAX, Order::Descending);
        let versions = view.versions(partition, keyspace, &key, from, to, order, 9, 9999).unwrap();
        assert_eq!(versions.events.first(), wanted);
    }
    events
}

fn expected(log: LogId, numbers: impl IntoIterator<Item = u64>) -> Vec<Event> {
    numbers.into_iter().map(|n| in_log(log, n)).collect()
}

fn check_others(storage: &Storage) {
    for log in STAY {
        assert_eq!(events(storage, log), expected(log, 0..105));
    }
}

/// Events of all logs in tables, in frozen memtables and in the active one.
fn everywhere(disk: &SimDisk) -> Storage {
    let mut storage = open(disk);
    fill_all(&mut storage, 0, 95);
    work_all(&mut storage, 1);
    fill_all(&mut storage, 95, 5);
    storage.rotate().unwrap();
    fill_all(&mut storage, 100, 5);
    assert!(storage.status().tables > 0);
    assert_eq!(events(&storage, GONE), expected(GONE, 0..105));
    storage
}

#[test]
fn nothing_of_it_is_left_and_all_of_the_others_is() {
    for mode in [CrashMode::LoseUnsynced, CrashMode::Torn, CrashMode::KeepAll] {
        let disk = SimDisk::new(1);
        let mut storage = everywhere(&disk);
        drop_gone(&mut storage).unwrap();
        for restart in [false, true, true] {
            if restart {
                drop(storage);
                disk.restart(mode);
                storage = open(&disk);
            }
            assert_eq!(events(&storage, GONE), []);
            check_others(&storage);
        }
        work_all(&mut storage, 1);
        assert_eq!(events(&storage, GONE), []);
        check_others(&storage);
        drop(storage);
        assert_eq!(verify(&disk, |_, _| {}).unwrap().damage, []);
    }
}

#[test]
fn what_comes_afterwards_stays() {
    let disk = SimDisk::new(1);
    let mut storage = everywhere(&disk);
    drop_gone(&mut storage).unwrap();
    // Repeat some of them, with the same stamps.
    for n in (40..60).chain(150..160) {
        put(&mut storage, &in_log(GONE, n));
    }
    for step in 0..4 {
        match step {
            1 => work_all(&mut storage, 1),
            2 => {
                storage.rotate().unwrap();
                storage.request_full_merge();
                work_all(&mut storage, 1);
            }
            3 => {
                drop(storage);
                disk.restart(CrashMode::LoseUnsynced);
                storage = open(&disk);
            }
            _ => {}
        }
        assert_eq!(events(&storage, GONE), expected(GONE, (40..60).chain(150..160)));
        check_others(&storage);
    }
    drop_gone(&mut storage).unwrap();
    assert_eq!(events(&storage, GONE), []);
}

#[test]
fn an_event_that_comes_again_is_applied_and_published_again_once() {
    let disk = SimDisk::new(1);
    let mut storage = everywhere(&disk);
    let again = in_log(GONE, 3);
    let known = storage.commit(vec![transfer(&again)], Sync::Now, 1).unwrap();
    assert_eq!(known, [Outcome::Duplicate]);
    drop_gone(&mut storage).unwrap();
    put(&mut storage, &again);
    let known = storage.commit(vec![transfer(&again)], Sync::Now, 1).unwrap();
    assert_eq!(known, [Outcome::Duplicate]);
    let changes = storage.view().changes(1, usize::MAX, usize::MAX).unwrap();
    let of_it: Vec<&Change> = changes.iter().filter(|change| change.event == again).collect();
    assert_eq!(of_it.len(), 2, "before and after");
}

#[test]
fn its_tombstone_floor_stays() {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    let one = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces(BTreeMap::from([(KEYSPACE, one)]));
    put(&mut storage, &event(b"kept", 4, b"v"));
    put(&mut storage, &event(b"gone", 5, b"v"));
    put(&mut storage, &Event { action: Action::Delete, ..event(b"gone", 7, b"") });
    storage.set_tombstone_floor(GONE.partition, stamp(10));
    storage.rotate().unwrap();
    storage.request_full_merge();
    work_all(&mut storage, 1);
    let late = event(b"other", 6, b"v");
    let refused = storage.commit(vec![transfer(&late)], Sync::Now, 1).unwrap();
    assert_eq!(refused, [Outcome::BelowFloor { floor: stamp(10) }]);
    drop_gone(&mut storage).unwrap();
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let mut storage = open(&disk);
    assert_eq!(storage.log_sizes().unwrap(), BTreeMap::new());
    assert_eq!(storage.commit(vec![transfer(&late)], Sync::Now, 1).unwrap(), refused);
}

/// Jobs that started before the drop write what they read before it.
#[test]
fn jobs_that_are_out_bring_nothing_back() {
    for steps in 0..12 {
        let disk = SimDisk::new(1);
        let mut storage = everywhere(&disk);
        storage.request_full_merge();
        let mut jobs: Vec<_> = std::iter::from_fn(|| storage.begin_job(1)).collect();
        assert!(jobs.iter().any(Job::is_flush));
        for job in &mut jobs {
            for _ in 0..steps {
                job.step();
            }
        }
        drop_gone(&mut storage).unwrap();
        for n in 50..55 {
            put(&mut storage, &in_log(GONE, n));
        }
        for mut job in jobs {
            while job.step() == Progress::Did {}
            storage.finish_job(job).unwrap();
            assert_eq!(events(&storage, GONE), expected(GONE, 50..55));
            check_others(&storage);
        }
        while let Some(mut job) = storage.begin_job(1) {
            while job.step() == Progress::Did {}
            storage.finish_job(job).unwrap();
        }
        drop(storage);
        disk.restart(CrashMode::LoseUnsynced);
        let storage = open(&disk);
        assert_eq!(events(&storage, GONE), expected(GONE, 50..55));
        check_others(&storage);
    }
}

/// However little of a table it is, and also if a restart comes first.
#[test]
fn its_room_is_free_without_a_request() {
    for restart in [false, true] {
        let [with, without] = [20, 0].map(|count| {
            let disk = SimDisk::new(1);
            let mut storage = open(&disk);
            (0..400).for_each(|n| put(&mut storage, &in_log(STAY[0], n)));
            (0..count).for_each(|n| put(&mut storage, &in_log(GONE, n)));
            storage.rotate().unwrap();
            storage.request_full_merge();
            work_all(&mut storage, 1);
            drop_gone(&mut storage).unwrap();
            if restart {
                drop(storage);
                storage = open(&disk);
            }
            work_all(&mut storage, 1);
            storage.status().table_bytes
        });
        assert_eq!(with, without);
    }
}

#[test]
fn a_full_disk_gets_its_room() {
    let disk = SimDisk::new(1);
    let config = Config { reserve_bytes: 64 << 10, ..config() };
    let mut storage = open_with(&disk, config).unwrap();
    fill_all(&mut storage, 0, 100);
    work_all(&mut storage, 1);
    fill_all(&mut storage, 100, 5);
    disk.set_capacity(Some(disk.used()));
    drop_gone(&mut storage).unwrap();
    assert_eq!(events(&storage, GONE), []);
    check_others(&storage);
}

#[test]
fn sizes_are_about_those_of_the_events() {
    let mut storage = open(&SimDisk::new(1));
    let counts = [(STAY[0], 100), (GONE, 900), (STAY[2], 300)];
    for (log, count) in counts {
        (0..count).for_each(|n| put(&mut storage, &in_log(log, n)));
    }
    work_all(&mut storage, 1);
    let sizes = storage.log_sizes().unwrap();
    assert_eq!(sizes.len(), counts.len());
    for (log, count) in counts {
        assert!((60..200).contains(&(sizes[&log] / count)), "{sizes:?}");
    }
}

/// So a directory stays one that the releases without ring changes can open.
#[test]
fn nothing_is_written_if_nothing_is_dropped_or_flagged() {
    let disk = SimDisk::new(1);
    let mut storage = everywhere(&disk);
    let all = STAY.map(|log| (log.keyspace, HistoryRetention::default()));
    storage.set_keyspaces(all[1..].iter().copied().collect());
    let (manifest, next) = (disk.contents("tables/MANIFEST"), storage.status().wal_next);
    storage.retain_logs(|log| log.keyspace != STAY[0].keyspace, 1).unwrap();
    storage.set_learning(BTreeSet::new(), 1).unwrap();
    assert_eq!(disk.contents("tables/MANIFEST"), manifest);
    assert_eq!(storage.status().wal_next, next);
}

/// Whenever the power or the disk fails, or the disk is full, the log is either complete or
/// gone, and the others are unaffected.
#[test]
fn a_fault_at_any_call_drops_all_of_it_or_nothing() {
    let calls = {
        let disk = SimDisk::new(1);
        run(&disk);
        disk.calls()
    };
    let (mut dropped, mut kept) = (0, 0);
    let crashes = [CrashMode::LoseUnsynced, CrashMode::Torn, CrashMode::KeepAll];
    let faults = [Fault::Io, Fault::Full].map(|fault| (fault, CrashMode::LoseUnsynced));
    for (fault, mode) in crashes.map(|mode| (Fault::Crash, mode)).into_iter().chain(faults) {
        for call in 0..calls {
            let disk = SimDisk::new(call);
            disk.inject(call, fault);
            let promised = run(&disk);
            for _ in 0..2 {
                disk.restart(mode);
                let storage = open(&disk);
                let view = storage.view();
                let page = view.partition_events(GONE.partition, None, usize::MAX, usize::MAX);
                let found = page.unwrap().events;
                let count = |log| found.iter().filter(|event| event.log() == log).count() as u64;
                let (gone, stays) = (count(GONE), count(STAY[1]));
                assert_eq!(storage.status().pending_events, gone + stays);
                assert!(promised.stays <= stays, "{promised:?}: {stays} at call {call}");
                if promised.dropped {
                    let since = promised.gone..=promised.gone + 1;
                    assert!(since.contains(&gone), "{promised:?}: {gone} at call {call}");
                    dropped += 1;
                } else {
                    let whole = promised.gone..=promised.gone + 1;
                    let was_dropped = promised.asked && gone == 0;
                    assert!(was_dropped || whole.contains(&gone), "{promised:?}: {gone}");
                    kept += 1;
                }
            }
        }
    }
    assert!(20 < dropped && 20 < kept, "{dropped}, {kept}");
}

/// The expected contents.
#[derive(Clone, Copy, Debug, Default)]
struct Promised {
    gone: u64,
    stays: u64,
    asked: bool,
    dropped: bool,
}

/// Fills, drops the log in between, and continues, as far as the disk allows.
fn run(disk: &SimDisk) -> Promised {
    let mut promised = Promised::default();
    let Ok(mut storage) = open_with(disk, config()) else { return promised };
    for n in 0..60 {
        if n == 40 {
            promised.asked = true;
            if drop_gone(&mut storage).is_err() {
                return promised;
            }
            (promised.dropped, promised.gone) = (true, 0);
        }
        for log in [GONE, STAY[1]] {
            let write = transfer(&in_log(log, n));
            if storage.commit(vec![write], Sync::Now, 1).is_err() {
                return promised;
            }
            match log {
                GONE => promised.gone += 1,
                _ => promised.stays += 1,
            }
        }
        if n % 20 < 18 && storage.work(1).is_err() {
            return promised;
        }
    }
    while let Ok(Progress::Did) = storage.work(1) {}
    promised
}
