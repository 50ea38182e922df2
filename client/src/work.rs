//! [`Work`]: the evidence that a node gets requests done. A request keeps waiting for a node that is
//! busy, but leaves one that is stuck.
//!
//! A node that is cut off from the cluster still answers whatever needs no other node. Such answers
//! are no evidence for a request that needs other nodes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use starling_wire::{GroupResponse, Level, Response};
use tokio::time::Instant;

use crate::time;

/// How many nodes a request needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Needs {
    /// A replica can answer the request alone.
    OneNode,
    /// The node that is asked has to reach other nodes. This is also assumed when the client cannot tell.
    #[default]
    SeveralNodes,
}

impl Needs {
    /// What a request needs at `level`, if its key has this many replicas.
    pub(crate) fn at_level(level: Level, replicas: usize) -> Self {
        if replicas == 1 || matches!(level, Level::One | Level::Any | Level::Count(1)) {
            Self::OneNode
        } else {
            Self::SeveralNodes
        }
    }
}

/// Counts the requests that a node has completed on one connection: all of them, and separately those
/// for which the node had to reach other nodes.
#[derive(Debug, Default)]
pub(crate) struct Work {
    all: Tally,
    with_other_nodes: Tally,
}

impl Work {
    /// Counts a completed request. `needs` says whether the node had to reach other nodes for it.
    pub(crate) fn record(&self, needs: Needs) {
        let now = time::now();
        self.all.add(now);
        if needs == Needs::SeveralNodes {
            self.with_other_nodes.add(now);
        }
    }

    /// Counts activity as evidence for every waiting request, whatever that request needs.
    pub(crate) fn record_for_all(&self) {
        self.record(Needs::SeveralNodes);
    }

    /// The count that shows a waiting request, which has these `needs`, that its node is not stuck.
    pub(crate) fn evidence_for(&self, needs: Needs) -> &Tally {
        match needs {
            Needs::OneNode => &self.all,
            Needs::SeveralNodes => &self.with_other_nodes,
        }
    }
}

/// A count, and the time when it last grew.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    count: AtomicU64,
    last_at: Mutex<Option<Instant>>,
}

impl Tally {
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub(crate) fn last_at(&self) -> Option<Instant> {
        *self.lock()
    }

    fn add(&self, now: Instant) {
        *self.lock() = Some(now);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        self.last_at.lock().expect("nothing panics while it holds this lock")
    }
}

/// Whether a response shows that its node works. Descriptions and errors do not: a node that is cut off
/// from the cluster still describes it, refuses new requests, and fails those that it has accepted.
pub(crate) fn is_evidence_of_work(response: &Response) -> bool {
    !matches!(
        response,
        Response::Error(_)
            | Response::Group(GroupResponse::Refused(_))
            | Response::Topology(_)
            | Response::Keyspaces { .. }
            | Response::KeyspaceLayouts { .. }
            | Response::KeyspaceDefinitions { .. }
            | Response::KeyspaceStates { .. }
            | Response::Standbys(_)
            | Response::Status(_)
            | Response::Release(_)
            | Response::Load(_)
            | Response::Usage(_)
            | Response::Process(_)
            | Response::Facts(_)
    )
}
