//! [`Reader`]: the task that reads one stream of a subscription. It decides nothing.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use starling_client_core::plan::StreamId;
use starling_clock::NodeId;
use starling_wire::codec::{Blob, List};
use starling_wire::{Header, LogFrom, LogItem, LogRequest, Request, RequestId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout, timeout_at};

use crate::exchange::{Exchange, ExchangeError};
use crate::inner::Inner;
use crate::time::Deadline;
use crate::transport::{BudgetShare, FrameKind};
use crate::work::Needs;

const KINDS: (FrameKind, FrameKind) = (FrameKind::LogRequest, FrameKind::LogItem);
/// Items of a stream that the consumer has or that wait for it.
const ITEMS_MAX: usize = 2;
/// The wait for the first answer doubles up to this many times.
const DOUBLINGS_MAX: u32 = 5;
/// How often a stream looks for signs of its node's life within the silence timeout.
const CHECKS_PER_SILENCE: u32 = 8;

/// Smaller items do not count towards the budget.
const SMALL: usize = 64 << 10;

/// Held until the consumer has all of an item. A stream has only a few, and waits for the next.
#[derive(Debug)]
pub(super) struct Turn {
    _turn: OwnedSemaphorePermit,
    _share: Option<BudgetShare>,
}

/// What the tasks of a subscription report.
#[derive(Debug)]
pub(super) enum Message {
    Item {
        stream: StreamId,
        item: LogItem,
        turn: Turn,
    },
    Lost {
        stream: StreamId,
        problem: String,
    },
    /// Where logs end at another node; empty if it did not answer.
    Ends {
        stream: StreamId,
        node: NodeId,
        ends: Vec<(u32, u64)>,
    },
}

/// A stream of the plan, the node to ask about it, and where to report.
pub(super) struct Source {
    pub(super) client: Arc<Inner>,
    pub(super) stream: StreamId,
    pub(super) node: NodeId,
    pub(super) messages: mpsc::Sender<Message>,
}

impl Source {
    /// Whether the client runs within the node, and the cluster has no other. Such a node cannot have
    /// died unnoticed. If it is slow, subscribing again would only repeat its work.
    fn is_own_and_only_node(&self) -> bool {
        let routing = self.client.routing();
        routing.local() == Some(self.node) && routing.members().all(|it| it == self.node)
    }
}

/// See the module documentation. The stream ends when this is dropped.
#[derive(Debug)]
pub(super) struct Reader {
    task: JoinHandle<()>,
    /// Counts what has arrived.
    arrived: Arc<AtomicU64>,
    seen: u64,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Reader {
    /// Subscribes. `rounds`: how often all nodes have failed before.
    pub(super) fn start(source: Source, request: LogRequest, rounds: u32) -> Self {
        let arrived = Arc::new(AtomicU64::new(0));
        let counter = arrived.clone();
        let silence = source.client.config.silence_timeout;
        let is_only_choice = source.is_own_and_only_node();
        let doublings = if is_only_choice { DOUBLINGS_MAX } else { rounds.min(DOUBLINGS_MAX) };
        let task = tokio::spawn(async move {
            let ended = tokio::select! {
                ended = read(&source, request, silence * (1 << doublings), &counter) => ended,
                () = report_life(&counter, silence), if is_only_choice => Ok(()),
            };
            if let Err(problem) = ended {
                // If the subscription is gone, nobody has to know.
                let _ =
                    source.messages.send(Message::Lost { stream: source.stream, problem }).await;
            }
        });
        Self { task, arrived, seen: 0 }
    }

    /// Whether something has arrived since the last call, if only a part of an item.
    pub(super) fn has_progressed(&mut self) -> bool {
        let arrived = self.arrived.load(Ordering::Relaxed);
        std::mem::replace(&mut self.seen, arrived) != arrived
    }
}

/// Passes on all items. `Err` says why the stream has ended before its last one.
async fn read(
    source: &Source,
    mut request: LogRequest,
    silence: Duration,
    arrived: &AtomicU64,
) -> Result<(), String> {
    let (inner, node) = (&*source.client, source.node);
    let until = Deadline::after(inner.config.connect_timeout);
    let connection = inner.nodes.connect(node, until).await.map_err(|error| error.to_string())?;
    for (_, from) in request.partitions.0.iter_mut().filter(|_| connection.protocol() < 2) {
        if let LogFrom::Checked { offset, .. } = *from {
            *from = LogFrom::Offset(offset);
        }
    }
    let mut exchange = Exchange::open(inner, node, until, KINDS, &request)
        .await
        .map_err(|error| error.to_string())?;
    // Every subscription is answered at once. A dead node's connection seems open for a while.
    let first = timeout_at(Deadline::after(silence).at(), exchange.read()).await;
    first.unwrap_or_else(|_| Err(give_up(inner, node)))?;
    let count = || {
        arrived.fetch_add(1, Ordering::Relaxed);
    };
    let turns = Arc::new(Semaphore::new(ITEMS_MAX));
    loop {
        let turn = turns.clone().acquire_owned().await.expect("never closed");
        let size = tokio::select! {
            biased;
            size = exchange.next_size(count) => size?,
            () = until_silent(inner, node, silence) => return Err(give_up(inner, node).into()),
        };
        let share = share(inner, size, &count).await;
        let turn = Turn { _turn: turn, _share: share };
        let item: LogItem = exchange.next(count).await?;
        let is_last = matches!(item, LogItem::End | LogItem::Error(_));
        let sent = source.messages.send(Message::Item { stream: source.stream, item, turn }).await;
        if is_last || sent.is_err() {
            return Ok(());
        }
    }
}

/// Counts a sign of life at each interval, for ever.
async fn report_life(arrived: &AtomicU64, interval: Duration) {
    loop {
        sleep(interval).await;
        arrived.fetch_add(1, Ordering::Relaxed);
    }
}

fn give_up(inner: &Inner, node: NodeId) -> ExchangeError {
    inner.nodes.cool(node);
    ExchangeError::Lost("it does not answer".to_owned())
}

/// Returns once a node shows no sign of life. On an idle log nothing else would tell before the
/// connection times out, so the node gets a request once it has been quiet for half of `silence`.
async fn until_silent(inner: &Inner, node: NodeId, silence: Duration) {
    // Without a connection, the stream ends by itself.
    let Some(connection) = inner.nodes.connected(node) else { return pending().await };
    let request = RequestId::default();
    let header = Header { request, attempt: 0, timeout_ms: 1, epoch: 0, observed: 0, until: 0 };
    let mut quiet_checks = 0;
    loop {
        let before = connection.progress();
        sleep(silence / CHECKS_PER_SILENCE).await;
        quiet_checks = if connection.progress() == before { quiet_checks + 1 } else { 0 };
        if quiet_checks == CHECKS_PER_SILENCE / 2 {
            quiet_checks = 0;
            let (request, sent) = (Request::Topology { tables: false }, AtomicBool::new(false));
            let asked =
                timeout(silence, connection.ask(&header, &request, Needs::OneNode, &sent)).await;
            if asked.is_err() && connection.progress() == before {
                return;
            }
        }
    }
}

/// Waits until the budget has room for an item. Meanwhile the node is not to blame, so this calls
/// `arrived`.
async fn share(inner: &Inner, size: usize, arrived: &impl Fn()) -> Option<BudgetShare> {
    let budget = inner.config.changes_budget.as_ref().filter(|_| SMALL < size)?;
    let mut taken = pin!(budget.take(size));
    loop {
        if let Ok(share) = timeout(inner.config.silence_timeout / 8, &mut taken).await {
            return Some(share);
        }
        arrived();
    }
}

/// Asks a node where the logs of partitions end, for comparison with a stream.
pub(super) fn look(source: Source, keyspace: u64, partitions: &[u32]) {
    let request = LogRequest {
        keyspace,
        partitions: partitions.iter().map(|&partition| (partition, LogFrom::Latest)).collect(),
        prefix: Blob::default(),
        action: None,
        hidden: false,
        watermarks: false,
        follow: false,
    };
    let Source { client, stream, node, messages } = source;
    tokio::spawn(async move {
        let until = Deadline::after(client.config.silence_timeout);
        let ends = timeout_at(until.at(), ends(&client, node, until, request)).await;
        let ends = ends.ok().and_then(Result::ok).unwrap_or_default();
        // If the subscription is gone, nobody has to know.
        let _ = messages.send(Message::Ends { stream, node, ends }).await;
    });
}

async fn ends(
    client: &Inner,
    node: NodeId,
    until: Deadline,
    request: LogRequest,
) -> Result<Vec<(u32, u64)>, String> {
    let opened = Exchange::open(client, node, until, KINDS, &request).await;
    let mut exchange = opened.map_err(|error| error.to_string())?;
    let mut ends = Vec::new();
    loop {
        match exchange.next(|| ()).await? {
            LogItem::Batches(List(batches)) => {
                ends.extend(batches.iter().map(|batch| (batch.partition, batch.end)));
            }
            LogItem::Gap { .. } | LogItem::Refused { .. } => {}
            LogItem::End => return Ok(ends),
            LogItem::Error(error) => return Err(error.to_string()),
        }
    }
}

impl From<ExchangeError> for String {
    fn from(error: ExchangeError) -> Self {
        match error {
            ExchangeError::Lost(problem) | ExchangeError::Protocol(problem) => problem,
        }
    }
}
