//! The events of a keyspace as they happen: Server-Sent Events for browsers, or JSON lines.
//!
//! Invariants:
//!
//! - Every event carries a cursor, with which the client continues at any node. `Last-Event-ID`,
//!   which browsers send by themselves, wins over `from`.

use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Extension;
use axum::http::{HeaderMap, HeaderName, header};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use starling_client::{Action, Changes, Checkpoint, Start};
use tokio::time::timeout;

use super::content;
use super::delivery::{self, Delivery};
use super::follower::{Follower, Format};
use super::lookahead::Lookahead;
use super::pace::Pace;
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use crate::access::Right;
use crate::listeners::http::connections::Connection;
use crate::listeners::local::{acting_as, principal};
use crate::when::When;

const HEARTBEAT_MS: RangeInclusive<u64> = 100..=15_000;
const EVENT_STREAM: &str = "text/event-stream";
const JSON_LINES: &str = "application/x-ndjson";
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Unless this says no, nginx holds events back until its buffer is full.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// Where to start, as text.
enum From {
    Start(Start),
    Cursor(Checkpoint),
}

impl FromStr for From {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let start = match text.to_ascii_lowercase().as_str() {
            "earliest" => Start::Earliest,
            "latest" => Start::Latest,
            "snapshot" => Start::Snapshot,
            _ => {
                let cursor = text.parse().map(Self::Cursor);
                let when = |_| text.parse::<When>().map(|when| Self::Start(when.first().into()));
                return cursor.or_else(when).map_err(|_| {
                    "expected earliest, latest, snapshot, a cursor, a stamp, a time or an age (5m)"
                });
            }
        };
        Ok(Self::Start(start))
    }
}

pub(super) async fn follow(
    Extension(connection): Extension<Connection>,
    target: Target,
    mut query: Parameters,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (client, place) = target.data.client_for_stream().await?;
    let mut start = take_start(&mut query, &headers)?;
    let offset: Option<u64> = query.take("offset")?;
    let follows = query.take_flag("follow")?.unwrap_or(true);
    let marks = query.take_flag("marks")?.unwrap_or(false);
    let with_previous = query.take_flag("previous")?.unwrap_or(false);
    let heartbeat = query.take_ms("heartbeat_ms", HEARTBEAT_MS)?;
    let wanted =
        filtered(client.keyspace(target.keyspace.name()).changes(), query)?.follow(follows);
    if let Some(offset) = offset.filter(|_| !matches!(start, From::Cursor(_))) {
        let mut cursor = wanted.clone().from(Start::Latest).await?.cursor();
        for end in cursor.offsets.values_mut() {
            *end = offset.min(*end);
        }
        start = From::Cursor(cursor.into());
    }
    let format = format(&headers);
    // Without a cursor, a client whose connection breaks before the first event could not continue.
    let owes_cursor = format == Format::ServerSentEvents
        || matches!(start, From::Start(Start::Latest | Start::Stamp(_)));
    let is_behind = !matches!(start, From::Start(Start::Latest));
    let (who, rights) = (principal(), target.data.handle().access().watch());
    // It may have lost the right while this waited for a client.
    target.check(Right::Read)?;
    let mut pace = Pace::new(target.data.0.turns.clone());
    if matches!(start, From::Start(Start::Stamp(_))) {
        // Looking for the start already reads events.
        pace.take_turn().await;
    }
    let changes = match start {
        From::Start(start) => wanted.clone().from(start).await?,
        From::Cursor(checkpoint) => wanted.clone().resume(checkpoint).await?,
    };
    let cursor = changes.checkpoint();
    let (out, body) = delivery::channel();
    let delivery = Delivery { connection, shortage: target.data.0.turns.room.shortage.clone() };
    let follower = Follower {
        ahead: Lookahead::new(with_previous.then(|| target.keyspace.clone())),
        target,
        rights,
        wanted,
        cursor,
        pace,
        follows,
        marks,
        owes_caught_up: marks,
        has_told_cut_off: false,
        format,
        out,
        delivery,
        _place: place,
    };
    if owes_cursor {
        follower.send_cursor();
    }
    // A body is not polled while its client does not read, so it could not make way for others.
    tokio::spawn(acting_as(who, follower.run(changes, is_behind)));
    let content_type = if format == Format::JsonLines { JSON_LINES } else { EVENT_STREAM };
    let headers =
        [(header::CONTENT_TYPE, content_type), (header::VARY, "accept"), (BUFFERING, "no")];
    let body = match heartbeat {
        Some(interval) => with_heartbeat(body, format, interval),
        None => body,
    };
    Ok((headers, body).into_response())
}

fn take_start(query: &mut Parameters, headers: &HeaderMap) -> Result<From, Problem> {
    let start = query.take("from")?.unwrap_or(From::Start(Start::Earliest));
    let Some(id) = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()) else { return Ok(start) };
    let cursor = id.to_str().ok().and_then(|text| text.parse().ok());
    let wrong = || Problem::malformed("Last-Event-ID: expected the id of an event");
    cursor.map(From::Cursor).ok_or_else(wrong)
}

/// Fills each silence between two lines, whatever the follower waits for, so that its client can tell a frozen node.
fn with_heartbeat(body: Body, format: Format, interval: Duration) -> Body {
    let line = if format == Format::JsonLines { "{}\n" } else { ":\n" };
    Body::from_stream(stream::unfold(
        (body.into_data_stream(), true),
        move |(mut pieces, is_between)| async move {
            let piece = match timeout(interval, pieces.next()).await {
                Ok(piece) => piece?,
                Err(_) if is_between => Ok(line.into()),
                Err(_) => pieces.next().await?,
            };
            let is_between = piece.as_ref().is_ok_and(|it| it.ends_with(b"\n"));
            Some((piece, (pieces, is_between)))
        },
    ))
}

fn filtered(mut changes: Changes, mut query: Parameters) -> Result<Changes, Problem> {
    if let Some(prefix) = query.take_bytes("prefix") {
        changes = changes.prefix(prefix);
    }
    if let Some(partitions) = query.take_list::<u32>("partition")? {
        changes = changes.partitions(partitions);
    }
    if let Some(action) = query.take::<Action>("only")? {
        changes = changes.only(action);
    }
    if query.take_flag("hidden")?.unwrap_or(false) {
        changes = changes.with_hidden();
    }
    if query.take_flag("once")?.unwrap_or(false) {
        changes = changes.once();
    }
    if query.take_flag("watermarks")?.unwrap_or(false) {
        changes = changes.watermarks();
    }
    query.end()?;
    Ok(changes)
}

/// Server-Sent Events if `Accept` names them, and does not prefer JSON lines.
fn format(headers: &HeaderMap) -> Format {
    let weight = |wanted: &str| {
        let weight_in = |range: &str| {
            let mut parts = range.split(';').map(str::trim);
            parts.next().filter(|name| name.eq_ignore_ascii_case(wanted))?;
            let weight = parts.find_map(|part| part.strip_prefix(['q', 'Q'])?.strip_prefix('='));
            Some(weight.and_then(|weight| weight.parse().ok()).unwrap_or(1.0_f32))
        };
        content::elements(headers, header::ACCEPT).find_map(weight_in).unwrap_or(0.0)
    };
    let events = weight(EVENT_STREAM);
    if events > 0.0 && weight(JSON_LINES) <= events {
        Format::ServerSentEvents
    } else {
        Format::JsonLines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_the_one_that_the_client_prefers() {
        for (accept, expected) in [
            ("*/*", Format::JsonLines),
            ("application/json, Text/Event-Stream", Format::ServerSentEvents),
            ("text/event-stream;q=0", Format::JsonLines),
            ("text/event-stream; q=0.5, application/x-ndjson", Format::JsonLines),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().unwrap())]);
            assert_eq!(format(&headers), expected, "{accept}");
        }
    }
}
