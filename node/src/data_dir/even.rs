//! The empty file `even`: the ring that the cluster began with has an even placement.
//!
//! A node with an empty directory cannot know whether its cluster is new. It assumes so, and creates
//! the file. If it then meets a member with a hashed placement before it has any data, it removes
//! the file and starts again. The file is no field of `identity.toml`, which earlier releases would
//! refuse.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use starling_core::format::{Features, OLDEST};

use super::error::{DataDirError, unusable};
use super::file::replace;

const EVEN: &str = "even";

/// Whether a data directory of this format has the file, and it counts. A cluster that begins with an
/// even placement rises from the oldest format straight to one that has such placements. In a format
/// between those, the file is left from a start that never met the other members.
pub fn is_even(root: &Path, format: u32) -> bool {
    (format == OLDEST || Features::of(format).has_even_placement()) && root.join(EVEN).exists()
}

/// Creates or removes the file, durably.
pub(super) fn set(root: &Path, is_even: bool) -> Result<(), DataDirError> {
    if is_even {
        return replace(root, EVEN, &[]);
    }
    let path = root.join(EVEN);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => {
            let synced = removed.and_then(|()| File::open(root)?.sync_all());
            synced.map_err(|error| unusable(&path, error))
        }
    }
}
