//! Destroys data: bits and files of a disk, and whole disks that an operator replaces.
//!
//! Invariants:
//!
//! - One node's data is destroyed at a time, or that of one machine if its nodes share no log. The
//!   next follows only once all home replicas are equal again: the contract covers the loss of W-1
//!   replicas.
//! - While the ring changes, data is destroyed only if both layouts have three nodes or more, and
//!   none that was given up.
//! - A node with a new disk starts at once, or some seconds later.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{
    Action, CrashMode, Disk, EventId, HistoryRetention, KeyspaceId, LogId, SimDisk,
};

use super::event;
use super::moves::NODES_MIN;
use super::node::{Entry, Node};
use super::plan::FaultKind;
use super::world::{BEGIN_US, NOBODY, WALL_MS, World};
use crate::history::{Equal, IncidentKind};
use starling_storage::Role;

/// Interval of checks whether a node's data may be destroyed.
const LOOK_US: u64 = 1_000_000;
/// Events younger than this, in milliseconds, are probably in flight and are not compared.
const YOUNG_MS: u64 = 3_000;
/// How long a slow operator takes to replace a disk, in microseconds.
const SWAP_US: u64 = 2_000_000;
/// How far a node's wall clock may be off when histories are compared, in milliseconds.
const CLOCKS_APART_MS: u64 = 60_000;

/// Count and hash of a set of events.
type SetDigest = (u64, u64);

impl World {
    /// Destroys data now, or as soon as that is allowed before the fault ends.
    pub(super) fn destroy(&mut self, index: usize) {
        let fault = self.plan.faults[index].clone();
        let (FaultKind::FlipBits { node, .. }
        | FaultKind::LoseFile { node, .. }
        | FaultKind::Replace { node }
        | FaultKind::Restore { node }) = fault.kind
        else {
            return;
        };
        let node = self.index_of(node);
        let is_restore = matches!(fault.kind, FaultKind::Restore { .. });
        let is_backed_up = !is_restore || self.back_up(node);
        if !is_backed_up || !self.may_destroy(node) {
            if self.now_us + LOOK_US < BEGIN_US + fault.to_us {
                self.at(LOOK_US, NOBODY, event::Event::FaultBegins(index));
            }
            return;
        }
        match fault.kind {
            FaultKind::FlipBits { seed, .. } => self.damage(node, seed, false),
            FaultKind::LoseFile { seed, .. } => self.damage(node, seed, true),
            _ => {
                let backup = self.nodes[node].backup.take().filter(|_| is_restore);
                self.wipe(node);
                if let Some((disk, entry)) = backup {
                    (self.nodes[node].disk, self.nodes[node].entry) = (disk, entry);
                }
                self.start_later(node);
            }
        }
    }

    /// Whether an older copy of the node's disk exists; if not, makes one for later.
    fn back_up(&mut self, node: usize) -> bool {
        // Once a single node has grown, a copy from before is one of another cluster.
        let will_be_foreign = self.ring_operator.is_planned
            && self.settings.epoch.members().len() == 1
            && self.history.rings.len() <= 2;
        let Node { disk, damaged, backup, entry, .. } = &mut self.nodes[node];
        if backup.is_none() && !will_be_foreign && !*damaged && !disk.is_crashed() {
            let copy = disk.copy();
            copy.restart(CrashMode::LoseUnsynced);
            copy.set_capacity(None);
            *backup = Some((copy, entry.clone()));
            return false;
        }
        backup.is_some()
    }

    /// Whether everything that other nodes have lost is back on all replicas.
    pub(super) fn may_destroy(&mut self, node: usize) -> bool {
        let ring = self.ring();
        // A single voter may be the only one to know that it has decided to share its data.
        let members = self.nodes.iter().filter(|it| ring.members.contains(&it.id));
        let oldest = members.filter_map(|it| Some(it.running.as_ref()?.epoch)).min();
        let rings = self.history.rings.range(oldest.unwrap_or(0)..).map(|(_, it)| it);
        let is_small =
            rings.chain([ring]).any(|it| it.voters().len().min(it.target.len()) < NODES_MIN);
        let counts = |it: &Node| !it.is_gone || ring.layout.contains(&it.id);
        if self.ring_operator.is_planned && is_small
            || self.nodes.iter().any(|it| it.is_given_up && (counts(it) || !self.has_left(it.id)))
        {
            return false;
        }
        let (count, machine) = (self.nodes.len(), self.dispensable_machine(node));
        let others = || (0..count).filter(|other| *other != node && !machine.contains(other));
        if others().any(|other| self.nodes[other].damaged && !self.nodes[other].is_gone) {
            return false;
        }
        if others().any(|other| self.nodes[other].renewed) {
            if !self.look_for_equality() {
                return false;
            }
            for node in &mut self.nodes {
                node.renewed = false;
            }
        }
        true
    }

    /// The nodes of a node's machine, if the cluster can lose them all at once; otherwise none.
    fn dispensable_machine(&self, node: usize) -> Vec<usize> {
        let founder = |index: usize| self.settings.epoch.members().get(index);
        // A change of the ring may put the replicas of a log on one machine at any time.
        let Some(zone) = founder(node)
            .map(|it| &it.zone)
            .filter(|zone| !zone.is_empty() && !self.ring_operator.is_planned)
        else {
            return Vec::new();
        };
        let is_beside = |index: &usize| founder(*index).is_some_and(|it| it.zone == *zone);
        let machine: Vec<usize> = (0..self.nodes.len()).filter(is_beside).collect();
        let is_spared = |homes: &Vec<NodeId>| {
            let lost = homes.iter().filter(|&&it| machine.contains(&self.index_of(it))).count();
            lost <= 1 || 2 * lost < homes.len()
        };
        let mut homes = self.history.keyspaces.values().flat_map(|keyspace| &keyspace.homes);
        if homes.all(is_spared) { machine } else { Vec::new() }
    }

    /// Records when the replicas are equal again after a disk was replaced: from then on, its loss
    /// excuses nothing.
    pub(super) fn look_after_wipe(&mut self) {
        let is_due = |at_us| at_us + YOUNG_MS * 1000 + LOOK_US <= self.now_us;
        if self.wiped_us.is_some_and(is_due) && self.look_for_equality() {
            self.wiped_us = None;
        }
    }

    /// Whether all nodes are up and all home replicas are equal, except for events in flight.
    /// Records it if so.
    fn look_for_equality(&mut self) -> bool {
        // The cluster time may be ahead of the true time, if all clocks were.
        let running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        let now_ms = running.map(|running| running.core.time_ms()).min().unwrap_or(0);
        let up_to = Stamp::new(HybridTime::new(now_ms.saturating_sub(YOUNG_MS), 0), NodeId(0));
        let is_equal = self.are_equal(up_to);
        if is_equal {
            self.history.equal.push(Equal { at_us: self.now_us, up_to });
        }
        is_equal
    }

    /// Whether all nodes are up and complete and all home replicas are equal up to a stamp, within
    /// retention.
    pub(super) fn are_equal(&self, up_to: Stamp) -> bool {
        let is_up = |node: &Node| {
            node.running.as_ref().is_some_and(|running| {
                let core = &running.core;
                core.is_serving() && core.disks().is_complete() && !running.poisoned
            })
        };
        let ring = self.ring();
        let mut needed =
            ring.layout.iter().chain(&ring.members).map(|it| &self.nodes[self.index_of(*it)]);
        if !needed.all(|node| !node.is_given_up && is_up(node)) {
            return false;
        }
        // Usually some event is in flight, and one of the first partitions differs.
        (0..self.history.partitions).all(|partition| self.is_equal(partition, up_to))
            && self.topic_logs().iter().all(|(log, homes)| self.have_followed(*log, homes, up_to))
    }

    /// Whether these nodes have the same events of a log up to a stamp. Tables do not tell for a
    /// topic, whose records may be in the log alone.
    fn have_followed(&self, log: LogId, homes: &[usize], up_to: Stamp) -> bool {
        let end = |node: &usize| {
            let view = self.nodes[*node].running.as_ref()?.writer.storage().view();
            Some(view.log_end(log))
        };
        let Some(ends) = homes.iter().map(end).collect::<Option<Vec<_>>>() else { return false };
        let next = ends.iter().map(|end| end.next).max();
        ends.iter().all(|end| Some(end.next) == next || up_to <= end.up_to)
    }

    /// Complete home replicas of a partition that lack an event up to a stamp which others have,
    /// and which no replica may have dropped. With `has_learners`, those of the latest epoch count too.
    pub(super) fn lacking(&self, partition: u32, up_to: Stamp, has_learners: bool) -> Vec<NodeId> {
        let at = usize::try_from(partition).expect("partitions are few");
        let mut held: BTreeMap<_, (Action, BTreeSet<NodeId>, bool)> = BTreeMap::new();
        let mut complete = BTreeSet::new();
        for node in self.nodes.iter().filter(|node| !node.damaged && !node.is_given_up) {
            let Some(running) = &node.running else { continue };
            let hold = |id: EventId<'_>, action| {
                let action = self.erasures.action_of(id, action);
                // A node that is behind still has what has moved away.
                let known = self.history.keyspaces.values().find(|it| it.id == id.keyspace);
                let is_home = known.is_none_or(|facts| facts.homes[at].contains(&node.id));
                let place = (id.keyspace, id.key.to_vec(), Reverse(id.stamp));
                let (_, holders, is_owed) =
                    held.entry(place).or_insert((action, BTreeSet::new(), false));
                holders.insert(node.id);
                *is_owed |= is_home;
            };
            let view = running.writer.storage().view();
            if view.visit_partition(partition, hold).is_ok() && running.core.disks().is_complete() {
                complete.insert(node.id);
            }
        }
        let (now_ms, below) = (WALL_MS + self.now_us / 1000, self.floor_of(partition));
        let (mut kept, mut lacking) = (Kept::default(), BTreeSet::new());
        held.retain(|_, (.., is_owed)| *is_owed);
        for ((keyspace, key, Reverse(stamp)), (action, holders, _)) in &held {
            let known = self.history.keyspaces.iter().find(|(_, it)| it.id == *keyspace);
            let Some((name, facts)) = known else { continue };
            let sides = self.ring().sides.get(name).filter(|_| has_learners);
            let new = sides.map_or(&[][..], |sides| &sides[at].new);
            let id = EventId { keyspace: *keyspace, key, stamp: *stamp };
            let logged = || self.logged_at(partition, id, holders);
            if kept.next((id, *action), || facts.retention.of_key(key), now_ms, below)
                && *stamp <= up_to
                && logged() <= up_to
            {
                let homes =
                    facts.homes[at].iter().chain(new).filter(|home| complete.contains(home));
                lacking.extend(homes.filter(|home| !holders.contains(home)));
            }
        }
        lacking.into_iter().copied().collect()
    }

    /// The stamp up to which a floor must have risen to prove that all have an event. For the tombstone of
    /// an expiry, it is that of the expiry (G21).
    fn logged_at(&self, partition: u32, id: EventId<'_>, holders: &BTreeSet<NodeId>) -> Stamp {
        if self.history.nodes.contains(&id.stamp.node) {
            return id.stamp;
        }
        let logged = |holder: &NodeId| {
            let view = self.nodes[self.index_of(*holder)].running.as_ref()?.writer.storage().view();
            let event = view.get(partition, id.keyspace, id.key, id.stamp).ok()??;
            if let Role::Expired { logged } = event.role() { Some(logged) } else { None }
        };
        holders.iter().find_map(logged).unwrap_or(id.stamp)
    }

    fn is_equal(&self, partition: u32, up_to: Stamp) -> bool {
        let of_node = |&id: &NodeId| Some((id, self.digests(self.index_of(id), partition, up_to)?));
        let digests: Option<BTreeMap<_, _>> = self.ring().layout.iter().map(of_node).collect();
        let Some(digests) = digests else { return false };
        let at = usize::try_from(partition).expect("partitions are few");
        self.history.keyspaces.values().all(|facts| {
            let homes = &facts.homes[at];
            let held = |home: &NodeId| digests.get(home)?.get(&facts.id);
            homes.iter().all(|home| held(home) == held(&homes[0]))
        })
    }

    /// Digests of a partition on this node, by keyspace; `None` if it cannot be read.
    fn digests(
        &self,
        node: usize,
        partition: u32,
        up_to: Stamp,
    ) -> Option<BTreeMap<KeyspaceId, SetDigest>> {
        let view = self.nodes[node].running.as_ref()?.writer.storage().view();
        let now_ms = WALL_MS + self.now_us / 1000;
        let below = self.floor_of(partition);
        let mut digests: BTreeMap<KeyspaceId, SetDigest> = BTreeMap::new();
        let mut kept = Kept::default();
        let take = |id: EventId<'_>, action| {
            if up_to < id.stamp {
                return;
            }
            let retention = || {
                let known = self.history.keyspaces.values().find(|it| it.id == id.keyspace);
                known.map_or_else(HistoryRetention::default, |it| it.retention.of_key(id.key))
            };
            let action = self.erasures.action_of(id, action);
            if kept.next((id, action), retention, now_ms, below) {
                let held = digests.entry(id.keyspace).or_default();
                held.0 += 1;
                held.1 ^= id.hash();
            }
        };
        view.visit_partition(partition, take).ok()?;
        Some(digests)
    }

    /// Destroys data at rest.
    fn damage(&mut self, node: usize, seed: u64, lose: bool) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let disk = self.nodes[node].disk.clone();
        if disk.is_crashed() || self.nodes[node].running.is_none() {
            return;
        }
        let mut files = Vec::new();
        for dir in ["tables", "changes", "wal"] {
            let Ok(mut names) = disk.list(dir) else { return };
            // Files that are being written are not lost, but their bits may flip.
            if lose && dir != "tables" {
                names.pop();
            }
            files.extend(names.into_iter().map(|name| format!("{dir}/{name}")));
        }
        if disk.is_crashed() || files.is_empty() {
            return;
        }
        let end = files.last().filter(|file| !lose && file.starts_with("wal/")).cloned();
        let file = files.swap_remove(random.random_range(0..files.len()));
        let length = disk.contents(&file).map_or(0, |bytes| bytes.len() as u64);
        if length == 0 {
            return;
        }
        self.nodes[node].damaged = true;
        if lose {
            let dir = file.split('/').next().unwrap_or_default();
            if disk.remove(&file).is_err() || disk.sync_dir(dir).is_err() {
                // The power failed during this call.
                return;
            }
        } else {
            for _ in 0..random.random_range(1..8) {
                let offset = random.random_range(0..length);
                disk.flip_bit(&file, offset, random.random_range(0..8));
            }
        }
        let end = end.is_some_and(|end| end == file);
        self.incident(node, IncidentKind::Damaged { file, end });
    }

    /// Replaces the node's disk with an empty one, as an operator does who does not trust a damaged
    /// disk. Stops the node if it runs.
    pub(super) fn wipe(&mut self, node: usize) {
        let is_slow = self.random.random_range(0..4) == 0;
        let swapped_us = self.now_us + if is_slow { SWAP_US } else { 0 };
        self.nodes[node].down_until_us = self.nodes[node].down_until_us.max(swapped_us);
        if self.nodes[node].running.is_some() {
            self.nodes[node].crash_mode = CrashMode::LoseUnsynced;
            self.crash(node);
        }
        self.incident(node, IncidentKind::Wiped);
        self.wiped_us = Some(self.now_us);
        let seed = self.now_us ^ self.nodes[node].id.0 << 40;
        // One of the first members may start with its list again, unless it is alone in that.
        let is_founded = 1 < self.history.rings.len();
        let is_listed = self.nodes[node].entry == Entry::Listed;
        let is_alone = self.settings.epoch.members().len() == 1;
        let joins = !is_listed || is_founded && (is_alone || self.random.random());
        let target = &mut self.nodes[node];
        target.entry = if joins { Entry::Joins } else { Entry::Listed };
        target.disk = SimDisk::new(seed);
        target.damaged = false;
        target.members = None;
        target.renewed = true;
        target.disk_faulty = false;
        target.recovery_crash = None;
    }
}

/// Selects the events of a partition, in internal order, that every replica must keep: not those
/// that retention may drop, nor a delete below the floor and what it hides.
#[derive(Debug, Default)]
struct Kept {
    key: Option<(KeyspaceId, Vec<u8>)>,
    /// Retention of the key's keyspace.
    retention: HistoryRetention,
    /// Number of newer versions of the key, and the stamp of the last one.
    rank: u32,
    newer: Option<Stamp>,
    /// A delete below the floor came before.
    hidden: bool,
}

impl Kept {
    fn next(
        &mut self,
        (id, action): (EventId<'_>, Action),
        retention: impl FnOnce() -> HistoryRetention,
        now_ms: u64,
        floor: Stamp,
    ) -> bool {
        let is_same = self
            .key
            .as_ref()
            .is_some_and(|(keyspace, key)| *keyspace == id.keyspace && *key == id.key);
        if !is_same {
            let mut key = self.key.take().map_or_else(Vec::new, |(_, key)| key);
            key.clear();
            key.extend_from_slice(id.key);
            let (key, retention) = (Some((id.keyspace, key)), retention());
            *self = Self { key, retention, ..Self::default() };
        }
        let (rank, newer) = (self.rank, self.newer.replace(id.stamp));
        self.rank += 1;
        self.hidden |= action == Action::Delete && id.stamp < floor;
        if self.hidden {
            return false;
        }
        let Some(newer) = newer else { return true };
        let replaced_ms = newer.time.physical_ms();
        let HistoryRetention { versions_max, age_ms_max } = self.retention;
        versions_max.is_none_or(|most| rank < most)
            && age_ms_max.is_none_or(|age| now_ms + CLOCKS_APART_MS <= replaced_ms + age)
    }
}
