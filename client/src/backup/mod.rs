//! What `starling backup` needs of a cluster: events as nodes have them, out of a partition and into one.

mod contracts;
mod growth;
mod quiet;
mod reader;
mod restore;
mod standbys;

use starling_clock::NodeId;
use starling_wire::{
    BackupRequest, BackupResponse, EraseResponse, Erasure, ErasuresRequest, ErrorCode,
    KeyspaceState, Request, Response,
};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;
pub use quiet::{Places, Quiet, quiet_watermarks};
pub use reader::{LogPart, Older, PartitionReader};
pub use restore::Restore;

impl Client {
    /// A time in milliseconds since which a keyspace is in this state; `None` if the node cannot tell.
    #[doc(hidden)] // for the command line
    pub async fn unchanged_since(&self, state: &KeyspaceState) -> Result<Option<u64>, ClientError> {
        let (keyspace, id) = (state.name.clone(), state.id);
        let request = Request::Backup { keyspace, id, request: BackupRequest::Describe };
        let mut call = self.inner.call(&request, Target::Any);
        match call.run().await {
            Ok(Response::Backup(BackupResponse::Described { keyspace, changed_ms })) => {
                Ok((*keyspace == *state).then_some(changed_ms))
            }
            Ok(other) => Err(call.unexpected_response(&other)),
            // The node is of an earlier release, or the keyspace is gone.
            Err(ClientError::Refused(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// All erasures of the cluster; `None` if they have this [digest](Erasure::digest).
    #[doc(hidden)] // for the command line
    pub async fn erasures_unless(&self, digest: u64) -> Result<Option<Vec<Erasure>>, ClientError> {
        let mut failures = 0;
        loop {
            let request = Request::Erasures(ErasuresRequest::List(u64::MAX));
            let mut call = self.inner.call(&request, Target::Any);
            match call.run().await {
                Ok(Response::Erase(EraseResponse::Page { report, .. }))
                    if report.digest == digest =>
                {
                    return Ok(None);
                }
                // A node of an earlier release is only in a cluster without any.
                Err(ClientError::Refused(error)) if error.code == ErrorCode::Malformed => {
                    return Ok(Some(Vec::new()));
                }
                answer => drop(answer?),
            }
            match self.erasures_at(call.asked()).await {
                Err(_) if failures < self.nodes().len() => failures += 1,
                listed => return listed.map(Some),
            }
        }
    }

    /// Each node has them in its own order.
    async fn erasures_at(&self, node: NodeId) -> Result<Vec<Erasure>, ClientError> {
        let mut all = Vec::new();
        loop {
            let request = Request::Erasures(ErasuresRequest::List(all.len() as u64));
            let mut call = self.inner.call(&request, Target::Node(node));
            let response = call.run().await?;
            let unexpected = || call.unexpected_response(&response);
            let Response::Erase(EraseResponse::Page { erasures, report }) = &response else {
                return Err(unexpected());
            };
            all.extend(Erasure::decode_all(erasures).ok_or_else(unexpected)?);
            if erasures.is_empty() || report.count <= all.len() as u64 {
                return (Erasure::digest(&all) == report.digest)
                    .then_some(all)
                    .ok_or_else(unexpected);
            }
        }
    }

    /// Notes that these keyspaces have a backup up to a time, for the metrics.
    #[doc(hidden)] // for the command line
    pub async fn note_backup(&self, keyspaces: Vec<u64>, until_ms: u64) -> Result<(), ClientError> {
        let request = Request::BackupTaken { keyspaces: keyspaces.into(), until_ms };
        self.inner.change_life(&request).await.map(drop)
    }
}
