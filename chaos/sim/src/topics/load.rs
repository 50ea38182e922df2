//! The keyspaces of a run with topics, the pace of their clients, and the reads at its end.
//!
//! A run has a topic with a key index, one that is only a log, a compacted one, and accounts. An
//! operator lets the first two grow, and deletes records of them. Consumers read any partition at any
//! replica, unpacked or as it is stored, and often go back.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_core::types::SubscriptionId;
use starling_storage::Config;
use starling_wire::{KeyspaceSettings, Layout, Level, LogRetention, Topic};

use super::producers::Producer;
use super::streams::Stream;
use super::{get, range};
use crate::accounts::SEPARATOR;
use crate::event::Event;
use crate::history::Outcome;
use crate::workload::key_of;
use crate::world::{NOBODY, World, any_of};

/// The keyspace with partition keys.
pub(super) const ACCOUNTS: &str = "accounts";
/// Keys of a topic that all its clients share.
pub(super) const KEYS: u64 = 16;
const COMPACTED: &str = "compacted";
const PRODUCERS: usize = 5;
const CONSUMERS: usize = 3;
/// Time between the decisions of the clients, in microseconds.
const TICK_US: u64 = 25_000;
/// The reads at the end have this long, in microseconds.
const FINAL_US: u64 = 2_000_000;

/// A topic of the run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Planned {
    pub(super) name: &'static str,
    pub(super) has_key_index: bool,
    pub(super) is_compacted: bool,
    /// How many partitions the operator has asked for so far, and will at most.
    pub(super) partitions: u32,
    partitions_max: u32,
}

/// The clients of a run.
pub(super) struct Load {
    pub(super) random: ChaCha8Rng,
    pub(super) topics: Vec<Planned>,
    producers: Vec<Producer>,
    consumers: Vec<SubscriptionId>,
    /// How far consumers have read each partition.
    cursors: BTreeMap<(&'static str, u32), u64>,
    /// Transfers that may have to be repeated.
    pub(super) transfers: Vec<usize>,
    deletes_records: bool,
}

/// Makes segments so small that kept logs are compacted and freed, and in some runs change logs so
/// short that they drop batches.
pub(crate) fn tune_storage(storage: &mut Config, random: &mut ChaCha8Rng) {
    storage.change_segment_bytes_max = 2048 << random.random_range(0..3);
    storage.change_bytes_max = if random.random_ratio(2, 5) { 32 << 10 } else { 1 << 30 };
    storage.memtable_bytes_max = 16384 << random.random_range(0..3);
}

impl Load {
    pub(super) fn any_topic(&mut self) -> Planned {
        self.topics[self.random.random_range(0..self.topics.len())]
    }

    /// Whether something happens at this tick that does once in so many.
    pub(super) fn once_in(&mut self, ticks: u32) -> bool {
        self.random.random_ratio(1, ticks)
    }

    pub(super) fn any_node(&mut self, world: &World) -> usize {
        any_of(&world.in_service, &mut self.random)
    }

    fn act(&mut self, world: &mut World) {
        if world.topics.keyspaces().count() < world.topics.keyspaces.len() {
            return self.create(world);
        }
        let mut producers = std::mem::take(&mut self.producers);
        for producer in &mut producers {
            producer.act(self, world);
        }
        self.producers = producers;
        self.consume(world);
        self.follow_up_accounts(world);
        if !world.clients.stopped {
            self.use_keys(world);
            self.read_accounts(world);
            self.operate(world);
        }
    }

    /// Asks for the first keyspace that is missing.
    fn create(&mut self, world: &mut World) {
        let unmade = world.topics.keyspaces.iter().find(|(_, request)| request.is_some());
        if let Some((&name, _)) = unmade {
            let node = self.any_node(world);
            world.create(node, name);
        }
    }

    fn consume(&mut self, world: &mut World) {
        if !self.once_in(12) {
            return;
        }
        if CONSUMERS <= self.consumers.len() {
            let stream = world.close_stream(self.consumers.remove(0));
            let cursor = self.cursors.entry((stream.topic, stream.partition)).or_default();
            *cursor = stream.next.max(*cursor);
        }
        let Planned { name: topic, partitions, .. } = self.any_topic();
        let partition = self.random.random_range(0..partitions);
        let cursor = self.cursors.get(&(topic, partition)).copied().unwrap_or(0);
        self.consumers.push(world.open_stream(Stream {
            topic,
            partition,
            node: any_of(&world.homes_of(topic, partition), &mut self.random),
            is_stored: self.random.random(),
            follows: self.random.random(),
            has_failed: false,
            next: if self.random.random() { cursor } else { self.random.random_range(0..=cursor) },
            from_us: world.now_us,
        }));
    }

    fn operate(&mut self, world: &mut World) {
        if !self.once_in(40) {
            return;
        }
        let (node, at) = (self.any_node(world), self.random.random_range(0..self.topics.len()));
        let topic = &mut self.topics[at];
        if topic.is_compacted {
            return;
        }
        if self.random.random() {
            topic.partitions = self.random.random_range(topic.partitions..=topic.partitions_max);
            world.grow(node, topic.name, topic.partitions);
            return;
        }
        let writes = &world.history.topics[topic.name].writes;
        let write = writes.get(self.random.random_range(0..=writes.len()));
        if let Some(write) = write.filter(|_| self.deletes_records)
            && let Some(attempt) = write.attempts.last()
            && let Outcome::Placed { offset: Some(offset), .. } = attempt.outcome
        {
            let before = offset + self.random.random_range(0..=write.records.len() as u64);
            world.delete_records(node, (topic.name, write.partition), before);
        }
    }
}

impl World {
    /// Draws the keyspaces, and starts their clients after so many microseconds.
    pub(crate) fn start_topics(&mut self, seed: u64, after_us: u64) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let replication = u8::try_from(self.nodes.len().min(3)).expect("at most 3");
        let plain = KeyspaceSettings { replication, ..KeyspaceSettings::default() };
        let mut topics = Vec::new();
        for (name, has_key_index) in
            [("indexed", true), ("bare", false), (COMPACTED, random.random())]
        {
            let (is_compacted, partitions) = (name == COMPACTED, random.random_range(1..=3));
            let partitions_max =
                partitions + if is_compacted { 0 } else { random.random_range(0..=2) };
            let is_kept = is_compacted || random.random();
            let settings = KeyspaceSettings {
                log_retention: if is_kept { LogRetention::Forever } else { LogRetention::Node },
                history_versions_max: (has_key_index && random.random_ratio(1, 3)).then_some(1),
                ..plain.clone()
            };
            let compaction_lag_ms = is_compacted.then(|| random.random_range(0..2_000));
            let topic = Topic { has_key_index, compaction_lag_ms, ..Topic::new(partitions) };
            self.plan_keyspace(
                name,
                (settings, Layout { topic: Some(topic), separator: None }),
                partitions_max,
            );
            topics.push(Planned { name, has_key_index, is_compacted, partitions, partitions_max });
        }
        let accounts =
            KeyspaceSettings { partitions: 2, conditional_only: random.random(), ..plain };
        self.plan_keyspace(
            ACCOUNTS,
            (accounts, Layout { separator: Some(SEPARATOR), topic: None }),
            2,
        );
        self.topics.load = Some(Load {
            deletes_records: random.random(),
            producers: (0..PRODUCERS).map(|at| Producer::new(at % topics.len())).collect(),
            random,
            topics,
            consumers: Vec::new(),
            cursors: BTreeMap::new(),
            transfers: Vec::new(),
        });
        self.at(after_us, NOBODY, Event::TopicClientsAct);
    }

    pub(crate) fn topic_clients_act(&mut self) {
        if self.history.healing_from_us == 0 {
            let mut load = self.topics.load.take().expect("it has started");
            load.act(self);
            self.topics.load = Some(load);
            self.at(TICK_US, NOBODY, Event::TopicClientsAct);
        }
    }

    /// Once the cluster has healed, reads every key, reads every log in both ways, and adds a batch.
    pub(crate) fn finish_topics(&mut self) {
        let Some(mut load) = self.topics.load.take() else { return };
        for subscription in std::mem::take(&mut load.consumers) {
            self.close_stream(subscription);
        }
        for topic @ Planned { name, has_key_index, .. } in load.topics.clone() {
            let node = load.any_node(self);
            let known = self.running(node).core.keyspaces().get(name);
            let partitions = known.map_or(0, |it| it.partitions());
            self.read_topic(name, (has_key_index, partitions));
            for partition in 0..partitions {
                let records = vec![load.draw_record(self, topic)];
                let batch = self.add_batch((name, partition), None, records);
                self.send_batches(node, name, &[batch], None);
            }
        }
        let node = load.any_node(self);
        self.read_accounts(node, range(ACCOUNTS, "".into(), false, 1_000, Level::Quorum));
        self.end_streams();
    }

    /// Begins to read all of a topic with so many partitions.
    pub(crate) fn read_topic(
        &mut self,
        topic: &'static str,
        (has_key_index, partitions): (bool, u32),
    ) {
        let gets = (0..KEYS).map(|key| get(topic, key_of(key)));
        let all = range(topic, "".into(), false, 1_000, Level::Quorum);
        for request in gets.chain([all]).filter(|_| has_key_index) {
            let node = self.any_node();
            self.read_keys(node, topic, request);
        }
        for (partition, is_stored) in (0..partitions).flat_map(|it| [(it, false), (it, true)]) {
            let node = any_of(&self.homes_of(topic, partition), &mut self.random);
            let (follows, has_failed, from_us) = (false, false, self.now_us);
            self.open_stream(Stream {
                topic,
                partition,
                node,
                is_stored,
                follows,
                has_failed,
                next: 0,
                from_us,
            });
        }
    }

    /// Waits for these reads. Without faults, a consumer has no reason to stop short of the end.
    pub(crate) fn end_streams(&mut self) {
        self.run_until(self.now_us + FINAL_US);
        for subscription in self.topics.streams.keys().copied().collect::<Vec<_>>() {
            let stream = self.close_stream(subscription);
            self.note_ending(&stream);
        }
    }
}
