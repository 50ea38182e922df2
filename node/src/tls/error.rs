//! [`TlsError`]: why certificates cannot be created or used.

use std::io;
use std::path::{Path, PathBuf};

use starling_client::transport::tls::{CLIENT_NAME_SIZE_MAX, NODE_NAME};
use starling_clock::NodeId;

/// Certificates that cannot be created or used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file does not exist.
    #[error("{path} is missing: create it with `starling cert`, or use --tls-dir to name the directory", path = path.display())]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The directory has no authority.
    #[error("there is no certificate authority in {dir}: create one with `starling cert ca --dir {dir}`, or check the name", dir = .0.display())]
    NoAuthority(PathBuf),
    /// A file cannot be read, or has invalid contents.
    #[error("{path} cannot be used: {reason}", path = path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// A file cannot be written.
    #[error("{path} cannot be written: {source}", path = path.display())]
    Unwritable {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file already exists and was not changed.
    #[error("{path} already exists and is never overwritten: remove it if it is no longer needed", path = path.display())]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// The key does not belong to the certificate.
    #[error("{key} is not the private key of {cert}: use a certificate and a key that were created together", key = key.display(), cert = cert.display())]
    Mismatched {
        /// The certificate.
        cert: PathBuf,
        /// The key.
        key: PathBuf,
    },
    /// The certificate was signed by another authority.
    #[error("{cert} was not signed by {ca}: use certificates of the same authority", cert = cert.display(), ca = ca.display())]
    Foreign {
        /// The certificate.
        cert: PathBuf,
        /// The authority's certificate.
        ca: PathBuf,
    },
    /// The certificate belongs to another node, or to a client.
    #[error("{cert} is not a certificate for node {node}: create one with `starling cert node --id {node}`. If you use your own authority, it must name {NODE_NAME} and {node}.{NODE_NAME}, no other node, and allow both server and client authentication", cert = cert.display())]
    WrongNode {
        /// The certificate.
        cert: PathBuf,
        /// The node that needs one.
        node: NodeId,
    },
    /// The certificate is not valid at this time.
    #[error("{cert}, or a certificate between it and its authority, has expired or is not valid yet: replace it, or correct this machine's clock", cert = cert.display())]
    Expired {
        /// The certificate.
        cert: PathBuf,
    },
    /// The certificate is on a revocation list.
    #[error("{cert} is revoked: create a new certificate with `starling cert node`", cert = cert.display())]
    Revoked {
        /// The certificate.
        cert: PathBuf,
    },
    /// Invalid name for a client.
    #[error(
        "{0:?} is not a valid client name: use 1 to {CLIENT_NAME_SIZE_MAX} of a-z, 0-9, - and _"
    )]
    ClientName(String),
    /// Invalid host of a node.
    #[error(
        "{0:?} is not a valid host: use a DNS name that does not end with .starling, or an IP address"
    )]
    Host(String),
    /// The cryptography library failed.
    #[error("cannot create a certificate: {0}")]
    Generate(#[from] rcgen::Error),
}

pub(super) fn unreadable(path: &Path, reason: &dyn std::fmt::Display) -> TlsError {
    TlsError::Unreadable { path: path.to_owned(), reason: reason.to_string() }
}
