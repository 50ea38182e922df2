//! Recovers the archives after a start: finds out where each offset of each log is stored.
//!
//! Damage is recorded and skipped: it never keeps the node from starting.

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_event::{KeyspaceId, LogId};

use super::segment::Stored;
use super::store::Files;
use super::{COPY, DIR, compacted_marker, dir_of, remove_if_there};
use crate::log::{LogKind, Segment, parse_segment_name, remove_durably, spare_path, write_failed};
use crate::partition_log::archive_index;
use crate::partition_log::reader::LogsReader;
use crate::{Error, FoundBy};

fn parse_dir(name: &str) -> Option<LogId> {
    let (keyspace, partition) = name.split_once('-')?;
    Some(LogId { keyspace: KeyspaceId(keyspace.parse().ok()?), partition: partition.parse().ok()? })
}

impl Files<'_> {
    /// Opens all archives. `ends` has the offset at which each log ends.
    pub(super) fn open_all(&mut self, ends: &BTreeMap<LogId, u64>) -> Result<(), Error> {
        let disk = &*self.store.disk;
        if !disk.exists(DIR).map_err(Error::io("look for", DIR))? {
            return Ok(());
        }
        let names = disk.list(DIR).map_err(Error::io("list", DIR))?;
        for log in names.iter().filter_map(|name| parse_dir(name)) {
            if let Some(path) = self.since_path(log)
                && !disk.exists(&path).map_err(Error::io("look for", &path))?
            {
                self.drops.gone.insert(log);
            } else {
                self.open(log, ends.get(&log).copied().unwrap_or(0))?;
            }
        }
        Ok(())
    }

    fn open(&mut self, log: LogId, end: u64) -> Result<(), Error> {
        let store = self.store;
        let dir = dir_of(log);
        store.change(log, |_| {});
        let mut reached = 0;
        for name in store.disk.list(&dir).map_err(Error::io("list", &dir))? {
            let path = format!("{dir}/{name}");
            if name.starts_with(COPY) || path == spare_path(&dir) {
                remove_if_there(&*store.disk, &path)?;
            }
            if let Some(offset) = compacted_marker::offset_in(&name) {
                store.change(log, |holding| holding.compacted = holding.compacted.max(offset));
            }
            let Some(first @ 1..) = parse_segment_name(&name) else { continue };
            match Stored::open(&*store.disk, &dir, first, &store.damage) {
                Err(error @ Error::Corrupt { .. }) => {
                    _ = store.damage.note_error(FoundBy::Start, &error);
                }
                Err(error) => return Err(error),
                // Keep a file that is damaged from its start: a repair may still find events in it.
                Ok(it) if it.offsets.is_empty() && it.is_ragged && first <= end => {}
                Ok(it) if it.offsets.end.min(end) <= reached.max(first - 1) => {
                    self.remove(log, first - 1)?;
                }
                Ok(stored) => store.change(log, |holding| {
                    if let Some(last) = holding.segments.last_mut().filter(|_| first <= reached) {
                        let last = Arc::make_mut(last);
                        last.offsets.end = first - 1;
                        last.is_ragged = true;
                    }
                    reached = stored.offsets.end;
                    holding.put(stored);
                }),
            }
        }
        // A repair has shortened the log, whose next records must be compacted in time.
        if store.look(log, |holding| end < holding.compacted) {
            self.unmark_compacted(log)?;
            store.change(log, |holding| holding.compacted = 0);
        }
        if end < reached { self.cut(log, end) } else { Ok(()) }
    }

    /// Truncates the last segment to the end of its log. After a repair, the log may assign the
    /// later offsets to other events.
    fn cut(&mut self, log: LogId, end: u64) -> Result<(), Error> {
        let store = self.store;
        let dir = dir_of(log);
        let Some(last) = store.look(log, |it| it.segments.last().cloned()) else { return Ok(()) };
        let first = last.offsets.start;
        let mark = last.mark_before(end);
        let file = Segment::open(&*store.disk, &dir, LogKind::Archive, first + 1)?;
        let mut frames = file.frames(mark.offset, mark.number);
        let (length, from) = loop {
            let before = (frames.offset, frames.number - 1);
            match frames.next_frame_in() {
                Ok(Some(frame)) if frame.next() - 1 <= end => {}
                Ok(_) | Err(Error::Corrupt { .. }) => break before,
                Err(error) => return Err(error),
            }
        };
        // Truncation removes whole frames, so the events before `end` in the last frame are written
        // again.
        let count = usize::try_from(end - from).unwrap_or(usize::MAX);
        let mut events = store.read(log, from, count, 1 << 20).unwrap_or_default();
        events.retain(|logged| logged.next() <= end);
        remove_durably(&*store.disk, &dir, &archive_index::path(&file.path))?;
        file.file.truncate(length).map_err(write_failed("truncate", &file.path))?;
        let stored = Stored::open(&*store.disk, &dir, first + 1, &store.damage)?;
        if stored.offsets.is_empty() {
            self.remove(log, first)?;
        } else {
            store.change(log, |holding| holding.put(stored));
        }
        self.add(log, &events)
    }
}

/// Reads a log's index to find the events that are only in the change log.
pub(super) fn find_recent(reader: &LogsReader, log: LogId) -> Result<(), Error> {
    let store = &reader.archive;
    let end = reader.end(log).next;
    let kept = reader.changes.kept();
    let is_gone = |change| kept.is_gone(change);
    for from in reader.run_starts(log) {
        match reader.places(log, from, usize::MAX) {
            Ok(run) => _ = store.change(log, |it| it.extend(run.base, &run.events, is_gone)),
            Err(error @ Error::Corrupt { .. }) => {
                _ = store.damage.note_error(FoundBy::Start, &error);
            }
            Err(error) => return Err(error),
        }
    }
    store.change(log, |holding| holding.next = end);
    Ok(())
}
