//! The keyspaces of a run: drawn from the seed; some exist from the start, and clients create the
//! others during the run.
//!
//! Invariants:
//!
//! - `default` comes first and always exists. Clients that recreate a keyspace ask for the settings
//!   that it began with; only `operator.rs` changes them.
//! - Every keyspace that clients may create is in the history from the start, with the settings
//!   that checkers need. Its id follows when it is created.
//! - Half of the runs have one more, [`SHED`], which clients keep dropping and recreating. Writes
//!   to it may be lost, but nothing dropped may come back.

use std::collections::BTreeMap;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use starling_clock::Stamp;
use starling_core::groups::records;
use starling_core::keyspaces::{DEFAULT_KEYSPACE, KeyspaceSpec, Keyspaces};
use starling_ring::Epoch;
use starling_storage::KeyspaceId;
use starling_wire::{Durability, KeyspaceSettings, Level, LogRetention};

use super::world::World;
use crate::history::{History, KeyspaceFacts, Sides};

/// Drawn keyspaces beside `default`.
const DRAWN_MAX: usize = 3;

/// The keyspace that is dropped and recreated.
pub(super) const SHED: &str = "shed";

/// The conditional-only keyspace of runs with appends.
pub(super) const STREAMS: &str = "streams";

/// The names of the drawn keyspaces begin with this.
const MADE: &str = "made-";

/// Whether this is one of the drawn keyspaces, which stay once they are created.
pub(super) fn is_made(name: &str) -> bool {
    name.starts_with(MADE)
}

/// How long a keyspace keeps its logs, and how many bytes of each.
pub(super) fn draw_log_retention(random: &mut ChaCha8Rng) -> (LogRetention, Option<u64>) {
    match random.random_range(0..6) {
        0..2 => (LogRetention::Forever, None),
        2 => (LogRetention::AgeMs(1_000 << random.random_range(0..6)), None),
        3 => (LogRetention::Forever, Some(1 << random.random_range(10..16))),
        _ => (LogRetention::Node, None),
    }
}

/// Settings of [`SHED`], if the run has it.
pub(super) fn draw_shed(random: &mut ChaCha8Rng, nodes: usize) -> Option<KeyspaceSettings> {
    let settings = draw_one(random, nodes, SHED.to_owned());
    (random.random_range(0..2) == 0).then_some(settings)
}

/// Settings of [`STREAMS`]. Appends to other keyspaces meet other numbers of replicas.
pub(super) fn draw_streams(random: &mut ChaCha8Rng, nodes: usize) -> KeyspaceSettings {
    let replication = u8::try_from(nodes.min(3)).expect("at most 3");
    KeyspaceSettings {
        replication,
        conditional_only: true,
        ..draw_one(random, nodes, STREAMS.to_owned())
    }
}

/// Keyspaces that exist without being created.
pub(super) fn built_in(nodes: usize) -> Vec<KeyspaceSettings> {
    Keyspaces::new(nodes).iter().map(|it| it.settings.to_settings()).collect()
}

/// `default`, and the keyspaces that clients create.
pub(super) fn draw(random: &mut ChaCha8Rng, nodes: usize) -> Vec<KeyspaceSettings> {
    let mut drawn = built_in(nodes);
    for number in 0..random.random_range(0..=DRAWN_MAX) {
        drawn.push(draw_one(random, nodes, format!("{MADE}{number}")));
    }
    drawn
}

fn draw_one(random: &mut ChaCha8Rng, nodes: usize, name: String) -> KeyspaceSettings {
    let possible: Vec<u8> =
        [1, 1, 2, 3, 3, 5].into_iter().filter(|&n| usize::from(n) <= nodes).collect();
    let replication = possible[random.random_range(0..possible.len())];
    let write_level = match random.random_range(0..8) {
        0..3 => Level::Any,
        3 => Level::One,
        4 => Level::All,
        _ => Level::Quorum,
    };
    let read_level = match random.random_range(0..6) {
        0 => Level::One,
        1 => Level::All,
        _ => Level::Quorum,
    };
    let durability =
        if random.random_range(0..3) == 0 { Durability::Interval } else { Durability::Sync };
    let (versions, age_ms) = match random.random_range(0..6) {
        0 => (Some(1 << random.random_range(0..4)), None),
        1 => (None, Some(random.random_range(200..8_000))),
        2 => (Some(1 << random.random_range(0..6)), Some(random.random_range(200..8_000))),
        _ => (None, None),
    };
    let (log_retention, log_bytes) = draw_log_retention(random);
    KeyspaceSettings {
        name: name.into(),
        replication,
        partitions: 1 << random.random_range(2..=4),
        write_level,
        read_level,
        durability,
        history_versions_max: versions,
        history_age_ms_max: age_ms,
        conditional_only: false,
        log_bytes,
        log_retention,
    }
}

/// The keyspace that nodes create for consumer groups.
pub(super) fn of_groups(nodes: usize) -> KeyspaceSettings {
    let spec = KeyspaceSpec::from(records::keyspace()).complete(nodes);
    spec.expect("these are the defaults").to_settings()
}

/// What checkers know about the keyspaces.
pub(super) fn facts(epoch: &Epoch, all: &[KeyspaceSettings]) -> BTreeMap<String, KeyspaceFacts> {
    all.iter().map(|settings| (settings.name.0.clone(), facts_of(epoch, settings))).collect()
}

fn facts_of(epoch: &Epoch, settings: &KeyspaceSettings) -> KeyspaceFacts {
    // The id of a keyspace that is as old as the cluster; other ids are noted on creation.
    KeyspaceFacts::new(epoch, settings, KeyspaceId::of(&settings.name, Stamp::ZERO))
}

impl World {
    /// Adds ids and replicas of keyspaces that this node knows and the history lacks.
    pub(super) fn note_keyspaces(&mut self, node: usize) {
        let Some(running) = self.nodes[node].running.as_ref() else { return };
        let known = running.core.keyspaces();
        if let Some(shed) = known.get(SHED) {
            self.history.dropped.entry(shed.id).or_insert_with(|| SHED.to_owned());
        }
        let History { keyspaces, rings, .. } = &mut self.history;
        self.unnoted.retain(|name| {
            let made = known.get(name);
            if let (Some(made), Some(facts)) = (made, keyspaces.get_mut(name)) {
                facts.id = made.id;
                if made.is_topic() {
                    // The nodes choose the bounds of a topic's history.
                    facts.retention.age_ms_max = made.settings.history_age_ms_max;
                }
                let first = &mut rings.entry(1).or_default().sides;
                first.remove(name);
                // Later epochs are recorded with their keyspaces. The nodes choose the number of
                // replicas of their own keyspaces.
                if known.ring().is_none() {
                    let placed =
                        facts_of(running.core.cluster().epoch(), &made.settings.to_settings());
                    (facts.replication, facts.homes) = (placed.replication, placed.homes);
                    let sides =
                        facts.homes.iter().map(|it| Sides { old: it.clone(), new: it.clone() });
                    first.insert(name.clone(), sides.collect());
                }
            }
            made.is_none()
        });
    }
}

/// Whether the keyspace exists without being created.
pub(super) fn is_built_in(settings: &KeyspaceSettings) -> bool {
    settings.name.as_str() == DEFAULT_KEYSPACE
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn what_is_drawn_can_be_made() {
        for seed in 0..200 {
            for nodes in [1, 2, 3, 5, 7] {
                let all = draw(&mut ChaCha8Rng::seed_from_u64(seed), nodes);
                assert!(is_built_in(&all[0]));
                for settings in &all[1..] {
                    assert!(!is_built_in(settings));
                    assert!(
                        KeyspaceSpec::from(settings.clone()).complete(nodes).is_ok(),
                        "{settings:?}"
                    );
                }
            }
        }
    }
}
