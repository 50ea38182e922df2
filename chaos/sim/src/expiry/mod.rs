//! The clients of keyspaces whose values expire.
//!
//! ```text
//! requests    sends a request, and records it and its answer
//! followers   consumers that follow every log closely
//! load        the keyspaces of a run, and what its clients ask
//! ```
//!
//! Invariants:
//!
//! - An answer is recorded when the node gives it, even if the client has stopped waiting.
//! - A run without these keyspaces has no events and no random draws from here.

mod followers;
mod load;
mod requests;

use std::collections::BTreeMap;

use starling_core::types::ConnectionId;
use starling_storage::LogId;
use starling_wire::{KeyspaceSettings, Layout, Level, Request};

use crate::event::Event;
use crate::history::Expiring;
use crate::topics::{get, range};
use crate::workload::key_of;
use crate::world::{NOBODY, World};

pub(crate) use requests::Draft;

/// The connection of all these clients. Their ids of requests and subscriptions begin here too.
pub(crate) const EXPIRY: ConnectionId = ConnectionId(1 << 57);

/// Keys of each keyspace.
const KEYS: u64 = 16;
/// Time between the decisions of the clients, in microseconds.
const TICK_US: u64 = 25_000;
/// This long after the cluster has healed, all short times to live are over, in microseconds.
const SETTLE_US: u64 = 6_000_000;
/// The final reads have this long, as have a flush and a merge, in microseconds.
const STEP_US: u64 = 1_000_000;
/// Floors that are agreed every second have passed an expiry after this long, in microseconds.
const FLOORS_US: u64 = 4_000_000;

/// What these clients wait for.
#[derive(Default)]
pub(crate) struct ExpiryClients {
    /// The keyspaces, and the requests that create them until that is acknowledged.
    keyspaces: BTreeMap<&'static str, Option<Request>>,
    awaited: BTreeMap<u64, requests::Awaited>,
    followers: Vec<followers::Follower>,
    /// `None` in a script.
    load: Option<load::Load>,
    has_ended: bool,
}

impl ExpiryClients {
    /// The names of the keyspaces that are known to exist.
    pub(crate) fn keyspaces(&self) -> impl Iterator<Item = &'static str> {
        self.keyspaces.iter().filter(|(_, unmade)| unmade.is_none()).map(|(name, _)| *name)
    }

    /// Whether a request is still without an answer.
    pub(crate) fn awaits(&self, id: u64) -> bool {
        self.awaited.contains_key(&id)
    }

    /// Whether the id of a request or a subscription is one of theirs.
    pub(crate) fn owns(id: u64) -> bool {
        id / EXPIRY.0 == 1
    }
}

impl World {
    /// Lets the clients create a keyspace, and follow its logs.
    pub(crate) fn plan_expiring(
        &mut self,
        name: &'static str,
        keyspace: (KeyspaceSettings, Layout),
    ) {
        if self.expiry.keyspaces.is_empty() {
            // The keyspaces exist before faults begin.
            self.at(crate::SETTLE_US / 2, NOBODY, Event::ExpiryClientsAct);
        }
        let (partitions, is_topic) = (keyspace.0.partitions, keyspace.1.topic.is_some());
        let request = self.declare_keyspace(name, keyspace, partitions);
        self.history.expiring.insert(name.to_owned(), Expiring { is_topic, ..Expiring::default() });
        self.expiry.keyspaces.insert(name, Some(request));
        self.expiry.followers.extend((0..partitions).map(|it| followers::Follower::new(name, it)));
    }

    fn expiring(&mut self, name: &str) -> &mut Expiring {
        self.history.expiring.get_mut(name).expect("it was planned")
    }

    pub(crate) fn expiry_clients_act(&mut self) {
        let unmade = self.expiry.keyspaces.iter().find_map(|(name, it)| Some((*name, it.clone()?)));
        if let Some((name, request)) = unmade {
            self.create_expiring(name, request);
        } else {
            self.follow_logs();
            if let Some(mut load) = self.expiry.load.take() {
                load.act(self);
                self.expiry.load = Some(load);
            }
        }
        if !self.expiry.has_ended {
            self.at(TICK_US, NOBODY, Event::ExpiryClientsAct);
        }
    }

    /// The logs of these keyspaces of which a node is a home replica.
    pub(crate) fn expiring_logs(&self, node: usize) -> Vec<LogId> {
        let own = self.expiry.followers.iter().filter(|it| {
            self.expiry.keyspaces[it.keyspace].is_none()
                && self.homes_of(it.keyspace, it.partition).contains(&node)
        });
        own.map(|it| it.log(self)).collect()
    }

    /// Once the cluster has healed, waits for the last expiries, reads every key, and merges all tables.
    pub(crate) fn finish_expiry(&mut self) {
        let names: Vec<&str> = self.expiry.keyspaces().collect();
        if names.is_empty() {
            return;
        }
        self.run_until(self.now_us + SETTLE_US);
        for &name in &names {
            self.expiring(name).settled_us = Some(self.now_us);
            let all = range(name, "".into(), false, 1_000, Level::Quorum);
            for request in (0..KEYS).map(|key| get(name, key_of(key))).chain([all]) {
                let node = self.any_node();
                self.read_timed(node, name, request);
            }
        }
        self.run_until(self.now_us + STEP_US);
        self.expiry.has_ended = true;
        if self.settings.limits.floor_interval_ms.is_some_and(|ms| ms * 1000 <= STEP_US) {
            self.run_until(self.now_us + FLOORS_US);
            let is_merged = self.merge_all();
            for name in names {
                self.expiring(name).is_merged = is_merged;
            }
        }
    }

    /// Whether every node that runs could flush its memtable before it merged all tables.
    fn merge_all(&mut self) -> bool {
        let mut is_flushed = true;
        for running in self.nodes.iter_mut().filter_map(|node| node.running.as_mut()) {
            is_flushed &= running.writer.storage_mut().rotate().is_ok();
        }
        self.run_until(self.now_us + 2 * STEP_US);
        for running in self.nodes.iter_mut().filter_map(|node| node.running.as_mut()) {
            running.writer.storage_mut().request_full_merge();
        }
        self.run_until(self.now_us + 2 * STEP_US);
        is_flushed
    }
}
