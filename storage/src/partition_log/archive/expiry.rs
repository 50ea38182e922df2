//! [`Expiry`] applies retention: it moves the start of each log past the events that its keyspace
//! no longer keeps.
//!
//! Invariants:
//!
//! - An event's age follows from its stamp, and size limits count only the keyspace's own archives.
//!   Other data on the node has no effect.
//! - A log whose first event is known to be young enough costs no read.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::RangeInclusive;

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::{KeyspaceId, LogId};
use starling_mutation::{self as mutation, Mutation};

use super::holding::{Holding, Position};
use super::sample::offset_bytes;
use crate::partition_log::reader::LogsReader;
use crate::{Error, LogBounds};

/// The most events, and the most bytes, that a search reads at once.
const PAGE: (usize, usize) = (16, 16 << 10);
/// Stands for the stamp of the first event of a log that has nothing but holes.
const ONLY_HOLES: Stamp = Stamp::MAX;
/// Maximum number of logs that one step examines.
const STEP_LOGS: usize = 64;

/// The part of a log that one set of [`LogBounds`] allows to be removed.
#[derive(Clone, Copy, Debug)]
struct Released {
    /// The size limits allow removing the offsets before this one.
    before: u64,
    /// They also allow removing everything before this position. Finding its offset takes a read.
    unresolved: Option<Position>,
    /// The age limit allows removing events from the start of the log while their stamps are below
    /// this one.
    cutoff: Stamp,
}

/// A pass over the logs that may have something to remove or to measure.
#[derive(Debug)]
pub(super) struct Expiry {
    logs: Vec<(LogId, Vec<Released>)>,
}

/// All logs of a keyspace.
pub(super) fn logs_of(keyspace: KeyspaceId) -> RangeInclusive<LogId> {
    LogId { keyspace, partition: 0 }..=LogId { keyspace, partition: u32::MAX }
}

/// The new start offsets that shrink a keyspace's archives to about their newest `bytes` bytes.
fn surplus(
    holdings: &BTreeMap<LogId, Holding>,
    keyspace: KeyspaceId,
    bytes: u64,
) -> BTreeMap<LogId, u64> {
    let logs = holdings.range(logs_of(keyspace));
    // Do not count the first segment of a log: it may hold events that are older than the ones
    // being removed.
    let behind_first =
        |(_, it): (_, &Holding)| it.segments.iter().skip(1).map(|it| it.event_bytes()).sum::<u64>();
    let mut newer: u64 = logs.clone().map(behind_first).sum();
    if mutation::is(Mutation::SharedSize) {
        newer = holdings.values().map(Holding::archived_bytes).sum();
    }
    let firsts =
        logs.filter_map(|(log, it)| Some(Reverse((it.segments.first()?.greatest, *log, 0))));
    let mut firsts = firsts.collect::<BinaryHeap<_>>();
    let mut starts = BTreeMap::new();
    while bytes <= newer
        && let Some(Reverse((_, log, at))) = firsts.pop()
    {
        let segments = &holdings[&log].segments;
        starts.insert(log, segments[at].offsets.end);
        if let Some(next) = segments.get(at + 1) {
            newer -= next.event_bytes();
            firsts.push(Reverse((next.greatest, log, at + 1)));
        }
    }
    starts
}

impl Expiry {
    /// Plans a pass; `None` if there is nothing to do.
    pub(super) fn plan(
        holdings: &BTreeMap<LogId, Holding>,
        bounds_of: impl Fn(KeyspaceId) -> Vec<LogBounds>,
        now_ms: u64,
    ) -> Option<Self> {
        let mut logs = Vec::new();
        let mut keyspaces = BTreeMap::new();
        for (&log, holding) in holdings.iter().filter(|(_, it)| it.start() < it.next) {
            let all: &Vec<_> = keyspaces.entry(log.keyspace).or_insert_with(|| {
                let starts = |bytes| surplus(holdings, log.keyspace, bytes);
                let bounds = bounds_of(log.keyspace).into_iter();
                bounds.map(|it| (it, it.keyspace_bytes.map_or_default(starts))).collect()
            });
            let released = all.iter().map(|(bounds, starts)| {
                let position = bounds.log.bytes.and_then(|bytes| holding.before_last(bytes));
                let before = position.and_then(|it| holding.known_offset_at(it));
                let ms = bounds.cutoff_ms(now_ms).min(HybridTime::PHYSICAL_MS_MAX);
                Released {
                    before: before.max(starts.get(&log).copied()).unwrap_or(0),
                    unresolved: position.filter(|_| before.is_none()),
                    cutoff: Stamp::new(HybridTime::new(ms, 0), NodeId(0)),
                }
            });
            let released: Vec<Released> = released.collect();
            let is_any = |it: &Released| {
                it.unresolved.is_some()
                    || holding.start() < it.before
                    || (holding.oldest < Some(it.cutoff)
                        && holding.eventless_at != Some(holding.next))
            };
            if released.iter().all(is_any) {
                logs.push((log, released));
            } else if holding.sample.until <= holding.next && !holding.chunks.is_empty() {
                logs.push((log, Vec::new()));
            }
        }
        (!logs.is_empty()).then_some(Self { logs })
    }

    /// Does one step of the pass; returns whether there is more to do.
    pub(super) fn step(&mut self, reader: &LogsReader) -> bool {
        let store = &reader.archive;
        for (log, released) in self.logs.drain(self.logs.len().saturating_sub(STEP_LOGS)..) {
            let (mut looked_up, next) = (None, store.look(log, |holding| holding.next));
            let firsts = released.into_iter().map(|Released { mut before, unresolved, cutoff }| {
                if let Some(position) = unresolved {
                    let offset = store.offset_at(log, position);
                    before = before.max(offset);
                    looked_up = Some((position, offset));
                }
                first_kept(reader, log, before, cutoff)
            });
            let first = firsts.min();
            let (removed, tail) = store.look(log, |holding| {
                let start = first.map_or(0, |(start, _)| start.min(holding.next));
                (holding.start()..start, holding.removed_tail)
            });
            let tail = if removed.is_empty() { tail } else { tail.after(reader, log, removed) };
            if let Some(((start, oldest), _files)) = first.zip(store.files_for_job(log)) {
                store.change(log, |holding| {
                    holding.removed_tail = tail;
                    holding.expire(start.min(holding.next));
                    holding.oldest = oldest.filter(|stamp| *stamp != ONLY_HOLES);
                    holding.eventless_at = (oldest == Some(ONLY_HOLES)).then_some(next);
                    holding.looked_up = looked_up.or(holding.looked_up);
                });
            }
            offset_bytes(reader, log);
        }
        !self.logs.is_empty()
    }
}

/// The offset of the first event that must be kept, and its stamp if that is known.
fn first_kept(reader: &LogsReader, log: LogId, before: u64, cutoff: Stamp) -> (u64, Option<Stamp>) {
    // Skip whole segments by their greatest stamps. This needs no read, so damaged segments expire
    // too.
    let from = reader.archive.look(log, |holding| {
        let start = holding.start().max(before);
        holding.segments_from(start).iter().fold(start, |from, it| {
            if it.offsets.start <= from && it.greatest < cutoff { it.offsets.end } else { from }
        })
    });
    // Keep events that cannot be read. Readers and the scrub report the damage.
    first_since(reader, log, from, cutoff).unwrap_or((from, None))
}

fn first_since(
    reader: &LogsReader,
    log: LogId,
    mut start: u64,
    cutoff: Stamp,
) -> Result<(u64, Option<Stamp>), Error> {
    let mut from = start;
    let mut is_sought = false;
    loop {
        let slice = reader.read(log, from, PAGE.0, PAGE.1)?;
        // Lacking events may be young, so they stop the expiry, unless the search finds an expired
        // event after them.
        let is_lacking = reader.archive.lacks(log, from..slice.first);
        for logged in slice.events.iter().filter(|_| !is_lacking) {
            let event = &logged.change.event;
            from = logged.next();
            match event.is_hole() {
                true => {}
                false if cutoff <= event.stamp => {
                    return Ok((start.min(logged.offset), Some(event.stamp)));
                }
                false => start = from,
            }
        }
        if !std::mem::replace(&mut is_sought, true) {
            start = start.max(reader.after_older(log, cutoff)?);
            from = from.max(start);
        } else if is_lacking || slice.events.is_empty() {
            let has_only_holes = !is_lacking && start < from && slice.end.next <= from;
            return Ok((start, has_only_holes.then_some(ONLY_HOLES)));
        }
    }
}
