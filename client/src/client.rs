//! [`Client`]: the connection to a cluster.
//!
//! Invariants:
//!
//! - All clones of a client share one socket, with one connection per node.
//! - The greatest hybrid time in any response is sent with every later request (G5 in
//!   `GUARANTEES.md`).
//! - Connections and tasks end when the last clone is dropped.

use std::sync::Arc;

use starling_clock::{HybridTime, NodeId};
use starling_wire::{
    KeyspaceInfo, KeyspaceSetting, KeyspaceSettings, NodeLoad, NodeStatus, Request, Response,
    Topology,
};

use crate::call::Target;
use crate::config::ClientConfig;
use crate::definition::KeyspaceDefinition;
use crate::discovery;
use crate::error::ClientError;
use crate::group::{self, ConsumerGroup};
use crate::inner::Inner;
use crate::keyspace::Keyspace;
use crate::node_changes::Node;
use crate::queue::Queue;
use crate::requests::Transaction;
use crate::transport::{Credentials, LocalNode};

/// A connection to a cluster.
///
/// Clones are cheap and share connections. Requests on one client run concurrently. Connections
/// close when the last clone is dropped, or at [`Client::close`].
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
}

impl Client {
    /// Connects to the cluster through any of the configured addresses. Retries for up to
    /// `request_timeout`.
    ///
    /// # Errors
    /// [`ClientError::Config`], [`ClientError::Tls`] or [`ClientError::Socket`] if the
    /// configuration cannot work; [`ClientError::NoNode`] if no node answers;
    /// [`ClientError::Refused`] if the nodes run a release that is too old or too new.
    ///
    /// # Panics
    /// If it is called outside a tokio runtime that has time and I/O enabled.
    pub async fn connect(config: ClientConfig) -> Result<Self, ClientError> {
        Self::start(config, None).await
    }

    /// Like [`Self::connect`], for a client that runs inside a node's process.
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
        let inner = Arc::new(Inner::open(config, local).await?);
        inner.find_cluster().await?;
        discovery::keep_fresh(&inner);
        Ok(Self { inner })
    }

    /// Returns a handle to the keyspace `name`, without sending a request. If the keyspace does not
    /// exist, requests through the handle fail. The keyspace `default` always exists.
    pub fn keyspace(&self, name: impl Into<String>) -> Keyspace {
        Keyspace::new(self.inner.clone(), name.into())
    }

    /// Begins a [`Transaction`]: add its steps, and await it.
    pub fn transaction(&self) -> Transaction {
        Transaction::new(self.inner.clone())
    }

    /// Returns a handle to inspect or manage the consumer group `name`. To join a group, use
    /// [`Keyspace::group`].
    pub fn group(&self, name: impl Into<String>) -> ConsumerGroup {
        ConsumerGroup::new(self.inner.clone(), name.into())
    }

    /// Returns the names of all consumer groups.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn groups(&self) -> Result<Vec<String>, ClientError> {
        group::list(&self.inner).await
    }

    /// Returns the keyspace and the name of every work queue, sorted. To use a queue, see
    /// [`Keyspace::queue`].
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn queues(&self) -> Result<Vec<(String, String)>, ClientError> {
        Queue::list(self.inner.clone(), "".into()).await
    }

    /// Returns a handle to inspect one node, without sending a request.
    pub fn node(&self, node: NodeId) -> Node {
        Node::new(self.inner.clone(), node)
    }

    /// Asks `node` for its status.
    ///
    /// # Errors
    /// [`ClientError::UnknownNode`] if the node is not a member; another [`ClientError`] if the
    /// request is refused or times out.
    pub async fn status(&self, node: NodeId) -> Result<NodeStatus, ClientError> {
        self.inner.status(node).await
    }

    /// Asks `node` which keys and partitions have had the most client requests recently.
    ///
    /// # Errors
    /// The errors of [`Self::status`], and [`ClientError::Refused`] if the node runs release 0.2.
    #[doc(hidden)] // for nodes and the command line
    pub async fn load(&self, node: NodeId) -> Result<NodeLoad, ClientError> {
        let mut call = self.inner.call(&Request::Load, Target::Node(node));
        match call.run().await? {
            Response::Load(load) => Ok(load),
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Asks a node for the current members and their state.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn topology(&self) -> Result<Topology, ClientError> {
        self.inner.refresh().await?;
        Ok(self.inner.routing().topology().clone())
    }

    /// Returns the topology from the client's last refresh, without sending a request.
    #[doc(hidden)] // for nodes
    pub fn last_topology(&self) -> Topology {
        self.inner.routing().topology().clone()
    }

    /// Asks `node` for its current view of the members.
    ///
    /// # Errors
    /// [`ClientError::UnknownNode`] if the node is not a member; another [`ClientError`] if the
    /// request is refused or times out.
    pub async fn topology_of(&self, node: NodeId) -> Result<Topology, ClientError> {
        self.inner.topology_from(Target::Node(node), false).await
    }

    /// Returns the home replicas (the nodes that store it) of each partition of a keyspace, with
    /// the preferred replica first. The result is empty if the keyspace does not exist.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn homes(&self, keyspace: &str) -> Result<Vec<Vec<NodeId>>, ClientError> {
        self.inner.refresh().await?;
        Ok(self.inner.routing().all_homes(keyspace))
    }

    /// Returns the ids of the members that store data, as of the client's last refresh. Sends no
    /// request.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.inner.routing().members().collect()
    }

    /// Creates a keyspace. This is shorthand for [`Self::define_keyspace`] with
    /// `KeyspaceDefinition::new(settings)`. Prefer that method, which can create every kind of
    /// keyspace.
    ///
    /// # Errors
    /// The same as for [`Self::define_keyspace`].
    pub async fn create_keyspace(&self, settings: KeyspaceSettings) -> Result<u32, ClientError> {
        self.define_keyspace(KeyspaceDefinition::new(settings)).await
    }

    /// Changes settings of a keyspace, and returns all of its settings. Changing the number of
    /// replicas starts a change of the [ring](Self::ring); the settings show the new number once
    /// the data has moved.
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

    /// Deletes a keyspace with all its keys and their history, and returns how many nodes have
    /// learned of the drop so far. A new keyspace of the same name starts empty. The dropped
    /// keyspace can be [brought back](Self::undrop_keyspace) for a day, unless it is
    /// [purged](Self::purge_keyspace).
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceUnknown` if the keyspace does not exist, or with
    /// `OutOfBounds` if it is [protected](Self::protect_keyspace).
    pub async fn drop_keyspace(&self, name: &str) -> Result<u32, ClientError> {
        // Drop it by id: a retry must not drop a new keyspace of the same name.
        let id = self.keyspace_definition(name).await?.map(|(id, _)| id);
        let request = Request::KeyspaceDrop { name: name.into(), id };
        let mut call = self.inner.call(&request, Target::Any).changes_something();
        match call.run().await? {
            Response::KeyspaceDropped { nodes } => {
                self.inner.request_refresh();
                Ok(nodes)
            }
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Returns all keyspaces, sorted by name. Prefer [`Self::keyspace_definitions`], which also
    /// returns each keyspace's kind, key separator and time to live.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn keyspaces(&self) -> Result<Vec<KeyspaceInfo>, ClientError> {
        Ok(self.inner.keyspaces().await?.into_iter().map(|(info, ..)| info).collect())
    }

    /// Uses these credentials for all new connections, so that a running program can renew its
    /// certificate. Existing connections stay open until a node closes them, which it does when it
    /// no longer trusts the authority that signed their certificate.
    ///
    /// # Errors
    /// [`ClientError::Tls`] if the certificate and the key do not match. In that case the client
    /// keeps its old credentials.
    pub fn use_credentials(&self, credentials: &Credentials) -> Result<(), ClientError> {
        Ok(self.inner.nodes.use_credentials(credentials)?)
    }

    /// Returns the greatest hybrid time that this client has seen. Pass it to [`Client::observe`]
    /// on another client to order that client's writes after everything that this client has seen.
    pub fn observed(&self) -> HybridTime {
        HybridTime::from_packed(self.inner.session.observed()).unwrap_or(HybridTime::MAX)
    }

    /// Orders the client's next writes after `time`.
    pub fn observe(&self, time: HybridTime) {
        self.inner.session.observe(time.packed());
    }

    /// Closes the client and all its clones, and waits until the nodes have been notified. Requests
    /// in flight fail, and later requests return [`ClientError::Closed`].
    pub async fn close(&self) {
        self.inner.in_flight.close();
        self.inner.nodes.close();
        self.inner.nodes.closed().await;
    }
}
