//! Reads the logs of a keyspace's partitions for whoever looks for something in them.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_wire::codec::Blob;
use starling_wire::{LogBatch, LogFrom, LogItem, LogRequest};

use super::messages::Code;
use super::{Kafka, code_of};
use crate::handle::{Item, Wanted};

/// How long the disk may take.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// What is known about partitions, or why it is not.
pub(super) type Found<T> = BTreeMap<u32, Result<T, Code>>;

pub(super) fn with_refused<T>(found: BTreeMap<u32, T>, refused: BTreeMap<u32, Code>) -> Found<T> {
    let found = found.into_iter().map(|(partition, value)| (partition, Ok(value)));
    found.chain(refused.into_iter().map(|(partition, code)| (partition, Err(code)))).collect()
}

/// Follows all events of these partitions, including hidden ones.
pub(super) fn request(keyspace: u64, from: impl IntoIterator<Item = (u32, LogFrom)>) -> LogRequest {
    LogRequest {
        keyspace,
        partitions: from.into_iter().collect(),
        prefix: Blob::default(),
        action: None,
        hidden: true,
        watermarks: false,
        follow: true,
    }
}

/// Reads logs until `look` is satisfied with each partition, or they end. Returns those that cannot
/// be read.
pub(super) async fn read(
    kafka: &Kafka,
    keyspace: u64,
    mut open: BTreeMap<u32, LogFrom>,
    follow: bool,
    mut look: impl FnMut(&LogBatch) -> bool,
) -> BTreeMap<u32, Code> {
    let subscribe = |open: &BTreeMap<u32, LogFrom>| {
        let request = request(keyspace, open.iter().map(|(&partition, &from)| (partition, from)));
        kafka.session.subscribe(Wanted::Fetch(LogRequest { follow, ..request }))
    };
    let (mut subscription, mut refused, mut unwanted) = (subscribe(&open), BTreeMap::new(), 0);
    while !open.is_empty() {
        // A subscription goes on reading the logs that `look` is done with. A new one costs a read
        // of each open log, so it pays once as many were in vain.
        if open.len() < unwanted {
            (subscription, unwanted) = (subscribe(&open), 0);
        }
        let item = tokio::time::timeout(READ_TIMEOUT, subscription.next()).await;
        let Ok(Some(Item::Log(item))) = item else {
            refused.extend(open.into_keys().map(|partition| (partition, Code::StorageError)));
            break;
        };
        match &*item {
            LogItem::Batches(batches) => {
                for batch in batches.iter() {
                    if open.remove(&batch.partition).is_none() {
                        unwanted += usize::from(!batch.events.is_empty());
                    } else if !look(batch) {
                        open.insert(batch.partition, LogFrom::Offset(batch.next));
                    }
                }
            }
            LogItem::Gap { .. } => {}
            LogItem::Refused { partition, error } => {
                refused.extend(open.remove(partition).map(|_| (*partition, code_of(error))));
            }
            LogItem::End => break,
            LogItem::Error(error) => {
                refused.extend(open.into_keys().map(|partition| (partition, code_of(error))));
                break;
            }
        }
    }
    refused
}
