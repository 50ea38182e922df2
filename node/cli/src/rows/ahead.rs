//! [`Ahead`]: an input that can be looked at before it is consumed, so that a row can be read in
//! more than one way.
//!
//! Invariants:
//!
//! - It holds little more than the longest row.
//! - It waits for no byte that was not asked for, so rows from a pipe are read as they come.

use std::io::{self, BufRead, Read};

use super::RowError;

/// How far a reader may look beyond the longest row, whose quotes and separators do not count.
const SLACK: usize = 64 << 10;

/// Why a byte cannot be looked at.
#[derive(Debug)]
pub(super) enum Stop {
    TooLong { limit: usize },
    Input(io::Error),
}

impl Stop {
    pub(super) fn in_row(self, number: u64) -> RowError {
        match self {
            Self::TooLong { limit } => RowError::TooLong { number, limit },
            Self::Input(source) => RowError::Input { number, source },
        }
    }
}

/// See the module documentation.
pub(super) struct Ahead<R> {
    input: R,
    bytes: Vec<u8>,
    /// How many of `bytes` are consumed.
    start: usize,
    /// Longest row, in bytes.
    pub(super) limit: usize,
}

impl<R: BufRead> Ahead<R> {
    pub(super) fn new(input: R, limit: usize) -> Self {
        Self { input, bytes: Vec::new(), start: 0, limit }
    }

    /// The byte `at` places ahead; `None` beyond the end of the input.
    pub(super) fn get(&mut self, at: usize) -> Result<Option<u8>, Stop> {
        if self.limit + SLACK < at {
            return Err(Stop::TooLong { limit: self.limit });
        }
        while self.bytes.len() <= self.start + at {
            if !self.read_more().map_err(Stop::Input)? {
                return Ok(None);
            }
        }
        Ok(Some(self.bytes[self.start + at]))
    }

    /// The place of the first byte from `at` on that is wanted, or of the end of the input.
    pub(super) fn find(&mut self, mut at: usize, is_wanted: fn(u8) -> bool) -> Result<usize, Stop> {
        while self.get(at)?.is_some_and(|byte| !is_wanted(byte)) {
            at += 1;
        }
        Ok(at)
    }

    /// The bytes ahead, at least as far as they were looked at.
    pub(super) fn seen(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    fn read_more(&mut self) -> io::Result<bool> {
        self.bytes.drain(..std::mem::take(&mut self.start));
        let more = self.input.fill_buf()?;
        let size = more.len().min(SLACK);
        self.bytes.extend_from_slice(&more[..size]);
        self.input.consume(size);
        Ok(size > 0)
    }
}

impl<R: BufRead> BufRead for Ahead<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.seen().is_empty() {
            self.read_more()?;
        }
        Ok(self.seen())
    }

    fn consume(&mut self, size: usize) {
        self.start += size;
    }
}

impl<R: BufRead> Read for Ahead<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let size = self.fill_buf()?.read(buffer)?;
        self.consume(size);
        Ok(size)
    }
}
