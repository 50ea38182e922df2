//! [`Entries`]: the first entries of a range, merged from all partitions.
//!
//! Invariant: the merge ends only at a live entry. The position of a deleted one may hold an erased
//! value, and so must not get into a cursor.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_core::Instant;

use crate::error::Error;
use crate::index::Index;
use crate::layout::Keys;
use crate::range::Range;
use crate::store::{KeyRange, Store};

/// How many partitions' entries are scanned concurrently.
const SCANS: usize = 128;
/// Each further page of a partition is this many times as long as the one before.
const GROWTH: u32 = 4;

pub(crate) struct Entry {
    pub(crate) position: Bytes,
    pub(crate) key: Bytes,
}

/// See the module documentation.
pub(crate) struct Entries {
    /// In the order of the query. Not empty if there are more.
    pub(crate) found: Vec<Entry>,
    pub(crate) has_more: bool,
    /// Each partition was read in one page, which shows every append of its indexer whole or not at
    /// all. So no entry can have moved out of sight.
    pub(crate) is_one_view: bool,
}

impl Entries {
    /// Reads up to `limit` entries, or fewer if further rounds would be needed after `due`.
    pub(crate) async fn read(
        index: &Index,
        range: &Range<'_>,
        limit: u32,
        due: Instant,
    ) -> Result<Self, Error> {
        let partitions =
            if range.positions.is_empty() { 0 } else { index.source_info.partitions() };
        let mut runs: Vec<Run<'_>> =
            (0..partitions).map(|partition| Run::new(index, range, partition, limit)).collect();
        stream::iter(&mut runs).map(Ok).try_for_each_concurrent(SCANS, Run::fill).await?;
        let mut found = Vec::new();
        let has_more = loop {
            let heads =
                runs.iter().enumerate().filter_map(|(at, run)| Some((run.read.front()?, at)));
            let next = heads.min_by(|one, other| range.order(&one.0.position, &other.0.position));
            let Some((_, at)) = next else { break false };
            if limit as usize <= found.len() {
                break true;
            }
            let run = &mut runs[at];
            found.extend(run.read.pop_front());
            if run.read.is_empty() && run.rest.is_some() && due <= index.host.now() {
                break true;
            }
            run.fill().await?;
        };
        Ok(Self { found, has_more, is_one_view: runs.iter().all(|run| run.pages <= 1) })
    }
}

/// The entries of one partition, as a sorted input to the merge.
struct Run<'a> {
    store: &'a Store,
    read: VecDeque<Entry>,
    /// The range of the entries after those; `None` if there are none.
    rest: Option<KeyRange>,
    prefix_size: usize,
    page_size: u32,
    page_size_max: u32,
    /// How many pages were read.
    pages: u32,
}

impl<'a> Run<'a> {
    fn new(index: &'a Index, range: &Range<'_>, partition: u32, limit: u32) -> Self {
        let keys = Keys(partition);
        Self {
            store: &index.entries,
            read: VecDeque::new(),
            rest: Some(KeyRange {
                prefix: keys.entry(b""),
                from: keys.entry(&range.positions.start),
                before: Some(keys.entry(&range.positions.end)),
                is_descending: range.is_descending,
            }),
            prefix_size: keys.entry(b"").len(),
            // Read twice a partition's fair share, so that it rarely needs a second page.
            page_size: (2 * limit / index.source_info.partitions() + 4).min(limit + 1),
            page_size_max: limit + 1,
            pages: 0,
        }
    }

    /// Reads pages until there is an entry, or the scan has ended.
    async fn fill(&mut self) -> Result<(), Error> {
        while self.read.is_empty()
            && let Some(range) = self.rest.take()
        {
            let page = self.store.range(range.clone(), self.page_size).await?;
            for row in page.rows {
                let position = row.key.0.slice(self.prefix_size..);
                self.read.push_back(Entry { position, key: row.version.payload.0 });
            }
            self.rest =
                page.cursor.map(|cursor| range.after(cursor.after.as_ref().map(|key| &key[..])));
            self.page_size = (GROWTH * self.page_size).min(self.page_size_max);
            self.pages += 1;
        }
        Ok(())
    }
}
