//! [`Scrub`]: reads everything on the disk of a running storage, a little at a time, to find damage
//! before a request does.
//!
//! Invariants:
//!
//! - It bypasses our caches and writes nothing.
//! - It reads only immutable files: tables named by the manifest, all but the newest segment of
//!   each log, small files. A file that disappears meanwhile is not damaged.
//! - A step reads about as much as its caller allows; memory is bounded by one table's index and
//!   one block.
//!
//! It only reports; the caller records the damage. It has no thread and no clock.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::damage::{Damage, FINDINGS_MAX};
use crate::dirs::{CHANGES_DIR, TABLES_DIR};
use crate::error::reason;
use crate::log::{End, LogKind, Segment, segment_path, segments_in};
use crate::partition_log::{ARCHIVE_DIR, archive_index};
use crate::state::State;
use crate::tree::inspect::{ManifestTable, Walk, inspect_manifest, open_table, table_path};
use crate::{Disk, Error, ScrubStatus, identity};

const MANIFEST: &str = "tables/MANIFEST";

/// Something to read.
enum Target {
    Identity,
    State,
    Table(ManifestTable),
    /// A segment with records `first` to `until`, exclusive. In an archive, its index has the end.
    Segment {
        dir: String,
        kind: LogKind,
        first: u64,
        until: Option<u64>,
    },
}

/// The file being read.
enum Current {
    Table(ManifestTable, Box<Walk>),
    Segment { segment: Segment, offset: u64, number: u64, until: u64 },
}

/// See the module documentation.
pub struct Scrub {
    disk: Arc<dyn Disk>,
    queue: VecDeque<Target>,
    current: Option<Current>,
    /// In this round.
    damaged: u64,
    status: ScrubStatus,
}

/// The result of a step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Damage found.
    pub damage: Vec<Damage>,
    /// Whether everything has been read: the next step starts a new round.
    pub round_ended: bool,
}

impl Scrub {
    /// Creates a scrub of a disk that storage has open.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        let (queue, current) = (VecDeque::new(), None);
        Self { disk, queue, current, damaged: 0, status: ScrubStatus::default() }
    }

    /// The progress so far.
    pub fn status(&self) -> ScrubStatus {
        self.status
    }

    /// Reads about `bytes` more bytes.
    pub fn step(&mut self, bytes: usize) -> Scrubbed {
        let mut scrubbed = Scrubbed::default();
        let begins = self.current.is_none() && self.queue.is_empty();
        if begins && let Err(error) = self.begin() {
            self.take_damage(MANIFEST, &error, &mut scrubbed);
        }
        let end = self.status.bytes.saturating_add(bytes as u64);
        while self.status.bytes < end {
            if self.current.is_none() {
                let Some(target) = self.queue.pop_front() else { break };
                self.open(target, &mut scrubbed);
                continue;
            }
            self.read_on(end, &mut scrubbed);
        }
        if self.current.is_none() && self.queue.is_empty() {
            scrubbed.round_ended = true;
            self.status.rounds += 1;
            self.status.damaged = std::mem::take(&mut self.damaged);
        }
        scrubbed
    }

    /// Lists the files to read.
    fn begin(&mut self) -> Result<(), Error> {
        self.queue.extend([Target::Identity, Target::State]);
        self.list_log("wal", LogKind::WriteAhead);
        self.list_log(CHANGES_DIR, LogKind::Changes);
        for name in self.disk.list("hints").unwrap_or_default() {
            self.list_log(&format!("hints/{name}"), LogKind::Hints);
        }
        for name in self.disk.list(ARCHIVE_DIR).unwrap_or_default() {
            let dir = format!("{ARCHIVE_DIR}/{name}");
            for first in self.segments(&dir) {
                let (dir, kind) = (dir.clone(), LogKind::Archive);
                self.queue.push_back(Target::Segment { dir, kind, first, until: None });
            }
        }
        match inspect_manifest(&*self.disk, TABLES_DIR) {
            Ok((manifest, ..)) => {
                self.queue.extend(manifest.tables.values().copied().map(Target::Table));
                Ok(())
            }
            // The manifest is being replaced; the next round reads it.
            Err(Error::Missing { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn segments(&self, dir: &str) -> Vec<u64> {
        let names = self.disk.list(dir).unwrap_or_default();
        names.iter().filter_map(|name| name.strip_suffix(".log")?.parse().ok()).collect()
    }

    fn list_log(&mut self, dir: &str, kind: LogKind) {
        for (first, end) in segments_in(&self.disk.list(dir).unwrap_or_default(), kind) {
            let End::At(until) = end else { continue };
            let (dir, until) = (dir.to_owned(), Some(until));
            self.queue.push_back(Target::Segment { dir, kind, first, until });
        }
    }

    fn open(&mut self, target: Target, scrubbed: &mut Scrubbed) {
        let disk = &*self.disk;
        match target {
            Target::Identity => {
                if let Err(error) = identity::read(disk) {
                    self.take_damage("identity", &error, scrubbed);
                }
            }
            Target::State => {
                if let Err(error) = State::read(disk) {
                    self.take_damage("state", &error, scrubbed);
                }
            }
            Target::Table(entry) => {
                let opened = open_table(disk, TABLES_DIR, entry).and_then(Walk::begin);
                match opened {
                    Ok(walk) => self.current = Some(Current::Table(entry, Box::new(walk))),
                    Err(error) => self.take_table_damage(entry, &error, scrubbed),
                }
            }
            Target::Segment { dir, kind, first, until } => {
                let path = segment_path(&dir, first);
                let segment = match Segment::open_read(disk, &dir, kind, first) {
                    Ok(segment) => segment,
                    Err(error) => return self.take_damage(&path, &error, scrubbed),
                };
                let until = until.or_else(|| {
                    let index = archive_index::read(disk, &segment).ok().flatten()?;
                    // One that does not match its index is being written.
                    (index.bytes == segment.len).then_some(index.next)
                });
                let offset = segment.all_frames().offset;
                self.current =
                    until.map(|until| Current::Segment { segment, offset, number: first, until });
            }
        }
    }

    /// Continues with the open file until `status.bytes` reaches `end`.
    fn read_on(&mut self, end: u64, scrubbed: &mut Scrubbed) {
        match self.current.take() {
            None => {}
            Some(Current::Table(entry, mut walk)) => loop {
                match walk.next_size() {
                    Ok(Some(size)) => self.status.bytes += size as u64,
                    Ok(None) => return,
                    Err(error) => return self.take_table_damage(entry, &error, scrubbed),
                }
                if end <= self.status.bytes {
                    self.current = Some(Current::Table(entry, walk));
                    return;
                }
            },
            Some(Current::Segment { segment, offset, number, until }) => {
                let mut frames = segment.frames(offset, number).until(until);
                let failed = loop {
                    let before = frames.offset;
                    match frames.next_frame() {
                        Ok(Some(_)) => self.status.bytes += frames.offset - before,
                        Ok(None) => return,
                        Err(error) => break error,
                    }
                    if end <= self.status.bytes {
                        let (offset, number) = (frames.offset, frames.number);
                        self.current = Some(Current::Segment { segment, offset, number, until });
                        return;
                    }
                };
                let path = segment.path.clone();
                self.take_damage(&path, &failed, scrubbed);
            }
        }
    }

    /// Records a damaged table, unless it was merged away meanwhile.
    fn take_table_damage(&mut self, entry: ManifestTable, error: &Error, scrubbed: &mut Scrubbed) {
        let named = inspect_manifest(&*self.disk, TABLES_DIR)
            .is_ok_and(|(manifest, ..)| manifest.tables.get(&entry.number) == Some(&entry));
        if named {
            // It may be a file with large values of the table.
            let table = table_path(TABLES_DIR, entry.number);
            self.tell(error.damaged_file().unwrap_or(&table), error, scrubbed);
        }
    }

    /// Records a damaged file, unless it was removed or renamed meanwhile.
    fn take_damage(&mut self, path: &str, error: &Error, scrubbed: &mut Scrubbed) {
        if self.disk.exists(path).unwrap_or(true) {
            self.tell(path, error, scrubbed);
        }
    }

    fn tell(&mut self, path: &str, error: &Error, scrubbed: &mut Scrubbed) {
        if error.is_out_of_files() {
            return;
        }
        let offset = if let Error::Corrupt { offset, .. } = error { *offset } else { 0 };
        self.damaged += 1;
        if scrubbed.damage.len() < FINDINGS_MAX {
            scrubbed.damage.push(Damage {
                file: path.to_owned(),
                offset,
                what: reason(error),
                consequence: "it is not served: stop the node and run `starling storage repair`"
                    .to_owned(),
            });
        }
    }
}
