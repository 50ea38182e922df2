//! Producers that number their records, on simulated clusters (G18).

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::{NodeId, Stamp};
use starling_core::Refusal;
use starling_core::producers::{Batch, Placed, Record, Rejected, Source};
use starling_sim::plan::FaultKind;
use starling_sim::{Pending, Script};
use starling_storage::{Action, KeyspaceId, LogId, Logged, Marks, RequestId};
use starling_wire::codec::WireAttributes;
use starling_wire::{Level, Request, Response};

/// Batches that a producer sends ahead, as Kafka's clients do.
const AHEAD: usize = 5;
/// A producer repeats a batch that is not answered within this time, in microseconds.
const ANSWER_TIMEOUT_US: u64 = 1_500_000;

fn keyspace(world: &Script) -> KeyspaceId {
    let id = world.nodes().find(|&id| world.is_up(id)).unwrap();
    world.core(id).keyspaces().get("default").unwrap().id
}

/// The records with these numbers, which take turns among `keys` keys that all producers share.
fn batch(world: &Script, producer: u64, numbers: Range<u64>, keys: u64) -> Batch {
    let record = |sequence| Record {
        request: RequestId { client: producer, sequence },
        key: format!("k{}", sequence % keys).into(),
        action: Action::Put,
        attributes: Bytes::new(),
        payload: Bytes::from_static(b"value"),
    };
    let source = Some(Source { id: producer, epoch: 0 });
    let records = numbers.map(record).collect();
    Batch { keyspace: keyspace(world), partition: None, source, records, timeout_ms: 5_000 }
}

fn produce(world: &mut Script, id: u64, batch: Batch) -> Result<Placed, Rejected> {
    let pending = world.produce(id, batch);
    world.run_until(|world| world.produced(pending).is_some());
    world.produced(pending).unwrap().clone()
}

/// The log of each partition, from its first home replica.
fn logs(world: &Script) -> Vec<Vec<Logged>> {
    let core = world.core(1);
    let keyspace = core.keyspaces().get("default").unwrap();
    let partitioning = core.cluster().partitioning(keyspace);
    let log = |partition| {
        let log =
            LogId { keyspace: keyspace.id, partition: partitioning.ring_partition(partition) };
        let view = world.storage(core.homes(keyspace, partition)[0].0).view();
        let mut events = Vec::new();
        while let page = view.log(log, events.len() as u64, 4096, usize::MAX).unwrap()
            && !page.events.is_empty()
        {
            events.extend(page.events);
        }
        events
    };
    (0..partitioning.count()).map(log).collect()
}

fn numbers(world: &Script) -> Vec<u64> {
    logs(world).concat().iter().map(|it| it.change.event.request.sequence).collect()
}

#[test]
fn a_batch_is_taken_in_its_turn_and_once_at_any_node() {
    let mut world = Script::new(1, 5);
    let mut send = |id, numbers| {
        let batch = batch(&world, 7, numbers, 1);
        produce(&mut world, id, batch)
    };
    assert_eq!(send(1, 0..3).unwrap().offset, Some(0));
    assert_eq!(send(2, 6..9), Err(Rejected::OutOfOrder));
    let second = send(3, 3..6).unwrap();
    assert_eq!(second.offset, Some(3));
    assert_eq!(send(4, 3..6).unwrap().stamp, second.stamp);
    // More than a cut takes.
    assert_eq!(send(2, 6..3000).unwrap().offset, Some(6));
    send(5, 6..3000).unwrap();
    world.run_ms(500);
    assert_eq!(numbers(&world), (0..3000).collect::<Vec<_>>());
}

#[test]
fn a_batch_that_is_refused_leaves_nothing() {
    let mut world = Script::new(2, 3);
    let mut bad = batch(&world, 7, 0..10, 10);
    bad.records[5].key = vec![b'k'; 5000].into();
    let refused = produce(&mut world, 1, bad);
    assert!(matches!(refused, Err(Rejected::Refused(Refusal::KeyTooLarge { .. }))), "{refused:?}");
    world.run_ms(1_000);
    assert!(numbers(&world).is_empty());
}

#[test]
fn a_record_wins_over_what_was_acknowledged_before() {
    for seed in 0..6 {
        let mut world = Script::new(seed, 3);
        let (id, mut header) = (1 + seed % 3, world.header(2_000));
        // A client that has seen a time ahead of the nodes' gets a stamp above it.
        header.observed = starling_clock::HybridTime::new(world.wall_ms() + 200, 0).packed();
        let put = Request::Write {
            keyspace: "default".into(),
            key: b"k0".to_vec().into(),
            action: Action::Put,
            attributes: WireAttributes::default(),
            payload: b"older".to_vec().into(),
            level: Some(Level::Quorum),
            durability: None,
            condition: None,
        };
        let away = 1 + (seed + 1 + seed / 3) % 3;
        let paused = world.begin(FaultKind::Pause(NodeId(away)));
        let pending = world.send(id, header, put);
        let Response::Written { stamp, .. } = world.wait(pending) else { panic!("seed {seed}") };
        let batch = batch(&world, 7, 0..1, 1);
        world.end(paused);
        assert!(stamp.0 < produce(&mut world, away, batch).unwrap().stamp, "seed {seed}");
    }
}

/// A batch on its way, and when it was sent.
type Try = (Pending, u64);

/// Sends ahead, and changes its node without waiting for what is on its way, as the Java client does.
struct Producer {
    id: u64,
    keys: u64,
    node: u64,
    next: u64,
    /// The batches without an acknowledgement, each with its last try.
    open: VecDeque<(Range<u64>, Option<Try>)>,
    /// The first record of acknowledged batches whose offset was told.
    offsets: BTreeMap<u64, u64>,
}

impl Producer {
    fn act(&mut self, world: &mut Script, random: &mut ChaCha8Rng, has_more: bool) {
        if random.random_ratio(1, 30) {
            self.node = random.random_range(world.nodes());
        }
        self.open.retain_mut(|(numbers, tried)| {
            let Some((pending, sent_us)) = *tried else { return true };
            match world.produced(pending) {
                Some(Ok(placed)) => {
                    self.offsets.extend(placed.offset.map(|offset| (numbers.start, offset)));
                    return false;
                }
                None if world.now_us() < sent_us + ANSWER_TIMEOUT_US => {}
                _ => *tried = None,
            }
            true
        });
        // The first record shows that the producer exists.
        let ahead = if self.open.front().is_some_and(|it| it.0.start == 0) { 1 } else { AHEAD };
        if has_more && self.open.len() < ahead {
            let first = self.next;
            self.next += random.random_range(1..8);
            self.open.push_back((first..self.next, None));
        }
        if let Some((numbers, tried)) = self.open.iter_mut().find(|(_, tried)| tried.is_none()) {
            let batch = batch(world, self.id, numbers.clone(), self.keys);
            *tried = Some((world.produce(self.node, batch), world.now_us()));
        }
    }

    fn check(&self, logs: &[Vec<Logged>], seed: u64) {
        let is_own = |it: &&Logged| it.change.event.request.client == self.id;
        let mut all = Vec::new();
        for log in logs {
            let own = log.iter().filter(is_own);
            assert!(own.clone().all(|it| it.marks == Marks::NONE), "seed {seed}");
            let numbers = own.clone().map(|it| it.change.event.request.sequence);
            assert!(numbers.clone().is_sorted(), "seed {seed}: {:?}", numbers.collect::<Vec<_>>());
            for (number, logged) in numbers.clone().zip(own) {
                assert!(self.offsets.get(&number).is_none_or(|it| *it == logged.offset));
            }
            all.extend(numbers);
        }
        all.sort_unstable();
        assert_eq!(all, (0..self.next).collect::<Vec<_>>(), "seed {seed}");
        assert!(20 < self.next, "seed {seed}");
    }
}

#[test]
fn every_record_is_in_the_log_once_and_in_order_whatever_fails() {
    let seeds = std::env::var("STARLING_SEEDS").map_or(20, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut world = Script::new(seed, 3 + seed % 2 * 2);
        let mut producers = [(7, 1), (8, 6)].map(|(id, keys)| Producer {
            id,
            keys,
            node: 1,
            next: 0,
            open: VecDeque::new(),
            offsets: BTreeMap::new(),
        });
        let mut run = |world: &mut Script, random: &mut ChaCha8Rng, ms: u64, has_more| {
            for _ in 0..ms / 10 {
                for producer in &mut producers {
                    producer.act(world, random, has_more);
                }
                world.run_ms(10);
            }
        };
        for _ in 0..4 {
            run(&mut world, &mut random, 700, true);
            let (id, ms) = (random.random_range(world.nodes()), random.random_range(100..4_000));
            let kind = random.random_range(0..4);
            let paused = (kind < 2).then(|| world.begin(FaultKind::Pause(NodeId(id))));
            match kind {
                2 => world.crash(id),
                3 => world.isolate(id),
                _ => {}
            }
            run(&mut world, &mut random, ms, true);
            match paused {
                Some(paused) => world.end(paused),
                None if kind == 2 => world.start(id),
                None => world.heal(),
            }
        }
        run(&mut world, &mut random, 20_000, false);
        let logs = logs(&world);
        let stamps = |log: &Vec<Logged>| -> Vec<Stamp> {
            log.iter().map(|it| it.change.event.stamp).collect()
        };
        assert!(logs.iter().all(|log| stamps(log).is_sorted()), "seed {seed}");
        for producer in &producers {
            assert!(producer.open.is_empty(), "seed {seed}: {:?}", producer.open);
            producer.check(&logs, seed);
        }
    }
}
