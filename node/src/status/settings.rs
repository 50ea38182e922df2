//! The settings that all nodes should share, and how they differ.
//!
//! Any client may see the values, so they hold no secrets and no names of users. Addresses, paths,
//! and what depends on a machine's size may differ, and are left out.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use starling_client::{NodeHealth, NodeId};
use xxhash_rust::xxh3::xxh3_64;

use crate::config::{Config, KafkaSecurity};

const ACCESS_ENABLED: &str = "access.enabled";
const GROUP_GRANTS: &str = "access.group_grants";
const PAYLOAD_SIZE_MAX: &str = "limits.payload_size_max";

/// The values of this node, by name. Those of a listener that is off are left out.
pub(crate) fn shared(config: &Config) -> BTreeMap<String, String> {
    let Config { access, http, kafka, storage, limits, gossip, clock, .. } = config;
    let mut values = vec![
        (ACCESS_ENABLED, access.enabled.to_string()),
        ("access.admins", fingerprint(&access.admins.0)),
        (GROUP_GRANTS, access.group_grants.to_string()),
        ("storage.changes_age_ms_max", storage.changes_age_ms_max.to_string()),
        ("storage.request_ids_ms", storage.request_ids_ms.to_string()),
        ("storage.interval_ms", storage.interval_ms.to_string()),
        (PAYLOAD_SIZE_MAX, limits.payload_size_max.to_string()),
        ("limits.request_timeout_ms_max", limits.request_timeout_ms_max.to_string()),
        ("limits.group_idle_ms_max", or_unset(limits.group_idle_ms_max)),
        ("gossip.probe_interval_ms", gossip.probe_interval_ms.to_string()),
        ("gossip.probe_timeout_ms", gossip.probe_timeout_ms.to_string()),
        ("gossip.suspicion_multiplier", gossip.suspicion_multiplier.to_string()),
        ("clock.skew_ms_max", clock.skew_ms_max.to_string()),
    ];
    if http.enabled {
        let token = if http.metrics_token_file.is_some() { "set" } else { "not set" };
        values.push(("http.tls", http.tls.to_string()));
        values.push(("http.metrics_token_file", token.to_owned()));
    }
    if kafka.enabled {
        let security = match kafka.security {
            KafkaSecurity::Plaintext => "plaintext",
            KafkaSecurity::SaslPlaintext => "sasl_plaintext",
            KafkaSecurity::Ssl => "ssl",
            KafkaSecurity::SaslSsl => "sasl_ssl",
        };
        values.extend([
            ("kafka.security", security.to_owned()),
            ("kafka.request_size_max", kafka.request_size_max.to_string()),
            ("kafka.create_topics_on_use", kafka.create_topics_on_use.to_string()),
            ("kafka.default_partitions", or_unset(kafka.default_partitions.map(u64::from))),
            ("kafka.add_headers", kafka.add_headers.to_string()),
            ("kafka.key_index", kafka.key_index.to_string()),
        ]);
    }
    values.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn or_unset(value: Option<u64>) -> String {
    value.map_or_else(|| "not set".to_owned(), |value| value.to_string())
}

/// Stands for a list of names, whatever their order.
fn fingerprint(names: &[String]) -> String {
    let sorted: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    if sorted.is_empty() {
        return "empty".to_owned();
    }
    let joined = sorted.iter().copied().collect::<Vec<_>>().join("\n");
    format!("list {:04x} of {}", xxh3_64(joined.as_bytes()) >> 48, sorted.len())
}

/// Whether a node has `access.enabled`.
pub(crate) fn has_logins(health: &NodeHealth) -> bool {
    health.settings.get(ACCESS_ENABLED).is_some_and(|value| value == "true")
}

/// Whether a node has logins, but lets every reader use all consumer groups and queues.
pub(super) fn has_open_groups(health: &NodeHealth) -> bool {
    has_logins(health) && health.settings.get(GROUP_GRANTS).is_some_and(|value| value == "false")
}

/// A setting in which a node differs from most others.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Difference<'a> {
    pub(super) name: &'a str,
    pub(super) own: &'a str,
    pub(super) usual: &'a str,
    /// A node that has the usual value.
    pub(super) other: NodeId,
}

impl Difference<'_> {
    /// Whether it makes nodes disagree on what a client may do, or on which writes are valid.
    pub(super) fn is_serious(&self) -> bool {
        self.name.starts_with("access.") || self.name == PAYLOAD_SIZE_MAX
    }
}

/// Where `node` does not have the most common value. Of two that are equally common, that of the
/// lower id counts as the usual one.
pub(super) fn differences(all: &BTreeMap<NodeId, NodeHealth>, node: NodeId) -> Vec<Difference<'_>> {
    let mut found = Vec::new();
    for (name, own) in all.get(&node).into_iter().flat_map(|health| &health.settings) {
        let mut holders = BTreeMap::<&str, Vec<NodeId>>::new();
        for (other, health) in all {
            if let Some(value) = health.settings.get(name) {
                holders.entry(value).or_default().push(*other);
            }
        }
        let most = holders.iter().max_by_key(|(_, nodes)| (nodes.len(), Reverse(nodes[0])));
        if let Some((&usual, nodes)) = most.filter(|(value, _)| **value != own.as_str()) {
            found.push(Difference { name, own, usual, other: nodes[0] });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_odd_node_is_named_and_neither_admins_nor_their_order_show() {
        let health = |admins: [&str; 2], interval_ms| {
            let mut config = Config::default();
            config.access.admins.0 = admins.map(str::to_owned).to_vec();
            config.storage.interval_ms = interval_ms;
            let mut health = NodeHealth::default();
            health.settings = shared(&config);
            health
        };
        let all = BTreeMap::from([
            (NodeId(1), health(["ann", "bob"], 5)),
            (NodeId(2), health(["bob", "ann"], 100)),
            (NodeId(3), health(["ann", "eve"], 100)),
        ]);
        let name = "storage.interval_ms";
        let of_first = Difference { name, own: "5", usual: "100", other: NodeId(2) };
        assert!(!of_first.is_serious());
        assert_eq!(differences(&all, NodeId(1)), [of_first]);
        assert!(differences(&all, NodeId(2)).is_empty());
        let of_third = differences(&all, NodeId(3));
        assert!(matches!(&of_third[..], [it] if it.name == "access.admins" && it.is_serious()));
        assert!(!format!("{all:?}").contains("ann"));
    }

    #[test]
    fn every_name_is_that_of_a_setting() {
        let config = Config::default();
        let settings = serde_json::to_value(&config).unwrap();
        for name in shared(&config).keys() {
            assert!(settings.pointer(&format!("/{}", name.replace('.', "/"))).is_some(), "{name}");
        }
    }
}
