//! Answers one page of a query on a secondary index. A *position* is the sort key of a field value
//! followed by the row's key, and orders the entries.
//!
//! Invariants:
//!
//! - Entries only say where to look. Each row is read from the source at QUORUM, and is returned
//!   only if its current field value is in the range and belongs at that entry's position.
//! - A page examines no more entries than its limit of rows, so it may return fewer rows.

use std::collections::VecDeque;
use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_client::{Action, ClientError, ErrorCode, Level, ScanPages};
use starling_wire::{
    IndexQuery, IndexResponse, KEY_SIZE_MAX, PAGE_BYTES_MAX, Request, Response, Row, Scalar,
};

use super::layout::{self, Keys, Stage, VALUE_BYTES_MAX, Value};
use super::{Index, Service, freshness, refused};

const ROWS_MAX: u32 = 1000;

/// How many partitions' entries are scanned concurrently.
const SCANS: usize = 32;
/// How many rows are read concurrently. They may be large.
const GETS: usize = 4;
const GET_TIMEOUT_MS: u32 = 2000;

pub(super) async fn answer(
    service: &Service,
    index: &Index,
    mut query: IndexQuery,
    timeout: Duration,
) -> Result<IndexResponse, ClientError> {
    let range = Range::of(&query)?;
    if let Some(behind) =
        freshness::wait(index, &mut query.freshness, Stage::Ready, timeout).await?
    {
        return Ok(behind);
    }
    let _turn = service.readers.acquire().await;
    let (entries, has_more) =
        entries(index, &range, query.descending, query.limit.clamp(1, ROWS_MAX)).await?;
    let mut cursor = entries.last().filter(|_| has_more).map(|it| it.position.clone());
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut read = stream::iter(&entries).map(|it| row(service, index, &range, it)).buffered(GETS);
    for entry in &entries {
        let Some(row) = read.try_next().await?.flatten() else { continue };
        bytes += row.size();
        rows.push(row);
        if PAGE_BYTES_MAX <= bytes {
            cursor = Some(entry.position.clone());
            break;
        }
    }
    Ok(IndexResponse::Page { rows: rows.into(), cursor: cursor.map(Into::into) })
}

/// The range that a query asks for.
struct Range {
    /// The bounds on the full sort keys. Entries hold only a prefix of a long value.
    values: (Bound<Vec<u8>>, Bound<Vec<u8>>),
    /// The positions at which matching entries can be, from the cursor on.
    positions: std::ops::Range<Vec<u8>>,
}

impl Range {
    fn of(query: &IndexQuery) -> Result<Self, ClientError> {
        let malformed = |problem| refused(ErrorCode::Malformed, problem);
        let parse = |(scalar, is_included): &(Scalar, bool)| {
            let value = Value::of_scalar(scalar)
                .ok_or_else(|| malformed("a bound of the query is not a JSON number"))?;
            let short = value.sort_key(VALUE_BYTES_MAX);
            let whole = value.sort_key(usize::MAX);
            Ok::<_, ClientError>((
                short,
                if *is_included { Bound::Included(whole) } else { Bound::Excluded(whole) },
            ))
        };
        let lower = query.lower.as_ref().map(parse).transpose()?;
        let upper = query.upper.as_ref().map(parse).transpose()?;
        // A range with only one bound stays within the JSON type of that bound.
        let mut positions = match [&lower, &upper].map(|it| it.as_ref().map(|(short, _)| short[0]))
        {
            [None, None] => vec![]..vec![u8::MAX],
            [Some(one), Some(other)] if one != other => {
                return Err(malformed("the bounds of the query have different types"));
            }
            [Some(kind), _] | [_, Some(kind)] => vec![kind]..vec![kind + 1],
        };
        // The entries of an excluded bound can be skipped only if the bound is short. Otherwise
        // longer values that do match may share its truncated sort key.
        let is_apart = |short: &[u8], bound: &Bound<Vec<u8>>| {
            matches!(bound, Bound::Excluded(_)) && short.len() < VALUE_BYTES_MAX
        };
        if let Some((short, bound)) = &lower {
            positions.start = if is_apart(short, bound) { past(short) } else { short.clone() };
        }
        if let Some((short, bound)) = &upper {
            positions.end = if is_apart(short, bound) { short.clone() } else { past(short) };
        }
        match &query.cursor {
            Some(cursor) if KEY_SIZE_MAX / 2 < cursor.len() => {
                return Err(malformed("the cursor is not that of a query"));
            }
            Some(cursor) if query.descending => positions.end = positions.end.min(cursor.to_vec()),
            Some(cursor) => positions.start = positions.start.max([cursor, &[0][..]].concat()),
            None => {}
        }
        let [lower, upper] =
            [lower, upper].map(|it| it.map_or(Bound::Unbounded, |(_, bound)| bound));
        Ok(Self { values: (lower, upper), positions })
    }
}

/// The first position after the entries of a value.
fn past(value: &[u8]) -> Vec<u8> {
    let last = value.iter().rposition(|byte| *byte < u8::MAX).expect("it begins with its type");
    [&value[..last], &[value[last] + 1]].concat()
}

struct Entry {
    position: Bytes,
    key: Bytes,
}

/// The entries of one partition, as a sorted input to the merge.
struct Run {
    pages: ScanPages,
    prefix_size: usize,
    read: VecDeque<Entry>,
}

impl Run {
    /// Reads pages until there is an entry, or the scan has ended.
    async fn fill(&mut self) -> Result<(), ClientError> {
        while self.read.is_empty()
            && let Some(rows) = self.pages.next().await?
        {
            let entries = rows.into_iter().map(|it| Entry {
                position: it.key.slice(self.prefix_size..),
                key: it.version.payload,
            });
            self.read.extend(entries);
        }
        Ok(())
    }
}

/// The first `limit` entries of a range, merged from all partitions, and whether there are more.
async fn entries(
    index: &Index,
    range: &Range,
    descending: bool,
    limit: u32,
) -> Result<(Vec<Entry>, bool), ClientError> {
    let partitions = if range.positions.is_empty() { 0 } else { index.described.partitions() };
    let run = |partition| {
        let keys = Keys(partition);
        let positions = &range.positions;
        let scan = index
            .entries
            .scan(keys.entry(b""))
            .from(keys.entry(&positions.start))
            .before(keys.entry(&positions.end));
        let scan = if descending { scan.descending() } else { scan };
        // Read twice a partition's fair share, so that it rarely needs a second page.
        let pages = scan
            .level(Level::Quorum)
            .page_size((2 * limit / partitions + 4).min(limit + 1))
            .pages();
        Run { pages, prefix_size: keys.entry(b"").len(), read: VecDeque::new() }
    };
    let mut runs: Vec<Run> = (0..partitions).map(run).collect();
    let mut entries = Vec::new();
    stream::iter(&mut runs).map(Ok).try_for_each_concurrent(SCANS, Run::fill).await?;
    loop {
        let heads =
            runs.iter().enumerate().filter_map(|(at, run)| Some((&run.read.front()?.position, at)));
        match if descending { heads.max() } else { heads.min() } {
            Some((_, at)) if entries.len() < limit as usize => {
                entries.extend(runs[at].read.pop_front());
                runs[at].fill().await?;
            }
            next => return Ok((entries, next.is_some())),
        }
    }
}

/// Reads the row of an entry, and returns it if it still matches. This bypasses the client library,
/// which would drop the annotation that holds the row's expiry time.
async fn row(
    service: &Service,
    index: &Index,
    range: &Range,
    entry: &Entry,
) -> Result<Option<Row>, ClientError> {
    let keyspace = index.source.name().into();
    let key = entry.key.clone().into();
    let get = Request::Get { keyspace, key, at: None, level: Some(Level::Quorum) };
    let Response::Value { version } = service.ask(get, GET_TIMEOUT_MS).await? else {
        unreachable!("it asks for the newest version")
    };
    let version = version.filter(|it| it.action == Action::Put);
    let matches = |value: Value| {
        layout::position(&value.sort_key(VALUE_BYTES_MAX), &entry.key) == entry.position
            && range.values.contains(&value.sort_key(usize::MAX))
    };
    let version =
        version.filter(|it| Value::of_field(&index.field, &it.payload).is_some_and(matches));
    Ok(version.map(|version| Row { key: entry.key.clone().into(), version }))
}
