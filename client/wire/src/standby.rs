//! Standbys: restores that go on following a backup target until they are promoted.

use bincode::{BorrowDecode, Encode};

use crate::KeyspaceState;
use crate::codec::{Blob, List, Text};

/// A request about the cluster's standbys. Their logs are filled with
/// [`BackupRequest`](crate::BackupRequest)s, as those of any restore.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum StandbyRequest {
    /// Answered with [`Response::Standbys`](crate::Response::Standbys).
    List,
    /// Creates a standby, or gives the existing one these settings. The caller repeats this until
    /// all members have stored it.
    Begin(StandbySource),
    /// Notes for each of these keyspace ids the time up to which it has a complete backup, in
    /// milliseconds since the Unix epoch.
    Reached(List<(u64, u64)>),
    /// Takes the keyspaces with these ids to a phase, all of them or none.
    Enter(List<u64>, StandbyPhase),
}

/// The keyspace in a backup that a standby follows.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct StandbySource {
    /// The name that the standby gets.
    pub name: Text,
    /// The id that the keyspace has in the backup.
    pub former: u64,
    /// The caller's name for what it follows. A standby is never continued from another source.
    pub source: u64,
    /// See [`KeyspaceState::settings`].
    pub settings: Blob,
    /// The number of replicas; `None`: that of the settings, as far as there are nodes.
    pub replication: Option<u8>,
    /// See [`KeyspaceState::ttl_ms`].
    pub ttl_ms: Option<u64>,
}

/// How far the promotion of a standby has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, BorrowDecode)]
pub enum StandbyPhase {
    /// Followers apply new backups.
    #[default]
    Following,
    /// Only the promoting command applies backups.
    Stopped,
    /// The time of the promotion is fixed, and there is no way back.
    Ending,
}

/// A standby as a node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct StandbyState {
    /// The hidden keyspace.
    pub keyspace: KeyspaceState,
    /// The time up to which it has a complete backup, in milliseconds; 0 if it has none yet.
    pub until_ms: u64,
    /// How far its promotion has come.
    pub phase: StandbyPhase,
    /// Whether a node has got a new disk since it began. It then has to begin again.
    pub has_lost_disk: bool,
}
