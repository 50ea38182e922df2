//! Subscriptions to the log of one partition of a topic, and what they bring.

use starling_core::types::{Input, SubscriptionId};
use starling_storage::Event as Stored;
use starling_wire::codec::Blob;
use starling_wire::{LogBatch, LogEvent, LogFrom, LogItem, LogRequest, Version};

use super::TOPICS;
use crate::event::Event;
use crate::history::{Ending, LogEntry, Seen, Stretch};
use crate::world::World;

/// How long a consumer takes for an item, in microseconds.
const ITEM_US: u64 = 2_000;

/// An open subscription.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stream {
    pub(super) topic: &'static str,
    pub(super) partition: u32,
    pub(super) node: usize,
    /// It gets batches as they are stored.
    pub(super) is_stored: bool,
    /// It waits at the end of the log.
    pub(super) follows: bool,
    /// The node has ended it early.
    pub(super) has_failed: bool,
    /// The offset that it has reached.
    pub(super) next: u64,
    pub(super) from_us: u64,
}

impl World {
    pub(super) fn open_stream(&mut self, stream: Stream) -> SubscriptionId {
        let Stream { topic, partition, node, is_stored, follows, next: offset, .. } = stream;
        let from = if is_stored {
            LogFrom::Stored { offset, newest_ms: u64::MAX }
        } else {
            LogFrom::Offset(offset)
        };
        let request = LogRequest {
            keyspace: self.history.keyspaces[topic].id.0,
            partitions: vec![(partition, from)].into(),
            prefix: Blob::default(),
            action: None,
            hidden: true,
            watermarks: false,
            follow: follows,
        };
        let subscription = SubscriptionId(TOPICS.0 + self.next_number());
        self.topics.streams.insert(subscription, stream);
        self.at_life(
            0,
            node,
            Event::Input(Box::new(Input::SubscribeLogs { subscription, request })),
        );
        subscription
    }

    pub(super) fn close_stream(&mut self, subscription: SubscriptionId) -> Stream {
        let stream = self.topics.streams.remove(&subscription).expect("it is open");
        self.at_life(0, stream.node, Event::Input(Box::new(Input::Unsubscribe { subscription })));
        stream
    }

    pub(crate) fn abandon_streams(&mut self) {
        while let Some(&subscription) = self.topics.streams.keys().next() {
            self.close_stream(subscription);
        }
    }

    /// Records an item; `false` if it is of another consumer's subscription.
    pub(crate) fn take_topic_item(&mut self, subscription: SubscriptionId, item: &LogItem) -> bool {
        let Some(mut stream) = self.topics.streams.get(&subscription).copied() else {
            return subscription.0 >> 56 == TOPICS.0 >> 56;
        };
        let (node, during_us) = (self.nodes[stream.node].id, stream.from_us..self.now_us);
        let Stream { topic, partition, .. } = stream;
        let stretch = |offsets, entries| Stretch {
            node,
            during_us: during_us.clone(),
            partition,
            offsets,
            entries,
        };
        match item {
            LogItem::Batches(batches) => {
                for batch in batches.iter() {
                    let entries = self.entries(&stream, batch);
                    if stream.next < batch.next || !entries.is_empty() {
                        self.topic(topic).stretches.push(stretch(stream.next..batch.next, entries));
                    }
                    stream.next = stream.next.max(batch.next);
                }
            }
            LogItem::Gap { to, .. } => {
                self.topic(topic).gaps.push(stretch(stream.next..*to, Vec::new()));
                stream.next = *to;
            }
            LogItem::End => {
                if !stream.has_failed {
                    self.note_ending(&stream);
                }
            }
            LogItem::Refused { .. } | LogItem::Error(_) => stream.has_failed = true,
        }
        self.topics.streams.insert(subscription, stream);
        self.at_life(
            ITEM_US,
            stream.node,
            Event::Input(Box::new(Input::SubscriptionReady { subscription })),
        );
        true
    }

    pub(super) fn note_ending(&mut self, stream: &Stream) {
        let Stream { topic, partition, node, next, from_us, .. } = *stream;
        let node = self.nodes[node].id;
        self.topic(topic).endings.push(Ending { node, from_us, partition, next });
    }

    fn entries(&self, stream: &Stream, batch: &LogBatch) -> Vec<LogEntry> {
        let facts = &self.history.keyspaces[stream.topic];
        let (keyspace, partition) = (facts.id, facts.partitioning.ring_partition(stream.partition));
        let entries = |LogEvent { offset, key: Blob(key), version, marks }| {
            let Version { stamp, request, action, attributes, payload: Blob(payload) } = version;
            let (stamp, attributes, marks) = (stamp.0, attributes.0, marks.0);
            if !stream.is_stored {
                return vec![LogEntry {
                    offset,
                    marks,
                    key,
                    seen: Seen { stamp, request, action, payload },
                }];
            }
            let event = Stored {
                partition,
                keyspace,
                key,
                stamp,
                request,
                repeated: false,
                action,
                attributes,
                payload,
            };
            let mut entries = LogEntry::of_stored(offset, marks, &event);
            // A batch may begin before the offset that was asked for.
            entries.retain(|entry| stream.next <= entry.offset);
            entries
        };
        batch.events.iter().cloned().flat_map(entries).collect()
    }
}
