//! The schema and the owner of a keyspace.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use starling_client::{AlterContract, Contract, ContractError, Cursor, Misfit, Schema};
use starling_core::schema::SCHEMA_TEXT_SIZE_MAX;

use super::conditions::Conditions;
use super::content;
use super::keys::ListCursor;
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use crate::access::Right;
use crate::io::time::utc;
use crate::json::bounded::NoText;

/// How long one request scans the stored values before it hands back a cursor.
const SCAN_TIME: Duration = Duration::from_secs(1);
/// How many values a schema is inferred from, by default and at most.
const INFERRED_VALUES: u64 = 10_000;
const INFERRED_VALUES_MAX: u64 = 100_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Alteration {
    /// As it was sent, because parsing would round its numbers. `null` removes the schema.
    #[serde(default, deserialize_with = "even_if_null")]
    schema: Option<Box<RawValue>>,
    owner: Option<String>,
    force: Option<bool>,
    check: Option<bool>,
    cursor: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Check {
    schema: Option<Box<RawValue>>,
    cursor: Option<String>,
}

fn even_if_null<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(from).map(Some)
}

pub(super) async fn show(target: Target, mut query: Parameters) -> Result<Response, Problem> {
    let version = query.take("version")?;
    query.end()?;
    let contract = target.keyspace.contract().await?;
    target.data.json(describe(&target, &contract, version)?)
}

pub(super) async fn set(
    target: Target,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    target.check(Right::Admin)?;
    query.end()?;
    if !Conditions::of(&headers).is_empty() {
        return Err(Problem::conflict("a schema takes no conditions"));
    }
    let wanted: Alteration = read(&target, &headers, body).await?;
    let alteration = alteration(&target, &wanted)?;
    let cursor = parse_cursor(wanted.cursor.as_deref())?;
    if let Some(cursor) = alteration.check_part(cursor, SCAN_TIME).await? {
        let mut response =
            target.data.json(json!({ "cursor": ListCursor::of(cursor).to_string() }))?;
        *response.status_mut() = StatusCode::ACCEPTED;
        return Ok(response);
    }
    let altered = alteration.unchecked().await?;
    let mut json = describe(&target, &altered.contract, None)?;
    json["changed"] = altered.is_changed.into();
    json["unconfirmed"] = altered.unconfirmed.iter().map(|node| node.0).collect();
    target.data.json(json)
}

pub(super) async fn check(
    target: Target,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    target.check(Right::Read)?;
    query.end()?;
    let wanted: Check = read(&target, &headers, body).await?;
    let schema = match &wanted.schema {
        Some(json) => parse_schema(json)?,
        None => (target.keyspace.contract().await?.schema().cloned())
            .ok_or_else(|| Problem::malformed("the keyspace has no schema: name one to check"))?,
    };
    let mut check = target.keyspace.check_values(schema);
    if let Some(cursor) = parse_cursor(wanted.cursor.as_deref())? {
        check = check.resume(cursor);
    }
    let page = check.next().await?;
    let (checked, misfits) = page.map_or_default(|page| (page.checked, page.misfits));
    let cursor = check.cursor().map(|cursor| ListCursor::of(cursor.clone()).to_string());
    target.data.json(json!({ "checked": checked, "misfits": list(&misfits), "cursor": cursor }))
}

pub(super) async fn infer(target: Target, mut query: Parameters) -> Result<Response, Problem> {
    let limit = query.take("limit")?.unwrap_or(INFERRED_VALUES);
    query.end()?;
    if !(1..=INFERRED_VALUES_MAX).contains(&limit) {
        return Err(Problem::malformed("the limit is 1 to 100,000 values"));
    }
    let inferred = target.keyspace.infer_schema(limit).await?;
    let schema = as_json(&inferred.text);
    target
        .data
        .json(json!({ "schema": schema, "values": inferred.values, "not_json": inferred.not_json }))
}

async fn read<T: DeserializeOwned>(
    target: &Target,
    headers: &HeaderMap,
    body: Body,
) -> Result<T, Problem> {
    content::check_plain(headers)?;
    let body = target.data.0.room.read(body, SCHEMA_TEXT_SIZE_MAX).await?;
    let NoText(parsed) = serde_json::from_slice(&body).map_err(|error| {
        Problem::malformed(format!(r#"expected an object such as {{"schema": {{..}}}}: {error}"#))
    })?;
    Ok(parsed)
}

fn alteration(target: &Target, wanted: &Alteration) -> Result<AlterContract, Problem> {
    let mut alteration = target.keyspace.alter_contract();
    alteration = match &wanted.schema {
        None => alteration,
        Some(json) if json.get() == "null" => alteration.without_schema(),
        Some(json) => alteration.schema(parse_schema(json)?),
    };
    if let Some(owner) = &wanted.owner {
        alteration = alteration.owner(owner);
    }
    if wanted.force == Some(true) {
        alteration = alteration.force();
    }
    Ok(if wanted.check == Some(false) { alteration.unchecked() } else { alteration })
}

fn parse_schema(json: &RawValue) -> Result<Schema, Problem> {
    Schema::parse(json.get()).map_err(|error| Problem::malformed(error.to_string()))
}

fn parse_cursor(text: Option<&str>) -> Result<Option<Cursor>, Problem> {
    let parsed = text.map(str::parse::<ListCursor>).transpose().map_err(Problem::malformed)?;
    Ok(parsed.map(ListCursor::into_place))
}

/// A contract with one version of its schema, by default the newest.
fn describe(target: &Target, contract: &Contract, number: Option<u32>) -> Result<Value, Problem> {
    let not_kept = || Problem::new(StatusCode::NOT_FOUND, "NotFound", "no such version is kept");
    let shown = match number {
        Some(number) => Some(contract.find(number).ok_or_else(not_kept)?),
        None => contract.versions.last(),
    };
    let text = shown.and_then(|version| version.text.as_deref());
    let schema = text.and_then(|text| Schema::parse(text).ok());
    let fields = schema.map_or_default(|schema| schema.fields()).into_iter().map(|field| {
        json!({
            "name": field.name,
            "type": field.type_name,
            "required": field.is_required,
            "nullable": field.is_nullable,
            "description": field.description,
        })
    });
    let versions = contract.versions.iter().map(|version| {
        json!({
            "version": version.number,
            "created": utc(version.created_ms),
            "forced": version.was_forced,
            "removed": version.text.is_none(),
        })
    });
    Ok(json!({
        "keyspace": target.keyspace.name(),
        "owner": Some(&contract.owner).filter(|owner| !owner.is_empty()),
        "version": shown.map_or(0, |version| version.number),
        "schema": text.map(as_json),
        "fields": Value::from_iter(fields),
        "versions": Value::from_iter(versions),
    }))
}

fn as_json(schema: &str) -> Value {
    serde_json::from_str(schema).unwrap_or_default()
}

fn list(misfits: &[Misfit]) -> Value {
    let describe = |Misfit { key, violation, .. }: &Misfit| {
        json!({
            "key": crate::json::bytes(key),
            "field": violation.field,
            "rule": violation.rule,
            "problem": violation.problem,
        })
    };
    misfits.iter().map(describe).collect()
}

impl From<ContractError> for Problem {
    fn from(error: ContractError) -> Self {
        let refusal = |code| Self::new(StatusCode::CONFLICT, code, error.to_string());
        match &error {
            ContractError::Breaking(_) => refusal("BreakingChange"),
            ContractError::Misfits(misfits) => {
                refusal("StoredValuesDoNotFit").with("misfits", list(misfits))
            }
            _ => starling_client::ClientError::from(error).into(),
        }
    }
}
