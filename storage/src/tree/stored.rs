//! [`Stored`]: an event without its internal key, as kept in memtables and tables. See `FORMAT.md`,
//! "Stored value".
//!
//! Invariants:
//!
//! - Internal key and stored value together are exactly the event.
//! - Tables use the short form, which fits a tenth more events into a cached block, for events
//!   without attributes. Memtables use the plain form. Readers accept both.
//! - The body is valid: its kind says how to split it.
//! - In a table, a large payload may be a [`Place`] instead. A [`Stored`] has the payload itself.

use bytes::Bytes;
use starling_clock::Stamp;

use super::internal_key;
use super::values::Place;
use starling_event::{Event, EventRef, KeyspaceId, Kind, Reader, RequestId, put_array};

/// Bytes before the body in the plain form, and at most in the short form.
pub(crate) const STORED_HEADER_SIZE: usize = 17;

/// The first byte of a short header is at least this. It holds the kind, which has no attributes, a
/// bit for "no client", and from this bit on the size of the sequence plus one.
const SHORT: u8 = 1 << LENGTH_SHIFT;
/// This byte comes before the plain form of an event whose payload is a [`Place`].
const PLACED: u8 = 0;
const KIND: u8 = 0x07;
const NO_CLIENT: u8 = 0x08;
const LENGTH_SHIFT: u32 = 4;

/// Field name, offset, size: the table of `FORMAT.md`, which a test compares.
#[cfg(test)]
pub(crate) const LAYOUT: [(&str, usize, usize); 3] =
    [("kind", 0, 1), ("client", 1, 8), ("sequence", 9, 8)];

/// Kind, request and body of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) kind: Kind,
    pub(crate) request: RequestId,
    /// Attributes and payload.
    pub(crate) body: Bytes,
}

/// A [`Stored`] with a borrowed body, so that a flush or merge copies each body only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredRef<'a> {
    pub(crate) kind: Kind,
    pub(crate) request: RequestId,
    pub(crate) body: &'a [u8],
    /// Whether the body ends with a [`Place`] instead of the payload.
    pub(crate) is_placed: bool,
}

/// A header in a table.
pub(crate) struct TableHeader {
    bytes: [u8; 1 + STORED_HEADER_SIZE],
    size: usize,
}

impl TableHeader {
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.size]
    }
}

/// Calls `insert` with everything before the payload of the event's plain form, for memtables.
#[inline]
pub(crate) fn with_head<T>(event: &EventRef<'_>, insert: impl FnOnce(&[u8]) -> T) -> T {
    let header = StoredRef::new(event.kind(), event.request, &[]).header();
    if event.attributes.is_empty() {
        return insert(&header);
    }
    let mut head = header.to_vec();
    event.put_attributes(&mut head);
    insert(&head)
}

impl<'a> StoredRef<'a> {
    /// One whose body has the payload itself.
    #[inline]
    pub(crate) fn new(kind: Kind, request: RequestId, body: &'a [u8]) -> Self {
        Self { kind, request, body, is_placed: false }
    }

    /// Decodes a header in either form, and the body; `None` if they are malformed.
    #[inline]
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (&first, rest) = bytes.split_first()?;
        if first == PLACED {
            return Self::decode_placed(rest);
        }
        let (kind, request, body) = if first < SHORT {
            let mut from = Reader(rest);
            (first, RequestId { client: from.u64().ok()?, sequence: from.u64().ok()? }, from.0)
        } else {
            let (request, body) = short_request(first, rest)?;
            (first & KIND, request, body)
        };
        let kind = Kind::from_u8(kind)?;
        kind.split(body).ok()?;
        Some(Self::new(kind, request, body))
    }

    #[cold]
    fn decode_placed(plain: &'a [u8]) -> Option<Self> {
        plain.first().filter(|first| (1..SHORT).contains(*first))?;
        let stored = Self { is_placed: true, ..Self::decode(plain)? };
        (stored.split().1.len() == Place::SIZE).then_some(stored)
    }

    /// Where the payload is, if it is not in the body.
    #[inline]
    pub(crate) fn place(self) -> Option<Place> {
        self.body.last_chunk().filter(|_| self.is_placed).map(Place::from_bytes)
    }

    /// Bytes of attributes and payload, wherever that is.
    #[inline]
    pub(crate) fn size(self) -> usize {
        let elsewhere = |place: Place| self.body.len() - Place::SIZE + place.size();
        self.place().map_or(self.body.len(), elsewhere)
    }

    /// The event whose place this one has, with its `payload`.
    pub(crate) fn with_payload(self, payload: Bytes) -> Stored {
        let attributes = &self.body[..self.body.len() - Place::SIZE];
        let body =
            if attributes.is_empty() { payload } else { [attributes, &payload].concat().into() };
        Stored { kind: self.kind, request: self.request, body }
    }

    /// The header in the plain form.
    #[inline]
    pub(crate) fn header(self) -> [u8; STORED_HEADER_SIZE] {
        let mut header = [0; STORED_HEADER_SIZE];
        header[0] = self.kind.to_u8();
        put_array(&mut header, 1, self.request.client.to_le_bytes());
        put_array(&mut header, 9, self.request.sequence.to_le_bytes());
        header
    }

    /// The header for tables: in the short form, unless there are attributes.
    pub(crate) fn table_header(self) -> TableHeader {
        let (mut bytes, mut size) = ([PLACED; 1 + STORED_HEADER_SIZE], 1);
        if self.is_placed || self.kind.has_attributes() {
            let start = usize::from(self.is_placed);
            put_array(&mut bytes, start, self.header());
            return TableHeader { bytes, size: start + STORED_HEADER_SIZE };
        }
        let RequestId { client, sequence } = self.request;
        if client != 0 {
            bytes[size..size + 8].copy_from_slice(&client.to_le_bytes());
            size += 8;
        }
        let length = 8 - sequence.leading_zeros() as usize / 8;
        bytes[size..size + length].copy_from_slice(&sequence.to_le_bytes()[..length]);
        size += length;
        let no_client = if client == 0 { NO_CLIENT } else { 0 };
        let length = u8::try_from(length).expect("at most eight");
        bytes[0] = self.kind.to_u8() | no_client | (length + 1) << LENGTH_SHIFT;
        TableHeader { bytes, size }
    }

    /// Attributes and payload.
    #[inline]
    pub(crate) fn split(self) -> (&'a [u8], &'a [u8]) {
        self.kind.split(self.body).expect("the body is valid")
    }

    /// Copies the body, which must have the payload itself.
    pub(crate) fn to_stored(self) -> Stored {
        let Self { kind, request, body, is_placed } = self;
        assert!(!is_placed);
        Stored { kind, request, body: Bytes::copy_from_slice(body) }
    }
}

/// The request in a short header that starts with `first`, and the bytes after it.
#[inline]
fn short_request(first: u8, rest: &[u8]) -> Option<(RequestId, &[u8])> {
    let mut from = Reader(rest);
    let client = if first & NO_CLIENT == 0 { from.u64().ok()? } else { 0 };
    let length = usize::from((first >> LENGTH_SHIFT) - 1);
    let mut sequence = [0; 8];
    sequence.get_mut(..length)?.copy_from_slice(from.take(length).ok()?);
    Some((RequestId { client, sequence: u64::from_le_bytes(sequence) }, from.0))
}

impl Stored {
    pub(crate) fn borrow(&self) -> StoredRef<'_> {
        StoredRef::new(self.kind, self.request, &self.body)
    }

    /// Attributes and payload, which share the memory of the body.
    pub(crate) fn split(self) -> (Bytes, Bytes) {
        if !self.kind.has_attributes() {
            return (Bytes::new(), self.body);
        }
        let (attributes, payload) = self.borrow().split();
        (self.body.slice_ref(attributes), self.body.slice_ref(payload))
    }

    /// The event with this identity.
    pub(crate) fn event(
        self,
        partition: u32,
        keyspace: KeyspaceId,
        key: Bytes,
        stamp: Stamp,
    ) -> Event {
        let Self { kind, request, .. } = self;
        let (repeated, action) = (kind.is_repeated(), kind.action());
        let (attributes, payload) = self.split();
        Event { partition, keyspace, key, stamp, request, repeated, action, attributes, payload }
    }

    /// The event; `None` if `internal` is malformed.
    pub(crate) fn into_event(self, internal: &[u8]) -> Option<Event> {
        let parts = internal_key::decode(internal)?;
        let key = Bytes::from(parts.key.into_owned());
        Some(self.event(parts.partition, parts.keyspace, key, parts.stamp))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use starling_event::testing::any_event;

    proptest! {
        #[test]
        fn key_and_stored_are_the_event(
            mut event in any_event(), client_bits in 0..=64_u32, sequence_bits in 0..=64_u32,
        ) {
            let RequestId { client, sequence } = &mut event.request;
            *client = client.checked_shr(client_bits).unwrap_or(0);
            *sequence = sequence.checked_shr(sequence_bits).unwrap_or(0);
            let key = internal_key::encode(event.partition, event.keyspace, &event.key, event.stamp);
            let mut body = Vec::new();
            event.borrow().put_body(&mut body);
            let stored = StoredRef::new(event.borrow().kind(), event.request, &body);
            let (plain, table) = (stored.header(), stored.table_header());
            prop_assert!(table.as_bytes().len() <= plain.len());
            let inserted = with_head(&event.borrow(), |head| [head, &event.payload].concat());
            prop_assert_eq!(inserted, [&plain[..], &body].concat());
            for header in [&plain[..], table.as_bytes()] {
                let bytes = [header, &body].concat();
                let again = StoredRef::decode(&bytes).expect("just encoded");
                let again = again.to_stored().into_event(&key);
                prop_assert_eq!(again.as_ref(), Some(&event));
                for cut in 0..header.len() {
                    prop_assert_eq!(StoredRef::decode(&bytes[..cut]), None);
                }
            }
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..30)) {
            if let Some(stored) = StoredRef::decode(&bytes) {
                let again = [stored.table_header().as_bytes(), stored.body].concat();
                prop_assert!(again.len() <= bytes.len());
                prop_assert_eq!(StoredRef::decode(&again), Some(stored));
            }
        }
    }
}
