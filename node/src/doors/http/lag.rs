//! How far consumer groups are behind, for `/metrics`. Each group is reported by the node that
//! coordinates it. After a restart, a group has no coordinator until it is
//! queried. This module queries it, so that lag is reported even without consumers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use starling_client::{Client, LogCursor, Start};
use starling_wire::GroupOffset;
use tokio::sync::Mutex;

use super::data::Data;
use crate::doors::kafka::debezium::keyspace_of;

/// Longest time for finding out where logs end. Keyspaces that take longer are left out.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Most groups and keyspaces that are reported.
const LAGS_MAX: usize = 2000;
/// Pause before this node asks again for the groups that it does not coordinate.
const ASK_PAUSE: Duration = Duration::from_mins(1);

/// By group and keyspace, the number of events.
pub(super) type Lags = BTreeMap<(String, String), u64>;

/// See the module documentation.
#[derive(Clone)]
pub(super) struct GroupLags {
    data: Data,
    /// Held while groups are asked for, and for a pause after it.
    asking: Arc<Mutex<()>>,
}

impl GroupLags {
    pub(super) fn new(data: Data) -> Self {
        Self { data, asking: Arc::default() }
    }

    /// The lags of the groups that this node coordinates, which have these offsets.
    pub(super) async fn read(&self, offsets: &[(String, GroupOffset)]) -> Lags {
        if let Ok(asking) = Arc::clone(&self.asking).try_lock_owned() {
            let own = offsets.iter().map(|(group, _)| group.clone()).collect();
            let data = self.data.clone();
            tokio::spawn(async move {
                let _asking = asking;
                ask_for_others(&data, &own).await;
            });
        }
        let mut ends = BTreeMap::new();
        let looking = async {
            if offsets.is_empty() {
                return;
            }
            let Some(client) = self.data.own_client().await else { return };
            for (_, offset) in offsets {
                let keyspace = &offset.keyspace.0;
                if !ends.contains_key(keyspace) {
                    ends.insert(keyspace.clone(), end_of(&client, keyspace).await);
                }
            }
        };
        // What was found in time counts.
        let _ = tokio::time::timeout(TIMEOUT, looking).await;
        count(offsets, &ends)
    }
}

/// Asks for the groups that are not coordinated here. Their coordinators report them from then on.
async fn ask_for_others(data: &Data, own: &BTreeSet<String>) {
    let Some(client) = data.own_client().await else { return };
    let Ok(groups) = client.groups().await else { return };
    for group in groups.into_iter().filter(|group| !own.contains(group)) {
        // If it fails, the next round will do.
        let _ = client.group(group).offsets().await;
    }
    tokio::time::sleep(ASK_PAUSE).await;
}

/// The end of each partition's log; `None` if the keyspace was dropped or cannot be read now.
async fn end_of(client: &Client, topic: &str) -> Option<LogCursor> {
    for keyspace in std::iter::once(topic).chain(keyspace_of(topic)) {
        let changes = client.keyspace(keyspace).changes().from(Start::Latest).follow(false);
        if let Ok(changes) = changes.await {
            return Some(changes.cursor());
        }
    }
    None
}

fn count(offsets: &[(String, GroupOffset)], ends: &BTreeMap<String, Option<LogCursor>>) -> Lags {
    let mut lags = Lags::new();
    for (group, offset) in offsets {
        let Some(Some(end)) = ends.get(&offset.keyspace.0) else { continue };
        let end = end.offsets.get(&offset.partition).filter(|_| end.keyspace == offset.id);
        let Some(end) = end else { continue };
        let place = (group.clone(), offset.keyspace.0.clone());
        if lags.contains_key(&place) || lags.len() < LAGS_MAX {
            *lags.entry(place).or_default() += end.saturating_sub(offset.offset);
        }
    }
    lags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_that_of_all_partitions_that_were_begun() {
        let offset = |keyspace: &str, id, partition, offset| {
            let note = String::new().into();
            ("g".to_owned(), GroupOffset { keyspace: keyspace.into(), id, partition, offset, note })
        };
        let end =
            LogCursor { keyspace: 7, offsets: [(0, 10), (1, 5), (2, 9)].into(), snapshot: None };
        let ends = [("orders".to_owned(), Some(end)), ("gone".to_owned(), None)].into();
        let offsets = [
            offset("orders", 7, 0, 4),
            offset("orders", 7, 1, 5),
            offset("gone", 1, 0, 0),
            // It was dropped, and created again.
            offset("orders", 6, 2, 0),
        ];
        let place = ("g".to_owned(), "orders".to_owned());
        assert_eq!(count(&offsets, &ends), [(place, 6)].into());
    }
}
