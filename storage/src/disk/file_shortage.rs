//! Whether this process is short of file descriptors. Storage waits for one, which from outside looks
//! like a stalled disk.
//!
//! This is only for the operator: nothing in storage depends on it.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::os::uptime;

/// How long a shortage is reported after its end. A disk counts as stalled for a shorter time.
const REMEMBERED: Duration = Duration::from_secs(5);

static LAST: Mutex<Option<Duration>> = Mutex::new(None);

/// Notes that no file descriptor was free.
pub(super) fn note() {
    *LAST.lock().unwrap_or_else(PoisonError::into_inner) = Some(uptime());
}

/// Whether storage has found no free file descriptor within the last seconds.
pub fn has_lacked_files() -> bool {
    let last = *LAST.lock().unwrap_or_else(PoisonError::into_inner);
    last.is_some_and(|last| uptime() < last + REMEMBERED)
}
