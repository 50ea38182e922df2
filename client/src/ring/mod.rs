//! [`Ring`]: shows and changes which nodes store data, and how many replicas keyspaces have.

mod change;
mod plan;
mod status;

use std::sync::Arc;
use std::time::Duration;

use starling_clock::NodeId;
use starling_wire::{ErrorKind, Request, Response, RingEdit, RingRequest, RingResponse, WireNode};

pub use change::RingChange;
pub use plan::{NodePlan, ReplicationChange, RingPlan};
pub use status::{RingMember, RingPhase, RingRole, RingStatus};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;
use crate::inner::Inner;

/// Pause between two looks at a change that is awaited.
const POLL: Duration = Duration::from_millis(200);

/// The ring of a cluster. It changes while the cluster serves: `docs/scaling.md` says how.
///
/// A change sets a *target*, towards which the nodes then move the data by themselves. Another one
/// meanwhile edits that target. Changes need the right `admin` in all keyspaces.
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
    /// A handle to the ring. Sends nothing.
    pub fn ring(&self) -> Ring {
        Ring { client: self.inner.clone() }
    }
}

impl Ring {
    /// The members, spares included, and the progress of the change under way.
    ///
    /// # Errors
    /// As for a read.
    pub async fn status(&self) -> Result<RingStatus, ClientError> {
        self.status_after(RingRequest::Status).await
    }

    /// Waits until nothing is left to do, in `epoch` or a later one: that of a [`RingPlan`], or 0.
    /// The change may have been edited or cancelled meanwhile, which the result shows.
    ///
    /// It has no deadline, and goes on while no node answers.
    ///
    /// # Errors
    /// Those of [`Self::status`] that would not pass.
    pub async fn settled(&self, epoch: u64) -> Result<RingStatus, ClientError> {
        loop {
            match self.status().await {
                Ok(status) if status.is_settled && epoch <= status.epoch => return Ok(status),
                Err(error) if error.kind() == ErrorKind::ChangeRequest => return Err(error),
                Ok(_) | Err(_) => tokio::time::sleep(POLL).await,
            }
        }
    }

    /// Gives spares their share of the data.
    pub fn add(&self, nodes: impl IntoIterator<Item = NodeId>) -> RingChange {
        self.edit(RingEdit::Add { nodes: on_the_wire(nodes), replication: None })
    }

    /// As [`Self::add`], and raises all keyspaces with fewer replicas to `replication`.
    pub fn add_with_replication(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        replication: u8,
    ) -> RingChange {
        self.edit(RingEdit::Add { nodes: on_the_wire(nodes), replication: Some(replication) })
    }

    /// Makes nodes hand over their data, and exit.
    pub fn remove(&self, nodes: impl IntoIterator<Item = NodeId>) -> RingChange {
        self.edit(RingEdit::Remove { nodes: on_the_wire(nodes), dead: false })
    }

    /// Removes nodes that are gone for good. This cannot be cancelled.
    pub fn remove_dead(&self, nodes: impl IntoIterator<Item = NodeId>) -> RingChange {
        self.edit(RingEdit::Remove { nodes: on_the_wire(nodes), dead: true })
    }

    /// Gives the spare `new` exactly the partitions of `old`, which then exits.
    pub fn replace(&self, old: NodeId, new: NodeId) -> RingChange {
        self.edit(RingEdit::Replace { old: old.into(), new: new.into(), dead: false })
    }

    /// As [`Self::replace`], for a node that is gone for good. That cannot be cancelled.
    pub fn replace_dead(&self, old: NodeId, new: NodeId) -> RingChange {
        self.edit(RingEdit::Replace { old: old.into(), new: new.into(), dead: true })
    }

    /// Gives a node another zone or weight; `None` leaves it as it is.
    pub fn set(&self, node: NodeId, zone: Option<&str>, weight: Option<u32>) -> RingChange {
        self.edit(RingEdit::Set { node: node.into(), zone: zone.map(Into::into), weight })
    }

    /// Gives a keyspace another number of replicas. Its settings show that once the data has moved.
    pub fn set_replication(&self, keyspace: &str, replication: u8) -> RingChange {
        self.edit(RingEdit::Replication { keyspace: keyspace.into(), replication })
    }

    /// Goes back to the layout that serves now.
    pub fn cancel(&self) -> RingChange {
        self.edit(RingEdit::Cancel)
    }

    /// Goes on with the nodes in `keep` after half or more of the cluster was lost for good. All
    /// others are dead from then on. Needs [`RingChange::accept_loss`].
    pub fn recover(&self, keep: impl IntoIterator<Item = NodeId>) -> RingChange {
        RingChange::new(self.clone(), change::Kind::Recover(on_the_wire(keep)))
    }

    /// Limits how many bytes each node copies per second. 0 pauses, and `None` is no limit.
    ///
    /// # Errors
    /// As for a write.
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
        // Otherwise the nodes that this client knows might all leave before it has heard of others.
        if self.client.routing().topology().epoch < status.epoch {
            self.client.request_refresh();
        }
        Ok(status.into())
    }

    /// Sends a request to any node.
    ///
    /// # Errors
    /// As for a write.
    #[doc(hidden)] // for nodes that join
    pub async fn ask(&self, request: RingRequest) -> Result<RingResponse, ClientError> {
        let changes_something = match request {
            RingRequest::Status | RingRequest::Placement => false,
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
