//! An operator's requests about individual jobs that are running, waiting or due later.
//!
//! A job's *place* is the partition and the offset of its event. Each partition has a *server*, the node
//! that hands out its jobs.

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_wire::codec::List;
use starling_wire::{JobStage, QueueResponse, SchedulePlace};

use super::handlers::{Handled, for_all_partitions};
use super::operation::Context;
use crate::consumers::state_table;
use crate::peer::{QueueAnswer, QueueName, ServerRequest};

/// The number of partitions that are asked for their jobs at the same time. Each may have a whole page.
const PARTITIONS_AT_ONCE: usize = 16;

/// Returns up to `limit` jobs after the place `after`.
pub(super) async fn list(
    cx: &mut Context,
    queue: &QueueName,
    stage: JobStage,
    after: Option<(u32, u64)>,
    limit: u32,
) -> Handled {
    if cx.read_record(queue, state_table::find).await?.is_none() {
        return Ok(None);
    }
    let (first, from) = after.map_or((0, 0), |(first, offset)| (first, offset.saturating_add(1)));
    let request = |partition| {
        let from = if partition == first { from } else { 0 };
        (partition, ServerRequest::List { partition, stage, from, limit })
    };
    let requests: Vec<_> = (first..cx.keyspace_of(queue)?.partitions()).map(request).collect();
    let mut jobs = Vec::new();
    for requests in requests.chunks(PARTITIONS_AT_ONCE) {
        let Some(answers) = cx.ask_servers(requests.to_vec()).await? else { return Ok(None) };
        for answer in answers {
            if let QueueAnswer::Listed(listed) = answer {
                jobs.extend(listed.0);
            }
        }
        if limit as usize <= jobs.len() {
            jobs.truncate(limit as usize);
            let next = jobs.last().map(|last| (last.partition, last.offset));
            return Ok(Some(QueueResponse::ListedJobs { jobs: jobs.into(), next }));
        }
    }
    Ok(Some(QueueResponse::ListedJobs { jobs: jobs.into(), next: None }))
}

/// Returns up to `limit` values that fall due after the schedule position `after`, or else from now on.
pub(super) async fn list_due(
    cx: &mut Context,
    queue: &QueueName,
    after: Option<SchedulePlace>,
    limit: u32,
) -> Handled {
    if cx.read_record(queue, state_table::find).await?.is_none() {
        return Ok(None);
    }
    let now = || (cx.kernel(|kernel| kernel.time.ttl_ms(kernel.now)), Stamp::ZERO.into());
    let after = after.unwrap_or_else(now);
    let request = |partition| ServerRequest::ListDue { partition, after, limit };
    let Some(answers) = cx.ask_servers(for_all_partitions(cx, queue, request)?).await? else {
        return Ok(None);
    };
    // The page must end at the earliest point where any partition's list was cut off. Otherwise the next
    // page would skip values of that partition.
    let mut next: Option<SchedulePlace> = None;
    let mut all = Vec::new();
    for answer in answers {
        if let QueueAnswer::Due { values, reached } = answer {
            all.extend(values.0);
            next = next.into_iter().chain(reached).min_by_key(order);
        }
    }
    all.retain(|value| next.is_none_or(|next| order(&value.place) <= order(&next)));
    all.sort_by_key(|value| order(&value.place));
    if (limit as usize) < all.len() {
        all.truncate(limit as usize);
        next = all.last().map(|last| last.place);
    }
    Ok(Some(QueueResponse::DueValues { values: all.into(), next }))
}

fn order(place: &SchedulePlace) -> (u64, Stamp) {
    (place.0, place.1.0)
}

/// Sends `request` about the jobs at these places to their servers, and returns how many it has changed.
pub(super) async fn change(
    cx: &mut Context,
    queue: &QueueName,
    places: &[(u32, u64)],
    request: fn(u32, List<u64>) -> ServerRequest,
) -> Handled {
    if cx.read_record(queue, state_table::find).await?.is_none() {
        return Ok(None);
    }
    let partitions = cx.keyspace_of(queue)?.partitions();
    let mut by_partition: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for &(partition, offset) in places.iter().filter(|(partition, _)| *partition < partitions) {
        by_partition.entry(partition).or_default().push(offset);
    }
    let requests = by_partition
        .into_iter()
        .map(|(partition, offsets)| (partition, request(partition, offsets.into())));
    let outcomes = cx.change_jobs(requests.collect()).await?;
    Ok(outcomes.map(|outcomes| QueueResponse::Changed(outcomes.into_iter().map(u32::from).sum())))
}
