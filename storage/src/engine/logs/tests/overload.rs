//! Writes that outrun the background jobs on a small disk. The jobs run as they do in a node: side by
//! side, and with a pause after each failure.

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

struct Node {
    storage: Storage,
    random: ChaCha8Rng,
    now_ms: u64,
    jobs: Vec<Job>,
    are_jobs_paused: bool,
    is_upkeep_paused: bool,
    topic_events: u64,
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
        storage.set_keyspaces([(LOG.keyspace, newest), (OTHER, newest)].into());
        storage.set_log_retentions([(OTHER, by(RetentionRule::Topic))].into());
        disk.set_capacity(Some(CAPACITY));
        Self {
            storage,
            random: ChaCha8Rng::seed_from_u64(seed),
            now_ms: 1,
            jobs: Vec::new(),
            are_jobs_paused: false,
            is_upkeep_paused: false,
            topic_events: 0,
        }
    }

    /// Writes a large value, or now and then a small record of the topic. Returns whether it was accepted.
    fn write(&mut self) -> bool {
        while self.storage.pressure() == 100 && self.step() {}
        self.now_ms += 20;
        let key = self.random.next_u32() % 32;
        let (log, size) =
            if key < 30 { (LogId { partition: key % 8, ..LOG }, 4096) } else { (TOPIC, 32) };
        let mut payload = vec![0; size];
        self.random.fill_bytes(&mut payload);
        let LogId { keyspace, partition } = log;
        let event = event(&key.to_string(), self.now_ms);
        let event = Event { keyspace, partition, payload: payload.into(), ..event };
        let write = Write::Apply { event, provenance: Provenance::Write, mode: Mode::Direct };
        let is_accepted = self.storage.commit(vec![write], Sync::Now, self.now_ms).is_ok();
        self.topic_events += u64::from(is_accepted && log == TOPIC);
        is_accepted
    }

    fn cut_logs(&mut self) {
        for log in (0..8).map(|partition| LogId { partition, ..LOG }).chain([TOPIC]) {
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

    /// The number of records that a reader gets from the topic.
    fn read_topic(&self) -> u64 {
        let (mut count, mut from) = (0, 0);
        loop {
            let slice = self.storage.view().log(TOPIC, from, usize::MAX, usize::MAX).unwrap();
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
        assert_eq!(node.read_topic(), node.topic_events, "seed {seed}");
    }
}
