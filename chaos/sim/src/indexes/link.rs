//! [`Link`]: what the tasks of one node share with the simulator.
//!
//! A task cannot borrow the world. So it reads a copy of the node's state here, and leaves commands.
//! Each command has a channel for its result, and dropping the receiver cancels the command.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use futures_channel::{mpsc, oneshot};
use futures_util::future::LocalBoxFuture;
use starling_client_core::{Health, Session};
use starling_clock::{NodeId, Stamp};
use starling_core::types::ConnectionId;
use starling_core::{Health as _, Instant, Snapshot};
use starling_index::{ClockReading, Error};
use starling_storage::KeyspaceId;
use starling_wire::{Header, IndexResponse, LogItem, LogRequest, Request, RequestId, Response};

use super::queries::Asked;
use crate::requests::plain_header;

/// See the module documentation.
pub(super) struct Link {
    pub(super) now: Cell<Instant>,
    pub(super) clock: Cell<ClockReading>,
    /// The number of the ring's epoch.
    pub(super) epoch: Cell<u64>,
    pub(super) snapshot: RefCell<Arc<Snapshot>>,
    /// The tasks that wait for another snapshot.
    pub(super) snapshot_watchers: RefCell<Vec<oneshot::Sender<()>>>,
    pub(super) commands: RefCell<Vec<Command>>,
    pub(super) session: Session,
    /// The id of the last request.
    last_request: Cell<RequestId>,
}

/// What a task asks of the simulator.
pub(super) enum Command {
    Spawn(LocalBoxFuture<'static, ()>),
    WakeAt(Instant, oneshot::Sender<()>),
    ReadObsoleteBefore(KeyspaceId, oneshot::Sender<Stamp>),
    /// The sender is dropped if the node is down.
    Send {
        to: NodeId,
        connection: ConnectionId,
        header: Header,
        request: Box<Request>,
        reply: oneshot::Sender<Response>,
    },
    /// The sender is dropped when the subscription ends or its connection is lost.
    Subscribe {
        to: NodeId,
        request: LogRequest,
        items: mpsc::UnboundedSender<LogItem>,
    },
    /// A task has finished the request of a client.
    Answer(Asked, Result<IndexResponse, Error>),
}

/// The header of a request without an id.
pub(super) fn header(timeout_ms: u32) -> Header {
    plain_header(RequestId::default(), 0, timeout_ms)
}

impl Link {
    /// `client` is the first half of all its request ids, and unique in the run.
    pub(super) fn new(snapshot: Snapshot, client: u64) -> Self {
        Self {
            now: Cell::new(Instant(0)),
            clock: Cell::default(),
            epoch: Cell::new(0),
            snapshot: RefCell::new(Arc::new(snapshot)),
            snapshot_watchers: RefCell::default(),
            commands: RefCell::default(),
            session: Session::default(),
            last_request: Cell::new(RequestId { client, sequence: 0 }),
        }
    }

    pub(super) fn command(&self, command: Command) {
        self.commands.borrow_mut().push(command);
    }

    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshot.borrow())
    }

    /// The time, for the state machines of the client library.
    pub(super) fn library_now(&self) -> starling_client_core::Instant {
        crate::world::instant(self.now.get().0)
    }

    /// How likely a node is to answer, as this one sees it.
    pub(super) fn health(&self, node: NodeId) -> Health {
        if self.snapshot.borrow().is_available(node) { Health::Good } else { Health::Bad }
    }

    pub(super) fn next_request(&self) -> RequestId {
        let last = self.last_request.get();
        self.last_request.set(RequestId { sequence: last.sequence + 1, ..last });
        self.last_request.get()
    }

    pub(super) async fn sleep_until(&self, until: Instant) {
        let (wake, woken) = oneshot::channel();
        self.command(Command::WakeAt(until, wake));
        woken.await.expect("the simulator drops a timer only with its task");
    }

    /// As [`Self::sleep_until`], for a time of the client library.
    pub(super) async fn sleep_until_library(&self, until: starling_client_core::Instant) {
        let until_us = u64::try_from(until.0.as_nanos().div_ceil(1000)).expect("runs are short");
        self.sleep_until(Instant(until_us)).await;
    }

    /// Sends one attempt of a request to a node.
    pub(super) fn send(
        &self,
        (to, connection): (NodeId, ConnectionId),
        header: Header,
        request: Request,
    ) -> oneshot::Receiver<Response> {
        let (reply, answer) = oneshot::channel();
        self.command(Command::Send { to, connection, header, request: Box::new(request), reply });
        answer
    }

    /// Subscribes to logs at a node.
    pub(super) fn subscribe(
        &self,
        to: NodeId,
        request: LogRequest,
    ) -> mpsc::UnboundedReceiver<LogItem> {
        let (items, receiver) = mpsc::unbounded();
        self.command(Command::Subscribe { to, request, items });
        receiver
    }
}
