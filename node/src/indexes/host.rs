//! [`NodeHost`]: gives indexes this node's handle, its timers, and a client of the cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{FutureExt, StreamExt};
use starling_client::transport::LargeFrameBudget;
use starling_client::{Client, Stamp};
use starling_core::keyspaces::IndexSpec;
use starling_core::{Instant, Keyspace, Snapshot};
use starling_index::{
    BATCHES_MAX, ChangeStream, ClockReading, Error, Host, Permit, Subscription, Work,
};
use starling_storage::KeyspaceId;
use starling_wire::{
    ErrorCode, LogItem, LogRange, LogRequest, RangeCount, Request, Response, WireError,
};
use tokio::sync::{OnceCell, Semaphore};

use super::{changes, error_of};
use crate::access::Principal;
use crate::handle::{Handle, Item, Wanted, header};
use crate::io::repeats::Repeats;
use crate::listeners::{Context, local};

/// How many queries may read long rows at the same time.
const LONG_READERS_MAX: usize = 4;
/// How long the replicas may take to count events. A query that counts must still answer soon.
const COUNT_TIMEOUT: Duration = Duration::from_millis(500);

static FAILED: Repeats = Repeats::new();

/// See the module documentation.
pub(super) struct NodeHost {
    context: Context,
    /// Connects on first use, so a node without indexes has no such client.
    client: OnceCell<Client>,
    batches: Arc<Semaphore>,
    long_readers: Arc<Semaphore>,
}

impl NodeHost {
    pub(super) fn new(context: Context) -> Self {
        Self {
            context,
            client: OnceCell::new(),
            batches: Arc::new(Semaphore::new(BATCHES_MAX)),
            long_readers: Arc::new(Semaphore::new(LONG_READERS_MAX)),
        }
    }

    fn handle(&self) -> &Handle {
        &self.context.handle
    }

    async fn client(&self) -> Result<&Client, Error> {
        let large_bytes = self.handle().limits().memory.pool_bytes;
        let connect = || {
            let budget = LargeFrameBudget::of_size(large_bytes);
            Box::pin(local::connect(&self.context, Principal::Node, large_bytes, budget))
        };
        self.client.get_or_try_init(connect).await.map_err(error_of)
    }
}

impl Host for NodeHost {
    fn snapshot(&self) -> Arc<Snapshot> {
        self.handle().snapshot()
    }

    fn snapshot_replaced(&self, known: Arc<Snapshot>) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let is_another = |snapshot: &Snapshot| !std::ptr::eq(snapshot, Arc::as_ptr(&known));
            if self.handle().until(is_another).await.is_none() {
                // The node is stopping, and this thread ends with it.
                std::future::pending::<()>().await;
            }
        })
    }

    fn now(&self) -> Instant {
        self.handle().mono()
    }

    fn sleep_until(&self, until: Instant) -> LocalBoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(self.handle().time_until(until)))
    }

    fn read_clock(&self) -> LocalBoxFuture<'_, ClockReading> {
        Box::pin(async {
            let last = self.handle().clock_last().await.unwrap_or_default();
            ClockReading { last, time_ms: self.handle().time_ms().unwrap_or_default() }
        })
    }

    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        tokio::task::spawn_local(task);
    }

    fn admit(&self, work: Work) -> LocalBoxFuture<'_, Permit> {
        let permits = match work {
            Work::Batch => &self.batches,
            Work::LongRows => &self.long_readers,
        };
        Arc::clone(permits).acquire_owned().map(|permit| Box::new(permit) as Permit).boxed_local()
    }

    fn request(&self, request: Request) -> LocalBoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move { self.client().await?.send_raw(&request).await.map_err(error_of) })
    }

    fn request_here(
        &self,
        request: Request,
        timeout_ms: u32,
    ) -> LocalBoxFuture<'_, Result<Response, Error>> {
        let answer = self.handle().request(&Principal::Node, header(timeout_ms), request);
        Box::pin(answer.map(|answer| match answer {
            Ok(Response::Error(error)) => Err(Error::Refused(error)),
            Ok(response) => Ok(response),
            Err(_) => {
                Err(Error::Refused(WireError::new(ErrorCode::NotReady, "the node is stopping")))
            }
        }))
    }

    fn get_short(&self, get: Request, timeout_ms: u32) -> LocalBoxFuture<'_, Option<Response>> {
        let answer = self.handle().get_short(&Principal::Node, header(timeout_ms), get);
        Box::pin(answer.map(|answer| answer.ok().filter(|it| !matches!(it, Response::Error(_)))))
    }

    fn subscribe(
        &self,
        subscription: Subscription,
    ) -> LocalBoxFuture<'_, Result<Box<dyn ChangeStream>, Error>> {
        Box::pin(async { changes::subscribe(self.client().await?, subscription).await })
    }

    fn subscribe_here(&self, request: LogRequest) -> LocalBoxStream<'_, LogItem> {
        let mut subscription = self.handle().subscribe(&Principal::Node, Wanted::Logs(request));
        let items = stream::poll_fn(move |context| {
            subscription.poll_next(context).map(|item| match item? {
                Item::Log(item) => Some(LogItem::clone(&item)),
                Item::Changes(_) => None,
            })
        });
        items.boxed_local()
    }

    fn count_events<'a>(
        &'a self,
        source: &'a Keyspace,
        ranges: &'a [LogRange],
    ) -> LocalBoxFuture<'a, Vec<RangeCount>> {
        Box::pin(async {
            let source = (source.settings.name.as_str(), source.id.0);
            match self.client().await {
                Ok(client) => client.count_events(source, ranges, COUNT_TIMEOUT).await,
                Err(_) => ranges.iter().copied().map(RangeCount::unexamined).collect(),
            }
        })
    }

    fn obsolete_before(&self, entries: KeyspaceId) -> LocalBoxFuture<'_, Option<Stamp>> {
        Box::pin(self.handle().obsolete_before(entries))
    }

    fn report_failure(&self, source: &Keyspace, spec: &IndexSpec, partition: u32, error: &Error) {
        if let Some(times) = FAILED.note(&()) {
            let keyspace = source.settings.name.as_str();
            let index = &spec.name;
            tracing::warn!(keyspace, index, partition, %error, times, "an index cannot follow its keyspace: it is tried again");
        }
    }
}
