//! [`Backoff`]: when it is this replica's turn to propose a cut of a log.
//!
//! Any home replica may propose. The first fit one does; the others step in when events wait
//! for too long.

use starling_clock::Stamp;
use starling_storage::Ballot;

use crate::base::limits::{LOG_MESSAGE_TIMEOUT_MS, LOG_STEP_TIMEOUT_MS};
use crate::clock::instant::Instant;

/// The shortest wait after failed attempts, in milliseconds.
const RETRY_MS: u64 = 20;
/// A home replica waits this long for each one before it to propose a cut, in milliseconds.
const TAKEOVER_MS: u64 = 200;
/// Failed attempts double the wait for the next one up to this many times.
const DOUBLINGS_MAX: u32 = 5;

/// Why a log with pending events has no attempt.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backoff {
    /// Its oldest pending event, or the end of the log if only its watermark is awaited.
    pub(super) oldest: Stamp,
    pub(super) has_events: bool,
    /// The number of cuts when `oldest` last changed.
    cuts: Option<u64>,
    /// When the wait for the next attempt began; `None` if there is no need to wait.
    since: Option<Instant>,
    /// Failed attempts in a row, less one for each time that another replica made progress.
    failures: u32,
    /// The highest ballot that another replica has told.
    pub(super) refused: Ballot,
    /// See [`super::attempt::AttemptPlan::stands_back`].
    pub(super) stands_back: bool,
    /// The end of the log here when another replica last turned out to have more.
    behind_at: Option<u64>,
    /// The number of cuts here when the reports of another replica kept all events out of a cut.
    held_back_at: Option<u64>,
    /// The last ballot of another replica since, and until when that may finish its attempt.
    rival: (Ballot, Instant),
}

impl Backoff {
    /// An attempt after `cuts` cuts has found nothing that may be cut, although events wait.
    pub(super) fn held_back(cuts: u64) -> Self {
        Self { held_back_at: Some(cuts), ..Self::default() }
    }

    /// Whether to leave the next cut to another replica, which has the `promised` ballot. One that holds
    /// the log back has an ordered write, which only it can propose: outbidding it would stall both.
    /// Its cut ends the wait, even if the write has failed and the cut is empty.
    pub(super) fn yields(&mut self, now: Instant, promised: Ballot, cuts: u64) -> bool {
        if self.held_back_at != Some(cuts) {
            return false;
        }
        if self.rival.0 < promised {
            self.rival = (promised, now.plus_ms(TAKEOVER_MS));
        }
        now < self.rival.1
    }

    /// Restarts the wait if a cut has taken what was oldest. Without a cut nobody has made
    /// progress: an ordered write has only arrived, or run out of time.
    pub(super) fn note_oldest(&mut self, now: Instant, oldest: Stamp, cuts: u64) {
        let is_new = std::mem::replace(&mut self.oldest, oldest) != oldest || self.cuts.is_none();
        if is_new && self.cuts.replace(cuts) != Some(cuts) {
            self.since = Some(now);
            self.failures = self.failures.min(DOUBLINGS_MAX).saturating_sub(1);
        }
    }

    /// Whether it is too early for an attempt of the home replica that has `turn` others before it.
    pub(super) fn is_early(&self, now: Instant, turn: u64) -> bool {
        let failures = self.failures.min(DOUBLINGS_MAX);
        // The first retry of the first replica is at once: it was outvoted, or lost a message.
        let wait_ms = if turn == 0 && failures < 2 {
            0
        } else {
            (TAKEOVER_MS * turn).max(RETRY_MS) << failures
        };
        self.since.is_some_and(|since| now < since.plus_ms(wait_ms))
    }

    /// How long the next attempt may take, in milliseconds.
    pub(super) fn timeout_ms(&self) -> u64 {
        (LOG_STEP_TIMEOUT_MS << self.failures.min(DOUBLINGS_MAX)).min(LOG_MESSAGE_TIMEOUT_MS)
    }

    /// An attempt has failed. Returns the number of failures in a row.
    pub(super) fn fail(&mut self, now: Instant) -> u32 {
        self.failures += 1;
        self.since = Some(now);
        self.failures
    }

    /// Another replica has more than the `next` events here. One that cannot catch up, as on a full
    /// disk, must not keep outbidding those that can make cuts.
    pub(super) fn note_behind(&mut self, now: Instant, next: u64) {
        if self.behind_at.replace(next) == Some(next) {
            self.fail(now);
        }
    }

    /// A node is back. Attempts may have failed for lack of it, so the next ones need not wait. Nor
    /// do those failures count any more: the node may take a moment before it votes.
    pub(super) fn handle_reachable(&mut self) {
        if 0 < self.failures {
            (self.since, self.failures) = (None, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found by the simulator: clients that kept trying put off the next attempt for ever.
    #[test]
    fn only_progress_puts_off_the_next_attempt() {
        let stamp = crate::local::replica::testing::stamp;
        let mut backoff = Backoff::default();
        backoff.note_oldest(Instant(1), stamp(10), 3);
        backoff.failures = DOUBLINGS_MAX;
        backoff.note_oldest(Instant(2), stamp(20), 3);
        assert_eq!((backoff.since, backoff.failures), (Some(Instant(1)), DOUBLINGS_MAX));
        backoff.note_oldest(Instant(3), stamp(20), 4);
        assert_eq!(backoff.since, Some(Instant(1)), "that cut has left it out");
        backoff.note_oldest(Instant(4), stamp(30), 5);
        assert_eq!((backoff.since, backoff.failures), (Some(Instant(4)), DOUBLINGS_MAX - 1));
    }
}
