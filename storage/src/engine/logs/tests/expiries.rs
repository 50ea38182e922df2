//! Values that expire: the schedule, their expiries in the log, and their space.

use starling_event::{Role, tombstone_stamp};

use super::archive::{cut_all, open_small, work_all};
use super::*;
use crate::HistoryRetention;

fn expiring(key: &str, ms: u64, deadline_ms: u64) -> Event {
    let attributes = Annotation { deadline_ms: Some(deadline_ms), ..Annotation::default() }.alone();
    Event { attributes, ..event(key, ms) }
}

/// The first expiries that are due.
fn due(storage: &mut Storage, now_ms: u64) -> Option<OrderedWrite> {
    loop {
        let mut due = storage.due(now_ms, &BTreeSet::new()).unwrap();
        if !due.more || !due.writes.is_empty() {
            return due.writes.pop();
        }
    }
}

/// Has a cut at `now_ms` evaluate the write, and decides that.
fn decide(storage: &mut Storage, mut write: OrderedWrite, now_ms: u64) -> ConditionOutcome {
    let position = storage.logs.position(LOG);
    for (event, tick) in write.parts_mut().0.iter_mut().zip(1..) {
        event.stamp = sibling(stamp(now_ms).max(position.up_to), tick);
    }
    let (log, ballot, number, up_to) = (LOG, ballot(1), position.cuts + 1, write.last());
    let (events, writes) = (Vec::new(), vec![StampedWrite { now_ms, ..stamped(write) }]);
    let propose =
        LogRequest::Propose { log, ballot, number, up_to, events, writes, compared: true };
    let LogAnswer::Proposed { cut, outcomes } = ask(storage, propose) else { panic!() };
    cut.conditional.iter().for_each(|event| _ = apply(storage, Mode::Copy, event));
    ask(storage, LogRequest::Decide { log, number, ballot });
    storage.sync().unwrap();
    outcomes[0].clone()
}

/// Gets all that is due into the log. Returns the keys.
fn expire(storage: &mut Storage, now_ms: u64) -> Vec<Bytes> {
    let mut keys = Vec::new();
    while let Some(write) = due(storage, now_ms) {
        keys.extend(write.events().iter().map(|event| event.key.clone()));
        assert_eq!(decide(storage, write, now_ms), ConditionOutcome::Taken);
    }
    keys
}

fn newest(storage: &Storage, key: &str) -> Option<Event> {
    storage.view().get(LOG.partition, LOG.keyspace, key.as_bytes(), Stamp::MAX).unwrap()
}

#[test]
fn values_expire_in_the_order_of_their_deadlines_across_restarts() {
    let disk = SimDisk::new(1);
    let mut storage = open_small(&disk, &[]);
    for ms in 1..=100 {
        apply(&mut storage, Mode::Direct, &expiring(&format!("k{ms}"), ms, 2_000 - 10 * ms));
        cut_all(&mut storage, ms).unwrap();
        work_all(&mut storage, ms);
    }
    put(&mut storage, "k99", 101);
    assert!(expire(&mut storage, 999).is_empty());
    assert_eq!(expire(&mut storage, 1_020), ["k100", "k98"]);
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let mut storage = open_small(&disk, &[]);
    let rest: Vec<String> = (1..98).rev().map(|ms| format!("k{ms}")).collect();
    assert_eq!(expire(&mut storage, 2_000), rest);
    assert!(!storage.due(u64::MAX, &BTreeSet::new()).unwrap().is_scheduled);
    assert_eq!(newest(&storage, "k99").unwrap().action, Action::Put);
}

#[test]
fn an_expiry_is_in_the_log_once_and_hides_no_late_write() {
    let mut storage = open(&SimDisk::new(1));
    apply(&mut storage, Mode::Direct, &expiring("k", 10, 50));
    cut_all(&mut storage, 10).unwrap();
    let write = due(&mut storage, 50).unwrap();
    assert_eq!(decide(&mut storage, write.clone(), 49), ConditionOutcome::Conflict(None));
    assert_eq!(decide(&mut storage, write.clone(), 50), ConditionOutcome::Taken);
    assert_eq!(decide(&mut storage, write, 60), ConditionOutcome::Conflict(None));
    let tombstone = newest(&storage, "k").unwrap();
    assert_eq!(tombstone.stamp, tombstone_stamp(stamp(10)));
    assert!(matches!(tombstone.role(), Role::Expired { logged } if stamp(50) < logged));

    copy(&mut storage, "k", 11);
    copy(&mut storage, "k", 9);
    cut_all(&mut storage, 70).unwrap();
    assert_eq!(newest(&storage, "k").unwrap().stamp, stamp(11));
    let hidden = Marks::LATE.with(Marks::HIDDEN);
    let expected =
        [(0, 10, Marks::NONE), (1, 50, Marks::NONE), (2, 9, hidden), (3, 11, Marks::LATE)];
    assert_eq!(log(&storage), expected);
}

#[test]
fn a_value_that_comes_after_its_deadline_is_found() {
    let mut storage = open(&SimDisk::new(1));
    apply(&mut storage, Mode::Direct, &expiring("on time", 20, 90));
    apply(&mut storage, Mode::Direct, &expiring("later", 21, 500));
    assert_eq!(expire(&mut storage, 100), ["on time"]);
    apply(&mut storage, Mode::Copy, &expiring("late", 10, 50));
    storage.rotate().unwrap();
    work_all(&mut storage, 100);
    assert_eq!(expire(&mut storage, 101), ["late"]);
}

#[test]
fn conditions_meet_no_value_whose_time_is_over() {
    let write = |ms, expected| OrderedWrite::Conditional(event("k", ms), expected);
    let gone = tombstone_stamp(stamp(10));
    for expected in [Expected::Absent, Expected::Version(gone)] {
        let mut storage = open(&SimDisk::new(1));
        apply(&mut storage, Mode::Direct, &expiring("k", 10, 50));
        let outcome = decide(&mut storage, write(1, expected), 49);
        assert_eq!(outcome, ConditionOutcome::Conflict(Some(stamp(10))));
        let outcome = decide(&mut storage, write(2, Expected::Version(stamp(10))), 50);
        assert_eq!(outcome, ConditionOutcome::Conflict(Some(gone)));
        assert_eq!(decide(&mut storage, write(3, expected), 51), ConditionOutcome::Taken);
        assert!(expire(&mut storage, 60).is_empty());
    }
}

#[test]
fn the_space_comes_back_once_all_replicas_have_the_expiry() {
    let mut storage = open(&SimDisk::new(1));
    let newest_only = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([(LOG.keyspace, newest_only)].into());
    for ms in 1..=30 {
        apply(&mut storage, Mode::Direct, &expiring(&format!("k{ms}"), ms, 500));
    }
    cut_all(&mut storage, 30).unwrap();
    let merge = |storage: &mut Storage, floor_ms| {
        storage.set_tombstone_floor(LOG.partition, stamp(floor_ms));
        storage.rotate().unwrap();
        storage.request_full_merge();
        work_all(storage, floor_ms);
    };
    merge(&mut storage, 100);
    assert_eq!(expire(&mut storage, 500).len(), 30);
    merge(&mut storage, 400);
    let tombstone = newest(&storage, "k1").expect("another replica may lack it");

    // That one takes it, although its floor is above the tombstone's own stamp.
    let mut behind = open(&SimDisk::new(2));
    apply(&mut behind, Mode::Direct, &expiring("k1", 1, 500));
    behind.set_tombstone_floor(LOG.partition, stamp(400));
    assert!(matches!(apply(&mut behind, Mode::Copy, &tombstone), Outcome::Applied { .. }));
    assert!(due(&mut behind, 500).is_none());

    merge(&mut storage, 600);
    assert_eq!(storage.status().table_bytes, 0);
}

#[test]
fn the_schedule_goes_with_its_log() {
    let mut storage = open(&SimDisk::new(1));
    apply(&mut storage, Mode::Direct, &expiring("k", 10, 50));
    assert_eq!(storage.log_sizes().unwrap().into_keys().collect::<Vec<_>>(), [LOG]);
    storage.retain_logs(|log| log == LOG, 20).unwrap();
    assert!(due(&mut storage, 50).is_some());
    storage.retain_logs(|_| false, 20).unwrap();
    assert!(due(&mut storage, 50).is_none());
    assert!(storage.log_sizes().unwrap().is_empty());
}

#[test]
fn expiries_come_in_small_writes_until_they_are_overdue() {
    let mut storage = open(&SimDisk::new(1));
    for ms in 1..=20 {
        apply(&mut storage, Mode::Direct, &expiring(&format!("k{ms}"), ms, 100));
    }
    let sizes = [100, 1_000].map(|now_ms| due(&mut storage, now_ms).unwrap().events().len());
    assert_eq!(sizes, [4, 8]);
}
