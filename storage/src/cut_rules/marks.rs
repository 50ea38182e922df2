//! Makes cuts: computes the marks of their events.
//!
//! Invariants:
//!
//! - An event is hidden if it tells nothing new to those who keep the last value of each key: it is
//!   late, and an earlier cut has a newer one of its key; or the last one of its key before it is
//!   of the same request, which was stamped again. A newer event in the same cut hides nothing,
//!   since a cut is in stamp order.
//! - A late event waits for another cut while retention makes it impossible to tell whether it is
//!   hidden.
//! - Marks are computed once, by the replica that makes the cut. Only late events, values that fall
//!   due, and events whose request has made others cost a read.

use std::cell::LazyCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::cut::CUT_EVENTS_MAX;
use starling_mutation::{self as mutation, Mutation};

use super::{CutBuilder, LATE_EVENTS_MAX, VERSIONS_STEP};
use crate::batch::index_entries;
use crate::{Change, Cut, Error, Event, Marks, PartitionCursor, RequestId};

/// Bytes of changes read at once.
const BYTES_MAX: usize = 4 << 20;

/// By request and key, an attempt that stands before others in the log. It spares the later events
/// of a cut the search that reads all attempts.
type EarlyAttempts = BTreeMap<(RequestId, Vec<u8>), Stamp>;

/// The key and the stamp of each version that a cut's ordered writes add. The tree does not have them
/// yet.
type NewVersions = BTreeSet<(Bytes, Stamp)>;

fn new_versions(conditional: &[Event]) -> NewVersions {
    let (batches, others): (Vec<_>, Vec<_>) = conditional.iter().partition(|it| it.is_batch());
    let records = batches.into_iter().flat_map(index_entries).map(|it| (it.key, it.stamp));
    others.into_iter().map(|it| (it.key.clone(), it.stamp)).chain(records).collect()
}

impl CutBuilder<'_> {
    /// A cut of these pending events and those of conditional writes, up to and including `up_to`.
    ///
    /// # Panics
    /// If the events are out of order or too many.
    pub(crate) fn make_cut(
        &mut self,
        up_to: Stamp,
        stamps: &[Stamp],
        conditional: Vec<Event>,
    ) -> Result<Cut, Error> {
        assert!(stamps.len() <= CUT_EVENTS_MAX);
        assert!(stamps.is_sorted_by(|one, next| one < next));
        let log = self.log;
        let before = self.replica.logged_up_to(log);
        let late = stamps.partition_point(|stamp| *stamp <= before);
        let mut stamps = stamps.to_vec();
        stamps.drain(late.min(LATE_EVENTS_MAX)..late);
        // A cut that ended now would make all further events of an import late.
        let is_import =
            self.replica.is_importing(log.keyspace) && !stamps.is_empty() && conditional.is_empty();
        let up_to = if is_import { before } else { up_to.max(before) };
        let up_to = up_to.max(stamps.last().copied().unwrap_or_default());
        let is_marked =
            |stamp: &&Stamp| **stamp <= before || self.replica.has_other_attempt(log, **stamp);
        let marked: Vec<Stamp> = stamps.iter().filter(is_marked).copied().collect();
        let marks = |stamp| if stamp <= before { Marks::LATE } else { Marks::NONE };
        let mut events: Vec<_> = stamps.iter().map(|stamp| (*stamp, marks(*stamp))).collect();
        let mut unread: BTreeSet<Stamp> = marked.iter().copied().collect();
        // Once for each key: it may have a long backlog.
        let mut newest = BTreeMap::new();
        let mut waiting = BTreeSet::new();
        let mut early_attempts = EarlyAttempts::new();
        // Few cuts have a repeat, and only those are worth unpacking their batches.
        let new = LazyCell::new(|| new_versions(&conditional));
        let mut mark = |builder: &mut Self, event: &Event, other: Option<Stamp>| {
            let place = stamps.binary_search(&event.stamp).expect("it is one of them");
            let (_, marks) = &mut events[place];
            let is_again = builder.is_again(event, other, &stamps, &mut early_attempts)?;
            if is_again && !mutation::is(Mutation::NeverAgain) {
                *marks = marks.with(Marks::AGAIN);
            }
            let mut is_stale = false;
            if marks.has(Marks::LATE) {
                let newest = match newest.entry(event.key.to_vec()) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => new.insert(builder.newest_logged(&event.key)?),
                };
                is_stale = event.stamp < *newest.start();
                if !is_stale && event.stamp < *newest.end() {
                    waiting.insert(event.stamp);
                }
            }
            let is_same =
                marks.has(Marks::AGAIN) && builder.follows_itself(event, &stamps, &new)?;
            if (is_stale || is_same) && !mutation::is(Mutation::HideNothing) {
                *marks = marks.with(Marks::HIDDEN);
            }
            Ok(())
        };
        let changes = self.replica.pending_changes(log, &marked)?;
        let mut rest = &changes[..];
        while !rest.is_empty() {
            let read = self.replica.read_changes(rest, BYTES_MAX)?;
            assert!(!read.is_empty(), "they are readable");
            rest = &rest[read.len()..];
            for Change { event, again, .. } in read {
                unread.remove(&event.stamp);
                mark(self, &event, again)?;
            }
        }
        for event in self.search(unread)? {
            mark(self, &event, None)?;
        }
        if !waiting.is_empty() {
            // The marks of the others depend on what is in the cut.
            stamps.retain(|stamp| !waiting.contains(stamp));
            return self.make_cut(up_to, &stamps, conditional);
        }
        for event in &conditional {
            let marks = if self.has_fallen_due_before(event)? { Marks::AGAIN } else { Marks::NONE };
            events.push((event.stamp, marks));
        }
        events.sort_unstable();
        Ok(Cut { up_to, events, conditional })
    }

    /// Searches the tree for events of a partition, without their payloads. This takes long, but
    /// only events that were pending until the change log dropped them are not found there.
    fn search(&self, mut stamps: BTreeSet<Stamp>) -> Result<Vec<Event>, Error> {
        let (log, keyspace) = (self.log, self.log.keyspace);
        let mut after = PartitionCursor { keyspace, key: Bytes::new(), stamp: Stamp::ZERO };
        let mut found = Vec::new();
        while !stamps.is_empty() {
            let page = self.replica.identities(log.partition, &after, CUT_EVENTS_MAX)?;
            let Some(last) = page.events.last() else { break };
            after = PartitionCursor { keyspace, key: last.key.clone(), stamp: last.stamp };
            let is_last = !page.more || last.keyspace != keyspace;
            let events = page.events.into_iter().filter(|event| event.keyspace == keyspace);
            found.extend(events.filter(|event| stamps.remove(&event.stamp)));
            if is_last {
                break;
            }
        }
        Ok(found)
    }

    /// Bounds on the stamp of the newest event of a key in the log, which is zero if there is none.
    /// Pending events do not count: they may get lost. The bounds differ if retention has dropped a
    /// pending event, and with it all trace of older ones.
    fn newest_logged(&mut self, key: &Bytes) -> Result<RangeInclusive<Stamp>, Error> {
        let (log, keyspace) = (self.log, self.log.keyspace);
        let horizon = self.replica.horizon(log, key)?;
        let gone = horizon.map_or(Stamp::ZERO, |horizon| horizon.gone);
        let is_pending = horizon.is_some() && self.replica.are_pending(log, &[gone])[0];
        let least = if is_pending { Stamp::ZERO } else { gone };
        let bounds = |kept: Stamp| kept.max(least)..=kept.max(gone);
        let mut after = PartitionCursor { keyspace, key: key.clone(), stamp: Stamp::MAX };
        let mut step = VERSIONS_STEP;
        loop {
            // Newest first.
            let page = self.replica.older_versions(log.partition, &after, step)?;
            let stamps: Vec<Stamp> = page.events.iter().map(|event| event.stamp).collect();
            let is_logged =
                |is_pending: &bool| !is_pending || mutation::is(Mutation::HideBehindPending);
            if let Some(logged) = self.replica.are_pending(log, &stamps).iter().position(is_logged)
            {
                return Ok(bounds(stamps[logged]));
            }
            match stamps.last() {
                Some(last) if page.more => after.stamp = *last,
                _ => return Ok(bounds(Stamp::ZERO)),
            }
            step = CUT_EVENTS_MAX.min(2 * step);
        }
    }

    /// Whether the last visible event of the key before this one in the log, with this cut, is of
    /// the same request. The cut has the pending events `cut`, and adds the versions `new`.
    fn follows_itself(
        &mut self,
        event: &Event,
        cut: &[Stamp],
        new: &NewVersions,
    ) -> Result<bool, Error> {
        let log = event.log();
        let (keyspace, key, stamp) = (event.keyspace, event.key.clone(), event.stamp);
        let mut after = PartitionCursor { keyspace, key, stamp };
        loop {
            // Newest first.
            let page = self.replica.older_versions(log.partition, &after, VERSIONS_STEP)?;
            let stamps: Vec<Stamp> = page.events.iter().map(|older| older.stamp).collect();
            let pending = self.replica.are_pending(log, &stamps);
            let mut visible = page.events.iter().zip(pending).filter(|(older, is_pending)| {
                !is_pending || cut.binary_search(&older.stamp).is_ok()
            });
            if let Some((last, _)) = visible.next() {
                // Merges may have dropped a version between the two.
                let horizon = self.replica.horizon(log, &event.key)?;
                let is_next = horizon.is_none_or(|horizon| horizon.gone < last.stamp);
                let between = (event.key.clone(), last.stamp)..(event.key.clone(), stamp);
                let is_next = is_next && new.range(between).next().is_none();
                return Ok(is_next && last.request == event.request);
            }
            match stamps.last() {
                Some(last) if page.more => after.stamp = *last,
                _ => return Ok(false),
            }
        }
    }

    /// Whether another event of the request stands before this one in the log, with this cut. `other`
    /// is the greatest attempt that was here when this one arrived.
    fn is_again(
        &mut self,
        event: &Event,
        other: Option<Stamp>,
        cut: &[Stamp],
        early_attempts: &mut EarlyAttempts,
    ) -> Result<bool, Error> {
        let write = (event.request, event.key.to_vec());
        let known: Vec<Stamp> =
            early_attempts.get(&write).copied().into_iter().chain(other).collect();
        let mut before = self.first_before(event, &known, cut);
        if before.is_none() {
            let all = self.replica.all_attempts(event)?;
            before = self.first_before(event, &all, cut);
        }
        early_attempts.extend(before.map(|stamp| (write, stamp)));
        Ok(before.is_some())
    }

    /// The first of `others` that stands before `event` in the log, with this cut.
    fn first_before(&mut self, event: &Event, others: &[Stamp], cut: &[Stamp]) -> Option<Stamp> {
        let pending = self.replica.are_pending(event.log(), others);
        others.iter().zip(pending).find_map(|(other, is_pending)| {
            let is_in_cut = cut.binary_search(other).is_ok();
            let is_before = if is_in_cut { *other < event.stamp } else { !is_pending };
            is_before.then_some(*other)
        })
    }
}
