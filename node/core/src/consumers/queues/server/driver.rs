//! [`PartitionDriver`]: does the reads and writes that one [`Partition`] needs, and responds to the requests
//! that concern only that partition.
//!
//! Terms:
//!
//! - A *verdict* is a worker's report on a job, such as done, retry or release.
//! - A *step* is one change to the partition's stored state. Steps are queued, and written in
//!   batches.
//! - A *check* is a numbered round in which the server reads the stored state again.
//! - A *dead letter* is the record of a job that has failed permanently. The job is *dying* until
//!   its letter is written. A *sweep* finds and drops the letters at given offsets.
//! - A *revived* job is a retried dead letter whose event is no longer in the log. The event is
//!   read from the history of its key instead.
//! - To *rewind* a queue is to turn all events from some time on into jobs again. Finished offsets
//!   are then *reopened*.
//!
//! Invariants:
//!
//! - A verdict is answered only once it is stored, or once a read that began after its arrival has
//!   shown that it changes nothing.
//! - Giving up counts only if the job gets a dead letter. A job whose event the server cannot find
//!   any more is lost instead.
//! - At most one read of the log and one write of the state are in progress at a time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::LogId;
use starling_wire::{
    Condition, ErrorCode, JobReceipt, Level, QueueGaps, QueueProgress, Request, Response, Verdict,
    Version, WireError,
};

use super::inspections::{Findings, Inspections};
use super::io::{Context, ReadKind, TablePurpose, Waiter};
use super::letters::{LetterWrite, Letters, SweepId};
use super::reopening::Reopener;
use crate::base::error::Refusal;
use crate::clock::instant::{Instant, Times};
use crate::consumers::queues::partition::{Layout, LogMark, Page, Partition, Ranges, State, Step};
use crate::consumers::queues::{PAUSE_MS, records};
use crate::consumers::state_table;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::peer::{QueueAnswer, QueueName, ServerRequest};

/// The maximum number of requests and verdicts that may be pending for one partition.
const WAITING_MAX: usize = 30_000;

/// A request that cannot be served until the stored state has been read.
#[derive(Debug)]
struct Unserved {
    waiter: Waiter,
    request: ServerRequest,
    /// The number of the check that must finish before the request is served.
    check: u64,
}

/// What to respond to a request once its steps are stored.
#[derive(Debug)]
enum Then {
    /// Respond with the outcomes of the steps, after the affected dead letters have been written or
    /// deleted.
    Outcomes(LetterWait),
    /// Respond with the partition's progress.
    Progress(Findings),
}

/// The changes to dead letters that must finish before a response is sent.
#[derive(Debug, Default)]
struct LetterWait {
    /// If the dead letter at any of these offsets is being written or deleted, that must finish
    /// first.
    offsets: Vec<u64>,
    /// Jobs that were acknowledged when they may already have been dead letters. A sweep must drop
    /// those letters.
    acknowledged: Ranges,
    sweep: Option<SweepId>,
    /// The jobs that were given up and whose letters this server has not written yet, each as
    /// (index of its verdict, offset).
    given_up: Vec<(usize, u64)>,
}

/// A response whose steps are stored, but which may still wait for changes to dead letters.
#[derive(Debug)]
struct PendingAnswer {
    waiter: Waiter,
    outcomes: Vec<bool>,
    wait: LetterWait,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct PartitionDriver {
    number: u32,
    log: LogId,
    pub(super) partition: Partition,
    /// The version stamp of the stored state, on which the next write is conditional. `None` while
    /// no state is stored.
    stamp: Option<Stamp>,
    /// The state must not be written until the check with this number has finished.
    writable_from: u64,
    is_reading: bool,
    is_beginning: bool,
    /// After a read that failed or made no progress, the log is not read again before this time.
    paused_until: Instant,
    pub(super) letters: Letters,
    reopener: Reopener,
    unserved: Vec<Unserved>,
    inspections: Inspections,
    storing: BTreeMap<u64, (Waiter, Then)>,
    last_ticket: u64,
    awaiting_dead_letters: Vec<PendingAnswer>,
    /// Until this time, workers are assumed to want jobs from this partition, so its log is read
    /// for them.
    pub(super) wanted_until: Instant,
    pub(super) used_at: Instant,
    /// When the partition's stored state was last read, or such a read was last requested for
    /// waiting workers.
    pub(super) checked_at: Instant,
}

impl PartitionDriver {
    /// Creates the driver of a partition. `check` is the number of the check that will read its
    /// stored state.
    pub(super) fn new(number: u32, log: LogId, check: u64, random: u16) -> Self {
        Self {
            number,
            log,
            partition: Partition::new(random),
            stamp: None,
            writable_from: check,
            is_reading: false,
            is_beginning: false,
            paused_until: Instant::default(),
            letters: Letters::new(number),
            reopener: Reopener::default(),
            unserved: Vec::new(),
            inspections: Inspections::default(),
            storing: BTreeMap::new(),
            last_ticket: 0,
            awaiting_dead_letters: Vec::new(),
            wanted_until: Instant::default(),
            used_at: Instant::default(),
            checked_at: Instant::default(),
        }
    }

    fn waiting(&self) -> usize {
        self.unserved.len()
            + self.inspections.len()
            + self.storing.len()
            + self.awaiting_dead_letters.len()
    }

    pub(super) fn has_room(&self) -> bool {
        let size = |unserved: &Unserved| match &unserved.request {
            ServerRequest::Settle(verdicts) => verdicts.len(),
            ServerRequest::Remove { letters, .. } => letters.len(),
            ServerRequest::Revive { letters, .. } => letters.len(),
            ServerRequest::RunNow(_, offsets) | ServerRequest::GiveUp(_, offsets) => offsets.len(),
            _ => 0,
        };
        let unserved: usize = self.unserved.iter().map(size).sum();
        self.waiting() + unserved + self.partition.unstored() < WAITING_MAX
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting() == 0
            && !self.letters.is_writing()
            && self.reopener.is_idle()
            && self.partition.is_idle()
    }

    /// Returns the senders of all requests that have not been answered.
    pub(super) fn into_waiters(self) -> impl Iterator<Item = Waiter> {
        let unserved = self.unserved.into_iter().map(|unserved| unserved.waiter);
        let storing = self.storing.into_values().map(|(waiter, _)| waiter);
        let stored = self.awaiting_dead_letters.into_iter().map(|answer| answer.waiter);
        unserved
            .chain(self.inspections.into_waiters())
            .chain(storing)
            .chain(stored)
            .chain(self.reopener.waiter)
    }

    /// Whether a request can be served without reading the stored state first.
    ///
    /// That is safe for verdicts on current attempts, because their conditional write fails if the
    /// state in memory is stale. A release qualifies only if this server knows the lease: otherwise
    /// it would write nothing, and a stale state would go unnoticed.
    pub(super) fn can_serve_unchecked(
        &self,
        queue: &QueueName,
        id: u64,
        request: &ServerRequest,
    ) -> bool {
        let ServerRequest::Settle(verdicts) = request else { return false };
        let is_current = |(receipt, verdict): &(JobReceipt, Verdict)| {
            records::reopenings_of(id, receipt) == Some(self.partition.stored().reopenings.count)
                && records::attempt_of(queue, receipt).is_some_and(|attempt| match verdict {
                    Verdict::Release => self.partition.is_held(attempt),
                    _ => self.partition.may_hold(attempt),
                })
        };
        self.partition.has_begun() && verdicts.iter().all(is_current)
    }

    /// Queues a request, to be served once the check with the number `check` has finished.
    pub(super) fn add(&mut self, waiter: Waiter, request: ServerRequest, check: u64) {
        self.unserved.push(Unserved { waiter, request, check });
    }

    /// Adopts the state that a check has read, unless a newer one is known. Returns the version
    /// that was read, or `None` if the value cannot be decoded.
    pub(super) fn handle_state(&mut self, now: Times, read: &Version) -> Option<u64> {
        self.checked_at = now.mono;
        let known = self.partition.stored().version;
        if self.stamp == Some(read.stamp.0) {
            return Some(known);
        }
        let (state, layout) = State::decode(&read.payload)?;
        // The state may use the newer layout already, because its writer learned of a new data
        // format before this node did.
        if layout == Layout::Extended {
            self.partition.extend_layout();
        }
        let version = state.version;
        if known <= version {
            self.stamp = Some(read.stamp.0);
            self.partition.adopt(state, now);
        }
        Some(version)
    }

    /// Handles the response to the write of the state with this version. After a conflict or a
    /// failure, the state is read again before the next write.
    pub(super) fn handle_write(
        &mut self,
        context: &mut Context<'_>,
        version: u64,
        answer: &Response,
    ) {
        if let Response::Written { stamp, .. } = answer {
            if self.partition.stored().version <= version {
                self.stamp = Some(stamp.0);
            }
            self.partition.handle_written(context.now);
            return;
        }
        self.partition.handle_unwritten();
        self.writable_from = context.checks.want(self.number);
        if let Response::Error(error) = answer {
            context.checks.pause(context.now.mono, error);
        }
    }

    /// Handles the response to a write for a dead letter.
    pub(super) fn handle_letter_write(
        &mut self,
        now: Instant,
        write: LetterWrite,
        answer: &Response,
    ) {
        let has_succeeded = self.letters.handle_write(now, &mut self.partition, write, answer);
        if has_succeeded && let LetterWrite::Put { offset, .. } = write {
            for PendingAnswer { wait, .. } in &mut self.awaiting_dead_letters {
                wait.given_up.retain(|&(_, given_up)| given_up != offset);
            }
        }
    }

    /// Handles the response to the read of a revived job's event. `answer` is `None` if values may
    /// have been erased during the read, which makes its result unusable.
    pub(super) fn handle_revived(
        &mut self,
        context: &Context<'_>,
        offset: u64,
        answer: Option<Response>,
    ) {
        self.is_reading = false;
        let Some(event) = self.partition.stored().revived.get(&offset) else { return };
        let version = match answer {
            Some(Response::Value { version }) => version.filter(|found| found.stamp == event.stamp),
            Some(Response::NotKept { .. }) => None,
            _ => {
                self.paused_until = context.now.mono.plus_ms(PAUSE_MS);
                return;
            }
        };
        if version.is_none() {
            // The event is gone. A dying job keeps requesting its event until that loss is stored,
            // so pause to avoid a busy loop.
            self.paused_until = context.now.mono.plus_ms(PAUSE_MS);
        }
        self.partition.handle_revived(offset, version, &context.record.settings, context.now);
    }

    /// Handles storage's response to a read of the log from the offset `from`. `answer` is `None`
    /// if values may have been erased during the read, which makes its result unusable.
    pub(super) fn handle_read(
        &mut self,
        context: &mut Context<'_>,
        (kind, from): (ReadKind, u64),
        answer: Option<StorageAnswer>,
    ) {
        self.is_reading = false;
        match answer {
            None => {}
            Some(StorageAnswer::Jobs { page, unselected }) => {
                self.handle_events(context, (kind, from), *page, unselected);
            }
            Some(StorageAnswer::Counts(counts)) => {
                self.partition.handle_oldest(from, counts[0]);
                self.inspections.handle_counts(counts[0], counts[1]);
            }
            Some(StorageAnswer::DueValues { values, reached }) => {
                self.inspections.handle_due(context, values, reached);
            }
            Some(StorageAnswer::Sequence(at)) => self.reopener.handle_offset(&mut self.letters, at),
            Some(other) => self.handle_events(context, (kind, from), other, BTreeSet::new()),
        }
        for (waiter, findings) in self.inspections.take_finished() {
            // The empty step acts as a barrier: it changes nothing, but completes only after the
            // steps that resulted from the reads are stored.
            self.submit(waiter, vec![Step::Skip(0..0)], Then::Progress(findings));
        }
    }

    /// Handles the response to a read of events. Those at the `unselected` offsets are no jobs.
    fn handle_events(
        &mut self,
        context: &Context<'_>,
        (kind, from): (ReadKind, u64),
        answer: StorageAnswer,
        unselected: BTreeSet<u64>,
    ) {
        let StorageAnswer::Log { first, removed, events, end } = answer else {
            self.paused_until = context.now.mono.plus_ms(PAUSE_MS);
            return;
        };
        let record = context.record;
        let lost_before = removed.lost_before(first, true);
        self.partition.handle_grew(Some(end.next));
        let page = Page { from, first, lost_before, events, unselected, end: end.next };
        match kind {
            ReadKind::Begin => {
                if record.settings.from_latest && self.number < record.first_partitions {
                    let mark = LogMark { end: end.next, stamp: end.up_to.into() };
                    self.reopener.note_read(&mut self.partition, mark);
                    self.partition.push(Step::Begin { offset: end.next, missed: 0 });
                } else {
                    self.partition.push(Step::Begin { offset: first, missed: lost_before });
                }
                self.is_beginning = true;
            }
            ReadKind::OldestJob => {
                self.inspections.handle_page(&mut self.partition, &page, &record.settings);
            }
            ReadKind::Count | ReadKind::Seek | ReadKind::Due => {
                unreachable!("it is not answered with events")
            }
            ReadKind::Compare => {
                self.reopener.handle_events(
                    context.now.mono,
                    &mut self.letters,
                    &page.events,
                    end.next,
                );
            }
            ReadKind::Page => {
                if let Some(last) = page.events.last() {
                    let stamps = page.events.iter().map(|logged| logged.change.event.stamp);
                    let stamp = stamps.fold(end.up_to, Stamp::max).into();
                    self.reopener
                        .note_read(&mut self.partition, LogMark { end: last.next(), stamp });
                }
                self.partition.handle_page(page, &record.settings, context.now);
                // The read made no progress, because this replica lags or because the step that
                // records lost offsets is not stored yet. Pause before reading again.
                if self.wanted_page(context) == Some(from) {
                    self.paused_until = context.now.mono.plus_ms(PAUSE_MS);
                }
            }
        }
    }

    /// Does all work that is due, except reading the log.
    pub(super) fn advance(&mut self, context: &mut Context<'_>) {
        let now = context.now.mono;
        if context.kernel.features().has_extended_queues() {
            self.partition.extend_layout();
        }
        if self.partition.poll_timeout().is_some_and(|at| at <= now) {
            self.partition.handle_timeout(now, context.is_responsible(self.number));
        }
        if self.partition.has_begun() && !self.unserved.is_empty() {
            let ended = context.checks.ended();
            for unserved in
                self.unserved.extract_if(.., |unserved| unserved.check <= ended).collect::<Vec<_>>()
            {
                self.serve(context, unserved.waiter, unserved.request);
            }
        }
        if context.expects_successor(self.number) {
            self.partition.store_leases(now);
        }
        // Loop, because a new sweep or a step that reopens offsets creates more work for the calls
        // at the top of the loop.
        loop {
            if self.writable_from <= context.checks.ended() {
                self.write_state(context);
            }
            self.letters.advance(context, &self.partition);
            let has_begun_sweep = self.answer(context);
            if !self.reopen(now) && !has_begun_sweep {
                break;
            }
        }
    }

    /// Advances a rewind or the recovery from a lost log. Returns whether that has queued a step.
    fn reopen(&mut self, now: Instant) -> bool {
        let Some(step) = self.reopener.advance(now, &self.partition, &self.letters) else {
            return false;
        };
        match self.reopener.waiter.take() {
            Some(waiter) => self.submit(waiter, vec![step], Then::Outcomes(LetterWait::default())),
            None => self.partition.push(step),
        }
        true
    }

    fn serve(&mut self, context: &mut Context<'_>, waiter: Waiter, request: ServerRequest) {
        let (offsets, steps): (Vec<u64>, Vec<Step>) = match request {
            ServerRequest::Settle(verdicts) => return self.settle(context, waiter, verdicts.0),
            ServerRequest::Rewind { to_ms, id, .. } => {
                return self.rewind(context, waiter, to_ms, id);
            }
            ServerRequest::Remove { letters, retry, .. } => letters
                .iter()
                .map(|&(offset, stamp)| (offset, Step::Remove { offset, stamp: stamp.0, retry }))
                .unzip(),
            ServerRequest::Revive { letters, .. } => (letters.0.into_iter())
                .map(|(offset, stamp, event)| {
                    (offset, Step::Revive { offset, stamp: stamp.0, event })
                })
                .unzip(),
            ServerRequest::RunNow(_, offsets) => {
                (Vec::new(), self.partition.run_now(&offsets, context.now))
            }
            ServerRequest::GiveUp(_, offsets) => {
                let steps = self.partition.give_up(&offsets, context.now);
                (offsets.0, steps)
            }
            ServerRequest::List { partition, stage, from, limit } => {
                let jobs =
                    self.partition.list((partition, stage), (from, limit as usize), context.now);
                return context.io.answer(waiter, QueueAnswer::Listed(jobs.into()));
            }
            ServerRequest::ListDue { after, limit, .. } => {
                return self.inspections.want_due(waiter, after, limit);
            }
            _ => return self.inspections.want_progress(waiter),
        };
        self.submit(waiter, steps, Then::Outcomes(LetterWait { offsets, ..LetterWait::default() }));
    }

    fn settle(
        &mut self,
        context: &mut Context<'_>,
        waiter: Waiter,
        verdicts: Vec<(JobReceipt, Verdict)>,
    ) {
        let id = context.record.id;
        if verdicts.iter().any(|(receipt, _)| records::reopenings_of(id, receipt).is_none()) {
            // This node may have missed that the queue was dropped and created again, so read the
            // settings again.
            context.checks.want(self.number);
            let text = "the receipt is of an earlier queue of this name, which was dropped";
            return context.io.refuse(waiter, Refusal::OutOfBounds(text));
        }
        let mut wait = LetterWait::default();
        let mut steps = Vec::with_capacity(verdicts.len());
        for (receipt, verdict) in verdicts {
            // The node that accepted the client's request has validated the receipts, so this
            // should not fail.
            let Some(attempt) = records::attempt_of(context.name, &receipt) else {
                steps.push(Step::Decided(false));
                continue;
            };
            let offset = attempt.offset;
            let reopenings = self.partition.stored().reopenings;
            let then = records::reopenings_of(id, &receipt).unwrap_or(reopenings.count);
            if reopenings.has_renewed(offset, then) {
                // The offset was reopened after the receipt was issued. The verdict is about the
                // old job, and must not affect the new one.
                steps.push(Step::Decided(verdict == Verdict::Done));
                continue;
            }
            if verdict == Verdict::Done && self.partition.may_be_dead(offset) {
                wait.offsets.push(offset);
                wait.acknowledged.insert(offset..offset.saturating_add(1));
            } else if matches!(verdict, Verdict::GiveUp { .. }) {
                wait.offsets.push(offset);
                wait.given_up.push((steps.len(), offset));
            }
            let settings = &context.record.settings;
            steps.push(self.partition.judge(attempt, verdict, settings, context.now.mono));
        }
        self.submit(waiter, steps, Then::Outcomes(wait));
    }

    /// Starts a rewind, or refuses it. No job may be running, because a job that finished during
    /// the rewind would overtake the earlier jobs of its key.
    fn rewind(&mut self, context: &mut Context<'_>, waiter: Waiter, to_ms: u64, id: u64) {
        let partition = &self.partition;
        if partition.stored().reopenings.last_rewind == id {
            return context.io.answer(waiter, QueueAnswer::Settled(vec![true].into()));
        }
        if !context.record.settings.is_paused {
            let text = "a queue is rewound only while it is paused: pause it first";
            return context.io.refuse(waiter, Refusal::OutOfBounds(text));
        }
        let obstacle = if !partition.leased(context.now.cluster_ms).is_empty() {
            "workers still have jobs: let those end, and rewind again"
        } else if partition.unstored() > 0
            || !partition.stored().dying.is_empty()
            || !self.reopener.is_idle()
            || !self.reopener.is_verified(partition)
        {
            "a partition is not ready yet"
        } else {
            return self.reopener.rewind(waiter, to_ms, id);
        };
        let error = WireError::new(ErrorCode::Unavailable, obstacle);
        context.io.answer(waiter, QueueAnswer::Refused(error));
    }

    fn submit(&mut self, waiter: Waiter, steps: Vec<Step>, then: Then) {
        self.last_ticket += 1;
        self.storing.insert(self.last_ticket, (waiter, then));
        self.partition.submit(self.last_ticket, steps);
    }

    fn write_state(&mut self, context: &mut Context<'_>) {
        let layout = self.partition.layout();
        let Some(state) = self.partition.poll_write(&context.record.settings, context.now) else {
            return;
        };
        let key = records::jobs_key(context.name.keyspace, context.record.id, self.number);
        let condition =
            self.stamp.map_or(Condition::Absent, |stamp| Condition::Version(stamp.into()));
        let value = state.encode(layout);
        let write = state_table::write(key, Some(value), Bytes::new(), Some(condition));
        context.ask(
            TablePurpose::WriteState { partition: self.number, version: state.version },
            write,
        );
    }

    /// Sends the responses that are ready. Returns whether it has started a sweep for one of the
    /// responses.
    fn answer(&mut self, context: &mut Context<'_>) -> bool {
        for (ticket, outcomes) in self.partition.take_settled() {
            match self.storing.remove(&ticket) {
                Some((waiter, Then::Outcomes(wait))) => {
                    self.awaiting_dead_letters.push(PendingAnswer { waiter, outcomes, wait });
                }
                Some((waiter, Then::Progress(findings))) => {
                    let answer = self.progress(context, findings);
                    context.io.answer(waiter, answer);
                }
                None => {}
            }
        }
        let State { dying, leaving, .. } = self.partition.stored();
        let is_moving = |offset: &u64| dying.contains_key(offset) || leaving.contains_key(offset);
        let mut has_begun_sweep = false;
        self.awaiting_dead_letters.retain_mut(|PendingAnswer { waiter, outcomes, wait }| {
            if wait.offsets.iter().any(is_moving) {
                return true;
            }
            // These jobs have ended without a letter from this server, so none can be promised.
            for (verdict, _) in wait.given_up.drain(..) {
                outcomes[verdict] = false;
            }
            if wait.acknowledged.len() > 0 {
                wait.sweep = Some(self.letters.sweep(std::mem::take(&mut wait.acknowledged)));
                has_begun_sweep = true;
            }
            let is_due = wait.sweep.is_none_or(|sweep| self.letters.is_swept(sweep));
            if is_due {
                context.io.answer(*waiter, QueueAnswer::Settled(std::mem::take(outcomes).into()));
            }
            !is_due
        });
        has_begun_sweep
    }

    fn progress(
        &self,
        context: &Context<'_>,
        Findings { unread, oldest_ms }: Findings,
    ) -> QueueAnswer {
        let progress = self.partition.progress(&context.record.settings, unread, context.now);
        let oldest_ms = oldest_ms.filter(|_| progress.backlog > 0);
        let progress = QueueProgress { partition: self.number, oldest_ms, ..progress };
        let gaps = self.partition.stored().gaps;
        if gaps == QueueGaps::default() || self.partition.layout() == Layout::Basic {
            QueueAnswer::Progress(progress)
        } else {
            QueueAnswer::ProgressWithGaps(progress, gaps)
        }
    }

    /// The offset of the next event that must be read because it is not in memory. The events of
    /// dying jobs come first.
    fn wanted_page(&mut self, context: &Context<'_>) -> Option<u64> {
        let mut dying = self.partition.stored().dying.keys().copied();
        let unread = dying.find(|offset| self.partition.event(*offset).is_none());
        // Reading a page may evict the cached events that letters in progress need, so let those
        // letters finish first.
        let unread = unread.filter(|_| !self.letters.is_writing());
        let settings = &context.record.settings;
        let is_wanted = context.now.mono <= self.wanted_until && !settings.is_paused;
        unread.or_else(|| is_wanted.then(|| self.partition.wanted_page(settings)).flatten())
    }

    /// Whether the partition is still loading, and so may have jobs as soon as its reads finish.
    pub(super) fn is_loading(&mut self, context: &Context<'_>) -> bool {
        !self.partition.has_begun()
            || !self.reopener.is_idle()
            || self.wanted_page(context).is_some()
    }

    /// Starts the most urgent read of the log, if any is needed.
    pub(super) fn read(&mut self, context: &mut Context<'_>) {
        if self.is_reading || context.now.mono < self.paused_until {
            return;
        }
        let log = self.log;
        let (kind, from, request) = if !self.partition.has_begun() {
            if self.is_beginning || context.checks.ended() < self.writable_from {
                return;
            }
            (ReadKind::Begin, 0, StorageRequest::Log { log, from: 0, limit: 1, bytes_max: 1 })
        } else if !self.reopener.is_idle() {
            let Some(read) = self.reopener.wanted_read(log) else { return };
            read
        } else if let Some(read) = self.inspections.wanted_read(context, log, &self.partition) {
            read
        } else if let Some(from) = self.wanted_page(context) {
            if self.partition.stored().revived.contains_key(&from) {
                return self.read_revived(context, from);
            }
            (ReadKind::Page, from, context.page_request(log, from))
        } else {
            return;
        };
        self.is_reading = true;
        context.read(self.number, (kind, from), request);
    }

    fn read_revived(&mut self, context: &mut Context<'_>, offset: u64) {
        let event = &self.partition.stored().revived[&offset];
        let request = Request::Get {
            keyspace: context.keyspace.settings.name.clone(),
            key: event.key.clone(),
            at: Some(event.stamp),
            level: Some(Level::Quorum),
        };
        let erasures = context.io.erasures;
        self.is_reading = true;
        context
            .ask(TablePurpose::ReadRevived { partition: self.number, offset, erasures }, request);
    }

    pub(super) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        let pauses = [self.paused_until, self.letters.paused_until];
        let ends = pauses.into_iter().filter(|at| now < *at);
        ends.chain(self.partition.poll_timeout())
            .chain(self.reopener.poll_timeout(&self.partition))
            .min()
    }
}
