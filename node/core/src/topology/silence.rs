//! [`Silence`]: which connected peers have stopped answering this node.
//!
//! Gossip takes seconds to declare a death, because a wrong verdict makes requests fail. Silence is
//! noticed within half a second, and only moves a peer to the end of the line: see
//! `Degradation`.
//!
//! Invariants:
//!
//! - Only answers count. Other messages of a peer do not show that it hears this node.
//! - Time is counted in ticks of this node, so a pause of this node makes no peer silent.
//! - If no peer answers, the fault is probably this node's own. Such an *isolation* makes the node
//!   raise its timeouts only if it recurs. Otherwise the node would be late to notice their faults.
//! - An isolation that has not recurred makes all peers silent, even one for which the node has
//!   raised its timeout. Otherwise the node would be late to send its clients elsewhere.

use std::collections::BTreeMap;

use starling_clock::NodeId;

use crate::base::failover::{PING_AFTER_TICKS, PING_TIMEOUT_TICKS_MAX, PING_TIMEOUT_TICKS_MIN};

/// A timeout that has grown shrinks by one tick in this many ticks.
const SHRINK_TICKS: u32 = 10;
/// An isolation has recurred if the last one began at most this many ticks before.
const RECURRENCE_TICKS: u32 = 150;
/// With more peers than this, each is pinged less often, so that the rate of pings stays bounded.
const PEERS_AT_FULL_RATE: usize = 16;

/// How long each connected peer has been quiet.
#[derive(Debug, Default)]
pub(super) struct Silence {
    peers: BTreeMap<NodeId, Peer>,
    ticks: u32,
    /// The tick at which the last isolation began.
    isolated_at: Option<u32>,
}

#[derive(Debug)]
struct Peer {
    /// The ticks since its last answer.
    quiet_ticks: u32,
    timeout_ticks: u32,
    /// This node has become isolated since the peer's last answer, which explains a late next answer.
    is_excused: bool,
}

impl Silence {
    pub(super) fn handle_connected(&mut self, node: NodeId) {
        let peer =
            Peer { quiet_ticks: 0, timeout_ticks: PING_TIMEOUT_TICKS_MIN, is_excused: false };
        self.peers.insert(node, peer);
    }

    pub(super) fn handle_disconnected(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    /// A peer has answered a ping or a request.
    pub(super) fn handle_answer(&mut self, node: NodeId) {
        let ping_after = self.ping_after();
        let Some(peer) = self.peers.get_mut(&node) else { return };
        // A peer that is far away or busy must not count as silent between any two answers.
        let waited_ticks = std::mem::take(&mut peer.quiet_ticks).saturating_sub(ping_after);
        let is_excused = std::mem::take(&mut peer.is_excused);
        // A longer silence was an outage, which says nothing about the time that answers take.
        if waited_ticks < PING_TIMEOUT_TICKS_MAX && !is_excused {
            peer.timeout_ticks =
                peer.timeout_ticks.max((waited_ticks + 2).min(PING_TIMEOUT_TICKS_MAX));
        }
    }

    /// Counts a tick, and calls `ping` for each peer that is to be pinged.
    pub(super) fn tick(&mut self, mut ping: impl FnMut(NodeId)) {
        self.ticks = self.ticks.wrapping_add(1);
        let ping_after = self.ping_after();
        for (&node, peer) in &mut self.peers {
            peer.quiet_ticks = peer.quiet_ticks.saturating_add(1);
            if self.ticks.is_multiple_of(SHRINK_TICKS) {
                peer.timeout_ticks = PING_TIMEOUT_TICKS_MIN.max(peer.timeout_ticks - 1);
            }
            if ping_after <= peer.quiet_ticks {
                ping(node);
            }
        }
        // A single peer that does not answer is as likely to be at fault as this node.
        let least_quiet = self.peers.values().map(|peer| peer.quiet_ticks).min();
        if 1 < self.peers.len() && least_quiet == Some(ping_after + PING_TIMEOUT_TICKS_MIN) {
            self.begin_isolation();
        }
    }

    fn begin_isolation(&mut self) {
        let last = self.isolated_at.replace(self.ticks);
        let has_recurred = last.is_some_and(|at| self.ticks.wrapping_sub(at) <= RECURRENCE_TICKS);
        for peer in self.peers.values_mut() {
            peer.is_excused = !has_recurred;
        }
    }

    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        let is_overdue = |peer: &Peer| self.ping_after() + peer.timeout_ticks <= peer.quiet_ticks;
        self.peers.get(&node).is_some_and(|peer| peer.is_excused || is_overdue(peer))
    }

    fn ping_after(&self) -> u32 {
        let slowdown = self.peers.len().div_ceil(PEERS_AT_FULL_RATE).max(1);
        PING_AFTER_TICKS.saturating_mul(u32::try_from(slowdown).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    /// The ticks at which a peer is silent whose answers take this many ticks.
    fn silent_ticks(round_trip_ticks: u32) -> Vec<u32> {
        let mut silence = Silence::default();
        let mut answers_at = Vec::new();
        silence.handle_connected(PEER);
        let is_silent = |tick: &u32| {
            silence.tick(|_| answers_at.push(tick + round_trip_ticks));
            let is_silent = silence.is_silent(PEER);
            if answers_at.contains(tick) {
                silence.handle_answer(PEER);
            }
            is_silent
        };
        (1..=100).filter(is_silent).collect()
    }

    #[test]
    fn a_peer_without_answers_is_silent_from_the_fifth_tick_on() {
        assert_eq!(silent_ticks(1000), (5..=100).collect::<Vec<_>>());
    }

    #[test]
    fn a_distant_peer_is_silent_at_most_until_its_first_answer() {
        assert_eq!(silent_ticks(0), [0; 0]);
        assert_eq!(silent_ticks(2), [0; 0]);
        assert_eq!(silent_ticks(4), [5, 6]);
    }

    #[test]
    fn a_second_outage_is_noticed_as_quickly_as_the_first() {
        let mut silence = Silence::default();
        silence.handle_connected(PEER);
        for _ in 0..2 {
            (0..5).for_each(|_| silence.tick(|_| ()));
            assert!(silence.is_silent(PEER));
            (0..30).for_each(|_| silence.tick(|_| ()));
            silence.handle_answer(PEER);
        }
    }

    /// The ticks until a peer is silent, after outages of a second in which no peer answered.
    fn ticks_until_silent(outages: u32) -> usize {
        let peers = [PEER, NodeId(3)];
        let mut silence = Silence::default();
        for peer in peers {
            silence.handle_connected(peer);
        }
        for _ in 0..outages {
            (0..10).for_each(|_| silence.tick(|_| ()));
            for peer in peers {
                silence.handle_answer(peer);
            }
        }
        let is_silent = |_: &usize| {
            silence.tick(|_| ());
            silence.is_silent(PEER)
        };
        (1..100).find(is_silent).unwrap()
    }

    #[test]
    fn a_node_that_was_isolated_once_notices_the_next_fault_as_quickly_as_before() {
        assert_eq!([0, 1].map(ticks_until_silent), [5, 5]);
    }

    #[test]
    fn an_earlier_outage_of_one_peer_does_not_delay_the_notice_of_an_isolation() {
        let other = NodeId(3);
        let mut silence = Silence::default();
        silence.handle_connected(PEER);
        silence.handle_connected(other);
        for _ in 0..15 {
            silence.tick(|_| ());
            silence.handle_answer(other);
        }
        silence.handle_answer(PEER);

        (0..4).for_each(|_| silence.tick(|_| ()));
        assert!(!silence.is_silent(PEER));
        silence.tick(|_| ());
        assert!(silence.is_silent(PEER) && silence.is_silent(other));
    }

    #[test]
    fn a_node_whose_peers_are_all_slow_again_raises_its_timeouts() {
        assert!(10 < ticks_until_silent(2));
    }

    #[test]
    fn a_peer_that_answers_requests_is_not_pinged() {
        let mut silence = Silence::default();
        silence.handle_connected(PEER);
        for _ in 0..10 {
            silence.tick(|_| panic!("a needless ping"));
            silence.handle_answer(PEER);
        }
    }
}
