//! Disks that were lost, and one that is full.

use std::time::{Duration, Instant};

use starling_client::{ChangesFrom, ClientError, ErrorCode, Level, NodeChangesEvent};
use starling_sim::report::NodeState;

use super::super::watch::Gauge;
use super::{Played, Stage, pause, wrong};

const KEYS: usize = 30;
/// Reads until nodes that have just started must have given an answer.
const TRIES_MAX: usize = 30;
/// Index of the node whose disk fails.
const VICTIM: usize = 1;

pub(super) async fn old_cursor(stage: &mut Stage) -> Played {
    let keyspace = stage.keyspace();
    for number in 0..KEYS {
        keyspace.put(format!("old{number}"), "x").level(Level::All).await?;
    }
    let node = stage.nodes[VICTIM];
    let changes = stage.client.node(node).changes().from(ChangesFrom::Oldest);
    let mut changes = changes.follow(false).stream();
    while changes.next().await?.is_some() {}
    let Some(cursor) = changes.position() else { return wrong("the change log is empty") };
    stage.cluster.replace_disk(VICTIM, None)?;
    stage.cluster.start(VICTIM)?;
    stage.wait_until_well().await?;
    for number in 0..2 * KEYS {
        keyspace.put(format!("new{number}"), "x").level(Level::All).await?;
    }
    let changes = stage.client.node(node).changes().from(ChangesFrom::Cursor(cursor));
    let mut changes = changes.follow(false).stream();
    let (mut gaps, mut news) = (0, 0);
    while let Some(event) = changes.next().await? {
        match event {
            NodeChangesEvent::Gap { .. } => gaps += 1,
            NodeChangesEvent::Batch { changes, .. } => {
                // A write that was stamped anew has further events.
                let writes = changes.iter().filter(|change| change.again.is_none());
                news += writes.filter(|change| change.key.starts_with(b"new")).count();
            }
            NodeChangesEvent::End { .. } => {}
        }
    }
    if gaps != 1 || news != 2 * KEYS {
        return wrong(format!("the consumer got {gaps} gaps and {news} of {} events", 2 * KEYS));
    }
    Ok("the consumer got one gap and all events".to_owned())
}

/// Writes go to nodes 1 and 2 while 3 is down. Then 2 loses its disk, and 1 is slow to return: a
/// quorum of 2 and 3 has none of them.
pub(super) async fn lost_disk(stage: &mut Stage) -> Played {
    let keyspace = stage.keyspace();
    stage.cluster.kill(2)?;
    for number in 0..5 {
        keyspace.put(format!("k{number}"), "acked").await?;
    }
    stage.cluster.kill(0)?;
    stage.cluster.replace_disk(VICTIM, None)?;
    stage.cluster.start(VICTIM)?;
    stage.cluster.start(2)?;
    // A real answer is needed: that no node is up yet proves nothing.
    let mut refused = 0;
    for try_number in 0..TRIES_MAX {
        let key = format!("k{}", try_number % 5);
        match keyspace.get(key.clone()).timeout(Duration::from_secs(2)).await {
            Ok(None) => {
                return wrong(format!(
                    "{key} was acknowledged, but a quorum read does not find it"
                ));
            }
            Ok(Some(_)) => {}
            Err(ClientError::NothingHappened { last, .. }) => {
                refused += usize::from(last.is_some_and(|it| it.code == ErrorCode::Incomplete));
            }
            Err(error) => return Err(error.into()),
        }
        if refused == 5 {
            break;
        }
    }
    if refused == 0 {
        return wrong("no read failed with Incomplete");
    }
    stage.cluster.start(0)?;
    stage.wait_until_well().await?;
    for number in 0..5 {
        if keyspace.get(format!("k{number}")).await?.is_none() {
            return wrong(format!("k{number} is lost"));
        }
    }
    Ok("reads found every acknowledged write, or failed with Incomplete".to_owned())
}

#[expect(clippy::disallowed_methods, reason = "a user's stopwatch")]
pub(super) async fn full_disk(stage: &mut Stage) -> Played {
    let keyspace = stage.keyspace();
    stage.cluster.fill_disk(VICTIM, true)?;
    for number in 0..20 {
        let put = keyspace.put(format!("big{number}"), vec![7; 100_000]);
        put.timeout(Duration::from_secs(10)).await?;
    }
    let node = &stage.cluster.processes.nodes()[VICTIM];
    let mut gauge = Gauge::new(node.id, node.log_path());
    let before = gauge.sample(0, node.pid(), NodeState::Refusing);
    let seconds = 8;
    pause(seconds).await;
    let after = gauge.sample(seconds * 1_000_000, node.pid(), NodeState::Refusing);
    let lines = (after.log_lines - before.log_lines) / seconds;
    if 10 < lines || 30 < after.cpu_percent {
        let percent = after.cpu_percent;
        return wrong(format!(
            "while idle it logs {lines} lines per second and uses {percent} % of a core"
        ));
    }
    let began = Instant::now();
    for number in 0..10 {
        keyspace.put(format!("small{number}"), "x").await?;
    }
    let took = began.elapsed() / 10;
    if Duration::from_secs(1) < took {
        return wrong(format!("a small write takes {took:?}"));
    }
    stage.cluster.fill_disk(VICTIM, false)?;
    keyspace.put("all", "again").level(Level::All).await?;
    Ok(format!(
        "idle: {lines} lines per second, {} % of a core; a write takes {took:?}",
        after.cpu_percent
    ))
}
