//! The state file: named values, consumed hints and the logs of partitions, kept when the segments
//! of the write-ahead log that recorded them are removed. See FORMAT.md, "State".
//!
//! Invariants:
//!
//! - The state includes every log record up to `up_to`; later records are applied on top of it.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_clock::NodeId;

use crate::partition_log::SavedLogs;
use crate::wal::record::{decode_meta, encode_meta};
use crate::{Disk, Error, Lsn, small_file};
use starling_event::{DecodeError, Reader};

const PATH: &str = "state";
pub(crate) const MAGIC: [u8; 8] = *b"STARSTA\0";

/// Progress of the hints for one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HintMark {
    /// The node has all hints up to and including this one.
    pub(crate) done: u64,
    /// The number of its next hint.
    pub(crate) next: u64,
}

impl HintMark {
    /// The mark once the node is known to have its hints up to `done` too.
    pub(crate) fn delivered(self, done: u64) -> Self {
        Self { done: self.done.max(done), ..self }
    }

    /// Whether a log that ends before hint `end` lacks hints that the node still needs.
    pub(crate) fn is_short(self, end: u64) -> bool {
        end.max(self.done.saturating_add(1)) < self.next
    }
}

/// The contents of the state file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) up_to: Lsn,
    /// The next change's sequence at that time: the change log had all earlier ones on disk.
    pub(crate) changes: u64,
    pub(crate) metas: BTreeMap<String, Bytes>,
    pub(crate) hints: BTreeMap<NodeId, HintMark>,
    pub(crate) logs: SavedLogs,
}

impl State {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.up_to.0.to_le_bytes().to_vec();
        out.extend_from_slice(&self.changes.to_le_bytes());
        out.extend_from_slice(&count(self.metas.len()));
        out.extend_from_slice(&count(self.hints.len()));
        for (name, value) in &self.metas {
            encode_meta(name, value, &mut out);
        }
        for (target, mark) in &self.hints {
            for number in [target.0, mark.done, mark.next] {
                out.extend_from_slice(&number.to_le_bytes());
            }
        }
        self.logs.encode(&mut out);
        out
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let (state, rest) = Self::decode_without_logs(bytes)?;
        Ok(Self { logs: SavedLogs::decode(&rest)?, ..state })
    }

    /// Decodes what comes before the logs of partitions; also returns the rest.
    pub(crate) fn decode_without_logs(bytes: &Bytes) -> Result<(Self, Bytes), DecodeError> {
        let mut from = Reader(bytes);
        let mut state = Self { up_to: Lsn(from.u64()?), changes: from.u64()?, ..Self::default() };
        let (metas, hints) = (from.u32()?, from.u32()?);
        for _ in 0..metas {
            let (name, value) = decode_meta(&mut from)?;
            // Copied, so that a small value does not keep the whole file's buffer alive.
            state.metas.insert(name.to_owned(), Bytes::copy_from_slice(value));
        }
        for _ in 0..hints {
            let target = NodeId(from.u64()?);
            state.hints.insert(target, HintMark { done: from.u64()?, next: from.u64()? });
        }
        Ok((state, bytes.slice_ref(from.0)))
    }

    /// Reads the file; an empty state if it does not exist.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::NewerFormat`] or a failed read.
    pub(crate) fn read(disk: &dyn Disk) -> Result<Self, Error> {
        match small_file::read(disk, PATH, MAGIC)? {
            Some(contents) => Self::decode(&contents)
                .map_err(|_| Error::corrupt(PATH, 0, "contents of the state")),
            None => Ok(Self::default()),
        }
    }

    /// Replaces the file, unless the state is too large for it: accepted cuts may hold many large
    /// events until they are decided. Returns whether it did.
    ///
    /// # Errors
    /// As [`small_file::replace`].
    pub(crate) fn write(&self, disk: &dyn Disk) -> Result<bool, Error> {
        let contents = self.encode();
        if small_file::SMALL_FILE_SIZE_MAX < contents.len() {
            return Ok(false);
        }
        small_file::replace(disk, PATH, MAGIC, |_| Ok(contents))?;
        Ok(true)
    }
}

fn count(number: usize) -> [u8; 4] {
    u32::try_from(number)
        .expect("bounded by META_COUNT_MAX and the size of a cluster")
        .to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn roundtrips_and_every_cut_is_refused(
            up_to: u64,
            changes: u64,
            metas in prop::collection::btree_map("[a-z]{0,9}", prop::collection::vec(any::<u8>(), 0..20), 0..5),
            hints in prop::collection::btree_map(any::<u64>(), any::<(u64, u64)>(), 0..5),
        ) {
            let state = State {
                up_to: Lsn(up_to),
                changes,
                metas: metas.into_iter().map(|(name, value)| (name, value.into())).collect(),
                hints: hints.into_iter().map(|(node, (done, next))| (NodeId(node), HintMark { done, next })).collect(),
                logs: SavedLogs::default(),
            };
            let bytes = Bytes::from(state.encode());
            prop_assert_eq!(State::decode(&bytes), Ok(state));
            for cut in 0..bytes.len() {
                prop_assert!(State::decode(&bytes.slice(..cut)).is_err());
            }
        }
    }
}
