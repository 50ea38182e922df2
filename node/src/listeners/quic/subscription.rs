//! The QUIC stream of a client that follows changes: reads its request, and is the [`Sink`] of its
//! items. QUIC's flow control is the back-pressure.

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quinn::{RecvStream, SendStream};
use starling_client::transport::{FrameError, FrameKind, FrameReader, SHARED_FRAME_SIZE_MAX};

use super::FRAME_TIMEOUT;
use crate::io::CloseCode;
use crate::listeners::relay::{Relay, Sink};

/// Serves a subscription to its end.
pub(super) async fn serve(
    relay: Relay<SendStream>,
    connection: quinn::Connection,
    receive: RecvStream,
) {
    match tokio::time::timeout(FRAME_TIMEOUT, read_request(receive)).await {
        Ok(Ok((kind @ (FrameKind::ChangesRequest | FrameKind::LogRequest), body))) => {
            relay.serve(kind, body).await;
        }
        Ok(Err(FrameError::Read(_))) => {}
        Ok(Err(error)) => CloseCode::Protocol.close_with(&connection, &error.to_string()),
        Ok(Ok(_)) | Err(_) => CloseCode::Protocol.close(&connection),
    }
}

/// The kind and the body of the stream's frame.
async fn read_request(receive: RecvStream) -> Result<(FrameKind, Vec<u8>), FrameError> {
    let mut reader = FrameReader::exchange(receive, SHARED_FRAME_SIZE_MAX);
    while reader.read().await? {
        if let Some(frame) = reader.next_frame()? {
            return Ok((frame.kind, frame.body.to_vec()));
        }
    }
    Err(FrameError::Truncated)
}

impl Sink for SendStream {
    fn left(&self) -> BoxFuture<'static, ()> {
        self.stopped().map(drop).boxed()
    }

    async fn send(&mut self, bytes: Bytes) -> bool {
        self.write_chunk(bytes).await.is_ok()
    }

    fn abort(mut self) {
        // Frees what QUIC has of it. The stream may have ended already.
        let _ = self.reset(CloseCode::SlowReader.number());
    }
}
