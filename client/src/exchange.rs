//! [`Exchange`]: a request on a stream of its own, and the items that answer it.

use std::sync::Arc;

use starling_clock::NodeId;
use starling_wire::codec;
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use tokio::time::timeout_at;

use crate::connection::NodeConnection;
use crate::error::ClientError;
use crate::inner::Inner;
use crate::time::Deadline;
use crate::transport::{FrameKind, FrameReader};

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Exchange {
    reader: FrameReader,
    /// The kind of the items.
    kind: FrameKind,
    /// Keeps the connection open.
    _connection: Arc<NodeConnection>,
}

/// Why there is no next item.
#[derive(Debug)]
pub(crate) enum ExchangeError {
    /// The stream has ended or was lost.
    Lost(String),
    /// The node violated the protocol.
    Protocol(String),
}

fn violation(problem: impl std::fmt::Display) -> ExchangeError {
    ExchangeError::Protocol(problem.to_string())
}

impl Exchange {
    /// Connects to `node` if necessary, and sends the request.
    pub(crate) async fn open(
        client: &Inner,
        node: NodeId,
        until: Deadline,
        (asked, kind): (FrameKind, FrameKind),
        request: &impl Encode,
    ) -> Result<Self, ClientError> {
        let lost = |problem: String| ClientError::Unreachable { node, problem };
        let connection = client.nodes.connect(node, until).await?;
        let opened = timeout_at(until.at(), connection.open_exchange(asked, request)).await;
        let opened = opened.map_err(|_| lost("too many streams are open".to_owned()))?;
        let reader = opened.map_err(lost)?;
        Ok(Self { reader, kind, _connection: connection })
    }

    /// Waits until something arrives. Cancel-safe.
    pub(crate) async fn read(&mut self) -> Result<(), ExchangeError> {
        match self.reader.read().await {
            Ok(true) => Ok(()),
            Ok(false) => Err(ExchangeError::Lost("the node closed the stream".to_owned())),
            Err(error) => Err(ExchangeError::Lost(error.to_string())),
        }
    }

    /// Waits until the size of the next item is known, in bytes. Calls `arrived` for every piece.
    /// Cancel-safe.
    pub(crate) async fn next_size(&mut self, arrived: impl Fn()) -> Result<usize, ExchangeError> {
        loop {
            if let Some(size) = self.reader.next_size().map_err(violation)? {
                return Ok(size);
            }
            self.read().await?;
            arrived();
        }
    }

    /// Waits for the next item. Calls `arrived` for every piece. Cancel-safe.
    pub(crate) async fn next<T>(&mut self, arrived: impl Fn()) -> Result<T, ExchangeError>
    where
        T: for<'de> BorrowDecode<'de, ()>,
    {
        loop {
            if let Some(frame) = self.reader.next_frame().map_err(violation)? {
                if frame.kind != self.kind {
                    return Err(violation(format!("unexpected frame of kind {:?}", frame.kind)));
                }
                return codec::decode(frame.body).map_err(violation);
            }
            self.read().await?;
            arrived();
        }
    }
}
