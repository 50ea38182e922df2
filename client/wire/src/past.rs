//! [`ScanPage`]: a page of a scan of any kind. [`PastScan`] is that of a scan of a past time.

use bincode::{BorrowDecode, Encode};

use crate::codec::{Blob, Text, WireStamp};
use crate::{Cursor, Level, Request};

/// One page of a scan of the values that keys had at a past time.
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

/// The order of a scan, and where its next page begins.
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

/// One page of a scan of any kind. The other fields are those of a [`PastScan`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ScanPage {
    /// `None` reads the current values.
    pub at: Option<WireStamp>,
    /// See [`PastScan::prefix`].
    pub prefix: Blob,
    /// See [`PastScan::order`].
    pub order: ScanOrder,
    /// See [`PastScan::limit`].
    pub limit: u32,
    /// See [`PastScan::deletes`].
    pub deletes: bool,
    /// See [`PastScan::level`].
    pub level: Option<Level>,
}

impl ScanOrder {
    /// Moves past a page that has ended with this cursor.
    pub fn advance(&mut self, cursor: &Cursor) {
        match (self, &cursor.after) {
            (Self::ByPartition(place), _) => *place = Some(cursor.clone()),
            (Self::ByKey { before, descending: true, .. }, Some(key)) => {
                *before = Some(before.take().map_or(key.clone(), |it| it.min(key.clone())));
            }
            (Self::ByKey { from, .. }, Some(key)) => {
                *from = from.clone().max([key, &[0][..]].concat().into());
            }
            (Self::ByKey { .. }, None) => {}
        }
    }
}

impl ScanPage {
    /// The oldest request that reads this page.
    pub fn into_request(self, keyspace: Text) -> Request {
        let Self { at, prefix, order, limit, deletes, level } = self;
        match (at, order) {
            (Some(at), order) => Request::ScanAt {
                keyspace,
                scan: PastScan { at, prefix, order, limit, deletes, level },
            },
            (None, ScanOrder::ByPartition(cursor)) => {
                Request::Scan { keyspace, prefix, cursor, limit, deletes, level }
            }
            (None, ScanOrder::ByKey { from, before, descending }) => {
                Request::Range { keyspace, prefix, from, before, descending, limit, deletes, level }
            }
        }
    }

    /// Bytes of its keys.
    pub fn size(&self) -> usize {
        let size = |key: Option<&Blob>| key.map_or(0, |key| key.len());
        self.prefix.len()
            + match &self.order {
                ScanOrder::ByPartition(cursor) => {
                    size(cursor.as_ref().and_then(|it| it.after.as_ref()))
                }
                ScanOrder::ByKey { from, before, .. } => from.len() + size(before.as_ref()),
            }
    }
}
