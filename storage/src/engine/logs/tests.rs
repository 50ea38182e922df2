//! Requests about logs against storage, one replica at a time: the test plays the others.

mod archive;
mod batches;
mod compaction_restarts;
mod compaction_work;
mod counts;
mod decisions;
mod expiries;
mod full_disk;
mod learning;
mod marks;
mod model;
mod offers;
mod overload;
mod retention;
mod retries;

use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{DiskId, HybridTime, NodeId};
use starling_event::{Action, Annotation, Part, Provenance, RequestId, sibling};

use super::*;
use crate::{
    ConditionOutcome, Config, CrashMode, Cut, Event, Expected, Identity, KeyspaceId, LogEnd,
    LogPage, LogPosition, LogReport, Logged, Marks, Mode, OrderedWrite, Outcome, SimDisk,
    StampedWrite, Sync, TombstoneFloor, Variation, Write,
};

const LOG: LogId = LogId { keyspace: KeyspaceId(7), partition: 3 };

fn open_as(disk: &SimDisk, id: u64) -> Storage {
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(id) };
    // Filling the default reserve would take most of a test's time.
    let config = Config { reserve_bytes: 64 << 10, ..Config::default() };
    Storage::open(Arc::new(disk.clone()), config, identity).unwrap()
}

fn open(disk: &SimDisk) -> Storage {
    open_as(disk, 9)
}

fn stamp(ms: u64) -> Stamp {
    Stamp::new(HybridTime::new(ms, 0), NodeId(1))
}

fn ballot(round: u64) -> Ballot {
    Ballot { round, node: NodeId(1) }
}

fn event(key: &str, ms: u64) -> Event {
    Event {
        partition: LOG.partition,
        keyspace: LOG.keyspace,
        key: Bytes::copy_from_slice(key.as_bytes()),
        stamp: stamp(ms),
        request: RequestId { client: 5, sequence: ms },
        action: Action::Put,
        repeated: false,
        attributes: Bytes::new(),
        payload: Bytes::from_static(b"payload"),
    }
}

fn apply(storage: &mut Storage, mode: Mode, event: &Event) -> Outcome {
    let provenance = if mode == Mode::Copy { Provenance::Log } else { Provenance::Write };
    let write = Write::Apply { event: event.clone(), provenance, mode };
    storage.commit(vec![write], Sync::Now, 1).unwrap()[0]
}

fn put(storage: &mut Storage, key: &str, ms: u64) -> Outcome {
    apply(storage, Mode::Direct, &event(key, ms))
}

fn copy(storage: &mut Storage, key: &str, ms: u64) -> Outcome {
    apply(storage, Mode::Copy, &event(key, ms))
}

fn ask(storage: &mut Storage, request: LogRequest) -> LogAnswer {
    let answer = storage.serve_logs(&[request], 0, |_| {}).unwrap().remove(0);
    if storage.owes_sync() {
        storage.sync().unwrap();
    }
    answer
}

fn join(storage: &mut Storage, round: u64) -> LogReport {
    let request =
        LogRequest::Prepare { log: LOG, ballot: ballot(round), decided: Default::default() };
    match ask(storage, request) {
        LogAnswer::Report(report) => *report,
        answer => panic!("{answer:?}"),
    }
}

fn propose(storage: &mut Storage, number: u64, up_to: u64, events: &[u64]) -> LogAnswer {
    let events = events.iter().map(|ms| stamp(*ms)).collect();
    let (ballot, up_to) = (ballot(1), stamp(up_to));
    ask(
        storage,
        LogRequest::Propose {
            log: LOG,
            ballot,
            number,
            up_to,
            events,
            writes: Vec::new(),
            compared: true,
        },
    )
}

/// Makes a cut, and adds it to the log.
fn cut(storage: &mut Storage, up_to: u64, events: &[u64]) -> Cut {
    let number = storage.logs.position(LOG).cuts + 1;
    let LogAnswer::Proposed { cut, .. } = propose(storage, number, up_to, events) else { panic!() };
    let at = ask(storage, LogRequest::Decide { log: LOG, number, ballot: ballot(1) });
    assert!(matches!(at, LogAnswer::At(position) if position.cuts == number), "{at:?}");
    cut
}

fn log(storage: &Storage) -> Vec<(u64, u64, Marks)> {
    let slice = storage.view().log(LOG, 0, usize::MAX, usize::MAX).unwrap();
    let of = |it: &Logged| (it.offset, it.change.event.stamp.time.physical_ms(), it.marks);
    slice.events.iter().map(of).collect()
}

/// Found by the simulator: the late event was not hidden, and consumers ended at its value.
#[test]
fn a_late_event_waits_while_a_gap_may_hold_a_newer_one() {
    let mut storage = open(&SimDisk::new(1));
    put(&mut storage, "k", 10);
    let position = LogPosition { cuts: 1, ballot: ballot(1), next: 1, up_to: stamp(30) };
    let end = Some(LogEnd { position, pending: vec![stamp(10)] });
    let page = LogPage { first: 1, end, ..LogPage::default() };
    ask(&mut storage, LogRequest::CatchUp { log: LOG, page, votes_from: 0 });
    let (log, ballot, number, up_to) = (LOG, ballot(1), 2, stamp(30));
    let (events, writes) = (vec![stamp(10)], Vec::new());
    let early = LogRequest::Propose { log, ballot, number, up_to, events, writes, compared: false };
    let answer = ask(&mut storage, early);
    assert!(
        matches!(&answer, LogAnswer::Proposed { cut, .. } if cut.events.is_empty()),
        "{answer:?}"
    );
    ask(&mut storage, LogRequest::Decide { log, number, ballot });
    copy(&mut storage, "k", 20);
    assert_eq!(cut(&mut storage, 30, &[10]).events, [(stamp(10), Marks::LATE.with(Marks::HIDDEN))]);
}

fn stamped(write: OrderedWrite) -> StampedWrite {
    StampedWrite { write, has_revisions: false, now_ms: 0, schema: None }
}

fn conditional(event: Event, expected: Expected) -> StampedWrite {
    stamped(OrderedWrite::Conditional(event, expected))
}

/// Found by the simulator: the second write was evaluated by the first alone.
#[test]
fn a_condition_meets_a_plain_write_that_is_newer_than_an_append_of_its_cut() {
    let mut storage = open(&SimDisk::new(1));
    put(&mut storage, "k", 30);
    let delete = Event { action: Action::Delete, ..event("k", 20) };
    let writes = [
        stamped(OrderedWrite::Records(vec![delete], vec![Expected::Anything])),
        conditional(event("k", 40), Expected::Absent),
    ];
    let evaluated = CutBuilder::new(&mut storage, LOG)
        .evaluate_writes(&writes, &BTreeSet::new(), true)
        .unwrap();
    assert_eq!(
        evaluated.outcomes,
        [ConditionOutcome::Taken, ConditionOutcome::Conflict(Some(stamp(30)))]
    );
}

#[test]
fn conditional_writes_happen_once_their_cut_is_decided() {
    let mut storage = open(&SimDisk::new(1));
    put(&mut storage, "k", 10);
    storage.close(stamp(30));
    let write = |key, ms, expected: Option<u64>| {
        conditional(
            Event { request: RequestId { client: 1, sequence: ms }, ..event(key, ms) },
            expected.map_or(Expected::Absent, |ms| Expected::Version(stamp(ms))),
        )
    };
    let mut repeated = write("k", 24, Some(10));
    repeated.write.parts_mut().0[0].request.sequence = 20;
    let writes = vec![
        write("k", 20, Some(10)),
        write("k", 21, Some(10)),
        write("new", 22, None),
        write("k", 23, None),
        repeated,
    ];
    let (log, ballot, number, up_to) = (LOG, ballot(1), 1, stamp(30));
    let propose = LogRequest::Propose {
        log,
        ballot,
        number,
        up_to,
        events: vec![stamp(10)],
        writes,
        compared: true,
    };
    let LogAnswer::Proposed { cut, outcomes } = ask(&mut storage, propose) else { panic!() };
    let (conflict, newest) = (ConditionOutcome::Conflict, Some(stamp(20)));
    let expected = [
        ConditionOutcome::Taken,
        conflict(newest),
        ConditionOutcome::Taken,
        conflict(newest),
        ConditionOutcome::Repeated {
            stamp: stamp(20),
            offset: None,
            revision: None,
            variation: Variation::default(),
        },
    ];
    assert_eq!(outcomes, expected);
    assert_eq!(cut.conditional.len(), 2);

    // They are nowhere yet.
    let has_new_key = |storage: &Storage| {
        storage.view().get(LOG.partition, LOG.keyspace, b"new", Stamp::MAX).unwrap().is_some()
    };
    assert!(!has_new_key(&storage));
    let decide = LogRequest::Decide { log, number, ballot };
    assert!(matches!(ask(&mut storage, decide), LogAnswer::At(at) if at.cuts == 1));
    assert!(has_new_key(&storage));
    let places: Vec<_> = self::log(&storage).into_iter().map(|it| (it.0, it.1)).collect();
    assert_eq!(places, [(0, 10), (1, 20), (2, 22)]);
}

#[test]
fn a_write_of_several_events_is_taken_whole_and_once() {
    let mut storage = open(&SimDisk::new(1));
    put(&mut storage, "newer", 50);
    let numbered =
        |key, ms, sequence| Event { request: RequestId { client: 1, sequence }, ..event(key, ms) };
    let write = |ms: u64, count: u64, expected: Expected| {
        let keys = ["a", "a", "newer"].into_iter().zip(0..count);
        let events: Vec<_> = keys.map(|(key, at)| numbered(key, ms + at, at)).collect();
        let expected = vec![expected; events.len()];
        stamped(OrderedWrite::Records(events, expected))
    };
    let writes = [
        write(10, 3, Expected::Older),
        write(20, 2, Expected::Older),
        write(30, 2, Expected::Older),
        write(40, 3, Expected::Anything),
    ];
    let evaluated = CutBuilder::new(&mut storage, LOG)
        .evaluate_writes(&writes, &BTreeSet::new(), true)
        .unwrap();
    let outcomes = [
        ConditionOutcome::Conflict(Some(stamp(50))),
        ConditionOutcome::Taken,
        ConditionOutcome::Repeated {
            stamp: stamp(20),
            offset: None,
            revision: None,
            variation: Variation::default(),
        },
        ConditionOutcome::Taken,
    ];
    assert_eq!(evaluated.outcomes, outcomes);
    let taken: Vec<_> = evaluated.taken.iter().map(|event| event.stamp).collect();
    assert_eq!(taken, [20, 21, 42].map(stamp));
    assert!(evaluated.followed.is_empty(), "the newer event belongs to a later cut");

    for event in &evaluated.taken {
        apply(&mut storage, Mode::Copy, event);
    }
    let reached = |sequence, since| {
        storage.reached(LOG.keyspace, RequestId { client: 1, sequence }, stamp(since)).unwrap()
    };
    assert_eq!([reached(3, 99), reached(4, 0), reached(1000, 0), reached(4, 99)], [3, 3, 1, 0]);
}

/// A replica may get an event after it has told which ones it has.
#[test]
fn a_conditional_write_comes_after_the_event_that_it_expects() {
    let mut storage = open(&SimDisk::new(1));
    storage.close(stamp(30));
    copy(&mut storage, "k", 15);
    let event = Event { request: RequestId { client: 1, sequence: 1 }, ..event("k", 25) };
    let writes = vec![conditional(event, Expected::Version(stamp(15)))];
    let (log, ballot, number, up_to) = (LOG, ballot(1), 1, stamp(30));
    let propose = LogRequest::Propose {
        log,
        ballot,
        number,
        up_to,
        events: Vec::new(),
        writes,
        compared: true,
    };
    let LogAnswer::Proposed { cut, .. } = ask(&mut storage, propose) else { panic!() };
    assert_eq!(cut.events, [(stamp(15), Marks::NONE), (stamp(25), Marks::NONE)]);
}

#[test]
fn a_late_event_is_shown_before_a_conditional_one_of_its_cut() {
    let mut storage = open(&SimDisk::new(1));
    put(&mut storage, "other", 10);
    storage.close(stamp(30));
    cut(&mut storage, 20, &[10]);
    copy(&mut storage, "k", 15);
    let event = Event { request: RequestId { client: 1, sequence: 1 }, ..event("k", 25) };
    let writes = vec![conditional(event, Expected::Version(stamp(15)))];
    let (log, ballot, number, up_to) = (LOG, ballot(1), 2, stamp(30));
    let propose = LogRequest::Propose {
        log,
        ballot,
        number,
        up_to,
        events: vec![stamp(15)],
        writes,
        compared: true,
    };
    let LogAnswer::Proposed { cut, .. } = ask(&mut storage, propose) else { panic!() };
    assert_eq!(cut.events, [(stamp(15), Marks::LATE), (stamp(25), Marks::NONE)]);
}

#[test]
fn no_event_of_a_late_backlog_is_hidden() {
    let mut storage = open(&SimDisk::new(1));
    put(&mut storage, "other", 1);
    storage.close(stamp(2000));
    cut(&mut storage, 1000, &[1]);
    let backlog: Vec<u64> = (400..1010).collect();
    for &ms in &backlog {
        copy(&mut storage, "k", ms);
    }
    let taken = cut(&mut storage, 2000, &backlog).events.len();
    cut(&mut storage, 2000, &backlog[taken..]);
    let log = storage.view().log(LOG, 1, usize::MAX, usize::MAX).unwrap().events;
    let shown = log.iter().filter(|logged| !logged.marks.has(Marks::HIDDEN));
    assert!(shown.map(|logged| logged.change.event.stamp).eq(backlog.into_iter().map(stamp)));
}

#[test]
fn a_cut_reads_the_backlog_of_a_key_once() {
    let disk = SimDisk::new(1);
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let mut config = Config { memtable_bytes_max: 16 << 10, ..Config::default() };
    config.tree.block_cache_bytes = 1;
    let mut storage = Storage::open(Arc::new(disk.clone()), config, identity).unwrap();
    storage.set_log_retentions([].into());
    put(&mut storage, "other", 1);
    storage.close(stamp(1000));
    cut(&mut storage, 1000, &[1]);
    for ms in 10..500 {
        copy(&mut storage, "k", ms);
        while storage.work(0).unwrap() == crate::Progress::Did {}
    }
    let (backlog, before) = ((10..500).map(stamp).collect::<Vec<_>>(), disk.calls());
    CutBuilder::new(&mut storage, LOG).make_cut(stamp(1000), &backlog, Vec::new()).unwrap();
    let reads = disk.calls() - before;
    assert!(reads < 5 * backlog.len() as u64, "{reads}");
}

/// The change log mixes the events of all partitions.
#[test]
fn logs_that_are_read_side_by_side_share_reads_within_the_cache_size() {
    for (block_cache_bytes, is_shared) in [(4 << 20, true), (256 << 10, false)] {
        let disk = SimDisk::new(1);
        let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
        let mut config = Config { log_buffer_bytes_max: 4 << 10, ..Config::default() };
        config.tree.block_cache_bytes = block_cache_bytes;
        let mut storage = Storage::open(Arc::new(disk.clone()), config, identity).unwrap();
        for ms in 1..=4000 {
            put(&mut storage, "k", ms);
        }
        let pick = |from: u64| {
            let (numbers, before) = ((from..3000).step_by(2).collect::<Vec<_>>(), disk.calls());
            let changes = storage.changes.reader().pick(&numbers, usize::MAX).unwrap();
            assert!(changes.iter().map(|it| it.event.stamp).eq(numbers.into_iter().map(stamp)));
            disk.calls() - before
        };
        assert!(pick(1) > 0);
        assert_eq!(pick(2) == 0, is_shared);
        assert!(storage.changes.cache_bytes() <= block_cache_bytes / 4);
    }
}

/// A coordinator that is cut off stamps a write again and again.
#[test]
fn all_events_of_a_request_but_the_first_are_marked() {
    let mut storage = open(&SimDisk::new(1));
    let stamps: Vec<u64> = (10..50).collect();
    for &ms in &stamps {
        let request = RequestId { client: 5, sequence: 1 };
        let event = Event { request, repeated: true, ..event("k", ms) };
        apply(&mut storage, Mode::Copy, &event);
    }
    storage.close(stamp(100));
    let cut = cut(&mut storage, 60, &stamps);
    let marked = cut.events.iter().filter(|(_, marks)| marks.has(Marks::AGAIN)).count();
    assert_eq!(marked, stamps.len() - 1);
}

/// A replica whose disk was full gets the last attempt directly, and then copies the earlier ones.
#[test]
fn many_attempts_are_marked_in_whichever_order_they_arrive() {
    for is_first_logged in [false, true] {
        let mut storage = open(&SimDisk::new(1));
        let mut stamps: Vec<u64> = (10..50).collect();
        for ms in [49].into_iter().chain(10..49) {
            let request = RequestId { client: 5, sequence: 1 };
            apply(&mut storage, Mode::Copy, &Event { request, repeated: true, ..event("k", ms) });
        }
        storage.close(stamp(100));
        let mut events = Vec::new();
        if is_first_logged {
            events = cut(&mut storage, 10, &[stamps.remove(0)]).events;
        }
        events.extend(cut(&mut storage, 60, &stamps).events);
        events.retain(|(_, marks)| !marks.has(Marks::AGAIN));
        assert_eq!(events, [(stamp(10), Marks::NONE)]);
    }
}

/// A replica restarts between a retry and the first attempt, which a frozen coordinator sends.
#[test]
fn a_first_attempt_that_comes_after_a_restart_is_marked() {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    let first = Event { request: RequestId { client: 5, sequence: 1 }, ..event("k", 20) };
    let again = Event { repeated: true, stamp: stamp(10), ..first.clone() };
    apply(&mut storage, Mode::Again, &again);
    drop(storage);
    let mut storage = open(&disk);
    apply(&mut storage, Mode::Direct, &first);
    storage.close(stamp(30));
    let cut = cut(&mut storage, 30, &[10, 20]);
    let hidden = Marks::AGAIN.with(Marks::HIDDEN);
    assert_eq!(cut.events, [(stamp(10), Marks::NONE), (stamp(20), hidden)]);
}

/// Two attempts after the one in the log: the older one comes late, and the newer one says nothing
/// new.
#[test]
fn a_write_that_was_repeated_twice_is_told_once() {
    let mut storage = open(&SimDisk::new(1));
    let attempt = |ms| {
        let request = RequestId { client: 5, sequence: 1 };
        Event { request, repeated: true, ..event("k", ms) }
    };
    apply(&mut storage, Mode::Copy, &attempt(10));
    storage.close(stamp(20));
    cut(&mut storage, 20, &[10]);
    apply(&mut storage, Mode::Copy, &attempt(25));
    apply(&mut storage, Mode::Copy, &attempt(15));
    storage.close(stamp(30));
    let cut = cut(&mut storage, 30, &[15, 25]);
    assert!(cut.events.iter().all(|(_, marks)| marks.has(Marks::HIDDEN)), "{:?}", cut.events);
}

/// A conditional write of the same key that comes later in the cut does not matter.
#[test]
fn a_write_is_told_once_though_a_conditional_one_follows() {
    let mut storage = open(&SimDisk::new(1));
    let request = RequestId { client: 5, sequence: 1 };
    for ms in [10, 15] {
        apply(&mut storage, Mode::Copy, &Event { request, repeated: true, ..event("k", ms) });
    }
    storage.close(stamp(30));
    assert_eq!(join(&mut storage, 1).pending, [stamp(10), stamp(15)]);
    let marks = |storage: &mut Storage, conditional_ms| {
        let conditional = vec![event("k", conditional_ms)];
        let cut = CutBuilder::new(storage, LOG)
            .make_cut(stamp(30), &[stamp(10), stamp(15)], conditional)
            .unwrap();
        cut.events.into_iter().find(|(at, _)| *at == stamp(15)).unwrap().1
    };
    assert_eq!(marks(&mut storage, 20), Marks::AGAIN.with(Marks::HIDDEN));
    assert_eq!(marks(&mut storage, 12), Marks::AGAIN);
}

/// Storage with a change log that keeps hardly anything.
fn open_forgetful() -> Storage {
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let config = Config {
        change_segment_bytes_max: 512,
        change_bytes_max: 512,
        log_buffer_bytes_max: 512,
        ..Config::default()
    };
    let mut storage = Storage::open(Arc::new(SimDisk::new(1)), config, identity).unwrap();
    storage.set_log_retentions([].into());
    storage
}

#[test]
fn a_conditional_write_recognizes_its_earlier_try_though_its_change_is_gone() {
    let mut storage = open_forgetful();
    let request = RequestId { client: 1, sequence: 1 };
    copy(&mut storage, "k", 10);
    apply(&mut storage, Mode::Copy, &Event { request, ..event("k", 12) });
    for ms in 100..200 {
        copy(&mut storage, "other", ms);
        storage.work(ms).unwrap();
    }
    while storage.work(200).unwrap() == crate::Progress::Did {}
    assert_eq!(storage.pending_changes(LOG, &[stamp(12)]).unwrap(), [0_u64; 0]);
    let event = Event { request, repeated: true, ..event("k", 300) };
    let writes = [conditional(event, Expected::Version(stamp(10)))];
    let outcomes = CutBuilder::new(&mut storage, LOG)
        .evaluate_writes(&writes, &BTreeSet::new(), true)
        .unwrap()
        .outcomes;
    assert_eq!(
        outcomes,
        [ConditionOutcome::Repeated {
            stamp: stamp(12),
            offset: None,
            revision: None,
            variation: Variation::default()
        }]
    );
}

/// A replica that was cut off for long may have events that its change log does not keep any more.
#[test]
fn a_late_event_is_hidden_though_its_change_is_gone() {
    let mut storage = open_forgetful();
    for (key, ms) in [("stale", 10), ("last", 12), ("other", 14)] {
        copy(&mut storage, key, ms);
    }
    for ms in 100..200 {
        copy(&mut storage, "stale", ms);
        storage.work(ms).unwrap();
    }
    while storage.work(200).unwrap() == crate::Progress::Did {}
    assert_eq!(storage.pending_changes(LOG, &[stamp(10), stamp(12)]).unwrap(), [0_u64; 0]);
    storage.close(stamp(300));
    cut(&mut storage, 150, &(100..=150).collect::<Vec<_>>());
    let late = cut(&mut storage, 150, &[10, 12]);
    let hidden = Marks::LATE.with(Marks::HIDDEN);
    assert_eq!(late.events, [(stamp(10), hidden), (stamp(12), Marks::LATE)]);
}

/// Found by the simulator: the newer events may yet get lost.
#[test]
fn a_late_event_is_not_hidden_by_a_pending_one_that_retention_has_dropped() {
    let mut storage = open(&SimDisk::new(1));
    let one = crate::HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([(LOG.keyspace, one)].into());
    put(&mut storage, "other", 1);
    storage.close(stamp(20));
    cut(&mut storage, 20, &[1]);
    for (key, ms) in [("k", 10), ("other", 12), ("k", 30), ("k", 40)] {
        copy(&mut storage, key, ms);
    }
    storage.rotate().unwrap();
    storage.request_full_merge();
    while storage.work(50).unwrap() == crate::Progress::Did {}
    storage.close(stamp(50));
    let first = cut(&mut storage, 35, &[10, 12, 30]);
    assert_eq!(first.events, [(stamp(12), Marks::LATE), (stamp(30), Marks::NONE)]);
    let next = cut(&mut storage, 50, &[10, 40]);
    let hidden = Marks::LATE.with(Marks::HIDDEN);
    assert_eq!(next.events, [(stamp(10), hidden), (stamp(40), Marks::NONE)]);
}

#[test]
fn large_events_are_taken_late() {
    let mut storage = open(&SimDisk::new(1));
    storage.close(stamp(25));
    let large = Event { payload: vec![7; 64 << 10].into(), ..event("large", 20) };
    assert_eq!(apply(&mut storage, Mode::Direct, &large), Outcome::Late);
    assert_eq!(apply(&mut storage, Mode::Direct, &large), Outcome::Late);
    assert_eq!(join(&mut storage, 1).pending, [stamp(20)]);
}

/// An event may come as a hint while a replica fetches it for a cut.
#[test]
fn an_event_that_comes_twice_at_once_gets_into_the_next_cut() {
    let mut storage = open(&SimDisk::new(1));
    put(&mut storage, "k", 10);
    storage.close(stamp(30));
    let copy = |provenance| Write::Apply { event: event("k", 20), provenance, mode: Mode::Copy };
    let copies = vec![copy(Provenance::Hint), copy(Provenance::Log)];
    storage.commit(copies, Sync::Now, 1).unwrap();
    assert_eq!(join(&mut storage, 1).pending, [stamp(10), stamp(20)]);
    cut(&mut storage, 30, &[10, 20]);
    assert_eq!(log(&storage).len(), 2);
}

#[test]
fn what_is_applied_is_cut_read_and_recovered() {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    for ms in [10, 30, 20] {
        put(&mut storage, &format!("k{ms}"), ms);
    }
    storage.close(stamp(25));
    let closed = put(&mut storage, "late", 25);
    assert_eq!(closed, Outcome::Closed { closed: stamp(25) });
    assert_eq!(put(&mut storage, "k10", 10), Outcome::Closed { closed: stamp(25) });
    assert_eq!(put(&mut storage, "k30", 25), Outcome::Superseded { newest: stamp(30) });

    let report = join(&mut storage, 1);
    assert_eq!(report.pending, [stamp(10), stamp(20)]);
    assert_eq!(report.up_to, stamp(25));
    cut(&mut storage, 25, &[10, 20]);
    copy(&mut storage, "k20", 15);
    copy(&mut storage, "k30", 16);
    storage.close(stamp(30));
    assert_eq!(join(&mut storage, 1).pending, [stamp(15), stamp(16), stamp(30)]);
    let marks = cut(&mut storage, 30, &[15, 16, 30]).events;
    let hidden = Marks::LATE.with(Marks::HIDDEN);
    assert_eq!(marks, [(stamp(15), hidden), (stamp(16), Marks::LATE), (stamp(30), Marks::NONE)]);
    let expected = [
        (0, 10, Marks::NONE),
        (1, 20, Marks::NONE),
        (2, 15, hidden),
        (3, 16, Marks::LATE),
        (4, 30, Marks::NONE),
    ];
    assert_eq!(log(&storage), expected);
    assert_eq!(storage.view().log_at(LOG, stamp(15)).unwrap(), 1);
    assert_eq!(storage.view().log_at(LOG, stamp(21)).unwrap(), 4);
    assert_eq!(storage.view().log_at(LOG, stamp(31)).unwrap(), 5);
    drop(storage);
    let mut storage = open(&disk);
    assert_eq!(log(&storage), expected);
    assert!(join(&mut storage, 1).pending.is_empty());
}

/// The others refuse such an event, and so every cut with it.
#[test]
fn nothing_is_pending_below_the_tombstone_floor() {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    storage.close(stamp(5));
    join(&mut storage, 1);
    cut(&mut storage, 5, &[]);
    for ms in [10, 20, 30] {
        put(&mut storage, &format!("k{ms}"), ms);
    }
    let (partition, floor) = (LOG.partition, stamp(20));
    let floors = vec![TombstoneFloor { partition, settled: floor, collected: floor }];
    ask(&mut storage, LogRequest::Floor(crate::FloorRequest::Raise { floors }));
    storage.close(stamp(40));
    assert_eq!(join(&mut storage, 1).pending, [stamp(30)]);
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let mut storage = open(&disk);
    storage.close(stamp(40));
    assert_eq!(join(&mut storage, 2).pending, [stamp(30)]);
}

/// An append of `count` events of the key `k`, from the stamp of `ms` on.
fn append(ms: u64, sequence: u64, count: u16, expected: Expected) -> StampedWrite {
    let one = |before| {
        let after = count - 1 - before;
        let part = Part { before, after, key_before: before, key_after: after };
        Event {
            stamp: sibling(stamp(ms), before.into()),
            request: RequestId { client: 1, sequence }.of_part(before),
            attributes: Annotation { part, ..Annotation::default() }.attach(&Bytes::new()).unwrap(),
            ..event("k", ms)
        }
    };
    let mut expectations = vec![expected];
    expectations.resize(count.into(), Expected::Anything);
    let write =
        OrderedWrite::Append((0..count).map(one).collect(), expectations, Vec::new(), Vec::new());
    StampedWrite { has_revisions: true, ..stamped(write) }
}

#[test]
fn a_page_for_another_replica_ends_where_an_append_does() {
    let mut storage = open(&SimDisk::new(1));
    for number in [1, 2] {
        let (log, ballot, up_to) = (LOG, ballot(1), stamp(100 * number));
        let (events, writes) =
            (vec![], vec![append(100 * number - 50, number, 3, Expected::Anything)]);
        let propose =
            LogRequest::Propose { log, ballot, number, up_to, events, writes, compared: true };
        let LogAnswer::Proposed { cut, .. } = ask(&mut storage, propose) else { panic!() };
        for event in &cut.conditional {
            apply(&mut storage, Mode::Copy, event);
        }
        ask(&mut storage, LogRequest::Decide { log, number, ballot });
    }
    let size = |bytes_max| match storage.read_log(LOG, 0, bytes_max).unwrap() {
        Reply::Ready(LogAnswer::Page(page)) => page.events.len(),
        _ => panic!("it has a log"),
    };
    let mut sizes: Vec<_> = (1..2000).step_by(10).map(size).collect();
    sizes.dedup();
    assert_eq!(sizes, [3, 6]);
}

#[test]
fn an_append_is_taken_whole_and_once_unless_another_event_is_within_it() {
    let mut storage = open(&SimDisk::new(1));
    let within = Stamp { node: NodeId(2), ..stamp(10) };
    apply(&mut storage, Mode::Direct, &Event { stamp: within, ..event("other", 10) });
    let mut decide = |number, events, writes| {
        let (log, ballot, up_to) = (LOG, ballot(1), stamp(100 * number));
        let propose =
            LogRequest::Propose { log, ballot, number, up_to, events, writes, compared: true };
        let LogAnswer::Proposed { cut, outcomes } = ask(&mut storage, propose) else { panic!() };
        for event in &cut.conditional {
            apply(&mut storage, Mode::Copy, event);
        }
        ask(&mut storage, LogRequest::Decide { log, number, ballot });
        let revision = |it: &Event| Annotation::of(&it.attributes).revision.unwrap();
        (outcomes, cut.conditional.iter().map(revision).collect::<Vec<_>>())
    };
    let writes = vec![
        append(10, 1, 2, Expected::Absent),
        append(20, 2, 3, Expected::Absent),
        append(30, 3, 2, Expected::Revision(1)),
        append(40, 4, 2, Expected::Revision(2)),
    ];
    let (taken, conflict) =
        (ConditionOutcome::Taken, ConditionOutcome::Conflict(Some(sibling(stamp(20), 2))));
    let outcomes = vec![ConditionOutcome::Interleaved, taken.clone(), conflict, taken.clone()];
    assert_eq!(decide(1, vec![within], writes), (outcomes, vec![0, 1, 2, 3, 4]));

    let mut again = append(110, 4, 2, Expected::Revision(2));
    again.write.mark_repeated();
    let repeated = ConditionOutcome::Repeated {
        stamp: stamp(40),
        offset: Some(4),
        revision: Some(3),
        variation: Variation::default(),
    };
    let writes = vec![again, append(120, 5, 1, Expected::Older)];
    assert_eq!(decide(2, Vec::new(), writes), (vec![repeated, taken.clone()], vec![5]));

    // Other appends under the ids of an earlier cut, and of the same one.
    let writes = [(210, 4, 3), (220, 4, 1), (230, 6, 1), (240, 6, 2)];
    let writes = writes.map(|(ms, sequence, count)| append(ms, sequence, count, Expected::Older));
    let reused = ConditionOutcome::Reused;
    let outcomes = vec![reused.clone(), reused.clone(), taken, reused];
    assert_eq!(decide(3, Vec::new(), writes.to_vec()), (outcomes, vec![6]));
}

/// Without bounds of its own, the keyspace of [`LOG`] keeps what a topic does.
fn policies(
    kept: &[(KeyspaceId, crate::LogRetention)],
) -> std::collections::BTreeMap<KeyspaceId, crate::LogPolicy> {
    let topic = crate::LogPolicy { rule: crate::RetentionRule::Topic, ..Default::default() };
    let kept = kept.iter().map(|&(keyspace, own)| (keyspace, own.into()));
    [(LOG.keyspace, topic)].into_iter().chain(kept).collect()
}
