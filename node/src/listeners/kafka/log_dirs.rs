//! The sizes of the logs that this node has.
//!
//! All partitions share the node's files, so a size is an estimate: the number of events that the
//! log has, times the mean size of its oldest ones.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use starling_core::Keyspace;
use starling_wire::{LogBatch, LogFrom, Request, Response};

use super::encode::record_size;
use super::messages::{
    Code, DescribeLogDirsRequest, DescribeLogDirsResponse, LogDir, LogDirPartition, LogDirTopic,
};
use super::offsets::TOPICS_AT_ONCE;
use super::{Kafka, logs};

/// What the node's only directory is called. Its path is no business of clients.
const NAME: &str = "/starling";
/// How long the node may take to tell how much room it has, in milliseconds.
const TIMEOUT_MS: u32 = 5000;

/// About how many bytes a log has that begins with this batch.
fn estimate(batch: &LogBatch) -> i64 {
    let Some(first) = batch.events.first() else { return 0 };
    let read = batch.events.iter().map(record_size).sum::<usize>() as u128;
    let events = u128::from(batch.end.saturating_sub(first.offset));
    i64::try_from(read * events / batch.events.len() as u128).unwrap_or(i64::MAX)
}

/// Partitions that cannot be read are left out.
async fn sizes(kafka: &Kafka, keyspace: &Keyspace, partitions: Vec<u32>) -> LogDirTopic {
    let from = partitions.into_iter().map(|partition| (partition, LogFrom::Earliest)).collect();
    let mut found = BTreeMap::new();
    let reading = logs::read(kafka, keyspace.id.0, from, true, |batch| {
        found.insert(batch.partition, estimate(batch));
        // The first batch may only say where the log begins.
        !batch.events.is_empty() || batch.end <= batch.next
    });
    reading.await;
    let partitions = found.into_iter().map(|(partition, bytes)| LogDirPartition {
        partition: partition.cast_signed(),
        bytes,
        ..LogDirPartition::default()
    });
    LogDirTopic { name: keyspace.settings.name.0.clone(), partitions: partitions.collect() }
}

/// The partitions that this node is a home replica of, in the topics that the client may read.
pub(super) async fn describe(
    kafka: &Kafka,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let wanted = request.topics.map(|topics| {
        let mut wanted = BTreeMap::<String, BTreeSet<i32>>::new();
        for topic in topics {
            wanted.entry(topic.name).or_default().extend(topic.partitions);
        }
        wanted
    });
    let snapshot = kafka.handle.snapshot();
    let here = snapshot.keyspaces.iter().filter_map(|keyspace| {
        let name = keyspace.settings.name.as_str();
        kafka.readable(name).ok()?;
        let wanted = wanted.as_ref().map(|wanted| wanted.get(name));
        let partitions = (0..keyspace.partitions()).filter(|&partition| {
            wanted.is_none_or(|it| it.is_some_and(|it| it.contains(&partition.cast_signed())))
                && snapshot.homes(keyspace, partition).contains(&snapshot.node)
        });
        let partitions: Vec<u32> = partitions.collect();
        (!partitions.is_empty()).then(|| sizes(kafka, keyspace, partitions))
    });
    let topics = stream::iter(here).buffered(TOPICS_AT_ONCE).collect().await;
    let usable_bytes = match kafka.session.ask(TIMEOUT_MS, Request::Status).await {
        Some(Response::Status(status)) => status.storage.free_bytes.try_into().unwrap_or(i64::MAX),
        _ => -1,
    };
    let name = NAME.to_owned();
    let dir = LogDir { name, topics, total_bytes: -1, usable_bytes, ..LogDir::default() };
    DescribeLogDirsResponse { throttle_ms: 0, error: Code::None, dirs: vec![dir] }
}
