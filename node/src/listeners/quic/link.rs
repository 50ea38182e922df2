//! [`Link`]: carries answers to a client over QUIC.
//!
//! Invariants:
//!
//! - A client has at most [`REQUESTS_MAX`] unanswered requests, fewer if answers are large.
//! - A client with more than [`BACKLOG_BYTES_MAX`] of unread answers is disconnected.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;

use starling_client::transport::{FrameKind, Outbox, PushError};
use starling_wire::codec;
use starling_wire::{ErrorCode, Response, WireError};
use tokio::sync::Notify;

use crate::driver::Driver;
use crate::io::CloseCode;
use crate::listeners::Door;

/// Unanswered requests of one client. At the limit, nothing more is read from it.
const REQUESTS_MAX: usize = 4096;
/// Expected size of the answers to one client's requests, judged by its last ones. At the limit,
/// nothing more is read from it.
const ANSWER_BYTES_MAX: usize = 32 << 20;
/// Answers to one client that its queue has no room for. Beyond this, reads are refused as
/// `Overloaded`, and if those errors are not read either, the client is disconnected.
const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// See the file's head.
pub(super) struct Link {
    connection: quinn::Connection,
    outbox: Outbox,
    pace: RefCell<Pace>,
    /// Answers that wait for room in the outbox.
    backlog_bytes: Cell<usize>,
    room: Notify,
}

/// Decides how much is read from a client.
struct Pace {
    /// Requests whose answers are not in the outbox yet.
    in_flight: usize,
    /// Estimated size of the next answers: about the largest of the last ones.
    answer_size: usize,
}

impl Pace {
    /// How many more requests may be read.
    fn window(&self) -> usize {
        let most = ANSWER_BYTES_MAX / self.answer_size.max(1);
        most.clamp(1, REQUESTS_MAX).saturating_sub(self.in_flight)
    }
}

impl Link {
    /// Until there are answers, their estimated size is `payload_size_max`.
    pub(super) fn new(
        connection: quinn::Connection,
        outbox: Outbox,
        payload_size_max: usize,
    ) -> Self {
        let pace = Pace { in_flight: 0, answer_size: payload_size_max };
        Self {
            connection,
            outbox,
            pace: RefCell::new(pace),
            backlog_bytes: Cell::new(0),
            room: Notify::new(),
        }
    }

    /// Counts requests that were read.
    pub(super) fn begin(&self, requests: usize) {
        self.pace.borrow_mut().in_flight += requests;
    }

    /// Waits until more requests may be read, and returns how many. `None` if the client can get no
    /// more answers.
    pub(super) async fn room(&self, driver: &Driver) -> Option<usize> {
        loop {
            driver.storage_room().await;
            let window = self.pace.borrow().window();
            if window == 0 {
                self.room.notified().await;
                continue;
            }
            self.outbox.room(0).await.ok()?;
            if driver.storage_has_room() {
                return Some(window);
            }
        }
    }

    /// An answer with a payload of `size` bytes is in the outbox.
    fn answered(&self, size: usize) {
        let mut pace = self.pace.borrow_mut();
        pace.in_flight -= 1;
        pace.answer_size = size.max(pace.answer_size / 2);
        if 0 < pace.window() {
            self.room.notify_waiters();
        }
    }
}

impl Door for Link {
    fn answer(self: Rc<Self>, id: u64, response: &Response) {
        let size = response.payload_size();
        let encode = |out: &mut Vec<u8>| codec::encode(response, out);
        let sent = self.outbox.try_push(FrameKind::Response, id, size, encode);
        if sent != Err(PushError::Full) {
            self.answered(size);
            return;
        }
        // The client does not read as fast as it asks.
        let mut body = Vec::new();
        let backlog_bytes = self.backlog_bytes.get();
        if 0 < size && BACKLOG_BYTES_MAX < backlog_bytes + size {
            let text = "answers to this client wait to be read: ask for less at a time";
            let error = WireError::new(ErrorCode::Overloaded, text);
            codec::encode(&Response::Error(error), &mut body);
        } else {
            codec::encode(response, &mut body);
        }
        let body_bytes = body.len().max(1);
        self.backlog_bytes.set(backlog_bytes + body_bytes);
        if BACKLOG_BYTES_MAX < backlog_bytes + body_bytes {
            CloseCode::SlowReader.close(&self.connection);
            return;
        }
        tokio::task::spawn_local(async move {
            let encode = |out: &mut Vec<u8>| out.extend_from_slice(&body);
            // If the outbox is closed, the client's task notices too.
            let _ = self.outbox.push(FrameKind::Response, id, body.len(), encode).await;
            self.backlog_bytes.update(|bytes| bytes - body_bytes);
            self.answered(size);
        });
    }

    fn finish(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        self.outbox.close();
        let connection = self.connection.clone();
        Box::pin(async move {
            connection.closed().await;
        })
    }
}
