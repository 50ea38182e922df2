//! [`Columns`]: how the values of a keyspace are spread over the columns of flat rows.
//!
//! Invariants:
//!
//! - Any bytes give a row that fits the columns, whether or not they fit the keyspace's schema.
//! - What the columns of the fields do not hold exactly is in [`REST`] or [`RAW`].
//! - Those two and [`KEY`] are there with any schema and with none, so that a sink overwrites them
//!   after the schema has changed.

use std::collections::BTreeMap;
use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserializer;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use starling_client::{Schema, ShapeKind};

use super::cells::{Cell, ColumnType};
use crate::json;

/// The column with the key. Values often have a field `key` of their own.
pub(super) const KEY: &str = "_key";
/// The column with the JSON that the other columns do not hold: an object of the remaining fields,
/// or the whole value.
const REST: &str = "_rest";
/// The column with a value that is not JSON.
const RAW: &str = "_raw";
/// The one column of a schema for numbers, texts, booleans or arrays.
const VALUE: &str = "value";

/// Most fields that get columns. This bounds the schema that each record carries.
const FIELDS_MAX: usize = 1000;
/// PostgreSQL shortens longer names, and a sink then misses its column.
const NAME_BYTES_MAX: usize = 63;
/// The deepest nesting of a value that is passed on as JSON. A deeper value is passed on as text,
/// because a database's recursive parser could refuse it, which would stop the sink.
const DEPTH_MAX: usize = 1000;
/// Begins the text for bytes that are no plain text.
const BASE64_PREFIX: &str = "base64:";

/// The columns that come from a keyspace's schema.
pub(super) struct Columns<'a> {
    list: Vec<(&'a str, ColumnType)>,
    /// The place in `list` of each field. Empty unless the schema is that of an object.
    places: BTreeMap<&'a str, usize>,
}

/// The names and types of the columns that come from a schema.
pub(super) fn declared(schema: Option<&Schema>) -> Vec<(&str, ColumnType)> {
    let Some(shape) = schema.map(Schema::shape) else { return Vec::new() };
    match &shape.kind {
        ShapeKind::Object(fields) => {
            let usable = fields.iter().filter(|field| is_column_name(&field.name)).take(FIELDS_MAX);
            usable.map(|field| (field.name.as_str(), ColumnType::of(&field.shape))).collect()
        }
        ShapeKind::Map(_) | ShapeKind::Any => Vec::new(),
        _ => vec![(VALUE, ColumnType::of(shape))],
    }
}

/// Sinks put these names into their statements, and escape nothing.
fn is_column_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && ![KEY, REST, RAW].contains(&name)
        && name.chars().all(|it| it.is_alphanumeric() || "_-$@. ".contains(it))
}

/// Bytes as a text that a database takes. Different bytes give different texts.
pub(super) fn text_of(bytes: &[u8]) -> String {
    match json::text(bytes) {
        Some(text) if !text.contains('\0') && !text.starts_with(BASE64_PREFIX) => text.to_owned(),
        _ => format!("{BASE64_PREFIX}{}", BASE64_STANDARD.encode(bytes)),
    }
}

impl<'a> Columns<'a> {
    pub(super) fn of(schema: Option<&'a Schema>) -> Self {
        let list = declared(schema);
        let is_object = schema.is_some_and(|it| matches!(it.shape().kind, ShapeKind::Object(_)));
        let places = list.iter().enumerate().map(|(place, (name, _))| (*name, place));
        let places = if is_object { places.collect() } else { BTreeMap::new() };
        Self { list, places }
    }

    /// Connect's schemas of all columns that follow the key.
    pub(super) fn schemas(&self) -> impl Iterator<Item = Value> {
        let own = [(REST, ColumnType::Json), (RAW, ColumnType::Text)];
        self.list.iter().copied().chain(own).map(|(name, column)| column.schema(name))
    }

    /// The row of a key. It has only the key if the value is gone.
    pub(super) fn row(&self, key: &str, value: Option<&[u8]>) -> Map<String, Value> {
        let names = self.list.iter().map(|(name, _)| *name).chain([REST, RAW]);
        let mut row = Map::new();
        row.insert(KEY.to_owned(), key.into());
        row.extend(names.map(|name| (name.to_owned(), Value::Null)));
        let Some(value) = value else { return row };
        match serde_json::from_slice::<&RawValue>(value) {
            Ok(parsed) if !is_too_deep(value) => {
                let rest = self.fill(&mut row, parsed.get());
                row[REST] = rest.into();
            }
            _ => row[RAW] = text_of(value).into(),
        }
        row
    }

    /// Sets the cells for a value, and returns what they do not hold.
    fn fill(&self, row: &mut Map<String, Value>, json: &str) -> Option<String> {
        if self.places.is_empty() {
            let is_held = self.list.first().is_some_and(|column| set_cell(row, *column, json));
            return (!is_held).then(|| json.to_owned());
        }
        let splitter = Splitter { columns: self };
        let Ok(Split { declared, mut rest }) =
            serde_json::Deserializer::from_str(json).deserialize_map(splitter)
        else {
            return Some(json.to_owned());
        };
        for (column, field) in self.list.iter().zip(declared) {
            if let Some(field) = field
                && !set_cell(row, *column, field)
            {
                rest.push(column.0, field);
            }
        }
        rest.finish()
    }
}

/// Returns whether the cell holds the JSON exactly.
fn set_cell(row: &mut Map<String, Value>, (name, column): (&str, ColumnType), json: &str) -> bool {
    let cell = column.cell(json);
    let is_exact = matches!(cell, Cell::Exact(_));
    let (Cell::Exact(value) | Cell::Lossy(value)) = cell;
    row[name] = value;
    is_exact
}

/// Whether valid JSON has more than [`DEPTH_MAX`] levels.
fn is_too_deep(json: &[u8]) -> bool {
    let (mut depth, mut is_in_text) = (0, false);
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_text = !is_in_text,
            b'\\' => _ = bytes.next(),
            b'[' | b'{' if !is_in_text && depth == DEPTH_MAX => return true,
            b'[' | b'{' if !is_in_text => depth += 1,
            b']' | b'}' if !is_in_text => depth -= 1,
            _ => {}
        }
    }
    false
}

/// The text of a JSON object, while its fields are added.
#[derive(Default)]
struct Rest(String);

impl Rest {
    fn push(&mut self, name: &str, json: &str) {
        let separator = if self.0.is_empty() { '{' } else { ',' };
        self.0.push_str(&format!("{separator}{}:{json}", Value::from(name)));
    }

    /// `None` if it has no fields.
    fn finish(self) -> Option<String> {
        (!self.0.is_empty()).then(|| self.0 + "}")
    }
}

/// The fields of an object: the JSON for each column, and those without a column.
struct Split<'de> {
    declared: Vec<Option<&'de str>>,
    rest: Rest,
}

/// Splits the fields of an object without building its tree, which would round its numbers and take
/// many times its size.
struct Splitter<'a> {
    columns: &'a Columns<'a>,
}

impl<'de> Visitor<'de> for Splitter<'_> {
    type Value = Split<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Split<'de>, A::Error> {
        let (mut declared, mut rest) = (vec![None; self.columns.list.len()], Rest::default());
        while let Some((name, field)) = map.next_entry::<String, &'de RawValue>()? {
            match self.columns.places.get(name.as_str()) {
                Some(place) => declared[*place] = Some(field.get()),
                None => rest.push(&name, field.get()),
            }
        }
        Ok(Split { declared, rest })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ORDER: &str = r#"{"type": "object", "properties": {
        "key": {"type": "string"}, "total": {"type": "integer"}, "items": {"type": "array"},
        "_key": {"type": "string"}, "a\"b": {"type": "string"}}}"#;

    /// The cells of a value's row that are not null, without the key.
    fn cells(schema: Option<&str>, value: &[u8]) -> Value {
        let schema = schema.map(|text| Schema::parse(text).unwrap());
        let mut row = Columns::of(schema.as_ref()).row("k", Some(value));
        assert_eq!(row.remove(KEY), Some(json!("k")));
        row.retain(|_, cell| !cell.is_null());
        row.into()
    }

    #[test]
    fn what_has_no_column_or_does_not_fit_it_is_kept_as_it_was_written() {
        let cells = |value: &str| cells(Some(ORDER), value.as_bytes());
        assert_eq!(
            cells(r#" {"key": "own", "total": 2.0, "items": [1.10, {}]} "#),
            json!({ "key": "own", "total": 2, "items": "[1.10, {}]" })
        );
        assert_eq!(
            cells(r#"{"total": 18446744073709551616, "_key": "x", "a\"b": "y", "key": null}"#),
            json!({ "_rest": r#"{"_key":"x","a\"b":"y","total":18446744073709551616}"# })
        );
        assert_eq!(cells("[1]"), json!({ "_rest": "[1]" }));
        assert_eq!(cells("{broken"), json!({ "_raw": "{broken" }));
    }

    #[test]
    fn values_without_fields_have_one_column() {
        assert_eq!(cells(None, br#"{"n": 1}"#), json!({ "_rest": r#"{"n": 1}"# }));
        assert_eq!(cells(None, b"\xff"), json!({ "_raw": "base64:/w==" }));
        let counter = Some(r#"{"type": "integer"}"#);
        assert_eq!(cells(counter, b"7"), json!({ "value": 7 }));
        assert_eq!(cells(counter, br#"{"value":7}"#), json!({ "_rest": r#"{"value":7}"# }));
    }

    #[test]
    fn json_that_is_too_deep_for_a_database_is_text() {
        let nested = |depth| format!(r#"{}"\"[{{"{}"#, "[".repeat(depth), "]".repeat(depth));
        assert!(cells(None, nested(DEPTH_MAX).as_bytes()).get(REST).is_some());
        assert!(cells(None, nested(DEPTH_MAX + 1).as_bytes()).get(RAW).is_some());
    }

    #[test]
    fn different_keys_have_different_texts() {
        assert_eq!(text_of(b"order/7"), "order/7");
        assert_eq!(text_of(b"\0"), "base64:AA==");
        assert_eq!(text_of(b"base64:AA=="), "base64:YmFzZTY0OkFBPT0=");
    }
}
