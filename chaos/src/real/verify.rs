//! [`verify`]: runs workloads and checkers on a cluster that somebody else runs and breaks.
//!
//! Invariants:
//!
//! - All writes go to keyspaces of its own, which are dropped at the end. Nothing else in the
//!   cluster is touched.
//! - Disks cannot be read, so a replica's state is what its change log has shown.
//! - The operator's actions are unknown, so they are detected: new disks, restarts and wrong clocks
//!   become incidents, as far as the nodes report them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use starling_client::{
    ChangesFrom, Client, ClientConfig, ClientError, Credentials, NodeChange, NodeChangesEvent,
    TlsFiles, Version,
};
use starling_clock::{NodeId, Stamp};
use starling_event::Partitioning;
use starling_sim::check::check;
use starling_sim::history::{History, IncidentKind, KeyspaceFacts, Replica};
use starling_storage::{Event, KeyspaceId};
use tokio::sync::Notify;
use tokio::task::{JoinSet, LocalSet};

use super::cluster::epoch_of;
use super::consumers;
use super::load::Load;
use super::recorder::Recorder;
use super::run::{client_error, draw_base, interrupted, make_keyspaces};
use super::time::{Clock, micros};
use super::verdict::Verdict;
use super::workload::WorkloadKind;
use crate::processes::{HarnessError, io_error};

/// What the names of its keyspaces begin with.
const PREFIX: &str = "verify-";
/// Timeout of status requests.
const SIDE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for all replicas to have everything after the load has ended.
const SETTLE: Duration = Duration::from_mins(2);
const TICK: Duration = Duration::from_millis(200);
/// Smaller changes of a wall clock are ignored, in milliseconds.
const SKEW_NOTED_MS: i64 = 200;

/// Settings of [`verify`].
#[derive(Clone, Debug)]
pub struct VerifySettings {
    /// `host:port` of any nodes.
    pub connect: Vec<String>,
    /// Directory with `ca.pem`, `client.pem` and `client.key`.
    pub tls: PathBuf,
    /// Determines the requests.
    pub seed: u64,
    /// Duration of the load.
    pub duration: Duration,
    /// What clients do.
    pub workloads: Vec<WorkloadKind>,
    /// Number of clients, each with one request at a time.
    pub clients: u32,
    /// Operations per second.
    pub rate: u32,
    /// Receives progress messages.
    pub narrate: fn(&str),
}

/// Partition, keyspace, key and stamp: the order in which replicas hold events, except that the
/// newest version of a key comes last.
type Place = (u32, KeyspaceId, Bytes, Stamp);

/// Events that each node has shown, and its last known log, clock and uptime.
#[derive(Debug, Default)]
struct Shown {
    events: BTreeMap<NodeId, BTreeMap<Place, Event>>,
    logs: BTreeMap<NodeId, u64>,
    skews_ms: BTreeMap<NodeId, (u64, i64)>,
    uptimes_ms: BTreeMap<NodeId, u64>,
    silent: BTreeSet<NodeId>,
}

/// Puts load on a cluster and judges its answers.
///
/// # Errors
/// [`HarnessError`] if the cluster cannot be reached or its keyspaces cannot be created.
pub fn verify(settings: &VerifySettings) -> Result<Verdict, HarnessError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(io_error("runtime"))?;
    LocalSet::new().block_on(&runtime, async {
        if let Some(kind) = settings.workloads.iter().find(|kind| kind.has_own_clients()) {
            let name = kind.name();
            let text =
                format!("the workload `{name}` needs nodes of its own: use `starling-chaos run`");
            return Err(HarnessError::Machine(text));
        }
        let credentials = Credentials::from_files(&TlsFiles::of_client(&settings.tls));
        let credentials = credentials
            .map_err(|error| client_error("the client's certificate")(ClientError::Tls(error)))?;
        let config = ClientConfig::new(settings.connect.clone(), credentials);
        let client =
            Client::connect(config.clone()).await.map_err(client_error("first connection"))?;
        let recorder = Rc::new(Recorder::new(Clock::start(), settings.narrate));
        let base = draw_base()?;
        let name = |kind: &WorkloadKind| format!("{PREFIX}{:08x}-{}", base >> 32, kind.name());
        let workloads: Vec<(WorkloadKind, String)> =
            settings.workloads.iter().map(|kind| (*kind, name(kind))).collect();
        tell_leftovers(&client, &recorder).await;
        let is_over = Cell::new(false);
        let judging =
            judge(settings, (&client, config), &recorder, workloads.clone(), base, &is_over);
        let mut judging = pin!(judging);
        let judged = tokio::select! {
            judged = &mut judging => judged,
            () = interrupted() => {
                recorder.say("the load ends now; interrupt again to leave without a verdict");
                is_over.set(true);
                tokio::select! {
                    judged = judging => judged,
                    () = interrupted() => Err(HarnessError::Machine("interrupted".to_owned())),
                }
            }
        };
        let mut drops = JoinSet::new();
        for (_, keyspace) in workloads {
            let (client, recorder) = (client.clone(), recorder.clone());
            drops.spawn_local(async move {
                if let Err(error) = client.drop_keyspace(&keyspace).await {
                    recorder.say(&format!("keyspace {keyspace} could not be dropped: {error}"));
                }
            });
        }
        while drops.join_next().await.is_some() {}
        client.close().await;
        judged
    })
}

/// Names the keyspaces that runs which were killed have left behind. Others may be in use.
async fn tell_leftovers(client: &Client, recorder: &Recorder) {
    let keyspaces = client.keyspaces().await.unwrap_or_default();
    let names = keyspaces.iter().map(|it| it.settings.name.as_str());
    let old: Vec<&str> = names.filter(|name| name.starts_with(PREFIX)).collect();
    if !old.is_empty() {
        let old = old.join(", ");
        recorder
            .say(&format!("found keyspaces of other runs; drop them unless one is running: {old}"));
    }
}

/// Ends the load early once `is_over`.
async fn judge(
    settings: &VerifySettings,
    (client, config): (&Client, ClientConfig),
    recorder: &Rc<Recorder>,
    workloads: Vec<(WorkloadKind, String)>,
    base: u64,
    is_over: &Cell<bool>,
) -> Result<Verdict, HarnessError> {
    let topology = client.topology().await.map_err(client_error("the ring"))?;
    let epoch = epoch_of(&topology).ok_or_else(|| {
        HarnessError::Machine(
            "the nodes place keys differently from this program: use the same release".to_owned(),
        )
    })?;
    let nodes: Vec<NodeId> = epoch.members().iter().map(|member| member.node).collect();
    make_keyspaces(client, recorder, &epoch, &workloads).await?;
    let shown_ms = wall_ms(client, recorder, &nodes).await;
    {
        let mut history = recorder.history.borrow_mut();
        history.nodes.clone_from(&nodes);
        history.partitions = epoch.partitions().count();
        history.keyspaces.retain(|name, _| workloads.iter().any(|(_, own)| own == name));
        history.wall_ms = shown_ms.unwrap_or(history.wall_ms);
    }
    let shown = Rc::new(RefCell::new(Shown::default()));
    let mut consumers = JoinSet::new();
    consumers.spawn_local(recorder.clone().measure_stalls());
    for &node in &nodes {
        for (_, keyspace) in &workloads {
            let (client, recorder) = (client.clone(), recorder.clone());
            consumers.spawn_local(follow(client, recorder, shown.clone(), node, keyspace.clone()));
        }
    }
    let load = Rc::new(Load {
        recorder: recorder.clone(),
        config,
        workloads,
        interval: Duration::from_secs(settings.clients.into()) / settings.rate.max(1),
        base,
        next: Cell::new(0),
        is_over: Cell::new(false),
        vanish: Notify::new(),
        keys: RefCell::default(),
    });
    let mut log_consumers = consumers::start(&load, settings.duration);
    recorder.say("load begins: cause faults now, and end them before the load does");
    let mut sessions = load.start(settings.seed, settings.clients);
    while recorder.clock.now_us() < micros(settings.duration) && !is_over.get() {
        look(client, recorder, &shown, &nodes).await;
        tokio::time::sleep(TICK).await;
    }
    recorder.say("load has ended: waiting for all replicas to be equal");
    load.is_over.set(true);
    while sessions.join_next().await.is_some() {}
    settle(client, recorder, &shown, &nodes).await;
    if recorder.history.borrow().healed_at_us.is_some() {
        load.read_all().await;
        consumers::finish(&load).await;
    }
    consumers.abort_all();
    log_consumers.abort_all();
    let mut history = recorder.take();
    add_replicas(client, &mut history, shown.take()).await;
    let violations = check(&history);
    Ok(Verdict { violations, history, faults: Vec::new(), samples: Vec::new(), files: None })
}

/// Waits for all replicas to be equal, and records when they are.
async fn settle(client: &Client, recorder: &Recorder, shown: &RefCell<Shown>, nodes: &[NodeId]) {
    let from_us = recorder.clock.now_us();
    recorder.history.borrow_mut().healing_from_us = from_us;
    while recorder.clock.now_us() < from_us + micros(SETTLE) {
        look(client, recorder, shown, nodes).await;
        if is_settled(recorder, &shown.borrow()) {
            recorder.history.borrow_mut().healed_at_us = Some(recorder.clock.now_us());
            break;
        }
        tokio::time::sleep(TICK).await;
    }
}

/// Takes what the change logs have shown for the final state of the replicas.
async fn add_replicas(client: &Client, history: &mut History, shown: Shown) {
    let known: BTreeSet<String> = history.keyspaces.keys().cloned().collect();
    history.has_unread_logs = true;
    for (node, events) in shown.events {
        // The log itself cannot be read: here it is empty and begins after everything that it
        // showed.
        let replica = Replica {
            events: events.into_values().collect(),
            change_range: (2, 2),
            keyspaces: known.clone(),
            ..Replica::default()
        };
        history.replicas.insert(node, replica);
    }
    for &node in &history.nodes {
        if client.status(node).await.is_ok() {
            let empty =
                || Replica { change_range: (2, 2), keyspaces: known.clone(), ..Replica::default() };
            history.replicas.entry(node).or_insert_with(empty);
        }
    }
}

/// The median of the nodes' clocks when the recorder's clock was 0, since this machine's clock may
/// be wrong.
async fn wall_ms(client: &Client, recorder: &Recorder, nodes: &[NodeId]) -> Option<u64> {
    let mut shown = Vec::new();
    for &node in nodes {
        let now_ms = recorder.clock.now_us() / 1000;
        if let Ok(Ok(status)) = tokio::time::timeout(SIDE_TIMEOUT, client.status(node)).await {
            shown.push(status.wall_ms.saturating_sub(now_ms));
        }
    }
    shown.sort_unstable();
    shown.get(shown.len() / 2).copied()
}

/// Checks every node for actions of the operator.
async fn look(client: &Client, recorder: &Recorder, shown: &RefCell<Shown>, nodes: &[NodeId]) {
    for &node in nodes {
        let asked_us = recorder.clock.now_us();
        let answer = tokio::time::timeout(SIDE_TIMEOUT, client.status(node)).await;
        let mut shown = shown.borrow_mut();
        let Ok(Ok(status)) = answer else {
            if shown.silent.insert(node) {
                recorder.say(&format!("node {node} does not answer"));
            }
            continue;
        };
        if shown.silent.remove(&node) {
            recorder.say(&format!("node {node} answers again"));
        }
        let uptime_ms = shown.uptimes_ms.insert(node, status.uptime_ms);
        if uptime_ms.is_some_and(|before| status.uptime_ms < before) {
            recorder.say(&format!("node {node} restarted"));
            let at_us = asked_us.saturating_sub(status.uptime_ms * 1000);
            recorder.incident_at(at_us, node, IncidentKind::Started);
        }
        // The node looked at its clock at some time in between.
        let began_ms = recorder.history.borrow().wall_ms;
        let [asked_ms, answered_ms] =
            [asked_us, recorder.clock.now_us()].map(|at_us| began_ms + at_us / 1000);
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        let true_ms = status.wall_ms.clamp(asked_ms, answered_ms);
        let skew_ms = signed(status.wall_ms) - signed(true_ms);
        let (before_us, before_ms) = shown.skews_ms.get(&node).copied().unwrap_or_default();
        if SKEW_NOTED_MS < (skew_ms - before_ms).abs() {
            recorder.say(&format!("the clock of node {node} is {skew_ms} ms ahead"));
            recorder.incident_at(before_us, node, IncidentKind::Clock { skew_ms: before_ms });
            recorder.incident_at(asked_us, node, IncidentKind::Clock { skew_ms });
            shown.skews_ms.insert(node, (asked_us, skew_ms));
        } else {
            shown.skews_ms.insert(node, (asked_us, before_ms));
        }
    }
}

/// Whether every home replica has shown every event.
fn is_settled(recorder: &Recorder, shown: &Shown) -> bool {
    let history = recorder.history.borrow();
    let names: BTreeMap<KeyspaceId, &str> =
        history.keyspaces.iter().map(|(name, facts)| (facts.id, name.as_str())).collect();
    shown.events.values().flatten().all(|(id, event)| {
        let homes =
            history.homes(names.get(&event.keyspace).copied().unwrap_or_default(), event.partition);
        homes.iter().all(|home| shown.events.get(home).is_some_and(|held| held.contains_key(id)))
    })
}

/// Follows one keyspace in a node's change log until aborted.
async fn follow(
    client: Client,
    recorder: Rc<Recorder>,
    shown: Rc<RefCell<Shown>>,
    node: NodeId,
    keyspace: String,
) {
    let facts = recorder.history.borrow().keyspaces.get(&keyspace).cloned();
    let Some(KeyspaceFacts { id, partitioning, .. }) = facts else { return };
    let node_changes = |keyspace| client.node(node).changes().keyspace(keyspace);
    let mut changes = node_changes(keyspace).from(ChangesFrom::Oldest).stream();
    loop {
        match changes.next().await {
            Ok(Some(NodeChangesEvent::Batch { changes, next, .. })) => {
                let mut shown = shown.borrow_mut();
                shown.logs.entry(node).or_insert(next.log);
                let events = shown.events.entry(node).or_default();
                for change in changes {
                    let event = event_of((id, partitioning), change);
                    events.insert((event.partition, id, event.key.clone(), event.stamp), event);
                }
            }
            Ok(Some(NodeChangesEvent::Gap { from, to, .. })) => {
                let mut shown = shown.borrow_mut();
                let is_news = shown.logs.insert(node, to.log).is_some_and(|log| log != to.log);
                if from.log != to.log && is_news {
                    recorder.say(&format!("node {node} has a new disk"));
                    recorder.incident(node, IncidentKind::Wiped);
                    shown.events.remove(&node);
                }
            }
            Err(ClientError::SubscriptionLost { .. }) => {}
            Err(ClientError::Refused(_)) => {
                // A new disk may not know the keyspace yet.
                tokio::time::sleep(TICK).await;
                let again = node_changes(keyspace_of(&recorder, id));
                changes = again.from(ChangesFrom::Oldest).stream();
            }
            Ok(_) | Err(_) => return,
        }
    }
}

fn keyspace_of(recorder: &Recorder, id: KeyspaceId) -> String {
    let history = recorder.history.borrow();
    let found = history.keyspaces.iter().find(|(_, facts)| facts.id == id);
    found.map_or_default(|(name, _)| name.clone())
}

/// The event of a change, in a keyspace with this partitioning.
fn event_of((keyspace, cut): (KeyspaceId, Partitioning), change: NodeChange) -> Event {
    let NodeChange { key, version, .. } = change;
    let partition = cut.ring_partition_of(&key);
    let Version { stamp, request, action, attributes, payload } = version;
    let attributes = attributes.encode().expect("it was decoded from as many bytes");
    // Clients are not told whether a request was repeated.
    let repeated = false;
    Event { partition, keyspace, key, stamp, request, repeated, action, attributes, payload }
}
