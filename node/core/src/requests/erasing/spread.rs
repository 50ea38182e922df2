//! [`Spread`]: sends this node's erasures to each member that may lack some.
//!
//! This keeps a node that was offline from serving erased values. A starting node serves no reads
//! until a majority has confirmed its disk (`topology/disks`). A member confirms the disk only once
//! the node has that member's erasures, and every majority includes a member that has each
//! acknowledged erasure.
//!
//! Invariants:
//!
//! - What a peer is known to have counts only for its current connection.
//! - A peer whose digest of erasures equals this node's is sent no erasures.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::ErasureReport;

use super::round::tell;
use crate::base::types::Instant;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::{Mismatch, Replied, Reply, Work};

/// How long to wait before spreading a new erasure, in milliseconds. Its coordinator normally tells
/// all members within that time.
const SPREAD_DELAY_MS: u64 = 100;
/// How long one step of a push may take, in milliseconds. The limit doubles after each timeout, up
/// to `TIMEOUT_MS_MAX`.
const TIMEOUT_MS: u64 = 300;
const TIMEOUT_MS_MAX: u64 = 10_000;

/// What each connected member has of this node's erasures. See the module documentation.
#[derive(Debug)]
pub(crate) struct Spread {
    /// At most one push for each peer.
    pub(crate) operations: Operations<Push>,
    own: ErasureReport,
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// How many of this node's erasures the peer has, counted from the first.
    taken: u64,
    /// How many the peer must have before this node confirms its disk, if it has asked for that.
    needed: Option<u64>,
    operation: Option<u64>,
}

/// Sends one peer the erasures that it lacks, a page at a time.
#[derive(Debug)]
pub(crate) struct Push {
    to: NodeId,
    /// How many erasures the peer will have once it acknowledges the current page.
    sent: u64,
    reply: Option<Reply>,
    /// When to start, or to start over if there is no reply.
    due: Instant,
    timeout_ms: u64,
}

impl Work for Push {
    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        self.reply = Some(replied.reply);
        Ok(())
    }
}

impl Spread {
    pub(super) fn new(own: ErasureReport, ids: &mut OperationIds) -> Self {
        Self { operations: Operations::new(ids), own, peers: BTreeMap::new() }
    }

    /// Handles a member that has a new connection or a new disk, by forgetting what it had.
    pub(crate) fn handle_connected(&mut self, kernel: &Kernel, peer: NodeId) {
        if let Some(operation) =
            self.peers.insert(peer, Peer::default()).and_then(|it| it.operation)
        {
            self.operations.remove(operation);
        }
        self.peers.retain(|node, _| kernel.cluster.is_member(*node));
        self.launch(kernel.now.mono);
    }

    /// Whether a peer that wants its disk confirmed still lacks erasures that this node had when
    /// the peer first asked.
    pub(crate) fn is_behind(&mut self, peer: NodeId) -> bool {
        let Some(peer) = self.peers.get_mut(&peer) else { return self.own.count > 0 };
        let needed = peer.needed.unwrap_or(self.own.count);
        peer.needed = (peer.taken < needed).then_some(needed);
        peer.needed.is_some() && !mutation::is(Mutation::VouchBeforeErasures)
    }

    /// What storage has last reported.
    pub(super) fn own(&self) -> ErasureReport {
        self.own
    }

    /// Handles storage's report of the erasures that this node has.
    pub(super) fn handle_report(&mut self, kernel: &Kernel, own: ErasureReport) {
        let has_new = self.own.count < own.count;
        if self.own.count <= own.count {
            self.own = own;
        }
        if has_new {
            self.launch(kernel.now.mono.plus_ms(SPREAD_DELAY_MS));
        }
    }

    fn launch(&mut self, due: Instant) {
        for (&to, peer) in self
            .peers
            .iter_mut()
            .filter(|(_, it)| it.operation.is_none() && it.taken < self.own.count)
        {
            peer.operation = Some(self.operations.launch(Push {
                to,
                sent: 0,
                reply: None,
                due,
                timeout_ms: TIMEOUT_MS / 2,
            }));
        }
    }

    pub(super) fn drive(&mut self, kernel: &mut Kernel) {
        drive_ready!(self.operations, kernel, |context, push| {
            let Some(peer) = self.peers.get_mut(&push.to) else { return Next::Done };
            let next = push.drive(context, self.own, &mut peer.taken);
            peer.operation.take_if(|_| next == Next::Done);
            next
        });
    }
}

impl Push {
    fn drive(
        &mut self,
        context: &mut OperationContext<'_>,
        own: ErasureReport,
        taken: &mut u64,
    ) -> Next {
        let now = context.kernel.now.mono;
        match self.reply.take() {
            _ if !context.kernel.disks.is_connected(self.to) => return Next::Done,
            Some(Reply::Erased(theirs, _)) => {
                *taken = if theirs.digest == own.digest { own.count } else { self.sent };
                if own.count <= *taken {
                    return Next::Done;
                }
                context.ask_storage(RequestPurpose::Local, StorageRequest::Erasures(*taken));
            }
            Some(Reply::Storage(StorageAnswer::Erasures(page, _))) => {
                self.sent = *taken + page.len() as u64;
                tell(context, self.to, &page, false);
            }
            _ if now < self.due => return Next::Wait(Some(self.due)),
            _ => {
                context.requests.forget_all();
                self.sent = *taken;
                self.timeout_ms = TIMEOUT_MS_MAX.min(2 * self.timeout_ms);
                tell(context, self.to, &[], false);
            }
        }
        self.due = now.plus_ms(self.timeout_ms);
        Next::Wait(Some(self.due))
    }
}
