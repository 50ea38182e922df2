//! Stores the settings of topics that their keyspaces do not have.
//!
//! They are a JSON object under the key `topic/` + the keyspace's id (16 hexadecimal digits) in the
//! keyspace [`GROUPS`]. The value that holds all keyspaces has no room for them, and the core needs
//! none of them.
//!
//! Invariants:
//!
//! - They are written conditionally, so a change undoes no other.
//! - The node reads and writes them in its own name: callers check the client's rights.

use std::collections::BTreeSet;

use starling_core::groups::records::{self, GROUPS};
use starling_event::KeyspaceId;
use starling_wire::codec::{Blob, WireAttributes, WireStamp};
use starling_wire::{Action, Condition, ErrorCode, Header, Level, Request, RequestId, Response};

use super::Own;
use super::catalog::ENVELOPES_LISTED;
use crate::access::Principal;
use crate::handle::header;
use crate::listeners::kafka::Kafka;
use crate::listeners::kafka::messages::Code;
use crate::listeners::kafka::topics::Outcome;

/// Short for reads, as tools that wait for them are needed most while nodes are down.
const READ_TIMEOUT_MS: u32 = 2000;
const WRITE_TIMEOUT_MS: u32 = 10_000;

/// What is stored for a topic.
#[derive(Debug, Default)]
pub(super) struct Kept {
    pub(super) own: Own,
    /// `None` if nothing is.
    stamp: Option<WireStamp>,
}

fn key(keyspace: KeyspaceId) -> Blob {
    records::topic_key(keyspace.0).into()
}

async fn ask(kafka: &Kafka, timeout_ms: u32, request: Request) -> Option<Response> {
    let id = RequestId { client: kafka.handle.draw().max(1), sequence: 1 };
    let header = Header { request: id, ..header(timeout_ms) };
    kafka.handle.request(&Principal::Node, header, request).await.ok()
}

/// Clients try again after this.
fn failed(response: Option<Response>) -> Outcome {
    let why = match response {
        Some(Response::Error(error)) => error.to_string(),
        _ => "the node is stopping".to_owned(),
    };
    (Code::RequestTimedOut, Some(format!("the topic's settings are kept in {GROUPS}: {why}")))
}

/// Creates the keyspace for them, unless it exists.
pub(super) async fn prepare(kafka: &Kafka) -> Result<(), Outcome> {
    if kafka.keyspace(GROUPS).is_ok() {
        return Ok(());
    }
    let create = Request::KeyspaceCreate { settings: records::keyspace() };
    match ask(kafka, WRITE_TIMEOUT_MS, create).await {
        Some(Response::KeyspaceCreated { .. }) => Ok(()),
        Some(Response::Error(error)) if error.code == ErrorCode::KeyspaceExists => Ok(()),
        other => Err(failed(other)),
    }
}

/// The keyspaces whose settings list their envelopes; `None` if they cannot be read at once.
pub(in crate::listeners::kafka) async fn with_listed_envelopes(
    kafka: &Kafka,
) -> Option<BTreeSet<KeyspaceId>> {
    /// Short, because a client waits for it.
    const TIMEOUT_MS: u32 = 250;
    const PAGE_ROWS: u32 = 1000;
    let mut listed = BTreeSet::new();
    if matches!(kafka.keyspace(GROUPS), Err(Code::UnknownTopicOrPartition)) {
        return Some(listed);
    }
    let mut from = Vec::new();
    loop {
        let range = Request::Range {
            keyspace: GROUPS.into(),
            prefix: records::TOPIC_PREFIX.as_bytes().to_vec().into(),
            from: from.into(),
            before: None,
            descending: false,
            limit: PAGE_ROWS,
            deletes: false,
            level: Some(Level::Quorum),
        };
        let Response::Page { rows, cursor } = ask(kafka, TIMEOUT_MS, range).await? else {
            return None;
        };
        listed.extend(rows.iter().filter_map(|row| {
            let own: Own = serde_json::from_slice(&row.version.payload).ok()?;
            own.get(ENVELOPES_LISTED).filter(|value| value.eq_ignore_ascii_case("true"))?;
            let digits = str::from_utf8(&row.key[records::TOPIC_PREFIX.len()..]).ok()?;
            u64::from_str_radix(digits, 16).ok().map(KeyspaceId)
        }));
        let Some(after) = cursor.and_then(|cursor| cursor.after) else { return Some(listed) };
        from = [&after[..], &[0]].concat();
    }
}

impl Kept {
    pub(super) async fn read(kafka: &Kafka, id: KeyspaceId, level: Level) -> Result<Self, Outcome> {
        Self::read_within(kafka, id, level, READ_TIMEOUT_MS).await
    }

    pub(super) async fn read_within(
        kafka: &Kafka,
        id: KeyspaceId,
        level: Level,
        timeout_ms: u32,
    ) -> Result<Self, Outcome> {
        if matches!(kafka.keyspace(GROUPS), Err(Code::UnknownTopicOrPartition)) {
            return Ok(Self::default());
        }
        let (keyspace, level) = (GROUPS.into(), Some(level));
        let get = Request::Get { keyspace, key: key(id), at: None, level };
        match ask(kafka, timeout_ms, get).await {
            Some(Response::Value { version }) => {
                let put = version.filter(|version| version.action == Action::Put);
                Ok(put.map_or_else(Self::default, |put| Self {
                    // Only an admin can have written something else, and the next change mends it.
                    own: serde_json::from_slice(&put.payload).unwrap_or_default(),
                    stamp: Some(put.stamp),
                }))
            }
            other => Err(failed(other)),
        }
    }

    /// Stores other settings in place of these. `false` if they were changed since they were read.
    pub(super) async fn replace(
        &self,
        kafka: &Kafka,
        id: KeyspaceId,
        own: &Own,
    ) -> Result<bool, Outcome> {
        if *own == self.own {
            return Ok(true);
        }
        prepare(kafka).await?;
        let (action, payload) = if own.is_empty() {
            (Action::Delete, Vec::new())
        } else {
            (Action::Put, serde_json::to_vec(own).expect("it is plain data"))
        };
        let write = Request::Write {
            keyspace: GROUPS.into(),
            key: key(id),
            action,
            attributes: WireAttributes::default(),
            payload: payload.into(),
            level: None,
            durability: None,
            condition: Some(self.stamp.map_or(Condition::Absent, Condition::Version)),
        };
        match ask(kafka, WRITE_TIMEOUT_MS, write).await {
            Some(Response::Written { .. }) => {
                kafka.listing.expire();
                Ok(true)
            }
            Some(Response::Conflict { .. }) => Ok(false),
            other => Err(failed(other)),
        }
    }
}
