//! The requests of clients to real nodes: one workload per file, each with its own keyspace.
//!
//! To add one, write a file with a type that implements `Workload`, and add a [`WorkloadKind`].
//!
//! Invariants:
//!
//! - Requests depend only on the seed and on stamps that were seen.
//! - Payloads are unique in a run.
//! - The versions of a key fit on one page.

mod append;
mod delete;
mod log;
mod register;
mod streams;

use bytes::Bytes;
use clap::ValueEnum;
use rand::{Rng, RngExt};
use rand_chacha::ChaCha8Rng;
use starling_client::KeyspaceDefinition;
use starling_clock::Stamp;
use starling_sim::accounts::SEPARATOR;
use starling_sim::history::Command;
use starling_storage::Action;
use starling_wire::{Durability, KeyspaceSettings, Level};

use super::kafka;

/// Longest payload, in bytes, except for one in a thousand.
const PAYLOAD_SIZE: usize = 120;
/// Longest payload of all, in bytes.
const PAYLOAD_SIZE_MAX: usize = 40_000;

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum WorkloadKind {
    /// Keys that are overwritten and read, also as of earlier times.
    Register,
    /// Keys whose history is appended to and read.
    Append,
    /// Keys that get several events at a time, all or none. Needs data format 3.
    Streams,
    /// Keys that are created and deleted, and scans over them.
    Delete,
    /// Writes that consumers follow through the logs of the partitions.
    Log,
    /// Writes that the members of a consumer group process.
    Groups,
    /// Records that clients of Kafka's protocol produce to a topic, and consume. Needs data format 3.
    Kafka,
    /// Appends of several keys that keep their sum, and scans of them. Needs data format 3.
    Transfers,
}

impl WorkloadKind {
    /// Its name on the command line, and that of its keyspace.
    pub fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Append => "append",
            Self::Streams => "streams",
            Self::Delete => "delete",
            Self::Log => "log",
            Self::Groups => "groups",
            Self::Kafka => "kafka",
            Self::Transfers => "transfers",
        }
    }

    /// Whether it has clients of its own, whose requests are not among the operations of a history.
    pub(super) fn has_own_clients(self) -> bool {
        matches!(self, Self::Kafka | Self::Transfers)
    }

    /// The requests of one client.
    pub(super) fn client(self) -> Box<dyn Workload> {
        match self {
            Self::Register => Box::new(register::Register),
            Self::Append => Box::new(append::Append::default()),
            Self::Streams => Box::new(streams::Streams::default()),
            Self::Delete => Box::new(delete::Delete),
            // The last two have clients of their own.
            Self::Log | Self::Groups | Self::Kafka | Self::Transfers => {
                Box::new(log::Log::default())
            }
        }
    }

    /// Its keyspace, in a cluster of `nodes` nodes.
    pub(super) fn keyspace(self, name: String, nodes: usize) -> KeyspaceDefinition {
        let most = u8::try_from(nodes.min(5)).expect("at most 5");
        // An even number of replicas is a special case: half of them is no majority.
        let replication = if self == Self::Delete { most.min(4) } else { most.min(3) };
        let partitions = if self == Self::Kafka { kafka::PARTITIONS } else { 0 };
        let conditional_only = self == Self::Streams;
        let settings = KeyspaceSettings { conditional_only, ..KeyspaceSettings::default() };
        let keyspace = KeyspaceDefinition::new(KeyspaceSettings {
            name: name.into(),
            replication,
            partitions,
            ..settings
        });
        match self {
            Self::Kafka => keyspace.topic(),
            Self::Transfers => keyspace.with_key_separator(SEPARATOR),
            _ => keyspace,
        }
    }
}

/// The requests of one client to one workload.
pub(super) trait Workload {
    /// Draws the next request.
    fn draw(&mut self, draw: &mut Draw<'_>) -> Command;

    /// All keys that any client may have written by now, for the final reads.
    fn keys(&self) -> Vec<Bytes>;
}

/// What requests are drawn from.
pub(super) struct Draw<'a> {
    pub(super) random: &'a mut ChaCha8Rng,
    /// Makes the payload unique.
    pub(super) tag: String,
    /// A stamp that this client has seen.
    pub(super) seen: Option<Stamp>,
}

impl Draw<'_> {
    fn below(&mut self, bound: u32) -> u32 {
        self.random.random_range(0..bound)
    }

    fn put(&mut self, key: Bytes) -> Command {
        let payload = self.payload();
        self.write(key, Action::Put, payload)
    }

    fn payload(&mut self) -> Bytes {
        let size = match self.below(1000) {
            0 => self.random.random_range(0..PAYLOAD_SIZE_MAX),
            _ => self.random.random_range(0..PAYLOAD_SIZE),
        };
        let mut filling = vec![0; size];
        self.random.fill_bytes(&mut filling);
        [self.tag.as_bytes(), b".", &filling].concat().into()
    }

    fn delete(&mut self, key: Bytes) -> Command {
        self.write(key, Action::Delete, Bytes::new())
    }

    fn write(&mut self, key: Bytes, action: Action, payload: Bytes) -> Command {
        let level = match self.below(20) {
            0 => Some(Level::One),
            1 => Some(Level::All),
            2 => Some(Level::Any),
            _ => None,
        };
        let durability = (self.below(20) == 0).then_some(Durability::Interval);
        Command::Write { key, action, payload, level, durability, condition: None }
    }

    fn get(&mut self, key: Bytes, at: Option<Stamp>) -> Command {
        let level = self.read_level();
        Command::Get { key, at, level }
    }

    fn versions(&mut self, key: Bytes) -> Command {
        let level = self.read_level();
        Command::Versions { key, from: Stamp::ZERO, limit: u32::MAX, level }
    }

    fn read_level(&mut self) -> Option<Level> {
        match self.below(20) {
            0 | 1 => Some(Level::One),
            2 => Some(Level::All),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn one_seed_asks_the_same_and_payloads_are_unique() {
        for kind in WorkloadKind::value_variants() {
            let draw = |seed| {
                let mut random = ChaCha8Rng::seed_from_u64(seed);
                let mut workload = kind.client();
                let one = |number| {
                    let (tag, seen) = (format!("1-{number}"), None);
                    let mut draw = Draw { random: &mut random, tag, seen };
                    workload.draw(&mut draw)
                };
                let commands: Vec<Command> = (0..3_000).map(one).collect();
                (commands, workload.keys())
            };
            assert_eq!(draw(1), draw(1));
            let (commands, keys) = draw(2);
            let mut payloads = BTreeSet::new();
            for command in commands {
                let (key, events) = match command {
                    Command::Write { key, action, payload, .. } => (key, vec![(action, payload)]),
                    Command::Append { key, events, .. } => (key, events),
                    _ => continue,
                };
                assert!(keys.contains(&key), "{key:?}");
                for (action, payload) in events {
                    assert!(action == Action::Delete || payloads.insert(payload));
                }
            }
            assert!(500 < payloads.len());
        }
    }
}
