//! TLS of all connections: credentials from PEM files, and the rustls configurations made of them.
//!
//! Invariants:
//!
//! - Connections use TLS 1.3. Both sides show a certificate signed by the cluster's authority.
//! - A peer is identified by its certificate, never by its address. A node's names are
//!   `node.starling` and `<id>.node.starling`, a client's is `<name>.client.starling`.
//! - A certificate that is listed in [`REVOKED`], beside the file of the authorities, is refused.
//! - Early data (0-RTT) is off, because it could be replayed.
//! - Certificates are checked outside a handshake by the same verifiers: a node's own at its start,
//!   and those of open connections after a change of authorities or revocations.
//!
//! It does not create certificates; the node does.

mod error;
mod identity;

use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite::{
    TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256,
};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use starling_clock::NodeId;

use super::revocation::{Revoked, Revoking};
pub use error::TlsError;
use identity::peer_chain;
pub use identity::{CLIENT_NAME_SIZE_MAX, NODE_NAME, PeerIdentity, client_name, node_name};

/// The optional file with revocation lists, in the directory of [`TlsFiles::authority`].
pub const REVOKED: &str = "revoked.pem";

/// Paths of the credentials, all PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// Certificates of the authorities to trust.
    pub authority: PathBuf,
    /// The certificate of this client or node, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
}

impl TlsFiles {
    /// The files of a node in `directory`: `ca.pem`, `node.pem` and `node.key`.
    pub fn of_node(directory: &Path) -> Self {
        Self::named(directory, "node")
    }

    /// The files of a client in `directory`: `ca.pem`, `client.pem` and `client.key`.
    pub fn of_client(directory: &Path) -> Self {
        Self::named(directory, "client")
    }

    fn named(directory: &Path, name: &str) -> Self {
        Self {
            authority: directory.join("ca.pem"),
            certificate: directory.join(format!("{name}.pem")),
            key: directory.join(format!("{name}.key")),
        }
    }

    /// Reads all three files, and [`REVOKED`] if it exists.
    ///
    /// # Errors
    /// [`TlsError::Read`], with the path of the file.
    pub fn read(&self) -> Result<TlsPem, TlsError> {
        let read = |path: &Path| {
            std::fs::read(path)
                .map_err(|source| TlsError::Read { path: path.to_owned(), source })
                .map(|bytes| (path.display().to_string(), bytes))
        };
        let authority = read(&self.authority)?;
        let revoked = match read(&self.authority.with_file_name(REVOKED)) {
            Err(TlsError::Read { source, .. }) if source.kind() == ErrorKind::NotFound => None,
            revoked => Some(revoked?),
        };
        Ok(TlsPem {
            authority,
            revoked,
            certificate: read(&self.certificate)?,
            key: read(&self.key)?,
        })
    }
}

/// The contents of [`TlsFiles`].
#[derive(Clone, PartialEq, Eq)]
pub struct TlsPem {
    authority: (String, Vec<u8>),
    revoked: Option<(String, Vec<u8>)>,
    certificate: (String, Vec<u8>),
    key: (String, Vec<u8>),
}

impl TlsPem {
    /// The contents of the file of the authorities.
    pub fn authorities(&self) -> &[u8] {
        &self.authority.1
    }
}

impl fmt::Debug for TlsPem {
    /// Omits the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsPem").finish_non_exhaustive()
    }
}

/// A certificate with its private key, and the authorities to trust.
#[derive(Clone)]
pub struct Credentials {
    /// The trusted authorities.
    authorities: Arc<RootCertStore>,
    /// Verifies the certificates of nodes that this side connects to.
    servers: Arc<Revoking<WebPkiServerVerifier>>,
    /// Verifies the certificates of peers that connect to this side.
    clients: Arc<Revoking<dyn ClientCertVerifier>>,
    chain: Vec<CertificateDer<'static>>,
    key: Arc<PrivateKeyDer<'static>>,
}

impl fmt::Debug for Credentials {
    /// Omits the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// Reads credentials from PEM files.
    ///
    /// # Errors
    /// [`TlsError`], with the path of the file.
    pub fn from_files(files: &TlsFiles) -> Result<Self, TlsError> {
        Self::from_read(&files.read()?)
    }

    /// Parses credentials from PEM data in memory.
    ///
    /// # Errors
    /// [`TlsError`] if a part is malformed or missing.
    pub fn from_pem(authority: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let part = |name: &str, bytes: &[u8]| (name.to_owned(), bytes.to_vec());
        Self::from_read(&TlsPem {
            authority: part("the authority's PEM", authority),
            revoked: None,
            certificate: part("the certificate's PEM", certificate),
            key: part("the key's PEM", key),
        })
    }

    /// Parses credentials from files that [`TlsFiles::read`] has read.
    ///
    /// # Errors
    /// [`TlsError`], with the path of the file.
    pub fn from_read(pem: &TlsPem) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for root in certificates(&pem.authority)? {
            roots.add(root).map_err(|error| TlsError::Authority(error.to_string()))?;
        }
        let roots = Arc::new(roots);
        let authorities = Arc::clone(&roots);
        let unusable = |error: &dyn fmt::Display| TlsError::Authority(error.to_string());
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider())
            .build()
            .map_err(|error| unusable(&error))?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider())
            .build()
            .map_err(|error| unusable(&error))?;
        let revoked = Arc::new(pem.revoked.as_ref().map(revoked).transpose()?.unwrap_or_default());
        let servers = Arc::new(Revoking { verifier: servers, revoked: revoked.clone() });
        let clients = Arc::new(Revoking { verifier: clients, revoked });
        let chain = certificates(&pem.certificate)?;
        let key = PrivateKeyDer::from_pem_slice(&pem.key.1)
            .map_err(|error| bad_pem(&pem.key.0, "private key", error.to_string()))?;
        Ok(Self { authorities, servers, clients, chain, key: Arc::new(key) })
    }

    /// The number of trusted authority certificates: at least two while an authority is being
    /// replaced.
    pub fn authorities(&self) -> usize {
        self.authorities.len()
    }

    /// The public keys of the trusted authorities.
    #[doc(hidden)] // for nodes
    pub fn authority_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.authorities.roots.iter().map(|root| root.subject_public_key_info.as_ref())
    }

    /// Checks that this certificate is valid for `node`, as another node would, and returns when it
    /// expires. Times are in seconds since the Unix epoch.
    ///
    /// # Errors
    /// The error that a handshake at `now_s` would fail with.
    pub fn check_node(&self, node: NodeId, now_s: u64) -> Result<u64, rustls::Error> {
        let named = |name: String| {
            ServerName::try_from(name).map_err(|error| rustls::Error::General(error.to_string()))
        };
        let names = [named(node_name(node))?, named(NODE_NAME.to_owned())?];
        let check = |at_s: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(at_s));
            let (own, between) =
                self.chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
            for name in &names {
                self.servers.verify_server_cert(own, between, name, &[], now)?;
            }
            self.clients.verify_client_cert(own, between, now).map(|_| ())
        };
        check(now_s)?;
        // The verifier reports one expired certificate with its expiry. Checking again at that time
        // leads to the earliest expiry, in at most one step per certificate.
        let mut until_s = u64::MAX;
        while let Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after,
            ..
        })) = check(until_s)
            && not_after.as_secs() < until_s
        {
            until_s = not_after.as_secs();
        }
        Ok(until_s)
    }

    /// Whether this certificate has expired or is not valid yet at `now_s`, in seconds since the Unix
    /// epoch.
    #[doc(hidden)] // for the command line
    pub fn is_out_of_date(&self, now_s: u64) -> bool {
        let Some((own, between)) = self.chain.split_first() else { return false };
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
        matches!(
            self.clients.verify_client_cert(own, between, now),
            Err(rustls::Error::InvalidCertificate(
                CertificateError::Expired
                    | CertificateError::ExpiredContext { .. }
                    | CertificateError::NotValidYet
                    | CertificateError::NotValidYetContext { .. }
            ))
        )
    }

    /// Whether this certificate names `host`, a DNS name or an IP address. Returns `false` if it is
    /// not a valid server certificate at `now_s`, in seconds since the Unix epoch.
    pub fn names_host(&self, host: &str, now_s: u64) -> bool {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
        let name = ServerName::try_from(host);
        self.chain.split_first().zip(name.ok()).is_some_and(|((own, between), name)| {
            self.servers.verify_server_cert(own, between, &name, &[], now).is_ok()
        })
    }

    /// Whether the peer of `connection` would still pass a handshake at `now_s`, in seconds since
    /// the Unix epoch.
    pub fn accepts(&self, connection: &quinn::Connection, now_s: u64) -> bool {
        peer_chain(connection).is_ok_and(|chain| self.accepts_chain(&chain, now_s))
    }

    /// Like [`Self::accepts`], for a peer that presented this chain, with its own certificate
    /// first.
    pub fn accepts_chain(&self, chain: &[CertificateDer<'_>], now_s: u64) -> bool {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
        chain.split_first().is_some_and(|(peer, between)| {
            self.clients.verify_client_cert(peer, between, now).is_ok()
        })
    }

    /// The node or client that this certificate names.
    ///
    /// # Errors
    /// [`TlsError::NotAnIdentity`] if the certificate does not name exactly one node or client.
    pub fn identity(&self) -> Result<PeerIdentity, TlsError> {
        PeerIdentity::of_certificate(self.chain.first().ok_or(TlsError::NoPeerCertificate)?)
    }

    /// TLS configuration for accepting connections that speak one of `protocols` (ALPN).
    ///
    /// # Errors
    /// [`TlsError`] if the credentials do not work together.
    pub fn server_crypto(&self, protocols: &[&[u8]]) -> Result<QuicServerConfig, TlsError> {
        let mut config = self.tcp_server(true)?;
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        QuicServerConfig::try_from(config).map_err(|error| TlsError::Setup(error.to_string()))
    }

    /// TLS configuration for accepting connections over TCP, which is also the basis of the QUIC
    /// configuration. With `with_clients`, clients must present a certificate too.
    ///
    /// # Errors
    /// [`TlsError`] if the credentials do not work together.
    pub fn tcp_server(&self, with_clients: bool) -> Result<rustls::ServerConfig, TlsError> {
        let builder = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| TlsError::Setup(error.to_string()))?;
        let builder = if with_clients {
            builder.with_client_cert_verifier(self.clients.clone())
        } else {
            builder.with_no_client_auth()
        };
        builder.with_single_cert(self.chain.clone(), self.key.clone_key()).map_err(TlsError::Pair)
    }

    /// TLS configuration for connecting with `protocol` (ALPN).
    ///
    /// # Errors
    /// [`TlsError`] if the credentials do not work together.
    pub fn client_crypto(&self, protocol: &[u8]) -> Result<QuicClientConfig, TlsError> {
        self.client_crypto_for(&[protocol])
    }

    /// TLS configuration for connecting with any of `protocols` (ALPN).
    ///
    /// # Errors
    /// [`TlsError`] if the credentials do not work together.
    pub fn client_crypto_for(&self, protocols: &[&[u8]]) -> Result<QuicClientConfig, TlsError> {
        let mut config = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| TlsError::Setup(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(self.servers.clone())
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
            .map_err(TlsError::Pair)?;
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        config.enable_early_data = false;
        QuicClientConfig::try_from(config).map_err(|error| TlsError::Setup(error.to_string()))
    }
}

fn certificates(
    (origin, pem): &(String, Vec<u8>),
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bad = |problem| bad_pem(origin, "certificate", problem);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|error| bad(error.to_string()))?;
    if found.is_empty() { Err(bad("the file holds none".to_owned())) } else { Ok(found) }
}

fn revoked((origin, pem): &(String, Vec<u8>)) -> Result<Revoked, TlsError> {
    Revoked::from_pem(pem).map_err(|problem| bad_pem(origin, "revocation list", problem))
}

fn bad_pem(origin: &str, wanted: &'static str, problem: String) -> TlsError {
    TlsError::Pem { origin: origin.to_owned(), wanted, problem }
}

/// Whether a handshake has failed because the two sides have no protocol in common.
pub fn is_other_protocol(error: &quinn::ConnectionError) -> bool {
    /// The alert `no_application_protocol` (RFC 7301).
    const ALERT: u8 = 120;
    let code = match error {
        quinn::ConnectionError::ConnectionClosed(close) => close.error_code,
        quinn::ConnectionError::TransportError(error) => error.code,
        _ => return false,
    };
    code == quinn::TransportErrorCode::crypto(ALERT)
}

/// The cryptography of every TLS connection, from the library *ring*.
#[expect(
    deprecated,
    reason = "*ring* lacks post-quantum key exchange, but the other provider of rustls brings a \
              large C library into every program that uses this client"
)]
pub fn cryptography() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// For QUIC, with AES-128 first: it is as fast as the others everywhere, and QUIC's first packets need
/// it.
fn provider() -> Arc<CryptoProvider> {
    let suites =
        [TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256];
    let mut provider = cryptography();
    provider.cipher_suites = suites.to_vec();
    Arc::new(provider)
}

/// The protocol (ALPN) that both sides of `connection` negotiated.
pub fn negotiated_protocol(connection: &quinn::Connection) -> Option<Vec<u8>> {
    connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol
}
