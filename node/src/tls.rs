//! Certificate files: creates them, and checks them before use.
//!
//! A node's certificate has the names `node.starling` and `<id>.node.starling`, and possibly its
//! hosts; a client's has `<name>.client.starling`. One authority signs all certificates of a
//! cluster: its key can create members, so it need not be on any node.
//!
//! Invariants:
//!
//! - Existing files are never modified, but for the revocation list. Files appear atomically.
//! - Keys are readable only by their owner (mode 0600), from the first byte on.
//! - Two processes that create certificates in the same directory at once end up with one
//!   authority.
//!
//! `starling_client::transport` configures TLS itself. This module does not read the time: `now_s`
//! is an argument.

mod revocation;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::CertificateError;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use starling_client::transport::tls::{CLIENT_NAME_SIZE_MAX, NODE_NAME, client_name, node_name};
use starling_client::transport::{Credentials, PeerIdentity, TlsFiles, TlsPem};
use starling_clock::NodeId;

pub use revocation::{copy_revoked, revoke};
pub use starling_client::transport::tls::REVOKED;

/// The authority's certificate, in a directory of certificates.
pub const AUTHORITY_CERT: &str = "ca.pem";
/// The authority's key.
pub const AUTHORITY_KEY: &str = "ca.key";
/// The certificate of only the new authority, next to an [`AUTHORITY_CERT`] that also has the one
/// it replaces.
pub const AUTHORITY_NEW_CERT: &str = "ca-new.pem";
/// A node's certificate.
pub const NODE_CERT: &str = "node.pem";
/// A node's key.
pub const NODE_KEY: &str = "node.key";
/// A client's certificate.
pub const CLIENT_CERT: &str = "client.pem";
/// A client's key.
pub const CLIENT_KEY: &str = "client.key";

const LOCK: &str = ".lock";
/// Hosts in development certificates.
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// Certificates are valid from a day before they are created, for clocks that are behind.
const VALID_BEFORE_S: u64 = 24 * 60 * 60;
/// Ten years.
const VALID_FOR_S: u64 = 10 * 365 * 24 * 60 * 60;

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

/// A certificate and its key, in PEM.
#[derive(Clone)]
pub struct Issued {
    /// The certificate.
    pub cert_pem: String,
    /// The key. A secret.
    pub key_pem: String,
}

/// The authority that signs the certificates of a cluster.
pub struct Authority {
    /// The certificates to trust: the authority's own, and while it replaces another authority,
    /// that one's too.
    cert_pem: String,
    own: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates an authority and writes [`AUTHORITY_CERT`] and [`AUTHORITY_KEY`] to `dir`.
    ///
    /// # Errors
    /// [`TlsError::Exists`] if either exists; nothing is written then.
    pub fn create(dir: &Path, cluster: &str, now_s: u64) -> Result<Self, TlsError> {
        let _lock = lock(dir)?;
        Self::create_locked(dir, cluster, now_s)
    }

    /// Creates an authority that replaces the one in `old`. Its [`AUTHORITY_CERT`] has both
    /// certificates, so that nodes with this file trust the certificates of both.
    /// [`AUTHORITY_NEW_CERT`] is for later, when all certificates have been renewed. What the old
    /// authority has revoked stays revoked.
    ///
    /// # Errors
    /// As [`Self::create`]; [`TlsError`] if there is no authority in `old`.
    pub fn replace(dir: &Path, old: &Path, cluster: &str, now_s: u64) -> Result<Self, TlsError> {
        let old_pem = Self::open(old)?.cert_pem;
        let _lock = lock(dir)?;
        for name in [AUTHORITY_NEW_CERT, AUTHORITY_CERT, AUTHORITY_KEY] {
            let path = dir.join(name);
            if path.exists() {
                return Err(TlsError::Exists { path });
            }
        }
        let (mut authority, issued) = Self::generate(cluster, now_s)?;
        write_new(&dir.join(AUTHORITY_NEW_CERT), &issued.cert_pem, 0o644)?;
        copy_revoked(old, dir)?;
        authority.cert_pem += &old_pem;
        let both = Issued { cert_pem: authority.cert_pem.clone(), key_pem: issued.key_pem };
        write_pair(dir, (AUTHORITY_CERT, AUTHORITY_KEY), &both)?;
        Ok(authority)
    }

    fn create_locked(dir: &Path, cluster: &str, now_s: u64) -> Result<Self, TlsError> {
        let (authority, issued) = Self::generate(cluster, now_s)?;
        write_pair(dir, (AUTHORITY_CERT, AUTHORITY_KEY), &issued)?;
        Ok(authority)
    }

    fn generate(cluster: &str, now_s: u64) -> Result<(Self, Issued), TlsError> {
        let mut params = params(Vec::new(), &format!("Starling authority of {cluster}"), now_s)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        let certificate = params.self_signed(&key)?;
        let (cert_pem, own) = (certificate.pem(), certificate.der().clone());
        let issued = Issued { cert_pem: cert_pem.clone(), key_pem: key.serialize_pem() };
        Ok((Self { cert_pem, own, issuer: Issuer::new(params, key) }, issued))
    }

    /// Opens the authority in `dir`, from [`AUTHORITY_CERT`] and [`AUTHORITY_KEY`].
    ///
    /// # Errors
    /// [`TlsError`] if they are missing or not an authority's.
    pub fn open(dir: &Path) -> Result<Self, TlsError> {
        let (cert_path, key_path) = (dir.join(AUTHORITY_CERT), dir.join(AUTHORITY_KEY));
        if !cert_path.exists() {
            return Err(TlsError::NoAuthority(dir.to_owned()));
        }
        let cert_pem = read_text(&cert_path)?;
        let key = KeyPair::from_pem(&read_text(&key_path)?)
            .map_err(|error| unreadable(&key_path, &error))?;
        let certificates: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(cert_pem.as_bytes()).collect();
        let certificates = certificates.map_err(|error| unreadable(&cert_path, &error))?;
        if certificates.is_empty() {
            return Err(unreadable(&cert_path, &"there is no certificate in it"));
        }
        let provider = rustls::crypto::ring::default_provider();
        let key_der = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes())
            .map_err(|error| unreadable(&key_path, &error))?;
        // While an authority is being replaced the file has several certificates: the one that
        // matches the key signs.
        let is_own = |certificate: &&CertificateDer<'static>| {
            let pair = (vec![(*certificate).clone()], key_der.clone_key());
            CertifiedKey::from_der(pair.0, pair.1, &provider).is_ok()
        };
        let Some(own) = certificates.iter().find(is_own) else {
            return Err(TlsError::Mismatched { cert: cert_path, key: key_path });
        };
        let issuer =
            Issuer::from_ca_cert_der(own, key).map_err(|error| unreadable(&cert_path, &error))?;
        Ok(Self { cert_pem, own: own.clone(), issuer })
    }

    /// The authority's certificate, for verification.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Issues a certificate for a node, valid for both ends of a connection between nodes. `hosts`
    /// are its DNS names and IP addresses, which clients of Kafka's protocol check.
    ///
    /// # Errors
    /// [`TlsError::Host`], [`TlsError::Generate`].
    pub fn issue_node(&self, node: NodeId, hosts: &[&str], now_s: u64) -> Result<Issued, TlsError> {
        let mut names = vec![NODE_NAME.to_owned(), node_name(node)];
        for &host in hosts {
            // Names below `starling` say who a node or client is.
            if ServerName::try_from(host).is_err() || host.ends_with(".starling") {
                return Err(TlsError::Host(host.to_owned()));
            }
            names.push(host.to_owned());
        }
        let mut params = params(names, &format!("Starling node {node}"), now_s)?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params)
    }

    /// Issues a certificate for the client `name`.
    ///
    /// # Errors
    /// [`TlsError::ClientName`], [`TlsError::Generate`].
    pub fn issue_client(&self, name: &str, now_s: u64) -> Result<Issued, TlsError> {
        let Some(full_name) = client_name(name) else {
            return Err(TlsError::ClientName(name.to_owned()));
        };
        let mut params = params(vec![full_name], &format!("Starling client {name}"), now_s)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params)
    }

    fn issue(&self, mut params: CertificateParams) -> Result<Issued, TlsError> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let cert_pem = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Issued { cert_pem, key_pem: key.serialize_pem() })
    }
}

/// Writes a certificate and its key to `dir` under these names, the key first: if the certificate
/// exists, so does the key.
///
/// # Errors
/// [`TlsError::Exists`] if either exists; nothing is written then.
pub fn write_pair(dir: &Path, (cert, key): (&str, &str), issued: &Issued) -> Result<(), TlsError> {
    let (cert, key) = (dir.join(cert), dir.join(key));
    for path in [&cert, &key] {
        if path.exists() {
            return Err(TlsError::Exists { path: path.clone() });
        }
    }
    make_dir(dir)?;
    write_new(&key, &issued.key_pem, 0o600)?;
    write_new(&cert, &issued.cert_pem, 0o644)
}

/// Writes the authority's certificate to `dir`, next to that of a node or client.
///
/// # Errors
/// [`TlsError::Exists`] if there is one.
pub fn write_authority_cert(dir: &Path, authority: &Authority) -> Result<(), TlsError> {
    make_dir(dir)?;
    write_new(&dir.join(AUTHORITY_CERT), authority.cert_pem(), 0o644)
}

/// Creates the development certificates that `dir` lacks: an authority, the node's certificate, and
/// one for a client called `development`.
///
/// # Errors
/// [`TlsError`]. Existing files are neither changed nor checked.
pub fn ensure_development(
    dir: &Path,
    cluster: &str,
    node: NodeId,
    now_s: u64,
) -> Result<(), TlsError> {
    let _lock = lock(dir)?;
    let missing = |name: &str| !dir.join(name).exists();
    if !missing(NODE_CERT) && !missing(AUTHORITY_CERT) {
        return Ok(());
    }
    let authority = if missing(AUTHORITY_CERT) && missing(NODE_CERT) {
        // A crash between the two leaves a key without its certificate, which has signed nothing.
        remove_orphan(dir, AUTHORITY_CERT, AUTHORITY_KEY)?;
        Authority::create_locked(dir, cluster, now_s)?
    } else {
        Authority::open(dir)?
    };
    if missing(CLIENT_CERT) {
        remove_orphan(dir, CLIENT_CERT, CLIENT_KEY)?;
        let issued = authority.issue_client("development", now_s)?;
        write_pair(dir, (CLIENT_CERT, CLIENT_KEY), &issued)?;
    }
    remove_orphan(dir, NODE_CERT, NODE_KEY)?;
    write_pair(dir, (NODE_CERT, NODE_KEY), &authority.issue_node(node, &LOCAL_HOSTS, now_s)?)
}

fn remove_orphan(dir: &Path, cert: &str, key: &str) -> Result<(), TlsError> {
    let path = dir.join(key);
    if dir.join(cert).exists() || !path.exists() {
        return Ok(());
    }
    fs::remove_file(&path).map_err(|source| TlsError::Unwritable { path, source })
}

fn params(
    names: Vec<String>,
    common_name: &str,
    now_s: u64,
) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, common_name);
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let at = |s: u64| epoch + since_epoch(s);
    params.not_before = at(now_s.saturating_sub(VALID_BEFORE_S));
    params.not_after = at(now_s.saturating_add(VALID_FOR_S));
    Ok(params)
}

/// A clock beyond the year 9999 must not cause a panic; its certificates are not valid.
fn since_epoch(s: u64) -> Duration {
    Duration::from_secs(s.min(8_000 * 365 * 24 * 60 * 60))
}

/// Held while files are created in `dir`; released when dropped.
fn lock(dir: &Path) -> Result<File, TlsError> {
    make_dir(dir)?;
    let path = dir.join(LOCK);
    let error = |source| TlsError::Unwritable { path: path.clone(), source };
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path)
        .map_err(error)?;
    file.lock().map_err(error)?;
    Ok(file)
}

fn make_dir(dir: &Path) -> Result<(), TlsError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|source| TlsError::Unwritable { path: dir.to_owned(), source })
}

/// Writes a new file atomically, without replacing another.
fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    write_with(path, text, mode, |from, to| fs::hard_link(from, to))
}

/// Writes a file under a temporary name, and has `place` give it its own.
fn write_with(
    path: &Path,
    text: &str,
    mode: u32,
    place: impl Fn(&Path, &Path) -> io::Result<()>,
) -> Result<(), TlsError> {
    let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
    let write = || -> io::Result<()> {
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(true)
            .write(true)
            .mode(mode)
            .open(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        place(&temporary, path)?;
        path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
    };
    let written = write();
    // A leftover in either case, and harmless if it cannot be removed.
    let _ = fs::remove_file(&temporary);
    written.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => TlsError::Exists { path: path.to_owned() },
        _ => TlsError::Unwritable { path: path.to_owned(), source },
    })
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => TlsError::Missing { path: path.to_owned() },
        _ => unreadable(path, &error),
    })
}

fn read_text(path: &Path) -> Result<String, TlsError> {
    String::from_utf8(read(path)?).map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &Path, reason: &dyn std::fmt::Display) -> TlsError {
    TlsError::Unreadable { path: path.to_owned(), reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// 2026-01-01.
    const NOW_S: u64 = 1_767_225_600;
    const NODE: NodeId = NodeId(7);
    const DAY_S: u64 = 24 * 60 * 60;

    #[test]
    fn development_certificates_are_made_once_and_fit() {
        let dir = tempfile::tempdir().unwrap();
        let tls = dir.path().join("tls");
        ensure_development(&tls, "test", NODE, NOW_S).unwrap();
        load_node(&TlsFiles::of_node(&tls), NODE, NOW_S).unwrap();
        let before = fs::read(tls.join(NODE_CERT)).unwrap();
        ensure_development(&tls, "test", NODE, NOW_S + 1).unwrap();
        assert_eq!(fs::read(tls.join(NODE_CERT)).unwrap(), before);
        for key in [AUTHORITY_KEY, NODE_KEY, CLIENT_KEY] {
            assert_eq!(fs::metadata(tls.join(key)).unwrap().permissions().mode() & 0o777, 0o600);
        }
        let leftovers = fs::read_dir(&tls).unwrap().filter(|entry| {
            entry.as_ref().unwrap().file_name().to_string_lossy().ends_with(".tmp")
        });
        assert_eq!(leftovers.count(), 0);
    }

    #[test]
    fn a_host_cannot_be_another_node() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create(dir.path(), "test", NOW_S).unwrap();
        let hosts = ["db-7.example.com", "192.0.2.7", "::1"];
        let Issued { cert_pem, key_pem } = authority.issue_node(NODE, &hosts, NOW_S).unwrap();
        let ca = authority.cert_pem.as_bytes();
        let issued = Credentials::from_pem(ca, cert_pem.as_bytes(), key_pem.as_bytes()).unwrap();
        assert!(hosts.iter().all(|host| issued.names_host(host, NOW_S)));
        assert!(!issued.names_host("db-8.example.com", NOW_S) && !issued.names_host("", NOW_S));
        for host in ["8.node.starling", "root.client.starling", "a b", ""] {
            let error = authority.issue_node(NODE, &[host], NOW_S).err();
            assert!(matches!(error, Some(TlsError::Host(_))), "{host}");
        }
    }

    #[test]
    fn two_at_once_end_with_one_authority() {
        let dir = tempfile::tempdir().unwrap();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| ensure_development(dir.path(), "test", NODE, NOW_S).unwrap());
            }
        });
        load_node(&TlsFiles::of_node(dir.path()), NODE, NOW_S).unwrap();
    }

    #[test]
    fn a_crash_between_key_and_certificate_is_mended() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(AUTHORITY_KEY), "half").unwrap();
        fs::write(dir.path().join(NODE_KEY), "half").unwrap();
        ensure_development(dir.path(), "test", NODE, NOW_S).unwrap();
        load_node(&TlsFiles::of_node(dir.path()), NODE, NOW_S).unwrap();
    }

    #[test]
    fn nothing_is_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create(dir.path(), "test", NOW_S).unwrap();
        let again = Authority::create(dir.path(), "test", NOW_S);
        assert!(matches!(again, Err(TlsError::Exists { .. })));
        let issued = authority.issue_node(NODE, &[], NOW_S).unwrap();
        write_pair(dir.path(), (NODE_CERT, NODE_KEY), &issued).unwrap();
        let again = write_pair(dir.path(), (NODE_CERT, NODE_KEY), &issued);
        assert!(matches!(again, Err(TlsError::Exists { .. })));
    }

    #[test]
    fn what_does_not_fit_is_told_apart() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        ensure_development(dir.path(), "test", NODE, NOW_S).unwrap();
        ensure_development(other.path(), "test", NODE, NOW_S).unwrap();
        let files = TlsFiles::of_node(dir.path());
        let check = |files: &TlsFiles| load_node(files, NODE, NOW_S).unwrap_err();

        let authority = other.path().join(AUTHORITY_CERT);
        assert!(matches!(
            check(&TlsFiles { authority, ..files.clone() }),
            TlsError::Foreign { .. }
        ));
        let key = other.path().join(NODE_KEY);
        assert!(matches!(check(&TlsFiles { key, ..files.clone() }), TlsError::Mismatched { .. }));
        let certificate = dir.path().join("nowhere.pem");
        assert!(matches!(
            check(&TlsFiles { certificate, ..files.clone() }),
            TlsError::Missing { .. }
        ));
        let certificate = files.key.clone();
        assert!(matches!(
            check(&TlsFiles { certificate, ..files.clone() }),
            TlsError::Unreadable { .. }
        ));
        let (certificate, key) = (dir.path().join(CLIENT_CERT), dir.path().join(CLIENT_KEY));
        let client = TlsFiles { certificate, key, ..files.clone() };
        assert!(matches!(check(&client), TlsError::WrongNode { .. }));

        let error = load_node(&files, NodeId(8), NOW_S).unwrap_err();
        assert!(matches!(error, TlsError::WrongNode { .. }));
        let error = load_node(&files, NODE, NOW_S + 2 * VALID_FOR_S).unwrap_err();
        assert!(matches!(error, TlsError::Expired { .. }));
    }

    /// A certificate signed by `issuer`, and its key; `None`: self-signed.
    fn signed(
        names: &[&str],
        is_ca: bool,
        until_s: u64,
        issuer: Option<&Issuer<'static, KeyPair>>,
    ) -> (String, Issuer<'static, KeyPair>, String) {
        let names = names.iter().map(|&name| name.to_owned()).collect();
        let mut params = params(names, &format!("made until {until_s}"), NOW_S).unwrap();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(until_s);
        if is_ca {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        } else {
            params.extended_key_usages =
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        }
        let key = KeyPair::generate().unwrap();
        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, issuer).unwrap(),
            None => params.self_signed(&key).unwrap(),
        };
        let key_pem = key.serialize_pem();
        (certificate.pem(), Issuer::new(params, key), key_pem)
    }

    #[test]
    fn authorities_of_a_company_and_several_at_once_are_taken_as_a_handshake_takes_them() {
        let dir = tempfile::tempdir().unwrap();
        let files = TlsFiles::of_node(dir.path());
        let names = ["node.starling", "7.node.starling"];
        let (day, year) = (NOW_S + DAY_S, NOW_S + 365 * DAY_S);
        let (root, root_issuer, _) = signed(&[], true, year, None);
        let (between, between_issuer, _) = signed(&[], true, day, Some(&root_issuer));
        let (own, _, key) = signed(&names, false, year, Some(&between_issuer));
        let (other, ..) = signed(&[], true, year, None);
        fs::write(&files.key, key).unwrap();
        let load = |authorities: &[&str], chain: &[&str]| {
            fs::write(&files.authority, authorities.concat()).unwrap();
            fs::write(&files.certificate, chain.concat()).unwrap();
            load_node(&files, NODE, NOW_S)
        };
        for authorities in [&[&*root][..], &[&other, &root], &[&root, &other]] {
            let loaded = load(authorities, &[&own, &between]).unwrap();
            assert_eq!(loaded.credentials.authorities(), authorities.len());
            assert_eq!(loaded.until_s, day, "the one between ends first");
        }
        assert_eq!(load(&[&between], &[&own]).unwrap().until_s, year);
        assert!(matches!(load(&[&root], &[&own]), Err(TlsError::Foreign { .. })));
        assert!(matches!(load(&[&other], &[&own, &between]), Err(TlsError::Foreign { .. })));
        assert!(matches!(load(&[], &[&own, &between]), Err(TlsError::Unreadable { .. })));

        // Peers also dial by the general name, and reject certificates with two ids.
        for names in [&["7.node.starling"][..], &["node.starling", names[1], "8.node.starling"]] {
            let (own, _, key) = signed(names, false, year, Some(&root_issuer));
            fs::write(&files.key, key).unwrap();
            assert!(
                matches!(load(&[&root], &[&own]), Err(TlsError::WrongNode { .. })),
                "{names:?}"
            );
        }
    }

    #[test]
    fn a_new_authority_is_trusted_beside_the_old_one() {
        let dir = tempfile::tempdir().unwrap();
        let [old, new, before, after] =
            ["old", "new", "before", "after"].map(|it| dir.path().join(it));
        let missing = Authority::replace(&new, &old, "test", NOW_S).err();
        assert!(matches!(missing, Some(TlsError::NoAuthority(_))));
        Authority::create(&old, "test", NOW_S).unwrap();
        Authority::replace(&new, &old, "test", NOW_S).unwrap();
        let again = Authority::replace(&new, &old, "test", NOW_S).err();
        assert!(matches!(again, Some(TlsError::Exists { .. })));
        for (authority, node) in [(&old, &before), (&new, &after)] {
            let authority = Authority::open(authority).unwrap();
            write_authority_cert(node, &authority).unwrap();
            let issued = authority.issue_node(NODE, &[], NOW_S).unwrap();
            write_pair(node, (NODE_CERT, NODE_KEY), &issued).unwrap();
            load_node(&TlsFiles::of_node(node), NODE, NOW_S).unwrap();
        }
        let trusting = |node: &Path, authority: PathBuf| {
            let files = TlsFiles { authority, ..TlsFiles::of_node(node) };
            load_node(&files, NODE, NOW_S).map(|_| ())
        };
        trusting(&before, new.join(AUTHORITY_CERT)).unwrap();
        trusting(&after, new.join(AUTHORITY_NEW_CERT)).unwrap();
        let last = trusting(&before, new.join(AUTHORITY_NEW_CERT));
        assert!(matches!(last, Err(TlsError::Foreign { .. })));
        // The directory of either authority may hold both certificates.
        fs::copy(new.join(AUTHORITY_CERT), old.join(AUTHORITY_CERT)).unwrap();
        let issued = Authority::open(&old).unwrap().issue_node(NODE, &[], NOW_S).unwrap();
        fs::write(before.join(NODE_CERT), issued.cert_pem).unwrap();
        fs::write(before.join(NODE_KEY), issued.key_pem).unwrap();
        trusting(&before, old.join(AUTHORITY_CERT)).unwrap();
        assert!(trusting(&before, new.join(AUTHORITY_NEW_CERT)).is_err());
    }

    #[test]
    fn an_opened_authority_signs_as_the_made_one() {
        let dir = tempfile::tempdir().unwrap();
        Authority::create(dir.path(), "test", NOW_S).unwrap();
        let authority = Authority::open(dir.path()).unwrap();
        let issued = authority.issue_node(NODE, &[], NOW_S).unwrap();
        write_pair(dir.path(), (NODE_CERT, NODE_KEY), &issued).unwrap();
        load_node(&TlsFiles::of_node(dir.path()), NODE, NOW_S).unwrap();
        for name in ["", "Upper", "dot.ted", "a b", &"a".repeat(64)] {
            let error = authority.issue_client(name, NOW_S).err();
            assert!(matches!(error, Some(TlsError::ClientName(_))), "{name}");
        }
        let other = tempfile::tempdir().unwrap();
        Authority::create(other.path(), "test", NOW_S).unwrap();
        let (from, to) = (other.path().join(AUTHORITY_KEY), dir.path().join(AUTHORITY_KEY));
        fs::copy(from, to).unwrap();
        assert!(matches!(Authority::open(dir.path()).err(), Some(TlsError::Mismatched { .. })));
    }
}
