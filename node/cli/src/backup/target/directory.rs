//! Writes and lists the objects of a directory.
//!
//! `object_store` does the first with hard links, which many removable disks and shares lack, and fails at the
//! second if any name is not to its liking.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tempfile::PersistError;

/// A file goes to the disk in slices of this size: the syncs of a node on the same disk wait for each.
const SLICE_BYTES: usize = 1 << 20;

/// Writes a file durably, unless its name is taken. Returns whether it was free.
pub(super) fn put(root: &Path, object: &str, bytes: &[u8]) -> io::Result<bool> {
    let (folder, name) = object.rsplit_once('/').unwrap_or(("", object));
    let (path, parent) = (root.join(object), root.join(folder));
    fs::create_dir_all(&parent)?;
    let mut file = tempfile::Builder::new()
        .prefix(&format!("{name}."))
        .permissions(Permissions::from_mode(0o666))
        .tempfile_in(parent)?;
    for (number, slice) in bytes.chunks(SLICE_BYTES).enumerate() {
        if number > 0 {
            file.as_file().sync_data()?;
        }
        file.write_all(slice)?;
    }
    file.as_file().sync_all()?;
    let is_free = match file.persist_noclobber(&path) {
        Ok(_) => true,
        Err(_) if path.try_exists()? => false,
        // The file system can neither link, nor rename on a condition.
        Err(PersistError { file, .. }) => file.persist(&path).map(|_| true)?,
    };
    for folder in Path::new(folder).ancestors() {
        match File::open(root.join(folder))?.sync_all() {
            // Some shares cannot sync a folder.
            Err(error)
                if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {}
            synced => synced?,
        }
    }
    Ok(is_free)
}

/// The names in a folder that are text; none if there is no such folder.
pub(super) fn names(folder: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        entries => entries?,
    };
    entries
        .filter_map(|entry| entry.map(|it| it.file_name().into_string().ok()).transpose())
        .collect()
}
