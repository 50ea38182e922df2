//! [`Formats`]: the data format of the cluster, which says what nodes may store and send.
//!
//! A release brings its new layouts and messages under a new format, and uses none of them until
//! [`Formats::cluster`] has reached that format. [`Features`] says what each format has. The format
//! rises in two steps:
//!
//! 1. A node that is connected to all members, and finds that all allow a higher format, raises its
//!    data directory. From then on an older release refuses that directory.
//! 2. A node that has heard from all members that their directories are raised, or from one that it
//!    uses the format, uses it too. From then on it refuses members that do not allow it.
//!
//! Between the two, a member may still go back to an older release, and is served as before.
//!
//! Invariants:
//!
//! - `cluster <= directory <= allowed`, and the first two never fall.
//! - Both are on disk before they are told or used.
//! - Only what a member has said on its present connection counts. Gossip may still describe a
//!   process that an older release has replaced since.

mod features;

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_wire::codec::bincode::{BorrowDecode, Encode};

use crate::clock::instant::Instant;
pub use features::{Feature, Features};

/// The oldest format that this release opens in place.
pub const OLDEST: u32 = 2;
/// The newest format that this release knows.
pub const NEWEST: u32 = 6;
/// The format that introduced ring changes, and so the oldest in which a node can join a cluster.
pub const RING: u32 = 3;
/// How often a node that could use a higher format tells its own, in milliseconds.
const RETRY_MS: u64 = 1000;

/// The formats of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct NodeFormats {
    /// The highest that its release and its settings allow.
    pub allowed: u32,
    /// That of its data directory.
    pub directory: u32,
    /// The one that it uses.
    pub cluster: u32,
}

impl NodeFormats {
    /// Of a node that uses this format, and allows no higher one.
    pub const fn at(format: u32) -> Self {
        Self { allowed: format, directory: format, cluster: format }
    }
}

/// What the driver must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormatOutput {
    /// Store these, and call [`Formats::handle_kept`]. It is asked for again if that fails.
    Keep(NodeFormats),
    /// Send this node's formats to a peer.
    Tell(NodeId, NodeFormats),
}

/// The formats of this node and its peers. After each `handle_*`, drain [`Self::poll_output`].
#[derive(Debug)]
pub struct Formats {
    own: NodeFormats,
    /// Every other member, with what it has said if it is connected.
    peers: BTreeMap<NodeId, Option<NodeFormats>>,
    /// Formats reported by connected non-members.
    strangers: BTreeMap<NodeId, NodeFormats>,
    retry_at: Instant,
    outputs: Vec<FormatOutput>,
}

impl Formats {
    /// Starts with no member connected.
    ///
    /// # Panics
    /// If `own` is out of order.
    pub fn new(now: Instant, own: NodeFormats, peers: impl Iterator<Item = NodeId>) -> Self {
        let retry_at = now.plus_ms(RETRY_MS);
        let mut formats = Self {
            own,
            peers: BTreeMap::new(),
            strangers: BTreeMap::new(),
            retry_at,
            outputs: Vec::new(),
        };
        formats.handle_members(peers);
        formats
    }

    /// These are the other members from now on.
    pub fn handle_members(&mut self, peers: impl Iterator<Item = NodeId>) {
        let said =
            |peer| self.peers.get(&peer).copied().flatten().or(self.strangers.get(&peer).copied());
        self.peers = peers.map(|peer| (peer, said(peer))).collect();
        self.advance();
    }

    /// These members are about to be declared dead. The format rises without those that are away.
    pub fn excuse(&mut self, nodes: &[NodeId]) {
        self.peers.retain(|peer, said| said.is_some() || !nodes.contains(peer));
        self.advance();
    }

    /// The connected members that allow a format with `feature`, and so know its messages.
    pub fn peers_with(&self, feature: Feature) -> impl Iterator<Item = NodeId> {
        let allows = move |said: &Option<NodeFormats>| {
            said.is_some_and(|it| feature(Features::of(it.allowed)))
        };
        self.peers.iter().filter(move |(_, said)| allows(said)).map(|(peer, _)| *peer)
    }

    /// This node's formats.
    pub fn own(&self) -> NodeFormats {
        self.own
    }

    /// The format that this node may use.
    pub fn cluster(&self) -> u32 {
        self.own.cluster
    }

    /// The members that keep the format from rising, as far as this node allows that.
    pub fn waits_for(&self) -> impl Iterator<Item = NodeId> {
        let NodeFormats { allowed, cluster, .. } = self.own;
        let holds = move |said: &Option<NodeFormats>| said.is_none_or(|it| it.allowed <= cluster);
        let holding = self.peers.iter().filter(move |(_, said)| cluster < allowed && holds(said));
        holding.map(|(peer, _)| *peer)
    }

    /// Whether this node and all connected members allow a higher format than the one in use.
    pub fn may_rise(&self) -> bool {
        let allows_more = |formats: &NodeFormats| self.own.cluster < formats.allowed;
        allows_more(&self.own) && self.peers.values().flatten().all(allows_more)
    }

    /// A member has told its formats, in its greeting or later.
    pub fn handle_told(&mut self, from: NodeId, theirs: NodeFormats) {
        let Some(said) = self.peers.get_mut(&from) else {
            self.strangers.insert(from, theirs);
            return;
        };
        *said = Some(theirs);
        if theirs.cluster < self.own.cluster {
            self.tell(from, theirs);
        }
        self.advance();
    }

    /// The last connection to a member is lost.
    pub fn handle_disconnected(&mut self, peer: NodeId) {
        self.peers.entry(peer).and_modify(|said| *said = None);
        self.strangers.remove(&peer);
    }

    /// These formats are on disk.
    pub fn handle_kept(&mut self, kept: NodeFormats) {
        let before = self.own;
        self.own.directory = before.directory.max(kept.directory);
        self.own.cluster = before.cluster.max(kept.cluster);
        if self.own != before {
            self.tell_all();
            self.advance();
        }
    }

    /// When to call [`Self::handle_timeout`] next.
    pub fn poll_timeout(&self) -> Option<Instant> {
        (self.own.cluster < self.own.allowed).then_some(self.retry_at)
    }

    /// Time has passed. Early calls change nothing.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.poll_timeout().is_some_and(|at| at <= now) {
            self.retry_at = now.plus_ms(RETRY_MS);
            self.tell_all();
            self.advance();
        }
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<FormatOutput> {
        self.outputs.pop()
    }

    fn advance(&mut self) {
        let own = self.own;
        assert!(own.cluster <= own.directory && own.directory <= own.allowed);
        let of_all = |field: fn(NodeFormats) -> u32| {
            let said = self.peers.values().map(|said| said.map_or(0, field));
            said.fold(own.allowed, u32::min)
        };
        let used = self.peers.values().flatten().map(|said| said.cluster.min(own.allowed));
        let used = used.fold(own.cluster, u32::max);
        let directory = of_all(|said| said.allowed).max(own.directory).max(used);
        let cluster = of_all(|said| said.directory).min(directory).max(used);
        let next = NodeFormats { directory, cluster, ..own };
        if next != own {
            self.outputs.push(FormatOutput::Keep(next));
        }
    }

    fn tell_all(&mut self) {
        let connected = self.peers.iter().filter_map(|(peer, said)| Some((*peer, (*said)?)));
        for (peer, theirs) in connected.collect::<Vec<_>>() {
            self.tell(peer, theirs);
        }
    }

    fn tell(&mut self, peer: NodeId, theirs: NodeFormats) {
        // An older release would close the connection over a message that it does not know.
        if Features::of(theirs.allowed).has_format_messages() {
            self.outputs.push(FormatOutput::Tell(peer, self.own));
        }
    }
}

#[cfg(test)]
mod tests;
