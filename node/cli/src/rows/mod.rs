//! The rows of a file as events: reads exports, JSON lines and CSV, and returns keys and values.
//!
//! Invariants:
//!
//! - Rows are never changed: a JSON line is its payload byte for byte (without surrounding white
//!   space), and a CSV record becomes one JSON object with the header's names and its fields as
//!   text.
//! - A line longer than the limit is an error before all of it is in memory.
//! - An error names the row, counted from 1 like the lines in an editor (CSV: the records after the
//!   header).
//! - An incomplete export is never mistaken for a complete one.

mod csv;
pub(crate) mod first_export;

use std::io::{BufRead, Read};

use bytes::Bytes;
use serde_json::{Number, Value};
use starling_client::{Attributes, RequestId, Stamp};
use starling_wire::KEY_SIZE_MAX;

use self::csv::Csv;
use super::backup::{self, Entry, Head, LINE_SIZE_MAX, Line};

/// How a file is laid out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// One JSON object a line.
    Jsonl,
    /// Comma-separated values with a header.
    Csv,
}

impl Format {
    /// The format that the file's name suggests, if any.
    pub fn of_name(name: &str) -> Option<Self> {
        let (_, ending) = name.rsplit_once('.')?;
        match ending.to_ascii_lowercase().as_str() {
            "jsonl" | "ndjson" | "json" => Some(Self::Jsonl),
            "csv" | "tsv" => Some(Self::Csv),
            _ => None,
        }
    }
}

/// The part of a row that is its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyPath {
    /// A field of the row by its name.
    Field(String),
    /// A JSON pointer (RFC 6901) such as `/properties/code`.
    Pointer(String),
}

impl std::str::FromStr for KeyPath {
    type Err = std::convert::Infallible;

    /// A text that begins with `/` is a pointer, any other a field.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.to_owned();
        Ok(if text.starts_with('/') { Self::Pointer(text) } else { Self::Field(text) })
    }
}

/// A row, ready to be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Counted from 1.
    pub number: u64,
    /// The value at the key path.
    pub key: Bytes,
    /// The row as JSON, or the value of an exported event; `None`: the key is deleted.
    pub payload: Option<Bytes>,
    /// The stamp of an exported event.
    pub exported: Option<Stamp>,
    /// The request that made an exported event.
    pub request: Option<RequestId>,
    /// Headers and time of an exported event.
    pub attributes: Attributes,
}

impl Row {
    /// A row of a file that is not an export.
    pub(super) fn new(number: u64, key: Bytes, payload: Bytes) -> Self {
        let attributes = Attributes::default();
        Self { number, key, payload: Some(payload), exported: None, request: None, attributes }
    }
}

/// A row that cannot be imported, or an input that cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum RowError {
    /// The input could not be read.
    #[error("row {number}: cannot read the input: {source}")]
    Input {
        /// The next row.
        number: u64,
        /// The system's error.
        source: std::io::Error,
    },
    /// The row is longer than a payload may be.
    #[error("row {number} is longer than {limit} bytes: raise --row-size-max, or split the row")]
    TooLong {
        /// The row.
        number: u64,
        /// The limit.
        limit: usize,
    },
    /// The row does not have the expected format.
    #[error("row {number} is not {format}: {reason}")]
    Malformed {
        /// The row.
        number: u64,
        /// The expected format.
        format: &'static str,
        /// The parser's error.
        reason: String,
    },
    /// The row has another encoding, which cannot be detected reliably.
    #[error(
        "row {number} is not UTF-8: convert the file first, for example with `iconv -f WINDOWS-1252 -t UTF-8`"
    )]
    NotUtf8 {
        /// The row.
        number: u64,
    },
    /// The header has the same name twice: a row would lose one of the fields.
    #[error("the header names '{name}' twice: rename one")]
    TwiceInHeader {
        /// The name.
        name: String,
    },
    /// No column has the key's name.
    #[error(
        "the header (the first line) has no field '{path}': name one of its fields with --key ({names}), or remove the lines above the header"
    )]
    NotInHeader {
        /// The key path.
        path: String,
        /// The names in the header.
        names: String,
    },
    /// The row has nothing at the key path.
    #[error("row {number} has no field '{path}': choose another with --key")]
    NoKey {
        /// The row.
        number: u64,
        /// The key path.
        path: String,
    },
    /// The value at the key path cannot be a key.
    #[error(
        "row {number}: '{path}' is {found}, but a key must be a string of 1 to {KEY_SIZE_MAX} bytes, a number or a boolean"
    )]
    BadKey {
        /// The row.
        number: u64,
        /// The key path.
        path: String,
        /// What is there instead.
        found: &'static str,
    },
    /// The export ends before its last line.
    #[error("the export is cut off after row {number}: events are missing, export again")]
    CutOff {
        /// The last row.
        number: u64,
    },
    /// The export does not have the number of events that it declares.
    #[error(
        "the export should have {expected} events but has {found}: the file was edited or damaged"
    )]
    OtherCount {
        /// The number in its last line.
        expected: u64,
        /// The number found.
        found: u64,
    },
    /// An event cannot keep its stamp.
    #[error("row {number} cannot keep its stamp: {reason}")]
    Unstamped {
        /// The row.
        number: u64,
        /// What is wrong.
        reason: String,
    },
    /// An export of another keyspace follows the first one.
    #[error(
        "row {number} starts another export, of keyspace '{keyspace}': import it from a file of its own"
    )]
    OtherKeyspace {
        /// The row.
        number: u64,
        /// Its keyspace.
        keyspace: String,
    },
}

impl RowError {
    /// Whether only this row is bad: `--skip-bad` continues with the next one.
    pub fn is_of_one_row(&self) -> bool {
        match self {
            Self::Input { .. }
            | Self::TooLong { .. }
            | Self::TwiceInHeader { .. }
            | Self::NotInHeader { .. }
            | Self::CutOff { .. }
            | Self::OtherCount { .. }
            | Self::Unstamped { .. }
            | Self::OtherKeyspace { .. } => false,
            Self::Malformed { .. }
            | Self::NotUtf8 { .. }
            | Self::NoKey { .. }
            | Self::BadKey { .. } => true,
        }
    }
}

/// Whether the number may stand for several: as a key, it would merge rows that are distinct in the
/// file.
fn is_rounded(number: &Number) -> bool {
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    number.is_f64() && number.as_f64().is_none_or(|number| number.abs() >= EXACT_MAX)
}

/// Reads rows one by one.
pub struct Rows<R> {
    source: Source<R>,
    row_size_max: usize,
    number: u64,
    /// Whether they are those of [`first_export`].
    is_first_export: bool,
    ended: bool,
}

enum Source<R> {
    Jsonl(R, KeyPath),
    Csv(Csv<R>, KeyPath),
    Export(Export<R>),
}

struct Export<R> {
    input: R,
    head: Head,
    /// Events since the first line.
    count: u64,
    /// Whether the last line was read.
    is_whole: bool,
}

/// Reads a line without surrounding white space; `None` at the end of the input. The second value
/// tells whether the line ended in a line break.
fn read_line(
    input: &mut impl BufRead,
    number: u64,
    limit: usize,
) -> Result<Option<(Vec<u8>, bool)>, RowError> {
    let mut line = Vec::new();
    let read = input.take(limit as u64 + 2).read_until(b'\n', &mut line);
    if read.map_err(|source| RowError::Input { number, source })? == 0 {
        return Ok(None);
    }
    let is_ended = line.ends_with(b"\n");
    line.truncate(line.trim_ascii_end().len());
    let blank = line.len() - line.trim_ascii_start().len();
    line.drain(..blank);
    if line.len() > limit {
        return Err(RowError::TooLong { number, limit });
    }
    Ok(Some((line, is_ended)))
}

impl<R: BufRead> Rows<R> {
    /// Reads the rows of `input`.
    pub fn new(input: R, format: Format, key: KeyPath, row_size_max: usize) -> Self {
        let source = match format {
            Format::Jsonl => Source::Jsonl(input, key),
            Format::Csv => Source::Csv(Csv::new(input), key),
        };
        Self { source, row_size_max, number: 0, is_first_export: false, ended: false }
    }

    /// Reads the rows that `export --with-keys` of release 0.1 wrote.
    pub fn of_first_export(input: R, format: Format) -> Self {
        let key = KeyPath::Field("stamp".to_owned());
        Self { is_first_export: true, ..Self::new(input, format, key, LINE_SIZE_MAX) }
    }

    /// Reads the events of an export whose first line was read.
    pub fn exported(input: R, head: Head) -> Self {
        let source = Source::Export(Export { input, head, count: 0, is_whole: false });
        Self {
            source,
            row_size_max: LINE_SIZE_MAX,
            number: 1,
            is_first_export: false,
            ended: false,
        }
    }

    /// The number of the row that [`Iterator::next`] returned last, good or bad.
    pub fn number(&self) -> u64 {
        self.number
    }
}

fn next_json(
    input: &mut impl BufRead,
    key: &KeyPath,
    number: &mut u64,
    limit: usize,
) -> Result<Option<Row>, RowError> {
    loop {
        *number += 1;
        let number = *number;
        let Some((text, _)) = read_line(input, number, limit)? else { return Ok(None) };
        if text.is_empty() {
            continue;
        }
        if std::str::from_utf8(&text).is_err() {
            return Err(RowError::NotUtf8 { number });
        }
        let value: Value = serde_json::from_slice(&text).map_err(|error| {
            // The parser sees each row as a single line.
            let mut reason = error.to_string().replace("at line 1 column", "at byte");
            if error.is_eof() {
                reason += ". Each row is one line: `jq -c '.[]'` makes them of an array, `jq -c .` of objects";
            }
            RowError::Malformed { number, format: "a JSON value", reason }
        })?;
        let key = key_of(key, &value, number)?;
        return Ok(Some(Row::new(number, key, text.into())));
    }
}

impl<R: BufRead> Export<R> {
    fn next(&mut self, number: &mut u64) -> Result<Option<Row>, RowError> {
        loop {
            *number += 1;
            let number = *number;
            let Some((text, is_ended)) = read_line(&mut self.input, number, LINE_SIZE_MAX)? else {
                let cut_off = RowError::CutOff { number: number - 1 };
                return if self.is_whole { Ok(None) } else { Err(cut_off) };
            };
            if text.is_empty() {
                continue;
            }
            match backup::decode(&text) {
                Ok(Line::Entry(Entry { key, stamp, request, attributes, value }))
                    if !self.is_whole =>
                {
                    self.count += 1;
                    let (payload, exported) = (value, stamp);
                    return Ok(Some(Row { number, key, payload, exported, request, attributes }));
                }
                Ok(Line::End(expected)) if !self.is_whole => {
                    if expected != self.count {
                        return Err(RowError::OtherCount { expected, found: self.count });
                    }
                    self.is_whole = true;
                }
                Ok(Line::Head(head)) if self.is_whole => {
                    if head.format != self.head.format || head.keyspace != self.head.keyspace {
                        return Err(RowError::OtherKeyspace { number, keyspace: head.keyspace });
                    }
                    (self.count, self.is_whole) = (0, false);
                }
                Ok(_) => return Err(RowError::CutOff { number: number - 1 }),
                Err(_) if !is_ended => return Err(RowError::CutOff { number: number - 1 }),
                Err(reason) => {
                    self.count += 1;
                    return Err(RowError::Malformed {
                        number,
                        format: "an exported event",
                        reason,
                    });
                }
            }
        }
    }
}

fn key_of(key: &KeyPath, row: &Value, number: u64) -> Result<Bytes, RowError> {
    let (path, found) = match key {
        KeyPath::Field(name) => (name, row.get(name)),
        KeyPath::Pointer(pointer) => (pointer, row.pointer(pointer)),
    };
    let path = path.clone();
    let bad = |found| Err(RowError::BadKey { number, path: path.clone(), found });
    match found {
        None => Err(RowError::NoKey { number, path }),
        Some(Value::String(text)) if text.is_empty() => bad("an empty text"),
        Some(Value::String(text)) if text.len() > KEY_SIZE_MAX => bad("a longer text"),
        Some(Value::Number(number)) if is_rounded(number) => {
            bad("a number of more digits than are kept apart (quote it)")
        }
        Some(Value::String(text)) => Ok(Bytes::copy_from_slice(text.as_bytes())),
        Some(scalar @ (Value::Number(_) | Value::Bool(_))) => Ok(scalar.to_string().into()),
        Some(Value::Null) => bad("null"),
        Some(Value::Array(_)) => bad("an array"),
        Some(Value::Object(_)) => bad("an object"),
    }
}

impl<R: BufRead> Iterator for Rows<R> {
    type Item = Result<Row, RowError>;

    /// Returns `None` after an error that is not limited to one row: what follows cannot be
    /// separated into rows.
    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let (number, limit) = (&mut self.number, self.row_size_max);
        let row = match &mut self.source {
            Source::Jsonl(input, key) => next_json(input, key, number, limit),
            Source::Csv(csv, key) => csv.open(key, limit).and_then(|table| {
                let Some(table) = table else { return Ok(None) };
                let Some(row) = table.next(number, limit)? else { return Ok(None) };
                let key = key_of(key, &row, *number)?;
                Ok(Some(Row::new(*number, key, row.to_string().into())))
            }),
            Source::Export(export) => export.next(number),
        };
        let row = row.transpose().map(|row| match row? {
            Row { payload: Some(json), number, .. } if self.is_first_export => {
                first_export::parse(&json, number)
            }
            row => Ok(row),
        });
        self.ended = matches!(&row, Some(Err(error)) if !error.is_of_one_row());
        row
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(text: &str, format: Format, key: &str) -> Vec<Result<Row, RowError>> {
        let Ok(key) = key.parse();
        Rows::new(text.as_bytes(), format, key, 100).collect()
    }

    fn message(text: &str, format: Format, key: &str) -> String {
        let errors: Vec<_> = rows(text, format, key).into_iter().filter_map(Result::err).collect();
        assert_eq!(errors.len(), 1);
        errors[0].to_string()
    }

    #[test]
    fn json_lines_are_payloads_as_they_stand() {
        let text = "{\"id\": \"a\", \"n\": 1}\n\n  {\"id\":7}  \n{\"id\":true}";
        let got: Vec<_> = rows(text, Format::Jsonl, "id").into_iter().map(Result::unwrap).collect();
        let row = |number, key: &'static str, payload: &'static str| {
            Row::new(number, key.into(), payload.into())
        };
        let wanted = [
            row(1, "a", "{\"id\": \"a\", \"n\": 1}"),
            row(3, "7", "{\"id\":7}"),
            row(4, "true", "{\"id\":true}"),
        ];
        assert_eq!(got, wanted);
    }

    #[test]
    fn a_pointer_reaches_into_a_row() {
        let got = rows(r#"{"a":{"b":["x","y"]}}"#, Format::Jsonl, "/a/b/1");
        assert_eq!(got[0].as_ref().unwrap().key, "y");
    }

    #[test]
    fn csv_records_become_objects_in_the_order_of_the_header() {
        let got = rows("airport,cost\n\"A, B\",\n", Format::Csv, "airport");
        let row = got[0].as_ref().unwrap();
        assert_eq!(row.key, "A, B");
        assert_eq!(row.payload.as_deref(), Some(&br#"{"airport":"A, B","cost":""}"#[..]));
    }

    #[test]
    fn a_bad_row_is_named_and_the_next_one_is_read() {
        assert!(
            message("{\"id\":1}\n{\"id\":\n", Format::Jsonl, "id")
                .starts_with("row 2 is not a JSON value")
        );
        assert!(message("{\"x\":1}\n", Format::Jsonl, "id").contains("no field 'id'"));
        assert!(message("{\"id\":null}\n", Format::Jsonl, "id").contains("null"));
        assert!(message("{\"id\":\"\"}\n", Format::Jsonl, "id").contains("empty"));
        assert!(message("a,b\n1\n", Format::Csv, "a").contains("it has 1 fields and the header 2"));
        let got = rows("{\"id\":\n{\"id\":2}\n", Format::Jsonl, "id");
        assert!(got[0].is_err() && got[0].as_ref().is_err_and(RowError::is_of_one_row));
        assert_eq!(got[1].as_ref().unwrap().key, "2");
    }

    #[test]
    fn what_would_lose_something_is_no_row() {
        let twice = rows("a,b,a\n1,2,3\n", Format::Csv, "a");
        assert!(matches!(&twice[0], Err(RowError::TwiceInHeader { name }) if name == "a"));
        assert!(!twice[0].as_ref().is_err_and(RowError::is_of_one_row));
        let long = "{\"id\":12345678901234567890123}\n";
        assert!(message(long, Format::Jsonl, "id").contains("quote it"));
        let kept = rows("{\"id\":18446744073709551615}\n{\"id\":-1.5}\n", Format::Jsonl, "id");
        assert_eq!(kept[0].as_ref().unwrap().key, "18446744073709551615");
        assert_eq!(kept[1].as_ref().unwrap().key, "-1.5");
    }

    /// The payloads of rows, and the errors between them.
    fn said(text: &str, key: &str) -> Vec<String> {
        let row = |row: Result<Row, RowError>| match row {
            Ok(row) => String::from_utf8(row.payload.unwrap().to_vec()).unwrap(),
            Err(error) => error.to_string(),
        };
        rows(text, Format::Csv, key).into_iter().map(row).collect()
    }

    #[test]
    fn tables_are_read_as_spreadsheets_save_them() {
        let wanted = [r#"{"id":"1","n":"a, b"}"#, r#"{"id":"2","n":" c "}"#];
        for text in [
            "id,n\n1,\"a, b\"\n2, c \n",
            "id;n\r\n1;a, b\r\n2; c \r\n",
            "id\tn\n1\ta, b\n2\t c \n",
            "sep=;\nid;n\n1;a, b\n2; c \n",
            "\n id , n \n1,\"a, b\"\n,\n   \n2, c \n",
            "id,n,,\n1,\"a, b\",,\n2, c ,,\n,,,\n",
        ] {
            assert_eq!(said(text, "id"), wanted, "{text}");
        }
        assert!(said("id,n,\n1,2,3\n", "id")[0].contains("it has 3 fields"));
        let told = said("A title,,\nid;n\n1;2\n", "id");
        assert_eq!(
            told,
            [
                "the header (the first line) has no field 'id': name one of its fields with --key (A title), \
            or remove the lines above the header"
            ]
        );
        assert!(said("ID,n\n1,2\n", "id")[0].contains("(ID, n)"));
    }

    #[test]
    fn rows_that_are_no_lines_are_told_how_to_become_some() {
        let Ok(key) = "id".parse::<KeyPath>();
        let first = |text: &[u8]| {
            let first = Rows::new(text, Format::Jsonl, key.clone(), 100).next().unwrap();
            first.unwrap_err().to_string()
        };
        assert!(first(b"[\n{\"id\":1}\n]\n").contains("jq -c '.[]'"));
        assert!(first(b"{\"id\":\"caf\xe9\"}\n").contains("iconv"));
    }

    fn exported(lines: &[&str]) -> Vec<Result<Row, RowError>> {
        let head = Head::of_line(br#"{"starling_export":1,"keyspace":"a"}"#).unwrap();
        Rows::exported(lines.concat().as_bytes(), head).collect()
    }

    #[test]
    fn an_export_is_whole_or_told_not_to_be() {
        let (one, two) = ("{\"key\":\"1\",\"value\":1}\n", "{\"key\":\"2\",\"deleted\":true}\n");
        let end = "{\"starling_export_end\":2}\n";
        let whole = exported(&[one, "\n", two, end]);
        let numbers: Vec<_> = whole.iter().map(|row| row.as_ref().unwrap().number).collect();
        assert_eq!(numbers, [2, 4], "as an editor counts them");
        let other = "{\"starling_export\":1,\"keyspace\":\"b\"}\n";
        let again = "{\"starling_export\":1,\"keyspace\":\"a\"}\n";
        assert_eq!(exported(&[one, two, end, again, one, two, end]).len(), 4);
        let last = |lines: &[&str]| exported(lines).pop().unwrap().unwrap_err();
        for cut in [&[one][..], &[one, &two[..9]], &[one, two, &end[..9]], &[], &[one, again, one]]
        {
            assert!(matches!(last(cut), RowError::CutOff { .. }), "{cut:?}");
            assert!(!last(cut).is_of_one_row());
        }
        assert!(matches!(last(&[one, end]), RowError::OtherCount { expected: 2, found: 1 }));
        assert!(matches!(last(&[one, two, end, other]), RowError::OtherKeyspace { number: 5, .. }));
        let bad = exported(&[one, "{}\n", end]);
        assert_eq!(bad.len(), 2, "a bad row counts");
        assert!(bad[1].as_ref().is_err_and(RowError::is_of_one_row));
    }

    #[test]
    fn a_key_has_a_longest_length() {
        let Ok(key) = "id".parse::<KeyPath>();
        let text = |size: usize| format!("{{\"id\":\"{}\"}}", "k".repeat(size));
        for (size, good) in [(KEY_SIZE_MAX, true), (KEY_SIZE_MAX + 1, false)] {
            let text = text(size);
            let mut rows = Rows::new(text.as_bytes(), Format::Jsonl, key.clone(), 10_000);
            assert_eq!(rows.next().unwrap().is_ok(), good, "{size}");
        }
    }

    #[test]
    fn a_line_over_the_limit_is_refused_before_it_is_read_whole() {
        let long = format!("{{\"id\":\"{}\"}}", "x".repeat(1000));
        let Ok(key) = "id".parse();
        let first = Rows::new(long.as_bytes(), Format::Jsonl, key, 100).next().unwrap();
        assert!(matches!(first, Err(RowError::TooLong { number: 1, limit: 100 })));
        let unclosed = format!("id\n\"{}", "x".repeat(1 << 20));
        let got = rows(&unclosed, Format::Csv, "id");
        assert!(matches!(got[0], Err(RowError::TooLong { number: 1, limit: 100 })));
    }
}
