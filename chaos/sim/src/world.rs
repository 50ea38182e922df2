//! [`World`]: the event queue of a run, and the state that events change.
//!
//! Invariants:
//!
//! - Events happen in the order of (time, number) and in no other. All randomness comes from
//!   streams of the seed.
//! - A node's state changes at once. What follows from that takes simulated time: storage work,
//!   messages and clients.
//! - Events for an earlier process of a node are dropped; events for a paused node wait until it
//!   resumes.
//!
//! `outputs.rs` carries out what a core says, and `lanes.rs` what it asks of storage.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::Stamp;
use starling_core::keyspaces::DEFAULT_KEYSPACE;
use starling_core::types::{Input, Instant, Now};
use starling_storage::{Disk, SimDisk};

use super::clients::Clients;
use super::consumers::Consumer;
use super::erasures::ErasureClients;
use super::event::{Event, describe};
use super::expiry::ExpiryClients;
use super::indexes::Indexes;
use super::members::Group;
use super::moves::{RingOperator, first_ring};
use super::network::Network;
use super::node::{Node, Running, Settings};
use super::operator::Alteration;
use super::plan::Plan;
use super::protocol::Watch;
use super::queues::QueueClients;
use super::script::{Inbox, Stalls};
use super::topics::TopicClients;
use super::trace::Trace;
use super::transactions::TransactionClients;
use crate::history::{History, Sample};

/// The wall clock when a run begins, in milliseconds since the Unix epoch.
pub(super) const WALL_MS: u64 = 1_700_000_000_000;
/// The true time when a run begins; the times of faults count from here.
pub(crate) const BEGIN_US: u64 = 1_000_000;
const SAMPLE_INTERVAL_US: u64 = 500_000;
/// Shortest and longest time until a connection repeats a blocked message, in microseconds.
const REPEAT_US: (u64, u64) = (20_000, 200_000);
/// Events within this time go to the `soon` queue, in microseconds.
const SOON_US: u64 = 10_000;

/// Time and number of each event, packed into one integer for fast comparison, and its slot.
type Queue = BinaryHeap<Reverse<(u128, usize)>>;

fn time_of(order: u128) -> u64 {
    u64::try_from(order >> 64).expect("it was made of one")
}

/// A simulated time, for the state machines of the client library.
pub(super) fn instant(us: u64) -> starling_client_core::Instant {
    starling_client_core::Instant(Duration::from_micros(us))
}

/// One of these nodes.
pub(super) fn any_of(nodes: &[usize], random: &mut ChaCha8Rng) -> usize {
    nodes[random.random_range(0..nodes.len())]
}

struct Scheduled {
    node: usize,
    /// The life of the node that the event is for; `None` for any.
    life: Option<u64>,
    event: Event,
}

/// Stands for the node in events of the whole cluster.
pub(super) const NOBODY: usize = usize::MAX;

/// A cluster, its clients, and its faults.
pub(super) struct World {
    pub(super) now_us: u64,
    /// For everything without a stream of its own.
    pub(super) random: ChaCha8Rng,
    pub(super) settings: Settings,
    pub(super) plan: Plan,
    /// Indexes of the active faults.
    pub(super) active: Vec<usize>,
    pub(super) nodes: Vec<Node>,
    /// The nodes that have joined and not ended for good: those that clients may know of.
    pub(super) in_service: Vec<usize>,
    pub(super) network: Network,
    pub(super) clients: Clients,
    pub(super) consumers: Vec<Consumer>,
    pub(super) group: Group,
    pub(super) topics: TopicClients,
    pub(super) expiry: ExpiryClients,
    pub(super) erasures: ErasureClients,
    pub(super) queues: QueueClients,
    pub(super) transactions: TransactionClients,
    pub(super) indexes: Indexes,
    pub(super) alterations: Vec<Alteration>,
    pub(super) ring_operator: RingOperator,
    /// When a disk was last replaced, unless all replicas have been equal since.
    pub(super) wiped_us: Option<u64>,
    /// When a consumer last moved on, or a member sent more than a heartbeat.
    pub(super) consumed_at_us: u64,
    pub(super) history: History,
    pub(super) trace: Trace,
    /// Most events happen soon; a heap of their own stays small.
    soon: Queue,
    later: Queue,
    slots: Vec<Option<Scheduled>>,
    free: Vec<usize>,
    next_event: u64,
    deferred: Vec<(usize, Scheduled)>,
    /// Messages sent between nodes.
    pub(super) messages: u64,
    /// Those of them that are about the ring.
    pub(super) ring_messages: u64,
    /// Packets of gossip, which are not among the messages.
    pub(super) gossip_packets: u64,
    /// Node and life that began each push-pull, by its number.
    pub(super) exchanges: BTreeMap<u64, (usize, u64)>,
    /// Keyspaces whose ids are not in the history yet, because no node knows them.
    pub(super) unnoted: Vec<String>,
    /// Answers for a script; `None` if clients are simulated.
    pub(super) inbox: Option<Inbox>,
    pub(super) stalls: Stalls,
    pub(super) watch: Watch,
    /// The epoch in which a node first acked a stamp. It answers retries from memory.
    pub(super) first_acks: BTreeMap<(usize, Stamp), u64>,
}

impl World {
    /// A cluster without running nodes.
    pub(super) fn new(
        seed: u64,
        settings: Settings,
        plan: Plan,
        clients: Clients,
        mut history: History,
        trace: Trace,
    ) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let network =
            Network::new(history.nodes.len(), ChaCha8Rng::seed_from_u64(random.next_u64()));
        let node = |&id| Node::new(id, SimDisk::new(random.next_u64()));
        let nodes = history.nodes.iter().map(node).collect();
        let made = history.keyspaces.keys().filter(|name| *name != DEFAULT_KEYSPACE);
        let unnoted = made.cloned().collect();
        history.note_ring(1, first_ring(&history));
        let mut ring_operator = RingOperator::default();
        ring_operator.is_planned = plan.changes_ring();
        Self {
            now_us: BEGIN_US,
            random,
            settings,
            plan,
            active: Vec::new(),
            nodes,
            in_service: (0..history.nodes.len()).collect(),
            network,
            clients,
            consumers: Vec::new(),
            group: Group::default(),
            topics: TopicClients::default(),
            expiry: ExpiryClients::default(),
            erasures: ErasureClients::default(),
            queues: QueueClients::default(),
            transactions: TransactionClients::default(),
            indexes: Indexes::default(),
            alterations: Vec::new(),
            ring_operator,
            wiped_us: None,
            consumed_at_us: 0,
            history,
            trace,
            soon: Queue::new(),
            later: Queue::new(),
            slots: Vec::new(),
            free: Vec::new(),
            next_event: 0,
            deferred: Vec::new(),
            messages: 0,
            ring_messages: 0,
            gossip_packets: 0,
            exchanges: BTreeMap::new(),
            unnoted,
            inbox: None,
            stalls: Stalls::default(),
            watch: Watch::default(),
            first_acks: BTreeMap::new(),
        }
    }

    /// Schedules an event for a node, whichever life it is in by then.
    pub(super) fn at(&mut self, after_us: u64, node: usize, event: Event) {
        self.schedule(after_us, Scheduled { node, life: None, event });
    }

    /// Schedules an event for the node's current life.
    pub(super) fn at_life(&mut self, after_us: u64, node: usize, event: Event) {
        let life = Some(self.nodes[node].life);
        self.schedule(after_us, Scheduled { node, life, event });
    }

    fn schedule(&mut self, after_us: u64, scheduled: Scheduled) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(scheduled);
        let number = self.next_number();
        let queue = if after_us < SOON_US { &mut self.soon } else { &mut self.later };
        let order = u128::from(self.now_us + after_us) << 64 | u128::from(number);
        queue.push(Reverse((order, slot)));
    }

    /// A number that is unique in the run.
    pub(super) fn next_number(&mut self) -> u64 {
        self.next_event += 1;
        self.next_event - 1
    }

    /// Any node in service.
    pub(super) fn any_node(&mut self) -> usize {
        any_of(&self.in_service, &mut self.random)
    }

    /// Starts all nodes, and schedules faults and samples.
    pub(super) fn begin(&mut self) {
        for node in 0..self.nodes.len() {
            self.nodes[node].booting = true;
            self.at(0, node, Event::Boot);
        }
        for index in 0..self.plan.faults.len() {
            let (from_us, to_us) = (self.plan.faults[index].from_us, self.plan.faults[index].to_us);
            self.at(from_us, NOBODY, Event::FaultBegins(index));
            self.at(to_us, NOBODY, Event::FaultEnds(index));
        }
        self.at(SAMPLE_INTERVAL_US, NOBODY, Event::Sample);
    }

    /// Lets simulated time pass until `until_us`.
    pub(super) fn run_until(&mut self, until_us: u64) {
        while self.step(until_us) {}
        self.now_us = self.now_us.max(until_us);
    }

    /// Simulates the next event up to `until_us`; `false` if there is none.
    pub(super) fn step(&mut self, until_us: u64) -> bool {
        let mut timer: Option<(u64, usize)> = None;
        for (index, node) in self.nodes.iter().enumerate() {
            if let Some(running) = &node.running
                && !node.paused
                && let Some(at) = running.timer_us
                && timer.is_none_or(|(first, _)| at < first)
            {
                timer = Some((at, index));
            }
        }
        let (soon, later) = (self.soon.peek().copied(), self.later.peek().copied());
        // `Reverse`: the greater one is earlier.
        let (queue, first) =
            if soon < later { (&mut self.later, later) } else { (&mut self.soon, soon) };
        let event_at = first.map(|Reverse((order, _))| time_of(order));
        if let Some((at, index)) = timer
            && event_at.is_none_or(|event_at| at < event_at)
        {
            if at > until_us {
                return false;
            }
            self.now_us = self.now_us.max(at);
            self.trace.note(self.now_us, index as u64, 17, 0, || "timeout".to_owned());
            self.input(index, Box::new(Input::Timeout));
            return true;
        }
        if event_at.is_none_or(|at| at > until_us) {
            return false;
        }
        let Some(Reverse((order, slot))) = queue.pop() else { return false };
        let at = time_of(order);
        let scheduled = self.slots[slot].take().expect("a scheduled event is there");
        self.free.push(slot);
        self.now_us = self.now_us.max(at);
        self.dispatch(scheduled);
        true
    }

    fn dispatch(&mut self, scheduled: Scheduled) {
        let Scheduled { node, life, event } = scheduled;
        if node == NOBODY {
            self.note(node, &event);
            self.happen_to_world(event);
            return;
        }
        if life.is_some_and(|life| life != self.nodes[node].life) {
            return;
        }
        if self.nodes[node].paused && !matches!(event, Event::Boot) {
            self.deferred.push((node, Scheduled { node, life, event }));
            return;
        }
        let Some(event) = self.stalls.pass(node, event) else { return };
        self.note(node, &event);
        if matches!(event, Event::Boot) {
            self.boot(node);
        } else if self.nodes[node].running.is_some() {
            self.happen(node, event);
        }
    }

    fn note(&mut self, node: usize, event: &Event) {
        let (kind, mark) = (event.kind(), event.mark());
        let id = if node == NOBODY { 0 } else { node as u64 + 1 };
        self.trace.note(self.now_us, id, kind, mark, || describe(event));
    }

    /// Schedules the events that waited for a paused node.
    pub(super) fn resume(&mut self, node: usize) {
        let deferred = std::mem::take(&mut self.deferred);
        let (now, later) = deferred.into_iter().partition(|(of, _)| *of == node);
        self.deferred = later;
        let now: Vec<(usize, Scheduled)> = now;
        for (_, scheduled) in now {
            self.schedule(0, scheduled);
        }
    }

    pub(super) fn now(&self, node: usize) -> Now {
        let skew_us = self.skew_us(node);
        let wall_us = (WALL_MS * 1000 + self.now_us).saturating_add_signed(skew_us);
        Now { mono: Instant(self.now_us), wall_ms: wall_us / 1000 }
    }

    fn happen_to_world(&mut self, event: Event) {
        match event {
            Event::FaultBegins(index) => self.fault_begins(index),
            Event::FaultEnds(index) => self.fault_ends(index),
            Event::LinkDies { a, b, connection } => {
                let same = self.network.connection(a, b) == Some(connection);
                if same && self.network.is_broken(a, b) {
                    self.disconnect(a, b, 50_000);
                }
            }
            Event::ClientActs(client) => self.client_acts(client),
            Event::ConsumerActs(index) => self.consumer_acts(index),
            Event::MemberActs(index) => self.member_acts(index),
            Event::OperatorActs(index) => self.operator_acts(index),
            Event::RingOperatorActs => self.ring_operator_acts(),
            Event::TopicClientsAct => self.topic_clients_act(),
            Event::ExpiryClientsAct => self.expiry_clients_act(),
            Event::ErasureClientsAct => self.erasure_clients_act(),
            Event::TransactionClientsAct => self.transaction_clients_act(),
            Event::QueueClientsAct => self.queue_clients_act(),
            Event::IndexClientsAct => self.index_clients_act(),
            Event::ChangeBegins(index) => self.begin_change(index),
            Event::ClientAlarm(client) => self.client_alarm(client),
            Event::Answered { operation, response } => match self.inbox.as_mut() {
                Some(inbox) => inbox.take_answer(operation, *response),
                None => self.client_is_answered(operation, *response),
            },
            Event::Sample => {
                self.sample();
                self.look_after_wipe();
                self.at(SAMPLE_INTERVAL_US, NOBODY, Event::Sample);
            }
            _ => unreachable!("events of nodes have a node"),
        }
    }

    /// Notes whether retention has begun to drop a node's changes. It is called at every sample,
    /// and before a process ends.
    pub(super) fn note_trimmed(&mut self, node: usize) {
        let Node { id, running: Some(running), .. } = &self.nodes[node] else { return };
        if 1 < running.writer.storage().change_range().0 {
            let before = self.history.samples.iter().rfind(|sample| sample.node == *id);
            self.history.trimmed.entry(*id).or_insert(before.map_or(0, |sample| sample.at_us));
        }
    }

    /// Notes the keyspaces that have given way since the last call, if the node's disk is full. It is
    /// called at every sample, before the disk's capacity changes, and before a process ends.
    pub(super) fn note_given_way(&mut self, node: usize) {
        let Node { id, disk, running: Some(running), .. } = &mut self.nodes[node] else { return };
        // Only the fault that fills a disk limits it.
        let is_full = disk.free().is_ok_and(|bytes| bytes < u64::MAX);
        for (&keyspace, &files) in running.writer.storage().given_way() {
            let before = running.given_way.insert(keyspace, files);
            if is_full && before != Some(files) {
                self.history.given_way.insert((*id, keyspace));
            }
        }
    }

    pub(super) fn sample(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.note_trimmed(node));
        (0..self.nodes.len()).for_each(|node| self.note_given_way(node));
        for node in &self.nodes {
            if let Some(running) = &node.running {
                self.history.samples.push(Sample {
                    at_us: self.now_us,
                    node: node.id,
                    in_flight: running.core.in_flight(),
                    operations: running.core.operations(),
                    storage_waiting: running.writes.len() + running.reads_waiting,
                });
            }
        }
    }

    fn happen(&mut self, node: usize, event: Event) {
        match event {
            Event::Input(input) => self.input(node, input),
            Event::Arrival { from, connection, input } => {
                if self.network.connection(from, node) != Some(connection) {
                    return;
                }
                if matches!(*input, Input::Peer { .. }) && self.network.is_blocked(from, node) {
                    let after_us = self.random.random_range(REPEAT_US.0..REPEAT_US.1);
                    self.at(after_us, node, Event::Arrival { from, connection, input });
                } else {
                    self.input(node, input);
                }
            }
            Event::PeerGone(peer) => {
                // If they have a new connection by now, the peer is not gone.
                if self.network.connection(node, peer).is_none() {
                    let peer = self.nodes[peer].id;
                    self.input(node, Box::new(Input::PeerDisconnected { peer }));
                }
            }
            Event::Batch => self.carry_out(node),
            Event::Commit => self.commit(node),
            Event::Committed(answers) => self.committed(node, answers),
            Event::Read(ticket, request) => self.read(node, ticket, *request),
            Event::Sync => self.sync(node),
            Event::Work => self.look_for_work(node),
            Event::Step => self.step_job(node),
            Event::Finish => self.finish_job(node),
            Event::Dial(peer) => self.dial(node, peer),
            Event::IndexTasks(tell) => {
                tell();
                self.run_index_tasks(node);
            }
            Event::Restart => self.crash(node),
            _ => unreachable!("events of the world have no node"),
        }
    }

    pub(super) fn running(&mut self, node: usize) -> &mut Running {
        self.nodes[node].running.as_mut().expect("the node runs")
    }
}
