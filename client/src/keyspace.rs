//! [`Keyspace`]: the reads and writes of one keyspace. Each request is a builder that is awaited.

use std::sync::Arc;

use bytes::Bytes;
use starling_schema::{Contract, Schema};
use starling_wire::Action;

use crate::changes::{Change, Changes};
use crate::error::ClientError;
use crate::group::Group;
use crate::inner::Inner;
use crate::previous::{self, PreviousValue, Reader};
use crate::queue::Queue;
use crate::requests::{
    AlterContract, Append, Erase, Get, Handle, History, Index, IndexInfo, Inferred, Republish,
    Scan, Step, Update, ValueCheck, Write, contract, value_check,
};

/// A handle for reading and writing the keys of one keyspace. Clones are cheap.
///
/// Each method returns a builder, which sends the request when it is awaited:
///
/// ```no_run
/// # async fn example(client: starling_client::Client) -> Result<(), starling_client::ClientError> {
/// use starling_client::Level;
///
/// let orders = client.keyspace("orders");
/// orders.put("order/7", "paid").level(Level::All).await?;
///
/// let mut pages = orders.scan("order/").pages();
/// while let Some(rows) = pages.next().await? {
///     for row in rows {
///         println!("{:?} is {:?}", row.key, row.version.payload);
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Keyspace {
    handle: Handle,
}

impl Keyspace {
    pub(crate) fn new(client: Arc<Inner>, name: String) -> Self {
        Self { handle: Handle::new(client, name) }
    }

    /// The name of the keyspace.
    pub fn name(&self) -> &str {
        &self.handle.name
    }

    /// Sets the value of `key`.
    pub fn put(&self, key: impl Into<Bytes>, payload: impl Into<Bytes>) -> Write {
        Write::new(self.handle.clone(), key.into(), Action::Put, payload.into())
    }

    /// Deletes `key`. The key's history is kept.
    pub fn delete(&self, key: impl Into<Bytes>) -> Write {
        Write::new(self.handle.clone(), key.into(), Action::Delete, Bytes::new())
    }

    /// Deletes `key`, and removes its earlier values from its history, the logs and the indexes.
    /// This cannot be undone. Needs data format 4 and the `admin` right.
    pub fn erase(&self, key: impl Into<Bytes>) -> Erase {
        self.erase_keys([key])
    }

    /// [Erases](Self::erase) several keys, which is much faster than erasing them one by one.
    pub fn erase_keys(&self, keys: impl IntoIterator<Item = impl Into<Bytes>>) -> Erase {
        Erase::keys(self.handle.clone(), keys.into_iter().map(Into::into))
    }

    /// [Erases](Self::erase) all keys with this prefix, including keys that were deleted long ago.
    pub fn erase_prefix(&self, prefix: impl Into<Bytes>) -> Erase {
        Erase::prefix(self.handle.clone(), prefix.into())
    }

    /// Writes several events of `key` atomically: either all are written or none is.
    ///
    /// ```no_run
    /// # async fn example(orders: starling_client::Keyspace) -> Result<(), starling_client::ClientError> {
    /// let placed = orders.append("order/7").expect(None).event("placed").await?;
    /// orders.append("order/7").expect(placed.version).event("paid").event("shipped").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn append(&self, key: impl Into<Bytes>) -> Append {
        Append::new(self.handle.clone(), key.into())
    }

    /// Changes fields of the JSON object stored at `key`, atomically and exactly once. Needs data
    /// format 4.
    ///
    /// ```no_run
    /// # async fn example(items: starling_client::Keyspace) -> Result<(), starling_client::ClientError> {
    /// let sold = items.update("item/7").add("stock", -1).min("stock", 0).await?;
    /// println!("{:?}", sold.payload);
    /// # Ok(())
    /// # }
    /// ```
    pub fn update(&self, key: impl Into<Bytes>) -> Update {
        Update::new(self.handle.clone(), key.into())
    }

    /// A [`Step`] of a transaction that only checks a key. Give it a condition.
    pub fn check(&self, key: impl Into<Bytes>) -> Step {
        Step::check(&self.handle.name, key.into())
    }

    /// Reads the newest value of `key`.
    pub fn get(&self, key: impl Into<Bytes>) -> Get {
        Get::new(self.handle.clone(), key.into())
    }

    /// Reads all versions of `key` in stamp order, deletes included.
    pub fn history(&self, key: impl Into<Bytes>) -> History {
        History::new(self.handle.clone(), key.into())
    }

    /// Reads all keys with this prefix, ordered by partition and then by key. An empty prefix reads
    /// the whole keyspace. The rows are ordered by key alone in a topic, and in any scan that uses
    /// [`Scan::from`], [`Scan::before`] or [`Scan::descending`].
    pub fn scan(&self, prefix: impl Into<Bytes>) -> Scan {
        Scan::new(self.handle.clone(), prefix.into())
    }

    /// Returns a handle to create, query or drop the secondary index `name`.
    pub fn index(&self, name: impl Into<String>) -> Index {
        Index::new(self.handle.clone(), name.into())
    }

    /// Returns the secondary indexes of the keyspace, sorted by name.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn indexes(&self) -> Result<Vec<IndexInfo>, ClientError> {
        self.handle.indexes().await
    }

    /// The keyspace's owner and the versions of its schema. Any node may answer, so the
    /// result can lack a change that the answering node has not received yet.
    ///
    /// # Errors
    /// A [`ClientError`] if no node answers, or the keyspace does not exist.
    pub async fn contract(&self) -> Result<Contract, ClientError> {
        Ok(contract::get(&self.handle).await?.contract)
    }

    /// Changes the keyspace's schema or its owner. A new schema is refused if it could break a reader
    /// or a writer, or if a stored value does not fit it.
    pub fn alter_contract(&self) -> AlterContract {
        AlterContract::new(self.handle.clone())
    }

    /// Scans for the stored values that do not fit a schema.
    pub fn check_values(&self, schema: Schema) -> ValueCheck {
        ValueCheck::new(self.handle.clone(), schema)
    }

    /// Proposes a schema from at most this many stored values.
    ///
    /// # Errors
    /// A [`ClientError`] if the scan fails.
    pub async fn infer_schema(&self, values_max: u64) -> Result<Inferred, ClientError> {
        value_check::infer(self.handle.clone(), values_max).await
    }

    /// Streams the events of the keyspace. Each event arrives once. The events of a partition
    /// arrive in the order of its log, which is the same for every consumer.
    ///
    /// ```no_run
    /// # async fn example(client: starling_client::Client) -> Result<(), starling_client::ClientError> {
    /// use starling_client::{ChangesEvent, Start, StreamItem};
    ///
    /// let mut changes = client.keyspace("orders").changes().from(Start::Earliest).await?;
    /// while let Some(item) = changes.next_item().await? {
    ///     let StreamItem::Event(event) = item else { continue };
    ///     match event {
    ///         ChangesEvent::Change(change) => {
    ///             println!("{:?} is {:?}", change.key, change.version.payload);
    ///         }
    ///         ChangesEvent::Gap { .. } => println!("some events are past their retention"),
    ///         _ => {}
    ///     }
    ///     // Store this to resume later, at any node.
    ///     let checkpoint = changes.checkpoint();
    /// #   drop(checkpoint);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn changes(&self) -> Changes {
        Changes::new(self.handle.client.clone(), self.handle.name.0.clone())
    }

    /// Returns what the key of a [change](Self::changes) had before that change.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn previous_value(&self, change: &Change) -> Result<PreviousValue, ClientError> {
        Ok(self.previous_values(&[(change.partition, change.offset)]).await?.swap_remove(0))
    }

    /// The same for the first changes at these partitions and offsets: for at least one, and for as
    /// many as fit into a few MiB.
    ///
    /// # Errors
    /// The same as for [`Self::previous_value`].
    #[doc(hidden)] // for nodes and the command line
    pub async fn previous_values(
        &self,
        places: &[(u32, u64)],
    ) -> Result<Vec<PreviousValue>, ClientError> {
        Box::pin(previous::find(&self.handle, places, Reader::Consumer)).await
    }

    /// Publishes the current value of every key again, for consumers that have started on a log
    /// that lacks keys. Each key gets a new version, so event stores refuse it.
    pub fn republish(&self) -> Republish {
        Republish::new(self.handle.clone())
    }

    /// Prepares to join the consumer group `name`. A group divides the partitions of this keyspace
    /// among its members, and stores the offsets that they have reached. Kafka clients may be
    /// members of the same group.
    ///
    /// ```no_run
    /// # async fn example(client: starling_client::Client) -> Result<(), starling_client::ClientError> {
    /// use starling_client::ChangesEvent;
    ///
    /// let mut billing = client.keyspace("orders").group("billing").join().await?;
    /// loop {
    ///     if let ChangesEvent::Change(change) = billing.next().await? {
    ///         println!("{:?} is {:?}", change.key, change.version.payload);
    ///     }
    /// }
    /// # }
    /// ```
    pub fn group(&self, name: impl Into<String>) -> Group {
        Group::new(self.handle.client.clone(), self.handle.name.0.clone(), name.into())
    }

    /// Returns a handle to the work queue `name`, without sending a request. A queue hands out single
    /// events of this keyspace to any number of workers, and retries those that fail.
    pub fn queue(&self, name: impl Into<String>) -> Queue {
        Queue::new(self.handle.client.clone(), self.handle.name.clone(), name.into())
    }

    /// Returns the names of the keyspace's work queues, sorted.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn queues(&self) -> Result<Vec<String>, ClientError> {
        let all = Queue::list(self.handle.client.clone(), self.handle.name.clone()).await?;
        // To a node, an empty name stands for all keyspaces.
        let own = all.into_iter().filter(|(keyspace, _)| keyspace == self.name());
        Ok(own.map(|(_, name)| name).collect())
    }
}
