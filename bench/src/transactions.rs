//! What transactions cost, relative to the single writes that they replace. Each row is a title, a tab and a figure.

use std::cell::Cell;
use std::error::Error;
use std::fmt::Write;

use futures_util::future::try_join_all;
use starling_client::{Client, ClientError, Keyspace, KeyspaceSettings};

use crate::load::{self, LoadArgs, now};

const CLIENTS: u32 = 64;
/// The accounts of the contended transfers.
const FEW: u32 = 4;

type Outcome<T> = Result<T, Box<dyn Error>>;

pub(crate) async fn run(args: &LoadArgs) -> Outcome<String> {
    let (client, mut report) = (load::connect(args).await?, String::new());
    let mut row = |title: &str, figure: f64| writeln!(report, "{title}\t{figure}");
    let (one, other) =
        (keyspace(&client, "bench-one").await?, keyspace(&client, "bench-other").await?);
    let key = |number: u32, round: u32| format!("{number}/{}", round % 16);

    let append = async |number, round| one.append(key(number, round)).event("{}").await.map(drop);
    let within = async |number, round| {
        let transaction = client.transaction().step(one.put(key(number, round), "{}"));
        transaction.await.map(drop).map_err(Into::into)
    };
    let appends = rate(args, 1, append).await?.0;
    row(
        "transaction within one log, 1 client: of the time of an append",
        appends / rate(args, 1, within).await?.0,
    )?;

    let update = async |number, round| {
        one.update(key(number, round)).add("n", 1).await.map(drop).map_err(Into::into)
    };
    let across = async |number, round| {
        let steps = [&one, &other].map(|it| it.update(key(number, round)).add("n", 1));
        client.transaction().steps(steps).await.map(drop).map_err(Into::into)
    };
    let (updates, alone) = (rate(args, 1, &update).await?.0, rate(args, 1, &across).await?.0);
    row("transaction across two logs, 1 client: ms", 1000.0 / alone)?;
    row("transaction across two logs, 1 client: of the time of an update", updates / alone)?;
    let (updates, many) =
        (rate(args, CLIENTS, &update).await?.0, rate(args, CLIENTS, &across).await?.0);
    row("transactions across two logs, 64 clients: of the rate of updates", many / updates)?;

    let (alone, many) =
        (contend(args, &client, &one, 1).await?, contend(args, &client, &other, CLIENTS).await?);
    row("transfers among 4 accounts, 64 clients: of the rate of one client", many / alone)?;
    Ok(report)
}

/// Creates a conditional-only keyspace that keeps no history.
async fn keyspace(client: &Client, name: &str) -> Result<Keyspace, ClientError> {
    let settings = KeyspaceSettings {
        name: name.into(),
        replication: u8::try_from(client.nodes().len().min(3)).unwrap_or(3),
        conditional_only: true,
        history_versions_max: Some(1),
        ..KeyspaceSettings::default()
    };
    client.create_keyspace(settings).await.map(|_| client.keyspace(name))
}

/// Requests per second, and their number. Each gets the numbers of its client and of its round.
pub(crate) async fn rate(
    args: &LoadArgs,
    clients: u32,
    request: impl AsyncFn(u32, u32) -> Result<(), ClientError>,
) -> Outcome<(f64, u32)> {
    let (began, count) = (now(), Cell::new(0_u32));
    try_join_all((0..clients).map(async |number| {
        for round in (0..).take_while(|_| now() - began < args.durations().1) {
            request(number, round).await?;
            count.set(count.get() + 1);
        }
        Ok::<_, ClientError>(())
    }))
    .await?;
    Ok((f64::from(count.get()) / (now() - began).as_secs_f64(), count.get()))
}

/// Transfers per second among a few accounts. It fails if one is refused, or unless the sums are exact.
async fn contend(
    args: &LoadArgs,
    client: &Client,
    accounts: &Keyspace,
    clients: u32,
) -> Outcome<f64> {
    let name = |number: u32| format!("account/{}", number % FEW);
    let transfer = async |number: u32, round: u32| {
        let from = number + round;
        let to = from + 1 + round / FEW % (FEW - 1);
        let steps = [(from, "sent"), (to, "received")]
            .map(|(it, field)| accounts.update(name(it)).add(field, 1));
        client.transaction().steps(steps).await.map(drop).map_err(Into::into)
    };
    let (per_second, count) = rate(args, clients, transfer).await?;
    let mut values: Vec<serde_json::Value> = Vec::new();
    for row in accounts.scan("account/").collect().await? {
        values.push(serde_json::from_slice(&row.version.payload)?);
    }
    let sums = ["sent", "received"]
        .map(|field| values.iter().filter_map(|it| it[field].as_u64()).sum::<u64>());
    if sums == [u64::from(count); 2] {
        Ok(per_second)
    } else {
        Err(format!("{count} transfers gave {sums:?}").into())
    }
}
