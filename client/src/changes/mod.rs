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
//! This file selects what to read, and `stream.rs` returns it. `starling_client_core::plan` decides
//! where to read, `reader.rs` reads, and `merge.rs` holds back events to order them.

mod checkpoint;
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
use starling_clock::Stamp;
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

/// Selects changes of a keyspace. Await it to subscribe.
#[derive(Clone, Debug)]
#[must_use = "nothing is subscribed to until it is awaited"]
pub struct Changes {
    client: Arc<Inner>,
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
        let Self { client, keyspace, start, partitions, request, .. } = &self;
        let routing = client.routing();
        // A topic may have grown.
        let is_known = |(_, count): (u64, u32)| {
            !routing.is_topic(keyspace)
                || partitions.as_ref().is_some_and(|wanted| wanted.iter().all(|it| *it < count))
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
        if let Start::Cursor(cursor) = start
            && cursor.keyspace != id
            && !client.continues(id, cursor.keyspace).await?
        {
            return Err(ClientError::OtherKeyspace { keyspace: keyspace.clone() });
        }
        let place = match start {
            Start::Snapshot => Some(SnapshotPlace::default()),
            Start::Cursor(cursor) => cursor.snapshot.clone(),
            Start::Earliest | Start::Latest | Start::Stamp(_) => None,
        };
        let snapshot = place.map(|place| {
            Snapshot::new(client, keyspace, partitioning, request.prefix.0.clone(), place)
        });
        ChangeStream::open(self, id, &wanted, snapshot).await
    }
}

impl IntoFuture for Changes {
    type Output = Result<ChangeStream, ClientError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.subscribe())
    }
}
