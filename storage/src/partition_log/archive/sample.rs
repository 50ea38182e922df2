//! Estimates the size of a log's recent events (those only in the change log), because the log's
//! index stores no sizes. No event is ever removed on the basis of an estimate.

use std::ops::Range;

use starling_event::LogId;

use super::holding::Sample;
use crate::partition_log::reader::LogsReader;

/// The number of events to read for an estimate.
const SAMPLES: u64 = 8;
/// The bytes that a stored event takes in addition to its key, attributes and payload.
const EVENT_OVERHEAD: u64 = 40;

/// The average size of a recent offset in bytes, before compression. Reads a new sample if the
/// recent part of the log has grown by a quarter since the last one.
pub(super) fn offset_bytes(reader: &LogsReader, log: LogId) -> u64 {
    let (sample, next) = reader.archive.look(log, |holding| (holding.sample, holding.next));
    if next < sample.until {
        return sample.offset_bytes;
    }
    let recent: Vec<Range<u64>> = reader.archive.look(log, |holding| holding.recent().collect());
    let count: u64 = recent.iter().map(|it| it.end - it.start).sum();
    let step = usize::try_from(count.div_ceil(SAMPLES).max(1)).unwrap_or(usize::MAX);
    let sizes = recent.into_iter().flatten().skip(step / 2).step_by(step).filter_map(|offset| {
        let event = reader.read_changes(log, offset, 1, 0).ok()?.events.pop()?.change.event;
        Some((event.data_size() as u64 + EVENT_OVERHEAD).div_ceil(event.span().into()))
    });
    let (sum, read) = sizes.fold((0, 0), |(sum, read), size| (sum + size, read + 1));
    let Some(offset_bytes) = u64::checked_div(sum, read) else { return EVENT_OVERHEAD };
    if let Some(holding) = reader.archive.holdings_mut().get_mut(&log) {
        holding.sample = Sample { offset_bytes, until: next + count / 4 + 1 };
    }
    offset_bytes
}
