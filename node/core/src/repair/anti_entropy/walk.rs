//! The comparison of one partition: merges pages of event identities from both sides.
//!
//! Invariants:
//!
//! - Both sides are read in the internal order, each place once: an event that one side lacks is
//!   known as soon as both are past it.
//! - A run has at most [`TRANSFER_EVENTS_MAX`] events, all of one side and without a gap.
//! - Of a keyspace that is skipped, at most one page is read from each side.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{Action, DIGEST_STEP_EVENTS, Event, KeyspaceId, RequestId, Writes};
use starling_wire::KEY_SIZE_MAX;

use super::{Difference, Digest, Side, TRANSFER_EVENTS_MAX};
use crate::local::replica::Place;

/// A session repeats the request for a partition's keyspace digests at most this often, so that an
/// overloaded peer does not hold up the sessions with others.
const DIGEST_RETRIES_MAX: u64 = 1000;

/// A page of event identities from one side.
#[derive(Debug, Default)]
pub(super) struct Page {
    places: VecDeque<(Place, RequestId, Action)>,
    /// The last place received from this side.
    last: Option<Place>,
    /// The last place that the comparison has passed.
    passed: Option<Place>,
    /// Whether nothing follows `places` before the next skipped keyspace.
    done: bool,
}

impl Page {
    /// Whether the next page must be requested.
    fn is_used_up(&self) -> bool {
        self.places.is_empty() && !self.done
    }
}

/// Consecutive events that one side has and the other lacks.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) from: Side,
    /// The place before the first event, on the side that has them.
    pub(super) after: Option<Place>,
    pub(super) places: BTreeSet<(KeyspaceId, Bytes, Reverse<Stamp>)>,
    pub(super) last: Place,
}

/// The comparison of one partition.
#[derive(Debug, Default)]
pub(super) struct Walk {
    pub(super) partition: u32,
    pub(super) digests: (Digest, Digest),
    /// Whether the digests of the keyspaces are to be requested next.
    pub(super) needs_digests: bool,
    /// How often they may still be requested again.
    pub(super) digest_retries: u64,
    /// They cover the events up to this time, in milliseconds.
    pub(super) settled_ms: u64,
    /// The large keyspaces ahead that need no comparison, in order.
    pub(super) skipped: VecDeque<KeyspaceId>,
    /// The differences of large keyspaces according to the digests, while nothing has been copied.
    pub(super) differences: BTreeMap<KeyspaceId, Difference>,
    own: Page,
    peer: Page,
    pub(super) run: Option<Run>,
    /// The newest events of keys that the other side has deleted without a trace.
    pub(super) stale: Vec<Place>,
    /// The current key, how many of its writes were passed, and the stamp of the last one.
    key: Option<(KeyspaceId, Bytes, u64, Stamp)>,
    /// The writes of that key that were passed.
    writes: Writes,
    /// Events were copied, or left for another session: the partition must be compared again.
    pub(super) unsettled: bool,
}

/// What to do with an event that one side lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transfer {
    Now,
    /// It is young or its keyspace is unknown: left for another session.
    Later,
    Never,
}

/// Sort key of a place in the internal order: newest first within a key.
pub(super) fn order(place: &Place) -> (KeyspaceId, Bytes, Reverse<Stamp>) {
    (place.0, place.1.clone(), Reverse(place.2))
}

/// Compares two places in the internal order.
pub(super) fn compare(left: &Place, right: &Place) -> Ordering {
    let keys = (left.0, &left.1).cmp(&(right.0, &right.1));
    keys.then_with(|| right.2.cmp(&left.2))
}

impl Walk {
    pub(super) fn new(partition: u32, digests: (Digest, Digest)) -> Self {
        let ((own, _), (peer, _)) = digests;
        let digest_retries = (own.max(peer) / DIGEST_STEP_EVENTS).min(DIGEST_RETRIES_MAX);
        // If one side is empty, the digests of a large partition would hardly save what they cost.
        let needs_digests = digest_retries == 0 || own.min(peer) > 0;
        Self { partition, digests, needs_digests, digest_retries, ..Self::default() }
    }

    /// Both sides have reached the end of their pages: continues after the next skipped keyspace.
    /// Returns false if there is none, and so the walk is over.
    pub(super) fn pass_skipped(&mut self) -> bool {
        let Some(keyspace) = self.skipped.pop_front() else { return false };
        let end: Place = (keyspace, vec![u8::MAX; KEY_SIZE_MAX].into(), Stamp::ZERO);
        for page in [&mut self.own, &mut self.peer] {
            *page = Page { last: Some(end.clone()), passed: Some(end.clone()), ..Page::default() };
        }
        true
    }

    /// Takes a page of identities from `side`; returns false if the page is invalid.
    pub(super) fn take_page(&mut self, side: Side, events: Vec<Event>, more: bool) -> bool {
        if more && events.is_empty() {
            return false;
        }
        let page = if side == Side::Own { &mut self.own } else { &mut self.peer };
        page.done = !more;
        page.places.reserve(events.len());
        for event in events {
            if event.partition != self.partition {
                return false;
            }
            if self.skipped.front().is_some_and(|skipped| *skipped <= event.keyspace) {
                page.done = true;
                break;
            }
            let place = (event.keyspace, event.key, event.stamp);
            let before = page.places.back().map(|(place, ..)| place).or(page.last.as_ref());
            if before.is_some_and(|before| compare(before, &place).is_ge()) {
                return false;
            }
            page.places.push_back((place, event.request, event.action));
        }
        if let Some((last, ..)) = page.places.back() {
            page.last = Some(last.clone());
        }
        true
    }

    /// The run goes on after `rest`; `None` ends it.
    pub(super) fn continue_run(&mut self, rest: Option<Place>) {
        match rest {
            Some(rest) => self.run.as_mut().expect("it is not over").after = Some(rest),
            None => self.run = None,
        }
    }

    /// The pages that the comparison needs next, each with the place before it.
    pub(super) fn wanted_pages(&self) -> Vec<(Side, Option<Place>)> {
        [(Side::Own, &self.own), (Side::Peer, &self.peer)]
            .into_iter()
            .filter(|(_, page)| page.is_used_up())
            .map(|(side, page)| (side, page.last.clone()))
            .collect()
    }

    /// Merges both sides in order until a run of missing events is complete, or a page is used up.
    pub(super) fn compare(
        &mut self,
        mut evaluate: impl FnMut(Side, (&Place, Action), u64, Option<Stamp>) -> Transfer,
    ) {
        if self.run.is_some() {
            return;
        }
        let mut open: Option<Run> = None;
        while !self.own.is_used_up() && !self.peer.is_used_up() {
            let (own, peer) = (self.own.places.front(), self.peer.places.front());
            let side = match (own.map(|(place, ..)| place), peer.map(|(place, ..)| place)) {
                (None, None) => break,
                (Some(own), Some(peer)) if own == peer => None,
                (Some(own), Some(peer)) if compare(own, peer).is_lt() => Some(Side::Own),
                (Some(_), None) => Some(Side::Own),
                (_, Some(_)) => Some(Side::Peer),
            };
            let front = if side == Some(Side::Peer) { peer } else { own };
            let (place, _, action) = front.expect("the match chose a side that has one");
            let (rank, newer) = self.rank(place);
            let moving = side.is_some_and(|side| {
                let transfer = evaluate(side, (place, *action), rank, newer);
                self.unsettled |= transfer == Transfer::Later;
                transfer == Transfer::Now
            });
            let fits = |run: &Run| {
                moving && Some(run.from) == side && run.places.len() < TRANSFER_EVENTS_MAX
            };
            if open.as_ref().is_some_and(|run| !fits(run)) {
                break;
            }
            if moving && let Some(from) = side {
                let run = open.get_or_insert_with(|| Run {
                    from,
                    after: self.passed(from),
                    places: BTreeSet::new(),
                    last: place.clone(),
                });
                run.places.insert(order(place));
                run.last = place.clone();
            }
            self.pass(side, rank);
        }
        self.run = open;
    }

    fn passed(&self, side: Side) -> Option<Place> {
        if side == Side::Own { self.own.passed.clone() } else { self.peer.passed.clone() }
    }

    /// The number of newer writes of the key on either side, and the stamp of the next newer one.
    fn rank(&self, place: &Place) -> (u64, Option<Stamp>) {
        match &self.key {
            Some((keyspace, key, passed, newer)) if *keyspace == place.0 && *key == place.1 => {
                (*passed, Some(*newer))
            }
            _ => (0, None),
        }
    }

    /// Consumes the first place of one side, or the same place of both.
    fn pass(&mut self, side: Option<Side>, rank: u64) {
        let (mut own, mut peer) = (None, None);
        if side != Some(Side::Peer) {
            own = self.own.places.pop_front();
            self.own.passed = own.as_ref().map(|(place, ..)| place.clone());
        }
        if side != Some(Side::Own) {
            peer = self.peer.places.pop_front();
            self.peer.passed = peer.as_ref().map(|(place, ..)| place.clone());
        }
        let ((keyspace, key, stamp), request, _) =
            own.or(peer).expect("it was the first of a side");
        if rank == 0 {
            self.writes.clear();
        }
        // A restamped write counts once, and does not push others out.
        if self.writes.take(request) {
            self.key = Some((keyspace, key, rank + 1, stamp));
        }
    }
}
