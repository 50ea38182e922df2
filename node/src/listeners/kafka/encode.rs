//! The events of a log as batches for a consumer.
//!
//! Invariants:
//!
//! - A producer's batch stays one batch with all its offsets, so a consumer gets past it even if
//!   compaction has removed its last records.
//! - Its records are taken from the batch itself: the events that stand for them lack keys and
//!   headers that do not fit.

use std::fmt::Write;

use bytes::Bytes;
use starling_event::{Annotation, Attributes, Marks, Role, sibling};
use starling_storage::batch::{
    Batch, BatchError, Head, KEYLESS_HEADER, NewRecord, SIZE_LIMIT, Writer, at_offset,
};
use starling_wire::{Action, LogEvent};

/// About what an event takes up besides its key, value and attributes.
const EVENT_BYTES: usize = 50;
/// Header of records with the stamp of the event.
const STAMP_HEADER: &str = "starling.stamp";
/// Header of records that may come after newer ones of their key. It is empty, not null: some
/// clients cannot read that.
const LATE_HEADER: &str = "starling.late";
/// Header of records that repeat an earlier one after another event of their key.
const AGAIN_HEADER: &str = "starling.again";
/// Header of the tombstone of a value that has expired. It is empty.
const EXPIRED_HEADER: &str = "starling.expired";
/// Kafka's number for this compression.
const ZSTD: i16 = 4;

/// Headers that the node adds. Those of producers are dropped: a consumer may produce what it read.
pub(super) fn is_reserved(header: &str) -> bool {
    [STAMP_HEADER, LATE_HEADER, AGAIN_HEADER, EXPIRED_HEADER, KEYLESS_HEADER].contains(&header)
}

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

/// What it takes to encode an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    Copy,
    /// Each record of a batch is written anew.
    Rewrite,
    /// The same, and the batch may grow a lot.
    Decompress,
}

/// How a consumer gets records.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Form {
    pub(super) adds_headers: bool,
    /// Whether the version of its request allows that compression.
    pub(super) takes_zstd: bool,
}

/// The first events of a partition as batches.
#[derive(Debug, Default)]
pub(super) struct Batches {
    pub(super) bytes: Vec<u8>,
    /// How many events they have.
    pub(super) events: usize,
}

impl Form {
    pub(super) fn work(self, event: &LogEvent) -> Work {
        match Head::of(&event.version.payload).ok().filter(|_| is_batch(event)) {
            Some(head) if self.adds_headers && head.compression == 0 => Work::Rewrite,
            Some(head) if self.adds_headers || (head.compression == ZSTD && !self.takes_zstd) => {
                Work::Decompress
            }
            _ => Work::Copy,
        }
    }

    /// Encodes events that are not hidden, but no more batches once there are `size_max` bytes.
    /// `replaced` has other keys and values for them.
    ///
    /// # Errors
    /// A stored batch cannot be read.
    pub(super) fn encode(
        self,
        events: &[LogEvent],
        replaced: Vec<Encoded>,
        size_max: usize,
    ) -> Result<Batches, BatchError> {
        let bytes = Vec::with_capacity(events.iter().map(record_size).sum());
        let (mut out, mut replaced) = (Batches { bytes, events: 0 }, replaced.into_iter());
        for run in events.chunk_by(|one, next| !is_batch(one) && !is_batch(next)) {
            if size_max <= out.bytes.len() {
                break;
            }
            let first = &run[0];
            if !is_batch(first) {
                let mut writer = None;
                for event in run {
                    self.put(&mut writer, event, replaced.next());
                }
                out.bytes.extend_from_slice(&writer.map(Writer::finish).unwrap_or_default());
            } else if self.work(first) == Work::Copy {
                at_offset(&first.version.payload, first.offset, &mut out.bytes);
            } else {
                out.bytes.extend_from_slice(&self.rewrite(first)?);
            }
            out.events += run.len();
        }
        Ok(out)
    }

    /// A producer's batch, uncompressed and with the added headers.
    fn rewrite(self, event: &LogEvent) -> Result<Bytes, BatchError> {
        let batch = Batch::open(&event.version.payload, SIZE_LIMIT)?;
        let last = Annotation::span(&event.version.attributes) - 1;
        let (mut writer, mut stamp) = (None, String::new());
        for record in batch.records() {
            let record = record?;
            stamp.clear();
            let own = sibling(event.version.stamp.0, record.place - i64::from(last));
            write!(stamp, "{own}").expect("memory takes any text");
            let added = [(STAMP_HEADER, Some(stamp.as_bytes()))];
            let added = &added[..usize::from(self.adds_headers)];
            // Nothing is allocated for a record without headers of its own.
            let mut all: Vec<_> = record.headers().filter(|(name, _)| !is_reserved(name)).collect();
            let headers = if all.is_empty() {
                added
            } else {
                all.extend_from_slice(added);
                &all
            };
            let offset = event.offset + record.place.cast_unsigned();
            let (time_ms, key, value) = (record.time_ms, record.key, record.value);
            let writer = writer.get_or_insert_with(|| Writer::new(event.offset, time_ms));
            writer.push(NewRecord { offset, time_ms, key, value, headers });
        }
        let mut writer = writer.ok_or(BatchError::Invalid)?;
        writer.extend_to(event.offset + u64::from(last));
        Ok(writer.finish())
    }

    /// Adds an event to a batch.
    fn put(self, writer: &mut Option<Writer>, event: &LogEvent, encoded: Option<Encoded>) {
        // Attributes are checked when they are written.
        let attributes = Attributes::decode(&event.version.attributes).unwrap_or_default();
        let time_ms = time_ms(event, &attributes);
        let is_keyless = attributes.headers.iter().any(|(name, _)| name == KEYLESS_HEADER);
        let stamp = self.adds_headers.then(|| event.version.stamp.0.to_string());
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
        let writer = writer.get_or_insert_with(|| Writer::new(event.offset, time_ms));
        let (key, value) = (key.as_deref(), value.as_deref());
        writer.push(NewRecord { offset: event.offset, time_ms, key, value, headers: &headers });
    }
}

fn is_batch(event: &LogEvent) -> bool {
    matches!(Annotation::of(&event.version.attributes).role, Role::Batch { .. })
}
