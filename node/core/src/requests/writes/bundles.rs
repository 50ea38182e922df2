//! [`Bundles`]: carries the events of puts to their replicas, and brings each put its outcome.
//!
//! The small puts that are driven together share one request to each replica, a *bundle*. The replica
//! then handles one message and one request to its storage for all of them.
//!
//! Invariants:
//!
//! - No event is held back to fill a bundle: [`Bundles::send`] follows each pass over the puts.
//! - Events leave for a replica in the order in which they were added.
//! - A put cannot tell that it was bundled. It has opened a request of its own, gets the outcome of its own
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

/// The size limit of a bundle's events, in bytes. Connections between nodes queue large messages
/// separately, and a bundle of small puts must not end up in that queue.
const BYTES_MAX: usize = 24 << 10;
/// The most events in a bundle.
const EVENTS_MAX: usize = 64;
/// A replica may never answer a bundle. At this interval, in milliseconds, the bundles whose puts
/// have all stopped waiting are dropped.
const CHECK_MS: u64 = 1_000;

/// The replica that gets an event, and how it applies the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) to: NodeId,
    pub(super) mode: Mode,
    pub(super) sync: bool,
}

/// The events that will leave for a replica together.
#[derive(Debug)]
struct Unsent {
    delivery: Delivery,
    /// The number of each put's request, in the order of the events.
    requests: Vec<u64>,
    /// Only one of these two lists has events.
    for_own_replica: Vec<Event>,
    for_peer: Vec<Blob>,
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
    unsent: Vec<Unsent>,
}

impl Bundles {
    pub(super) fn new(ids: &mut OperationIds) -> Self {
        Self { operations: Operations::new(ids), unsent: Vec::new() }
    }

    /// Adds a put's event to a bundle for this node's own storage. `request` is the number of the
    /// put's request to that replica, by which the outcome is later routed back to the put.
    pub(super) fn add_own(&mut self, delivery: Delivery, request: u64, event: Event) {
        self.reserve(delivery, request, event.encoded_len()).for_own_replica.push(event);
    }

    /// As [`Self::add_own`], with an encoded event for a peer.
    pub(super) fn add_for_peer(&mut self, delivery: Delivery, request: u64, event: Blob) {
        self.reserve(delivery, request, event.len()).for_peer.push(event);
    }

    /// Returns the bundle to which the caller must add an event of `bytes` bytes: the replica's
    /// latest unsent bundle if the event fits in there, and otherwise a new one.
    fn reserve(&mut self, delivery: Delivery, request: u64, bytes: usize) -> &mut Unsent {
        let latest = self.unsent.iter().rposition(|unsent| unsent.delivery.to == delivery.to);
        let has_room = |at: &usize| {
            let unsent = &self.unsent[*at];
            // A copy of an already stamped event (`Mode::Copy`) is never bundled, because a replica
            // fails a whole request of copies if one of them is bad.
            unsent.delivery == delivery
                && delivery.mode != Mode::Copy
                && unsent.requests.len() < EVENTS_MAX
                && unsent.bytes + bytes <= BYTES_MAX
        };
        let at = latest.filter(has_room).unwrap_or_else(|| {
            let (requests, for_own_replica, for_peer) = Default::default();
            self.unsent.push(Unsent { delivery, requests, for_own_replica, for_peer, bytes: 0 });
            self.unsent.len() - 1
        });
        let unsent = &mut self.unsent[at];
        unsent.requests.push(request);
        unsent.bytes += bytes;
        unsent
    }

    /// Sends all events that were added. A lone event travels under the number of its put's request.
    pub(super) fn send(&mut self, kernel: &mut Kernel, cuts: &mut Cuts) {
        for mut unsent in self.unsent.drain(..) {
            let number = if let [lone] = unsent.requests[..] {
                lone
            } else {
                let (delivery, requests) = (unsent.delivery, std::mem::take(&mut unsent.requests));
                let bundle = Bundle { delivery, requests, outcomes: Vec::new() };
                self.operations.launch_asking(bundle, delivery.to, RequestPurpose::Write(0))
            };
            ask_replica(kernel, cuts, number, unsent);
        }
    }

    /// The next bundle that is answered, or that no put waits for any more. The latter has no outcomes.
    /// `is_awaited` says whether a put still waits for a replica's answer to its request.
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

/// Sends a bundle's events to this node's storage or to a peer. The answer will carry `number`.
fn ask_replica(kernel: &mut Kernel, cuts: &mut Cuts, number: u64, unsent: Unsent) {
    let Unsent { delivery: Delivery { to, mode, sync }, for_own_replica, for_peer, .. } = unsent;
    let provenance = Provenance::Write;
    if to == kernel.node() {
        let request = StorageRequest::Apply { events: for_own_replica, provenance, mode, sync };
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
        events: for_peer.into(),
    };
    kernel.send(to, message);
}
