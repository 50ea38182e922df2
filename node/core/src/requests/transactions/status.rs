//! [`Status`]: the record that a transaction across several logs stores in the keyspace
//! [`GROUPS`](crate::keyspaces::GROUPS). Writing the decision into it commits the transaction.
//!
//! | key | written |
//! |---|---|
//! | `transaction/ID` | by its coordinator, and by nodes that find one of its locks overdue |
//! | `transaction/ID/KEYSPACE` | by a restore, for the locks that commit in the restored keyspace with this id |
//!
//! A value consists of a version byte, followed by fields in the encoding of the wire protocol.
//!
//! A *stamp* is the timestamp of a lock or a write. Until there is a decision, a status has a
//! *floor*: locks with stamps at or below the floor can no longer commit, so they are safe to
//! release.
//!
//! Invariants:
//!
//! - Nodes change a status only by conditional writes. A floor only rises, and a decision is final.
//! - A status holds no value of any key, so erasing a value never has to change a status.

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{KeyspaceId, Lock, RequestId};
use starling_wire::StepRefusal;
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{self, Blob, List, WireStamp};

use crate::peer::WireEffect;

/// The prefix of the keys of all statuses.
pub const PREFIX: &str = "transaction/";
/// The version of the value layout, which is the first byte of each value.
const VERSION: u8 = 1;

/// The stored state of a transaction. Nothing is stored until there is a decision or a floor to
/// record.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum Status {
    /// There is no decision yet.
    Open {
        /// Locks with this stamp or an earlier one can no longer commit.
        floor: WireStamp,
    },
    /// The transaction has committed.
    Committed(Commit),
    /// Only in data format 5: a step was refused, so the transaction will never commit.
    Refused {
        /// The hash of the transaction's steps.
        digest: u64,
        /// The keyspace id and the key of the step that was refused.
        step: (u64, Blob),
        /// Why that step was refused.
        reason: StepRefusal,
    },
    /// From data format 6 on: one attempt was refused, but that is not a final decision. A later
    /// retry by the client is evaluated again.
    Barred {
        /// Locks with this stamp or an earlier one can no longer commit, and neither can attempts
        /// that arrived before this time.
        floor: WireStamp,
    },
}

/// The decision to commit.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct Commit {
    /// The hash of the transaction's steps. A restore does not know the steps, and uses this field
    /// differently: see [`Self::restored`].
    pub digest: u64,
    /// The locks that commit. A delayed duplicate of the request may take other locks, which do not
    /// commit.
    pub locks: List<NamedLock>,
    /// Whether all these locks have been released, so that the status may expire.
    pub is_finished: bool,
}

/// A lock as it is listed in a decision to commit.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct NamedLock {
    /// The id of the keyspace.
    pub keyspace: u64,
    /// When the keyspace was created. A node that does not know the keyspace uses this to tell
    /// whether it was permanently deleted or is too new. Zero in statuses that a restore has
    /// written.
    pub created: WireStamp,
    /// The locked key.
    pub key: Blob,
    /// The stamp of the lock.
    pub stamp: WireStamp,
    /// What the transaction does to the key.
    pub effect: WireEffect,
}

impl Commit {
    /// Builds the decision that a restore stores. Its `digest` holds the time of the original
    /// decision, which reads of a past time need. Nodes of release 0.5 ignore that time.
    pub fn restored(decided: HybridTime, locks: List<NamedLock>) -> Self {
        Self { digest: decided.packed(), locks, is_finished: false }
    }

    /// When the transaction was decided, given the key and the stamp of the status that holds this
    /// decision. For a restored status, this is the time of the original decision.
    pub fn decided(&self, key: StatusKey, stamp: Stamp) -> Stamp {
        let is_known = key.restored.is_some() && self.digest != 0;
        let original = HybridTime::from_packed(self.digest).filter(|_| is_known);
        original.map_or(stamp, |time| Stamp::new(time, NodeId(0)))
    }
}

impl NamedLock {
    /// Whether this entry refers to `lock`.
    pub(super) fn names(&self, lock: &Lock) -> bool {
        (self.keyspace, self.stamp.0) == (lock.log.keyspace.0, lock.stamp)
    }
}

impl Status {
    /// Encodes the status as it is stored.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        codec::encode(self, &mut out);
        out.into()
    }

    /// The reverse of [`Self::encode`]; `None` if the value is malformed.
    pub fn decode(value: &[u8]) -> Option<Self> {
        codec::decode(value.strip_prefix(&[VERSION])?).ok()
    }

    /// The stamp up to which locks cannot commit. `None` if the status holds a decision.
    pub(super) fn floor(&self) -> Option<Stamp> {
        match self {
            Self::Open { floor } | Self::Barred { floor } => Some(floor.0),
            Self::Committed(_) | Self::Refused { .. } => None,
        }
    }

    /// Raises the floor to at least `stamp`. A status that holds a decision is returned unchanged.
    pub(super) fn raised_to(self, stamp: Stamp) -> Self {
        match self {
            Self::Open { floor } => Self::Open { floor: floor.0.max(stamp).into() },
            Self::Barred { floor } => Self::Barred { floor: floor.0.max(stamp).into() },
            decided @ (Self::Committed(_) | Self::Refused { .. }) => decided,
        }
    }

    /// The decision to commit, if some of its locks may still be held.
    pub fn unfinished(&self) -> Option<&Commit> {
        match self {
            Self::Committed(commit) => Some(commit).filter(|commit| !commit.is_finished),
            Self::Open { .. } | Self::Refused { .. } | Self::Barred { .. } => None,
        }
    }
}

/// Identifies a status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StatusKey {
    /// The id that the transaction's locks carry: see `Plan::status`.
    pub transaction: RequestId,
    /// Set if the status decides the locks that a restore has copied into this keyspace.
    pub restored: Option<KeyspaceId>,
}

impl StatusKey {
    /// Encodes the key under which the status is stored.
    pub fn encode(self) -> Bytes {
        let restored = self.restored.map_or_default(|id| format!("/{:016x}", id.0));
        format!("{PREFIX}{}{restored}", self.transaction.to_text()).into()
    }

    /// The reverse of [`Self::encode`]. Returns `None` if the key is not that of a status.
    pub fn decode(key: &[u8]) -> Option<Self> {
        let rest = str::from_utf8(key).ok()?.strip_prefix(PREFIX)?;
        let (id, restored) = match rest.split_once('/') {
            Some((id, keyspace)) => (id, Some(KeyspaceId(u64::from_str_radix(keyspace, 16).ok()?))),
            None => (rest, None),
        };
        Some(Self { transaction: RequestId::from_text(id)?, restored })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_never_change() {
        let transaction = RequestId { client: 0xab, sequence: 2 };
        let key = StatusKey { transaction, restored: Some(KeyspaceId(7)) };
        assert_eq!(key.encode(), "transaction/00000000000000ab-2/0000000000000007");
        for key in [key, StatusKey { restored: None, ..key }] {
            assert_eq!(StatusKey::decode(&key.encode()), Some(key));
        }
        let zero = WireStamp(Stamp::ZERO);
        let lock = NamedLock {
            keyspace: 7,
            created: zero,
            key: b"k".to_vec().into(),
            stamp: zero,
            effect: WireEffect::Write(2),
        };
        let commit = Commit { digest: 9, locks: vec![lock].into(), is_finished: true };
        let status = Status::Committed(commit);
        let stamp = &Status::Open { floor: zero }.encode()[2..];
        assert_eq!(
            status.encode(),
            [&[1, 1, 9, 1, 7], stamp, b"\x01k", stamp, &[2, 2, 1]].concat()
        );
        assert_eq!(Status::decode(&status.encode()), Some(status));
    }
}
