//! A subscription over a model of the logs: what it sends, when it reads, where it ends.

use std::collections::BTreeMap;

use proptest::prelude::*;
use starling_storage::{Change, Provenance};

use super::*;
use crate::local::replica::testing::{KEYSPACE, event, stamp};
use crate::local::storage::StorageFailure;

/// The log of a partition, as storage returns it, in short pages.
#[derive(Clone, Debug, Default)]
struct Log {
    first: u64,
    removed: RemovedTail,
    events: Vec<Logged>,
    up_to: Stamp,
    page_max: usize,
}

impl Log {
    /// Adds an event at `ms`, late if the log has passed that.
    fn add(&mut self, key: &[u8], ms: u64, marks: Marks) {
        let offset = self.end();
        let event = event(key, ms, Action::Put, b"payload");
        self.up_to = self.up_to.max(event.stamp);
        let (provenance, previous, again) =
            (Provenance::Write, starling_storage::Previous::Absent, None);
        let change = Change { sequence: offset, event, provenance, previous, again };
        self.events.push(Logged { offset, marks, change });
    }

    fn end(&self) -> u64 {
        self.events.last().map_or(self.first, |last| last.offset + 1)
    }

    fn position(&self) -> LogPosition {
        LogPosition {
            cuts: self.end(),
            next: self.end(),
            up_to: self.up_to,
            ..LogPosition::default()
        }
    }

    /// Retention drops the oldest events.
    fn trim(&mut self, first: u64) {
        self.events.retain(|logged| first <= logged.offset);
        self.first = first;
    }
}

/// The logs of a node, by ring partition: those of partitions 0, 1, 2.. are 10, 20, 30..
#[derive(Clone, Debug, Default)]
struct Logs(BTreeMap<u32, Log>);

impl Logs {
    /// Logs of these lengths, with an event each millisecond; every third one has the key `b`.
    fn new(lengths: &[u64], page_max: usize) -> Self {
        let log = |length: u64| {
            let mut log = Log { page_max, ..Log::default() };
            for ms in 1..=length {
                log.add([b"a", b"b", b"c"][(ms % 3) as usize], ms, Marks::NONE);
            }
            log
        };
        Self((10..).step_by(10).zip(lengths.iter().map(|length| log(*length))).collect())
    }

    fn answer(&self, request: &StorageRequest) -> StorageAnswer {
        match request {
            StorageRequest::Log { log, from, limit, .. } => {
                assert_eq!(log.keyspace, KEYSPACE);
                let log = &self.0[&log.partition];
                let events = log.events.iter().filter(|logged| *from <= logged.offset);
                StorageAnswer::Log {
                    first: log.first,
                    removed: log.removed,
                    events: events.take(log.page_max.min(*limit)).cloned().collect(),
                    end: log.position(),
                }
            }
            StorageRequest::LogAt { log, stamp } => {
                let log = &self.0[&log.partition];
                let is_it = |logged: &&Logged| {
                    *stamp <= logged.change.event.stamp && !logged.marks.has(Marks::LATE)
                };
                let found = log.events.iter().find(is_it);
                StorageAnswer::Sequence(found.map_or(log.end(), |logged| logged.offset))
            }
            other => panic!("{other:?} is not for a log"),
        }
    }
}

const START: Instant = Instant(5_000_000);

fn plan(from: &[LogFrom], follow: bool) -> LogPlan {
    let partitions = (0..).zip(from).map(|(at, &from)| (at, 10 * (at + 1), from));
    LogPlan {
        unpacks: false,
        holes: false,
        keyspace: KEYSPACE,
        partitions: partitions.collect(),
        refused: Vec::new(),
        prefix: Bytes::new(),
        action: None,
        hidden: false,
        watermarks: false,
        follow,
        complete_to: Stamp::ZERO,
    }
}

fn show(item: &LogItem) -> String {
    let batch = |batch: &LogBatch| {
        let offsets: Vec<_> = batch.events.iter().map(|event| event.offset.to_string()).collect();
        let LogBatch { partition, next, end, up_to, .. } = batch;
        let up_to = up_to.0.time.physical_ms();
        format!("{partition}: [{}] next {next} end {end} up to {up_to}", offsets.join(" "))
    };
    match item {
        LogItem::Batches(batches) => batches.iter().map(batch).collect::<Vec<_>>().join(", "),
        LogItem::Gap { partition, from, to } => format!("{partition}: gap {from} to {to}"),
        LogItem::Refused { partition, error } => format!("{partition}: {:?}", error.code),
        LogItem::End => "end".to_owned(),
        LogItem::Error(error) => format!("error {:?}", error.code),
    }
}

/// Serves reads until the subscription asks for nothing more; returns the item that it sent.
fn serve(subscription: &mut LogSubscription, now: Instant, logs: &Logs) -> Option<String> {
    let mut item = None;
    while let Some(output) = subscription.poll_output() {
        match output {
            LogOutput::Storage(request) => {
                subscription.handle_storage(now, logs.answer(&request));
            }
            LogOutput::Item(sent) => {
                assert_eq!(item.replace(show(&sent)), None, "one item is in flight at a time");
            }
        }
    }
    item
}

/// Everything that is sent while the stream takes each item at once.
fn serve_all(subscription: &mut LogSubscription, now: Instant, logs: &Logs) -> Vec<String> {
    let mut all = Vec::new();
    while let Some(item) = serve(subscription, now, logs) {
        all.push(item);
        subscription.handle_ready(now);
    }
    all
}

fn read(plan: LogPlan, logs: &Logs) -> Vec<String> {
    let mut subscription = LogSubscription::new(START, plan);
    let all = serve_all(&mut subscription, START, logs);
    assert!(subscription.is_finished());
    all
}

#[test]
fn partitions_take_turns_to_their_ends() {
    let logs = Logs::new(&[3, 1], 2);
    assert_eq!(
        read(plan(&[LogFrom::Offset(0); 2], false), &logs),
        [
            "0: [0 1] next 2 end 3 up to 2",
            "1: [0] next 1 end 1 up to 1, 0: [2] next 3 end 3 up to 3",
            "end",
        ]
    );
    assert_eq!(
        read(plan(&[LogFrom::Offset(0)], false), &Logs::new(&[0], 2)),
        ["0: [] next 0 end 0 up to 0", "end"]
    );
}

#[test]
fn a_slow_stream_costs_two_batches_and_no_more_reading() {
    let mut logs = Logs::new(&[0], 1);
    let log = logs.0.get_mut(&10).unwrap();
    for ms in 1..9 {
        log.add(b"key", ms, Marks::NONE);
        log.events.last_mut().unwrap().change.event.payload = vec![0; LOG_READY_BYTES_MAX].into();
    }
    let mut subscription = LogSubscription::new(START, plan(&[LogFrom::Offset(0)], true));
    let first = serve(&mut subscription, START, &logs);
    assert_eq!(first.unwrap(), "0: [0] next 1 end 8 up to 1");
    let log = LogId { keyspace: KEYSPACE, partition: 10 };
    subscription.handle_grew(START, log, logs.0[&10].position());
    assert!(subscription.poll_output().is_none(), "a second batch is ready, a third is not read");
    subscription.handle_ready(START);
    let second = serve(&mut subscription, START, &logs);
    assert_eq!(second.unwrap(), "0: [1] next 2 end 8 up to 2");
}

#[test]
fn a_batch_that_does_not_fit_a_message_is_divided() {
    let mut logs = Logs::new(&[5], 9);
    let events = &mut logs.0.get_mut(&10).unwrap().events;
    events[3].change.event.payload = vec![0; CHANGE_BATCH_BYTES_MAX].into();
    assert_eq!(
        read(plan(&[LogFrom::Offset(0)], false), &logs),
        [
            "0: [0 1 2] next 3 end 5 up to 3",
            "0: [3] next 4 end 5 up to 4",
            "0: [4] next 5 end 5 up to 5",
            "end",
        ]
    );
}

#[test]
fn each_start_finds_its_place() {
    let mut logs = Logs::new(&[5, 5, 5, 5], 9);
    logs.0.get_mut(&40).unwrap().add(b"a", 2, Marks::LATE);
    let at = |ms| LogFrom::Stamp(stamp(ms).into());
    let mut subscription = LogSubscription::new(
        START,
        plan(&[LogFrom::Offset(4), LogFrom::Latest, at(3), at(6)], true),
    );
    assert_eq!(
        serve_all(&mut subscription, START, &logs),
        [
            "1: [] next 5 end 5 up to 0",
            "2: [] next 2 end 2 up to 0, 3: [] next 6 end 6 up to 0",
            "0: [4] next 5 end 5 up to 5, 2: [2 3 4] next 5 end 5 up to 5, \
             1: [] next 5 end 5 up to 5, 3: [] next 6 end 6 up to 5",
        ],
        "consumers are told where they are before they get events"
    );
    // However many they are, no events are in between. Until it is found, no place is told.
    let logs = Logs::new(&[5; 16], 9);
    let watermarks = LogPlan { watermarks: true, ..plan(&[at(2); 16], true) };
    let mut subscription = LogSubscription::new(START, watermarks);
    for (partition, log) in &logs.0 {
        let log_id = LogId { keyspace: KEYSPACE, partition: *partition };
        subscription.handle_grew(START, log_id, log.position());
    }
    let first = serve_all(&mut subscription, START, &logs);
    let starts = first[..2].join(", ");
    assert_eq!(starts.matches("[] next 1 ").count(), 16, "{starts}");
    // A request about the ends of the logs is answered at once.
    let logs = Logs::new(&[5; 2], 9);
    let mut subscription = LogSubscription::new(START, plan(&[LogFrom::Latest; 2], false));
    assert_eq!(
        serve_all(&mut subscription, START, &logs),
        ["0: [] next 5 end 5 up to 0", "1: [] next 5 end 5 up to 0", "end"]
    );
}

#[test]
fn a_short_log_is_a_gap_once_it_has_a_newer_event_before_the_offset() {
    // The consumer has read four events, stamped 1 to 4. This replica has two.
    let goes_on_with = |times: &[u64]| {
        let mut logs = Logs::new(&[2], 9);
        let from = LogFrom::Checked { offset: 4, newest_ms: 4 };
        let mut subscription = LogSubscription::new(START, plan(&[from], true));
        assert_eq!(serve_all(&mut subscription, START, &logs), ["0: [] next 4 end 2 up to 2"]);
        let mut sent = Vec::new();
        for &ms in times {
            let log = logs.0.get_mut(&10).unwrap();
            log.add(b"a", ms, Marks::NONE);
            let id = LogId { keyspace: KEYSPACE, partition: 10 };
            subscription.handle_grew(START, id, log.position());
            sent.extend(serve_all(&mut subscription, START, &logs));
        }
        sent
    };
    assert_eq!(goes_on_with(&[3, 4, 5]), ["0: [4] next 5 end 5 up to 5"], "it was only behind");
    assert_eq!(goes_on_with(&[3, 9]), ["0: gap 4 to 3", "0: [3] next 4 end 4 up to 9"]);
}

#[test]
fn retention_that_passed_an_offset_is_a_gap_but_the_earliest_is_whatever_there_is() {
    let mut logs = Logs::new(&[7], 9);
    logs.0.get_mut(&10).unwrap().trim(5);
    let rest = ["0: [5 6] next 7 end 7 up to 7", "end"];
    let earliest = read(plan(&[LogFrom::Earliest], false), &logs);
    assert_eq!(earliest[0], "0: [] next 5 end 7 up to 0");
    assert_eq!(earliest[1..], rest);
    let all = read(plan(&[LogFrom::Offset(2)], false), &logs);
    assert_eq!(all[0], "0: gap 2 to 5");
    assert_eq!(all[1..], rest);
    logs.0.get_mut(&10).unwrap().trim(7);
    assert_eq!(
        read(plan(&[LogFrom::Offset(2)], false), &logs),
        ["0: gap 2 to 7", "0: [] next 7 end 7 up to 7", "end"]
    );
}

#[test]
fn removed_offsets_are_a_gap_only_for_a_consumer_that_would_have_got_something_there() {
    let mut logs = Logs::new(&[7], 9);
    let log = logs.0.get_mut(&10).unwrap();
    log.trim(5);
    log.removed = RemovedTail { hidden_from: 2, locks_from: 3, end: 5 };
    let gaps = |hidden, holes| {
        let is_gap = |from: &u64| {
            let plan = LogPlan { hidden, holes, ..plan(&[LogFrom::Offset(*from)], false) };
            let items = read(plan, &logs);
            assert!(items.iter().any(|item| item.contains("[5 6]")), "{items:?}");
            items[0].contains("gap")
        };
        (0..=5).filter(is_gap).collect::<Vec<u64>>()
    };
    assert_eq!(gaps(false, false), [0, 1]);
    assert_eq!(gaps(true, false), [0, 1, 2]);
    assert_eq!(gaps(true, true), [0, 1, 2, 3, 4], "a backup needs the locks");
}

/// Otherwise the cursor of the first event would not notice what expires in other partitions.
#[test]
fn the_earliest_offsets_of_all_partitions_come_before_any_event() {
    let items = read(plan(&[LogFrom::Earliest; 3], false), &Logs::new(&[1, 1, 1], 9)).join(", ");
    let (before, _) = items.split_once("[0]").unwrap();
    assert_eq!(before.matches("[] next 0").count(), 3, "{items}");
}

#[test]
fn a_filter_leaves_gaps_and_the_consumer_hears_of_it_within_a_second() {
    let mut logs = Logs::new(&[6], 3);
    let follow = LogPlan { prefix: Bytes::from_static(b"b"), ..plan(&[LogFrom::Offset(0)], true) };
    let mut subscription = LogSubscription::new(START, follow);
    assert_eq!(
        serve_all(&mut subscription, START, &logs),
        ["0: [0] next 3 end 6 up to 3", "0: [3] next 6 end 6 up to 6"]
    );
    let log = LogId { keyspace: KEYSPACE, partition: 10 };
    logs.0.get_mut(&10).unwrap().add(b"c", 8, Marks::NONE);
    subscription.handle_grew(START, log, logs.0[&10].position());
    assert_eq!(serve_all(&mut subscription, START, &logs), [""; 0]);
    let later = START.plus_ms(TELL_AFTER_MS);
    assert_eq!(subscription.poll_timeout(), Some(later));
    subscription.handle_timeout(later);
    assert_eq!(serve_all(&mut subscription, later, &logs), ["0: [] next 7 end 7 up to 8"]);
    assert_eq!(subscription.poll_timeout(), None);
}

/// Otherwise many that fall behind under load read everything, and never catch up.
#[test]
fn a_subscription_that_is_behind_skips_what_was_filtered() {
    let mut logs = Logs::new(&[4], 2);
    let follow = LogPlan { prefix: Bytes::from_static(b"b"), ..plan(&[LogFrom::Offset(0)], true) };
    let mut subscription = LogSubscription::new(START, follow);
    let log = logs.0.get_mut(&10).unwrap();
    for ms in 5..=100 {
        subscription.handle_filtered(START, 0, log.end(), &log.position());
        log.add(if ms == 100 { b"b" } else { b"a" }, ms, Marks::NONE);
    }
    // Reading any of these would fail.
    log.events[4..99].iter_mut().for_each(|logged| logged.offset = 98);
    assert_eq!(
        serve_all(&mut subscription, START, &logs),
        ["0: [0] next 2 end 100 up to 2", "0: [3] next 4 end 100 up to 4"]
    );
    subscription.handle_filtered(START, 0, 99, &logs.0[&10].position());
    assert_eq!(serve_all(&mut subscription, START, &logs), ["0: [99] next 100 end 100 up to 100"]);
}

#[test]
fn actions_and_hidden_events_are_filtered_too() {
    let mut logs = Logs::new(&[2], 9);
    let log = logs.0.get_mut(&10).unwrap();
    log.add(b"a", 1, Marks::LATE.with(Marks::HIDDEN));
    log.events[0].change.event.action = Action::Delete;
    let all = plan(&[LogFrom::Offset(0)], false);
    let read = |plan| read(plan, &logs).remove(0);
    assert_eq!(read(all.clone()), "0: [0 1] next 3 end 3 up to 2");
    let hidden = LogPlan { hidden: true, ..all.clone() };
    assert_eq!(read(hidden), "0: [0 1 2] next 3 end 3 up to 2");
    let deletes = LogPlan { action: Some(Action::Delete), ..all };
    assert_eq!(read(deletes), "0: [0] next 3 end 3 up to 2");
}

#[test]
fn watermarks_pass_on_without_events() {
    let logs = Logs::new(&[1, 1], 9);
    let follow = LogPlan { watermarks: true, ..plan(&[LogFrom::Latest; 2], true) };
    let mut subscription = LogSubscription::new(START, follow);
    serve_all(&mut subscription, START, &logs);
    let grow = |subscription: &mut LogSubscription, partition, ms| {
        let position = LogPosition { next: 1, up_to: stamp(ms), ..LogPosition::default() };
        subscription.handle_grew(START, LogId { keyspace: KEYSPACE, partition }, position);
    };
    for ms in 5..9 {
        grow(&mut subscription, 10, ms);
        grow(&mut subscription, 20, ms);
    }
    assert_eq!(
        serve_all(&mut subscription, START, &logs),
        ["0: [] next 1 end 1 up to 5", "0: [] next 1 end 1 up to 8, 1: [] next 1 end 1 up to 8"],
        "a slow consumer gets the latest only"
    );
}

#[test]
fn the_end_comes_when_earlier_writes_are_in_the_log() {
    let mut logs = Logs::new(&[3], 2);
    let until_5 = LogPlan { complete_to: stamp(5), ..plan(&[LogFrom::Offset(0)], false) };
    let mut subscription = LogSubscription::new(START, until_5.clone());
    assert!(subscription.waits() && subscription.wants_watermarks());
    assert_eq!(
        serve_all(&mut subscription, START, &logs),
        ["0: [0 1] next 2 end 3 up to 2", "0: [2] next 3 end 3 up to 3"]
    );
    let log = LogId { keyspace: KEYSPACE, partition: 10 };
    for ms in [4, 6] {
        logs.0.get_mut(&10).unwrap().add(b"a", ms, Marks::NONE);
        subscription.handle_grew(START, log, logs.0[&10].position());
    }
    assert_eq!(
        serve_all(&mut subscription, START, &logs),
        ["0: [3 4] next 5 end 5 up to 6", "end"]
    );
}

#[test]
fn an_end_that_nobody_confirms_is_refused() {
    let mut logs = Logs::new(&[1], 2);
    let until_5 = LogPlan { complete_to: stamp(5), ..plan(&[LogFrom::Offset(0)], false) };
    let mut subscription = LogSubscription::new(START, until_5);
    serve_all(&mut subscription, START, &logs);
    let (log, later) = (LogId { keyspace: KEYSPACE, partition: 10 }, START.plus_ms(700));
    logs.0.get_mut(&10).unwrap().add(b"a", 2, Marks::NONE);
    subscription.handle_grew(later, log, logs.0[&10].position());
    assert_eq!(serve_all(&mut subscription, later, &logs), ["0: [1] next 2 end 2 up to 2"]);
    let at = subscription.poll_timeout().unwrap();
    assert_eq!(at, later.plus_ms(PROGRESS_WITHIN_MS), "a log that catches up is waited for");
    subscription.handle_timeout(at);
    assert_eq!(serve_all(&mut subscription, at, &logs), ["0: ReadTimeout", "end"]);
}

#[test]
fn a_log_that_takes_late_events_is_waited_for() {
    let logs = Logs::new(&[1], 2);
    let until_5 = LogPlan { complete_to: stamp(5), ..plan(&[LogFrom::Offset(0)], false) };
    let mut subscription = LogSubscription::new(START, until_5);
    serve_all(&mut subscription, START, &logs);
    let (log, later) = (LogId { keyspace: KEYSPACE, partition: 10 }, START.plus_ms(700));
    subscription.handle_grew(later, log, LogPosition { next: 2, ..logs.0[&10].position() });
    assert_eq!(subscription.poll_timeout(), Some(later.plus_ms(PROGRESS_WITHIN_MS)));
}

/// Found by the simulator: the consumer's next node took the log for another one, and reported a gap.
#[test]
fn the_watermark_of_a_shorter_log_is_not_sent_for_the_end() {
    let logs = Logs::new(&[3], 9);
    let mut subscription = LogSubscription::new(START, plan(&[LogFrom::Offset(4)], true));
    assert_eq!(serve_all(&mut subscription, START, &logs), ["0: [] next 4 end 3 up to 3"]);
    // A filter that has just begun knows where the log ends, and no watermark.
    subscription.handle_filtered(START, 0, 0, &LogPosition { next: 4, ..LogPosition::default() });
    let log = LogId { keyspace: KEYSPACE, partition: 10 };
    subscription.handle_grew(START, log, logs.0[&10].position());
    let batch = subscription.parts[0].batch(Vec::new());
    assert_eq!((batch.end, batch.up_to.0), (4, Stamp::ZERO));
}

#[test]
fn the_watermark_of_the_last_whole_cut_is_not_sent_while_the_node_catches_up() {
    let mut logs = Logs::new(&[3], 9);
    let mut subscription = LogSubscription::new(START, plan(&[LogFrom::Offset(4)], true));
    serve_all(&mut subscription, START, &logs);
    let mut told_at = |position| {
        subscription.handle_grew(START, LogId { keyspace: KEYSPACE, partition: 10 }, position);
        subscription.parts[0].batch(Vec::new()).up_to.0
    };
    let log = logs.0.get_mut(&10).unwrap();
    assert_eq!(told_at(LogPosition { next: 4, ..log.position() }), Stamp::ZERO);
    log.add(b"a", 4, Marks::NONE);
    assert_eq!(told_at(log.position()), log.position().up_to);
}

#[test]
fn a_node_that_lags_behind_the_consumer_waits_for_its_log() {
    let mut logs = Logs::new(&[3], 9);
    let mut subscription = LogSubscription::new(START, plan(&[LogFrom::Offset(4)], true));
    assert_eq!(serve_all(&mut subscription, START, &logs), ["0: [] next 4 end 3 up to 3"]);
    let log = logs.0.get_mut(&10).unwrap();
    log.add(b"a", 4, Marks::NONE);
    log.add(b"a", 5, Marks::NONE);
    let position = logs.0[&10].position();
    subscription.handle_grew(START, LogId { keyspace: KEYSPACE, partition: 10 }, position);
    assert_eq!(serve_all(&mut subscription, START, &logs), ["0: [4] next 5 end 5 up to 5"]);
}

#[test]
fn what_cannot_be_read_ends_one_partition_and_a_drop_all() {
    let mut logs = Logs::new(&[3, 3], 9);
    logs.0.get_mut(&10).unwrap().events.remove(1);
    assert_eq!(
        read(plan(&[LogFrom::Offset(0); 2], false), &logs),
        ["0: [0] next 1 end 3 up to 1", "0: Damaged", "1: [0 1 2] next 3 end 3 up to 3", "end"]
    );
    let mut subscription = LogSubscription::new(START, plan(&[LogFrom::Offset(0)], true));
    subscription.handle_storage(START, StorageAnswer::Failed(StorageFailure::Damaged));
    subscription.poll_output();
    assert_eq!(serve_all(&mut subscription, START, &logs), ["0: Damaged", "end"]);

    let mut subscription = LogSubscription::new(START, plan(&[LogFrom::Offset(0); 2], true));
    let dropped = || WireError::new(ErrorCode::KeyspaceDropped, "gone");
    subscription.handle_dropped(START, KeyspaceId(1), dropped());
    assert!(!subscription.is_finished());
    subscription.handle_dropped(START, KEYSPACE, dropped());
    assert_eq!(serve_all(&mut subscription, START, &logs), ["error KeyspaceDropped"]);
    assert!(subscription.is_finished());
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// However logs grow, are truncated and are read: the events sent and the gaps reported make up
    /// each log, in order, and no event on time is at or below an earlier watermark.
    #[test]
    fn nothing_is_sent_twice_or_left_out(
        page_max in 1..4usize,
        steps in prop::collection::vec((0..5u8, 0..3u32), 0..80),
    ) {
        let mut logs = Logs::new(&[4, 0, 2], page_max);
        let watermarks = plan(&[LogFrom::Offset(0); 3], true);
        let watermarks = LogPlan { watermarks: true, hidden: true, ..watermarks };
        let mut subscription = LogSubscription::new(START, watermarks);
        let mut places = [(0, Stamp::ZERO); 3];
        let mut taking = false;
        let steps = steps.into_iter().chain(std::iter::repeat_n((0, 0), 300));
        for (ms, (step, partition)) in (11..).zip(steps) {
            let ring_partition = 10 * (partition + 1);
            let log = logs.0.get_mut(&ring_partition).unwrap();
            match step {
                0 if taking => {
                    taking = false;
                    subscription.handle_ready(START);
                }
                1 | 2 => {
                    let marks = if step == 1 { Marks::NONE } else { Marks::LATE };
                    let up_to = log.up_to;
                    log.add(b"a", if step == 1 { ms } else { 1 }, marks);
                    log.up_to = log.up_to.max(up_to);
                    let log_id = LogId { keyspace: KEYSPACE, partition: ring_partition };
                    subscription.handle_grew(START, log_id, log.position());
                }
                3 => log.trim((log.first + 1).min(log.end())),
                _ => {}
            }
            let Some(output) = subscription.poll_output() else { continue };
            let item = match output {
                LogOutput::Storage(request) => {
                    subscription.handle_storage(START, logs.answer(&request));
                    continue;
                }
                LogOutput::Item(item) => item,
            };
            prop_assert!(!taking, "one item is in flight at a time");
            taking = true;
            match &*item {
                LogItem::Batches(batches) => for batch in batches.iter() {
                    let (next, up_to) = &mut places[batch.partition as usize];
                    for event in batch.events.iter() {
                        prop_assert_eq!(event.offset, *next);
                        *next += 1;
                        let is_late = event.marks.0.has(Marks::LATE);
                        prop_assert!(is_late || *up_to < event.version.stamp.0);
                    }
                    prop_assert_eq!(batch.next, *next);
                    prop_assert!(*up_to <= batch.up_to.0);
                    *up_to = batch.up_to.0;
                },
                LogItem::Gap { partition, from, to } => {
                    let (next, _) = &mut places[*partition as usize];
                    prop_assert_eq!(*from, *next);
                    prop_assert!(from < to);
                    *next = *to;
                }
                other => prop_assert!(false, "{other:?}"),
            }
        }
        for (log, (next, up_to)) in logs.0.values().zip(places) {
            prop_assert_eq!((next, up_to), (log.end(), log.up_to));
        }
    }
}

#[test]
fn a_start_by_time_holds_at_a_replica_that_is_behind() {
    let from = LogFrom::Stamp(stamp(4).into());
    let mut subscription = LogSubscription::new(START, plan(&[from], true));
    serve_all(&mut subscription, START, &Logs::new(&[1], 9));
    let logs = Logs::new(&[5], 9);
    let log = LogId { keyspace: KEYSPACE, partition: 10 };
    subscription.handle_grew(START, log, logs.0[&10].position());
    assert_eq!(serve_all(&mut subscription, START, &logs), ["0: [3 4] next 5 end 5 up to 5"]);
}

#[test]
fn partitions_that_a_topic_has_gained_are_followed() {
    let (mut logs, places) = (Logs::new(&[0; 4], 10), [10, 30, 20, 40]);
    let partitions = (0..).zip(places).map(|(at, place)| (at, place, LogFrom::Offset(0)));
    let grown = LogPlan { partitions: partitions.collect(), ..plan(&[], true) };
    let mut subscription = LogSubscription::new(START, grown);
    serve_all(&mut subscription, START, &logs);
    for (at, partition) in places.into_iter().enumerate() {
        let log = logs.0.get_mut(&partition).unwrap();
        log.add(b"a", 1, Marks::NONE);
        subscription.handle_grew(START, LogId { keyspace: KEYSPACE, partition }, log.position());
        let sent = serve_all(&mut subscription, START, &logs).concat();
        assert!(sent.contains(&format!("{at}: [0] next 1")), "{at}: {sent}");
    }
}

#[test]
fn a_fetch_that_has_found_its_start_reads_on_only_when_asked() {
    let logs = Logs::new(&[3], 10);
    let mut subscription = LogSubscription::new(START, plan(&[LogFrom::Earliest], true));
    subscription.stop_reading_ahead();
    assert_eq!(serve(&mut subscription, START, &logs).unwrap(), "0: [] next 0 end 3 up to 0");
    assert!(subscription.ready.is_empty());
    subscription.handle_ready(START);
    assert_eq!(serve(&mut subscription, START, &logs).unwrap(), "0: [0 1 2] next 3 end 3 up to 3");
}
