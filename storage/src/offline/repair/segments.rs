//! Splits a damaged segment of the change log or of an archive into its sound stretches.
//!
//! Invariants:
//!
//! - Records keep their numbers.
//! - The damaged file keeps its name until all later stretches have theirs, so an interrupted repair
//!   loses nothing more.

use std::ops::Range;

use starling_mutation::{self as mutation, Mutation};

use super::{Plan, Step};
use crate::damaged_files::{quarantine, quarantine_replaced};
use crate::log::{
    End, LogItem, LogKind, Pieces, Record, Segment, segment_path, segments_in, walk_segment,
};
use crate::partition_log::archived_event;
use crate::{Disk, Error, changes};

/// Numbers of records: ascending stretches that do not touch.
#[derive(Clone, Debug, Default)]
pub(super) struct Stretches(pub(super) Vec<Range<u64>>);

impl Stretches {
    /// Adds numbers behind all others.
    pub(super) fn push(&mut self, numbers: Range<u64>) {
        match self.0.last_mut() {
            _ if numbers.is_empty() => {}
            Some(last) if last.end == numbers.start => last.end = numbers.end,
            _ => self.0.push(numbers),
        }
    }

    /// One past the last number; 0 if there is none.
    pub(super) fn end(&self) -> u64 {
        self.0.last().map_or(0, |last| last.end)
    }

    pub(super) fn count(&self) -> u64 {
        self.0.iter().map(|it| it.end - it.start).sum()
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.0
            .get(self.0.partition_point(|it| it.end <= number))
            .is_some_and(|it| it.start <= number)
    }

    /// Those of `all` that are not among these.
    pub(super) fn lacking(&self, all: Range<u64>) -> Self {
        let (mut lacking, mut from) = (Self::default(), all.start);
        for stretch in &self.0 {
            lacking.push(from..stretch.start.min(all.end));
            from = from.max(stretch.end);
        }
        lacking.push(from..all.end);
        lacking
    }
}

/// A segment that may have to be split.
#[derive(Clone, Debug)]
pub(super) struct Split {
    dir: String,
    kind: LogKind,
    pub(super) first: u64,
    /// Where the next segment begins; `u64::MAX` if there is none.
    pub(super) later: u64,
}

/// What can be read of a segment.
#[derive(Debug, Default)]
pub(super) struct Sound {
    pub(super) records: Stretches,
    /// Whether the file has nothing else.
    pub(super) is_whole: bool,
    /// Whether damage follows the last of them.
    ends_badly: bool,
}

impl Split {
    /// The segments among the names in a log's directory.
    pub(super) fn all(dir: &str, kind: LogKind, names: &[String]) -> Vec<Self> {
        let segments = segments_in(names, kind);
        let laters = segments.iter().skip(1).map(|(first, _)| *first).chain([u64::MAX]);
        let pairs = segments.iter().zip(laters);
        pairs.map(|(&(first, _), later)| Self { dir: dir.to_owned(), kind, first, later }).collect()
    }

    pub(super) fn path(&self) -> String {
        segment_path(&self.dir, self.first)
    }

    pub(super) fn index(&self) -> String {
        self.path().replace(".log", if self.kind == LogKind::Changes { ".ids" } else { ".idx" })
    }

    fn is_valid(&self, record: &Record) -> bool {
        record.number < self.later
            && !mutation::is(Mutation::RepairDropsFile)
            && match self.kind {
                LogKind::Changes => changes::decode(record).is_ok(),
                _ => archived_event(record.number - 1, &record.payload).is_ok(),
            }
    }

    /// Visits the sound records. Those behind a torn frame count too: these logs get only what is
    /// on disk elsewhere.
    pub(super) fn read(
        &self,
        disk: &dyn Disk,
        visit: &mut dyn FnMut(&Record) -> Result<(), Error>,
    ) -> Result<Sound, Error> {
        let segment = match Segment::open_read(disk, &self.dir, self.kind, self.first) {
            Ok(segment) => segment,
            Err(error) if error.is_out_of_files() => return Err(error),
            Err(_) => return Ok(Sound { ends_badly: true, ..Sound::default() }),
        };
        let mut sound = Sound { is_whole: true, ..Sound::default() };
        walk_segment(&segment, End::Sealed, &mut |item| match item {
            LogItem::Record { record, .. } if self.is_valid(record) => {
                sound.records.push(record.number..record.number + 1);
                sound.ends_badly = false;
                visit(record)
            }
            _ => {
                (sound.is_whole, sound.ends_badly) = (false, true);
                Ok(())
            }
        })?;
        Ok(sound)
    }

    pub(super) fn carry_out(&self, disk: &dyn Disk, salt: u32) -> Result<(), Error> {
        let mut pieces = Pieces::new(disk, &self.dir, self.kind, salt);
        let sound = self.read(disk, &mut |record| pieces.add(record.number, &record.payload))?;
        pieces.name_from(self.first + 1)?;
        quarantine(disk, &self.index())?;
        if sound.records.contains(self.first) {
            quarantine_replaced(disk, &self.path())?;
            pieces.name_from(self.first)
        } else {
            quarantine(disk, &self.path())
        }
    }
}

impl Plan {
    pub(super) fn plan_split(&mut self, split: Split, sound: &Sound) {
        let (file, records) = (split.path(), sound.records.count());
        self.repair.steps.push(Step::SalvageSegment { file, records });
        self.splits.push(split);
    }

    pub(super) fn plan_archives(&mut self, disk: &dyn Disk) -> Result<(), Error> {
        let archives = std::mem::take(&mut self.facts.archives);
        for (dir, log) in archives.into_iter().filter(|(_, log)| log.damaged) {
            let names = disk.list(&dir).map_err(Error::io("list", &dir))?;
            let all = Split::all(&dir, LogKind::Archive, &names).into_iter();
            for split in all.filter(|split| log.hit.contains(&split.path())) {
                let sound = split.read(disk, &mut |_| Ok(()))?;
                // One that is damaged and has nothing bad in it was cut between two frames.
                let is_short = sound.ends_badly || sound.is_whole;
                let end = if is_short { split.later } else { sound.records.end() };
                for lost in sound.records.lacking(split.first..end).0 {
                    self.lose("archived events", &split.path(), |loss| {
                        loss.records = (lost.end < u64::MAX).then_some((lost.start, lost.end - 1));
                    });
                }
                self.plan_split(split, &sound);
            }
        }
        Ok(())
    }
}
