//! Reading the logs of partitions.
//!
//! Invariants:
//!
//! - An answer has every event from the requested offset on that is not hidden, up to a limit.
//! - A consumer that is ahead of this replica waits. It is told that its offset is out of range
//!   only if the log has lost the offset, or never had it: many would then start from the end.
//! - A consumer is told that it is at the end only once this replica is known to have caught up.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use starling_event::{Annotation, Marks};
use starling_wire::codec::Blob;
use starling_wire::{LogBatch, LogEvent, LogFrom, LogItem, LogRequest};

use super::encode::{Encoded, Form, Work, record_size};
use super::memory::Share;
use super::messages::{
    Code, FetchPartition, FetchRequest, FetchResponse, FetchTopic, FetchedPartition, FetchedTopic,
};
use super::topic_ids::TopicId;
use super::{Kafka, code_of, debezium, offsets};
use crate::handle::{Item, Session, Subscription, Wanted};

/// Most bytes of records in an answer; a single record may be larger.
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// Answers up to about this size do not count as large, in bytes.
const SMALL_ANSWER_MAX: usize = 64 << 10;
/// Longest time that a client may wait for new events, in milliseconds.
const WAIT_MS_MAX: u64 = 30_000;
/// How long the disk may take.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The first version whose clients know zstd.
const TAKES_ZSTD: i16 = 10;

/// What a connection has read.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// The ids of the keyspaces, by topic. The offset of a consumer counts only for the keyspace
    /// that it has read.
    ids: RefCell<BTreeMap<String, u64>>,
    /// Keyspace and partition of the logs whose ends the other replicas have confirmed once.
    confirmed: RefCell<BTreeSet<(u64, i32)>>,
}

/// A partition that is being read.
#[derive(Debug, Default)]
struct Part {
    partition: i32,
    from: u64,
    bytes_max: usize,
    /// What is not hidden.
    events: Vec<LogEvent>,
    /// About how many bytes they take up in the answer.
    size: usize,
    /// The next offset to read.
    next: u64,
    /// One past the last event that is not hidden.
    visible: u64,
    /// The end of the log; `None` until something was read.
    end: Option<u64>,
    /// Nothing more is taken.
    is_full: bool,
    error: Code,
    /// Where the log begins, if records were deleted.
    start: Option<u64>,
    /// Other keys and values for the events.
    replaced: Vec<Encoded>,
    /// The events as batches.
    records: Vec<u8>,
}

impl Part {
    fn new(request: &FetchPartition) -> Self {
        let from = u64::try_from(request.offset);
        let error = if from.is_ok() { Code::None } else { Code::OffsetOutOfRange };
        let from = from.unwrap_or_default();
        let bytes_max = usize::try_from(request.bytes_max).unwrap_or_default();
        let partition = request.partition;
        Self { partition, from, bytes_max, next: from, visible: from, error, ..Self::default() }
    }

    /// Whether there is nothing to wait for but new events.
    fn is_read(&self) -> bool {
        self.error != Code::None || self.is_full || self.end.is_some_and(|end| end <= self.next)
    }

    /// `room`: about how many more bytes fit into the answer.
    fn take(&mut self, batch: &LogBatch, room: &mut usize) {
        self.end = Some(batch.end);
        for event in batch.events.iter() {
            if self.is_full || *room == 0 {
                return;
            }
            self.next = event.offset + u64::from(Annotation::span(&event.version.attributes));
            if !event.marks.0.has(Marks::HIDDEN) {
                self.visible = self.next;
                let size = record_size(event);
                self.size += size;
                *room = room.saturating_sub(size);
                self.events.push(event.clone());
                self.is_full = self.bytes_max <= self.size;
            }
        }
        if !self.is_full {
            self.next = batch.next;
        }
    }

    /// Leaves the events after the first `count` to the next request.
    fn keep(&mut self, count: usize) {
        if let Some(next) = self.events.get(count) {
            // A batch may begin before the offset that was asked for.
            self.next = next.offset.max(self.from);
            self.visible = self.next;
            self.events.truncate(count);
        }
    }

    /// Turns events into records, as many as there is `room` for in the answer.
    fn encode(&mut self, form: Form, room: &mut usize) {
        let size_max = self.bytes_max.max(1).min(*room);
        match form.encode(&self.events, std::mem::take(&mut self.replaced), size_max) {
            Ok(batches) => {
                self.keep(batches.events);
                *room = room.saturating_sub(batches.bytes.len());
                self.records = batches.bytes;
            }
            Err(_) => self.error = Code::StorageError,
        }
    }

    fn finish(self) -> FetchedPartition {
        let end = match self.end.filter(|end| self.next < *end) {
            Some(end) => end,
            // It was not read yet: there may be more.
            None if self.end.is_none() => self.from + 1,
            // Nothing visible follows: a consumer has reached the end.
            None => self.visible,
        };
        let end = if self.error == Code::None { end.cast_signed() } else { -1 };
        FetchedPartition {
            partition: self.partition,
            error: self.error,
            high_watermark: end,
            last_stable_offset: end,
            log_start: self.start.map_or(-1, u64::cast_signed),
            aborted: Vec::new(),
            preferred_replica: -1,
            records: Some(self.records.into()),
        }
    }
}

/// A topic that is being read.
struct Topic {
    name: String,
    /// As it was asked for.
    id: TopicId,
    keyspace: u64,
    form: Form,
    parts: Vec<Part>,
    subscription: Option<Subscription>,
}

impl Topic {
    fn new(
        kafka: &Kafka,
        client: &Session,
        known: &Known,
        topic: &FetchTopic,
        mut form: Form,
    ) -> Self {
        let mut parts: Vec<Part> = topic.partitions.iter().map(Part::new).collect();
        let (mut keyspace, mut subscription) = (0, None);
        let name = kafka.topic_name(&topic.name, topic.id);
        let found =
            name.as_ref().map_err(|code| *code).and_then(|it| kafka.readable(client.who(), it));
        let name = name.unwrap_or_default();
        match found {
            Err(code) => parts.iter_mut().for_each(|part| part.error = code),
            Ok(found) => {
                keyspace = found.id.0;
                form.adds_headers &= found.layout.has_key_index();
                let is_stored = found.layout.topic.is_some() && kafka.table_of(&name).is_none();
                if known.ids.borrow().get(&name).is_some_and(|before| *before != keyspace) {
                    let ahead = parts.iter_mut().filter(|part| 0 < part.from);
                    ahead.for_each(|part| part.error = Code::OffsetOutOfRange);
                }
                let mut partitions = Vec::new();
                for part in parts.iter_mut().filter(|part| part.error == Code::None) {
                    let partition = part.partition.cast_unsigned();
                    part.start = found.starts.get(&partition).copied();
                    if found.partitions() <= partition {
                        part.error = Code::UnknownTopicOrPartition;
                    } else if is_stored {
                        let from = LogFrom::Stored { offset: part.from, newest_ms: u64::MAX };
                        partitions.push((partition, from));
                    } else {
                        partitions.push((partition, LogFrom::Offset(part.from)));
                    }
                }
                let request = LogRequest {
                    keyspace,
                    partitions: partitions.into(),
                    prefix: Blob::default(),
                    action: None,
                    hidden: true,
                    watermarks: false,
                    follow: true,
                };
                let is_needed = !request.partitions.is_empty();
                subscription = is_needed.then(|| client.subscribe(Wanted::Fetch(request)));
            }
        }
        Self { name, id: topic.id, keyspace, form, parts, subscription }
    }

    fn part(&mut self, partition: u32) -> Option<&mut Part> {
        self.parts.iter_mut().find(|part| part.partition.cast_unsigned() == partition)
    }

    fn take(&mut self, item: &LogItem, mut room: usize) {
        match item {
            LogItem::Batches(batches) => {
                for batch in batches.iter() {
                    if let Some(part) = self.part(batch.partition) {
                        part.take(batch, &mut room);
                    }
                }
            }
            // What was read before the gap is sent first.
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
}

impl Topic {
    /// Puts the events into envelopes, if the topic has those.
    async fn wrap(&mut self, kafka: &Kafka, client: &Session) {
        let Some(table) = kafka.table_of(&self.name) else { return };
        let cluster = kafka.handle.snapshot().cluster.clone();
        for part in &mut self.parts {
            let partition = part.partition.cast_unsigned();
            let origin = debezium::Origin { cluster: &cluster, keyspace: table, partition };
            match debezium::encode(client, origin, &part.events).await {
                Ok(encoded) => {
                    part.keep(encoded.len());
                    part.replaced = encoded;
                }
                Err(code) => (part.error, part.events) = (code, Vec::new()),
            }
        }
    }

    /// The most that it takes to encode one of its events.
    fn work(&self) -> Option<Work> {
        self.parts.iter().flat_map(|part| &part.events).map(|event| self.form.work(event)).max()
    }
}

/// The answer with what was read: about `bytes_max` of it.
async fn answer(
    kafka: &Kafka,
    client: &Session,
    mut topics: Vec<Topic>,
    bytes_max: usize,
    mut place: Option<Share>,
) -> (FetchResponse, Option<Share>) {
    let work = topics.iter().filter_map(Topic::work).max();
    // Earlier versions may be much larger than the events that have replaced them.
    let has_envelopes = |it: &Topic| kafka.table_of(&it.name).is_some() && it.work().is_some();
    if place.is_none() && (work == Some(Work::Decompress) || topics.iter().any(has_envelopes)) {
        place = Some(kafka.memory.fetches.take(1).await);
    }
    for topic in &mut topics {
        topic.wrap(kafka, client).await;
    }
    let size: usize = topics.iter().flat_map(|topic| &topic.parts).map(|part| part.size).sum();
    let topics: Vec<_> = topics.into_iter().map(|it| (it.name, it.id, it.form, it.parts)).collect();
    let encode = move || {
        let mut room = bytes_max.max(1);
        let finish = |(name, id, form, mut parts): (String, TopicId, Form, Vec<Part>)| {
            for part in &mut parts {
                part.encode(form, &mut room);
            }
            FetchedTopic { name, id, partitions: parts.into_iter().map(Part::finish).collect() }
        };
        let topics: Vec<_> = topics.into_iter().map(finish).collect();
        (topics, bytes_max.saturating_sub(room))
    };
    let (topics, size) = match work {
        Some(Work::Decompress) => {
            let _turn = kafka.memory.decoders.take(1).await;
            tokio::task::spawn_blocking(encode).await.unwrap_or_default()
        }
        Some(Work::Rewrite) if SMALL_ANSWER_MAX < size => {
            tokio::task::spawn_blocking(encode).await.unwrap_or_default()
        }
        _ => encode(),
    };
    let is_small = size < bytes_max.min(SMALL_ANSWER_MAX);
    (FetchResponse { topics, ..FetchResponse::default() }, place.filter(|_| !is_small))
}

/// The next item of any topic; `None` if there are no more.
async fn next_item(topics: &mut [Topic]) -> Option<(usize, Item)> {
    std::future::poll_fn(|context| {
        let mut is_open = false;
        for (index, topic) in topics.iter_mut().enumerate() {
            let Some(subscription) = &mut topic.subscription else { continue };
            match subscription.poll_next(context) {
                Poll::Ready(Some(item)) => return Poll::Ready(Some((index, item))),
                Poll::Ready(None) => topic.subscription = None,
                Poll::Pending => is_open = true,
            }
        }
        if is_open { Poll::Pending } else { Poll::Ready(None) }
    })
    .await
}

/// Reads partitions from an offset on each. Waits if there is nothing new. A large answer has a
/// place until it is sent.
pub(super) async fn fetch(
    kafka: &Kafka,
    client: &Session,
    known: &Known,
    request: FetchRequest,
    version: i16,
) -> (FetchResponse, Option<Share>) {
    let mut place = None;
    let wait_ms = u64::try_from(request.wait_ms_max).unwrap_or_default().min(WAIT_MS_MAX);
    let deadline = kafka.handle.mono().plus_ms(wait_ms);
    let bytes_min = usize::try_from(request.bytes_min).unwrap_or_default();
    let bytes_max = usize::try_from(request.bytes_max).unwrap_or_default().min(ANSWER_BYTES_MAX);
    let form = Form { adds_headers: kafka.config.add_headers, takes_zstd: TAKES_ZSTD <= version };
    // Some clients name a topic again with other partitions.
    let (mut topics, mut named) = (Vec::new(), BTreeMap::<_, BTreeSet<_>>::new());
    for mut topic in request.topics {
        let named = named.entry((topic.name.clone(), topic.id)).or_default();
        topic.partitions.retain(|it| named.insert(it.partition));
        if !topic.partitions.is_empty() {
            topics.push(Topic::new(kafka, client, known, &topic, form));
        }
    }
    let ids = topics.iter().filter(|topic| topic.keyspace != 0);
    known.ids.borrow_mut().extend(ids.map(|topic| (topic.name.clone(), topic.keyspace)));
    loop {
        let parts = || topics.iter().flat_map(|topic| &topic.parts);
        let size: usize = parts().map(|part| part.size).sum();
        let is_read = parts().all(Part::is_read);
        let has_failed = parts().any(|part| part.error != Code::None);
        if (is_read && (bytes_min <= size || has_failed)) || (0 < size && bytes_max <= size) {
            break;
        }
        if SMALL_ANSWER_MAX < size && place.is_none() {
            place = kafka.memory.fetches.try_take(1);
            if place.is_none() {
                break;
            }
        }
        let wait = if is_read { kafka.handle.time_until(deadline) } else { READ_TIMEOUT };
        let next = tokio::time::timeout(wait, next_item(&mut topics)).await;
        match next {
            Ok(Some((index, Item::Log(item)))) => {
                topics[index].take(&item, bytes_max.saturating_sub(size).max(1));
            }
            Ok(Some((_, Item::Changes(_)))) => unreachable!("logs were requested"),
            Ok(None) => break,
            Err(_) => {
                let late = topics.iter_mut().flat_map(|topic| &mut topic.parts);
                late.filter(|part| !part.is_read())
                    .for_each(|part| part.error = Code::StorageError);
                break;
            }
        }
    }
    for topic in &mut topics {
        topic.subscription = None;
    }
    let check = |topic| check_ends(kafka, client, known, topic);
    stream::iter(&mut topics).for_each_concurrent(offsets::TOPICS_AT_ONCE, check).await;
    answer(kafka, client, topics, bytes_max, place).await
}

/// Finds out whether consumers at or beyond the end of this replica are at or beyond that of the
/// log.
async fn check_ends(kafka: &Kafka, client: &Session, known: &Known, topic: &mut Topic) {
    let is_doubtful = |part: &&mut Part| {
        let is_new = !known.confirmed.borrow().contains(&(topic.keyspace, part.partition));
        part.error == Code::None
            && part.end.is_some_and(|end| end < part.from || (end <= part.next && is_new))
    };
    let doubtful: Vec<&mut Part> = topic.parts.iter_mut().filter(is_doubtful).collect();
    if doubtful.is_empty() {
        return;
    }
    let partitions = doubtful.iter().map(|part| part.partition.cast_unsigned()).collect();
    let ends = offsets::ends(kafka, client, topic.keyspace, partitions).await;
    for part in doubtful {
        let end = ends.get(&part.partition.cast_unsigned()).and_then(|end| end.as_ref().ok());
        match end {
            Some(end) if end.next < part.from => part.error = Code::OffsetOutOfRange,
            Some(end) => {
                known.confirmed.borrow_mut().insert((topic.keyspace, part.partition));
                part.end = Some(end.next);
            }
            // There may be more.
            None => part.end = Some(part.next + 1),
        }
    }
}
