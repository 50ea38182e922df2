//! A small file that is replaced as a whole: the identity and the state. See FORMAT.md, "Small
//! file".
//!
//! Invariants:
//!
//! - After a crash at any instant a replaced file holds either the old contents or the new.
//! - Nothing is trusted before its checksum has been verified.

use std::io;

use bytes::Bytes;

use crate::log::write_failed;
use crate::{Disk, Error, OpenFile};
use starling_event::array;

/// The version written, and the newest that can be read.
pub(crate) const SMALL_FILE_VERSION: u32 = 1;
/// Bytes before the contents.
pub(crate) const SMALL_FILE_HEADER_SIZE: usize = 20;
/// Larger contents are never written, and count as damage when read.
pub(crate) const SMALL_FILE_SIZE_MAX: usize = 128 << 20;

/// Field name, offset, size: the table of FORMAT.md, which a test compares.
#[cfg(test)]
pub(crate) const SMALL_FILE_LAYOUT: [(&str, usize, usize); 4] =
    [("magic", 0, 8), ("version", 8, 4), ("length", 12, 4), ("crc", 16, 4)];

/// Encodes the whole file.
pub(crate) fn encode(magic: [u8; 8], contents: &[u8]) -> Vec<u8> {
    assert!(contents.len() <= SMALL_FILE_SIZE_MAX);
    let length = u32::try_from(contents.len()).expect("bounded by SMALL_FILE_SIZE_MAX");
    let mut bytes = Vec::with_capacity(SMALL_FILE_HEADER_SIZE + contents.len());
    bytes.extend_from_slice(&magic);
    bytes.extend_from_slice(&SMALL_FILE_VERSION.to_le_bytes());
    bytes.extend_from_slice(&length.to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes), contents);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes.extend_from_slice(contents);
    bytes
}

/// Decodes the contents of the whole file.
///
/// # Errors
/// [`Error::Corrupt`] or [`Error::NewerFormat`].
pub(crate) fn decode(path: &str, magic: [u8; 8], bytes: &Bytes) -> Result<Bytes, Error> {
    let corrupt = |reason| Error::corrupt(path, 0, reason);
    if bytes.len() < SMALL_FILE_HEADER_SIZE {
        return Err(corrupt("file is cut short"));
    }
    if bytes[..8] != magic {
        return Err(corrupt("magic"));
    }
    let found = u32::from_le_bytes(array(bytes, 8));
    let contents = bytes.slice(SMALL_FILE_HEADER_SIZE..);
    if u32::from_le_bytes(array(bytes, 12)) as usize != contents.len() || found == 0 {
        return Err(corrupt("header"));
    }
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), &contents);
    if crc != u32::from_le_bytes(array(bytes, 16)) {
        return Err(corrupt("checksum"));
    }
    // Damage must not pass for a newer version: nobody could repair it.
    if found > SMALL_FILE_VERSION {
        return Err(Error::NewerFormat {
            file: path.to_owned(),
            found,
            supported: SMALL_FILE_VERSION,
        });
    }
    Ok(contents)
}

/// Reads the file's contents; `None` if it does not exist.
///
/// # Errors
/// [`Error::Corrupt`], [`Error::NewerFormat`] or a failed read.
pub(crate) fn read(disk: &dyn Disk, path: &str, magic: [u8; 8]) -> Result<Option<Bytes>, Error> {
    if !disk.exists(path).map_err(Error::io("look for", path))? {
        return Ok(None);
    }
    let file = disk.open_read(path).map_err(Error::io("open", path))?;
    let size = file.len().map_err(Error::io("read", path))?;
    let limit = SMALL_FILE_HEADER_SIZE + SMALL_FILE_SIZE_MAX;
    let size = usize::try_from(size).unwrap_or(usize::MAX);
    if size > limit {
        return Err(Error::corrupt(path, 0, "file is too long"));
    }
    let mut bytes = vec![0; size];
    let read = file.read_full_at(&mut bytes, 0).map_err(Error::io("read", path))?;
    bytes.truncate(read);
    decode(path, magic, &Bytes::from(bytes)).map(Some)
}

/// Overwrites a file that is only a hint. It is not synced, so it cannot delay a commit or hide a
/// failed sync from one. After a crash it may be missing, old or damaged.
///
/// # Errors
/// Any error of the system.
pub(crate) fn overwrite(
    disk: &dyn Disk,
    path: &str,
    magic: [u8; 8],
    contents: &[u8],
) -> io::Result<()> {
    let file = if disk.exists(path)? { disk.open(path)? } else { disk.create(path)? };
    let bytes = encode(magic, contents);
    file.write_at(&bytes, 0)?;
    file.truncate(bytes.len() as u64)
}

/// Replaces the file's contents durably. They are computed once the new file exists.
///
/// # Errors
/// [`Error::Full`], [`Error::Io`]: the file is unchanged. [`Error::WriteFailed`]: it has the old or
/// the new contents.
pub(crate) fn replace(
    disk: &dyn Disk,
    path: &str,
    magic: [u8; 8],
    contents: impl FnOnce(&OpenFile) -> io::Result<Vec<u8>>,
) -> Result<(), Error> {
    let new = format!("{path}.new");
    if disk.exists(&new).map_err(Error::io("look for", &new))? {
        disk.remove(&new).map_err(Error::io("remove", &new))?;
    }
    let file = disk.create(&new).map_err(Error::io("create", &new))?;
    let contents = contents(&file).map_err(Error::io("look at", &new))?;
    file.write_at(&encode(magic, &contents), 0).map_err(Error::io("write", &new))?;
    // The new file is used only once it is complete: a failed sync of it does not affect the old
    // one.
    file.sync().map_err(Error::io("sync", &new))?;
    disk.rename(&new, path).map_err(Error::io("rename", &new))?;
    disk.sync_dir("").map_err(write_failed("sync", path))
}
