//! Updates of one counter, and what a secondary index and erasures cost. Each row is a title, a tab and a figure.

mod erasing;

use std::cell::Cell;
use std::error::Error;
use std::fmt::Write;
use std::time::Duration;

use clap::Args;
use futures_util::future::{try_join, try_join_all};
use starling_client::{ClientError, Index, Keyspace};

use crate::load::{self, LoadArgs, now};
use crate::workload::key_bytes;

const CLIENTS: u32 = 64;
/// Keys with the same value.
const ROWS: u32 = 10;
const QUERIES: u32 = 200;
const QUERY_TIMEOUT: Duration = Duration::from_mins(30);

pub(crate) type Outcome<T> = Result<T, Box<dyn Error>>;

/// `starling-bench fields`.
#[derive(Clone, Debug, Args)]
pub(crate) struct FieldsArgs {
    /// Keys of the larger index. The smaller one has a tenth, and so many keys are erased.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1000..))]
    indexed: u32,
    #[command(flatten)]
    load: LoadArgs,
}

pub(crate) async fn run(args: &FieldsArgs) -> Outcome<String> {
    let (client, mut report) = (load::connect(&args.load).await?, String::new());
    let mut row = |title: &str, figure: f64| writeln!(report, "{title}\t{figure}");
    let keyspace = async |name| {
        load::make_keyspace(&client, name, &args.load).await.map(|()| client.keyspace(name))
    };
    let (plain, small, large) = (
        keyspace("bench-plain").await?,
        keyspace("bench-small").await?,
        keyspace("bench-large").await?,
    );
    let (one, many) =
        (count(&args.load, &plain, 1).await?, count(&args.load, &plain, CLIENTS).await?);
    row("updates of one counter, 1 client, /s", one)?;
    row("updates of one counter, 64 clients: of that", many / one)?;

    let (few, indexes) = (args.indexed / 10, [&small, &large].map(|it| it.index("by-group")));
    indexes[0].create("group").await?;
    let (without, began) = (fill(&plain, few).await?, now());
    let with = fill(&small, few).await?;
    query(&indexes[0], 0).await?;
    row("puts with an index: of those without", without.div_duration_f64(with))?;
    row("the same until the index has them all", without.div_duration_f64(now() - began))?;
    row(
        "lag of an index at 1,000 puts/s: p50, ms",
        lag(&small, &indexes[0], few, args.load.durations().1).await?,
    )?;

    fill(&large, args.indexed).await?;
    let began = now();
    indexes[1].create("group").await?;
    query(&indexes[1], 0).await?;
    row(
        "keys that a new index takes in, /s",
        f64::from(args.indexed) / (now() - began).as_secs_f64(),
    )?;
    let mut times = [Vec::new(), Vec::new()];
    for number in 0..QUERIES {
        for ((index, keys), times) in indexes.iter().zip([few, args.indexed]).zip(&mut times) {
            times.push(query(index, number * 7919 % (keys / ROWS)).await?);
        }
    }
    let [among_few, among_many] = times.map(median_ms);
    row("query for 10 rows: p50, ms", among_few)?;
    row(
        "the same, relative to a scan of 10 rows in key order",
        among_few / scan(&small, few).await?,
    )?;
    row("the query among ten times the keys: of that among the few", among_many / among_few)?;
    let twins = [keyspace("bench-deleted").await?, keyspace("bench-erased").await?];
    for (title, figure) in erasing::run(&client, &twins, few).await? {
        row(title, figure)?;
    }
    Ok(report)
}

/// Additions per second, by clients with connections of their own. It fails unless the sum is exact.
async fn count(args: &LoadArgs, keyspace: &Keyspace, clients: u32) -> Outcome<f64> {
    let clients = try_join_all((0..clients).map(|_| load::connect(args))).await?;
    keyspace.delete("counter").await?;
    let (began, sum) = (now(), Cell::new(0_u32));
    try_join_all(clients.iter().map(async |client| {
        while now() - began < args.durations().1 {
            client.keyspace(keyspace.name()).update("counter").add("n", 1).await?;
            sum.set(sum.get() + 1);
        }
        Ok::<_, ClientError>(())
    }))
    .await?;
    let rate = f64::from(sum.get()) / (now() - began).as_secs_f64();
    match keyspace.get("counter").await? {
        Some(found) if found.payload == format!(r#"{{"n":{}}}"#, sum.get()) => Ok(rate),
        found => Err(format!("{} additions gave {found:?}", sum.get()).into()),
    }
}

/// A value of about 256 bytes.
async fn put(keyspace: &Keyspace, number: u32, group: u32) -> Result<(), ClientError> {
    let value = format!(r#"{{"group":{group},"text":"{number:0230}"}}"#);
    keyspace.put(key_bytes(number.into(), 16), value).await.map(drop)
}

/// How long a request for each number below `count` takes.
pub(crate) async fn each(
    count: u32,
    request: impl AsyncFn(u32) -> Result<(), ClientError>,
) -> Outcome<Duration> {
    let began = now();
    try_join_all((0..CLIENTS).map(async |first| {
        for number in (first..count).step_by(CLIENTS as usize) {
            request(number).await?;
        }
        Ok::<_, ClientError>(())
    }))
    .await?;
    Ok(now() - began)
}

async fn fill(keyspace: &Keyspace, keys: u32) -> Outcome<Duration> {
    each(keys, async |number| put(keyspace, number, number % (keys / ROWS)).await).await
}

async fn query(index: &Index, group: u32) -> Outcome<Duration> {
    let began = now();
    let rows = index.query().equal_to(group).timeout(QUERY_TIMEOUT).collect().await?.len();
    if rows < ROWS as usize {
        Err(format!("group {group} has {rows} rows").into())
    } else {
        Ok(now() - began)
    }
}

/// How long a scan of [`ROWS`] rows from some key on takes, in milliseconds.
async fn scan(keyspace: &Keyspace, keys: u32) -> Outcome<f64> {
    let mut times = Vec::new();
    for number in 0..QUERIES {
        let from = key_bytes((number * 7919 % keys).into(), 16);
        let began = now();
        keyspace.scan("").from(from).page_size(ROWS).pages().next().await?;
        times.push(now() - began);
    }
    Ok(median_ms(times))
}

/// How long a query takes that waits for all earlier writes, while new keys come from `first` on.
async fn lag(keyspace: &Keyspace, index: &Index, first: u32, duration: Duration) -> Outcome<f64> {
    let (began, mut times) = (now(), Vec::new());
    let puts = try_join_all((0..CLIENTS).map(async |writer| {
        for ms in (writer..u32::try_from(duration.as_millis())?).step_by(CLIENTS as usize) {
            tokio::time::sleep_until((began + Duration::from_millis(ms.into())).into()).await;
            put(keyspace, first + ms, first + ms).await?;
        }
        Outcome::Ok(())
    }));
    let queries = async {
        while times.is_empty() || now() - began < duration {
            times.push(query(index, 0).await?);
        }
        Ok(())
    };
    try_join(puts, queries).await?;
    Ok(median_ms(times))
}

fn median_ms(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1000.0
}
