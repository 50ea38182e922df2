//! [`Holdings`]: which logs this disk holds. It drops those that the node is on neither side of, and
//! flags those that it is copying.
//!
//! A log that the node gains goes through these states, each on disk before it counts:
//!
//! 1. *Flagged*, with whatever an earlier time as a replica or a learner has left.
//! 2. *Clean*: that is gone, and copying may begin.
//! 3. *Copied*: its events and floors are here, and the flag is cleared.
//!
//! Invariants:
//!
//! - A log is dropped only in an epoch that is on disk, and that is checked again at each start.
//! - A copy is kept only if the node was a learner of it all along: floors may have passed without it
//!   in an epoch that it has missed. A log that has lost most of its replicas keeps whatever there is.
//! - A copy is void once so many disks of its old side were replaced that the log may restart.
//!   So is one whose old side is dead, unless this node is all of the new side.
//! - The record is stored before storage acts on it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::LogId;
use starling_wire::RingPhase;

use super::record::{self, Place, Record};
use crate::clock::instant::Instant;
use crate::local::storage::StorageRequest;
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::StorageCall;
use crate::topology::cluster::Sides;

/// Delay before what storage has refused is tried again, in milliseconds.
const RETRY_MS: u64 = 300;

/// The logs that this disk gains, and the saving of their progress.
#[derive(Debug)]
pub(crate) struct Holdings {
    /// At most one.
    pub(crate) operations: Operations<StorageCall<Saving>>,
    record: Record,
    /// The logs that this node is on the new side of, and not on the old.
    gained: BTreeSet<LogId>,
    /// Those of them that are clean, and not begun.
    clean: BTreeSet<LogId>,
    /// Counts what has happened to the record or the ring.
    revision: u64,
    /// Counts the times that logs may have stopped being clean.
    reviews: u64,
    is_saving: bool,
    /// See [`Self::drop_early`].
    drops_early: bool,
}

/// The record and the flags on their way to the disk.
#[derive(Debug, Default)]
pub(crate) struct Saving {
    stage: Stage,
    /// Those of [`Holdings`] when the record was sent.
    revision: u64,
    reviews: u64,
    /// What becomes clean, and what was copied then.
    dropped: BTreeSet<LogId>,
    copied: BTreeSet<LogId>,
}

#[derive(Debug)]
enum Stage {
    Due(Instant),
    /// The record is being stored, and this follows.
    Recording(StorageRequest),
    Holding,
}

impl Default for Stage {
    fn default() -> Self {
        Self::Due(Instant::default())
    }
}

impl Holdings {
    /// Without a record that it can use, a learner starts from nothing.
    pub(super) fn restore(
        kernel: &mut Kernel,
        metas: &[(String, Bytes)],
        ids: &mut OperationIds,
    ) -> Self {
        let stored = metas.iter().find(|(name, _)| name == record::NAME);
        let disk = kernel.disks.disk().0;
        let record =
            stored.and_then(|(_, value)| Record::decode(value)).filter(|it| it.disk == disk);
        let record = record.unwrap_or(Record { disk, ..Record::default() });
        if record.has_learned {
            kernel.transition.note_learned();
        }
        Self {
            operations: Operations::new(ids),
            record,
            gained: BTreeSet::new(),
            clean: BTreeSet::new(),
            revision: 0,
            reviews: 0,
            is_saving: false,
            drops_early: false,
        }
    }

    /// The epoch, the keyspaces or the stage of the disk have changed.
    pub(super) fn review(&mut self, kernel: &mut Kernel) {
        let Some(ring) = kernel.cluster.ring() else { return };
        self.gained = gained_logs(kernel);
        let mut void = self.note_disks(kernel);
        // Learners cannot copy from each other, and their floors would refuse what only one has.
        let is_unshared = |it: &Sides<'_>| {
            1 < it.new.len() && it.old.iter().all(|node| !kernel.cluster.is_member(*node))
        };
        if ring.phase() == RingPhase::Copying {
            void.extend(
                kernel.cluster.placements(&kernel.keyspaces).filter(is_unshared).map(|it| it.log),
            );
        }
        let has_seen_all =
            ring.target_since <= self.record.epoch + 1 || mutation::is(Mutation::KeepOldCopy);
        let is_orphan = |log: &LogId| kernel.homes_of(*log).is_some_and(|homes| homes.is_short());
        let stays = |log: &LogId| {
            self.gained.contains(log) && !void.contains(log) && (has_seen_all || is_orphan(log))
        };
        self.record.copied.retain(stays);
        self.record.begun.retain(|log, _| stays(log));
        self.clean.retain(stays);
        self.record.epoch = ring.epoch();
        if is_filled_with_disk(kernel) {
            self.gained.clear();
            (self.record.copied, self.record.begun) = Default::default();
        }
        // What was copied counts only once that is on disk, as it is at a start.
        let is_unsaved = |log: &LogId| {
            !self.record.copied.contains(log) || kernel.transition.learning().contains(log)
        };
        let learning = self.gained.iter().copied().filter(is_unsaved).collect();
        kernel.transition.begin_learning(learning);
        (self.reviews, self.drops_early) = (self.reviews + 1, false);
        self.save();
    }

    /// Notes the disks of the current layout. Returns the logs that may have been lost with one that
    /// was replaced. That waits for the end of a joint epoch: the switch may have been decided.
    fn note_disks(&mut self, kernel: &Kernel) -> BTreeSet<LogId> {
        let (cluster, disks) = (&kernel.cluster, &mut self.record.disks);
        disks.retain(|node, _| !self.gained.is_empty() && cluster.is_member(*node));
        let mut replaced = Vec::new();
        for node in cluster.voters().homes().iter().filter(|_| !self.gained.is_empty()) {
            let Some(installed) = kernel.disks.table().get(node) else { continue };
            let known = disks.entry(node).or_insert((installed.disk.0, false));
            if known.0 != installed.disk.0 && cluster.phase() == RingPhase::Copying {
                *known = (installed.disk.0, true);
                replaced.push(node);
            }
        }
        let is_gone =
            |node: &&NodeId| !cluster.is_member(**node) || disks.get(node).is_some_and(|it| it.1);
        let lost = cluster.placements(&kernel.keyspaces).filter(|it| {
            it.old.iter().any(|node| replaced.contains(node))
                && it.old.len() <= 2 * it.old.iter().filter(is_gone).count()
        });
        lost.map(|it| it.log).collect()
    }

    /// A new disk has copied all that it is a home replica of. In a joint epoch that includes the new
    /// side, where its predecessor's acks have counted.
    pub(crate) fn handle_filled(&mut self, kernel: &mut Kernel) {
        if is_filled_with_disk(kernel) {
            self.record.copied = gained_logs(kernel);
            kernel.store(self.store());
        }
    }

    /// The logs that this node gains.
    pub(super) fn gained(&self) -> &BTreeSet<LogId> {
        &self.gained
    }

    /// Those whose events and floors are here.
    pub(super) fn copied(&self) -> &BTreeSet<LogId> {
        &self.record.copied
    }

    /// Whether a log is clean or begun, so that it may be copied.
    pub(super) fn may_copy(&self, log: LogId) -> bool {
        self.clean.contains(&log) || self.record.begun.contains_key(&log)
    }

    /// Copying begins or goes on; returns the place in the tree.
    pub(super) fn begin(&mut self, log: LogId) -> Option<Place> {
        self.clean.remove(&log);
        self.record.begun.entry(log).or_default().clone()
    }

    /// The tree has been copied up to here. That is stored with the next [`Self::save`].
    pub(super) fn note_place(&mut self, log: LogId, place: Place) {
        self.record.begun.entry(log).and_modify(|known| *known = Some(place));
    }

    /// The events and floors of a log are here.
    pub(super) fn note_copied(&mut self, kernel: &mut Kernel, log: LogId) {
        self.record.begun.remove(&log);
        self.record.copied.insert(log);
        self.record.has_learned = true;
        kernel.transition.note_learned();
        self.save();
    }

    /// What is here of a log is of no use.
    pub(super) fn start_over(&mut self, log: LogId) {
        self.record.begun.remove(&log);
        self.save();
    }

    /// Drops the logs that move away, before the switch. Only [`Mutation::DropWhenDrained`] does.
    pub(super) fn drop_early(&mut self) {
        self.drops_early = true;
        self.save();
    }

    /// Stores the record, and with it all that storage has taken so far.
    pub(super) fn save(&mut self) {
        self.revision += 1;
        if !std::mem::replace(&mut self.is_saving, true) {
            self.operations.launch(StorageCall::default());
        }
    }

    /// Whether storage has it all.
    pub(super) fn is_saved(&self) -> bool {
        !self.is_saving
    }

    /// Drives the operations that are ready.
    pub(super) fn drive(&mut self, kernel: &mut Kernel) {
        drive_ready!(self.operations, kernel, |context, work| self.drive_saving(context, work));
    }

    fn drive_saving(
        &mut self,
        context: &mut OperationContext<'_>,
        call: &mut StorageCall<Saving>,
    ) -> Next {
        let (now, saving) = (context.kernel.now.mono, &mut call.state);
        let is_done = call.answer.take().map(|answer| answer.is_done());
        match (is_done, std::mem::replace(&mut saving.stage, Stage::Holding)) {
            (Some(false), _) => saving.stage = Stage::Due(now.plus_ms(RETRY_MS)),
            // A later epoch may have given back what this would drop.
            (Some(true), Stage::Recording(hold)) if saving.reviews == self.reviews => {
                context.ask_storage(RequestPurpose::Local, hold);
            }
            (Some(true), _) => {
                if saving.reviews == self.reviews {
                    self.clean.append(&mut saving.dropped);
                    context.kernel.transition.end_learning(&saving.copied);
                }
                self.is_saving = saving.revision != self.revision;
                saving.stage = Stage::Due(now);
            }
            (None, stage) => saving.stage = stage,
        }
        match saving.stage {
            _ if !self.is_saving => Next::Done,
            Stage::Due(at) if at <= now => {
                *saving = self.plan(context.kernel);
                context.ask_storage(RequestPurpose::Local, self.store());
                Next::Wait(None)
            }
            Stage::Due(at) => Next::Wait(Some(at)),
            Stage::Recording(_) | Stage::Holding => Next::Wait(None),
        }
    }

    fn plan(&self, kernel: &Kernel) -> Saving {
        let (own, copied) = (kernel.node(), self.record.copied.clone());
        let learning: BTreeSet<LogId> = self.gained.difference(&copied).copied().collect();
        let dropped: BTreeSet<LogId> =
            learning.iter().copied().filter(|log| !self.may_copy(*log)).collect();
        let mut keep: BTreeMap<_, BTreeSet<u32>> = BTreeMap::new();
        for sides in kernel.cluster.placements(&kernel.keyspaces) {
            let is_here = if self.drops_early { sides.new.contains(&own) } else { sides.has(own) };
            let stays = is_here && !dropped.contains(&sides.log);
            keep.entry(sides.log.keyspace)
                .or_default()
                .extend(stays.then_some(sides.log.partition));
        }
        let stage = Stage::Recording(StorageRequest::Hold { keep, learning });
        Saving { stage, revision: self.revision, reviews: self.reviews, dropped, copied }
    }

    pub(super) fn invariants(&self, kernel: &Kernel) {
        assert_eq!(self.operations.len(), usize::from(self.is_saving), "one save at a time");
        assert!(kernel.transition.learning().len() <= self.gained.len(), "it copies what it gains");
    }

    fn store(&self) -> StorageRequest {
        StorageRequest::Meta { name: record::NAME.to_owned(), value: self.record.encode() }
    }
}

fn gained_logs(kernel: &Kernel) -> BTreeSet<LogId> {
    let all = kernel.cluster.placements(&kernel.keyspaces);
    all.filter(|it| it.is_learner(kernel.node())).map(|it| it.log).collect()
}

fn is_filled_with_disk(kernel: &Kernel) -> bool {
    kernel.disks.lacks_data()
        && kernel.cluster.phase() == RingPhase::Joint
        && !mutation::is(Mutation::NewDiskOneSide)
}
