//! Requests that are repeated after the change log has dropped them.

use super::archive::{HOUR_MS, OTHER, cut_all, fill, small, work_all};
use super::batches::{batch, produce};
use super::*;
use crate::{Disk, Earlier, Erasure, Fault, HistoryRetention, Progress, Scope};

fn open_with(disk: &SimDisk, config: Config) -> Storage {
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let mut storage = Storage::open(Arc::new(disk.clone()), config, identity).unwrap();
    storage.set_log_retentions(policies(&[]));
    let newest = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([(LOG.keyspace, newest), (OTHER, newest)].into());
    storage
}

fn restart(disk: &SimDisk, storage: Storage) -> Storage {
    let config = storage.config.clone();
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    open_with(disk, config)
}

/// What is left of the write of the key `k` at this time.
fn earlier(storage: &Storage, ms: u64) -> Option<Earlier> {
    storage.find_request(LOG.partition, LOG.keyspace, b"k", event("k", ms).request).unwrap()
}

fn is_recognized(storage: &Storage, ms: u64) -> bool {
    match earlier(storage, ms) {
        Some(Earlier::Kept(event)) => event.stamp == stamp(ms),
        other => other == Some(Earlier::Dropped(stamp(ms))),
    }
}

#[test]
fn every_kind_of_write_is_recognized_for_its_time_and_no_longer() {
    let disk = SimDisk::new(1);
    let mut storage = open_with(&disk, small());
    let send = |storage: &mut Storage, ms| produce(storage, batch(ms, 0, &["b".into()]));
    assert_eq!(send(&mut storage, 1), ConditionOutcome::Taken);
    fill(&mut storage, 2..401);
    storage.request_full_merge();
    work_all(&mut storage, 401);
    let mut storage = restart(&disk, storage);
    work_all(&mut storage, HOUR_MS);
    assert!(400 < storage.change_range().0 && disk.list("requests").unwrap().len() < 10);
    assert!((2..401).all(|ms| is_recognized(&storage, ms)));
    assert_eq!(earlier(&storage, 2), Some(Earlier::Dropped(stamp(2))));
    assert_eq!(earlier(&storage, 401), None);

    let again = Event { stamp: stamp(500), repeated: true, ..event("k", 2) };
    let writes = [
        OrderedWrite::Conditional(again.clone(), Expected::Absent),
        OrderedWrite::Update(again.clone(), Expected::Older),
        OrderedWrite::Records(vec![again], vec![Expected::Older]),
    ];
    let evaluated = CutBuilder::new(&mut storage, LOG)
        .evaluate_writes(&writes.map(stamped), &BTreeSet::new(), true)
        .unwrap();
    let repeated = ConditionOutcome::Repeated {
        stamp: stamp(2),
        offset: None,
        revision: None,
        variation: Variation::default(),
    };
    assert_eq!(evaluated.outcomes, vec![repeated; 3]);
    assert!(matches!(send(&mut storage, 501), ConditionOutcome::Repeated { .. }));

    work_all(&mut storage, 3 * HOUR_MS);
    assert_eq!(disk.list("requests").unwrap(), [""; 0]);
    assert_eq!(earlier(&storage, 2), None);
}

#[test]
fn a_long_change_log_is_searched_to_its_beginning() {
    let disk = SimDisk::new(1);
    let config = Config { change_bytes_max: 1 << 30, ..small() };
    let mut storage = open_with(&disk, config);
    for ms in 1..81 {
        put(&mut storage, "k", ms);
        storage.changes.begin_segment(ms).unwrap();
        work_all(&mut storage, ms);
    }
    assert!(1 < storage.changes.searched_from() && storage.change_range().0 == 1);
    assert!((1..81).all(|ms| earlier(&storage, ms) == Some(Earlier::Kept(event("k", ms)))));
}

/// The last attempt arrives first, and the earlier ones are copied afterwards.
#[test]
fn many_attempts_are_marked_after_their_traces_have_moved_to_a_file() {
    let mut storage = open_with(&SimDisk::new(1), Config::default());
    let stamps: Vec<u64> = (10..300).collect();
    for ms in [299].into_iter().chain(10..299) {
        let request = RequestId { client: 5, sequence: 1 };
        apply(&mut storage, Mode::Copy, &Event { request, repeated: true, ..event("k", ms) });
    }
    let attempts_end = storage.changes.next();
    for ms in 1000..1080 {
        put(&mut storage, "other", ms);
        storage.changes.begin_segment(ms).unwrap();
        work_all(&mut storage, ms);
    }
    assert!(attempts_end <= storage.changes.searched_from());
    storage.close(stamp(400));
    let mut events = cut(&mut storage, 400, &stamps).events;
    events.retain(|(_, marks)| !marks.has(Marks::AGAIN));
    assert_eq!(events, [(stamp(10), Marks::NONE)]);
}

#[test]
fn a_hurried_erasure_keeps_the_requests_of_all_keys() {
    let disk = SimDisk::new(1);
    let mut storage = open_with(&disk, Config { change_bytes_max: 1 << 30, ..small() });
    // No event may wait for a cut, as the neighbour's events of `fill` do.
    for ms in 1..21 {
        put(&mut storage, "k", ms);
    }
    cut_all(&mut storage, 20).unwrap();
    let scope = Scope::Key(Scope::hash(b"k"));
    let erasure =
        Erasure { keyspace: LOG.keyspace, name: 0, partition: None, scope, before: stamp(20) };
    storage.erase(&[erasure], true);
    let Some(Earlier::Kept(erased)) = earlier(&storage, 1) else { panic!("it is not purged yet") };
    assert!(erased.payload.is_empty());
    work_all(&mut storage, 21);
    let storage = restart(&disk, storage);
    assert!(1 < storage.change_range().0);
    assert!((1..21).all(|ms| is_recognized(&storage, ms)));
}

#[test]
fn a_hurried_erasure_stays_hurried_after_a_restart() {
    let disk = SimDisk::new(1);
    let mut storage = open_with(&disk, small());
    put(&mut storage, "k", 1);
    cut_all(&mut storage, 20).unwrap();
    let scope = Scope::Key(Scope::hash(b"k"));
    let erasure =
        Erasure { keyspace: LOG.keyspace, name: 0, partition: None, scope, before: stamp(20) };
    storage.erase(&[erasure], true);
    storage.purge(21).unwrap();
    let mut storage = restart(&disk, storage);
    assert_eq!(storage.erasure_report().purged, 0);
    work_all(&mut storage, 22);
    assert_eq!(storage.erasure_report().purged, 1);
}

#[test]
fn a_new_request_reads_hardly_any_file() {
    let disk = SimDisk::new(1);
    let mut storage = open_with(&disk, small());
    fill(&mut storage, 1..401);
    let mut storage = restart(&disk, storage);
    let calls = |storage: &Storage, repeated: bool, count: u64| {
        let before = disk.calls();
        for ms in 1000..1000 + count {
            // So distant a stamp is not looked for in the indexes of the change log.
            let new = Event { stamp: stamp(2 * HOUR_MS), repeated, ..event("k", ms) };
            assert!(storage.attempts_of(&new).unwrap().is_empty());
        }
        disk.calls() - before
    };
    assert_eq!(calls(&storage, false, 100), 0, "no file has a filter yet");
    let unfiltered = calls(&storage, true, 1);
    assert!(2 * calls(&storage, true, 100) < 100 * unfiltered, "the gaps spare the searches");
    storage = restart(&disk, storage);
    work_all(&mut storage, 401);
    assert!(2 * calls(&storage, true, 1) < unfiltered, "so do the filters");
}

/// A replica that catches up gets the first attempts of writes whose retries it has already.
#[test]
fn a_late_copy_that_is_newer_than_all_dropped_changes_searches_no_log() {
    let disk = SimDisk::new(1);
    let mut storage = open_with(&disk, small());
    fill(&mut storage, 1..401);
    put(&mut storage, "overtaken", 600);
    cut_all(&mut storage, 600).unwrap();
    assert!(1 < storage.change_range().0);
    let mut calls_of = |key: &str, ms: u64| {
        let event = Event { request: RequestId::default(), ..event(key, ms) };
        let write = Write::Apply { event, provenance: Provenance::Log, mode: Mode::Copy };
        let before = disk.calls();
        let outcome = storage.commit(vec![write], Sync::Later, 600).unwrap()[0];
        assert!(matches!(outcome, Outcome::Applied { .. }), "{outcome:?}");
        disk.calls() - before
    };
    let of_new_key = calls_of("new", 500);
    assert_eq!(calls_of("overtaken", 501), of_new_key);
}

#[test]
fn a_crash_while_jobs_save_and_merge_loses_no_request() {
    let run = |call: Option<u64>| {
        let disk = SimDisk::new(1);
        fill(&mut open_with(&disk, Config { change_bytes_max: 1 << 30, ..small() }), 1..101);
        let mut storage = open_with(&disk, Config { change_bytes_max: 1, ..small() });
        let before = disk.calls();
        if let Some(call) = call {
            disk.inject(before + call, Fault::Crash);
        }
        drop(work_with_jobs(&mut storage, 101));
        let calls = disk.calls() - before;
        let storage = restart(&disk, storage);
        assert!((1..101).step_by(3).all(|ms| is_recognized(&storage, ms)), "{call:?}");
        assert!(call.is_some() || 100 < storage.change_range().0);
        calls
    };
    for call in (0..run(None)).step_by(11) {
        run(Some(call));
    }
}

/// Works as a node does, with jobs.
fn work_with_jobs(storage: &mut Storage, now_ms: u64) -> Result<(), Error> {
    loop {
        if let Some(mut job) = storage.begin_job(now_ms) {
            while job.step() == Progress::Did {}
            storage.finish_job(job)?;
        } else if storage.upkeep(now_ms)? == Progress::Idle {
            return Ok(());
        }
    }
}
