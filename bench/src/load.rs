//! The load generator: clients that write and read, in a closed loop (each waits for its answer) or
//! an open loop (at a fixed rate, so that a slow answer cannot hide the requests that would have
//! followed it).

mod bystanders;
mod http;
mod jobs;
mod schedule;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::Args;
use starling_client::{
    ChangesEvent, Client, ClientConfig, ClientError, Credentials, Durability, ErrorCode, Keyspace,
    KeyspaceSettings, Level, NodeChangesEvent, QueueSetting, Stamp, Start, TlsFiles,
};
use starling_event::Action;
use tokio::task::JoinSet;

use self::http::{HttpClient, HttpError};
use crate::cpu::cpu_us;
use crate::report::{Report, Results};
use crate::workload::{KeyChoice, Mix, Operation, Workload, WorkloadConfig, key_bytes};

/// Maximum number of waiting requests in an open loop; further ones count as errors, as the servers
/// cannot keep up.
const OPEN_LOOP_WAITING_MAX: usize = 20_000;

/// Rows that a scan reads.
const SCAN_ROWS: u32 = 10;

/// `starling-bench load`.
#[derive(Clone, Debug, Args)]
#[command(args_override_self = true)]
pub(crate) struct LoadArgs {
    /// Comma-separated node addresses.
    #[arg(long, value_delimiter = ',', env = "STARLING_CONNECT")]
    connect: Vec<String>,
    /// Directory with ca.pem, client.pem and client.key.
    #[arg(long, env = "STARLING_TLS")]
    tls: PathBuf,
    /// Use this keyspace, and create it only if it is missing; by default one of its own.
    #[arg(long)]
    keyspace: Option<String>,
    /// The mix of operations.
    #[arg(long, value_enum, default_value = "put")]
    workload: Mix,
    /// How keys are chosen.
    #[arg(long, value_enum, default_value = "uniform")]
    keys: KeyChoice,
    /// Number of different keys.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    key_count: u64,
    /// Size of a key, in bytes.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=4096))]
    key_size: u16,
    /// Size of a value, in bytes.
    #[arg(long, default_value_t = 256)]
    value_size: u32,
    /// Number of clients, each with one request in flight (closed loop).
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Connections to each node, shared by the clients.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,
    /// Send puts and gets over HTTP without TLS, as the clients for Python and TypeScript do. Each client
    /// has its own connection to one of the addresses, at the keyspace's levels and durability.
    #[arg(long, conflicts_with_all = ["rate", "connections", "level"])]
    http: bool,
    /// Requests per second (open loop); a closed loop by default.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Level of writes and reads: one, quorum or all.
    #[arg(long, default_value = "quorum", value_parser = parse_level)]
    level: Level,
    /// Durability of writes: sync or interval.
    #[arg(long, default_value = "sync", value_parser = parse_durability)]
    durability: Durability,
    /// Duration of the measurement, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Duration of the warm-up before it, in seconds.
    #[arg(long, default_value_t = 2)]
    warm_up: u64,
    /// Also follow the changes, and measure how long after its start each write arrives at a
    /// consumer.
    #[arg(long)]
    follow: bool,
    /// The same for a worker of a queue.
    #[arg(long, conflicts_with = "follow")]
    work: bool,
    /// In the workload `jobs`, one job in this many always fails.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    failing: Option<u64>,
    /// In the workload `jobs`, the most jobs in one request of a worker.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    batch: u32,
    /// Keep an idle consumer and an idle worker of the keyspace `bench-idle` beside the load.
    #[arg(long)]
    bystanders: bool,
    /// Consumers of the changes that match no key.
    #[arg(long, default_value_t = 0)]
    idle: u16,
    /// Consumers read the change log of one node each, not the logs of the partitions.
    #[arg(long)]
    local: bool,
    /// Keys that an earlier run has written; the others are written before any are read.
    #[arg(long, default_value_t = 0)]
    filled: u64,
    /// Delete this many of the keys after they were written.
    #[arg(long, default_value_t = 0)]
    deleted: u64,
    /// Seed of keys and values.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Comma-separated ids of server processes whose processor time is reported.
    #[arg(long, value_delimiter = ',')]
    pid: Vec<u32>,
    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

impl LoadArgs {
    /// The same load in an open loop at this rate.
    pub(crate) fn at_rate(&self, rate: u32) -> Self {
        Self { rate: Some(rate), ..self.clone() }
    }

    /// How long its warm-up and its measurement take.
    pub(crate) fn durations(&self) -> (Duration, Duration) {
        (Duration::from_secs(self.warm_up), Duration::from_secs(self.seconds))
    }

    /// The operations of a client.
    pub(crate) fn workload_of(&self, client: u64) -> Workload {
        let config = WorkloadConfig {
            choice: self.keys,
            mix: self.workload,
            keys: self.key_count,
            key_size: usize::from(self.key_size),
            value_size: self.value_size as usize,
            clients: u64::from(self.clients),
            seed: self.seed,
        };
        Workload::new(&config, client)
    }

    /// The same load on a single key.
    pub(crate) fn on_one_key(&self) -> Self {
        Self { key_count: 1, filled: 0, deleted: 0, pid: Vec::new(), ..self.clone() }
    }

    /// The same load without filling the keyspace first.
    pub(crate) fn after_filling(&self) -> Self {
        Self { filled: self.key_count, ..self.clone() }
    }
}

fn parse_level(text: &str) -> Result<Level, String> {
    match text {
        "one" => Ok(Level::One),
        "quorum" => Ok(Level::Quorum),
        "all" => Ok(Level::All),
        _ => Err("a level is one, quorum or all".to_owned()),
    }
}

fn parse_durability(text: &str) -> Result<Durability, String> {
    match text {
        "sync" => Ok(Durability::Sync),
        "interval" => Ok(Durability::Interval),
        _ => Err("a durability is sync or interval".to_owned()),
    }
}

/// Why a run failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    /// The certificates are unusable.
    #[error(transparent)]
    Tls(#[from] starling_client::TlsError),
    /// The cluster returned an error.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// Runs the load and measures it.
pub(crate) async fn run(args: &LoadArgs) -> Result<Report, LoadError> {
    let name = args.keyspace.clone().unwrap_or_else(|| match args.workload {
        Mix::Queue => "bench-queue".to_owned(),
        Mix::Transfers => "bench-accounts".to_owned(),
        _ => format!("bench-{}", durability_name(args.durability)),
    });
    let mut clients = vec![connect(args).await?];
    make_keyspace(&clients[0], &name, args).await?;
    for _ in 1..args.connections {
        clients.push(connect(args).await?);
    }
    let load = Arc::new(Load {
        args: args.clone(),
        clients: clients.clone(),
        keyspaces: clients.iter().map(|client| client.keyspace(name.as_str())).collect(),
        newest: Mutex::default(),
        epoch: now(),
        results: Mutex::new(Results::new(now())),
    });
    if !matches!(args.workload, Mix::Put | Mix::Conditional | Mix::Queue | Mix::Transfers) {
        load.write_all(args.filled..args.key_count, Action::Put).await?;
        load.write_all(0..args.deleted, Action::Delete).await?;
    }
    let mut consumers = JoinSet::new();
    let idle = std::iter::repeat_n("nothing", usize::from(args.idle));
    for (number, prefix) in args.follow.then_some("").into_iter().chain(idle).enumerate() {
        let client = clients[number % clients.len()].clone();
        consumers.spawn(follow(Arc::clone(&load), client, number, name.clone(), prefix));
    }
    if args.bystanders {
        bystanders::spawn(&clients[0], &mut consumers).await?;
    }
    if args.work {
        let queue = load.new_queue(&[QueueSetting::FromLatest(true)]).await?;
        consumers.spawn(jobs::follow(Arc::clone(&load), queue));
    }
    load.run(Duration::from_secs(args.warm_up)).await;
    let before = cpu_us(&args.pid);
    let own_before = cpu_us(&[std::process::id()]);
    let began = now();
    *load.results() = Results::new(began);
    load.run(Duration::from_secs(args.seconds)).await;
    let elapsed = began.elapsed();
    let server = cpu_us(&args.pid).saturating_sub(before);
    let report = Report {
        title: load.title(),
        elapsed,
        results: load.results().clone(),
        server_cpu_us: (!args.pid.is_empty()).then_some(server),
        own_cpu_us: cpu_us(&[std::process::id()]).saturating_sub(own_before),
    };
    // A consumer that has failed costs nothing, which would flatter the result.
    if let Some(ended) = consumers.try_join_next() {
        ended.expect("a consumer does not panic")?;
    }
    drop(consumers);
    let closing = clients.into_iter().map(|client| async move { client.close().await });
    closing.collect::<JoinSet<()>>().join_all().await;
    Ok(report)
}

pub(crate) async fn connect(args: &LoadArgs) -> Result<Client, LoadError> {
    let credentials = Credentials::from_files(&TlsFiles::of_client(&args.tls))?;
    let mut config = ClientConfig::new(args.connect.iter().cloned(), credentials);
    config.in_flight_max = OPEN_LOOP_WAITING_MAX;
    Ok(Client::connect(config).await?)
}

/// Runs the consumer with this number.
async fn follow(
    load: Arc<Load>,
    client: Client,
    number: usize,
    keyspace: String,
    prefix: &'static str,
) -> Result<(), ClientError> {
    if load.args.local {
        let nodes = client.nodes();
        let changes = client.node(nodes[number % nodes.len()]).changes();
        let mut changes = changes.keyspace(keyspace).prefix(prefix).stream();
        while let Some(event) = changes.next().await? {
            let NodeChangesEvent::Batch { changes, .. } = event else { continue };
            for change in changes {
                load.record_arrival(&change.version.payload);
            }
        }
    } else {
        let mut changes = client.keyspace(keyspace).changes().prefix(prefix).await?;
        while let Some(event) = changes.next().await? {
            let ChangesEvent::Change(change) = event else { continue };
            load.record_arrival(&change.version.payload);
        }
    }
    Ok(())
}

pub(crate) async fn make_keyspace(
    client: &Client,
    name: &str,
    args: &LoadArgs,
) -> Result<(), LoadError> {
    let members = client.nodes().len();
    let mut settings = KeyspaceSettings {
        name: name.into(),
        replication: u8::try_from(members.min(3)).unwrap_or(3),
        durability: args.durability,
        conditional_only: args.workload == Mix::Transfers,
        ..KeyspaceSettings::default()
    };
    match args.workload {
        // With all history, so that no tombstone is ever dropped.
        Mix::Queue => settings.partitions = 1,
        _ => settings.history_versions_max = Some(1),
    }
    match client.create_keyspace(settings).await {
        Err(ClientError::Refused(error)) if error.code == ErrorCode::KeyspaceExists => Ok(()),
        other => other.map(drop).map_err(LoadError::from),
    }
}

fn durability_name(durability: Durability) -> &'static str {
    match durability {
        Durability::Sync => "sync",
        Durability::Interval => "interval",
    }
}

struct Load {
    args: LoadArgs,
    clients: Vec<Client>,
    keyspaces: Vec<Keyspace>,
    /// The newest known stamp of each key, for conditional writes.
    newest: Mutex<BTreeMap<Vec<u8>, Stamp>>,
    /// Values begin with the time since then, in microseconds.
    epoch: Instant,
    results: Mutex<Results>,
}

impl Load {
    fn title(&self) -> String {
        let args = &self.args;
        let shape = match args.rate {
            Some(rate) => format!("open loop at {rate}/s"),
            None => format!("{} clients", args.clients),
        };
        format!(
            "{:?} {:?}, {shape}, {} connections a node, level {:?}, durability {:?}, {} keys of {} B, values of {} B",
            args.workload,
            args.keys,
            args.connections,
            args.level,
            args.durability,
            args.key_count,
            args.key_size,
            args.value_size
        )
    }

    fn keyspace(&self, client: u64) -> &Keyspace {
        &self.keyspaces[self.connection(client)]
    }

    /// Which of the connections a client uses.
    fn connection(&self, client: u64) -> usize {
        usize::try_from(client % self.clients.len() as u64).unwrap_or(0)
    }

    /// Writes or deletes each of these keys, at interval durability.
    async fn write_all(
        self: &Arc<Self>,
        keys: Range<u64>,
        action: Action,
    ) -> Result<(), LoadError> {
        let mut tasks = JoinSet::new();
        let clients = self.args.clients.max(64);
        for client in 0..u64::from(clients) {
            let load = Arc::clone(self);
            tasks.spawn(async move {
                let (keyspace, mut workload) =
                    (load.keyspace(client), load.args.workload_of(client));
                for number in (keys.start + client..keys.end).step_by(clients.into()) {
                    let key = key_bytes(number, usize::from(load.args.key_size));
                    let write = match action {
                        Action::Put => keyspace.put(key, workload.value()),
                        Action::Delete => keyspace.delete(key),
                    };
                    write.durability(Durability::Interval).await?;
                }
                Ok::<(), ClientError>(())
            });
        }
        while let Some(done) = tasks.join_next().await {
            done.expect("a filling task does not panic")?;
        }
        Ok(())
    }

    fn results(&self) -> MutexGuard<'_, Results> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A consumer has received this value, which begins with when its write was due.
    fn record_arrival(&self, value: &[u8]) {
        if let Some(due) = value.first_chunk() {
            let due = Duration::from_micros(u64::from_le_bytes(*due));
            self.results().arrived.record(self.epoch.elapsed().saturating_sub(due));
        }
    }

    fn newest(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, Stamp>> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads all changes, over and over; the time of each is that since the one before.
    async fn catch_up(&self, time: Duration) {
        let end = now() + time;
        while now() < end {
            let changes = self.keyspace(0).changes().from(Start::Earliest).follow(false);
            let result = async {
                let (mut changes, mut before) = (changes.await?, now());
                while let Some(_event) = changes.next().await? {
                    let at = now();
                    self.results().gets.record(at - before);
                    if end < at {
                        break;
                    }
                    before = at;
                }
                Ok::<(), ClientError>(())
            };
            if let Err(error) = result.await {
                self.results().gets.record_error(error.to_string());
            }
        }
    }

    /// Pushes and pops one key after another.
    async fn queue(&self, time: Duration) {
        let pause = self.args.rate.map_or(Duration::ZERO, |rate| Duration::from_secs(1) / rate);
        let (end, mut workload) = (now() + time, self.args.workload_of(0));
        while now() < end {
            let next = now() + pause;
            if let Err(error) = self.push_and_pop(workload.value()).await {
                self.results().gets.record_error(error.to_string());
            }
            if now() < next {
                tokio::time::sleep_until(next.into()).await;
            }
        }
    }

    async fn push_and_pop(&self, value: Vec<u8>) -> Result<(), ClientError> {
        let queue = self.keyspace(0);
        // Keys ascend, also from one run to the next.
        let key = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros().to_string();
        queue.put(key.clone(), value).await?;
        let (mut pages, began) = (queue.scan("").page_size(1).pages(), now());
        while let Some(mut page) = pages.next().await? {
            let Some(first) = page.pop() else { continue };
            if first.key == key {
                let (at, results) = (now(), &mut *self.results());
                results.gets.record(at - began);
                results.record_success(at);
            } else {
                self.results().gets.record_error("an earlier key is still there".to_owned());
            }
            return queue.delete(first.key).await.map(drop);
        }
        self.results().gets.record_error("the pushed key is missing".to_owned());
        Ok(())
    }

    async fn run(self: &Arc<Self>, time: Duration) {
        match (self.args.workload, self.args.rate) {
            (Mix::Changes, _) => self.catch_up(time).await,
            (Mix::Queue, _) => self.queue(time).await,
            (Mix::Jobs, _) => self.drain_queues(time).await,
            _ if self.args.http => self.over_http(time).await,
            (_, None) => self.closed_loop(time).await,
            (_, Some(rate)) => self.open_loop(time, rate).await,
        }
    }

    async fn closed_loop(self: &Arc<Self>, time: Duration) {
        let end = now() + time;
        let mut tasks = JoinSet::new();
        for client in 0..u64::from(self.args.clients) {
            let load = Arc::clone(self);
            tasks.spawn(async move {
                let mut workload = load.args.workload_of(client);
                while now() < end {
                    load.one(client, workload.next(), now()).await;
                }
            });
        }
        tasks.join_all().await;
    }

    /// A closed loop over HTTP. A client ends at its first error, which may have closed its connection.
    async fn over_http(self: &Arc<Self>, time: Duration) {
        let end = now() + time;
        let mut tasks = JoinSet::new();
        for (client, address) in (0..self.args.clients.into()).zip(self.args.connect.iter().cycle())
        {
            let (load, address) = (Arc::clone(self), address.clone());
            tasks.spawn(async move {
                let mut workload = load.args.workload_of(client);
                let mut http = HttpClient::connect(&address, load.keyspace(0).name()).await?;
                while now() < end {
                    let began = now();
                    match (workload.next(), load.args.workload) {
                        (Operation::Put { key, value }, Mix::Put | Mix::Mixed) => {
                            http.put(&key, value).await?;
                            load.record(true, began, Ok(()));
                        }
                        (Operation::Get { key }, Mix::Get | Mix::Mixed) => {
                            http.get(&key).await?;
                            load.record(false, began, Ok(()));
                        }
                        _ => return Err("--http needs the workload put, get or mixed".into()),
                    }
                }
                Ok::<(), HttpError>(())
            });
        }
        for error in tasks.join_all().await.into_iter().filter_map(Result::err) {
            self.results().puts.record_error(error.to_string());
        }
    }

    async fn open_loop(self: &Arc<Self>, time: Duration, rate: u32) {
        let mut tasks = JoinSet::new();
        let mut workload = self.args.workload_of(0);
        let mut due_requests = schedule::at_rate(rate, time.as_secs() * u64::from(rate));
        while let Some((number, due)) = due_requests.recv().await {
            while let Some(done) = tasks.try_join_next() {
                done.expect("a request task does not panic");
            }
            if tasks.len() == OPEN_LOOP_WAITING_MAX {
                self.results().puts.record_error("the servers cannot keep the rate".to_owned());
                continue;
            }
            let (load, operation) = (Arc::clone(self), workload.next());
            // Measured from when the request was due, not from when it was sent: any wait here was
            // caused by the servers.
            tasks.spawn(async move { load.one(number, operation, due).await });
        }
        tasks.join_all().await;
    }

    /// A page may be short, so this reads on until it has its rows.
    async fn scan(&self, keyspace: &Keyspace, from: Vec<u8>) -> Result<(), ClientError> {
        let scan = keyspace.scan("").from(from).page_size(SCAN_ROWS).level(self.args.level);
        let (mut pages, mut rows) = (scan.pages(), 0);
        while rows < SCAN_ROWS as usize
            && let Some(page) = pages.next().await?
        {
            rows += page.len();
        }
        Ok(())
    }

    async fn one(&self, client: u64, operation: Operation, began: Instant) {
        let keyspace = self.keyspace(client);
        let is_put = !matches!(operation, Operation::Get { .. });
        let result = match operation {
            Operation::Put { key, value } if self.args.workload == Mix::Conditional => {
                let newest = self.newest().get(&key).copied();
                let write = keyspace.put(key.clone(), value);
                let write = match newest {
                    Some(stamp) => write.if_version(stamp),
                    None => write.if_absent(),
                };
                let written = write.send().await;
                let newest = match &written {
                    Ok(written) => Some(written.stamp),
                    Err(ClientError::Conflict { newest }) => *newest,
                    Err(_) => None,
                };
                self.newest().extend(newest.map(|stamp| (key, stamp)));
                written.map(drop)
            }
            Operation::Put { key, mut value } => {
                if let Some(start) = value.first_chunk_mut() {
                    let due = began.saturating_duration_since(self.epoch).as_micros();
                    *start = u64::try_from(due).unwrap_or(u64::MAX).to_le_bytes();
                }
                let write = keyspace.put(key, value).level(self.args.level);
                write.durability(self.args.durability).send().await.map(drop)
            }
            Operation::Transfer([from, to]) => {
                let steps = [(from, -1), (to, 1)]
                    .map(|(key, amount)| keyspace.update(key).add("balance", amount));
                let client = &self.clients[self.connection(client)];
                client.transaction().steps(steps).await.map(drop).map_err(ClientError::from)
            }
            Operation::Get { key } if self.args.workload == Mix::Scan => {
                self.scan(keyspace, key).await
            }
            Operation::Get { key } => {
                keyspace.get(key).level(self.args.level).send().await.map(drop)
            }
        };
        self.record(is_put, began, result);
    }

    fn record(&self, is_put: bool, began: Instant, result: Result<(), ClientError>) {
        let results = &mut *self.results();
        let measured = if is_put { &mut results.puts } else { &mut results.gets };
        match result {
            Ok(()) => {
                let at = now();
                measured.record(at - began);
                results.record_success(at);
            }
            Err(error) => measured.record_error(error.to_string()),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

#[expect(clippy::cast_precision_loss, reason = "a count of requests, far below 2^52")]
fn to_f64(number: u64) -> f64 {
    number as f64
}
