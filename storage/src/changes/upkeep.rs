//! Background work of the change log: sealing segments, indexing them, and removing those that are
//! past retention.

use std::ops::Range;

use starling_clock::Stamp;

use super::filter::IndexFilter;
use super::index::{IndexPlace, encode_index, index_path};
use super::{
    ChangeLog, SEGMENT_CHANGES_MAX, SEGMENTS_FILTERED_MAX, SEGMENTS_SEARCHED_MAX, Sealed,
    Unindexed, unlocked, write,
};
use crate::Error;

impl ChangeLog {
    /// Does one step of indexing or sealing; returns whether there was any.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: the step is retried later. [`Error::WriteFailed`]: the log
    /// is unusable until restart.
    pub(crate) fn work(&mut self, now_ms: u64) -> Result<bool, Error> {
        if let Some(first) = unlocked(&mut self.damaged).pop_first() {
            return self.rebuild_index(first).map(|()| true);
        }
        // A segment whose index was lost has no time of sealing, and normally borrows that of a
        // later segment. There may never be a later one, so the last sealed segment gets the
        // current time.
        if let Some((&first, _)) =
            self.sealed.last_key_value().filter(|(_, it)| it.head.sealed_ms == 0 && now_ms > 0)
            && self.unindexed.is_empty()
        {
            self.sealed.entry(first).and_modify(|it| it.head.sealed_ms = now_ms);
            return self.rebuild_index(first).map(|()| true);
        }
        for unindexed in self.unindexed.iter_mut().filter(|it| it.is_undated) {
            unindexed.head.sealed_ms = now_ms;
            unindexed.is_undated = false;
        }
        match self.log.name_shared() {
            Ok(false) | Err(Error::Full { .. }) => {}
            named => return named,
        }
        if !self.unindexed.is_empty() {
            return self.write_index().map(|()| true);
        }
        if !self.is_sharing() && !self.log.is_writing() && self.is_segment_over(now_ms) {
            let first = self.log.seal()?;
            self.note_sealed(first, Some(now_ms));
            return Ok(true);
        }
        Ok(self.build_filter())
    }

    /// Begins an empty segment, so that all earlier segments can be removed. The change log must
    /// not be sharing a segment, and no write may be in progress.
    ///
    /// # Errors
    /// As [`Self::work`].
    pub(crate) fn begin_segment(&mut self, now_ms: u64) -> Result<(), Error> {
        if self.log.active_first() != Some(self.next()) {
            let first = self.log.seal()?;
            self.note_sealed(first, Some(now_ms));
        }
        self.log.activate()
    }

    /// Whether it is time to seal the newest segment.
    fn is_segment_over(&mut self, now_ms: u64) -> bool {
        if !self.log.has_open_segment() {
            // A few buffered changes are waiting for more, which may never come, so they age too.
            return self.log.pending_bytes() > 0 && self.is_aged(now_ms);
        }
        let many = unlocked(&mut self.open).len() >= SEGMENT_CHANGES_MAX;
        self.is_aged(now_ms) || many || self.log.is_segment_full()
    }

    /// Whether the newest segment, which has a change, has been open for long enough.
    pub(super) fn is_aged(&mut self, now_ms: u64) -> bool {
        // At least eight segments per retention age, so that retention is not too coarse.
        self.opened_ms.get_or_insert(now_ms).saturating_add(self.age_ms_max / 8) < now_ms
    }

    /// Queues a newly sealed segment for indexing. `first` is its first change, or `None` if no
    /// segment was sealed.
    pub(super) fn note_sealed(&mut self, first: Option<u64>, now_ms: Option<u64>) {
        let Some(first) = first else { return };
        let next = self.log.with_segment(first, |entry| entry.next).expect("just sealed");
        // Staged but unpublished changes go into the next segment.
        let rest = unlocked(&mut self.open).split_off(next);
        let ids = std::mem::replace(unlocked(&mut self.open), rest);
        let head = self.head(first, now_ms.unwrap_or(0), &ids);
        write(&self.stamps).insert(first, head.bounds.greatest);
        self.unindexed
            .push_back(Unindexed { is_undated: now_ms.is_none(), ..Unindexed::new(head, ids) });
        self.opened_ms = None;
    }

    pub(super) fn write_index(&mut self) -> Result<(), Error> {
        let Some(unindexed) = self.unindexed.front_mut() else { return Ok(()) };
        let first = unindexed.head.first;
        let marks = self.log.with_segment(first, |entry| entry.marks.clone());
        let marks = marks.expect("only indexed segments are removed");
        let bytes = encode_index(&unindexed.head, &marks, unindexed.ids.sorted());
        let path = index_path(first);
        if self.disk.exists(&path).map_err(Error::io("look for", &path))? {
            self.disk.remove(&path).map_err(Error::io("remove", &path))?;
        }
        let file = self.disk.create(&path).map_err(Error::io("create", &path))?;
        file.write_at(&bytes, 0).map_err(Error::io("write", &path))?;
        // An index damaged by a crash is rebuilt, so a failed sync does not poison the log.
        file.sync().map_err(Error::io("sync", &path))?;
        if let Some(Unindexed { head, mut ids, .. }) = self.unindexed.pop_front() {
            let place = IndexPlace::new(&head, marks.len());
            let is_recent = self.searched_from() <= first;
            let filter = is_recent.then(|| IndexFilter::build(ids.sorted()));
            self.sealed.insert(first, Sealed { filter, ..Sealed::new(head, place) });
            if let Some(old) = self.sealed.values_mut().nth_back(SEGMENTS_FILTERED_MAX) {
                old.filter = None;
            }
        }
        Ok(())
    }

    /// The oldest segment, if it can be removed: the sequence number after its last change, and
    /// when it was sealed.
    pub(crate) fn oldest(&self) -> Option<(u64, u64)> {
        // The newest segment always stays, because it holds the sequence number to continue from.
        let (first, next) = self.log.oldest_sealed().filter(|_| 1 < self.log.segments())?;
        // A rebuilt index has no time of sealing. Use that of a later segment, which is an upper
        // bound.
        let sealed_ms = self.sealed.values().map(|sealed| sealed.head.sealed_ms).find(|&ms| ms > 0);
        self.sealed.contains_key(&first).then_some((next, sealed_ms.unwrap_or(u64::MAX)))
    }

    /// Whether the oldest segment is past retention, by age or by size.
    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        self.oldest().is_some_and(|(_, sealed_ms)| {
            sealed_ms.saturating_add(self.age_ms_max) < now_ms || self.bytes_max < self.bytes()
        })
    }

    /// A search covers the segments from this change on, even if their traces are saved.
    pub(crate) fn searched_from(&self) -> u64 {
        self.sealed.keys().nth_back(SEGMENTS_SEARCHED_MAX - 1).copied().unwrap_or(0)
    }

    /// The changes of the first sealed segment that ends after change `from`, and a time by which it
    /// was sealed. `None` if there is none, or it waits for its index.
    pub(crate) fn sealed_from(&self, from: u64, now_ms: u64) -> Option<(Range<u64>, u64)> {
        let around = self.sealed.range(..=from).next_back().filter(|(_, it)| from < it.head.next);
        let (&first, Sealed { head, .. }) = around.or_else(|| self.sealed.range(from..).next())?;
        if self.unindexed.iter().any(|it| from < it.head.next && it.head.first < first) {
            return None;
        }
        // A rebuilt index has no time of sealing, and the time may be unknown now.
        let mut later = self.sealed.range(first..).map(|(_, it)| it.head.sealed_ms);
        let latest_ms = now_ms.max(head.bounds.greatest.time.physical_ms());
        Some((first..head.next, later.find(|&ms| ms > 0).unwrap_or(latest_ms)))
    }

    /// Removes the segment of [`Self::oldest`].
    ///
    /// # Errors
    /// Failed IO: the next attempt continues.
    pub(crate) fn remove_oldest(&mut self) -> Result<(), Error> {
        let Some((first, _)) = self.log.oldest_sealed() else { return Ok(()) };
        self.log.remove_oldest()?;
        self.sealed.remove(&first);
        let greatest = write(&self.stamps).remove(&first);
        self.greatest_removed = self.greatest_removed.max(greatest.unwrap_or(Stamp::MAX));
        // If this fails, the next start removes the index.
        let path = index_path(first);
        self.disk.remove(&path).map_err(Error::io("remove", &path))
    }
}
