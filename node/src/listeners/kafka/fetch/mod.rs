//! Kafka's Fetch request: reads the logs of partitions.
//!
//! Invariants:
//!
//! - An answer has every event from the requested offset on, up to a size limit, except for hidden
//!   events. If the last offsets that were read have no record, a placeholder takes the consumer past
//!   them, unless its client may not understand that.
//! - A consumer that is ahead of this replica waits. It is told that its offset is out of range
//!   only if the log has lost that offset or never had it, because many consumers react to that
//!   error by skipping to the end.
//! - A consumer is told that it is at the end only once this replica is known to have caught up.
//! - Partitions fill an answer in the order of the request, which clients rotate (KIP-74).
//!   Partitions for which there is no room are not read, but still get their true offsets.

mod part;
mod topic;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use starling_core::Instant;

use super::encode::{Form, Format, Work};
use super::memory::{Memory, Share};
use super::messages::{Code, FetchRequest, FetchResponse, FetchedTopic};
use super::topic_ids::TopicId;
use super::{Kafka, offsets, settings};
use crate::handle::Item;
use part::Part;
use topic::Topic;

/// Most bytes of records in an answer; a single record may be larger.
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// The same limit while all slots for large answers are taken.
const CROWDED_ANSWER_MAX: usize = 512 << 10;
/// An upper bound on the bytes that an answer needs for each partition, and for each topic apart
/// from its name.
const ENTRY_BYTES: usize = 48;
/// Answers up to about this size do not count as large, in bytes.
const SMALL_ANSWER_MAX: usize = 64 << 10;
/// Longest time that a client may wait for new events, in milliseconds.
const WAIT_MS_MAX: u64 = 30_000;
/// How long to wait for a read from storage.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection caches a topic's record format, in milliseconds.
const FORMAT_KNOWN_MS: u64 = 10_000;
/// How many topics of one request have their formats looked up concurrently.
const FORMATS_AT_ONCE: usize = 256;
/// The first version of Fetch whose clients understand zstd.
const TAKES_ZSTD: i16 = 10;
/// The first version of Fetch whose clients all skip a placeholder. Of the others, some fail at it
/// (rskafka), or may pass it on as a record.
const SKIPS_PLACEHOLDERS: i16 = 11;

/// What a connection remembers from its earlier fetches.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// The keyspace id of each topic. A consumer's offsets are valid only for the keyspace that it
    /// has been reading, not for a new one with the same name.
    ids: RefCell<BTreeMap<String, u64>>,
    /// The logs, by keyspace and partition, whose end the other replicas have confirmed at least
    /// once.
    confirmed: RefCell<BTreeSet<(u64, i32)>>,
    /// For each keyspace: the format of its records, and when to read its settings again.
    formats: RefCell<BTreeMap<u64, (Format, Instant)>>,
}

/// The memory budget of one answer.
struct Budget<'a> {
    memory: &'a Memory,
    /// Most bytes of records.
    size_max: usize,
    /// The approximate number of bytes read so far.
    size: usize,
    /// One of the limited slots for large answers, if this answer holds one.
    place: Option<Share>,
}

impl Budget<'_> {
    /// Takes a slot for a large answer. If slow consumers hold all slots, lowers the size limit
    /// instead.
    fn reserve(&mut self) {
        self.place = self.place.take().or_else(|| self.memory.fetches.try_take(1));
        if self.place.is_none() {
            self.size_max = self.size_max.min(CROWDED_ANSWER_MAX);
        }
    }

    fn is_spent(&self) -> bool {
        self.size_max <= self.size
    }

    fn take(&mut self, topic: &mut Topic, item: &Item) {
        let Item::Log(item) = item else { unreachable!("logs were requested") };
        let before = self.size_max.saturating_sub(self.size);
        let mut room = before;
        topic.take(item, &mut room);
        self.size += before - room;
        if SMALL_ANSWER_MAX < self.size {
            self.reserve();
        }
    }
}

/// Builds the answer from as many of the events read as fit.
async fn answer(
    kafka: &Kafka,
    mut topics: Vec<Topic>,
    mut budget: Budget<'_>,
) -> (FetchResponse, Option<Share>) {
    let work = topics.iter().filter_map(Topic::work).max();
    let has_envelopes = |it: &Topic| it.has_envelopes() && it.work().is_some();
    let _envelopes = if topics.iter().any(has_envelopes) {
        Some(kafka.memory.envelopes.take(1).await)
    } else {
        None
    };
    let mut room = budget.size_max;
    for topic in &mut topics {
        topic.wrap(kafka, &mut room).await;
    }
    // Encoded records may be much larger than the events that were read.
    budget.reserve();
    let Budget { size_max, size, place, .. } = budget;
    let topics: Vec<_> = topics.into_iter().map(|it| (it.name, it.id, it.form, it.parts)).collect();
    let encode = move || {
        let mut size = 0;
        let finish = |(name, id, form, mut parts): (String, TopicId, Form, Vec<Part>)| {
            for part in parts.iter_mut().filter(|part| part.error == Code::None) {
                size += part.encode(form, size, size_max);
            }
            FetchedTopic {
                name,
                id,
                partitions: parts.into_iter().map(|it| it.finish(form)).collect(),
            }
        };
        let topics: Vec<_> = topics.into_iter().map(finish).collect();
        (topics, size)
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
    (
        FetchResponse { topics, ..FetchResponse::default() },
        place.filter(|_| SMALL_ANSWER_MAX < size),
    )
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

/// Answers a Fetch request: reads each partition from its offset, and waits if there is nothing
/// new. A large answer comes with its slot, which the caller holds until the answer is sent.
pub(super) async fn fetch(
    kafka: &Kafka,
    request: FetchRequest,
    version: i16,
) -> (FetchResponse, Option<Share>) {
    let wait_ms = u64::try_from(request.wait_ms_max).unwrap_or_default().min(WAIT_MS_MAX);
    let deadline = kafka.handle.mono().plus_ms(wait_ms);
    let bytes_min = usize::try_from(request.bytes_min).unwrap_or_default();
    let bytes_max = usize::try_from(request.bytes_max).unwrap_or_default();
    let format = if kafka.config.add_headers { Format::Stamped } else { Format::Original };
    let takes_zstd = TAKES_ZSTD <= version;
    let form = Form { format, takes_zstd, skips_placeholders: SKIPS_PLACEHOLDERS <= version };
    // Some clients list the same topic twice, with different partitions.
    let mut topics = Vec::new();
    let mut named = BTreeMap::<_, BTreeSet<_>>::new();
    for mut topic in request.topics {
        let named = named.entry((topic.name.clone(), topic.id)).or_default();
        topic.partitions.retain(|it| named.insert(it.partition));
        if !topic.partitions.is_empty() {
            topics.push(Topic::new(kafka, &topic, form));
        }
    }
    let ids = topics.iter().filter(|topic| topic.keyspace != 0);
    kafka.known.ids.borrow_mut().extend(ids.map(|topic| (topic.name.clone(), topic.keyspace)));
    // Subtract the overhead, because some clients reject a whole answer that is much larger than
    // the bytes of records that they asked for.
    let overhead: usize =
        topics.iter().map(|it| it.name.len() + ENTRY_BYTES * (1 + it.parts.len())).sum();
    let size_max = (bytes_max - overhead.min(bytes_max / 2)).clamp(1, ANSWER_BYTES_MAX);
    let mut budget = Budget { memory: &kafka.memory, size_max, size: 0, place: None };
    let (logs, parts): (Vec<_>, Vec<_>) = topics.iter_mut().flat_map(Topic::logs).unzip();
    for (part, offsets) in
        parts.into_iter().zip(kafka.handle.log_offsets(logs).await.unwrap_or_default())
    {
        part.offsets = offsets;
    }
    read_backlogs(kafka, &mut topics, &mut budget).await;
    follow(kafka, &mut topics, &mut budget, bytes_min, deadline).await;
    let check = |topic| check_ends(kafka, topic);
    stream::iter(&mut topics).for_each_concurrent(offsets::TOPICS_AT_ONCE, check).await;
    let choose = |topic| choose_format(kafka, topic);
    stream::iter(&mut topics).for_each_concurrent(FORMATS_AT_ONCE, choose).await;
    answer(kafka, topics, budget).await
}

/// Sets the record format from the topic's own setting. While that setting cannot be read, the last
/// known format applies.
async fn choose_format(kafka: &Kafka, topic: &mut Topic) {
    if !topic.form.adds_headers() || topic.parts.iter().all(|part| part.events.is_empty()) {
        return;
    }
    let formats = &kafka.known.formats;
    let now = kafka.handle.mono();
    let (mut format, until) = formats.borrow().get(&topic.keyspace).copied().unwrap_or_default();
    if until <= now {
        format = settings::fetch_format(kafka, topic.keyspace).await.unwrap_or(format);
        formats.borrow_mut().insert(topic.keyspace, (format, now.plus_ms(FORMAT_KNOWN_MS)));
    }
    topic.form.format = format;
}

/// Reads what the topics have waiting, once there is memory for it. If that takes too long, the answer
/// gets none of it, and the consumer asks again.
async fn read_backlogs(kafka: &Kafka, topics: &mut [Topic], budget: &mut Budget<'_>) {
    if !topics.iter().flat_map(|topic| &topic.parts).any(Part::has_backlog) {
        return;
    }
    let turn = tokio::time::timeout(READ_TIMEOUT, kafka.memory.turn_to_read()).await;
    if turn.is_err() {
        budget.size = budget.size_max;
    }
    for topic in topics {
        read_backlog(kafka, topic, budget).await;
    }
    if turn.is_ok() {
        kafka.memory.gauge.count(budget.size);
    }
}

/// Reads the partitions that have events waiting, one after the other.
async fn read_backlog(kafka: &Kafka, topic: &mut Topic, budget: &mut Budget<'_>) {
    for at in 0..topic.parts.len() {
        let part = &mut topic.parts[at];
        part.is_full = part.has_backlog() && budget.is_spent();
        let wanted = topic.parts[at..=at].iter().filter(|part| part.has_backlog() && !part.is_full);
        let Some(mut subscription) = topic.subscribe(kafka, wanted) else { continue };
        while !topic.parts[at].is_read() {
            let Ok(Some(item)) = tokio::time::timeout(READ_TIMEOUT, subscription.next()).await
            else {
                // Mark the budget as spent: the other partitions would time out too.
                budget.size = budget.size_max;
                topic.parts[at].error = Code::StorageError;
                break;
            };
            budget.take(topic, &item);
        }
    }
}

/// Reads the partitions that had no backlog, and waits until there are `bytes_min` bytes or the
/// deadline passes.
async fn follow(
    kafka: &Kafka,
    topics: &mut [Topic],
    budget: &mut Budget<'_>,
    bytes_min: usize,
    deadline: Instant,
) {
    let is_open = |part: &Part| part.error == Code::None && !part.is_full;
    let is_due = |topics: &[Topic], budget: &Budget<'_>| {
        bytes_min <= budget.size || !topics.iter().flat_map(|topic| &topic.parts).all(is_open)
    };
    let waits = !is_due(topics, budget);
    for topic in topics.iter_mut() {
        topic.subscription =
            topic.subscribe(kafka, topic.parts.iter().filter(|it| waits || !it.is_read()));
    }
    loop {
        let is_read = topics.iter().flat_map(|topic| &topic.parts).all(Part::is_read);
        if is_read && is_due(topics, budget) {
            break;
        }
        let wait = if is_read { kafka.handle.time_until(deadline) } else { READ_TIMEOUT };
        let Ok(Some((index, item))) = tokio::time::timeout(wait, next_item(topics)).await else {
            break;
        };
        budget.take(&mut topics[index], &item);
    }
    for topic in topics {
        topic.subscription = None;
        let late = topic.parts.iter_mut().filter(|part| !part.is_read());
        late.for_each(|part| part.error = Code::StorageError);
    }
}

/// For consumers at or beyond the end of this replica's log, asks the other replicas where the log
/// really ends. This replica may simply be behind.
async fn check_ends(kafka: &Kafka, topic: &mut Topic) {
    let is_doubtful = |part: &&mut Part| {
        let is_new = !kafka.known.confirmed.borrow().contains(&(topic.keyspace, part.partition));
        part.error == Code::None
            && part.end.is_some_and(|end| end < part.from || (end <= part.next && is_new))
    };
    let doubtful: Vec<&mut Part> = topic.parts.iter_mut().filter(is_doubtful).collect();
    if doubtful.is_empty() {
        return;
    }
    let partitions = doubtful.iter().map(|part| part.partition.cast_unsigned()).collect();
    let ends = offsets::certain_ends(kafka, topic.keyspace, partitions).await;
    for part in doubtful {
        let end = ends.get(&part.partition.cast_unsigned()).and_then(|end| end.as_ref().ok());
        match end {
            Some(end) if end.next < part.from => part.error = Code::OffsetOutOfRange,
            Some(end) => {
                kafka.known.confirmed.borrow_mut().insert((topic.keyspace, part.partition));
                part.end = Some(end.next);
            }
            // The end is unconfirmed, so tell the consumer that there may be more.
            None => part.end = Some(part.next + 1),
        }
    }
}
