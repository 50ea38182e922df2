//! Finds other names for shared segments that the tables, the change log or the write-ahead log have
//! lost. In a copied directory the names may be separate files, so one can also replace a damaged one.
//!
//! Invariants:
//!
//! - No name comes back that its owner has removed on purpose.
//! - The write-ahead log never comes to end with a segment that had a successor: it would seem whole.

use std::collections::{BTreeMap, BTreeSet};

use crate::Disk;
use crate::log::{
    End, GivenUp, LogItem, LogKind, Segment, Use, first_change, segment_path, segments_in,
    walk_segment,
};
use crate::offline::Report;
use crate::offline::examine::Facts;
use crate::offline::logs::{CHANGES_DIR, WAL_DIR};
use crate::offline::tables::DIR as TABLES_DIR;
use crate::packed::change_in_record;
use crate::state::State;
use crate::tree::inspect::{Salvage, inspect_manifest, values_path};

/// For each name to restore, one that the file still has.
pub(super) fn find(disk: &dyn Disk, report: &Report, facts: &Facts) -> BTreeMap<String, String> {
    let mut names = Names { disk, shared: BTreeMap::new(), open: None, links: BTreeMap::new() };
    for dir in [CHANGES_DIR, TABLES_DIR, WAL_DIR] {
        for name in disk.list(dir).unwrap_or_default() {
            let path = format!("{dir}/{name}");
            if let Some((_, suffix @ ("log" | "open" | "values"))) = name.split_once('.')
                && let Some(segment) = Segment::open_shared(disk, &path)
            {
                names.open = names.open.max((suffix == "open").then_some(segment.head.first));
                names.shared.entry(segment.head.first).or_default().push(path);
            }
        }
    }
    names.restore_values(report, facts);
    let newest = names.restore_wal();
    if facts.are_changes_broken() {
        names.restore_changes(facts, newest);
    }
    names.links
}

struct Names<'a> {
    disk: &'a dyn Disk,
    /// The names of each shared segment, by its first record.
    shared: BTreeMap<u64, Vec<String>>,
    /// The one that has not ended.
    open: Option<u64>,
    links: BTreeMap<String, String>,
}

/// What can be read under a name.
#[derive(Clone, Copy, Default)]
struct Contents {
    records: u64,
    is_damaged: bool,
    /// One past the last record, and past the last change.
    next: u64,
    next_change: u64,
}

impl Names<'_> {
    fn read(&self, path: &str) -> Contents {
        let mut contents = Contents::default();
        let Some(segment) = Segment::open_shared(self.disk, path) else { return contents };
        let _ = walk_segment(&segment, End::Open, &mut |item| {
            contents.is_damaged |= matches!(item, LogItem::Damaged { .. });
            if let LogItem::Record { record, .. } = item {
                (contents.records, contents.next) = (contents.records + 1, record.number + 1);
                if let Ok(Some((change, _))) = change_in_record(record.number, &record.payload) {
                    contents.next_change = change.saturating_add(1);
                }
            }
            Ok(())
        });
        contents
    }

    /// Restores `file` from the best other name of the segment, if that has more and `fits`; returns
    /// whether it does.
    fn restore(&mut self, file: String, segment: u64, fits: impl Fn(Contents) -> bool) -> bool {
        let others = self.shared.get(&segment).into_iter().flatten().filter(|it| **it != file);
        let best = others.map(|it| (it, self.read(it))).max_by_key(|(_, it)| it.records);
        let Some((from, theirs)) = best.filter(|(_, it)| fits(*it)) else { return false };
        let is_better = Segment::open_shared(self.disk, &file).is_none()
            || (!theirs.is_damaged && self.read(&file).records < theirs.records);
        if is_better {
            self.links.insert(file, from.clone());
        }
        is_better
    }

    fn restore_values(&mut self, report: &Report, facts: &Facts) {
        let mut wanted = BTreeSet::new();
        for (&number, table) in &facts.unsound {
            let size = table.named.map_or(u64::MAX, |entry| entry.size);
            let table = Salvage::open(self.disk, TABLES_DIR, (number, size));
            wanted.extend(table.ok().and_then(|table| table.named).unwrap_or_default());
        }
        // A report names only the first damage of each table, so all its files are compared then.
        let is_hit = report.damage.iter().any(|it| it.file.contains(".values"));
        for segment in wanted {
            let file = values_path(TABLES_DIR, segment);
            if is_hit || Segment::open_shared(self.disk, &file).is_none() {
                self.restore(file, segment, |_| true);
            }
        }
    }

    /// Returns the first record of the newest segment, if there is one.
    fn restore_wal(&mut self) -> Option<u64> {
        let there = segments_in(&self.disk.list(WAL_DIR).unwrap_or_default(), LogKind::WriteAhead);
        let newest = there.last().map(|(first, _)| *first).max(self.open)?;
        let mut oldest = there.first().map_or(newest, |(first, _)| *first);
        let flushed = inspect_manifest(self.disk, TABLES_DIR).map(|(it, ..)| it.flushed.0);
        let saved = State::read(self.disk).map(|state| state.up_to.0);
        let needed = flushed.unwrap_or(u64::MAX).min(saved.unwrap_or(u64::MAX)).saturating_add(1);
        let segments: Vec<u64> = self.shared.range(..=newest).map(|(first, _)| *first).collect();
        let mut earlier = Vec::new();
        for segment in segments.into_iter().rev() {
            let file = segment_path(WAL_DIR, segment);
            if oldest <= segment {
                self.restore(file, segment, |_| true);
            } else if needed < oldest && self.restore(file.clone(), segment, |it| it.next == oldest)
            {
                oldest = segment;
                earlier.push(file);
            } else {
                break;
            }
        }
        // If even those do not reach back far enough, the state file or the manifest is what is lost.
        if needed < oldest {
            self.links.retain(|file, _| !earlier.contains(file));
        }
        Some(newest)
    }

    /// The change log names only the segments before the write-ahead log's `newest`.
    fn restore_changes(&mut self, facts: &Facts, newest: Option<u64>) {
        let names = self.disk.list(CHANGES_DIR).unwrap_or_default();
        let (there, given_up) = (segments_in(&names, LogKind::Changes), GivenUp::of(&names));
        let ended = self.shared.range(..newest.unwrap_or(u64::MAX));
        let first_of = |path: &String| first_change(&Segment::open_shared(self.disk, path)?);
        let ended: Vec<(u64, u64)> = ended
            .filter_map(|(segment, paths)| {
                Some((*segment, paths.iter().filter_map(first_of).min()?))
            })
            .collect();
        for (segment, first) in ended {
            let at = there.partition_point(|(it, _)| *it <= first);
            let is_lacking = match there[..at].last() {
                Some(&before) => self.lacks(facts, before, first),
                None => there.is_empty(),
            };
            if is_lacking {
                let limit = there.get(at).map_or(u64::MAX, |(it, _)| given_up.end_before(*it));
                self.restore(segment_path(CHANGES_DIR, first), segment, |it| {
                    it.next_change <= limit
                });
            }
        }
    }

    /// Whether the change log may lack a shared segment from `change` on. `first` begins the last of
    /// its segments that is no later.
    fn lacks(&self, facts: &Facts, (first, end): (u64, End), change: u64) -> bool {
        if end != End::Open && !facts.changes.hit.contains(&segment_path(CHANGES_DIR, first)) {
            return false;
        }
        match Segment::open_read(self.disk, CHANGES_DIR, LogKind::Changes, first) {
            Ok(segment) if first == change => segment.usage != Use::Own,
            Ok(segment) => walk_segment(&segment, End::Sealed, &mut |_| Ok(()))
                .is_ok_and(|(next, _)| next <= change),
            Err(_) => true,
        }
    }
}
