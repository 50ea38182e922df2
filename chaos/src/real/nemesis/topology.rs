//! Changes of the ring: nodes join, are added, removed and replaced, and replication is altered.
//!
//! Which node it hits is decided when it begins, from the ring as it is then. The cluster keeps at
//! least three nodes, or as many as it began with if those are fewer, and has at most one more than
//! at the beginning.

use std::time::Duration;

use rand::{Rng, RngExt};
use rand_chacha::ChaCha8Rng;
use starling_client::{RingPhase, RingRole, RingStatus};
use starling_clock::NodeId;

use super::super::cluster::Cluster;
use super::super::operator::Order;
use super::Fault;
use crate::processes::HarnessError;

/// Places beside those of the first nodes: for one more node, and for its replacement.
pub(in crate::real) const SPARE_PLACES: u16 = 2;
/// With fewer nodes or replicas, the loss of one would be outside the contract.
const FEW: usize = 3;
const REPLICATION_MAX: usize = 5;
/// How often to try again while the operator is busy.
const RETRY: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum What {
    /// Removes a node instead if there are enough.
    Add,
    /// Adds a node instead if there are too few.
    Remove,
    Replace,
    /// Replaces the node if the others are too few.
    RemoveDead,
    ReplaceDead,
    /// Adds a node instead if no other number is possible.
    Replication,
    Weight,
}

/// One command of the operator.
#[derive(Debug)]
pub(super) struct Change {
    what: What,
    /// Chooses the node, or the keyspace, and the new number.
    picks: [u32; 2],
    /// Bytes per second while the fault lasts, so that other faults find the change in progress.
    throttle: Option<u64>,
    /// Whether the change is cancelled when the fault ends.
    cancels: bool,
    has_begun: bool,
}

pub(super) fn draw(random: &mut ChaCha8Rng) -> Change {
    let what = match random.random_range(0..12) {
        0..3 => What::Add,
        3..5 => What::Remove,
        5..7 => What::Replace,
        7 => What::RemoveDead,
        8 => What::ReplaceDead,
        9 | 10 => What::Replication,
        _ => What::Weight,
    };
    let throttle = [None, None, Some(0), Some(20_000)][random.random_range(0..4)];
    let cancels = throttle.is_some() && random.random_range(0..2) == 0 && !what.kills();
    let picks = [random.next_u32(), random.next_u32()];
    Change { what, picks, throttle, cancels, has_begun: false }
}

impl What {
    fn kills(self) -> bool {
        matches!(self, Self::RemoveDead | Self::ReplaceDead)
    }
}

impl Change {
    /// Gives the orders, unless the operator is busy or the ring is not known.
    fn try_begin(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        let Some(status) = cluster.operator.current_status() else { return Ok(()) };
        let orders = self.orders(cluster, &status)?;
        self.has_begun = !orders.is_empty();
        if self.has_begun {
            let throttle = self.throttle.map(|rate| Order::Throttle(Some(rate)));
            cluster.operator.give(throttle.into_iter().chain(orders));
        }
        Ok(())
    }

    /// Starts and kills what the change needs; no orders if it is not possible now.
    fn orders(
        &self,
        cluster: &mut Cluster,
        status: &RingStatus,
    ) -> Result<Vec<Order>, HarnessError> {
        let with = |role| status.members.iter().filter(move |it| it.role == role).map(|it| it.node);
        let storing: Vec<NodeId> = with(RingRole::Storing).collect();
        let size = storing.len() + with(RingRole::Joining).count();
        let first = cluster.len() - usize::from(SPARE_PLACES);
        let (may_grow, may_shrink) = (size <= first, first.min(FEW) < size);
        let Some(&node) = pick(&storing, self.picks[0]) else { return Ok(Vec::new()) };
        let lowered = lower_to(cluster, status, size - 1);
        if self.what.kills() && (storing.len() < FEW || with(RingRole::Dead).next().is_some()) {
            return Ok(Vec::new());
        }
        Ok(match self.what {
            What::Add if may_grow => add(cluster, status)?,
            What::Add | What::Remove if may_shrink => [lowered, vec![Order::Remove(node)]].concat(),
            What::Add | What::Remove => add(cluster, status)?,
            // A change in progress may yet be cancelled, and leave too few nodes.
            What::RemoveDead
                if may_shrink && lowered.is_empty() && status.phase == RingPhase::Stable =>
            {
                cluster.give_up(node)?;
                vec![Order::RemoveDead(node)]
            }
            What::Replace | What::RemoveDead | What::ReplaceDead => {
                let Some(new) = cluster.spare(status)? else { return Ok(Vec::new()) };
                let is_dead = self.what.kills();
                if is_dead {
                    cluster.give_up(node)?;
                }
                vec![Order::Replace { old: node, new, is_dead }]
            }
            What::Replication => match self.replication(cluster, size) {
                Some(order) => vec![order],
                None if may_grow => add(cluster, status)?,
                None => Vec::new(),
            },
            What::Weight => {
                let weight = status.member(node).map_or(1, |member| member.weight);
                // Another one of 1, 2 and 3.
                vec![Order::Weight(node, 1 + (weight + self.picks[1] % 2) % 3)]
            }
        })
    }

    /// Another number of replicas for one of the workloads' keyspaces.
    fn replication(&self, cluster: &Cluster, size: usize) -> Option<Order> {
        let history = cluster.recorder.history.borrow();
        let own: Vec<_> = history.keyspaces.iter().filter(|(name, _)| is_own(name)).collect();
        let (name, facts) = pick(&own, self.picks[0])?;
        let numbers = (size.min(FEW)..=size.min(REPLICATION_MAX)).flat_map(u8::try_from);
        let others: Vec<u8> = numbers.filter(|number| *number != facts.replication).collect();
        Some(Order::Replication((*name).clone(), *pick(&others, self.picks[1])?))
    }
}

fn add(cluster: &mut Cluster, status: &RingStatus) -> Result<Vec<Order>, HarnessError> {
    Ok(cluster.spare(status)?.map(Order::Add).into_iter().collect())
}

fn pick<T>(among: &[T], drawn: u32) -> Option<&T> {
    among.get((drawn as usize).checked_rem(among.len())?)
}

/// Whether a keyspace is a workload's. The others follow the ring by themselves.
fn is_own(keyspace: &str) -> bool {
    keyspace != "default" && !keyspace.starts_with('_')
}

/// The orders after which no workload's keyspace has more replicas than there are `nodes`.
fn lower_to(cluster: &Cluster, status: &RingStatus, nodes: usize) -> Vec<Order> {
    let most = u8::try_from(nodes).unwrap_or(u8::MAX);
    let history = cluster.recorder.history.borrow();
    let too_many = history.keyspaces.iter().filter(|(name, facts)| {
        let target = status.replication.iter().find(|change| change.keyspace == **name);
        is_own(name) && most < target.map_or(facts.replication, |change| change.to)
    });
    too_many.map(|(name, _)| Order::Replication(name.clone(), most)).collect()
}

impl Fault for Change {
    fn nodes(&self) -> Vec<usize> {
        Vec::new()
    }

    fn what(&self) -> String {
        let what = match self.what {
            What::Add => "add a node",
            What::Remove => "remove a node",
            What::Replace => "replace a node",
            What::RemoveDead => "kill a node for good, and remove it",
            What::ReplaceDead => "kill a node for good, and replace it",
            What::Replication => "alter the replication of a keyspace",
            What::Weight => "set the weight of a node",
        };
        let throttle = match self.throttle {
            None => String::new(),
            Some(0) => ", with copying paused".to_owned(),
            Some(rate) => format!(", at {} kB/s", rate / 1000),
        };
        format!("{what}{throttle}{}", if self.cancels { ", and cancel that" } else { "" })
    }

    fn destroys(&self) -> bool {
        self.what.kills()
    }

    fn every(&self) -> Option<Duration> {
        // Only its beginning is known to be a time at which a node may be lost.
        (!self.has_begun && !self.destroys()).then_some(RETRY)
    }

    fn begin(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.try_begin(cluster)
    }

    fn tick(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.try_begin(cluster)
    }

    fn end(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        if self.has_begun {
            cluster.operator.give(self.cancels.then_some(Order::Cancel));
            cluster.operator.give(self.throttle.map(|_| Order::Throttle(None)));
        } else {
            cluster
                .recorder
                .say(&format!("skipped, as the ring did not allow it: {}", self.what()));
        }
        Ok(())
    }
}
