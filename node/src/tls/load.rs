//! Reads a node's certificates, and checks them before use.

use std::io;
use std::path::Path;

use rustls::CertificateError;
use starling_client::transport::{Credentials, PeerIdentity, TlsFiles, TlsPem};
use starling_clock::NodeId;

use super::error::{TlsError, unreadable};

/// Valid certificates of a node.
#[derive(Debug)]
pub struct NodeCertificates {
    /// For its connections.
    pub credentials: Credentials,
    /// The contents of the files.
    pub pem: TlsPem,
    /// The earliest expiry between the node's certificate and its authority, in seconds since the
    /// Unix epoch.
    pub until_s: u64,
}

/// Reads and checks the certificates of `node`, with the same code as a handshake: with all
/// authorities of the file, and the intermediate certificates. `now_s` is in seconds since the Unix
/// epoch.
///
/// # Errors
/// [`TlsError`] with what to do.
pub fn load_node(files: &TlsFiles, node: NodeId, now_s: u64) -> Result<NodeCertificates, TlsError> {
    let cert = || files.certificate.clone();
    let checked = files.read().and_then(|pem| {
        let credentials = Credentials::from_read(&pem)?;
        credentials.server_crypto(&[])?;
        Ok((pem, credentials))
    });
    let (pem, credentials) = checked.map_err(|error| of_files(files, error))?;
    match credentials.check_node(node, now_s) {
        Ok(_) if credentials.identity().ok() != Some(PeerIdentity::Node(node)) => {
            Err(TlsError::WrongNode { cert: cert(), node })
        }
        Ok(until_s) => Ok(NodeCertificates { credentials, pem, until_s }),
        Err(rustls::Error::InvalidCertificate(error)) => Err(match error {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                TlsError::Foreign { cert: cert(), ca: files.authority.clone() }
            }
            CertificateError::NotValidForName
            | CertificateError::NotValidForNameContext { .. }
            | CertificateError::InvalidPurpose
            | CertificateError::InvalidPurposeContext { .. } => {
                TlsError::WrongNode { cert: cert(), node }
            }
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => TlsError::Expired { cert: cert() },
            CertificateError::Revoked => TlsError::Revoked { cert: cert() },
            error => unreadable(&files.certificate, &error),
        }),
        Err(error) => Err(unreadable(&files.certificate, &error)),
    }
}

/// Converts an error of the transport into one that names the file to fix.
fn of_files(files: &TlsFiles, error: starling_client::TlsError) -> TlsError {
    use starling_client::TlsError as Transport;
    match error {
        Transport::Read { path, source } if source.kind() == io::ErrorKind::NotFound => {
            TlsError::Missing { path }
        }
        Transport::Read { path, source } => unreadable(&path, &source),
        Transport::Pem { origin, wanted, problem } => {
            unreadable(Path::new(&origin), &format!("no {wanted}: {problem}"))
        }
        Transport::Authority(problem) => unreadable(&files.authority, &problem),
        Transport::Pair(rustls::Error::InconsistentKeys(_)) => {
            TlsError::Mismatched { cert: files.certificate.clone(), key: files.key.clone() }
        }
        Transport::Pair(error) => unreadable(&files.key, &error),
        error => unreadable(&files.certificate, &error),
    }
}
