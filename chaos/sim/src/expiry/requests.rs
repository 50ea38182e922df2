//! Sends the requests of these clients, and records them and their answers.
//!
//! Each method that sends returns the id of its request. A request to a node that is down is lost.

use std::ops::Range;

use bytes::Bytes;
use starling_core::producers::{Batch, Placed, Record, Rejected};
use starling_core::types::Input;
use starling_storage::batch::{Head, NewRecord, Writer};
use starling_storage::{Action, Attributes, RequestId, TTL_HEADER, Ttl, sibling};
use starling_wire::codec::{Blob, WireAttributes};
use starling_wire::{
    Condition, ErrorKind, Expectation, KeyEvents, Level, NewEvent, Request, Response,
};

use super::{EXPIRY, KEYS};
use crate::clients::reply_of;
use crate::history::{Attempt, Outcome, Reply, TimedRead, TimedWrite};
use crate::requests::plain_header;
use crate::topics::outcome;
use crate::workload::key_of;
use crate::world::{WALL_MS, World};

/// How long nodes may take for a request, in milliseconds.
const TIMEOUT_MS: u32 = 2_500;
/// Size of a value, in bytes.
const VALUE_SIZE: usize = 40;

/// Where the answer to a request belongs.
#[derive(Debug)]
pub(super) enum Awaited {
    Creation(&'static str),
    /// The keyspace, the indexes of the writes, and that of their attempt.
    Writes(&'static str, Range<usize>, usize),
    /// The keyspace, the request, and the record that lacks only the answer.
    Read(&'static str, Box<(Request, TimedRead)>),
}

/// An event that is yet to be sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Draft {
    /// The number of its key.
    pub(crate) key: u64,
    pub(crate) action: Action,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) level: Level,
    pub(crate) condition: Option<Condition>,
}

impl Draft {
    /// A plain put at QUORUM.
    pub(crate) fn put(key: u64, ttl_ms: Option<u64>) -> Self {
        Self { key, action: Action::Put, ttl_ms, level: Level::Quorum, condition: None }
    }
}

impl World {
    fn post_timed(
        &mut self,
        node: usize,
        awaited: Awaited,
        input: impl FnOnce(u64) -> Input,
    ) -> u64 {
        let id = EXPIRY.0 + self.next_number();
        self.expiry.awaited.insert(id, awaited);
        self.post(node, input(id));
        id
    }

    fn ask_timed(
        &mut self,
        node: usize,
        (name, attempt): (RequestId, u8),
        request: Request,
        awaited: Awaited,
    ) -> u64 {
        let header = plain_header(name, attempt, TIMEOUT_MS);
        self.post_timed(node, awaited, |id| Input::Request {
            connection: EXPIRY,
            id,
            header,
            request,
        })
    }

    pub(super) fn create_expiring(&mut self, keyspace: &'static str, request: Request) {
        let (node, name) = (self.any_node(), self.new_request());
        self.ask_timed(node, (name, 0), request, Awaited::Creation(keyspace));
    }

    /// Records the events of one request without sending it, and returns their indexes.
    pub(crate) fn add_timed(&mut self, keyspace: &str, drafts: &[Draft]) -> Range<usize> {
        let (name, first) = (self.new_request(), self.expiring(keyspace).writes.len());
        for (at, &Draft { key, action, ttl_ms, level, condition }) in (0..).zip(drafts) {
            let value = format!("v{:.<VALUE_SIZE$}", self.next_number());
            self.expiring(keyspace).writes.push(TimedWrite {
                request: name.of_part(at),
                key: key_of(key),
                value: (action == Action::Put).then(|| value.into()),
                ttl_ms: ttl_ms.filter(|_| action == Action::Put),
                level,
                condition,
                attempts: Vec::new(),
            });
        }
        first..first + drafts.len()
    }

    /// Records another attempt of these writes. Returns them as they were before.
    fn attempt_timed(
        &mut self,
        node: usize,
        keyspace: &'static str,
        indexes: Range<usize>,
    ) -> (Vec<TimedWrite>, Awaited) {
        let attempt = Attempt::new(self.nodes[node].id, self.now_us);
        let writes = &mut self.expiring(keyspace).writes[indexes.clone()];
        let before = writes.to_vec();
        for write in writes {
            write.attempts.push(attempt);
        }
        let awaited = Awaited::Writes(keyspace, indexes, before[0].attempts.len());
        (before, awaited)
    }

    /// Sends or repeats a recorded write, or several events of a key as an append.
    pub(crate) fn write_timed(
        &mut self,
        node: usize,
        keyspace: &'static str,
        indexes: Range<usize>,
    ) -> u64 {
        let (writes, awaited) = self.attempt_timed(node, keyspace, indexes);
        let TimedWrite { request: name, ref key, level, condition, ref attempts, .. } = writes[0];
        let (keyspace, key) = (keyspace.into(), key.clone().into());
        let request = if let [write] = &writes[..] {
            let NewEvent { action, attributes, payload } = new_event(write);
            let level = Some(level);
            Request::Write {
                keyspace,
                key,
                action,
                attributes,
                payload,
                level,
                durability: None,
                condition,
            }
        } else {
            let expected = match condition {
                None => Expectation::Any,
                Some(Condition::Absent) => Expectation::Absent,
                Some(Condition::Version(stamp)) => Expectation::Version(stamp),
            };
            let events = writes.iter().map(new_event).collect();
            Request::Append { keyspace, keys: vec![KeyEvents { key, expected, events }].into() }
        };
        let earlier = attempts.iter().filter(|it| it.may_have_happened()).count();
        let earlier = u8::try_from(earlier).expect("attempts are few");
        self.ask_timed(node, (name, earlier), request, awaited)
    }

    /// Sends recorded writes, whose keys are of one partition, as a batch in Kafka's format.
    pub(super) fn produce_timed(
        &mut self,
        node: usize,
        topic: &'static str,
        indexes: Range<usize>,
    ) -> u64 {
        let (writes, awaited) = self.attempt_timed(node, topic, indexes);
        let time_ms = (WALL_MS + self.now_us / 1000).cast_signed();
        let mut writer = Writer::new(0, time_ms);
        for (offset, write) in (0..).zip(&writes) {
            let (ttl, key, value) = (ttl_text(write), Some(&write.key[..]), write.value.as_deref());
            let header = ttl.as_ref().map(|ttl| (TTL_HEADER, Some(ttl.as_bytes())));
            writer.push(NewRecord { offset, time_ms, key, value, headers: header.as_slice() });
        }
        let (bytes, facts) = (writer.finish(), &self.history.keyspaces[topic]);
        let head = Head::of(&bytes).expect("it was just written");
        let batch = Box::new(Batch {
            keyspace: facts.id,
            partition: Some(facts.partitioning.partition_of(&writes[0].key)),
            source: None,
            records: vec![Record::of_batch(writes[0].request.client, &head, bytes)],
            timeout_ms: TIMEOUT_MS.into(),
        });
        self.post_timed(node, awaited, |id| Input::Produce { id, batch })
    }

    /// Sends a get, or a request for the first page of a scan or a range of all keys.
    pub(crate) fn read_timed(
        &mut self,
        node: usize,
        keyspace: &'static str,
        request: Request,
    ) -> u64 {
        let (Request::Get { level, .. }
        | Request::Scan { level, .. }
        | Request::Range { level, .. }) = request
        else {
            panic!("{request:?} is no read");
        };
        let read = TimedRead {
            node: self.nodes[node].id,
            knows_time: self.nodes[node].running.as_ref().is_some_and(|it| it.core.knows_ttl()),
            during_us: self.now_us..self.now_us,
            is_quorum: level == Some(Level::Quorum),
            keys: Vec::new(),
        };
        let (name, awaited) =
            (self.new_request(), Awaited::Read(keyspace, Box::new((request.clone(), read))));
        self.ask_timed(node, (name, 0), request, awaited)
    }

    /// Records what has become of a batch.
    pub(crate) fn take_timed_batch(&mut self, id: u64, result: &Result<Placed, Rejected>) {
        self.trace
            .note(self.now_us, 0, 38, id, || format!("a producer is told {result:?} of {id}"));
        let outcome = match result {
            Ok(placed) => Outcome::Placed { stamp: placed.stamp, offset: None },
            Err(Rejected::Refused(it)) if it.code().kind() == ErrorKind::Unknown => {
                Outcome::Unknown
            }
            Err(_) => Outcome::Refused,
        };
        let Some(Awaited::Writes(topic, indexes, attempt)) = self.expiry.awaited.remove(&id) else {
            panic!("batch {id} is answered twice");
        };
        self.end_attempt((topic, indexes, attempt), outcome);
    }

    fn end_attempt(
        &mut self,
        (keyspace, indexes, attempt): (&str, Range<usize>, usize),
        mut outcome: Outcome,
    ) {
        let to_us = Some(self.now_us);
        for write in &mut self.expiring(keyspace).writes[indexes] {
            write.attempts[attempt] = Attempt { to_us, outcome, ..write.attempts[attempt] };
            if let Outcome::Placed { stamp, .. } = &mut outcome {
                *stamp = sibling(*stamp, 1);
            }
        }
    }

    /// Records the answer to any other request.
    pub(crate) fn take_timed_answer(&mut self, id: u64, response: Response) {
        self.trace
            .note(self.now_us, 0, 37, id, || format!("a client of expiry is told {response:?}"));
        match self.expiry.awaited.remove(&id).expect("a request is answered once") {
            Awaited::Writes(keyspace, indexes, attempt) => {
                self.end_attempt((keyspace, indexes, attempt), outcome(&response));
            }
            _ if matches!(response, Response::Error(_)) => {}
            Awaited::Creation(name) => _ = self.expiry.keyspaces.insert(name, None),
            Awaited::Read(keyspace, asked) => {
                let (request, mut read) = *asked;
                read.during_us.end = self.now_us;
                match (request, reply_of(response)) {
                    (Request::Get { key: Blob(key), .. }, Reply::Value(seen)) => {
                        read.keys.push((key, seen));
                    }
                    (_, Reply::Rows { rows, end }) => {
                        let is_left_out =
                            |key: &Bytes| end.is_none() && rows.iter().all(|it| it.0 != key);
                        read.keys.extend(
                            (0..KEYS).map(key_of).filter(is_left_out).map(|key| (key, None)),
                        );
                        read.keys.extend(rows.into_iter().map(|(key, seen)| (key, Some(seen))));
                    }
                    (request, reply) => panic!("{reply:?} answers {request:?}"),
                }
                self.expiring(keyspace).reads.push(read);
            }
        }
    }
}

fn ttl_text(write: &TimedWrite) -> Option<String> {
    write.ttl_ms.map(|ms| Ttl::Ms(ms).to_string())
}

fn new_event(write: &TimedWrite) -> NewEvent {
    let mut attributes = Vec::new();
    if let Some(ttl) = ttl_text(write) {
        Attributes::put(None, [(TTL_HEADER, Some(ttl.as_bytes()))].into_iter(), &mut attributes);
    }
    NewEvent {
        action: if write.value.is_some() { Action::Put } else { Action::Delete },
        attributes: WireAttributes(attributes.into()),
        payload: write.value.clone().unwrap_or_default().into(),
    }
}
