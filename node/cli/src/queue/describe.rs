//! `starling queue describe`: the settings of a queue, how far it is, and what holds it up.

use std::time::Duration;

use starling_client::{Client, QueuePartition, QueueSettings};
use starling_node::io::time::utc;
use starling_node::queues::info_json;
use starling_node::units::duration_text;

use super::QueueArg;
use crate::Failure;
use crate::output::{Out, count};

pub(super) async fn run(client: &Client, out: Out, queue: &QueueArg) -> Result<(), Failure> {
    let info = queue.of(client).describe().await?;
    out.value(&info_json(queue.keyspace.name(), &queue.name, &info), || {
        let mut text = settings_line(&queue.title(), &info.settings);
        if !info.filter.is_empty() {
            // Quotes and backslashes stay as the filter has them.
            text +=
                &format!("selects {}\n", info.filter.to_string().replace(char::is_control, " "));
        }
        text += &progress_text(&info.partitions);
        text += &warnings(&info.partitions);
        text
    })
}

pub(super) fn settings_line(title: &str, settings: &QueueSettings) -> String {
    let time = |ms: u64| duration_text(Duration::from_millis(ms));
    format!(
        "{title}{}: {}, from the {} event, lease {}, {}{}, backoff {} to {}, at most {} unfinished in a partition\n",
        if settings.is_paused { " (paused)" } else { "" },
        if settings.is_unordered { "unordered" } else { "ordered by key" },
        if settings.from_latest { "latest" } else { "earliest" },
        time(settings.lease_ms),
        count(settings.attempts.into(), "attempt"),
        match settings.retry_for_ms {
            0 => String::new(),
            ms => format!(" and more for {}", time(ms)),
        },
        time(settings.backoff_ms),
        time(settings.backoff_ms_max.max(settings.backoff_ms)),
        settings.unfinished_max,
    )
}

/// The totals, and a line for each partition that has something to show.
fn progress_text(partitions: &[QueuePartition]) -> String {
    let mut text = counts_text(partitions);
    for it in partitions.iter().filter(|it| it.backlog > 0 || it.dead > 0) {
        let counts = counts_text(std::slice::from_ref(it));
        text += &format!("  partition {} at {} of {}: {counts}", it.partition, it.offset, it.end);
    }
    text
}

fn counts_text(partitions: &[QueuePartition]) -> String {
    let sum = |of: fn(&QueuePartition) -> u64| partitions.iter().map(of).sum::<u64>();
    let oldest_ms = partitions.iter().filter_map(|it| it.oldest_ms).min();
    format!(
        "{} left ({} leased, {} retrying), {}, {}{}\n",
        count(sum(|it| it.backlog), "job"),
        sum(|it| it.leased),
        sum(|it| it.retrying),
        count(sum(|it| it.dead), "dead letter"),
        count(sum(|it| it.failures), "failed attempt"),
        oldest_ms.map_or(String::new(), |ms| format!("; the oldest job is of {}", utc(ms))),
    )
}

fn warnings(partitions: &[QueuePartition]) -> String {
    let mut text = String::new();
    for it in partitions.iter().filter(|it| it.is_full) {
        text += &format!(
            "Partition {} is full, so its later events wait. A key may be busy or failing: look at the job at offset {}, or raise --unfinished-max.\n",
            it.partition, it.offset
        );
    }
    let lost: u64 = partitions.iter().map(|it| it.lost).sum();
    if lost > 0 {
        text += &format!(
            "Retention or compaction has removed {} from the log. Add workers, or keep the log longer: see `starling keyspace alter`.\n",
            count(lost, "unfinished job")
        );
    }
    let missed: u64 = partitions.iter().map(|partition| partition.missed).sum();
    if missed > 0 {
        text += &format!(
            "The queue began on a log from which retention had removed {}, so some keys may never have had a job.\n",
            count(missed, "offset")
        );
    }
    for partition in partitions.iter().filter(|partition| partition.log_losses > 0) {
        text += &format!(
            "Partition {} has lost the end of its log with its disks. The jobs and dead letters of the lost events are gone, and the queue has gone on with the first new event.\n",
            partition.partition
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_partitions_and_lost_jobs_are_named() {
        let mut partitions = [QueuePartition::default(); 2];
        assert_eq!(warnings(&partitions), "");
        partitions[0].lost = 3;
        partitions[1].partition = 1;
        partitions[1].is_full = true;
        let text = warnings(&partitions);
        assert!(text.starts_with("Partition 1 is full"), "{text}");
        assert!(text.contains("removed 3 unfinished jobs"), "{text}");
    }
}
