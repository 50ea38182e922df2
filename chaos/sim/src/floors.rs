//! Records which tombstones the nodes let go, and which replicas lack something at that moment.
//!
//! Invariant: a floor is in the history before any node can act on it.

use starling_clock::Stamp;
use starling_core::storage::StorageRequest;
use starling_storage::{FloorRequest, LogRequest, TombstoneFloor};

use super::world::World;
use crate::history::Floor;

/// Longest wait of a request for a slow disk, in microseconds.
const QUEUED_US: u64 = 2_000_000;

impl World {
    /// Notes the floors that a node is about to raise.
    pub(super) fn note_floors<'a>(
        &mut self,
        node: usize,
        requests: impl Iterator<Item = &'a StorageRequest>,
    ) {
        for request in requests {
            let StorageRequest::Logs { requests, .. } = request else { continue };
            for request in requests {
                let LogRequest::Floor(FloorRequest::Raise { floors }) = request else { continue };
                for floor in floors {
                    self.note_floor(node, floor);
                }
            }
        }
    }

    fn note_floor(&mut self, node: usize, floor: &TombstoneFloor) {
        let TombstoneFloor { partition, collected: below, .. } = *floor;
        if below <= self.floor_of(partition) {
            return;
        }
        // A floor of the epoch before may still have waited for its commit.
        let is_of_epoch = self.running(node).epoch == self.epoch()
            && self.ring().from_us + QUEUED_US < self.now_us;
        let lacking = self.lacking(partition, below, is_of_epoch);
        self.history.floors.push(Floor { at_us: self.now_us, partition, below, lacking });
    }

    /// The greatest stamp below which tombstones of a partition may be gone anywhere.
    pub(super) fn floor_of(&self, partition: u32) -> Stamp {
        let floors = self.history.floors.iter().rev();
        let of_partition = floors.filter(|floor| floor.partition == partition);
        of_partition.map(|floor| floor.below).max().unwrap_or_default()
    }
}
