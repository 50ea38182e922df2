//! [`Checks`]: schedules the rounds in which a server reads the stored settings of a queue, and the
//! stored states of some of its partitions.
//!
//! Another node may serve the same partition for a while, so the copy in memory may be stale. An
//! operation that relies on the stored state, such as handing out jobs, therefore requests a round
//! and waits for it. Rounds are numbered, and all operations that request one at about the same
//! time share it.
//!
//! Invariant: once round `n` has succeeded, everything that was requested before it began has been
//! read at some time after it was requested.

use std::collections::BTreeSet;

use starling_wire::{ErrorCode, WireError};

use crate::clock::instant::Instant;
use crate::consumers::queues::PAUSE_MS;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Checks {
    begun: u64,
    /// The number of the last round that has succeeded.
    ended: u64,
    is_wanted: bool,
    /// The partitions whose states the next round will read.
    wanted: BTreeSet<u32>,
    round: Option<Round>,
    paused_until: Instant,
    /// The most recent failure. A successful round clears it.
    pub(super) error: Option<WireError>,
}

#[derive(Debug)]
struct Round {
    partitions: BTreeSet<u32>,
    /// The number of reads that are still outstanding.
    open: usize,
    is_complete: bool,
}

impl Checks {
    /// The number of the latest round that has begun.
    pub(super) fn begun(&self) -> u64 {
        self.begun
    }

    pub(super) fn ended(&self) -> u64 {
        self.ended
    }

    /// Requests a round that reads the settings.
    pub(super) fn want_settings(&mut self) {
        self.is_wanted = true;
    }

    /// Requests a round that reads the settings and this partition's state. Returns the number of
    /// the round to wait for.
    pub(super) fn want(&mut self, partition: u32) -> u64 {
        self.is_wanted = true;
        self.wanted.insert(partition);
        self.begun + 1
    }

    /// Records that a request to the database has failed, and briefly delays the next round.
    pub(super) fn pause(&mut self, now: Instant, error: &WireError) {
        self.paused_until = now.plus_ms(PAUSE_MS);
        // Report every such failure as `Unavailable`: it is not the client's fault, and the client
        // should retry.
        let text = format!("the stored state of the queue is unavailable: {error}");
        self.error = Some(WireError::new(ErrorCode::Unavailable, text));
    }

    /// Begins a round if one is due, and returns the partitions whose states must be read along
    /// with the settings.
    ///
    /// The keys of those states contain the queue's id, so no partition is returned unless
    /// `is_id_known`.
    pub(super) fn begin(&mut self, now: Instant, is_id_known: bool) -> Option<BTreeSet<u32>> {
        if !self.is_wanted || self.round.is_some() || now < self.paused_until {
            return None;
        }
        self.begun += 1;
        self.is_wanted = false;
        let partitions =
            if is_id_known { std::mem::take(&mut self.wanted) } else { BTreeSet::new() };
        let open = partitions.len() + 1;
        self.round = Some(Round { partitions: partitions.clone(), open, is_complete: is_id_known });
        Some(partitions)
    }

    /// Records the result of one of the round's reads. If the round ends incomplete, another round
    /// is requested.
    pub(super) fn handle_read(&mut self, now: Instant, result: Result<(), WireError>) {
        let Some(round) = &mut self.round else { return };
        round.open -= 1;
        round.is_complete &= result.is_ok();
        if let Err(error) = result {
            self.pause(now, &error);
        }
        let Some(round) = self.round.take_if(|round| round.open == 0) else { return };
        if round.is_complete {
            self.ended = self.begun;
            self.error = None;
        } else {
            self.is_wanted = true;
            self.wanted.extend(round.partitions);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        (self.is_wanted && self.round.is_none()).then_some(self.paused_until)
    }
}
