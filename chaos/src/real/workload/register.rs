//! Keys that are overwritten and read.

use bytes::Bytes;
use starling_sim::history::Command;

use super::{Draw, Workload};

/// Few, so that clients use the same ones.
const KEYS: u32 = 60;

pub(super) struct Register;

fn key(number: u32) -> Bytes {
    format!("r{number}").into()
}

impl Workload for Register {
    fn draw(&mut self, draw: &mut Draw<'_>) -> Command {
        // The smaller of two draws: some keys are used more than others.
        let key = key(draw.below(KEYS).min(draw.below(KEYS)));
        match draw.below(20) {
            0..9 => draw.put(key),
            9 => {
                let seen = draw.seen;
                draw.get(key, seen)
            }
            _ => draw.get(key, None),
        }
    }

    fn keys(&self) -> Vec<Bytes> {
        (0..KEYS).map(key).collect()
    }
}
