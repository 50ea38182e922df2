//! [`IdempotencyKey`]: a client's name for a request, and the ids of the writes that it stands for.
//! Replicas recognize those ids, so a write of data may be repeated at any node.

use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use starling_client::{Bytes, RequestId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::parameters::Target;
use crate::json;

/// Tells the client if an earlier write under its key was a different one, whose answer it gets.
pub(super) fn tell_difference(response: &mut Response, differs: bool) {
    if differs {
        response.headers_mut().insert("starling-request-differs", HeaderValue::from_static("true"));
    }
}

/// The value of the header `Idempotency-Key`.
#[derive(Clone, Debug)]
pub(super) struct IdempotencyKey(HeaderValue);

impl IdempotencyKey {
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        // An empty name, as from a variable that is not set, would make all writes one.
        headers.get("idempotency-key").filter(|name| !name.is_empty()).cloned().map(Self)
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// The id of a request that is one write.
    pub(super) fn id(&self, target: &Target, action: &str) -> RequestId {
        let derived = || self.derived_id(target.keyspace.name(), action, &target.key);
        self.literal_id().unwrap_or_else(derived)
    }

    /// The ids that an append has if one of its `further` keys comes first. None until all nodes
    /// understand them.
    pub(super) fn aliases(&self, target: &Target, further: &[Bytes]) -> Vec<RequestId> {
        let is_understood = target.data.handle().snapshot().features().has_append_aliases();
        if !is_understood || self.literal_id().is_some() {
            return Vec::new();
        }
        further.iter().map(|key| self.derived_id(target.keyspace.name(), "append", key)).collect()
    }

    /// The request id of a transaction. It does not depend on the keys, because it counts for each of them.
    /// DO NOT CHANGE: a retry may reach a node of another release.
    pub(super) fn transaction_id(&self) -> RequestId {
        self.literal_id().unwrap_or_else(|| self.derived_id("", "transaction", &[]))
    }

    /// The id that the events of a transaction with these keyspaces and keys show. Consumers must be able
    /// to tell it from a transaction of the same name on other keys. In data format 5, it is also the
    /// request id. DO NOT CHANGE: a retry may reach a node of another release.
    pub(super) fn transaction_label(&self, keys: &[(String, Bytes)]) -> RequestId {
        let hash = |(keyspace, key): &(String, Bytes)| {
            xxh3_64_with_seed(key, xxh3_64_with_seed(keyspace.as_bytes(), 0))
        };
        let sum = keys.iter().map(hash).fold(0, u64::wrapping_add);
        self.literal_id().unwrap_or_else(|| self.derived_id("", "transaction", &sum.to_le_bytes()))
    }

    /// The id that it spells, if it is the `unknown` of an answer.
    pub(super) fn literal_id(&self) -> Option<RequestId> {
        self.0.to_str().ok().and_then(json::parse_request)
    }

    /// DO NOT CHANGE: a retry may reach a node of another release.
    pub(super) fn derived_id(&self, keyspace: &str, action: &str, key: &[u8]) -> RequestId {
        let write = [keyspace.as_bytes(), action.as_bytes(), self.as_bytes(), key].join(&0);
        let [client, sequence] = [0, 1].map(|seed| xxh3_64_with_seed(&write, seed));
        // No client has the id 0.
        RequestId { client: client.max(1), sequence }
    }
}
