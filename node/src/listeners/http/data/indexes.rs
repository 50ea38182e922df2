//! Secondary indexes, and their queries. The name of an index is where [`Target`] has a key.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use serde::Deserialize;
use serde_json::json;
use starling_client::Index;

use super::conditions::Conditions;
use super::content;
use super::keys::{row, texts};
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use crate::access::Right;
use crate::json::bounded::NoText;
use crate::json::fields::{self, Selection};

const BODY_BYTES_MAX: usize = 4 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Definition {
    field: String,
}

fn index(target: &Target) -> Index {
    target.keyspace.index(String::from_utf8_lossy(&target.key))
}

fn check_change(target: &Target, query: Parameters, headers: &HeaderMap) -> Result<(), Problem> {
    target.check(Right::Admin)?;
    query.end()?;
    if Conditions::of(headers).is_empty() {
        Ok(())
    } else {
        Err(Problem::conflict("an index takes no conditions"))
    }
}

pub(super) async fn list(target: Target, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let indexes: Vec<_> = target.keyspace.indexes().await?.iter().map(fields::index).collect();
    target.data.json(json!({ "indexes": indexes }))
}

pub(super) async fn show(target: Target, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    target.data.json(fields::index(&index(&target).info().await?))
}

pub(super) async fn create(
    target: Target,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    check_change(&target, query, &headers)?;
    content::check_plain(&headers)?;
    let body = target.data.0.room.read(body, BODY_BYTES_MAX).await?;
    let NoText(Definition { field }) = serde_json::from_slice(&body)
        .map_err(|error| Problem::malformed(format!("expected a field: {error}")))?;
    index(&target).create(&field).await?;
    target.data.json(fields::index(&index(&target).info().await?))
}

pub(super) async fn drop(
    target: Target,
    query: Parameters,
    headers: HeaderMap,
) -> Result<StatusCode, Problem> {
    check_change(&target, query, &headers)?;
    index(&target).remove().await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn query(target: Target, mut query: Parameters) -> Result<Response, Problem> {
    let selection = Selection {
        value: query.take("value")?,
        from: query.take("from")?,
        after: query.take("after")?,
        to: query.take("to")?,
        before: query.take("before")?,
        is_descending: query.take_flag("descending")?.unwrap_or(false),
        waits: query.take_flag("wait")?.unwrap_or(true),
        cursor: query.take("cursor")?,
    };
    let mut wanted = selection.of(&index(&target)).map_err(Problem::malformed)?;
    if let Some(limit) = query.take("limit")? {
        wanted = wanted.page_size(limit);
    }
    query.end()?;
    let _turn = target.data.0.queries.acquire().await.expect("never closed");
    let mut pages = wanted.pages();
    let rows = texts(pages.next_with_info().await?.unwrap_or_default().iter().map(row));
    target.data.page("keys", rows, pages.cursor().map(|it| it.to_string())).await
}
