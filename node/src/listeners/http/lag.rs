//! How far consumer groups are behind, for `/v1/groups` and `/metrics`.
//!
//! In `/metrics`, each group is reported by the node that
//! coordinates it. After a restart, a group has no coordinator until it is
//! queried. This module queries it, so that lag is reported even without consumers.
//!
//! In a partition without a commit, all events that are kept count, as in `starling groups
//! describe`.

mod expiring;
mod rounds;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use starling_client::{Client, GroupInfo, LogCursor, Stamp, Start};
use starling_wire::{GroupOffset, LogRange};
use tokio::sync::{Mutex, watch};

use super::data::Data;
use super::observe::Observed;
use crate::access::Principal;
use crate::envelopes::keyspace_of;
use crate::listeners::local::acting_as;
use rounds::Rounds;

/// Longest time for finding out where logs begin and end. Keyspaces whose ends take longer are left
/// out.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time for counting events. Where that takes longer, offsets are counted instead.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// Keyspaces whose events are counted at a time.
const COUNTED_MAX: usize = 8;
/// Pause before this node asks again for the groups that it has no offsets of.
const ASK_PAUSE: Duration = Duration::from_mins(1);

/// A group and a keyspace.
type Reading = (String, String);
/// The number of events.
pub(super) type Lags = BTreeMap<Reading, u64>;
/// A place in the logs, by keyspace.
type Places = BTreeMap<String, LogCursor>;
/// By the id of the keyspace and the partition, the next offset to process.
type Commits = BTreeMap<(u64, u32), u64>;

/// The offsets that each group has not processed.
type Unread = BTreeMap<Reading, Vec<LogRange>>;

/// Measures the lag of the groups that this node coordinates.
#[derive(Clone)]
pub(super) struct GroupLags {
    data: Data,
    /// Held while groups are asked for, and for a pause after it.
    asking: Arc<Mutex<()>>,
    /// What the members of this node's groups read that have never committed.
    uncommitted: watch::Sender<Vec<Reading>>,
    rounds: Rounds,
}

impl GroupLags {
    pub(super) fn new(data: Data) -> Self {
        let (asking, uncommitted, rounds) = Default::default();
        Self { data, asking, uncommitted, rounds }
    }

    /// The lags of the groups that this node coordinates, and how much of each retention is about to
    /// remove.
    pub(super) async fn read(&self, observed: &Arc<Observed>) -> (Lags, Lags) {
        self.rounds.read(self, observed).await
    }

    /// Begins to ask for the groups that are not among these offsets, unless that was done lately.
    fn look_for_others(&self, offsets: &[(String, GroupOffset)]) {
        if let Ok(asking) = Arc::clone(&self.asking).try_lock_owned() {
            let own = offsets.iter().map(|(group, _)| group.clone()).collect();
            let lags = self.clone();
            tokio::spawn(async move {
                let _asking = asking;
                acting_as(Principal::Node, lags.ask_for_others(&own)).await;
            });
        }
    }

    /// Asks for the groups that have no offsets here. Their coordinators report them from then on.
    async fn ask_for_others(&self, own: &BTreeSet<String>) {
        let Some(client) = self.data.try_client().await else { return };
        let Ok(groups) = client.groups().await else { return };
        let mut uncommitted = Vec::new();
        for group in groups.into_iter().filter(|group| !own.contains(group)) {
            // If it fails, the next round will do.
            let Ok(GroupInfo { members, .. }) = client.group(&group).describe().await else {
                continue;
            };
            if self.coordinates(&group).await {
                let assigned = members.iter().filter_map(GroupInfo::partitions);
                let topics: BTreeSet<String> = assigned.flat_map(BTreeMap::into_keys).collect();
                uncommitted.extend(topics.into_iter().map(|topic| (group.clone(), topic)));
            }
        }
        self.uncommitted.send_replace(uncommitted);
        tokio::time::sleep(ASK_PAUSE).await;
    }

    async fn coordinates(&self, group: &str) -> bool {
        let own = self.data.handle().snapshot().node;
        self.data.handle().coordinators(vec![group.to_owned()]).await == Some(vec![Some(own)])
    }
}

/// The lags of groups with these offsets, and of those that read without having committed.
pub(super) async fn measure(
    data: &Data,
    offsets: &[(String, GroupOffset)],
    uncommitted: &[Reading],
) -> Lags {
    let readings = readings(offsets, uncommitted);
    lags_and_ends(data, &readings).await.0
}

async fn lags_and_ends(data: &Data, readings: &BTreeMap<Reading, Commits>) -> (Lags, Places) {
    let (mut starts, mut ends) = (Places::new(), Places::new());
    // What was found in time counts.
    let _ = tokio::time::timeout(TIMEOUT, look(data, readings, &mut starts, &mut ends)).await;
    let lags = count(data, &unread(readings, &starts, &ends), &ends).await;
    (lags, ends)
}

/// Counts the events at these offsets of the logs that end at `ends`.
async fn count(data: &Data, unread: &Unread, ends: &Places) -> Lags {
    let mut by_topic = BTreeMap::<&str, BTreeSet<LogRange>>::new();
    for ((_, topic), ranges) in unread {
        by_topic.entry(topic).or_default().extend(ranges);
    }
    let mut asked = Vec::new();
    for (topic, ranges) in by_topic {
        asked.push(count_in(data, topic, ends[topic].keyspace, ranges.into_iter().collect()));
    }
    let counted = stream::iter(asked).buffer_unordered(COUNTED_MAX);
    let counted: Vec<_> = counted.take_until(tokio::time::sleep(COUNT_TIMEOUT)).collect().await;
    let events: BTreeMap<_, _> = counted.into_iter().flatten().collect();
    let lag = |(reading, ranges): (&Reading, &Vec<LogRange>)| {
        let id = ends[&reading.1].keyspace;
        let events_in = |range: &LogRange| {
            events.get(&(id, *range)).copied().unwrap_or(range.to.saturating_sub(range.from))
        };
        (reading.clone(), ranges.iter().map(events_in).sum())
    };
    unread.iter().map(lag).collect()
}

/// The number of events in each range of the keyspace with this id, which `topic` shows. Offsets
/// that retention has removed count too, so that a group does not catch up by losing events.
async fn count_in(
    data: &Data,
    topic: &str,
    id: u64,
    ranges: Vec<LogRange>,
) -> Vec<((u64, LogRange), u64)> {
    let Some(client) = data.try_client().await else { return Vec::new() };
    let is_keyspace = data.handle().snapshot().keyspaces.get(topic).is_some();
    let keyspace = keyspace_of(topic).filter(|_| !is_keyspace).unwrap_or(topic);
    let counts = client.count_events((keyspace, id), &ranges, COUNT_TIMEOUT).await;
    let counted = ranges.into_iter().zip(counts);
    counted.map(|(it, count)| ((id, it), count.lost + count.events)).collect()
}

/// Finds the ends of the logs, and their starts where a commit is missing.
async fn look(
    data: &Data,
    readings: &BTreeMap<Reading, Commits>,
    starts: &mut Places,
    ends: &mut Places,
) {
    if readings.is_empty() {
        return;
    }
    let Some(client) = data.try_client().await else { return };
    for topic in readings.keys().map(|(_, topic)| topic).collect::<BTreeSet<_>>() {
        let end = place_of(&client, topic, Start::Latest).await;
        ends.extend(end.map(|end| (topic.clone(), end)));
    }
    for ((_, topic), commits) in readings {
        let Some(end) = ends.get(topic).filter(|_| !starts.contains_key(topic)) else {
            continue;
        };
        let is_committed = |partition| commits.contains_key(&(end.keyspace, partition));
        if end.offsets.iter().any(|(partition, end)| *end > 0 && !is_committed(*partition)) {
            let start = place_of(&client, topic, Start::Stamp(Stamp::ZERO)).await;
            starts.extend(start.map(|start| (topic.clone(), start)));
        }
    }
}

/// Where `start` is in each partition's log; `None` if the keyspace was dropped or cannot be read
/// now.
async fn place_of(client: &Client, topic: &str, start: Start) -> Option<LogCursor> {
    for keyspace in std::iter::once(topic).chain(keyspace_of(topic)) {
        let changes = client.keyspace(keyspace).changes().from(start.clone()).follow(false);
        if let Ok(changes) = changes.await {
            return Some(changes.cursor());
        }
    }
    None
}

fn readings(
    offsets: &[(String, GroupOffset)],
    uncommitted: &[Reading],
) -> BTreeMap<Reading, Commits> {
    let mut readings: BTreeMap<_, _> =
        uncommitted.iter().map(|reading| (reading.clone(), Commits::new())).collect();
    for (group, offset) in offsets {
        let commits = readings.entry((group.clone(), offset.keyspace.0.clone())).or_default();
        commits.insert((offset.id, offset.partition), offset.offset);
    }
    readings
}

fn unread(readings: &BTreeMap<Reading, Commits>, starts: &Places, ends: &Places) -> Unread {
    let ranges = |(reading, commits): (&Reading, &Commits)| {
        let end = ends.get(&reading.1)?;
        let start = starts.get(&reading.1).filter(|start| start.keyspace == end.keyspace);
        let left = |(&partition, &to): (&u32, &u64)| {
            let committed = commits.get(&(end.keyspace, partition));
            let from = committed.or_else(|| start?.offsets.get(&partition)).copied().unwrap_or(0);
            (from < to).then_some(LogRange { partition, from, to })
        };
        Some((reading.clone(), end.offsets.iter().filter_map(left).collect()))
    };
    readings.iter().filter_map(ranges).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_that_of_all_partitions_with_or_without_a_commit() {
        let offset = |keyspace: &str, id, partition, offset| {
            let note = String::new().into();
            ("g".to_owned(), GroupOffset { keyspace: keyspace.into(), id, partition, offset, note })
        };
        let places = |offsets: [u64; 3]| {
            let offsets = (0..).zip(offsets).collect();
            Places::from([(
                "orders".to_owned(),
                LogCursor { keyspace: 7, offsets, snapshot: None },
            )])
        };
        let offsets = [
            offset("orders", 7, 0, 4),
            offset("orders", 7, 1, 5),
            offset("gone", 1, 0, 0),
            // It was dropped, and created again.
            offset("orders", 6, 2, 8),
        ];
        let of = |group: &str| (group.to_owned(), "orders".to_owned());
        let readings = readings(&offsets, &[of("new")]);
        let unread = unread(&readings, &places([1, 0, 2]), &places([10, 5, 9]));
        let range = |partition, from, to| LogRange { partition, from, to };
        let of_new = vec![range(0, 1, 10), range(1, 0, 5), range(2, 2, 9)];
        let of_old = vec![range(0, 4, 10), range(2, 2, 9)];
        assert_eq!(unread, [(of("g"), of_old), (of("new"), of_new)].into());
    }
}
