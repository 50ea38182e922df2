//! [`Topic`]: the partitions of one topic that a fetch reads.

use starling_event::{KeyspaceId, LogId, Partitioning};
use starling_wire::{LogFrom, LogItem, LogRequest};

use super::part::Part;
use crate::handle::{Subscription, Wanted};
use crate::listeners::kafka::encode::{Form, Format, Work};
use crate::listeners::kafka::messages::{Code, FetchTopic};
use crate::listeners::kafka::topic_ids::TopicId;
use crate::listeners::kafka::{Kafka, code_of, debezium, logs};

/// A topic that is being read.
pub(super) struct Topic {
    pub(super) name: String,
    /// The topic id as the request named it.
    pub(super) id: TopicId,
    pub(super) keyspace: u64,
    /// `None` if the topic cannot be read.
    partitioning: Option<Partitioning>,
    /// Whether producers' batches are read as they are stored.
    is_stored: bool,
    pub(super) form: Form,
    pub(super) parts: Vec<Part>,
    pub(super) subscription: Option<Subscription>,
}

impl Topic {
    pub(super) fn new(kafka: &Kafka, topic: &FetchTopic, mut form: Form) -> Self {
        let mut parts: Vec<Part> = topic.partitions.iter().map(Part::new).collect();
        let mut keyspace = 0;
        let mut partitioning = None;
        let mut is_stored = false;
        let name = kafka.topic_name(&topic.name, topic.id);
        let found = name.as_ref().map_err(|code| *code).and_then(|it| kafka.readable(it));
        let name = name.unwrap_or_default();
        match found {
            Err(code) => parts.iter_mut().for_each(|part| part.error = code),
            Ok(found) => {
                keyspace = found.id.0;
                if !found.settings.kind.has_key_index() {
                    form.format = Format::Original;
                }
                partitioning = Some(found.partitioning(kafka.handle.snapshot().partitions));
                is_stored = found.is_topic() && kafka.table_of(&name).is_none();
                if kafka.known.ids.borrow().get(&name).is_some_and(|before| *before != keyspace) {
                    let ahead = parts.iter_mut().filter(|part| part.from > 0);
                    ahead.for_each(|part| part.error = Code::OffsetOutOfRange);
                }
                let unknown = parts
                    .iter_mut()
                    .filter(|it| found.partitions() <= it.partition.cast_unsigned());
                unknown.for_each(|part| part.error = Code::UnknownTopicOrPartition);
            }
        }
        Self {
            name,
            id: topic.id,
            keyspace,
            partitioning,
            is_stored,
            form,
            parts,
            subscription: None,
        }
    }

    /// The partitions that can be read, with their logs.
    pub(super) fn logs(&mut self) -> impl Iterator<Item = (LogId, &mut Part)> {
        let keyspace = KeyspaceId(self.keyspace);
        let partitioning = self.partitioning;
        self.parts.iter_mut().filter(|part| part.error == Code::None).filter_map(move |part| {
            let partition = partitioning?.ring_partition(part.partition.cast_unsigned());
            Some((LogId { keyspace, partition }, part))
        })
    }

    /// Subscribes to these partitions from their next offsets. Returns `None` if there are no
    /// partitions.
    pub(super) fn subscribe<'a>(
        &self,
        kafka: &Kafka,
        parts: impl Iterator<Item = &'a Part>,
    ) -> Option<Subscription> {
        let from = |offset| {
            if self.is_stored {
                LogFrom::Stored { offset, newest_ms: u64::MAX }
            } else {
                LogFrom::Offset(offset)
            }
        };
        let starts = parts.map(|part| (part.partition.cast_unsigned(), from(part.next)));
        let request = LogRequest { hidden: false, ..logs::request(self.keyspace, starts) };
        (!request.partitions.is_empty()).then(|| kafka.session.subscribe(Wanted::Fetch(request)))
    }

    fn part(&mut self, partition: u32) -> Option<&mut Part> {
        self.parts.iter_mut().find(|part| part.partition.cast_unsigned() == partition)
    }

    pub(super) fn take(&mut self, item: &LogItem, room: &mut usize) {
        match item {
            LogItem::Batches(batches) => {
                for batch in batches.iter() {
                    if let Some(part) = self.part(batch.partition) {
                        part.take(batch, room);
                    }
                }
            }
            // Send the events before the gap first. The next fetch then gets the error.
            LogItem::Gap { partition, .. } => {
                if let Some(part) = self.part(*partition) {
                    part.is_full = !part.events.is_empty();
                    if !part.is_full {
                        part.error = Code::OffsetOutOfRange;
                    }
                }
            }
            LogItem::Refused { partition, error } => {
                if let Some(part) = self.part(*partition) {
                    part.error = code_of(error);
                }
            }
            LogItem::Error(error) => {
                self.parts.iter_mut().for_each(|part| part.error = code_of(error));
            }
            LogItem::End => {}
        }
    }

    /// Wraps the events in Debezium envelopes, if the topic is served in that form.
    pub(super) async fn wrap(&mut self, kafka: &Kafka) {
        let Some(table) = kafka.table_of(&self.name) else { return };
        let keyspace = kafka.keyspace(table).ok().filter(|it| it.id.0 == self.keyspace);
        for part in self.parts.iter_mut().filter(|part| !part.events.is_empty()) {
            let partition = part.partition.cast_unsigned();
            let records = match &keyspace {
                Some(keyspace) => debezium::encode(kafka, keyspace, partition, &part.events).await,
                None => Err(Code::UnknownTopicOrPartition),
            };
            match records {
                Ok(records) => part.replace(records),
                Err(code) => {
                    part.error = code;
                    part.events = Vec::new();
                }
            }
        }
    }

    /// The most expensive kind of work that encoding any of the events takes.
    pub(super) fn work(&self) -> Option<Work> {
        self.parts.iter().flat_map(|part| &part.events).map(|event| self.form.work(event)).max()
    }
}
