//! Answers one page of a query on a secondary index.
//!
//! Invariants:
//!
//! - Entries only say where to look. Each row is read from the source at QUORUM, and is returned if
//!   its current field value is in the range, even if its entry is outdated.
//! - A query that waits for its index misses no row that matches throughout. Unless it saw all entries
//!   at once, it ends with the rows whose entries may have moved past it (`moves.rs`).
//! - A row with several entries is returned at the first of them that matches. If that one is added
//!   behind the cursor, it counts as a move.
//! - A page ends by rows, by bytes or by time. So it may be short or empty, but its cursor advances.

use bytes::Bytes;
use futures_util::future::try_join;
use starling_clock::{NodeId, Stamp};
use starling_core::limits::PAGE_MS;
use starling_core::replica::predecessor;
use starling_mutation::{self as mutation, Mutation};
use starling_wire::codec::Blob;
use starling_wire::{
    Action, Freshness, IndexQuery, IndexResponse, PAGE_BYTES_MAX, Response, Row, Scalar,
};

use crate::cursor::{Cursor, Span};
use crate::entries::Entries;
use crate::error::Error;
use crate::freshness;
use crate::index::Index;
use crate::indexed_offsets::IndexedOffsets;
use crate::layout::Stage;
use crate::moves::Moves;
use crate::range::Range;
use crate::rows::{Lookup, ROUND_FIRST, ROUND_MIN, RowReader};
use crate::selection::RowFilter;

const ROWS_MAX: u32 = 1000;

/// Answers `Behind` if the index is not fresh enough after `wait_ms`.
pub(crate) async fn answer(
    index: &Index,
    fixed: &[Scalar],
    mut query: IndexQuery,
    filter: RowFilter,
    wait_ms: u64,
) -> Result<IndexResponse, Error> {
    let decoded = query.cursor.as_ref().map(|it| IndexedOffsets::decode_with_cursor(&it.0));
    let (indexed, cursor) = decoded.transpose()?.unzip();
    let after = match &cursor {
        Some(Cursor::Entries { after, .. }) => Some(&after[..]),
        Some(Cursor::Moves(_)) | None => None,
    };
    let due = index.host.now().plus_ms(PAGE_MS);
    let first_round = if cursor.is_none() { ROUND_FIRST } else { ROUND_MIN };
    let mut page = Page {
        reader: RowReader { index, due, first_round },
        range: Range::of(&index.fields, fixed, &query, after)?,
        limit: if filter.only_count { ROWS_MAX } else { query.limit.clamp(1, ROWS_MAX) },
        filter,
        indexed: indexed.unwrap_or_default().continue_in(&index.source_info)?,
        rows: Vec::new(),
        bytes: 0,
    };
    if let Some(Cursor::Moves(span)) = cursor {
        let next = page.add_moved(span).await?;
        return Ok(page.finish(next.as_ref()));
    }

    // The ends of the logs take about as long to learn as the progress and the entries together, and
    // an index is usually up to date.
    let early = async {
        let progress = index.progress().await?;
        let is_promising = freshness::has_reached(&progress, &query.freshness, Stage::Ready);
        let entries = if is_promising { Some(page.read_entries().await?) } else { None };
        Ok::<_, Error>((progress, entries))
    };
    let (wanted, (progress, early)) =
        try_join(freshness::fix(index, &query.freshness), early).await?;
    query.freshness = wanted;
    let entries = match early {
        Some(entries) if freshness::has_reached(&progress, &query.freshness, Stage::Ready) => {
            entries
        }
        _ => match freshness::wait(index, &mut query.freshness, Stage::Ready, wait_ms).await? {
            Some(behind) => return Ok(behind),
            None => page.read_entries().await?,
        },
    };

    let began = match cursor {
        Some(Cursor::Entries { began, .. }) => began,
        _ => page.note_beginning(&query.freshness),
    };
    let is_one_view = cursor.is_none() && entries.is_one_view;
    let done = page
        .add(entries.found.iter().map(|entry| (entry.key.clone(), Some(&entry.position[..]))))
        .await?;
    let next = if entries.has_more || done < entries.found.len() {
        Some(Cursor::Entries { after: entries.found[done - 1].position.clone(), began })
    } else if let Some(began) = began.filter(|_| !is_one_view) {
        page.begin_moved(began).await?
    } else {
        None
    };
    Ok(page.finish(next.as_ref()))
}

/// Whether an entry is a further one of a row whose `first` entry was on an earlier page.
fn is_duplicate(
    range: &Range<'_>,
    first: &[u8],
    further: &[Vec<u8>],
    entry: Option<&[u8]>,
) -> bool {
    let is_further =
        further.iter().any(|position| Some(&position[..]) == entry && position != first);
    is_further
        && !range.positions.contains(&first.to_vec())
        && !mutation::is(Mutation::RowForEachElement)
}

/// A page that is being filled.
struct Page<'a> {
    reader: RowReader<'a>,
    range: Range<'a>,
    limit: u32,
    filter: RowFilter,
    indexed: IndexedOffsets,
    /// Each with its position.
    rows: Vec<(Vec<u8>, Row)>,
    bytes: usize,
}

impl Page<'_> {
    /// Stores in `self.indexed` which changes the index has when the query begins, and returns the stamp
    /// up to which it has all of them. Returns `None` if the query will not search for moved rows.
    fn note_beginning(&mut self, reached: &Freshness) -> Option<Stamp> {
        let index = self.reader.index;
        let features = index.host.snapshot().features();
        if self.range.is_one_value()
            || mutation::is(Mutation::MovedRowsMissed)
            || !features.has_dated_query_cursors()
        {
            return None;
        }
        let began = freshness::stamp_of(index, reached)?;
        if features.has_offsets_in_query_cursors() {
            self.indexed = freshness::offsets_of(index, reached);
        }
        Some(began)
    }

    async fn read_entries(&self) -> Result<Entries, Error> {
        Entries::read(self.reader.index, &self.range, self.examined_max(), self.reader.due).await
    }

    /// How many rows the page may read. With conditions, many rows may be read for each that is returned.
    fn examined_max(&self) -> u32 {
        if self.filter.has_conditions() { ROWS_MAX } else { self.limit }
    }

    /// Reads rows for as long as the page has room and time, and adds those that match. Returns how
    /// many keys it has dealt with. Each key comes with the position of the entry that names it, if any.
    async fn add(
        &mut self,
        keys: impl Iterator<Item = (Bytes, Option<&[u8]>)>,
    ) -> Result<usize, Error> {
        let examined_max = self.examined_max() as usize;
        let Self { reader, range, limit, filter, rows, bytes, .. } = self;
        let is_full =
            |rows: usize, bytes: usize| *limit as usize <= rows || PAGE_BYTES_MAX <= bytes;
        let room = if is_full(rows.len(), *bytes) { 0 } else { examined_max - rows.len() };
        let (lookups, entries): (Vec<Lookup>, Vec<_>) =
            keys.take(room).map(|(key, entry)| (Lookup { key, at: None }, entry)).unzip();
        let mut entries = entries.into_iter();
        let take = |Lookup { key, .. }: &Lookup, answer: Response| {
            let entry = entries.next().flatten();
            if let Response::Value { version: Some(version) } = answer
                && version.action == Action::Put
                && let [first, further @ ..] = &range.positions_of(key, &version.payload.0)[..]
                && !is_duplicate(range, first, further, entry)
                && filter.accepts(Some(&version.payload))
            {
                let mut row = Row { key: key.clone().into(), version };
                if filter.only_count {
                    row.version.payload = Blob::default();
                }
                *bytes += row.size();
                rows.push((first.clone(), row));
            }
            !is_full(rows.len(), *bytes)
        };
        reader.read(&lookups, take).await
    }

    /// Begins the search for moved rows, after the last entry was read.
    async fn begin_moved(&mut self, began: Stamp) -> Result<Option<Cursor>, Error> {
        let until = Stamp::new(self.reader.index.now_bounds().await.end, NodeId(u64::MAX));
        let span = Span { began, after: began, until };
        if self.reader.is_overdue() {
            return Ok(Some(Cursor::Moves(span)));
        }
        self.add_moved(span).await
    }

    /// Adds the rows that moved at the beginning of `span`, and returns the cursor for the rest.
    async fn add_moved(&mut self, span: Span) -> Result<Option<Cursor>, Error> {
        let Moves { keys, reached } =
            Moves::find(&self.reader, &self.range, span, &self.indexed).await?;
        let done = self.add(keys.values().map(|key| (key.clone(), None))).await?;
        let after = keys.keys().nth(done).map_or(reached, |left| predecessor(*left));
        Ok((after < span.until).then_some(Cursor::Moves(Span { after, ..span })))
    }

    fn finish(mut self, next: Option<&Cursor>) -> IndexResponse {
        // A row whose entry was outdated belongs elsewhere, and may have been found twice.
        self.rows.sort_by(|one, other| self.range.order(&one.0, &other.0));
        self.rows.dedup_by(|one, other| one.0 == other.0);
        let cursor = next.map(|cursor| self.indexed.encode_with(cursor).into());
        if self.filter.only_count {
            return IndexResponse::Counted { count: self.rows.len() as u64, cursor };
        }
        IndexResponse::Page { rows: self.rows.into_iter().map(|(_, row)| row).collect(), cursor }
    }
}
