//! Purges dropped keyspaces: after a day, or sooner if this node's disk runs short.
//!
//! Invariants:
//!
//! - The day is counted as ages are, so clocks that jump purge nothing.
//! - A disk that is short purges one keyspace at a time, the one that was dropped first, and looks
//!   again when merges have had time to free its space. It waits while the change log frees some.

use starling_wire::StorageStatus;

use super::task::Task;
use super::{Agreement, check_ready};
use crate::base::limits::DROPPED_KEPT_MS;
use crate::keyspaces::{Change, LifecycleStep};
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::{Kernel, Phase};
use crate::runtime::operations::{Next, RequestPurpose};

/// How often the disk is looked at while a keyspace is dropped, in milliseconds.
const LOOK_MS: u64 = 5000;
/// A disk is short if it has no room for this part of its data: merges need that much.
const ROOM_PART: u64 = 4;

impl Agreement {
    /// Asks storage how much room there is, if it is time to and anything could be purged.
    pub(super) fn look_at_dropped(&mut self, kernel: &Kernel) {
        if kernel.now.mono < self.look_at {
            return;
        }
        self.look_at = kernel.now.mono.plus_ms(LOOK_MS);
        if kernel.phase == Phase::Serving && kernel.keyspaces.first_dropped().is_some() {
            self.operations.launch(Task::Room(None));
        }
    }

    pub(super) fn drive_room(
        &mut self,
        context: &mut OperationContext<'_>,
        answer: Option<&StorageAnswer>,
    ) -> Next {
        let Some(answer) = answer else {
            context.ask_storage(RequestPurpose::Local, StorageRequest::Status);
            return Next::Wait(None);
        };
        let kernel = &*context.kernel;
        if check_ready(kernel).is_err() {
            return Next::Done;
        }
        let is_short = matches!(answer, StorageAnswer::Status(it) if is_short(&it.storage) && !it.is_reclaiming);
        let first = kernel.keyspaces.first_dropped().filter(|_| is_short).map(|it| it.id);
        let age_ms = kernel.time.age_ms(kernel.now);
        for keyspace in kernel.keyspaces.stored() {
            let is_over = |at_ms| DROPPED_KEPT_MS <= age_ms.saturating_sub(at_ms);
            if first == Some(keyspace.id) || keyspace.dropped_ms().is_some_and(is_over) {
                let (name, id) = (keyspace.settings.name.0.clone(), keyspace.id);
                tracing::info!(keyspace = name, is_short, "purging a dropped keyspace");
                self.queue_own(kernel, Change::Lifecycle { name, id, step: LifecycleStep::Purge });
            }
        }
        Next::Done
    }
}

fn is_short(disk: &StorageStatus) -> bool {
    disk.full || disk.free_bytes < (disk.table_bytes + disk.change_bytes) / ROOM_PART
}
