//! [`Gate`] and [`WalSync`]: syncs of the write-ahead log, some on another thread while commits
//! continue.
//!
//! Invariants:
//!
//! - Syncs run one at a time. If several threads sync a file at once, the system reports a failure
//!   to only one of them and success to the others (ext4). Here every later sync fails too, until
//!   the log is reopened.
//! - A sync covers everything written before it began.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use starling_mutation::{self as mutation, Mutation};

use crate::log::write_failed;
use crate::{DiskFile, Error};

/// Serializes the syncs of a log.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    one: Mutex<()>,
    failed: AtomicBool,
}

impl Gate {
    /// Whether a sync has failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// Syncs the file, after any syncs in progress.
    ///
    /// # Errors
    /// [`Error::WriteFailed`] if this sync or an earlier one failed: anything written since the
    /// last successful one may be lost.
    pub(crate) fn sync(&self, file: &dyn DiskFile, path: &str) -> Result<(), Error> {
        let _one = self.one.lock().unwrap_or_else(PoisonError::into_inner);
        if self.has_failed() {
            let earlier = std::io::Error::other("an earlier sync of the log failed");
            return Err(write_failed("sync", path)(earlier));
        }
        if mutation::is(Mutation::SkipFsync) {
            return Ok(());
        }
        match file.sync() {
            Err(error) if !mutation::is(Mutation::RetryFsync) => {
                self.failed.store(true, Ordering::Release);
                Err(write_failed("sync", path)(error))
            }
            _ => Ok(()),
        }
    }
}

/// A sync of everything the log held when it began.
#[derive(Debug)]
pub(crate) struct WalSync {
    gate: Arc<Gate>,
    file: Arc<dyn DiskFile>,
    path: String,
    /// One past the last record covered, and the segment's size.
    pub(super) up_to: u64,
    pub(super) len: u64,
    outcome: Option<Result<(), Error>>,
}

impl WalSync {
    pub(super) fn new(
        gate: Arc<Gate>,
        file: Arc<dyn DiskFile>,
        path: String,
        (up_to, len): (u64, u64),
    ) -> Self {
        Self { gate, file, path, up_to, len, outcome: None }
    }

    /// Runs the sync; further calls do nothing.
    pub(crate) fn run(&mut self) {
        let Self { gate, file, path, outcome, .. } = self;
        outcome.get_or_insert_with(|| gate.sync(&**file, path));
    }

    /// The result; `None` if the sync did not run.
    pub(super) fn end(self) -> Option<Result<(), Error>> {
        self.outcome
    }
}
