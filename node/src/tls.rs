//! Certificate files: their names, and the modules that create, check and revoke them.
//!
//! A node's certificate has the names `node.starling` and `<id>.node.starling`, and possibly its
//! hosts; a client's has `<name>.client.starling`. One authority signs all certificates of a
//! cluster: its key can create members, so it need not be on any node.
//!
//! `starling_client::transport` configures TLS itself. This module does not read the time: `now_s`
//! is an argument.

mod authority;
mod development;
mod error;
mod expiry;
mod files;
mod load;
mod revocation;

pub use authority::{Authority, write_authority_cert};
pub use development::ensure_development;
pub use error::TlsError;
pub(crate) use expiry::{CertificateKind, authorities_end, chain_end, chain_start};
pub use files::{Issued, PairNames, write_pair};
pub use load::{NodeCertificates, load_node};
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

/// The authority's certificate and key.
const AUTHORITY_PAIR: PairNames = PairNames { cert: AUTHORITY_CERT, key: AUTHORITY_KEY };
/// A node's certificate and key.
pub const NODE_PAIR: PairNames = PairNames { cert: NODE_CERT, key: NODE_KEY };
/// A client's certificate and key.
pub const CLIENT_PAIR: PairNames = PairNames { cert: CLIENT_CERT, key: CLIENT_KEY };

#[cfg(test)]
mod tests;
