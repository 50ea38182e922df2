//! Benchmarks of queues that skip events, because of due times or a filter.
//! Each row of a report is a title, a tab and a figure.

use std::cell::{Cell, RefCell};
use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, ValueEnum};
use futures_util::future::{try_join, try_join_all};
use starling_client::{
    ChangesEvent, ClientError, Conditions, Job, JobFilter, Keyspace, Queue, Start,
};

use crate::fields::{Outcome, each};
use crate::load::{self, LoadArgs, now};
use crate::workload::key_bytes;

const QUEUE: &str = "work";
const WORKERS: u32 = 16;
const BATCH: u32 = 100;
/// How long a worker waits for jobs before it looks whether all are done.
const WAIT: Duration = Duration::from_millis(20);
const DRAIN_TIMEOUT: Duration = Duration::from_mins(10);

/// The writers of `lateness`, which together write one value each millisecond.
const WRITERS: u32 = 64;
const SOON: Duration = Duration::from_secs(2);
const TOMORROW: Duration = Duration::from_hours(24);
/// The filter wants one event among this many.
const PERIOD: u32 = 100;

/// `starling-bench selecting`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SelectingArgs {
    /// What to do.
    task: Task,
    /// The number of values to write.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1000..))]
    values: u32,
    #[command(flatten)]
    load: LoadArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Task {
    /// Let 1,000 values fall due each second, and print how late their jobs arrive.
    Lateness,
    /// Write values that are due tomorrow, and let the queue pass over them.
    Schedule,
    /// Write ordinary values, and print the rate of their jobs.
    Work,
    /// Compare a queue that wants one event in a hundred with a consumer.
    Filter,
}

pub(crate) async fn run(args: &SelectingArgs) -> Outcome<String> {
    let client = load::connect(&args.load).await?;
    load::make_keyspace(&client, "bench-selecting", &args.load).await?;
    let (keyspace, values) = (client.keyspace("bench-selecting"), args.values);
    let (title, figure) = match args.task {
        Task::Lateness => {
            ("lateness, 1,000 jobs due each second: p99, ms", lateness(&keyspace, values).await?)
        }
        Task::Schedule => ("puts that are due later, /s", schedule(&keyspace, values).await?),
        Task::Work => ("jobs, /s", work(&keyspace, values).await?),
        Task::Filter => (
            "events passed over by a queue that wants one in 100: of the rate of a consumer",
            filter(&keyspace, values).await?,
        ),
    };
    Ok(format!("{title}\t{figure}\n"))
}

/// A value of about 256 bytes.
fn value(number: u32) -> String {
    format!(r#"{{"group":{},"text":"{number:0230}"}}"#, number % PERIOD)
}

/// How long it takes to receive and acknowledge this many jobs.
async fn drain(queue: &Queue, count: u32, on_arrival: impl Fn(&Job)) -> Outcome<Duration> {
    let (began, done) = (now(), Cell::new(0));
    try_join_all((0..WORKERS).map(async |_| {
        while done.get() < count as usize && now() - began < DRAIN_TIMEOUT {
            let jobs = queue.receive().max(BATCH).wait(WAIT).await?;
            jobs.iter().for_each(&on_arrival);
            queue.acknowledge(&jobs).await?;
            done.update(|sum| sum + jobs.len());
        }
        Ok::<_, ClientError>(())
    }))
    .await?;
    if done.get() == count as usize {
        Ok(now() - began)
    } else {
        Err(format!("the queue has handed out {} jobs instead of {count}", done.get()).into())
    }
}

/// The 99th percentile of the times from a value's due time to its worker, in milliseconds.
async fn lateness(keyspace: &Keyspace, values: u32) -> Outcome<f64> {
    let (queue, began, times) = (keyspace.queue(QUEUE), now(), RefCell::new(Vec::new()));
    queue.create(&[]).await?;
    let puts = try_join_all((0..WRITERS).map(async |writer| {
        for ms in (writer..values).step_by(WRITERS as usize) {
            tokio::time::sleep_until((began + Duration::from_millis(ms.into())).into()).await;
            keyspace.put(key_bytes(ms.into(), 16), value(ms)).due_in(SOON).await?;
        }
        Outcome::Ok(())
    }));
    let on_arrival = |job: &Job| {
        let due = job.change().version.was_due_at().unwrap_or(UNIX_EPOCH);
        times.borrow_mut().push(due.elapsed().unwrap_or_default());
    };
    try_join(puts, drain(&queue, values, on_arrival)).await?;
    let mut times = times.take();
    times.sort_unstable();
    Ok(times[times.len() * 99 / 100].as_secs_f64() * 1000.0)
}

/// The rate of the puts.
async fn schedule(keyspace: &Keyspace, values: u32) -> Outcome<f64> {
    let put = async |number| {
        keyspace.put(format!("later/{number}"), value(number)).due_in(TOMORROW).await.map(drop)
    };
    let time = each(values, put).await?;
    let queue = keyspace.queue(QUEUE);
    queue.create(&[]).await?;
    let fail = |_| std::future::ready(Err("the job is not due yet"));
    queue.worker().until_empty().run(fail).await?;
    Ok(f64::from(values) / time.as_secs_f64())
}

async fn fill(keyspace: &Keyspace, values: u32) -> Outcome<Duration> {
    let put = async |number: u32| keyspace.put(key_bytes(number.into(), 16), value(number)).await;
    each(values, async |number| put(number).await.map(drop)).await
}

/// The rate of the jobs.
async fn work(keyspace: &Keyspace, values: u32) -> Outcome<f64> {
    fill(keyspace, values).await?;
    let queue = keyspace.queue(QUEUE);
    queue.create(&[]).await?;
    Ok(f64::from(values) / drain(&queue, values, |_| ()).await?.as_secs_f64())
}

/// The rate at which the queue goes through the log, relative to a consumer.
async fn filter(keyspace: &Keyspace, values: u32) -> Outcome<f64> {
    fill(keyspace, values).await?;
    // The first reader waits until the logs have all writes, and warms the caches.
    consume(keyspace, values).await?;
    let consumer_time = consume(keyspace, values).await?;
    let wanted = JobFilter::new().new_value(Conditions::new().if_equal("group", "0"));
    let queue = keyspace.queue(QUEUE).filtered(wanted);
    queue.create(&[]).await?;
    let queue_time = drain(&queue, values.div_ceil(PERIOD), |_| ()).await?;
    Ok(consumer_time.div_duration_f64(queue_time))
}

/// How long a consumer takes for this many changes.
async fn consume(keyspace: &Keyspace, count: u32) -> Outcome<Duration> {
    let (began, mut left) = (now(), count);
    let mut changes = keyspace.changes().from(Start::Earliest).await?;
    while left > 0 {
        left -= u32::from(matches!(changes.next().await?, Some(ChangesEvent::Change(_))));
    }
    Ok(now() - began)
}
