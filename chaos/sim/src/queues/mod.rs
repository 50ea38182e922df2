//! The clients of work queues: writers, workers and an operator.
//!
//! ```text
//! requests   sends a request, and records its answer
//! writers    puts and appends of a few keys, some of which are repeated
//! reminders  values that are due later, and the writes that move and cancel them
//! workers    take jobs and give verdicts, or vanish
//! operator   pauses queues, hurries and gives up jobs, and retries and drops dead letters
//! drain      empties the queues at the end of a run
//! ```
//!
//! Invariants:
//!
//! - An answer is recorded when the node gives it.
//! - A run without queues has no events and no random draws from here.

mod drain;
mod operator;
mod reminders;
mod requests;
mod workers;
mod writers;

use std::collections::BTreeMap;

use rand::RngExt;
use starling_core::types::ConnectionId;
use starling_wire::{
    JobFilter, KeyspaceSettings, Layout, LogRetention, QueueRequest, QueueSetting, QueueSettings,
    Request, Response,
};

use crate::erasures::{TABLE, TOPIC};
use crate::event::Event;
use crate::history::QueueHistory;
use crate::world::{BEGIN_US, NOBODY, World};
use requests::Awaited;
use workers::{PlannedVerdict, Worker};

/// The connection of all these clients.
pub(crate) const QUEUES: ConnectionId = ConnectionId(1 << 59);

/// The keyspace of the writers.
pub(crate) const ORDERS: &str = "orders";
const PARTITIONS: u32 = 2;
/// Workers of each queue.
const WORKERS: usize = 3;
/// Time between the decisions of the clients, in microseconds.
const TICK_US: u64 = 25_000;

/// What these clients know and wait for. Queues are named by their indexes in the history.
#[derive(Default)]
pub(crate) struct QueueClients {
    /// The requests that create the keyspaces, until they are acknowledged.
    uncreated: BTreeMap<&'static str, Request>,
    /// The queues before this one exist.
    created: usize,
    awaited: BTreeMap<u64, Awaited>,
    /// The request that is waited for step by step, and its answer.
    watched: u64,
    answer: Option<Response>,
    retries: Vec<writers::Retry>,
    workers: Vec<Worker>,
    verdicts: Vec<PlannedVerdict>,
    /// The queue that the operator has paused, until it is known to run again.
    paused: Option<usize>,
    /// Faults are over, and workers acknowledge every job.
    is_draining: bool,
}

impl World {
    /// Declares the keyspace and the queues, and starts their clients. If keys are erased in this run,
    /// those keyspaces get queues too.
    pub(crate) fn start_queues(&mut self) {
        let is_short = self.random.random_ratio(1, 4);
        self.plan_queues(if is_short { LogRetention::AgeMs(1_000) } else { LogRetention::Forever });
        self.plan_reminders();
        for keyspace in [TABLE, TOPIC] {
            if self.history.keyspaces.contains_key(keyspace) {
                self.plan_queue(keyspace, false);
            }
        }
        let first_fault_us = self.plan.faults.iter().map(|fault| BEGIN_US + fault.from_us).min();
        self.history.queuing.calm_until_us = first_fault_us.unwrap_or(u64::MAX);
        // The queues exist before faults begin.
        self.at(crate::SETTLE_US / 2, NOBODY, Event::QueueClientsAct);
    }

    /// Declares the keyspace of the writers, with an ordered queue and an unordered one.
    pub(crate) fn plan_queues(&mut self, log_retention: LogRetention) {
        self.plan_queued_keyspace(ORDERS, log_retention);
        self.history.queuing.written = ORDERS;
        self.plan_queue(ORDERS, false);
        self.plan_queue(ORDERS, true);
    }

    fn plan_queued_keyspace(&mut self, name: &'static str, log_retention: LogRetention) {
        let settings = KeyspaceSettings {
            replication: u8::try_from(self.nodes.len().min(3)).expect("at most 3"),
            partitions: PARTITIONS,
            log_retention,
            ..KeyspaceSettings::default()
        };
        let request = self.declare_keyspace(name, (settings, Layout::default()), PARTITIONS);
        self.queues.uncreated.insert(name, request);
    }

    /// Times are short and limits small, so that some seconds reach them all.
    fn plan_queue(&mut self, keyspace: &'static str, is_unordered: bool) {
        let settings = QueueSettings::default().with(&[
            QueueSetting::Unordered(is_unordered),
            QueueSetting::LeaseMs(self.random.random_range(100..400)),
            QueueSetting::Attempts(self.random.random_range(2..=4)),
            QueueSetting::BackoffMs(self.random.random_range(0..80)),
            QueueSetting::BackoffMsMax(200),
            QueueSetting::UnfinishedMax(self.random.random_range(2..=16)),
        ]);
        let name = if is_unordered { "unordered" } else { "ordered" };
        let queues = &mut self.history.queuing.queues;
        self.queues.workers.extend([Worker::of(queues.len()); WORKERS]);
        queues.push(QueueHistory { keyspace, name, settings, ..QueueHistory::default() });
    }

    /// Asks for the next keyspace or queue that is missing. Returns the id of the request, or `None` if
    /// all exist.
    pub(crate) fn create_queues(&mut self) -> Option<u64> {
        let queue = self.queues.created;
        let &QueueHistory { keyspace, settings, became, .. } =
            self.history.queuing.queues.get(queue)?;
        let node = self.any_node();
        if let Some(request) = self.queues.uncreated.get(keyspace).cloned() {
            let name = (self.new_request(), 0);
            return Some(self.post_queuing(node, name, request, Awaited::Keyspace(keyspace)));
        }
        let settings = settings.to_list().into();
        let request = match became {
            Some(state) => {
                let filter = JobFilter::new().became("state", format!("{state:?}"));
                QueueRequest::CreateFiltered(settings, Box::new(filter))
            }
            None => QueueRequest::Create(settings),
        };
        Some(self.ask_queue(node, queue, request, Awaited::Creation(queue)))
    }

    pub(crate) fn queue_clients_act(&mut self) {
        if self.clients.stopped {
            return;
        }
        if self.create_queues().is_none() {
            self.write_orders();
            self.write_reminders();
            self.let_workers_act();
            self.operate_queues();
        }
        self.at(TICK_US, NOBODY, Event::QueueClientsAct);
    }
}
