//! `Subscriptions`: checks and drives the subscriptions to this node's own change log, and tells
//! them when it grows. `logs.rs` does the same for those to the agreed logs.
//!
//! Invariants:
//!
//! - At most as many as [`crate::limits::Limits`] allows; one more gets an error item and no
//!   flight. Fetches are counted apart.
//! - A subscription is in the table exactly as long as its flight.

pub mod log_subscription;
mod logs;
mod prefixes;
mod screens;
pub mod subscription;
mod tail;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use starling_event::{KeyspaceId, Partitioning};
use starling_wire::codec::Text;
use starling_wire::{ChangesItem, ChangesRequest, KEY_SIZE_MAX, WireError};

use crate::changes::subscription::{ChangesOutput, ChangesPlan, Subscription};
use crate::cluster::Cluster;
use crate::error::Refusal;
use crate::flights::Purpose;
use crate::kernel::{Asker, Kernel, Phase};
use crate::keyspaces::Keyspaces;
use crate::storage::StorageAnswer;
use crate::types::{Instant, Output, SubscriptionId};
use crate::work::{SubscriptionWork, Work};
use logs::{Followers, Reads};
use screens::Screens;
use tail::Tail;

/// How often subscriptions are told about logs that had nothing for them, in milliseconds.
const PROGRESS_MS: u64 = 1000;

/// Open subscriptions and their flights.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    open: BTreeMap<SubscriptionId, u64>,
    /// Those of them that were opened by [`crate::Input::FetchLogs`].
    fetches: BTreeSet<SubscriptionId>,
    followers: Followers,
    reads: Reads,
    screens: Screens,
    tail: Tail,
}

impl Subscriptions {
    /// The number of open subscriptions, without fetches.
    pub(super) fn len(&self) -> usize {
        self.open.len() - self.fetches.len()
    }

    pub(super) fn handle_subscribe(
        &mut self,
        kernel: &mut Kernel,
        id: SubscriptionId,
        request: ChangesRequest,
    ) {
        match self.plan(kernel, request) {
            Ok(plan) => {
                let work = SubscriptionWork { id, machine: Subscription::new(plan) };
                let flight = kernel.launch(Work::Subscription(work));
                self.open.insert(id, flight);
                if let Some(Work::Subscription(work)) = kernel.flights.get(flight) {
                    self.tail.add(flight, &work.machine);
                }
            }
            Err(refusal) => {
                let item = Arc::new(ChangesItem::Error(WireError::from(refusal)));
                kernel.outputs.push_back(Output::SubscriptionItem { subscription: id, item });
            }
        }
    }

    fn plan(&self, kernel: &Kernel, request: ChangesRequest) -> Result<ChangesPlan, Refusal> {
        if kernel.phase != Phase::Serving {
            return Err(Refusal::Stopping);
        }
        let ChangesRequest { keyspace, prefix, partitions, from, follow } = request;
        let (size, limit) = (prefix.len(), KEY_SIZE_MAX);
        if size > limit {
            return Err(Refusal::KeyTooLarge { size, limit });
        }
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

    pub(super) fn handle_grew(&mut self, kernel: &mut Kernel, end: u64) {
        self.tail.handle_grew(kernel, end);
    }

    /// Storage answered [`Work::Tail`].
    pub(super) fn handle_tail(&mut self, kernel: &mut Kernel, answer: &StorageAnswer) {
        self.tail.handle_storage(kernel, answer);
    }

    pub(super) fn drive_tail(&mut self, asker: &mut Asker<'_>) -> (bool, Option<Instant>) {
        self.tail.drive(asker)
    }

    pub(super) fn handle_ready(&mut self, kernel: &mut Kernel, id: SubscriptionId) {
        let now = kernel.now.mono;
        match self.open.get(&id).and_then(|&id| kernel.flights.tell(id)) {
            Some(Work::Subscription(work)) => work.machine.handle_ready(),
            Some(Work::LogSubscription(work)) => work.machine.handle_ready(now),
            _ => {}
        }
    }

    pub(super) fn handle_unsubscribe(&mut self, kernel: &mut Kernel, id: SubscriptionId) {
        self.fetches.remove(&id);
        if let Some(id) = self.open.remove(&id)
            && let Some(flight) = kernel.flights.take(id)
        {
            match &flight.work {
                Work::LogSubscription(work) => self.forget(kernel, id, &work.machine),
                Work::Subscription(work) => self.tail.remove(id, &work.machine),
                _ => {}
            }
            kernel.flights.end(id);
        }
    }

    pub(super) fn drive(&mut self, asker: &mut Asker<'_>, work: &mut SubscriptionWork) -> bool {
        let subscription = work.id;
        while let Some(output) = work.machine.poll_output() {
            match output {
                ChangesOutput::Storage(request) => asker.ask_storage(Purpose::Local, request),
                ChangesOutput::Item(item) => {
                    let item = Output::SubscriptionItem { subscription, item };
                    asker.kernel.outputs.push_back(item);
                }
            }
        }
        let done = work.machine.is_finished();
        if done {
            self.open.remove(&subscription);
            self.tail.remove(asker.id, &work.machine);
        }
        done
    }
}

/// Storage answered a subscription.
pub(super) fn handle_storage(kernel: &Kernel, machine: &mut Subscription, answer: StorageAnswer) {
    machine.handle_storage(answer, |id| describe(&kernel.keyspaces, &kernel.cluster, id));
}

/// The name and the partitioning of a keyspace, unless it was dropped.
fn describe(all: &Keyspaces, cluster: &Cluster, id: KeyspaceId) -> Option<(Text, Partitioning)> {
    let keyspace = all.get_id(id)?;
    Some((Text(keyspace.settings.name.0.clone()), cluster.partitioning(keyspace)))
}
