//! The dead letters of a queue: they are listed, retried and dropped.

use std::str::FromStr;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use serde::Deserialize;
use serde_json::json;
use starling_wire::QUEUE_BATCH_MAX;

use super::jobs::{take_count, whole};
use super::parameters::Parameters;
use super::problem::Problem;
use super::queues::{QueueTarget, check_headers, problem};
use crate::access::Right;
use crate::json::bounded::{Element, List, NoText};
use crate::queues::dead_letter_json;

/// The letters of a page, unless the request says otherwise.
pub(super) const LIMIT_DEFAULT: u32 = 100;
const BODY_SIZE_MAX: usize = 64 << 10;

/// The partition and the offset of the last letter or job of a page, as text: `3-120`.
pub(super) struct Cursor(pub(super) (u32, u64));

impl std::fmt::Display for Cursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (partition, offset) = self.0;
        write!(f, "{partition}-{offset}")
    }
}

impl FromStr for Cursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let place = text
            .split_once('-')
            .and_then(|(partition, offset)| partition.parse().ok().zip(offset.parse().ok()));
        place.map(Self).ok_or("expected the cursor of the previous page")
    }
}

pub(super) async fn list(target: QueueTarget, mut query: Parameters) -> Result<Response, Problem> {
    let limit = take_count(&mut query, "limit")?.unwrap_or(LIMIT_DEFAULT);
    let after = query.take::<Cursor>("cursor")?.map(|it| it.0);
    query.end()?;
    let _turn = target.data.0.pages.acquire().await.expect("never closed");
    let page = target.queue.dead_letters(after, limit).await.map_err(problem)?;
    let letters = page.letters.iter().map(|it| dead_letter_json(it).to_string()).collect();
    let cursor = page.next.map(|place| Cursor(place).to_string());
    target.data.page("letters", letters, cursor).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Chosen {
    letters: NoText<List<Place>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Place {
    partition: NoText<u32>,
    offset: NoText<u64>,
}

impl Element for Place {
    const COUNT_MAX: usize = QUEUE_BATCH_MAX as usize;

    fn headers(&self) -> usize {
        0
    }
}

/// Checks a request to retry or drop letters, and returns their partitions and offsets.
async fn chosen(
    target: &QueueTarget,
    query: Parameters,
    headers: &HeaderMap,
    body: Body,
) -> Result<Vec<(u32, u64)>, Problem> {
    target.check(Right::Admin)?;
    query.end()?;
    check_headers(headers)?;
    let body = target.data.0.room.read(body, BODY_SIZE_MAX).await?;
    let NoText(Chosen { letters: NoText(list) }) = serde_json::from_slice(&body)
        .map_err(|error| Problem::malformed(format!("expected letters: {error}")))?;
    Ok(whole(list, "letters")?.iter().map(|it| (it.partition.0, it.offset.0)).collect())
}

pub(super) async fn retry(
    target: QueueTarget,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let places = chosen(&target, query, &headers, body).await?;
    let changed = target.queue.retry_dead(&places).await.map_err(problem)?;
    target.data.json(json!({ "changed": changed }))
}

pub(super) async fn drop(
    target: QueueTarget,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let places = chosen(&target, query, &headers, body).await?;
    let changed = target.queue.drop_dead(&places).await.map_err(problem)?;
    target.data.json(json!({ "changed": changed }))
}
