//! [`Pending`]: the events of one log that are in no cut yet.
//!
//! Invariants:
//!
//! - An event is in memory or in one run on disk, never in both.
//! - Taking an event is a push; they are sorted when somebody asks.
//! - What a cut names is looked for on disk too, so whether an event is pending never depends on
//!   what memory holds.
//! - A run that cannot be read holds back the reports of its replica, not those of others.

use std::collections::BTreeSet;

use starling_clock::Stamp;
use starling_event::cut::CUT_EVENTS_MAX;

use crate::Error;

/// An event in no cut, and the change that applied it; 0 if that is not known any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Waiting {
    pub(crate) stamp: Stamp,
    pub(crate) sequence: u64,
}

/// Pending events that are one record of the log of runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WaitingRun {
    /// The number of the record.
    pub(crate) record: u64,
    /// How many events.
    pub(crate) count: u64,
    /// The stamps of the first and the last one.
    pub(crate) least: Stamp,
    pub(crate) greatest: Stamp,
    /// The first of their changes; 0 if none is known.
    pub(crate) first_change: u64,
}

/// Reads a run.
pub(crate) type Load<'a> = &'a dyn Fn(&WaitingRun) -> Result<Vec<Waiting>, Error>;

/// The first of these changes, among which 0 is not known.
fn first_change(changes: impl Iterator<Item = u64>) -> Option<u64> {
    changes.filter(|&change| change > 0).min()
}

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pending {
    /// In stamp order up to `sorted`.
    pub(super) held: Vec<Waiting>,
    sorted: usize,
    pub(super) stored: Vec<WaitingRun>,
    /// Events that a cut names, and that were here without being pending. They count for votes on
    /// the next cut, and are not reported: they may be in the log already. In stamp order.
    pub(super) named: Vec<Waiting>,
    /// Events that another replica still reports as pending, and that are in the log: cuts made
    /// here leave them out. Not kept over a restart.
    pub(super) logged: BTreeSet<Stamp>,
    /// Pending events whose request has made others.
    pub(super) again: BTreeSet<Stamp>,
}

impl Pending {
    /// From its parts; `held` is in stamp order.
    pub(super) fn new(
        held: Vec<Waiting>,
        stored: Vec<WaitingRun>,
        named: Vec<Waiting>,
        again: BTreeSet<Stamp>,
    ) -> Self {
        Self { sorted: held.len(), held, stored, named, logged: BTreeSet::new(), again }
    }

    /// How many events are in memory.
    pub(crate) fn held(&self) -> usize {
        self.held.len()
    }

    /// How many events are pending.
    pub(crate) fn count(&self) -> u64 {
        self.held.len() as u64 + self.stored.iter().map(|run| run.count).sum::<u64>()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty() && self.stored.is_empty()
    }

    /// Whether one of these changes is that of a pending or named event, as far as memory tells.
    pub(crate) fn has_change_in(&self, changes: &std::ops::Range<u64>) -> bool {
        let stored = self.stored.iter().map(|run| run.first_change);
        let held = self.held.iter().chain(&self.named).map(|event| event.sequence);
        held.chain(stored).any(|change| changes.contains(&change))
    }

    /// Adds an event that was applied here.
    pub(crate) fn push(&mut self, event: Waiting) {
        self.held.push(event);
    }

    /// Sorts the new events in. They are nearly always the latest.
    pub(crate) fn sort(&mut self) {
        let new = self.held[self.sorted..].iter().map(|event| event.stamp);
        let Some(least) = new.min() else { return };
        let from = self.held[..self.sorted].partition_point(|event| event.stamp < least);
        self.held[from..].sort_by_key(|event| event.stamp);
        // A stamp names an event. Nodes never give one twice; should one come, it is not in the
        // log.
        if self.held[from..].windows(2).any(|pair| pair[0].stamp == pair[1].stamp) {
            self.held.dedup_by_key(|event| event.stamp);
        }
        self.sorted = self.held.len();
    }

    /// The oldest event. Events must be [sorted](Self::sort).
    pub(crate) fn least(&self) -> Option<Stamp> {
        let held = self.held.first().map(|event| event.stamp);
        held.into_iter().chain(self.stored.iter().map(|run| run.least)).min()
    }

    /// The stamps of the oldest events up to `up_to`, at most `limit`, and that of the first one
    /// left out. Cuts have passed `passed`.
    pub(crate) fn oldest(
        &mut self,
        (passed, up_to): (Stamp, Stamp),
        limit: usize,
        load: Load<'_>,
    ) -> (Vec<Stamp>, Option<Stamp>) {
        self.sort();
        while let Some(run) = self.first_stored()
            && self.stored[run].least <= up_to
            && self.held.get(limit).is_none_or(|event| self.stored[run].least < event.stamp)
        {
            if !self.load(run, load) {
                if passed < self.stored[run].greatest {
                    break;
                }
                // Nothing on time is lost with it; other replicas have the late events too.
                self.stored.swap_remove(run);
            }
        }
        let unread = self.first_stored().map(|run| self.stored[run].least);
        let is_next = |event: &&Waiting| {
            event.stamp <= up_to && unread.is_none_or(|unread| event.stamp < unread)
        };
        let stamps = self.held.iter().take(limit).take_while(is_next).map(|event| event.stamp);
        let stamps: Vec<Stamp> = stamps.collect();
        let next = self.held.get(stamps.len()).map(|event| event.stamp);
        let left_out = next.into_iter().chain(unread).min().filter(|stamp| *stamp <= up_to);
        (stamps, left_out)
    }

    /// The change of an event that a cut may name. Events must be [here](Self::fetch).
    pub(crate) fn find(&self, stamp: Stamp) -> Option<u64> {
        let held = self.held.binary_search_by_key(&stamp, |event| event.stamp);
        let named = || self.named.binary_search_by_key(&stamp, |event| event.stamp);
        let event = held.map(|at| self.held[at]).or_else(|_| named().map(|at| self.named[at]));
        event.ok().map(|event| event.sequence)
    }

    /// Reads the runs that may have some of these events.
    pub(crate) fn fetch(&mut self, stamps: &[Stamp], load: Load<'_>) {
        self.sort();
        if self.stored.is_empty() {
            return;
        }
        let mut wanted: Vec<Stamp> =
            stamps.iter().copied().filter(|stamp| self.find(*stamp).is_none()).collect();
        if wanted.is_empty() {
            return;
        }
        wanted.sort_unstable();
        let may_have_wanted = |run: &WaitingRun| {
            let first = wanted.partition_point(|stamp| *stamp < run.least);
            wanted.get(first).is_some_and(|stamp| *stamp <= run.greatest)
        };
        self.load_all(may_have_wanted, load);
    }

    /// An event that a cut names is here, though not pending.
    pub(crate) fn name(&mut self, event: Waiting) {
        // No cut has more. Whatever is still wanted comes again.
        if CUT_EVENTS_MAX <= self.named.len() {
            self.named.clear();
        }
        let place = self.named.partition_point(|known| known.stamp < event.stamp);
        if self.named.get(place).is_none_or(|known| known.stamp != event.stamp) {
            self.named.insert(place, event);
        }
    }

    /// Stops reporting some events up to `passed`, and returns the last of them. They still count for a vote.
    pub(crate) fn give_up(
        &mut self,
        passed: Stamp,
        is_lost: impl Fn(&mut Waiting) -> bool,
    ) -> Option<Stamp> {
        self.sort();
        let late = self.held.partition_point(|event| event.stamp <= passed);
        let lost: Vec<Waiting> = self.held.extract_if(..late, is_lost).collect();
        self.sorted = self.held.len();
        for &event in &lost {
            self.name(event);
        }
        lost.last().map(|event| event.stamp)
    }

    /// Notes that an event is in the log.
    pub(crate) fn note_logged(&mut self, stamp: Stamp) {
        if CUT_EVENTS_MAX <= self.logged.len() {
            self.logged.clear();
        }
        self.logged.insert(stamp);
    }

    /// Notes that two events have one request, as far as they are pending.
    pub(crate) fn note_again(&mut self, stamps: [Stamp; 2]) {
        self.sort();
        let may_be = |stamp: &Stamp| self.may_have(*stamp);
        let stamps: Vec<Stamp> = stamps.into_iter().filter(may_be).collect();
        self.again.extend(stamps);
    }

    /// Whether an event may be pending, as far as memory tells.
    fn may_have(&self, stamp: Stamp) -> bool {
        let is_in = |run: &WaitingRun| (run.least..=run.greatest).contains(&stamp);
        self.find(stamp).is_some() || self.stored.iter().any(is_in)
    }

    /// Removes events that are in the log now, and [here](Self::fetch).
    pub(crate) fn remove(&mut self, stamps: &[Stamp]) {
        let mut stamps = stamps.to_vec();
        stamps.sort_unstable();
        self.named.clear();
        let (Some(least), Some(greatest)) = (stamps.first(), stamps.last()) else { return };
        let from = self.held.partition_point(|event| event.stamp < *least);
        let to = self.held.partition_point(|event| event.stamp <= *greatest);
        let (mut kept, mut next) = (from, 0);
        for at in from..to {
            let event = self.held[at];
            while next < stamps.len() && stamps[next] < event.stamp {
                next += 1;
            }
            if stamps.get(next) != Some(&event.stamp) {
                self.held[kept] = event;
                kept += 1;
            }
        }
        self.held.drain(kept..to);
        self.sorted = self.held.len();
        if !self.again.is_empty() {
            let again = std::mem::take(&mut self.again);
            self.again = again.into_iter().filter(|stamp| self.may_have(*stamp)).collect();
        }
    }

    /// Drops all events up to `up_to` but those in `listed`, which ascends.
    pub(crate) fn settle(&mut self, up_to: Stamp, listed: &[Stamp], load: Load<'_>) {
        self.stored.retain(|run| {
            let first = listed.partition_point(|stamp| *stamp < run.least);
            up_to < run.greatest || listed.get(first).is_some_and(|stamp| *stamp <= run.greatest)
        });
        self.load_all(|run| run.least <= up_to, load);
        let is_kept =
            |event: &Waiting| up_to < event.stamp || listed.binary_search(&event.stamp).is_ok();
        self.held.retain(is_kept);
        self.sorted = self.held.len();
    }

    /// Stores all but the `keep` oldest events in memory as runs, by `store`.
    pub(crate) fn store(
        &mut self,
        keep: usize,
        run_events_max: usize,
        mut store: impl FnMut(Vec<Waiting>) -> u64,
    ) {
        self.sort();
        if self.held.len() <= keep {
            return;
        }
        for events in self.held[keep..].chunks(run_events_max) {
            let (least, greatest) = (events[0].stamp, events[events.len() - 1].stamp);
            let (count, record) = (events.len() as u64, store(events.to_vec()));
            let first_change = first_change(events.iter().map(|event| event.sequence)).unwrap_or(0);
            self.stored.push(WaitingRun { record, count, least, greatest, first_change });
        }
        self.held.truncate(keep);
        self.held.shrink_to(CUT_EVENTS_MAX);
        self.sorted = keep;
    }

    /// Reads all runs whose records are before `record`.
    pub(crate) fn load_before(&mut self, record: u64, load: Load<'_>) {
        self.load_all(|run| run.record < record, load);
    }

    /// Reads the wanted runs into memory, except those that fail. Sorts only once, because the runs of
    /// a copied table all overlap.
    fn load_all(&mut self, is_wanted: impl Fn(&WaitingRun) -> bool, load: Load<'_>) {
        let Self { stored, held, .. } = self;
        stored
            .retain(|run| !is_wanted(run) || load(run).map(|events| held.extend(events)).is_err());
        self.sort();
    }

    /// The run with the oldest event on disk.
    fn first_stored(&self) -> Option<usize> {
        (0..self.stored.len()).min_by_key(|run| self.stored[*run].least)
    }

    /// Reads a run into memory; returns whether that worked.
    fn load(&mut self, run: usize, load: Load<'_>) -> bool {
        let Ok(events) = load(&self.stored[run]) else { return false };
        self.stored.swap_remove(run);
        self.held.extend(events);
        self.sort();
        true
    }
}
