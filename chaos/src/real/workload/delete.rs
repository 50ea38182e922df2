//! Keys that are constantly created and deleted, and scans over them.

use bytes::Bytes;
use starling_sim::history::Command;

use super::{Draw, Workload};

const KEYS: u32 = 80;

pub(super) struct Delete;

fn key(number: u32) -> Bytes {
    format!("d{number}").into()
}

impl Workload for Delete {
    fn draw(&mut self, draw: &mut Draw<'_>) -> Command {
        let number = draw.below(KEYS);
        match draw.below(20) {
            0..6 => draw.put(key(number)),
            6..10 => draw.delete(key(number)),
            10..18 => draw.get(key(number), None),
            _ => {
                let prefix = format!("d{}", number / 10).into();
                let (limit, level) = (1 + draw.below(40), draw.read_level());
                Command::Scan { prefix, after: None, limit, level }
            }
        }
    }

    fn keys(&self) -> Vec<Bytes> {
        (0..KEYS).map(key).collect()
    }
}
