//! [`Record`]: one row of a table, split into fields by the rules of a [`Dialect`].
//!
//! Invariant: what the dialect's writers cannot have written is a [`Flaw`]. The `csv` crate is not
//! used here, because it finds a reading for any input, even for a quote that is never closed.

use std::io::BufRead;

use super::RowError;
use super::ahead::{Ahead, Stop};

/// Most fields in a row.
const FIELDS_MAX: usize = 1 << 20;

/// What quotes and backslashes mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// RFC 4180: quotes enclose a field, and two of them stand for one.
    Csv,
    /// Quotes enclose a field, and a backslash escapes a quote or a backslash. The text within has
    /// Python's escapes.
    Cqlsh,
    /// The text format of psql's `\copy`: escapes, and `\N` for null.
    Psql,
    /// Nothing.
    Plain,
}

impl Dialect {
    /// How a user chooses it.
    pub(super) fn option(self) -> &'static str {
        match self {
            Self::Csv => "--format csv (quotes enclose fields, as in spreadsheets and pandas)",
            Self::Cqlsh => "--format cqlsh (backslashes escape, as in cqlsh)",
            Self::Psql => "--format psql (backslashes escape, as in psql)",
            Self::Plain => "--format plain (quotes and backslashes are text)",
        }
    }
}

/// The fields of a row.
#[derive(Debug, Default)]
pub(super) struct Record {
    text: Vec<u8>,
    /// Where each field ends in `text`, and whether it is null.
    ends: Vec<(usize, bool)>,
    /// Its bytes in the input, with the line break.
    pub(super) size: usize,
    /// Whether a field is in quotes.
    pub(super) has_quotes: bool,
    /// Whether a field in quotes is empty or has a doubled quote, which plain text hardly ever has.
    pub(super) has_two_quotes: bool,
}

impl Record {
    /// Reads the next record without consuming it.
    pub(super) fn read<R: BufRead>(
        input: &mut Ahead<R>,
        dialect: Dialect,
        separator: u8,
    ) -> Result<Self, Flaw> {
        Parser { input, at: 0, dialect, separator, record: Self::default() }.record()
    }

    pub(super) fn count(&self) -> usize {
        self.ends.len()
    }

    /// The bytes of all fields together.
    pub(super) fn text(&self) -> &[u8] {
        &self.text
    }

    /// The fields; `None` for null.
    pub(super) fn fields(&self) -> impl Iterator<Item = Option<&[u8]>> {
        let mut start = 0;
        self.ends.iter().map(move |&(end, is_null)| {
            let field = &self.text[std::mem::replace(&mut start, end)..end];
            (!is_null).then_some(field)
        })
    }

    /// Whether both are the same bytes of the input, with the same meaning.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        (self.size, &self.ends, &self.text) == (other.size, &other.ends, &other.text)
    }
}

/// Why the input is not a record.
#[derive(Debug)]
pub(super) enum Flaw {
    Stop(Stop),
    /// A quote is not closed before the end of the input, or within this limit.
    OpenQuote {
        limit: Option<usize>,
    },
    /// The dialect does not allow what is at this place.
    At(usize, &'static str),
}

impl From<Stop> for Flaw {
    fn from(stop: Stop) -> Self {
        Self::Stop(stop)
    }
}

impl Flaw {
    /// The error, if reading cannot go on.
    pub(super) fn in_row(self, number: u64) -> RowError {
        match self {
            Self::Stop(stop) => stop.in_row(number),
            Self::OpenQuote { limit: None } => RowError::OpenQuote { number },
            Self::OpenQuote { limit: Some(limit) } => RowError::LongQuote { number, limit },
            Self::At(_, reason) => {
                RowError::Broken { number, format: "CSV", reason: reason.to_owned() }
            }
        }
    }
}

const AFTER_QUOTE: &str = "a field begins with a quote that is not closed at the field's end. \
    Add the missing quote, or --format cqlsh if backslashes escape quotes, or --format plain if quotes are text";
const NOT_ESCAPE: &str = "a backslash or a quote is not escaped as in the rest of the file. \
    Check --format: csv, psql, cqlsh or plain";
const TOO_WIDE: &str = "it has more than 1048576 fields";

struct Parser<'a, R> {
    input: &'a mut Ahead<R>,
    at: usize,
    dialect: Dialect,
    separator: u8,
    record: Record,
}

impl<R: BufRead> Parser<'_, R> {
    fn record(mut self) -> Result<Record, Flaw> {
        loop {
            if self.record.count() == FIELDS_MAX {
                return Err(Flaw::At(self.at, TOO_WIDE));
            }
            self.field()?;
            if !self.skip(self.separator)? {
                self.skip(b'\r')?;
                self.skip(b'\n')?;
                return Ok(Record { size: self.at, ..self.record });
            }
        }
    }

    /// Passes the next byte if it is this one.
    fn skip(&mut self, byte: u8) -> Result<bool, Stop> {
        let is_there = self.input.get(self.at)? == Some(byte);
        self.at += usize::from(is_there);
        Ok(is_there)
    }

    /// Takes the next byte, unless it ends a field without quotes.
    fn bare_byte(&mut self) -> Result<Option<u8>, Stop> {
        let byte = self.input.get(self.at)?;
        let byte = byte.filter(|&byte| byte != self.separator && !matches!(byte, b'\r' | b'\n'));
        self.at += usize::from(byte.is_some());
        Ok(byte)
    }

    fn field(&mut self) -> Result<(), Flaw> {
        let (start, from) = (self.record.text.len(), self.at);
        if matches!(self.dialect, Dialect::Csv | Dialect::Cqlsh) && self.skip(b'"')? {
            self.quoted().map_err(|flaw| match flaw {
                Flaw::Stop(Stop::TooLong { limit }) => Flaw::OpenQuote { limit: Some(limit) },
                flaw => flaw,
            })?;
            self.record.has_quotes = true;
            self.record.has_two_quotes |= self.record.text.len() == start;
            while let Some(byte) = self.bare_byte()? {
                if byte != b' ' {
                    return Err(Flaw::At(self.at, AFTER_QUOTE));
                }
            }
        } else {
            self.bare()?;
        }
        let is_null = self.dialect == Dialect::Psql && self.input.seen()[from..self.at] == *b"\\N";
        let text = &mut self.record.text;
        if is_null {
            text.truncate(start);
        } else if matches!(self.dialect, Dialect::Psql | Dialect::Cqlsh)
            && text[start..].contains(&b'\\')
        {
            let escaped = text.split_off(start);
            unescape(&escaped, self.dialect, text).ok_or(Flaw::At(self.at, NOT_ESCAPE))?;
        }
        self.record.ends.push((text.len(), is_null));
        Ok(())
    }

    fn bare(&mut self) -> Result<(), Flaw> {
        while let Some(byte) = self.bare_byte()? {
            let byte = match (self.dialect, byte) {
                (Dialect::Cqlsh, b'"') => return Err(Flaw::At(self.at, NOT_ESCAPE)),
                (Dialect::Cqlsh, b'\\') => self.escaped_by_cqlsh()?,
                (Dialect::Psql, b'\\') if self.skip(self.separator)? => self.separator,
                (Dialect::Psql, b'\\') if self.skip(b'\\')? => {
                    self.record.text.push(b'\\');
                    b'\\'
                }
                _ => byte,
            };
            self.record.text.push(byte);
        }
        Ok(())
    }

    /// Reads up to the closing quote.
    fn quoted(&mut self) -> Result<(), Flaw> {
        loop {
            let byte = self.input.get(self.at)?.ok_or(Flaw::OpenQuote { limit: None })?;
            self.at += 1;
            let byte = match (self.dialect, byte) {
                (Dialect::Csv, b'"') if self.skip(b'"')? => {
                    self.record.has_two_quotes = true;
                    byte
                }
                (_, b'"') => return Ok(()),
                (Dialect::Cqlsh, b'\\') => self.escaped_by_cqlsh()?,
                // cqlsh escapes line breaks.
                (Dialect::Cqlsh, b'\r' | b'\n') => return Err(Flaw::At(self.at - 1, AFTER_QUOTE)),
                _ => byte,
            };
            self.record.text.push(byte);
        }
    }

    fn escaped_by_cqlsh(&mut self) -> Result<u8, Flaw> {
        for byte in *b"\"\\" {
            if self.skip(byte)? {
                return Ok(byte);
            }
        }
        Err(Flaw::At(self.at, NOT_ESCAPE))
    }
}

/// Appends the text that has these escapes; `None` if the dialect's writer has no such escape.
fn unescape(mut escaped: &[u8], dialect: Dialect, text: &mut Vec<u8>) -> Option<()> {
    while let Some((&byte, rest)) = escaped.split_first() {
        escaped = rest;
        if byte != b'\\' {
            text.push(byte);
            continue;
        }
        let letter = match (*escaped.split_off_first()?, dialect) {
            (b'\\', _) => '\\',
            (b'n', _) => '\n',
            (b'r', _) => '\r',
            (b't', _) => '\t',
            (b'b', Dialect::Psql) => '\x08',
            (b'v', Dialect::Psql) => '\x0b',
            (b'f', Dialect::Psql) => '\x0c',
            (b'x', Dialect::Cqlsh) => {
                let digits = std::str::from_utf8(escaped.split_off(..2)?).ok()?;
                char::from(u8::from_str_radix(digits, 16).ok()?)
            }
            _ => return None,
        };
        text.extend(letter.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Some(())
}
