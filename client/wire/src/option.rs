//! [`KeyspaceOption`]: a setting of a keyspace that has a tag instead of a field.
//!
//! Invariants:
//!
//! - A node refuses an option whose tag it does not know. A client skips such an option.
//! - A released tag keeps its meaning.

use bincode::{BorrowDecode, Encode};

/// How the text of an error begins if a write is refused because its keyspace is read-only.
pub const READ_ONLY: &str = "the keyspace is read-only";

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
    /// 1 if every write goes through the log. It cannot be turned off.
    pub const ORDERED: u16 = 3;
    /// 1 if writes without a condition are refused. Turning it on also makes the keyspace ordered.
    /// Nodes list this in [`KeyspaceSettings`](crate::KeyspaceSettings) instead.
    pub const CONDITIONAL_ONLY: u16 = 4;
    /// 1 if all writes are refused.
    pub const READ_ONLY: u16 = 5;
    /// The id of an [`Ancestor`]. Only nodes list this, once for each ancestor.
    const ANCESTOR: u16 = 6;
    /// The partitions of the ancestor before it in the list.
    const ANCESTOR_PARTITIONS: u16 = 7;
    /// [`Ancestor::lost_after_ms`] of the ancestor before it in the list.
    const ANCESTOR_LOST_AFTER_MS: u16 = 8;

    /// The option that turns the setting with this tag on or off.
    pub fn switch(tag: u16, is_on: bool) -> Self {
        Self { tag, value: is_on.into() }
    }

    /// The option that turns compaction on or off.
    pub fn compacted_log(is_compacted: bool) -> Self {
        Self::switch(Self::COMPACTED_LOG, is_compacted)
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

/// A keyspace whose logs another keyspace continues, with the same offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ancestor {
    /// Its [`KeyspaceInfo::id`](crate::KeyspaceInfo::id).
    pub id: u64,
    /// How many partitions it had. Its partition `p` is continued by `p`, `p + partitions`, and so on.
    pub partitions: u32,
    /// Set if it may have had events after this time that its successor lacks, in milliseconds since
    /// the Unix epoch.
    pub lost_after_ms: Option<u64>,
}

impl Ancestor {
    /// The options by which nodes list it.
    pub fn to_options(self) -> [KeyspaceOption; 3] {
        [
            (KeyspaceOption::ANCESTOR, self.id),
            (KeyspaceOption::ANCESTOR_PARTITIONS, self.partitions.into()),
            (KeyspaceOption::ANCESTOR_LOST_AFTER_MS, self.lost_after_ms.unwrap_or(0)),
        ]
        .map(|(tag, value)| KeyspaceOption { tag, value })
    }

    /// The ancestors that these options list.
    pub fn all_in(options: &[KeyspaceOption]) -> Vec<Self> {
        let parse = |listed @ [id, partitions, lost_after_ms]: &[KeyspaceOption; 3]| {
            let ancestor = Self {
                id: id.value,
                partitions: u32::try_from(partitions.value).ok().filter(|count| *count > 0)?,
                lost_after_ms: Some(lost_after_ms.value).filter(|ms| *ms > 0),
            };
            (ancestor.to_options() == *listed).then_some(ancestor)
        };
        options.array_windows().filter_map(parse).collect()
    }
}
