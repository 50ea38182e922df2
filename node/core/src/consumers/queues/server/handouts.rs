//! [`Handouts`]: gives the ready jobs of a queue's partitions to the nodes that ask for them.
//!
//! Invariants:
//!
//! - Jobs leave only after a check that began after they were chosen. So a job that another node has
//!   stored as finished is not handed out again, and a paused or dropped queue hands out nothing.
//! - Partitions take turns, and those who watch are woken in the order of their arrival.

use std::collections::{BTreeMap, VecDeque};

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_wire::{LeasedJob, QUEUE_DELAY_MS_MAX};

use super::io::{Context, Waiter};
use super::slot::Slot;
use crate::clock::instant::{Instant, earlier};
use crate::consumers::queues::records;
use crate::peer::QueueAnswer;

/// An answer ends with the job that brings it to this many bytes.
const BYTES_MAX: usize = 1 << 20;
/// How long a question waits for partitions that are being read, in milliseconds.
pub(super) const LOADING_MS: u64 = 1000;
/// How long jobs wait for their check before they are released, in milliseconds.
const CHECK_MS: u64 = 1500;
/// How long jobs are kept for a watcher that was woken, beside a round trip, in milliseconds.
const PROMISE_MS: u64 = 5;

/// A node that wants up to `max` jobs of some partitions, and waits `until` then.
#[derive(Debug)]
pub(super) struct Demand {
    pub(super) waiter: Waiter,
    pub(super) partitions: Vec<u32>,
    pub(super) max: usize,
    pub(super) until: Instant,
}

/// Jobs that are leased, and wait for the check with this number.
#[derive(Debug)]
struct Chosen {
    waiter: Waiter,
    jobs: Vec<LeasedJob>,
    check: u64,
    until: Instant,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Handouts {
    takes: VecDeque<Demand>,
    watches: VecDeque<Demand>,
    chosen: Vec<Chosen>,
    /// Counts the takes, to rotate the partitions.
    turn: usize,
    /// How many jobs the woken watchers are about to take, and until when that is believed.
    promised: usize,
    promised_until: Instant,
}

type Slots = BTreeMap<u32, Slot>;

impl Handouts {
    pub(super) fn len(&self) -> usize {
        self.takes.len() + self.watches.len() + self.chosen.len()
    }

    pub(super) fn is_watched(&self) -> bool {
        !self.watches.is_empty()
    }

    pub(super) fn add_take(&mut self, demand: Demand) {
        self.promised = self.promised.saturating_sub(demand.max);
        self.takes.push_back(demand);
    }

    pub(super) fn add_watch(&mut self, demand: Demand) {
        self.watches.push_back(demand);
    }

    pub(super) fn cancel(&mut self, node: NodeId, op: u64) {
        self.watches.retain(|it| (it.waiter.node, it.waiter.op) != (node, op));
    }

    pub(super) fn into_waiters(self) -> impl Iterator<Item = Waiter> {
        let demands = self.takes.into_iter().chain(self.watches).map(|it| it.waiter);
        demands.chain(self.chosen.into_iter().map(|it| it.waiter))
    }

    /// Answers all who can be answered.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, slots: &mut Slots) {
        self.send_checked(context, slots);
        for demand in std::mem::take(&mut self.takes) {
            self.take(context, slots, demand);
        }
        if mutation::is(Mutation::HandOutUnchecked) {
            self.send_checked(context, slots);
        }
        self.wake(context, slots);
    }

    fn take(&mut self, context: &mut Context<'_>, slots: &mut Slots, demand: Demand) {
        let now = context.now.mono;
        let settings = context.record.settings;
        let mut jobs = Vec::new();
        let mut check = 0;
        let mut bytes = 0;
        let (last, first) = demand.partitions.split_at(self.turn % demand.partitions.len().max(1));
        for &number in first.iter().chain(last).filter(|_| !settings.is_paused) {
            let Some(slot) = slots.get_mut(&number) else { continue };
            let before = jobs.len();
            // The real lease begins when the job leaves, so this one must not run out before.
            while jobs.len() < demand.max
                && bytes < BYTES_MAX
                && let Some((attempt, event)) =
                    slot.partition.lease(now.plus_ms(QUEUE_DELAY_MS_MAX))
            {
                let id = records::short(context.record.id);
                let receipt = records::receipt(context.name, id, (number, event.offset), attempt);
                let job = LeasedJob { receipt, event };
                bytes += job.size();
                jobs.push(job);
            }
            if before < jobs.len() && !mutation::is(Mutation::HandOutUnchecked) {
                check = context.checks.want(number);
            }
        }
        if !jobs.is_empty() {
            self.turn += 1;
            let until = now.plus_ms(CHECK_MS);
            self.chosen.push(Chosen { waiter: demand.waiter, jobs, check, until });
        } else if now < demand.until && is_loading(context, slots, &demand) {
            self.takes.push_back(demand);
        } else {
            send(context, demand.waiter, jobs);
        }
    }

    fn send_checked(&mut self, context: &mut Context<'_>, slots: &mut Slots) {
        let now = context.now.mono;
        let ended = context.checks.ended();
        let settings = context.record.settings;
        for Chosen { waiter, mut jobs, check, .. } in
            self.chosen.extract_if(.., |it| it.check <= ended || it.until <= now)
        {
            let may_leave = check <= ended && !settings.is_paused;
            jobs.retain(|LeasedJob { receipt, .. }| {
                let Some(Slot { partition, .. }) = slots.get_mut(&receipt.partition) else {
                    return false;
                };
                if !may_leave {
                    partition.release(receipt.offset, receipt.attempt);
                }
                partition.renew(receipt.offset, receipt.attempt, now.plus_ms(settings.lease_ms))
            });
            send(context, waiter, jobs);
        }
    }

    fn wake(&mut self, context: &mut Context<'_>, slots: &mut Slots) {
        let now = context.now.mono;
        if self.promised_until <= now {
            self.promised = 0;
        }
        let is_paused = context.record.settings.is_paused;
        let ready: usize = slots.values().map(|slot| slot.partition.ready()).sum();
        self.watches.retain(|watch| {
            let has_ready = |it: &u32| slots.get(it).is_some_and(|slot| 0 < slot.partition.ready());
            // The promise only spares the others a trip, so it costs no watcher its last chance.
            let is_free = self.promised < ready || watch.until <= now;
            if !is_paused && is_free && watch.partitions.iter().any(has_ready) {
                self.promised += watch.max;
                self.promised_until = now.plus_ms(PROMISE_MS + 2 * context.kernel.round_trip.ms());
                context.io.answer(watch.waiter, QueueAnswer::Ready);
                return false;
            }
            let waits = now < watch.until
                || (now < watch.until.plus_ms(LOADING_MS) && is_loading(context, slots, watch));
            if !waits {
                let failure = context.checks.error.clone();
                context
                    .io
                    .answer(watch.waiter, failure.map_or(QueueAnswer::Idle, QueueAnswer::Refused));
            }
            waits
        });
    }

    pub(super) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        let watched =
            |it: &Demand| if now < it.until { it.until } else { it.until.plus_ms(LOADING_MS) };
        let ends = self.watches.iter().map(watched).chain(self.takes.iter().map(|it| it.until));
        let promise = (0 < self.promised && self.is_watched()).then_some(self.promised_until);
        earlier(ends.chain(self.chosen.iter().map(|it| it.until)).min(), promise)
    }
}

fn is_loading(context: &Context<'_>, slots: &mut Slots, demand: &Demand) -> bool {
    demand
        .partitions
        .iter()
        .any(|it| slots.get_mut(it).is_some_and(|slot| slot.is_loading(context)))
}

fn send(context: &mut Context<'_>, waiter: Waiter, jobs: Vec<LeasedJob>) {
    let answer = match &context.checks.error {
        Some(error) if jobs.is_empty() => QueueAnswer::Refused(error.clone()),
        _ => QueueAnswer::Jobs {
            queue: context.name.clone(),
            jobs: jobs.into(),
            lease_ms: context.record.settings.lease_ms,
        },
    };
    context.io.answer(waiter, answer);
}
