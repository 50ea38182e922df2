//! [`Cursor`]: where a query continues. Clients pass its bytes back unread, possibly to another node.
//!
//! ```text
//! position                       among the entries; a position begins with a letter
//! 1, began, position             the same, in a query that will also look for moved rows
//! 2, began, after, until         among the changes that were made during the query
//! ```
//!
//! Each time is a stamp of 16 bytes. Nodes before data format 5 know only the first form.
//! The first byte 3 is reserved: `indexed_offsets.rs` uses it to wrap a cursor together with log offsets.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_wire::{ErrorCode, KEY_SIZE_MAX};

use crate::error::Error;

const DATED: u8 = 1;
const MOVES: u8 = 2;

/// See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cursor {
    /// After this position. `began` is set if the query will also look for moved rows.
    Entries {
        after: Bytes,
        began: Option<Stamp>,
    },
    Moves(Span),
}

/// The changes of the source that a query has yet to search for moved rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    /// The index had all changes up to this stamp when the query read its first entry.
    pub(crate) began: Stamp,
    /// The changes up to this stamp have been searched.
    pub(crate) after: Stamp,
    /// The index had no change beyond this stamp when the query read its last entry.
    pub(crate) until: Stamp,
}

impl Cursor {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Entries { after, began: None } => after.clone(),
            Self::Entries { after, began: Some(began) } => {
                [&[DATED][..], &began.to_bytes()[..], &after[..]].concat().into()
            }
            Self::Moves(Span { began, after, until }) => {
                let stamps = [*began, *after, *until].into_iter().flat_map(Stamp::to_bytes);
                std::iter::once(MOVES).chain(stamps).collect()
            }
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let cursor = (bytes.len() <= KEY_SIZE_MAX / 2).then_some(bytes).and_then(Self::parse);
        cursor.ok_or_else(Self::malformed)
    }

    pub(crate) fn malformed() -> Error {
        Error::refused(ErrorCode::Malformed, "the cursor is not that of a query")
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [DATED, rest @ ..] => {
                let (began, after) = split_stamp(rest)?;
                Some(Self::Entries { after: Bytes::copy_from_slice(after), began: Some(began) })
            }
            [MOVES, rest @ ..] => {
                let (began, rest) = split_stamp(rest)?;
                let (after, rest) = split_stamp(rest)?;
                let (until, rest) = split_stamp(rest)?;
                rest.is_empty().then_some(Self::Moves(Span { began, after, until }))
            }
            _ => Some(Self::Entries { after: Bytes::copy_from_slice(bytes), began: None }),
        }
    }
}

fn split_stamp(bytes: &[u8]) -> Option<(Stamp, &[u8])> {
    let (stamp, rest) = bytes.split_first_chunk()?;
    Some((Stamp::from_bytes(*stamp)?, rest))
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};

    use super::*;

    #[test]
    fn a_cursor_is_read_as_it_was_written_and_a_broken_one_is_refused() {
        let [began, after, until] =
            [1, 2, 3].map(|ms| Stamp::new(HybridTime::new(ms, 0), NodeId(7)));
        let position = Bytes::from_static(b"b\x01key");
        let plain = Cursor::Entries { after: position.clone(), began: None };
        assert_eq!(plain.encode(), position, "as earlier releases have it");
        let dated = Cursor::Entries { after: position, began: Some(began) };
        let moves = Cursor::Moves(Span { began, after, until });
        for cursor in [&plain, &dated, &moves] {
            assert_eq!(&Cursor::decode(&cursor.encode()).unwrap(), cursor);
        }
        let long = Bytes::from(vec![b's'; KEY_SIZE_MAX]);
        for broken in [dated.encode().slice(..9), moves.encode().slice(..48), long] {
            assert!(Cursor::decode(&broken).is_err());
        }
    }
}
