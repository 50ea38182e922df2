//! [`Receipts`]: the answers to erasures, and to changes of keyspaces, groups, queues and the ring, by `Idempotency-Key`.
//! Those changes leave no event that could have their request id. This node keeps their answers in
//! memory, and [stores](super::stored_receipts) them for the other nodes.
//!
//! Invariants:
//!
//! - If the client of a request with a key leaves, the node begins no further attempt, but waits for
//!   the one in flight, so that its success is kept. Retries wait for that too.
//! - Only successes are kept, for [`KEPT`]. Memory has only the last [`RECEIPTS_MAX`].

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use starling_client::Bytes;
use starling_core::types::Instant;
use xxhash_rust::xxh3::xxh3_128;

use super::Data;
use super::idempotency::IdempotencyKey;
use super::problem::Problem;
use super::stored_receipts::{self, KEPT, Success};
use crate::access::Principal;
use crate::audit::Origin;
use crate::listeners::attempt::Attempt;
use crate::listeners::local::{acting_as, principal};

const RECEIPTS_MAX: usize = 1024;
/// Longest body of these requests, in bytes.
const BODY_SIZE_MAX: usize = 64 << 10;

/// Oldest first.
#[derive(Debug, Default)]
pub(super) struct Receipts(Mutex<VecDeque<Arc<Receipt>>>);

#[derive(Debug)]
struct Receipt {
    /// See [`name_of`].
    name: u128,
    until: Instant,
    /// Locked while the request runs.
    success: tokio::sync::Mutex<Option<Success>>,
}

impl Receipts {
    fn of(&self, name: u128, now: Instant) -> Arc<Receipt> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Otherwise a client without rights could push out the receipts of others.
        let has_failed = |it: &Arc<Receipt>| {
            Arc::strong_count(it) == 1 && it.success.try_lock().is_ok_and(|it| it.is_none())
        };
        all.retain(|it| now < it.until && !has_failed(it));
        if let Some(known) = all.iter().find(|it| it.name == name) {
            return Arc::clone(known);
        }
        if RECEIPTS_MAX <= all.len() {
            all.pop_front();
        }
        let until = now.plus_ms(1_000 * KEPT.as_secs());
        let success = tokio::sync::Mutex::new(None);
        let new = Arc::new(Receipt { name, until, success });
        all.push_back(Arc::clone(&new));
        new
    }
}

impl Receipt {
    async fn answer(
        self: Arc<Self>,
        data: Data,
        content: u128,
        work: impl Future<Output = Response>,
    ) -> Response {
        let mut success = self.success.lock().await;
        if success.is_none() {
            *success = stored_receipts::find(&data, self.name).await;
        }
        match &*success {
            Some(first) if first.content == content => return first.answer.clone().into_response(),
            Some(_) => return Problem::reused().into_response(),
            None => {}
        }
        let (head, body) = work.await.into_parts();
        let body = to_bytes(body, usize::MAX).await.expect("it is in memory");
        if head.status.is_success() {
            // The original counts against the listener's memory budget for as long as it lives.
            let answer = (head.status, head.headers.clone(), Bytes::copy_from_slice(&body));
            stored_receipts::store(&data, self.name, success.insert(Success { content, answer }))
                .await;
        }
        Response::from_parts(head, Body::from(body))
    }
}

/// Serves a request, unless it has succeeded before under its `Idempotency-Key`.
pub(super) async fn once(
    State(data): State<Data>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let is_change = !request.method().is_safe();
    let key = IdempotencyKey::of(request.headers()).filter(|_| is_change);
    let Some(key) = key else { return Ok(next.run(request).await) };
    let (head, body) = request.into_parts();
    let is_schema = head.uri.path().ends_with("/schema");
    let size_max =
        if is_schema { starling_core::schema::SCHEMA_TEXT_SIZE_MAX } else { BODY_SIZE_MAX };
    let body = data.0.room.read(body, size_max).await?;
    let content = hash(&[head.uri.query().unwrap_or_default().as_bytes(), &body[..]]);
    let who = principal();
    let name = name_of(&data, &who, &head, &key, content);
    let receipt = data.0.receipts.of(name, data.handle().mono());
    let attempt = Attempt::current().expect("`limits.rs` has begun one for every change");
    // The receipt is read and written outside the attempt, because the client may have left by then.
    let work = attempt.carry_out(Box::pin(next.run(Request::from_parts(head, Body::from(body)))));
    let answer = Box::pin(receipt.answer(data, content, acting_as(who, work)));
    let lost = |_| Problem::new(StatusCode::GATEWAY_TIMEOUT, "Failed", "the node is stopping");
    tokio::spawn(Origin::current().scope(answer)).await.map_err(lost)
}

/// The hash of all that makes two requests one change: the user, the `Idempotency-Key`, and what the
/// request changes. DO NOT CHANGE: a retry may reach a node of another release.
fn name_of(
    data: &Data,
    who: &Principal,
    head: &Parts,
    key: &IdempotencyKey,
    content: u128,
) -> u128 {
    let user = match who {
        Principal::Named(name) => format!("user {name}"),
        Principal::Peer(node) => format!("node {node}"),
        Principal::Node | Principal::Anonymous => String::new(),
    };
    let path = head.uri.path();
    let (keyspace, rest) =
        path.strip_prefix("/v1/keyspaces/").and_then(|it| it.split_once('/')).unwrap_or_default();
    // A new keyspace of the same name must not inherit the receipts of its predecessor's contents.
    let is_inside = ["erase", "indexes/", "queues/"].iter().any(|it| rest.starts_with(it));
    let snapshot = data.handle().snapshot();
    let id = snapshot.keyspaces.get(keyspace).filter(|_| is_inside).map_or(0, |it| it.id.0);
    // The keys of an erasure are in its body, and one name may serve for different keys.
    let keys = if rest == "erase" { content } else { 0 };
    let subject = format!("{} {path} {id} {keys}", head.method);
    hash(&[user.as_bytes(), subject.as_bytes(), key.as_bytes()])
}

fn hash(parts: &[&[u8]]) -> u128 {
    xxh3_128(&parts.join(&0_u8))
}
