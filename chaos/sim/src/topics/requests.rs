//! Sends the requests of these clients, and records them and their answers.
//!
//! Each method that sends returns the id of its request. A request to a node that is down is lost.

use std::ops::Bound;

use bytes::Bytes;
use starling_clock::NodeId;
use starling_core::producers::{Batch, Placed, Produced, Record, Rejected, Source};
use starling_core::types::Input;
use starling_storage::batch::{Head, NewRecord, Writer};
use starling_storage::{Action, RequestId};
use starling_wire::codec::{Blob, WireAttributes};
use starling_wire::{
    Condition, ErrorKind, KeyEvents, KeyspaceStep, Level, NewEvent, Request, Response,
};

use super::TOPICS;
use super::tellers::Page;
use crate::clients::reply_of;
use crate::history::{
    Attempt, Deletion, KeyRead, Outcome, Place, Posting, Reply, SentRecord, Statement, TopicWrite,
    Transfer, WriteKind,
};
use crate::requests::plain_header;
use crate::world::{WALL_MS, World};

/// How long nodes may take for a request, in milliseconds.
const TIMEOUT_MS: u32 = 2_500;

/// Where the answer to a request belongs.
#[derive(Debug)]
pub(super) enum Awaited {
    Creation(&'static str),
    /// The topic, and the indexes of each write and its attempt.
    Writes(&'static str, Vec<(usize, usize)>),
    Read {
        topic: &'static str,
        node: NodeId,
        from_us: u64,
        request: Request,
    },
    /// The topic, and the index of the deletion.
    Deletion(&'static str, usize),
    /// The indexes of the transfer and its attempt.
    Transfer(usize, usize),
    Statement {
        from_us: u64,
        request: Request,
    },
    Nothing,
}

/// A get at QUORUM.
pub(crate) fn get(keyspace: &str, key: Bytes) -> Request {
    Request::Get {
        keyspace: keyspace.into(),
        key: key.into(),
        at: None,
        level: Some(Level::Quorum),
    }
}

/// The first page of the keys with a prefix.
pub(crate) fn range(
    keyspace: &str,
    prefix: Bytes,
    descending: bool,
    limit: u32,
    level: Level,
) -> Request {
    let (keyspace, prefix, from, level) =
        (keyspace.into(), prefix.into(), Blob::default(), Some(level));
    Request::Range {
        keyspace,
        prefix,
        from,
        before: None,
        descending,
        limit,
        deletes: false,
        level,
    }
}

impl World {
    /// A request id that no other write of the run has.
    pub(crate) fn new_request(&mut self) -> RequestId {
        RequestId { client: TOPICS.0 + self.next_number(), sequence: 0 }
    }

    fn post_for_topics(
        &mut self,
        node: usize,
        awaited: Awaited,
        input: impl FnOnce(u64) -> Input,
    ) -> u64 {
        let id = TOPICS.0 + self.next_number();
        self.topics.awaited.insert(id, awaited);
        self.post(node, input(id));
        id
    }

    fn send_as(
        &mut self,
        node: usize,
        (name, attempt): (RequestId, u8),
        request: Request,
        awaited: Awaited,
    ) -> u64 {
        let header = plain_header(name, attempt, TIMEOUT_MS);
        self.post_for_topics(node, awaited, |id| Input::Request {
            connection: TOPICS,
            id,
            header,
            request,
        })
    }

    pub(super) fn send_new(&mut self, node: usize, request: Request, awaited: Awaited) -> u64 {
        let name = self.new_request();
        self.send_as(node, (name, 0), request, awaited)
    }

    /// Asks for a keyspace that was planned, unless it is known to exist.
    pub(crate) fn create(&mut self, node: usize, name: &'static str) -> Option<u64> {
        let request = self.topics.keyspaces[name].clone()?;
        Some(self.send_new(node, request, Awaited::Creation(name)))
    }

    /// Records a batch without sending it, and returns its index. `first` names the first record of a
    /// numbered one.
    pub(crate) fn add_batch(
        &mut self,
        (topic, partition): (&str, u32),
        first: Option<RequestId>,
        records: Vec<SentRecord>,
    ) -> usize {
        let kind = if first.is_some() { WriteKind::Numbered } else { WriteKind::Unnumbered };
        let request = first.unwrap_or_else(|| self.new_request());
        let writes = &mut self.topic(topic).writes;
        writes.push(TopicWrite { partition, request, kind, records, attempts: Vec::new() });
        writes.len() - 1
    }

    /// Sends recorded batches of one partition together.
    pub(crate) fn send_batches(
        &mut self,
        node: usize,
        topic: &'static str,
        batches: &[usize],
        source: Option<Source>,
    ) -> u64 {
        let attempt = Attempt::new(self.nodes[node].id, self.now_us);
        let (mut partition, mut records, mut attempts) = (None, Vec::new(), Vec::new());
        for &index in batches {
            let write = &mut self.topic(topic).writes[index];
            attempts.push((index, write.attempts.len()));
            write.attempts.push(attempt);
            records.push(encoded(write, source));
            partition = Some(write.partition);
        }
        let (keyspace, timeout_ms) = (self.history.keyspaces[topic].id, TIMEOUT_MS.into());
        let batch = Box::new(Batch { keyspace, partition, source, records, timeout_ms });
        self.post_for_topics(node, Awaited::Writes(topic, attempts), |id| Input::Produce {
            id,
            batch,
        })
    }

    /// Sends a put, or without a value a delete.
    pub(crate) fn write_key(
        &mut self,
        node: usize,
        topic: &'static str,
        (key, value): (Bytes, Option<Bytes>),
        condition: Option<Condition>,
    ) -> u64 {
        let request = Request::Write {
            keyspace: topic.into(),
            key: key.clone().into(),
            action: if value.is_some() { Action::Put } else { Action::Delete },
            attributes: WireAttributes::default(),
            payload: value.clone().unwrap_or_default().into(),
            level: Some(Level::Quorum),
            durability: None,
            condition,
        };
        let name = self.new_request();
        let write = TopicWrite {
            partition: self.history.keyspaces[topic].partitioning.partition_of(&key),
            request: name,
            kind: WriteKind::Native(condition),
            records: vec![SentRecord { key: Some(key), value }],
            attempts: vec![Attempt::new(self.nodes[node].id, self.now_us)],
        };
        let writes = &mut self.topic(topic).writes;
        let awaited = Awaited::Writes(topic, vec![(writes.len(), 0)]);
        writes.push(write);
        self.send_as(node, (name, 0), request, awaited)
    }

    /// Sends a get, or a request for the first page of a scan or a range.
    pub(crate) fn read_keys(&mut self, node: usize, topic: &'static str, request: Request) -> u64 {
        let (id, from_us) = (self.nodes[node].id, self.now_us);
        self.send_new(node, request.clone(), Awaited::Read { topic, node: id, from_us, request })
    }

    fn send_step(&mut self, node: usize, topic: &str, step: KeyspaceStep, awaited: Awaited) -> u64 {
        let id = self.history.keyspaces[topic].id.0;
        self.send_new(node, Request::KeyspaceStep { name: topic.into(), id, step }, awaited)
    }

    pub(super) fn delete_records(
        &mut self,
        node: usize,
        (topic, partition): (&'static str, u32),
        before: u64,
    ) -> u64 {
        let deletion = Deletion { partition, before, from_us: self.now_us, acked_us: None };
        let deletions = &mut self.topic(topic).deletions;
        let awaited = Awaited::Deletion(topic, deletions.len());
        deletions.push(deletion);
        self.send_step(node, topic, KeyspaceStep::DeleteRecords { partition, before }, awaited)
    }

    pub(super) fn grow(&mut self, node: usize, topic: &str, partitions: u32) -> u64 {
        self.send_step(node, topic, KeyspaceStep::Grow(partitions), Awaited::Nothing)
    }

    /// Records a transfer without sending it, and returns its index.
    pub(crate) fn add_transfer(&mut self, postings: Vec<Posting>) -> usize {
        let request = self.new_request();
        let transfers = &mut self.ledger().transfers;
        transfers.push(Transfer { request, postings, attempts: Vec::new() });
        transfers.len() - 1
    }

    /// Sends a recorded transfer, or repeats it.
    pub(crate) fn send_transfer(&mut self, node: usize, index: usize) -> u64 {
        let attempt = Attempt::new(self.nodes[node].id, self.now_us);
        let ledger = self.ledger();
        let Transfer { request: name, postings, attempts } = &mut ledger.transfers[index];
        let earlier = attempts.iter().filter(|it| it.may_have_happened()).count();
        let name = (*name, u8::try_from(earlier).expect("attempts are few"));
        let awaited = Awaited::Transfer(index, attempts.len());
        attempts.push(attempt);
        let keys = postings.iter().map(key_events).collect();
        let request = Request::Append { keyspace: ledger.keyspace.as_str().into(), keys };
        self.send_as(node, name, request, awaited)
    }

    /// Sends a scan or a range of accounts.
    pub(crate) fn read_accounts(&mut self, node: usize, request: Request) -> u64 {
        self.send_new(node, request.clone(), Awaited::Statement { from_us: self.now_us, request })
    }

    /// Records what has become of batches.
    pub(crate) fn take_produced(&mut self, id: u64, result: &Produced) {
        let Some(Awaited::Writes(topic, attempts)) = self.topics.awaited.remove(&id) else {
            panic!("batch {id} is answered twice");
        };
        self.trace
            .note(self.now_us, 0, 35, id, || format!("a producer is told {result:?} of {id}"));
        let to_us = Some(self.now_us);
        for (at, (index, attempt)) in attempts.into_iter().enumerate() {
            let outcome = match result.of(at) {
                Ok(Placed { stamp, offset }) => Outcome::Placed { stamp, offset },
                Err(Rejected::OutOfOrder) => Outcome::OutOfOrder,
                Err(Rejected::Refused(it)) if it.code().kind() == ErrorKind::Unknown => {
                    Outcome::Unknown
                }
                Err(_) => Outcome::Refused,
            };
            let write = &mut self.topic(topic).writes[index];
            write.attempts[attempt] = Attempt { to_us, outcome, ..write.attempts[attempt] };
        }
    }

    /// Records the answer to any other request.
    pub(crate) fn take_answer_about_topics(&mut self, id: u64, response: Response) {
        let now_us = self.now_us;
        self.trace.note(now_us, 0, 34, id, || format!("a client of topics is told {response:?}"));
        let end = |attempt: &mut Attempt| {
            (attempt.to_us, attempt.outcome) = (Some(now_us), outcome(&response));
        };
        match self.topics.awaited.remove(&id).expect("a request is answered once") {
            Awaited::Writes(topic, attempts) => {
                end(&mut self.topic(topic).writes[attempts[0].0].attempts[0]);
            }
            Awaited::Transfer(index, attempt) => {
                end(&mut self.ledger().transfers[index].attempts[attempt]);
            }
            _ if matches!(response, Response::Error(_)) => {}
            Awaited::Creation(name) => _ = self.topics.keyspaces.insert(name, None),
            Awaited::Deletion(topic, index) => {
                self.topic(topic).deletions[index].acked_us = Some(now_us);
            }
            Awaited::Read { topic, node, from_us, request } => {
                let (keys, rows) = match (request, reply_of(response)) {
                    (Request::Get { key: Blob(key), .. }, Reply::Value(seen)) => {
                        let bound = Bound::Included(key.clone());
                        ((bound.clone(), bound), seen.map(|seen| (key, seen)).into_iter().collect())
                    }
                    (request, Reply::Rows { rows, end }) => (covered(&request, end), rows),
                    (request, reply) => panic!("{reply:?} answers {request:?}"),
                };
                self.topic(topic).reads.push(KeyRead {
                    node,
                    during_us: from_us..now_us,
                    keys,
                    rows,
                });
            }
            Awaited::Statement { from_us, request } => {
                let Reply::Rows { rows, end } = reply_of(response) else {
                    panic!("of {request:?}")
                };
                let is_quorum = matches!(request, Request::Scan { level, .. } | Request::Range { level, .. } if level == Some(Level::Quorum));
                let (asked, during_us) = (format!("{request:?}"), from_us..now_us);
                self.ledger().statements.push(Statement {
                    asked,
                    during_us,
                    is_quorum,
                    rows: rows.clone(),
                });
                self.topics.pages.push(Page { request, rows, end });
            }
            Awaited::Nothing => {}
        }
    }
}

/// A batch in Kafka's format, as the listener hands it to the core.
fn encoded(write: &TopicWrite, source: Option<Source>) -> Record {
    let time_ms = (WALL_MS + write.from_us() / 1000).cast_signed();
    let mut writer = Writer::new(0, time_ms);
    if let Some(Source { id, epoch }) = source {
        let sequence = i32::try_from(write.request.sequence).expect("numbers wrap before that");
        writer = writer.numbered(id.cast_signed(), epoch, sequence);
    }
    for (offset, SentRecord { key, value }) in (0..).zip(&write.records) {
        writer.push(NewRecord {
            offset,
            time_ms,
            key: key.as_deref(),
            value: value.as_deref(),
            headers: &[],
        });
    }
    let batch = writer.finish();
    Record::of_batch(write.request.client, &Head::of(&batch).expect("it was just written"), batch)
}

fn key_events(Posting { key, expected, balance }: &Posting) -> KeyEvents {
    let event = NewEvent {
        action: if balance.is_some() { Action::Put } else { Action::Delete },
        attributes: WireAttributes::default(),
        payload: balance.clone().unwrap_or_default().into(),
    };
    KeyEvents { key: key.clone().into(), expected: *expected, events: vec![event].into() }
}

/// What the answer to a write says.
pub(crate) fn outcome(response: &Response) -> Outcome {
    match response {
        Response::Written { stamp, .. } => Outcome::Placed { stamp: stamp.0, offset: None },
        Response::Appended { stamp, offset, .. } => {
            Outcome::Placed { stamp: stamp.0, offset: *offset }
        }
        Response::Conflict { newest } => Outcome::Conflict(newest.map(|stamp| stamp.0)),
        Response::Error(error) if error.kind() == ErrorKind::Unknown => Outcome::Unknown,
        Response::Error(_) => Outcome::Refused,
        other => panic!("nobody asked for {other:?}"),
    }
}

/// The keys that a first page covers, if it ends at `end`. Keys are ASCII.
fn covered(request: &Request, end: Option<Place>) -> (Bound<Bytes>, Bound<Bytes>) {
    let (Request::Scan { prefix, .. } | Request::Range { prefix, .. }) = request else {
        panic!("a page answers {request:?}");
    };
    let first = Bound::Included(prefix.0.clone());
    let last = Bound::Excluded([prefix, &[u8::MAX][..]].concat().into());
    match end.map(|end| end.key) {
        None => (first, last),
        Some(None) => (first, Bound::Excluded(prefix.0.clone())),
        Some(Some(key)) if matches!(request, Request::Range { descending: true, .. }) => {
            (Bound::Included(key), last)
        }
        Some(Some(key)) => (first, Bound::Included(key)),
    }
}
