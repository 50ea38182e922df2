//! The readers of logs. A *sink* follows all logs of a keyspace, keeps changing replicas, and keeps the
//! last event of each key. Other readers search a whole log for values.

use starling_core::types::{Input, SubscriptionId};
use starling_storage::Action;
use starling_wire::codec::{self, Blob};
use starling_wire::{LogFrom, LogItem, LogRequest};

use super::{ERASURES, PARTITIONS, STEP_US, TABLE, TOPIC};
use crate::event::Event;
use crate::history::Sink;
use crate::world::{World, any_of};

/// How long a sink stays at a replica, and a reader takes for an item, in microseconds.
const STAY_US: u64 = 400_000;
const ITEM_US: u64 = 2_000;

/// A sink's reader of one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Follower {
    /// The index of its sink in the history.
    sink: usize,
    partition: u32,
    /// The offset that it has reached.
    next: u64,
    subscription: Option<SubscriptionId>,
    /// When it moves to another replica.
    until_us: u64,
}

impl World {
    /// Starts a sink at the beginning of each keyspace's logs.
    pub(super) fn add_sinks(&mut self) {
        for keyspace in [TABLE, TOPIC] {
            let sink = self.history.sinks.len();
            self.history.sinks.push(Sink { keyspace, from_us: self.now_us, ..Sink::default() });
            let follower =
                |partition| Follower { sink, partition, next: 0, subscription: None, until_us: 0 };
            self.erasures.followers.extend((0..PARTITIONS).map(follower));
        }
    }

    /// Moves the followers that have stayed long enough.
    pub(super) fn move_sinks(&mut self) {
        for at in 0..self.erasures.followers.len() {
            let follower = self.erasures.followers[at];
            if self.now_us < follower.until_us {
                continue;
            }
            let keyspace = self.history.sinks[follower.sink].keyspace;
            let node = any_of(&self.homes_of(keyspace, follower.partition), &mut self.random);
            let request = LogRequest {
                hidden: false,
                follow: true,
                ..self.log_from(keyspace, follower.partition, LogFrom::Offset(follower.next))
            };
            let subscription = Some(self.subscribe_briefly(node, request, STAY_US));
            let until_us = self.now_us + STAY_US;
            self.erasures.followers[at] = Follower { subscription, until_us, ..follower };
        }
    }

    /// Adds the values in a node's copy of a log to a look.
    pub(super) fn read_whole_log(
        &mut self,
        node: usize,
        keyspace: &str,
        partition: u32,
        look: usize,
    ) {
        let request = self.log_from(keyspace, partition, LogFrom::Earliest);
        let subscription = self.subscribe_briefly(node, request, STEP_US);
        self.erasures.readings.insert(subscription, look);
    }

    /// The request for all events of a log up to its end.
    fn log_from(&self, keyspace: &str, partition: u32, from: LogFrom) -> LogRequest {
        LogRequest {
            keyspace: self.history.keyspaces[keyspace].id.0,
            partitions: vec![(partition, from)].into(),
            prefix: Blob::default(),
            action: None,
            hidden: true,
            watermarks: false,
            follow: false,
        }
    }

    fn subscribe_briefly(
        &mut self,
        node: usize,
        request: LogRequest,
        stay_us: u64,
    ) -> SubscriptionId {
        let subscription = SubscriptionId(ERASURES.0 + self.next_number());
        let subscribe = Input::SubscribeLogs { subscription, request };
        self.at_life(0, node, Event::Input(Box::new(subscribe)));
        self.at_life(stay_us, node, Event::Input(Box::new(Input::Unsubscribe { subscription })));
        subscription
    }

    /// Records an item of a subscription of these clients.
    pub(crate) fn take_erasable_item(
        &mut self,
        node: usize,
        subscription: SubscriptionId,
        item: &LogItem,
    ) {
        let goes_on = match self.erasures.readings.get(&subscription).copied() {
            Some(look) => self.search_item(look, item),
            None => self.apply_to_sink(subscription, item),
        };
        if goes_on {
            let ready = Input::SubscriptionReady { subscription };
            self.at_life(ITEM_US, node, Event::Input(Box::new(ready)));
        } else {
            self.erasures.readings.remove(&subscription);
        }
    }

    /// Returns whether the reader wants more.
    fn search_item(&mut self, look: usize, item: &LogItem) -> bool {
        match item {
            LogItem::Batches(_) => {
                let mut bytes = Vec::new();
                codec::encode(item, &mut bytes);
                self.note_values(look, &bytes);
                true
            }
            LogItem::End => {
                let look = &mut self.history.erasing.looks[look];
                look.is_whole = look.only_keys.is_some();
                false
            }
            LogItem::Gap { .. } | LogItem::Refused { .. } | LogItem::Error(_) => false,
        }
    }

    /// Returns whether the sink wants more.
    fn apply_to_sink(&mut self, subscription: SubscriptionId, item: &LogItem) -> bool {
        let mut followers = self.erasures.followers.iter_mut();
        let Some(follower) = followers.find(|it| it.subscription == Some(subscription)) else {
            return false;
        };
        let LogItem::Batches(batches) = item else {
            // These logs are kept for ever, so another replica has what this one lacks.
            follower.subscription = None;
            return false;
        };
        let sink = &mut self.history.sinks[follower.sink];
        for batch in batches.iter() {
            for event in batch.events.iter().filter(|it| follower.next <= it.offset) {
                let version = &event.version;
                let value = (version.action == Action::Put).then(|| version.payload.0.clone());
                sink.last.entry(event.key.0.clone()).or_default().insert(follower.partition, value);
            }
            follower.next = follower.next.max(batch.next);
        }
        true
    }
}
