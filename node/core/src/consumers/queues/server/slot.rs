//! [`Slot`]: does the reads and writes that one [`Partition`] needs, and answers the questions that
//! concern only that partition.
//!
//! Invariants:
//!
//! - A verdict is answered only once it is stored, or once a read that began after its arrival has
//!   shown that it changes nothing.
//! - At most one read of the log and one write of the state are under way.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{EventCount, LogId};
use starling_wire::{Condition, DeadJob, QueueProgress, Response, Verdict, Version};

use super::io::{Context, Purpose, ReadKind, Waiter};
use crate::base::error::Refusal;
use crate::clock::instant::{Instant, Times, earlier};
use crate::consumers::queues::partition::{Page, Partition, State, Step, audience};
use crate::consumers::queues::{PAUSE_MS, records};
use crate::consumers::state_table;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::peer::{QueueAnswer, QueueAsk};

/// Most dead letters of a partition that are written or deleted at a time.
const LETTERS_MAX: usize = 64;
/// Most questions and verdicts that wait for a partition.
const WAITING_MAX: usize = 30_000;

/// A question that waits until the stored state is known.
#[derive(Debug)]
struct Unserved {
    waiter: Waiter,
    ask: QueueAsk,
    /// The number of the check that must have ended.
    check: u64,
}

/// What a waiter is told once its steps are stored.
#[derive(Debug)]
enum Then {
    /// Their outcomes, as soon as the dead letters at these offsets are written or deleted too.
    Outcomes(Vec<u64>),
    /// How far the partition is, with this count of its unread jobs and this time of its oldest one.
    Progress(EventCount, Option<u64>),
}

/// A description of the partition that lacks only the time of the oldest job.
#[derive(Debug)]
struct Counted {
    waiters: Vec<Waiter>,
    /// The offset of the oldest job.
    oldest: u64,
    unread: EventCount,
}

/// The write or the delete of the dead letter at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Letter {
    Write { offset: u64, died_ms: u64 },
    Delete { offset: u64, stamp: Stamp },
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Slot {
    number: u32,
    log: LogId,
    pub(super) partition: Partition,
    /// The stamp of the stored state; `None` while there is none.
    stamp: Option<Stamp>,
    /// The state may be written once the check with this number has ended.
    writable_from: u64,
    is_reading: bool,
    is_beginning: bool,
    /// After a failure, the log is not read and no letter is touched before this time.
    paused_until: Instant,
    /// The letters that are under way, or whose next step is being stored.
    letters: BTreeSet<Letter>,
    unserved: Vec<Unserved>,
    /// Those who want the partition described, and wait for a count of its jobs.
    describing: Vec<Waiter>,
    counted: Option<Counted>,
    storing: BTreeMap<u64, (Waiter, Then)>,
    last_ticket: u64,
    /// Outcomes that wait for the dead letters at some offsets.
    burying: Vec<(Waiter, Vec<bool>, Vec<u64>)>,
    /// Workers want jobs of it until then.
    pub(super) wanted_until: Instant,
    pub(super) used_at: Instant,
    /// When a check last read its state.
    pub(super) checked_at: Instant,
}

impl Slot {
    /// A partition whose state is read by the check with this number.
    pub(super) fn new(number: u32, log: LogId, check: u64) -> Self {
        Self {
            number,
            log,
            partition: Partition::default(),
            stamp: None,
            writable_from: check,
            is_reading: false,
            is_beginning: false,
            paused_until: Instant::default(),
            letters: BTreeSet::new(),
            unserved: Vec::new(),
            describing: Vec::new(),
            counted: None,
            storing: BTreeMap::new(),
            last_ticket: 0,
            burying: Vec::new(),
            wanted_until: Instant::default(),
            used_at: Instant::default(),
            checked_at: Instant::default(),
        }
    }

    fn waiting(&self) -> usize {
        let counted = self.counted.as_ref().map_or(0, |it| it.waiters.len());
        self.unserved.len()
            + self.describing.len()
            + counted
            + self.storing.len()
            + self.burying.len()
    }

    pub(super) fn has_room(&self) -> bool {
        let size = |it: &Unserved| match &it.ask {
            QueueAsk::Settle(verdicts) => verdicts.len(),
            QueueAsk::Remove { letters, .. } => letters.len(),
            _ => 0,
        };
        let unserved: usize = self.unserved.iter().map(size).sum();
        self.waiting() + unserved + self.partition.unstored() < WAITING_MAX
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting() == 0 && self.letters.is_empty() && self.partition.is_idle()
    }

    /// Everybody who waits for an answer.
    pub(super) fn into_waiters(self) -> impl Iterator<Item = Waiter> {
        let unserved = self.unserved.into_iter().map(|it| it.waiter);
        let storing = self.storing.into_values().map(|(waiter, _)| waiter);
        let burying = self.burying.into_iter().map(|(waiter, ..)| waiter);
        let counted = self.counted.into_iter().flat_map(|it| it.waiters);
        unserved.chain(self.describing).chain(counted).chain(storing).chain(burying)
    }

    /// Whether a question can be served without reading the state first. A verdict on a current
    /// attempt can, because its write fails if the state is outdated.
    pub(super) fn can_serve_unchecked(&self, ask: &QueueAsk) -> bool {
        let QueueAsk::Settle(verdicts) = ask else { return false };
        let stored = self.partition.stored();
        self.partition.has_begun()
            && verdicts.iter().all(|(it, _)| stored.attempt(it.offset) == Some(it.attempt))
    }

    /// Takes a question, to be served once the check with this number has ended.
    pub(super) fn add(&mut self, waiter: Waiter, ask: QueueAsk, check: u64) {
        self.unserved.push(Unserved { waiter, ask, check });
    }

    /// Takes the state that a check has read, and returns its version; `None` if its layout is unknown.
    pub(super) fn handle_state(&mut self, now: Times, read: &Version) -> Option<u64> {
        self.checked_at = now.mono;
        let known = self.partition.stored().version;
        if self.stamp == Some(read.stamp.0) {
            return Some(known);
        }
        let state = State::decode(&read.payload)?;
        let version = state.version;
        if known <= version {
            self.stamp = Some(read.stamp.0);
            self.partition.adopt(state, now);
        }
        Some(version)
    }

    /// Takes the answer to the write of the state with this version.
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

    pub(super) fn handle_letter(&mut self, now: Instant, letter: Letter, answer: &Response) {
        // A conflict means that an earlier attempt has done it.
        if matches!(answer, Response::Written { .. } | Response::Conflict { .. }) {
            self.partition.push(match letter {
                Letter::Write { offset, died_ms } => Step::Bury { offset, died_ms },
                Letter::Delete { offset, stamp } => Step::Removed { offset, stamp },
            });
        } else {
            self.letters.remove(&letter);
            self.paused_until = now.plus_ms(PAUSE_MS);
        }
    }

    /// Takes storage's answer to a read of the log from the offset `from`; `None` if an erasure has
    /// overtaken the read.
    pub(super) fn handle_read(
        &mut self,
        context: &Context<'_>,
        (kind, from): (ReadKind, u64),
        answer: Option<StorageAnswer>,
    ) {
        self.is_reading = false;
        let Some(answer) = answer else { return };
        if let StorageAnswer::Counts(counts) = &answer {
            return self.handle_counts(from, counts[0], counts[1]);
        }
        let StorageAnswer::Log { first, removed, events, end } = answer else {
            self.paused_until = context.now.mono.plus_ms(PAUSE_MS);
            return;
        };
        let record = context.record;
        let lost_before = removed.lost_before(first, true);
        self.partition.handle_grew(Some(end.next));
        match kind {
            ReadKind::Begin => {
                let is_from_end =
                    record.settings.from_latest && self.number < record.first_partitions;
                self.partition.push(Step::Begin(if is_from_end { end.next } else { first }));
                self.is_beginning = true;
            }
            ReadKind::Look => {
                self.partition.pass_without_jobs(from..first, lost_before);
                let oldest = events.first().map(|it| &it.change.event).filter(|it| it.is_shown());
                let oldest_ms = oldest.map(|event| event.stamp.time.physical_ms());
                self.describe(oldest_ms);
            }
            ReadKind::Count => unreachable!("it is answered with counts"),
            ReadKind::Page => {
                let page = Page { from, first, lost_before, events, end: end.next };
                self.partition.handle_page(page, &record.settings, context.now);
                // This replica is behind, or a loss is not stored yet.
                if self.wanted_page(context) == Some(from) {
                    self.paused_until = context.now.mono.plus_ms(PAUSE_MS);
                }
            }
        }
    }

    /// Takes the counts of [`Partition::ranges_to_count`], the first of which began at `from`.
    fn handle_counts(&mut self, from: u64, oldest: EventCount, unread: EventCount) {
        self.partition.handle_oldest(from, oldest);
        let waiters = std::mem::take(&mut self.describing);
        self.counted = Some(Counted { waiters, oldest: oldest.next, unread });
        if oldest.end <= oldest.next {
            self.describe(None);
        }
    }

    /// Answers those whose jobs are counted, once what the reads have found is stored.
    fn describe(&mut self, oldest_ms: Option<u64>) {
        let Some(Counted { waiters, unread, .. }) = self.counted.take() else { return };
        for waiter in waiters {
            // This step changes nothing, but ends only after the earlier ones are stored.
            self.submit(waiter, vec![Step::Skip(0..0)], Then::Progress(unread, oldest_ms));
        }
    }

    /// Does all that is due, except for reading the log.
    pub(super) fn advance(&mut self, context: &mut Context<'_>) {
        let now = context.now.mono;
        if self.partition.poll_timeout().is_some_and(|at| at <= now) {
            self.partition.handle_timeout(now, context.is_on_duty(self.number));
        }
        if self.partition.has_begun() && !self.unserved.is_empty() {
            let ended = context.checks.ended();
            for it in self.unserved.extract_if(.., |it| it.check <= ended).collect::<Vec<_>>() {
                self.serve(context, it.waiter, it.ask);
            }
        }
        if self.writable_from <= context.checks.ended() {
            self.write_state(context);
        }
        self.move_letters(context);
        self.answer(context);
    }

    fn serve(&mut self, context: &mut Context<'_>, waiter: Waiter, ask: QueueAsk) {
        match ask {
            QueueAsk::Settle(verdicts) => {
                if verdicts.iter().any(|(it, _)| it.queue != records::short(context.record.id)) {
                    // This node may have missed that the queue was dropped and created again.
                    context.checks.want(self.number);
                    let text = "the receipt is of an earlier queue of this name, which was dropped";
                    return context.io.refuse(waiter, Refusal::OutOfBounds(text));
                }
                let mut given_up = Vec::new();
                let mut steps = Vec::with_capacity(verdicts.len());
                for (receipt, verdict) in verdicts.0 {
                    given_up.extend(
                        matches!(verdict, Verdict::GiveUp { .. }).then_some(receipt.offset),
                    );
                    let job = (receipt.offset, receipt.attempt);
                    let settings = &context.record.settings;
                    steps.push(self.partition.judge(job, verdict, settings, context.now.mono));
                }
                self.submit(waiter, steps, Then::Outcomes(given_up));
            }
            QueueAsk::Remove { letters, retry, .. } => {
                let steps = letters.iter().map(|&(offset, stamp)| Step::Remove {
                    offset,
                    stamp: stamp.0,
                    retry,
                });
                let offsets = letters.iter().map(|(offset, _)| *offset).collect();
                self.submit(waiter, steps.collect(), Then::Outcomes(offsets));
            }
            _ => self.describing.push(waiter),
        }
    }

    fn submit(&mut self, waiter: Waiter, steps: Vec<Step>, then: Then) {
        self.last_ticket += 1;
        self.storing.insert(self.last_ticket, (waiter, then));
        self.partition.submit(self.last_ticket, steps);
    }

    fn write_state(&mut self, context: &mut Context<'_>) {
        let Some(state) = self.partition.poll_write(&context.record.settings, context.now) else {
            return;
        };
        let key = records::jobs_key(context.name.keyspace, context.record.id, self.number);
        let condition = self.stamp.map_or(Condition::Absent, |it| Condition::Version(it.into()));
        let write = state_table::write(key, Some(state.encode()), Bytes::new(), Some(condition));
        context.ask(Purpose::WriteState { partition: self.number, version: state.version }, write);
    }

    /// Writes the letters of dying jobs, and deletes those that are leaving.
    fn move_letters(&mut self, context: &mut Context<'_>) {
        let State { dying, leaving, .. } = self.partition.stored();
        self.letters.retain(|letter| match letter {
            Letter::Write { offset, died_ms } => {
                dying.get(offset).is_some_and(|it| it.died_ms == *died_ms)
            }
            Letter::Delete { offset, stamp } => {
                leaving.get(offset).is_some_and(|it| it.stamp.0 == *stamp)
            }
        });
        if context.now.mono < self.paused_until {
            return;
        }
        let partition = self.number;
        let mut begin = |letter, offset, value: &dyn Fn() -> Option<Bytes>, condition| {
            if self.letters.len() < LETTERS_MAX && self.letters.insert(letter) {
                let key = records::dead_key(
                    context.name.keyspace,
                    context.record.id,
                    (partition, offset),
                );
                let write = state_table::write(key, value(), Bytes::new(), Some(condition));
                context.ask(Purpose::Letter { partition, letter }, write);
            }
        };
        for (&offset, it) in leaving {
            let letter = Letter::Delete { offset, stamp: it.stamp.0 };
            begin(letter, offset, &|| None, Condition::Version(it.stamp));
        }
        for (&offset, it) in dying {
            let Some(event) = self.partition.event(offset) else { continue };
            let value = || {
                Some(records::encode(&DeadJob {
                    partition,
                    offset,
                    key: event.key.clone(),
                    stamp: event.version.stamp,
                    attempts: it.attempts,
                    error: it.error.clone(),
                    died_ms: it.died_ms,
                }))
            };
            begin(Letter::Write { offset, died_ms: it.died_ms }, offset, &value, Condition::Absent);
        }
    }

    fn answer(&mut self, context: &mut Context<'_>) {
        for (ticket, outcomes) in self.partition.take_settled() {
            match self.storing.remove(&ticket) {
                Some((waiter, Then::Outcomes(offsets))) => {
                    self.burying.push((waiter, outcomes, offsets));
                }
                Some((waiter, Then::Progress(unread, oldest_ms))) => {
                    let progress = self.partition.progress(&context.record.settings, unread);
                    let oldest_ms = oldest_ms.filter(|_| 0 < progress.backlog);
                    let progress = QueueProgress { partition: self.number, oldest_ms, ..progress };
                    context.io.answer(waiter, QueueAnswer::Progress(progress));
                }
                None => {}
            }
        }
        let State { dying, leaving, .. } = self.partition.stored();
        let is_over = |offset: &u64| !dying.contains_key(offset) && !leaving.contains_key(offset);
        for (waiter, outcomes, _) in self.burying.extract_if(.., |it| it.2.iter().all(is_over)) {
            context.io.answer(waiter, QueueAnswer::Settled(outcomes.into()));
        }
    }

    /// The offset of the first event that is needed and not in memory.
    fn wanted_page(&mut self, context: &Context<'_>) -> Option<u64> {
        let mut dying = self.partition.stored().dying.keys().copied();
        let unread = dying.find(|offset| self.partition.event(*offset).is_none());
        // A page may push other events out of memory, so the letters that are under way end first.
        let unread = unread.filter(|_| self.letters.is_empty());
        let settings = &context.record.settings;
        let is_wanted = context.now.mono <= self.wanted_until && !settings.is_paused;
        unread.or_else(|| is_wanted.then(|| self.partition.wanted_page(settings)).flatten())
    }

    /// Whether it may have jobs as soon as its reads have ended.
    pub(super) fn is_loading(&mut self, context: &Context<'_>) -> bool {
        !self.partition.has_begun() || self.wanted_page(context).is_some()
    }

    /// Begins the most urgent read of the log, if any is needed.
    pub(super) fn read(&mut self, context: &mut Context<'_>) {
        if self.is_reading || context.now.mono < self.paused_until {
            return;
        }
        let log = self.log;
        let one = |from| StorageRequest::Log { log, from, limit: 1, bytes_max: 1 };
        let (kind, from, request) = if !self.partition.has_begun() {
            if self.is_beginning || context.checks.ended() < self.writable_from {
                return;
            }
            (ReadKind::Begin, 0, one(0))
        } else if let Some(Counted { oldest, .. }) = self.counted {
            (ReadKind::Look, oldest, one(oldest))
        } else if !self.describing.is_empty() {
            let ranges = self.partition.ranges_to_count().map(|offsets| (log, offsets)).to_vec();
            let audience = audience(&context.record.settings);
            let is_plain = context.keyspace.has_plain_logs();
            let request = StorageRequest::Count { ranges, audience, is_plain };
            (ReadKind::Count, self.partition.oldest(), request)
        } else if let Some(from) = self.wanted_page(context) {
            (ReadKind::Page, from, StorageRequest::Records { log, from })
        } else {
            return;
        };
        self.is_reading = true;
        context.read(self.number, (kind, from), request);
    }

    pub(super) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        earlier(self.partition.poll_timeout(), Some(self.paused_until).filter(|at| now < *at))
    }
}
