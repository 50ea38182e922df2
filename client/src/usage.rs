//! What a node's disk holds.

use starling_clock::NodeId;
use starling_wire::{ErrorCode, NodeUsage, Request, Response};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;

impl Client {
    /// What a node's disk holds, by kind of file and by keyspace, and how much each keyspace keeps there; `None` if
    /// the node runs a release before 0.4.
    ///
    /// # Errors
    /// As [`Self::status`].
    pub async fn usage(&self, node: NodeId) -> Result<Option<NodeUsage>, ClientError> {
        let mut call = self.inner.call(&Request::Usage, Target::Node(node));
        match call.run().await {
            Ok(Response::Usage(usage)) => Ok(Some(usage)),
            Ok(other) => Err(call.unexpected_response(&other)),
            Err(ClientError::Refused(error)) if error.code == ErrorCode::Malformed => Ok(None),
            Err(error) => Err(error),
        }
    }
}
