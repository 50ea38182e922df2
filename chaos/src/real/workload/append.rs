//! Appends events to keys, and reads their whole history: accounts, orders.

use bytes::Bytes;
use starling_sim::history::Command;

use super::{Draw, Workload};

/// Keys that are written at the same time.
const OPEN: u32 = 4;
/// Requests of one client after which it replaces one of its keys with a new one.
const ASKS_OF_KEY: u32 = 60;

#[derive(Default)]
pub(super) struct Append {
    commands: u32,
}

fn key(number: u32) -> Bytes {
    format!("a{number}").into()
}

impl Workload for Append {
    fn draw(&mut self, draw: &mut Draw<'_>) -> Command {
        self.commands += 1;
        let key = key(self.commands / ASKS_OF_KEY + draw.below(OPEN));
        match draw.below(10) {
            0..6 => draw.put(key),
            6 => draw.get(key, None),
            _ => draw.versions(key),
        }
    }

    fn keys(&self) -> Vec<Bytes> {
        // Other clients may be a little ahead.
        (0..self.commands / ASKS_OF_KEY + 2 * OPEN).map(key).collect()
    }
}
