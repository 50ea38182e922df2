//! [`Ring`]: shows and changes which nodes store data, and how many replicas keyspaces have.

mod change;
mod plan;
mod status;

use std::sync::Arc;
use std::time::Duration;

use starling_clock::NodeId;
use starling_ring::Placement;
use starling_wire::{ErrorKind, Request, Response, RingEdit, RingRequest, RingResponse, WireNode};

pub use change::RingChange;
pub use plan::{NodePlan, ReplicationChange, RingPlan};
pub use status::{RingMember, RingPhase, RingRole, RingStatus};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;
use crate::inner::Inner;

/// The pause between two polls while waiting for a change.
const POLL: Duration = Duration::from_millis(200);

/// The ring of a cluster, which determines the nodes that store each partition. The cluster keeps
/// serving requests while the ring changes: see `docs/scaling.md`.
///
/// A change sets a *target* layout, and the nodes then move the data there on their own. A second
/// change during that time modifies the target. Changes need the `admin` right in all keyspaces.
///
/// ```no_run
/// # async fn grow(client: starling_client::Client) -> Result<(), starling_client::ClientError> {
/// use starling_client::NodeId;
///
/// // Nodes 2 and 3 were started with `--join`.
/// let ring = client.ring();
/// let plan = ring.add_with_replication([NodeId(2), NodeId(3)], 3).await?;
/// ring.settled(plan.epoch).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Ring {
    client: Arc<Inner>,
}

impl Client {
    /// Returns a handle to the ring, without sending a request.
    pub fn ring(&self) -> Ring {
        Ring { client: self.inner.clone() }
    }
}

impl Ring {
    /// Returns the members, including spares, and the progress of the current change.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn status(&self) -> Result<RingStatus, ClientError> {
        let (status, history) =
            tokio::join!(self.status_after(RingRequest::Status), self.ask(RingRequest::History));
        let placement = match history {
            Ok(RingResponse::History(bytes)) => Placement::decode(&bytes.0),
            // Nodes of release 0.4 do not know the request, and have no other placement.
            _ => None,
        };
        Ok(RingStatus { placement: placement.unwrap_or_default(), ..status? })
    }

    /// Waits until the ring has settled in `epoch` or a later epoch. Pass the epoch of a
    /// [`RingPlan`], or 0 for any epoch. The change may have been modified or cancelled in the
    /// meantime, so check the returned status.
    ///
    /// This method has no timeout, and keeps waiting while no node answers.
    ///
    /// # Errors
    /// The errors of [`Self::status`] that a retry would not fix.
    pub async fn settled(&self, epoch: u64) -> Result<RingStatus, ClientError> {
        loop {
            match self.status().await {
                Ok(status) if status.is_settled && epoch <= status.epoch => return Ok(status),
                Err(error) if error.kind() == ErrorKind::ChangeRequest => return Err(error),
                Ok(_) | Err(_) => tokio::time::sleep(POLL).await,
            }
        }
    }

    /// Gives spares their share of the data. A spare is a member that stores no data yet.
    pub fn add(&self, nodes: impl IntoIterator<Item = NodeId>) -> RingChange {
        self.edit(RingEdit::Add { nodes: on_the_wire(nodes), replication: None })
    }

    /// Like [`Self::add`], but also raises the number of replicas to `replication` in every
    /// keyspace that has fewer.
    pub fn add_with_replication(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        replication: u8,
    ) -> RingChange {
        self.edit(RingEdit::Add { nodes: on_the_wire(nodes), replication: Some(replication) })
    }

    /// Removes nodes, which hand over their data and then exit.
    pub fn remove(&self, nodes: impl IntoIterator<Item = NodeId>) -> RingChange {
        self.edit(RingEdit::Remove { nodes: on_the_wire(nodes), dead: false })
    }

    /// Removes nodes that are permanently lost, by declaring them dead. This cannot be cancelled.
    pub fn remove_dead(&self, nodes: impl IntoIterator<Item = NodeId>) -> RingChange {
        self.edit(RingEdit::Remove { nodes: on_the_wire(nodes), dead: true })
    }

    /// Gives the spare `new` exactly the partitions of `old`, which then exits.
    pub fn replace(&self, old: NodeId, new: NodeId) -> RingChange {
        self.edit(RingEdit::Replace { old: old.into(), new: new.into(), dead: false })
    }

    /// Like [`Self::replace`], but declares `old` permanently dead. That declaration cannot be
    /// cancelled.
    pub fn replace_dead(&self, old: NodeId, new: NodeId) -> RingChange {
        self.edit(RingEdit::Replace { old: old.into(), new: new.into(), dead: true })
    }

    /// Changes the zone or weight of a node. `None` keeps the current value.
    pub fn set(&self, node: NodeId, zone: Option<&str>, weight: Option<u32>) -> RingChange {
        self.edit(RingEdit::Set { node: node.into(), zone: zone.map(Into::into), weight })
    }

    /// Changes the number of replicas of a keyspace. Its settings show the new number once the data
    /// has moved.
    pub fn set_replication(&self, keyspace: &str, replication: u8) -> RingChange {
        self.edit(RingEdit::Replication { keyspace: keyspace.into(), replication })
    }

    /// Spreads every keyspace evenly over the nodes. Only a cluster that began with release 0.4 or an
    /// earlier one needs this, and only once.
    pub fn rebalance(&self) -> RingChange {
        self.edit(RingEdit::Rebalance)
    }

    /// Cancels the change in progress, and keeps the layout that currently serves requests.
    pub fn cancel(&self) -> RingChange {
        self.edit(RingEdit::Cancel)
    }

    /// Continues with only the nodes in `keep`, after half or more of the cluster was permanently
    /// lost. All other nodes are declared dead. Needs [`RingChange::accept_loss`].
    pub fn recover(&self, keep: impl IntoIterator<Item = NodeId>) -> RingChange {
        RingChange::new(self.clone(), change::Kind::Recover(on_the_wire(keep)))
    }

    /// Limits how many bytes each node copies per second. 0 pauses copying, and `None` removes the
    /// limit.
    ///
    /// # Errors
    /// A [`ClientError`], whose [`kind`](ClientError::kind) says whether the limit may have been
    /// set.
    pub async fn throttle(&self, bytes_per_second: Option<u64>) -> Result<RingStatus, ClientError> {
        self.status_after(RingRequest::Throttle { bytes_per_second }).await
    }

    fn edit(&self, edit: RingEdit) -> RingChange {
        RingChange::new(self.clone(), change::Kind::Edit(edit))
    }

    async fn status_after(&self, request: RingRequest) -> Result<RingStatus, ClientError> {
        let RingResponse::Status(status) = self.ask(request).await? else {
            return Err(ClientError::unexpected());
        };
        // Refresh now, or all nodes that this client knows might leave before it has heard of the
        // new ones.
        if self.client.routing().topology().epoch < status.epoch {
            self.client.request_refresh();
        }
        Ok(status.into())
    }

    /// Sends a request to any node.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    #[doc(hidden)] // for nodes that join
    pub async fn ask(&self, request: RingRequest) -> Result<RingResponse, ClientError> {
        let changes_something = match request {
            RingRequest::Status | RingRequest::Placement | RingRequest::History => false,
            RingRequest::Change { dry_run, .. } | RingRequest::Recover { dry_run, .. } => !dry_run,
            RingRequest::Join { .. } | RingRequest::Throttle { .. } => true,
        };
        let request = Request::Ring(request);
        let call = self.client.call(&request, Target::Any);
        let mut call = if changes_something { call.changes_something() } else { call };
        match call.run().await? {
            Response::Ring(response) => Ok(*response),
            other => Err(call.unexpected_response(&other)),
        }
    }
}

fn on_the_wire(nodes: impl IntoIterator<Item = NodeId>) -> starling_wire::List<WireNode> {
    nodes.into_iter().map(Into::into).collect()
}
