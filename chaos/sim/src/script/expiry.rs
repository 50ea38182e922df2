//! What a recorded script does with values that expire. Each request waits for its answer.

use starling_wire::{KeyspaceSettings, Layout};

use super::Script;
use crate::expiry::Draft;
use crate::topics::get;
use crate::workload::key_of;

/// The keyspace of such a script.
const NAME: &str = "cache";
/// All nodes know of a new keyspace after this long, in milliseconds.
const KNOWN_MS: u64 = 100;

impl Script {
    /// Creates the keyspace, with one partition and no history. Returns its three home replicas.
    pub(crate) fn create_expiring(&mut self) -> Vec<u64> {
        let settings = KeyspaceSettings {
            replication: 3,
            partitions: 1,
            history_versions_max: Some(1),
            ..KeyspaceSettings::default()
        };
        self.world.plan_expiring(NAME, (settings, Layout::default()));
        self.run_until(|script| script.world.expiry.keyspaces().next().is_some());
        self.run_ms(KNOWN_MS);
        self.homes_of(NAME, 0)
    }

    /// Tells the checkers that this script has no faults.
    pub(crate) fn declare_harmless(&mut self) {
        self.world.history.is_harmless = true;
    }

    /// Nodes that start from now on agree on no floors.
    pub(crate) fn stop_floors(&mut self) {
        self.world.settings.limits.floor_interval_ms = None;
    }

    pub(crate) fn write_timed(&mut self, id: u64, draft: Draft) {
        let indexes = self.world.add_timed(NAME, &[draft]);
        let id = self.world.write_timed(self.index(id), NAME, indexes);
        self.run_until(|script| !script.world.expiry.awaits(id));
    }

    pub(crate) fn get_timed(&mut self, id: u64, key: u64) {
        let id = self.world.read_timed(self.index(id), NAME, get(NAME, key_of(key)));
        self.run_until(|script| !script.world.expiry.awaits(id));
    }
}
