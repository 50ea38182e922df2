//! [`SimulatedHost`]: the [`Host`] of a simulated node.

use std::future::ready;
use std::rc::Rc;
use std::sync::Arc;

use futures_channel::oneshot;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::LocalBoxStream;
use futures_util::{FutureExt, StreamExt};
use starling_clock::Stamp;
use starling_core::keyspaces::IndexSpec;
use starling_core::reads::SHORT_GETS;
use starling_core::types::ConnectionId;
use starling_core::{Instant, Keyspace, Snapshot};
use starling_index::{ChangeStream, ClockReading, Error, Host, Permit, Subscription, Work};
use starling_storage::KeyspaceId;
use starling_wire::{LogItem, LogRange, LogRequest, RangeCount, Request, Response};

use super::link::{Command, Link, header};
use super::stream::PlannedStream;
use super::{INDEXES, calls};

pub(super) struct SimulatedHost(pub(super) Rc<Link>);

impl SimulatedHost {
    async fn send_here(
        &self,
        connection: ConnectionId,
        request: Request,
        timeout_ms: u32,
    ) -> Result<Response, Error> {
        match self.0.send((self.snapshot().node, connection), header(timeout_ms), request).await {
            Ok(Response::Error(error)) => Err(Error::Refused(error)),
            Ok(response) => Ok(response),
            Err(oneshot::Canceled) => Err(Error::Failed("the node is stopping".to_owned())),
        }
    }
}

impl Host for SimulatedHost {
    fn snapshot(&self) -> Arc<Snapshot> {
        self.0.snapshot()
    }

    fn snapshot_replaced(&self, known: Arc<Snapshot>) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            if Arc::ptr_eq(&known, &self.snapshot()) {
                let (watcher, replaced) = oneshot::channel();
                self.0.snapshot_watchers.borrow_mut().push(watcher);
                replaced.await.expect("the link keeps its watchers");
            }
        })
    }

    fn now(&self) -> Instant {
        self.0.now.get()
    }

    fn sleep_until(&self, until: Instant) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.0.sleep_until(until))
    }

    fn read_clock(&self) -> LocalBoxFuture<'_, ClockReading> {
        Box::pin(ready(self.0.clock.get()))
    }

    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        self.0.command(Command::Spawn(task));
    }

    /// The values of a run are small, so all work is admitted at once.
    fn admit(&self, _work: Work) -> LocalBoxFuture<'_, Permit> {
        Box::pin(ready(Box::new(()) as Permit))
    }

    fn request(&self, request: Request) -> LocalBoxFuture<'_, Result<Response, Error>> {
        Box::pin(calls::call(&self.0, request))
    }

    fn request_here(
        &self,
        request: Request,
        timeout_ms: u32,
    ) -> LocalBoxFuture<'_, Result<Response, Error>> {
        Box::pin(self.send_here(INDEXES, request, timeout_ms))
    }

    fn get_short(&self, get: Request, timeout_ms: u32) -> LocalBoxFuture<'_, Option<Response>> {
        self.send_here(SHORT_GETS, get, timeout_ms).map(Result::ok).boxed_local()
    }

    fn subscribe(
        &self,
        subscription: Subscription,
    ) -> LocalBoxFuture<'_, Result<Box<dyn ChangeStream>, Error>> {
        Box::pin(async {
            let stream = PlannedStream::open(Rc::clone(&self.0), subscription).await?;
            Ok(Box::new(stream) as Box<dyn ChangeStream>)
        })
    }

    fn subscribe_here(&self, request: LogRequest) -> LocalBoxStream<'_, LogItem> {
        self.0.subscribe(self.snapshot().node, request).boxed_local()
    }

    /// The indexed keyspace of a run has no locks, so each offset is an event.
    fn count_events<'a>(
        &'a self,
        _source: &'a Keyspace,
        ranges: &'a [LogRange],
    ) -> LocalBoxFuture<'a, Vec<RangeCount>> {
        Box::pin(ready(ranges.iter().copied().map(RangeCount::unexamined).collect()))
    }

    fn obsolete_before(&self, entries: KeyspaceId) -> LocalBoxFuture<'_, Option<Stamp>> {
        let (reply, stamp) = oneshot::channel();
        self.0.command(Command::ReadObsoleteBefore(entries, reply));
        stamp.map(Result::ok).boxed_local()
    }

    /// Faults make indexers fail all the time. The checker judges whether they recover.
    fn report_failure(&self, _: &Keyspace, _: &IndexSpec, _partition: u32, _: &Error) {}
}
