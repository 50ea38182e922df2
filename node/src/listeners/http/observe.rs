//! [`Observed`]: the state of the node as HTTP reports it.
//!
//! Invariants:
//!
//! - At most one status request is in flight. Callers that arrive meanwhile share the next answer.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use starling_core::types::ConnectionId;
use starling_wire::{
    DiskStage, DiskStatus, GroupOffset, Header, NodeStatus, Request, RequestId, Response,
};
use tokio::sync::{mpsc, oneshot};

use crate::driver::{Driver, Metrics};
use crate::listeners::Door;

/// How long the node may take to report its status. A caller waits for at most two reports, and
/// Prometheus for 10 s by default.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Most offsets of consumer groups that are looked at.
const OFFSETS_MAX: usize = 100_000;

/// The state of the node.
#[derive(Debug)]
pub(super) struct Observed {
    pub(super) metrics: Metrics,
    /// `Err`: why the node does not report it.
    pub(super) status: Result<Box<NodeStatus>, String>,
    /// The committed offsets of the consumer groups that it coordinates.
    pub(super) offsets: Vec<(String, GroupOffset)>,
}

impl Observed {
    async fn now(driver: &Driver) -> Self {
        let status = status(driver).await;
        let core = driver.core();
        let offsets = core.group_offsets().take(OFFSETS_MAX);
        let offsets = offsets.map(|(group, offset)| (group.to_owned(), offset.clone())).collect();
        drop(core);
        Self { metrics: driver.metrics(), status, offsets }
    }

    /// Whether the node takes writes and answers reads.
    ///
    /// # Errors
    /// The reason, in one line.
    pub(super) fn ready(&self) -> Result<(), String> {
        let status = self.status.as_ref().map_err(Clone::clone)?;
        if status.storage.poisoned {
            return Err("a sync of the disk failed: restart the node".to_owned());
        }
        if status.storage.full {
            return Err("the disk is full: free some space".to_owned());
        }
        let DiskStatus { stage, percent, waits_for, .. } = &status.disk;
        let why = match stage {
            DiskStage::Complete | DiskStage::WithoutVotes => return Ok(()),
            DiskStage::Asking => {
                "the node has just started and has not met enough others".to_owned()
            }
            DiskStage::New => {
                "the node's disk is new, and others have to take note of it".to_owned()
            }
            DiskStage::CatchingUp => format!("the node copies what its disk lacks: {percent} %"),
        };
        let nodes: Vec<String> = waits_for.iter().map(|node| node.0.to_string()).collect();
        Err(match &nodes[..] {
            [] => why,
            [node] => format!("{why}; it waits for node {node}"),
            nodes => format!("{why}; it waits for nodes {}", nodes.join(", ")),
        })
    }
}

/// Asks for the state of the node.
#[derive(Clone, Debug)]
pub(super) struct Observer(mpsc::Sender<oneshot::Sender<Arc<Observed>>>);

impl Observer {
    /// Also returns the future that answers observers. At most `most` of them wait at a time.
    pub(super) fn new(driver: Driver, most: usize) -> (Self, impl Future<Output = ()>) {
        let (asks, mut asked) = mpsc::channel::<oneshot::Sender<_>>(most);
        let answering = async move {
            let mut waiting = Vec::new();
            while 0 < asked.recv_many(&mut waiting, most).await {
                let observed = Arc::new(Observed::now(&driver).await);
                for ask in waiting.drain(..) {
                    // The client may have left.
                    let _ = ask.send(Arc::clone(&observed));
                }
            }
        };
        (Self(asks), answering)
    }

    /// `None` if the node has stopped.
    pub(super) async fn observe(&self) -> Option<Arc<Observed>> {
        let (ask, answer) = oneshot::channel();
        self.0.send(ask).await.ok()?;
        answer.await.ok()
    }
}

/// Asks whether this node coordinates a consumer group.
#[derive(Clone, Debug)]
pub(super) struct Coordinated(mpsc::Sender<(String, oneshot::Sender<bool>)>);

impl Coordinated {
    /// Also returns the future that answers.
    pub(super) fn new(driver: Driver) -> (Self, impl Future<Output = ()>) {
        let (asks, mut asked) = mpsc::channel::<(String, oneshot::Sender<bool>)>(1);
        let answering = async move {
            while let Some((group, ask)) = asked.recv().await {
                let core = driver.core();
                // The asker may be gone.
                let _ = ask.send(core.coordinator(&group) == Some(core.node()));
            }
        };
        (Self(asks), answering)
    }

    pub(super) async fn has(&self, group: &str) -> bool {
        let (ask, answer) = oneshot::channel();
        self.0.send((group.to_owned(), ask)).await.is_ok() && answer.await.unwrap_or(false)
    }
}

/// Passes on one answer.
struct Once(Cell<Option<oneshot::Sender<Response>>>);

impl Door for Once {
    fn answer(self: Rc<Self>, _: u64, response: &Response) {
        if let Some(waiting) = self.0.take() {
            // The caller may have timed out.
            let _ = waiting.send(response.clone());
        }
    }

    fn finish(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(std::future::ready(()))
    }
}

async fn status(driver: &Driver) -> Result<Box<NodeStatus>, String> {
    let (sender, answer) = oneshot::channel();
    let connection = ConnectionId(driver.name());
    driver.open(connection, Rc::new(Once(Cell::new(Some(sender)))));
    let request = RequestId { client: 0, sequence: 0 };
    let timeout_ms = u32::try_from(STATUS_TIMEOUT.as_millis()).expect("seconds");
    let header = Header { request, attempt: 0, timeout_ms, epoch: 0, observed: 0, until: 0 };
    driver.request(connection, vec![(0, header, Request::Status)]);
    let answer = tokio::time::timeout(STATUS_TIMEOUT, answer).await;
    driver.close(connection);
    match answer {
        Ok(Ok(Response::Status(status))) => Ok(status),
        Ok(Ok(Response::Error(error))) => Err(error.message.0),
        Ok(_) => Err("the node is stopping".to_owned()),
        Err(_) => Err(format!("the disk has not answered for {} s", STATUS_TIMEOUT.as_secs())),
    }
}
