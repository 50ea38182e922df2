//! Lists, retries and drops a queue's dead letters.
//!
//! A *dead letter* is the stored record of a job that has failed permanently. Its error message is
//! stored under a separate key, so that the message can be erased together with the job's event. A
//! letter's *place* is the partition and the offset of its job.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_wire::codec::{Text, WireStamp};
use starling_wire::{DeadJob, QueueResponse};

use super::handlers::Handled;
use super::operation::{Context, HandlerCall};
use super::records;
use crate::consumers::state_table;
use crate::peer::{EventName, QueueName, ServerRequest};

/// What becomes of a letter that is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    Drop,
    /// It becomes a job again.
    Retry,
    /// It becomes a job again, whose event may come from the key's history if the log has dropped it.
    Revive,
}

/// Returns up to `limit` letters after the place `after`, with their error messages.
pub(super) async fn list(
    cx: &mut Context,
    queue: &QueueName,
    after: Option<(u32, u64)>,
    limit: u32,
) -> Handled {
    let Some((record, _)) = cx.read_record(queue, state_table::find).await? else {
        return Ok(None);
    };
    let (keyspace, id) = (queue.keyspace, record.id);
    let after = after.map(|place| records::dead_key(keyspace, id, place));
    let (rows, last) =
        cx.read_page(&records::dead_prefix(keyspace, id), after.as_deref(), limit).await?;

    // The keys of the error messages sort in the same order as the letters.
    let letters = rows.iter().filter_map(|row| records::decode(&row.version.payload));
    let mut letters: BTreeMap<Bytes, DeadJob> =
        letters.map(|job| (records::error_key(keyspace, id, &job), job)).collect();
    let prefix = records::errors_prefix(keyspace, id);
    let mut read_to = letters.first_key_value().map(|(first, _)| first.slice(..first.len() - 1));
    while let Some(after) = read_to {
        let left = letters.keys().filter(|key| after < **key).count();
        if left == 0 {
            break;
        }
        let (errors, last) =
            cx.read_page(&prefix, Some(&after), left.try_into().unwrap_or(limit)).await?;
        for row in errors {
            if let Some(letter) = letters.get_mut(&row.key.0) {
                letter.error = Text(String::from_utf8_lossy(&row.version.payload).into_owned());
            }
        }
        read_to = last.map(|key| key.0);
    }
    let next = last.and_then(|key| records::dead_place(&key));
    Ok(Some(QueueResponse::DeadLetters { letters: letters.into_values().collect(), next }))
}

/// Removes the letters at these places, and returns how many there were.
pub(super) async fn remove(
    cx: &mut Context,
    queue: &QueueName,
    places: &[(u32, u64)],
    removal: Removal,
) -> Handled {
    let Some((record, _)) = cx.read_record(queue, state_table::find).await? else {
        return Ok(None);
    };
    let keys =
        places.iter().map(|place| records::dead_key(queue.keyspace, record.id, *place)).collect();
    let mut by_partition: BTreeMap<u32, Vec<(DeadJob, WireStamp)>> = BTreeMap::new();
    for stored in cx.read_all(keys).await? {
        if let Some(letter) = records::decode::<DeadJob>(&stored.payload) {
            by_partition.entry(letter.partition).or_default().push((letter, stored.stamp));
        }
    }
    let mut requests = Vec::new();
    for (&partition, letters) in &by_partition {
        requests.push((partition, request_to_remove(partition, letters, removal)));
    }
    let Some(outcomes) = cx.change_jobs(requests).await? else { return Ok(None) };

    if cx.kernel(|kernel| kernel.features().has_extended_queues()) {
        for ((letter, _), is_removed) in by_partition.values().flatten().zip(&outcomes) {
            if *is_removed {
                cx.send(HandlerCall::Delete(records::error_key(queue.keyspace, record.id, letter)));
            }
        }
    }
    Ok(Some(QueueResponse::Changed(outcomes.into_iter().map(u32::from).sum())))
}

/// The request to a partition's server. Each letter comes with the version stamp of its stored record.
fn request_to_remove(
    partition: u32,
    letters: &[(DeadJob, WireStamp)],
    removal: Removal,
) -> ServerRequest {
    if removal == Removal::Revive {
        let with_event = |(letter, stamp): &(DeadJob, WireStamp)| {
            (letter.offset, *stamp, EventName { key: letter.key.clone(), stamp: letter.stamp })
        };
        ServerRequest::Revive { partition, letters: letters.iter().map(with_event).collect() }
    } else {
        let letters = letters.iter().map(|(letter, stamp)| (letter.offset, *stamp)).collect();
        ServerRequest::Remove { partition, letters, retry: removal == Removal::Retry }
    }
}
