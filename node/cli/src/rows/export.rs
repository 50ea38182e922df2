//! The events of an export, or of lines that were picked from one.
//!
//! Invariant: an export that has its first line but is incomplete is never mistaken for a complete
//! one.

use std::collections::BTreeMap;
use std::io::BufRead;

use serde_json::value::RawValue;

use super::error::excerpt;
use super::{Row, RowError, first_export, read_line};
use crate::export_format::{self, Entry, Head, LINE_SIZE_MAX, Line};

/// The fields that the line of an event can have.
const FIELDS: [&str; 10] = [
    "key",
    "key_base64",
    "stamp",
    "value",
    "value_base64",
    "deleted",
    "headers",
    "produced",
    "request",
    "revision",
];

/// Whether this line is an event of an export, with nothing that importing it as one would lose.
pub(crate) fn is_event(line: &[u8]) -> bool {
    let fields = serde_json::from_slice::<BTreeMap<String, &RawValue>>(line);
    fields.is_ok_and(|fields| fields.keys().all(|name| FIELDS.contains(&name.as_str())))
        && matches!(export_format::decode(line), Ok(Line::Entry(Entry { stamp: Some(_), .. })))
}

/// An export after its first line.
pub(super) struct Export<R> {
    input: R,
    head: Head,
    /// Events since the first line.
    count: u64,
    /// Whether the last line was read.
    is_whole: bool,
}

impl<R: BufRead> Export<R> {
    pub(super) fn new(input: R, head: Head) -> Self {
        Self { input, head, count: 0, is_whole: false }
    }

    pub(super) fn next(&mut self, number: &mut u64) -> Result<Option<Row>, RowError> {
        loop {
            let line = read_line(&mut self.input, number, LINE_SIZE_MAX)?;
            let number = *number;
            let cut_off = RowError::CutOff { number: number - 1 };
            let Some((text, is_ended)) = line else {
                return if self.is_whole { Ok(None) } else { Err(cut_off) };
            };
            match export_format::decode(&text) {
                Ok(Line::Entry(entry)) if !self.is_whole => {
                    self.count += 1;
                    return Ok(Some(row(entry, number)));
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
                Ok(_) => return Err(cut_off),
                Err(_) if !is_ended => return Err(cut_off),
                Err(reason) => {
                    self.count += 1;
                    return Err(malformed(&reason, number));
                }
            }
        }
    }
}

/// The next event of a file that lacks the first line of an export.
pub(super) fn next_picked(
    input: &mut impl BufRead,
    number: &mut u64,
) -> Result<Option<Row>, RowError> {
    while let Some((text, _)) = read_line(input, number, LINE_SIZE_MAX)? {
        if let Ok(row) = first_export::parse(&text, *number) {
            return Ok(Some(row));
        }
        match export_format::decode(&text).map_err(|reason| malformed(&reason, *number))? {
            Line::Entry(entry) => return Ok(Some(row(entry, *number))),
            // It counts events that were not picked.
            Line::End(_) => {}
            Line::Head(head) => {
                return Err(RowError::OtherKeyspace { number: *number, keyspace: head.keyspace });
            }
        }
    }
    Ok(None)
}

fn row(Entry { key, stamp, request, revision, attributes, value }: Entry, number: u64) -> Row {
    Row {
        number,
        key,
        payload: value,
        exported: stamp,
        request,
        revision,
        attributes,
        keyless_in: None,
    }
}

fn malformed(reason: &str, number: u64) -> RowError {
    RowError::Malformed { number, format: "an exported event", reason: excerpt(reason) }
}
