//! [`LogSubscription`]: one subscription to the agreed logs of several partitions. It reads the
//! logs in turn, as fast as the client's stream takes items, filters their events, and reports
//! gaps. A *part* is the subscription's state for one partition.
//!
//! Invariants:
//!
//! - A partition's events are sent in log order. The only events missing between two batches are
//!   those that the filter dropped or would have dropped, or that a [`LogItem::Gap`] covers. So
//!   storage must return every offset that it has.
//! - If the starting offset of a partition has to be looked up, the consumer gets the result before
//!   any events that were read later. So a consumer may wait for all starting offsets before it
//!   takes events.
//! - Partitions take turns, a page each, so that none waits for another to be read to its end.
//! - At most one item is being sent, and little more than one is ready. So a slow consumer costs
//!   two batches of memory, and reading stops until it catches up.
//! - The `up_to` of a batch is a watermark. Events that are not marked late are in stamp order in
//!   the log, so the watermark is the stamp of the last such event. At the end of the log it is the
//!   stamp of the last cut.
//! - Without `follow`, a partition ends once its log has all writes from before the subscription.
//!   If the other replicas do not confirm that, the partition is refused after its last local
//!   event.
//! - A resuming consumer may state the newest time that it has read. It then gets no events until
//!   the log is known to have no newer event before the consumer's offset. If there is one, the log
//!   that the consumer was reading has been lost, and a gap leads back to that event.
//! - Nothing is sent or read after [`LogItem::End`] or [`LogItem::Error`].
//!
//! Call [`LogSubscription::poll_output`] until it returns `None` after every other call, and
//! [`LogSubscription::handle_timeout`] at [`LogSubscription::poll_timeout`].

mod part;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::{LogId, Marks};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Action, KeyspaceId, LogPosition, Logged, RemovedTail};
use starling_wire::codec::Blob;
use starling_wire::{ErrorCode, LogBatch, LogEvent, LogFrom, LogItem, WireError};

use crate::base::limits::{CHANGE_BATCH_BYTES_MAX, CHANGE_BATCH_MAX, LOG_READY_BYTES_MAX};
use crate::clock::instant::Instant;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::requests::reads::answer::version_of;

use super::subscription::error_of;
use part::{Check, Part, Stage};

/// How long the subscription may delay telling the consumer that a partition has advanced past
/// events that the filter dropped. A consumer that was never told would report a gap once retention
/// had passed its last known offset.
const TELL_AFTER_MS: u64 = 1000;
/// Without `follow`: how long to wait for earlier writes while the logs make no progress.
const PROGRESS_WITHIN_MS: u64 = 2000;
/// Without `follow`: how long to wait for earlier writes in total.
const COMPLETE_WITHIN_MS: u64 = 30_000;
/// The approximate size of an event apart from its key and payload, in bytes.
const EVENT_OVERHEAD: usize = 48;

/// The parameters of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPlan {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The partitions in ascending order, each with its number in the ring and where to start.
    pub partitions: Vec<(u32, u32, LogFrom)>,
    /// Partitions that this node does not serve.
    pub refused: Vec<(u32, WireError)>,
    /// Only keys with this prefix; empty: all.
    pub prefix: Bytes,
    /// Only events with this action; `None`: all.
    pub action: Option<Action>,
    /// Whether to send events that are marked hidden.
    pub hidden: bool,
    /// Whether to unpack producers' batches into records.
    pub unpacks: bool,
    /// Whether to send the holes that compaction has left, and the locks of transactions. Backups
    /// need both, and Kafka's consumers the holes of topics, which have no locks.
    pub holes: bool,
    /// Whether to send every new watermark.
    pub watermarks: bool,
    /// Whether to stay open at the end of the logs and send new events.
    pub follow: bool,
    /// Without `follow`: a partition ends once its log has all events up to this stamp. Writes
    /// reach the log a little after they are acknowledged.
    pub complete_to: Stamp,
}

/// What the driver must do, in order.
#[derive(Clone, Debug)]
pub enum LogOutput {
    /// Send this request to storage, and pass the answer to [`LogSubscription::handle_storage`].
    Storage(StorageRequest),
    /// Send this item to the stream, and call [`LogSubscription::handle_ready`] once the stream has
    /// taken it.
    Item(Arc<LogItem>),
}

/// The state of one subscription.
#[derive(Debug)]
pub struct LogSubscription {
    plan: LogPlan,
    /// Sorted by partition.
    parts: Vec<Part>,
    /// Indexes into `parts`, sorted by ring partition. That order can differ, because the
    /// partitions that a topic has gained lie between its older ones.
    ring_order: Vec<usize>,
    /// The number of parts that have not ended.
    open: usize,
    /// The indexes of the parts that wait for their turn to be read.
    turns: VecDeque<usize>,
    /// The part that storage is being asked about.
    asked: Option<usize>,
    /// A request to storage that has to wait: see [`Self::postpone`].
    postponed: Option<StorageRequest>,
    /// Parts that have advanced without the consumer being told.
    moved: BTreeSet<usize>,
    /// When to tell the consumer about `moved`.
    tell_at: Option<Instant>,
    /// Without `follow`: when to stop waiting for the logs to be complete.
    give_up_at: Option<Instant>,
    started: Instant,
    /// The stream has not taken the last item yet.
    sending: bool,
    /// The size of the item that is being sent, which then counts against the limit of reading
    /// ahead. `None` unless [`Self::stop_reading_ahead`] was called.
    sent_bytes: Option<usize>,
    /// The next items for the stream, each with its size.
    ready: VecDeque<(LogItem, usize)>,
    /// Whether the final item has been queued or sent.
    finished: bool,
    outputs: VecDeque<LogOutput>,
}

impl LogSubscription {
    /// Starts reading.
    pub fn new(now: Instant, mut plan: LogPlan) -> Self {
        let partitions = std::mem::take(&mut plan.partitions).into_iter();
        let parts: Vec<_> = partitions
            .map(|(partition, ring_partition, from)| Part::new(partition, ring_partition, from))
            .collect();
        let mut ring_order: Vec<usize> = (0..parts.len()).collect();
        ring_order.sort_unstable_by_key(|&index| parts[index].ring_partition);
        let is_seeking = |&at: &usize| parts[at].stage != Stage::Reading;
        let (mut turns, others): (Vec<_>, Vec<_>) = (0..parts.len()).partition(is_seeking);
        turns.extend(others);
        let refused = std::mem::take(&mut plan.refused).into_iter();
        let refused = refused.map(|(partition, error)| (LogItem::Refused { partition, error }, 0));
        let give_up_at = (!plan.follow).then(|| now.plus_ms(PROGRESS_WITHIN_MS));
        let mut subscription = Self {
            plan,
            give_up_at,
            started: now,
            open: parts.len(),
            turns: turns.into(),
            parts,
            ring_order,
            asked: None,
            postponed: None,
            moved: BTreeSet::new(),
            tell_at: None,
            sending: false,
            sent_bytes: None,
            ready: refused.collect(),
            finished: false,
            outputs: VecDeque::new(),
        };
        subscription.proceed(now);
        subscription
    }

    /// Stops reading after a large item until the stream has taken it. This suits a consumer that
    /// may need only one page.
    pub fn stop_reading_ahead(&mut self) {
        self.sent_bytes = Some(0);
    }

    /// The logs that the subscription reads.
    pub fn logs(&self) -> impl Iterator<Item = LogId> {
        let keyspace = self.plan.keyspace;
        self.parts.iter().map(move |part| LogId { keyspace, partition: part.ring_partition })
    }

    /// Whether the subscription stays open at the end of the logs.
    pub fn follows(&self) -> bool {
        self.plan.follow
    }

    /// Whether the subscription waits for the logs to grow.
    pub fn waits(&self) -> bool {
        self.plan.follow || self.plan.complete_to != Stamp::ZERO
    }

    /// Whether the subscription follows the logs, and has delivered everything that they have.
    pub fn is_idle(&self) -> bool {
        let is_reading = self.asked.is_some() || !self.turns.is_empty();
        self.plan.follow && !is_reading && !self.sending && self.tell_at.is_none()
    }

    /// Whether the subscription needs the watermarks of logs that do not grow.
    pub fn wants_watermarks(&self) -> bool {
        self.plan.watermarks || (!self.plan.follow && self.waits())
    }

    /// Handles storage's answer to the last [`LogOutput::Storage`].
    pub fn handle_storage(&mut self, now: Instant, answer: StorageAnswer) {
        let index = self.asked.take().expect("storage answers what it was asked");
        let part = &mut self.parts[index];
        match (part.stage, answer) {
            (Stage::Ended, _) => {}
            (_, StorageAnswer::Failed(failure)) => self.refuse(index, error_of(failure)),
            (Stage::Seeking(sought), StorageAnswer::Sequence(next)) => {
                part.next = next;
                part.is_found = true;
                part.end = part.end.max(next);
                part.stage = Stage::Reading;
                if sought == Stamp::MAX && !self.plan.follow {
                    // There is nothing to read: the consumer wants to know where the log ends.
                    part.is_read = true;
                    part.stop_at = Some(next);
                }
                self.pass(now, index);
            }
            (Stage::Rewinding, StorageAnswer::Log { first, end, .. }) => {
                part.next = first;
                part.is_found = true;
                part.stage = Stage::Reading;
                part.grow(&end);
                self.pass(now, index);
            }
            (Stage::Reading, answer) if part.check.is_some() => {
                self.check(index, answer);
                self.pass(now, index);
            }
            (Stage::Reading, StorageAnswer::Log { first, removed, events, end }) => {
                self.pass_removed(index, first, removed);
                self.take(index, events, &end);
                self.pass(now, index);
            }
            (stage, answer) => panic!("{answer:?} does not answer {stage:?}"),
        }
        self.proceed(now);
    }

    /// Handles a log that has grown, or whose watermark has advanced without new events.
    pub fn handle_grew(&mut self, now: Instant, log: LogId, position: LogPosition) {
        let place = |&index: &usize| self.parts[index].ring_partition;
        let found = self.ring_order.binary_search_by_key(&log.partition, place);
        if let Ok(index) = found.map(|at| self.ring_order[at])
            && log.keyspace == self.plan.keyspace
        {
            let part = &mut self.parts[index];
            // Check the offset too: a cut that has only late events does not move the watermark.
            let has_advanced = part.end_up_to < position.up_to || part.end < position.next;
            if let Some(at) = &mut self.give_up_at
                && has_advanced
                && part.end_up_to < self.plan.complete_to
            {
                *at = now.plus_ms(PROGRESS_WITHIN_MS).min(self.started.plus_ms(COMPLETE_WITHIN_MS));
            }
            part.grow(&position);
            self.pass(now, index);
            self.proceed(now);
        }
    }

    /// The keyspace, and the prefix of the keys.
    pub fn filter(&self) -> (KeyspaceId, &Bytes) {
        (self.plan.keyspace, &self.plan.prefix)
    }

    /// Whether the keyspace's shared filter may scan new events on behalf of this subscription.
    pub fn can_be_filtered(&self) -> bool {
        self.plan.follow
            && !self.plan.watermarks
            && !self.plan.prefix.is_empty()
            && !self.plan.unpacks
    }

    /// Handles a report of the shared filter: the partition's log has reached `position`, and none
    /// of its new events before offset `from` is for this consumer.
    pub fn handle_filtered(
        &mut self,
        now: Instant,
        partition: u32,
        from: u64,
        position: &LogPosition,
    ) {
        let Ok(index) = self.parts.binary_search_by_key(&partition, |part| part.partition) else {
            return;
        };
        let is_asked = self.asked == Some(index);
        let part = &mut self.parts[index];
        if part.is_read && part.check.is_none() && !part.has_more() && !part.waits && !is_asked {
            part.next = part.next.max(from);
        }
        let continued = part.unwanted.take().filter(|_| position.next <= from);
        part.unwanted = Some(continued.map_or(position.next, |it| it.start)..position.next);
        part.extend(position);
        self.pass(now, index);
        self.proceed(now);
    }

    /// Handles the end of the shared filter. From now on the subscription reads all events itself.
    pub fn handle_unfiltered(&mut self, now: Instant) {
        for (index, part) in self.parts.iter_mut().enumerate() {
            part.unwanted = None;
            if part.stage != Stage::Ended && !part.is_found && !part.waits {
                part.waits = true;
                self.turns.push_back(index);
            }
        }
        self.proceed(now);
    }

    /// Ends the subscription with `error` if it reads `keyspace`. Called when the keyspace is
    /// dropped, or this node loses some of its logs.
    pub fn handle_dropped(&mut self, now: Instant, keyspace: KeyspaceId, error: WireError) {
        if self.plan.keyspace == keyspace && !self.finished {
            self.parts.iter_mut().for_each(|part| part.stage = Stage::Ended);
            self.open = 0;
            self.moved.clear();
            self.finished = true;
            self.ready.push_back((LogItem::Error(error), 0));
        }
        self.proceed(now);
    }

    /// The stream has taken the last item.
    pub fn handle_ready(&mut self, now: Instant) {
        self.sending = false;
        self.proceed(now);
    }

    /// The time of [`Self::poll_timeout`] has come.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.give_up_at.is_some_and(|at| at <= now) {
            self.give_up_at = None;
            (0..self.parts.len()).for_each(|index| self.pass(now, index));
        }
        self.proceed(now);
    }

    /// When to call [`Self::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        let tell_at = self.tell_at.filter(|_| !self.sending);
        let give_up_at = self.give_up_at.filter(|_| self.open > 0);
        tell_at.into_iter().chain(give_up_at).min()
    }

    /// Whether nothing more will be sent.
    pub fn is_finished(&self) -> bool {
        self.finished && self.ready.is_empty()
    }

    /// Holds back a request that must not go to storage yet. [`Self::poll_output`] returns the
    /// request again after [`Self::resume`].
    pub fn postpone(&mut self, request: StorageRequest) {
        self.postponed = Some(request);
    }

    /// Whether a request was postponed.
    pub fn is_postponed(&self) -> bool {
        self.postponed.is_some()
    }

    /// Releases the request that [`Self::postpone`] held back.
    pub fn resume(&mut self) {
        self.outputs.extend(self.postponed.take().map(LogOutput::Storage));
    }

    /// Whether a request to storage is in progress or postponed.
    pub fn is_reading(&self) -> bool {
        self.asked.is_some()
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<LogOutput> {
        self.outputs.pop_front()
    }

    /// Handles storage's answer during the check that a resuming consumer was reading this same
    /// log. The check looks for an event before the consumer's offset that is newer than any it has
    /// read.
    fn check(&mut self, index: usize, answer: StorageAnswer) {
        let part = &mut self.parts[index];
        let check = part.check.as_mut().expect("the caller has seen it");
        let first = match answer {
            StorageAnswer::Sequence(from) if from < part.next => {
                check.from = from;
                check.is_sought = true;
                return;
            }
            StorageAnswer::Sequence(_) => part.next,
            StorageAnswer::Log { events, end, .. } => {
                check.is_sought = false;
                let is_newer = |it: &&Logged| check.newer <= it.change.event.stamp;
                let Some(newer) =
                    events.first().filter(is_newer).filter(|it| it.offset < part.next)
                else {
                    // No newer event so far: this replica's log may simply be behind.
                    part.is_read = true;
                    part.grow(&end);
                    return;
                };
                newer.offset.max(check.from)
            }
            answer => panic!("{answer:?} does not answer a check"),
        };
        part.check = None;
        part.is_read = false;
        part.stop_at = None;
        if first < part.next {
            let partition = part.partition;
            let from = std::mem::replace(&mut part.next, first);
            part.up_to = Stamp::ZERO;
            part.told = None;
            self.moved.remove(&index);
            self.ready.push_back((LogItem::Gap { partition, from, to: first }, EVENT_OVERHEAD));
        }
    }

    /// Moves a part to the offset `first` at which its log begins, and reports a gap unless retention
    /// has removed only what the consumer would not have got.
    fn pass_removed(&mut self, index: usize, first: u64, removed: RemovedTail) {
        let gets_all = self.plan.hidden && self.plan.holes;
        let lost_before =
            if gets_all { first } else { removed.lost_before(first, self.plan.hidden) };
        let part = &mut self.parts[index];
        if part.next < lost_before && !mutation::is(Mutation::SilentGap) {
            let gap = LogItem::Gap { partition: part.partition, from: part.next, to: first };
            self.ready.push_back((gap, EVENT_OVERHEAD));
        }
        part.next = part.next.max(first);
    }

    /// Handles a page of a log: filters its events, and queues them.
    fn take(&mut self, index: usize, events: Vec<Logged>, end: &LogPosition) {
        let part = &mut self.parts[index];
        part.is_read = true;
        part.grow(end);
        self.set_stop(index);
        let part = &mut self.parts[index];
        let stop_at = part.stop_at.unwrap_or(u64::MAX);
        let is_missing = events.is_empty() && part.next < end.next;
        let mut wanted = Vec::new();
        let mut size = 0;
        for Logged { offset, marks, change } in events {
            let part = &mut self.parts[index];
            if stop_at <= offset {
                break;
            }
            let next = offset + u64::from(change.event.span());
            if !(offset..next).contains(&part.next) {
                self.push(index, std::mem::take(&mut wanted), size);
                self.refuse_missing(index);
                return;
            }
            let event = change.event;
            let is_early = event.stamp < part.since && !marks.has(Marks::LATE);
            let is_wanted = !is_early && (self.plan.holes || event.is_shown());
            if is_wanted && self.plan.wants(&event.key, event.action, marks) {
                let event_size = event.key.len() + event.payload.len() + EVENT_OVERHEAD;
                if !wanted.is_empty() && CHANGE_BATCH_BYTES_MAX < size + event_size {
                    // Start a new batch to stay within the size limit of a message. A single event
                    // always fits.
                    self.push(index, std::mem::take(&mut wanted), size);
                    size = 0;
                }
                let key = Blob(event.key.clone());
                let version = version_of(&event);
                wanted.push(LogEvent { offset, key, version, marks: marks.into() });
                size += event_size;
            }
            let part = &mut self.parts[index];
            part.next = next;
            if !marks.has(Marks::LATE) {
                part.up_to = part.up_to.max(event.stamp);
            }
        }
        self.parts[index].settle();
        self.push(index, wanted, size);
        if is_missing {
            self.refuse_missing(index);
        }
    }

    /// Queues a batch for the stream, in the same item as earlier batches if there is room.
    fn push(&mut self, index: usize, events: Vec<LogEvent>, size: usize) {
        if events.is_empty() {
            return;
        }
        let batch = self.parts[index].batch(events);
        self.moved.remove(&index);
        match self.ready.back_mut() {
            Some((LogItem::Batches(batches), sum)) if *sum + size <= CHANGE_BATCH_BYTES_MAX => {
                batches.0.push(batch);
                *sum += size;
            }
            _ => self.ready.push_back((LogItem::Batches(vec![batch].into()), size)),
        }
    }

    /// Without `follow`: fixes the offset at which a part stops, once its log is complete.
    fn set_stop(&mut self, index: usize) {
        let part = &mut self.parts[index];
        let is_complete = self.plan.complete_to <= part.end_up_to;
        if !self.plan.follow && part.is_read && is_complete {
            part.stop_at.get_or_insert(part.end);
        }
    }

    /// Decides the next step for a part after it was read or its log grew.
    fn pass(&mut self, now: Instant, index: usize) {
        self.set_stop(index);
        let part = &mut self.parts[index];
        if part.stage == Stage::Ended {
            return;
        }
        if let Some(unwanted) = part.unwanted.as_ref().filter(|it| it.contains(&part.next))
            && part.is_read
            && part.check.is_none()
            && self.asked != Some(index)
        {
            part.next = unwanted.end;
            part.settle();
        }
        let is_overdue = !self.plan.follow && self.give_up_at.is_none();
        if is_overdue && part.stop_at.is_none() && !part.has_more() {
            let text = "a majority of the replicas has not confirmed the end of the log";
            self.refuse(index, WireError::new(ErrorCode::ReadTimeout, text.to_owned()));
            return;
        }
        // The consumer's starting offset is unknown until it has been looked up or read.
        let has_started = part.is_found || part.is_read;
        let has_moved = has_started && part.told != Some((part.next, part.up_to));
        // A consumer needs to know at once where a partition starts and where it ends.
        let mut is_urgent = part.told.is_none() || self.plan.watermarks;
        // A fetch is answered only once it knows that the rest of the log has nothing for it.
        let has_passed_offsets = part.told.is_some_and(|(next, _)| next < part.next);
        is_urgent |= self.sent_bytes.is_some() && has_passed_offsets && !part.has_more();
        if part.stop_at.is_some() && !part.has_more() {
            part.stage = Stage::Ended;
            self.open -= 1;
            is_urgent = true;
        }
        if has_moved {
            self.moved.insert(index);
            let at = if is_urgent { now } else { now.plus_ms(TELL_AFTER_MS) };
            self.tell_at = Some(self.tell_at.map_or(at, |other| other.min(at)));
        }
        self.queue(index);
    }

    /// Queues a part for its turn to be read, if its log has more events.
    fn queue(&mut self, index: usize) {
        let part = &mut self.parts[index];
        if part.has_more() && !part.is_found && !part.waits && self.asked != Some(index) {
            part.waits = true;
            self.turns.push_back(index);
        }
    }

    /// Makes empty batches that tell the consumer how far these parts have advanced.
    fn tell(&mut self, parts: impl IntoIterator<Item = usize>) -> Vec<LogBatch> {
        let tell = |index: usize| {
            // A consumer that stops after one page may want only the starting offsets, so read no
            // further until it has taken them.
            if self.parts[index].is_found && self.turns.is_empty() {
                self.sent_bytes = self.sent_bytes.map(|_| LOG_READY_BYTES_MAX);
            }
            let batch = self.parts[index].batch(Vec::new());
            self.queue(index);
            batch
        };
        parts.into_iter().map(tell).collect()
    }

    fn refuse_missing(&mut self, index: usize) {
        let Part { partition, next, .. } = self.parts[index];
        let text = format!("the log of partition {partition} lacks offset {next} here");
        self.refuse(index, WireError::new(ErrorCode::Damaged, text));
    }

    /// Stops reading a part; the others continue.
    fn refuse(&mut self, index: usize, error: WireError) {
        let part = &mut self.parts[index];
        part.stage = Stage::Ended;
        self.open -= 1;
        self.moved.remove(&index);
        let partition = part.partition;
        self.ready.push_back((LogItem::Refused { partition, error }, EVENT_OVERHEAD));
    }

    /// Sends the next item if the stream has taken the last one, and continues reading if there is
    /// room.
    fn proceed(&mut self, now: Instant) {
        if !self.sending
            && let Some(item) = self.next_item(now)
        {
            self.sending = true;
            self.outputs.push_back(LogOutput::Item(Arc::new(item)));
        }
        self.read();
        self.invariants();
    }

    fn next_item(&mut self, now: Instant) -> Option<LogItem> {
        let is_due = self.tell_at.is_some_and(|at| at <= now);
        if is_due && !self.ready.is_empty() {
            let Self { moved, parts, .. } = self;
            let found: Vec<usize> = moved.extract_if(.., |at| parts[*at].is_found).collect();
            if !found.is_empty() {
                return Some(LogItem::Batches(self.tell(found).into()));
            }
        }
        let (mut next, size) = self.ready.pop_front().unzip();
        self.sent_bytes = self.sent_bytes.map(|_| size.unwrap_or_default());
        // A part's queued events must be sent before the news that it has advanced past them.
        if is_due && self.ready.is_empty() && matches!(next, None | Some(LogItem::Batches(_))) {
            self.tell_at = None;
            let moved = std::mem::take(&mut self.moved);
            let moved = self.tell(moved);
            match &mut next {
                Some(LogItem::Batches(batches)) => batches.0.extend(moved),
                _ if moved.is_empty() => {}
                _ => next = Some(LogItem::Batches(moved.into())),
            }
        }
        if next.is_none() && self.open == 0 && !self.finished {
            self.finished = true;
            next = Some(LogItem::End);
        }
        next
    }

    /// Asks storage for the next page, if there is one and there is room for it.
    fn read(&mut self) {
        let sent = self.sent_bytes.filter(|_| self.sending);
        let size: usize = self.ready.iter().map(|(_, size)| size).chain(&sent).sum();
        while self.asked.is_none()
            && size < LOG_READY_BYTES_MAX
            && let Some(index) = self.turns.pop_front()
        {
            let part = &mut self.parts[index];
            part.waits = false;
            let log = LogId { keyspace: self.plan.keyspace, partition: part.ring_partition };
            let request = match (part.stage, part.check) {
                (Stage::Seeking(stamp), _)
                | (Stage::Reading, Some(Check { newer: stamp, is_sought: false, .. })) => {
                    StorageRequest::LogAt { log, stamp }
                }
                (Stage::Reading, Some(Check { from, .. })) => {
                    StorageRequest::Log { log, from, limit: 1, bytes_max: 1 }
                }
                (Stage::Reading, None) if self.plan.unpacks => {
                    StorageRequest::Records { log, from: part.next }
                }
                (Stage::Reading, None) => StorageRequest::Log {
                    log,
                    from: part.next,
                    limit: CHANGE_BATCH_MAX,
                    bytes_max: CHANGE_BATCH_BYTES_MAX,
                },
                (Stage::Rewinding, _) => {
                    StorageRequest::Log { log, from: 0, limit: 1, bytes_max: 1 }
                }
                (Stage::Ended, _) => continue,
            };
            self.asked = Some(index);
            self.outputs.push_back(LogOutput::Storage(request));
        }
    }

    fn invariants(&self) {
        assert!(self.ready.is_empty() || self.sending, "what is ready goes out as soon as it may");
        assert!(self.turns.len() <= self.parts.len(), "a part waits once");
        assert!(!self.finished || self.open == 0, "nothing is read after the end");
    }
}

impl LogPlan {
    fn wants(&self, key: &Bytes, action: Action, marks: Marks) -> bool {
        key.starts_with(&self.prefix)
            && self.action.is_none_or(|wanted| wanted == action)
            && (self.hidden || !marks.has(Marks::HIDDEN))
    }
}

#[cfg(test)]
mod tests;
