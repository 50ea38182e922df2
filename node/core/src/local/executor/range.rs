//! Reads a range of keys: from the tree, or for a topic's records without keys from its log.

use std::collections::VecDeque;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::batch::{self, KEYLESS_MARKER, RecordKeys};
use starling_storage::{
    Deadline, Error, Event, KeyspaceId, LogId, Marks, Order, Scan, ScanBudget, ScanPage, View,
};

use crate::base::limits::{
    PEER_READ_BYTES_MAX, PEER_READ_EVENTS_MAX, SCAN_BYTES_MIN, SCAN_STEPS_MAX,
};
use crate::local::storage::StorageAnswer;
use crate::peer::{KeyRange, RangeAcross, RangeQuery};

/// Offsets that one step of a backward read passes.
const BACKWARD_OFFSETS: u64 = 1024;

/// Events, and the last key that was looked at if there may be more.
type Found = (Vec<Event>, Option<Bytes>);

/// `newest` gives the latest view: it has all events that the log had before.
pub(super) fn read(
    query: &RangeQuery,
    view: &View,
    newest: impl FnOnce() -> View,
    deadline: Option<&dyn Deadline>,
) -> Result<StorageAnswer, Error> {
    let log = LogId { keyspace: KeyspaceId(query.keyspace), partition: query.partition };
    let logged = vec![view.log_end(log).up_to];
    let view = &newest();
    let (events, covered) = if query.is_keyless {
        keyless(view, log, query)?
    } else {
        keyed(view, log, query, deadline)?
    };
    Ok(StorageAnswer::Ranged { events, covered, logged })
}

/// As [`read`].
pub(super) fn read_across(
    query: &RangeAcross,
    view: &View,
    newest: impl FnOnce() -> View,
    deadline: Option<&dyn Deadline>,
) -> Result<StorageAnswer, Error> {
    let log = |partition| LogId { keyspace: KeyspaceId(query.keyspace), partition };
    let logged = query.partitions.iter().map(|it| view.log_end(log(*it)).up_to).collect();
    let scan = Scan {
        bytes_max: (query.bytes as usize).min(PEER_READ_BYTES_MAX),
        deadline,
        ..scan_of(log(0), &query.keys, query.rows, query.all_deletes)
    };
    let ScanPage { events, resume, .. } = newest().scan_interleaved(&scan, &query.partitions)?;
    Ok(StorageAnswer::Ranged { events, covered: resume, logged })
}

fn keyed(
    view: &View,
    log: LogId,
    query: &RangeQuery,
    deadline: Option<&dyn Deadline>,
) -> Result<Found, Error> {
    let scan = Scan { deadline, ..scan_of(log, &query.keys, query.rows, query.all_deletes) };
    let page = view.scan_page(&scan)?;
    Ok((page.events, page.resume))
}

fn scan_of(log: LogId, keys: &KeyRange, rows: u32, all_deletes: bool) -> Scan<'_> {
    Scan {
        from: &keys.from,
        before: keys.before.as_ref().map(|before| &before[..]),
        order: if keys.descending { Order::Descending } else { Order::Ascending },
        limit: PEER_READ_EVENTS_MAX as usize,
        budget: ScanBudget { live: rows as usize, bytes: SCAN_BYTES_MIN },
        bytes_max: PEER_READ_BYTES_MAX,
        steps_max: SCAN_STEPS_MAX,
        skips_dead: !all_deletes,
        ..Scan::new(log.partition, log.keyspace, &keys.prefix)
    }
}

/// The keys of these records are in the order of their stamps, and so of the log.
fn keyless(view: &View, log: LogId, query: &RangeQuery) -> Result<Found, Error> {
    let keys = RecordKeys::of_log(log);
    let last = view.newest_stamp(log.partition, log.keyspace, KEYLESS_MARKER)?;
    let (least, beyond) = query.keys.bounds();
    let Some((first, last)) = keys.first_from(&least).zip(last) else {
        return Ok((Vec::new(), None));
    };
    let beyond = beyond.and_then(|beyond| keys.first_from(&beyond)).unwrap_or(Stamp::MAX);
    let start = view.whole_log_at(log, first)?;
    let mut end = view.whole_log_at(log, beyond.min(crate::local::replica::successor(last)))?;
    let mut page = Keyless { query, keys, events: VecDeque::new(), bytes: 0, covered: None };
    if !query.keys.descending {
        let mut from = start;
        while from < end && page.covered.is_none() {
            from = page.read(view, log, from, end)?;
        }
        let is_whole = end <= from && !page.is_full();
        return Ok((page.events.into(), page.covered.filter(|_| !is_whole)));
    }
    while start < end && page.covered.is_none() {
        let begin = end.saturating_sub(BACKWARD_OFFSETS).max(start);
        let mut from = begin;
        while from < end {
            from = page.read(view, log, from, end)?;
        }
        end = begin;
    }
    let is_whole = end <= start && !page.is_full();
    Ok((page.events.into_iter().rev().collect(), page.covered.filter(|_| !is_whole)))
}

/// Records without keys, in the order of the log.
struct Keyless<'a> {
    query: &'a RangeQuery,
    keys: RecordKeys,
    events: VecDeque<Event>,
    bytes: usize,
    /// The last key that was looked at, in the direction of the query.
    covered: Option<Bytes>,
}

impl Keyless<'_> {
    fn is_full(&self) -> bool {
        self.query.rows as usize <= self.events.len() || PEER_READ_BYTES_MAX <= self.bytes
    }

    /// Reads some of the offsets `from..end`; returns the next one.
    fn read(&mut self, view: &View, log: LogId, from: u64, end: u64) -> Result<u64, Error> {
        let slice = view.whole_log(log, from, SCAN_STEPS_MAX, PEER_READ_BYTES_MAX)?;
        let mut next = if slice.events.is_empty() { end } else { from };
        for logged in slice.events.iter().take_while(|it| it.offset < end) {
            let event = &logged.change.event;
            let records =
                if event.is_batch() { batch::unpack(event) } else { vec![(0, event.clone())] };
            let is_asked = |(place, _): &(u32, Event)| {
                (slice.first..end).contains(&(logged.offset + u64::from(*place)))
            };
            for (_, record) in
                records.into_iter().filter(is_asked).filter(|_| !logged.marks.has(Marks::LATE))
            {
                if self.is_full() && !self.query.keys.descending {
                    return Ok(next);
                }
                self.take(record);
            }
            next = logged.next();
        }
        Ok(if next == from { end } else { next })
    }

    fn take(&mut self, record: Event) {
        let descending = self.query.keys.descending;
        if !descending || self.covered.is_none() {
            self.covered = Some(self.keys.key(record.stamp));
        }
        if !record.key.starts_with(self.keys.prefix()) {
            return;
        }
        self.bytes += record.data_size();
        self.events.push_back(record);
        // Backwards, the page has the last ones that were read.
        while descending
            && ((self.query.rows as usize) < self.events.len()
                || PEER_READ_BYTES_MAX <= self.bytes - self.events[0].data_size())
        {
            self.bytes -= self.events.pop_front().map_or(0, |first| first.data_size());
            self.covered = self.events.front().map(|first| first.key.clone());
        }
    }
}
