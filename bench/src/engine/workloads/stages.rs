//! What each stage of a workload does with an engine, and which rows it reports.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::{Row, Stage, Unit};
use crate::engine::api::{Change, Durability, EngineError, Range, Reader};
use crate::engine::data::{
    KEY_SIZE, PREFIX_ROWS, Permutation, Values, absent_key, absent_prefix, key, prefix, uniform,
    zipfian,
};
use crate::engine::measure::{
    Limit, Operation, Timed, disk_bytes, evict, now, peak_memory_bytes, preload, timed,
    written_bytes,
};

const SEED: u64 = 20_261_122;
const VALUE_SIZE: usize = 100;
const LARGE_VALUE_SIZE: usize = 1024;
/// Slower fills are cut off here; the rest is written in batches, unmeasured.
const FILL_SECONDS_MAX: f64 = 30.0;
const READ_SECONDS_MAX: f64 = 10.0;
const BATCH: u64 = 1000;
/// Writes in each commit of the workloads that imitate a busy node.
const COMMIT: u64 = 32;
/// Versions of each key in the overwrite workload.
const ROUNDS: u64 = 4;

impl Stage<'_> {
    pub(super) fn push(&mut self, workload: &str, unit: Unit, value: f64) {
        let workload = workload.to_owned();
        self.rows.push(Row { workload, unit, value, latency_us: None, cpu_us: None });
    }

    fn push_timed(&mut self, workload: &str, timed: &Timed) {
        let latency_us = Some((timed.latency_us(0.5), timed.latency_us(0.99)));
        let (workload, value) = (workload.to_owned(), timed.rate());
        self.rows.push(Row {
            workload,
            unit: Unit::PerSecond,
            value,
            latency_us,
            cpu_us: Some(timed.cpu_us_each()),
        });
    }

    /// Adds a rate that counts each operation `each` times.
    fn push_rows(&mut self, workload: &str, timed: &Timed, each: u64) {
        let (workload, each) = (workload.to_owned(), as_f64(each));
        let (value, cpu_us) = (timed.rate() * each, Some(timed.cpu_us_each() / each));
        self.rows.push(Row { workload, unit: Unit::PerSecond, value, latency_us: None, cpu_us });
    }

    /// Puts the keys `number(0..count)` with `threads` threads and measures it. Keys cut off by the
    /// time limit are still written.
    fn fill(
        &self,
        count: u64,
        value_size: usize,
        threads: u64,
        number: impl Fn(u64) -> u64 + Sync,
    ) -> Result<Timed, EngineError> {
        let values = Values::new(value_size, SEED);
        let share = count.div_ceil(threads);
        let limit = Limit { operations: share, seconds: FILL_SECONDS_MAX, sample_every: 8 };
        let reached: Vec<AtomicU64> = (0..threads).map(|_| AtomicU64::new(0)).collect();
        let (values, number, reached) = (&values, &number, &reached);
        let engine = self.engine;
        let timed = timed(usize::try_from(threads).expect("a few"), limit, |thread| {
            let mut values = values.starting_at(thread * 1009);
            let first = thread as u64 * share;
            Box::new(move |index| {
                reached[thread].store(index + 1, Ordering::Relaxed);
                if count <= first + index {
                    return Ok(());
                }
                let key = key(number(first + index));
                engine.write(&[Change::Put(&key, values.next())], Durability::Process)
            })
        })?;
        for (thread, reached) in (0..).zip(reached) {
            let first = thread * share;
            let missing = first + reached.load(Ordering::Relaxed)..(first + share).min(count);
            self.put_all(missing, &mut values.clone(), number)?;
        }
        Ok(timed)
    }

    /// Puts the keys `number(0..count)` in commits of [`COMMIT`], and adds their rate as a row.
    fn commit_all(
        &mut self,
        workload: &str,
        (count, value_size): (u64, usize),
        number: impl Fn(u64) -> u64 + Sync,
    ) -> Result<(), EngineError> {
        let values = Values::new(value_size, SEED);
        let limit =
            Limit { operations: count / COMMIT, seconds: FILL_SECONDS_MAX, sample_every: 1 };
        let (engine, number) = (self.engine, &number);
        let timed = timed(1, limit, |_| {
            let mut values = values.clone();
            Box::new(move |index| {
                let row = |i| (key(number(index * COMMIT + i)), values.next().to_vec());
                let rows: Vec<_> = (0..COMMIT).map(row).collect();
                let changes: Vec<_> =
                    rows.iter().map(|(key, value)| Change::Put(&key[..], value)).collect();
                engine.write(&changes, Durability::Process)
            })
        })?;
        self.push_rows(workload, &timed, COMMIT);
        Ok(())
    }

    pub(super) fn fill_in_commits(&mut self) -> Result<(), EngineError> {
        let order = Permutation::new(self.sizes.keys, SEED);
        self.commit_all("fill-commits", (self.sizes.keys, VALUE_SIZE), |index| order.get(index))?;
        self.engine.settle()
    }

    pub(super) fn overwrite_in_commits(&mut self) -> Result<(), EngineError> {
        let order = Permutation::new(self.sizes.keys, SEED ^ 0xc);
        self.commit_all("overwrite-commits", (self.sizes.keys, VALUE_SIZE), |index| {
            order.get(index)
        })
    }

    pub(super) fn overwrite_beyond_cache(&mut self) -> Result<(), EngineError> {
        evict(self.dir).map_err(|error| EngineError::new("disk", error))?;
        let order = Permutation::new(self.sizes.beyond_cache, SEED ^ 0xd);
        let writes = (self.sizes.large, LARGE_VALUE_SIZE);
        self.commit_all("overwrite-from-disk", writes, |index| order.get(index))
    }

    /// Puts keys in batches.
    fn put_all(
        &self,
        indexes: std::ops::Range<u64>,
        values: &mut Values,
        number: impl Fn(u64) -> u64,
    ) -> Result<(), EngineError> {
        let mut next = indexes.start;
        while next < indexes.end {
            let end = (next + BATCH).min(indexes.end);
            let rows: Vec<_> =
                (next..end).map(|i| (key(number(i)), values.next().to_vec())).collect();
            let changes: Vec<_> =
                rows.iter().map(|(key, value)| Change::Put(&key[..], value)).collect();
            self.engine.write(&changes, Durability::Process)?;
            next = end;
        }
        Ok(())
    }

    pub(super) fn fill_sequential(&mut self) -> Result<(), EngineError> {
        let timed = self.fill(self.sizes.keys, VALUE_SIZE, 1, |index| index)?;
        self.push_timed("fill-sequential", &timed);
        Ok(())
    }

    pub(super) fn fill_random(&mut self) -> Result<(), EngineError> {
        let count = self.sizes.keys;
        let order = Permutation::new(count, SEED);
        let timed = self.fill(count, VALUE_SIZE, 1, |index| order.get(index))?;
        self.push_timed("fill-random", &timed);
        self.engine.settle()?;
        let given = as_f64(count * (KEY_SIZE + VALUE_SIZE) as u64);
        self.push("write-amplification", Unit::Factor, as_f64(written_bytes().0) / given);
        self.push("memory-fill", Unit::Bytes, as_f64(peak_memory_bytes()));
        Ok(())
    }

    pub(super) fn fill_large(&mut self) -> Result<(), EngineError> {
        let count = self.sizes.large;
        let order = Permutation::new(count, SEED);
        let timed = self.fill(count, LARGE_VALUE_SIZE, 1, |index| order.get(index))?;
        self.push_timed("fill-random-1k", &timed);
        Ok(())
    }

    pub(super) fn fill_with_threads(&mut self, threads: u64) -> Result<(), EngineError> {
        let count = self.sizes.some;
        let order = Permutation::new(count, SEED);
        let timed = self.fill(count, VALUE_SIZE, threads, |index| order.get(index))?;
        self.push_timed(&format!("fill-random-{threads}-threads"), &timed);
        Ok(())
    }

    pub(super) fn sync_each(&mut self) -> Result<(), EngineError> {
        let limit =
            Limit { operations: u64::MAX, seconds: self.sizes.sync_seconds, sample_every: 1 };
        let order = Permutation::new(1 << 40, SEED);
        let values = Values::new(VALUE_SIZE, SEED);
        let engine = self.engine;
        for (round, threads, batch) in [(0, 1, 1), (1, 16, 1), (2, 64, 1), (3, 1, 100)] {
            let timed = timed(threads, limit, |thread| {
                let mut values = values.starting_at(thread * 1009);
                let first = (round * 64 + thread as u64) << 24;
                Box::new(move |index| {
                    let row =
                        |i| (key(order.get(first + index * batch + i)), values.next().to_vec());
                    let rows: Vec<_> = (0..batch).map(row).collect();
                    let changes: Vec<_> =
                        rows.iter().map(|(key, value)| Change::Put(&key[..], value)).collect();
                    engine.write(&changes, Durability::Disk)
                })
            })?;
            match batch {
                1 => self.push_timed(&format!("sync-{threads}"), &timed),
                _ => self.push_rows("sync-batch-100", &timed, batch),
            }
        }
        Ok(())
    }

    /// Reads the keys with these numbers, divided among the threads, and checks that all or none
    /// exist.
    fn read_keys(
        &self,
        numbers: &[u64],
        threads: usize,
        key_of: fn(u64) -> [u8; KEY_SIZE],
        expected: Option<usize>,
    ) -> Result<Timed, EngineError> {
        let share = numbers.len() / threads;
        let limit = Limit { operations: share as u64, seconds: READ_SECONDS_MAX, sample_every: 8 };
        let engine = self.engine;
        timed(threads, limit, |thread| {
            let mut numbers = numbers[thread * share..][..share].iter();
            let mut reader = engine.reader();
            Box::new(move |_| {
                let number = *numbers.next().expect("as many as there are operations");
                let found = reader.get(&key_of(number))?;
                check(found == expected, || format!("key {number}: {found:?}"))
            })
        })
    }

    fn warm(&self) -> Result<(), EngineError> {
        let numbers = uniform(self.sizes.keys, self.sizes.reads / 2, SEED ^ 1);
        self.read_keys(&numbers, 1, key, Some(VALUE_SIZE)).map(drop)
    }

    pub(super) fn read(&mut self) -> Result<(), EngineError> {
        let (keys, reads) = (self.sizes.keys, self.sizes.reads);
        self.warm()?;
        let numbers = uniform(keys, reads, SEED ^ 2);
        let timed = self.read_keys(&numbers, 1, key, Some(VALUE_SIZE))?;
        self.push_timed("read-hit", &timed);
        let numbers = uniform(keys, 2 * reads, SEED ^ 3);
        let timed = self.read_keys(&numbers, 2, key, Some(VALUE_SIZE))?;
        self.push_timed("read-hit-2-threads", &timed);
        let numbers = uniform(keys, 2 * reads, SEED ^ 4);
        let timed = self.read_keys(&numbers, 1, absent_key, None)?;
        self.push_timed("read-miss", &timed);
        let numbers = zipfian(keys, reads, SEED ^ 5);
        let timed = self.read_keys(&numbers, 1, key, Some(VALUE_SIZE))?;
        self.push_timed("read-zipfian", &timed);
        self.push("memory-read", Unit::Bytes, as_f64(peak_memory_bytes()));
        Ok(())
    }

    pub(super) fn fill_beyond_cache(&mut self) -> Result<(), EngineError> {
        let count = self.sizes.beyond_cache;
        let order = Permutation::new(count, SEED);
        self.put_all(0..count, &mut Values::new(LARGE_VALUE_SIZE, SEED), |index| order.get(index))?;
        self.engine.settle()
    }

    pub(super) fn read_beyond_cache(&mut self) -> Result<(), EngineError> {
        let read = |seed| {
            let numbers = uniform(self.sizes.beyond_cache, self.sizes.reads, seed);
            self.read_keys(&numbers, 1, key, Some(LARGE_VALUE_SIZE))
        };
        let failed = |error| EngineError::new("disk", error);
        preload(self.dir).map_err(failed)?;
        read(SEED ^ 1)?;
        let warm = read(SEED ^ 2)?;
        evict(self.dir).map_err(failed)?;
        let cold = read(SEED ^ 3)?;
        self.push_timed("read-beyond-cache", &warm);
        self.push_timed("read-from-disk", &cold);
        self.push("memory-beyond-cache", Unit::Bytes, as_f64(peak_memory_bytes()));
        Ok(())
    }

    pub(super) fn scan(&mut self) -> Result<(), EngineError> {
        self.warm()?;
        let (keys, reads) = (self.sizes.keys, self.sizes.reads);
        let limit = Limit { operations: reads / 2, seconds: READ_SECONDS_MAX, sample_every: 8 };
        let numbers = uniform(keys, limit.operations, SEED ^ 6);
        let seek = self.scans(limit, |reader, index| {
            let number = numbers[usize::try_from(index).expect("in memory")];
            let (rows, _) = count(reader, Range::From(&key(number)), 10)?;
            check(rows == (keys - number).min(10), || format!("{rows} rows from key {number}"))
        })?;
        self.push_timed("seek-10", &seek);

        let once = Limit { operations: 1, ..limit };
        let full = self.scans(once, |reader, _| {
            let (rows, bytes) = count(reader, Range::All, usize::MAX)?;
            let expected = keys * (KEY_SIZE + VALUE_SIZE) as u64;
            check((rows, bytes) == (keys, expected), || format!("{rows} rows of {keys}"))
        })?;
        self.push_rows("full-scan", &full, keys);

        let groups = uniform(keys / PREFIX_ROWS, limit.operations, SEED ^ 7);
        let group = |index| groups[usize::try_from(index).expect("in memory")];
        let present = self.scans(Limit { operations: reads / 8, ..limit }, |reader, index| {
            let (rows, _) = count(reader, Range::Prefix(&prefix(group(index))), usize::MAX)?;
            check(rows == PREFIX_ROWS, || format!("{rows} rows of a prefix"))
        })?;
        self.push_timed("prefix-100", &present);
        let absent = self.scans(limit, |reader, index| {
            let range = Range::Prefix(&absent_prefix(group(index)));
            let (rows, _) = count(reader, range, usize::MAX)?;
            check(rows == 0, || format!("{rows} rows of an absent prefix"))
        })?;
        self.push_timed("prefix-absent", &absent);
        Ok(())
    }

    /// Runs scans on one thread.
    fn scans<'a>(
        &'a self,
        limit: Limit,
        scan: impl Fn(&mut dyn Reader, u64) -> Result<(), EngineError> + Sync + 'a,
    ) -> Result<Timed, EngineError> {
        let scan = &scan;
        timed(1, limit, |_| {
            let mut reader = self.engine.reader();
            Box::new(move |index| scan(&mut *reader, index))
        })
    }

    pub(super) fn read_while_writing(&mut self) -> Result<(), EngineError> {
        self.warm()?;
        let (keys, reads) = (self.sizes.keys, self.sizes.reads);
        let numbers = uniform(keys, reads, SEED ^ 8);
        let order = Permutation::new(keys, SEED ^ 9);
        let values = Values::new(VALUE_SIZE, SEED ^ 9);
        let stop = AtomicBool::new(false);
        let (engine, stop) = (self.engine, &stop);
        let write = || {
            let (mut values, started) = (values.clone(), now());
            let mut done = 0;
            // At least one, however busy the machine is.
            while done == 0 || !stop.load(Ordering::Relaxed) {
                let key = key(order.get(done % keys));
                engine.write(&[Change::Put(&key, values.next())], Durability::Process)?;
                done += 1;
            }
            Ok(as_f64(done) / started.elapsed().as_secs_f64())
        };
        let (writes, reads) = std::thread::scope(|scope| {
            let writer = scope.spawn(write);
            let reads = self.read_keys(&numbers, 1, key, Some(VALUE_SIZE));
            stop.store(true, Ordering::Relaxed);
            (writer.join().expect("a write does not panic"), reads)
        });
        self.push_timed("read-while-writing", &reads?);
        self.push("write-while-reading", Unit::PerSecond, writes?);
        Ok(())
    }

    pub(super) fn deletes(&mut self) -> Result<(), EngineError> {
        let total = self.sizes.some;
        let order = Permutation::new(total, SEED);
        self.put_all(0..total, &mut Values::new(VALUE_SIZE, SEED), |index| order.get(index))?;
        self.engine.settle()?;
        let deleted = total / 10 * 9;
        let order = Permutation::new(total, SEED ^ 0xa);
        for first in (0..deleted).step_by(usize::try_from(BATCH).expect("small")) {
            let last = (first + BATCH).min(deleted);
            let keys: Vec<_> = (first..last).map(|index| key(order.get(index))).collect();
            let changes: Vec<_> = keys.iter().map(|key| Change::Delete(&key[..])).collect();
            self.engine.write(&changes, Durability::Process)?;
        }
        let left = total - deleted;
        let limit = Limit { operations: 3, seconds: READ_SECONDS_MAX, sample_every: 1 };
        let scan = self.scans(limit, |reader, _| {
            let (rows, _) = count(reader, Range::All, usize::MAX)?;
            check(rows == left, || format!("{rows} rows of {left}"))
        })?;
        self.push_rows("deleted-scan", &scan, left);
        Ok(())
    }

    pub(super) fn queue(&mut self) -> Result<(), EngineError> {
        let (rows, pops) = (self.sizes.pops * 10, self.sizes.pops);
        self.put_all(0..rows, &mut Values::new(VALUE_SIZE, SEED), |index| index)?;
        let limit = Limit { operations: pops, seconds: 3.0 * READ_SECONDS_MAX, sample_every: 1 };
        let engine = self.engine;
        let timed = timed(1, limit, |_| -> Operation<'_> {
            let mut reader = engine.reader();
            Box::new(move |index| {
                let mut front = None;
                let take = &mut |key: &[u8], _: &[u8]| front = Some(key.to_vec());
                reader.scan(Range::All, 1, take)?;
                let front = front.unwrap_or_default();
                check(front == key(index), || format!("pop {index} found {front:?}"))?;
                engine.write(&[Change::Delete(&front)], Durability::Process)
            })
        })?;
        self.push_timed("queue-pop", &timed);
        Ok(())
    }

    pub(super) fn overwrite(&mut self) -> Result<(), EngineError> {
        let count = self.sizes.some;
        let order = Permutation::new(count, SEED);
        let timed = self.fill(ROUNDS * count, VALUE_SIZE, 1, |index| order.get(index % count))?;
        self.push_timed("overwrite", &timed);
        self.engine.settle()?;
        let live = as_f64(count * (KEY_SIZE + VALUE_SIZE) as u64);
        let bytes = disk_bytes(self.dir).map_err(|error| EngineError::new("disk", error))?;
        let without = bytes.saturating_sub(self.engine.change_log_bytes());
        self.push("space-overwritten", Unit::Factor, as_f64(bytes) / live);
        self.push("space-overwritten-without-changes", Unit::Factor, as_f64(without) / live);
        Ok(())
    }

    fn log_rows(&self) -> u64 {
        self.sizes.log_bytes / (KEY_SIZE + VALUE_SIZE) as u64
    }

    pub(super) fn fill_log(&mut self) -> Result<(), EngineError> {
        let count = self.log_rows();
        let order = Permutation::new(count, SEED);
        let timed = self.fill(count, VALUE_SIZE, 1, |index| order.get(index))?;
        self.push_timed("fill-log", &timed);
        Ok(())
    }

    pub(super) fn reopened(&mut self) -> Result<(), EngineError> {
        let numbers = uniform(self.log_rows(), self.sizes.reads / 10, SEED ^ 0xb);
        self.read_keys(&numbers, 1, key, Some(VALUE_SIZE)).map(drop)
    }
}

/// Number of rows in a range, and the bytes of their keys and values.
fn count(
    reader: &mut dyn Reader,
    range: Range<'_>,
    limit: usize,
) -> Result<(u64, u64), EngineError> {
    let (mut rows, mut bytes) = (0, 0);
    reader.scan(range, limit, &mut |key, value| {
        rows += 1;
        bytes += (key.len() + value.len()) as u64;
    })?;
    Ok((rows, bytes))
}

fn check(holds: bool, message: impl FnOnce() -> String) -> Result<(), EngineError> {
    if holds { Ok(()) } else { Err(EngineError::new("wrong answer", message())) }
}

#[expect(clippy::cast_precision_loss, reason = "counts and bytes of a run, far below 2^52")]
fn as_f64(number: u64) -> f64 {
    number as f64
}
