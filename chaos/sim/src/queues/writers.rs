//! The writers: puts and appends of a few keys. Some are repeated at another node, often before the
//! first attempt is answered, so that the log has events that are marked `again`.

use bytes::Bytes;
use rand::RngExt;
use starling_storage::{Action, RequestId};
use starling_wire::{Expectation, Level, Request};

use super::ORDERS;
use super::requests::Awaited;
use crate::clients::wire;
use crate::history::{Command, QueuedWrite};
use crate::world::World;

const KEYS: u32 = 6;

/// The second attempt of the write with this index.
#[derive(Debug)]
pub(super) struct Retry {
    due_us: u64,
    index: usize,
    name: RequestId,
    request: Request,
}

impl World {
    /// Perhaps begins a write, and repeats those that are due.
    pub(super) fn write_orders(&mut self) {
        if self.random.random() {
            let node = self.any_node();
            let events = if self.random.random_ratio(1, 4) { 3 } else { 1 };
            self.write_order(node, events);
        }
        let now_us = self.now_us;
        let due: Vec<_> = self.queues.retries.extract_if(.., |it| it.due_us <= now_us).collect();
        for Retry { index, name, request, .. } in due {
            let node = self.any_node();
            self.post_queuing(node, (name, 1), request, Awaited::Write(index));
        }
    }

    /// Sends a put, or an append of several events. Returns the id of the request.
    pub(crate) fn write_order(&mut self, node: usize, events: usize) -> u64 {
        let index = self.history.queuing.writes.len();
        let key = Bytes::from(format!("k{}", self.random.random_range(0..KEYS)));
        // The values are large enough to fill segments, which retention removes.
        let values: Vec<Bytes> =
            (0..events).map(|at| format!("{:<100}", format!("w{index}.{at}")).into()).collect();
        let command = if let [payload] = &values[..] {
            Command::Write {
                key,
                action: Action::Put,
                payload: payload.clone(),
                level: Some(Level::Quorum),
                durability: None,
                condition: None,
            }
        } else {
            let events = values.iter().map(|value| (Action::Put, value.clone())).collect();
            Command::Append { key, expected: Expectation::Any, events }
        };
        let write = QueuedWrite { values, from_us: self.now_us, is_acked: false };
        self.history.queuing.writes.push(write);
        let name = self.new_request();
        let request = wire(ORDERS, &command);
        if self.random.random_ratio(1, 4) {
            let delay_us = if self.random.random() { 0 } else { 300_000 };
            let due_us = self.now_us + delay_us;
            let retry = Retry { due_us, index, name, request: request.clone() };
            self.queues.retries.push(retry);
        }
        self.post_queuing(node, (name, 0), request, Awaited::Write(index))
    }
}
