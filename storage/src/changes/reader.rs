//! [`ChangeReader`]: reads the change log while its one writer appends to it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock};

use starling_clock::Stamp;

use super::{DIR, bad_record, decode};
use crate::log::{FrameCache, Kept, LogReader, Record};
use crate::{Change, Error};

/// Reads the change log from any thread.
#[derive(Clone)]
pub(crate) struct ChangeReader {
    pub(super) log: LogReader,
    pub(super) stamps: Arc<RwLock<BTreeMap<u64, Stamp>>>,
    pub(super) cache: Arc<FrameCache>,
}

impl ChangeReader {
    /// The first change kept, and one past the last.
    pub(crate) fn range(&self) -> (u64, u64) {
        self.log.range()
    }

    /// Which changes are there: a repair may have left holes in the range.
    pub(crate) fn kept(&self) -> Kept {
        self.log.kept()
    }

    /// Changes from a sequence on. See `LogReader::read`.
    pub(crate) fn read(
        &self,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Change>, Error> {
        self.log.read(from, limit, bytes_max, |file, offset, record| {
            decode(&record).map_err(|_| bad_record(file, offset))
        })
    }

    /// Visits these changes, with a few megabytes of them in memory at a time.
    pub(crate) fn visit(
        &self,
        Range { start: mut next, end }: Range<u64>,
        mut visit: impl FnMut(&Change),
    ) -> Result<(), Error> {
        while next < end {
            let limit = usize::try_from(end - next).unwrap_or(usize::MAX);
            let changes = self.read(next, limit, 4 << 20)?;
            changes.iter().for_each(&mut visit);
            next = changes.last().map_or(end, |change| change.sequence + 1);
        }
        Ok(())
    }

    /// The changes with these sequences, in their order. See `LogReader::pick`.
    pub(crate) fn pick(&self, sequences: &[u64], bytes_max: usize) -> Result<Vec<Change>, Error> {
        let records = self.log.pick(sequences, bytes_max, &self.cache)?;
        let changes = records.into_iter().zip(sequences).map(|(payload, &number)| {
            decode(&Record { number, payload }).map_err(|_| bad_record(DIR, 0))
        });
        changes.collect()
    }

    /// One change, if it is readable yet. Its frame is cached, because a commit of copies looks up
    /// thousands of changes that share a few large frames.
    pub(crate) fn get(&self, sequence: u64) -> Result<Option<Change>, Error> {
        Ok(self.pick(&[sequence], 1)?.pop())
    }

    /// As [`Self::pick`], if the changes are in memory. See `LogReader::pick_recent`.
    pub(crate) fn pick_recent(&self, sequences: &[u64], bytes_max: usize) -> Option<Vec<Change>> {
        let records = self.log.pick_recent(sequences, bytes_max)?.into_iter().zip(sequences);
        records.map(|(payload, &number)| decode(&Record { number, payload }).ok()).collect()
    }

    /// The first kept change whose event is stamped `stamp` or later; the end if there is none.
    pub(crate) fn seek(&self, stamp: Stamp) -> Result<u64, Error> {
        const PAGE: usize = 1024;
        let (first, _) = self.log.range();
        let stamps = self.stamps.read().unwrap_or_else(PoisonError::into_inner).clone();
        let mut from = first;
        while from < self.log.range().1 {
            // Skip a sealed segment whose stamps are all earlier.
            let segment = stamps.range(..=from).next_back();
            if segment.is_some_and(|(_, greatest)| *greatest < stamp)
                && let Some((next, _)) = stamps.range(from + 1..).next()
            {
                from = *next;
                continue;
            }
            let changes = match self.read(from, PAGE, 1 << 20) {
                Err(Error::Gap { first, .. }) => {
                    from = first;
                    continue;
                }
                changes => changes?,
            };
            if let Some(change) = changes.iter().find(|change| change.event.stamp >= stamp) {
                return Ok(change.sequence);
            }
            from += changes.len() as u64;
        }
        Ok(from)
    }
}
