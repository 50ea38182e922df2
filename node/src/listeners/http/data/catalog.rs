//! All keyspaces that the nodes store, including dropped ones, and the steps that protect them or bring them back.

use axum::extract::State;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use serde_json::{Value, json};
use starling_core::keyspaces::{Stage, is_internal};

use super::Data;
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use crate::access::{Need, Right};
use crate::io::time::{utc, wall_ms};

/// Those in which the user has a right.
pub(super) async fn list(State(data): State<Data>, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let (snapshot, now_ms) = (data.handle().snapshot(), wall_ms());
    let keyspaces = snapshot.keyspaces.stored().filter_map(|keyspace| {
        let name = keyspace.settings.name.as_str();
        let mut rights = vec![Right::Read, Right::Write, Right::Admin];
        rights.retain(|right| data.check(Need::In(*right, name)).is_ok());
        let (stage, dropped) = match keyspace.lifecycle.stage {
            Stage::Live { .. } => ("live", None),
            Stage::Restoring { .. } => ("restoring", None),
            Stage::Dropped { at_ms } => ("dropped", Some(utc(at_ms))),
        };
        let json = json!({
            "name": name,
            "stage": stage,
            "dropped": dropped,
            "protected": keyspace.lifecycle.is_protected,
            "backup_age_ms": keyspace.backed_up_ms().map(|ms| now_ms.saturating_sub(ms)),
            "rights": rights,
        });
        (!rights.is_empty() && !is_internal(name)).then_some(json)
    });
    let may_create = data.check(Need::Anywhere(Right::Admin)).is_ok();
    data.json(json!({ "keyspaces": keyspaces.collect::<Value>(), "may_create": may_create }))
}

fn check(target: &Target, query: Parameters) -> Result<(), Problem> {
    target.check(Right::Admin)?;
    query.end()
}

pub(super) async fn protect(
    target: Target,
    query: Parameters,
    method: Method,
) -> Result<StatusCode, Problem> {
    check(&target, query)?;
    target.client.protect_keyspace(target.keyspace.name(), method == Method::PUT).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn undrop(target: Target, query: Parameters) -> Result<StatusCode, Problem> {
    check(&target, query)?;
    target.client.undrop_keyspace(target.keyspace.name()).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn purge(target: Target, query: Parameters) -> Result<Response, Problem> {
    check(&target, query)?;
    let purged = target.client.purge_keyspace(target.keyspace.name()).await?;
    target.data.json(json!({ "purged": purged }))
}
