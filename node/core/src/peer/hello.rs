//! [`Hello`]: the handshake between two nodes, and why it can fail.

use starling_clock::{DiskId, NodeId};
use starling_wire::codec::Text;
use starling_wire::codec::bincode::{BorrowDecode, Encode};

use crate::clock::instant::Instant;
use crate::topology::format::NodeFormats;
use crate::topology::process::Process;

/// The handshake; the dialling node sends it first. Nodes that would place keys differently do not
/// talk.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct Hello {
    /// The cluster's name.
    pub cluster: Text,
    /// The number of the node's ring epoch.
    pub epoch: u64,
    /// The digest of that epoch.
    pub epoch_digest: u64,
    /// Drawn when the process started.
    pub run: u64,
    /// The id of the node's disk.
    pub disk: u64,
    /// How long the process has run, in milliseconds.
    pub age_ms: u64,
}

/// Why a node is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// Its cluster has another name.
    #[error("the node belongs to cluster {0:?}")]
    OtherCluster(String),
    /// It has a different ring under the same epoch number.
    #[error(
        "the node has a different ring for epoch {0}: give all nodes the same cluster.members (ids, zones, weights) and cluster.partitions"
    )]
    OtherRing(u64),
    /// Its release or its settings do not allow the format that the other one uses.
    #[error(
        "the cluster uses data format {used}, but node {node} allows only {allowed}: upgrade it, and remove its cluster.format_max"
    )]
    OldFormat {
        /// The node that is too old.
        node: NodeId,
        /// Its highest format.
        allowed: u32,
        /// The cluster's.
        used: u32,
    },
}

impl HelloError {
    /// Checks that each of two nodes allows the format that the other one uses.
    ///
    /// # Errors
    /// [`Self::OldFormat`] if one does not.
    pub fn check_formats(nodes: [(NodeId, NodeFormats); 2]) -> Result<(), Self> {
        let used = nodes[0].1.cluster.max(nodes[1].1.cluster);
        match nodes.into_iter().find(|(_, formats)| formats.allowed < used) {
            Some((node, NodeFormats { allowed, .. })) => {
                Err(Self::OldFormat { node, allowed, used })
            }
            None => Ok(()),
        }
    }
}

impl Hello {
    /// Checks that a node that sent `other` belongs to this node's cluster. Another epoch number is
    /// fine: messages carry theirs.
    ///
    /// # Errors
    /// [`HelloError`] if it does not.
    pub fn check(&self, other: &Self) -> Result<(), HelloError> {
        if self.cluster != other.cluster {
            return Err(HelloError::OtherCluster(other.cluster.0.clone()));
        }
        if self.epoch == other.epoch && self.epoch_digest != other.epoch_digest {
            return Err(HelloError::OtherRing(other.epoch));
        }
        Ok(())
    }

    /// The process that sent this, just `now`.
    pub fn process(&self, now: Instant) -> Process {
        Process::new(now, self.run, DiskId(self.disk), self.age_ms)
    }
}
