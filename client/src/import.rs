//! [`Import`]: fills a keyspace with events that keep their stamps and request ids.
//!
//! Invariants:
//!
//! - No event is sent before every member has recorded that the import has begun. A replica that
//!   did not know of the import would mistake the old events for ones whose deletes it has already
//!   dropped.
//! - A partition has one batch in flight at a time, which keeps its log in stamp order.
//! - The import ends only once all events are in their logs.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use starling_clock::Stamp;
use starling_wire::{
    self as wire, Annotation, ErrorCode, ImportRequest, ImportState, Request, Response,
    WireAttributes,
};

use crate::call::Target;
use crate::changes::{ChangesEvent, LogCursor, Start};
use crate::client::Client;
use crate::definition::KeyspaceDefinition;
use crate::error::ClientError;
use crate::event::Row;
use crate::time::Deadline;

/// The maximum size of a batch with several events. Every node accepts a request of this size,
/// whatever its payload limit.
const BATCH_BYTES_MAX: usize = 120 << 10;
/// The pause before asking again, while some members have not recorded the start of the import.
const BEGIN_PAUSE: Duration = Duration::from_millis(100);

/// An import in progress: see [`Client::import`].
#[derive(Debug)]
pub struct Import {
    client: Client,
    id: u64,
    keyspace: KeyspaceDefinition,
    source: u64,
    is_complete: bool,
    /// By partition, the stamp of the last event that an earlier run wrote to the log.
    logged: BTreeMap<u32, Stamp>,
}

impl Client {
    /// Starts or continues an import, which fills a keyspace with events that keep their stamps and
    /// request ids. The keyspace must never have been written to. Needs the `admin` right, and all
    /// nodes must be up.
    ///
    /// `source` identifies the set of events, and can be a hash of them. To continue an interrupted
    /// import, call this method with the same `source`, and write all events again.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceUnknown` if the keyspace does not exist, or with
    /// `KeyspaceExists` if it has other events; another [`ClientError`] if a request fails.
    pub async fn import(&self, keyspace: &str, source: u64) -> Result<Import, ClientError> {
        let Some((id, found)) = self.keyspace_definition(keyspace).await? else {
            let problem = format!("no such keyspace: {keyspace:?}");
            return Err(ClientError::refused(ErrorCode::KeyspaceUnknown, problem));
        };
        let client = self.clone();
        let logged = BTreeMap::new();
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
    /// Whether an earlier run has already finished the import. If so, writing events does nothing.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Writes the next events to all of their replicas. The events must be in stamp order, also
    /// across calls, and must be older than the start of the import.
    ///
    /// # Errors
    /// A [`ClientError`] if a request fails. It is safe to repeat the call.
    pub async fn write(&mut self, rows: impl IntoIterator<Item = Row>) -> Result<(), ClientError> {
        self.write_with_revisions(rows.into_iter().map(|row| (row, None))).await
    }

    /// Like [`Self::write`], for events that keep their [revisions](crate::EventInfo::revision) if the
    /// keyspace is ordered. Needs data format 5.
    ///
    /// # Errors
    /// The same as for [`Self::write`].
    pub async fn write_with_revisions(
        &mut self,
        rows: impl IntoIterator<Item = (Row, Option<u64>)>,
    ) -> Result<(), ClientError> {
        let mut batches: BTreeMap<u32, Vec<(usize, Vec<wire::Row>)>> = BTreeMap::new();
        for (row, revision) in rows {
            let partition = self.keyspace.partition_of(&row.key);
            if self.is_complete || Some(&row.version.stamp) <= self.logged.get(&partition) {
                continue;
            }
            let row = to_wire(row, revision)?;
            let batches = batches.entry(partition).or_default();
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
    /// A [`ClientError`] if a request fails. The import can then be continued.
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

    /// Reads the logs to their ends. When it starts from a cursor, this waits until the logs have
    /// everything that was written before.
    async fn read_to_ends(&self, start: Start) -> Result<LogCursor, ClientError> {
        let keyspace = self.client.keyspace(self.keyspace.settings().name.as_str());
        let mut changes = keyspace.changes().from(start).follow(false).await?;
        while changes.next().await?.is_some() {}
        Ok(changes.cursor())
    }

    /// Finds how far an earlier run got, so that its events are not sent again.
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
        let keyspace = self.keyspace.settings().name.clone();
        let id = self.id;
        let request = Request::Import { keyspace, id, request };
        let call = self.client.inner.call(&request, Target::Any);
        let mut call = if is_read { call } else { call.changes_something() };
        match call.run().await? {
            Response::Import { import, nodes } => Ok((import, nodes)),
            other => Err(call.unexpected_response(&other)),
        }
    }
}

fn to_wire(Row { key, version }: Row, revision: Option<u64>) -> Result<wire::Row, ClientError> {
    let attributes = version.attributes.encode();
    let attributes = attributes
        .map_err(|error| ClientError::refused(ErrorCode::OutOfBounds, error.to_string()))?;
    // As in a cut, an event whose headers leave no room gets no revision.
    let annotation = Annotation { revision, ..Annotation::default() };
    let attributes = annotation.attach(&attributes).unwrap_or(attributes);
    let version = wire::Version {
        stamp: version.stamp.into(),
        request: version.request,
        action: version.action,
        attributes: WireAttributes(attributes),
        payload: version.payload.into(),
    };
    Ok(wire::Row { key: key.into(), version })
}
