//! Waits for an index to catch up with its keyspace.
//!
//! A client gets `Freshness::Offsets` to ask again with, and passes it back unread. It has the end of
//! each partition's log, and then the time at which those were asked for.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use futures_util::future::try_join;
use starling_clock::{Backoff, HybridTime, NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_wire::codec::Blob;
use starling_wire::{Freshness, IndexResponse, LogFrom, LogItem, LogRequest};

use crate::error::Error;
use crate::host::{Start, after};
use crate::index::Index;
use crate::indexed_offsets::IndexedOffsets;
use crate::layout::{Progress, Stage};

/// The pauses between the looks at how far an index has come.
const POLLING: Backoff = Backoff::new(2, 20);
/// No event has this stamp, so a subscription from it starts at the end of each log, and waits there
/// until all earlier writes have arrived.
const END: Stamp = Stamp::new(HybridTime::MAX, NodeId(0));

/// Waits until the index has reached `stage` in all partitions, and is as fresh as requested.
/// Returns `None` then, or the answer `Behind` after `wait_ms`. `freshness` is [fixed](fix).
pub(crate) async fn wait(
    index: &Index,
    freshness: &mut Freshness,
    stage: Stage,
    wait_ms: u64,
) -> Result<Option<IndexResponse>, Error> {
    let deadline = index.host.now().plus_ms(wait_ms);
    let mut pauses = POLLING.pauses();
    *freshness = fix(index, freshness).await?;
    let mut counted = Vec::new();
    loop {
        let progress = index.progress().await?;
        if index.source_info.may_have_locks() && progress != counted {
            skip_empty_ends(index, &progress, freshness).await;
            counted.clone_from(&progress);
        }
        if has_reached(&progress, freshness, stage) {
            return Ok(None);
        }
        let next_look = after(&*index.host, pauses.next_pause());
        index.host.sleep_until(next_look.min(deadline)).await;
        if deadline <= next_look {
            let is_building = !has_reached(&progress, &Freshness::Any, stage);
            return Ok(Some(IndexResponse::Behind { freshness: freshness.clone(), is_building }));
        }
    }
}

/// Lowers each offset of `freshness` to the progress of the index, if no event lies in between. An
/// indexer reports only after a while that it has passed locks, because each report is a write.
async fn skip_empty_ends(index: &Index, progress: &[Option<Progress>], freshness: &mut Freshness) {
    let Freshness::Offsets(ends) = freshness else { return };
    let counts = index.count_unindexed(progress, ends).await;
    for (end, counted) in ends.0.iter_mut().zip(counts) {
        if let Some((range, count)) = counted
            && count.lost == 0
            && count.events == 0
        {
            *end = range.from.min(*end);
        }
    }
}

/// Whether all partitions have reached `stage`, and the offsets of `freshness` if it has some.
pub(crate) fn has_reached(
    progress: &[Option<Progress>],
    freshness: &Freshness,
    stage: Stage,
) -> bool {
    let ends = match freshness {
        Freshness::Offsets(ends) if !mutation::is(Mutation::QueryWithoutWaiting) => &ends[..],
        _ => &[],
    };
    progress.iter().all(|progress| progress.is_some_and(|progress| stage <= progress.stage))
        && progress.iter().flatten().zip(ends).all(|(progress, end)| *end <= progress.next)
}

/// Replaces `Freshness::Now` by the current ends of the logs, so that a retry waits for the same
/// offsets.
pub(crate) async fn fix(index: &Index, freshness: &Freshness) -> Result<Freshness, Error> {
    if *freshness != Freshness::Now {
        return Ok(freshness.clone());
    }
    let time = index.now_bounds().await.start;
    let ends = ends(index).await?;
    Ok(Freshness::Offsets(ends.into_values().chain([time.packed()]).collect()))
}

/// The stamp up to which an index has all changes, once it has reached this fixed `freshness`.
pub(crate) fn stamp_of(index: &Index, freshness: &Freshness) -> Option<Stamp> {
    let Freshness::Offsets(numbers) = freshness else { return None };
    let time = HybridTime::from_packed(*numbers.0.get(index.source_info.partitions() as usize)?)?;
    Some(Stamp::new(time, NodeId(u64::MAX)))
}

/// The end offsets of the logs that [`fix`] has stored in `freshness`. Once [`has_reached`] is true,
/// the index has every change before them.
pub(crate) fn offsets_of(index: &Index, freshness: &Freshness) -> IndexedOffsets {
    let Freshness::Offsets(numbers) = freshness else { return IndexedOffsets::default() };
    let partitions = index.source_info.partitions() as usize;
    let ends = numbers.0.iter().copied().take(partitions).collect();
    IndexedOffsets { keyspace: index.source_info.id.0, ends }
}

/// Where each log ends, once it has all writes that were acknowledged before.
async fn ends(index: &Index) -> Result<BTreeMap<u32, u64>, Error> {
    let snapshot = index.host.snapshot();
    let is_here =
        |partition: &u32| snapshot.homes(&index.source_info, *partition).contains(&snapshot.node);
    let (here, elsewhere): (Vec<u32>, Vec<u32>) =
        (0..index.source_info.partitions()).partition(is_here);
    let of_here = async {
        let mut ends = ends_here(index, &here).await;
        let left: Vec<u32> =
            here.iter().copied().filter(|partition| !ends.contains_key(partition)).collect();
        ends.extend(index.ends(Start::Stamp(END), left).await?);
        Ok::<_, Error>(ends)
    };
    let (mut ends, others) = try_join(of_here, index.ends(Start::Stamp(END), elsewhere)).await?;
    ends.extend(others);
    Ok(ends)
}

/// The ends that this node's own replica can have confirmed. The client library would ask any replica,
/// and then compare it with another, which takes two more round trips.
async fn ends_here(index: &Index, partitions: &[u32]) -> BTreeMap<u32, u64> {
    let mut ends = BTreeMap::new();
    if partitions.is_empty() {
        return ends;
    }
    let request = LogRequest {
        keyspace: index.source_info.id.0,
        partitions: partitions
            .iter()
            .map(|partition| (*partition, LogFrom::Stamp(END.into())))
            .collect(),
        prefix: Blob::default(),
        action: None,
        hidden: false,
        watermarks: false,
        follow: false,
    };
    let mut refused = BTreeSet::new();
    let mut subscription = index.host.subscribe_here(request);
    while let Some(item) = subscription.next().await {
        match item {
            LogItem::Batches(batches) => {
                ends.extend(batches.iter().map(|batch| (batch.partition, batch.next)));
            }
            LogItem::Gap { partition, .. } | LogItem::Refused { partition, .. } => {
                refused.insert(partition);
            }
            LogItem::End => {
                ends.retain(|partition, _| !refused.contains(partition));
                return ends;
            }
            LogItem::Error(_) => break,
        }
    }
    BTreeMap::new()
}
