//! Events as nodes send them to each other: in the engine's encoding.

use bytes::Bytes;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Event, Expected, KeyspaceId};
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Blob, List, WireStamp};

/// See [`Expected`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum WireExpected {
    /// Nothing.
    Anything,
    /// The key has no event that is newer than the write.
    Older,
    /// It has no value.
    Absent,
    /// Its newest event has this stamp.
    Version(WireStamp),
    /// Its newest event has this revision.
    Revision(u64),
    /// It has no event with a greater stamp.
    NotAfter(WireStamp),
    /// What never holds.
    Never,
    /// The event is its producer's next batch; `true`: or the first one that is known.
    Sequence(bool),
    /// It has a value. Only the steps of transactions expect that.
    Present,
}

impl From<Expected> for WireExpected {
    fn from(expected: Expected) -> Self {
        match expected {
            Expected::Anything => Self::Anything,
            Expected::Older => Self::Older,
            Expected::Absent => Self::Absent,
            Expected::Version(stamp) => Self::Version(WireStamp(stamp)),
            Expected::Revision(revision) => Self::Revision(revision),
            Expected::NotAfter(stamp) => Self::NotAfter(WireStamp(stamp)),
            Expected::Never => Self::Never,
            Expected::Present => Self::Present,
        }
    }
}

impl WireExpected {
    /// `None` for a batch, which expects nothing of a key.
    pub(super) fn of_key(self) -> Option<Expected> {
        Some(match self {
            Self::Anything => Expected::Anything,
            Self::Older => Expected::Older,
            Self::Absent => Expected::Absent,
            Self::Version(stamp) => Expected::Version(stamp.0),
            Self::Revision(revision) => Expected::Revision(revision),
            Self::NotAfter(stamp) => Expected::NotAfter(stamp.0),
            Self::Never => Expected::Never,
            Self::Present => Expected::Present,
            Self::Sequence(_) => return None,
        })
    }
}

/// Encodes an event for peers.
pub fn encode_event(event: &Event) -> Blob {
    let mut bytes = Vec::with_capacity(event.encoded_len());
    event.encode(&mut bytes);
    Blob(bytes.into())
}

/// Encodes events for peers. They share one buffer.
pub fn encode_events(events: &[Event]) -> List<Blob> {
    let mut bytes = Vec::with_capacity(events.iter().map(Event::encoded_len).sum());
    let mut ends = Vec::with_capacity(events.len());
    for event in events {
        event.encode(&mut bytes);
        ends.push(bytes.len());
    }
    let bytes = Bytes::from(bytes);
    let mut start = 0;
    let one = |end| Blob(bytes.slice(std::mem::replace(&mut start, end)..end));
    ends.into_iter().map(one).collect()
}

/// Decodes an event from a peer; `None` unless the bytes are exactly one event, in the partition of
/// its key if the keyspace is known. A hole may be in any partition: it stands for offsets of a log,
/// and its key is only a placeholder.
pub fn decode_event(
    bytes: &Blob,
    place: impl Fn(KeyspaceId, &[u8]) -> Option<u32>,
) -> Option<Event> {
    let (event, used) = Event::decode(&bytes.0).ok()?;
    let placed = place(event.keyspace, &event.key).is_none_or(|it| it == event.partition);
    let is_hole = event.is_hole() && !mutation::is(Mutation::HoleMisplaced);
    (used == bytes.len() && (placed || is_hole)).then_some(event)
}
