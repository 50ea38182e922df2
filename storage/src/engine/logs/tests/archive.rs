//! Logs that outlast the changes of the node.

use super::*;
use crate::offline::{self, RepairOptions};
use crate::{
    CrashMode, Disk, Fault, HistoryRetention, LogRetention, Progress, TombstoneFloor, TreeConfig,
};

/// A neighbour whose events get no cuts.
pub(super) const OTHER: KeyspaceId = KeyspaceId(8);
pub(super) const HOUR_MS: u64 = 60 * 60 * 1000;

/// So small that a few dozen events fill several segments, and the change log keeps few.
pub(super) fn small() -> Config {
    Config {
        memtable_bytes_max: 4 << 10,
        wal_segment_bytes_max: 2 << 10,
        change_segment_bytes_max: 1 << 10,
        change_bytes_max: 4 << 10,
        log_buffer_bytes_max: 600,
        reserve_bytes: 0,
        tree: TreeConfig { merge_width_min: 2, merge_width_max: 3, ..TreeConfig::default() },
        ..Config::default()
    }
}

pub(super) fn open_small(disk: &SimDisk, kept: &[(KeyspaceId, LogRetention)]) -> Storage {
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let mut storage = Storage::open(Arc::new(disk.clone()), small(), identity).unwrap();
    storage.set_log_retentions(policies(kept));
    storage
}

pub(super) fn work_all(storage: &mut Storage, now_ms: u64) {
    while storage.work(now_ms).unwrap() == Progress::Did {}
}

/// Writes events stamped `ms` to the log, and as many to the other keyspace, and tells which are on
/// disk.
fn try_fill(
    storage: &mut Storage,
    ms: std::ops::Range<u64>,
    mut tell: impl FnMut(u64),
) -> Result<(), Error> {
    for ms in ms {
        let other = Event { keyspace: OTHER, ..event("k", ms) };
        let writes = [event("k", ms), other].map(|event| {
            let (provenance, mode) = (Provenance::Write, Mode::Direct);
            Write::Apply { event, provenance, mode }
        });
        storage.commit(writes.into(), Sync::Now, ms)?;
        tell(ms);
        if ms % 10 == 0 {
            cut_all(storage, ms)?;
            while storage.work(ms)? == Progress::Did {}
        }
    }
    Ok(())
}

pub(super) fn fill(storage: &mut Storage, ms: std::ops::Range<u64>) {
    try_fill(storage, ms, |_| {}).unwrap();
}

/// Makes cuts of everything that is pending.
pub(super) fn cut_all(storage: &mut Storage, up_to: u64) -> Result<(), Error> {
    cut_all_of(storage, LOG, up_to)
}

pub(super) fn cut_all_of(storage: &mut Storage, log: LogId, up_to: u64) -> Result<(), Error> {
    let (ballot, up_to) = (ballot(1), stamp(up_to));
    storage.close(up_to);
    loop {
        let join = LogRequest::Prepare { log, ballot, decided: Default::default() };
        let answer = storage.serve_logs(&[join], 0, |_| {})?.remove(0);
        let LogAnswer::Report(report) = answer else { panic!("{answer:?}") };
        if report.pending.is_empty() {
            return Ok(());
        }
        let (number, events, writes) = (report.position.cuts + 1, report.pending, Vec::new());
        let propose =
            LogRequest::Propose { log, ballot, number, up_to, events, writes, compared: true };
        storage.serve_logs(&[propose], 0, |_| {})?;
        storage.sync()?;
        storage.serve_logs(&[LogRequest::Decide { log, number, ballot }], 0, |_| {})?;
        storage.sync()?;
    }
}

pub(super) fn stamps(storage: &Storage) -> Vec<u64> {
    let (mut found, mut from) = (Vec::new(), 0);
    loop {
        let slice = storage.view().log(LOG, from, 7, 500).unwrap();
        let Some(last) = slice.events.last() else { return found };
        from = last.offset + 1;
        found.extend(slice.events.iter().map(|it| it.change.event.stamp.time.physical_ms()));
    }
}

pub(super) fn archived(disk: &SimDisk) -> usize {
    let logs = disk.list("archive").unwrap();
    logs.iter().map(|log| disk.list(&format!("archive/{log}")).unwrap().len()).sum()
}

#[test]
fn a_log_that_is_kept_for_ever_is_read_from_its_beginning() {
    let disk = SimDisk::new(1);
    let kept = [(LOG.keyspace, LogRetention::default())];
    let mut storage = open_small(&disk, &kept);
    fill(&mut storage, 1..401);
    assert!(300 < storage.change_range().0, "the change log is short");
    assert!(storage.status().change_bytes < 8 << 10);
    let all: Vec<u64> = (1..401).collect();
    assert_eq!(stamps(&storage), all);
    for ms in [1, 2, 57, 399, 400] {
        assert_eq!(storage.view().log_at(LOG, stamp(ms)).unwrap(), ms - 1);
    }
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let mut storage = open_small(&disk, &kept);
    assert_eq!(stamps(&storage), all);
    fill(&mut storage, 401..501);
    assert_eq!(stamps(&storage), (1..501).collect::<Vec<u64>>());

    // A replica that is behind gets everything too.
    let request = LogRequest::Read { log: LOG, from: 3, bytes_max: 1 };
    let LogAnswer::Page(page) = ask(&mut storage, request) else { panic!() };
    assert_eq!((page.first, page.events[0].0.stamp), (3, stamp(4)));
}

#[test]
fn a_log_that_is_kept_for_a_while_loses_what_is_older() {
    let disk = SimDisk::new(1);
    let mut storage =
        open_small(&disk, &[(LOG.keyspace, LogRetention { age_ms: Some(HOUR_MS), bytes: None })]);
    fill(&mut storage, 1..401);
    assert_eq!(stamps(&storage).len(), 400);
    work_all(&mut storage, HOUR_MS + 333);
    assert_eq!(stamps(&storage), (333..401).collect::<Vec<u64>>());
    assert_eq!(storage.view().log(LOG, 0, 1, 1).unwrap().first, 332, "offsets stay");
    work_all(&mut storage, 2 * HOUR_MS);
    assert_eq!((stamps(&storage).len(), archived(&disk)), (0, 0));
}

#[test]
fn a_log_that_is_kept_by_size_loses_only_the_surplus() {
    let left = |bytes| {
        let kept = LogRetention { age_ms: None, bytes: Some(bytes) };
        let mut storage = open_small(&SimDisk::new(1), &[(LOG.keyspace, kept)]);
        fill(&mut storage, 1..401);
        work_all(&mut storage, HOUR_MS);
        let left = stamps(&storage);
        assert_eq!(left, (401 - left.len() as u64..401).collect::<Vec<u64>>());
        left.len()
    };
    let [none, some, all] = [0, 6 << 10, 1 << 20].map(left);
    assert!(none == 0 && 0 < some && some < all && all == 400, "{none}, {some}, {all}");
}

#[test]
fn a_log_keeps_its_archive_when_it_goes_back_to_the_default() {
    let mut new = open_small(&SimDisk::new(2), &[(LOG.keyspace, LogRetention::default())]);
    follow_from_floor(&mut new, 390);
    new.set_log_retentions(policies(&[]));
    work_all(&mut new, HOUR_MS);
    assert_eq!(stamps(&new), (1..401).collect::<Vec<u64>>());
}

#[test]
fn dropping_a_keyspace_removes_its_archive_from_a_full_disk() {
    let disk = SimDisk::new(1);
    let mut storage = open_small(&disk, &[(LOG.keyspace, LogRetention::default())]);
    fill(&mut storage, 1..401);
    assert!(10 < archived(&disk));
    disk.set_capacity(Some(disk.used()));
    storage.set_keyspaces([(OTHER, HistoryRetention::default())].into());
    while storage.upkeep(400).is_ok_and(|progress| progress == Progress::Did) {}
    assert_eq!(archived(&disk), 0);
    drop(storage);
    disk.set_capacity(None);
    let storage = open_small(&disk, &[]);
    assert!(stamps(&storage).len() < 100);
}

/// The change log gives up its oldest segments for the room that the archive needs.
#[test]
fn a_full_disk_does_not_stop_retention() {
    let disk = SimDisk::new(1);
    let kept = [(LOG.keyspace, LogRetention::default())];
    let mut storage = open_small(&disk, &kept);
    fill(&mut storage, 1..201);
    drop(storage);
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    // These changes are not archived yet when the disk is full.
    let config = Config { reserve_bytes: 8 << 10, ..small() };
    let mut storage = Storage::open(Arc::new(disk.clone()), config, identity).unwrap();
    fill(&mut storage, 201..301);
    let (before, _) = storage.change_range();
    disk.set_capacity(Some(disk.used()));
    storage.set_log_retentions(policies(&kept));
    for _ in 0..1000 {
        drop(storage.upkeep(400));
    }
    assert!(before + 100 < storage.change_range().0);
    assert_eq!(stamps(&storage).len(), 300);
    // These tiny changes free less than their request ids take, until the ids expire.
    let later_ms = 2 * storage.config.request_age_ms;
    for _ in 0..1000 {
        drop(storage.upkeep(later_ms));
    }
    assert_eq!(stamps(&storage).len(), 300);
    assert!(storage.reserve.is_whole());
}

#[test]
fn a_crash_at_any_call_leaves_no_hole() {
    const END: u64 = 101;
    let kept = [(LOG.keyspace, LogRetention::default())];
    let disk = SimDisk::new(1);
    let mut storage = open_small(&disk, &kept);
    fill(&mut storage, 1..END);
    assert!(20 < storage.change_range().0, "the change log is short");
    let calls = disk.calls();
    let modes = [CrashMode::LoseUnsynced, CrashMode::KeepAll, CrashMode::Torn];
    for (call, mode) in (0..calls).step_by(2).zip(modes.into_iter().cycle()) {
        let disk = SimDisk::new(1);
        disk.inject(call, Fault::Crash);
        let mut written = 0;
        let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
        if let Ok(mut storage) = Storage::open(Arc::new(disk.clone()), small(), identity) {
            storage.set_log_retentions(policies(&kept));
            assert!(try_fill(&mut storage, 1..END, |ms| written = ms).is_err());
        }
        disk.restart(mode);
        let mut storage = open_small(&disk, &kept);
        let before = stamps(&storage);
        assert!(before.iter().copied().eq(1..=before.len() as u64), "{call}: {before:?}");
        cut_all(&mut storage, END).unwrap();
        work_all(&mut storage, HOUR_MS);
        let after = stamps(&storage);
        assert!(written <= after.len() as u64, "{call}: {written}, {after:?}");
        assert!(after.iter().copied().eq(1..=after.len() as u64), "{call}: {after:?}");
    }
}

#[test]
fn until_retention_is_known_nothing_goes() {
    let disk = SimDisk::new(1);
    let kept = [(LOG.keyspace, LogRetention::default())];
    let mut storage = open_small(&disk, &kept);
    fill(&mut storage, 1..101);
    drop(storage);
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let config = Config { change_bytes_max: 0, ..Config::default() };
    let mut storage = Storage::open(Arc::new(disk.clone()), config, identity).unwrap();
    let (first, _) = storage.change_range();
    fill(&mut storage, 101..201);
    assert_eq!(storage.change_range().0, first);
    drop(storage);
    assert_eq!(stamps(&open_small(&disk, &kept)).len(), 200);
}

/// Events that are in no cut yet hold up the retention of the change log.
#[test]
fn what_waits_for_its_log_is_not_dropped() {
    let disk = SimDisk::new(1);
    let mut storage = open_small(&disk, &[(LOG.keyspace, LogRetention::default())]);
    put(&mut storage, "k", 1);
    for ms in 2..200 {
        apply(&mut storage, Mode::Direct, &Event { keyspace: OTHER, ..event("k", ms) });
        work_all(&mut storage, ms * 1000);
    }
    assert_eq!(storage.change_range().0, 1);
    storage.close(stamp(300));
    cut(&mut storage, 300, &[1]);
    work_all(&mut storage, HOUR_MS);
    assert!(100 < storage.change_range().0);
    assert_eq!(stamps(&storage), [1]);
}

#[test]
fn damage_hides_no_other_event() {
    let disk = SimDisk::new(1);
    let kept = [(LOG.keyspace, LogRetention::default())];
    let mut storage = open_small(&disk, &kept);
    fill(&mut storage, 1..401);
    drop(storage);
    let dir = format!("archive/{}", disk.list("archive").unwrap()[0]);
    let names = disk.list(&dir).unwrap();
    let segments: Vec<&String> = names.iter().filter(|name| name.contains(".log")).collect();
    disk.flip_bit(&format!("{dir}/{}", segments[2]), 100, 3);
    let storage = open_small(&disk, &kept);
    assert_eq!(storage.view().log(LOG, 0, 1, 1).unwrap().events.len(), 1);
    let damaged = (0..400).filter(|from| storage.view().log(LOG, *from, 1, 1).is_err()).count();
    assert!((1..100).contains(&damaged), "{damaged}");
    drop(storage);

    let report = offline::verify(&disk, |_, _| {}).unwrap();
    assert!(report.damage[0].file.starts_with(&dir), "{report:?}");
    let options = RepairOptions { write: true, disk: DiskId(10), ..RepairOptions::default() };
    let repair = offline::repair(Arc::new(disk.clone()), &options, |_, _| {}).unwrap();
    assert_eq!(repair.losses.len(), 1, "{repair:?}");
    assert!(offline::verify(&disk, |_, _| {}).unwrap().is_clean());
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(10) };
    let mut storage = Storage::open(Arc::new(disk), small(), identity).unwrap();
    storage.set_log_retentions(policies(&kept));
    let left = stamps(&storage);
    assert!(400 - damaged <= left.len() && left.len() < 400, "{left:?}");
    assert_eq!((left.first(), left.last()), (Some(&1), Some(&400)));
}

/// Lets a new disk follow a log of 400 events, which have been dropped from trees up to `floor`.
fn follow_from_floor(new: &mut Storage, floor: u64) {
    let mut source = open_small(&SimDisk::new(1), &[(LOG.keyspace, LogRetention::default())]);
    fill(&mut source, 1..401);
    let (partition, floor) = (LOG.partition, stamp(floor));
    let floor = TombstoneFloor { partition, settled: floor, collected: floor };
    ask(new, LogRequest::Floor(crate::FloorRequest::Raise { floors: vec![floor] }));
    loop {
        let from = new.view().log(LOG, u64::MAX, 1, 1).unwrap().end.next;
        let request = LogRequest::Read { log: LOG, from, bytes_max: 500 };
        let LogAnswer::Page(page) = ask(&mut source, request) else { panic!() };
        if page.events.is_empty() {
            break;
        }
        let copy = |(event, _): &(Event, Marks)| Write::Apply {
            event: event.clone(),
            provenance: Provenance::Log,
            mode: Mode::Copy,
        };
        new.commit(page.events.iter().map(copy).collect(), Sync::Later, 400).unwrap();
        ask(new, LogRequest::CatchUp { log: LOG, page, votes_from: 0 });
    }
}

/// A new disk takes nothing into its tree that the others have dropped, but the log has it.
#[test]
fn a_new_disk_gets_the_events_below_the_tombstone_floor() {
    for (kept, floor) in [(&[(LOG.keyspace, LogRetention::default())][..], 300), (&[], 390)] {
        let disk = SimDisk::new(2);
        let mut new = open_small(&disk, kept);
        follow_from_floor(&mut new, floor);
        work_all(&mut new, HOUR_MS);
        assert_eq!(stamps(&new), (1..401).collect::<Vec<u64>>());
        drop(new);
        disk.restart(CrashMode::LoseUnsynced);
        assert_eq!(stamps(&open_small(&disk, kept)).len(), 400);
    }
}

#[test]
fn what_a_new_disk_got_below_the_floor_expires_by_its_age_alone() {
    for is_idle in [true, false] {
        let disk = SimDisk::new(2);
        let mut new = open_small(&disk, &[]);
        follow_from_floor(&mut new, 400);
        assert!(archived(&disk) > 0);
        if !is_idle {
            fill(&mut new, 401..801);
            work_all(&mut new, HOUR_MS);
            assert_eq!(stamps(&new).len(), 800);
        }
        work_all(&mut new, small().change_age_ms_max + HOUR_MS);
        assert_eq!(archived(&disk), 0);
    }
}

/// A hint may arrive again after the change log and the tree have dropped its event.
#[test]
fn what_retention_has_dropped_gets_into_the_log_once() {
    let mut storage = open_small(&SimDisk::new(1), &[]);
    let retention = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([LOG.keyspace, OTHER].map(|keyspace| (keyspace, retention)).into());
    fill(&mut storage, 1..401);
    storage.request_full_merge();
    work_all(&mut storage, HOUR_MS);
    let (provenance, mode) = (Provenance::Hint, Mode::Copy);
    let write = Write::Apply { event: event("k", 1), provenance, mode };
    assert_eq!(storage.commit(vec![write], Sync::Now, 1).unwrap(), [Outcome::Duplicate]);
    assert_eq!(join(&mut storage, 2).pending, []);
}

/// Found by the simulator: a learner had two of the three events, and then a gap.
#[test]
fn an_append_whose_last_event_came_first_stays_whole() {
    let mut storage = open_small(&SimDisk::new(1), &[]);
    let events = append(10, 1, 3, Expected::Anything).write.events().to_vec();
    copy_whole(&mut storage, &events[2]);
    let other = |ms| Event { keyspace: OTHER, ..event("k", ms) };
    for ms in 100..130 {
        copy_whole(&mut storage, &other(ms));
        work_all(&mut storage, ms);
    }
    events[..2].iter().for_each(|event| copy_whole(&mut storage, event));
    let position = LogPosition { cuts: 1, ballot: ballot(1), next: 3, up_to: stamp(20) };
    let end = Some(LogEnd { position, pending: Vec::new() });
    let events = events.into_iter().map(|event| (event, Marks::NONE)).collect();
    let page = LogPage { first: 0, events, end, ..LogPage::default() };
    ask(&mut storage, LogRequest::CatchUp { log: LOG, page, votes_from: 0 });
    assert_eq!(log(&storage).len(), 3);
    for ms in 130..1000 {
        copy_whole(&mut storage, &other(ms));
        cut_all(&mut storage, ms).unwrap();
        while storage.change_range().0 == 1 && storage.work(ms).unwrap() == Progress::Did {}
        if 1 < storage.change_range().0 {
            break;
        }
    }
    let (first, _) = storage.change_range();
    assert!((2..=32).contains(&first), "only the last event is gone, not all before {first}");
    for limit in [1, 3] {
        let slice = storage.view().log(LOG, 0, limit, usize::MAX).unwrap();
        assert_eq!((slice.first, slice.events.len()), (0, limit));
    }
}

fn copy_whole(storage: &mut Storage, event: &Event) {
    assert!(matches!(apply(storage, Mode::Copy, event), Outcome::Applied { .. }));
}

/// Found by the simulator: a floor passed the event, and the other replicas then refused it for ever.
#[test]
fn a_late_event_that_is_given_up_holds_the_floor_until_the_data_is_compared() {
    let mut storage = open_small(&SimDisk::new(1), &[]);
    put(&mut storage, "late", 5);
    storage.close(stamp(10));
    cut(&mut storage, 10, &[]);
    for ms in 11..200 {
        apply(&mut storage, Mode::Direct, &Event { partition: 4, ..event("other", ms) });
        work_all(&mut storage, ms);
    }
    let is_settled = |storage: &mut Storage, compared| {
        let (up_to, partitions) = (stamp(10), vec![LOG.partition]);
        let settle = LogRequest::Floor(crate::FloorRequest::Settle { up_to, partitions, compared });
        let LogAnswer::Settled { partitions, .. } = ask(storage, settle) else { panic!() };
        !partitions.is_empty()
    };
    let survey = ask(&mut storage, LogRequest::Survey);
    assert!(matches!(survey, LogAnswer::Open { has_given_up: true, more: true, .. }), "{survey:?}");
    assert!(!is_settled(&mut storage, true), "the node may have asked before it heard of that");
    ask(&mut storage, LogRequest::Survey);
    assert!(!is_settled(&mut storage, false));
    assert!(is_settled(&mut storage, true));
    assert!(!storage.logs.note_named(LOG, stamp(5)), "another replica may name it for a cut");
}
