//! [`Host`]: everything that indexes need from the node on which they run.
//!
//! All futures run on one thread. Dropping a future or a stream cancels its work.

use std::any::Any;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, LocalBoxFuture, select};
use futures_util::stream::LocalBoxStream;
use starling_clock::{HybridTime, Stamp};
use starling_core::keyspaces::IndexSpec;
use starling_core::{Instant, Keyspace, Snapshot};
use starling_storage::KeyspaceId;
use starling_wire::{LogItem, LogRange, LogRequest, RangeCount, Request, Response};

use crate::error::Error;

/// How many indexers of a node may read or write a batch at the same time. An erasure clears as many
/// partitions of a dropped index at once.
pub const BATCHES_MAX: usize = 8;

/// See the module documentation.
pub trait Host {
    /// The members and keyspaces, as the node knows them now.
    fn snapshot(&self) -> Arc<Snapshot>;

    /// Waits until the node has a newer snapshot than `known`.
    fn snapshot_replaced(&self, known: Arc<Snapshot>) -> LocalBoxFuture<'_, ()>;

    /// The monotonic clock.
    fn now(&self) -> Instant;

    /// Waits until the monotonic clock has reached `until`.
    fn sleep_until(&self, until: Instant) -> LocalBoxFuture<'_, ()>;

    /// Reads the clocks from which the node takes its stamps.
    fn read_clock(&self) -> LocalBoxFuture<'_, ClockReading>;

    /// Runs a task in the background.
    fn spawn(&self, task: LocalBoxFuture<'static, ()>);

    /// Waits until the node has memory for this work.
    fn admit(&self, work: Work) -> LocalBoxFuture<'_, Permit>;

    /// Sends a request to the cluster, with the retries of the client library. The result is never
    /// [`Response::Error`].
    fn request(&self, request: Request) -> LocalBoxFuture<'_, Result<Response, Error>>;

    /// Sends a request to this node, once. The result is never [`Response::Error`].
    fn request_here(
        &self,
        request: Request,
        timeout_ms: u32,
    ) -> LocalBoxFuture<'_, Result<Response, Error>>;

    /// Sends a get to this node, once. Returns `None` if the value is long or the get fails.
    fn get_short(&self, get: Request, timeout_ms: u32) -> LocalBoxFuture<'_, Option<Response>>;

    /// Subscribes to logs at any of their replicas, and waits until the start is known in each.
    fn subscribe(
        &self,
        subscription: Subscription,
    ) -> LocalBoxFuture<'_, Result<Box<dyn ChangeStream>, Error>>;

    /// Subscribes to the logs of this node's own replicas.
    fn subscribe_here(&self, request: LogRequest) -> LocalBoxStream<'_, LogItem>;

    /// Counts the events in each range. If no replica answers soon, each offset counts as an event.
    fn count_events<'a>(
        &'a self,
        source: &'a Keyspace,
        ranges: &'a [LogRange],
    ) -> LocalBoxFuture<'a, Vec<RangeCount>>;

    /// The stamp before which this node has erased the old entries in the keyspace of an index.
    /// `None` if the node is stopping.
    fn obsolete_before(&self, entries: KeyspaceId) -> LocalBoxFuture<'_, Option<Stamp>>;

    /// Tells the operator that an indexer has failed, and will begin again.
    fn report_failure(&self, source: &Keyspace, spec: &IndexSpec, partition: u32, error: &Error);
}

/// The result of [`Host::read_clock`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockReading {
    /// The greatest hybrid time that the node has issued or observed.
    pub last: HybridTime,
    /// The cluster time in milliseconds; 0 if the node does not know it.
    pub time_ms: u64,
}

/// Work that takes much memory, so that only a few of each kind may run at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// An indexer reads or writes a batch.
    Batch,
    /// A query reads long rows.
    LongRows,
}

/// Dropped when the admitted [`Work`] has ended.
pub type Permit = Box<dyn Any>;

/// Which events of a keyspace to read.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// The keyspace.
    pub source: Arc<Keyspace>,
    /// Its partitions to read. There is at least one.
    pub partitions: Vec<u32>,
    /// Where to begin.
    pub start: Start,
    /// Whether to include hidden events.
    pub with_hidden: bool,
    /// Whether to include [`Item::Watermark`].
    pub with_watermarks: bool,
    /// Whether to leave out deletes.
    pub only_puts: bool,
    /// Whether to wait for new events. Otherwise the stream ends once it has returned every write that
    /// was acknowledged before it began.
    pub follows: bool,
}

/// Where a subscription begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// After the newest event.
    Latest,
    /// At the first event with this stamp or a later one.
    Stamp(Stamp),
    /// At a result of [`ChangeStream::checkpoint`].
    Checkpoint(String),
}

/// The events of a [`Subscription`].
pub trait ChangeStream {
    /// Waits for the next item; `None` at the end. No item is lost if the future is dropped.
    fn next(&mut self) -> LocalBoxFuture<'_, Result<Option<Item>, Error>>;

    /// The next offset in each partition.
    fn offsets(&self) -> BTreeMap<u32, u64>;

    /// The position after all items that were returned, as text to store.
    fn checkpoint(&self) -> String;
}

/// What a [`ChangeStream`] returns.
#[derive(Clone, Debug)]
pub enum Item {
    /// An event.
    Change(Change),
    /// All events up to this stamp have been returned.
    Watermark(Stamp),
    /// Events are missing, because retention has removed them or their log was lost.
    Gap,
}

/// An event in a log.
#[derive(Clone, Debug)]
pub struct Change {
    /// The partition of its log.
    pub partition: u32,
    /// Its offset in that log.
    pub offset: u64,
    /// Its key.
    pub key: Bytes,
    /// Its stamp.
    pub stamp: Stamp,
    /// The payload of a put; `None` for a delete.
    pub value: Option<Bytes>,
    /// Whether it is a delete that stands for an erased event.
    pub is_erased: bool,
    /// Whether the log already had a newer event of its key.
    pub is_hidden: bool,
}

/// Waits for `work`, but not past `deadline`.
pub async fn before<F: Future>(host: &dyn Host, deadline: Instant, work: F) -> Option<F::Output> {
    match select(pin!(work), host.sleep_until(deadline)).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}

/// The instant that is `delay` from now.
pub(crate) fn after(host: &dyn Host, delay: Duration) -> Instant {
    host.now().plus_ms(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX))
}

/// Waits for a snapshot that satisfies `condition`.
pub(crate) async fn until(host: &dyn Host, condition: impl Fn(&Snapshot) -> bool) {
    loop {
        let snapshot = host.snapshot();
        if condition(&snapshot) {
            return;
        }
        host.snapshot_replaced(snapshot).await;
    }
}
