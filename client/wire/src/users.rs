//! How well a node knows the users, whom it reads from their keyspace every few seconds.

use bincode::{BorrowDecode, Encode};

/// How well a node knows the users. All is 0 if nothing on the node depends on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct UsersStatus {
    /// The partitions of their keyspace; 1 while the node does not know it.
    pub partitions: u32,
    /// Partitions that it has not read since it started. It cannot serve their users.
    pub unread: u32,
    /// Other partitions that it has not been able to read for a while. Their users keep the rights
    /// that they had.
    pub stale: u32,
    /// When it has last read the stalest of those, in milliseconds before now.
    pub age_ms: u64,
}
