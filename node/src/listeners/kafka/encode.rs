//! The events of a log as batches for a consumer.
//!
//! Invariants:
//!
//! - A producer's batch keeps its last offset, so a consumer gets past it even if compaction has
//!   removed its last records.
//! - One that is rewritten may grow beyond what a consumer takes, and is then sent in parts.
//! - Its records are taken from the batch itself: the events that stand for them lack keys and
//!   headers that do not fit.

use bytes::Bytes;
use starling_event::{Annotation, Attributes, Marks, sibling};
use starling_storage::batch::{
    Batch, BatchError, Head, KEYLESS_HEADER, NewRecord, Writer, ZSTD, at_offset,
};
use starling_wire::{Action, LogEvent};

use super::headers::{AGAIN_HEADER, EXPIRED_HEADER, LATE_HEADER, STAMP_HEADER, is_reserved};
use super::protocol::Pieces;
use super::stamp_text::StampText;

/// About what an event takes up besides its key, value and attributes.
const EVENT_BYTES: usize = 50;

/// About how many bytes an event takes up as a record.
pub(super) fn record_size(event: &LogEvent) -> usize {
    EVENT_BYTES + event.key.len() + event.version.attributes.len() + event.version.payload.len()
}

/// When an event happened, for Kafka's clients: the producer's time, or that of the write.
pub(super) fn time_ms(event: &LogEvent, attributes: &Attributes) -> i64 {
    let written_ms = event.version.stamp.0.time.physical_ms();
    attributes.produced_ms.unwrap_or(written_ms).cast_signed()
}

/// A key and a value, as consumers get them.
#[derive(Debug)]
pub(super) struct Encoded {
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
}

impl Encoded {
    pub(super) fn size(&self) -> usize {
        self.key.iter().chain(&self.value).map(Bytes::len).sum()
    }
}

/// What it takes to encode an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    Copy,
    /// Each record of a batch is rewritten.
    Rewrite,
    /// The same, and the batch may grow a lot.
    Decompress,
}

/// What the node does to the records of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Format {
    /// Nothing.
    Original,
    /// It adds its headers, and sends them uncompressed.
    #[default]
    Stamped,
    /// It adds its headers, and compresses them with lz4.
    StampedLz4,
}

/// How a consumer gets records.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Form {
    pub(super) format: Format,
    /// Whether the version of its request allows that compression.
    pub(super) takes_zstd: bool,
    /// Whether that version is new enough for a placeholder in the place of locks and hidden events.
    pub(super) skips_placeholders: bool,
}

/// The first events of a partition as batches.
#[derive(Debug, Default)]
pub(super) struct Batches {
    pub(super) bytes: Pieces,
    /// How many events they have to their ends.
    pub(super) events: usize,
}

/// How many bytes the batches of a partition may take.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) size_max: usize,
    /// While the answer is empty: its own bound. Only that holds for its first batch, and none for the
    /// least that lets the consumer advance.
    pub(super) of_empty_answer: Option<usize>,
}

/// A batch that takes records while they fit.
struct Bounded {
    writer: Option<Writer>,
    /// About how large it gets if all records fit.
    size_likely: usize,
    size_max: usize,
    /// Whether it takes one record of any size.
    must_advance: bool,
}

impl Bounded {
    fn push(&mut self, record: NewRecord<'_>) -> bool {
        if let Some(writer) = &mut self.writer {
            return writer.push_within(record, self.size_max);
        }
        let mut writer = Writer::new(record.offset, record.time_ms);
        writer.reserve(self.size_likely.min(self.size_max));
        let fits =
            writer.push_within(record, if self.must_advance { usize::MAX } else { self.size_max });
        self.writer = fits.then_some(writer);
        fits
    }
}

impl Form {
    pub(super) fn adds_headers(self) -> bool {
        self.format != Format::Original
    }

    pub(super) fn work(self, event: &LogEvent) -> Work {
        match Head::of(&event.version.payload).ok().filter(|_| is_batch(event)) {
            Some(head) if self.adds_headers() && head.compression == 0 => Work::Rewrite,
            Some(head) if self.adds_headers() || (head.compression == ZSTD && !self.takes_zstd) => {
                Work::Decompress
            }
            _ => Work::Copy,
        }
    }

    /// Encodes events that are not hidden from the offset `from` on, as far as they fit.
    /// `replaced` has other keys and values for them.
    ///
    /// # Errors
    /// A stored batch cannot be read.
    pub(super) fn encode(
        self,
        events: &[LogEvent],
        replaced: Vec<Encoded>,
        from: u64,
        room: Room,
    ) -> Result<Batches, BatchError> {
        let (mut out, mut replaced) = (Batches::default(), replaced.into_iter());
        let finish =
            if self.format == Format::StampedLz4 { Writer::finish_lz4 } else { Writer::finish };
        for run in events.chunk_by(|one, next| !is_batch(one) && !is_batch(next)) {
            let (first, left) = (&run[0], room.size_max.saturating_sub(out.bytes.size()));
            let of_answer = room.of_empty_answer.filter(|_| out.bytes.size() == 0);
            let size_likely = run.iter().map(record_size).sum();
            let mut batch = Bounded {
                writer: None,
                size_likely,
                size_max: left,
                must_advance: of_answer.is_some(),
            };
            let whole = if !is_batch(first) {
                run.iter().take_while(|event| self.put(&mut batch, event, replaced.next())).count()
            } else if self.work(first) != Work::Copy {
                batch.size_max = of_answer.unwrap_or(left);
                usize::from(self.rewrite(&mut batch, first, from)?)
            } else if batch.must_advance || first.version.payload.len() <= left {
                out.bytes.extend(at_offset(&first.version.payload, first.offset));
                1
            } else {
                0
            };
            out.bytes.extend(batch.writer.map(finish));
            out.events += whole;
            if whole < run.len() {
                break;
            }
        }
        Ok(out)
    }

    /// Adds the records of a producer's batch from an offset on, with the added headers. Returns
    /// whether all fit.
    fn rewrite(self, out: &mut Bounded, event: &LogEvent, from: u64) -> Result<bool, BatchError> {
        let batch = Batch::open_checked(&event.version.payload)?;
        out.size_likely = batch.size() + EVENT_BYTES * batch.head.count as usize;
        let last = Annotation::span(&event.version.attributes) - 1;
        let mut stamp = StampText::default();
        for (count, record) in (1..).zip(batch.records()) {
            let record = record?;
            let offset = event.offset + record.place.cast_unsigned();
            // Clients skip an earlier record, but stop at an empty batch.
            if offset < from && count < batch.head.count {
                continue;
            }
            let own = sibling(event.version.stamp.0, record.place - i64::from(last));
            let added = [(STAMP_HEADER, Some(stamp.of(own)))];
            let added = &added[..usize::from(self.adds_headers())];
            // Nothing is allocated for a record without headers of its own.
            let all: Vec<_>;
            let headers = if record.header_count == 0 {
                added
            } else {
                let own = record.headers().filter(|(name, _)| !is_reserved(name));
                all = own.chain(added.iter().copied()).collect();
                &all
            };
            let (time_ms, key, value) = (record.time_ms, record.key, record.value);
            if !out.push(NewRecord { offset, time_ms, key, value, headers }) {
                return Ok(false);
            }
        }
        out.writer.as_mut().ok_or(BatchError::Invalid)?.extend_to(event.offset + u64::from(last));
        Ok(true)
    }

    /// Adds an event to a batch; returns whether it fits.
    fn put(self, out: &mut Bounded, event: &LogEvent, encoded: Option<Encoded>) -> bool {
        // Attributes are checked when they are written.
        let attributes = Attributes::decode(&event.version.attributes).unwrap_or_default();
        let time_ms = time_ms(event, &attributes);
        let is_keyless = attributes.headers.iter().any(|(name, _)| name == KEYLESS_HEADER);
        let stamp = self.adds_headers().then(|| event.version.stamp.0.to_string());
        let own = attributes.headers.iter().filter(|(name, _)| !is_reserved(name));
        let mut headers: Vec<_> = own.map(|(name, it)| (name.as_str(), it.as_deref())).collect();
        if let Some(stamp) = &stamp {
            headers.push((STAMP_HEADER, Some(stamp.as_bytes())));
            if event.marks.0.has(Marks::LATE) {
                headers.push((LATE_HEADER, Some(b"")));
            }
            if event.marks.0.has(Marks::AGAIN) {
                headers.push((AGAIN_HEADER, Some(b"")));
            }
            if Annotation::of(&event.version.attributes).role.is_expiry() {
                headers.push((EXPIRED_HEADER, Some(b"")));
            }
        }
        let Encoded { key, value } = encoded.unwrap_or_else(|| Encoded {
            key: (!is_keyless).then(|| event.key.0.clone()),
            value: (event.version.action == Action::Put).then(|| event.version.payload.0.clone()),
        });
        let (key, value) = (key.as_deref(), value.as_deref());
        out.push(NewRecord { offset: event.offset, time_ms, key, value, headers: &headers })
    }
}

fn is_batch(event: &LogEvent) -> bool {
    Annotation::of(&event.version.attributes).role.is_batch()
}
