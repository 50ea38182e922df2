//! The packed event: the encoding of events in the three logs. See FORMAT.md, "Packed event" and
//! "Change".
//!
//! Invariants:
//!
//! - Packed bytes are untrusted: lengths are bounded before they are used.
//! - An event has a single packed form, and decoding copies nothing: key, attributes and payload
//!   share the input buffer.
//!
//! Messages between peers use the encoding of `event.rs`, whose fields have fixed offsets.

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};

use crate::{
    Event, KEY_SIZE_MAX, KeyspaceId, PAYLOAD_SIZE_LIMIT, Previous, Provenance, RequestId, varint,
};
use starling_event::{DecodeError, EventRef, Kind, Reader, array, put_array};

/// Bit of a change's first byte: the key had an earlier event here.
const HAS_PREVIOUS: u8 = 0x08;
/// Bit of a change's first byte: the request had an earlier event here.
const IS_AGAIN: u8 = 0x10;
/// Bit of a change's first byte: the write was blind, so only a bound of the key's earlier stamps is
/// known.
const IS_BLIND: u8 = 0x20;

/// The kind of write-ahead record that holds a change. It is defined here because the change log
/// reads such records from shared segments. DO NOT CHANGE it: it is on disk.
pub(crate) const KIND_EVENT: u8 = 1;

/// Largest packed change, without key and body.
pub(crate) const PACKED_OVERHEAD_MAX: usize = 90;

/// The fields of a change besides its event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Arrival {
    pub(crate) provenance: Provenance,
    /// The key's newest stamp before this change.
    pub(crate) previous: Previous,
    /// The greatest stamp of the request's earlier events.
    pub(crate) again: Option<Stamp>,
}

/// Builds everything before key and body, so that it is appended at once.
struct Head {
    bytes: [u8; PACKED_OVERHEAD_MAX],
    size: usize,
}

impl Head {
    fn new() -> Self {
        Self { bytes: [0; PACKED_OVERHEAD_MAX], size: 0 }
    }

    fn put<const N: usize>(&mut self, field: [u8; N]) {
        put_array(&mut self.bytes, self.size, field);
        self.size += N;
    }

    fn put_number(&mut self, number: u64) {
        self.size += varint::put_in(number, &mut self.bytes[self.size..]);
    }

    fn put_stamp(&mut self, stamp: Stamp) {
        self.put(stamp.time.packed().to_le_bytes());
        self.put_number(stamp.node.0);
    }

    /// Appends the head and the event. The body extends to the end of the record.
    fn put_event(mut self, event: &Event, out: &mut Vec<u8>) {
        let event = event.borrow();
        assert!((1..=KEY_SIZE_MAX).contains(&event.key.len()));
        assert!(event.payload.len() <= PAYLOAD_SIZE_LIMIT);
        self.put([event.kind().to_u8()]);
        self.put(event.keyspace.0.to_le_bytes());
        self.put(event.request.client.to_le_bytes());
        self.put_stamp(event.stamp);
        self.put_number(event.request.sequence);
        self.put_number(u64::from(event.partition));
        self.put_number(event.key.len() as u64);
        out.reserve(self.size + event.key.len() + event.body_len());
        out.extend_from_slice(&self.bytes[..self.size]);
        out.extend_from_slice(event.key);
        event.put_body(out);
    }
}

/// Appends the event. The body extends to the end of the record.
///
/// # Panics
/// If key, attributes or payload are over the format's limits; callers check their input.
pub(crate) fn put_event(event: &Event, out: &mut Vec<u8>) {
    Head::new().put_event(event, out);
}

/// Appends a change.
pub(crate) fn put_change(arrival: Arrival, event: &Event, out: &mut Vec<u8>) {
    let Arrival { provenance, previous, again } = arrival;
    let mut head = Head::new();
    let (previous_bit, previous) = match previous {
        Previous::Absent => (0, None),
        Previous::Known(stamp) => (HAS_PREVIOUS, Some(stamp)),
        Previous::AtMost(bound) => (IS_BLIND, Some(bound)),
    };
    let again_bit = if again.is_some() { IS_AGAIN } else { 0 };
    head.put([provenance as u8 | previous_bit | again_bit]);
    for stamp in [previous, again].into_iter().flatten() {
        head.put_stamp(stamp);
    }
    head.put_event(event, out);
}

/// Bytes of an event's fixed-size fields: kind, keyspace, client, and the time of the stamp.
const FIXED_SIZE: usize = 1 + 8 + 8 + 8;

/// Reads the rest of a stamp with this time.
#[inline]
fn take_stamp(from: &mut Reader<'_>, time: [u8; 8]) -> Result<Stamp, DecodeError> {
    let time = HybridTime::from_packed(u64::from_le_bytes(time));
    Ok(Stamp::new(time.ok_or(DecodeError::Corrupt("stamp"))?, NodeId(from.varint()?)))
}

#[inline]
fn take_optional_stamp(
    from: &mut Reader<'_>,
    is_there: bool,
) -> Result<Option<Stamp>, DecodeError> {
    if !is_there {
        return Ok(None);
    }
    let time = from.array()?;
    take_stamp(from, time).map(Some)
}

#[expect(
    clippy::inline_always,
    reason = "what it returns would go through memory, which takes longer"
)]
#[inline(always)]
fn take_event(mut from: Reader<'_>) -> Result<EventRef<'_>, DecodeError> {
    let fixed = from.array::<FIXED_SIZE>()?;
    let kind = Kind::from_u8(fixed[0]).ok_or(DecodeError::Corrupt("kind"))?;
    let keyspace = KeyspaceId(u64::from_le_bytes(array(&fixed, 1)));
    let client = u64::from_le_bytes(array(&fixed, 9));
    let stamp = take_stamp(&mut from, array(&fixed, 17))?;
    let sequence = from.varint()?;
    let partition = u32::try_from(from.varint()?).map_err(|_| DecodeError::Corrupt("partition"))?;
    let key_length = usize::try_from(from.varint()?).unwrap_or(usize::MAX);
    if !(1..=KEY_SIZE_MAX).contains(&key_length) {
        return Err(DecodeError::Corrupt("key length"));
    }
    let key = from.take(key_length)?;
    let (attributes, payload) = kind.split(from.0)?;
    Ok(EventRef {
        partition,
        keyspace,
        key,
        stamp,
        request: RequestId { client, sequence },
        repeated: kind.is_repeated(),
        action: kind.action(),
        attributes,
        payload,
    })
}

/// Decodes an event that fills `bytes`; the reverse of [`put_event`].
///
/// # Errors
/// [`DecodeError`] if the bytes are malformed.
pub(crate) fn event(bytes: &Bytes) -> Result<Event, DecodeError> {
    Ok(event_in(bytes)?.shared(bytes))
}

/// As [`event`], but borrows from `bytes`.
///
/// # Errors
/// [`DecodeError`] if the bytes are malformed.
#[inline]
pub(crate) fn event_in(bytes: &[u8]) -> Result<EventRef<'_>, DecodeError> {
    take_event(Reader(bytes))
}

/// Decodes a change that fills `bytes`; the reverse of [`put_change`].
///
/// # Errors
/// [`DecodeError`] if the bytes are malformed.
pub(crate) fn change(bytes: &Bytes) -> Result<(Arrival, Event), DecodeError> {
    let (arrival, event) = change_in(bytes)?;
    Ok((arrival, event.shared(bytes)))
}

/// As [`change`], but borrows from `bytes`.
///
/// # Errors
/// [`DecodeError`] if the bytes are malformed.
#[inline]
pub(crate) fn change_in(bytes: &[u8]) -> Result<(Arrival, EventRef<'_>), DecodeError> {
    let mut from = Reader(bytes);
    let first = from.u8()?;
    let provenance = Provenance::from_u8(first & !(HAS_PREVIOUS | IS_AGAIN | IS_BLIND));
    let provenance = provenance.ok_or(DecodeError::Corrupt("provenance"))?;
    let stamp = take_optional_stamp(&mut from, first & (HAS_PREVIOUS | IS_BLIND) != 0)?;
    let previous = match (stamp, first & (HAS_PREVIOUS | IS_BLIND)) {
        (None, _) => Previous::Absent,
        (Some(stamp), HAS_PREVIOUS) => Previous::Known(stamp),
        (Some(bound), IS_BLIND) => Previous::AtMost(bound),
        (Some(_), _) => return Err(DecodeError::Corrupt("previous stamp")),
    };
    let again = take_optional_stamp(&mut from, first & IS_AGAIN != 0)?;
    Ok((Arrival { provenance, previous, again }, take_event(from)?))
}

/// The sequence and the packed change of write-ahead record `number`, if that is an event.
///
/// # Errors
/// [`DecodeError`] if the record is malformed.
#[inline]
pub(crate) fn change_in_record(
    number: u64,
    record: &[u8],
) -> Result<Option<(u64, &[u8])>, DecodeError> {
    (record.first() == Some(&KIND_EVENT)).then(|| split_event(number, record)).transpose()
}

/// As [`change_in_record`], for a record of [`KIND_EVENT`].
#[inline]
pub(crate) fn split_event(number: u64, record: &[u8]) -> Result<(u64, &[u8]), DecodeError> {
    let mut from = Reader(&record[1..]);
    Ok((number.wrapping_sub(from.varint()?), from.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use starling_event::testing::{any_event, any_stamp};

    fn any_previous() -> impl Strategy<Value = Previous> {
        prop_oneof![
            Just(Previous::Absent),
            any_stamp().prop_map(Previous::Known),
            any_stamp().prop_map(Previous::AtMost),
        ]
    }

    proptest! {
        #[test]
        fn changes_roundtrip(
            provenance in 0..=7u8, previous in any_previous(),
            again in prop::option::of(any_stamp()), packed in any_event(),
        ) {
            let provenance = Provenance::from_u8(provenance).unwrap();
            let arrival = Arrival { provenance, previous, again };
            let mut bytes = Vec::new();
            put_change(arrival, &packed, &mut bytes);
            prop_assert!(bytes.len() <= PACKED_OVERHEAD_MAX + packed.key.len() + packed.borrow().body_len());
            let bytes = Bytes::from(bytes);
            let payload = packed.payload.len();
            prop_assert_eq!(change(&bytes), Ok((arrival, packed)));
            for cut in 0..bytes.len() - payload {
                prop_assert!(change(&bytes.slice(..cut)).is_err(), "cut at {}", cut);
            }
        }

        #[test]
        fn any_bytes_are_decoded_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            if let Ok(packed) = event(&Bytes::from(bytes.clone())) {
                let mut again = Vec::new();
                put_event(&packed, &mut again);
                prop_assert_eq!(again, bytes);
            }
        }
    }
}
