//! Reads the final state of each replica from the disk of a stopped node.

use std::path::Path;
use std::sync::Arc;

use starling_clock::{DiskId, NodeId};
use starling_core::keyspaces::{KEYSPACES, Keyspaces, split_stamp};
use starling_core::ring::Ring;
use starling_sim::history::{Floor, Replica};
use starling_storage::{Config, Identity, OsDisk, Storage, TombstoneFloor};

use crate::processes::CLUSTER;

/// Opens the storage as the node would after a restart, at the end of the run (`now_us`). Errors
/// are recorded in the replica.
pub(super) fn read(
    data: &Path,
    node: NodeId,
    partitions: u32,
    now_us: u64,
) -> (Replica, Vec<Floor>) {
    match open(data, node) {
        Ok(storage) => {
            let floor = |floor: TombstoneFloor| {
                let TombstoneFloor { partition, collected: below, .. } = floor;
                Floor { at_us: now_us, partition, below, lacking: Vec::new() }
            };
            let floors = storage.tombstone_floors().into_iter().map(floor).collect();
            let mut replica = Replica::of(&storage, partitions);
            let metas = storage.metas(KEYSPACES);
            let kept = metas.iter().find(|(name, _)| name == KEYSPACES);
            let known = kept.and_then(|(_, value)| Keyspaces::decode(split_stamp(value)?.1));
            if let Some(known) = known {
                replica.keyspaces = known.iter().map(|it| it.settings.name.0.clone()).collect();
                replica.epoch = known.ring().map(Ring::epoch);
            }
            match storage.log_sizes() {
                Ok(sizes) => replica.held = sizes.into_keys().collect(),
                Err(error) => replica.unreadable = Some(error.to_string()),
            }
            (replica, floors)
        }
        Err(error) => (Replica { unreadable: Some(error), ..Replica::default() }, Vec::new()),
    }
}

fn open(data: &Path, node: NodeId) -> Result<Storage, String> {
    let disk = OsDisk::new(data.join("storage")).map_err(|error| error.to_string())?;
    // The directory already has an id, which is used instead.
    let identity = Identity { cluster: CLUSTER.to_owned(), node, disk: DiskId(1) };
    Storage::open(Arc::new(disk), Config::default(), identity).map_err(|error| error.to_string())
}
