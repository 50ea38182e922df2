//! [`run`]: runs a node from its settings to its end.
//!
//! Invariants:
//!
//! - Resources are acquired in this order: data directory, certificates, address, storage. A
//!   failure changes nothing that was acquired before it.
//! - `ready` is called only once requests are accepted.
//! - A graceful stop answers requests in flight, leaves the cluster, and writes and syncs
//!   everything; then the directory can be used again.

mod accept;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use starling_client::transport::{
    Credentials, KeptKeys, LargeFrameBudget, Resolver, TlsFiles, bind,
};
use starling_clock::{DiskId, NodeId};
use starling_ring::{Epoch, Partitions};
use starling_storage::{OsDisk, Scrub, Storage};
use tokio::sync::watch;
use tokio::task::LocalSet;

use crate::access::Access;
use crate::access::exposure::{self, Listeners};
use crate::config::Config;
use crate::data_dir::witness;
use crate::data_dir::{DataDir, DataDirError, draw_seed};
use crate::driver::certificates::{self, CertificateFiles};
use crate::driver::healing;
use crate::driver::storage::StorageThreads;
use crate::driver::{Driver, DriverConfig};
use crate::error::NodeError;
use crate::io::CloseCode;
use crate::io::time::{Clock, wall_s};
use crate::listeners::http::{self, HttpListener};
use crate::listeners::kafka::{self, KafkaListener};
use crate::tls;
use starling_core::format::NodeFormats;
use starling_core::peer::Hello;
use starling_core::storage::Writer;
use starling_core::types::Input;
use starling_core::{Core, CoreConfig};

/// Memory for large frames of clients, in bytes; the same again for those of peers, and for what
/// subscriptions send.
const LARGE_FRAMES_BYTES: usize = 128 << 20;
/// How long to retry an address that is in use, and the pause between attempts. When a process is
/// killed, the system frees its lock on the data directory before its address.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);
const ADDRESS_PAUSE: Duration = Duration::from_millis(20);
/// How often to retry the files `address` and `pid` while the disk is full.
const RUNNING_RETRY: Duration = Duration::from_secs(5);
/// Timeout for sending the last answers when the node stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for resolving the name of the listen address.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for sending the last packets.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a node until `stop` is ready and everything is finished. `resolver` resolves the names of
/// peers and of the listen address; `ready` is passed the bound address. `commit` is the one that
/// the program was built from, or empty.
///
/// The calling thread becomes the node's network thread; storage gets a few threads of its own.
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
    config.validate()?;
    let wanted = config.node.id.map(NodeId);
    let cluster = &config.cluster;
    let data_dir = DataDir::open(&config.node.data_dir, wanted, cluster)?;
    let node = data_dir.identity().node;
    let files = certificate_files(config, &data_dir, node)?;
    let loaded = tls::load_node(&files, node, wall_s())?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(NodeError::System)?;
    let local = LocalSet::new();
    runtime.block_on(async {
        let endpoint = listen(config, &resolver, &loaded.credentials, &data_dir).await?;
        let address = endpoint.local_addr().map_err(NodeError::System)?;
        let http = http::open(config, address).await;
        let http = http.map_err(|(address, source)| NodeError::Http { address, source })?;
        let kafka = kafka::open(&config.kafka, &cluster.members).await;
        let kafka = kafka.map_err(|(address, source)| NodeError::Kafka { address, source })?;
        let kafka_address = kafka.as_ref().and_then(KafkaListener::address);
        let http_address = http.as_ref().and_then(HttpListener::address);
        let listeners = Listeners { node: address, http: http_address, kafka: kafka_address };
        if let Some(warning) = exposure::warning(config, listeners) {
            tracing::warn!("{warning}");
        }
        let addresses = (address, kafka_address);
        let driver = local
            .run_until(async {
                start(
                    (config, commit),
                    &loaded.credentials,
                    &data_dir,
                    (endpoint, resolver),
                    addresses,
                )
            })
            .await?;
        let certificates = CertificateFiles::new(files, node, &loaded);
        let ready = || {
            tracing::info!(%node, %address, cluster = %cluster.name, "the node is up");
            ready(address);
        };
        let announced = announce(&driver, &data_dir, address, ready);
        let served = serve(driver.clone(), (http, kafka), certificates, announced, stop);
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
        if matches!(ended, Err(NodeError::DamagedTable)) {
            healing::repair(&data_dir)?;
        }
        tracing::info!(%node, "the node has stopped");
        ended
    })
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

async fn serve(
    driver: Driver,
    (http, kafka): (Option<HttpListener>, Option<KafkaListener>),
    certificates: CertificateFiles,
    announced: impl Future<Output = NodeError>,
    stop: impl Future<Output = ()>,
) -> Result<(), NodeError> {
    let accepting = tokio::task::spawn_local(accept::accept(driver.clone()));
    if let Some(door) = http {
        // Runs until the very end: it reports that the node is stopping.
        tokio::task::spawn_local(door.serve(driver.clone()));
    }
    let kafka = kafka.map(|door| tokio::task::spawn_local(door.serve(driver.clone())));
    let access = tokio::task::spawn_local(Access::run(driver.clone()));
    let timer = tokio::task::spawn_local(driver.clone().run_timer());
    let certificates = tokio::task::spawn_local(certificates.watch(driver.clone()));
    let storage = driver.clone().run_storage_answers();
    tokio::pin!(storage);
    let endpoint = driver.config().endpoint.clone();
    let graceful = async {
        let ended = tokio::select! {
            () = stop => Ok(()),
            () = healing::is_due(&driver) => Err(NodeError::DamagedTable),
        };
        tracing::info!("stopping");
        driver.feed(Input::Stop);
        driver.stopped().await;
        accepting.abort();
        kafka.inspect(tokio::task::JoinHandle::abort);
        if tokio::time::timeout(FLUSH_TIMEOUT, driver.flush()).await.is_err() {
            tracing::info!("some connections did not read to the end");
        }
        ended
    };
    let ended = tokio::select! {
        biased;
        () = &mut storage => Err(NodeError::StorageThreadLost),
        ended = graceful => ended,
        peer = driver.other_ring() => Err(NodeError::OtherRing { peer }),
        error = announced => Err(error),
        why = driver.ended() => Err(why),
    };
    timer.abort();
    access.abort();
    certificates.abort();
    let stopping = CloseCode::Stopping;
    endpoint.close(stopping.number(), stopping.reason().as_bytes());
    // Peers and clients that miss the close find out by themselves.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
    ended
}

/// The node's certificate files; without settings, development certificates are created.
fn certificate_files(
    config: &Config,
    data_dir: &DataDir,
    node: NodeId,
) -> Result<TlsFiles, NodeError> {
    let settings = &config.tls;
    let directory: PathBuf = match &settings.dir {
        Some(directory) => directory.clone(),
        None => data_dir.tls(),
    };
    let named = [&settings.ca, &settings.cert, &settings.key];
    if settings.dir.is_none() && named.iter().any(|path| path.is_none()) {
        tls::ensure_development(&directory, &config.cluster.name, node, wall_s())?;
    }
    let usual = TlsFiles::of_node(&directory);
    Ok(TlsFiles {
        authority: settings.ca.clone().unwrap_or(usual.authority),
        certificate: settings.cert.clone().unwrap_or(usual.certificate),
        key: settings.key.clone().unwrap_or(usual.key),
    })
}

async fn listen(
    config: &Config,
    resolver: &Resolver,
    credentials: &Credentials,
    data_dir: &DataDir,
) -> Result<quinn::Endpoint, NodeError> {
    let keys = data_dir.transport_keys()?;
    let keys = KeptKeys { reset: keys.reset, connection_id: keys.connection_id };
    let server = certificates::accepting(credentials)?;
    let address = &config.node.listen;
    let looked_up = tokio::time::timeout(LOOK_UP_TIMEOUT, resolver.lookup(address.as_str())).await;
    let looked_up = looked_up.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
    let found =
        looked_up.map_err(|source| NodeError::Listen { address: address.clone(), source })?;
    let clock = Clock::start();
    loop {
        // Binds the first address that belongs to this machine.
        let mut bound = Err(std::io::ErrorKind::AddrNotAvailable.into());
        for &at in &found {
            bound = bind(at, Some(server.clone()), Some(&keys));
            if bound.is_ok() {
                break;
            }
        }
        match bound {
            Ok(endpoint) => return Ok(endpoint),
            Err(source) if source.kind() != std::io::ErrorKind::AddrInUse => {
                return Err(NodeError::Listen { address: address.clone(), source });
            }
            Err(_) if ADDRESS_TIMEOUT <= Duration::from_micros(clock.mono().0) => {
                return Err(NodeError::AddressInUse { address: address.clone() });
            }
            Err(_) => tokio::time::sleep(ADDRESS_PAUSE).await,
        }
    }
}

fn start(
    (config, commit): (&Config, &str),
    credentials: &Credentials,
    data_dir: &DataDir,
    (endpoint, resolver): (quinn::Endpoint, Resolver),
    addresses: (SocketAddr, Option<SocketAddr>),
) -> Result<Driver, NodeError> {
    let (node, drawn) = (data_dir.identity().node, DiskId(draw_seed()?));
    let formats = data_dir.identity_file().formats(config.cluster.format_max);
    if config.cluster.format_max.is_some_and(|format_max| format_max < formats.directory) {
        let format = formats.directory;
        tracing::warn!(
            format,
            "cluster.format_max is below the format of the data directory, which cannot go back"
        );
    }
    let mut core_config = core_config(config, (node, drawn), formats, addresses)?;
    commit.clone_into(&mut core_config.commit);
    if config.kafka.security.has_tls() {
        kafka::check_certificate(credentials, &core_config.kafka, wall_s());
    }
    let disk = OsDisk::new(data_dir.storage()).map_err(NodeError::System)?;
    let cluster = config.cluster.name.clone();
    let identity = starling_storage::Identity { cluster, node, disk: drawn };
    let is_empty = !disk.root().join("identity").exists();
    let disk = Arc::new(disk);
    let storage_config = starling_storage::Config {
        log_salt: u32::try_from(draw_seed()? >> 32).expect("half of it"),
        ..storage_config(config)
    };
    let storage = open_storage(&disk, storage_config, identity)?;
    let hello = Hello {
        cluster: config.cluster.name.as_str().into(),
        epoch: core_config.epoch.number(),
        epoch_digest: core_config.epoch.digest(),
        run: draw_seed()?,
        disk: storage.disk_id().0,
        age_ms: 0,
    };
    core_config.disk = storage.disk_id();
    core_config.changes_end = storage.change_range().1;
    let is_other_disk = data_dir.note_disk(storage.disk_id())?;
    // A copy has got its id just now. It lacks nothing of what its original had at the time.
    core_config.has_lost_data = is_other_disk && (storage.disk_id() != drawn || is_empty);
    if is_other_disk {
        tracing::warn!(
            disk = %storage.disk_id(),
            "the node has another storage directory than before, a copy, or one that was repaired with losses: it copies what that lacks from the other nodes, if there are any"
        );
    }
    for place in storage.damage_log().status().latest {
        let (file, offset, what) = (place.file, place.offset, place.what);
        tracing::error!(file, offset, what, "the disk is damaged: what is there is passed over");
    }
    let damage = storage.damage_log();
    let (metas, greatest) = (storage.metas(""), storage.recovered_stamp());
    let writer = Writer::new(storage);
    let reader = writer.reader();
    let clock = Clock::start();
    let mut core = Core::new(core_config, &metas, draw_seed()?, clock.now())?;
    core.observe_recovered(greatest);
    let sync_interval = Duration::from_millis(config.storage.interval_ms);
    let scrub_bytes = config.storage.scrub_mib_per_second << 20;
    let scrub = (0 < scrub_bytes).then(|| (Scrub::new(disk), scrub_bytes));
    let threads = StorageThreads::start(writer, &reader, clock, sync_interval, scrub)
        .map_err(NodeError::System)?;
    if config.access.enabled && config.access.admins.0.is_empty() {
        tracing::warn!(
            "access.enabled is set without access.admins: only users with rights in all keyspaces can grant any"
        );
    }
    let needs_passwords = config.kafka.security.has_passwords();
    let access = Access::new(config.access.clone(), needs_passwords, draw_seed()?);
    let driver_config = DriverConfig {
        hello,
        node,
        identity: Arc::clone(data_dir.identity_file()),
        is_new: data_dir.is_new(),
        damage,
        endpoint,
        peer_config: RefCell::new(certificates::dialling(credentials)?),
        credentials: watch::Sender::new(credentials.clone()),
        resolver,
        peer_queue_bytes: config.limits.peer_queue_bytes,
        client_queue_bytes: config.limits.client_queue_bytes,
        payload_size_max: config.limits.payload_size_max,
        changes_age_ms_max: config.storage.changes_age_ms_max,
        connections_max: [config.limits.connections_max, config.kafka.connections_max],
        access: Arc::new(access),
        client_budget: LargeFrameBudget::new(LARGE_FRAMES_BYTES),
        item_budget: LargeFrameBudget::new(LARGE_FRAMES_BYTES),
        peer_budget: LargeFrameBudget::new(LARGE_FRAMES_BYTES),
    };
    Ok(Driver::new(core, threads, clock, driver_config))
}

/// Opens storage. A directory that was restored from a backup gets the id `identity.disk`.
fn open_storage(
    disk: &Arc<OsDisk>,
    config: starling_storage::Config,
    identity: starling_storage::Identity,
) -> Result<Storage<OsDisk>, NodeError> {
    if witness::is_restored(disk.root()).map_err(NodeError::System)? {
        match starling_storage::offline::renew(&**disk, identity.disk) {
            // Opening reports it.
            Ok(()) | Err(starling_storage::Error::Missing { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let storage = Storage::open(Arc::clone(disk), config, identity)?;
    if let Err(error) = witness::leave(disk.root()) {
        tracing::warn!(%error, "a backup that is restored over this data directory may go unnoticed");
    }
    Ok(storage)
}

fn core_config(
    config: &Config,
    (node, disk): (NodeId, DiskId),
    formats: NodeFormats,
    (address, kafka): (SocketAddr, Option<SocketAddr>),
) -> Result<CoreConfig, NodeError> {
    let mut addresses = BTreeMap::new();
    let mut members = Vec::new();
    if config.cluster.members.0.is_empty() {
        let advertised = config.node.advertise.as_ref().map(ToString::to_string);
        addresses.insert(node, advertised.unwrap_or_else(|| address.to_string()));
        members.push(starling_ring::Member { node, zone: String::new(), weight: 1 });
    }
    for member in &config.cluster.members.0 {
        let node = NodeId(member.id);
        addresses.insert(node, member.address.to_string());
        let (zone, weight) = (member.zone.clone(), member.weight);
        members.push(starling_ring::Member { node, zone, weight });
    }
    let own = &addresses[&node];
    let kafka = kafka.map(|listener| kafka::advertised(&config.kafka, listener, own));
    let partitions =
        Partitions::new(config.cluster.partitions).expect("the configuration was validated");
    let gossip = &config.gossip;
    Ok(CoreConfig {
        cluster: config.cluster.name.clone(),
        node,
        disk,
        changes_end: 0,
        has_lost_data: false,
        software: env!("CARGO_PKG_VERSION").to_owned(),
        commit: String::new(),
        formats,
        epoch: Epoch::new(1, partitions, members)?,
        kafka: kafka.unwrap_or_default(),
        addresses,
        gossip: starling_gossip::GossipConfig {
            probe_timeout_us: gossip.probe_timeout_ms * 1000,
            suspicion_multiplier: gossip.suspicion_multiplier,
            push_pull_interval_us: gossip.push_pull_interval_ms * 1000,
            reconnect_interval_us: gossip.reconnect_interval_ms * 1000,
            ..starling_gossip::GossipConfig::scaled(gossip.probe_interval_ms * 1000)
        },
        clock: starling_clock::ClockConfig {
            skew_ms_max: config.clock.skew_ms_max,
            bound_window_ms: config.clock.bound_window_ms,
        },
        limits: starling_core::limits::Limits {
            payload_size_max: config.limits.payload_size_max,
            in_flight_max: config.limits.requests_in_flight_max,
            subscriptions_max: config.limits.subscriptions_max,
            request_timeout_ms_max: config.limits.request_timeout_ms_max.into(),
            anti_entropy_interval_ms: config.limits.anti_entropy_interval_ms,
            ..starling_core::limits::Limits::default()
        },
    })
}

fn storage_config(config: &Config) -> starling_storage::Config {
    let usual = starling_storage::Config::default();
    let settings = &config.storage;
    let size = |bytes: u64| usize::try_from(bytes).expect("the configuration was validated");
    starling_storage::Config {
        payload_size_max: config.limits.payload_size_max,
        memtable_bytes_max: size(settings.memtable_bytes),
        // Retention removes whole segments: a quarter of the limit is fine enough.
        change_segment_bytes_max: usual
            .change_segment_bytes_max
            .min((settings.changes_bytes_max / 4).max(1)),
        change_bytes_max: settings.changes_bytes_max,
        change_age_ms_max: settings.changes_age_ms_max,
        hint_bytes_max: settings.hint_bytes_max,
        reserve_bytes: settings.reserve_bytes,
        hint_segment_bytes_max: usual
            .hint_segment_bytes_max
            .min((settings.hint_bytes_max / 4).max(1)),
        tree: starling_storage::TreeConfig {
            block_cache_bytes: settings.cache_bytes,
            ..usual.tree
        },
        ..usual
    }
}
