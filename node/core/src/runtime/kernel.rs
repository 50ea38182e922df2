//! [`Kernel`]: the parts of the node that every kind of work needs.
//!
//! Invariants:
//!
//! - An event enters this node's replica, or its hints for others, only after
//!   [`Kernel::take_stamp`], on every path.
//! - A request is in flight from [`Kernel::admit`] until its answer.
//! - A peer is served only after [`Kernel::admit_peer`], and at most as many of its requests at a
//!   time as [`Limits`] allows.
//!
//! It knows no subsystem. What only one kind of work needs belongs to that subsystem (`writes`,
//! `stamps`, `agreement`, ..), which is passed the kernel.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{Clock, ClusterTime, HybridTime, NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Cut, Event, HistoryRetention, KeyspaceId, LogId};
use starling_wire::codec::Blob;
use starling_wire::{ErrorCode, Header, KEY_SIZE_MAX, Response, RingPhase, WireError};

use crate::base::batch::Produced;
use crate::base::config::CoreConfig;
use crate::base::counters::Counters;
use crate::base::error::{Refusal, StartError};
use crate::base::limits::Limits;
use crate::base::quorum::{Homes, Quorum};
use crate::base::types::{
    Client, ConnectionId, Instant, Now, OWN, OWN_QUEUES, OWN_TRANSACTIONS, Output, Ticket, Times,
};
use crate::clock::time::{KeptClock, Timekeeper, kept_jumped_ms, reached};
use crate::keyspaces::{KEYSPACES, Keyspace, Keyspaces, split_stamp};
use crate::local::storage::{Inherited, Lineage, META_DISKS, StorageRequest};
use crate::peer::{PeerMessage, RingMessage, WriteOutcome, decode_event};
use crate::runtime::health::{Degradation, Health, MemberHealth};
use crate::runtime::round_trip::RoundTrip;
use crate::runtime::storage_health::{OUT_OF_FILES, StorageHealth};
use crate::runtime::transition::Transition;
use crate::topology::cluster::Cluster;
use crate::topology::disks::{DiskTable, Disks};
use crate::topology::format::{Feature, Features, Formats};
use crate::topology::membership::Membership;

/// Ticket of hints that no client waits for. Hints that storage refuses are counted, and
/// anti-entropy delivers their events.
pub(crate) const HINT: Ticket = Ticket(0);
/// Ticket of storage requests whose answers are ignored: they are repeated until they take effect.
const UNTRACKED: Ticket = Ticket(1);
/// Longest part of a received name that errors repeat, in characters.
const NAME_TOLD_MAX: usize = 80;
/// How often a peer of another epoch is told so, in milliseconds.
const COMPARE_EPOCHS_MS: u64 = 100;
/// Most requests of one peer that wait for a stalled disk. Further ones are refused, because a node
/// whose storage queue is full reads no messages at all.
const SERVED_IN_STALL_MAX: usize = 256;

/// Whether requests are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Serving,
    /// Finishes what is in flight, until this time at the latest.
    Stopping {
        until: Instant,
    },
    Stopped,
}

/// Why a peer's request is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disagreement {
    /// It is not a member, or has another epoch.
    Ring,
    /// It knows other disks.
    Disks,
}

/// The state that all subsystems share, and the queue of their outputs.
#[derive(Debug)]
pub(crate) struct Kernel {
    pub(crate) now: Now,
    pub(crate) phase: Phase,
    pub(crate) limits: Limits,
    pub(crate) time: Timekeeper,
    pub(crate) cluster: Cluster,
    pub(crate) membership: Membership,
    pub(crate) disks: Disks,
    /// No earlier disk of this node was used after this.
    pub(crate) disk_since: HybridTime,
    pub(crate) formats: Formats,
    pub(crate) keyspaces: Keyspaces,
    /// The ballot that decided the keyspaces.
    pub(crate) keyspaces_stamp: Stamp,
    /// Counts the changes of the keyspaces since the start.
    pub(crate) keyspaces_revision: u64,
    /// The ballot of the latest keyspaces that a peer has reported: a new disk learns them before
    /// it copies.
    pub(crate) keyspaces_told: Stamp,
    pub(crate) transition: Transition,
    /// When each peer of another epoch may next be told so.
    compare_epochs_at: BTreeMap<NodeId, Instant>,
    /// Client requests without an answer yet.
    in_flight: usize,
    /// The number of requests of each peer that are being served.
    served: BTreeMap<NodeId, usize>,
    pub(crate) storage_health: StorageHealth,
    pub(crate) round_trip: RoundTrip,
    /// This node serves no clients.
    pub(crate) is_closed: bool,
    /// The members that are degraded, and how.
    pub(crate) degraded: BTreeMap<NodeId, Degradation>,
    /// The members that report a cut link.
    pub(crate) cut_link_ends: Vec<NodeId>,
    /// This node's disk has stalled, and a majority of the members is healthy.
    pub(crate) has_given_up_duties: bool,
    /// See [`Health::is_cut_off`].
    pub(crate) is_cut_off: bool,
    /// When `degraded`, `cut_link_ends`, `has_given_up_duties` and `is_cut_off` are next updated.
    pub(crate) check_health_at: Instant,
    pub(crate) counters: Counters,
    pub(crate) outputs: VecDeque<Output>,
    /// Answers to requests that this node has made itself.
    pub(crate) own_answers: VecDeque<(ConnectionId, u64, Response)>,
}

impl Kernel {
    pub(crate) fn new(
        config: CoreConfig,
        metas: &[(String, Bytes)],
        seed: u64,
        now: Now,
    ) -> Result<Self, StartError> {
        config.limits.check();
        let CoreConfig { node, epoch, limits, .. } = config;
        let first = || (Stamp::ZERO, Keyspaces::new(epoch.members().len()));
        let (keyspaces_stamp, keyspaces) =
            recovered_keyspaces(metas, config.joined)?.unwrap_or_else(first);
        let cluster = Cluster::new(config.cluster, node, epoch, config.addresses, &keyspaces)?;
        let retry_ms = limits.retry_ms;
        let membership = Membership::new(
            &cluster,
            config.gossip,
            config.software,
            config.kafka,
            seed,
            retry_ms,
            now.mono,
        )?;

        let (disk, changes, mut known) = (config.disk, config.changes_end, recovered_disks(metas)?);
        known.set_members(|node| cluster.is_member(node), cluster.bystanders());
        let disks = Disks::new(now.mono, node, disk, changes, known, cluster.admitters());
        let kept = KeptClock::from_metas(metas)?;

        let reached = reached(config.clock, kept.bound);
        let clock = Clock::new(node, config.clock, kept.bound);
        let mut time =
            ClusterTime::new(clocks(&cluster), reached, kept.ages, now.mono.0, now.wall_ms);
        time.recover_jumped(kept_jumped_ms(metas), now.mono.0);
        Ok(Self {
            now,
            phase: Phase::Serving,
            limits,
            disk_since: clock.durable_bound(),
            time: Timekeeper { clock, cluster: time },
            formats: Formats::new(now.mono, config.formats, cluster.peers()),
            cluster,
            membership,
            disks,
            keyspaces,
            keyspaces_stamp,
            keyspaces_revision: 0,
            keyspaces_told: Stamp::ZERO,
            transition: Transition::default(),
            compare_epochs_at: BTreeMap::new(),
            in_flight: 0,
            served: BTreeMap::new(),
            storage_health: StorageHealth::default(),
            round_trip: RoundTrip::default(),
            is_closed: false,
            degraded: BTreeMap::new(),
            cut_link_ends: Vec::new(),
            has_given_up_duties: false,
            is_cut_off: false,
            check_health_at: now.mono,
            counters: Counters::default(),
            outputs: VecDeque::new(),
            own_answers: VecDeque::new(),
        })
    }

    /// Goes on in the epoch of the keyspaces.
    pub(crate) fn handle_members(&mut self) {
        self.cluster = self.cluster.with(&self.keyspaces);
        self.transition.set_outdated(false);
        self.compare_epochs_at.clear();
        let Self { cluster, now, .. } = self;
        self.membership.handle_members(now.mono, cluster);
        self.formats.handle_members(cluster.peers());
        self.time.cluster.set_members(clocks(cluster));
        self.disks.handle_members(now.mono, cluster.admitters(), &cluster.bystanders());
    }

    /// The number of the installed epoch.
    pub(crate) fn epoch(&self) -> u64 {
        self.cluster.epoch().number()
    }

    /// A peer is in the epoch `theirs`: sends it the ring if it is behind, and asks for it if it is
    /// ahead.
    pub(crate) fn compare_epochs(&mut self, peer: NodeId, theirs: u64) {
        let (own, now) = (self.epoch(), self.now.mono);
        if theirs == own || self.compare_epochs_at.get(&peer).is_some_and(|at| now < *at) {
            return;
        }
        self.compare_epochs_at.insert(peer, now.plus_ms(COMPARE_EPOCHS_MS));
        let message = if own < theirs {
            RingMessage::Epoch(own)
        } else {
            RingMessage::Value {
                stamp: self.keyspaces_stamp.into(),
                value: self.keyspaces.encode().into(),
            }
        };
        self.send(peer, PeerMessage::Ring(message));
    }

    /// Whether this node has handed over its data, and waits to be released.
    pub(crate) fn is_leaving(&self) -> bool {
        self.cluster.ring().is_some_and(|ring| {
            ring.current().member(self.node()).is_none()
                && ring.leavers().any(|it| it == self.node())
        })
    }

    /// Checks that this node is not stopping.
    pub(crate) fn check_serving(&self) -> Result<(), Refusal> {
        if self.phase == Phase::Serving { Ok(()) } else { Err(Refusal::Stopping) }
    }

    /// Checks that this node may begin to coordinate a request for keys.
    pub(crate) fn check_ring(&self) -> Result<(), Refusal> {
        if self.transition.is_outdated() {
            Err(Refusal::Outdated)
        } else if self.transition.is_removed() || self.is_leaving() {
            Err(Refusal::Leaving)
        } else {
            Ok(())
        }
    }

    /// What the cluster's data format lets this node store and send.
    pub(crate) fn features(&self) -> Features {
        Features::of(self.formats.cluster())
    }

    /// Checks that the cluster's data format has `feature`. The refusal names the nodes that keep
    /// the format from rising.
    pub(crate) fn require(&self, feature: Feature) -> Result<(), Refusal> {
        if feature(self.features()) {
            return Ok(());
        }
        let needed = Features::first_format_with(feature);
        let format = self.formats.cluster();
        let own = self.formats.own();
        let held_here = (own.allowed < needed).then(|| self.node());
        let nodes = held_here.into_iter().chain(self.formats.waits_for()).collect();
        Err(Refusal::OldFormat { needed, format, nodes })
    }

    /// The digest of the disks of both layouts.
    pub(crate) fn storing_disks(&self) -> u64 {
        self.disks.table().digest_of(self.cluster.storing())
    }

    /// This node.
    pub(crate) fn node(&self) -> NodeId {
        self.cluster.own()
    }

    /// The time, for machines that evaluate events by their stamps.
    pub(crate) fn times(&self) -> Times {
        let Self { time, now, .. } = self;
        Times { mono: now.mono, cluster_ms: time.known_ms(*now), age_ms: time.age_ms(*now) }
    }

    /// Accepts the stamp of an event that is to enter this node's replica or its hints, or returns
    /// why not.
    pub(crate) fn take_stamp(&mut self, stamp: Stamp) -> Result<(), WriteOutcome> {
        self.time.take(self.now, stamp)
    }

    /// The next output. Requests to the write lane are timed from here on.
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        let output = self.outputs.pop_front()?;
        if let Output::Storage { ticket, request } = &output
            && request.is_write_lane()
            && ![HINT, UNTRACKED].contains(ticket)
        {
            self.storage_health.note_request(ticket.0);
        }
        Some(output)
    }

    pub(crate) fn send(&mut self, to: NodeId, message: PeerMessage) {
        self.outputs.push_back(Output::Peer { to, message });
    }

    /// Sends a request to storage whose answer is ignored.
    pub(crate) fn store(&mut self, request: StorageRequest) {
        self.outputs.push_back(Output::Storage { ticket: UNTRACKED, request });
    }

    pub(crate) fn answer(&mut self, client: Client, response: Response) {
        let Client { connection, id, is_admitted } = client;
        self.in_flight -= usize::from(is_admitted);
        if [OWN, OWN_QUEUES, OWN_TRANSACTIONS].contains(&connection) {
            self.own_answers.push_back((connection, id, response));
            return;
        }
        let response = Box::new(response);
        self.outputs.push_back(Output::Answer { connection, id, response });
    }

    /// Answers a batch that [`Self::admit_batch`] has counted.
    pub(crate) fn answer_batch(&mut self, id: u64, result: Produced) {
        self.in_flight -= 1;
        self.outputs.push_back(Output::Produced { id, result });
    }

    pub(crate) fn refuse(&mut self, client: Client, refusal: Refusal) {
        let mut error = WireError::from(refusal);
        if self.storage_health.is_out_of_files(self.now.mono)
            && matches!(error.code, ErrorCode::Overloaded | ErrorCode::Failed | ErrorCode::Timeout)
        {
            error = WireError::new(error.code, OUT_OF_FILES);
        }
        if error.code == ErrorCode::Overloaded {
            self.counters.overloaded += 1;
        }
        self.answer(client, Response::Error(error));
    }

    /// Counts a request as in flight, unless there are too many. Its answer must go to the client
    /// that this returns.
    pub(crate) fn admit(&mut self, client: Client) -> Result<Client, Refusal> {
        self.admit_batch()?;
        Ok(Client { is_admitted: true, ..client })
    }

    /// The same for a producer's batch, which ends with [`Self::answer_batch`].
    pub(crate) fn admit_batch(&mut self) -> Result<(), Refusal> {
        if self.in_flight >= self.limits.in_flight_max {
            return Err(self.overloaded());
        }
        self.in_flight += 1;
        Ok(())
    }

    /// The refusal of a request for which there is no room.
    pub(crate) fn overloaded(&self) -> Refusal {
        Refusal::Overloaded { in_flight: self.in_flight }
    }

    /// Client requests without an answer yet.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// The home replicas of a log; `None` if its keyspace is not known, or has no such partition.
    pub(crate) fn homes_of(&self, log: LogId) -> Option<Homes> {
        let keyspace = self.keyspaces.get_id(log.keyspace)?;
        let is_partition = log.partition < self.cluster.epoch().partitions().count();
        is_partition.then(|| self.cluster.homes(keyspace, log.partition))
    }

    /// The same if this node is one of them, and has its copy.
    pub(crate) fn own_homes_of(&self, log: LogId) -> Option<Homes> {
        self.homes_of(log).filter(|homes| {
            homes.contains(self.node()) && !self.transition.learning().contains(&log)
        })
    }

    /// How long a request may take.
    pub(crate) fn timeout_ms(&self, header: &Header) -> u64 {
        u64::from(header.timeout_ms).clamp(1, self.limits.request_timeout_ms_max)
    }

    /// When a request that arrives now times out.
    pub(crate) fn deadline(&self, header: &Header) -> Instant {
        self.now.mono.plus_ms(self.timeout_ms(header))
    }

    /// The ring partition of a key, if its keyspace is known here.
    pub(crate) fn place(&self, keyspace: KeyspaceId, key: &[u8]) -> Option<u32> {
        let keyspace = self.keyspaces.get_id(keyspace)?;
        Some(self.cluster.partitioning(keyspace).ring_partition_of(key))
    }

    /// The ring partition that all events of a key are in, if that is known here. In a topic they may
    /// be in any.
    pub(crate) fn only_place(&self, keyspace: KeyspaceId, key: &[u8]) -> Option<u32> {
        let keyspace = self.keyspaces.get_id(keyspace).filter(|keyspace| !keyspace.is_topic())?;
        Some(self.cluster.partitioning(keyspace).ring_partition_of(key))
    }

    /// What storage needs to find the values that the events of a log have replaced.
    pub(crate) fn lineage(&self, keyspace: &Keyspace, log: LogId, for_jobs: bool) -> Lineage {
        let may_lack_versions = self.inherited(keyspace.id).is_some();
        Lineage { log, created: keyspace.created, may_lack_versions, for_jobs }
    }

    /// What this node's disk may have missed in the history of a keyspace's keys.
    pub(crate) fn inherited(&self, keyspace: KeyspaceId) -> Option<Inherited> {
        let keyspace = self.keyspaces.get_id(keyspace)?;
        let (retention, is_restored) = (keyspace.retention(), keyspace.lifecycle.former.is_some());
        let may_miss =
            (self.disks.has_predecessor() || self.transition.has_learned() || is_restored)
                && retention != HistoryRetention::default();
        may_miss.then(|| Inherited { retention, age_ms: self.time.age_ms(self.now) })
    }

    pub(crate) fn keyspace(&self, name: &str) -> Result<Arc<Keyspace>, Refusal> {
        let unknown = || self.if_certain(Refusal::KeyspaceUnknown { name: known_part(name) });
        self.keyspaces.get(name).cloned().ok_or_else(unknown)
    }

    /// The keyspace with this id, which a client has heard of.
    pub(crate) fn keyspace_with(&self, id: KeyspaceId) -> Result<Arc<Keyspace>, Refusal> {
        let dropped = || self.if_certain(Refusal::KeyspaceDropped);
        self.keyspaces.get_live(id).cloned().ok_or_else(dropped)
    }

    /// As [`Self::keyspace_with`], for a request that has named the keyspace. If that has grown since,
    /// the client is told to try again.
    pub(crate) fn named_keyspace_with(&self, id: KeyspaceId) -> Result<Arc<Keyspace>, Refusal> {
        let has_grown = || self.keyspaces.iter().any(|keyspace| keyspace.has_grown_from(id));
        self.keyspace_with(id)
            .map_err(|refusal| if has_grown() { Refusal::Growing } else { refusal })
    }

    /// The refusal for a keyspace that does not exist, unless this node may only have missed it.
    pub(crate) fn if_certain(&self, refusal: Refusal) -> Refusal {
        if self.knows_all_keyspaces() { refusal } else { Refusal::KeyspacesMissing }
    }

    /// Whether no keyspace is missing here, as far as this node can tell: others may have created
    /// some while it was away or cut off, or while its disk was stalled.
    pub(crate) fn knows_all_keyspaces(&self) -> bool {
        self.disks.is_complete()
            && !self.has_given_up_duties
            && self.has_reported_keyspaces()
            && self.cluster.voters().is_met(|node| self.membership.is_reachable(node))
    }

    /// Whether this node has the latest keyspaces that a peer has reported.
    pub(crate) fn has_reported_keyspaces(&self) -> bool {
        self.keyspaces_told <= self.keyspaces_stamp
    }

    /// Whether this node may start work of its own: it serves, and its disk is complete and working.
    pub(crate) fn is_sound(&self) -> bool {
        self.phase == Phase::Serving
            && self.disks.is_complete()
            && !self.storage_health.is_poisoned()
    }

    /// The members that can be reached, including this node, by id.
    pub(crate) fn reachable_members(&self) -> impl Iterator<Item = NodeId> {
        self.cluster.members().filter(|&node| self.membership.is_reachable(node))
    }

    /// Whether this node is cut off, although gossip still takes a majority for reachable. Work that
    /// needs a majority would then wait for seconds before it fails.
    pub(crate) fn is_newly_cut_off(&self) -> bool {
        self.is_cut_off && self.cluster.voters().is_met(|node| self.membership.is_reachable(node))
    }

    /// Refuses a request that needs a majority of the members, while this node is newly cut off.
    pub(crate) fn check_contact(&self) -> Result<(), Refusal> {
        if self.is_newly_cut_off() { Err(Refusal::CutOff) } else { Ok(()) }
    }

    /// Refuses a request that would wait for this node's stalled disk, if other nodes can serve it.
    pub(crate) fn check_duties(&self) -> Result<(), Refusal> {
        if self.has_given_up_duties { Err(Refusal::DiskStalled) } else { Ok(()) }
    }

    /// Checks that this node may give stamps.
    pub(crate) fn check_disk(&self) -> Result<(), Refusal> {
        if self.disks.is_admitted() { Ok(()) } else { Err(Refusal::NewDisk) }
    }

    /// Whether this replica's answers to reads count.
    pub(crate) fn answers_reads(&self) -> bool {
        self.disks.is_complete() || mutation::is(Mutation::IncompleteVotes)
    }

    /// The same for a keyspace. In a joint epoch a learner is asked, whether it has its copy or not.
    pub(crate) fn answers_reads_of(&self, keyspace: KeyspaceId) -> bool {
        let is_learning = || self.transition.learning().iter().any(|log| log.keyspace == keyspace);
        self.answers_reads() && !(self.cluster.phase() == RingPhase::Joint && is_learning())
    }

    /// Accepts an event for this node's replica, of which it is a home, or returns why not.
    pub(crate) fn take_event(&mut self, event: &Event) -> Result<(), WriteOutcome> {
        if self.transition.learning().contains(&event.log()) {
            return Err(WriteOutcome::Overloaded);
        }
        self.take_stamp(event.stamp)
    }

    /// Validates the events within another node's cut of `log`, and advances the clock past their stamps.
    /// Returns whether all are valid. This must precede the vote, from which storage applies the events.
    pub(crate) fn admit_cut(&mut self, log: LogId, cut: &Cut) -> bool {
        cut.conditional.iter().all(|event| {
            let place = self.only_place(event.keyspace, &event.key);
            event.log() == log
                && place.is_none_or(|partition| partition == log.partition)
                && event.payload.len() <= self.limits.payload_size_max
                && self.take_stamp(event.stamp).is_ok()
        })
    }

    /// The disks that requests name if their answers count.
    pub(crate) fn named_disks(&self) -> u64 {
        self.disks.table().digest()
    }

    /// Checks that a peer is a member, and in this node's epoch.
    pub(crate) fn admit_peer(&self, from: NodeId, epoch: u64) -> Result<(), Disagreement> {
        let agrees = self.cluster.is_current(epoch) && self.cluster.is_member(from);
        if agrees { Ok(()) } else { Err(Disagreement::Ring) }
    }

    /// As [`Self::admit_peer`], for a request whose answer counts for a quorum: it must also name
    /// the disks that this node knows. A peer that knows others is sent those.
    pub(crate) fn admit_counted(
        &mut self,
        from: NodeId,
        epoch: u64,
        disks: Option<u64>,
    ) -> Result<(), Disagreement> {
        self.admit_peer(from, epoch)?;
        let agrees = disks == Some(self.named_disks());
        if !agrees && !mutation::is(Mutation::NoGeneration) {
            self.tell_disks(from);
            return Err(Disagreement::Disks);
        }
        Ok(())
    }

    /// Decodes and checks one event of a peer.
    pub(crate) fn check_event(
        &mut self,
        from: NodeId,
        bytes: &Blob,
    ) -> Result<Event, WriteOutcome> {
        let decoded = decode_event(bytes, |id, key| self.only_place(id, key));
        let Some(event) = decoded else {
            self.counters.malformed += 1;
            return Err(WriteOutcome::Invalid);
        };
        if event.payload.len() > self.limits.payload_size_max {
            return Err(WriteOutcome::Invalid);
        }
        let Some(keyspace) = self.keyspaces.get_id(event.keyspace) else {
            self.membership.compare_registers_with(self.now.mono, from);
            return Err(WriteOutcome::NoKeyspace);
        };
        if self.cluster.partitioning(keyspace).partition_at(event.partition).is_none() {
            // The topic may have grown.
            self.membership.compare_registers_with(self.now.mono, from);
            return Err(WriteOutcome::NoKeyspace);
        }
        if !self.cluster.homes(keyspace, event.partition).contains(self.node()) {
            return Err(WriteOutcome::NotHome);
        }
        self.take_event(&event)?;
        Ok(event)
    }

    /// Sends a peer the disks of all members.
    pub(crate) fn tell_disks(&mut self, to: NodeId) {
        let disks = self.disks.table().to_wire().into();
        self.send(to, PeerMessage::Disks { disks, all: true, answer: false });
    }

    /// Calls the machine of disks with the time and the members.
    pub(crate) fn with_disks(&mut self, look: impl FnOnce(&mut Disks, Instant, &Quorum)) {
        let Self { disks, cluster, now, .. } = self;
        look(disks, now.mono, cluster.admitters());
    }

    /// Counts another request of `from` as being served, unless there are too many.
    pub(crate) fn serve(&mut self, from: NodeId) -> bool {
        self.serve_many(from, 1)
    }

    /// As [`Self::serve`], for a message that carries several puts and counts as `requests` requests.
    pub(crate) fn serve_many(&mut self, from: NodeId, requests: usize) -> bool {
        let mut limit = self.limits.served_per_peer_max;
        if self.has_given_up_duties {
            limit = limit.min(SERVED_IN_STALL_MAX);
        }
        let count = self.served.get(&from).copied().unwrap_or(0) + requests;
        if count <= limit {
            self.served.insert(from, count);
        }
        count <= limit
    }

    /// Whether any request of a peer is being served.
    pub(crate) fn is_serving_peers(&self) -> bool {
        !self.served.is_empty()
    }

    /// A request of `from` was answered.
    pub(crate) fn served(&mut self, from: NodeId) {
        self.served_many(from, 1);
    }

    /// The message that [`Self::serve_many`] has counted was answered.
    pub(crate) fn served_many(&mut self, from: NodeId, requests: usize) {
        if let Some(count) = self.served.get_mut(&from) {
            *count -= requests;
            if *count == 0 {
                self.served.remove(&from);
            }
        }
    }

    pub(crate) fn invariants(&self) {
        assert!(self.in_flight <= self.limits.in_flight_max);
        assert!(self.served.values().all(|&count| count > 0));
        assert!(self.served.values().all(|&count| count <= self.limits.served_per_peer_max));
    }
}

impl Health for Kernel {
    fn own(&self) -> NodeId {
        self.node()
    }

    #[inline]
    fn health_of(&self, node: NodeId) -> MemberHealth {
        MemberHealth {
            is_reachable: self.membership.is_reachable(node),
            is_complete: self.disks.table().is_complete(node),
            degradation: self.degradation(node),
            has_cut_link: self.cut_link_ends.contains(&node),
        }
    }

    // Every read asks this, and needs none of the other lookups.
    fn degradation(&self, node: NodeId) -> Option<Degradation> {
        self.degraded.get(&node).copied()
    }

    fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }
}

/// How many clocks the cluster time is the median of: those of the voters, and this node's.
fn clocks(cluster: &Cluster) -> usize {
    cluster.voters().homes().iter().filter(|&voter| voter != cluster.own()).count() + 1
}

/// The later of the keyspaces that an earlier run stored and those that this node joined with.
fn recovered_keyspaces(
    metas: &[(String, Bytes)],
    joined: Option<Bytes>,
) -> Result<Option<(Stamp, Keyspaces)>, StartError> {
    let stored = metas.iter().find(|(name, _)| name == KEYSPACES).map(|(_, value)| value.clone());
    let decode = |bytes: Bytes| {
        let (stamp, value) = split_stamp(&bytes)?;
        Some((stamp, Keyspaces::decode(value)?))
    };
    let both: Option<Vec<_>> = joined.into_iter().chain(stored).map(decode).collect();
    let both = both.ok_or_else(|| StartError::BadMeta { name: KEYSPACES.to_owned() })?;
    Ok(both.into_iter().max_by_key(|(_, keyspaces)| keyspaces.epoch()))
}

fn recovered_disks(metas: &[(String, Bytes)]) -> Result<DiskTable, StartError> {
    let Some((name, value)) = metas.iter().find(|(name, _)| name == META_DISKS) else {
        return Ok(DiskTable::default());
    };
    DiskTable::decode(value).ok_or_else(|| StartError::BadMeta { name: name.clone() })
}

pub(crate) fn check_key(key: &Bytes) -> Result<(), Refusal> {
    if starling_event::is_lock_key(key) {
        return Err(Refusal::OutOfBounds(
            "the key begins with the bytes that are reserved for locks",
        ));
    }
    check_stored_key(key)
}

/// Checks a key that may also be that of a lock.
pub(crate) fn check_stored_key(key: &Bytes) -> Result<(), Refusal> {
    if key.is_empty() { Err(Refusal::KeyEmpty) } else { check_prefix(key) }
}

/// Checks the beginning of a key, which may be empty.
pub(crate) fn check_prefix(prefix: &Bytes) -> Result<(), Refusal> {
    let (size, limit) = (prefix.len(), KEY_SIZE_MAX);
    if limit < size { Err(Refusal::KeyTooLarge { size, limit }) } else { Ok(()) }
}

/// The part of a received name that is kept and repeated in errors: longer than any valid keyspace
/// name.
pub(crate) fn known_part(name: &str) -> String {
    name.chars().take(NAME_TOLD_MAX).collect()
}
