//! [`Traffic`]: puts of new keys and gets of earlier ones, at QUORUM and at a fixed rate.
//!
//! Invariant: each key is written once, with a value that follows from it, so that every
//! acknowledged write can be checked.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_client::{Durability, Keyspace, Level};
use tokio::task::JoinSet;

use super::figures::number;
use super::{RingArgs, RingError, say};
use crate::load::now;

/// Requests that may wait for their answers; further ones count as failed.
pub(super) const WAITING_MAX: usize = 20_000;
/// A key is its number in this many digits.
pub(super) const KEY_SIZE: usize = 16;
/// Requests in flight while all keys are written or read.
const WORKERS: u16 = 256;
/// Failures that are told.
const TOLD_MAX: u64 = 10;

/// See the module documentation.
pub(super) struct Traffic {
    keyspace: Keyspace,
    /// Keys that are written before the load begins.
    filled: u64,
    value_size: usize,
    is_over: AtomicBool,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// The keys that the load has had acknowledged, when each was due, and how long it took.
    puts: Vec<(u64, Instant, Duration)>,
    requests: u64,
    failures: u64,
    /// The first key of which a get returned something else than was written.
    wrong: Option<u64>,
}

fn key(number: u64) -> String {
    format!("{number:0KEY_SIZE$}")
}

impl Traffic {
    pub(super) fn new(keyspace: Keyspace, args: &RingArgs) -> Self {
        let (filled, value_size) = (args.key_count, args.value_size.into());
        Self {
            keyspace,
            filled,
            value_size,
            is_over: AtomicBool::new(false),
            seen: Mutex::default(),
        }
    }

    /// Writes the first keys.
    pub(super) async fn fill(self: &Arc<Self>) -> Result<(), RingError> {
        self.for_each((0..self.filled).collect(), |traffic, number| async move {
            let put = traffic.keyspace.put(key(number), traffic.value(number));
            Ok(put.durability(Durability::Interval).await.map(drop)?)
        })
        .await
    }

    /// Sends requests until it is [stopped](Self::stop).
    pub(super) async fn run(self: Arc<Self>, rate: u32) {
        let (began, mut tasks, mut random) = (now(), JoinSet::new(), ChaCha8Rng::seed_from_u64(1));
        for count in (0..).take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            let due = began + Duration::from_secs_f64(number(count) / f64::from(rate));
            tokio::time::sleep_until(due.into()).await;
            while let Some(done) = tasks.try_join_next() {
                done.expect("a request does not panic");
            }
            self.seen().requests += 1;
            if tasks.len() == WAITING_MAX {
                self.fail("the nodes cannot keep the rate");
            } else if count % 2 == 0 {
                tasks.spawn(Arc::clone(&self).put(self.filled + count / 2, due));
            } else {
                tasks.spawn(Arc::clone(&self).get(self.choose(&mut random)));
            }
        }
        tasks.join_all().await;
    }

    pub(super) fn stop(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    /// The number of acknowledged writes.
    pub(super) fn written(&self) -> u64 {
        self.filled + self.seen().puts.len() as u64
    }

    /// The size of so many events, as nodes count what they copy.
    pub(super) fn bytes_of(&self, events: u64) -> f64 {
        number(events * (KEY_SIZE + self.value_size) as u64)
    }

    /// The number of requests of the load, and of those that failed.
    pub(super) fn counts(&self) -> (u64, u64) {
        let seen = self.seen();
        (seen.requests, seen.failures)
    }

    /// The 99th percentile of the latency of the puts that were due in this time.
    pub(super) fn p99(&self, time: &Range<Instant>) -> Option<Duration> {
        let seen = self.seen();
        let within = seen.puts.iter().filter(|(_, due, _)| time.contains(due));
        let mut latencies: Vec<Duration> = within.map(|(.., latency)| *latency).collect();
        latencies.sort_unstable();
        latencies.get(latencies.len() * 99 / 100).copied()
    }

    /// Reads every acknowledged write; returns the numbers of their keys.
    pub(super) async fn read_back(self: &Arc<Self>) -> Result<BTreeSet<u64>, RingError> {
        let lost = |number| RingError::Wrong(format!("key {} was not as written", key(number)));
        let written: BTreeSet<u64> = {
            let seen = self.seen();
            seen.wrong.map_or(Ok(()), |number| Err(lost(number)))?;
            (0..self.filled).chain(seen.puts.iter().map(|(number, ..)| *number)).collect()
        };
        self.for_each(written.iter().copied().collect(), move |traffic, number| async move {
            if traffic.is_there(number).await? { Ok(()) } else { Err(lost(number)) }
        })
        .await?;
        Ok(written)
    }

    /// Half of the gets are of the latest writes, which a move is most likely to miss.
    fn choose(&self, random: &mut ChaCha8Rng) -> u64 {
        let latest = self.seen().puts.last().map(|(number, ..)| *number);
        latest.filter(|_| random.random()).unwrap_or_else(|| random.random_range(0..self.filled))
    }

    async fn put(self: Arc<Self>, number: u64, due: Instant) {
        let put = self.keyspace.put(key(number), self.value(number)).level(Level::Quorum);
        match put.await {
            // From when it was due: any wait here was caused by the nodes.
            Ok(_) => self.seen().puts.push((number, due, due.elapsed())),
            Err(error) => self.fail(&format!("a put: {error}")),
        }
    }

    async fn get(self: Arc<Self>, number: u64) {
        match self.is_there(number).await {
            Ok(true) => {}
            Ok(false) => _ = self.seen().wrong.get_or_insert(number),
            Err(error) => self.fail(&format!("a get: {error}")),
        }
    }

    async fn is_there(&self, number: u64) -> Result<bool, RingError> {
        let found = self.keyspace.get(key(number)).level(Level::Quorum).await?;
        Ok(found.is_some_and(|version| version.payload == self.value(number)))
    }

    async fn for_each<F>(
        self: &Arc<Self>,
        numbers: Arc<[u64]>,
        ask: impl Fn(Arc<Self>, u64) -> F + Copy + Send + 'static,
    ) -> Result<(), RingError>
    where
        F: Future<Output = Result<(), RingError>> + Send,
    {
        let mut tasks = JoinSet::new();
        for first in 0..usize::from(WORKERS) {
            let (traffic, numbers) = (Arc::clone(self), Arc::clone(&numbers));
            tasks.spawn(async move {
                for index in (first..numbers.len()).step_by(WORKERS.into()) {
                    ask(Arc::clone(&traffic), numbers[index]).await?;
                }
                Ok::<(), RingError>(())
            });
        }
        while let Some(done) = tasks.join_next().await {
            done.expect("a request does not panic")?;
        }
        Ok(())
    }

    /// Random bytes, which do not compress.
    fn value(&self, number: u64) -> Vec<u8> {
        let mut value = vec![0; self.value_size];
        ChaCha8Rng::seed_from_u64(number).fill_bytes(&mut value);
        value
    }

    fn fail(&self, why: &str) {
        let mut seen = self.seen();
        seen.failures += 1;
        if seen.failures <= TOLD_MAX {
            say(&format!("failed: {why}"));
        }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
