//! What an operator sees of a queue's individual jobs.

use bincode::{BorrowDecode, Encode};

use crate::codec::{Blob, Text, WireStamp};

/// What has become of a job that a worker has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[non_exhaustive]
pub enum JobStage {
    /// A worker has its lease.
    Running,
    /// It has failed or was postponed, and will be handed out again.
    Waiting,
}

/// A job in a [`JobStage`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ListedJob {
    /// The partition of its event.
    pub partition: u32,
    /// The offset of its event.
    pub offset: u64,
    /// The number of the attempt that is running, or comes next.
    pub attempt: u32,
    /// When its lease or its wait ends, in milliseconds since the Unix epoch.
    pub until_ms: u64,
    /// Why its last attempt has failed. Empty if none has, or if the node no longer knows.
    pub error: Text,
}

/// A place in the order in which values fall due: a time on the expiry clock, and a stamp.
pub type SchedulePlace = (u64, WireStamp);

/// A value that is due later.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct DueValue {
    /// Its place. The stamp is that of its put.
    pub place: SchedulePlace,
    /// Its key.
    pub key: Blob,
    /// When it is due, in milliseconds since the Unix epoch.
    pub due_ms: u64,
}
