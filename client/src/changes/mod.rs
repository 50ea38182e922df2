//! [`Changes`]: the logs of a keyspace as one stream, from whichever nodes have them.
//!
//! Invariants:
//!
//! - Each event arrives once, and those of a partition in the order of its log, whatever becomes of
//!   the nodes, unless the log itself is lost (G7). That, and what has expired, is named
//!   ([`ChangesEvent::Gap`]).
//! - The consumer sets the pace. What it does not take stays on the nodes: of each stream, only the
//!   item that it is reading and the next one are here.
//!
//! `plan.rs` decides where to read, `reader.rs` reads. `merge.rs` holds back events to order them.

mod checkpoint;
mod cursor;
mod merge;
mod plan;
mod reader;
mod snapshot;

use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use starling_clock::Stamp;
use starling_event::{Marks, Partitioning};
use starling_wire::codec::List;
use starling_wire::{
    Action, ErrorCode, KEY_SIZE_MAX, LogBatch, LogEvent, LogFrom, LogItem, LogRequest, WireError,
};
use tokio::sync::mpsc;
use tokio::time::sleep_until;

use crate::client::Client;
use crate::error::ClientError;
use crate::event::{Row, Version};
use crate::time;
use merge::Merge;
use plan::{Action as PlanAction, News, Nodes, Plan, StreamId};
use reader::{Message, Reader, Turn};

pub use checkpoint::Checkpoint;
use checkpoint::Newest;
pub use cursor::{LogCursor, ParseLogCursorError, SnapshotPlace};
use snapshot::Snapshot;

/// Where to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// At the oldest event that is kept.
    Earliest,
    /// After the newest event.
    Latest,
    /// With the present value of each key, then everything that changes. For consumers that begin a
    /// copy of the keyspace, the first time or after a gap: it does not depend on how long events
    /// are kept.
    Snapshot,
    /// Where another subscription was: see [`ChangeStream::cursor`].
    Cursor(LogCursor),
    /// At the first event with this stamp or a later one, in each partition.
    Stamp(Stamp),
}

impl From<LogCursor> for Start {
    fn from(cursor: LogCursor) -> Self {
        Self::Cursor(cursor)
    }
}

impl From<Stamp> for Start {
    fn from(stamp: Stamp) -> Self {
        Self::Stamp(stamp)
    }
}

/// An event in the log of its partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The partition of the key.
    pub partition: u32,
    /// Its place in the log of the partition, the same at every node. Grows, with gaps where a
    /// filter applies.
    pub offset: u64,
    /// The key.
    pub key: Bytes,
    /// The event.
    pub version: Version,
    /// It is out of stamp order: the log had already passed its stamp.
    pub late: bool,
    /// The log already had a newer event of the key, or this very value from the same write. Only
    /// with [`Changes::with_hidden`].
    pub hidden: bool,
    /// An event of the same write is before it in the log, because the write was repeated or got a
    /// new stamp. To process each write once, skip changes that have this, and subscribe
    /// [with hidden ones](Changes::with_hidden): the first event of a write may be one. To maintain
    /// the value of each key, ignore it.
    pub again: bool,
}

impl Change {
    fn new(partition: u32, event: LogEvent) -> Self {
        let LogEvent { offset, key, version, marks } = event;
        Self {
            partition,
            offset,
            key: key.0,
            version: version.into(),
            late: marks.0.has(Marks::LATE),
            hidden: marks.0.has(Marks::HIDDEN),
            again: marks.0.has(Marks::AGAIN),
        }
    }
}

/// What a subscription returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangesEvent {
    /// An event.
    Change(Change),
    /// The value of a key when it was read, before all changes. Only with [`Start::Snapshot`]. A
    /// change that was made meanwhile comes again, under the same stamp or followed by it.
    Snapshot(Row),
    /// All values have arrived, and changes follow.
    SnapshotEnd,
    /// All events up to this stamp have arrived, from all partitions of the subscription, if they
    /// were acknowledged at quorum without [`late`](crate::Written::late) or
    /// [`superseded`](crate::Written::superseded). Others may still come, even without a
    /// [`late`](Change::late) mark. Only with [`Changes::watermarks`].
    Watermark(Stamp),
    /// Retention has dropped the events of a partition from offset `from` up to `to`, exclusive;
    /// the subscription continues at `to` ([G8]).
    ///
    /// If the two are equal, the log was lost with the disks that had it, and has gone on from `to`.
    /// Events may be missing, and offsets from there on come again, with other events.
    ///
    /// [G8]: https://github.com/starling-db/starling/blob/main/GUARANTEES.md#g8-gap
    Gap {
        /// The partition.
        partition: u32,
        /// Where the consumer was.
        from: u64,
        /// The oldest event that is kept.
        to: u64,
    },
}

/// Selects changes of a keyspace. Await it to subscribe.
#[derive(Clone, Debug)]
#[must_use = "nothing is subscribed to until it is awaited"]
pub struct Changes {
    client: Client,
    keyspace: String,
    start: Start,
    /// Those of a checkpoint.
    newest_ms: BTreeMap<u32, u64>,
    partitions: Option<Vec<u32>>,
    ordered: bool,
    request: LogRequest,
    patience: Duration,
}

impl Changes {
    pub(crate) fn new(client: Client, keyspace: String) -> Self {
        let request = LogRequest {
            keyspace: 0,
            partitions: List::default(),
            prefix: Bytes::new().into(),
            action: None,
            hidden: false,
            watermarks: false,
            follow: true,
        };
        let patience = client.inner.config.request_timeout;
        Self {
            client,
            keyspace,
            start: Start::Latest,
            newest_ms: BTreeMap::new(),
            partitions: None,
            ordered: false,
            request,
            patience,
        }
    }

    /// Where to start: a [`Start`], a [`LogCursor`] or a [`Stamp`]. Default: [`Start::Latest`],
    /// which includes everything that is written after the subscription was awaited.
    pub fn from(mut self, start: impl Into<Start>) -> Self {
        self.start = start.into();
        self.newest_ms.clear();
        self
    }

    /// Starts where another subscription was: see [`ChangeStream::checkpoint`].
    pub fn resume(mut self, checkpoint: Checkpoint) -> Self {
        (self.start, self.newest_ms) = (Start::Cursor(checkpoint.cursor), checkpoint.newest_ms);
        self
    }

    /// Only these partitions, to share the work with other consumers. Default: all.
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = u32>) -> Self {
        self.partitions = Some(partitions.into_iter().collect());
        self
    }

    /// Only keys with this prefix.
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.request.prefix = prefix.into().into();
        self
    }

    /// Only puts, or only deletes.
    pub fn only(mut self, action: Action) -> Self {
        self.request.action = Some(action);
        self
    }

    /// Includes late events of keys that already have a newer one in the log, and repetitions. A
    /// consumer that maintains the value of each key must then compare stamps.
    pub fn with_hidden(mut self) -> Self {
        self.request.hidden = true;
        self
    }

    /// Returns the events of all partitions in stamp order, as far as
    /// [watermarks](ChangesEvent::Watermark) vouch for them. Each waits for the slowest partition,
    /// usually some 100 ms, and about 64 MiB of them may wait in memory.
    ///
    /// Without [`follow`](Self::follow), partitions end at slightly different times, so a stream
    /// that continues from the last cursor may begin with slightly older events.
    pub fn ordered(mut self) -> Self {
        self.ordered = true;
        self
    }

    /// Includes watermarks.
    pub fn watermarks(mut self) -> Self {
        self.request.watermarks = true;
        self
    }

    /// Whether to wait for new events at the ends of the logs. Default: yes.
    ///
    /// If not, the stream ends after all writes that were acknowledged on time before it began.
    /// That takes a majority of the replicas; without one, it fails with
    /// [`ClientError::PartitionsLost`].
    pub fn follow(mut self, follow: bool) -> Self {
        self.request.follow = follow;
        self
    }

    /// How long to look for a node that has a partition before reporting it as lost. Default:
    /// `request_timeout` of the client.
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// Subscribes, and waits until the start is known in every partition.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if there is no such keyspace or partition,
    /// [`ClientError::OtherKeyspace`] if the cursor does not belong to the keyspace,
    /// [`ClientError::PartitionsLost`] if the start has to be looked up and no node has a
    /// partition.
    pub async fn subscribe(self) -> Result<ChangeStream, ClientError> {
        let origin = (!matches!(self.start, Start::Cursor(_))).then(|| Box::new(self.clone()));
        let Self { client, keyspace, start, newest_ms, partitions, ordered, mut request, patience } =
            self;
        let inner = &client.inner;
        if inner.routing().logs(&keyspace).is_none() {
            inner.find_keyspace(&keyspace).await?;
        }
        let routing = inner.routing();
        let Some((id, count)) = routing.logs(&keyspace) else {
            let problem = format!(
                "no such keyspace: {keyspace:?}; create it first (starling keyspace create)"
            );
            return refuse(ErrorCode::KeyspaceUnknown, problem);
        };
        if request.prefix.len() > KEY_SIZE_MAX {
            return refuse(ErrorCode::KeyTooLarge, "the prefix is longer than a key can be");
        }
        let mut wanted = partitions.unwrap_or_else(|| (0..count).collect());
        wanted.sort_unstable();
        wanted.dedup();
        if wanted.last().is_none_or(|last| count <= *last) {
            let problem = format!("keyspace {keyspace:?} has partitions 0 to {}", count - 1);
            return refuse(ErrorCode::OutOfBounds, problem);
        }
        request.keyspace = id;
        let from: Vec<_> = match &start {
            Start::Earliest => wanted.iter().map(|&it| (it, LogFrom::Earliest)).collect(),
            Start::Latest | Start::Snapshot => {
                wanted.iter().map(|&it| (it, LogFrom::Latest)).collect()
            }
            Start::Stamp(at) => {
                wanted.iter().map(|&it| (it, LogFrom::Stamp((*at).into()))).collect()
            }
            Start::Cursor(cursor) if cursor.keyspace != id => {
                return Err(ClientError::OtherKeyspace { keyspace });
            }
            Start::Cursor(cursor) => {
                let from = |partition: &u32| match cursor.offsets.get(partition) {
                    Some(offset) => LogFrom::Offset(*offset),
                    None => LogFrom::Earliest,
                };
                wanted.iter().map(|it| (*it, from(it))).collect()
            }
        };
        let place = match start {
            Start::Snapshot => Some(SnapshotPlace::default()),
            Start::Cursor(cursor) => cursor.snapshot,
            Start::Earliest | Start::Latest | Start::Stamp(_) => None,
        };
        let snapshot =
            place.map(|place| Snapshot::new(&client, &keyspace, request.prefix.0.clone(), place));
        let mut stream = ChangeStream::new(client, (keyspace, count), (request, &from), patience);
        stream.origin = origin;
        for (partition, newest) in &mut stream.newest {
            *newest = Newest(newest_ms.get(partition).copied());
            stream.plan.set_newest(*partition, *newest);
        }
        stream.merge = ordered.then(|| Merge::new(&wanted));
        while !stream.is_placed() {
            stream.step().await?;
        }
        stream.snapshot = snapshot;
        Ok(stream)
    }
}

impl IntoFuture for Changes {
    type Output = Result<ChangeStream, ClientError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.subscribe())
    }
}

fn refuse<T>(code: ErrorCode, problem: impl Into<String>) -> Result<T, ClientError> {
    Err(ClientError::Refused(WireError::new(code, problem)))
}

/// Short, because a partition that is lost must not hold up the others.
const STARTS_WAIT: Duration = Duration::from_millis(200);

/// How far the consumer is in a partition.
#[derive(Clone, Copy, Debug)]
enum Place {
    /// At whatever is the earliest event.
    Earliest,
    /// Not known yet.
    Sought,
    At(u64),
}

/// A subscription to the logs of a keyspace. It reads each partition at one of its home replicas,
/// and continues at another one if that fails or lags behind.
#[derive(Debug)]
pub struct ChangeStream {
    client: Client,
    keyspace: String,
    /// How many the keyspace has.
    partitions: u32,
    request: LogRequest,
    patience: Duration,
    /// What was asked for, as long as that could mean a new keyspace of the same name.
    origin: Option<Box<Changes>>,
    plan: Plan,
    merge: Option<Merge>,
    /// Spreads consumers over the nodes.
    turn: usize,
    readers: BTreeMap<StreamId, Reader>,
    sender: mpsc::Sender<Message>,
    messages: mpsc::Receiver<Message>,
    /// The place and the watermark of each partition, as the consumer knows them.
    places: BTreeMap<u32, (Place, Stamp)>,
    /// How new the events before those places are.
    newest: BTreeMap<u32, Newest>,
    /// The last watermark that was returned.
    watermark: Stamp,
    /// The values that are still to come, before everything else.
    snapshot: Option<Snapshot>,
    /// What has arrived and was not taken.
    ready: VecDeque<Ready>,
    /// The consumer has taken something since it last waited.
    has_taken: bool,
    /// How long the first event may wait for the starts of other partitions.
    starts_wait: Option<Duration>,
    ended: bool,
}

#[derive(Debug)]
enum Ready {
    Batch {
        partition: u32,
        events: std::vec::IntoIter<LogEvent>,
        next: u64,
        end: u64,
        up_to: Stamp,
        /// Lets the stream continue when the consumer has all of its item.
        _turn: Option<Arc<Turn>>,
    },
    Gap {
        partition: u32,
        from: u64,
        to: u64,
    },
}

impl ChangeStream {
    fn new(
        client: Client,
        (keyspace, partitions): (String, u32),
        (request, from): (LogRequest, &[(u32, LogFrom)]),
        patience: Duration,
    ) -> Self {
        // One message waits here; those after it wait at their readers.
        let (sender, messages) = mpsc::channel(1);
        let place = |from| match from {
            LogFrom::Earliest => Place::Earliest,
            LogFrom::Latest | LogFrom::Stamp(_) => Place::Sought,
            LogFrom::Offset(offset) | LogFrom::Checked { offset, .. } => Place::At(offset),
        };
        Self {
            plan: Plan::new(time::now(), from),
            origin: None,
            merge: None,
            turn: client.inner.next_turn(),
            client,
            keyspace,
            partitions,
            request,
            patience,
            readers: BTreeMap::new(),
            sender,
            messages,
            places: from.iter().map(|&(it, from)| (it, (place(from), Stamp::ZERO))).collect(),
            newest: from.iter().map(|&(it, _)| (it, Newest::default())).collect(),
            watermark: Stamp::ZERO,
            snapshot: None,
            ready: VecDeque::new(),
            has_taken: false,
            starts_wait: Some(STARTS_WAIT),
            ended: false,
        }
    }

    /// Waits for the next event; `None` after the end, which is only reached without
    /// [`follow`](Changes::follow). Cancel-safe.
    ///
    /// # Errors
    /// [`ClientError::PartitionsLost`] if no node could serve some partitions for
    /// [`Changes::patience`]; other partitions and another call continue. [`ClientError::Refused`]
    /// ends the subscription, for example because the keyspace was dropped.
    pub async fn next(&mut self) -> Result<Option<ChangesEvent>, ClientError> {
        loop {
            if let Some(event) = self.ready() {
                return Ok(Some(event));
            }
            if let Some(snapshot) = &mut self.snapshot {
                if !snapshot.turn().await? {
                    self.snapshot = None;
                    return Ok(Some(ChangesEvent::SnapshotEnd));
                }
                continue;
            }
            if self.ended || self.plan.is_done() {
                return Ok(None);
            }
            self.step().await?;
            if let Some(wait) = self.starts_wait.take_if(|_| !self.ready.is_empty()) {
                tokio::time::timeout(wait, self.find_starts()).await.unwrap_or(Ok(()))?;
            }
        }
    }

    /// Waits until the cursor names every partition, so that it notices what expires in any.
    async fn find_starts(&mut self) -> Result<(), ClientError> {
        let is_open = |(place, _): &(Place, Stamp)| matches!(place, Place::Earliest);
        while self.places.values().any(is_open) && !self.plan.is_done() {
            self.step().await?;
        }
        Ok(())
    }

    /// The results of [`Self::next`] as a [`Stream`]. Once that is dropped, [`Self::cursor`] covers
    /// what it has returned.
    pub fn stream(&mut self) -> impl Stream<Item = Result<ChangesEvent, ClientError>> + Unpin {
        Box::pin(futures_util::stream::unfold(self, |changes| async move {
            Some((changes.next().await.transpose()?, changes))
        }))
    }

    /// The next event, if it has already arrived: for consumers that work in batches.
    pub fn ready(&mut self) -> Option<ChangesEvent> {
        if let Some(snapshot) = &mut self.snapshot {
            self.has_taken = true;
            let partitioning = Partitioning::new("", self.partitions, self.partitions);
            let is_wanted = |(partition, _): &(u32, Row)| {
                self.places.contains_key(partition) && self.request.action != Some(Action::Delete)
            };
            let row = std::iter::from_fn(|| snapshot.ready(partitioning)).find(is_wanted);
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
                        return Some(ChangesEvent::Change(Change::new(*partition, event)));
                    }
                    newest.pass_batch(from, (*next, *end, *up_to));
                    *place = (Place::At(*next), place.1.max(*up_to));
                    self.ready.pop_front();
                    if let Some(watermark) = self.new_watermark() {
                        return Some(ChangesEvent::Watermark(watermark));
                    }
                }
                &mut Ready::Gap { partition, from, to } => {
                    self.places.get_mut(&partition).expect("the plan has it").0 = Place::At(to);
                    self.newest.insert(partition, Newest::default());
                    self.ready.pop_front();
                    return Some(ChangesEvent::Gap { partition, from, to });
                }
            }
        }
    }

    /// Where to continue later. Covers everything that was returned.
    pub fn cursor(&self) -> LogCursor {
        let offset = |(partition, (place, _)): (&u32, &(Place, Stamp))| match place {
            Place::At(offset) => Some((*partition, *offset)),
            Place::Earliest | Place::Sought => None,
        };
        let offsets = self.places.iter().filter_map(offset).collect();
        let snapshot = self.snapshot.as_ref().map(Snapshot::place);
        LogCursor { keyspace: self.request.keyspace, offsets, snapshot }
    }

    /// As [`Self::cursor`], for [`Changes::resume`], which also notices if a log was lost meanwhile.
    pub fn checkpoint(&self) -> Checkpoint {
        let known = self.newest.iter().filter_map(|(partition, it)| Some((*partition, it.0?)));
        Checkpoint { cursor: self.cursor(), newest_ms: known.collect() }
    }

    /// The partitions that it reads.
    pub(crate) fn partitions(&self) -> Vec<u32> {
        self.places.keys().copied().collect()
    }

    /// Whether the cursor names every partition that has to be looked up.
    fn is_placed(&self) -> bool {
        self.places.values().all(|(place, _)| !matches!(place, Place::Sought))
    }

    fn new_watermark(&mut self) -> Option<Stamp> {
        let least = self.places.values().map(|(_, up_to)| *up_to).min()?;
        let is_news = self.request.watermarks && self.watermark < least;
        is_news.then(|| {
            self.watermark = least;
            least
        })
    }

    /// Waits for something to happen, and takes it up. Cancel-safe.
    async fn step(&mut self) -> Result<(), ClientError> {
        if let Some(paused) = self.merge.as_mut().and_then(Merge::poll_paused) {
            self.plan.pause(time::now(), paused);
        } else if let Ok(message) = self.messages.try_recv() {
            return self.take(message);
        }
        if self.plan.is_denied() {
            self.check_keyspace().await?;
        }
        let now = time::now();
        // Nodes are not to blame for a pause that the consumer makes.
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
        tokio::select! {
            biased;
            message = self.messages.recv() => {
                self.take(message.expect("this has a sender too"))
            }
            () = sleep_until(wake.unwrap_or(now)), if wake.is_some() => Ok(()),
        }
    }

    /// Carries out what the plan wants.
    fn proceed(&mut self) {
        let inner = &self.client.inner;
        let routing = inner.routing();
        let homes = routing.all_homes(&self.keyspace);
        let standing = |node| routing.standing(node, inner.nodes.is_cooling(node));
        let nodes = Nodes { homes: &homes, standing: &standing, turn: self.turn };
        self.plan.proceed(time::now(), &nodes);
        while let Some(action) = self.plan.poll_action() {
            match action {
                PlanAction::Read { stream, node, partitions, rounds } => {
                    let checked = |(it, from)| (it, self.plan.checked(it, from));
                    let request = LogRequest {
                        partitions: partitions.into_iter().map(checked).collect(),
                        watermarks: self.request.watermarks || self.merge.is_some(),
                        ..self.request.clone()
                    };
                    let reader =
                        Reader::start(&self.client, stream, node, request, rounds, &self.sender);
                    self.readers.insert(stream, reader);
                }
                PlanAction::Look { stream, node, partitions } => {
                    let keyspace = self.request.keyspace;
                    reader::look(&self.client, stream, node, (keyspace, &partitions), &self.sender);
                }
                PlanAction::Close { stream } => {
                    self.readers.remove(&stream);
                }
            }
        }
    }

    fn take(&mut self, message: Message) -> Result<(), ClientError> {
        let now = time::now();
        let mut turn = None;
        match message {
            Message::Item { stream, item, turn: its } => {
                turn = Some(Arc::new(its));
                self.origin.take_if(|_| !matches!(item, LogItem::Error(_)));
                if let Err(error) = self.plan.handle_item(now, stream, item) {
                    return Err(self.end(ClientError::Refused(error)));
                }
            }
            Message::Lost { stream, problem } => {
                tracing::debug!(keyspace = %self.keyspace, %problem, "a subscription moves");
                self.client.inner.request_refresh();
                self.plan.handle_lost(now, stream, problem);
            }
            Message::Ends { stream, node, ends } => {
                self.plan.handle_ends(now, stream, node, &ends);
            }
        }
        self.collect(turn.as_ref());
        Ok(())
    }

    fn poll_news(&mut self) -> Option<News> {
        let Some(merge) = &mut self.merge else { return self.plan.poll_news() };
        while let Some(news) = self.plan.poll_news() {
            merge.push(news);
        }
        merge.pop(|partition| self.plan.has_ended(partition))
    }

    /// Gets from the plan what the consumer is to have.
    fn collect(&mut self, turn: Option<&Arc<Turn>>) {
        while let Some(news) = self.poll_news() {
            self.ready.push_back(match news {
                News::Batch(LogBatch { partition, events, next, end, up_to }) => {
                    let stamps = events.iter().map(|event| event.version.stamp.0);
                    self.client.inner.observe_newest(stamps);
                    let place = self.places.get_mut(&partition).expect("the plan has it");
                    if let Place::Sought | Place::Earliest = place.0 {
                        // A consumer that resumes before these events learns if they are gone.
                        let first = events.first().map_or(next, |event| event.offset);
                        place.0 = Place::At(first);
                    }
                    // Empty ones may be many, as long as a consumer waits for its start.
                    let turn = turn.filter(|_| !events.is_empty()).cloned();
                    let (events, up_to) = (events.0.into_iter(), up_to.0);
                    Ready::Batch { partition, events, next, end, up_to, _turn: turn }
                }
                News::Gap { partition, from, to } => {
                    let place = self.places.get_mut(&partition).expect("the plan has it");
                    if let Place::Earliest = place.0 {
                        // Who wants the earliest event misses nothing before it.
                        place.0 = Place::At(to);
                        continue;
                    }
                    Ready::Gap { partition, from, to }
                }
            });
        }
    }

    /// A node says that there is no such keyspace: asks for a list.
    async fn check_keyspace(&mut self) -> Result<(), ClientError> {
        let inner = &self.client.inner;
        inner.find_keyspace(&self.keyspace).await?;
        let id = inner.routing().logs(&self.keyspace).map(|(id, _)| id);
        let is_there = id == Some(self.request.keyspace);
        if let Some(origin) = self.origin.clone().filter(|_| id.is_some() && !is_there) {
            // The client had not heard yet that it was dropped and created again.
            *self = origin.into_future().await?;
            return Ok(());
        }
        match self.plan.take_denied() {
            Some(error) if !is_there => Err(self.end(ClientError::Refused(error))),
            _ => Ok(()),
        }
    }

    fn end(&mut self, error: ClientError) -> ClientError {
        self.readers.clear();
        self.ended = true;
        error
    }
}
