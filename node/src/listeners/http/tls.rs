//! [`Tls`]: the certificate that HTTP shows, which is the node's or one of its own.
//!
//! Invariants:
//!
//! - A node does not start with a certificate that it cannot use.
//! - A renewed certificate is shown within [`RELOAD_MS`]. If it is unusable, the old one stays.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use starling_client::Credentials;
use tokio::sync::watch;

use crate::config::HttpConfig;
use crate::error::NodeError;
use crate::io::time::Clock;
use crate::tls::chain_end;

/// The name of HTTP/2 in ALPN.
pub(super) const HTTP2: &[u8] = b"h2";
/// How long a certificate is used before it is read again, in milliseconds.
pub(super) const RELOAD_MS: u64 = 10_000;

/// The TLS configuration, reloaded as certificates are renewed.
#[derive(Debug)]
pub(crate) struct Tls {
    /// The certificate and its key; `None`: the node's.
    files: Option<(PathBuf, PathBuf)>,
    server: Arc<ServerConfig>,
    /// When the certificate in `files` expires, in seconds since the Unix epoch.
    end: Arc<AtomicU64>,
    age: Clock,
}

impl Tls {
    /// `None` if HTTP is served without TLS.
    ///
    /// # Errors
    /// The settings do not fit together, or the files are unusable.
    pub(crate) fn load(config: &HttpConfig, node: &Credentials) -> Result<Option<Self>, NodeError> {
        let wrong = |problem: &str| Err(NodeError::HttpTls(problem.to_owned()));
        let files = match (config.tls_cert.clone(), config.tls_key.clone()) {
            _ if !config.enabled => return Ok(None),
            (None, None) if !config.tls => return Ok(None),
            (None, None) => None,
            _ if !config.tls => {
                return wrong("http.tls_cert or http.tls_key is set, but http.tls is off");
            }
            (Some(cert), Some(key)) => Some((cert, key)),
            _ => return wrong("set both http.tls_cert and http.tls_key, or neither"),
        };
        let end = Arc::new(AtomicU64::new(u64::MAX));
        let server = server(files.as_ref(), node, &end).map_err(NodeError::HttpTls)?;
        Ok(Some(Self { files, server, end, age: Clock::start() }))
    }

    /// When the certificate in use expires, also after it is renewed; `None` if it is the node's.
    pub(crate) fn own_end(&self) -> Option<Arc<AtomicU64>> {
        self.files.is_some().then(|| Arc::clone(&self.end))
    }

    /// The configuration for a new connection.
    pub(super) fn current(&mut self, node: &mut watch::Receiver<Credentials>) -> Arc<ServerConfig> {
        if node.has_changed().unwrap_or(false) || RELOAD_MS * 1000 <= self.age.mono().0 {
            self.age = Clock::start();
            let node = node.borrow_and_update().clone();
            match server(self.files.as_ref(), &node, &self.end) {
                Ok(server) => self.server = server,
                Err(problem) => tracing::error!(problem, "HTTP keeps its old certificate"),
            }
        }
        Arc::clone(&self.server)
    }
}

/// The same configuration for a connection that may not use HTTP/2.
pub(super) fn without_http2(mut server: Arc<ServerConfig>) -> Arc<ServerConfig> {
    Arc::make_mut(&mut server).alpn_protocols.retain(|protocol| protocol != HTTP2);
    server
}

/// If `files` are usable, sets `end` to when their certificate expires.
fn server(
    files: Option<&(PathBuf, PathBuf)>,
    node: &Credentials,
    end: &AtomicU64,
) -> Result<Arc<ServerConfig>, String> {
    let mut server = match files {
        Some((cert, key)) => {
            let (server, until_s) = of_files(cert, key)?;
            end.store(until_s, Ordering::Relaxed);
            server
        }
        None => node.tcp_server(false).map_err(|error| error.to_string())?,
    };
    server.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(server))
}

fn of_files(cert: &Path, key: &Path) -> Result<(ServerConfig, u64), String> {
    let (cert_name, key_name) = (cert.display(), key.display());
    let chain =
        CertificateDer::pem_file_iter(cert).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let chain =
        chain.map_err(|error| format!("cannot read http.tls_cert, {cert_name}: {error}"))?;
    if chain.is_empty() {
        return Err(format!("http.tls_cert, {cert_name}, has no certificate in PEM"));
    }
    let key = PrivateKeyDer::from_pem_file(key)
        .map_err(|error| format!("cannot read http.tls_key, {key_name}: {error}"))?;
    let until_s = chain_end(&chain).unwrap_or(u64::MAX);
    ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map(|server| (server, until_s))
        .map_err(|error| format!("{key_name} cannot be used with {cert_name}: {error}"))
}
