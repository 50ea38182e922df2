//! [`Backlog`]: the requests of peers about erasures that wait for this node's disk.
//!
//! A round waits for every member that still serves reads, because that member could return an
//! erased value. But the round must not wait for a slow disk. So if a peer repeats a request that
//! is still in the backlog, this node hides the values in memory, and answers at once that it has the
//! erasures but has not stored them yet.

use std::collections::BTreeSet;

use starling_clock::NodeId;
use xxhash_rust::xxh3::xxh3_128;

use crate::runtime::operations::operation_of;

/// While this many requests wait, those without erasures are answered from memory. Requests with
/// erasures always go to storage, because their peers will not send them again.
const REQUESTS_MAX: usize = 256;

/// Identifies a request together with its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PeerRequestId {
    pub(super) peer: NodeId,
    operation: u64,
    erasures: u128,
}

impl PeerRequestId {
    pub(super) fn new(peer: NodeId, op: u64, encoded_erasures: &[u8]) -> Self {
        Self { peer, operation: operation_of(op), erasures: xxh3_128(encoded_erasures) }
    }
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Backlog(BTreeSet<PeerRequestId>);

impl Backlog {
    /// Returns whether the request is to go to storage. If so, it is in the backlog from now on.
    pub(super) fn admit(&mut self, request: PeerRequestId, has_erasures: bool) -> bool {
        (has_erasures || self.0.len() < REQUESTS_MAX) && self.0.insert(request)
    }

    /// Storage has answered.
    pub(super) fn remove(&mut self, request: PeerRequestId) {
        self.0.remove(&request);
    }
}
