//! Many puts, deletes and gets in one request, each with its own result. They are not a
//! transaction.
//!
//! Invariants:
//!
//! - Once an operation has run, the answer is 200. A value that finds no room fails by itself.
//! - Under an `Idempotency-Key`, each key is written once, wherever it stands in the batch.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use serde_json::{Map, Value};
use starling_client::{Action, Bytes, EventInfo, IfDiffers, RequestId, Row};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::conditions::Conditions;
use super::idempotency::IdempotencyKey;
use super::keys::{WriteOptions, deleted_key, row, unknown_key};
use super::operations::{self, Operation, OperationKind};
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use super::room::{Held, Room, SMALL};
use super::{content, json_response};
use crate::access::Right;
use crate::json::{self, JsonStamp};
use crate::listeners::local;

/// Longest body, and most bytes of the values in the answer.
const BYTES_MAX: usize = 16 << 20;
/// Operations in flight at once.
const CONCURRENCY: usize = 128;
/// Gets of long values among them. Each get first asks only for a short value.
const LONG_GETS_MAX: usize = 8;

pub(super) async fn run(
    target: Target,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let options = WriteOptions::of_query(query)?;
    content::check_plain(&headers)?;
    super::headers::check_no_ttl(&headers)?;
    if !Conditions::of(&headers).is_empty() {
        let detail = "a batch has no ETag: give its operations if_version or if_absent";
        return Err(Problem::conflict(detail));
    }
    let room = &target.data.0.room;
    let body = room.read(body, BYTES_MAX).await?;
    let (operations, size) = (operations::parse(&body)?, body.len());
    // The operations take the place of their text.
    drop(body);
    let _room = room.take(if size <= SMALL { 0 } else { size })?;
    check(&operations, &target)?;

    let gets = Semaphore::new(LONG_GETS_MAX);
    let (read, answered) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let name = IdempotencyKey::of(&headers);
    let writes = operations.iter().filter(|it| it.action != OperationKind::Get).count();
    let only_id = name.as_ref().filter(|_| writes == 1).and_then(IdempotencyKey::literal_id);
    let batch = Batch { target: &target, name, only_id, options, room, gets, read, answered };
    let mut results = stream::iter(operations).map(|it| batch.run(it)).buffered(CONCURRENCY);
    let (mut answer, mut taken) = (String::from(r#"{"results":["#), Vec::new());
    while let Some(result) = results.next().await {
        let (text, room) = result.unwrap_or_else(|problem| (problem.json().to_string(), None));
        if !answer.ends_with('[') {
            answer.push(',');
        }
        answer += &text;
        taken.extend(room);
    }
    Ok(json_response(Bytes::from_owner(Held(answer + "]}", taken))))
}

fn check(operations: &[Operation], target: &Target) -> Result<(), Problem> {
    if operations.iter().any(|operation| operation.action == OperationKind::Get) {
        target.check(Right::Read)?;
    }
    if operations.iter().any(|operation| operation.action != OperationKind::Get) {
        target.check(Right::Write)?;
    }
    let mut keys = BTreeSet::new();
    if !operations.iter().all(|operation| keys.insert(&operation.key.0)) {
        let detail = "a key is in the batch twice, and operations have no order";
        return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "Malformed", detail));
    }
    Ok(())
}

/// What the operations of a batch share.
struct Batch<'a> {
    target: &'a Target,
    name: Option<IdempotencyKey>,
    /// The id of its only write, if the name is the `unknown` of an answer.
    only_id: Option<RequestId>,
    options: WriteOptions,
    room: &'a Room,
    gets: Semaphore,
    /// Bytes of values in the answer so far.
    read: AtomicUsize,
    /// The same as JSON.
    answered: AtomicUsize,
}

impl Batch<'_> {
    /// The result as JSON, with the room that it takes up.
    async fn run(
        &self,
        operation: Operation,
    ) -> Result<(String, Option<OwnedSemaphorePermit>), Problem> {
        if operation.action != OperationKind::Get {
            let key = operation.key.0.clone();
            return match self.write(operation).await {
                Ok(written) => Ok((succeeded(written), None)),
                Err(problem) => Err(problem.of_key(self.target, &key).await),
            };
        }
        let text = succeeded(row(&self.get(operation.key.0).await?));
        if self.answered.fetch_add(text.len(), Ordering::Relaxed) + text.len() <= SMALL {
            return Ok((text, None));
        }
        self.room.make_way(text.len()).await;
        let room = self.room.take(text.len())?;
        Ok((text, Some(room)))
    }

    async fn write(&self, mut operation: Operation) -> Result<Map<String, Value>, Problem> {
        let (attributes, key) = (operation.take_attributes(), operation.key.0.clone());
        let write = match (operation.action, operation.json.or(operation.payload)?) {
            (OperationKind::Put, payload) => {
                self.target.keyspace.put(key, payload.unwrap_or_default())
            }
            (_, None) if operation.ttl.is_none() && operation.due.is_none() => {
                self.target.keyspace.delete(key)
            }
            _ => return Err(Problem::malformed("only a put has a payload, a ttl or a due time")),
        };
        let mut write = self.options.apply(write.attributes(attributes));
        if let Some(name) = &self.name {
            let derived = name.derived_id(self.target.keyspace.name(), "batch", &operation.key.0);
            write = write.repeating(self.only_id.unwrap_or(derived)).if_differs(IfDiffers::Accept);
        }
        let write = match (operation.if_absent.0, operation.if_version) {
            (true, Some(_)) => {
                return Err(Problem::conflict("a key cannot be both absent and at a version"));
            }
            (true, None) => write.if_absent(),
            (false, Some(JsonStamp(stamp))) => write.if_version(stamp),
            (false, None) => write,
        };
        let receipt = write.send_for_receipt().await?;
        let mut result = json::written(&receipt.written);
        result.extend(receipt.differs.then(|| ("differs".to_owned(), Value::Bool(true))));
        Ok(result)
    }

    async fn get(&self, key: Bytes) -> Result<(Row, EventInfo), Problem> {
        // Once the answer is full, no more values are fetched.
        self.count(0)?;
        let mut get = self.target.keyspace.get(key.clone()).with_deletes();
        if let Some(level) = self.options.level {
            get = get.level(level);
        }
        let short = local::get_short(self.target.data.handle(), get.clone()).await;
        let found = if let Ok(found) = short {
            found
        } else {
            let _turn = self.gets.acquire().await.expect("never closed");
            self.count(0)?;
            get.send_with_info().await?
        };
        let (version, info) = found.ok_or_else(unknown_key)?;
        if version.action == Action::Delete {
            return Err(deleted_key(version.stamp, info));
        }
        self.count(version.payload.len())?;
        Ok((Row { key, version }, info))
    }

    /// Counts a value of `size` bytes towards the answer.
    fn count(&self, size: usize) -> Result<(), Problem> {
        if BYTES_MAX < self.read.fetch_add(size, Ordering::Relaxed) + size {
            let detail = format!(
                "this value does not fit into the {BYTES_MAX} bytes of an answer: get it by itself"
            );
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "OutOfBounds", detail));
        }
        Ok(())
    }
}

fn succeeded(mut json: Map<String, Value>) -> String {
    json.shift_insert(0, "status".to_owned(), StatusCode::OK.as_u16().into());
    Value::from(json).to_string()
}
