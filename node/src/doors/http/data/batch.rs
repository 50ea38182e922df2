//! Many puts, deletes and gets in one request, each with its own result. They are not a
//! transaction.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};
use starling_client::{Action, Attributes, Bytes, Keyspace, Row};

use super::Data;
use super::keys::{WriteOptions, deleted_key, unknown_key};
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use crate::access::Right;
use crate::json::{self, JsonBytes, JsonStamp};

/// Most operations.
const OPERATIONS_MAX: usize = 1000;
/// Longest body, and most bytes of the values in the answer.
const BYTES_MAX: usize = 16 << 20;
/// Operations in flight at once.
const CONCURRENCY: usize = 64;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    operations: Vec<Operation>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Operation {
    action: OperationKind,
    key: JsonBytes,
    payload: Option<JsonBytes>,
    #[serde(default)]
    headers: Vec<(String, Option<JsonBytes>)>,
    /// Write only if the key has no value.
    #[serde(default)]
    if_absent: bool,
    /// Write only if this is the newest version.
    if_version: Option<JsonStamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OperationKind {
    Get,
    Put,
    Delete,
}

pub(super) async fn run(
    State(data): State<Data>,
    target: Target,
    query: Parameters,
    body: Body,
) -> Result<Response, Problem> {
    let options = WriteOptions::of_query(query)?;
    let body = data.0.room.read(body, BYTES_MAX).await?;
    let Batch { operations } = serde_json::from_slice(&body)
        .map_err(|error| Problem::malformed(format!("expected operations: {error}")))?;
    if OPERATIONS_MAX < operations.len() {
        let detail = format!("a batch has at most {OPERATIONS_MAX} operations");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "OutOfBounds", detail));
    }
    let mut keys = BTreeSet::new();
    if !operations.iter().all(|operation| keys.insert(&operation.key.0)) {
        let detail = "a key is in the batch twice, and operations have no order";
        return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "Malformed", detail));
    }
    if operations.iter().any(|operation| operation.action == OperationKind::Get) {
        target.check(Right::Read)?;
    }
    if operations.iter().any(|operation| operation.action != OperationKind::Get) {
        target.check(Right::Write)?;
    }
    let read = AtomicUsize::new(0);
    let results = stream::iter(operations)
        .map(|operation| async {
            let result = operation.run(&target.keyspace, options, &read).await;
            result.unwrap_or_else(|problem| problem.json())
        })
        .buffered(CONCURRENCY);
    data.json(json!({ "results": results.collect::<Vec<_>>().await }))
}

impl Operation {
    /// `read`: bytes of values in the answer so far.
    async fn run(
        self,
        keyspace: &Keyspace,
        mut options: WriteOptions,
        read: &AtomicUsize,
    ) -> Result<Value, Problem> {
        let key = self.key.0;
        let mut json = if self.action == OperationKind::Get {
            get(keyspace, key, options, read).await?
        } else {
            let mut write = match (self.action, self.payload) {
                (OperationKind::Put, payload) => keyspace.put(key, payload.unwrap_or_default().0),
                (_, None) => keyspace.delete(key),
                (_, Some(_)) => return Err(Problem::malformed("only a put has a payload")),
            };
            let header = |(name, value): (String, Option<JsonBytes>)| (name, value.map(|it| it.0));
            let headers = self.headers.into_iter().map(header).collect();
            write = write.attributes(Attributes { headers, produced_ms: None });
            options.is_absent = self.if_absent;
            options.is_version = self.if_version.map(|JsonStamp(stamp)| stamp);
            options.send(write).await?.1
        };
        json.shift_insert(0, "status".to_owned(), StatusCode::OK.as_u16().into());
        Ok(json.into())
    }
}

async fn get(
    keyspace: &Keyspace,
    key: Bytes,
    options: WriteOptions,
    read: &AtomicUsize,
) -> Result<serde_json::Map<String, Value>, Problem> {
    let mut get = keyspace.get(key.clone()).with_deletes();
    if let Some(level) = options.level {
        get = get.level(level);
    }
    let version = get.await?.ok_or_else(unknown_key)?;
    if version.action == Action::Delete {
        return Err(deleted_key(version.stamp));
    }
    if BYTES_MAX < read.fetch_add(version.payload.len(), Ordering::Relaxed) + version.payload.len()
    {
        let detail = format!(
            "the answer has {BYTES_MAX} bytes of values without this one: get it by itself"
        );
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "OutOfBounds", detail));
    }
    Ok(json::row(&Row { key, version }))
}
