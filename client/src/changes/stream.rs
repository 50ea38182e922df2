//! [`ChangeStream`]: carries out the [`Plan`] of a subscription, hands its events to the consumer,
//! and keeps the cursor.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use starling_client_core::plan::{Action as PlanAction, News, Nodes, Plan, StreamId};
use starling_client_core::{Instant, Newest};
use starling_clock::Stamp;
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
    client: Arc<Inner>,
    keyspace: String,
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
    /// About the last change that was returned.
    info: EventInfo,
    /// Where the appends begin of which only some events were returned, by partition.
    open_appends: BTreeMap<u32, u64>,
    /// The partitions whose ends it has not reached yet; `None` once the consumer was told that
    /// there are none.
    behind: Option<BTreeSet<u32>>,
    /// The last watermark that was returned.
    watermark: Stamp,
    /// The values that are still to come, before everything else.
    snapshot: Option<Snapshot>,
    /// What has arrived and was not taken.
    ready: VecDeque<Ready>,
    /// The consumer has taken something since it last waited.
    has_taken: bool,
    /// When the last step ended; `None` while one waits, or if the consumer has cancelled it.
    stepped_at: Option<Instant>,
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
    /// Subscribes to the keyspace with this id, and waits until the start is known in every
    /// partition.
    pub(super) async fn open(
        wanted: Changes,
        id: u64,
        partitions: &[u32],
        snapshot: Option<Snapshot>,
    ) -> Result<Self, ClientError> {
        let origin = (!matches!(wanted.start, Start::Cursor(_))).then(|| Box::new(wanted.clone()));
        let Changes { client, keyspace, start, newest_ms, ordered, request, patience, .. } = wanted;
        let from: Vec<_> = partitions.iter().map(|&it| (it, start.in_partition(it))).collect();
        // One message waits here; those after it wait at their readers.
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
            merge: ordered.then(|| Merge::new(partitions)),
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
        // A node's indexers have more such streams than its connections take.
        if let Some(local) = stream.client.routing().local().filter(|_| stream.places.len() == 1) {
            stream.plan.prefer(local);
        }
        while !stream.is_placed() {
            stream.step().await?;
        }
        stream.snapshot = snapshot;
        Ok(stream)
    }

    /// [`Self::next_item`], skipping all items but events. Prefer that method: new kinds of items
    /// appear only there. Cancel-safe.
    ///
    /// # Errors
    /// As [`Self::next_item`].
    pub async fn next(&mut self) -> Result<Option<ChangesEvent>, ClientError> {
        loop {
            match self.next_item().await? {
                Some(StreamItem::Event(event)) => return Ok(Some(event)),
                Some(StreamItem::CaughtUp) => {}
                None => return Ok(None),
            }
        }
    }

    /// Waits for the next item; `None` after the end, which is only reached without
    /// [`follow`](Changes::follow). Cancel-safe.
    ///
    /// # Errors
    /// [`ClientError::PartitionsLost`] if no node could serve some partitions for
    /// [`Changes::patience`]; other partitions and another call continue. [`ClientError::Refused`]
    /// ends the subscription, for example because the keyspace was dropped.
    pub async fn next_item(&mut self) -> Result<Option<StreamItem>, ClientError> {
        loop {
            // Events that keep coming must not hold it back.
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

    /// The revision of the last [`Change`] that was returned, whether it is an expiry, and
    /// whether it ends its append. The
    /// events of an append come one after the other in their partition, but those of other
    /// partitions may be between them. With [`Changes::only`], the last one may be left out.
    pub fn info(&self) -> EventInfo {
        self.info
    }

    /// Where the appends begin of which only some events were returned, by partition.
    pub(crate) fn open_appends(&self) -> &BTreeMap<u32, u64> {
        &self.open_appends
    }

    /// Waits until the cursor names every partition, so that it notices what expires in any.
    async fn find_starts(&mut self) -> Result<(), ClientError> {
        let is_open = |(place, _): &(Place, Stamp)| matches!(place, Place::Earliest);
        while self.places.values().any(is_open) && !self.plan.is_done() {
            self.step().await?;
        }
        Ok(())
    }

    /// The results of [`Self::next`] as a [`Stream`]. Once that is dropped, [`Self::checkpoint`]
    /// covers what it has returned.
    pub fn stream(&mut self) -> impl Stream<Item = Result<ChangesEvent, ClientError>> + Unpin {
        Box::pin(futures_util::stream::unfold(self, |changes| async move {
            Some((changes.next().await.transpose()?, changes))
        }))
    }

    /// The next event, if it has already arrived: for consumers that work in batches.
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

    /// The offsets of [`Self::checkpoint`]. To continue later, store the checkpoint instead.
    pub fn cursor(&self) -> LogCursor {
        let offset = |(partition, (place, _)): (&u32, &(Place, Stamp))| match place {
            Place::At(offset) => Some((*partition, *offset)),
            Place::Earliest | Place::Sought => None,
        };
        let offsets = self.places.iter().filter_map(offset).collect();
        let snapshot = self.snapshot.as_ref().map(Snapshot::place);
        LogCursor { keyspace: self.request.keyspace, offsets, snapshot }
    }

    /// Where to continue later. Covers everything that was returned. Pass it to
    /// [`Changes::resume`], which also notices if a log was lost meanwhile.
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
            self.check_keyspace().await?;
        }
        let now = self.client.origin.now();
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
        let origin = self.client.origin;
        tokio::select! {
            biased;
            message = self.messages.recv() => {
                self.take(message.expect("this has a sender too"))
            }
            () = sleep_until(origin.absolute(wake.unwrap_or(now))), if wake.is_some() => Ok(()),
        }
    }

    /// Carries out what the plan wants.
    fn proceed(&mut self) {
        let inner = &self.client;
        let routing = inner.routing();
        let homes = routing.all_homes(&self.keyspace);
        if homes.is_empty() {
            // The last refresh met a change of the ring, and found no table for the keyspace.
            inner.request_refresh();
        }
        let standing = |node| routing.standing(node, inner.nodes.is_cooling(node));
        let nodes = Nodes { homes: &homes, standing: &standing, turn: self.turn };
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
                    self.client.session.observe_newest(stamps);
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
        let inner = &self.client;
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
