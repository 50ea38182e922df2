//! [`ErasureStatus`]: the progress of removing erased values from the disks.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_wire::{EraseResponse, ErasureReport, ErasuresRequest, PurgeStage, Request, Response};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;

/// The progress of removing the values of all [erasures](crate::Keyspace::erase) from the disks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErasureStatus {
    /// The progress of each member; `None` for a member that did not answer.
    pub nodes: BTreeMap<NodeId, Option<NodeErasures>>,
    /// The total number of erasures, if all members answered and know the same erasures.
    pub erasures: Option<u64>,
}

/// One node's progress in removing erased values from its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeErasures {
    /// The number of erasures that the node knows.
    pub erasures: u64,
    /// The number of erasures, counted from the oldest, whose values are gone from the node's disk.
    pub purged: u64,
    /// What the remaining erasures are waiting for.
    pub stage: PurgeStage,
}

impl ErasureStatus {
    /// Whether no member has an erased value on its disk.
    pub fn is_done(&self) -> bool {
        self.erasures.is_some_and(|count| self.has_purged(count))
    }

    /// Whether every member has removed the values of the first `erasures` erasures. Pass the
    /// [`Self::erasures`] of an earlier status to ignore everything that was erased since.
    pub fn has_purged(&self, erasures: u64) -> bool {
        self.nodes.values().all(|node| node.is_some_and(|it| erasures <= it.purged))
    }
}

impl Client {
    /// Returns the progress of removing erased values from the disks. Needs data format 4.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn erasure_status(&self) -> Result<ErasureStatus, ClientError> {
        self.ask_about_erasures(ErasuresRequest::Status).await
    }

    /// Like [`Self::erasure_status`], but also makes the members that answer start removing the
    /// erased values at once. To do so they discard their [own change logs](crate::Node::changes),
    /// so this needs the `admin` right in all keyspaces.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn hurry_erasures(&self) -> Result<ErasureStatus, ClientError> {
        self.ask_about_erasures(ErasuresRequest::Hurry).await
    }

    async fn ask_about_erasures(
        &self,
        request: ErasuresRequest,
    ) -> Result<ErasureStatus, ClientError> {
        let request = Request::Erasures(request);
        let mut call = self.inner.call(&request, Target::Any);
        let reports = match call.run().await? {
            Response::Erase(EraseResponse::Status(reports)) => reports,
            other => return Err(call.unexpected_response(&other)),
        };
        let is_common = |one: &ErasureReport| {
            reports.iter().all(|(_, other)| other.is_some_and(|it| it.digest == one.digest))
        };
        let of_node = |it: ErasureReport| NodeErasures {
            erasures: it.count,
            purged: it.purged,
            stage: it.stage,
        };
        Ok(ErasureStatus {
            nodes: reports
                .iter()
                .map(|(node, report)| (NodeId(*node), report.map(of_node)))
                .collect(),
            erasures: reports
                .first()
                .and_then(|(_, report)| report.filter(is_common))
                .map(|it| it.count),
        })
    }
}
