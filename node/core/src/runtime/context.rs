//! [`OperationContext`]: how a machine in flight asks storage and peers. [`drive_ready`]: the loop
//! in which every subsystem lets its machines do so.
//!
//! Invariants:
//!
//! - A request to this node goes to its storage, one to another node to its peer stream; a machine
//!   does not see the difference.
//! - A request whose answer counts towards a client's consistency level names the disks that this node knows.

use starling_clock::NodeId;
use starling_storage::{Event, Mode, Provenance};

use crate::base::types::{Output, Ticket};
use crate::local::replica;
use crate::local::storage::StorageRequest;
use crate::peer::{PeerMessage, ReadQuery, encode_events};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OpenRequests, Operation, RequestPurpose};

/// One operation, while it is driven.
#[derive(Debug)]
pub(crate) struct OperationContext<'a> {
    pub(crate) kernel: &'a mut Kernel,
    pub(crate) id: u64,
    pub(crate) requests: &'a mut OpenRequests,
}

/// Calls the closure `step` on each ready operation of a table. This is a macro so that the table
/// is not borrowed meanwhile: `step` may use all of the subsystem, and launch other operations.
macro_rules! drive_ready {
    ($table:expr, $kernel:expr, $step:expr) => {
        while $crate::runtime::context::drive_until_done!($table, $kernel, $step).is_some() {}
    };
}

/// As [`drive_ready`], but stops at the first operation that ends, and returns it.
macro_rules! drive_until_done {
    ($table:expr, $kernel:expr, $step:expr) => {
        loop {
            let Some(mut operation) = $table.next_ready() else { break None };
            match $crate::runtime::context::OperationContext::step(&mut operation, $kernel, $step) {
                $crate::runtime::operations::Next::Wait(timer) => $table.keep(operation, timer),
                $crate::runtime::operations::Next::Done => {
                    $table.end(operation.id);
                    break Some(operation);
                }
            }
        }
    };
}

pub(crate) use {drive_ready, drive_until_done};

impl OperationContext<'_> {
    /// Calls `step` with the operation's context and machine.
    pub(crate) fn step<W>(
        operation: &mut Operation<W>,
        kernel: &mut Kernel,
        step: impl FnOnce(&mut OperationContext<'_>, &mut W) -> Next,
    ) -> Next {
        let Operation { id, work, requests } = operation;
        step(&mut OperationContext { kernel, id: *id, requests }, work)
    }

    /// Asks this node's storage.
    pub(crate) fn ask_storage(&mut self, purpose: RequestPurpose, request: StorageRequest) {
        let ticket = Ticket(self.requests.open(self.id, self.kernel.node(), purpose));
        self.kernel.outputs.push_back(Output::Storage { ticket, request });
    }

    /// Asks another node; `message` gets the number that pairs the answer.
    pub(crate) fn ask_peer(
        &mut self,
        to: NodeId,
        purpose: RequestPurpose,
        message: impl FnOnce(u64) -> PeerMessage,
    ) {
        let op = self.requests.open(self.id, to, purpose);
        self.kernel.send(to, message(op));
    }

    /// Asks a replica to read. `counts`: for a client's level, or for what a new disk has to copy.
    pub(crate) fn ask_read(&mut self, to: NodeId, number: u32, query: ReadQuery, counts: bool) {
        let cluster = &self.kernel.cluster;
        if to == cluster.own() {
            // A keyspace that was dropped meanwhile has no data anywhere.
            let place = |id, key: &[u8]| Some(self.kernel.place(id, key).unwrap_or(0));
            let inherited = |id| self.kernel.inherited(id);
            let request = replica::storage_request(&query, place, inherited);
            // Clients' requests are checked before a machine is created for them.
            let request = request.expect("own requests are within bounds");
            self.ask_storage(RequestPurpose::Read(number), request);
            return;
        }
        let epoch = cluster.epoch().number();
        let disks = counts.then(|| self.kernel.named_disks());
        let message = |op| PeerMessage::Read { op, epoch, disks, query };
        self.ask_peer(to, RequestPurpose::Read(number), message);
    }

    /// Sends copies of events to a replica, durable before it answers. Those of a read repair count
    /// for the read's level.
    pub(crate) fn ask_copy(
        &mut self,
        to: NodeId,
        number: u32,
        events: Vec<Event>,
        provenance: Provenance,
    ) {
        let purpose = RequestPurpose::Write(number);
        if to == self.kernel.node() {
            // Without events there are no outcomes, which counts as refused.
            let is_taken = events.iter().all(|event| self.kernel.take_event(event).is_ok());
            let events = if is_taken { events } else { Vec::new() };
            let mode = Mode::Copy;
            let request = StorageRequest::Apply { events, provenance, mode, sync: true };
            self.ask_storage(purpose, request);
            return;
        }
        let events = encode_events(&events);
        let epoch = self.kernel.epoch();
        let counts = provenance == Provenance::ReadRepair;
        let disks = counts.then(|| self.kernel.named_disks());
        let (direct, again, sync, provenance) = (false, false, true, provenance as u8);
        self.ask_peer(to, purpose, |op| PeerMessage::Write {
            op,
            epoch,
            disks,
            direct,
            again,
            provenance,
            sync,
            events,
        });
    }
}
