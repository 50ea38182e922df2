//! Which segments a log has, where each ends, and which records may be missing between them.
//!
//! An archive may have holes anywhere. The change log has them only where a repair has left a note
//! (FORMAT.md, "Change log"), so that a segment which is simply gone still counts as damage.

use std::io;
use std::ops::Range;

use super::segment::{LogKind, parse_segment_name};
use crate::{Disk, Error};

/// No log reaches such numbers; this bound keeps sums from overflowing.
pub(super) const NUMBER_MAX: u64 = 1 << 62;

/// Where the records of a segment end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Right before this number. Whatever follows in the file has no meaning.
    At(u64),
    /// With its file.
    Sealed,
    /// As [`Self::Open`], but from this number on a later segment counts instead.
    Within(u64),
    /// With its file, or with a torn tail.
    Open,
}

/// The records of a log that repairs have given up.
#[derive(Clone, Debug, Default)]
pub(crate) struct GivenUp(Vec<Range<u64>>);

impl GivenUp {
    /// By the names in the log's directory.
    pub(crate) fn of(names: &[String]) -> Self {
        Self(names.iter().filter_map(|name| Self::parse(name)).collect())
    }

    /// The records that a note names; `None` for any other file.
    pub(crate) fn parse(name: &str) -> Option<Range<u64>> {
        let (from, to) = name.strip_prefix("lost-")?.split_once('-')?;
        Some(from.parse().ok()?..to.parse().ok()?)
    }

    /// Leaves a durable note.
    ///
    /// # Errors
    /// Failed IO: a retry is safe.
    pub(crate) fn note(disk: &dyn Disk, dir: &str, records: &Range<u64>) -> Result<(), Error> {
        let path = format!("{dir}/lost-{:020}-{:020}", records.start, records.end);
        match disk.create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => drop(created.map_err(Error::io("create", &path))?),
        }
        disk.sync_dir(dir).map_err(Error::io("sync", dir))
    }

    /// One past the last record before `number` that was not given up.
    pub(crate) fn end_before(&self, mut number: u64) -> u64 {
        while let Some(hole) = self.0.iter().find(|it| it.start < number && number <= it.end) {
            number = hole.start;
        }
        number
    }
}

/// The first record and the end of each segment, by the sorted names in a log's directory.
pub(crate) fn segments_in(names: &[String], kind: LogKind) -> Vec<(u64, End)> {
    let firsts = names.iter().filter_map(|name| parse_segment_name(name));
    // Names with other numbers are not ours.
    let firsts: Vec<u64> = firsts.filter(|first| (1..=NUMBER_MAX).contains(first)).collect();
    let given_up = GivenUp::of(names);
    let end = |at: usize| match (firsts.get(at + 1), kind) {
        (None, _) => End::Open,
        (Some(&next), LogKind::Archive) => End::Within(next),
        (Some(&next), LogKind::Changes) => End::At(given_up.end_before(next).max(firsts[at])),
        (Some(&next), _) => End::At(next),
    };
    (0..firsts.len()).map(|at| (firsts[at], end(at))).collect()
}
