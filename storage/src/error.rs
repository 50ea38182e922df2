//! Errors, in two layers. [`Error`] is precise; [`ErrorKind`] says what to do.
//!
//! Each variant documents what became of the write, the one question every caller has.

use std::io;

use starling_clock::NodeId;

/// Why a storage operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A key, payload or other value is over its limit. Nothing was written.
    #[error("{what} of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// "key", "payload", ...
        what: &'static str,
        /// Size of the value.
        size: usize,
        /// The limit.
        limit: usize,
    },
    /// A key has at least one byte. Nothing was written.
    #[error("the key is empty")]
    KeyEmpty,
    /// The disk is full. Nothing was written; reads still work, and writes resume once there is
    /// space.
    #[error("no space left on the disk for {file}: free some space")]
    Full {
        /// File name, relative to the data directory.
        file: String,
    },
    /// Background jobs are too far behind to accept the commit. Nothing was written; retry once a
    /// job ends.
    #[error("{waiting} memtables or buffers are waiting to be written: slow down")]
    Busy {
        /// Memtables waiting to be flushed, and buffers being written.
        waiting: usize,
    },
    /// The hints held for a node reached their limit. Nothing was written, not even the rest of the
    /// commit.
    #[error("hints for node {target} take {bytes} bytes, over the limit of {limit}")]
    HintsFull {
        /// The node the hints are for.
        target: NodeId,
        /// Bytes held now.
        bytes: u64,
        /// [`crate::Config::hint_bytes_max`], or the free space of the disk if that is less.
        limit: u64,
    },
    /// Bytes on disk are not what was written. They are not served: read from another replica.
    #[error("{file} is damaged at offset {offset}: {reason}")]
    Corrupt {
        /// File name, relative to the data directory.
        file: String,
        /// Offset of the damaged record or block.
        offset: u64,
        /// What is wrong.
        reason: &'static str,
    },
    /// A file that others refer to is missing.
    #[error("{file} is missing from the data directory")]
    Missing {
        /// File name, relative to the data directory.
        file: String,
    },
    /// The file was written by a later release. Nothing was changed.
    #[error(
        "{file} has format {found}, but this release reads only up to {supported}: run the newer release"
    )]
    NewerFormat {
        /// File name, relative to the data directory.
        file: String,
        /// The file's version.
        found: u32,
        /// The newest version this release reads.
        supported: u32,
    },
    /// The data directory belongs to another node. Nothing was changed.
    #[error(
        "the data directory belongs to node {found}, not node {expected}: give every node its own"
    )]
    WrongNode {
        /// The owner.
        found: NodeId,
        /// The node that tried to open it.
        expected: NodeId,
    },
    /// The data directory belongs to another cluster. Nothing was changed.
    #[error("the data directory belongs to cluster {found:?}, not {expected:?}")]
    WrongCluster {
        /// The owner.
        found: String,
        /// The cluster of the node that tried to open it.
        expected: String,
    },
    /// Another process has the data directory open. Nothing was changed.
    #[error("another process is using the data directory: stop it first")]
    Locked,
    /// A log lacks events here that another replica may have.
    #[error("this replica is still fetching a part of the log from the others")]
    Lacking,
    /// The requested sequence is past retention. Continue from `first`, after a snapshot.
    #[error("change {from} is past its retention: the oldest kept is {first}")]
    Gap {
        /// The requested sequence.
        from: u64,
        /// The first sequence that can be read.
        first: u64,
    },
    /// A read or a background step failed. No write is affected; a retry may succeed.
    #[error("{operation} of {file} failed")]
    Io {
        /// "read", "create", ...
        operation: &'static str,
        /// File name, relative to the data directory.
        file: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// Writing or syncing a log failed. The writes of this commit MAY be on disk; all later ones
    /// are refused with [`Self::Poisoned`].
    #[error("{operation} of {file} failed: storage refuses writes until it is restarted")]
    WriteFailed {
        /// "write", "sync", ...
        operation: &'static str,
        /// File name, relative to the data directory.
        file: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// An earlier write or sync failed, so no write can be trusted. Nothing was written. Reads
    /// still work; reopen storage to recover from the log.
    #[error("storage refuses writes after a failed write or sync: restart the node")]
    Poisoned,
}

/// What the caller should do. Few and stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Nothing happened. Change the request.
    Invalid,
    /// Nothing happened. Retry, elsewhere or later.
    Unavailable,
    /// It may or may not have happened. Repeating the same event is safe.
    Indeterminate,
    /// Data is damaged here. Read from another replica.
    Damaged,
    /// Nothing happened. An operator must change how the node is started.
    Configuration,
}

impl Error {
    /// What the caller should do. No catch-all arm: a new variant must not compile until it is
    /// classified.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::TooLarge { .. } | Self::KeyEmpty | Self::Gap { .. } => ErrorKind::Invalid,
            Self::Full { .. }
            | Self::Busy { .. }
            | Self::HintsFull { .. }
            | Self::Io { .. }
            | Self::Lacking
            | Self::Poisoned => ErrorKind::Unavailable,
            Self::WriteFailed { .. } => ErrorKind::Indeterminate,
            Self::Corrupt { .. } | Self::Missing { .. } => ErrorKind::Damaged,
            Self::NewerFormat { .. }
            | Self::WrongNode { .. }
            | Self::WrongCluster { .. }
            | Self::Locked => ErrorKind::Configuration,
        }
    }

    /// Whether the process or the system ran out of file descriptors: nothing happened, and the
    /// disk is fine.
    pub fn is_out_of_files(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_out_of_files(source))
    }

    /// The file that is damaged or missing, if that is the error.
    pub(crate) fn damaged_file(&self) -> Option<&str> {
        match self {
            Self::Corrupt { file, .. } | Self::Missing { file } => Some(file),
            _ => None,
        }
    }

    /// For `map_err`: a failed read or background step. A full disk becomes [`Self::Full`].
    pub(crate) fn io(operation: &'static str, file: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| {
            let file = file.to_owned();
            match source.kind() {
                io::ErrorKind::StorageFull => Self::Full { file },
                io::ErrorKind::NotFound => Self::Missing { file },
                _ => Self::Io { operation, file, source },
            }
        }
    }

    pub(crate) fn corrupt(file: &str, offset: u64, reason: &'static str) -> Self {
        Self::Corrupt { file: file.to_owned(), offset, reason }
    }
}

/// `ENFILE` or `EMFILE`.
pub(crate) fn is_out_of_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(23 | 24))
}

/// The error without its place.
pub(crate) fn reason(error: &Error) -> String {
    match error {
        Error::Corrupt { reason, .. } => (*reason).to_owned(),
        Error::Io { operation, source, .. } => format!("{operation} failed: {source}"),
        Error::Missing { .. } => "the file is not there".to_owned(),
        other => other.to_string(),
    }
}
