//! The messages between nodes about the ring. They are sent only to nodes that allow a data format
//! with ring changes: see [`crate::format::Features::has_ring_changes`].

use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Blob, List, Text, WireNode, WireStamp};

use super::MemberDisk;

/// A message between two nodes about the ring.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum RingMessage {
    /// The sender's epoch. Of the two nodes, the one that is ahead sends `Value`.
    Epoch(u64),
    /// The decided ring and keyspaces, for a node that is behind.
    Value {
        /// The ballot that decided them.
        stamp: WireStamp,
        /// Their encoding.
        value: Blob,
    },
    /// As `PeerMessage::Propose`, in an epoch after the first. Answer: `Voted`.
    Propose {
        /// Pairs the answer with this message.
        op: u64,
        /// The epoch, which is the instance of Paxos.
        epoch: u64,
        /// The ballot.
        ballot: WireStamp,
        /// The sender knows the decided values up to this ballot.
        known: WireStamp,
        /// Digest of the members' disks that the sender knows.
        disks: u64,
        /// The value as proposed; `None`: take part in the ballot.
        value: Option<Blob>,
    },
    /// As `PeerMessage::DisksKept`, in an epoch after the first.
    DisksKept {
        /// The epoch.
        epoch: u64,
        /// Whether the sender's own disk is admitted.
        admitted: bool,
        /// The greatest hybrid time that it has seen, packed.
        time: u64,
        /// The ballot of the latest keyspaces that it knows.
        keyspaces: WireStamp,
        /// All members' disks.
        disks: List<MemberDisk>,
        /// Its vote in the epoch, for a disk that has lost its own: the promised ballot, and the
        /// accepted one with its value.
        vote: (WireStamp, WireStamp, Blob),
    },
    /// The driver of a change asks how far the receiver is. Answer: `Polled`.
    Poll {
        /// The epoch.
        epoch: u64,
        /// What the receiver is to do.
        duty: Duty,
        /// Writes are slow at some member: copy more slowly.
        is_strained: bool,
    },
    /// The answer to `Poll`.
    Polled {
        /// The epoch.
        epoch: u64,
        /// Of the `Poll`.
        duty: Duty,
        /// How far the sender is.
        progress: DutyProgress,
    },
    /// An operator wants to know about the receiver. Answer: `Inquired`.
    Inquire {
        /// Pairs the answer with this message.
        op: u64,
    },
    /// The answer to `Inquire`.
    Inquired {
        /// Of the `Inquire`.
        op: u64,
        /// The report.
        report: Box<MemberReport>,
    },
    /// A recovery begins: vote no more in this epoch. Answer: `Voted`, with the newest value,
    /// accepted or decided, and its stamp as the accepted ballot.
    Freeze {
        /// Pairs the answer with this message.
        op: u64,
    },
    /// These members are about to be declared dead: the data format may rise without them.
    Excuse(List<WireNode>),
}

/// What members must have done before a change takes its next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum Duty {
    /// Have a copy of each log that they gain, and be close to its end.
    Copy,
    /// Deliver the hints of earlier epochs, and name a stamp above all that they have seen.
    Fence,
    /// Have everything up to this fence in the logs that move.
    Drain(WireStamp),
    /// Follow those logs as far as any replica had them once all were drained.
    CatchUp(WireStamp),
    /// End their requests and deliver their hints, to leave.
    Leave,
}

/// How far a member is with a [`Duty`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct DutyProgress {
    /// How many things are left to do; 0 confirms the duty.
    pub left: u64,
    /// The digest of the keyspaces for which that holds.
    pub keyspaces: u64,
    /// The digest of the disks of both layouts.
    pub disks: u64,
    /// Above all stamps that it has given, taken or closed.
    pub fence: WireStamp,
    /// Its writes take much longer than usual.
    pub is_strained: bool,
}

/// What a member says about itself for an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct MemberReport {
    /// Its epoch.
    pub epoch: u64,
    /// The members that it can reach.
    pub reachable: List<WireNode>,
    /// Free space on its disk, in bytes.
    pub free_bytes: u64,
    /// Keyspace, ring partition and rough size in bytes of each log that it has.
    pub sizes: List<(u64, u32, u64)>,
    /// The logs that it has not copied yet.
    pub learning: List<(u64, u32)>,
    /// How fast it is copying.
    pub bytes_per_second: u64,
    /// Why a change must wait for it, for people; empty if it need not.
    pub delay: Text,
}

impl RingMessage {
    /// The approximate size on the wire, beyond a few hundred bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Value { value, .. }
            | Self::Propose { value: Some(value), .. }
            | Self::DisksKept { vote: (.., value), .. } => value.len(),
            Self::Inquired { report, .. } => 20 * (report.sizes.len() + report.learning.len()),
            _ => 0,
        }
    }

    /// The number that pairs the answer, if this message expects one.
    pub fn request_number(&self) -> Option<u64> {
        match self {
            Self::Propose { op, .. } | Self::Inquire { op } | Self::Freeze { op } => Some(*op),
            _ => None,
        }
    }
}
