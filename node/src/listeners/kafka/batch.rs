//! Batches of records, version 2, as producers send them and consumers read them.
//!
//! Invariants:
//!
//! - A batch is untrusted: its records take up no more memory than it accounts for, and what it
//!   decompresses to is bounded.
//! - A written batch has at least one record: clients stop at an empty one.
//!
//! Source: Apache Kafka, "Message format"; snappy's framing is that of `snappy-java`.

use std::io::Read;

use bytes::{Buf, Bytes};

use super::messages::Code;

/// Bytes of a batch before its records.
const HEADER_SIZE: usize = 61;
/// The checksum covers what follows it.
const CHECKED_FROM: usize = 21;
/// Most records of a batch. Producers divide one that is refused as too large.
const RECORDS_MAX: i32 = 128 << 10;
/// A batch that may grow to this many bytes may have one header. Headers take up much more memory
/// than they have bytes.
const BYTES_PER_HEADER: usize = 16;
/// Most memory that decompressing zstd may take besides its result, in bytes; what its fastest and
/// default levels need.
const ZSTD_WINDOW_MAX: u64 = 8 << 20;
/// What `snappy-java` writes before its blocks, followed by two versions of 4 bytes.
const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0";

/// A header of a record. One without a value is not one with an empty value.
pub(super) type Header = (String, Option<Bytes>);

/// A record of a producer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) time_ms: i64,
    pub(super) key: Option<Bytes>,
    /// `None` deletes the key.
    pub(super) value: Option<Bytes>,
    pub(super) headers: Vec<Header>,
}

impl Record {
    /// Bytes of its contents.
    pub(super) fn size(&self) -> usize {
        let sized = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|(name, value)| 50 + name.len() + sized(value));
        sized(&self.key) + sized(&self.value) + headers.sum::<usize>()
    }
}

/// What a producer sends at once to a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    /// The producer, if it numbers its records; otherwise -1.
    pub(super) producer: i64,
    pub(super) epoch: i16,
    /// The number of the first record.
    pub(super) sequence: i32,
    pub(super) records: Vec<Record>,
}

fn corrupt<E>(_: E) -> Code {
    Code::CorruptMessage
}

/// Decodes the only batch in `bytes`. Compressed records may grow to `size_max` bytes.
///
/// # Errors
/// What to answer.
pub(super) fn decode(bytes: &Bytes, size_max: usize) -> Result<Batch, Code> {
    if bytes.len() < HEADER_SIZE {
        return Err(Code::CorruptMessage);
    }
    let mut head = bytes.clone();
    let mut body = head.split_off(HEADER_SIZE);
    head.advance(8);
    let size = usize::try_from(head.get_i32()).map_err(corrupt)?;
    head.advance(4);
    if head.get_i8() != 2 {
        return Err(Code::UnsupportedForMessageFormat);
    }
    // One batch a partition, as Kafka demands it of producers.
    let is_whole = size == bytes.len() - 12;
    if !is_whole || head.get_u32() != crc32c::crc32c(&bytes[CHECKED_FROM..]) {
        return Err(Code::CorruptMessage);
    }
    let attributes = head.get_i16();
    let (is_transactional, is_control) = (attributes & 0x10 != 0, attributes & 0x20 != 0);
    if is_transactional || is_control {
        return Err(Code::InvalidRecord);
    }
    head.advance(4);
    let first_ms = head.get_i64();
    head.advance(8);
    let (producer, epoch, sequence) = (head.get_i64(), head.get_i16(), head.get_i32());
    let count = head.get_i32();
    if RECORDS_MAX < count {
        return Err(Code::MessageTooLarge);
    }
    if let Some(grown) = decompress(attributes & 7, &body, size_max)? {
        body = grown;
    }
    let mut headers_max = size_max / BYTES_PER_HEADER;
    let records = (0..count).map(|_| record(&mut body, first_ms, &mut headers_max));
    let records = records.collect::<Result<Vec<_>, _>>()?;
    if records.is_empty() || !body.is_empty() {
        return Err(Code::InvalidRecord);
    }
    Ok(Batch { producer, epoch, sequence, records })
}

fn decompress(method: i16, bytes: &Bytes, size_max: usize) -> Result<Option<Bytes>, Code> {
    let read = |reader: &mut dyn Read| {
        let mut out = Vec::new();
        reader.take(size_max as u64 + 1).read_to_end(&mut out).map_err(corrupt)?;
        if size_max < out.len() { Err(Code::MessageTooLarge) } else { Ok(Some(out.into())) }
    };
    match method {
        0 => Ok(None),
        1 => read(&mut flate2::read::MultiGzDecoder::new(&bytes[..])),
        2 => unsnap(bytes, size_max).map(Some),
        3 => read(&mut lz4_flex::frame::FrameDecoder::new(&bytes[..])),
        4 => {
            use ruzstd::decoding::StreamingDecoder;
            let decoder = StreamingDecoder::new_with_max_window_size(&bytes[..], ZSTD_WINDOW_MAX);
            read(&mut decoder.map_err(corrupt)?)
        }
        _ => Err(Code::UnsupportedCompressionType),
    }
}

/// librdkafka sends one block, clients in Java a frame of blocks with their lengths.
fn unsnap(bytes: &Bytes, size_max: usize) -> Result<Bytes, Code> {
    let mut out = Vec::new();
    let mut block = |block: &[u8]| {
        let (size, before) = (snap::raw::decompress_len(block).map_err(corrupt)?, out.len());
        if size_max - before < size {
            return Err(Code::MessageTooLarge);
        }
        out.resize(before + size, 0);
        snap::raw::Decoder::new().decompress(block, &mut out[before..]).map_err(corrupt)
    };
    let Some(mut blocks) = bytes.strip_prefix(SNAPPY_MAGIC).and_then(|rest| rest.get(8..)) else {
        block(bytes)?;
        return Ok(out.into());
    };
    while !blocks.is_empty() {
        let size = usize::try_from(blocks.try_get_i32().map_err(corrupt)?).map_err(corrupt)?;
        let (taken, rest) = blocks.split_at_checked(size).ok_or(Code::CorruptMessage)?;
        block(taken)?;
        blocks = rest;
    }
    Ok(out.into())
}

fn record(body: &mut Bytes, first_ms: i64, headers_max: &mut usize) -> Result<Record, Code> {
    let size = usize::try_from(varint(body)?).map_err(corrupt)?;
    let mut record = take(body, size)?;
    // The attributes of a record have no meaning yet.
    record.try_get_i8().map_err(corrupt)?;
    let time_ms = first_ms.saturating_add(varint(&mut record)?);
    // The place in the batch, which the order gives too.
    varint(&mut record)?;
    let (key, value) = (sized(&mut record)?, sized(&mut record)?);
    let count = varint(&mut record)?;
    let left = headers_max.checked_sub(usize::try_from(count).map_err(corrupt)?);
    *headers_max = left.ok_or(Code::MessageTooLarge)?;
    let headers = (0..count).map(|_| {
        let name = sized(&mut record)?.ok_or(Code::InvalidRecord)?;
        let name = String::from_utf8(name.into()).map_err(|_| Code::InvalidRecord)?;
        Ok((name, sized(&mut record)?))
    });
    let headers = headers.collect::<Result<_, Code>>()?;
    Ok(Record { time_ms, key, value, headers })
}

fn take(bytes: &mut Bytes, size: usize) -> Result<Bytes, Code> {
    if bytes.len() < size { Err(Code::CorruptMessage) } else { Ok(bytes.split_to(size)) }
}

/// Bytes after their length; `None` for a length of -1.
fn sized(bytes: &mut Bytes) -> Result<Option<Bytes>, Code> {
    match varint(bytes)? {
        -1 => Ok(None),
        size => take(bytes, usize::try_from(size).map_err(corrupt)?).map(Some),
    }
}

fn varint(bytes: &mut Bytes) -> Result<i64, Code> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = bytes.try_get_u8().map_err(corrupt)?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    Err(Code::CorruptMessage)
}

/// A size or count as the protocol's numbers.
fn signed(size: usize) -> i64 {
    i64::try_from(size).expect("what is in memory")
}

fn put_varint(value: i64, out: &mut Vec<u8>) {
    let mut value = (value << 1 ^ value >> 63).cast_unsigned();
    while 0x80 <= value {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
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

/// Writes a batch for consumers, record by record.
#[derive(Debug)]
pub(super) struct BatchWriter {
    out: Vec<u8>,
    first: (u64, i64),
    last: (u64, i64),
    count: i32,
}

/// A record for a consumer.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordRef<'a> {
    pub(super) offset: u64,
    pub(super) time_ms: i64,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    pub(super) headers: &'a [(&'a str, Option<&'a [u8]>)],
}

impl BatchWriter {
    /// A batch that begins with this offset and time.
    pub(super) fn new(offset: u64, time_ms: i64) -> Self {
        let first = (offset, time_ms);
        Self { out: vec![0; HEADER_SIZE], first, last: first, count: 0 }
    }

    /// Adds a record. Offsets grow.
    pub(super) fn push(&mut self, record: RecordRef<'_>) {
        let RecordRef { offset, time_ms, key, value, headers } = record;
        let place = (offset - self.first.0).cast_signed();
        let since_ms = time_ms - self.first.1;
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
    }

    /// The encoded batch.
    ///
    /// # Panics
    /// If it has no records.
    pub(super) fn finish(mut self) -> Bytes {
        assert!(0 < self.count, "clients stop at an empty batch");
        let size = i32::try_from(self.out.len() - 12).expect("answers are bounded");
        let span = i32::try_from(self.last.0 - self.first.0).expect("answers are bounded");
        let mut head = Vec::with_capacity(HEADER_SIZE);
        head.extend_from_slice(&self.first.0.to_be_bytes());
        head.extend_from_slice(&size.to_be_bytes());
        // No epoch of a leader; version 2; the checksum comes last.
        head.extend_from_slice(&(-1_i32).to_be_bytes());
        head.push(2);
        head.extend_from_slice(&[0; 4]);
        // Not compressed, and with the times of producers.
        head.extend_from_slice(&0_i16.to_be_bytes());
        head.extend_from_slice(&span.to_be_bytes());
        head.extend_from_slice(&self.first.1.to_be_bytes());
        head.extend_from_slice(&self.last.1.to_be_bytes());
        // No producer, epoch or sequence.
        head.extend_from_slice(&[0xff; 14]);
        head.extend_from_slice(&self.count.to_be_bytes());
        self.out[..HEADER_SIZE].copy_from_slice(&head);
        let checksum = crc32c::crc32c(&self.out[CHECKED_FROM..]);
        self.out[CHECKED_FROM - 4..CHECKED_FROM].copy_from_slice(&checksum.to_be_bytes());
        self.out.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_bounded_by_what_a_batch_may_grow_to() {
        let mut writer = BatchWriter::new(0, 1);
        let headers = vec![("", None); 1000];
        let record =
            RecordRef { offset: 0, time_ms: 1, key: Some(b"key"), value: None, headers: &headers };
        writer.push(record);
        writer.push(RecordRef { offset: 1, ..record });
        let batch = writer.finish();
        let decoded = decode(&batch, 2000 * BYTES_PER_HEADER).unwrap();
        assert!(decoded.records.iter().all(|record| record.headers.len() == 1000));
        assert_eq!(decode(&batch, 1999 * BYTES_PER_HEADER), Err(Code::MessageTooLarge));
    }
}
