//! [`Part`]: what a fetch has read of one partition.

use std::ops::Range;

use starling_event::Annotation;
use starling_storage::batch::placeholder;
use starling_wire::{LogBatch, LogEvent};

use crate::listeners::kafka::encode::{Encoded, Form, Room, record_size};
use crate::listeners::kafka::messages::{Code, FetchPartition, FetchedPartition};
use crate::listeners::kafka::protocol::Pieces;

/// A partition that is being read.
#[derive(Debug, Default)]
pub(super) struct Part {
    pub(super) partition: i32,
    pub(super) from: u64,
    pub(super) bytes_max: usize,
    /// The events read so far, without hidden ones.
    pub(super) events: Vec<LogEvent>,
    /// The approximate size of those events in the answer, in bytes.
    pub(super) size: usize,
    /// The next offset to read.
    pub(super) next: u64,
    /// One past the last event that is not hidden.
    pub(super) visible: u64,
    /// The end of the log; `None` until something was read.
    pub(super) end: Option<u64>,
    /// The partition accepts no more events for this answer.
    pub(super) is_full: bool,
    pub(super) error: Code,
    /// The range of offsets that the log had when the request arrived.
    pub(super) offsets: Range<u64>,
    /// Replacement keys and values for the events, if they are sent in envelopes.
    replaced: Vec<Encoded>,
    /// The events, encoded as record batches.
    pub(super) records: Pieces,
}

impl Part {
    pub(super) fn new(request: &FetchPartition) -> Self {
        let from = u64::try_from(request.offset);
        let error = if from.is_ok() { Code::None } else { Code::OffsetOutOfRange };
        let from = from.unwrap_or_default();
        let bytes_max = usize::try_from(request.bytes_max).unwrap_or_default();
        let partition = request.partition;
        Self { partition, from, bytes_max, next: from, visible: from, error, ..Self::default() }
    }

    /// Whether reading is finished: the partition has failed, is full, or is at the end of its log.
    pub(super) fn is_read(&self) -> bool {
        self.error != Code::None || self.is_full || self.end.is_some_and(|end| end <= self.next)
    }

    /// Whether the log had events for the consumer when the request arrived.
    pub(super) fn has_backlog(&self) -> bool {
        self.error == Code::None && self.from < self.offsets.end
    }

    /// Adds the events of a batch, each of which grows by `overhead` bytes as a record. `room` is
    /// roughly how many more bytes fit into the answer, and is reduced accordingly.
    pub(super) fn take(&mut self, batch: &LogBatch, overhead: usize, room: &mut usize) {
        self.end = Some(batch.end);
        for event in batch.events.iter() {
            self.is_full |= *room == 0;
            if self.is_full {
                return;
            }
            self.next = offset_after(event);
            self.visible = self.next;
            let size = record_size(event) + overhead;
            self.size += size;
            *room = room.saturating_sub(size);
            self.events.push(event.clone());
            // Stop if another event of the same size would not fit, instead of reading it for
            // nothing.
            self.is_full = self.bytes_max < self.size + size || *room < size;
        }
        if !self.is_full {
            self.next = batch.next;
        }
    }

    /// Keeps the first `count` events, and leaves the rest for the next request.
    fn keep(&mut self, count: usize) {
        if let Some(next) = self.events.get(count) {
            // A batch may begin before the offset that was asked for.
            self.next = next.offset.max(self.from);
            self.visible = self.next;
            self.events.truncate(count);
        }
    }

    /// Sends these records instead of the first events, and leaves the other events for the next
    /// request. An event whose record is `None` is skipped.
    pub(super) fn replace(&mut self, records: Vec<Option<Encoded>>) {
        self.keep(records.len());
        let all = std::mem::take(&mut self.events).into_iter().zip(records);
        (self.events, self.replaced) =
            all.filter_map(|(event, record)| Some((event, record?))).unzip();
    }

    /// Encodes the events as records, for an answer that already has `size` of at most `size_max`
    /// bytes. Returns the number of bytes added.
    pub(super) fn encode(&mut self, form: Form, size: usize, size_max: usize) -> usize {
        let room = Room {
            size_max: self.bytes_max.min(size_max.saturating_sub(size)),
            of_empty_answer: (size == 0).then_some(size_max),
        };
        match form.encode(&self.events, std::mem::take(&mut self.replaced), self.from, room) {
            Ok(batches) => {
                let is_whole = self.events.len() == batches.events;
                self.keep(batches.events);
                self.records = batches.bytes;
                // A consumer advances only by what it gets, so its commits would stay before the
                // locks, hidden events or events without an envelope that were read last.
                let after_records = self.events.last().map_or(self.from, offset_after);
                let passed = self.passed(form);
                if is_whole && after_records < passed {
                    self.records.extend([placeholder(passed - 1)]);
                }
            }
            Err(_) => self.error = Code::StorageError,
        }
        self.records.size()
    }

    /// The offset at which the consumer continues.
    fn passed(&self, form: Form) -> u64 {
        if form.skips_placeholders { self.next } else { self.visible }
    }

    pub(super) fn finish(self, form: Form) -> FetchedPartition {
        let end = match self.end {
            // The partition was not read, because the answer had no room for it.
            None => self.offsets.end.max(self.from),
            Some(end) if self.next < end => end,
            // Only locks and hidden events follow, if anything. Some programs read until a record is
            // the last one before this offset.
            Some(_) if self.from < self.visible => self.visible,
            // librdkafka would ignore a placeholder if this were the offset that it has asked for.
            Some(_) => self.passed(form),
        };
        let has_start = matches!(self.error, Code::None | Code::OffsetOutOfRange);
        let end = if self.error == Code::None { end.cast_signed() } else { -1 };
        FetchedPartition {
            partition: self.partition,
            error: self.error.for_log(),
            high_watermark: end,
            last_stable_offset: end,
            log_start: if has_start { self.offsets.start.cast_signed() } else { -1 },
            aborted: Vec::new(),
            preferred_replica: -1,
            records: self.records,
        }
    }
}

fn offset_after(event: &LogEvent) -> u64 {
    event.offset + u64::from(Annotation::span(&event.version.attributes))
}
