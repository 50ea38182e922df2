//! [`Backlog`]: the questions of peers about erasures that wait for this node's disk.
//!
//! A round waits for every member that still serves reads, because that member could return an
//! erased value. But the round must not wait for a slow disk. So if a peer repeats a question that
//! is still in the backlog, this node hides the values in memory, and answers at once that it has the
//! erasures but has not stored them yet.

use std::collections::BTreeSet;

use starling_clock::NodeId;
use xxhash_rust::xxh3::xxh3_128;

use crate::runtime::flights::flight_of;

/// While this many questions wait, those without erasures are answered from memory. Questions with
/// erasures always go to storage, because their peers will not send them again.
const QUESTIONS_MAX: usize = 256;

/// Identifies a question together with its repetitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QuestionId {
    pub(super) peer: NodeId,
    flight: u64,
    erasures: u128,
}

impl QuestionId {
    pub(super) fn new(peer: NodeId, op: u64, encoded_erasures: &[u8]) -> Self {
        Self { peer, flight: flight_of(op), erasures: xxh3_128(encoded_erasures) }
    }
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Backlog(BTreeSet<QuestionId>);

impl Backlog {
    /// Returns whether the question is to go to storage. If so, it is in the backlog from now on.
    pub(super) fn admit(&mut self, question: QuestionId, has_erasures: bool) -> bool {
        (has_erasures || self.0.len() < QUESTIONS_MAX) && self.0.insert(question)
    }

    /// Storage has answered.
    pub(super) fn remove(&mut self, question: QuestionId) {
        self.0.remove(&question);
    }
}
