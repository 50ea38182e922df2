//! Fields of values, as the command line and HTTP name them.

use std::str::FromStr;
use std::time::{Duration, SystemTime};

use serde_json::value::RawValue;
use serde_json::{Value, json};
use starling_client::{
    FieldValue, Index, IndexInfo, Keyspace, Omission, Query, QueryCursor, Update,
};
use starling_storage::json::{Field, Number};
use starling_wire::{DueTime, Ttl};

use super::JsonDue;
use crate::units;

/// A field and a number, written `stock=-1`.
#[derive(Clone, Debug)]
pub struct Amount {
    /// As it was written.
    pub field: String,
    /// As JSON.
    pub number: String,
}

impl FromStr for Amount {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str = "expected a field and a number, such as stock=-1";
        let (field, number) = text.rsplit_once('=').ok_or(EXPECTED)?;
        let number = number.strip_prefix('+').filter(|it| !it.starts_with('-')).unwrap_or(number);
        field.parse::<Field>()?;
        Number::parse(number).ok_or(EXPECTED)?;
        Ok(Self { field: field.to_owned(), number: number.to_owned() })
    }
}

/// A field and any value, written `state=placed`. Text that is not JSON is a string as it stands.
#[derive(Clone, Debug)]
pub struct Operand {
    /// As it was written.
    pub field: String,
    /// The value.
    pub json: String,
}

impl FromStr for Operand {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str = "expected a field and a value, such as state=placed";
        let (field, value) = text.split_once('=').ok_or(EXPECTED)?;
        field.parse::<Field>()?;
        let is_json = serde_json::from_str::<&RawValue>(value).is_ok_and(|it| it.get() == value);
        if !is_json && value.starts_with(['{', '[']) {
            return Err("the value is malformed JSON. If it is a string, put it in double quotes");
        }
        let json = if is_json { value.to_owned() } else { Value::from(value).to_string() };
        Ok(Self { field: field.to_owned(), json })
    }
}

/// Gives an update its time to live, if there is one.
pub fn with_ttl(update: Update, ttl: Option<Ttl>) -> Update {
    match ttl.map(units::ttl_length) {
        Some(Some(ttl)) => update.ttl(ttl),
        Some(None) => update.forever(),
        None => update,
    }
}

/// Gives an update its due time, if there is one.
pub fn with_due(update: Update, due: Option<JsonDue>) -> Update {
    match due {
        Some(JsonDue(DueTime::After(ms))) => update.due_in(Duration::from_millis(ms)),
        Some(JsonDue(DueTime::At { time_ms, .. })) => {
            update.due_at(SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms))
        }
        None => update,
    }
}

/// The options of a query.
#[derive(Debug)]
pub struct Selection {
    /// The values of the first fields.
    pub values: Vec<String>,
    /// The least value of the next field.
    pub from: Option<String>,
    /// The same, left out.
    pub after: Option<String>,
    /// The greatest value.
    pub to: Option<String>,
    /// The same, left out.
    pub before: Option<String>,
    /// Greatest value first.
    pub is_descending: bool,
    /// Whether it waits for earlier writes.
    pub waits: bool,
    /// Where an earlier query has ended.
    pub cursor: Option<QueryCursor>,
}

impl Selection {
    /// The query of an index.
    ///
    /// # Errors
    /// It has two bounds on one side.
    pub fn of(self, index: &Index) -> Result<Query, &'static str> {
        const TWICE: &str = "a query has at most one lower and one upper bound";
        let has_bounds =
            [&self.from, &self.after, &self.to, &self.before].iter().any(|it| it.is_some());
        // The last value goes as a range, which nodes before data format 5 understand too.
        let last = self.values.last().filter(|_| !has_bounds);
        let fixed = &self.values[..self.values.len() - usize::from(last.is_some())];
        let mut query = fixed.iter().fold(index.query(), |query, value| query.within(typed(value)));
        if let Some(value) = last {
            query = query.equal_to(typed(value));
        }
        query = match (&self.from, &self.after) {
            (None, None) => query,
            (Some(least), None) => query.from(typed(least)),
            (None, Some(bound)) => query.after(typed(bound)),
            (Some(_), Some(_)) => return Err(TWICE),
        };
        query = match (&self.to, &self.before) {
            (None, None) => query,
            (Some(most), None) => query.to(typed(most)),
            (None, Some(bound)) => query.before(typed(bound)),
            (Some(_), Some(_)) => return Err(TWICE),
        };
        if self.is_descending {
            query = query.descending();
        }
        if let Some(cursor) = self.cursor {
            query = query.resume(cursor);
        }
        Ok(query.wait(self.waits))
    }
}

/// A number, a boolean or a quoted string as in JSON. Any other text is a string as it stands.
fn typed(text: &str) -> FieldValue {
    match serde_json::from_str(text) {
        _ if text.trim() != text => text.into(),
        Ok(Value::Bool(flag)) => flag.into(),
        Ok(Value::String(text)) => text.into(),
        _ if Number::parse(text).is_some() => FieldValue::number(text),
        _ => text.into(),
    }
}

/// What an index omits. Until it is built, that cannot be told.
pub async fn omission(keyspace: &Keyspace, info: &IndexInfo) -> Option<Omission> {
    if info.is_ready() { keyspace.index(info.name.as_str()).omission().await } else { None }
}

/// An index, and how far it is.
pub fn index(info: &IndexInfo, omission: Option<&Omission>) -> Value {
    let IndexInfo { name, field, fields, building, indexed, skipped, lag, .. } = info;
    let mut index = json!({
        "name": name, "field": field, "fields": fields, "ready": info.is_ready(),
        "building": building, "indexed": indexed, "skipped": skipped, "lag": lag,
    });
    if let Some(omission) = omission {
        index["note"] = omission.to_string().into();
    }
    index
}
