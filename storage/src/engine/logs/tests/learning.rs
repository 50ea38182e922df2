//! A log moves to a node, which copies the tree and follows the log; and moves away again.

use std::collections::BTreeSet;

use super::archive::{
    HOUR_MS, OTHER, archived, cut_all, fill, open_small, small, stamps, work_all,
};
use super::*;
use crate::{
    Fault, FloorRequest, HistoryRetention, LogRetention, LogsConfig, Progress, Scan, Work,
};

const KEPT: [(KeyspaceId, LogRetention); 1] =
    [(LOG.keyspace, LogRetention { age_ms: None, bytes: None })];

fn raise(storage: &mut Storage, ms: u64) {
    let floor =
        TombstoneFloor { partition: LOG.partition, settled: stamp(ms), collected: stamp(ms) };
    ask(storage, LogRequest::Floor(FloorRequest::Raise { floors: vec![floor] }));
}

fn flag(storage: &mut Storage, is_learning: bool) {
    storage.set_learning(is_learning.then_some(LOG).into_iter().collect(), 1).unwrap();
}

fn copy_of(event: &Event, provenance: Provenance) -> Write {
    Write::Apply { event: event.clone(), provenance, mode: Mode::Copy }
}

fn transfer(storage: &mut Storage, event: &Event) -> Outcome {
    storage.commit(vec![copy_of(event, Provenance::Transfer)], Sync::Now, 1).unwrap()[0]
}

fn keep_newest(storage: &mut Storage) {
    let retention = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([LOG.keyspace, OTHER].map(|keyspace| (keyspace, retention)).into());
}

fn merge_all(storage: &mut Storage) {
    storage.rotate().unwrap();
    storage.request_full_merge();
    work_all(storage, HOUR_MS);
}

fn tree(storage: &Storage) -> Vec<Event> {
    let page = storage.view().partition_events(LOG.partition, None, usize::MAX, usize::MAX);
    page.unwrap().events.into_iter().filter(|event| event.log() == LOG).collect()
}

/// The offsets and events that are served.
fn served(storage: &Storage) -> Vec<(u64, Event)> {
    let mut found: Vec<(u64, Event)> = Vec::new();
    loop {
        let from = found.last().map_or(0, |(offset, _)| offset + 1);
        let events = storage.view().log(LOG, from, 7, 500).unwrap().events;
        if events.is_empty() {
            return found;
        }
        found.extend(events.into_iter().map(|it| (it.offset, it.change.event)));
    }
}

/// A replica with 400 puts and deletes in its log, and the newest of each key in its tree. Deletes
/// up to `floor` are gone.
fn source(floor: u64) -> Storage {
    let mut source = open_small(&SimDisk::new(1), &KEPT);
    keep_newest(&mut source);
    for ms in 1..401 {
        let put = event(&format!("{}", ms * 7 % 250), ms);
        let delete = Event { action: Action::Delete, payload: Bytes::new(), ..put.clone() };
        apply(&mut source, Mode::Direct, if ms % 5 == 0 { &delete } else { &put });
        if ms % 10 == 0 {
            cut_all(&mut source, ms).unwrap();
            work_all(&mut source, ms);
        }
    }
    raise(&mut source, floor);
    merge_all(&mut source);
    source
}

/// Follows the log of `source` to its end, as if that began at offset `first`.
fn follow(learner: &mut Storage, source: &mut Storage, first: u64) -> Result<(), Error> {
    loop {
        let from = learner.logs.position(LOG).next.max(first);
        let request = LogRequest::Read { log: LOG, from, bytes_max: 500 };
        let LogAnswer::Page(page) = ask(source, request) else { panic!() };
        if page.events.is_empty() {
            return learner.sync();
        }
        let copies = page.events.iter().map(|(event, _)| copy_of(event, Provenance::Log));
        learner.commit(copies.collect(), Sync::Later, HOUR_MS)?;
        learner.serve_logs(&[LogRequest::CatchUp { log: LOG, page, votes_from: 0 }], 0, |_| {})?;
        while learner.work(HOUR_MS)? == Progress::Did {}
    }
}

#[test]
fn no_floor_holds_for_a_flagged_log() {
    let disk = SimDisk::new(1);
    let mut storage = open_small(&disk, &[]);
    raise(&mut storage, 50);
    flag(&mut storage, true);
    let delete = Event { action: Action::Delete, payload: Bytes::new(), ..event("gone", 20) };
    let events = [delete, event("new", 200), event("old", 10)];
    for event in &events {
        assert!(matches!(transfer(&mut storage, event), Outcome::Applied { .. }));
    }
    let other = Event { keyspace: OTHER, ..event("old", 10) };
    assert_eq!(transfer(&mut storage, &other), Outcome::BelowFloor { floor: stamp(50) });
    raise(&mut storage, 100);
    for _ in 0..2 {
        merge_all(&mut storage);
        assert_eq!(tree(&storage), events);
        let scan = Scan { skips_dead: true, ..Scan::new(LOG.partition, LOG.keyspace, b"") };
        assert_eq!(storage.view().scan_page(&scan).unwrap().events, events);
        assert_eq!(storage.status().pending_events, 3);
        storage.close(stamp(300));
        let (reports, skipped) = (Vec::new(), BTreeSet::new());
        let nothing = LogAnswer::Open { reports, skipped, more: false, has_given_up: false };
        assert_eq!(ask(&mut storage, LogRequest::Survey), nothing);
        drop(storage);
        disk.restart(CrashMode::LoseUnsynced);
        storage = open_small(&disk, &[]);
    }
    flag(&mut storage, false);
    assert_eq!(storage.status().pending_events, 3, "the log may have to begin anew with them");
    let position = LogPosition { cuts: 1, up_to: stamp(100), ..LogPosition::default() };
    let page =
        LogPage { end: Some(LogEnd { position, pending: Vec::new() }), ..LogPage::default() };
    ask(&mut storage, LogRequest::CatchUp { log: LOG, page, votes_from: 0 });
    storage.sync().unwrap();
    for _ in 0..2 {
        storage.close(stamp(300));
        assert_eq!(storage.logs.report(LOG, 9).pending, [stamp(200)]);
        let refused = Outcome::BelowFloor { floor: stamp(100) };
        assert_eq!(transfer(&mut storage, &event("late", 30)), refused);
        merge_all(&mut storage);
        assert_eq!(tree(&storage), events[1..]);
        drop(storage);
        disk.restart(CrashMode::LoseUnsynced);
        storage = open_small(&disk, &[]);
    }
}

#[test]
fn a_restart_remembers_the_flags() {
    let disk = SimDisk::new(1);
    let logs = [(0, 0), (0, 1), (0, u32::MAX), (7, 300), (u64::MAX, 5)];
    let logs = logs.map(|(id, partition)| LogId { keyspace: KeyspaceId(id), partition }).into();
    open(&disk).set_learning(BTreeSet::clone(&logs), 1).unwrap();
    disk.restart(CrashMode::LoseUnsynced);
    assert_eq!(*open(&disk).learning(), logs);
}

#[test]
fn a_page_is_not_followed_without_its_events_below_the_floor() {
    let (mut source, mut learner) = (source(300), open_small(&SimDisk::new(2), &[]));
    flag(&mut learner, true);
    raise(&mut learner, 300);
    let request = LogRequest::Read { log: LOG, from: 0, bytes_max: 500 };
    let LogAnswer::Page(page) = ask(&mut source, request) else { panic!() };
    let answer = ask(&mut learner, LogRequest::CatchUp { log: LOG, page, votes_from: 0 });
    assert_eq!(answer, LogAnswer::At(LogPosition::default()));
}

/// Both ways to learn a log, with a change log that holds everything or a fraction of the copy.
#[test]
fn a_learner_serves_all_that_it_followed() {
    let kept = &KEPT[..];
    // Whether it copies the tree, the first offset and the floor, and whether all changes stay.
    for (kept, copies, first, floor, is_roomy) in [
        (&[][..], false, 0, 300, true),
        (&[], true, 0, 300, true),
        (&[], true, 100, 300, true),
        (&[], true, 100, 300, false),
        (&[], true, 100, 50, false),
        (kept, false, 0, 300, false),
        (kept, true, 0, 300, false),
        (kept, true, 0, 400, false),
        (kept, true, 100, 300, false),
    ] {
        let case = format!("{kept:?} {copies} {first} {floor} {is_roomy}");
        let (mut source, disk) = (source(floor), SimDisk::new(2));
        let change_bytes_max = if is_roomy { u64::MAX } else { small().change_bytes_max };
        let open = || open_with(&disk, Config { change_bytes_max, ..small() }, kept).unwrap();
        let mut learner = open();
        flag(&mut learner, true);
        if copies {
            for event in tree(&source) {
                transfer(&mut learner, &event);
                work_all(&mut learner, HOUR_MS);
            }
        }
        raise(&mut learner, floor);
        flag(&mut learner, !copies);
        follow(&mut learner, &mut source, first).unwrap();
        flag(&mut learner, false);
        let wanted = served(&source).split_off(usize::try_from(first).unwrap());
        for _ in 0..2 {
            merge_all(&mut learner);
            assert_eq!(tree(&learner), tree(&source), "{case}");
            assert_eq!(served(&learner), wanted, "{case}");
            assert_eq!(learner.status().pending_events, 0, "{case}");
            drop(learner);
            disk.restart(CrashMode::LoseUnsynced);
            learner = open();
        }
    }
}

fn open_with(
    disk: &SimDisk,
    config: Config,
    kept: &[(KeyspaceId, LogRetention)],
) -> Result<Storage, Error> {
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let mut storage = Storage::open(Arc::new(disk.clone()), config, identity)?;
    storage.set_log_retentions(policies(kept));
    keep_newest(&mut storage);
    Ok(storage)
}

/// Archiving passes the changes of the copied events before the log here has them.
#[test]
fn a_kept_log_keeps_copied_events_that_were_passed_by_archiving() {
    let (mut source, disk) = (open_small(&SimDisk::new(1), &KEPT), SimDisk::new(2));
    fill(&mut source, 1..41);
    let mut learner = open_small(&disk, &KEPT);
    flag(&mut learner, true);
    for event in tree(&source) {
        transfer(&mut learner, &event);
        work_all(&mut learner, HOUR_MS);
    }
    raise(&mut learner, 40);
    flag(&mut learner, false);
    // The last segment of changes ends, so no later one leads to more archiving.
    work_all(&mut learner, small().change_age_ms_max / 2);
    assert_eq!(learner.change_range().0, 1, "the change log still has them");
    follow(&mut learner, &mut source, 0).unwrap();
    work_all(&mut learner, 2 * small().change_age_ms_max);
    assert!(1 < learner.change_range().0);
    assert_eq!(served(&learner), served(&source));
}

#[test]
fn a_dropped_log_leaves_no_vote_and_no_archive() {
    let disk = SimDisk::new(1);
    let mut storage = open_small(&disk, &KEPT);
    fill(&mut storage, 1..206);
    join(&mut storage, 5);
    assert!(archived(&disk) > 0);
    storage.retain_logs(|log| log != LOG, 1).unwrap();
    for _ in 0..2 {
        let LogReport { position, promised, pending, .. } = storage.logs.report(LOG, 9);
        assert_eq!((position, promised, pending), Default::default());
        assert_eq!(served(&storage), []);
        assert!(storage.log_sizes().unwrap().keys().eq([&LogId { keyspace: OTHER, ..LOG }]));
        let Event { key, request, .. } = event("k", 205);
        assert_eq!(storage.find_request(LOG.partition, LOG.keyspace, &key, request).unwrap(), None);
        assert!(storage.find_request(LOG.partition, OTHER, &key, request).unwrap().is_some());
        drop(storage);
        disk.restart(CrashMode::LoseUnsynced);
        storage = open_small(&disk, &KEPT);
    }
    work_all(&mut storage, HOUR_MS);
    assert_eq!(archived(&disk), 0);
}

/// What a crash leaves of the old archive must not pass for the beginning of the new one.
#[test]
fn a_crash_at_any_call_of_dropping_and_learning_again_leaves_no_hole() {
    let mut source = open_small(&SimDisk::new(1), &KEPT);
    fill(&mut source, 1..221);
    let before = SimDisk::new(2);
    follow(&mut open_small(&before, &KEPT), &mut source, 0).unwrap();
    assert!(2 < archived(&before));
    let mut run = |disk: &SimDisk, drops: bool| {
        let mut storage = open_with(disk, small(), &KEPT)?;
        storage.retain_logs(|_| !drops, 1)?;
        follow(&mut storage, &mut source, 0).map(|()| storage)
    };
    let whole = before.fork();
    run(&whole, true).unwrap();
    let modes = [CrashMode::LoseUnsynced, CrashMode::KeepAll, CrashMode::Torn].into_iter().cycle();
    for (call, mode) in
        (before.calls()..whole.calls()).zip(modes).step_by(crate::searches::stride())
    {
        let disk = before.fork();
        disk.inject(call, Fault::Crash);
        drop(run(&disk, true));
        disk.restart(mode);
        let mut storage = run(&disk, false).unwrap();
        work_all(&mut storage, HOUR_MS);
        assert_eq!(stamps(&storage), (1..221).collect::<Vec<u64>>(), "call {call}");
    }
}

/// All events of a copied table are pending until its log is followed.
#[test]
fn the_upkeep_of_a_learner_does_not_grow_with_what_it_has_copied() {
    let disk = SimDisk::new(1);
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    // Saving request ids is upkeep too, but begins only once the change log is long.
    let config = Config { logs: LogsConfig::tiny(), request_age_ms: 0, ..small() };
    let mut storage = Storage::open(Arc::new(disk.clone()), config, identity).unwrap();
    flag(&mut storage, true);
    let [early, late] = [0..500, 500..3000].map(|keys: std::ops::Range<u64>| {
        let (before, count) = (disk.traffic(Work::Upkeep), keys.end - keys.start);
        for key in keys {
            transfer(&mut storage, &event(&format!("{key:04}"), 1 + key * 7919 % 3001));
            work_all(&mut storage, 1);
        }
        (disk.traffic(Work::Upkeep).read - before.read) / count
    });
    assert!(late <= 2 * early + 10, "{early} bytes read for an early event, {late} for a late one");
}
