//! [`ErasureStatus`]: how far erased values have left the disks.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_wire::{EraseResponse, ErasureReport, ErasuresRequest, PurgeStage, Request, Response};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;

/// How far the values of all [erasures](crate::Keyspace::erase) have left the disks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErasureStatus {
    /// Every member; `None` if it has not answered.
    pub nodes: BTreeMap<NodeId, Option<NodeErasures>>,
    /// How many erasures there are, if all members have answered and know the same ones.
    pub erasures: Option<u64>,
}

/// How far one node is with its erasures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeErasures {
    /// How many it knows.
    pub erasures: u64,
    /// For how many of them, oldest first, the values have left its disk.
    pub purged: u64,
    /// What the others wait for.
    pub stage: PurgeStage,
}

impl ErasureStatus {
    /// Whether no member has an erased value on its disk.
    pub fn is_done(&self) -> bool {
        self.erasures.is_some_and(|count| self.has_purged(count))
    }

    /// The same for the [`Self::erasures`] of an earlier status, whatever was erased since.
    pub fn has_purged(&self, erasures: u64) -> bool {
        self.nodes.values().all(|node| node.is_some_and(|it| erasures <= it.purged))
    }
}

impl Client {
    /// How far erased values have left the disks. Needs data format 4.
    ///
    /// # Errors
    /// As for a read.
    pub async fn erasure_status(&self) -> Result<ErasureStatus, ClientError> {
        self.ask_about_erasures(ErasuresRequest::Status).await
    }

    /// As [`Self::erasure_status`], and the members that answer begin at once to remove those values. They drop their
    /// [own changes](crate::Node::changes) for that, so it needs the right `admin` in all keyspaces.
    ///
    /// # Errors
    /// As for a read.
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
