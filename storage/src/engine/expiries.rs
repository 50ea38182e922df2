//! Finds the values that expire or fall due now. `cut_rules` decides which of their events enter a cut.
//! Locks have deadlines too, but do not expire: they are reported as overdue.
//!
//! Every replica sweeps its own schedule. It passes a value once the key has a newer version: a later
//! write, the tombstone of the expiry, or the put that was made when the value fell due.
//!
//! Invariants:
//!
//! - A call costs a bounded number of steps, and nothing for values whose time has not come.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::is_lock_key;

use super::Storage;
use crate::LockTerms;
use crate::cut_rules::LockSearch;
use crate::expiry::{Slot, Sweep};
use crate::tree::TreeView;
use crate::tree::schedule;
use crate::{
    Action, Annotation, Error, Event, Expected, Lock, LogId, OrderedWrite, RequestId, Role,
};

/// Most entries of the schedule that one call looks at. Writes wait meanwhile.
const STEPS_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// The same for a log whose expiries are overdue. It gets one write of them at a time, so only larger ones catch up.
const OVERDUE_STEPS_MAX: usize = if cfg!(test) { 8 } else { 1024 };
const OVERDUE_MS: u64 = 400;
/// The most due entries that a search for a lock visits. The sweep removes those, so a later search
/// gets further.
const LOCK_SEARCH_STEPS_MAX: usize = 1 << 16;

/// Bytes of keys at which the expiries of one log end.
const KEY_BYTES_MAX: usize = 256 << 10;

/// What has to expire or fall due.
#[derive(Clone, Debug, Default)]
pub struct Due {
    /// The writes for some logs, without stamps: for each log its expiries, its due values, or both.
    pub writes: Vec<OrderedWrite>,
    /// The locks that are still held after their deadlines.
    pub locks: Vec<Lock>,
    /// More may be due.
    pub more: bool,
    /// Whether any value is going to expire or fall due.
    pub is_scheduled: bool,
}

/// The events of an ordered write, and the versions that they are about.
#[derive(Default)]
struct Found {
    events: Vec<Event>,
    expected: Vec<Expected>,
}

impl Found {
    fn add_expiry(&mut self, value: Event, deadline_ms: u64) {
        let role = Role::Expiry { of: value.stamp };
        let annotation =
            Annotation { deadline_ms: Some(deadline_ms), role, ..Annotation::default() };
        self.add(value, Action::Delete, annotation.alone());
    }

    /// The event only names the key. The cut reads the value.
    fn add_due(&mut self, value: Event) {
        self.add(value, Action::Put, Bytes::new());
    }

    fn add(&mut self, value: Event, action: Action, attributes: Bytes) {
        self.expected.push(Expected::Version(value.stamp));
        self.events.push(Event {
            stamp: Stamp::ZERO,
            request: RequestId::default(),
            repeated: false,
            action,
            attributes,
            payload: Bytes::new(),
            ..value
        });
    }

    fn into_write(
        self,
        kind: fn(Vec<Event>, Vec<Expected>) -> OrderedWrite,
    ) -> Option<OrderedWrite> {
        (!self.events.is_empty()).then(|| kind(self.events, self.expected))
    }
}

impl Storage {
    /// The writes for the values that expire or fall due at or before `now_ms`, in other logs than the `skipped`
    /// ones. The logs take turns.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read. The next call goes on with another log.
    pub fn due(&mut self, now_ms: u64, skipped: &BTreeSet<LogId>) -> Result<Due, Error> {
        let last = self.swept_last;
        let sweep = self.sweep()?;
        let is_due =
            |(log, next): &(&LogId, &Slot)| next.deadline_ms <= now_ms && !skipped.contains(log);
        let mut logs: Vec<(LogId, Slot)> =
            sweep.iter().filter(is_due).map(|(log, next)| (*log, *next)).collect();
        let turn = logs.partition_point(|(log, _)| *log <= last);
        logs.rotate_left(turn);
        let (mut due, mut steps) = (Due::default(), 0);
        for (log, from) in logs {
            self.swept_last = log;
            self.sweep_log(log, from, now_ms, &mut steps, &mut due)?;
            if STEPS_MAX <= steps {
                due.more = true;
                break;
            }
        }
        due.is_scheduled = !self.sweep()?.is_empty();
        Ok(due)
    }

    /// Searches the schedule of a log for a lock that is held, and was taken at or before `at`. Unlike
    /// the lock keys, that part of the schedule does not grow with the number of keys.
    pub(super) fn scheduled_lock(
        &mut self,
        log: LogId,
        at: Stamp,
        now_ms: u64,
    ) -> Result<LockSearch, Error> {
        let Some(&from) = self.sweep()?.get(&log) else { return Ok(LockSearch::Absent) };
        // Twice the time allows for the clock of the node that has taken the lock.
        let last_deadline_ms = now_ms.saturating_add(2 * u64::from(LockTerms::HOLD_MS_MAX));
        let view = self.tree.view();
        let mut search = LockSearch::Absent;
        let mut steps = 0;
        view.visit_schedule(log, from, |slot, key| {
            steps += usize::from(slot.deadline_ms <= now_ms);
            if last_deadline_ms < slot.deadline_ms {
                return Ok(false);
            }
            if LOCK_SEARCH_STEPS_MAX < steps {
                search = LockSearch::Unfinished;
            } else if slot.stamp <= at
                && let Some(lock) = self.lock_in_slot(&view, log, slot, key)?
            {
                search = LockSearch::Found(lock);
            }
            Ok(matches!(search, LockSearch::Absent))
        })?;
        Ok(search)
    }

    /// The lock that an entry of the schedule stands for, if it is still held.
    fn lock_in_slot(
        &self,
        view: &TreeView,
        log: LogId,
        slot: Slot,
        key: &[u8],
    ) -> Result<Option<Lock>, Error> {
        // A lock that was erased is as good as released.
        if !is_lock_key(key) || slot.stamp < self.retentions.erasures.before(log.keyspace, key) {
            return Ok(None);
        }
        let head = view.newest_head(log.partition, log.keyspace, key)?;
        Ok(head.as_ref().and_then(Lock::of).filter(|lock| lock.stamp == slot.stamp))
    }

    /// After a start, all entries that merges have left are looked at again.
    fn sweep(&mut self) -> Result<&mut Sweep, Error> {
        let mut found = Sweep::new();
        if self.retentions.sweep.is_none() {
            self.tree.visit_logs(|log, _| {
                if schedule::is_schedule(log.partition) {
                    found.insert(schedule::owner(log), Slot::default());
                }
            })?;
        }
        Ok(self.retentions.sweep.get_or_insert(found))
    }

    fn sweep_log(
        &mut self,
        log: LogId,
        from: Slot,
        now_ms: u64,
        steps: &mut usize,
        due: &mut Due,
    ) -> Result<(), Error> {
        let view = self.tree.view();
        let (mut next, mut bytes) = (None, 0);
        let (mut expiries, mut due_values) = (Found::default(), Found::default());
        if !self.retentions.is_dropped(log.keyspace) {
            view.visit_schedule(log, from, |slot, key| {
                let is_overdue = next.is_some_and(|it: Slot| OVERDUE_MS < now_ms - it.deadline_ms);
                let steps_max = if is_overdue { OVERDUE_STEPS_MAX } else { STEPS_MAX };
                if now_ms < slot.deadline_ms || steps_max <= *steps || KEY_BYTES_MAX <= bytes {
                    next.get_or_insert(slot);
                    return Ok(false);
                }
                *steps += 1;
                if is_lock_key(key) {
                    let Some(lock) = self.lock_in_slot(&view, log, slot, key)? else {
                        return Ok(true);
                    };
                    due.locks.push(lock);
                } else {
                    let newest = view.newest_head(log.partition, log.keyspace, key)?;
                    let Some(value) = newest.filter(|newest| newest.stamp == slot.stamp) else {
                        return Ok(true);
                    };
                    if value.borrow().due_ms() != Some(slot.deadline_ms) {
                        expiries.add_expiry(value, slot.deadline_ms);
                    } else if slot.stamp < self.retentions.erasures.before(log.keyspace, key) {
                        return Ok(true);
                    } else {
                        due_values.add_due(value);
                    }
                }
                next.get_or_insert(slot);
                bytes += key.len();
                Ok(true)
            })?;
        }
        match next {
            Some(next) => self.sweep()?.insert(log, next),
            None => self.sweep()?.remove(&log),
        };
        due.writes.extend(expiries.into_write(OrderedWrite::Expiries));
        due.writes.extend(due_values.into_write(OrderedWrite::DueValues));
        Ok(())
    }
}

/// Schedules an event that enters the tree, if it is a value that expires or is due later.
pub(super) fn schedule(tree: &mut crate::tree::Tree, sweep: Option<&mut Sweep>, event: &Event) {
    let Some(slot) = Slot::of(&event.borrow()) else { return };
    tree.insert_all(&[slot.entry(&event.borrow())]);
    if let Some(sweep) = sweep {
        sweep.entry(event.log()).and_modify(|next| *next = slot.min(*next)).or_insert(slot);
    }
}
