//! One subscription to the local change log: reads as fast as the stream takes items, filters them,
//! and reports gaps.
//!
//! Invariants:
//!
//! - The sequences sent only grow; `next` of each item is where the following one starts. Between
//!   two items, only changes are missing that the filter dropped or a [`ChangesItem::Gap`] covers.
//! - At most one item is being sent and one more is ready: a slow consumer costs two batches of
//!   memory, and the log is read no further.
//! - A cursor of another log is never used for this one: the consumer gets a gap, then all of this
//!   log.
//! - Nothing is sent or read after [`ChangesItem::End`] or [`ChangesItem::Error`].
//!
//! It stores no cursor for the consumer: each item carries `next`, which comes back in the next
//! subscription.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use starling_event::Partitioning;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Change, KeyspaceId};
use starling_wire::codec::{Blob, Text, WireStamp};
use starling_wire::{self as wire, ChangesCursor, ChangesFrom, ChangesItem, ErrorCode, WireError};

use crate::base::limits::{CHANGE_BATCH_BYTES_MAX, CHANGE_BATCH_MAX};
use crate::local::storage::{StorageAnswer, StorageFailure, StorageRequest};
use crate::requests::reads::answer::version_of;

/// The first sequence of every change log: a cursor of 0 has missed nothing.
const FIRST_SEQUENCE: u64 = 1;

/// The parameters of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangesPlan {
    /// This node's log: the id of its disk.
    pub log: u64,
    /// Only this keyspace; `None`: all.
    pub keyspace: Option<KeyspaceId>,
    /// Only keys with this prefix; empty: all.
    pub prefix: Bytes,
    /// Only this range of the keyspace's partitions, both ends included; `None`: all.
    pub partitions: Option<(Partitioning, u32, u32)>,
    /// Where to start.
    pub from: ChangesFrom,
    /// Whether to stay and send new changes.
    pub follow: bool,
}

/// What the driver must do, in order.
#[derive(Clone, Debug)]
pub enum ChangesOutput {
    /// Ask storage; its answer goes to [`Subscription::handle_storage`].
    Storage(StorageRequest),
    /// Send to the stream; [`Subscription::handle_ready`] when it has taken the item.
    Item(Arc<ChangesItem>),
}

/// The position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cursor {
    /// Waits for the start position.
    Finding,
    /// The next sequence to read. `asked`: that read is under way.
    At { next: u64, asked: bool },
    /// Nothing more is read.
    Finished,
}

/// The state of one subscription.
#[derive(Debug)]
pub struct Subscription {
    plan: ChangesPlan,
    cursor: Cursor,
    /// The consumer's cursor if it is of another log, until the gap is reported.
    foreign: Option<ChangesCursor>,
    /// One past the newest sequence known to be readable.
    end: u64,
    /// Without `follow`: where to stop; known from the first answer on.
    stop_at: Option<u64>,
    /// The last `next` that was sent.
    told: Option<u64>,
    /// Whether gaps are reported: not before the first item if the consumer asked for the oldest
    /// change.
    begun: bool,
    /// The stream has not taken the last item yet.
    sending: bool,
    /// The next items for the stream: a batch, perhaps followed by the final item.
    ready: VecDeque<ChangesItem>,
    outputs: VecDeque<ChangesOutput>,
}

impl Subscription {
    /// Starts reading.
    pub fn new(plan: ChangesPlan) -> Self {
        let begun = !matches!(plan.from, ChangesFrom::Oldest);
        let foreign = match plan.from {
            ChangesFrom::Cursor(at)
                if at.log != plan.log && !mutation::is(Mutation::CursorOfAnyLog) =>
            {
                Some(at)
            }
            _ => None,
        };
        let cursor = match plan.from {
            ChangesFrom::Oldest => Cursor::At { next: 0, asked: false },
            ChangesFrom::Cursor(_) if foreign.is_some() => Cursor::At { next: 0, asked: false },
            ChangesFrom::Cursor(at) => {
                Cursor::At { next: at.sequence.max(FIRST_SEQUENCE), asked: false }
            }
            ChangesFrom::Now | ChangesFrom::Stamp(_) => Cursor::Finding,
        };
        let search = match plan.from {
            ChangesFrom::Now => Some(StorageRequest::Status),
            ChangesFrom::Stamp(stamp) => Some(StorageRequest::ChangesAt { stamp: stamp.0 }),
            ChangesFrom::Oldest | ChangesFrom::Cursor(_) => None,
        };
        let mut subscription = Self {
            plan,
            cursor,
            foreign,
            end: 0,
            stop_at: None,
            told: None,
            begun,
            sending: false,
            ready: VecDeque::new(),
            outputs: search.into_iter().map(ChangesOutput::Storage).collect(),
        };
        subscription.read();
        subscription.invariants();
        subscription
    }

    /// Storage answered. `keyspace_of` gives a keyspace's name and partitioning; changes of dropped
    /// keyspaces are left out.
    pub fn handle_storage(
        &mut self,
        answer: StorageAnswer,
        keyspace_of: impl Fn(KeyspaceId) -> Option<(Text, Partitioning)>,
    ) {
        match (self.cursor, answer) {
            (Cursor::Finished, _) => {}
            (_, StorageAnswer::Failed(failure)) => self.fail(error_of(failure)),
            (Cursor::Finding, StorageAnswer::Sequence(next)) => self.begin(next),
            (Cursor::Finding, StorageAnswer::Status(report)) => {
                self.begin(report.storage.changes_end);
            }
            (Cursor::At { next, asked: true }, StorageAnswer::Changes { changes, end }) => {
                match self.foreign.take() {
                    Some(from) => {
                        self.restart(from, changes.first().map_or(end, |first| first.sequence));
                    }
                    None => self.take(next, &changes, end, keyspace_of),
                }
            }
            (Cursor::At { next, asked: true }, StorageAnswer::ChangesGap { first, end }) => {
                match self.foreign.take() {
                    Some(from) => self.restart(from, first),
                    None => self.skip(next, first, end),
                }
            }
            (cursor, answer) => panic!("{answer:?} does not answer {cursor:?}"),
        }
        self.send();
        self.invariants();
    }

    /// A keyspace was dropped, which ends a subscription to it.
    pub fn handle_dropped(&mut self, keyspace: KeyspaceId, error: WireError) {
        if self.plan.keyspace == Some(keyspace) && self.cursor != Cursor::Finished {
            self.fail(error);
            self.send();
        }
        self.invariants();
    }

    /// The stream has taken the last item.
    pub fn handle_ready(&mut self) {
        self.sending = false;
        self.send();
        self.invariants();
    }

    /// The log is readable up to `end`, exclusive.
    pub fn handle_grew(&mut self, end: u64) {
        self.end = self.end.max(end);
        self.read();
        self.invariants();
    }

    /// The keyspace and the prefix whose new changes it waits for, if it does.
    pub fn follows(&self) -> Option<(Option<KeyspaceId>, &Bytes)> {
        self.plan.follow.then_some((self.plan.keyspace, &self.plan.prefix))
    }

    /// The log has grown by these changes, after any number that are not for this consumer.
    pub fn handle_tail(
        &mut self,
        changes: &[Change],
        keyspace_of: impl Fn(KeyspaceId) -> Option<(Text, Partitioning)>,
    ) {
        let read = if let Cursor::At { next, .. } = self.cursor { next } else { 0 };
        let is_news = |change: &Change| read <= change.sequence && self.is_wanted(change);
        let Some(first) = changes.iter().position(is_news) else { return };
        let (next, end) = (changes[first].sequence, changes[changes.len() - 1].sequence + 1);
        if self.pass_to(next) && self.ready.is_empty() {
            self.take(next, &changes[first..], end, keyspace_of);
            self.send();
        }
        self.handle_grew(end);
    }

    /// The log is readable up to `end`, and none of the new changes is for this consumer.
    pub fn handle_passed(&mut self, end: u64) {
        if self.end < end && self.ready.is_empty() && self.pass_to(end) {
            self.take(end, &[], end, |_| None);
            self.send();
        }
        self.handle_grew(end);
    }

    /// Moves on to `to` if it has read everything that it knows of. Returns whether it has.
    fn pass_to(&mut self, to: u64) -> bool {
        let is_idle = self.stop_at.is_some()
            && matches!(self.cursor, Cursor::At { next, asked: false } if (self.end..=to).contains(&next));
        if is_idle {
            self.cursor = Cursor::At { next: to, asked: false };
        }
        is_idle
    }

    /// Whether nothing more will be sent.
    pub fn is_finished(&self) -> bool {
        self.cursor == Cursor::Finished && self.ready.is_empty()
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<ChangesOutput> {
        self.outputs.pop_front()
    }

    fn begin(&mut self, next: u64) {
        self.cursor = Cursor::At { next, asked: false };
        self.read();
    }

    /// The consumer was at `from`, in a log that this node no longer has: it gets all of this one,
    /// starting at `first`.
    fn restart(&mut self, from: ChangesCursor, first: u64) {
        self.ready.push_back(ChangesItem::Gap { from, to: self.at(first) });
        self.begun = true;
        self.told = Some(first);
        self.cursor = Cursor::At { next: first, asked: false };
    }

    fn at(&self, sequence: u64) -> ChangesCursor {
        ChangesCursor { log: self.plan.log, sequence }
    }

    /// Reads the next part of the log, if there may be one and there is room for it.
    fn read(&mut self) {
        let Cursor::At { next, asked: false } = self.cursor else { return };
        let first_read = self.stop_at.is_none();
        if !self.ready.is_empty() || !(first_read || next < self.end) {
            return;
        }
        self.cursor = Cursor::At { next, asked: true };
        self.outputs.push_back(ChangesOutput::Storage(page_from(next)));
    }

    /// A part of the log was read.
    fn take(
        &mut self,
        next: u64,
        changes: &[Change],
        end: u64,
        keyspace_of: impl Fn(KeyspaceId) -> Option<(Text, Partitioning)>,
    ) {
        if next > end {
            let text = format!("sequence {next} is past the end of the change log, {end}");
            self.fail(WireError::new(ErrorCode::OutOfBounds, text));
            return;
        }
        self.begun = true;
        let end = changes.last().map_or(end, |last| end.max(last.sequence + 1));
        self.end = self.end.max(end);
        let stop_at = *self.stop_at.get_or_insert(end);
        let within = |change: &&Change| self.plan.follow || change.sequence < stop_at;
        let after = changes.iter().filter(within).last().map_or(next, |last| last.sequence + 1);
        assert!(next <= after, "storage answers from the sequence asked for");
        let stuck = after == next && next < if self.plan.follow { end } else { stop_at };
        if stuck {
            let text = format!("the change log has nothing at {next}, before its end {end}");
            self.fail(WireError::new(ErrorCode::Damaged, text));
            return;
        }
        let wanted = changes.iter().filter(within).filter(|change| self.is_wanted(change));
        let wanted = wanted.filter_map(|change| {
            let (name, partitioning) = keyspace_of(change.event.keyspace)?;
            let partition = partitioning.partition_at(change.event.partition)?;
            Some(change_to_wire(change, name, partition))
        });
        let wanted: Vec<_> = wanted.collect();
        self.cursor = Cursor::At { next: after, asked: false };
        let caught_up = after >= if self.plan.follow { self.end } else { stop_at };
        let news = self.told != Some(after);
        if !wanted.is_empty() || (caught_up && news && self.plan.follow) {
            self.told = Some(after);
            let changes = wanted.into();
            let next = self.at(after);
            self.ready.push_back(ChangesItem::Batch { changes, next, end: self.end });
        }
        if caught_up && !self.plan.follow {
            self.cursor = Cursor::Finished;
            self.ready.push_back(ChangesItem::End { next: self.at(after) });
        }
    }

    /// Retention has passed the cursor.
    fn skip(&mut self, next: u64, first: u64, end: u64) {
        if first <= next {
            let text = format!("the change log starts at {first} but lacks {next}");
            self.fail(WireError::new(ErrorCode::Damaged, text));
            return;
        }
        if self.begun {
            self.ready.push_back(ChangesItem::Gap { from: self.at(next), to: self.at(first) });
        }
        self.begun = true;
        self.end = self.end.max(end);
        self.told = Some(first);
        self.cursor = Cursor::At { next: first, asked: false };
        if first >= end && !self.plan.follow {
            self.cursor = Cursor::Finished;
            self.ready.push_back(ChangesItem::End { next: self.at(first) });
        }
    }

    fn fail(&mut self, error: WireError) {
        self.cursor = Cursor::Finished;
        self.ready.push_back(ChangesItem::Error(error));
    }

    /// Sends the next item if the stream has taken the last one, and reads on if there is room.
    fn send(&mut self) {
        if !self.sending
            && let Some(item) = self.ready.pop_front()
        {
            self.sending = true;
            self.outputs.push_back(ChangesOutput::Item(Arc::new(item)));
        }
        self.read();
    }

    fn is_wanted(&self, change: &Change) -> bool {
        let event = &change.event;
        let in_range = |(partitioning, first, last): (Partitioning, u32, u32)| {
            let partition = partitioning.partition_at(event.partition);
            partition.is_some_and(|partition| (first..=last).contains(&partition))
        };
        self.plan.keyspace.is_none_or(|keyspace| keyspace == event.keyspace)
            && event.key.starts_with(&self.plan.prefix)
            && event.role().is_shown()
            && self.plan.partitions.is_none_or(in_range)
            && !(mutation::is(Mutation::SkipChange) && change.sequence == 20)
    }

    fn invariants(&self) {
        assert!(self.ready.len() <= 2, "a batch, and what ends it all");
        assert!(self.ready.is_empty() || self.sending, "what is ready goes out as soon as it may");
    }
}

/// The request for a page of the log.
pub(super) fn page_from(from: u64) -> StorageRequest {
    StorageRequest::Changes { from, limit: CHANGE_BATCH_MAX, bytes_max: CHANGE_BATCH_BYTES_MAX }
}

pub(super) fn error_of(failure: StorageFailure) -> WireError {
    let (code, text) = match failure {
        StorageFailure::Damaged => {
            (ErrorCode::Damaged, "the change log is damaged here: read another node's")
        }
        StorageFailure::Poisoned => {
            (ErrorCode::StoragePoisoned, "storage stopped after a failed sync: restart the node")
        }
        StorageFailure::Lacking => (
            ErrorCode::NotReady,
            "it is still fetching that part of the log from the other replicas",
        ),
        StorageFailure::Full => (ErrorCode::DiskFull, "the disk is full"),
        StorageFailure::OutOfFiles => (ErrorCode::Overloaded, "it has no file descriptors left"),
        StorageFailure::Busy => (ErrorCode::Overloaded, "it is busy, slow down"),
        StorageFailure::Invalid => (ErrorCode::OutOfBounds, "there is no such place in the log"),
    };
    WireError::new(code, text)
}

fn change_to_wire(change: &Change, keyspace: Text, partition: u32) -> wire::Change {
    let event = &change.event;
    wire::Change {
        sequence: change.sequence,
        keyspace,
        key: Blob(event.key.clone()),
        partition,
        version: version_of(event),
        provenance: change.provenance,
        previous: change.previous.known().map(WireStamp),
        again: change.again.map(WireStamp),
    }
}

#[cfg(test)]
mod tests;
