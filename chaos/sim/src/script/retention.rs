//! What an operator does in the trials of retention.

use starling_clock::NodeId;
use starling_core::format::{self, NodeFormats};
use starling_wire::{Request, Response};

use super::Script;
use crate::history::{Inspected, Inspection};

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

    fn note(&mut self, id: u64, what: Inspected) {
        let inspection = Inspection { at_us: self.now_us(), node: NodeId(id), what };
        self.world.history.inspections.push(inspection);
    }

    /// Records a node's account of its bytes, and what its disk holds.
    pub(crate) fn inspect_bytes(&mut self, id: u64) {
        let answer = self.ask_as_operator(id, Request::Usage);
        let Response::Usage(usage) = &answer else { panic!("{answer:?}") };
        let told = usage.files.0.iter().map(|(_, bytes)| bytes).sum();
        let used = self.disk(id).used();
        self.note(id, Inspected::Bytes { told, used });
    }
}
