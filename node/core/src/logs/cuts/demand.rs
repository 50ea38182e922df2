//! [`Demand`]: the keyspaces whose cuts somebody waits for, on this node or on another.
//!
//! A keyspace is *awaited* while a consumer, a worker or an ordered write waits for its logs. Such
//! a keyspace gets its cuts quickly. That takes extra messages and syncs, so the other keyspaces get
//! rare cuts. Demand affects only speed, so a lost announcement does no harm.
//!
//! A node announces a keyspace to its peers as soon as something waits for it, and repeats that in
//! rounds. It announces only its own demand: relaying a peer's demand would keep it alive forever.
//!
//! Before data format 6, messages about logs carry only one flag, which says that some keyspace is
//! awaited. All keyspaces then count as awaited.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::NodeId;
use starling_storage::KeyspaceId;

use crate::base::limits::KEYSPACES_MAX;
use crate::clock::instant::Instant;
use crate::peer::PeerMessage;
use crate::runtime::kernel::Kernel;

/// How long a keyspace stays awaited after an announcement, in milliseconds.
const AWAITED_MS: u64 = 10_000;
/// The time between two rounds of announcements, in milliseconds.
const ROUND_MS: u64 = 4_000;
/// The most keyspaces that are remembered. It leaves room for system keyspaces and dropped ones.
const AWAITED_MAX: usize = 4 * KEYSPACES_MAX;

const _: () = assert!(2 * ROUND_MS < AWAITED_MS, "demand outlasts one lost announcement");

/// Which keyspaces are awaited, and which of them this node has announced.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    /// Until when each keyspace is awaited on some node.
    awaited_until: BTreeMap<KeyspaceId, Instant>,
    /// Before data format 6: until this time, all keyspaces are awaited.
    all_until: Instant,
    /// Until this time, some keyspace is awaited on this node.
    local_until: Instant,
    /// The keyspaces that something on this node has waited for since the last round.
    recent: BTreeSet<KeyspaceId>,
    /// The keyspaces of the last round, and those that were announced after it.
    announced: BTreeSet<KeyspaceId>,
    /// Newly awaited keyspaces, which the next call of [`Self::announce_new`] sends in one message.
    unannounced: Vec<KeyspaceId>,
    next_round_at: Instant,
}

impl Demand {
    /// Whether something on any node waits for the cuts of this keyspace.
    pub(super) fn is_awaited(&self, now: Instant, keyspace: KeyspaceId) -> bool {
        now < self.all_until || self.awaited_until.get(&keyspace).is_some_and(|until| now < *until)
    }

    /// Whether something on this node waits for the cuts of any keyspace.
    pub(super) fn is_local(&self, now: Instant) -> bool {
        now < self.local_until
    }

    /// Notes that something on this node waits for the cuts of this keyspace.
    pub(crate) fn note_local(&mut self, kernel: &Kernel, keyspace: KeyspaceId) {
        let now = kernel.now.mono;
        self.local_until = now.plus_ms(AWAITED_MS);
        self.note_flag(kernel, true);
        self.recent.insert(keyspace);
        if self.announced.insert(keyspace) {
            self.unannounced.push(keyspace);
            self.extend(now, [keyspace]);
        }
    }

    /// Notes the flag by which a peer says that something there waits for cuts.
    pub(crate) fn note_flag(&mut self, kernel: &Kernel, is_awaited: bool) {
        if is_awaited && !kernel.features().has_awaited_keyspaces() {
            self.all_until = kernel.now.mono.plus_ms(AWAITED_MS);
        }
    }

    /// Keeps these keyspaces awaited, because this node or a peer has announced them.
    pub(crate) fn extend(&mut self, now: Instant, keyspaces: impl IntoIterator<Item = KeyspaceId>) {
        for keyspace in keyspaces {
            if self.awaited_until.len() < AWAITED_MAX || self.awaited_until.contains_key(&keyspace)
            {
                self.awaited_until.insert(keyspace, now.plus_ms(AWAITED_MS));
            }
        }
    }

    /// Whether to call [`Self::begin_round`]. Rounds need no timer of their own, because every node
    /// wakes up several times a second.
    pub(crate) fn is_round_due(&self, now: Instant) -> bool {
        self.next_round_at <= now
    }

    /// Announces all keyspaces that were awaited here since the last round, and forgets the others.
    /// The caller has just noted those that consumers and workers still wait for.
    pub(crate) fn begin_round(&mut self, kernel: &mut Kernel) {
        let now = kernel.now.mono;
        self.next_round_at = now.plus_ms(ROUND_MS);
        self.awaited_until.retain(|_, until| now < *until);
        self.announced = std::mem::take(&mut self.recent);
        self.unannounced = self.announced.iter().copied().collect();
        self.extend(now, self.unannounced.clone());
        self.announce_new(kernel);
    }

    /// Tells the peers of the keyspaces that have become awaited here.
    pub(crate) fn announce_new(&mut self, kernel: &mut Kernel) {
        if self.unannounced.is_empty() {
            return;
        }
        let is_reachable = |peer: &NodeId| kernel.membership.is_reachable(*peer);
        let peers: Vec<NodeId> = kernel.cluster.peers().filter(is_reachable).collect();
        for peer in peers {
            announce(kernel, peer, &self.unannounced);
        }
        self.unannounced.clear();
    }

    /// Tells a member that has connected what is awaited here.
    pub(crate) fn handle_connected(&self, kernel: &mut Kernel, peer: NodeId) {
        if !self.announced.is_empty() {
            announce(kernel, peer, &self.announced);
        }
    }
}

fn announce<'a>(
    kernel: &mut Kernel,
    peer: NodeId,
    keyspaces: impl IntoIterator<Item = &'a KeyspaceId>,
) {
    if kernel.features().has_awaited_keyspaces() {
        let keyspaces = keyspaces.into_iter().map(|keyspace| keyspace.0).collect();
        kernel.send(peer, PeerMessage::Awaited { keyspaces });
    }
}
