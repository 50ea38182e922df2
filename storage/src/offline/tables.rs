//! The part of [`super::verify`] for the tree: the manifest and the tables.

use std::collections::BTreeMap;

use super::Report;
use super::examine::{Examiner, Facts, NO_START, UnsoundTable, file_size, list_if_present};
use crate::Error;
pub(super) use crate::dirs::TABLES_DIR as DIR;
use crate::error::reason;
use crate::tree::inspect::{
    Bounds, ManifestTable, TableFacts, check_table, inspect_manifest, open_table, table_number,
    table_path,
};

pub(super) const MANIFEST: &str = "tables/MANIFEST";

impl Examiner<'_> {
    pub(super) fn tree(&mut self) -> Result<(), Error> {
        let names = list_if_present(self.disk, DIR)?;
        (self.progress)(MANIFEST, self.report.bytes);
        self.manifest(&names)?;
        // Damaged notes are no loss: a start ignores them.
        if names.iter().any(|name| name == "NOTES") {
            self.report.read(file_size(self.disk, "tables/NOTES"));
        }
        hold_to_log(&mut self.report, &mut self.facts);
        let mut numbers: BTreeMap<u64, Option<ManifestTable>> = names
            .iter()
            .filter_map(|name| table_number(name))
            .map(|number| (number, None))
            .collect();
        let there: Vec<u64> = numbers.keys().copied().collect();
        if let Some(manifest) = &self.facts.manifest {
            numbers.extend(manifest.tables.values().map(|entry| (entry.number, Some(*entry))));
        }
        self.facts.table_greatest = there.last().copied().unwrap_or(0);
        // If a table is missing, the manifest may lack an edit, so also examine the tables it does
        // not name.
        let complete = self.facts.manifest.is_some()
            && numbers.keys().all(|number| there.binary_search(number).is_ok());
        self.facts.tables_seen = !numbers.is_empty() || names.iter().any(|name| name == "MANIFEST");
        for (number, named) in numbers {
            let path = table_path(DIR, number);
            (self.progress)(&path, self.report.bytes);
            // Sorted, as the directory is listed in the order of numbers.
            let there = there.binary_search(&number).is_ok();
            if named.is_none() && self.facts.manifest.is_some() {
                self.report.note(&path, "the manifest does not name it: removed at the next start");
            }
            if named.is_some() || !complete {
                self.table(&path, number, named, there)?;
            } else {
                self.report.read(file_size(self.disk, &path));
            }
        }
        overlaps(&mut self.report, &self.facts);
        Ok(())
    }

    fn manifest(&mut self, names: &[String]) -> Result<(), Error> {
        if names.iter().any(|name| name == "MANIFEST.new") {
            self.report
                .note("tables/MANIFEST.new", "left by a rewrite that was cut short; not used");
        }
        match inspect_manifest(self.disk, DIR) {
            Ok((state, end, length)) => {
                self.report.read(length);
                if end < length {
                    let what = format!(
                        "{} bytes at the end are torn: cut off at the next start",
                        length - end
                    );
                    self.report.note(MANIFEST, what);
                }
                self.report.flushed = state.flushed.0;
                self.facts.manifest = Some(state);
            }
            Err(error @ Error::NewerFormat { .. }) => return Err(error),
            // A directory from which nothing was flushed yet may have none.
            Err(Error::Missing { .. })
                if self.facts.wal.extent.is_none_or(|wal| wal.first == 1)
                    && !names.iter().any(|name| table_number(name).is_some()) => {}
            Err(error) => {
                let offset = if let Error::Corrupt { offset, .. } = &error { *offset } else { 0 };
                self.report.damaged(MANIFEST, offset, reason(&error), NO_START);
            }
        }
        Ok(())
    }

    fn table(
        &mut self,
        path: &str,
        number: u64,
        named: Option<ManifestTable>,
        there: bool,
    ) -> Result<(), Error> {
        let size = if there { file_size(self.disk, path) } else { 0 };
        self.report.read(size);
        let entry = named.unwrap_or(ManifestTable { number, run: number, size });
        match check_table(self.disk, DIR, entry) {
            Ok(found) => {
                self.report.tables += 1;
                self.report.table_events += found.bounds.events;
                self.report.table_stamp_greatest =
                    self.report.table_stamp_greatest.max(found.bounds.stamp_greatest);
                self.facts.sound.insert(number, (entry, found));
            }
            Err(error @ Error::NewerFormat { .. }) => return Err(error),
            Err(error) => {
                let offset = if let Error::Corrupt { offset, .. } = &error { *offset } else { 0 };
                let claimed = open_table(self.disk, DIR, entry).ok().map(|table| *table.bounds());
                if named.is_some() || self.facts.manifest.is_none() {
                    // It may be a file with large values of the table.
                    let file = error.damaged_file().unwrap_or(path);
                    self.report.damaged(
                        file,
                        offset,
                        reason(&error),
                        consequence(claimed.as_ref()),
                    );
                }
                self.facts.unsound.insert(number, UnsoundTable { named, there, claimed });
            }
        }
        Ok(())
    }
}

/// Rejects a manifest older than the write-ahead log: the log must not start after the tables end.
fn hold_to_log(report: &mut Report, facts: &mut Facts) {
    let flushed = facts.manifest.as_ref().map_or(0, |manifest| manifest.flushed.0);
    let Some(wal) = facts.wal.extent else { return };
    if facts.manifest.is_some() && flushed.saturating_add(1) < wal.first {
        let what = format!("it knows of records up to {flushed}, the log begins at {}", wal.first);
        report.damaged(MANIFEST, 0, what, "events of the records between may be lost");
        facts.manifest = None;
    }
}

fn consequence(claimed: Option<&Bounds>) -> String {
    match claimed {
        None => NO_START.to_owned(),
        Some(facts) => format!(
            "reads that come to it fail, in partitions {} to {}: other replicas serve them; it is left out of merges",
            facts.partition_least, facts.partition_greatest
        ),
    }
}

/// Checks that the tables of a run do not overlap.
fn overlaps(report: &mut Report, facts: &Facts) {
    let mut runs: BTreeMap<u64, Vec<(&TableFacts, u64)>> = BTreeMap::new();
    for (number, (entry, found)) in &facts.sound {
        runs.entry(entry.run).or_default().push((found, *number));
    }
    for tables in runs.values_mut() {
        tables.sort_by(|left, right| left.0.least.cmp(&right.0.least));
        for pair in tables.windows(2) {
            if pair[1].0.least <= pair[0].0.greatest {
                let what = format!("overlaps table {:x} of its run", pair[0].1);
                report.damaged(&table_path(DIR, pair[1].1), 0, what, "reads may miss events");
            }
        }
    }
}
