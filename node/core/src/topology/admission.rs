//! [`Admission`]: exchanges the table of disks with peers, and stores it.
//! [`Disks`](crate::topology::disks::Disks) decides.
//!
//! Invariants:
//!
//! - A request that counts (a write, a read or its repair) names the disks that the requester
//!   knows. A node that knows others refuses it and sends them: so the acks of a lost disk are
//!   never added to acks that others give after its successor has copied from them.
//! - A peer is told that this node knows a disk only after the table is on disk.
//! - Answers of a member's earlier disk are forgotten when this node learns of the next one.

use starling_clock::{HybridTime, NodeId, Stamp};

use crate::local::storage::{META_DISKS, StorageAnswer, StorageRequest};
use crate::peer::{MemberDisk, PeerMessage, RingMessage};
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::StorageCall;
use crate::topology::disks::Installed;
use crate::topology::disks::table::{from_wire, to_wire};
use bytes::Bytes;

/// The subsystem that stores the table of disks, and confirms that to peers.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(crate) operations: Operations<StorageCall<KeepDisks>>,
    /// The revision of the table on disk.
    kept: u64,
}

/// This node's vote on the ring: the promised ballot, and the accepted one with its value.
type Ballots<'a> = (Stamp, Stamp, &'a Bytes);

/// The table of disks being made durable, and the peer that waits for it.
#[derive(Debug)]
pub(crate) struct KeepDisks {
    revision: u64,
    to: Option<NodeId>,
}

impl Admission {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        Self { operations: Operations::new(ids), kept: 0 }
    }

    /// A peer reports the disks that it knows.
    pub(crate) fn handle_disks(
        &mut self,
        kernel: &mut Kernel,
        from: NodeId,
        told: &[MemberDisk],
        all: bool,
        answer: bool,
    ) {
        let Some(told) = check(kernel, from, told) else { return };
        kernel.with_disks(|disks, now, voters| disks.handle_told(now, &told, voters));
        if answer {
            if kernel.serve(from) {
                self.keep(kernel, Some(from));
            }
        } else if kernel.disks.table().is_ahead_of(&told, all) {
            kernel.tell_disks(from);
        }
    }

    /// Stores the table, unless it is on disk already, then answers `to`.
    pub(crate) fn keep(&mut self, kernel: &mut Kernel, to: Option<NodeId>) {
        let revision = kernel.disks.table().revision();
        let answer = (revision == self.kept).then_some(StorageAnswer::Done);
        if answer.is_none() || to.is_some() {
            self.operations.launch(StorageCall { state: KeepDisks { revision, to }, answer });
        }
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, vote: Ballots<'_>) {
        drive_ready!(self.operations, kernel, |context, keep| self.drive_one(context, keep, vote));
    }

    fn drive_one(
        &mut self,
        context: &mut OperationContext<'_>,
        call: &StorageCall<KeepDisks>,
        vote: Ballots<'_>,
    ) -> Next {
        let StorageCall { state: keep, answer: Some(answer) } = call else {
            let value = context.kernel.disks.table().encode();
            let request = StorageRequest::Meta { name: META_DISKS.to_owned(), value };
            context.ask_storage(RequestPurpose::Local, request);
            return Next::Wait(None);
        };
        let durable = answer.is_done();
        if durable {
            self.kept = self.kept.max(keep.revision);
        }
        if let Some(to) = keep.to {
            let kernel = &mut *context.kernel;
            if durable {
                kernel.send(to, disks_kept(kernel, vote));
            }
            kernel.served(to);
        }
        Next::Done
    }
}

fn disks_kept(kernel: &Kernel, (promised, accepted, value): Ballots<'_>) -> PeerMessage {
    let (admitted, time) = (kernel.disks.is_admitted(), kernel.time.clock.last().packed());
    let (keyspaces, disks) = (kernel.keyspaces_stamp.into(), kernel.disks.table().to_wire().into());
    let vote = (promised.into(), accepted.into(), value.clone().into());
    match kernel.epoch() {
        1 => PeerMessage::DisksKept { admitted, time, keyspaces, disks },
        epoch => PeerMessage::Ring(RingMessage::DisksKept {
            epoch,
            admitted,
            time,
            keyspaces,
            disks,
            vote,
        }),
    }
}

/// A peer reports the disks in its stored table.
pub(crate) fn handle_disks_kept(
    kernel: &mut Kernel,
    from: NodeId,
    admitted: bool,
    time: u64,
    keyspaces: Stamp,
    told: &[MemberDisk],
) {
    let Some(told) = check(kernel, from, told) else { return };
    let Some(time) = HybridTime::from_packed(time) else {
        kernel.counters.malformed += 1;
        return;
    };
    kernel.keyspaces_told = kernel.keyspaces_told.max(keyspaces);
    kernel.with_disks(|disks, now, voters| {
        disks.handle_answer(now, from, admitted, time, &told, voters);
    });
}

/// Tells a peer which disk this node has.
pub(crate) fn tell_own(kernel: &mut Kernel, to: NodeId, answer: bool) {
    let own = kernel.disks.installed().map(|own| to_wire(kernel.node(), own));
    let disks = own.into_iter().collect();
    kernel.send(to, PeerMessage::Disks { disks, all: false, answer });
}

fn check(
    kernel: &mut Kernel,
    from: NodeId,
    told: &[MemberDisk],
) -> Option<Vec<(NodeId, Installed)>> {
    let told: Option<Vec<_>> = told.iter().map(from_wire).collect();
    if told.is_none() {
        kernel.counters.malformed += 1;
    }
    told.filter(|_| kernel.cluster.is_member(from))
}
