//! [`Letters`]: writes and deletes the dead letters of one partition.
//!
//! A *dead letter* is the record of a job that has failed permanently. The partition's stored state
//! says which letters must be written (`dying`) and which must be deleted (`leaving`). After each
//! such write, a *step*, which is a change to that state, records that the write is done.
//!
//! A *sweep* lists the letters in a set of offsets, and drops them.
//!
//! Invariant: a letter's error message is stored before the letter itself, so a client that lists
//! the letter also finds the message.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_wire::{Condition, DeadJob, Response};

use super::io::{Context, TablePurpose};
use crate::clock::instant::Instant;
use crate::consumers::queues::partition::{Partition, Ranges, State, Step};
use crate::consumers::queues::{PAUSE_MS, cleanup, records};
use crate::consumers::state_table;

/// The maximum number of a partition's dead letters that are written or deleted concurrently.
const WRITES_MAX: usize = 64;
/// The number of letters that a sweep reads in one page.
const SWEEP_ROWS: u32 = 256;

/// A write to the database for the dead letter at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LetterWrite {
    PutError { offset: u64, died_ms: u64 },
    Put { offset: u64, died_ms: u64 },
    Delete { offset: u64, stamp: Stamp },
}

/// Identifies a sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SweepId(u64);

#[derive(Debug)]
struct Sweep {
    offsets: Ranges,
    /// The offset at which the next page of letters begins. `None` after the last page.
    next: Option<u64>,
    is_listing: bool,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Letters {
    /// The number of the partition.
    number: u32,
    /// The writes that are in progress, or that have succeeded but are not yet recorded in the
    /// stored state.
    writes: BTreeSet<LetterWrite>,
    sweeps: BTreeMap<SweepId, Sweep>,
    last_sweep: SweepId,
    /// After a failure, no request is sent before this time.
    pub(super) paused_until: Instant,
}

impl Letters {
    pub(super) fn new(number: u32) -> Self {
        Self { number, ..Self::default() }
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Starts a sweep that drops the letters at these offsets.
    pub(super) fn sweep(&mut self, offsets: Ranges) -> SweepId {
        self.last_sweep.0 += 1;
        let next = offsets.next_present(0);
        self.sweeps.insert(self.last_sweep, Sweep { offsets, next, is_listing: false });
        self.last_sweep
    }

    pub(super) fn is_swept(&self, id: SweepId) -> bool {
        !self.sweeps.contains_key(&id)
    }

    /// Handles the response to a write, and returns whether the write has succeeded.
    pub(super) fn handle_write(
        &mut self,
        now: Instant,
        partition: &mut Partition,
        write: LetterWrite,
        answer: &Response,
    ) -> bool {
        // A conflict counts as success, because it means that an earlier attempt has already made
        // this write.
        if !matches!(answer, Response::Written { .. } | Response::Conflict { .. }) {
            self.writes.remove(&write);
            self.paused_until = now.plus_ms(PAUSE_MS);
            return false;
        }
        match write {
            LetterWrite::PutError { offset, .. } => {
                if self.writes.remove(&write) {
                    partition.forget_error(offset);
                }
            }
            LetterWrite::Put { offset, died_ms } => {
                partition.push(Step::DeadLetterWritten { offset, died_ms });
            }
            LetterWrite::Delete { offset, stamp } => {
                partition.push(Step::Removed { offset, stamp });
            }
        }
        true
    }

    /// Handles a page of letters that a sweep has read: queues a step to drop each letter that the
    /// sweep covers.
    pub(super) fn handle_page(
        &mut self,
        context: &mut Context<'_>,
        partition: &mut Partition,
        id: SweepId,
        answer: Response,
    ) {
        let Some(sweep) = self.sweeps.get_mut(&id) else { return };
        sweep.is_listing = false;
        let Response::Page { rows, cursor } = answer else {
            self.paused_until = context.now.mono.plus_ms(PAUSE_MS);
            return;
        };
        for row in rows.0 {
            let letter: Option<DeadJob> = records::decode(&row.version.payload);
            if let Some(letter) = letter.filter(|letter| sweep.offsets.contains(letter.offset)) {
                let stamp = row.version.stamp.0;
                partition.push(Step::Remove { offset: letter.offset, stamp, retry: false });
                if context.kernel.features().has_extended_queues() {
                    let key = records::error_key(context.name.keyspace, context.record.id, &letter);
                    cleanup::delete(&mut context.io.table, key);
                }
            }
        }
        let last = cursor.and_then(|cursor| records::dead_place(&cursor.after?));
        sweep.next = last.and_then(|(_, offset)| sweep.offsets.next_present(offset + 1));
    }

    /// Sends the requests that are due.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, partition: &Partition) {
        let State { dying, leaving, .. } = partition.stored();
        self.writes.retain(|write| match *write {
            LetterWrite::PutError { offset, died_ms } | LetterWrite::Put { offset, died_ms } => {
                dying.get(&offset).is_some_and(|job| job.died_ms == died_ms)
            }
            LetterWrite::Delete { offset, stamp } => {
                leaving.get(&offset).is_some_and(|letter| letter.stamp.0 == stamp)
            }
        });
        if self.paused_until <= context.now.mono {
            self.delete_leaving(context, partition);
            self.write_dying(context, partition);
            self.advance_sweeps(context, partition);
        }
    }

    /// Registers a write, and returns whether to send it. Returns `false` if the write is already
    /// in progress, or if too many others are.
    fn may_begin(&mut self, write: LetterWrite) -> bool {
        self.writes.len() < WRITES_MAX && self.writes.insert(write)
    }

    fn key(&self, context: &Context<'_>, offset: u64) -> Bytes {
        records::dead_key(context.name.keyspace, context.record.id, (self.number, offset))
    }

    fn delete_leaving(&mut self, context: &mut Context<'_>, partition: &Partition) {
        for (&offset, letter) in &partition.stored().leaving {
            let write = LetterWrite::Delete { offset, stamp: letter.stamp.0 };
            if self.may_begin(write) {
                let condition = Some(Condition::Version(letter.stamp));
                let request =
                    state_table::write(self.key(context, offset), None, Bytes::new(), condition);
                context.ask(TablePurpose::WriteLetter { partition: self.number, write }, request);
            }
        }
    }

    fn write_dying(&mut self, context: &mut Context<'_>, partition: &Partition) {
        for (&offset, job) in &partition.stored().dying {
            let Some(event) = partition.event(offset) else { continue };
            let died_ms = job.died_ms;
            let error = partition.error(offset);
            let write = match error {
                Some(_) => LetterWrite::PutError { offset, died_ms },
                None => LetterWrite::Put { offset, died_ms },
            };
            if !self.may_begin(write) {
                continue;
            }
            let letter = DeadJob {
                partition: self.number,
                offset,
                key: event.key.clone(),
                stamp: event.version.stamp,
                attempts: job.attempts,
                error: job.error.clone(),
                died_ms,
            };
            let (key, value, condition) = if let Some(error) = error {
                let key = records::error_key(context.name.keyspace, context.record.id, &letter);
                (key, Bytes::copy_from_slice(error.as_bytes()), None)
            } else {
                (self.key(context, offset), records::encode(&letter), Some(Condition::Absent))
            };
            let request = state_table::write(key, Some(value), Bytes::new(), condition);
            context.ask(TablePurpose::WriteLetter { partition: self.number, write }, request);
        }
    }

    fn advance_sweeps(&mut self, context: &mut Context<'_>, partition: &Partition) {
        let (keyspace, queue, number) = (context.name.keyspace, context.record.id, self.number);
        self.sweeps.retain(|&id, sweep| {
            let is_in_sweep = |write: &LetterWrite| match *write {
                LetterWrite::PutError { offset, .. } | LetterWrite::Put { offset, .. } => {
                    sweep.offsets.contains(offset)
                }
                LetterWrite::Delete { .. } => false,
            };
            let is_changing =
                self.writes.iter().any(is_in_sweep) || partition.is_removing(&sweep.offsets);
            if sweep.is_listing || is_changing {
                return true;
            }
            let Some(from) = sweep.next.filter(|_| partition.stored().counts.dead > 0) else {
                return false;
            };
            let prefix = format!("{}{number:016x}/", records::dead_prefix(keyspace, queue));
            let after =
                from.checked_sub(1).map(|at| records::dead_key(keyspace, queue, (number, at)));
            let request = state_table::range(&prefix, after.as_deref(), SWEEP_ROWS);
            context.ask(TablePurpose::ListLetters { partition: number, sweep: id }, request);
            sweep.is_listing = true;
            true
        });
    }
}
