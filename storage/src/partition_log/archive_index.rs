//! The index of a segment of the archive, so that a start need not read the segment. See
//! FORMAT.md, "Archive index".
//!
//! A missing or damaged index costs time, nothing else.

use starling_clock::Stamp;
use starling_event::Reader;

use crate::log::{Mark, Segment};
use crate::{Disk, Error, small_file};

pub(crate) const MAGIC: [u8; 8] = *b"STARARX\0";
/// Bytes before the places.
const HEADER_SIZE: usize = 32;

/// The index of the segment in the file `segment`.
pub(super) fn path(segment: &str) -> String {
    segment.replace(".log", ".idx")
}

/// Encodes the contents.
pub(crate) fn encode(bytes: u64, next: u64, greatest: Stamp, marks: &[Mark]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_SIZE + marks.len() * Mark::SIZE);
    out.extend_from_slice(&bytes.to_le_bytes());
    out.extend_from_slice(&next.to_le_bytes());
    out.extend_from_slice(&greatest.to_bytes());
    Mark::encode_all(marks, &mut out);
    out
}

/// Writes the index of the segment in the file `segment`, without a sync.
///
/// # Errors
/// Failed IO.
pub(super) fn write(disk: &dyn Disk, segment: &str, contents: &[u8]) -> std::io::Result<()> {
    let (path, bytes) = (path(segment), small_file::encode(MAGIC, contents));
    let file = disk.open(&path).or_else(|_| disk.create(&path))?;
    file.write_at(&bytes, 0)?;
    file.truncate(bytes.len() as u64)
}

/// A segment, as its index describes it.
pub(crate) struct SegmentIndex {
    /// Its length at that time.
    pub(crate) bytes: u64,
    /// One past its last record.
    pub(crate) next: u64,
    pub(crate) greatest: Stamp,
    pub(crate) marks: Vec<Mark>,
}

/// Reads the index of a segment; `None` if there is no good one.
///
/// # Errors
/// [`Error::NewerFormat`] or a failed read.
pub(crate) fn read(disk: &dyn Disk, segment: &Segment) -> Result<Option<SegmentIndex>, Error> {
    let contents = match small_file::read(disk, &path(&segment.path), MAGIC) {
        Err(Error::Corrupt { .. }) => None,
        contents => contents?,
    };
    let mut from = Reader(contents.as_deref().unwrap_or_default());
    let (Ok(bytes), Ok(next), Ok(greatest)) = (from.u64(), from.u64(), from.stamp()) else {
        return Ok(None);
    };
    let marks = Mark::decode_all(from.0);
    let first = segment.head.first;
    let fits = first < next
        && marks.first().is_some_and(|mark| mark.number == first)
        && marks.is_sorted_by(|one, next| one.number < next.number && one.offset < next.offset);
    Ok(fits.then_some(SegmentIndex { bytes, next, greatest, marks }))
}
