//! [`Listing`]: the files that an import reads, with those in its folders.
//!
//! Invariants:
//!
//! - The same files are always in the same order, in which `part-2` is before `part-10`.
//! - No file is read twice, and none is left out in silence.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::Failure;

/// What DynamoDB writes beside the data of an export.
const MANIFESTS: [&str; 2] = ["manifest-files.", "manifest-summary."];
/// Most files that the warning names.
const NAMED_MAX: usize = 10;

/// See the module documentation.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) files: Vec<PathBuf>,
    left_out: Vec<String>,
}

impl Listing {
    pub(super) fn of(paths: &[PathBuf]) -> Result<Self, Failure> {
        let mut listing = Self::default();
        for path in paths {
            let before = listing.files.len();
            if path.is_dir() && path.as_os_str() != "-" {
                listing.add_folder(path)?;
            } else {
                listing.files.push(path.clone());
            }
            if listing.files.len() == before {
                let path = path.display();
                return Err(Failure::Usage(format!("the directory {path} has no file to import")));
            }
        }
        let mut seen = BTreeSet::new();
        for path in &listing.files {
            if !seen.insert(fs::canonicalize(path).unwrap_or_else(|_| path.clone())) {
                let path = path.display();
                return Err(Failure::Usage(format!(
                    "{path} would be imported twice: name it once"
                )));
            }
        }
        Ok(listing)
    }

    fn add_folder(&mut self, folder: &Path) -> Result<(), Failure> {
        let entries = fs::read_dir(folder).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries = entries.map_err(Failure::file(folder))?;
        entries
            .sort_by_cached_key(|it| (padded(it.file_name().as_encoded_bytes()), it.file_name()));
        for entry in entries {
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            // Spark and Hadoop mark their checksums and `_SUCCESS` so.
            let is_aside =
                name.starts_with(['.', '_']) || MANIFESTS.iter().any(|it| name.starts_with(it));
            // A link to a folder may lead in a circle.
            let is_folder = path.is_dir() && !path.is_symlink();
            // What cannot be looked at fails when it is opened.
            let is_file = path.is_file() || !path.exists();
            match (is_aside, is_folder, is_file) {
                (false, true, _) => self.add_folder(&path)?,
                (false, _, true) => self.files.push(path),
                _ => self.left_out.push(name),
            }
        }
        Ok(())
    }

    /// Names what the folders have besides.
    pub(super) fn warning(&self) -> Option<String> {
        let named = self.left_out.chunks(NAMED_MAX).next()?;
        let more = self.left_out.len() - named.len();
        let rest = if more == 0 { String::new() } else { format!(" and {more} more") };
        Some(format!("left out: {}{rest}", named.join(", ")))
    }
}

/// A name whose numbers all have the same length, so that they sort by value.
fn padded(name: &[u8]) -> Vec<u8> {
    let mut padded = Vec::new();
    for run in name.chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit()) {
        if run[0].is_ascii_digit() {
            padded.resize(padded.len() + 20_usize.saturating_sub(run.len()), b'0');
        }
        padded.extend_from_slice(run);
    }
    padded
}
