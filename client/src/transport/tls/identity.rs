//! [`PeerIdentity`]: the names in certificates, and whom they identify.

use rustls_pki_types::CertificateDer;
use starling_clock::NodeId;
use webpki::EndEntityCert;

use super::error::TlsError;

/// The name in every node's certificate. Clients expect it if they do not know the id of the node.
pub const NODE_NAME: &str = "node.starling";
/// Suffix of the name in a client's certificate.
const CLIENT_SUFFIX: &str = ".client.starling";
/// Longest name of a client, in bytes: that of a DNS label.
pub const CLIENT_NAME_SIZE_MAX: usize = 63;

/// The name that only the certificate of `node` has.
pub fn node_name(node: NodeId) -> String {
    format!("{node}.{NODE_NAME}")
}

/// The name in the certificate of the client `name`; `None` unless `name` has 1 to 63 characters of
/// `a-z 0-9 - _`.
pub fn client_name(name: &str) -> Option<String> {
    is_client_name(name).then(|| format!("{name}{CLIENT_SUFFIX}"))
}

fn is_client_name(name: &str) -> bool {
    let fits = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    (1..=CLIENT_NAME_SIZE_MAX).contains(&name.len()) && name.bytes().all(fits)
}

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerIdentity {
    /// A node.
    Node(NodeId),
    /// The client with this name.
    Client(String),
}

impl PeerIdentity {
    /// The peer of `connection`, whose handshake must be complete.
    ///
    /// # Errors
    /// [`TlsError::NotAnIdentity`] if the peer's certificate is neither a node's nor a client's.
    pub fn of_connection(connection: &quinn::Connection) -> Result<Self, TlsError> {
        Self::of_certificate(peer_chain(connection)?.first().ok_or(TlsError::NoPeerCertificate)?)
    }

    /// The owner of this certificate.
    ///
    /// # Errors
    /// [`TlsError::NotAnIdentity`] unless its names identify exactly one node or one client.
    pub fn of_certificate(certificate: &CertificateDer<'_>) -> Result<Self, TlsError> {
        let no = |problem: String| TlsError::NotAnIdentity(problem);
        let parsed = EndEntityCert::try_from(certificate).map_err(|error| no(error.to_string()))?;
        let mut found = parsed.valid_dns_names().filter_map(Self::of_name);
        match (found.next(), found.next()) {
            (Some(identity), None) => Ok(identity),
            (None, _) => Err(no("it names no node and no client".to_owned())),
            (Some(_), Some(_)) => Err(no("it names more than one node or client".to_owned())),
        }
    }

    /// Parses a name from a certificate; `None` for the name that all nodes share.
    fn of_name(name: &str) -> Option<Self> {
        if let Some(client) = name.strip_suffix(CLIENT_SUFFIX) {
            return is_client_name(client).then(|| Self::Client(client.to_owned()));
        }
        let id = name.strip_suffix(NODE_NAME)?.strip_suffix('.')?;
        let node = NodeId(id.parse().ok()?);
        // `+7` and `007` parse too, but are no valid names.
        (node_name(node) == name).then_some(Self::Node(node))
    }
}

/// The peer's certificates, its own first.
pub(super) fn peer_chain(
    connection: &quinn::Connection,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let shown = connection.peer_identity().ok_or(TlsError::NoPeerCertificate)?;
    shown
        .downcast::<Vec<CertificateDer<'static>>>()
        .map(|chain| *chain)
        .map_err(|_| TlsError::NoPeerCertificate)
}
