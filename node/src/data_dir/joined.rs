//! The file `joined`: what the cluster gave a node when it joined. It has a CRC-32C (4 bytes,
//! little-endian) of the rest, which is the value that the core starts with.

use std::fs;
use std::io;
use std::path::Path;

use bytes::Bytes;
use starling_clock::NodeId;

use super::error::{DataDirError, unusable};
use super::file::replace;

/// The name of the file.
pub const JOINED: &str = "joined";

/// A cluster's answer to a node that joins it.
#[derive(Clone, Debug)]
pub struct Joined {
    /// The node.
    pub node: NodeId,
    /// The cluster's name.
    pub cluster: String,
    /// The number of its ring's partitions.
    pub partitions: u32,
    /// Its data format.
    pub format: u32,
    /// Its ring and keyspaces.
    pub value: Bytes,
}

pub(super) fn write(root: &Path, value: &[u8]) -> Result<(), DataDirError> {
    replace(root, JOINED, &[&crc32c::crc32c(value).to_le_bytes(), value].concat())
}

/// `None` if the node has not joined, but is one of the cluster's first members.
pub(super) fn read(root: &Path) -> Result<Option<Bytes>, DataDirError> {
    let path = root.join(JOINED);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unusable(&path, error)),
    };
    match bytes.split_first_chunk() {
        Some((crc, value)) if u32::from_le_bytes(*crc) == crc32c::crc32c(value) => {
            Ok(Some(Bytes::copy_from_slice(value)))
        }
        _ => Err(DataDirError::Damaged { path, reason: "its checksum is wrong".to_owned() }),
    }
}

/// Removes the file of a node that crashed before it had written its identity.
pub(super) fn remove(root: &Path) -> Result<(), DataDirError> {
    let path = root.join(JOINED);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(unusable(&path, error)),
        _ => Ok(()),
    }
}
