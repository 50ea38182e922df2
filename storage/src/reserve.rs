//! [`Reserve`]: disk space set aside for operations that must work on a full disk.
//!
//! Operators free space by dropping keyspaces, which itself needs some: a record in the write-ahead
//! log, an edit of the manifest, tables without the dropped events. So storage keeps a file of junk
//! and truncates it when those operations find no other space.
//!
//! Invariants:
//!
//! - The file's length is what is left to lend. Its contents are meaningless and need no sync:
//!   whatever a crash removes is written again.
//! - While the reserve is not [whole](Reserve::is_whole), no write that grows with the data is
//!   accepted: it would soon fill the gap.

use std::io;
use std::sync::Arc;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::{Disk, Error, OpenFile};

const PATH: &str = "reserve";
/// The file grows and shrinks in pieces of this many bytes.
const PIECE: u64 = 256 << 10;

/// See the module documentation.
pub(crate) struct Reserve {
    disk: Arc<dyn Disk>,
    /// `None` until there was room to create it.
    file: Option<OpenFile>,
    len: u64,
    size: u64,
}

impl Reserve {
    /// Opens the file, if it exists, and fills it up to `size` bytes, as far as there is room.
    ///
    /// # Errors
    /// Failed IO other than a full disk.
    pub(crate) fn open(disk: &Arc<dyn Disk>, size: u64) -> Result<Self, Error> {
        let mut reserve = Self { disk: Arc::clone(disk), file: None, len: 0, size };
        if disk.exists(PATH).map_err(Error::io("look for", PATH))? {
            let file = disk.open(PATH).map_err(Error::io("open", PATH))?;
            reserve.len = file.len().map_err(Error::io("read", PATH))?;
            if size < reserve.len {
                file.truncate(size).map_err(Error::io("truncate", PATH))?;
                reserve.len = size;
            }
            reserve.file = Some(file);
        }
        match reserve.fill() {
            Ok(_) | Err(Error::Full { .. }) => Ok(reserve),
            Err(error) => Err(error),
        }
    }

    /// Whether nothing is lent.
    pub(crate) fn is_whole(&self) -> bool {
        self.len == self.size
    }

    /// How many bytes [`Self::lend_spare`] can still lend.
    pub(crate) fn spare(&self) -> u64 {
        self.len.saturating_sub(self.size / 2)
    }

    /// Returns up to `bytes` of space to the disk; tells whether there was any.
    ///
    /// # Errors
    /// Failed IO: nothing was lent.
    pub(crate) fn lend(&mut self, bytes: u64) -> Result<bool, Error> {
        let Some(file) = self.file.as_ref().filter(|_| self.len > 0) else { return Ok(false) };
        let len = self.len.saturating_sub(bytes);
        file.truncate(len).map_err(Error::io("truncate", PATH))?;
        self.len = len;
        Ok(true)
    }

    /// Lends one piece: enough for a few small records.
    ///
    /// # Errors
    /// As [`Self::lend`].
    pub(crate) fn lend_some(&mut self) -> Result<bool, Error> {
        self.lend(PIECE)
    }

    /// Lends one piece to routine records. The last half is kept for freeing space.
    ///
    /// # Errors
    /// As [`Self::lend`].
    pub(crate) fn lend_spare(&mut self) -> Result<bool, Error> {
        match self.spare() {
            0 => Ok(false),
            spare => self.lend(spare.min(PIECE)),
        }
    }

    /// Refills the reserve; returns whether anything was lent.
    ///
    /// # Errors
    /// [`Error::Full`]: there is no room for all of it. Failed IO: a retry is safe.
    pub(crate) fn fill(&mut self) -> Result<bool, Error> {
        if self.is_whole() {
            return Ok(false);
        }
        let file = match self.file.take() {
            Some(file) => file,
            None => self.disk.create(PATH).map_err(Error::io("create", PATH))?,
        };
        let file = self.file.insert(file);
        while self.len < self.size {
            let piece = noise(self.len, PIECE.min(self.size - self.len));
            if let Err(error) = file.write_at(&piece, self.len) {
                if error.kind() == io::ErrorKind::StorageFull {
                    file.truncate(self.len).map_err(Error::io("truncate", PATH))?;
                }
                return Err(Error::io("write", PATH)(error));
            }
            self.len += piece.len() as u64;
        }
        Ok(true)
    }

    /// Refuses writes that grow with the data while space is lent.
    ///
    /// # Errors
    /// [`Error::Full`] if the reserve is not whole.
    pub(crate) fn check_whole(&self) -> Result<(), Error> {
        if self.is_whole() { Ok(()) } else { Err(Error::Full { file: PATH.to_owned() }) }
    }
}

/// Incompressible bytes, as compressing file systems would reserve nothing otherwise.
fn noise(seed: u64, len: u64) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(len).expect("a piece")];
    ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimDisk;

    #[test]
    fn what_is_lent_is_free_and_comes_back_when_there_is_room() {
        let disk = SimDisk::new(1);
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        disk.set_capacity(Some(1000));
        let mut reserve = Reserve::open(&shared, 600).expect("there is room");
        assert!(reserve.is_whole() && disk.used() == 600);
        assert!(reserve.lend(100).expect("no faults") && !reserve.is_whole());
        assert_eq!(disk.used(), 500);
        disk.set_capacity(Some(550));
        assert!(matches!(reserve.fill(), Err(Error::Full { .. })));
        assert_eq!(disk.used(), 500, "what does not suffice is not taken");
        disk.set_capacity(Some(600));
        assert!(reserve.fill().expect("there is room") && reserve.is_whole());
        assert!(reserve.lend(u64::MAX).expect("no faults"));
        assert!(!reserve.lend(1).expect("no faults"), "there is nothing left to lend");
        drop(reserve);
        disk.set_capacity(Some(10));
        let again = Reserve::open(&shared, 600).expect("a full disk is no failure");
        assert!(!again.is_whole());
    }
}
