//! Several events of one key in one request, written all or none.

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use serde::Deserialize;
use starling_client::{Append, Keyspace};
use starling_wire::{APPEND_BYTES_MAX, APPEND_EVENTS_MAX};

use super::conditions::Conditions;
use super::keys::{etag, repeated};
use super::operations::{self, Element, Header, List, NoText};
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use super::{Data, content};
use crate::access::Right;
use crate::json::{self, JsonBytes, JsonStamp};

/// Longest body: as JSON, a byte may take six.
const BYTES_MAX: usize = 7 * APPEND_BYTES_MAX;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    key: JsonBytes,
    events: NoText<List<Event>>,
    #[serde(default)]
    if_absent: NoText<bool>,
    if_version: Option<JsonStamp>,
    if_revision: Option<NoText<u64>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Event {
    #[serde(default)]
    action: Action,
    payload: Option<JsonBytes>,
    #[serde(default)]
    headers: NoText<List<Header>>,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    #[default]
    Put,
    Delete,
}

impl Element for Event {
    const COUNT_MAX: usize = APPEND_EVENTS_MAX;

    fn headers(&self) -> usize {
        self.headers.0.elements.len()
    }
}

pub(super) async fn run(
    State(data): State<Data>,
    mut target: Target,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    target.check(Right::Write)?;
    query.end()?;
    content::check_plain(&headers)?;
    if !Conditions::of(&headers).is_empty() {
        let detail = "this resource has no ETag: give the append if_version or if_absent";
        return Err(Problem::conflict(detail));
    }
    let body = data.0.room.read(body, BYTES_MAX).await?;
    let NoText(wanted): NoText<Wanted> = serde_json::from_slice(&body)
        .map_err(|error| Problem::malformed(format!("expected a key and events: {error}")))?;
    target.key = wanted.key.0.clone();
    let mut append = wanted.into_append(&target.keyspace)?;
    if let Some(request) = repeated(&headers, &target, "append") {
        append = append.repeating(request);
    }
    // The body holds the room for the events until here.
    let appended = append.await?;
    let mut response = data.json(json::appended(&appended))?;
    response.headers_mut().insert(header::ETAG, etag(appended.version));
    Ok(response)
}

impl Wanted {
    fn into_append(self, keyspace: &Keyspace) -> Result<Append, Problem> {
        let Self { key, events: NoText(events), if_absent, if_version, if_revision } = self;
        if events.is_cut {
            let detail = format!("an append has at most {APPEND_EVENTS_MAX} events and 1 MiB");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "OutOfBounds", detail));
        }
        let append = keyspace.append(key.0);
        let mut append = match (if_absent.0, if_version, if_revision) {
            (false, None, None) => append,
            (true, None, None) => append.expect(None),
            (false, Some(JsonStamp(stamp)), None) => append.expect(stamp),
            (false, None, Some(NoText(revision))) => append.expect_revision(revision),
            _ => return Err(Problem::malformed("give one of if_absent, if_version, if_revision")),
        };
        for Event { action, payload, headers: NoText(headers) } in events.elements {
            append = match action {
                Action::Put => append
                    .event_with(payload.unwrap_or_default().0, operations::attributes(headers)),
                Action::Delete if payload.is_none() && headers.elements.is_empty() => {
                    append.delete()
                }
                Action::Delete => {
                    return Err(Problem::malformed("only a put has a payload or headers"));
                }
            };
        }
        Ok(append)
    }
}
