//! Counting the events between offsets of logs, for lags and waits.

use bincode::{BorrowDecode, Encode};

/// Most ranges in a [`Request::CountEvents`](crate::Request::CountEvents).
pub const COUNTED_RANGES_MAX: usize = 256;

/// Offsets of a partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, BorrowDecode)]
pub struct LogRange {
    /// The partition.
    pub partition: u32,
    /// The first offset.
    pub from: u64,
    /// The offset after the last one.
    pub to: u64,
}

/// The events in a [`LogRange`] that a consumer gets unless it asks for hidden ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct RangeCount {
    /// Retention has removed the offsets of the range before this one. They are not counted.
    pub first: u64,
    /// So many of those offsets, from the start of the range on, may have had events.
    pub lost: u64,
    /// The first offset from `first` on that may have an event; the end of the range if none has.
    pub next: u64,
    /// The number of events. It is never too low: an offset that the node does not have, or has not
    /// examined yet, counts as an event.
    pub events: u64,
}

impl RangeCount {
    /// The count of a range about which nothing is known.
    #[must_use]
    pub fn unexamined(range: LogRange) -> Self {
        Self {
            first: range.from,
            lost: 0,
            next: range.from,
            events: range.to.saturating_sub(range.from),
        }
    }
}
