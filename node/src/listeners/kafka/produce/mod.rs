//! Requests of producers.
//!
//! ```text
//! lane      the batches of a connection for one partition, in turn
//! setbacks  holds back those that were sent behind a failed one
//! decoded   a batch as the core takes it
//! whole     that of a topic: as it came
//! records   that of another keyspace: record by record
//! write     has the core append them, and finds their offsets
//! singly    plain writes instead, until the cluster's format has appends
//! ```
//!
//! Invariants:
//!
//! - At every `acks`, a batch is answered once it is in the log, on a majority of the home replicas.
//! - Nothing of a batch is decoded before the producer's right to write is checked.

mod decoded;
mod invalid;
mod lane;
mod records;
mod setbacks;
mod singly;
mod whole;
mod write;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use starling_core::Keyspace;

use super::messages::{
    Code, InitProducerIdRequest, InitProducerIdResponse, ProducePartition, ProduceRequest,
    ProduceResponse, ProducedPartition, ProducedTopic,
};
use super::{Kafka, code_of};
use crate::access::Right;
pub(super) use lane::Lanes;
use setbacks::Position;
use starling_storage::batch::Record;
use starling_wire::{TTL_HEADER, Ttl};
use write::{ProducerWait, Target};

/// Longest time that a producer may wait, in milliseconds.
const WAIT_MS_MAX: u64 = 60_000;
/// The offset of a batch that is refused.
const UNKNOWN: i64 = -1;

/// Writes records, unless there is a `refusal` for all. Requests may be carried out at the same time.
/// `None` if the client does not want an answer.
pub(super) fn produce(
    kafka: &Kafka,
    request: ProduceRequest,
    refusal: Option<Code>,
) -> impl Future<Output = Option<ProduceResponse>> {
    let wait_ms = u64::try_from(request.timeout_ms).unwrap_or_default().min(WAIT_MS_MAX);
    let now = kafka.handle.mono();
    let producer_wait = |wait_ms, waiter| ProducerWait { deadline: now.plus_ms(wait_ms), waiter };
    let producer_wait = match request.acks {
        _ if request.transaction.is_some() => Err(Code::TransactionalIdAuthorizationFailed),
        -1 | 1 => Ok(producer_wait(wait_ms, Some(kafka.presence.clone()))),
        0 => Ok(producer_wait(WAIT_MS_MAX, None)),
        _ => Err(Code::InvalidRequiredAcks),
    };
    let producer_wait = refusal.map_or(producer_wait, Err);
    let (mut topics, mut named) = (Vec::new(), BTreeSet::new());
    for topic in request.topics {
        let keyspace = writable(kafka, &topic.name);
        // What is refused takes no memory: there may be many times more of it than partitions.
        let mut write = |ProducePartition { partition, records }, position| {
            let keyspace = keyspace.clone()?;
            let partition = u32::try_from(partition).ok();
            let partition = partition.filter(|number| *number < keyspace.partitions());
            let partition = partition.ok_or(Code::UnknownTopicOrPartition)?;
            let (records, producer_wait) =
                (records.ok_or(Code::InvalidRecord)?, producer_wait.clone()?);
            if !named.insert((keyspace.id, partition)) {
                return Err(Code::InvalidRequest);
            }
            Ok(Box::pin(kafka.lanes.enter(
                Target { kafka, keyspace, partition },
                records,
                position,
                producer_wait,
            )))
        };
        let write = |request: ProducePartition| {
            let partition = request.partition;
            let batch = request.records.as_ref();
            let position = batch.and_then(|batch| Position::of(&topic.name, partition, batch));
            let schema = keyspace.as_ref().ok().and_then(|keyspace| keyspace.schema().cloned());
            let kept = schema.and_then(|schema| {
                Some(invalid::BatchWithSchema { schema, batch: batch?.clone() })
            });
            let write = write(request, position);
            if let (Some(position), Err(code)) = (position, &write) {
                kafka.lanes.setbacks.note(position, *code);
            }
            (partition, write, kept)
        };
        let writes = topic.partitions.into_iter().map(write).collect::<Vec<_>>();
        topics.push((topic.name, writes));
    }
    async move {
        let topics = topics.into_iter().map(|(name, writes)| async {
            let writes = writes.into_iter().map(|(partition, write, kept)| async move {
                let offset = match write {
                    Ok(write) => write.await,
                    Err(code) => Err(code),
                };
                ProducedPartition {
                    partition,
                    error: offset.err().unwrap_or_default(),
                    message: (offset == Err(Code::InvalidRecord)).then(|| invalid::explain(kept)),
                    offset: offset.unwrap_or(UNKNOWN),
                    appended_ms: -1,
                    log_start: -1,
                    ..ProducedPartition::default()
                }
            });
            ProducedTopic { name, partitions: join_all(writes).await }
        });
        let response = ProduceResponse { topics: join_all(topics).await, throttle_ms: 0 };
        (request.acks != 0).then_some(response)
    }
}

/// Whether the cluster's data format has times to live.
fn can_expire(kafka: &Kafka) -> bool {
    kafka.handle.snapshot().features().has_expiry()
}

/// Refuses a record whose time to live would be ignored.
fn check_ttl(record: &Record<'_>, can_expire: bool) -> Result<(), Code> {
    let header = record.headers().filter(|(name, _)| *name == TTL_HEADER).last();
    match header.map(|(_, value)| Ttl::of_header(value)) {
        None | Some(Ok(Ttl::Forever)) => Ok(()),
        Some(Ok(_)) if can_expire => Ok(()),
        Some(_) => Err(Code::InvalidRecord),
    }
}

/// The keyspace of a topic, if this client may write to it.
fn writable(kafka: &Kafka, topic: &str) -> Result<Arc<Keyspace>, Code> {
    if kafka.table_of(topic).is_some() {
        // It is for reading.
        return Err(Code::TopicAuthorizationFailed);
    }
    kafka.check(Right::Write, topic).map_err(|error| code_of(&error))?;
    kafka.keyspace(topic)
}

/// Gives a producer an id, so that it can number its batches.
pub(super) fn init_producer(
    kafka: &Kafka,
    request: &InitProducerIdRequest,
    version: i16,
) -> InitProducerIdResponse {
    if request.transaction.is_some() {
        return InitProducerIdResponse {
            error: Code::TransactionalIdAuthorizationFailed,
            producer: -1,
            epoch: -1,
            ..InitProducerIdResponse::default()
        };
    }
    let is_known = 3 <= version && 0 <= request.producer && request.epoch < i16::MAX;
    let (producer, epoch) = if is_known {
        (request.producer, request.epoch + 1)
    } else {
        ((kafka.handle.draw() >> 1).cast_signed(), 0)
    };
    InitProducerIdResponse { producer, epoch, ..InitProducerIdResponse::default() }
}
