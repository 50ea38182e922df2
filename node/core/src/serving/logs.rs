//! Serves peers' requests about partition logs from this node's storage.
//!
//! Invariants:
//!
//! - A node takes part in a partition's log only if it is a home replica and its disk is complete.
//! - Events that accompany a request are validated like all events from peers, and are applied
//!   before the request is served. The events within a cut are validated before the vote on it.

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Event, FloorRequest, LogAnswer, LogRequest};
use starling_wire::codec::{Blob, List};

use super::Sender;
use crate::agreement::restores_before;
use crate::base::limits::{LOG_ANSWERS_BYTES_MAX, LOG_REQUESTS_MAX, PEER_EVENTS_MAX};
use crate::consumers::changes::Subscriptions;
use crate::logs::cuts::Cuts;
use crate::logs::log_link::{NO_ANSWER_WANTED, ask_storage, log_answers};
use crate::logs::tombstones;
use crate::peer::PeerMessage;
use crate::peer::logs::{LogQuery, LogReply, Receiver};
use crate::repair::anti_entropy::comparing::Comparisons;
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::{Kernel, Phase};
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::{Mismatch, Replied, Work};

/// The requests of peers about logs that are in progress here.
#[derive(Debug)]
pub(crate) struct ServingLogs {
    pub(crate) operations: Operations<ServedLogs>,
}

/// A peer's requests about logs, in progress in this node's storage.
#[derive(Debug)]
pub(crate) struct ServedLogs {
    from: NodeId,
    op: u64,
    /// Events to apply first. Emptied when they are sent to storage.
    copies: Vec<Event>,
    /// The peer's requests that passed the checks, and so go to storage.
    requests: Vec<LogRequest>,
    /// For each request of the peer, whether it is in `requests`.
    is_asked: Vec<bool>,
    is_sent: bool,
    /// The ring epoch in which the peer asked has ended.
    is_outdated: bool,
    /// Storage's answer to each of `requests`; `None` for one that failed.
    answers: Option<Vec<Option<LogAnswer>>>,
}

impl Work for ServedLogs {
    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        // The outcome of the copies can be ignored: if an event was not applied, the answers report
        // it as missing.
        if replied.purpose == RequestPurpose::Local {
            self.answers = Some(log_answers(replied.reply.into_storage()?, self.requests.len()));
        }
        Ok(())
    }

    fn handle_epoch(&mut self, _: &Kernel) -> bool {
        self.is_outdated = true;
        true
    }
}

impl ServingLogs {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        Self { operations: Operations::new(ids) }
    }

    /// Validates a peer's requests about logs, and starts an operation for them.
    pub(crate) fn serve(
        &mut self,
        kernel: &mut Kernel,
        comparisons: &Comparisons,
        hints: impl Fn() -> tombstones::FutureHints,
        sender: Sender,
        copies: &[Blob],
        queries: List<LogQuery>,
    ) {
        let Sender { node: from, op, .. } = sender;
        let is_too_much = PEER_EVENTS_MAX < copies.len() || LOG_REQUESTS_MAX < queries.len();
        kernel.counters.malformed += u64::from(is_too_much);
        let is_served = !is_too_much
            && sender.admit(kernel, true).is_ok()
            && kernel.disks.is_complete()
            && !kernel.storage_health.is_poisoned()
            && kernel.phase != Phase::Stopped
            && kernel.serve(from);
        if !is_served && op == NO_ANSWER_WANTED {
            return;
        } else if !is_served {
            let refusal = PeerMessage::LogsDone { op, awaited: false, answers: List::default() };
            return kernel.send(from, refusal);
        }
        let copies = copies.iter().filter_map(|bytes| kernel.check_event(from, bytes).ok());
        let mut copies: Vec<Event> = copies.collect();
        let receiver = Receiver {
            compared: comparisons.has_all(kernel),
            has_predecessor: kernel.disks.has_predecessor() && !mutation::is(Mutation::VoteAtOnce),
        };
        let mut requests = Vec::with_capacity(queries.len());
        let mut is_asked = Vec::with_capacity(queries.len());
        for query in queries.0 {
            let restored = match &query {
                LogQuery::Restore { events, .. } => events.0.clone(),
                _ => Vec::new(),
            };
            let request = query.decode(receiver).filter(|it| may_serve(kernel, it, &hints));
            if request.is_some() {
                let checked = restored.iter().map(|(bytes, _)| kernel.check_event(from, bytes));
                copies.extend(checked.filter_map(Result::ok));
            }
            is_asked.push(request.is_some());
            requests.extend(request);
        }
        self.operations.launch(ServedLogs {
            from,
            op,
            copies,
            requests,
            is_asked,
            is_sent: false,
            is_outdated: false,
            answers: None,
        });
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(
        &mut self,
        kernel: &mut Kernel,
        cuts: &mut Cuts,
        subscriptions: &Subscriptions,
    ) {
        drive_ready!(self.operations, kernel, |context, served| {
            drive(context, served, cuts, subscriptions)
        });
    }
}

/// Whether this node may serve the request now.
fn may_serve(
    kernel: &mut Kernel,
    request: &LogRequest,
    hints: impl Fn() -> tombstones::FutureHints,
) -> bool {
    match request {
        LogRequest::Floor(FloorRequest::Hinted { up_to, keyspaces }) => {
            kernel.keyspaces_stamp <= *keyspaces && hints().are_above(kernel, *up_to)
        }
        LogRequest::Floor(FloorRequest::Raise { floors }) => tombstones::are_valid(kernel, floors),
        LogRequest::CatchUp { log, page, .. } => {
            let keyspace = kernel.keyspaces.get_id(log.keyspace);
            let before = keyspace.and_then(|keyspace| restores_before(kernel, keyspace));
            let up_to = page.end.as_ref().map_or(Stamp::ZERO, |end| end.position.up_to);
            before.is_some_and(|before| up_to.time < before) && kernel.own_homes_of(*log).is_some()
        }
        request => request.log().is_none_or(|log| {
            kernel.own_homes_of(log).is_some()
                && request.cut().is_none_or(|cut| kernel.admit_cut(log, cut))
        }),
    }
}

fn drive(
    context: &mut OperationContext<'_>,
    served: &mut ServedLogs,
    cuts: &mut Cuts,
    subscriptions: &Subscriptions,
) -> Next {
    if served.is_outdated {
        return super::end_outdated(context.kernel, served.from, 1);
    }
    let local = cuts.pace.local(context.kernel);
    if !std::mem::replace(&mut served.is_sent, true) {
        ask_storage(
            context,
            local.close,
            std::mem::take(&mut served.copies),
            served.requests.clone(),
        );
    }
    let Some(answers) = served.answers.take() else { return Next::Wait(None) };
    let kernel = &mut *context.kernel;
    let mut replies = Vec::with_capacity(served.is_asked.len());
    let mut bytes = 0;
    let mut answers = served.requests.iter().zip(answers);
    for is_asked in &served.is_asked {
        let answer = if *is_asked { answers.next() } else { None };
        let answer = answer.and_then(|(request, answer)| {
            cuts.handle_served(kernel, served.from, request, answer?)
        });
        let reply = LogReply::new(answer);
        bytes += reply.size();
        // Refuse the answers that do not fit into the message. The peer can ask again.
        let fits = bytes <= LOG_ANSWERS_BYTES_MAX;
        replies.push(if fits { reply } else { LogReply::Refused });
    }
    if served.op != NO_ANSWER_WANTED {
        let op = served.op;
        // From data format 6 on, the flag tells the proposer that a consumer here waits for one of
        // these logs, so that it sends its decision at once. In older formats, the flag says that
        // something here waits for the cuts of any keyspace.
        let awaited = if kernel.features().has_awaited_keyspaces() {
            let mut logs = served.requests.iter().filter_map(LogRequest::log);
            logs.any(|log| subscriptions.is_followed(log))
        } else {
            local.is_awaited
        };
        kernel.send(served.from, PeerMessage::LogsDone { op, awaited, answers: replies.into() });
    }
    kernel.served(served.from);
    Next::Done
}
