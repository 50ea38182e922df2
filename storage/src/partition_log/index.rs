//! [`Index`]: where the events of a log are in the change log, by offset.
//!
//! Invariants:
//!
//! - Offsets have no gaps: runs on disk, then the tail in memory, up to the end of the log here.
//! - A run takes one entry in memory, whatever its length.
//! - Places go once the change log has dropped their events. The archive has those then.

use std::collections::VecDeque;

use starling_clock::Stamp;
use starling_event::{Marks, SHORT_SPAN_MAX};

use super::types::LogPosition;

/// The longest gap that the index bridges with places without a change, in offsets.
const GAP_MAX: u64 = 4096 * SHORT_SPAN_MAX as u64;

/// An event of a log: the change that applied it here, its marks, and how many offsets it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    bits: u64,
    span: u32,
}

impl Place {
    /// No change log reaches this.
    pub(crate) const SEQUENCE_MAX: u64 = (1 << 60) - 1;

    /// # Panics
    /// If there is no such change.
    pub(crate) fn new(sequence: u64, marks: Marks) -> Self {
        assert!(sequence <= Self::SEQUENCE_MAX);
        Self::from_bits(sequence << 3 | u64::from(marks.bits()))
    }

    pub(crate) fn from_bits(bits: u64) -> Self {
        Self { bits, span: 1 }
    }

    pub(crate) fn with_span(self, span: u32) -> Self {
        Self { span, ..self }
    }

    pub(crate) fn span(self) -> u32 {
        self.span
    }

    pub(crate) fn to_bits(self) -> u64 {
        self.bits
    }

    /// The number of the change; 0 if it is not known any more.
    pub(crate) fn sequence(self) -> u64 {
        self.bits >> 3
    }

    pub(crate) fn marks(self) -> Marks {
        let bits = u8::try_from(self.bits & 7).expect("three bits");
        Marks::from_bits(bits).expect("all are marks")
    }
}

/// How many offsets events take together.
pub(crate) fn offsets(places: &[Place]) -> u64 {
    places.iter().map(|place| u64::from(place.span)).sum()
}

/// Of places that begin at offset `first`: at most `limit` from the one that has `from`, and the
/// offset at which that begins.
pub(crate) fn window(
    mut first: u64,
    mut places: &[Place],
    from: u64,
    limit: usize,
) -> (u64, Vec<Place>) {
    while let [place, rest @ ..] = places
        && first + u64::from(place.span) <= from
    {
        (first, places) = (first + u64::from(place.span), rest);
    }
    (first, places[..limit.min(places.len())].to_vec())
}

/// Consecutive events of a log whose places are one record of the log of runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlaceRun {
    /// The offset of the first event.
    pub(crate) first: u64,
    /// The number of its record.
    pub(crate) record: u64,
    /// The last of its changes.
    pub(crate) greatest: u64,
}

/// Where to find the places of events from some offset on.
pub(crate) enum Found {
    /// In this run.
    Run(PlaceRun),
    /// Here, from this offset on.
    Places(u64, Vec<Place>),
}

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Index {
    /// In offset order.
    pub(crate) runs: VecDeque<PlaceRun>,
    /// The places of the newest events.
    tail: Vec<Place>,
    /// How many offsets they take.
    tail_offsets: u64,
    /// Where the log ends here.
    pub(crate) end: LogPosition,
    /// The replica is catching up, so `end` may be inside a cut.
    pub(crate) is_following: bool,
}

impl Index {
    /// The end for consumers, who take its `up_to` to cover all events, unless that is zero.
    pub(crate) fn served_end(&self) -> LogPosition {
        let up_to = if self.is_following { Stamp::ZERO } else { self.end.up_to };
        LogPosition { up_to, ..self.end }
    }

    pub(crate) fn new(runs: VecDeque<PlaceRun>, tail: Vec<Place>, end: LogPosition) -> Self {
        Self { runs, tail_offsets: offsets(&tail), tail, end, is_following: false }
    }

    /// The places of the newest events.
    pub(crate) fn tail(&self) -> &[Place] {
        &self.tail
    }

    /// Removes those, for runs to take their place.
    pub(crate) fn take_tail(&mut self) -> Vec<Place> {
        self.tail_offsets = 0;
        std::mem::take(&mut self.tail)
    }

    /// Whether its parts follow each other.
    pub(crate) fn is_valid(&self) -> bool {
        let Some(tail_first) = self.end.next.checked_sub(self.tail_offsets) else {
            return false;
        };
        let firsts = self.runs.iter().map(|run| run.first);
        firsts.chain([tail_first]).is_sorted_by(|one, next| one < next)
    }

    /// The offset of the first event in the tail.
    pub(crate) fn tail_first(&self) -> u64 {
        self.end.next - self.tail_offsets
    }

    /// The first offset with a place.
    pub(crate) fn first(&self) -> u64 {
        self.runs.front().map_or(self.tail_first(), |run| run.first)
    }

    /// Adds events, of which the first has offset `first`, up to `end`. After a very long gap, it
    /// begins again there.
    pub(crate) fn extend(&mut self, first: u64, places: &[Place], end: LogPosition) {
        let gap = first.checked_sub(self.end.next).filter(|gap| *gap <= GAP_MAX);
        if let Some(mut gap) = gap.filter(|_| self.first() < self.end.next) {
            self.tail_offsets += gap;
            while let span @ 1.. = u32::try_from(gap).unwrap_or(SHORT_SPAN_MAX).min(SHORT_SPAN_MAX)
            {
                self.tail.push(Place::new(0, Marks::NONE).with_span(span));
                gap -= u64::from(span);
            }
        } else {
            self.runs.clear();
            self.take_tail();
        }
        self.tail.extend_from_slice(places);
        self.tail_offsets += offsets(places);
        self.end = end;
        assert!(first + offsets(places) == end.next, "offsets have no gaps");
    }

    /// The places from offset `from` on, which must not be before the first: at most `limit`, if
    /// they are in memory.
    pub(crate) fn find(&self, from: u64, limit: usize) -> Found {
        let behind = self.runs.partition_point(|run| run.first <= from);
        let first = self.tail_first();
        if from < first {
            return Found::Run(self.runs[behind - 1]);
        }
        // Without batches, there is no need to count.
        let is_plain = self.tail_offsets == self.tail.len() as u64;
        let passed = if is_plain { (from - first).min(self.tail_offsets) } else { 0 };
        let rest = &self.tail[usize::try_from(passed).expect("it is in memory")..];
        let (first, places) = window(first + passed, rest, from, limit);
        Found::Places(first, places)
    }

    /// Drops the oldest runs, as long as all their changes are before `first`.
    pub(crate) fn retain(&mut self, first: u64) {
        while self.runs.front().is_some_and(|run| run.greatest < first) {
            self.runs.pop_front();
        }
    }
}
