//! [`Bundles`]: carries the events of puts to their replicas, and brings each put its outcome.
//!
//! The small puts that are driven together share one request to each replica, a *bundle*. The replica
//! then handles one message and one request to its storage for all of them.
//!
//! Invariants:
//!
//! - No event waits for a later one: [`Bundles::send`] follows each pass over the puts.
//! - Events leave for a replica in the order in which they were added.
//! - A bundle is transparent. Each put has opened a request of its own, gets the outcome of its own
//!   event, and copes by itself with a replica that does not answer.

use starling_clock::NodeId;
use starling_storage::{Event, Mode, Provenance};
use starling_wire::codec::Blob;

use crate::base::types::{Output, Ticket};
use crate::local::storage::StorageRequest;
use crate::logs::cuts::Cuts;
use crate::peer::{PeerMessage, WriteOutcome};
use crate::runtime::context::{OperationContext, drive_until_done};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::{Mismatch, Replied, Reply, Work};

/// The most bytes of events in a bundle. Larger messages would queue behind large values.
const BYTES_MAX: usize = 24 << 10;
/// The most events in a bundle.
const EVENTS_MAX: usize = 64;
/// How often an unanswered bundle checks whether any put still waits for it, in milliseconds.
const CHECK_MS: u64 = 1_000;

/// The replica that gets an event, and how it applies the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) to: NodeId,
    pub(super) mode: Mode,
    pub(super) sync: bool,
}

/// The events for one replica.
#[derive(Debug, Default)]
struct Contents {
    /// If the replica is this node.
    events: Vec<Event>,
    /// If the replica is a peer.
    encoded: Vec<Blob>,
    bytes: usize,
}

/// A request to a replica that was sent on behalf of several puts.
#[derive(Debug)]
pub(crate) struct Bundle {
    delivery: Delivery,
    /// The number of each put's request, in the order of the events.
    requests: Vec<u64>,
    /// The outcome of each event. Empty until the replica has answered.
    outcomes: Vec<WriteOutcome>,
}

/// The bundles that are being packed, and those that wait for their answers.
#[derive(Debug)]
pub(crate) struct Bundles {
    pub(crate) operations: Operations<Bundle>,
    unsent: Vec<(Delivery, Vec<u64>, Contents)>,
}

impl Bundles {
    pub(super) fn new(ids: &mut OperationIds) -> Self {
        Self { operations: Operations::new(ids), unsent: Vec::new() }
    }

    /// Adds an event for this node's replica. `request` is the number under which its put awaits the outcome.
    pub(super) fn add_own(&mut self, delivery: Delivery, request: u64, event: Event) {
        self.make_room(delivery, request, event.encoded_len()).events.push(event);
    }

    /// As [`Self::add_own`], with an encoded event for a peer.
    pub(super) fn add_encoded(&mut self, delivery: Delivery, request: u64, event: Blob) {
        self.make_room(delivery, request, event.len()).encoded.push(event);
    }

    /// Reserves a place in the replica's latest bundle, or else in a new one.
    fn make_room(&mut self, delivery: Delivery, request: u64, bytes: usize) -> &mut Contents {
        let latest = self.unsent.iter().rposition(|(other, ..)| other.to == delivery.to);
        let has_room = |at: &usize| {
            let (other, requests, contents) = &self.unsent[*at];
            // Copies are rare, and storage fails a request with copies as a whole.
            *other == delivery
                && delivery.mode != Mode::Copy
                && requests.len() < EVENTS_MAX
                && contents.bytes + bytes <= BYTES_MAX
        };
        let at = latest.filter(has_room).unwrap_or_else(|| {
            self.unsent.push((delivery, Vec::new(), Contents::default()));
            self.unsent.len() - 1
        });
        let (_, requests, contents) = &mut self.unsent[at];
        requests.push(request);
        contents.bytes += bytes;
        contents
    }

    /// Sends all events that were added. A lone event travels under the number of its put's request.
    pub(super) fn send(&mut self, kernel: &mut Kernel, cuts: &mut Cuts) {
        for (delivery, requests, contents) in self.unsent.drain(..) {
            let number = match requests[..] {
                [lone] => lone,
                _ => {
                    let bundle = Bundle { delivery, requests, outcomes: Vec::new() };
                    self.operations.launch_asking(bundle, delivery.to, RequestPurpose::Write(0))
                }
            };
            ask_replica(kernel, cuts, delivery, number, contents);
        }
    }

    /// The next bundle that has its answer. `is_awaited` says whether a put still waits for the answer of
    /// a replica to its request. A bundle for which no put waits is returned without outcomes.
    pub(super) fn next_ended(
        &mut self,
        kernel: &mut Kernel,
        is_awaited: impl Fn(u64, NodeId) -> bool,
    ) -> Option<Bundle> {
        let step = |context: &mut OperationContext<'_>, bundle: &mut Bundle| {
            let is_wanted = || bundle.requests.iter().any(|it| is_awaited(*it, bundle.delivery.to));
            let is_done = !bundle.outcomes.is_empty() || !is_wanted();
            Next::new(is_done, Some(context.kernel.now.mono.plus_ms(CHECK_MS)))
        };
        drive_until_done!(self.operations, kernel, step).map(|operation| operation.work)
    }
}

impl Bundle {
    /// The replica, and the outcome of each put's request there.
    pub(super) fn outcomes(&self) -> impl Iterator<Item = (NodeId, u64, WriteOutcome)> {
        let outcomes = self.requests.iter().zip(&self.outcomes);
        outcomes.map(|(request, outcome)| (self.delivery.to, *request, *outcome))
    }
}

impl Work for Bundle {
    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let Reply::Outcomes(outcomes) = replied.reply else { return Err(Mismatch) };
        let count = self.requests.len();
        self.outcomes = match outcomes[..] {
            _ if outcomes.len() == count => outcomes,
            // The request has failed as a whole.
            [failure] if !failure.is_taken() => vec![failure; count],
            _ => vec![WriteOutcome::Invalid; count],
        };
        Ok(())
    }
}

/// Sends events to a replica, as the request with this number.
fn ask_replica(
    kernel: &mut Kernel,
    cuts: &mut Cuts,
    Delivery { to, mode, sync }: Delivery,
    number: u64,
    contents: Contents,
) {
    let provenance = Provenance::Write;
    if to == kernel.node() {
        let request = StorageRequest::Apply { events: contents.events, provenance, mode, sync };
        cuts.note_apply(&request);
        kernel.outputs.push_back(Output::Storage { ticket: Ticket(number), request });
        return;
    }
    let message = PeerMessage::Write {
        op: number,
        epoch: kernel.epoch(),
        disks: Some(kernel.named_disks()),
        direct: mode != Mode::Copy,
        again: mode == Mode::Again,
        provenance: provenance as u8,
        sync,
        events: contents.encoded.into(),
    };
    kernel.send(to, message);
}
