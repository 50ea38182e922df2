//! [`Receipts`]: the answers to erasures, and to changes of keyspaces, groups, queues and the ring, by `Idempotency-Key`.
//! Those changes leave no request id in the cluster, so only this node knows a repetition.
//!
//! Invariants:
//!
//! - If the client of a request with a key leaves, the node begins no further attempt, but waits for
//!   the one in flight, so that its success is kept. Repetitions wait for that too.
//! - Only successes are kept, for [`KEPT_MS`], and only the last [`RECEIPTS_MAX`].

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use starling_client::Bytes;
use starling_core::types::Instant;
use xxhash_rust::xxh3::xxh3_128;

use super::Data;
use super::idempotency::IdempotencyKey;
use super::problem::Problem;
use crate::access::Principal;
use crate::audit::Origin;
use crate::listeners::attempt::Attempt;
use crate::listeners::local::{acting_as, principal};

/// As long as replicas recognize a write.
const KEPT_MS: u64 = 3_600_000;
const RECEIPTS_MAX: usize = 1024;
/// Longest body of these requests, in bytes.
const BODY_SIZE_MAX: usize = 64 << 10;

/// Oldest first.
#[derive(Debug, Default)]
pub(super) struct Receipts(Mutex<VecDeque<Arc<Receipt>>>);

#[derive(Debug)]
struct Receipt {
    who: Principal,
    /// The hash of method, path and `Idempotency-Key`.
    name: u128,
    until: Instant,
    /// Locked while the request runs.
    success: tokio::sync::Mutex<Option<Success>>,
}

#[derive(Debug)]
struct Success {
    /// The hash of the request's query and body.
    content: u128,
    answer: (StatusCode, HeaderMap, Bytes),
}

impl Receipts {
    fn of(&self, who: &Principal, name: u128, now: Instant) -> Arc<Receipt> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Otherwise a client without rights could push out the receipts of others.
        let has_failed = |it: &Arc<Receipt>| {
            Arc::strong_count(it) == 1 && it.success.try_lock().is_ok_and(|it| it.is_none())
        };
        all.retain(|it| now < it.until && !has_failed(it));
        if let Some(known) = all.iter().find(|it| it.name == name && it.who == *who) {
            return Arc::clone(known);
        }
        if RECEIPTS_MAX <= all.len() {
            all.pop_front();
        }
        let (until, success) = (now.plus_ms(KEPT_MS), tokio::sync::Mutex::new(None));
        let new = Arc::new(Receipt { who: who.clone(), name, until, success });
        all.push_back(Arc::clone(&new));
        new
    }
}

impl Receipt {
    async fn answer(self: Arc<Self>, content: u128, request: Request, next: Next) -> Response {
        let mut success = self.success.lock().await;
        match &*success {
            Some(first) if first.content == content => return first.answer.clone().into_response(),
            Some(_) => return Problem::reused().into_response(),
            None => {}
        }
        let (head, body) = next.run(request).await.into_parts();
        let body = to_bytes(body, usize::MAX).await.expect("it is in memory");
        if head.status.is_success() {
            // A copy, which takes up none of the room.
            let answer = (head.status, head.headers.clone(), Bytes::copy_from_slice(&body));
            *success = Some(Success { content, answer });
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
    let body = data.0.room.read(body, BODY_SIZE_MAX).await?;
    let name = hash(&[head.method.as_str().as_bytes(), head.uri.path().as_bytes(), key.as_bytes()]);
    let content = hash(&[head.uri.query().unwrap_or_default().as_bytes(), &body[..]]);
    let who = principal();
    let receipt = data.0.receipts.of(&who, name, data.handle().mono());
    let answer = receipt.answer(content, Request::from_parts(head, Body::from(body)), next);
    let lost = |_| Problem::new(StatusCode::GATEWAY_TIMEOUT, "Failed", "the node is stopping");
    let attempt = Attempt::current().expect("`limits.rs` has begun one for every change");
    let work = acting_as(who, attempt.carry_out(Box::pin(answer)));
    tokio::spawn(Origin::current().scope(work)).await.map_err(lost)
}

fn hash(parts: &[&[u8]]) -> u128 {
    xxh3_128(&parts.join(&0_u8))
}
