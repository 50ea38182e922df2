//! Tools for a data directory that no node is using: [`verify`] checks it, [`dump()`] lists it,
//! [`repair()`] salvages it, and [`export`] merges the events of several.
//!
//! Architecture invariants:
//!
//! - Only [`repair()`] writes, and only on request. It removes nothing: damaged files are renamed.
//! - Files are hostile: any bytes give a report, never a panic, in bounded memory.
//! - Nothing is lost silently: a repair reports what it gives up by partition, key and stamp, as
//!   precisely as possible.
//!
//! The caller must hold the directory's lock (`Disk::lock("lock")`).

mod dump;
mod examine;
pub mod export;
mod format1;
mod logs;
mod repair;
pub mod sort;
mod tables;

use starling_clock::{DiskId, NodeId, Stamp};

pub use dump::{DumpBounds, DumpFilter, DumpKind, DumpLogStep, DumpRecord, DumpTable, dump};
pub use format1::{Layout, layout};
pub use repair::{KeyPlace, Loss, Repair, RepairOptions, Step, repair};

pub use crate::damage::{Damage, FINDINGS_MAX};
pub use crate::damaged_files::DAMAGED_SUFFIX;
use crate::engine::copies;
use crate::erasure_file::{self, ErasureFile};
use crate::{DamageLog, Disk, Error, Identity, identity, scrub};

/// Leftovers of a crash that the next start cleans up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// File name, relative to the data directory.
    pub file: String,
    /// What it is.
    pub what: String,
}

/// The records of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// Number of segments.
    pub segments: u64,
    /// Bytes of segments.
    pub bytes: u64,
    /// Number of the oldest record.
    pub first: u64,
    /// One past the newest record.
    pub end: u64,
}

/// The contents of a data directory, and its damage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The owner; `None` if it is unreadable.
    pub identity: Option<Identity>,
    /// Number of files read.
    pub files: u64,
    /// Number of bytes read.
    pub bytes: u64,
    /// The write-ahead log.
    pub wal: Extent,
    /// The last record whose events are in tables.
    pub flushed: u64,
    /// The change log.
    pub changes: Extent,
    /// Hints, by target.
    pub hints: Vec<(NodeId, Extent)>,
    /// Number of intact tables.
    pub tables: u64,
    /// Number of events in them.
    pub table_events: u64,
    /// Their greatest stamp; [`Stamp::ZERO`] if there is none.
    pub table_stamp_greatest: Stamp,
    /// At most [`FINDINGS_MAX`].
    pub damage: Vec<Damage>,
    /// Number of findings beyond those.
    pub damage_more: u64,
    /// At most [`FINDINGS_MAX`].
    pub notes: Vec<Note>,
}

impl Report {
    /// Whether nothing is damaged.
    pub fn is_clean(&self) -> bool {
        self.damage.is_empty()
    }

    fn damaged(
        &mut self,
        file: &str,
        offset: u64,
        what: impl Into<String>,
        consequence: impl Into<String>,
    ) {
        if FINDINGS_MAX <= self.damage.len() {
            self.damage_more += 1;
            return;
        }
        let (what, consequence) = (what.into(), consequence.into());
        self.damage.push(Damage { file: file.to_owned(), offset, what, consequence });
    }

    fn note(&mut self, file: &str, what: impl Into<String>) {
        if self.notes.len() < FINDINGS_MAX {
            self.notes.push(Note { file: file.to_owned(), what: what.into() });
        }
    }

    fn read(&mut self, bytes: u64) {
        self.files += 1;
        self.bytes += bytes;
    }
}

/// Gives the directory a new id because it lost data: see [`crate::Storage::disk_id`].
///
/// # Errors
/// [`Error::Missing`] if the directory has no owner; any error of reading or replacing the identity
/// file.
pub fn renew(disk: &dyn Disk, id: DiskId) -> Result<(), Error> {
    let identity = identity::read(disk)?;
    let identity = identity.ok_or_else(|| Error::Missing { file: "identity".to_owned() })?;
    identity::write(disk, &Identity { disk: id, ..identity })
}

/// Reads every byte of the data directory, verifies every checksum, and cross-checks the files.
/// `progress` is called with each file's name before it is read, and the bytes read so far.
///
/// # Errors
/// [`Error::NewerFormat`], or a directory that cannot be listed: there is no report. Damage is part
/// of the report.
pub fn verify(disk: &dyn Disk, mut progress: impl FnMut(&str, u64)) -> Result<Report, Error> {
    let (mut report, _) = examine::examine(disk, &mut progress)?;
    // Not part of what a repair examines, because only the other members can mend this file.
    if disk.exists(erasure_file::PATH).map_err(Error::io("look for", erasure_file::PATH))? {
        progress(erasure_file::PATH, report.bytes);
        verify_erasures(disk, &mut report);
    }
    match copies::read_file(disk) {
        Ok(None) => {}
        Ok(Some(_)) => report.read(examine::file_size(disk, copies::PATH)),
        Err(_) => report.note(copies::PATH, "cannot be read; a start reads the change log instead"),
    }
    if scrub::position::read(disk).is_err() {
        report
            .note(scrub::position::PATH, "cannot be read; the scrub begins anew, and replaces it");
    }
    Ok(report)
}

fn verify_erasures(disk: &dyn Disk, report: &mut Report) {
    let damage = DamageLog::default();
    match ErasureFile::read(disk, &damage) {
        Ok(_) => report.read(examine::file_size(disk, erasure_file::PATH)),
        Err(error) => report.damaged(erasure_file::PATH, 0, error.to_string(), examine::NO_START),
    }
    for place in damage.status().latest {
        let consequence = "it needs no repair: at its next start, the node gets the lost erasures from the other members";
        report.damaged(&place.file, place.offset, place.what, consequence);
    }
}
