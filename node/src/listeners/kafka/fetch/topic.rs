//! [`Topic`]: the partitions of one topic that a fetch reads.

use starling_core::Keyspace;
use starling_event::{KeyspaceId, LogId, Partitioning};
use starling_wire::{LogFrom, LogItem, LogRequest};

use super::part::Part;
use crate::envelopes::TYPED_SUFFIX;
use crate::handle::{Subscription, Wanted};
use crate::listeners::kafka::debezium::{Changes, ENVELOPE_BYTES};
use crate::listeners::kafka::encode::{Encoded, Form, Format, Work};
use crate::listeners::kafka::messages::{Code, FetchTopic};
use crate::listeners::kafka::topic_ids::TopicId;
use crate::listeners::kafka::typed::{self, Table};
use crate::listeners::kafka::{Kafka, code_of, logs};

/// What a topic shows of its keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum View {
    Events,
    Envelopes,
    /// Envelopes with schemas, which make each record about `overhead` bytes larger.
    Typed {
        overhead: usize,
    },
}

impl View {
    /// The view of a topic that shows this keyspace.
    fn of(topic: &str, keyspace: &Keyspace) -> Self {
        match topic.strip_prefix(keyspace.settings.name.as_str()) {
            Some("") | None => Self::Events,
            Some(TYPED_SUFFIX) => Self::Typed { overhead: typed::overhead(keyspace.schema()) },
            Some(_) => Self::Envelopes,
        }
    }

    /// About how many bytes a record has in addition to its event.
    fn overhead(self) -> usize {
        match self {
            Self::Events => 0,
            Self::Envelopes => ENVELOPE_BYTES,
            Self::Typed { overhead } => overhead,
        }
    }
}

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
    view: View,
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
        let mut view = View::Events;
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
                view = View::of(&name, &found);
                is_stored = found.is_topic() && view == View::Events;
                let is_other = |id: &u64| *id != keyspace && !found.has_grown_from(KeyspaceId(*id));
                if kafka.known.ids.borrow().get(&name).is_some_and(is_other) {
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
            view,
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
        let overhead = self.view.overhead();
        match item {
            LogItem::Batches(batches) => {
                for batch in batches.iter() {
                    if let Some(part) = self.part(batch.partition) {
                        part.take(batch, overhead, room);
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

    pub(super) fn has_envelopes(&self) -> bool {
        self.view != View::Events
    }

    /// Wraps the events in Debezium envelopes, if the topic is served in that form. Those with
    /// schemas take from `room`, in bytes, and no more are made once that is used up.
    pub(super) async fn wrap(&mut self, kafka: &Kafka, room: &mut usize) {
        if !self.has_envelopes() || self.parts.iter().all(|part| part.events.is_empty()) {
            return;
        }
        // It may have another schema by now than when the fetch began to wait.
        let keyspace = kafka.handle.snapshot().keyspaces.get_id(KeyspaceId(self.keyspace)).cloned();
        let table = keyspace
            .as_ref()
            .filter(|_| self.view != View::Envelopes)
            .map(|it| Table::new(&it.settings.name, it.schema(), it.schema_version()));
        for part in self.parts.iter_mut().filter(|part| !part.events.is_empty()) {
            let partition = part.partition.cast_unsigned();
            let changes = match &keyspace {
                Some(keyspace) => Changes::read(kafka, keyspace, partition, &part.events).await,
                None => Err(Code::UnknownTopicOrPartition),
            };
            let records = changes.map(|changes| match &table {
                Some(table) => within(changes.records(Some(table)), part.bytes_max, room),
                None => changes.records(None).collect(),
            });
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

/// Makes the records of a partition until they exceed its `bytes_max` or use up the answer's `room`.
fn within(
    mut records: impl Iterator<Item = Option<Encoded>>,
    bytes_max: usize,
    room: &mut usize,
) -> Vec<Option<Encoded>> {
    let (mut made, mut size) = (Vec::new(), 0);
    while size <= bytes_max
        && size < *room
        && let Some(record) = records.next()
    {
        size += record.as_ref().map_or(0, Encoded::size);
        made.push(record);
    }
    *room = room.saturating_sub(size);
    made
}
