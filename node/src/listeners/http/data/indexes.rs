//! Secondary indexes, and their queries. The name of an index is where [`Target`] has a key.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use starling_client::{Index, IndexInfo};

use super::conditions::Conditions;
use super::content;
use super::keys::{row, texts};
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use crate::access::Right;
use crate::json::bounded::NoText;
use crate::json::fields::{self, Selection};
use crate::json::selections::Where;

const BODY_BYTES_MAX: usize = 4 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Definition {
    field: Option<String>,
    fields: Option<NoText<Vec<String>>>,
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

async fn describe(target: &Target, info: &IndexInfo) -> Value {
    let omission = fields::omission(&target.keyspace, info).await;
    fields::index(info, omission.as_ref())
}

pub(super) async fn list(target: Target, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let infos = target.keyspace.indexes().await?;
    let indexes = join_all(infos.iter().map(|info| describe(&target, info))).await;
    target.data.json(json!({ "indexes": indexes }))
}

pub(super) async fn show(target: Target, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    target.data.json(describe(&target, &index(&target).info().await?).await)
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
    let NoText(definition) = serde_json::from_slice(&body)
        .map_err(|error| Problem::malformed(format!("expected a field: {error}")))?;
    let fields = match definition {
        Definition { field: Some(field), fields: None } => vec![field],
        Definition { field: None, fields: Some(NoText(fields)) } => fields,
        _ => return Err(Problem::malformed("expected a field: either `field` or `fields`")),
    };
    index(&target).create_on(&fields.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    target.data.json(describe(&target, &index(&target).info().await?).await)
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
    let is_first_page = !query.has("cursor");
    let selection = Selection {
        values: std::iter::from_fn(|| query.take("value").transpose()).collect::<Result<_, _>>()?,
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
    if let Some(Where(conditions)) = query.take("where")? {
        wanted = wanted.matching(conditions);
    }
    let only_counts = query.take_flag("count")?.unwrap_or(false);
    query.end()?;
    let _turn = target.data.0.queries.acquire().await.expect("never closed");
    let mut pages = wanted.clone().pages();
    if only_counts {
        let count = pages.count_next().await?.unwrap_or(0);
        let cursor = pages.cursor().map(|cursor| cursor.to_string());
        return target.data.json(json!({ "keys": [], "count": count, "cursor": cursor }));
    }
    let rows = texts(pages.next_with_info().await?.unwrap_or_default().iter().map(row));
    if is_first_page
        && rows.is_empty()
        && pages.cursor().is_none()
        && let Some(note) = wanted.why_empty().await
    {
        return target.data.json(json!({ "keys": [], "cursor": null, "note": note }));
    }
    target.data.page("keys", rows, pages.cursor().map(|it| it.to_string())).await
}
