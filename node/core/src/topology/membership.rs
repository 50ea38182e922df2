//! [`Membership`]: which members are reachable, by gossip and connections, and which must be
//! dialled.
//!
//! Invariants:
//!
//! - A member is reachable if it is connected and gossip does not consider it dead; this node
//!   always is.
//! - How well this node's disk answers is part of the state that it gossips.
//! - Every member of the ring without a connection is being dialled, or will be. The delay doubles
//!   up to a limit, less a random part of up to a quarter; a connection that lasts resets it.
//! - One dial per member at a time.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{Backoff, NodeId};
use starling_gossip::{Gossip, GossipConfig, GossipError, NodeState, Status};
use starling_wire::Liveness;
use xxhash_rust::xxh3::xxh3_64;

use crate::clock::instant::Instant;
use crate::runtime::stall::DiskPace;
use crate::topology::cluster::Cluster;
use crate::topology::detours::Detours;
use crate::topology::silence::Silence;

/// Timeout of a dial, in milliseconds.
const DIAL_LOST_AFTER_MS: u64 = 10_000;
/// A connection that ends sooner counts as a failed dial, in milliseconds.
const SHORT_MS: u64 = 500;
/// The loads that a node gossips while it has a cut link, serves no clients, or its disk is slow or stalled.
/// Otherwise it gossips 0, as the releases before 0.5 always do. DO NOT CHANGE: they are sent.
const CUT_LINK_LOAD: u32 = u32::MAX - 3;
const CLOSED_LOAD: u32 = u32::MAX - 2;
const SLOW_LOAD: u32 = u32::MAX - 1;
const STALLED_LOAD: u32 = u32::MAX;

#[derive(Debug)]
struct Dial {
    configured: String,
    /// The address of the last dial.
    dialled: Option<String>,
    failures: u32,
    at: Instant,
    /// When the last connection started.
    connected_at: Instant,
}

impl Dial {
    /// Backs off, longer after each failure in a row. `chance` is random: nodes that fail together
    /// do not all retry together.
    fn fail(&mut self, now: Instant, (first, longest): (u64, u64), chance: u64) {
        let wait_ms = Backoff::new(first, longest).pause_ms(self.failures);
        self.failures = self.failures.saturating_add(1);
        self.dialled = None;
        self.at = now.plus_ms(wait_ms - chance % (wait_ms / 4 + 1));
    }
}

/// The members, as seen by this node.
#[derive(Debug)]
pub struct Membership {
    own: NodeId,
    /// The gossip machine; the driver drains its outputs.
    pub gossip: Gossip,
    connected: BTreeSet<NodeId>,
    silence: Silence,
    detours: Detours,
    /// The dials of all other members.
    dials: BTreeMap<NodeId, Dial>,
    /// The earliest dial of a member without a connection. Cached, because every input asks for it
    /// and few change it.
    dial_at: Option<Instant>,
    /// When registers may next be compared with a node that knows others.
    comparable_at: Instant,
    retry_ms: (u64, u64),
    /// The next number for [`Dial::fail`].
    chance: u64,
}

/// Converts the core's time to gossip's.
pub fn gossip_now(now: Instant) -> starling_gossip::Instant {
    starling_gossip::Instant(now.0)
}

impl Membership {
    /// Starts without reachable peers; dials all members of `cluster`.
    ///
    /// # Errors
    /// [`GossipError`] if the settings or this node's own state are out of bounds.
    pub fn new(
        cluster: &Cluster,
        config: GossipConfig,
        software: String,
        kafka: String,
        seed: u64,
        retry_ms: (u64, u64),
        now: Instant,
    ) -> Result<Self, GossipError> {
        let own = cluster.own();
        let (zone, weight) = cluster.own_place();
        let address = cluster.address(own).expect("the cluster has checked it");
        let state = NodeState {
            zone,
            weight,
            software,
            protocol: starling_wire::PROTOCOL_VERSION,
            epoch: cluster.epoch().number(),
            ring_digest: cluster.digest(),
            extra: kafka.into_bytes(),
            ..NodeState::at(address)
        };
        let gossip = Gossip::new(config, own, state, seed, gossip_now(now))?;
        let connected = BTreeSet::new();
        let mut membership = Self {
            own,
            gossip,
            connected,
            silence: Silence::default(),
            detours: Detours::default(),
            dials: BTreeMap::new(),
            dial_at: None,
            comparable_at: now,
            retry_ms,
            chance: seed,
        };
        membership.handle_members(now, cluster);
        Ok(membership)
    }

    /// Dials the members of `cluster` from now on, and no others.
    pub fn handle_members(&mut self, now: Instant, cluster: &Cluster) {
        self.dials.retain(|&node, _| cluster.is_member(node));
        for node in cluster.peers() {
            let configured = cluster.address(node).expect("the cluster has checked it").to_owned();
            if let Some(dial) = self.dials.get_mut(&node) {
                dial.configured = configured;
                continue;
            }
            // One side waits a little, so that two nodes that start together make one connection.
            let at = if self.own < node { now } else { now.plus_ms(self.retry_ms.0) };
            let dial = Dial { configured, dialled: None, failures: 0, at, connected_at: now };
            self.dials.insert(node, dial);
        }
        self.note_dials();
    }

    /// Whether it makes sense to send to `node` now.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        node == self.own
            || (self.connected.contains(&node)
                && self.gossip.status(node).is_none_or(Status::is_up))
    }

    /// Whether a connected peer has stopped answering this node, which gossip may not have noticed.
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.silence.is_silent(node)
    }

    /// Whether a member, which may be this node, says that its disk has stalled.
    pub fn is_stalled(&self, node: NodeId) -> bool {
        self.gossip.member(node).is_some_and(|it| it.state.load == STALLED_LOAD)
    }

    /// Whether a member, which may be this node, says that its disk is slow or has stalled.
    pub fn is_slow(&self, node: NodeId) -> bool {
        self.gossip.member(node).is_some_and(|it| SLOW_LOAD <= it.state.load)
    }

    /// Whether a member, which may be this node, says that it serves no clients.
    pub fn is_closed(&self, node: NodeId) -> bool {
        self.gossip.member(node).is_some_and(|it| it.state.load == CLOSED_LOAD)
    }

    /// Whether a member, which may be this node, says that it reaches some member only through a third node.
    pub fn has_cut_link(&self, node: NodeId) -> bool {
        self.gossip.member(node).is_some_and(|it| it.state.load == CUT_LINK_LOAD)
    }

    /// Pings each living member that this node does not hear through one that it hears.
    fn try_detours(&mut self) {
        let is_alive = |node: &NodeId| self.gossip.status(*node).is_some_and(Status::is_up);
        let is_heard = |node: &NodeId| self.connected.contains(node) && !self.is_silent(*node);
        let (heard, unheard): (Vec<_>, Vec<_>) =
            self.dials.keys().copied().filter(is_alive).partition(is_heard);
        self.detours.tick(&heard, &unheard, |helper, node| self.gossip.ping_through(helper, node));
    }

    /// A peer has answered a ping through a third node.
    pub(crate) fn handle_relayed_answer(&mut self, node: NodeId) {
        self.detours.handle_answer(node);
    }

    /// A peer has answered a ping or a request.
    pub fn handle_answer(&mut self, node: NodeId) {
        self.silence.handle_answer(node);
    }

    /// Pings the peers that have been quiet, and publishes how well this node can serve.
    pub(crate) fn tick(&mut self, now: Instant, pace: DiskPace, is_closed: bool) {
        self.silence.tick(|node| self.gossip.ping(node));
        self.try_detours();
        let load = match pace {
            DiskPace::Stalled => STALLED_LOAD,
            _ if is_closed => CLOSED_LOAD,
            DiskPace::Slow => SLOW_LOAD,
            DiskPace::Prompt if self.detours.has_cut_link() => CUT_LINK_LOAD,
            DiskPace::Prompt => 0,
        };
        if let Some(own) = self.gossip.member(self.own).filter(|own| own.state.load != load) {
            let state = NodeState { load, ..NodeState::clone(&own.state) };
            // This fails only once the node has left, and then it has no duties anyway.
            _ = self.gossip.update_state(gossip_now(now), state);
        }
    }

    /// The nodes that there is a connection to, members or not.
    pub fn connected(&self) -> impl Iterator<Item = NodeId> {
        self.connected.iter().copied()
    }

    /// The state of a member, as clients see it.
    pub fn liveness(&self, node: NodeId) -> Liveness {
        if node == self.own && !self.gossip.has_left() {
            return Liveness::Alive;
        }
        match self.gossip.status(node) {
            Some(Status::Alive) => Liveness::Alive,
            Some(Status::Suspect) => Liveness::Suspect,
            Some(Status::Dead) => Liveness::Dead,
            Some(Status::Left) => Liveness::Left,
            None if self.connected.contains(&node) => Liveness::Alive,
            None => Liveness::Unknown,
        }
    }

    /// The address that a node reports about itself, as `host:port`.
    pub fn address(&self, node: NodeId) -> Option<&str> {
        self.gossip.member(node).map(|member| member.state.address.as_str())
    }

    /// The address that a node reports for Kafka's clients, as `host:port`; empty if there is none.
    pub fn kafka(&self, node: NodeId) -> &str {
        let extra = self.gossip.member(node).map(|member| member.state.extra.as_slice());
        extra.and_then(|address| std::str::from_utf8(address).ok()).unwrap_or_default()
    }

    /// `node` is connected.
    pub fn handle_connected(&mut self, now: Instant, node: NodeId) {
        if node == self.own {
            return;
        }
        self.silence.handle_connected(node);
        if self.connected.is_empty() {
            // The network is back. The first peer sends this node work at once, and that work needs
            // the other members, so the dials that have backed off must not wait.
            for dial in self.dials.values_mut().filter(|it| it.dialled.is_none() && it.failures > 0)
            {
                dial.at = dial.at.min(now);
            }
        }
        if self.connected.insert(node) {
            self.gossip.handle_peer_found(gossip_now(now), node);
            if let Some(dial) = self.dials.get_mut(&node) {
                dial.connected_at = now;
                dial.dialled = None;
            }
        }
        self.note_dials();
    }

    /// The last connection to `node` is lost.
    pub fn handle_disconnected(&mut self, now: Instant, node: NodeId) {
        self.connected.remove(&node);
        self.silence.handle_disconnected(node);
        let chance = self.draw();
        if let Some(dial) = self.dials.get_mut(&node) {
            if now.since_ms(dial.connected_at) < SHORT_MS {
                dial.fail(now, self.retry_ms, chance);
            } else {
                dial.failures = 0;
                dial.at = now.plus_ms(if self.own < node { 0 } else { self.retry_ms.0 });
            }
        }
        self.note_dials();
    }

    /// A dial to `address` failed.
    pub fn handle_dial_failed(&mut self, now: Instant, address: &str) {
        let chance = self.draw();
        for dial in self.dials.values_mut().filter(|dial| dial.dialled.as_deref() == Some(address))
        {
            dial.fail(now, self.retry_ms, chance);
        }
        self.note_dials();
    }

    /// `node` knows a register that this node does not, or the other way round: compares them,
    /// unless that was done just now.
    pub fn compare_registers_with(&mut self, now: Instant, node: NodeId) {
        if self.comparable_at <= now {
            self.comparable_at = now.plus_ms(self.retry_ms.0);
            self.gossip.handle_peer_found(gossip_now(now), node);
        }
    }

    /// The members to dial now, and their addresses.
    pub fn poll_dials(&mut self, now: Instant) -> Vec<(NodeId, String)> {
        if self.dial_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let Self { connected, dials, gossip, .. } = self;
        let due =
            dials.iter_mut().filter(|(node, dial)| dial.at <= now && !connected.contains(node));
        let due = due.map(|(&node, dial)| {
            // The address that a node reports is newer than the configured one, but may be wrong:
            // take turns.
            let said = gossip.member(node).map(|member| &member.state.address);
            let address = said.filter(|_| dial.failures % 2 == 1).unwrap_or(&dial.configured);
            let address = address.clone();
            dial.dialled = Some(address.clone());
            dial.at = now.plus_ms(DIAL_LOST_AFTER_MS);
            (node, address)
        });
        let due = due.collect();
        self.note_dials();
        due
    }

    /// When to call `poll_dials` next. Gossip has its own timeout.
    pub fn poll_dial_timeout(&self) -> Option<Instant> {
        self.dial_at
    }

    /// The next pseudo-random number.
    fn draw(&mut self) -> u64 {
        self.chance = xxh3_64(&self.chance.to_le_bytes());
        self.chance
    }

    /// Must be called after any change to dials or connections.
    fn note_dials(&mut self) {
        let dials = self.dials.iter().filter(|(node, _)| !self.connected.contains(node));
        self.dial_at = dials.map(|(_, dial)| dial.at).min();
    }
}

#[cfg(test)]
mod tests {
    use starling_ring::{Epoch, Member, Partitions};

    use super::*;
    use crate::base::error::StartError;
    use crate::keyspaces::Keyspaces;

    fn membership(own: u64) -> Membership {
        let member = |node| Member { node: NodeId(node), zone: String::new(), weight: 1 };
        let epoch = Epoch::new(1, Partitions::default(), (1..=3).map(member).collect()).unwrap();
        let address = |node| (NodeId(node), format!("node-{node}.test:4000"));
        let addresses = (1..=3).map(address).collect();
        let cluster =
            Cluster::new("test".into(), NodeId(own), epoch, addresses, &Keyspaces::new(3)).unwrap();
        let config = GossipConfig::default();
        Membership::new(&cluster, config, "test".into(), String::new(), 1, (100, 400), Instant(0))
            .unwrap()
    }

    fn dialled(membership: &mut Membership, now: Instant) -> Vec<u64> {
        membership.poll_dials(now).into_iter().map(|(node, _)| node.0).collect()
    }

    #[test]
    fn members_are_dialled_until_they_are_there() {
        let mut node = membership(2);
        assert_eq!(dialled(&mut node, Instant(0)), [3], "the lower id waits a little");
        assert_eq!(dialled(&mut node, Instant(0).plus_ms(100)), [1]);
        assert_eq!(dialled(&mut node, Instant(0).plus_ms(200)), [0; 0]);
        let address = "node-3.test:4000";
        let mut now = Instant(0).plus_ms(200);
        for wait_ms in [100, 200, 400, 400] {
            node.handle_dial_failed(now, address);
            assert_eq!(dialled(&mut node, Instant(now.plus_ms(wait_ms * 3 / 4).0 - 1)), [0; 0]);
            now = now.plus_ms(wait_ms);
            assert_eq!(dialled(&mut node, now), [3]);
        }
        node.handle_connected(now, NodeId(3));
        assert!(node.is_reachable(NodeId(3)) && !node.is_reachable(NodeId(1)));
        assert_eq!(node.liveness(NodeId(3)), Liveness::Alive);
        assert_eq!(node.liveness(NodeId(1)), Liveness::Unknown);
        let now = now.plus_ms(SHORT_MS);
        node.handle_disconnected(now, NodeId(3));
        assert!(!node.is_reachable(NodeId(3)));
        assert_eq!(dialled(&mut node, now), [3]);
        // Node 1 never answered: its dial has timed out.
        assert_eq!(dialled(&mut node, Instant(0).plus_ms(10_100)), [1]);
    }

    #[test]
    fn connections_that_end_at_once_are_dialled_less_and_less_often() {
        let (mut node, mut now, mut dials) = (membership(2), Instant(0), 0);
        while now < Instant(0).plus_ms(10_000) {
            if dialled(&mut node, now).contains(&3) {
                dials += 1;
                node.handle_connected(now, NodeId(3));
                node.handle_disconnected(now.plus_ms(1), NodeId(3));
            }
            now = now.plus_ms(10);
        }
        assert!((25..=40).contains(&dials), "{dials} dials in 10 s");
        now = now.plus_ms(400);
        assert_eq!(dialled(&mut node, now), [1, 3]);
        node.handle_connected(now, NodeId(3));
        now = now.plus_ms(SHORT_MS);
        node.handle_disconnected(now, NodeId(3));
        assert_eq!(dialled(&mut node, now), [3], "one that has lasted is dialled again at once");
    }

    #[test]
    fn only_members_with_addresses_start() {
        let member = Member { node: NodeId(1), zone: String::new(), weight: 1 };
        let epoch = Epoch::new(1, Partitions::default(), vec![member]).unwrap();
        let start = |own| {
            Cluster::new(
                "test".into(),
                NodeId(own),
                epoch.clone(),
                BTreeMap::new(),
                &Keyspaces::new(1),
            )
        };
        assert_eq!(start(2).unwrap_err(), StartError::NotAMember(NodeId(2)));
        assert_eq!(start(1).unwrap_err(), StartError::NoAddress(NodeId(1)));
    }
}
