//! The inputs and outputs of the core.
//!
//! Invariants:
//!
//! - [`Input`] and [`Output`] are the core's only interface. `io` carries out outputs in order and
//!   decides nothing.
//! - An [`Output::Answer`] or [`Output::Peer`] that reports a write as taken is emitted only after
//!   the [`Input::StorageDone`] of its [`Output::Storage`]: durable before visible.
//! - Any `Peer` message may be lost in transit: deadlines cover it. One that cannot be sent comes
//!   back as [`Input::Unsent`].

use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{DiskId, NodeId};
use starling_wire::{
    CertificateStatus, ChangesItem, ChangesRequest, Header, LogItem, LogRequest, Request, Response,
};

use crate::base::batch::{Batch, Produced};
pub use crate::clock::instant::{Instant, Now, Times};
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::peer::PeerMessage;
use crate::topology::format::NodeFormats;

/// A client connection, numbered by io; never reused in one run of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The connection of the requests that the node makes itself for consumer groups.
pub(crate) const OWN: ConnectionId = ConnectionId(u64::MAX);
/// The same for queues. `u64::MAX - 1` is `reads::SHORT_GETS`.
pub(crate) const OWN_QUEUES: ConnectionId = ConnectionId(u64::MAX - 2);
/// The same for the statuses of transactions.
pub(crate) const OWN_TRANSACTIONS: ConnectionId = ConnectionId(u64::MAX - 3);

/// The client that waits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Client {
    pub(crate) connection: ConnectionId,
    pub(crate) id: u64,
    /// Its request counts as in flight.
    pub(crate) is_admitted: bool,
}

impl Client {
    pub(crate) fn new(connection: ConnectionId, id: u64) -> Self {
        Self { connection, id, is_admitted: false }
    }
}

/// A change subscription, numbered by io; never reused in one run of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriptionId(pub u64);

/// Pairs a storage request with its answer. `Ticket(0)` and `Ticket(1)` are for write-lane requests
/// whose answers nothing waits for: several may be in flight, and they are answered in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// What happened outside the core.
#[derive(Clone, Debug)]
pub enum Input {
    /// A client's request. Exactly one [`Output::Answer`] with the same `connection` and `id`
    /// follows.
    Request {
        /// The client's connection.
        connection: ConnectionId,
        /// Unique among the connection's unanswered requests.
        id: u64,
        /// Deadline, request id, epoch, observed time.
        header: Header,
        /// The request.
        request: Request,
    },
    /// A producer's batch. Exactly one [`Output::Produced`] with the same `id` follows.
    Produce {
        /// Unique among the unanswered batches.
        id: u64,
        /// The batch.
        batch: Box<Batch>,
    },
    /// A client's connection is closed: answers to it are dropped. Requests in flight run to their
    /// end.
    ConnectionClosed {
        /// The connection.
        connection: ConnectionId,
    },
    /// A message from a peer.
    Peer {
        /// The sender, by its certificate.
        from: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// An [`Output::Peer`] that was not sent and never will be: the peer is not connected, or its
    /// queue is full.
    Unsent {
        /// The peer.
        to: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// A peer is connected, perhaps in place of a connection that was lost with everything in
    /// transit.
    PeerConnected {
        /// The peer, by its certificate.
        peer: NodeId,
        /// The address that was dialled; `None` if the peer dialled this node.
        address: Option<String>,
        /// Its formats, as of its greeting.
        formats: NodeFormats,
    },
    /// These formats of this node are on disk.
    FormatsKept(NodeFormats),
    /// The last connection to a peer is lost.
    PeerDisconnected {
        /// The peer.
        peer: NodeId,
    },
    /// A dial failed.
    DialFailed {
        /// The address of the [`Output::Dial`].
        address: String,
    },
    /// Storage answered. Within a lane, answers come in the order of the requests, except that
    /// those of direct writes pass any that wait for a sync.
    StorageDone {
        /// The ticket of the request.
        ticket: Ticket,
        /// The answer.
        answer: StorageAnswer,
    },
    /// The change log grew to `end` (durable).
    ChangesGrew {
        /// One past the newest readable sequence.
        end: u64,
    },
    /// A gossip datagram.
    Gossip {
        /// The sender, by its certificate.
        from: NodeId,
        /// The datagram.
        bytes: Bytes,
    },
    /// A peer wants to exchange full gossip state; [`Output::PushPullAnswer`] answers with the same
    /// `exchange`.
    PushPull {
        /// The peer.
        from: NodeId,
        /// Numbered by io.
        exchange: u64,
        /// The peer's state.
        bytes: Bytes,
    },
    /// The answer to this node's push-pull.
    PushPullAnswer {
        /// The peer.
        from: NodeId,
        /// The peer's state.
        bytes: Bytes,
    },
    /// A client subscribes to this node's changes, on a stream of its own.
    Subscribe {
        /// Numbered by io.
        subscription: SubscriptionId,
        /// The parameters.
        request: ChangesRequest,
    },
    /// A client subscribes to the logs of partitions, on a stream of its own.
    SubscribeLogs {
        /// Numbered by io.
        subscription: SubscriptionId,
        /// The parameters.
        request: LogRequest,
    },
    /// As [`Self::SubscribeLogs`], for one request of a client, whose listener takes each item at once.
    /// No events wait in it, so there may be many more of these than subscriptions.
    FetchLogs {
        /// Numbered by io, among the subscriptions.
        subscription: SubscriptionId,
        /// The parameters.
        request: LogRequest,
    },
    /// The stream has taken the last item and is ready for the next. One is in flight at a time.
    SubscriptionReady {
        /// The subscription.
        subscription: SubscriptionId,
    },
    /// The stream or its connection is closed.
    Unsubscribe {
        /// The subscription.
        subscription: SubscriptionId,
    },
    /// The certificates that the node uses from now on, for its status.
    Certificate(CertificateStatus),
    /// The time of `Core::poll_timeout` has come. Early calls do nothing.
    Timeout,
    /// Stop gracefully: refuse new work, finish what is in flight, leave the cluster, then
    /// [`Output::Stopped`].
    Stop,
}

/// What io must do, in order.
#[derive(Clone, Debug)]
pub enum Output {
    /// Send to storage; [`Input::StorageDone`] answers.
    Storage {
        /// Returned with the answer.
        ticket: Ticket,
        /// The request.
        request: StorageRequest,
    },
    /// Send to a peer, large messages in turn; [`Input::Unsent`] if that is impossible. A message
    /// that has waited is sent only if `Core::is_wanted` agrees.
    Peer {
        /// The peer.
        to: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// Answer a client.
    Answer {
        /// The client's connection.
        connection: ConnectionId,
        /// The id of the request.
        id: u64,
        /// The response; boxed because it is the largest variant.
        response: Box<Response>,
    },
    /// Answer a producer.
    Produced {
        /// The id of the batch.
        id: u64,
        /// What became of it.
        result: Produced,
    },
    /// Send a gossip datagram; loss is fine.
    Gossip {
        /// The peer.
        to: NodeId,
        /// The datagram.
        bytes: Bytes,
    },
    /// Send this node's gossip state on a stream of its own; the answer comes back as
    /// [`Input::PushPullAnswer`].
    PushPull {
        /// The peer.
        to: NodeId,
        /// This node's state.
        bytes: Bytes,
    },
    /// Answer an [`Input::PushPull`].
    PushPullAnswer {
        /// The exchange of the [`Input::PushPull`].
        exchange: u64,
        /// This node's state.
        bytes: Bytes,
    },
    /// Write to a subscription's stream, then [`Input::SubscriptionReady`]. `End` and `Error`
    /// finish the stream.
    SubscriptionItem {
        /// The subscription.
        subscription: SubscriptionId,
        /// The item.
        item: Arc<ChangesItem>,
    },
    /// The same for a subscription to the logs of partitions.
    LogItem {
        /// The subscription.
        subscription: SubscriptionId,
        /// The item.
        item: Arc<LogItem>,
    },
    /// Connect to a peer, unless it is connected.
    Dial {
        /// The expected peer; `None`: any (a seed).
        peer: Option<NodeId>,
        /// `host:port`. A name is resolved at each dial.
        address: String,
    },
    /// Raise the formats of the data directory to these; [`Input::FormatsKept`] answers. If that
    /// fails, nothing does, and it is asked for again.
    KeepFormats(NodeFormats),
    /// Everything is finished: close connections and storage.
    Stopped,
    /// The node's disk has lost changes: end the process, give the data directory a new id, and
    /// start again.
    SetBack,
    /// This node is no longer a member: end the process.
    Removed {
        /// An operator has declared it dead.
        is_dead: bool,
    },
    /// This node has founded a cluster of its own, but is a member of another: end the process.
    Foreign {
        /// A member of the other cluster.
        peer: NodeId,
    },
    /// Another process runs under this node's id, on another disk: report that and end this one.
    Abandoned {
        /// The disk of the other process.
        other: DiskId,
    },
}
