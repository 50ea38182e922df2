//! [`ChangeStream`]: carries out the [`Plan`] of a subscription, hands the events to the consumer,
//! and keeps track of the consumer's position.
//!
//! The plan is a state machine that decides which node serves each partition. For each *stream* of
//! the plan (some partitions at one node), a [`Reader`] task receives items and passes them here as
//! messages. The plan turns those into batches and gaps, which wait in a queue until the consumer
//! takes them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use starling_client_core::plan::{Action as PlanAction, News, Nodes, Plan, StreamId};
use starling_client_core::{Instant, Newest};
use starling_clock::Stamp;
use starling_event::Marks;
use starling_wire::{Action, ErrorCode, LogBatch, LogEvent, LogFrom, LogItem, LogRequest};
use tokio::sync::mpsc;
use tokio::time::sleep_until;

use super::checkpoint::Checkpoint;
use super::cursor::LogCursor;
use super::event::{Change, ChangesEvent, StreamItem};
use super::merge::Merge;
use super::reader::{self, Message, Reader, Source, Turn};
use super::snapshot::Snapshot;
use super::{Changes, Start};
use crate::error::ClientError;
use crate::event::{EventInfo, Row};
use crate::inner::Inner;

/// How long the first event waits for the start offsets of the other partitions. It is short,
/// because a lost partition must not hold up the others.
const STARTS_WAIT: Duration = Duration::from_millis(200);

/// The consumer's position in a partition.
#[derive(Clone, Copy, Debug)]
enum Place {
    /// At the earliest event, whose offset is not known yet.
    Earliest,
    /// At the latest event or at a stamp, whose offset is still being looked up.
    Sought,
    /// At this offset, the next one to return.
    At(u64),
}

/// A subscription to the logs of a keyspace. It reads each partition from one of the partition's
/// home replicas, and switches to another replica if that node fails or lags behind.
#[derive(Debug)]
pub struct ChangeStream {
    client: Arc<Inner>,
    keyspace: String,
    request: LogRequest,
    patience: Duration,
    /// The original request, kept until a node has accepted it. If the keyspace turns out to have
    /// been dropped and created again, the subscription restarts from this request. `None` when
    /// starting from a cursor, which belongs to one particular keyspace.
    origin: Option<Box<Changes>>,
    /// The request again, if it is for all partitions. Only such a stream can go on after a growth.
    whole: Option<Box<Changes>>,
    plan: Plan,
    merge: Option<Merge>,
    /// Whether to skip the events that are marked `again`.
    once: bool,
    /// Rotates the choice of replica, so that consumers spread over the nodes.
    turn: usize,
    readers: BTreeMap<StreamId, Reader>,
    sender: mpsc::Sender<Message>,
    messages: mpsc::Receiver<Message>,
    /// The position and the watermark of each partition, as far as the consumer has seen them.
    places: BTreeMap<u32, (Place, Stamp)>,
    /// For each partition, the time of the newest event before the position. Checkpoints store it.
    newest: BTreeMap<u32, Newest>,
    /// The details of the last change that was returned.
    info: EventInfo,
    /// By partition, the first offset of an append that has been returned only in part.
    open_appends: BTreeMap<u32, u64>,
    /// The partitions whose end the consumer has not reached yet. `None` once
    /// [`StreamItem::CaughtUp`] has been returned.
    behind: Option<BTreeSet<u32>>,
    /// The last watermark that was returned.
    watermark: Stamp,
    /// The rest of the snapshot, which is returned before any change.
    snapshot: Option<Snapshot>,
    /// Batches and gaps that have arrived, and that the consumer has not taken yet.
    ready: VecDeque<Ready>,
    /// Whether the consumer has taken an event since the stream last waited for the nodes.
    has_taken: bool,
    /// When the last call of `step` ended. `None` while a step is waiting, or if the consumer
    /// cancelled it.
    stepped_at: Option<Instant>,
    /// How long the first event may wait for the start offsets of other partitions. `None` once
    /// that wait has happened.
    starts_wait: Option<Duration>,
    ended: bool,
}

/// A batch or a gap that waits for the consumer.
#[derive(Debug)]
enum Ready {
    Batch {
        partition: u32,
        events: std::vec::IntoIter<LogEvent>,
        next: u64,
        end: u64,
        up_to: Stamp,
        /// Dropped when the consumer has taken the whole item that this batch came in, which lets
        /// the reader fetch another item.
        _turn: Option<Arc<Turn>>,
    },
    Gap {
        partition: u32,
        from: u64,
        to: u64,
    },
}

impl ChangeStream {
    /// Subscribes to the keyspace with this id, and waits until the start is known in every
    /// partition.
    pub(super) async fn open(
        wanted: Changes,
        id: u64,
        partitions: &[u32],
        snapshot: Option<Snapshot>,
    ) -> Result<Self, ClientError> {
        let origin = (!matches!(wanted.start, Start::Cursor(_))).then(|| Box::new(wanted.clone()));
        let whole = wanted.partitions.is_none().then(|| Box::new(wanted.clone()));
        let Changes {
            client, keyspace, start, newest_ms, ordered, once, request, patience, ..
        } = wanted;
        let from: Vec<_> = partitions.iter().map(|&it| (it, start.in_partition(it))).collect();
        // The channel holds one message; further messages wait in their reader tasks.
        let (sender, messages) = mpsc::channel(1);
        let place = |from| match from {
            LogFrom::Earliest => Place::Earliest,
            LogFrom::Latest | LogFrom::Stamp(_) => Place::Sought,
            LogFrom::Offset(offset)
            | LogFrom::Checked { offset, .. }
            | LogFrom::Stored { offset, .. } => Place::At(offset),
        };
        let mut stream = Self {
            plan: Plan::new(client.origin.now(), &from),
            stepped_at: Some(client.origin.now()),
            origin,
            whole,
            merge: ordered.then(|| Merge::new(partitions)),
            once,
            turn: client.next_turn(),
            client,
            keyspace,
            request: LogRequest { keyspace: id, ..request },
            patience,
            readers: BTreeMap::new(),
            sender,
            messages,
            places: from.iter().map(|&(it, from)| (it, (place(from), Stamp::ZERO))).collect(),
            newest: partitions.iter().map(|it| (*it, Newest(newest_ms.get(it).copied()))).collect(),
            info: EventInfo::default(),
            open_appends: BTreeMap::new(),
            behind: Some(partitions.iter().copied().collect()),
            watermark: Stamp::ZERO,
            snapshot: None,
            ready: VecDeque::new(),
            has_taken: false,
            starts_wait: Some(STARTS_WAIT),
            ended: false,
        };
        for (partition, newest) in &stream.newest {
            stream.plan.set_newest(*partition, *newest);
        }
        // Read a single partition from the local node if there is one: a node's indexers open more
        // such subscriptions than its connections have streams for.
        if let Some(local) = stream.client.routing().local().filter(|_| stream.places.len() == 1) {
            stream.plan.prefer(local);
        }
        while !stream.is_placed() {
            stream.step().await?;
        }
        // A stream that has moved on to a later keyspace of this name has a snapshot of that one.
        if stream.request.keyspace == id {
            stream.snapshot = snapshot;
        }
        Ok(stream)
    }

    /// Begins with a gap in these partitions, because the consumer has read events there that a
    /// promoted standby lacks. The gaps name no offsets: the logs have holes for those events.
    pub(super) fn report_losses(&mut self, partitions: &[u32]) {
        for &partition in partitions.iter().rev() {
            if let Some(&(Place::At(offset), _)) = self.places.get(&partition) {
                self.ready.push_front(Ready::Gap { partition, from: offset, to: offset });
            }
        }
    }

    /// Like [`Self::next_item`], but skips every item that is not an event. Prefer `next_item`,
    /// because new kinds of items will appear only there. Cancel-safe.
    ///
    /// # Errors
    /// The same as for [`Self::next_item`].
    pub async fn next(&mut self) -> Result<Option<ChangesEvent>, ClientError> {
        loop {
            match self.next_item().await? {
                Some(StreamItem::Event(event)) => return Ok(Some(event)),
                Some(StreamItem::CaughtUp) => {}
                None => return Ok(None),
            }
        }
    }

    /// Waits for the next item. Returns `None` at the end of the stream, which has an end only if
    /// [`follow`](Changes::follow) is off. Cancel-safe.
    ///
    /// # Errors
    /// [`ClientError::PartitionsLost`] if no node could serve some partitions within
    /// [`Changes::patience`]. The subscription stays usable: the next call continues with the other
    /// partitions, and keeps trying the lost ones.
    ///
    /// [`ClientError::Refused`] ends the subscription, for example because the keyspace was
    /// dropped.
    pub async fn next_item(&mut self) -> Result<Option<StreamItem>, ClientError> {
        loop {
            // Check this first, so that a steady flow of events cannot delay `CaughtUp`.
            if self.behind.take_if(|behind| behind.is_empty() && self.snapshot.is_none()).is_some()
            {
                return Ok(Some(StreamItem::CaughtUp));
            }
            if let Some(event) = self.ready() {
                return Ok(Some(StreamItem::Event(event)));
            }
            if let Some(snapshot) = &mut self.snapshot {
                if !snapshot.turn().await? {
                    self.snapshot = None;
                    return Ok(Some(StreamItem::Event(ChangesEvent::SnapshotEnd)));
                }
                continue;
            }
            if self.behind.as_ref().is_some_and(BTreeSet::is_empty) {
                continue;
            }
            if self.ended || self.plan.is_done() {
                return Ok(None);
            }
            self.step().await?;
            if let Some(wait) = self.starts_wait.take_if(|_| !self.ready.is_empty()) {
                tokio::time::timeout(wait, self.find_starts()).await.unwrap_or(Ok(()))?;
                self.stepped_at = Some(self.client.origin.now());
            }
        }
    }

    /// Returns details of the last [`Change`] that was returned: its revision, whether it is an
    /// expiry, and whether it ends its append.
    ///
    /// The events of an append are consecutive in their partition, but events of other partitions
    /// may be returned between them. With [`Changes::only`], the last event of an append may be
    /// filtered out.
    pub fn info(&self) -> EventInfo {
        self.info
    }

    /// By partition, the first offset of an append that has been returned only in part.
    pub(crate) fn open_appends(&self) -> &BTreeMap<u32, u64> {
        &self.open_appends
    }

    /// Waits until the cursor has an offset for every partition. A consumer that resumes from such
    /// a cursor is told if retention has dropped events in any of them.
    async fn find_starts(&mut self) -> Result<(), ClientError> {
        let is_open = |(place, _): &(Place, Stamp)| matches!(place, Place::Earliest);
        while self.places.values().any(is_open) && !self.plan.is_done() {
            self.step().await?;
        }
        Ok(())
    }

    /// Returns the results of [`Self::next`] as a [`Stream`]. After that stream is dropped,
    /// [`Self::checkpoint`] covers everything that it has returned.
    pub fn stream(&mut self) -> impl Stream<Item = Result<ChangesEvent, ClientError>> + Unpin {
        Box::pin(futures_util::stream::unfold(self, |changes| async move {
            Some((changes.next().await.transpose()?, changes))
        }))
    }

    /// Returns the next event if it has already arrived, without waiting. Useful for consumers that
    /// work in batches.
    pub fn ready(&mut self) -> Option<ChangesEvent> {
        if let Some(snapshot) = &mut self.snapshot {
            self.has_taken = true;
            let is_wanted = |(partition, _): &(u32, Row)| {
                self.places.contains_key(partition) && self.request.action != Some(Action::Delete)
            };
            let row = std::iter::from_fn(|| snapshot.ready()).find(is_wanted);
            return row.map(|(_, row)| ChangesEvent::Snapshot(row));
        }
        loop {
            match self.ready.front_mut()? {
                Ready::Batch { partition, events, next, end, up_to, .. } => {
                    let place = self.places.get_mut(partition).expect("the plan has it");
                    let newest = self.newest.get_mut(partition).expect("the plan has it");
                    let from = if let Place::At(offset) = place.0 { offset } else { 0 };
                    if let Some(event) = events.next() {
                        newest.pass_event(from, &event);
                        self.has_taken = true;
                        place.0 = Place::At(event.offset + 1);
                        let is_skipped = |it: &LogEvent| self.once && it.marks.0.has(Marks::AGAIN);
                        if is_skipped(&event) {
                            continue;
                        }
                        // A consumer may stop after this event. If it stayed before the locks or
                        // hidden events that end the log, their removal would look like a gap.
                        if end <= next && events.as_slice().iter().all(is_skipped) {
                            newest.pass_batch(event.offset + 1, (*next, *end, *up_to));
                            place.0 = Place::At(*next);
                            *events = Vec::new().into_iter();
                        }
                        self.info = EventInfo::of(&event.version);
                        if self.info.ends_append {
                            self.open_appends.remove(partition);
                        } else {
                            self.open_appends.entry(*partition).or_insert(event.offset);
                        }
                        return Some(ChangesEvent::Change(Change::new(*partition, event)));
                    }
                    newest.pass_batch(from, (*next, *end, *up_to));
                    *place = (Place::At(*next), place.1.max(*up_to));
                    if let Some(behind) = self.behind.as_mut().filter(|_| end <= next) {
                        behind.remove(partition);
                    }
                    self.ready.pop_front();
                    if let Some(watermark) = self.new_watermark() {
                        return Some(ChangesEvent::Watermark(watermark));
                    }
                }
                &mut Ready::Gap { partition, from, to } => {
                    self.places.get_mut(&partition).expect("the plan has it").0 = Place::At(to);
                    self.newest.insert(partition, Newest::default());
                    self.open_appends.remove(&partition);
                    self.ready.pop_front();
                    return Some(ChangesEvent::Gap { partition, from, to });
                }
            }
        }
    }

    /// Returns only the offsets of [`Self::checkpoint`]. To continue later, store the checkpoint
    /// instead.
    pub fn cursor(&self) -> LogCursor {
        let offset = |(partition, (place, _)): (&u32, &(Place, Stamp))| match place {
            Place::At(offset) => Some((*partition, *offset)),
            Place::Earliest | Place::Sought => None,
        };
        let offsets = self.places.iter().filter_map(offset).collect();
        let snapshot = self.snapshot.as_ref().map(Snapshot::place);
        LogCursor { keyspace: self.request.keyspace, offsets, snapshot }
    }

    /// Returns the position after everything that this stream has returned. To continue later, pass
    /// it to [`Changes::resume`], which also detects whether a log was lost in the meantime.
    pub fn checkpoint(&self) -> Checkpoint {
        let known = self.newest.iter().filter_map(|(partition, it)| Some((*partition, it.0?)));
        Checkpoint { cursor: self.cursor(), newest_ms: known.collect() }
    }

    /// The partitions that this subscription reads.
    pub(crate) fn partitions(&self) -> Vec<u32> {
        self.places.keys().copied().collect()
    }

    /// Whether every start offset that has to be looked up is known.
    fn is_placed(&self) -> bool {
        self.places.values().all(|(place, _)| !matches!(place, Place::Sought))
    }

    /// Returns the lowest watermark of all partitions, if it has advanced and the consumer asked
    /// for watermarks.
    fn new_watermark(&mut self) -> Option<Stamp> {
        let least = self.places.values().map(|(_, up_to)| *up_to).min()?;
        let is_news = self.request.watermarks && self.watermark < least;
        is_news.then(|| {
            self.watermark = least;
            least
        })
    }

    /// Waits for a message or a timeout, and handles it. First tells the plan how long the consumer
    /// was away since the last step. Cancel-safe.
    async fn step(&mut self) -> Result<(), ClientError> {
        if let Some(last) = self.stepped_at.take() {
            self.plan.handle_absence(self.client.origin.now().saturating_duration_since(last));
        }
        let stepped = self.advance().await;
        self.stepped_at = Some(self.client.origin.now());
        stepped
    }

    async fn advance(&mut self) -> Result<(), ClientError> {
        if let Some(paused) = self.merge.as_mut().and_then(Merge::poll_paused) {
            self.plan.pause(self.client.origin.now(), paused);
        } else if let Ok(message) = self.messages.try_recv() {
            return self.take(message);
        }
        if self.plan.is_denied() {
            // This may begin the stream anew, and the caller may then have all that it waits for.
            return self.check_keyspace().await;
        }
        let now = self.client.origin.now();
        // Time that the consumer spent on its events must not count as silence of the nodes.
        let has_paused = std::mem::take(&mut self.has_taken);
        for (stream, reader) in &mut self.readers {
            if reader.has_progressed() || has_paused {
                self.plan.handle_progress(now, *stream);
            }
        }
        self.proceed();
        let before = self.ready.len();
        self.collect(None);
        if before < self.ready.len() || self.plan.is_done() {
            return Ok(());
        }
        if let Some((partitions, problem)) = self.plan.take_lost(now, self.patience) {
            return Err(ClientError::PartitionsLost { partitions, problem });
        }
        let wake = [self.plan.poll_timeout(), self.plan.lost_at(self.patience)];
        let wake = wake.into_iter().flatten().min();
        let origin = self.client.origin;
        tokio::select! {
            biased;
            message = self.messages.recv() => {
                self.take(message.expect("this has a sender too"))
            }
            () = sleep_until(origin.absolute(wake.unwrap_or(now))), if wake.is_some() => Ok(()),
        }
    }

    /// Lets the plan decide what to do next, and carries out its actions.
    fn proceed(&mut self) {
        let inner = &self.client;
        let routing = inner.routing();
        let homes = routing.all_homes(&self.keyspace);
        if homes.is_empty() {
            // The last refresh coincided with a change of the ring, and found no routing table for
            // the keyspace.
            inner.request_refresh();
        }
        let health = |node| routing.health(node, inner.nodes.is_cooling(node));
        let nodes = Nodes { homes: &homes, health: &health, turn: self.turn };
        self.plan.proceed(self.client.origin.now(), &nodes);
        let source = |stream, node| Source {
            client: inner.clone(),
            stream,
            node,
            messages: self.sender.clone(),
        };
        while let Some(action) = self.plan.poll_action() {
            match action {
                PlanAction::Read { stream, node, partitions, rounds } => {
                    let checked = |(it, from)| (it, self.plan.checked(it, from));
                    let request = LogRequest {
                        partitions: partitions.into_iter().map(checked).collect(),
                        watermarks: self.request.watermarks || self.merge.is_some(),
                        ..self.request.clone()
                    };
                    let reader = Reader::start(source(stream, node), request, rounds);
                    self.readers.insert(stream, reader);
                }
                PlanAction::Look { stream, node, partitions } => {
                    reader::look(source(stream, node), self.request.keyspace, &partitions);
                }
                PlanAction::Close { stream } => {
                    self.readers.remove(&stream);
                }
            }
        }
    }

    /// Passes a message from a reader to the plan, and queues the resulting batches and gaps.
    fn take(&mut self, message: Message) -> Result<(), ClientError> {
        let now = self.client.origin.now();
        let mut turn = None;
        match message {
            Message::Item { stream, item, turn: its } => {
                turn = Some(Arc::new(its));
                self.origin.take_if(|_| !matches!(item, LogItem::Error(_)));
                if let LogItem::Error(error) | LogItem::Refused { error, .. } = &item
                    && error.code == ErrorCode::NotHome
                {
                    // The partition has moved.
                    self.client.request_refresh();
                }
                if let Err(error) = self.plan.handle_item(now, stream, item) {
                    return Err(self.end(ClientError::Refused(error)));
                }
            }
            Message::Lost { stream, problem } => {
                tracing::debug!(keyspace = %self.keyspace, %problem, "a subscription moves");
                self.client.request_refresh();
                self.plan.handle_lost(now, stream, problem);
            }
            Message::Ends { stream, node, ends } => {
                self.plan.handle_ends(now, stream, node, &ends);
            }
        }
        self.collect(turn.as_ref());
        Ok(())
    }

    /// Returns the next batch or gap of the plan, through the merge if the stream is ordered.
    fn poll_news(&mut self) -> Option<News> {
        let Some(merge) = &mut self.merge else { return self.plan.poll_news() };
        while let Some(news) = self.plan.poll_news() {
            merge.push(news);
        }
        merge.pop(|partition| self.plan.has_ended(partition))
    }

    /// Moves the plan's batches and gaps to the consumer's queue. Each batch with events holds on
    /// to `turn` until it is consumed.
    fn collect(&mut self, turn: Option<&Arc<Turn>>) {
        while let Some(news) = self.poll_news() {
            self.ready.push_back(match news {
                News::Batch(LogBatch { partition, events, next, end, up_to }) => {
                    let stamps = events.iter().map(|event| event.version.stamp.0);
                    self.client.session.observe_newest(stamps);
                    let place = self.places.get_mut(&partition).expect("the plan has it");
                    if let Place::Sought | Place::Earliest = place.0 {
                        // Record the offset now, so that a consumer that resumes before these
                        // events is told if they have been dropped.
                        let first = events.first().map_or(next, |event| event.offset);
                        place.0 = Place::At(first);
                    }
                    // Empty batches must not hold up the reader: many of them can pile up while the
                    // subscription waits for its start offsets.
                    let turn = turn.filter(|_| !events.is_empty()).cloned();
                    let events = events.0.into_iter();
                    let up_to = up_to.0;
                    Ready::Batch { partition, events, next, end, up_to, _turn: turn }
                }
                News::Gap { partition, from, to } => {
                    let place = self.places.get_mut(&partition).expect("the plan has it");
                    if let Place::Earliest = place.0 {
                        // A consumer that asked for the earliest event has missed nothing, so it
                        // gets no gap.
                        place.0 = Place::At(to);
                        continue;
                    }
                    Ready::Gap { partition, from, to }
                }
            });
        }
    }

    /// Handles a node's claim that the keyspace does not exist, by refreshing the list of
    /// keyspaces. Ends the subscription if the keyspace is really gone.
    async fn check_keyspace(&mut self) -> Result<(), ClientError> {
        let inner = &self.client;
        inner.find_keyspace(&self.keyspace).await?;
        let id = inner.routing().logs(&self.keyspace).map(|(id, _)| id);
        let is_there = id == Some(self.request.keyspace);
        if let Some(origin) = self.origin.clone().filter(|_| id.is_some() && !is_there) {
            // The keyspace was dropped and created again before the subscription began, and the
            // client's list was out of date. Subscribe to the new keyspace.
            *self = origin.into_future().await?;
            return Ok(());
        }
        if let Some((id, whole)) = id.filter(|_| !is_there).zip(self.whole.clone())
            && let Some(ancestor) = inner.ancestor(id, self.request.keyspace).await?
            && inner
                .routing()
                .logs(&self.keyspace)
                .is_some_and(|(_, count)| ancestor.partitions < count)
        {
            *self = whole.resume(self.checkpoint()).into_future().await?;
            return Ok(());
        }
        match self.plan.take_denied() {
            Some(error) if !is_there => Err(self.end(ClientError::Refused(error))),
            _ => Ok(()),
        }
    }

    /// Ends the subscription, and returns `error` for the caller to pass on.
    fn end(&mut self, error: ClientError) -> ClientError {
        self.readers.clear();
        self.ended = true;
        error
    }
}
