//! [`Recorder`]: collects the [`History`] of a run. [`Session`]: the public client, with all its
//! requests and answers recorded.
//!
//! Invariants:
//!
//! - An operation is recorded before it is sent, and its answer after it arrived, so that its
//!   recorded duration is never too short.
//! - The client library retries requests by itself. All these attempts are one operation: each of
//!   their stamps was given between its start and its end. A retry by the session is an operation
//!   of its own, with the request id of the first one.
//! - Sessions choose the request ids, so that unanswered requests can be identified too.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use starling_client::{
    Append, Appended, Bytes, Client, ClientError, Condition, Cursor, ErrorCode, ErrorKind, Version,
};
use starling_clock::{NodeId, Stamp};
use starling_sim::history::{
    Command, History, Incident, IncidentKind, Operation, Place, Reply, Seen,
};
use starling_sim::report::FaultSpan;
use starling_storage::{Action, RequestId};
use starling_wire::Expectation;

use super::rings;
use super::time::{Clock, micros};

/// Requests that outlast their timeout by more than this are late.
pub(super) const LATE: Duration = Duration::from_secs(1);
/// Interval of the checks for stalls of this program.
const HEARTBEAT: Duration = Duration::from_millis(20);

/// Everything recorded in a run.
#[derive(Debug)]
pub(super) struct Recorder {
    pub(super) clock: Clock,
    pub(super) history: RefCell<History>,
    pub(super) faults: RefCell<Vec<FaultSpan>>,
    /// Late operations and their timeouts.
    pub(super) late: RefCell<Vec<(usize, Duration)>>,
    /// Start and end of each stall of this program, in microseconds.
    stalls: RefCell<Vec<(u64, u64)>>,
    /// When a client was first known to have each epoch of the ring, in microseconds.
    epochs_us: RefCell<BTreeMap<u64, u64>>,
    narrate: fn(&str),
}

impl Recorder {
    /// `narrate` gets progress messages.
    pub(super) fn new(clock: Clock, narrate: fn(&str)) -> Self {
        let history = History { wall_ms: clock.wall_ms, ..History::default() };
        let (faults, late) = (RefCell::default(), RefCell::default());
        let (stalls, epochs_us) = (RefCell::default(), RefCell::default());
        Self { clock, history: RefCell::new(history), faults, late, stalls, epochs_us, narrate }
    }

    /// Notes that a client knows this epoch of the ring.
    pub(super) fn note_epoch(&self, epoch: u64) {
        self.epochs_us.borrow_mut().entry(epoch).or_insert_with(|| self.clock.now_us());
    }

    /// Measures stalls of this program until aborted, since no node is to blame for them.
    pub(super) async fn measure_stalls(self: Rc<Self>) {
        loop {
            let due_us = self.clock.now_us() + micros(HEARTBEAT);
            self.clock.until(due_us).await;
            let now_us = self.clock.now_us();
            if due_us + micros(HEARTBEAT) < now_us {
                self.stalls.borrow_mut().push((due_us, now_us));
            }
        }
    }

    /// How long this program was stalled between two moments, in microseconds.
    pub(super) fn stalled_us(&self, from_us: u64, to_us: u64) -> u64 {
        let stalls = self.stalls.borrow();
        let within =
            stalls.iter().map(|stall| stall.1.min(to_us).saturating_sub(stall.0.max(from_us)));
        within.sum()
    }

    /// Reports progress to the user.
    pub(super) fn say(&self, what: &str) {
        let now_us = self.clock.now_us();
        (self.narrate)(&format!("{:4}.{} s  {what}", now_us / 1_000_000, now_us / 100_000 % 10));
    }

    pub(super) fn incident(&self, node: NodeId, what: IncidentKind) {
        self.incident_at(self.clock.now_us(), node, what);
    }

    /// Records an incident. `at_us` may be in the future: incidents are sorted at the end.
    pub(super) fn incident_at(&self, at_us: u64, node: NodeId, what: IncidentKind) {
        self.history.borrow_mut().incidents.push(Incident { at_us, node, what });
    }

    /// Returns the history for the checkers.
    pub(super) fn take(&self) -> History {
        let mut history = self.history.take();
        history.incidents.sort_by_key(|incident| incident.at_us);
        rings::infer_switches(&mut history.rings);
        rings::backdate(&mut history.rings, &self.epochs_us.borrow());
        rings::place_operations(&mut history, &self.epochs_us.borrow());
        history.ended_us = self.clock.now_us();
        history
    }
}

/// One client of the cluster, with one request at a time.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) client: Client,
    recorder: Rc<Recorder>,
    id: u64,
    sequence: u64,
}

impl Session {
    /// `id` must be unique among all sessions that this cluster ever has.
    pub(super) fn new(client: Client, recorder: Rc<Recorder>, id: u64) -> Self {
        Self { client, recorder, id, sequence: 0 }
    }

    /// Sends a new request; returns the operation's index. With `coordinator`, only this node is
    /// asked, whichever the library would choose.
    pub(super) async fn ask(
        &mut self,
        keyspace: &str,
        command: Command,
        coordinator: Option<NodeId>,
        timeout: Duration,
    ) -> usize {
        self.sequence += 1;
        let request = RequestId { client: self.id, sequence: self.sequence };
        self.send(request, 0, keyspace, command, coordinator, timeout).await
    }

    /// Retries a write of unknown outcome, through any node.
    pub(super) async fn repeat(&mut self, index: usize, timeout: Duration) -> usize {
        let earlier = self.recorder.history.borrow().operations[index].clone();
        let Operation { request, attempt, keyspace, command, .. } = earlier;
        self.send(request, attempt + 1, &keyspace, command, None, timeout).await
    }

    async fn send(
        &self,
        request: RequestId,
        attempt: u8,
        keyspace: &str,
        command: Command,
        coordinator: Option<NodeId>,
        timeout: Duration,
    ) -> usize {
        let index = {
            let mut history = self.recorder.history.borrow_mut();
            history.operations.push(Operation {
                client: self.id,
                request,
                attempt,
                coordinator: coordinator.unwrap_or_default(),
                observed: self.client.observed().packed(),
                until: 0,
                keyspace: keyspace.to_owned(),
                command: command.clone(),
                from_us: self.recorder.clock.now_us(),
                to_us: None,
                reply: Reply::None,
            });
            history.operations.len() - 1
        };
        let asking = Asking { client: &self.client, keyspace, coordinator, timeout };
        let reply = match asking.run(request, attempt, &command).await {
            Ok(reply) => reply,
            Err(ClientError::NotKept { .. }) => Reply::NotKept,
            Err(ClientError::Conflict { newest }) => Reply::Conflict(newest),
            Err(error) => error_reply(&error, coordinator),
        };
        let mut history = self.recorder.history.borrow_mut();
        let operation = &mut history.operations[index];
        let now_us = self.recorder.clock.now_us();
        self.recorder.note_epoch(self.client.last_topology().epoch);
        if operation.from_us + micros(timeout + LATE) < now_us {
            self.recorder.late.borrow_mut().push((index, timeout));
        }
        if let (None, Reply::Written { stamp, .. } | Reply::Appended { stamp, .. }) =
            (coordinator, &reply)
        {
            operation.coordinator = stamp.node;
        }
        operation.to_us = Some(now_us);
        operation.reply = reply;
        index
    }
}

/// Options of a request.
struct Asking<'a> {
    client: &'a Client,
    keyspace: &'a str,
    coordinator: Option<NodeId>,
    timeout: Duration,
}

/// Applies the given options to any of the library's builders.
macro_rules! with_options {
    ($asking:expr, $builder:expr, $level:expr) => {{
        let mut builder = $builder.timeout($asking.timeout);
        if let Some(level) = $level {
            builder = builder.level(*level);
        }
        if let Some(node) = $asking.coordinator {
            builder = builder.coordinator(node);
        }
        builder
    }};
}

impl Asking<'_> {
    async fn run(
        &self,
        request: RequestId,
        attempt: u8,
        command: &Command,
    ) -> Result<Reply, ClientError> {
        let keyspace = self.client.keyspace(self.keyspace);
        match command {
            Command::Write { key, action, payload, level, durability, condition } => {
                let write = match action {
                    Action::Put => keyspace.put(key.clone(), payload.clone()),
                    Action::Delete => keyspace.delete(key.clone()),
                };
                let mut write = with_options!(self, write, level);
                if let Some(durability) = durability {
                    write = write.durability(*durability);
                }
                match condition {
                    Some(Condition::Absent) => write = write.if_absent(),
                    Some(Condition::Version(stamp)) => write = write.if_version(stamp.0),
                    None => {}
                }
                let write =
                    if attempt == 0 { write.named(request) } else { write.repeating(request) };
                let written = write.send().await?;
                let starling_client::Written { stamp, superseded, acks, late, .. } = written;
                Ok(Reply::Written { stamp, superseded, acks, late })
            }
            Command::Append { key, expected, events } => {
                self.append(keyspace.append(key.clone()), (request, attempt), *expected, events)
                    .await
            }
            Command::Get { key, at, level, .. } => {
                let mut get = with_options!(self, keyspace.get(key.clone()), level).with_deletes();
                if let Some(at) = at {
                    get = get.at(*at);
                }
                Ok(Reply::Value(get.send().await?.map(seen)))
            }
            Command::Versions { key, from, level, .. } => {
                let history = with_options!(self, keyspace.history(key.clone()), level);
                let versions = history.from(*from).collect().await?;
                Ok(Reply::Versions {
                    versions: versions.into_iter().map(seen).collect(),
                    more: false,
                })
            }
            Command::Scan { prefix, after, limit, level } => {
                let mut scan = with_options!(self, keyspace.scan(prefix.clone()), level);
                if let Some(Place { partition, key }) = after.clone() {
                    scan = scan.resume(Cursor { partition, after: key.map(Into::into) });
                }
                let mut pages = scan.page_size(*limit).pages();
                let rows = pages.next().await?.unwrap_or_default();
                let rows = rows.into_iter().map(|row| (row.key, seen(row.version))).collect();
                let end = pages.cursor().cloned();
                let end = end.map(|Cursor { partition, after }| Place {
                    partition,
                    key: after.map(|key| key.0),
                });
                Ok(Reply::Rows { rows, end })
            }
            Command::Create { settings } => {
                let nodes = self.client.create_keyspace(settings.clone()).await?;
                Ok(Reply::Created { nodes })
            }
            Command::Commit { .. } | Command::Offset { .. } => {
                unreachable!("only simulated clients do")
            }
            Command::Drop => {
                Ok(Reply::Dropped { nodes: self.client.drop_keyspace(self.keyspace).await? })
            }
        }
    }

    async fn append(
        &self,
        append: Append,
        (request, attempt): (RequestId, u8),
        expected: Expectation,
        events: &[(Action, Bytes)],
    ) -> Result<Reply, ClientError> {
        let mut append = match expected {
            Expectation::Any => append,
            Expectation::Absent => append.expect(None),
            Expectation::Version(stamp) => append.expect(stamp.0),
            Expectation::Revision(revision) => append.expect_revision(revision),
        };
        for (action, payload) in events {
            append = if *action == Action::Put {
                append.event(payload.clone())
            } else {
                append.delete()
            };
        }
        if let Some(node) = self.coordinator {
            append = append.coordinator(node);
        }
        let append = if attempt == 0 { append.named(request) } else { append.repeating(request) };
        let Appended { stamps, offsets, revision, .. } = append.timeout(self.timeout).await?;
        let revision = revision.map(|last| last + 1 - stamps.len() as u64);
        Ok(Reply::Appended { stamp: stamps[0], offset: offsets.map(|it| it.start), revision })
    }
}

pub(super) fn seen(version: Version) -> Seen {
    let Version { stamp, request, action, payload, .. } = version;
    Seen { stamp, request, action, payload }
}

/// Converts an error of the library to a reply, with the error code of the node that answered last.
fn error_reply(error: &ClientError, coordinator: Option<NodeId>) -> Reply {
    let kind = error.kind();
    let usual =
        if kind == ErrorKind::Unknown { ErrorCode::Timeout } else { ErrorCode::Unavailable };
    let code = error.wire().map_or(usual, |wire| wire.code);
    // If the library tried several nodes, a clock error of the last one does not describe the whole
    // request.
    let is_whose = coordinator.is_some() || code != ErrorCode::ClockSkew;
    Reply::Error { code: if is_whose { code } else { usual }, kind }
}

/// The greatest stamp in a reply.
pub(super) fn newest(reply: &Reply) -> Option<Stamp> {
    match reply {
        Reply::Written { stamp, .. } => Some(*stamp),
        Reply::Value(Some(seen)) => Some(seen.stamp),
        _ => None,
    }
}
