//! Secondary indexes. A dedicated thread keeps them up to date and answers queries, acting as a
//! client of the cluster.
//!
//! ```text
//! layout      the keys and values in the keyspace of an index
//! indexer     follows the log of one partition, and finds its entries
//! writer      changes the entries of one partition
//! events      the events of one append of the writer
//! supervisor  runs the indexers of the partitions whose first replica this node is
//! requests    creates, drops and lists indexes, and erases their old entries
//! freshness   waits for an index to catch up
//! query       answers a page of a query, with the help of the next five
//! range       the values that a query asks for
//! cursor      where a query continues
//! entries     merges the entries of all partitions
//! rows        reads the rows of entries
//! moves       finds the rows whose entries have moved past a query
//! ailing      keeps subscriptions away from members that fall silent or stall
//! ```

mod ailing;
mod cursor;
mod entries;
mod erased;
mod events;
mod freshness;
mod indexer;
mod layout;
mod moves;
mod query;
mod range;
mod requests;
mod rows;
mod supervisor;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use starling_client::transport::{Caller, LargeFrameBudget};
use starling_client::{
    ChangeStream, Changes, Client, ClientError, ErrorCode, HybridTime, Keyspace, Level, Start,
    WireError,
};
use starling_core::Refusal;
use starling_core::keyspaces::IndexSpec;
use starling_storage::json::IndexedFields;
use starling_wire::{LogRange, RangeCount, Request, Response};
use tokio::sync::{OnceCell, Semaphore, mpsc};
use tokio::task::LocalSet;

use crate::access::Principal;
use crate::handle::{Handle, Submission, header};
use crate::io::runtime_thread::RuntimeThread;
use crate::listeners::attempt::Attempt;
use crate::listeners::{Context, local};
use layout::Progress;

/// How many requests may wait for their turn.
pub(crate) const WAITING_MAX: usize = 1024;
/// How many requests may be in progress. Each may need a stream to every node, and QUIC allows 100
/// streams.
const REQUESTS_MAX: usize = 32;
const TIMEOUT_MS_MAX: u32 = 30_000;
/// How many indexers may read or write a batch at the same time.
const BATCHES_MAX: usize = 8;
/// How many queries may read long rows at the same time.
const READERS_MAX: usize = 4;
/// How far the cluster time that the core publishes may be from the core's own, in milliseconds.
const TIME_DOUBT_MS: u64 = 2;
/// How long the replicas may take to count events. A query that counts must still answer soon.
const COUNT_TIMEOUT: Duration = Duration::from_millis(500);
/// The error of a node that has given up its duties.
const STALLED: &str = "the node's disk is stalled: use another node";

/// What indexers and requests share.
struct Service {
    context: Context,
    /// Connects on first use, so a node without indexes has no such client.
    client: OnceCell<Client>,
    batches: Semaphore,
    readers: Semaphore,
}

/// An index, with handles to the two keyspaces involved.
struct Index {
    handle: Handle,
    client: Client,
    fields: IndexedFields,
    /// The core's description of the source keyspace.
    described: Arc<starling_core::Keyspace>,
    /// The keyspace that is indexed.
    source: Keyspace,
    /// The keyspace that stores the index.
    entries: Keyspace,
}

pub(crate) fn start(
    context: Context,
    mut requests: mpsc::Receiver<Submission>,
) -> io::Result<RuntimeThread> {
    RuntimeThread::start("indexes", async move || {
        let batches = Semaphore::new(BATCHES_MAX);
        let readers = Semaphore::new(READERS_MAX);
        let service = Rc::new(Service { context, client: OnceCell::new(), batches, readers });
        let tasks = LocalSet::new();
        tasks.spawn_local(supervisor::run(Rc::clone(&service)));
        let requests = stream::poll_fn(|context| requests.poll_recv(context));
        tasks.run_until(requests.for_each_concurrent(REQUESTS_MAX, |it| service.answer(it))).await;
    })
}

impl Service {
    async fn client(&self) -> Result<&Client, ClientError> {
        let large_bytes = self.context.handle.limits().memory.pool_bytes;
        let connect = || {
            Box::pin(local::connect(
                &self.context,
                Principal::Node,
                large_bytes,
                LargeFrameBudget::of_size(large_bytes),
            ))
        };
        self.client.get_or_try_init(connect).await
    }

    async fn open(
        &self,
        source: &Arc<starling_core::Keyspace>,
        spec: &IndexSpec,
    ) -> Result<Index, ClientError> {
        let client = self.client().await?.clone();
        Ok(Index {
            fields: spec.check().map_err(|refusal| ClientError::Refused(refusal.into()))?,
            handle: self.context.handle.clone(),
            described: Arc::clone(source),
            source: client.keyspace(source.settings.name.as_str()),
            entries: client.keyspace(spec.keyspace()),
            client,
        })
    }

    /// Sends a request directly to this node, for cases that the client library does not cover.
    async fn ask(&self, request: Request, timeout_ms: u32) -> Result<Response, ClientError> {
        match self.context.handle.request(&Principal::Node, header(timeout_ms), request).await {
            Ok(Response::Error(error)) => Err(ClientError::Refused(error)),
            answer => answer.map_err(|_| refused(ErrorCode::NotReady, "the node is stopping")),
        }
    }

    async fn answer(&self, Submission { header, request, reply }: Submission) {
        let Request::Index { keyspace, request } = request else {
            unreachable!("the handle passes on no other")
        };
        let late = if request.is_change() { ErrorCode::Timeout } else { ErrorCode::ReadTimeout };
        let timeout = Duration::from_millis(header.timeout_ms.min(TIMEOUT_MS_MAX).into());
        let caller = Caller { until: header.until, is_first: false };
        let after = if header.attempt == 0 { 0 } else { header.observed };
        let (attempt, _waiting) = Attempt::new(self.context.handle.clone(), caller, after);
        let work = async {
            let stalled = self.context.handle.until(|it| it.has_given_up_duties);
            tokio::select! {
                biased;
                answer = requests::answer(self, &keyspace, request, timeout) => answer,
                Some(()) = stalled => Err(refused(late, STALLED)),
                () = self.context.handle.until_cut_off() => Err(refused(late, Refusal::CutOff.to_string())),
            }
        };
        let answer = attempt.carry_out(Box::pin(work));
        reply(match tokio::time::timeout(timeout, answer).await {
            Ok(Ok(response)) => Response::Index(response),
            Ok(Err(ClientError::Refused(error))) => Response::Error(error),
            Ok(Err(error)) => Response::Error(WireError::new(late, error.to_string())),
            Err(_) => Response::Error(WireError::new(
                late,
                "too few replicas of the index or its keyspace answered in time",
            )),
        });
    }
}

impl Index {
    /// Subscribes to the source keyspace. The library looks the keyspace up by name, and may still
    /// know an earlier keyspace of that name, so this checks the id and refreshes the topology if
    /// it differs.
    async fn subscribe(&self, changes: Changes) -> Result<ChangeStream, ClientError> {
        match changes.await {
            Ok(stream) if stream.cursor().keyspace == self.described.id.0 => Ok(stream),
            other => {
                self.client.topology().await?;
                let problem =
                    other.err().map_or("the keyspace was replaced".to_owned(), |it| it.to_string());
                Err(refused(ErrorCode::Unavailable, problem))
            }
        }
    }

    /// Reads the logs of some of the source's partitions from `from` to their ends, and returns the
    /// end offset of each.
    async fn ends(
        &self,
        from: Start,
        partitions: &[u32],
    ) -> Result<BTreeMap<u32, u64>, ClientError> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
        }
        let wanted = self.source.changes().partitions(partitions.iter().copied());
        let wanted = wanted.from(from).follow(false);
        ailing::evade(&self.handle, || self.read_to_ends(wanted.clone())).await
    }

    async fn read_to_ends(&self, changes: Changes) -> Result<BTreeMap<u32, u64>, ClientError> {
        let mut changes = self.subscribe(changes).await?;
        while changes.next().await?.is_some() {}
        Ok(changes.cursor().offsets)
    }

    /// Counts the events that each partition of the index has yet to process, from its `progress` to
    /// its offset in `ends`. A partition whose indexing has not begun has `None`.
    async fn count_unindexed(
        &self,
        progress: &[Option<Progress>],
        ends: &[u64],
    ) -> Vec<Option<(LogRange, RangeCount)>> {
        let range = |(progress, &to): (&Option<Progress>, &u64)| {
            progress.map(|it| LogRange { partition: it.partition, from: it.next, to })
        };
        let ranges: Vec<_> = progress.iter().zip(ends).map(range).collect();
        let begun: Vec<LogRange> = ranges.iter().flatten().copied().collect();
        let source = (self.described.settings.name.as_str(), self.described.id.0);
        let mut counts = self.client.count_events(source, &begun, COUNT_TIMEOUT).await.into_iter();
        ranges.into_iter().map(|range| Some((range?, counts.next()?))).collect()
    }

    /// Bounds on the present time, as the core takes it for a subscription that reads to the end.
    async fn times(&self) -> std::ops::Range<HybridTime> {
        let last = self.handle.clock_last().await.unwrap_or_default();
        let now_ms = self.handle.time_ms().unwrap_or_default();
        let at = |ms: u64| last.max(HybridTime::new(ms.min(HybridTime::PHYSICAL_MS_MAX), 0));
        at(now_ms.saturating_sub(TIME_DOUBT_MS))..at(now_ms + TIME_DOUBT_MS)
    }

    /// The published progress of each partition; `None` where indexing has not begun.
    async fn progress(&self) -> Result<Vec<Option<Progress>>, ClientError> {
        let mut all = vec![None; self.described.partitions() as usize];
        for row in self.entries.scan(layout::PROGRESS).level(Level::Quorum).collect().await? {
            let progress: Progress = layout::decode(&row.version.payload)?;
            if let Some(slot) = all.get_mut(progress.partition as usize) {
                *slot = Some(progress);
            }
        }
        Ok(all)
    }
}

fn refused(code: ErrorCode, problem: impl Into<String>) -> ClientError {
    ClientError::Refused(WireError::new(code, problem))
}
