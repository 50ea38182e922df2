//! Work queues, which hand out the events of a log as individual jobs to any number of workers.
//!
//! Any node accepts a client's request (`requests`), and runs it as a `Receive` if it asks for
//! jobs, or else as a `QueueOperation`. Both forward the work to the nodes that serve the queue's
//! partitions. Such a node has one `Server` for the queue. The server keeps a `Partition` for each
//! partition, with a copy of the stored state and the newest leases, which exist only in memory.
//! `docs/internals/queues.md` explains why this stays correct while several nodes serve the same
//! partition.
//!
//! Terms:
//!
//! - A *lease* reserves a job for one worker for a limited time.
//! - An *operation* is work in progress at this node, such as a `Receive` or a `QueueOperation`.
//! - A *watch* is a request that waits at a server until jobs are ready.
//! - The *state table* is the internal keyspace in which queues store their settings and progress.
//!   This node reads and writes it with ordinary database requests.

mod access;
mod calls;
mod cleanup;
mod dead_letters;
pub mod growth;
mod handlers;
mod open_jobs;
mod operation;
mod partition;
mod receive;
pub mod records;
mod requests;
mod server;
mod turn;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use starling_clock::NodeId;
use starling_storage::{KeyspaceId, LogId};
use starling_wire::{Action, Response, Verdict};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::error::Refusal;
use crate::base::types::{ConnectionId, Instant, OWN_QUEUES};
use crate::clock::instant::earlier;
use crate::consumers::state_table::StateTable;
use crate::keyspaces::{GROUPS, Keyspace};
use crate::peer::{PeerMessage, QueueAnswer, QueueName, ServerRequest};
use crate::runtime::context::{self, drive_ready};
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose, operation_of};
use crate::runtime::work::{Reply, StorageCall, Table};
use operation::QueueOperation;
use receive::Receive;
use server::{Io, LogRead, Server, ServerId, Waiter};

/// How long to wait before retrying after a failure, in milliseconds.
const PAUSE_MS: u64 = 50;
/// The longest time that one watch request waits for jobs, in milliseconds.
const WATCH_MS: u64 = 5000;
/// The longest time that a server may spend storing its leases when its node stops or loses a
/// partition, in milliseconds.
const HANDOVER_MS: u64 = 1000;
/// The maximum number of queues that a node serves at the same time.
const SERVERS_MAX: usize = 10_000;
/// The approximate limit on the size of the events that all queues of a node cache, in bytes.
const EVENT_BYTES_MAX: usize = 32 << 20;

/// The sender of a request to the state table. The response is routed back to it.
#[derive(Debug)]
pub(crate) enum TableRequester {
    /// The `QueueOperation` with this id, and the place of the response in its round.
    Operation(u64, usize),
    Server(ServerId, server::TablePurpose),
    Cleanup(cleanup::Purpose),
}

/// Sends requests to the nodes that serve partitions. Requests to this node itself go through a
/// local queue instead of the network.
#[derive(Debug, Default)]
struct Link {
    own: VecDeque<(u64, QueueName, ServerRequest)>,
}

impl Link {
    /// Sends a request on behalf of an operation, and returns the request's id (`op`). The
    /// operation gets `index` back with the response, so that it can tell its requests apart.
    fn ask(
        &mut self,
        context: &mut context::OperationContext<'_>,
        to: NodeId,
        index: u32,
        queue: &QueueName,
        request: ServerRequest,
    ) -> u64 {
        let op = context.requests.open(context.id, to, RequestPurpose::Queue(index));
        self.send(context.kernel, to, op, queue, request);
        op
    }

    fn send(
        &mut self,
        kernel: &mut Kernel,
        to: NodeId,
        op: u64,
        queue: &QueueName,
        request: ServerRequest,
    ) {
        let queue = queue.clone();
        if to == kernel.node() {
            self.own.push_back((op, queue, request));
        } else {
            kernel.send(to, PeerMessage::Queue { op, queue, request });
        }
    }
}

/// The queue subsystem of a node: the client requests in progress, and the servers of queues.
#[derive(Debug)]
pub(crate) struct Queues {
    pub(crate) receives: Operations<Receive>,
    pub(crate) operations: Operations<QueueOperation>,
    pub(crate) reads: Operations<StorageCall<LogRead>>,
    pub(crate) io: Io,
    link: Link,
    servers: BTreeMap<QueueName, Server>,
    last_serial: u64,
    seed: u64,
    /// The servers that have new input, and must be advanced.
    due: BTreeSet<QueueName>,
    /// The servers at which workers are waiting for new events.
    watched: BTreeSet<QueueName>,
    /// The keyspaces of the servers that have just entered `watched`.
    newly_watched: Vec<KeyspaceId>,
    /// The earliest timer of any server. It may be outdated, and then fires too early.
    wake_at: Option<Instant>,
    /// An upper bound on the size of the events that the servers cache, in bytes.
    event_bytes: usize,
    /// How many erasures storage has last reported.
    erasure_count: u64,
}

impl Queues {
    pub(crate) fn new(seed: u64, ids: &mut OperationIds) -> Self {
        // Consumer groups derive their request ids from `seed`. Invert it to get different ids.
        let table = StateTable::new(OWN_QUEUES, !seed);
        Self {
            receives: Operations::new(ids),
            operations: Operations::new(ids),
            reads: Operations::new(ids),
            io: Io {
                table,
                reads: VecDeque::new(),
                answers: VecDeque::new(),
                erasures: 0,
                stops_at: None,
            },
            link: Link::default(),
            servers: BTreeMap::new(),
            last_serial: 0,
            seed,
            due: BTreeSet::new(),
            watched: BTreeSet::new(),
            newly_watched: Vec::new(),
            wake_at: None,
            event_bytes: 0,
            erasure_count: 0,
        }
    }

    /// Handles a node's request for partitions that this node serves. Starts a server for the queue
    /// if necessary.
    pub(crate) fn serve(
        &mut self,
        kernel: &Kernel,
        from: NodeId,
        op: u64,
        queue: QueueName,
        request: ServerRequest,
    ) {
        let waiter = Waiter::new(from, op);
        if !self.servers.contains_key(&queue) {
            if !request.expects_answer() {
                return;
            }
            if SERVERS_MAX <= self.servers.len() {
                return self.io.refuse(waiter, kernel.overloaded());
            }
            self.last_serial += 1;
            let [low, high, ..] =
                xxh3_64_with_seed(&self.last_serial.to_le_bytes(), self.seed).to_le_bytes();
            let server =
                Server::new(queue.clone(), self.last_serial, u16::from_le_bytes([low, high]));
            self.servers.insert(queue.clone(), server);
        }
        let server = self.servers.get_mut(&queue).expect("it is there");
        if let Err(refusal) = server.handle(kernel, waiter, request) {
            self.io.refuse(waiter, refusal);
        }
        self.due.insert(queue);
    }

    /// Handles a server's response to a request that this node has sent.
    pub(crate) fn handle_answer(
        &mut self,
        kernel: &mut Kernel,
        from: NodeId,
        op: u64,
        answer: QueueAnswer,
    ) {
        let delivered = if self.receives.is_open(op, from) {
            self.receives.deliver(kernel, op, from, Reply::Queue(answer))
        } else if let Some((queue, jobs)) = answer.jobs() {
            // The client has left or has already been answered. Release the jobs, so that other
            // workers get them without waiting for the leases to expire.
            for same in jobs.chunk_by(|one, next| one.receipt.partition == next.receipt.partition) {
                let verdicts = same.iter().map(|job| (job.receipt, Verdict::Release)).collect();
                self.link.send(kernel, from, 0, queue, ServerRequest::Settle(verdicts));
            }
            Ok(())
        } else if self.operations.owns(operation_of(op)) {
            self.operations.deliver(kernel, op, from, Reply::Queue(answer))
        } else {
            Ok(())
        };
        kernel.counters.malformed += u64::from(delivered.is_err());
    }

    /// Routes the response to a request of [`Io::table`] to the request's sender. A deleted record
    /// is reported as absent.
    pub(crate) fn handle_stored(&mut self, kernel: &Kernel, number: u64, response: Response) {
        let requester = self.io.table.answered(number);
        let is_job = matches!(
            requester,
            TableRequester::Server(_, server::TablePurpose::ReadRevived { .. })
        );
        let response = match response {
            Response::Value { version } if !is_job => {
                Response::Value { version: version.filter(|version| version.action == Action::Put) }
            }
            other => other,
        };
        match requester {
            TableRequester::Operation(id, place) => {
                if let Some(operation) = self.operations.tell(id) {
                    operation.handle_stored(place, response);
                }
            }
            TableRequester::Server(id, purpose) => {
                if let Some(server) =
                    self.servers.get_mut(&id.name).filter(|server| server.id == id)
                {
                    server.handle_answer(kernel, &mut self.io, purpose, response);
                    self.due.insert(id.name);
                }
            }
            TableRequester::Cleanup(purpose) => {
                cleanup::handle_answer(&mut self.io.table, purpose, response);
            }
        }
    }

    /// Called when a keyspace has been permanently deleted. One member of the cluster then deletes
    /// the stored state of the keyspace's queues.
    pub(crate) fn handle_purged(&mut self, kernel: &Kernel, keyspace: KeyspaceId) {
        let may_have_queues =
            kernel.features().has_queues() && kernel.keyspaces.get(GROUPS).is_some();
        if may_have_queues && kernel.serves(kernel.cluster.storing()) {
            for prefix in records::prefixes_of(keyspace.0) {
                cleanup::begin(&mut self.io.table, prefix);
            }
        }
    }

    /// Called when this node's replica of a log has grown, and now ends at the offset `end`.
    pub(crate) fn handle_log_grew(&mut self, kernel: &Kernel, log: LogId, end: u64) {
        let first = QueueName { keyspace: log.keyspace.0, name: "".into() };
        for (name, server) in
            self.servers.range_mut(first..).take_while(|(name, _)| name.keyspace == log.keyspace.0)
        {
            let keyspace = kernel.keyspaces.get_id(log.keyspace);
            let partition = keyspace.and_then(|keyspace| {
                kernel.cluster.partitioning(keyspace).partition_at(log.partition)
            });
            if partition.is_some_and(|partition| server.handle_grew(kernel, partition, end)) {
                self.due.insert(name.clone());
            }
        }
    }

    /// Called when storage may have erased values. Drops the cached events, so that no erased value
    /// is handed out.
    pub(crate) fn handle_erased(&mut self) {
        self.io.erasures += 1;
        self.servers.values_mut().for_each(Server::forget_events);
        self.due.extend(self.watched.iter().cloned());
    }

    /// Called with each report on storage's erasures. After a new erasure, drops the last errors of
    /// jobs too, because they may quote an erased value. Unlike events, errors cannot be read again.
    pub(crate) fn handle_erasure_count(&mut self, count: u64) {
        if std::mem::replace(&mut self.erasure_count, count) != count {
            self.servers.values_mut().for_each(Server::forget_values);
        }
    }

    pub(crate) fn handle_epoch(&mut self, kernel: &Kernel) {
        self.servers.values_mut().for_each(|server| server.handle_epoch(kernel));
        self.due.extend(self.servers.keys().cloned());
    }

    /// Ends the requests for jobs that came over `connection`, so that no more jobs are leased to
    /// its clients. `None` means that the node is stopping, and ends all such requests.
    pub(crate) fn end_waits(&mut self, connection: Option<ConnectionId>) {
        self.receives.tell_all(|operation| {
            let ends =
                connection.is_none_or(|connection| connection == operation.work.client.connection);
            if ends {
                operation.work.end(Refusal::Stopping);
            }
            ends
        });
    }

    /// Called when the node is told to stop. Its servers then store their leases, and hand out no
    /// more jobs.
    pub(crate) fn begin_handover(&mut self, now: Instant) {
        self.io.stops_at.get_or_insert(now.plus_ms(HANDOVER_MS));
        self.due.extend(self.servers.keys().cloned());
    }

    /// Returns `true` once, when the leases are stored or the time for that is up. The node may
    /// then tell its peers that it is stopping, and they take over its partitions immediately.
    pub(crate) fn poll_handed_over(&mut self, now: Instant) -> bool {
        let is_stored = || !self.servers.values().any(Server::has_unstored_work);
        self.io.stops_at.take_if(|at| *at <= now || is_stored()).is_some()
    }

    /// The keyspaces whose new events workers are waiting for at this node.
    pub(crate) fn watched_keyspaces(&self) -> impl Iterator<Item = KeyspaceId> {
        self.watched.iter().map(|queue| KeyspaceId(queue.keyspace))
    }

    /// The next keyspace whose new events a worker has begun to wait for.
    pub(crate) fn poll_newly_watched(&mut self) -> Option<KeyspaceId> {
        self.newly_watched.pop()
    }

    pub(crate) fn has_work(&self) -> bool {
        let has_messages = !self.link.own.is_empty() || !self.io.answers.is_empty();
        has_messages || !self.due.is_empty() || self.io.table.has_requests()
    }

    /// Advances the operations that are ready and the servers that have new input, and passes on
    /// their output.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel) {
        drive_ready!(self.receives, kernel, |context, receive| receive
            .drive(context, &mut self.link));
        drive_ready!(self.operations, kernel, |context, operation| {
            operation.drive(context, &mut self.link, &mut self.io.table)
        });
        drive_ready!(self.reads, kernel, |context, call| self.drive_read(context, call));
        while let Some((op, queue, request)) = self.link.own.pop_front() {
            self.serve(kernel, kernel.node(), op, queue, request);
        }
        while let Some(name) = self.due.pop_first() {
            self.advance(kernel, name);
        }
        while let Some(read) = self.io.reads.pop_front() {
            self.reads.launch(StorageCall::new(read));
        }
        while let Some((Waiter { node, op, .. }, answer)) = self.io.answers.pop_front() {
            if node == kernel.node() {
                self.handle_answer(kernel, node, op, answer);
            } else if op != 0 {
                kernel.send(node, PeerMessage::QueueDone { op, answer });
            }
        }
    }

    fn advance(&mut self, kernel: &Kernel, name: QueueName) {
        let Some(server) = self.servers.get_mut(&name) else { return };
        let is_open = server.advance(kernel, &mut self.io);
        self.wake_at = earlier(self.wake_at, server.wake_at.filter(|_| is_open));
        if is_open && server.is_watched() {
            let keyspace = KeyspaceId(name.keyspace);
            if self.watched.insert(name) {
                self.newly_watched.push(keyspace);
            }
            return;
        }
        self.watched.remove(&name);
        if !is_open && let Some(server) = self.servers.remove(&name) {
            server.close(&mut self.io);
        }
    }

    fn drive_read(
        &mut self,
        context: &mut context::OperationContext<'_>,
        call: &mut StorageCall<LogRead>,
    ) -> Next {
        if let Some(request) = call.state.request.take() {
            context.ask_storage(RequestPurpose::Local, request);
        }
        let Some(answer) = call.answer.take() else { return Next::Wait(None) };
        if EVENT_BYTES_MAX < self.event_bytes {
            self.event_bytes = self.servers.values().map(Server::value_bytes).sum();
            if EVENT_BYTES_MAX / 2 < self.event_bytes {
                self.servers.values_mut().for_each(Server::forget_values);
                self.event_bytes = 0;
            }
        }
        let id = &call.state.server;
        if let Some(server) = self.servers.get_mut(&id.name).filter(|server| server.id == *id) {
            let before = server.value_bytes();
            server.handle_read(context.kernel, &mut self.io, &call.state, answer);
            self.event_bytes += server.value_bytes().saturating_sub(before);
            self.due.insert(id.name.clone());
        }
        Next::Done
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        earlier(self.wake_at, self.io.stops_at)
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.wake_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        for (name, server) in &self.servers {
            if server.wake_at.is_some_and(|at| at <= now) {
                self.due.insert(name.clone());
            } else {
                self.wake_at = earlier(self.wake_at, server.wake_at);
            }
        }
    }
}

/// The node that serves a partition for all queues of the keyspace: the partition's first healthy
/// replica, in this node's view.
fn server_of(kernel: &Kernel, keyspace: &Keyspace, partition: u32) -> Option<NodeId> {
    kernel.server_among(kernel.cluster.homes_of(keyspace, partition).iter().copied())
}

/// Refuses a client's request if this node's disk is stalled, or if the node is cut off from most
/// of the cluster. Another node can then serve the client better.
fn check_entry(kernel: &Kernel) -> Result<(), Refusal> {
    kernel.check_duties()?;
    if kernel.is_cut_off { Err(Refusal::CutOff) } else { Ok(()) }
}
