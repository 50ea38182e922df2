//! [`Json`]: the rows of a JSON file: lines, values over several lines, or the elements of an array.
//!
//! Invariants:
//!
//! - Only one row is in memory, however long the array is.
//! - If the first row is one line, all rows are, and a malformed one can be skipped. Otherwise it
//!   ends the file, because nothing says where the next row begins.
//! - An array that is not closed is an error.

use std::io::BufRead;

use serde::de::IgnoredAny;

use super::ahead::{Ahead, Stop};
use super::{Layout, Row, RowError, key, read_line};

/// See the module documentation.
pub(super) struct Json<R> {
    input: Ahead<R>,
    layout: Layout,
    state: State,
}

/// Where the reader is.
#[derive(Clone, Copy)]
enum State {
    Start,
    Lines,
    /// Before or after a value that is not within another.
    Outside,
    /// In the array of rows.
    Array {
        is_first: bool,
    },
    /// In the object that has the array of rows.
    Document {
        is_first: bool,
        had_rows: bool,
    },
}

impl<R: BufRead> Json<R> {
    /// Reads nothing yet.
    pub(super) fn new(input: R, layout: Layout) -> Self {
        Self { input: Ahead::new(input, layout.row_size_max), layout, state: State::Start }
    }

    pub(super) fn next(&mut self, number: &mut u64) -> Result<Option<Row>, RowError> {
        if let State::Start = self.state {
            self.state = self.start(number).map_err(|stop| stop.in_row(1))?;
        }
        let is_line = matches!(self.state, State::Lines);
        let text = if is_line {
            read_line(&mut self.input, number, self.layout.row_size_max)?.map(|(line, _)| line)
        } else {
            *number += 1;
            self.next_value(*number)?
        };
        let (Some(text), number) = (text, *number) else { return Ok(None) };
        let json = std::str::from_utf8(&text).map_err(|_| RowError::NotUtf8 { number })?;
        if let Err(error) = serde_json::from_str::<IgnoredAny>(json) {
            let format = "a JSON value";
            // The parser sees only this row.
            let reason = error.to_string().replace("at line 1 column", "at byte");
            return Err(if is_line {
                RowError::Malformed { number, format, reason }
            } else {
                RowError::Broken { number, format, reason: reason + " of the row" }
            });
        }
        let parts = self.layout.key.paths.iter().map(|path| key::of_json(path, json, number));
        let key = self.layout.key.join(parts, number)?;
        Ok(Some(Row::new(number, key, text.into())))
    }

    /// Tells lines from other layouts by the first row.
    fn start(&mut self, number: &mut u64) -> Result<State, Stop> {
        let blank_lines = self.skip_space()?;
        if self.layout.rows.is_some() || self.opens_array()? {
            return Ok(State::Outside);
        }
        let size = self.input.find(0, |byte| byte == b'\n')?;
        let line = self.input.seen()[..size].trim_ascii_end();
        let parse = |json: &[u8]| serde_json::from_slice::<IgnoredAny>(json);
        if parse(line).is_err_and(|error| error.is_eof()) {
            if matches!(line.last(), Some(b'{' | b'[')) {
                return Ok(State::Outside);
            }
            match self.value_size() {
                Ok(size) if parse(&self.input.seen()[..size]).is_ok() => return Ok(State::Outside),
                Err(stop @ Stop::Input(_)) => return Err(stop),
                _ => {}
            }
        }
        *number = blank_lines;
        Ok(State::Lines)
    }

    /// Whether an array of rows begins here, and not a row that is an array.
    fn opens_array(&mut self) -> Result<bool, Stop> {
        if self.layout.key.first().begins_with_index() || self.input.get(0)? != Some(b'[') {
            return Ok(false);
        }
        let at = self.input.find(1, |byte| !byte.is_ascii_whitespace())?;
        Ok(matches!(self.input.get(at)?, Some(b'{' | b'[' | b']')))
    }

    /// Returns the number of line breaks.
    fn skip_space(&mut self) -> Result<u64, Stop> {
        let mut lines = 0;
        while let Some(byte) = self.input.get(0)?.filter(u8::is_ascii_whitespace) {
            lines += u64::from(byte == b'\n');
            self.input.consume(1);
        }
        Ok(lines)
    }

    /// The next byte that is not white space.
    fn peek(&mut self, number: u64) -> Result<Option<u8>, RowError> {
        self.skip_space().and_then(|_| self.input.get(0)).map_err(|stop| stop.in_row(number))
    }

    fn skip(&mut self, byte: u8, number: u64) -> Result<bool, RowError> {
        let is_there = self.peek(number)? == Some(byte);
        self.input.consume(is_there.into());
        Ok(is_there)
    }

    fn expect(&mut self, byte: u8, number: u64) -> Result<(), RowError> {
        if self.skip(byte, number)? {
            return Ok(());
        }
        let reason = match self.peek(number)? {
            Some(_) => format!("expected '{}' before it", char::from(byte)),
            None => "the file is cut off before the end of its array".to_owned(),
        };
        Err(RowError::Broken { number, format: "a JSON value", reason })
    }

    fn next_value(&mut self, number: u64) -> Result<Option<Vec<u8>>, RowError> {
        loop {
            self.state = match self.state {
                State::Start | State::Lines | State::Outside => {
                    if self.peek(number)?.is_none() {
                        return Ok(None);
                    } else if self.layout.rows.is_some() {
                        self.expect(b'{', number)?;
                        State::Document { is_first: true, had_rows: false }
                    } else if self.opens_array().map_err(|stop| stop.in_row(number))? {
                        self.input.consume(1);
                        State::Array { is_first: true }
                    } else {
                        return self.take_value(number).map(Some);
                    }
                }
                State::Array { is_first } => {
                    if !self.skip(b']', number)? {
                        if !is_first {
                            self.expect(b',', number)?;
                        }
                        self.state = State::Array { is_first: false };
                        return self.take_value(number).map(Some);
                    }
                    match self.layout.rows {
                        Some(_) => State::Document { is_first: false, had_rows: true },
                        None => State::Outside,
                    }
                }
                State::Document { is_first, had_rows } => self.field(is_first, had_rows, number)?,
            };
        }
    }

    /// Passes a field of the document, or enters it if it has the rows.
    fn field(&mut self, is_first: bool, had_rows: bool, number: u64) -> Result<State, RowError> {
        let wanted = self.layout.rows.clone().unwrap_or_default();
        if self.skip(b'}', number)? {
            return if had_rows { Ok(State::Outside) } else { Err(RowError::NoRows(wanted)) };
        }
        if !is_first {
            self.expect(b',', number)?;
        }
        let name = serde_json::from_slice::<String>(&self.take_value(number)?);
        self.expect(b':', number)?;
        if !name.is_ok_and(|name| name == wanted) {
            self.take_value(number)?;
            return Ok(State::Document { is_first: false, had_rows });
        }
        if !self.skip(b'[', number)? {
            return Err(RowError::NoRows(wanted));
        }
        Ok(State::Array { is_first: true })
    }

    fn take_value(&mut self, number: u64) -> Result<Vec<u8>, RowError> {
        let size = self.skip_space().and_then(|_| self.value_size());
        let (size, limit) = (size.map_err(|stop| stop.in_row(number))?, self.layout.row_size_max);
        if limit < size {
            return Err(RowError::TooLong { number, limit });
        }
        let value = self.input.seen()[..size].to_vec();
        self.input.consume(size);
        Ok(value)
    }

    /// Where the value ends, if it is well-formed. Whether it is, the parser says.
    fn value_size(&mut self) -> Result<usize, Stop> {
        let (mut size, mut depth, mut is_text, mut is_escaped) = (0, 0_usize, false, false);
        while let Some(byte) = self.input.get(size)? {
            match byte {
                b'\n' if is_text => break,
                _ if is_escaped => is_escaped = false,
                b'\\' if is_text => is_escaped = true,
                b'"' => is_text = !is_text,
                _ if is_text => {}
                b'{' | b'[' => depth += 1,
                b'}' | b']' | b',' | b' ' | b'\t' | b'\r' | b'\n' if depth == 0 => break,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            size += 1;
            if depth == 0 && !is_text && matches!(byte, b'"' | b'}' | b']') {
                break;
            }
        }
        Ok(size)
    }
}
