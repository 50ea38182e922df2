//! The segment: a file of consecutive frames. See FORMAT.md, "Segment".
//!
//! Invariants:
//!
//! - A segment gets its name only once its header is on disk, and its first frame only after that.
//! - A file may be reused as another segment: it then has a new salt, and a reader that knows the
//!   number of records ignores what follows them.
//!
//! This file does not interpret records. `recover.rs` handles torn tails.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use starling_mutation::{self as mutation, Mutation};

use super::frames::Frames;
use crate::buffer;
use crate::{Disk, DiskFile, Error, OpenFile};
use starling_event::array;

/// Bytes before the first frame.
pub(crate) const SEGMENT_HEADER_SIZE: usize = 32;
/// The version written, and the newest that can be read.
pub(crate) const SEGMENT_VERSION: u32 = 1;
/// Name of a file that is not a segment: to become one, or kept for reuse.
pub(crate) const SPARE: &str = "spare";

/// Field name, offset, size: the table of FORMAT.md, which a test compares.
#[cfg(test)]
pub(crate) const SEGMENT_LAYOUT: [(&str, usize, usize); 6] = [
    ("magic", 0, 8),
    ("version", 8, 4),
    ("salt", 12, 4),
    ("first", 16, 8),
    ("zero", 24, 4),
    ("crc", 28, 4),
];

/// Which log a segment belongs to. DO NOT CHANGE a magic: they are on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogKind {
    WriteAhead,
    Changes,
    /// Hints for one node.
    Hints,
    /// Runs of the logs of partitions.
    Runs,
    /// The archive of a partition's log.
    Archive,
    /// A segment of the write-ahead log that the change log and tables may have too.
    Shared,
}

impl LogKind {
    /// The first eight bytes of a segment.
    pub(crate) const fn magic(self) -> [u8; 8] {
        match self {
            Self::WriteAhead => *b"STARWAL\0",
            Self::Changes => *b"STARCHG\0",
            Self::Hints => *b"STARHNT\0",
            Self::Runs => *b"STARRUN\0",
            Self::Archive => *b"STARARC\0",
            Self::Shared => *b"STARSHD\0",
        }
    }
}

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHead {
    /// Seed of the checksums of its frames.
    pub(crate) salt: u32,
    /// Number of its first record.
    pub(crate) first: u64,
}

/// Whether a segment is shared, and what is read of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// It belongs to one log.
    Own,
    /// It is shared, and read as it was written.
    Records,
    /// It is shared, and read as a part of the change log, which ends before change `next` in it;
    /// `u64::MAX` if that is not known.
    Changes { next: u64 },
}

/// An open segment.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) file: Arc<dyn DiskFile>,
    /// File name, relative to the data directory.
    pub(crate) path: String,
    pub(crate) head: SegmentHead,
    /// Valid bytes, including the header.
    pub(crate) len: u64,
    /// Size of the file; bytes after `len` are meaningless.
    pub(crate) file_len: u64,
    pub(crate) usage: Use,
}

/// Path of the segment whose first record is `first`.
pub(crate) fn segment_path(dir: &str, first: u64) -> String {
    format!("{dir}/{first:020}.log")
}

/// Path of the spare file.
pub(crate) fn spare_path(dir: &str) -> String {
    format!("{dir}/{SPARE}")
}

/// Parses the first record's number from a segment's name.
pub(crate) fn parse_segment_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log")?;
    (digits.len() == 20).then(|| digits.parse().ok())?
}

pub(crate) fn encode_segment_header(kind: LogKind, head: SegmentHead) -> [u8; SEGMENT_HEADER_SIZE] {
    let mut header = [0; SEGMENT_HEADER_SIZE];
    header[..8].copy_from_slice(&kind.magic());
    header[8..12].copy_from_slice(&SEGMENT_VERSION.to_le_bytes());
    header[12..16].copy_from_slice(&head.salt.to_le_bytes());
    header[16..24].copy_from_slice(&head.first.to_le_bytes());
    let crc = crc32c::crc32c(&header[..28]);
    header[28..].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Decodes a header.
fn decode_segment_header(
    kind: LogKind,
    first: u64,
    path: &str,
    header: &[u8],
) -> Result<(SegmentHead, Use), Error> {
    if header.len() < SEGMENT_HEADER_SIZE {
        return Err(Error::corrupt(path, 0, "segment header is cut short"));
    }
    let usage = match (kind, header[..8] == LogKind::Shared.magic()) {
        (LogKind::WriteAhead | LogKind::Shared, true) => Use::Records,
        (LogKind::Changes, true) => Use::Changes { next: u64::MAX },
        _ if header[..8] == kind.magic() => Use::Own,
        _ => return Err(Error::corrupt(path, 0, "segment magic")),
    };
    if crc32c::crc32c(&header[..28]) != u32::from_le_bytes(array(header, 28)) {
        return Err(Error::corrupt(path, 0, "segment header checksum"));
    }
    let found = u32::from_le_bytes(array(header, 8));
    if found > SEGMENT_VERSION {
        return Err(Error::NewerFormat {
            file: path.to_owned(),
            found,
            supported: SEGMENT_VERSION,
        });
    }
    let head = SegmentHead {
        salt: u32::from_le_bytes(array(header, 12)),
        first: u64::from_le_bytes(array(header, 16)),
    };
    // The change log names a shared segment after its first change.
    let is_named = head.first == first || matches!(usage, Use::Changes { .. });
    if found == 0 || !is_named || header[24..28] != [0; 4] {
        return Err(Error::corrupt(path, 0, "segment header"));
    }
    Ok((SegmentHead { first, ..head }, usage))
}

/// Removes a file durably; a missing file is not an error.
///
/// # Errors
/// Failed IO: the file may or may not exist, and a retry is safe.
pub(crate) fn remove_durably(disk: &dyn Disk, dir: &str, path: &str) -> Result<(), Error> {
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        result => result.map_err(Error::io("remove", path))?,
    }
    disk.sync_dir(dir).map_err(Error::io("sync", dir))
}

/// For `map_err`: a failed write or sync, which leaves the file in an unknown state.
pub(crate) fn write_failed(operation: &'static str, path: &str) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::WriteFailed { operation, file: path.to_owned(), source }
}

impl Segment {
    /// Creates a segment durably, from the spare file if `reuse` is set and there is one.
    ///
    /// # Errors
    /// [`Error::Full`] or [`Error::Io`]: no segment was created, and a retry may succeed.
    /// [`Error::WriteFailed`]: a sync failed, so the directory cannot be trusted.
    pub(crate) fn create(
        disk: &dyn Disk,
        dir: &str,
        kind: LogKind,
        head: SegmentHead,
        reuse: bool,
    ) -> Result<Self, Error> {
        let spare = spare_path(dir);
        let file = if reuse && disk.exists(&spare).map_err(Error::io("look for", &spare))? {
            disk.open(&spare).map_err(Error::io("open", &spare))?
        } else {
            match disk.create(&spare) {
                // Left over from an earlier attempt that failed.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    disk.remove(&spare).map_err(Error::io("remove", &spare))?;
                    disk.create(&spare)
                }
                result => result,
            }
            .map_err(Error::io("create", &spare))?
        };
        let header = encode_segment_header(kind, head);
        file.write_at(&header, 0).map_err(Error::io("write", &spare))?;
        file.sync().map_err(write_failed("sync", &spare))?;
        let file_len = file.len().map_err(Error::io("read", &spare))?;
        let path = segment_path(dir, head.first);
        disk.rename(&spare, &path).map_err(Error::io("rename", &spare))?;
        if !mutation::is(Mutation::SkipDirectorySync) {
            disk.sync_dir(dir).map_err(write_failed("sync", dir))?;
        }
        let len = SEGMENT_HEADER_SIZE as u64;
        let usage = if kind == LogKind::Shared { Use::Records } else { Use::Own };
        Ok(Self { file: Arc::from(file), path, head, len, file_len, usage })
    }

    /// Opens a segment; its frames count as valid until they are read.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::NewerFormat`] or a failed read.
    pub(crate) fn open(
        disk: &dyn Disk,
        dir: &str,
        kind: LogKind,
        first: u64,
    ) -> Result<Self, Error> {
        let path = segment_path(dir, first);
        let file = disk.open(&path).map_err(Error::io("open", &path))?;
        Self::of_file(file, path, kind, first)
    }

    /// As [`Self::open`], read-only.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub(crate) fn open_read(
        disk: &dyn Disk,
        dir: &str,
        kind: LogKind,
        first: u64,
    ) -> Result<Self, Error> {
        let path = segment_path(dir, first);
        let file = disk.open_read(&path).map_err(Error::io("open", &path))?;
        Self::of_file(file, path, kind, first)
    }

    /// As [`Self::open`], of a file with any name.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub(crate) fn of_file(
        file: OpenFile,
        path: String,
        kind: LogKind,
        first: u64,
    ) -> Result<Self, Error> {
        let mut header = [0; SEGMENT_HEADER_SIZE];
        let read = file.read_full_at(&mut header, 0).map_err(Error::io("read", &path))?;
        let (head, usage) = decode_segment_header(kind, first, &path, &header[..read])?;
        let len = file.len().map_err(Error::io("read", &path))?;
        Ok(Self { file: Arc::from(file), path, head, len, file_len: len, usage })
    }

    /// Opens a file read-only if it is a shared segment, under whichever of its names.
    pub(crate) fn open_shared(disk: &dyn Disk, path: &str) -> Option<Self> {
        let (file, mut header) = (disk.open_read(path).ok()?, [0; SEGMENT_HEADER_SIZE]);
        file.read_full_at(&mut header, 0).ok()?;
        let first = u64::from_le_bytes(array(&header, 16));
        Self::of_file(file, path.to_owned(), LogKind::Shared, first).ok()
    }

    /// The frames from `offset`, where record `number` starts, to the end of the valid bytes.
    pub(crate) fn frames(&self, offset: u64, number: u64) -> Frames<'_> {
        Frames::new(self, offset, number)
    }

    /// All frames.
    pub(crate) fn all_frames(&self) -> Frames<'_> {
        self.frames(SEGMENT_HEADER_SIZE as u64, self.head.first)
    }

    /// Reads the bytes `from..to`, or fewer if the file ends before.
    pub(super) fn read_bytes(&self, from: u64, to: u64) -> Result<Bytes, Error> {
        let mut bytes = Vec::new();
        self.read_into(&mut bytes, from, to)?;
        Ok(Bytes::from(bytes))
    }

    /// As [`Self::read_bytes`], replacing the contents of `bytes`.
    pub(super) fn read_into(&self, bytes: &mut Vec<u8>, from: u64, to: u64) -> Result<(), Error> {
        let length = usize::try_from(to - from).expect("a segment fits in memory");
        if bytes.capacity() < length {
            *bytes = self.file.read_new_at(length, from).map_err(Error::io("read", &self.path))?;
            return Ok(());
        }
        buffer::resize(bytes, length);
        let read = self.file.read_full_at(bytes, from);
        let read = read.map_err(Error::io("read", &self.path))?;
        bytes.truncate(read);
        Ok(())
    }
}

/// The first record of each segment of a log, in order.
///
/// # Errors
/// Failed IO.
pub(crate) fn list_segments(disk: &dyn Disk, dir: &str) -> Result<Vec<u64>, Error> {
    let names = disk.list(dir).map_err(Error::io("list", dir))?;
    // A process that died may have left names that are not yet on disk.
    disk.sync_dir(dir).map_err(write_failed("sync", dir))?;
    Ok(names.iter().filter_map(|name| parse_segment_name(name)).collect())
}
