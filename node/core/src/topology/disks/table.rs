//! [`DiskTable`]: the disk of each member, as far as a node knows.
//!
//! Invariants:
//!
//! - Knowledge about a member only grows: a later generation replaces an earlier one, and a disk
//!   passes its stages in order.
//! - Tables merged in any order are equal and have the same digest.
//! - The digest covers only the disks: a disk that catches up changes nothing for writes.
//! - Members pass on what another one reports about itself: a node that is set back learns it from
//!   any member that heard more.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{DiskId, NodeId};
use starling_event::Reader;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::fields::Writer;
use crate::peer::MemberDisk;

/// Size of an entry in [`DiskTable::encode`]: node, generation, disk, changes (8 bytes each,
/// little-endian), stage (1 byte).
const ENTRY_SIZE: usize = 33;
/// A later generation violates the protocol.
const GENERATION_MAX: u64 = 1 << 48;

/// The stage of a disk. The numbers are on disk and on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The other members are being told about it. It takes only copies.
    New = 0,
    /// Enough members know it: its acks count.
    Admitted = 1,
    /// It has everything that its predecessors acked, and answers reads.
    Complete = 2,
}

/// A member's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Installed {
    /// Counts the member's disks, from 1. A disk that comes back after another gets a new number.
    pub generation: u64,
    /// The disk's id.
    pub disk: DiskId,
    /// The disk's stage.
    pub stage: Stage,
    /// One past the last change on the disk, as the member last reported.
    pub changes: u64,
}

impl Installed {
    /// Whether this is another disk than `other`, or the same one come back.
    fn replaces(&self, other: &Self) -> bool {
        (self.generation, self.disk) != (other.generation, other.disk)
    }
}

impl Stage {
    fn of(number: u8) -> Option<Self> {
        [Self::New, Self::Admitted, Self::Complete].get(usize::from(number)).copied()
    }
}

/// The disks of all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskTable {
    entries: BTreeMap<NodeId, Installed>,
    digest: u64,
    /// Members whose answers no quorum counts.
    bystanders: BTreeSet<NodeId>,
    /// Counts changes.
    revision: u64,
}

impl DiskTable {
    /// The disk of a member, if known.
    pub fn get(&self, node: NodeId) -> Option<Installed> {
        self.entries.get(&node).copied()
    }

    /// The stage of a member's disk, if known.
    pub fn stage(&self, node: NodeId) -> Option<Stage> {
        self.get(node).map(|installed| installed.stage)
    }

    /// Whether a member's disk is known to be complete.
    pub(crate) fn is_complete(&self, node: NodeId) -> bool {
        self.stage(node) == Some(Stage::Complete)
    }

    /// The digest of the disks of the members whose answers count.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Grows when the table must be stored again.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Merges newer knowledge about a member's disk. Returns whether the member has another disk
    /// now.
    pub fn merge(&mut self, node: NodeId, told: Installed) -> bool {
        let known = self.get(node);
        let told = match known.filter(|known| !told.replaces(known)) {
            // A disk that was set back may go on to a later stage with fewer changes.
            Some(known) => Installed {
                stage: told.stage.max(known.stage),
                changes: told.changes.max(known.changes),
                ..told
            },
            None => told,
        };
        if known.is_some_and(|known| told <= known) {
            return false;
        }
        self.entries.insert(node, told);
        // Logs grow all the time: their lengths are stored with the next change, or on demand.
        let is_news = |known: Installed| Installed { changes: told.changes, ..known } != told;
        self.revision += u64::from(known.is_none_or(is_news));
        let replaces = known.is_none_or(|known| told.replaces(&known));
        if replaces {
            self.digest = self.make_digest();
        }
        replaces
    }

    /// Requests that the table is stored, even if only the lengths of the change logs are new.
    pub fn touch(&mut self) {
        self.revision += 1;
    }

    /// Forgets the nodes that are not members, and leaves the `bystanders` out of the digest.
    pub fn set_members(
        &mut self,
        is_member: impl Fn(NodeId) -> bool,
        bystanders: BTreeSet<NodeId>,
    ) {
        self.entries.retain(|node, _| is_member(*node));
        self.bystanders = bystanders;
        self.digest = if self.entries.is_empty() { 0 } else { self.make_digest() };
    }

    /// Whether the node is a member whose answers no quorum counts.
    pub fn is_bystander(&self, node: NodeId) -> bool {
        self.bystanders.contains(&node)
    }

    /// Those members.
    pub fn bystanders(&self) -> impl Iterator<Item = NodeId> {
        self.bystanders.iter().copied()
    }

    fn make_digest(&self) -> u64 {
        self.digest_of(self.entries.keys().copied().filter(|node| !self.is_bystander(*node)))
    }

    /// The digest of the disks of these nodes, which are sorted.
    pub fn digest_of(&self, nodes: impl Iterator<Item = NodeId>) -> u64 {
        let mut out = Writer::default();
        for (node, installed) in nodes.filter_map(|node| Some((node, self.get(node)?))) {
            out.u64(node.0).u64(installed.generation).u64(installed.disk.0);
        }
        xxh3_64(&out.0)
    }

    /// Whether this table knows a later disk than `other` for any member. If `other` is a whole
    /// table (`all`), members that it lacks count too. Otherwise a member reports about itself, and
    /// more changes on the same disk count too.
    pub fn is_ahead_of(&self, other: &[(NodeId, Installed)], all: bool) -> bool {
        self.entries.iter().any(|(node, known)| {
            let told = other.iter().find(|(of, _)| of == node);
            told.map_or(all, |(_, told)| {
                if known.replaces(told) {
                    told < known
                } else {
                    !all && told.changes < known.changes
                }
            })
        })
    }

    /// Encodes the table for storage.
    pub fn encode(&self) -> Bytes {
        let mut out = Writer(Vec::with_capacity(self.entries.len() * ENTRY_SIZE));
        for (node, installed) in &self.entries {
            let Installed { generation, disk, stage, changes } = *installed;
            out.u64(node.0).u64(generation).u64(disk.0).u64(changes).u8(stage as u8);
        }
        out.0.into()
    }

    /// Reverses [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut table = Self::default();
        let mut from = Reader(bytes);
        while !from.0.is_empty() {
            let (node, generation, disk) = (from.u64().ok()?, from.u64().ok()?, from.u64().ok()?);
            let (changes, stage) = (from.u64().ok()?, from.u8().ok()?);
            let (node, installed) =
                from_wire(&MemberDisk { node, generation, disk, stage, changes })?;
            table.merge(node, installed);
        }
        Some(table)
    }

    /// The table as sent to peers.
    pub fn to_wire(&self) -> Vec<MemberDisk> {
        self.entries.iter().map(|(&node, &installed)| to_wire(node, installed)).collect()
    }
}

/// A member's disk as sent to peers.
pub fn to_wire(node: NodeId, installed: Installed) -> MemberDisk {
    let Installed { generation, disk, stage, changes } = installed;
    MemberDisk { node: node.0, generation, disk: disk.0, stage: stage as u8, changes }
}

/// A member's disk as received from a peer; `None` if it is invalid.
pub fn from_wire(told: &MemberDisk) -> Option<(NodeId, Installed)> {
    let (generation, disk, changes) = (told.generation, DiskId(told.disk), told.changes);
    let installed = Installed { generation, disk, stage: Stage::of(told.stage)?, changes };
    (1..=GENERATION_MAX).contains(&generation).then_some((NodeId(told.node), installed))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn told() -> impl Strategy<Value = (NodeId, Installed)> {
        let all = (1..4_u64, 1..4_u64, 1..4_u64, 0..3_u8, 0..3_u64);
        all.prop_map(|(node, generation, disk, stage, changes)| {
            from_wire(&MemberDisk { node, generation, disk, stage, changes }).unwrap()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_order_gives_the_same_table(told in prop::collection::vec(told(), 0..20)) {
            let merged = |told: &[(NodeId, Installed)]| {
                let mut table = DiskTable::default();
                for &(node, installed) in told {
                    let before = table.digest();
                    prop_assert_eq!(table.merge(node, installed), before != table.digest());
                }
                Ok(table)
            };
            let (one, mut back) = (merged(&told)?, told.clone());
            back.reverse();
            let other = merged(&back)?;
            prop_assert_eq!(&one.entries, &other.entries);
            prop_assert_eq!(one.digest(), other.digest());
            let all: Vec<_> = one.entries.iter().map(|(&node, &it)| (node, it)).collect();
            prop_assert!(!one.is_ahead_of(&all, true));
            prop_assert!(one.is_ahead_of(&[], true) != all.is_empty());
            let kept = DiskTable::decode(&one.encode()).unwrap();
            prop_assert_eq!(kept.entries, one.entries);
        }
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        let good = MemberDisk { node: 1, generation: 1, disk: 1, stage: 2, changes: 0 };
        assert!(from_wire(&good).is_some());
        assert!(from_wire(&MemberDisk { stage: 3, ..good }).is_none());
        assert!(from_wire(&MemberDisk { generation: 0, ..good }).is_none());
        assert!(from_wire(&MemberDisk { generation: u64::MAX, ..good }).is_none());
        assert!(DiskTable::decode(&[0; 7]).is_none());
    }
}
