//! [`IndexedOffsets`]: how far an index had processed each log when a query began.
//!
//! A query of several pages ends with a search for rows that were rewritten while it ran. Stamps alone
//! cannot identify those writes: one that was acknowledged before the query may have a stamp that is ahead
//! of the cluster's time. Its row would then be returned twice. So the offsets travel with the cursor:
//!
//! ```text
//! 3, offsets, cursor             the list and the cursor are encoded as in messages
//! ```
//!
//! Nodes before data format 6 know only bare cursors.

use bytes::Bytes;
use starling_wire::codec::{self, Blob, List};

use crate::cursor::Cursor;
use crate::error::Error;

/// The first byte of a cursor that has offsets. No bare [`Cursor`] begins with it.
const WITH_OFFSETS: u8 = 3;

/// For each partition, the offset before which the index had all changes. Empty if that is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexedOffsets(pub(crate) Vec<u64>);

impl IndexedOffsets {
    /// Whether the index had the change at this place before the query read its first entry.
    pub(crate) fn contains(&self, partition: u32, offset: u64) -> bool {
        self.0.get(partition as usize).is_some_and(|end| offset < *end)
    }

    /// Encodes a cursor together with these offsets.
    pub(crate) fn encode_with(self, cursor: &Cursor) -> Bytes {
        if self.0.is_empty() {
            return cursor.encode();
        }
        let mut bytes = vec![WITH_OFFSETS];
        codec::encode(&(List::from(self.0), Blob(cursor.encode())), &mut bytes);
        bytes.into()
    }

    /// Decodes a cursor, and the offsets that come with it.
    pub(crate) fn decode_with_cursor(bytes: &[u8]) -> Result<(Self, Cursor), Error> {
        let [WITH_OFFSETS, rest @ ..] = bytes else {
            return Ok((Self::default(), Cursor::decode(bytes)?));
        };
        let (offsets, cursor): (List<u64>, Blob) =
            codec::decode(rest).map_err(|_| Cursor::malformed())?;
        Ok((Self(offsets.0), Cursor::decode(&cursor.0)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_travel_with_a_cursor_and_a_bare_cursor_has_none() {
        let cursor = Cursor::Entries { after: Bytes::from_static(b"b\x01key"), began: None };
        assert_eq!(IndexedOffsets::default().encode_with(&cursor), cursor.encode());
        for offsets in [IndexedOffsets::default(), IndexedOffsets(vec![1 << 40; 1024])] {
            let bytes = offsets.clone().encode_with(&cursor);
            assert_eq!(
                IndexedOffsets::decode_with_cursor(&bytes).unwrap(),
                (offsets, cursor.clone())
            );
        }
        let cut_short = IndexedOffsets(vec![7, 8]).encode_with(&cursor).slice(..4);
        assert!(IndexedOffsets::decode_with_cursor(&cut_short).is_err());
    }

    #[test]
    fn the_end_of_a_log_and_an_unknown_partition_are_not_indexed() {
        let offsets = IndexedOffsets(vec![5]);
        let places = [(0, 4), (0, 5), (1, 0)];
        assert_eq!(places.map(|(log, offset)| offsets.contains(log, offset)), [true, false, false]);
    }
}
