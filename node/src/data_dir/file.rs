//! Writes the small files of a data directory.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::error::{DataDirError, unusable};
use crate::io::files;

/// Replaces a file atomically and durably.
pub(super) fn replace(root: &Path, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
    let (path, temporary) = (root.join(name), root.join(format!("{name}.tmp")));
    let write = || -> io::Result<()> {
        files::write_synced(&temporary, bytes, 0o600)?;
        fs::rename(&temporary, &path)?;
        File::open(root)?.sync_all()
    };
    write().map_err(|source| unusable(&path, source))
}
