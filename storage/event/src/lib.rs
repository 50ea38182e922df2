//! [`Event`]: the unit of everything stored, replicated and published. Its encoding is used in
//! messages between peers; see FORMAT.md, "Event".
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! Invariants:
//!
//! - The identity of an event is (keyspace, key, stamp): two events with the same identity are the
//!   same event.
//! - Encoded events are untrusted: lengths are bounded before they are used, and unknown actions
//!   and non-zero padding are refused. Checksums belong to frames, not to events.
//! - Decoding copies nothing: key, attributes and payload share the input buffer.

mod annotation;
mod attributes;
mod content;
pub mod cut;
mod due;
mod erasure;
mod expiry;
mod kind;
mod lock;
mod partitioning;
mod previous;
mod quote;
mod reader;
mod role;
mod transaction;
mod update;
pub mod varint;
mod violation;

use std::str::FromStr;

use bincode::{BorrowDecode, Encode};
use bytes::Bytes;
use starling_clock::Stamp;

pub use annotation::{Annotation, Part, SHORT_SPAN_MAX, SPAN_MAX, sibling};
pub use attributes::{Attributes, AttributesTooLarge};
pub use content::known_to_differ;
pub use cut::{Ballot, Cut, LogId, Marks};
pub use due::{DUE_HEADER, DueTime, ParseDueError, WAS_DUE_HEADER, room_to_fall_due};
pub use erasure::{
    ERASED_HEADER, ERASED_PUT_HEADER, Erasure, ErasureReport, PurgeStage, Scope, erased_headers,
};
pub use expiry::{ParseTtlError, TTL_HEADER, TTL_MS_MAX, Ttl, tombstone_stamp};
pub use kind::Kind;
pub use lock::{
    Holder, LOCK_PREFIX, LOCKED_KEY_SIZE_MAX, Lock, is_lock_key, lock_key, without_lock_prefix,
};
pub use partitioning::Partitioning;
pub use previous::Previous;
pub use quote::{QUOTE_PREFIX, Quote};
pub use reader::Reader;
pub use role::Role;
pub use transaction::{TRANSACTION_EVENTS_HEADER, TRANSACTION_HEADER, is_transaction_header};
pub use update::{Operator, Rejected, RejectionReason, UPDATE_STEPS_MAX};
pub use violation::Violation;

/// Header of the events of records without a key.
pub const KEYLESS_HEADER: &str = "starling.keyless";
/// The only header of a record in a key index, if the record's own headers are too large for that.
pub const HEADERS_OMITTED_HEADER: &str = "starling.headers.omitted";
/// In a key index, this and a hash stand for a record's key that is empty, too long or reserved.
pub const HASHED_KEY_PREFIX: &str = "~starling.key/";
/// Header of a put that only publishes its key's value again. It has the stamp of that value.
pub const SNAPSHOT_HEADER: &str = "starling.snapshot";

/// The longest key, in bytes. The shortest is one byte.
pub const KEY_SIZE_MAX: usize = 4096;
/// The longest payload that the format supports, in bytes. The configured maximum is lower.
pub const PAYLOAD_SIZE_LIMIT: usize = 64 << 20;
/// The longest attributes, in bytes: their length fits in two.
pub const ATTRIBUTES_SIZE_MAX: usize = u16::MAX as usize;
/// Bytes of an encoded event before its key.
pub const EVENT_HEADER_SIZE: usize = 52;
/// The longest encoded event, in bytes.
pub const EVENT_SIZE_LIMIT: usize = EVENT_HEADER_SIZE + KEY_SIZE_MAX + kind::BODY_SIZE_MAX;

const _: () = assert!(KEY_SIZE_MAX <= u16::MAX as usize);
const _: () = assert!(EVENT_SIZE_LIMIT <= (u32::MAX / 2) as usize);

/// Field name, offset, size of the fixed part: the table of FORMAT.md, which a test compares.
pub const EVENT_LAYOUT: [(&str, usize, usize); 9] = [
    ("partition", 0, 4),
    ("keyspace", 4, 8),
    ("stamp", 12, 16),
    ("client", 28, 8),
    ("sequence", 36, 8),
    ("kind", 44, 1),
    ("zero", 45, 1),
    ("key length", 46, 2),
    ("body length", 48, 4),
];

/// The id of a keyspace: a hash of its name and creation, so that every node computes the same one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyspaceId(pub u64);

impl KeyspaceId {
    /// The id of the keyspace `name` created at `created`, which is [`Stamp::ZERO`] for keyspaces
    /// as old as their cluster. A keyspace that is created again after a drop gets a new id.
    pub fn of(name: &str, created: Stamp) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(&[&created.to_bytes(), name.as_bytes()].concat()))
    }
}

/// The id that a client gives a request, which lets nodes distinguish a retry from a new write.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, BorrowDecode,
)]
pub struct RequestId {
    /// The client's id, which it draws at random.
    pub client: u64,
    /// The number of the request among this client's requests.
    pub sequence: u64,
}

impl RequestId {
    /// Whether the id came from a client. No client has the id 0.
    pub fn is_named(self) -> bool {
        self.client != 0
    }

    /// The request id of the event of this append that has `before` events before it. The first
    /// event has the id of the append itself. DO NOT CHANGE: nodes recognize retries by these ids.
    #[must_use]
    pub fn of_part(self, before: u16) -> Self {
        // Odd, so that its multiples differ, and far from the ids of neighbouring clients.
        const STEP: u64 = 0x9E37_79B9_7F4A_7C15;
        Self { client: self.client.wrapping_add(STEP.wrapping_mul(before.into())).max(1), ..self }
    }

    /// The id as JSON and headers show it: the client in hexadecimal, and its count. DO NOT CHANGE: it
    /// is stored.
    pub fn to_text(self) -> String {
        format!("{:016x}-{}", self.client, self.sequence)
    }

    /// The reverse of [`Self::to_text`]; `None` if the text is something else.
    pub fn from_text(text: &str) -> Option<Self> {
        let (client, sequence) = text.split_once('-').filter(|(client, _)| client.len() == 16)?;
        let client = u64::from_str_radix(client, 16).ok()?;
        Some(Self { client, sequence: sequence.parse().ok()? })
    }

    /// xxh3-64 of client and sequence, 8 bytes each, little-endian.
    pub fn hash(self) -> u64 {
        let mut bytes = [0; 16];
        put_array(&mut bytes, 0, self.client.to_le_bytes());
        put_array(&mut bytes, 8, self.sequence.to_le_bytes());
        xxhash_rust::xxh3::xxh3_64(&bytes)
    }
}

/// What an event does to its key. DO NOT CHANGE or reuse a number: they are on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, BorrowDecode)]
#[repr(u8)]
pub enum Action {
    /// The payload is the key's value from the stamp on.
    Put = 1,
    /// The key has no value from the stamp on: a tombstone.
    Delete = 2,
}

impl Action {
    /// The action with this number on disk.
    pub const fn from_u8(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Put),
            2 => Some(Self::Delete),
            _ => None,
        }
    }

    /// The name of the action: `put` or `delete`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
        }
    }
}

/// The text is not the name of an [`Action`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected put or delete")]
pub struct ParseActionError;

impl FromStr for Action {
    type Err = ParseActionError;

    fn from_str(text: &str) -> Result<Self, ParseActionError> {
        let mut actions = [Self::Put, Self::Delete].into_iter();
        actions.find(|action| action.name() == text).ok_or(ParseActionError)
    }
}

/// How an event reached this replica. DO NOT CHANGE or reuse a number: they are on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, BorrowDecode)]
#[repr(u8)]
pub enum Provenance {
    /// A coordinator sent the event as part of the original write.
    Write = 1,
    /// Another node had kept the event as a hint while this replica was unreachable, and delivered
    /// it.
    Hint = 2,
    /// A read found that this replica lacked the event.
    ReadRepair = 3,
    /// A comparison of digests between replicas found that the event was missing.
    AntiEntropy = 4,
    /// The event came with a range of keys that moved to this node.
    Transfer = 5,
    /// The event is the delete of a value whose time to live ran out.
    Expiry = 6,
    /// The partition's log includes the event, and this replica lacked it.
    Log = 7,
    /// The event deletes a key that this replica's outdated disk still had, and that the other
    /// replicas deleted so long ago that they have no trace of it. Such a delete is in no partition
    /// log.
    Forgotten = 0,
}

impl Provenance {
    /// The provenance with this number on disk.
    pub const fn from_u8(number: u8) -> Option<Self> {
        match number {
            0 => Some(Self::Forgotten),
            1 => Some(Self::Write),
            2 => Some(Self::Hint),
            3 => Some(Self::ReadRepair),
            4 => Some(Self::AntiEntropy),
            5 => Some(Self::Transfer),
            6 => Some(Self::Expiry),
            7 => Some(Self::Log),
            _ => None,
        }
    }
}

/// The identity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventId<'a> {
    /// The keyspace of the key.
    pub keyspace: KeyspaceId,
    /// The key.
    pub key: &'a [u8],
    /// When and where the event was made.
    pub stamp: Stamp,
}

impl EventId<'_> {
    /// xxh3-64 of keyspace (8 bytes, little-endian), key, stamp (16 bytes). It is the same on every
    /// node and must never change, as replicas compare digests of it.
    pub fn hash(&self) -> u64 {
        let keyspace = self.keyspace.0.to_le_bytes();
        let stamp = self.stamp.to_bytes();
        // Hashing one contiguous buffer is several times faster than hashing three pieces.
        let mut bytes = [0; 128];
        let head = keyspace.len();
        let size = keyspace.len() + self.key.len();
        if let Some(piece) = bytes.get_mut(..size + stamp.len()) {
            put_array(piece, 0, keyspace);
            piece[head..size].copy_from_slice(self.key);
            put_array(piece, size, stamp);
            return xxhash_rust::xxh3::xxh3_64(piece);
        }
        let mut hasher = xxhash_rust::xxh3::Xxh3Default::new();
        hasher.update(&keyspace);
        hasher.update(self.key);
        hasher.update(&stamp);
        hasher.digest()
    }
}

/// One mutation of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The ring partition of the key ([`Partitioning`]); storage only sorts by it.
    pub partition: u32,
    /// The keyspace of the key.
    pub keyspace: KeyspaceId,
    /// The key, 1 to [`KEY_SIZE_MAX`] bytes.
    pub key: Bytes,
    /// When and where the event was made.
    pub stamp: Stamp,
    /// The client's request.
    pub request: RequestId,
    /// The request was sent or stamped more than once, so it may have made other events. Not part
    /// of the identity: replicas may disagree on it.
    pub repeated: bool,
    /// Put or delete.
    pub action: Action,
    /// Encoded [`Attributes`], at most [`ATTRIBUTES_SIZE_MAX`] bytes. Most events have none.
    pub attributes: Bytes,
    /// The value, at most [`PAYLOAD_SIZE_LIMIT`] bytes; a delete may have one too (such as a
    /// reason).
    pub payload: Bytes,
}

/// An [`Event`] with borrowed key, attributes and payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventRef<'a> {
    /// The ring partition of the key.
    pub partition: u32,
    /// The keyspace of the key.
    pub keyspace: KeyspaceId,
    /// The key.
    pub key: &'a [u8],
    /// When and where the event was made.
    pub stamp: Stamp,
    /// The client's request.
    pub request: RequestId,
    /// As in [`Event`].
    pub repeated: bool,
    /// Put or delete.
    pub action: Action,
    /// Encoded [`Attributes`].
    pub attributes: &'a [u8],
    /// The value.
    pub payload: &'a [u8],
}

impl<'a> EventRef<'a> {
    /// The event's identity.
    pub fn id(&self) -> EventId<'a> {
        EventId { keyspace: self.keyspace, key: self.key, stamp: self.stamp }
    }

    /// Bytes of key, attributes and payload.
    #[inline]
    pub fn data_size(&self) -> usize {
        self.key.len() + self.attributes.len() + self.payload.len()
    }

    /// Copies key, attributes and payload into an [`Event`].
    pub fn to_event(&self) -> Event {
        let copy = Bytes::copy_from_slice;
        self.with(copy(self.key), copy(self.attributes), copy(self.payload))
    }

    /// The event with another key, attributes and payload.
    pub fn with(&self, key: Bytes, attributes: Bytes, payload: Bytes) -> Event {
        let Self { partition, keyspace, stamp, request, repeated, action, .. } = *self;
        Event { partition, keyspace, key, stamp, request, repeated, action, attributes, payload }
    }

    /// The event, with key, attributes and payload as slices of `buffer`.
    ///
    /// # Panics
    /// If they do not point into `buffer`.
    pub fn shared(&self, buffer: &Bytes) -> Event {
        let slice = |part| buffer.slice_ref(part);
        self.with(slice(self.key), slice(self.attributes), slice(self.payload))
    }
}

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are incomplete.
    #[error("cut short")]
    Short,
    /// The bytes are malformed.
    #[error("bad {0}")]
    Corrupt(&'static str),
}

impl Event {
    /// Borrows the event.
    pub fn borrow(&self) -> EventRef<'_> {
        EventRef {
            partition: self.partition,
            keyspace: self.keyspace,
            key: &self.key,
            stamp: self.stamp,
            request: self.request,
            repeated: self.repeated,
            action: self.action,
            attributes: &self.attributes,
            payload: &self.payload,
        }
    }

    /// The event's identity.
    pub fn id(&self) -> EventId<'_> {
        EventId { keyspace: self.keyspace, key: &self.key, stamp: self.stamp }
    }

    /// Bytes of key, attributes and payload.
    pub fn data_size(&self) -> usize {
        self.borrow().data_size()
    }

    /// What it is to the log and to the key index.
    #[must_use]
    pub fn role(&self) -> Role {
        Role::of(&self.key, &self.attributes)
    }

    /// How many offsets it takes in a log.
    #[must_use]
    pub fn span(&self) -> u32 {
        Annotation::span(&self.attributes)
    }

    /// Whether it is a producer's batch, or a hole.
    #[must_use]
    pub fn is_batch(&self) -> bool {
        self.role().is_batch()
    }

    /// Whether it stands for offsets without records.
    #[must_use]
    pub fn is_hole(&self) -> bool {
        self.payload.is_empty() && self.is_batch()
    }

    /// Whether consumers see something at its offsets: it is neither a hole nor a lock.
    #[must_use]
    pub fn is_shown(&self) -> bool {
        self.role().is_shown() && !self.is_hole()
    }

    /// Whether the event is certainly no further attempt of an earlier event with its request id. A cut
    /// gives a revision only to a write that it has not recognized, such as a retry after its id
    /// was forgotten. That write builds on the earlier event, and must not hide it.
    pub fn is_write_of_its_own(&self) -> bool {
        Annotation::of(&self.attributes).revision.is_some()
    }

    /// The stamp of its first offset.
    #[must_use]
    pub fn first_stamp(&self) -> Stamp {
        sibling(self.stamp, 1 - i64::from(self.span()))
    }

    /// Number of bytes that [`Self::encode`] appends.
    pub fn encoded_len(&self) -> usize {
        EVENT_HEADER_SIZE + self.key.len() + self.borrow().body_len()
    }

    /// Appends the encoded event.
    ///
    /// # Panics
    /// If key, attributes or payload are over the format's limits; callers check their input.
    pub fn encode(&self, out: &mut Vec<u8>) {
        assert!(!self.key.is_empty());
        assert!(self.key.len() <= KEY_SIZE_MAX);
        assert!(self.payload.len() <= PAYLOAD_SIZE_LIMIT);
        let key_length = u16::try_from(self.key.len()).expect("bounded by KEY_SIZE_MAX");
        let event = self.borrow();
        let body_length = u32::try_from(event.body_len()).expect("bounded by BODY_SIZE_MAX");

        let start = out.len();
        out.reserve(self.encoded_len());
        out.extend_from_slice(&self.partition.to_le_bytes());
        out.extend_from_slice(&self.keyspace.0.to_le_bytes());
        out.extend_from_slice(&self.stamp.to_bytes());
        out.extend_from_slice(&self.request.client.to_le_bytes());
        out.extend_from_slice(&self.request.sequence.to_le_bytes());
        out.extend_from_slice(&[event.kind().to_u8(), 0]);
        out.extend_from_slice(&key_length.to_le_bytes());
        out.extend_from_slice(&body_length.to_le_bytes());
        assert_eq!(out.len() - start, EVENT_HEADER_SIZE);
        out.extend_from_slice(&self.key);
        event.put_body(out);
    }

    /// Decodes the event at the start of `bytes`; returns it and its size. Key, attributes and
    /// payload share the buffer of `bytes`, so copy them to keep them for long.
    ///
    /// # Errors
    /// [`DecodeError::Short`] if more bytes might complete it, [`DecodeError::Corrupt`] if none
    /// can.
    pub fn decode(bytes: &Bytes) -> Result<(Self, usize), DecodeError> {
        let header = bytes.first_chunk::<EVENT_HEADER_SIZE>().ok_or(DecodeError::Short)?.as_slice();
        let kind = Kind::from_u8(header[44]).ok_or(DecodeError::Corrupt("kind"))?;
        if header[45] != 0 {
            return Err(DecodeError::Corrupt("zero"));
        }
        let stamp = Stamp::from_bytes(array(header, 12)).ok_or(DecodeError::Corrupt("stamp"))?;
        let key_length = usize::from(u16::from_le_bytes(array(header, 46)));
        if !(1..=KEY_SIZE_MAX).contains(&key_length) {
            return Err(DecodeError::Corrupt("key length"));
        }
        let body_length = u32::from_le_bytes(array(header, 48)) as usize;
        if body_length > kind::BODY_SIZE_MAX {
            return Err(DecodeError::Corrupt("body length"));
        }
        let key_end = EVENT_HEADER_SIZE + key_length;
        let end = key_end + body_length;
        let body = bytes.get(key_end..end).ok_or(DecodeError::Short)?;
        let (attributes, payload) = kind.split(body)?;
        let event = EventRef {
            partition: u32::from_le_bytes(array(header, 0)),
            keyspace: KeyspaceId(u64::from_le_bytes(array(header, 4))),
            key: &bytes[EVENT_HEADER_SIZE..key_end],
            stamp,
            request: RequestId {
                client: u64::from_le_bytes(array(header, 28)),
                sequence: u64::from_le_bytes(array(header, 36)),
            },
            repeated: kind.is_repeated(),
            action: kind.action(),
            attributes,
            payload,
        };
        Ok((event.shared(bytes), end))
    }
}

/// `N` bytes of `bytes`, from `offset` on.
///
/// # Panics
/// If `bytes` is too short.
#[inline]
pub fn array<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    *bytes[offset..].first_chunk().expect("the caller checked the length")
}

/// Writes `field` to `bytes` at `offset`. A move of constant size, where `copy_from_slice` may be a
/// call.
///
/// # Panics
/// If `bytes` is too short.
#[inline]
pub fn put_array<const N: usize>(bytes: &mut [u8], offset: usize, field: [u8; N]) {
    *bytes[offset..].first_chunk_mut().expect("there is room") = field;
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    use crate::testing::any_event;

    proptest! {
        #[test]
        fn roundtrips_and_every_cut_is_short(event in any_event(), tail in prop::collection::vec(any::<u8>(), 0..9)) {
            let mut encoded = Vec::new();
            event.encode(&mut encoded);
            prop_assert_eq!(encoded.len(), event.encoded_len());
            let length = encoded.len();
            encoded.extend_from_slice(&tail);
            let encoded = Bytes::from(encoded);
            prop_assert_eq!(Event::decode(&encoded), Ok((event, length)));
            for cut in 0..length {
                prop_assert_eq!(Event::decode(&encoded.slice(..cut)), Err(DecodeError::Short));
            }
        }

        #[test]
        fn any_bytes_are_decoded_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok((event, length)) = Event::decode(&Bytes::from(bytes.clone())) {
                let mut again = Vec::new();
                event.encode(&mut again);
                prop_assert_eq!(&again[..], &bytes[..length]);
            }
        }
    }

    #[test]
    fn the_hash_of_an_identity_never_changes() {
        let id = EventId {
            keyspace: KeyspaceId::of("orders", Stamp::ZERO),
            key: b"key",
            stamp: "1517363399650.3@7".parse().unwrap(),
        };
        assert_eq!(id.keyspace.0, 15_972_902_243_845_659_019);
        assert_eq!(id.hash(), 15_866_195_192_337_751_620);
    }
}
