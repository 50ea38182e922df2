//! The order of an even placement's lists. The first live replica of a partition proposes the cuts
//! of its log and coordinates its groups and queues, so first places are spread like replicas.
//!
//! Invariant: in a stripe of [`STRIPE`] partitions, a member is first in at most its replicas there
//! divided by the length of a list, rounded up. Such a choice always exists, because giving every
//! replica an equal fraction of its first place would obey the bound.

use std::cmp::Reverse;

use starling_clock::NodeId;

use crate::hash::score;
use crate::stripe::{STRIPE, partition_at};
use crate::{Epoch, Partition};

/// A member stays first until others lack this many first places more than it does. A new proposer
/// interrupts the partition's consumer groups.
const LOYALTY: i64 = 2;

/// Puts the lists in order of preference. `lists` has indices into the epoch, and `before` the nodes
/// so far; each has equally many for each partition in turn.
pub(crate) fn order(epoch: &Epoch, lists: &mut [u32], before: &[NodeId]) {
    let count = epoch.partitions().count();
    let (length, length_before) = (lists.len() / count as usize, before.len() / count as usize);
    let range =
        |partition: Partition| partition.0 as usize * length..(partition.0 as usize + 1) * length;
    let node = |member: u32| epoch.members()[member as usize].node;
    let first_place = i64::try_from(length).expect("at most REPLICATION_MAX");
    // A replica earns its member one credit, and a first place costs as many as a list has replicas.
    let mut credits = vec![0_i64; epoch.members().len()];

    let positions: Vec<u32> = (0..count).collect();
    for stripe in positions.chunks(STRIPE as usize) {
        let partitions = stripe.iter().map(|&position| partition_at(epoch.partitions(), position));
        let mut matching = Matching::default();
        for partition in partitions.clone() {
            let list = &mut lists[range(partition)];
            list.sort_by_key(|&member| (Reverse(score(partition, node(member))), member));
            matching.candidates.push(list.to_vec());
        }
        for (index, partition) in partitions.clone().enumerate() {
            let incumbent = before[partition.0 as usize * length_before];
            let loyalty = |member| i64::from(node(member) == incumbent) * LOYALTY * first_place;
            let candidates = &mut matching.candidates[index];
            for &member in &*candidates {
                credits[member as usize] += 1;
            }
            candidates.sort_by_key(|&member| Reverse(credits[member as usize] + loyalty(member)));

            matching.firsts.iter().flatten().for_each(|&it| credits[it as usize] += first_place);
            matching.firsts.push(None);
            assert!(matching.choose(index, &mut Vec::new()), "every list can have a first member");
            matching.firsts.iter().flatten().for_each(|&it| credits[it as usize] -= first_place);
        }
        for (partition, first) in partitions.zip(matching.firsts) {
            lists[range(partition)].sort_by_key(|&member| Some(member) != first);
        }
    }
}

/// The first places of one stripe.
#[derive(Default)]
struct Matching {
    /// The members of each list, the most deserving first.
    candidates: Vec<Vec<u32>>,
    /// The first member of each list that has been reached.
    firsts: Vec<Option<u32>>,
}

impl Matching {
    /// Gives a list a first member that has not been `tried`. If all are at their bounds, one of them
    /// hands another first place on (an augmenting path).
    fn choose(&mut self, list: usize, tried: &mut Vec<u32>) -> bool {
        let mut candidates = self.candidates[list].clone();
        candidates.retain(|member| !tried.contains(member));
        tried.extend(&candidates);
        let free = candidates.iter().copied().find(|&member| self.has_room(member));
        let chosen = free.or_else(|| {
            candidates.into_iter().find(|&member| {
                (0..self.firsts.len())
                    .any(|other| self.firsts[other] == Some(member) && self.choose(other, tried))
            })
        });
        self.firsts[list] = chosen.or(self.firsts[list]);
        chosen.is_some()
    }

    fn has_room(&self, member: u32) -> bool {
        let replicas = self.candidates.iter().filter(|list| list.contains(&member)).count();
        let firsts = self.firsts.iter().filter(|first| **first == Some(member)).count();
        firsts < replicas.div_ceil(self.candidates[0].len())
    }
}
