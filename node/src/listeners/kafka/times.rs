//! Searches logs by the times of their records: those that consumers see.
//!
//! Logs are indexed by when their events were written. Producers choose the times of records, mostly
//! a little before that, and any earlier one if they bring records from elsewhere. So a search begins
//! shortly before what was written at the time in question, and reads on from there.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::{Attributes, Marks};
use starling_wire::{LogBatch, LogFrom};

use super::Kafka;
use super::encode::time_ms;
use super::logs::{Found, read, with_refused};
use super::messages::Code;

/// How long reading whole logs may take.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);
/// A record may be stamped this long before the time that its producer gave it, in milliseconds: the
/// cluster time is not the producer's.
const PRODUCER_AHEAD_MS: u64 = 500;
/// So many events before those are looked at too, for records whose times are further ahead.
const EVENTS_AHEAD: u64 = 256;

/// The offset and the time of a record, if there is one.
pub(super) type Hit = Option<(u64, i64)>;

/// The offsets and times of the records that consumers get.
fn records(batch: &LogBatch) -> impl Iterator<Item = (u64, i64)> {
    let visible = batch.events.iter().filter(|event| !event.marks.0.has(Marks::HIDDEN));
    visible.map(|event| {
        let attributes = Attributes::decode(&event.version.attributes).unwrap_or_default();
        (event.offset, time_ms(event, &attributes))
    })
}

/// The first record in each log whose time is this one or later.
pub(super) async fn at(kafka: &Kafka, keyspace: u64, times: BTreeMap<u32, u64>) -> Found<Hit> {
    let written = times.iter().map(|(&partition, ms)| {
        let ms = ms.saturating_sub(PRODUCER_AHEAD_MS).min(HybridTime::PHYSICAL_MS_MAX);
        (partition, LogFrom::Stamp(Stamp::new(HybridTime::new(ms, 0), NodeId(0)).into()))
    });
    let mut from = BTreeMap::new();
    let refused = read(kafka, keyspace, written.collect(), true, |batch| {
        let first = batch.events.first().map_or(batch.next, |event| event.offset);
        from.insert(batch.partition, LogFrom::Offset(first.saturating_sub(EVENTS_AHEAD)));
        true
    });
    let mut refused = refused.await;
    let mut found: BTreeMap<u32, Hit> = from.keys().map(|&partition| (partition, None)).collect();
    let reading = read(kafka, keyspace, from, false, |batch| {
        let wanted = times[&batch.partition].cast_signed();
        let hit = records(batch).find(|(_, ms)| wanted <= *ms);
        found.insert(batch.partition, hit);
        hit.is_some()
    });
    let searched = tokio::time::timeout(SEARCH_TIMEOUT, reading).await;
    refused.extend(searched.unwrap_or_else(|_| {
        let open = found.iter().filter(|(_, hit)| hit.is_none());
        open.map(|(&partition, _)| (partition, Code::RequestTimedOut)).collect()
    }));
    with_refused(found, refused)
}

/// The first record with the greatest time in each log. It may be anywhere.
pub(super) async fn greatest(kafka: &Kafka, keyspace: u64, partitions: Vec<u32>) -> Found<Hit> {
    let mut found: BTreeMap<u32, Hit> = partitions.iter().map(|it| (*it, None)).collect();
    let from = partitions.iter().map(|partition| (*partition, LogFrom::Earliest)).collect();
    let reading = read(kafka, keyspace, from, false, |batch| {
        let greatest = found.entry(batch.partition).or_default();
        for (offset, ms) in records(batch) {
            if greatest.is_none_or(|(_, before)| before < ms) {
                *greatest = Some((offset, ms));
            }
        }
        false
    });
    let late = |_| partitions.iter().map(|it| (*it, Code::RequestTimedOut)).collect();
    let refused = tokio::time::timeout(SEARCH_TIMEOUT, reading).await.unwrap_or_else(late);
    with_refused(found, refused)
}
