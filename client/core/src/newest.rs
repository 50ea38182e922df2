//! [`Newest`]: how new the events before a place in a log are. A node tells by it whether a
//! consumer has read its log, or another one that was lost.

use starling_clock::Stamp;
use starling_event::Marks;
use starling_wire::LogEvent;

/// A time that no event on time before a place in a log is stamped after, in milliseconds since the
/// Unix epoch, if one is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Newest(pub Option<u64>);

impl Newest {
    /// The place moves from `from` past this event.
    pub fn pass_event(&mut self, from: u64, event: &LogEvent) {
        if !event.marks.0.has(Marks::LATE) {
            self.0 = Some(event.version.stamp.0.time.physical_ms());
        } else if event.offset != from {
            // A filter has left out events whose stamps are not known.
            self.0 = None;
        }
    }

    /// The place moves from `from` to the end of a batch.
    pub fn pass_batch(&mut self, from: u64, (next, end, up_to): (u64, u64, Stamp)) {
        if next == from && self.0.is_some() {
            return;
        }
        // Only at the end of the log does the watermark cover what a filter has left out.
        self.0 = (next == end && up_to != Stamp::ZERO).then(|| up_to.time.physical_ms());
    }
}
