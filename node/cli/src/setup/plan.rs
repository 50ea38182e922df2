//! [`Plan`]: the nodes of a new cluster, and the text of their settings.

use std::path::{Path, PathBuf};

use starling_ring::ZONE_SIZE_MAX;

use super::host::Host;

/// The file of a node's settings, in its folder.
pub(super) const SETTINGS: &str = "node.toml";
/// The directory of its certificates and secrets, in its folder.
pub(super) const TLS: &str = "tls";
/// The file with the token for `/metrics`.
pub(super) const TOKEN: &str = "metrics.token";

/// A founding member.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) host: Host,
    kafka_port: u16,
}

impl Node {
    pub(super) fn folder(&self) -> String {
        format!("node-{}", self.id)
    }

    /// For QUIC and HTTP.
    pub(super) fn address(&self) -> String {
        self.host.at(self.host.port)
    }

    pub(super) fn kafka_address(&self) -> String {
        self.host.at(self.kafka_port)
    }
}

/// Each host `count` times, with consecutive ports. Nodes that share a machine must share a zone, or
/// the machine could hold a majority of a key's replicas.
///
/// # Errors
/// Why the ports or zones do not suffice, for people.
pub(super) fn repeated(hosts: &[Host], count: u16) -> Result<Vec<Host>, String> {
    let is_shared =
        |host: &Host| hosts.iter().filter(|other| other.shares_machine_with(host)).count() > 1;
    let needs_zones = count > 1 || (has_several_machines(hosts) && hosts.iter().any(is_shared));
    let mut repeated = Vec::new();
    for host in hosts {
        let needs_zone = needs_zones && host.zone.is_empty();
        if needs_zone && ZONE_SIZE_MAX < host.name.len() {
            return Err(format!(
                "{} is too long for a zone: add a short one, as in HOST@a",
                host.name
            ));
        }
        let zone = if needs_zone { &host.name } else { &host.zone };
        let last = host.port.checked_add(count - 1);
        let last =
            last.ok_or_else(|| format!("{count} nodes do not fit from port {} on", host.port))?;
        repeated.extend((host.port..=last).map(|port| Host {
            port,
            zone: zone.clone(),
            ..host.clone()
        }));
    }
    Ok(repeated)
}

fn has_several_machines(hosts: &[Host]) -> bool {
    hosts.iter().any(|host| !host.shares_machine_with(&hosts[0]))
}

/// What is probably not meant about the zones of these hosts, for people.
pub(super) fn zone_warnings(hosts: &[Host]) -> Vec<String> {
    let pairs = hosts.iter().flat_map(|one| hosts.iter().map(move |other| (one, other)));
    let apart = pairs.filter(|(one, other)| one.zone != other.zone);
    let mut warnings = Vec::new();
    if let Some((host, _)) = apart.clone().find(|(host, _)| host.zone.is_empty()) {
        warnings.push(format!("{} has no zone, although other hosts have one", host.name));
    }
    let mut alike = apart.clone().filter(|(one, other)| one.zone.eq_ignore_ascii_case(&other.zone));
    if let Some((one, other)) = alike.next() {
        warnings.push(format!("'{}' and '{}' are two zones", one.zone, other.zone));
    }
    let mut split = apart.filter(|(one, other)| one.shares_machine_with(other));
    if let Some((host, _)) = split.next().filter(|_| has_several_machines(hosts)) {
        warnings.push(format!(
            "{} is in several zones, so this machine may hold most replicas of a key",
            host.name
        ));
    }
    warnings
}

/// Numbers the hosts, and gives each a port for Kafka's clients that is free on its machine.
///
/// # Errors
/// Why these nodes could not run together, for people.
pub(super) fn nodes(hosts: &[Host], first_kafka_port: u16) -> Result<Vec<Node>, String> {
    if hosts.iter().any(Host::is_loopback) && !hosts.iter().all(Host::is_loopback) {
        return Err("other machines cannot reach a loopback address: name the machine".to_owned());
    }
    let mut nodes = Vec::<Node>::new();
    for (id, host) in (1..).zip(hosts) {
        let is_neighbour = |other: &Host| other.shares_machine_with(host);
        if nodes.iter().any(|node| node.host.name == host.name && node.host.port == host.port) {
            let address = host.at(host.port);
            return Err(format!("{address} is named twice: give each node its own host or port"));
        }
        let is_free = |port: &u16| {
            !hosts.iter().any(|other| is_neighbour(other) && other.port == *port)
                && !nodes.iter().any(|node| is_neighbour(&node.host) && node.kafka_port == *port)
        };
        let kafka_port = (first_kafka_port..=u16::MAX).find(is_free);
        let kafka_port = kafka_port.ok_or("--kafka-port leaves no port for some nodes")?;
        nodes.push(Node { id, host: host.clone(), kafka_port });
    }
    Ok(nodes)
}

/// Everything that the settings depend on.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) cluster: String,
    pub(super) admin: String,
    /// At least one.
    pub(super) nodes: Vec<Node>,
    pub(super) config_dir: PathBuf,
    pub(super) data_dir: PathBuf,
}

impl Plan {
    /// Where the contents of a node's folder belong on its machine.
    pub(super) fn config_dir_of(&self, node: &Node) -> PathBuf {
        self.own_dir(&self.config_dir, node)
    }

    /// `dir`, or a directory below it if any nodes share a machine.
    fn own_dir(&self, dir: &Path, node: &Node) -> PathBuf {
        let has_neighbour = |one: &Node| 1 < self.nodes_on_machine_of(one);
        if self.nodes.iter().any(has_neighbour) { dir.join(node.folder()) } else { dir.to_owned() }
    }

    fn nodes_on_machine_of(&self, node: &Node) -> usize {
        self.nodes.iter().filter(|it| it.host.shares_machine_with(&node.host)).count()
    }

    /// All addresses of the machine, because a host may stand for an address that is translated.
    fn listen_address(&self, node: &Node, port: u16) -> String {
        if node.host.is_loopback() {
            node.host.at(port)
        } else if self.nodes.iter().any(|it| it.host.is_ipv6()) {
            format!("[::]:{port}")
        } else {
            format!("0.0.0.0:{port}")
        }
    }

    /// The configuration file of a node.
    pub(super) fn settings(&self, node: &Node) -> String {
        let quoted = |text: &str| toml::Value::from(text).to_string();
        let quoted_path = |path: PathBuf| quoted(&path.to_string_lossy());
        let mut members = String::new();
        for member in &self.nodes {
            let (id, address) = (member.id, member.address());
            let zone = quoted(&member.host.zone);
            members += &format!("  {{ id = {id}, address = \"{address}\", zone = {zone} }},\n");
        }
        let tls = self.config_dir_of(node).join(TLS);
        format!(
            r#"# `starling node --print-config` lists all settings with their defaults.

[node]
id = {id}
data_dir = {data_dir}
listen = "{listen}"
nodes_on_machine = {nodes_on_machine}

[cluster]
name = {cluster}
members = [
{members}]

[tls]
dir = {tls_dir}

[access]
enabled = true
admins = [{admin}]
group_grants = true   # a user needs a grant for each consumer group and queue

[http]
listen = "{listen}"
advertise = "{address}"
data = "everyone"     # with a password or a token, because access is enabled
tls = true
metrics_token_file = {token}

[kafka]
listen = "{kafka_listen}"
advertise = "{kafka_address}"
security = "sasl_ssl"

[log]
level = "info"
"#,
            id = node.id,
            nodes_on_machine = self.nodes_on_machine_of(node),
            data_dir = quoted_path(self.own_dir(&self.data_dir, node)),
            listen = self.listen_address(node, node.host.port),
            cluster = quoted(&self.cluster),
            token = quoted_path(tls.join(TOKEN)),
            tls_dir = quoted_path(tls),
            admin = quoted(&self.admin),
            address = node.address(),
            kafka_listen = self.listen_address(node, node.kafka_port),
            kafka_address = node.kafka_address(),
        )
    }
}

#[cfg(test)]
mod tests {
    use starling_node::config::{Config, KafkaSecurity};

    use super::*;

    fn configs(hosts: &[&str]) -> Result<Vec<Config>, String> {
        configs_of(hosts, 1)
    }

    fn configs_of(hosts: &[&str], nodes_per_host: u16) -> Result<Vec<Config>, String> {
        let hosts: Vec<Host> = hosts.iter().map(|host| host.parse().unwrap()).collect();
        let hosts = repeated(&hosts, nodes_per_host)?;
        let plan = Plan {
            cluster: "a \"shop\"".to_owned(),
            admin: "ann".to_owned(),
            nodes: nodes(&hosts, 9092)?,
            config_dir: "/etc/starling".into(),
            data_dir: "/data".into(),
        };
        Ok(plan.nodes.iter().map(|node| toml::from_str(&plan.settings(node)).unwrap()).collect())
    }

    #[test]
    fn every_listener_of_every_node_needs_tls_and_a_login() {
        for config in configs(&["192.0.2.1@a", "192.0.2.2@b", "db-3.example.com@c"]).unwrap() {
            config.validate().unwrap();
            assert!(config.access.enabled && config.access.group_grants && config.http.tls);
            assert!(config.http.metrics_token_file.is_some());
            assert_eq!(config.kafka.security, KafkaSecurity::SaslSsl);
            assert_eq!(config.kafka.listen.unwrap().as_str(), "0.0.0.0:9092");
            assert_eq!(config.node.data_dir, Path::new("/data"));
            assert_eq!(config.cluster.members.0[2].zone, "c");
        }
    }

    #[test]
    fn nodes_of_one_machine_get_their_own_ports_and_directories() {
        let second = configs(&["db:7400", "db:9093"]).unwrap().remove(1);
        assert_eq!(second.kafka.advertise.unwrap().as_str(), "db:9094");
        assert_eq!(second.node.data_dir, Path::new("/data/node-2"));
        assert_eq!(second.tls.dir.unwrap(), Path::new("/etc/starling/node-2/tls"));
        assert!(configs(&["db", "DB:7400"]).unwrap_err().contains("named twice"));
        assert!(configs(&["db", "localhost"]).unwrap_err().contains("loopback"));
    }

    #[test]
    fn a_machine_that_is_named_twice_becomes_a_zone() {
        let members = configs(&["a:1", "a:2", "b", "c"]).unwrap().remove(0).cluster.members.0;
        let zones: Vec<&str> = members.iter().map(|member| member.zone.as_str()).collect();
        assert_eq!(zones, ["a", "a", "b", "c"]);
    }

    #[test]
    fn doubtful_zones_get_a_warning() {
        let warnings = |list: &str| {
            let hosts: Vec<Host> = list.split(' ').map(|host| host.parse().unwrap()).collect();
            zone_warnings(&hosts).concat()
        };
        assert!(warnings("a@x b").contains("b has no zone"));
        assert!(warnings("a@east b@East").contains("two zones"));
        assert!(warnings("a:1@x a:2@y b@z").contains("a is in several zones"));
        for list in ["a b c", "a@x b@x c@y", "localhost:1@x localhost:2@y"] {
            assert_eq!(warnings(list), "", "{list}");
        }
    }

    #[test]
    fn several_nodes_on_each_host_share_its_zone_and_divide_it() {
        let configs = configs_of(&["db-1", "db-2:8000@east", "db-3"], 4).unwrap();
        let members = &configs[0].cluster.members.0;
        assert_eq!((members[3].address.as_str(), members[3].zone.as_str()), ("db-1:7403", "db-1"));
        assert_eq!((members[5].address.as_str(), members[5].zone.as_str()), ("db-2:8001", "east"));
        assert_eq!(configs[11].kafka.advertise.as_ref().unwrap().as_str(), "db-3:9095");
        for config in &configs {
            config.validate().unwrap();
            assert_eq!(config.node.nodes_on_machine, 4);
        }
        assert!(configs_of(&["db:65535"], 2).unwrap_err().contains("do not fit"));
        assert!(configs_of(&["db:7400", "db:7401"], 2).unwrap_err().contains("named twice"));
    }
}
