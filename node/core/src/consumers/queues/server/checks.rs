//! [`Checks`]: the rounds in which a node reads the stored settings of a queue, and the states of
//! some of its partitions.
//!
//! Another node may serve the same partition for a while. So whoever relies on the stored state, as
//! a hand-out of jobs does, waits for a round that begins later. All who wait share that round.
//!
//! Invariant: once round `n` has ended, all that was wanted before it began has been read since it
//! was wanted.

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
    /// The partitions for the next round.
    wanted: BTreeSet<u32>,
    round: Option<Round>,
    paused_until: Instant,
    /// The last failure since a round has succeeded.
    pub(super) error: Option<WireError>,
}

#[derive(Debug)]
struct Round {
    partitions: BTreeSet<u32>,
    /// The reads without an answer.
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

    /// Asks for a round that reads the settings.
    pub(super) fn want_settings(&mut self) {
        self.is_wanted = true;
    }

    /// Asks for a round that also reads a partition, and returns its number.
    pub(super) fn want(&mut self, partition: u32) -> u64 {
        self.is_wanted = true;
        self.wanted.insert(partition);
        self.begun + 1
    }

    /// Notes that the database has failed, and lets the next round wait a little.
    pub(super) fn pause(&mut self, now: Instant, error: &WireError) {
        self.paused_until = now.plus_ms(PAUSE_MS);
        // Whatever its code, the failure is not the fault of the client, which should try again.
        let text = format!("the stored state of the queue is unavailable: {error}");
        self.error = Some(WireError::new(ErrorCode::Unavailable, text));
    }

    /// Begins a round if one is due, and returns the partitions to read beside the settings. Their
    /// keys have the queue's id, so none is read unless `is_id_known`.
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

    /// One read of the round has ended.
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
