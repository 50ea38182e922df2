//! [`Round`]: the conductor's way through one stage of a seal.
//!
//! Invariants:
//!
//! - A duty is asked for only after all members have confirmed the one before.
//! - A read-only keyspace is drained only after the transactions with locks in it have ended.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{KeyspaceId, LogId, OrderedWrite, Phase, RequestId, TransactionWrite};

use super::{Others, logs_of};
use crate::clock::instant::Instant;
use crate::keyspaces::{Change, Keyspace, Seal, SealStage, SealStep};
use crate::peer::{SealDuty, SealPoll};
use crate::requests::writes::Writes;
use crate::requests::writes::ordered::{self, Bounds, Origin};
use crate::runtime::kernel::Kernel;

/// How long the conductor waits for the agreement before it proposes again, in milliseconds.
const PROPOSE_MS: u64 = 1_000;
/// How long one wait for the locks of a log may take, in milliseconds.
const SETTLE_MS: u64 = 5_000;
/// The most logs whose locks are waited for at a time.
const SETTLING_MAX: usize = 64;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Round {
    seal: Seal,
    poll: SealPoll,
    /// The members that have confirmed the duty, each with its fence.
    confirmed: BTreeMap<NodeId, Stamp>,
    /// The logs that may have locks from before the fence, and are not being asked.
    unsettled: BTreeSet<LogId>,
    /// The logs that are being asked.
    settling: BTreeSet<LogId>,
    propose_at: Instant,
}

impl Round {
    pub(super) fn new(kernel: &Kernel, keyspace: KeyspaceId, seal: Seal) -> Self {
        let poll = SealPoll {
            epoch: kernel.epoch(),
            disks: kernel.storing_disks(),
            keyspace: keyspace.0,
            seal: seal.number.packed(),
            duty: match seal.stage {
                SealStage::Quieting => SealDuty::Quiet,
                SealStage::Draining => SealDuty::Fence,
            },
        };
        Self {
            seal,
            poll,
            confirmed: BTreeMap::new(),
            unsettled: BTreeSet::new(),
            settling: BTreeSet::new(),
            propose_at: kernel.now.mono,
        }
    }

    /// What the members are being asked.
    pub(super) fn poll(&self) -> SealPoll {
        self.poll
    }

    pub(super) fn handle_confirmed(&mut self, from: NodeId, poll: SealPoll, fence: Stamp) {
        if poll == self.poll {
            self.confirmed.insert(from, fence);
        }
    }

    /// A wait for the locks of a log up to `fence` has ended.
    pub(super) fn handle_settled(&mut self, log: LogId, fence: Stamp, is_settled: bool) {
        if self.poll.duty == SealDuty::Drain(fence.into())
            && self.settling.remove(&log)
            && !is_settled
        {
            self.unsettled.insert(log);
        }
    }

    /// Goes on to the next duty or proposes the end of the stage, if all members have confirmed this
    /// duty. Returns the members that are to be polled.
    pub(super) fn advance(
        &mut self,
        kernel: &Kernel,
        others: &mut Others<'_>,
        keyspace: &Keyspace,
    ) -> Vec<NodeId> {
        if self.is_confirmed(kernel) {
            match self.poll.duty {
                SealDuty::Fence => self.begin_drain(kernel, keyspace),
                SealDuty::Drain(fence) => self.begin(SealDuty::CatchUp(fence)),
                SealDuty::Quiet | SealDuty::CatchUp(_) => {
                    self.propose(kernel, others);
                    return Vec::new();
                }
            }
        }
        if let SealDuty::Drain(fence) = self.poll.duty
            && !self.settle(kernel, others.writes, fence.0)
        {
            return Vec::new();
        }
        self.unconfirmed(kernel).collect()
    }

    fn unconfirmed(&self, kernel: &Kernel) -> impl Iterator<Item = NodeId> {
        kernel.cluster.members().filter(|member| !self.confirmed.contains_key(member))
    }

    fn is_confirmed(&self, kernel: &Kernel) -> bool {
        let missing = self.unconfirmed(kernel).count();
        missing == 0 || (mutation::is(Mutation::SealByMajority) && missing < self.confirmed.len())
    }

    fn begin(&mut self, duty: SealDuty) {
        self.poll.duty = duty;
        self.confirmed.clear();
    }

    fn begin_drain(&mut self, kernel: &Kernel, keyspace: &Keyspace) {
        let fence = self.confirmed.values().copied().max().unwrap_or_default();
        self.begin(SealDuty::Drain(fence.into()));
        if keyspace.settings.is_read_only
            && keyspace.may_have_locks()
            && !mutation::is(Mutation::SealWithLock)
        {
            self.unsettled = logs_of(kernel, keyspace).collect();
        }
    }

    /// Asks the logs to wait for their locks up to `fence`. Returns whether no such lock is left.
    fn settle(&mut self, kernel: &Kernel, writes: &mut Writes, fence: Stamp) -> bool {
        while self.settling.len() < SETTLING_MAX
            && let Some(log) = self.unsettled.pop_first()
        {
            let wait = TransactionWrite::new(log, RequestId::default(), Phase::Settle(None, fence));
            let wait = OrderedWrite::Transaction(Box::new(wait));
            let bounds = Bounds { seen: fence.time, until: HybridTime::MAX, timeout_ms: SETTLE_MS };
            ordered::launch(writes, kernel, Origin::Seal(fence), wait, bounds);
            self.settling.insert(log);
        }
        self.settling.is_empty()
    }

    fn propose(&mut self, kernel: &Kernel, others: &mut Others<'_>) {
        if self.propose_at <= kernel.now.mono {
            self.propose_at = kernel.now.mono.plus_ms(PROPOSE_MS);
            let SealPoll { epoch, disks, keyspace, .. } = self.poll;
            let step = SealStep { id: KeyspaceId(keyspace), seal: self.seal, epoch, disks };
            others.agreement.queue_own(kernel, Change::Seal(step));
        }
    }
}
