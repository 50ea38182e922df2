//! [`Record`]: how far a learner has copied, as `base/fields.rs` stores it.
//!
//! | field | meaning |
//! |---|---|
//! | disk, epoch | |
//! | has learned | 1 byte |
//! | copied | list of keyspace, and a list of its ring partitions (4 bytes each) |
//! | disks | list of node, the id of its disk, and whether that was replaced (1 byte) |
//! | begun | list of keyspace, ring partition, and at most one key with a stamp |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_event::{DecodeError, Reader};
use starling_storage::{KeyspaceId, LogId};

use crate::base::fields::Writer;

/// Its name in storage.
pub(super) const NAME: &str = "learner";

/// The key and stamp of the last event that was copied from a tree.
pub(super) type Place = (Bytes, Stamp);

/// A learner's stored progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// It says nothing about a copy of this disk.
    pub(super) disk: u64,
    /// The last epoch in which the node was known to be a learner of these logs.
    pub(super) epoch: u64,
    pub(super) has_learned: bool,
    /// The logs whose events and floors are here.
    pub(super) copied: BTreeSet<LogId>,
    /// The disks of the nodes that it copies from, and whether each was replaced since it began.
    pub(super) disks: BTreeMap<NodeId, (u64, bool)>,
    /// Those of which it has a part, with the place in the tree if it has come to that.
    pub(super) begun: BTreeMap<LogId, Option<Place>>,
}

impl Record {
    pub(super) fn encode(&self) -> Bytes {
        let copied: Vec<LogId> = self.copied.iter().copied().collect();
        let mut out = Writer::default();
        out.u64(self.disk).u64(self.epoch).u8(self.has_learned.into());
        out.list(copied.chunk_by(|one, next| one.keyspace == next.keyspace), |out, logs| {
            out.u64(logs[0].keyspace.0).list(logs, |out, log| _ = out.u32(log.partition));
        });
        out.list(&self.disks, |out, (node, (disk, is_new))| {
            out.u64(node.0).u64(*disk).u8((*is_new).into());
        });
        out.list(&self.begun, |out, (log, place)| {
            out.u64(log.keyspace.0).u32(log.partition);
            out.list(place, |out, (key, stamp)| _ = out.bytes(key).stamp(*stamp));
        });
        out.0.into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        Self::read(&mut Reader(bytes)).ok()
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (disk, epoch, has_learned) = (from.u64()?, from.u64()?, from.u8()? == 1);
        let copied: Vec<Vec<LogId>> = from.list(|from| {
            let keyspace = KeyspaceId(from.u64()?);
            from.list(|from| Ok(LogId { keyspace, partition: from.u32()? }))
        })?;
        let copied = copied.into_iter().flatten().collect();
        let disks = from.list(|from| Ok((NodeId(from.u64()?), (from.u64()?, from.u8()? == 1))))?;
        let begun = from.list(|from| {
            let log = from.log()?;
            let place = from.optional(|from| Ok((from.bytes()?, from.stamp()?)))?;
            Ok((log, place.map(|(key, stamp)| (Bytes::copy_from_slice(key), stamp))))
        })?;
        Ok(Self { disk, epoch, has_learned, copied, disks, begun })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::page;

    #[test]
    fn a_record_is_read_as_it_was_written_and_not_in_part() {
        let log = |keyspace, partition| LogId { keyspace: KeyspaceId(keyspace), partition };
        let place = Some((Bytes::from_static(b"key"), Stamp::MAX));
        let copied = [log(1, 0), log(1, 64), log(2, 0)].into();
        let record = Record {
            disk: 7,
            epoch: 9,
            has_learned: true,
            copied,
            disks: [(NodeId(3), (8, true))].into(),
            begun: [(log(2, 64), place), (log(3, 1), None)].into(),
        };
        let bytes = record.encode();
        assert_eq!(Record::decode(&bytes), Some(record));
        assert!((0..bytes.len()).all(|size| Record::decode(&bytes[..size]).is_none()));
    }

    #[test]
    fn the_page_has_the_record() {
        let log = |keyspace, partition| LogId { keyspace: KeyspaceId(keyspace), partition };
        let record = Record {
            disk: 10,
            epoch: 5,
            has_learned: true,
            copied: [log(258, 64)].into(),
            disks: [(NodeId(3), (11, false))].into(),
            begun: [(log(259, 128), Some(("key".into(), page::stamp("1000.2@7"))))].into(),
        };
        page::check(&["Learner"], &record.encode());
    }
}
