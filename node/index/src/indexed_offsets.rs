//! [`IndexedOffsets`]: how far an index had processed each log of its keyspace when a query began.
//!
//! A query of several pages ends with a search for rows that were rewritten while it ran. The stamps of
//! writes cannot identify those rows: a write that was acknowledged before the query may have a stamp that
//! is ahead of the cluster's time, and its row would be returned twice. Log offsets identify the writes
//! exactly, so the query's [`Cursor`] carries them from page to page:
//!
//! ```text
//! the byte 3, keyspace id, offsets, cursor        the last three are encoded as in messages
//! ```
//!
//! Nodes before data format 6 know only bare cursors.

use bytes::Bytes;
use starling_core::keyspaces::Keyspace;
use starling_storage::KeyspaceId;
use starling_wire::ErrorCode;
use starling_wire::codec::{self, Blob, List};

use crate::cursor::Cursor;
use crate::error::Error;

/// The first byte of a cursor that has offsets. No bare [`Cursor`] begins with it.
const WITH_OFFSETS: u8 = 3;

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexedOffsets {
    pub(crate) keyspace: u64,
    /// For each partition, the offset before which the index had all changes. Empty if that is unknown.
    pub(crate) ends: Vec<u64>,
}

impl IndexedOffsets {
    /// Whether the index had the change at this place before the query read its first entry.
    pub(crate) fn contains(&self, partition: u32, offset: u64) -> bool {
        self.ends.get(partition as usize).is_some_and(|end| offset < *end)
    }

    /// Carries the offsets over to `source`, the keyspace that has the queried name now.
    ///
    /// A restore takes rows back to earlier values without an event in the log, so the query could not
    /// find those that moved. Only a growth lets the query go on in another keyspace.
    pub(crate) fn continue_in(self, source: &Keyspace) -> Result<Self, Error> {
        if self.ends.is_empty() || self.keyspace == source.id.0 {
            return Ok(self);
        }
        if !source.has_grown_from(KeyspaceId(self.keyspace)) {
            let problem = "the keyspace was restored or replaced after the query began: start the query again";
            return Err(Error::refused(ErrorCode::Malformed, problem));
        }
        // Of n partitions, p is continued by p, p + n, and so on, with the same offsets.
        let ends = self.ends.into_iter().cycle().take(source.partitions() as usize).collect();
        Ok(Self { keyspace: source.id.0, ends })
    }

    /// Encodes a cursor together with these offsets.
    pub(crate) fn encode_with(self, cursor: &Cursor) -> Bytes {
        if self.ends.is_empty() {
            return cursor.encode();
        }
        let mut bytes = vec![WITH_OFFSETS];
        codec::encode(&(self.keyspace, List::from(self.ends), Blob(cursor.encode())), &mut bytes);
        bytes.into()
    }

    /// Decodes a cursor, and the offsets that come with it.
    pub(crate) fn decode_with_cursor(bytes: &[u8]) -> Result<(Self, Cursor), Error> {
        let [WITH_OFFSETS, rest @ ..] = bytes else {
            return Ok((Self::default(), Cursor::decode(bytes)?));
        };
        let (keyspace, ends, cursor): (u64, List<u64>, Blob) =
            codec::decode(rest).map_err(|_| Cursor::malformed())?;
        Ok((Self { keyspace, ends: ends.0 }, Cursor::decode(&cursor.0)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offsets(ends: Vec<u64>) -> IndexedOffsets {
        IndexedOffsets { keyspace: 7, ends }
    }

    #[test]
    fn offsets_travel_with_a_cursor_and_a_bare_cursor_has_none() {
        let cursor = Cursor::Entries { after: Bytes::from_static(b"b\x01key"), began: None };
        assert_eq!(IndexedOffsets::default().encode_with(&cursor), cursor.encode());
        for offsets in [IndexedOffsets::default(), offsets(vec![1 << 40; 1024])] {
            let bytes = offsets.clone().encode_with(&cursor);
            assert_eq!(
                IndexedOffsets::decode_with_cursor(&bytes).unwrap(),
                (offsets, cursor.clone())
            );
        }
        let cut_short = offsets(vec![7, 8]).encode_with(&cursor).slice(..4);
        assert!(IndexedOffsets::decode_with_cursor(&cut_short).is_err());
    }

    #[test]
    fn the_end_of_a_log_and_an_unknown_partition_are_not_indexed() {
        let offsets = offsets(vec![5]);
        let places = [(0, 4), (0, 5), (1, 0)];
        assert_eq!(places.map(|(log, offset)| offsets.contains(log, offset)), [true, false, false]);
    }
}
