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
//! Each kind of work belongs to a *subsystem*, with a table of what it has in flight. Its folder
//! holds small state machines that know nothing of the node (`put`, `gather`, `attempt`,
//! `proposal`, ..), and the subsystem carries out their outputs through the `kernel`. The `driver`
//! knows all subsystems and routes inputs to them. The modules form layers, which
//! `docs/internals/architecture.md` lists.
//!
//! To drive the core: call [`Core::handle_all`] with the inputs that have arrived, carry out the outputs of
//! [`Core::poll_output`] in order until it returns `None`, then send [`Input::Timeout`] no later than
//! [`Core::poll_timeout`].

mod admin;
pub mod agreement;
mod base;
mod clock;
mod consumers;
mod driver;
pub mod keyspaces;
mod local;
mod logs;
mod moves;
pub mod peer;
mod repair;
mod requests;
mod runtime;
mod seals;
mod serving;
mod topology;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_wire::{CertificateStatus, GroupOffset};

use admin::status::Profile;
pub use base::config::CoreConfig;
pub use base::counters::Counters;
pub use base::error::{Refusal, StartError};
pub use base::types::{ConnectionId, Input, Instant, Now, Output, SubscriptionId, Ticket};
pub use base::{error, limits, quorum, types};
pub use consumers::{changes, groups, queues};
pub use driver::{Core, Member, MemberState, Snapshot};
pub use keyspaces::{DEFAULT_KEYSPACE, Keyspace, Keyspaces};
pub use local::storage::{META_CLOCK, META_DISKS};
pub use local::{executor, replica, storage};
pub use logs::{cuts, log_link, tombstones};
pub use moves::{RingProgress, Standstill};
use peer::PeerMessage;
pub use repair::{anti_entropy, bootstrap, handoff};
pub use requests::{producers, reads, transactions, writes};
pub use runtime::health::{Degradation, Health, MemberHealth};
use runtime::kernel::{Kernel, Phase};
use runtime::operations::OperationIds;
pub use starling_schema as schema;
pub use topology::cluster::Cluster;
use topology::disks::Disks;
use topology::format::NodeFormats;
pub use topology::{cluster, disks, format, membership, outage, process, ring};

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
        let profile = Profile {
            software: config.software.clone(),
            commit: config.commit.clone(),
            started: now.mono,
            certificate: CertificateStatus::default(),
            has_lost_data: config.has_lost_data,
        };
        let erasures = config.erasures;
        let kernel = Kernel::new(config, metas, seed, now)?;
        let mut core = Self::with_subsystems(
            kernel,
            &mut OperationIds::new(seed),
            metas,
            profile,
            erasures,
            seed,
        )?;
        core.settle();
        Ok(core)
    }

    /// Moves the clock past the newest stamp in storage. Call it once after [`Core::new`], before
    /// any input.
    pub fn observe_recovered(&mut self, greatest: Stamp) {
        // The stamp was checked when it was accepted.
        let Kernel { time, now, .. } = &mut self.kernel;
        time.clock.start_above(greatest.time);
        let reached = clock::time::reached(time.clock.config(), greatest.time);
        time.cluster.recover(reached, now.mono.0, now.wall_ms);
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.kernel.poll_output()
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

    /// See [`format::Formats::may_rise`].
    pub fn format_may_rise(&self) -> bool {
        self.kernel.formats.may_rise()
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

    /// The cluster time in milliseconds at the last input, with the monotonic time of that input.
    /// `None` while the node does not know the cluster time.
    pub fn time_reading(&self) -> Option<(u64, Instant)> {
        let mono = self.kernel.now.mono;
        self.kernel.time.cluster.now_ms(mono.0).map(|time_ms| (time_ms, mono))
    }

    /// Whether it has learned since its start the time by which values expire.
    pub fn knows_ttl(&self) -> bool {
        self.kernel.time.cluster.knows_ttl()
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
        self.kernel.disks.is_admitted() && self.kernel.has_reported_keyspaces()
    }

    /// Whether a majority has confirmed this disk since the start, and so has brought it the erasures that it missed.
    pub fn is_confirmed(&self) -> bool {
        self.kernel.disks.is_confirmed()
    }

    /// Whether a keyspace that is missing here does not exist.
    pub fn knows_all_keyspaces(&self) -> bool {
        self.kernel.knows_all_keyspaces()
    }

    /// The ring.
    pub fn cluster(&self) -> &Cluster {
        &self.kernel.cluster
    }

    /// How far this node is in a change of the ring.
    pub fn ring_progress(&self) -> RingProgress {
        self.moves.progress(&self.kernel)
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

    /// Which members are healthy, and which of them serves a partition.
    pub fn health(&self) -> &impl Health {
        &self.kernel
    }

    /// Says whether this node refuses all clients. If it does, other members take its duties.
    pub fn set_closed(&mut self, is_closed: bool) {
        self.kernel.is_closed = is_closed;
    }

    /// Whether a member says that its disk has stalled.
    pub fn is_stalled(&self, node: NodeId) -> bool {
        self.kernel.membership.is_stalled(node)
    }

    /// Whether this node's disk has stalled, and the other members can do without this node.
    pub fn has_given_up_duties(&self) -> bool {
        self.kernel.has_given_up_duties
    }

    /// The partition for which a change of the ring has long been waiting on this node, if any.
    pub fn ring_standstill(&self) -> Option<Standstill> {
        self.moves.standstill(&self.kernel)
    }

    /// Client requests without an answer yet.
    pub fn in_flight(&self) -> usize {
        self.kernel.in_flight()
    }

    /// Whether a queued message to a peer is still worth sending: an answer, or a request that is
    /// still open.
    pub fn is_wanted(&self, to: NodeId, message: &PeerMessage) -> bool {
        message.request_number().is_none_or(|op| self.is_open(op, to))
    }

    /// Whether to accept more large writes. While replicas are behind, callers should wait rather
    /// than be refused. Writes that are answered and only wait for slow replicas do not count.
    pub fn has_room_for_writes(&self) -> bool {
        self.writes.unanswered_bytes() < self.kernel.limits.write_bytes_max / 4
    }
}

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
