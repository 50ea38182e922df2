//! Clients that do without the library: they name no epoch, set no limit for a stamp, may not say what they have
//! seen, and give up early, late or for good.
//!
//! Invariant: a retry has the request id of the first attempt, and is made only for writes whose
//! outcome is unknown.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use starling_wire::{ErrorKind, Header, Response};

use super::{Intent, reply_of};
use crate::event::Event;
use crate::history::Reply;
use crate::world::{NOBODY, World, any_of};

/// Attempts per write.
const ATTEMPTS_MAX: u8 = 4;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Careless {
    /// Whether it sends what it has seen.
    sends_observed: bool,
    /// The operation in flight.
    pub(super) current: Option<(usize, Intent)>,
    /// The write to repeat, and the number of that attempt.
    again: Option<(Intent, u8)>,
}

impl Careless {
    pub(super) fn new(random: &mut ChaCha8Rng) -> Self {
        Self { sends_observed: random.random(), ..Self::default() }
    }

    pub(super) fn awaits(&self, operation: usize) -> bool {
        self.current.as_ref().is_some_and(|(current, _)| *current == operation)
    }
}

impl World {
    /// Repeats a write at any node, if one waits for that.
    pub(super) fn repeat_carelessly(&mut self, slot: usize) -> bool {
        let again = self.clients.sessions[slot].careless.again.take();
        let Some((intent, attempt)) = again else { return false };
        let coordinator = any_of(&self.in_service, &mut self.clients.random);
        self.ask_carelessly(slot, Intent { coordinator, ..intent }, attempt);
        true
    }

    pub(super) fn ask_carelessly(&mut self, slot: usize, intent: Intent, attempt: u8) {
        let (request, timeout_ms) = (intent.request, self.clients.draw_timeout_ms());
        let client = &self.clients.sessions[slot];
        let observed = if client.careless.sends_observed { client.session.observed() } else { 0 };
        let header = Header { request, attempt, timeout_ms, epoch: 0, observed, until: 0 };
        let operation = self.send_attempt(&intent, intent.coordinator, header);
        // Some clients vanish, and some give up before the timeout that they sent.
        let wait_us = match self.clients.random.random_range(0..300) {
            0 => self.clients.random.random_range(0..3_000),
            1..4 => u64::from(timeout_ms) * 300,
            _ if self.nodes[intent.coordinator].running.is_none() => self.network.way(0) * 2,
            _ => u64::from(timeout_ms) * 1000 + 200_000,
        };
        self.clients.sessions[slot].careless.current = Some((operation, intent));
        self.wake_client_at(slot, self.now_us + wait_us);
    }

    /// The attempt in flight has this answer, or is given up.
    pub(super) fn end_careless_attempt(&mut self, slot: usize, response: Option<Response>) {
        let client = &mut self.clients.sessions[slot];
        let (operation, intent) = client.careless.current.take().expect("one is in flight");
        if let Some(response) = response {
            client.session.observe_response(&response);
            self.record_reply(operation, reply_of(response));
        }
        let record = &self.history.operations[operation];
        let is_unknown =
            matches!(record.reply, Reply::None | Reply::Error { kind: ErrorKind::Unknown, .. });
        let (attempt, chance) = (record.attempt + 1, self.clients.random.random_range(0..100));
        if is_unknown && intent.is_write() && attempt < ATTEMPTS_MAX && chance < 60 {
            self.clients.sessions[slot].careless.again = Some((intent, attempt));
            let after_us = self.clients.random.random_range(1_000..300_000);
            return self.at(after_us, NOBODY, Event::ClientActs(slot));
        }
        if is_unknown && chance < 90 {
            self.clients.replace(slot);
        }
        self.client_goes_on(slot, Some(operation));
    }
}
