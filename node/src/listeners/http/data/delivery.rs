//! [`Delivery`]: sends large bytes in pieces, to learn how fast their client takes them. The socket
//! does not tell: with HTTP/2, a client can leave one answer unread and go on with others.
//!
//! Invariants:
//!
//! - Bytes are watched until the connection has let go of their last piece.
//! - A client that takes no piece for [`WRITE_TIMEOUT`], or is slow during a [`Shortage`], loses its
//!   connection. Nothing less frees the pieces that wait there.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::{Body, HttpBody};
use axum::http::header;
use axum::response::Response;
use futures_util::{StreamExt, stream};
use starling_client::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::Data;
use super::room::{Held, SMALL};
use crate::listeners::http::connections::{Connection, WRITE_TIMEOUT};
use crate::listeners::relay::PIECE;
use crate::listeners::shortage::Shortage;

/// Sends large answers, and closes the connection of a client that is too slow.
#[derive(Clone, Debug)]
pub(super) struct Delivery {
    pub(super) connection: Connection,
    /// Of the memory that the bytes take up.
    pub(super) shortage: Shortage,
}

impl Delivery {
    /// Waits until the bytes have left through `out`; `false` if the connection was closed instead.
    pub(super) async fn send(&self, out: &mpsc::Sender<Bytes>, bytes: Bytes) -> bool {
        let sent = AtomicU64::new(0);
        let is_in_time = tokio::select! {
            biased;
            is_in_time = send_pieces(out, bytes, &sent) => is_in_time,
            () = self.shortage.evicts(|| sent.load(Ordering::Relaxed)) => false,
        };
        if !is_in_time {
            self.connection.close();
        }
        is_in_time
    }
}

/// Returns `false` if the client has stalled.
async fn send_pieces(out: &mpsc::Sender<Bytes>, bytes: Bytes, sent: &AtomicU64) -> bool {
    let (held, released) = oneshot::channel::<()>();
    let mut rest = Bytes::from_owner(Held(bytes, held));
    while !rest.is_empty() && !out.is_closed() {
        let piece = rest.split_to(PIECE.min(rest.len()));
        if timeout(WRITE_TIMEOUT, out.send(piece)).await.is_err() {
            return false;
        }
        sent.fetch_add(PIECE as u64, Ordering::Relaxed);
    }
    drop(rest);
    timeout(WRITE_TIMEOUT, released).await.is_ok()
}

/// A body, and where its pieces go.
pub(super) fn channel() -> (mpsc::Sender<Bytes>, Body) {
    let (out, mut pieces) = mpsc::channel::<Bytes>(1);
    let pieces = stream::poll_fn(move |context| pieces.poll_recv(context));
    (out, Body::from_stream(pieces.map(Ok::<_, Infallible>)))
}

/// Delivers an answer in pieces if it takes up room. Streams of changes deliver their own events.
pub(super) fn of_answer(data: &Data, connection: &Connection, mut response: Response) -> Response {
    let size = response.body().size_hint().exact();
    let Some(size) = size.filter(|size| (SMALL as u64) < *size) else { return response };
    response.headers_mut().insert(header::CONTENT_LENGTH, size.into());
    let (out, body) = channel();
    let mut whole = std::mem::replace(response.body_mut(), body).into_data_stream();
    let delivery =
        Delivery { connection: connection.clone(), shortage: data.0.room.shortage.clone() };
    tokio::spawn(async move {
        while let Some(Ok(bytes)) = whole.next().await {
            if !delivery.send(&out, bytes).await {
                break;
            }
        }
    });
    response
}
