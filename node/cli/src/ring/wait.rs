//! Follows a change of the ring to its end.
//!
//! Invariant: it ends only with a ring that has settled, with an error that would not pass, or when it
//! is interrupted. Nodes may exit and restart meanwhile, the one that it asks included.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use starling_client::{Client, ErrorKind, RingStatus};
use starling_node::io::time::Clock;

use super::text;
use crate::Failure;
use crate::client::interrupt;
use crate::output::Out;

/// Pause between two looks.
const POLL: Duration = Duration::from_millis(200);
/// Without a terminal, progress is a line this often, in milliseconds.
const LINE_INTERVAL_MS: u64 = 10_000;

/// Waits until nothing is left to do, in `epoch` or a later one.
pub(super) async fn settle(client: &Client, out: Out, epoch: u64) -> Result<RingStatus, Failure> {
    let bar = if out.shows_progress() { ProgressBar::new(1) } else { ProgressBar::hidden() };
    bar.set_style(ProgressStyle::with_template("{bar:30} {wide_msg}").expect("it is valid"));
    let ended = tokio::select! {
        ended = follow(client, out, epoch, &bar) => ended,
        () = interrupt() => {
            let what = "no longer waiting; the change goes on until `starling ring cancel`";
            Err(Failure::Interrupted(what.to_owned()))
        }
    };
    bar.finish_and_clear();
    ended
}

async fn follow(
    client: &Client,
    out: Out,
    epoch: u64,
    bar: &ProgressBar,
) -> Result<RingStatus, Failure> {
    let (ring, clock) = (client.ring(), Clock::start());
    let mut told = clock.mono();
    loop {
        let line = match ring.status().await {
            Ok(status) if status.is_settled && epoch <= status.epoch => return Ok(status),
            Ok(status) => {
                bar.set_length(status.bytes.max(1));
                bar.set_position(status.bytes.saturating_sub(status.bytes_left));
                text::progress(&status)
            }
            Err(error) if error.kind() == ErrorKind::ChangeRequest => return Err(error.into()),
            Err(error) => format!("no node answers: {error}"),
        };
        if out.shows_progress() {
            bar.set_message(line);
        } else if LINE_INTERVAL_MS <= clock.mono().since_ms(told) {
            told = clock.mono();
            out.complain(&line);
        }
        tokio::time::sleep(POLL).await;
    }
}
