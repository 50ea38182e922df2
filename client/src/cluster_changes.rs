//! [`ClusterChanges`]: the change logs of any node, or of all nodes together.
//!
//! In the first release, this was the only way to read changes. Programs that want each event once
//! use [`Keyspace::changes`](crate::Keyspace::changes).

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

/// The maximum number of batches, from all nodes together, that wait for the consumer.
const QUEUE_MAX: usize = 16;

impl Client {
    /// Selects the events that the nodes apply. Each event arrives once from every node that stores
    /// it. To see each event only once, use [`Keyspace::changes`](crate::Keyspace::changes).
    pub fn changes(&self) -> ClusterChanges {
        let wanted = self.node(NodeId::default()).changes();
        ClusterChanges { members: self.nodes(), wanted, resume: BTreeMap::new() }
    }
}

/// A builder that selects changes of nodes. Subscribe with [`Self::node`] or [`Self::all_nodes`].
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

    /// Continues each of these nodes at the given sequence, as returned by
    /// [`AllChanges::positions`]. The other nodes start at the position set with [`Self::from`].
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
    /// If it is called outside a tokio runtime.
    pub fn all_nodes(self) -> AllChanges {
        let (sender, events) = mpsc::channel(QUEUE_MAX);
        for &node in &self.members {
            tokio::spawn(forward(self.clone().node(node), sender.clone()));
        }
        AllChanges { events, positions: self.resume }
    }
}

/// Forwards a node's events until its stream ends or the receiver is dropped.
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

/// A subscription to the changes of all nodes, which are returned in the order in which they
/// arrive.
#[derive(Debug)]
pub struct AllChanges {
    events: mpsc::Receiver<Result<NodeChangesEvent, ClientError>>,
    positions: BTreeMap<NodeId, u64>,
}

impl AllChanges {
    /// Waits for the next event of any node. Returns `None` once the streams of all nodes have
    /// ended. Cancel-safe.
    ///
    /// # Errors
    /// An error of [`NodeChangeStream::next`] from one node. The next call continues with the other
    /// nodes, and keeps trying a lost node if the subscription follows new changes.
    pub async fn next(&mut self) -> Result<Option<NodeChangesEvent>, ClientError> {
        let Some(event) = self.events.recv().await.transpose()? else { return Ok(None) };
        let (NodeChangesEvent::Batch { node, next, .. }
        | NodeChangesEvent::Gap { node, to: next, .. }
        | NodeChangesEvent::End { node, next }) = &event;
        self.positions.insert(*node, next.sequence);
        Ok(Some(event))
    }

    /// The sequence at which to continue, for each node that has sent something.
    pub fn positions(&self) -> &BTreeMap<NodeId, u64> {
        &self.positions
    }
}
