//! [`Nodes`]: one connection per node, opened when needed and kept.
//!
//! Invariants:
//!
//! - Each node has at most one dial at a time; others who need the connection wait for it.
//! - A dial goes on when its caller gives up. Otherwise a busy node would get ever new handshakes,
//!   and complete none.
//! - A node that failed is avoided for a while, which doubles with each failure.
//! - The certificate decides which node a connection belongs to.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

use starling_clock::{Backoff, NodeId};
use tokio::time::{Instant, timeout, timeout_at};

use crate::config::ClientConfig;
use crate::connection::{NodeConnection, is_about_certificate};
use crate::error::ClientError;
use crate::time::{self, Deadline};
use crate::transport::tls::{NODE_NAME, node_name};
use crate::transport::{
    self, Credentials, DialError, LargeFrameBudget, LocalNode, PeerIdentity, Resolver, TlsError,
    TransportOptions,
};
use starling_wire::{CLIENT_PROTOCOLS, PROTOCOL_VERSION, Topology};

/// How long a node is avoided after failures in a row.
const COOLING: Backoff = Backoff::new(100, 3_000);

/// The known nodes, and the socket to reach them.
#[derive(Debug)]
pub(crate) struct Nodes {
    endpoint: quinn::Endpoint,
    dialling: RwLock<quinn::ClientConfig>,
    transport: TransportOptions,
    resolver: Resolver,
    connect_timeout: Duration,
    budget: LargeFrameBudget,
    entries: RwLock<BTreeMap<NodeId, Arc<Entry>>>,
    /// The node that the client runs in. It is never dialled.
    local: Option<Arc<dyn LocalNode>>,
}

/// Why there is no connection to an address.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressError {
    /// Trying again does not help.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Nor does it here.
    #[error(
        "this client speaks protocols 1 to {PROTOCOL_VERSION}, and is too old for the node: upgrade the client"
    )]
    OtherProtocol,
    #[error("{0}")]
    Other(String),
}

#[derive(Debug, Default)]
struct Entry {
    dial: Arc<tokio::sync::Mutex<()>>,
    state: Mutex<EntryState>,
}

#[derive(Debug, Default)]
struct EntryState {
    /// `host:port` as the cluster reports it, tried first, and as the client's configuration gives
    /// it.
    told: Option<String>,
    given: Option<String>,
    connection: Option<Arc<NodeConnection>>,
    failures: u32,
    /// The connection's progress at the last failure.
    progress: (u64, u64),
    cooling_until: Option<Instant>,
}

impl EntryState {
    fn live(&self) -> Option<Arc<NodeConnection>> {
        self.connection.as_ref().filter(|connection| !connection.is_lost()).cloned()
    }

    fn is_cooling(&self) -> bool {
        self.cooling_until.is_some_and(|until| time::now() < until)
    }

    fn fail(&mut self) {
        let pause = COOLING.pause(self.failures);
        self.failures = self.failures.saturating_add(1);
        self.cooling_until = Some(time::now() + pause);
    }

    fn succeed(&mut self, connection: Arc<NodeConnection>) {
        self.failures = 0;
        self.cooling_until = None;
        self.connection = Some(connection);
    }
}

impl Entry {
    fn state(&self) -> MutexGuard<'_, EntryState> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

impl Nodes {
    /// Opens the socket.
    pub(crate) async fn open(
        config: &ClientConfig,
        local: Option<Arc<dyn LocalNode>>,
    ) -> Result<Self, ClientError> {
        let crypto = config.credentials.client_crypto_for(&CLIENT_PROTOCOLS)?;
        let endpoint = match config.bind {
            Some(address) => transport::bind(address, None, None),
            None => bind_towards(config).await,
        };
        let endpoint = endpoint.map_err(ClientError::Socket)?;
        Ok(Self {
            endpoint,
            dialling: RwLock::new(transport::client_config(crypto, config.transport)),
            transport: config.transport,
            resolver: config.resolver.clone(),
            connect_timeout: config.connect_timeout,
            budget: LargeFrameBudget::new(config.large_bytes_max),
            entries: RwLock::default(),
            local,
        })
    }

    /// Uses these credentials for new connections.
    pub(crate) fn use_credentials(&self, credentials: &Credentials) -> Result<(), TlsError> {
        let crypto = credentials.client_crypto_for(&CLIENT_PROTOCOLS)?;
        let dialling = transport::client_config(crypto, self.transport);
        *self.dialling.write().expect("nothing panics while it holds this lock") = dialling;
        Ok(())
    }

    fn entry(&self, node: NodeId) -> Option<Arc<Entry>> {
        let entries = self.entries.read().expect("nothing panics while it holds this lock");
        entries.get(&node).cloned()
    }

    fn entry_or_new(&self, node: NodeId) -> Arc<Entry> {
        let mut entries = self.entries.write().expect("nothing panics while it holds this lock");
        entries.entry(node).or_default().clone()
    }

    /// Replaces the known nodes with the members of `topology`. The node that the client runs in
    /// stays: as a spare it is not among them.
    pub(crate) fn learn(&self, topology: &Topology) {
        for member in topology.members.iter() {
            let entry = self.entry_or_new(member.node.0);
            entry.state().told = Some(member.address.0.clone());
        }
        let is_member =
            |node: &NodeId| topology.members.iter().any(|member| member.node.0 == *node);
        let mut entries = self.entries.write().expect("nothing panics while it holds this lock");
        if entries.len() > topology.members.len() {
            let local = self.local.as_ref().map(|local| local.id());
            entries.retain(|node, _| is_member(node) || local == Some(*node));
        }
    }

    /// Makes a node known until the members are next learned, unless its address is known already.
    pub(crate) fn introduce(&self, node: NodeId, address: &str) {
        let entry = self.entry_or_new(node);
        entry.state().told.get_or_insert_with(|| address.to_owned());
    }

    /// Whether the node failed recently.
    pub(crate) fn is_cooling(&self, node: NodeId) -> bool {
        self.entry(node).is_some_and(|entry| entry.state().is_cooling())
    }

    /// The open connection to a node, if there is one.
    pub(crate) fn connected(&self, node: NodeId) -> Option<Arc<NodeConnection>> {
        self.entry(node)?.state().live()
    }

    /// Avoids a node that is silent for a while. Its connection stays open.
    pub(crate) fn cool(&self, node: NodeId) {
        let Some(entry) = self.entry(node) else { return };
        let mut state = entry.state();
        if !state.is_cooling() {
            let progress = state.connection.as_ref().map_or((0, 0), |it| it.progress());
            if std::mem::replace(&mut state.progress, progress) != progress {
                // It has answered since the last failure.
                state.failures = 0;
            }
            state.fail();
        }
    }

    /// Returns the connection to `node`, and opens it if there is none.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        node: NodeId,
        deadline: Deadline,
    ) -> Result<Arc<NodeConnection>, ClientError> {
        let entry = self.entry(node).ok_or(ClientError::UnknownNode(node))?;
        if let Some(connection) = entry.state().live() {
            return Ok(connection);
        }
        let unreachable =
            |problem: &str| ClientError::Unreachable { node, problem: problem.to_owned() };
        let dialling = timeout_at(deadline.at(), Arc::clone(&entry.dial).lock_owned())
            .await
            .map_err(|_| unreachable("still dialling"))?;
        let addresses = {
            let mut state = entry.state();
            if let Some(connection) = state.live() {
                return Ok(connection);
            }
            if state.connection.take().is_some_and(|lost| lost.was_closed_there()) {
                state.fail();
            }
            if state.is_cooling() {
                return Err(unreachable("it failed a moment ago"));
            }
            let mut addresses: Vec<_> = state.told.iter().chain(&state.given).cloned().collect();
            addresses.dedup();
            addresses
        };
        let nodes = Arc::clone(self);
        let dialled = tokio::spawn(async move {
            let _dialling = dialling;
            nodes.dial_node(node, &entry, addresses).await
        });
        match timeout_at(deadline.at(), dialled).await {
            Ok(Ok(dialled)) => dialled,
            // The runtime is ending.
            Ok(Err(_)) => Err(ClientError::Closed),
            Err(_) => Err(unreachable("still dialling")),
        }
    }

    /// Tries the addresses of a node in turn.
    async fn dial_node(
        &self,
        node: NodeId,
        entry: &Entry,
        addresses: Vec<String>,
    ) -> Result<Arc<NodeConnection>, ClientError> {
        let mut problem = "no address of it is known".to_owned();
        for address in addresses {
            match self.dial(&address, &node_name(node)).await {
                Ok(connection) if connection.node() == node => {
                    let connection = Arc::new(connection);
                    entry.state().succeed(connection.clone());
                    return Ok(connection);
                }
                Ok(other) => problem = format!("{address} is node {}", other.node()),
                Err(error) => problem = format!("{address}: {error}"),
            }
        }
        entry.state().fail();
        Err(ClientError::Unreachable { node, problem })
    }

    /// Connects to an address whose node is not known yet, and remembers the node. A client that runs
    /// in a node begins with that one instead.
    pub(crate) async fn connect_address(
        &self,
        address: &str,
    ) -> Result<Arc<NodeConnection>, AddressError> {
        let connection = match &self.local {
            Some(local) => NodeConnection::local(Arc::clone(local)),
            None => self.dial(address, NODE_NAME).await?,
        };
        let entry = self.entry_or_new(connection.node());
        let mut state = entry.state();
        state.given = self.local.is_none().then(|| address.to_owned());
        // Another caller may have connected first; this connection is superfluous then.
        if let Some(connection) = state.live() {
            return Ok(connection);
        }
        let connection = Arc::new(connection);
        state.succeed(connection.clone());
        Ok(connection)
    }

    async fn dial(&self, address: &str, name: &str) -> Result<NodeConnection, AddressError> {
        let other = |error: &dyn std::fmt::Display| AddressError::Other(error.to_string());
        let dialling =
            self.dialling.read().expect("nothing panics while it holds this lock").clone();
        let dialled = transport::dial(&self.endpoint, &dialling, &self.resolver, address, name);
        let connection = timeout(self.connect_timeout, dialled)
            .await
            .map_err(|_| other(&format_args!("no answer within {:?}", self.connect_timeout)))?
            .map_err(|error| match error {
                DialError::Connection(quinn::ConnectionError::TransportError(error))
                    if is_about_certificate(error.code) =>
                {
                    TlsError::NotTrusted { address: address.to_owned(), reason: error.reason }
                        .into()
                }
                DialError::Connection(error) if transport::is_other_protocol(&error) => {
                    AddressError::OtherProtocol
                }
                error => other(&error),
            })?;
        let identity = PeerIdentity::of_connection(&connection).map_err(|error| other(&error))?;
        let PeerIdentity::Node(node) = identity else {
            return Err(other(&"the certificate there is a client's"));
        };
        NodeConnection::start(node, connection, self.budget.clone(), self.local.clone())
            .await
            .map_err(|error| other(&error))
    }

    /// Closes all connections.
    pub(crate) fn close(&self) {
        self.endpoint.close(quinn::VarInt::from_u32(0), b"done");
    }

    /// Waits until the nodes have been told.
    pub(crate) async fn closed(&self) {
        self.endpoint.wait_idle().await;
    }
}

/// Binds a socket that can reach all current and later addresses of the configured names. It is
/// IPv4-only if they all have only IPv4 addresses, or if the system has no IPv6.
async fn bind_towards(config: &ClientConfig) -> std::io::Result<quinn::Endpoint> {
    let any_v4 = || transport::bind(([0, 0, 0, 0], 0).into(), None, None);
    for address in &config.addresses {
        let looked_up = timeout(config.connect_timeout, config.resolver.lookup(address)).await;
        if !matches!(looked_up, Ok(Ok(found)) if found.iter().all(SocketAddr::is_ipv4)) {
            return transport::bind(([0_u16; 8], 0).into(), None, None).or_else(|_| any_v4());
        }
    }
    any_v4()
}
