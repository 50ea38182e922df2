//! `PATCH` of a key: a merge patch or any [`Changes`] in the body, and additions and bounds in the query.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use starling_client::{Bytes, IfDiffers, RejectionReason, Update, UpdateError};
use starling_wire::APPEND_BYTES_MAX;

use super::conditions::Conditions;
use super::headers::ttl;
use super::idempotency::{IdempotencyKey, tell_difference};
use super::keys::etag;
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use super::{content, json_response};
use crate::access::Right;
use crate::json::bounded::NoText;
use crate::json::fields::{Amount, with_due, with_ttl};
use crate::json::updates::Changes;

pub(super) async fn run(
    mut target: Target,
    mut query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    target.check(Right::Write)?;
    target.find_key(&mut query)?;
    content::check_plain(&headers)?;
    let mut update = with_due(with_headers(&target, &headers)?, query.take("due")?);
    let room = &target.data.0.room;
    // It holds the room for the patch until the answer.
    let body = room.read(body, APPEND_BYTES_MAX).await?;
    if query.take_flag("changes")?.unwrap_or(false) {
        let NoText::<Changes>(changes) = serde_json::from_slice(&body)
            .map_err(|error| Problem::malformed(format!("expected changes: {error}")))?;
        update = changes.apply(update, ttl(&headers)?.is_some()).map_err(Problem::malformed)?;
    } else if !body.is_empty() {
        update = update.merge(Bytes::copy_from_slice(&body));
    }
    while let Some(Amount { field, number }) = query.take("add")? {
        update = update.add(&field, number);
    }
    while let Some(Amount { field, number }) = query.take("min")? {
        update = update.min(&field, number);
    }
    while let Some(Amount { field, number }) = query.take("max")? {
        update = update.max(&field, number);
    }
    query.end()?;
    let updated = match update.await {
        Ok(updated) => updated,
        Err(error) => return Err(problem(error).of_key(&target, &target.key).await),
    };
    drop(body);
    let mut response = match updated.payload {
        Some(value) => {
            json_response(room.hold_value(value).await.map_err(|it| it.after(updated.request))?)
        }
        None => StatusCode::NO_CONTENT.into_response(),
    };
    response.headers_mut().insert(header::ETAG, etag(updated.stamp));
    tell_difference(&mut response, updated.differs);
    Ok(response)
}

fn with_headers(target: &Target, headers: &HeaderMap) -> Result<Update, Problem> {
    let (mut update, conditions) =
        (target.keyspace.update(target.key.clone()), Conditions::of_write(headers)?);
    if let Some(stamp) = conditions.only_version() {
        update = update.if_version(stamp);
    } else if conditions.is_only_present() {
        update = update.if_exists();
    } else if !conditions.is_empty() {
        return Err(Problem::conflict(
            "an update takes only If-Match, with one ETag of its key or *",
        ));
    }
    if let Some(name) = IdempotencyKey::of(headers) {
        update = update.repeating(name.id(target, "update")).if_differs(IfDiffers::Accept);
    }
    Ok(with_ttl(update, ttl(headers)?))
}

fn problem(error: UpdateError) -> Problem {
    match error {
        UpdateError::Rejected(it) if it.reason == RejectionReason::NoValue => {
            Problem::conflict(it.to_string())
        }
        UpdateError::Rejected(it) => {
            Problem::new(StatusCode::CONFLICT, &format!("{:?}", it.reason), it.to_string())
        }
        UpdateError::Client(error) => error.into(),
    }
}
