//! [`Holdings`]: where the members have replicas before levelling, and so how many moves a quota
//! would take.
//!
//! Zones can make one move into two. A member that needs replicas cannot take one whose partition
//! has enough replicas in that member's zone, so a third member has to step in between. The
//! estimates count such detours, which lets levelling avoid most of them.

use starling_clock::NodeId;

use crate::Epoch;
use crate::shares::Shares;
use crate::stripe::partition_at;

/// The replicas that the members of an epoch have so far. All positions are ascending.
pub(crate) struct Holdings {
    /// For each member, the positions of its replicas.
    held: Vec<Vec<u32>>,
    /// For each member, the positions at which a member that needs replicas could take its place.
    transferable: Vec<Vec<u32>>,
    /// For each zone, the positions at which a replica is missing, and the zone has room for it.
    vacant: Vec<Vec<u32>>,
}

/// One member's [`Holdings`] within a stripe.
#[derive(Clone, Copy)]
pub(crate) struct Holding<'a> {
    held: &'a [u32],
    transferable: &'a [u32],
    vacant: &'a [u32],
}

impl Holdings {
    /// `before` has equally many nodes for each partition in turn. Some may not be members any more.
    pub(crate) fn new(epoch: &Epoch, shares: &Shares, before: &[NodeId]) -> Self {
        let (members, count) = (epoch.members(), epoch.partitions().count());
        let length = before.len() / count as usize;
        let index_of = |node: &NodeId| members.binary_search_by_key(node, |it| it.node).ok();
        let list_at = |position| {
            let start = partition_at(epoch.partitions(), position).0 as usize * length;
            before[start..start + length].iter().filter_map(index_of).collect()
        };
        let lists: Vec<Vec<usize>> = (0..count).map(list_at).collect();
        let mut held = vec![Vec::new(); members.len()];
        for (position, list) in (0..).zip(&lists) {
            for &member in list {
                held[member].push(position);
            }
        }
        let is_in_need = |&(member, held): &(u32, &Vec<u32>)| {
            held.len() < shares.rounded(member, count).0 as usize
        };
        let in_need: Vec<usize> =
            (0..).zip(&held).filter(is_in_need).map(|(member, _)| member as usize).collect();

        let mut transferable = vec![Vec::new(); members.len()];
        let mut vacant = vec![Vec::new(); shares.zone_limit.len()];
        for (position, list) in (0..).zip(&lists) {
            let has_room = |zone: u32| {
                let in_zone = list.iter().filter(|&&member| shares.zone_of[member] == zone);
                in_zone.count() < shares.zone_limit(zone) as usize
            };
            for &giver in list {
                let may_take = |taker: &usize| {
                    let zone = shares.zone_of[*taker];
                    !list.contains(taker) && (zone == shares.zone_of[giver] || has_room(zone))
                };
                transferable[giver].extend(in_need.iter().any(may_take).then_some(position));
            }
            if list.len() < shares.replicas as usize {
                for (zone, vacant) in (0..).zip(&mut vacant) {
                    vacant.extend(has_room(zone).then_some(position));
                }
            }
        }
        Self { held, transferable, vacant }
    }

    /// The holding of a member in the whole ring.
    pub(crate) fn of(&self, member: u32, shares: &Shares) -> Holding<'_> {
        Holding {
            held: &self.held[member as usize],
            transferable: &self.transferable[member as usize],
            vacant: &self.vacant[shares.zone_of(member) as usize],
        }
    }
}

impl<'a> Holding<'a> {
    /// The parts before the position `middle`, and from there on.
    pub(crate) fn split_at(self, middle: u32) -> (Self, Self) {
        let split = |all: &'a [u32]| all.split_at(all.partition_point(|&it| it < middle));
        let [held, transferable, vacant] = [self.held, self.transferable, self.vacant].map(split);
        (
            Self { held: held.0, transferable: transferable.0, vacant: vacant.0 },
            Self { held: held.1, transferable: transferable.1, vacant: vacant.1 },
        )
    }

    /// About how many replicas move if the member gets `quota` of them: a convex function.
    pub(crate) fn moves_to(self, quota: u32) -> i64 {
        let gained = (quota as usize).saturating_sub(self.held.len());
        let lost = self.held.len().saturating_sub(quota as usize);
        let detours =
            gained.saturating_sub(self.vacant.len()) + lost.saturating_sub(self.transferable.len());
        i64::try_from(gained + detours).expect("at most twice PARTITIONS_MAX")
    }
}
