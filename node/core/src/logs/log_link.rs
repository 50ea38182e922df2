//! `LogLink`: carries requests about partition logs to replicas, and routes each answer back to its
//! requester.
//!
//! Invariants:
//!
//! - Requests that leave at the same time share one message for each node, however many logs they
//!   concern. They are split only to respect the limits of a message.
//! - Each request gets one answer, which is `None` if the replica refused or stayed silent. The
//!   exception is a message to a peer whose answers would all be ignored: it asks for none.
//! - Events that accompany a request are applied before it. The events of a decided cut become
//!   hints if the replica does not confirm them.

mod deferred;

use std::collections::{BTreeMap, VecDeque};

use starling_clock::{NodeId, Stamp};
use starling_storage::{Event, LogAnswer, LogRequest, Mode, Provenance};
use starling_wire::codec::List;

use crate::base::limits::{
    LOG_MESSAGE_BYTES_MAX, LOG_MESSAGE_TIMEOUT_MS, LOG_REQUESTS_MAX, LOG_STEP_TIMEOUT_MS,
    PEER_EVENTS_MAX,
};
use crate::clock::instant::Instant;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::peer::logs::LogQuery;
use crate::peer::{PeerMessage, encode_events};
use crate::repair::handoff::Handoff;
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};
use deferred::Deferred;

/// The `op` of a message that needs no answer. An answer does no harm, because no request has this number.
pub(crate) const NO_ANSWER_WANTED: u64 = 0;

/// A request about logs to a replica, which may be this node.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaRequest {
    /// The replica.
    pub to: NodeId,
    /// Copies of events that the replica lacks. It applies them before the request.
    pub copies: Vec<Event>,
    /// The replica can take `copies` from the cut that it has accepted, or from the log, so they
    /// are not sent.
    pub has_copies: bool,
    /// What the replica is asked to do.
    pub body: LogRequest,
}

impl ReplicaRequest {
    /// A request that needs no events.
    pub fn new(to: NodeId, request: LogRequest) -> Self {
        Self::with(to, Vec::new(), request)
    }

    /// A request that needs these events.
    #[must_use]
    pub fn with(to: NodeId, copies: Vec<Event>, request: LogRequest) -> Self {
        Self { to, copies, has_copies: false, body: request }
    }

    /// The size of the events in the request, in bytes.
    pub fn size(&self) -> usize {
        let in_cut = self.body.cut().into_iter().flat_map(|cut| &cut.conditional);
        self.copies.iter().chain(in_cut).map(Event::data_size).sum()
    }
}

/// The part of the node that sent a request, and gets its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// The search for logs that need a cut.
    Survey,
    /// The attempt to agree on the log's next cut.
    Proposer,
    /// The computation of the log's watermark.
    Watermark,
    /// The copying of the log from a replica that is ahead.
    CatchUp,
    /// The exchange by which a replacement disk regains its vote on the log.
    Rejoin,
    /// The repeated announcement of a cut that a replica may have missed.
    Reminder,
    /// The round that allows tombstones to be collected.
    Tombstones,
    /// The filling of this node's new disk.
    Bootstrap,
    /// The fetching of events that the log lacks.
    Backfill,
    /// The sweep with this number over the logs that move in a ring change.
    Sweep(u32),
    /// The sweep with this number over the logs of a keyspace that is being sealed.
    Seal(u32),
    /// The look at where a log begins, for a consumer group that has started to read it.
    GroupStart,
    /// The answer is ignored.
    Nobody,
}

/// A request and its answer.
#[derive(Debug)]
pub(crate) struct Answered {
    pub(crate) requester: Requester,
    pub(crate) from: NodeId,
    pub(crate) request: LogRequest,
    pub(crate) answer: Option<LogAnswer>,
}

/// The state of this node that accompanies its requests about logs, and its answers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Local {
    /// This node's storage closes this stamp before it serves the requests.
    pub(crate) close: Stamp,
    /// Something on this node is waiting for cuts.
    pub(crate) is_awaited: bool,
}

/// The requests about logs that are queued or in flight, and their answers.
#[derive(Debug)]
pub(crate) struct LogLink {
    pub(crate) operations: Operations<Message>,
    outbox: BTreeMap<NodeId, Vec<(Requester, ReplicaRequest)>>,
    deferred: Deferred,
    answers: VecDeque<Answered>,
}

/// The requests that travel to one replica together.
#[derive(Debug, Default)]
pub(crate) struct Message {
    to: NodeId,
    /// Events that the replica lacks. Emptied when they are sent.
    copies: Vec<Event>,
    requests: Vec<(Requester, LogRequest)>,
    /// Events of decided cuts, which become hints for the replica if it has not answered by
    /// `hint_at`.
    decided: Vec<Event>,
    hint_at: Instant,
    sent_at: Instant,
    /// `None` until the message is sent.
    deadline: Option<Instant>,
    /// One answer for each request.
    answers: Option<Vec<Option<LogAnswer>>>,
}

impl LogLink {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        let operations = Operations::new(ids);
        Self {
            operations,
            outbox: BTreeMap::new(),
            deferred: Deferred::default(),
            answers: VecDeque::new(),
        }
    }

    /// Queues a request until [`Self::flush`].
    pub(crate) fn ask(&mut self, requester: Requester, request: ReplicaRequest) {
        self.queue_deferred(request.to);
        self.outbox.entry(request.to).or_default().push((requester, request));
    }

    /// Sends the decision on a cut of plain writes with the next message about logs to its replica. It leaves
    /// at once if a consumer there waits for it, or if such a message is about to leave.
    pub(crate) fn defer(&mut self, now: Instant, decision: ReplicaRequest) {
        if self.deferred.has_consumer(now, decision.to) || self.outbox.contains_key(&decision.to) {
            self.ask(Requester::Nobody, decision);
        } else {
            self.deferred.push(now, decision);
        }
    }

    /// Handles a replica's report that a consumer there waits for a log that this node has asked about.
    pub(crate) fn handle_consumer_report(&mut self, now: Instant, replica: NodeId) {
        self.deferred.note_consumer(now, replica);
        self.queue_deferred(replica);
    }

    /// When the next deferred decision must leave.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.deferred.next_due().map(|(at, _)| at)
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        while let Some((_, replica)) = self.deferred.next_due().filter(|(at, _)| *at <= now) {
            self.queue_deferred(replica);
        }
    }

    /// Queues all deferred decisions. Returns whether there were any.
    pub(crate) fn queue_all_deferred(&mut self) -> bool {
        let has_any = self.deferred.next_due().is_some();
        self.handle_timeout(Instant(u64::MAX));
        has_any
    }

    /// Queues the deferred decisions for a replica.
    fn queue_deferred(&mut self, replica: NodeId) {
        for decision in self.deferred.take(replica) {
            self.outbox.entry(replica).or_default().push((Requester::Nobody, decision));
        }
    }

    /// Packs the queued requests into messages, ready to be driven. Returns whether there were any.
    pub(crate) fn flush(&mut self) -> bool {
        let has_any = !self.outbox.is_empty();
        while let Some((_, requests)) = self.outbox.pop_first() {
            for message in messages(requests) {
                self.operations.launch(message);
            }
        }
        has_any
    }

    /// The next answer.
    pub(crate) fn poll_answer(&mut self) -> Option<Answered> {
        self.answers.pop_front()
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, handoff: &mut Handoff, local: Local) {
        drive_ready!(self.operations, kernel, |context, message| {
            self.drive_message(context, message, handoff, local)
        });
    }

    fn drive_message(
        &mut self,
        context: &mut OperationContext<'_>,
        message: &mut Message,
        handoff: &mut Handoff,
        local: Local,
    ) -> Next {
        let now = context.kernel.now.mono;
        let from = message.to;
        if let Some(answers) = message.answers.take() {
            if answers.contains(&None) {
                message.hint(context.kernel, handoff);
            } else if from != context.kernel.node() {
                context.kernel.round_trip.note(message.sent_at, now);
            }
            for ((requester, request), answer) in message.requests.drain(..).zip(answers) {
                self.answers.push_back(Answered { requester, from, request, answer });
            }
            return Next::Done;
        }
        if message.deadline.is_none() {
            if from != context.kernel.node() && message.needs_no_answer() {
                message.tell(context.kernel, local);
                return Next::Done;
            }
            message.send(context, local);
        }
        if message.hint_at <= now {
            message.hint(context.kernel, handoff);
        }
        Next::Wait(if message.decided.is_empty() {
            message.deadline
        } else {
            Some(message.hint_at)
        })
    }
}

impl Message {
    fn needs_no_answer(&self) -> bool {
        self.copies.is_empty()
            && self.decided.is_empty()
            && self.requests.iter().all(|(requester, _)| *requester == Requester::Nobody)
    }

    /// Sends the requests to a peer, and asks for no answer.
    fn tell(&self, kernel: &mut Kernel, local: Local) {
        let message = PeerMessage::Logs {
            op: NO_ANSWER_WANTED,
            epoch: kernel.epoch(),
            disks: kernel.named_disks(),
            awaited: local.is_awaited,
            copies: List::default(),
            requests: self.requests.iter().map(|(_, request)| LogQuery::new(request)).collect(),
        };
        kernel.send(self.to, message);
    }

    fn send(&mut self, context: &mut OperationContext<'_>, local: Local) {
        let now = context.kernel.now.mono;
        let copies = std::mem::take(&mut self.copies);
        self.sent_at = now;
        self.deadline = Some(now.plus_ms(LOG_MESSAGE_TIMEOUT_MS));
        let is_own = self.to == context.kernel.node();
        let requests = self.requests.iter().map(|(_, request)| request);
        if is_own {
            return ask_storage(context, local.close, copies, requests.cloned().collect());
        }
        if requests.clone().any(|request| matches!(request, LogRequest::Decide { .. })) {
            self.decided.extend_from_slice(&copies);
            self.hint_at = now.plus_ms(LOG_STEP_TIMEOUT_MS);
        }
        ask_peer(
            context,
            self.to,
            local.is_awaited,
            &copies,
            requests.map(LogQuery::new).collect(),
        );
    }

    fn hint(&mut self, kernel: &mut Kernel, handoff: &mut Handoff) {
        self.decided.drain(..).for_each(|event| handoff.store(kernel, self.to, event));
    }

    fn fail(&mut self) {
        self.answers = Some(vec![None; self.requests.len()]);
    }
}

impl Work for Message {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        match (replied.purpose, replied.reply) {
            // The outcome of the copies can be ignored: if an event was not applied, the answers
            // report it as missing.
            (RequestPurpose::Write(_), _) => {}
            (_, Reply::Storage(answer)) => {
                self.answers = Some(log_answers(answer, self.requests.len()));
            }
            (_, Reply::Logs(replies)) => {
                let mut replies = replies.into_iter();
                let answers = self.requests.iter().map(|(_, request)| {
                    let log = request.log().unwrap_or_default();
                    replies.next()?.decode(log, |id, key| kernel.only_place(id, key))
                });
                self.answers = Some(answers.collect());
            }
            (_, Reply::Unsent) => self.fail(),
            _ => return Err(Mismatch),
        }
        Ok(())
    }

    fn handle_timeout(&mut self, kernel: &Kernel) {
        if self.deadline.is_some_and(|deadline| deadline <= kernel.now.mono) {
            self.fail();
        }
    }

    fn handle_peer(&mut self, _: Instant, node: NodeId, event: PeerEvent) -> bool {
        let is_lost = event != PeerEvent::Reachable && self.to == node;
        if is_lost {
            self.fail();
        }
        is_lost
    }

    /// An attempt may be waiting for events that only this peer has reported. Once the request has
    /// failed, the attempt makes its cut from the other reports.
    fn handle_degraded(&mut self, kernel: &Kernel, node: NodeId) -> bool {
        node != kernel.node() && self.handle_peer(kernel.now.mono, node, PeerEvent::Unreachable)
    }

    fn handle_epoch(&mut self, kernel: &Kernel) -> bool {
        // A peer that is already in the new epoch will not answer.
        let is_void = self.to != kernel.node();
        if is_void {
            self.fail();
        }
        is_void
    }
}

/// Sends requests to a peer, which applies `copies` first. For `awaited`, see
/// [`Local::is_awaited`].
pub(crate) fn ask_peer(
    context: &mut OperationContext<'_>,
    to: NodeId,
    awaited: bool,
    copies: &[Event],
    requests: Vec<LogQuery>,
) {
    let epoch = context.kernel.epoch();
    let disks = context.kernel.named_disks();
    let copies = encode_events(copies);
    let requests = requests.into();
    let message = |op| PeerMessage::Logs { op, epoch, disks, awaited, copies, requests };
    context.ask_peer(to, RequestPurpose::Logs, message);
}

/// Sends requests to this node's storage, which first applies `copies` and closes the stamp
/// `close`.
pub(crate) fn ask_storage(
    context: &mut OperationContext<'_>,
    close: Stamp,
    copies: Vec<Event>,
    requests: Vec<LogRequest>,
) {
    ask_copies(context, copies, true);
    context.ask_storage(RequestPurpose::Local, StorageRequest::Logs { close, requests });
}

/// Makes storage apply the events that the next request about a log needs.
pub(crate) fn ask_copies(context: &mut OperationContext<'_>, mut copies: Vec<Event>, sync: bool) {
    copies.retain(|event| context.kernel.take_stamp(event.stamp).is_ok());
    if !copies.is_empty() {
        let provenance = Provenance::Log;
        let mode = Mode::Copy;
        let request = StorageRequest::Apply { events: copies, provenance, mode, sync };
        context.ask_storage(RequestPurpose::Write(0), request);
    }
}

/// Unpacks storage's answers to `requests` requests. All are `None` if storage failed.
pub(crate) fn log_answers(answer: StorageAnswer, requests: usize) -> Vec<Option<LogAnswer>> {
    match answer {
        StorageAnswer::Logs(answers) => answers.into_iter().map(Some).collect(),
        _ => vec![None; requests],
    }
}

/// Splits the requests for one node into messages within the size limits. Each message carries the
/// events that its requests need.
fn messages(outgoing: Vec<(Requester, ReplicaRequest)>) -> Vec<Message> {
    let mut messages: Vec<Message> = Vec::new();
    let mut bytes = 0;
    for (requester, mut request) in outgoing {
        let decided =
            if request.has_copies { std::mem::take(&mut request.copies) } else { Vec::new() };
        bytes += request.size();
        let fits = |message: &&mut Message| {
            bytes <= LOG_MESSAGE_BYTES_MAX
                && message.requests.len() < LOG_REQUESTS_MAX
                && message.copies.len() + request.copies.len() <= PEER_EVENTS_MAX
        };
        if let Some(message) = messages.last_mut().filter(fits) {
            message.copies.extend(request.copies);
            message.decided.extend(decided);
            message.requests.push((requester, request.body));
        } else {
            bytes = request.size();
            let to = request.to;
            let copies = request.copies;
            let requests = vec![(requester, request.body)];
            messages.push(Message { to, copies, requests, decided, ..Message::default() });
        }
    }
    messages
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_storage::{Action, KeyspaceId, LogId, RequestId};

    use super::*;

    #[test]
    fn a_message_has_the_events_of_its_requests_and_is_not_too_large() {
        let ask = |size: usize| ReplicaRequest {
            has_copies: false,
            to: NodeId(2),
            copies: vec![Event {
                partition: 0,
                keyspace: KeyspaceId(1),
                key: Bytes::from_static(b"key"),
                stamp: Stamp::ZERO,
                request: RequestId::default(),
                repeated: false,
                action: Action::Put,
                attributes: Bytes::new(),
                payload: vec![0; size].into(),
            }],
            body: LogRequest::Report { log: LogId::default() },
        };
        let sizes = [1 << 20, 2 << 20, 2 << 20, 16 << 20, 1];
        let messages =
            messages(sizes.into_iter().map(|size| (Requester::Nobody, ask(size))).collect());
        let counts: Vec<_> =
            messages.iter().map(|it| (it.copies.len(), it.requests.len())).collect();
        assert_eq!(counts, [(2, 2), (1, 1), (1, 1), (1, 1)]);
    }
}
