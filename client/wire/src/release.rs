//! Versions of the protocols, and what a node says about its release.

use bincode::{BorrowDecode, Encode};

use crate::codec::{List, Text, WireNode};

/// The newest version of the protocols, for clients and between nodes.
pub const PROTOCOL_VERSION: u16 = 5;
/// The ALPN name of version 1 of the protocol between clients and nodes.
pub const ALPN_CLIENT: &[u8] = b"starling/1";
/// The ALPN name of version 1 of the protocol between nodes.
pub const ALPN_PEER: &[u8] = b"starling-peer/1";
/// The ALPN names between clients and nodes, newest first: TLS picks the first that both offer.
pub const CLIENT_PROTOCOLS: [&[u8]; PROTOCOL_VERSION as usize] =
    [b"starling/5", b"starling/4", b"starling/3", b"starling/2", ALPN_CLIENT];
/// The same between nodes.
pub const PEER_PROTOCOLS: [&[u8]; PROTOCOL_VERSION as usize] =
    [b"starling-peer/5", b"starling-peer/4", b"starling-peer/3", b"starling-peer/2", ALPN_PEER];

/// Part of the error for a request that needs a newer protocol than its node speaks.
pub const NODE_TOO_OLD: &str = "is too old for this request";

/// The version of the protocol with this ALPN name, if it is among `protocols`.
pub fn protocol_version(protocols: &[&[u8]], name: &[u8]) -> Option<u16> {
    protocols.iter().rev().zip(1..).find_map(|(known, version)| (*known == name).then_some(version))
}

/// The release that a node runs, and the data format that it uses.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ReleaseInfo {
    /// Version of Starling.
    pub version: Text,
    /// The commit that the program was built from; empty if that is not known.
    pub commit: Text,
    /// The newest protocol that it speaks.
    pub protocol: u16,
    /// The cluster's format, which the node uses.
    pub format: u32,
    /// The format of its data directory: a release that does not know it refuses to start.
    pub directory_format: u32,
    /// The highest format that its settings allow.
    pub format_max: u32,
    /// The newest format that the release knows.
    pub format_newest: u32,
    /// The members that keep the format below `format_max`: they are down, older, or held back.
    pub waits_for: List<WireNode>,
}
