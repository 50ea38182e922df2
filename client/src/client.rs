//! [`Client`]: the connection to a cluster.
//!
//! Invariants:
//!
//! - All clones of a client share one socket, with one connection per node.
//! - The greatest hybrid time in any response is sent with every later request ([G5]).
//! - Connections and tasks end when the last clone is dropped.
//!
//! [G5]: https://github.com/starling-db/starling/blob/main/GUARANTEES.md#g5-clock

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rand::TryRng;
use rand::rngs::SysRng;
use starling_clock::{HybridTime, NodeId, SLOWER, Stamp};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::call::{Call, Target};
use crate::config::ClientConfig;
use crate::error::ClientError;
use crate::group::{self, ConsumerGroup};
use crate::keyspace::Keyspace;
use crate::node_changes::Node;
use crate::nodes::{AddressError, Nodes};
use crate::routing::Routing;
use crate::time::{self, Deadline};
use crate::transport::{Credentials, LocalNode};
use starling_wire::codec::List;
use starling_wire::{
    ErrorCode, KeyspaceInfo, KeyspaceSetting, KeyspaceSettings, NodeStatus, PAYLOAD_SIZE_LIMIT,
    Request, RequestId, Response, Topology, WireError,
};

/// A node tells the cluster's time no longer than this before its answer arrives, as a rule.
const ANSWER_USUAL: Duration = Duration::from_millis(20);
/// The pause after a refresh of the members is this many times as long as the refresh, within these
/// limits. Failures call for refreshes, which must not add to the load of a cluster that is slow.
const REFRESH_TIMES: u32 = 10;
const REFRESH_PAUSE_MIN: Duration = Duration::from_millis(100);
const REFRESH_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Pause between two rounds over the configured addresses.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);
/// How long an address has to itself before the next one is tried too.
const ADDRESS_PAUSE: Duration = Duration::from_millis(250);

/// A connection to a cluster.
///
/// Clones are cheap and share connections. Requests on one client run concurrently. Connections
/// close when the last clone is dropped, or at [`Client::close`].
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) config: ClientConfig,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) in_flight: Semaphore,
    routing: RwLock<Arc<Routing>>,
    /// Wakes the task that refreshes the members.
    stale: Arc<Notify>,
    id: u64,
    sequence: AtomicU64,
    observed: AtomicU64,
    /// When this client was created, and the cluster's time then, in milliseconds; 0: not known.
    created: Instant,
    created_ms: AtomicU64,
    /// The same, had the cluster's time run at its slowest until a node last told it.
    created_slow_ms: AtomicU64,
    turn: AtomicUsize,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stale.notify_one();
        self.nodes.close();
    }
}

impl Client {
    /// Finds the cluster through any of the configured addresses. Retries for up to
    /// `request_timeout`.
    ///
    /// # Errors
    /// [`ClientError::Config`], [`ClientError::Tls`] or [`ClientError::Socket`] if the
    /// configuration cannot work; [`ClientError::NoNode`] if no node answers;
    /// [`ClientError::Refused`] if the release of the nodes is too old or too new.
    ///
    /// # Panics
    /// Outside a tokio runtime with time and I/O enabled.
    pub async fn connect(config: ClientConfig) -> Result<Self, ClientError> {
        Self::start(config, None).await
    }

    /// As [`Self::connect`], for a client that runs in the process of a node.
    #[doc(hidden)] // for nodes
    pub async fn connect_local(
        config: ClientConfig,
        local: Arc<dyn LocalNode>,
    ) -> Result<Self, ClientError> {
        Self::start(config, Some(local)).await
    }

    async fn start(
        config: ClientConfig,
        local: Option<Arc<dyn LocalNode>>,
    ) -> Result<Self, ClientError> {
        config.check()?;
        let nodes = Arc::new(Nodes::open(&config, local.clone()).await?);
        let id = SysRng.try_next_u64().map_err(|error| {
            ClientError::Config(format!("the system has no random numbers: {error}"))
        })?;
        let stale = Arc::new(Notify::new());
        let unknown = Topology {
            cluster: "".into(),
            node: NodeId(0).into(),
            epoch: 0,
            epoch_digest: 0,
            partitions: 0,
            members: Vec::new().into(),
            payload_size_max: PAYLOAD_SIZE_LIMIT as u64,
            time_ms: 0,
            tables: List::default(),
        };
        let inner = Arc::new(Inner {
            nodes,
            in_flight: Semaphore::new(config.in_flight_max),
            routing: RwLock::new(Arc::new(Routing::new(unknown, &[], None).with_local(local))),
            stale: stale.clone(),
            id,
            sequence: AtomicU64::new(1),
            observed: AtomicU64::new(0),
            created: time::now(),
            created_ms: AtomicU64::new(0),
            created_slow_ms: AtomicU64::new(0),
            turn: AtomicUsize::new(usize::try_from(id >> 40).expect("24 bits")),
            config,
        });
        inner.find_cluster().await?;
        tokio::spawn(keep_fresh(Arc::downgrade(&inner), stale));
        Ok(Self { inner })
    }

    /// A handle to the keyspace `name`. Sends nothing: requests to a keyspace that does not exist
    /// fail. `default` always exists.
    pub fn keyspace(&self, name: impl Into<String>) -> Keyspace {
        Keyspace::new(self.clone(), name.into())
    }

    /// A consumer group, by its name. To take part in one, see [`Keyspace::group`].
    pub fn group(&self, name: impl Into<String>) -> ConsumerGroup {
        ConsumerGroup::new(self.clone(), name.into())
    }

    /// The names of all consumer groups.
    ///
    /// # Errors
    /// As any read.
    pub async fn groups(&self) -> Result<Vec<String>, ClientError> {
        group::list(self).await
    }

    /// A handle to one node, to look into it. Sends nothing.
    pub fn node(&self, node: NodeId) -> Node {
        Node::new(self.clone(), node)
    }

    /// The status of `node`, as it reports it.
    ///
    /// # Errors
    /// [`ClientError::UnknownNode`] if it is not a member; otherwise as for a read.
    pub async fn status(&self, node: NodeId) -> Result<NodeStatus, ClientError> {
        let mut call = self.inner.call(&Request::Status, Target::Node(node));
        match call.run().await? {
            Response::Status(status) => Ok(*status),
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Asks a node for the current members and their state.
    ///
    /// # Errors
    /// As for a read.
    pub async fn topology(&self) -> Result<Topology, ClientError> {
        self.inner.refresh().await?;
        Ok(self.inner.routing().topology().clone())
    }

    /// The members as `node` sees them now.
    ///
    /// # Errors
    /// [`ClientError::UnknownNode`] if it is not a member; otherwise as for a read.
    pub async fn topology_of(&self, node: NodeId) -> Result<Topology, ClientError> {
        self.inner.topology_from(Target::Node(node), false).await
    }

    /// The home replicas of each partition of a keyspace, preferred one first. Empty if the
    /// keyspace does not exist.
    ///
    /// # Errors
    /// As for a read.
    pub async fn homes(&self, keyspace: &str) -> Result<Vec<Vec<NodeId>>, ClientError> {
        self.inner.refresh().await?;
        Ok(self.inner.routing().all_homes(keyspace))
    }

    /// The ids of the members, from the last refresh. Sends nothing.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.inner.routing().members().collect()
    }

    /// Creates a keyspace, and returns how many nodes have stored it so far. Succeeds if it already
    /// exists with the same settings.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceExists` if it has other settings, or with the code of
    /// an invalid setting.
    pub async fn create_keyspace(&self, settings: KeyspaceSettings) -> Result<u32, ClientError> {
        let request = Request::KeyspaceCreate { settings };
        let mut call = self.inner.call(&request, Target::Any).changes_something();
        match call.run().await? {
            Response::KeyspaceCreated { nodes } => {
                self.inner.request_refresh();
                Ok(nodes)
            }
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Changes settings of a keyspace, and returns all of its settings.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceUnknown`, or with `KeyspaceSettingsInvalid` if a
    /// setting is invalid or cannot change.
    pub async fn alter_keyspace(
        &self,
        name: &str,
        settings: impl IntoIterator<Item = KeyspaceSetting>,
    ) -> Result<KeyspaceSettings, ClientError> {
        let settings = settings.into_iter().collect();
        let request = Request::KeyspaceAlter { name: name.into(), settings };
        let mut call = self.inner.call(&request, Target::Any).changes_something();
        match call.run().await? {
            Response::KeyspaceAltered { settings, .. } => Ok(settings),
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Permanently deletes a keyspace with all its keys and their history, and returns how many
    /// nodes know so far. A new keyspace of the same name starts empty.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceUnknown` if it does not exist.
    pub async fn drop_keyspace(&self, name: &str) -> Result<u32, ClientError> {
        let known = self.keyspaces().await?;
        // Drop it by id: a retry must not drop a new keyspace of the same name.
        let known = known.iter().find(|known| known.settings.name.as_str() == name);
        let request = Request::KeyspaceDrop { name: name.into(), id: known.map(|known| known.id) };
        let mut call = self.inner.call(&request, Target::Any).changes_something();
        match call.run().await? {
            Response::KeyspaceDropped { nodes } => {
                self.inner.request_refresh();
                Ok(nodes)
            }
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// All keyspaces, sorted by name.
    ///
    /// # Errors
    /// As for a read.
    pub async fn keyspaces(&self) -> Result<Vec<KeyspaceInfo>, ClientError> {
        let deadline = Deadline::after(self.inner.config.request_timeout);
        loop {
            let (keyspaces, is_complete) = self.inner.keyspaces_from(Target::Any).await?;
            if is_complete {
                return Ok(keyspaces);
            }
            pause_for_keyspaces(deadline).await?;
        }
    }

    /// Uses these credentials for all new connections, so that a running program can renew its
    /// certificate. Open connections stay until a node closes them, which it does when it no longer
    /// trusts their authority.
    ///
    /// # Errors
    /// [`ClientError::Tls`] if certificate and key do not match. The client keeps its old
    /// credentials then.
    pub fn use_credentials(&self, credentials: &Credentials) -> Result<(), ClientError> {
        Ok(self.inner.nodes.use_credentials(credentials)?)
    }

    /// The greatest hybrid time that this client has seen. Pass it to [`Client::observe`] of
    /// another client to order that client's writes after what this one has seen.
    pub fn observed(&self) -> HybridTime {
        HybridTime::from_packed(self.inner.observed()).unwrap_or(HybridTime::MAX)
    }

    /// Orders the client's next writes after `time`.
    pub fn observe(&self, time: HybridTime) {
        self.inner.observe(time);
    }

    /// Closes the client and all its clones, and waits until the nodes have been told. Open
    /// requests fail, later ones return [`ClientError::Closed`].
    pub async fn close(&self) {
        self.inner.in_flight.close();
        self.inner.nodes.close();
        self.inner.nodes.closed().await;
    }
}

impl Inner {
    pub(crate) fn routing(&self) -> Arc<Routing> {
        self.routing.read().expect("nothing panics while it holds this lock").clone()
    }

    pub(crate) fn call<'a>(&'a self, request: &'a Request, target: Target<'a>) -> Call<'a> {
        Call::new(self, request, target)
    }

    pub(crate) fn next_request(&self) -> RequestId {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        RequestId { client: self.id, sequence }
    }

    pub(crate) fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn observed(&self) -> u64 {
        self.observed.load(Ordering::Relaxed)
    }

    pub(crate) fn observe(&self, time: HybridTime) {
        self.observed.fetch_max(time.packed(), Ordering::Relaxed);
    }

    pub(crate) fn observe_packed(&self, time: u64) {
        self.observed.fetch_max(time, Ordering::Relaxed);
    }

    pub(crate) fn observe_newest(&self, stamps: impl Iterator<Item = Stamp>) {
        if let Some(newest) = stamps.max() {
            self.observe(newest.time);
        }
    }

    /// A node that was asked then tells the cluster's time; 0: it does not know it.
    pub(crate) fn note_time(&self, asked_at: Instant, time_ms: u64) {
        if time_ms == 0 {
            return;
        }
        // It may have been held up before it answered.
        let told_at = asked_at.max(time::now().checked_sub(ANSWER_USUAL).unwrap_or(asked_at));
        let passed = told_at.saturating_duration_since(self.created).as_millis();
        let passed = u64::try_from(passed).unwrap_or(u64::MAX);
        self.created_ms.store(time_ms.saturating_sub(passed), Ordering::Relaxed);
        let age = time::now().saturating_duration_since(self.created).as_millis();
        let age = u64::try_from(age).unwrap_or(u64::MAX);
        self.created_slow_ms.store(time_ms.saturating_sub(age - age / SLOWER), Ordering::Relaxed);
    }

    /// The cluster's time after `wait` from now or from `observed`, whichever is later, or a little
    /// more than that, packed; 0 if it is not known.
    pub(crate) fn time_after(&self, observed: u64, wait: Duration) -> u64 {
        let created_ms = self.created_ms.load(Ordering::Relaxed);
        if created_ms == 0 {
            return 0;
        }
        let passed = time::now().saturating_duration_since(self.created);
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let now_ms = created_ms.saturating_add(ms(passed)).min(HybridTime::PHYSICAL_MS_MAX);
        let observed = HybridTime::from_packed(observed).unwrap_or(HybridTime::ZERO);
        let from = observed.max(HybridTime::new(now_ms, 0));
        from.plus_ms(ms(wait).saturating_add(1)).packed()
    }

    /// How long until the cluster's time is that of `then`, a packed hybrid time; zero if the
    /// cluster's time is not known.
    pub(crate) fn time_until(&self, then: u64) -> Duration {
        let now = self.time_after(0, Duration::ZERO);
        let physical_ms =
            |packed| HybridTime::from_packed(packed).map_or(0, HybridTime::physical_ms);
        let ahead_ms = physical_ms(then).saturating_sub(physical_ms(now));
        Duration::from_millis(if now == 0 { 0 } else { ahead_ms })
    }

    /// How long until the cluster's time has passed `then`, a packed hybrid time, for certain. It
    /// may run slower than the clock here ([`SLOWER`]).
    pub(crate) fn time_until_past(&self, then: u64) -> Duration {
        let then_ms = HybridTime::from_packed(then).map_or(0, HybridTime::physical_ms);
        let to_go_ms = (then_ms + 1).saturating_sub(self.created_slow_ms.load(Ordering::Relaxed));
        let age = Duration::from_millis((to_go_ms * SLOWER).div_ceil(SLOWER - 1));
        age.saturating_sub(time::now().saturating_duration_since(self.created))
    }

    /// Requests a refresh of the members.
    pub(crate) fn request_refresh(&self) {
        self.stale.notify_one();
    }

    /// Tries the configured addresses until one leads to a node that knows the members.
    async fn find_cluster(&self) -> Result<(), ClientError> {
        let deadline = Deadline::after(self.config.request_timeout);
        loop {
            let (mut unreachable, mut refused) = (None, None);
            // One that does not answer holds up the others for a moment only.
            let tries = self.config.addresses.iter().zip(0..).map(|(address, turn)| async move {
                tokio::time::sleep(ADDRESS_PAUSE * turn).await;
                let connection = match self.nodes.connect_address(address).await {
                    Ok(connection) => connection,
                    Err(AddressError::Tls(error)) => return Err(ClientError::Tls(error)),
                    Err(error @ AddressError::OtherProtocol) => {
                        return Err(other_release(format!("{address}: {error}")));
                    }
                    Err(error) => return Err(ClientError::NoNode(format!("{address}: {error}"))),
                };
                let refreshed = self.refresh_from(Target::Node(connection.node())).await;
                refreshed.map_err(|error| match error {
                    ClientError::Tls(_) => error,
                    // That release gave its protocol the same name.
                    ClientError::Refused(error) if error.code == ErrorCode::Malformed => {
                        other_release(format!(
                            "the node at {address} runs release 0.1, which is too old for this client: see docs/upgrade.md"
                        ))
                    }
                    error => ClientError::NoNode(format!("{address}: {error}")),
                })
            });
            let mut tries: FuturesUnordered<_> = tries.collect();
            while let Some(tried) = tries.next().await {
                match tried {
                    Ok(_) => return Ok(()),
                    Err(error @ (ClientError::Tls(_) | ClientError::Refused(_))) => {
                        refused = Some(error);
                    }
                    Err(error) => unreachable = Some(error),
                }
            }
            if let Some(error) = refused {
                return Err(error);
            }
            if deadline.remaining() <= CONNECT_PAUSE {
                return Err(unreachable.unwrap_or_else(|| ClientError::NoNode(String::new())));
            }
            tokio::time::sleep(CONNECT_PAUSE).await;
        }
    }

    /// Refreshes the members, the keyspaces and the placement from any node.
    pub(crate) async fn refresh(&self) -> Result<(), ClientError> {
        self.refresh_from(Target::Any).await.map(|_| ())
    }

    /// Refreshes until this keyspace is known, or known not to exist.
    pub(crate) async fn find_keyspace(&self, keyspace: &str) -> Result<(), ClientError> {
        let deadline = Deadline::after(self.config.request_timeout);
        loop {
            let is_complete = self.refresh_from(Target::Any).await?;
            if is_complete || self.routing().logs(keyspace).is_some() {
                return Ok(());
            }
            pause_for_keyspaces(deadline).await?;
        }
    }

    /// Returns whether the node knows all keyspaces.
    async fn refresh_from(&self, target: Target<'_>) -> Result<bool, ClientError> {
        let (known, (keyspaces, is_complete)) =
            (self.routing(), self.keyspaces_from(target).await?);
        let mut topology = self.topology_from(target, false).await?;
        if !known.has_tables(topology.epoch_digest, &keyspaces) {
            topology = self.topology_from(target, true).await?;
        }
        self.nodes.learn(&topology);
        let mut routing = Routing::new(topology, &keyspaces, Some(&known));
        if !is_complete {
            routing.keep_keyspaces(&known);
        }
        *self.routing.write().expect("nothing panics while it holds this lock") = Arc::new(routing);
        Ok(is_complete)
    }

    async fn topology_from(
        &self,
        target: Target<'_>,
        tables: bool,
    ) -> Result<Topology, ClientError> {
        let request = Request::Topology { tables };
        let mut call = self.call(&request, target);
        match call.run().await? {
            Response::Topology(topology) => Ok(topology),
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// The keyspaces that a node knows, and whether those are all.
    async fn keyspaces_from(
        &self,
        target: Target<'_>,
    ) -> Result<(Vec<KeyspaceInfo>, bool), ClientError> {
        let mut call = self.call(&Request::KeyspaceList, target);
        match call.run().await? {
            Response::Keyspaces { keyspaces, is_complete } => Ok((keyspaces.0, is_complete)),
            other => Err(call.unexpected_response(&other)),
        }
    }
}

/// A node and this client do not understand each other.
fn other_release(problem: String) -> ClientError {
    ClientError::Refused(WireError::new(ErrorCode::Malformed, problem))
}

/// Waits until another node may be asked for all keyspaces.
async fn pause_for_keyspaces(deadline: Deadline) -> Result<(), ClientError> {
    if deadline.remaining() <= CONNECT_PAUSE {
        let problem = "no node that answers knows all keyspaces: start the others";
        return Err(ClientError::Refused(WireError::new(ErrorCode::NotReady, problem)));
    }
    tokio::time::sleep(CONNECT_PAUSE).await;
    Ok(())
}

/// Keeps the routing fresh until the client is dropped.
async fn keep_fresh(client: Weak<Inner>, stale: Arc<Notify>) {
    loop {
        let Some(every) = client.upgrade().map(|inner| inner.config.topology_refresh) else {
            return;
        };
        tokio::select! {
            () = stale.notified() => {}
            () = tokio::time::sleep(every) => {}
        }
        let Some(inner) = client.upgrade() else { return };
        if inner.in_flight.is_closed() {
            return;
        }
        let began = time::now();
        if let Err(error) = inner.refresh().await {
            tracing::debug!(%error, "no member responds; trying the configured addresses again");
            if let Err(error) = inner.find_cluster().await {
                tracing::warn!(%error, "cannot reach the cluster");
            }
        }
        drop(inner);
        let pause = began.elapsed() * REFRESH_TIMES;
        tokio::time::sleep(pause.clamp(REFRESH_PAUSE_MIN, REFRESH_PAUSE_MAX)).await;
    }
}
