//! [`Batch`]: checks a producer's batch, and lists its records without copying them.
//!
//! Invariants:
//!
//! - A batch is untrusted: what it decompresses to is bounded, and nothing else is allocated.

use std::io::Read;

use bytes::{Buf, Bytes};
use ruzstd::decoding::StreamingDecoder;
use ruzstd::decoding::errors::FrameDecoderError;
use starling_event::SPAN_MAX;

use super::{CHECKED_FROM, HEADER_SIZE, LZ4, SIZE_LIMIT, ZSTD};
use crate::buffer;

/// Most memory that decompressing zstd may take besides its result, in bytes; what its fastest and
/// default levels need.
const ZSTD_WINDOW_MAX: u64 = 8 << 20;
/// What `snappy-java` writes before its blocks, followed by two versions of 4 bytes.
const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0";

/// What is wrong with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// Its lengths or its checksum are wrong.
    #[error("the batch is corrupt")]
    Corrupt,
    /// It is of another version.
    #[error("the batch is not of version 2")]
    Version,
    /// It is empty or transactional, or a header has no valid name.
    #[error("a record is invalid")]
    Invalid,
    /// It has too many records or bytes, or takes too much memory to decompress.
    #[error("the batch is too large")]
    TooLarge,
    /// Its compression is unknown.
    #[error("the compression is unknown")]
    Compression,
}

fn corrupt<E>(_: E) -> BatchError {
    BatchError::Corrupt
}

/// What a batch says before its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The producer, if it numbers its records; otherwise -1.
    pub producer: i64,
    /// The producer's epoch.
    pub epoch: i16,
    /// The number of the first record; negative if there is none.
    pub sequence: i32,
    /// The number of records: 1 to [`SPAN_MAX`].
    pub count: u32,
    /// The place of the last record, before any compaction.
    pub last_place: i32,
    /// How the records are compressed; 0 if they are not.
    pub compression: i16,
    first_ms: i64,
}

impl Head {
    /// Reads the head of the only batch in `bytes`, without checking the checksum.
    ///
    /// # Errors
    /// [`BatchError`].
    pub fn of(bytes: &[u8]) -> Result<Self, BatchError> {
        let mut head = bytes.get(8..HEADER_SIZE).ok_or(BatchError::Corrupt)?;
        let size = usize::try_from(head.get_i32()).map_err(corrupt)?;
        head.advance(4);
        if head.get_i8() != 2 {
            return Err(BatchError::Version);
        }
        // One batch a partition, as Kafka demands it of producers.
        if size != bytes.len() - 12 {
            return Err(BatchError::Corrupt);
        }
        head.advance(4);
        let (attributes, last_place, first_ms) = (head.get_i16(), head.get_i32(), head.get_i64());
        head.advance(8);
        let (producer, epoch, sequence) = (head.get_i64(), head.get_i16(), head.get_i32());
        let (is_transactional, is_control) = (attributes & 0x10 != 0, attributes & 0x20 != 0);
        let count = match u32::try_from(head.get_i32()) {
            Ok(count) if SPAN_MAX < count => return Err(BatchError::TooLarge),
            Ok(count @ 1..) if !is_transactional && !is_control => count,
            _ => return Err(BatchError::Invalid),
        };
        let compression = attributes & 7;
        Ok(Self { producer, epoch, sequence, count, last_place, compression, first_ms })
    }

    /// Whether the producer numbers its records.
    #[must_use]
    pub fn is_numbered(&self) -> bool {
        0 <= self.producer && 0 <= self.sequence
    }
}

/// A batch whose checksum holds, with its records decompressed.
#[derive(Clone, Debug)]
pub struct Batch {
    /// What it says before its records.
    pub head: Head,
    pub(super) body: Bytes,
    /// What follows the first frame of zstd. A stored batch has no records there.
    frames: Bytes,
}

/// A record, which borrows from its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// How far its offset is from the first one of the batch, as the producer says.
    pub place: i64,
    /// Its time, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// `None` deletes the key.
    pub value: Option<&'a [u8]>,
    /// The number of its headers.
    pub header_count: usize,
    headers: &'a [u8],
}

impl<'a> Record<'a> {
    /// Names and values. One without a value is not one with an empty value.
    pub fn headers(&self) -> impl Iterator<Item = (&'a str, Option<&'a [u8]>)> + use<'a> {
        let mut rest = self.headers;
        (0..self.header_count).map_while(move |_| header(&mut rest).ok())
    }
}

impl Batch {
    /// Opens the only batch in `bytes`. Compressed records may grow to `size_max` bytes.
    ///
    /// # Errors
    /// [`BatchError`].
    pub fn open(bytes: &Bytes, size_max: usize) -> Result<Self, BatchError> {
        let head = Head::of(bytes);
        if head != Err(BatchError::Version)
            && HEADER_SIZE <= bytes.len()
            && (&bytes[CHECKED_FROM - 4..]).get_u32() != crc32c::crc32c(&bytes[CHECKED_FROM..])
        {
            return Err(BatchError::Corrupt);
        }
        Self::with_head(head?, bytes, size_max)
    }

    /// As [`Self::open`], for a batch that was checked when it came and has had other checksums since.
    ///
    /// # Errors
    /// [`BatchError`].
    pub fn open_checked(bytes: &Bytes) -> Result<Self, BatchError> {
        Self::with_head(Head::of(bytes)?, bytes, SIZE_LIMIT)
    }

    fn with_head(head: Head, bytes: &Bytes, size_max: usize) -> Result<Self, BatchError> {
        let mut rest = bytes.slice(HEADER_SIZE..);
        let body = if head.compression == ZSTD {
            let mut body = Vec::new();
            read_frame(&mut rest, &mut body, size_max)?;
            body.into()
        } else {
            decompress(head.compression, std::mem::take(&mut rest), size_max)?
        };
        Ok(Self { head, body, frames: rest })
    }

    /// As [`Self::open`], for a batch from a producer, which may have [several frames](Self::has_several_frames).
    ///
    /// # Errors
    /// [`BatchError`].
    pub fn open_sent(bytes: &Bytes, size_max: usize) -> Result<Self, BatchError> {
        let mut batch = Self::open(bytes, size_max)?;
        if batch.has_several_frames() {
            let (mut rest, mut body) = (batch.frames.clone(), Vec::from(batch.body));
            while !rest.is_empty() {
                read_frame(&mut rest, &mut body, size_max)?;
            }
            batch.body = body.into();
        }
        Ok(batch)
    }

    /// Whether it has several frames of zstd. It must not be stored so: replicas read only the first.
    #[must_use]
    pub fn has_several_frames(&self) -> bool {
        !self.frames.is_empty()
    }

    /// Bytes of its records, decompressed.
    #[must_use]
    pub fn size(&self) -> usize {
        self.body.len()
    }

    /// Its records. An error is the last item.
    pub fn records(&self) -> impl Iterator<Item = Result<Record<'_>, BatchError>> {
        let (mut rest, mut left) = (&self.body[..], self.head.count);
        std::iter::from_fn(move || {
            left = left.checked_sub(1)?;
            let is_whole = |rest: &[u8]| left > 0 || rest.is_empty();
            let read = record(&mut rest, self.head.first_ms);
            let read =
                read.and_then(|it| if is_whole(rest) { Ok(it) } else { Err(BatchError::Invalid) });
            left = if read.is_ok() { left } else { 0 };
            Some(read)
        })
    }

    /// A part of one of its records, sharing the buffer.
    ///
    /// # Panics
    /// If the part is of no record of this batch.
    #[must_use]
    pub fn share(&self, part: &[u8]) -> Bytes {
        self.body.slice_ref(part)
    }
}

/// Adds all that `reader` has to `out`.
fn read_all(reader: &mut dyn Read, out: &mut Vec<u8>, size_max: usize) -> Result<(), BatchError> {
    reader.take((size_max - out.len()) as u64 + 1).read_to_end(out).map_err(corrupt)?;
    if size_max < out.len() { Err(BatchError::TooLarge) } else { Ok(()) }
}

/// Takes a frame of zstd off `bytes`, and adds its contents to `out`.
fn read_frame(bytes: &mut Bytes, out: &mut Vec<u8>, size_max: usize) -> Result<(), BatchError> {
    let mut rest = &bytes[..];
    if let [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] = rest {
        // A skippable frame.
        rest.advance(4);
        let size = rest.try_get_u32_le().map_err(corrupt)?;
        rest = rest.get(size as usize..).ok_or(BatchError::Corrupt)?;
    } else {
        let decoder = StreamingDecoder::new_with_max_window_size(&mut rest, ZSTD_WINDOW_MAX);
        let mut decoder = decoder.map_err(|error| match error {
            // Producers would send a corrupt batch again.
            FrameDecoderError::WindowSizeTooBig { .. } => BatchError::TooLarge,
            _ => BatchError::Corrupt,
        })?;
        read_all(&mut decoder, out, size_max)?;
    }
    *bytes = bytes.slice_ref(rest);
    Ok(())
}

fn decompress(method: i16, bytes: Bytes, size_max: usize) -> Result<Bytes, BatchError> {
    let read = |reader: &mut dyn Read| {
        let mut out = Vec::new();
        read_all(reader, &mut out, size_max).map(|()| out.into())
    };
    match method {
        0 => Ok(bytes),
        1 => read(&mut flate2::read::MultiGzDecoder::new(&bytes[..])),
        2 => unsnap(&bytes, size_max),
        LZ4 => read(&mut lz4_flex::frame::FrameDecoder::new(&bytes[..])),
        _ => Err(BatchError::Compression),
    }
}

/// librdkafka sends one block, clients in Java a frame of blocks with their lengths.
fn unsnap(bytes: &Bytes, size_max: usize) -> Result<Bytes, BatchError> {
    let mut out = Vec::new();
    let mut block = |block: &[u8]| {
        let (size, before) = (snap::raw::decompress_len(block).map_err(corrupt)?, out.len());
        if size_max - before < size {
            return Err(BatchError::TooLarge);
        }
        buffer::resize(&mut out, before + size);
        snap::raw::Decoder::new().decompress(block, &mut out[before..]).map_err(corrupt)
    };
    let Some(mut blocks) = bytes.strip_prefix(SNAPPY_MAGIC).and_then(|rest| rest.get(8..)) else {
        block(bytes)?;
        return Ok(out.into());
    };
    while !blocks.is_empty() {
        let size = usize::try_from(blocks.try_get_i32().map_err(corrupt)?).map_err(corrupt)?;
        let (taken, rest) = blocks.split_at_checked(size).ok_or(BatchError::Corrupt)?;
        block(taken)?;
        blocks = rest;
    }
    Ok(out.into())
}

fn record<'a>(body: &mut &'a [u8], first_ms: i64) -> Result<Record<'a>, BatchError> {
    let mut rest = sized(body)?.ok_or(BatchError::Corrupt)?;
    // The attributes of a record have no meaning yet.
    rest.try_get_i8().map_err(corrupt)?;
    let time_ms = first_ms.saturating_add(varint(&mut rest)?);
    let place = varint(&mut rest)?;
    let (key, value) = (sized(&mut rest)?, sized(&mut rest)?);
    let header_count = usize::try_from(varint(&mut rest)?).map_err(corrupt)?;
    let headers = rest;
    for _ in 0..header_count {
        header(&mut rest)?;
    }
    Ok(Record { place, time_ms, key, value, header_count, headers })
}

fn header<'a>(rest: &mut &'a [u8]) -> Result<(&'a str, Option<&'a [u8]>), BatchError> {
    let name = sized(rest)?.and_then(|name| str::from_utf8(name).ok());
    Ok((name.ok_or(BatchError::Invalid)?, sized(rest)?))
}

/// Bytes after their length; `None` for a length of -1.
#[inline]
fn sized<'a>(bytes: &mut &'a [u8]) -> Result<Option<&'a [u8]>, BatchError> {
    match varint(bytes)? {
        -1 => Ok(None),
        size => {
            let size = usize::try_from(size).map_err(corrupt)?;
            bytes.split_off(..size).ok_or(BatchError::Corrupt).map(Some)
        }
    }
}

#[inline]
fn varint(bytes: &mut &[u8]) -> Result<i64, BatchError> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first().ok_or(BatchError::Corrupt)?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    Err(BatchError::Corrupt)
}
