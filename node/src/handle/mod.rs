//! [`Handle`]: the one way from a listener into the node. It works from any thread.
//!
//! ```text
//! listener --> Handle --> Inbox --> driver --> core
//!     ^          ^ rights             |
//!     +---- answers, items, Snapshot -+
//! ```
//!
//! Invariants:
//!
//! - Every call that reads or changes data names its [`Principal`], whose rights are checked here.
//!   A refused request never reaches the core.
//! - A request that belongs in the audit trail is logged here, whether it is refused or not.
//! - A request is answered exactly once, unless the node stops first.
//! - The requests that one thread submits reach the core in order.
//! - A client that has changed a keyspace, or received an item from its log, finds that state of
//!   the keyspace in the [`Snapshot`].
//!
//! Submitting never blocks. Backpressure is the listener's job: it limits what its clients have in
//! flight, and reads more from them only while there is [room](Handle::room).

mod audited;
mod connections;
mod inbox;
pub(crate) mod metrics;
mod missing_topics;
mod outside_commits;
mod prior;
mod publisher;
mod session;
mod short_gets;
pub(crate) mod slow;
mod subscription;
#[cfg(test)]
mod tests;
mod time;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_core::executor::{Predecessor, Successor};
use starling_core::types::{ConnectionId, Instant};
use starling_event::{KeyspaceId, LogId};
use starling_wire::{
    ErrorCode, GroupOffset, GroupRequest, GroupResponse, Header, NodeProcess, QueueRequest,
    QueueResponse, Request, RequestId, Response, RingRequest, RingResponse, WireError,
};
use tokio::sync::{mpsc, oneshot, watch};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) use connections::{Admitted, Protocol};
pub(crate) use inbox::{Command, Inbox, Query, Reply, Submission};
pub(crate) use publisher::Publisher;
pub(crate) use session::Session;
pub(crate) use starling_core::{Member, Snapshot};
pub(crate) use subscription::{Item, Subscription, Wanted};
pub(crate) use time::PublishedTime;

use crate::access::{Access, Need, Principal, Right};
use crate::audit::Origin;
use crate::envelopes::rights_from;
use crate::io::process;
use crate::io::time::Clock;
use crate::memory::{MemoryGauge, MemoryPlan};
use connections::Connections;
use metrics::{Asked, Metrics};
use missing_topics::MissingTopics;

/// The connection of requests that belong to no [`Session`]. It is never closed.
const SHARED_CONNECTION: ConnectionId = ConnectionId(1);
/// The largest request about an index. It bounds the memory of the queries that are waiting.
const INDEX_REQUEST_BYTES_MAX: usize = 128 << 10;

/// The settings of the node that listeners observe or report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Longest payload that the core accepts.
    pub(crate) payload_size_max: usize,
    /// How long the node keeps its change log, in milliseconds.
    pub(crate) changes_age_ms_max: u64,
    /// The maximum number of client connections, indexed by [`Protocol`].
    pub(crate) connections_max: [usize; 2],
    pub(crate) memory: MemoryPlan,
}

/// The components from which a [`Handle`] is built.
#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) inbox: Arc<Inbox>,
    /// Where requests about indexes go.
    pub(crate) indexes: mpsc::Sender<Submission>,
    pub(crate) snapshots: watch::Receiver<Arc<Snapshot>>,
    pub(crate) time: PublishedTime,
    pub(crate) access: Access,
    pub(crate) limits: Limits,
    /// See [`NodeProcess::http_url`].
    pub(crate) http_url: Option<String>,
    /// The same clock that the core uses.
    pub(crate) clock: Clock,
    /// A random number that differs for every run of every node.
    pub(crate) seed: u64,
}

/// A listener's access to the node. Clones share the node.
#[derive(Clone, Debug)]
pub(crate) struct Handle(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    parts: Parts,
    connections: Connections,
    memory: Arc<MemoryGauge>,
    missing_topics: MissingTopics,
    next_id: AtomicU64,
}

/// The header of a request without an id.
pub(crate) fn header(timeout_ms: u32) -> Header {
    let request = RequestId { client: 0, sequence: 0 };
    Header { request, attempt: 0, timeout_ms, epoch: 0, observed: 0, until: 0 }
}

/// Whether the answer lists all groups, queues or keyspaces, and so must be filtered by the client's
/// rights.
fn is_list(request: &Request) -> bool {
    matches!(
        request,
        Request::Group { request: GroupRequest::List, .. }
            | Request::Queue { request: QueueRequest::List, .. }
            | Request::Load
            | Request::Usage
            | Request::Ring(RingRequest::Placement)
    )
}

/// Requests and subscriptions.
impl Handle {
    pub(crate) fn new(parts: Parts) -> Self {
        let connections = Connections::new(parts.limits.connections_max);
        let memory = Arc::new(MemoryGauge::new(&parts.limits.memory));
        let missing_topics = MissingTopics::default();
        let next_id = (SHARED_CONNECTION.0 + 1).into();
        Self(Arc::new(Shared { parts, connections, memory, missing_topics, next_id }))
    }

    /// Submits a request at once. The receiver fails if the node stops first.
    pub(crate) fn request(
        &self,
        who: &Principal,
        header: Header,
        request: Request,
    ) -> oneshot::Receiver<Response> {
        let (submission, answer) = Submission::awaited(header, request);
        self.submit(who, submission);
        answer
    }

    /// Like [`Self::request`], but with a callback, for a caller that must handle the answer even
    /// if it no longer waits.
    pub(crate) fn submit(&self, who: &Principal, submission: Submission) {
        if let Some(submission) = audited::submission(self, who, Origin::current(), submission)
            && let Some(command) = self.admit(who, SHARED_CONNECTION, submission)
        {
            self.inbox().push([command]);
        }
    }

    /// Starts a subscription. If the client lacks the rights, the subscription's only item is the
    /// error.
    pub(crate) fn subscribe(&self, who: &Principal, wanted: Wanted) -> Subscription {
        Subscription::start(self.clone(), who.clone(), wanted)
    }

    /// Opens a session for the requests of one connection.
    pub(crate) fn session(&self, who: Principal) -> Session {
        Session::new(self.clone(), who)
    }

    /// Checks the client's rights, and returns the command for the driver: either to carry out the
    /// request, or to count a refusal, which is answered here. Returns `None` for requests that the
    /// core does not serve: those about users, the process and indexes.
    fn admit(
        &self,
        who: &Principal,
        connection: ConnectionId,
        submission: Submission,
    ) -> Option<Command> {
        match self.authorize(who, &submission.request) {
            Ok(()) if submission.request == Request::Users => {
                (submission.reply)(Response::Users(self.access().users_status(self.mono())));
                None
            }
            Ok(()) if submission.request == Request::Process => {
                let mut told = NodeProcess::default();
                told.http_url = self.http_url().map(Into::into);
                told.memory_bytes = process::resident_bytes();
                told.memory_bytes_max = self.limits().memory.total_bytes;
                (submission.reply)(Response::Process(told));
                None
            }
            Ok(()) if matches!(submission.request, Request::Index { .. }) => {
                self.pass_to_indexes(submission)
            }
            Ok(()) if is_list(&submission.request) => {
                let reply = self.only_readable(who.clone(), submission.reply);
                Some(Command::Request {
                    connection,
                    submission: Submission { reply, ..submission },
                })
            }
            Ok(()) => Some(Command::Request {
                connection,
                submission: self.hiding_found(who, submission),
            }),
            Err(error) => Some(Command::refuse(submission.reply, error)),
        }
    }

    /// Keeps a refused transaction from showing a value that the client may not read.
    fn hiding_found(&self, who: &Principal, submission: Submission) -> Submission {
        let (Request::Transaction { steps } | Request::LabeledTransaction { steps, .. }) =
            &submission.request
        else {
            return submission;
        };
        let may_read = |keyspace: &str| self.check(who, Need::In(Right::Read, keyspace)).is_ok();
        let hidden: Vec<usize> =
            (0..steps.len()).filter(|step| !may_read(&steps[*step].keyspace)).collect();
        if hidden.is_empty() {
            return submission;
        }
        let reply = submission.reply;
        let reply = Box::new(move |response: Response| match response {
            Response::TransactionRefusedFor { step, .. } if hidden.contains(&usize::from(step)) => {
                reply(response.without_found_value());
            }
            other => reply(other),
        });
        Submission { reply, ..submission }
    }

    /// Wraps `reply` so that it removes from a list the groups, queues and keyspaces that the
    /// client may not read.
    fn only_readable(&self, who: Principal, reply: Reply) -> Reply {
        let handle = self.clone();
        Box::new(move |mut response| {
            let may_read = |name: &str| handle.check(&who, Need::In(Right::Read, name)).is_ok();
            match &mut response {
                Response::Group(GroupResponse::Groups(groups)) => {
                    groups
                        .0
                        .retain(|it| handle.check(&who, Need::InGroup(Right::Read, it)).is_ok());
                }
                Response::Queue(QueueResponse::Queues(queues)) => {
                    queues.0.retain(|(keyspace, queue)| {
                        let need = Need::InQueue { right: Right::Read, keyspace, queue };
                        handle.check(&who, need).is_ok()
                    });
                }
                Response::Load(load) => load.keyspaces.0.retain(|it| may_read(&it.name)),
                Response::Usage(usage) => {
                    let missing = handle.0.missing_topics.recent(handle.mono()).into_iter();
                    let snapshot = handle.snapshot();
                    let missing =
                        missing.filter(|it| snapshot.keyspaces.get(it).is_none() && may_read(it));
                    usage.missing_topics = missing.map(starling_wire::Text).collect();
                    usage.keyspaces.0.retain(|it| may_read(&it.name));
                }
                Response::Ring(ring) => {
                    if let RingResponse::Placement(keyspaces) = &mut **ring {
                        keyspaces.0.retain(|(name, _)| may_read(name));
                    }
                }
                _ => {}
            }
            reply(response);
        })
    }

    /// Checks that a client may make this request.
    ///
    /// # Errors
    /// The refusal to send to the client.
    pub(crate) fn authorize(&self, who: &Principal, request: &Request) -> Result<(), WireError> {
        self.check_member(who, Need::of(request))?;
        if let Request::Group { request: GroupRequest::Commit { offsets, .. }, .. } = request {
            // Which keyspace a topic shows depends on the keyspaces, which `Access` does not know.
            let snapshot = self.snapshot();
            let exists = |name: &str| snapshot.keyspaces.get(name).is_some();
            for offset in offsets.iter() {
                let keyspace = rights_from(&offset.keyspace, exists);
                self.access().check_need(who, Need::In(Right::Read, keyspace))?;
            }
        }
        self.access().check(who, request)
    }

    /// Checks that a client has a right. This is used to refuse a request before its body is read,
    /// and to list only what the client may use.
    ///
    /// # Errors
    /// The refusal to send to the client.
    pub(crate) fn check(&self, who: &Principal, need: Need<'_>) -> Result<(), WireError> {
        self.check_member(who, need)?;
        self.access().check_need(who, need)
    }

    /// If access control is on, a node's certificate grants rights only while that node is a
    /// member.
    fn check_member(&self, who: &Principal, need: Need<'_>) -> Result<(), WireError> {
        let &Principal::Peer(node) = who else { return Ok(()) };
        let is_free = self.access().is_open() || need == Need::Nothing;
        if is_free || self.snapshot().member(node).is_some() {
            return Ok(());
        }
        // The error is retryable, because the node may have joined only just now.
        let text =
            format!("node {node} is not a member as far as this node knows: it may only join");
        Err(WireError::new(ErrorCode::NotReady, text))
    }

    /// The users, to identify clients.
    pub(crate) fn access(&self) -> &Access {
        &self.0.parts.access
    }

    /// Counts a client's connection; `None` if the limit is reached.
    pub(crate) fn admit_connection(&self, protocol: Protocol) -> Option<Admitted> {
        let open = self.0.connections.counts()[protocol as usize];
        self.0.connections.admit(protocol).filter(|_| self.memory().admits_connection(open))
    }

    pub(crate) fn memory(&self) -> &Arc<MemoryGauge> {
        &self.0.memory
    }

    /// Whether any client is connected, other than over HTTP.
    pub(crate) fn has_clients(&self) -> bool {
        self.0.connections.counts() != [0; 2]
    }

    /// Whether the node is keeping up with the submitted requests.
    pub(crate) fn has_room(&self) -> bool {
        self.inbox().has_room()
    }

    /// Waits until the node has caught up with the submitted requests.
    pub(crate) async fn room(&self) {
        self.inbox().until(Inbox::has_room).await;
    }

    /// Waits until the node has room for large writes, too.
    pub(crate) async fn room_for_writes(&self) {
        self.inbox().until(Inbox::has_room_for_writes).await;
    }

    fn pass_to_indexes(
        &self,
        Submission { header, request, reply }: Submission,
    ) -> Option<Command> {
        if matches!(&request, Request::Index { keyspace, request } if INDEX_REQUEST_BYTES_MAX < keyspace.len() + request.size())
        {
            let error = WireError::new(ErrorCode::OutOfBounds, "a query has at most 128 KiB");
            return Some(Command::refuse(reply, error));
        }
        let handle = self.clone();
        let asked = Asked::of(&request, &self.snapshot().keyspaces);
        let keyspace = slow::keyspace_of(&request, &self.snapshot().keyspaces);
        let since = self.mono();
        let reply = Box::new(move |response| {
            let outcome = metrics::outcome(&response);
            let took_us = handle.mono().0 - since.0;
            if let Some(id) = keyspace {
                let name = || slow::name_of(&handle.snapshot().keyspaces, id);
                slow::note(asked, name, &response, took_us);
            }
            handle.inbox().push([Command::Answered { asked, outcome, took_us }]);
            reply(response);
        });
        if let Err(full) = self.0.parts.indexes.try_send(Submission { header, request, reply }) {
            let error = WireError::new(ErrorCode::Overloaded, "the node has too many queries");
            (full.into_inner().reply)(Response::Error(error));
        }
        None
    }

    fn inbox(&self) -> &Inbox {
        &self.0.parts.inbox
    }

    /// An id that was not used before in this run of the node.
    fn next_id(&self) -> u64 {
        self.0.next_id.fetch_add(1, Ordering::Relaxed)
    }
}

/// The state of the node. Methods that ask the driver return `None` if the node has stopped.
impl Handle {
    /// The members and keyspaces as they are now.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.0.parts.snapshots.borrow())
    }

    /// Waits for a snapshot that satisfies `condition`.
    pub(crate) async fn until(&self, condition: impl Fn(&Snapshot) -> bool) -> Option<()> {
        let mut snapshots = self.0.parts.snapshots.clone();
        snapshots.wait_for(|snapshot| condition(snapshot)).await.ok().map(drop)
    }

    /// Waits until this node has been cut off from the cluster for a moment. A shorter silence of its
    /// peers is no reason to send a client away.
    pub(crate) async fn until_cut_off(&self) {
        const MOMENT: Duration = Duration::from_millis(200);
        while self.until(|it| it.is_cut_off).await.is_some() {
            if tokio::time::timeout(MOMENT, self.until(|it| !it.is_cut_off)).await.is_err() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    pub(crate) async fn metrics(&self) -> Option<Metrics> {
        let metrics = self.query(Query::Metrics).await?;
        let users = self.access().users_status(self.mono());
        Some(Metrics { client_connections: self.0.connections.counts(), users, ..metrics })
    }

    /// The committed offsets of the consumer groups that this node coordinates.
    pub(crate) async fn group_offsets(&self) -> Option<Vec<(String, GroupOffset)>> {
        self.query(|answer| Query::GroupOffsets { answer }).await
    }

    /// The node that coordinates each of these consumer groups, if one can.
    pub(crate) async fn coordinators(&self, groups: Vec<String>) -> Option<Vec<Option<NodeId>>> {
        self.query(|answer| Query::Coordinators { groups, answer }).await
    }

    /// The range of offsets of each log on this node. The caller checks the client's rights.
    pub(crate) async fn log_offsets(&self, logs: Vec<LogId>) -> Option<Vec<Range<u64>>> {
        self.query(|answer| Query::LogOffsets { logs, answer }).await
    }

    /// The stamp before which this node has erased the old entries of an index.
    pub(crate) async fn obsolete_before(&self, keyspace: KeyspaceId) -> Option<Stamp> {
        self.query(|answer| Query::ObsoleteBefore { keyspace, answer }).await
    }

    /// See [`starling_core::executor::Reader::predecessors`]; `None` if they cannot be read. The
    /// caller checks the client's rights, and has read the events from this node's log.
    pub(crate) async fn predecessors(
        &self,
        log: LogId,
        events: Vec<Successor>,
        bytes_max: usize,
    ) -> Option<Vec<Predecessor>> {
        self.query(|answer| Query::Predecessors { log, events, bytes_max, answer }).await?
    }

    /// Notes that a Kafka client is waiting for a topic that does not exist.
    pub(crate) fn note_missing_topic(&self, name: &str) {
        self.0.missing_topics.note(self.mono(), name);
    }

    /// The greatest hybrid time that the node's clock has issued or observed.
    pub(crate) async fn clock_last(&self) -> Option<HybridTime> {
        self.query(Query::ClockLast).await
    }

    async fn query<T>(&self, query: impl FnOnce(oneshot::Sender<T>) -> Query) -> Option<T> {
        let (sender, answer) = oneshot::channel();
        self.inbox().push([Command::Query(query(sender))]);
        answer.await.ok()
    }

    pub(crate) fn http_url(&self) -> Option<&str> {
        self.0.parts.http_url.as_deref()
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.0.parts.limits
    }

    /// The monotonic clock.
    pub(crate) fn mono(&self) -> Instant {
        self.0.parts.clock.mono()
    }

    /// The cluster time in milliseconds; `None` while the node does not know it.
    pub(crate) fn time_ms(&self) -> Option<u64> {
        self.0.parts.time.read_ms(self.mono())
    }

    /// The time that remains until `when`.
    pub(crate) fn time_until(&self, when: Instant) -> Duration {
        self.0.parts.clock.until(when)
    }

    /// A pseudo-random number that, in practice, no other call in any run of any node returns.
    pub(crate) fn draw(&self) -> u64 {
        xxh3_64_with_seed(&self.next_id().to_le_bytes(), self.0.parts.seed)
    }
}
