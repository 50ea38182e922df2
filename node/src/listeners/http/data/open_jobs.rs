//! The individual jobs of a queue that are running, waiting or due later: they are listed, run now, and
//! given up.

use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde_json::json;
use starling_client::{Bytes, ClientError, JobStage, Stamp};
use starling_wire::QUEUE_BATCH_MAX;

use super::dead_letters::{Cursor, LIMIT_DEFAULT};
use super::jobs::{take_count, whole};
use super::parameters::Parameters;
use super::problem::Problem;
use super::queues::{QueueTarget, check_headers, problem};
use crate::access::Right;
use crate::json::bounded::{Element, List, NoText};
use crate::json::{JsonBytes, JsonStamp};
use crate::queues::{due_job_json, open_job_json};

const BODY_SIZE_MAX: usize = 1 << 20;
/// How many values that are due later are changed at the same time.
const KEYS_AT_ONCE: usize = 8;

pub(super) async fn list(target: QueueTarget, mut query: Parameters) -> Result<Response, Problem> {
    let limit = take_count(&mut query, "limit")?.unwrap_or(LIMIT_DEFAULT);
    let stage = match query.require::<String>("stage")?.as_str() {
        "running" => JobStage::Running,
        "waiting" => JobStage::Waiting,
        "due" => return list_due(&target, query, limit).await,
        _ => return Err(Problem::malformed("stage: expected running, waiting or due")),
    };
    let after = query.take::<Cursor>("cursor")?.map(|cursor| cursor.0);
    query.end()?;
    let _turn = target.data.0.pages.acquire().await.expect("never closed");
    let page = target.queue.jobs(stage, after, limit).await.map_err(problem)?;
    let jobs = page.jobs.iter().map(|job| open_job_json(job).to_string()).collect();
    target.data.page("jobs", jobs, page.next.map(|place| Cursor(place).to_string())).await
}

async fn list_due(
    target: &QueueTarget,
    mut query: Parameters,
    limit: u32,
) -> Result<Response, Problem> {
    let after = query.take("cursor")?;
    query.end()?;
    let _turn = target.data.0.pages.acquire().await.expect("never closed");
    let page = target.queue.due_jobs(after, limit).await.map_err(problem)?;
    let jobs = page.jobs.iter().map(|job| due_job_json(job).to_string()).collect();
    target.data.page("jobs", jobs, page.next.map(|cursor| cursor.to_string())).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Named {
    jobs: NoText<List<JobName>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JobName {
    partition: Option<NoText<u32>>,
    offset: Option<NoText<u64>>,
    key: Option<JsonBytes>,
    stamp: Option<JsonStamp>,
}

impl Element for JobName {
    const COUNT_MAX: usize = QUEUE_BATCH_MAX as usize;

    fn headers(&self) -> usize {
        0
    }
}

/// The jobs that a request is about.
#[derive(Default)]
struct Chosen {
    /// The partitions and offsets of running and waiting jobs.
    places: Vec<(u32, u64)>,
    /// The keys of values that are due later, each with the version that the client has listed.
    keys: Vec<(Bytes, Option<Stamp>)>,
}

async fn chosen(
    target: &QueueTarget,
    query: Parameters,
    headers: &HeaderMap,
    body: Body,
) -> Result<Chosen, Problem> {
    target.check(Right::Admin)?;
    query.end()?;
    check_headers(headers)?;
    let body = target.data.0.room.read(body, BODY_SIZE_MAX).await?;
    let NoText(Named { jobs: NoText(list) }) = serde_json::from_slice(&body)
        .map_err(|error| Problem::malformed(format!("expected jobs: {error}")))?;
    let mut chosen = Chosen::default();
    for JobName { partition, offset, key, stamp } in whole(list, "jobs")? {
        match (partition, offset, key, stamp) {
            (Some(partition), Some(offset), None, None) => {
                chosen.places.push((partition.0, offset.0));
            }
            (None, None, Some(key), stamp) => chosen.keys.push((key.0, stamp.map(|it| it.0))),
            _ => {
                return Err(Problem::malformed(
                    "name a job by its partition and offset, or by its key if it is due later",
                ));
            }
        }
    }
    Ok(chosen)
}

/// Runs the changes of values that are due later, and counts those that have happened.
async fn count_changed(
    changes: Vec<impl Future<Output = Result<bool, ClientError>>>,
) -> Result<u32, ClientError> {
    let outcomes: Vec<bool> = stream::iter(changes).buffered(KEYS_AT_ONCE).try_collect().await?;
    Ok(outcomes.into_iter().map(u32::from).sum())
}

pub(super) async fn run(
    target: QueueTarget,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let Chosen { places, keys } = chosen(&target, query, &headers, body).await?;
    let waiting = target.queue.run_now(&places).await.map_err(problem)?;
    let changes = keys
        .into_iter()
        .map(|(key, stamp)| Box::pin(target.queue.run_due_now(key, stamp)))
        .collect();
    target.data.json(json!({ "changed": waiting + count_changed(changes).await? }))
}

pub(super) async fn give_up(
    target: QueueTarget,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let Chosen { places, keys } = chosen(&target, query, &headers, body).await?;
    let open = target.queue.give_up(&places).await.map_err(problem)?;
    let changes = keys
        .into_iter()
        .map(|(key, stamp)| Box::pin(target.queue.cancel_due(key, stamp)))
        .collect();
    target.data.json(json!({ "changed": open + count_changed(changes).await? }))
}
