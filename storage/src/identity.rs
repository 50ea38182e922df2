//! The owner of a data directory. See FORMAT.md, "Identity".
//!
//! Invariants:
//!
//! - A copied directory counts as a new disk: a restored backup lacks later writes. The identity
//!   file records its own birth, which a copy does not share.
//! - The identity is written last when a directory is created and checked first when it is opened:
//!   a directory of another node, another cluster or a newer release is never modified.

use bytes::Bytes;
use starling_clock::{DiskId, NodeId};

use crate::types::{CLUSTER_NAME_SIZE_MAX, Identity};
use crate::{Disk, Error, small_file};
use starling_event::Reader;

const PATH: &str = "identity";
pub(crate) const MAGIC: [u8; 8] = *b"STARIDN\0";

/// The state of a directory, by its identity file.
pub(crate) enum Owner {
    /// A new directory.
    Nobody,
    /// The node's own directory.
    Known(DiskId),
    /// A copy of a directory of the node.
    Copied,
}

/// Encodes the file's contents: node, disk, `DiskFile::birth` (8 bytes each), cluster.
pub(crate) fn encode(identity: &Identity, birth: u64) -> Vec<u8> {
    assert!(identity.cluster.len() <= CLUSTER_NAME_SIZE_MAX);
    let mut contents = identity.node.0.to_le_bytes().to_vec();
    contents.extend_from_slice(&identity.disk.0.to_le_bytes());
    contents.extend_from_slice(&birth.to_le_bytes());
    contents.extend_from_slice(identity.cluster.as_bytes());
    contents
}

/// The reverse of [`encode`].
pub(crate) fn decode(contents: &Bytes) -> Option<(Identity, u64)> {
    let mut from = Reader(contents);
    let (node, disk) = (NodeId(from.u64().ok()?), DiskId(from.u64().ok()?));
    let birth = from.u64().ok()?;
    let cluster = String::from_utf8(from.0.to_vec()).ok()?;
    Some((Identity { cluster, node, disk }, birth))
}

/// Reads the identity of the directory's owner; `None` if it has none yet.
///
/// # Errors
/// [`Error::NewerFormat`], [`Error::Corrupt`] or a failed read.
pub(crate) fn read(disk: &dyn Disk) -> Result<Option<Identity>, Error> {
    read_birth(disk).map(|found| found.map(|(identity, _)| identity))
}

fn read_birth(disk: &dyn Disk) -> Result<Option<(Identity, u64)>, Error> {
    let Some(contents) = small_file::read(disk, PATH, MAGIC)? else { return Ok(None) };
    decode(&contents).map(Some).ok_or_else(|| Error::corrupt(PATH, 0, "identity"))
}

/// Checks that the directory is new or belongs to `expected`.
///
/// # Errors
/// [`Error::WrongNode`], [`Error::WrongCluster`], [`Error::NewerFormat`], [`Error::Corrupt`] or a
/// failed read.
pub(crate) fn check(disk: &dyn Disk, expected: &Identity) -> Result<Owner, Error> {
    let Some((found, birth)) = read_birth(disk)? else { return Ok(Owner::Nobody) };
    if found.cluster != expected.cluster {
        let expected = expected.cluster.clone();
        return Err(Error::WrongCluster { found: found.cluster, expected });
    }
    if found.node != expected.node {
        return Err(Error::WrongNode { found: found.node, expected: expected.node });
    }
    let file = disk.open_read(PATH).map_err(Error::io("open", PATH))?;
    let is_same = file.has_birth(birth).map_err(Error::io("look at", PATH))?;
    Ok(if is_same { Owner::Known(found.disk) } else { Owner::Copied })
}

/// Makes `identity` the owner.
///
/// # Errors
/// As [`small_file::replace`].
pub(crate) fn write(disk: &dyn Disk, identity: &Identity) -> Result<(), Error> {
    small_file::replace(disk, PATH, MAGIC, |file| Ok(encode(identity, file.birth()?)))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use std::time::UNIX_EPOCH;

    use super::*;
    use crate::OsDisk;

    #[test]
    fn every_build_knows_the_disks_of_the_others_and_notices_copies() {
        let identity = Identity { cluster: "shop".to_owned(), node: NodeId(1), disk: DiskId(7) };
        for is_static in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let [disk, copy] = ["a", "b"].map(|it| OsDisk::new(folder.path().join(it)).unwrap());
            // As release 0.3 wrote it.
            let written = small_file::replace(&disk, PATH, MAGIC, |_| {
                let file = fs::metadata(disk.root().join("identity.new"))?;
                let created = file.created().ok().filter(|at| !is_static && UNIX_EPOCH < *at);
                let ns = created.map(|at| at.duration_since(UNIX_EPOCH).unwrap().as_nanos());
                Ok(encode(&identity, ns.map_or(file.ino(), |ns| u64::try_from(ns).unwrap())))
            });
            written.unwrap();
            assert!(matches!(check(&disk, &identity), Ok(Owner::Known(DiskId(7)))));

            let birth = |of: &OsDisk| of.open_read(PATH).unwrap().birth().unwrap();
            // The clock of a file system ticks every few milliseconds.
            loop {
                fs::copy(disk.root().join(PATH), copy.root().join(PATH)).unwrap();
                if birth(&copy) != birth(&disk) {
                    break;
                }
                copy.remove(PATH).unwrap();
            }
            assert!(matches!(check(&copy, &identity), Ok(Owner::Copied)));
        }
    }
}
