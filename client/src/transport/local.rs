//! [`LocalNode`]: the node in whose process a client runs, reached without a socket.

use std::fmt::Debug;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use starling_client_core::retry::Caller;
use starling_clock::NodeId;
use starling_wire::frame::FrameKind;
use starling_wire::{Header, Request, Response, WireError};
use tokio::sync::mpsc;

/// The attempt of another program that the node is serving, such as a client of HTTP.
#[derive(Clone, Copy, Debug, Default)]
pub struct Served {
    /// The limit of the attempt.
    pub caller: Caller,
    /// The greatest limit of the program's open attempts, as a packed hybrid time.
    pub after: u64,
    /// The program no longer waits for the answer.
    pub has_left: bool,
}

/// What a node offers to a client in its own process. The client retries and fails over as usual,
/// and reaches all other nodes over QUIC.
pub trait LocalNode: Debug + Send + Sync {
    /// The node's id.
    fn id(&self) -> NodeId;

    /// Whether requests go to this node first. Otherwise they are routed as by any client.
    fn is_preferred(&self) -> bool;

    /// Whether this node knows that `node`, which may be itself, is silent or has a stalled disk. It
    /// learns that long before the client's next refresh of the topology.
    fn is_degraded(&self, _node: NodeId) -> bool {
        false
    }

    /// Checks a request before it is sent to another node, which sees only this node's certificate.
    ///
    /// # Errors
    /// Why the client may not make it.
    fn authorize(&self, request: &Request) -> Result<(), WireError>;

    /// The attempt for which the current task makes its requests, if there is one.
    fn served(&self) -> Option<Served>;

    /// Wraps `work`, so that its requests are made for the user of the current task, in whichever
    /// task it runs.
    fn for_current_user(&self, work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;

    /// The cluster time in milliseconds, if the node knows it.
    fn time_ms(&self) -> Option<u64>;

    /// Carries out a request. `None` if the node stops first.
    fn request(&self, header: Header, request: Request) -> BoxFuture<'_, Option<Response>>;

    /// Starts a subscription whose request is a frame of this kind with this body. Returns the bytes
    /// of the frames that answer it. Dropping the receiver ends it.
    fn subscribe(&self, kind: FrameKind, body: &[u8]) -> mpsc::Receiver<Bytes>;
}
