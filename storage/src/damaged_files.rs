//! Files that a repair has set aside. Nothing reads them: they are kept for a person to inspect, until
//! the disk needs their room.

use crate::{Disk, Error};

/// The suffix that a repair appends to the names of damaged files.
pub const DAMAGED_SUFFIX: &str = ".damaged";

pub(crate) fn parent(file: &str) -> &str {
    file.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn unused_name<D: Disk>(disk: &D, file: &str) -> Result<String, Error> {
    let mut name = format!("{file}{DAMAGED_SUFFIX}");
    let mut copies = 1;
    while disk.exists(&name).map_err(Error::io("look for", &name))? {
        copies += 1;
        name = format!("{file}{DAMAGED_SUFFIX}.{copies}");
    }
    Ok(name)
}

/// Renames a file, if it is there, to an unused name that storage ignores.
pub(crate) fn quarantine<D: Disk>(disk: &D, file: &str) -> Result<(), Error> {
    if !disk.exists(file).map_err(Error::io("look for", file))? {
        return Ok(());
    }
    disk.rename(file, &unused_name(disk, file)?).map_err(Error::io("rename", file))?;
    disk.sync_dir(parent(file)).map_err(Error::io("sync", file))
}

/// As [`quarantine`], for a file that is about to be replaced. Where files can have two names it
/// keeps its own until then, so that a crash leaves the old file or the new one.
pub(crate) fn quarantine_replaced<D: Disk>(disk: &D, file: &str) -> Result<(), Error> {
    match disk.link(file, &unused_name(disk, file)?) {
        Ok(()) => disk.sync_dir(parent(file)).map_err(Error::io("sync", file)),
        Err(_) => quarantine(disk, file),
    }
}
