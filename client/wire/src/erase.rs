//! Erasing keys, and how far their values have left the disks.

use bincode::{BorrowDecode, Encode};
use starling_event::ErasureReport;

use crate::codec::{Blob, List, WireStamp};

/// Most keys or erasures in a request or an answer.
pub const ERASE_KEYS_MAX: usize = 1024;
/// Most bytes of those keys together.
pub const ERASE_BYTES_MAX: usize = 512 << 10;

/// What to erase in a keyspace. Answered with [`EraseResponse::Erased`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum EraseRequest {
    /// Deletes these keys, and erases their earlier events.
    Keys(List<Blob>),
    /// Erases the events of all keys with a prefix, and tells no consumer.
    Prefix {
        /// At least one byte.
        prefix: Blob,
        /// Only those with smaller stamps.
        before: WireStamp,
    },
    /// Erases the replaced and deleted entries of an index, whose keyspace this is.
    Obsolete,
    /// Applies erasures of another keyspace to the one that is being restored under this name.
    Restored(Blob),
    /// As `Keys`, but answered with [`EraseResponse::Counted`].
    CountedKeys(List<Blob>),
    /// As `Restored`, for erasures that the cluster has already, which it then does not copy.
    Inherit {
        /// The id of the keyspace that has the erasures. It need not exist any more.
        donor: u64,
        /// Only the erasures with stamps up to this one.
        until: WireStamp,
    },
}

/// A request about all erasures of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum ErasuresRequest {
    /// Answered with [`EraseResponse::Status`].
    Status,
    /// The same, and the members begin at once to remove erased values from their disks.
    Hurry,
    /// This node's erasures after so many. Answered with [`EraseResponse::Page`].
    List(u64),
}

/// The answer to an [`EraseRequest`] or an [`ErasuresRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum EraseResponse {
    /// It has happened. All that was acknowledged before it began has a smaller stamp than this.
    Erased(WireStamp),
    /// Each member, with its report if it has answered.
    Status(List<(u64, Option<ErasureReport>)>),
    /// Some erasures, in the encoding of storage.
    Page {
        /// They are in another order at each node.
        erasures: Blob,
        /// About all that this node has.
        report: ErasureReport,
    },
    /// The keys are erased.
    Counted {
        /// As in `Erased`.
        before: WireStamp,
        /// How many of the keys had a value or a history; `None` if the node cannot tell.
        existed: Option<u32>,
    },
}
