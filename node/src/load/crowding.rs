//! [`Crowding`]: keeps one key from filling the node's queues, behind which all others would wait.
//!
//! A request is refused if all of this holds:
//!
//! - Its key has the most requests in flight that a key may have.
//! - That has kept happening for [`INTERVAL_MS`], as in `CoDel` (RFC 8289). Until then the request
//!   waits for its turn (`turns.rs`).
//! - Another key had a request within [`COMPANY_MS`], so somebody gains by it.

use starling_core::Instant;

/// Keys whose requests in flight are counted. A key that finds its slot taken is not counted, and
/// a hot key takes the slot as soon as it is free.
const SLOTS: usize = 1024;
/// How long a key may be at its limit before it is refused. It restarts after as long below it.
const INTERVAL_MS: u64 = 100;
/// How long the request of another key is remembered.
const COMPANY_MS: u64 = 1000;

/// The requests in flight, by key.
#[derive(Debug)]
pub(super) struct Crowding {
    in_flight_max: usize,
    slots: Vec<Slot>,
    /// The hash of the last request's key.
    last: Option<u64>,
    /// When a request was last for another key than the one before it.
    mixed_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    hash: u64,
    in_flight: usize,
    /// The first and the last time that a request found the key at its limit.
    crowded: Option<(Instant, Instant)>,
}

/// A request in flight, to be handed back when it ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ticket {
    /// `None` if its key is not counted.
    pub(super) slot: Option<usize>,
    /// It is over the limit of its key, and other keys have requests.
    pub(super) must_wait: bool,
}

impl Crowding {
    pub(super) fn new(in_flight_max: usize) -> Self {
        Self { in_flight_max, slots: vec![Slot::default(); SLOTS], last: None, mixed_at: None }
    }

    /// Notes a request that is carried out in any case.
    pub(super) fn note(&mut self, now: Instant, hash: u64) {
        if self.last.replace(hash).is_some_and(|last| last != hash) {
            self.mixed_at = Some(now);
        }
    }

    /// Counts a request as in flight; `None` if it is refused.
    pub(super) fn admit(&mut self, now: Instant, hash: u64) -> Option<Ticket> {
        self.note(now, hash);
        let at = (hash >> 32) as usize % SLOTS;
        let slot = &mut self.slots[at];
        if slot.hash != hash {
            if slot.in_flight > 0 {
                return Some(Ticket::default());
            }
            *slot = Slot { hash, ..Slot::default() };
        }
        let mut must_wait = false;
        if self.in_flight_max <= slot.in_flight {
            let lasting = slot.crowded.filter(|(_, last)| now.since_ms(*last) < INTERVAL_MS);
            let since = lasting.map_or(now, |(since, _)| since);
            slot.crowded = Some((since, now));
            must_wait = self.mixed_at.is_some_and(|at| now.since_ms(at) < COMPANY_MS);
            if must_wait && INTERVAL_MS <= now.since_ms(since) {
                return None;
            }
        }
        slot.in_flight += 1;
        Some(Ticket { slot: Some(at), must_wait })
    }

    pub(super) fn end(&mut self, ticket: Ticket) {
        if let Some(at) = ticket.slot {
            self.slots[at].in_flight -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOT: u64 = 1 << 32;
    const OTHER: u64 = 2 << 32;

    fn at(ms: u64) -> Instant {
        Instant(0).plus_ms(ms)
    }

    /// Makes a request every 10 ms, and ends none. Returns the tickets.
    fn press(crowding: &mut Crowding, ms: std::ops::Range<u64>) -> Vec<Ticket> {
        ms.step_by(10).filter_map(|ms| crowding.admit(at(ms), HOT)).collect()
    }

    #[test]
    fn a_key_that_stays_at_its_limit_is_refused_and_others_are_not() {
        let mut crowding = Crowding::new(2);
        crowding.note(at(0), OTHER);
        let mut tickets = press(&mut crowding, 0..500);
        assert_eq!(tickets.len(), 2 + 10);
        assert!(crowding.admit(at(500), OTHER).is_some());
        assert!(crowding.admit(at(500), HOT + 1).is_some(), "it only shares the slot");
        for ticket in tickets.drain(1..) {
            crowding.end(ticket);
        }
        assert_eq!(press(&mut crowding, 500..600).len(), 1);
    }

    #[test]
    fn bursts_pass() {
        let mut crowding = Crowding::new(2);
        for ms in [0, 150, 300] {
            crowding.note(at(ms), OTHER);
            assert!((0..1000).all(|_| crowding.admit(at(ms), HOT).is_some()));
        }
    }

    #[test]
    fn a_key_that_is_alone_may_use_the_whole_node() {
        let mut crowding = Crowding::new(2);
        assert_eq!(press(&mut crowding, 0..500).len(), 50);
        crowding.note(at(500), OTHER);
        assert_eq!(press(&mut crowding, 500..1500).len(), 0);
        assert_eq!(press(&mut crowding, 1500..1600).len(), 10);
    }
}
