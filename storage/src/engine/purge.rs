//! Takes erasures, and gets their values off the disk. See "Erasing" in `docs/internals/architecture.md`.
//!
//! A *pass* ends the newest segments of the write-ahead log and the change log, and rewrites or removes every older file
//! that may have such a value. Only the change log is left to drop its segments when they are due, unless that is hurried.
//!
//! Invariants:
//!
//! - Erasures are purged in the order of their arrival, so a count says how far that is.
//! - A restart loses only the pass that is under way.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use starling_clock::NodeId;
use starling_event::Reader;
use starling_mutation::{self as mutation, Mutation};

use super::Storage;
use super::commit::FROZEN_MAX;
use crate::erasure_file::ErasureFile;
use crate::erasures::{Erasures, Extent};
use crate::state::HintMark;
use crate::{Erasure, ErasureReport, Error, Event, LogId, Lsn, PurgeStage, Scope, Sync, Write};

/// Name of the value that says how far erasures are purged.
const META_PURGED: &str = "purged-erasures";
/// A pass rewrites much, so it waits this long for more erasures, in milliseconds.
const PASS_AFTER_MS: u64 = 24 * 60 * 60 * 1000;

/// A pass that has ended.
#[derive(Clone, Copy, Debug)]
struct Passed {
    /// It was for so many erasures.
    count: usize,
    /// Their values are only in segments of the change log that end at or before this change.
    changes: u64,
}

/// A pass that is under way.
#[derive(Debug)]
struct Pass {
    goal: Passed,
    extent: Extent,
    /// Whether the old entries of indexes could go when it began. If not, another pass follows.
    has_floors: bool,
    /// The last record of the write-ahead log before it, and the next hints.
    wal: Lsn,
    hints: BTreeMap<NodeId, HintMark>,
    has_flushed: bool,
    stage: PurgeStage,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Purges {
    file: ErasureFile,
    /// The values of so many erasures have left the disk.
    purged: usize,
    passed: VecDeque<Passed>,
    /// Those two have changed since they were stored.
    is_unsaved: bool,
    pass: Option<Pass>,
    /// So many erasures are to be purged at once.
    hurried: usize,
}

impl Purges {
    /// Goes on where the named values say, and fills `erasures`.
    pub(super) fn restore(
        file: ErasureFile,
        metas: &BTreeMap<String, Bytes>,
        erasures: &Erasures,
    ) -> Self {
        let mut from = Reader(metas.get(META_PURGED).map_or(&[][..], |value| value));
        let next = || {
            let (count, digest) = (usize::try_from(from.u64().ok()?).ok()?, from.u64().ok()?);
            // Damage may have changed the list.
            (Erasure::digest(file.list().get(..count)?) == digest)
                .then_some(Passed { count, changes: from.u64().ok()? })
        };
        let mut passed: VecDeque<Passed> = std::iter::from_fn(next).collect();
        let purged = passed.pop_front().map_or(0, |it| it.count);
        erasures.add(file.list());
        erasures.set_unpurged(&file.list()[purged..]);
        Self { file, purged, passed, is_unsaved: false, pass: None, hurried: 0 }
    }

    fn encode(&self) -> Bytes {
        let (mut value, mut digest, mut before) = (Vec::new(), 0, 0);
        for &Passed { count, changes } in
            [Passed { count: self.purged, changes: 0 }].iter().chain(&self.passed)
        {
            digest ^=
                Erasure::digest(&self.file.list()[std::mem::replace(&mut before, count)..count]);
            value.extend([count as u64, digest, changes].into_iter().flat_map(u64::to_le_bytes));
        }
        value.into()
    }

    /// How many erasures need no further pass.
    fn swept(&self) -> usize {
        self.passed.back().map_or(self.purged, |it| it.count)
    }

    /// Whether it is time for a pass for the erasures after so many.
    fn is_due(&self, count: usize, now_ms: u64) -> bool {
        let is_old = |it: &Erasure| it.before.time.physical_ms() + PASS_AFTER_MS <= now_ms;
        count < self.hurried || self.file.list().get(count).is_some_and(is_old)
    }

    /// Whether the segment of the change log that ends at this change must go now.
    pub(super) fn hurries(&self, end: u64) -> bool {
        let mut goals = self.passed.iter().chain(self.pass.as_ref().map(|it| &it.goal));
        self.purged < self.hurried && goals.any(|it| end <= it.changes)
    }

    /// Whether a file of the write-ahead log may be used again. Old contents stay beyond the end of a segment.
    pub(super) fn may_recycle(&self) -> bool {
        self.pass.as_ref().is_none_or(|it| it.stage != PurgeStage::Rewriting)
            || mutation::is(Mutation::PurgeKeepsSpare)
    }

    /// A copy has brought an old entry of an index, whose key cannot be redacted.
    pub(super) fn reopen(&mut self, entry: &Event) {
        let begun = self.pass.as_ref().map_or(self.swept(), |it| it.goal.count);
        let covers = |it: &Erasure| {
            it.scope == Scope::Obsolete && it.keyspace == entry.keyspace && entry.stamp < it.before
        };
        if let Some(count) = self.file.list()[..begun].iter().position(covers) {
            self.passed.retain(|it| it.count <= count);
            (self.purged, self.is_unsaved) = (self.purged.min(count), true);
            self.pass = None;
        }
    }
}

impl Storage {
    /// Erases values: no later read returns them, and background work removes them from the disk. With `hurry`, that
    /// begins at once for all erasures so far, and the change log drops its older segments. If the erasures cannot be
    /// stored they hold all the same, and [`Self::upkeep`] tries again.
    pub fn erase(&mut self, erasures: &[Erasure], hurry: bool) -> ErasureReport {
        let new = self.purges.file.add(erasures);
        if !new.is_empty() {
            self.retentions.erasures.add(new);
            self.logs.redact_votes(&self.retentions.erasures);
            let is_blank = self.changes.next() == 1
                && self.logs.known().next().is_none()
                && self.hints.marks().is_empty();
            if is_blank
                && self.purges.pass.is_none()
                && self.space.damaged(&*self.disk).bytes() == 0
            {
                self.note_purged(self.purges.file.list().len());
            }
        }
        if hurry {
            self.purges.hurried = self.purges.file.list().len();
        }
        let stored = self.check_poison().and_then(|()| self.store_erasures());
        drop(self.poison_on(stored));
        self.erasure_report()
    }

    /// All erasures that this node knows. Each keeps its place until storage is reopened.
    pub fn erasures(&self) -> &[Erasure] {
        self.purges.file.list()
    }

    /// How far this node is with them.
    pub fn erasure_report(&self) -> ErasureReport {
        let Purges { file, purged, passed, pass, hurried, .. } = &self.purges;
        let stage = match (pass, passed.front()) {
            (Some(pass), _) => pass.stage,
            _ if self.purges.swept() < *hurried => PurgeStage::Rewriting,
            _ if self.purges.swept() < file.list().len() => PurgeStage::Scheduled,
            (None, Some(passed)) if self.change_range().0 < passed.changes => PurgeStage::ChangeLog,
            (None, Some(_)) => PurgeStage::Repair,
            (None, None) => PurgeStage::Done,
        };
        ErasureReport {
            count: file.list().len() as u64,
            digest: file.digest(),
            stored: file.stored() as u64,
            purged: *purged as u64,
            stage,
        }
    }

    fn store_erasures(&mut self) -> Result<bool, Error> {
        loop {
            match self.purges.file.store(&*self.disk) {
                Err(Error::Full { .. }) if self.reserve.lend_spare()? => {}
                result => return result,
            }
        }
    }

    /// Takes erased values out of what is about to be written: copies may come at any time.
    pub(super) fn redact_writes(&self, writes: &mut [Write]) {
        for write in writes.iter_mut().filter(|_| !mutation::is(Mutation::ErasedCopyKept)) {
            if let Write::Apply { event, .. } | Write::Hint { event, .. } = write {
                self.retentions.erasures.redact(event);
            }
        }
    }

    /// Takes the next step, if there is one.
    pub(super) fn purge(&mut self, now_ms: u64) -> Result<bool, Error> {
        if self.store_erasures()? || self.end_passed()? {
            return Ok(true);
        }
        if self.purges.is_unsaved {
            return self.save_purges(now_ms).map(|()| true);
        }
        let Some(mut pass) = self.purges.pass.take() else {
            return Ok(self.purges.is_due(self.purges.swept(), now_ms) && self.begin_pass(now_ms)?);
        };
        let stepped = self.step_pass(&mut pass);
        // A node that is down must not hold up later erasures.
        let starts_over = match pass.stage {
            PurgeStage::Indexes if self.has_floors(&pass.extent) => true,
            PurgeStage::Indexes | PurgeStage::Hints => self.purges.is_due(pass.goal.count, now_ms),
            _ => false,
        };
        if pass.stage == PurgeStage::ChangeLog {
            self.purges.passed.push_back(pass.goal);
            self.purges.is_unsaved = true;
        } else if !starts_over {
            self.purges.pass = Some(pass);
        }
        Ok(stepped? || starts_over)
    }

    fn save_purges(&mut self, now_ms: u64) -> Result<(), Error> {
        let write = Write::Meta { name: META_PURGED.to_owned(), value: self.purges.encode() };
        self.commit(vec![write], Sync::Now, now_ms)?;
        self.purges.is_unsaved = false;
        Ok(())
    }

    /// Whether all replicas have the deletes of the old entries of indexes, so that those can go.
    fn has_floors(&self, extent: &Extent) -> bool {
        let floor = |log: LogId| self.retentions.tombstone_floors().of(log.partition, log.keyspace);
        self.logs
            .known()
            .all(|log| extent.obsolete.get(&log.keyspace).is_none_or(|before| *before < floor(log)))
    }

    fn begin_pass(&mut self, now_ms: u64) -> Result<bool, Error> {
        let is_busy = self.changes.is_writing() || FROZEN_MAX <= self.tree.frozen() + 1;
        if is_busy || !self.retentions.knows_keyspaces() || !self.reserve.is_whole() {
            return Ok(false);
        }
        // Only a segment with a record can end.
        self.save_purges(now_ms)?;
        self.wal.remove_spare()?;
        self.sharer.pause();
        self.rotate_tree()?;
        self.changes.begin_segment(now_ms)?;
        let extent = Extent::of(&self.erasures()[self.purges.swept()..]);
        self.purges.pass = Some(Pass {
            goal: Passed { count: self.erasures().len(), changes: self.changes.next() },
            has_floors: self.has_floors(&extent),
            extent,
            wal: self.wal.last(),
            hints: self.hints.marks(),
            has_flushed: false,
            stage: PurgeStage::Rewriting,
        });
        Ok(true)
    }

    fn step_pass(&mut self, pass: &mut Pass) -> Result<bool, Error> {
        if self.wal.oldest_sealed().is_some_and(|last| last <= pass.wal) {
            return Ok(false);
        }
        if !pass.has_flushed {
            let mut extent = pass.extent.clone();
            extent.obsolete.retain(|_, _| pass.has_floors);
            self.logs.archive.begin_purge(&extent)?;
            self.tree.begin_purge(extent, pass.wal);
            pass.has_flushed = true;
            return Ok(true);
        }
        if self.tree.step_purge(&self.retentions)? {
            return Ok(true);
        }
        let stage = if self.tree.is_purging() || self.logs.archive.is_purging() {
            PurgeStage::Rewriting
        } else if !pass.has_floors {
            PurgeStage::Indexes
        } else if self.hints.has_any_before(&pass.hints) {
            PurgeStage::Hints
        } else {
            PurgeStage::ChangeLog
        };
        Ok(std::mem::replace(&mut pass.stage, stage) != stage)
    }

    /// Ends the purge of the erasures whose changes are gone; returns whether it took a step.
    fn end_passed(&mut self) -> Result<bool, Error> {
        let Some(&Passed { count, changes }) = self.purges.passed.front() else { return Ok(false) };
        // A damaged file may have the last copy of what is lacking.
        let must_wait = self.change_range().0 < changes
            || 0 < self.space.damaged(&*self.disk).bytes() && !self.lacking_logs().is_empty();
        if !must_wait && !self.space.remove_damaged(&*self.disk)? {
            self.note_purged(count);
        }
        Ok(!must_wait)
    }

    fn note_purged(&mut self, count: usize) {
        self.purges.passed.retain(|it| count < it.count);
        (self.purges.purged, self.purges.is_unsaved) = (count, true);
        self.retentions.erasures.set_unpurged(&self.erasures()[count..]);
    }
}
