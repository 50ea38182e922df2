//! Writes that outrun the background jobs on a small disk. The jobs run as they do in a node: side by
//! side, and with a pause after each failure.

use std::collections::BTreeMap;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::archive::{OTHER, cut_all_of};
use super::retention::{by, open_with};
use super::*;
use crate::{HistoryRetention, Job, LogPolicy, Progress, RetentionRule, TreeConfig};

const CAPACITY: u64 = 2400 << 10;
const PAUSE_MS: u64 = 5000;
const PAUSES_MAX: u32 = 4;
const TOPIC: LogId = LogId { keyspace: OTHER, partition: 0 };
/// A small keyspace that may give way, as the busy one may.
const NEIGHBOUR: LogId = LogId { keyspace: KeyspaceId(9), partition: 0 };

struct Node {
    storage: Storage,
    random: ChaCha8Rng,
    now_ms: u64,
    jobs: Vec<Job>,
    are_jobs_paused: bool,
    is_upkeep_paused: bool,
    /// The number of accepted writes in each log.
    accepted: BTreeMap<LogId, u64>,
}

impl Node {
    fn new(seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        let config = Config {
            reserve_bytes: 64 << 10,
            memtable_bytes_max: 128 << 10,
            wal_segment_bytes_max: CAPACITY / 32,
            change_segment_bytes_max: CAPACITY / 32,
            log_buffer_bytes_max: 8 << 10,
            tree: TreeConfig { table_bytes_max: CAPACITY / 128, ..TreeConfig::default() },
            ..Config::default()
        };
        let mut storage = open_with(&disk, config, LogPolicy::default());
        let newest = HistoryRetention { versions_max: Some(1), age_ms_max: None };
        storage.set_keyspaces([LOG, TOPIC, NEIGHBOUR].map(|log| (log.keyspace, newest)).into());
        storage.set_log_retentions([(OTHER, by(RetentionRule::Topic))].into());
        disk.set_capacity(Some(CAPACITY));
        Self {
            storage,
            random: ChaCha8Rng::seed_from_u64(seed),
            now_ms: 1,
            jobs: Vec::new(),
            are_jobs_paused: false,
            is_upkeep_paused: false,
            accepted: BTreeMap::new(),
        }
    }

    /// Writes a large value, or now and then a small one of another keyspace. Returns whether it was accepted.
    fn write(&mut self) -> bool {
        while self.storage.pressure() == 100 && self.step() {}
        self.now_ms += 20;
        let key = self.random.next_u32() % 32;
        let (log, size) = match key {
            0 => (TOPIC, 32),
            1 => (NEIGHBOUR, 32),
            _ => (LogId { partition: key % 8, ..LOG }, 4096),
        };
        let mut payload = vec![0; size];
        self.random.fill_bytes(&mut payload);
        let LogId { keyspace, partition } = log;
        let event = event(&key.to_string(), self.now_ms);
        let event = Event { keyspace, partition, payload: payload.into(), ..event };
        let write = Write::Apply { event, provenance: Provenance::Write, mode: Mode::Direct };
        let is_accepted = self.storage.commit(vec![write], Sync::Now, self.now_ms).is_ok();
        *self.accepted.entry(log).or_default() += u64::from(is_accepted);
        is_accepted
    }

    fn cut_logs(&mut self) {
        for log in (0..8).map(|partition| LogId { partition, ..LOG }).chain([TOPIC, NEIGHBOUR]) {
            // A cut that finds no room is made later.
            drop(cut_all_of(&mut self.storage, log, self.now_ms));
        }
    }

    /// Does a step of upkeep and of one job. Returns whether there is more to do without a pause.
    fn step(&mut self) -> bool {
        let (start, _) = self.storage.change_range();
        while !self.are_jobs_paused
            && let Some(job) = self.storage.begin_job(self.now_ms)
        {
            self.jobs.push(job);
        }
        let mut has_worked = !self.jobs.is_empty();
        if !self.is_upkeep_paused {
            let progress = self.storage.upkeep(self.now_ms);
            has_worked |= matches!(progress, Ok(Progress::Did));
            self.is_upkeep_paused = progress.is_err();
        }
        if !self.jobs.is_empty() {
            let index = self.random.next_u32() as usize % self.jobs.len();
            if self.jobs[index].step() == Progress::Idle {
                self.are_jobs_paused |= self.storage.finish_job(self.jobs.remove(index)).is_err();
            }
        }
        if start < self.storage.change_range().0 {
            (self.are_jobs_paused, self.is_upkeep_paused) = (false, false);
        }
        has_worked
    }

    /// The number of events that a reader gets from a log.
    fn count_events(&self, log: LogId) -> u64 {
        let (mut count, mut from) = (0, 0);
        loop {
            let slice = self.storage.view().log(log, from, usize::MAX, usize::MAX).unwrap();
            let Some(last) = slice.events.last() else { return count };
            (count, from) = (count + slice.events.len() as u64, last.next());
        }
    }

    fn end_pause(&mut self) {
        self.now_ms += PAUSE_MS;
        (self.are_jobs_paused, self.is_upkeep_paused) = (false, false);
    }
}

/// Flushes of accepted writes must not use up the reserve: the change log could never drop a segment again.
#[test]
fn a_full_disk_takes_writes_again_after_a_few_pauses() {
    let mut spared_neighbours = 0;
    for seed in 0..12 {
        let mut node = Node::new(seed);
        for _ in 0..1500 {
            let mut pauses = 0;
            while !node.write() {
                node.cut_logs();
                assert!((0..10_000).any(|_| !node.step()), "seed {seed}: the work does not end");
                if node.write() {
                    break;
                }
                node.end_pause();
                pauses += 1;
                assert!(pauses <= PAUSES_MAX, "seed {seed}: the disk stays full");
            }
            if node.random.next_u32().is_multiple_of(4) {
                node.cut_logs();
            }
            for _ in 0..=seed % 4 {
                node.step();
            }
        }
        assert!(node.storage.given_way().contains_key(&LOG.keyspace), "the disk was never full");
        node.cut_logs();
        assert_eq!(node.count_events(TOPIC), node.accepted[&TOPIC], "seed {seed}");
        spared_neighbours += u32::from(node.count_events(NEIGHBOUR) == node.accepted[&NEIGHBOUR]);
    }
    // The neighbour gives way only if dropping a segment has failed even with the reserve.
    assert!(10 <= spared_neighbours, "{spared_neighbours}");
}
