//! Writes the small files of a data directory.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::error::{DataDirError, unusable};

/// Replaces a file atomically and durably.
pub(super) fn replace(root: &Path, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
    let (path, temporary) = (root.join(name), root.join(format!("{name}.tmp")));
    let write = || -> io::Result<()> {
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(true)
            .write(true)
            .mode(0o600)
            .open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        File::open(root)?.sync_all()
    };
    write().map_err(|source| unusable(&path, source))
}
