//! [`Silence`]: which connected peers have stopped answering this node.
//!
//! Gossip takes seconds to declare a death, because a wrong verdict makes requests fail. Silence is
//! noticed within half a second, and only moves a peer to the end of the line: see
//! `Kernel::is_ailing`.
//!
//! Invariants:
//!
//! - Only answers count. Other messages of a peer do not show that it hears this node.
//! - Time is counted in ticks of this node, so a pause of this node makes no peer silent.

use std::collections::BTreeMap;

use starling_clock::NodeId;

/// A peer is pinged once it has been quiet for this many ticks.
const PING_AFTER_TICKS: u32 = 2;
/// A peer is silent if its answer to the first ping takes this many ticks, unless recent answers
/// have taken longer. The patience then grows up to the second number.
const PATIENCE_TICKS: (u32, u32) = (3, 18);
/// Patience that has grown shrinks by one tick in this many ticks.
const SHRINK_TICKS: u32 = 10;
/// With more peers than this, each is pinged less often, so that the rate of pings stays bounded.
const PEERS_AT_FULL_RATE: usize = 16;

/// How long each connected peer has been quiet.
#[derive(Debug, Default)]
pub(super) struct Silence {
    peers: BTreeMap<NodeId, Peer>,
    ticks: u32,
}

#[derive(Debug)]
struct Peer {
    /// The ticks since its last answer.
    quiet_ticks: u32,
    patience_ticks: u32,
}

impl Silence {
    pub(super) fn handle_connected(&mut self, node: NodeId) {
        self.peers.insert(node, Peer { quiet_ticks: 0, patience_ticks: PATIENCE_TICKS.0 });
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
        // A longer silence was an outage, which says nothing about the time that answers take.
        if waited_ticks < PATIENCE_TICKS.1 {
            peer.patience_ticks = peer.patience_ticks.max((waited_ticks + 2).min(PATIENCE_TICKS.1));
        }
    }

    /// Counts a tick, and calls `ping` for each peer that is to be pinged.
    pub(super) fn tick(&mut self, mut ping: impl FnMut(NodeId)) {
        self.ticks = self.ticks.wrapping_add(1);
        let ping_after = self.ping_after();
        for (&node, peer) in &mut self.peers {
            peer.quiet_ticks = peer.quiet_ticks.saturating_add(1);
            if self.ticks.is_multiple_of(SHRINK_TICKS) {
                peer.patience_ticks = PATIENCE_TICKS.0.max(peer.patience_ticks - 1);
            }
            if ping_after <= peer.quiet_ticks {
                ping(node);
            }
        }
    }

    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        let is_overdue = |peer: &Peer| self.ping_after() + peer.patience_ticks <= peer.quiet_ticks;
        self.peers.get(&node).is_some_and(is_overdue)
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
