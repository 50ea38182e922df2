//! [`Network`]: which nodes are connected, and what happens to a message between two of them.
//!
//! Invariants:
//!
//! - A connection joins a pair of nodes, both ways, and has a number that is unique in the run. A
//!   message arrives only over the connection that it was sent over.
//! - A blocked message is lost, or waits as long as its connection lives. A pair that is blocked in
//!   either direction loses its connection after a while.
//! - Large messages queue for their link, in order and per direction; small ones pass them, as in
//!   `node/src/driver/link.rs`. A message that finds the queue full is not sent.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::plan::Shape;

/// Shortest and longest delay of a message without faults, in microseconds.
const DELAY_US: (u64, u64) = (150, 700);

/// Messages over this size are large. Nodes draw the line at 64 KiB, but simulated values are
/// smaller.
const LARGE_SIZE: usize = 100;
/// The queues of links are short by default, so that they often overflow.
const QUEUE_BYTES_MAX: u64 = 2_000;
/// Bytes per millisecond that a link carries without faults.
const BYTES_PER_MS: u64 = 1_000_000;

/// Connections, and the faults of the network.
#[derive(Debug)]
pub(super) struct Network {
    nodes: usize,
    random: ChaCha8Rng,
    /// Number of each pair's connection.
    connections: Vec<Option<u64>>,
    next: u64,
    blocked: Vec<bool>,
    /// Messages lost and repeated, per thousand, and the longest extra delay in microseconds.
    rough: Option<(u32, u32, u64)>,
    /// Bytes per millisecond that each link carries.
    bytes_per_ms: u64,
    /// When each link has sent everything in its queue.
    free_at_us: Vec<u64>,
    /// What the distance between two nodes adds to each message, in microseconds.
    pub(super) distance_us: u64,
    /// Bytes of large messages that may wait for a link.
    pub(super) queue_bytes_max: u64,
}

impl Network {
    pub(super) fn new(nodes: usize, random: ChaCha8Rng) -> Self {
        Self {
            nodes,
            random,
            connections: vec![None; nodes * nodes],
            next: 1,
            blocked: vec![false; nodes * nodes],
            rough: None,
            bytes_per_ms: BYTES_PER_MS,
            free_at_us: vec![0; nodes * nodes],
            distance_us: 0,
            queue_bytes_max: QUEUE_BYTES_MAX,
        }
    }

    /// Makes room for one more node. Its links have no faults until they are added again.
    pub(super) fn grow(&mut self) {
        fn widen<T: Copy + Default>(square: &mut Vec<T>, nodes: usize) {
            let rows = square.chunks(nodes).flat_map(|row| [row, &[T::default()]].concat());
            *square = rows.chain(vec![T::default(); nodes + 1]).collect();
        }
        widen(&mut self.connections, self.nodes);
        widen(&mut self.blocked, self.nodes);
        widen(&mut self.free_at_us, self.nodes);
        self.nodes += 1;
    }

    /// Removes all faults.
    pub(super) fn clear(&mut self) {
        self.blocked.fill(false);
        self.rough = None;
        self.bytes_per_ms = BYTES_PER_MS;
    }

    /// Limits the bandwidth of every link.
    pub(super) fn make_narrow(&mut self, bytes_per_ms: u64) {
        self.bytes_per_ms = self.bytes_per_ms.min(bytes_per_ms);
    }

    /// Queues a message of `size` bytes for its link. Returns the delay in microseconds; `None` if
    /// the queue is full.
    pub(super) fn enqueue(
        &mut self,
        now_us: u64,
        from: usize,
        to: usize,
        size: usize,
    ) -> Option<u64> {
        if size <= LARGE_SIZE {
            return Some(0);
        }
        let free_at_us = &mut self.free_at_us[from * self.nodes + to];
        let busy_us = free_at_us.saturating_sub(now_us);
        if self.queue_bytes_max <= busy_us * self.bytes_per_ms / 1000 {
            return None;
        }
        let after_us = busy_us + size as u64 * 1000 / self.bytes_per_ms;
        *free_at_us = now_us + after_us;
        Some(after_us)
    }

    /// Adds loss, duplication and delay.
    pub(super) fn make_rough(&mut self, lost: u32, repeated: u32, delay_us: u64) {
        let known = self.rough.unwrap_or((0, 0, 0));
        self.rough = Some((known.0.max(lost), known.1.max(repeated), known.2.max(delay_us)));
    }

    /// Adds a partition. Nodes are given by index: id less one.
    pub(super) fn partition(&mut self, shape: &Shape) {
        let nodes = self.nodes;
        for from in 0..nodes {
            for to in 0..nodes {
                self.blocked[from * nodes + to] |= shape.cuts(from, to, nodes);
            }
        }
    }

    pub(super) fn is_blocked(&self, from: usize, to: usize) -> bool {
        self.blocked[from * self.nodes + to]
    }

    /// Whether either direction is blocked.
    pub(super) fn is_broken(&self, a: usize, b: usize) -> bool {
        self.is_blocked(a, b) || self.is_blocked(b, a)
    }

    /// Connected pairs that are blocked in either direction, with their connections.
    pub(super) fn dying(&self) -> Vec<(usize, usize, u64)> {
        let pairs = (0..self.nodes).flat_map(|a| (a + 1..self.nodes).map(move |b| (a, b)));
        let broken = pairs.filter(|&(a, b)| self.is_broken(a, b));
        broken.filter_map(|(a, b)| Some((a, b, self.connection(a, b)?))).collect()
    }

    /// Index of a pair's connection, in either order.
    fn place(&self, a: usize, b: usize) -> usize {
        a.min(b) * self.nodes + a.max(b)
    }

    /// The number of a pair's connection, if there is one.
    pub(super) fn connection(&self, a: usize, b: usize) -> Option<u64> {
        if self.nodes <= a.max(b) {
            return None;
        }
        self.connections[self.place(a, b)]
    }

    /// Connects a pair; `false` if it was connected.
    pub(super) fn connect(&mut self, a: usize, b: usize) -> bool {
        let number = self.next;
        self.next += 1;
        let place = self.place(a, b);
        let is_new = self.connections[place].is_none();
        self.connections[place].get_or_insert(number);
        is_new
    }

    /// Closes a pair's connection and drops its queues; `false` if there was none.
    pub(super) fn disconnect(&mut self, a: usize, b: usize) -> bool {
        self.free_at_us[a * self.nodes + b] = 0;
        self.free_at_us[b * self.nodes + a] = 0;
        let place = self.place(a, b);
        self.connections[place].take().is_some()
    }

    /// Delays of a message, in microseconds: two if it is repeated, none if it is lost. With
    /// `repeats`, half of the blocked messages are sent all the same, and repeated until they pass.
    pub(super) fn ways(&mut self, from: usize, to: usize, repeats: bool) -> [Option<u64>; 2] {
        if self.is_blocked(from, to) {
            let waits = repeats && self.random.random_range(0..2) == 0;
            return [waits.then(|| self.way(0)), None];
        }
        let (lost, repeated, longest) = self.rough.unwrap_or((0, 0, 0));
        if lost > 0 && self.random.random_range(0..1000) < lost {
            return [None, None];
        }
        let first = self.way(longest);
        let twice = repeated > 0 && self.random.random_range(0..1000) < repeated;
        [Some(first), twice.then(|| self.way(longest))]
    }

    /// Delay of one message, also to and from clients, with up to `longest` extra.
    pub(super) fn way(&mut self, longest: u64) -> u64 {
        let way = self.random.random_range(DELAY_US.0..DELAY_US.1);
        // On a rough network, one in three messages is late.
        if longest > 0 && self.random.random_range(0..3) == 0 {
            return way + self.random.random_range(0..longest);
        }
        way
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn large_messages_wait_in_turn_and_small_ones_pass() {
        let mut network = Network::new(2, ChaCha8Rng::seed_from_u64(1));
        network.make_narrow(100);
        assert_eq!(network.enqueue(0, 0, 1, 1_500), Some(15_000));
        assert_eq!(network.enqueue(0, 0, 1, 1_000), Some(25_000), "the queue had room");
        assert_eq!(network.enqueue(0, 0, 1, 200), None);
        assert_eq!(network.enqueue(0, 0, 1, 100), Some(0));
        assert_eq!(network.enqueue(0, 1, 0, 200), Some(2_000), "the other way");
        assert_eq!(network.enqueue(10_000, 0, 1, 200), Some(17_000));
        network.disconnect(0, 1);
        assert_eq!(network.enqueue(10_000, 0, 1, 200), Some(2_000));
    }
}
