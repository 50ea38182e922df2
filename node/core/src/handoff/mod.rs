//! `Handoff`: the peers whose hints are being delivered, and those whose hints are due.
//!
//! Invariants:
//!
//! - While the node serves, no hints wait for a reachable peer.

pub mod replay;

use starling_clock::NodeId;
use starling_storage::{Event, Provenance};

use crate::asker::Asker;
use crate::cluster::Cluster;
use crate::flights::{Flights, Next, Owner, Purpose};
use crate::handoff::replay::{Deliveries, Replay, ReplayOutput};
use crate::instant::Instant;
use crate::kernel::{HINT, Kernel, Phase};
use crate::limits::HINT_BATCH_BYTES_MAX;
use crate::storage::{StorageAnswer, StorageRequest};
use crate::types::Output;
use crate::work::{Mismatch, PeerEvent, Reply, Work};

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Handoff {
    pub(crate) flights: Flights<Replay>,
    deliveries: Deliveries,
}

impl Handoff {
    pub(crate) fn new(cluster: &Cluster, seed: u64) -> Self {
        let flights = Flights::new(Owner::Handoff, seed);
        let mut handoff = Self { flights, deliveries: Deliveries::default() };
        handoff.handle_members(cluster);
        handoff
    }

    /// All members are due: an earlier run may have left hints for any of them.
    pub(crate) fn handle_members(&mut self, cluster: &Cluster) {
        cluster.members().for_each(|member| self.deliveries.note_hint(member));
    }

    /// The request that stores a hint for `target`. The caller sends it to storage at once.
    pub(crate) fn request(
        &mut self,
        kernel: &mut Kernel,
        target: NodeId,
        event: Event,
        sync: bool,
    ) -> StorageRequest {
        kernel.counters.hints += 1;
        self.deliveries.note_hint(target);
        StorageRequest::Hint { targets: vec![target], event, sync }
    }

    /// Stores a hint that nobody waits for.
    pub(crate) fn store(&mut self, kernel: &mut Kernel, target: NodeId, event: Event) {
        let request = self.request(kernel, target, event, false);
        kernel.outputs.push_back(Output::Storage { ticket: HINT, request });
    }

    /// Starts to deliver hints to all reachable peers that may have some. Returns whether there are
    /// any.
    pub(crate) fn start(&mut self, kernel: &mut Kernel) -> bool {
        let mut started = false;
        while let Some(target) = self.next(kernel) {
            self.deliveries.begin(target);
            let (timeout_ms, retry_ms) =
                (kernel.limits.hint_batch_timeout_ms, kernel.limits.retry_ms);
            self.flights.launch(Replay::new(target, timeout_ms, retry_ms));
            started = true;
        }
        started
    }

    /// A reachable peer for which storage may hold hints that nobody delivers.
    pub(crate) fn next(&self, kernel: &Kernel) -> Option<NodeId> {
        if kernel.phase != Phase::Serving {
            return None;
        }
        self.deliveries.due().find(|&target| kernel.membership.is_reachable(target))
    }

    /// Drives the flights that are ready. Returns whether there were any.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel) -> bool {
        let has_ready = self.flights.has_ready();
        while let Some(mut flight) = self.flights.next_ready() {
            let (mut asker, replay) = Asker::of(&mut flight, kernel);
            let next = self.drive_replay(&mut asker, replay);
            self.flights.put_back(flight, next);
        }
        has_ready
    }

    fn drive_replay(&mut self, asker: &mut Asker<'_>, replay: &mut Replay) -> Next {
        let target = replay.target();
        while let Some(output) = replay.poll_output() {
            match output {
                ReplayOutput::Read { after } => {
                    let bytes_max = HINT_BATCH_BYTES_MAX;
                    let request = StorageRequest::Hints { target, after, bytes_max };
                    asker.ask_storage(Purpose::Local, request);
                }
                ReplayOutput::Send { batch, events } => {
                    asker.questions.forget_writes();
                    asker.ask_copy(target, batch, events, Provenance::Hint);
                }
                ReplayOutput::Delivered { up_to, events } => {
                    asker.kernel.counters.hints_delivered += events;
                    asker.kernel.store(StorageRequest::HintsDelivered { target, up_to });
                }
            }
        }
        if replay.is_over() {
            self.deliveries.end(replay);
        }
        Next::new(replay.is_over(), replay.poll_timeout())
    }
}

impl Work for Replay {
    fn handle_reply(
        &mut self,
        kernel: &Kernel,
        _: NodeId,
        purpose: Purpose,
        reply: Reply,
    ) -> Result<(), Mismatch> {
        let now = kernel.now.mono;
        match (purpose, reply) {
            (Purpose::Write(batch), Reply::Outcomes(outcomes)) => {
                let is_dropped = |event: &Event| kernel.keyspaces.get_id(event.keyspace).is_none();
                self.handle_outcomes(now, batch, &outcomes, is_dropped);
            }
            (_, Reply::Storage(StorageAnswer::Hints { hints, up_to, held })) => {
                self.handle_batch(now, hints, up_to, held);
            }
            (_, Reply::Storage(_)) => self.handle_unreadable(now),
            _ => return Err(Mismatch),
        }
        Ok(())
    }

    fn handle_timeout(&mut self, kernel: &Kernel) {
        Replay::handle_timeout(self, kernel.now.mono);
    }

    fn handle_peer(&mut self, _: Instant, node: NodeId, event: PeerEvent) -> bool {
        let is_lost = event != PeerEvent::Reachable && self.target() == node;
        if is_lost {
            self.handle_unreachable();
        }
        is_lost
    }
}
