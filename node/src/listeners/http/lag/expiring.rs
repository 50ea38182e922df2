//! The events that a group has not processed, and that retention is about to remove.
//!
//! Those are the events that have reached four fifths of the log's age bound, and the oldest fifth of
//! a log that has reached four fifths of a size bound. Sizes are estimated from this node's share.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use starling_client::{HybridTime, KeyspaceUsage, LogCursor, NodeId, Stamp, Start};
use starling_wire::LogRange;

use super::{Commits, GroupLags, Lags, Observed, Places, Reading, Unread, count, place_of};
use crate::envelopes::keyspace_of;
use crate::io::time::wall_ms;
use crate::usage::{find, log_bytes};

/// Keyspaces that take longer are left out.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Keyspaces that are looked at at a time.
const ASKED_MAX: usize = 8;
/// The last of this many parts of a bound counts as near it.
const PARTS: u64 = 5;

/// Offsets, by partition.
type Ranges = BTreeMap<u32, Range<u64>>;

fn nearly(bound: u64) -> u64 {
    bound - bound / PARTS
}

impl GroupLags {
    /// How many events of each lag are about to go.
    pub(in crate::listeners::http) async fn expiring(
        &self,
        observed: &Observed,
        readings: &BTreeMap<Reading, Commits>,
        lags: &Lags,
        ends: &Places,
    ) -> Lags {
        let behind: BTreeSet<&String> =
            lags.iter().filter(|(_, lag)| **lag > 0).map(|((_, topic), _)| topic).collect();
        let mut asked = Vec::new();
        for topic in behind {
            asked.push(async move {
                (topic.clone(), self.leaving(observed, topic, &ends[topic]).await)
            });
        }
        let found = stream::iter(asked).buffer_unordered(ASKED_MAX);
        let found: BTreeMap<String, Option<Ranges>> =
            found.take_until(tokio::time::sleep(TIMEOUT)).collect().await;
        let mut expiring = Unread::new();
        for (reading, lag) in lags {
            if let Some(Some(leaving)) = found.get(&reading.1) {
                let ranges = unread(leaving, ends[&reading.1].keyspace, &readings[reading]);
                expiring.insert(reading.clone(), ranges);
            } else if *lag == 0 {
                expiring.insert(reading.clone(), Vec::new());
            }
        }
        count(&self.data, &expiring, ends).await
    }

    /// What is about to go of the logs that end at `end`; `None` if that cannot be found out now.
    async fn leaving(&self, observed: &Observed, topic: &str, end: &LogCursor) -> Option<Ranges> {
        let usage = observed.usage.as_ref()?;
        let mut kept = find(usage, topic).or_else(|| find(usage, keyspace_of(topic)?))?.clone();
        if kept.has_unenforced_bound {
            let default_ms = observed.status.as_ref().ok()?.storage.change_age_ms_max;
            kept.age_ms_max = kept.age_ms_max.map(|ms| ms.max(default_ms));
            kept.partition_bytes_max = None;
        }
        let client = self.data.try_client().await?;
        let start = place_of(&client, topic, Start::Stamp(Stamp::ZERO)).await?;
        let offsets = |(partition, last): (&u32, &u64)| {
            (*partition, start.offsets.get(partition).copied().unwrap_or(0).min(*last)..*last)
        };
        let logs: Ranges = end.offsets.iter().map(offsets).collect();
        let replicas =
            self.data.handle().snapshot().keyspaces.get(&kept.name)?.settings.replication;
        let all_bytes = log_bytes(&kept).saturating_mul(client.nodes().len() as u64);
        let mut leaving = by_size(&kept, all_bytes / u64::from(replicas.max(1)), logs);
        if let Some(age_ms) = kept.age_ms_max {
            let ms = wall_ms().saturating_sub(nearly(age_ms)).min(HybridTime::PHYSICAL_MS_MAX);
            let since = Start::Stamp(Stamp::new(HybridTime::new(ms, 0), NodeId(0)));
            let young = place_of(&client, topic, since).await?;
            for (partition, range) in &mut leaving {
                range.end = range.end.max(young.offsets.get(partition).copied().unwrap_or(0));
            }
        }
        Some(leaving)
    }
}

/// Shortens logs, which take `bytes` together, to what is about to go for its size.
fn by_size(kept: &KeyspaceUsage, bytes: u64, mut logs: Ranges) -> Ranges {
    let all: u128 = logs.values().map(|log| u128::from(log.end - log.start)).sum();
    let are_full = kept.node_bytes_max.is_some_and(|most| nearly(most) <= kept.archive_bytes);
    for log in logs.values_mut() {
        let events = log.end - log.start;
        let share = u128::from(bytes) * u128::from(events) / all.max(1);
        // A node without a replica can only tell that the log has begun to lose events.
        let has_lost = bytes == 0 && log.start > 0;
        let is_full = kept
            .partition_bytes_max
            .is_some_and(|most| has_lost || u128::from(nearly(most)) <= share);
        log.end = log.start + if are_full || is_full { events.div_ceil(PARTS) } else { 0 };
    }
    logs
}

fn unread(leaving: &Ranges, keyspace: u64, commits: &Commits) -> Vec<LogRange> {
    let left = |(&partition, range): (&u32, &Range<u64>)| {
        let from = commits.get(&(keyspace, partition)).copied().unwrap_or(0).max(range.start);
        (from < range.end).then_some(LogRange { partition, from, to: range.end })
    };
    leaving.iter().filter_map(left).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_fifth_of_a_log_is_about_to_go_once_it_is_nearly_full() {
        let expiring = |kept: &KeyspaceUsage, bytes: u64, next: u64| {
            let leaving = by_size(kept, bytes, [(0, 100..190), (1, 0..10)].into());
            let ranges = unread(&leaving, 7, &[((7, 0), next)].into());
            ranges.iter().map(|it| it.to - it.from).sum::<u64>()
        };
        let mut kept = KeyspaceUsage::default();
        assert_eq!(expiring(&kept, 1000, 0), 0);
        kept.partition_bytes_max = Some(1000);
        assert_eq!([0, 110, 118].map(|next| expiring(&kept, 1000, next)), [18, 8, 0]);
        assert_eq!([800, 0].map(|bytes| expiring(&kept, bytes, 0)), [0, 18]);
        (kept.node_bytes_max, kept.archive_bytes) = (Some(1000), 800);
        assert_eq!(expiring(&kept, 800, 0), 18 + 2);
    }
}
