//! `Subscriptions`: checks and drives the subscriptions to this node's own change log, and tells
//! them when it grows. `logs.rs` does the same for those to the agreed logs.
//!
//! Invariants:
//!
//! - At most as many as [`crate::limits::Limits`] allows; one more gets an error item and no
//!   operation. Fetches are counted apart.
//! - A subscription is in the table exactly as long as its operation.

mod backup_pace;
mod filters;
pub(crate) mod inquiries;
pub mod log_subscription;
mod logs;
mod prefixes;
pub mod subscription;
mod tail;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use starling_event::{KeyspaceId, Partitioning};
use starling_wire::codec::Text;
use starling_wire::{ChangesItem, ChangesRequest, ErrorCode, WireError};

use crate::base::error::Refusal;
use crate::base::types::{Output, SubscriptionId};
use crate::consumers::changes::subscription::{ChangesOutput, ChangesPlan, Subscription};
use crate::keyspaces::{Keyspace, Keyspaces};
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::{Kernel, check_prefix};
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::{Mismatch, Replied, Work};
use crate::topology::cluster::Cluster;
use backup_pace::BackupPace;
use filters::PrefixFilters;
use logs::{Followers, LogSubscriptionWork, Reads};
use tail::Tail;

/// How often subscriptions are told about logs that had nothing for them, in milliseconds.
const PROGRESS_MS: u64 = 1000;

/// Open subscriptions and their operations.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    pub(crate) operations: Operations<SubscriptionWork>,
    pub(crate) logs: Operations<LogSubscriptionWork>,
    /// Their operations, in either table.
    open: BTreeMap<SubscriptionId, u64>,
    /// Those of them that were opened by [`crate::Input::FetchLogs`].
    fetches: BTreeSet<SubscriptionId>,
    followers: Followers,
    reads: Reads,
    backup_pace: BackupPace,
    filters: PrefixFilters,
    pub(crate) tail: Tail,
}

/// A client's subscription to this node's changes.
#[derive(Debug)]
pub(crate) struct SubscriptionWork {
    id: SubscriptionId,
    machine: Subscription,
}

impl Work for SubscriptionWork {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let keyspace_of = |id| describe(&kernel.keyspaces, &kernel.cluster, id);
        self.machine.handle_storage(replied.reply.into_storage()?, keyspace_of);
        Ok(())
    }
}

impl Subscriptions {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        Self {
            operations: Operations::new(ids),
            logs: Operations::new(ids),
            open: BTreeMap::new(),
            fetches: BTreeSet::new(),
            followers: Followers::default(),
            reads: Reads::default(),
            backup_pace: BackupPace::default(),
            filters: PrefixFilters::default(),
            tail: Tail::new(ids),
        }
    }

    /// The number of open subscriptions, without fetches.
    pub(crate) fn len(&self) -> usize {
        self.open.len() - self.fetches.len()
    }

    pub(crate) fn handle_subscribe(
        &mut self,
        kernel: &mut Kernel,
        id: SubscriptionId,
        request: ChangesRequest,
    ) {
        match self.plan(kernel, request) {
            Ok(plan) => {
                let work = SubscriptionWork { id, machine: Subscription::new(plan) };
                let operation = self.operations.launch(work);
                self.open.insert(id, operation);
                if let Some(work) = self.operations.get(operation) {
                    self.tail.add(operation, &work.machine);
                }
            }
            Err(refusal) => {
                let item = Arc::new(ChangesItem::Error(WireError::from(refusal)));
                kernel.outputs.push_back(Output::SubscriptionItem { subscription: id, item });
            }
        }
    }

    fn plan(&self, kernel: &Kernel, request: ChangesRequest) -> Result<ChangesPlan, Refusal> {
        kernel.check_serving()?;
        let ChangesRequest { keyspace, prefix, partitions, from, follow } = request;
        check_prefix(&prefix.0)?;
        let keyspace = keyspace.map(|name| kernel.keyspace(&name)).transpose()?;
        let partitions = match (&keyspace, partitions) {
            (_, None) => None,
            (None, Some(_)) => {
                return Err(Refusal::OutOfBounds("partitions are of a keyspace: name one"));
            }
            (Some(keyspace), Some((first, last))) => {
                let partitioning = kernel.cluster.partitioning(keyspace);
                if first > last || partitioning.count() <= last {
                    return Err(Refusal::OutOfBounds("no such range of partitions"));
                }
                Some((partitioning, first, last))
            }
        };
        let keyspace = keyspace.map(|keyspace| keyspace.id);
        if self.len() >= kernel.limits.subscriptions_max {
            return Err(Refusal::SubscriptionsMax(self.len()));
        }
        let log = kernel.disks.disk().0;
        Ok(ChangesPlan { log, keyspace, prefix: prefix.0, partitions, from, follow })
    }

    /// `is_strained`: writes take much longer than usual.
    pub(crate) fn handle_ready(&mut self, kernel: &Kernel, id: SubscriptionId, is_strained: bool) {
        let Some(&operation) = self.open.get(&id) else { return };
        if let Some(work) = self.logs.tell(operation) {
            let now = kernel.now.mono;
            work.paused_until =
                work.backup_bytes.and_then(|it| self.backup_pace.pause(now, it, is_strained));
            if work.paused_until.is_none() {
                work.machine.handle_ready(now);
            }
        } else if let Some(work) = self.operations.tell(operation) {
            work.machine.handle_ready();
        }
    }

    pub(crate) fn handle_unsubscribe(&mut self, id: SubscriptionId) {
        self.fetches.remove(&id);
        let Some(operation) = self.open.remove(&id) else { return };
        if let Some(work) = self.logs.remove(operation) {
            self.forget(operation, &work.machine);
        } else if let Some(work) = self.operations.remove(operation) {
            self.tail.remove(operation, &work.machine);
        }
    }

    /// Tells the subscribers of a keyspace that it was dropped.
    pub(crate) fn handle_dropped(&mut self, kernel: &Kernel, keyspace: &Keyspace) {
        let error = || {
            let text = format!("keyspace {:?} was dropped", keyspace.settings.name.0);
            WireError::new(ErrorCode::KeyspaceDropped, text)
        };
        self.operations.tell_all(|operation| {
            operation.work.machine.handle_dropped(keyspace.id, error());
            true
        });
        self.logs.tell_all(|operation| {
            operation.work.machine.handle_dropped(kernel.now.mono, keyspace.id, error());
            true
        });
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel) {
        self.tail.drive(kernel, &mut self.operations);
        drive_ready!(self.operations, kernel, |context, work| self.drive_local(context, work));
        drive_ready!(self.logs, kernel, |context, work| self.drive_logs(context, work));
    }

    fn drive_local(
        &mut self,
        context: &mut OperationContext<'_>,
        work: &mut SubscriptionWork,
    ) -> Next {
        let subscription = work.id;
        while let Some(output) = work.machine.poll_output() {
            match output {
                ChangesOutput::Storage(request) => {
                    context.ask_storage(RequestPurpose::Local, request);
                }
                ChangesOutput::Item(item) => {
                    let item = Output::SubscriptionItem { subscription, item };
                    context.kernel.outputs.push_back(item);
                }
            }
        }
        let done = work.machine.is_finished();
        if done {
            self.open.remove(&subscription);
            self.tail.remove(context.id, &work.machine);
        }
        Next::new(done, None)
    }
}

/// The name and the partitioning of a keyspace, unless it was dropped.
fn describe(all: &Keyspaces, cluster: &Cluster, id: KeyspaceId) -> Option<(Text, Partitioning)> {
    let keyspace = all.get_live(id).filter(|it| !it.is_index())?;
    Some((Text(keyspace.settings.name.0.clone()), cluster.partitioning(keyspace)))
}
