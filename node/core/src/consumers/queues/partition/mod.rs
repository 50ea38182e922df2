//! [`Partition`]: one partition of one queue, at the node that serves it.
//!
//! It does no I/O: its owner reads the log and the stored state for it, and writes that state.
//! `workers.rs` has the methods for leases and verdicts, `operators.rs` those for individual jobs, and
//! `progress.rs` those for the backlog.
//!
//! Terms:
//!
//! - A *lease* reserves a job for one worker. A *verdict* is the worker's report on the job.
//! - A *step* is one change to the stored state. Steps are queued, and written in batches.
//! - An offset is *finished* once it needs no more work: its job is done, has failed permanently or
//!   is lost, or the offset never had a job.
//! - The *window* holds the unfinished jobs that have been read from the log.
//! - A *dead letter* is the record of a job that has failed permanently. A *revived* job is a
//!   retried dead letter whose event the log no longer has.
//! - A *reopening* turns finished offsets into jobs again, after a rewind or the loss of the log.
//!   The stored *mark* says how far the log has been read, and is used to detect such a loss.
//!
//! Invariants:
//!
//! - Only the *stored* state determines which jobs are handed out. A verdict changes nothing until
//!   it is stored, except that its job is not handed out in the meantime.
//! - Steps are kept until their write is confirmed. After a conflict or a failure, they are applied
//!   again to the state that is read next.
//! - A partition's memory is bounded by the limit on its unfinished jobs, however long its backlog
//!   is.

mod encoding;
mod lease;
mod operators;
mod progress;
mod ranges;
mod state;
#[cfg(test)]
mod tests;
mod window;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use starling_event::Marks;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Audience, Logged};
use starling_wire::codec::{Blob, Text};
use starling_wire::{LogEvent, QueueSettings, Version};
use xxhash_rust::xxh3::xxh3_64;

use crate::clock::instant::{Instant, Times};
use crate::requests::reads::answer::version_of;
pub(super) use encoding::Layout;
pub(super) use lease::{Attempt, LeaseId};
use operators::LastErrors;
pub(super) use progress::OldestJob;
pub(super) use ranges::Ranges;
pub(super) use state::{LogMark, Reopening, State, Step, shortened};
use window::{Stage, Window};

/// Once the cached events take this many bytes, they are dropped before more are added.
const EVENT_BYTES_MAX: usize = 1 << 20;
/// The most jobs in the window, including those that wait for a long time. The state has an entry for
/// each of those, and must fit into one write.
const JOBS_MAX: usize = 16_000;
/// No new jobs are read from the log while this many batches of steps wait to be stored.
const STEPS_MAX: usize = 20_000;

/// Steps that are stored together. `ticket` identifies the request that waits for their outcomes,
/// if any.
#[derive(Debug)]
struct Batch {
    ticket: Option<u64>,
    steps: Vec<Step>,
    /// The state's count of reopenings when the steps were queued. Steps for offsets that have been
    /// reopened since then are ignored.
    reopenings: u8,
}

/// The ticket of a batch, and for each of its steps whether the step took effect.
pub(super) type Settled = (u64, Vec<bool>);

/// A page of the log, which was read from the offset `from`.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) from: u64,
    /// The log no longer has the offsets before this one.
    pub(super) first: u64,
    /// Of the offsets before `first`, those before this one may have had jobs, which are lost. The
    /// others had none.
    pub(super) lost_before: u64,
    pub(super) events: Vec<Logged>,
    /// The offsets of the events that are due later, or that the queue's filter does not select.
    pub(super) unselected: BTreeSet<u64>,
    pub(super) end: u64,
}

/// Selects which events of the log are jobs.
///
/// The first event of each write is always a job. In an ordered queue, so is a later event of the
/// same write that becomes the key's value, because the last job of a key must carry the key's
/// current value. An unordered queue has no last job.
pub(super) fn audience(settings: &QueueSettings) -> Audience {
    if settings.is_unordered { Audience::Writes } else { Audience::WritesAndValues }
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Partition {
    layout: Layout,
    stored: State,
    window: Window,
    /// Where reading the log continues. Each earlier offset is finished, in the window, in `passed`,
    /// or covered by a queued step.
    scanned: u64,
    /// The offsets of the events that were not selected, since `passed_since`. They are finished with
    /// the next write of the state, but do not cause a write of their own for a second.
    passed: Ranges,
    passed_since: Option<Instant>,
    /// The end of the log; `None` until it is known.
    end: Option<u64>,
    /// A cache of the events of unfinished jobs, by offset. `event_bytes` is its size.
    events: BTreeMap<u64, LogEvent>,
    event_bytes: usize,
    /// Leases that workers have extended here before this node has read their jobs from the log.
    /// Another node granted them. They move into the window with their jobs.
    early_leases: BTreeMap<u64, (Attempt, Instant)>,
    last_lease: LeaseId,
    /// When the oldest lease that may not be stored yet was granted.
    unstored_since: Option<Instant>,
    /// The error messages of failed attempts, by offset. Each is kept until the job's retry is
    /// stored, or until the message is stored for the job's dead letter.
    errors: BTreeMap<u64, Text>,
    last_errors: LastErrors,
    /// How far this node has read the log. The next write of the state includes this mark.
    mark: LogMark,
    batches: Vec<Batch>,
    /// The state that is being written, and the outcomes of the batches that it includes. Those are
    /// the first ones in `batches`.
    writing: Option<(State, Vec<Vec<bool>>)>,
    settled: Vec<Settled>,
}

impl Partition {
    /// `random` seeds the lease ids, so that two nodes are unlikely to use the same ones.
    pub(super) fn new(random: u16) -> Self {
        Self { last_lease: LeaseId(random), ..Self::default() }
    }

    pub(super) fn layout(&self) -> Layout {
        self.layout
    }

    /// Switches to [`Layout::Extended`]. Called once the cluster's data format allows that layout.
    pub(super) fn extend_layout(&mut self) {
        self.layout = Layout::Extended;
    }

    pub(super) fn stored(&self) -> &State {
        &self.stored
    }

    /// Whether the partition has a stored state. No jobs are handed out until it has one.
    pub(super) fn has_begun(&self) -> bool {
        self.stored.version > 0
    }

    /// Adopts a state that was just read or written, unless the current one is at least as new.
    pub(super) fn adopt(&mut self, state: State, now: Times) {
        if state.version <= self.stored.version {
            return;
        }
        // Retrying a dead letter makes an offset before `scanned` unfinished again, so scan from
        // the start if that may have happened. If versions were skipped, another node may have
        // retried any letter.
        let is_next = state.version == self.stored.version + 1;
        if !is_next || !self.stored.leaving.is_empty() {
            self.scanned = 0;
        }
        if state.reopenings != self.stored.reopenings {
            // Offsets were reopened. The window accepts jobs only in log order, so it must be
            // rebuilt.
            self.scanned = 0;
            self.window = Window::default();
            self.early_leases.clear();
            (self.passed, self.passed_since) = Default::default();
            self.last_errors = LastErrors::default();
            self.mark = LogMark::default();
            self.end = None;
            self.forget_events();
        }
        self.stored = state;
        self.update_window(now);
    }

    fn update_window(&mut self, now: Times) {
        let mut settling = Ranges::default();
        for step in self.steps() {
            settling.insert(step.offsets());
        }
        for offset in self.window.follow(&self.stored, &settling, now) {
            self.event_bytes -= self.events.remove(&offset).as_ref().map_or(0, size_of);
        }
        self.last_errors.forget_finished(&self.stored);
        let dying = &self.stored.dying;
        self.errors.retain(|offset, _| dying.contains_key(offset) || settling.contains(*offset));
    }

    /// Records that the log has grown to `end`. `None` means that it may have grown, and its end is
    /// unknown.
    pub(super) fn handle_grew(&mut self, end: Option<u64>) {
        self.end = end.map(|end| end.max(self.end.unwrap_or(0)));
    }

    /// Records how far the log has been read. The caller must have verified the log against the
    /// stored mark.
    pub(super) fn note_mark(&mut self, mark: LogMark) {
        if self.layout == Layout::Extended && self.mark.end < mark.end {
            let stamp = mark.stamp.0.max(self.mark.stamp.0).max(self.stored.mark.stamp.0);
            self.mark = LogMark { end: mark.end, stamp: stamp.into() };
        }
    }

    /// The number of jobs that can be handed out now.
    pub(super) fn ready(&self) -> usize {
        self.window.ready().len()
    }

    /// The offset of the next event that must be read before more jobs can be handed out. The event
    /// comes from the log, or for a revived job from the history of its key.
    pub(super) fn wanted_page(&mut self, settings: &QueueSettings) -> Option<u64> {
        let is_new = |offset: &u64| {
            !self.window.contains(*offset) && !self.stored.finished.contains(*offset)
        };
        if let Some(revived) = self.stored.revived.keys().copied().find(is_new) {
            return Some(revived);
        }
        if let Some(&first) = self.window.ready().first() {
            return (!self.events.contains_key(&first)).then_some(first);
        }
        self.skip_known();
        let has_more = self.end.is_none_or(|end| self.scanned < end);
        let has_room = !self.is_full(settings) && self.batches.len() < STEPS_MAX;
        (self.has_begun() && has_more && has_room).then_some(self.scanned)
    }

    fn is_full(&self, settings: &QueueSettings) -> bool {
        settings.unfinished_max as usize <= self.window.active() || JOBS_MAX <= self.window.len()
    }

    fn skip_known(&mut self) {
        self.scanned = self.stored.finished.next_absent(self.scanned);
        while self.window.contains(self.scanned) {
            self.scanned = self.stored.finished.next_absent(self.scanned + 1);
        }
    }

    /// Handles a page of the log: adds its jobs to the window while there is room, and caches their
    /// events.
    pub(super) fn handle_page(&mut self, page: Page, settings: &QueueSettings, now: Times) {
        let Page { from, first, lost_before, events, unselected, end } = page;
        self.handle_grew(Some(end));
        self.pass_without_jobs(from..first, lost_before);
        if EVENT_BYTES_MAX <= self.event_bytes {
            self.forget_events();
        }
        for logged in events {
            let offsets = logged.offset..logged.next();
            let event = &logged.change.event;
            let is_unfinished = self.stored.finished.next_absent(offsets.start) < offsets.end;
            self.skip_known();
            let is_next = offsets.contains(&self.scanned);
            if !event.is_shown() {
                self.pass_hole(offsets, is_next);
                continue;
            }
            if is_next && !audience(settings).gets(&logged) {
                self.scanned = offsets.end;
                self.push(Step::Skip(offsets));
                continue;
            }
            if is_next && self.is_passed_over(logged.offset, &unselected) {
                self.scanned = offsets.end;
                self.passed.insert(offsets);
                self.passed_since.get_or_insert(now.mono);
                continue;
            }
            if is_next && !self.is_full(settings) {
                let key = (!settings.is_unordered).then(|| xxh3_64(&event.key));
                self.add(logged.offset, key, now);
            }
            let is_needed = self.window.contains(logged.offset)
                || self.stored.dying.contains_key(&logged.offset);
            if is_unfinished && is_needed {
                let key = Blob(event.key.clone());
                let Logged { offset, marks, .. } = logged;
                self.keep(LogEvent {
                    offset,
                    key,
                    version: version_of(event),
                    marks: marks.into(),
                });
            }
        }
    }

    /// Whether an event is no job because it was not selected. An event that has become a job stays
    /// one, even if an erasure has since removed the value for which it was selected.
    fn is_passed_over(&self, offset: u64, unselected: &BTreeSet<u64>) -> bool {
        unselected.contains(&offset)
            && !self.window.contains(offset)
            && !self.stored.is_open_job(offset)
    }

    /// Queues the steps that finish the offsets in `passed`.
    fn store_passed(&mut self) {
        if self.passed_since.take().is_some() {
            let steps = std::mem::take(&mut self.passed).into_ranges().map(Step::Skip).collect();
            self.batches.push(Batch {
                ticket: None,
                steps,
                reopenings: self.stored.reopenings.count,
            });
        }
    }

    /// Handles the event that was read for a revived job. `version` is `None` if the key's history
    /// no longer has the event, in which case the job is lost.
    pub(super) fn handle_revived(
        &mut self,
        offset: u64,
        version: Option<Version>,
        settings: &QueueSettings,
        now: Times,
    ) {
        let Some(key) = self.stored.revived.get(&offset).map(|event| event.key.clone()) else {
            return;
        };
        if !self.window.contains(offset) {
            self.add(offset, (!settings.is_unordered).then(|| xxh3_64(&key)), now);
        }
        if let Some(version) = version {
            if EVENT_BYTES_MAX <= self.event_bytes {
                self.forget_events();
            }
            self.keep(LogEvent { offset, key, version, marks: Marks::NONE.into() });
        } else {
            self.window.set(offset, Stage::Settling);
            if !self.steps().any(|step| *step == Step::LoseRevived(offset)) {
                self.push(Step::LoseRevived(offset));
            }
        }
    }

    fn keep(&mut self, event: LogEvent) {
        self.event_bytes += size_of(&event);
        self.event_bytes -= self.events.insert(event.offset, event).as_ref().map_or(0, size_of);
    }

    fn add(&mut self, offset: u64, key: Option<u64>, now: Times) {
        self.window.add(offset, key, &self.stored, now);
        if let Some((attempt, until)) = self.early_leases.remove(&offset)
            && self.stored.attempt(offset) == Some(attempt.number)
            && !self.stored.leased.contains_key(&offset)
        {
            self.window.set(offset, Stage::Leased(attempt.lease, until));
        }
    }

    /// Skips offsets that have no visible event, because they hold transaction locks or compaction
    /// has emptied them. An offset counts as lost only if it was already known to have a job.
    fn pass_hole(&mut self, offsets: Range<u64>, is_next: bool) {
        let in_window = self.window.stages(offsets.start).map(|(offset, _)| offset);
        let in_window = in_window.take_while(|offset| *offset < offsets.end);
        let dying = self.stored.dying.range(offsets.clone()).map(|(offset, _)| *offset);
        let failed = self.stored.failed.range(offsets.clone()).map(|(offset, _)| *offset);
        for offset in in_window.chain(dying).chain(failed).collect::<BTreeSet<_>>() {
            self.lose(offset..offset + 1);
        }
        if is_next {
            let unread = self.scanned..offsets.end;
            self.scanned = offsets.end;
            self.end_without_workers(unread, Step::Skip);
        }
    }

    /// Finishes offsets at which the log has no jobs. Those before `lost_before` may once have had
    /// jobs, and count as lost.
    pub(super) fn pass_without_jobs(&mut self, offsets: Range<u64>, lost_before: u64) {
        self.lose(offsets.start..lost_before);
        let empty = offsets.start.max(lost_before)..offsets.end;
        if !empty.is_empty() {
            self.skip_known();
            let is_next = empty.contains(&self.scanned);
            self.pass_hole(empty, is_next);
        }
    }

    /// Finishes offsets that the log no longer has, and counts them as lost.
    fn lose(&mut self, offsets: Range<u64>) {
        if self.stored.finished.next_absent(offsets.start) < offsets.end {
            self.skip_known();
            if offsets.contains(&self.scanned) {
                self.scanned = offsets.end;
            }
            self.end_without_workers(offsets, Step::Lose);
        }
    }

    /// Queues steps that finish these offsets. Leaves out the jobs that can still end without the
    /// log: revived jobs, jobs that are leased or whose verdict is being stored, and dying jobs whose
    /// events are in memory.
    fn end_without_workers(&mut self, offsets: Range<u64>, step: fn(Range<u64>) -> Step) {
        let Range { mut start, end } = offsets;
        let dying = self.stored.dying.range(start..end.max(start)).map(|(offset, _)| *offset);
        let mut spared: BTreeSet<u64> =
            dying.filter(|offset| self.events.contains_key(offset)).collect();
        let jobs: Vec<_> =
            self.window.stages(start).take_while(|(offset, _)| *offset < end).collect();
        for (offset, stage) in jobs {
            let is_revived = self.stored.revived.contains_key(&offset);
            if is_revived || matches!(stage, Stage::Leased(..) | Stage::Settling) {
                spared.insert(offset);
            } else if !spared.contains(&offset) {
                self.window.set(offset, Stage::Settling);
            }
        }
        for offset in spared {
            self.push(step(start..offset));
            start = offset + 1;
        }
        self.push(step(start..end));
    }

    /// Drops the cached events. They are read again when they are needed.
    pub(super) fn forget_events(&mut self) {
        self.events.clear();
        self.event_bytes = 0;
    }

    /// Drops the cached events, and the errors that may quote them.
    pub(super) fn forget_values(&mut self) {
        self.forget_events();
        self.last_errors = LastErrors::default();
    }

    /// About how many bytes [`Self::forget_values`] would free.
    pub(super) fn value_bytes(&self) -> usize {
        self.event_bytes + self.last_errors.bytes()
    }

    /// The event at an offset, if it is in memory.
    pub(super) fn event(&self, offset: u64) -> Option<&LogEvent> {
        self.events.get(&offset)
    }

    /// Queues a step whose outcome no request waits for.
    pub(super) fn push(&mut self, step: Step) {
        let reopenings = self.stored.reopenings.count;
        self.batches.push(Batch { ticket: None, steps: vec![step], reopenings });
    }

    /// Queues steps. Once they are stored, [`Self::take_settled`] returns their outcomes with this
    /// ticket.
    pub(super) fn submit(&mut self, ticket: u64, steps: Vec<Step>) {
        let is_early = mutation::is(Mutation::AckBeforeStored);
        let decided = |step: &Step| match step {
            Step::Decided(outcome) => Some(*outcome),
            Step::Acknowledge(_) if is_early => Some(true),
            _ => None,
        };
        let outcomes: Option<Vec<bool>> = steps.iter().map(decided).collect();
        let ticket = if let Some(outcomes) = outcomes {
            self.settled.push((ticket, outcomes));
            None
        } else {
            Some(ticket)
        };
        if ticket.is_some() || is_early {
            self.batches.push(Batch { ticket, steps, reopenings: self.stored.reopenings.count });
        }
    }

    /// The steps that wait to be stored.
    fn steps(&self) -> impl Iterator<Item = &Step> {
        self.batches.iter().flat_map(|batch| &batch.steps)
    }

    /// Whether a dead letter at any of these offsets is being removed.
    pub(super) fn is_removing(&self, offsets: &Ranges) -> bool {
        let mut steps = self.steps();
        self.stored.leaving.keys().any(|offset| offsets.contains(*offset))
            || steps.any(
                |step| matches!(step, Step::Remove { offset, .. } if offsets.contains(*offset)),
            )
    }

    /// The number of steps that wait to be stored.
    pub(super) fn unstored(&self) -> usize {
        self.batches.iter().map(|batch| batch.steps.len()).sum()
    }

    /// Applies the queued steps, and returns the resulting state if it must be written.
    ///
    /// The caller must make the write conditional on the stored state being unchanged. Only one
    /// write is in progress at a time: report its result to [`Self::handle_written`] or
    /// [`Self::handle_unwritten`].
    pub(super) fn poll_write(&mut self, settings: &QueueSettings, now: Times) -> Option<&State> {
        let is_begin = |batch: &Batch| matches!(batch.steps[..], [Step::Begin { .. }]);
        let may_write = self.has_begun() || self.batches.iter().any(is_begin);
        if self.writing.is_some() || self.batches.is_empty() || !may_write {
            return None;
        }
        self.store_passed();
        let mut next = self.stored.clone();
        let mut outcomes = Vec::with_capacity(self.batches.len());
        for Batch { steps, reopenings, .. } in &self.batches {
            let apply = |step: &Step| {
                let last = step.offsets().next_back();
                if last.is_some_and(|offset| next.reopenings.has_renewed(offset, *reopenings)) {
                    return matches!(step, Step::Acknowledge(_));
                }
                next.apply(step, settings, now.cluster_ms)
            };
            outcomes.push(steps.iter().map(apply).collect());
        }
        if next == self.stored && self.has_begun() {
            self.settle(outcomes);
            self.update_window(now);
            return None;
        }
        if next.mark.end < self.mark.end && next.reopenings == self.stored.reopenings {
            next.mark = self.mark;
        }
        next.advance(now.cluster_ms);
        Some(&self.writing.insert((next, outcomes)).0)
    }

    pub(super) fn handle_written(&mut self, now: Times) {
        let Some((state, outcomes)) = self.writing.take() else { return };
        self.settle(outcomes);
        if self.stored.version < state.version {
            self.adopt(state, now);
        } else {
            self.update_window(now);
        }
    }

    /// Called when the write has conflicted or failed, or its outcome is unknown. The caller must
    /// read the state again before the next write.
    pub(super) fn handle_unwritten(&mut self) {
        self.writing = None;
    }

    fn settle(&mut self, outcomes: Vec<Vec<bool>>) {
        let batches = self.batches.drain(..outcomes.len()).zip(outcomes);
        self.settled
            .extend(batches.filter_map(|(batch, outcomes)| Some((batch.ticket?, outcomes))));
    }

    /// Removes and returns the outcomes of the batches that have been stored.
    pub(super) fn take_settled(&mut self) -> Vec<Settled> {
        std::mem::take(&mut self.settled)
    }

    /// Whether the partition can be dropped from memory without losing a queued step or a lease.
    pub(super) fn is_idle(&self) -> bool {
        self.batches.is_empty()
            && self.passed_since.is_none()
            && self.window.leases().next().is_none()
    }
}

/// About how many bytes an event takes in memory.
fn size_of(event: &LogEvent) -> usize {
    const OVERHEAD: usize = 160;
    OVERHEAD + event.key.len() + event.version.attributes.len() + event.version.payload.len()
}
