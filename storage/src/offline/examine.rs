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
use crate::tree::inspect::{ManifestState, ManifestTable, TableFacts};
use crate::{Disk, DiskFile, Error, Identity, identity};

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
    pub(super) claimed: Option<TableFacts>,
}

/// The state of a log.
#[derive(Clone, Debug, Default)]
pub(super) struct LogFacts {
    pub(super) extent: Option<LogExtent>,
    pub(super) damaged: bool,
    /// Number of valid records.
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

pub(super) fn examine<D: Disk>(disk: &D, progress: OnFile<'_>) -> Result<(Report, Facts), Error> {
    let mut report = Report::default();
    let mut facts = Facts::default();
    let root = disk.list("").map_err(Error::io("list", "the data directory"))?;
    small_files(disk, &root, &mut report, &mut facts, progress)?;
    logs::examine_wal(disk, &mut report, &mut facts, progress)?;
    tables::examine(disk, &mut report, &mut facts, progress)?;
    logs::examine_changes(disk, &mut report, &mut facts, progress)?;
    logs::examine_hints(disk, &mut report, &mut facts, progress)?;
    logs::examine_archives(disk, &mut report, &mut facts, progress)?;
    between(&mut report, &mut facts);
    Ok((report, facts))
}

fn small_files<D: Disk>(
    disk: &D,
    root: &[String],
    report: &mut Report,
    facts: &mut Facts,
    progress: OnFile<'_>,
) -> Result<(), Error> {
    for name in root.iter().filter(|name| ["identity.new", "state.new"].contains(&name.as_str())) {
        report.note(name, "left by a replacement that was cut short; not used");
    }
    let size = |name: &str| disk.open_read(name).and_then(|file| file.len()).unwrap_or(0);
    progress("identity", report.bytes);
    match identity::read(disk) {
        Ok(Some(found)) => {
            report.read(size("identity"));
            report.identity = Some(found.clone());
            facts.identity = Some(found);
        }
        Ok(None) => report.damaged(
            "identity",
            0,
            "the file is not there",
            "whose directory it is cannot be told: the node refuses it, or takes it for a new one",
        ),
        Err(error @ Error::NewerFormat { .. }) => return Err(error),
        Err(error) => report.damaged("identity", 0, reason(&error), "the node does not start"),
    }
    progress("state", report.bytes);
    match State::read(disk) {
        Ok(state) => {
            if root.iter().any(|name| name == "state") {
                report.read(size("state"));
            }
            facts.state = Some(state);
        }
        Err(error @ Error::NewerFormat { .. }) => return Err(error),
        Err(error) => report.damaged("state", 0, reason(&error), "the node does not start"),
    }
    Ok(())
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
                report.damaged(logs::WAL_DIR, 0, what, "the node does not start");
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
        report.damaged("changes", 0, what, "the node does not start");
    }
    let Some((first, last)) = facts.wal_changes else { return };
    if next < first {
        let what = format!("changes {next} to {} are not there", first - 1);
        report.damaged("changes", 0, what, "the node does not start");
    }
    if !facts.wal.damaged && last.saturating_add(1) < next {
        let what = format!("the log ends at change {last}, the change log knows of {}", next - 1);
        report.damaged(logs::WAL_DIR, 0, what, "the node does not start");
        facts.wal_short = true;
    }
}
