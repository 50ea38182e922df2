//! Clusters of [`Formats`] whose nodes are upgraded, rolled back and held back at any moment.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

const NODES: usize = 3;

struct Cluster {
    now: Instant,
    nodes: Vec<Formats>,
    /// What each node has on disk, which its machine may not know yet.
    disks: Vec<NodeFormats>,
    connected: [[bool; NODES]; NODES],
    /// Outputs that were not carried out yet, by the node that made them.
    pending: Vec<(usize, FormatOutput)>,
}

fn id(node: usize) -> NodeId {
    NodeId(node as u64)
}

fn machine(node: usize, own: NodeFormats) -> Formats {
    Formats::new(Instant(0), own, (0..NODES).filter(|&peer| peer != node).map(id))
}

impl Cluster {
    fn old() -> Self {
        let disks = vec![NodeFormats::at(OLDEST); NODES];
        let nodes = (0..NODES).map(|node| machine(node, disks[node])).collect();
        Self { now: Instant(0), nodes, disks, connected: Default::default(), pending: Vec::new() }
    }

    /// Restarts a node with a release that allows this format, unless that refuses its directory.
    fn restart(&mut self, node: usize, allowed: u32) {
        if allowed < self.disks[node].directory {
            return;
        }
        for peer in 0..NODES {
            (self.connected[node][peer], self.connected[peer][node]) = (false, false);
            self.nodes[peer].handle_disconnected(id(node));
        }
        self.pending.retain(|(from, output)| {
            *from != node && !matches!(output, FormatOutput::Tell(to, _) if *to == id(node))
        });
        self.disks[node].allowed = allowed;
        self.nodes[node] = machine(node, self.disks[node]);
    }

    fn connect(&mut self, one: usize, other: usize) {
        let (ours, theirs) = (self.nodes[one].own(), self.nodes[other].own());
        assert!(ours.cluster <= theirs.allowed, "a member that kept its disk is locked out");
        if one != other && !self.connected[one][other] {
            (self.connected[one][other], self.connected[other][one]) = (true, true);
            self.nodes[one].handle_told(id(other), theirs);
            self.nodes[other].handle_told(id(one), ours);
        }
    }

    fn collect(&mut self) {
        for (node, formats) in self.nodes.iter_mut().enumerate() {
            self.pending.extend(std::iter::from_fn(|| formats.poll_output()).map(|it| (node, it)));
        }
        let used = self.disks.iter().map(|disk| disk.cluster).max().unwrap();
        assert!(self.disks.iter().all(|disk| used <= disk.directory), "{:?}", self.disks);
    }

    fn carry_out(&mut self, (node, output): (usize, FormatOutput)) {
        match output {
            FormatOutput::Keep(kept) => {
                let disk = &mut self.disks[node];
                disk.directory = disk.directory.max(kept.directory);
                disk.cluster = disk.cluster.max(kept.cluster);
                self.nodes[node].handle_kept(kept);
            }
            FormatOutput::Tell(to, formats) => {
                let to = usize::try_from(to.0).unwrap();
                assert!(
                    Features::of(self.disks[to].allowed).has_format_messages(),
                    "an old release gets a new message"
                );
                self.nodes[to].handle_told(id(node), formats);
            }
        }
    }

    /// Connects all nodes, and lets some seconds pass without a fault.
    fn settle(&mut self) -> Vec<(u32, u32)> {
        for _ in 0..4 {
            self.now = self.now.plus_ms(RETRY_MS);
            for node in 0..NODES {
                (0..NODES).for_each(|peer| self.connect(node, peer));
                self.nodes[node].handle_timeout(self.now);
            }
            self.collect();
            while let Some(next) = self.pending.pop() {
                self.carry_out(next);
                self.collect();
            }
        }
        self.nodes.iter().map(|node| (node.own().directory, node.cluster())).collect()
    }
}

#[test]
fn one_member_holds_the_format_back_until_it_allows_the_next() {
    let mut cluster = Cluster::old();
    cluster.restart(0, NEWEST);
    cluster.restart(1, NEWEST);
    assert_eq!(cluster.settle(), [(OLDEST, OLDEST); NODES]);
    assert_eq!(cluster.nodes[0].waits_for().collect::<Vec<_>>(), [id(2)]);
    cluster.restart(2, NEWEST);
    assert_eq!(cluster.settle(), [(NEWEST, NEWEST); NODES]);
    assert!(cluster.nodes.iter().all(|node| node.poll_timeout().is_none()));
    assert_eq!(cluster.nodes[0].waits_for().count(), 0);
}

#[test]
fn a_member_that_was_rolled_back_does_not_count_as_upgraded() {
    let mut cluster = Cluster::old();
    cluster.restart(0, NEWEST);
    cluster.restart(1, NEWEST);
    cluster.settle();
    cluster.restart(1, OLDEST);
    cluster.restart(2, NEWEST);
    cluster.connect(0, 2);
    cluster.collect();
    assert_eq!(cluster.pending, []);
}

#[test]
fn a_node_on_its_own_raises_the_format_at_once() {
    let own = NodeFormats { allowed: NEWEST, ..NodeFormats::at(OLDEST) };
    let mut alone = Formats::new(Instant(0), own, std::iter::empty());
    assert_eq!(alone.poll_output(), Some(FormatOutput::Keep(NodeFormats::at(NEWEST))));
    assert_eq!(alone.cluster(), OLDEST, "it is not on disk yet");
}

#[test]
fn no_format_is_used_while_a_member_can_go_back() {
    let mut half_raised = 0;
    for seed in 0..2000 {
        let (mut cluster, mut random) = (Cluster::old(), ChaCha8Rng::seed_from_u64(seed));
        for _ in 0..80 {
            let (node, other) = (random.random_range(0..NODES), random.random_range(0..NODES));
            match random.random_range(0..16) {
                0 => cluster.restart(node, OLDEST),
                1 | 2 => cluster.restart(node, NEWEST),
                3..10 => cluster.connect(node, other),
                _ if cluster.pending.is_empty() => {}
                // A write fails, or a message is lost.
                10 => _ = cluster.pending.remove(0),
                _ => {
                    let next =
                        cluster.pending.remove(random.random_range(0..cluster.pending.len()));
                    cluster.carry_out(next);
                }
            }
            cluster.collect();
        }
        let any = |is: fn(&NodeFormats) -> bool| cluster.disks.iter().any(is);
        half_raised +=
            u32::from(any(|it| it.directory == NEWEST) && any(|it| it.allowed == OLDEST));
        cluster.settle();
        (0..NODES).for_each(|node| cluster.restart(node, NEWEST));
        assert_eq!(cluster.settle(), [(NEWEST, NEWEST); NODES], "seed {seed}");
    }
    assert!(half_raised > 0, "no run rolled a node back between the two steps");
}
