//! [`ClusterChanges`]: the change logs of any node, or of all nodes together.
//!
//! The first release offered changes in this way alone. Programs that want each event once use
//! [`Keyspace::changes`](crate::Keyspace::changes).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use starling_clock::NodeId;
use starling_wire::ChangesFrom;
use tokio::sync::mpsc;

use crate::client::Client;
use crate::error::ClientError;
use crate::event::NodeChangesEvent;
use crate::node_changes::{NodeChangeStream, NodeChanges};

/// Batches of all nodes that wait for the consumer.
const QUEUE_MAX: usize = 16;

impl Client {
    /// The events that nodes apply: each comes once from every node that holds it. To see each event
    /// once, use [`Keyspace::changes`](crate::Keyspace::changes).
    pub fn changes(&self) -> ClusterChanges {
        let wanted = self.node(NodeId::default()).changes();
        ClusterChanges { members: self.nodes(), wanted, resume: BTreeMap::new() }
    }
}

/// Selects changes of nodes; [`Self::node`] and [`Self::all_nodes`] subscribe to them.
#[derive(Clone, Debug)]
#[must_use = "nothing is subscribed to until a node is named"]
pub struct ClusterChanges {
    members: Vec<NodeId>,
    wanted: NodeChanges,
    resume: BTreeMap<NodeId, u64>,
}

impl ClusterChanges {
    /// See [`NodeChanges::keyspace`].
    pub fn keyspace(self, name: impl Into<String>) -> Self {
        Self { wanted: self.wanted.keyspace(name), ..self }
    }

    /// See [`NodeChanges::prefix`].
    pub fn prefix(self, prefix: impl Into<Bytes>) -> Self {
        Self { wanted: self.wanted.prefix(prefix), ..self }
    }

    /// See [`NodeChanges::partitions`].
    pub fn partitions(self, partitions: RangeInclusive<u32>) -> Self {
        Self { wanted: self.wanted.partitions(partitions), ..self }
    }

    /// See [`NodeChanges::from`].
    pub fn from(self, from: ChangesFrom) -> Self {
        Self { wanted: self.wanted.from(from), ..self }
    }

    /// See [`NodeChanges::follow`].
    pub fn follow(self, follow: bool) -> Self {
        Self { wanted: self.wanted.follow(follow), ..self }
    }

    /// See [`NodeChanges::patience`].
    pub fn patience(self, patience: Duration) -> Self {
        Self { wanted: self.wanted.patience(patience), ..self }
    }

    /// Continues at these sequences of these nodes ([`AllChanges::positions`]); the others start as
    /// [`Self::from`] says.
    pub fn resume(self, positions: BTreeMap<NodeId, u64>) -> Self {
        Self { resume: positions, ..self }
    }

    /// Subscribes to the changes of one node.
    pub fn node(self, node: NodeId) -> NodeChangeStream {
        let wanted = self.wanted.at(node);
        match self.resume.get(&node) {
            Some(&sequence) => wanted.from(ChangesFrom::Sequence(sequence)).stream(),
            None => wanted.stream(),
        }
    }

    /// Subscribes to the changes of every member.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn all_nodes(self) -> AllChanges {
        let (sender, events) = mpsc::channel(QUEUE_MAX);
        for &node in &self.members {
            tokio::spawn(forward(self.clone().node(node), sender.clone()));
        }
        AllChanges { events, positions: self.resume }
    }
}

/// Passes on what comes from a node, until that ends or nobody listens.
async fn forward(
    mut changes: NodeChangeStream,
    to: mpsc::Sender<Result<NodeChangesEvent, ClientError>>,
) {
    let forwarded = async {
        while let Some(next) = changes.next().await.transpose() {
            let is_last = next.is_err() && !changes.follows();
            if to.send(next).await.is_err() || is_last {
                break;
            }
        }
    };
    tokio::select! {
        () = forwarded => {}
        () = to.closed() => {}
    }
}

/// A subscription to the changes of all nodes, as they come.
#[derive(Debug)]
pub struct AllChanges {
    events: mpsc::Receiver<Result<NodeChangesEvent, ClientError>>,
    positions: BTreeMap<NodeId, u64>,
}

impl AllChanges {
    /// Waits for the next event of any node; `None` once all have ended. Cancel-safe.
    ///
    /// # Errors
    /// Those of [`NodeChangeStream::next`], for one node. The others go on with the next call, and
    /// so does a lost node that is followed.
    pub async fn next(&mut self) -> Result<Option<NodeChangesEvent>, ClientError> {
        let Some(event) = self.events.recv().await.transpose()? else { return Ok(None) };
        let (NodeChangesEvent::Batch { node, next, .. }
        | NodeChangesEvent::Gap { node, to: next, .. }
        | NodeChangesEvent::End { node, next }) = &event;
        self.positions.insert(*node, next.sequence);
        Ok(Some(event))
    }

    /// Where to continue at each node that has sent something.
    pub fn positions(&self) -> &BTreeMap<NodeId, u64> {
        &self.positions
    }
}
