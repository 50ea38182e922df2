//! Keyspaces and their settings.
//!
//! Conditions are checked before a change, and this node's requests for a keyspace take turns. A
//! change at another node may still come between the check and the change.

use std::fmt::Display;
use std::str::FromStr;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use starling_client::{Client, KeyspaceInfo, KeyspaceSetting, KeyspaceSettings};
use starling_core::keyspaces::default_replication;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::conditions::{Conditions, Current};
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use super::{Data, content};
use crate::access::Principal;
use crate::json;

/// Longest settings, in bytes.
const SETTINGS_SIZE_MAX: usize = 64 << 10;
/// Partitions of a keyspace, unless its creator chooses.
const PARTITIONS_DEFAULT: u32 = 16;

/// Those that the client may read.
pub(super) async fn list(
    State(data): State<Data>,
    who: Option<Extension<Principal>>,
    query: Parameters,
) -> Result<Response, Problem> {
    query.end()?;
    let who = who.map_or(Principal::Anonymous, |Extension(who)| who);
    let keyspaces = data.client().await?.keyspaces().await?;
    let shown = keyspaces.iter().filter(|known| data.may_read(&who, &known.settings.name));
    let settings = shown.map(|known| json::settings(&known.settings));
    data.json(json!({ "keyspaces": settings.collect::<Value>() }))
}

pub(super) async fn show(
    State(data): State<Data>,
    target: Target,
    query: Parameters,
) -> Result<Response, Problem> {
    query.end()?;
    let name = target.keyspace.name();
    let known = find(&target.client, name).await?.ok_or_else(|| unknown(name))?;
    let etag = [(header::ETAG, format!("\"{}\"", tag(&known)))];
    Ok((etag, data.json(json::settings(&known.settings))?).into_response())
}

pub(super) fn unknown(name: &str) -> Problem {
    let detail = format!("no such keyspace: {name:?}; create it with PUT");
    Problem::new(StatusCode::NOT_FOUND, "KeyspaceUnknown", detail)
}

async fn find(client: &Client, name: &str) -> Result<Option<KeyspaceInfo>, Problem> {
    Ok(client.keyspaces().await?.into_iter().find(|known| known.settings.name.as_str() == name))
}

/// Changes with the settings, and when the keyspace is dropped and created again.
fn tag(known: &KeyspaceInfo) -> String {
    let settings = Value::from(json::settings(&known.settings)).to_string();
    format!("{:016x}", xxh3_64_with_seed(settings.as_bytes(), known.id))
}

fn check(conditions: &Conditions, known: Option<&KeyspaceInfo>) -> Result<(), Problem> {
    conditions.check(Current { exists: known.is_some(), tag: known.map(tag).as_deref() })
}

/// Creates the keyspace, or changes its settings.
pub(super) async fn set(
    State(data): State<Data>,
    target: Target,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    query.end()?;
    content::check_plain(&headers)?;
    let conditions = Conditions::of_write(&headers)?;
    let body = data.0.room.read(body, SETTINGS_SIZE_MAX).await?;
    let changes: Map<String, Value> = match serde_json::from_slice(&body) {
        Ok(changes) => changes,
        Err(_) if body.is_empty() => Map::new(),
        Err(error) => return Err(Problem::malformed(format!("expected settings: {error}"))),
    };
    let queue = data.0.queues.of(&target);
    let _turn = queue.turn().await?;
    let Target { client, keyspace, .. } = target;
    let known = find(&client, keyspace.name()).await?;
    check(&conditions, known.as_ref())?;
    let known = known.map(|known| known.settings);
    let mut settings = known.clone().unwrap_or_else(|| KeyspaceSettings {
        name: keyspace.name().into(),
        replication: default_replication(client.nodes().len()),
        partitions: PARTITIONS_DEFAULT,
        ..KeyspaceSettings::default()
    });
    for (name, value) in changes {
        let wrong = |problem| Problem::malformed(format!("{name}: {problem}"));
        change(&mut settings, &name, value).map_err(wrong)?;
    }
    let Some(known) = known else {
        client.create_keyspace(settings.clone()).await?;
        return data.json(json::settings(&settings));
    };
    let fixed = |of: &KeyspaceSettings| (of.partitions, of.conditional_only);
    if fixed(&known) != fixed(&settings) {
        let detail = "partitions and conditional_only of a keyspace cannot change";
        return Err(Problem::new(StatusCode::CONFLICT, "KeyspaceExists", detail));
    }
    let changes = [
        KeyspaceSetting::WriteLevel(settings.write_level),
        KeyspaceSetting::ReadLevel(settings.read_level),
        KeyspaceSetting::Durability(settings.durability),
        KeyspaceSetting::HistoryVersionsMax(settings.history_versions_max),
        KeyspaceSetting::HistoryAgeMsMax(settings.history_age_ms_max),
        KeyspaceSetting::LogRetention(settings.log_retention),
        KeyspaceSetting::LogBytes(settings.log_bytes),
    ];
    // The same number would take back a change that is under way.
    let replication = Some(settings.replication).filter(|&it| it != known.replication);
    let changes = changes.into_iter().chain(replication.map(KeyspaceSetting::Replication));
    data.json(json::settings(&client.alter_keyspace(keyspace.name(), changes).await?))
}

fn change(settings: &mut KeyspaceSettings, name: &str, value: Value) -> Result<(), String> {
    match name {
        "name" if value == settings.name.as_str() => {}
        "name" => return Err("it is in the path, and cannot change".to_owned()),
        "replication" => settings.replication = read(value)?,
        "partitions" => settings.partitions = read(value)?,
        "write_level" => settings.write_level = parse(value)?,
        "read_level" => settings.read_level = parse(value)?,
        "durability" => settings.durability = parse(value)?,
        "history_versions_max" => settings.history_versions_max = read(value)?,
        "history_age_ms_max" => settings.history_age_ms_max = read(value)?,
        "conditional_only" => settings.conditional_only = read(value)?,
        "log_bytes" => settings.log_bytes = read(value)?,
        "log_age_ms" => {
            let retention = json::parse_log_age(&value);
            settings.log_retention =
                retention.ok_or("expected milliseconds, \"forever\" or null")?;
        }
        _ => return Err("there is no such setting".to_owned()),
    }
    Ok(())
}

fn read<T: DeserializeOwned>(value: Value) -> Result<T, String> {
    serde_json::from_value(value).map_err(|error| error.to_string())
}

fn parse<T: FromStr<Err: Display>>(value: Value) -> Result<T, String> {
    read::<String>(value)?.parse().map_err(|error: T::Err| error.to_string())
}

pub(super) async fn drop(
    State(data): State<Data>,
    target: Target,
    query: Parameters,
    headers: HeaderMap,
) -> Result<StatusCode, Problem> {
    query.end()?;
    let conditions = Conditions::of_write(&headers)?;
    let queue = data.0.queues.of(&target);
    let _turn = queue.turn().await?;
    // Without a keyspace the answer is 404, whatever the conditions.
    if let Some(known) = find(&target.client, target.keyspace.name()).await? {
        check(&conditions, Some(&known))?;
    }
    target.client.drop_keyspace(target.keyspace.name()).await?;
    Ok(StatusCode::NO_CONTENT)
}
