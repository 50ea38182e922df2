//! Simulated consumers of the logs of partitions: they subscribe, change nodes, and crash.
//!
//! The client library's [`Plan`] decides where they read. This file stands in for its streams.
//!
//! Invariants:
//!
//! - A consumer reads on from where it left off. After a crash, that is the cursor that it last
//!   stored.
//! - Everything that its plan hands out is in the history, and so is every batch that the plan
//!   rejects.
//! - If the ring changes, a consumer asks a node for the tables when a stream is lost or refused.
//! - The plan makes up for a node that lags or reports a false gap. So that such nodes show, some
//!   consumers are careless, and none compares replicas once clients and faults have stopped.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::RngExt;
use starling_client_core::Health;
use starling_client_core::plan::{Action, News, Nodes, Plan, StreamId};
use starling_clock::{NodeId, Stamp};
use starling_core::types::{ConnectionId, Input, SubscriptionId};
use starling_wire::{ErrorCode, LogBatch, LogFrom, LogItem, LogRequest, Request, Response};

use super::event::Event;
use super::keyspaces::SHED;
use super::world::{NOBODY, World, instant};
use crate::history::{Delivery, Subscriber};

/// The connection over which all consumers ask for the tables.
pub(super) const TABLES: ConnectionId = ConnectionId(1 << 55);
/// Time between the decisions of a consumer, in microseconds.
pub(super) const TICK_US: u64 = 100_000;
/// Subscriptions to logs are numbered from here, above those to local changes.
const FIRST_SUBSCRIPTION: u64 = 1 << 48;
/// How long a node may take to say where its logs end, in microseconds.
const LOOK_US: u64 = 1_000_000;

/// The next offset of each partition.
pub(super) type Cursor = BTreeMap<u32, u64>;

/// One process that reads logs.
#[derive(Debug, Default)]
pub(super) struct Consumer {
    /// Its index in [`History::subscribers`](crate::history::History::subscribers).
    subscriber: usize,
    /// How long it takes to process an item, in microseconds.
    item_us: u64,
    /// It knows of no healthy node, so its plan believes every gap and compares no replicas.
    is_careless: bool,
    pub(super) cursor: Cursor,
    pub(super) stored: Cursor,
    reading: Option<Reading>,
    streams: BTreeMap<SubscriptionId, Stream>,
}

impl Consumer {
    fn reading(&mut self) -> &mut Reading {
        self.reading.as_mut().expect("it has subscribed")
    }
}

/// A subscription of a consumer.
#[derive(Debug)]
struct Reading {
    plan: Plan,
    /// The home replicas of each partition.
    homes: Vec<Vec<NodeId>>,
    /// The epoch that they are of, and whether they may have changed since.
    epoch: u64,
    is_stale: bool,
    /// Nodes that it takes for dead, so that all others get read too.
    shunned: Vec<NodeId>,
    turn: usize,
    /// The node that last reported a gap, and when, by partition and end of the gap.
    gaps: BTreeMap<(u32, u64), (NodeId, u64)>,
}

#[derive(Debug)]
struct Stream {
    id: StreamId,
    node: usize,
    life: u64,
    opened_us: u64,
    /// For [`Action::Look`]: the ends that have arrived.
    ends: Option<Vec<(u32, u64)>>,
}

impl World {
    /// Starts a few consumers at random times within `within_us`: cuts are less frequent before
    /// that. In a quiet run, all of them want watermarks.
    pub(super) fn start_consumers(&mut self, within_us: u64, is_quiet: bool) {
        let known = self
            .history
            .keyspaces
            .iter()
            .filter(|(name, it)| *name != SHED && !it.has_other_writers);
        let names: Vec<String> = known.map(|(name, _)| name.clone()).collect();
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
            // Comparing replicas repairs logs in passing, which hides bugs.
            consumer.is_careless |= is_quiet;
            let after_us = self.random.random_range(0..=within_us);
            self.at(after_us, NOBODY, Event::ConsumerActs(index));
        }
    }

    /// Adds a process to the last subscriber of the history, and returns its index.
    pub(super) fn add_consumer(&mut self) -> usize {
        let subscriber = self.history.subscribers.len() - 1;
        let item_us = 100 << self.random.random_range(0..10);
        let is_careless = self.random.random_ratio(1, 3);
        self.consumers.push(Consumer { subscriber, item_us, is_careless, ..Consumer::default() });
        self.consumers.len() - 1
    }

    pub(super) fn consumer_acts(&mut self, index: usize) {
        let is_calm = self.is_calm();
        let consumer = &mut self.consumers[index];
        match self.random.random_range(0..100) {
            _ if is_calm => {}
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

    fn is_calm(&self) -> bool {
        self.clients.stopped && self.active.is_empty()
    }

    /// Ends the subscription of a consumer.
    pub(super) fn unsubscribe(&mut self, index: usize) {
        self.consumers[index].reading = None;
        self.close_streams(index, |_| true);
    }

    fn close_streams(&mut self, index: usize, is_closed: impl Fn(&Stream) -> bool) -> Vec<Stream> {
        let closed = self.consumers[index].streams.extract_if(.., |_, stream| is_closed(stream));
        let (subscriptions, streams): (Vec<_>, Vec<_>) = closed.unzip();
        for (subscription, stream) in subscriptions.into_iter().zip(&streams) {
            let input = Box::new(Input::Unsubscribe { subscription });
            self.at_life(0, stream.node, Event::Input(input));
        }
        streams
    }

    /// Subscribes a consumer at its cursor if necessary, and tells its plan of lost streams and of
    /// the time.
    pub(super) fn resubscribe(&mut self, index: usize) {
        let consumer = &self.consumers[index];
        let keyspace = &self.history.subscribers[consumer.subscriber].keyspace;
        if consumer.cursor.is_empty() || self.unnoted.contains(keyspace) {
            return;
        }
        if consumer.reading.is_none() {
            self.consumers[index].reading = Some(self.new_reading(index));
        }
        let lives: Vec<_> =
            self.nodes.iter().map(|it| it.running.as_ref().map(|_| it.life)).collect();
        let now_us = self.now_us;
        let is_over = |stream: &Stream| {
            lives[stream.node] != Some(stream.life)
                || stream.ends.is_some() && stream.opened_us + LOOK_US < now_us
        };
        for stream in self.close_streams(index, is_over) {
            self.lose_stream(index, &stream);
        }
        let is_stale = std::mem::take(&mut self.consumers[index].reading().is_stale);
        if is_stale && self.ring_operator.is_planned {
            self.ask_ring(None, (TABLES, index as u64), Request::Topology { tables: true });
        }
        self.proceed(index);
    }

    /// Hands the tables of a node to a consumer, unless that has later ones.
    pub(super) fn answer_consumer(&mut self, node: usize, index: u64, response: &Response) {
        let consumer = &mut self.consumers[usize::try_from(index).expect("it is an index")];
        let name = &self.history.subscribers[consumer.subscriber].keyspace;
        let (Response::Topology(topology), Some(reading), Some(running)) =
            (response, &mut consumer.reading, &self.nodes[node].running)
        else {
            return;
        };
        let Some(keyspace) = running.core.keyspaces().get(name) else { return };
        let mut tables = topology.tables.iter();
        let table = tables.find(|table| table.replication == keyspace.settings.replication);
        let Some(table) = table.filter(|_| reading.epoch <= topology.epoch) else { return };
        let member = |place: &[u8]| {
            topology.members[usize::from(u16::from_le_bytes([place[0], place[1]]))].node.0
        };
        let all: Vec<NodeId> = table.homes.chunks(2).map(member).collect();
        let lists: Vec<&[NodeId]> = all.chunks(all.len() / topology.partitions as usize).collect();
        let partitioning = self.history.keyspaces[name].partitioning;
        let homes = |it| lists[partitioning.ring_partition(it) as usize].to_vec();
        reading.homes = (0..partitioning.count()).map(homes).collect();
        reading.epoch = topology.epoch;
    }

    fn new_reading(&mut self, index: usize) -> Reading {
        let consumer = &self.consumers[index];
        let name = &self.history.subscribers[consumer.subscriber].keyspace;
        let partitioning = self.history.keyspaces[name].partitioning;
        let homes = |it| self.history.homes(name, partitioning.ring_partition(it)).to_vec();
        let from = consumer.cursor.iter().map(|(&it, &offset)| (it, LogFrom::Offset(offset)));
        let nodes = self.history.nodes.iter().copied();
        Reading {
            plan: Plan::new(instant(self.now_us), &from.collect::<Vec<_>>()),
            homes: (0..partitioning.count()).map(homes).collect(),
            epoch: self.epoch(),
            is_stale: false,
            shunned: nodes.filter(|_| self.random.random_ratio(1, 4)).collect(),
            turn: self.random.random_range(0..self.nodes.len()),
            gaps: BTreeMap::new(),
        }
    }

    fn lose_stream(&mut self, index: usize, stream: &Stream) {
        let (now, Reading { plan, is_stale, .. }) =
            (instant(self.now_us), self.consumers[index].reading());
        *is_stale |= stream.ends.is_none();
        match stream.ends {
            Some(_) => plan.handle_ends(now, stream.id, self.nodes[stream.node].id, &[]),
            None => plan.handle_lost(now, stream.id, "the node is down".to_owned()),
        }
    }

    /// Lets the plan decide, and carries that out.
    fn proceed(&mut self, index: usize) {
        let consumer = &mut self.consumers[index];
        let healthy = if consumer.is_careless { Health::Doubtful } else { Health::Good };
        let Reading { plan, homes, shunned, turn, .. } = consumer.reading();
        let health = |node| if shunned.contains(&node) { Health::Bad } else { healthy };
        plan.proceed(instant(self.now_us), &Nodes { homes, health: &health, turn: *turn });
        self.record_news(index, None);
        while let Some(action) = self.consumers[index].reading().plan.poll_action() {
            self.carry_out_plan(index, action);
        }
    }

    fn carry_out_plan(&mut self, index: usize, action: Action) {
        let subscriber = &self.history.subscribers[self.consumers[index].subscriber];
        let mut request = LogRequest {
            keyspace: self.history.keyspaces[&subscriber.keyspace].id.0,
            partitions: Vec::new().into(),
            prefix: subscriber.prefix.clone().into(),
            action: None,
            hidden: subscriber.hidden,
            watermarks: subscriber.watermarks,
            follow: true,
        };
        let (id, node, ends) = match action {
            Action::Read { stream, node, partitions, .. } => {
                let plan = &self.consumers[index].reading().plan;
                let checked = |(partition, from)| (partition, plan.checked(partition, from));
                request.partitions = partitions.into_iter().map(checked).collect();
                (stream, node, None)
            }
            Action::Look { stream, node, partitions } => {
                request.partitions = partitions.iter().map(|&it| (it, LogFrom::Latest)).collect();
                (request.watermarks, request.follow) = (false, false);
                (stream, node, Some(Vec::new()))
            }
            Action::Close { stream } => {
                self.close_streams(index, |it| it.id == stream && it.ends.is_none());
                return;
            }
        };
        let node = self.index_of(node);
        let stream = Stream { id, node, life: self.nodes[node].life, opened_us: self.now_us, ends };
        if self.nodes[node].running.is_none() || stream.ends.is_some() && self.is_calm() {
            return self.lose_stream(index, &stream);
        }
        let subscription = SubscriptionId(FIRST_SUBSCRIPTION + self.next_number());
        self.consumers[index].streams.insert(subscription, stream);
        let input = Box::new(Input::SubscribeLogs { subscription, request });
        self.at_life(0, node, Event::Input(input));
    }

    /// Hands an item to its consumer, unless that has left.
    pub(super) fn deliver(&mut self, subscription: SubscriptionId, item: &LogItem) {
        let has_stream = |consumer: &Consumer| consumer.streams.contains_key(&subscription);
        let Some(index) = self.consumers.iter().position(has_stream) else { return };
        let stream = &self.consumers[index].streams[&subscription];
        let (id, node) = (stream.id, stream.node);
        if stream.ends.is_some() {
            self.take_ends(index, subscription, item);
        } else {
            self.take_item(index, id, self.nodes[node].id, item);
        }
        if has_stream(&self.consumers[index]) {
            let ready = Box::new(Input::SubscriptionReady { subscription });
            self.at_life(self.consumers[index].item_us, node, Event::Input(ready));
        }
    }

    fn take_ends(&mut self, index: usize, subscription: SubscriptionId, item: &LogItem) {
        let consumer = &mut self.consumers[index];
        let stream = consumer.streams.get_mut(&subscription).expect("it was just found");
        let (id, node) = (stream.id, self.nodes[stream.node].id);
        let ends = stream.ends.as_mut().expect("it is a look");
        let ends = match item {
            LogItem::Batches(all) => {
                return ends.extend(all.iter().map(|it| (it.partition, it.end)));
            }
            LogItem::Gap { .. } | LogItem::Refused { .. } => return,
            LogItem::End => std::mem::take(ends),
            LogItem::Error(_) => Vec::new(),
        };
        consumer.streams.remove(&subscription);
        consumer.reading().plan.handle_ends(instant(self.now_us), id, node, &ends);
    }

    fn take_item(&mut self, index: usize, stream: StreamId, node: NodeId, item: &LogItem) {
        let reading = self.consumers[index].reading();
        if let LogItem::Gap { partition, to, .. } = item {
            reading.gaps.insert((*partition, *to), (node, self.now_us));
        }
        if let LogItem::Refused { error, .. } | LogItem::Error(error) = item {
            reading.is_stale |= error.code == ErrorCode::NotHome;
        }
        if reading.plan.handle_item(instant(self.now_us), stream, item.clone()).is_err() {
            // The program subscribes again.
            return self.unsubscribe(index);
        }
        let taken = self.record_news(index, Some(node));
        let LogItem::Batches(batches) = item else { return self.proceed(index) };
        while let Some(action) = self.consumers[index].reading().plan.poll_action() {
            // Batches close their stream only if their offsets are out of order.
            if action == (Action::Close { stream }) {
                for batch in batches.iter().filter(|it| !taken.contains(&it.partition)) {
                    self.record_batch(index, node, batch);
                }
            }
            self.carry_out_plan(index, action);
        }
    }

    /// Records what the plan hands out, and returns the partitions of the batches, which are from
    /// `sender`.
    fn record_news(&mut self, index: usize, sender: Option<NodeId>) -> Vec<u32> {
        let mut partitions = Vec::new();
        while let Some(news) = self.consumers[index].reading().plan.poll_news() {
            match news {
                News::Batch(batch) => {
                    self.record_batch(index, sender.expect("batches are in items"), &batch);
                    partitions.push(batch.partition);
                }
                News::Gap { partition, to, .. } => {
                    let consumer = &mut self.consumers[index];
                    let (node, at_us) = consumer.reading().gaps[&(partition, to)];
                    let (offsets, watermark) = (consumer.cursor[&partition]..to, Stamp::ZERO);
                    let gap = Delivery { at_us, node, partition, offsets, events: None, watermark };
                    self.record_delivery(index, gap);
                }
            }
        }
        partitions
    }

    fn record_batch(&mut self, index: usize, node: NodeId, batch: &LogBatch) {
        let events = batch.events.iter().map(|it| (it.offset, it.version.stamp.0, it.marks.0));
        let delivery = Delivery {
            at_us: self.now_us,
            node,
            partition: batch.partition,
            offsets: self.consumers[index].cursor[&batch.partition]..batch.next,
            events: Some(events.collect()),
            watermark: batch.up_to.0,
        };
        self.record_delivery(index, delivery);
    }

    fn record_delivery(&mut self, index: usize, delivery: Delivery) {
        let consumer = &mut self.consumers[index];
        consumer.cursor.insert(delivery.partition, delivery.offsets.end);
        if !delivery.offsets.is_empty() {
            self.consumed_at_us = self.now_us;
        }
        self.history.subscribers[consumer.subscriber].deliveries.push(delivery);
    }
}
