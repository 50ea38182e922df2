//! [`Observed`]: the state of the node as HTTP reports it.
//!
//! Invariants:
//!
//! - At most one status request is in flight. Callers that arrive meanwhile share the next answer.
//! - The usage costs more, so a health check asks for it only if the answer depends on it.

use std::sync::Arc;
use std::time::Duration;

use starling_wire::{
    DiskStage, DiskStatus, NodeHealth, NodeStatus, NodeUsage, Request, Response, UsersStatus,
};
use tokio::sync::{mpsc, oneshot};

use crate::access::{Principal, users_trouble};
use crate::handle::metrics::Metrics;
use crate::handle::{Handle, header};
use crate::io::time::wall_ms;
use crate::tls::CertificateKind;
use crate::usage::{is_backfilling, may_be_backfilling};

/// How long the node may take to report its status. A caller waits for at most two reports, and
/// Prometheus for 10 s by default.
const STATUS_TIMEOUT_MS: u32 = 3000;
const STATUS_TIMEOUT: Duration = Duration::from_millis(STATUS_TIMEOUT_MS as u64);

/// The state of the node.
#[derive(Debug)]
pub(super) struct Observed {
    pub(super) metrics: Metrics,
    /// `Err`: why the node does not report it.
    pub(super) status: Result<Box<NodeStatus>, String>,
    /// Empty if the node does not report it.
    pub(super) health: NodeHealth,
    /// The disk is stalled, and other nodes do this one's work.
    pub(super) has_given_up_duties: bool,
    /// `None` if nobody needs it, or the node does not report it.
    pub(super) usage: Option<NodeUsage>,
    /// The bound of its memory, if that is known.
    pub(super) memory_bytes_max: Option<u64>,
    /// By keyspace, how long ago its last backup ends, in milliseconds.
    pub(super) backups: Vec<(String, u64)>,
    /// The same for the newest backup that each standby has.
    pub(super) standbys: Vec<(String, u64)>,
}

impl Observed {
    /// `None` if the node has stopped.
    async fn now(handle: &Handle, wants_usage: bool) -> Option<Self> {
        let time_is_up = tokio::time::sleep(STATUS_TIMEOUT);
        let status = status(handle).await;
        let health = health(handle).await;
        let is_needed = health.status_overdue_ms == 0
            && status.as_ref().is_ok_and(|it| wants_usage || may_be_backfilling(&it.disk));
        let usage = if is_needed {
            tokio::select! {
                told = usage(handle) => told,
                () = time_is_up => None,
            }
        } else {
            None
        };
        let (snapshot, now_ms) = (handle.snapshot(), wall_ms());
        let backups = snapshot.keyspaces.iter().filter_map(|keyspace| {
            Some((
                keyspace.settings.name.0.clone(),
                now_ms.saturating_sub(keyspace.backed_up_ms()?),
            ))
        });
        let backups = backups.collect();
        let standbys = snapshot.keyspaces.standbys().map(|(keyspace, standby)| {
            // One that never gets its first backup must raise the alert too.
            let since_ms = Some(standby.until_ms).filter(|ms| *ms > 0);
            let since_ms = since_ms.unwrap_or(keyspace.created.time.physical_ms());
            (keyspace.settings.name.0.clone(), now_ms.saturating_sub(since_ms))
        });
        let standbys = standbys.collect();
        let has_given_up_duties = snapshot.has_given_up_duties;
        let metrics = handle.metrics().await?;
        let memory_bytes_max = handle.limits().memory.total_bytes;
        Some(Self {
            metrics,
            status,
            health,
            has_given_up_duties,
            usage,
            memory_bytes_max,
            backups,
            standbys,
        })
    }

    /// Whether the node takes writes and answers reads.
    ///
    /// # Errors
    /// The reason, in one line.
    pub(super) fn ready(&self) -> Result<(), String> {
        if self.metrics.ring.is_leaving {
            return Err("the node is leaving the cluster".to_owned());
        }
        if let Some(refusal) = &self.health.refusal {
            return Err(refusal.clone());
        }
        self.certificates_ready()?;
        self.disk_ready()?;
        // A few stale partitions are stale at every node: they must not take them all out of service.
        let UsersStatus { partitions, unread, stale, .. } = self.metrics.users;
        match self.users_trouble() {
            Some(trouble) if unread > 0 || partitions < 2 * stale => Err(trouble),
            _ => Ok(()),
        }
    }

    /// What is wrong with the node's knowledge of the users, in one line.
    pub(super) fn users_trouble(&self) -> Option<String> {
        let UsersStatus { partitions, unread, stale, age_ms } = self.metrics.users;
        users_trouble(partitions, unread, stale, age_ms).map(|it| format!("the node {it}"))
    }

    /// An expired authority does not count: nodes and Starling's clients go on trusting it, and it
    /// would take all nodes out of service at once.
    fn certificates_ready(&self) -> Result<(), String> {
        let Ok(status) = &self.status else { return Ok(()) };
        for (kind, what) in [
            (CertificateKind::Node, "the node's certificate"),
            (CertificateKind::Http, "the certificate in http.tls_cert"),
        ] {
            let end = self.health.certificates.get(kind.name());
            if end.is_some_and(|until_s| *until_s < status.wall_ms / 1000) {
                return Err(format!("{what} has expired: put a new one in its place"));
            }
        }
        Ok(())
    }

    fn disk_ready(&self) -> Result<(), String> {
        let is_overdue = u64::from(STATUS_TIMEOUT_MS) <= self.health.status_overdue_ms;
        if self.health.lacks_files && (self.has_given_up_duties || is_overdue) {
            return Err("the node has no file descriptors left: raise its limit".to_owned());
        }
        if self.has_given_up_duties {
            return Err("the disk is stalled, and the other nodes do this node's work".to_owned());
        }
        if is_overdue {
            let overdue_ms = self.health.status_overdue_ms;
            return Err(format!("the disk has not answered for {} s", overdue_ms / 1000));
        }
        let status = self.status.as_ref().map_err(Clone::clone)?;
        if status.storage.poisoned {
            return Err("a sync of the disk failed: restart the node".to_owned());
        }
        if status.storage.full {
            return Err("the disk is full: free some space".to_owned());
        }
        // It serves keys, and sends readers of what it lacks to other replicas.
        if is_backfilling(&status.disk, self.usage.as_ref()) {
            return Ok(());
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
pub(super) struct Observer(mpsc::Sender<Inquiry>);

/// Whether the caller wants the usage, and where the answer goes.
type Inquiry = (bool, oneshot::Sender<Arc<Observed>>);

impl Observer {
    /// Starts the task that answers observers. At most `most` of them wait at a time.
    pub(super) fn start(handle: Handle, most: usize) -> Self {
        let (inquiries, mut asked) = mpsc::channel::<Inquiry>(most);
        tokio::spawn(async move {
            let mut waiting: Vec<Inquiry> = Vec::new();
            while asked.recv_many(&mut waiting, most).await > 0 {
                let wants_usage = waiting.iter().any(|(wants, _)| *wants);
                let Some(observed) = Observed::now(&handle, wants_usage).await.map(Arc::new) else {
                    return;
                };
                for (_, reply) in waiting.drain(..) {
                    // The client may have left.
                    let _ = reply.send(Arc::clone(&observed));
                }
            }
        });
        Self(inquiries)
    }

    /// `None` if the node has stopped.
    pub(super) async fn observe(&self, wants_usage: bool) -> Option<Arc<Observed>> {
        let (reply, answer) = oneshot::channel();
        self.0.send((wants_usage, reply)).await.ok()?;
        answer.await.ok()
    }
}

async fn status(handle: &Handle) -> Result<Box<NodeStatus>, String> {
    let answer = handle.request(&Principal::Node, header(STATUS_TIMEOUT_MS), Request::Status);
    let answer = tokio::time::timeout(STATUS_TIMEOUT, answer).await;
    match answer {
        Ok(Ok(Response::Status(status))) => Ok(status),
        Ok(Ok(Response::Error(error))) => Err(error.message.0),
        Ok(_) => Err("the node is stopping".to_owned()),
        Err(_) => Err(format!("the disk has not answered for {} s", STATUS_TIMEOUT.as_secs())),
    }
}

async fn health(handle: &Handle) -> NodeHealth {
    match handle.request(&Principal::Node, header(STATUS_TIMEOUT_MS), Request::Health).await {
        Ok(Response::Facts(facts)) => NodeHealth::from_facts(facts),
        _ => NodeHealth::default(),
    }
}

async fn usage(handle: &Handle) -> Option<NodeUsage> {
    match handle.request(&Principal::Node, header(STATUS_TIMEOUT_MS), Request::Usage).await {
        Ok(Response::Usage(usage)) => Some(usage),
        _ => None,
    }
}
