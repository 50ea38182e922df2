//! Records at which file the scrub resumes after a restart. See FORMAT.md, "Scrub
//! position".
//!
//! It is only a hint: a lost one costs some reading, and no data.

use std::io;

use crate::{Disk, Error, small_file};

pub(crate) const PATH: &str = "scrub";
const MAGIC: [u8; 8] = *b"STARSCR\0";

/// The path of the file to go on with; `None` if no scrub has stored one.
///
/// # Errors
/// As [`small_file::read`].
pub(crate) fn read(disk: &dyn Disk) -> Result<Option<String>, Error> {
    let contents = small_file::read(disk, PATH, MAGIC)?;
    Ok(contents.map(|path| String::from_utf8_lossy(&path).into_owned()))
}

pub(super) fn write(disk: &dyn Disk, path: &str) -> io::Result<()> {
    small_file::overwrite(disk, PATH, MAGIC, path.as_bytes())
}
