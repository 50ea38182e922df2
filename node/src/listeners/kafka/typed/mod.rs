//! [`Table`]: the keys and values of `<keyspace>.typed`, which are Debezium's envelopes as Kafka
//! Connect's JSON converter writes them with schemas: `{"schema": .., "payload": ..}`.
//!
//! ```text
//! columns   which columns a row has, and what goes where
//! cells     their types
//! ```
//!
//! Invariants:
//!
//! - All events have the columns of the keyspace's current schema, also those that are older than it.
//!   So a sink that starts late creates its table once.
//! - The schema of the keys never changes.

mod cells;
mod columns;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Map, Value, json};
use starling_client::Schema;

use columns::{Columns, KEY, text_of};

/// About how many bytes a record has for its schemas and its source, apart from the fields' columns.
const RECORD_BYTES: usize = 2400;
/// About how many bytes each such column adds to a record, apart from its name.
const COLUMN_BYTES: usize = 150;
/// How often a record names a column: in the schemas and the rows of `before` and `after`.
const MENTIONS: usize = 4;

/// About how many bytes a record takes up in addition to the key and the value of its event.
pub(super) fn overhead(schema: Option<&Schema>) -> usize {
    let columns = columns::declared(schema).into_iter();
    RECORD_BYTES + columns.map(|(name, _)| COLUMN_BYTES + MENTIONS * name.len()).sum::<usize>()
}

/// A keyspace as a table of Kafka Connect.
pub(super) struct Table<'a> {
    columns: Columns<'a>,
    /// As text, because each record repeats them.
    key_schema: String,
    envelope_schema: String,
}

impl<'a> Table<'a> {
    /// The table of the keyspace `name`, whose schema has this `version`.
    pub(super) fn new(name: &str, schema: Option<&'a Schema>, version: u32) -> Self {
        let columns = Columns::of(schema);
        let key = required("string", KEY);
        let fields: Vec<Value> = std::iter::once(key.clone()).chain(columns.schemas()).collect();
        let row = |field: &str| {
            json!({
                "type": "struct", "fields": fields, "optional": true,
                "name": format!("starling.{name}.Value"), "version": version, "field": field
            })
        };
        let parts = [
            row("before"),
            row("after"),
            source_schema(),
            required("string", "op"),
            optional("int64", "ts_ms"),
            transaction_schema(),
        ];
        // Debezium's transformations and sinks know an envelope by the end of this name.
        let envelope_schema = json!({
            "type": "struct", "fields": parts, "optional": false,
            "name": format!("starling.{name}.Envelope"), "version": version
        });
        let key_schema = json!({
            "type": "struct", "fields": [key], "optional": false,
            "name": format!("starling.{name}.Key")
        });
        Self {
            columns,
            key_schema: key_schema.to_string(),
            envelope_schema: envelope_schema.to_string(),
        }
    }

    /// The key of a record.
    pub(super) fn key(&self, key: &[u8]) -> Bytes {
        with_schema(&self.key_schema, &json!({ KEY: text_of(key) }))
    }

    /// The row of a key, for `before` or `after`. It has only the key if the value is gone.
    pub(super) fn row(&self, key: &[u8], value: Option<&[u8]>) -> Map<String, Value> {
        self.columns.row(&text_of(key), value)
    }

    /// The value of a record.
    pub(super) fn value(&self, envelope: &impl Serialize) -> Bytes {
        with_schema(&self.envelope_schema, envelope)
    }
}

fn with_schema(schema: &str, payload: &impl Serialize) -> Bytes {
    let payload = serde_json::to_string(payload).expect("it can be encoded");
    [r#"{"schema":"#, schema, r#","payload":"#, payload.as_str(), "}"].concat().into()
}

fn required(base: &str, field: &str) -> Value {
    json!({ "type": base, "optional": false, "field": field })
}

fn optional(base: &str, field: &str) -> Value {
    json!({ "type": base, "optional": true, "field": field })
}

/// The schema of the struct `Source` in `debezium.rs`.
fn source_schema() -> Value {
    let fields = [
        required("string", "version"),
        required("string", "connector"),
        required("string", "name"),
        required("int64", "ts_ms"),
        optional("string", "snapshot"),
        required("string", "db"),
        required("string", "table"),
        required("int32", "partition"),
        required("int64", "offset"),
        required("string", "stamp"),
        optional("boolean", "expired"),
        optional("boolean", "erased"),
    ];
    json!({
        "type": "struct", "fields": fields, "optional": false,
        "name": "starling.Source", "field": "source"
    })
}

/// No envelope has a transaction, but Debezium's transformations may look for the field.
fn transaction_schema() -> Value {
    json!({
        "type": "struct", "fields": [required("string", "id")], "optional": true,
        "name": "event.block", "field": "transaction"
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_columns_of_its_schema_and_only_the_key_is_required() {
        let text = r#"{"type": "object", "required": ["id"], "properties": {
            "id": {"type": "integer"}, "tags": {"type": "array"}}}"#;
        let schema = Schema::parse(text).unwrap();
        let table = Table::new("orders", Some(&schema), 3);
        let record = table.value(&json!({ "after": table.row(b"k", None) }));
        let record: Value = serde_json::from_slice(&record).unwrap();
        assert_eq!(record["schema"]["name"], "starling.orders.Envelope");
        let columns = record["schema"]["fields"][1]["fields"].as_array().unwrap().iter();
        let columns: Value =
            columns.map(|it| json!([it["field"], it["type"], it["optional"]])).collect();
        let expected = json!([
            ["_key", "string", false],
            ["id", "int64", true],
            ["tags", "string", true],
            ["_rest", "string", true],
            ["_raw", "string", true]
        ]);
        assert_eq!(columns, expected);
        let only_key =
            json!({ "_key": "k", "id": null, "tags": null, "_rest": null, "_raw": null });
        assert_eq!(record["payload"]["after"], only_key);
    }

    #[test]
    fn the_overhead_is_near_the_size_of_a_record() {
        let fields: Map<String, Value> =
            (0..200).map(|at| (format!("field_{at}"), json!({ "type": "string" }))).collect();
        let wide = json!({ "type": "object", "properties": fields }).to_string();
        for schema in [None, Some(Schema::parse(&wide).unwrap())] {
            let table = Table::new("orders", schema.as_ref(), 1);
            let rows = [table.row(b"k", None), table.row(b"k", None)];
            let size = table.key(b"k").len() + table.value(&rows).len();
            assert!((size..2 * size).contains(&overhead(schema.as_ref())), "{size}");
        }
    }
}
