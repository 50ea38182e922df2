//! [`Hidden`]: dropped logs whose events are still in a table or memtable.
//!
//! Invariant: a hidden log stays hidden, as its later events go to other memtables and tables.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use super::internal_key;
use crate::{KeyspaceId, LogId};

/// In the order of internal keys.
type Logs = BTreeSet<(u32, KeyspaceId)>;

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Hidden {
    /// Whether there are any, readable without the lock.
    any: AtomicBool,
    logs: RwLock<Logs>,
}

impl Hidden {
    /// Hides a log.
    pub(crate) fn hide(&self, log: LogId) {
        let mut logs = self.logs.write().unwrap_or_else(PoisonError::into_inner);
        logs.insert((log.partition, log.keyspace));
        self.any.store(true, Ordering::Release);
    }

    /// Whether any log is hidden.
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Acquire)
    }

    /// Whether `log` is hidden.
    #[inline]
    pub(crate) fn has(&self, log: LogId) -> bool {
        self.any() && self.logs().contains(&(log.partition, log.keyspace))
    }

    /// Whether the log of an internal key, or of its prefix, is hidden.
    #[inline]
    pub(crate) fn covers(&self, internal: &[u8]) -> bool {
        self.any() && internal_key::log_of(internal).is_some_and(|log| self.has(log))
    }

    /// Whether any log of `partition` is hidden.
    pub(crate) fn has_some_of(&self, partition: u32) -> bool {
        let all = (partition, KeyspaceId(0))..=(partition, KeyspaceId(u64::MAX));
        self.any() && self.logs().range(all).next().is_some()
    }

    fn logs(&self) -> RwLockReadGuard<'_, Logs> {
        self.logs.read().unwrap_or_else(PoisonError::into_inner)
    }
}
