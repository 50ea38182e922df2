//! Records puts, deletes, appends and reads of workers as the operations that the checkers of
//! [`starling_sim`] judge.
//!
//! Invariants:
//!
//! - A call is one operation, however many attempts the client makes, as with the Rust library.
//! - The clients draw their own request ids, and nobody tells them to programs. So each payload
//!   spells an id of ours, and a key is deleted at most once. [`identify_events`] gives those ids
//!   to the events on the disks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::{Value, json};
use starling_clock::{NodeId, Stamp};
use starling_sim::history::{Command, History, Operation, Reply, Seen};
use starling_storage::{Action, KeyspaceId, RequestId, sibling};
use starling_wire::{Condition, ErrorCode, ErrorKind, Expectation};

use super::session::Session;
use super::worker::{Answer, stamp_of};
use crate::real::workload::WorkloadKind;

/// The keyspaces in which every write is an operation. The second is conditional-only.
pub(super) const RECORDED: [WorkloadKind; 2] = [WorkloadKind::Register, WorkloadKind::Streams];

/// The request that deletes a key, by key.
pub(super) type Deletes = BTreeMap<Bytes, RequestId>;

impl Session {
    /// Puts a new value into the keyspace `register`.
    pub(super) async fn put(&mut self, key: &str, condition: Option<Condition>) -> Reply {
        let value = payload(self.next_request(), 0);
        let mut arguments = json!({ "key": key, "value": value });
        match condition {
            Some(Condition::Absent) => arguments["if_absent"] = true.into(),
            Some(Condition::Version(stamp)) => arguments["if_version"] = stamp.0.to_string().into(),
            None => {}
        }
        let command = write(key, Action::Put, value.into(), condition);
        self.record(WorkloadKind::Register, command, "put", arguments).await
    }

    /// Deletes a key of the keyspace `register`, which nobody else may delete.
    pub(super) async fn delete(&mut self, key: &str) -> Reply {
        self.common.records.borrow_mut().deletes.insert(bytes_of(key), self.next_request());
        let command = write(key, Action::Delete, Bytes::new(), None);
        self.record(WorkloadKind::Register, command, "delete", json!({ "key": key })).await
    }

    /// Appends `count` new values in the keyspace `streams`.
    pub(super) async fn append(&mut self, key: &str, count: u16, revision: Option<u64>) -> Reply {
        let request = self.next_request();
        let values: Vec<String> = (0..count).map(|part| payload(request, part)).collect();
        let mut arguments = json!({ "key": key, "values": values });
        if let Some(revision) = revision {
            arguments["if_revision"] = revision.into();
        }
        let command = Command::Append {
            key: bytes_of(key),
            expected: revision.map_or(Expectation::Any, Expectation::Revision),
            events: values.into_iter().map(|value| (Action::Put, value.into())).collect(),
        };
        self.record(WorkloadKind::Streams, command, "append", arguments).await
    }

    /// Reads a key of the keyspace `register`. The key must never be deleted: the clients do not
    /// tell a deleted key from one that was never written.
    pub(super) async fn get(&mut self, key: &str) -> Reply {
        let command = Command::Get { key: bytes_of(key), at: None, level: None };
        self.record(WorkloadKind::Register, command, "get", json!({ "key": key })).await
    }

    pub(super) async fn history(&mut self, keyspace: WorkloadKind, key: &str) -> Reply {
        let command = Command::Versions {
            key: bytes_of(key),
            from: Stamp::ZERO,
            limit: u32::MAX,
            level: None,
        };
        self.record(keyspace, command, "history", json!({ "key": key })).await
    }

    fn next_request(&self) -> RequestId {
        RequestId { client: self.id, sequence: self.calls + 1 }
    }

    async fn record(
        &mut self,
        keyspace: WorkloadKind,
        command: Command,
        call: &'static str,
        mut arguments: Value,
    ) -> Reply {
        arguments["keyspace"] = keyspace.name().into();
        let index = self.begin(keyspace, command.clone());
        let reply = match self.call(call, arguments).await {
            Answer::Done(result) => {
                let reply = reply_of(&command, &result, &self.common.records.borrow().deletes);
                reply.unwrap_or_else(|| {
                    self.fail(call, &format!("the result is {result}"));
                    Reply::None
                })
            }
            Answer::Conflict(newest) => Reply::Conflict(newest),
            Answer::Rejected | Answer::NothingHappened => {
                Reply::Error { code: ErrorCode::Unavailable, kind: ErrorKind::NothingHappened }
            }
            Answer::Unknown => Reply::Error { code: ErrorCode::Timeout, kind: ErrorKind::Unknown },
        };
        let mut history = self.common.recorder.history.borrow_mut();
        let operation = &mut history.operations[index];
        if let Reply::Written { stamp, .. } | Reply::Appended { stamp, .. } = &reply {
            operation.coordinator = stamp.node;
        }
        operation.to_us = Some(self.now_us());
        operation.reply.clone_from(&reply);
        reply
    }

    /// Records an operation that is about to be sent; returns its index.
    fn begin(&self, keyspace: WorkloadKind, command: Command) -> usize {
        let mut history = self.common.recorder.history.borrow_mut();
        history.operations.push(Operation {
            client: self.id,
            request: self.next_request(),
            attempt: 0,
            coordinator: NodeId::default(),
            observed: 0,
            until: 0,
            keyspace: keyspace.name().to_owned(),
            command,
            from_us: self.now_us(),
            to_us: None,
            reply: Reply::None,
        });
        history.operations.len() - 1
    }
}

/// Leaves only the recorded keyspaces in the history, and gives their events the ids of the
/// operations that wrote them.
pub(super) fn identify_events(history: &mut History, deletes: &Deletes) {
    history.keyspaces.retain(|name, _| RECORDED.iter().any(|kind| kind.name() == name.as_str()));
    history.tails.clear();
    let recorded: BTreeSet<KeyspaceId> = history.keyspaces.values().map(|it| it.id).collect();
    for replica in history.replicas.values_mut() {
        replica.events.retain(|event| recorded.contains(&event.keyspace));
        replica.changes.retain(|change| recorded.contains(&change.event.keyspace));
        replica.logs.retain(|log, _| recorded.contains(&log.keyspace));
        replica.held.retain(|log| recorded.contains(&log.keyspace));
        let logged = replica.logs.values_mut().flat_map(|log| &mut log.events);
        let changes = replica.changes.iter_mut().chain(logged.map(|it| &mut it.change));
        for event in replica.events.iter_mut().chain(changes.map(|it| &mut it.event)) {
            if let Some(request) = request_of(&event.key, event.action, &event.payload, deletes) {
                event.request = request;
            }
        }
    }
}

fn bytes_of(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn write(key: &str, action: Action, payload: Bytes, condition: Option<Condition>) -> Command {
    Command::Write { key: bytes_of(key), action, payload, level: None, durability: None, condition }
}

/// The payload of the event of a request that has `part` events before it.
fn payload(request: RequestId, part: u16) -> String {
    format!("{}-{}-{part}", request.client, request.sequence)
}

/// The id of the write that made an event; `None` if no session wrote such an event.
fn request_of(key: &[u8], action: Action, payload: &[u8], deletes: &Deletes) -> Option<RequestId> {
    if action == Action::Delete {
        return deletes.get(key).copied();
    }
    let mut numbers = str::from_utf8(payload).ok()?.split('-');
    let client = numbers.next()?.parse().ok()?;
    let sequence = numbers.next()?.parse().ok()?;
    Some(RequestId { client, sequence }.of_part(numbers.next()?.parse().ok()?))
}

/// The reply that a call's result stands for; `None` if the result is malformed.
fn reply_of(command: &Command, result: &Value, deletes: &Deletes) -> Option<Reply> {
    match command {
        Command::Write { .. } => Some(Reply::Written {
            stamp: stamp_of(&result["stamp"])?,
            superseded: result["superseded"].as_bool()?,
            acks: u8::try_from(result["acks"].as_u64()?).ok()?,
            // Unless the client says whether the event is late, it may be.
            late: result["late"].as_bool().unwrap_or(true),
        }),
        Command::Append { events, .. } => {
            // A result describes the last event, and a reply the first.
            let before = u16::try_from(events.len() - 1).ok()?;
            Some(Reply::Appended {
                stamp: sibling(stamp_of(&result["stamp"])?, -i64::from(before)),
                offset: result["offsets"][0].as_u64(),
                revision: Some(result["revision"].as_u64()?.checked_sub(before.into())?),
            })
        }
        Command::Get { .. } if result.is_null() => Some(Reply::Value(None)),
        Command::Get { key, .. } => Some(Reply::Value(Some(seen(key, result, deletes)?))),
        Command::Versions { key, .. } => {
            let versions = result.as_array()?.iter().map(|version| seen(key, version, deletes));
            Some(Reply::Versions { versions: versions.collect::<Option<_>>()?, more: false })
        }
        _ => None,
    }
}

fn seen(key: &[u8], version: &Value, deletes: &Deletes) -> Option<Seen> {
    let action = if version["action"] == "delete" { Action::Delete } else { Action::Put };
    let payload = bytes_of(version["value"].as_str()?);
    let request = request_of(key, action, &payload, deletes)?;
    Some(Seen { stamp: stamp_of(&version["stamp"])?, request, action, payload })
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: RequestId = RequestId { client: 3, sequence: 17 };

    #[test]
    fn an_event_names_its_write() {
        let deletes = Deletes::from([(bytes_of("gone"), REQUEST)]);
        let of_put = |value: &str| request_of(b"key", Action::Put, value.as_bytes(), &deletes);
        assert_eq!(of_put(&payload(REQUEST, 0)), Some(REQUEST));
        assert_eq!(of_put(&payload(REQUEST, 2)), Some(REQUEST.of_part(2)));
        assert_eq!(of_put("3-17"), None);
        assert_eq!(request_of(b"gone", Action::Delete, b"", &deletes), Some(REQUEST));
        assert_eq!(request_of(b"key", Action::Delete, b"", &deletes), None);
    }

    #[test]
    fn the_reply_to_an_append_describes_its_first_event() {
        let events = vec![(Action::Put, Bytes::new()); 3];
        let command = Command::Append { key: bytes_of("key"), expected: Expectation::Any, events };
        let result = json!({ "stamp": "1000.5@2", "revision": 6, "offsets": [40, 41, 42] });
        let stamp = "1000.3@2".parse().unwrap();
        let first = Reply::Appended { stamp, offset: Some(40), revision: Some(4) };
        assert_eq!(reply_of(&command, &result, &Deletes::new()), Some(first));
        assert_eq!(reply_of(&command, &Value::Null, &Deletes::new()), None);
    }
}
