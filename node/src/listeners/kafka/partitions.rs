//! Adds partitions to topics, and deletes the records at the beginning of partitions.
//!
//! Invariants:
//!
//! - A log never begins beyond its end: an offset is compared with the end that a majority confirms.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use starling_core::Keyspace;
use starling_core::keyspaces::is_internal;
use starling_wire::{KeyspaceStep, LogRetention};

use super::logs::Found;
use super::messages::{
    Code, CreatePartitionsRequest, CreatePartitionsResponse, DeleteRecordsRequest,
    DeleteRecordsResponse, GrowTopic, GrownTopic, TrimPartition, TrimTopic, TrimmedPartition,
    TrimmedTopic,
};
use super::topics::{Outcome, refused, step};
use super::{Kafka, offsets};

/// Partitions of a topic whose records are deleted at the same time.
const PARTITIONS_AT_ONCE: usize = 32;
/// Stands for the end of a log.
const END: i64 = -1;

/// The keyspace of a topic, if this client may change it. `act` is for the audit trail.
fn alterable(kafka: &Kafka, act: &'static str, name: &str) -> Result<Arc<Keyspace>, Outcome> {
    kafka.check_admin(act, name).map_err(|error| refused(&error))?;
    kafka.keyspace(name).map_err(|code| (code.for_admin(), None))
}

/// Gives topics more partitions.
pub(super) async fn create(
    kafka: &Kafka,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut mentions = BTreeMap::<String, usize>::new();
    for topic in &request.topics {
        *mentions.entry(topic.name.clone()).or_default() += 1;
    }
    let mut topics = Vec::new();
    for topic in request.topics {
        let Some((name, mentions)) = mentions.remove_entry(&topic.name) else { continue };
        let grown = match check(kafka, &topic) {
            _ if 1 < mentions => Err((Code::InvalidRequest, Some("it is named twice".to_owned()))),
            Ok((keyspace, count)) if !request.only_checks => {
                step(kafka, &keyspace, KeyspaceStep::Grow(count)).await
            }
            checked => checked.map(drop),
        };
        let (error, message) = grown.err().unwrap_or_default();
        topics.push(GrownTopic { name, error, message });
    }
    CreatePartitionsResponse { throttle_ms: 0, topics }
}

/// The keyspace of a topic that can grow, and how many partitions it gets.
fn check(kafka: &Kafka, topic: &GrowTopic) -> Result<(Arc<Keyspace>, u32), Outcome> {
    let keyspace = alterable(kafka, "alter keyspace", &topic.name)?;
    let (now, most) = (keyspace.partitions(), kafka.handle.snapshot().partitions);
    let count = u32::try_from(topic.partitions).unwrap_or_default();
    let text = if !keyspace.is_topic() {
        "this keyspace places records by their keys, so it gains partitions only with `starling keyspace grow`".to_owned()
    } else if count <= now {
        format!("the topic has {now} partitions already, and can only get more")
    } else if most < count {
        format!("a topic of this cluster has at most {most} partitions")
    } else if topic.assignments.is_empty() {
        return Ok((keyspace, count));
    } else {
        let text = "the ring places replicas: give only a number of partitions";
        return Err((Code::InvalidReplicaAssignment, Some(text.to_owned())));
    };
    Err((Code::InvalidPartitions, Some(text)))
}

/// Lets logs begin at later offsets.
pub(super) async fn delete_records(
    kafka: &Kafka,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let trim_topic = |TrimTopic { name, partitions }| async move {
        let (found, otherwise) = match trimmable(kafka, &name) {
            Ok(keyspace) => {
                (trim(kafka, &keyspace, &partitions).await, Code::UnknownTopicOrPartition)
            }
            Err(code) => (Found::new(), code),
        };
        let partitions = partitions.iter().map(|&TrimPartition { partition, .. }| {
            let start = found.get(&partition.cast_unsigned()).copied().unwrap_or(Err(otherwise));
            let (log_start, error) = (start.map_or(-1, u64::cast_signed), start.err());
            TrimmedPartition { partition, log_start, error: error.unwrap_or_default().for_log() }
        });
        TrimmedTopic { name, partitions: partitions.collect() }
    };
    let topics = stream::iter(request.topics).map(trim_topic).buffered(offsets::TOPICS_AT_ONCE);
    DeleteRecordsResponse { throttle_ms: 0, topics: topics.collect().await }
}

fn trimmable(kafka: &Kafka, name: &str) -> Result<Arc<Keyspace>, Code> {
    let keyspace = alterable(kafka, "delete records", name).map_err(|(code, _)| code)?;
    let is_compacted = keyspace.settings.kind.compaction_lag_ms().is_some();
    let settings = &keyspace.settings;
    let is_unbounded =
        (settings.log_retention, settings.log_bytes) == (LogRetention::Forever, None);
    if is_internal(name) {
        Err(Code::InvalidTopic)
    } else if settings.has_compacted_log || (is_compacted && is_unbounded) {
        // As in Kafka, a topic without the policy `delete` loses no key.
        Err(Code::PolicyViolation)
    } else {
        Ok(keyspace)
    }
}

/// Returns where the logs begin afterwards.
async fn trim(kafka: &Kafka, keyspace: &Keyspace, asked: &[TrimPartition]) -> Found<u64> {
    let asked = asked.iter().map(|it| (it.partition.cast_unsigned(), it.before));
    let asked: BTreeMap<u32, i64> = asked.filter(|(it, _)| *it < keyspace.partitions()).collect();
    let (id, partitions) = (keyspace.id.0, asked.keys().copied().collect::<Vec<_>>());
    let starts = &offsets::starts(kafka, id, partitions.clone()).await;
    let ends = &offsets::ends(kafka, id, partitions).await;
    let trim_one = async |partition: u32, before: i64| {
        let end = ends.get(&partition).copied().ok_or(Code::RequestTimedOut)??;
        let start = starts.get(&partition).copied().ok_or(Code::RequestTimedOut)??;
        let before = u64::try_from(if before == END { end.visible() } else { before }).ok();
        let before = before.filter(|it| *it <= end.next).ok_or(Code::OffsetOutOfRange)?;
        // Other replicas may still have what this one has dropped.
        if keyspace.starts.get(&partition).copied().unwrap_or_default() < before {
            let delete = KeyspaceStep::DeleteRecords { partition, before };
            step(kafka, keyspace, delete).await.map_err(|(code, _)| code)?;
        }
        Ok(start.max(before))
    };
    let trimmed = stream::iter(asked).map(async |(it, before)| (it, trim_one(it, before).await));
    trimmed.buffer_unordered(PARTITIONS_AT_ONCE).collect().await
}
