//! [`DamageLog`]: damage found since storage was opened, for operators.
//!
//! Invariants:
//!
//! - A place counts once, however often it is found.
//! - Memory is bounded, whatever is damaged: [`DAMAGED_PLACES_MAX`] places are told apart, and
//!   [`DAMAGED_LATEST_MAX`] are reported in full.
//!
//! Storage records only the damage it skips. Callers record the errors they receive and what a
//! [`crate::Scrub`] finds: only they know which errors are expected.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::Error;
use crate::dirs::{ARCHIVE_DIR, CHANGES_DIR, TABLES_DIR};
use crate::error::reason;

/// Places told apart; at this count there may be more.
pub const DAMAGED_PLACES_MAX: usize = 1000;
/// Places reported in full.
pub const DAMAGED_LATEST_MAX: usize = 8;
/// Findings in a report; further ones are only counted.
pub const FINDINGS_MAX: usize = 1000;

/// Bytes that differ from what was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// File name, relative to the data directory.
    pub file: String,
    /// Offset of the damaged record or block.
    pub offset: u64,
    /// What is wrong.
    pub what: String,
    /// What it means for the node.
    pub consequence: String,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, offset, what, consequence } = self;
        write!(f, "{file} at {offset}: {what}: {consequence}")
    }
}

/// How damage was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FoundBy {
    /// While opening storage.
    Start,
    /// By a request: a read, or a write that had to read.
    Request,
    /// By a flush, a merge or other background work.
    Work,
    /// By a [`crate::Scrub`].
    Scrub,
}

/// Bytes on disk that differ from what was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedPlace {
    /// File name, relative to the data directory.
    pub file: String,
    /// Offset of the damaged record or block; 0 if the file is missing or the place unknown.
    pub offset: u64,
    /// What is wrong.
    pub what: String,
    /// How it was first found.
    pub found_by: FoundBy,
}

/// Progress of a scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStatus {
    /// Completed rounds.
    pub rounds: u64,
    /// Bytes read since the first round began.
    pub bytes: u64,
    /// Damaged places found in the last completed round.
    pub damaged: u64,
}

/// A summary of a [`DamageLog`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamageStatus {
    /// Number of damaged places; [`DAMAGED_PLACES_MAX`] means at least that many.
    pub places: u64,
    /// The most recently found places, latest first.
    pub latest: Vec<DamagedPlace>,
    /// Progress of the scrub.
    pub scrub: ScrubStatus,
}

#[derive(Debug, Default)]
struct Known {
    places: BTreeSet<(String, u64)>,
    /// Oldest first.
    latest: VecDeque<DamagedPlace>,
    scrub: ScrubStatus,
}

/// See the module documentation. Clones share one log.
#[derive(Clone, Debug, Default)]
pub struct DamageLog(Arc<Mutex<Known>>);

impl DamageLog {
    /// Records the place named by `error`: damage, or a missing or unreadable file. Other errors
    /// are ignored, as they say nothing about the disk's contents. Returns whether the place is
    /// new.
    pub fn note_error(&self, found_by: FoundBy, error: &Error) -> bool {
        let (file, offset) = match error {
            _ if error.is_out_of_files() => return false,
            Error::Corrupt { file, offset, .. } => (file, *offset),
            Error::Missing { file } | Error::Io { file, .. } => (file, 0),
            Error::TooLarge { .. }
            | Error::KeyEmpty
            | Error::Full { .. }
            | Error::Busy { .. }
            | Error::HintsFull { .. }
            | Error::NewerFormat { .. }
            | Error::WrongNode { .. }
            | Error::WrongCluster { .. }
            | Error::Locked
            | Error::Lacking
            | Error::Gap { .. }
            | Error::WriteFailed { .. }
            | Error::Poisoned => return false,
        };
        self.note(DamagedPlace { file: file.clone(), offset, what: reason(error), found_by })
    }

    /// Records what a scrub found. Returns whether it is new.
    pub fn note_scrubbed(&self, damage: &Damage) -> bool {
        let Damage { file, offset, what, .. } = damage.clone();
        self.note(DamagedPlace { file, offset, what, found_by: FoundBy::Scrub })
    }

    /// Sets the progress of the scrub.
    pub fn set_scrub(&self, scrub: ScrubStatus) {
        self.lock().scrub = scrub;
    }

    /// The current summary.
    pub fn status(&self) -> DamageStatus {
        let known = self.lock();
        DamageStatus {
            places: known.places.len() as u64,
            latest: known.latest.iter().rev().cloned().collect(),
            scrub: known.scrub,
        }
    }

    /// Whether any of the places is in a table, or in a segment of an archive or the change log.
    pub fn has_damaged_table_or_log(&self) -> bool {
        let is_segment = |file: &str| Path::new(file).extension().is_some_and(|it| it == "log");
        self.lock().places.iter().any(|(file, _)| {
            let is_of_log = file.starts_with(ARCHIVE_DIR) || file.starts_with(CHANGES_DIR);
            file.starts_with(TABLES_DIR) || (is_of_log && is_segment(file))
        })
    }

    fn note(&self, place: DamagedPlace) -> bool {
        let mut known = self.lock();
        if known.places.len() == DAMAGED_PLACES_MAX
            || !known.places.insert((place.file.clone(), place.offset))
        {
            return false;
        }
        if known.latest.len() == DAMAGED_LATEST_MAX {
            known.latest.pop_front();
        }
        known.latest.push_back(place);
        true
    }

    /// The state is consistent whenever the lock is free, so a poisoned lock is harmless.
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn corrupt(offset: u64) -> Error {
        Error::corrupt("tables/a", offset, "block checksum")
    }

    #[test]
    fn a_place_counts_once_whoever_meets_it() {
        let log = DamageLog::default();
        assert_eq!(log.status(), DamageStatus::default());
        assert!(log.note_error(FoundBy::Request, &corrupt(7)));
        assert!(!log.note_error(FoundBy::Work, &corrupt(7)));
        let again = Damage {
            file: "tables/a".to_owned(),
            offset: 7,
            what: "block checksum".to_owned(),
            consequence: String::new(),
        };
        assert!(!log.note_scrubbed(&again));
        assert!(log.clone().note_scrubbed(&Damage { offset: 9, ..again }));
        assert!(log.note_error(FoundBy::Start, &Error::Missing { file: "wal/b".to_owned() }));
        let place = |file: &str, offset, what: &str, found_by| DamagedPlace {
            file: file.to_owned(),
            offset,
            what: what.to_owned(),
            found_by,
        };
        let status = log.status();
        assert_eq!(status.places, 3);
        let expected = [
            place("wal/b", 0, "the file is not there", FoundBy::Start),
            place("tables/a", 9, "block checksum", FoundBy::Scrub),
            place("tables/a", 7, "block checksum", FoundBy::Request),
        ];
        assert_eq!(status.latest, expected);
    }

    #[test]
    fn what_is_no_damage_is_not_noted() {
        let log = DamageLog::default();
        for error in [Error::Poisoned, Error::KeyEmpty, Error::Gap { from: 1, first: 2 }] {
            assert!(!log.note_error(FoundBy::Request, &error), "{error}");
        }
        assert_eq!(log.status().places, 0);
    }

    #[test]
    fn a_disk_that_is_damaged_all_over_takes_bounded_memory() {
        let log = DamageLog::default();
        for offset in 0..2000 {
            log.note_error(FoundBy::Scrub, &corrupt(offset));
        }
        let status = log.status();
        assert_eq!(status.places, DAMAGED_PLACES_MAX as u64);
        let offsets: Vec<u64> = status.latest.iter().map(|place| place.offset).collect();
        assert_eq!(offsets, (992..1000).rev().collect::<Vec<_>>());
        assert_eq!(log.lock().places.len(), DAMAGED_PLACES_MAX);
    }
}
