//! [`Load`]: what clients ask of this node. It counts requests by key and by partition, keeps their
//! rates and latencies, and refuses those of a key that crowds out the others.
//!
//! Invariants:
//!
//! - Its memory is fixed, whatever the number of keys.
//! - A request counts at its coordinator alone, so the counts of all nodes add up.
//! - It reads no clock: callers pass the time.

mod crowding;
mod summary;
mod timeline;
mod turns;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use starling_core::Instant;
use starling_wire::{Demand, KeyspaceLoad, NodeLoad, Text};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crowding::Crowding;
pub use crowding::Ticket;
use summary::{Item, Summary};
use timeline::Timeline;
pub(crate) use turns::Turns;

/// Counts cover the current period of this length and the one before, in milliseconds.
const PERIOD_MS: u64 = 5000;
/// Keys that are counted at a time, for reads and again for writes. At 4 KiB each and in two
/// periods, they take at most 8 MiB.
const KEYS_MAX: usize = 512;
/// The same for partitions.
const PARTITIONS_MAX: usize = 4096;
/// Most keys in a report.
const REPORTED_KEYS_MAX: usize = 200;

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It reads.
    Read,
    /// It writes.
    Write,
}

/// A request for a key.
#[derive(Clone, Copy, Debug)]
pub struct Touch<'a> {
    /// What it does.
    pub kind: Kind,
    /// The id of the keyspace.
    pub keyspace: u64,
    /// The partition of the key.
    pub partition: u32,
    /// The key: not empty.
    pub key: &'a [u8],
}

/// The counts of this node's recent requests.
#[derive(Debug)]
pub struct Load {
    /// Keeps clients from choosing keys that collide.
    seed: u64,
    /// The number of the current period. Its counts are at that index, modulo 2.
    period: u64,
    /// By period, then by [`Kind`].
    counts: [[Counts; 2]; 2],
    crowding: Crowding,
    timeline: Timeline,
}

#[derive(Debug)]
struct Counts {
    keys: Summary,
    partitions: Summary,
}

impl Load {
    /// `key_in_flight_max`: see `limits.key_in_flight_max`.
    pub fn new(key_in_flight_max: usize, seed: u64) -> Self {
        let counts =
            |()| Counts { keys: Summary::new(KEYS_MAX), partitions: Summary::new(PARTITIONS_MAX) };
        Self {
            seed,
            period: 0,
            counts: [(); 2].map(|()| [(); 2].map(counts)),
            crowding: Crowding::new(key_in_flight_max),
            timeline: Timeline::default(),
        }
    }

    /// Counts a request; `None` if it is to be refused, because its key crowds out the others.
    pub fn admit(&mut self, now: Instant, touch: Touch<'_>) -> Option<Ticket> {
        let hash = self.hash(touch.keyspace, touch.key);
        let ticket = self.crowding.admit(now, hash);
        self.count(now, hash, touch, ticket.is_none());
        ticket
    }

    /// Counts a request that is carried out in any case.
    pub fn note(&mut self, now: Instant, touch: Touch<'_>) {
        let hash = self.hash(touch.keyspace, touch.key);
        self.crowding.note(now, hash);
        self.count(now, hash, touch, false);
    }

    /// Counts records of a partition whose keys are not known.
    pub fn note_writes(&mut self, now: Instant, keyspace: u64, partition: u32, records: u32) {
        self.advance(now);
        let hash = self.hash(keyspace, &partition.to_le_bytes());
        let counts = &mut self.counts[usize::from(self.period % 2 == 1)][Kind::Write as usize];
        counts.partitions.count_many(hash, Item { keyspace, partition, key: &[] }, records);
    }

    /// An admitted request is no longer in flight.
    pub fn release(&mut self, ticket: Ticket) {
        self.crowding.end(ticket);
    }

    /// Requests have ended; `took_us` is `None` if they have failed.
    pub fn answered(&mut self, now: Instant, kind: Kind, requests: u64, took_us: Option<u64>) {
        self.timeline.count(now, kind, requests, took_us);
    }

    /// `name_of` has the names of the keyspaces that still exist.
    pub fn report(&mut self, now: Instant, name_of: impl Fn(u64) -> Option<Text>) -> NodeLoad {
        self.advance(now);
        let mut keyspaces = BTreeMap::<u64, KeyspaceLoad>::new();
        for (item, demand) in self.demands(|counts| &counts.partitions) {
            keyspaces.entry(item.keyspace).or_default().partitions.0.push((item.partition, demand));
        }
        // The most read keys, then the most written.
        let mut keys: Vec<_> = self.demands(|counts| &counts.keys).into_iter().collect();
        keys.sort_by_key(|(_, demand)| Reverse(demand.reads));
        let mut rest = keys.split_off(keys.len().min(REPORTED_KEYS_MAX / 2));
        rest.sort_by_key(|(_, demand)| Reverse(demand.writes));
        for (item, demand) in keys.into_iter().chain(rest).take(REPORTED_KEYS_MAX) {
            let key = (item.partition, item.key.to_vec().into(), demand);
            keyspaces.entry(item.keyspace).or_default().keys.0.push(key);
        }
        let named = |(id, load)| Some(KeyspaceLoad { name: name_of(id)?, ..load });
        NodeLoad {
            interval_ms: timeline::INTERVAL_MS,
            samples: self.timeline.samples(now).collect(),
            window_ms: now.since_ms(Instant(0).plus_ms(self.period.saturating_sub(1) * PERIOD_MS)),
            keyspaces: keyspaces.into_iter().filter_map(named).collect(),
        }
    }

    fn hash(&self, keyspace: u64, bytes: &[u8]) -> u64 {
        xxh3_64_with_seed(bytes, self.seed ^ keyspace)
    }

    fn count(&mut self, now: Instant, hash: u64, touch: Touch<'_>, is_refused: bool) {
        self.advance(now);
        let Touch { kind, keyspace, partition, key } = touch;
        let partition_hash = self.hash(keyspace, &partition.to_le_bytes());
        let counts = &mut self.counts[usize::from(self.period % 2 == 1)][kind as usize];
        counts.keys.count(hash, Item { keyspace, partition, key }, is_refused);
        counts.partitions.count(partition_hash, Item { keyspace, partition, key: &[] }, is_refused);
    }

    fn advance(&mut self, now: Instant) {
        let period = now.since_ms(Instant(0)) / PERIOD_MS;
        for begun in (self.period + 1..=period).take(2) {
            for counts in &mut self.counts[usize::from(begun % 2 == 1)] {
                counts.keys.clear();
                counts.partitions.clear();
            }
        }
        self.period = self.period.max(period);
    }

    /// The sums of both periods.
    fn demands(&self, summary: fn(&Counts) -> &Summary) -> BTreeMap<Item<'_>, Demand> {
        let mut demands = BTreeMap::<_, Demand>::new();
        for [reads, writes] in &self.counts {
            for (kind, counts) in [(Kind::Read, reads), (Kind::Write, writes)] {
                for (item, tally) in summary(counts).items() {
                    let demand = demands.entry(item).or_default();
                    match kind {
                        Kind::Read => demand.reads += tally.count,
                        Kind::Write => demand.writes += tally.count,
                    }
                    demand.refused += tally.refused;
                }
            }
        }
        demands
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_keys_stand_out_among_many_and_are_forgotten() {
        let (mut load, at) = (Load::new(8, 1), |ms| Instant(0).plus_ms(ms));
        let touch = |kind, key| Touch { kind, keyspace: 7, partition: 3, key };
        let cold: Vec<_> = (0..200_000_u64).map(u64::to_le_bytes).collect();
        for (number, key) in (0..).zip(&cold) {
            let now = at(number / 25);
            load.note(now, touch(Kind::Read, key));
            if number % 20 == 0 {
                load.note(now, touch(Kind::Read, b"read"));
                load.note(now, touch(Kind::Write, b"written"));
            }
        }
        let report = load.report(at(8000), |_| Some("orders".into()));
        let KeyspaceLoad { keys, partitions, .. } = &report.keyspaces[0];
        let of = |wanted: &[u8]| keys.iter().find(|(_, key, _)| key.0 == wanted).unwrap().2;
        assert!((9_000..=10_000).contains(&of(b"read").reads));
        assert_eq!((of(b"written").writes, report.window_ms), (10_000, 8000));
        assert_eq!(partitions.0, [(3, Demand { reads: 210_000, writes: 10_000, refused: 0 })]);
        assert!(keys.len() <= REPORTED_KEYS_MAX);
        assert!(load.report(at(8000), |_| None).keyspaces.is_empty());
        assert!(load.report(at(15_000), |_| Some("orders".into())).keyspaces.is_empty());
    }
}
