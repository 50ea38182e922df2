//! [`Links`]: the connections to one peer, and the queues of messages in front of them.
//!
//! Invariants:
//!
//! - Two nodes may have two connections, one dialled by each. Both are read; messages use the one
//!   dialled by the lower id, so that both ends choose the same. A newer connection in the same
//!   direction, or to another process of the peer, replaces both: the peer has forgotten them.
//!   `greeting.rs` decides who may connect.
//! - If one connection breaks, the other is closed too, so that both nodes learn of lost messages.
//!   The peer may have sent requests on the other connection, and would wait for the lost answers.
//! - Large messages wait in a separate queue, and are sent only if they are still wanted when their
//!   turn comes: a slow peer costs bounded memory, and does not delay small messages.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use starling_client::transport::{FrameKind, Outbox, PushError, SHARED_FRAME_SIZE_MAX};
use starling_core::format::NodeFormats;
use starling_core::peer::PeerMessage;
use starling_core::process::Process;
use starling_wire::codec;
use tokio::sync::Notify;

use crate::io::CloseCode;

/// Maximum size of a message, in bytes, beyond [`PeerMessage::size`]: the lengths of 16,384 events.
const MESSAGE_OVERHEAD_MAX: usize = 32 << 10;

/// A connection to a peer, ready for sending.
#[derive(Clone, Debug)]
pub(super) struct Link {
    /// The process at the other end.
    pub(super) process: Process,
    /// Its formats, as of its greeting.
    pub(super) formats: NodeFormats,
    /// For datagrams and streams.
    pub(super) connection: quinn::Connection,
    /// For messages.
    pub(super) outbox: Outbox,
    /// The queue of large messages.
    pub(super) large: LargeQueue,
}

impl Link {
    /// Sends or queues a message; returns it if too much is queued: more than `bytes_max` for large
    /// ones.
    #[expect(clippy::result_large_err, reason = "the message is handed back, as by a channel")]
    pub(super) fn send(&self, message: PeerMessage, bytes_max: usize) -> Result<(), PeerMessage> {
        let size = message.size();
        if size + MESSAGE_OVERHEAD_MAX > SHARED_FRAME_SIZE_MAX {
            return self.large.push(message, bytes_max);
        }
        let encode = |out: &mut Vec<u8>| codec::encode(&message, out);
        match self.outbox.try_push(FrameKind::Peer, 0, size, encode) {
            Ok(()) => return Ok(()),
            Err(PushError::Closed) => {}
            Err(PushError::Full) if message.request_number().is_some() => {}
            // The peer would wait for this answer forever, so close the connection instead.
            Err(PushError::Full) => CloseCode::SlowReader.close(&self.connection),
        }
        Err(message)
    }
}

/// Queued large messages: their payloads are shared with the core until they are sent.
#[derive(Clone, Debug, Default)]
pub(super) struct LargeQueue(Rc<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    messages: RefCell<VecDeque<PeerMessage>>,
    bytes: Cell<usize>,
    more: Notify,
}

impl LargeQueue {
    /// Queues a message, unless `bytes_max` bytes are waiting already.
    #[expect(clippy::result_large_err, reason = "the message is handed back, as by a channel")]
    fn push(&self, message: PeerMessage, bytes_max: usize) -> Result<(), PeerMessage> {
        if bytes_max <= self.0.bytes.get() {
            return Err(message);
        }
        self.0.bytes.update(|bytes| bytes + message.size());
        self.0.messages.borrow_mut().push_back(message);
        self.0.more.notify_one();
        Ok(())
    }

    pub(super) fn pop(&self) -> Option<PeerMessage> {
        let message = self.0.messages.borrow_mut().pop_front()?;
        self.0.bytes.update(|bytes| bytes - message.size());
        Some(message)
    }

    pub(super) async fn next(&self) -> PeerMessage {
        loop {
            match self.pop() {
                Some(message) => return message,
                None => self.0.more.notified().await,
            }
        }
    }
}

/// The connections to one peer: at most one per direction.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// Dialled by the node with the lower id.
    lower: Option<Link>,
    higher: Option<Link>,
}

impl Links {
    /// Whether a new link shows that the peer has forgotten these links.
    pub(super) fn are_replaced_by(&self, is_dialled_by_lower: bool, link: &Link) -> bool {
        let same_direction = if is_dialled_by_lower { &self.lower } else { &self.higher };
        same_direction.is_some() || self.all().any(|old| old.process.run != link.process.run)
    }

    /// Adds a link in a direction that has none.
    pub(super) fn add(&mut self, is_dialled_by_lower: bool, link: Link) {
        let place = if is_dialled_by_lower { &mut self.lower } else { &mut self.higher };
        *place = Some(link);
    }

    /// Removes the link of this connection, if it is still here. Returns whether messages used it.
    pub(super) fn remove(&mut self, connection: &quinn::Connection) -> bool {
        let is_lost = |link: &Link| link.connection.stable_id() == connection.stable_id();
        let was_in_use = self.preferred().is_some_and(is_lost);
        self.lower.take_if(|link| is_lost(link));
        self.higher.take_if(|link| is_lost(link));
        was_in_use
    }

    /// Whether one of the links uses this connection.
    pub(super) fn contains(&self, connection: &quinn::Connection) -> bool {
        self.all().any(|link| link.connection.stable_id() == connection.stable_id())
    }

    /// All connections, the one for messages first.
    pub(super) fn all(&self) -> impl Iterator<Item = &Link> {
        self.lower.iter().chain(&self.higher)
    }

    /// The link for messages.
    pub(super) fn preferred(&self) -> Option<&Link> {
        self.all().next()
    }

    /// The connection for datagrams and exchanges.
    pub(super) fn connection(&self) -> Option<quinn::Connection> {
        self.preferred().map(|link| link.connection.clone())
    }
}
