//! [`Tail`]: reads the new changes of this node's own log once for all subscriptions that follow
//! it.
//!
//! Those that want any of them get them at once. The others learn about once a second how far the
//! log is.
//!
//! Invariants:
//!
//! - A subscription reads up to the end by itself before it counts on the tail. Its first page is
//!   read after it joined, so it ends no earlier than what the tail has read until then.
//! - What the tail cannot read, each subscription reads by itself, and reports the gap or damage.

use std::collections::BTreeMap;

use starling_storage::{Change, KeyspaceId};

use super::prefixes::Prefixes;
use super::subscription::{Subscription, page_from};
use super::{PROGRESS_MS, SubscriptionWork, describe};
use crate::clock::instant::Instant;
use crate::local::storage::StorageAnswer;
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::StorageCall;

/// The shared reader of this node's newest changes.
#[derive(Debug)]
pub(crate) struct Tail {
    /// At most one.
    pub(crate) operations: Operations<StorageCall>,
    /// By the keyspace that they want; `None`: all.
    subscriptions: BTreeMap<Option<KeyspaceId>, Prefixes>,
    /// Its operation, while it reads or has progress to report.
    operation: Option<u64>,
    is_reading: bool,
    /// The next sequence to read, and the end of the log.
    next: u64,
    end: u64,
    /// When to tell all subscriptions how far the log is.
    progress_at: Option<Instant>,
}

impl Tail {
    pub(super) fn new(ids: &mut OperationIds) -> Self {
        Self {
            operations: Operations::new(ids),
            subscriptions: BTreeMap::new(),
            operation: None,
            is_reading: false,
            next: 0,
            end: 0,
            progress_at: None,
        }
    }

    pub(super) fn add(&mut self, operation: u64, machine: &Subscription) {
        if let Some((keyspace, prefix)) = machine.follows() {
            self.subscriptions.entry(keyspace).or_default().add(prefix, operation);
        }
    }

    pub(super) fn remove(&mut self, operation: u64, machine: &Subscription) {
        if let Some((keyspace, prefix)) = machine.follows()
            && let Some(prefixes) = self.subscriptions.get_mut(&keyspace)
        {
            prefixes.remove(prefix, operation);
            if prefixes.is_empty() {
                self.subscriptions.remove(&keyspace);
            }
        }
    }

    /// The log is readable up to `end`, exclusive.
    pub(crate) fn handle_grew(&mut self, end: u64) {
        self.end = self.end.max(end);
        match self.operation {
            _ if self.subscriptions.is_empty() => self.next = self.next.max(end),
            Some(operation) => _ = self.operations.tell(operation),
            None => self.operation = Some(self.operations.launch(StorageCall::default())),
        }
    }

    /// Drives the operations that are ready.
    pub(super) fn drive(
        &mut self,
        kernel: &mut Kernel,
        followers: &mut Operations<SubscriptionWork>,
    ) {
        drive_ready!(self.operations, kernel, |context, page| self
            .drive_page(context, page, followers));
    }

    fn handle_storage(
        &mut self,
        kernel: &Kernel,
        followers: &mut Operations<SubscriptionWork>,
        answer: &StorageAnswer,
    ) {
        self.is_reading = false;
        if let StorageAnswer::Changes { changes, .. } = answer
            && let Some(last) = changes.last()
        {
            self.next = self.next.max(last.sequence + 1);
            self.progress_at.get_or_insert(kernel.now.mono.plus_ms(PROGRESS_MS));
            let Kernel { keyspaces, cluster, .. } = kernel;
            for (operation, first) in self.wanted(changes) {
                if let Some(work) = followers.tell(operation) {
                    let keyspace_of = |id| describe(keyspaces, cluster, id);
                    work.machine.handle_tail(&changes[first..], keyspace_of);
                }
            }
        } else {
            self.tell_all(followers, |machine| {
                machine.handle_passed(self.next);
                machine.handle_grew(self.end);
            });
            self.next = self.next.max(self.end);
        }
    }

    fn drive_page(
        &mut self,
        context: &mut OperationContext<'_>,
        page: &mut StorageCall,
        followers: &mut Operations<SubscriptionWork>,
    ) -> Next {
        if let Some(answer) = page.answer.take() {
            self.handle_storage(context.kernel, followers, &answer);
        }
        if self.progress_at.take_if(|at| *at <= context.kernel.now.mono).is_some() {
            self.tell_all(followers, |machine| machine.handle_passed(self.next));
        }
        if !self.is_reading && self.next < self.end {
            self.is_reading = true;
            context.ask_storage(RequestPurpose::Local, page_from(self.next));
        }
        if !self.is_reading && self.progress_at.is_none() {
            self.operation = None;
        }
        Next::new(self.operation.is_none(), self.progress_at)
    }

    /// The subscriptions that may want any of these changes, each with the index of the first one.
    fn wanted(&self, changes: &[Change]) -> BTreeMap<u64, usize> {
        let mut wanted = BTreeMap::new();
        for (index, Change { event, .. }) in changes.iter().enumerate() {
            let filters = [None, Some(event.keyspace)].map(|it| self.subscriptions.get(&it));
            for operation in filters.iter().flatten().flat_map(|it| it.matching(&event.key)) {
                wanted.entry(operation).or_insert(index);
            }
        }
        wanted
    }

    fn tell_all(
        &self,
        followers: &mut Operations<SubscriptionWork>,
        tell: impl Fn(&mut Subscription),
    ) {
        for operation in self.subscriptions.values().flat_map(Prefixes::all) {
            if let Some(work) = followers.tell(operation) {
                tell(&mut work.machine);
            }
        }
    }
}
