//! [`Format`] and [`Layout`]: what is known about a file before its rows are read.

use super::{KeyFields, kcat};
use crate::compression::Compression;

/// How the rows of a file are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// JSON: one object per line, an array of objects, or objects that span several lines.
    #[value(aliases = ["json", "ndjson"])]
    Jsonl,
    /// A table in which quotes enclose fields, as spreadsheets and pandas write it.
    Csv,
    /// A tab-separated table, read like `csv`, `psql` or `plain`, whichever fits its rows.
    Tsv,
    /// A table with escapes and \N, as psql's \copy writes it.
    Psql,
    /// A table with escapes, as cqlsh's COPY TO writes it.
    Cqlsh,
    /// A table in which quotes and backslashes are ordinary characters.
    Plain,
    /// Kafka records, as `kcat -J` writes them.
    Kcat,
}

impl Format {
    /// The format that the file's name suggests, if any.
    pub fn of_name(name: &str) -> Option<Self> {
        let (_, ending) = Compression::of_name(name).1.rsplit_once('.')?;
        match ending.to_ascii_lowercase().as_str() {
            "jsonl" | "ndjson" | "json" => Some(Self::Jsonl),
            "csv" => Some(Self::Csv),
            "tsv" | "tab" => Some(Self::Tsv),
            _ => None,
        }
    }

    /// The format that the first line suggests, if any. The line may be cut off.
    pub fn of_first_line(line: &[u8]) -> Option<Self> {
        match line.trim_ascii_start().first()? {
            b'{' if kcat::is_record(line) => Some(Self::Kcat),
            b'{' | b'[' => Some(Self::Jsonl),
            _ if line.contains(&b'\t') => Some(Self::Tsv),
            _ => line.iter().any(|byte| b",;|".contains(byte)).then_some(Self::Csv),
        }
    }
}

/// How to read a file that is not an export.
#[derive(Clone, Debug)]
pub struct Layout {
    /// JSON, or a kind of table.
    pub format: Format,
    /// Whether the user has named the format. A file's name is only a hint.
    pub is_stated: bool,
    /// Whether the file begins with a byte-order mark.
    pub has_mark: bool,
    /// Where a row has its key.
    pub key: KeyFields,
    /// The names of the fields of a table without a header; empty if it has one.
    pub columns: Vec<String>,
    /// What separates the fields of a table; `None`: the first line tells.
    pub separator: Option<u8>,
    /// The field of a JSON document that has the array of rows.
    pub rows: Option<String>,
    /// Longest row, in bytes.
    pub row_size_max: usize,
}

impl Layout {
    /// A file of which nothing else is known.
    pub fn new(format: Format, key: KeyFields, row_size_max: usize) -> Self {
        Self {
            format,
            is_stated: false,
            has_mark: false,
            key,
            columns: Vec::new(),
            separator: None,
            rows: None,
            row_size_max,
        }
    }
}
