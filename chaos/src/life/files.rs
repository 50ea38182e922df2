//! The files of a node: how much room they take, and damage to them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::processes::{HarnessError, io_error};

/// All files below a directory, by name, except those that the node removes meanwhile.
pub(super) fn list(dir: &Path) -> BTreeMap<PathBuf, Metadata> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => files.extend(list(&entry.path())),
            Ok(metadata) => _ = files.insert(entry.path(), metadata),
            Err(_) => {}
        }
    }
    files
}

/// The bytes that a directory takes, with linked files counted once, as by `du`.
pub(super) fn used(dir: &Path) -> usize {
    let blocks: BTreeMap<_, _> = list(dir).values().map(|it| (it.ino(), it.blocks())).collect();
    usize::try_from(blocks.values().sum::<u64>() * 512).unwrap_or(usize::MAX)
}

/// A file that was written since this time and has these bytes, and their position in it.
pub(super) fn find(dir: &Path, since_ms: u64, bytes: &[u8]) -> Option<(PathBuf, u64)> {
    let is_recent = |metadata: &Metadata| since_ms / 1000 <= metadata.mtime().cast_unsigned() + 1;
    list(dir).into_iter().filter(|(_, metadata)| is_recent(metadata)).find_map(|(path, _)| {
        let at = fs::read(&path).ok()?.windows(bytes.len()).position(|window| window == bytes)?;
        Some((path, at as u64))
    })
}

/// A file that has any of these bytes, and their position in it.
pub(super) fn find_any(dir: &Path, wanted: &BTreeSet<[u8; 16]>) -> Option<(PathBuf, usize)> {
    // Few places get past this.
    let mut starts = vec![[false; 256]; 256];
    for bytes in wanted {
        starts[usize::from(bytes[0])][usize::from(bytes[1])] = true;
    }
    list(dir).into_keys().find_map(|path| {
        let at = fs::read(&path)
            .ok()?
            .windows(16)
            .position(|it| starts[it[0] as usize][it[1] as usize] && wanted.contains(it))?;
        Some((path, at))
    })
}

/// Inverts four bytes of a file.
pub(super) fn damage(path: &Path, at: u64) -> Result<(), HarnessError> {
    let damaged = File::options().read(true).write(true).open(path).and_then(|file| {
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, at)?;
        file.write_all_at(&bytes.map(|byte| !byte), at)
    });
    damaged.map_err(io_error("a file to damage"))
}
