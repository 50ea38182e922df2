//! Several events in one request, written all or none.

use std::collections::BTreeSet;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use serde::Deserialize;
use starling_client::{Append, Bytes, ClientError, IfDiffers, KeyConflict, Level};
use starling_wire::{APPEND_BYTES_MAX, APPEND_EVENTS_MAX};

use super::conditions::{Conditions, NO_VERSION};
use super::content;
use super::idempotency::{IdempotencyKey, tell_difference};
use super::keys::{check_revisions, etag};
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use crate::access::{Principal, Right};
use crate::json::bounded::{self, Element, Header, JsonText, List, NoText};
use crate::json::{self, JsonBytes, JsonDue, JsonStamp, JsonTtl};
use crate::listeners::local::acting_as;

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
    #[serde(default)]
    more_keys: NoText<List<OfKey>>,
    #[serde(default)]
    checks: NoText<List<Check>>,
}

/// A condition on a key that is not written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Check {
    key: JsonBytes,
    #[serde(default)]
    if_absent: NoText<bool>,
    if_version: Option<JsonStamp>,
    if_revision: Option<NoText<u64>>,
}

impl Element for Check {
    const COUNT_MAX: usize = APPEND_EVENTS_MAX;

    fn headers(&self) -> usize {
        0
    }
}

impl Check {
    fn add_to(self, target: &Target, append: Append) -> Result<Append, Problem> {
        match (self.if_absent.0, self.if_version, self.if_revision) {
            (true, None, None) => Ok(append.check(self.key.0, None)),
            (false, Some(JsonStamp(stamp)), None) => Ok(append.check(self.key.0, stamp)),
            (false, None, Some(NoText(revision))) => {
                check_revisions(target).map(|()| append.check_revision(self.key.0, revision))
            }
            _ => {
                Err(Problem::malformed("a check has one of if_absent, if_version and if_revision"))
            }
        }
    }
}

/// What an append does to one key.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OfKey {
    key: JsonBytes,
    events: NoText<List<Event>>,
    #[serde(default)]
    if_absent: NoText<bool>,
    if_version: Option<JsonStamp>,
    if_revision: Option<NoText<u64>>,
}

impl Element for OfKey {
    const COUNT_MAX: usize = APPEND_EVENTS_MAX;

    /// Its events count too, so that those of all keys take bounded memory.
    fn headers(&self) -> usize {
        self.events.0.elements.iter().map(|event| 1 + event.headers()).sum()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Event {
    #[serde(default)]
    action: Action,
    payload: Option<JsonBytes>,
    #[serde(default)]
    json: JsonText,
    #[serde(default)]
    headers: NoText<List<Header>>,
    ttl: Option<JsonTtl>,
    due: Option<JsonDue>,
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
    mut target: Target,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    target.check(Right::Write)?;
    query.end()?;
    content::check_plain(&headers)?;
    super::headers::check_no_ttl(&headers)?;
    if !Conditions::of(&headers).is_empty() {
        let detail = "this resource has no ETag: give the append if_version or if_absent";
        return Err(Problem::conflict(detail));
    }
    let body = target.data.0.room.read(body, BYTES_MAX).await?;
    let NoText(wanted): NoText<Wanted> = serde_json::from_slice(&body)
        .map_err(|error| Problem::malformed(format!("expected a key and events: {error}")))?;
    let Wanted {
        key,
        events,
        if_absent,
        if_version,
        if_revision,
        more_keys: NoText(more),
        checks: NoText(checks),
    } = wanted;
    if more.is_cut || checks.is_cut {
        return Err(too_many());
    }
    target.key = key.0.clone();
    let checked = checks.elements.iter().map(|it| &it.key.0);
    check_keys(&target, more.elements.iter().map(|it| &it.key.0).chain(checked))?;
    let first = OfKey { key, events, if_absent, if_version, if_revision };
    let mut append = first.add_to(&target, target.keyspace.append(target.key.clone())).await?;
    let has_more_keys = !more.elements.is_empty() || !checks.elements.is_empty();
    for check in checks.elements {
        append = check.add_to(&target, append)?;
    }
    let further: Vec<Bytes> = more.elements.iter().map(|it| it.key.0.clone()).collect();
    for of_key in more.elements {
        let next = append.key(of_key.key.0.clone());
        append = of_key.add_to(&target, next).await?;
    }
    if let Some(name) = IdempotencyKey::of(&headers) {
        append = append.repeating(name.id(&target, "append")).if_differs(IfDiffers::Accept);
        append = append.aliases(name.aliases(&target, &further));
    }
    let of_several = has_more_keys.then(|| append.clone());
    // The body holds the room for the events until here.
    let appended = match (append.await, of_several) {
        (Err(ClientError::Conflict { .. }), Some(append)) => {
            return Err(conflict(&target, append).await);
        }
        (Err(error), _) => return Err(Problem::from(error).of_key(&target, &target.key).await),
        (Ok(appended), _) => appended,
    };
    let mut response = target.data.json(json::appended(&appended))?;
    response.headers_mut().insert(header::ETAG, etag(appended.version));
    tell_difference(&mut response, appended.differs);
    Ok(response)
}

/// Says which of several keys is not as expected. The right to write is enough to learn that.
async fn conflict(target: &Target, append: Append) -> Problem {
    match acting_as(Principal::Node, Box::pin(append.conflict())).await {
        Ok(Some(KeyConflict { key, newest, .. })) => {
            Problem::from(ClientError::Conflict { newest }).of_key(target, &key).await
        }
        Ok(None) => Problem::conflict("another write to one of the keys came between: try again"),
        Err(error) => {
            Problem::conflict(format!("a key is not as expected, and reading them failed: {error}"))
        }
    }
}

/// The request is well-formed even if its keys do not go together: that depends on the keyspace.
fn check_keys<'a>(
    target: &Target,
    mut more: impl Iterator<Item = &'a Bytes>,
) -> Result<(), Problem> {
    let snapshot = target.data.handle().snapshot();
    let Some(keyspace) = snapshot.keyspaces.get(target.keyspace.name()) else { return Ok(()) };
    let is_separator = |byte: &u8| Some(*byte) == keyspace.settings.kind.separator();
    let shared = target.key[..].split(is_separator).next();
    let mut seen = BTreeSet::from([target.key.clone()]);
    let fits =
        |key: &Bytes| seen.insert(key.clone()) && key[..].split(is_separator).next() == shared;
    if more.all(fits) {
        return Ok(());
    }
    let detail =
        "the keys of an append must differ, and be the same up to the keyspace's key_separator";
    Err(Problem::new(StatusCode::CONFLICT, "NoPartitionKey", detail))
}

impl OfKey {
    /// Adds the conditions to an append. All of them must hold.
    async fn add_conditions(self, target: &Target, append: Append) -> Result<Append, Problem> {
        let NoText(is_absent) = self.if_absent;
        let revision = self.if_revision.map(|NoText(revision)| revision);
        if revision.is_some() {
            check_revisions(target)?;
        }
        // A value and its expiry have the same revision.
        let history = target.keyspace.history(self.key.0).level(Level::Quorum).page_size(2);
        let mut named = match (is_absent, self.if_version.map(|it| it.0), revision) {
            (false, None, None) => return Ok(append),
            (true, None, None) => return Ok(append.expect(None)),
            (false, Some(stamp), None) => return Ok(append.expect(stamp)),
            (false, None, Some(revision)) => return Ok(append.expect_revision(revision)),
            (_, Some(stamp), _) => history.from(stamp).to(stamp).pages(),
            (_, None, Some(revision)) => history.from_revision(revision).pages(),
        };
        // Nodes check one condition. The others are facts about the version that it names, which
        // never change. The right to write is enough to learn them.
        let found = match acting_as(Principal::Node, named.next_with_info()).await {
            Err(ClientError::NotKept { .. }) => Vec::new(),
            page => page?.unwrap_or_default(),
        };
        let fitting = found.into_iter().find(|(version, info)| {
            (!is_absent || version.action == starling_client::Action::Delete)
                && revision.is_none_or(|revision| info.revision == Some(revision))
        });
        Ok(append.expect(fitting.map_or(NO_VERSION, |(version, _)| version.stamp)))
    }

    /// Adds the events and the conditions to an append that has come to this key.
    async fn add_to(mut self, target: &Target, mut append: Append) -> Result<Append, Problem> {
        let events = std::mem::take(&mut self.events.0);
        if events.is_cut {
            return Err(too_many());
        }
        for Event { action, payload, json, headers: NoText(headers), ttl, due } in events.elements {
            let payload = json.or(payload)?;
            append = match action {
                Action::Put => append.event_with(
                    payload.unwrap_or_default(),
                    bounded::attributes(headers, ttl, due),
                ),
                Action::Delete if payload.is_none() && ttl.is_none() && due.is_none() => {
                    append.delete_with(bounded::attributes(headers, None, None))
                }
                Action::Delete => {
                    return Err(Problem::malformed(
                        "only a put has a payload, a ttl or a due time",
                    ));
                }
            };
        }
        self.add_conditions(target, append).await
    }
}

fn too_many() -> Problem {
    let detail = format!("an append has at most {APPEND_EVENTS_MAX} events and 1 MiB");
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "OutOfBounds", detail)
}
