//! Hints: events that this node holds for other nodes (*targets*) that did not answer a write. See
//! FORMAT.md, "Hints".
//!
//! Invariants:
//!
//! - An acknowledged hint is in a hint log or in the write-ahead log until its target has it.
//! - Each target's hints are numbered consecutively. No number up to that of a delivered hint is
//!   reused.
//! - Bytes held for a target are bounded; a write that would exceed the bound is refused before
//!   anything is written.
//! - Damaged hints are recorded and skipped, and block nothing: anti-entropy repairs their target.
//!
//! A crash may bring back hints that were already delivered. That is harmless, because delivery is
//! idempotent.

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_clock::NodeId;

use crate::log::{FRAME_HEADER_SIZE, LogKind, LogOptions, PastDamage, RecordLog};
use crate::state::HintMark;
use crate::{
    Config, DamageLog, Disk, Error, FoundBy, HintPage, changes::WRITES_PER_BUFFER,
    log::write_failed, packed,
};

/// The placeholder target of hints that are waiting for a new target. No node has this id. The size
/// limit does not apply to it, because its hints were already accepted for other targets.
pub const HINTS_PARKED: NodeId = NodeId(0);

const DIR: &str = "hints";

/// Hints for one node.
struct Target {
    log: RecordLog,
    /// The target has all hints up to and including this one.
    done: u64,
}

/// Hints for all nodes. See the module documentation.
pub(crate) struct Hints {
    disk: Arc<dyn Disk>,
    targets: BTreeMap<NodeId, Target>,
    salt: u32,
    segment_bytes_max: u64,
    /// A target's hints are buffered until there are this many bytes, so that they compress well.
    write_bytes_min: usize,
    bytes_max: u64,
    damage: DamageLog,
}

fn target_dir(target: NodeId) -> String {
    format!("{DIR}/{:020}", target.0)
}

impl Hints {
    /// Opens the hints, whose directory must exist. `marks` come from the state file; damage is
    /// recorded in `damage`.
    ///
    /// # Errors
    /// [`Error::NewerFormat`] or failed IO.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        config: &Config,
        marks: &BTreeMap<NodeId, HintMark>,
        damage: DamageLog,
    ) -> Result<Self, Error> {
        let mut hints = Self {
            disk: Arc::clone(disk),
            targets: BTreeMap::new(),
            salt: config.log_salt,
            segment_bytes_max: config.hint_segment_bytes_max,
            write_bytes_min: config.log_buffer_bytes_max / WRITES_PER_BUFFER,
            bytes_max: config.hint_bytes_max,
            damage,
        };
        let names = disk.list(DIR).map_err(Error::io("list", DIR))?;
        let named = names.iter().filter_map(|name| name.parse().ok().map(NodeId));
        let targets: Vec<NodeId> = named.chain(marks.keys().copied()).collect();
        for target in targets {
            if !hints.targets.contains_key(&target) {
                let mark = marks.get(&target).copied().unwrap_or_default();
                let opened = hints.open_target(target, mark)?;
                hints.targets.insert(target, opened);
            }
        }
        Ok(hints)
    }

    fn open_target(&self, target: NodeId, mark: HintMark) -> Result<Target, Error> {
        let dir = target_dir(target);
        // A crash may have lost the directory, if none of its hints was acknowledged.
        self.disk.create_dir(&dir).map_err(Error::io("create", &dir))?;
        self.disk.sync_dir(DIR).map_err(write_failed("sync", DIR))?;
        let start = mark.next.max(mark.done + 1);
        let options = LogOptions {
            dir: dir.clone(),
            kind: LogKind::Hints,
            salt: self.salt,
            segment_bytes_max: self.segment_bytes_max,
            start,
        };
        let log = RecordLog::open_past_damage(&self.disk, options, &self.damage)?;
        let mut target = Target { log, done: mark.done };
        if target.log.next() < start {
            if mark.done + 1 < mark.next {
                target.pass_over(&dir, start, &self.damage)?;
            } else {
                target.log.restart(start)?;
            }
        }
        Ok(target)
    }

    /// Creates the log for `target` if it has none.
    ///
    /// # Errors
    /// Failed IO; nothing changed.
    pub(crate) fn prepare(&mut self, target: NodeId) -> Result<(), Error> {
        if !self.targets.contains_key(&target) {
            let opened = self.open_target(target, HintMark::default())?;
            self.targets.insert(target, opened);
        }
        Ok(())
    }

    /// Checks that `target` may hold `count` more hints with `bytes` of encoded events. Its hints may not
    /// exceed the disk's remaining free space, so they take at most about half of the room. Otherwise nodes
    /// could fill their disks with hints for each other, and none could be delivered.
    ///
    /// # Errors
    /// [`Error::HintsFull`].
    pub(crate) fn check_room(&self, target: NodeId, count: u64, bytes: u64) -> Result<(), Error> {
        let held = self.targets.get(&target).map_or(0, Target::bytes);
        let more = bytes + count * FRAME_HEADER_SIZE as u64;
        let limit = self.bytes_max.min(self.disk.free().unwrap_or(u64::MAX));
        if held.saturating_add(more) > limit && target != HINTS_PARKED {
            return Err(Error::HintsFull { target, bytes: held, limit });
        }
        Ok(())
    }

    /// The number of the next hint for `target`.
    pub(crate) fn next(&self, target: NodeId) -> u64 {
        self.targets.get(&target).map_or(1, |target| target.log.next())
    }

    /// Adds an encoded event for `target`, which must be prepared. Readers do not see it yet.
    pub(crate) fn stage(&mut self, target: NodeId, payload: &[u8]) {
        let target = self.targets.get_mut(&target).expect("it was prepared");
        target.log.stage(payload);
    }

    /// Adds a hint recovered from the write-ahead log, unless it is already here.
    ///
    /// # Errors
    /// Failed IO.
    pub(crate) fn recover(
        &mut self,
        target: NodeId,
        sequence: u64,
        payload: &[u8],
    ) -> Result<(), Error> {
        self.prepare(target)?;
        let next = self.next(target);
        if next < sequence {
            let held = self.targets.get_mut(&target).expect("it was prepared");
            held.pass_over(&target_dir(target), sequence, &self.damage)?;
        }
        if next <= sequence {
            self.stage(target, payload);
        }
        Ok(())
    }

    /// Ends recovery: records as damage any undelivered hints that are missing.
    pub(crate) fn finish_recovery(&mut self) {
        for (target, held) in &self.targets {
            let (first, _) = held.log.reader().range();
            if held.done + 1 < first {
                let error = Error::corrupt(&target_dir(*target), 0, "hints are missing");
                self.damage.note_error(FoundBy::Start, &error);
            }
        }
    }

    /// Records that `target` has its hints up to and including `up_to`.
    pub(crate) fn consume(&mut self, target: NodeId, up_to: u64) {
        if let Some(target) = self.targets.get_mut(&target) {
            target.done = target.done.max(up_to.min(target.log.next() - 1));
        }
    }

    /// Bytes waiting for the write-ahead log to be synced.
    pub(crate) fn staged_bytes(&self) -> usize {
        self.targets.values().map(|target| target.log.staged_bytes()).sum()
    }

    /// Bytes waiting to be written.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.targets.values().map(|target| target.log.pending_bytes()).sum()
    }

    /// Marks the hints staged so far as covered by the write-ahead log sync that is starting.
    pub(crate) fn set_aside(&mut self) {
        self.targets.values_mut().for_each(|target| target.log.set_aside());
    }

    /// Publishes the hints set aside, now that their sync has completed.
    pub(crate) fn publish_aside(&mut self) {
        self.targets.values_mut().for_each(|target| target.log.publish_aside());
    }

    /// Publishes all staged hints, now that the write-ahead log is synced.
    pub(crate) fn publish(&mut self) {
        for target in self.targets.values_mut() {
            target.log.publish();
        }
    }

    /// Writes the published hints of targets that have enough buffered, or of all targets if their
    /// total is large; returns whether it did.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: nothing is lost. [`Error::WriteFailed`]: the log is unusable
    /// until restart.
    pub(crate) fn write_out(&mut self) -> Result<bool, Error> {
        let mut did = false;
        let many = self.pending_bytes() > WRITES_PER_BUFFER * self.write_bytes_min;
        for target in self.targets.values_mut() {
            if many || target.log.pending_bytes() >= self.write_bytes_min {
                did |= target.log.write_out()?;
            }
        }
        Ok(did)
    }

    /// Writes and syncs everything published.
    ///
    /// # Errors
    /// As [`Self::write_out`].
    pub(crate) fn sync(&mut self) -> Result<(), Error> {
        self.targets.values_mut().try_for_each(|target| target.log.sync())
    }

    /// Seals or removes one segment; returns whether there was one to seal or remove. The records
    /// of which hints were delivered must be durable first.
    ///
    /// # Errors
    /// As [`Self::write_out`].
    pub(crate) fn work(&mut self) -> Result<bool, Error> {
        for target in self.targets.values_mut() {
            let log = &mut target.log;
            let done = target.done;
            if log.is_segment_full() || (log.has_open_segment() && log.next() == done + 1) {
                log.seal()?;
                return Ok(true);
            }
            if log.oldest_sealed().is_some_and(|(_, next)| next <= done + 1) {
                log.remove_oldest()?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Hints for `target` after number `after`, oldest first; at least one if any can be read.
    ///
    /// # Errors
    /// A failed read.
    pub(crate) fn read(
        &self,
        target: NodeId,
        after: u64,
        bytes_max: usize,
    ) -> Result<HintPage, Error> {
        let nothing = HintPage { up_to: after, ..HintPage::default() };
        let Some(target) = self.targets.get(&target) else { return Ok(nothing) };
        let held = target.count();
        let reader = target.log.reader();
        let wanted = after.max(target.done).saturating_add(1);
        let from = wanted.max(reader.range().0);
        let read =
            reader.read_past_damage(from, usize::MAX, bytes_max, &self.damage, |record| {
                packed::event(&record.payload).ok().map(|event| (record.number, event))
            })?;
        let PastDamage { records: hints, next, lost } = read;
        if next == wanted {
            return Ok(HintPage { held, ..nothing });
        }
        Ok(HintPage { hints, up_to: next - 1, lost: lost + (from - wanted), held })
    }

    /// Each node that has undelivered hints, with the number and the total bytes of its hints.
    pub(crate) fn targets(&self) -> Vec<(NodeId, u64, u64)> {
        let held = self.targets.iter().filter(|(_, target)| target.count() > 0);
        held.map(|(node, target)| (*node, target.count(), target.bytes())).collect()
    }

    /// Whether a hint from before these [marks](Self::marks) is still in a file, delivered or not.
    pub(crate) fn has_any_before(&self, marks: &BTreeMap<NodeId, HintMark>) -> bool {
        self.targets.iter().any(|(node, target)| {
            marks.get(node).is_some_and(|mark| target.log.reader().range().0 < mark.next)
        })
    }

    /// Each target's last delivered hint and next hint number, for the state file.
    pub(crate) fn marks(&self) -> BTreeMap<NodeId, HintMark> {
        let mark = |target: &Target| HintMark { done: target.done, next: target.log.next() };
        self.targets.iter().map(|(node, target)| (*node, mark(target))).collect()
    }
}

impl Target {
    /// Continues at hint `start` and records the missing ones before it as lost.
    fn pass_over(&mut self, dir: &str, start: u64, damage: &DamageLog) -> Result<(), Error> {
        let (file, offset) = self.log.end().unwrap_or_else(|| (dir.to_owned(), 0));
        damage.note_error(FoundBy::Start, &Error::corrupt(&file, offset, "hints are missing"));
        self.log.publish();
        self.log.write_out()?;
        self.log.skip_to(start)
    }

    fn count(&self) -> u64 {
        self.log.next() - 1 - self.done
    }

    fn bytes(&self) -> u64 {
        if self.count() == 0 { 0 } else { self.log.bytes() }
    }
}
