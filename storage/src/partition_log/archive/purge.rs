//! [`Purge`] rewrites one segment of an archive if it contains erased values. Segments written
//! after an erasure never contain its values.

use std::sync::Arc;

use starling_clock::Stamp;
use starling_event::LogId;
use starling_mutation::{self as mutation, Mutation};

use super::segment::{SegmentWriter, Stored};
use super::store::Store;
use super::{Archive, COPY, dir_of, remove_if_there};
use crate::Error;
use crate::erasures::{Erasures, Extent};
use crate::log::spare_path;
use crate::partition_log::types::Logged;

/// Maximum number of events that one step reads.
const STEP_EVENTS: usize = 1 << 13;

/// How far the archive of a log is purged.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// The segments before this offset are done.
    done: u64,
    /// The events before this offset are removed entirely, including their keys.
    obsolete: u64,
    /// Whether a job is working on this log.
    is_taken: bool,
    /// Whether the last job failed. If so, the log waits for the next review.
    pub(super) has_failed: bool,
}

/// See the module documentation. A purge only reads until it finds an erased value. It then starts
/// again at the beginning of the segment, and writes a redacted copy.
pub(super) struct Purge {
    pub(super) log: LogId,
    progress: Progress,
    /// The segment to purge; `None` after the last segment.
    old: Option<Arc<Stored>>,
    next: u64,
    copy: Option<SegmentWriter>,
}

impl Purge {
    /// Does one step of the purge; returns whether there is more to do.
    pub(super) fn step(&mut self, store: &Store) -> Result<bool, Error> {
        let path = format!("{}/{COPY}", dir_of(self.log));
        let stepped = self.try_step(store, &path);
        if !matches!(stepped, Ok(true)) {
            remove_if_there(&*store.disk, &path)?;
        }
        stepped
    }

    fn try_step(&mut self, store: &Store, path: &str) -> Result<bool, Error> {
        let Some(old) = &self.old else {
            // A failed write may have left a temporary file with erased values.
            let _files = store.files();
            return remove_if_there(&*store.disk, &spare_path(&dir_of(self.log))).map(|()| false);
        };
        let mut events = if self.next < old.offsets.end {
            store.read(self.log, self.next, STEP_EVENTS, store.config.tree.work_bytes)?
        } else {
            Vec::new()
        };
        // Always rewrite a ragged file: its tail is never read, and may hold erased values.
        let mut has_erased = old.is_ragged;
        for logged in &mut events {
            if logged.next() <= self.progress.obsolete && !logged.change.event.is_hole() {
                *logged = Logged::hole(self.log, logged.offset, logged.change.event.span());
                has_erased = true;
            }
            has_erased |= store.erasures.redact(&mut logged.change.event);
            self.next = logged.next();
        }
        match &mut self.copy {
            _ if events.is_empty() => {
                let mut files = store.files();
                // If the segment has grown meanwhile, the next job reads it again.
                if store.look(self.log, |it| it.segments.iter().any(|it| Arc::ptr_eq(it, old))) {
                    self.copy
                        .take()
                        .map_or(Ok(()), |copy| files.install(self.log, copy, old.offsets.end))?;
                    self.progress.done = old.offsets.end;
                }
                return Ok(false);
            }
            Some(copy) => copy.write(&events)?,
            None if has_erased => {
                let Some(_files) = store.files_for_job(self.log) else { return Ok(false) };
                self.next = old.offsets.start;
                self.copy = Some(SegmentWriter::create(
                    &*store.disk,
                    path.to_owned(),
                    store.config.log_salt,
                    self.next,
                )?);
            }
            None => {}
        }
        Ok(true)
    }
}

impl Archive {
    /// The erasures that are applied to everything written to archives.
    pub(crate) fn erasures(&self) -> &Erasures {
        &self.store.erasures
    }

    /// Schedules a purge of the archives that `extent` affects.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub(crate) fn begin_purge(&mut self, extent: &Extent) -> Result<(), Error> {
        let Some(reader) =
            self.reader.as_ref().filter(|_| !mutation::is(Mutation::PurgeSkipsArchives))
        else {
            return Ok(());
        };
        let logs: Vec<LogId> = self.store.holdings().keys().copied().collect();
        for log in logs {
            let obsolete = extent
                .obsolete
                .get(&log.keyspace)
                .map_or(Ok(0), |before| reader.seek(log, *before))?;
            self.store.change(log, |holding| holding.expire(obsolete));
            if obsolete > 0 || Stamp::ZERO < extent.before(log) {
                self.purges.insert(log, Progress { obsolete, ..Progress::default() });
            }
        }
        self.note_starts();
        Ok(())
    }

    /// Whether any file is still to be rewritten or removed.
    pub(crate) fn is_purging(&self) -> bool {
        !self.purges.is_empty() || !self.untidy.is_empty()
    }

    pub(super) fn next_purge(&mut self) -> Option<Purge> {
        let (&log, progress) = self.purges.iter_mut().find(|(_, it)| !it.has_failed)?;
        progress.is_taken = true;
        let old =
            self.store.look(log, |holding| holding.segments_from(progress.done).first().cloned());
        let next = old.as_ref().map_or(0, |it| it.offsets.start);
        Some(Purge { log, progress: *progress, old, next, copy: None })
    }

    /// Records the progress of a purge job. `outcome` is the result of its last step.
    pub(super) fn end_purge(&mut self, purge: &Purge, outcome: &Result<bool, Error>) {
        // Another pass may have begun meanwhile.
        let Some(progress) = self.purges.get_mut(&purge.log).filter(|it| it.is_taken) else {
            return;
        };
        *progress = Progress { is_taken: false, has_failed: outcome.is_err(), ..purge.progress };
        if purge.old.is_none() && matches!(outcome, Ok(false)) {
            self.purges.remove(&purge.log);
        }
    }
}
