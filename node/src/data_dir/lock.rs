//! The lock that keeps a second process out of a data directory.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use super::error::{DataDirError, unusable};
use crate::io::files;

pub(super) const LOCK: &str = "lock";
/// Attempts to take the lock, and the pause between them: 5 s in total. The system holds the lock
/// of a killed process until it has freed the process's memory.
const LOCK_TRIES: u32 = 250;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

pub(super) fn take_lock(root: &Path) -> Result<File, DataDirError> {
    let path = root.join(LOCK);
    let file = files::open_lock(&path).map_err(|source| unusable(&path, source))?;
    match lock_in_time(|| Ok(file.try_lock()?)) {
        Ok(()) => Ok(file),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(DataDirError::Locked { path: root.to_owned() })
        }
        Err(source) => Err(unusable(&path, source)),
    }
}

/// Takes a lock, waiting a few seconds for another process to end.
///
/// # Errors
/// Those of `lock`; [`io::ErrorKind::WouldBlock`] if another process keeps it.
pub fn lock_in_time<T>(lock: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    try_lock(LOCK_TRIES, lock)
}

#[expect(clippy::disallowed_methods, reason = "file locks have no wait with a timeout")]
pub(super) fn try_lock<T>(tries: u32, mut lock: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for attempt in 1..tries {
        match lock() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            locked => return locked,
        }
        if attempt == 1 {
            tracing::info!("another process has the data directory: waiting for its end");
        }
        std::thread::sleep(LOCK_PAUSE);
    }
    lock()
}
