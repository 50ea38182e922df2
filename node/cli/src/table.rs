//! [`Table`]: values as CSV records, for programs that read tables.
//!
//! Invariants:
//!
//! - The first row defines the fields; a row with other fields is an error, not a silent loss.
//! - Numbers keep every digit that they have in the value.
//! - No cell runs as a formula in a spreadsheet, unless the table is verbatim.

use std::collections::BTreeMap;

use starling_client::Row;

use super::Failure;
use super::formula::is_formula;
use super::output::printable;
use super::raw_json::for_each_child;
use starling_node::json;

/// How a table is written.
#[derive(Clone, Copy, Default)]
pub struct Style {
    /// Writes the key, stamp and value of every row, not the value's fields.
    pub with_keys: bool,
    /// Separates fields with tabs instead of commas.
    pub has_tabs: bool,
    /// Escapes control characters, for a terminal.
    pub is_escaped: bool,
    /// Leaves cells that would run as formulas without an apostrophe.
    pub is_verbatim: bool,
}

/// Creates CSV records.
pub struct Table {
    style: Style,
    /// The column of each name, from the first row on.
    columns: Option<BTreeMap<String, usize>>,
    rows: u64,
    formulas: u64,
}

impl Table {
    /// A table without rows.
    pub fn new(style: Style) -> Self {
        Self { style, columns: None, rows: 0, formulas: 0 }
    }

    /// The number of cells that got an apostrophe so far.
    pub fn formulas(&self) -> u64 {
        self.formulas
    }

    /// The number of rows so far.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// The record of a row, preceded by the header the first time.
    ///
    /// # Errors
    /// [`Failure::Usage`] for a row that does not fit the header.
    pub fn record(&mut self, row: &Row) -> Result<Vec<u8>, Failure> {
        self.rows += 1;
        let fields = fields_of(row, self.style.with_keys);
        let names = || fields.iter().map(|(name, _)| name.as_str());
        let (is_first, number) = (self.columns.is_none(), self.rows);
        let columns =
            self.columns.get_or_insert_with(|| names().map(str::to_owned).zip(0..).collect());
        let refuse = |problem: String| {
            let advice = "export as JSON lines (--format jsonl)";
            Err(Failure::Usage(format!("row {number} has {problem}: {advice}")))
        };
        let mut cells = vec![None; columns.len().max(fields.len())];
        for (name, text) in &fields {
            let Some(&column) = columns.get(name) else {
                return refuse(format!("a field '{name}' that the first row has not"));
            };
            if cells[column].replace(text.as_str()).is_some() {
                return refuse(format!("two fields '{name}'"));
            }
        }
        let mut lines = if is_first { self.line(names()) } else { Vec::new() };
        lines.extend(self.line(cells.into_iter().map(Option::unwrap_or_default)));
        Ok(lines)
    }

    fn line<'a>(&mut self, cells: impl Iterator<Item = &'a str>) -> Vec<u8> {
        let Style { has_tabs, is_escaped, is_verbatim, .. } = self.style;
        let separator = if has_tabs { b'\t' } else { b',' };
        let mut writer = csv::WriterBuilder::new().delimiter(separator).from_writer(Vec::new());
        let cells = cells.map(|cell| {
            let mut text = if is_escaped { printable(cell.as_bytes()) } else { cell.to_owned() };
            if !is_verbatim && is_formula(cell) {
                self.formulas += 1;
                text.insert(0, '\'');
            }
            text
        });
        writer.write_record(cells).expect("memory takes any record");
        writer.into_inner().expect("memory is never full")
    }
}

/// Names and values.
type Fields = Vec<(String, String)>;

fn fields_of(row: &Row, with_keys: bool) -> Fields {
    let text = |bytes: &[u8]| match json::bytes(bytes) {
        serde_json::Value::String(text) => text,
        other => other.to_string(),
    };
    let (key, value) = (text(&row.key), text(&row.version.payload));
    if with_keys {
        let stamp = row.version.stamp.to_string();
        return [("key", key), ("stamp", stamp), ("value", value)].map(named).into();
    }
    object_fields(&row.version.payload)
        .unwrap_or_else(|| [("key", key), ("value", value)].map(named).into())
}

fn named((name, text): (&str, String)) -> (String, String) {
    (name.to_owned(), text)
}

/// `None` unless the value is a JSON object.
fn object_fields(value: &[u8]) -> Option<Fields> {
    let json = std::str::from_utf8(value).ok()?.trim_start_matches([' ', '\t', '\r', '\n']);
    let mut fields = Fields::new();
    let is_object = json.starts_with('{')
        && for_each_child(json, |name, value| fields.push((name.to_owned(), cell(value))));
    is_object.then_some(fields)
}

/// A JSON value as a CSV field: text without quotes, nothing for `null`, anything else as JSON.
fn cell(json: &str) -> String {
    match json {
        "null" => String::new(),
        _ => serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use starling_client::{Action, Attributes, RequestId, Stamp, Version};

    use super::*;

    fn row(value: &'static str) -> Row {
        let (stamp, request) = (Stamp::ZERO, RequestId::default());
        let (attributes, payload) = (Attributes::default(), value.into());
        let version = Version { stamp, request, action: Action::Put, attributes, payload };
        Row { key: "k".into(), version }
    }

    #[test]
    fn records_have_each_digit_and_no_more_than_the_header() {
        let mut table = Table::new(Style::default());
        let mut add =
            |value| table.record(&row(value)).map(|text| String::from_utf8(text).unwrap());
        let first = add(r#"{"a":12345678901234567890123,"b":"x, y","c":1.10}"#).unwrap();
        assert_eq!(first, "a,b,c\n12345678901234567890123,\"x, y\",1.10\n");
        assert_eq!(add(r#"{"c":null,"a":{"n": 1}}"#).unwrap(), "\"{\"\"n\"\": 1}\",,\n");
        assert!(add(r#"{"a":1,"d":2}"#).unwrap_err().to_string().contains("row 3 has a field 'd'"));
        assert!(add(r#"{"a":1,"a":2}"#).unwrap_err().to_string().contains("two fields 'a'"));
        assert!(add("text").is_err());
        let style = Style { with_keys: true, ..Style::default() };
        let with_keys = Table::new(style).record(&row("{\"a\":1}")).unwrap();
        assert_eq!(with_keys, b"key,stamp,value\nk,0.0@0,\"{\"\"a\"\":1}\"\n");
        assert_eq!(
            Table::new(Style::default()).record(&row("1.0")).unwrap(),
            b"key,value\nk,1.0\n"
        );
    }
}
