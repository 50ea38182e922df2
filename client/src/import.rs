//! [`Import`]: fills a keyspace with events that keep their stamps and request ids.
//!
//! Invariants:
//!
//! - No event is sent before every member has stored that the import has begun. A replica that did
//!   not know would take the events for ones whose deletes it has dropped.
//! - A partition has one batch in flight at a time, which puts its log in stamp order.
//! - The import ends only once all events are in their logs.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use starling_clock::Stamp;
use starling_wire::{
    self as wire, ErrorCode, ImportRequest, ImportState, Request, Response, WireAttributes,
};

use crate::call::Target;
use crate::changes::{ChangesEvent, LogCursor, Start};
use crate::client::Client;
use crate::definition::KeyspaceDefinition;
use crate::error::ClientError;
use crate::event::Row;
use crate::time::Deadline;

/// Bytes of a batch of several events: every node takes a request of this size, whatever its limit
/// on payloads.
const BATCH_BYTES_MAX: usize = 120 << 10;
/// Pause before the members that have not stored the beginning are asked again.
const BEGIN_PAUSE: Duration = Duration::from_millis(100);

/// An import that is under way: see [`Client::import`].
#[derive(Debug)]
pub struct Import {
    client: Client,
    id: u64,
    keyspace: KeyspaceDefinition,
    source: u64,
    is_complete: bool,
    /// By partition, the last event that an earlier run has got into the log.
    logged: BTreeMap<u32, Stamp>,
}

impl Client {
    /// Begins to fill a keyspace that was never written to with events that keep their stamps and
    /// request ids, or continues to. It needs the right `admin`, and all nodes.
    ///
    /// `source` identifies the events, as a hash of them does. To continue an import that was
    /// interrupted, call this with the same `source`, and write all events again.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceUnknown`, or with `KeyspaceExists` if the keyspace has
    /// other events; otherwise as for a write.
    pub async fn import(&self, keyspace: &str, source: u64) -> Result<Import, ClientError> {
        let Some((id, found)) = self.keyspace_definition(keyspace).await? else {
            let problem = format!("no such keyspace: {keyspace:?}");
            return Err(ClientError::refused(ErrorCode::KeyspaceUnknown, problem));
        };
        let (client, logged) = (self.clone(), BTreeMap::new());
        let mut import = Import { client, id, keyspace: found, source, is_complete: false, logged };
        let (state, _) = import.send(ImportRequest::State).await?;
        match state.filter(|state| state.source == source) {
            Some(state) if state.is_complete => {
                import.is_complete = true;
                return Ok(import);
            }
            Some(state) => import.find_logged(state).await?,
            None if import.ends().await?.offsets.values().all(|&end| end == 0) => {}
            None => {
                let problem = format!(
                    "keyspace {keyspace:?} was written to, so it cannot take events with old stamps: import into a new one"
                );
                return Err(ClientError::refused(ErrorCode::KeyspaceExists, problem));
            }
        }
        import.begin().await?;
        Ok(import)
    }
}

impl Import {
    /// Whether an earlier run has finished it. Writing events does nothing then.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Writes the next events to all of their replicas. Events must come in stamp order, from one
    /// call to the next too, and be older than the import.
    ///
    /// # Errors
    /// As for a write. Repeating the call is safe.
    pub async fn write(&mut self, rows: impl IntoIterator<Item = Row>) -> Result<(), ClientError> {
        let mut batches: BTreeMap<u32, Vec<(usize, Vec<wire::Row>)>> = BTreeMap::new();
        for row in rows {
            let partition = self.keyspace.partition_of(&row.key);
            if self.is_complete || Some(&row.version.stamp) <= self.logged.get(&partition) {
                continue;
            }
            let (row, batches) = (to_wire(row)?, batches.entry(partition).or_default());
            match batches.last_mut() {
                Some((size, rows)) if *size + row.size() <= BATCH_BYTES_MAX => {
                    *size += row.size();
                    rows.push(row);
                }
                _ => batches.push((row.size(), vec![row])),
            }
        }
        let import = &*self;
        let partitions = batches.into_values().map(|batches| async move {
            for (_, events) in batches {
                let request =
                    ImportRequest::Events { source: import.source, events: events.into() };
                import.send(request).await?;
            }
            Ok::<_, ClientError>(())
        });
        try_join_all(partitions).await.map(drop)
    }

    /// Waits until all events are in the logs of their partitions, and ends the import. Until then
    /// the keyspace drops no old versions and no deletes.
    ///
    /// # Errors
    /// As for a write. The import can be continued.
    pub async fn finish(self) -> Result<(), ClientError> {
        if !self.is_complete {
            self.read_to_ends(self.ends().await?.into()).await?;
            self.send(ImportRequest::End { source: self.source }).await?;
        }
        Ok(())
    }

    async fn begin(&self) -> Result<(), ClientError> {
        let timeout = self.client.inner.config.request_timeout;
        let deadline = Deadline::after(timeout);
        loop {
            let (_, nodes) = self.send(ImportRequest::Begin { source: self.source }).await?;
            let members = self.client.nodes().len();
            if members <= nodes as usize {
                return Ok(());
            }
            if deadline.remaining() <= BEGIN_PAUSE {
                let problem =
                    format!("an import needs all nodes, but only {nodes} of {members} answer");
                return Err(ClientError::NothingHappened { timeout, problem, last: None });
            }
            tokio::time::sleep(BEGIN_PAUSE).await;
        }
    }

    /// Where the logs end now. Events that were written may not be in them yet.
    async fn ends(&self) -> Result<LogCursor, ClientError> {
        self.read_to_ends(Start::Latest).await
    }

    /// From a cursor, this waits until the logs have all that was written before.
    async fn read_to_ends(&self, start: Start) -> Result<LogCursor, ClientError> {
        let keyspace = self.client.keyspace(self.keyspace.settings().name.as_str());
        let mut changes = keyspace.changes().from(start).follow(false).await?;
        while changes.next().await?.is_some() {}
        Ok(changes.cursor())
    }

    /// Finds how far an earlier run has come, so that those events are not sent again.
    async fn find_logged(&mut self, state: ImportState) -> Result<(), ClientError> {
        let mut last = self.ends().await?;
        last.offsets.values_mut().for_each(|end| *end = end.saturating_sub(1));
        let keyspace = self.client.keyspace(self.keyspace.settings().name.as_str());
        let mut changes = keyspace.changes().from(last).follow(false).await?;
        while let Some(event) = changes.next().await? {
            // Others may have written to the keyspace meanwhile.
            if let ChangesEvent::Change(change) = event
                && change.version.stamp.time.packed() < state.began
            {
                self.logged.insert(change.partition, change.version.stamp);
            }
        }
        Ok(())
    }

    /// Returns the state of the import, and how many nodes have stored the step.
    async fn send(
        &self,
        request: ImportRequest,
    ) -> Result<(Option<ImportState>, u32), ClientError> {
        let is_read = request == ImportRequest::State;
        let (keyspace, id) = (self.keyspace.settings().name.clone(), self.id);
        let request = Request::Import { keyspace, id, request };
        let call = self.client.inner.call(&request, Target::Any);
        let mut call = if is_read { call } else { call.changes_something() };
        match call.run().await? {
            Response::Import { import, nodes } => Ok((import, nodes)),
            other => Err(call.unexpected_response(&other)),
        }
    }
}

fn to_wire(Row { key, version }: Row) -> Result<wire::Row, ClientError> {
    let attributes = version.attributes.encode();
    let attributes = attributes
        .map_err(|error| ClientError::refused(ErrorCode::OutOfBounds, error.to_string()))?;
    let version = wire::Version {
        stamp: version.stamp.into(),
        request: version.request,
        action: version.action,
        attributes: WireAttributes(attributes),
        payload: version.payload.into(),
    };
    Ok(wire::Row { key: key.into(), version })
}
