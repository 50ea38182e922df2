//! Repairs the change log. The logs of all partitions point into it, so every readable change stays,
//! under its sequence.
//!
//! Invariants:
//!
//! - A change is lost only if the write-ahead log does not have it either.
//! - No sequence is used again that a change may have had.
//! - Holes are noted last: until then an interrupted repair has left damage for the next to find.

use std::ops::Range;

use super::segments::{Sound, Split, Stretches};
use super::wal::{Found, walk_wal};
use super::{Plan, Step};
use crate::log::{GivenUp, LogKind, Pieces, Segment, SegmentHead};
use crate::offline::examine::list_if_present;
use crate::offline::logs::CHANGES_DIR;
use crate::state::State;
use crate::wal::record::WalRecord;
use crate::{Disk, Error};

/// What the change log needs once its damaged segments are split.
#[derive(Debug, Default)]
pub(super) struct Mending {
    /// Its newest segment, if that stays. It may not be on disk yet, which only the newest may be.
    newest: Option<String>,
    /// To be copied from the write-ahead log.
    restored: Stretches,
    lost: Vec<Range<u64>>,
    /// The next change, if it follows a hole.
    restart: Option<u64>,
}

impl Plan {
    pub(super) fn plan_changes(&mut self, disk: &dyn Disk, state: &mut State) -> Result<(), Error> {
        if !self.wal_goes && !self.facts.are_changes_broken() {
            return Ok(());
        }
        let names = list_if_present(disk, CHANGES_DIR)?;
        let segments = Split::all(CHANGES_DIR, LogKind::Changes, &names);
        let first = segments.first().map_or(1, |oldest| oldest.first);
        let newest = segments.last().map_or(1, |newest| newest.first);
        let mut kept = Stretches::default();
        for segment in segments {
            let sound = segment.read(disk, &mut |_| Ok(()))?;
            sound.records.0.iter().for_each(|records| kept.push(records.clone()));
            self.plan_segment(disk, segment, &sound)?;
        }
        let (in_wal, unread) = changes_in_wal(disk, state.up_to.0)?;
        let sure = kept.end().max(newest);
        let bound = self.facts.changes.extent.map_or(1, |extent| extent.bound);
        let known = sure.max(bound).max(state.changes).max(in_wal.end());
        let end = match in_wal.0.first() {
            _ if self.wal_goes => known.saturating_add(unread),
            // A start copies the rest.
            Some(in_wal) => sure.max(in_wal.start),
            None => known,
        };
        self.plan_holes(kept.lacking(first..end), &in_wal, &GivenUp::of(&names));
        if kept.end().max(self.changes.restored.end()) < end {
            self.repair.steps.push(Step::RestartLog { dir: CHANGES_DIR.to_owned(), first: end });
            self.changes.restart = Some(end);
        }
        state.changes = if self.wal_goes { end } else { state.changes.min(end) };
        Ok(())
    }

    fn plan_segment(
        &mut self,
        disk: &dyn Disk,
        segment: Split,
        sound: &Sound,
    ) -> Result<(), Error> {
        // Only the newest segment may be empty, and another one may follow now.
        if !sound.is_whole || sound.records.0.is_empty() {
            self.plan_split(segment, sound);
            return Ok(());
        }
        // If it was cut between two frames, its index knows changes that it has lost.
        let (path, index) = (segment.path(), segment.index());
        if self.facts.changes.hit.contains(&path)
            && disk.exists(&index).map_err(Error::io("look for", &index))?
        {
            self.quarantine(&index);
        }
        self.changes.newest = (segment.later == u64::MAX).then_some(path);
        Ok(())
    }

    fn plan_holes(&mut self, holes: Stretches, in_wal: &Stretches, given_up: &GivenUp) {
        // Consumers may have passed the holes of an earlier repair, so those stay.
        let holes = holes.0.into_iter().map(|hole| hole.start..given_up.end_before(hole.end));
        for hole in holes {
            let lost = in_wal.lacking(hole.clone());
            lost.lacking(hole).0.into_iter().for_each(|it| self.changes.restored.push(it));
            self.changes.lost.extend(lost.0);
        }
        let changes = self.changes.restored.count();
        if changes > 0 {
            self.repair.steps.push(Step::RestoreChanges { changes });
        }
        for lost in self.changes.lost.clone() {
            let (first, last) = (lost.start, lost.end - 1);
            self.repair.steps.push(Step::SkipChanges { first, last });
            self.lose("changes: their consumers meet a gap", CHANGES_DIR, |loss| {
                loss.records = Some((first, last));
            });
        }
    }
}

/// The readable changes of the write-ahead log, and how many records behind them, up to `last`, are
/// unreadable: each of those may have been a change.
fn changes_in_wal(disk: &dyn Disk, last: u64) -> Result<(Stretches, u64), Error> {
    let (mut changes, mut read) = (Stretches::default(), None);
    walk_wal(disk, |found| match found {
        Found::Record(number, WalRecord::Event { sequence, .. }) if changes.end() <= sequence => {
            changes.push(sequence..sequence.saturating_add(1));
            read = Some(number);
        }
        Found::Record(number, _) => read = Some(read.map_or(number, |read| read + 1)),
        Found::Lost { from, .. } => read = read.or(Some(from - 1)),
    })?;
    Ok((changes, last.saturating_sub(read.unwrap_or(0))))
}

impl Mending {
    pub(super) fn carry_out(&self, disk: &dyn Disk, salt: u32) -> Result<(), Error> {
        if let Some(path) = &self.newest {
            disk.open(path).and_then(|file| file.sync()).map_err(Error::io("sync", path))?;
        }
        if !self.restored.0.is_empty() {
            self.restore(disk, salt)?;
        }
        if let Some(first) = self.restart {
            Segment::create(
                disk,
                CHANGES_DIR,
                LogKind::Changes,
                SegmentHead { salt, first },
                false,
            )?;
        }
        self.lost.iter().try_for_each(|lost| GivenUp::note(disk, CHANGES_DIR, lost))
    }

    fn restore(&self, disk: &dyn Disk, salt: u32) -> Result<(), Error> {
        let mut pieces = Pieces::new(disk, CHANGES_DIR, LogKind::Changes, salt);
        let (mut last, mut written) = (0, Ok(()));
        walk_wal(disk, |found| {
            if let Found::Record(_, WalRecord::Event { sequence, change, .. }) = found
                && last < sequence
                && self.restored.contains(sequence)
                && written.is_ok()
            {
                (last, written) = (sequence, pieces.add(sequence, &change));
            }
        })?;
        written?;
        pieces.name_from(0)
    }
}
