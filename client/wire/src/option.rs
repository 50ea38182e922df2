//! [`KeyspaceOption`]: a setting of a keyspace that has a tag instead of a field.
//!
//! Invariants:
//!
//! - A node refuses an option whose tag it does not know. A client skips such an option.
//! - A released tag keeps its meaning.

use bincode::{BorrowDecode, Encode};

/// A setting of a keyspace. Later releases add tags, and need no new message for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct KeyspaceOption {
    /// Which setting.
    pub tag: u16,
    /// Its value. 0 is the default of every setting.
    pub value: u64,
}

impl KeyspaceOption {
    /// The time to live of values that name none, in milliseconds.
    pub const TTL_MS: u16 = 1;
    /// 1 if the logs keep the last event of each key beyond their retention.
    pub const COMPACTED_LOG: u16 = 2;

    /// The option that turns compaction on or off.
    pub fn compacted_log(is_compacted: bool) -> Self {
        Self { tag: Self::COMPACTED_LOG, value: is_compacted.into() }
    }

    /// The options of a keyspace with these settings, without those that have their defaults.
    pub fn list(ttl_ms: Option<u64>, has_compacted_log: bool) -> Vec<Self> {
        let ttl = ttl_ms.map(|value| Self { tag: Self::TTL_MS, value });
        ttl.into_iter().chain(has_compacted_log.then(|| Self::compacted_log(true))).collect()
    }

    /// The value of the option with this tag; `None` if it has its default.
    pub fn find(options: &[Self], tag: u16) -> Option<u64> {
        options.iter().rfind(|it| it.tag == tag).map(|it| it.value).filter(|value| *value != 0)
    }
}
