//! [`Lanes`]: the batches of a connection, which are written in turn for each partition.
//!
//! A write takes a cut of the log, and so some milliseconds. Small batches that have queued up
//! meanwhile are written together, or a producer that sends many would fall behind for good.
//!
//! Invariants:
//!
//! - The batches of a partition are written in the order in which they came.
//! - A batch is never refused for what is wrong with another.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};

use bytes::Bytes;
use starling_storage::KeyspaceId;
use starling_wire::{APPEND_BYTES_MAX, APPEND_EVENTS_MAX};
use tokio::sync::{Mutex, oneshot};

use super::decoded::Decoded;
use super::setbacks::{Position, Setbacks};
use super::write::{ProducerWait, Target};
use super::{records, whole};
use crate::io::repeats::Repeats;
use crate::listeners::kafka::messages::Code;

/// Partitions of a connection that are remembered even after their batches were written.
const LANES_MIN: usize = 1024;
/// Room for the key and the annotation that a topic's batch gets, in bytes.
const BATCH_BYTES: usize = 32;

static TOO_LARGE: Repeats = Repeats::new();

/// How a batch is answered.
struct Answer {
    /// Gets the offset of the batch's first record, which is negative if it is not known.
    sender: oneshot::Sender<Result<i64, Code>>,
    position: Option<Position>,
}

/// One connection's queues of batches, by partition.
#[derive(Default)]
pub(in crate::listeners::kafka) struct Lanes {
    by_partition: RefCell<BTreeMap<(KeyspaceId, u32), Weak<Lane>>>,
    /// How many there may be before those that have ended are forgotten.
    most: Cell<usize>,
    pub(super) setbacks: Setbacks,
}

#[derive(Default)]
struct Lane {
    waiting: RefCell<VecDeque<(Bytes, ProducerWait, Answer)>>,
    /// Its holder writes the batches at the front.
    turn: Mutex<()>,
}

impl Lanes {
    /// Queues a batch at once. The future writes it, or finds that another has.
    pub(super) fn enter<'a>(
        &self,
        target: Target<'a>,
        records: Bytes,
        position: Option<Position>,
        producer_wait: ProducerWait,
    ) -> impl Future<Output = Result<i64, Code>> + use<'a> {
        let mut lanes = self.by_partition.borrow_mut();
        if self.most.get() <= lanes.len() {
            lanes.retain(|_, lane| lane.strong_count() > 0);
            self.most.set(LANES_MIN.max(2 * lanes.len()));
        }
        let known = lanes.entry((target.keyspace.id, target.partition)).or_default();
        let lane = known.upgrade().unwrap_or_default();
        *known = Rc::downgrade(&lane);
        let (sender, mut answered) = oneshot::channel();
        let answer = Answer { sender, position };
        lane.waiting.borrow_mut().push_back((records, producer_wait, answer));
        async move {
            loop {
                let _turn = tokio::select! {
                    biased;
                    answer = &mut answered => return answer.unwrap_or(Err(Code::RequestTimedOut)),
                    turn = lane.turn.lock() => turn,
                };
                lane.write_front(&target).await;
            }
        }
    }
}

impl Lane {
    /// Writes the first batch that waits, and the small ones behind it.
    async fn write_front(&self, target: &Target<'_>) {
        let Some((bytes, producer_wait, answer)) = self.waiting.borrow_mut().pop_front() else {
            return;
        };
        if answer.position.is_some_and(|it| target.kafka.lanes.setbacks.holds_back(it)) {
            return tell(target, answer, Err(Code::RequestTimedOut));
        }
        let first = if target.is_topic() {
            whole::decode(target, bytes).await
        } else {
            records::decode(target, bytes).await
        };
        let first = match first {
            Ok(first) => first,
            Err(code) => return tell(target, answer, Err(code)),
        };
        let (mut size, mut batches, mut answers) = (share_of(&first), vec![first], vec![answer]);
        while let Some(next) = self.front(target, size, batches.len()).await
            && batches.last().is_some_and(|last| next.numbers.follows(&last.numbers))
        {
            size += share_of(&next);
            batches.push(next);
            answers.extend(self.waiting.borrow_mut().pop_front().map(|(.., answer)| answer));
        }
        let results = write(target, &batches, &producer_wait).await;
        answers.into_iter().zip(results).for_each(|(answer, result)| tell(target, answer, result));
    }

    /// The first batch that waits, if it is valid and fits behind `count` others of this size.
    async fn front(&self, target: &Target<'_>, size: usize, count: usize) -> Option<Decoded> {
        let bytes = self.waiting.borrow().front()?.0.clone();
        if !target.is_topic() {
            return records::decode_at_once(target, &bytes);
        }
        if APPEND_EVENTS_MAX <= count || APPEND_BYTES_MAX < size + BATCH_BYTES + bytes.len() {
            return None;
        }
        whole::decode_as_it_came(target, bytes).await
    }
}

/// How much of an append a topic's batch takes up.
fn share_of(batch: &Decoded) -> usize {
    BATCH_BYTES + batch.records[0].payload.len()
}

/// Writes batches that follow each other; returns the answer to each.
async fn write(
    target: &Target<'_>,
    batches: &[Decoded],
    producer_wait: &ProducerWait,
) -> Vec<Result<i64, Code>> {
    let mut results = target.write(batches, producer_wait).await;
    if let [Err(Code::InvalidRecord | Code::MessageTooLarge), _, ..] = results[..] {
        results.clear();
        for batch in batches.chunks(1) {
            results.extend(target.write(batch, producer_wait).await);
        }
    }
    let answers = results.into_iter().zip(batches).map(|(offset, batch)| {
        // Clients count on from it, whatever it is: no record may seem to have an offset.
        let unknown = -batch.numbers.count.cast_signed();
        offset.map(|offset| offset.map_or(unknown, u64::cast_signed))
    });
    answers.collect()
}

fn tell(target: &Target<'_>, answer: Answer, result: Result<i64, Code>) {
    let topic = target.keyspace.settings.name.as_str();
    if result == Err(Code::MessageTooLarge)
        && let Some(times) = TOO_LARGE.note(&topic)
    {
        tracing::warn!(
            topic,
            times,
            "refused a producer's batch: decompressed it is over limits.payload_size_max, or it has over {} records, too many headers, or a zstd window over 8 MiB",
            target.records_max()
        );
    }
    if let (Some(position), Err(code)) = (answer.position, result) {
        target.kafka.lanes.setbacks.note(position, code);
    }
    // The connection may have ended.
    let _ = answer.sender.send(result);
}
