//! [`TlsError`]: why credentials or a certificate were rejected.

use std::path::PathBuf;

use starling_clock::NodeId;

/// Why credentials or a peer's certificate were rejected. No connection was made.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file is not PEM, or lacks what is needed.
    #[error("no {wanted} in {origin}: {problem}")]
    Pem {
        /// The file, or a description of the data passed instead.
        origin: String,
        /// What it should contain.
        wanted: &'static str,
        /// What is wrong.
        problem: String,
    },
    /// The authority's certificate cannot be used.
    #[error("invalid authority certificate: {0}")]
    Authority(String),
    /// The certificate cannot be used with this key; usually they do not belong together.
    #[error("invalid certificate or key: {0}")]
    Pair(rustls::Error),
    /// The TLS library lacks features that QUIC needs.
    #[error("cannot set up TLS: {0}")]
    Setup(String),
    /// The node rejected this client's certificate.
    #[error(
        "node {node} rejected this client's certificate ({reason}): use one signed by the cluster's authority"
    )]
    NotAccepted {
        /// The node.
        node: NodeId,
        /// The reason that it gave.
        reason: String,
    },
    /// The certificate at an address is not signed by an authority that this client trusts.
    #[error(
        "{address} is not a node of the cluster that this client's certificates belong to ({reason})"
    )]
    NotTrusted {
        /// The address.
        address: String,
        /// What is wrong with the certificate.
        reason: String,
    },
    /// The peer sent no certificate.
    #[error("the peer sent no certificate")]
    NoPeerCertificate,
    /// The peer's certificate does not name exactly one node or client.
    #[error("the peer's certificate does not identify it: {0}")]
    NotAnIdentity(String),
}
