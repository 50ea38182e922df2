//! What an operator does in the trials of retention.

use starling_core::format::{self, NodeFormats};

use super::Script;

/// A node that restarts has met the others after this long, in milliseconds.
const MET_MS: u64 = 2_000;

impl Script {
    /// Restarts the nodes of a cluster from before data format 4 in turn, and waits until they use the newest.
    pub(crate) fn upgrade(&mut self) {
        let before = self.world.settings.formats;
        assert!(before.cluster < format::RETENTION);
        for keyspace in self.world.history.keyspaces.values_mut() {
            keyspace.log.extend_age();
        }
        for id in self.nodes() {
            self.crash(id);
            let node = self.index(id);
            self.world.nodes[node].formats =
                Some(NodeFormats { allowed: format::NEWEST, ..before });
            self.start(id);
            self.run_ms(MET_MS);
        }
        self.run_until(|it| it.nodes().all(|id| it.core(id).formats().cluster == format::NEWEST));
    }
}
