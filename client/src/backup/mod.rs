//! What `starling backup` needs of a cluster: events as nodes have them, out of a partition and into one.

mod reader;
mod restore;

use starling_wire::Request;

use crate::client::Client;
use crate::error::ClientError;
pub use reader::{LogPart, Older, PartitionReader};
pub use restore::Restore;

impl Client {
    /// Notes that these keyspaces have a backup up to a time, for the metrics.
    #[doc(hidden)] // for the command line
    pub async fn note_backup(&self, keyspaces: Vec<u64>, until_ms: u64) -> Result<(), ClientError> {
        let request = Request::BackupTaken { keyspaces: keyspaces.into(), until_ms };
        self.inner.change_life(&request).await.map(drop)
    }
}
