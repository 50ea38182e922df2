//! The writers of values that are due later. They also reschedule and cancel values, and retry some
//! writes. One queue gets every event, and a second gets only those that change `state` to `paid`.

use bytes::Bytes;
use rand::RngExt;
use starling_storage::{Action, Attributes, DueTime};
use starling_wire::codec::WireAttributes;
use starling_wire::{Expectation, KeyEvents, Level, LogRetention, NewEvent, Request, Response};

use super::requests::Awaited;
use crate::history::{Attempt, TimedWrite};
use crate::topics::outcome;
use crate::world::World;

const REMINDERS: &str = "reminders";
const KEYS: u32 = 24;
/// Only a jump of the clocks could end this delay, in milliseconds.
const LONG_MS: u64 = 3_600_000;
/// This long after the cluster has healed, all other delays are over, in microseconds.
const SETTLE_US: u64 = 6_000_000;

impl World {
    pub(super) fn plan_reminders(&mut self) {
        self.plan_queued_keyspace(REMINDERS, LogRetention::Forever);
        self.history.queuing.reminded = REMINDERS;
        self.plan_queue(REMINDERS, false);
        self.plan_queue(REMINDERS, true);
        self.history.queuing.queues.last_mut().expect("it was planned").became = Some("paid");
    }

    /// Perhaps begins a write. Sometimes sends it to two nodes.
    pub(super) fn write_reminders(&mut self) {
        if !self.random.random_ratio(1, 2) {
            return;
        }
        let write = self.draw_reminder();
        let request = request_of(&write, self.random.random_ratio(1, 3));
        let name = write.request;
        let index = self.history.queuing.reminders.len();
        self.history.queuing.reminders.push(write);
        for attempt in 0..=u8::from(self.random.random_ratio(1, 8)) {
            let node = self.any_node();
            let sent = Attempt::new(self.nodes[node].id, self.now_us);
            self.history.queuing.reminders[index].attempts.push(sent);
            self.post_queuing(
                node,
                (name, attempt),
                request.clone(),
                Awaited::Reminder(index, attempt.into()),
            );
        }
    }

    fn draw_reminder(&mut self) -> TimedWrite {
        // Some keys are hot, and others so rare that their values last until they are due.
        let bound = self.random.random_range(1..=KEYS);
        let key = format!("r{}", self.random.random_range(0..bound));
        let state = if self.random.random() { "paid" } else { "new" };
        let value =
            format!(r#"{{"state":"{state}","write":{}}}"#, self.history.queuing.reminders.len());
        let (value, delay_ms) = match self.random.random_range(0..12) {
            0 => (None, None),
            1..4 => (Some(value), None),
            4 => (Some(value), Some(LONG_MS)),
            5..9 => (Some(value), Some(self.random.random_range(0..300))),
            _ => (Some(value), Some(self.random.random_range(300..2_000))),
        };
        TimedWrite {
            request: self.new_request(),
            key: key.into(),
            value: value.map(Bytes::from),
            // The checker judges a due time by the same clock as a deadline.
            ttl_ms: delay_ms,
            level: Level::Quorum,
            condition: None,
            attempts: Vec::new(),
        }
    }

    /// Records the answer to an attempt of a write.
    pub(super) fn note_reminder(&mut self, index: usize, attempt: usize, response: &Response) {
        let sent = &mut self.history.queuing.reminders[index].attempts[attempt];
        sent.to_us = Some(self.now_us);
        sent.outcome = outcome(response);
    }

    /// Waits until every value has fallen due, except for those with the long delay.
    pub(super) fn settle_reminders(&mut self) {
        if !self.history.queuing.reminders.is_empty() {
            self.run_until(self.now_us + SETTLE_US);
        }
    }
}

/// A plain write, or an append, which a cut decides on.
fn request_of(write: &TimedWrite, is_append: bool) -> Request {
    let mut attributes = Attributes::default();
    if let Some(delay_ms) = write.ttl_ms {
        DueTime::After(delay_ms).set(&mut attributes);
    }
    let attributes = WireAttributes(attributes.encode().expect("they are short"));
    let action = if write.value.is_some() { Action::Put } else { Action::Delete };
    let (keyspace, key) = (REMINDERS.into(), write.key.clone().into());
    let payload = write.value.clone().unwrap_or_default().into();
    if is_append {
        let events = vec![NewEvent { action, attributes, payload }].into();
        let keys = vec![KeyEvents { key, expected: Expectation::Any, events }].into();
        return Request::Append { keyspace, keys };
    }
    let level = Some(write.level);
    Request::Write {
        keyspace,
        key,
        action,
        attributes,
        payload,
        level,
        durability: None,
        condition: None,
    }
}
