//! Records of producers as writes.
//!
//! Invariants:
//!
//! - With acks=all, a record is answered once it is in the log of its partition, on a majority of
//!   the home replicas. With acks=1, once one replica has it; then its offset is not known.
//! - A record with a key belongs to the partition of that key, wherever it was sent. Without a key
//!   it gets one that belongs where it was sent, and consumers see none.
//! - The records of a numbered batch have the same request ids whenever and wherever they are sent
//!   again, so that each happens once. Batches of such a producer are taken in order.
//! - Nothing more is written for a producer that has stopped waiting: it may have sent the batch to
//!   another node, and newer values after it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use starling_clock::Stamp;
use starling_core::{Instant, Keyspace};
use starling_event::{Attributes, Partitioning};
use starling_wire::codec::{Text, WireAttributes};
use starling_wire::{Action, ErrorKind, Header, Level, Request, RequestId, Response};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::batch::{Batch, Record, decode};
use super::fetch::{KEYLESS_HEADER, is_reserved};
use super::messages::{
    Code, InitProducerIdRequest, InitProducerIdResponse, ProducePartition, ProduceRequest,
    ProduceResponse, ProducedPartition, ProducedTopic,
};
use super::producers::{Done, Span, Turn};
use super::tail::{Tail, search};
use super::{Kafka, code_of};
use crate::doors::local::LocalClient;
use crate::doors::tcp::Presence;
use crate::io::driver::Driver;

/// Records that are written at the same time for one connection.
const WRITES_MAX: usize = 512;
/// Batches larger than this are decoded on another thread, in bytes.
const SMALL_BATCH_MAX: usize = 32 << 10;
/// Partitions of a connection that are remembered even after their batches were written.
const LANES_MIN: usize = 1024;
/// Memory for the batches of all producers that are being written, in KiB.
const BATCHES_KIB: u32 = 128 << 10;
/// Taken for a small batch until it is decoded, in KiB: what compresses well may grow a lot.
const SMALL_BATCH_KIB: u32 = 2 << 10;
static BATCHES: Semaphore = Semaphore::const_new(BATCHES_KIB as usize);
/// Large batches are decoded in turn: they may grow a lot, and memory is taken for what they
/// become.
static DECODERS: Semaphore = Semaphore::const_new(2);
/// About what a record takes up besides its contents until it is written.
const RECORD_BYTES: usize = 512;
/// Longest time that a producer may wait, in milliseconds.
const WAIT_MS_MAX: u64 = 60_000;
/// Pause before a write is repeated; it doubles up to the longest one.
const REPEAT_PAUSE: Duration = Duration::from_millis(10);
const REPEAT_PAUSE_MAX: Duration = Duration::from_millis(200);
/// An offset that is not known.
const UNKNOWN: i64 = -1;

/// The place and means of a write.
struct Target<'a> {
    keyspace: &'a Keyspace,
    partition: u32,
    level: Level,
    timeout_ms: u32,
    deadline: Instant,
    /// The producer, unless it wants no answer.
    waiter: Option<Presence>,
}

/// A record as a request.
struct Write {
    key: Bytes,
    /// Whether the key belongs to the partition that the record was sent to.
    is_here: bool,
    request: (Header, Request),
}

impl Target<'_> {
    /// Fails if the producer has stopped waiting.
    fn check_waiter(&self, kafka: &Kafka) -> Result<(), Code> {
        let is_over = |waiter: &Presence| waiter.has_left() || self.deadline < kafka.driver.mono();
        if self.waiter.as_ref().is_some_and(is_over) { Err(Code::RequestTimedOut) } else { Ok(()) }
    }

    /// The write of a record.
    fn write(&self, record: Record, (request, attempt): (RequestId, u8)) -> Result<Write, Code> {
        let Record { time_ms, key, value, headers } = record;
        let mut headers: Vec<_> =
            headers.into_iter().filter(|(name, _)| !is_reserved(name)).collect();
        let partitioning = Partitioning::new("", self.keyspace.settings.partitions, 1 << 16);
        let (key, is_here) = if let Some(key) = key {
            let is_here = partitioning.partition_of(&key) == self.partition;
            (key, is_here)
        } else {
            headers.push((KEYLESS_HEADER.to_owned(), None));
            (key_for(partitioning, self.partition, request), true)
        };
        let attributes = Attributes { produced_ms: u64::try_from(time_ms).ok(), headers };
        let attributes = attributes.encode().map_err(|_| Code::MessageTooLarge)?;
        let action = if value.is_some() { Action::Put } else { Action::Delete };
        let write = Request::Write {
            keyspace: Text(self.keyspace.settings.name.0.clone()),
            key: key.clone().into(),
            action,
            attributes: WireAttributes(attributes),
            payload: value.unwrap_or_default().into(),
            level: Some(self.level),
            durability: None,
            condition: None,
        };
        let header = Header {
            request,
            attempt,
            timeout_ms: self.timeout_ms,
            epoch: 0,
            observed: 0,
            until: 0,
        };
        Ok(Write { key, is_here, request: (header, write) })
    }

    /// Writes all records of a batch, those of one key in turn: of writes at the same time, any may
    /// get the greatest stamp. Returns what [`Span`] says.
    async fn write_all(
        &self,
        kafka: &Kafka,
        client: &LocalClient,
        batch: Batch,
        again: bool,
    ) -> Result<Option<Span>, Code> {
        let (mut writes, ids) = (Vec::with_capacity(batch.records.len()), ids(kafka, self, &batch));
        for (record, id) in batch.records.into_iter().zip(ids) {
            writes.push(self.write(record, (id, again.into()))?);
            if writes.len().is_multiple_of(WRITES_MAX) {
                tokio::task::yield_now().await;
            }
        }
        let mut writes = writes.into_iter().peekable();
        let (mut open, mut open_keys) = (VecDeque::new(), BTreeSet::new());
        let (mut span, mut failed) = (None::<Span>, None);
        loop {
            // Many are sent together, so the place of a few is not filled at once.
            if failed.is_none() && open.len() <= WRITES_MAX / 2 {
                let (mut places, mut requests) = (Vec::new(), Vec::new());
                while open_keys.len() < WRITES_MAX
                    && writes.peek().is_some_and(|it| !open_keys.contains(&it.key))
                {
                    // A batch that holds a permit never waits for another.
                    let permit = if open_keys.is_empty() {
                        kafka.writes.acquire().await.expect("it is never closed")
                    } else if let Ok(permit) = kafka.writes.try_acquire() {
                        permit
                    } else {
                        break;
                    };
                    let write = writes.next().expect("it was there");
                    open_keys.insert(write.key.clone());
                    places.push((write.key, write.is_here, write.request.clone(), permit));
                    requests.push(write.request);
                }
                if !requests.is_empty() {
                    kafka.driver.storage_room().await;
                    kafka.driver.write_room().await;
                    match self.check_waiter(kafka) {
                        Ok(()) => open.extend(places.into_iter().zip(client.send(requests))),
                        Err(code) => failed = Some(code),
                    }
                }
            }
            let Some(((key, is_here, write, _permit), answer)) = open.pop_front() else { break };
            let request = write.0.request;
            match self.settle(kafka, client, write, answer).await {
                Ok(stamp) if is_here => {
                    let (first, last) = span.unwrap_or(((stamp, request), (stamp, request)));
                    span = Some((first.min((stamp, request)), last.max((stamp, request))));
                }
                Ok(_) => {}
                Err(code) => failed = Some(code),
            }
            open_keys.remove(&key);
        }
        failed.map_or(Ok(span), Err)
    }
}

impl Target<'_> {
    /// The outcome of a write, which is repeated here as long as there is time: a producer would
    /// send the whole batch again, after later ones.
    async fn settle(
        &self,
        kafka: &Kafka,
        client: &LocalClient,
        (mut header, request): (Header, Request),
        mut answer: oneshot::Receiver<Response>,
    ) -> Result<Stamp, Code> {
        let mut pause = REPEAT_PAUSE;
        loop {
            let error = match answer.await {
                Ok(Response::Written { stamp, .. }) => return Ok(stamp.0),
                Ok(Response::Error(error)) => error,
                _ => return Err(Code::NotLeaderOrFollower),
            };
            let code = code_of(&error);
            let may_pass = matches!(code, Code::RequestTimedOut | Code::NotEnoughReplicas);
            let left = kafka.driver.until(self.deadline);
            if !may_pass || left <= pause {
                return Err(code);
            }
            tokio::time::sleep(pause).await;
            self.check_waiter(kafka)?;
            pause = (pause * 2).min(REPEAT_PAUSE_MAX);
            if error.kind() == ErrorKind::Unknown {
                header.attempt = header.attempt.saturating_add(1);
            }
            let left = kafka.driver.until(self.deadline).as_millis();
            header.timeout_ms = u32::try_from(left).unwrap_or(u32::MAX).max(1);
            answer = client.send([(header, request.clone())]).pop().expect("one was sent");
        }
    }
}

/// A key for a record without one: unique, the same whenever the record is sent again, and in this
/// partition.
fn key_for(partitioning: Partitioning, partition: u32, request: RequestId) -> Bytes {
    let unique = [request.client.to_le_bytes(), request.sequence.to_le_bytes()].concat();
    partitioning.key_in(partition, &format!("{:032x}", xxh3_128(&unique))).into()
}

/// A batch that was written, and its place in the log, which is found out later.
struct Written {
    /// The keyspace's id, and the partition.
    place: (u64, u32),
    tail: Option<Rc<Tail>>,
    span: Option<Span>,
    records: usize,
    /// It was written before.
    is_repeated: bool,
}

impl Written {
    /// The offset of the first record, if the others follow it without a gap: clients count from
    /// it, whatever it is. So what they get for records whose offsets are not known is always
    /// negative.
    async fn offset(self, driver: &Driver, wait: Duration) -> Result<i64, Code> {
        let unknown = -(self.records as u64).cast_signed();
        let (Some(tail), Some((first, last))) = (self.tail, self.span) else { return Ok(unknown) };
        let find = async |event| {
            // Even if the log is not followed any more: an error would make clients write it again.
            match tail.offset(self.place.1, event, self.is_repeated).await {
                Ok(Some(found)) => Some(found),
                _ => search(driver, self.place, event).await,
            }
        };
        let found = async {
            let last = find(last).await?;
            let first = if self.records == 1 { last } else { find(first).await? };
            (first + self.records as u64 == last + 1).then_some(first)
        };
        let offset = tokio::time::timeout(wait, found).await;
        let offset = offset.map_err(|_| Code::RequestTimedOut)?;
        Ok(offset.map_or(unknown, u64::cast_signed))
    }
}

/// The batches of a connection that are being written, by topic and partition: those of one
/// partition in turn.
#[derive(Default)]
pub(super) struct Lanes {
    last: RefCell<BTreeMap<(String, i32), oneshot::Receiver<()>>>,
    /// How many there may be before those that have ended are forgotten.
    most: Cell<usize>,
}

impl Lanes {
    /// A batch may be written once the first has ended, and the next one when the second is
    /// dropped.
    fn enter(
        &self,
        topic: &str,
        partition: i32,
    ) -> (Option<oneshot::Receiver<()>>, oneshot::Sender<()>) {
        let mut lanes = self.last.borrow_mut();
        if self.most.get() <= lanes.len() {
            lanes.retain(|_, last| last.try_recv() == Err(TryRecvError::Empty));
            self.most.set(LANES_MIN.max(2 * lanes.len()));
        }
        let (turn, next) = oneshot::channel();
        (lanes.insert((topic.to_owned(), partition), next), turn)
    }
}

/// Writes records, then waits for their places in the log. Requests may be carried out at the same
/// time. `None` if the client does not want an answer.
pub(super) fn produce<'a>(
    kafka: &'a Kafka,
    client: &'a LocalClient,
    (lanes, presence): (&Lanes, &Presence),
    request: ProduceRequest,
) -> impl Future<Output = Option<ProduceResponse>> + use<'a> {
    let wait_ms = u64::try_from(request.timeout_ms).unwrap_or_default().min(WAIT_MS_MAX);
    let driver = kafka.driver.clone();
    let deadline = driver.mono().plus_ms(wait_ms);
    let level = match request.acks {
        _ if request.transaction.is_some() => Err(Code::TransactionalIdAuthorizationFailed),
        -1 => Ok(Level::Quorum),
        0 | 1 => Ok(Level::One),
        _ => Err(Code::InvalidRequiredAcks),
    };
    let (mut topics, mut named) = (Vec::new(), BTreeMap::<String, BTreeSet<i32>>::new());
    for topic in request.topics {
        let named = named.entry(topic.name.clone()).or_default();
        let keyspace = match kafka.table_of(&topic.name) {
            None => kafka.keyspace(&topic.name),
            // It is for reading.
            Some(_) => Err(Code::TopicAuthorizationFailed),
        };
        // What is refused takes no memory: there may be many times more of it than partitions.
        let mut write = |ProducePartition { partition, records }| {
            let keyspace = keyspace.clone()?;
            let number = u32::try_from(partition).ok();
            let number = number.filter(|number| *number < keyspace.settings.partitions);
            let number = number.ok_or(Code::UnknownTopicOrPartition)?;
            let (records, level) = (records.ok_or(Code::InvalidRecord)?, level?);
            if !named.insert(partition) {
                return Err(Code::InvalidRequest);
            }
            let (before, turn) = lanes.enter(&topic.name, partition);
            let terms = (level, deadline, (request.acks != 0).then(|| presence.clone()));
            let write: LocalBoxFuture<'a, _> = Box::pin(async move {
                let _turn = turn;
                if let Some(before) = before {
                    // It ends by being dropped.
                    let _ = before.await;
                }
                write_batch(kafka, client, (keyspace, number), records, terms).await
            });
            Ok(write)
        };
        let write = |request: ProducePartition| (request.partition, write(request));
        let writes = topic.partitions.into_iter().map(write).collect::<Vec<_>>();
        topics.push((topic.name, writes));
    }
    async move {
        let writes = topics.into_iter().map(|(name, writes)| async {
            let writes = writes.into_iter().map(|(partition, write)| async move {
                let written = match write {
                    Ok(write) => write.await,
                    Err(code) => Err(code),
                };
                (partition, written)
            });
            (name, join_all(writes).await)
        });
        let mut answered = Vec::new();
        for (name, written) in join_all(writes).await {
            let mut partitions = Vec::new();
            for (partition, written) in written {
                let offset = match written {
                    Ok(written) => written.offset(&driver, driver.until(deadline)).await,
                    Err(code) => Err(code),
                };
                partitions.push(ProducedPartition {
                    partition,
                    error: offset.err().unwrap_or_default(),
                    offset: offset.unwrap_or(UNKNOWN),
                    appended_ms: -1,
                    log_start: -1,
                    ..ProducedPartition::default()
                });
            }
            answered.push(ProducedTopic { name, partitions });
        }
        let response = ProduceResponse { topics: answered, throttle_ms: 0 };
        (request.acks != 0).then_some(response)
    }
}

async fn write_batch(
    kafka: &Kafka,
    client: &LocalClient,
    (keyspace, partition): (Arc<Keyspace>, u32),
    records: Bytes,
    (level, deadline, waiter): (Level, Instant, Option<Presence>),
) -> Result<Written, Code> {
    let (batch, _share) = decode_bounded(kafka, records).await?;
    // The log is followed before anything is written, so that nothing is missed.
    let tail = match level {
        Level::Quorum => Some(kafka.tails.follow(&keyspace, partition).await?),
        _ => None,
    };
    let (epoch, sequence, records) = (batch.epoch, batch.sequence, batch.records.len());
    let source = (batch.producer, keyspace.id.0, partition.cast_signed());
    let is_numbered = 0 <= batch.producer && 0 <= sequence;
    let turn = if is_numbered {
        kafka.producers.turn(kafka.driver.mono(), source, &batch)?
    } else {
        Turn::Write { again: false }
    };
    let place = (keyspace.id.0, partition);
    let again = match turn {
        Turn::Done(span) => return Ok(Written { place, tail, span, records, is_repeated: true }),
        Turn::Write { again } => again,
    };
    let left = kafka.driver.until(deadline).as_millis();
    let timeout_ms = u32::try_from(left).unwrap_or(u32::MAX).max(1);
    let target = Target { keyspace: &keyspace, partition, level, timeout_ms, deadline, waiter };
    let written = target.write_all(kafka, client, batch, again).await;
    if is_numbered {
        let span = written.unwrap_or_default();
        let done = Done { sequence, records, span };
        let now = kafka.driver.mono();
        kafka.producers.note(now, source, (epoch, done), written.is_ok());
    }
    Ok(Written { place, tail, span: written?, records, is_repeated: again })
}

/// Decodes a batch, once there is memory for it.
async fn decode_bounded(
    kafka: &Kafka,
    records: Bytes,
) -> Result<(Batch, SemaphorePermit<'static>), Code> {
    let kib = |batch: &Batch| {
        let size = batch.records.iter().map(|record| RECORD_BYTES + record.size()).sum::<usize>();
        u32::try_from(size.div_ceil(1 << 10)).unwrap_or(u32::MAX).min(BATCHES_KIB)
    };
    if records.len() < SMALL_BATCH_MAX {
        let mut share = BATCHES.acquire_many(SMALL_BATCH_KIB).await.expect("it is never closed");
        match decode(&records, 2 * SMALL_BATCH_MAX) {
            Ok(batch) if kib(&batch) <= SMALL_BATCH_KIB => {
                drop(share.split((SMALL_BATCH_KIB - kib(&batch)) as usize));
                return Ok((batch, share));
            }
            Ok(_) | Err(Code::MessageTooLarge) => {}
            Err(code) => return Err(code),
        }
    }
    let _turn = DECODERS.acquire().await.expect("it is never closed");
    let size_max = kafka.driver.config().payload_size_max + (1 << 20);
    let decoding = tokio::task::spawn_blocking(move || decode(&records, size_max));
    let batch = decoding.await.map_err(|_| Code::Unknown)??;
    let share = BATCHES.acquire_many(kib(&batch)).await.expect("it is never closed");
    Ok((batch, share))
}

/// The request ids of a batch's records.
fn ids(
    kafka: &Kafka,
    target: &Target<'_>,
    batch: &Batch,
) -> impl Iterator<Item = RequestId> + use<> {
    let (client, first) = if 0 <= batch.producer && 0 <= batch.sequence {
        let source = [
            batch.producer.to_le_bytes(),
            target.keyspace.id.0.to_le_bytes(),
            (u64::from(target.partition) << 16 | u64::from(batch.epoch.cast_unsigned()))
                .to_le_bytes(),
        ];
        (xxh3_64(&source.concat()), u64::from(batch.sequence.cast_unsigned()))
    } else {
        (kafka.driver.draw(), 0)
    };
    // No client has the id 0.
    (first..).map(move |sequence| RequestId { client: client.max(1), sequence })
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
        ((kafka.driver.draw() >> 1).cast_signed(), 0)
    };
    InitProducerIdResponse { producer, epoch, ..InitProducerIdResponse::default() }
}
