//! Salvages a damaged data directory. See [`repair`].
//!
//! Invariants:
//!
//! - Nothing is removed: damaged files get a name that ends in `.damaged`, and can be inspected.
//! - Damage costs the damaged blocks and frames, and room for the files that have them.
//! - Steps that may break a promise of the node are taken only on explicit request:
//!   [`RepairOptions`].
//! - A repair can be interrupted by a crash and started again: each step leaves a directory that
//!   the next repair can read.
//! - Everything given up is listed in [`Repair::losses`], in a dry run too.
//! - A directory that loses anything first gets a new id: the other replicas must not assume that
//!   it still has all its data.
//!
//! A repaired directory opens; anti-entropy restores what was lost from the other replicas.

mod changes;
mod hints;
mod linked;
mod names;
mod segments;
mod tables;
mod types;
mod wal;

use std::sync::Arc;

use super::examine::{Facts, examine};
use super::logs::{CHANGES_DIR, HINTS_DIR, WAL_DIR};
use super::tables::DIR as TABLES_DIR;
use crate::damaged_files::quarantine;
use crate::log::{LogKind, Segment, SegmentHead};
use crate::state::State;
use crate::tree::inspect::{
    ManifestState, ManifestTable, replace_manifest, rewrite_kept, table_path,
};
use crate::{Disk, Error, Identity, Lsn, identity};
use linked::Linked;
pub use types::{KeyPlace, Loss, Repair, RepairOptions, Step};

/// Finds the steps that make the directory open again, and performs them if `options.write` is set.
///
/// # Errors
/// [`Error::NewerFormat`]; with `write` also a failed write, after which another repair can
/// continue.
pub fn repair(
    disk: Arc<dyn Disk>,
    options: &RepairOptions,
    mut progress: impl FnMut(&str, u64),
) -> Result<Repair, Error> {
    let (mut report, mut facts) = examine(&*disk, &mut progress)?;
    if report.is_clean() {
        return Ok(Repair::default());
    }
    let linked = Linked { links: names::find(&*disk, &report, &facts), disk };
    if !linked.links.is_empty() {
        (report, facts) = examine(&linked, &mut progress)?;
    }
    let mut plan = Plan { facts, options: options.clone(), ..Plan::default() };
    let links = linked.links.clone().into_iter();
    plan.repair.steps.extend(links.map(|(file, from)| Step::Relink { file, from }));
    if !report.is_clean() {
        plan.make(&linked)?;
    }
    if options.write && plan.repair.refused.is_empty() && !plan.repair.steps.is_empty() {
        plan.carry_out(&linked)?;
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
    /// Damaged segments of the change log and the archives.
    splits: Vec<segments::Split>,
    changes: changes::Mending,
    identity: Option<Identity>,
}

impl Plan {
    fn make(&mut self, disk: &dyn Disk) -> Result<(), Error> {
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
        self.plan_changes(disk, &mut state)?;
        self.plan_hints(&mut state);
        self.plan_archives(disk)?;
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

    fn carry_out(&self, linked: &Linked) -> Result<(), Error> {
        let disk = &linked.disk;
        for dir in [WAL_DIR, CHANGES_DIR, HINTS_DIR, TABLES_DIR] {
            disk.create_dir(dir).map_err(Error::io("create", dir))?;
        }
        disk.sync_dir("").map_err(Error::io("sync", "the data directory"))?;
        if let Some(identity) = &self.identity {
            identity::write(&**disk, identity)?;
        }
        linked.make_links()?;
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
                wal::salvage(disk, range, manifest)?;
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
        for split in &self.splits {
            split.carry_out(&**disk, self.options.log_salt)?;
        }
        // While the write-ahead log is still there.
        self.changes.carry_out(&**disk, self.options.log_salt)?;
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
