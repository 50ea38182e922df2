//! [`Transfer`]: brings one log to a learner, one page at a time.
//!
//! While the log is flagged, it *copies*:
//!
//! 1. If the sources have every offset of the log, it follows that. Then the events are in the tree
//!    too, unless digests say otherwise.
//! 2. Otherwise it copies the tree. A log with a gap could bring back a put whose delete is gone.
//! 3. It takes the floors of the source.
//!
//! Afterwards it *follows* the log to its end, from the source that has most of what is missing.
//!
//! Invariants:
//!
//! - Sources are complete replicas of the old side, those that leave first. Any may go on where
//!   another has stopped, because floors do not rise while a partition moves.
//! - One request at a time. After a failure it asks again, at the next source.

use std::collections::VecDeque;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{
    Digest, FloorRequest, LogAnswer, LogId, LogPage, LogRequest, Mode, Provenance, TombstoneFloor,
};
use starling_wire::{KEY_SIZE_MAX, RingPhase};

use super::record::Place;
use super::standstill::Obstacle;
use crate::base::limits::{
    LOG_BYTES_MAX, LOG_MESSAGE_TIMEOUT_MS, LOG_STEP_TIMEOUT_MS, PEER_READ_EVENTS_MAX,
};
use crate::clock::instant::Instant;
use crate::local::replica::{Declined, ReplicaAnswer};
use crate::local::storage::StorageRequest;
use crate::logs::follower::{Fit, Follower};
use crate::logs::log_link::{self, log_answers};
use crate::peer::logs::LogQuery;
use crate::peer::{ReadQuery, WriteOutcome};
use crate::runtime::context::OperationContext;
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::RequestPurpose;
use crate::runtime::work::Reply;

/// Delay after a failure, in milliseconds.
const RETRY_MS: u64 = 200;
/// Delay before digests are requested again from a replica that is still reading, in milliseconds.
const DIGEST_RETRY_MS: u64 = 5;

/// What the caller must know. The last three end the transfer.
#[derive(Debug)]
pub(super) enum Event {
    /// This many bytes of events have arrived.
    Received(u64),
    /// The tree is here up to this place.
    Reached(Place),
    /// No source has some offsets any more: their events may be missing here.
    Gap,
    /// The events and floors are here.
    Copied,
    /// The log was followed from its first offset, and cannot be followed on.
    NeedsFullCopy,
    /// The log is here up to where it ended just now.
    Followed,
}

/// The next request.
#[derive(Debug)]
enum Step {
    /// Where does the log end here?
    Locate,
    Read,
    Store(LogPage),
    /// The digests of the events up to a stamp: first the source's, then those here.
    Digest(Stamp, Option<Digest>),
    Fetch,
    Apply {
        events: Vec<starling_storage::Event>,
        is_last: bool,
    },
    ListFloors,
    Raise(Vec<TombstoneFloor>),
}

/// A request that has failed.
#[derive(Clone, Copy, Debug)]
enum Failure {
    /// No source was reachable with a complete disk.
    NoSource,
    /// This source has not sent this, or what it sent was of no use.
    Source(NodeId, &'static str),
    /// This node's storage has not taken the data.
    Storage,
}

/// The copying of one log to this learner.
#[derive(Debug)]
pub(crate) struct Transfer {
    follower: Follower,
    is_flagged: bool,
    step: Step,
    /// This disk has been given a vote on the log.
    has_vote: bool,
    after: Option<Place>,
    /// Failures in a row.
    failures: u32,
    /// When the first request failed since the copy last got further, and the latest failure.
    stuck: Option<(Instant, Failure)>,
    /// Who is being asked.
    asked: Option<NodeId>,
    /// When that fails, or else when to ask.
    timer: Instant,
    events: VecDeque<Event>,
}

impl Transfer {
    /// Copies a flagged log, of whose tree it has everything up to `after`. `is_broken`: following
    /// it has [failed](Event::NeedsFullCopy).
    pub(super) fn copy(log: LogId, after: Option<Place>, is_broken: bool) -> Self {
        let step = if is_broken || after.is_some() { Step::Fetch } else { Step::Locate };
        Self { is_flagged: true, step, after, ..Self::follow(log) }
    }

    /// Follows a log that is copied.
    pub(super) fn follow(log: LogId) -> Self {
        Self {
            follower: Follower::new(log, 0),
            is_flagged: false,
            step: Step::Locate,
            has_vote: false,
            after: None,
            failures: 0,
            stuck: None,
            asked: None,
            timer: Instant::default(),
            events: VecDeque::new(),
        }
    }

    pub(super) fn log(&self) -> LogId {
        self.follower.log
    }

    pub(super) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    pub(super) fn is_asking(&self, node: NodeId) -> bool {
        self.asked == Some(node)
    }

    /// What keeps the copy from getting further, if a request has failed since it last did.
    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        let (since, failure) = self.stuck?;
        let reason = match failure {
            Failure::NoSource => "no replica that has it is reachable and complete".to_owned(),
            Failure::Source(node, what) => format!("node {node} sends no usable {what}"),
            Failure::Storage => "this node's storage does not take what was copied".to_owned(),
        };
        Some(Obstacle { log: self.log(), since, reason })
    }

    fn note_failure(&mut self, now: Instant) {
        let failure = match (self.asked, &self.step) {
            (None, _) => match self.stuck {
                // This says less than the failure of a source that could be asked.
                Some((_, known)) => known,
                None => Failure::NoSource,
            },
            (Some(node), Step::Read) => Failure::Source(node, "page of its log"),
            (Some(node), Step::Fetch) => Failure::Source(node, "page of its events"),
            (Some(node), Step::Digest(_, None)) => Failure::Source(node, "digest"),
            (Some(node), Step::ListFloors) => Failure::Source(node, "list of its floors"),
            (Some(_), _) => Failure::Storage,
        };
        self.stuck = Some((self.stuck.map_or(now, |(since, _)| since), failure));
    }

    /// The request has no answer that is of use.
    pub(super) fn fail(&mut self, now: Instant) {
        self.note_failure(now);
        (self.asked, self.timer) = (None, now.plus_ms(RETRY_MS));
        self.failures += 1;
        self.follower.change_source();
        match self.step {
            Step::Store(_) => self.step = Step::Locate,
            Step::Apply { .. } => self.step = Step::Fetch,
            // A large partition may take too long.
            Step::Digest(..) if 2 < self.failures => self.step = Step::Fetch,
            _ => {}
        }
    }

    /// Sends the next request, unless it must wait; pages wait until `opens_at`.
    /// Returns when to call again, or `None` if there is an event.
    pub(super) fn ask(
        &mut self,
        context: &mut OperationContext<'_>,
        opens_at: Instant,
    ) -> Option<Instant> {
        let (now, own) = (context.kernel.now.mono, context.kernel.node());
        if self.asked.is_some() && self.timer <= now {
            self.fail(now);
        }
        if self.asked.is_none() && matches!(self.step, Step::Read | Step::Fetch) {
            self.timer = self.timer.max(opens_at);
        }
        if now < self.timer {
            return Some(self.timer);
        }
        let sources = sources(context.kernel, self.follower.log);
        if sources.is_empty() {
            // All are dead: this is what there is.
            self.events.push_back(if self.is_flagged { Event::Copied } else { Event::Followed });
            return None;
        }
        let to = match self.step {
            Step::Read | Step::Digest(_, None) | Step::Fetch | Step::ListFloors => {
                self.follower.source(&sources)
            }
            Step::Locate
            | Step::Store(_)
            | Step::Digest(..)
            | Step::Apply { .. }
            | Step::Raise(_) => own,
        };
        context.requests.forget_all();
        if context.kernel.is_available(to) {
            let wait_ms = (LOG_STEP_TIMEOUT_MS << self.failures.min(3)).min(LOG_MESSAGE_TIMEOUT_MS);
            (self.asked, self.timer) = (Some(to), now.plus_ms(wait_ms));
            self.send(context, to);
        } else {
            self.fail(now);
        }
        Some(self.timer)
    }

    fn send(&mut self, context: &mut OperationContext<'_>, to: NodeId) {
        let (log, partition) = (self.follower.log, self.follower.log.partition);
        let (copies, request) = match &mut self.step {
            Step::Locate => (Vec::new(), LogRequest::Report { log }),
            Step::Read => (Vec::new(), self.follower.read(&[to], LOG_BYTES_MAX).body),
            Step::Store(page) => {
                // A lost disk can have voted only in a joint epoch that has been given up.
                let is_owed = context.kernel.disks.has_predecessor()
                    && context.kernel.cluster.phase() == RingPhase::Copying;
                let votes_from = u64::from(is_owed && !self.has_vote);
                let request = self.follower.append(to, page.clone(), votes_from);
                (request.copies, request.body)
            }
            Step::ListFloors => (Vec::new(), LogRequest::Floor(FloorRequest::List)),
            Step::Raise(floors) => {
                (Vec::new(), LogRequest::Floor(FloorRequest::Raise { floors: floors.clone() }))
            }
            Step::Digest(up_to, _) => {
                return context.ask_read(
                    to,
                    0,
                    ReadQuery::KeyspaceDigests { partition, up_to: (*up_to).into() },
                    true,
                );
            }
            Step::Fetch => {
                let after = cursor(log, self.after.clone())
                    .map(|(id, (key, stamp))| (id, key.into(), stamp.into()));
                let query = ReadQuery::PartitionEvents {
                    partition,
                    after,
                    limit: PEER_READ_EVENTS_MAX,
                    ids_only: false,
                };
                return context.ask_read(to, 0, query, true);
            }
            Step::Apply { events, .. } => {
                // Without events there are no outcomes, which counts as refused.
                let is_taken =
                    events.iter().all(|event| context.kernel.take_stamp(event.stamp).is_ok());
                let events = if is_taken { events.clone() } else { Vec::new() };
                // Saving the progress record syncs these events.
                let request = StorageRequest::Apply {
                    events,
                    provenance: Provenance::Transfer,
                    mode: Mode::Copy,
                    sync: false,
                };
                return context.ask_storage(RequestPurpose::Write(0), request);
            }
        };
        if to == context.kernel.node() {
            // Saving the progress record syncs these events, and so does the handover.
            log_link::ask_copies(context, copies, false);
            return log_link::ask_storage(context, Stamp::ZERO, Vec::new(), vec![request]);
        }
        log_link::ask_peer(context, to, false, &[], vec![LogQuery::new(&request)]);
    }

    pub(super) fn handle_reply(&mut self, kernel: &Kernel, purpose: RequestPurpose, reply: Reply) {
        // Storage takes no page whose events could not be applied.
        let is_of_copies =
            matches!((&self.step, purpose), (Step::Store(_), RequestPurpose::Write(_)));
        let Some(from) = self.asked.filter(|_| !is_of_copies) else { return };
        let step = match reply {
            Reply::Logs(replies) => {
                let place = |id, key: &[u8]| kernel.only_place(id, key);
                let answer = replies.into_iter().next().and_then(|it| it.decode(self.log(), place));
                answer.and_then(|answer| self.handle_log(kernel, from, answer))
            }
            Reply::Storage(answer) => log_answers(answer, 1)
                .pop()
                .flatten()
                .and_then(|answer| self.handle_log(kernel, from, answer)),
            // After a restart, storage needs several requests to read a large partition.
            Reply::Read(ReplicaAnswer::Declined(Declined::Overloaded))
                if matches!(self.step, Step::Digest(..)) =>
            {
                self.note_failure(kernel.now.mono);
                self.asked = None;
                self.timer = kernel.now.mono.plus_ms(DIGEST_RETRY_MS);
                return;
            }
            Reply::Read(answer) => self.handle_read(answer),
            Reply::Outcomes(outcomes) => self.handle_applied(&outcomes),
            _ => None,
        };
        match step {
            Some(step) => {
                (self.step, self.asked, self.timer, self.failures) =
                    (step, None, Instant::default(), 0);
            }
            None => self.fail(kernel.now.mono),
        }
    }

    /// The next step after an answer about the log; `None` if it has failed.
    fn handle_log(&mut self, kernel: &Kernel, from: NodeId, answer: LogAnswer) -> Option<Step> {
        Some(match (&self.step, answer) {
            (Step::Locate, LogAnswer::Report(report)) => {
                self.has_vote = report.votes_from > 0;
                self.follower.go_on_at(report.position.next);
                Step::Read
            }
            (Step::Read, LogAnswer::Page(page)) => return self.handle_page(kernel, from, page),
            (Step::Store(page), LogAnswer::At(position)) if page.next() <= position.next => {
                self.stuck.take_if(|_| self.follower.next() < position.next);
                self.follower.go_on_at(position.next);
                match &page.end {
                    None => Step::Read,
                    Some(_) if !self.is_flagged => self.end(Event::Followed),
                    // A replica that may not vote may have an old disk's log, and a newer tree.
                    Some(_) if page.votes_from == 0 => return None,
                    Some(end) => Step::Digest(end.position.up_to.max(settled(kernel)), None),
                }
            }
            (Step::ListFloors, LogAnswer::Floors(mut floors)) => {
                floors.retain(|it| {
                    it.partition == self.follower.log.partition
                        && !mutation::is(Mutation::FloorNotTaken)
                });
                Step::Raise(floors)
            }
            (Step::Raise(_), LogAnswer::Accepted) => self.end(Event::Copied),
            _ => return None,
        })
    }

    fn handle_page(&mut self, kernel: &Kernel, from: NodeId, page: LogPage) -> Option<Step> {
        let bytes = page.events.iter().map(|(event, _)| event.data_size() as u64).sum();
        self.events.push_back(Event::Received(bytes));
        let log = self.follower.log;
        let fit = match self.follower.handle_page(&sources(kernel, log), from, &page) {
            Fit::Next if self.is_flagged && is_purged(kernel, log, &page) => Fit::AfterGap,
            fit => fit,
        };
        match fit {
            Fit::Next => {}
            Fit::TryAnother => return Some(Step::Read),
            Fit::AfterGap if self.is_flagged && !mutation::is(Mutation::LogBeforeFloor) => {
                return Some(if self.follower.next() == 0 {
                    Step::Fetch
                } else {
                    self.end(Event::NeedsFullCopy)
                });
            }
            Fit::AfterGap => {
                self.events.extend((!mutation::is(Mutation::IgnoreGap)).then_some(Event::Gap));
            }
        }
        (page.end.is_some() || !page.events.is_empty()).then_some(Step::Store(page))
    }

    fn handle_read(&mut self, answer: ReplicaAnswer) -> Option<Step> {
        Some(match (&self.step, answer) {
            (&Step::Digest(up_to, theirs), ReplicaAnswer::KeyspaceDigests(digests)) => {
                let digest = digests.iter().find(|it| it.keyspace == self.follower.log.keyspace);
                let digest = digest.map_or_default(|it| it.settled);
                match theirs {
                    None => Step::Digest(up_to, Some(digest)),
                    Some(theirs) if theirs == digest => Step::ListFloors,
                    Some(_) => Step::Fetch,
                }
            }
            (Step::Fetch, ReplicaAnswer::Events { mut events, more, .. }) => {
                let all = events.len();
                self.events.push_back(Event::Received(
                    events.iter().map(|it| it.data_size() as u64).sum(),
                ));
                events.retain(|event| event.log() == self.follower.log);
                let is_last = !more || events.len() < all;
                match events.is_empty() {
                    true if is_last => Step::ListFloors,
                    true => return None,
                    false => Step::Apply { events, is_last },
                }
            }
            _ => return None,
        })
    }

    fn handle_applied(&mut self, outcomes: &[WriteOutcome]) -> Option<Step> {
        let Step::Apply { events, is_last } = &self.step else { return None };
        let last = events.last().filter(|_| WriteOutcome::all_taken(outcomes))?;
        // The key may be a small part of a large buffer.
        let place = (Bytes::copy_from_slice(&last.key), last.stamp);
        self.after = Some(place.clone());
        self.stuck = None;
        self.events.push_back(Event::Reached(place));
        Some(if *is_last { Step::ListFloors } else { Step::Fetch })
    }

    fn end(&mut self, event: Event) -> Step {
        self.events.push_back(event);
        Step::Locate
    }
}

/// The replicas of the old side that are alive, those that leave first.
fn sources(kernel: &Kernel, log: LogId) -> Vec<NodeId> {
    let Some(keyspace) = kernel.keyspaces.get_id(log.keyspace) else { return Vec::new() };
    let (old, new) = kernel.cluster.sides(keyspace, log.partition);
    let mut sources: Vec<NodeId> =
        old.iter().copied().filter(|&it| kernel.cluster.is_member(it)).collect();
    sources.sort_by_key(|node| new.contains(node));
    sources
}

/// Whether a purge has left holes in the page. Those are as bad as a gap: compaction removes only
/// what a later record of a topic replaces, but a purge also removes live entries and deletes.
fn is_purged(kernel: &Kernel, log: LogId, page: &LogPage) -> bool {
    kernel.keyspaces.get_id(log.keyspace).is_some_and(|keyspace| !keyspace.is_topic())
        && page.events.iter().any(|(event, _)| event.is_hole())
}

/// Events up to this stamp are in their logs, unless something is wrong.
fn settled(kernel: &Kernel) -> Stamp {
    let ms = kernel.time.known_ms(kernel.now).saturating_sub(kernel.limits.anti_entropy_settle_ms);
    Stamp::new(HybridTime::new(ms.min(HybridTime::PHYSICAL_MS_MAX), 0), NodeId(0))
}

/// Where to go on in a partition: at first, after the last place that the keyspace before can have.
fn cursor(log: LogId, after: Option<Place>) -> Option<(u64, Place)> {
    let first = || {
        Some((log.keyspace.0.checked_sub(1)?, (vec![u8::MAX; KEY_SIZE_MAX].into(), Stamp::ZERO)))
    };
    after.map(|place| (log.keyspace.0, place)).or_else(first)
}
