//! [`Handouts`]: gives the ready jobs of a queue's partitions to the nodes that ask for them.
//!
//! A *take* is a request for jobs. A *watch* is a request to be woken when jobs are ready, after
//! which the watcher sends a take. A *lease* reserves a job for one worker. A *check* is a numbered
//! round in which the server reads the queue's stored settings and states again.
//!
//! Invariants:
//!
//! - Jobs are sent only after a check that began after they were chosen. So a job that another node
//!   has stored as finished is not handed out again, and a paused or dropped queue hands out
//!   nothing.
//! - If another node may soon take over the partition, jobs also wait until their leases are
//!   stored. If that takes too long, they are sent anyway, because a slow disk must not stop the
//!   queue.
//! - A job whose previous lease has expired is the only job in its response.
//! - Partitions take turns, and watchers are woken in the order of their arrival.

use std::collections::{BTreeMap, VecDeque};

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_wire::{LeasedJob, LogEvent};

use super::driver::PartitionDriver;
use super::io::{Context, Waiter};
use crate::clock::instant::{Instant, earlier};
use crate::consumers::queues::partition::{Attempt, Layout, Step};
use crate::consumers::queues::records;
use crate::consumers::queues::turn::Turn;
use crate::peer::QueueAnswer;

/// No more jobs are added to a response once it has reached this many bytes.
const BYTES_MAX: usize = 1 << 20;
/// How long a take or a watch waits for partitions that are still loading, in milliseconds.
pub(super) const LOADING_MS: u64 = 1000;
/// How long chosen jobs wait for their check, in milliseconds. If it has not finished by then, the
/// jobs are released.
const CHECK_MS: u64 = 1500;
/// How long ready jobs stay reserved for a watcher that was woken, in milliseconds. An allowance
/// for the network's round trip is added to this.
const RESERVATION_MS: u64 = 5;

/// A take or a watch: a node wants up to `max` jobs from these partitions, and waits no longer than
/// `until`.
#[derive(Debug)]
pub(super) struct JobRequest {
    pub(super) waiter: Waiter,
    pub(super) partitions: Vec<u32>,
    pub(super) max: usize,
    pub(super) until: Instant,
}

/// Jobs that have been leased for a take, and are sent once the check with the number `check` has
/// finished.
#[derive(Debug)]
struct Chosen {
    waiter: Waiter,
    jobs: Vec<ChosenJob>,
    is_lone: bool,
    check: u64,
    until: Instant,
}

#[derive(Debug)]
struct ChosenJob {
    partition: u32,
    attempt: Attempt,
    event: LogEvent,
    /// Whether the job should be held back until its lease is stored.
    awaits_storage: bool,
}

impl ChosenJob {
    fn is_waiting(&self, drivers: &Drivers) -> bool {
        let is_unstored = |PartitionDriver { partition, .. }: &PartitionDriver| {
            partition.is_held(self.attempt) && !partition.is_stored(self.attempt)
        };
        self.awaits_storage && drivers.get(&self.partition).is_some_and(is_unstored)
    }
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Handouts {
    takes: VecDeque<JobRequest>,
    watches: VecDeque<JobRequest>,
    chosen: Vec<Chosen>,
    turn: Turn,
    /// The number of jobs that are reserved for watchers that have been woken. The reservation
    /// lapses at `reserved_until`.
    reserved: usize,
    reserved_until: Instant,
}

type Drivers = BTreeMap<u32, PartitionDriver>;

impl Handouts {
    pub(super) fn len(&self) -> usize {
        self.takes.len() + self.watches.len() + self.chosen.len()
    }

    pub(super) fn has_chosen(&self) -> bool {
        !self.chosen.is_empty()
    }

    pub(super) fn is_watched(&self) -> bool {
        !self.watches.is_empty()
    }

    pub(super) fn add_take(&mut self, request: JobRequest) {
        self.reserved = self.reserved.saturating_sub(request.max);
        self.takes.push_back(request);
    }

    pub(super) fn add_watch(&mut self, request: JobRequest) {
        self.watches.push_back(request);
    }

    pub(super) fn cancel(&mut self, node: NodeId, op: u64) {
        self.watches.retain(|watch| (watch.waiter.node, watch.waiter.op) != (node, op));
    }

    pub(super) fn into_waiters(self) -> impl Iterator<Item = Waiter> {
        let requests = self.takes.into_iter().chain(self.watches).map(|request| request.waiter);
        requests.chain(self.chosen.into_iter().map(|chosen| chosen.waiter))
    }

    /// Responds to all takes and watches that can be answered now.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, drivers: &mut Drivers) {
        self.send_checked(context, drivers);
        for request in std::mem::take(&mut self.takes) {
            self.take(context, drivers, request);
        }
        if mutation::is(Mutation::HandOutUnchecked) {
            self.send_checked(context, drivers);
        }
        self.wake(context, drivers);
    }

    fn take(&mut self, context: &mut Context<'_>, drivers: &mut Drivers, request: JobRequest) {
        let now = context.now.mono;
        // The worker's lease begins only when the job is sent. This provisional lease is longer, so
        // that it cannot expire while the job waits for its check.
        let lease_ms = CHECK_MS + context.record.settings.lease_ms;
        let mut jobs = Vec::new();
        let mut is_lone = false;
        let mut check = 0;
        let mut bytes = 0;
        let hands_out = context.hands_out();
        let turn = self.turn.first(now);
        let (last, first) = request
            .partitions
            .split_at(request.partitions.partition_point(|&number| number < turn));
        for &number in first.iter().chain(last).filter(|_| hands_out) {
            let Some(driver) = drivers.get_mut(&number) else { continue };
            let awaits_storage =
                driver.partition.layout() == Layout::Extended && context.expects_successor(number);
            let before = jobs.len();
            while jobs.len() < request.max && bytes < BYTES_MAX && !is_lone {
                let is_next_lone = driver.partition.is_next_lone();
                if is_next_lone && !jobs.is_empty() {
                    break;
                }
                let Some((attempt, event)) = driver.partition.lease(now, lease_ms) else { break };
                is_lone = is_next_lone;
                bytes +=
                    event.key.len() + event.version.attributes.len() + event.version.payload.len();
                jobs.push(ChosenJob { partition: number, attempt, event, awaits_storage });
            }
            if before < jobs.len() && !mutation::is(Mutation::HandOutUnchecked) {
                check = context.checks.want(number);
            }
            if before < jobs.len() && awaits_storage && !mutation::is(Mutation::HandOutUnchecked) {
                driver.advance(context);
            }
        }
        if let Some(job) = jobs.first() {
            self.turn.note_supplier(now, job.partition);
            let until = now.plus_ms(CHECK_MS);
            self.chosen.push(Chosen { waiter: request.waiter, jobs, is_lone, check, until });
        } else if hands_out && now < request.until && is_loading(context, drivers, &request) {
            self.takes.push_back(request);
        } else {
            send(context, request.waiter, Vec::new(), false);
        }
    }

    fn send_checked(&mut self, context: &mut Context<'_>, drivers: &mut Drivers) {
        let now = context.now.mono;
        let ended = context.checks.ended();
        let lease_end = now.plus_ms(context.record.settings.lease_ms);
        let hands_out = context.hands_out();
        let is_due = |chosen: &mut Chosen| {
            let is_stored = || {
                mutation::is(Mutation::HandOutUnchecked)
                    || !chosen.jobs.iter().any(|job| job.is_waiting(drivers))
            };
            !hands_out || chosen.until <= now || (chosen.check <= ended && is_stored())
        };
        for chosen in self.chosen.extract_if(.., is_due).collect::<Vec<_>>() {
            let may_leave = chosen.check <= ended && hands_out;
            let mut jobs = Vec::with_capacity(chosen.jobs.len());
            for ChosenJob { partition, attempt, event, .. } in chosen.jobs {
                let Some(driver) = drivers.get_mut(&partition) else { continue };
                if !may_leave {
                    if let step @ Step::Release(_) = driver.partition.release(attempt) {
                        driver.partition.push(step);
                        driver.advance(context);
                    }
                } else if driver.partition.renew(attempt, lease_end) {
                    let id = records::receipt_id(
                        context.record.id,
                        driver.partition.stored().reopenings.count,
                    );
                    let receipt = records::receipt(context.name, id, partition, attempt);
                    jobs.push(LeasedJob { receipt, event });
                }
            }
            send(context, chosen.waiter, jobs, chosen.is_lone);
        }
    }

    fn wake(&mut self, context: &mut Context<'_>, drivers: &mut Drivers) {
        let now = context.now.mono;
        if self.reserved_until <= now {
            self.reserved = 0;
        }
        let hands_out = context.hands_out();
        let ready: usize = drivers.values().map(|driver| driver.partition.ready()).sum();
        self.watches.retain(|watch| {
            let has_ready = |partition: &u32| {
                drivers.get(partition).is_some_and(|driver| driver.partition.ready() > 0)
            };
            // Wake a watcher whose wait is ending, even if the jobs are reserved for others.
            let is_free = self.reserved < ready || watch.until <= now;
            if hands_out && is_free && watch.partitions.iter().any(has_ready) {
                self.reserved += watch.max;
                self.reserved_until =
                    now.plus_ms(RESERVATION_MS + 2 * context.kernel.round_trip.ms());
                context.io.answer(watch.waiter, QueueAnswer::Ready);
                return false;
            }
            let waits = now < watch.until
                || (now < watch.until.plus_ms(LOADING_MS) && is_loading(context, drivers, watch));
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
        let watched = |watch: &JobRequest| {
            if now < watch.until { watch.until } else { watch.until.plus_ms(LOADING_MS) }
        };
        let ends = self.watches.iter().map(watched).chain(self.takes.iter().map(|take| take.until));
        let reservation = (self.reserved > 0 && self.is_watched()).then_some(self.reserved_until);
        earlier(ends.chain(self.chosen.iter().map(|chosen| chosen.until)).min(), reservation)
    }
}

fn is_loading(context: &Context<'_>, drivers: &mut Drivers, request: &JobRequest) -> bool {
    request.partitions.iter().any(|partition| {
        drivers.get_mut(partition).is_some_and(|driver| driver.is_loading(context))
    })
}

fn send(context: &mut Context<'_>, waiter: Waiter, mut jobs: Vec<LeasedJob>, is_lone: bool) {
    let queue = context.name.clone();
    let lease_ms = context.record.settings.lease_ms;
    let answer = if let Some(error) = context.checks.error.as_ref().filter(|_| jobs.is_empty()) {
        QueueAnswer::Refused(error.clone())
    } else if let Some(job) = jobs.pop_if(|_| is_lone) {
        QueueAnswer::LoneJob { queue, job: Box::new(job), lease_ms }
    } else {
        QueueAnswer::Jobs { queue, jobs: jobs.into(), lease_ms }
    };
    context.io.answer(waiter, answer);
}
