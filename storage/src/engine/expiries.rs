//! Finds the values whose time is over. `cut_rules` decides which of their expiries enter a cut. Locks
//! have deadlines too, but do not expire: they are reported as overdue.
//!
//! Every replica sweeps its own schedule. It passes a value once the key has a newer version: a later
//! write, or the tombstone of the expiry.
//!
//! Invariants:
//!
//! - A call costs a bounded number of steps, and nothing for values whose time has not come.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::is_lock_key;

use super::Storage;
use crate::expiry::{Slot, Sweep};
use crate::tree::schedule;
use crate::{
    Action, Annotation, Error, Event, Expected, Lock, LogId, OrderedWrite, RequestId, Role,
};

/// Most entries of the schedule that one call looks at. Writes wait meanwhile.
const STEPS_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// The same for a log whose expiries are overdue. It gets one write of them at a time, so only larger ones catch up.
const OVERDUE_STEPS_MAX: usize = if cfg!(test) { 8 } else { 1024 };
const OVERDUE_MS: u64 = 400;

/// Bytes of keys at which the expiries of one log end.
const KEY_BYTES_MAX: usize = 256 << 10;

/// What has to expire.
#[derive(Clone, Debug, Default)]
pub struct Due {
    /// The expiries of some logs, without stamps. Each begins with the first that is due there.
    pub writes: Vec<OrderedWrite>,
    /// The locks that are still held after their deadlines.
    pub locks: Vec<Lock>,
    /// More may be due.
    pub more: bool,
    /// Whether any value is going to expire.
    pub is_scheduled: bool,
}

fn expiry(log: LogId, slot: Slot, key: &[u8]) -> Event {
    let (deadline_ms, role) = (Some(slot.deadline_ms), Role::Expiry { of: slot.stamp });
    Event {
        partition: log.partition,
        keyspace: log.keyspace,
        key: Bytes::copy_from_slice(key),
        stamp: Stamp::ZERO,
        request: RequestId::default(),
        repeated: false,
        action: Action::Delete,
        attributes: Annotation { deadline_ms, role, ..Annotation::default() }.alone(),
        payload: Bytes::new(),
    }
}

impl Storage {
    /// The expiries of values whose deadlines are at or before `now_ms`, in other logs than the `skipped`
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
            due.writes.extend(self.sweep_log(log, from, now_ms, &mut steps, &mut due.locks)?);
            if STEPS_MAX <= steps {
                due.more = true;
                break;
            }
        }
        due.is_scheduled = !self.sweep()?.is_empty();
        Ok(due)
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
        locks: &mut Vec<Lock>,
    ) -> Result<Option<OrderedWrite>, Error> {
        let view = self.tree.view();
        let (mut next, mut bytes) = (None, 0);
        let (mut events, mut expected) = (Vec::new(), Vec::new());
        if !self.retentions.is_dropped(log.keyspace) {
            view.visit_schedule(log, from, |slot, key| {
                let is_overdue = next.is_some_and(|it: Slot| OVERDUE_MS < now_ms - it.deadline_ms);
                let steps_max = if is_overdue { OVERDUE_STEPS_MAX } else { STEPS_MAX };
                if now_ms < slot.deadline_ms || steps_max <= *steps || KEY_BYTES_MAX <= bytes {
                    next.get_or_insert(slot);
                    return Ok(false);
                }
                *steps += 1;
                // A lock that was erased is as good as released.
                let is_erased_lock = is_lock_key(key)
                    && slot.stamp < self.retentions.erasures.before(log.keyspace, key);
                if !is_erased_lock
                    && view.newest_stamp(log.partition, log.keyspace, key)? == Some(slot.stamp)
                {
                    next.get_or_insert(slot);
                    bytes += key.len();
                    if is_lock_key(key) {
                        let head = view.newest_head(log.partition, log.keyspace, key)?;
                        locks.extend(head.as_ref().and_then(Lock::of));
                    } else {
                        events.push(expiry(log, slot, key));
                        expected.push(Expected::Version(slot.stamp));
                    }
                }
                Ok(true)
            })?;
        }
        match next {
            Some(next) => self.sweep()?.insert(log, next),
            None => self.sweep()?.remove(&log),
        };
        Ok((!events.is_empty()).then_some(OrderedWrite::Expiries(events, expected)))
    }
}

/// Schedules an event that enters the tree, if it is a value that expires.
pub(super) fn schedule(tree: &mut crate::tree::Tree, sweep: Option<&mut Sweep>, event: &Event) {
    let Some(slot) = Slot::of(&event.borrow()) else { return };
    tree.insert_all(&[slot.entry(&event.borrow())]);
    if let Some(sweep) = sweep {
        sweep.entry(event.log()).and_modify(|next| *next = slot.min(*next)).or_insert(slot);
    }
}
