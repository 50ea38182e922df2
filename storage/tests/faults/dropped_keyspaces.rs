//! All data of a dropped keyspace is removed from the disk, and nothing else.

use std::collections::BTreeMap;

use crate::support::*;
use bytes::Bytes;
use starling_clock::NodeId;
use starling_storage::{
    Ballot, Config, Disk, Error, Event, HistoryRetention, KeyspaceId, LogId, LogRequest, Progress,
    SimDisk, Storage, Sync, Write,
};

const DROPPED: KeyspaceId = KeyspaceId(78);

fn put(storage: &mut Storage, keyspace: KeyspaceId, numbers: std::ops::Range<u64>) {
    for n in numbers {
        let partition = u32::try_from(n % 4).unwrap();
        let event = Event { partition, keyspace, ..event(&n.to_be_bytes(), 1000 + n, &[7; 60]) };
        storage.commit(vec![apply(&event)], Sync::Now, 1).unwrap();
    }
}

fn count(storage: &Storage, keyspace: KeyspaceId) -> usize {
    let view = storage.view();
    let events = |partition| view.partition_events(partition, None, 9999, usize::MAX).unwrap();
    let events = (0..4).flat_map(|partition| events(partition).events);
    events.filter(|event| event.keyspace == keyspace).count()
}

fn table_bytes(storage: &Storage) -> u64 {
    storage.status().table_bytes
}

fn keep(storage: &mut Storage, keyspaces: &[KeyspaceId]) {
    let all = HistoryRetention::default();
    storage.set_keyspaces(keyspaces.iter().map(|&it| (it, all)).collect::<BTreeMap<_, _>>());
}

#[test]
fn much_goes_at_once_and_little_with_the_next_merges() {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    keep(&mut storage, &[KEYSPACE, DROPPED]);
    put(&mut storage, KEYSPACE, 0..200);
    put(&mut storage, DROPPED, 0..200);
    storage.rotate().unwrap();
    work_all(&mut storage, 1);
    let before = table_bytes(&storage);
    // Some are in the memtable too.
    put(&mut storage, DROPPED, 200..220);
    keep(&mut storage, &[KEYSPACE]);
    work_all(&mut storage, 1);
    assert_eq!((count(&storage, DROPPED), count(&storage, KEYSPACE)), (0, 200));
    assert!(table_bytes(&storage) < before * 2 / 3, "the disk has room again");

    // After a restart nothing is removed before the keyspaces are known, and then it is.
    put(&mut storage, KEYSPACE, 200..210);
    drop(storage);
    let mut storage = open(&disk);
    work_all(&mut storage, 1);
    assert_eq!(count(&storage, KEYSPACE), 210);
    keep(&mut storage, &[DROPPED]);
    storage.rotate().unwrap();
    storage.request_full_merge();
    work_all(&mut storage, 1);
    assert_eq!(count(&storage, KEYSPACE), 0);
    assert!(disk.list("tables").unwrap().len() <= 2);
}

/// Runs all background work as the node does: as concurrent jobs, or step by step. Does not give up
/// at the first full disk.
fn work_on(storage: &mut Storage, by_jobs: bool) {
    let mut failures = 0;
    while failures < 5 {
        let mut results = Vec::new();
        if by_jobs {
            let mut jobs: Vec<_> = std::iter::from_fn(|| storage.begin_job(1)).collect();
            for job in &mut jobs {
                while job.step() == Progress::Did {}
            }
            let finish = |job| storage.finish_job(job).map(|()| Progress::Did);
            results.extend(jobs.into_iter().map(finish));
            results.push(storage.upkeep(1));
        } else {
            results.push(storage.work(1));
        }
        if results.iter().all(|result| matches!(result, Ok(Progress::Idle))) {
            return;
        }
        let is_full = |result: &Result<Progress, Error>| match result {
            Ok(progress) => *progress == Progress::Idle,
            Err(Error::Full { .. }) => true,
            Err(error) => panic!("{error}"),
        };
        failures += usize::from(results.iter().all(is_full));
    }
}

#[test]
fn a_full_disk_has_room_again_once_a_keyspace_is_dropped() {
    for (by_jobs, restarts) in [(false, false), (true, false), (false, true), (true, true)] {
        let disk = SimDisk::new(1);
        let config = Config { reserve_bytes: 6000, change_bytes_max: 6000, ..config() };
        let mut storage = open_with(&disk, config.clone()).unwrap();
        keep(&mut storage, &[KEYSPACE, DROPPED]);
        work_on(&mut storage, by_jobs);
        put(&mut storage, KEYSPACE, 0..50);
        for from in (0..500).step_by(50) {
            put(&mut storage, DROPPED, from..from + 50);
            work_on(&mut storage, by_jobs);
        }
        storage.rotate().unwrap();
        work_on(&mut storage, by_jobs);
        disk.set_capacity(Some(disk.used() + 3000));
        let more = |n: u64| {
            let event = event(&n.to_be_bytes(), 5000 + n, &[9; 60]);
            vec![apply(&Event { keyspace: DROPPED, ..event })]
        };
        let mut refused = 0;
        for n in 0..5000 {
            let result = storage.commit(more(n), Sync::Now, 1);
            let is_refused = matches!(result, Err(Error::Full { .. } | Error::Busy { .. }));
            refused = if is_refused { refused + 1 } else { 0 };
            if refused == 10 {
                break;
            }
            work_on(&mut storage, by_jobs);
        }
        assert_eq!(refused, 10, "the disk is full for good");
        let (full, tables) = (disk.used(), table_bytes(&storage));
        // Replicas go on voting about their logs.
        let vote = |round| {
            let (log, ballot) =
                (LogId { keyspace: KEYSPACE, partition: 0 }, Ballot { round, node: NodeId(1) });
            LogRequest::Prepare { log, ballot, decided: (0, Ballot::default()) }
        };
        let mut votes = (1..10_000).map(|round| storage.serve_logs(&[vote(round)], 0, |_| {}));
        assert!(votes.any(|vote| vote.is_err()));

        // The record that the node writes when a keyspace is dropped.
        let (name, value) = ("keyspaces".to_owned(), Bytes::from(vec![1; 300]));
        let note = Write::Meta { name, value };
        storage.commit(vec![note], Sync::Now, 1).unwrap();
        if restarts {
            drop(storage);
            storage = open_with(&disk, config.clone()).unwrap();
        }
        keep(&mut storage, &[KEYSPACE]);
        work_on(&mut storage, by_jobs);
        let case = format!("by jobs: {by_jobs}, restarts: {restarts}, {:?}", storage.status());
        assert!(table_bytes(&storage) < tables / 2, "{tables}, {case}");
        assert!(disk.used() < full * 3 / 4, "{full}, {}, {case}", disk.used());
        assert_eq!((count(&storage, DROPPED), count(&storage, KEYSPACE)), (0, 50), "{case}");
        put(&mut storage, KEYSPACE, 50..100);
        assert_eq!(count(&storage, KEYSPACE), 100);
    }
}
