//! [`PlannedStream`]: a task's subscription to logs. The client library's [`Plan`] decides at which
//! replicas it reads, and this file stands in for the library's streams.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_channel::mpsc::UnboundedReceiver;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, StreamExt};
use starling_client_core::plan::{Action as PlanAction, News, Nodes, Plan, StreamId};
use starling_client_core::{Instant, Newest};
use starling_clock::{NodeId, Stamp};
use starling_core::Keyspace;
use starling_event::Marks;
use starling_index::{Change, ChangeStream, Error, Item, Start, Subscription};
use starling_wire::codec::Blob;
use starling_wire::{
    Action, Attributes, ERASED_HEADER, LogBatch, LogEvent, LogFrom, LogItem, LogRequest,
};

use super::link::Link;

/// How long a node may take to say where its logs end.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);

/// See the module documentation.
pub(super) struct PlannedStream {
    link: Rc<Link>,
    source: Arc<Keyspace>,
    /// What to ask each node for, besides the partitions.
    request: LogRequest,
    plan: Plan,
    readers: Vec<Reader>,
    /// By partition.
    positions: BTreeMap<u32, Position>,
    /// The batches and gaps that have not been returned completely.
    ready: VecDeque<News>,
    /// The last watermark that was returned.
    watermark: Stamp,
}

/// How far a partition has been returned.
#[derive(Clone, Copy, Default)]
struct Position {
    /// `None` until the start has been looked up.
    next: Option<u64>,
    newest: Newest,
    watermark: Stamp,
}

/// One subscription at one node.
struct Reader {
    stream: StreamId,
    node: NodeId,
    items: UnboundedReceiver<LogItem>,
    /// Set if the plan only wants to know where the node's logs end.
    look: Option<Look>,
}

struct Look {
    deadline: Instant,
    /// The ends that have arrived, each with its partition.
    ends: Vec<(u32, u64)>,
}

/// Reads the text of [`ChangeStream::checkpoint`]: the offset, and then the newest time if it is known.
fn parse_checkpoint(text: &str) -> Position {
    let mut numbers =
        text.split(' ').map(|number| number.parse().expect("a checkpoint has numbers"));
    Position { next: numbers.next(), newest: Newest(numbers.next()), ..Position::default() }
}

impl PlannedStream {
    pub(super) async fn open(link: Rc<Link>, wanted: Subscription) -> Result<Self, Error> {
        let (from, position) = match &wanted.start {
            Start::Latest => (LogFrom::Latest, Position::default()),
            Start::Stamp(stamp) => (LogFrom::Stamp((*stamp).into()), Position::default()),
            Start::Checkpoint(text) => {
                let position = parse_checkpoint(text);
                (LogFrom::Offset(position.next.expect("a checkpoint has an offset")), position)
            }
        };
        let starts: Vec<_> = wanted.partitions.iter().map(|&partition| (partition, from)).collect();
        let mut plan = Plan::new(link.library_now(), &starts);
        if let [only] = wanted.partitions[..] {
            plan.set_newest(only, position.newest);
            plan.prefer(link.snapshot().node);
        }
        let request = LogRequest {
            keyspace: wanted.source.id.0,
            partitions: Vec::new().into(),
            prefix: Blob::default(),
            action: wanted.only_puts.then_some(Action::Put),
            hidden: wanted.with_hidden,
            watermarks: wanted.with_watermarks,
            follow: wanted.follows,
        };
        let mut stream = Self {
            link,
            source: wanted.source,
            request,
            plan,
            readers: Vec::new(),
            positions: wanted.partitions.iter().map(|&partition| (partition, position)).collect(),
            ready: VecDeque::new(),
            watermark: Stamp::ZERO,
        };
        while stream.positions.values().any(|position| position.next.is_none()) {
            stream.step().await?;
        }
        Ok(stream)
    }

    /// Lets the plan decide, and then handles one item or timeout. Cancel-safe.
    async fn step(&mut self) -> Result<(), Error> {
        self.proceed();
        if self.collect_news() || self.plan.is_done() {
            return Ok(());
        }
        if let Some(error) = self.plan.take_denied() {
            return Err(Error::Refused(error));
        }
        if let Some((reader, item)) = self.next_arrival().await {
            self.take(reader, item)?;
        }
        let now = self.link.library_now();
        let is_overdue =
            |reader: &mut Reader| reader.look.as_ref().is_some_and(|look| look.deadline <= now);
        for reader in self.readers.extract_if(.., is_overdue) {
            self.plan.handle_ends(now, reader.stream, reader.node, &[]);
        }
        self.collect_news();
        Ok(())
    }

    fn proceed(&mut self) {
        let (now, snapshot) = (self.link.library_now(), self.link.snapshot());
        let homes_of = |partition| snapshot.homes(&self.source, partition).to_vec();
        let homes: Vec<_> = (0..self.source.partitions()).map(homes_of).collect();
        let health = |node| self.link.health(node);
        let turn = usize::try_from(snapshot.node.0).expect("nodes are few");
        self.plan.proceed(now, &Nodes { homes: &homes, health: &health, turn });
        while let Some(action) = self.plan.poll_action() {
            let mut request = self.request.clone();
            let (stream, node, look) = match action {
                PlanAction::Read { stream, node, partitions, .. } => {
                    let checked =
                        |(partition, from)| (partition, self.plan.checked(partition, from));
                    request.partitions = partitions.into_iter().map(checked).collect();
                    (stream, node, None)
                }
                PlanAction::Look { stream, node, partitions } => {
                    request.partitions =
                        partitions.iter().map(|&it| (it, LogFrom::Latest)).collect();
                    (request.watermarks, request.follow) = (false, false);
                    let deadline = Instant(now.0 + LOOK_TIMEOUT);
                    (stream, node, Some(Look { deadline, ends: Vec::new() }))
                }
                PlanAction::Close { stream } => {
                    self.readers.retain(|reader| reader.stream != stream || reader.look.is_some());
                    continue;
                }
            };
            let items = self.link.subscribe(node, request);
            self.readers.push(Reader { stream, node, items, look });
        }
    }

    /// Waits for an item, and returns it with its reader's place in `readers`. The item is `None` if the
    /// connection is lost. Returns `None` when a timeout is due.
    async fn next_arrival(&mut self) -> Option<(usize, Option<LogItem>)> {
        let looks = self.readers.iter().filter_map(|reader| Some(reader.look.as_ref()?.deadline));
        let wake_at = looks.chain(self.plan.poll_timeout()).min();
        let link = &self.link;
        let mut timer = pin!(async {
            match wake_at {
                Some(wake_at) => link.sleep_until_library(wake_at).await,
                None => std::future::pending().await,
            }
        });
        poll_fn(|context| {
            for (at, reader) in self.readers.iter_mut().enumerate() {
                if let Poll::Ready(item) = reader.items.poll_next_unpin(context) {
                    return Poll::Ready(Some((at, item)));
                }
            }
            timer.poll_unpin(context).map(|()| None)
        })
        .await
    }

    fn take(&mut self, at: usize, item: Option<LogItem>) -> Result<(), Error> {
        let now = self.link.library_now();
        let Reader { stream, node, look, .. } = &mut self.readers[at];
        let has_ended = matches!(item, None | Some(LogItem::End | LogItem::Error(_)));
        match (look, item) {
            (Some(look), Some(LogItem::Batches(batches))) => {
                look.ends.extend(batches.iter().map(|batch| (batch.partition, batch.end)));
            }
            (Some(look), Some(LogItem::End)) => {
                self.plan.handle_ends(now, *stream, *node, &look.ends);
            }
            (Some(_), None | Some(LogItem::Error(_))) => {
                self.plan.handle_ends(now, *stream, *node, &[]);
            }
            (Some(_), Some(LogItem::Gap { .. } | LogItem::Refused { .. })) => {}
            (None, Some(item)) => {
                self.plan.handle_item(now, *stream, item).map_err(Error::Refused)?;
            }
            (None, None) => {
                self.plan.handle_lost(now, *stream, "the connection is lost".to_owned());
            }
        }
        if has_ended {
            self.readers.remove(at);
        }
        Ok(())
    }

    /// Queues the plan's batches and gaps, and returns whether there were any.
    fn collect_news(&mut self) -> bool {
        let known = self.ready.len();
        while let Some(news) = self.plan.poll_news() {
            if let News::Batch(batch) = &news {
                let first = batch.events.first().map_or(batch.next, |event| event.offset);
                self.position(batch.partition).next.get_or_insert(first);
                self.link.session.observe_newest(batch.events.iter().map(|it| it.version.stamp.0));
            }
            self.ready.push_back(news);
        }
        known < self.ready.len()
    }

    fn position(&mut self, partition: u32) -> &mut Position {
        self.positions.get_mut(&partition).expect("the plan reads no other partitions")
    }

    /// Returns the next item if it has arrived, and moves the position past it.
    fn pop_item(&mut self) -> Option<Item> {
        loop {
            let mut batch = match self.ready.pop_front()? {
                News::Batch(batch) => batch,
                News::Gap { partition, to, .. } => {
                    let position = self.position(partition);
                    (position.next, position.newest) = (Some(to), Newest::default());
                    return Some(Item::Gap);
                }
            };
            let LogBatch { partition, next, end, up_to, .. } = batch;
            let position = self.position(partition);
            let from = position.next.unwrap_or_default();
            if !batch.events.is_empty() {
                let event = batch.events.0.remove(0);
                position.newest.pass_event(from, &event);
                position.next = Some(event.offset + 1);
                self.ready.push_front(News::Batch(batch));
                return Some(Item::Change(change_of(partition, event)));
            }
            position.newest.pass_batch(from, (next, end, up_to.0));
            position.next = Some(next);
            position.watermark = position.watermark.max(up_to.0);
            let least = self.positions.values().map(|position| position.watermark).min()?;
            if self.request.watermarks && self.watermark < least {
                self.watermark = least;
                return Some(Item::Watermark(least));
            }
        }
    }
}

fn change_of(partition: u32, LogEvent { offset, key, version, marks }: LogEvent) -> Change {
    let is_put = version.action == Action::Put;
    let attributes = Attributes::decode(&version.attributes).expect("a node has checked them");
    Change {
        partition,
        offset,
        key: key.0,
        stamp: version.stamp.0,
        value: is_put.then_some(version.payload.0),
        is_erased: !is_put && attributes.header(ERASED_HEADER).is_some(),
        is_hidden: marks.0.has(Marks::HIDDEN),
    }
}

impl ChangeStream for PlannedStream {
    fn next(&mut self) -> LocalBoxFuture<'_, Result<Option<Item>, Error>> {
        Box::pin(async {
            loop {
                let item = self.pop_item();
                if item.is_some() || self.plan.is_done() {
                    return Ok(item);
                }
                self.step().await?;
            }
        })
    }

    fn offsets(&self) -> BTreeMap<u32, u64> {
        let known = |(partition, position): (&u32, &Position)| Some((*partition, position.next?));
        self.positions.iter().filter_map(known).collect()
    }

    /// Only indexers ask for it, and each of them reads one partition.
    fn checkpoint(&self) -> String {
        let position = self.positions.values().next().expect("there is a partition");
        let numbers = position.next.into_iter().chain(position.newest.0);
        numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(" ")
    }
}
