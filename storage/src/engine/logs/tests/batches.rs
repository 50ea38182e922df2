//! Producers' batches in a log: their offsets, their records in the tree, and compaction.

use std::collections::BTreeMap;

use starling_event::{Role, sibling};

use super::archive::{cut_all, open_small, work_all};
use super::*;
use crate::batch::{self, NewRecord, Writer};
use crate::{CrashMode, Fault, LogRetention, LogTrim, Progress};

pub(super) const KEPT: [(KeyspaceId, LogRetention); 1] =
    [(LOG.keyspace, LogRetention { age_ms: None, bytes: None })];

/// A batch of a producer, stamped in this millisecond. Each record has its number as its value.
pub(super) fn batch(ms: u64, sequence: i32, keys: &[String]) -> Event {
    let mut writer = Writer::new(0, 1).numbered(1, 0, sequence);
    for (offset, key) in (0..).zip(keys) {
        let value = (u64::try_from(sequence).unwrap() + offset).to_string();
        let (key, value) = (Some(key.as_bytes()), Some(value.as_bytes()));
        writer.push(NewRecord { offset, time_ms: 1, key, value, headers: &[] });
    }
    let span = u32::try_from(keys.len()).unwrap();
    Event {
        stamp: sibling(stamp(ms), span.into()),
        request: RequestId {
            client: 1,
            sequence: u64::try_from(sequence).unwrap() + u64::from(span) - 1,
        },
        attributes: Annotation::only(Role::Batch { span, is_indexed: true }),
        payload: writer.finish(),
        ..batch::hole(LOG, span)
    }
}

fn keys(count: u64, from: u64) -> Vec<String> {
    (from..from + count).map(|it| format!("k{}", if it % 17 == 0 { it } else { it % 5 })).collect()
}

/// Has a cut evaluate the batch, and decides that.
pub(super) fn produce(storage: &mut Storage, batch: Event) -> ConditionOutcome {
    let (log, ballot, number, up_to) =
        (LOG, ballot(1), storage.logs.position(LOG).cuts + 1, batch.stamp);
    let write = stamped(OrderedWrite::Batches { events: vec![batch], may_begin: true });
    let propose = LogRequest::Propose {
        log,
        ballot,
        number,
        up_to,
        events: Vec::new(),
        writes: vec![write],
        compared: true,
    };
    let LogAnswer::Proposed { cut, outcomes } = ask(storage, propose) else { panic!() };
    cut.conditional.iter().for_each(|event| _ = apply(storage, Mode::Copy, event));
    ask(storage, LogRequest::Decide { log, number, ballot });
    storage.sync().unwrap();
    outcomes[0].clone()
}

/// Batches of 1 to 7 records, with a plain write between some. Returns the keys by offset.
pub(super) fn fill(storage: &mut Storage, batches: u64) -> BTreeMap<u64, Bytes> {
    let (mut all, mut sequence) = (Vec::new(), 0);
    for at in 1..=batches {
        let keys = keys(1 + at % 7, all.len() as u64);
        assert_eq!(produce(storage, batch(2 * at, sequence, &keys)), ConditionOutcome::Taken);
        sequence += i32::try_from(keys.len()).unwrap();
        all.extend(keys);
        if at % 3 == 0 {
            put(storage, "k1", 2 * at + 1);
            cut_all(storage, 2 * at + 1).unwrap();
            all.push("k1".to_owned());
        }
        work_all(storage, 2 * at);
    }
    (0..).zip(all.into_iter().map(Bytes::from)).collect()
}

/// The keys and stamps of the records from an offset on, read in small pages.
pub(super) fn records(storage: &Storage, mut from: u64) -> BTreeMap<u64, (Bytes, Stamp)> {
    let mut found = BTreeMap::new();
    loop {
        let slice = storage.view().log(LOG, from, 3, 100).unwrap();
        if slice.events.is_empty() {
            assert_eq!(slice.first, slice.end.next);
            return found;
        }
        from = slice.first;
        for logged in &slice.events {
            assert!((logged.offset..logged.next()).contains(&from), "{from}: {logged:?}");
            let event = &logged.change.event;
            let records =
                if event.is_batch() { batch::unpack(event) } else { vec![(0, event.clone())] };
            let records = records
                .into_iter()
                .map(|(place, it)| (logged.offset + u64::from(place), (it.key, it.stamp)));
            found.extend(records.filter(|(offset, _)| from <= *offset));
            from = logged.next();
        }
    }
}

fn keys_of(records: &BTreeMap<u64, (Bytes, Stamp)>) -> BTreeMap<u64, Bytes> {
    records.iter().map(|(offset, (key, _))| (*offset, key.clone())).collect()
}

fn follow(storage: &mut Storage, source: &mut Storage, pages: usize) {
    for _ in 0..pages {
        let from = storage.logs.position(LOG).next;
        let LogAnswer::Page(page) =
            ask(source, LogRequest::Read { log: LOG, from, bytes_max: 200 })
        else {
            panic!()
        };
        page.events.iter().for_each(|(event, _)| _ = apply(storage, Mode::Copy, event));
        let is_last = page.end.is_some();
        ask(storage, LogRequest::CatchUp { log: LOG, page, votes_from: 0 });
        storage.sync().unwrap();
        if is_last {
            return;
        }
    }
}

pub(super) fn compact(storage: &mut Storage) {
    storage.set_log_trims(
        [(LOG, LogTrim { start: 0, compaction_lag_ms: Some(0), compaction_lag_ms_max: None })]
            .into(),
    );
}

#[test]
fn each_record_has_an_offset_and_is_found_by_its_stamp_and_its_key() {
    let disk = SimDisk::new(1);
    let mut storage = open_small(&disk, &KEPT);
    let written = fill(&mut storage, 90);
    assert!(1 < storage.change_range().0, "some are in the archive alone");
    for _ in 0..2 {
        let all = records(&storage, 0);
        assert_eq!(keys_of(&all), written);
        for (&offset, (key, stamp)) in &all {
            let view = storage.view();
            assert_eq!(view.log_at(LOG, *stamp).unwrap(), offset);
            assert_eq!(
                view.get(LOG.partition, LOG.keyspace, key, *stamp).unwrap().map(|it| it.stamp),
                Some(*stamp)
            );
            let first = view.log(LOG, offset, 1, 1).unwrap().events.remove(0);
            assert!((first.offset..first.next()).contains(&offset));
        }
        assert_eq!(storage.view().digest(LOG.partition).unwrap().events, all.len() as u64);
        drop(storage);
        disk.restart(CrashMode::LoseUnsynced);
        storage = open_small(&disk, &KEPT);
    }
}

#[test]
fn a_producers_sequence_outlives_a_restart() {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    assert_eq!(produce(&mut storage, batch(10, 0, &keys(3, 0))), ConditionOutcome::Taken);
    assert_eq!(produce(&mut storage, batch(11, 3, &keys(2, 0))), ConditionOutcome::Taken);
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let mut storage = open(&disk);
    let repeated = ConditionOutcome::Repeated {
        stamp: sibling(stamp(11), 1),
        offset: Some(3),
        revision: None,
        variation: Variation::default(),
    };
    assert_eq!(produce(&mut storage, batch(12, 3, &keys(2, 0))), repeated);
    for (ms, sequence, count) in [(13, 6, 1), (14, 4, 1), (15, 3, 3)] {
        assert_eq!(
            produce(&mut storage, batch(ms, sequence, &keys(count, 0))),
            ConditionOutcome::Conflict(None)
        );
    }
    assert_eq!(produce(&mut storage, batch(16, 5, &keys(1, 0))), ConditionOutcome::Taken);
    assert_eq!(storage.logs.position(LOG).next, 6);
}

/// A replica that has applied a producer's batches 38 and 39, and then caught up with the 38 before them.
fn replica_with_batches_out_of_order() -> Storage {
    let numbered = |number: u8| batch(10 + u64::from(number), number.into(), &keys(1, 0));
    let (mut leader, disk) = (open(&SimDisk::new(1)), SimDisk::new(2));
    for number in 0..40 {
        assert_eq!(produce(&mut leader, numbered(number)), ConditionOutcome::Taken);
    }
    let mut follower = open(&disk);
    for number in 38..40 {
        apply(&mut follower, Mode::Copy, &numbered(number));
    }
    follow(&mut follower, &mut leader, usize::MAX);
    assert_eq!(follower.logs.position(LOG), leader.logs.position(LOG));
    follower.sync().unwrap();
    drop(follower);
    open(&disk)
}

#[test]
fn the_next_batch_is_taken_if_the_last_one_was_applied_before_many_earlier_ones() {
    let mut storage = replica_with_batches_out_of_order();
    assert_eq!(produce(&mut storage, batch(60, 41, &keys(1, 0))), ConditionOutcome::Conflict(None));
    assert_eq!(produce(&mut storage, batch(61, 40, &keys(1, 0))), ConditionOutcome::Taken);
}

#[test]
fn a_retry_is_recognized_if_its_batch_was_applied_before_many_earlier_ones() {
    let mut storage = replica_with_batches_out_of_order();
    for (ms, number) in [(60, 37), (61, 38), (62, 39)] {
        let outcome = produce(&mut storage, batch(ms, number, &keys(1, 0)));
        assert!(matches!(outcome, ConditionOutcome::Repeated { .. }), "{number}: {outcome:?}");
    }
    assert_eq!(storage.logs.position(LOG).next, 40);
}

#[test]
fn a_record_that_comes_before_its_batch_is_there_once_and_waits_for_no_cut() {
    let (disk, batch) = (SimDisk::new(1), batch(10, 0, &keys(3, 1)));
    let mut storage = open(&disk);
    apply(&mut storage, Mode::Copy, &batch::index_entries(&batch)[1]);
    storage.rotate().unwrap();
    work_all(&mut storage, 10);
    produce(&mut storage, batch.clone());
    for _ in 0..2 {
        assert_eq!(apply(&mut storage, Mode::Copy, &batch), Outcome::Duplicate);
        assert_eq!(storage.view().digest(LOG.partition).unwrap().events, 3);
        drop(storage);
        disk.restart(CrashMode::LoseUnsynced);
        storage = open(&disk);
    }
    assert_eq!(records(&storage, 0).len(), 3);
}

/// Whether each key's last record is there, and nothing that was not written.
fn check_compacted(left: &BTreeMap<u64, Bytes>, written: &BTreeMap<u64, Bytes>) {
    let last: BTreeMap<&Bytes, u64> = written.iter().map(|(offset, key)| (key, *offset)).collect();
    assert!(last.iter().all(|(key, offset)| left.get(offset) == Some(key)), "{left:?}");
    assert!(left.iter().all(|(offset, key)| written[offset] == key));
}

#[test]
fn compaction_leaves_the_last_record_of_each_key_also_for_a_replica_that_follows() {
    let mut storage = open_small(&SimDisk::new(1), &KEPT);
    let written = fill(&mut storage, 150);
    let mut follower = open_small(&SimDisk::new(2), &KEPT);
    follow(&mut follower, &mut storage, 4);
    compact(&mut storage);
    work_all(&mut storage, 1 << 20);
    let left = keys_of(&records(&storage, 0));
    check_compacted(&left, &written);
    assert!(left.len() < written.len() / 3, "{} of {}", left.len(), written.len());
    follow(&mut follower, &mut storage, usize::MAX);
    assert_eq!(follower.logs.position(LOG), storage.logs.position(LOG));
    check_compacted(&keys_of(&records(&follower, 0)), &written);
    // A version that the follower never saw in the log must not enter it again.
    copy(&mut follower, "k1", 2 * 60 + 1);
    assert_eq!(join(&mut follower, 1).pending, []);
}

#[test]
fn the_same_trims_again_do_not_have_the_starts_of_all_logs_encoded() {
    let mut storage = open_small(&SimDisk::new(1), &[]);
    fill(&mut storage, 60);
    work_all(&mut storage, 1 << 40);
    // Without stored values to compare with, the start of the expired log is always returned.
    let mut is_encoded_after = |start| {
        let trim = LogTrim { start, compaction_lag_ms: None, compaction_lag_ms_max: None };
        storage.set_log_trims([(LOG, trim)].into());
        !storage.logs.archive.take_starts(&BTreeMap::new()).is_empty()
    };
    assert_eq!([1, 1, 2].map(&mut is_encoded_after), [true, false, true]);
}

#[test]
fn a_log_that_is_written_slowly_and_without_a_pause_is_compacted() {
    let config = Config { change_age_ms_max: 1000, reserve_bytes: 0, ..Config::default() };
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let mut storage = Storage::open(Arc::new(SimDisk::new(1)), config, identity).unwrap();
    storage.set_log_retentions(policies(&KEPT));
    compact(&mut storage);
    for ms in (100..=10_000).step_by(100) {
        put(&mut storage, "k", ms);
        cut_all(&mut storage, ms).unwrap();
        work_all(&mut storage, ms);
    }
    let left: Vec<u64> = records(&storage, 0).into_keys().collect();
    assert!(50 < left[0] && left.last() == Some(&99), "{left:?}");
}

#[test]
fn a_fault_at_any_step_of_a_compaction_loses_no_last_record() {
    for step in (0..400).step_by(13) {
        let disk = SimDisk::new(step);
        let mut storage = open_small(&disk, &KEPT);
        let written = fill(&mut storage, 60);
        compact(&mut storage);
        disk.inject(disk.calls() + step, Fault::Io);
        while storage.work(1 << 20).is_ok_and(|progress| progress == Progress::Did) {}
        drop(storage);
        disk.restart(CrashMode::LoseUnsynced);
        let mut storage = open_small(&disk, &KEPT);
        check_compacted(&keys_of(&records(&storage, 0)), &written);
        compact(&mut storage);
        work_all(&mut storage, 1 << 20);
        check_compacted(&keys_of(&records(&storage, 0)), &written);
    }
}

#[test]
fn deleted_records_are_not_served_and_leave_the_disk() {
    let mut storage = open_small(&SimDisk::new(1), &KEPT);
    let written = fill(&mut storage, 150);
    let (before, start) = (storage.status().log_bytes, written.len() as u64 - 100);
    storage.set_log_trims(
        [(LOG, LogTrim { start, compaction_lag_ms: None, compaction_lag_ms_max: None })].into(),
    );
    work_all(&mut storage, 1 << 20);
    assert!(records(&storage, 0).into_keys().eq(start..start + 100));
    assert_eq!(storage.view().log_at(LOG, Stamp::ZERO).unwrap(), start);
    assert!(storage.status().log_bytes < before / 2);
}

/// Found by the simulator: the network had repeated the message with the batch.
#[test]
fn a_batch_without_numbers_is_recognized_even_if_nobody_says_that_it_is_repeated() {
    let mut writer = Writer::new(0, 1);
    writer.push(NewRecord { offset: 0, time_ms: 1, key: None, value: None, headers: &[] });
    let (mut storage, payload) = (open(&SimDisk::new(1)), writer.finish());
    let at = |ms| Event { payload: payload.clone(), ..batch(ms, 0, &keys(1, 0)) };
    assert_eq!(produce(&mut storage, at(10)), ConditionOutcome::Taken);
    assert!(matches!(
        produce(&mut storage, at(11)),
        ConditionOutcome::Repeated { offset: Some(0), .. }
    ));
}
