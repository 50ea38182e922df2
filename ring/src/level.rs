//! Levelling: spreads the replicas of every keyspace evenly over the members, and moves few of them.
//!
//! The partitions of a keyspace are evenly spaced on the ring, so they form a *stripe*: the whole
//! ring, every second partition of it, every fourth, and so on. Each stripe consists of two smaller
//! ones. Levelling gives each member a *quota* of the whole ring, and divides the quota of each
//! stripe between its halves, down to single partitions. Wherever the bounds leave a choice, it
//! takes the division that moves the fewest replicas.
//!
//! Invariants:
//!
//! - In the whole ring and in a stripe of [`STRIPE`] partitions, a member has its fair share,
//!   rounded up or down.
//! - In any other stripe it has at most one replica more or less than that.
//! - A partition has `replicas` distinct members, and no more than its limit in any zone.
//!
//! Why a division always succeeds: giving each half exactly half of every quota would obey all
//! bounds. The bounds apply to members, to zones and to the total. Those sets are nested, so whole
//! numbers can obey the bounds too.

use std::cmp::Reverse;
use std::ops::Range;

use crate::hash::score;
use crate::holdings::{Holding, Holdings};
use crate::shares::Shares;
use crate::stripe::{STRIPE, partition_at};
use crate::{Epoch, Partition};

/// What moving a replica costs, in units of the squared difference between the halves of a quota.
/// It is above any such difference that the bounds allow.
const MOVE_COST: i64 = 100;

/// The members of each partition, as indices into the epoch, `replicas` for each partition in turn.
pub(crate) fn level(epoch: &Epoch, shares: &Shares, holdings: &Holdings) -> Vec<u32> {
    let count = epoch.partitions().count();
    let lists = vec![0; count as usize * shares.replicas as usize];
    let mut levelling = Levelling { epoch, shares, lists };
    let claims = levelling.claims(holdings);
    levelling.divide(0..count, &claims);
    levelling.lists
}

/// A member's part of a stripe.
#[derive(Clone, Copy)]
struct Claim<'a> {
    member: u32,
    /// How many replicas the member gets.
    quota: u32,
    holding: Holding<'a>,
}

/// The quotas that a member may get, and what each of them would cost.
struct Choice<Cost> {
    member: u32,
    least: u32,
    most: u32,
    /// A convex function of the quota.
    cost: Cost,
}

struct Levelling<'a> {
    epoch: &'a Epoch,
    shares: &'a Shares,
    lists: Vec<u32>,
}

impl Levelling<'_> {
    /// The quotas of the whole ring.
    fn claims<'a>(&self, holdings: &'a Holdings) -> Vec<Claim<'a>> {
        let count = self.epoch.partitions().count();
        let members = (0..).take(self.epoch.members().len());
        let choices = members.map(|member| {
            let (least, most) = self.shares.rounded(member, count);
            let holding = holdings.of(member, self.shares);
            Choice { member, least, most, cost: move |quota| holding.moves_to(quota) }
        });
        let zones: Vec<_> = self.shares.zone_limit.iter().map(|limit| (0, limit * count)).collect();
        let quotas = self.choose(&(0..count), &choices.collect::<Vec<_>>(), &zones);
        let claim =
            |(member, quota)| Claim { member, quota, holding: holdings.of(member, self.shares) };
        (0..).zip(quotas).map(claim).collect()
    }

    /// Fills the lists of a stripe, which is a range of positions.
    fn divide(&mut self, stripe: Range<u32>, claims: &[Claim<'_>]) {
        let size = (stripe.end - stripe.start) / 2;
        if size == 0 {
            return self.assign(stripe.start, claims);
        }
        let middle = stripe.start + size;
        let choices: Vec<_> = claims.iter().map(|it| self.halving(it, middle, size)).collect();
        let mut zone_quotas = vec![0_u32; self.shares.zone_limit.len()];
        for claim in claims {
            zone_quotas[self.shares.zone_of(claim.member) as usize] += claim.quota;
        }
        let zones = zone_quotas.into_iter().zip(&self.shares.zone_limit);
        let zones = zones.map(|(quota, limit)| (quota.saturating_sub(limit * size), limit * size));
        let quotas = self.choose(&(stripe.start..middle), &choices, &zones.collect::<Vec<_>>());

        let (mut first, mut second) = (Vec::new(), Vec::new());
        for (&Claim { member, quota, holding }, first_quota) in claims.iter().zip(quotas) {
            let (first_holding, second_holding) = holding.split_at(middle);
            if first_quota > 0 {
                first.push(Claim { member, quota: first_quota, holding: first_holding });
            }
            if first_quota < quota {
                second.push(Claim { member, quota: quota - first_quota, holding: second_holding });
            }
        }
        self.divide(stripe.start..middle, &first);
        self.divide(middle..stripe.end, &second);
    }

    /// How much of a quota the first half of its stripe may get. Each half has `size` partitions.
    fn halving<'a>(
        &self,
        &Claim { member, quota, holding }: &Claim<'a>,
        middle: u32,
        size: u32,
    ) -> Choice<impl Fn(u32) -> i64 + use<'a>> {
        let (least, most) = self.bounds(member, size);
        let most = most.min(quota - least);
        let (first_holding, second_holding) = holding.split_at(middle);
        let cost = move |first: u32| {
            let second = quota - first;
            let moves = first_holding.moves_to(first) + second_holding.moves_to(second);
            MOVE_COST * moves + i64::from(first.abs_diff(second)).pow(2)
        };
        Choice { member, least: quota - most, most, cost }
    }

    /// The fewest and the most replicas that a member may have in a stripe of `size` partitions.
    ///
    /// The lower bound matters when the cluster grows: if members held less than their share in a
    /// stripe, they would have to trade replicas among themselves once their upper bound falls.
    fn bounds(&self, member: u32, size: u32) -> (u32, u32) {
        let (least, most) = self.shares.rounded(member, size);
        let stripe = STRIPE.min(self.epoch.partitions().count());
        let (stripe_least, stripe_most) = self.shares.rounded(member, stripe);
        let least = least.saturating_sub(1).max(stripe_least * (size / stripe));
        (least, (most + 1).min(stripe_most * size.div_ceil(stripe)).min(size))
    }

    /// The cheapest quotas that fill `stripe`. `zones` has the least and the most of each zone.
    fn choose(
        &self,
        stripe: &Range<u32>,
        choices: &[Choice<impl Fn(u32) -> i64>],
        zones: &[(u32, u32)],
    ) -> Vec<u32> {
        let mut quotas: Vec<u32> = choices.iter().map(|choice| choice.least).collect();
        let mut missing = (stripe.end - stripe.start) * self.shares.replicas;
        let mut zone_quotas = vec![0; zones.len()];
        // Each further replica that a member may get, the cheapest first. A hash breaks ties.
        let mut offers = Vec::new();
        for (index, Choice { member, least, most, cost }) in choices.iter().enumerate() {
            let zone = self.shares.zone_of(*member) as usize;
            zone_quotas[zone] += least;
            missing -= least;
            let node = self.epoch.members()[*member as usize].node;
            let luck = Reverse(score(Partition(stripe.start + stripe.end), node));
            offers.extend((*least..*most).map(|it| (cost(it + 1) - cost(it), luck, index, zone)));
        }
        offers.sort_unstable();
        // First every zone gets the least that it needs, and then the cheapest offers fill the rest.
        let zone_bounds: [fn((u32, u32)) -> u32; 2] = [|(least, _)| least, |(_, most)| most];
        for bound in zone_bounds {
            offers.retain(|&(_, _, index, zone)| {
                let is_taken = missing > 0 && zone_quotas[zone] < bound(zones[zone]);
                if is_taken {
                    quotas[index] += 1;
                    zone_quotas[zone] += 1;
                    missing -= 1;
                }
                !is_taken
            });
        }
        assert_eq!(missing, 0, "the bounds leave room for all replicas");
        for (quota, &(least, most)) in zone_quotas.into_iter().zip(zones) {
            assert!((least..=most).contains(&quota), "a zone is outside its bounds");
        }
        quotas
    }

    /// Writes the list of a single partition.
    fn assign(&mut self, position: u32, claims: &[Claim<'_>]) {
        let replicas = self.shares.replicas as usize;
        let start = partition_at(self.epoch.partitions(), position).0 as usize * replicas;
        let members: Vec<u32> =
            claims.iter().filter(|claim| claim.quota == 1).map(|claim| claim.member).collect();
        self.lists[start..start + replicas].copy_from_slice(&members);
    }
}
