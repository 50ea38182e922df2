//! Opens storage, and starts the core from what it finds there.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::executor::Writer;
use starling_core::keyspaces::{KEYSPACES, Keyspaces, split_stamp};
use starling_core::{Core, CoreConfig};
use starling_storage::{DamageLog, OsDisk, Scrub, Storage};

use super::settings::storage_config;
use crate::config::Config;
use crate::data_dir::{DataDir, draw_seed, witness};
use crate::driver::storage::StorageThreads;
use crate::error::NodeError;
use crate::io::time::Clock;
use crate::memory::{MemoryGauge, MemoryPlan};

/// A core that has had no input yet, and its storage.
pub(super) struct Recovered {
    pub(super) core: Core,
    pub(super) storage: StorageThreads,
    pub(super) damage: DamageLog,
    pub(super) clock: Clock,
}

/// `core_config.disk` is the id that storage gets if it is new or a copy.
pub(super) fn recover(
    config: &Config,
    memory: &MemoryPlan,
    data_dir: &DataDir,
    mut core_config: CoreConfig,
) -> Result<Recovered, NodeError> {
    let disk = Arc::new(OsDisk::new(data_dir.storage()).map_err(NodeError::System)?);
    let (cluster, node, drawn) = (core_config.cluster.clone(), core_config.node, core_config.disk);
    let identity = starling_storage::Identity { cluster, node, disk: drawn };
    let is_empty = !disk.root().join("identity").exists();
    // Some file systems tell no size.
    let sizes = rustix::fs::statvfs(disk.root()).ok().filter(|sizes| sizes.f_blocks > 0);
    let disk_bytes = sizes.map_or(u64::MAX, |sizes| sizes.f_blocks.saturating_mul(sizes.f_frsize));
    let storage_config = starling_storage::Config {
        log_salt: u32::try_from(draw_seed()? >> 32).expect("half of it"),
        ..storage_config(config, memory, disk_bytes)
    };
    let storage = open_storage(&disk, storage_config, identity)?;
    let metas = storage.metas("");
    check_members(config, data_dir, &metas)?;
    core_config.disk = storage.disk_id();
    core_config.changes_end = storage.change_range().1;
    core_config.erasures = storage.erasure_report();
    let is_other_disk = data_dir.note_disk(storage.disk_id())?;
    // A copy has got its id just now. It lacks nothing of what its original had at the time.
    core_config.has_lost_data = is_other_disk && (storage.disk_id() != drawn || is_empty);
    if is_other_disk {
        tracing::warn!(
            disk = %storage.disk_id(),
            "the node has another storage directory than before, a copy, or one that was repaired with losses: it copies what that lacks from the other nodes, if there are any"
        );
    }
    for place in storage.damage_log().status().latest {
        let (file, offset, what) = (place.file, place.offset, place.what);
        tracing::error!(file, offset, what, "the disk is damaged: what is there is passed over");
    }
    let damage = storage.damage_log();
    let greatest = storage.recovered_stamp();
    let writer = Writer::new(storage);
    let clock = Clock::start();
    let mut core = Core::new(core_config, &metas, draw_seed()?, clock.now())?;
    core.observe_recovered(greatest);
    let sync_interval = Duration::from_millis(config.storage.interval_ms);
    let scrub_bytes = config.storage.scrub_mib_per_second << 20;
    let scrub = (scrub_bytes > 0).then(|| (Scrub::resuming(disk), scrub_bytes));
    let background_rate = config.storage.background_mib_per_second << 20;
    // The readers pace large values with a gauge of their own, because the listeners count them again.
    let gauge = MemoryGauge::new(memory);
    let storage =
        StorageThreads::start(writer, clock, sync_interval, scrub, background_rate, gauge)
            .map_err(NodeError::System)?;
    Ok(Recovered { core, storage, damage, clock })
}

/// The configured members matter only as long as storage has no agreed ring.
fn check_members(
    config: &Config,
    data_dir: &DataDir,
    metas: &[(String, Bytes)],
) -> Result<(), NodeError> {
    let stored = metas.iter().find(|(name, _)| name == KEYSPACES);
    let keyspaces = stored.and_then(|(_, value)| Keyspaces::decode(split_stamp(value)?.1));
    data_dir.check_members(&config.cluster, keyspaces.as_ref().and_then(Keyspaces::ring))?;
    if !config.cluster.join.is_empty() && data_dir.joined().is_none() {
        tracing::warn!("cluster.join is ignored: this node stays in the cluster that it founded");
    }
    Ok(())
}

/// Opens storage. A directory that was restored from a backup gets the id `identity.disk`.
fn open_storage(
    disk: &Arc<OsDisk>,
    config: starling_storage::Config,
    identity: starling_storage::Identity,
) -> Result<Storage, NodeError> {
    if witness::is_restored(disk.root()).map_err(NodeError::System)? {
        match starling_storage::offline::renew(&**disk, identity.disk) {
            // Opening reports it.
            Ok(()) | Err(starling_storage::Error::Missing { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let storage = Storage::open(disk.clone(), config, identity)?;
    if let Err(error) = witness::leave(disk.root()) {
        tracing::warn!(%error, "a backup that is restored over this data directory may go unnoticed");
    }
    Ok(storage)
}
