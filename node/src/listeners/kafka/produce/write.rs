//! Appends a Kafka producer's records through the core, and finds their offsets.
//!
//! Invariants:
//!
//! - A producer is told that nothing was written only if that is certain.
//! - Nothing is retried for a producer that has stopped waiting, because it may already have sent
//!   the batch to another node, followed by newer values.

use std::sync::Arc;
use std::time::Duration;

use starling_clock::{Backoff, Stamp};
use starling_core::producers::{Batch, Placed, Record, Rejected};
use starling_core::{Instant, Keyspace, Refusal};
use starling_event::{Partitioning, SHORT_SPAN_MAX, SPAN_MAX};
use starling_storage::batch::Head;
use starling_wire::codec::WireStamp;
use starling_wire::{ErrorKind, LogFrom, LogItem, LogRequest, WireError};

use super::decoded::Decoded;
use super::singly;
use crate::access::Principal;
use crate::handle::{Item, Wanted};
use crate::listeners::kafka::messages::Code;
use crate::listeners::kafka::{Kafka, code_of, logs};
use crate::listeners::tcp::Presence;

/// The pauses before a batch is retried after a transient error.
const RETRY: Backoff = Backoff::new(10, 200);
/// The longest that a search for records in the log may take.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The partition to which a producer has sent records.
pub(super) struct Target<'a> {
    pub(super) kafka: &'a Kafka,
    pub(super) keyspace: Arc<Keyspace>,
    pub(super) partition: u32,
}

/// How long a producer waits for its answer.
#[derive(Clone)]
pub(super) struct ProducerWait {
    pub(super) deadline: Instant,
    /// Tells whether the producer is still connected. `None` if it wants no answer (`acks=0`).
    pub(super) waiter: Option<Presence>,
}

impl ProducerWait {
    /// How much longer the producer waits, in milliseconds; `None` if it has stopped waiting.
    pub(super) fn left_ms(&self, now: Instant) -> Option<u64> {
        let is_over = self.deadline < now || self.waiter.as_ref().is_some_and(Presence::has_left);
        (!is_over).then(|| self.deadline.since_ms(now))
    }
}

impl Target<'_> {
    pub(super) fn partitioning(&self) -> Partitioning {
        self.keyspace.partitioning(1 << 16)
    }

    pub(super) fn is_topic(&self) -> bool {
        self.keyspace.is_topic()
    }

    /// The most records in a batch. The limit is lower outside topics, where each record takes a
    /// few hundred bytes of memory until it is written.
    pub(super) fn records_max(&self) -> u32 {
        let has_long =
            self.is_topic() && self.kafka.handle.snapshot().features().has_long_batches();
        if has_long { SPAN_MAX } else { SHORT_SPAN_MAX }
    }

    /// Parses the head of a batch, and checks that the batch does not have too many records.
    pub(super) fn head_of(&self, batch: &[u8]) -> Result<Head, Code> {
        Some(Head::of(batch)?)
            .filter(|it| it.count <= self.records_max())
            .ok_or(Code::MessageTooLarge)
    }

    /// Writes consecutive batches. For each, returns the offset of its first record, provided that
    /// its records are contiguous in the partition to which the producer sent them.
    pub(super) async fn write(
        &self,
        batches: &[Decoded],
        producer_wait: &ProducerWait,
    ) -> Vec<Result<Option<u64>, Code>> {
        let mut placed = Vec::new();
        let ended = self.persist(batches, producer_wait, &mut placed).await;
        let mut results = Vec::with_capacity(batches.len());
        if self.is_topic() {
            results.extend(placed.iter().map(|it| Ok(it.offset)));
        } else if let Some(&all) = placed.first() {
            let mut next = self.locate(all, batches, producer_wait).await;
            for batch in batches {
                results.push(Ok(next));
                next = next.map(|next| next + batch.numbers.count);
            }
        }
        results.resize(batches.len(), ended.map(|()| None));
        results
    }

    /// The first offset of records in a keyspace that is not a topic, and so places each record by
    /// its key.
    async fn locate(
        &self,
        placed: Placed,
        batches: &[Decoded],
        producer_wait: &ProducerWait,
    ) -> Option<u64> {
        let partitioning = self.partitioning();
        let is_here = |record: &Record| partitioning.partition_of(&record.key) == self.partition;
        if producer_wait.waiter.is_none() || !records(batches).all(is_here) {
            return None;
        }
        if placed.offset.is_some() {
            return placed.offset;
        }
        // If the search fails, answer without an offset. An error would make the client write the
        // records again.
        let wait = self.kafka.handle.time_until(producer_wait.deadline).min(SEARCH_TIMEOUT);
        tokio::time::timeout(wait, self.search(placed.stamp, batches)).await.unwrap_or_default()
    }

    /// Writes the batches, and retries those that are not `placed` yet for as long as the producer
    /// waits. Retrying here is safer than returning an error: a producer that does not number its
    /// records would write again what has already got through.
    async fn persist(
        &self,
        batches: &[Decoded],
        producer_wait: &ProducerWait,
        placed: &mut Vec<Placed>,
    ) -> Result<(), Code> {
        let handle = &self.kafka.handle;
        let mut pauses = RETRY.pauses();
        let mut may_have_written = false;
        loop {
            handle.room_for_writes().await;
            let timeout_ms = producer_wait.left_ms(handle.mono()).ok_or(Code::RequestTimedOut)?;
            let keyspace = self.keyspace.id;
            let source = batches[0].numbers.source;
            let records = records(&batches[placed.len()..]).cloned().collect();
            let partition = self.is_topic().then_some(self.partition);
            let batch = Batch { keyspace, partition, source, records, timeout_ms };
            let rejected = self.kafka.session.produce(batch).await.map(|produced| {
                placed.extend(produced.placed);
                produced.rejected
            });
            let error = match rejected {
                Ok(None) => return Ok(()),
                Ok(Some(Rejected::OldFormat)) => {
                    match singly::write(self, batches, producer_wait).await {
                        Ok(stamp) => {
                            placed.push(Placed { stamp, offset: None });
                            return Ok(());
                        }
                        Err(error) => error,
                    }
                }
                Ok(Some(Rejected::Refused(Refusal::Unfit(_)))) if !may_have_written => {
                    return Err(Code::InvalidRecord);
                }
                Ok(Some(Rejected::Refused(Refusal::ReadOnly { .. }))) if !may_have_written => {
                    return Err(Code::PolicyViolation);
                }
                // The caller sends each batch alone after this code.
                Ok(Some(Rejected::Partly)) if placed.is_empty() && 1 < batches.len() => {
                    return Err(Code::InvalidRecord);
                }
                Ok(Some(Rejected::Refused(refusal))) => WireError::from(refusal),
                Ok(Some(Rejected::OutOfOrder)) if !may_have_written => {
                    return Err(Code::OutOfOrderSequenceNumber);
                }
                Ok(Some(Rejected::Fenced)) if !may_have_written => {
                    return Err(Code::InvalidProducerEpoch);
                }
                // Do not wait here: the missing earlier batch may be queued behind this one in the
                // same lane.
                Ok(Some(_)) => return Err(Code::RequestTimedOut),
                Err(error) => error,
            };
            may_have_written |= error.kind() == ErrorKind::Unknown;
            let code = code_of(&error);
            let may_pass = matches!(code, Code::RequestTimedOut | Code::NotEnoughReplicas);
            // Another node may have a majority, but only a numbered batch can safely go there twice.
            let can_go_elsewhere =
                producer_wait.waiter.is_some() && (source.is_some() || !may_have_written);
            let is_cut_off =
                || handle.snapshot().is_cut_off_from_partition(&self.keyspace, self.partition);
            let is_sent_away = may_pass && can_go_elsewhere && is_cut_off();
            // Unlike the other codes, this one makes clients look for a new leader.
            let code = if is_sent_away { Code::NotLeaderOrFollower } else { code };
            let pause = pauses.next_pause();
            if !may_pass || is_sent_away || handle.time_until(producer_wait.deadline) <= pause {
                return Err(if may_have_written { Code::RequestTimedOut } else { code });
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Searches the log for the records, starting at the event stamped `first`. Returns the first
    /// offset if all of them are there, in order and contiguous.
    async fn search(&self, first: Stamp, batches: &[Decoded]) -> Option<u64> {
        let from = [(self.partition, LogFrom::Stamp(WireStamp(first)))];
        let request = LogRequest { hidden: false, ..logs::request(self.keyspace.id.0, from) };
        // Read with the node's rights: a producer gets its offsets even without the right to read.
        let mut subscription = self.kafka.handle.subscribe(&Principal::Node, Wanted::Logs(request));
        let mut wanted = records(batches).zip(0..).peekable();
        let mut base = None;
        while wanted.peek().is_some() {
            let Item::Log(item) = subscription.next().await? else { return None };
            let LogItem::Batches(read) = &*item else { return None };
            let events = read.iter().flat_map(|batch| batch.events.iter());
            let events = events.filter(|event| first <= event.version.stamp.0);
            for (event, (record, index)) in events.zip(&mut wanted) {
                let offset = *base.get_or_insert(event.offset) + index;
                if (event.version.request, event.offset) != (record.request, offset) {
                    return None;
                }
            }
        }
        base
    }
}

pub(super) fn records(batches: &[Decoded]) -> impl Iterator<Item = &Record> {
    batches.iter().flat_map(|batch| &batch.records)
}
