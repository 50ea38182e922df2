//! Decides which job the files of traces need next, and puts the results of those jobs into effect.
//!
//! Invariants:
//!
//! - Segments are saved in their order, and only once the change log is about to drop them or no
//!   longer searches them. A node whose change log covers `request_age_ms` writes no file.
//! - A merge begins only while the disk has ample room. Lookups do not depend on it.

use super::files::{Counted, DIR, Origin, TraceFile};
use super::job::{MERGED, Merging, SAVED, Saving, TraceJob, Work};
use super::trace::TRACE_SIZE;
use crate::engine::Storage;
use crate::{Error, Progress};

/// How long merges pause after a failure, in milliseconds.
const PAUSE_MS: u64 = 10_000;

impl Storage {
    /// Whether the requests of the changes before `end` are still recognized without those changes.
    pub(in crate::engine) fn has_saved_traces(&mut self, end: u64, now_ms: u64) -> bool {
        self.next_unsaved(end, now_ms);
        end <= self.retries.files.saved_to()
    }

    /// The first change and the origin of the next segment to save. The change log wants to drop
    /// the changes before `leaving`.
    fn next_unsaved(&mut self, leaving: u64, now_ms: u64) -> Option<(u64, Origin)> {
        let files = &mut self.retries.files;
        let until = leaving.max(self.changes.searched_from());
        loop {
            let (changes, sealed_ms) = self.changes.sealed_from(files.saved_to(), now_ms)?;
            let origin = Origin { end: changes.end, sealed_ms };
            if until < origin.end {
                return None;
            }
            if !files.is_expired(origin, now_ms) {
                return Some((changes.start, origin));
            }
            files.note_saved(origin.end);
        }
    }

    pub(in crate::engine) fn begin_trace_job(&mut self, now_ms: u64) -> Option<TraceJob> {
        let work = self.begin_saving(now_ms).or_else(|| self.begin_tidying(now_ms))?;
        Some(TraceJob::new(&self.disk, now_ms, work))
    }

    fn begin_saving(&mut self, now_ms: u64) -> Option<Work> {
        if self.retries.files.is_saving {
            return None;
        }
        let leaving = self.handed_over(now_ms);
        let (first, origin) = self.next_unsaved(leaving.unwrap_or(0), now_ms)?;
        // The change log searches a segment until it is saved, so only a leaving one is urgent.
        if leaving.is_none_or(|end| end < origin.end) && !self.has_ample_room(0) {
            return None;
        }
        self.retries.files.is_saving = true;
        let saving = Saving::new(first, origin, self.changes.reader(), self.retentions.clone());
        Some(Work::Save(Box::new(saving)))
    }

    fn begin_tidying(&mut self, now_ms: u64) -> Option<Work> {
        if self.retries.files.is_tidying {
            return None;
        }
        let obsolete = self.retries.files.take_obsolete(now_ms);
        let work =
            if obsolete.is_empty() { self.plan_merge(now_ms)? } else { Work::Remove(obsolete) };
        self.retries.files.is_tidying = true;
        Some(work)
    }

    fn plan_merge(&self, now_ms: u64) -> Option<Work> {
        let files = &self.retries.files;
        if now_ms < files.paused_until_ms {
            return None;
        }
        let fits = |inputs: &Vec<Counted>| {
            self.has_ample_room(inputs.iter().map(|it| it.1 * TRACE_SIZE as u64).sum())
        };
        let unfiltered = files.unfiltered().map(|file| vec![file]);
        let inputs = unfiltered.or_else(|| files.mergeable().filter(fits))?;
        Some(Work::Merge(Merging::new(&inputs, files.has_room_to_filter(&inputs))))
    }

    /// # Errors
    /// [`Error::Full`] or failed IO: a later job starts the work again.
    pub(in crate::engine) fn finish_trace_job(&mut self, job: TraceJob) -> Result<(), Error> {
        let TraceJob { now_ms, work, result, .. } = job;
        match work {
            Work::Save(saving) => {
                self.retries.files.is_saving = false;
                self.finish_saving(saving.origin, result.transpose(), now_ms)
            }
            Work::Merge(merging) => {
                self.retries.files.is_tidying = false;
                let inputs = merging.origins();
                drop(merging);
                let Some(made) = result else {
                    drop(self.disk.remove(MERGED));
                    return Ok(());
                };
                let installed = made.and_then(|file| self.install_merged(&inputs, file));
                if installed.is_err() {
                    drop(self.disk.remove(MERGED));
                    self.retries.files.paused_until_ms = now_ms.saturating_add(PAUSE_MS);
                }
                installed
            }
            Work::Remove(left) => {
                self.retries.files.is_tidying = false;
                for origin in left {
                    self.retries.files.retire(origin);
                }
                result.transpose().map(drop)
            }
        }
    }

    /// `saved` has no file if the job was abandoned.
    fn finish_saving(
        &mut self,
        origin: Origin,
        saved: Result<Option<TraceFile>, Error>,
        now_ms: u64,
    ) -> Result<(), Error> {
        match saved {
            Ok(None) => Ok(()),
            Ok(Some(file)) => {
                self.retries.files.insert(origin, file);
                self.retries.files.note_saved(origin.end);
                // Writers may be waiting for the space of the segment.
                self.trim_changes(now_ms).map(drop)
            }
            Err(error) => {
                drop(self.disk.remove(SAVED));
                let is_urgent = self.handed_over(now_ms) == Some(origin.end);
                if is_urgent && matches!(error, Error::Full { .. }) && self.borrow_room()? {
                    Ok(())
                } else {
                    Err(error)
                }
            }
        }
    }

    /// Replaces `inputs` with the output of their merge, which takes the name of the newest.
    fn install_merged(&mut self, inputs: &[Origin], file: TraceFile) -> Result<(), Error> {
        let (&newest, older) = inputs.split_last().expect("a merge has an input");
        let files = &mut self.retries.files;
        if older.is_empty() {
            files.insert(newest, file);
            return Ok(());
        }
        self.disk.rename(MERGED, &newest.path()).map_err(Error::io("rename", MERGED))?;
        let synced = self.disk.sync_dir(DIR).map_err(Error::io("sync", DIR));
        // A crash must not find the older inputs gone, and the output without its name.
        if synced.is_ok() {
            for origin in older {
                files.retire(*origin);
            }
        }
        if file.count == 0 {
            files.retire(newest);
        }
        files.insert(newest, file);
        synced
    }

    /// Runs a whole job, unless other threads do that. Returns whether there was one.
    pub(in crate::engine) fn work_traces(&mut self, now_ms: u64) -> Result<bool, Error> {
        let job = if self.has_background_workers { None } else { self.begin_trace_job(now_ms) };
        let Some(mut job) = job else { return Ok(false) };
        while job.step() == Progress::Did {}
        self.finish_trace_job(job).map(|()| true)
    }
}
