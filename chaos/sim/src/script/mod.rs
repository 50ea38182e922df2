//! [`Script`]: a simulated cluster that a test drives step by step: nodes, disks, clocks and
//! network as in other runs, but without random clients and faults.
//!
//! Invariants:
//!
//! - Time passes only in the methods that run, wait or ask.
//! - Nothing fails unless the test says so. A node that the test crashes stays down until
//!   [`Script::start`].
//! - The test fails if a node panics or cannot open its disk.

mod expiry;
mod queues;
mod recorded;
mod retention;
mod ring;
mod stalls;
mod topics;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::NodeId;
use starling_core::Core;
use starling_core::format::NodeFormats;
use starling_core::limits::Limits;
use starling_core::producers::{Batch, Placed, Rejected};
use starling_core::types::{ConnectionId, Input, SubscriptionId};
use starling_ring::Epoch;
use starling_storage::{Config, CrashMode, RequestId, SimDisk, Storage, Sync, Write};
use starling_wire::{ChangesItem, ChangesRequest, Header, LogItem, LogRequest, Request, Response};

use super::clients::Clients;
use super::event::Event;
use super::node::{FORMATS, Running, Settings, gossip, limits};
use super::plan::{Fault, FaultKind, Plan, Shape};
use super::trace::Trace;
use super::world::{BEGIN_US, WALL_MS, World};
use super::{SETTLE_US, keyspaces};
use crate::history::{History, IncidentKind, Replica};
use crate::workload::{Mix, Workload};
pub use stalls::Stall;
pub(super) use stalls::Stalls;

/// A node that restarts has met the others after this long, in milliseconds.
const MET_MS: u64 = 2_000;
/// End of a fault that has no end yet: far away, without overflow.
const FOREVER_US: u64 = u64::MAX / 4;
/// Both sides notice a cut within this time, in microseconds.
const CUT_US: u64 = 100_000;
/// Timeout of [`Script::ask`], in milliseconds.
const TIMEOUT_MS: u32 = 2_000;
/// Latest deadline of any request, in microseconds.
const ANSWER_US_MAX: u64 = 60_000_000;
/// A flush or a merge of what a script has written is over after this long, in milliseconds.
const JOBS_MS: u64 = 800;
/// The only client of a script.
const CLIENT: u64 = 99;
/// Marks the subscriptions of scripts, as opposed to those of the simulator's own consumers.
const SCRIPTED: u64 = 1 << 63;

/// What a script's client and consumers have received.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    answers: BTreeMap<usize, Response>,
    produced: BTreeMap<u64, Result<Placed, Rejected>>,
    items: BTreeMap<SubscriptionId, Vec<Arc<ChangesItem>>>,
    pub(super) log_items: BTreeMap<SubscriptionId, Vec<LogItem>>,
}

impl Inbox {
    pub(super) fn take_answer(&mut self, request: usize, response: Response) {
        let before = self.answers.insert(request, response);
        assert!(before.is_none(), "request {request} is answered twice");
    }

    pub(super) fn take_produced(&mut self, batch: u64, result: Result<Placed, Rejected>) {
        let before = self.produced.insert(batch, result);
        assert!(before.is_none(), "batch {batch} is answered twice");
    }

    /// The items of a subscription, if a script made it.
    pub(super) fn items_mut(
        &mut self,
        subscription: SubscriptionId,
    ) -> Option<&mut Vec<Arc<ChangesItem>>> {
        self.items.get_mut(&subscription)
    }
}

/// A request in flight; [`Script::wait`] returns its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending(usize);

/// A fault started by [`Script::begin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ongoing(usize);

/// A simulated cluster for a test. The nodes have the ids from 1 on.
pub struct Script {
    world: World,
    next_request: usize,
    /// Number of incidents already checked.
    incidents: usize,
    /// The checkers will judge it.
    is_recorded: bool,
}

impl Script {
    /// Starts a cluster of `nodes` nodes with the keyspace `default`, and waits until it has
    /// formed.
    pub fn new(seed: u64, nodes: u64) -> Self {
        Self::forming(seed, nodes).formed()
    }

    /// As [`Self::new`], with a configured ring whose nodes have the ids from 1 on, and other limits.
    pub fn of_ring(seed: u64, epoch: Epoch, limits: Limits) -> Self {
        let mut script = Self::starting(seed, epoch);
        script.world.settings.limits = limits;
        script.formed()
    }

    /// As [`Self::of_ring`], with the limits and the gossip of real nodes. They take longer to form.
    pub fn as_shipped(seed: u64, epoch: Epoch) -> Self {
        let mut script = Self::starting(seed, epoch);
        script.world.settings.limits = Limits::default();
        script.world.settings.gossip = starling_gossip::GossipConfig::default();
        let is_ready =
            |script: &Self, id| script.is_up(id) && script.core(id).disks().is_complete();
        for _ in 0..60 {
            if script.nodes().all(|id| is_ready(&script, id)) {
                break;
            }
            script.run_ms(500);
        }
        script.formed()
    }

    fn formed(self) -> Self {
        let mut script = self;
        script.run_ms(SETTLE_US / 1000);
        for id in script.nodes() {
            let core = script.core(id);
            assert!(core.is_serving() && core.disks().is_complete(), "node {id}");
        }
        script
    }

    /// As [`Self::new`], with nodes that allow only this data format.
    pub fn in_format(seed: u64, nodes: u64, format: u32) -> Self {
        let mut script = Self::forming(seed, nodes);
        script.world.settings.formats = NodeFormats::at(format);
        script.formed()
    }

    /// As [`Self::new`], with other settings of storage.
    pub fn with_storage(seed: u64, nodes: u64, storage: Config) -> Self {
        let mut script = Self::forming(seed, nodes);
        script.world.settings.storage = storage;
        script.formed()
    }

    /// Restarts a node with other formats, as an upgrade does, and lets it meet the others.
    pub fn restart_with(&mut self, id: u64, formats: NodeFormats) {
        self.crash(id);
        let node = self.index(id);
        self.world.nodes[node].formats = Some(formats);
        self.start(id);
        self.run_ms(MET_MS);
    }

    /// A cluster whose nodes are about to start for the first time.
    pub fn forming(seed: u64, nodes: u64) -> Self {
        Self::starting(seed, crate::ring(nodes))
    }

    fn starting(seed: u64, epoch: Epoch) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let count = epoch.members().len();
        let keyspaces = keyspaces::built_in(count);
        let history = History {
            nodes: epoch.members().iter().map(|member| member.node).collect(),
            partitions: epoch.partitions().count(),
            wall_ms: WALL_MS,
            keyspaces: keyspaces::facts(&epoch, &keyspaces),
            ..History::default()
        };
        let settings = Settings {
            epoch,
            limits: limits(),
            gossip: gossip(),
            storage: Config::default(),
            formats: FORMATS,
        };
        let workload = Workload::new(random.next_u64(), Mix::draw(&mut random));
        let nobody = (count, 0, 0);
        let clients = Clients::new(random.next_u64(), workload, (keyspaces, None), nobody, 0);
        let (seed, trace) = (random.next_u64(), Trace::new(None));
        let mut world = World::new(seed, settings, Plan::default(), clients, history, trace);
        world.inbox = Some(Inbox::default());
        world.begin();
        Self { world, next_request: 0, incidents: 0, is_recorded: false }
    }

    // Time.

    /// True time, in microseconds.
    pub fn now_us(&self) -> u64 {
        self.world.now_us
    }

    /// Time on a correct wall clock, in milliseconds since the Unix epoch.
    pub fn wall_ms(&self) -> u64 {
        WALL_MS + self.world.now_us / 1000
    }

    /// Lets time pass.
    pub fn run_ms(&mut self, ms: u64) {
        let until_us = self.world.now_us + ms * 1000;
        while self.step(until_us) {}
        self.world.now_us = until_us;
    }

    /// Lets time pass until the very event after which something holds.
    ///
    /// # Panics
    /// If that takes more than a minute.
    pub fn run_until(&mut self, holds: impl Fn(&Self) -> bool) {
        let until_us = self.world.now_us + ANSWER_US_MAX;
        while !holds(self) {
            assert!(self.step(until_us), "it never holds");
        }
    }

    /// Simulates the next event up to `until_us`; `false` if there is none.
    fn step(&mut self, until_us: u64) -> bool {
        let stepped = self.world.step(until_us);
        let incidents = &self.world.history.incidents;
        for incident in &incidents[self.incidents..] {
            let is_bug = matches!(
                incident.what,
                IncidentKind::Panicked { .. } | IncidentKind::Unopenable { .. }
            );
            assert!(!is_bug || self.is_recorded, "{incident:?}");
        }
        self.incidents = incidents.len();
        stepped
    }

    // Clients.

    /// A header for a new request.
    pub fn header(&self, timeout_ms: u32) -> Header {
        let request = RequestId { client: CLIENT, sequence: self.next_request as u64 };
        Header { request, attempt: 0, timeout_ms, epoch: 0, observed: 0, until: 0 }
    }

    /// Sends a request to a running node.
    pub fn send(&mut self, id: u64, header: Header, request: Request) -> Pending {
        self.running(id);
        let number = self.next_request;
        self.next_request += 1;
        let connection = ConnectionId(CLIENT);
        let input = Input::Request { connection, id: number as u64, header, request };
        let way_us = self.world.network.way(0);
        let node = self.index(id);
        self.world.at_life(way_us, node, Event::Input(Box::new(input)));
        Pending(number)
    }

    /// Makes a node wait this many microseconds for further batchable inputs, which its core then gets as one batch.
    pub fn gather_inputs(&mut self, id: u64, gathers_us: u64) {
        let node = self.index(id);
        self.world.running(node).gathers_us = gathers_us;
    }

    /// Lets time pass until the answer arrives.
    ///
    /// # Panics
    /// If it never arrives: the node crashed or has a bug.
    pub fn wait(&mut self, pending: Pending) -> Response {
        let until_us = self.world.now_us + ANSWER_US_MAX;
        loop {
            if let Some(answer) = self.inbox().answers.get(&pending.0) {
                return answer.clone();
            }
            assert!(self.step(until_us), "{pending:?} is never answered");
        }
    }

    /// The answer to a request, if it has arrived.
    pub fn answer(&self, pending: Pending) -> Option<&Response> {
        self.inbox().answers.get(&pending.0)
    }

    /// Sends a new request and waits for its answer.
    pub fn ask(&mut self, id: u64, request: Request) -> Response {
        let pending = self.send(id, self.header(TIMEOUT_MS), request);
        self.wait(pending)
    }

    /// Sends a producer's batch to a node. It is lost if that is down.
    pub fn produce(&mut self, id: u64, batch: Batch) -> Pending {
        let number = self.next_request;
        self.next_request += 1;
        let input = Input::Produce { id: number as u64, batch: Box::new(batch) };
        let (way_us, node) = (self.world.network.way(0), self.index(id));
        self.world.at_life(way_us, node, Event::Input(Box::new(input)));
        Pending(number)
    }

    /// What has become of a batch, if it is answered.
    pub fn produced(&self, pending: Pending) -> Option<&Result<Placed, Rejected>> {
        self.inbox().produced.get(&(pending.0 as u64))
    }

    /// Subscribes to the changes of a running node.
    pub fn subscribe(&mut self, id: u64, request: ChangesRequest) -> SubscriptionId {
        let node = self.index(id);
        let inbox = self.world.inbox.as_mut().expect("a script has one");
        let subscription = SubscriptionId(SCRIPTED | inbox.items.len() as u64);
        inbox.items.insert(subscription, Vec::new());
        self.world.input(node, Box::new(Input::Subscribe { subscription, request }));
        subscription
    }

    /// What a subscription has received so far.
    pub fn items(&self, subscription: SubscriptionId) -> &[Arc<ChangesItem>] {
        &self.inbox().items[&subscription]
    }

    /// Subscribes to logs at a running node.
    pub fn subscribe_logs(&mut self, id: u64, request: LogRequest) -> SubscriptionId {
        let node = self.index(id);
        let inbox = self.world.inbox.as_mut().expect("a script has one");
        let subscription = SubscriptionId(SCRIPTED | 1 << 32 | inbox.log_items.len() as u64);
        inbox.log_items.insert(subscription, Vec::new());
        self.world.input(node, Box::new(Input::SubscribeLogs { subscription, request }));
        subscription
    }

    /// What such a subscription has received so far.
    pub fn log_items(&self, subscription: SubscriptionId) -> &[LogItem] {
        &self.inbox().log_items[&subscription]
    }

    fn inbox(&self) -> &Inbox {
        self.world.inbox.as_ref().expect("a script has one")
    }

    /// Moves the nodes so far apart that a round trip between two of them takes this much longer.
    pub fn set_round_trip_ms(&mut self, ms: u64) {
        self.world.network.distance_us = ms * 1000 / 2;
    }

    /// Lets any number of large messages wait for a link, as real nodes do for a request of any size.
    pub fn lengthen_queues(&mut self) {
        self.world.network.queue_bytes_max = u64::MAX;
    }

    // Faults.

    /// Cuts the power of a running node: unsynced data is lost. Its peers notice within a second.
    pub fn crash(&mut self, id: u64) {
        self.running(id);
        let node = self.index(id);
        self.world.nodes[node].down_until_us = FOREVER_US;
        self.world.crash(node);
    }

    /// Stops a node gracefully, and runs until it has ended.
    pub fn stop(&mut self, id: u64) {
        self.running(id);
        let node = self.index(id);
        self.world.nodes[node].down_until_us = FOREVER_US;
        self.world.at_life(0, node, Event::Input(Box::new(Input::Stop)));
        self.run_until(|script| !script.is_up(id));
    }

    /// Starts a node that is down.
    pub fn start(&mut self, id: u64) {
        let node = self.index(id);
        assert!(self.world.nodes[node].running.is_none(), "node {id} runs");
        self.world.nodes[node].down_until_us = 0;
        self.world.boot(node);
    }

    /// Crashes a node and gives it an empty disk.
    pub fn replace_disk(&mut self, id: u64) {
        let node = self.index(id);
        self.world.nodes[node].down_until_us = FOREVER_US;
        self.world.wipe(node);
    }

    /// As [`Self::replace_disk`], but the node keeps what it was told when it joined, so it starts
    /// without asking the others.
    pub(crate) fn replace_storage(&mut self, id: u64) {
        let node = self.index(id);
        let entry = self.world.nodes[node].entry.clone();
        self.replace_disk(id);
        self.world.nodes[node].entry = entry;
    }

    /// Lets these running nodes flush their memtables, and then merge all their tables.
    pub fn merge(&mut self, ids: &[u64]) {
        let nodes: Vec<usize> = ids.iter().map(|&id| self.index(id)).collect();
        for &node in &nodes {
            self.world.running(node).writer.storage_mut().rotate().expect("its disk works");
        }
        self.run_ms(JOBS_MS);
        for &node in &nodes {
            self.world.running(node).writer.storage_mut().request_full_merge();
        }
        self.run_ms(JOBS_MS);
    }

    /// Crashes a node and gives it a copy of its disk, as when it moves to another machine.
    pub fn move_disk(&mut self, id: u64) {
        self.crash(id);
        self.restore_disk(id, self.back_up(id));
    }

    /// The disk of a node.
    pub(crate) fn disk(&self, id: u64) -> &SimDisk {
        &self.world.nodes[self.index(id)].disk
    }

    /// A copy of what a node's disk has synced.
    pub fn back_up(&self, id: u64) -> SimDisk {
        let copy = self.world.nodes[self.index(id)].disk.copy();
        copy.restart(CrashMode::LoseUnsynced);
        copy
    }

    /// Gives a node that is down a [backup](Self::back_up) for its disk.
    pub fn restore_disk(&mut self, id: u64, backup: SimDisk) {
        let node = self.index(id);
        self.world.nodes[node].disk = backup;
    }

    /// Starts a fault, which lasts until [`Self::end`]. A node that it takes down stays down until
    /// [`Self::start`].
    ///
    /// # Panics
    /// If the fault destroys data: that has no end.
    pub fn begin(&mut self, kind: FaultKind) -> Ongoing {
        assert!(!kind.destroys(), "{kind:?}");
        let index = self.world.plan.faults.len();
        let from_us = self.world.now_us - BEGIN_US;
        self.world.plan.faults.push(Fault { from_us, to_us: FOREVER_US, kind });
        self.world.fault_begins(index);
        Ongoing(index)
    }

    /// Makes the disk of a running node so full that not even a small record fits, until
    /// [`Self::end`].
    pub(crate) fn fill_disk(&mut self, id: u64) -> Ongoing {
        let fault = self.begin(FaultKind::Full { node: NodeId(id), room: 1 });
        let node = self.index(id);
        // What the node frees makes no room either.
        self.world.nodes[node].disk.set_capacity(Some(0));
        // The write-ahead log has set some aside.
        let writer = &mut self.world.running(node).writer;
        let (age_ms, record) =
            (writer.age_ms(), || Write::Meta { name: "filler".into(), value: Bytes::new() });
        while writer.storage_mut().commit(vec![record()], Sync::Now, age_ms).is_ok() {}
        fault
    }

    /// Ends a fault.
    pub fn end(&mut self, fault: Ongoing) {
        assert!(self.world.active.contains(&fault.0), "it is over");
        self.world.plan.faults[fault.0].to_us = self.world.now_us - BEGIN_US;
        self.world.fault_ends(fault.0);
    }

    fn end_all(&mut self, ends: impl Fn(&FaultKind) -> bool) {
        for fault in self.world.active.clone() {
            if ends(&self.world.plan.faults[fault].kind) {
                self.end(Ongoing(fault));
            }
        }
    }

    /// Closes the connection of two nodes and blocks all messages between them.
    pub fn cut(&mut self, a: u64, b: u64) {
        for (from, to) in [(a, b), (b, a)] {
            self.begin(FaultKind::Partition(Shape::OneWay(NodeId(from), NodeId(to))));
        }
        let (a, b) = (self.index(a), self.index(b));
        self.world.disconnect(a, b, CUT_US);
    }

    /// Cuts a node off from all others.
    pub fn isolate(&mut self, id: u64) {
        for other in self.nodes().filter(|&other| other != id) {
            self.cut(id, other);
        }
    }

    /// Ends all cuts and partitions.
    pub fn heal(&mut self) {
        self.end_all(|kind| matches!(kind, FaultKind::Partition(_)));
    }

    /// Sets a node's wall clock this far ahead of the true time, in milliseconds.
    pub fn skew(&mut self, id: u64, skew_ms: i64) {
        let id = NodeId(id);
        self.end_all(|kind| matches!(kind, FaultKind::Skew { node, .. } if *node == id));
        if skew_ms != 0 {
            self.begin(FaultKind::Skew { node: id, skew_ms });
        }
    }

    // What nodes hold.

    /// The ids of all nodes.
    pub fn nodes(&self) -> RangeInclusive<u64> {
        1..=self.world.nodes.len() as u64
    }

    /// Whether a node runs.
    pub fn is_up(&self, id: u64) -> bool {
        self.world.nodes[self.index(id)].running.is_some()
    }

    /// The core of a running node.
    pub fn core(&self, id: u64) -> &Core {
        &self.running(id).core
    }

    /// The storage of a running node.
    pub fn storage(&self, id: u64) -> &Storage {
        self.running(id).writer.storage()
    }

    /// The events, changes, hints and keyspaces of a running node.
    pub fn replica(&self, id: u64) -> Replica {
        let replica =
            Replica::of_node(self.core(id), self.storage(id), self.world.history.partitions);
        assert_eq!(replica.unreadable, None, "node {id}");
        replica
    }

    fn index(&self, id: u64) -> usize {
        self.world.index_of(NodeId(id))
    }

    fn running(&self, id: u64) -> &Running {
        let running = self.world.nodes[self.index(id)].running.as_ref();
        running.unwrap_or_else(|| panic!("node {id} is down"))
    }
}
