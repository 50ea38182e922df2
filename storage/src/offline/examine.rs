//! Reads all files and cross-checks them. See [`super::verify`].
//!
//! Invariants checked between the files:
//!
//! - The write-ahead log starts no later than where the tables and the state file end, and ends no
//!   earlier.
//! - The change log has every change before the write-ahead log's first one, and none that the
//!   write-ahead log lacks.
//! - The hints that the state file knows of are there, unless they were delivered since.
//! - Each table of the manifest exists with the stated length; the tables of a run do not overlap.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::NodeId;

use super::{Report, logs, tables};
use crate::error::reason;
use crate::log::LogExtent;
use crate::state::{HintMark, State};
use crate::tree::inspect::{Bounds, ManifestState, ManifestTable, TableFacts};
use crate::{Disk, Error, Identity, identity};

/// The consequence of most damage.
pub(super) const NO_START: &str = "the node does not start";

/// Called with the name of each file before it is read, and the bytes read so far.
pub(super) type OnFile<'a> = &'a mut dyn FnMut(&str, u64);

/// What a repair needs to know besides the report.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) identity: Option<Identity>,
    /// `None` if it is unreadable, or lacks records that the write-ahead log no longer has.
    pub(super) state: Option<State>,
    /// `None` if it is unreadable or missing.
    pub(super) manifest: Option<ManifestState>,
    /// Whether a table or a manifest was ever written.
    pub(super) tables_seen: bool,
    pub(super) wal: LogFacts,
    /// Whether the write-ahead log lacks records that other files refer to.
    pub(super) wal_short: bool,
    /// Number of the first and the last change in the write-ahead log.
    pub(super) wal_changes: Option<(u64, u64)>,
    /// The last hint of each target in the write-ahead log.
    pub(super) wal_hints: BTreeMap<NodeId, u64>,
    /// The last hint that each target has, according to the write-ahead log.
    pub(super) wal_hints_done: BTreeMap<NodeId, u64>,
    pub(super) changes: LogFacts,
    /// Unusable indexes of the change log.
    pub(super) bad_indexes: Vec<String>,
    pub(super) hints: BTreeMap<NodeId, LogFacts>,
    /// By directory.
    pub(super) archives: BTreeMap<String, LogFacts>,
    /// The greatest number of a table's file, 0 if there is none.
    pub(super) table_greatest: u64,
    /// Intact tables, whether the manifest names them or not.
    pub(super) sound: BTreeMap<u64, (ManifestTable, TableFacts)>,
    /// Damaged tables, by number.
    pub(super) unsound: BTreeMap<u64, UnsoundTable>,
}

impl Facts {
    /// Whether the change log is damaged, or ends before changes that other files know of.
    pub(super) fn are_changes_broken(&self) -> bool {
        let promised = self.state.as_ref().map_or(0, |state| state.changes);
        let in_wal = self.wal_changes.map_or(0, |(first, _)| first);
        self.changes.damaged || self.changes.next(1) < promised.max(in_wal)
    }

    /// The progress of a target's hints. The state file alone is not enough: segments are removed
    /// as soon as the write-ahead log says that they were delivered.
    pub(super) fn hint_mark(&self, state: &State, target: NodeId) -> HintMark {
        let mark = state.hints.get(&target).copied().unwrap_or_default();
        mark.delivered(self.wal_hints_done.get(&target).copied().unwrap_or(0))
    }
}

/// A table that is not fully readable.
#[derive(Clone, Debug)]
pub(super) struct UnsoundTable {
    /// The manifest's entry, if there is one.
    pub(super) named: Option<ManifestTable>,
    pub(super) there: bool,
    pub(super) claimed: Option<Bounds>,
}

/// The state of a log.
#[derive(Clone, Debug, Default)]
pub(super) struct LogFacts {
    pub(super) extent: Option<LogExtent>,
    pub(super) damaged: bool,
    /// Number of valid records. In an archive, a frame of offsets without events counts as one.
    pub(super) records: u64,
    /// Its segments, oldest first, and whether the log is intact from there to its end.
    pub(super) segments: Vec<(String, bool)>,
    /// Those that are damaged themselves, or end too early.
    pub(super) hit: BTreeSet<String>,
}

impl LogFacts {
    /// Marks the log as damaged up to and including this segment.
    pub(super) fn spoil(&mut self, path: &str) {
        self.damaged = true;
        self.hit.insert(path.to_owned());
        if self.segments.last().is_none_or(|(last, _)| last != path) {
            self.segments.push((path.to_owned(), true));
        }
        self.segments.iter_mut().for_each(|(_, good)| *good = false);
    }

    /// One past the last valid record; `otherwise` if there is no segment.
    pub(super) fn next(&self, otherwise: u64) -> u64 {
        self.extent.map_or(otherwise, |extent| extent.next)
    }
}

pub(super) fn examine(disk: &dyn Disk, progress: OnFile<'_>) -> Result<(Report, Facts), Error> {
    let mut examiner =
        Examiner { disk, progress, report: Report::default(), facts: Facts::default() };
    examiner.small_files()?;
    examiner.wal()?;
    examiner.tree()?;
    examiner.changes()?;
    examiner.hints()?;
    examiner.archives()?;
    let Examiner { mut report, mut facts, .. } = examiner;
    between(&mut report, &mut facts);
    Ok((report, facts))
}

/// Reads the files of a directory, and collects what it finds.
pub(super) struct Examiner<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) progress: OnFile<'a>,
    pub(super) report: Report,
    pub(super) facts: Facts,
}

impl Examiner<'_> {
    fn small_files(&mut self) -> Result<(), Error> {
        let root = self.disk.list("").map_err(Error::io("list", "the data directory"))?;
        for name in
            root.iter().filter(|name| ["identity.new", "state.new"].contains(&name.as_str()))
        {
            self.report.note(name, "left by a replacement that was cut short; not used");
        }
        (self.progress)("identity", self.report.bytes);
        match identity::read(self.disk) {
            Ok(Some(found)) => {
                self.report.read(file_size(self.disk, "identity"));
                self.report.identity = Some(found.clone());
                self.facts.identity = Some(found);
            }
            Ok(None) => self.report.damaged(
                "identity",
                0,
                "the file is not there",
                "whose directory it is cannot be told: the node refuses it, or takes it for a new one",
            ),
            Err(error @ Error::NewerFormat { .. }) => return Err(error),
            Err(error) => self.report.damaged("identity", 0, reason(&error), NO_START),
        }
        (self.progress)("state", self.report.bytes);
        match State::read(self.disk) {
            Ok(state) => {
                if root.iter().any(|name| name == "state") {
                    self.report.read(file_size(self.disk, "state"));
                }
                self.facts.state = Some(state);
            }
            Err(error @ Error::NewerFormat { .. }) => return Err(error),
            Err(error) => self.report.damaged("state", 0, reason(&error), NO_START),
        }
        Ok(())
    }
}

/// Cross-checks the files.
fn between(report: &mut Report, facts: &mut Facts) {
    let manifest = facts.manifest.as_ref().map_or(0, |manifest| manifest.log_end().0);
    let state = facts.state.clone().unwrap_or_default();
    if let Some(wal) = facts.wal.extent {
        let last = wal.next - 1;
        for (file, number) in [(tables::MANIFEST, manifest), ("state", state.up_to.0)] {
            if last < number && !facts.wal.damaged {
                let what = format!("it ends at record {last}, {file} knows of record {number}");
                report.damaged(logs::WAL_DIR, 0, what, NO_START);
                facts.wal_short = true;
            }
        }
        if facts.state.is_some() && state.up_to.0.saturating_add(1) < wal.first {
            let what = format!("the log begins at {}, the state at {}", wal.first, state.up_to.0);
            report.damaged("state", 0, what, "named values and consumed hints are lost");
            facts.state = None;
        }
    }
    between_changes(report, facts, state.changes);
    for target in state.hints.keys() {
        let mark = facts.hint_mark(&state, *target);
        let log = facts.hints.get(target).cloned().unwrap_or_default();
        let dir = logs::hints_dir(*target);
        if !log.damaged && mark.is_short(log.next(1)) {
            let what = format!("the state file knows of hints up to {}", mark.next - 1);
            let consequence = "hints are lost: the target is repaired by comparison";
            report.damaged(&dir, 0, what, consequence);
        }
    }
}

fn between_changes(report: &mut Report, facts: &mut Facts, promised: u64) {
    if facts.changes.damaged {
        return;
    }
    let next = facts.changes.next(1);
    if next < promised {
        let what = format!("changes {next} to {} are not there", promised - 1);
        report.damaged("changes", 0, what, NO_START);
    }
    let Some((first, last)) = facts.wal_changes else { return };
    if next < first {
        let what = format!("changes {next} to {} are not there", first - 1);
        report.damaged("changes", 0, what, NO_START);
    }
    if !facts.wal.damaged && last.saturating_add(1) < next {
        let what = format!("the log ends at change {last}, the change log knows of {}", next - 1);
        report.damaged(logs::WAL_DIR, 0, what, NO_START);
        facts.wal_short = true;
    }
}

/// The names in a directory; none if it is missing.
pub(super) fn list_if_present(disk: &dyn Disk, dir: &str) -> Result<Vec<String>, Error> {
    match disk.list(dir).map_err(Error::io("list", dir)) {
        Err(Error::Missing { .. }) => Ok(Vec::new()),
        listed => listed,
    }
}

/// The size of a file; 0 if it is unreadable.
pub(super) fn file_size(disk: &dyn Disk, path: &str) -> u64 {
    disk.open_read(path).and_then(|file| file.len()).unwrap_or(0)
}
