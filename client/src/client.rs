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
        let inner = Arc::new(Inner::open(config, local).await?);
        inner.find_cluster().await?;
        discovery::keep_fresh(&inner);
        Ok(Self { inner })
    }

    /// A handle to the keyspace `name`. Sends nothing: requests to a keyspace that does not exist
    /// fail. `default` always exists.
    pub fn keyspace(&self, name: impl Into<String>) -> Keyspace {
        Keyspace::new(self.inner.clone(), name.into())
    }

    /// A consumer group, by its name. To take part in one, see [`Keyspace::group`].
    pub fn group(&self, name: impl Into<String>) -> ConsumerGroup {
        ConsumerGroup::new(self.inner.clone(), name.into())
    }

    /// The names of all consumer groups.
    ///
    /// # Errors
    /// As any read.
    pub async fn groups(&self) -> Result<Vec<String>, ClientError> {
        group::list(&self.inner).await
    }

    /// A handle to one node, to look into it. Sends nothing.
    pub fn node(&self, node: NodeId) -> Node {
        Node::new(self.inner.clone(), node)
    }

    /// The status of `node`, as it reports it.
    ///
    /// # Errors
    /// [`ClientError::UnknownNode`] if it is not a member; otherwise as for a read.
    pub async fn status(&self, node: NodeId) -> Result<NodeStatus, ClientError> {
        self.inner.status(node).await
    }

    /// What clients have asked of `node` lately.
    ///
    /// # Errors
    /// As [`Self::status`], and [`ClientError::Refused`] if it runs release 0.2.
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
    /// As for a read.
    pub async fn topology(&self) -> Result<Topology, ClientError> {
        self.inner.refresh().await?;
        Ok(self.inner.routing().topology().clone())
    }

    /// The members from the last refresh. Sends nothing.
    #[doc(hidden)] // for nodes
    pub fn last_topology(&self) -> Topology {
        self.inner.routing().topology().clone()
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

    /// The ids of the members that store data, from the last refresh. Sends nothing.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.inner.routing().members().collect()
    }

    /// Short for [`Self::define_keyspace`] with `KeyspaceDefinition::new(settings)`. Prefer that
    /// method, which takes every kind of keyspace.
    ///
    /// # Errors
    /// As [`Self::define_keyspace`].
    pub async fn create_keyspace(&self, settings: KeyspaceSettings) -> Result<u32, ClientError> {
        self.define_keyspace(KeyspaceDefinition::new(settings)).await
    }

    /// Changes settings of a keyspace, and returns all of its settings. Another number of replicas
    /// begins a change of the [ring](Self::ring), and shows in the settings once the data has moved.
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

    /// Deletes a keyspace with all its keys and their history, and returns how many nodes know so
    /// far. A new keyspace of the same name starts empty. For a day it can be
    /// [brought back](Self::undrop_keyspace), unless it is [purged](Self::purge_keyspace).
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceUnknown` if it does not exist, or with `OutOfBounds` if
    /// it is [protected](Self::protect_keyspace).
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

    /// All keyspaces, sorted by name. Prefer [`Self::keyspace_definitions`], which also has their
    /// kinds, partition keys and times to live.
    ///
    /// # Errors
    /// As for a read.
    pub async fn keyspaces(&self) -> Result<Vec<KeyspaceInfo>, ClientError> {
        Ok(self.inner.keyspaces().await?.into_iter().map(|(info, ..)| info).collect())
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
        HybridTime::from_packed(self.inner.session.observed()).unwrap_or(HybridTime::MAX)
    }

    /// Orders the client's next writes after `time`.
    pub fn observe(&self, time: HybridTime) {
        self.inner.session.observe(time.packed());
    }

    /// Closes the client and all its clones, and waits until the nodes have been told. Open
    /// requests fail, later ones return [`ClientError::Closed`].
    pub async fn close(&self) {
        self.inner.in_flight.close();
        self.inner.nodes.close();
        self.inner.nodes.closed().await;
    }
}
