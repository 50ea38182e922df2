//! [`Authority`]: signs the certificates of nodes and clients.

use std::path::Path;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use starling_client::transport::tls::{NODE_NAME, client_name, cryptography, node_name};
use starling_clock::NodeId;

use super::error::{TlsError, unreadable};
use super::files::{Issued, lock, make_dir, read_text, write_new, write_pair};
use super::{AUTHORITY_CERT, AUTHORITY_KEY, AUTHORITY_NEW_CERT, AUTHORITY_PAIR, copy_revoked};

/// Certificates are valid from a day before they are created, for clocks that are behind.
const VALID_BEFORE_S: u64 = 24 * 60 * 60;
/// Ten years.
pub(super) const VALID_FOR_S: u64 = 10 * 365 * 24 * 60 * 60;

/// The authority that signs the certificates of a cluster.
pub struct Authority {
    /// The certificates to trust: the authority's own, and while it replaces another authority,
    /// that one's too.
    pub(super) cert_pem: String,
    pub(super) own: CertificateDer<'static>,
    pub(super) issuer: Issuer<'static, KeyPair>,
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
        write_pair(dir, AUTHORITY_PAIR, &both)?;
        Ok(authority)
    }

    pub(super) fn create_locked(dir: &Path, cluster: &str, now_s: u64) -> Result<Self, TlsError> {
        let (authority, issued) = Self::generate(cluster, now_s)?;
        write_pair(dir, AUTHORITY_PAIR, &issued)?;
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
        let provider = cryptography();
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

/// Writes the authority's certificate to `dir`, next to that of a node or client.
///
/// # Errors
/// [`TlsError::Exists`] if there is one.
pub fn write_authority_cert(dir: &Path, authority: &Authority) -> Result<(), TlsError> {
    make_dir(dir)?;
    write_new(&dir.join(AUTHORITY_CERT), authority.cert_pem(), 0o644)
}

pub(super) fn params(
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
pub(super) fn since_epoch(s: u64) -> Duration {
    Duration::from_secs(s.min(8_000 * 365 * 24 * 60 * 60))
}
