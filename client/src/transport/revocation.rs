//! [`Revoking`]: a verifier of certificates that also refuses those on revocation lists (RFC 5280).
//!
//! rustls can do that itself, but it reads only the first list with the issuer's name, and refuses
//! every certificate if another key has signed that list. An authority and its successor have the
//! same name. So all lists are read here, and trusted as the file of the authorities beside them
//! is: their signatures and dates are not checked.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use webpki::{CertRevocationList, EndEntityCert, OwnedCertRevocationList};

/// Revocation lists.
#[derive(Debug, Default)]
pub(super) struct Revoked(Vec<CertRevocationList<'static>>);

impl Revoked {
    /// Reads at least one list. `Err` says what is wrong.
    pub(super) fn from_pem(pem: &[u8]) -> Result<Self, String> {
        let mut lists = Vec::new();
        for list in CertificateRevocationListDer::pem_slice_iter(pem) {
            let list = list.map_err(|error| error.to_string())?;
            let list = OwnedCertRevocationList::from_der(&list);
            lists.push(list.map_err(|error| error.to_string())?.into());
        }
        // A file that is being copied must not let everybody in again.
        if lists.is_empty() { Err("the file holds none".to_owned()) } else { Ok(Self(lists)) }
    }

    fn check(&self, own: &CertificateDer<'_>, between: &[CertificateDer<'_>]) -> Result<(), Error> {
        let is_revoked = self.has(own) || between.iter().any(|certificate| self.has(certificate));
        if is_revoked { Err(CertificateError::Revoked.into()) } else { Ok(()) }
    }

    fn has(&self, certificate: &CertificateDer<'_>) -> bool {
        // What cannot be parsed is no part of a chain that was verified.
        let Ok(parsed) = EndEntityCert::try_from(certificate) else { return false };
        let mut lists = self.0.iter().filter(|list| list.issuer() == parsed.issuer());
        lists.any(|list| !matches!(list.find_serial(parsed.serial()), Ok(None)))
    }
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Revoking<V: ?Sized> {
    pub(super) verifier: Arc<V>,
    pub(super) revoked: Arc<Revoked>,
}

/// The methods that the verifiers of servers and of clients have in common.
macro_rules! delegate_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verifier.verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verifier.verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.verifier.supported_verify_schemes()
        }
    };
}

impl<V: ServerCertVerifier + ?Sized> ServerCertVerifier for Revoking<V> {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.verifier.verify_server_cert(own, between, name, ocsp_response, now)?;
        self.revoked.check(own, between).map(|()| verified)
    }

    delegate_signatures!();
}

impl<V: ClientCertVerifier + ?Sized> ClientCertVerifier for Revoking<V> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.verifier.verify_client_cert(own, between, now)?;
        self.revoked.check(own, between).map(|()| verified)
    }

    delegate_signatures!();
}
