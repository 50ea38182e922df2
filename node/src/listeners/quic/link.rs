//! [`Link`]: carries answers to a client over QUIC.
//!
//! Invariants:
//!
//! - A client has no more unanswered requests than its [`Window`] allows, besides those that wait for
//!   jobs.
//! - A client with more than [`BACKLOG_BYTES_MAX`] of unread answers is disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use starling_client::transport::{FrameKind, Outbox, PushError, negotiated_protocol};
use starling_wire::codec;
use starling_wire::{CLIENT_PROTOCOLS, ErrorCode, Response, WireError, protocol_version};

use crate::handle::{Handle, Reply};
use crate::io::CloseCode;
use crate::listeners::window::Window;
use crate::memory::MemoryGauge;

/// Answers to one client that its queue has no room for. Beyond this, reads are refused as
/// `Overloaded`, and if those errors are not read either, the client is disconnected.
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// Answers with larger values are paced while the node is short of memory.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// The sending side of a client's connection.
pub(super) struct Link {
    connection: quinn::Connection,
    outbox: Outbox,
    /// Has the requests whose answers are not in the outbox yet.
    pub(super) window: Window,
    /// Answers that wait for room in the outbox.
    backlog_bytes: AtomicUsize,
    memory: Arc<MemoryGauge>,
    /// The version of the protocol that the client speaks.
    pub(super) protocol: u16,
}

impl Link {
    pub(super) fn new(
        connection: quinn::Connection,
        outbox: Outbox,
        window: Window,
        memory: Arc<MemoryGauge>,
    ) -> Self {
        let name = negotiated_protocol(&connection).unwrap_or_default();
        let protocol = protocol_version(&CLIENT_PROTOCOLS, &name).unwrap_or(1);
        Self { connection, outbox, window, backlog_bytes: AtomicUsize::new(0), memory, protocol }
    }

    /// Waits until more requests may be read, and returns how many. `None` if the client can get no
    /// more answers.
    pub(super) async fn room(&self, handle: &Handle) -> Option<usize> {
        loop {
            handle.room().await;
            let free = self.window.open().await;
            self.outbox.room(0).await.ok()?;
            if handle.has_room() {
                return Some(free);
            }
        }
    }

    /// Where the answer goes to the request that the client numbered `id`.
    pub(super) fn reply(self: &Arc<Self>, id: u64) -> Reply {
        let link = Arc::clone(self);
        Box::new(move |response: Response| {
            let mut response = link.if_room(response).for_protocol(link.protocol);
            if link.protocol == 1 {
                response.strip_annotations();
            }
            link.answer(id, &response);
        })
    }

    /// Replaces the large answer to a read with a refusal, if the node has no memory to keep it until
    /// it is sent. The client then asks again, or asks another node.
    fn if_room(&self, response: Response) -> Response {
        let size = response.payload_size();
        let is_of_read = matches!(
            response,
            Response::Value { .. } | Response::History { .. } | Response::Page { .. }
        );
        if size <= SMALL_BYTES_MAX || !is_of_read {
            return response;
        }
        if self.memory.has_room() {
            self.memory.count(size);
            return response;
        }
        let text = "the node is short of memory (node.memory_bytes): try again later";
        Response::Error(WireError::new(ErrorCode::Overloaded, text))
    }

    /// The same as [`Self::reply`] for a request that waits for jobs. It enters the window only with its answer.
    pub(super) fn reply_after_wait(self: &Arc<Self>, id: u64) -> Reply {
        let link = Arc::clone(self);
        Box::new(move |response: Response| {
            link.window.begin(1);
            link.reply(id)(response);
        })
    }

    fn answer(self: Arc<Self>, id: u64, response: &Response) {
        let size = response.payload_size();
        let encode = |out: &mut Vec<u8>| codec::encode(response, out);
        let sent = self.outbox.try_push(FrameKind::Response, id, size, encode);
        if sent != Err(PushError::Full) {
            self.window.answered(size);
            return;
        }
        // The client does not read as fast as it asks.
        let mut body = Vec::new();
        let backlog_bytes = self.backlog_bytes.load(Ordering::Relaxed);
        if size > 0 && BACKLOG_BYTES_MAX < backlog_bytes + size {
            let text = "answers to this client wait to be read: ask for less at a time";
            let error = WireError::new(ErrorCode::Overloaded, text);
            codec::encode(&Response::Error(error), &mut body);
        } else {
            codec::encode(response, &mut body);
        }
        let body_bytes = body.len().max(1);
        self.backlog_bytes.fetch_add(body_bytes, Ordering::Relaxed);
        if BACKLOG_BYTES_MAX < backlog_bytes + body_bytes {
            CloseCode::SlowReader.close(&self.connection);
            return;
        }
        tokio::spawn(async move {
            let encode = |out: &mut Vec<u8>| out.extend_from_slice(&body);
            // If the outbox is closed, the client's task notices too.
            let _ = self.outbox.push(FrameKind::Response, id, body.len(), encode).await;
            self.backlog_bytes.fetch_sub(body_bytes, Ordering::Relaxed);
            self.window.answered(size);
        });
    }

    /// Accepts no more answers. The client closes the connection once it has read the earlier ones.
    pub(super) fn finish(&self) -> quinn::Connection {
        self.outbox.close();
        self.connection.clone()
    }
}
