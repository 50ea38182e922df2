//! [`Part`]: how far a subscription has got in the log of one partition.

use std::ops::Range;

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::LogPosition;
use starling_wire::{LogBatch, LogEvent, LogFrom};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// Looks for the first event at or after a stamp.
    Seeking(Stamp),
    /// Looks for the earliest event.
    Rewinding,
    #[default]
    Reading,
    /// Nothing more is read.
    Ended,
}

/// The search for an event that is newer than all that the consumer has read, before its offset.
#[derive(Clone, Copy, Debug)]
pub(super) struct Check {
    /// The least stamp of such an event.
    pub(super) newer: Stamp,
    /// There is none before this offset.
    pub(super) from: u64,
    /// That is what storage has just said: one may be right there.
    pub(super) is_sought: bool,
}

/// The state of one partition.
#[derive(Debug, Default)]
pub(super) struct Part {
    pub(super) partition: u32,
    pub(super) ring_partition: u32,
    pub(super) stage: Stage,
    /// Set until the log is known to be the one that the consumer has read.
    pub(super) check: Option<Check>,
    /// Events on time before this are left out: the log may not have reached it yet.
    pub(super) since: Stamp,
    /// The next offset to read, and the watermark there.
    pub(super) next: u64,
    pub(super) up_to: Stamp,
    /// The end of the log, as far as is known, and the watermark there.
    pub(super) end: u64,
    pub(super) end_up_to: Stamp,
    /// A number of cuts that is known not to cover the events up to the end.
    too_few_cuts: Option<u64>,
    /// Its start was looked up and not sent yet.
    pub(super) is_found: bool,
    /// Whether a page was read.
    pub(super) is_read: bool,
    /// Without `follow`: where to stop, once that is known.
    pub(super) stop_at: Option<u64>,
    /// The last offsets that the filter has looked through, none of them for this consumer. From
    /// their start on, nothing is read until the filter finds something.
    pub(super) unwanted: Option<Range<u64>>,
    /// `next` and `up_to` as last sent.
    pub(super) told: Option<(u64, Stamp)>,
    /// It waits for its turn to be read.
    pub(super) waits: bool,
}

impl Part {
    pub(super) fn new(partition: u32, ring_partition: u32, from: LogFrom) -> Self {
        let (stage, next) = match from {
            LogFrom::Earliest => (Stage::Rewinding, 0),
            LogFrom::Latest => (Stage::Seeking(Stamp::MAX), 0),
            LogFrom::Offset(next)
            | LogFrom::Checked { offset: next, .. }
            | LogFrom::Stored { offset: next, .. } => (Stage::Reading, next),
            LogFrom::Stamp(stamp) => (Stage::Seeking(stamp.0), 0),
        };
        let check = match from {
            LogFrom::Checked { newest_ms, .. } | LogFrom::Stored { newest_ms, .. }
                if newest_ms < HybridTime::PHYSICAL_MS_MAX =>
            {
                let newer = Stamp::new(HybridTime::new(newest_ms + 1, 0), NodeId(0));
                Some(Check { newer, from: 0, is_sought: false })
            }
            _ => None,
        };
        let since = match stage {
            Stage::Seeking(stamp) if stamp.time < HybridTime::MAX => stamp,
            _ => Stamp::ZERO,
        };
        Self {
            partition,
            ring_partition,
            stage,
            check,
            since,
            next,
            waits: true,
            ..Self::default()
        }
    }

    pub(super) fn has_more(&self) -> bool {
        match self.stage {
            Stage::Seeking(_) | Stage::Rewinding => true,
            Stage::Reading => {
                if let Some(Check { from, is_sought, .. }) = self.check {
                    return !self.is_read || is_sought || from < self.end;
                }
                let until = self.stop_at.or(self.unwanted.as_ref().map(|it| it.start));
                !self.is_read || self.next < self.end.min(until.unwrap_or(u64::MAX))
            }
            Stage::Ended => false,
        }
    }

    /// The log here has reached `end`. A replica that catches up has events beyond its last whole cut, and so
    /// beyond that cut's watermark. Reads tell that by a watermark of zero.
    pub(super) fn grow(&mut self, end: &LogPosition) {
        let is_catching_up = end.next > 0 && end.up_to == Stamp::ZERO;
        if is_catching_up && self.end <= end.next {
            self.end_up_to = Stamp::ZERO;
        }
        if is_catching_up || end.next < self.next {
            self.too_few_cuts = self.too_few_cuts.max(Some(end.cuts));
        }
        let is_stale = self.next <= end.next && Some(end.cuts) <= self.too_few_cuts;
        self.extend(&LogPosition { up_to: if is_stale { Stamp::ZERO } else { end.up_to }, ..*end });
    }

    /// As [`Self::grow`], if the watermark covers all events before `end`, or is zero.
    pub(super) fn extend(&mut self, end: &LogPosition) {
        // At the end of the log, a consumer takes the watermark to cover all events before its offset. That of a
        // shorter log does not.
        match (self.next <= self.end, self.next <= end.next) {
            (false, true) => (self.up_to, self.end_up_to) = (Stamp::ZERO, Stamp::ZERO),
            (true, false) => return self.settle(),
            _ => {}
        }
        self.end = self.end.max(end.next);
        self.end_up_to = self.end_up_to.max(end.up_to);
        self.settle();
    }

    /// At the end of the log, the watermark is that of the last cut.
    pub(super) fn settle(&mut self) {
        let is_at_end = self.end <= self.next || mutation::is(Mutation::EarlyWatermark);
        if self.is_read && self.stage != Stage::Ended && is_at_end {
            self.up_to = self.up_to.max(self.end_up_to);
        }
    }

    pub(super) fn batch(&mut self, events: Vec<LogEvent>) -> LogBatch {
        let (partition, next, up_to) = (self.partition, self.next, self.up_to.into());
        self.told = Some((self.next, self.up_to));
        self.is_found = false;
        LogBatch { partition, events: events.into(), next, end: self.end, up_to }
    }
}
