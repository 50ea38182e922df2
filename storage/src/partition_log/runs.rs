//! [`Runs`]: the log of runs, which holds what is too much for memory and the state file: places of
//! events, and pending events. See FORMAT.md, "Logs of partitions".
//!
//! Invariants:
//!
//! - A run counts only if the state file or memory names its record. After a crash the write-ahead
//!   log has whatever the state file does not.
//! - A segment is removed once nothing names its records.

use std::sync::Arc;

use super::codec::Run;
use super::index::Place;
use super::pending::Waiting;
use crate::changes::WRITES_PER_BUFFER;
use crate::log::{LogKind, LogOptions, LogReader, RecordLog};
use crate::{Config, Disk, Error};

pub(crate) const DIR: &str = "logs";
/// A segment of runs is this many times smaller than one of changes: so are the runs.
const SEGMENTS_FACTOR: u64 = 8;

/// See the module documentation.
pub(super) struct Runs {
    log: RecordLog,
    reader: RunReader,
    /// Fewer bytes wait for more, so that they compress together.
    write_bytes_min: usize,
}

impl Runs {
    /// Opens the log, whose directory must exist.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::NewerFormat`] or failed IO.
    pub(super) fn open(disk: &Arc<dyn Disk>, config: &Config) -> Result<Self, Error> {
        let options = LogOptions {
            dir: DIR.to_owned(),
            kind: LogKind::Runs,
            salt: config.log_salt,
            segment_bytes_max: config.change_segment_bytes_max.div_ceil(SEGMENTS_FACTOR),
            start: 1,
        };
        let log = RecordLog::open(disk, options, |_| Ok(None), |_, _| Ok(()))?;
        let reader = RunReader(log.reader());
        let write_bytes_min = config.log_buffer_bytes_max / WRITES_PER_BUFFER;
        Ok(Self { log, reader, write_bytes_min })
    }

    pub(super) fn reader(&self) -> &RunReader {
        &self.reader
    }

    /// Bytes on disk and in memory.
    pub(super) fn bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// The number of runs, including those that nothing names any more.
    pub(super) fn count(&self) -> u64 {
        self.log.next() - self.reader.0.range().0
    }

    /// Adds a run; returns the number of its record.
    pub(super) fn put(&mut self, run: &Run) -> u64 {
        let (record, mut bytes) = (self.log.next(), Vec::new());
        run.encode(&mut bytes);
        self.log.stage(&bytes);
        self.log.publish();
        record
    }

    /// Writes the runs in memory if they are many; returns whether it did.
    ///
    /// # Errors
    /// As [`RecordLog::write_out`].
    pub(super) fn write_out(&mut self) -> Result<bool, Error> {
        Ok(self.write_bytes_min <= self.log.pending_bytes() && self.log.write_out()?)
    }

    /// Writes and syncs all runs, and starts a new segment if the newest is full.
    ///
    /// # Errors
    /// As [`RecordLog::sync`].
    pub(super) fn sync(&mut self) -> Result<(), Error> {
        self.log.sync()?;
        if self.log.is_segment_full() {
            self.log.seal()?;
        }
        Ok(())
    }

    /// One past the last record of the oldest segment, if another one follows it.
    pub(super) fn oldest_end(&self) -> Option<u64> {
        // The newest segment stays: it has the number to continue from.
        self.log.oldest_sealed().filter(|_| 1 < self.log.segments()).map(|(_, next)| next)
    }

    /// Removes the oldest segments, as long as all their records are before `first`.
    ///
    /// # Errors
    /// Failed IO: the next attempt continues.
    pub(super) fn remove_before(&mut self, first: u64) -> Result<(), Error> {
        while self.oldest_end().is_some_and(|next| next <= first) {
            self.log.remove_oldest()?;
        }
        Ok(())
    }
}

/// Reads runs from any thread.
#[derive(Clone)]
pub(super) struct RunReader(LogReader);

impl RunReader {
    /// The offset of the first event, and the places, of a run.
    ///
    /// # Errors
    /// [`Error::Gap`] if it was removed, [`Error::Corrupt`] or a failed read.
    pub(super) fn places(&self, record: u64) -> Result<(u64, Vec<Place>), Error> {
        match self.read(record)? {
            Run::Places { first, places, .. } => Ok((first, places)),
            Run::Waiting { .. } => Err(another_run()),
        }
    }

    /// The pending events of a run.
    ///
    /// # Errors
    /// As [`Self::places`].
    pub(super) fn waiting(&self, record: u64) -> Result<Vec<Waiting>, Error> {
        match self.read(record)? {
            Run::Waiting { events, .. } => Ok(events),
            Run::Places { .. } => Err(another_run()),
        }
    }

    fn read(&self, record: u64) -> Result<Run, Error> {
        let runs = self.0.read(record, 1, 0, |file, offset, record| {
            Run::decode(&record.payload).map_err(|_| Error::corrupt(file, offset, "run"))
        })?;
        runs.into_iter().next().ok_or_else(another_run)
    }
}

/// The state file names a record that is something else, or does not exist.
fn another_run() -> Error {
    Error::corrupt(DIR, 0, "a run is not where the state file says")
}
