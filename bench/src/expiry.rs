//! How soon the expiries of many keys are in the log, and what they do to other puts.
//!
//! The keys are written with deadlines that are spread evenly over a time. A consumer with a thread of
//! its own notes when each expiry arrives. Other puts are measured before that time and during it.

use std::time::{Duration, Instant};

use clap::Args;
use starling_client::{ChangesEvent, Start};
use starling_event::{TTL_HEADER, Ttl};
use tokio::task::JoinSet;

use crate::block_on;
use crate::load::{self, LoadArgs, LoadError, now};
use crate::report::Measured;
use crate::workload::key_bytes;

const KEYSPACE: &str = "bench-expiry";
const WRITERS: u32 = 64;

/// The keys are expected to be written at this rate or faster, per second.
const FILL_RATE_MIN: u32 = 8_000;

/// The consumer gives up this long after the last deadline.
const EXPIRY_TIMEOUT: Duration = Duration::from_mins(1);

/// `starling-bench expiry`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ExpiryArgs {
    /// Number of keys that expire, within the time of --seconds.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    expiring: u32,
    #[command(flatten)]
    load: LoadArgs,
}

/// When the keys expire.
#[derive(Clone, Copy)]
struct Deadlines {
    first: Instant,
    spread: Duration,
    count: u32,
}

impl Deadlines {
    fn of(self, number: u32) -> Instant {
        self.first + self.spread * number / self.count
    }
}

/// Runs the benchmark, and returns the report.
pub(crate) fn run(args: &ExpiryArgs) -> Result<String, String> {
    let (load, count) = (&args.load, args.expiring);
    let (warm_up, spread) = load.durations();
    let filled = now() + Duration::from_secs(1 + u64::from(count / FILL_RATE_MIN));
    let during_from = filled + warm_up + spread + Duration::from_secs(2);
    let deadlines = Deadlines { first: during_from + warm_up, spread, count };

    block_on(fill(load, deadlines))?;
    if filled < now() {
        return Err(format!("the cluster took fewer than {FILL_RATE_MIN} keys a second"));
    }
    wait_until(filled);
    let before = block_on(load::run(load))?;
    let (during, delays) = std::thread::scope(|scope| {
        let consumer = scope.spawn(|| block_on(consume(load, deadlines)));
        wait_until(during_from);
        (block_on(load::run(load)), consumer.join().expect("the consumer does not panic"))
    });
    let (during, delays) = (during?, delays?);
    Ok(format!(
        "Before the keys expire:\n{}\nWhile they do:\n{}\n{} of {count} expiries arrived, this long after their deadlines:\n{}\n",
        before.to_text(),
        during.to_text(),
        delays.count(),
        delays.line("expiry", spread),
    ))
}

#[expect(clippy::disallowed_methods, reason = "no runtime is running on this thread")]
fn wait_until(at: Instant) {
    std::thread::sleep(at.saturating_duration_since(now()));
}

async fn fill(args: &LoadArgs, deadlines: Deadlines) -> Result<(), LoadError> {
    let client = load::connect(args).await?;
    load::make_keyspace(&client, KEYSPACE, args).await?;
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let (keyspace, mut values) = (client.keyspace(KEYSPACE), args.workload_of(writer.into()));
        writers.spawn(async move {
            for number in (writer..deadlines.count).step_by(WRITERS as usize) {
                let left = deadlines.of(number).saturating_duration_since(now());
                let ttl = Ttl::Ms(u64::try_from(left.as_millis()).unwrap_or_default().max(1));
                let put = keyspace.put(key_bytes(number.into(), 16), values.value());
                put.header(TTL_HEADER, ttl.to_string()).await?;
            }
            Ok(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

async fn consume(args: &LoadArgs, deadlines: Deadlines) -> Result<Measured, LoadError> {
    let client = load::connect(args).await?;
    let mut changes = client.keyspace(KEYSPACE).changes().from(Start::Latest).await?;
    let (mut delays, end) = (Measured::new(), deadlines.of(deadlines.count) + EXPIRY_TIMEOUT);
    while delays.count() < deadlines.count.into()
        && let Ok(event) = tokio::time::timeout_at(end.into(), changes.next()).await
    {
        if let Some(ChangesEvent::Change(change)) = event?
            && let Some(number) = str::from_utf8(&change.key).ok().and_then(|key| key.parse().ok())
        {
            delays.record(now().saturating_duration_since(deadlines.of(number)));
        }
    }
    Ok(delays)
}
