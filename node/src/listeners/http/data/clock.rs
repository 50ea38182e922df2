//! The clock of a node for tests, which a test moves forward instead of waiting.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use serde::Deserialize;
use serde_json::json;
use starling_wire::Request;

use super::parameters::Parameters;
use super::problem::Problem;
use super::{Data, content};
use crate::access::{Need, Principal, Right};
use crate::io::time::{self, utc, wall_ms};
use crate::json::bounded::NoText;

const BODY_SIZE_MAX: usize = 1 << 10;
const WAKE_TIMEOUT_MS: u32 = 1000;
/// Ten years.
const AHEAD_MS_MAX: u64 = 3650 * 24 * 60 * 60 * 1000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    ahead_ms: NoText<u64>,
}

pub(super) async fn show(State(data): State<Data>, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    describe(&data)
}

fn describe(data: &Data) -> Result<Response, Problem> {
    let time_ms = data.handle().time_ms().unwrap_or_else(wall_ms);
    data.json(json!({ "ahead_ms": time::ahead_ms(), "time": utc(time_ms) }))
}

/// The request gives the total offset rather than an increment, so it is idempotent.
pub(super) async fn set(
    State(data): State<Data>,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    data.check(Need::Everywhere(Right::Admin))?;
    query.end()?;
    content::check_plain(&headers)?;
    if !time::is_movable() || data.handle().snapshot().members.len() > 1 {
        let detail = "only the clock of a single node with the setting clock.movable can be moved";
        return Err(Problem::new(StatusCode::CONFLICT, "ClockFixed", detail));
    }
    let body = data.0.room.read(body, BODY_SIZE_MAX).await?;
    let NoText(Wanted { ahead_ms: NoText(ahead_ms) }) = serde_json::from_slice(&body)
        .map_err(|error| Problem::malformed(format!("expected ahead_ms: {error}")))?;
    if !(time::ahead_ms()..=AHEAD_MS_MAX).contains(&ahead_ms) {
        return Err(Problem::malformed(
            "the clock moves only forward, and by at most 3650d in total",
        ));
    }
    time::move_ahead(Duration::from_millis(ahead_ms));
    // Send a harmless request, so that the core reads the clocks again. It fails only if the node is stopping.
    let _ = data
        .handle()
        .request(&Principal::Node, crate::handle::header(WAKE_TIMEOUT_MS), Request::Release)
        .await;
    describe(&data)
}
