//! The client library's subscriptions, in the form in which indexes use them.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use starling_client::{Action, ChangesEvent, Client, ErrorCode, WireError};
use starling_index::{Change, ChangeStream, Error, Item, Start, Subscription};

use super::error_of;

struct LibraryStream(starling_client::ChangeStream);

/// Subscribes to a keyspace. The library looks the keyspace up by name, and may still know an earlier
/// keyspace of that name, so this checks the id and refreshes the topology if it differs.
pub(super) async fn subscribe(
    client: &Client,
    wanted: Subscription,
) -> Result<Box<dyn ChangeStream>, Error> {
    let keyspace = client.keyspace(wanted.source.settings.name.as_str());
    let mut changes = keyspace.changes().partitions(wanted.partitions).follow(wanted.follows);
    changes = match wanted.start {
        Start::Latest => changes,
        Start::Stamp(stamp) => changes.from(stamp),
        Start::Checkpoint(text) => {
            changes.resume(text.parse().map_err(|_| Error::corrupt_state())?)
        }
    };
    if wanted.with_hidden {
        changes = changes.with_hidden();
    }
    if wanted.with_watermarks {
        changes = changes.watermarks();
    }
    if wanted.only_puts {
        changes = changes.only(Action::Put);
    }
    let problem = match changes.await {
        Ok(stream) if stream.cursor().keyspace == wanted.source.id.0 => {
            return Ok(Box::new(LibraryStream(stream)));
        }
        Ok(_) => "the keyspace was replaced".to_owned(),
        Err(error) => error.to_string(),
    };
    client.topology().await.map_err(error_of)?;
    Err(Error::Refused(WireError::new(ErrorCode::Unavailable, problem)))
}

impl ChangeStream for LibraryStream {
    fn next(&mut self) -> LocalBoxFuture<'_, Result<Option<Item>, Error>> {
        self.0.next().map(|event| Ok(event.map_err(error_of)?.map(item_of))).boxed_local()
    }

    fn offsets(&self) -> BTreeMap<u32, u64> {
        self.0.cursor().offsets
    }

    fn checkpoint(&self) -> String {
        self.0.checkpoint().to_string()
    }
}

fn item_of(event: ChangesEvent) -> Item {
    match event {
        ChangesEvent::Change(change) => Item::Change(Change {
            partition: change.partition,
            offset: change.offset,
            key: change.key,
            stamp: change.version.stamp,
            is_erased: change.version.is_erased(),
            is_hidden: change.hidden,
            value: (change.version.action == Action::Put).then_some(change.version.payload),
        }),
        ChangesEvent::Watermark(stamp) => Item::Watermark(stamp),
        ChangesEvent::Gap { .. } => Item::Gap,
        ChangesEvent::Snapshot(_) | ChangesEvent::SnapshotEnd => {
            unreachable!("no subscription of an index begins with a snapshot")
        }
    }
}
