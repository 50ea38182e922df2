//! Revokes certificates: adds them to the authority's revocation list (RFC 5280) in [`REVOKED`].
//!
//! Invariants:
//!
//! - The file has one list for each name of an authority, and no entry is ever taken from it.
//! - It is replaced atomically, and two processes that revoke at once lose nothing.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rcgen::{
    CertificateRevocationListParams, KeyIdMethod, RevocationReason, RevokedCertParams, SerialNumber,
};
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use starling_client::transport::PeerIdentity;
use starling_client::transport::tls::{REVOKED, cryptography};
use webpki::{BorrowedCertRevocationList, CertRevocationList, EndEntityCert};

use super::authority::{VALID_FOR_S, since_epoch};
use super::error::{TlsError, unreadable};
use super::files::{lock, read, read_text, write_new, write_with};
use super::{AUTHORITY_CERT, Authority};

/// The last line of a list in PEM.
const LIST_END: &str = "-----END X509 CRL-----";

/// Revokes the first certificate in the file `cert`, which the authority in `dir` has signed.
/// Returns whom it names. Revoking it again changes nothing.
///
/// # Errors
/// [`TlsError::Foreign`] if another authority has signed it; [`TlsError`] if a file cannot be used.
pub fn revoke(dir: &Path, cert: &Path, now_s: u64) -> Result<PeerIdentity, TlsError> {
    let authority = Authority::open(dir)?;
    let certificate = CertificateDer::from_pem_slice(&read(cert)?)
        .map_err(|error| unreadable(cert, &format!("no certificate: {error}")))?;
    let owner = PeerIdentity::of_certificate(&certificate).map_err(|_| {
        unreadable(cert, &"it is not the certificate of a node (node.pem) or a client (client.pem)")
    })?;
    check_issuer(&authority, &certificate, now_s).map_err(|error| match error {
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => TlsError::Foreign { cert: cert.to_owned(), ca: dir.join(AUTHORITY_CERT) },
        error => unreadable(cert, &error),
    })?;
    let parsed = EndEntityCert::try_from(&certificate).map_err(|error| unreadable(cert, &error))?;

    let _lock = lock(dir)?;
    let path = dir.join(REVOKED);
    let (mut entries, others) = read_lists(&path, parsed.issuer())?;
    if entries.iter().any(|entry| entry.serial_number.as_ref() == parsed.serial()) {
        return Ok(owner);
    }
    entries.push(entry(parsed.serial(), now_s));
    let list = CertificateRevocationListParams {
        this_update: rcgen::date_time_ymd(1970, 1, 1) + since_epoch(now_s),
        next_update: rcgen::date_time_ymd(1970, 1, 1)
            + since_epoch(now_s.saturating_add(VALID_FOR_S)),
        crl_number: SerialNumber::from(entries.len() as u64),
        issuing_distribution_point: None,
        revoked_certs: entries,
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let text = list.signed_by(&authority.issuer)?.pem()? + &others;
    write_with(&path, &text, 0o644, |from, to| fs::rename(from, to))?;
    Ok(owner)
}

/// Copies the revocation lists of the directory `from`, if it has any and `to` has none.
///
/// # Errors
/// [`TlsError`] if a file cannot be used.
pub fn copy_revoked(from: &Path, to: &Path) -> Result<(), TlsError> {
    let (from, to) = (from.join(REVOKED), to.join(REVOKED));
    if !from.exists() || to.exists() {
        return Ok(());
    }
    write_new(&to, &read_text(&from)?, 0o644)
}

/// An entry on the list of another authority would lock nobody out, or somebody else.
fn check_issuer(
    authority: &Authority,
    certificate: &CertificateDer<'_>,
    now_s: u64,
) -> Result<(), rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.own.clone())?;
    let provider = Arc::new(cryptography());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
    let verifier = verifier.expect("it has a root, and no lists");
    let now = UnixTime::since_unix_epoch(since_epoch(now_s));
    verifier.verify_client_cert(certificate, &[], now).map(|_| ())
}

/// The entries of the lists with the name `issuer`, and the other lists as they are.
fn read_lists(path: &Path, issuer: &[u8]) -> Result<(Vec<RevokedCertParams>, String), TlsError> {
    let (mut entries, mut others) = (Vec::new(), String::new());
    let text = if path.exists() { read_text(path)? } else { String::new() };
    for pem in text.split_inclusive(LIST_END).map(str::trim).filter(|pem| !pem.is_empty()) {
        let der = CertificateRevocationListDer::from_pem_slice(pem.as_bytes())
            .map_err(|error| unreadable(path, &error))?;
        let parse =
            || BorrowedCertRevocationList::from_der(&der).map_err(|error| unreadable(path, &error));
        if CertRevocationList::from(parse()?).issuer() != issuer {
            others += &format!("{pem}\n");
            continue;
        }
        for revoked in &parse()? {
            let revoked = revoked.map_err(|error| unreadable(path, &error))?;
            entries.push(entry(revoked.serial_number, revoked.revocation_date.as_secs()));
        }
    }
    Ok((entries, others))
}

fn entry(serial: &[u8], revoked_s: u64) -> RevokedCertParams {
    RevokedCertParams {
        serial_number: SerialNumber::from_slice(serial),
        revocation_time: rcgen::date_time_ymd(1970, 1, 1) + since_epoch(revoked_s),
        reason_code: Some(RevocationReason::KeyCompromise),
        invalidity_date: None,
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use starling_client::transport::TlsFiles;
    use starling_clock::NodeId;

    use super::*;
    use crate::tls::{AUTHORITY_KEY, NODE_CERT, NODE_PAIR, load_node, write_pair};

    /// 2026-01-01.
    const NOW_S: u64 = 1_767_225_600;
    const NODE: NodeId = NodeId(7);

    /// Has the authority in `ca` issue a certificate; returns its file.
    fn issue(ca: &Path, name: &str) -> PathBuf {
        let issued = Authority::open(ca).unwrap().issue_node(NODE, &[], NOW_S).unwrap();
        write_pair(&ca.join(name), NODE_PAIR, &issued).unwrap();
        ca.join(name).join(NODE_CERT)
    }

    /// Whether the files in `ca` refuse a certificate that they would otherwise accept.
    fn is_revoked(ca: &Path, cert: &Path) -> bool {
        let own = TlsFiles::of_node(cert.parent().unwrap());
        match load_node(&TlsFiles { authority: ca.join(AUTHORITY_CERT), ..own }, NODE, NOW_S) {
            Ok(_) => false,
            Err(TlsError::Revoked { .. }) => true,
            Err(error) => panic!("{error}"),
        }
    }

    #[test]
    fn revocations_add_up_and_outlive_a_change_of_the_authority() {
        for new_name in ["test", "another"] {
            let dir = tempfile::tempdir().unwrap();
            let (old, new) = (dir.path().join("old"), dir.path().join("new"));
            Authority::create(&old, "test", NOW_S).unwrap();
            let [first, second, kept] = ["1", "2", "3"].map(|name| issue(&old, name));
            for cert in [&first, &second, &second] {
                assert_eq!(revoke(&old, cert, NOW_S).unwrap(), PeerIdentity::Node(NODE));
            }
            let revoked = [&first, &second, &kept].map(|cert| is_revoked(&old, cert));
            assert_eq!(revoked, [true, true, false]);

            Authority::replace(&new, &old, new_name, NOW_S).unwrap();
            let [third, new_kept] = ["4", "5"].map(|name| issue(&new, name));
            assert!(is_revoked(&new, &first) && !is_revoked(&new, &third));
            revoke(&new, &third, NOW_S).unwrap();
            let revoked = [&first, &second, &third, &kept, &new_kept];
            assert_eq!(
                revoked.map(|cert| is_revoked(&new, cert)),
                [true, true, true, false, false]
            );
            assert!(matches!(revoke(&new, &kept, NOW_S), Err(TlsError::Foreign { .. })));
        }
    }

    #[test]
    fn files_that_are_something_else_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let ca = dir.path();
        Authority::create(ca, "test", NOW_S).unwrap();
        for name in [AUTHORITY_CERT, AUTHORITY_KEY] {
            assert!(matches!(revoke(ca, &ca.join(name), NOW_S), Err(TlsError::Unreadable { .. })));
        }
        assert!(!ca.join(REVOKED).exists());

        let cert = issue(ca, "node");
        let own = TlsFiles::of_node(&ca.join("node"));
        let files = TlsFiles { authority: ca.join(AUTHORITY_CERT), ..own };
        for cut_off in ["", "-----BEGIN X509 CRL-----\nMIIB"] {
            fs::write(ca.join(REVOKED), cut_off).unwrap();
            let error = load_node(&files, NODE, NOW_S).unwrap_err();
            assert!(matches!(error, TlsError::Unreadable { path, .. } if path.ends_with(REVOKED)));
        }
        assert!(matches!(revoke(ca, &cert, NOW_S), Err(TlsError::Unreadable { .. })));
    }
}
