//! [`Producer`]: writes batches to one partition after the other, with or without numbers.
//!
//! It sends ahead, and changes its node without waiting for what is on its way, as the Java client
//! does. Some of its batches go together, as the listener merges them.

use bytes::Bytes;
use rand::RngExt;
use starling_core::producers::Source;
use starling_storage::RequestId;
use starling_storage::batch::SEQUENCES;

use super::load::{Load, Planned};
use crate::history::{Attempt, SentRecord, TopicWrite};
use crate::world::World;

/// Batches that it sends ahead.
const AHEAD: usize = 5;
/// It repeats a batch that is not answered within this time, in microseconds.
const ANSWER_TIMEOUT_US: u64 = 1_200_000;
/// Its pause after an error, in microseconds.
const PAUSE_US: u64 = 60_000;
/// It gives up on a partition after so many attempts of one batch.
const ATTEMPTS_MAX: usize = 25;
/// Batches after a gap have numbers from here on: no producer gets there.
const STRAY: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct Producer {
    /// The index of its topic.
    topic: usize,
    partition: u32,
    node: usize,
    /// Set if it numbers its records, with the id of its next one.
    numbers: Option<(Source, RequestId)>,
    /// The partition knows it: before that, any number is in its turn.
    is_known: bool,
    /// Its batches without an acknowledgement, by index.
    open: Vec<usize>,
}

impl Producer {
    pub(super) fn new(topic: usize) -> Self {
        Self { topic, ..Self::default() }
    }

    pub(super) fn act(&mut self, load: &mut Load, world: &mut World) {
        let topic = load.topics[self.topic];
        if load.once_in(30) || !world.in_service.contains(&self.node) {
            self.node = load.any_node(world);
        }
        let (writes, before) = (&world.history.topics[topic.name].writes, self.open.len());
        self.open.retain(|index| writes[*index].ack().is_none());
        self.is_known |= self.open.len() < before;
        let is_stuck =
            self.open.first().is_some_and(|it| ATTEMPTS_MAX <= writes[*it].attempts.len());
        if is_stuck || self.open.is_empty() && (!self.is_known || load.once_in(60)) {
            self.begin_anew(load, world, topic);
        }
        if !world.clients.stopped && load.once_in(8) {
            let room = if self.is_known { AHEAD } else { 1 } - self.open.len();
            for _ in 0..room.min(load.random.random_range(1..=3)) {
                self.add_batch(load, world, topic);
            }
        }
        if let Some((source, next)) = self.numbers.filter(|_| self.is_known && load.once_in(100)) {
            let first = RequestId { sequence: STRAY + world.next_number(), ..next };
            let records = vec![load.draw_record(world, topic)];
            let stray = world.add_batch((topic.name, self.partition), Some(first), records);
            world.send_batches(load.any_node(world), topic.name, &[stray], Some(source));
        }
        self.send(load, world, topic.name);
    }

    /// Goes on with the next epoch, or as another producer.
    fn begin_anew(&mut self, load: &mut Load, world: &mut World, topic: Planned) {
        let request = world.new_request();
        (self.is_known, self.open) = (false, Vec::new());
        if let Some((source, _)) = self.numbers.filter(|_| load.once_in(4)) {
            self.numbers = Some((Source { epoch: source.epoch + 1, ..source }, request));
            return;
        }
        self.partition = load.random.random_range(0..topic.partitions);
        let sequence = if load.once_in(5) { SEQUENCES - 20 } else { 0 };
        let numbers = (Source { id: request.client, epoch: 0 }, RequestId { sequence, ..request });
        self.numbers = (!load.once_in(4)).then_some(numbers);
    }

    fn add_batch(&mut self, load: &mut Load, world: &mut World, topic: Planned) {
        let most = if load.once_in(60) { 40 } else { 5 };
        let count = load.random.random_range(1..=most);
        let records = (0..count).map(|_| load.draw_record(world, topic)).collect();
        let first = self.numbers.map(|(_, next)| next);
        self.open.push(world.add_batch((topic.name, self.partition), first, records));
        if let Some((_, next)) = &mut self.numbers {
            next.sequence = (next.sequence + count) % SEQUENCES;
        }
    }

    /// Sends the first batch that is due, alone or with those that follow it.
    fn send(&mut self, load: &mut Load, world: &mut World, topic: &'static str) {
        let writes = &world.history.topics[topic].writes;
        let is_due = |index: &usize| is_due(&writes[*index], world.now_us);
        let Some(first) = self.open.iter().position(is_due) else { return };
        let is_next = |pair: &[usize]| {
            let (before, write) = (&writes[pair[0]], &writes[pair[1]]);
            let follows = before.request_at(before.records.len() as u64) == write.request;
            is_due(&pair[1]) && (follows || self.numbers.is_none())
        };
        let others = self.open[first..].windows(2).take_while(|pair| is_next(pair)).count();
        let batches = &mut self.open[first..=first + load.random.random_range(0..=others)];
        for index in batches.iter_mut().filter(|_| self.numbers.is_none()) {
            let write = &world.history.topics[topic].writes[*index];
            // The listener repeats a batch under its id once the core has answered. The producer's own
            // retry gets a new one.
            let is_own =
                |last: &Attempt| last.to_us.is_none() || last.node != world.nodes[self.node].id;
            if write.attempts.last().is_some_and(is_own) {
                *index = world.add_batch((topic, self.partition), None, write.records.clone());
            }
        }
        world.send_batches(self.node, topic, batches, self.numbers.map(|(source, _)| source));
    }
}

fn is_due(write: &TopicWrite, now_us: u64) -> bool {
    write.attempts.last().is_none_or(|last| {
        last.to_us.map_or(last.from_us + ANSWER_TIMEOUT_US, |to_us| to_us + PAUSE_US) <= now_us
    })
}

impl Load {
    pub(super) fn draw_record(&mut self, world: &mut World, topic: Planned) -> SentRecord {
        let key = match self.random.random_range(0..20) {
            0..3 if !topic.is_compacted => None,
            3 => Some(Bytes::new()),
            _ => Some(self.draw_key()),
        };
        let value = self.draw_value(world).or(key.is_none().then(Bytes::new));
        SentRecord { key, value }
    }
}
