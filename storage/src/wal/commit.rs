//! [`Commit`]: the records of one write of the write-ahead log, and their frames.

use std::ops::Range;

use crate::log::{
    FRAME_HEADER_SIZE, FRAME_RECORDS_TARGET, FrameHead, Packing, Stretch, pack_frame,
};
use crate::varint;

/// Records smaller than this in total are not compressed: it would delay the commit more than the
/// saved bytes are worth.
const COMPRESS_FROM: usize = 4 << 10;

/// What a record is to its frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Event,
    /// An event whose payload is in an earlier frame.
    Repeating(Stretch),
    Other,
}

/// The records of a frame.
#[derive(Clone, Debug, Default)]
struct Part {
    records: Range<usize>,
    count: u64,
    has_events: bool,
    repeats: Option<Stretch>,
    /// Where the frame is in its segment, once it is encoded.
    offset: u64,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Commit {
    /// Records, each prefixed with its length.
    pub(super) records: Vec<u8>,
    parts: Vec<Part>,
    /// The encoded frames; kept to reuse its memory.
    pub(super) frames: Vec<u8>,
    /// Bytes of the records that are events.
    pub(super) event_bytes: usize,
}

impl Commit {
    /// Adds a record of at least `size_min` bytes; returns where it is among the records.
    pub(super) fn push(
        &mut self,
        content: Content,
        size_min: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Range<usize> {
        let is_full =
            |part: &Part| FRAME_RECORDS_TARGET <= part.records.len() || part.repeats.is_some();
        let start = self.records.len();
        if self.parts.last().is_none_or(is_full) {
            self.parts.push(Part { records: start..start, ..Part::default() });
        }
        let record = varint::put_prefixed_about(size_min, &mut self.records, encode);
        let part = self.parts.last_mut().expect("there is one");
        (part.records.end, part.count) = (record.end, part.count + 1);
        if content != Content::Other {
            part.has_events = true;
            self.event_bytes += record.end - start;
        }
        if let Content::Repeating(stretch) = content {
            part.repeats = Some(stretch);
        }
        record
    }

    pub(super) fn clear(&mut self) {
        self.records.clear();
        self.parts.clear();
        self.event_bytes = 0;
    }

    /// Bytes of the frames, if nothing were compressed or repeated.
    pub(super) fn size(&self) -> usize {
        self.records.len() + self.parts.len() * FRAME_HEADER_SIZE
    }

    /// Encodes the frames, which will begin at `offset` of a segment, and with the record `head.number`.
    pub(super) fn encode(&mut self, mut head: FrameHead, offset: u64, is_shared: bool) {
        self.frames.clear();
        for part in &mut self.parts {
            part.offset = offset + self.frames.len() as u64;
            head.count = part.count;
            let (repeats, has_no_events) = (part.repeats, is_shared && !part.has_events);
            let packing = Packing { compress_from: COMPRESS_FROM, repeats, has_no_events };
            pack_frame(head, &self.records[part.records.clone()], packing, &mut self.frames);
            head.number += part.count;
        }
    }

    fn part_of(&self, at: usize) -> &Part {
        &self.parts[self.parts.partition_point(|part| part.records.end <= at)]
    }

    /// The offset of the encoded frame that has this byte of the records.
    pub(super) fn frame_of(&self, at: usize) -> u64 {
        self.part_of(at).offset
    }

    /// Where a payload among the encoded records is stored.
    pub(super) fn stretch_of(&self, payload: &Range<usize>) -> Stretch {
        let part = self.part_of(payload.start);
        let narrow = |size: usize| u32::try_from(size).expect("a frame is not that large");
        let (start, length) = (narrow(payload.start - part.records.start), narrow(payload.len()));
        let repeated = part.repeats.filter(|_| payload.end == part.records.end);
        repeated.unwrap_or(Stretch { frame: part.offset, start, length })
    }
}
