//! [`Csv`]: the rows of a table as JSON objects, with the names of its header and its fields as
//! text.
//!
//! Programs disagree about quotes and backslashes, and a file does not say who wrote it. So a row is
//! read in every dialect that has fitted all rows before it. Invariants:
//!
//! - All rows of a file are read in the same dialect.
//! - If dialects disagree about a row, and nothing in the file speaks for one, the user decides.
//! - A bad row can be skipped only if it is certain where the next one begins.

use std::io::BufRead;

use starling_wire::PAYLOAD_SIZE_LIMIT;

use super::ahead::{Ahead, Stop};
use super::header::{Header, unnamed};
use super::record::{Dialect, Flaw, Record};
use super::{Format, Layout, Row, RowError, key};

/// See the module documentation.
pub(super) struct Csv<R> {
    input: Ahead<R>,
    layout: Layout,
    /// `None` until it is read.
    header: Option<Header>,
}

impl<R: BufRead> Csv<R> {
    /// Reads nothing yet.
    pub(super) fn new(input: R, layout: Layout) -> Self {
        Self { input: Ahead::new(input, layout.row_size_max), layout, header: None }
    }

    pub(super) fn next(&mut self, number: &mut u64) -> Result<Option<Row>, RowError> {
        let Self { input, layout, header } = self;
        if header.is_none() {
            if ends_dump(input, layout, layout.columns.len(), 1)? {
                return Ok(None);
            }
            *header = Header::read(input, layout)?;
        }
        let Some(header) = header else { return Ok(None) };
        loop {
            match input.get(0).map_err(|stop| stop.in_row(*number + 1))? {
                None => return Ok(None),
                Some(b'\r' | b'\n') => input.consume(1),
                Some(_) => {
                    if ends_dump(input, layout, header.width, *number + 1)? {
                        return Ok(None);
                    }
                    *number += 1;
                    let record = next_record(input, header, layout, *number)?;
                    if layout.row_size_max < record.text().len() {
                        let (number, limit) = (*number, layout.row_size_max);
                        return Err(RowError::TooLong { number, limit });
                    }
                    if !is_filler(&record, header, *number) {
                        return row(&record, header, layout, *number).map(Some);
                    }
                }
            }
        }
    }
}

/// Whether the next line is the `\.` that ends a table of `pg_dump`, and consumes the rest if so. In
/// another program's table of one column, it is a row.
fn ends_dump<R: BufRead>(
    input: &mut Ahead<R>,
    layout: &Layout,
    width: usize,
    number: u64,
) -> Result<bool, RowError> {
    let failed = |stop: Stop| stop.in_row(number);
    let mut byte = |at| input.get(at).map_err(failed);
    let is_end = (layout.format == Format::Psql || 1 < width)
        && byte(0)? == Some(b'\\')
        && byte(1)? == Some(b'.')
        && matches!(byte(2)?, None | Some(b'\r' | b'\n'));
    if is_end {
        let size = input.find(2, |byte| !byte.is_ascii_whitespace()).map_err(failed)?;
        if size < input.seen().len() {
            let reason = "it follows the line \\. that ends one. Give each table a file of its own";
            return Err(RowError::Broken {
                number,
                format: "part of the table",
                reason: reason.to_owned(),
            });
        }
        input.consume(size);
    }
    Ok(is_end)
}

fn is_blank(field: Option<&[u8]>) -> bool {
    field.is_some_and(|field| field.trim_ascii().is_empty())
}

/// Whether it is an empty row of a spreadsheet, or the count that psql prints below a table.
fn is_filler(record: &Record, header: &Header, number: u64) -> bool {
    let is_count = || {
        let plural = if number == 2 { "" } else { "s" };
        record.text() == format!("({} row{plural})", number - 1).as_bytes()
    };
    record.fields().all(is_blank) || (record.count() < header.width && is_count())
}

fn fits(record: &Record, header: &Header) -> bool {
    header.width <= record.count() && record.fields().skip(header.names.len()).all(is_blank)
}

/// Consumes a record, and keeps the dialects that read it so. The record may not fit the header.
fn next_record<R: BufRead>(
    input: &mut Ahead<R>,
    header: &mut Header,
    layout: &Layout,
    number: u64,
) -> Result<Record, RowError> {
    let (mut readings, mut first_failure) = (Vec::new(), None);
    for &dialect in &header.dialects {
        match Record::read(input, dialect, header.separator) {
            // All dialects agree.
            Ok(record) if !input.seen()[..record.size].iter().any(|it| b"\"\\".contains(it)) => {
                input.consume(record.size);
                return Ok(record);
            }
            Ok(record) if fits(&record, header) || is_filler(&record, header, number) => {
                readings.push((dialect, record));
            }
            Err(Flaw::Stop(stop @ Stop::Input(_))) => return Err(stop.in_row(number)),
            failure => {
                first_failure.get_or_insert(failure);
            }
        }
    }
    let record = match first_failure {
        Some(Ok(misfit)) if readings.is_empty() => misfit,
        Some(Err(flaw)) if readings.is_empty() => return Err(skip(input, flaw, number)),
        _ => {
            let chosen = choose(&readings, input.seen(), header, layout).ok_or_else(|| {
                let options: Vec<_> = readings.iter().map(|(it, _)| it.option()).collect();
                RowError::Ambiguous { number, options: options.join(", or ") }
            })?;
            let agreeing = readings.iter().filter(|(_, it)| it.agrees_with(&readings[chosen].1));
            header.dialects = agreeing.map(|(dialect, _)| *dialect).collect();
            readings.swap_remove(chosen).1
        }
    };
    input.consume(record.size);
    Ok(record)
}

/// Which reading of a row is right; `None` if the file does not tell. `ahead` begins with the row.
fn choose(
    readings: &[(Dialect, Record)],
    ahead: &[u8],
    header: &Header,
    layout: &Layout,
) -> Option<usize> {
    let find = |wanted| readings.iter().position(|(dialect, _)| *dialect == wanted);
    let (first, raw) = (&readings[0].1, |at: usize| &ahead[..readings[at].1.size]);
    let has = |at, pair: &[u8]| raw(at).windows(2).any(|it| it == pair);
    if let Some(cqlsh) = find(Dialect::Cqlsh).filter(|_| layout.format != Format::Cqlsh) {
        // Other programs escape quotes as cqlsh does, but backslashes only once.
        if has(cqlsh, b"\\\"") || readings.len() == 1 {
            let is_one_line = readings.iter().all(|(_, it)| it.size == first.size);
            return (is_one_line && !has(cqlsh, b"\\\\")).then_some(cqlsh);
        }
        if !raw(cqlsh).ends_with(b"\r\n") {
            // cqlsh ends its lines so.
            return find(Dialect::Csv);
        }
    }
    if readings.iter().all(|(_, record)| record.agrees_with(first)) {
        return Some(0);
    }
    let is_spreadsheet = |&csv: &usize| {
        let mut lines = raw(csv).split(|byte| b"\r\n".contains(byte)).filter(|it| !it.is_empty());
        let width = |line: &[u8]| line.split(|&byte| byte == header.separator).count();
        layout.has_mark
            || readings[csv].1.has_two_quotes
            || (layout.format == Format::Csv && !raw(csv).contains(&b'\\'))
            || (first.size != readings[csv].1.size && lines.any(|it| width(it) != header.width))
    };
    let has_null = |&psql: &usize| readings[psql].1.fields().any(|field| field.is_none());
    find(Dialect::Csv).filter(is_spreadsheet).or(find(Dialect::Psql).filter(has_null))
}

/// The error of a flawed row. If the flaw is in the row's first line, consumes that line.
fn skip<R: BufRead>(input: &mut Ahead<R>, flaw: Flaw, number: u64) -> RowError {
    match flaw {
        Flaw::At(at, reason) if !input.seen()[..at].iter().any(|it| b"\r\n".contains(it)) => {
            match input.find(at, |byte| matches!(byte, b'\r' | b'\n')) {
                Ok(size) => input.consume(size),
                Err(stop) => return stop.in_row(number),
            }
            RowError::Malformed { number, format: "CSV", reason: reason.to_owned() }
        }
        flaw => flaw.in_row(number),
    }
}

fn row(record: &Record, header: &Header, layout: &Layout, number: u64) -> Result<Row, RowError> {
    if !fits(record, header) {
        return Err(misfit(record, header, number));
    }
    // JSON takes up to six bytes for a control character.
    let controls = record.text().iter().filter(|byte| **byte < b' ').count();
    if PAYLOAD_SIZE_LIMIT < record.text().len() + 5 * controls {
        let reason = format!("as JSON it would have more than {PAYLOAD_SIZE_LIMIT} bytes");
        return Err(RowError::Malformed { number, format: "text", reason });
    }
    let mut json = Vec::with_capacity(record.size + 16 * header.width);
    for (index, (name, field)) in header.names.iter().zip(record.fields()).enumerate() {
        let text = field.map(std::str::from_utf8).transpose();
        let text = text.map_err(|_| RowError::NotUtf8 { number })?;
        if is_blank(field) && *name == unnamed(index) {
            continue;
        }
        json.push(if json.is_empty() { b'{' } else { b',' });
        serde_json::to_writer(&mut json, name).expect("memory takes any text");
        json.push(b':');
        serde_json::to_writer(&mut json, &text).expect("memory takes any text");
    }
    json.push(b'}');
    let part = |&index: &usize| {
        let field = record.fields().nth(index).flatten();
        let text = field.and_then(|field| std::str::from_utf8(field).ok());
        key::of_text(text, &header.names[index], number)
    };
    let key = layout.key.join(header.key.iter().map(part), number)?;
    Ok(Row::new(number, key, json.into()))
}

fn misfit(record: &Record, header: &Header, number: u64) -> RowError {
    if number == 1 && record.text().iter().all(|byte| b"-+".contains(byte)) {
        let reason = "the table is aligned for reading. Write it with `psql --csv`".to_owned();
        return RowError::Broken { number, format: "CSV", reason };
    }
    let (found, wanted) = (record.count(), header.width);
    let reason = if found == wanted {
        format!("it has {found} fields, but the last column has no name in the header")
    } else {
        format!("it has {found} fields and the header {wanted}")
    };
    RowError::Malformed { number, format: "CSV", reason }
}
