//! [`Work`]: counts the bytes that this process reads from and writes to files, by their purpose.
//!
//! The counts feed the metrics and a node's limit on background work. Nothing in storage depends on
//! them. They include reads that the page cache of the operating system answers.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

/// A kind of work that reads or writes files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Commits and votes.
    Commit,
    /// The small chores of the writer, such as saving its state.
    Upkeep,
    /// Reads of keys, histories and ranges.
    Read,
    /// Reads of logs, for consumers and backups.
    Consume,
    /// Comparing replicas, and reading what another replica lacks.
    Compare,
    /// Writing memtables to tables.
    Flush,
    /// Merging and rewriting tables.
    Merge,
    /// Writing the change log.
    ChangeLog,
    /// Filling, compacting and purging the archives of logs.
    Archive,
    /// Saving and merging request ids.
    RequestIds,
    /// Searching the disk for damage.
    Scrub,
    /// Opening storage.
    Start,
    /// Everything else.
    Other,
}

/// Bytes that were read and written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes read.
    pub read: u64,
    /// Bytes written.
    pub written: u64,
}

/// The bytes of one kind of work. Threads count different kinds, so each has its own cache line.
#[repr(align(64))]
struct Counters {
    read: AtomicU64,
    written: AtomicU64,
}

static COUNTERS: [Counters; Work::ALL.len()] =
    [const { Counters { read: AtomicU64::new(0), written: AtomicU64::new(0) } }; _];

thread_local! {
    static CURRENT: Cell<Work> = const { Cell::new(Work::Other) };
}

impl Work {
    /// All kinds, each with its name in metrics.
    pub const ALL: [(Self, &str); 13] = [
        (Self::Commit, "commit"),
        (Self::Upkeep, "upkeep"),
        (Self::Read, "read"),
        (Self::Consume, "consume"),
        (Self::Compare, "compare"),
        (Self::Flush, "flush"),
        (Self::Merge, "merge"),
        (Self::ChangeLog, "change_log"),
        (Self::Archive, "archive"),
        (Self::RequestIds, "request_ids"),
        (Self::Scrub, "scrub"),
        (Self::Start, "start"),
        (Self::Other, "other"),
    ];

    /// Runs `act`, and counts what it reads and writes on this thread as this kind of work.
    pub fn run<T>(self, act: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(self);
        let result = act();
        CURRENT.set(outer);
        result
    }

    /// What this kind of work has read and written since the process began.
    pub fn traffic(self) -> Traffic {
        let Counters { read, written } = self.counters();
        Traffic { read: read.load(Ordering::Relaxed), written: written.load(Ordering::Relaxed) }
    }

    /// The kind of work that this thread is doing.
    pub(super) fn current() -> Self {
        CURRENT.get()
    }

    fn counters(self) -> &'static Counters {
        &COUNTERS[self as usize]
    }
}

pub(super) fn count_read(bytes: usize) {
    Work::current().counters().read.fetch_add(bytes as u64, Ordering::Relaxed);
}

pub(super) fn count_written(bytes: usize) {
    Work::current().counters().written.fetch_add(bytes as u64, Ordering::Relaxed);
}
