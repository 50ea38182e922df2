//! The messages between nodes about the seals of keyspaces. From data format 6 on.

use starling_wire::codec::WireStamp;
use starling_wire::codec::bincode::{BorrowDecode, Encode};

/// What the conductor of a seal asks of each member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct SealPoll {
    /// The ring epoch.
    pub epoch: u64,
    /// The digest of the members' disks.
    pub disks: u64,
    /// The id of the keyspace.
    pub keyspace: u64,
    /// The number of the seal.
    pub seal: u64,
    /// What the member is to do.
    pub duty: SealDuty,
}

/// What all members must have done before a seal goes on, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum SealDuty {
    /// Store the seal, end the writes that began before it, and deliver all hints.
    Quiet,
    /// Store that the seal is draining, and name a stamp above all that they have seen.
    Fence,
    /// Have everything up to this fence in their logs.
    Drain(WireStamp),
    /// Follow the logs as far as any replica had them once all were drained.
    CatchUp(WireStamp),
}
