//! [`Writer`]: makes a batch of records.
//!
//! Invariants:
//!
//! - A written batch has at least one record: clients stop at an empty one.

use std::io::Write;

use bytes::Bytes;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};

use super::{CHECKED_FROM, HEADER_SIZE, Head, LZ4, Record};
use crate::varint;

/// A stored batch as consumers get it at this offset: a new beginning, and the rest. The checksum covers
/// neither the offset nor the leader's epoch.
#[must_use]
pub fn at_offset(batch: &Bytes, offset: u64) -> [Bytes; 2] {
    let size = batch.get(8..12).unwrap_or_default();
    let start = [&offset.to_be_bytes(), size, &(-1_i32).to_be_bytes()].concat();
    [start.into(), batch.slice(batch.len().min(16)..)]
}

/// A batch that takes a consumer past `offset` without giving it a record. It is the marker with
/// which Kafka ends a transaction: clients skip that, whereas they stop at an empty batch.
#[must_use]
pub fn placeholder(offset: u64) -> Bytes {
    const TRANSACTIONAL: i16 = 1 << 4;
    const CONTROL: i16 = 1 << 5;
    // Both begin with their version. The key says "commit", and the value has a coordinator's epoch.
    let (key, value) = (Some(&[0, 0, 0, 1][..]), Some(&[0; 6][..]));
    let mut writer = Writer::new(offset, 0).numbered(0, 0, -1);
    writer.push(NewRecord { offset, time_ms: 0, key, value, headers: &[] });
    writer.seal(TRANSACTIONAL | CONTROL)
}

/// A size or count as the protocol's numbers.
fn signed(size: usize) -> i64 {
    i64::try_from(size).expect("what is in memory")
}

fn put_varint(value: i64, out: &mut Vec<u8>) {
    varint::put((value << 1 ^ value >> 63).cast_unsigned(), out);
}

fn varint_size(value: i64) -> usize {
    let value = (value << 1 ^ value >> 63).cast_unsigned();
    (64 - (value | 1).leading_zeros() as usize).div_ceil(7)
}

fn put_sized(bytes: Option<&[u8]>, out: &mut Vec<u8>) {
    put_varint(bytes.map_or(-1, |bytes| signed(bytes.len())), out);
    out.extend_from_slice(bytes.unwrap_or_default());
}

fn sized_size(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint_size(signed(bytes.len())) + bytes.len())
}

/// Writes a batch, record by record.
#[derive(Debug)]
pub struct Writer {
    out: Vec<u8>,
    first: (u64, i64),
    last: (u64, i64),
    count: i32,
    /// The producer, its epoch, and the number of the first record.
    producer: (i64, i16, i32),
}

/// A record to write.
#[derive(Clone, Copy, Debug)]
pub struct NewRecord<'a> {
    /// Its offset.
    pub offset: u64,
    /// Its time, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// `None` deletes the key.
    pub value: Option<&'a [u8]>,
    /// Names and values.
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
}

impl Writer {
    /// A batch that begins with this offset and time.
    #[must_use]
    pub fn new(offset: u64, time_ms: i64) -> Self {
        let first = (offset, time_ms);
        Self { out: vec![0; HEADER_SIZE], first, last: first, count: 0, producer: (-1, -1, -1) }
    }

    /// The same as a batch of a producer, whose first record has the number `sequence`.
    #[must_use]
    pub fn numbered(self, producer: i64, epoch: i16, sequence: i32) -> Self {
        Self { producer: (producer, epoch, sequence), ..self }
    }

    /// A batch for some records of another one, whose first offset counts as 0.
    #[must_use]
    pub fn like(head: &Head, time_ms: i64) -> Self {
        Self::new(0, time_ms).numbered(head.producer, head.epoch, head.sequence)
    }

    /// Makes room for this many more bytes of records.
    pub fn reserve(&mut self, size: usize) {
        self.out.reserve(size);
    }

    /// Adds a record of another batch at this offset.
    pub fn copy(&mut self, offset: u64, record: &Record<'_>) {
        let (Record { time_ms, key, value, .. }, headers) =
            (*record, record.headers().collect::<Vec<_>>());
        self.push(NewRecord { offset, time_ms, key, value, headers: &headers });
    }

    /// Lets the batch end at this offset, so that consumers go on after it.
    pub fn extend_to(&mut self, offset: u64) {
        self.last.0 = offset.max(self.last.0);
    }

    /// Adds a record. Offsets grow.
    pub fn push(&mut self, record: NewRecord<'_>) {
        self.push_within(record, usize::MAX);
    }

    /// Adds a record unless the batch would then have over `size_max` bytes; returns whether it has.
    pub fn push_within(&mut self, record: NewRecord<'_>, size_max: usize) -> bool {
        let NewRecord { offset, time_ms, key, value, headers } = record;
        let place = (offset - self.first.0).cast_signed();
        let since_ms = time_ms.saturating_sub(self.first.1);
        let header_size = |&(name, value): &(&str, Option<&[u8]>)| {
            sized_size(Some(name.as_bytes())) + sized_size(value)
        };
        let size = 1
            + varint_size(since_ms)
            + varint_size(place)
            + sized_size(key)
            + sized_size(value)
            + varint_size(signed(headers.len()))
            + headers.iter().map(header_size).sum::<usize>();
        let out = &mut self.out;
        if size_max < out.len() + varint_size(signed(size)) + size {
            return false;
        }
        put_varint(signed(size), out);
        out.push(0);
        put_varint(since_ms, out);
        put_varint(place, out);
        put_sized(key, out);
        put_sized(value, out);
        put_varint(signed(headers.len()), out);
        for (name, value) in headers {
            put_sized(Some(name.as_bytes()), out);
            put_sized(*value, out);
        }
        self.last = (offset, self.last.1.max(time_ms));
        self.count += 1;
        true
    }

    /// The encoded batch.
    ///
    /// # Panics
    /// If it has no records.
    #[must_use]
    pub fn finish(self) -> Bytes {
        self.seal(0)
    }

    /// As [`Self::finish`], compressed with lz4 if that makes it smaller.
    #[must_use]
    pub fn finish_lz4(self) -> Bytes {
        let (head, records) = self.out.split_at(HEADER_SIZE);
        // Independent blocks of this size are what Kafka writes, and so what all clients read.
        let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
        let mut encoder = FrameEncoder::with_frame_info(frame, head.to_vec());
        encoder.write_all(records).expect("memory takes any bytes");
        let out = encoder.finish().expect("memory takes any bytes");
        if out.len() < self.out.len() { Self { out, ..self }.seal(LZ4) } else { self.finish() }
    }

    /// The batch that replaces a stored one of `size` bytes. Not every consumer has lz4, so it is compressed only if it
    /// might otherwise outgrow the limits that the stored one has kept.
    #[must_use]
    pub fn finish_within(self, size: usize) -> Bytes {
        if self.out.len() <= size.max(1 << 20) { self.finish() } else { self.finish_lz4() }
    }

    fn seal(mut self, attributes: i16) -> Bytes {
        assert!(self.count > 0, "clients stop at an empty batch");
        let size = i32::try_from(self.out.len() - 12).expect("answers are bounded");
        let span = i32::try_from(self.last.0 - self.first.0).expect("answers are bounded");
        let mut head = Vec::with_capacity(HEADER_SIZE);
        head.extend_from_slice(&self.first.0.to_be_bytes());
        head.extend_from_slice(&size.to_be_bytes());
        // No epoch of a leader; version 2; the checksum comes last.
        head.extend_from_slice(&(-1_i32).to_be_bytes());
        head.push(2);
        head.extend_from_slice(&[0; 4]);
        // With the times of producers.
        head.extend_from_slice(&attributes.to_be_bytes());
        head.extend_from_slice(&span.to_be_bytes());
        head.extend_from_slice(&self.first.1.to_be_bytes());
        head.extend_from_slice(&self.last.1.to_be_bytes());
        let (producer, epoch, sequence) = self.producer;
        head.extend_from_slice(&producer.to_be_bytes());
        head.extend_from_slice(&epoch.to_be_bytes());
        head.extend_from_slice(&sequence.to_be_bytes());
        head.extend_from_slice(&self.count.to_be_bytes());
        self.out[..HEADER_SIZE].copy_from_slice(&head);
        let checksum = crc32c::crc32c(&self.out[CHECKED_FROM..]);
        self.out[CHECKED_FROM - 4..CHECKED_FROM].copy_from_slice(&checksum.to_be_bytes());
        self.out.into()
    }
}
