//! Repeats requests to a bucket.
//!
//! `object_store` would not repeat a conditional upload after a broken connection, nor any request that
//! took longer than the time for retries. So it repeats nothing, and this does.

use std::time::Duration;

use object_store::Error;
use object_store::client::HttpError;
use starling_clock::Backoff;
use starling_node::io::time::Clock;
use tokio::time::error::Elapsed;

const RETRIES_MAX: u32 = 10;
/// The pauses between the attempts of a request.
const RETRY: Backoff = Backoff::new(100, 15_000);
/// Answers after which S3 asks for a retry. `object_store` tells them only in its texts.
const TRANSIENT: [&str; 9] = [
    "status code: 5",
    "status code: 408",
    "status code: 409",
    "status code: 429",
    "<Code>RequestTimeout",
    "<Code>IncompleteBody",
    "<Code>BadDigest",
    "InternalError",
    "SlowDown",
];

/// Repeats a request that fails for a transient reason, for up to `timeout` after its first
/// failure.
pub(super) async fn repeat<T>(
    timeout: Duration,
    request: impl AsyncFn() -> Result<T, Error>,
) -> Result<T, Error> {
    let (mut result, mut pauses) = (request().await, RETRY.pauses());
    let clock = Clock::start();
    for _ in 0..RETRIES_MAX {
        let left = timeout.saturating_sub(Duration::from_micros(clock.mono().0));
        if left.is_zero() || !result.as_ref().is_err_and(is_transient) {
            break;
        }
        tokio::time::sleep(pauses.next_pause().min(left)).await;
        result = request().await;
    }
    result
}

pub(super) fn is_transient(error: &Error) -> bool {
    let text = error.to_string();
    TRANSIENT.iter().any(|answer| text.contains(answer))
        || causes(error).any(|cause| cause.is::<HttpError>() || cause.is::<Elapsed>())
}

/// The text of an error with its first cause, which that of a connection leaves out.
pub(super) fn explain(error: &Error) -> String {
    let text = error.to_string();
    let cause = causes(error).last().map_or_default(ToString::to_string);
    if text.contains(&cause) { text } else { format!("{text}: {cause}") }
}

fn causes(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(error), |&cause| cause.source())
}
