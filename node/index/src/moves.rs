//! [`Moves`]: the rows that may have escaped a query, because their field changed while it ran.
//!
//! A query passes over the entries in one direction. If a row's field changes against that direction,
//! its entry may jump from the part that is still to be read into the part that was read already. So
//! after its last entry, a query searches the source's log for such changes.
//!
//! Invariants:
//!
//! - Every change within the [`Span`] that moves a row backwards within the range is found, unless the
//!   index had that change before the query began.
//! - A row that was only added, or rewritten with the same field, is not found if the source still
//!   has its earlier version.
//! - Of a row with several entries, only the first within the range counts.
//! - Each search gets further, in bounded time and memory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_clock::Stamp;
use starling_core::replica::{predecessor, successor};
use starling_wire::{Action, Response};

use crate::cursor::Span;
use crate::degraded;
use crate::error::Error;
use crate::host::{Change, Item, Start, Subscription};
use crate::index::Index;
use crate::indexed_offsets::IndexedOffsets;
use crate::layout::Keys;
use crate::range::Range;
use crate::rows::{Lookup, RowReader};

/// The most changes that one search examines.
const CHANGES_MAX: usize = 1000;
/// How many entries are read concurrently.
const SMALL_READS: usize = 256;

/// A put whose field is within the range.
struct Put {
    partition: u32,
    key: Bytes,
    position: Vec<u8>,
}

/// The result of one search.
pub(crate) struct Moves {
    /// The key of each row, by the stamp of its last move.
    pub(crate) keys: BTreeMap<Stamp, Bytes>,
    /// The changes up to this stamp were searched.
    pub(crate) reached: Stamp,
}

impl Moves {
    /// Searches the beginning of `span`.
    pub(crate) async fn find(
        reader: &RowReader<'_>,
        range: &Range<'_>,
        span: Span,
        indexed: &IndexedOffsets,
    ) -> Result<Self, Error> {
        let index = reader.index;
        let read = || read_puts(reader, range, span, indexed);
        let (puts, mut reached) = degraded::restart_if_member_degrades(&*index.host, read).await?;
        // Where a row was before its first put, only its earlier version tells.
        let mut seen = BTreeSet::new();
        let firsts: Vec<(&Stamp, &Put)> =
            puts.iter().filter(|(_, put)| seen.insert(put.key.clone())).collect();
        let lookups: Vec<Lookup> = firsts
            .iter()
            .map(|(stamp, put)| Lookup { key: put.key.clone(), at: Some(predecessor(**stamp)) })
            .collect();
        let mut positions = BTreeMap::new();
        let mut forgotten = BTreeSet::new();
        let take = |lookup: &Lookup, answer: Response| {
            if let Response::Value { version } = answer {
                let put = version.filter(|version| version.action == Action::Put);
                let position = put.and_then(|put| range.position_of(&lookup.key, &put.payload.0));
                positions.extend(position.map(|position| (lookup.key.clone(), position)));
            } else {
                forgotten.insert(lookup.key.clone());
            }
            true
        };
        let done = reader.read(&lookups, take).await?;
        if let Some((stamp, _)) = firsts.get(done) {
            reached = predecessor(**stamp);
        }
        let doubtful = firsts.iter().filter(|(_, put)| forgotten.contains(&put.key));
        let mut moved: BTreeMap<Bytes, Stamp> = stream::iter(doubtful)
            .map(|&(stamp, put)| unless_in_place(index, span.began, *stamp, put))
            .buffered(SMALL_READS)
            .try_filter_map(|found| std::future::ready(Ok(found)))
            .try_collect()
            .await?;
        for (stamp, put) in puts.range(..=reached) {
            let before = positions.insert(put.key.clone(), put.position.clone());
            if before.is_some_and(|before| range.order(&put.position, &before).is_lt()) {
                moved.insert(put.key.clone(), *stamp);
            }
        }
        Ok(Self { keys: moved.into_iter().map(|(key, stamp)| (stamp, key)).collect(), reached })
    }
}

/// The first puts of `span` within the range, and the stamp up to which those are all.
async fn read_puts(
    reader: &RowReader<'_>,
    range: &Range<'_>,
    span: Span,
    indexed: &IndexedOffsets,
) -> Result<(BTreeMap<Stamp, Put>, Stamp), Error> {
    let index = reader.index;
    let partitions = (0..index.source_info.partitions()).collect();
    let all = index.subscription(partitions, Start::Stamp(successor(span.after)));
    let subscription = Subscription { only_puts: true, with_watermarks: true, ..all };
    let mut changes = index.host.subscribe(subscription).await?;
    let mut puts = BTreeMap::new();
    let mut end = span.until;
    let mut reached = span.after;
    while reached < end && (reached == span.after || !reader.is_overdue()) {
        match changes.next().await? {
            None => reached = end,
            Some(Item::Watermark(stamp)) => reached = reached.max(stamp),
            Some(Item::Change(Change {
                partition,
                offset,
                key,
                stamp,
                value: Some(value),
                ..
            })) => {
                if span.after < stamp
                    && stamp <= end
                    && !indexed.contains(partition, offset)
                    && let Some(position) = range.position_of(&key, &value)
                {
                    // Copy the key: it shares its buffer with values.
                    let key = Bytes::copy_from_slice(&key);
                    puts.insert(stamp, Put { partition, key, position });
                }
                if CHANGES_MAX < puts.len()
                    && let Some((newest, _)) = puts.pop_last()
                {
                    end = predecessor(newest);
                }
            }
            Some(_) => {}
        }
    }
    let reached = reached.min(end);
    puts.retain(|stamp, _| *stamp <= reached);
    Ok((puts, reached))
}

/// For a put whose earlier version is gone: counts it as a move, unless its entry has been in the same
/// place since before the query.
async fn unless_in_place(
    index: &Index,
    began: Stamp,
    stamp: Stamp,
    put: &Put,
) -> Result<Option<(Bytes, Stamp)>, Error> {
    let key = Keys(put.partition).entry(&put.position);
    let entry = index.entries.get(key).await?;
    Ok(entry.is_none_or(|entry| began < entry.stamp.0).then(|| (put.key.clone(), stamp)))
}
