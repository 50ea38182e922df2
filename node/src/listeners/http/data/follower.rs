//! [`Follower`]: the task that turns a subscription into the body of an answer.
//!
//! Invariants:
//!
//! - Events are read from the cluster as fast as the client takes them, about [`CHUNK_SIZE`] at a
//!   time.
//! - Its cursor covers exactly what was put into chunks, so a pause neither loses nor repeats an
//!   event.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use serde_json::{Map, Value, json};
use starling_client::transport::BudgetShare;
use starling_client::{
    Bytes, ChangeStream, Changes, ChangesEvent, Checkpoint, ClientError, LogCursor, Start,
    StreamItem,
};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::timeout;

use super::delivery::Delivery;
use super::lookahead::{Lookahead, Taken};
use super::pace::{Pace, Pause, QUIET};
use super::parameters::Target;
use super::problem::Problem;
use super::room::Held;
use crate::access::Right;
use crate::json;

/// Events that have arrived are sent together up to this size, in bytes. Larger ones need room.
const CHUNK_SIZE: usize = 32 << 10;
/// How long a stream may be silent: proxies close silent connections.
const SILENCE: Duration = Duration::from_secs(15);
/// The same with marks. A member of a group commits past events that were left out only once it has such a cursor.
const MARKED_SILENCE: Duration = Duration::from_secs(1);
/// How long to look for the ends of the logs, while events may wait.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);

/// How events are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    ServerSentEvents,
    JsonLines,
}

/// One client's stream of changes.
pub(super) struct Follower {
    pub(super) target: Target,
    pub(super) rights: watch::Receiver<()>,
    /// What to subscribe to after a pause.
    pub(super) wanted: Changes,
    pub(super) cursor: Checkpoint,
    pub(super) ahead: Lookahead,
    pub(super) pace: Pace,
    /// Whether it waits for new events, and for partitions that are lost.
    pub(super) follows: bool,
    /// Whether it says when it has caught up, and when it has ended.
    pub(super) marks: bool,
    pub(super) owes_caught_up: bool,
    /// The client was told that this node is cut off, and the node still is.
    pub(super) has_told_cut_off: bool,
    pub(super) format: Format,
    pub(super) out: mpsc::Sender<Bytes>,
    /// For large events.
    pub(super) delivery: Delivery,
    pub(super) _place: OwnedSemaphorePermit,
}

/// Why a subscription is given up.
enum Stop {
    Pause,
    End,
    Failed(Problem),
}

impl From<Pause> for Stop {
    fn from(_: Pause) -> Self {
        Self::Pause
    }
}

#[derive(Default)]
struct Chunk {
    text: Vec<u8>,
    share: Option<BudgetShare>,
}

impl Follower {
    /// Sends the cursor, if the client has taken everything before it.
    pub(super) fn send_cursor(&self) {
        // Otherwise the client has something to read, or is gone.
        let _ = self.out.try_send(self.format.cursor(&self.cursor).into());
    }

    /// Runs until the last event, or until the client leaves.
    pub(super) async fn run(mut self, changes: ChangeStream, is_behind: bool) {
        let out = self.out.clone();
        let ended = tokio::select! {
            () = out.closed() => return,
            ended = self.follow(changes, is_behind) => ended,
        };
        self.pace.rest();
        let mut text = Vec::new();
        match ended {
            Err(problem) => {
                self.format.push("problem", &json!({ "problem": problem.json() }), &mut text);
            }
            Ok(()) if self.marks => self.push_line(("end", field("end", true)), &mut text),
            Ok(()) => return,
        }
        // The client may have left.
        let _ = out.send(text.into()).await;
    }

    async fn follow(&mut self, mut changes: ChangeStream, is_behind: bool) -> Result<(), Problem> {
        if is_behind && self.pace.try_turn().is_err() {
            drop(changes);
            changes = self.resume().await?;
        }
        loop {
            let Err(stop) = self.relay(changes).await;
            match stop {
                Stop::Pause => self.pace.rest(),
                Stop::End => return Ok(()),
                Stop::Failed(problem) => return Err(problem),
            }
            changes = self.resume().await?;
        }
    }

    /// Subscribes again when it is this stream's turn.
    async fn resume(&mut self) -> Result<ChangeStream, ClientError> {
        // A client that does not read needs no turn.
        drop(self.out.reserve().await);
        self.take_turn().await;
        self.wanted.clone().resume(self.cursor.clone()).await
    }

    async fn take_turn(&mut self) {
        let mut taking = pin!(self.pace.take_turn());
        while timeout(SILENCE, &mut taking).await.is_err() {
            // Otherwise the client has something to read, or is gone.
            let _ = self.out.try_send(self.format.cursor(&self.cursor).into());
        }
    }

    async fn relay(&mut self, mut changes: ChangeStream) -> Result<Infallible, Stop> {
        let (out, mut ends) = (self.out.clone(), None);
        self.ahead.clear();
        loop {
            if self.pace.is_quiet() && self.is_up_to_date(&changes, &mut ends).await {
                self.pace.rest();
                ends = None;
            }
            let place = self.pace.hold_on(out.reserve()).await?.map_err(|_| Stop::End)?;
            let mut chunk = Chunk::default();
            let filled = self.fill(&mut changes, &mut chunk).await;
            let size = chunk.text.len();
            if let Some(share) = chunk.share {
                drop(place);
                let bytes = Bytes::from_owner(Held(chunk.text, share));
                let mut sending = pin!(self.delivery.send(&out, bytes));
                match self.pace.hold_on(&mut sending).await {
                    Ok(true) => {}
                    Ok(false) => return Err(Stop::End),
                    // The cursor covers the event, so the rest of it is sent during the pause.
                    Err(Pause) => {
                        drop(changes);
                        self.pace.rest();
                        return Err(if sending.await { Stop::Pause } else { Stop::End });
                    }
                }
            } else if size > 0 {
                place.send(chunk.text.into());
            }
            filled?;
            self.pace.sent(CHUNK_SIZE <= size)?;
        }
    }

    /// Whether it has reached `ends`, which are looked up once. Silence alone does not tell: the
    /// nodes may be overloaded.
    async fn is_up_to_date(&self, changes: &ChangeStream, ends: &mut Option<LogCursor>) -> bool {
        let at = changes.cursor();
        if at.snapshot.is_some() {
            return false;
        }
        if ends.is_none() {
            let latest = timeout(LOOK_TIMEOUT, self.wanted.clone().from(Start::Latest)).await;
            *ends = Some(match latest {
                Ok(Ok(latest)) => latest.cursor(),
                _ => return false,
            });
        }
        let mut ends = ends.iter().flat_map(|ends| &ends.offsets);
        ends.all(|(partition, end)| end <= at.offsets.get(partition).unwrap_or(&0))
    }

    /// Waits for an event, and adds those that have arrived with it.
    async fn fill(&mut self, changes: &mut ChangeStream, chunk: &mut Chunk) -> Result<(), Stop> {
        if self.ahead.is_empty() {
            self.wait(changes, chunk).await?;
        }
        // A large event is the last of its chunk, so no stream waits for room while it has some.
        while chunk.text.len() < CHUNK_SIZE
            && chunk.share.is_none()
            && let Some(taken) =
                self.ahead.next(changes).await.map_err(|error| Stop::Failed(error.into()))?
        {
            self.push(taken, chunk).await?;
        }
        Ok(())
    }

    /// Waits for an event, or for something else that the client must be told.
    async fn wait(&mut self, changes: &mut ChangeStream, chunk: &mut Chunk) -> Result<(), Stop> {
        // A page of a snapshot would be asked for again after every interruption.
        let is_in_log = self.cursor.cursor().snapshot.is_none();
        let may_rest = self.pace.has_turn() && is_in_log;
        let silence = if self.marks && is_in_log { MARKED_SILENCE } else { SILENCE };
        let handle = self.target.data.handle();
        self.has_told_cut_off = self.has_told_cut_off && handle.snapshot().is_cut_off;
        let may_tell_cut_off = self.follows && is_in_log && !self.has_told_cut_off;
        let next = tokio::select! {
            biased;
            Ok(()) = self.rights.changed() => {
                return self.target.check(Right::Read).map_err(Stop::Failed);
            }
            next = timeout(if may_rest { QUIET } else { silence }, changes.next_item()) => next,
            () = handle.until_cut_off(), if may_tell_cut_off => {
                self.tell_cut_off(&changes.cursor(), chunk);
                return Ok(());
            }
        };
        match next {
            Ok(Ok(Some(StreamItem::Event(event)))) => self.ahead.add(event, changes),
            Ok(Ok(Some(StreamItem::CaughtUp))) if self.owes_caught_up => {
                (self.cursor, self.owes_caught_up) = (changes.checkpoint(), false);
                self.push_line(("caught-up", field("caught_up", true)), &mut chunk.text);
            }
            Ok(Ok(Some(_))) => {}
            Ok(Ok(None)) => {
                self.cursor = changes.checkpoint();
                return Err(Stop::End);
            }
            Ok(Err(ClientError::PartitionsLost { partitions, .. })) if self.follows => {
                self.format.push("lost", &json!({ "lost": partitions }), &mut chunk.text);
            }
            Ok(Err(error)) => return Err(Stop::Failed(error.into())),
            Err(_) if may_rest => {}
            Err(_) => {
                self.cursor = changes.checkpoint();
                chunk.text = self.format.cursor(&self.cursor);
            }
        }
        Ok(())
    }

    /// Names the partitions that cannot grow at this node, so that the client can try another node.
    fn tell_cut_off(&mut self, cursor: &LogCursor, chunk: &mut Chunk) {
        let snapshot = self.target.data.handle().snapshot();
        let keyspace = snapshot.keyspaces.get(self.target.keyspace.name());
        let is_lost = |&partition: &u32| {
            keyspace.is_some_and(|it| {
                partition < it.partitions() && snapshot.is_cut_off_from_partition(it, partition)
            })
        };
        let lost: Vec<u32> = cursor.offsets.keys().copied().filter(is_lost).collect();
        if !lost.is_empty() {
            self.format.push("lost", &json!({ "lost": lost }), &mut chunk.text);
        }
        self.has_told_cut_off = true;
    }

    async fn push(&mut self, taken: Taken, chunk: &mut Chunk) -> Result<(), Pause> {
        let size = taken.text_size();
        let Taken { event, cursor, info, previous } = taken;
        if CHUNK_SIZE <= size {
            chunk.share = Some(self.pace.room(size).await?);
            chunk.text.reserve(size);
        }
        self.cursor = cursor;
        let (name, mut json) = fields(&event);
        if matches!(event, ChangesEvent::Change(_)) {
            json.extend(json::info(info));
            json.extend(previous.map(|value| ("previous".to_owned(), json::previous(&value))));
        }
        self.push_line((name, json), &mut chunk.text);
        Ok(())
    }

    /// Adds the cursor to an event's name and fields.
    fn push_line(&self, (name, mut json): (&str, Map<String, Value>), text: &mut Vec<u8>) {
        let cursor = self.cursor.to_string();
        if self.format == Format::ServerSentEvents {
            text.extend(format!("id: {cursor}\n").as_bytes());
        }
        json.insert("cursor".to_owned(), cursor.into());
        self.format.push(name, &json.into(), text);
    }
}

impl Format {
    /// Tells where to go on if the connection breaks before the next event.
    fn cursor(self, cursor: &Checkpoint) -> Vec<u8> {
        match self {
            Self::ServerSentEvents => format!("id: {cursor}\n\n").into(),
            Self::JsonLines => format!("{}\n", json!({ "cursor": cursor.to_string() })).into(),
        }
    }

    /// `name`: of an event that is not a change. Browsers pass the others to `onmessage`.
    fn push(self, name: &str, json: &Value, out: &mut Vec<u8>) {
        let (before, after) = match (self, name) {
            (Self::JsonLines, _) => (String::new(), "\n"),
            (Self::ServerSentEvents, "") => ("data: ".to_owned(), "\n\n"),
            (Self::ServerSentEvents, name) => (format!("event: {name}\ndata: "), "\n\n"),
        };
        out.extend(before.as_bytes());
        serde_json::to_writer(&mut *out, json).expect("it is plain data");
        out.extend(after.as_bytes());
    }
}

/// The name of an event, and its fields but for the cursor.
fn fields(event: &ChangesEvent) -> (&'static str, Map<String, Value>) {
    match event {
        ChangesEvent::Change(change) => {
            let mut json = json::change(change);
            json.insert("id".to_owned(), format!("{:032x}", change.id()).into());
            ("", json)
        }
        ChangesEvent::Snapshot(row) => {
            let mut json = field("snapshot", true);
            json.extend(json::row(row));
            ("", json)
        }
        ChangesEvent::SnapshotEnd => ("snapshot-end", field("snapshot", false)),
        ChangesEvent::Gap { partition, from, to } => {
            let gap = json!({ "partition": partition, "from": from, "to": to });
            ("gap", field("gap", gap))
        }
        ChangesEvent::Watermark(stamp) => ("watermark", field("watermark", stamp.to_string())),
    }
}

fn field(name: &str, value: impl Into<Value>) -> Map<String, Value> {
    Map::from_iter([(name.to_owned(), value.into())])
}
