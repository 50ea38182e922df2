//! [`LogWrite`]: compresses and writes published records of a [`super::RecordLog`] on any thread,
//! while the log stays in use.
//!
//! Invariants:
//!
//! - Until the write is returned, readers find its records in memory, and nothing else is written
//!   to the log's file.
//! - If it fails or is dropped, its records are still in memory, and the same place is written
//!   again.
//! - The sync, if requested, follows the write. If it fails, the log is unusable until restart.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::frame::{FrameHead, encode_frame, record_span};
use super::record_log::{COMPRESS_FROM, MARK_DISTANCE, Mark, in_memory};
use super::segment::write_failed;
use crate::{DiskFile, Error};

/// Larger buffers are freed.
const REUSED_BYTES_MAX: usize = 8 << 20;

/// Published records that are not written yet, each prefixed with its length. Append-only.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(super) records: Vec<u8>,
    /// Offsets in `records` where frames will begin; the first is 0.
    pub(super) marks: Vec<Mark>,
    /// One past the last record.
    pub(super) next: u64,
    read_to: ReadTo,
}

/// Where the last read of a batch ended. A follower continues there instead of skipping all records
/// since the last mark. Packs the number of records before that place, and their size in the lower
/// 32 bits. Initially the start of the batch.
#[derive(Debug, Default)]
struct ReadTo(AtomicU64);

impl ReadTo {
    fn get(&self) -> (u64, usize) {
        let place = self.0.load(Ordering::Relaxed);
        (place >> 32, usize::try_from(place & u64::from(u32::MAX)).expect("32 bits"))
    }

    /// Values that do not fit are not remembered.
    fn set(&self, records: u64, bytes: usize) {
        if let (Ok(records), Ok(bytes)) = (u32::try_from(records), u32::try_from(bytes)) {
            self.0.store(u64::from(records) << 32 | u64::from(bytes), Ordering::Relaxed);
        }
    }
}

impl Batch {
    /// An empty batch whose first record will get this number.
    pub(super) fn after(next: u64) -> Self {
        Self { next, ..Self::default() }
    }

    /// As [`Self::after`], in the memory of a batch that has had its use: new pages cost more than a copy.
    pub(super) fn reusing(old: Option<Arc<Self>>, next: u64) -> Self {
        let old = old.and_then(Arc::into_inner).map(|old| old.records);
        let mut records = old.filter(|it| it.capacity() <= REUSED_BYTES_MAX).unwrap_or_default();
        records.clear();
        Self { records, ..Self::after(next) }
    }

    /// The first record; `next` if there is none.
    pub(super) fn first(&self) -> u64 {
        self.marks.first().map_or(self.next, |mark| mark.number)
    }

    pub(super) fn has(&self, number: u64) -> bool {
        (self.first()..self.next).contains(&number)
    }

    /// Appends the frames of all records to `frames`, and their places to `marks`. Records below
    /// `durable` are on disk.
    pub(super) fn encode(
        &self,
        salt: u32,
        durable: u64,
        frames: &mut Vec<u8>,
        marks: &mut Vec<Mark>,
    ) {
        let end = Mark { number: self.next, offset: self.records.len() as u64 };
        let nexts = self.marks.iter().skip(1).chain([&end]);
        let parts = self.marks.iter().zip(nexts).flat_map(|(&from, &to)| {
            let large = self.large_record(from, to).unwrap_or(to);
            [(from, large), (large, to)]
        });
        for (from, to) in parts.filter(|(from, to)| from.number < to.number) {
            marks.push(Mark { number: from.number, offset: frames.len() as u64 });
            let count = to.number - from.number;
            let head = FrameHead { salt, number: from.number, count, durable };
            let records = &self.records[in_memory(from.offset)..in_memory(to.offset)];
            encode_frame(head, records, COMPRESS_FROM, frames);
        }
    }

    /// The last record between two marks, if it is large. It gets a frame of its own, so that
    /// reading the small records before it stays cheap.
    fn large_record(&self, from: Mark, to: Mark) -> Option<Mark> {
        (4 * MARK_DISTANCE < to.offset - from.offset).then(|| {
            let skip = |offset, _| record_span(&self.records, offset).expect("we encoded it").1;
            let offset = (from.number + 1..to.number).fold(in_memory(from.offset), skip);
            Mark { number: to.number - 1, offset: offset as u64 }
        })
    }

    /// The record with this number.
    pub(super) fn get(&self, number: u64) -> &[u8] {
        let (start, end) = record_span(&self.records, self.find(number)).expect("we encoded it");
        self.read_to.set(number + 1 - self.first(), end);
        &self.records[start..end]
    }

    /// Where the record with this number begins, with its length.
    fn find(&self, number: u64) -> usize {
        let mark = self.marks.partition_point(|mark| mark.number <= number) - 1;
        let Mark { number: mut at, offset } = self.marks[mark];
        let mut start = in_memory(offset);
        let (passed, read_to) = self.read_to.get();
        let passed = self.first() + passed;
        if at < passed && passed <= number {
            (at, start) = (passed, read_to);
        }
        while at < number {
            start = record_span(&self.records, start).expect("we encoded it").1;
            at += 1;
        }
        start
    }

    /// A copy of whole records from `number` on, with their lengths: at most `records_max`, and
    /// about `bytes_max` bytes.
    pub(super) fn from(&self, number: u64, records_max: usize, bytes_max: usize) -> Bytes {
        let span = |offset| record_span(&self.records, offset).expect("we encoded it");
        let start = self.find(number);
        let (mut end, mut records) = (start, 0);
        while end < self.records.len()
            && records < records_max
            && (records == 0 || end - start < bytes_max)
        {
            end = span(end).1;
            records += 1;
        }
        self.read_to.set(number + records as u64 - self.first(), end);
        Bytes::copy_from_slice(&self.records[start..end])
    }
}

/// Where the frames of a batch go.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) path: String,
    pub(super) offset: u64,
    pub(super) salt: u32,
    /// Records below this are on disk.
    pub(super) durable: u64,
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct LogWrite {
    pub(super) batch: Arc<Batch>,
    target: Target,
    syncs: bool,
    outcome: Option<Result<Written, Error>>,
}

/// The bytes written, and where frames begin in them.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) bytes: u64,
    pub(super) marks: Vec<Mark>,
    /// Whether these bytes, and all written to the file before, are on disk.
    pub(super) is_synced: bool,
}

impl LogWrite {
    pub(super) fn new(batch: Arc<Batch>, target: Target) -> Self {
        Self { batch, target, syncs: false, outcome: None }
    }

    /// Requests a sync of the file after the write.
    pub(crate) fn with_sync(&mut self) {
        self.syncs = true;
    }

    /// Runs the write; further calls do nothing.
    pub(crate) fn run(&mut self) {
        let Self { batch, target, syncs, outcome } = self;
        outcome.get_or_insert_with(|| {
            let Target { file, path, offset, salt, durable } = target;
            let (mut frames, mut marks) = (Vec::new(), Vec::new());
            batch.encode(*salt, *durable, &mut frames, &mut marks);
            file.write_at(&frames, *offset).map_err(Error::io("write", path))?;
            if *syncs {
                file.sync().map_err(write_failed("sync", path))?;
            }
            Ok(Written { bytes: frames.len() as u64, marks, is_synced: *syncs })
        });
    }

    /// The result; `None` if the write did not run.
    pub(super) fn end(self) -> (Arc<Batch>, Option<Result<Written, Error>>) {
        (self.batch, self.outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::super::record_log::mark;
    use super::*;
    use crate::varint;

    #[test]
    fn a_large_record_has_a_frame_of_its_own() {
        let mut batch = Batch::after(0);
        for size in [10, 10, 1 << 20, 1 << 20, 10, 10] {
            mark(&mut batch.marks, batch.next, batch.records.len() as u64);
            varint::put(size as u64, &mut batch.records);
            batch.records.resize(batch.records.len() + size, 7);
            batch.next += 1;
        }
        let mut frames = Vec::new();
        batch.encode(0, 0, &mut Vec::new(), &mut frames);
        assert!(frames.iter().map(|frame| frame.number).eq([0, 2, 3, 4]));
    }

    #[test]
    fn a_read_finds_its_records_wherever_the_last_one_ended() {
        let first = 1_000;
        let mut batch = Batch::after(first);
        let payload = |number: u64| {
            vec![number.to_le_bytes()[0]; usize::try_from(number * 37 % 700).unwrap()]
        };
        for round in 0..60 {
            for _ in 0..round % 7 {
                mark(&mut batch.marks, batch.next, batch.records.len() as u64);
                let payload = payload(batch.next);
                varint::put(payload.len() as u64, &mut batch.records);
                batch.records.extend_from_slice(&payload);
                batch.next += 1;
            }
            // Followers at the end, at the beginning and in between, in turn.
            for number in [batch.next - 1, first, first + round, batch.next - 1, first + round / 2]
            {
                if !batch.has(number) {
                    continue;
                }
                let records_max = usize::try_from(round % 3 + 1).unwrap();
                let bytes = batch.from(number, records_max, 1 << 20);
                let (mut at, mut expected) = (0, number);
                while at < bytes.len() {
                    let (start, end) = record_span(&bytes, at).unwrap();
                    assert_eq!(bytes[start..end], payload(expected), "{expected} of {number}");
                    (at, expected) = (end, expected + 1);
                }
                assert_eq!(expected, (number + records_max as u64).min(batch.next));
            }
        }
        assert!(batch.marks.len() > 1);
    }
}
