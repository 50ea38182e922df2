//! [`Scrub`]: reads everything on the disk of a running storage, a little at a time, to find damage
//! before a request does.
//!
//! Invariants:
//!
//! - It bypasses our caches, and writes nothing but its position.
//! - A round reads every file once. The first round after a restart begins at the stored position,
//!   and ends before it.
//! - It reads only immutable files: tables named by the manifest, all but the newest segment of
//!   each log, small files. A file that disappears meanwhile is not damaged.
//! - A step reads about as much as its caller allows; memory is bounded by one table's index and
//!   one block.
//!
//! It only reports; the caller records the damage. It has no thread and no clock.

pub(crate) mod position;

use std::cmp::Reverse;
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

impl Target {
    fn path(&self) -> String {
        match self {
            Self::Identity => "identity".to_owned(),
            Self::State => "state".to_owned(),
            Self::Table(entry) => table_path(TABLES_DIR, entry.number),
            Self::Segment { dir, first, .. } => segment_path(dir, *first),
        }
    }
}

/// The file being read.
enum Current {
    Table(ManifestTable, Box<Walk>),
    Segment { segment: Segment, offset: u64, number: u64, until: u64 },
}

impl Current {
    fn path(&self) -> String {
        match self {
            Self::Table(entry, _) => table_path(TABLES_DIR, entry.number),
            Self::Segment { segment, .. } => segment.path.clone(),
        }
    }
}

/// See the module documentation.
pub struct Scrub {
    disk: Arc<dyn Disk>,
    queue: VecDeque<Target>,
    current: Option<Current>,
    /// In this round.
    damaged: u64,
    status: ScrubStatus,
    /// The position on the disk, which is empty if there is none; `None` if this scrub keeps none.
    position: Option<String>,
    /// The path of the first table or segment of the first round.
    first_file: Option<String>,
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
    /// Creates a scrub of a disk that storage has open. It writes nothing.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        let (queue, current) = (VecDeque::new(), None);
        let status = ScrubStatus::default();
        Self { disk, queue, current, damaged: 0, status, position: None, first_file: None }
    }

    /// Creates a scrub that goes on where the last such scrub of the disk was stopped.
    pub fn resuming(disk: Arc<dyn Disk>) -> Self {
        let position = position::read(&*disk).ok().flatten().unwrap_or_default();
        Self { position: Some(position), ..Self::new(disk) }
    }

    /// The progress so far.
    pub fn status(&self) -> ScrubStatus {
        self.status
    }

    /// Reads about `bytes` more bytes.
    pub fn step(&mut self, bytes: usize) -> Scrubbed {
        let mut scrubbed = Scrubbed::default();
        let begins = self.current.is_none() && self.queue.is_empty();
        if begins {
            if let Err(error) = self.list_files() {
                self.take_damage(MANIFEST, &error, &mut scrubbed);
            }
            self.order_files();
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
        self.store_position();
        scrubbed
    }

    /// Puts the queue into the order of a round, with the small files first.
    fn order_files(&mut self) {
        // New files get greater names. In ascending order, a node that writes faster than it scrubs
        // would find more of them after each restart, and never get to the next directory.
        let files = self.queue.make_contiguous();
        files.sort_by_cached_key(|target| Reverse(target.path()));
        if self.status.rounds == 0 {
            if let Some(position) = &self.position {
                files.rotate_left(files.partition_point(|target| target.path() > *position));
            }
            self.first_file = files.first().map(Target::path);
        }
        self.queue.push_front(Target::State);
        self.queue.push_front(Target::Identity);
    }

    /// Stores the file to go on with after a restart, if that has changed.
    fn store_position(&mut self) {
        let Some(stored) = &mut self.position else { return };
        // A file that is not finished is read again, unless it had all of the time since the start:
        // then it may be too large for the time between two restarts, and would hold up the others.
        let current = self.current.as_ref().map(Current::path);
        let unfinished = current.filter(|path| self.first_file.as_ref() != Some(path));
        let Some(next) = unfinished.or_else(|| self.queue.front().map(Target::path)) else {
            return;
        };
        // After a failure, as on a full disk, the next step tries again.
        if next != *stored && position::write(&*self.disk, &next).is_ok() {
            *stored = next;
        }
    }

    /// Lists the tables and segments to read.
    fn list_files(&mut self) -> Result<(), Error> {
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
