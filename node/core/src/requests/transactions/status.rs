//! [`Status`]: what a transaction across logs stores in the keyspace
//! [`GROUPS`](crate::keyspaces::GROUPS).
//!
//! | key | written |
//! |---|---|
//! | `transaction/ID` | by its coordinator, and by nodes that find one of its locks overdue |
//! | `transaction/ID/KEYSPACE` | by a restore, for the locks that commit in the restored keyspace with this id |
//!
//! A value has the encoding of messages, after a byte with the version of its layout.
//!
//! Invariants:
//!
//! - Nodes change a status only by conditional writes. A floor only rises, and a decision is final.
//! - A status holds no value of a key, so erasures need not reach it.

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{KeyspaceId, Lock, RequestId};
use starling_wire::StepRefusal;
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{self, Blob, List, WireStamp};

use crate::peer::WireEffect;

/// What the keys of all statuses begin with.
pub const PREFIX: &str = "transaction/";
/// The first byte of each value.
const VERSION: u8 = 1;

/// How far a transaction has come. It has no status until it needs one.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum Status {
    /// There is no decision yet.
    Open {
        /// No decision may name a lock with this stamp or an earlier one.
        floor: WireStamp,
    },
    /// The transaction happens.
    Committed(Commit),
    /// In data format 5: the transaction does not happen.
    Refused {
        /// The hash of its steps.
        digest: u64,
        /// The keyspace and the key of the step that is to blame.
        step: (u64, Blob),
        /// Why that step has refused.
        reason: StepRefusal,
    },
    /// From data format 6 on: there is no decision yet, and an attempt was refused. Later attempts are
    /// evaluated anew.
    Barred {
        /// As in `Open`. Also, attempts that arrived before the floor cannot commit.
        floor: WireStamp,
    },
}

/// The decision to commit.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct Commit {
    /// The hash of the transaction's steps. A restore does not know them: see [`Self::restored`].
    pub digest: u64,
    /// The locks that commit. A stray copy of a request may take others, which do not.
    pub locks: List<NamedLock>,
    /// None of these locks is held any more, so the status may expire.
    pub is_finished: bool,
}

/// A lock that a decision names.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct NamedLock {
    /// The id of the keyspace.
    pub keyspace: u64,
    /// When the keyspace was created. That tells a purged keyspace from one that a node has not
    /// heard of yet. Zero in the statuses of a restore.
    pub created: WireStamp,
    /// The locked key.
    pub key: Blob,
    /// The stamp of the lock.
    pub stamp: WireStamp,
    /// What the step does.
    pub effect: WireEffect,
}

impl Commit {
    /// The decision that a restore stores. In place of a digest, it has the time of the original
    /// decision. Reads of a past time need that, and nodes of release 0.5 ignore it.
    pub fn restored(decided: HybridTime, locks: List<NamedLock>) -> Self {
        Self { digest: decided.packed(), locks, is_finished: false }
    }

    /// When the transaction was decided, if the status with this key and this stamp has this decision.
    pub fn decided(&self, key: StatusKey, stamp: Stamp) -> Stamp {
        let is_known = key.restored.is_some() && self.digest != 0;
        let original = HybridTime::from_packed(self.digest).filter(|_| is_known);
        original.map_or(stamp, |time| Stamp::new(time, NodeId(0)))
    }
}

impl NamedLock {
    /// Whether this is the name of `lock`.
    pub(super) fn names(&self, lock: &Lock) -> bool {
        (self.keyspace, self.stamp.0) == (lock.log.keyspace.0, lock.stamp)
    }
}

impl Status {
    /// The stored form.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        codec::encode(self, &mut out);
        out.into()
    }

    /// The reverse of [`Self::encode`]; `None` if the value is malformed.
    pub fn decode(value: &[u8]) -> Option<Self> {
        codec::decode(value.strip_prefix(&[VERSION])?).ok()
    }

    /// The stamp up to which locks cannot commit, while there is no decision.
    pub(super) fn floor(&self) -> Option<Stamp> {
        match self {
            Self::Open { floor } | Self::Barred { floor } => Some(floor.0),
            Self::Committed(_) | Self::Refused { .. } => None,
        }
    }

    /// The status with a floor of at least `stamp`. A decision stays as it is.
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
            Self::Committed(commit) => Some(commit).filter(|it| !it.is_finished),
            Self::Open { .. } | Self::Refused { .. } | Self::Barred { .. } => None,
        }
    }
}

/// Which status is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StatusKey {
    /// The id that the transaction's locks have: see `Plan::status`.
    pub transaction: RequestId,
    /// Set if the status is about the locks that a restore has brought into this keyspace.
    pub restored: Option<KeyspaceId>,
}

impl StatusKey {
    /// The key in the stored state.
    pub fn encode(self) -> Bytes {
        let restored = self.restored.map(|id| format!("/{:016x}", id.0)).unwrap_or_default();
        format!("{PREFIX}{}{restored}", self.transaction.to_text()).into()
    }

    /// The reverse of [`Self::encode`]; `None` for the key of anything else.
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
