//! The ring: its status, and changes of it.
//!
//! Requests go to this node's core, not through the library: that may turn to another node, which
//! would see this node's certificate instead of the user.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response as Answer;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use serde_json::Number;
use starling_client::ClientError;
use starling_clock::NodeId;
use starling_wire::{
    ErrorKind, List, Request, Response, RingEdit, RingRequest, RingResponse, WireNode,
};

use super::parameters::Parameters;
use super::problem::Problem;
use super::{Data, content};
use crate::access::{Need, Right};
use crate::handle::header;
use crate::json;
use crate::listeners::local::principal;

/// Longest request, in bytes.
const BODY_SIZE_MAX: usize = 64 << 10;
const TIMEOUT_MS: u32 = 10_000;
/// How long a request is repeated, in milliseconds, and the pause before each time.
const REPEAT_MS: u64 = 5_000;
const REPEAT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Deserialize)]
#[serde(tag = "change", rename_all = "lowercase", deny_unknown_fields)]
enum Change {
    Add {
        nodes: Vec<u64>,
        replication: Option<u8>,
    },
    Remove {
        nodes: Vec<u64>,
        #[serde(default)]
        dead: bool,
    },
    Replace {
        old: u64,
        new: u64,
        #[serde(default)]
        dead: bool,
    },
    Set {
        node: u64,
        zone: Option<String>,
        weight: Option<u32>,
    },
    Replication {
        keyspace: String,
        replication: u8,
    },
    // With braces, so that unknown fields are refused.
    Cancel {},
    Rebalance {},
    Recover {
        keep: Vec<u64>,
    },
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Throttle {
    #[serde(deserialize_with = "rate")]
    bytes_per_second: Option<u64>,
}

/// A whole number or null. Programs may write the former as `50e6` or `50000000.0`.
fn rate<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let whole = |number: Number| {
        let rate = number.as_u64().or_else(|| number.as_f64()?.to_string().parse().ok());
        rate.ok_or_else(|| D::Error::custom("expected a whole number of bytes, or null"))
    };
    Option::deserialize(from)?.map(whole).transpose()
}

pub(super) async fn show(State(data): State<Data>, query: Parameters) -> Result<Answer, Problem> {
    query.end()?;
    ask(&data, RingRequest::Status).await
}

pub(super) async fn change(
    State(data): State<Data>,
    mut query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Answer, Problem> {
    let mut flag = |name| query.take_flag(name).map(Option::unwrap_or_default);
    let (dry_run, force, accept_loss) = (flag("dry_run")?, flag("force")?, flag("accept_loss")?);
    query.end()?;
    let edit = match read(&data, &headers, body).await? {
        Change::Add { nodes: ids, replication } => {
            RingEdit::Add { nodes: nodes(ids)?, replication }
        }
        Change::Remove { nodes: ids, dead } => RingEdit::Remove { nodes: nodes(ids)?, dead },
        Change::Replace { old, new, dead } => {
            RingEdit::Replace { old: node(old), new: node(new), dead }
        }
        Change::Set { node: id, zone, weight } => {
            RingEdit::Set { node: node(id), zone: zone.map(Into::into), weight }
        }
        Change::Replication { keyspace, replication } => {
            RingEdit::Replication { keyspace: keyspace.into(), replication }
        }
        Change::Cancel {} => RingEdit::Cancel,
        Change::Rebalance {} => RingEdit::Rebalance,
        Change::Recover { keep } if dry_run || accept_loss => {
            return ask(&data, RingRequest::Recover { keep: nodes(keep)?, dry_run }).await;
        }
        Change::Recover { .. } => {
            return Err(Problem::malformed(
                "a recovery may lose acknowledged writes: see which with dry_run=true, then use accept_loss=true",
            ));
        }
    };
    ask(&data, RingRequest::Change { edit, dry_run, force, accept_loss }).await
}

pub(super) async fn throttle(
    State(data): State<Data>,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Answer, Problem> {
    query.end()?;
    let Throttle { bytes_per_second } = read(&data, &headers, body).await?;
    ask(&data, RingRequest::Throttle { bytes_per_second }).await
}

fn node(id: u64) -> WireNode {
    NodeId(id).into()
}

fn nodes(ids: Vec<u64>) -> Result<List<WireNode>, Problem> {
    if ids.is_empty() {
        return Err(Problem::malformed("expected at least one node"));
    }
    Ok(ids.into_iter().map(node).collect())
}

/// Reads the body of a client that is an admin somewhere. The handle checks the rest.
async fn read<T: DeserializeOwned>(
    data: &Data,
    headers: &HeaderMap,
    body: Body,
) -> Result<T, Problem> {
    data.check(Need::Anywhere(Right::Admin))?;
    content::check_plain(headers)?;
    let body = data.0.room.read(body, BODY_SIZE_MAX).await?;
    serde_json::from_slice(&body)
        .map_err(|error| Problem::malformed(format!("{error}: see /v1/openapi.json")))
}

async fn ask(data: &Data, request: RingRequest) -> Result<Answer, Problem> {
    let is_dry_run = matches!(
        request,
        RingRequest::Change { dry_run: true, .. } | RingRequest::Recover { dry_run: true, .. }
    );
    match self::request(data, request).await? {
        RingResponse::Status(status) => data.json(json::ring::status(&status.into())),
        RingResponse::Plan(plan) => data.json(json::ring::plan(&plan.into(), is_dry_run)),
        RingResponse::Joined { .. } | RingResponse::Placement(_) | RingResponse::History(_) => {
            unreachable!("the core answers what it was asked")
        }
    }
}

/// Asks this node's core. Repeats the request for a while if nothing has happened, as the library
/// would.
pub(super) async fn request(data: &Data, request: RingRequest) -> Result<RingResponse, Problem> {
    let (handle, request) = (data.handle(), Request::Ring(request));
    let until = handle.mono().plus_ms(REPEAT_MS);
    loop {
        let error = match handle.request(&principal(), header(TIMEOUT_MS), request.clone()).await {
            Ok(Response::Ring(response)) => return Ok(*response),
            Ok(Response::Error(error)) => error,
            _ => return Err(Problem::overloaded("the node is stopping")),
        };
        let may_pass = matches!(error.kind(), ErrorKind::NothingHappened | ErrorKind::TryElsewhere);
        if !may_pass || until < handle.mono() {
            return Err(ClientError::Refused(error).into());
        }
        tokio::time::sleep(REPEAT_PAUSE).await;
    }
}
