//! [`Round`]: tells all members that can be reached some erasures, or none, and gathers their reports.

use std::collections::BTreeMap;

use starling_clock::{HybridTime, NodeId};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Erasure, ErasureReport};

use crate::base::types::Instant;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::peer::PeerMessage;
use crate::runtime::context::OperationContext;
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::RequestPurpose;
use crate::runtime::work::{Mismatch, Replied, Reply};

/// How often a member that has not answered is asked, in milliseconds.
const ASK_MS: u64 = 400;
/// The same while a member is degraded. If its disk is slow, it answers the retry from memory.
const ASK_DEGRADED_MS: u64 = 100;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Round {
    erasures: Vec<Erasure>,
    hurry: bool,
    pub(super) reports: BTreeMap<NodeId, ErasureReport>,
    /// The greatest time that any of them has seen.
    pub(super) time: HybridTime,
    pub(super) ask_at: Instant,
    /// This node's storage was given the erasures, and has not answered yet.
    is_storing: bool,
    /// This node's storage has hidden the erased values in memory.
    is_hidden_here: bool,
}

/// The request that gives this node's storage some erasures.
pub(super) fn apply(kernel: &mut Kernel, erasures: Vec<Erasure>, hurry: bool) -> StorageRequest {
    // A write that is stamped here afterwards must not be erased.
    if let Some(latest) = erasures.iter().map(|it| it.before).max() {
        _ = kernel.take_stamp(latest);
    }
    StorageRequest::Erase { erasures, hurry }
}

/// The request that hides erased values while their erasures wait for a slow disk.
pub(super) fn hide(mut erasures: Vec<Erasure>) -> StorageRequest {
    erasures.retain(|_| !mutation::is(Mutation::StalledKeepsValues));
    StorageRequest::Hide(erasures)
}

pub(super) fn tell(
    context: &mut OperationContext<'_>,
    to: NodeId,
    erasures: &[Erasure],
    hurry: bool,
) {
    let erasures = Erasure::encode_all(erasures).into();
    context.ask_peer(to, RequestPurpose::Erase, |op| PeerMessage::Erase { op, erasures, hurry });
}

impl Round {
    pub(super) fn new(erasures: Vec<Erasure>, hurry: bool) -> Self {
        Self { erasures, hurry, ..Self::default() }
    }

    pub(super) fn handle_reply(
        &mut self,
        kernel: &Kernel,
        replied: &Replied,
    ) -> Result<(), Mismatch> {
        let (report, time) = match replied.reply {
            Reply::Erased(report, time) => (report, HybridTime::from_packed(time).ok_or(Mismatch)?),
            Reply::Storage(StorageAnswer::Erasures(_, report)) => {
                self.is_storing = false;
                (report, kernel.time.clock.last())
            }
            Reply::Storage(StorageAnswer::Done) => {
                self.is_hidden_here = true;
                self.time = self.time.max(kernel.time.clock.last());
                return Ok(());
            }
            Reply::Storage(_) => {
                self.is_storing = false;
                return Ok(());
            }
            Reply::Unsent => return Ok(()),
            _ => return Err(Mismatch),
        };
        self.reports.insert(replied.from, report);
        self.time = self.time.max(time);
        Ok(())
    }

    /// Whether a member has all its erasures on disk.
    pub(super) fn is_stored_at(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|it| it.stored == it.count)
    }

    /// Asks, if it is time. Returns whether all members have answered, except those that are cut
    /// off or frozen. A member whose disk is slow answers without it: see `backlog.rs`.
    pub(super) fn drive(&mut self, context: &mut OperationContext<'_>) -> bool {
        let now = context.kernel.now.mono;
        if self.ask_at <= now {
            let are_all_healthy = context.kernel.degraded.is_empty();
            self.ask_at = now.plus_ms(if are_all_healthy { ASK_MS } else { ASK_DEGRADED_MS });
            for to in context
                .kernel
                .reachable_members()
                .filter(|it| !self.is_stored_at(*it))
                .collect::<Vec<_>>()
            {
                if to == context.kernel.node() {
                    let request = if std::mem::replace(&mut self.is_storing, true) {
                        hide(self.erasures.clone())
                    } else {
                        apply(context.kernel, self.erasures.clone(), self.hurry)
                    };
                    context.ask_storage(RequestPurpose::Local, request);
                } else {
                    tell(context, to, &self.erasures, self.hurry);
                }
            }
        }
        let kernel = &*context.kernel;
        let has_answered = |node| {
            self.reports.contains_key(&node) || (node == kernel.node() && self.is_hidden_here)
        };
        kernel.reachable_members().all(|node| has_answered(node) || !kernel.hears(node))
            || mutation::is(Mutation::ErasureAtMajority) && !self.erasures.is_empty()
    }
}
