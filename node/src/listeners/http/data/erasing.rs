//! Erases keys, and tells how far their values have left the disks.

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use serde::Deserialize;

use super::conditions::Conditions;
use super::idempotency::IdempotencyKey;
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use super::{Data, content};
use crate::access::{Need, Right};
use crate::json::bounded::NoText;
use crate::json::{self, JsonBytes};

const BODY_BYTES_MAX: usize = 64 << 10;

/// In the body, since proxies log addresses.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    keys: Option<NoText<Vec<JsonBytes>>>,
    prefix: Option<JsonBytes>,
}

pub(super) async fn erase(
    target: Target,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    target.check(Right::Admin)?;
    query.end()?;
    content::check_plain(&headers)?;
    if !Conditions::of(&headers).is_empty() {
        return Err(Problem::conflict("an erasure takes no conditions"));
    }
    let body = target.data.0.room.read(body, BODY_BYTES_MAX).await?;
    let NoText(wanted) = serde_json::from_slice(&body)
        .map_err(|error| Problem::malformed(format!("expected keys or a prefix: {error}")))?;
    let erased = match wanted {
        Wanted { keys: Some(NoText(keys)), prefix: None } => {
            let mut erase = target.keyspace.erase_keys(keys.into_iter().map(|it| it.0));
            if let Some(name) = IdempotencyKey::of(&headers) {
                erase = erase.repeating(name.derived_id(target.keyspace.name(), "erase", &[]));
            }
            erase.await?
        }
        Wanted { keys: None, prefix: Some(prefix) } => {
            let (erased, result) = target.keyspace.erase_prefix(prefix.0).send_counting().await;
            result.map_err(|error| Problem::from(error).erased(erased.keys))?;
            erased
        }
        _ => return Err(Problem::malformed("expected either keys or a prefix")),
    };
    target.data.json(json::erased(erased))
}

pub(super) async fn status(
    State(data): State<Data>,
    query: Parameters,
) -> Result<Response, Problem> {
    query.end()?;
    let status = data.client().await?.erasure_status().await?;
    data.json(json::erasures(&status))
}

pub(super) async fn hurry(
    State(data): State<Data>,
    query: Parameters,
) -> Result<Response, Problem> {
    data.check(Need::Everywhere(Right::Admin))?;
    query.end()?;
    let status = data.client().await?.hurry_erasures().await?;
    data.json(json::erasures(&status))
}
