//! [`Header`]: what the first line of a table says: the separator, the names of the fields, and
//! which dialects are possible.
//!
//! Invariants:
//!
//! - The separator is the first one that gives the header the key's name. Without a header, it is
//!   the only one that gives the first row as many fields as there are columns.
//! - Names are unique, so that no row loses a field.

use std::collections::BTreeSet;
use std::io::BufRead;

use super::ahead::{Ahead, Stop};
use super::error::{excerpt, listed};
use super::record::{Dialect, Flaw, Record};
use super::{Format, KeyPath, Layout, RowError};

/// See the module documentation.
pub(super) struct Header {
    pub(super) separator: u8,
    /// Without the empty columns that spreadsheets keep on the right.
    pub(super) names: Vec<String>,
    /// How many fields a row has, those columns included.
    pub(super) width: usize,
    /// Which of `names` make up the key.
    pub(super) key: Vec<usize>,
    /// The most usual one first.
    pub(super) dialects: Vec<Dialect>,
}

impl Header {
    /// Consumes the header, if there is one; `None` if the input is empty.
    pub(super) fn read<R: BufRead>(
        input: &mut Ahead<R>,
        layout: &Layout,
    ) -> Result<Option<Self>, RowError> {
        let mut told = None;
        loop {
            let size = input.find(0, |byte| matches!(byte, b'\r' | b'\n'));
            let size = size.map_err(|stop| stop.in_row(1))?;
            let line = &input.seen()[..size];
            match line {
                // Excel writes and reads this to name the separator.
                [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', separator, rest @ ..]
                    if rest.trim_ascii().is_empty() =>
                {
                    told = Some(*separator);
                }
                [] if input.seen().is_empty() => return Ok(None),
                _ if !line.trim_ascii().is_empty() => break,
                _ => {}
            }
            input.consume(input.seen().len().min(size + 1));
        }
        let (separator, first) = choose_separator(input, layout, layout.separator.or(told))?;
        let has_header = layout.columns.is_empty();
        let names = if has_header { names_of(&first) } else { layout.columns.clone() };
        if has_header && std::str::from_utf8(first.text()).is_err() {
            return Err(RowError::HeaderNotUtf8);
        }
        if has_header || names_of(&first) == names {
            input.consume(first.size);
        }
        let is_spreadsheet = told.is_some() || (has_header && first.has_quotes);
        let mut dialects = dialects(layout, separator);
        if is_spreadsheet && separator == b'\t' && dialects.contains(&Dialect::Csv) {
            dialects = vec![Dialect::Csv];
        }
        let (width, names) = (names.len(), filled(names)?);
        let find = |wanted: String| {
            names.iter().position(|name| *name == wanted).ok_or_else(|| {
                let (path, names) = (excerpt(&wanted), listed(&names));
                if has_header {
                    RowError::NotInHeader { path, names }
                } else {
                    RowError::NotInColumns { path, names }
                }
            })
        };
        let key = layout.key.paths.iter().map(KeyPath::column).map(find);
        let key = key.collect::<Result<Vec<_>, _>>()?;
        Ok(Some(Self { separator, names, width, key, dialects }))
    }
}

/// The name of a column that has none, as pandas calls it. pandas and R write their index so.
pub(super) fn unnamed(index: usize) -> String {
    format!("Unnamed: {index}")
}

/// The names without empty ones.
fn filled(mut names: Vec<String>) -> Result<Vec<String>, RowError> {
    names.truncate(names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1));
    for (index, name) in names.iter_mut().enumerate().filter(|(_, name)| name.is_empty()) {
        *name = unnamed(index);
    }
    let mut seen = BTreeSet::new();
    if let Some(name) = names.iter().find(|name| !seen.insert(*name)) {
        return Err(RowError::TwiceInHeader { name: excerpt(name) });
    }
    Ok(names)
}

fn dialects(layout: &Layout, separator: u8) -> Vec<Dialect> {
    use Dialect::{Cqlsh, Csv, Plain, Psql};
    match layout.format {
        Format::Psql => vec![Psql],
        Format::Cqlsh => vec![Cqlsh],
        Format::Plain => vec![Plain],
        Format::Csv if layout.is_stated => vec![Csv],
        Format::Csv if separator == b'\t' => vec![Csv, Plain, Psql],
        _ if separator == b'\t' => vec![Plain, Csv, Psql],
        _ => vec![Csv, Cqlsh],
    }
}

/// The separator and the first record. If none fits, the one that gives most fields.
fn choose_separator<R: BufRead>(
    input: &mut Ahead<R>,
    layout: &Layout,
    told: Option<u8>,
) -> Result<(u8, Record), RowError> {
    let has_tabs = matches!(layout.format, Format::Tsv | Format::Psql | Format::Plain);
    let usual = if has_tabs { b"\t,;|" } else { b",;\t|" };
    let (mut widest, mut flaw, mut fitting) = (None::<(u8, Record)>, None, Vec::new());
    for separator in told.map_or(usual.to_vec(), |separator| vec![separator]) {
        let record = match first_record(input, layout, separator) {
            Ok(record) => record,
            Err(Flaw::Stop(stop @ Stop::Input(_))) => return Err(stop.in_row(1)),
            Err(other) => {
                flaw.get_or_insert(other);
                continue;
            }
        };
        if layout.columns.is_empty() {
            let (names, wanted) = (names_of(&record), layout.key.first().column());
            let is_key = |(index, name): (usize, &String)| {
                *name == wanted || (name.is_empty() && unnamed(index) == wanted)
            };
            if names.iter().enumerate().any(is_key) {
                return Ok((separator, record));
            }
        } else if record.count() == layout.columns.len() {
            // A single column with commas in it still has no separator.
            if record.count() == 1 || (has_tabs && separator == b'\t') {
                return Ok((separator, record));
            }
            fitting.push((separator, record));
            continue;
        }
        if widest.as_ref().is_none_or(|(_, widest)| widest.count() < record.count()) {
            widest = Some((separator, record));
        }
    }
    if let [(one, _), (other, _), ..] = fitting[..] {
        return Err(RowError::TwoSeparators { one: one.into(), other: other.into() });
    }
    match (fitting.pop().or(widest), flaw) {
        (Some((_, record)), Some(flaw)) if record.count() == 1 => Err(flaw.in_row(1)),
        (Some(chosen), _) => Ok(chosen),
        (None, flaw) => Err(flaw.expect("each separator gives a record or a flaw").in_row(1)),
    }
}

/// The first record, in the first dialect that can read it.
fn first_record<R: BufRead>(
    input: &mut Ahead<R>,
    layout: &Layout,
    separator: u8,
) -> Result<Record, Flaw> {
    let mut dialects = dialects(layout, separator);
    if layout.columns.is_empty() {
        // Names hardly ever begin with a quote of their own.
        dialects.sort_by_key(|dialect| *dialect != Dialect::Csv);
    }
    let fits =
        |record: &Record| layout.columns.is_empty() || record.count() == layout.columns.len();
    let first = Record::read(input, dialects[0], separator);
    if first.as_ref().is_ok_and(fits) || matches!(first, Err(Flaw::Stop(_))) {
        return first;
    }
    let mut others = dialects[1..].iter().map(|&dialect| Record::read(input, dialect, separator));
    others.find(|other| other.as_ref().is_ok_and(fits)).unwrap_or(first)
}

fn names_of(record: &Record) -> Vec<String> {
    let name =
        |field: Option<&[u8]>| String::from_utf8_lossy(field.unwrap_or_default()).trim().to_owned();
    record.fields().map(name).collect()
}
