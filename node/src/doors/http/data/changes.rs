//! The events of a keyspace as they happen: Server-Sent Events for browsers, or JSON lines.
//!
//! Invariants:
//!
//! - Every event carries a cursor, with which the client continues at any node. `Last-Event-ID`,
//!   which browsers send by themselves, wins over `from`.
//! - Events are read from the cluster as fast as the client takes them, about [`CHUNK_SIZE`] at a
//!   time.

use std::convert::Infallible;
use std::str::FromStr;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, header};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde_json::{Map, Value, json};
use starling_client::transport::BudgetShare;
use starling_client::{Action, Bytes, ChangeStream, ChangesEvent, ClientError, LogCursor, Start};
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::Data;
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use super::room::Held;
use crate::access::Right;
use crate::json;
use crate::when::When;

/// Events that have arrived are sent together up to this size, in bytes.
const CHUNK_SIZE: usize = 64 << 10;
/// How long a stream of Server-Sent Events may be silent: proxies close silent connections.
const SILENCE: Duration = Duration::from_secs(15);
const EVENT_STREAM: &str = "text/event-stream";
const JSON_LINES: &str = "application/x-ndjson";
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Where to start, as text.
struct From(Start);

impl FromStr for From {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let start = match text {
            "earliest" => Start::Earliest,
            "latest" => Start::Latest,
            "snapshot" => Start::Snapshot,
            _ => {
                let cursor = text.parse::<LogCursor>().map(Start::Cursor);
                let when = |_| text.parse::<When>().map(|when| Start::Stamp(when.first()));
                cursor.or_else(when).map_err(|_| {
                    "expected earliest, latest, snapshot, a cursor, a stamp, a UTC time or an age (5m)"
                })?
            }
        };
        Ok(Self(start))
    }
}

pub(super) async fn follow(
    State(data): State<Data>,
    target: Target,
    mut query: Parameters,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (client, place) = data.client_for_stream().await?;
    let mut changes = client.keyspace(target.keyspace.name()).changes();
    let From(mut start) = query.take("from")?.unwrap_or(From(Start::Earliest));
    if let Some(id) = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()) {
        let cursor = id.to_str().ok().and_then(|text| text.parse().ok());
        let wrong = || Problem::malformed("Last-Event-ID: expected the id of an event");
        start = Start::Cursor(cursor.ok_or_else(wrong)?);
    }
    // Without a cursor, a client whose connection breaks before the first event could not continue.
    let begins_now = matches!(start, Start::Latest | Start::Stamp(_));
    changes = changes.from(start);
    if let Some(prefix) = query.take_bytes("prefix") {
        changes = changes.prefix(prefix);
    }
    if let Some(partitions) = query.take_list::<u32>("partition")? {
        changes = changes.partitions(partitions);
    }
    if let Some(action) = query.take::<Action>("only")? {
        changes = changes.only(action);
    }
    if query.take("hidden")?.unwrap_or(false) {
        changes = changes.with_hidden();
    }
    let follows = query.take("follow")?.unwrap_or(true);
    query.end()?;
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let is_event_stream = accept.is_some_and(|accept| accept.contains(EVENT_STREAM));
    let rights = target.access.watch();
    let changes = changes.follow(follows).await?;
    let stream = Follower {
        data,
        target,
        rights,
        changes,
        follows,
        is_event_stream,
        owes_cursor: is_event_stream || begins_now,
        is_over: false,
        _place: place,
    };
    let chunks = stream::unfold(stream, |mut stream| async {
        let chunk = stream.next_chunk().await?;
        Some((Ok::<_, Infallible>(chunk), stream))
    });
    let content_type = if is_event_stream { EVENT_STREAM } else { JSON_LINES };
    Ok(([(header::CONTENT_TYPE, content_type)], Body::from_stream(chunks)).into_response())
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Follower {
    data: Data,
    target: Target,
    rights: watch::Receiver<()>,
    changes: ChangeStream,
    /// Whether it waits for new events, and for partitions that are lost.
    follows: bool,
    is_event_stream: bool,
    /// The place where it begins has to be sent first.
    owes_cursor: bool,
    is_over: bool,
    _place: OwnedSemaphorePermit,
}

impl Follower {
    /// Waits for events; `None` after the last.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        let mut chunk = Vec::new();
        let mut share = None;
        if std::mem::take(&mut self.owes_cursor) {
            self.push_cursor(&mut chunk);
        }
        while chunk.is_empty() {
            if self.is_over {
                return None;
            }
            let next = tokio::select! {
                biased;
                Ok(()) = self.rights.changed() => {
                    if let Err(problem) = self.target.check(Right::Read) {
                        self.end(&problem, &mut chunk);
                    }
                    continue;
                }
                next = tokio::time::timeout(SILENCE, self.changes.next()) => next,
            };
            match next {
                Ok(Ok(Some(event))) => {
                    share = self.share(&event).await;
                    self.push(&event, &mut chunk);
                }
                Ok(Ok(None)) => self.is_over = true,
                Ok(Err(ClientError::PartitionsLost { partitions, .. })) if self.follows => {
                    self.push_json("lost", &json!({ "lost": partitions }), &mut chunk);
                }
                Ok(Err(error)) => self.end(&error.into(), &mut chunk),
                Err(_) => self.push_cursor(&mut chunk),
            }
        }
        // A large event is the last of its chunk, so no stream waits for room while it has some.
        while chunk.len() < CHUNK_SIZE
            && let Some(event) = self.changes.ready()
        {
            share = self.share(&event).await;
            self.push(&event, &mut chunk);
        }
        Some(Bytes::from_owner(Held(chunk, share)))
    }

    /// Waits until there is room for the text of a large event.
    async fn share(&self, event: &ChangesEvent) -> Option<BudgetShare> {
        let size = match event {
            ChangesEvent::Change(change) => change.version.payload.len(),
            ChangesEvent::Snapshot(row) => row.version.payload.len(),
            _ => 0,
        };
        if size < CHUNK_SIZE {
            return None;
        }
        // In base64, it is a third longer.
        Some(self.data.0.sent.take(size + size / 3).await)
    }

    /// Tells where to go on if the connection breaks before the next event.
    fn push_cursor(&self, out: &mut Vec<u8>) {
        let cursor = self.changes.cursor().to_string();
        if self.is_event_stream {
            out.extend(format!("id: {cursor}\n\n").as_bytes());
        } else {
            self.push_json("", &json!({ "cursor": cursor }), out);
        }
    }

    fn end(&mut self, problem: &Problem, out: &mut Vec<u8>) {
        self.is_over = true;
        self.push_json("problem", &json!({ "problem": problem.json() }), out);
    }

    fn push(&self, event: &ChangesEvent, out: &mut Vec<u8>) {
        let (name, mut json) = match event {
            ChangesEvent::Change(change) => ("", json::change(change)),
            ChangesEvent::Snapshot(row) => {
                let mut json = Map::from_iter([("snapshot".to_owned(), true.into())]);
                json.extend(json::row(row));
                ("", json)
            }
            ChangesEvent::SnapshotEnd => {
                ("snapshot-end", Map::from_iter([("snapshot".to_owned(), false.into())]))
            }
            ChangesEvent::Gap { partition, from, to } => {
                let gap = json!({ "partition": partition, "from": from, "to": to });
                ("gap", Map::from_iter([("gap".to_owned(), gap)]))
            }
            // Not asked for.
            ChangesEvent::Watermark(_) => return,
        };
        let cursor = self.changes.cursor().to_string();
        if self.is_event_stream {
            out.extend(format!("id: {cursor}\n").as_bytes());
        }
        json.insert("cursor".to_owned(), cursor.into());
        self.push_json(name, &json.into(), out);
    }

    /// `name`: of an event that is not a change. Browsers pass the others to `onmessage`.
    fn push_json(&self, name: &str, json: &Value, out: &mut Vec<u8>) {
        let text = match (self.is_event_stream, name) {
            (false, _) => format!("{json}\n"),
            (true, "") => format!("data: {json}\n\n"),
            (true, name) => format!("event: {name}\ndata: {json}\n\n"),
        };
        out.extend(text.as_bytes());
    }
}
