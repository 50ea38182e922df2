//! [`Plan`]: decides at which node a consumer reads each partition's log, and where the consumer
//! continues when that node fails.
//!
//! `Plan` is a state machine without I/O: the caller passes in the time and what it knows about the
//! nodes, and carries out the [`Action`]s. A *stream* is one subscription at one node, and may
//! cover many partitions. The *home replicas* of a partition are the nodes that store it.
//!
//! Invariants:
//!
//! - Only one stream reads a partition at a time. Whatever an earlier stream still sends about the
//!   partition is ignored, so every offset is reported once and in order, in a batch or in a gap.
//! - The plan reads from as few nodes as possible, because a node that reads its change log for one
//!   partition has already done most of the work for the others.
//! - A gap is reported only if no healthy home replica has the events.
//! - A partition counts as read to its end only if the serving node has had that end confirmed.
//! - A home replica *lags* if it does not soon deliver events that another replica already has.
//!   When a stream goes quiet, the plan compares it with another home replica. That check also
//!   finds dead nodes long before their connections time out.

mod lost;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use starling_clock::{NodeId, Stamp};
use starling_wire::{ErrorCode, ErrorKind, LogBatch, LogFrom, LogItem, WireError};

use crate::health::Health;
use crate::newest::Newest;
use crate::time::Instant;

/// The pause after all home replicas of a partition have failed. It doubles up to `PAUSE_MAX`.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// A stream counts as quiet after this many times its usual pause between two items, clamped to
/// `QUIET_MIN` and `QUIET_MAX`.
const QUIET_PAUSES: u32 = 8;
const QUIET_MIN: Duration = Duration::from_millis(250);
const QUIET_MAX: Duration = Duration::from_secs(10);
/// How long a home replica may lack events that another replica has, before the plan leaves it.
const LAG_MAX: Duration = Duration::from_millis(200);

/// Identifies a stream within this subscription.
pub type StreamId = u64;

/// What the caller must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Subscribe to these partitions at a node.
    Read {
        /// The new stream.
        stream: StreamId,
        /// The node.
        node: NodeId,
        /// The partitions, and where to begin.
        partitions: Vec<(u32, LogFrom)>,
        /// How many times all home replicas of one of these partitions have failed in a row.
        rounds: u32,
    },
    /// Ask a node where the logs of these partitions end, for [`Plan::handle_ends`].
    Look {
        /// The stream whose progress is being checked.
        stream: StreamId,
        /// The node to ask, which is not the node that serves the stream.
        node: NodeId,
        /// The partitions.
        partitions: Vec<u32>,
    },
    /// Close a stream.
    Close {
        /// The stream.
        stream: StreamId,
    },
}

/// What the consumer gets, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// The next events of a partition.
    Batch(LogBatch),
    /// No healthy home replica has these events.
    Gap {
        /// The partition.
        partition: u32,
        /// The first missing offset.
        from: u64,
        /// The offset at which the consumer continues.
        to: u64,
    },
}

/// What is known about the nodes.
pub struct Nodes<'a> {
    /// The home replicas of each partition.
    pub homes: &'a [Vec<NodeId>],
    /// How likely a node is to answer.
    pub health: &'a dyn Fn(NodeId) -> Health,
    /// Spreads consumers over nodes that are equally good.
    pub turn: usize,
}

/// The state of a partition.
#[derive(Debug)]
struct Part {
    /// Where reading continues.
    from: LogFrom,
    /// The newest time read so far, with which a node can tell whether it has the same log.
    newest: Newest,
    stream: Option<StreamId>,
    /// The home replicas that have failed since the last batch.
    tried: Vec<NodeId>,
    /// How many times all home replicas have failed since the last batch.
    rounds: u32,
    /// The home replica to try first.
    prefer: Option<NodeId>,
    retry_at: Option<Instant>,
    /// Since when no node has served the partition.
    lost_since: Option<Instant>,
    /// Set if replicas no longer have the next offset: the earliest offset that one of them still
    /// has, and that replica.
    gap: Option<(u64, NodeId)>,
    /// Where the log ended in the last batch.
    end: Option<u64>,
    /// The consumer's position is beyond the end of the log on the nodes that were asked.
    is_beyond: bool,
    /// For a read that stops at the end: another home replica was asked whether it has more events.
    is_checked: bool,
    /// For a read that stops at the end: since when nodes have been unable to confirm the end, and
    /// the last stream that reported this.
    unconfirmed: Option<(Instant, StreamId)>,
    is_done: bool,
    is_paused: bool,
}

impl Part {
    fn next(&self) -> u64 {
        if let LogFrom::Offset(next) = self.from { next } else { 0 }
    }

    /// Whether a stream can have reached `offset`. A node does not report at once that it has
    /// skipped events that the filter drops, so the stream may be further than its last batch said.
    fn is_at(&self, offset: u64) -> bool {
        if let LogFrom::Offset(next) = self.from { next <= offset } else { offset == 0 }
    }

    fn needs_stream(&self) -> bool {
        self.stream.is_none() && !self.is_done && !self.is_paused
    }

    fn is_free(&self, now: Instant) -> bool {
        self.needs_stream() && self.retry_at.is_none_or(|at| at <= now)
    }
}

#[derive(Debug)]
struct Stream {
    node: NodeId,
    heard: Instant,
    /// The usual pause between two items.
    pause: Duration,
    /// How long the stream may be silent before it is compared with another replica.
    quiet: Duration,
    look: Look,
    /// The stream has delivered at least one batch.
    has_served: bool,
    /// For a read that stops at the end: the node has sent everything.
    has_ended: bool,
}

/// The state of the check that compares a stream with another home replica.
#[derive(Debug)]
enum Look {
    /// Compare at this time, unless the stream delivers something first.
    At(Instant),
    /// Compare at this time, whatever arrives: a log on the stream's node ends before the
    /// consumer's position.
    Soon(Instant),
    /// The other replica was asked, and has not answered yet.
    Asked,
    /// The other replica is ahead, with these ends. The stream must reach them by `until`.
    Behind { node: NodeId, ends: Vec<(u32, u64)>, until: Instant },
}

/// The assignment of one consumer's partitions to streams. See the module documentation.
#[derive(Debug)]
pub struct Plan {
    parts: BTreeMap<u32, Part>,
    streams: BTreeMap<StreamId, Stream>,
    last_stream: StreamId,
    /// Why a stream was last lost, for error messages.
    problem: String,
    /// The error of a node that does not know the keyspace.
    denied: Option<WireError>,
    actions: VecDeque<Action>,
    news: VecDeque<News>,
}

impl Plan {
    /// Plans to read these partitions, each from its own position.
    pub fn new(now: Instant, partitions: &[(u32, LogFrom)]) -> Self {
        let part = |from| Part {
            from,
            newest: Newest::default(),
            stream: None,
            tried: Vec::new(),
            rounds: 0,
            prefer: None,
            retry_at: None,
            lost_since: Some(now),
            gap: None,
            end: None,
            is_beyond: false,
            is_checked: false,
            unconfirmed: None,
            is_done: false,
            is_paused: false,
        };
        Self {
            parts: partitions.iter().map(|&(partition, from)| (partition, part(from))).collect(),
            streams: BTreeMap::new(),
            last_stream: 0,
            problem: "no node was asked yet".to_owned(),
            denied: None,
            actions: VecDeque::new(),
            news: VecDeque::new(),
        }
    }

    /// Sets the newest time read from a partition, when the consumer resumes from a checkpoint.
    pub fn set_newest(&mut self, partition: u32, newest: Newest) {
        self.part(partition).newest = newest;
    }

    /// Adds the newest time read to `from`, so that the node notices if its log is not the one that
    /// the consumer was reading.
    pub fn checked(&self, partition: u32, from: LogFrom) -> LogFrom {
        match (from, self.parts[&partition].newest.0) {
            (LogFrom::Offset(offset), Some(newest_ms)) => LogFrom::Checked { offset, newest_ms },
            _ => from,
        }
    }

    /// What to do next.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// What the consumer gets next.
    pub fn poll_news(&mut self) -> Option<News> {
        self.news.pop_front()
    }

    /// When to call [`Self::proceed`] at the latest.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let retries = self.parts.values().filter(|part| part.needs_stream());
        let looks = self.streams.values().filter_map(|stream| match &stream.look {
            Look::At(at) | Look::Soon(at) | Look::Behind { until: at, .. } => Some(*at),
            Look::Asked => None,
        });
        retries.filter_map(|part| part.retry_at).chain(looks).min()
    }

    /// Whether every partition was read to its end.
    pub fn is_done(&self) -> bool {
        self.parts.values().all(|part| part.is_done)
    }

    /// Whether this partition was read to its end.
    pub fn has_ended(&self, partition: u32) -> bool {
        self.parts[&partition].is_done
    }

    /// Starts reading at `node`, for the partitions of which it is a home replica.
    pub fn prefer(&mut self, node: NodeId) {
        self.parts.values_mut().for_each(|part| part.prefer = Some(node));
    }

    /// Stops reading these partitions, and reads all others.
    pub fn pause(&mut self, now: Instant, paused: &BTreeSet<u32>) {
        while let Some((&stream, &Stream { node, .. })) = self.streams.first_key_value() {
            self.close(now, stream, Some(node));
        }
        for (partition, part) in &mut self.parts {
            part.is_paused = paused.contains(partition);
            part.lost_since = part.lost_since.filter(|_| !part.is_paused);
        }
    }

    /// Whether a node has said that the keyspace does not exist, and all home replicas of some
    /// partition have failed. The caller can then list the keyspaces to see whether it was dropped.
    pub fn is_denied(&self) -> bool {
        let is_out = |part: &Part| part.stream.is_none() && part.rounds > 0;
        self.denied.is_some() && self.parts.values().any(is_out)
    }

    /// Takes the error of the node that said that the keyspace does not exist.
    pub fn take_denied(&mut self) -> Option<WireError> {
        self.denied.take()
    }

    /// Opens streams for partitions that have none, and compares quiet streams with other home
    /// replicas.
    pub fn proceed(&mut self, now: Instant, nodes: &Nodes<'_>) {
        self.check_streams(now, nodes);
        let free = self.parts.iter().filter(|(_, part)| part.is_free(now));
        let mut free: Vec<u32> = free.map(|(partition, _)| *partition).collect();
        free.retain(|partition| self.has_home(now, *partition, nodes));
        for (node, partitions) in self.group(&free, nodes) {
            self.last_stream += 1;
            let stream = self.last_stream;
            let look = Look::At(now + QUIET_MAX);
            let heard = now;
            let pause = QUIET_MAX;
            let quiet = QUIET_MAX;
            let opened =
                Stream { node, heard, pause, quiet, look, has_served: false, has_ended: false };
            self.streams.insert(stream, opened);
            let mut rounds = 0;
            let mut read = Vec::with_capacity(partitions.len());
            for partition in partitions {
                let part = self.part(partition);
                part.stream = Some(stream);
                rounds = part.rounds.max(rounds);
                read.push((partition, part.from));
            }
            self.actions.push_back(Action::Read { stream, node, partitions: read, rounds });
        }
    }

    fn part(&mut self, partition: u32) -> &mut Part {
        self.parts.get_mut(&partition).expect("only partitions of the plan are passed")
    }

    /// Whether the partition can be given a stream now. If no healthy replica is left that might
    /// fill a gap, this reports the gap. If all home replicas have failed, it schedules a pause and
    /// returns `false`.
    fn has_home(&mut self, now: Instant, partition: u32, nodes: &Nodes<'_>) -> bool {
        let homes = nodes.homes.get(partition as usize).map_or(&[][..], Vec::as_slice);
        let part = self.part(partition);
        let is_left = |node: &&NodeId| !part.tried.contains(node);
        let mut left = homes.iter().filter(is_left);
        if let Some((to, node)) = part.gap {
            // `node` is up and has the events after the gap. Do not wait for replicas that may be
            // down.
            if !left.any(|node| (nodes.health)(*node) == Health::Good) {
                // If the log was lost, it may now continue below the consumer's position. The size
                // of that gap is unknown.
                let from = part.next().min(to);
                part.newest = Newest::default();
                part.is_beyond = false;
                part.from = LogFrom::Offset(to);
                part.gap = None;
                part.prefer = Some(node);
                part.tried.clear();
                self.news.push_back(News::Gap { partition, from, to });
            }
            return true;
        }
        if left.next().is_some() {
            return true;
        }
        part.tried.clear();
        part.retry_at = Some(now + (PAUSE_FIRST * (1 << part.rounds.min(8))).min(PAUSE_MAX));
        part.rounds += 1;
        false
    }

    /// Distributes partitions over as few of their best home replicas as possible.
    fn group(&self, partitions: &[u32], nodes: &Nodes<'_>) -> Vec<(NodeId, Vec<u32>)> {
        let mut left: Vec<(u32, Vec<NodeId>)> =
            partitions.iter().map(|&it| (it, self.candidates(it, None, nodes))).collect();
        let mut groups = Vec::new();
        while let Some(node) = most_common(left.iter().map(|(_, homes)| homes), nodes.turn) {
            let here = left.extract_if(.., |(_, homes)| homes.contains(&node));
            groups.push((node, here.map(|(partition, _)| partition).collect()));
        }
        groups
    }

    /// The best untried home replicas of a partition, excluding `other`.
    fn candidates(&self, partition: u32, other: Option<NodeId>, nodes: &Nodes<'_>) -> Vec<NodeId> {
        let part = &self.parts[&partition];
        let homes = nodes.homes.get(partition as usize).map_or(&[][..], Vec::as_slice);
        let is_left = |node: &NodeId| !part.tried.contains(node) && Some(*node) != other;
        let mut left: Vec<NodeId> = homes.iter().copied().filter(is_left).collect();
        if let Some(prefer) = part.prefer.filter(|node| left.contains(node)) {
            return vec![prefer];
        }
        let best = left.iter().map(|node| (nodes.health)(*node)).min();
        left.retain(|node| Some((nodes.health)(*node)) == best);
        left
    }

    /// Handles an item that a stream has delivered.
    ///
    /// # Errors
    /// Returns the stream's error if every other node would refuse the request too.
    pub fn handle_item(
        &mut self,
        now: Instant,
        stream: StreamId,
        item: LogItem,
    ) -> Result<(), WireError> {
        let Some(from) = self.streams.get_mut(&stream) else { return Ok(()) };
        let node = from.node;
        from.hear(now);
        match item {
            LogItem::Batches(batches) => {
                from.has_served = true;
                for batch in batches.0 {
                    if !self.take(now, stream, batch) {
                        let problem = format!("node {node} sent offsets in the wrong order");
                        self.lose(now, stream, problem, None);
                        break;
                    }
                }
            }
            LogItem::Gap { partition, from, to } => {
                if let Some(part) = self.parts.get_mut(&partition)
                    && part.stream == Some(stream)
                    && part.is_at(from)
                {
                    if part.gap.is_none_or(|(other, _)| to < other) {
                        part.gap = Some((to, node));
                    }
                    part.tried.push(node);
                    // Close the stream, so that the node does not send the events after the gap.
                    // The stream's other partitions reopen at the same node.
                    self.close(now, stream, Some(node));
                }
            }
            LogItem::Refused { partition, error } => {
                if let Some(part) = self.parts.get_mut(&partition)
                    && part.stream == Some(stream)
                {
                    if error.code == ErrorCode::ReadTimeout {
                        // The node could not confirm the end. All such partitions move to another
                        // node together when the stream ends.
                        part.unconfirmed.get_or_insert((now, stream)).1 = stream;
                    } else {
                        part.stream = None;
                        part.retry_at = Some(now);
                        part.lost_since.get_or_insert(now);
                    }
                    part.tried.push(node);
                    self.problem = format!("node {node}: {error}");
                }
            }
            LogItem::End => self.end(now, stream),
            LogItem::Error(error) => {
                use ErrorCode::{KeyspaceDropped, KeyspaceUnknown};
                // A node that was away may not have heard of a new keyspace.
                if matches!(error.code, KeyspaceDropped | KeyspaceUnknown) {
                    self.denied = Some(error.clone());
                } else if error.kind() == ErrorKind::ChangeRequest {
                    return Err(error);
                }
                self.lose(now, stream, format!("node {node}: {error}"), None);
            }
        }
        Ok(())
    }

    /// Passes a batch on to the consumer. Returns `false` if its offsets are out of order.
    fn take(&mut self, now: Instant, stream: StreamId, mut batch: LogBatch) -> bool {
        let Some(part) = self.parts.get_mut(&batch.partition) else { return true };
        if part.stream != Some(stream) {
            return true;
        }
        let offsets = batch.events.iter().map(|event| event.offset);
        let least = std::iter::once(part.next()).chain(offsets.clone().map(|offset| offset + 1));
        if !offsets.chain([batch.next]).zip(least).all(|(offset, least)| least <= offset) {
            return false;
        }
        if part.next() < batch.next {
            part.unconfirmed = None;
        }
        let mut at = part.next();
        for event in batch.events.iter() {
            part.newest.pass_event(std::mem::replace(&mut at, event.offset + 1), event);
        }
        part.newest.pass_batch(at, (batch.next, batch.end, batch.up_to.0));
        part.from = LogFrom::Offset(batch.next);
        part.end = Some(batch.end);
        part.is_beyond &= batch.end < batch.next;
        if !part.is_beyond {
            part.lost_since = None;
        }
        if batch.next <= batch.end {
            if part.unconfirmed.is_none() {
                part.tried.clear();
            }
            part.rounds = 0;
            part.prefer = None;
            part.gap = None;
        } else if part.gap.is_some() {
            // This node is behind the consumer, and another replica has lost the next events.
            part.tried.extend(self.streams.get(&stream).map(|stream| stream.node));
            part.stream = None;
            part.retry_at = Some(now);
        } else if let Some(Stream { look: look @ Look::At(_), .. }) = self.streams.get_mut(&stream)
        {
            *look = Look::Soon(now + LAG_MAX);
        }
        if batch.end < batch.next {
            // The node may have a different log, whose events before the consumer's position will
            // never be delivered. So its watermark promises nothing.
            batch.up_to = Stamp::ZERO.into();
        }
        self.news.push_back(News::Batch(batch));
        true
    }

    /// A stream has ended, or could not be opened.
    pub fn handle_lost(&mut self, now: Instant, stream: StreamId, problem: String) {
        if self.streams.get(&stream).is_some_and(|stream| !stream.has_ended) {
            self.lose(now, stream, problem, None);
        }
    }

    /// Notes that data has arrived on a stream, even if only part of an item.
    pub fn handle_progress(&mut self, now: Instant, stream: StreamId) {
        self.restart_timeout(now, stream);
        if let Some(stream) = self.streams.get_mut(&stream)
            && !matches!(stream.look, Look::Asked | Look::Soon(_))
            && !stream.has_ended
        {
            stream.look = Look::At(now + stream.quiet);
        }
    }

    /// Marks the stream's node as failed, and moves its partitions to other nodes, if possible to
    /// `prefer`.
    fn lose(&mut self, now: Instant, stream: StreamId, problem: String, prefer: Option<NodeId>) {
        self.problem = problem;
        let node = self.streams[&stream].node;
        for part in self.parts.values_mut().filter(|part| part.stream == Some(stream)) {
            part.tried.push(node);
            part.lost_since.get_or_insert(now);
        }
        self.close(now, stream, prefer);
    }

    /// Closes a stream. Its partitions get new streams, if possible at `prefer`.
    fn close(&mut self, now: Instant, stream: StreamId, prefer: Option<NodeId>) {
        for part in self.parts.values_mut().filter(|part| part.stream == Some(stream)) {
            part.stream = None;
            part.prefer = prefer;
            part.retry_at = Some(now);
        }
        self.streams.remove(&stream);
        self.actions.push_back(Action::Close { stream });
    }

    /// Handles a stream that has read its partitions to the ends that its node knows.
    fn end(&mut self, now: Instant, stream: StreamId) {
        if let Some(ended) = self.streams.get_mut(&stream) {
            ended.has_ended = true;
            ended.look = Look::At(now);
        }
        let read = self.parts.values_mut().filter(|part| part.stream == Some(stream));
        let mut is_done = true;
        for part in read {
            if let Some((since, _)) = part.unconfirmed.filter(|(_, by)| *by == stream) {
                part.stream = None;
                part.retry_at = Some(now);
                part.lost_since = Some(since);
                continue;
            }
            part.is_done = part.is_checked;
            is_done &= part.is_checked;
        }
        if is_done {
            self.close(now, stream, None);
        }
    }

    /// Runs the checks that are due: compares quiet streams, and gives up on those that still lag.
    fn check_streams(&mut self, now: Instant, nodes: &Nodes<'_>) {
        let is_due = |stream: &Stream| match &stream.look {
            Look::At(at) | Look::Soon(at) | Look::Behind { until: at, .. } => *at <= now,
            Look::Asked => false,
        };
        let due = self.streams.iter().filter(|(_, stream)| is_due(stream));
        for stream in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            let checked = self.streams.get_mut(&stream).expect("it was there just now");
            let node = checked.node;
            match std::mem::replace(&mut checked.look, Look::Asked) {
                Look::Behind { node: other, ends, .. } => {
                    if ends.iter().any(|&(partition, end)| self.lacks(stream, partition, end)) {
                        let problem = format!("node {node} lags behind node {other}");
                        self.lose(now, stream, problem, Some(other));
                    } else {
                        self.look_later(now, stream);
                    }
                }
                Look::At(_) | Look::Soon(_) | Look::Asked => self.look(now, stream, nodes),
            }
        }
    }

    /// Whether `stream` reads `partition`, and has not reached `end` yet.
    fn lacks(&self, stream: StreamId, partition: u32, end: u64) -> bool {
        let part = self.parts.get(&partition);
        part.is_some_and(|part| part.stream == Some(stream) && part.next() < end)
    }

    /// Asks another home replica of a stream's partitions where their logs end.
    fn look(&mut self, now: Instant, stream: StreamId, nodes: &Nodes<'_>) {
        let own = self.streams[&stream].node;
        let is_good = |node: &NodeId| (nodes.health)(*node) == Health::Good;
        let read = self.parts.iter().filter(|(_, part)| part.stream == Some(stream));
        let read = read.map(|(&partition, _)| {
            let mut others = self.candidates(partition, Some(own), nodes);
            others.retain(is_good);
            (partition, others)
        });
        let read: Vec<_> = read.collect();
        let turn = nodes.turn + usize::try_from(stream).unwrap_or(0);
        if let Some(node) = most_common(read.iter().map(|(_, others)| others), turn) {
            let here = read.iter().filter(|(_, others)| others.contains(&node));
            let partitions = here.map(|(partition, _)| *partition).collect();
            self.actions.push_back(Action::Look { stream, node, partitions });
        } else {
            self.handle_ends(now, stream, own, &[]);
        }
    }

    fn look_later(&mut self, now: Instant, stream: StreamId) {
        let stream = self.streams.get_mut(&stream).expect("the caller has it");
        stream.quiet = (stream.quiet * 2).min(QUIET_MAX);
        stream.look = Look::At(now + stream.quiet);
    }

    /// Handles the answer to [`Action::Look`]. Pass no `ends` if the node did not answer.
    pub fn handle_ends(
        &mut self,
        now: Instant,
        stream: StreamId,
        node: NodeId,
        ends: &[(u32, u64)],
    ) {
        let Some(looked) = self.streams.get(&stream) else { return };
        let has_ended = looked.has_ended;
        let mut beyond = Vec::new();
        for (&partition, part) in &mut self.parts {
            if part.stream != Some(stream) || part.is_done {
                continue;
            }
            let next = part.next();
            let other_end = ends.iter().find(|(other, _)| *other == partition);
            let other_end = other_end.map_or(0, |(_, end)| *end);
            if let Some(end) = part.end.filter(|end| other_end.max(*end) < next) {
                part.is_beyond = true;
                part.lost_since.get_or_insert(now);
                self.problem = format!(
                    "the log of partition {partition} ends at offset {end}, before {next}: were disks lost, or is the cursor of another cluster?"
                );
                beyond.push(partition);
            } else if has_ended {
                part.is_checked = true;
                part.is_done = other_end <= next;
            }
        }
        let lacks = |(partition, end): &&(u32, u64)| self.lacks(stream, *partition, *end);
        let ends: Vec<_> = ends.iter().filter(lacks).copied().collect();
        if has_ended {
            self.close(now, stream, Some(node));
            for partition in beyond {
                self.part(partition).retry_at = Some(now + PAUSE_MAX);
            }
        } else if ends.is_empty() {
            self.look_later(now, stream);
        } else {
            let until = now + LAG_MAX;
            let stream = self.streams.get_mut(&stream).expect("it was there just now");
            stream.look = Look::Behind { node, ends, until };
        }
    }
}

impl Stream {
    fn hear(&mut self, now: Instant) {
        let pause = now.saturating_duration_since(self.heard);
        self.heard = now;
        self.pause = (self.pause * 7 + pause.min(QUIET_MAX)) / 8;
        self.quiet = (self.pause * QUIET_PAUSES).clamp(QUIET_MIN, QUIET_MAX);
        if matches!(self.look, Look::At(_)) {
            self.look = Look::At(now + self.quiet);
        }
    }
}

/// The node that occurs in the most lists. `turn` breaks ties.
fn most_common<'a>(lists: impl Iterator<Item = &'a Vec<NodeId>>, turn: usize) -> Option<NodeId> {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for node in lists.flatten() {
        *counts.entry(*node).or_default() += 1;
    }
    let most = counts.values().copied().max()?;
    let best: Vec<NodeId> =
        counts.into_iter().filter(|(_, count)| *count == most).map(|(node, _)| node).collect();
    Some(best[turn % best.len()])
}

#[cfg(test)]
mod tests;
