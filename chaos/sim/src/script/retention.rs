//! What an operator does in the trials of retention.

use std::ops::Range;
use std::sync::Arc;

use rand::Rng;
use starling_clock::{DiskId, NodeId};
use starling_core::format::{self, Features, NodeFormats};
use starling_storage::offline::{self, RepairOptions};
use starling_storage::{LogId, SimDisk};
use starling_wire::{DiskStage, Request, Response};

use super::{MET_MS, Script};
use crate::history::{Inspected, Inspection};

impl Script {
    /// Restarts the nodes of a cluster from before data format 4 in turn, and waits until they use the newest.
    pub(crate) fn upgrade(&mut self) {
        let before = self.world.settings.formats;
        assert!(!Features::of(before.cluster).has_short_retention());
        for keyspace in self.world.history.keyspaces.values_mut() {
            keyspace.log.extend_age();
        }
        for id in self.nodes() {
            self.restart_with(id, NodeFormats { allowed: format::NEWEST, ..before });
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

    /// Crashes a node, damages its disk, repairs that, and records what is left. `damage` returns the records that
    /// it has hit. It is no incident, so it excuses nothing.
    pub(crate) fn inspect_repair(
        &mut self,
        id: u64,
        damage: impl FnOnce(&SimDisk) -> (LogId, Range<u64>),
    ) {
        let before = self.replica(id).logs;
        self.isolate(id);
        self.crash(id);
        let damaged = damage(self.disk(id));
        let disk = DiskId(self.world.random.next_u64());
        let options = RepairOptions { write: true, disk, ..RepairOptions::default() };
        let repair = offline::repair(Arc::new(self.disk(id).clone()), &options, |_, _| {});
        assert!(repair.as_ref().is_ok_and(|it| it.written), "{repair:?}");
        self.start(id);
        self.run_ms(MET_MS);
        let after = self.replica(id).logs;
        self.note(id, Inspected::Repaired { damaged, before, after });
        self.heal();
    }

    /// Asks a node for its status, and records its logs if that calls its disk complete.
    pub(crate) fn inspect_status(&mut self, id: u64) {
        let answer = self.ask_as_operator(id, Request::Status);
        let Response::Status(status) = &answer else { panic!("{answer:?}") };
        if status.disk.stage == DiskStage::Complete {
            let logs = self.replica(id).logs;
            self.note(id, Inspected::Complete(logs));
        }
    }
}
