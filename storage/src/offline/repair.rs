//! Salvages a damaged data directory. See [`repair`].
//!
//! Invariants:
//!
//! - Nothing is removed: damaged files get a name that ends in `.damaged`, and can be inspected.
//! - Steps that may break a promise of the node are taken only on explicit request:
//!   [`RepairOptions`].
//! - A repair can be interrupted by a crash and started again: each step leaves a directory that
//!   the next repair can read.
//! - Everything given up is listed in [`Repair::losses`], in a dry run too.
//! - A directory that loses anything first gets a new id: the other replicas must not assume that
//!   it still has all its data.
//!
//! A repaired directory opens; anti-entropy restores what was lost from the other replicas.

mod tables;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{DiskId, NodeId, Stamp};

use super::DAMAGED_SUFFIX;
use super::examine::{Facts, LogFacts, examine};
use super::logs::{CHANGES_DIR, HINTS_DIR, WAL_DIR, hints_dir};
use super::tables::DIR as TABLES_DIR;
use crate::log::{LogItem, LogKind, Segment, SegmentHead, walk_log};
use crate::state::{HintMark, State};
use crate::tree::inspect::{
    ManifestState, ManifestTable, has_event, internal_key_of, open_table, replace_manifest,
    rewrite_kept, table_path, write_run,
};
use crate::tree::is_dropped;
use crate::wal::record::WalRecord;
use crate::{Disk, Error, Event, Identity, KeyspaceId, Lsn, identity};

/// Events of a damaged write-ahead log are written to a table once they take this many bytes in
/// memory.
const SALVAGE_BYTES_MAX: usize = 64 << 20;

/// What a repair may do.
#[derive(Clone, Debug, Default)]
pub struct RepairOptions {
    /// Perform the repair; otherwise only report what it would do.
    pub write: bool,
    /// Give up the unreadable part of the write-ahead log: writes that this node acknowledged.
    pub cut_log: bool,
    /// Give up the named values of an unreadable state file: promises of this node other than
    /// events.
    pub drop_state: bool,
    /// The owner of the directory, if the identity file is unreadable.
    pub identity: Option<Identity>,
    /// The new id of the directory, if it loses anything or its id is unreadable. Drawn at random.
    pub disk: DiskId,
    /// Seed of the checksums of new segments; a secret of the node.
    pub log_salt: u32,
}

/// One step of a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Appends `.damaged` to a file's name, so that storage ignores it.
    Quarantine {
        /// File name, relative to the data directory.
        file: String,
    },
    /// Writes the readable events of a damaged table to new tables.
    SalvageTable {
        /// File name, relative to the data directory.
        file: String,
        /// Number of readable events.
        events: u64,
    },
    /// Writes events of the write-ahead log to tables, except those that are already in one.
    SalvageLog {
        /// Number of events, at most.
        events: u64,
    },
    /// Writes a manifest of the intact and the new tables.
    RebuildManifest {
        /// Number of intact tables.
        tables: u64,
    },
    /// Writes a state file with everything known.
    RewriteState,
    /// Starts an empty log.
    RestartLog {
        /// Its directory.
        dir: String,
        /// Number of its first record.
        first: u64,
    },
    /// Writes the owner and a new id of the directory.
    WriteIdentity,
}

/// Data that is given up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// Description.
    pub what: String,
    /// The file it was in.
    pub file: String,
    /// First and last partition that may be affected; `None` if unknown: any.
    pub partitions: Option<(u32, u32)>,
    /// Least and greatest stamp of its events; `None` if unknown.
    pub stamps: Option<(Stamp, Stamp)>,
    /// Numbers of the first and last record.
    pub records: Option<(u64, u64)>,
    /// Number of events, at most; losses in the same file share this number.
    pub events: Option<u64>,
    /// Number of deletes among them, at most. A lost delete may bring back what it hid, so 0 is
    /// good news.
    pub deletes: Option<u64>,
    /// For part of a table: the lost events lie between these keys, inclusive. An inner `None` is
    /// the start or the end of the table.
    pub between: Option<(Option<KeyPlace>, Option<KeyPlace>)>,
}

/// A key with its partition and keyspace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyPlace {
    /// Its partition.
    pub partition: u32,
    /// Its keyspace.
    pub keyspace: KeyspaceId,
    /// The key.
    pub key: Bytes,
}

/// The plan or the result of a repair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Repair {
    /// The steps, in order. Empty if there is nothing to repair.
    pub steps: Vec<Step>,
    /// The data they give up.
    pub losses: Vec<Loss>,
    /// Damage that is repaired only on explicit request; each entry says how.
    pub refused: Vec<String>,
    /// Whether the steps were performed.
    pub written: bool,
}

/// Finds the steps that make the directory open again, and performs them if `options.write` is set.
///
/// # Errors
/// [`Error::NewerFormat`]; with `write` also a failed write, after which another repair can
/// continue.
pub fn repair<D: Disk>(
    disk: &Arc<D>,
    options: &RepairOptions,
    mut progress: impl FnMut(&str, u64),
) -> Result<Repair, Error> {
    let (report, facts) = examine(&**disk, &mut progress)?;
    let mut plan =
        Plan { repair: Repair::default(), facts, options: options.clone(), ..Plan::default() };
    if !report.is_clean() {
        plan.make(&**disk)?;
    }
    if options.write && plan.repair.refused.is_empty() && !plan.repair.steps.is_empty() {
        plan.carry_out(disk)?;
        plan.repair.written = true;
    }
    Ok(plan.repair)
}

#[derive(Default)]
struct Plan {
    facts: Facts,
    options: RepairOptions,
    repair: Repair,
    /// The manifest to write.
    manifest: Option<ManifestState>,
    /// The state to write.
    state: Option<State>,
    /// Logs to start empty: directory, kind, number of the first record.
    restarts: Vec<(String, LogKind, u64)>,
    /// Range of write-ahead log records, first exclusive and last inclusive, whose events are
    /// written to tables, except those that are already in one.
    salvage: Option<(u64, u64)>,
    /// Whether the write-ahead log starts empty.
    wal_goes: bool,
    /// Damaged tables that are partly salvaged.
    salvaged: Vec<ManifestTable>,
    identity: Option<Identity>,
}

impl Plan {
    fn make<D: Disk>(&mut self, disk: &D) -> Result<(), Error> {
        self.plan_identity();
        let mut state = self.facts.state.clone().unwrap_or_default();
        let state_lost = self.facts.state.is_none();
        if state_lost && !self.options.drop_state {
            self.refuse("the state file cannot be read: --drop-state gives up the named values that are not in the \
                 write-ahead log, among them what this node promised the others; an empty directory is safer if the \
                 other replicas have its data");
        }
        if state_lost {
            self.quarantine("state");
            self.lose("named values and consumed hints of the state file", "state", |_| {});
            self.guess_hints(&mut state);
        }
        let wal_broken = self.wal_broken();
        if wal_broken && !self.options.cut_log {
            self.refuse("the write-ahead log is damaged: --cut-log gives up the records that cannot be read, which this \
                 node may have acknowledged");
        }
        let tables_changed = self.plan_tables(disk)?;
        let (after, mut flushed) = self.flushed(tables_changed);
        if wal_broken {
            flushed = self.plan_wal(disk, &mut state, after)?;
        } else if after < flushed {
            self.plan_salvage_log(disk, after, flushed)?;
        }
        self.plan_changes(disk, &mut state, wal_broken)?;
        self.plan_hints(disk, &mut state)?;
        for (dir, log) in std::mem::take(&mut self.facts.archives) {
            if log.segments.last().is_some_and(|(_, good)| !good) {
                self.lose("archived events", &dir, |_| {});
            }
            self.give_up_segments(disk, &log, &dir, "archived events")?;
        }
        if tables_changed || wal_broken {
            self.plan_manifest(flushed);
        }
        for entry in self.salvaged.clone() {
            self.quarantine(&table_path(TABLES_DIR, entry.number));
        }
        for index in std::mem::take(&mut self.facts.bad_indexes) {
            self.quarantine(&index);
        }
        if state_lost || wal_broken || self.facts.state.as_ref() != Some(&state) {
            if state_lost && !wal_broken {
                state.up_to = Lsn(self.facts.wal.extent.map_or(0, |wal| wal.first - 1));
            }
            self.repair.steps.push(Step::RewriteState);
            self.state = Some(state);
        }
        for (dir, _, first) in self.restarts.clone() {
            self.repair.steps.push(Step::RestartLog { dir, first });
        }
        if !self.repair.losses.is_empty() && self.identity.is_none() {
            self.identity.clone_from(&self.facts.identity);
        }
        if let Some(identity) = &mut self.identity {
            identity.disk = self.options.disk;
            self.repair.steps.insert(0, Step::WriteIdentity);
        }
        Ok(())
    }

    fn refuse(&mut self, why: &str) {
        self.repair.refused.push(why.to_owned());
    }

    fn quarantine(&mut self, file: &str) {
        self.repair.steps.push(Step::Quarantine { file: file.to_owned() });
    }

    fn lose(&mut self, what: &str, file: &str, more: impl FnOnce(&mut Loss)) {
        let mut loss = Loss { what: what.to_owned(), file: file.to_owned(), ..Loss::default() };
        more(&mut loss);
        self.repair.losses.push(loss);
    }

    fn plan_identity(&mut self) {
        if self.facts.identity.is_some() {
            return;
        }
        match self.options.identity.clone() {
            Some(identity) => self.identity = Some(identity),
            None => self.refuse("whose directory it is cannot be read: restore identity.toml in the data directory, which names the cluster and the node"),
        }
    }

    /// Whether the write-ahead log cannot be opened, or lacks records that other files refer to.
    fn wal_broken(&self) -> bool {
        let wal = &self.facts.wal;
        wal.damaged || wal.extent.is_none() || self.facts.wal_short
    }

    /// The last record whose events are in the remaining tables, and the last one whose events
    /// should be: if tables are lost, the write-ahead log restores what it still has.
    fn flushed(&self, tables_changed: bool) -> (u64, u64) {
        let (begin, last) =
            self.facts.wal.extent.map_or((0, 0), |wal| (wal.first - 1, wal.next - 1));
        let flushed = match &self.facts.manifest {
            Some(manifest) => manifest.flushed.0.max(begin),
            // Unknown: some tables may have the log's events.
            None if tables_changed => last,
            None => begin,
        };
        (if tables_changed { begin } else { flushed }, flushed)
    }

    fn tables_lost(&self) -> bool {
        self.facts.manifest.is_some()
            && self.facts.unsound.values().any(|table| table.named.is_some())
    }

    /// Without marks hints are delivered again, which is harmless.
    fn guess_hints(&self, state: &mut State) {
        for (target, log) in &self.facts.hints {
            if let Some(extent) = log.extent {
                let mark = HintMark { done: extent.first - 1, next: extent.next };
                state.hints.insert(*target, mark);
            }
        }
        state.changes = self.facts.changes.next(1);
    }

    /// Restores events from an intact log: a start would ignore its records up to where the tables
    /// end.
    fn plan_salvage_log<D: Disk>(&mut self, disk: &D, after: u64, until: u64) -> Result<(), Error> {
        let mut events = 0;
        walk_wal(disk, |found| {
            if let Found::Record(number, WalRecord::Event { .. }) = found {
                events += u64::from(after < number && number <= until);
            }
        })?;
        if 0 < events {
            self.repair.steps.push(Step::SalvageLog { events });
            self.salvage = Some((after, until));
        }
        Ok(())
    }

    /// Salvages the readable records, and starts an empty log after all numbers ever used. Returns
    /// the last record whose events are then in tables.
    fn plan_wal<D: Disk>(
        &mut self,
        disk: &D,
        state: &mut State,
        flushed: u64,
    ) -> Result<u64, Error> {
        let after = flushed;
        let mut events = 0;
        let mut lost = Vec::new();
        walk_wal(disk, |found| match found {
            Found::Record(number, record) => {
                take_record(state, number, &record);
                events += u64::from(after < number && matches!(record, WalRecord::Event { .. }));
            }
            Found::Lost { path, from, to } => lost.push((path, from, to)),
        })?;
        for (path, from, to) in lost {
            self.lose("records of the write-ahead log", &path, |loss| {
                loss.records = Some((from, to.max(from)));
            });
        }
        if 0 < events {
            self.repair.steps.push(Step::SalvageLog { events });
        }
        self.salvage = Some((after, u64::MAX));
        self.wal_goes = true;
        let (next, bound) = self.facts.wal.extent.map_or((1, 1), |wal| (wal.next, wal.bound));
        let manifest = self.facts.manifest.as_ref().map_or(0, |manifest| manifest.log_end().0);
        let known = manifest.max(state.up_to.0);
        if bound <= known {
            self.lose("the end of the write-ahead log", WAL_DIR, |loss| {
                loss.records = Some((next, known));
            });
        }
        let last = (bound - 1).max(known);
        for (path, _) in self.facts.wal.segments.clone() {
            self.quarantine(&path);
        }
        state.up_to = Lsn(last);
        self.restarts.push((WAL_DIR.to_owned(), LogKind::WriteAhead, last.saturating_add(1)));
        Ok(last)
    }

    /// Keeps the change log after its last damage, or starts an empty one if there would be a gap.
    fn plan_changes<D: Disk>(
        &mut self,
        disk: &D,
        state: &mut State,
        wal_broken: bool,
    ) -> Result<(), Error> {
        let log = self.facts.changes.clone();
        let (bound, next) = log.extent.map_or((1, 1), |extent| (extent.bound, extent.next));
        let first = log.extent.map_or(1, |extent| extent.first);
        let wal = self.facts.wal_changes;
        let in_wal = wal.map_or(0, |(_, last)| last.saturating_add(1));
        let known = bound.max(state.changes).max(in_wal);
        // Each lost record may have been a change.
        let lost = self.facts.wal.extent.map_or(0, |wal| wal.bound - wal.first);
        let lost = lost.saturating_sub(self.facts.wal.records);
        let hole = next < state.changes || wal.is_some_and(|(first, _)| next < first);
        let newest_good = log.segments.last().is_none_or(|(_, good)| *good) && !hole;
        let complete = !wal_broken || (lost == 0 && next == known);
        if newest_good && complete {
            self.give_up_segments(disk, &log, CHANGES_DIR, "changes")?;
            return Ok(());
        }
        let anew = match wal {
            _ if wal_broken => known.saturating_add(lost),
            // Changes restored from the write-ahead log must follow without a gap.
            Some((_, last)) => last.saturating_add(1),
            None => known,
        };
        for (path, _) in &log.segments {
            self.quarantine_segment(disk, path)?;
        }
        self.lose("the change log: its consumers meet a gap", CHANGES_DIR, |loss| {
            loss.records = Some((first, anew.saturating_sub(1).max(first)));
        });
        state.changes = anew;
        self.restarts.push((CHANGES_DIR.to_owned(), LogKind::Changes, anew));
        Ok(())
    }

    fn plan_hints<D: Disk>(&mut self, disk: &D, state: &mut State) -> Result<(), Error> {
        let in_wal = self.facts.wal_hints.clone();
        let wal_goes = self.wal_goes;
        let targets = self.facts.hints.keys().chain(state.hints.keys()).chain(in_wal.keys());
        let targets: Vec<NodeId> =
            targets.copied().collect::<std::collections::BTreeSet<_>>().into_iter().collect();
        for target in targets {
            let log = self.facts.hints.get(&target).cloned().unwrap_or_default();
            let mark = self.facts.hint_mark(state, target);
            let (bound, next) = log.extent.map_or((1, 1), |extent| (extent.bound, extent.next));
            let in_wal = in_wal.get(&target).map_or(0, |last| last.saturating_add(1));
            let newest_good = log.segments.last().is_none_or(|(_, good)| *good);
            let missing = mark.is_short(next);
            let dir = hints_dir(target);
            if newest_good && !missing && (!wal_goes || in_wal <= next) {
                self.give_up_segments(disk, &log, &dir, "hints")?;
                continue;
            }
            for (path, _) in &log.segments {
                self.quarantine_segment(disk, path)?;
            }
            let anew = bound.max(mark.next).max(in_wal).max(mark.done.saturating_add(1));
            let lost = mark.done.saturating_add(1);
            if lost < anew {
                let what = format!("hints for node {target}: they come to it by comparison");
                self.lose(&what, &dir, |loss| loss.records = Some((lost, anew - 1)));
            }
            state.hints.insert(target, HintMark { done: anew - 1, next: anew });
        }
        Ok(())
    }

    /// Gives up the segments up to the last damage; the rest of the log is intact.
    fn give_up_segments<D: Disk>(
        &mut self,
        disk: &D,
        log: &LogFacts,
        dir: &str,
        what: &str,
    ) -> Result<(), Error> {
        let bad: Vec<&String> =
            log.segments.iter().filter(|(_, good)| !good).map(|(path, _)| path).collect();
        let first = log.extent.map_or(0, |extent| extent.first);
        let kept = log.segments.iter().find(|(_, good)| *good);
        if let (false, Some((kept, _))) = (bad.is_empty(), kept) {
            let what = format!("{what} before {kept}");
            let to = number_of(kept).saturating_sub(1);
            self.lose(&what, dir, |loss| loss.records = Some((first, to.max(first))));
        }
        for path in bad {
            self.quarantine_segment(disk, path)?;
        }
        Ok(())
    }

    /// Quarantines a segment, and its index if it has one.
    fn quarantine_segment<D: Disk>(&mut self, disk: &D, path: &str) -> Result<(), Error> {
        self.quarantine(path);
        for index in [".ids", ".idx"].map(|index| path.replace(".log", index)) {
            if disk.exists(&index).map_err(Error::io("look for", &index))? {
                self.quarantine(&index);
            }
        }
        Ok(())
    }
}

/// The number in a segment's name.
fn number_of(path: &str) -> u64 {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.trim_end_matches(".log").parse().unwrap_or(0)
}

/// What a walk of the write-ahead log finds.
#[expect(clippy::large_enum_variant, reason = "it is passed on one by one and never collected")]
enum Found {
    Record(u64, WalRecord),
    Lost { path: String, from: u64, to: u64 },
}

fn walk_wal<D: Disk>(disk: &D, mut visit: impl FnMut(Found)) -> Result<(), Error> {
    let walked = walk_log(disk, WAL_DIR, LogKind::WriteAhead, |item| {
        match item {
            LogItem::Record { path, record, .. } => visit(match WalRecord::decode(record) {
                Ok(decoded) => Found::Record(record.number, decoded),
                Err(_) => {
                    Found::Lost { path: path.to_owned(), from: record.number, to: record.number }
                }
            }),
            LogItem::Damaged { path, number, lost, .. } => {
                let to = number.saturating_add(lost).saturating_sub(1);
                visit(Found::Lost { path: path.to_owned(), from: number, to });
            }
            LogItem::Hole { path, from, to } => {
                visit(Found::Lost { path: path.to_owned(), from, to: to - 1 });
            }
            LogItem::Segment { .. } | LogItem::Torn { .. } => {}
        }
        Ok(())
    });
    match walked {
        Ok(_) | Err(Error::Missing { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Applies a record other than an event to the state.
fn take_record(state: &mut State, number: u64, record: &WalRecord) {
    match record {
        WalRecord::Meta { name, value } if state.up_to.0 < number => {
            state.metas.insert(name.clone(), value.clone());
        }
        WalRecord::HintsDone { target, up_to } => {
            let mark = state.hints.entry(*target).or_default();
            mark.done = mark.done.max(*up_to);
        }
        // The other replicas know the rest of the logs.
        WalRecord::Meta { .. }
        | WalRecord::Event { .. }
        | WalRecord::Hint { .. }
        | WalRecord::Log(_) => {}
    }
}

impl Plan {
    fn carry_out<D: Disk>(&self, disk: &Arc<D>) -> Result<(), Error> {
        for dir in [WAL_DIR, CHANGES_DIR, HINTS_DIR, TABLES_DIR] {
            disk.create_dir(dir).map_err(Error::io("create", dir))?;
        }
        disk.sync_dir("").map_err(Error::io("sync", "the data directory"))?;
        if let Some(identity) = &self.identity {
            identity::write(&**disk, identity)?;
        }
        let mut manifest = self.manifest.clone();
        if let Some(manifest) = &mut manifest {
            // The old manifest knows which of their events are hidden.
            let hidden = self.facts.manifest.as_ref().map(|was| was.hidden.clone());
            let kept = std::mem::replace(&mut manifest.hidden, hidden.unwrap_or_default());
            for entry in &self.salvaged {
                rewrite_kept(disk, TABLES_DIR, manifest, *entry)?;
            }
            manifest.hidden = kept;
            if let Some(range) = self.salvage {
                salvage(disk, range, manifest)?;
            }
        }
        let files = self.repair.steps.iter().filter_map(|step| match step {
            Step::Quarantine { file } => Some(file),
            _ => None,
        });
        let (tables, logs): (Vec<_>, Vec<_>) = files.partition(|file| file.starts_with(TABLES_DIR));
        let salvaged = |entry: &ManifestTable| table_path(TABLES_DIR, entry.number);
        let salvaged: Vec<String> = self.salvaged.iter().map(salvaged).collect();
        let (saved, tables): (Vec<_>, Vec<_>) =
            tables.into_iter().partition(|file| salvaged.contains(file));
        for file in tables {
            quarantine(&**disk, file)?;
        }
        // Before the log is removed, as its events are now in tables.
        if let Some(manifest) = manifest {
            replace_manifest(&**disk, TABLES_DIR, &manifest)?;
        }
        // Only once the new manifest names the salvaged tables: an interrupted repair needs the old
        // ones.
        for file in saved {
            quarantine(&**disk, file)?;
        }
        for file in logs {
            quarantine(&**disk, file)?;
        }
        if let Some(state) = &self.state {
            state.write(&**disk)?;
        }
        for (dir, kind, first) in &self.restarts {
            let head = SegmentHead { salt: self.options.log_salt, first: *first };
            Segment::create(&**disk, dir, *kind, head, false)?;
        }
        Ok(())
    }
}

/// Writes the events of write-ahead log records `after` (exclusive) to `until` to tables, except
/// those that a table of `manifest` already has, and adds the tables to it.
fn salvage<D: Disk>(
    disk: &Arc<D>,
    (after, until): (u64, u64),
    manifest: &mut ManifestState,
) -> Result<(), Error> {
    let mut events: BTreeMap<Vec<u8>, Event> = BTreeMap::new();
    let (mut bytes, mut failed) = (0, None);
    let dropped = manifest.dropped.clone();
    let open = |entry: &ManifestTable| open_table(&**disk, TABLES_DIR, *entry);
    let tables = manifest.tables.values().map(open).collect::<Result<Vec<_>, _>>()?;
    let mut flush = |events: &mut BTreeMap<Vec<u8>, Event>| {
        if !events.is_empty() {
            write_run(disk, TABLES_DIR, manifest, events)?;
            events.clear();
        }
        Ok::<(), Error>(())
    };
    walk_wal(&**disk, |found| {
        let Found::Record(number, WalRecord::Event { event, .. }) = found else { return };
        let gone = is_dropped(&dropped, event.log(), Lsn(number));
        if !(after < number && number <= until) || gone || failed.is_some() {
            return;
        }
        let key = internal_key_of(&event);
        // An event must be in one table only, as the digests that compare replicas count each copy.
        let mut found = tables.iter().map(|table| has_event(table, &key));
        match found.find(|found| !matches!(found, Ok(false))) {
            Some(Ok(_)) => return,
            Some(Err(error)) => return failed = Some(error),
            None => {}
        }
        bytes += event.encoded_len();
        events.insert(key, event);
        if SALVAGE_BYTES_MAX <= bytes {
            bytes = 0;
            failed = flush(&mut events).err();
        }
    })?;
    match failed {
        Some(error) => Err(error),
        None => flush(&mut events),
    }
}

/// Renames a file to an unused name that storage ignores.
fn quarantine<D: Disk>(disk: &D, file: &str) -> Result<(), Error> {
    if !disk.exists(file).map_err(Error::io("look for", file))? {
        return Ok(());
    }
    let mut name = format!("{file}{DAMAGED_SUFFIX}");
    let mut copies = 1;
    while disk.exists(&name).map_err(Error::io("look for", &name))? {
        copies += 1;
        name = format!("{file}{DAMAGED_SUFFIX}.{copies}");
    }
    disk.rename(file, &name).map_err(Error::io("rename", file))?;
    let parent = file.rsplit_once('/').map_or("", |(parent, _)| parent);
    disk.sync_dir(parent).map_err(Error::io("sync", file))
}
