//! What `starling backup` needs of a cluster: events as nodes have them, out of a partition and into one.

mod reader;
mod restore;

use starling_wire::{BackupRequest, BackupResponse, KeyspaceState, Request, Response};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;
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

    /// Notes that these keyspaces have a backup up to a time, for the metrics.
    #[doc(hidden)] // for the command line
    pub async fn note_backup(&self, keyspaces: Vec<u64>, until_ms: u64) -> Result<(), ClientError> {
        let request = Request::BackupTaken { keyspaces: keyspaces.into(), until_ms };
        self.inner.change_life(&request).await.map(drop)
    }
}
