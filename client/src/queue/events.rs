//! [`Events`]: reads the events of individual jobs from the log. Nodes name a job only by the partition and
//! the offset of its event.

use super::Shared;
use crate::changes::{Change, ChangeStream, ChangesEvent, LogCursor};
use crate::error::ClientError;
use crate::keyspace::Keyspace;

/// Passing this many events of a log costs about as much as a new subscription.
const SKIPPED_MAX: u64 = 256;

/// Finds the events of jobs. It must be asked in the order of partitions and offsets.
pub(super) struct Events {
    pub(super) keyspace: Keyspace,
    id: u64,
    reading: Option<Reading>,
}

/// A subscription to one log, which serves all jobs that are close to each other.
struct Reading {
    partition: u32,
    stream: ChangeStream,
    /// The first event that has not been passed; `None` at the end of the log.
    next: Option<Change>,
}

impl Events {
    pub(super) async fn open(queue: &Shared) -> Result<Self, ClientError> {
        let Shared { client, keyspace: name, .. } = queue;
        // The keyspace may have been dropped and created again since the last refresh.
        client.find_keyspace(name).await?;
        // If the keyspace is unknown, subscribing says so.
        let id = client.routing().logs(name).map_or(0, |(id, _)| id);
        Ok(Self { keyspace: Keyspace::new(client.clone(), name.0.clone()), id, reading: None })
    }

    /// The event at an offset, if the log still has it.
    pub(super) async fn in_log(
        &mut self,
        partition: u32,
        offset: u64,
    ) -> Result<Option<Change>, ClientError> {
        let is_near = |reading: &Reading| {
            let reach = reading.next.as_ref().map(|it| it.offset.saturating_add(SKIPPED_MAX));
            reading.partition == partition && reach.is_none_or(|reach| offset <= reach)
        };
        let near = self.reading.take().filter(is_near);
        let mut reading = if let Some(reading) = near {
            reading
        } else {
            let offsets = [(partition, offset)].into();
            let cursor = LogCursor { keyspace: self.id, offsets, snapshot: None };
            let changes = self.keyspace.changes().from(cursor).partitions([partition]);
            let mut stream = changes.with_hidden().follow(false).await?;
            let next = next_change(&mut stream).await?;
            Reading { partition, stream, next }
        };
        while reading.next.as_ref().is_some_and(|it| it.offset < offset) {
            reading.next = next_change(&mut reading.stream).await?;
        }
        let found = reading.next.as_ref().filter(|it| it.offset == offset);
        let found = found.cloned();
        self.reading = Some(reading);
        Ok(found)
    }
}

async fn next_change(stream: &mut ChangeStream) -> Result<Option<Change>, ClientError> {
    while let Some(event) = stream.next().await? {
        if let ChangesEvent::Change(change) = event {
            return Ok(Some(change));
        }
    }
    Ok(None)
}
