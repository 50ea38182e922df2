//! What the workers of a queue do: they receive jobs, and give verdicts on them.
//!
//! Invariants:
//!
//! - The node keeps nothing between two requests, so a worker can give its verdicts at any node.
//! - Jobs that are leased for a request, but do not get into its answer, are released.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Extension;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use serde::Deserialize;
use serde_json::{Value, json};
use starling_client::transport::Caller;
use starling_client::{ClientError, Job, JobReceipt, ParseReceiptError, Queue};
use starling_core::Refusal;
use starling_wire::{QUEUE_BATCH_MAX, Text, Verdict};

use super::json_response;
use super::parameters::Parameters;
use super::problem::Problem;
use super::queues::{QueueTarget, check_headers, is_missing, problem};
use crate::access::{Principal, Right};
use crate::json::bounded::{Element, List, NoText};
use crate::listeners::attempt::Attempt;
use crate::listeners::http::connections::Connection;
use crate::listeners::local::acting_as;
use crate::queues::job_json;

/// Shorter than the silence after which proxies close a connection.
const WAIT_MS: RangeInclusive<u64> = 0..=30_000;
/// The longest wait on a connection that has many already: see [`Connection::waits`].
const CROWDED_WAIT: Duration = Duration::from_millis(250);
/// Enough for the most verdicts with the longest errors, however those are escaped.
const VERDICTS_SIZE_MAX: usize = 8 << 20;

/// How many jobs or dead letters a request asks for.
pub(super) fn take_count(query: &mut Parameters, name: &str) -> Result<Option<u32>, Problem> {
    match query.take::<u32>(name)? {
        Some(count) if !(1..=QUEUE_BATCH_MAX).contains(&count) => {
            Err(Problem::malformed(format!("{name}: expected 1 to {QUEUE_BATCH_MAX}, not {count}")))
        }
        count => Ok(count),
    }
}

/// The elements of a list, unless it has too many.
pub(super) fn whole<T>(list: List<T>, name: &str) -> Result<Vec<T>, Problem> {
    if list.is_cut {
        let detail = format!("a request has at most {QUEUE_BATCH_MAX} {name}");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "OutOfBounds", detail));
    }
    Ok(list.elements)
}

pub(super) async fn receive(
    target: QueueTarget,
    Extension(connection): Extension<Connection>,
    mut query: Parameters,
) -> Result<Response, Problem> {
    let max = take_count(&mut query, "max")?.unwrap_or(1);
    let wait = query.take_ms("wait_ms", WAIT_MS)?.unwrap_or_default();
    let creates = query.take_flag("create")?.unwrap_or(false);
    let with_previous = query.take_flag("previous")?.unwrap_or(false);
    query.end()?;
    let permit = connection.waits.try_acquire().ok();
    let wait = if permit.is_some() { wait } else { wait.min(CROWDED_WAIT) };
    let jobs = match lease(&target, max, wait).await {
        Err(error) if creates && is_missing(&error) => {
            target.queue.create(&[]).await.map_err(problem)?;
            lease(&target, max, wait).await
        }
        leased => leased,
    };
    let jobs = jobs.map_err(problem)?;
    let receipts = jobs.iter().map(Job::receipt).collect();
    let mut undelivered = Undelivered { queue: target.queue.clone(), receipts };
    // The user may have lost the right during the wait. So the node releases the jobs itself.
    target.check(Right::Read)?;
    let mut shown: Vec<Value> = jobs.iter().map(job_json).collect();
    if with_previous {
        // Large previous values leave room for only the first jobs. The others are released.
        let values = target.queue.previous_values(&jobs).await.map_err(problem)?;
        shown.truncate(values.len());
        for (job, value) in shown.iter_mut().zip(&values) {
            job["previous"] = crate::json::previous(value);
        }
    }
    let delivered = shown.len();
    let body = target.data.0.room.hold_value(json!({ "jobs": shown }).to_string().into()).await?;
    undelivered.receipts.drain(..delivered);
    Ok(json_response(body))
}

/// Waits for jobs, for as long as this node can pass them on.
async fn lease(target: &QueueTarget, max: u32, wait: Duration) -> Result<Vec<Job>, ClientError> {
    let handle = target.data.handle();
    // The limit of the client's attempt must not end the wait. A late lease undoes nothing.
    let unlimited = Caller { until: 0, is_first: true };
    let (attempt, _waiting) = Attempt::new(handle.clone(), unlimited, 0);
    let receive = target.queue.receive().max(max).wait(wait).create(false);
    // If this future is dropped, the library releases the jobs that still arrive.
    let received = Box::pin(attempt.carry_out(receive.into_future()));
    let refusal = tokio::select! {
        biased;
        jobs = received => return jobs,
        _ = handle.until(|it| it.is_stopping) => Refusal::Stopping,
        () = handle.until_cut_off() => Refusal::CutOff,
    };
    Err(ClientError::Refused(refusal.into()))
}

/// Releases jobs when it is dropped, so that other workers get them at once.
struct Undelivered {
    queue: Queue,
    receipts: Vec<JobReceipt>,
}

impl Drop for Undelivered {
    fn drop(&mut self) {
        if self.receipts.is_empty() {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let verdicts: Vec<_> = self.receipts.iter().map(|it| (*it, Verdict::Release)).collect();
        let queue = self.queue.clone();
        runtime.spawn(acting_as(Principal::Node, async move {
            // If this fails, the jobs come again after their lease.
            let _ = queue.settle(verdicts).await;
        }));
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settlement {
    verdicts: NoText<List<JsonVerdict>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonVerdict {
    receipt: JsonReceipt,
    verdict: VerdictKind,
    delay_ms: Option<NoText<u64>>,
    error: Option<String>,
    lease_ms: Option<NoText<u64>>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum VerdictKind {
    Ack,
    Retry,
    GiveUp,
    Extend,
    Release,
    Postpone,
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
struct JsonReceipt(JobReceipt);

impl TryFrom<String> for JsonReceipt {
    type Error = ParseReceiptError;

    fn try_from(text: String) -> Result<Self, ParseReceiptError> {
        text.parse().map(Self)
    }
}

impl Element for JsonVerdict {
    const COUNT_MAX: usize = QUEUE_BATCH_MAX as usize;

    fn headers(&self) -> usize {
        0
    }
}

impl JsonVerdict {
    fn into_wire(self) -> Result<(JobReceipt, Verdict), Problem> {
        let text = |error: Option<String>| Text(error.unwrap_or_default());
        let delay_ms = self.delay_ms.map(|it| it.0);
        let lease_ms = self.lease_ms.map(|it| it.0);
        let verdict = match (self.verdict, delay_ms, self.error, lease_ms) {
            (VerdictKind::Ack, None, None, None) => Verdict::Done,
            (VerdictKind::Retry, _, error, None) => Verdict::Retry { delay_ms, error: text(error) },
            (VerdictKind::GiveUp, None, error, None) => Verdict::GiveUp { error: text(error) },
            (VerdictKind::Extend, None, None, _) => Verdict::Extend { lease_ms },
            (VerdictKind::Release, None, None, None) => Verdict::Release,
            (VerdictKind::Postpone, Some(delay_ms), None, None) => Verdict::Postpone { delay_ms },
            _ => {
                return Err(Problem::malformed(
                    "postpone needs delay_ms, which is otherwise only for retry; error is for retry and give_up, and lease_ms for extend",
                ));
            }
        };
        Ok((self.receipt.0, verdict))
    }
}

fn parse_verdicts(body: &[u8]) -> Result<Vec<(JobReceipt, Verdict)>, Problem> {
    let NoText(Settlement { verdicts: NoText(list) }) = serde_json::from_slice(body)
        .map_err(|error| Problem::malformed(format!("expected verdicts: {error}")))?;
    if list.elements.is_empty() {
        return Err(Problem::malformed("expected at least one verdict"));
    }
    whole(list, "verdicts")?.into_iter().map(JsonVerdict::into_wire).collect()
}

pub(super) async fn settle(
    target: QueueTarget,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    query.end()?;
    check_headers(&headers)?;
    let verdicts = parse_verdicts(&target.data.0.room.read(body, VERDICTS_SIZE_MAX).await?)?;
    let counted = target.queue.settle(verdicts).await.map_err(problem)?;
    target.data.json(json!({ "counted": counted }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(fields: &str, count: usize) -> Result<Verdict, Value> {
        let verdict = format!(r#"{{"receipt":"3-1042-1-5f0c21d9a47e03b6",{fields}}}"#);
        let body = format!(r#"{{"verdicts":[{}]}}"#, vec![verdict; count].join(","));
        let parsed = parse_verdicts(body.as_bytes());
        parsed.map(|mut all| all.remove(0).1).map_err(|it| it.json()["status"].clone())
    }

    #[test]
    fn a_verdict_takes_only_its_own_fields() {
        assert_eq!(parse(r#""verdict":"ack","error":null"#, 1000), Ok(Verdict::Done));
        let retry = Verdict::Retry { delay_ms: Some(7), error: "busy".into() };
        assert_eq!(parse(r#""verdict":"retry","delay_ms":7,"error":"busy""#, 1), Ok(retry));
        for (fields, count, status) in [
            (r#""verdict":"ack","delay_ms":7"#, 1, 400),
            (r#""verdict":"retry","delay_ms":-1"#, 1, 400),
            (r#""verdict":"done""#, 1, 400),
            (r#""verdict":"ack""#, 0, 400),
            (r#""verdict":"ack""#, 1001, 413),
        ] {
            assert_eq!(parse(fields, count), Err(json!(status)), "{fields}");
        }
    }
}
