//! [`Tls`]: the certificate that HTTP shows, which is the node's or one of its own.
//!
//! Invariants:
//!
//! - A node does not start with a certificate that it cannot use.
//! - A renewed certificate is shown within [`RELOAD_MS`]. If it is unusable, the old one stays.
//! - A certificate that is valid is never replaced by one that has expired or is not valid yet.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use starling_client::Credentials;
use starling_client::transport::tls::cryptography;
use tokio::sync::watch;

use crate::config::HttpConfig;
use crate::error::NodeError;
use crate::io::time::{Clock, utc, wall_s};
use crate::tls::{chain_end, chain_start};

/// The name of HTTP/2 in ALPN.
pub(super) const HTTP2: &[u8] = b"h2";
/// How long a certificate is used before it is read again, in milliseconds.
pub(super) const RELOAD_MS: u64 = 10_000;

/// When a certificate is valid, in seconds since the Unix epoch.
type Validity = RangeInclusive<u64>;

/// The TLS configuration, reloaded as certificates are renewed.
#[derive(Debug)]
pub(crate) struct Tls {
    /// The certificate and its key; `None`: the node's.
    files: Option<(PathBuf, PathBuf)>,
    server: Arc<ServerConfig>,
    validity: Validity,
    /// The end of `validity`, for the node's health.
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
        let (server, validity) = server(files.as_ref(), node).map_err(NodeError::HttpTls)?;
        let end = Arc::new(AtomicU64::new(*validity.end()));
        Ok(Some(Self { files, server, validity, end, age: Clock::start() }))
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
            if let Err(problem) = self.reload(&node, wall_s()) {
                tracing::error!(problem, "HTTP keeps its old certificate");
            }
        }
        Arc::clone(&self.server)
    }

    fn reload(&mut self, node: &Credentials, now_s: u64) -> Result<(), String> {
        let (server, validity) = server(self.files.as_ref(), node)?;
        if self.validity.contains(&now_s) && !validity.contains(&now_s) {
            let [start, end] =
                [validity.start(), validity.end()].map(|time_s| utc(time_s.saturating_mul(1000)));
            return Err(format!("the new http.tls_cert is valid only from {start} until {end}"));
        }
        self.end.store(*validity.end(), Ordering::Relaxed);
        self.server = server;
        self.validity = validity;
        Ok(())
    }
}

/// The same configuration for a connection that may not use HTTP/2.
pub(super) fn without_http2(mut server: Arc<ServerConfig>) -> Arc<ServerConfig> {
    Arc::make_mut(&mut server).alpn_protocols.retain(|protocol| protocol != HTTP2);
    server
}

fn server(
    files: Option<&(PathBuf, PathBuf)>,
    node: &Credentials,
) -> Result<(Arc<ServerConfig>, Validity), String> {
    let (mut server, validity) = match files {
        Some((cert, key)) => of_files(cert, key)?,
        // The node checks the dates of its own certificate before it uses one.
        None => (node.tcp_server(false).map_err(|error| error.to_string())?, 0..=u64::MAX),
    };
    server.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
    Ok((Arc::new(server), validity))
}

fn of_files(cert: &Path, key: &Path) -> Result<(ServerConfig, Validity), String> {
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
    let validity = chain_start(&chain).unwrap_or(0)..=chain_end(&chain).unwrap_or(u64::MAX);
    ServerConfig::builder_with_provider(Arc::new(cryptography()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map(|server| (server, validity))
        .map_err(|error| format!("{key_name} cannot be used with {cert_name}: {error}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use starling_clock::NodeId;

    use super::*;
    use crate::tls::{AUTHORITY_CERT, Authority};

    #[test]
    fn a_valid_certificate_is_replaced_only_by_another_valid_one() {
        const NOW_S: u64 = 1_767_225_600;
        const YEAR_S: u64 = 365 * 24 * 60 * 60;
        let dir = tempfile::tempdir().unwrap();
        let cert = dir.path().join("http.pem");
        let key = dir.path().join("http.key");
        let authority = Authority::create(dir.path(), "test", NOW_S).unwrap();
        let authority_pem = fs::read(dir.path().join(AUTHORITY_CERT)).unwrap();
        let issue = |at_s: u64| {
            let issued = authority.issue_node(NodeId(1), &[], at_s).unwrap();
            fs::write(&cert, &issued.cert_pem).unwrap();
            fs::write(&key, &issued.key_pem).unwrap();
            Credentials::from_pem(&authority_pem, issued.cert_pem.as_ref(), issued.key_pem.as_ref())
                .unwrap()
        };
        let node = issue(NOW_S);
        assert!(!node.is_out_of_date(NOW_S));
        let config = HttpConfig {
            tls: true,
            tls_cert: Some(cert.clone()),
            tls_key: Some(key.clone()),
            ..HttpConfig::default()
        };
        let mut tls = Tls::load(&config, &node).unwrap().unwrap();
        let first = Arc::clone(&tls.server);
        for issued_s in [NOW_S - 20 * YEAR_S, NOW_S + YEAR_S] {
            assert!(issue(issued_s).is_out_of_date(NOW_S));
            assert!(tls.reload(&node, NOW_S).unwrap_err().contains("valid only from"));
            assert!(Arc::ptr_eq(&tls.server, &first));
        }
        let first_end = tls.end.load(Ordering::Relaxed);
        tls.reload(&node, NOW_S + YEAR_S).unwrap();
        assert!(!Arc::ptr_eq(&tls.server, &first));
        assert_eq!(tls.end.load(Ordering::Relaxed), first_end + YEAR_S);
    }
}
