//! What an operator's commands make of the target, and why they are refused.
//!
//! Invariants:
//!
//! - A target has enough nodes for every keyspace. If a death leaves too few, there is none.
//! - `default`, `_groups` and `_users` grow with the cluster up to three replicas, unless they were
//!   set by hand. The last two never have fewer than another keyspace.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_gossip::limits::ADDRESS_SIZE_MAX;
use starling_ring::Epoch;
use starling_storage::KeyspaceId;
use starling_wire::RingEdit;

use super::{
    DEFAULT_KEYSPACE, IndexSpec, Keyspace, KeyspaceSpec, Keyspaces, default_replication, is_system,
};
use crate::base::error::Refusal;
use crate::topology::ring::{Member, Ring, Target};

/// A node of a layout.
#[derive(Clone, Debug)]
struct Seated {
    seat: NodeId,
    zone: String,
    weight: u32,
}

/// A target that is being edited.
#[derive(Debug)]
pub(super) struct Draft {
    nodes: BTreeMap<NodeId, Seated>,
    replication: BTreeMap<KeyspaceId, u8>,
    /// The placement becomes even, unless it is so already.
    is_rebalanced: bool,
}

/// Applies an edit to the ring, without beginning an epoch.
pub(super) fn edit(keyspaces: &Keyspaces, ring: &mut Ring, edit: &RingEdit) -> Result<(), Refusal> {
    let mut draft = Draft::of(ring);
    match edit {
        RingEdit::Add { nodes, replication } => {
            nodes.iter().try_for_each(|node| draft.add(ring, node.0))?;
            let least = replication.unwrap_or_default();
            for keyspace in keyspaces.iter().filter(|it| keyspaces.target_replication(it) < least) {
                draft.replicate(ring, keyspace, least)?;
            }
        }
        RingEdit::Remove { nodes, dead } => {
            nodes.iter().try_for_each(|node| draft.remove(ring, node.0, *dead))?;
            // A death cannot be refused, and must not wait for replicas that were only asked for.
            let left = draft.nodes.len();
            draft.replication.retain(|_, replicas| !*dead || usize::from(*replicas) <= left);
        }
        RingEdit::Replace { old, new, dead } => draft.replace(ring, old.0, new.0, *dead)?,
        RingEdit::Set { node, zone, weight } => {
            check_alive(ring, node.0)?;
            let member = ring.members.get_mut(&node.0).expect("it is alive");
            member.zone = zone.as_ref().map_or(&member.zone, |zone| zone).clone();
            member.weight = weight.unwrap_or(member.weight);
            let member = member.clone();
            check_member(ring, node.0, &member)?;
            if let Some(seated) = draft.nodes.get_mut(&node.0) {
                (seated.zone, seated.weight) = (member.zone, member.weight);
            }
        }
        RingEdit::Replication { keyspace, replication } => {
            let unknown = || Refusal::KeyspaceUnknown { name: keyspace.0.clone() };
            let keyspace = keyspaces.get(keyspace).ok_or_else(unknown)?;
            let most = draft.most_replicas(keyspaces, ring);
            if is_system(&keyspace.settings.name) && *replication < most {
                return refuse(format!(
                    "groups and users must survive what the data survives: keep {most} replicas"
                ));
            }
            draft.replicate(ring, keyspace, *replication)?;
        }
        RingEdit::Rebalance => draft.is_rebalanced = true,
        RingEdit::Cancel => {
            set_target(ring, None);
            return Ok(());
        }
    }
    if ring.current.members().iter().all(|it| ring.is_dead(it.node)) {
        return refuse("no node that stores data would be left".into());
    }
    // After a death, each keyspace may have to be lowered before there can be a target.
    let has_dead = ring.current.members().iter().any(|it| ring.is_dead(it.node));
    let may_wait = match edit {
        RingEdit::Remove { dead, .. } => *dead,
        RingEdit::Replication { replication, .. } => {
            has_dead
                && usize::from(*replication)
                    <= draft.nodes.keys().filter(|it| ring.is_alive(**it)).count()
        }
        _ => false,
    };
    let asked = draft.replication.clone();
    match draft.finish(keyspaces, ring) {
        Err(_) if may_wait => {
            set_target(ring, None);
            ring.deferred.extend(asked.into_iter().filter(|_| has_dead));
        }
        target => set_target(ring, target?),
    }
    Ok(())
}

/// Replaces the change under way. Members that stay are no longer marked as leaving, and get the
/// zone and weight that they have in the resulting layout.
pub(super) fn set_target(ring: &mut Ring, target: Option<Target>) {
    ring.deferred.clear();
    if ring.target != target {
        (ring.target, ring.target_since) = (target, ring.epoch() + 1);
    }
    for stays in ring.target().unwrap_or(&ring.current).members().to_vec() {
        let member = ring.members.get_mut(&stays.node).expect("nodes of a layout are members");
        (member.zone, member.weight, member.is_leaving) = (stays.zone, stays.weight, false);
    }
}

impl Draft {
    /// The target as it is, or else the current layout.
    pub(super) fn of(ring: &Ring) -> Self {
        let replication = ring.target.as_ref().map_or(&ring.deferred, |it| &it.replication).clone();
        let layout = ring.target().unwrap_or(&ring.current);
        Self { nodes: seated(layout), replication, is_rebalanced: layout.placement().is_even() }
    }

    /// All of `keep`, with no more replicas than that.
    pub(super) fn of_survivors(keyspaces: &Keyspaces, ring: &Ring, keep: &[NodeId]) -> Self {
        let mut nodes = seated(&ring.current);
        for &node in keep {
            let Member { zone, weight, .. } = ring.members[&node].clone();
            nodes.entry(node).or_insert(Seated { seat: node, zone, weight });
        }
        let most = u8::try_from(keep.len()).unwrap_or(u8::MAX);
        let lowered = keyspaces.stored().map(|it| (it.id, it.settings.replication.min(most)));
        Self { nodes, replication: lowered.collect(), is_rebalanced: false }
    }

    /// The target; `None` if it is the current layout.
    pub(super) fn finish(
        mut self,
        keyspaces: &Keyspaces,
        ring: &Ring,
    ) -> Result<Option<Target>, Refusal> {
        self.nodes.retain(|node, _| ring.is_alive(*node));
        let count = self.nodes.len();
        let mut replication = BTreeMap::new();
        for keyspace in keyspaces.stored() {
            let (name, n) = (&keyspace.settings.name.0, self.replicas(keyspaces, ring, keyspace));
            if count < n.into() && !is_system(name) {
                return refuse(format!(
                    "keyspace {name:?} would have {n} replicas, but the ring only {count} nodes: add nodes, or lower \
                     its replication first (starling keyspace alter --replication)"
                ));
            }
            replication.extend((n != keyspace.settings.replication).then_some((keyspace.id, n)));
        }
        let member = |(&node, it): (&NodeId, &Seated)| starling_ring::Member {
            node,
            zone: it.zone.clone(),
            weight: it.weight,
        };
        let nodes = Epoch::new(
            ring.epoch(),
            ring.current.partitions(),
            self.nodes.iter().map(member).collect(),
        );
        let nodes = nodes.and_then(|nodes| nodes.seated(|node| self.nodes[&node].seat));
        let nodes = nodes.map_err(|error| Refusal::Ring(error.to_string()))?;
        let becomes_even = self.is_rebalanced && !ring.current.placement().is_even();
        let nodes = if becomes_even { nodes.evenly() } else { nodes.following(&ring.current) };
        Ok((nodes != ring.current || !replication.is_empty())
            .then_some(Target { nodes, replication }))
    }

    /// The replication that a keyspace gets.
    fn replicas(&self, keyspaces: &Keyspaces, ring: &Ring, keyspace: &Keyspace) -> u8 {
        let (name, now) = (keyspace.settings.name.as_str(), keyspace.settings.replication);
        let asked = self.replication.get(&keyspace.id).copied().unwrap_or(now);
        let follows = (is_system(name) || name == DEFAULT_KEYSPACE)
            && !ring.set_by_hand.contains(&keyspace.id);
        let n =
            if follows { asked.min(now).max(default_replication(self.nodes.len())) } else { asked };
        let nodes = u8::try_from(self.nodes.len()).unwrap_or(u8::MAX);
        if let Some(index) = IndexSpec::of(name) {
            let source =
                keyspaces.get_id(index.source).filter(|it| !super::is_internal(&it.settings.name));
            return source.map_or(n, |it| self.replicas(keyspaces, ring, it)).min(nodes).max(1);
        }
        if !keyspace.is_live() {
            // What was dropped keeps no node in the ring.
            return n.min(nodes).max(1);
        }
        if !is_system(name) {
            return n;
        }
        n.max(self.most_replicas(keyspaces, ring)).min(nodes)
    }

    /// The greatest replication of the keyspaces that hold users' data.
    fn most_replicas(&self, keyspaces: &Keyspaces, ring: &Ring) -> u8 {
        let others = keyspaces.iter().filter(|it| !is_system(&it.settings.name));
        others.map(|it| self.replicas(keyspaces, ring, it)).max().unwrap_or(1)
    }

    fn add(&mut self, ring: &Ring, node: NodeId) -> Result<(), Refusal> {
        check_alive(ring, node)?;
        let Member { zone, weight, .. } = ring.members[&node].clone();
        let seat = seated(&ring.current).get(&node).map_or(node, |it| it.seat);
        if let Some((other, _)) =
            self.nodes.iter().find(|(other, it)| **other != node && it.seat == seat)
        {
            return refuse(format!(
                "node {other} is replacing node {node}: cancel that first (starling ring cancel)"
            ));
        }
        self.nodes.entry(node).or_insert(Seated { seat, zone, weight });
        Ok(())
    }

    fn remove(&mut self, ring: &mut Ring, node: NodeId, is_dead: bool) -> Result<(), Refusal> {
        if ring.gone().all(|gone| gone != node) {
            check_alive(ring, node)?;
            ring.members.entry(node).and_modify(|it| it.is_leaving = !is_dead);
            ring.dead.extend(is_dead.then_some(node));
        }
        self.nodes.remove(&node);
        Ok(())
    }

    fn replace(
        &mut self,
        ring: &mut Ring,
        old: NodeId,
        new: NodeId,
        is_dead: bool,
    ) -> Result<(), Refusal> {
        check_alive(ring, new)?;
        let place = self.nodes.get(&old).cloned().or_else(|| seated(&ring.current).remove(&old));
        let holder =
            |seat| self.nodes.iter().find(|(_, it)| it.seat == seat).map(|(node, _)| *node);
        let is_new_used = self.nodes.contains_key(&new) || ring.current.member(new).is_some();
        match place.map(|place| (holder(place.seat).filter(|it| *it != old), place)) {
            Some((Some(holder), _)) if holder == new => {}
            None if is_new_used && ring.members.get(&old).is_none_or(|it| it.is_leaving) => {}
            None => {
                return refuse(format!("node {old} stores nothing: use `starling ring add {new}`"));
            }
            Some((Some(other), _)) => {
                return refuse(format!("node {other} is replacing node {old}: remove it first"));
            }
            Some(_) if is_new_used => {
                return refuse(format!(
                    "node {new} is no spare: join a new node to take the place of node {old}"
                ));
            }
            Some((None, place)) => _ = self.nodes.insert(new, place),
        }
        self.remove(ring, old, is_dead)
    }

    fn replicate(
        &mut self,
        ring: &mut Ring,
        keyspace: &Keyspace,
        replication: u8,
    ) -> Result<(), Refusal> {
        KeyspaceSpec { replication, ..keyspace.settings.clone() }.check()?;
        self.replication.insert(keyspace.id, replication);
        let name = keyspace.settings.name.as_str();
        ring.set_by_hand
            .extend((is_system(name) || name == DEFAULT_KEYSPACE).then_some(keyspace.id));
        Ok(())
    }
}

fn seated(epoch: &Epoch) -> BTreeMap<NodeId, Seated> {
    let members = epoch.members().iter().zip(epoch.seats());
    members
        .map(|(it, &seat)| (it.node, Seated { seat, zone: it.zone.clone(), weight: it.weight }))
        .collect()
}

pub(super) fn check_alive(ring: &Ring, node: NodeId) -> Result<(), Refusal> {
    if ring.is_alive(node) {
        Ok(())
    } else if ring.gone().any(|gone| gone == node) {
        refuse(format!("node {node} has left the cluster for good: join a node with a new id"))
    } else {
        refuse(format!(
            "node {node} is no member: start it with `starling node --id {node} --join HOST:PORT`"
        ))
    }
}

/// Checks that a member could be a node of a layout.
pub(super) fn check_member(ring: &Ring, node: NodeId, member: &Member) -> Result<(), Refusal> {
    if node == NodeId(0) {
        return refuse("the ids of nodes begin at 1".into());
    }
    if !(1..=ADDRESS_SIZE_MAX).contains(&member.address.len()) {
        return refuse(format!("the address of a node has 1 to {ADDRESS_SIZE_MAX} bytes"));
    }
    let alone = starling_ring::Member { node, zone: member.zone.clone(), weight: member.weight };
    let epoch = Epoch::new(ring.epoch(), ring.current.partitions(), vec![alone]);
    epoch.map(drop).map_err(|error| Refusal::Ring(error.to_string()))
}

fn refuse<T>(why: String) -> Result<T, Refusal> {
    Err(Refusal::Ring(why))
}
