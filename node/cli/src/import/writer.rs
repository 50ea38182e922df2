//! [`Writer`]: the request that makes an event of a row.

use starling_client::{Client, ClientError, Keyspace, KeyspaceDefinition, Stamp};

use crate::client::WriteArgs;
use crate::resume::Place;
use crate::rows::Row;

/// See the module documentation.
#[derive(Clone)]
pub(super) struct Writer {
    keyspace: Keyspace,
    /// An event store takes no plain writes, and gives revisions to what is appended.
    appends: bool,
    how: WriteArgs,
    /// Where the import began.
    begin: Place,
}

/// A row that the cluster has accepted.
#[derive(Clone, Copy)]
pub(super) struct Taken {
    pub(super) stamp: Stamp,
    pub(super) superseded: bool,
    pub(super) attempts: u32,
}

impl Writer {
    pub(super) fn new(
        client: &Client,
        target: &KeyspaceDefinition,
        how: WriteArgs,
        begin: Place,
    ) -> Self {
        let settings = target.settings();
        let keyspace = client.keyspace(settings.name.as_str());
        Self { keyspace, appends: settings.conditional_only, how, begin }
    }

    pub(super) async fn write(&self, row: &Row) -> Result<Taken, ClientError> {
        if self.appends { self.append(row).await } else { self.put(row).await }
    }

    /// Whether an earlier run may have written the row.
    fn repeats(&self, row: &Row) -> bool {
        row.number <= self.begin.last
    }

    async fn put(&self, row: &Row) -> Result<Taken, ClientError> {
        let mut write = match &row.payload {
            Some(payload) => self.keyspace.put(row.key.clone(), payload.clone()),
            None => self.keyspace.delete(row.key.clone()),
        };
        write = write.attributes(row.attributes.clone());
        let request = self.begin.request(row);
        write = if self.repeats(row) { write.repeating(request) } else { write.named(request) };
        let done = self.how.apply(write).await?;
        Ok(Taken { stamp: done.stamp, superseded: done.superseded, attempts: done.attempts })
    }

    /// One row at a time, so that a continued import repeats the same requests.
    async fn append(&self, row: &Row) -> Result<Taken, ClientError> {
        let mut append = self.keyspace.append(row.key.clone());
        append = match &row.payload {
            Some(payload) => append.event_with(payload.clone(), row.attributes.clone()),
            None => append.delete_with(row.attributes.clone()),
        };
        let request = self.begin.request(row);
        append = if self.repeats(row) { append.repeating(request) } else { append.named(request) };
        let done = append.await?;
        Ok(Taken { stamp: done.version, superseded: false, attempts: done.attempts })
    }
}
