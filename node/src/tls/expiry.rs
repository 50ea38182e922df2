//! When certificates expire. Times are in seconds since the Unix epoch.
//!
//! Revocation lists are left out, because their dates are not checked.

use std::collections::BTreeMap;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

/// The certificates that a node uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertificateKind {
    /// Its own, with the intermediate ones.
    Node,
    /// Those that it trusts.
    Authority,
    /// `http.tls_cert`, with the intermediate ones.
    Http,
}

impl CertificateKind {
    /// Its name in the node's health, and in the metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Authority => "authority",
            Self::Http => "http",
        }
    }
}

/// When the first certificate of a chain expires; `None` if none can be read.
pub(crate) fn chain_end(chain: &[CertificateDer<'_>]) -> Option<u64> {
    chain.iter().filter_map(|der| Some(end_of(&parse_x509_certificate(der).ok()?.1))).min()
}

/// When the last certificate of a chain becomes valid; `None` if none can be read.
pub(crate) fn chain_start(chain: &[CertificateDer<'_>]) -> Option<u64> {
    let start_of = |certificate: &X509Certificate<'_>| {
        u64::try_from(certificate.validity().not_before.timestamp()).unwrap_or(0)
    };
    chain.iter().filter_map(|der| Some(start_of(&parse_x509_certificate(der).ok()?.1))).max()
}

/// When the first of the authorities in a PEM file expires; `None` if none can be read. An authority
/// that was renewed with the same key counts with its latest certificate.
pub(crate) fn authorities_end(pem: &[u8]) -> Option<u64> {
    let mut ends = BTreeMap::<Vec<u8>, u64>::new();
    for der in CertificateDer::pem_slice_iter(pem).map_while(Result::ok) {
        let Ok((_, certificate)) = parse_x509_certificate(&der) else { continue };
        let end = ends.entry(certificate.public_key().raw.to_vec()).or_default();
        *end = end_of(&certificate).max(*end);
    }
    ends.into_values().min()
}

fn end_of(certificate: &X509Certificate<'_>) -> u64 {
    u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use rcgen::KeyPair;

    use super::*;
    use crate::tls::authority::{VALID_FOR_S, params};

    #[test]
    fn the_earliest_end_counts_unless_that_authority_was_renewed() {
        const NOW_S: u64 = 1_767_225_600;
        let [one, other] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let issue = |key: &KeyPair, after_s: u64| {
            params(Vec::new(), "test", NOW_S + after_s).unwrap().self_signed(key).unwrap()
        };
        let (first, second, renewed) = (issue(&one, 0), issue(&other, 10), issue(&one, 20));
        let end = NOW_S + VALID_FOR_S;
        assert_eq!(chain_end(&[second.der().clone(), first.der().clone()]), Some(end));
        let both = [second.pem(), first.pem()].concat();
        assert_eq!(authorities_end(both.as_bytes()), Some(end));
        assert_eq!(authorities_end([both, renewed.pem()].concat().as_bytes()), Some(end + 10));
        assert_eq!(authorities_end(b"no certificate"), None);
    }
}
