//! Batches of storage requests on the real engine.

use starling_clock::{DiskId, HybridTime, NodeId};
use starling_storage::{
    Action, Ballot, Config, Disk, Event, Fault, HistoryRetention, Identity, KeyspaceId, LogAnswer,
    LogId, LogRequest, Mode, Provenance, RequestId, SimDisk,
};

use super::*;
use crate::local::storage::Inherited;

fn writer(disk: &SimDisk, config: Config) -> Writer {
    let identity = Identity { cluster: "test".into(), node: NodeId(1), disk: DiskId(1) };
    Writer::new(Storage::open(Arc::new(disk.clone()), config, identity).unwrap())
}

fn event(key: &str, ms: u64, size: usize) -> Event {
    Event {
        partition: 0,
        keyspace: KeyspaceId(7),
        key: Bytes::copy_from_slice(key.as_bytes()),
        stamp: Stamp::new(HybridTime::new(ms, 0), NodeId(1)),
        request: RequestId::default(),
        action: Action::Put,
        repeated: false,
        attributes: Bytes::new(),
        payload: vec![0; size].into(),
    }
}

fn apply(events: Vec<Event>) -> StorageRequest {
    let (provenance, mode) = (Provenance::Write, Mode::Direct);
    StorageRequest::Apply { events, provenance, mode, sync: true }
}

fn hint(target: u64, size: usize) -> StorageRequest {
    let event = event("hinted", 1, size);
    StorageRequest::Hint { targets: vec![NodeId(target)], event, sync: false }
}

fn execute(writer: &mut Writer, requests: Vec<StorageRequest>) -> Vec<StorageAnswer> {
    let tickets = (1..).map(Ticket);
    let batch: Vec<_> = tickets.clone().zip(requests).collect();
    let answers = writer.execute(batch);
    assert!(answers.iter().map(|(ticket, _)| *ticket).eq(tickets.take(answers.len())));
    answers.into_iter().map(|(_, answer)| answer).collect()
}

#[test]
fn a_batch_is_one_sync_and_a_bad_event_fails_alone() {
    let disk = SimDisk::new(1);
    let mut writer = writer(&disk, Config { payload_size_max: 10, ..Config::default() });
    let before = disk.syncs();
    let many = (0..20).map(|number| apply(vec![event(&format!("k{number}"), 5, 1)]));
    let answers = execute(&mut writer, many.collect());
    assert!(answers.iter().all(|answer| matches!(answer, StorageAnswer::Applied(_))));
    assert_eq!(disk.syncs() - before, 1);

    let requests = vec![
        apply(vec![event("a", 5, 1), event("k1", 4, 1)]),
        apply(vec![event("large", 5, 11)]),
        StorageRequest::Meta { name: "name".into(), value: Bytes::from_static(b"value") },
        StorageRequest::Status,
    ];
    let answers = execute(&mut writer, requests);
    let StorageAnswer::Applied(outcomes) = &answers[0] else { panic!("{answers:?}") };
    assert!(matches!(outcomes[..], [Outcome::Applied { .. }, Outcome::Superseded { .. }]));
    assert!(matches!(answers[1], StorageAnswer::Failed(StorageFailure::Invalid)));
    assert!(matches!(answers[2], StorageAnswer::Done));
    assert!(
        matches!(&answers[3], StorageAnswer::Status(report) if report.storage.changes_end > 20)
    );
    assert!(writer.storage().meta("name").is_some());
}

#[test]
fn on_a_full_disk_a_named_value_is_kept_that_came_with_events() {
    let disk = SimDisk::new(1);
    let config = Config { reserve_bytes: 4096, ..Config::default() };
    let mut writer = writer(&disk, config);
    disk.set_capacity(Some(disk.used()));
    let value = Bytes::from_static(b"v");
    let meta = StorageRequest::Meta { name: "n".to_owned(), value: value.clone() };
    let event = || apply(vec![event("a", 1, 3000)]);
    let answers = execute(&mut writer, vec![event(), meta, event()]);
    let is_full =
        |answer: &StorageAnswer| matches!(answer, StorageAnswer::Failed(StorageFailure::Full));
    assert!(is_full(&answers[0]) && is_full(&answers[2]));
    assert!(matches!(answers[1], StorageAnswer::Done));
    assert_eq!(writer.storage().meta("n"), Some(value));
}

#[test]
fn a_copied_history_ends_where_retention_does() {
    let mut writer = writer(&SimDisk::new(1), Config::default());
    // Another disk had a version at 1 and dropped it.
    let copies = [10, 20, 30].map(|ms| apply(vec![event("k", ms, 1)]));
    execute(&mut writer, copies.into());
    let reader = writer.reader();
    let at = |ms, versions_max, age_ms_max| {
        let retention = HistoryRetention { versions_max, age_ms_max };
        let answer = reader.execute(StorageRequest::Get {
            partition: 0,
            keyspace: KeyspaceId(7),
            key: Bytes::from_static(b"k"),
            at: Stamp::new(HybridTime::new(ms, 0), NodeId(1)),
            payload_size_max: 100,
            inherited: Some(Inherited { retention, age_ms: 100 }),
        });
        let StorageAnswer::Event { event, horizon, .. } = answer else { panic!("{answer:?}") };
        (event.map(|it| it.stamp.time.physical_ms()), horizon.is_some())
    };
    assert_eq!(at(5, Some(3), None), (None, true));
    assert_eq!(at(5, Some(4), None), (None, false), "three writes drop nothing");
    assert_eq!(at(15, Some(3), None), (Some(10), false));
    assert_eq!(at(15, Some(2), None), (None, true), "a version between may be missing");
    assert_eq!(at(5, None, Some(80)), (None, true));
    assert_eq!(at(15, None, Some(80)), (Some(10), false));
}

/// Storage whose key `k00` is in a damaged block of a table. Returns it with the path of that table.
fn with_damaged_key() -> (Writer, String) {
    let disk = SimDisk::new(1);
    let mut tree = Config::default().tree;
    tree.block_cache_bytes = 0;
    let config = Config { memtable_bytes_max: 64 << 10, tree, ..Config::default() };
    let mut writer = writer(&disk, config);
    for number in 0..20 {
        execute(&mut writer, vec![apply(vec![event(&format!("k{number:02}"), 5, 8 << 10)])]);
    }
    while writer.storage_mut().work(0).unwrap() == starling_storage::Progress::Did {}
    writer.execute(Vec::new());
    let table = disk.list("tables").unwrap().into_iter().find(|name| name.len() == 22);
    let file = format!("tables/{}", table.unwrap());
    disk.flip_bit(&file, 20, 1);
    (writer, file)
}

#[test]
fn damage_fails_only_that_write_of_a_bundle_which_runs_into_it() {
    let (mut writer, _) = with_damaged_key();
    let bundle = apply(vec![event("new", 9, 1), event("k00", 4, 1), event("other", 9, 1)]);
    let answer = execute(&mut writer, vec![bundle]).remove(0);
    let StorageAnswer::PartlyApplied(results) = answer else { panic!("{answer:?}") };
    let is_applied = |result: &Result<_, _>| matches!(result, Ok(Outcome::Applied { .. }));
    assert!(is_applied(&results[0]) && is_applied(&results[2]), "{results:?}");
    assert_eq!(results[1], Err(StorageFailure::Damaged));
}

#[test]
fn damage_that_a_read_meets_is_in_the_report() {
    let (mut writer, file) = with_damaged_key();
    let get = StorageRequest::Get {
        partition: 0,
        keyspace: KeyspaceId(7),
        key: Bytes::from_static(b"k00"),
        at: Stamp::MAX,
        payload_size_max: 100,
        inherited: None,
    };
    let damage = |writer: &mut Writer| match execute(writer, vec![StorageRequest::Status]).remove(0)
    {
        StorageAnswer::Status(report) => report.damage,
        answer => panic!("{answer:?}"),
    };
    assert_eq!(damage(&mut writer), wire::DamageStatus::default());
    for _ in 0..2 {
        let answer = writer.reader().execute(get.clone());
        assert!(matches!(answer, StorageAnswer::Failed(StorageFailure::Damaged)), "{answer:?}");
    }
    let place = wire::DamagedPlace {
        file: file.into(),
        offset: 0,
        what: "a table block".into(),
        found_by: wire::FoundBy::Request,
    };
    let expected = wire::DamageStatus {
        places: 1,
        latest: vec![place].into(),
        scrub_rounds: 0,
        scrub_damaged: 0,
    };
    assert_eq!(damage(&mut writer), expected);
}

#[test]
fn full_hints_fail_alone_and_at_no_cost() {
    let disk = SimDisk::new(1);
    let config = Config { hint_bytes_max: 2000, ..Config::default() };
    let mut writer = writer(&disk, config);
    execute(&mut writer, vec![hint(3, 1)]);
    for _ in 0..3 {
        execute(&mut writer, vec![hint(2, 900)]);
    }
    let before = disk.syncs();
    let requests = vec![apply(vec![event("k", 1, 1)]), hint(2, 900), hint(3, 900)];
    let answers = execute(&mut writer, requests);
    assert!(matches!(answers[0], StorageAnswer::Applied(_)));
    assert!(matches!(answers[1], StorageAnswer::Failed(StorageFailure::Full)));
    assert!(matches!(answers[2], StorageAnswer::Done));
    assert_eq!(disk.syncs() - before, 1);
}

/// Scans for one row at a time until there are no more; returns the events and the number of
/// answers.
fn scan_by_ones(reader: &Reader) -> (Vec<Event>, usize) {
    let (mut found, mut from) = (Vec::new(), (0, None));
    for answers in 1.. {
        let answer = reader.execute(StorageRequest::Scan {
            first: from.0,
            last: 60_000,
            step: 1,
            keyspace: KeyspaceId(7),
            prefix: Bytes::from_static(b"k"),
            after: from.1.take(),
            rows: 1,
            all_deletes: false,
            bytes_max: 1 << 20,
        });
        let StorageAnswer::Scanned { events, covered } = answer else { panic!("{answer:?}") };
        found.extend(events);
        let Some((partition, key)) = covered else { return (found, answers) };
        from = (partition, Some(key).filter(|key| !key.is_empty()));
    }
    unreachable!()
}

#[test]
fn a_page_is_bounded_by_work_and_not_by_how_many_of_its_keys_are_alive() {
    let disk = SimDisk::new(1);
    let mut writer = writer(&disk, Config::default());
    let deleted =
        |number: u32| Event { action: Action::Delete, ..event(&format!("k{number:05}"), 5, 0) };
    execute(&mut writer, vec![apply((0..30_000).map(deleted).collect())]);
    let (found, answers) = scan_by_ones(&writer.reader());
    assert_eq!((found.len(), answers), (30_000, 3));

    // Many partitions with events, none of which is requested.
    let other = |partition| Event { partition, ..event(&format!("other{partition}"), 5, 0) };
    let others: Vec<Event> = (1..60_000).map(other).collect();
    execute(&mut writer, vec![apply(others)]);
    let (found, answers) = scan_by_ones(&writer.reader());
    assert_eq!(found.len(), 30_000);
    assert!((4..10).contains(&answers), "{answers}");
}

#[test]
fn a_reader_sees_what_was_answered_also_after_flushes() {
    let disk = SimDisk::new(1);
    let config = Config { memtable_bytes_max: 4096, ..Config::default() };
    let mut writer = writer(&disk, config);
    let reader = writer.reader();
    for number in 0..100 {
        let key = format!("k{number:03}");
        execute(&mut writer, vec![apply(vec![event(&key, 5, 200)])]);
        let key = Bytes::from(key);
        let (partition, keyspace, at) = (0, KeyspaceId(7), Stamp::MAX);
        let (payload_size_max, inherited) = (100, None);
        let get = StorageRequest::Get { partition, keyspace, key, at, payload_size_max, inherited };
        let answer = reader.execute(get);
        let StorageAnswer::Event { event: Some(event), cut: true, .. } = answer else {
            panic!("{answer:?}")
        };
        assert!(event.payload.is_empty());
        writer.storage_mut().work(0).unwrap();
    }
    // A scan by pages returns everything once, in order.
    let (mut after, mut keys) = (None, Vec::new());
    loop {
        let answer = reader.execute(StorageRequest::Scan {
            first: 0,
            last: 3,
            step: 1,
            keyspace: KeyspaceId(7),
            prefix: Bytes::from_static(b"k0"),
            after: after.take(),
            rows: 7,
            all_deletes: false,
            bytes_max: 10_000,
        });
        let StorageAnswer::Scanned { events, covered } = answer else { panic!("{answer:?}") };
        assert!(events.len() < 100 || covered.is_none(), "a page is far less than all");
        keys.extend(events.into_iter().map(|event| event.key));
        let Some((partition, key)) = covered else { break };
        assert_eq!(partition, 0);
        after = Some(key);
    }
    let expected: Vec<_> = (0..100).map(|number| Bytes::from(format!("k{number:03}"))).collect();
    assert_eq!(keys, expected);
}

const LOG: LogId = LogId { keyspace: KeyspaceId(7), partition: 0 };

fn time(ms: u64) -> Stamp {
    Stamp::new(HybridTime::new(ms, 0), NodeId(1))
}

/// Joins a ballot that nobody has seen.
fn join(close: u64, round: u64) -> StorageRequest {
    let (ballot, decided) = (Ballot { round, node: NodeId(1) }, Default::default());
    let requests = vec![LogRequest::Prepare { log: LOG, ballot, decided }];
    StorageRequest::Logs { close: time(close), requests }
}

fn pending(answer: &StorageAnswer) -> &[Stamp] {
    match answer {
        StorageAnswer::Logs(answers) => match &answers[..] {
            [LogAnswer::Report(report)] => &report.pending,
            answers => panic!("{answers:?}"),
        },
        answer => panic!("{answer:?}"),
    }
}

#[test]
fn votes_and_writes_of_a_batch_share_a_sync() {
    let disk = SimDisk::new(1);
    let mut writer = writer(&disk, Config::default());
    execute(&mut writer, vec![apply(vec![event("a", 5, 1)])]);
    let before = disk.syncs();
    let answers = execute(&mut writer, vec![apply(vec![event("b", 6, 1)]), join(5, 1)]);
    assert_eq!(pending(&answers[1]), [time(5)]);
    assert_eq!(disk.syncs() - before, 1);
    let answers = execute(&mut writer, vec![join(9, 1)]);
    assert_eq!(pending(&answers[0]), [time(5), time(6)]);
    assert_eq!(disk.syncs() - before, 1, "nothing was promised");

    // A copy that comes with a request is there before it.
    let (events, sync) = (vec![event("c", 7, 1)], false);
    let (provenance, mode) = (Provenance::Log, Mode::Copy);
    let copy = StorageRequest::Apply { events, provenance, mode, sync };
    let answers = execute(&mut writer, vec![copy, join(9, 2)]);
    assert_eq!(pending(&answers[1]).len(), 3);
    assert_eq!(disk.syncs() - before, 2);
}

#[test]
fn a_promise_that_does_not_reach_the_disk_is_not_answered() {
    let disk = SimDisk::new(1);
    let mut writer = writer(&disk, Config::default());
    execute(&mut writer, vec![apply(vec![event("a", 5, 1)])]);
    // The write is one call, the sync the next.
    disk.inject(disk.calls() + 1, Fault::Io);
    let answers = execute(&mut writer, vec![join(5, 1)]);
    assert!(matches!(answers[0], StorageAnswer::Failed(StorageFailure::Poisoned)), "{answers:?}");
}

#[test]
fn a_restart_refuses_what_may_have_been_closed() {
    let disk = SimDisk::new(1);
    let mut first = writer(&disk, Config::default());
    let kept = KeptClock { bound: HybridTime::new(50, 0), ..KeptClock::default() };
    let clock = StorageRequest::Meta { name: META_CLOCK.to_owned(), value: kept.to_bytes() };
    execute(&mut first, vec![clock]);
    drop(first);
    let mut second = writer(&disk, Config::default());
    let answers = execute(&mut second, vec![apply(vec![event("a", 50, 1), event("b", 51, 1)])]);
    let StorageAnswer::Applied(outcomes) = &answers[0] else { panic!("{answers:?}") };
    assert!(matches!(outcomes[..], [Outcome::Closed { .. }, Outcome::Applied { .. }]));
}

#[test]
fn only_small_events_in_memory_are_read_without_waiting() {
    let mut writer = writer(&SimDisk::new(1), Config::default());
    let reader = writer.reader();
    let get = |key: &'static str| StorageRequest::Get {
        partition: 0,
        keyspace: KeyspaceId(7),
        key: key.into(),
        at: Stamp::MAX,
        payload_size_max: usize::MAX,
        inherited: None,
    };
    let at_once = |key| {
        reader.try_execute(&get(key)).map(|answer| match answer {
            StorageAnswer::Event { event, .. } => event,
            answer => panic!("{answer:?}"),
        })
    };
    let small = event("small", 5, 10);
    execute(&mut writer, vec![apply(vec![small.clone(), event("large", 6, 1 << 20)])]);
    assert_eq!(at_once("small"), Some(Some(small.clone())));
    assert_eq!((at_once("absent"), at_once("large")), (Some(None), None));

    writer.storage_mut().rotate().unwrap();
    while writer.storage_mut().work(0).unwrap() == starling_storage::Progress::Did {}
    let (provenance, mode) = (Provenance::Hint, Mode::Copy);
    writer.execute(Vec::new());
    assert_eq!(at_once("small"), None, "it is on disk");
    reader.execute(get("small"));
    assert_eq!(at_once("small"), Some(Some(small.clone())));
    let events = vec![event("small", 4, 10)];
    execute(&mut writer, vec![StorageRequest::Apply { events, provenance, mode, sync: true }]);
    assert_eq!(at_once("small"), Some(Some(small)), "the memtable has an older one");
}

fn promise(round: u64) -> StorageRequest {
    let log = LogId { keyspace: KeyspaceId(7), partition: 0 };
    let (ballot, decided) = (Ballot { round, node: NodeId(2) }, (0, Ballot::default()));
    StorageRequest::Logs {
        close: Stamp::ZERO,
        requests: vec![LogRequest::Prepare { log, ballot, decided }],
    }
}

fn answered(writer: &mut Writer) -> Vec<u64> {
    writer.take_answers().into_iter().map(|(ticket, _)| ticket.0).collect()
}

#[test]
fn a_promise_waits_for_a_sync_that_began_after_it_and_plain_writes_pass_it() {
    let disk = SimDisk::new(1);
    let mut writer = writer(&disk, Config::default());
    let (events, before) = (vec![event("k", 5, 1)], disk.syncs());
    let put = StorageRequest::Apply {
        events,
        provenance: Provenance::Write,
        mode: Mode::Direct,
        sync: false,
    };
    writer.submit(vec![(Ticket(1), promise(1)), (Ticket(2), StorageRequest::Status)]);
    let mut first = writer.storage_mut().begin_sync().unwrap();
    writer.submit(vec![(Ticket(3), promise(2)), (Ticket(4), put)]);
    assert_eq!((answered(&mut writer), disk.syncs()), (vec![4], before));

    first.step();
    writer.storage_mut().finish_job(first).unwrap();
    assert_eq!(answered(&mut writer), [1, 2]);
    writer.submit(vec![(Ticket(5), apply(vec![event("k", 6, 1)]))]);
    assert_eq!(answered(&mut writer), [3, 5], "the sync of a write serves too");
}

#[test]
fn a_promise_fails_with_its_sync() {
    let disk = SimDisk::new(1);
    let mut writer = writer(&disk, Config::default());
    writer.submit(vec![(Ticket(1), promise(1))]);
    let mut sync = writer.storage_mut().begin_sync().unwrap();
    disk.inject(disk.calls(), Fault::Io);
    sync.step();
    assert!(writer.storage_mut().finish_job(sync).is_err());
    assert!(matches!(
        writer.take_answers()[..],
        [(_, StorageAnswer::Failed(StorageFailure::Poisoned))]
    ));
}

/// A deadline that has passed from the start, or never does.
#[derive(Debug)]
struct Passed(bool);

impl Deadline for Passed {
    fn has_passed(&self) -> bool {
        self.0
    }
}

#[test]
fn a_page_of_keys_ends_at_its_deadline_and_says_where_to_go_on() {
    let disk = SimDisk::new(1);
    let mut writer = writer(&disk, Config::default());
    let events = (0..100).map(|number| event(&format!("k{number:03}"), 5, 1));
    execute(&mut writer, vec![apply(events.collect())]);
    let query = crate::peer::RangeQuery {
        keyspace: 7,
        partition: 0,
        keys: crate::peer::KeyRange::default(),
        rows: 1000,
        all_deletes: false,
        is_keyless: false,
    };
    let page = |has_passed| {
        let request = StorageRequest::Range(Box::new(query.clone()));
        let answer = writer.reader().execute_by(request, Some(&Passed(has_passed)));
        let StorageAnswer::Ranged { events, covered, .. } = answer else { panic!("{answer:?}") };
        (events.len(), covered)
    };
    assert_eq!(page(false), (100, None));
    assert_eq!(page(true), (16, Some(Bytes::from_static(b"k015"))));
}

#[test]
fn a_page_of_versions_ends_at_its_deadline_but_is_never_empty() {
    let disk = SimDisk::new(1);
    let mut writer = writer(&disk, Config::default());
    let version =
        |ms| Event { request: RequestId { client: 1, sequence: ms }, ..event("k", ms, 1) };
    execute(&mut writer, vec![apply((1..=300).map(version).collect())]);
    let page = |descending, limit, has_passed| {
        let request = StorageRequest::Versions {
            partition: 0,
            keyspace: KeyspaceId(7),
            key: Bytes::from_static(b"k"),
            from: Stamp::ZERO,
            to: Stamp::MAX,
            descending,
            limit,
            bytes_max: 1 << 20,
            inherited: None,
        };
        let answer = writer.reader().execute_by(request, Some(&Passed(has_passed)));
        let StorageAnswer::Events { events, more, .. } = answer else { panic!("{answer:?}") };
        (events.iter().map(|it| it.stamp.time.physical_ms()).collect::<Vec<_>>(), more)
    };
    assert_eq!(page(false, 1000, false), ((1..=300).collect::<Vec<u64>>(), false));
    assert_eq!(page(true, 200, false), ((101..=300).rev().collect::<Vec<u64>>(), true));
    assert_eq!(page(false, 1000, true), ((1..=64).collect::<Vec<u64>>(), true));
}
