//! Offsets by time, and where logs begin and end.
//!
//! Invariants:
//!
//! - The end of a log includes every write that was acknowledged before the request, at whatever
//!   node: who reads up to it misses none.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::Marks;
use starling_wire::{LogBatch, LogFrom};

use super::logs::{Found, read, with_refused};
use super::messages::{
    Code, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic, ListedOffset, ListedTopic,
};
use super::{Kafka, times};

/// Topics of a request whose ends are looked for at the same time. Each waits for other replicas.
pub(super) const TOPICS_AT_ONCE: usize = 8;
/// If the events that were read before the end are all hidden, this many times more are read.
const LOOK_BACK: u64 = 64;

/// What a client asks of a partition.
#[derive(Clone, Copy, Debug)]
enum Wanted {
    /// The first event at or after this time.
    At(u64),
    Latest,
    Earliest,
    /// The first event with the greatest time.
    GreatestTime,
    /// A place in tiered storage, of which there is none.
    Tiered,
}

impl Wanted {
    /// Negative times have meanings of their own, each from some version on.
    fn of(time_ms: i64, version: i16) -> Result<Self, Code> {
        match (time_ms, version) {
            (0.., _) => Ok(Self::At(time_ms.cast_unsigned())),
            (-1, _) => Ok(Self::Latest),
            (-2, _) | (-4, 8..) => Ok(Self::Earliest),
            (-3, 7..) => Ok(Self::GreatestTime),
            (-5, 9..) | (-6, 11..) => Ok(Self::Tiered),
            _ => Err(Code::UnsupportedVersion),
        }
    }
}

/// The end of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct End {
    /// One past the last event.
    pub(super) next: u64,
    /// The first event that was looked at.
    first: u64,
    /// One past the last event that is not hidden; `None` until one was found.
    visible: Option<u64>,
    /// Whether it includes every write that was acknowledged before.
    is_certain: bool,
}

/// Where the logs of partitions end. Clients have to ask again if this replica is behind or cut
/// off.
pub(super) async fn certain_ends(kafka: &Kafka, keyspace: u64, partitions: Vec<u32>) -> Found<End> {
    // No end is certain at a node that has stopped.
    let now = kafka.handle.clock_last().await.unwrap_or(HybridTime::MAX);
    // No event has this stamp, so this begins at the end, and waits there for all writes up to now.
    let last = LogFrom::Stamp(Stamp::new(HybridTime::MAX, NodeId(0)).into());
    let from = partitions.iter().map(|partition| (*partition, last)).collect();
    let mut found = BTreeMap::<u32, End>::new();
    let refused = read(kafka, keyspace, from, false, |batch| {
        let end = found.entry(batch.partition).or_default();
        end.see(batch);
        end.is_certain = now <= batch.up_to.0.time;
        false
    });
    let mut refused = refused.await;
    for (partition, _) in found.extract_if(.., |_, end| !end.is_certain) {
        refused.entry(partition).or_insert(Code::NotLeaderOrFollower);
    }
    with_refused(found, refused)
}

/// As [`certain_ends`], each with its last event that is not hidden.
pub(super) async fn ends(kafka: &Kafka, keyspace: u64, partitions: Vec<u32>) -> Found<End> {
    let (mut found, mut refused) = (BTreeMap::new(), BTreeMap::new());
    for (partition, end) in certain_ends(kafka, keyspace, partitions).await {
        match end {
            Ok(end) => _ = found.insert(partition, end),
            Err(code) => _ = refused.insert(partition, code),
        }
    }
    let mut look_back = 1;
    loop {
        let unseen = found.iter().filter(|(_, end)| end.visible.is_none());
        let from: BTreeMap<u32, u64> =
            unseen.map(|(&it, end)| (it, end.next.saturating_sub(look_back))).collect();
        if from.is_empty() {
            break;
        }
        let logs = from.iter().map(|(&it, &from)| (it, LogFrom::Offset(from))).collect();
        let failed = read(kafka, keyspace, logs, true, |batch| {
            let end = found.get_mut(&batch.partition).expect("it was asked for");
            let next = end.next;
            end.see(batch);
            next <= batch.next
        });
        let failed = failed.await;
        for (partition, from) in from {
            // If everything is hidden, a consumer is at the end from the beginning.
            if from == 0 || failed.contains_key(&partition) {
                let end = found.get_mut(&partition).expect("it was asked for");
                end.visible.get_or_insert(end.first);
            }
        }
        look_back *= LOOK_BACK;
    }
    with_refused(found, refused)
}

impl End {
    /// The end for Kafka's clients.
    pub(super) fn visible(&self) -> i64 {
        self.visible.unwrap_or(self.next).cast_signed()
    }

    fn see(&mut self, batch: &LogBatch) {
        let first = batch.events.first().map_or(batch.next, |event| event.offset);
        self.first = if self.next == 0 { first } else { self.first.min(first) };
        self.next = self.next.max(batch.next);
        let visible = batch.events.iter().rfind(|event| !event.marks.0.has(Marks::HIDDEN));
        self.visible = self.visible.max(visible.map(|event| event.offset + 1));
    }
}

/// The first offsets that the node still has.
pub(super) async fn starts(kafka: &Kafka, keyspace: u64, partitions: Vec<u32>) -> Found<u64> {
    let from = partitions.into_iter().map(|partition| (partition, LogFrom::Earliest)).collect();
    let mut found = BTreeMap::new();
    let refused = read(kafka, keyspace, from, true, |batch| {
        let first = batch.events.first().map_or(batch.next, |event| event.offset);
        found.entry(batch.partition).or_insert(first);
        true
    });
    let refused = refused.await;
    with_refused(found, refused)
}

/// The offsets and times that are wanted of partitions; -1 for what there is not.
async fn look_up(kafka: &Kafka, id: u64, wanted: Found<Wanted>) -> Found<(i64, i64)> {
    const NONE: (i64, i64) = (-1, -1);
    let (mut latest, mut earliest, mut timed, mut whole) =
        (Vec::new(), Vec::new(), BTreeMap::new(), Vec::new());
    let mut found = BTreeMap::new();
    for (partition, wanted) in wanted {
        match wanted {
            Ok(Wanted::Latest) => latest.push(partition),
            Ok(Wanted::Earliest) => earliest.push(partition),
            Ok(Wanted::At(ms)) => _ = timed.insert(partition, ms),
            Ok(Wanted::GreatestTime) => whole.push(partition),
            Ok(Wanted::Tiered) | Err(_) => _ = found.insert(partition, wanted.map(|_| NONE)),
        }
    }
    if !latest.is_empty() {
        let ends = ends(kafka, id, latest).await.into_iter();
        found.extend(ends.map(|(it, end)| (it, end.map(|end| (end.visible(), -1)))));
    }
    if !earliest.is_empty() {
        let starts = starts(kafka, id, earliest).await.into_iter();
        found.extend(starts.map(|(it, first)| (it, first.map(|it| (it.cast_signed(), -1)))));
    }
    let mut events = BTreeMap::new();
    if !timed.is_empty() {
        events.extend(times::at(kafka, id, timed).await);
    }
    if !whole.is_empty() {
        events.extend(times::greatest(kafka, id, whole).await);
    }
    let place = |event: times::Hit| event.map_or(NONE, |(at, ms)| (at.cast_signed(), ms));
    found.extend(events.into_iter().map(|(it, event)| (it, event.map(place))));
    found
}

/// Answers for one topic.
async fn list_topic(kafka: &Kafka, topic: ListOffsetsTopic, version: i16) -> ListedTopic {
    let ListOffsetsTopic { name, partitions } = topic;
    let keyspace = kafka.readable(&name);
    let mut found = BTreeMap::new();
    if let Ok(keyspace) = &keyspace {
        let mut wanted = Found::new();
        for asked in &partitions {
            let partition = asked.partition.cast_unsigned();
            if partition < keyspace.partitions() {
                // The client could not tell two answers apart.
                let entry =
                    wanted.entry(partition).and_modify(|it| *it = Err(Code::InvalidRequest));
                entry.or_insert(Wanted::of(asked.time_ms, version));
            }
        }
        found = look_up(kafka, keyspace.id.0, wanted).await;
    }
    let listed = partitions.into_iter().map(|asked| {
        let code = keyspace.as_ref().err().copied().unwrap_or(Code::UnknownTopicOrPartition);
        let unknown = Err(code);
        let found = found.get(&asked.partition.cast_unsigned()).copied().unwrap_or(unknown);
        let (error, (offset, time_ms)) =
            found.map_or_else(|code| (code.for_log(), (-1, -1)), |found| (Code::None, found));
        ListedOffset { partition: asked.partition, error, time_ms, offset, leader_epoch: -1 }
    });
    ListedTopic { name, partitions: listed.collect() }
}

/// The offsets that belong to times.
pub(super) async fn list(
    kafka: &Kafka,
    request: ListOffsetsRequest,
    version: i16,
) -> ListOffsetsResponse {
    let topics = stream::iter(request.topics).map(|topic| list_topic(kafka, topic, version));
    ListOffsetsResponse { throttle_ms: 0, topics: topics.buffered(TOPICS_AT_ONCE).collect().await }
}
