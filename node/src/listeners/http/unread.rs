//! What becomes of a connection of HTTP/1.1 whose request is answered before its body is read.
//!
//! Invariant: either the rest of the body is read, and the connection can carry the next request, or
//! the answer says `Connection: close` (RFC 9110, section 10.1.1).

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::{Request, Version};
use tokio::sync::oneshot;

/// A longer rest is not worth reading: a new connection costs less.
const REST_BYTES_MAX: u64 = 64 << 10;
/// How long an answer waits for the rest.
const REST_TIMEOUT: Duration = Duration::from_millis(50);

/// The body of a request. If it is dropped before its end, it goes to its [`Rest`].
pub(super) struct Watched {
    /// `None` once reading it has failed.
    body: Option<Incoming>,
    /// `None` once nothing is left of it.
    rest: Option<oneshot::Sender<Option<Incoming>>>,
}

/// What a handler leaves of a body.
pub(super) struct Rest {
    left: oneshot::Receiver<Option<Incoming>>,
    /// The client sends the body only if it is asked to, as reading would do.
    expects_continue: bool,
}

/// Watches the body of a request. There is no [`Rest`] if unread data cannot block the next request.
pub(super) fn watch(request: Request<Incoming>) -> (Request<Watched>, Option<Rest>) {
    if request.version() == Version::HTTP_2 || request.body().is_end_stream() {
        return (request.map(|body| Watched { body: Some(body), rest: None }), None);
    }
    let (sender, left) = oneshot::channel();
    let rest = Rest { left, expects_continue: request.headers().contains_key(header::EXPECT) };
    (request.map(|body| Watched { body: Some(body), rest: Some(sender) }), Some(rest))
}

impl Rest {
    /// Reads the rest of the body, or has the answer announce the end of the connection.
    pub(super) async fn settle(mut self, response: &mut Response) {
        let is_read = match self.left.try_recv() {
            // The sender is dropped unused only once the body has been read to its end.
            Err(oneshot::error::TryRecvError::Closed) => true,
            Ok(Some(body)) if !self.expects_continue => {
                tokio::time::timeout(REST_TIMEOUT, skip(body)).await.unwrap_or(false)
            }
            Ok(_) | Err(oneshot::error::TryRecvError::Empty) => false,
        };
        if !is_read {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
    }
}

/// Reads a short body to its end; `false` if it is long or broken.
async fn skip(mut body: Incoming) -> bool {
    let mut skipped = 0;
    while body.size_hint().lower().saturating_add(skipped) <= REST_BYTES_MAX {
        match poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            Some(Ok(frame)) => skipped += frame.data_ref().map_or(0, Bytes::len) as u64,
            Some(Err(_)) => return false,
            None => return true,
        }
    }
    false
}

impl Body for Watched {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(context));
        match frame {
            Some(Ok(_)) => {}
            Some(Err(_)) => self.body = None,
            None => self.rest = None,
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_default(Incoming::size_hint)
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some(rest) = self.rest.take() {
            // If the answer has left already, it has said that the connection ends.
            let _ = rest.send(self.body.take());
        }
    }
}
