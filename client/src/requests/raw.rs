//! Sends a request that a node has built itself, as its indexes do.

use starling_wire::{Request, Response};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;

impl Client {
    /// Sends a request with the usual retries, to a home replica if the request is about one partition.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    #[doc(hidden)] // for nodes
    pub async fn send_raw(&self, request: &Request) -> Result<Response, ClientError> {
        let call = self.inner.call(request, self.target_of(request));
        let is_read =
            matches!(request, Request::Get { .. } | Request::Scan { .. } | Request::Range { .. });
        let mut call = if is_read { call } else { call.changes_something() };
        let response = call.run().await?;
        if let Response::KeyspaceCreated { .. } | Response::KeyspaceDropped { .. } = response {
            self.inner.request_refresh();
        }
        Ok(response)
    }

    fn target_of<'a>(&self, request: &'a Request) -> Target<'a> {
        let (keyspace, key) = match request {
            Request::Get { keyspace, key, .. } | Request::Write { keyspace, key, .. } => {
                (keyspace, Some(&key[..]))
            }
            Request::Append { keyspace, keys } => (keyspace, keys.last().map(|last| &last.key[..])),
            Request::Scan { keyspace, prefix, .. } | Request::Range { keyspace, prefix, .. } => {
                let partitioning = self.inner.routing().partitioning(keyspace);
                (keyspace, partitioning.and_then(|partitioning| partitioning.shared(prefix)))
            }
            _ => return Target::Any,
        };
        key.map_or(Target::Any, |key| Target::Key(keyspace, key))
    }
}
