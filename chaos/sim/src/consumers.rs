//! Simulated consumers of the logs of partitions: they subscribe, change nodes, and crash.
//!
//! Invariants:
//!
//! - A consumer reads each partition from one home replica at a time, from where it left off. After
//!   a crash, that is the cursor that it last stored.
//! - Everything that it receives is in the history.
//! - Once clients and faults have stopped, it stays with a node that serves it: a subscription that
//!   is stuck shows.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rand::RngExt;
use starling_clock::Stamp;
use starling_core::groups::records::GROUPS;
use starling_core::types::{Input, SubscriptionId};
use starling_wire::{LogFrom, LogItem, LogRequest};

use super::event::Event;
use super::keyspaces::SHED;
use super::world::{NOBODY, World};
use crate::history::{Delivery, Subscriber};

/// Time between the decisions of a consumer, in microseconds.
pub(super) const TICK_US: u64 = 100_000;
/// Subscriptions to logs are numbered from here, above those to local changes.
const FIRST_SUBSCRIPTION: u64 = 1 << 48;

/// The next offset of each partition.
pub(super) type Cursor = BTreeMap<u32, u64>;

/// One process that reads logs.
#[derive(Debug, Default)]
pub(super) struct Consumer {
    /// Its index in [`History::subscribers`](crate::history::History::subscribers).
    subscriber: usize,
    /// How long it takes to process an item, in microseconds.
    item_us: u64,
    pub(super) cursor: Cursor,
    pub(super) stored: Cursor,
    streams: BTreeMap<SubscriptionId, Stream>,
}

#[derive(Debug)]
struct Stream {
    node: usize,
    life: u64,
    partitions: BTreeSet<u32>,
}

impl World {
    /// Starts a few consumers at random times within `within_us`: cuts are less frequent before
    /// that. In a quiet run, all of them want watermarks.
    pub(super) fn start_consumers(&mut self, within_us: u64, is_quiet: bool) {
        let names = self.history.keyspaces.keys().filter(|it| ![SHED, GROUPS].contains(&&it[..]));
        let names: Vec<String> = names.cloned().collect();
        for _ in 0..self.random.random_range(1..=3) {
            let keyspace = names[self.random.random_range(0..names.len())].clone();
            let count = self.history.keyspaces[&keyspace].partitioning.count();
            // Watermarks cost messages for each partition, even while nothing is written.
            let watermarks = is_quiet || self.random.random_ratio(1, 4);
            let only = self.random.random_range(0..count);
            let partitions = if watermarks { only..only + 1 } else { 0..count };
            let prefix = Bytes::from(["", "", "k1", "k2"][self.random.random_range(0..4)]);
            let cursor: Cursor = partitions.clone().map(|partition| (partition, 0)).collect();
            let hidden = self.random.random();
            let subscriber = Subscriber {
                keyspace,
                partitions,
                prefix,
                hidden,
                watermarks,
                ..Subscriber::default()
            };
            self.history.subscribers.push(subscriber);
            let index = self.add_consumer();
            let consumer = &mut self.consumers[index];
            (consumer.stored, consumer.cursor) = (cursor.clone(), cursor);
            let after_us = self.random.random_range(0..=within_us);
            self.at(after_us, NOBODY, Event::ConsumerActs(index));
        }
    }

    /// Adds a process to the last subscriber of the history, and returns its index.
    pub(super) fn add_consumer(&mut self) -> usize {
        let subscriber = self.history.subscribers.len() - 1;
        let item_us = 100 << self.random.random_range(0..10);
        self.consumers.push(Consumer { subscriber, item_us, ..Consumer::default() });
        self.consumers.len() - 1
    }

    pub(super) fn consumer_acts(&mut self, index: usize) {
        let consumer = &mut self.consumers[index];
        match self.random.random_range(0..100) {
            _ if self.clients.stopped && self.active.is_empty() => {}
            0..2 => consumer.stored.clone_from(&consumer.cursor),
            2..4 => {
                consumer.cursor.clone_from(&consumer.stored);
                self.unsubscribe(index);
            }
            4..8 => self.unsubscribe(index),
            _ => {}
        }
        self.resubscribe(index);
        self.at(TICK_US, NOBODY, Event::ConsumerActs(index));
    }

    /// Closes all streams of a consumer.
    pub(super) fn unsubscribe(&mut self, index: usize) {
        for (subscription, stream) in std::mem::take(&mut self.consumers[index].streams) {
            let input = Box::new(Input::Unsubscribe { subscription });
            self.at_life(0, stream.node, Event::Input(input));
        }
    }

    /// Asks random home replicas for the partitions that a consumer has no stream of.
    pub(super) fn resubscribe(&mut self, index: usize) {
        let consumer = &mut self.consumers[index];
        consumer.streams.retain(|_, stream| {
            let node = &self.nodes[stream.node];
            node.running.is_some() && node.life == stream.life
        });
        let consumer = &self.consumers[index];
        let subscriber = &self.history.subscribers[consumer.subscriber];
        if self.unnoted.contains(&subscriber.keyspace) {
            return;
        }
        let keyspace = &self.history.keyspaces[&subscriber.keyspace];
        let mut requests = BTreeMap::new();
        for (&partition, &offset) in &consumer.cursor {
            if consumer.streams.values().any(|stream| stream.partitions.contains(&partition)) {
                continue;
            }
            let in_ring = keyspace.partitioning.ring_partition(partition);
            let homes = self.history.homes(&subscriber.keyspace, in_ring);
            let home = homes[self.random.random_range(0..homes.len())];
            let request = requests.entry(self.index_of(home)).or_insert_with(|| LogRequest {
                keyspace: keyspace.id.0,
                partitions: Vec::new().into(),
                prefix: subscriber.prefix.clone().into(),
                action: None,
                hidden: subscriber.hidden,
                watermarks: subscriber.watermarks,
                follow: true,
            });
            request.partitions.0.push((partition, LogFrom::Offset(offset)));
        }
        requests.retain(|node, _| self.nodes[*node].running.is_some());
        for (node, request) in requests {
            let subscription = SubscriptionId(FIRST_SUBSCRIPTION + self.next_number());
            let partitions = request.partitions.iter().map(|(partition, _)| *partition).collect();
            let stream = Stream { node, life: self.nodes[node].life, partitions };
            self.consumers[index].streams.insert(subscription, stream);
            let input = Box::new(Input::SubscribeLogs { subscription, request });
            self.at_life(0, node, Event::Input(input));
        }
    }

    /// Hands an item to its consumer, unless that has left.
    pub(super) fn deliver(&mut self, subscription: SubscriptionId, item: &LogItem) {
        let mut consumers = self.consumers.iter_mut();
        let Some(consumer) = consumers.find(|it| it.streams.contains_key(&subscription)) else {
            return;
        };
        let stream = consumer.streams.get_mut(&subscription).expect("it was just found");
        let (at_us, node) = (self.now_us, self.nodes[stream.node].id);
        let mut record = |partition, next, events, watermark| {
            let from = consumer.cursor.insert(partition, next).expect("it was subscribed to");
            if from < next {
                self.consumed_at_us = at_us;
            }
            let delivery =
                Delivery { at_us, node, partition, offsets: from..next, events, watermark };
            self.history.subscribers[consumer.subscriber].deliveries.push(delivery);
        };
        match item {
            LogItem::Batches(batches) => {
                for batch in &batches.0 {
                    let events = batch.events.iter();
                    let events = events.map(|it| (it.offset, it.version.stamp.0, it.marks.0));
                    record(batch.partition, batch.next, Some(events.collect()), batch.up_to.0);
                }
            }
            LogItem::Gap { partition, to, .. } => record(*partition, *to, None, Stamp::ZERO),
            LogItem::Refused { partition, .. } => _ = stream.partitions.remove(partition),
            LogItem::End | LogItem::Error(_) => {
                consumer.streams.remove(&subscription);
                return;
            }
        }
        let (after_us, node) = (consumer.item_us, stream.node);
        let ready = Box::new(Input::SubscriptionReady { subscription });
        self.at_life(after_us, node, Event::Input(ready));
    }
}
