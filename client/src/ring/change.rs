//! [`RingChange`]: a change of the ring with its options.

use std::future::IntoFuture;
use std::pin::Pin;

use starling_wire::{ErrorCode, List, RingEdit, RingRequest, RingResponse, WireNode};

use super::{Ring, RingPlan};
use crate::error::ClientError;

/// A change of the [`Ring`]. Await it to send it. The request completes once the cluster has agreed
/// on the target layout; use [`Ring::settled`] to wait until the data has moved. It is safe to
/// repeat a change.
///
/// An impossible change fails with [`ClientError::Refused`] and the code `OutOfBounds`. The error's
/// message says what to do.
#[derive(Clone, Debug)]
#[must_use = "it is sent when it is awaited"]
pub struct RingChange {
    ring: Ring,
    kind: Kind,
    dry_run: bool,
    force: bool,
    accept_loss: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Kind {
    Edit(RingEdit),
    Recover(List<WireNode>),
}

impl RingChange {
    pub(super) fn new(ring: Ring, kind: Kind) -> Self {
        Self { ring, kind, dry_run: false, force: false, accept_loss: false }
    }

    /// Only returns the plan, and changes nothing.
    pub fn dry_run(mut self) -> Self {
        self.dry_run = true;
        self
    }

    /// Accepts a target that puts a majority of a partition's replicas into one zone.
    pub fn force(mut self) -> Self {
        self.force = true;
        self
    }

    /// Declares nodes dead even if they are a majority of some partition's replicas, which may lose
    /// acknowledged writes. A dry run lists such partitions in [`RingPlan::at_risk`].
    pub fn accept_loss(mut self) -> Self {
        self.accept_loss = true;
        self
    }

    async fn send(self) -> Result<RingPlan, ClientError> {
        let Self { ring, kind, dry_run, force, accept_loss } = self;
        let request = match kind {
            Kind::Edit(edit) => RingRequest::Change { edit, dry_run, force, accept_loss },
            Kind::Recover(keep) if dry_run || accept_loss => RingRequest::Recover { keep, dry_run },
            Kind::Recover(_) => {
                let problem = "a recovery may lose acknowledged writes: see which in a dry run, then accept the loss";
                return Err(ClientError::refused(ErrorCode::OutOfBounds, problem));
            }
        };
        match ring.ask(request).await? {
            RingResponse::Plan(plan) => Ok(plan.into()),
            _ => Err(ClientError::unexpected()),
        }
    }
}

impl IntoFuture for RingChange {
    type Output = Result<RingPlan, ClientError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
