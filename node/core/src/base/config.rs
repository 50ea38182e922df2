//! [`CoreConfig`]: what a core is started with.

use std::collections::BTreeMap;

use starling_clock::{ClockConfig, DiskId, NodeId};
use starling_gossip::GossipConfig;
use starling_ring::Epoch;

use crate::base::limits::Limits;
use crate::topology::format::NodeFormats;
use bytes::Bytes;

/// Configuration of a node's core.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// The cluster's name.
    pub cluster: String,
    /// This node: one of the epoch's members.
    pub node: NodeId,
    /// The id of its data directory.
    pub disk: DiskId,
    /// One past the last change on its disk.
    pub changes_end: u64,
    /// The erasures on its disk.
    pub erasures: starling_storage::ErasureReport,
    /// Whether the node's data was lost, or repaired with losses, since it last ran.
    pub has_lost_data: bool,
    /// Software version, for display; at most 32 bytes.
    pub software: String,
    /// The commit that the program was built from; empty if that is not known.
    pub commit: String,
    /// The formats that it allows, and those of its data directory.
    pub formats: NodeFormats,
    /// The members of the ring until it is changed for the first time. Must be the same on every
    /// node that the cluster begins with.
    pub epoch: Epoch,
    /// For a node that has joined a running cluster: the value that it was given. It takes the
    /// place of `epoch`.
    pub joined: Option<Bytes>,
    /// Address of each member of `epoch`, including this node: `host:port`. They are preferred to
    /// the agreed ones.
    pub addresses: BTreeMap<NodeId, String>,
    /// Where this node serves Kafka's clients: `host:port`, or empty.
    pub kafka: String,
    /// Timings of failure detection.
    pub gossip: GossipConfig,
    /// Clock skew and restart bounds.
    pub clock: ClockConfig,
    /// Limits and timeouts.
    pub limits: Limits,
}
