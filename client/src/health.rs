//! What a node tells its operator beyond its status.

use starling_clock::NodeId;
use starling_wire::{Fact, List, NodeHealth, Request, Response};

use crate::client::Client;
use crate::error::ClientError;

impl Client {
    /// Returns what a node knows of its health: stalled disks, cut links, certificates and settings.
    /// The node answers even while its disk does not. Returns `None` if it runs release 0.4 or an
    /// earlier one.
    ///
    /// # Errors
    /// The same as for [`Self::status`].
    pub async fn health(&self, node: NodeId) -> Result<Option<NodeHealth>, ClientError> {
        let facts = self.ask_if_known(node, &Request::Health, take_facts).await?;
        Ok(facts.map(NodeHealth::from_facts))
    }

    /// Like [`Self::health`], also for a member that stores no data. The client does not know the
    /// address of such a member.
    ///
    /// # Errors
    /// The same as for [`Self::status`].
    #[doc(hidden)] // for nodes and the command line
    pub async fn health_at(
        &self,
        node: NodeId,
        address: &str,
    ) -> Result<Option<NodeHealth>, ClientError> {
        self.inner.nodes.introduce(node, address);
        self.health(node).await
    }

    /// Estimates how many bytes of a keyspace's tables at a node hold replaced versions. Returns
    /// `None` if the node runs release 0.4 or an earlier one.
    ///
    /// # Errors
    /// The same as for [`Self::status`].
    #[doc(hidden)] // for nodes and the command line
    pub async fn old_version_bytes(
        &self,
        node: NodeId,
        keyspace: &str,
    ) -> Result<Option<u64>, ClientError> {
        let request = Request::KeyspaceFacts { keyspace: keyspace.into() };
        let facts = self.ask_if_known(node, &request, take_facts).await?.unwrap_or_default();
        let fact = facts.iter().find(|fact| fact.name.as_str() == Fact::OLD_VERSION_BYTES);
        Ok(fact.map(|fact| fact.number))
    }
}

fn take_facts(response: &mut Response) -> Option<List<Fact>> {
    match response {
        Response::Facts(facts) => Some(std::mem::take(facts)),
        _ => None,
    }
}
