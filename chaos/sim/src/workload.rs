//! [`Workload`]: the requests of clients, drawn from a seed.
//!
//! Invariants:
//!
//! - The same seed gives the same requests in the same order.
//! - Payloads of puts are unique: they begin with the number of the request.
//! - Keyspaces are numbers here: 0 gets half of the requests, the others share the rest.
//! - Keys are skewed: the first keys get most of the requests, and a hot key gets what
//!   [`Workload::set_hot`] says.
//!
//! It knows nothing about nodes or time.

use bytes::Bytes;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::Stamp;
use starling_storage::Action;
use starling_wire::{Durability, Level};

use crate::history::Command;

/// Longest payload, in bytes.
const PAYLOAD_SIZE_MAX: usize = 20_000;

/// How frequent each kind of request is.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// Number of keys.
    pub keys: u64,
    /// Puts per thousand requests.
    pub puts: u32,
    /// Deletes per thousand requests.
    pub deletes: u32,
    /// Reads of versions per thousand requests.
    pub versions: u32,
    /// Scans per thousand requests; the rest are gets.
    pub scans: u32,
    /// Requests with a level of their own, per thousand.
    pub levels: u32,
}

impl Mix {
    /// Draws a mix.
    pub fn draw(random: &mut ChaCha8Rng) -> Self {
        Self {
            keys: random.random_range(40..2_000),
            puts: random.random_range(250..550),
            deletes: random.random_range(10..120),
            versions: random.random_range(10..50),
            scans: random.random_range(1..10),
            levels: random.random_range(50..500),
        }
    }
}

/// Draws requests.
#[derive(Clone, Debug)]
pub struct Workload {
    random: ChaCha8Rng,
    mix: Mix,
    /// The hot key, and its requests per thousand.
    hot: Option<(u64, u32)>,
    next: u64,
}

impl Workload {
    /// A workload with this seed and mix.
    pub fn new(seed: u64, mix: Mix) -> Self {
        Self { random: ChaCha8Rng::seed_from_u64(seed), mix, hot: None, next: 0 }
    }

    /// Sets the hot key by its number, and its requests per thousand.
    pub fn set_hot(&mut self, hot: Option<(u64, u32)>) {
        self.hot = hot;
    }

    /// All keys that requests may use.
    pub fn keys(&self) -> impl Iterator<Item = Bytes> {
        (0..self.mix.keys).map(key_of)
    }

    /// Draws the next request, and which of `keyspaces` keyspaces it goes to.
    ///
    /// # Panics
    /// If `keyspaces` is 0.
    pub fn draw(&mut self, keyspaces: usize) -> (usize, Command) {
        self.next += 1;
        let keyspace = if self.random.random_range(0..2) == 0 {
            self.random.random_range(0..keyspaces)
        } else {
            0
        };
        let key = self.draw_key();
        let named = self.random.random_range(0..1000) < self.mix.levels;
        let kind = self.random.random_range(0..1000);
        let Mix { puts, deletes, versions, scans, .. } = self.mix;
        let command = if kind < puts + deletes {
            let action = if kind < puts { Action::Put } else { Action::Delete };
            let payload = if kind < puts { self.draw_payload() } else { Bytes::new() };
            let level = named.then(|| self.draw_write_level());
            let durability = self.draw_durability();
            Command::Write { key, action, payload, level, durability, condition: None }
        } else {
            let level = named.then(|| self.draw_read_level());
            if kind < puts + deletes + versions {
                let limit = self.random.random_range(1..30);
                Command::Versions { key, from: Stamp::ZERO, limit, level }
            } else if kind < puts + deletes + versions + scans {
                let prefix = self.draw_prefix();
                let limit = self.random.random_range(1..40);
                Command::Scan { prefix, after: None, limit, level }
            } else {
                Command::Get { key, at: None, level }
            }
        };
        (keyspace, command)
    }

    fn draw_key(&mut self) -> Bytes {
        if let Some((hot, per_mille)) = self.hot
            && self.random.random_range(0..1000) < per_mille
        {
            return key_of(hot % self.mix.keys);
        }
        // The cube of a uniform draw: a tenth of the keys gets nearly half of the requests.
        // Integers give the same result on every machine.
        let chance = u128::from(self.random.random_range(0..1_u64 << 20));
        let place = (chance * chance * chance * u128::from(self.mix.keys)) >> 60;
        key_of(u64::try_from(place).expect("below the count of keys"))
    }

    fn draw_prefix(&mut self) -> Bytes {
        match self.random.random_range(0..4) {
            0 => Bytes::new(),
            1 => Bytes::from_static(b"k"),
            2 => Bytes::from(format!("k{}", self.random.random_range(1..10))),
            _ => Bytes::from(format!("k{}", self.random.random_range(1..100))),
        }
    }

    fn draw_payload(&mut self) -> Bytes {
        let mut payload = format!("v{}.", self.next).into_bytes();
        let size = match self.random.random_range(0..1000) {
            0..950 => self.random.random_range(0..100),
            950..998 => self.random.random_range(100..1_500),
            _ => self.random.random_range(1_500..PAYLOAD_SIZE_MAX),
        };
        let mut filling = vec![0; size];
        self.random.fill_bytes(&mut filling);
        payload.extend_from_slice(&filling);
        payload.into()
    }

    fn draw_write_level(&mut self) -> Level {
        match self.random.random_range(0..10) {
            0..2 => Level::One,
            2 => Level::Two,
            3..5 => Level::Quorum,
            5..7 => Level::All,
            7 => Level::Count(1),
            _ => Level::Any,
        }
    }

    fn draw_read_level(&mut self) -> Level {
        match self.random.random_range(0..8) {
            0..3 => Level::One,
            3 => Level::Two,
            4..6 => Level::Quorum,
            6 => Level::All,
            _ => Level::Count(1),
        }
    }

    fn draw_durability(&mut self) -> Option<Durability> {
        match self.random.random_range(0..20) {
            0 => Some(Durability::Interval),
            1 => Some(Durability::Sync),
            _ => None,
        }
    }
}

/// The key with this number.
pub fn key_of(number: u64) -> Bytes {
    Bytes::from(format!("k{number}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_gives_the_same_asks_and_payloads_are_unique() {
        let mix = Mix { keys: 50, puts: 500, deletes: 50, versions: 50, scans: 10, levels: 300 };
        let draw = |seed| {
            let mut workload = Workload::new(seed, mix);
            (0..2_000).map(|_| workload.draw(2)).collect::<Vec<_>>()
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        let commands = draw(3);
        let payloads = commands.iter().filter_map(|(_, command)| match command {
            Command::Write { payload, action: Action::Put, .. } => Some(payload.clone()),
            _ => None,
        });
        let payloads: Vec<Bytes> = payloads.collect();
        let unique: std::collections::BTreeSet<_> = payloads.iter().collect();
        assert_eq!(unique.len(), payloads.len());
    }

    #[test]
    fn a_hot_key_gets_its_share() {
        let mix = Mix { keys: 500, puts: 500, deletes: 0, versions: 0, scans: 0, levels: 0 };
        let mut workload = Workload::new(1, mix);
        workload.set_hot(Some((7, 800)));
        let hot = (0..1_000).filter(|_| match workload.draw(1).1 {
            Command::Write { key, .. } | Command::Get { key, .. } => key == key_of(7),
            _ => false,
        });
        assert!((750..900).contains(&hot.count()));
    }
}
