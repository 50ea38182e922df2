//! [`PrefixFilters`]: finds out for all subscriptions of a keyspace at once whether new events are for
//! them.
//!
//! A subscription to keys with a prefix does not read everything that is written. For each keyspace
//! with such subscriptions, one of the node's own, the filter, reads the new events, wakes those
//! that want one, and tells the others about once a second how far the logs are.
//!
//! Invariants:
//!
//! - A subscription reads each log by itself until it reaches the end, or offsets that were
//!   filtered after it joined. Only then does it rely on the filter.
//! - If the filter cannot go on, all of its subscriptions read by themselves.

use std::collections::{BTreeMap, BTreeSet};

use starling_storage::{KeyspaceId, LogPosition};
use starling_wire::LogBatch;

use super::PROGRESS_MS;
use super::log_subscription::LogSubscription;
use super::logs::LogSubscriptionWork;
use super::prefixes::Prefixes;
use crate::clock::instant::Instant;
use crate::runtime::operations::Operations;

/// The filter of one keyspace.
#[derive(Debug, Default)]
struct PrefixFilter {
    /// Its operation.
    operation: u64,
    subscriptions: Prefixes,
    /// The partitions that are being filtered.
    partitions: BTreeSet<u32>,
    /// How far those are that the subscriptions were not told about, and when to tell them.
    moved: BTreeMap<u32, LogPosition>,
    tell_at: Instant,
}

/// The filter of each keyspace that has subscriptions to a prefix.
#[derive(Debug, Default)]
pub(super) struct PrefixFilters(BTreeMap<KeyspaceId, PrefixFilter>);

impl PrefixFilter {
    /// The subscriptions that want any of these events, each with the offset of the first one.
    fn wanted(&self, batch: &LogBatch) -> BTreeMap<u64, u64> {
        let mut wanted = BTreeMap::new();
        for event in batch.events.iter() {
            for operation in self.subscriptions.matching(&event.key) {
                wanted.entry(operation).or_insert(event.offset);
            }
        }
        wanted
    }
}

impl PrefixFilters {
    /// Adds a subscription. Returns whether the keyspace needs a filter: see [`Self::start`].
    pub(super) fn add(&mut self, operation: u64, machine: &LogSubscription) -> bool {
        let (keyspace, prefix) = machine.filter();
        let is_new = !self.0.contains_key(&keyspace);
        self.0.entry(keyspace).or_default().subscriptions.add(prefix, operation);
        is_new
    }

    /// `operation` is the filter of the keyspace.
    pub(super) fn start(&mut self, keyspace: KeyspaceId, operation: u64) {
        self.0.get_mut(&keyspace).expect("a subscription was added").operation = operation;
    }

    /// Removes a subscription, if it is here. Returns the operation of a filter that nobody needs
    /// any more.
    pub(super) fn remove(&mut self, operation: u64, machine: &LogSubscription) -> Option<u64> {
        let (keyspace, prefix) = machine.filter();
        let filter = self.0.get_mut(&keyspace)?;
        filter.subscriptions.remove(prefix, operation);
        let is_unused = filter.subscriptions.is_empty();
        is_unused.then(|| self.0.remove(&keyspace).expect("it is here").operation)
    }

    /// Ends the filter of a keyspace. Returns the subscriptions, which have to read by themselves.
    pub(super) fn end(&mut self, keyspace: KeyspaceId) -> Vec<u64> {
        self.0.remove(&keyspace).iter().flat_map(|it| it.subscriptions.all()).collect()
    }

    /// The filter of a keyspace has read these events.
    pub(super) fn handle_batches(
        &mut self,
        now: Instant,
        operations: &mut Operations<LogSubscriptionWork>,
        keyspace: KeyspaceId,
        batches: &[LogBatch],
    ) {
        let Some(filter) = self.0.get_mut(&keyspace) else { return };
        for batch in batches {
            let (next, up_to) = (batch.next, batch.up_to.0);
            let position = LogPosition { next, up_to, ..LogPosition::default() };
            // Nobody knows what came before the first batch.
            let wanted = if filter.partitions.insert(batch.partition) {
                filter.subscriptions.all().map(|operation| (operation, 0)).collect()
            } else {
                filter.wanted(batch)
            };
            for (operation, from) in wanted {
                if let Some(work) = operations.tell(operation) {
                    work.machine.handle_filtered(now, batch.partition, from, &position);
                }
            }
            if filter.moved.is_empty() {
                filter.tell_at = now.plus_ms(PROGRESS_MS);
            }
            filter.moved.insert(batch.partition, position);
        }
    }

    /// Tells all subscriptions how far the logs are, if it is time. Returns when it is next.
    pub(super) fn tell_moved(
        &mut self,
        now: Instant,
        operations: &mut Operations<LogSubscriptionWork>,
        keyspace: KeyspaceId,
    ) -> Option<Instant> {
        let filter = self.0.get_mut(&keyspace).filter(|filter| !filter.moved.is_empty())?;
        if now < filter.tell_at {
            return Some(filter.tell_at);
        }
        let moved = std::mem::take(&mut filter.moved);
        for operation in filter.subscriptions.all() {
            let Some(work) = operations.tell(operation) else { continue };
            for (&partition, position) in &moved {
                work.machine.handle_filtered(now, partition, position.next, position);
            }
        }
        None
    }
}
