//! [`Delivery`]: connects a [`Replay`] to storage and its target, and readdresses the hints that the
//! target must not get.

use std::collections::{BTreeSet, VecDeque};

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Event, HINTS_PARKED, Provenance};

use super::Handoff;
use super::replay::{Replay, ReplayOutput};
use crate::base::limits::HINT_BATCH_BYTES_MAX;
use crate::base::quorum::Homes;
use crate::clock::instant::Instant;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::peer::WriteOutcome;
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, RequestPurpose};
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};

/// The operation that delivers the hints for one target.
#[derive(Debug)]
pub(crate) struct Delivery {
    replay: Replay,
    batch: Batch,
    debt: Option<Debt>,
    /// The events of the batch that an earlier try has stored for other nodes. Storing them again
    /// could take the room that the rest needs.
    stored: BTreeSet<Stamp>,
    /// How many a try stores at most. Storage refuses all together if a queue lacks room.
    storing_max: usize,
}

/// The hints that are being sent.
#[derive(Debug, Default)]
struct Batch {
    number: u32,
    /// Whether each is for the target.
    is_sent: Vec<bool>,
    /// Its outcomes for those; `None` until it has answered.
    outcomes: Option<Vec<WriteOutcome>>,
    /// The others that are being stored for other nodes. Storage answers in this order.
    storing: VecDeque<Stamp>,
    /// Storage has refused one of them.
    is_refused: bool,
    has_failed: bool,
}

/// The hints that storage held when the target was last found to be owed some.
#[derive(Clone, Copy, Debug)]
struct Debt {
    /// See [`Handoff::owed`].
    number: u64,
    /// How many are left; `None` until storage has said.
    hints: Option<u64>,
}

impl Delivery {
    pub(super) fn new(replay: Replay) -> Self {
        Self {
            replay,
            batch: Batch::default(),
            debt: None,
            stored: BTreeSet::new(),
            storing_max: usize::MAX,
        }
    }

    /// Tells the replay what became of its batch, once that is known.
    fn end_batch(&mut self, kernel: &Kernel) {
        let Batch { number, is_sent, storing, has_failed, outcomes, .. } = &mut self.batch;
        if outcomes.is_none() || !storing.is_empty() {
            return;
        }
        let mut told = outcomes.take().into_iter().flatten();
        // The replay passes over what is invalid for its target.
        let outcome =
            |is_sent: &bool| if *is_sent { told.next() } else { Some(WriteOutcome::Invalid) };
        let outcomes: Option<Vec<_>> = is_sent.iter().map(outcome).collect();
        let outcomes = outcomes.filter(|_| !*has_failed).unwrap_or_default();
        let is_dropped = |event: &Event| kernel.keyspaces.get_id(event.keyspace).is_none();
        self.replay.handle_outcomes(kernel.now.mono, *number, &outcomes, is_dropped);
    }
}

impl Handoff {
    pub(super) fn drive_delivery(
        &mut self,
        context: &mut OperationContext<'_>,
        delivery: &mut Delivery,
    ) -> Next {
        let target = delivery.replay.target();
        while let Some(output) = delivery.replay.poll_output() {
            match output {
                ReplayOutput::Read { after } => {
                    let owed = self.owed.get(&target).copied();
                    if owed != delivery.debt.map(|debt| debt.number) {
                        delivery.debt = owed.map(|number| Debt { number, hints: None });
                    }
                    let bytes_max = HINT_BATCH_BYTES_MAX;
                    context.ask_storage(
                        RequestPurpose::Local,
                        StorageRequest::Hints { target, after, bytes_max },
                    );
                }
                ReplayOutput::Send { batch, events } => {
                    delivery.batch = self.send(context, delivery, batch, events);
                    delivery.end_batch(context.kernel);
                }
                ReplayOutput::Delivered { up_to, events } => {
                    context.kernel.counters.hints_delivered += events;
                    context.kernel.store(StorageRequest::HintsDelivered { target, up_to });
                    (delivery.stored, delivery.storing_max) = (BTreeSet::new(), usize::MAX);
                    let passed = std::mem::take(&mut delivery.batch.is_sent).len() as u64;
                    if let Some(Debt { hints: Some(hints), .. }) = &mut delivery.debt {
                        *hints = hints.saturating_sub(passed);
                    }
                }
            }
        }
        let replay = &delivery.replay;
        let paid = delivery.debt.filter(|debt| debt.hints == Some(0) || replay.is_done());
        if paid.is_some_and(|debt| self.owed.get(&target) == Some(&debt.number)) {
            self.owed.remove(&target);
        }
        if replay.is_over() {
            self.deliveries.end(replay);
        }
        Next::new(replay.is_over(), replay.poll_timeout())
    }

    /// Sends the target what it is a replica of, and stores the rest for the nodes that are.
    fn send(
        &mut self,
        context: &mut OperationContext<'_>,
        delivery: &Delivery,
        number: u32,
        events: Vec<Event>,
    ) -> Batch {
        let target = delivery.replay.target();
        context.requests.forget_all();
        let (mut batch, mut sent) = (Batch { number, ..Batch::default() }, Vec::new());
        for event in events {
            // A learner drops what it has taken if the change is cancelled.
            let homes = context.kernel.homes_of(event.log());
            let homes = homes.map(|it| if it.is_lost() { Homes::default() } else { it });
            let is_sent = homes
                .as_ref()
                .map_or(context.kernel.cluster.is_member(target), |it| it.contains(target));
            batch.is_sent.push(is_sent);
            if is_sent {
                sent.push(event);
            } else if let Some(homes) = homes.filter(|_| !mutation::is(Mutation::DropHintsOfLeaver))
                && !delivery.stored.contains(&event.stamp)
            {
                if delivery.storing_max <= batch.storing.len() {
                    batch.has_failed = true;
                    continue;
                }
                let mut targets: Vec<NodeId> = homes.iter().collect();
                for &home in &targets {
                    self.deliveries.note_hint(home);
                    self.owe(home);
                }
                if targets.is_empty() {
                    self.deliveries.note_hint(HINTS_PARKED);
                    targets.push(HINTS_PARKED);
                }
                batch.storing.push_back(event.stamp);
                context.ask_storage(
                    RequestPurpose::Hint(target),
                    StorageRequest::Hint { targets, event, sync: true },
                );
            }
        }
        if sent.is_empty() {
            batch.outcomes = Some(Vec::new());
        } else {
            context.ask_copy(target, number, sent, Provenance::Hint);
        }
        batch
    }
}

impl Work for Delivery {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let now = kernel.now.mono;
        match (replied.purpose, replied.reply) {
            (RequestPurpose::Write(_), Reply::Outcomes(outcomes)) => {
                self.batch.outcomes = Some(outcomes);
            }
            (RequestPurpose::Hint(_), Reply::Storage(answer)) => {
                if !answer.is_done() && !self.batch.is_refused {
                    self.storing_max = self.batch.storing.len().div_ceil(2);
                    self.batch.is_refused = true;
                }
                self.stored.extend(self.batch.storing.pop_front().filter(|_| answer.is_done()));
                self.batch.has_failed |= !answer.is_done();
            }
            (_, Reply::Storage(StorageAnswer::Hints { hints, up_to, held })) => {
                if let Some(debt) = &mut self.debt {
                    debt.hints.get_or_insert(held);
                }
                self.replay.handle_batch(now, hints, up_to, held);
            }
            (_, Reply::Storage(_)) => self.replay.handle_unreadable(now),
            _ => return Err(Mismatch),
        }
        self.end_batch(kernel);
        Ok(())
    }

    fn handle_timeout(&mut self, kernel: &Kernel) {
        self.replay.handle_timeout(kernel.now.mono);
    }

    fn handle_peer(&mut self, _: Instant, node: NodeId, event: PeerEvent) -> bool {
        let is_lost = event != PeerEvent::Reachable && self.replay.target() == node;
        if is_lost {
            self.replay.handle_unreachable();
        }
        is_lost
    }

    fn handle_epoch(&mut self, _: &Kernel) -> bool {
        self.replay.handle_unreachable();
        true
    }
}
