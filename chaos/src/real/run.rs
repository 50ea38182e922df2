//! [`run`]: a cluster of real nodes, from its first start to the verdict.
//!
//! 1. The nodes start behind the proxy and become complete; the keyspaces are created.
//! 2. Sessions send requests, consumers follow every change log, and the schedule causes faults.
//! 3. All faults end. Within a limit the ring must be settled, all nodes must be complete, no hint
//!    may be pending, and all home replicas must be equal.
//! 4. Everything written is read once more. The nodes idle for a while, and are stopped; their
//!    final state is read from their disks.
//! 5. The checkers judge.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use rand::TryRng;
use rand::rngs::SysRng;
use starling_client::{Client, ClientConfig, ClientError, ErrorCode, NodeStatus, RingStatus};
use starling_clock::{NodeId, Stamp};
use starling_core::groups::records;
use starling_ring::Epoch;
use starling_sim::check::check;
use starling_sim::history::{Equal, IncidentKind, KeyspaceFacts, Ledger, TopicHistory};
use starling_sim::report::{NodeSample, NodeState};
use starling_storage::KeyspaceId;
use starling_wire::Liveness;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet, LocalSet, spawn_local};

use super::cluster::{Cluster, epoch_of};
use super::firewall::Firewall;
use super::judge::{self, Seen};
use super::kafka::Kafka;
use super::load::Load;
use super::nemesis::{Kind, MACHINES};
use super::proxy::Proxy;
use super::recorder::Recorder;
use super::settings::Settings;
use super::tails::{Mirror, follow};
use super::time::{Clock, micros};
use super::verdict::Verdict;
use super::watch::{Findings, Gauge, STATUS_TIMEOUT, is_well, state_of};
use super::workers::{self, WorkerSettings, Workers};
use super::workload::WorkloadKind;
use super::{consumers, groups, replicas, rings, transfers};
use crate::processes::{HARNESS_TIMEOUT, HarnessError, ProcessCluster, free_addresses, io_error};

/// Nodes compare replicas often, and flush and merge within a minute.
pub(crate) const NODE_SETTINGS: &str = "\
[limits]
anti_entropy_interval_ms = 2000

[storage]
memtable_bytes = 131072
";
/// Interval of the main loop.
const TICK: Duration = Duration::from_millis(25);
/// Interval of samples of the nodes, in microseconds.
const SAMPLE_US: u64 = 1_000_000;
/// Time for all replicas to become equal after the last fault, on a machine that is also busy
/// otherwise.
const HEAL: Duration = Duration::from_mins(2);
/// Timeout of requests about the ring, which may wait for members that are down.
const RING_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the nodes idle, to see what they do without requests.
const REST: Duration = Duration::from_secs(5);
/// The same after the workers of the HTTP clients. It outlasts the default session of their group members.
const REST_AFTER_WORKERS: Duration = Duration::from_secs(14);
/// When a disk is replaced, replicas may lack events newer than this many samples.
const MARKS: usize = 3;

/// Runs a cluster and judges it.
///
/// # Errors
/// [`HarnessError`] if the run could not be carried out; there is no verdict then.
pub fn run(settings: &Settings) -> Result<Verdict, HarnessError> {
    run_with(settings, None)
}

/// Like [`run`], with the load and the faults of workers if they have settings.
pub(super) fn run_with(
    settings: &Settings,
    of_workers: Option<&WorkerSettings>,
) -> Result<Verdict, HarnessError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(io_error("runtime"))?;
    let whole = async {
        let recorder = Rc::new(Recorder::new(Clock::start(), settings.narrate));
        let cluster = prepare_cluster(settings, &recorder)?;
        let mut run = match of_workers {
            Some(it) => Box::pin(Run::start_with_workers(settings, it, cluster)).await?,
            None => Box::pin(Run::start(settings, cluster)).await?,
        };
        let ran = run.break_and_heal(settings).await;
        if ran.is_err() || settings.keep {
            run.cluster.processes.keep_files();
        }
        ran?;
        let shortfall = run.workers.as_ref().and_then(Workers::shortfall);
        let verdict = run.judge();
        match shortfall {
            Some(what) if verdict.violations.is_empty() => Err(HarnessError::Machine(what)),
            _ => Ok(verdict),
        }
    };
    LocalSet::new().block_on(&runtime, async {
        // An interrupted run must remove its nodes and mounts too.
        tokio::select! {
            verdict = whole => verdict,
            () = interrupted() => Err(HarnessError::Machine("interrupted".to_owned())),
        }
    })
}

/// Waits for Ctrl-C, SIGTERM, or the end of the terminal.
pub(crate) async fn interrupted() {
    let signals = [SignalKind::terminate(), SignalKind::hangup()].map(signal);
    let [Ok(mut terminate), Ok(mut hang_up)] = signals else { return pending().await };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
        _ = hang_up.recv() => {}
    }
}

type Statuses = Rc<RefCell<Vec<Option<(u64, NodeStatus)>>>>;

/// A run in progress.
struct Run {
    cluster: Cluster,
    recorder: Rc<Recorder>,
    client: Client,
    load: Rc<Load>,
    mirror: Rc<RefCell<Mirror>>,
    consumers: JoinSet<()>,
    log_consumers: JoinSet<()>,
    /// Of consumer groups.
    members: JoinSet<()>,
    kafka: Option<Rc<Kafka>>,
    kafka_clients: JoinSet<()>,
    workers: Option<Workers>,
    /// The consumer of the change log in each place.
    tails: Vec<Option<AbortHandle>>,
    /// The node in each place.
    gauges: Vec<Option<Gauge>>,
    /// What nodes that have gone had logged.
    logged: BTreeMap<NodeId, Findings>,
    changes_ring: bool,
    /// The epoch that the mirror has the homes of, and whether they are confirmed.
    mirrored: (u64, bool),
    statuses: Statuses,
    samples: Vec<NodeSample>,
    sampled_us: u64,
    /// The newest stamp at each of the last samples.
    marks: VecDeque<Stamp>,
    /// All home replicas have been equal since data was last destroyed: one more loss is within the
    /// contract, even if some lag now.
    is_whole: bool,
    /// When clients had sent their last request.
    rest_us: u64,
}

/// The nodes and the network between them, before any node is started.
fn prepare_cluster(settings: &Settings, recorder: &Rc<Recorder>) -> Result<Cluster, HarnessError> {
    let has_machines = settings.kinds.contains(&Kind::Machine);
    if has_machines && (settings.changes_ring() || usize::from(settings.nodes) % MACHINES != 0) {
        let problem = "the fault `machine` needs three equal machines: use --nodes 6 or 9, without `topology`";
        return Err(HarnessError::Machine(problem.to_owned()));
    }
    // Before the first socket and the first thread.
    let firewall = settings.kinds.contains(&Kind::Firewall).then(Firewall::enter).transpose()?;
    let network = Proxy::start(&free_addresses(settings.places())?, settings.seed)?;
    network.set_round_trip(settings.round_trip);
    let program = settings.program.as_deref();
    let places = &network.places[..settings.nodes.into()];
    let zones = if has_machines { MACHINES } else { 1 };
    let processes = ProcessCluster::prepare_in_zones(places, zones, NODE_SETTINGS, program)?;
    let mut cluster = Cluster::new(processes, network, recorder.clone(), &settings.kinds)?;
    cluster.firewall = firewall;
    cluster.add_environment(&settings.environment);
    Ok(cluster)
}

/// Lets nodes join, and starts the tasks that change and watch the ring.
async fn start_operator(
    cluster: &mut Cluster,
    config: &ClientConfig,
    tasks: &mut JoinSet<()>,
) -> Result<(), HarnessError> {
    cluster.name_seeds();
    let mut config = config.clone();
    config.request_timeout = RING_TIMEOUT;
    let client =
        Client::connect(config).await.map_err(client_error("the operator's connection"))?;
    tasks.spawn_local(cluster.operator.clone().watch(client.clone()));
    tasks.spawn_local(cluster.operator.clone().work(client));
    Ok(())
}

impl Run {
    async fn start(settings: &Settings, mut cluster: Cluster) -> Result<Self, HarnessError> {
        let recorder = cluster.recorder.clone();
        let kafka = Kafka::prepare(&settings.workloads, &mut cluster, &recorder)?;
        recorder.say(&format!("{} nodes start", settings.nodes));
        (0..cluster.len()).try_for_each(|index| cluster.start(index))?;

        let mut config = cluster.client_config()?;
        config.request_timeout = HARNESS_TIMEOUT;
        let client =
            Client::connect(config.clone()).await.map_err(client_error("first connection"))?;

        let nodes: Vec<NodeId> =
            cluster.occupied().into_iter().map(|index| cluster.id(index)).collect();
        let names = settings.workloads.iter().map(|kind| (*kind, kind.name().to_owned()));
        let workloads: Vec<(WorkloadKind, String)> = names.collect();
        let epoch = wait_until_well(&client, &nodes)
            .await
            .inspect_err(|_| cluster.processes.keep_files())?;
        make_keyspaces(&client, &recorder, &epoch, &workloads).await?;
        {
            let mut history = recorder.history.borrow_mut();
            history.nodes.clone_from(&nodes);
            history.partitions = epoch.partitions().count();
        }
        config.request_timeout = STATUS_TIMEOUT;
        let has_sessions = |(kind, _): &(WorkloadKind, String)| !kind.has_own_clients();
        let workloads = workloads.into_iter().filter(has_sessions).collect();
        let load = Load {
            recorder: recorder.clone(),
            config: config.clone(),
            workloads,
            interval: Duration::from_secs(settings.clients.into()) / settings.rate.max(1),
            base: draw_base()?,
            next: Cell::new(0),
            is_over: Cell::new(false),
            vanish: Notify::new(),
            keys: RefCell::default(),
        };
        let mut consumers = JoinSet::new();
        consumers.spawn_local(recorder.clone().measure_stalls());
        if settings.changes_ring() {
            start_operator(&mut cluster, &config, &mut consumers).await?;
        }
        let client = Client::connect(config).await.map_err(client_error("second connection"))?;
        Ok(Self {
            recorder,
            client,
            log_consumers: consumers::start(&load, settings.duration),
            members: groups::start(&load, settings.duration),
            kafka_clients: kafka.as_ref().map(Kafka::start).transpose()?.unwrap_or_default(),
            kafka,
            workers: None,
            load: Rc::new(load),
            mirror: Rc::new(RefCell::new(Mirror::new(vec![None; cluster.len()]))),
            consumers,
            tails: vec![None; cluster.len()],
            gauges: (0..cluster.len()).map(|_| None).collect(),
            logged: BTreeMap::new(),
            changes_ring: settings.changes_ring(),
            mirrored: (0, false),
            statuses: Rc::new(RefCell::new(vec![None; cluster.len()])),
            cluster,
            samples: Vec::new(),
            sampled_us: 0,
            marks: VecDeque::new(),
            is_whole: false,
            rest_us: 0,
        })
    }

    async fn start_with_workers(
        settings: &Settings,
        of_workers: &WorkerSettings,
        mut cluster: Cluster,
    ) -> Result<Self, HarnessError> {
        let addresses = workers::listen(&mut cluster)?;
        let mut run = Box::pin(Self::start(settings, cluster)).await?;
        let mut config = run.cluster.client_config()?;
        config.request_timeout = HARNESS_TIMEOUT;
        let client = Client::connect(config).await.map_err(client_error("third connection"))?;
        run.workers = Some(Workers::start(of_workers, &run.cluster, addresses, client).await?);
        Ok(run)
    }

    async fn break_and_heal(&mut self, settings: &Settings) -> Result<(), HarnessError> {
        let mut schedule = settings.schedule();
        let mut sessions = self.load.start(settings.seed, settings.clients);
        transfers::start(&self.load, settings.seed, &mut sessions);
        let from_us = self.recorder.clock.now_us();
        loop {
            let now_us = self.recorder.clock.now_us() - from_us;
            if micros(settings.duration) <= now_us {
                schedule.end(now_us, &mut self.cluster)?;
                break;
            }
            let destroyed = schedule.step(now_us, self.is_whole, &mut self.cluster)?;
            if destroyed {
                self.is_whole = false;
                // Earlier reports say nothing about the disks that are there now.
                self.statuses.borrow_mut().fill(None);
                self.mirror.borrow_mut().ask_anew();
            }
            if std::mem::take(&mut self.cluster.vanished) > 0 {
                self.load.vanish.notify_waiters();
            }
            self.load.crowd(std::mem::take(&mut self.cluster.crowd));
            if let Some(workers) = &self.workers {
                workers.step(&mut self.cluster)?;
            }
            self.look()?;
            tokio::time::sleep(TICK).await;
        }
        if let Some(workers) = &mut self.workers {
            workers.finish(&mut self.cluster).await?;
        }
        self.recorder.say("faults and load have ended: waiting for all replicas to be equal");
        self.load.is_over.set(true);
        while sessions.join_next().await.is_some() {
            self.look()?;
        }
        self.heal().await?;
        self.load.read_all().await;
        consumers::finish(&self.load).await;
        groups::finish(&self.load).await;
        self.kafka_clients.abort_all();
        if let Some(kafka) = &self.kafka {
            kafka.finish().await;
        }
        self.recorder.say("the nodes rest for a while, and are stopped: then their disks are read");
        // Nodes note that their sessions have ended while they rest, not while they are stopped.
        self.members.abort_all();
        self.rest_us = self.recorder.clock.now_us();
        let rest = if self.workers.is_some() { REST_AFTER_WORKERS } else { REST };
        while self.recorder.clock.now_us() < self.rest_us + micros(rest) {
            self.look()?;
            tokio::time::sleep(TICK).await;
        }
        Ok(())
    }

    async fn heal(&mut self) -> Result<(), HarnessError> {
        self.cluster.heal()?;
        self.statuses.borrow_mut().fill(None);
        self.mirror.borrow_mut().ask_anew();
        let from_us = self.recorder.clock.now_us();
        self.recorder.history.borrow_mut().healing_from_us = from_us;
        loop {
            let equal = self.look()?;
            let well = self.well();
            let now_us = self.recorder.clock.now_us();
            if well == self.storing() && equal.is_some_and(|equal| equal.up_to == Stamp::MAX) {
                self.recorder.history.borrow_mut().healed_at_us = Some(now_us);
                return Ok(());
            }
            if from_us + micros(HEAL) < now_us {
                let lacking = self.mirror.borrow().lacking();
                let all = self.storing();
                if !self.is_settled() {
                    let why = self.cluster.operator.waits_for();
                    self.recorder.say(&format!("the ring has not settled: {why}"));
                }
                self.recorder.say(&format!(
                    "gave up waiting: {well} of {all} nodes are well, {lacking} events are missing on some replica"
                ));
                return Ok(());
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Number of nodes that report that all is well.
    fn well(&self) -> usize {
        self.statuses.borrow().iter().flatten().filter(|(_, status)| is_well(status)).count()
    }

    /// Number of nodes that store data and have not gone.
    fn storing(&self) -> usize {
        self.mirror.borrow().nodes().iter().flatten().count()
    }

    /// Whether no change of the ring is due, and its members are the nodes that have not gone.
    fn is_settled(&self) -> bool {
        let is_complete = |status: RingStatus| {
            let places = self.cluster.occupied().into_iter();
            let nodes: BTreeSet<NodeId> = places.map(|index| self.cluster.id(index)).collect();
            status.members.iter().map(|member| member.node).eq(nodes)
                && status.members.iter().all(|member| member.liveness == Liveness::Alive)
                && self.mirrored == (status.epoch, true)
        };
        !self.changes_ring || self.cluster.operator.settled_status().is_some_and(is_complete)
    }

    /// Measures the nodes that have come, and follows the change logs of those that store data.
    fn follow_ring(&mut self) {
        let history = self.recorder.history.borrow();
        let mut nodes = vec![None; self.cluster.len()];
        for (index, process) in self.cluster.processes.nodes().iter().enumerate() {
            let node = (!self.cluster.is_vacant(index)).then_some(process.id);
            if let Some(mut gone) = self.gauges[index].take_if(|gauge| Some(gauge.node) != node) {
                gone.read_log(self.recorder.clock.now_us());
                self.logged.insert(gone.node, gone.found);
            }
            let Some(node) = node else { continue };
            self.gauges[index].get_or_insert_with(|| Gauge::new(node, process.log_path()));
            let is_storing = history.ring().is_none_or(|ring| ring.layout.contains(&node));
            nodes[index] = is_storing.then_some(node);
        }
        let epoch = history.rings.last_key_value().map_or(0, |(epoch, _)| *epoch);
        let state = (epoch, self.cluster.operator.has_confirmed(epoch));
        let mut mirror = self.mirror.borrow_mut();
        if state == self.mirrored && nodes == mirror.nodes() {
            return;
        }
        for (index, &node) in
            nodes.iter().enumerate().filter(|(at, it)| mirror.nodes()[*at] != **it)
        {
            self.statuses.borrow_mut()[index] = None;
            self.tails[index].take().inspect(AbortHandle::abort);
            self.tails[index] = node.map(|node| {
                let (client, recorder) = (self.client.clone(), self.recorder.clone());
                let following = follow(client, recorder, self.mirror.clone(), (index, node));
                self.consumers.spawn_local(following)
            });
        }
        mirror.set_layout(nodes, &history);
        self.mirrored = state;
    }

    /// Checks whether replicas are equal, and samples the nodes once a second.
    fn look(&mut self) -> Result<Option<Equal>, HarnessError> {
        self.follow_ring();
        let now_us = self.recorder.clock.now_us();
        let is_settled = self.is_settled();
        let equal = self.mirror.borrow_mut().take_equal().filter(|_| is_settled);
        if let Some(equal) = equal {
            self.recorder.history.borrow_mut().equal.push(equal);
            let statuses = self.statuses.borrow();
            let complete = statuses.iter().flatten();
            let complete = complete.filter(|(_, it)| state_of(it) == NodeState::Ready).count();
            let is_current = self.marks.front().is_some_and(|mark| *mark <= equal.up_to);
            self.is_whole |= is_current && complete == self.storing();
        }
        if now_us < self.sampled_us + SAMPLE_US {
            return Ok(equal);
        }
        self.sampled_us = now_us;
        self.marks.push_back(self.mirror.borrow().newest());
        while MARKS < self.marks.len() {
            self.marks.pop_front();
        }
        for index in self.cluster.occupied() {
            self.check_exit(index, now_us)?;
            self.look_at(index, now_us);
        }
        Ok(equal)
    }

    /// Records a node that has ended without a reason.
    fn check_exit(&mut self, index: usize, now_us: u64) -> Result<(), HarnessError> {
        let (node, ended) = (self.cluster.id(index), self.cluster.processes.take_ended(index));
        let (Some(status), Some(gauge)) = (ended, &mut self.gauges[index]) else { return Ok(()) };
        if self.cluster.must_end(index) {
            return Ok(());
        }
        gauge.read_log(now_us);
        if self.cluster.handle_exit(index, status)? {
            gauge.excuse_exit();
        } else {
            let last = gauge.found.trouble.last().map_or("", |it| it.line.as_str());
            let error = format!("it exited unexpectedly ({status}): {last}");
            self.recorder.say(&format!("node {node}: {error}"));
            self.recorder.incident(node, IncidentKind::Unopenable { error });
        }
        Ok(())
    }

    fn look_at(&mut self, index: usize, now_us: u64) {
        let node = self.cluster.id(index);
        // Clients cannot ask the others for their status.
        let is_storing = self.mirror.borrow().nodes()[index].is_some();
        let known = self.statuses.borrow()[index].clone();
        let fresh = known.filter(|(at_us, _)| now_us < at_us + 3 * SAMPLE_US);
        let state = match fresh {
            _ if !self.cluster.is_running(index) => NodeState::Down,
            _ if self.cluster.is_paused(index) => NodeState::Paused,
            Some((_, status)) => {
                self.cluster.note_joined(index);
                state_of(&status)
            }
            None if !is_storing => NodeState::Ready,
            None => NodeState::Refusing,
        };
        if state == NodeState::Refusing || state == NodeState::Down || state == NodeState::Paused {
            self.statuses.borrow_mut()[index] = None;
        }
        let pid = self.cluster.processes.nodes()[index].pid();
        self.samples.extend(self.gauges[index].as_mut().map(|it| it.sample(now_us, pid, state)));
        if !is_storing {
            return;
        }
        let (client, statuses) = (self.client.clone(), self.statuses.clone());
        let mirror = self.mirror.clone();
        let round = mirror.borrow().round();
        spawn_local(async move {
            let answer = tokio::time::timeout(STATUS_TIMEOUT, client.status(node)).await;
            if let Ok(Ok(status)) = answer
                && mirror.borrow().round() == round
            {
                mirror.borrow_mut().note_status(index, now_us, &status);
                statuses.borrow_mut()[index] = Some((now_us, status));
            }
        });
    }

    /// Stops the nodes, and records the panics of all that ever ran.
    fn stop_nodes(&mut self) {
        self.follow_ring();
        for index in self.cluster.occupied() {
            let node = self.cluster.id(index);
            if let Err(error) = self.cluster.processes.stop(index) {
                let message = format!("it did not stop cleanly: {error}");
                self.recorder.incident(node, IncidentKind::Panicked { message });
            }
            self.recorder.incident(node, IncidentKind::Stopped);
            if let Some(mut gauge) = self.gauges[index].take() {
                gauge.read_log(self.recorder.clock.now_us());
                self.logged.insert(node, gauge.found);
            }
        }
        for (&node, found) in &self.logged {
            for panic in found.trouble.iter().filter(|it| it.is_panic) {
                let what = IncidentKind::Panicked { message: panic.line.clone() };
                self.recorder.incident_at(panic.at_us, node, what);
            }
        }
    }

    /// Stops the nodes, reads their final state, and runs the checkers.
    fn judge(mut self) -> Verdict {
        self.consumers.abort_all();
        self.log_consumers.abort_all();
        let partitions = self.recorder.history.borrow().partitions;
        self.stop_nodes();
        let mut history = self.recorder.take();
        for index in self.cluster.occupied() {
            let node = &self.cluster.processes.nodes()[index];
            let now_us = self.recorder.clock.now_us();
            let (replica, floors) = replicas::read(&node.data_dir(), node.id, partitions, now_us);
            history.replicas.insert(node.id, replica);
            history.floors.extend(floors);
        }
        for (&node, found) in &self.logged {
            if judge::gave_way(node, found, &self.recorder.faults.borrow()) {
                // The warning names no keyspace. The checker knows which may give way.
                history.given_way.extend(history.keyspaces.values().map(|it| (node, it.id)));
            }
        }
        let mut violations = match &self.workers {
            Some(workers) => workers.judge(&mut history),
            None => check(&history),
        };
        let seen = Seen { samples: &self.samples, logged: &self.logged, rest_us: self.rest_us };
        violations.extend(judge::judge(&seen, &history, &self.recorder));
        violations.extend(self.kafka.iter().flat_map(|kafka| kafka.judge()));
        if !violations.is_empty() {
            self.cluster.processes.keep_files();
        }
        let files = self.cluster.processes.keeps_files();
        let files = files.then(|| self.cluster.processes.path().to_owned());
        let mut faults = self.recorder.faults.take();
        faults.sort_by_key(|fault| fault.from_us);
        Verdict { violations, history, faults, samples: self.samples, files }
    }
}

/// Waits until all nodes have met and are complete; returns the ring.
pub(super) async fn wait_until_well(
    client: &Client,
    nodes: &[NodeId],
) -> Result<Epoch, HarnessError> {
    let mut lacking = String::new();
    let waiting = async {
        'round: loop {
            for &node in nodes {
                let asked = tokio::time::timeout(STATUS_TIMEOUT, client.status(node)).await;
                lacking = match asked {
                    Ok(Ok(status)) if is_well(&status) => continue,
                    Ok(Ok(status)) => format!("node {node} is {:?}: {status:?}", state_of(&status)),
                    Ok(Err(error)) => format!("node {node}: {error}"),
                    Err(_) => format!("node {node} does not answer"),
                };
                tokio::time::sleep(TICK).await;
                continue 'round;
            }
            return;
        }
    };
    if tokio::time::timeout(HARNESS_TIMEOUT, waiting).await.is_err() {
        let what = format!("all nodes to be up and complete; {lacking}");
        return Err(HarnessError::Timeout(what));
    }
    let topology = client.topology().await.map_err(client_error("the ring"))?;
    epoch_of(&topology).ok_or_else(|| {
        HarnessError::Machine(
            "the nodes place keys differently from this program: use the same release".to_owned(),
        )
    })
}

/// Creates a keyspace for each workload, and records its settings.
pub(super) async fn make_keyspaces(
    client: &Client,
    recorder: &Recorder,
    epoch: &Epoch,
    workloads: &[(WorkloadKind, String)],
) -> Result<(), HarnessError> {
    let nodes = epoch.members().len();
    for (kind, name) in workloads {
        let keyspace = kind.keyspace(name.clone(), nodes);
        client.define_keyspace(keyspace).await.map_err(client_error("a keyspace"))?;
    }
    if workloads.iter().any(|(kind, _)| *kind == WorkloadKind::Groups) {
        // Nodes would create it when they need it, and the checkers have to know it.
        let settings = records::keyspace();
        match client.create_keyspace(settings).await {
            Err(error) if error.wire().map(|it| it.code) == Some(ErrorCode::KeyspaceExists) => {}
            created => _ = created.map_err(client_error("the keyspace of groups"))?,
        }
    }
    let known = client.keyspace_definitions().await.map_err(client_error("the keyspaces"))?;
    for (id, keyspace) in known {
        let mut facts = KeyspaceFacts::new(epoch, keyspace.settings(), KeyspaceId(id));
        let name = keyspace.settings().name.0.clone();
        facts.partitioning =
            keyspace.layout().partitioning(keyspace.settings(), epoch.partitions().count());
        let kind = workloads.iter().find(|(_, own)| *own == name).map(|(kind, _)| *kind);
        facts.has_other_writers |= kind.is_some_and(WorkloadKind::has_own_clients);
        if 1 < epoch.number() {
            let homes = rings::homes(client, &name, facts.partitioning, epoch.partitions().count());
            facts.homes = homes.await.map_err(client_error("the replicas"))?;
        }
        let mut history = recorder.history.borrow_mut();
        match kind {
            Some(WorkloadKind::Kafka) => {
                history.topics.insert(name.clone(), TopicHistory::default());
            }
            Some(WorkloadKind::Transfers) => {
                history.ledger = Some(Ledger { keyspace: name.clone(), ..Ledger::default() });
            }
            _ => {}
        }
        history.keyspaces.insert(name, facts);
    }
    Ok(())
}

/// Draws the first session id of this run.
pub(super) fn draw_base() -> Result<u64, HarnessError> {
    let drawn = SysRng.try_next_u64();
    let drawn = drawn.map_err(|error| io_error("a random number")(error.into()))?;
    Ok(drawn >> 1 | 1 << 32)
}

pub(super) fn client_error(what: &str) -> impl FnOnce(ClientError) -> HarnessError {
    move |source| HarnessError::Client { what: what.to_owned(), source }
}
