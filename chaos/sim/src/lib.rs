//! The deterministic simulator: the real core, gossip and storage of every node, in one thread, on
//! simulated disks, networks and clocks, under faults drawn from a seed.
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! Invariants:
//!
//! - The same seed and settings give the same run, byte for byte; [`Run::trace_hash`] shows it.
//! - Nothing asks the system for time or randomness during a run; a tripwire in the program checks
//!   this.
//! - A run has a safety phase with faults and load, and a liveness phase in which both have stopped
//!   and everything must heal.
//!
//! [`workload`] draws the requests of clients. [`run`] sends them to a simulated cluster and
//! records a [`history`], [`check`] judges it by `GUARANTEES.md`, and [`report`] shows it.
//! Histories of real clusters are recorded, judged and shown in the same way, by `starling-chaos`.
//! A test that drives a cluster by a [`Script`] makes its own assertions.
//!
//! The models are `TigerBeetle`'s VOPR and `FoundationDB`'s simulation.

pub mod accounts;
mod acks;
pub mod check;
mod clients;
mod consumers;
mod damage;
mod ending;
mod erasures;
mod event;
mod expiry;
mod faults;
mod floors;
pub mod history;
mod indexes;
mod keyspaces;
mod lanes;
mod members;
mod moves;
mod network;
mod node;
mod operator;
mod outputs;
pub mod plan;
mod protocol;
mod queues;
pub mod report;
mod requests;
pub mod scale;
mod script;
pub mod shrink;
mod topics;
mod trace;
mod transactions;
pub mod trials;
pub mod workload;
mod world;

use std::cell::Cell;
use std::io::Write;

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::NodeId;
use starling_core::limits::Limits;
use starling_ring::{Epoch, Member, Partitions};
use starling_storage::{Config, Disk};
use starling_wire::KeyspaceSettings;

use clients::Clients;
use history::History;
use plan::{Machines, Plan, Profile};
use trace::Trace;
use transactions::ListLoad;
use workload::{Mix, Workload};
use world::World;

pub use script::{Ongoing, Pending, Script, Stall};
pub(crate) use world::BEGIN_US;

/// Partitions of the simulated ring.
const PARTITIONS: u32 = 32;
/// Time for the cluster to form before load begins, in microseconds.
const SETTLE_US: u64 = 1_500_000;
/// Most operations that memory is reserved for in advance.
const OPERATIONS_MAX: usize = 1 << 20;
/// Clients per node.
const CLIENTS_PER_NODE: u64 = 6;

/// What to simulate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Everything random in the run comes from this seed.
    pub seed: u64,
    /// Number of nodes. In the profiles `ring`, `topics`, `expiry`, `erasures`, `jobs`, `lists` and `indexes`, some seeds begin with fewer.
    /// In `machines`, it is rounded up to fill them.
    pub nodes: u64,
    /// Duration of load and faults, in microseconds of simulated time.
    pub duration_us: u64,
    /// Kinds of faults.
    pub profile: Profile,
    /// Operations per simulated second and node.
    pub operations_per_second: u64,
    /// The faults; `None` draws them from the seed.
    pub plan: Option<Plan>,
}

impl Settings {
    /// The default run for a seed: 5 nodes and 20 seconds of all faults.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            nodes: 5,
            duration_us: 20_000_000,
            profile: Profile::All,
            operations_per_second: 200,
            plan: None,
        }
    }

    /// Writes and rounds about tombstones repair logs in passing, which hides bugs. So in a quiet
    /// run rounds are rare, and clients stop while faults go on.
    fn is_quiet(&self) -> bool {
        self.seed.is_multiple_of(4)
    }

    /// Appends make cuts frequent, which hides bugs of logs that are seldom cut. So only three runs
    /// in five have them.
    fn has_appends(&self) -> bool {
        self.seed % 5 < 3
    }

    /// Whether there are keyspaces whose values expire.
    fn has_expiry(&self) -> bool {
        self.profile == Profile::Expiry || self.profile == Profile::All && self.seed % 17 < 3
    }

    /// Whether there are keyspaces whose keys are erased. The remainders are those of no seed that was
    /// kept before erasures joined the load.
    fn has_erasures(&self) -> bool {
        self.profile == Profile::Erasures
            || self.profile == Profile::Jobs && 3 <= self.seed % 5
            || self.profile == Profile::All && [6, 15, 21].contains(&(self.seed % 23))
    }

    /// Whether the profile has clients of its own, and the usual ones only keep the nodes in use.
    fn has_own_load(&self) -> bool {
        matches!(
            self.profile,
            Profile::Topics
                | Profile::Expiry
                | Profile::Erasures
                | Profile::Jobs
                | Profile::Lists
                | Profile::Indexes
        )
    }

    /// What clients do to lists. Updates are a part of the usual load.
    fn list_load(&self) -> Option<ListLoad> {
        if self.profile == Profile::Lists {
            Some(ListLoad::Transactions)
        } else {
            (!self.has_own_load()).then_some(ListLoad::Updates)
        }
    }

    /// Whether the ring changes, and may begin small.
    fn changes_ring(&self) -> bool {
        self.profile.changes_ring()
            || matches!(
                self.profile,
                Profile::Expiry
                    | Profile::Erasures
                    | Profile::Jobs
                    | Profile::Lists
                    | Profile::Indexes
                    | Profile::Machines
            ) && self.seed % 11 < 5
    }

    /// Operations per second of the usual clients.
    fn operations_of_all_nodes(&self) -> u64 {
        let share = if self.has_own_load() { 20 } else { 1 };
        self.operations_per_second.saturating_mul(self.nodes) / share
    }

    fn machines(&self) -> Option<Machines> {
        (self.profile == Profile::Machines).then(|| Machines::of(self.seed, self.nodes))
    }

    /// The ring at the start.
    fn first_ring(&self) -> Epoch {
        let ring = ring(self.founders());
        let Some(machines) = self.machines() else { return ring };
        let zoned = |it: &Member| Member { zone: machines.zone_of(it.node), ..it.clone() };
        let ring = Epoch::new(1, ring.partitions(), ring.members().iter().map(zoned).collect());
        let ring = ring.expect("members are distinct");
        if machines.is_rebalanced { ring } else { ring.evenly() }
    }

    /// The number of nodes at the start.
    fn founders(&self) -> u64 {
        if let Some(machines) = self.machines() {
            return machines.nodes();
        }
        match self.seed % 7 {
            _ if !self.changes_ring() => self.nodes,
            0 => 1,
            1 | 2 => self.nodes.min(3),
            3 => self.nodes.min(4),
            _ => self.nodes,
        }
    }

    /// How long each step of a change of the ring takes at least. Long ones give faults time.
    fn move_poll_ms(&self) -> u64 {
        [50, 100, 200, 400, 50, 100, 200, 800, 50, 100, 200, 400, 1_500]
            [usize::try_from(self.seed % 13).expect("it is small")]
    }

    /// The faults of the run.
    pub fn plan(&self) -> Plan {
        self.plan.clone().unwrap_or_else(|| {
            let (begin_us, end_us) = (SETTLE_US, SETTLE_US + self.duration_us);
            let (seed, nodes) = (self.seed ^ 0x706c_616e, self.founders());
            // One in nine runs of these profiles shows that a change alone makes no request fail.
            let has_faults = !(self.changes_ring() || self.has_own_load()) || self.seed % 9 != 1;
            let profile = if has_faults { self.profile } else { Profile::Calm };
            let mut plan = Plan::draw(seed, profile, nodes, begin_us, end_us);
            if let Some(machines) = self.machines() {
                machines.widen(&mut plan, seed.rotate_left(32), (begin_us, end_us));
            }
            if self.changes_ring()
                || self.profile == Profile::All && [5, 8].contains(&(self.seed % 11))
            {
                let poll_us = 1000 * self.move_poll_ms();
                plan.add_changes(!seed, (nodes, has_faults), poll_us, (begin_us, end_us));
            }
            plan
        })
    }
}

/// The result of a simulation.
#[derive(Debug)]
pub struct Run {
    /// What the checkers judge.
    pub history: History,
    /// The faults as they happened: with those that were aimed at a change of the ring, and on the
    /// nodes that were there.
    pub plan: Plan,
    /// Equal for equal runs.
    pub trace_hash: u64,
    /// Number of simulated events.
    pub events: u64,
    /// Whether the whole trace was written.
    pub trace_written: bool,
    /// Simulated time, in microseconds.
    pub simulated_us: u64,
    /// The names of the files of tables and change logs at the end, on all nodes.
    pub files: Vec<String>,
}

thread_local! {
    static INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread is simulating: then nothing may ask the system for time or randomness.
pub fn is_inside() -> bool {
    INSIDE.get()
}

/// Runs a simulation. Writes one line per event to `trace`, if given.
///
/// # Panics
/// If there are no nodes or more than 1,000.
pub fn run(settings: &Settings, trace: Option<Box<dyn Write + Send>>) -> Run {
    let (has_appends, has_expiry) = (settings.has_appends(), settings.has_expiry());
    let has_erasures = settings.has_erasures();
    let has_queues = settings.profile == Profile::Jobs;
    let tuning = Tuning {
        has_appends,
        has_expiry,
        has_erasures,
        has_queues,
        lists: settings.list_load(),
        ..Tuning::default()
    };
    run_with(settings, trace, &tuning)
}

/// What a trial sets instead of leaving it to the seed.
#[derive(Debug, Default)]
struct Tuning {
    /// Changes the settings of storage that were drawn.
    storage: Option<fn(&mut Config)>,
    /// The only keyspace that clients create and keep.
    keyspace: Option<KeyspaceSettings>,
    /// Clients append, also to a conditional-only keyspace.
    has_appends: bool,
    /// There are keyspaces whose values expire, and their clients.
    has_expiry: bool,
    /// There are keyspaces whose keys are erased, and their clients.
    has_erasures: bool,
    /// There are work queues, and their clients.
    has_queues: bool,
    /// There are lists, and clients that append to them.
    lists: Option<ListLoad>,
    /// Replaces the time for which the statuses of transactions stay.
    status_age_ms: Option<u64>,
    /// The cluster keeps this earlier data format.
    format: Option<u32>,
}

fn run_with(settings: &Settings, trace: Option<Box<dyn Write + Send>>, tuning: &Tuning) -> Run {
    let _inside = Inside::enter();
    let mut random = ChaCha8Rng::seed_from_u64(settings.seed);
    let mut world = draw_world(settings, tuning, &mut random, Trace::new(trace));
    if let Some(tune) = tuning.storage {
        tune(&mut world.settings.storage);
    }
    if settings.has_own_load() {
        topics::tune_storage(&mut world.settings.storage, &mut random);
    }
    if tuning.has_expiry {
        world.start_expiry(random.next_u64());
    }
    if tuning.has_erasures {
        world.start_erasures();
    }
    if tuning.has_queues {
        world.start_queues();
    }
    if settings.profile == Profile::Indexes {
        world.start_indexes(settings.duration_us);
    }
    if let Some(age_ms) = tuning.status_age_ms {
        world.settings.limits.status_age_ms = age_ms;
    }
    if let Some(load) = tuning.lists {
        world.start_transactions(load);
    }
    if settings.profile == Profile::Topics {
        // The keyspaces exist before faults begin.
        world.start_topics(random.next_u64(), SETTLE_US / 2);
    }
    if tuning.has_appends {
        world.clients.begin_appends();
    }
    simulate(settings, &mut random, world)
}

/// Marks the thread as simulating until dropped.
struct Inside;

impl Inside {
    fn enter() -> Self {
        INSIDE.set(true);
        Self
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        INSIDE.set(false);
    }
}

/// A ring of nodes with the ids from 1 on.
fn ring(nodes: u64) -> Epoch {
    let partitions = Partitions::new(PARTITIONS).expect("a power of two");
    let member = |id| Member { node: NodeId(id), zone: String::new(), weight: 1 };
    let members = (1..=nodes).map(member).collect();
    Epoch::new(1, partitions, members).expect("members are distinct")
}

fn draw_world(
    settings: &Settings,
    tuning: &Tuning,
    random: &mut ChaCha8Rng,
    trace: Trace,
) -> World {
    assert!((1..=1_000).contains(&settings.nodes));
    let plan = settings.plan();
    let epoch = settings.first_ring();
    let nodes = epoch.members().len();
    let mut keyspaces = match tuning.keyspace.clone() {
        Some(keyspace) => [keyspaces::built_in(nodes), vec![keyspace]].concat(),
        None if settings.has_own_load() => keyspaces::built_in(nodes),
        None => keyspaces::draw(random, nodes),
    };
    keyspaces.extend(tuning.has_appends.then(|| keyspaces::draw_streams(random, nodes)));
    let shed = keyspaces::draw_shed(random, nodes);
    let known = [&keyspaces[..], &[keyspaces::of_groups(nodes)]].concat();
    // Reserve memory for about all operations: a record has some hundred bytes and should not be
    // moved repeatedly.
    let per_second = settings.operations_of_all_nodes();
    let operations = per_second.saturating_mul(settings.duration_us) / 1_000_000;
    let operations =
        usize::try_from(operations).map_or(OPERATIONS_MAX, |it| it.min(OPERATIONS_MAX));
    let history = History {
        operations: Vec::with_capacity(operations),
        tails: Vec::with_capacity(2 * operations),
        nodes: epoch.members().iter().map(|member| member.node).collect(),
        partitions: PARTITIONS,
        wall_ms: world::WALL_MS,
        keyspaces: keyspaces::facts(&epoch, &known),
        only_queues: plan.only_fills_queues(),
        is_harmless: plan.is_harmless(),
        ..History::default()
    };
    let limits = if settings.is_quiet() { node::quiet_limits() } else { node::limits() };
    let mut storage = node::storage_config(random);
    if plan.changes_ring() && plan.is_harmless() {
        // Merges of such small tables hold up commits, which is a fault.
        storage.memtable_bytes_max = 4 << 20;
    }
    let node_settings = node::Settings {
        epoch,
        limits: Limits { move_poll_ms: settings.move_poll_ms(), ..limits },
        gossip: node::gossip(),
        storage,
        formats: tuning.format.map_or(node::FORMATS, starling_core::format::NodeFormats::at),
    };
    let mix = Mix::draw(random);
    let workload = Workload::new(random.next_u64(), mix);
    let clients = Clients::new(
        random.next_u64(),
        workload,
        (keyspaces, shed),
        (
            history.nodes.len(),
            usize::try_from(settings.nodes * CLIENTS_PER_NODE).expect("nodes are few"),
            per_second,
        ),
        SETTLE_US + settings.duration_us * 2 / 3,
    );
    World::new(random.next_u64(), node_settings, plan, clients, history, trace)
}

fn simulate(settings: &Settings, random: &mut ChaCha8Rng, mut world: World) -> Run {
    let (start_us, is_quiet) = (world.now_us, settings.is_quiet());
    world.begin();
    world.run_until(start_us + SETTLE_US);
    world.start_clients();
    world.start_consumers(settings.duration_us, is_quiet);
    world.start_operator(settings.duration_us);
    world.start_ring_operator();
    world.start_group(random.random_range(0..=settings.duration_us / 2));
    if is_quiet {
        world.run_until(start_us + SETTLE_US + settings.duration_us * 2 / 3);
        world.clients.stopped = true;
    }
    world.run_until(start_us + SETTLE_US + settings.duration_us);
    world.end();
    let trace_written = world.trace.finish();
    let listed =
        world.nodes.iter().flat_map(|it| ["changes", "tables"].map(|dir| it.disk.list(dir)));
    Run {
        files: listed.flatten().flatten().collect(),
        trace_hash: world.trace.hash(),
        events: world.trace.events(),
        trace_written,
        simulated_us: world.now_us - start_us,
        history: world.history,
        plan: world.plan,
    }
}
