//! Clocks that were wrong and are right again.

use std::time::Duration;

use starling_client::ClientError;

use super::{Played, ScenarioError, Stage, pause, wrong};

const HOUR_MS: i64 = 3_600_000;
/// Time until a process has noticed its new clock, in seconds.
const CLOCK_READ_S: u64 = 2;
const KEYS: usize = 12;

pub(super) async fn one_is_fast(stage: &mut Stage) -> Played {
    stage.cluster.set_clock(0, HOUR_MS)?;
    pause(CLOCK_READ_S).await;
    let keyspace = stage.keyspace();
    for number in 0..KEYS {
        let put = keyspace.put(format!("k{number}"), "from the future");
        put.coordinator(stage.nodes[0]).await?;
    }
    stage.cluster.set_clock(0, 0)?;
    stage.restart(0).await?;
    let mut left = 0;
    for number in 0..KEYS {
        let key = format!("k{number}");
        keyspace.delete(key.clone()).coordinator(stage.nodes[1]).await?;
        left += usize::from(keyspace.get(key).await?.is_some());
    }
    if left > 0 {
        return wrong(format!("{left} of {KEYS} keys cannot be deleted"));
    }
    Ok(format!("all {KEYS} keys are deleted"))
}

pub(super) async fn all_jump(stage: &mut Stage) -> Played {
    let set = |stage: &mut Stage, skew_ms| -> Result<(), ScenarioError> {
        for index in 0..stage.cluster.len() {
            stage.cluster.set_clock(index, skew_ms)?;
        }
        Ok(())
    };
    let keyspace = stage.keyspace();
    set(stage, 24 * HOUR_MS)?;
    pause(CLOCK_READ_S).await;
    keyspace.put("k", "while the clocks were ahead").await?;
    set(stage, 0)?;
    pause(CLOCK_READ_S).await;
    for round in ["as soon as the clocks are right", "after a restart"] {
        let put = keyspace.put("k", round).timeout(Duration::from_secs(10)).await;
        if let Err(error @ (ClientError::NothingHappened { .. } | ClientError::Refused(_))) = put {
            return wrong(format!("a write {round} failed: {error}"));
        }
        put?;
        let read = keyspace.get("k").await?;
        if read.is_none_or(|version| version.payload != round) {
            return wrong(format!("a write {round} lost to one from the future"));
        }
        for index in 0..stage.cluster.len() {
            stage.restart(index).await?;
        }
    }
    Ok("writes succeed, and win".to_owned())
}
