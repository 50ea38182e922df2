//! [`ConnectionError`]: why the connection of a client ended.

use std::io;
use std::net::SocketAddr;

use starling_client::TlsError;

use super::protocol::Malformed;
use crate::io::repeats::Repeats;

static CLOSED: Repeats = Repeats::new();

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("too slow")]
    Slow(#[from] tokio::time::error::Elapsed),
    #[error(
        "a request of {0} bytes: it is over kafka.request_size_max, or the client does not follow kafka.security"
    )]
    Size(i32),
    #[error("it is slow, and others wait for the memory that it holds")]
    InTheWay,
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("request {0} in version {1} is not served")]
    Unsupported(i16, i16),
    /// It may have repeated its request elsewhere, and gone on from there.
    #[error("the client left before its request was read")]
    Left,
    #[error(
        "the node has not read the users or keyspaces yet, or lacks the logins that the cluster requires"
    )]
    Unready,
    #[error("the client did not say who it is, or was wrong")]
    Unidentified,
    #[error("its certificate is not accepted any more")]
    Distrusted,
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl ConnectionError {
    /// Warns if the node has closed the connection for a reason that the client cannot be told.
    pub(super) fn log(&self, address: SocketAddr) {
        if matches!(self, Self::Size(_) | Self::InTheWay | Self::Malformed(_))
            && let Some(times) = CLOSED.note(&std::mem::discriminant(self))
        {
            tracing::warn!(%address, error = %self, times, "closed the connection of a Kafka client");
        } else {
            tracing::debug!(%address, error = %self, "a connection of a Kafka client ended");
        }
    }
}
