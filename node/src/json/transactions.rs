//! A transaction and its result in JSON, as HTTP and the command line have them.

use std::mem::take;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use starling_client::{Bytes, Client, Keyspace, Step, StepResult, Transacted, Transaction};
use starling_wire::{APPEND_EVENTS_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_STEPS_MAX};

use super::bounded::{Element, Header, JsonText, List, NoText, attributes};
use super::fields::{with_due, with_ttl};
use super::updates::Changes;
use super::{JsonBytes, JsonDue, JsonStamp, JsonTtl};

/// The longest text of a transaction: as JSON, a byte may take six.
pub const TEXT_SIZE_MAX: usize = 7 * TRANSACTION_BYTES_MAX;
/// The longest name of a step.
const NAME_SIZE_MAX: usize = 256;
const TOO_MANY: &str = "a transaction has at most 100 steps, and writes at most 1,024 events";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    steps: NoText<List<WantedStep>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Put,
    Delete,
    Append,
    Update,
    Check,
    Read,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WantedStep {
    action: Action,
    name: Option<String>,
    keyspace: String,
    key: JsonBytes,
    payload: Option<JsonBytes>,
    #[serde(default)]
    json: JsonText,
    #[serde(default)]
    headers: NoText<List<Header>>,
    ttl: Option<JsonTtl>,
    due: Option<JsonDue>,
    events: Option<NoText<List<WantedEvent>>>,
    // The members of `Changes`. Serde cannot flatten a struct that keeps JSON as text.
    #[serde(default)]
    if_equal: JsonText,
    #[serde(default)]
    if_not_equal: JsonText,
    #[serde(default)]
    initial: JsonText,
    initial_ttl: Option<JsonTtl>,
    #[serde(default)]
    merge: JsonText,
    #[serde(default)]
    remove: JsonText,
    #[serde(default)]
    append: JsonText,
    #[serde(default)]
    include: JsonText,
    #[serde(default)]
    add: JsonText,
    #[serde(default)]
    min: JsonText,
    #[serde(default)]
    max: JsonText,
    #[serde(default)]
    if_absent: NoText<bool>,
    #[serde(default)]
    if_exists: NoText<bool>,
    if_version: Option<JsonStamp>,
    if_revision: Option<NoText<u64>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WantedEvent {
    action: Option<Action>,
    payload: Option<JsonBytes>,
    #[serde(default)]
    json: JsonText,
    #[serde(default)]
    headers: NoText<List<Header>>,
    ttl: Option<JsonTtl>,
    due: Option<JsonDue>,
}

impl Element for WantedStep {
    const COUNT_MAX: usize = TRANSACTION_STEPS_MAX;

    /// Its events count too, so that those of all steps take bounded memory.
    fn headers(&self) -> usize {
        let events = self.events.iter().flat_map(|events| &events.0.elements);
        self.headers.0.elements.len() + events.map(|it| 1 + it.headers()).sum::<usize>()
    }
}

impl Element for WantedEvent {
    const COUNT_MAX: usize = APPEND_EVENTS_MAX;

    fn headers(&self) -> usize {
        self.headers.0.elements.len()
    }
}

/// A transaction that is ready to be sent.
#[derive(Debug)]
pub struct Parsed {
    /// The transaction.
    pub transaction: Transaction,
    /// The keyspace and the key of each step.
    pub keys: Vec<(String, Bytes)>,
}

/// Reads a transaction.
///
/// # Errors
/// What is wrong with the text.
pub fn parse(client: &Client, text: &[u8]) -> Result<Parsed, String> {
    let NoText(Wanted { steps: NoText(steps) }) =
        serde_json::from_slice(text).map_err(|error| format!("expected steps: {error}"))?;
    if steps.is_cut {
        return Err(TOO_MANY.to_owned());
    }
    let keys = steps.elements.iter().map(|it| (it.keyspace.clone(), it.key.0.clone())).collect();
    let mut transaction = client.transaction();
    for (place, step) in steps.elements.into_iter().enumerate() {
        transaction =
            transaction.step(step.into_step(client).map_err(|why| format!("step {place}: {why}"))?);
    }
    Ok(Parsed { transaction, keys })
}

impl WantedStep {
    fn take_changes(&mut self) -> Changes {
        Changes {
            if_equal: take(&mut self.if_equal),
            if_not_equal: take(&mut self.if_not_equal),
            initial: take(&mut self.initial),
            initial_ttl: take(&mut self.initial_ttl),
            merge: take(&mut self.merge),
            remove: take(&mut self.remove),
            append: take(&mut self.append),
            include: take(&mut self.include),
            add: take(&mut self.add),
            min: take(&mut self.min),
            max: take(&mut self.max),
        }
    }

    /// Refuses a field that the action would ignore.
    fn check_fields(&self, changes: &Changes) -> Result<(), String> {
        use Action::{Append, Delete, Put, Update};
        let change = changes.any_name();
        let fields: [(&str, bool, &[Action]); 6] = [
            ("payload or json", self.payload.is_some() || self.json.0.is_some(), &[Put]),
            ("headers", !self.headers.0.elements.is_empty(), &[Put, Delete]),
            ("ttl", self.ttl.is_some(), &[Put, Update]),
            ("due", self.due.is_some(), &[Put, Update]),
            ("events", self.events.is_some(), &[Append]),
            (change.unwrap_or_default(), change.is_some(), &[Update]),
        ];
        let misplaced =
            fields.iter().find(|(_, is_given, of)| *is_given && !of.contains(&self.action));
        misplaced.map_or(Ok(()), |(name, ..)| Err(format!("this action takes no {name}")))
    }

    fn into_step(mut self, client: &Client) -> Result<Step, String> {
        let changes = self.take_changes();
        self.check_fields(&changes)?;
        let keyspace = client.keyspace(self.keyspace);
        let key = self.key.0;
        let mut step = match self.action {
            Action::Put | Action::Delete => {
                let Self { payload, json, headers, ttl, due, .. } = self;
                let event =
                    WantedEvent { action: Some(self.action), payload, json, headers, ttl, due };
                append(&keyspace, key, vec![event])?
            }
            Action::Append => {
                let NoText(events) = self.events.ok_or("an append needs events")?;
                if events.is_cut {
                    return Err(TOO_MANY.to_owned());
                }
                append(&keyspace, key, events.elements)?
            }
            Action::Update => {
                let ttl = self.ttl.map(|it| it.0);
                let update = with_due(with_ttl(keyspace.update(key), ttl), self.due);
                changes.apply(update, ttl.is_some())?.into()
            }
            Action::Check => keyspace.check(key),
            Action::Read => keyspace.get(key).into(),
        };
        if self.if_absent.0 {
            step = step.if_absent();
        }
        if self.if_exists.0 {
            step = step.if_exists();
        }
        if let Some(JsonStamp(stamp)) = self.if_version {
            step = step.if_version(stamp);
        }
        if let Some(NoText(revision)) = self.if_revision {
            step = step.if_revision(revision);
        }
        match self.name {
            Some(name) if NAME_SIZE_MAX < name.len() => {
                Err("a name has at most 256 bytes".to_owned())
            }
            Some(name) => Ok(step.name(name)),
            None => Ok(step),
        }
    }
}

fn append(keyspace: &Keyspace, key: Bytes, events: Vec<WantedEvent>) -> Result<Step, &'static str> {
    let mut append = keyspace.append(key);
    for WantedEvent { action, payload, json, headers: NoText(headers), ttl, due } in events {
        if payload.is_some() && json.0.is_some() {
            return Err("an event has either payload or json");
        }
        let payload = json.0.or(payload.map(|it| it.0));
        append = match action.unwrap_or(Action::Put) {
            Action::Put => {
                append.event_with(payload.unwrap_or_default(), attributes(headers, ttl, due))
            }
            Action::Delete if payload.is_none() && ttl.is_none() && due.is_none() => {
                append.delete_with(attributes(headers, None, None))
            }
            Action::Delete => return Err("only a put has a payload, a ttl or a due time"),
            Action::Append | Action::Update | Action::Check | Action::Read => {
                return Err("an event is a put or a delete");
            }
        };
    }
    Ok(append.into())
}

/// The result of a transaction whose steps had these keys.
pub fn transacted(transacted: &Transacted, keys: &[(String, Bytes)]) -> Value {
    let steps = transacted.steps.iter().zip(keys).map(|(result, (_, key))| match result {
        StepResult::Read(Some((version, info))) => {
            let mut row = Map::from_iter([("key".to_owned(), super::bytes(key))]);
            row.extend(super::version(version));
            row.extend(info.revision.map(|revision| ("revision".to_owned(), revision.into())));
            row.extend(super::expiry(*info));
            row.into()
        }
        StepResult::Read(None) => Value::Null,
        StepResult::Written { stamp, revision, payload, .. } => {
            let mut written = json!({ "stamp": stamp.to_string(), "revision": revision });
            if let Some(payload) = payload {
                written["payload"] = super::bytes(payload);
            }
            written
        }
        StepResult::Checked => json!({}),
        _ => json!({ "not_kept": true }),
    });
    json!({ "request": super::request(transacted.request), "steps": steps.collect::<Vec<Value>>() })
}
