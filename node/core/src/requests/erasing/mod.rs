//! [`Erasing`]: gets each erasure to every member, whether that is a replica of its key or not. A member may have a
//! hint of the key, or its changes from before a move. See "Erasing" in `docs/internals/architecture.md`.
//!
//! ```text
//! plan     what a client wants erased, checked
//! keys     where its keys are, and how many exist
//! request  takes a plan through its deletes and rounds
//! round    one request to all members that can be reached
//! spread   brings the erasures to the others, before they serve reads
//! backlog  the requests of peers that wait for the disk
//! ```
//!
//! Invariants:
//!
//! - A cluster without erasures sends no message about them.

mod backlog;
mod keys;
mod plan;
mod request;
mod round;
mod spread;

use starling_clock::NodeId;
use starling_storage::{Erasure, ErasureReport, KeyspaceId, PurgeStage};
use starling_wire::{EraseRequest, EraseResponse, ErasuresRequest, Header, Response};

use crate::base::error::Refusal;
use crate::base::types::{Client, Instant};
use crate::clock::limit::Limit;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::logs::tombstones::Tombstones;
use crate::peer::PeerMessage;
use crate::requests::writes::Writes;
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::StorageCall;
use crate::topology::format::Features;
use backlog::{Backlog, PeerRequestId};
use plan::ErasurePlan;
use request::Request;
use spread::Spread;

/// Requests of clients at a time. Each may have many deletes.
const REQUESTS_MAX: usize = 64;
/// How often a node that hurries looks what storage waits for, in milliseconds.
const LOOK_MS: u64 = 500;

/// Who waits for an answer of storage.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Caller {
    Peer(PeerRequestId, u64),
    /// A peer that is sent this report once the erased values are hidden in memory.
    RetryingPeer(NodeId, u64, ErasureReport),
    Client(Client),
    Own,
}

/// The subsystem for erasures.
#[derive(Debug)]
pub(crate) struct Erasing {
    pub(crate) requests: Operations<Request>,
    pub(crate) calls: Operations<StorageCall<(Caller, StorageRequest)>>,
    pub(crate) spread: Spread,
    backlog: Backlog,
    /// While storage hurries: when to ask it next. Any timeout will do.
    look_at: Option<Instant>,
}

impl Erasing {
    pub(crate) fn new(own: ErasureReport, ids: &mut OperationIds) -> Self {
        Self {
            requests: Operations::new(ids),
            calls: Operations::new(ids),
            spread: Spread::new(own, ids),
            backlog: Backlog::default(),
            look_at: None,
        }
    }

    /// Whether this node is carrying out an erasure in the keyspace.
    pub(crate) fn is_erasing(&self, keyspace: KeyspaceId) -> bool {
        self.requests.iter().any(|request| request.keyspace() == Some(keyspace))
    }

    /// Takes a client's request to erase something.
    pub(crate) fn erase(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
        keyspace: &str,
        request: EraseRequest,
    ) -> Result<(), Refusal> {
        kernel.check_ring()?;
        kernel.check_disk()?;
        kernel.check_contact()?;
        // The other kinds name the stamps that they erase up to, so a late attempt does no harm.
        let limit = match request {
            EraseRequest::Keys(_) | EraseRequest::CountedKeys(_) => Limit::admit(kernel, header)?,
            _ => Limit::NONE,
        };
        let plan = ErasurePlan::check(kernel, header, keyspace, request)?;
        plan.check_majorities(kernel, |node| kernel.membership.is_reachable(node))?;
        let client = self.admit(kernel, client)?;
        self.requests.launch(Request::erase(client, kernel.deadline(header), limit, plan));
        Ok(())
    }

    /// Takes a client's request about all erasures.
    pub(crate) fn inquire(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
        request: ErasuresRequest,
    ) -> Result<(), Refusal> {
        if let ErasuresRequest::List(from) = request {
            kernel.check_duties()?;
            if !kernel.knows_all_keyspaces() {
                return Err(Refusal::Incomplete);
            }
            self.call(Caller::Client(kernel.admit(client)?), StorageRequest::Erasures(from));
            return Ok(());
        }
        let (client, hurry) = (self.admit(kernel, client)?, request == ErasuresRequest::Hurry);
        self.look_at = self.look_at.or(hurry.then_some(kernel.now.mono));
        self.requests.launch(Request::status(
            client,
            kernel.now.mono,
            kernel.timeout_ms(header),
            hurry,
        ));
        Ok(())
    }

    fn admit(&self, kernel: &mut Kernel, client: Client) -> Result<Client, Refusal> {
        kernel.require(Features::has_erasures)?;
        if self.requests.len() < REQUESTS_MAX {
            kernel.admit(client)
        } else {
            Err(kernel.overloaded())
        }
    }

    /// Takes a peer's erasures. It asks again if it gets no answer.
    pub(crate) fn serve(
        &mut self,
        kernel: &mut Kernel,
        from: NodeId,
        op: u64,
        encoded: &[u8],
        hurry: bool,
    ) {
        let Some(erasures) = Erasure::decode_all(encoded) else {
            kernel.counters.malformed += 1;
            return;
        };
        if !Features::of(kernel.formats.own().directory).has_erasures()
            || !kernel.cluster.is_member(from)
        {
            return;
        }
        let request = PeerRequestId::new(from, op, encoded);
        if self.backlog.admit(request, !erasures.is_empty()) {
            self.look_at = self.look_at.or(hurry.then_some(kernel.now.mono));
            self.call(Caller::Peer(request, op), round::apply(kernel, erasures, hurry));
        } else {
            let own = self.spread.own();
            let report = ErasureReport { count: own.count + erasures.len() as u64, ..own };
            self.call(Caller::RetryingPeer(from, op, report), round::hide(erasures));
        }
    }

    fn call(&mut self, caller: Caller, request: StorageRequest) {
        self.calls.launch(StorageCall::new((caller, request)));
    }

    /// Time has passed. Early calls change nothing.
    pub(crate) fn handle_timeout(&mut self, kernel: &Kernel) {
        if self.look_at.take_if(|at| *at <= kernel.now.mono).is_some() {
            self.call(Caller::Own, StorageRequest::Erasures(u64::MAX));
        }
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(
        &mut self,
        kernel: &mut Kernel,
        writes: &mut Writes,
        tombstones: &mut Tombstones,
    ) {
        while let Some((operation, log, stamp)) = writes.poll_deleted() {
            if let Some(request) = self.requests.tell(operation) {
                request.handle_deleted(log, stamp);
            }
        }
        while let Some((operation, key, found)) = writes.poll_searched() {
            if let Some(request) = self.requests.tell(operation) {
                request.handle_searched(&key, found);
            }
        }
        drive_ready!(self.requests, kernel, |context, request| {
            if let Some(own) = request.report_of(context.kernel.node()) {
                self.spread.handle_report(context.kernel, own);
            }
            let next = request.drive(context, writes);
            // Storage may have taken erasures whose answer nobody waits for any more.
            if next == Next::Done && request.report_of(context.kernel.node()).is_none() {
                self.call(Caller::Own, StorageRequest::Erasures(u64::MAX));
            }
            next
        });
        drive_ready!(self.calls, kernel, |context, call| self
            .drive_call(context, call, tombstones));
        self.spread.drive(kernel);
    }

    fn drive_call(
        &mut self,
        context: &mut OperationContext<'_>,
        call: &mut StorageCall<(Caller, StorageRequest)>,
        tombstones: &mut Tombstones,
    ) -> Next {
        let Some(answer) = call.answer.take() else {
            context.ask_storage(RequestPurpose::Local, call.state.1.clone());
            return Next::Wait(None);
        };
        let kernel = &mut *context.kernel;
        if let StorageAnswer::Erasures(_, report) = answer {
            self.spread.handle_report(kernel, report);
        }
        match (call.state.0, answer) {
            (Caller::Peer(request, op), answer) => {
                self.backlog.remove(request);
                if let StorageAnswer::Erasures(_, report) = answer {
                    send_report(kernel, request.peer, op, report);
                }
            }
            (Caller::RetryingPeer(node, op, report), answer) => {
                if answer.is_done() {
                    send_report(kernel, node, op, report);
                }
            }
            (Caller::Client(client), StorageAnswer::Erasures(page, report)) => {
                kernel.answer(
                    client,
                    Response::Erase(EraseResponse::Page {
                        erasures: Erasure::encode_all(&page).into(),
                        report,
                    }),
                );
            }
            (Caller::Client(client), _) => kernel.refuse(client, kernel.overloaded()),
            (
                Caller::Own,
                StorageAnswer::Erasures(
                    _,
                    ErasureReport { stage: PurgeStage::Rewriting | PurgeStage::Indexes, .. },
                ),
            ) => {
                // The old entries of indexes wait for their floors.
                for placed in kernel
                    .cluster
                    .placements(&kernel.keyspaces)
                    .filter(|it| it.has(kernel.node()) && it.keyspace.is_index())
                {
                    tombstones.note_heavy(placed.log.partition);
                }
                self.look_at = Some(kernel.now.mono.plus_ms(LOOK_MS));
            }
            (Caller::Own, _) => {}
        }
        Next::Done
    }
}

fn send_report(kernel: &mut Kernel, to: NodeId, op: u64, report: ErasureReport) {
    let time = kernel.time.clock.last().packed();
    kernel.send(to, PeerMessage::Erased { op, report, time });
}
