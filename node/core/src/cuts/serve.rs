//! Serves requests of peers about logs, and this node's own, with its storage.
//!
//! Invariants:
//!
//! - Only a home replica of a partition that has all its data takes part in its log.
//! - Events that come with a request are checked like all events of peers, and applied first.

use starling_clock::NodeId;
use starling_clock::mutation::{self, Mutation};
use starling_event::Provenance;
use starling_storage::{Event, FloorRequest, LogAnswer, LogId, LogReport, LogRequest, Mode};
use starling_wire::codec::{Blob, List};

use super::{Cuts, closing, floors, homes};
use crate::flights::Purpose;
use crate::kernel::{Asker, Kernel, Phase};
use crate::limits::{LOG_ANSWERS_BYTES_MAX, LOG_REQUESTS_MAX, PEER_EVENTS_MAX};
use crate::peer::PeerMessage;
use crate::peer::logs::{LogQuery, LogReply};
use crate::quorum::Quorum;
use crate::serving::check_event;
use crate::storage::StorageRequest;
use crate::work::{ServedLogs, Work};

/// What a peer's message names, besides its requests.
pub(crate) struct Sender {
    pub(crate) node: NodeId,
    pub(crate) op: u64,
    pub(crate) epoch: u64,
    pub(crate) disks: u64,
}

/// Asks this node's storage, after it has applied `copies`.
pub(super) fn ask_storage(
    asker: &mut Asker<'_>,
    copies: Vec<Event>,
    mut requests: Vec<LogRequest>,
) {
    let kernel = &mut *asker.kernel;
    let events: Vec<_> =
        copies.into_iter().filter(|event| kernel.take_stamp(event.stamp).is_ok()).collect();
    if !events.is_empty() {
        let (provenance, mode, sync) = (Provenance::Log, Mode::Copy, true);
        let request = StorageRequest::Apply { events, provenance, mode, sync };
        asker.ask_storage(Purpose::Write(0), request);
    }
    let is_compared = asker.kernel.is_compared();
    for request in &mut requests {
        match request {
            LogRequest::Floor(FloorRequest::Settle { compared, .. }) => *compared = is_compared,
            LogRequest::Propose { log, compared, .. } => {
                *compared = is_compared || is_compared_with_majority(asker.kernel, *log);
            }
            _ => {}
        }
    }
    let close = closing(asker.kernel);
    asker.ask_storage(Purpose::Local, StorageRequest::Logs { close, requests });
}

/// Whether this node and those that it has compared its data with are a majority of a log's home
/// replicas. One of them has accepted each cut.
fn is_compared_with_majority(kernel: &mut Kernel, log: LogId) -> bool {
    homes(kernel, log).is_some_and(|homes| {
        let is_known = |node| node == kernel.node() || kernel.compared.contains(&node);
        Quorum::majority(homes).is_met(is_known)
    })
}

impl Cuts {
    /// A peer asks about logs.
    pub(crate) fn serve(
        &mut self,
        kernel: &mut Kernel,
        sender: &Sender,
        awaited: bool,
        copies: &[Blob],
        queries: List<LogQuery>,
    ) {
        let &Sender { node: from, op, epoch, disks } = sender;
        self.note_peer(kernel.now.mono, awaited);
        let is_too_much = PEER_EVENTS_MAX < copies.len() || LOG_REQUESTS_MAX < queries.len();
        if is_too_much {
            kernel.counters.malformed += 1;
        }
        let is_served = epoch == kernel.cluster.epoch().number()
            && kernel.cluster.is_member(from)
            && !is_too_much
            && kernel.knows_disks(from, Some(disks))
            && kernel.disks.is_complete()
            && !kernel.poisoned
            && kernel.phase != Phase::Stopped
            && kernel.serve(from);
        if !is_served {
            kernel
                .send(from, PeerMessage::LogsDone { op, awaited: false, answers: List::default() });
            return;
        }
        let copies = copies.iter().filter_map(|bytes| check_event(kernel, from, bytes).ok());
        let copies = copies.collect();
        let mut requests = Vec::with_capacity(queries.len());
        let mut is_asked = Vec::with_capacity(queries.len());
        for query in queries.0 {
            let request = query.decode().filter(|request| self.may_serve(kernel, request));
            is_asked.push(request.is_some());
            requests.extend(request);
        }
        let served =
            ServedLogs { from, op, copies, requests, is_asked, is_sent: false, answers: None };
        kernel.launch(Work::ServedLogs(served));
    }

    /// Whether a peer may ask this now.
    fn may_serve(&self, kernel: &mut Kernel, request: &LogRequest) -> bool {
        match request {
            LogRequest::Floor(FloorRequest::Hinted { up_to, keyspaces }) => {
                kernel.keyspaces_stamp <= *keyspaces && self.is_past(kernel, *up_to)
            }
            LogRequest::Floor(FloorRequest::Raise { floors }) => floors::are_valid(kernel, floors),
            request => request.log().is_none_or(|log| homes(kernel, log).is_some()),
        }
    }

    pub(crate) fn drive_served(&mut self, asker: &mut Asker<'_>, served: &mut ServedLogs) -> bool {
        if !std::mem::replace(&mut served.is_sent, true) {
            let copies = std::mem::take(&mut served.copies);
            ask_storage(asker, copies, served.requests.clone());
        }
        let Some(answers) = served.answers.take() else { return false };
        let (mut replies, mut bytes) = (Vec::with_capacity(served.is_asked.len()), 0);
        let mut answers = served.requests.iter().zip(answers);
        for is_asked in &served.is_asked {
            let answer = if *is_asked { answers.next() } else { None };
            let answer = answer.and_then(|(request, answer)| {
                let answer = answer?;
                self.note_served(asker.kernel, served.from, request, &answer);
                match answer {
                    LogAnswer::Report(report) if !may_vote(asker.kernel, &report) => None,
                    LogAnswer::Report(mut report) => {
                        self.limit_report(&mut report);
                        Some(LogAnswer::Report(report))
                    }
                    LogAnswer::Page(mut page) => {
                        let is_voter = page.end.as_ref().is_none_or(|end| {
                            may_vote_on(asker.kernel, end.position.cuts + 1, page.votes_from)
                        });
                        page.votes_from = u64::from(is_voter);
                        Some(LogAnswer::Page(page))
                    }
                    answer => Some(answer),
                }
            });
            let reply = LogReply::new(answer);
            bytes += reply.size();
            // The others can be asked again.
            let fits = bytes <= LOG_ANSWERS_BYTES_MAX;
            replies.push(if fits { reply } else { LogReply::Refused });
        }
        let awaited = asker.kernel.now.mono < self.awaited_until;
        let message = PeerMessage::LogsDone { op: served.op, awaited, answers: replies.into() };
        asker.kernel.send(served.from, message);
        asker.kernel.served(served.from);
        true
    }

    /// Notes that a log grew here, or that the asker has more of it.
    fn note_served(
        &mut self,
        kernel: &Kernel,
        from: NodeId,
        request: &LogRequest,
        answer: &LogAnswer,
    ) {
        let (decided, position) = match (request, answer) {
            (LogRequest::Prepare { decided, .. }, LogAnswer::Report(report)) => {
                (decided.0, report.position)
            }
            (LogRequest::Decide { number, .. }, LogAnswer::At(position)) => (*number, *position),
            (LogRequest::Accept { number, .. }, LogAnswer::At(position)) => {
                (number.saturating_sub(1), *position)
            }
            (LogRequest::Advance { log, number }, LogAnswer::At(position)) => {
                self.advance(*log, position, *number);
                return;
            }
            _ => return,
        };
        let Some(log) = request.log() else { return };
        self.grown.push((log, position));
        // It may wait long for a lost answer, and hold up conditional writes and watermarks.
        if self.attempts.get(&log).is_some_and(|attempt| attempt.is_overtaken(position.cuts)) {
            self.attempts.remove(&log);
            self.has_news = true;
        }
        if position.cuts < decided {
            self.follow(kernel, log, from, position.next);
        }
    }
}

/// Whether this disk may vote on the next cut. One that follows a lost disk has forgotten how that
/// one voted.
pub(super) fn may_vote(kernel: &Kernel, report: &LogReport) -> bool {
    may_vote_on(kernel, report.position.cuts + 1, report.votes_from)
}

fn may_vote_on(kernel: &Kernel, cut: u64, votes_from: u64) -> bool {
    !kernel.disks.has_predecessor()
        || mutation::is(Mutation::VoteAtOnce)
        || (0 < votes_from && votes_from <= cut)
}
