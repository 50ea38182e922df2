//! Keyspaces and their settings.
//!
//! Conditions are checked before a change, and this node's requests for a keyspace take turns. A
//! change at another node may still come between the check and the change.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use starling_client::{Client, ClientError, KeyspaceDefinition, KeyspaceSetting, LogRetention};
use starling_core::Refusal;
use starling_core::keyspaces::{DEFAULT_PARTITIONS, KeyspaceSpec, WriteRule, default_replication};
use starling_wire::{Layout, Topic};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::conditions::{Conditions, Current};
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use super::{Data, content};
use crate::json;
use crate::usage::Kept;

/// Longest settings, in bytes.
const SETTINGS_SIZE_MAX: usize = 64 << 10;

/// A keyspace with its id.
type Known = (u64, KeyspaceDefinition);

/// Those that the client may read.
pub(super) async fn list(State(data): State<Data>, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let keyspaces = data.client().await?.keyspace_definitions().await?;
    let shown = keyspaces.iter().filter(|(_, known)| data.may_read(&known.settings().name));
    let settings = shown.map(|(_, known)| json::keyspace(known));
    data.json(json!({ "keyspaces": settings.collect::<Value>() }))
}

pub(super) async fn show(target: Target, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let name = target.keyspace.name();
    let known = target.client.keyspace_definition(name).await?.ok_or_else(|| unknown(name))?;
    let etag = [(header::ETAG, format!("\"{}\"", tag(&known)))];
    Ok((etag, target.data.json(json::keyspace(&known.1))?).into_response())
}

/// Apart from the settings, whose tag must not change with every write.
pub(super) async fn usage(target: Target, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let name = target.keyspace.name();
    target.client.keyspace_definition(name).await?.ok_or_else(|| unknown(name))?;
    let kept = Kept::ask(&target.client, name).await;
    target.data.json(kept.json())
}

pub(super) fn unknown(name: &str) -> Problem {
    let detail = format!("no such keyspace: {name:?}; create it with PUT");
    Problem::new(StatusCode::NOT_FOUND, "KeyspaceUnknown", detail)
}

/// Changes with the settings, and when the keyspace is dropped and created again.
fn tag((id, known): &Known) -> String {
    let settings = Value::from(json::keyspace(known)).to_string();
    format!("{:016x}", xxh3_64_with_seed(settings.as_bytes(), *id))
}

fn check(conditions: &Conditions, known: Option<&Known>) -> Result<(), Problem> {
    conditions.check(Current { exists: known.is_some(), tag: known.map(tag).as_deref() })
}

/// Creates the keyspace, or changes its settings.
pub(super) async fn set(
    target: Target,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    query.end()?;
    content::check_plain(&headers)?;
    let conditions = Conditions::of_write(&headers)?;
    let body = target.data.0.room.read(body, SETTINGS_SIZE_MAX).await?;
    let mut changes: Map<String, Value> = match serde_json::from_slice(&body) {
        Ok(changes) => changes,
        Err(_) if body.is_empty() => Map::new(),
        Err(error) => return Err(Problem::malformed(format!("expected settings: {error}"))),
    };
    let queue = target.data.0.queues.of(&target);
    let _turn = queue.turn().await?;
    let Target { data, client, keyspace, .. } = target;
    let known = client.keyspace_definition(keyspace.name()).await?;
    check(&conditions, known.as_ref())?;
    let before = match &known {
        Some((_, it)) => spec_of(it),
        None => KeyspaceSpec {
            replication: default_replication(client.nodes().len()),
            partitions: DEFAULT_PARTITIONS,
            ..KeyspaceSpec::named(keyspace.name())
        },
    };
    let (mut spec, mut kind) = (before.clone(), KindFields::of(&before));
    let named = ["log_age_ms", "log_bytes"].map(|name| changes.contains_key(name));
    let is_order_named = changes.contains_key("ordered");
    spec.writes = rule_of(&mut changes, before.writes)?;
    // Only a request that names a seal waits for it.
    let orders = spec.is_ordered() && is_order_named;
    let is_access_named = changes.contains_key("read_only");
    for (name, value) in changes {
        let wrong = |problem| Problem::malformed(format!("{name}: {problem}"));
        change(&mut spec, &mut kind, &name, value).map_err(wrong)?;
    }
    let ttl = spec.ttl_ms.map(Duration::from_millis);
    if known.is_none() {
        if kind.is_topic && kind.is_compacted && named == [false; 2] {
            spec.log_retention = LogRetention::Forever;
        }
        if spec.is_read_only {
            return Err(Problem::malformed("read_only: a new keyspace cannot be read-only"));
        }
        let wanted = kind.define(&spec)?.with_ttl(ttl);
        let wanted = if spec.is_ordered() { wanted.ordered() } else { wanted };
        client.define_keyspace(wanted.clone()).await?;
        // The nodes choose how much history a topic keeps.
        let created = client.keyspace_definition(keyspace.name()).await.ok().flatten();
        return data.json(json::keyspace(&created.map_or(wanted, |(_, created)| created)));
    }
    check_alterable(&before, &mut spec, kind)?;
    alter(&client, &before, &spec, named).await?;
    let name = keyspace.name();
    if orders {
        client.order_keyspace(name).await?;
    }
    if is_access_named {
        client.set_keyspace_read_only(name, spec.is_read_only).await?;
    }
    let (_, altered) = client.keyspace_definition(name).await?.ok_or_else(|| unknown(name))?;
    data.json(json::keyspace(&altered))
}

/// Refuses changes that an existing keyspace does not take, and completes the `wanted` settings.
fn check_alterable(
    before: &KeyspaceSpec,
    wanted: &mut KeyspaceSpec,
    kind: KindFields,
) -> Result<(), Problem> {
    let conflict = |detail| Err(Problem::new(StatusCode::CONFLICT, "KeyspaceExists", detail));
    let mut unchanged = KindFields::of(before);
    if !unchanged.is_topic {
        unchanged.is_compacted = kind.is_compacted;
        wanted.has_compacted_log = kind.is_compacted;
    }
    // Programs that set their keyspaces at each start must still start after a growth.
    if (unchanged, before.is_conditional_only()) != (kind, wanted.is_conditional_only())
        || !before.has_had_partitions(wanted.partitions)
    {
        return conflict(
            "partitions and conditional_only of a keyspace cannot change here, nor can topic, key_index, key_separator, and compacted of a topic. For the first two, see `starling keyspace grow` and `starling keyspace alter`",
        );
    }
    if before.is_ordered() && !wanted.is_ordered() {
        return conflict("an ordered keyspace stays ordered");
    }
    Ok(())
}

/// The settings of an existing keyspace.
fn spec_of(known: &KeyspaceDefinition) -> KeyspaceSpec {
    let ttl_ms = known.ttl().map(json::milliseconds);
    let mut spec = KeyspaceSpec::from_wire(known.settings().clone(), known.layout(), ttl_ms);
    spec.has_compacted_log = known.has_compacted_log() && !known.is_topic();
    spec.is_read_only = known.is_read_only();
    spec.ancestors = known.ancestors().to_vec();
    if known.is_ordered() && !spec.is_ordered() {
        spec.writes = WriteRule::Ordered;
    }
    spec
}

/// The rule that a request's fields `ordered` and `conditional_only` ask for, in a keyspace with the
/// rule `before`.
fn rule_of(changes: &mut Map<String, Value>, before: WriteRule) -> Result<WriteRule, Problem> {
    let mut take = |name| {
        let value = changes.remove(name).map(read::<bool>).transpose();
        value.map_err(|problem| Problem::malformed(format!("{name}: {problem}")))
    };
    let (is_ordered, is_conditional_only) = (take("ordered")?, take("conditional_only")?);
    let is_conditional_only = is_conditional_only.unwrap_or(before == WriteRule::ConditionalOnly);
    match (
        is_ordered.unwrap_or(is_conditional_only || before != WriteRule::Plain),
        is_conditional_only,
    ) {
        (true, true) => Ok(WriteRule::ConditionalOnly),
        (true, false) => Ok(WriteRule::Ordered),
        (false, false) => Ok(WriteRule::Plain),
        (false, true) => Err(Problem::malformed("a keyspace with conditional_only is ordered")),
    }
}

/// Gives a keyspace the `wanted` settings. `named` tells which bounds of its log the request names.
async fn alter(
    client: &Client,
    before: &KeyspaceSpec,
    wanted: &KeyspaceSpec,
    named: [bool; 2],
) -> Result<(), Problem> {
    let name = before.name.as_str();
    let ttl = wanted.ttl_ms.map(Duration::from_millis);
    // What would be refused changes nothing.
    let refused = |refusal: Refusal| ClientError::Refused(refusal.into());
    wanted.check_compaction().map_err(refused)?;
    if wanted.ttl_ms != before.ttl_ms {
        before.check_ttl(wanted.ttl_ms).map_err(refused)?;
    }
    // A size cannot be set while the log is compacted, and a shorter age must not take keys first.
    let is_switched = wanted.has_compacted_log != before.has_compacted_log;
    let switches_first = is_switched && before.log_bytes.is_none();
    if switches_first {
        client.set_keyspace_compaction(name, wanted.has_compacted_log).await?;
    }
    client.alter_keyspace(name, alterations(before, wanted, named)).await?;
    if is_switched && !switches_first {
        client.set_keyspace_compaction(name, wanted.has_compacted_log).await?;
    }
    if wanted.ttl_ms != before.ttl_ms {
        client.set_keyspace_ttl(name, ttl).await?;
    }
    Ok(())
}

/// What gives a keyspace these settings.
fn alterations(
    known: &KeyspaceSpec,
    settings: &KeyspaceSpec,
    [age, bytes]: [bool; 2],
) -> Vec<KeyspaceSetting> {
    let mut changes = vec![
        KeyspaceSetting::WriteLevel(settings.write_level),
        KeyspaceSetting::ReadLevel(settings.read_level),
        KeyspaceSetting::Durability(settings.durability),
        KeyspaceSetting::HistoryVersionsMax(settings.history_versions_max),
    ];
    // Only if they are named, since setting a bound of an earlier release again enforces it.
    changes.extend(age.then_some(KeyspaceSetting::LogRetention(settings.log_retention)));
    changes.extend(bytes.then_some(KeyspaceSetting::LogBytes(settings.log_bytes)));
    // That of a topic follows the age of its log.
    if !known.kind.is_topic() || settings.history_age_ms_max != known.history_age_ms_max {
        changes.push(KeyspaceSetting::HistoryAgeMsMax(settings.history_age_ms_max));
    }
    // The same number would take back a change that is under way.
    if settings.replication != known.replication {
        changes.push(KeyspaceSetting::Replication(settings.replication));
    }
    changes
}

/// The fields of a request that choose the kind of a keyspace. They may contradict each other.
#[derive(Clone, Copy, PartialEq, Eq)]
struct KindFields {
    separator: Option<u8>,
    is_topic: bool,
    has_key_index: bool,
    is_compacted: bool,
}

impl KindFields {
    fn of(spec: &KeyspaceSpec) -> Self {
        let kind = spec.kind;
        Self {
            separator: kind.separator(),
            is_topic: kind.is_topic(),
            has_key_index: kind.has_key_index(),
            is_compacted: kind.compaction_lag_ms().is_some() || spec.has_compacted_log,
        }
    }

    fn define(self, spec: &KeyspaceSpec) -> Result<KeyspaceDefinition, Problem> {
        let Self { separator, is_topic, has_key_index, is_compacted } = self;
        if !is_topic && !has_key_index {
            return Err(Problem::malformed("only a topic can lack a key index"));
        }
        let compaction_lag_ms = is_compacted.then_some(0);
        let topic = Topic { has_key_index, compaction_lag_ms, ..Topic::new(spec.partitions) };
        let layout = Layout { separator, topic: is_topic.then_some(topic) };
        let keyspace = KeyspaceDefinition::with_layout(spec.to_settings(), layout);
        Ok(match (is_topic, is_compacted) {
            (true, _) => keyspace.topic(),
            (false, true) => keyspace.with_compacted_log(),
            (false, false) => keyspace,
        })
    }
}

fn change(
    settings: &mut KeyspaceSpec,
    kind: &mut KindFields,
    name: &str,
    value: Value,
) -> Result<(), String> {
    match name {
        "topic" => kind.is_topic = read(value)?,
        "key_index" => kind.has_key_index = read(value)?,
        "compacted" => kind.is_compacted = read(value)?,
        "key_separator" => {
            let text: Option<String> = read(value)?;
            kind.separator = text.as_deref().map(json::parse_separator).transpose()?;
        }
        "name" if value == settings.name.as_str() => {}
        "name" => return Err("it is in the path, and cannot change".to_owned()),
        "partitions" => settings.partitions = read(value)?,
        "ttl_ms" => settings.ttl_ms = read(value)?,
        "replication" => settings.replication = read(value)?,
        "write_level" => settings.write_level = parse(value)?,
        "read_level" => settings.read_level = parse(value)?,
        "durability" => settings.durability = parse(value)?,
        "history_versions_max" => settings.history_versions_max = read(value)?,
        "history_age_ms_max" => settings.history_age_ms_max = read(value)?,
        "read_only" => settings.is_read_only = read(value)?,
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
    target: Target,
    query: Parameters,
    headers: HeaderMap,
) -> Result<StatusCode, Problem> {
    query.end()?;
    let conditions = Conditions::of_write(&headers)?;
    let queue = target.data.0.queues.of(&target);
    let _turn = queue.turn().await?;
    // Without a keyspace the answer is 404, whatever the conditions.
    if let Some(known) = target.client.keyspace_definition(target.keyspace.name()).await? {
        check(&conditions, Some(&known))?;
    }
    target.client.drop_keyspace(target.keyspace.name()).await?;
    Ok(StatusCode::NO_CONTENT)
}
