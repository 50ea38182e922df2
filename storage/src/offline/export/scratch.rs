//! [`Scratch`]: the temporary files of a merge, on a [`Disk`].

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::sync::Arc;

use crate::offline::sort::Spill;
use crate::{Disk, Error, OpenFile};

/// Where a merge keeps what does not fit into memory.
pub struct Scratch {
    disk: Arc<dyn Disk>,
    buffer_bytes: usize,
    runs: Cell<u64>,
}

impl Scratch {
    /// Sorts up to `buffer_bytes` in memory, and more in files of `disk` named `sort-<number>`.
    pub fn new(disk: Arc<dyn Disk>, buffer_bytes: usize) -> Self {
        Self { disk, buffer_bytes, runs: Cell::new(0) }
    }

    /// The error for a record that is not what was written.
    pub(super) fn changed() -> Error {
        Error::corrupt("a temporary file", 0, "it was changed")
    }
}

impl<'a> Spill for &'a Scratch {
    type File = ScratchFile<'a>;
    type Error = Error;

    fn buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    fn create(&self) -> Result<Self::File, Error> {
        let path = format!("sort-{}", self.runs.replace(self.runs.get() + 1));
        let file = self.disk.create(&path).map_err(Error::io("create", &path))?;
        Ok(ScratchFile { disk: &*self.disk, path, file, offset: 0 })
    }

    fn rewind(file: &mut Self::File) -> Result<(), Error> {
        file.offset = 0;
        Ok(())
    }

    fn error(file: &Self::File, operation: &'static str, source: io::Error) -> Error {
        Error::io(operation, &file.path)(source)
    }
}

/// A file of a [`Scratch`], which is read or written sequentially.
pub struct ScratchFile<'a> {
    disk: &'a dyn Disk,
    path: String,
    file: OpenFile,
    offset: u64,
}

impl Drop for ScratchFile<'_> {
    fn drop(&mut self) {
        // This only frees the space early: the owner of the scratch disk clears it anyway.
        let _ = self.disk.remove(&self.path);
    }
}

impl Read for ScratchFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

impl Write for ScratchFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
