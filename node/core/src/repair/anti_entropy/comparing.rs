//! [`Comparisons`]: drives [`AntiEntropy`], which lives as long as the node, and knows with whom this
//! node has compared its data.
//!
//! Invariants:
//!
//! - A session's requests are forgotten when it ends.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{KeyspaceId, LogId, TombstoneFloor};

use super::{AntiEntropy, AntiEntropyConfig, AntiEntropyOutput, Placement, Sharing};
use crate::base::pending::RequestNumber;
use crate::base::quorum::Quorum;
use crate::clock::instant::Instant;
use crate::keyspaces::{Keyspace, Keyspaces};
use crate::local::storage::StorageRequest;
use crate::peer::WriteOutcome;
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::{Mismatch, Replied, Reply, Work};
use crate::topology::cluster::Cluster;
use crate::topology::format::Features;

/// The ring and the keyspaces, as sessions see them.
struct Shared<'a> {
    cluster: &'a Cluster,
    keyspaces: &'a Keyspaces,
    learning: &'a BTreeSet<LogId>,
    features: Features,
}

impl Shared<'_> {
    /// Whether two nodes compare a keyspace in a partition. A learner that has its copy asks the old
    /// side, which does not ask it before the joint epoch.
    fn are_homes(&self, keyspace: &Keyspace, partition: u32, own: NodeId, peer: NodeId) -> bool {
        let (old, new) = self.cluster.sides(keyspace, partition);
        let log = LogId { keyspace: keyspace.id, partition };
        let is_here = old.contains(&own) || (new.contains(&own) && !self.learning.contains(&log));
        is_here && self.cluster.homes(keyspace, partition).contains(peer)
    }
}

impl Placement for Shared<'_> {
    fn partitions(&self) -> u32 {
        self.cluster.epoch().partitions().count()
    }

    fn shares_any(&self, partitions: Range<u32>, own: NodeId, peer: NodeId) -> bool {
        self.keyspaces.stored().any(|keyspace| {
            let partitioning = self.cluster.partitioning(keyspace);
            let mut used = partitions.clone().filter(|it| partitioning.partition_at(*it).is_some());
            used.any(|partition| self.are_homes(keyspace, partition, own, peer))
        })
    }

    fn sharing(&self, keyspace: KeyspaceId, partition: u32, own: NodeId, peer: NodeId) -> Sharing {
        match self.keyspaces.get_id(keyspace) {
            Some(it) if self.are_homes(it, partition, own, peer) => Sharing::Both(it.retention()),
            Some(_) => Sharing::Apart,
            None => Sharing::Unknown,
        }
    }

    fn floor_start(&self, keyspace: KeyspaceId) -> Stamp {
        self.keyspaces.get_id(keyspace).and_then(|it| it.floor_start()).unwrap_or_default()
    }

    fn has_applied_digests(&self) -> bool {
        self.features.has_applied_digests()
    }

    fn reference_replica(&self, log: LogId) -> Option<NodeId> {
        self.cluster.homes(self.keyspaces.get_id(log.keyspace)?, log.partition).iter().max()
    }
}

fn shared(kernel: &Kernel) -> Shared<'_> {
    Shared {
        cluster: &kernel.cluster,
        keyspaces: &kernel.keyspaces,
        learning: kernel.transition.learning(),
        features: kernel.features(),
    }
}

impl Work for AntiEntropy {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let now = kernel.times();
        match (replied.purpose, replied.reply) {
            (RequestPurpose::Read(number), Reply::Read(answer)) => {
                self.handle_answer(now, RequestNumber(number), answer, &shared(kernel));
            }
            (RequestPurpose::Write(number), Reply::Outcomes(outcomes)) => {
                use WriteOutcome::{Applied, Older, Replaced};
                let is_news = |it: &&WriteOutcome| matches!(it, Applied | Older | Replaced);
                let news = outcomes.iter().filter(is_news).count() as u64;
                let applied = WriteOutcome::all_taken(&outcomes).then_some(news);
                self.handle_copied(now, RequestNumber(number), applied, &shared(kernel));
            }
            _ => return Err(Mismatch),
        }
        Ok(())
    }

    fn handle_timeout(&mut self, kernel: &Kernel) {
        AntiEntropy::handle_timeout(self, kernel.times(), &shared(kernel));
    }
}

/// A session that [`Comparisons::copy_from`] began has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Copied {
    pub(crate) from: NodeId,
    /// This node has everything that the peer had.
    pub(crate) is_complete: bool,
}

/// The subsystem for anti-entropy, which remembers the peers that it has compared with.
#[derive(Debug)]
pub(crate) struct Comparisons {
    /// One, which never ends.
    pub(crate) operations: Operations<AntiEntropy>,
    operation: u64,
    /// When this node last started, or caught up from a log that no longer had all events: some may
    /// be missing here.
    gap_at: Instant,
    /// The peers with which it has compared all older data since.
    compared: BTreeSet<NodeId>,
    copied: VecDeque<Copied>,
    /// The peer of the session during which the missing comparisons were last requested. Until the
    /// session ends or the machine gets news, the next steps need not go through all members again.
    requested_during: Option<NodeId>,
}

impl Comparisons {
    pub(crate) fn new(kernel: &Kernel, ids: &mut OperationIds) -> Self {
        let (limits, now) = (&kernel.limits, kernel.now.mono);
        let config = AntiEntropyConfig {
            interval_ms: limits.anti_entropy_interval_ms,
            first_ms: limits.anti_entropy_first_ms,
            timeout_ms: limits.anti_entropy_timeout_ms,
            pause_ms: limits.anti_entropy_pause_ms,
            settle_ms: limits.anti_entropy_settle_ms,
        };
        let mut operations = Operations::new(ids);
        let operation = operations.launch(AntiEntropy::new(now, config, kernel.node()));
        let (compared, copied) = (BTreeSet::new(), VecDeque::new());
        Self { operations, operation, gap_at: now, compared, copied, requested_during: None }
    }

    /// Whether this node has compared its data with all peers that store any.
    pub(crate) fn has_all(&self, kernel: &Kernel) -> bool {
        kernel.cluster.storing().all(|node| node == kernel.node() || self.compared.contains(&node))
    }

    /// Whether this node and those that it has compared its data with meet `quorum`.
    pub(crate) fn meets(&self, kernel: &Kernel, quorum: &Quorum) -> bool {
        quorum.is_met(|node| node == kernel.node() || self.compared.contains(&node))
    }

    /// Events may be missing here: all peers are compared again.
    pub(crate) fn handle_gap(&mut self, kernel: &Kernel) {
        self.gap_at = kernel.now.mono;
        self.compared.clear();
        self.machine().forget_settled();
    }

    /// Another epoch has begun: the nodes may share other partitions.
    pub(crate) fn handle_epoch(&mut self, kernel: &Kernel) {
        self.machine().handle_epoch(|peer| kernel.cluster.is_member(peer));
    }

    /// A peer became reachable or unreachable.
    pub(crate) fn handle_peer(&mut self, kernel: &Kernel, peer: NodeId) {
        let is_off = mutation::is(Mutation::NoConvergence);
        if peer == kernel.node() || !kernel.cluster.is_member(peer) || is_off {
            return;
        }
        if kernel.membership.is_reachable(peer) {
            self.machine().handle_peer_up(kernel.now.mono, peer);
        } else {
            self.machine().handle_peer_down(peer);
        }
    }

    /// A peer has another disk.
    pub(crate) fn handle_replaced(&mut self, peer: NodeId) {
        self.machine().handle_replaced(peer);
    }

    /// See [`AntiEntropy::copy_from`]; [`Self::poll_copied`] has the outcome.
    pub(crate) fn copy_from(
        &mut self,
        kernel: &Kernel,
        peer: NodeId,
        partitions: &BTreeSet<u32>,
        floors: &[TombstoneFloor],
    ) {
        self.machine().copy_from(kernel.times(), peer, partitions, floors, &shared(kernel));
    }

    /// See [`AntiEntropy::end_copying`].
    pub(crate) fn end_copying(&mut self) {
        self.machine().end_copying();
    }

    pub(crate) fn has_copied(&self) -> bool {
        !self.copied.is_empty()
    }

    /// The next copy that has ended.
    pub(crate) fn poll_copied(&mut self) -> Option<Copied> {
        self.copied.pop_front()
    }

    /// The progress of the current session, in thousandths.
    pub(crate) fn progress(&self, kernel: &Kernel) -> u32 {
        let partitions = kernel.cluster.epoch().partitions().count();
        self.operations.get(self.operation).map_or(0, |machine| machine.progress(partitions))
    }

    fn machine(&mut self) -> &mut AntiEntropy {
        self.requested_during = None;
        self.operations.tell(self.operation).expect("its operation never ends")
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel) {
        drive_ready!(self.operations, kernel, |context, work| self.drive_machine(context, work));
    }

    fn drive_machine(
        &mut self,
        context: &mut OperationContext<'_>,
        machine: &mut AntiEntropy,
    ) -> Next {
        while let Some(output) = machine.poll_output() {
            match output {
                AntiEntropyOutput::Ask { number, to, query } => {
                    context.ask_read(to, number.0, query, machine.is_copying());
                }
                AntiEntropyOutput::Copy { number, to, events, provenance } => {
                    context.ask_copy(to, number.0, events, provenance);
                }
                AntiEntropyOutput::Align { log, excess } => {
                    context.kernel.store(StorageRequest::AlignDigest { log, excess });
                }
                AntiEntropyOutput::Ended { peer, complete, began, copying, pushed, pulled } => {
                    context.requests.forget_all();
                    self.requested_during = None;
                    let kernel = &mut *context.kernel;
                    kernel.counters.anti_entropy_events += pushed;
                    kernel.counters.anti_entropy_pulled += pulled;
                    let settled_at = self.gap_at.plus_ms(kernel.limits.anti_entropy_settle_ms);
                    if complete && settled_at <= began {
                        self.compared.insert(peer);
                    }
                    if copying {
                        self.copied.push_back(Copied { from: peer, is_complete: complete });
                    }
                }
            }
        }
        let peer = machine.session.as_ref().map(|session| session.peer);
        if peer.is_none() || peer != self.requested_during {
            self.request_missing(context.kernel, machine);
            self.requested_during = peer;
        }
        Next::Wait(machine.poll_timeout())
    }

    /// After its start, a gap in a log or a failed session, a node itself sees to what it may lack.
    fn request_missing(&self, kernel: &Kernel, machine: &mut AntiEntropy) {
        let is_off = (kernel.limits.floor_interval_ms.is_none() && kernel.cluster.ring().is_none())
            || mutation::is(Mutation::NoConvergence);
        let is_missing = |peer: &NodeId| {
            !is_off && !self.compared.contains(peer) && kernel.membership.is_reachable(*peer)
        };
        for peer in
            kernel.cluster.storing().filter(|&node| node != kernel.node()).filter(is_missing)
        {
            machine.request(kernel.now.mono, peer, self.gap_at);
        }
    }
}
