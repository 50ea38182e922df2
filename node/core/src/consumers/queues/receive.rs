//! [`Receive`]: gets jobs for a client from the nodes that serve a queue's partitions.
//!
//! It first asks one of those nodes for jobs, each time another one. If that has none, it has all of
//! them watch their partitions, and takes jobs from the first that has some.
//!
//! Invariants:
//!
//! - Jobs are taken from one node at a time, so none are leased that the client does not get.
//! - The answer is empty only if every node was asked, or has failed.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_storage::KeyspaceId;
use starling_wire::codec::List;
use starling_wire::{ErrorKind, QueueResponse, QueueSettings, Response, WireError};

use super::{Link, PAUSE_MS, WATCH_MS, server_of};
use crate::base::error::Refusal;
use crate::base::types::{Client, Instant};
use crate::peer::{QueueAnswer, QueueAsk, QueueName};
use crate::runtime::asker::Asker;
use crate::runtime::flights::Next;
use crate::runtime::kernel::Kernel;
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};

/// A node that has not answered this long after its answer was due has failed, in milliseconds.
const OVERDUE_MS: u64 = 3000;

/// What is going on with a node that serves some of the partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It is asked to watch at this time.
    Due(Instant),
    Watching {
        op: u64,
        overdue: Instant,
    },
    /// It has said that it has jobs, or is the first to be asked.
    Ready,
    Taking {
        overdue: Instant,
    },
    /// The wait is over, and it has no jobs.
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
    /// Which of the nodes is asked first.
    turn: usize,
    /// The end of the wait, and the latest time for the answer.
    until: Instant,
    deadline: Instant,
    sources: BTreeMap<NodeId, Source>,
    /// The nodes on duty may have changed.
    is_outdated: bool,
    /// The last failure, unless a node has answered since.
    failure: Option<WireError>,
    has_answers: bool,
    response: Option<Response>,
}

impl Receive {
    pub(super) fn new(
        client: Client,
        queue: QueueName,
        max: u32,
        turn: usize,
        (until, deadline): (Instant, Instant),
    ) -> Self {
        Self {
            client,
            queue,
            max,
            turn,
            until,
            deadline,
            sources: BTreeMap::new(),
            is_outdated: true,
            failure: None,
            has_answers: false,
            response: None,
        }
    }

    /// Ends the wait at once.
    pub(super) fn end(&mut self, refusal: Refusal) {
        self.response.get_or_insert(Response::Error(refusal.into()));
    }

    pub(super) fn drive(&mut self, asker: &mut Asker<'_>, link: &mut Link) -> Next {
        let now = asker.kernel.now.mono;
        if std::mem::take(&mut self.is_outdated)
            && self.response.is_none()
            && let Err(refusal) = self.place(asker, link)
        {
            self.end(refusal);
        }
        for node in self.sources.keys().copied().collect::<Vec<_>>() {
            if let Stage::Watching { overdue, .. } | Stage::Taking { overdue } =
                self.sources[&node].stage
                && overdue <= now
            {
                asker.questions.forget(node);
                self.fail(now, node, Refusal::NotAsked.into());
            }
        }
        let is_over = self.sources.values().all(|source| source.stage == Stage::Over);
        if self.response.is_none() && !is_over && now < self.deadline {
            return Next::Wait(Some(self.ask(asker, link).min(self.deadline)));
        }
        self.cancel(asker, link);
        let failure = self.failure.take().filter(|_| !self.has_answers);
        let response = self.response.take().or(failure.map(Response::Error)).unwrap_or_else(|| {
            let lease_ms = QueueSettings::default().lease_ms;
            Response::Queue(QueueResponse::Jobs { jobs: List::default(), lease_ms })
        });
        asker.kernel.answer(self.client, response);
        Next::Done
    }

    /// Finds the nodes on duty, and starts over if they have changed.
    fn place(&mut self, asker: &mut Asker<'_>, link: &mut Link) -> Result<(), Refusal> {
        let kernel = &*asker.kernel;
        super::check_entry(kernel)?;
        let keyspace = kernel.keyspace_with(KeyspaceId(self.queue.keyspace))?;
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
        if placed.iter().eq(self.sources.iter().map(|(node, it)| (node, &it.partitions))) {
            return Ok(());
        }
        self.cancel(asker, link);
        asker.questions.forget_all();
        // Nodes with more partitions are asked first more often.
        let first =
            server_of(asker.kernel, &keyspace, turn_partition(self.turn, keyspace.partitions()));
        let now = asker.kernel.now.mono;
        let source = |(node, partitions)| {
            let stage = if Some(node) == first { Stage::Ready } else { Stage::Due(now) };
            (node, Source { partitions, stage })
        };
        self.sources = placed.into_iter().map(source).collect();
        Ok(())
    }

    /// Asks the nodes whose turn it is, and returns when to look again.
    fn ask(&mut self, asker: &mut Asker<'_>, link: &mut Link) -> Instant {
        let now = asker.kernel.now.mono;
        let max = self.max;
        let is_taking = |source: &Source| matches!(source.stage, Stage::Taking { .. });
        if !self.sources.values().any(is_taking)
            && let Some((&node, source)) =
                self.sources.iter_mut().find(|it| it.1.stage == Stage::Ready)
        {
            let partitions = source.partitions.clone().into();
            link.ask(asker, node, 0, &self.queue, QueueAsk::Take { partitions, max });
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
                let watch = QueueAsk::Watch { partitions, max, wait_ms };
                source.stage =
                    Stage::Watching { op: link.ask(asker, node, 0, &self.queue, watch), overdue };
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

    fn cancel(&self, asker: &mut Asker<'_>, link: &mut Link) {
        for (&node, source) in &self.sources {
            if let Stage::Watching { op, .. } = source.stage {
                link.send(asker.kernel, node, op, &self.queue, QueueAsk::Cancel);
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

/// The partition whose node is asked first in this turn.
fn turn_partition(turn: usize, partitions: u32) -> u32 {
    u32::try_from(turn % partitions.max(1) as usize).expect("it is less than a u32")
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
                // Nothing else tells that a node is back, that a topic has grown, or that it is gone.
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
        // A node that is replaced never answers, and its questions are forgotten.
        if event == PeerEvent::Replaced {
            self.set(node, Stage::Due(now));
        }
        self.is_outdated = true;
        true
    }

    fn handle_ailing(&mut self, _: &Kernel, _: NodeId) -> bool {
        self.is_outdated = true;
        true
    }

    fn handle_epoch(&mut self, _: &Kernel) -> bool {
        self.sources.clear();
        self.is_outdated = true;
        true
    }
}
