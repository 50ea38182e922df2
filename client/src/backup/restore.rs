//! [`Restore`]: a keyspace that is being filled from a backup.
//!
//! Invariants:
//!
//! - No event is sent before every member has stored the keyspace. A replica that did not know it
//!   would take the events for ones whose deletes it has dropped.

use std::time::Duration;

use starling_clock::Stamp;
use starling_wire::{
    BackupRequest, BackupResponse, ERASE_KEYS_MAX, EraseRequest, Erasure, ErrorCode, KeyspaceState,
    Request, Response, StandbyRequest, StandbySource, Text,
};

use crate::call::{Call, Target};
use crate::client::Client;
use crate::error::ClientError;
use crate::time::Deadline;

/// Pause before the members that have not stored the beginning are asked again.
const BEGIN_PAUSE: Duration = Duration::from_millis(100);
/// A page may take this many request timeouts: it waits for a node that restarts, and for full memtables.
const TIMEOUT_FACTOR: u32 = 6;

/// See the module documentation.
#[derive(Debug)]
pub struct Restore {
    client: Client,
    keyspace: Text,
    id: u64,
}

impl Restore {
    /// Begins or continues to restore the keyspace that had the id `former`. `begin` is a
    /// [`BackupRequest::Begin`].
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceExists` if the name is taken; otherwise as for a write.
    pub async fn begin(
        client: &Client,
        keyspace: &str,
        former: u64,
        begin: BackupRequest,
    ) -> Result<Self, ClientError> {
        let request = Request::Backup { keyspace: keyspace.into(), id: former, request: begin };
        Self::begun_by(client, &request).await
    }

    /// Begins a standby, or gives the existing one new settings.
    ///
    /// # Errors
    /// As for a write.
    pub async fn begin_standby(client: &Client, from: StandbySource) -> Result<Self, ClientError> {
        Self::begun_by(client, &Request::Standby(StandbyRequest::Begin(from))).await
    }

    async fn begun_by(client: &Client, request: &Request) -> Result<Self, ClientError> {
        let purged =
            || ClientError::refused(ErrorCode::KeyspaceDropped, "the restore was given up");
        let state = change_at_all_members(client, request).await?.ok_or_else(purged)?;
        Ok(Self::of(client, &state))
    }

    /// Goes on with a keyspace that is being restored.
    pub fn of(client: &Client, keyspace: &KeyspaceState) -> Self {
        Self { client: client.clone(), keyspace: keyspace.name.clone(), id: keyspace.id }
    }

    /// The id that the keyspace has now.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Applies erasures of other keyspaces to this one, whatever is written to it afterwards.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn erase(&self, erasures: &[Erasure]) -> Result<(), ClientError> {
        for page in erasures.chunks(ERASE_KEYS_MAX) {
            let request = EraseRequest::Restored(Erasure::encode_all(page).into());
            self.call(&Request::Erase { keyspace: self.keyspace.clone(), request }).run().await?;
        }
        Ok(())
    }

    /// As [`Self::erase`], for all erasures up to `until` that the cluster has of the keyspace with
    /// the id `donor`. Returns `false` if the nodes or their data format are too old for that.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn inherit(&self, donor: u64, until: Stamp) -> Result<bool, ClientError> {
        let request = EraseRequest::Inherit { donor, until: until.into() };
        let request = Request::Erase { keyspace: self.keyspace.clone(), request };
        let mut call = self.call(&request);
        match call.run().await {
            Ok(_) => Ok(true),
            Err(ClientError::Refused(error))
                if matches!(error.code, ErrorCode::Malformed | ErrorCode::OutOfBounds) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Not marked as a write: it may be repeated at once, whatever became of an earlier attempt.
    fn call<'a>(&'a self, request: &'a Request) -> Call<'a> {
        let timeout = self.client.inner.config.request_timeout.saturating_mul(TIMEOUT_FACTOR);
        self.client.inner.call(request, Target::Any).timeout(Some(timeout))
    }

    /// Writes a page to all home replicas of its partition.
    ///
    /// # Errors
    /// As for a write. Repeating the call is safe.
    pub async fn write(&self, request: BackupRequest) -> Result<BackupResponse, ClientError> {
        let request = Request::Backup { keyspace: self.keyspace.clone(), id: self.id, request };
        let mut call = self.call(&request);
        match call.run().await? {
            Response::Backup(response) => Ok(response),
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Shows the keyspace to clients, in place of the keyspace with the id `replaces`.
    ///
    /// # Errors
    /// As [`Self::begin`].
    pub async fn finish(&self, replaces: Option<u64>) -> Result<(), ClientError> {
        let request = BackupRequest::End { replaces };
        let request = Request::Backup { keyspace: self.keyspace.clone(), id: self.id, request };
        self.client.inner.change_life(&request).await.map(drop)
    }
}

/// Repeats a change of the keyspaces until all members have stored it. Returns the state of the keyspace
/// that it names.
pub(super) async fn change_at_all_members(
    client: &Client,
    request: &Request,
) -> Result<Option<Box<KeyspaceState>>, ClientError> {
    let timeout = client.inner.config.request_timeout;
    let deadline = Deadline::after(timeout);
    loop {
        let (state, nodes) = client.inner.change_life(request).await?;
        let members = client.nodes().len();
        if members <= nodes as usize {
            return Ok(state);
        }
        if deadline.remaining() <= BEGIN_PAUSE {
            let problem =
                format!("a restore needs all nodes, but only {nodes} of {members} answer");
            return Err(ClientError::NothingHappened { timeout, problem, last: None });
        }
        tokio::time::sleep(BEGIN_PAUSE).await;
    }
}
