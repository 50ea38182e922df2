//! [`ProtocolFacts`]: what nodes told each other while the ring changed.

use starling_clock::{NodeId, Stamp};
use starling_storage::LogId;

/// Steps of `docs/internals/ring-protocol.md`, as messages and disks showed them. All lists are in order of time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProtocolFacts {
    /// How many requests that name an epoch have arrived at nodes.
    pub requests: usize,
    /// How many of them were of an epoch that their receiver had left.
    pub outdated_requests: usize,
    /// The answers to those, except for refusals.
    pub outdated_answers: Vec<OutdatedAnswer>,
    /// The first confirmation of each fence by each member that has logs which move.
    pub drains: Vec<Drain>,
    /// The values that were proposed to end a joint epoch with the switch.
    pub switches: Vec<ProposedSwitch>,
}

/// A node serves a peer's request from an epoch that it has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutdatedAnswer {
    /// When it answers.
    pub at_us: u64,
    /// The node that answers.
    pub node: NodeId,
    /// The node that has asked.
    pub requester: NodeId,
    /// The epoch of the request.
    pub epoch: u64,
    /// What the request was, such as "a write".
    pub request: &'static str,
}

/// A member tells the driver of a change that its logs are drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drain {
    /// When it does.
    pub at_us: u64,
    /// The member.
    pub node: NodeId,
    /// The fence.
    pub fence: Stamp,
    /// Of its logs that move, the one whose last cut ends earliest.
    pub log: LogId,
    /// Where that cut ends in its storage.
    pub up_to: Stamp,
}

/// A node is the first to ask for votes on a switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposedSwitch {
    /// When it does.
    pub at_us: u64,
    /// The proposer.
    pub node: NodeId,
    /// The joint epoch.
    pub epoch: u64,
    /// Of the disks of both layouts that the proposer knows, the node with the newest one.
    pub newest: NodeId,
    /// When that node first told another one of this disk.
    pub announced_us: u64,
}
