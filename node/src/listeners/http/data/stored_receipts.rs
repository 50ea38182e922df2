//! Stores the answers to changes in the cluster, so that every node recognizes a retry.
//!
//! The keys are in the keyspace [`GROUPS`], and expire. See "`_groups`" in `docs/internals/formats.md`.
//!
//! Invariant: no change fails because of its receipt. An operator must be able to change the ring
//! when the replicas of the receipts are dead.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use starling_client::{Bytes, ClientError, Level, Version};
use starling_core::groups::records;
use starling_core::keyspaces::GROUPS;

use super::Data;
use crate::access::Principal;
use crate::listeners::local::acting_as;

/// How long a receipt is kept: as long as replicas recognize a write by default.
pub(super) const KEPT: Duration = Duration::from_hours(1);
/// How long the read or the write of a receipt may take.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Headers of a stored receipt. The headers of its answer are stored with the prefix `http:`.
const STATUS: &str = "status";
const CONTENT: &str = "content";

/// The answer to a change that has succeeded.
#[derive(Clone, Debug)]
pub(super) struct Success {
    /// The hash of the request's query and body.
    pub(super) content: u128,
    pub(super) answer: (StatusCode, HeaderMap, Bytes),
}

impl Success {
    fn of(stored: &Version) -> Option<Self> {
        let status = StatusCode::from_bytes(stored.header(STATUS)?).ok()?;
        let content =
            u128::from_str_radix(str::from_utf8(stored.header(CONTENT)?).ok()?, 16).ok()?;
        let header = |(name, value): &(String, Option<Bytes>)| {
            let name = HeaderName::try_from(name.strip_prefix("http:")?).ok()?;
            Some((name, HeaderValue::from_bytes(value.as_ref()?).ok()?))
        };
        let headers = stored.attributes.headers.iter().filter_map(header).collect();
        Some(Self { content, answer: (status, headers, stored.payload.clone()) })
    }
}

fn key_of(name: u128) -> String {
    format!("receipt/{name:032x}")
}

fn is_in_use(data: &Data) -> bool {
    data.handle().snapshot().features().has_stored_receipts()
}

/// The success that any node has stored under this name, if it can be read.
pub(super) async fn find(data: &Data, name: u128) -> Option<Success> {
    let exists = data.handle().snapshot().keyspaces.get(GROUPS).is_some();
    (exists && is_in_use(data)).then_some(())?;
    let get = data.try_client().await?.keyspace(GROUPS).get(key_of(name));
    let stored =
        acting_as(Principal::Node, Box::pin(get.level(Level::Quorum).timeout(TIMEOUT).send()))
            .await;
    Success::of(&stored.ok()??)
}

/// Stores a success. If that fails, only this node recognizes a retry.
pub(super) async fn store(data: &Data, name: u128, success: &Success) {
    if is_in_use(data)
        && let Err(error) = acting_as(Principal::Node, Box::pin(put(data, name, success))).await
    {
        tracing::debug!(%error, "other nodes may not recognize a retry of this change");
    }
}

async fn put(data: &Data, name: u128, success: &Success) -> Result<(), ClientError> {
    let client = data.try_client().await.ok_or(ClientError::Closed)?;
    if data.handle().snapshot().keyspaces.get(GROUPS).is_none() {
        let creation = client.create_keyspace(records::keyspace());
        // If the creation takes longer, the put fails and says why.
        tokio::time::timeout(TIMEOUT, creation).await.ok().transpose()?;
    }
    let (status, headers, body) = &success.answer;
    let mut put = client.keyspace(GROUPS).put(key_of(name), body.clone());
    put = put.header(STATUS, status.as_str().to_owned());
    put = put.header(CONTENT, format!("{:032x}", success.content));
    for (name, value) in headers {
        put = put.header(format!("http:{name}"), value.as_bytes().to_vec());
    }
    put.ttl(KEPT).level(Level::Quorum).timeout(TIMEOUT).await.map(drop)
}
