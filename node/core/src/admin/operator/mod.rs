//! `Operator`: serves requests about the ring. Each first asks all members for a report, and is then
//! answered, refused, or passed on to `agreement`.
//!
//! Invariants:
//!
//! - A dry run and a refusal change nothing.
//! - A member that does not report in time counts as unreachable.

mod plan;
mod recovery;
mod status;

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::NodeId;
use starling_wire::{Header, Request, Response, RingEdit, RingRequest, RingResponse};

use crate::agreement::{self, Agreement};
use crate::base::error::Refusal;
use crate::base::types::Client;
use crate::clock::instant::Instant;
use crate::clock::limit::Limit;
use crate::keyspaces::{Fingerprint, RingChange};
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::moves::{Moves, Others};
use crate::peer::{MemberReport, PeerMessage, RingMessage};
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};
use crate::topology::format::Features;
use crate::topology::ring::Member;
use recovery::Recovery;

/// How long reports are waited for, in milliseconds.
const REPORTS_MS: u64 = 2000;
/// How long a command that declares nodes dead waits for the format to rise without them.
const FORMAT_MS: u64 = 2000;
/// How often it looks.
const LOOK_MS: u64 = 50;

/// What the members have reported.
type Reports = BTreeMap<NodeId, MemberReport>;

/// The requests about the ring that are in progress here.
#[derive(Debug)]
pub(crate) struct Operator {
    pub(crate) operations: Operations<Task>,
}

/// What is in flight for operators.
#[derive(Debug)]
pub(crate) enum Task {
    Inquiry(Box<Inquiry>),
    /// This node's report for a peer's request, once storage has answered.
    Report {
        to: NodeId,
        op: u64,
        sizes: Option<StorageAnswer>,
    },
    Recovery(Box<Recovery>),
}

/// A request that waits for reports.
#[derive(Debug)]
pub(crate) struct Inquiry {
    client: Client,
    request: RingRequest,
    /// Identifies the request in all its attempts.
    fingerprint: Option<Fingerprint>,
    deadline: Instant,
    limit: Limit,
    /// The members that are asked; `None` until they are.
    waiting: Option<BTreeSet<NodeId>>,
    until: Instant,
    sizes: Option<StorageAnswer>,
    reports: Reports,
    /// Until then the format may rise without the nodes that the request declares dead.
    format_until: Option<Instant>,
}

/// What becomes of a request.
enum Outcome {
    Answer(RingResponse),
    Propose(RingChange, Option<RingResponse>),
    Recover(Vec<NodeId>, starling_wire::RingPlan),
}

impl Work for Task {
    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let Replied { from, reply, .. } = replied;
        match self {
            Self::Inquiry(inquiry) => {
                inquiry.waiting.as_mut().map(|waiting| waiting.remove(&from));
                match reply {
                    Reply::Storage(answer) => inquiry.sizes = Some(answer),
                    Reply::Report(report) => _ = inquiry.reports.insert(from, *report),
                    Reply::Unsent => {}
                    _ => return Err(Mismatch),
                }
            }
            Self::Report { sizes, .. } => *sizes = Some(reply.into_storage()?),
            Self::Recovery(recovery) => recovery.handle_reply(from, reply)?,
        }
        Ok(())
    }

    fn handle_peer(&mut self, _: Instant, node: NodeId, event: PeerEvent) -> bool {
        let Self::Inquiry(inquiry) = self else { return false };
        event == PeerEvent::Unreachable
            && inquiry.waiting.as_mut().is_some_and(|it| it.remove(&node))
    }
}

impl Operator {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        Self { operations: Operations::new(ids) }
    }

    /// A client's request.
    pub(crate) fn handle(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
        request: RingRequest,
    ) -> Result<(), Refusal> {
        if !matches!(
            request,
            RingRequest::Status
                | RingRequest::Placement
                | RingRequest::History
                | RingRequest::Recover { .. }
        ) {
            agreement::check_ready(kernel)?;
        }
        let limit = Limit::admit(kernel, header)?;
        let now = kernel.now.mono;
        let timeout_ms = kernel.timeout_ms(header);
        self.operations.launch(Task::Inquiry(Box::new(Inquiry {
            client: kernel.admit(client)?,
            fingerprint: Fingerprint::of(header.request, &Request::Ring(request.clone())),
            request,
            deadline: now.plus_ms(timeout_ms),
            limit,
            waiting: None,
            until: now.plus_ms(REPORTS_MS.min(timeout_ms / 2)),
            sizes: None,
            reports: Reports::new(),
            format_until: None,
        })));
        Ok(())
    }

    /// A peer wants this node's report.
    pub(crate) fn handle_inquire(&mut self, kernel: &mut Kernel, from: NodeId, op: u64) {
        if kernel.serve(from) {
            self.operations.launch(Task::Report { to: from, op, sizes: None });
        }
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(
        &mut self,
        kernel: &mut Kernel,
        agreement: &mut Agreement,
        moves: &Moves,
        others: Others<'_>,
    ) {
        drive_ready!(self.operations, kernel, |context, task| {
            let report = |kernel: &Kernel, sizes| status::report(kernel, moves, others, sizes);
            match task {
                Task::Inquiry(inquiry) => match inquiry.gather(context, report) {
                    Some(until) => Next::Wait(Some(until)),
                    None => self.finish(context.kernel, agreement, inquiry),
                },
                Task::Report { sizes: None, .. } => {
                    context.ask_storage(RequestPurpose::Local, StorageRequest::LogSizes);
                    Next::Wait(None)
                }
                Task::Report { to, op, sizes: Some(sizes) } => {
                    let report = Box::new(report(
                        context.kernel,
                        std::mem::replace(sizes, StorageAnswer::Done),
                    ));
                    context
                        .kernel
                        .send(*to, PeerMessage::Ring(RingMessage::Inquired { op: *op, report }));
                    context.kernel.served(*to);
                    Next::Done
                }
                Task::Recovery(recovery) => recovery.drive(context, agreement),
            }
        });
    }

    /// All reports are there that will come.
    fn finish(
        &mut self,
        kernel: &mut Kernel,
        agreement: &mut Agreement,
        inquiry: &mut Inquiry,
    ) -> Next {
        let (Inquiry { client, deadline, .. }, now) = (&*inquiry, kernel.now.mono);
        let (client, deadline) = (*client, *deadline);
        let outcome = decide(kernel, &inquiry.request, &inquiry.reports);
        let format = match outcome {
            Ok(Outcome::Propose(..) | Outcome::Recover(..)) => {
                kernel.require(Features::has_ring_changes)
            }
            _ => Ok(()),
        };
        let dead = plan::declared_dead(kernel, &inquiry.request);
        if format.is_err() && !dead.is_empty() {
            let until =
                *inquiry.format_until.get_or_insert_with(|| excuse(kernel, &dead).min(deadline));
            if now < until {
                return Next::Wait(Some(now.plus_ms(LOOK_MS)));
            }
        }
        match format.and(outcome) {
            Ok(Outcome::Answer(response)) => {
                kernel.answer(client, Response::Ring(Box::new(response)));
            }
            Ok(Outcome::Propose(change, response)) => {
                let Inquiry { fingerprint, limit, .. } = *inquiry;
                agreement.change_ring(client, (change, fingerprint), response, deadline, limit);
            }
            Ok(Outcome::Recover(..)) if inquiry.limit.check(kernel).is_err() => {
                kernel.refuse(client, Refusal::TooLate);
            }
            Ok(Outcome::Recover(keep, plan)) => {
                self.operations
                    .launch(Task::Recovery(Box::new(Recovery::new(client, keep, plan, deadline))));
            }
            Err(refusal) => kernel.refuse(client, refusal),
        }
        Next::Done
    }
}

impl Inquiry {
    /// Asks for the reports. Returns until when to wait for more, if any are outstanding.
    fn gather(
        &mut self,
        context: &mut OperationContext<'_>,
        report: impl Fn(&Kernel, StorageAnswer) -> MemberReport,
    ) -> Option<Instant> {
        let own = context.kernel.node();
        let needs_reports =
            !matches!(self.request, RingRequest::Join { .. } | RingRequest::History);
        if self.waiting.is_none() && needs_reports {
            let Kernel { formats, membership, .. } = &*context.kernel;
            let peers = formats
                .peers_with(Features::has_ring_changes)
                .filter(|&peer| membership.is_reachable(peer));
            let peers: Vec<NodeId> = peers.collect();
            for &peer in &peers {
                context.ask_peer(peer, RequestPurpose::Logs, |op| {
                    PeerMessage::Ring(RingMessage::Inquire { op })
                });
            }
            context.ask_storage(RequestPurpose::Local, StorageRequest::LogSizes);
            self.waiting = Some(peers.into_iter().chain([own]).collect());
        }
        if let Some(sizes) = self.sizes.take() {
            self.reports.insert(own, report(context.kernel, sizes));
        }
        let is_waiting = self.waiting.as_ref().is_some_and(|it| !it.is_empty());
        (is_waiting && context.kernel.now.mono < self.until).then_some(self.until)
    }
}

fn decide(kernel: &Kernel, request: &RingRequest, reports: &Reports) -> Result<Outcome, Refusal> {
    Ok(match request {
        RingRequest::Status => {
            Outcome::Answer(RingResponse::Status(status::status(kernel, reports)))
        }
        RingRequest::Placement => Outcome::Answer(status::placement(kernel, reports)),
        RingRequest::History => {
            let placement = kernel.cluster.epoch().placement().encode();
            Outcome::Answer(RingResponse::History(placement.into()))
        }
        RingRequest::Throttle { bytes_per_second } => {
            let status = starling_wire::RingStatus {
                throttle: *bytes_per_second,
                ..status::status(kernel, reports)
            };
            Outcome::Propose(
                RingChange::Throttle(*bytes_per_second),
                Some(RingResponse::Status(status)),
            )
        }
        RingRequest::Join { node, address, zone, weight } => {
            let member = Member {
                address: address.0.clone(),
                zone: zone.0.clone(),
                weight: *weight,
                is_leaving: false,
            };
            plan::check_join(kernel, node.0, &member)?;
            Outcome::Propose(RingChange::Join(node.0, member), None)
        }
        RingRequest::Change { edit, dry_run, force, accept_loss } => {
            if *edit == RingEdit::Rebalance && !dry_run {
                kernel.require(Features::has_even_placement)?;
            }
            let plan = plan::of_edit(kernel, reports, edit, *force)?;
            if *dry_run {
                return Ok(Outcome::Answer(RingResponse::Plan(plan)));
            }
            if !accept_loss && !plan::declared_dead(kernel, request).is_empty() {
                plan::check_risk(&plan)?;
            }
            let deaths = Some(kernel.cluster.ring().map_or(0, |ring| ring.dead.len()));
            Outcome::Propose(
                RingChange::Edit { edit: RingEdit::clone(edit), deaths },
                Some(RingResponse::Plan(plan)),
            )
        }
        RingRequest::Recover { keep, dry_run } => {
            let keep: Vec<NodeId> =
                keep.iter().map(|node| node.0).collect::<BTreeSet<_>>().into_iter().collect();
            let plan = plan::of_recovery(kernel, reports, &keep)?;
            // Nodes that stop voting need a new epoch to vote again.
            let is_done = plan::declared_dead(kernel, request).is_empty();
            if *dry_run || is_done {
                Outcome::Answer(RingResponse::Plan(plan))
            } else {
                Outcome::Recover(keep, plan)
            }
        }
    })
}

/// Lets the format rise without these nodes. Returns until when to wait for that.
fn excuse(kernel: &mut Kernel, dead: &[NodeId]) -> Instant {
    for peer in kernel.formats.peers_with(Features::has_ring_changes).collect::<Vec<_>>() {
        kernel.send(
            peer,
            PeerMessage::Ring(RingMessage::Excuse(dead.iter().map(|&node| node.into()).collect())),
        );
    }
    kernel.formats.excuse(dead);
    kernel.now.mono.plus_ms(FORMAT_MS)
}
