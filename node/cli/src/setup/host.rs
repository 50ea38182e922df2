//! [`Host`]: where a node runs, as the command line names it.

use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use starling_node::config::Address;

const USUAL_PORT: u16 = 7400;

/// `HOST[:PORT][@ZONE]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Host {
    /// A DNS name in lower case, or an IP address without brackets.
    pub(super) name: String,
    pub(super) port: u16,
    /// May be empty.
    pub(super) zone: String,
}

impl Host {
    /// `host:port`, for any port.
    pub(super) fn at(&self, port: u16) -> String {
        let name = &self.name;
        if self.is_ipv6() { format!("[{name}]:{port}") } else { format!("{name}:{port}") }
    }

    pub(super) fn is_ipv6(&self) -> bool {
        self.name.contains(':')
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.name == "localhost" || self.name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    pub(super) fn shares_machine_with(&self, other: &Self) -> bool {
        self.name == other.name || (self.is_loopback() && other.is_loopback())
    }
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let (place, zone) = text.split_once('@').unwrap_or((text, ""));
        let address = match place.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
            Ok(ip) => format!("[{ip}]:{USUAL_PORT}"),
            Err(_) if place.contains(':') => place.to_ascii_lowercase(),
            Err(_) => format!("{}:{USUAL_PORT}", place.to_ascii_lowercase()),
        };
        let expected =
            "expected a name or an IP address, such as db-1.example.com or 192.0.2.1:7400@zone-a";
        let address: Address = address.parse().map_err(|_| expected)?;
        if address.is_unspecified() || address.port() == 0 {
            return Err("other nodes cannot reach this address");
        }
        let (name, _) = address.as_str().rsplit_once(':').ok_or(expected)?;
        let name = name.trim_matches(['[', ']']).to_owned();
        Ok(Self { name, port: address.port(), zone: zone.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_may_have_a_port_and_a_zone() {
        for (text, address, zone) in [
            ("DB-1.example.com", "db-1.example.com:7400", ""),
            ("192.0.2.1:7401@east", "192.0.2.1:7401", "east"),
            ("2001:db8::1@a", "[2001:db8::1]:7400", "a"),
            ("[2001:db8::1]", "[2001:db8::1]:7400", ""),
            ("[2001:db8::1]:1", "[2001:db8::1]:1", ""),
        ] {
            let host: Host = text.parse().unwrap();
            assert_eq!((host.at(host.port).as_str(), host.zone.as_str()), (address, zone));
        }
        for text in ["", "@a", "a b", "a,b", "a:0", "a:70000", "0.0.0.0", "::", "https://a"] {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
    }
}
