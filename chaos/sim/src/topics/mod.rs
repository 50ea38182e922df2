//! The clients of topics, and of a keyspace with partition keys.
//!
//! ```text
//! requests    sends a request, and records it and its answer
//! streams     the same for subscriptions
//! load        the keyspaces of a run, and the pace of its clients
//! producers   numbered and unnumbered producers
//! keys        native reads and writes of a topic
//! tellers     transfers between accounts, and scans of them
//! ```
//!
//! Invariants:
//!
//! - An answer is recorded when the node gives it, even if the client has stopped waiting.
//! - A run without these keyspaces has no events and no random draws from here.

mod keys;
mod load;
mod producers;
mod requests;
mod streams;
mod tellers;

use std::collections::BTreeMap;

use starling_core::types::{ConnectionId, SubscriptionId};
use starling_storage::{KeyspaceId, LogId};
use starling_wire::{KeyspaceSettings, Layout, Request, Topic};

use crate::history::{KeyspaceFacts, Ledger, TopicHistory};
use crate::moves::first_ring;
use crate::world::World;

pub(crate) use load::tune_storage;
pub(crate) use requests::{get, outcome, range};

/// The connection of all these clients. Their ids of requests and subscriptions begin here too.
pub(crate) const TOPICS: ConnectionId = ConnectionId(1 << 56);

/// What these clients wait for.
#[derive(Default)]
pub(crate) struct TopicClients {
    /// The keyspaces, and the requests that create them until that is acknowledged.
    keyspaces: BTreeMap<&'static str, Option<Request>>,
    awaited: BTreeMap<u64, requests::Awaited>,
    streams: BTreeMap<SubscriptionId, streams::Stream>,
    /// Pages of accounts that nobody has followed up yet.
    pages: Vec<tellers::Page>,
    /// `None` in a script.
    load: Option<load::Load>,
}

impl TopicClients {
    /// The names of the keyspaces that are known to exist.
    pub(crate) fn keyspaces(&self) -> impl Iterator<Item = &'static str> {
        self.keyspaces.iter().filter(|(_, unmade)| unmade.is_none()).map(|(name, _)| *name)
    }

    /// Whether a request is still without an answer.
    pub(crate) fn awaits(&self, id: u64) -> bool {
        self.awaited.contains_key(&id)
    }
}

impl World {
    /// Tells the checkers of a keyspace that is about to be created, and returns the request for that. A
    /// topic may grow to `partitions_max`.
    pub(crate) fn declare_keyspace(
        &mut self,
        name: &str,
        (settings, layout): (KeyspaceSettings, Layout),
        partitions_max: u32,
    ) -> Request {
        let settings = KeyspaceSettings { name: name.into(), ..settings };
        let grown = Layout {
            topic: layout.topic.map(|topic| Topic { partitions: partitions_max, ..topic }),
            ..layout
        };
        let last =
            KeyspaceSettings { partitions: partitions_max.next_power_of_two(), ..settings.clone() };
        let facts = KeyspaceFacts {
            partitioning: grown.partitioning(&last, self.history.partitions),
            has_other_writers: true,
            ..KeyspaceFacts::new(&self.settings.epoch, &last, KeyspaceId(0))
        };
        self.history.keyspaces.insert(name.to_owned(), facts);
        self.history.note_ring(1, first_ring(&self.history));
        self.unnoted.push(name.to_owned());
        Request::KeyspaceCreateWith { settings, layout }
    }

    /// Lets these clients create a topic, or the keyspace of accounts.
    pub(crate) fn plan_keyspace(
        &mut self,
        name: &'static str,
        (settings, layout): (KeyspaceSettings, Layout),
        partitions_max: u32,
    ) {
        let request = self.declare_keyspace(name, (settings, layout), partitions_max);
        if let Some(topic) = layout.topic {
            let is_compacted = topic.compaction_lag_ms.is_some();
            let topic = TopicHistory { is_recorded: true, is_compacted, ..TopicHistory::default() };
            self.history.topics.insert(name.to_owned(), topic);
        } else {
            self.history.ledger = Some(Ledger { keyspace: name.to_owned(), ..Ledger::default() });
        }
        self.topics.keyspaces.insert(name, Some(request));
    }

    pub(crate) fn topic(&mut self, name: &str) -> &mut TopicHistory {
        self.history.topics.get_mut(name).expect("it was planned")
    }

    pub(crate) fn ledger(&mut self) -> &mut Ledger {
        self.history.ledger.as_mut().expect("it was planned")
    }

    /// The logs of all topics that exist, each with its home replicas by index.
    pub(crate) fn topic_logs(&self) -> Vec<(LogId, Vec<usize>)> {
        let mut logs = Vec::new();
        for name in self.history.topics.keys().filter(|name| !self.unnoted.contains(name)) {
            let KeyspaceFacts { id, partitioning, .. } = self.history.keyspaces[name];
            for partition in 0..partitioning.count() {
                let log = LogId { keyspace: id, partition: partitioning.ring_partition(partition) };
                logs.push((log, self.homes_of(name, partition)));
            }
        }
        logs
    }

    /// The home replicas of a keyspace's own partition, by index.
    pub(crate) fn homes_of(&self, keyspace: &str, partition: u32) -> Vec<usize> {
        let partition = self.history.keyspaces[keyspace].partitioning.ring_partition(partition);
        self.history.homes(keyspace, partition).iter().map(|home| self.index_of(*home)).collect()
    }
}
