//! [`PartitionReader`]: reads a partition from one home replica, and goes on at another if that fails.
//!
//! Invariants:
//!
//! - Batches follow each other without a hole, unless a gap is reported between them.
//! - A gap is reported only once every home replica has been asked for the events.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use starling_clock::{NodeId, Stamp};
use starling_wire::{
    Annotation, BackupRequest, BackupResponse, Blob, ErrorKind, KeyspaceState, LogBatch, LogFrom,
    LogItem, LogRequest, Request, Response, Row, Text, WireError, WireStamp,
};
use tokio::time::timeout;

use super::Places;
use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;
use crate::exchange::{Exchange, ExchangeError};
use crate::time::Deadline;
use crate::transport::FrameKind;

/// A partition is given up after this many request timeouts without an answer: a replica that has
/// just started needs a while to know that it lacks nothing.
const TIMEOUT_FACTOR: u32 = 6;
/// Pause after all home replicas have failed.
const PAUSE: Duration = Duration::from_millis(200);

/// See the module documentation.
#[derive(Debug)]
pub struct PartitionReader {
    client: Client,
    keyspace: Text,
    id: u64,
    partition: u32,
    /// The next offset, and a time in milliseconds that no event before it is stamped after.
    place: (u64, u64),
    /// Counts the changes of the replica.
    turn: usize,
    stream: Option<(NodeId, Exchange)>,
    batches: VecDeque<LogBatch>,
}

/// What comes next in a log.
#[derive(Debug)]
pub enum LogPart {
    /// Events as they are stored, hidden ones too, or only a watermark. The first one may begin before
    /// the offset that is next.
    Batch(LogBatch),
    /// No replica continues what was read so far. The log goes on at this offset, which is 0 if it was lost.
    Gap(u64),
}

/// A page of the versions from before a log.
#[derive(Debug)]
pub struct Older {
    /// By key, then newest first.
    pub rows: Vec<Row>,
    /// Where to continue; `None` after the last page.
    pub after: Option<(Blob, WireStamp)>,
    /// The replica had no event that is stamped after this, in milliseconds.
    pub time_ms: u64,
}

impl PartitionReader {
    /// Reads from offset `next` on. No event before it is stamped after `watermark_ms`.
    pub fn new(
        client: &Client,
        keyspace: &KeyspaceState,
        partition: u32,
        (next, watermark_ms): (u64, u64),
    ) -> Self {
        Self {
            client: client.clone(),
            keyspace: keyspace.name.clone(),
            id: keyspace.id,
            partition,
            place: (next, watermark_ms),
            turn: 0,
            stream: None,
            batches: VecDeque::new(),
        }
    }

    /// The next part of the log. At its end, that is a watermark that has passed all earlier writes.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the keyspace is gone or a right is missing,
    /// [`ClientError::NothingHappened`] if no replica serves the partition.
    pub async fn log(&mut self) -> Result<LogPart, ClientError> {
        let (deadline, place) = (self.new_deadline(), self.place);
        // Where each replica would go on, unless it has failed.
        let mut asked: BTreeMap<NodeId, Option<u64>> = BTreeMap::new();
        loop {
            let homes = self.homes(deadline).await?;
            let next_home = || homes[self.turn % homes.len()];
            let node = self.stream.as_ref().map_or_else(next_home, |(node, _)| *node);
            let failure = match self.next_part(node).await {
                Ok(LogPart::Batch(batch)) if self.place != place => {
                    return Ok(LogPart::Batch(batch));
                }
                // A replica without a majority answers too, which must not extend the deadline.
                Ok(LogPart::Batch(_)) => {
                    asked.clear();
                    if !deadline.remaining().is_zero() {
                        continue;
                    }
                    Some(ClientError::Unreachable {
                        node,
                        problem: "its log stands still".to_owned(),
                    })
                }
                Ok(LogPart::Gap(to)) => {
                    asked.insert(node, Some(to));
                    None
                }
                Err(error) => {
                    asked.entry(node).or_default();
                    Some(error)
                }
            };
            self.leave();
            if homes.iter().all(|home| asked.contains_key(home))
                && let Some(to) = asked.values().flatten().min()
            {
                self.place = (*to, 0);
                return Ok(LogPart::Gap(*to));
            }
            if let Some(error) = failure {
                self.recover(error, homes.len(), deadline).await?;
            }
        }
    }

    /// The next page of the versions that are stamped `before` a log that begins at `first`.
    ///
    /// # Errors
    /// As [`Self::log`].
    pub async fn older(
        &mut self,
        (first, before): (u64, Stamp),
        after: Option<(Blob, WireStamp)>,
    ) -> Result<Older, ClientError> {
        // This may take longer than the log lasts.
        self.stream = None;
        self.batches.clear();
        let (partition, before) = (self.partition, before.into());
        let request = BackupRequest::Versions { partition, reached: first, before, after };
        let request = Request::Backup { keyspace: self.keyspace.clone(), id: self.id, request };
        let (deadline, client) = (self.new_deadline(), self.client.clone());
        loop {
            let homes = self.homes(deadline).await?;
            let call = client.inner.call(&request, Target::Node(homes[self.turn % homes.len()]));
            // Another replica is the better bet than a long wait for this one.
            let mut call = call.timeout(Some(client.inner.config.request_timeout / 4));
            match call.run().await {
                Ok(Response::Backup(BackupResponse::Versions { rows, after, time_ms })) => {
                    return Ok(Older { rows: rows.0, after, time_ms });
                }
                Ok(other) => return Err(call.unexpected_response(&other)),
                Err(error) => {
                    self.leave();
                    self.recover(error, homes.len(), deadline).await?;
                }
            }
        }
    }

    fn new_deadline(&self) -> Deadline {
        Deadline::after(self.client.inner.config.request_timeout.saturating_mul(TIMEOUT_FACTOR))
    }

    /// The home replicas, of which there is at least one: first those that are likely to answer.
    async fn homes(&self, deadline: Deadline) -> Result<Vec<NodeId>, ClientError> {
        let inner = &self.client.inner;
        let routing = inner.routing();
        // A topic may have grown.
        let is_placed = !routing.homes_at(&self.keyspace, self.partition).is_empty();
        if !is_placed || routing.logs(&self.keyspace).is_none_or(|(id, _)| id != self.id) {
            inner.refresh().await?;
        }
        let routing = inner.routing();
        let mut homes = routing.homes_at(&self.keyspace, self.partition).to_vec();
        if homes.is_empty() && !deadline.remaining().is_zero() {
            // Any node can tell that the keyspace was dropped.
            homes.extend(routing.members());
        }
        homes.sort_by_key(|node| routing.health(*node, false));
        let none = || ClientError::NoNode(format!("no node has keyspace {:?}", self.keyspace.0));
        if homes.is_empty() { Err(none()) } else { Ok(homes) }
    }

    /// Turns to the next replica.
    fn leave(&mut self) {
        (self.stream, self.turn) = (None, self.turn + 1);
        self.batches.clear();
    }

    /// Returns when it is worth asking again after an error.
    async fn recover(
        &self,
        error: ClientError,
        homes: usize,
        deadline: Deadline,
    ) -> Result<(), ClientError> {
        if matches!(&error, ClientError::Refused(it) if it.kind() == ErrorKind::ChangeRequest)
            || matches!(error, ClientError::Closed | ClientError::Tls(_))
        {
            return Err(error);
        }
        if deadline.remaining().is_zero() {
            let Self { keyspace, partition, .. } = self;
            let problem = format!(
                "no replica serves partition {partition} of keyspace {:?}: {error}",
                keyspace.0
            );
            let timeout = self.client.inner.config.request_timeout.saturating_mul(TIMEOUT_FACTOR);
            return Err(ClientError::NothingHappened { timeout, problem, last: None });
        }
        self.client.inner.request_refresh();
        if self.turn.is_multiple_of(homes) {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// What `node` has next.
    async fn next_part(&mut self, node: NodeId) -> Result<LogPart, ClientError> {
        loop {
            let (next, watermark_ms) = self.place;
            if let Some(batch) = self.batches.pop_front() {
                let up_to_ms = batch.up_to.0.time.physical_ms();
                if batch.end < next {
                    // A log that has passed what was read, and is shorter, is another one.
                    if watermark_ms < up_to_ms {
                        return Ok(LogPart::Gap(0));
                    }
                    continue;
                }
                if !continues(&batch, next) {
                    let problem = format!("its log does not go on at offset {next}");
                    return Err(ClientError::Protocol { node, problem });
                }
                self.place = (batch.next, watermark_ms.max(up_to_ms));
                return Ok(LogPart::Batch(batch));
            }
            match self.next_item(node).await? {
                LogItem::Batches(batches) => self.batches.extend(batches.0),
                LogItem::Gap { to, .. } => {
                    return Ok(LogPart::Gap(if to <= next { 0 } else { to }));
                }
                LogItem::Refused { error, .. } | LogItem::Error(error) => {
                    return Err(refusal(node, error));
                }
                LogItem::End => self.stream = None,
            }
        }
    }

    async fn next_item(&mut self, node: NodeId) -> Result<LogItem, ClientError> {
        let inner = &self.client.inner;
        let (_, stream) = if let Some(stream) = &mut self.stream {
            stream
        } else {
            let opened =
                open_logs(&self.client, node, self.id, [(self.partition, self.place)].into());
            self.stream.insert((node, opened.await?))
        };
        let problem = match timeout(inner.config.request_timeout / 2, stream.next(|| ())).await {
            Ok(Ok(item)) => return Ok(item),
            Ok(Err(ExchangeError::Lost(problem) | ExchangeError::Protocol(problem))) => problem,
            Err(_) => "it does not answer".to_owned(),
        };
        Err(ClientError::Unreachable { node, problem })
    }
}

/// Opens a stream of the stored events and the watermarks of these partitions, up to their ends.
pub(super) async fn open_logs(
    client: &Client,
    node: NodeId,
    keyspace: u64,
    places: Places,
) -> Result<Exchange, ClientError> {
    let from = |(partition, (offset, newest_ms)): (u32, (u64, u64))| {
        let is_checked = offset > 0 && newest_ms > 0;
        let newest_ms = if is_checked { newest_ms } else { u64::MAX };
        (partition, LogFrom::Stored { offset, newest_ms })
    };
    let request = LogRequest {
        keyspace,
        partitions: places.into_iter().map(from).collect(),
        prefix: Blob::default(),
        action: None,
        hidden: true,
        watermarks: true,
        follow: false,
    };
    let until = Deadline::after(client.inner.config.connect_timeout);
    let kinds = (FrameKind::LogRequest, FrameKind::LogItem);
    Exchange::open(&client.inner, node, until, kinds, &request).await
}

/// Whether a batch has all offsets from `next` on.
fn continues(batch: &LogBatch, next: u64) -> bool {
    let mut ranges = batch.events.iter().map(|event| {
        event.offset
            ..event.offset.saturating_add(Annotation::span(&event.version.attributes).into())
    });
    let reached = ranges.next().map_or(Some(next), |it| it.contains(&next).then_some(it.end));
    reached.and_then(|at| ranges.try_fold(at, |at, it| (it.start == at).then_some(it.end)))
        == Some(batch.next)
}

fn refusal(node: NodeId, error: WireError) -> ClientError {
    if error.kind() == ErrorKind::ChangeRequest {
        ClientError::Refused(error)
    } else {
        ClientError::Unreachable { node, problem: error.message.0 }
    }
}
