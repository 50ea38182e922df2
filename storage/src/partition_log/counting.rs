//! Counts the events between two offsets of a log.
//!
//! Subtracting two offsets does not give the number of events: locks, hidden events and emptied
//! offsets lie in between. So every backlog, lag and wait is counted here.
//!
//! Invariants:
//!
//! - A count is never too low. An offset counts as an event unless it is known to have none.
//! - The reads of one count are bounded, however long the log is. The log's [`Census`] remembers
//!   what they have found, so a count that runs out of reads gets further the next time.

use std::ops::Range;
use std::sync::PoisonError;

use starling_event::{LogId, Marks};

use super::census::{Audience, Census, Knowledge, PIECE_OFFSETS, Tally};
use super::reader::{LogSlice, LogsReader, Places};
use super::types::Logged;
use crate::Error;
use crate::batch::{self, Head};

/// Most bytes of events that are read at once.
const PAGE_BYTES: usize = 128 << 10;
/// What reading an event costs beside its bytes, and what reading its place costs, in bytes.
const EVENT_COST: usize = 64;
const PLACE_COST: usize = 16;

/// Which events to count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counting {
    /// Whose events count.
    pub audience: Audience,
    /// Whether the log has neither locks nor compaction. The marks in its index then tell enough,
    /// and few events have to be read.
    pub is_plain: bool,
    /// About how many bytes may be read for the offsets that have not been counted before. As many
    /// again may be read for the two ends of the range.
    pub bytes_max: usize,
}

/// The events in a range of offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventCount {
    /// The log no longer has the offsets of the range before this one. They are not counted.
    pub first: u64,
    /// This many of those offsets, from the start of the range on, may have had events.
    pub lost: u64,
    /// The first offset from `first` on that may have an event; the end of the range if none has.
    pub next: u64,
    /// The number of events. Offsets count as events if this replica lacks them, or if the reads
    /// have not reached them.
    pub events: u64,
    /// Where the log ends here.
    pub end: u64,
}

/// Consecutive offsets that have the same marks, and how many of them have an event.
#[derive(Clone, Debug)]
struct Span {
    offsets: Range<u64>,
    marks: Marks,
    events: u64,
    /// No offset before this one has an event.
    first_event: u64,
}

/// The spans at the beginning of a range, and the cost of reading them in bytes.
#[derive(Debug, Default)]
struct Page {
    spans: Vec<Span>,
    cost: usize,
}

/// A count in progress. It has reached the offset `at`.
struct Counter {
    audience: Audience,
    at: u64,
    events: u64,
    /// See [`EventCount::next`]; `None` while `events` is 0.
    next: Option<u64>,
}

impl Span {
    fn full(offsets: Range<u64>, marks: Marks) -> Self {
        Self { events: offsets.end - offsets.start, first_event: offsets.start, offsets, marks }
    }

    /// The part of an event that lies within `wanted`.
    fn of(logged: &Logged, wanted: &Range<u64>) -> Self {
        let event = &logged.change.event;
        let offsets = logged.offset.max(wanted.start)..logged.next().min(wanted.end);
        let full = Self::full(offsets.clone(), logged.marks);
        if !event.is_shown() {
            return Self { events: 0, ..full };
        }
        let is_thinned = |head: Head| head.count < event.span();
        if !event.is_batch() || !Head::of(&event.payload).is_ok_and(is_thinned) {
            return full;
        }
        let places = offsets.start - logged.offset..offsets.end - logged.offset;
        let records = batch::unpack_part(event, places);
        let first_place = records.first().map_or(0, |(place, _)| u64::from(*place));
        Self { events: records.len() as u64, first_event: logged.offset + first_place, ..full }
    }
}

impl Counter {
    /// Moves on to `until`, past so many events. None of them is before `first_event`.
    fn pass(&mut self, until: u64, events: u64, first_event: u64) {
        if events > 0 {
            self.next.get_or_insert(first_event);
        }
        self.events += events;
        self.at = until;
    }

    /// Moves on to `until`, past offsets that may all have events.
    fn pass_unknown(&mut self, until: u64) {
        self.pass(until, until - self.at, self.at);
    }

    /// Moves past these spans, and returns their events for all audiences.
    fn pass_spans(&mut self, spans: &[Span]) -> Tally {
        let mut tally = Tally::default();
        for span in spans {
            let events = if self.audience.gets_marked(span.marks) { span.events } else { 0 };
            self.pass(span.offsets.end, events, span.first_event);
            tally.add(span.marks, span.events);
        }
        tally
    }

    /// Counts up to the offset `to`. `read` returns at least one span, from the first of the given
    /// offsets that the replica has.
    fn count(
        &mut self,
        census: &mut Census,
        (to, bytes_max): (u64, usize),
        read: impl Fn(Range<u64>) -> Result<Page, Error>,
    ) -> Result<(), Error> {
        // The ends have their own share, so that they cannot keep the census from growing.
        let mut cost_of_ends = 0;
        let mut cost_of_new = 0;
        while self.at < to {
            let from = self.at;
            // Until the first event is found, counts must not be summed: that would lose its offset.
            let (until, cost, is_new) =
                match census.look_up(from..to, self.audience, self.next.is_some()) {
                    Knowledge::Counted { until, events } => {
                        self.pass(until, events, from);
                        continue;
                    }
                    Knowledge::Within { until, events_max } if bytes_max < cost_of_ends => {
                        self.pass(until, events_max.min(until - from), from);
                        continue;
                    }
                    Knowledge::Uncounted { until } if bytes_max < cost_of_new => {
                        self.pass_unknown(until);
                        continue;
                    }
                    Knowledge::Within { until, .. } => (until, &mut cost_of_ends, false),
                    Knowledge::Uncounted { until } => (until, &mut cost_of_new, true),
                };
            let page = read(from..until)?;
            *cost += page.cost + EVENT_COST;
            let start = page.spans.first().map_or(until, |span| span.offsets.start);
            self.pass_unknown(start);
            let tally = self.pass_spans(&page.spans);
            if is_new && start < self.at {
                census.note(start..self.at, tally);
            }
        }
        Ok(())
    }
}

impl LogsReader {
    /// See [`crate::View::count_log`].
    pub(crate) fn count(
        &self,
        log: LogId,
        offsets: Range<u64>,
        counting: Counting,
    ) -> Result<EventCount, Error> {
        let kept = self.offsets(log);
        let to = if offsets.end == u64::MAX { kept.end } else { offsets.end }.max(offsets.start);
        let first = kept.start.clamp(offsets.start, to);
        let mut counter = Counter { audience: counting.audience, at: first, events: 0, next: None };
        if first < kept.end.min(to) {
            let census = self.archive.census(log);
            let mut census = census.lock().unwrap_or_else(PoisonError::into_inner);
            census.forget_before(kept.start);
            let read = |wanted| self.read_spans(log, &wanted, counting.is_plain);
            counter.count(&mut census, (kept.end.min(to), counting.bytes_max), read)?;
        }
        counter.pass_unknown(to);
        let next = counter.next.unwrap_or(to);
        let gets_hidden = counting.audience.gets_marked(Marks::HIDDEN);
        let lost_before = self.removed_tail(log).lost_before(kept.start, gets_hidden);
        let lost = lost_before.clamp(offsets.start, first) - offsets.start;
        Ok(EventCount { first, lost, next, events: counter.events, end: kept.end })
    }

    fn read_spans(&self, log: LogId, wanted: &Range<u64>, is_plain: bool) -> Result<Page, Error> {
        let limit = (wanted.end - wanted.start).min(PIECE_OFFSETS);
        let limit = usize::try_from(limit).expect("a piece is short");
        if is_plain && let Some(page) = self.spans_in_index(log, wanted, limit)? {
            return Ok(page);
        }
        let LogSlice { first, events, .. } = self.read(log, wanted.start, limit, PAGE_BYTES)?;
        let cost = events.iter().map(|it| it.change.event.data_size() + EVENT_COST).sum();
        let wanted = first..wanted.end;
        let spans = events.iter().take_while(|it| it.offset.max(first) < wanted.end);
        Ok(Page { spans: spans.map(|it| Span::of(it, &wanted)).collect(), cost })
    }

    /// The spans before the first hidden event, if the index has any. A hidden event has to be
    /// read, because offsets that were emptied before a restore are marked in the same way.
    fn spans_in_index(
        &self,
        log: LogId,
        wanted: &Range<u64>,
        limit: usize,
    ) -> Result<Option<Page>, Error> {
        let Places { mut base, events: places, .. } = self.places(log, wanted.start, limit)?;
        if wanted.start < base {
            return Ok(None);
        }
        let mut page = Page { spans: Vec::new(), cost: places.len() * PLACE_COST };
        for place in places.iter().take_while(|it| !it.marks().has(Marks::HIDDEN)) {
            let next = base + u64::from(place.span());
            let offsets = base.max(wanted.start)..next.min(wanted.end);
            if !offsets.is_empty() {
                page.spans.push(Span::full(offsets, place.marks()));
            }
            base = next;
        }
        Ok((!page.spans.is_empty()).then_some(page))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;
    use starling_event::{Annotation, Role};

    use super::*;
    use crate::batch::{NewRecord, Writer};

    const AUDIENCES: [Audience; 3] =
        [Audience::Values, Audience::Writes, Audience::WritesAndValues];

    /// A log as the marks of each offset's event, with `None` for a lock.
    #[derive(Default)]
    struct Log {
        offsets: Vec<Option<Marks>>,
        census: Census,
        reads: Cell<usize>,
    }

    impl Log {
        /// The number of events and the first one's offset, by a count that may read `pages`.
        fn count(&mut self, range: Range<u64>, audience: Audience, pages: usize) -> (u64, u64) {
            let span = |offset: u64| {
                let marks = self.offsets[usize::try_from(offset).unwrap()];
                let full = Span::full(offset..offset + 1, marks.unwrap_or(Marks::NONE));
                Span { events: marks.is_some().into(), ..full }
            };
            let read = |wanted: Range<u64>| {
                self.reads.set(self.reads.get() + 1);
                Ok(Page { spans: wanted.take(3).map(span).collect(), cost: 0 })
            };
            let mut counter = Counter { audience, at: range.start, events: 0, next: None };
            let bytes_max = pages * EVENT_COST - 1;
            counter.count(&mut self.census, (range.end, bytes_max), read).unwrap();
            (counter.events, counter.next.unwrap_or(range.end))
        }

        fn truth(&self, range: Range<u64>, audience: Audience) -> (u64, u64) {
            let has_event = |offset: &u64| {
                let marks = self.offsets[usize::try_from(*offset).unwrap()];
                marks.is_some_and(|marks| audience.gets_marked(marks))
            };
            let mut events = range.clone().filter(has_event);
            (events.clone().count() as u64, events.next().unwrap_or(range.end))
        }
    }

    fn runs() -> impl Strategy<Value = Vec<Option<Marks>>> {
        let marks = prop::option::of((0..8_u8).prop_map(|bits| Marks::from_bits(bits).unwrap()));
        prop::collection::vec((marks, 1..12_usize), 1..30).prop_map(|runs| {
            runs.into_iter().flat_map(|(marks, length)| vec![marks; length]).collect()
        })
    }

    proptest! {
        #[test]
        fn a_count_is_exact_if_it_may_read_enough_and_never_too_low(
            offsets in runs(),
            counts in prop::collection::vec((any::<[u16; 3]>(), 0..3_usize, 0..4_usize), 1..40),
        ) {
            let end = offsets.len() as u64;
            let mut log = Log { offsets, ..Log::default() };
            for (places, audience, pages) in counts {
                let mut places = places.map(|it| u64::from(it) % (end + 1));
                places.sort_unstable();
                let [start, from, to] = places;
                log.census.forget_before(start / 4);
                let audience = AUDIENCES[audience];
                let (events, next) = log.truth(from..to, audience);
                if pages == 0 {
                    prop_assert_eq!(log.count(from..to, audience, 1000), (events, next));
                } else {
                    log.reads.set(0);
                    let (events_max, next_min) = log.count(from..to, audience, pages);
                    prop_assert!(events <= events_max && events_max <= to - from);
                    prop_assert!(next_min <= next && log.reads.get() <= 2 * pages);
                }
            }
        }
    }

    #[test]
    fn a_long_log_is_counted_over_several_requests_and_then_only_its_ends_are_read() {
        let offsets = [None, None, Some(Marks::NONE), None, Some(Marks::NONE)].repeat(6000);
        let mut log = Log { offsets, ..Log::default() };
        let counts: Vec<u64> =
            (0..10).map(|_| log.count(0..30_000, Audience::Values, 1000).0).collect();
        assert!(counts.is_sorted_by(|one, next| next < one), "{counts:?}");
        assert_eq!(counts.last(), Some(&12_000));
        log.reads.set(0);
        assert_eq!(log.count(1001..29_999, Audience::Values, 1000), (11_599, 1002));
        assert!(log.reads.get() <= 3);
    }

    #[test]
    fn a_batch_counts_by_the_records_that_compaction_has_left() {
        let mut writer = Writer::new(0, 1);
        for offset in [2, 3, 7] {
            writer.push(NewRecord { offset, time_ms: 1, key: None, value: None, headers: &[] });
        }
        let mut logged = Logged { marks: Marks::NONE, ..Logged::hole(LogId::default(), 100, 8) };
        assert_eq!(Span::of(&logged, &(0..200)).events, 0);
        logged.change.event.attributes =
            Annotation::only(Role::Batch { span: 8, is_indexed: true });
        logged.change.event.payload = writer.finish();
        let count = |wanted| {
            let span = Span::of(&logged, &wanted);
            (span.events, span.first_event)
        };
        assert_eq!([0..200, 103..107, 104..200].map(count), [(3, 102), (1, 103), (1, 107)]);
    }
}
