//! Anti-entropy: this node and a peer compare digests of the partitions that both are home of, and
//! copy to each other what is missing.
//!
//! Invariants:
//!
//! - One session, one partition and one batch of at most [`TRANSFER_EVENTS_MAX`] events at a time:
//!   the load on the node does not grow with the difference.
//! - A session ends by itself: when it is done, refused, or without an answer for
//!   [`AntiEntropyConfig::timeout_ms`]. What it has copied stays; the next session continues with
//!   what still differs.
//! - Only events of keyspaces that both nodes are home of, and that merges would keep, are copied;
//!   the clock does not move. A comparison that found nothing to copy is remembered by its two
//!   digests, so that partitions that differ permanently (histories merged to different depths,
//!   keyspaces with other replicas, tombstones dropped on one side) are not walked again and again.
//! - A partition is walked only if it differs in settled events of a keyspace that both are home
//!   of. The walk passes over each large keyspace that has no such difference, or exactly the
//!   `Difference` in which the last walk found nothing to copy. So new writes alone cause no walk.
//! - A long walk waits while the difference changes, because hints and logs may still remove it.
//! - The digests of keyspaces also count what retention has dropped, so merges cause no walk either.
//!   A harmless difference that two sessions in a row have found is taken out of this node's digest,
//!   so that no restart brings it back. All home replicas align with the one that has the greatest id.
//! - Of each pair, the node with the lower id starts the sessions; after its own start, a node
//!   starts one with every peer.
//! - A new disk that is an older copy, or has lost something, may have keys that were deleted
//!   since, and whose tombstones are gone everywhere. What a complete replica lacks below its
//!   tombstone floor is deleted here, and not copied from a peer without floors, which may be such
//!   a disk itself.
//! - When a new disk copies ([`AntiEntropy::copy_from`]), young events are included, nothing is
//!   sent to the peer, and there are no pauses. The caller knows all keyspaces by then: events of
//!   others belong to dropped keyspaces.
//!
//! It does not know which nodes are home of what ([`Placement`] does), nor how events travel, nor
//! when tombstones are dropped.

pub(crate) mod comparing;
mod recheck;
mod session;
mod walk;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use starling_clock::{NodeId, Stamp};
use starling_storage::{
    Event, HistoryRetention, KeyspaceDigest, KeyspaceId, LogId, Provenance, TombstoneFloor,
};

use crate::base::pending::RequestNumber;
use crate::clock::instant::{Instant, Times};
use crate::local::replica::{Declined, Place, ReplicaAnswer};
use crate::peer::ReadQuery;
use recheck::Recheck;
use walk::Walk;

/// Event identities in one page of a comparison.
pub const COMPARE_EVENTS_MAX: u32 = 1024;
/// Most events copied in one batch.
pub const TRANSFER_EVENTS_MAX: usize = 256;
/// Partitions whose digests are requested at once. Storage caches the digests of its tables; the
/// first request for one reads the partition, which delays other reads.
pub const DIGEST_PARTITIONS_MAX: u32 = 16;

/// Timing of the sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AntiEntropyConfig {
    /// How often each peer is compared, roughly, in milliseconds.
    pub interval_ms: u64,
    /// Delay of the first sessions after the start or a peer's return, in milliseconds: hints go
    /// first.
    pub first_ms: u64,
    /// A session ends if a request is unanswered for this long, in milliseconds.
    pub timeout_ms: u64,
    /// Pause after each batch and each round of digests, in milliseconds. A longer one leaves more
    /// capacity to clients.
    pub pause_ms: u64,
    /// Events younger than this by their stamp are skipped, in milliseconds: most likely they are
    /// still being written.
    pub settle_ms: u64,
}

/// What sessions need to know about the ring and the keyspaces.
pub trait Placement {
    /// The number of partitions in the ring.
    fn partitions(&self) -> u32;
    /// Whether both nodes are home of one of these partitions in some keyspace.
    fn shares_any(&self, partitions: Range<u32>, own: NodeId, peer: NodeId) -> bool;
    /// How two nodes share the keyspace's events in the partition.
    fn sharing(&self, keyspace: KeyspaceId, partition: u32, own: NodeId, peer: NodeId) -> Sharing;
    /// Tombstone floors below this do not hold for the keyspace, which an import has filled since.
    fn floor_start(&self, _keyspace: KeyspaceId) -> Stamp {
        Stamp::ZERO
    }
    /// Whether all nodes know [`ReadQuery::AppliedDigests`].
    fn has_applied_digests(&self) -> bool {
        false
    }
    /// The home replica of a log with whose applied digest the others align theirs.
    fn reference_replica(&self, _log: LogId) -> Option<NodeId> {
        None
    }
}

/// How two nodes share a keyspace in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// Both are homes, with this retention.
    Both(HistoryRetention),
    /// At most one of them is a home.
    Apart,
    /// This node does not know the keyspace yet.
    Unknown,
}

/// What the driver must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AntiEntropyOutput {
    /// Ask a replica.
    Ask {
        /// Returned with the answer.
        number: RequestNumber,
        /// This node or the peer.
        to: NodeId,
        /// The query.
        query: ReadQuery,
    },
    /// Apply these events as copies.
    Copy {
        /// Returned with the outcome.
        number: RequestNumber,
        /// This node or the peer.
        to: NodeId,
        /// The events that it lacks.
        events: Vec<Event>,
        /// How they arrive.
        provenance: Provenance,
    },
    /// Take a harmless difference out of this node's applied digest of a log.
    Align {
        /// The log.
        log: LogId,
        /// By how much this node's digest differs from that of the reference replica.
        excess: starling_storage::Digest,
    },
    /// A session ended.
    Ended {
        /// The other node.
        peer: NodeId,
        /// Whether everything was compared.
        complete: bool,
        /// When it began.
        began: Instant,
        /// Whether [`AntiEntropy::copy_from`] started it.
        copying: bool,
        /// Events copied to the peer.
        pushed: u64,
        /// Events copied from the peer.
        pulled: u64,
    },
}

/// The two nodes of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Own,
    Peer,
}

impl Side {
    fn other(self) -> Self {
        match self {
            Self::Own => Self::Peer,
            Self::Peer => Self::Own,
        }
    }
}

/// Number of events and hash of their identities.
type Digest = (u64, u64);

/// The same for a keyspace's settled events, and the number of younger ones.
type KeyspaceSum = (u64, u64, u64);

/// How the settled events of a keyspace differ between two replicas, and the settings that decide
/// which of them are copied. Events that both replicas get do not change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Difference {
    /// How many more events this node has, modulo 2^64.
    events: u64,
    /// The hash of the events that only one side has.
    hash: u64,
    retention: HistoryRetention,
    floor_start: Stamp,
}

impl Difference {
    fn of(
        own: KeyspaceSum,
        peer: KeyspaceSum,
        retention: HistoryRetention,
        floor_start: Stamp,
    ) -> Self {
        Self { events: own.0.wrapping_sub(peer.0), hash: own.1 ^ peer.1, retention, floor_start }
    }

    /// Whether both replicas have the same settled events.
    fn is_none(&self) -> bool {
        self.events == 0 && self.hash == 0
    }
}

/// What the session is waiting for.
#[derive(Debug)]
enum Step {
    /// The digests of the partitions from `first` on.
    Digests { first: u32, own: Option<BTreeMap<u32, Digest>>, peer: Option<BTreeMap<u32, Digest>> },
    /// Both sides' digests of each keyspace in the walk's partition.
    Keyspaces { own: Option<Vec<KeyspaceDigest>>, peer: Option<Vec<KeyspaceDigest>> },
    /// A page of the walk, from one side or both.
    Pages,
    /// The complete events of the walk's run.
    Fetch,
    /// The other side applies the fetched events; `rest`: the run continues after this place.
    Copy { rest: Option<Place> },
    /// The end of the pause, before the next step.
    Pause,
}

#[derive(Debug)]
struct Session {
    peer: NodeId,
    began: Instant,
    /// A new disk copies everything that the peer has.
    copying: bool,
    /// The digests of keyspaces also count what retention has dropped.
    counts_dropped: bool,
    /// Partitions that differ, with the digests of both sides.
    differing: VecDeque<(u32, Digest, Digest)>,
    /// The first partition whose digests have not been requested.
    next: u32,
    walk: Option<Walk>,
    recheck: Recheck,
    step: Step,
    requests: BTreeMap<RequestNumber, Side>,
    deadline: Instant,
    pushed: u64,
    pulled: u64,
}

/// Schedules comparisons and runs the current session.
#[derive(Debug)]
pub struct AntiEntropy {
    config: AntiEntropyConfig,
    own: NodeId,
    /// When each reachable peer is due.
    due: BTreeMap<NodeId, Instant>,
    /// Digests of partitions whose comparison found nothing to copy, by (peer, partition).
    settled: BTreeMap<(NodeId, u32), (Digest, Digest)>,
    /// Differences of large keyspaces in which a walk found nothing to copy, by (peer, partition).
    lasting: BTreeMap<(NodeId, u32), BTreeMap<KeyspaceId, Difference>>,
    session: Option<Session>,
    /// Tombstone floors of the peer that a new disk copies from.
    collected: BTreeMap<u32, Stamp>,
    /// Those of each peer that it has finished copying from: up to there, it has all that is left.
    covered: BTreeMap<NodeId, BTreeMap<u32, Stamp>>,
    /// The partitions that it copies.
    wanted: BTreeSet<u32>,
    next_request: u32,
    started_at: Instant,
    outputs: VecDeque<AntiEntropyOutput>,
}

impl AntiEntropy {
    /// Starts without reachable peers.
    ///
    /// # Panics
    /// If the interval or the timeout is zero.
    pub fn new(now: Instant, config: AntiEntropyConfig, own: NodeId) -> Self {
        assert!(config.interval_ms > 0);
        assert!(config.timeout_ms > 0);
        Self {
            config,
            own,
            due: BTreeMap::new(),
            settled: BTreeMap::new(),
            lasting: BTreeMap::new(),
            session: None,
            collected: BTreeMap::new(),
            covered: BTreeMap::new(),
            wanted: BTreeSet::new(),
            next_request: 0,
            started_at: now,
            outputs: VecDeque::new(),
        }
    }

    /// `peer` is alive and connected.
    pub fn handle_peer_up(&mut self, now: Instant, peer: NodeId) {
        assert_ne!(peer, self.own);
        let just_started = now.since_ms(self.started_at) <= self.config.first_ms;
        if self.own < peer || just_started {
            self.due.entry(peer).or_insert(now.plus_ms(self.config.first_ms));
        }
    }

    /// This node is to compare all that is older than `than` with `peer`, whatever their ids.
    pub fn request(&mut self, now: Instant, peer: NodeId, than: Instant) {
        let first = now.plus_ms(self.config.first_ms).max(than.plus_ms(self.config.settle_ms));
        let due = self.due.entry(peer).or_insert(first);
        // The regular session is an interval away, and a change of the ring waits for this one.
        if self.session.as_ref().is_none_or(|session| session.peer != peer) {
            *due = first.min(*due);
        }
    }

    /// Copies everything in these partitions that `peer` has and this node lacks. Ends the current
    /// session. `floors`: the peer's tombstone floors.
    pub fn copy_from(
        &mut self,
        now: Times,
        peer: NodeId,
        partitions: &BTreeSet<u32>,
        floors: &[TombstoneFloor],
        placement: &impl Placement,
    ) {
        assert_ne!(peer, self.own);
        self.end(false);
        self.collected = floors.iter().map(|floor| (floor.partition, floor.collected)).collect();
        self.wanted.clone_from(partitions);
        self.open(now, peer, true, placement);
        self.invariants();
    }

    /// All that was wanted has been copied.
    pub fn end_copying(&mut self) {
        self.covered.clear();
    }

    /// Whether a new disk is copying.
    pub fn is_copying(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.copying)
    }

    /// The progress of the current session, in thousandths of all partitions.
    pub fn progress(&self, partitions: u32) -> u32 {
        let Some(session) = &self.session else { return 0 };
        let open = session.differing.len() + usize::from(session.walk.is_some());
        let open = u32::try_from(open).unwrap_or(u32::MAX);
        session.next.saturating_sub(open).saturating_mul(1000) / partitions
    }

    /// `peer` has another disk.
    pub fn handle_replaced(&mut self, peer: NodeId) {
        if self.session.as_ref().is_some_and(|session| session.peer == peer) {
            self.end(false);
        }
        self.settled.retain(|(of, _), _| *of != peer);
        self.lasting.retain(|(of, _), _| *of != peer);
        self.invariants();
    }

    /// Earlier comparisons say nothing about what may be missing now.
    pub fn forget_settled(&mut self) {
        self.settled.clear();
        self.lasting.clear();
    }

    /// Another epoch has begun, with these members.
    pub fn handle_epoch(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.end(false);
        self.due.retain(|peer, _| is_member(*peer));
        self.forget_settled();
        self.invariants();
    }

    /// `peer` is dead or disconnected.
    pub fn handle_peer_down(&mut self, peer: NodeId) {
        self.due.remove(&peer);
        // A crash may undo what arrived there between the digests and the walk.
        self.lasting.retain(|(of, _), _| *of != peer);
        if self.session.as_ref().is_some_and(|session| session.peer == peer) {
            self.end(false);
        }
        self.invariants();
    }

    /// A side answered a request. Answers to closed requests are ignored.
    pub fn handle_answer(
        &mut self,
        now: Times,
        number: RequestNumber,
        answer: ReplicaAnswer,
        placement: &impl Placement,
    ) {
        let Some(session) = &mut self.session else { return };
        let Some(side) = session.requests.remove(&number) else { return };
        session.deadline = now.mono.plus_ms(self.config.timeout_ms);
        let taken = match (&mut session.step, answer) {
            (Step::Digests { own, peer, .. }, ReplicaAnswer::Digests(digests)) => {
                let of = |(partition, events, hash)| (partition, (events, hash));
                let slot = if side == Side::Own { own } else { peer };
                *slot = Some(digests.into_iter().map(of).collect());
                true
            }
            (Step::Keyspaces { own, peer }, ReplicaAnswer::KeyspaceDigests(digests)) => {
                *(if side == Side::Own { own } else { peer }) = Some(digests);
                true
            }
            // After a restart, storage needs several requests to read a large partition.
            (Step::Keyspaces { .. }, ReplicaAnswer::Declined(Declined::Overloaded)) => {
                session.walk.as_ref().is_some_and(|walk| walk.digest_retries > 0)
            }
            (Step::Pages, ReplicaAnswer::Events { events, more, .. }) => {
                session.walk.as_mut().is_some_and(|walk| walk.take_page(side, events, more))
            }
            (Step::Fetch, ReplicaAnswer::Events { events, more, .. }) => {
                self.copy(events, more);
                true
            }
            _ => false,
        };
        if taken {
            self.advance(now, placement);
        } else {
            self.end(false);
        }
        self.invariants();
    }

    /// A side took a copy, and `applied` of its events were new there; `None`: it refused.
    pub fn handle_copied(
        &mut self,
        now: Times,
        number: RequestNumber,
        applied: Option<u64>,
        placement: &impl Placement,
    ) {
        let Some(session) = &mut self.session else { return };
        let Some(side) = session.requests.remove(&number) else { return };
        let Step::Copy { rest } = &mut session.step else {
            panic!("a copy is outstanding in this step only");
        };
        let Some(applied) = applied else {
            self.end(false);
            return;
        };
        match side {
            Side::Own => session.pulled += applied,
            Side::Peer => session.pushed += applied,
        }
        let walk = session.walk.as_mut().expect("a copy belongs to a walk");
        if applied > 0 {
            walk.unsettled = true;
            walk.differences.clear();
        }
        walk.continue_run(rest.take());
        session.step = Step::Pause;
        let pause_ms = if session.copying { 0 } else { self.config.pause_ms };
        session.deadline = now.mono.plus_ms(pause_ms);
        self.handle_timeout(now, placement);
    }

    /// Time has passed. Early calls change nothing.
    pub fn handle_timeout(&mut self, now: Times, placement: &impl Placement) {
        match &mut self.session {
            Some(session) if now.mono >= session.deadline => {
                if matches!(session.step, Step::Pause) {
                    session.deadline = now.mono.plus_ms(self.config.timeout_ms);
                    self.advance(now, placement);
                } else {
                    self.end(false);
                }
            }
            Some(_) => {}
            None => self.begin(now, placement),
        }
        self.invariants();
    }

    /// When to call [`Self::handle_timeout`] next.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match &self.session {
            Some(session) => Some(session.deadline),
            None => self.due.values().min().copied(),
        }
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<AntiEntropyOutput> {
        self.outputs.pop_front()
    }

    /// Starts a session with the peer that is most overdue, if any is due.
    fn begin(&mut self, now: Times, placement: &impl Placement) {
        let due = self.due.iter().filter(|(_, at)| **at <= now.mono);
        let Some((&peer, _)) = due.min_by_key(|(_, at)| **at) else { return };
        let interval_ms = self.config.interval_ms;
        if self.own < peer {
            self.due.insert(peer, now.mono.plus_ms(interval_ms));
        } else {
            self.due.remove(&peer);
        }
        self.open(now, peer, false, placement);
    }

    fn open(&mut self, now: Times, peer: NodeId, copying: bool, placement: &impl Placement) {
        self.session = Some(Session {
            peer,
            began: now.mono,
            copying,
            counts_dropped: !copying && placement.has_applied_digests(),
            differing: VecDeque::new(),
            next: 0,
            walk: None,
            recheck: Recheck::default(),
            step: Step::Pause,
            requests: BTreeMap::new(),
            deadline: now.mono.plus_ms(self.config.timeout_ms),
            pushed: 0,
            pulled: 0,
        });
        self.advance(now, placement);
    }

    /// Ends the session, if there is one.
    fn end(&mut self, complete: bool) {
        let Some(session) = self.session.take() else { return };
        if complete && session.copying {
            self.covered.insert(session.peer, std::mem::take(&mut self.collected));
        }
        self.outputs.push_back(AntiEntropyOutput::Ended {
            peer: session.peer,
            complete,
            began: session.began,
            copying: session.copying,
            pushed: session.pushed,
            pulled: session.pulled,
        });
    }

    fn invariants(&self) {
        let Some(session) = &self.session else { return };
        assert!(matches!(session.step, Step::Pause) || !session.requests.is_empty());
        assert!(session.requests.len() <= 2);
        if let Some(walk) = &session.walk {
            assert!(walk.run.as_ref().is_none_or(|run| run.places.len() <= TRANSFER_EVENTS_MAX));
        }
    }
}

#[cfg(test)]
mod tests;
