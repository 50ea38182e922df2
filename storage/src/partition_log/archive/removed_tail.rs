//! [`RemovedTail`]: among the offsets that retention has removed from a log, the final run that held
//! nothing for consumers. See FORMAT.md, "Removed tails of logs".
//!
//! A consumer that has read the last event of a log may stop before the locks or hidden events that
//! follow. When retention removes those, the consumer has missed nothing, and must not get a gap.
//!
//! Invariant: a tail contains only offsets that were examined. If it is too short or forgotten, a
//! consumer only gets a gap that was not necessary.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use starling_event::{DecodeError, LogId, Marks, Reader, Role};

use super::holding::Holding;
use crate::partition_log::codec::put_log;
use crate::partition_log::reader::LogsReader;
use crate::partition_log::types::Logged;
use crate::types::META_VALUE_SIZE_MAX;
use crate::varint;

const PREFIX: &str = "log-tails-";
/// The logs are spread over this many named values.
const VALUES: u64 = 64;
/// The maximum encoded size of one log's entry, in bytes.
const ENTRY_SIZE_MAX: usize = 42;
/// The most offsets, and about the most bytes, that are examined when the start of a log moves.
const EXAMINED_OFFSETS_MAX: u64 = 1 << 15;
const EXAMINED_BYTES_MAX: usize = 8 << 20;
/// The most bytes that are read at once.
const PAGE_BYTES: usize = 256 << 10;

/// See the module documentation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemovedTail {
    /// The offsets from this one up to `end` had only locks and hidden events.
    pub hidden_from: u64,
    /// Those from this one on had only locks.
    pub locks_from: u64,
    /// Retention had removed the offsets before this one.
    pub end: u64,
}

impl RemovedTail {
    /// For a log that begins at offset `first`: the offset after the last removed event that a
    /// reader may have missed.
    #[must_use]
    pub fn lost_before(self, first: u64, gets_hidden: bool) -> u64 {
        let from = if gets_hidden { self.locks_from } else { self.hidden_from };
        if first <= self.end { from.min(first) } else { first }
    }

    fn empty(end: u64) -> Self {
        Self { hidden_from: end, locks_from: end, end }
    }

    /// The tail after the offsets `removed` are removed too. They must still be readable.
    pub(super) fn after(self, reader: &LogsReader, log: LogId, removed: Range<u64>) -> Self {
        let mut tail = Self::empty(removed.end);
        let mut bytes_left = EXAMINED_BYTES_MAX;
        // Nearly always the first look finds an event.
        let mut length = 1;
        while removed.start < tail.hidden_from {
            let from = tail.hidden_from.saturating_sub(length).max(removed.start);
            let is_near = removed.end - from <= EXAMINED_OFFSETS_MAX;
            let offsets = from..tail.hidden_from;
            let events = is_near.then(|| examine(reader, log, offsets, &mut bytes_left)).flatten();
            if !events.is_some_and(|events| events.iter().rev().all(|it| tail.extend(it))) {
                return tail;
            }
            length *= 2;
        }
        if self.end == removed.start {
            tail.hidden_from = tail.hidden_from.min(self.hidden_from);
            if tail.locks_from == removed.start {
                tail.locks_from = self.locks_from;
            }
        }
        tail
    }

    /// Adds the event before the tail, unless consumers get it. Returns whether it was added.
    fn extend(&mut self, logged: &Logged) -> bool {
        let is_lock = logged.change.event.role() == Role::Lock;
        if !is_lock && !logged.marks.has(Marks::HIDDEN) {
            return false;
        }
        if is_lock && self.locks_from == self.hidden_from {
            self.locks_from = logged.offset;
        }
        self.hidden_from = logged.offset;
        true
    }
}

/// The events at these offsets; `None` if some cannot be read, or if they are too large.
fn examine(
    reader: &LogsReader,
    log: LogId,
    mut offsets: Range<u64>,
    bytes_left: &mut usize,
) -> Option<Vec<Logged>> {
    let mut all = Vec::new();
    while !offsets.is_empty() {
        if *bytes_left == 0 {
            return None;
        }
        let limit = usize::try_from(offsets.end - offsets.start).ok()?;
        let slice = reader.read(log, offsets.start, limit, PAGE_BYTES).ok()?;
        let until = offsets.end;
        offsets.start = slice.events.last().filter(|_| slice.first == offsets.start)?.next();
        for logged in slice.events.into_iter().filter(|it| it.offset < until) {
            *bytes_left = bytes_left.saturating_sub(logged.change.event.data_size());
            all.push(logged);
        }
    }
    Some(all)
}

/// Encodes the named values, and returns those that differ from the stored ones in `metas`.
pub(super) fn changed(
    holdings: &BTreeMap<LogId, Holding>,
    metas: &BTreeMap<String, Bytes>,
) -> Vec<(String, Bytes)> {
    let mut values: BTreeMap<u64, Vec<u8>> = (0..VALUES).map(|it| (it, Vec::new())).collect();
    for (log, holding) in holdings {
        let RemovedTail { hidden_from, locks_from, end } = holding.removed_tail;
        let value = values.entry(log.keyspace.0 % VALUES).or_default();
        let has_room = value.len() + ENTRY_SIZE_MAX <= META_VALUE_SIZE_MAX / 4;
        if hidden_from < end && end == holding.start() && has_room {
            put_log(*log, value);
            for number in [hidden_from, locks_from, end] {
                varint::put(number, value);
            }
        }
    }
    let named = values.into_iter().map(|(at, value)| (format!("{PREFIX}{at}"), Bytes::from(value)));
    named.filter(|(name, value)| *value != metas.get(name).cloned().unwrap_or_default()).collect()
}

/// Applies the stored values to the logs, whose starts must already be known.
pub(super) fn restore(holdings: &mut BTreeMap<LogId, Holding>, metas: &BTreeMap<String, Bytes>) {
    for (_, value) in metas.iter().filter(|(name, _)| name.starts_with(PREFIX)) {
        let from = &mut Reader(value);
        while let Ok((log, tail)) = decode(from) {
            // A tail that ends elsewhere is ignored: a repair has shortened the log, and its offsets
            // may get other events.
            if let Some(holding) = holdings.get_mut(&log).filter(|it| it.expired == tail.end) {
                holding.removed_tail = tail;
            }
        }
    }
}

fn decode(from: &mut Reader<'_>) -> Result<(LogId, RemovedTail), DecodeError> {
    let log = from.log()?;
    let hidden_from = from.varint()?;
    let locks_from = from.varint()?;
    Ok((log, RemovedTail { hidden_from, locks_from, end: from.varint()? }))
}
