//! Work queues as JSON, the same in the output of commands and over HTTP.

use serde_json::{Value, json};
use starling_client::{DeadLetter, DueJob, Job, OpenJob, QueueInfo, QueuePartition, QueueSettings};

use crate::io::time::utc;
use crate::json;

/// All settings of a queue.
pub fn settings_json(settings: &QueueSettings) -> Value {
    let mut shown = json!({
        "from_latest": settings.from_latest,
        "unordered": settings.is_unordered,
        "lease_ms": settings.lease_ms,
        "attempts": settings.attempts,
        "backoff_ms": settings.backoff_ms,
        "backoff_ms_max": settings.backoff_ms_max,
        "unfinished_max": settings.unfinished_max,
        "paused": settings.is_paused,
    });
    // Programs send these settings back, perhaps to a node of release 0.5, which refuses this one.
    if settings.retry_for_ms > 0 {
        shown["retry_for_ms"] = settings.retry_for_ms.into();
    }
    shown
}

/// A queue's settings, and how far it is: as a whole, and in each partition.
pub fn info_json(keyspace: &str, queue: &str, info: &QueueInfo) -> Value {
    let names = json!({
        "keyspace": keyspace,
        "queue": queue,
        "settings": settings_json(&info.settings),
    });
    let partitions = info.partitions.iter().map(|it| {
        let place = json!({ "partition": it.partition, "offset": it.offset, "end": it.end });
        with_counts(place, std::slice::from_ref(it))
    });
    let mut shown = with_counts(names, &info.partitions);
    if !info.filter.is_empty() {
        shown["filter"] = json::selections::filter(&info.filter);
    }
    shown["partitions"] = partitions.collect();
    shown
}

/// Adds the figures of these partitions together to an object.
fn with_counts(mut object: Value, partitions: &[QueuePartition]) -> Value {
    let sum = |count: fn(&QueuePartition) -> u64| partitions.iter().map(count).sum::<u64>();
    object["backlog"] = sum(|it| it.backlog).into();
    object["leased"] = sum(|it| it.leased).into();
    object["retrying"] = sum(|it| it.retrying).into();
    object["dead"] = sum(|it| it.dead).into();
    object["failures"] = sum(|it| it.failures).into();
    object["lost"] = sum(|it| it.lost).into();
    object["missed"] = sum(|partition| partition.missed).into();
    object["log_losses"] = sum(|partition| partition.log_losses).into();
    object["oldest"] = partitions.iter().filter_map(|it| it.oldest_ms).min().map(utc).into();
    object["full"] = partitions.iter().any(|it| it.is_full).into();
    object
}

/// A dead letter. Its `event` is null if that is no longer kept.
pub fn dead_letter_json(letter: &DeadLetter) -> Value {
    json!({
        "partition": letter.partition,
        "offset": letter.offset,
        "key": json::bytes(&letter.key),
        "stamp": letter.stamp.to_string(),
        "attempts": letter.attempts,
        "error": letter.error,
        "died": json::time(letter.died),
        "in_log": letter.is_in_log,
        "event": letter.version.as_ref().map(json::version),
    })
}

/// A job that is running or waiting. Its `key` is null if the log no longer has its event.
pub fn open_job_json(job: &OpenJob) -> Value {
    json!({
        "partition": job.partition,
        "offset": job.offset,
        "key": job.key.as_deref().map(json::bytes),
        "attempt": job.attempt,
        "until": json::time(job.until),
        "error": job.error,
    })
}

/// A value that is due later, with the fields that an [open job](open_job_json) has too.
pub fn due_job_json(job: &DueJob) -> Value {
    json!({
        "key": json::bytes(&job.key),
        "stamp": job.stamp.to_string(),
        "attempt": 1,
        "until": json::time(job.due_at),
        "error": "",
    })
}

/// The fields of a job's change, with those of its lease.
pub fn job_json(job: &Job) -> Value {
    let mut fields = json::change(job.change());
    fields.extend(json::info(job.info()));
    let mut shown = Value::from(fields);
    shown["id"] = format!("{:032x}", job.change().id()).into();
    shown["receipt"] = job.receipt().to_string().into();
    shown["attempt"] = job.attempt().into();
    shown["alone"] = job.runs_alone().into();
    shown["lease_ms"] = json::milliseconds(job.lease()).into();
    shown
}
