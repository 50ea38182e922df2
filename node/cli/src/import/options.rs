//! [`Options`]: how to read a file of an import.
//!
//! Invariant: a file that cannot be imported with these options is refused, and so is an option that
//! would have no effect on it.

use std::path::Path;

use clap::Args;
use encoding_rs::Encoding;
use indicatif::ProgressBar;
use starling_node::{json, units};
use starling_wire::PAYLOAD_SIZE_LIMIT;

use super::types::TypeOptions;
use crate::Failure;
use crate::input::{Input, Text};
use crate::rows::{Format, KeyFields, KeyPath, Layout, Rows};

/// See the module documentation.
#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// The field that holds the key: a name, or a JSON pointer such as /properties/code. Repeat it
    /// for a key of several fields. Not needed for an export, or for the records of `kcat -J`.
    #[arg(long, value_name = "FIELD")]
    key: Vec<KeyPath>,
    /// The character that joins the fields of a key [default: the keyspace's key separator, else
    /// #].
    #[arg(long, value_name = "CHARACTER", value_parser = json::parse_separator, allow_hyphen_values = true)]
    key_separator: Option<u8>,
    /// File format [default: by the file's extension or its first line]. Not needed for an export.
    #[arg(long, ignore_case = true)]
    format: Option<Format>,
    /// The column names of a table that has no header, separated by commas.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    columns: Vec<String>,
    /// The column separator of a table: a character, or `tab` [default: a comma, semicolon, tab or
    /// vertical bar, detected from the first line].
    #[arg(long, value_name = "CHARACTER", value_parser = parse_separator)]
    separator: Option<u8>,
    #[command(flatten)]
    pub(super) types: TypeOptions,
    /// The field of a JSON document that holds the array of rows, such as `Items`.
    #[arg(long, value_name = "FIELD", conflicts_with_all = ["columns", "separator"])]
    rows: Option<String>,
    /// The encoding of a file without a byte-order mark, such as windows-1252 [default: utf-8].
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    encoding: Option<&'static Encoding>,
    /// Longest row to accept, in bytes or with a unit. Does not apply to exports. The nodes have
    /// their own limit (`limits.payload_size_max`).
    #[arg(long, value_name = "SIZE", default_value = "16MiB", value_parser = parse_row_size)]
    row_size_max: usize,
}

/// A file of which the first line was read.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) input: Input,
    /// `None` if the file has events, not rows with a key in them.
    layout: Option<Layout>,
}

impl Opened {
    /// Whether its events have stamps.
    pub(super) fn is_export(&self) -> bool {
        self.input.export.is_some() || self.input.first_export.is_some()
    }

    /// Whether its rows are those of a table.
    pub(super) fn is_table(&self) -> bool {
        self.layout.as_ref().is_some_and(|it| !matches!(it.format, Format::Jsonl | Format::Kcat))
    }

    /// Whether it is read as the records of kcat.
    pub(super) fn has_records(&self) -> bool {
        !self.is_export() && self.layout.is_none()
    }

    /// What the user may not expect of the options.
    pub(super) fn warning(&self) -> Option<&'static str> {
        (self.input.format == Some(Format::Kcat) && self.layout.is_some()).then_some(
            "with --key, each line of kcat is stored whole. Leave it out to store the records' own values, headers and deletes",
        )
    }
}

impl Options {
    /// Opens a file.
    pub(super) fn input(&self, path: &Path) -> Result<Input, Failure> {
        Input::open(path, self.encoding)
    }

    /// Finds out how to read the file at `path`.
    pub(super) fn examine(
        &self,
        path: &Path,
        mut input: Input,
        needs_stamps: bool,
    ) -> Result<Opened, Failure> {
        if self.key_separator.is_some() && self.key.len() < 2 {
            return Err(usage("--key-separator joins several fields: name each with --key"));
        }
        // A key of the user's choice asks for whole rows. The header of a CSV file alone does not
        // prove that it is an export.
        let has_key = !self.key.is_empty();
        let is_own_key = self.key == [KeyPath::Field("key".to_owned())];
        input.first_export.take_if(|format| has_key && !(is_own_key && *format == Format::Jsonl));
        let mut opened = Opened { input, layout: None };
        if !opened.is_export() {
            if needs_stamps {
                return Err(usage("this file is not an export, so it has no stamps to keep"));
            }
            opened.layout = self.layout(path, &opened.input)?;
        }
        if self.types.are_given() && !opened.is_table() {
            return Err(usage(
                "--type and --infer-types are for tables: JSON has types of its own",
            ));
        }
        Ok(opened)
    }

    fn layout(&self, path: &Path, input: &Input) -> Result<Option<Layout>, Failure> {
        let is_table = !self.columns.is_empty() || self.separator.is_some();
        let found = Format::of_name(&path.to_string_lossy()).or(input.format);
        let found = found.filter(|it| !is_table || matches!(it, Format::Csv | Format::Tsv));
        let format = self.format.or(found).or(is_table.then_some(Format::Csv)).ok_or_else(|| {
            usage("the format cannot be told from the file's name or its first line: add --format jsonl or --format csv")
        })?;
        let is_json = matches!(format, Format::Jsonl | Format::Kcat);
        if (is_json && is_table) || (!is_json && self.rows.is_some()) {
            return Err(usage("--columns and --separator are for tables, and --rows is for JSON"));
        }
        let Some((first, others)) = self.key.split_first() else {
            if format == Format::Kcat || (is_json && input.format == Some(Format::Kcat)) {
                return Ok(None);
            }
            return Err(usage(
                "this file is not an export: name the field that holds the key with --key",
            ));
        };
        if self.format == Some(Format::Kcat) {
            return Err(usage("the records of kcat have keys of their own: leave out --key"));
        }
        Ok(Some(Layout {
            is_stated: self.format.is_some(),
            has_mark: input.has_mark,
            columns: self.columns.iter().map(|name| name.trim().to_owned()).collect(),
            separator: self.separator,
            rows: self.rows.clone(),
            ..Layout::new(format, KeyFields::new(first.clone(), others), self.row_size_max)
        }))
    }

    /// The rows of a file, for a keyspace with this key separator.
    pub(super) fn rows(
        &self,
        opened: Opened,
        separator: Option<u8>,
        progress: &ProgressBar,
    ) -> Rows<Text> {
        let Opened { input, mut layout } = opened;
        if let (Some(layout), Some(separator)) = (&mut layout, self.key_separator.or(separator)) {
            layout.key.separator = separator;
        }
        let reader: Text = Box::new(progress.wrap_read(input.reader));
        match (input.export, input.first_export, layout) {
            (Some(head), _, _) => Rows::exported(reader, head),
            (None, Some(format), _) => Rows::of_first_export(reader, format),
            (None, None, Some(layout)) => Rows::new(reader, layout),
            (None, None, None) => Rows::of_kcat(reader, self.row_size_max),
        }
    }
}

fn usage(problem: &str) -> Failure {
    Failure::Usage(problem.to_owned())
}

fn parse_separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        _ if text.eq_ignore_ascii_case("tab") || text == "\\t" => Ok(b'\t'),
        [byte] if !b"\"\\\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected `tab`, or one ASCII character other than a quote or a backslash"),
    }
}

fn parse_encoding(text: &str) -> Result<&'static Encoding, &'static str> {
    let find = |label: &str| Encoding::for_label_no_replacement(label.as_bytes());
    // `latin-1` is Python's spelling.
    let found = find(text).or_else(|| find(&text.replace('-', "")));
    found.ok_or("expected an encoding such as utf-8, windows-1252, latin1, utf-16le or shift_jis")
}

fn parse_row_size(text: &str) -> Result<usize, String> {
    let size = usize::try_from(units::size(text).map_err(|error| error.to_string())?);
    let size = size.ok().filter(|size| (1..=PAYLOAD_SIZE_LIMIT).contains(size));
    size.ok_or_else(|| format!("expected 1 to {PAYLOAD_SIZE_LIMIT} bytes"))
}
