//! [`Address`]: a network address as `host:port`. The host is an IP address or a name.
//!
//! Invariants:
//!
//! - It has a host and a port, and at most [`ADDRESS_SIZE_MAX`] bytes.
//! - It is kept as written: names are resolved when they are used.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, de};
use starling_gossip::limits::ADDRESS_SIZE_MAX;

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct Address(String);

/// Text that is not an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an address: expected HOST:PORT, such as 127.0.0.1:7400")]
pub struct ParseAddressError(String);

impl Address {
    /// The text as written.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The port.
    pub fn port(&self) -> u16 {
        let port = self.0.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        port.expect("it was checked when it was read")
    }

    /// Whether it stands for all addresses of a machine, and so cannot be dialled.
    pub fn is_unspecified(&self) -> bool {
        self.0.parse().is_ok_and(|address: SocketAddr| address.ip().is_unspecified())
    }

    /// Whether only programs on the same machine can reach it.
    pub fn is_loopback(&self) -> bool {
        let host = self.0.rsplit_once(':').map_or("", |(host, _)| host);
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        address.map_or(host.eq_ignore_ascii_case("localhost"), |it| it.to_canonical().is_loopback())
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self(address.to_string())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Address {
    type Err = ParseAddressError;

    fn from_str(text: &str) -> Result<Self, ParseAddressError> {
        let is_name = |host: &str| {
            let fits =
                |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
            !host.is_empty() && host.bytes().all(fits)
        };
        let is_named = text
            .rsplit_once(':')
            .is_some_and(|(host, port)| is_name(host) && port.parse::<u16>().is_ok());
        if text.len() <= ADDRESS_SIZE_MAX && (is_named || text.parse::<SocketAddr>().is_ok()) {
            Ok(Self(text.to_owned()))
        } else {
            Err(ParseAddressError(text.chars().take(ADDRESS_SIZE_MAX).collect()))
        }
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for (text, port) in [
            ("127.0.0.1:7400", 7400),
            ("[::1]:1", 1),
            ("localhost:0", 0),
            ("db-0.starling.default.svc.cluster.local:65535", 65_535),
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!((address.as_str(), address.port()), (text, port));
            assert!(!address.is_unspecified());
        }
        let long = format!("{}:1", "a".repeat(ADDRESS_SIZE_MAX - 1));
        for text in
            ["", "host", ":7400", "host:", "host:x", "host:70000", "::1:7400", "a b:1", &long]
        {
            let error = text.parse::<Address>().unwrap_err().to_string();
            assert!(error.contains("HOST:PORT"), "{text}");
        }
        let is_loopback = |text: &str| text.parse::<Address>().unwrap().is_loopback();
        assert!(["127.0.0.1:7400", "[::1]:1", "LocalHost:0"].into_iter().all(is_loopback));
        assert!(is_loopback("[::ffff:127.0.0.1]:1"));
        assert!(!["192.0.2.1:7400", "localhost.example:1"].into_iter().any(is_loopback));
        for text in ["0.0.0.0:7400", "[::]:7400"] {
            assert!(text.parse::<Address>().unwrap().is_unspecified());
        }
    }
}
