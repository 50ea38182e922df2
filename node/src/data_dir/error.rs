//! [`DataDirError`]: why a data directory cannot be used.

use std::io;
use std::path::{Path, PathBuf};

use starling_clock::NodeId;
use starling_core::format::{NEWEST, OLDEST};

/// A data directory that cannot be used. Nothing was changed, except for [`Self::Unusable`].
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A system call failed.
    #[error("{path}: {source}", path = path.display())]
    Unusable {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The disk is full.
    #[error("no space left on the disk for {path}: free some space", path = path.display())]
    Full {
        /// The file or directory.
        path: PathBuf,
    },
    /// Another process is using it.
    #[error("data directory {path} is in use by another process: stop it, or give this node its own directory (--data-dir)", path = path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// It belongs to another node.
    #[error("data directory {path} belongs to node {found}, not node {expected}: give every node its own", path = path.display())]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The owner.
        found: NodeId,
        /// The node that tried to open it.
        expected: NodeId,
    },
    /// It belongs to another cluster.
    #[error("data directory {path} belongs to cluster {found:?}, not {expected:?}: correct cluster.name, or use another directory", path = path.display())]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The owner.
        found: String,
        /// The configured cluster.
        expected: String,
    },
    /// It was created with another number of partitions.
    #[error("data directory {path} has {found} partitions, but cluster.partitions is {expected}: the number cannot change", path = path.display())]
    OtherPartitions {
        /// The directory.
        path: PathBuf,
        /// The directory's number.
        found: u32,
        /// The configured number.
        expected: u32,
    },
    /// Its cluster has other members.
    #[error(
        "data directory {path} belongs to a cluster of {found}, but the configuration says {expected}. \
         Start the node with its original members, and change them while the cluster runs (`starling ring add`, docs/scaling.md)",
        path = path.display()
    )]
    OtherMembers {
        /// The directory.
        path: PathBuf,
        /// The members that its data was placed on.
        found: String,
        /// The configured members.
        expected: String,
    },
    /// The node is to join a cluster, but has founded one.
    #[error(
        "data directory {path} belongs to a cluster of {found}, so this node cannot join another: to go on in that cluster, \
         leave out --join; to join, use an empty directory (`starling storage export` saves what is in this one)",
        path = path.display()
    )]
    Founded {
        /// The directory.
        path: PathBuf,
        /// The members that its cluster began with.
        found: String,
    },
    /// An earlier release wrote it.
    #[error(
        "data directory {path} has format {found}, but this release opens {OLDEST} to {NEWEST}. To bring the data over, stop all nodes, run \
         `starling storage export --data-dir DIR.. -o EXPORT` with all their directories, and then `starling import --keep-stamps FILE` \
         for each file, into a cluster with empty directories (docs/upgrade.md)",
        path = path.display()
    )]
    OlderFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// A later release wrote it.
    #[error("data directory {path} has format {found}, but this release opens {OLDEST} to {NEWEST}: run the newer release", path = path.display())]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// The contents of a file are invalid.
    #[error("{path} is damaged ({reason}): restore it from a copy, or start the node with an empty directory", path = path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The operating system returned no random bytes.
    #[error("the system has no random numbers: {0}")]
    Random(String),
}

pub(super) fn unusable(path: &Path, source: io::Error) -> DataDirError {
    let path = path.to_owned();
    match source.kind() {
        io::ErrorKind::StorageFull => DataDirError::Full { path },
        _ => DataDirError::Unusable { path, source },
    }
}
