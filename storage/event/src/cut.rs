//! [`Cut`]: the next piece of a partition's log, as its replicas agree on it.
//!
//! A partition of a keyspace has one log, the same on every home replica. Writes stay leaderless:
//! an event is acknowledged first and gets its place in the log later, when the replicas agree on
//! the cut that contains it. See FORMAT.md, "Cut".
//!
//! Invariants:
//!
//! - Stamps are unique, so a stamp names an event.
//! - The events of a cut are in stamp order, and none is stamped after the cut's end.
//! - Encoded cuts are untrusted: decoding allocates no more than the input accounts for.

use std::fmt;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};

use crate::{DecodeError, Event, EventRef, KeyspaceId, Reader, varint};

/// Most events in a cut.
pub const CUT_EVENTS_MAX: usize = 4096;

/// The log of one partition of a keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The partition, as numbered in the ring.
    pub partition: u32,
}

impl EventRef<'_> {
    /// The log that the event belongs to.
    pub fn log(&self) -> LogId {
        LogId { keyspace: self.keyspace, partition: self.partition }
    }
}

impl Event {
    /// The log that the event belongs to.
    pub fn log(&self) -> LogId {
        LogId { keyspace: self.keyspace, partition: self.partition }
    }
}

/// Orders the proposals for a cut. Each belongs to one node, which draws it once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// Higher than that of every ballot that the node had seen.
    pub round: u64,
    /// The node that proposes.
    pub node: NodeId,
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.round, self.node)
    }
}

/// What consumers have to know about an event in a log. DO NOT CHANGE a bit: they are on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Marks(u8);

impl Marks {
    /// In stamp order, and the only event of its request so far.
    pub const NONE: Self = Self(0);
    /// Out of stamp order: an earlier cut had already passed its stamp.
    pub const LATE: Self = Self(1);
    /// The log has a newer event of the key, or its last one is of the same request: those who keep
    /// the last value skip this one.
    pub const HIDDEN: Self = Self(2);
    /// Another event of the same request is before it in the log: those who count or act skip it.
    pub const AGAIN: Self = Self(4);
    const ALL: u8 = 7;

    /// The marks with these bits; `None` if there are others.
    pub const fn from_bits(bits: u8) -> Option<Self> {
        if bits <= Self::ALL { Some(Self(bits)) } else { None }
    }

    /// The marks as bits.
    pub const fn bits(self) -> u8 {
        self.0
    }

    /// Whether all of `other` are set.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// These marks and `other`.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cut {
    /// Events that are acknowledged on time and stamped at or below this are in this cut or an
    /// earlier one. Never below that of the cut before.
    pub up_to: Stamp,
    /// At most [`CUT_EVENTS_MAX`], in stamp order.
    pub events: Vec<(Stamp, Marks)>,
    /// Those of them that conditional writes made, in stamp order. They exist only here until the
    /// cut is decided.
    pub conditional: Vec<Event>,
}

impl Cut {
    /// Appends the encoded cut.
    ///
    /// # Panics
    /// If the events are out of order or too many.
    pub fn encode(&self, out: &mut Vec<u8>) {
        assert!(self.events.len() <= CUT_EVENTS_MAX);
        assert!(self.events.is_sorted_by(|one, next| one.0 < next.0));
        let mut nodes: Vec<NodeId> = self.events.iter().map(|(stamp, _)| stamp.node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        out.extend_from_slice(&self.up_to.to_bytes());
        varint::put(nodes.len() as u64, out);
        for node in &nodes {
            out.extend_from_slice(&node.0.to_le_bytes());
        }
        varint::put(self.events.len() as u64, out);
        let mut before = 0;
        for (stamp, marks) in &self.events {
            let time = stamp.time.packed();
            varint::put(time - before, out);
            before = time;
            let node = nodes.binary_search(&stamp.node).expect("all nodes are listed") as u64;
            varint::put(node << 3 | u64::from(marks.bits()), out);
        }
        varint::put(self.conditional.len() as u64, out);
        out.reserve(self.conditional.iter().map(Event::encoded_len).sum());
        self.conditional.iter().for_each(|event| event.encode(out));
    }

    /// Whether an event exists only in this cut, unless that is decided.
    pub fn is_conditional(&self, stamp: Stamp) -> bool {
        self.conditional.binary_search_by_key(&stamp, |event| event.stamp).is_ok()
    }

    /// Decodes the cut at the start of `bytes`; returns it and its size.
    ///
    /// # Errors
    /// [`DecodeError::Short`] if more bytes might complete it, [`DecodeError::Corrupt`] if none
    /// can.
    pub fn decode(bytes: &[u8]) -> Result<(Self, usize), DecodeError> {
        Self::decode_with(bytes, Bytes::copy_from_slice)
    }

    /// As [`Self::decode`], with events that share the buffer.
    ///
    /// # Errors
    /// As [`Self::decode`].
    pub fn decode_shared(bytes: &Bytes) -> Result<(Self, usize), DecodeError> {
        Self::decode_with(bytes, |events| bytes.slice_ref(events))
    }

    fn decode_with(
        bytes: &[u8],
        keep: impl FnOnce(&[u8]) -> Bytes,
    ) -> Result<(Self, usize), DecodeError> {
        const BAD_NODES: DecodeError = DecodeError::Corrupt("nodes of a cut");
        const BAD_EVENT: DecodeError = DecodeError::Corrupt("event of a cut");
        let from = &mut Reader(bytes);
        let up_to = from.stamp()?;
        let count = number(from, CUT_EVENTS_MAX, BAD_NODES)?;
        let (ids, _) = from.take(count * size_of::<u64>())?.as_chunks();
        let nodes: Vec<NodeId> = ids.iter().map(|id| NodeId(u64::from_le_bytes(*id))).collect();
        let count = number(from, CUT_EVENTS_MAX, DecodeError::Corrupt("size of a cut"))?;
        // An event takes at least two bytes.
        let mut events = Vec::with_capacity(count.min(from.0.len()));
        let mut time = 0_u64;
        let mut is_used = vec![false; nodes.len()];
        for _ in 0..count {
            time = time.checked_add(from.varint()?).ok_or(BAD_EVENT)?;
            let place = number(from, CUT_EVENTS_MAX << 3 | 7, BAD_EVENT)?;
            let node = *nodes.get(place >> 3).ok_or(BAD_EVENT)?;
            is_used[place >> 3] = true;
            let marks = u8::try_from(place & 7).ok().and_then(Marks::from_bits).ok_or(BAD_EVENT)?;
            let time = HybridTime::from_packed(time).ok_or(BAD_EVENT)?;
            events.push((Stamp::new(time, node), marks));
        }
        let is_in_order = events.is_sorted_by(|one: &(Stamp, Marks), next| one.0 < next.0);
        if !is_in_order || events.last().is_some_and(|(stamp, _)| up_to < *stamp) {
            return Err(BAD_EVENT);
        }
        if !nodes.is_sorted_by(|one, next| one < next) || is_used.contains(&false) {
            return Err(BAD_NODES);
        }
        let count = number(from, CUT_EVENTS_MAX, BAD_EVENT)?;
        let mut conditional: Vec<Event> = Vec::new();
        if count > 0 {
            let mut rest = keep(from.0);
            for _ in 0..count {
                let (event, size) = Event::decode(&rest)?;
                let is_next = conditional.last().is_none_or(|before| before.stamp < event.stamp);
                if !is_next || events.binary_search_by_key(&event.stamp, |it| it.0).is_err() {
                    return Err(BAD_EVENT);
                }
                conditional.push(event);
                rest = rest.slice(size..);
                from.take(size)?;
            }
        }
        Ok((Self { up_to, events, conditional }, bytes.len() - from.0.len()))
    }
}

/// Reads a number that must not exceed `max`.
fn number(from: &mut Reader<'_>, max: usize, error: DecodeError) -> Result<usize, DecodeError> {
    usize::try_from(from.varint()?).ok().filter(|number| *number <= max).ok_or(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    use crate::testing::{any_event, any_stamp};

    fn any_cut() -> impl Strategy<Value = Cut> {
        let near = (0..1_u64 << 20, 0..4_u64).prop_map(|(time, node)| {
            let time = HybridTime::from_packed(1 << 56 | time).expect("in range");
            Stamp::new(time, NodeId(node))
        });
        let events =
            prop::collection::btree_map(prop_oneof![9 => near, 1 => any_stamp()], 0..8_u8, 0..20);
        let conditional = prop::collection::vec(any_event(), 0..3);
        (events, any_stamp(), conditional).prop_map(|(events, stamp, mut conditional)| {
            let events: Vec<_> = events.into_iter().map(|(it, bits)| (it, Marks(bits))).collect();
            conditional.truncate(events.len());
            for (event, (stamp, _)) in conditional.iter_mut().zip(&events) {
                event.stamp = *stamp;
            }
            let up_to = events.last().map_or(stamp, |last| last.0.max(stamp));
            Cut { up_to, events, conditional }
        })
    }

    proptest! {
        #[test]
        fn roundtrips_and_every_prefix_is_short(cut in any_cut(), tail in prop::collection::vec(any::<u8>(), 0..9)) {
            let mut bytes = Vec::new();
            cut.encode(&mut bytes);
            let size = bytes.len();
            for end in 0..size {
                prop_assert_eq!(Cut::decode(&bytes[..end]), Err(DecodeError::Short));
            }
            bytes.extend(tail);
            prop_assert_eq!(Cut::decode(&bytes), Ok((cut, size)));
        }

        #[test]
        fn a_damaged_cut_is_refused_or_has_one_encoding(cut in any_cut(), at: prop::sample::Index, byte: u8) {
            let mut bytes = Vec::new();
            cut.encode(&mut bytes);
            let at = at.index(bytes.len());
            bytes[at] = byte;
            if let Ok((cut, size)) = Cut::decode(&bytes) {
                let mut again = Vec::new();
                cut.encode(&mut again);
                prop_assert_eq!(&again[..], &bytes[..size]);
            }
        }
    }
}
