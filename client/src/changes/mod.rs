//! [`Changes`]: the logs of a keyspace as one stream, from whichever nodes have them.
//!
//! Invariants:
//!
//! - Each event arrives once, and the events of a partition arrive in the order of its log,
//!   whatever happens to the nodes, unless the log itself is lost (G7). A lost log and events past
//!   their retention are reported as a [`ChangesEvent::Gap`].
//! - The consumer sets the pace. Events that it has not asked for stay on the nodes: for each
//!   stream, the client holds only the item that is being read and the next one.
//!
//! This file selects what to read, and `stream.rs` returns the events. `starling_client_core::plan`
//! decides which node to read from, `reader.rs` reads, and `merge.rs` holds events back to order
//! them.

mod checkpoint;
mod counts;
mod cursor;
mod event;
mod merge;
mod reader;
mod snapshot;
mod stream;

use std::collections::BTreeMap;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_wire::codec::List;
use starling_wire::{Action, ErrorCode, KEY_SIZE_MAX, LogFrom, LogRequest};

use crate::error::ClientError;
use crate::inner::Inner;
use crate::requests::refuse;
pub use checkpoint::Checkpoint;
pub use cursor::{LogCursor, ParseLogCursorError, SnapshotPlace};
pub use event::{Change, ChangesEvent, StreamItem};
use snapshot::Snapshot;
pub use stream::ChangeStream;

/// Where a subscription starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// At the oldest event that is kept.
    Earliest,
    /// After the newest event.
    Latest,
    /// With the current value of each key, followed by all changes. Use this to build a copy of the
    /// keyspace, for the first time or after a gap: it works however short the retention of the
    /// logs is.
    Snapshot,
    /// At these offsets. To continue another subscription, prefer [`Changes::resume`].
    Cursor(LogCursor),
    /// At the first event with this stamp or a later one, in each partition.
    Stamp(Stamp),
}

impl Start {
    fn in_partition(&self, partition: u32) -> LogFrom {
        match self {
            Self::Earliest => LogFrom::Earliest,
            Self::Latest | Self::Snapshot => LogFrom::Latest,
            Self::Stamp(at) => LogFrom::Stamp((*at).into()),
            Self::Cursor(cursor) => {
                cursor.offsets.get(&partition).map_or(LogFrom::Earliest, |&at| LogFrom::Offset(at))
            }
        }
    }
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

/// A builder that selects changes of a keyspace. Await it to subscribe.
#[derive(Clone, Debug)]
#[must_use = "nothing is subscribed to until it is awaited"]
pub struct Changes {
    client: Arc<Inner>,
    keyspace: String,
    start: Start,
    /// The times of the checkpoint to resume from, by partition; empty without a checkpoint.
    newest_ms: BTreeMap<u32, u64>,
    partitions: Option<Vec<u32>>,
    ordered: bool,
    once: bool,
    request: LogRequest,
    patience: Duration,
}

impl Changes {
    pub(crate) fn new(client: Arc<Inner>, keyspace: String) -> Self {
        let request = LogRequest {
            keyspace: 0,
            partitions: List::default(),
            prefix: Bytes::new().into(),
            action: None,
            hidden: false,
            watermarks: false,
            follow: true,
        };
        let patience = client.config.request_timeout;
        Self {
            client,
            keyspace,
            start: Start::Latest,
            newest_ms: BTreeMap::new(),
            partitions: None,
            ordered: false,
            once: false,
            request,
            patience,
        }
    }

    /// Sets where to start: a [`Start`], a [`LogCursor`] or a [`Stamp`]. Default:
    /// [`Start::Latest`], which includes everything that is written after the subscription was
    /// awaited.
    pub fn from(mut self, start: impl Into<Start>) -> Self {
        self.start = start.into();
        self.newest_ms.clear();
        self
    }

    /// Starts where an earlier subscription stopped: see [`ChangeStream::checkpoint`].
    pub fn resume(mut self, checkpoint: Checkpoint) -> Self {
        self.start = Start::Cursor(checkpoint.cursor);
        self.newest_ms = checkpoint.newest_ms;
        self
    }

    /// Reads only these partitions, for example to share the work with other consumers. Default:
    /// all.
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = u32>) -> Self {
        self.partitions = Some(partitions.into_iter().collect());
        self
    }

    /// Returns only the events of keys with this prefix.
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.request.prefix = prefix.into().into();
        self
    }

    /// Returns only puts, or only deletes.
    pub fn only(mut self, action: Action) -> Self {
        self.request.action = Some(action);
        self
    }

    /// Includes hidden events: late events of keys that already have a newer event in the log, and
    /// repeats of the same write. A consumer that maintains the value of each key must then compare
    /// stamps.
    pub fn with_hidden(mut self) -> Self {
        self.request.hidden = true;
        self
    }

    /// Returns exactly one event for each write, for consumers that count or forward writes. A
    /// write that was retried or got a new stamp has several events, and this selects the first,
    /// even if it is [hidden](Self::with_hidden). The last event of a key is then not always its value.
    pub fn once(mut self) -> Self {
        self.once = true;
        self.with_hidden()
    }

    /// Returns the events of all partitions in stamp order, to the extent that
    /// [watermarks](ChangesEvent::Watermark) guarantee it. Each event waits for the slowest
    /// partition, usually about 100 ms, and about 64 MiB of events may wait in memory.
    ///
    /// Without [`follow`](Self::follow), partitions end at slightly different times, so a stream
    /// that continues from the last cursor may begin with slightly older events.
    pub fn ordered(mut self) -> Self {
        self.ordered = true;
        self
    }

    /// Includes [watermarks](ChangesEvent::Watermark) in the stream.
    pub fn watermarks(mut self) -> Self {
        self.request.watermarks = true;
        self
    }

    /// Sets whether to wait for new events at the ends of the logs. Default: true.
    ///
    /// With `false`, the stream ends once it has returned every write that was acknowledged, and
    /// not as late, before the stream began. That needs a majority of the replicas; without one,
    /// the stream fails with [`ClientError::PartitionsLost`].
    pub fn follow(mut self, follow: bool) -> Self {
        self.request.follow = follow;
        self
    }

    /// Sets how long to look for a node that can serve a partition before reporting the partition
    /// as lost. Default: the client's `request_timeout`.
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// Returns where the selected logs end once they have every write that was acknowledged before
    /// this call. A majority of each log's replicas confirms that, because a single replica may be
    /// behind. The start that was set is ignored.
    ///
    /// # Errors
    /// As [`subscribe`](Self::subscribe), and [`ClientError::PartitionsLost`] without a majority.
    pub async fn confirmed_ends(self) -> Result<LogCursor, ClientError> {
        // A stream that starts after every possible stamp returns no events. It only waits for the
        // replicas to confirm the ends, and moves its cursor there.
        let after_all = Stamp::new(HybridTime::MAX, NodeId(0));
        let mut stream = self.from(after_all).follow(false).await?;
        while stream.next().await?.is_some() {}
        Ok(stream.cursor())
    }

    /// Subscribes, and waits until the start is known in every partition.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if there is no such keyspace or partition,
    /// [`ClientError::OtherKeyspace`] if the cursor does not belong to the keyspace,
    /// [`ClientError::PartitionsLost`] if the start has to be looked up and no node can serve one
    /// of the partitions.
    pub async fn subscribe(mut self) -> Result<ChangeStream, ClientError> {
        let Self { client, keyspace, start, newest_ms, partitions, request, .. } = &mut self;
        let routing = client.routing();
        // The keyspace may have gained partitions since the last refresh, and with them a new id.
        let is_known = |(id, count): (u64, u32)| {
            let has_partitions = match &*partitions {
                Some(wanted) => wanted.iter().all(|it| *it < count),
                None => !routing.is_topic(keyspace),
            };
            has_partitions && !matches!(&*start, Start::Cursor(cursor) if cursor.keyspace != id)
        };
        if !routing.logs(keyspace).is_some_and(is_known) {
            client.find_keyspace(keyspace).await?;
        }
        let routing = client.routing();
        let Some(((id, count), partitioning)) =
            routing.logs(keyspace).zip(routing.partitioning(keyspace))
        else {
            let problem = format!(
                "no such keyspace: {keyspace:?}; create it first (starling keyspace create)"
            );
            return refuse(ErrorCode::KeyspaceUnknown, problem);
        };
        if request.prefix.len() > KEY_SIZE_MAX {
            return refuse(ErrorCode::KeyTooLarge, "the prefix is longer than a key can be");
        }
        let mut wanted = partitions.clone().unwrap_or_else(|| (0..count).collect());
        wanted.sort_unstable();
        wanted.dedup();
        if wanted.last().is_none_or(|last| count <= *last) {
            let problem = format!("keyspace {keyspace:?} has partitions 0 to {}", count - 1);
            return refuse(ErrorCode::OutOfBounds, problem);
        }
        let mut lost = Vec::new();
        if let Start::Cursor(cursor) = start
            && cursor.keyspace != id
        {
            let other = || ClientError::OtherKeyspace { keyspace: keyspace.clone() };
            let ancestor = client.ancestor(id, cursor.keyspace).await?.ok_or_else(other)?;
            // A topic's new partitions have no events of the old ones.
            let count = if routing.is_topic(keyspace) { ancestor.partitions } else { count };
            let read = Checkpoint { cursor: cursor.clone(), newest_ms: newest_ms.clone() };
            let checkpoint = read.widened(ancestor.partitions, count);
            lost.extend(ancestor.lost_after_ms.iter().flat_map(|&ms| checkpoint.beyond(ms)));
            (*start, *newest_ms) = (Start::Cursor(checkpoint.cursor), checkpoint.newest_ms);
        }
        let place = match start {
            Start::Snapshot => Some(SnapshotPlace::default()),
            Start::Cursor(cursor) => cursor.snapshot.clone(),
            Start::Earliest | Start::Latest | Start::Stamp(_) => None,
        };
        let snapshot = place.map(|place| {
            Snapshot::new(client, keyspace, partitioning, request.prefix.0.clone(), place)
        });
        let mut stream = ChangeStream::open(self, id, &wanted, snapshot).await?;
        stream.report_losses(&lost);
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
