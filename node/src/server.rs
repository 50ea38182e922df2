//! [`run`]: starts a node from its settings, connects its listeners with its driver, and stops it.
//!
//! Invariants:
//!
//! - Resources are acquired in this order: data directory, certificates, address, storage. A
//!   failure changes nothing that was acquired before it.
//! - A node joins a cluster only once it has the first three.
//! - `ready` is called only once requests are accepted.
//! - A graceful stop answers requests in flight, leaves the cluster, and writes and syncs
//!   everything; then the directory can be used again.

mod accept;
mod endpoint;
mod join;
mod logins;
mod recovery;
mod settings;
#[cfg(test)]
mod tests;
mod users;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use starling_client::transport::{Credentials, LargeFrameBudget, Resolver};
use starling_clock::{DiskId, NodeId};
use starling_core::types::Input;
use starling_storage::OsDisk;
use tokio::sync::{mpsc, watch};
use tokio::task::{LocalSet, spawn_local};

use crate::access::exposure::{self, Listeners};
use crate::config::Config;
use crate::data_dir::{DataDir, DataDirError, LockedDir, draw_seed};
use crate::driver::certificates::{self, CertificateFiles};
use crate::driver::vitals::Vitals;
use crate::driver::{Driver, DriverConfig, healing};
use crate::error::NodeError;
use crate::handle::{Handle, Parts, Submission};
use crate::io::CloseCode;
use crate::io::time::wall_s;
use crate::io::workers::Workers;
use crate::listeners::http::{self, HttpListener};
use crate::listeners::kafka::{self, KafkaListener};
use crate::listeners::quic::QuicListener;
use crate::listeners::{Budgets, Context};
use crate::{indexes, tls};
use recovery::Recovered;

/// How often to retry the files `address` and `pid` while the disk is full.
const RUNNING_RETRY: Duration = Duration::from_secs(5);
/// Timeout for sending the last answers when the node stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that was removed waits for its clients to turn to the others. They ask for the
/// members every 10 s, and may know none but those that have left.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(12);
const FAREWELL_PAUSE: Duration = Duration::from_millis(100);
/// Timeout for sending the last packets.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a node until `stop` is ready, or the node is removed, and everything is finished. `resolver` resolves the names of
/// peers and of the listen address; `ready` is passed the bound address. `commit` is the one that
/// the program was built from, or empty.
///
/// The calling thread becomes the node's network thread; storage and connections get threads of their own.
///
/// # Errors
/// [`NodeError`], which says what to do.
pub fn run(
    config: &Config,
    commit: &str,
    resolver: Resolver,
    ready: impl FnOnce(SocketAddr),
    stop: impl Future<Output = ()>,
) -> Result<(), NodeError> {
    run_until(config, commit, resolver, Box::new(ready), pin!(stop))
}

/// Not generic, or every caller of [`run`] would compile the whole server again.
fn run_until(
    config: &Config,
    commit: &str,
    resolver: Resolver,
    ready: Box<dyn FnOnce(SocketAddr) + '_>,
    mut stop: Pin<&mut dyn Future<Output = ()>>,
) -> Result<(), NodeError> {
    config.validate()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(NodeError::System)?;
    if config.clock.movable {
        tracing::warn!("clock.movable is set, which is only for tests: clients can move the clock");
        crate::io::time::make_movable();
    }
    let mut config = config.clone();
    let opened = runtime.block_on(async {
        tokio::select! {
            // First, so that a node that needs no cluster to start is never cut short.
            biased;
            opened = open(&mut config, &resolver) => Some(opened),
            () = &mut stop => None,
        }
    });
    let Some(data_dir) = opened.transpose()? else { return Ok(()) };
    let (config, node, cluster) = (&config, data_dir.identity().node, &data_dir.identity().cluster);
    let files = settings::certificate_files(config, node, data_dir.joined().is_some())?;
    let loaded = tls::load_node(&files, node, wall_s())?;
    let (workers, _threads) = Workers::start(config.node.threads, config.node.nodes_on_machine)
        .map_err(NodeError::System)?;
    let local = LocalSet::new();
    runtime.block_on(async {
        let server =
            Server::start(config, commit, &loaded.credentials, &data_dir, resolver, workers)
                .await?;
        let (driver, address) = (server.driver.clone(), server.address);
        let certificates = CertificateFiles::new(files, node, &loaded);
        let ready = || {
            tracing::info!(%node, %address, %cluster, "the node is up");
            ready(address);
        };
        let announced = announce(&driver, &data_dir, address, ready);
        let served = server.serve(certificates, announced, stop);
        let ended = local.run_until(served).await;
        driver.finish();
        // Tasks hold the driver; once they are gone, only this function uses storage.
        drop(local);
        driver.stop_storage();
        data_dir.remove_running();
        if matches!(ended, Err(NodeError::SetBack)) {
            let disk = OsDisk::new(data_dir.storage()).map_err(NodeError::System)?;
            starling_storage::offline::renew(&disk, DiskId(draw_seed()?))?;
        }
        if matches!(ended, Err(NodeError::HashedPlacement)) {
            data_dir.adopt_hashed_placement()?;
        }
        if matches!(ended, Err(NodeError::DamagedTable)) {
            healing::repair(&data_dir)?;
        }
        tracing::info!(%node, "the node has stopped");
        ended
    })
}

/// Opens the data directory. If it is empty and there are seeds, joins their cluster, and sets
/// `node.listen` to the address that it has told them.
async fn open(config: &mut Config, resolver: &Resolver) -> Result<DataDir, NodeError> {
    let (locked, node) = (LockedDir::new(&config.node.data_dir)?, config.node.id.map(NodeId));
    match node.filter(|_| !config.cluster.join.is_empty()) {
        Some(node) if locked.is_empty() => {
            let files = settings::certificate_files(config, node, true)?;
            let credentials = tls::load_node(&files, node, wall_s())?.credentials;
            let (joined, bound) = join::join(config, node, &credentials, resolver).await?;
            config.node.listen = bound.into();
            return Ok(locked.join(joined)?);
        }
        None if locked.is_empty() => config.validate_founder()?,
        _ => {}
    }
    Ok(locked.open(node, &config.cluster)?)
}

/// Waits until the node has been removed, and its clients have had time to learn of the others.
async fn farewell(driver: &Driver, handle: &Handle) {
    driver.removed().await;
    tracing::info!("this node was removed from the cluster: its data directory can be deleted");
    let left = async {
        while handle.has_clients() {
            tokio::time::sleep(FAREWELL_PAUSE).await;
        }
    };
    // Those that stay have had their time.
    let _ = tokio::time::timeout(FAREWELL_TIMEOUT, left).await;
}

/// Once requests are accepted, reports that the node is up and writes its address for scripts.
/// Returns only on an error.
async fn announce(
    driver: &Driver,
    data_dir: &DataDir,
    address: SocketAddr,
    ready: impl FnOnce(),
) -> NodeError {
    driver.serving().await;
    let mut is_told = match data_dir.write_running(address) {
        Ok(()) => true,
        // Reads need no disk space.
        Err(error @ DataDirError::Full { .. }) => {
            tracing::warn!(%error, "`address` and `pid` are written when there is room");
            false
        }
        Err(error) => return error.into(),
    };
    ready();
    while !is_told {
        tokio::time::sleep(RUNNING_RETRY).await;
        is_told = data_dir.write_running(address).is_ok();
    }
    std::future::pending().await
}

/// The parts of a node, before any of its tasks runs.
struct Server {
    address: SocketAddr,
    driver: Driver,
    context: Context,
    quic: Arc<QuicListener>,
    http: Option<HttpListener>,
    kafka: Option<KafkaListener>,
    index_requests: mpsc::Receiver<Submission>,
}

impl Server {
    /// Binds the addresses, then opens storage.
    async fn start(
        config: &Config,
        commit: &str,
        credentials: &Credentials,
        data_dir: &DataDir,
        resolver: Resolver,
        workers: Workers,
    ) -> Result<Self, NodeError> {
        let endpoint = endpoint::open(config, &resolver, credentials, data_dir, &workers).await?;
        let address = endpoint.local_addr().map_err(NodeError::System)?;
        let http_tls = http::Tls::load(&config.http, credentials)?;
        let access = settings::access(config)?;
        let vitals = Vitals::new(config, &access, http_tls.as_ref().and_then(http::Tls::own_end));
        let metrics_token = http::MetricsToken::load(&config.http)?;
        let http = http::open(&config.http, http_tls, metrics_token, address).await;
        let http = http.map_err(|(address, source)| NodeError::Http { address, source })?;
        let kafka = kafka::open(&config.kafka, settings::is_spread(config, data_dir)).await;
        let kafka = kafka.map_err(|(address, source)| NodeError::Kafka { address, source })?;
        let bound = Listeners {
            node: address,
            http: http.as_ref().and_then(HttpListener::address),
            kafka: kafka.as_ref().and_then(KafkaListener::address),
        };
        if let Some(warning) = exposure::warning(config, bound) {
            tracing::warn!("{warning}");
        }

        let memory = settings::memory(config);
        let mut core_config = settings::core_config(config, &memory, data_dir, bound)?;
        commit.clone_into(&mut core_config.commit);
        if config.kafka.security.has_tls() {
            kafka::check_certificate(credentials, &core_config.kafka, wall_s());
        }
        let Recovered { core, storage, damage, clock } =
            recovery::recover(config, &memory, data_dir, core_config)?;
        let driver_config = DriverConfig {
            run: draw_seed()?,
            node: core.node(),
            identity: Arc::clone(data_dir.identity_file()),
            is_new: data_dir.is_new(),
            damage,
            vitals,
            endpoint,
            peer_config: RefCell::new(certificates::dialling(credentials)?),
            credentials: watch::Sender::new(credentials.clone()),
            resolver: resolver.clone(),
            peer_queue_bytes: memory.peer_queue_bytes,
            storage_queue_bytes: memory.write_bytes,
            key_in_flight_max: config.limits.key_in_flight_max,
            peer_budget: LargeFrameBudget::of_size(memory.peer_frames_bytes),
        };
        let driver = Driver::new(core, storage, clock, driver_config);
        let (indexes, index_requests) = mpsc::channel(indexes::WAITING_MAX);
        let handle = Handle::new(Parts {
            indexes,
            inbox: Arc::clone(driver.inbox()),
            snapshots: driver.snapshots(),
            time: driver.time(),
            access,
            limits: settings::limits(config, &memory),
            http_url: settings::http_url(config, data_dir.identity().node, bound),
            clock,
            seed: draw_seed()?,
        });
        let credentials = driver.config().credentials.subscribe();
        let budgets = Budgets::new(&handle);
        let context = Context { handle, credentials, resolver, workers, budgets };
        let quic = Arc::new(QuicListener::new(context.clone(), memory.client_queue_bytes));
        Ok(Self { address, driver, context, quic, http, kafka, index_requests })
    }

    async fn serve(
        self,
        certificates: CertificateFiles,
        announced: impl Future<Output = NodeError>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), NodeError> {
        let Self { driver, context, quic, http, kafka, index_requests, .. } = self;
        let _indexes =
            indexes::start(context.clone(), index_requests).map_err(NodeError::System)?;
        spawn_local(driver.clone().run_commands());
        let accepting = spawn_local(accept::accept(driver.clone(), Arc::clone(&quic)));
        if let Some(listener) = http {
            // Runs until the very end: it reports that the node is stopping.
            spawn_local(listener.serve(context.clone()));
        }
        let kafka = kafka.map(|listener| spawn_local(listener.serve(context.clone())));
        let users = spawn_local(users::refresh_forever(context.handle.clone()));
        let logins = spawn_local(logins::watch(context.clone()));
        spawn_local(Arc::clone(context.handle.memory()).watch());
        let timer = spawn_local(driver.clone().run_timer());
        let certificates = spawn_local(certificates.watch(driver.clone()));
        // In a task of its own, so that its many wake-ups poll none of the futures below.
        let mut storage = spawn_local(driver.clone().run_storage_answers());
        let endpoint = driver.config().endpoint.clone();
        let graceful = async {
            let ended = tokio::select! {
                () = stop => Ok(()),
                () = farewell(&driver, &context.handle) => Ok(()),
                () = healing::is_due(&driver) => Err(NodeError::DamagedTable),
            };
            tracing::info!("stopping");
            driver.feed(Input::Stop);
            driver.stopped().await;
            accepting.abort();
            kafka.inspect(tokio::task::JoinHandle::abort);
            let flushed = futures_util::future::join(quic.flush(), driver.flush());
            if tokio::time::timeout(FLUSH_TIMEOUT, flushed).await.is_err() {
                tracing::info!("some connections did not read to the end");
            }
            ended
        };
        let ended = tokio::select! {
            biased;
            () = driver.crashed() => Err(NodeError::CoreCrashed),
            ended = &mut storage => {
                Err(if ended.is_ok() { NodeError::StorageThreadLost } else { NodeError::CoreCrashed })
            }
            ended = graceful => ended,
            error = announced => Err(error),
            why = driver.ended() => Err(why),
        };
        storage.abort();
        timer.abort();
        users.abort();
        logins.abort();
        certificates.abort();
        let stopping = CloseCode::Stopping;
        endpoint.close(stopping.number(), stopping.reason().as_bytes());
        // Peers and clients that miss the close find out by themselves.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
        ended
    }
}
