//! The keyspaces of a run with expiry, and what its clients ask.
//!
//! A cache takes plain writes at all levels, and some conditional ones. Leases are taken, renewed and
//! given back under conditions. A topic gets batches, and native writes of the same keys.

use std::ops::Range;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_storage::Action;
use starling_wire::{Condition, KeyspaceSettings, Layout, Level, LogRetention, Request, Topic};

use super::{Draft, KEYS};
use crate::history::Outcome;
use crate::topics::range;
use crate::workload::key_of;
use crate::world::{World, any_of};
use starling_wire::codec::Blob;

const CACHE: &str = "cache";
const LEASES: &str = "leases";
const SESSIONS: &str = "sessions";
/// Only a jump of the clocks could end this time to live, in milliseconds.
const LONG_MS: u64 = 3_600_000;
/// A write is repeated if it is not answered within this time, in microseconds.
const ANSWER_TIMEOUT_US: u64 = 1_000_000;
const ATTEMPTS_MAX: usize = 3;

/// The clients of a run.
pub(super) struct Load {
    random: ChaCha8Rng,
    /// Writes that may have to be repeated.
    open: Vec<(&'static str, Range<usize>)>,
    /// One write in so many ticks. Many writes overwrite each other before they expire.
    ticks_per_write: u32,
}

impl Load {
    pub(super) fn act(&mut self, world: &mut World) {
        if world.clients.stopped {
            return;
        }
        self.repeat(world);
        for _ in 0..2 {
            let keyspace = self.any_of(&[CACHE, CACHE, LEASES, SESSIONS]);
            if self.once_in(self.ticks_per_write) {
                self.write(world, keyspace);
            }
            self.read(world, keyspace);
        }
    }

    fn once_in(&mut self, times: u32) -> bool {
        self.random.random_ratio(1, times)
    }

    fn any_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.random.random_range(0..all.len())]
    }

    /// Some keys are hot, and others so rare that their values last until they expire.
    fn draw_key(&mut self) -> u64 {
        let bound = self.random.random_range(1..=KEYS);
        self.random.random_range(0..bound)
    }

    fn draw_put(&mut self, key: u64) -> Draft {
        let ttl_ms = match self.random.random_range(0..10) {
            0 => None,
            1 => Some(LONG_MS),
            2 => Some(self.random.random_range(1..30)),
            3..7 => Some(self.random.random_range(30..600)),
            _ => Some(self.random.random_range(600..3_000)),
        };
        Draft::put(key, ttl_ms)
    }

    fn write(&mut self, world: &mut World, keyspace: &'static str) {
        let (node, key) = (any_of(&world.in_service, &mut self.random), self.draw_key());
        let mut drafts = vec![self.draw_put(key)];
        if keyspace == SESSIONS && !self.once_in(3) {
            let partitioning = world.history.keyspaces[keyspace].partitioning;
            let partition = |key| partitioning.partition_of(&key_of(key));
            let others = [self.draw_key(), self.draw_key()].into_iter();
            drafts.extend(
                others.filter(|it| partition(*it) == partition(key)).map(|it| self.draw_put(it)),
            );
            let indexes = world.add_timed(keyspace, &drafts);
            world.produce_timed(node, keyspace, indexes);
            return;
        }
        if keyspace != SESSIONS && self.once_in(8) {
            drafts.push(self.draw_put(key));
        } else if self.once_in(10) {
            drafts[0].action = Action::Delete;
        }
        if keyspace == LEASES || self.once_in(5) {
            drafts[0].condition = Some(self.draw_condition(world, keyspace, key));
        } else if keyspace == CACHE && drafts.len() == 1 {
            drafts[0].level = self.any_of(&[
                Level::Any,
                Level::One,
                Level::One,
                Level::Quorum,
                Level::Quorum,
                Level::All,
            ]);
        }
        let indexes = world.add_timed(keyspace, &drafts);
        world.write_timed(node, keyspace, indexes.clone());
        self.open.push((keyspace, indexes));
    }

    /// Expects no value, or the version that was last shown, which may be a tombstone.
    fn draw_condition(&mut self, world: &World, keyspace: &str, key: u64) -> Condition {
        let (key, reads) = (key_of(key), world.history.expiring[keyspace].reads.iter().rev());
        let mut shown = reads.take(20).flat_map(|read| &read.keys).filter(|(it, _)| *it == key);
        match shown.find_map(|(_, seen)| seen.as_ref()) {
            Some(seen) if self.random.random() => Condition::Version(seen.stamp.into()),
            _ => Condition::Absent,
        }
    }

    fn repeat(&mut self, world: &mut World) {
        for (keyspace, indexes) in std::mem::take(&mut self.open) {
            let attempts = &world.history.expiring[keyspace].writes[indexes.start].attempts;
            let last = attempts[attempts.len() - 1];
            if last.outcome != Outcome::Unknown || ATTEMPTS_MAX <= attempts.len() {
                continue;
            }
            if last.to_us.is_some() || last.from_us + ANSWER_TIMEOUT_US < world.now_us {
                world.write_timed(
                    any_of(&world.in_service, &mut self.random),
                    keyspace,
                    indexes.clone(),
                );
            }
            self.open.push((keyspace, indexes));
        }
    }

    fn read(&mut self, world: &mut World, name: &'static str) {
        let level = self.any_of(&[Level::One, Level::Quorum, Level::Quorum]);
        let (limit, deletes) = (self.any_of(&[3, 1_000, 1_000]), self.once_in(3));
        let (keyspace, prefix) = (name.into(), Blob::default());
        let request = match self.random.random_range(0..8) {
            0 => {
                Request::Scan { keyspace, prefix, cursor: None, limit, deletes, level: Some(level) }
            }
            1 => range(name, "".into(), self.random.random(), limit, level),
            _ => Request::Get {
                keyspace,
                key: key_of(self.draw_key()).into(),
                at: None,
                level: Some(level),
            },
        };
        world.read_timed(any_of(&world.in_service, &mut self.random), name, request);
    }
}

impl World {
    /// Draws the keyspaces, and starts their clients.
    pub(crate) fn start_expiry(&mut self, seed: u64) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        for name in [CACHE, LEASES, SESSIONS] {
            let partitions = random.random_range(1..=2);
            let settings = KeyspaceSettings {
                replication: u8::try_from(self.nodes.len().min(3)).expect("at most 3"),
                partitions,
                conditional_only: name == LEASES && random.random(),
                history_versions_max: random.random_ratio(2, 3).then_some(1),
                log_retention: if random.random_ratio(1, 3) {
                    LogRetention::Forever
                } else {
                    LogRetention::Node
                },
                ..KeyspaceSettings::default()
            };
            let topic = (name == SESSIONS).then(|| Topic::new(partitions));
            self.plan_expiring(name, (settings, Layout { topic, separator: None }));
        }
        let ticks_per_write = 1 << random.random_range(0..3);
        self.expiry.load = Some(Load { random, open: Vec::new(), ticks_per_write });
    }
}
