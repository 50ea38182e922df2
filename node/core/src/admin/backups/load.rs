//! [`Load`]: writes a page of a backup to all home replicas of a partition.
//!
//! The replicas receive a partition as a learner does when the ring changes: first the versions
//! that are older than the log, then the log from its first offset on. The end of the log also
//! clears all other events from the set that is waiting for a cut.
//!
//! Invariants:
//!
//! - Only a keyspace that is being restored accepts pages. Their events are older than the restore,
//!   or for a standby, than the cluster time.
//! - The whole page is validated before any of it is sent. Repeating a page changes nothing.
//! - The client is answered once every replica has the page on disk, so the next page never leaves
//!   a gap.

use std::collections::BTreeSet;

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::cut::CUT_EVENTS_MAX;
use starling_storage::{
    Annotation, Event, LogAnswer, LogId, LogPage, LogRequest, Provenance, batch,
};
use starling_wire::{BackupResponse, Row, WireMarks};

use crate::agreement::{check_ready, restores_before};
use crate::base::error::Refusal;
use crate::base::limits::OFFSET_MAX;
use crate::keyspaces::Keyspace;
use crate::logs::log_link::{ask_peer, ask_storage, log_answers};
use crate::peer::WriteOutcome;
use crate::peer::logs::{LogQuery, restored_page};
use crate::requests::writes::import::{check_reachable, old_event};
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::RequestPurpose;
use crate::runtime::work::{Replied, Reply};
use crate::topology::format::Features;

/// A page on its way to the replicas.
#[derive(Debug)]
pub(super) struct Load {
    log: LogId,
    /// The page, until it is sent.
    unsent: Option<Content>,
    /// For a page of the log: the offset after it, and whether the log ends there.
    goal: Option<(u64, bool)>,
    /// The next offset of the replica that is furthest behind, and whether its log has ended.
    reached: (u64, bool),
    replicas: usize,
    /// The replicas that have not confirmed the page yet.
    waiting: BTreeSet<NodeId>,
}

#[derive(Debug)]
enum Content {
    Versions(Vec<Event>),
    Log(LogPage),
}

impl Load {
    /// Prepares a page of versions that are older than the start of the log.
    pub(super) fn versions(
        kernel: &Kernel,
        keyspace: &Keyspace,
        log: LogId,
        rows: Vec<Row>,
    ) -> Result<Self, Refusal> {
        let before = check(kernel, keyspace, rows.len())?;
        let events = rows.into_iter().map(|row| event(kernel, keyspace, before, log, row));
        let events: Vec<Event> = events.collect::<Result<_, _>>()?;
        if events.is_empty() || events.iter().any(Event::is_batch) {
            return Err(Refusal::OutOfBounds("a page of versions has at least one, and no batch"));
        }
        Self::new(kernel, keyspace, log, Content::Versions(events), None)
    }

    /// Prepares a page of the log that starts at offset `first`. `end` is the log's watermark if
    /// this is the last page.
    pub(super) fn log(
        kernel: &Kernel,
        keyspace: &Keyspace,
        log: LogId,
        (first, events, end): (u64, Vec<(Row, WireMarks)>, Option<Stamp>),
    ) -> Result<Self, Refusal> {
        let before = check(kernel, keyspace, events.len())?;
        if OFFSET_MAX < first || end.is_some_and(|end| before <= end.time) {
            return Err(Refusal::OutOfBounds(
                "the offset or the watermark of a page is impossible",
            ));
        }
        let marked = |(row, marks): (Row, WireMarks)| {
            Ok((event(kernel, keyspace, before, log, row)?, marks.0))
        };
        let events = events.into_iter().map(marked).collect::<Result<_, Refusal>>()?;
        let page = restored_page(first, events, end);
        let next = page.next();
        Self::new(kernel, keyspace, log, Content::Log(page), Some((next, end.is_some())))
    }

    fn new(
        kernel: &Kernel,
        keyspace: &Keyspace,
        log: LogId,
        content: Content,
        goal: Option<(u64, bool)>,
    ) -> Result<Self, Refusal> {
        let waiting: BTreeSet<NodeId> =
            kernel.cluster.homes(keyspace, log.partition).iter().collect();
        check_reachable(kernel, waiting.iter().copied())?;
        if waiting.is_empty() {
            return Err(Refusal::Unavailable { reachable: 0, needed: 1, replicas: 0 });
        }
        let unsent = Some(content);
        let replicas = waiting.len();
        Ok(Self { log, unsent, goal, reached: (u64::MAX, true), replicas, waiting })
    }

    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        self.waiting.contains(&node)
    }

    /// The error for the client if a replica does not confirm the page.
    pub(super) fn lost(&self) -> Refusal {
        Refusal::Timeout { acks: self.replicas - self.waiting.len(), needed: self.replicas }
    }

    pub(super) fn handle_reply(&mut self, replied: Replied) -> Result<(), Refusal> {
        let Replied { from, purpose, reply } = replied;
        let answer = match reply {
            Reply::Outcomes(outcomes) => {
                // Ordinary writes count an event below the tombstone floor as accepted. But the
                // replica has not stored it, so for a restore it is lost.
                let is_lost = |it: &WriteOutcome| !it.is_taken() || *it == WriteOutcome::BelowFloor;
                let lost = outcomes.iter().copied().find(is_lost);
                if let Some(outcome) = lost.or(outcomes.is_empty().then_some(WriteOutcome::Skewed))
                {
                    let acks = self.replicas - self.waiting.len();
                    let needed = self.replicas;
                    return Err(Refusal::Failed { acks, needed, outcome });
                }
                if self.goal.is_none() {
                    self.waiting.remove(&from);
                }
                return Ok(());
            }
            Reply::Logs(replies) => {
                replies.into_iter().next().and_then(|reply| reply.decode(self.log, |_, _| None))
            }
            Reply::Storage(answer) if purpose == RequestPurpose::Local => {
                log_answers(answer, 1).pop().flatten()
            }
            _ => None,
        };
        let (Some(LogAnswer::At(position)), Some((next, ends))) = (answer, self.goal) else {
            return Err(self.lost());
        };
        let has_ended = position.cuts > 0;
        if position.next < next || (ends && !has_ended) {
            return Err(self.lost());
        }
        self.reached = self.reached.min((position.next, has_ended));
        self.waiting.remove(&from);
        Ok(())
    }

    /// Sends the page, or returns the answer once all replicas have it.
    pub(super) fn drive(&mut self, context: &mut OperationContext<'_>) -> Option<BackupResponse> {
        self.invariants();
        if let Some(content) = self.unsent.take() {
            for &to in &self.waiting {
                match &content {
                    Content::Versions(events) => {
                        context.ask_copy(to, 0, events.clone(), Provenance::Transfer);
                    }
                    Content::Log(page) => ask_log(context, to, self.log, page),
                }
            }
        }
        let (next, has_ended) = self.reached;
        let logged = BackupResponse::Logged { next, has_ended };
        self.waiting.is_empty().then(|| self.goal.map_or(BackupResponse::Loaded, |_| logged))
    }

    fn invariants(&self) {
        assert!(self.replicas > 0 && self.waiting.len() <= self.replicas);
        assert!(
            self.unsent.is_none() || self.waiting.len() == self.replicas,
            "no ack before it is sent"
        );
        if let Some((next, ends)) = self.goal {
            let (reached, has_ended) = self.reached;
            assert!(next <= reached && (has_ended || !ends), "an ack covers the whole page");
        }
    }
}

/// Checks that this node may restore a page with this many events into the keyspace. Returns the
/// time before which they must be stamped.
fn check(kernel: &Kernel, keyspace: &Keyspace, events: usize) -> Result<HybridTime, Refusal> {
    let before = restores_before(kernel, keyspace).ok_or(Refusal::NotImporting)?;
    if CUT_EVENTS_MAX < events {
        return Err(Refusal::OutOfBounds("a page of a restore has at most 4,096 events"));
    }
    kernel.check_ring()?;
    check_ready(kernel)?;
    super::check_disks(kernel, keyspace)?;
    Ok(before)
}

fn event(
    kernel: &Kernel,
    keyspace: &Keyspace,
    before: HybridTime,
    log: LogId,
    row: Row,
) -> Result<Event, Refusal> {
    let span = Annotation::span(&row.version.attributes);
    let is_batch = Annotation::of(&row.version.attributes).role.is_batch();
    if starling_storage::SHORT_SPAN_MAX < span {
        kernel.require(Features::has_long_batches)?;
    }
    if is_batch && row.version.payload.is_empty() {
        return Ok(batch::hole(log, span));
    }
    let event = old_event(kernel, keyspace, before, row)?;
    if keyspace.is_topic() {
        Ok(Event { partition: log.partition, ..event })
    } else if event.log() == log {
        Ok(event)
    } else {
        Err(Refusal::Malformed("an event is of another partition"))
    }
}

fn ask_log(context: &mut OperationContext<'_>, to: NodeId, log: LogId, page: &LogPage) {
    if to == context.kernel.node() {
        let copies = page.events.iter().map(|(event, _)| event.clone()).collect();
        let request = LogRequest::CatchUp { log, page: page.clone(), votes_from: 0 };
        return ask_storage(context, Stamp::ZERO, copies, vec![request]);
    }
    ask_peer(context, to, false, &[], vec![LogQuery::restore(log, page)]);
}
