//! [`Readahead`]: reads many blocks at once for sequential reads of a table.
//!
//! Invariants:
//!
//! - Reading a few blocks costs no more than those blocks; longer reads use windows that double in
//!   size.
//! - Memory is one window, [`WINDOW_MAX`] or the largest block, allocated with the first window.
//! - Each block from a window is verified like any other.

use bytes::Bytes;

use super::block::{self, Kind};
use super::footer::Handle;
use super::reader::Table;
use crate::buffer;
use crate::error::Error;

/// Bounds of the first window, in blocks and in bytes.
const WINDOW_BLOCKS_MIN: usize = 8;
const WINDOW_MIN: usize = 4 << 10;
const WINDOW_FIRST_MAX: usize = 16 << 10;
/// The largest window, in bytes.
const WINDOW_MAX: usize = 256 << 10;
/// Consecutive blocks before the first window is read. A short page of rows ends before that.
const IN_SEQUENCE_MIN: u32 = 4;
/// Blocks this close count as consecutive: an index and a filter may be between them.
const GAP_MAX: u64 = 64 << 10;

/// See the module documentation.
#[derive(Default)]
pub(super) struct Readahead {
    /// Bytes of the file from `start` on.
    window: Vec<u8>,
    start: u64,
    /// The last block requested.
    last: Handle,
    /// Number of consecutive blocks up to that one.
    in_sequence: u32,
    backwards: bool,
    /// `None` before the first window.
    next_window: Option<usize>,
    /// Whether two consecutive blocks already mean that many will be read.
    eager: bool,
}

impl Readahead {
    /// `eager`: read the largest window as soon as a block follows another, or is the first of the
    /// table.
    pub(super) fn new(eager: bool) -> Self {
        Self { next_window: eager.then_some(WINDOW_MAX), eager, ..Self::default() }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.window.capacity()
    }

    /// Records that the block at `handle` came from elsewhere.
    pub(super) fn skip(&mut self, handle: Handle) {
        let last = std::mem::replace(&mut self.last, handle);
        let gap = |from: u64, to: u64| to.checked_sub(from).is_some_and(|gap| gap <= GAP_MAX);
        let forwards = gap(last.offset + u64::from(last.length), handle.offset);
        let backwards = gap(handle.offset + u64::from(handle.length), last.offset);
        if forwards || backwards {
            let turned = backwards != self.backwards;
            self.in_sequence = if turned { 1 } else { self.in_sequence + 1 };
            self.backwards = backwards;
        } else {
            self.in_sequence = 0;
        }
        if self.in_sequence == 0 && !self.eager {
            self.next_window = None;
        }
    }

    /// The contents of the data block at `handle`, if it is in the current window or it is time to
    /// read another one.
    pub(super) fn read(&mut self, table: &Table, handle: Handle) -> Result<Option<Bytes>, Error> {
        self.skip(handle);
        if !self.has(handle) {
            let in_sequence_min = if self.eager { 1 } else { IN_SEQUENCE_MIN };
            if self.in_sequence < in_sequence_min {
                return Ok(None);
            }
            self.fill(table, handle)?;
        }
        if !self.has(handle) {
            return Err(table.damaged(handle));
        }
        let at = usize::try_from(handle.offset - self.start).expect("within the window");
        let bytes = &self.window[at..at + handle.length as usize];
        let contents = block::decode_copy(Kind::Data, bytes, table.buffers());
        contents.map(Some).map_err(|_| table.damaged(handle))
    }

    fn has(&self, handle: Handle) -> bool {
        let end = handle.offset.checked_add(u64::from(handle.length));
        let have = self.start + self.window.len() as u64;
        self.start <= handle.offset && end.is_some_and(|end| end <= have)
    }

    fn fill(&mut self, table: &Table, handle: Handle) -> Result<(), Error> {
        let data_end = table.sections_at.offset;
        let end = handle.offset.checked_add(u64::from(handle.length));
        let end = end.filter(|end| *end <= data_end).ok_or_else(|| table.damaged(handle))?;
        let block = handle.length as usize;
        let first = block.saturating_mul(WINDOW_BLOCKS_MIN).clamp(WINDOW_MIN, WINDOW_FIRST_MAX);
        let size = self.next_window.unwrap_or(first).max(block);
        self.next_window = Some(size.saturating_mul(2).min(WINDOW_MAX));
        let (start, size) = if self.backwards {
            let start = end.saturating_sub(size as u64);
            (start, end - start)
        } else {
            (handle.offset, (size as u64).min(data_end - handle.offset))
        };
        self.start = start;
        let size = usize::try_from(size).expect("a window");
        buffer::resize(&mut self.window, size);
        let read = table.file.read_full_at(&mut self.window, start);
        let read = read.map_err(Error::io("read", table.path()));
        self.window.truncate(*read.as_ref().unwrap_or(&0));
        read.map(|_| ())
    }
}
