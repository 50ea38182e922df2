//! [`ErasureFile`]: all erasures that this node knows, in the order of their arrival. See FORMAT.md, "Erasures".
//!
//! Invariants:
//!
//! - An erasure is in the list once, and keeps its place until storage is reopened.
//! - A damaged record is reported and left out: every other member has it too.
//! - There is no file before the first erasure.

use std::collections::BTreeSet;

use starling_event::array;
use starling_mutation::{self as mutation, Mutation};

use crate::log::write_failed;
use crate::{DamageLog, Disk, Erasure, Error, FoundBy};

pub(crate) const PATH: &str = "erasures";
const NEW_PATH: &str = "erasures.new";
const CHECKED_SIZE: usize = Erasure::SIZE + 8;
const RECORD_SIZE: usize = CHECKED_SIZE + 4;

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct ErasureFile {
    list: Vec<Erasure>,
    /// The digest of each.
    known: BTreeSet<u64>,
    digest: u64,
    /// How many are on disk, each at its place.
    stored: usize,
    /// The file has records that are not in the list.
    is_ragged: bool,
}

/// An erasure, and how many records were on disk when it was written.
fn decode(record: &[u8]) -> Option<(Erasure, usize)> {
    let (checked, checksum) = record.split_at_checked(CHECKED_SIZE)?;
    (crc32c::crc32c(checked).to_le_bytes() == checksum).then_some(())?;
    Erasure::decode(checked).zip(u64::from_le_bytes(array(checked, Erasure::SIZE)).try_into().ok())
}

pub(crate) fn encode(erasures: &[Erasure], durable: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(erasures.len() * RECORD_SIZE);
    for one in erasures.chunks(1) {
        out.extend(Erasure::encode_all(one));
        out.extend((durable as u64).to_le_bytes());
        out.extend(crc32c::crc32c(&out[out.len() - CHECKED_SIZE..]).to_le_bytes());
    }
    out
}

impl ErasureFile {
    /// Reads the file, and changes nothing.
    ///
    /// # Errors
    /// A failed read.
    pub(crate) fn read(disk: &dyn Disk, damage: &DamageLog) -> Result<Self, Error> {
        let mut read = Self::default();
        if !disk.exists(PATH).map_err(Error::io("look for", PATH))? {
            return Ok(read);
        }
        let file = disk.open_read(PATH).map_err(Error::io("open", PATH))?;
        let (mut buffer, mut count, mut first_bad) = (vec![0; 1024 * RECORD_SIZE], 0, None);
        while let size @ 1.. = file
            .read_full_at(&mut buffer, (count * RECORD_SIZE) as u64)
            .map_err(Error::io("read", PATH))?
        {
            for record in buffer[..size].chunks(RECORD_SIZE) {
                match decode(record) {
                    // After a failed sync, the last records may be readable although the disk lacks them.
                    Some((erasure, durable)) if !read.add(&[erasure]).is_empty() => {
                        read.stored = read.stored.max(durable);
                    }
                    _ => _ = first_bad.get_or_insert(count),
                }
                count += 1;
            }
        }
        let sound = first_bad.unwrap_or(count);
        if sound < read.stored {
            damage.note_error(
                FoundBy::Start,
                &Error::corrupt(PATH, (sound * RECORD_SIZE) as u64, "an erasure"),
            );
        }
        (read.stored, read.is_ragged) = (read.stored.min(sound), first_bad.is_some());
        Ok(read)
    }

    pub(crate) fn list(&self) -> &[Erasure] {
        &self.list
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn stored(&self) -> usize {
        self.stored
    }

    /// Adds erasures to the list, and returns the new ones.
    pub(crate) fn add(&mut self, erasures: &[Erasure]) -> &[Erasure] {
        let before = self.list.len();
        for one in erasures.chunks(1) {
            let digest = Erasure::digest(one);
            if self.known.insert(digest) {
                self.digest ^= digest;
                self.list.extend(one);
            }
        }
        &self.list[before..]
    }

    /// Makes the list durable; returns whether there was anything to do.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: the next call tries again. [`Error::WriteFailed`]: a sync failed.
    pub(crate) fn store(&mut self, disk: &dyn Disk) -> Result<bool, Error> {
        if self.stored == self.list.len() && !self.is_ragged {
            return Ok(false);
        }
        let (path, from, durable) = if self.is_ragged {
            (NEW_PATH, 0, self.list.len())
        } else {
            (PATH, self.stored, self.stored)
        };
        let is_there = disk.exists(path).map_err(Error::io("look for", path))?;
        let file = if is_there { disk.open(path) } else { disk.create(path) }
            .map_err(Error::io("open", path))?;
        if self.is_ragged {
            file.truncate(0).map_err(Error::io("truncate", path))?;
        }
        file.write_at(&encode(&self.list[from..], durable), (from * RECORD_SIZE) as u64)
            .map_err(Error::io("write", path))?;
        if !mutation::is(Mutation::ErasureUnsynced) {
            file.sync().map_err(write_failed("sync", path))?;
        }
        if self.is_ragged {
            disk.rename(NEW_PATH, PATH).map_err(Error::io("rename", NEW_PATH))?;
        }
        if from == 0 {
            disk.sync_dir("").map_err(write_failed("sync", PATH))?;
        }
        (self.stored, self.is_ragged) = (self.list.len(), false);
        Ok(true)
    }
}
