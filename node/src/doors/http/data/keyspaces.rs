//! Keyspaces and their settings.

use std::fmt::Display;
use std::str::FromStr;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use starling_client::{Client, KeyspaceSetting, KeyspaceSettings};
use starling_core::keyspaces::default_replication;

use super::Data;
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use crate::access::{Need, Principal, Right};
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
    let access = &data.0.cluster.access;
    let may_read = |name: &str| access.check_need(&who, Need::In(Right::Read, name)).is_ok();
    let keyspaces = data.client().await?.keyspaces().await?;
    let shown = keyspaces.iter().filter(|known| may_read(&known.settings.name));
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
    let unknown = || {
        let detail = format!("no such keyspace: {name:?}; create it with PUT");
        Problem::new(StatusCode::NOT_FOUND, "KeyspaceUnknown", detail)
    };
    data.json(json::settings(&find(&target.client, name).await?.ok_or_else(unknown)?))
}

async fn find(client: &Client, name: &str) -> Result<Option<KeyspaceSettings>, Problem> {
    let mut known = client.keyspaces().await?.into_iter().map(|known| known.settings);
    Ok(known.find(|settings| settings.name.as_str() == name))
}

/// Creates the keyspace, or changes its settings.
pub(super) async fn set(
    State(data): State<Data>,
    target: Target,
    query: Parameters,
    body: Body,
) -> Result<Response, Problem> {
    query.end()?;
    let body = data.0.room.read(body, SETTINGS_SIZE_MAX).await?;
    let changes: Map<String, Value> = match serde_json::from_slice(&body) {
        Ok(changes) => changes,
        Err(_) if body.is_empty() => Map::new(),
        Err(error) => return Err(Problem::malformed(format!("expected settings: {error}"))),
    };
    let Target { client, keyspace, .. } = target;
    let known = find(&client, keyspace.name()).await?;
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
    let fixed = |of: &KeyspaceSettings| (of.replication, of.partitions, of.conditional_only);
    if fixed(&known) != fixed(&settings) {
        let detail = "replication, partitions and conditional_only of a keyspace cannot change";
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

pub(super) async fn drop(target: Target, query: Parameters) -> Result<StatusCode, Problem> {
    query.end()?;
    target.client.drop_keyspace(target.keyspace.name()).await?;
    Ok(StatusCode::NO_CONTENT)
}
