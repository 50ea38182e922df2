//! [`Request`]: a client's erasure, or a query about its progress on all members.
//!
//! 1. A round finds a time after all that the members have seen. Meanwhile the keys are searched.
//! 2. Each key gets a delete with a later stamp, through a cut. That tells consumers, and ends the updates that would
//!    carry its value on. For a prefix, each log waits for its locks instead.
//! 3. A round erases all before those deletes.
//! 4. Keys of a topic that were in no partition are searched again. Those that have appeared meanwhile
//!    go through steps 2 and 3.
//!
//! Invariants:
//!
//! - It is answered once all members that can be reached have the erasures, and majorities have them on disk.
//! - Nothing that is stamped after the client's limit is deleted or erased.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::KeyspaceId;
use starling_storage::{ErasureReport, LogId};
use starling_wire::{EraseResponse, Level, Response};

use super::plan::ErasurePlan;
use super::round::Round;
use crate::base::error::Refusal;
use crate::base::types::{Client, Instant};
use crate::clock::limit::Limit;
use crate::requests::reads::answer::ReadFailure;
use crate::requests::reads::route::ReadParams;
use crate::requests::writes::Writes;
use crate::requests::writes::ordered::{self, Bounds, LOST, Origin};
use crate::requests::writes::search::{Places, Search, Seeker};
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::Next;
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Work};

/// Logs that get their deletes at the same time.
const LOGS_MAX: usize = 16;
/// How long the status waits for a member, in milliseconds.
const STATUS_MS: u64 = 1500;

#[derive(Debug)]
enum Step {
    Asking,
    Deleting { waiting: Vec<u32>, open: usize, deleted: BTreeMap<u32, Stamp> },
    Telling,
    SearchingAgain,
    Failed(Refusal),
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Request {
    client: Client,
    deadline: Instant,
    limit: Limit,
    /// `None` if only the status is wanted.
    plan: Option<ErasurePlan>,
    step: Step,
    round: Round,
    /// The result of the first round.
    began: Stamp,
    has_searched_again: bool,
}

impl Work for Request {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        self.round.handle_reply(kernel, &replied)
    }

    fn handle_peer(&mut self, _: Instant, node: NodeId, event: PeerEvent) -> bool {
        if event == PeerEvent::Replaced {
            self.round.reports.remove(&node);
        }
        true
    }

    fn handle_degraded(&mut self, _: &Kernel, _: NodeId) -> bool {
        true
    }
}

impl Request {
    pub(super) fn keyspace(&self) -> Option<KeyspaceId> {
        self.plan.as_ref().map(ErasurePlan::keyspace)
    }

    pub(super) fn erase(
        client: Client,
        deadline: Instant,
        limit: Limit,
        plan: ErasurePlan,
    ) -> Self {
        Self {
            client,
            deadline,
            limit,
            plan: Some(plan),
            step: Step::Asking,
            round: Round::default(),
            began: Stamp::ZERO,
            has_searched_again: false,
        }
    }

    pub(super) fn status(client: Client, now: Instant, timeout_ms: u64, hurry: bool) -> Self {
        let (deadline, round) =
            (now.plus_ms(STATUS_MS.min(timeout_ms / 2)), Round::new(Vec::new(), hurry));
        Self {
            client,
            deadline,
            limit: Limit::NONE,
            plan: None,
            step: Step::Asking,
            round,
            began: Stamp::ZERO,
            has_searched_again: false,
        }
    }

    pub(super) fn report_of(&self, node: NodeId) -> Option<ErasureReport> {
        self.round.reports.get(&node).copied()
    }

    /// The search for a key has ended.
    pub(super) fn handle_searched(&mut self, key: &Bytes, found: Result<Places, ReadFailure>) {
        let Some(plan) = &mut self.plan else { return };
        if plan.keys.handle_searched(key, found).is_err() {
            self.step =
                Step::Failed(if self.has_searched_again { LOST } else { Refusal::KeyNotPlaced });
        }
    }

    /// The deletes of a log have ended.
    pub(super) fn handle_deleted(&mut self, log: LogId, stamp: Result<Stamp, Refusal>) {
        let Step::Deleting { open, deleted, .. } = &mut self.step else { return };
        *open -= 1;
        match stamp {
            Ok(stamp) => _ = deleted.insert(log.partition, stamp),
            Err(refusal) if *open == 0 && deleted.is_empty() && !self.has_searched_again => {
                self.step = Step::Failed(refusal);
            }
            Err(_) => self.step = Step::Failed(LOST),
        }
    }

    pub(super) fn drive(
        &mut self,
        context: &mut OperationContext<'_>,
        writes: &mut Writes,
    ) -> Next {
        match self.advance(context, writes) {
            Some(Ok(response)) => context.kernel.answer(self.client, Response::Erase(response)),
            Some(Err(refusal)) => context.kernel.refuse(self.client, refusal),
            None if self.deadline <= context.kernel.now.mono
                || context.kernel.is_newly_cut_off() =>
            {
                let (acks, needed) =
                    (self.round.reports.len(), context.kernel.reachable_members().count());
                context.kernel.refuse(self.client, Refusal::Timeout { acks, needed });
            }
            None if matches!(self.step, Step::Deleting { .. } | Step::SearchingAgain) => {
                return Next::Wait(Some(self.deadline));
            }
            None => return Next::Wait(Some(self.deadline.min(self.round.ask_at))),
        }
        Next::Done
    }

    fn advance(
        &mut self,
        context: &mut OperationContext<'_>,
        writes: &mut Writes,
    ) -> Option<Result<EraseResponse, Refusal>> {
        let now = context.kernel.now.mono;
        let Some(plan) = &mut self.plan else {
            let is_over = self.round.drive(context) || self.deadline <= now;
            let reports =
                context.kernel.cluster.members().map(|node| (node.0, self.report_of(node)));
            return is_over.then(|| Ok(EraseResponse::Status(reports.collect())));
        };
        let deleting = |waiting| Step::Deleting { waiting, open: 0, deleted: BTreeMap::new() };
        loop {
            if !matches!(self.step, Step::Failed(_)) {
                search(context, writes, plan, self.deadline);
            }
            match &mut self.step {
                Step::Failed(refusal) => return Some(Err(refusal.clone())),
                Step::Asking => {
                    (is_done(&mut self.round, context, plan) && plan.keys.are_searched())
                        .then_some(())?;
                    if !self.limit.allows(self.round.time) {
                        return Some(Err(Refusal::TooLate));
                    }
                    self.began = Stamp::new(self.round.time, NodeId(u64::MAX));
                    self.step = deleting(plan.partitions());
                }
                Step::Deleting { waiting, open, deleted } => {
                    let timeout_ms = self.deadline.since_ms(now);
                    let bounds = Bounds { seen: self.began.time, until: self.limit.0, timeout_ms };
                    while *open < LOGS_MAX
                        && let Some(partition) = waiting.pop()
                    {
                        let origin = Origin::Erasure { operation: context.id };
                        ordered::launch(
                            writes,
                            context.kernel,
                            origin,
                            plan.write(partition, self.began),
                            bounds,
                        );
                        *open += 1;
                    }
                    (*open == 0).then_some(())?;
                    context.requests.forget_all();
                    self.round =
                        Round::new(plan.erasures(context.kernel, self.began, deleted), false);
                    self.step = Step::Telling;
                }
                Step::Telling => {
                    is_done(&mut self.round, context, plan).then_some(())?;
                    if self.has_searched_again || !plan.keys.search_absent_again() {
                        return Some(Ok(response(plan, self.began)));
                    }
                    self.has_searched_again = true;
                    self.step = Step::SearchingAgain;
                }
                Step::SearchingAgain => {
                    plan.keys.are_searched().then_some(())?;
                    let partitions = plan.partitions();
                    if partitions.is_empty() {
                        return Some(Ok(response(plan, self.began)));
                    }
                    self.step = deleting(partitions);
                }
            }
        }
    }
}

/// Begins as many searches for the plan's keys as there is room for.
fn search(
    context: &mut OperationContext<'_>,
    writes: &mut Writes,
    plan: &mut ErasurePlan,
    deadline: Instant,
) {
    let params = ReadParams { keyspace: plan.keyspace(), level: Level::Quorum, deadline };
    while let Some(key) = plan.keys.poll_search() {
        Search::begin(writes, context.kernel, params, key, Seeker::Erasure(context.id));
    }
}

/// Drives a round. Returns whether all members have answered it, and majorities have it on disk.
fn is_done(round: &mut Round, context: &mut OperationContext<'_>, plan: &ErasurePlan) -> bool {
    round.drive(context)
        && plan.check_majorities(context.kernel, |it| round.is_stored_at(it)).is_ok()
}

fn response(plan: &ErasurePlan, began: Stamp) -> EraseResponse {
    if plan.is_counted {
        EraseResponse::Counted { before: began.into(), existed: plan.keys.existed }
    } else {
        EraseResponse::Erased(began.into())
    }
}
