//! Work queues and their settings. `jobs.rs` serves their workers, and `open_jobs.rs` and
//! `dead_letters.rs` show individual jobs.
//!
//! Logs are read with the node's rights (`local.rs`), so [`QueueTarget`] checks those of the user.

use std::str::FromStr;
use std::time::SystemTime;

use axum::body::Body;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use serde::Deserialize;
use serde_json::{Value, json};
use starling_client::{ClientError, ErrorCode, JobFilter, Queue, QueueSetting};

use super::conditions::Conditions;
use super::parameters::{Parameters, Target, segment};
use super::problem::Problem;
use super::{Data, content};
use crate::access::{Need, Right};
use crate::json::bounded::NoText;
use crate::json::selections::WantedFilter;
use crate::queues::{info_json, settings_json};
use crate::when::When;

/// Longest settings with their filter, in bytes.
const SETTINGS_SIZE_MAX: usize = 32 << 10;

/// The queue in the path: `/v1/keyspaces/{keyspace}/queues/{queue}`. A client that may not work on
/// it is refused before its body is read.
pub(super) struct QueueTarget {
    pub(super) data: Data,
    pub(super) queue: Queue,
    keyspace: String,
    name: String,
}

impl FromRequestParts<Data> for QueueTarget {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, data: &Data) -> Result<Self, Problem> {
        let keyspace = segment(&parts.uri, 2, "the keyspace")?;
        let name = segment(&parts.uri, 4, "the queue")?;
        data.check(Need::InQueue { right: Right::Read, keyspace: &keyspace, queue: &name })?;
        let queue = data.client().await?.keyspace(keyspace.clone()).queue(name.clone());
        Ok(Self { data: data.clone(), queue, keyspace, name })
    }
}

impl QueueTarget {
    /// Whether the client has this right in the queue.
    pub(super) fn check(&self, right: Right) -> Result<(), Problem> {
        self.data.check(Need::InQueue { right, keyspace: &self.keyspace, queue: &self.name })
    }
}

/// Refuses the headers that a change of a queue would have to ignore.
pub(super) fn check_headers(headers: &HeaderMap) -> Result<(), Problem> {
    if !Conditions::of(headers).is_empty() {
        return Err(Problem::conflict("a queue takes no conditions: see the parameter mode"));
    }
    content::check_plain(headers)
}

/// Whether the keyspace exists, but has no such queue.
pub(super) fn is_missing(error: &ClientError) -> bool {
    error.wire().is_some_and(|it| {
        it.code == ErrorCode::KeyspaceUnknown && it.message.starts_with("no such queue")
    })
}

/// Whether the queue exists with other settings than those of a request to create it.
fn has_other_settings(error: &ClientError) -> bool {
    error.wire().is_some_and(|it| it.code == ErrorCode::KeyspaceExists)
}

/// With a code that tells a queue from its keyspace.
pub(super) fn problem(error: ClientError) -> Problem {
    if is_missing(&error) {
        Problem::from(error).with_code("QueueUnknown")
    } else if has_other_settings(&error) {
        Problem::from(error).with_code("QueueExists")
    } else {
        error.into()
    }
}

pub(super) async fn list_all(
    State(data): State<Data>,
    query: Parameters,
) -> Result<Response, Problem> {
    data.check(Need::Anywhere(Right::Read))?;
    query.end()?;
    let client = data.client().await?;
    let _turn = data.0.pages.acquire().await.expect("never closed");
    let queues = client.queues().await?;
    listing(&data, queues.iter().map(|(keyspace, queue)| (keyspace.as_str(), queue.as_str())))
}

pub(super) async fn list(target: Target, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let Target { data, keyspace, .. } = &target;
    let _turn = data.0.pages.acquire().await.expect("never closed");
    let queues = keyspace.queues().await?;
    listing(data, queues.iter().map(|queue| (keyspace.name(), queue.as_str())))
}

/// Those of the queues that the client may use. Another node may have listed them, which does not
/// know the user.
fn listing<'a>(
    data: &Data,
    queues: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<Response, Problem> {
    let shown = queues
        .filter(|&(keyspace, queue)| {
            data.check(Need::InQueue { right: Right::Read, keyspace, queue }).is_ok()
        })
        .map(|(keyspace, queue)| json!({ "keyspace": keyspace, "queue": queue }));
    data.json(json!({ "queues": shown.collect::<Value>() }))
}

pub(super) async fn show(target: QueueTarget, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let _turn = target.data.0.pages.acquire().await.expect("never closed");
    let info = target.queue.describe().await.map_err(problem)?;
    target.data.json(info_json(&target.keyspace, &target.name, &info))
}

/// The settings that a request names.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewSettings {
    from_latest: Option<NoText<bool>>,
    unordered: Option<NoText<bool>>,
    lease_ms: Option<NoText<u64>>,
    attempts: Option<NoText<u32>>,
    backoff_ms: Option<NoText<u64>>,
    backoff_ms_max: Option<NoText<u64>>,
    retry_for_ms: Option<NoText<u64>>,
    unfinished_max: Option<NoText<u32>>,
    paused: Option<NoText<bool>>,
    filter: Option<NoText<WantedFilter>>,
}

fn parse_settings(body: &[u8]) -> Result<(Vec<QueueSetting>, Option<JobFilter>), Problem> {
    if body.is_empty() {
        return Ok((Vec::new(), None));
    }
    let NoText(named): NoText<NewSettings> = serde_json::from_slice(body)
        .map_err(|error| Problem::malformed(format!("expected settings: {error}")))?;
    let settings = [
        named.from_latest.map(|it| QueueSetting::FromLatest(it.0)),
        named.unordered.map(|it| QueueSetting::Unordered(it.0)),
        named.lease_ms.map(|it| QueueSetting::LeaseMs(it.0)),
        named.attempts.map(|it| QueueSetting::Attempts(it.0)),
        named.backoff_ms.map(|it| QueueSetting::BackoffMs(it.0)),
        named.backoff_ms_max.map(|it| QueueSetting::BackoffMsMax(it.0)),
        named.unfinished_max.map(|it| QueueSetting::UnfinishedMax(it.0)),
        named.paused.map(|it| QueueSetting::Paused(it.0)),
        named.retry_for_ms.map(|ms| QueueSetting::RetryForMs(ms.0)),
    ];
    let filter = named.filter.map(|NoText(filter)| filter.into_filter()).transpose();
    Ok((settings.into_iter().flatten().collect(), filter.map_err(Problem::malformed)?))
}

/// Limits a PUT to one of the two things that it can do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Create,
    Alter,
}

impl FromStr for Mode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        match text {
            "create" => Ok(Self::Create),
            "alter" => Ok(Self::Alter),
            _ => Err("expected create or alter"),
        }
    }
}

/// Creates the queue, or changes its settings.
pub(super) async fn set(
    target: QueueTarget,
    mut query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let mode: Option<Mode> = query.take("mode")?;
    query.end()?;
    check_headers(&headers)?;
    let (named, filter) = parse_settings(&target.data.0.room.read(body, SETTINGS_SIZE_MAX).await?)?;
    if filter.is_some() && mode == Some(Mode::Alter) {
        return Err(Problem::malformed("the filter of a queue cannot change"));
    }
    let queue = filter.map_or_else(|| target.queue.clone(), |filter| target.queue.filtered(filter));
    // Creating comes first, because it takes fewer rights.
    if mode != Some(Mode::Alter) {
        match queue.create(&named).await {
            Err(error) if mode.is_none() && has_other_settings(&error) => {}
            created => return target.data.json(settings_json(&created.map_err(problem)?)),
        }
    }
    target.check(Right::Admin)?;
    let altered = target.queue.alter(&named).await.map_err(problem)?;
    target.data.json(settings_json(&altered))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rewind {
    to: String,
}

fn parse_rewind(body: &[u8]) -> Result<SystemTime, Problem> {
    let NoText(Rewind { to }) = serde_json::from_slice(body)
        .map_err(|error| Problem::malformed(format!("expected the time to rewind to: {error}")))?;
    let when: When = to.parse().map_err(|error| Problem::malformed(format!("to: {error}")))?;
    Ok(when.time())
}

/// Makes jobs of the events from a time on again, and describes the queue.
pub(super) async fn rewind(
    target: QueueTarget,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    target.check(Right::Admin)?;
    query.end()?;
    check_headers(&headers)?;
    let to = parse_rewind(&target.data.0.room.read(body, SETTINGS_SIZE_MAX).await?)?;
    target.queue.rewind(to).await.map_err(problem)?;
    let info = target.queue.describe().await.map_err(problem)?;
    target.data.json(info_json(&target.keyspace, &target.name, &info))
}

pub(super) async fn drop(
    target: QueueTarget,
    query: Parameters,
    headers: HeaderMap,
) -> Result<StatusCode, Problem> {
    target.check(Right::Admin)?;
    query.end()?;
    check_headers(&headers)?;
    if target.queue.remove().await.map_err(problem)? {
        return Ok(StatusCode::NO_CONTENT);
    }
    let detail = format!("no such queue: {:?}", target.name);
    Err(Problem::new(StatusCode::NOT_FOUND, "QueueUnknown", detail))
}

#[cfg(test)]
mod tests {
    use starling_client::QueueSettings;

    use super::*;

    #[test]
    fn settings_are_read_as_they_are_shown() {
        let settings = QueueSettings::default().with(&[
            QueueSetting::Unordered(true),
            QueueSetting::BackoffMs(7),
            QueueSetting::Attempts(9),
        ]);
        let shown = settings_json(&settings).to_string();
        assert_eq!(parse_settings(shown.as_bytes()).unwrap(), (settings.to_list(), None));
        assert!(parse_settings(b"").unwrap().0.is_empty());
        for wrong in [r#"{"lease":1}"#, r#"{"attempts":-1}"#, r#"{"paused":"yes"}"#, "[]"] {
            assert!(parse_settings(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
