//! [`Kernel`]: the parts of the node that every kind of work needs. [`Asker`]: how a machine in
//! flight asks storage and peers.
//!
//! Invariants:
//!
//! - A question to this node goes to its storage, one to another node to its peer stream; a machine
//!   does not see the difference.
//! - An event enters this node's replica, or its hints for others, only after
//!   [`Kernel::take_stamp`], on every path.
//! - A question that counts for a client's level names the disks that this node knows.
//! - At most as many requests of one peer are served at a time as [`Limits`] allows.
//!
//! What only one kind of work needs belongs to its owner (`writes`, `stamps`, `agreement`, ..),
//! which is passed the kernel.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::mutation::{self, Mutation};
use starling_clock::{Clock, ClusterTime, NodeId, Stamp};
use starling_storage::{Event, HistoryRetention, KeyspaceId, Mode, Provenance};
use starling_wire::{ErrorCode, Header, KEY_SIZE_MAX, Response, WireError};

use crate::cluster::Cluster;
use crate::config::CoreConfig;
use crate::counters::Counters;
use crate::cuts::Lag;
use crate::disks::{DiskTable, Disks};
use crate::error::{Refusal, StartError};
use crate::flights::{Flights, Purpose, Questions};
use crate::format::Formats;
use crate::groups::OWN;
use crate::keyspaces::{Keyspace, Keyspaces};
use crate::limits::Limits;
use crate::membership::Membership;
use crate::peer::{PeerMessage, ReadQuery, WriteOutcome};
use crate::replica;
use crate::storage::META_DISKS;
use crate::storage::{Inherited, StorageRequest};
use crate::time::{KeptClock, Timekeeper, reached};
use crate::types::{Client, Instant, Now, Output, Ticket, Times};
use crate::work::Work;

/// Ticket of hints that no client waits for. Hints that storage refuses are counted, and
/// anti-entropy delivers their events.
pub(super) const HINT: Ticket = Ticket(0);
/// Ticket of storage requests whose answers are ignored: they are repeated until they take effect.
const UNTRACKED: Ticket = Ticket(1);
/// Longest part of a received name that errors repeat, in characters.
const NAME_TOLD_MAX: usize = 80;
/// How long a lack of file descriptors is blamed for failures, in milliseconds.
const OUT_OF_FILES_MS: u64 = 5000;
const OUT_OF_FILES: &str = "the node has no file descriptors left: raise its limit (ulimit -n, or LimitNOFILE with systemd), or close connections";

/// Whether requests are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Serving,
    /// Finishes what is in flight, until this time at the latest.
    Stopping {
        until: Instant,
    },
    Stopped,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Kernel {
    pub(super) now: Now,
    pub(super) phase: Phase,
    pub(super) limits: Limits,
    pub(super) time: Timekeeper,
    pub(super) lag: Lag,
    pub(super) cluster: Cluster,
    pub(super) membership: Membership,
    pub(super) disks: Disks,
    pub(super) formats: Formats,
    pub(super) keyspaces: Keyspaces,
    /// The ballot that decided the keyspaces.
    pub(super) keyspaces_stamp: Stamp,
    /// The ballot of the latest keyspaces that a peer has reported: a new disk learns them before
    /// it copies.
    pub(super) keyspaces_told: Stamp,
    /// When this node last started, or followed a log that no longer had all events: some may be
    /// missing here.
    pub(super) gap_at: Instant,
    /// The peers with which it has compared all older data since.
    pub(super) compared: BTreeSet<NodeId>,
    pub(super) flights: Flights<Work>,
    /// Client requests without an answer yet.
    pub(super) in_flight: usize,
    /// The number of requests of each peer that are being served.
    served: BTreeMap<NodeId, usize>,
    /// Replicas that did not answer a read in time. Until then, others are asked first.
    pub(super) late: BTreeMap<NodeId, Instant>,
    /// Ring partitions in which scans pass many deletes: their floors should rise soon.
    pub(super) littered: BTreeSet<u32>,
    /// A sync of this node's storage failed.
    pub(super) poisoned: bool,
    /// The clock's bound could not be stored, for lack of room.
    pub(super) is_full: bool,
    /// Until then, a lack of file descriptors is the likely cause of what fails.
    out_of_files_until: Instant,
    pub(super) counters: Counters,
    pub(super) outputs: VecDeque<Output>,
    /// Answers to requests that this node has made itself.
    pub(super) own_answers: VecDeque<(u64, Response)>,
}

impl Kernel {
    pub(super) fn new(
        config: CoreConfig,
        metas: &[(String, Bytes)],
        seed: u64,
        flights: Flights<Work>,
        now: Now,
    ) -> Result<Self, StartError> {
        config.limits.check();
        let CoreConfig { node, epoch, limits, .. } = config;
        let keyspaces = Keyspaces::new(epoch.members().len());
        let mut cluster = Cluster::new(config.cluster, node, epoch, config.addresses)?;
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
        for keyspace in keyspaces.iter() {
            cluster.table(keyspace.settings.replication);
        }
        let members = cluster.epoch().members().iter().map(|member| member.node).collect();
        let (disk, known) = ((config.disk, config.changes_end), recovered_disks(metas)?);
        let disks = Disks::new(now.mono, node, disk, members, known, &cluster);
        let kept = KeptClock::from_metas(metas)?;
        let members = 1 + cluster.peers().count();
        let reached = reached(config.clock, kept.bound);
        let clock = Clock::new(node, config.clock, kept.bound);
        let time = ClusterTime::new(members, reached, kept.ages, now.mono.0, now.wall_ms);
        Ok(Self {
            now,
            phase: Phase::Serving,
            lag: Lag::new(limits.close_lag_ms),
            limits,
            time: Timekeeper { clock, cluster: time },
            formats: Formats::new(now.mono, config.formats, cluster.peers()),
            cluster,
            membership,
            disks,
            keyspaces,
            keyspaces_stamp: Stamp::ZERO,
            keyspaces_told: Stamp::ZERO,
            gap_at: now.mono,
            compared: BTreeSet::new(),
            flights,
            in_flight: 0,
            served: BTreeMap::new(),
            poisoned: false,
            is_full: false,
            out_of_files_until: Instant::default(),
            late: BTreeMap::new(),
            littered: BTreeSet::new(),
            counters: Counters::default(),
            outputs: VecDeque::new(),
            own_answers: VecDeque::new(),
        })
    }

    /// Whether this node has compared its data with all peers.
    pub(super) fn is_compared(&self) -> bool {
        self.cluster.peers().all(|peer| self.compared.contains(&peer))
    }

    /// This node.
    pub(super) fn node(&self) -> NodeId {
        self.cluster.own()
    }

    /// The time, for machines that judge events by their stamps.
    pub(super) fn times(&self) -> Times {
        self.time.times(self.now)
    }

    /// Accepts the stamp of an event that is to enter this node's replica or its hints, or returns
    /// why not.
    pub(super) fn take_stamp(&mut self, stamp: Stamp) -> Result<(), WriteOutcome> {
        self.time.take(self.now, stamp)
    }

    /// Starts some work; returns its id. It is driven once the caller is done.
    pub(super) fn launch(&mut self, work: Work) -> u64 {
        self.flights.launch(work)
    }

    pub(super) fn send(&mut self, to: NodeId, message: PeerMessage) {
        self.outputs.push_back(Output::Peer { to, message });
    }

    /// Sends a request to storage whose answer is ignored.
    pub(super) fn store(&mut self, request: StorageRequest) {
        self.outputs.push_back(Output::Storage { ticket: UNTRACKED, request });
    }

    pub(super) fn answer(&mut self, client: Client, response: Response) {
        let Client { connection, id } = client;
        if connection == OWN {
            self.own_answers.push_back((id, response));
            return;
        }
        let response = Box::new(response);
        self.outputs.push_back(Output::Answer { connection, id, response });
    }

    pub(super) fn refuse(&mut self, client: Client, refusal: Refusal) {
        let mut error = WireError::from(refusal);
        if self.is_out_of_files()
            && matches!(error.code, ErrorCode::Overloaded | ErrorCode::Failed | ErrorCode::Timeout)
        {
            error = WireError::new(error.code, OUT_OF_FILES);
        }
        if error.code == ErrorCode::Overloaded {
            self.counters.overloaded += 1;
        }
        self.answer(client, Response::Error(error));
    }

    /// Storage could not open a file for lack of descriptors.
    pub(super) fn note_out_of_files(&mut self) {
        if !self.is_out_of_files() {
            tracing::error!("{OUT_OF_FILES}");
        }
        self.out_of_files_until = self.now.mono.plus_ms(OUT_OF_FILES_MS);
    }

    fn is_out_of_files(&self) -> bool {
        self.now.mono < self.out_of_files_until
    }

    /// Checks that one more request may be in flight.
    pub(super) fn admit(&self) -> Result<(), Refusal> {
        if self.in_flight >= self.limits.in_flight_max {
            return Err(Refusal::Overloaded { in_flight: self.in_flight });
        }
        Ok(())
    }

    /// How long a request may take.
    pub(super) fn timeout_ms(&self, header: &Header) -> u64 {
        u64::from(header.timeout_ms).clamp(1, self.limits.request_timeout_ms_max)
    }

    /// The ring partition of a key, if its keyspace is known here.
    pub(super) fn place(&self, keyspace: KeyspaceId, key: &[u8]) -> Option<u32> {
        let keyspace = self.keyspaces.get_id(keyspace)?;
        Some(self.cluster.partitioning(keyspace).ring_partition_of(key))
    }

    /// What this node's disk may have missed in the history of a keyspace's keys.
    pub(super) fn inherited(&self, keyspace: KeyspaceId) -> Option<Inherited> {
        let retention = self.keyspaces.get_id(keyspace)?.retention();
        let may_miss = self.disks.has_predecessor() && retention != HistoryRetention::default();
        may_miss.then(|| Inherited { retention, age_ms: self.time.age_ms(self.now) })
    }

    pub(super) fn keyspace(&self, name: &str) -> Result<Arc<Keyspace>, Refusal> {
        let unknown = || {
            if self.knows_all_keyspaces() {
                Refusal::KeyspaceUnknown { name: known_part(name) }
            } else {
                Refusal::KeyspacesMissing
            }
        };
        self.keyspaces.get(name).cloned().ok_or_else(unknown)
    }

    /// The keyspace with this id, which a client has heard of.
    pub(super) fn keyspace_with(&self, id: KeyspaceId) -> Result<Arc<Keyspace>, Refusal> {
        let unknown = || {
            if self.knows_all_keyspaces() {
                Refusal::KeyspaceDropped
            } else {
                Refusal::KeyspacesMissing
            }
        };
        self.keyspaces.get_id(id).cloned().ok_or_else(unknown)
    }

    /// Whether no keyspace is missing here, as far as this node can tell: others may have created
    /// some while it was away or cut off.
    pub(super) fn knows_all_keyspaces(&self) -> bool {
        let others = self.cluster.peers().count();
        let heard = self.cluster.peers().filter(|&peer| self.membership.is_reachable(peer)).count();
        self.disks.is_complete()
            && self.keyspaces_told <= self.keyspaces_stamp
            && others.div_ceil(2) <= heard
    }

    /// Checks that this node may give stamps.
    pub(super) fn check_disk(&self) -> Result<(), Refusal> {
        if self.disks.is_admitted() { Ok(()) } else { Err(Refusal::NewDisk) }
    }

    /// Whether this replica's answers to reads count.
    pub(super) fn answers_reads(&self) -> bool {
        self.disks.is_complete() || mutation::is(Mutation::IncompleteVotes)
    }

    /// The disks that questions name if their answers count.
    pub(super) fn named_disks(&self) -> u64 {
        self.disks.table().digest()
    }

    /// Whether a question that counts names the disks that this node knows. If not, the asker is
    /// sent those.
    pub(super) fn knows_disks(&mut self, from: NodeId, named: Option<u64>) -> bool {
        if named == Some(self.named_disks()) || mutation::is(Mutation::NoGeneration) {
            return true;
        }
        self.tell_disks(from);
        false
    }

    /// Sends a peer the disks of all members.
    pub(super) fn tell_disks(&mut self, to: NodeId) {
        let disks = self.disks.table().to_wire().into();
        self.send(to, PeerMessage::Disks { disks, all: true, answer: false });
    }

    /// Calls the machine of disks with the time and the ring.
    pub(super) fn with_disks(&mut self, look: impl FnOnce(&mut Disks, Instant, &Cluster)) {
        let Self { disks, cluster, now, .. } = self;
        look(disks, now.mono, cluster);
    }

    /// Counts another request of `from` as being served, unless there are too many.
    pub(super) fn serve(&mut self, from: NodeId) -> bool {
        let limit = self.limits.served_per_peer_max;
        let count = self.served.get(&from).copied().unwrap_or(0);
        if count < limit {
            self.served.insert(from, count + 1);
        }
        count < limit
    }

    /// Whether any request of a peer is being served.
    pub(super) fn is_serving_peers(&self) -> bool {
        !self.served.is_empty()
    }

    /// A request of `from` was answered.
    pub(super) fn served(&mut self, from: NodeId) {
        if let Some(count) = self.served.get_mut(&from) {
            *count -= 1;
            if *count == 0 {
                self.served.remove(&from);
            }
        }
    }

    pub(super) fn invariants(&self) {
        assert!(self.in_flight <= self.limits.in_flight_max);
        assert!(self.served.values().all(|&count| 0 < count));
        assert!(self.served.values().all(|&count| count <= self.limits.served_per_peer_max));
    }
}

fn recovered_disks(metas: &[(String, Bytes)]) -> Result<DiskTable, StartError> {
    let Some((name, value)) = metas.iter().find(|(name, _)| name == META_DISKS) else {
        return Ok(DiskTable::default());
    };
    DiskTable::decode(value).ok_or_else(|| StartError::BadMeta { name: name.clone() })
}

pub(super) fn check_key(key: &Bytes) -> Result<(), Refusal> {
    match key.len() {
        0 => Err(Refusal::KeyEmpty),
        size if size > KEY_SIZE_MAX => Err(Refusal::KeyTooLarge { size, limit: KEY_SIZE_MAX }),
        _ => Ok(()),
    }
}

/// The part of a received name that is kept and repeated in errors: longer than any valid keyspace
/// name.
pub(super) fn known_part(name: &str) -> String {
    name.chars().take(NAME_TOLD_MAX).collect()
}

/// One flight, while it is driven.
#[derive(Debug)]
pub(super) struct Asker<'a> {
    pub(super) kernel: &'a mut Kernel,
    pub(super) id: u64,
    pub(super) questions: &'a mut Questions,
}

impl Asker<'_> {
    /// Asks this node's storage.
    pub(super) fn ask_storage(&mut self, purpose: Purpose, request: StorageRequest) {
        let ticket = Ticket(self.questions.open(self.id, self.kernel.node(), purpose));
        self.kernel.outputs.push_back(Output::Storage { ticket, request });
    }

    /// Asks another node; `message` gets the number that pairs the answer.
    pub(super) fn ask_peer(
        &mut self,
        to: NodeId,
        purpose: Purpose,
        message: impl FnOnce(u64) -> PeerMessage,
    ) {
        let op = self.questions.open(self.id, to, purpose);
        self.kernel.send(to, message(op));
    }

    /// Asks a replica to read. `counts`: for a client's level, or for what a new disk has to copy.
    pub(super) fn ask_read(&mut self, to: NodeId, ask: u32, query: ReadQuery, counts: bool) {
        let cluster = &self.kernel.cluster;
        if to == cluster.own() {
            // A keyspace that was dropped meanwhile has no data anywhere.
            let place = |id, key: &[u8]| Some(self.kernel.place(id, key).unwrap_or(0));
            let inherited = |id| self.kernel.inherited(id);
            let request = replica::storage_request(&query, place, inherited);
            // Requests are checked before a machine is created for them.
            let request = request.expect("own questions are within bounds");
            self.ask_storage(Purpose::Read(ask), request);
            return;
        }
        let epoch = cluster.epoch().number();
        let disks = counts.then(|| self.kernel.named_disks());
        let message = |op| PeerMessage::Read { op, epoch, disks, query };
        self.ask_peer(to, Purpose::Read(ask), message);
    }

    /// Sends copies of events to a replica, durable before it answers. Those of a read repair count
    /// for the read's level.
    pub(super) fn ask_copy(
        &mut self,
        to: NodeId,
        number: u32,
        events: Vec<Event>,
        provenance: Provenance,
    ) {
        let purpose = Purpose::Write(number);
        if to == self.kernel.node() {
            // Without events there are no outcomes, which counts as refused.
            let is_taken = events.iter().all(|event| self.kernel.take_stamp(event.stamp).is_ok());
            let events = if is_taken { events } else { Vec::new() };
            let mode = Mode::Copy;
            let request = StorageRequest::Apply { events, provenance, mode, sync: true };
            self.ask_storage(purpose, request);
            return;
        }
        let events = crate::peer::encode_events(&events);
        let epoch = self.kernel.cluster.epoch().number();
        let counts = provenance == Provenance::ReadRepair;
        let disks = counts.then(|| self.kernel.named_disks());
        let (direct, again, sync, provenance) = (false, false, true, provenance as u8);
        self.ask_peer(to, purpose, |op| PeerMessage::Write {
            op,
            epoch,
            disks,
            direct,
            again,
            provenance,
            sync,
            events,
        });
    }
}
