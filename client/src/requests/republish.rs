//! [`Republish`]: writes the current values of a keyspace again, so that its log has every key.
//!
//! Invariant: a value is written only on condition that it is still the key's newest version. A key
//! that has changed meanwhile needs nothing, because that change is in the log.

use std::future::IntoFuture;

use bytes::Bytes;
use starling_wire::{
    Action, ErrorCode, HASHED_KEY_PREFIX, HEADERS_OMITTED_HEADER, KEYLESS_HEADER, KeyspaceSettings,
    Level, SNAPSHOT_HEADER, TTL_HEADER, WAS_DUE_HEADER, is_transaction_header,
};
use tokio::task::JoinSet;

use super::{Boxed, Handle, Scan, Write, refuse};
use crate::client::Client;
use crate::error::ClientError;
use crate::event::{EventInfo, Row};
use crate::queue::Queue;

/// The number of values that are read at a time, and then written concurrently.
const PAGE_ROWS: u32 = 256;
/// The first data format that has queues.
const QUEUES_FORMAT: u32 = 5;

/// A request to publish the current value of every key again. Await it to send it.
///
/// Each key gets a new version with the same value, headers and time of expiry, and with the header
/// `starling.snapshot`. Other programs can keep writing at QUORUM or above. After an error, run it
/// again.
#[derive(Clone, Debug)]
#[must_use = "nothing is published until it is awaited"]
pub struct Republish {
    keyspace: Handle,
    prefix: Bytes,
    is_table: bool,
    requeues: bool,
}

/// The result of a [`Republish`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Republished {
    /// How many keys were published again.
    pub keys: u64,
    /// How many keys were changed or expired in the meantime. The log has those changes.
    pub skipped: u64,
    /// How many keys were not published, because a conditional write holds at most 1 MiB.
    pub too_large: u64,
    /// How many of a topic's records were not published, because only Kafka's protocol can write their
    /// keys or headers.
    pub kafka_only: u64,
    /// How many keys were not published, because their values do not fit the keyspace's schema.
    pub misfits: u64,
}

impl Republish {
    pub(crate) fn new(keyspace: Handle) -> Self {
        Self { keyspace, prefix: Bytes::new(), is_table: false, requeues: false }
    }

    /// Publishes only the keys with this prefix.
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Confirms that a keyspace that takes only conditional writes is a table, and no event store: one
    /// more event of each key does no harm.
    pub fn not_an_event_store(mut self) -> Self {
        self.is_table = true;
        self
    }

    /// Confirms that the keyspace's queues may get a new job for each key, under a new id.
    pub fn requeue(mut self) -> Self {
        self.requeues = true;
        self
    }

    async fn send(self) -> Result<Republished, ClientError> {
        let name = self.keyspace.name.as_str();
        let client = Client { inner: self.keyspace.client.clone() };
        let Some((_, definition)) = client.keyspace_definition(name).await? else {
            return refuse(ErrorCode::KeyspaceUnknown, format!("no such keyspace: {name:?}"));
        };
        check(definition.settings(), self.is_table)?;
        if !self.requeues {
            check_queues(&client, name).await?;
        }
        let has_default_ttl = definition.ttl().is_some();
        let is_topic = definition.is_topic();
        let scan = Scan::new(self.keyspace.clone(), self.prefix.clone());
        let mut pages = scan.level(Level::Quorum).page_size(PAGE_ROWS).pages();
        let mut done = Republished::default();
        while let Some(rows) = pages.next_with_info().await? {
            let mut writes = JoinSet::new();
            for (row, info) in rows {
                // The key of such a record was made up by the node, and no sink keeps it.
                let has =
                    |header| row.version.attributes.headers.iter().any(|(name, _)| name == header);
                if has(KEYLESS_HEADER) {
                    continue;
                }
                let has_hashed_key = is_topic && row.key.starts_with(HASHED_KEY_PREFIX.as_bytes());
                if has_hashed_key || (is_topic && has(HEADERS_OMITTED_HEADER)) {
                    done.kafka_only += 1;
                    continue;
                }
                writes.spawn(self.write(row, &info, has_default_ttl).send());
            }
            for result in writes.join_all().await {
                match result {
                    Ok(_) => done.keys += 1,
                    Err(ClientError::Conflict { .. }) => done.skipped += 1,
                    Err(error) if error.violation().is_some() => done.misfits += 1,
                    Err(error) if is_too_large(&error) && !error.is_read_only() => {
                        done.too_large += 1;
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(done)
    }

    fn write(&self, Row { key, version }: Row, info: &EventInfo, has_default_ttl: bool) -> Write {
        let ttl = info.ttl_of_copy(&version);
        let mut attributes = version.attributes;
        attributes.headers.retain(|(name, _)| {
            ![SNAPSHOT_HEADER, TTL_HEADER, WAS_DUE_HEADER].contains(&name.as_str())
                && !is_transaction_header(name)
        });
        let write = Write::new(self.keyspace.clone(), key, Action::Put, version.payload)
            .attributes(attributes)
            .header(SNAPSHOT_HEADER, version.stamp.to_string())
            .if_version(version.stamp);
        match ttl {
            Some(ttl) => write.ttl(ttl),
            None if has_default_ttl => write.forever(),
            None => write,
        }
    }
}

/// Refuses a keyspace with queues, whose workers would do their work again.
async fn check_queues(client: &Client, keyspace: &str) -> Result<(), ClientError> {
    let queues = match client.format().await? {
        ..QUEUES_FORMAT => 0,
        // That format can only list the queues that the user may see.
        QUEUES_FORMAT => client.keyspace(keyspace).queues().await?.len(),
        _ => Queue::count(client.inner.clone(), keyspace.into()).await?,
    };
    if queues == 0 {
        return Ok(());
    }
    refuse(
        ErrorCode::KeyspaceSettingsInvalid,
        format!(
            "the keyspace's queues ({queues}) would get a new job for each key, under a new id: let their workers skip the jobs with the header {SNAPSHOT_HEADER}, and confirm with --requeue"
        ),
    )
}

/// Refuses the keyspaces in which a new version of each key would do harm.
fn check(settings: &KeyspaceSettings, is_table: bool) -> Result<(), ClientError> {
    if settings.conditional_only && !is_table {
        return refuse(
            ErrorCode::ConditionalOnly,
            "this would add an event to every key of an event store: start its consumers from a snapshot instead, or confirm with --not-an-event-store that it is a table",
        );
    }
    let confirmed_by = match settings.write_level {
        Level::Quorum | Level::All => settings.replication,
        Level::Count(count) => count,
        Level::Two => 2,
        Level::One => 1,
        Level::Any => 0,
    };
    if confirmed_by <= settings.replication / 2 {
        return refuse(
            ErrorCode::KeyspaceSettingsInvalid,
            "an old value could overwrite a write that only a minority of the replicas has: raise the keyspace's write level to quorum first",
        );
    }
    Ok(())
}

/// Nothing else about a value that a node has stored can be out of bounds.
fn is_too_large(error: &ClientError) -> bool {
    let code = if let ClientError::Refused(refusal) = error { Some(refusal.code) } else { None };
    matches!(code, Some(ErrorCode::OutOfBounds | ErrorCode::PayloadTooLarge))
}

impl IntoFuture for Republish {
    type Output = Result<Republished, ClientError>;
    type IntoFuture = Boxed<Republished>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
