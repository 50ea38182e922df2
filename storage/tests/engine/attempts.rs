//! One write, several events: a restamped or repeated write counts once, in whatever order its
//! events arrive.

use std::collections::{BTreeMap, BTreeSet};

use crate::support::*;
use proptest::prelude::*;
use starling_clock::Stamp;
use starling_storage::{
    Annotation, Config, Disk, Earlier, Event, HistoryRetention, Mode, Order, Outcome, Provenance,
    RequestId, SimDisk, Storage, Sync, Work, Write,
};

const KEY: &[u8] = b"account";

/// An event of the request with this number.
fn attempt(request: u64, ms: u64) -> Event {
    let request = RequestId { client: 9, sequence: request };
    Event { request, ..event(KEY, ms, b"deposit") }
}

fn write(event: &Event, mode: Mode) -> Write {
    Write::Apply { event: event.clone(), provenance: Provenance::Write, mode }
}

fn history(storage: &Storage, order: Order) -> Vec<Event> {
    let (from, to) = (Stamp::ZERO, Stamp::MAX);
    let page = storage.view().versions(1, KEYSPACE, KEY, from, to, order, 1000, 1 << 20);
    page.unwrap().events
}

/// The proposer had forgotten the first write under this id, but this replica remembers it.
#[test]
fn a_late_retry_that_has_a_revision_does_not_hide_the_first_write() {
    let mut storage = open(&SimDisk::new(1));
    let revised = |ms, revision| {
        let attributes = Annotation { revision: Some(revision), ..Annotation::default() }.alone();
        Event { attributes, ..attempt(1, ms) }
    };
    let events = [revised(10, 0), revised(30, 1)];
    for event in &events {
        storage.commit(vec![write(event, Mode::Copy)], Sync::Now, 1).unwrap();
    }
    assert_eq!(history(&storage, Order::Ascending), events);
}

#[test]
fn a_write_that_was_stamped_anew_is_one_version() {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    let (first, other, second) = (attempt(1, 10), attempt(2, 20), attempt(1, 30));
    storage.commit(vec![write(&first, Mode::Direct)], Sync::Later, 1).unwrap();
    storage.commit(vec![write(&other, Mode::Direct)], Sync::Now, 1).unwrap();
    storage.commit(vec![write(&second, Mode::Again)], Sync::Now, 1).unwrap();
    for round in 0..3 {
        assert_eq!(history(&storage, Order::Ascending), [other.clone(), second.clone()]);
        assert_eq!(history(&storage, Order::Descending), [second.clone(), other.clone()]);
        let view = storage.view();
        let at = |ms| view.get(1, KEYSPACE, KEY, stamp(ms)).unwrap();
        assert_eq!((at(15), at(25), at(35)), (None, Some(other.clone()), Some(second.clone())));
        let changes = view.changes(1, 9, 9999).unwrap();
        let again: Vec<_> = changes.iter().map(|change| change.again).collect();
        assert_eq!(again, [None, None, Some(first.stamp)]);
        assert_eq!(view.digest(1).unwrap().events, 3, "replicas compare all events");
        let found = storage.find_request(1, KEYSPACE, KEY, first.request).unwrap();
        assert_eq!(found, Some(Earlier::Kept(second.clone())));
        drop(storage);
        storage = open(&disk);
        if round == 1 {
            storage.request_full_merge();
            work_all(&mut storage, 5);
        }
    }
}

#[test]
fn an_earlier_event_that_comes_late_does_not_count() {
    let mut storage = open(&SimDisk::new(1));
    let (first, second) = (attempt(1, 10), attempt(1, 30));
    storage.commit(vec![write(&second, Mode::Again)], Sync::Now, 1).unwrap();
    let late = storage.commit(vec![copy(&first)], Sync::Now, 1).unwrap();
    assert_eq!(late, [Outcome::Replaced]);
    assert_eq!(history(&storage, Order::Ascending), [second]);
    let repair =
        Write::Apply { event: first.clone(), provenance: Provenance::ReadRepair, mode: Mode::Copy };
    assert_eq!(storage.commit(vec![repair], Sync::Now, 1).unwrap(), [Outcome::Replaced]);
    assert_eq!(storage.commit(vec![copy(&first)], Sync::Now, 1).unwrap(), [Outcome::Duplicate]);
}

#[test]
fn a_first_attempt_that_a_copy_of_its_retry_overtook_counts_once() {
    let (retry, first) = (attempt(1, 10), attempt(1, 30));
    let writes = [copy(&retry), write(&first, Mode::Direct)];
    for at_once in [1, 2] {
        let mut storage = open(&SimDisk::new(1));
        for writes in writes.chunks(at_once) {
            storage.commit(writes.to_vec(), Sync::Now, 1).unwrap();
        }
        assert_eq!(history(&storage, Order::Ascending), std::slice::from_ref(&first));
        let changes = storage.view().changes(1, 9, 9999).unwrap();
        let again: Vec<_> = changes.iter().map(|change| change.again).collect();
        assert_eq!(again, [None, Some(retry.stamp)]);
    }
}

#[test]
fn it_also_counts_once_while_a_new_disk_is_sent_everything() {
    let mut storage = open(&SimDisk::new(1));
    let (retry, first) = (attempt(1, 100_000), attempt(1, 100_030));
    storage.commit(vec![copy(&retry)], Sync::Now, 1).unwrap();
    for number in 2..20_000_u64 {
        let old = Event { key: number.to_be_bytes().to_vec().into(), ..attempt(number, number) };
        storage.commit(vec![copy(&old)], Sync::Later, 1).unwrap();
    }
    storage.commit(vec![write(&first, Mode::Direct)], Sync::Now, 1).unwrap();
    let last = storage.view().changes(20_000, 9, 9999).unwrap();
    assert_eq!(last[0].again, Some(retry.stamp));
}

#[test]
fn a_request_is_found_among_many_versions() {
    let mut storage = open(&SimDisk::new(1));
    for ms in 1..2000 {
        let event = Event { payload: vec![7; 20].into(), ..attempt(ms, ms) };
        storage.commit(vec![write(&event, Mode::Direct)], Sync::Now, 1).unwrap();
    }
    work_all(&mut storage, 5);
    for sequence in [1, 700, 1999] {
        let request = RequestId { client: 9, sequence };
        let found = storage.find_request(1, KEYSPACE, KEY, request).unwrap();
        assert!(matches!(found, Some(Earlier::Kept(event)) if event.stamp == stamp(sequence)));
        assert_eq!(storage.find_request(1, KEYSPACE, b"other", request).unwrap(), None);
    }
    let none = storage.find_request(1, KEYSPACE, KEY, RequestId { client: 9, sequence: 5000 });
    assert_eq!(none.unwrap(), None);
}

/// Nearly every record of an idempotent Kafka producer is looked for, and hardly any is there.
#[test]
fn looking_for_many_new_requests_does_not_read_every_index() {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    for ms in 1..500 {
        storage.commit(vec![write(&attempt(ms, ms), Mode::Direct)], Sync::Now, 1).unwrap();
        work_all(&mut storage, 5);
    }
    let is_found = |storage: &Storage, sequence| {
        let request = RequestId { client: 9, sequence };
        storage.find_request(1, KEYSPACE, KEY, request).unwrap().is_some()
    };
    let calls_for = |storage: &Storage, mut new: std::ops::Range<u64>| {
        let before = disk.calls();
        assert!(!new.any(|sequence| is_found(storage, sequence)));
        disk.calls() - before
    };
    let at_once = calls_for(&storage, 3000..4000);
    assert!(at_once < 100, "{at_once} disk calls");

    // A start reads no index for a filter.
    drop(storage);
    let mut storage = open(&disk);
    let [first, later] = [1000..2000, 2000..3000].map(|new| {
        work_all(&mut storage, 5);
        calls_for(&storage, new)
    });
    assert!(later * 20 < first, "{first} disk calls at first, {later} later");
    assert!((1..500).all(|sequence| is_found(&storage, sequence)));
}

/// A new node copies a table in the order of its keys, so every segment of its change log has stamps
/// of all times.
#[test]
fn copying_a_table_does_not_cost_more_as_the_change_log_grows() {
    const KEYS: u64 = 600;
    for provenance in [Provenance::Transfer, Provenance::AntiEntropy] {
        let disk = SimDisk::new(1);
        let config = Config {
            change_segment_bytes_max: 512,
            log_buffer_bytes_max: 512,
            ..Config::default()
        };
        let mut storage = open_with(&disk, config).unwrap();
        let mut reads = Vec::new();
        for key in 0..KEYS {
            let before = disk.traffic(Work::Commit).read;
            let versions = [3, 2, 1].map(|version| {
                let ms = version * 10_000 + key;
                let event = Event { key: key.to_be_bytes().to_vec().into(), ..attempt(ms, ms) };
                Write::Apply { event, provenance, mode: Mode::Copy }
            });
            Work::Commit.run(|| storage.commit(versions.to_vec(), Sync::Now, 1)).unwrap();
            reads.push(disk.traffic(Work::Commit).read - before);
            work_all(&mut storage, 5);
        }
        assert!(200 < disk.list("changes").unwrap().len(), "more segments than have filters");
        let last: u64 = reads[500..].iter().sum();
        assert!(last < 20_000, "{provenance:?}: the last 100 keys have read {last} bytes");
    }
}

#[test]
fn retention_counts_writes() {
    let mut storage = open(&SimDisk::new(1));
    let retention = HistoryRetention { versions_max: Some(3), age_ms_max: None };
    storage.set_keyspaces(BTreeMap::from([(KEYSPACE, retention)]));
    // Three writes, each stamped three times.
    let mut writes: Vec<Event> = Vec::new();
    for ms in 1..=9 {
        writes.push(attempt(ms % 3, 10 * ms));
    }
    for event in &writes {
        storage.commit(vec![copy(event)], Sync::Now, 1).unwrap();
    }
    fill(&mut storage, 0, 300);
    storage.request_full_merge();
    work_all(&mut storage, 5);
    assert_eq!(history(&storage, Order::Ascending), writes[6..]);
}

#[test]
fn the_latest_event_counts_however_many_earlier_ones_arrive_after_it() {
    let mut storage = open(&SimDisk::new(1));
    for ms in [100].into_iter().chain(1..50) {
        storage.commit(vec![copy(&attempt(1, ms))], Sync::Now, 1).unwrap();
        assert_eq!(history(&storage, Order::Ascending), [attempt(1, 100)]);
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// Events, each (request, stamp), in one commit.
    Copy(Vec<(u64, u64)>),
    Reopen,
    Merge,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => prop::collection::vec((1..5_u64, 1..60_u64), 1..4).prop_map(Step::Copy),
        1 => Just(Step::Reopen),
        1 => Just(Step::Merge),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]
    #[test]
    fn the_latest_event_of_each_request_counts(steps in prop::collection::vec(any_step(), 1..40)) {
        let disk = SimDisk::new(1);
        let mut storage = open(&disk);
        let mut taken: BTreeMap<u64, u64> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Copy(events) => {
                    let mut writes = Vec::new();
                    for (request, ms) in events {
                        // A stamp belongs to one request.
                        let request = *taken.entry(ms).or_insert(request);
                        writes.push(copy(&attempt(request, ms)));
                    }
                    storage.commit(writes, Sync::Now, 1).unwrap();
                }
                Step::Reopen => {
                    drop(storage);
                    storage = open(&disk);
                }
                Step::Merge => {
                    storage.request_full_merge();
                    work_all(&mut storage, 5);
                }
            }
            let latest: BTreeMap<u64, u64> = taken.iter().map(|(ms, request)| (*request, *ms)).collect();
            let latest: BTreeSet<Stamp> = latest.into_values().map(stamp).collect();
            let shown = history(&storage, Order::Ascending);
            prop_assert!(shown.iter().map(|event| event.stamp).eq(latest.iter().copied()));
            let changes = storage.view().changes(1, 1000, 1 << 20).unwrap();
            prop_assert_eq!(changes.iter().filter(|change| change.again.is_none()).count(), latest.len());
        }
    }
}

/// As in a restored log with transactions, each of which has a lock, a release and a value.
#[test]
fn copies_of_requests_with_several_events_read_each_frame_once() {
    const REQUESTS: u64 = 300;
    let disk = SimDisk::new(1);
    let mut config = Config { log_buffer_bytes_max: 4 << 10, ..Config::default() };
    config.tree.block_cache_bytes = 4 << 20;
    let mut storage = open_with(&disk, config.clone()).unwrap();
    let page = |key: &'static [u8], from_ms: u64| -> Vec<Write> {
        let events =
            (1..=REQUESTS).map(|at| Event { key: key.into(), ..attempt(at, from_ms + at) });
        events.map(|event| copy(&event)).collect()
    };
    storage.commit(page(b"first", 0), Sync::Now, 1).unwrap();
    storage.commit(page(b"second", 1000), Sync::Now, 1).unwrap();
    drop(storage);
    let mut storage = open_with(&disk, config).unwrap();
    let before = disk.calls();
    storage.commit(page(b"third", 3000), Sync::Now, 1).unwrap();
    assert!(disk.calls() - before < REQUESTS / 10, "{} calls", disk.calls() - before);
}

#[test]
fn a_retry_is_recognized_after_the_clocks_have_jumped_by_days() {
    let mut storage = open(&SimDisk::new(1));
    for ms in 1..500 {
        storage.commit(vec![write(&attempt(ms, ms), Mode::Direct)], Sync::Now, 1).unwrap();
        work_all(&mut storage, 5);
    }
    let retry = Event { repeated: true, ..attempt(1, 8 * 24 * 3_600_000) };
    storage.commit(vec![write(&retry, Mode::Again)], Sync::Now, 1).unwrap();
    assert_eq!(storage.view().changes(500, 9, 9999).unwrap()[0].again, Some(stamp(1)));
}
