//! The encoding of write-ahead log records. See FORMAT.md, "Write-ahead log".
//!
//! Invariants:
//!
//! - Decoding accepts only what this file encodes: a valid checksum alone proves nothing.
//! - [`WalRecordRef`] copies nothing, as recovery reads millions of them. [`WalRecord`] shares its
//!   buffer, for callers that keep it.
//!
//! This file knows nothing of frames, files and syncs.

use bytes::Bytes;
use starling_clock::NodeId;

use crate::log::Record;
use crate::packed::{Arrival, KIND_EVENT, split_event};
use crate::partition_log::LogRecord;
use crate::{Event, packed, varint};
use starling_event::{DecodeError, EventRef, Reader};

/// Kinds of records; `packed` and `partition_log` have the others. DO NOT CHANGE or reuse a number:
/// they are on disk.
const KIND_HINT: u8 = 2;
const KIND_HINTS_DONE: u8 = 3;
const KIND_META: u8 = 4;

/// Bytes before the event in a hint record: kind, target, number.
pub(crate) const HINT_HEADER_SIZE: usize = 17;

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WalRecord {
    /// This replica applied the event as change `sequence`. `change` is the packed change.
    Event { sequence: u64, arrival: Arrival, event: Event, change: Bytes },
    /// Hold the event for `target` as its hint `sequence`. `hint` is the packed event.
    Hint { target: NodeId, sequence: u64, event: Event, hint: Bytes },
    /// `target` has its hints up to and including `up_to`.
    HintsDone { target: NodeId, up_to: u64 },
    /// A named value.
    Meta { name: String, value: Bytes },
    /// A change of the state of logs of partitions.
    Log(LogRecord),
}

/// A [`WalRecord`] that borrows its buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WalRecordRef<'a> {
    Event {
        sequence: u64,
        arrival: Arrival,
        event: EventRef<'a>,
        change: &'a [u8],
    },
    Hint {
        target: NodeId,
        sequence: u64,
        event: EventRef<'a>,
        hint: &'a [u8],
    },
    HintsDone {
        target: NodeId,
        up_to: u64,
    },
    Meta {
        name: &'a str,
        value: &'a [u8],
    },
    /// An encoded [`LogRecord`].
    Log(&'a [u8]),
}

impl WalRecord {
    /// Decodes a record.
    ///
    /// # Errors
    /// [`DecodeError`] if the record is malformed.
    pub(crate) fn decode(record: &Record) -> Result<Self, DecodeError> {
        let buffer = &record.payload;
        Ok(match WalRecordRef::decode(record.number, buffer)? {
            WalRecordRef::Event { sequence, arrival, event, change } => Self::Event {
                sequence,
                arrival,
                event: event.shared(buffer),
                change: buffer.slice_ref(change),
            },
            WalRecordRef::Hint { target, sequence, event, hint } => Self::Hint {
                target,
                sequence,
                event: event.shared(buffer),
                hint: buffer.slice_ref(hint),
            },
            WalRecordRef::HintsDone { target, up_to } => Self::HintsDone { target, up_to },
            WalRecordRef::Meta { name, value } => {
                Self::Meta { name: name.to_owned(), value: buffer.slice_ref(value) }
            }
            WalRecordRef::Log(record) => Self::Log(LogRecord::decode(record)?),
        })
    }
}

impl<'a> WalRecordRef<'a> {
    /// Decodes the record numbered `record`.
    ///
    /// # Errors
    /// [`DecodeError`] if the record is malformed.
    #[inline]
    pub(crate) fn decode(record: u64, bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut from = Reader(bytes);
        match from.u8()? {
            KIND_EVENT => {
                let (sequence, change) = split_event(record, bytes)?;
                let (arrival, event) = packed::change_in(change)?;
                Ok(Self::Event { sequence, arrival, event, change })
            }
            KIND_HINT => {
                let (target, sequence) = (NodeId(from.u64()?), from.u64()?);
                let hint = from.0;
                Ok(Self::Hint { target, sequence, event: packed::event_in(hint)?, hint })
            }
            KIND_HINTS_DONE if bytes.len() == 17 => {
                Ok(Self::HintsDone { target: NodeId(from.u64()?), up_to: from.u64()? })
            }
            KIND_META => {
                let (name, value) = decode_meta(&mut from)?;
                if !from.0.is_empty() {
                    return Err(DecodeError::Corrupt("meta length"));
                }
                Ok(Self::Meta { name, value })
            }
            kind if LogRecord::is_kind(kind) => Ok(Self::Log(bytes)),
            _ => Err(DecodeError::Corrupt("kind of record")),
        }
    }
}

/// Appends record `number`: an event applied as change `sequence`. Returns the size of the record
/// before the packed change.
pub(crate) fn encode_event(
    number: u64,
    sequence: u64,
    (arrival, event): (Arrival, &Event),
    out: &mut Vec<u8>,
) -> usize {
    let start = out.len();
    out.push(KIND_EVENT);
    // A difference is short, and nearly all records are events.
    varint::put(number.wrapping_sub(sequence), out);
    let size = out.len() - start;
    packed::put_change(arrival, event, out);
    size
}

/// Appends the record of a hint.
pub(crate) fn encode_hint(target: NodeId, sequence: u64, event: &Event, out: &mut Vec<u8>) {
    out.push(KIND_HINT);
    out.extend_from_slice(&target.0.to_le_bytes());
    out.extend_from_slice(&sequence.to_le_bytes());
    packed::put_event(event, out);
}

/// Appends the record of consumed hints.
pub(crate) fn encode_hints_done(target: NodeId, up_to: u64, out: &mut Vec<u8>) {
    out.push(KIND_HINTS_DONE);
    out.extend_from_slice(&target.0.to_le_bytes());
    out.extend_from_slice(&up_to.to_le_bytes());
}

/// Appends the record of a named value.
pub(crate) fn encode_named(name: &str, value: &[u8], out: &mut Vec<u8>) {
    out.push(KIND_META);
    encode_meta(name, value, out);
}

/// Appends a name and a value, after their lengths (two and four bytes).
pub(crate) fn encode_meta(name: &str, value: &[u8], out: &mut Vec<u8>) {
    let name_length = u16::try_from(name.len()).expect("bounded by META_NAME_SIZE_MAX");
    let value_length = u32::try_from(value.len()).expect("bounded by META_VALUE_SIZE_MAX");
    out.extend_from_slice(&name_length.to_le_bytes());
    out.extend_from_slice(&value_length.to_le_bytes());
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(value);
}

/// The reverse of [`encode_meta`].
pub(crate) fn decode_meta<'a>(from: &mut Reader<'a>) -> Result<(&'a str, &'a [u8]), DecodeError> {
    let (name_length, value_length) = (from.u16()?, from.u32()?);
    let (name, value) = (from.take(name_length.into())?, from.take(value_length as usize)?);
    Ok((str::from_utf8(name).map_err(|_| DecodeError::Corrupt("meta name"))?, value))
}
