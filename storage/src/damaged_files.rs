//! Files that a repair has set aside. Nothing reads them: they are kept for a person to inspect, until
//! the disk needs their room.

use crate::log::remove_durably;
use crate::{Disk, Error};

/// The suffix that a repair appends to the names of damaged files.
pub const DAMAGED_SUFFIX: &str = ".damaged";

/// The files that repairs have set aside. None is added while storage is open.
#[derive(Clone, Debug, Default)]
pub struct DamagedFiles {
    /// Birth, name and bytes of each; the oldest is last.
    files: Vec<(u64, String, u64)>,
}

impl DamagedFiles {
    /// Lists every directory of storage, and passes over what cannot be read.
    pub fn find(disk: &dyn Disk) -> Self {
        let list = |dir: &str| -> Vec<String> {
            let names = disk.list(dir).unwrap_or_default().into_iter();
            names.map(|name| if dir.is_empty() { name } else { format!("{dir}/{name}") }).collect()
        };
        let dirs = ["", "wal", "changes", "tables"].map(str::to_owned).into_iter();
        let paths = dirs.chain(list("hints")).chain(list("archive")).flat_map(|dir| list(&dir));
        let measure = |path: String| {
            let file = disk.open_read(&path).ok()?;
            Some((file.birth().ok()?, path, file.len().ok()?))
        };
        let mut files: Vec<_> =
            paths.filter(|path| is_set_aside(path)).filter_map(measure).collect();
        files.sort_unstable_by(|one, next| next.cmp(one));
        Self { files }
    }

    /// Their bytes. Tables may still have a name for some of them.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, _, bytes)| bytes).sum()
    }

    /// Removes the one that was created first; returns whether there was any.
    ///
    /// # Errors
    /// Failed IO: the next call goes on with the next file.
    pub fn remove_oldest(&mut self, disk: &dyn Disk) -> Result<bool, Error> {
        let Some((_, path, _)) = self.files.pop() else { return Ok(false) };
        match remove_durably(disk, parent(&path), &path) {
            // It may have gone with its directory.
            Ok(()) | Err(Error::Missing { .. }) => Ok(true),
            Err(error) => Err(error),
        }
    }
}

fn is_set_aside(path: &str) -> bool {
    let numbered = path.rsplit_once('.').filter(|(_, number)| number.parse::<u64>().is_ok());
    numbered.map_or(path, |(name, _)| name).ends_with(DAMAGED_SUFFIX)
}

pub(crate) fn parent(file: &str) -> &str {
    file.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn unused_name(disk: &dyn Disk, file: &str) -> Result<String, Error> {
    let mut name = format!("{file}{DAMAGED_SUFFIX}");
    let mut copies = 1;
    while disk.exists(&name).map_err(Error::io("look for", &name))? {
        copies += 1;
        name = format!("{file}{DAMAGED_SUFFIX}.{copies}");
    }
    Ok(name)
}

/// Renames a file, if it is there, to an unused name that storage ignores.
pub(crate) fn quarantine(disk: &dyn Disk, file: &str) -> Result<(), Error> {
    if !disk.exists(file).map_err(Error::io("look for", file))? {
        return Ok(());
    }
    disk.rename(file, &unused_name(disk, file)?).map_err(Error::io("rename", file))?;
    disk.sync_dir(parent(file)).map_err(Error::io("sync", file))
}

/// As [`quarantine`], for a file that is about to be replaced. Where files can have two names it
/// keeps its own until then, so that a crash leaves the old file or the new one.
pub(crate) fn quarantine_replaced(disk: &dyn Disk, file: &str) -> Result<(), Error> {
    match disk.link(file, &unused_name(disk, file)?) {
        Ok(()) => disk.sync_dir(parent(file)).map_err(Error::io("sync", file)),
        Err(_) => quarantine(disk, file),
    }
}
