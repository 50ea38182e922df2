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

/// Makes a request in the node's own name.
pub(in crate::listeners::kafka) async fn ask(
    kafka: &Kafka,
    timeout_ms: u32,
    request: Request,
) -> Option<Response> {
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
pub(in crate::listeners::kafka) async fn prepare(kafka: &Kafka) -> Result<(), Outcome> {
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

/// Whether the stored settings of a topic list its envelopes.
pub(in crate::listeners::kafka) fn lists_envelopes(stored: &[u8]) -> bool {
    let own: Own = serde_json::from_slice(stored).unwrap_or_default();
    own.get(ENVELOPES_LISTED).is_some_and(|value| value.eq_ignore_ascii_case("true"))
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
            Some(Response::Written { .. }) => Ok(true),
            Some(Response::Conflict { .. }) => Ok(false),
            other => Err(failed(other)),
        }
    }
}
