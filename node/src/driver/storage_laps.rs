//! [`Laps`]: times the stages of one round of the writing thread. If the round is so slow that the
//! node may count as stalled, it logs where the time went.

use crate::io::repeats::Repeats;
use crate::io::time::Clock;
use starling_core::types::Instant;

/// A round that takes this many milliseconds is logged.
const SLOW_ROUND_MS: u64 = 700;

static SLOW_ROUNDS: Repeats = Repeats::new();

/// What the writing thread does in a round.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stage {
    /// Puts the results of flushes and merges into effect, and starts the next ones.
    Jobs,
    /// Waits for a flush to make room.
    Room,
    /// Waits for other threads to read the keys of a commit.
    Prefetch,
    Commit,
    Sync,
    Upkeep,
}

/// See the module documentation.
pub(super) struct Laps {
    clock: Clock,
    last: Instant,
    /// The microseconds of each [`Stage`].
    spent_us: [u64; 6],
}

impl Laps {
    pub(super) fn start(clock: Clock) -> Self {
        Self { clock, last: clock.mono(), spent_us: [0; 6] }
    }

    /// Adds the time since the previous call to `stage`.
    pub(super) fn end(&mut self, stage: Stage) {
        let now = self.clock.mono();
        self.spent_us[stage as usize] += now.0 - self.last.0;
        self.last = now;
    }

    /// Logs the round if it was slow, at most once a minute for each slowest stage. `requests`
    /// is the size of its batch.
    pub(super) fn log_if_slow(self, requests: usize) {
        let spent_ms = self.spent_us.map(|us| us / 1000);
        let slowest_stage = || (0..spent_ms.len()).max_by_key(|&stage| spent_ms[stage]);
        if spent_ms.iter().sum::<u64>() >= SLOW_ROUND_MS
            && let Some(times) = SLOW_ROUNDS.note(&slowest_stage())
        {
            let [jobs_ms, room_ms, prefetch_ms, commit_ms, sync_ms, upkeep_ms] = spent_ms;
            tracing::info!(
                requests,
                jobs_ms,
                room_ms,
                prefetch_ms,
                commit_ms,
                sync_ms,
                upkeep_ms,
                times,
                "a round of storage's writer was slow"
            );
        }
    }
}
