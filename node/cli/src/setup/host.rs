//! [`Host`] and [`Hosts`]: where nodes run, as the command line names them.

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
        check_zone(zone, &name)?;
        Ok(Self { name, port: address.port(), zone: zone.to_owned() })
    }
}

/// Refuses a zone that is most likely a misplaced part of an address.
fn check_zone(zone: &str, host: &str) -> Result<(), &'static str> {
    let is_ip = |text: &str| text.parse::<IpAddr>().is_ok();
    let has_port = zone.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if is_ip(zone) && !is_ip(host) {
        Err("the host comes first, without a user or an id, as in 192.0.2.1@zone-a")
    } else if has_port && zone != host {
        Err("the port comes before the zone, as in 192.0.2.1:7400@zone-a")
    } else if zone.contains('@') || zone.contains(char::is_control) {
        Err("a host has one zone, as in 192.0.2.1@zone-a")
    } else {
        Ok(())
    }
}

/// The hosts in one argument, with commas, semicolons or white space between them.
#[derive(Clone, Debug)]
pub(super) struct Hosts(pub(super) Vec<Host>);

impl FromStr for Hosts {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_separator = |letter: char| letter.is_whitespace() || ",;".contains(letter);
        let entries = text.split(is_separator).filter(|entry| !entry.is_empty());
        let parse = |entry: &str| entry.parse().map_err(|why| format!("{entry:?}: {why}"));
        let hosts: Vec<Host> = entries.map(parse).collect::<Result<_, _>>()?;
        if hosts.is_empty() {
            return Err("expected a host, such as 192.0.2.1@zone-a".to_owned());
        }
        // "a,b@east" may mean one zone for both, and "a@us east" a zone with a space.
        let zoned = hosts.iter().filter(|host| !host.zone.is_empty()).count();
        if zoned > 0 && zoned < hosts.len() {
            return Err(
                "in a list, give every host a zone or none. A zone has no spaces or commas"
                    .to_owned(),
            );
        }
        Ok(Self(hosts))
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

    #[test]
    fn a_list_is_read_as_people_type_it_or_refused() {
        let meant: Vec<Host> = ["h1@a", "h2:1@b"].map(|host| host.parse().unwrap()).into();
        for text in ["h1@a,h2:1@b", "h1@a h2:1@b", " h1@a, h2:1@b;", "h1@a\r\nh2:1@b\r"] {
            assert_eq!(text.parse::<Hosts>().unwrap().0, meant, "{text}");
        }
        for (text, cause) in [
            ("h1@a:7500", "the port comes before"),
            ("1@db-1:7400", "the port comes before"),
            ("root@192.0.2.1", "the host comes first"),
            ("h1@a/h2@b", "one zone"),
            ("h1,h2@a", "every host a zone"),
            ("h1@us east", "every host a zone"),
            (" ", "expected a host"),
        ] {
            assert!(text.parse::<Hosts>().unwrap_err().contains(cause), "{text}");
        }
    }
}
