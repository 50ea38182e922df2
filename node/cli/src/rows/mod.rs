//! The rows of a file as events: reads exports, JSON, tables and the records of kcat, and returns
//! keys and values. `docs/import.md` describes what is read.
//!
//! Invariants:
//!
//! - Rows are never changed: a JSON row is its payload byte for byte (without surrounding white
//!   space), and a row of a table becomes one JSON object with the header's names and its fields as
//!   text.
//! - A row longer than the limit is an error before all of it is in memory.
//! - An error names the row, counted from 1: like the lines in an editor if each row is a line of
//!   JSON, otherwise by rows, without the header.

mod ahead;
mod csv;
mod error;
pub(crate) mod export;
pub(crate) mod first_export;
mod format;
mod header;
mod json;
mod kcat;
mod key;
mod key_fields;
mod record;

use std::io::{BufRead, Read};

use bytes::Bytes;
use starling_client::{Attributes, RequestId, Stamp};

use self::csv::Csv;
pub use self::error::RowError;
pub(crate) use self::error::{excerpt, listed};
use self::export::Export;
pub use self::format::{Format, Layout};
use self::json::Json;
use self::kcat::Kcat;
pub use self::key::KeyPath;
pub use self::key_fields::KeyFields;
use super::export_format::{Head, LINE_SIZE_MAX};

/// A row, ready to be written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    /// The revision of an exported event.
    pub revision: Option<u64>,
    /// Headers and time of an exported event.
    pub attributes: Attributes,
    /// The partition of a record of Kafka that had no key.
    pub keyless_in: Option<u32>,
}

impl Row {
    /// A row of a file that is not an export.
    pub(super) fn new(number: u64, key: Bytes, payload: Bytes) -> Self {
        Self { number, key, payload: Some(payload), ..Self::default() }
    }
}

/// Reads rows one by one.
pub struct Rows<R> {
    source: Source<R>,
    number: u64,
    ended: bool,
}

enum Source<R> {
    Json(Json<R>),
    Csv(Csv<R>),
    Kcat(Kcat<R>),
    Export(Export<R>),
    /// Lines of an export without its first one, or those of [`first_export`].
    Picked(R),
    /// The CSV of [`first_export`].
    FirstCsv(Csv<R>),
}

/// Reads the next line that is not blank, without surrounding white space, and counts all lines;
/// `None` at the end of the input. The second value tells whether the line ended in a line break.
fn read_line(
    input: &mut impl BufRead,
    number: &mut u64,
    limit: usize,
) -> Result<Option<(Vec<u8>, bool)>, RowError> {
    loop {
        *number += 1;
        let (number, mut line) = (*number, Vec::new());
        let read = input.take(limit as u64 + 2).read_until(b'\n', &mut line);
        let read = read.map_err(|source| RowError::Input { number, source })?;
        if read == 0 {
            return Ok(None);
        }
        let is_ended = line.ends_with(b"\n");
        line.truncate(line.trim_ascii_end().len());
        let blank = line.len() - line.trim_ascii_start().len();
        line.drain(..blank);
        if limit < line.len() || (read == limit + 2 && !is_ended) {
            return Err(RowError::TooLong { number, limit });
        }
        if !line.is_empty() {
            return Ok(Some((line, is_ended)));
        }
    }
}

impl<R: BufRead> Rows<R> {
    /// Reads the rows of JSON or of a table.
    pub fn new(input: R, layout: Layout) -> Self {
        Self::of(match layout.format {
            Format::Jsonl | Format::Kcat => Source::Json(Json::new(input, layout)),
            Format::Csv | Format::Tsv | Format::Psql | Format::Cqlsh | Format::Plain => {
                Source::Csv(Csv::new(input, layout))
            }
        })
    }

    /// Reads the records that `kcat -J` printed.
    pub fn of_kcat(input: R, row_size_max: usize) -> Self {
        Self::of(Source::Kcat(Kcat::new(input, row_size_max)))
    }

    /// Reads lines that were picked from an export, or the rows that `export --with-keys` of release
    /// 0.1 wrote.
    pub fn of_first_export(input: R, format: Format) -> Self {
        if format == Format::Jsonl {
            return Self::of(Source::Picked(input));
        }
        let layout = Layout::new(format, KeyPath::Field("stamp".to_owned()).into(), LINE_SIZE_MAX);
        Self::of(Source::FirstCsv(Csv::new(input, Layout { is_stated: true, ..layout })))
    }

    /// Reads the events of an export whose first line was read.
    pub fn exported(input: R, head: Head) -> Self {
        Self { number: 1, ..Self::of(Source::Export(Export::new(input, head))) }
    }

    fn of(source: Source<R>) -> Self {
        Self { source, number: 0, ended: false }
    }

    /// Makes this the next file after `earlier`, whose topic its records must have.
    pub fn follow(&mut self, earlier: Self) {
        if let (Source::Kcat(next), Source::Kcat(earlier)) = (&mut self.source, earlier.source) {
            next.topic = earlier.topic;
        }
    }

    /// Whether the rows are those of a table, whose fields are all text.
    pub fn is_table(&self) -> bool {
        matches!(self.source, Source::Csv(_))
    }

    /// The number of the row that [`Iterator::next`] returned last, good or bad.
    pub fn number(&self) -> u64 {
        self.number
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
        let number = &mut self.number;
        let row = match &mut self.source {
            Source::Json(json) => json.next(number),
            Source::Csv(csv) => csv.next(number),
            Source::Kcat(kcat) => kcat.next(number),
            Source::Export(export) => export.next(number),
            Source::Picked(input) => export::next_picked(input, number),
            Source::FirstCsv(csv) => csv.next(number).and_then(|row| {
                let json = row.and_then(|row| row.payload);
                json.map(|json| first_export::parse(&json, *number)).transpose()
            }),
        };
        self.ended = row.as_ref().is_err_and(|error| !error.is_of_one_row());
        row.transpose()
    }
}

#[cfg(test)]
mod tests;
