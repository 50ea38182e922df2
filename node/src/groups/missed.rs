//! Finds the keys that a consumer group has never been sent, because the log had lost their events
//! before the group started.

use serde::Serialize;
use starling_client::{Client, ClientError, KeyspaceDefinition};
use starling_wire::KEYLESS_HEADER;

/// The search ends after about this many keys, or bytes of values.
const KEYS_MAX: u64 = 10_000;
const BYTES_MAX: usize = 8 << 20;

/// The keys of a keyspace that a group has missed.
#[derive(Clone, Debug, Serialize)]
pub struct Missed {
    /// The keyspace.
    pub keyspace: String,
    /// How many of the checked keys the group has missed.
    pub keys: u64,
    /// How many keys were checked.
    pub checked: u64,
}

/// Looks for values that are older than the logs were. `oldest_ms` has the time of each partition's
/// oldest event.
pub(super) async fn search(
    client: &Client,
    definition: &KeyspaceDefinition,
    oldest_ms: &[u64],
) -> Result<Option<Missed>, ClientError> {
    let Some(&oldest_of_all) = oldest_ms.iter().min().filter(|_| definition.has_key_index()) else {
        return Ok(None);
    };
    // In a topic, a key may be in any partition.
    let oldest_for = |key: &[u8]| {
        let own = (!definition.is_topic()).then(|| definition.partition_of(key) as usize);
        own.and_then(|partition| oldest_ms.get(partition).copied()).unwrap_or(oldest_of_all)
    };
    let name = definition.settings().name.as_str();
    let mut missed = Missed { keyspace: name.to_owned(), keys: 0, checked: 0 };
    let mut bytes = 0;
    let mut pages = client.keyspace(name).scan("").pages();
    while missed.checked < KEYS_MAX
        && bytes < BYTES_MAX
        && let Some(rows) = pages.next().await?
    {
        for row in rows {
            let is_keyless = row.version.attributes.headers.iter().any(|it| it.0 == KEYLESS_HEADER);
            let is_older = row.version.stamp.time.physical_ms() < oldest_for(&row.key);
            missed.keys += u64::from(is_older && !is_keyless);
            missed.checked += 1;
            bytes += row.version.payload.len();
        }
    }
    Ok((missed.keys > 0).then_some(missed))
}
