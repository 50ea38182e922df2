//! The headers with which a client bounds its attempt in time, so that an attempt that it has
//! abandoned cannot undo what it does next. `docs/http.md` describes them for clients.

use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use starling_client::HybridTime;
use starling_client::transport::Caller;

use super::Data;
use super::problem::Problem;
use crate::handle::Handle;
use crate::listeners::attempt::Attempt;

/// The longest wait for the limits of a client's open attempts, in milliseconds.
const WAIT_MS_MAX: u64 = 60_000;
/// A wait is made of pauses of at most this length, because the cluster time may jump.
const PAUSE_MS_MAX: u64 = 100;

/// What a request says about its attempt. Times are cluster times in milliseconds.
#[derive(Debug, PartialEq, Eq)]
struct Limits {
    until_ms: Option<u64>,
    after_ms: Option<u64>,
    earlier_attempts: Option<u64>,
}

impl Limits {
    fn of(headers: &HeaderMap) -> Result<Self, Problem> {
        let limits = Self {
            until_ms: number(headers, "Starling-Until")?,
            after_ms: number(headers, "Starling-After")?,
            earlier_attempts: number(headers, "Starling-Attempt")?,
        };
        if limits.until_ms.is_some_and(|until_ms| until_ms <= limits.after_ms.unwrap_or(0)) {
            return Err(Problem::malformed(
                "Starling-Until must be later than Starling-After, and than 0",
            ));
        }
        Ok(limits)
    }
}

fn number(headers: &HeaderMap, name: &str) -> Result<Option<u64>, Problem> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    match number.filter(|number| *number <= HybridTime::PHYSICAL_MS_MAX) {
        Some(number) => Ok(Some(number)),
        None => Err(Problem::malformed(format!(
            "{name}: expected a whole number from 0 to {}",
            HybridTime::PHYSICAL_MS_MAX
        ))),
    }
}

/// Serves a request that may change something within the limits that its client has set.
pub(super) async fn enforce(
    data: &Data,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    if request.method().is_safe() {
        return Ok(next.run(request).await);
    }
    let Limits { until_ms, after_ms, earlier_attempts } = Limits::of(request.headers())?;
    let handle = data.handle();
    if let Some(after_ms) = after_ms {
        wait_until_past(handle, after_ms).await?;
    }
    let packed = |time_ms: Option<u64>| time_ms.map_or(0, |ms| HybridTime::new(ms, 0).packed());
    let caller = Caller { until: packed(until_ms), is_first: earlier_attempts == Some(0) };
    // The server drops this future when the client leaves, and `_waiting` with it.
    let (attempt, _waiting) = Attempt::new(handle.clone(), caller, packed(after_ms));
    if attempt.ends_within(0) {
        return Err(Problem::too_late(
            "the request arrived after its Starling-Until; nothing happened",
        ));
    }
    Ok(attempt.carry_out(next.run(request)).await)
}

/// Waits until the cluster time has passed `time_ms`. From then on, the writes of every client are
/// ordered after the attempts that had this limit.
async fn wait_until_past(handle: &Handle, time_ms: u64) -> Result<(), Problem> {
    loop {
        let left_ms = handle.time_ms().map(|now_ms| (time_ms + 1).saturating_sub(now_ms));
        match left_ms {
            Some(0) => return Ok(()),
            Some(left_ms @ ..=WAIT_MS_MAX) => {
                tokio::time::sleep(Duration::from_millis(left_ms.min(PAUSE_MS_MAX))).await;
            }
            _ => {
                let detail = "Starling-After is over a minute ahead of the cluster time, as far as this node knows it";
                return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "NotReady", detail));
            }
        }
    }
}
