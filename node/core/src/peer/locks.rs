//! [`LockNotice`]: what nodes tell each other about the locks that transactions hold or wait for.

use starling_event::{Holder, Lock};
use starling_storage::{KeyspaceId, LogId, RequestId};
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Blob, List, WireStamp};

/// A message about locks, from data format 6 on. It may be lost: the sender repeats it
/// while the lock is still in the way.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum LockNotice {
    /// To the holder's node: an older write waits for this lock.
    GiveWay(WireLock),
    /// To the holder's node: these locks are past their deadlines.
    Overdue(List<WireLock>),
    /// The answer to `Overdue`, if no attempt holds these locks any more.
    Abandoned(List<WireLock>),
    /// To the nodes that may get the next attempt of a transaction that has to wait.
    KeepPlace {
        /// The id of the transaction's status.
        status: RequestId,
        /// When its first attempt began, in milliseconds of the cluster time.
        began_ms: u64,
    },
}

/// A [`Lock`] that has a holder.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct WireLock {
    keyspace: u64,
    partition: u32,
    key: Blob,
    stamp: WireStamp,
    status: RequestId,
    deadline_ms: u64,
    holder: Holder,
}

impl LockNotice {
    /// Bytes of its keys.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::GiveWay(lock) => lock.key.len(),
            Self::Overdue(locks) | Self::Abandoned(locks) => {
                locks.iter().map(|it| it.key.len()).sum()
            }
            Self::KeepPlace { .. } => 0,
        }
    }
}

impl WireLock {
    /// `None` if the lock has no holder.
    pub(crate) fn of(lock: &Lock) -> Option<Self> {
        Some(Self {
            keyspace: lock.log.keyspace.0,
            partition: lock.log.partition,
            key: lock.key.clone().into(),
            stamp: lock.stamp.into(),
            status: lock.transaction,
            deadline_ms: lock.deadline_ms,
            holder: lock.holder?,
        })
    }
}

impl From<WireLock> for Lock {
    fn from(lock: WireLock) -> Self {
        Self {
            log: LogId { keyspace: KeyspaceId(lock.keyspace), partition: lock.partition },
            key: lock.key.0,
            stamp: lock.stamp.0,
            transaction: lock.status,
            deadline_ms: lock.deadline_ms,
            holder: Some(lock.holder),
        }
    }
}
