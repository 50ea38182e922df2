//! Waits for conditions, each with a bound.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::failure::{Outcome, Problem};
use crate::processes::HARNESS_TIMEOUT;

/// Pause between two looks at a condition.
pub(super) const POLL: Duration = Duration::from_millis(100);
/// Kafka's library tries forever, ever more rarely; after this long an attempt starts anew.
const ATTEMPT: Duration = Duration::from_secs(20);

/// Repeats an attempt until it succeeds. Fails with its last error after [`HARNESS_TIMEOUT`].
pub(super) async fn insist<T>(
    what: &str,
    mut attempt: impl AsyncFnMut() -> Outcome<T>,
) -> Outcome<T> {
    let mut last = Problem::Broken("no answer".to_owned());
    let trying = Box::pin(async {
        loop {
            match timeout(ATTEMPT, attempt()).await {
                Ok(Ok(done)) => return done,
                Ok(Err(problem)) => last = problem,
                Err(_) => {}
            }
            sleep(POLL).await;
        }
    });
    let done = timeout(HARNESS_TIMEOUT, trying).await;
    done.map_err(|_| last.at(&format!("waited {HARNESS_TIMEOUT:?} for {what}")))
}
