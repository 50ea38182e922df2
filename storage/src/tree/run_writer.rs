//! [`RunWriter`] writes a sorted run: one or more tables with disjoint key ranges.
//!
//! Invariants:
//!
//! - Tables returned by [`RunWriter::finish`] are durable: files, contents and directory entries.
//! - Unwanted tables are removed by [`RunWriter::abandon`], or when the tree is next opened.
//! - Several writers may run concurrently: each table number is assigned once, and files are
//!   separate.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use starling_clock::Stamp;

use super::digests::WrittenDigests;
use super::internal_key;
use super::manifest::TableEntry;
use super::removed::Removed;
use super::stored::StoredRef;
use super::sync_failed;
use super::table::{self, BlockCache, Table, TableBuilder};
use super::values::{self, Placer, ValueFiles};
use crate::TreeConfig;
use crate::disk::Disk;
use crate::error::Error;

/// Sync after this many bytes, so that no single sync takes long.
const SYNC_SIZE: usize = 4 << 20;

/// Assigns table numbers, each once.
pub(crate) struct TableNumbers(AtomicU64);

impl TableNumbers {
    pub(crate) fn new(next: u64) -> Self {
        Self(AtomicU64::new(next))
    }

    fn take(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }

    /// Numbers from this one on are unused.
    pub(crate) fn next(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What all writers of tables share.
pub(crate) struct TableSpace {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: String,
    pub(crate) config: TreeConfig,
    pub(crate) cache: Arc<BlockCache>,
    pub(crate) numbers: TableNumbers,
    pub(crate) values: ValueFiles,
}

/// Durable tables that are not in the manifest yet.
#[derive(Default)]
pub(crate) struct Written {
    pub(crate) entries: Vec<TableEntry>,
    pub(crate) tables: Vec<Arc<Table>>,
    /// For each partition, the floor below which tombstones were dropped. No event at or below the
    /// floor may be accepted any more.
    pub(crate) floors: BTreeMap<u32, Stamp>,
    /// The events that retention has dropped.
    pub(crate) removed: Removed,
}

/// A run being written.
pub(crate) struct RunWriter {
    space: Arc<TableSpace>,
    builder: Option<TableBuilder>,
    finished: Vec<TableEntry>,
    /// Those of the finished tables, by number.
    digests: BTreeMap<u64, WrittenDigests>,
    run: Option<u64>,
    /// The first keys of the tables ahead that the run has already. No new table may span one.
    others: VecDeque<Vec<u8>>,
    /// The events from this internal key on go to a new run.
    split: Option<Vec<u8>>,
    table_bytes_max: u64,
    /// Partition of the last event.
    partition: Option<u32>,
    unsynced: usize,
    placer: Placer,
}

impl RunWriter {
    pub(crate) fn new(space: Arc<TableSpace>, table_bytes_max: u64) -> Self {
        let finished = Vec::new();
        let placer = Placer::default();
        Self {
            space,
            builder: None,
            finished,
            digests: BTreeMap::new(),
            run: None,
            others: VecDeque::new(),
            split: None,
            table_bytes_max,
            partition: None,
            unsynced: 0,
            placer,
        }
    }

    /// Lets `placer` decide where large payloads go.
    pub(crate) fn placing(self, placer: Placer) -> Self {
        Self { placer, ..self }
    }

    /// Makes the new tables part of an existing run, if one is given. `others` has the first keys of
    /// the run's tables that lie between the new events, in order.
    pub(crate) fn of_run(self, run: Option<u64>, others: Vec<Vec<u8>>) -> Self {
        Self { run, others: others.into(), ..self }
    }

    /// Makes a separate run of the events from the internal key `split` on.
    pub(crate) fn splitting_at(self, split: Option<Vec<u8>>) -> Self {
        Self { split, ..self }
    }

    /// Appends an event. Internal keys must ascend.
    pub(crate) fn add(&mut self, internal: &[u8], stored: StoredRef<'_>) -> Result<(), Error> {
        let partition = internal_key::partition_of(internal);
        let partition_ends = std::mem::replace(&mut self.partition, partition) != partition;
        // A table ends earlier at the end of a partition, so that tables tend to end there too.
        let bytes_max = self.table_bytes_max / if partition_ends { 2 } else { 1 };
        while self.others.pop_front_if(|other| other.as_slice() < internal).is_some() {
            self.end_table()?;
        }
        if self.split.take_if(|split| split.as_slice() <= internal).is_some() {
            self.end_table()?;
            self.run = None;
        } else if self.builder.as_ref().is_some_and(|builder| builder.is_full(bytes_max)) {
            self.end_table()?;
        }
        if self.builder.is_none() {
            let space = &self.space;
            let number = space.numbers.take();
            self.run.get_or_insert(number);
            let builder = TableBuilder::create(&*space.disk, &space.dir, number, &space.config)?;
            self.builder = Some(builder);
        }
        let builder = self.builder.as_mut().expect("just made");
        let (stored, least) = self.placer.pass(&self.space, internal, stored)?;
        builder.add(internal, stored)?;
        if let Some(place) = stored.place() {
            builder.note_place(place, least);
        }
        self.unsynced += internal.len() + stored.body.len();
        if SYNC_SIZE <= self.unsynced {
            self.unsynced = 0;
            builder.sync()?;
        }
        Ok(())
    }

    /// Finishes the last table and makes everything durable. Without events there are no tables.
    pub(crate) fn finish(&mut self) -> Result<Written, Error> {
        self.end_table()?;
        let TableSpace { disk, dir, cache, values, .. } = &*self.space;
        if !self.finished.is_empty() {
            disk.sync_dir(dir).map_err(sync_failed(dir))?;
        }
        let open = |entry: &TableEntry| {
            let place = (entry.number, entry.run, entry.size);
            Table::open(&**disk, dir, place, Arc::clone(cache), values).map(Arc::new)
        };
        let tables: Vec<Arc<Table>> = self.finished.iter().map(open).collect::<Result<_, _>>()?;
        for table in &tables {
            table.known_digests().fill(self.digests.remove(&table.number()).unwrap_or_default());
        }
        Ok(Written { entries: self.finished.clone(), tables, ..Written::default() })
    }

    /// Removes the written tables, as far as possible.
    pub(crate) fn abandon(self) {
        let finished = self.finished.iter().map(|entry| entry.number);
        for number in finished.chain(self.builder.as_ref().map(TableBuilder::number)) {
            // Anything left is an orphan, which the next open removes.
            let _ = self.space.disk.remove(&table::path(&self.space.dir, number));
        }
        if let Some(segment) = self.placer.linked() {
            let _ = self.space.disk.remove(&values::path(&self.space.dir, segment));
        }
    }

    fn end_table(&mut self) -> Result<(), Error> {
        let Some(builder) = &mut self.builder else { return Ok(()) };
        let size = builder.finish()?;
        let number = builder.number();
        self.digests.insert(number, builder.take_digests());
        let run = self.run.expect("a table was begun");
        self.finished.push(TableEntry { number, run, size });
        self.builder = None;
        Ok(())
    }
}
