//! What a node uses of its machine.

use starling_clock::NodeId;
use starling_wire::{ErrorCode, NodeProcess, NodeUsage, Request, Response};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;

impl Client {
    /// Returns a node's disk usage by kind of file and by keyspace, and each keyspace's retention
    /// limits at that node. Returns `None` if the node runs a release before 0.4.
    ///
    /// # Errors
    /// The same as for [`Self::status`].
    pub async fn usage(&self, node: NodeId) -> Result<Option<NodeUsage>, ClientError> {
        self.ask_if_known(node, &Request::Usage, |response| match response {
            Response::Usage(usage) => Some(std::mem::take(usage)),
            _ => None,
        })
        .await
    }

    /// Returns a node's HTTP address and memory usage, or `None` if the node runs a release before
    /// 0.4.
    ///
    /// # Errors
    /// The same as for [`Self::status`].
    pub async fn process(&self, node: NodeId) -> Result<Option<NodeProcess>, ClientError> {
        self.ask_if_known(node, &Request::Process, |response| match response {
            Response::Process(process) => Some(std::mem::take(process)),
            _ => None,
        })
        .await
    }

    /// Returns `None` if the node's release does not know the request.
    pub(crate) async fn ask_if_known<T>(
        &self,
        node: NodeId,
        request: &Request,
        take: fn(&mut Response) -> Option<T>,
    ) -> Result<Option<T>, ClientError> {
        let mut call = self.inner.call(request, Target::Node(node));
        match call.run().await {
            Ok(mut response) => {
                take(&mut response).map(Some).ok_or_else(|| call.unexpected_response(&response))
            }
            Err(ClientError::Refused(error)) if error.code == ErrorCode::Malformed => Ok(None),
            Err(error) => Err(error),
        }
    }
}
