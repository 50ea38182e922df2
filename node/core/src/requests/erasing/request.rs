//! [`Request`]: a client's erasure, or its question how far all members are.
//!
//! 1. A round finds a time after all that the members have seen.
//! 2. Each key gets a delete with a later stamp, through a cut. That tells consumers, and ends the updates that would
//!    carry its value on.
//! 3. A round erases all before those deletes.
//!
//! Invariants:
//!
//! - It is answered once all members that can be reached have the erasures, and majorities have them on disk.
//! - Nothing that is stamped after the client's limit is deleted or erased.

use std::collections::BTreeMap;

use starling_clock::{NodeId, Stamp};
use starling_storage::{ErasureReport, LogId};
use starling_wire::{EraseResponse, Response};

use super::plan::ErasurePlan;
use super::round::Round;
use crate::base::error::Refusal;
use crate::base::types::{Client, Instant};
use crate::clock::limit::Limit;
use crate::requests::writes::Writes;
use crate::requests::writes::ordered::{self, Bounds, LOST, Origin};
use crate::runtime::asker::Asker;
use crate::runtime::flights::Next;
use crate::runtime::kernel::Kernel;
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

    fn handle_ailing(&mut self, _: &Kernel, _: NodeId) -> bool {
        true
    }
}

impl Request {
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
        }
    }

    pub(super) fn report_of(&self, node: NodeId) -> Option<ErasureReport> {
        self.round.reports.get(&node).copied()
    }

    /// The deletes of a log have ended.
    pub(super) fn handle_deleted(&mut self, log: LogId, stamp: Result<Stamp, Refusal>) {
        let Step::Deleting { open, deleted, .. } = &mut self.step else { return };
        *open -= 1;
        match stamp {
            Ok(stamp) => _ = deleted.insert(log.partition, stamp),
            Err(refusal) if *open == 0 && deleted.is_empty() => self.step = Step::Failed(refusal),
            Err(_) => self.step = Step::Failed(LOST),
        }
    }

    pub(super) fn drive(&mut self, asker: &mut Asker<'_>, writes: &mut Writes) -> Next {
        match self.advance(asker, writes) {
            Some(Ok(response)) => asker.kernel.answer(self.client, Response::Erase(response)),
            Some(Err(refusal)) => asker.kernel.refuse(self.client, refusal),
            None if self.deadline <= asker.kernel.now.mono || asker.kernel.is_newly_cut_off() => {
                let (acks, needed) =
                    (self.round.reports.len(), asker.kernel.reachable_members().count());
                asker.kernel.refuse(self.client, Refusal::Timeout { acks, needed });
            }
            None if matches!(self.step, Step::Deleting { .. }) => {
                return Next::Wait(Some(self.deadline));
            }
            None => return Next::Wait(Some(self.deadline.min(self.round.ask_at))),
        }
        Next::Done
    }

    fn advance(
        &mut self,
        asker: &mut Asker<'_>,
        writes: &mut Writes,
    ) -> Option<Result<EraseResponse, Refusal>> {
        let now = asker.kernel.now.mono;
        let Some(plan) = &self.plan else {
            let is_over = self.round.drive(asker) || self.deadline <= now;
            let reports = asker.kernel.cluster.members().map(|node| (node.0, self.report_of(node)));
            return is_over.then(|| Ok(EraseResponse::Status(reports.collect())));
        };
        loop {
            match &mut self.step {
                Step::Failed(refusal) => return Some(Err(refusal.clone())),
                Step::Deleting { waiting, open, deleted } => {
                    let bounds = Bounds {
                        seen: self.began.time,
                        until: self.limit.0,
                        timeout_ms: self.deadline.since_ms(now),
                    };
                    while *open < LOGS_MAX
                        && let Some(partition) = waiting.pop()
                    {
                        ordered::launch(
                            writes,
                            asker.kernel,
                            Origin::Erasure { flight: asker.id },
                            plan.deletes(partition),
                            bounds,
                        );
                        *open += 1;
                    }
                    (*open == 0).then_some(())?;
                    asker.questions.forget_all();
                    self.round =
                        Round::new(plan.erasures(asker.kernel, self.began, deleted), false);
                    self.step = Step::Telling;
                }
                step @ (Step::Asking | Step::Telling) => {
                    self.round.drive(asker).then_some(())?;
                    plan.check_majorities(asker.kernel, |node| self.round.is_stored_at(node))
                        .ok()?;
                    if matches!(step, Step::Telling) {
                        return Some(Ok(EraseResponse::Erased(self.began.into())));
                    }
                    if !self.limit.allows(self.round.time) {
                        return Some(Err(Refusal::TooLate));
                    }
                    self.began = Stamp::new(self.round.time, NodeId(u64::MAX));
                    *step = Step::Deleting {
                        waiting: plan.partitions(asker.kernel),
                        open: 0,
                        deleted: BTreeMap::new(),
                    };
                }
            }
        }
    }
}
