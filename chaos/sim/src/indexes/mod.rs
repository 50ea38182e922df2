//! Secondary indexes: each node runs the real indexers and queries, and clients write and query.
//!
//! ```text
//! service    runs the tasks of one node, and carries out their commands
//! link       what those tasks share with the simulator
//! host       the `Host` that the tasks use
//! calls      their requests, with the client library's retries
//! stream     their subscriptions, with the client library's choice of replicas
//! writers    clients that put and delete JSON values
//! queries    clients that create the indexes and query them
//! ```
//!
//! Invariant: a run without indexes has no events and no random draws from here.

mod calls;
mod host;
mod link;
mod queries;
mod service;
mod stream;
mod writers;

use std::collections::BTreeMap;

use futures_channel::oneshot;
use rand::RngExt;
use starling_core::types::{ConnectionId, Input, SubscriptionId};
use starling_wire::{KeyspaceSettings, Layout, LogRetention, Request, Response};

use crate::event::Event;
use crate::requests::plain_header;
use crate::world::{NOBODY, World};
use queries::OpenQuery;
use service::{Process, Service, Subscriber};

/// The connection of these clients, and of the nodes' own tasks.
pub(crate) const INDEXES: ConnectionId = ConnectionId(1 << 61);

/// The keyspace that is indexed.
const PEOPLE: &str = "people";
/// Time between the decisions of the clients, in microseconds.
const TICK_US: u64 = 20_000;
/// The timeout of each request of the simulated clients, in milliseconds.
const TIMEOUT_MS: u32 = 1_500;
/// How long the last requests may take after the cluster has healed, in microseconds.
const FINISH_US_MAX: u64 = 30_000_000;

/// The state of the nodes' services and of their clients.
#[derive(Default)]
pub(crate) struct Indexes {
    /// Whether nodes run their indexers and answer queries.
    is_running: bool,
    /// By node.
    services: BTreeMap<usize, Service>,
    subscribers: BTreeMap<SubscriptionId, Subscriber>,
    /// The requests that were sent to cores, by id.
    awaited: BTreeMap<u64, Awaited>,
    /// The request that creates the keyspace, until it is acknowledged.
    keyspace_request: Option<Request>,
    /// When to create each index that does not exist yet, by its number in the history.
    creations_due: BTreeMap<usize, u64>,
    /// By their numbers in the history.
    open_queries: BTreeMap<usize, OpenQuery>,
}

/// Where the answer of a core belongs.
enum Awaited {
    Keyspace,
    /// The write with this number in the history.
    Write(usize),
    FinalScan,
    /// A task of this process.
    Task(Process, oneshot::Sender<Response>),
}

impl World {
    /// Declares the keyspace, and starts its clients. The first index exists before the faults begin,
    /// and the second one is created in the first half of `load_us`.
    pub(crate) fn start_indexes(&mut self, load_us: u64) {
        let log_age_ms = self.random.random_ratio(1, 4).then_some(1_000);
        let partitions = 1 << self.random.random_range(0..3);
        let settings = KeyspaceSettings {
            replication: u8::try_from(self.nodes.len().min(3)).expect("at most 3"),
            partitions,
            history_versions_max: self.random.random_ratio(1, 3).then_some(1),
            log_retention: log_age_ms.map_or(LogRetention::Forever, LogRetention::AgeMs),
            ..KeyspaceSettings::default()
        };
        let request = self.declare_keyspace(PEOPLE, (settings, Layout::default()), partitions);
        let second_us = self.now_us + crate::SETTLE_US + self.random.random_range(0..=load_us / 2);
        self.indexes.is_running = true;
        self.indexes.keyspace_request = Some(request);
        self.indexes.creations_due = [(0, 0), (1, second_us)].into();
        self.history.indexing.keyspaces = vec![PEOPLE.to_owned()];
        self.history.indexing.log_age_ms = log_age_ms;
        self.at(crate::SETTLE_US / 2, NOBODY, Event::IndexClientsAct);
    }

    pub(crate) fn index_clients_act(&mut self) {
        self.close_dead_subscriptions();
        if !self.indexes.is_running {
            return;
        }
        if let Some(request) = self.indexes.keyspace_request.clone() {
            self.post_for_indexes(request, Awaited::Keyspace);
        } else {
            self.create_indexes();
            self.repeat_overdue_pages();
            if !self.clients.stopped {
                self.write_people();
                self.begin_queries();
            }
        }
        self.at(TICK_US, NOBODY, Event::IndexClientsAct);
    }

    /// Reads all values of the healed cluster, and then all entries of each index.
    pub(crate) fn finish_indexes(&mut self) {
        let until_us = self.now_us + FINISH_US_MAX;
        let is_busy = |world: &Self| {
            !world.indexes.creations_due.is_empty() || !world.indexes.open_queries.is_empty()
        };
        while self.indexes.is_running && self.now_us < until_us {
            if self.history.indexing.final_values.is_none() {
                self.scan_people();
            } else if !is_busy(self) && !self.begin_final_queries() {
                return;
            }
            self.run_until(self.now_us + 200_000);
        }
    }

    /// Ends the tasks of all nodes, so that the run ends without work in flight.
    pub(crate) fn stop_indexes(&mut self) {
        self.indexes.is_running = false;
        self.indexes.services.clear();
    }

    /// Sends one attempt of a client's request to a random node. Returns `false` if that node is down.
    fn post_for_indexes(&mut self, request: Request, awaited: Awaited) -> bool {
        let node = self.any_node();
        if self.nodes[node].running.is_none() {
            return false;
        }
        let header = plain_header(self.new_request(), 0, TIMEOUT_MS);
        let id = self.next_number();
        self.indexes.awaited.insert(id, awaited);
        self.post(node, Input::Request { connection: INDEXES, id, header, request })
    }

    /// Passes the response to request `id` to the simulated client or index task that waits for it.
    pub(crate) fn take_index_answer(&mut self, node: usize, id: u64, response: Response) {
        self.trace.note(self.now_us, 0, 46, id, || format!("indexes are told {response:?}"));
        match self.indexes.awaited.remove(&id).expect("a request is answered once") {
            Awaited::Keyspace => {
                self.indexes
                    .keyspace_request
                    .take_if(|_| matches!(response, Response::KeyspaceCreated { .. }));
            }
            Awaited::Write(write) => self.record_write_outcome(write, &response),
            Awaited::FinalScan => self.record_final_values(response),
            Awaited::Task(process, reply) => self.answer_task(node, process, reply, response),
        }
    }
}
