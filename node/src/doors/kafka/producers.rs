//! [`Producers`]: which numbered batches this node has written lately, so that each is written once
//! and in order.
//!
//! Invariants:
//!
//! - Another node may have taken any batch that this one does not know, unless the producer has
//!   just been served here, with all that it may have sent ahead: the database is asked for those.
//! - A batch that was sent ahead is refused after one before it has failed.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use starling_clock::Stamp;
use starling_core::Instant;
use starling_wire::RequestId;

use super::batch::Batch;
use super::messages::Code;

/// Batches of a producer whose answers are known, as in Apache Kafka: as many as it sends ahead.
const BATCHES_KEPT: usize = 5;
/// Producers whose numbers are known, by partition. Others are checked against the database.
const PRODUCERS_MAX: usize = 16 << 10;
/// Clients wait longer than this before they repeat at one node what another has not answered.
const AWAY_MS_MIN: u64 = 50;
/// How long batches may be on their way that a client has sent before it heard of a failure.
const AHEAD_MS_MAX: u64 = 2000;

/// Who numbers batches: a producer, in a partition of a keyspace.
pub(super) type Source = (i64, u64, i32);

/// See the file's head.
#[derive(Default)]
pub(super) struct Producers {
    known: RefCell<BTreeMap<Source, Producer>>,
}

#[derive(Debug, Default)]
struct Producer {
    epoch: i16,
    /// The number of the next record.
    next: i32,
    /// The last batches that were written.
    done: VecDeque<Done>,
    /// The next batch may have been written in part.
    has_failed: bool,
    /// How many of the next batches another node may have taken.
    unsure: usize,
    /// When the last batch ended.
    served: Instant,
}

/// The stamp of an event, and its request.
pub(super) type Stamped = (Stamp, RequestId);
/// The events of a batch with the least and the greatest stamp, of those in its partition.
pub(super) type Span = (Stamped, Stamped);

/// A numbered batch that was written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Done {
    /// The number of its first record.
    pub(super) sequence: i32,
    pub(super) records: usize,
    pub(super) span: Option<Span>,
}

/// What to do with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// Write it; some of it may be there already.
    Write { again: bool },
    /// It was written.
    Done(Option<Span>),
}

impl Producers {
    /// What to do with this batch.
    ///
    /// # Errors
    /// It is not its turn.
    pub(super) fn turn(&self, now: Instant, source: Source, batch: &Batch) -> Result<Turn, Code> {
        let mut known = self.known.borrow_mut();
        let is_known = known.contains_key(&source);
        if !is_known && PRODUCERS_MAX <= known.len() {
            known.pop_first();
        }
        let producer = known.entry(source).or_default();
        if !is_known {
            (producer.epoch, producer.next) = (batch.epoch, batch.sequence);
            producer.unsure = BATCHES_KEPT;
        }
        match batch.epoch.cmp(&producer.epoch) {
            Ordering::Less => return Err(Code::InvalidProducerEpoch),
            Ordering::Equal => {}
            Ordering::Greater => {
                let unsure = BATCHES_KEPT;
                *producer = Producer { epoch: batch.epoch, unsure, ..Producer::default() };
            }
        }
        let is_batch =
            |done: &&Done| (done.sequence, done.records) == (batch.sequence, batch.records.len());
        if let Some(done) = producer.done.iter().find(is_batch) {
            return Ok(Turn::Done(done.span));
        }
        let away_ms = now.since_ms(producer.served);
        if producer.has_failed || AWAY_MS_MIN <= away_ms {
            producer.unsure = BATCHES_KEPT;
        }
        match batch.sequence.cmp(&producer.next) {
            Ordering::Less => Err(Code::DuplicateSequenceNumber),
            Ordering::Greater if producer.has_failed && away_ms < AHEAD_MS_MAX => {
                // Clients that are told that it is out of order may number everything anew.
                Err(Code::RequestTimedOut)
            }
            Ordering::Greater => {
                producer.unsure = BATCHES_KEPT;
                Ok(Turn::Write { again: true })
            }
            Ordering::Equal => Ok(Turn::Write { again: 0 < producer.unsure }),
        }
    }

    /// A batch was written, or only in part.
    pub(super) fn note(
        &self,
        now: Instant,
        source: Source,
        (epoch, batch): (i16, Done),
        is_written: bool,
    ) {
        let mut known = self.known.borrow_mut();
        let producer = known.entry(source).or_default();
        (producer.epoch, producer.has_failed, producer.served) = (epoch, !is_written, now);
        producer.next = batch.sequence;
        if is_written {
            let count = i32::try_from(batch.records).expect("batches are bounded");
            // After the greatest number comes 0.
            producer.next = batch.sequence.wrapping_add(count) & i32::MAX;
            producer.unsure = producer.unsure.saturating_sub(1);
            producer.done.push_back(batch);
            if BATCHES_KEPT < producer.done.len() {
                producer.done.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::Record;
    use super::*;

    const SOURCE: Source = (1, 2, 3);
    const NEW: Result<Turn, Code> = Ok(Turn::Write { again: false });
    const MAYBE_THERE: Result<Turn, Code> = Ok(Turn::Write { again: true });

    /// A node, and what it decides about batches of ten records.
    #[derive(Default)]
    struct Rig {
        producers: Producers,
        now: Instant,
    }

    impl Rig {
        fn turn(&self, sequence: i32) -> Result<Turn, Code> {
            let records = vec![Record::default(); 10];
            let batch = Batch { producer: SOURCE.0, epoch: 0, sequence, records };
            self.producers.turn(self.now, SOURCE, &batch)
        }

        fn end(&self, sequence: i32, is_written: bool) {
            let done = Done { sequence, records: 10, span: None };
            self.producers.note(self.now, SOURCE, (0, done), is_written);
        }
    }

    #[test]
    fn batches_are_written_once_and_in_order() {
        let rig = Rig::default();
        for batch in 0..5 {
            assert_eq!(rig.turn(10 * batch), MAYBE_THERE, "another node may have had all of them");
            rig.end(10 * batch, true);
        }
        assert_eq!(rig.turn(0), Ok(Turn::Done(None)));
        assert_eq!(rig.turn(50), NEW);
        rig.end(50, false);
        assert_eq!(rig.turn(60), Err(Code::RequestTimedOut), "it was sent ahead");
        assert_eq!(rig.turn(50), MAYBE_THERE);
    }

    #[test]
    fn a_producer_may_have_been_at_another_node() {
        let mut rig = Rig::default();
        rig.end(0, true);
        rig.now = rig.now.plus_ms(100);
        assert_eq!(rig.turn(10), MAYBE_THERE, "the other one may not have answered");
        assert_eq!(rig.turn(500), MAYBE_THERE, "the other one has taken those between");
        rig.end(500, false);
        rig.now = rig.now.plus_ms(AHEAD_MS_MAX);
        assert_eq!(rig.turn(600), MAYBE_THERE);
    }

    #[test]
    fn numbers_begin_again_after_the_greatest() {
        let rig = Rig::default();
        rig.end(i32::MAX - 9, true);
        assert_eq!(rig.turn(0), NEW);
    }
}
