//! Appends several events at a time to the keys of a conditional-only keyspace, and reads them: an
//! event store.

use bytes::Bytes;
use starling_sim::history::Command;
use starling_storage::Action;
use starling_wire::Expectation;

use super::{Draw, Workload};

/// Keys that are written at the same time.
const OPEN: u32 = 4;
/// Requests of one client after which it replaces one of its keys with a new one.
const ASKS_OF_KEY: u32 = 30;

#[derive(Default)]
pub(super) struct Streams {
    commands: u32,
}

fn key(number: u32) -> Bytes {
    format!("s{number}").into()
}

fn append(key: Bytes, draw: &mut Draw<'_>) -> Command {
    // Requests do not depend on answers, so a revision is a guess.
    let expected = match draw.below(8) {
        0 => Expectation::Absent,
        1 | 2 => Expectation::Revision(draw.below(8).into()),
        _ => Expectation::Any,
    };
    let most = if draw.below(100) == 0 { 300 } else { 5 };
    let count = 1 + draw.below(most);
    let event = |at: u32| (Action::Put, [&draw.payload()[..], &at.to_be_bytes()].concat().into());
    Command::Append { key, expected, events: (0..count).map(event).collect() }
}

impl Workload for Streams {
    fn draw(&mut self, draw: &mut Draw<'_>) -> Command {
        self.commands += 1;
        let key = key(self.commands / ASKS_OF_KEY + draw.below(OPEN));
        match draw.below(20) {
            0..10 => append(key, draw),
            10..14 => draw.get(key, None),
            14 => Command::Scan { prefix: key, after: None, limit: 100, level: draw.read_level() },
            _ => draw.versions(key),
        }
    }

    fn keys(&self) -> Vec<Bytes> {
        // Other clients may be a little ahead.
        (0..self.commands / ASKS_OF_KEY + 2 * OPEN).map(key).collect()
    }
}
