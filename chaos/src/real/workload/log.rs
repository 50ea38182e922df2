//! Writes at quorum, for the consumers of the partitions' logs (`consumers.rs`).

use bytes::Bytes;
use starling_sim::history::Command;
use starling_storage::Action;

use super::{Draw, Workload};

/// Keys that are written at the same time.
const OPEN: u32 = 8;
/// Requests of one client after which it replaces one of its keys with a new one.
const ASKS_OF_KEY: u32 = 20;

#[derive(Default)]
pub(super) struct Log {
    commands: u32,
}

fn key(number: u32) -> Bytes {
    format!("l{number}").into()
}

impl Workload for Log {
    fn draw(&mut self, draw: &mut Draw<'_>) -> Command {
        self.commands += 1;
        let key = key(self.commands / ASKS_OF_KEY + draw.below(OPEN));
        let (action, payload) = match draw.below(10) {
            0 => (Action::Delete, Bytes::new()),
            _ => (Action::Put, draw.payload()),
        };
        Command::Write { key, action, payload, level: None, durability: None, condition: None }
    }

    fn keys(&self) -> Vec<Bytes> {
        // Other clients may be a little ahead.
        (0..self.commands / ASKS_OF_KEY + 2 * OPEN).map(key).collect()
    }
}
