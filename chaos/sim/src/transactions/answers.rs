//! Records what nodes answer to transactions, and repeats some of those that have failed.

use rand::RngExt;
use starling_wire::{ErrorCode, ErrorKind, Response, StepOutcome, Version};

use super::{Awaited, Retry};
use crate::history::{ListGet, ListValue};
use crate::world::World;

/// The most attempts of a transaction.
const ATTEMPTS_MAX: usize = 4;

pub(crate) fn value_of(version: Option<&Version>) -> ListValue {
    version.map_or_default(|it| ListValue::parse(&it.payload))
}

/// The list after a step, if the step's outcome tells it.
pub(crate) fn value_after(step: &StepOutcome) -> Option<ListValue> {
    match step {
        StepOutcome::Read(version) => Some(value_of(version.as_ref())),
        StepOutcome::Written { value, .. } => value.as_ref().map(|it| ListValue::parse(it)),
        StepOutcome::Checked { .. } | StepOutcome::NotKept => None,
    }
}

impl World {
    pub(crate) fn take_transaction_answer(&mut self, id: u64, response: Response) {
        self.trace.note(self.now_us, 0, 44, id, || {
            format!("a client of transactions is told {response:?}")
        });
        match (self.transactions.awaited.remove(&id).expect("a request is answered once"), response)
        {
            (Awaited::Keyspace(name), Response::KeyspaceCreated { .. }) => {
                self.transactions.uncreated.remove(name);
            }
            (Awaited::Get { list, from_us }, Response::Value { version }) => {
                self.history.lists.gets.push(ListGet {
                    list,
                    from_us,
                    value: value_of(version.as_ref()),
                });
            }
            (Awaited::PastGet(list, at), Response::Value { version }) => {
                self.note_past_read(list, at, version.as_ref());
            }
            (Awaited::PastScan(keyspace, at), Response::Page { rows, cursor: None }) => {
                self.note_past_scan(keyspace, at, &rows);
            }
            (
                Awaited::Keyspace(_)
                | Awaited::Get { .. }
                | Awaited::PastGet(..)
                | Awaited::PastScan(..),
                _,
            ) => {}
            (Awaited::Attempt(index), response) => self.take_outcome(index, response),
        }
    }

    fn take_outcome(&mut self, index: usize, response: Response) {
        match response {
            Response::Transacted { steps } => {
                self.note_done(index, steps.iter().map(value_after).collect());
                if let Some(stamp) = steps.iter().filter_map(StepOutcome::stamp).max() {
                    self.maybe_read_past(stamp.0);
                }
            }
            Response::Updated { payload, .. } => {
                self.note_done(index, vec![payload.map(|it| ListValue::parse(&it))]);
            }
            Response::Error(error) => {
                assert_ne!(error.code, ErrorCode::Malformed, "transaction {index}: {error}");
                let call = &mut self.transactions.calls[index];
                if self.transactions.may_repeat
                    && call.attempts < ATTEMPTS_MAX
                    && self.random.random()
                {
                    call.attempts += 1;
                    self.transactions.retries.push(Retry { due_us: 0, index, attempt: 1 });
                }
                if error.kind() != ErrorKind::Unknown {
                    self.note_void(index);
                }
            }
            refusal => {
                assert!(refusal.is_conflict(), "{refusal:?} to transaction {index}");
                self.note_void(index);
            }
        }
    }

    /// An attempt has had no effect. Other attempts have no limits, and are evaluated anew.
    fn note_void(&mut self, index: usize) {
        let call = &mut self.transactions.calls[index];
        call.void += 1;
        if call.void == call.attempts {
            self.history.lists.transactions[index].failed_us.get_or_insert(self.now_us);
        }
    }

    /// Records a success with the value that each step has returned, and then gets what it has written.
    fn note_done(&mut self, index: usize, values: Vec<Option<ListValue>>) {
        let transaction = &mut self.history.lists.transactions[index];
        assert_eq!(transaction.steps.len(), values.len(), "each step has an outcome");
        transaction.done_us.get_or_insert(self.now_us);
        for (step, value) in transaction.steps.iter_mut().zip(values) {
            let length = &mut self.transactions.lengths[step.list];
            *length = value.iter().map(|it| it.count).fold(*length, usize::max);
            step.seen.extend(value);
        }
        if let Some(step) = transaction.steps.iter().rfind(|step| step.appends) {
            let list = step.list;
            self.get_list(list);
        }
    }
}
