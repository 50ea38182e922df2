//! Waits for an index to catch up with its keyspace.

use std::time::Duration;

use starling_client::{ClientError, HybridTime, NodeId, Stamp, Start};
use starling_wire::{Freshness, IndexResponse};

use super::Index;
use super::layout::Stage;

/// How long a node waits for an index before it answers that the index is behind. A client would
/// treat a long silence as a failure.
pub(super) const WAIT: Duration = Duration::from_millis(500);
const POLL_FIRST: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(20);

/// Waits until the index has reached `stage` in all partitions, and is as fresh as requested.
/// Returns `None` then, or the answer `Behind` if the wait runs out.
///
/// `Freshness::Now` is replaced by the current ends of the logs, so that a retry waits for the same
/// offsets.
pub(super) async fn wait(
    index: &Index,
    freshness: &mut Freshness,
    stage: Stage,
    timeout: Duration,
) -> Result<Option<IndexResponse>, ClientError> {
    let overdue = tokio::time::sleep(WAIT.min(timeout / 2));
    let mut pause = POLL_FIRST;
    tokio::pin!(overdue);
    if *freshness == Freshness::Now {
        // No event has this stamp, so the subscription starts at the end of each log, and waits
        // there until all earlier writes have arrived.
        *freshness = Freshness::Offsets(
            index.ends(Start::Stamp(Stamp::new(HybridTime::MAX, NodeId(0)))).await?.into(),
        );
    }
    let ends = if let Freshness::Offsets(ends) = &freshness { &ends[..] } else { &[] };
    loop {
        let progress = index.progress().await?;
        let is_building = progress.iter().any(|it| it.is_none_or(|it| it.stage < stage));
        if !is_building && progress.iter().flatten().zip(ends).all(|(it, end)| *end <= it.next) {
            return Ok(None);
        }
        if tokio::time::timeout(pause, &mut overdue).await.is_ok() {
            return Ok(Some(IndexResponse::Behind { freshness: freshness.clone(), is_building }));
        }
        pause = (2 * pause).min(POLL_MAX);
    }
}
