//! Accepts erasures, and removes the erased values from the disk, which is called a *purge*. See
//! "Erasing" in `docs/internals/architecture.md`.
//!
//! A purge works in *passes*. A pass seals the newest segments of the write-ahead log and the
//! change log, and then rewrites or removes every older file that may hold an erased value. The
//! change log is the exception: it drops its segments by its normal retention, unless the purge is
//! hurried.
//!
//! Invariants:
//!
//! - Erasures are purged in the order of their arrival, so one count describes the progress.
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
use crate::{
    Erasure, ErasureReport, Error, Event, KeyspaceId, LogId, Lsn, PurgeStage, Scope, Sync, Write,
};

/// The name of the named value that stores the progress of purges.
const META_PURGED: &str = "purged-erasures";
/// The name under which the engine stores how many erasures must be purged without delay.
const META_HURRIED: &str = "hurried-erasures";
/// A pass rewrites many files, so it waits this many milliseconds for further erasures to share the
/// cost.
const PASS_AFTER_MS: u64 = 24 * 60 * 60 * 1000;

/// What a pass covers.
#[derive(Clone, Copy, Debug)]
struct Coverage {
    /// The number of erasures that the pass covers, counted from the first.
    count: usize,
    /// After the pass, the erased values remain only in change log segments that end at or before
    /// this sequence number.
    changes: u64,
}

/// A pass that is under way.
#[derive(Debug)]
struct Pass {
    goal: Coverage,
    extent: Extent,
    /// Whether, when the pass began, the tombstone floors allowed dropping the obsolete entries of
    /// secondary indexes. If not, another pass follows.
    has_floors: bool,
    /// The last write-ahead log record before the pass began. `hints` has each target's position at
    /// that time.
    wal: Lsn,
    hints: BTreeMap<NodeId, HintMark>,
    has_flushed: bool,
    stage: PurgeStage,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Purges {
    file: ErasureFile,
    /// The number of erasures whose values have left the disk.
    purged: usize,
    passed: VecDeque<Coverage>,
    /// Whether `purged`, `passed` or `hurried` has changed since it was last stored.
    is_unsaved: bool,
    pass: Option<Pass>,
    /// The first this many erasures must be purged without delay.
    hurried: usize,
}

impl Purges {
    /// Restores the progress from the named values, and adds the stored erasures to `erasures`.
    pub(super) fn restore(
        file: ErasureFile,
        metas: &BTreeMap<String, Bytes>,
        erasures: &Erasures,
    ) -> Self {
        let mut from = Reader(metas.get(META_PURGED).map_or(&[][..], |value| value));
        let next = || {
            let count = usize::try_from(from.u64().ok()?).ok()?;
            let digest = from.u64().ok()?;
            // The count is valid only if the list is unchanged, and damage may have changed it.
            (Erasure::digest(file.list().get(..count)?) == digest)
                .then_some(Coverage { count, changes: from.u64().ok()? })
        };
        let mut passed: VecDeque<Coverage> = std::iter::from_fn(next).collect();
        let purged = passed.pop_front().map_or(0, |it| it.count);
        erasures.add(file.list());
        erasures.set_unpurged(&file.list()[purged..]);
        let hurried = metas.get(META_HURRIED).and_then(|value| Reader(value).u64().ok());
        let hurried = hurried.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
        let hurried = hurried.min(file.list().len());
        Self { file, purged, passed, is_unsaved: false, pass: None, hurried }
    }

    fn encode(&self) -> Bytes {
        let mut value = Vec::new();
        let mut digest = 0;
        let mut before = 0;
        for &Coverage { count, changes } in
            [Coverage { count: self.purged, changes: 0 }].iter().chain(&self.passed)
        {
            digest ^=
                Erasure::digest(&self.file.list()[std::mem::replace(&mut before, count)..count]);
            value.extend([count as u64, digest, changes].into_iter().flat_map(u64::to_le_bytes));
        }
        value.into()
    }

    /// The number of erasures that need no further pass.
    fn swept(&self) -> usize {
        self.passed.back().map_or(self.purged, |it| it.count)
    }

    /// Whether a pass is due for the erasures that follow the first `count`.
    fn is_due(&self, count: usize, now_ms: u64) -> bool {
        let is_old = |it: &Erasure| it.before.time.physical_ms() + PASS_AFTER_MS <= now_ms;
        count < self.hurried || self.file.list().get(count).is_some_and(is_old)
    }

    /// Whether a hurried purge needs the change log to drop the segment that ends at change `end`
    /// now.
    pub(super) fn hurries(&self, end: u64) -> bool {
        let mut goals = self.passed.iter().chain(self.pass.as_ref().map(|it| &it.goal));
        self.purged < self.hurried && goals.any(|it| end <= it.changes)
    }

    /// Whether a file of the write-ahead log may be reused. A reused file keeps its old contents
    /// beyond the end of the new segment, and those may include erased values.
    pub(super) fn may_recycle(&self) -> bool {
        self.pass.as_ref().is_none_or(|it| it.stage != PurgeStage::Rewriting)
            || mutation::is(Mutation::PurgeKeepsSpare)
    }

    /// Repeats the purge if `entry` is an obsolete entry of a secondary index that a copy has
    /// brought back. The erased value is part of the entry's key, and keys cannot be redacted.
    pub(super) fn reopen(&mut self, entry: &Event) {
        let begun = self.pass.as_ref().map_or(self.swept(), |it| it.goal.count);
        let covers = |it: &Erasure| {
            it.scope == Scope::Obsolete && it.keyspace == entry.keyspace && entry.stamp < it.before
        };
        if let Some(count) = self.file.list()[..begun].iter().position(covers) {
            self.passed.retain(|it| it.count <= count);
            self.purged = self.purged.min(count);
            self.is_unsaved = true;
            self.pass = None;
        }
    }
}

impl Storage {
    /// Erases values: no later read returns them, and background work removes them from the disk.
    ///
    /// With `hurry`, the removal begins at once for all erasures so far, and the change log drops
    /// its older segments. If the erasures cannot be stored they still take effect, and
    /// [`Self::upkeep`] tries again to store them.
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
        if hurry && self.purges.hurried < self.purges.file.list().len() {
            self.purges.hurried = self.purges.file.list().len();
            self.purges.is_unsaved = true;
        }
        let stored = self.check_poison().and_then(|()| self.store_erasures());
        drop(self.poison_on(stored));
        self.erasure_report()
    }

    /// Sets the keyspaces whose keys may be [quotes](starling_event::Quote). Must be called after each
    /// start, before [`Self::set_keyspaces`].
    pub fn set_quoting_keyspaces(&mut self, keyspaces: Vec<KeyspaceId>) {
        self.retentions.erasures.set_quoting(keyspaces);
    }

    /// All erasures that this node knows. Each keeps its index in the list until storage is
    /// reopened.
    pub fn erasures(&self) -> &[Erasure] {
        self.purges.file.list()
    }

    /// Reports how far this node has stored and purged its erasures.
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

    /// Redacts erased values in `writes`, because a copy of an erased event may arrive at any time.
    pub(super) fn redact_writes(&self, writes: &mut [Write]) {
        for write in writes.iter_mut().filter(|_| !mutation::is(Mutation::ErasedCopyKept)) {
            if let Write::Apply { event, .. } | Write::Hint { event, .. } = write {
                self.retentions.erasures.redact(event);
            }
        }
    }

    /// Does the next step of the purge; returns whether there was one.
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
        // A pass can wait long for a node that is down. Start over when later erasures are due, so
        // that they are not held up.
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
        let mut writes =
            vec![Write::Meta { name: META_PURGED.to_owned(), value: self.purges.encode() }];
        if self.purges.purged < self.purges.hurried {
            let value = (self.purges.hurried as u64).to_le_bytes().to_vec().into();
            writes.push(Write::Meta { name: META_HURRIED.to_owned(), value });
        }
        self.commit(writes, Sync::Now, now_ms)?;
        self.purges.is_unsaved = false;
        Ok(())
    }

    /// Whether all replicas have the deletes of the obsolete index entries, so that merges may drop
    /// those entries.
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
        // Write a record first, because an empty segment cannot be sealed.
        self.save_purges(now_ms)?;
        self.wal.remove_spare()?;
        self.sharer.pause();
        self.rotate_tree()?;
        self.changes.begin_segment(now_ms)?;
        let (earlier, new) = self.erasures().split_at(self.purges.swept());
        let extent = Extent::of(earlier, new).with_quotes(&self.retentions.erasures.quoting());
        self.purges.pass = Some(Pass {
            goal: Coverage { count: self.erasures().len(), changes: self.changes.next() },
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

    /// Completes the oldest finished pass once the change log has dropped its segments; returns
    /// whether it made progress.
    fn end_passed(&mut self) -> Result<bool, Error> {
        let Some(&Coverage { count, changes }) = self.purges.passed.front() else {
            return Ok(false);
        };
        // Damaged files must be removed too, but they may hold the last copy of events that a log
        // lacks.
        let must_wait = self.change_range().0 < changes
            || self.space.damaged(&*self.disk).bytes() > 0 && !self.lacking_logs().is_empty();
        if !must_wait && !self.space.remove_damaged(&*self.disk)? {
            self.note_purged(count);
        }
        Ok(!must_wait)
    }

    fn note_purged(&mut self, count: usize) {
        self.purges.passed.retain(|it| count < it.count);
        self.purges.purged = count;
        self.purges.is_unsaved = true;
        self.retentions.erasures.set_unpurged(&self.erasures()[count..]);
    }
}
