//! Checks the ranges of the settings, and that they fit together.
//!
//! Nothing is opened: whether a directory or a port is usable shows when it is used.

use std::collections::BTreeSet;

use starling_clock::NodeId;
use starling_core::format::OLDEST;

use super::{ClusterConfig, Config, ConfigError, NodeConfig};

/// Longest name of a cluster or a zone, in bytes.
const NAME_SIZE_MAX: usize = 64;
/// Most members of a cluster.
const MEMBERS_MAX: usize = 10_000;
/// Fewest partitions of a cluster: the default number of a keyspace.
const PARTITIONS_MIN: u32 = 16;
/// Most partitions of a cluster.
const PARTITIONS_MAX: u32 = 65_536;
/// Largest weight of a member.
const WEIGHT_MAX: u32 = 1_000;

impl Config {
    /// Validates the settings, each alone and together.
    ///
    /// # Errors
    /// The first [`ConfigError`] found.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if let Some(id) = self.node.id {
            range("node.id", id, 1, i64::MAX as u64)?;
        }
        if let Some(threads) = self.node.threads {
            range("node.threads", threads as u64, 0, 256)?;
        }
        if let Some(bytes) = self.node.memory_bytes {
            range("node.memory_bytes", bytes, Self::MEMORY_BYTES_MIN, 1 << 50)?;
        }
        range("node.nodes_on_machine", self.node.nodes_on_machine as u64, 1, 256)?;
        range("cluster.name length", self.cluster.name.len() as u64, 1, NAME_SIZE_MAX as u64)?;
        let partitions = self.cluster.partitions;
        let is_in_range = (PARTITIONS_MIN..=PARTITIONS_MAX).contains(&partitions);
        if !partitions.is_power_of_two() || !is_in_range {
            let expected = format!("a power of two from {PARTITIONS_MIN} to {PARTITIONS_MAX}");
            let found = partitions.to_string();
            return Err(ConfigError::Range { setting: "cluster.partitions", found, expected });
        }
        if let Some(format) = self.cluster.format_max {
            range("cluster.format_max", format.into(), OLDEST.into(), u32::MAX.into())?;
        }
        self.validate_members()?;
        self.validate_storage()?;
        self.validate_limits()?;
        range("http.connections_max", self.http.connections_max as u64, 1, 1 << 20)?;
        range("kafka.request_size_max", self.kafka.request_size_max as u64, 1 << 20, 256 << 20)?;
        range("kafka.connections_max", self.kafka.connections_max as u64, 1, 1 << 20)?;
        if let Some(count) = self.kafka.default_partitions {
            range("kafka.default_partitions", count.into(), 1, self.cluster.partitions.into())?;
        }
        let gossip = &self.gossip;
        range("gossip.probe_interval_ms", gossip.probe_interval_ms, 10, 60_000)?;
        let timeout_ms_max = gossip.probe_interval_ms / 2;
        range("gossip.probe_timeout_ms", gossip.probe_timeout_ms, 5, timeout_ms_max)?;
        range("gossip.suspicion_multiplier", gossip.suspicion_multiplier.into(), 1, 100)?;
        range("gossip.push_pull_interval_ms", gossip.push_pull_interval_ms, 10, 3_600_000)?;
        range("gossip.reconnect_interval_ms", gossip.reconnect_interval_ms, 10, 3_600_000)?;
        range("clock.skew_ms_max", self.clock.skew_ms_max, 1, 3_600_000)?;
        range("clock.bound_window_ms", self.clock.bound_window_ms, 1, self.clock.skew_ms_max)?;
        range("log.slow_request_ms", self.log.slow_request_ms, 0, 3_600_000)?;
        if !is_log_filter(&self.log.level) {
            let expected = "error, warn, info, debug, trace, off, or comma-separated module=level";
            let (found, expected) = (format!("{:?}", self.log.level), expected.to_owned());
            return Err(ConfigError::Range { setting: "log.level", found, expected });
        }
        Ok(())
    }

    fn validate_members(&self) -> Result<(), ConfigError> {
        let members = &self.cluster.members.0;
        range("cluster.members length", members.len() as u64, 0, MEMBERS_MAX as u64)?;
        let (mut ids, mut addresses) = (BTreeSet::new(), BTreeSet::new());
        for member in members {
            range("cluster.members id", member.id, 1, i64::MAX as u64)?;
            range("cluster.members port", member.address.port().into(), 1, u16::MAX.into())?;
            range("cluster.members weight", member.weight.into(), 1, WEIGHT_MAX.into())?;
            range(
                "cluster.members zone length",
                member.zone.len() as u64,
                0,
                NAME_SIZE_MAX as u64,
            )?;
            if !ids.insert(member.id) {
                return Err(ConfigError::MemberTwice(NodeId(member.id)));
            }
            if !addresses.insert(&member.address) {
                return Err(ConfigError::AddressTwice(member.address.clone()));
            }
        }
        self.validate_own()
    }

    /// This node among the members and the seeds.
    fn validate_own(&self) -> Result<(), ConfigError> {
        let NodeConfig { id, listen, advertise, zone, weight, .. } = &self.node;
        let ClusterConfig { members, join, .. } = &self.cluster;
        range("node.zone length", zone.len() as u64, 0, NAME_SIZE_MAX as u64)?;
        range("node.weight", (*weight).into(), 1, WEIGHT_MAX.into())?;
        for seed in join {
            range("cluster.join port", seed.port().into(), 1, u16::MAX.into())?;
        }
        if id.is_none() && !(members.0.is_empty() && join.is_empty()) {
            let setting = if join.is_empty() { "cluster.members" } else { "cluster.join" };
            return Err(ConfigError::IdMissing(setting));
        }
        match (advertise, members.0.iter().find(|member| Some(member.id) == *id)) {
            (Some(advertise), Some(own)) if *advertise != own.address => {
                let (advertise, member) = (advertise.clone(), own.address.clone());
                Err(ConfigError::AdvertiseDiffers { advertise, member })
            }
            (None, None) if listen.is_unspecified() => {
                Err(ConfigError::AdvertiseMissing(listen.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Validates the settings of a node that starts a new cluster, alone or with others.
    ///
    /// # Errors
    /// [`ConfigError`] if they look like those of a node that should join one.
    pub fn validate_founder(&self) -> Result<(), ConfigError> {
        let (node, members) = (&self.node, &self.cluster.members.0);
        let is_listed = |id: &u64| members.is_empty() || members.iter().any(|it| it.id == *id);
        if let Some(id) = node.id.filter(|id| !is_listed(id)) {
            return Err(ConfigError::NotMember(NodeId(id)));
        }
        if !node.zone.is_empty() || node.weight != 1 {
            return Err(ConfigError::NotJoining);
        }
        Ok(())
    }

    fn validate_storage(&self) -> Result<(), ConfigError> {
        let storage = &self.storage;
        let memtable_bytes_max = starling_storage::MEMTABLE_BYTES_LIMIT as u64;
        range("storage.memtable_bytes", storage.memtable_bytes, 64 << 10, memtable_bytes_max)?;
        range("storage.cache_bytes", storage.cache_bytes, 0, 1 << 40)?;
        range("storage.cache_percent", storage.cache_percent, 0, 75)?;
        range("storage.changes_age_ms_max", storage.changes_age_ms_max, 1_000, i64::MAX as u64)?;
        range("storage.request_ids_ms", storage.request_ids_ms, 1_000, i64::MAX as u64)?;
        range("storage.changes_bytes_max", storage.changes_bytes_max, 64 << 10, i64::MAX as u64)?;
        range("storage.interval_ms", storage.interval_ms, 1, 60_000)?;
        range("storage.hint_bytes_max", storage.hint_bytes_max, 0, i64::MAX as u64)?;
        range("storage.reserve_bytes", storage.reserve_bytes, 0, 1 << 40)?;
        range("storage.background_mib_per_second", storage.background_mib_per_second, 0, 1 << 20)?;
        range("storage.scrub_mib_per_second", storage.scrub_mib_per_second, 0, 1 << 20)
    }

    fn validate_limits(&self) -> Result<(), ConfigError> {
        let limits = &self.limits;
        let payload_size_limit = starling_wire::PAYLOAD_SIZE_LIMIT as u64;
        range("limits.payload_size_max", limits.payload_size_max as u64, 1, payload_size_limit)?;
        let in_flight = limits.requests_in_flight_max as u64;
        range("limits.requests_in_flight_max", in_flight, 1, 1 << 20)?;
        range("limits.key_in_flight_max", limits.key_in_flight_max as u64, 1, 1 << 20)?;
        let timeout_ms = u64::from(limits.request_timeout_ms_max);
        range("limits.request_timeout_ms_max", timeout_ms, 1, 3_600_000)?;
        range("limits.connections_max", limits.connections_max as u64, 1, 1 << 20)?;
        range("limits.subscriptions_max", limits.subscriptions_max as u64, 1, 1 << 20)?;
        range("limits.client_queue_bytes", limits.client_queue_bytes as u64, 64 << 10, 1 << 32)?;
        range("limits.peer_queue_bytes", limits.peer_queue_bytes as u64, 64 << 10, 1 << 32)?;
        if let Some(idle_ms) = limits.group_idle_ms_max {
            range("limits.group_idle_ms_max", idle_ms, 1000, 36_500 * 24 * 3_600_000)?;
        }
        let anti_entropy_ms = limits.anti_entropy_interval_ms;
        range("limits.anti_entropy_interval_ms", anti_entropy_ms, 10, 24 * 3_600_000)
    }
}

/// Whether each directive ends in a level. `tracing` takes a single word that is not a level for a
/// module's name, and logs nothing else.
fn is_log_filter(text: &str) -> bool {
    text.split(',').all(|directive| {
        let level = directive.rsplit_once('=').map_or(directive, |(_, level)| level);
        level.trim().parse::<tracing::level_filters::LevelFilter>().is_ok()
    })
}

fn range(setting: &'static str, found: u64, least: u64, most: u64) -> Result<(), ConfigError> {
    if (least..=most).contains(&found) {
        return Ok(());
    }
    let expected = format!("between {least} and {most}");
    Err(ConfigError::Range { setting, found: found.to_string(), expected })
}
