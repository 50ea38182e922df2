//! The clients of two keyspaces whose keys are erased: a table and a topic.
//!
//! ```text
//! load       what the clients ask
//! requests   sends a request, and records its answer
//! logs       consumers that keep the last event of each key, and readers of whole logs
//! purge      removes the erased values from the disks, and searches those
//! values     values that can be found in any bytes
//! ```
//!
//! Invariants:
//!
//! - An answer is recorded when the node gives it.
//! - A run without these keyspaces has no events and no random draws from here.

mod load;
mod logs;
mod purge;
mod requests;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::Stamp;
use starling_core::types::{ConnectionId, SubscriptionId};
use starling_event::Quote;
use starling_storage::{Action, Erasure, ErasureReport, EventId, KeyspaceId, Scope};
use starling_wire::{KeyspaceSettings, Layout, Level, LogRetention, Request, Topic};

use crate::event::Event;
use crate::topics::range;
use crate::world::{BEGIN_US, NOBODY, World};
use requests::Awaited;

pub(crate) use values::{Values, contents};

/// The connection of all these clients. Their ids of requests and subscriptions begin here too.
pub(crate) const ERASURES: ConnectionId = ConnectionId(1 << 58);

pub(crate) const TABLE: &str = "people";
pub(crate) const TOPIC: &str = "visits";
/// Keys and partitions of each keyspace.
const KEYS: u64 = 8;
const PARTITIONS: u32 = 2;
/// Time between the decisions of the clients, in microseconds.
const TICK_US: u64 = 25_000;
/// In a cluster that has healed, any read ends within this time, in microseconds.
const STEP_US: u64 = 3_000_000;

/// What these clients know and wait for.
#[derive(Default)]
pub(crate) struct ErasureClients {
    has_started: bool,
    has_ended: bool,
    /// The requests that create the keyspaces, until they are acknowledged.
    uncreated: BTreeMap<&'static str, Request>,
    awaited: BTreeMap<u64, Awaited>,
    followers: Vec<logs::Follower>,
    /// The subscriptions that read a whole log, each with the index of its look.
    readings: BTreeMap<SubscriptionId, usize>,
    values: Values,
    /// The keys that are known to have a record in the topic.
    placed: BTreeSet<String>,
    /// By keyspace and hash of a key, the latest erasure that any node has got.
    erased_before: BTreeMap<(KeyspaceId, u128), Stamp>,
    /// What the members have last said about their erasures.
    reports: Vec<Option<ErasureReport>>,
}

impl ErasureClients {
    /// Whether the id of a request or a subscription is one of theirs.
    pub(crate) fn owns(id: u64) -> bool {
        id / ERASURES.0 == 1
    }

    /// Whether their keyspaces exist.
    pub(crate) fn are_ready(&self) -> bool {
        self.has_started && self.uncreated.is_empty()
    }

    /// Notes erasures that a node gives to its storage.
    pub(crate) fn note(&mut self, erasures: &[Erasure]) {
        for erasure in erasures {
            if self.has_started
                && let Scope::Key(hash) = erasure.scope
            {
                let before = self.erased_before.entry((erasure.keyspace, hash)).or_default();
                *before = erasure.before.max(*before);
            }
        }
    }

    /// The action by which replicas are compared. An erased put is a delete, which merges may drop,
    /// but each replica stores it as a put until a merge rewrites it.
    pub(crate) fn action_of(&self, id: EventId<'_>, stored: Action) -> Action {
        if self.erased_before.is_empty() {
            return stored;
        }
        // The error of a dead letter is erased together with the job's event.
        let id = Quote::of_key(id.key).map_or(id, |Quote { keyspace, key, stamp }| EventId {
            keyspace,
            key,
            stamp,
        });
        let before = self.erased_before.get(&(id.keyspace, Scope::hash(id.key)));
        if before.is_some_and(|before| id.stamp < *before) { Action::Delete } else { stored }
    }
}

fn key_name(number: u64) -> String {
    format!("k{number}")
}

impl World {
    /// Declares the keyspaces, and starts their clients.
    pub(crate) fn start_erasures(&mut self) {
        for (name, topic) in [(TABLE, None), (TOPIC, Some(Topic::new(PARTITIONS)))] {
            let settings = KeyspaceSettings {
                replication: u8::try_from(self.nodes.len().min(3)).expect("at most 3"),
                partitions: PARTITIONS,
                log_retention: LogRetention::Forever,
                ..KeyspaceSettings::default()
            };
            let layout = Layout { topic, separator: None };
            let request = self.declare_keyspace(name, (settings, layout), PARTITIONS);
            self.erasures.uncreated.insert(name, request);
        }
        let first_fault_us = self.plan.faults.iter().map(|fault| BEGIN_US + fault.from_us).min();
        self.history.erasing.calm_until_us = first_fault_us.unwrap_or(u64::MAX);
        self.history.erasing.topic = Some(TOPIC);
        self.erasures.has_started = true;
        self.add_sinks();
        // The keyspaces exist before faults begin.
        self.at(crate::SETTLE_US / 2, NOBODY, Event::ErasureClientsAct);
    }

    pub(crate) fn erasure_clients_act(&mut self) {
        let uncreated = self.erasures.uncreated.first_key_value();
        if let Some((name, request)) = uncreated.map(|(name, it)| (*name, it.clone())) {
            let node = self.any_node();
            self.ask_erasing(node, request, Awaited::Creation(name));
        } else {
            self.move_sinks();
            if !self.clients.stopped {
                self.change_any_key();
                self.look_for_values();
            }
        }
        if !self.erasures.has_ended {
            self.at(TICK_US, NOBODY, Event::ErasureClientsAct);
        }
    }

    /// The partition that has a key. The topic's producers send every other key to a partition that
    /// it does not hash to.
    fn partition_of_erasable(&self, keyspace: &str, number: u64) -> u32 {
        let partitioning = self.history.keyspaces[keyspace].partitioning;
        let own = partitioning.partition_of(key_name(number).as_bytes());
        let is_away = keyspace == TOPIC && !number.is_multiple_of(2);
        (own + u32::from(is_away)) % PARTITIONS
    }

    /// Once the logs are complete, lets old and new consumers read them to their ends, and scans.
    pub(crate) fn finish_sinks(&mut self) {
        if !self.erasures.are_ready() {
            return;
        }
        self.add_sinks();
        self.run_until(self.now_us + STEP_US);
        for keyspace in [TABLE, TOPIC] {
            let node = self.any_node();
            let all = range(keyspace, "".into(), false, 1_000, Level::Quorum);
            self.ask_erasing(node, all, Awaited::Table(keyspace));
        }
        self.run_until(self.now_us + STEP_US);
        self.erasures.has_ended = true;
    }
}
