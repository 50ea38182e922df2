//! [`Receive`]: gets jobs for a client from the nodes that serve a queue's partitions.
//!
//! It first asks one of those nodes for jobs. Which one is drawn at random, and changes many times a
//! second. If that node has no jobs, it asks all nodes to *watch* their partitions, that is, to
//! respond as soon as jobs are ready. It then takes jobs from the first node that has some.
//!
//! Invariants:
//!
//! - Jobs are taken from one node at a time, so no jobs are leased that the client does not get.
//! - The client gets an empty response only if every node has been asked or has failed.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_storage::KeyspaceId;
use starling_wire::codec::List;
use starling_wire::{ErrorKind, QueueResponse, QueueSettings, Response, WireError};

use super::turn::drawn_partition;
use super::{Link, PAUSE_MS, WATCH_MS, server_of};
use crate::base::error::Refusal;
use crate::base::types::{Client, Instant};
use crate::peer::{QueueAnswer, QueueName, ServerRequest};
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::Next;
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};

/// A node counts as failed if its response is this many milliseconds late.
const OVERDUE_MS: u64 = 3000;

/// The state of the exchange with one node that serves some of the partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The node will be asked to watch its partitions at this time.
    Due(Instant),
    Watching {
        op: u64,
        overdue: Instant,
    },
    /// The node can be asked for jobs: it has reported that it has some, or it was chosen to be
    /// asked first.
    Ready,
    Taking {
        overdue: Instant,
    },
    /// The client's wait has ended, and the node has supplied no jobs.
    Over,
}

#[derive(Debug)]
struct Source {
    partitions: Vec<u32>,
    stage: Stage,
}

/// A client's request for jobs.
#[derive(Debug)]
pub(crate) struct Receive {
    pub(super) client: Client,
    queue: QueueName,
    max: u32,
    /// When the wait for jobs ends. `deadline` is the latest time for responding to the client.
    until: Instant,
    deadline: Instant,
    sources: BTreeMap<NodeId, Source>,
    /// Whether the nodes that serve the partitions may have changed, and must be looked up again.
    is_outdated: bool,
    /// The most recent failure. The client gets it only if no node has responded successfully.
    failure: Option<WireError>,
    has_answers: bool,
    response: Option<Response>,
}

impl Receive {
    pub(super) fn new(
        client: Client,
        queue: QueueName,
        max: u32,
        (until, deadline): (Instant, Instant),
    ) -> Self {
        Self {
            client,
            queue,
            max,
            until,
            deadline,
            sources: BTreeMap::new(),
            is_outdated: true,
            failure: None,
            has_answers: false,
            response: None,
        }
    }

    /// Ends the wait immediately. The client gets this refusal, unless its response is already
    /// determined.
    pub(super) fn end(&mut self, refusal: Refusal) {
        self.response.get_or_insert(Response::Error(refusal.into()));
    }

    pub(super) fn drive(&mut self, context: &mut OperationContext<'_>, link: &mut Link) -> Next {
        let now = context.kernel.now.mono;
        if std::mem::take(&mut self.is_outdated)
            && self.response.is_none()
            && let Err(refusal) = self.place(context, link)
        {
            self.end(refusal);
        }
        for node in self.sources.keys().copied().collect::<Vec<_>>() {
            if let Stage::Watching { overdue, .. } | Stage::Taking { overdue } =
                self.sources[&node].stage
                && overdue <= now
            {
                context.requests.forget(node);
                self.fail(now, node, Refusal::NotAsked.into());
            }
        }
        let is_over = self.sources.values().all(|source| source.stage == Stage::Over);
        if self.response.is_none() && !is_over && now < self.deadline {
            return Next::Wait(Some(self.ask(context, link).min(self.deadline)));
        }
        self.cancel(context, link);
        let failure = self.failure.take().filter(|_| !self.has_answers);
        let response = self.response.take().or(failure.map(Response::Error)).unwrap_or_else(|| {
            let lease_ms = QueueSettings::default().lease_ms;
            Response::Queue(QueueResponse::Jobs { jobs: List::default(), lease_ms })
        });
        context.kernel.answer(self.client, response);
        Next::Done
    }

    /// Looks up which node serves each partition, and starts over if that assignment has changed.
    fn place(
        &mut self,
        context: &mut OperationContext<'_>,
        link: &mut Link,
    ) -> Result<(), Refusal> {
        let kernel = &*context.kernel;
        super::check_entry(kernel)?;
        let keyspace = kernel.named_keyspace_with(KeyspaceId(self.queue.keyspace))?;
        let mut placed: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        for partition in 0..keyspace.partitions() {
            if let Some(node) = server_of(kernel, &keyspace, partition) {
                placed.entry(node).or_default().push(partition);
            }
        }
        if placed.is_empty() {
            let replicas = keyspace.settings.replication.into();
            return Err(Refusal::Unavailable { reachable: 0, needed: 1, replicas });
        }
        if placed.iter().eq(self.sources.iter().map(|(node, source)| (node, &source.partitions))) {
            return Ok(());
        }
        self.cancel(context, link);
        context.requests.forget_all();
        // Draw a partition rather than a node, so that a node with more partitions is asked first
        // more often.
        let drawn = drawn_partition(context.kernel.times().cluster_ms, keyspace.partitions());
        let first = server_of(context.kernel, &keyspace, drawn);
        let now = context.kernel.now.mono;
        let source = |(node, partitions)| {
            let stage = if Some(node) == first { Stage::Ready } else { Stage::Due(now) };
            (node, Source { partitions, stage })
        };
        self.sources = placed.into_iter().map(source).collect();
        Ok(())
    }

    /// Sends the requests that are due: one for jobs to a node that is ready, or else watches.
    /// Returns when to call this method again.
    fn ask(&mut self, context: &mut OperationContext<'_>, link: &mut Link) -> Instant {
        let now = context.kernel.now.mono;
        let max = self.max;
        let is_taking = |source: &Source| matches!(source.stage, Stage::Taking { .. });
        if !self.sources.values().any(is_taking)
            && let Some((&node, source)) =
                self.sources.iter_mut().find(|(_, source)| source.stage == Stage::Ready)
        {
            let partitions = source.partitions.clone().into();
            link.ask(context, node, 0, &self.queue, ServerRequest::Take { partitions, max });
            source.stage = Stage::Taking { overdue: now.plus_ms(OVERDUE_MS) };
        }
        let is_taking = self.sources.values().any(is_taking);
        let wait_ms = self.until.0.saturating_sub(now.0).div_ceil(1000).min(WATCH_MS);
        let mut wake_at = self.deadline;
        for (&node, source) in &mut self.sources {
            if !is_taking && matches!(source.stage, Stage::Due(at) if at <= now) {
                let partitions = source.partitions.clone().into();
                let overdue = now.plus_ms(wait_ms + OVERDUE_MS);
                let wait_ms = u32::try_from(wait_ms).unwrap_or(u32::MAX);
                let watch = ServerRequest::Watch { partitions, max, wait_ms };
                source.stage =
                    Stage::Watching { op: link.ask(context, node, 0, &self.queue, watch), overdue };
            }
            match source.stage {
                Stage::Due(at) if !is_taking => wake_at = wake_at.min(at),
                Stage::Watching { overdue, .. } | Stage::Taking { overdue } => {
                    wake_at = wake_at.min(overdue);
                }
                Stage::Due(_) | Stage::Ready | Stage::Over => {}
            }
        }
        wake_at
    }

    fn cancel(&self, context: &mut OperationContext<'_>, link: &mut Link) {
        for (&node, source) in &self.sources {
            if let Stage::Watching { op, .. } = source.stage {
                link.send(context.kernel, node, op, &self.queue, ServerRequest::Cancel);
            }
        }
    }

    fn fail(&mut self, now: Instant, node: NodeId, error: WireError) {
        let again_at = now.plus_ms(PAUSE_MS);
        self.set(node, if again_at < self.until { Stage::Due(again_at) } else { Stage::Over });
        self.failure = Some(error);
        self.is_outdated = true;
    }

    fn set(&mut self, node: NodeId, stage: Stage) {
        if let Some(source) = self.sources.get_mut(&node) {
            source.stage = stage;
        }
    }
}

impl Work for Receive {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let now = kernel.now.mono;
        let node = replied.from;
        match replied.reply {
            Reply::Queue(QueueAnswer::Jobs { jobs, lease_ms, .. }) if !jobs.is_empty() => {
                self.response = Some(Response::Queue(QueueResponse::Jobs { jobs, lease_ms }));
            }
            Reply::Queue(QueueAnswer::LoneJob { job, lease_ms, .. }) => {
                let lone = QueueResponse::LoneJob { job: *job, lease_ms };
                self.response = Some(Response::Queue(lone));
            }
            Reply::Queue(answer @ (QueueAnswer::Jobs { .. } | QueueAnswer::Idle)) => {
                self.has_answers = true;
                self.set(node, if now < self.until { Stage::Due(now) } else { Stage::Over });
                // Look up the servers again after a watch that found nothing. This request has no
                // other way to learn that a node has recovered, or that the topic has gained
                // partitions or been dropped.
                self.is_outdated |= answer == QueueAnswer::Idle && now < self.until;
            }
            Reply::Queue(QueueAnswer::Ready) => self.set(node, Stage::Ready),
            Reply::Queue(QueueAnswer::Missing) => {
                self.response.get_or_insert(Response::Queue(QueueResponse::Missing));
            }
            Reply::Queue(QueueAnswer::Refused(error))
                if error.kind() == ErrorKind::ChangeRequest =>
            {
                self.response.get_or_insert(Response::Error(error));
            }
            Reply::Queue(QueueAnswer::Refused(error)) => self.fail(now, node, error),
            Reply::Unsent => self.fail(now, node, Refusal::NotAsked.into()),
            _ => return Err(Mismatch),
        }
        Ok(())
    }

    fn handle_peer(&mut self, now: Instant, node: NodeId, event: PeerEvent) -> bool {
        // The node has come back with another disk. The earlier requests to it are forgotten and
        // will never be answered, so ask again.
        if event == PeerEvent::Replaced {
            self.set(node, Stage::Due(now));
        }
        self.is_outdated = true;
        true
    }

    fn handle_degraded(&mut self, _: &Kernel, _: NodeId) -> bool {
        self.is_outdated = true;
        true
    }

    fn handle_epoch(&mut self, _: &Kernel) -> bool {
        self.sources.clear();
        self.is_outdated = true;
        true
    }
}
