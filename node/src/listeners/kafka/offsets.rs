//! Offsets by time, and where logs begin and end.
//!
//! Invariants:
//!
//! - The end of a log includes every write that was acknowledged before the request, at whatever
//!   node: who reads up to it misses none.
//! - Clients are told the offset after the last record, even if locks or hidden events follow. Many
//!   programs read until they have got the record before that offset.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::KeyspaceId;
use starling_wire::{COUNTED_RANGES_MAX, LogFrom, LogRange, RangeCount, Request, Response};

use super::logs::{Found, read, with_refused};
use super::messages::{
    Code, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic, ListedOffset, ListedTopic,
};
use super::{Kafka, times};

/// Topics of a request whose ends are looked for at the same time. Each waits for other replicas.
pub(super) const TOPICS_AT_ONCE: usize = 8;
/// If the offsets that were counted before the end have no record, this many times more are counted.
const LOOK_BACK: u64 = 64;
/// How long a count may take, in milliseconds.
const COUNT_TIMEOUT_MS: u32 = 10_000;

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
    /// The offset of the next event.
    pub(super) next: u64,
    /// One past the last event that consumers get; `None` until it is known.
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
        end.next = end.next.max(batch.next);
        end.is_certain = now <= batch.up_to.0.time;
        false
    });
    let mut refused = refused.await;
    for (partition, _) in found.extract_if(.., |_, end| !end.is_certain) {
        refused.entry(partition).or_insert(Code::NotLeaderOrFollower);
    }
    with_refused(found, refused)
}

/// As [`certain_ends`], each with its last event that consumers get.
pub(super) async fn ends(kafka: &Kafka, keyspace: u64, partitions: Vec<u32>) -> Found<End> {
    let mut found = certain_ends(kafka, keyspace, partitions).await;
    let snapshot = kafka.handle.snapshot();
    let Some(known) = snapshot.keyspaces.get_id(KeyspaceId(keyspace)) else { return found };
    let name = known.settings.name.as_str();
    let certain = found.iter().filter_map(|(it, end)| Some((*it, end.as_ref().ok()?.next)));
    let mut searches: Vec<Search> = certain.map(|(it, end)| Search::new(it, end)).collect();
    loop {
        let open = searches.iter_mut().filter(|it| !it.is_over).take(COUNTED_RANGES_MAX);
        let open: Vec<&mut Search> = open.collect();
        if open.is_empty() {
            break;
        }
        let ranges = open.iter().map(|it| it.range()).collect();
        let request = Request::CountEvents { keyspace: name.into(), id: keyspace, ranges };
        // After a failure, each search ends with the offset that it has reached.
        let Some(Response::EventCounts(counts)) =
            kafka.session.ask(COUNT_TIMEOUT_MS, request).await
        else {
            break;
        };
        open.into_iter().zip(counts.0).for_each(|(search, count)| search.take(count));
    }
    for Search { partition, end, .. } in searches {
        if let Some(Ok(found)) = found.get_mut(&partition) {
            found.visible = Some(end);
        }
    }
    found
}

impl End {
    /// The end for Kafka's clients.
    pub(super) fn visible(&self) -> i64 {
        self.visible.unwrap_or(self.next).cast_signed()
    }
}

/// The search for the last event of a log. It counts ever longer ranges before the end until one has
/// an event, and then halves that range.
#[derive(Debug)]
struct Search {
    partition: u32,
    /// The log has no event from this offset on.
    end: u64,
    /// The greatest offset that is known to have an event.
    found: Option<u64>,
    look_back: u64,
    is_over: bool,
}

impl Search {
    fn new(partition: u32, end: u64) -> Self {
        Self { partition, end, found: None, look_back: 1, is_over: end == 0 }
    }

    /// The offsets to count next.
    fn range(&self) -> LogRange {
        let from = match self.found {
            Some(found) => u64::midpoint(found + 1, self.end),
            None => self.end.saturating_sub(self.look_back),
        };
        LogRange { partition: self.partition, from, to: self.end }
    }

    /// Takes the count of [`Self::range`].
    fn take(&mut self, count: RangeCount) {
        let is_at_start = self.range().from < count.first || count.first == 0;
        if count.events == 0 {
            // If a log has no event at all, a consumer is at its end from the beginning.
            self.is_over = is_at_start;
            self.end = count.first;
            self.look_back = self.look_back.saturating_mul(LOOK_BACK);
        } else {
            self.found = Some(count.next);
        }
        self.is_over |= self.found.is_some_and(|found| self.end <= found + 1);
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

#[cfg(test)]
mod tests {
    use super::*;

    /// What a search finds in a log that has the offsets `start..end`, and how many counts it takes.
    fn search(start: u64, events: &[u64], end: u64) -> (u64, usize) {
        let mut search = Search::new(0, end);
        let mut counts = 0;
        while !search.is_over {
            let LogRange { from, to, .. } = search.range();
            let first = start.clamp(from, to);
            let mut within = events.iter().filter(|it| (first..to).contains(it));
            let events = within.clone().count() as u64;
            search.take(RangeCount {
                first,
                lost: 0,
                next: within.next().copied().unwrap_or(to),
                events,
            });
            counts += 1;
        }
        (search.end, counts)
    }

    #[test]
    fn the_last_event_is_found_by_few_counts_however_far_back_it_is() {
        assert_eq!(search(0, &[], 0), (0, 0));
        assert_eq!(search(0, &[3, 4], 5), (5, 1));
        for end in [10, 11, 74, 75, 5000, 1 << 30] {
            for (start, events, visible) in [(0, &[0, 8, 9][..], 10), (0, &[], 0), (7, &[], 7)] {
                let (found, counts) = search(start, events, end);
                assert!(found == visible && counts < 40, "{found} of {end} by {counts} counts");
            }
        }
    }
}
