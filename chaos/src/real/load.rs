//! [`Load`]: sessions that send the workloads' requests at a steady rate and behave like clients:
//! they retry, give up and vanish.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_client::{Client, ClientConfig, ErrorKind, Level};
use starling_clock::NodeId;
use starling_sim::history::{Command, Reply};
use tokio::sync::Notify;
use tokio::task::{JoinSet, spawn_local};

use super::recorder::{Recorder, Session, newest};
use super::workload::{Draw, Workload, WorkloadKind};

/// Attempts per write.
const ATTEMPTS_MAX: u8 = 4;
/// Keys per keyspace that are read at the end.
const FINAL_READS_MAX: usize = 150;
/// Timeout of the final reads: no fault is left.
const FINAL_TIMEOUT: Duration = Duration::from_secs(10);

/// State shared by all sessions.
pub(super) struct Load {
    pub(super) recorder: Rc<Recorder>,
    /// How to connect.
    pub(super) config: ClientConfig,
    /// The workloads and their keyspaces in this run.
    pub(super) workloads: Vec<(WorkloadKind, String)>,
    /// Average time between the requests of one session.
    pub(super) interval: Duration,
    /// First session id of the run. It is random, so that request ids are unique across runs.
    pub(super) base: u64,
    pub(super) next: Cell<u64>,
    pub(super) is_over: Cell<bool>,
    /// Makes clients that wait for an answer vanish.
    pub(super) vanish: Notify,
    /// Keys that were used, by keyspace.
    pub(super) keys: RefCell<BTreeMap<String, Vec<bytes::Bytes>>>,
}

impl Load {
    /// A new session with its own connection.
    pub(super) async fn session(&self) -> Option<Session> {
        let client = Client::connect(self.config.clone()).await.ok()?;
        Some(Session::new(client, self.recorder.clone(), self.next_id()))
    }

    /// An id that no other client of this cluster has.
    pub(super) fn next_id(&self) -> u64 {
        self.base + self.next.replace(self.next.get() + 1)
    }

    /// Runs `count` sessions until `is_over`.
    pub(super) fn start(self: &Rc<Self>, seed: u64, count: u32) -> JoinSet<()> {
        let mut sessions = JoinSet::new();
        let count = if self.workloads.is_empty() { 0 } else { count };
        for number in 0..u64::from(count) {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            random.set_stream(1_000 + number);
            sessions.spawn_local(self.clone().run(number, random));
        }
        sessions
    }

    async fn run(self: Rc<Self>, slot: u64, mut random: ChaCha8Rng) {
        let mut workloads: Vec<(Box<dyn Workload>, &str)> =
            self.workloads.iter().map(|(kind, name)| (kind.client(), name.as_str())).collect();
        let (mut session, mut seen, mut asked) = (None, None, 0_u64);
        while !self.is_over.get() {
            let pause = self.interval * random.random_range(0..2_000) / 1_000;
            tokio::time::sleep(pause).await;
            if session.is_none() {
                session = self.session().await;
            }
            let Some(it) = session.as_mut() else { continue };
            asked += 1;
            let which = random.random_range(0..workloads.len());
            let (workload, keyspace) = &mut workloads[which];
            let tag = format!("{slot}-{asked}");
            let command = workload.draw(&mut Draw { random: &mut random, tag, seen });
            // Sometimes pick a node that the library would not choose, so that it coordinates and
            // keeps hints.
            let coordinator = (random.random_range(0..3) == 0 || is_any(&command))
                .then(|| nth_node(&it.client, random.next_u32() as usize));
            let timeout = Duration::from_millis(random.random_range(300..3_000));
            // Always drawn, so that answers do not influence later requests.
            let (retry_draw, repeats) = (random.random_range(0..100), random.next_u64());
            let asking = it.ask(keyspace, command, coordinator, timeout);
            let index = tokio::select! {
                index = asking => index,
                () = self.vanish.notified() => {
                    session = None;
                    continue;
                }
            };
            let index = self.repeat(it, index, repeats, retry_draw < 70).await;
            let reply = self.reply(index);
            seen = newest(&reply).or(seen);
            if is_unknown(&reply) && retry_draw < 85 && self.is_write(index) {
                // The client vanishes, and a new one takes its place.
                session = None;
            }
        }
        let mut keys = self.keys.borrow_mut();
        for (workload, keyspace) in &workloads {
            let known = keys.entry((*keyspace).to_owned()).or_default();
            known.extend(workload.keys());
            known.sort();
            known.dedup();
        }
    }

    /// Retries a write while its outcome is unknown, if `may_retry`.
    async fn repeat(
        &self,
        session: &mut Session,
        mut index: usize,
        seed: u64,
        may_retry: bool,
    ) -> usize {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        for _ in 1..ATTEMPTS_MAX {
            if !may_retry || !is_unknown(&self.reply(index)) || !self.is_write(index) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(random.random_range(1..300))).await;
            let timeout = Duration::from_millis(random.random_range(300..3_000));
            index = session.repeat(index, timeout).await;
        }
        index
    }

    fn reply(&self, index: usize) -> Reply {
        self.recorder.history.borrow().operations[index].reply.clone()
    }

    fn is_write(&self, index: usize) -> bool {
        matches!(
            self.recorder.history.borrow().operations[index].command,
            Command::Write { .. } | Command::Append { .. }
        )
    }

    /// Connects many clients at once; each sends one request.
    pub(super) fn crowd(self: &Rc<Self>, count: u32) {
        let Some((_, keyspace)) = self.workloads.first() else { return };
        for _ in 0..count {
            let (load, keyspace) = (self.clone(), keyspace.clone());
            spawn_local(async move {
                let Some(mut session) = load.session().await else { return };
                let key = bytes::Bytes::from_static(b"r0");
                let command = Command::Get { key, at: None, level: None };
                session.ask(&keyspace, command, None, Duration::from_secs(3)).await;
            });
        }
    }

    /// Reads what was written, after everything has healed.
    pub(super) async fn read_all(&self) {
        let Some(mut session) = self.session().await else { return };
        let keys = self.keys.borrow().clone();
        for (keyspace, keys) in keys {
            // Where keys are abandoned, the last ones are the newest.
            let skipped = keys.len().saturating_sub(FINAL_READS_MAX);
            for (number, key) in keys.into_iter().skip(skipped).enumerate() {
                let command = if number % 4 == 3 {
                    let (from, limit) = (starling_clock::Stamp::ZERO, u32::MAX);
                    Command::Versions { key, from, limit, level: None }
                } else {
                    Command::Get { key, at: None, level: None }
                };
                let node = nth_node(&session.client, number);
                session.ask(&keyspace, command, Some(node), FINAL_TIMEOUT).await;
            }
        }
    }
}

/// One of the nodes that store data, as far as the client knows.
fn nth_node(client: &Client, number: usize) -> NodeId {
    let nodes = client.nodes();
    nodes[number % nodes.len()]
}

fn is_unknown(reply: &Reply) -> bool {
    matches!(reply, Reply::Error { kind: ErrorKind::Unknown, .. })
}

/// A write at ANY may be on the coordinator alone, so the coordinator has to be known.
fn is_any(command: &Command) -> bool {
    matches!(command, Command::Write { level: Some(Level::Any), .. })
}
