//! Erased values leave the disk without being hurried, and whenever the power fails.

use starling_storage::{
    Config, CrashMode, Disk, Erasure, Event, Fault, HistoryRetention, Progress, PurgeStage, Scope,
    SimDisk, Storage, offline,
};

use crate::support::large::*;
use crate::support::*;

const DAY_MS: u64 = 86_400_000;
const SECRET: &[u8] = b"q8ZxK2mVw7RbT4nLc9YdH3sJ";

fn start(disk: &SimDisk) -> Storage {
    let mut storage =
        open_with(disk, Config { change_age_ms_max: 7 * DAY_MS, ..roomy(16 << 10) }).unwrap();
    storage.set_keyspaces([(KEYSPACE, HistoryRetention::default())].into());
    storage
}

fn erasure(key: &[u8]) -> Erasure {
    Erasure {
        keyspace: KEYSPACE,
        name: 0,
        partition: None,
        scope: Scope::Key(Scope::hash(key)),
        before: stamp(9000),
    }
}

/// The secret is in small values, and in large ones that tables share with the change log.
fn erased() -> (SimDisk, Storage) {
    let disk = SimDisk::new(1);
    let mut storage = start(&disk);
    share(&mut storage);
    for (ms, others) in (2000..).step_by(2).zip(events(40).chunks(10)) {
        put_all(&mut storage, others);
        put_all(
            &mut storage,
            &[
                event(b"ada", ms, SECRET),
                event(b"ada", ms + 1, &[SECRET, &others[0].payload].concat()),
            ],
        );
    }
    storage.erase(&[erasure(b"ada")], false);
    (disk, storage)
}

fn has_secret(disk: &SimDisk, path: &str) -> bool {
    match disk.contents(path) {
        Some(bytes) => bytes.windows(16).any(|it| *it == SECRET[4..20]),
        None => disk
            .list(path)
            .unwrap()
            .iter()
            .any(|name| has_secret(disk, format!("{path}/{name}").trim_start_matches('/'))),
    }
}

fn check_values(storage: &Storage) {
    let get =
        |key: &[u8]| storage.view().get(1, KEYSPACE, key, stamp(9000)).unwrap().unwrap().payload;
    assert!(get(b"ada").is_empty());
    assert!(events(40).iter().all(|Event { key, payload, .. }| get(key) == payload));
}

#[test]
fn the_tables_are_purged_after_a_day_and_the_change_log_when_it_is_due() {
    let (disk, storage) = erased();
    drop(storage);
    for (days, stage, has) in [
        (0, PurgeStage::Scheduled, [true, true]),
        (1, PurgeStage::ChangeLog, [false, true]),
        (9, PurgeStage::Done, [false, false]),
    ] {
        let mut storage = start(&disk);
        work_all(&mut storage, 10_000 + days * DAY_MS);
        assert_eq!(
            (storage.erasure_report().stage, ["tables", ""].map(|it| has_secret(&disk, it))),
            (stage, has)
        );
        check_values(&storage);
    }
}

#[test]
fn a_purge_survives_a_power_cut_at_any_call() {
    for calls in 0.. {
        let (disk, mut storage) = erased();
        disk.inject(disk.calls() + calls, Fault::Crash);
        storage.erase(&[], true);
        // No cut takes these events, so the change log keeps them until it is due.
        for now_ms in [10_000, 9 * DAY_MS] {
            while matches!(storage.work(now_ms), Ok(Progress::Did)) && !disk.is_crashed() {}
        }
        let was_cut = disk.is_crashed();
        drop(storage);
        disk.clear_faults();
        disk.restart(CrashMode::LoseUnsynced);
        let mut storage = start(&disk);
        check_values(&storage);
        storage.erase(&[], true);
        for days in [9, 18] {
            work_all(&mut storage, days * DAY_MS);
        }
        assert_eq!((storage.erasure_report().purged, has_secret(&disk, "")), (1, false), "{calls}");
        check_values(&storage);
        if !was_cut {
            break;
        }
    }
}

#[test]
fn a_damaged_record_costs_no_other_erasure_and_can_be_brought_again() {
    let (disk, mut storage) = erased();
    let digest = storage.erase(&[erasure(b"bob")], false).digest;
    drop(storage);
    let damaged = || {
        let report = offline::verify(&disk, |_, _| {}).unwrap();
        report.damage.into_iter().map(|it| it.file).collect::<Vec<_>>()
    };
    assert!(damaged().is_empty());
    disk.flip_bit("erasures", 30, 0);
    assert_eq!(damaged(), ["erasures"]);
    let mut storage = start(&disk);
    assert_eq!(storage.erasures(), [erasure(b"bob")]);
    storage.erase(&[erasure(b"ada")], false);
    drop(storage);
    assert!(damaged().is_empty());
    assert_eq!(start(&disk).erasure_report().digest, digest);
}
