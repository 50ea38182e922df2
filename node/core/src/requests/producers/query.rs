//! [`SequenceQuery`]: asks the members how far a producer has come, in a keyspace that is not a
//! topic.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::batch::SEQUENCES;
use starling_storage::{KeyspaceId, RequestId};

use super::sequences::{RECENT_MS, Turn};
use crate::base::batch::Rejected;
use crate::base::types::Instant;
use crate::peer::ReadQuery;
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::Kernel;

/// How long the members may take to answer, in milliseconds.
const ASKING_MS: u64 = 1000;

/// A poll of the members for a producer's last record.
#[derive(Debug)]
pub(super) struct SequenceQuery {
    turn: Turn,
    /// `None` until they are asked.
    waiting: Option<BTreeSet<NodeId>>,
    /// By member.
    reached: BTreeMap<NodeId, u64>,
    pub(super) deadline: Instant,
}

impl SequenceQuery {
    pub(super) fn new(kernel: &Kernel, turn: Turn, deadline: Instant) -> Self {
        Self {
            turn,
            waiting: None,
            reached: BTreeMap::new(),
            deadline: kernel.now.mono.plus_ms(ASKING_MS).min(deadline),
        }
    }

    /// The ring has changed: its members are asked again.
    pub(super) fn restart(&mut self, kernel: &Kernel) {
        *self = Self::new(kernel, self.turn, self.deadline);
    }

    /// A member has said how far the producer has come; `None`: it cannot.
    pub(super) fn handle_reached(&mut self, from: NodeId, reached: Option<u64>) {
        if self.waiting.as_mut().is_some_and(|waiting| waiting.remove(&from)) {
            self.reached.extend(reached.map(|reached| (from, reached)));
        }
    }

    /// Whether it is the turn of the batch that begins with `first`; `None` while that is open.
    pub(super) fn drive(
        &mut self,
        context: &mut OperationContext<'_>,
        keyspace: KeyspaceId,
        first: RequestId,
    ) -> Option<Result<(), Rejected>> {
        // The members answer 0 if they know no record, so the number after a wrap counts as 2^31.
        let sequence = if first.sequence == 0 { SEQUENCES } else { first.sequence };
        let next = RequestId { sequence, ..first };
        let waiting = self.waiting.get_or_insert_with(|| ask(context, keyspace, next));
        let is_over = waiting.is_empty() || self.deadline <= context.kernel.now.mono;
        let is_next = self.reached.values().any(|reached| *reached == sequence);
        let reached = self.reached.values().copied().max().unwrap_or_default();
        let is_certain = !is_next && self.covers_all_majorities(context.kernel, keyspace);
        if !is_next && !is_certain && !is_over {
            return None;
        }
        context.requests.forget_all();
        Some(match reached {
            _ if is_next => Ok(()),
            // After a sequence error, some clients renumber records that may be stored.
            _ if self.turn == (Turn::Ask { is_ahead: true }) => Err(Rejected::Early),
            0 if self.turn.may_begin() => Ok(()),
            _ if is_certain => Err(Rejected::OutOfOrder),
            _ => Err(Rejected::Early),
        })
    }

    /// Whether the members that have answered include one of every majority of home replicas. Many
    /// members may be missing, as when a whole machine is down, as long as they share no partition.
    fn covers_all_majorities(&self, kernel: &Kernel, keyspace: KeyspaceId) -> bool {
        let (cluster, Some(keyspace)) = (&kernel.cluster, kernel.keyspaces.get_id(keyspace)) else {
            return false;
        };
        let is_covered = |homes: &[NodeId]| {
            let missing = || homes.iter().filter(|node| !self.reached.contains_key(node));
            // What only the dead knew is lost.
            missing().count() <= homes.len() / 2 || missing().all(|&node| !cluster.is_member(node))
        };
        let partitioning = cluster.partitioning(keyspace);
        (0..partitioning.count()).all(|number| {
            let (old, new) = cluster.sides(keyspace, partitioning.ring_partition(number));
            is_covered(old) && is_covered(new)
        })
    }
}

/// Asks the members that can answer how far a producer has come before `next`.
fn ask(
    context: &mut OperationContext<'_>,
    keyspace: KeyspaceId,
    next: RequestId,
) -> BTreeSet<NodeId> {
    let kernel = &*context.kernel;
    let since_ms = kernel.time.known_ms(kernel.now).saturating_sub(RECENT_MS);
    let since = Stamp::new(HybridTime::new(since_ms, 0), NodeId(0)).into();
    let can_answer = |&node: &NodeId| {
        kernel.membership.is_reachable(node)
            && (node != kernel.node() || kernel.answers_reads_of(keyspace))
    };
    let members: BTreeSet<_> = kernel.cluster.storing().filter(can_answer).collect();
    let (keyspace, RequestId { client, sequence: next }) = (keyspace.0, next);
    for &member in &members {
        context.ask_read(member, 0, ReadQuery::Reached { keyspace, client, next, since }, true);
    }
    members
}
