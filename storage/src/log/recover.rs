//! Opens the newest segment of a log, to continue writing it.
//!
//! Invariants:
//!
//! - Only the newest segment of a log may have a torn tail, which is truncated. Whatever else is
//!   not known to be on disk is written again, because the system may show bytes that a failed sync
//!   has lost (ext4).
//! - A record known to be on disk is never truncated: if it is bad, that is damage and is reported.
//! - Memory is bounded by the largest frame.

use std::collections::VecDeque;

use super::frame::{FrameRef, decode_frame, find_proof};
use super::segment::{LogKind, Segment, write_failed};
use crate::{Disk, Error};

/// Bytes read or rewritten at once.
const PIECE_SIZE: u64 = 1 << 20;

/// The newest segment after recovery.
pub(crate) struct Recovered {
    pub(crate) segment: Segment,
    /// Number of the next record.
    pub(crate) next: u64,
    /// Records below this are known to be on disk; later ones are in the file.
    pub(crate) durable: u64,
}

/// Opens the newest segment: passes each valid frame and its offset to `take`, truncates a torn
/// tail, and rewrites what is not known to be on disk. Syncs if `sync` is set or there was a tail.
///
/// # Errors
/// [`Error::Corrupt`] if a record known to be on disk is bad; any error of `take`; failed IO.
pub(crate) fn recover(
    disk: &dyn Disk,
    (dir, kind, first): (&str, LogKind, u64),
    sync: bool,
    mut take: impl FnMut(&str, u64, FrameRef<'_>) -> Result<(), Error>,
) -> Result<Recovered, Error> {
    let mut segment = Segment::open(disk, dir, kind, first)?;
    let mut frames = segment.all_frames();
    // Frames that no later frame proves to be on disk: (next record, offset).
    let mut unproved = VecDeque::new();
    let mut durable = first;
    let torn = loop {
        let offset = frames.offset;
        match frames.next_frame_in() {
            Ok(Some(frame)) => {
                durable = durable.max(frame.durable);
                while unproved.front().is_some_and(|&(next, _)| next <= durable) {
                    unproved.pop_front();
                }
                unproved.push_back((frame.next(), offset));
                take(&segment.path, offset, frame)?;
            }
            Ok(None) => break None,
            Err(error @ Error::Corrupt { .. }) => break Some(error),
            Err(error) => return Err(error),
        }
    };
    let (end, next) = (frames.offset, frames.number);
    if let Some(error) = torn
        && proves_durable(&segment, end, next)?
    {
        return Err(error);
    }
    let from = unproved.front().map_or(end, |&(_, offset)| offset);
    let cut = end < segment.len;
    segment.keep(from, end)?;
    if sync || cut {
        segment.file.sync().map_err(write_failed("sync", &segment.path))?;
        durable = next;
    }
    Ok(Recovered { segment, next, durable: durable.min(next) })
}

/// Whether any valid frame from `from` on says that record `number` was on disk.
fn proves_durable(segment: &Segment, from: u64, number: u64) -> Result<bool, Error> {
    let tail = segment.read_bytes(from, segment.len)?;
    let mut at = 0;
    while let Some(found) = find_proof(number, &tail, at) {
        if decode_frame(segment.head.salt, &tail[found..]).is_ok() {
            return Ok(true);
        }
        at = found + 1;
    }
    Ok(false)
}

impl Segment {
    /// Truncates the segment at `end` and rewrites the bytes from `from` on.
    fn keep(&mut self, from: u64, end: u64) -> Result<(), Error> {
        if end < self.len {
            self.file.truncate(end).map_err(write_failed("truncate", &self.path))?;
        }
        (self.len, self.file_len) = (end, end);
        self.rewrite(from)
    }

    /// Rewrites the bytes from `start` on unchanged: after a failed sync the system may show bytes
    /// that are lost.
    pub(super) fn rewrite(&self, mut start: u64) -> Result<(), Error> {
        while start < self.len {
            let bytes = self.read_bytes(start, self.len.min(start + PIECE_SIZE))?;
            self.file.write_at(&bytes, start).map_err(write_failed("write", &self.path))?;
            start += PIECE_SIZE;
        }
        Ok(())
    }
}
