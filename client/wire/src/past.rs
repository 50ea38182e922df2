//! [`PastScan`]: a scan of the values that keys had at a past time.

use bincode::{BorrowDecode, Encode};

use crate::codec::{Blob, WireStamp};
use crate::{Cursor, Level};

/// One page of such a scan.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct PastScan {
    /// The time. All pages of a scan must have the same.
    pub at: WireStamp,
    /// What the keys begin with.
    pub prefix: Blob,
    /// The order of the keys, and where the page begins.
    pub order: ScanOrder,
    /// Most rows, from 1 to [`crate::PAGE_ROWS_MAX`].
    pub limit: u32,
    /// Whether keys that had been deleted by then are rows too.
    pub deletes: bool,
    /// `None`: the keyspace's level for reads.
    pub level: Option<Level>,
}

/// The order of a [`PastScan`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum ScanOrder {
    /// Partition by partition, from this cursor on, as in [`crate::Request::Scan`].
    ByPartition(Option<Cursor>),
    /// By key, as in [`crate::Request::Range`].
    ByKey {
        /// The least key.
        from: Blob,
        /// All keys are less than this.
        before: Option<Blob>,
        /// The greatest key comes first.
        descending: bool,
    },
}
