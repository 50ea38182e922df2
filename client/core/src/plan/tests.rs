//! The plan against nodes that fail, lag and forget, in virtual time.

use proptest::prelude::*;
use starling_clock::Stamp;
use starling_event::Marks;
use starling_wire::{LogEvent, RequestId, Version};

use super::*;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn event(offset: u64) -> LogEvent {
    let version = Version {
        stamp: Stamp::ZERO.into(),
        request: RequestId::default(),
        action: starling_wire::Action::Put,
        attributes: starling_wire::WireAttributes::default(),
        payload: Vec::new().into(),
    };
    LogEvent { offset, key: b"key".to_vec().into(), version, marks: Marks::NONE.into() }
}

fn batch(partition: u32, offsets: std::ops::Range<u64>, end: u64) -> LogBatch {
    let (next, events) = (offsets.end, offsets.map(event).collect());
    LogBatch { partition, events, next, end, up_to: Stamp::ZERO.into() }
}

fn batches(partition: u32, offsets: std::ops::Range<u64>, end: u64) -> LogItem {
    LogItem::Batches(vec![batch(partition, offsets, end)].into())
}

/// Where a stream reads: its node, and where each partition begins.
type Read = (StreamId, u64, Vec<(u32, LogFrom)>);

/// A plan, and what is known about the nodes. All are homes of every partition.
struct Rig {
    plan: Plan,
    now: Instant,
    down: Vec<NodeId>,
    homes: Vec<Vec<NodeId>>,
}

impl Rig {
    fn new(partitions: u32) -> Self {
        let now = Instant::default();
        let from: Vec<_> = (0..partitions).map(|it| (it, LogFrom::Earliest)).collect();
        let homes = from.iter().map(|_| NODES.to_vec()).collect();
        Self { plan: Plan::new(now, &from), now, down: Vec::new(), homes }
    }

    fn actions(&mut self) -> Vec<Action> {
        let Self { plan, now, down, homes } = self;
        let health = |node| if down.contains(&node) { Health::Bad } else { Health::Good };
        plan.proceed(*now, &Nodes { homes, health: &health, turn: 0 });
        std::iter::from_fn(|| plan.poll_action()).collect()
    }

    /// The actions, without those that close streams.
    fn reads(&mut self) -> Vec<Read> {
        let read = |action| match action {
            Action::Read { stream, node, partitions, .. } => Some((stream, node.0, partitions)),
            Action::Close { .. } => None,
            Action::Look { .. } => panic!("{action:?}"),
        };
        self.actions().into_iter().filter_map(read).collect()
    }

    fn item(&mut self, stream: StreamId, item: LogItem) {
        self.plan.handle_item(self.now, stream, item).unwrap();
    }

    fn pass(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
    }

    /// What the consumer gets: the offsets of each partition, and gaps.
    fn news(&mut self) -> Vec<String> {
        let news = std::iter::from_fn(|| self.plan.poll_news());
        let show = |news| match news {
            News::Batch(LogBatch { partition, events, .. }) => {
                let offsets: Vec<_> = events.iter().map(|it| it.offset.to_string()).collect();
                format!("{partition}: {}", offsets.join(" "))
            }
            News::Gap { partition, from, to } => format!("{partition}: gap {from} to {to}"),
        };
        news.map(show).collect()
    }
}

#[test]
fn a_gap_after_events_that_the_filter_has_dropped_is_not_skipped() {
    let mut rig = Rig::new(1);
    rig.down = NODES[1..].to_vec();
    assert_eq!(rig.reads(), [(1, 1, vec![(0, LogFrom::Earliest)])]);
    rig.item(1, batches(0, 0..2, 9));
    // The node has passed offsets 2 and 3 without a word.
    rig.item(1, LogItem::Gap { partition: 0, from: 4, to: 7 });
    rig.item(1, batches(0, 7..9, 9));
    assert_eq!(rig.reads(), [(2, 1, vec![(0, LogFrom::Offset(7))])]);
    assert_eq!(rig.news(), ["0: 0 1", "0: gap 2 to 7"]);
}

#[test]
fn a_partition_that_waits_for_its_turn_in_a_busy_stream_is_not_lost() {
    let (mut rig, timeout) = (Rig::new(2), Duration::from_secs(1));
    rig.reads();
    for offset in 0..5 {
        rig.item(1, batches(0, offset..offset + 1, 9));
        rig.plan.handle_progress(rig.now, 1);
        rig.pass(600);
        assert_eq!(rig.plan.take_lost(rig.now, timeout), None);
    }
    rig.pass(600);
    assert_eq!(rig.plan.take_lost(rig.now, timeout).unwrap().0, [1]);
}

#[test]
fn an_end_that_no_node_confirms_is_reported() {
    let (mut rig, timeout) = (Rig::new(2), Duration::from_secs(3));
    for number in 1..=3 {
        let [(stream, node, _)] = rig.reads()[..] else { panic!("partitions move together") };
        assert_eq!(node, number);
        (0..2).for_each(|partition| rig.item(stream, batches(partition, 3..3, 3)));
        rig.pass(2000);
        assert_eq!(rig.plan.take_lost(rig.now, timeout), None, "this node may yet confirm it");
        for partition in 0..2 {
            let error = WireError::new(ErrorCode::ReadTimeout, "no majority".to_owned());
            rig.item(stream, LogItem::Refused { partition, error });
            assert_eq!(rig.reads(), []);
        }
        rig.item(stream, LogItem::End);
    }
    assert!(!rig.plan.is_done());
    assert_eq!(rig.plan.take_lost(rig.now, timeout).unwrap().0, [0, 1]);
}

#[test]
fn few_nodes_are_read_and_failed_ones_replaced() {
    let mut rig = Rig::new(2);
    let all = vec![(0, LogFrom::Earliest), (1, LogFrom::Earliest)];
    assert_eq!(rig.reads(), [(1, 1, all)]);
    rig.item(1, batches(0, 0..3, 9));
    rig.plan.handle_lost(rig.now, 1, "gone".to_owned());
    let rest = vec![(0, LogFrom::Offset(3)), (1, LogFrom::Earliest)];
    assert_eq!(rig.reads(), [(2, 2, rest)]);
    rig.item(1, batches(0, 3..4, 9));
    rig.item(2, batches(0, 3..5, 9));
    assert_eq!(rig.news(), ["0: 0 1 2", "0: 3 4"], "the old stream does not count");
    assert!(rig.reads().is_empty());

    rig.homes = vec![vec![NODES[0]], vec![NODES[1], NODES[2]]];
    rig.plan.handle_lost(rig.now, 2, "gone".to_owned());
    let alone = |stream, node, partition, from| (stream, node, vec![(partition, from)]);
    assert_eq!(
        rig.reads(),
        [alone(3, 1, 0, LogFrom::Offset(5)), alone(4, 3, 1, LogFrom::Earliest)]
    );
}

#[test]
fn a_cursor_beyond_the_end_of_all_logs_is_reported() {
    let timeout = Duration::from_secs(1);
    let at_hundred = |follow: bool| {
        let mut rig = Rig::new(1);
        rig.plan = Plan::new(rig.now, &[(0, LogFrom::Offset(100))]);
        rig.reads();
        rig.item(1, batches(0, 100..100, 7));
        if !follow {
            rig.item(1, LogItem::End);
        }
        rig.pass(300);
        assert!(matches!(rig.actions()[..], [Action::Look { stream: 1, .. }]));
        rig
    };
    for follow in [true, false] {
        let mut rig = at_hundred(follow);
        rig.plan.handle_ends(rig.now, 1, NODES[1], &[(0, 8)]);
        rig.pass(1000);
        let (lost, problem) = rig.plan.take_lost(rig.now, timeout).unwrap();
        assert!(lost == [0] && problem.contains("before 100"), "{problem}");
        assert!(!rig.plan.is_done());

        let mut rig = at_hundred(follow);
        rig.plan.handle_ends(rig.now, 1, NODES[1], &[(0, 100)]);
        rig.pass(1000);
        assert_eq!(rig.plan.take_lost(rig.now, timeout), None, "the first one only lags");
        assert_eq!(rig.plan.is_done(), !follow);
    }
}

/// After the only replica had lost its disk, watermarks passed its new events and nobody was told.
#[test]
fn a_log_that_ends_before_the_cursor_gives_no_watermark_and_is_reported_though_items_keep_coming() {
    let mut rig = Rig::new(2);
    rig.homes = vec![vec![NODES[0]]; 2];
    rig.plan = Plan::new(rig.now, &[(0, LogFrom::Offset(100)), (1, LogFrom::Offset(0))]);
    rig.reads();
    for offset in 0..20 {
        let beyond = LogBatch { up_to: Stamp::MAX.into(), ..batch(0, 100..100, 7) };
        rig.item(1, LogItem::Batches(vec![beyond].into()));
        rig.item(1, batches(1, offset..offset + 1, offset + 1));
        rig.plan.handle_progress(rig.now, 1);
        rig.pass(100);
        rig.actions();
    }
    assert_eq!(rig.plan.take_lost(rig.now, Duration::from_secs(1)).unwrap().0, [0]);
    while let Some(news) = rig.plan.poll_news() {
        assert!(matches!(news, News::Batch(batch) if batch.up_to.0 == Stamp::ZERO));
    }
}

#[test]
fn a_refused_partition_goes_elsewhere_alone() {
    let mut rig = Rig::new(3);
    rig.reads();
    let error = WireError::new(ErrorCode::Damaged, "damaged");
    rig.item(1, LogItem::Refused { partition: 1, error });
    assert_eq!(rig.reads(), [(2, 2, vec![(1, LogFrom::Earliest)])]);
    rig.item(1, batches(0, 0..1, 1));
    rig.item(2, batches(1, 0..1, 1));
    assert_eq!(rig.news(), ["0: 0", "1: 0"]);
}

#[test]
fn a_gap_is_believed_when_no_healthy_node_has_the_events() {
    let gap = |from, to| LogItem::Gap { partition: 0, from, to };
    let mut rig = Rig::new(1);
    rig.plan = Plan::new(rig.now, &[(0, LogFrom::Offset(2))]);
    rig.reads();
    rig.item(1, gap(2, 7));
    assert_eq!(rig.reads(), [(2, 2, vec![(0, LogFrom::Offset(2))])]);
    rig.item(1, batches(0, 7..8, 9));
    rig.item(2, batches(0, 2..4, 9));
    assert_eq!(rig.news(), ["0: 2 3"]);

    rig.down = vec![NODES[2]];
    rig.item(2, batches(0, 4..4, 9));
    rig.plan.handle_lost(rig.now, 2, "gone".to_owned());
    assert_eq!(rig.reads(), [(3, 1, vec![(0, LogFrom::Offset(4))])]);
    rig.item(3, gap(4, 7));
    // Node 2 has failed, node 3 is down.
    assert_eq!(rig.reads(), [(4, 1, vec![(0, LogFrom::Offset(7))])]);
    assert_eq!(rig.news(), ["0: ", "0: gap 4 to 7"]);
}

#[test]
fn a_quiet_stream_is_compared_and_left_if_it_lags() {
    let mut rig = Rig::new(1);
    rig.reads();
    for offset in 0..50 {
        rig.pass(5);
        rig.item(1, batches(0, offset..offset + 1, offset + 1));
    }
    assert!(rig.actions().is_empty());
    assert_eq!(rig.plan.poll_timeout(), Some(rig.now + QUIET_MIN));
    rig.pass(250);
    let look = |stream, node| Action::Look { stream, node, partitions: vec![0] };
    assert_eq!(rig.actions(), [look(1, NODES[2])]);
    // The other one has no more either.
    rig.plan.handle_ends(rig.now, 1, NODES[2], &[(0, 50)]);
    assert_eq!(rig.plan.poll_timeout(), Some(rig.now + 2 * QUIET_MIN), "less and less often");
    rig.pass(500);
    assert_eq!(rig.actions(), [look(1, NODES[2])]);
    rig.plan.handle_ends(rig.now, 1, NODES[2], &[(0, 51)]);
    rig.pass(100);
    rig.item(1, batches(0, 50..51, 51));
    rig.pass(100);
    assert!(rig.actions().is_empty(), "it was a little late");

    rig.pass(10_000);
    rig.actions();
    rig.plan.handle_ends(rig.now, 1, NODES[1], &[(0, 52)]);
    rig.pass(200);
    assert_eq!(rig.reads(), [(2, 2, vec![(0, LogFrom::Offset(51))])], "the one that has more");
}

#[test]
fn a_large_item_on_its_way_is_no_silence() {
    let mut rig = Rig::new(1);
    rig.reads();
    rig.item(1, batches(0, 0..1, 9));
    for _ in 0..100 {
        rig.pass(9000);
        rig.plan.handle_progress(rig.now, 1);
        assert!(rig.actions().is_empty());
    }
}

#[test]
fn the_end_is_the_end_of_the_longest_log() {
    let mut rig = Rig::new(2);
    rig.reads();
    rig.item(1, batches(0, 0..1, 1));
    rig.item(1, batches(1, 0..1, 1));
    rig.item(1, LogItem::End);
    rig.plan.handle_lost(rig.now, 1, "the stream has ended".to_owned());
    let look = Action::Look { stream: 1, node: NODES[2], partitions: vec![0, 1] };
    assert_eq!(rig.actions(), [look]);
    rig.plan.handle_ends(rig.now, 1, NODES[2], &[(0, 1), (1, 4)]);
    assert!(!rig.plan.is_done());
    assert_eq!(rig.reads(), [(2, 3, vec![(1, LogFrom::Offset(1))])]);
    rig.item(2, batches(1, 1..4, 4));
    rig.item(2, LogItem::End);
    assert!(rig.plan.is_done(), "writes that go on do not hold up the end");
    assert!(rig.reads().is_empty());
    assert_eq!(rig.news(), ["0: 0", "1: 0", "1: 1 2 3"]);
}

#[test]
fn when_all_nodes_fail_it_pauses_and_the_consumer_is_told_in_time() {
    let timeout = Duration::from_secs(1);
    let mut rig = Rig::new(1);
    let start = rig.now;
    let mut tries = 0;
    while rig.now < start + timeout {
        assert_eq!(rig.plan.take_lost(rig.now, timeout), None);
        for (stream, node, _) in rig.reads() {
            tries += 1;
            rig.plan.handle_lost(rig.now, stream, format!("node {node} is down"));
        }
        let wake = rig.plan.poll_timeout().unwrap().min(rig.plan.lost_at(timeout).unwrap());
        rig.now = rig.now.max(wake);
    }
    assert!((9..30).contains(&tries), "{tries}");
    let (lost, problem) = rig.plan.take_lost(rig.now, timeout).unwrap();
    assert_eq!((&lost[..], &problem[..]), (&[0][..], "node 3 is down"));
    assert_eq!(rig.plan.take_lost(rig.now, timeout), None, "once");
}

#[test]
fn a_node_that_does_not_know_the_keyspace_may_be_the_only_one() {
    let dropped = || LogItem::Error(WireError::new(ErrorCode::KeyspaceDropped, "dropped"));
    let mut rig = Rig::new(1);
    for stream in 1..=3 {
        assert!(!rig.plan.is_denied());
        assert_eq!(rig.reads().len(), 1);
        rig.item(stream, dropped());
    }
    assert!(rig.reads().is_empty());
    assert!(rig.plan.is_denied(), "all say so");
    assert_eq!(rig.plan.take_denied().unwrap().code, ErrorCode::KeyspaceDropped);
    let wrong = LogItem::Error(WireError::new(ErrorCode::OutOfBounds, "no such partition"));
    rig.pass(1000);
    let stream = rig.reads()[0].0;
    assert!(rig.plan.handle_item(rig.now, stream, wrong).is_err());
}

/// A node's copy of the only log: it has the offsets of a range.
#[derive(Clone, Debug)]
struct Copy {
    first: u64,
    end: u64,
    is_up: bool,
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Whatever becomes of the nodes, every offset is reported once, in order, and gaps are
    /// reported only where no reachable node has the events. Once the nodes are well, the consumer
    /// gets all.
    #[test]
    fn every_offset_is_reported_once(steps in prop::collection::vec((0..7u8, 0..3usize), 0..150)) {
        let mut rig = Rig::new(1);
        rig.plan = Plan::new(rig.now, &[(0, LogFrom::Offset(0))]);
        let mut copies = vec![Copy { first: 0, end: 4, is_up: true }; 3];
        // Streams: their node, and what is left to send.
        let mut streams: BTreeMap<StreamId, (usize, u64)> = BTreeMap::new();
        let mut next = 0;
        let healing = std::iter::repeat_n((0, 0), 400);
        let count = steps.len();
        for (at, (step, node)) in steps.into_iter().chain(healing).enumerate() {
            let longest = copies.iter().map(|copy| copy.end).max().unwrap();
            if at == count {
                for copy in &mut copies {
                    (copy.end, copy.is_up) = (longest, true);
                }
                rig.down.clear();
            }
            match step {
                1 => copies[node].end = longest + 1,
                2 => copies[node].end = longest,
                3 => copies[node].first = (copies[node].first + 1).min(copies[node].end),
                4 => copies[node].is_up = false,
                5 => copies[node].is_up = true,
                6 => rig.down = vec![NODES[node]],
                _ => rig.pass(120),
            }
            for action in rig.actions() {
                match action {
                    Action::Read { stream, node, partitions, .. } => {
                        let LogFrom::Offset(from) = partitions[0].1 else { unreachable!() };
                        streams.insert(stream, (usize::try_from(node.0).unwrap() - 1, from));
                    }
                    Action::Look { stream, node, .. } => {
                        let copy = &copies[usize::try_from(node.0).unwrap() - 1];
                        let ends = if copy.is_up { vec![(0, copy.end)] } else { Vec::new() };
                        rig.plan.handle_ends(rig.now, stream, node, &ends);
                    }
                    Action::Close { stream } => _ = streams.remove(&stream),
                }
            }
            for (stream, (node, from)) in &mut streams {
                let Copy { first, end, is_up } = copies[*node];
                if !is_up {
                    rig.plan.handle_lost(rig.now, *stream, "down".to_owned());
                } else if *from < first {
                    rig.item(*stream, LogItem::Gap { partition: 0, from: *from, to: first });
                    *from = first;
                } else {
                    let to = (*from + 1).min(end).max(*from);
                    rig.item(*stream, batches(0, *from..to, end));
                    *from = to;
                }
            }
            while let Some(news) = rig.plan.poll_news() {
                match news {
                    News::Batch(batch) => {
                        for event in batch.events.iter() {
                            prop_assert_eq!(event.offset, next);
                            next += 1;
                        }
                    }
                    News::Gap { from, to, .. } => {
                        prop_assert_eq!(from, next);
                        prop_assert!(from < to);
                        next = to;
                    }
                }
            }
        }
        prop_assert_eq!(next, copies[0].end);
    }
}

#[test]
fn a_paused_partition_goes_on_where_it_was() {
    let mut rig = Rig::new(2);
    rig.reads();
    rig.item(1, batches(0, 0..3, 9));
    rig.plan.pause(rig.now, &[0].into());
    assert_eq!(rig.reads(), [(2, 1, vec![(1, LogFrom::Earliest)])]);
    assert!(rig.plan.poll_timeout().is_none_or(|at| rig.now < at));
    rig.plan.pause(rig.now, &[].into());
    assert_eq!(rig.reads(), [(3, 1, vec![(0, LogFrom::Offset(3)), (1, LogFrom::Earliest)])]);
}
