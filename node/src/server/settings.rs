//! Derives the configuration of each component from the node's settings.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use starling_client::transport::TlsFiles;
use starling_clock::{DiskId, NodeId};
use starling_core::CoreConfig;
use starling_core::format::Features;
use starling_ring::{Epoch, Partitions};

use crate::access::Access;
use crate::access::exposure::Listeners;
use crate::config::{Address, Config, HttpData};
use crate::data_dir::{DataDir, DataDirError, draw_seed, tls_dir};
use crate::error::{JoinError, NodeError};
use crate::handle::Limits;
use crate::io::process;
use crate::io::time::wall_s;
use crate::memory::MemoryPlan;
use crate::tls;

/// The node's certificate files. Without settings, development certificates are created, unless it
/// `joins` a cluster, which has an authority already.
pub(super) fn certificate_files(
    config: &Config,
    node: NodeId,
    joins: bool,
) -> Result<TlsFiles, NodeError> {
    let settings = &config.tls;
    let directory = settings.dir.clone().unwrap_or_else(|| tls_dir(&config.node.data_dir));
    let named = [&settings.ca, &settings.cert, &settings.key];
    if settings.dir.is_none() && named.iter().any(|path| path.is_none()) && !joins {
        tls::ensure_development(&directory, &config.cluster.name, node, wall_s())?;
    }
    let usual = TlsFiles::of_node(&directory);
    if joins && settings.cert.is_none() && matches!(usual.certificate.try_exists(), Ok(false)) {
        return Err(JoinError::NoCertificate { node, dir: directory }.into());
    }
    Ok(TlsFiles {
        authority: settings.ca.clone().unwrap_or(usual.authority),
        certificate: settings.cert.clone().unwrap_or(usual.certificate),
        key: settings.key.clone().unwrap_or(usual.key),
    })
}

/// Where others reach the node, which listens on `bound`.
pub(super) fn own_address(config: &Config, node: NodeId, bound: SocketAddr) -> Address {
    let listed = config.cluster.members.0.iter().find(|member| member.id == node.0);
    let set = listed.map(|member| &member.address).or(config.node.advertise.as_ref());
    set.cloned().unwrap_or_else(|| bound.into())
}

/// The address of a listener that clients are told, as `host:port`. `own` is that of the node.
fn advertised(set: Option<&Address>, listener: SocketAddr, own: &str) -> String {
    match (set, own.rsplit_once(':')) {
        (Some(address), _) => address.to_string(),
        (None, Some((host, _))) if listener.ip().is_unspecified() => {
            format!("{host}:{}", listener.port())
        }
        _ => listener.to_string(),
    }
}

/// Where the clients of any node can use this one over HTTP.
pub(super) fn http_url(config: &Config, node: NodeId, bound: Listeners) -> Option<String> {
    let (http, listener, own) = (&config.http, bound.http?, own_address(config, node, bound.node));
    // On another machine, a loopback address would lead to another program.
    let is_local = http.data == HttpData::Loopback || listener.ip().is_loopback();
    let is_reached = http.advertise.is_some() || !is_local || own.is_loopback();
    let (scheme, address) = (
        if http.tls { "https" } else { "http" },
        advertised(http.advertise.as_ref(), listener, &own.to_string()),
    );
    (http.data != HttpData::Off && is_reached).then(|| format!("{scheme}://{address}"))
}

/// Whether some other member seems to be on another machine.
pub(super) fn is_spread(config: &Config, data_dir: &DataDir) -> bool {
    let listed = config.cluster.members.0.iter().map(|member| &member.address);
    let own = config.node.advertise.as_ref().unwrap_or(&config.node.listen);
    listed.chain(data_dir.joined().map(|_| own)).any(|address| !address.is_loopback())
}

/// The core's configuration, without what depends on the state of storage.
pub(super) fn core_config(
    config: &Config,
    memory: &MemoryPlan,
    data_dir: &DataDir,
    bound: Listeners,
) -> Result<CoreConfig, NodeError> {
    let identity = data_dir.identity();
    let node = identity.node;
    // An even placement needs its format, even before the directory has risen to that.
    let needed = if data_dir.is_even() {
        Features::first_format_with(Features::has_even_placement)
    } else {
        0
    };
    let format_max = config.cluster.format_max.map(|format| format.max(needed));
    let formats = data_dir.identity_file().formats(format_max);
    if config.cluster.format_max.is_some_and(|format_max| format_max < formats.directory) {
        let format = formats.directory;
        tracing::warn!(
            format,
            "cluster.format_max is below the format of the data directory, which cannot go back"
        );
    }
    let listed = config.cluster.members.0.iter();
    let mut addresses: BTreeMap<_, _> =
        listed.map(|member| (NodeId(member.id), member.address.to_string())).collect();
    let own = own_address(config, node, bound.node).to_string();
    let kafka =
        bound.kafka.map(|listener| advertised(config.kafka.advertise.as_ref(), listener, &own));
    addresses.insert(node, own);
    let members = identity.members.iter().map(starling_ring::Member::from).collect();
    let partitions =
        Partitions::new(identity.partitions).map_err(|error| DataDirError::Damaged {
            path: config.node.data_dir.join("identity.toml"),
            reason: error.to_string(),
        })?;
    let epoch = Epoch::new(1, partitions, members)?;
    let gossip = &config.gossip;
    Ok(CoreConfig {
        cluster: identity.cluster.clone(),
        node,
        disk: DiskId(draw_seed()?),
        changes_end: 0,
        erasures: starling_storage::ErasureReport::default(),
        has_lost_data: false,
        software: env!("CARGO_PKG_VERSION").to_owned(),
        commit: String::new(),
        formats,
        epoch: if data_dir.is_even() { epoch.evenly() } else { epoch },
        joined: data_dir.joined().cloned(),
        kafka: kafka.unwrap_or_default(),
        addresses,
        gossip: starling_gossip::GossipConfig {
            probe_timeout_us: gossip.probe_timeout_ms * 1000,
            suspicion_multiplier: gossip.suspicion_multiplier,
            push_pull_interval_us: gossip.push_pull_interval_ms * 1000,
            reconnect_interval_us: gossip.reconnect_interval_ms * 1000,
            ..starling_gossip::GossipConfig::scaled(gossip.probe_interval_ms * 1000)
        },
        clock: starling_clock::ClockConfig {
            skew_ms_max: config.clock.skew_ms_max,
            bound_window_ms: config.clock.bound_window_ms,
        },
        limits: core_limits(config, memory),
    })
}

fn core_limits(config: &Config, memory: &MemoryPlan) -> starling_core::limits::Limits {
    starling_core::limits::Limits {
        payload_size_max: config.limits.payload_size_max,
        in_flight_max: config.limits.requests_in_flight_max,
        subscriptions_max: memory.subscriptions,
        log_reads_max: memory.log_reads,
        write_bytes_max: memory.write_bytes,
        group_bytes_max: memory.group_bytes,
        request_timeout_ms_max: config.limits.request_timeout_ms_max.into(),
        anti_entropy_interval_ms: config.limits.anti_entropy_interval_ms,
        group_idle_ms_max: config.limits.group_idle_ms_max,
        // Far above the minute in which a coordinator of any node may still decide.
        status_age_ms: config.storage.request_ids_ms.clamp(600_000, starling_wire::TTL_MS_MAX),
        topic_history_ms: config.storage.changes_age_ms_max,
        ..starling_core::limits::Limits::default()
    }
}

/// `disk_bytes` is the size of the file system that has the data directory.
pub(super) fn storage_config(
    config: &Config,
    memory: &MemoryPlan,
    disk_bytes: u64,
) -> starling_storage::Config {
    let usual = starling_storage::Config::default();
    let settings = &config.storage;
    let size = |bytes: u64| usize::try_from(bytes).expect("the configuration was validated");
    starling_storage::Config {
        payload_size_max: config.limits.payload_size_max,
        memtable_bytes_max: size(memory.memtable_bytes),
        wal_segment_bytes_max: usual.wal_segment_bytes_max.min(segment_bytes_max(disk_bytes)),
        change_segment_bytes_max: usual
            .change_segment_bytes_max
            .min((settings.changes_bytes_max / 4).max(1))
            .min(segment_bytes_max(disk_bytes)),
        change_bytes_max: settings.changes_bytes_max,
        change_age_ms_max: settings.changes_age_ms_max,
        keeps_previous_stamps: settings.changes_keep_previous,
        request_age_ms: settings.request_ids_ms,
        request_filter_bytes_max: memory.request_filter_bytes,
        logs: starling_storage::LogsConfig { held_max: memory.pending_events, ..usual.logs },
        hint_bytes_max: settings.hint_bytes_max,
        reserve_bytes: settings.reserve_bytes,
        hint_segment_bytes_max: usual
            .hint_segment_bytes_max
            .min((settings.hint_bytes_max / 4).max(1)),
        tree: starling_storage::TreeConfig { block_cache_bytes: memory.cache_bytes, ..usual.tree },
        ..usual
    }
}

/// The largest segment of the change log on a disk of this size. Space is freed only by whole segments,
/// and a segment can go only after its records were copied. The limit also applies to the write-ahead
/// log, whose segments can become those of the change log.
fn segment_bytes_max(disk_bytes: u64) -> u64 {
    (disk_bytes / 32).max(1 << 20)
}

pub(super) fn memory(config: &Config) -> MemoryPlan {
    let plan = MemoryPlan::of(config);
    if plan.is_small() {
        // A huge page counts in full as soon as one byte of it is used.
        process::avoid_huge_pages();
    }
    if plan.is_overbooked() {
        tracing::warn!(
            memory_bytes = plan.total_bytes,
            "the node may exceed node.memory_bytes: four memtables and the cache leave too little of it"
        );
    }
    plan
}

pub(super) fn access(config: &Config) -> Result<Access, NodeError> {
    if config.access.enabled && config.access.admins.0.is_empty() {
        tracing::warn!(
            "access.enabled is set without access.admins: only users with rights in all keyspaces can grant any"
        );
    }
    Ok(Access::new(config.access.clone(), config.kafka.security.has_passwords(), draw_seed()?))
}

pub(super) fn limits(config: &Config, memory: &MemoryPlan) -> Limits {
    Limits {
        payload_size_max: config.limits.payload_size_max,
        changes_age_ms_max: config.storage.changes_age_ms_max,
        connections_max: [memory.quic_connections, memory.kafka_connections],
        memory: *memory,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_disk_holds_many_segments_of_the_change_log() {
        let segments = |changes_bytes_max: u64, disk_bytes: u64| {
            let mut config = Config::default();
            config.storage.changes_bytes_max = changes_bytes_max;
            let storage = storage_config(&config, &MemoryPlan::of(&config), disk_bytes);
            (storage.change_segment_bytes_max, storage.wal_segment_bytes_max)
        };
        assert_eq!(segments(4 << 30, 100 << 30), (64 << 20, 128 << 20));
        assert_eq!(segments(4 << 30, 96 << 20), (3 << 20, 3 << 20));
        assert_eq!(segments(2 << 20, 96 << 20), (512 << 10, 3 << 20));
    }
}
