//! [`Inner`]: the state that all clones of a client share with its keyspaces, streams and groups.
//!
//! It sends nothing itself: `call.rs` makes requests, and `discovery.rs` fills in the routing.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};

use futures_util::future::BoxFuture;
use rand::TryRng;
use rand::rngs::SysRng;
use starling_client_core::Session;
use starling_clock::NodeId;
use starling_wire::codec::List;
use starling_wire::{PAYLOAD_SIZE_LIMIT, RequestId, Topology};
use tokio::sync::{Notify, Semaphore};

use crate::config::ClientConfig;
use crate::error::ClientError;
use crate::hot_keys::HotKeys;
use crate::nodes::Nodes;
use crate::routing::Routing;
use crate::time::Origin;
use crate::transport::{LocalNode, Served};

/// See the module documentation. Connections and tasks end when it is dropped.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) config: ClientConfig,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) in_flight: Semaphore,
    pub(crate) hot_keys: HotKeys,
    pub(crate) session: Session,
    /// When this client was created.
    pub(crate) origin: Origin,
    /// Wakes the task that refreshes the members.
    pub(crate) stale: Arc<Notify>,
    /// The node in whose process this client runs, if any.
    local: Option<Arc<dyn LocalNode>>,
    routing: RwLock<Arc<Routing>>,
    id: u64,
    sequence: AtomicU64,
    turn: AtomicUsize,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stale.notify_one();
        self.nodes.close();
    }
}

impl Inner {
    /// Opens the socket of a client that knows no member yet.
    pub(crate) async fn open(
        config: ClientConfig,
        local: Option<Arc<dyn LocalNode>>,
    ) -> Result<Self, ClientError> {
        config.check()?;
        let nodes = Arc::new(Nodes::open(&config, local.clone()).await?);
        let id = SysRng.try_next_u64().map_err(|error| {
            ClientError::Config(format!("the system has no random numbers: {error}"))
        })?;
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
        Ok(Self {
            nodes,
            in_flight: Semaphore::new(config.in_flight_max),
            hot_keys: HotKeys::default(),
            session: Session::default(),
            origin: Origin::new(),
            stale: Arc::new(Notify::new()),
            local: local.clone(),
            routing: RwLock::new(Arc::new(Routing::new(unknown, &[], None).with_local(local))),
            id,
            sequence: AtomicU64::new(1),
            turn: AtomicUsize::new(usize::try_from(id >> 40).expect("24 bits")),
            config,
        })
    }

    /// Whether this client runs in a node.
    pub(crate) fn is_local(&self) -> bool {
        self.local.is_some()
    }

    pub(crate) fn routing(&self) -> Arc<Routing> {
        self.routing.read().expect("nothing panics while it holds this lock").clone()
    }

    pub(crate) fn set_routing(&self, routing: Routing) {
        *self.routing.write().expect("nothing panics while it holds this lock") = Arc::new(routing);
    }

    /// The estimate of the cluster time, in milliseconds since the Unix epoch.
    pub(crate) fn time_ms(&self) -> u64 {
        self.session.time_ms(self.origin.now())
    }

    /// See [`LocalNode::served`].
    pub(crate) fn served(&self) -> Option<Served> {
        self.local.as_ref()?.served()
    }

    /// Runs requests in a task of their own. Within a node, they keep the user of the current task.
    pub(crate) fn spawn(&self, work: BoxFuture<'static, ()>) {
        tokio::spawn(match &self.local {
            Some(local) => local.for_current_user(work),
            None => work,
        });
    }

    /// Takes the cluster time from the node in this process, which knows it better than an estimate.
    pub(crate) fn read_local_time(&self) {
        if let Some(time_ms) = self.local.as_ref().and_then(|local| local.time_ms()) {
            let now = self.origin.now();
            self.session.note_time(now, now, time_ms);
        }
    }

    pub(crate) fn next_request(&self) -> RequestId {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        RequestId { client: self.id, sequence }
    }

    pub(crate) fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    /// Requests a refresh of the members.
    pub(crate) fn request_refresh(&self) {
        self.stale.notify_one();
    }

    /// The healthiest home replica of a partition that has not `failed`. It is the same one each time if
    /// possible, because a replica remembers what it has counted.
    pub(crate) fn best_home(
        &self,
        keyspace: &str,
        partition: u32,
        failed: &[NodeId],
    ) -> Option<NodeId> {
        let routing = self.routing();
        let homes = routing.homes_at(keyspace, partition).iter().copied();
        homes
            .filter(|node| !failed.contains(node))
            .min_by_key(|node| routing.health(*node, self.nodes.is_cooling(*node)))
    }
}
