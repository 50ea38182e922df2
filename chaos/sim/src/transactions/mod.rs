//! The clients of transactions. They append to a few [lists](crate::history::Lists), and read them.
//!
//! ```text
//! requests   draws a transaction, and makes its request
//! answers    records what the nodes answer
//! past       reads all lists at one past time
//! ```
//!
//! Invariants:
//!
//! - No attempt has a stamp limit, so an attempt may take effect at any later time.
//! - A run without lists has no events and no random draws from here.

pub(crate) mod answers;
mod past;
pub(crate) mod requests;

use std::collections::BTreeMap;

use rand::RngExt;
use starling_clock::Stamp;
use starling_core::types::{ConnectionId, Input};
use starling_storage::RequestId;
use starling_wire::{KeyspaceSettings, Layout, Request};

use crate::event::Event;
use crate::requests::plain_header;
use crate::world::{NOBODY, World};

/// The connection of all these clients.
pub(crate) const TRANSACTIONS: ConnectionId = ConnectionId(1 << 60);

/// The keyspaces of the lists, and how many versions of a key each keeps.
pub(crate) const KEYSPACES: [(&str, Option<u32>); 2] = [("lists", None), ("short-lists", Some(2))];
pub(crate) const PARTITIONS: u32 = 2;
pub(crate) const LISTS: usize = 8;
/// How long nodes may take for a request, in milliseconds.
const TIMEOUT_MS: u32 = 4_000;
/// No transaction begins while this many recent ones wait for their answers.
const WAITING_MAX: usize = 6;
/// A transaction is recent for this long, in microseconds.
const RECENT_US: u64 = 600_000;
/// How often all lists are read at the end, until that succeeds.
const LAST_READS_MAX: usize = 20;

/// What the clients do to the lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ListLoad {
    /// Single updates, which take no locks.
    #[default]
    Updates,
    /// Transactions of up to four steps, and some single updates.
    Transactions,
}

impl ListLoad {
    /// Time between the decisions of the clients, in microseconds.
    fn tick_us(self) -> u64 {
        match self {
            Self::Updates => 80_000,
            Self::Transactions => 20_000,
        }
    }
}

/// Where the answer to a request belongs.
#[derive(Clone, Copy, Debug)]
enum Awaited {
    Keyspace(&'static str),
    /// An attempt of the transaction with this index.
    Attempt(usize),
    Get {
        list: usize,
        from_us: u64,
    },
    /// A get of this list at a past time.
    PastGet(usize, Stamp),
    /// A scan of the keyspace with this index at a past time.
    PastScan(usize, Stamp),
}

/// What is needed to repeat a transaction, and to tell what its errors mean.
#[derive(Debug)]
struct Call {
    name: RequestId,
    request: Request,
    /// It writes to several logs, so its status recognizes every attempt.
    has_status: bool,
    /// The attempts that were sent or are planned, and those that certainly had no effect.
    attempts: usize,
    void: usize,
}

/// A further attempt of the transaction with this index.
#[derive(Clone, Copy, Debug)]
struct Retry {
    due_us: u64,
    index: usize,
    /// The number in its header. A copy that a proxy has made claims to be the first attempt.
    attempt: u8,
}

/// What these clients know and wait for.
#[derive(Default)]
pub(crate) struct TransactionClients {
    load: ListLoad,
    /// The requests that create the keyspaces, until they are acknowledged.
    uncreated: BTreeMap<&'static str, Request>,
    awaited: BTreeMap<u64, Awaited>,
    /// By the index of the transaction.
    calls: Vec<Call>,
    retries: Vec<Retry>,
    may_repeat: bool,
    /// The greatest length that was seen of each list.
    lengths: [usize; LISTS],
}

impl World {
    /// Declares the keyspaces, and starts the clients. They may repeat transactions only if statuses
    /// outlast the run.
    pub(crate) fn start_transactions(&mut self, load: ListLoad) {
        self.transactions.load = load;
        for (name, history_versions_max) in KEYSPACES {
            let settings = KeyspaceSettings {
                replication: u8::try_from(self.nodes.len().min(3)).expect("at most 3"),
                partitions: PARTITIONS,
                conditional_only: true,
                history_versions_max,
                ..KeyspaceSettings::default()
            };
            let request = self.declare_keyspace(name, (settings, Layout::default()), PARTITIONS);
            self.transactions.uncreated.insert(name, request);
            self.history.lists.keyspaces.push(name);
        }
        self.transactions.may_repeat = 600_000 <= self.settings.limits.status_age_ms;
        // The keyspaces exist before faults begin.
        self.at(crate::SETTLE_US / 2, NOBODY, Event::TransactionClientsAct);
    }

    pub(crate) fn transaction_clients_act(&mut self) {
        if self.clients.stopped {
            return;
        }
        self.at(self.transactions.load.tick_us(), NOBODY, Event::TransactionClientsAct);
        if let Some((&name, request)) = self.transactions.uncreated.first_key_value() {
            let request = request.clone();
            let id = self.new_request();
            return self.post_to_any((id, 0), request, Awaited::Keyspace(name));
        }
        let now_us = self.now_us;
        let due: Vec<_> =
            self.transactions.retries.extract_if(.., |it| it.due_us <= now_us).collect();
        for Retry { index, attempt, .. } in due {
            self.send_transaction(index, attempt);
        }
        let is_recent = |awaited: &&Awaited| match **awaited {
            Awaited::Attempt(index) => {
                now_us < self.history.lists.transactions[index].from_us + RECENT_US
            }
            Awaited::Keyspace(_)
            | Awaited::Get { .. }
            | Awaited::PastGet(..)
            | Awaited::PastScan(..) => false,
        };
        if self.transactions.awaited.values().filter(is_recent).count() < WAITING_MAX {
            let index = self.draw_transaction();
            self.plan_retry(index);
            self.send_transaction(index, 0);
        }
    }

    /// Perhaps plans another attempt, which may come before the first one is answered.
    fn plan_retry(&mut self, index: usize) {
        if self.transactions.may_repeat && self.random.random_ratio(1, 3) {
            let delay_us = [0, 0, 50_000, 300_000, 1_500_000][self.random.random_range(0..5)];
            // Only a status recognizes a first attempt that comes long after another one (G11).
            let may_be_copy = delay_us == 0 || self.transactions.calls[index].has_status;
            let attempt = u8::from(!may_be_copy || self.random.random::<bool>());
            self.transactions.calls[index].attempts += 1;
            self.transactions.retries.push(Retry {
                due_us: self.now_us + delay_us,
                index,
                attempt,
            });
        }
    }

    fn send_transaction(&mut self, index: usize, attempt: u8) {
        let call = &self.transactions.calls[index];
        self.post_to_any((call.name, attempt), call.request.clone(), Awaited::Attempt(index));
    }

    /// Sends a request to any node. It is lost if that node is down.
    fn post_to_any(
        &mut self,
        (name, attempt): (RequestId, u8),
        request: Request,
        awaited: Awaited,
    ) {
        let node = self.any_node();
        let id = self.next_number();
        let header = plain_header(name, attempt, TIMEOUT_MS);
        if self.post(node, Input::Request { connection: TRANSACTIONS, id, header, request }) {
            self.transactions.awaited.insert(id, awaited);
        }
    }

    /// Reads all lists in one transaction, once the cluster has healed. That waits for all locks.
    pub(crate) fn finish_transactions(&mut self) {
        if self.transactions.calls.is_empty() {
            return;
        }
        for _ in 0..LAST_READS_MAX {
            let index = self.plan_reading_all();
            self.send_transaction(index, 0);
            self.run_until(self.now_us + 1_000_000);
            if self.history.lists.transactions[index].done_us.is_some() {
                self.history.lists.last = Some(index);
                return;
            }
        }
    }
}
