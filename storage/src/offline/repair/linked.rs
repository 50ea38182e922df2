//! [`Linked`]: a data directory as it will be once some files have their names back. A repair plans
//! on that, so a dry run reports what a real one does.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::damaged_files::{parent, quarantine_replaced};
use crate::log::remove_durably;
use crate::{Disk, DiskLock, Error, OpenFile};

/// Bytes copied at once.
const PIECE_SIZE: usize = 1 << 20;

/// See the module documentation. As a [`Disk`] it is read-only.
#[derive(Debug)]
pub(super) struct Linked {
    pub(super) disk: Arc<dyn Disk>,
    /// For each of those names, one that the file still has.
    pub(super) links: BTreeMap<String, String>,
}

impl Linked {
    /// Gives the files those names on the disk itself.
    pub(super) fn make_links(&self) -> Result<(), Error> {
        let disk = &*self.disk;
        for (file, from) in &self.links {
            let (dir, new) = (parent(file), format!("{file}.new"));
            remove_durably(disk, dir, &new)?;
            // The directory may have been copied to a file system without links.
            if let Err(error) = disk.link(from, &new).or_else(|_| copy(disk, from, &new)) {
                let _ = disk.remove(&new);
                return Err(Error::io("write", &new)(error));
            }
            quarantine_replaced(disk, file)?;
            disk.rename(&new, file).map_err(Error::io("rename", &new))?;
            disk.sync_dir(dir).map_err(Error::io("sync", dir))?;
        }
        Ok(())
    }
}

fn copy(disk: &dyn Disk, from: &str, to: &str) -> io::Result<()> {
    let (from, to) = (disk.open_read(from)?, disk.create(to)?);
    let mut piece = vec![0; PIECE_SIZE];
    for offset in (0..from.len()?).step_by(PIECE_SIZE) {
        let size = from.read_full_at(&mut piece, offset)?;
        to.write_at(&piece[..size], offset)?;
    }
    to.sync()
}

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Disk for Linked {
    fn open_read(&self, path: &str) -> io::Result<OpenFile> {
        self.disk.open_read(self.links.get(path).map_or(path, String::as_str))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let linked = self.links.keys().filter_map(|file| file.strip_prefix(dir)?.strip_prefix('/'));
        let mut names: Vec<String> = linked.map(str::to_owned).collect();
        match self.disk.list(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !names.is_empty() => {}
            there => names.extend(there?),
        }
        names.sort();
        names.dedup();
        Ok(names)
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        Ok(self.links.contains_key(path) || self.disk.exists(path)?)
    }

    fn free(&self) -> io::Result<u64> {
        self.disk.free()
    }

    fn create(&self, _: &str) -> io::Result<OpenFile> {
        read_only()
    }

    fn open(&self, _: &str) -> io::Result<OpenFile> {
        read_only()
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        read_only()
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        read_only()
    }

    fn create_dir(&self, _: &str) -> io::Result<()> {
        read_only()
    }

    fn sync_dir(&self, _: &str) -> io::Result<()> {
        read_only()
    }

    fn lock(&self, _: &str) -> io::Result<DiskLock> {
        read_only()
    }
}
