//! What erasures cost gets and consumers. Two keyspaces have the same events, and are read in turns.

use std::time::Duration;

use starling_client::{Client, Keyspace, Start};

use super::{Outcome, each, fill, median_ms};
use crate::load::now;
use crate::workload::key_bytes;

const TURNS: u32 = 9;

/// Erases `count` keys of one keyspace, which is a quarter of all, and deletes the same keys of the other.
pub(super) async fn run(
    client: &Client,
    [deleted, erased]: &[Keyspace; 2],
    count: u32,
) -> Outcome<Vec<(&'static str, f64)>> {
    let key = |number: u32| key_bytes(number.into(), 16);
    for keyspace in [deleted, erased] {
        fill(keyspace, 4 * count).await?;
    }
    each(count, async |it| deleted.delete(key(4 * it)).await.map(drop)).await?;
    let began = now();
    erased.erase_keys((0..count).map(|it| key(4 * it))).await?;
    let mut rows = vec![("keys erased, /s", f64::from(count) / (now() - began).as_secs_f64())];
    let (mut gets, mut reads) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
    for turn in 0..TURNS {
        for (at, keyspace) in [deleted, erased].into_iter().enumerate() {
            gets[at].push(
                each(count / 4, async |it| {
                    keyspace.get(key(16 * it + 1 + turn % 3)).await.map(drop)
                })
                .await?,
            );
            reads[at].push(consume(keyspace).await?);
        }
    }
    let [gets, reads] =
        [gets, reads].map(|times| times.map(median_ms)).map(|[without, with]| without / with);
    rows.extend([
        ("gets after erasures: of those after deletes", gets),
        ("consumed after erasures: of that after deletes", reads),
    ]);
    let began = now();
    while !client.hurry_erasures().await?.is_done() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    rows.push(("until they have left the disks, if hurried, s", (now() - began).as_secs_f64()));
    Ok(rows)
}

async fn consume(keyspace: &Keyspace) -> Outcome<Duration> {
    let began = now();
    let mut changes = keyspace.changes().from(Start::Earliest).follow(false).await?;
    while changes.next().await?.is_some() {}
    Ok(now() - began)
}
