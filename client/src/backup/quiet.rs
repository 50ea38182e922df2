//! [`quiet_watermarks`]: finds the partitions of a keyspace that have nothing new for a backup.
//!
//! A [`PartitionReader`](super::PartitionReader) opens a stream for each partition. Most partitions
//! of a cluster with many keyspaces are quiet, and one stream can tell that for all that a node has.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_wire::{KeyspaceState, LogItem};
use tokio::time::timeout;

use super::reader::open_logs;
use crate::client::Client;
use crate::exchange::Exchange;

/// By partition: the next offset, and a time in milliseconds that no event before it is stamped after.
pub type Places = BTreeMap<u32, (u64, u64)>;

/// What the replicas have told of some partitions.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Quiet {
    /// By partition, a later watermark at the same offset, in milliseconds. A partition that is
    /// missing may have news or trouble, which its reader finds out.
    pub watermarks: BTreeMap<u32, u64>,
    /// Whether a replica has failed to answer.
    pub has_failed: bool,
}

/// Asks one home replica of each partition whether its log goes on. Nothing is tried again.
pub async fn quiet_watermarks(client: &Client, keyspace: &KeyspaceState, places: Places) -> Quiet {
    let mut quiet = Quiet::default();
    for (node, places) in by_replica(client, keyspace, places) {
        let answered = async {
            let mut stream = open_logs(client, node, keyspace.id, places.clone()).await.ok()?;
            listen(client, &mut stream, &places, &mut quiet.watermarks).await
        };
        quiet.has_failed |= answered.await.is_none();
    }
    quiet
}

/// Divides the partitions among few of their home replicas that are most likely to answer.
fn by_replica(
    client: &Client,
    keyspace: &KeyspaceState,
    places: Places,
) -> BTreeMap<NodeId, Places> {
    let routing = client.inner.routing();
    let mut asked = BTreeMap::<NodeId, Places>::new();
    for (partition, place) in places {
        let homes = routing.homes_at(&keyspace.name, partition).iter().copied();
        let best =
            homes.min_by_key(|node| (routing.health(*node, false), !asked.contains_key(node)));
        if let Some(node) = best {
            asked.entry(node).or_default().insert(partition, place);
        }
    }
    asked
}

/// Notes watermarks until the stream ends or has anything else; `None` if it fails.
async fn listen(
    client: &Client,
    stream: &mut Exchange,
    places: &Places,
    watermarks: &mut BTreeMap<u32, u64>,
) -> Option<()> {
    let time_limit = client.inner.config.request_timeout / 2;
    loop {
        let batches = match timeout(time_limit, stream.next(|| ())).await.ok()?.ok()? {
            LogItem::Batches(batches) => batches,
            LogItem::End | LogItem::Gap { .. } => return Some(()),
            LogItem::Refused { .. } | LogItem::Error(_) => return None,
        };
        for batch in batches.iter() {
            let &(next, _) = places.get(&batch.partition)?;
            // The node would go on to send all events, which the reader then reads again.
            if batch.next != next || !batch.events.is_empty() {
                return Some(());
            }
            // A log that is shorter is behind, or another one: its watermark is not for this offset.
            if batch.end >= next {
                watermarks.insert(batch.partition, batch.up_to.0.time.physical_ms());
            }
        }
    }
}
