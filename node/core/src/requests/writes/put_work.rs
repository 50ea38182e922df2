//! [`PutWork`]: connects the [`Put`] state machine to the node's stamps, replicas and hints.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::Event;
use starling_wire::codec::Blob;
use starling_wire::{Level, RequestId};

use super::bundles::{Bundles, Delivery};
use super::put::{Needed, Put, PutOutput, PutPlan, Start, Written};
use crate::base::error::Refusal;
use crate::base::failover::BYPASS_MS_MAX;
use crate::base::limits::transfer_ms;
use crate::base::quorum::{Homes, Quorum};
use crate::base::types::{Client, Instant};
use crate::clock::instant::earlier;
use crate::clock::stamps::Stamps;
use crate::keyspaces::settings;
use crate::peer::{WriteOutcome, encode_event};
use crate::repair::handoff::Handoff;
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::RequestPurpose;
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};
use starling_mutation::{self as mutation, Mutation};

/// How long after its arrival a write may be restamped if its client has set no limit, in
/// milliseconds. Any later, the client may have retried at another node and then written the key
/// again, and a new stamp would overwrite that newer value.
const RESTAMP_MS: u64 = 40;
/// The same limit for the first stamp of a write.
const STAMP_MS: u64 = 1000;

/// A client's write.
#[derive(Debug)]
pub(crate) struct PutWork {
    pub(super) put: Put,
    pub(super) job: WriteJob,
    /// The encoded event with the number of its dispatch, so that it is encoded once for all peers.
    encoded: Option<(u32, Blob)>,
    /// When to stop waiting for slow replicas, while [`Put::is_held_up_by_closed`].
    bypass_at: Option<Instant>,
}

/// The client of a write, and its options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteJob {
    pub(super) client: Client,
    pub(super) request: RequestId,
    /// Distinguishes this execution of the request from others with the same request id.
    pub(super) token: u64,
    pub(super) sync: bool,
    pub(super) level: Level,
    /// The greatest time that the client has observed.
    pub(super) seen: HybridTime,
    /// The greatest time that the event may be stamped with.
    pub(super) until: HybridTime,
    /// When the request arrived. If the client has set no `until`, this limits when it may be
    /// stamped.
    pub(super) arrived: Instant,
    /// Memory that the write takes, in bytes.
    pub(super) size: usize,
    /// An earlier attempt is known to have written something else.
    pub(super) differs: bool,
    /// Its value does not fit the schema, so it may only complete an earlier attempt.
    pub(super) is_misfit: bool,
}

impl PutWork {
    pub(super) fn new(job: WriteJob, plan: PutPlan, start: Start) -> Self {
        Self { put: Put::new(plan, start), job, encoded: None, bypass_at: None }
    }

    /// When the write must be driven next; `None` once it is done.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        earlier(self.put.poll_timeout(), self.bypass_at)
    }

    /// Carries out what the machine asks for. Returns the client's answer, once it is due.
    pub(super) fn drive(
        &mut self,
        context: &mut OperationContext<'_>,
        stamps: &mut Stamps,
        handoff: &mut Handoff,
        bundles: &mut Bundles,
    ) -> Option<Result<Written, Refusal>> {
        let mut answer = None;
        while let Some(output) = self.put.poll_output() {
            match output {
                PutOutput::Stamp { above } => give_stamp(context, self, stamps, above),
                PutOutput::Send { to, event, mode, attempt } => {
                    let delivery = Delivery { to, mode, sync: self.job.sync };
                    self.send(context, bundles, delivery, event, attempt);
                }
                PutOutput::Hint { to, event, .. }
                    if context.kernel.take_stamp(event.stamp).is_err() =>
                {
                    self.put.handle_hinted(to, false);
                }
                PutOutput::Hint { to, event, wait: true } => {
                    let request = handoff.request(context.kernel, to, event, true);
                    context.ask_storage(RequestPurpose::Hint(to), request);
                }
                PutOutput::Hint { to, event, wait: false } => {
                    handoff.store(context.kernel, to, event);
                }
                PutOutput::Answer(result) => answer = Some(result),
            }
        }
        if !self.put.is_stamping() {
            stamps.forget(context.id);
        }
        let is_held_up = self.put.is_held_up_by_closed() && !mutation::is(Mutation::WaitForThird);
        let Kernel { now, limits, .. } = &*context.kernel;
        // A new stamp sends the value to all replicas again, so a large value waits longer.
        let timeout_ms = limits.hedge_after_ms + transfer_ms(self.job.size).min(BYPASS_MS_MAX);
        self.bypass_at =
            is_held_up.then(|| self.bypass_at.unwrap_or_else(|| now.mono.plus_ms(timeout_ms)));
        answer
    }

    fn send(
        &mut self,
        context: &mut OperationContext<'_>,
        bundles: &mut Bundles,
        delivery: Delivery,
        event: Event,
        attempt: u32,
    ) {
        let (to, purpose) = (delivery.to, RequestPurpose::Write(attempt));
        if to != context.kernel.node() {
            context.requests.forget_writes_to(to);
            let request = context.requests.open(context.id, to, purpose);
            bundles.add_for_peer(delivery, request, self.encoded(attempt, &event));
        } else if let Err(refused) = context.kernel.take_event(&event) {
            self.put.handle_outcome(to, attempt, refused);
        } else {
            bundles.add_own(delivery, context.requests.open(context.id, to, purpose), event);
        }
    }

    /// Handles a replica's outcome for one of this write's requests.
    pub(super) fn handle_outcome(
        &mut self,
        from: NodeId,
        purpose: RequestPurpose,
        outcome: WriteOutcome,
    ) {
        if let RequestPurpose::Write(attempt) = purpose {
            self.put.handle_outcome(from, attempt, outcome);
        }
    }

    /// The encoded event of the dispatch `attempt`.
    fn encoded(&mut self, attempt: u32, event: &Event) -> Blob {
        self.encoded.take_if(|(of, _)| *of != attempt);
        let (_, bytes) = self.encoded.get_or_insert_with(|| (attempt, encode_event(event)));
        bytes.clone()
    }
}

impl Work for PutWork {
    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let Replied { from, purpose, reply } = replied;
        match (purpose, reply) {
            (RequestPurpose::Write(attempt), Reply::Outcomes(outcomes)) => {
                let outcome = outcomes.first().copied().unwrap_or(WriteOutcome::Invalid);
                self.put.handle_outcome(from, attempt, outcome);
            }
            (RequestPurpose::Hint(target), Reply::Storage(answer)) => {
                self.put.handle_hinted(target, answer.is_done());
            }
            _ => return Err(Mismatch),
        }
        Ok(())
    }

    fn handle_timeout(&mut self, kernel: &Kernel) {
        self.put.handle_timeout(kernel.now.mono);
        if self.bypass_at.take_if(|at| *at <= kernel.now.mono).is_some() {
            self.put.bypass_slow_replicas();
        }
    }

    fn handle_peer(&mut self, _: Instant, node: NodeId, event: PeerEvent) -> bool {
        match event {
            PeerEvent::Reachable => self.put.handle_reachable(node),
            PeerEvent::Unreachable => self.put.handle_unreachable(node),
            PeerEvent::Replaced => self.put.handle_replaced(node),
        }
        true
    }

    fn handle_epoch(&mut self, kernel: &Kernel) -> bool {
        let homes = kernel.homes_of(self.put.event().log());
        let Some(homes) = homes.filter(|_| !mutation::is(Mutation::OwnReplicaUnfenced)) else {
            return false;
        };
        let (replicas, needed) = route(kernel, homes, self.job.level);
        self.put.handle_epoch(replicas, needed);
        true
    }

    fn handle_stamps(&mut self, refusal: Option<Refusal>) {
        match refusal {
            None => self.put.ask_again(),
            Some(refusal) if self.put.is_stamping() => self.put.handle_no_stamp(refusal),
            Some(_) => {}
        }
    }
}

/// The replicas that get a write, each with whether it is reachable, and the acks that the write
/// needs.
pub(super) fn route(kernel: &Kernel, homes: Homes, level: Level) -> (Vec<(NodeId, bool)>, Needed) {
    let replicas = homes.iter().filter(|_| !homes.is_lost());
    let replicas = replicas.map(|node| (node, kernel.membership.is_reachable(node))).collect();
    let asked = settings::needed(level, u8::try_from(homes.replicas()).unwrap_or(u8::MAX)).into();
    // If the replication factor was lowered below the level while the write was in progress, use a
    // quorum that cannot be met.
    let quorum = if homes.replicas() < asked {
        Quorum::new(homes, asked)
    } else {
        settings::quorum(level, homes).or_only(Mutation::WriteOldSide, Mutation::WriteNewSide)
    };
    (replicas, if level == Level::Any { Needed::Any(quorum) } else { Needed::Quorum(quorum) })
}

/// Gives a stamp now, or lets the write wait for one.
fn give_stamp(
    context: &mut OperationContext<'_>,
    work: &mut PutWork,
    stamps: &mut Stamps,
    above: Option<Stamp>,
) {
    let within_ms = if above.is_some() { RESTAMP_MS } else { STAMP_MS };
    let is_held_up = within_ms < context.kernel.now.mono.since_ms(work.job.arrived);
    if is_held_up && work.job.until == HybridTime::MAX {
        work.put.handle_too_late();
        return;
    }
    if let Some(above) = above {
        context.kernel.counters.restamps += 1;
        if context.kernel.take_stamp(above).is_err() {
            work.put.handle_skewed();
            return;
        }
    }
    match stamps.give(context.kernel, context.id, work.job.seen) {
        Ok(Some(stamp)) if work.job.until < stamp.time => work.put.handle_too_late(),
        Ok(Some(stamp)) => work.put.handle_stamp(stamp),
        Ok(None) => {}
        Err(refusal) => work.put.handle_no_stamp(refusal),
    }
}
