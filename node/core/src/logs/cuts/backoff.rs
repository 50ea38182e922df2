//! [`Backoff`]: when it is this replica's turn to propose a cut of a log.
//!
//! Any home replica may propose. The first healthy one does; the others step in when events wait
//! for too long, or at once if they have ordered writes, which nobody else can propose. A replica
//! that is outbid lets its rival finish, so two replicas with ordered writes take turns.

use starling_clock::Stamp;
use starling_storage::Ballot;

use crate::base::failover::TAKEOVER_MS;
use crate::base::limits::{LOG_MESSAGE_TIMEOUT_MS, LOG_STEP_TIMEOUT_MS};
use crate::clock::instant::Instant;

/// The shortest wait after failed attempts, in milliseconds.
const RETRY_MS: u64 = 20;
/// A cut takes at most this many milliseconds, plus that many round trips, unless something fails.
/// That includes catching up, and waiting for a silent replica's report.
const CUT_MS: u64 = 50;
const CUT_ROUND_TRIPS: u64 = 8;
/// A rival has had its turn after this many cuts: the first may be the one that it has interrupted.
const RIVAL_CUTS: u64 = 2;
/// A rival that has asked for this many reports without making a cut is held back.
const RIVAL_REPORTS: u32 = 3;
/// The rounds that an attempt skips for each earlier failure, once it has been refused.
const ROUNDS_SKIPPED: u64 = 16;
/// Failed attempts double the wait for the next one up to this many times.
const DOUBLINGS_MAX: u32 = 5;

/// How long replicas wait for each other, in milliseconds. That grows with their distance.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// For a cut of a rival that has outbid this replica.
    pub(super) cut_ms: u64,
    /// For each replica that comes earlier in the order of proposers.
    pub(super) takeover_ms: u64,
}

impl Timeouts {
    pub(super) fn new(round_trip_ms: u64) -> Self {
        let cut_ms = (CUT_MS + CUT_ROUND_TRIPS * round_trip_ms).min(LOG_STEP_TIMEOUT_MS);
        Self { cut_ms, takeover_ms: TAKEOVER_MS.max(2 * cut_ms) }
    }
}

/// The turn of a replica that has outbid this one.
#[derive(Clone, Copy, Debug, Default)]
struct RivalTurn {
    until: Instant,
    /// The number of cuts in the log when the turn began, or was last extended.
    cuts: u64,
    /// The turn ends once the log has this many cuts; 0 if there has been no turn.
    last_cut: u64,
    /// How many reports the rival has asked for since `cuts` last changed.
    reports: u32,
}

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
    /// The next attempt needs a higher ballot than this one.
    pub(super) refused: Ballot,
    /// See [`super::attempt::AttemptPlan::stands_back`].
    pub(super) stands_back: bool,
    /// The end of the log here when another replica last turned out to have more.
    behind_at: Option<u64>,
    /// The number of cuts here when the reports of another replica kept all events out of a cut.
    held_back_at: Option<u64>,
    /// The last ballot of another replica since, and until when that may finish its attempt.
    rival: (Ballot, Instant),
    rival_turn: RivalTurn,
    /// The highest ballot that was noted during this wait.
    promised: Option<Ballot>,
}

impl Backoff {
    /// An attempt after `cuts` cuts has found nothing that may be cut, although events wait.
    pub(super) fn held_back(cuts: u64) -> Self {
        Self { held_back_at: Some(cuts), ..Self::default() }
    }

    /// Whether to leave the next cut to another replica, which has the `promised` ballot, at most `until` then. One that holds
    /// the log back has an ordered write, which only it can propose: outbidding it would stall both.
    /// Its cut ends the wait, even if the write has failed and the cut is empty.
    pub(super) fn yields(
        &mut self,
        now: Instant,
        until: Instant,
        promised: Ballot,
        cuts: u64,
    ) -> bool {
        if self.held_back_at != Some(cuts) {
            return false;
        }
        if self.rival.0 < promised {
            self.rival = (promised, until);
        }
        now < self.rival.1
    }

    /// A replica has joined this higher ballot. If that happens again, the rival's ballots rise while
    /// this replica waits and cannot see them, so the next attempt skips some rounds.
    pub(super) fn note_refused(&mut self, ballot: Ballot) {
        let skipped = ROUNDS_SKIPPED * u64::from(self.failures.min(DOUBLINGS_MAX));
        let round = ballot.round.saturating_add(skipped);
        self.refused = self.refused.max(Ballot { round, ..ballot });
    }

    /// Another replica has outbid this one in a log of this many cuts, and gets a turn.
    pub(super) fn note_outbid(&mut self, now: Instant, timeouts: Timeouts, cuts: u64) {
        // The rival may have to catch up first, and behind a cut link its cuts are not seen here.
        let until = now.plus_ms(2 * timeouts.cut_ms);
        self.rival_turn = RivalTurn { until, cuts, last_cut: cuts + RIVAL_CUTS, reports: 0 };
        self.since = Some(now);
    }

    /// Another replica has begun a new ballot. It gets a turn, unless it has had one since this
    /// replica's last attempt: a busy rival would otherwise keep ordered writes waiting for ever.
    pub(super) fn note_rival(&mut self, now: Instant, timeouts: Timeouts, cuts: u64) {
        if self.rival_turn.last_cut == 0 {
            self.note_outbid(now, timeouts, cuts);
        }
        self.since = Some(now);
    }

    /// The rival has asked for a report, which ends before an ordered write of this replica. If it
    /// keeps asking, it cannot make a cut before that write is in one, so its turn ends.
    pub(super) fn note_report_to_rival(&mut self, now: Instant) {
        let turn = &mut self.rival_turn;
        turn.reports += 1;
        if RIVAL_REPORTS <= turn.reports {
            turn.until = turn.until.min(now);
        }
    }

    /// This replica begins an attempt.
    pub(super) fn note_attempt(&mut self) {
        self.rival_turn = RivalTurn::default();
    }

    /// Notes a ballot that a replica has joined. Returns whether it is higher than those noted before.
    pub(super) fn note_promised(&mut self, promised: Ballot) -> bool {
        let is_new = self.promised.is_some_and(|before| before < promised);
        self.promised = self.promised.max(Some(promised));
        is_new
    }

    /// Whether it is still the turn of the replica that has outbid this one.
    pub(super) fn is_rivals_turn(&mut self, now: Instant, timeouts: Timeouts, cuts: u64) -> bool {
        let turn = &mut self.rival_turn;
        if now < turn.until && turn.cuts < cuts {
            turn.cuts = cuts;
            turn.reports = 0;
            turn.until = now.plus_ms(timeouts.cut_ms);
        }
        now < turn.until && cuts < turn.last_cut
    }

    /// The order of proposers has changed. The new first one begins at once, and the others give it
    /// time, however long they have waited for the former one.
    pub(super) fn handle_new_order(&mut self, now: Instant) {
        self.since = Some(now);
        self.failures = 0;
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

    /// Whether it is too early for an attempt of a replica that leaves `others_ms` to those before it.
    pub(super) fn is_early(&self, now: Instant, others_ms: u64) -> bool {
        let failures = self.failures.min(DOUBLINGS_MAX);
        // The first retry of the first replica is at once: it may only have lost a message.
        let wait_ms =
            if others_ms == 0 && failures < 2 { 0 } else { others_ms.max(RETRY_MS) << failures };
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
        if self.failures > 0 {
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
