//! [`ConnectionError`]: why the connection of a client ended.

use std::io;

use starling_client::TlsError;

use super::protocol::Malformed;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("too slow")]
    Slow(#[from] tokio::time::error::Elapsed),
    #[error("a request of {0} bytes")]
    Size(i32),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("request {0} in version {1} is not served")]
    Unsupported(i16, i16),
    /// It may have repeated its request elsewhere, and gone on from there.
    #[error("the client left before its request was read")]
    Left,
    #[error("the node has not read the users or keyspaces yet")]
    Unready,
    #[error("the client did not say who it is, or was wrong")]
    Unidentified,
    #[error("its certificate is not accepted any more")]
    Distrusted,
    #[error(transparent)]
    Tls(#[from] TlsError),
}
