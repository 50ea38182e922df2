//! Changes the settings of topics.
//!
//! Invariants:
//!
//! - If one change of a topic is refused, none is made.
//! - The keyspace is altered only in what a request is about, so it undoes no other request.

use std::collections::BTreeSet;

use starling_core::Keyspace;
use starling_wire::{KeyspaceOption, KeyspaceSetting, KeyspaceStep, Level, Request};

use super::catalog::{
    self, COMPACTION_LAG, Kind, POLICY, RETENTION_BYTES, RETENTION_MS, invalid, items,
};
use super::retention::has_policy;
use super::{
    BROKER, Kept, Own, Retention, TOPIC, check, check_ttl, compaction_lag_ms, log_ignored, own_of,
    parse, to_keep, ttl_ms,
};
use crate::audit;
use crate::listeners::kafka::Kafka;
use crate::listeners::kafka::messages::{
    AlterConfigsRequest, AlterConfigsResponse, AlteredResource, Code,
    IncrementalAlterConfigsRequest, SettingChange,
};
use crate::listeners::kafka::topics::{Outcome, refused, step, submit};

/// What a change does with its value.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
/// How often a change is retried because another came between.
const ATTEMPTS_MAX: usize = 16;

/// What a client wants of one resource.
enum Edit {
    /// These settings, and no others.
    Replace(Own),
    Change(Vec<SettingChange>),
}

impl Edit {
    fn names(&self, setting: &str) -> bool {
        match self {
            Self::Replace(_) => true,
            Self::Change(changes) => changes.iter().any(|change| change.name == setting),
        }
    }

    fn apply_to(&self, mut own: Own) -> Result<Own, Outcome> {
        let changes = match self {
            Self::Replace(own) => return Ok(own.clone()),
            Self::Change(changes) => changes,
        };
        let mut named = BTreeSet::new();
        for change in changes {
            if !named.insert(&change.name) {
                return Err((
                    Code::InvalidRequest,
                    Some(format!("{} is named twice", change.name)),
                ));
            }
            match changed(own.get(&change.name), change)? {
                Some(value) => own.insert(change.name.clone(), value),
                None => own.remove(&change.name),
            };
        }
        Ok(own)
    }
}

/// The value of a setting after a change; `None`: its default.
fn changed(before: Option<&String>, change: &SettingChange) -> Result<Option<String>, Outcome> {
    let setting = catalog::find(&change.name)?;
    let list = match change.operation {
        SET => return setting.check(change.value.as_deref()).map(Some),
        DELETE => return Ok(None),
        APPEND | SUBTRACT if matches!(setting.kind, Kind::List(_)) => {
            before.map(String::as_str).or(setting.default).unwrap_or_default()
        }
        APPEND | SUBTRACT => return Err(invalid(format!("{} is no list", setting.name))),
        other => {
            return Err((Code::InvalidRequest, Some(format!("there is no operation {other}"))));
        }
    };
    let given = setting.check(change.value.as_deref())?;
    let is_in = |list, item: &str| items(list).any(|it| it == item);
    let after: Vec<_> = if change.operation == APPEND {
        items(list).chain(items(&given).filter(|item| !is_in(list, item))).collect()
    } else {
        items(list).filter(|item| !is_in(&given, item)).collect()
    };
    setting.check(Some(&after.join(","))).map(Some)
}

/// Sets, deletes and edits single settings.
pub(in crate::listeners::kafka) async fn alter(
    kafka: &Kafka,
    request: IncrementalAlterConfigsRequest,
) -> AlterConfigsResponse {
    let edits = request.resources.into_iter();
    let edits = edits.map(|it| (it.kind, it.name, Ok(Edit::Change(it.changes))));
    edit_all(kafka, edits.collect(), request.only_checks).await
}

/// Replaces all settings: those that are not named get their defaults.
pub(in crate::listeners::kafka) async fn replace(
    kafka: &Kafka,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let edits = request.resources.into_iter();
    let edits = edits.map(|it| (it.kind, it.name, parse(it.settings).map(Edit::Replace)));
    edit_all(kafka, edits.collect(), request.only_checks).await
}

async fn edit_all(
    kafka: &Kafka,
    edits: Vec<(i8, String, Result<Edit, Outcome>)>,
    only_checks: bool,
) -> AlterConfigsResponse {
    let mut resources = Vec::new();
    for (kind, name, edit) in edits {
        let refuse = |text: &str| Err((Code::InvalidRequest, Some(text.to_owned())));
        let done = match (kind, edit) {
            (TOPIC, Ok(edit)) => edit_topic(kafka, &name, &edit, only_checks).await,
            (TOPIC, Err(outcome)) => Err(outcome),
            (BROKER, _) => refuse("a node reads its settings from its file when it starts"),
            _ => refuse("only topics have settings that can be changed"),
        };
        let (error, message) = done.err().unwrap_or_default();
        resources.push(AlteredResource { error, message, kind, name });
    }
    AlterConfigsResponse { throttle_ms: 0, resources }
}

async fn edit_topic(
    kafka: &Kafka,
    name: &str,
    edit: &Edit,
    only_checks: bool,
) -> Result<(), Outcome> {
    kafka.check_admin("alter topic", name).map_err(|error| refused(&error))?;
    for _ in 0..ATTEMPTS_MAX {
        let keyspace = kafka.keyspace(name).map_err(|code| (code.for_admin(), None))?;
        let kept = Kept::read(kafka, keyspace.id, Level::Quorum).await?;
        let spec = &keyspace.settings;
        let own = edit.apply_to(own_of(spec, &kept.own))?;
        check(&own, spec)?;
        check_ttl(kafka, &own, spec)?;
        if only_checks {
            return Ok(());
        }
        // The node stores these settings in its own name.
        let record = |outcome| kafka.audit("alter topic", name, outcome);
        let replaced = kept.replace(kafka, keyspace.id, &to_keep(&own, spec.kind)).await;
        if replaced.inspect_err(|_| record(audit::Outcome::UNKNOWN))? {
            record(audit::Outcome::OK);
            log_ignored(name, &own, spec.kind);
            let stays_compacted = spec.has_compacted_log && !has_policy(&own, "delete");
            if spec.has_compacted_log && !stays_compacted {
                let off = KeyspaceStep::Set(KeyspaceOption::compacted_log(false));
                step(kafka, &keyspace, off).await?;
            }
            if !stays_compacted {
                alter_keyspace(kafka, &keyspace, edit, Retention::of_topic(&own, spec.kind))
                    .await?;
            }
            if keyspace.is_topic() && (edit.names(POLICY) || edit.names(COMPACTION_LAG)) {
                step(kafka, &keyspace, KeyspaceStep::Compact(compaction_lag_ms(&own))).await?;
            }
            if let Some(deadline) = super::deadline(kafka, &own, spec.kind)
                && edit.names(catalog::COMPACTION_LAG_MAX)
            {
                step(kafka, &keyspace, deadline).await?;
            }
            if edit.names(catalog::TTL) && kafka.handle.snapshot().features().has_expiry() {
                step(kafka, &keyspace, KeyspaceStep::Ttl(ttl_ms(&own))).await?;
            }
            return Ok(());
        }
    }
    Err((Code::RequestTimedOut, Some("others keep changing the topic's settings".to_owned())))
}

async fn alter_keyspace(
    kafka: &Kafka,
    keyspace: &Keyspace,
    edit: &Edit,
    wanted: Retention,
) -> Result<(), Outcome> {
    // What is named is sent even if it seems to be so already: the node may not have heard of the
    // last change yet.
    let (now, policy) = (Retention::of_keyspace(&keyspace.settings), edit.names(POLICY));
    let age = policy || edit.names(RETENTION_MS);
    let bytes = policy || edit.names(RETENTION_BYTES) || (age && now.bytes != wanted.bytes);
    let age = age.then_some(KeyspaceSetting::LogRetention(wanted.age));
    let bytes = bytes.then_some(KeyspaceSetting::LogBytes(wanted.bytes));
    let settings: Vec<_> = age.into_iter().chain(bytes).collect();
    if settings.is_empty() {
        return Ok(());
    }
    let name = keyspace.settings.name.clone();
    submit(kafka, Request::KeyspaceAlter { name, settings: settings.into() }).await
}
