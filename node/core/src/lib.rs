//! The node's core: coordination of requests, replication, membership, hints, repair, as one state
//! machine.
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! Invariants:
//!
//! - Deterministic: the same configuration, seed and inputs give the same outputs.
//! - Exactly one [`Output::Answer`] for each [`Input::Request`].
//! - Durable before visible: see [`types`].
//! - Everything in flight is bounded by [`crate::limits`] and has a deadline.
//!
//! Each kind of work has a folder. It holds small state machines that know nothing of the node
//! (`put`, `gather`, `replay`, `proposal`, `subscription`, `anti_entropy`, `disks`) and their
//! owner, which carries out their outputs through the `kernel`. The `driver` knows all owners and
//! routes inputs to them. This file has [`Core`] itself, and its `Counters`.
//!
//! To drive the core: call [`Core::handle`] once, carry out the outputs of [`Core::poll_output`] in
//! order until it returns `None`, then send [`Input::Timeout`] no later than
//! [`Core::poll_timeout`].

pub mod anti_entropy;
mod asks;
pub mod changes;
pub mod cluster;
pub mod cuts;
pub mod disks;
mod driver;
pub mod error;
mod executor;
mod flights;
pub mod format;
pub mod groups;
pub mod handoff;
mod kernel;
pub mod keyspaces;
pub mod limits;
pub mod membership;
pub mod peer;
mod peers;
pub mod process;
pub mod producers;
pub mod quorum;
pub mod reads;
pub mod replica;
mod requests;
mod small_map;
mod stamps;
mod status;
pub mod storage;
mod time;
pub mod types;
mod work;
pub mod writes;

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_clock::mutation::{self, Mutation};
use starling_clock::{ClockConfig, DiskId, HybridTime, NodeId, Stamp};
use starling_gossip::GossipConfig;
use starling_ring::Epoch;
use starling_wire::{CertificateStatus, GroupOffset};

use changes::Subscriptions;
pub use cluster::Cluster;
use cuts::Cuts;
use disks::Disks;
use disks::admission::Admission;
pub use error::{Refusal, StartError};
use flights::Flights;
use format::NodeFormats;
use groups::Groups;
use handoff::Handoff;
use kernel::{Kernel, Phase};
use keyspaces::agreement::Agreement;
pub use keyspaces::{DEFAULT_KEYSPACE, Keyspace, Keyspaces};
use membership::gossip_now;
use peer::PeerMessage;
use producers::Producers;
use stamps::Stamps;
use status::Profile;
use types::Client;
pub use types::{ConnectionId, Input, Instant, Now, Output, SubscriptionId, Ticket};
use work::Resident;
use writes::Writes;

use crate::limits::Limits;

/// Name of the stored clock state: the clock's bound (8 bytes, the packed time, little-endian),
/// then the age clock ([`starling_clock::AgeClock::to_bytes`]).
pub const META_CLOCK: &str = "clock";
/// Name of the stored table of all members' disks; see [`disks::DiskTable::encode`].
pub const META_DISKS: &str = "disks";

/// Configuration of a node's core.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// The cluster's name.
    pub cluster: String,
    /// This node: one of the epoch's members.
    pub node: NodeId,
    /// The id of its data directory.
    pub disk: DiskId,
    /// One past the last change on its disk.
    pub changes_end: u64,
    /// Whether the node's data was lost, or repaired with losses, since it last ran.
    pub has_lost_data: bool,
    /// Software version, for display; at most 32 bytes.
    pub software: String,
    /// The commit that the program was built from; empty if that is not known.
    pub commit: String,
    /// The formats that it allows, and those of its data directory.
    pub formats: NodeFormats,
    /// The members of the ring. Must be the same on every node of the cluster.
    pub epoch: Epoch,
    /// Address of each member, including this node: `host:port`.
    pub addresses: BTreeMap<NodeId, String>,
    /// Where this node serves Kafka's clients: `host:port`, or empty.
    pub kafka: String,
    /// Timings of failure detection.
    pub gossip: GossipConfig,
    /// Clock skew and restart bounds.
    pub clock: ClockConfig,
    /// Limits and timeouts.
    pub limits: Limits,
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Writes coordinated.
    pub writes: u64,
    /// Writes stamped again because the key had a newer event.
    pub restamps: u64,
    /// Reads coordinated.
    pub reads: u64,
    /// Replicas repaired by reads.
    pub read_repairs: u64,
    /// Hints written.
    pub hints: u64,
    /// Hints that storage did not keep.
    pub hints_lost: u64,
    /// Hints delivered to their target.
    pub hints_delivered: u64,
    /// Events that anti-entropy copied to peers.
    pub anti_entropy_events: u64,
    /// Events that anti-entropy copied from peers.
    pub anti_entropy_pulled: u64,
    /// Requests refused because of overload.
    pub overloaded: u64,
    /// Messages to peers that could not be sent.
    pub unsent: u64,
    /// Malformed messages from peers.
    pub malformed: u64,
}

/// The node's core. See the module documentation for how to drive it.
#[derive(Debug)]
pub struct Core {
    kernel: Kernel,
    /// Machines that live as long as the node; short-lived ones are in the kernel's flights.
    residents: Flights<Resident>,
    /// The flight of anti-entropy among the residents.
    anti_entropy: u64,
    stamps: Stamps,
    writes: Writes,
    handoff: Handoff,
    agreement: Agreement,
    admission: Admission,
    subscriptions: Subscriptions,
    cuts: Cuts,
    groups: Groups,
    producers: Producers,
    profile: Profile,
}

impl Core {
    /// Creates a core from the state that an earlier run stored: `metas` are all small values of
    /// storage. `seed` must differ between nodes and between runs.
    ///
    /// # Errors
    /// [`StartError`] if the configuration or the stored state is invalid.
    ///
    /// # Panics
    /// If a limit is invalid.
    pub fn new(
        config: CoreConfig,
        metas: &[(String, Bytes)],
        seed: u64,
        now: Now,
    ) -> Result<Self, StartError> {
        let (software, has_lost_data) = (config.software.clone(), config.has_lost_data);
        let commit = config.commit.clone();
        let (first_resident, first_flight) = flights::first_numbers(seed);
        let mut kernel = Kernel::new(config, metas, seed, Flights::new(first_flight), now)?;
        let profile = Profile {
            software,
            commit,
            started: now.mono,
            certificate: CertificateStatus::default(),
            has_lost_data,
            disk_since: kernel.time.clock.durable_bound(),
        };
        let cuts = Cuts::new(&kernel.limits, profile.disk_since);
        let agreement = Agreement::restore(&mut kernel, metas)?;
        let mut residents = Flights::new(first_resident);
        let anti_entropy =
            residents.launch(Resident::AntiEntropy(anti_entropy::comparing::new(&kernel)));
        let members = kernel.cluster.epoch().members().iter().map(|member| member.node);
        let mut core = Self {
            residents,
            anti_entropy,
            stamps: Stamps::new(now.mono),
            writes: Writes::default(),
            handoff: Handoff::new(members),
            agreement,
            admission: Admission::default(),
            subscriptions: Subscriptions::default(),
            cuts,
            groups: Groups::new(seed),
            producers: Producers::default(),
            profile,
            kernel,
        };
        core.settle();
        Ok(core)
    }

    /// Moves the clock past the newest stamp in storage. Call it once after [`Core::new`], before
    /// any input.
    pub fn observe_recovered(&mut self, greatest: Stamp) {
        // The stamp was checked when it was accepted.
        let Kernel { time, now, .. } = &mut self.kernel;
        time.clock.start_above(greatest.time);
        let reached = time::reached(time.clock.config(), greatest.time);
        time.cluster.recover(reached, now.mono.0, now.wall_ms);
    }

    /// Handles one input that came at `now`, whose monotonic part never goes back.
    pub fn handle(&mut self, now: Now, input: Input) {
        let kernel = &mut self.kernel;
        kernel.now = Now { mono: now.mono.max(kernel.now.mono), wall_ms: now.wall_ms };
        keyspaces::agreement::bound_registers(kernel);
        match input {
            Input::Request { connection, id, header, request } => {
                self.handle_request(Client { connection, id }, header, request);
            }
            Input::Produce { id, batch } => self.producers.handle(&self.writes, kernel, id, *batch),
            // Requests in flight run to their end; io drops their answers.
            Input::ConnectionClosed { .. } => {}
            Input::Peer { from, message } => self.handle_peer(from, message),
            Input::Unsent { to, message } => self.handle_unsent(to, &message),
            Input::PeerConnected { peer, formats, .. } => self.handle_peer_connected(peer, formats),
            Input::FormatsKept(formats) => kernel.formats.handle_kept(formats),
            Input::PeerDisconnected { peer } => self.handle_peer_disconnected(peer),
            Input::DialFailed { address } => {
                kernel.membership.handle_dial_failed(kernel.now.mono, &address);
            }
            Input::StorageDone { ticket, answer } => self.handle_storage(ticket, answer),
            Input::Certificate(status) => self.profile.certificate = status,
            Input::ChangesGrew { end } => {
                kernel.disks.handle_grew(kernel.now.mono, end);
                self.subscriptions.handle_grew(kernel, end);
            }
            Input::Gossip { from, bytes } => self.handle_gossip(from, &bytes),
            Input::PushPull { from, exchange, bytes } => {
                self.handle_push_pull(from, exchange, &bytes);
            }
            Input::PushPullAnswer { from, bytes } => self.handle_push_pull_answer(from, &bytes),
            Input::Subscribe { subscription, request } => {
                self.subscriptions.handle_subscribe(kernel, subscription, request);
            }
            Input::SubscribeLogs { subscription, request } => {
                self.subscriptions.handle_subscribe_logs(kernel, subscription, request, false);
            }
            Input::FetchLogs { subscription, request } => {
                self.subscriptions.handle_subscribe_logs(kernel, subscription, request, true);
            }
            Input::SubscriptionReady { subscription } => {
                self.subscriptions.handle_ready(kernel, subscription);
            }
            Input::Unsubscribe { subscription } => {
                self.subscriptions.handle_unsubscribe(kernel, subscription);
            }
            Input::Timeout => self.handle_timeout(),
            Input::Stop => self.handle_stop(),
        }
        self.settle();
        self.invariants();
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.kernel.outputs.pop_front()
    }

    /// When [`Input::Timeout`] is next due.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let Kernel { phase, membership, flights, disks, .. } = &self.kernel;
        // A stopping node no longer dials.
        let (dial, stop) = match *phase {
            Phase::Stopping { until } => (None, Some(until)),
            Phase::Serving => (membership.poll_dial_timeout(), None),
            Phase::Stopped => return None,
        };
        let gossip = membership.gossip.poll_timeout().map(|at| Instant(at.0));
        // This runs after every input: a loop over a list of options costs several times as much.
        let first = earlier(flights.poll_timeout(), self.residents.poll_timeout());
        let first = earlier(earlier(earlier(first, gossip), dial), stop);
        let first = earlier(first, Some(self.stamps.poll_timeout()));
        let first = earlier(first, self.cuts.poll_timeout());
        let first = earlier(first, self.subscriptions.poll_timeout());
        let first = earlier(first, self.groups.poll_timeout());
        let first = earlier(first, self.kernel.formats.poll_timeout());
        earlier(first, disks.poll_timeout())
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.kernel.node()
    }

    /// Whether requests are accepted.
    pub fn is_serving(&self) -> bool {
        self.kernel.phase == Phase::Serving
    }

    /// Whether [`Output::Stopped`] was emitted.
    pub fn is_stopped(&self) -> bool {
        self.kernel.phase == Phase::Stopped
    }

    /// The members' disks, as far as this node knows.
    pub fn disks(&self) -> &Disks {
        &self.kernel.disks
    }

    /// The data formats of this node.
    pub fn formats(&self) -> NodeFormats {
        self.kernel.formats.own()
    }

    /// The counters since the start.
    pub fn counters(&self) -> Counters {
        self.kernel.counters
    }

    /// The greatest hybrid time that the clock gave or observed.
    pub fn clock_last(&self) -> HybridTime {
        self.kernel.time.clock.last()
    }

    /// The cluster time in milliseconds since the Unix epoch; 0 if unknown.
    pub fn time_ms(&self) -> u64 {
        self.kernel.time.known_ms(self.kernel.now)
    }

    /// The time used for retention by age; 0 if unknown, and then nothing expires.
    pub fn age_ms(&self) -> u64 {
        self.kernel.time.age_ms(self.kernel.now)
    }

    /// The keyspaces known to this node.
    pub fn keyspaces(&self) -> &Keyspaces {
        &self.kernel.keyspaces
    }

    /// The stamp of the latest decision about [`Self::keyspaces`] that this node knows.
    pub fn keyspaces_stamp(&self) -> Stamp {
        self.kernel.keyspaces_stamp
    }

    /// Whether this disk has joined the cluster, and has the keyspaces that others have told it of.
    pub fn has_learned_keyspaces(&self) -> bool {
        let Kernel { disks, keyspaces_told, keyspaces_stamp, .. } = &self.kernel;
        disks.is_admitted() && keyspaces_told <= keyspaces_stamp
    }

    /// Whether a keyspace that is missing here does not exist.
    pub fn knows_all_keyspaces(&self) -> bool {
        self.kernel.knows_all_keyspaces()
    }

    /// The ring.
    pub fn cluster(&self) -> &Cluster {
        &self.kernel.cluster
    }

    /// The home replicas of a keyspace's partition, preferred one first.
    ///
    /// # Panics
    /// If the keyspace has no such partition.
    pub fn homes(&self, keyspace: &Keyspace, partition: u32) -> &[NodeId] {
        self.kernel.cluster.homes_of(keyspace, partition)
    }

    /// The node that coordinates a consumer group now; `None` if no node can.
    pub fn coordinator(&self, group: &str) -> Option<NodeId> {
        groups::coordinator(&self.kernel, group)
    }

    /// The committed offsets of the consumer groups that this node coordinates.
    pub fn group_offsets(&self) -> impl Iterator<Item = (&str, &GroupOffset)> {
        self.groups.offsets()
    }

    /// Where a node serves Kafka's clients, as `host:port`; `None` if it does not, or that is not
    /// known yet.
    pub fn kafka_address(&self, node: NodeId) -> Option<&str> {
        Some(self.kernel.membership.kafka(node)).filter(|address| !address.is_empty())
    }

    /// Whether a node is connected and not considered dead.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.kernel.membership.is_reachable(node)
    }

    /// Client requests without an answer yet.
    pub fn in_flight(&self) -> usize {
        self.kernel.in_flight
    }

    /// Whether a queued message to a peer is still worth sending: an answer, or a question that is
    /// still open.
    pub fn is_wanted(&self, to: NodeId, message: &PeerMessage) -> bool {
        let is_open = |op| self.kernel.flights.is_open(op, to) || self.residents.is_open(op, to);
        message.question().is_none_or(is_open)
    }

    /// Whether to accept more large writes. While replicas are behind, callers should wait rather
    /// than be refused. Writes that are answered and only wait for slow replicas do not count.
    pub fn has_room_for_writes(&self) -> bool {
        self.writes.unanswered_bytes() < self.kernel.limits.write_bytes_max / 4
    }

    /// Everything in flight, including work for peers and repair.
    pub fn flights(&self) -> usize {
        self.kernel.flights.len() + self.residents.len()
    }

    fn handle_timeout(&mut self) {
        let kernel = &mut self.kernel;
        if kernel.phase == Phase::Stopped {
            return;
        }
        let now = kernel.now.mono;
        kernel.membership.gossip.handle_timeout(gossip_now(now));
        self.stamps.handle_timeout(kernel);
        self.cuts.handle_timeout(kernel, &mut self.stamps);
        self.groups.handle_timeout(kernel);
        kernel.formats.handle_timeout(now);
        if kernel.disks.poll_timeout().is_some_and(|at| at <= now) {
            kernel.with_disks(Disks::handle_timeout);
        }
        self.wake();
    }

    fn handle_stop(&mut self) {
        let kernel = &mut self.kernel;
        if kernel.phase == Phase::Serving {
            let now = kernel.now.mono;
            kernel.phase = Phase::Stopping { until: now.plus_ms(kernel.limits.stop_timeout_ms) };
            kernel.membership.gossip.leave(gossip_now(now));
            self.stamps.renew_bound(kernel);
            self.groups.stop(kernel);
        }
    }

    /// Carries out everything that follows from an input: drives ready machines, drains gossip and
    /// disks, starts proposals, deliveries and dials, and completes a stop.
    fn settle(&mut self) {
        if self.kernel.phase == Phase::Stopped {
            return;
        }
        self.drain_formats();
        let delivers = !mutation::is(Mutation::NoConvergence);
        loop {
            self.run();
            let has_more = self.drain_gossip()
                | self.drain_disks()
                | self.agreement.propose(&mut self.kernel)
                | self.drain_cuts()
                | self.drain_groups()
                | (delivers && self.handoff.start(&mut self.kernel));
            if !has_more {
                break;
            }
        }
        let kernel = &mut self.kernel;
        if kernel.phase == Phase::Serving {
            for (peer, address) in kernel.membership.poll_dials(kernel.now.mono) {
                kernel.outputs.push_back(Output::Dial { peer: Some(peer), address });
            }
        }
        if let Phase::Stopping { until } = kernel.phase {
            // Answered writes continue until their replicas have answered or have hints.
            let is_idle =
                kernel.in_flight == 0 && !self.writes.are_lingering() && !kernel.is_serving_peers();
            let is_told = kernel.membership.gossip.is_leave_told();
            if until <= kernel.now.mono || (is_idle && is_told) {
                kernel.phase = Phase::Stopped;
                kernel.outputs.push_back(Output::Stopped);
            }
        }
    }

    /// Carries out the requests of groups. Returns whether there were any, or answers to some.
    fn drain_groups(&mut self) -> bool {
        let mut drained = false;
        while let Some((id, response)) = self.kernel.own_answers.pop_front() {
            drained = true;
            self.groups.handle_answer(&mut self.kernel, id, response);
        }
        while let Some((client, header, request)) = self.groups.poll_request() {
            drained = true;
            self.handle_request(client, header, request);
        }
        drained
    }

    fn invariants(&self) {
        let kernel = &self.kernel;
        kernel.invariants();
        self.writes.invariants(kernel);
        assert!(self.stamps.waiting() <= kernel.flights.len(), "each has a flight");
        assert!(self.agreement.waiting() <= kernel.in_flight, "each has a client");
        let delivers = !mutation::is(Mutation::NoConvergence);
        assert!(
            !delivers || self.handoff.next(kernel).is_none(),
            "hints wait for a peer that is there"
        );
    }
}

fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

#[cfg(test)]
mod tests;
