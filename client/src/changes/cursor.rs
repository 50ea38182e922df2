//! [`LogCursor`]: a position in the logs of a keyspace, with a text form that can be stored.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use starling_event::{Reader, varint};
use xxhash_rust::xxh3::xxh3_64;

/// First byte of an encoded cursor.
const VERSION: u8 = 1;
/// First byte of an encoded cursor while a snapshot is being read.
const WITH_SNAPSHOT: u8 = 2;
/// Entries from this partition number on hold the times of a checkpoint. Earlier releases read them
/// as partitions that do not exist, and ignore them.
pub(super) const TIMES_FROM: u32 = 1 << 30;

/// A position in the logs of a keyspace: an offset in each partition. A cursor is valid at every
/// node. To store a position, prefer a [`Checkpoint`](super::Checkpoint).
///
/// The text form consists of letters, digits, `-` and `_`. It is the base64url encoding of:
///
/// - a version byte: 1, or 2 while a snapshot is being read;
/// - the keyspace's id (8 bytes, little-endian);
/// - in version 2 only, the position in the snapshot: the partition (varint), the length of the key
///   (varint, 0 if there is none), and the key;
/// - for each partition, two varints: how many partitions were skipped before it, and its offset;
/// - the low three bytes of the xxh3-64 of all the above, little-endian.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogCursor {
    /// The [`KeyspaceInfo::id`](crate::KeyspaceInfo::id) of the keyspace. A keyspace that is
    /// dropped and created again has a new id and new logs.
    pub keyspace: u64,
    /// The next offset to read in each partition. A partition without an entry starts at its
    /// earliest event.
    pub offsets: BTreeMap<u32, u64>,
    /// Where to continue the snapshot, if it is not complete.
    pub snapshot: Option<SnapshotPlace>,
}

/// A position in the snapshot of a keyspace, which is read as a scan. The default is the beginning
/// of the snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotPlace {
    /// The partition of the keyspace.
    pub partition: u32,
    /// The last key that was read, or `None` at the beginning of the partition.
    pub after: Option<Bytes>,
}

impl fmt::Display for LogCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = vec![if self.snapshot.is_some() { WITH_SNAPSHOT } else { VERSION }];
        bytes.extend_from_slice(&self.keyspace.to_le_bytes());
        if let Some(SnapshotPlace { partition, after }) = &self.snapshot {
            let key = after.as_deref().unwrap_or_default();
            varint::put(u64::from(*partition), &mut bytes);
            varint::put(key.len() as u64, &mut bytes);
            bytes.extend_from_slice(key);
        }
        let mut next = 0;
        for (&partition, &offset) in &self.offsets {
            varint::put(u64::from(partition) - next, &mut bytes);
            varint::put(offset, &mut bytes);
            next = u64::from(partition) + 1;
        }
        bytes.extend(checksum(&bytes));
        f.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

/// The text is not a [`LogCursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a cursor as it was printed, from its first to its last letter")]
pub struct ParseLogCursorError;

impl FromStr for LogCursor {
    type Err = ParseLogCursorError;

    fn from_str(text: &str) -> Result<Self, ParseLogCursorError> {
        Self::parse(text).map(|(cursor, _)| cursor)
    }
}

impl LogCursor {
    /// Parses the text of a cursor. Also returns the extra entries of a checkpoint, by partition.
    pub(super) fn parse(text: &str) -> Result<(Self, BTreeMap<u32, u64>), ParseLogCursorError> {
        let decode = || {
            let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
            let (bytes, _) =
                bytes.split_last_chunk().filter(|(all, sum)| checksum(all) == **sum)?;
            let mut from = Reader(bytes);
            let version = from.u8().ok()?;
            let keyspace = from.u64().ok()?;
            let snapshot = match version {
                VERSION => None,
                WITH_SNAPSHOT => Some(take_place(&mut from)?),
                _ => return None,
            };
            let mut offsets = BTreeMap::new();
            let mut times = BTreeMap::new();
            let mut next = 0_u32;
            while !from.0.is_empty() {
                let skipped = from.varint().ok()?;
                let offset = from.varint().ok()?;
                let partition = next.checked_add(u32::try_from(skipped).ok()?)?;
                match partition.checked_sub(TIMES_FROM).filter(|of| offsets.contains_key(of)) {
                    Some(of) => times.insert(of, offset),
                    None => offsets.insert(partition, offset),
                };
                next = partition.checked_add(1)?;
            }
            Some((Self { keyspace, offsets, snapshot }, times))
        };
        decode().ok_or(ParseLogCursorError)
    }
}

/// Without a checksum, a truncated or mistyped cursor would repeat or skip events.
fn checksum(bytes: &[u8]) -> [u8; 3] {
    let [low, middle, high, ..] = xxh3_64(bytes).to_le_bytes();
    [low, middle, high]
}

fn take_place(from: &mut Reader<'_>) -> Option<SnapshotPlace> {
    let partition = from.varint().ok()?;
    let length = from.varint().ok()?;
    let key = from.take(usize::try_from(length).ok()?).ok()?;
    let key = (!key.is_empty()).then(|| Bytes::copy_from_slice(key));
    Some(SnapshotPlace { partition: u32::try_from(partition).ok()?, after: key })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_text_is_short_and_stays_as_it_is() {
        let offsets = (0..16).map(|partition| (partition, 100_000)).collect();
        let cursor = LogCursor { keyspace: 0x0123_4567_89ab_cdef, offsets, snapshot: None };
        let text = cursor.to_string();
        assert_eq!(text.len(), 102);
        assert!(text.starts_with("Ae_Nq4lnRSMB"), "{text}");
        let padded = format!("{text}=");
        let mistyped = text.replacen("Nq4", "Nq5", 1);
        let cut = (0..text.len()).map(|end| &text[..end]);
        for text in cut.chain(["42", "AO_Nq4lnRSMB", &padded, &mistyped, " ", "é"]) {
            assert_eq!(text.parse::<LogCursor>(), Err(ParseLogCursorError), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_cursor_reads_as_it_is_shown(
            keyspace: u64,
            offsets in prop::collection::btree_map(0..u32::MAX, any::<u64>(), 0..20),
            place in prop::option::of((any::<u32>(), prop::collection::vec(any::<u8>(), 0..9))),
        ) {
            let snapshot = place.map(|(partition, key)| SnapshotPlace {
                partition,
                after: (!key.is_empty()).then(|| key.into()),
            });
            let cursor = LogCursor { keyspace, offsets, snapshot };
            prop_assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }
    }
}
