//! Load from the clients for Python and TypeScript, through relays that hold their requests up.
//!
//! | file | contents |
//! |---|---|
//! | `settings.rs` | what a run does |
//! | `worker.rs` | the processes that call the clients; their programs are in `chaos/workers` |
//! | `session.rs`, `workloads/` | one client; the calls that it makes |
//! | `relay.rs`, `nodes.rs`, `strike.rs` | a session's links; control of the nodes; the faults |
//! | `operations.rs` | records calls as operations for the checkers of [`starling_sim`] |
//! | `records.rs`, `check/` | what those operations cannot express, and its checkers |
//!
//! Invariants:
//!
//! - A worker decides nothing: this program chooses every call, and times it by its own clock.
//! - Each session has a client and a relay of its own, so a fault hits the request that it is
//!   aimed at, and the session knows when the fault is over.
//! - The clients have their default settings, except that they discover no other addresses.

mod check;
mod nodes;
mod operations;
mod records;
mod relay;
mod session;
mod settings;
mod strike;
mod worker;
mod workloads;

use std::cell::{Cell, RefCell};
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::time::Duration;

use starling_client::Client;
use starling_sim::check::{Violation, judge};
use starling_sim::history::History;
use tokio::task::JoinSet;

use super::Verdict;
use super::cluster::Cluster;
use super::run::run_with;
use crate::processes::{HarnessError, free_addresses};
use nodes::Nodes;
use session::{Common, Session};
pub use settings::{Library, WorkerSettings};
use worker::Worker;
pub use workloads::Workload;

/// How soon the orders of the last faults are carried out.
const TICK: Duration = Duration::from_millis(25);

/// Runs a cluster under the load of workers, and judges it.
///
/// # Errors
/// [`HarnessError`] if the run could not be carried out, or has achieved too little for a verdict.
pub fn run(settings: &WorkerSettings) -> Result<Verdict, HarnessError> {
    run_with(&settings.of_cluster(), Some(settings))
}

/// Gives each node an address for HTTP. The nodes must not run yet.
pub(super) fn listen(cluster: &mut Cluster) -> Result<Vec<SocketAddr>, HarnessError> {
    let mut addresses = Vec::new();
    while addresses.len() < cluster.len() {
        let address = free_addresses(1)?[0];
        if !addresses.contains(&address) && TcpListener::bind(address).is_ok() {
            let setting = ("STARLING_HTTP__LISTEN".to_owned(), address.to_string());
            cluster.processes.add_environment(addresses.len(), [setting]);
            addresses.push(address);
        }
    }
    Ok(addresses)
}

/// The workers of a run.
pub(super) struct Workers {
    settings: WorkerSettings,
    common: Rc<Common>,
    /// A worker's process ends with the last of its sessions.
    sessions: JoinSet<()>,
}

impl Workers {
    /// Starts a worker for each library, with a session for each workload. The nodes serve HTTP at
    /// `addresses`.
    pub(super) async fn start(
        settings: &WorkerSettings,
        cluster: &Cluster,
        addresses: Vec<SocketAddr>,
        client: Client,
    ) -> Result<Self, HarnessError> {
        let common = Rc::new(Common {
            recorder: cluster.recorder.clone(),
            client,
            nodes: Nodes::new(addresses, cluster.recorder.clock),
            records: RefCell::default(),
            seed: settings.seed,
            is_over: Cell::new(false),
        });
        let mut opened = Vec::new();
        for library in &settings.libraries {
            let worker = Rc::new(Worker::start(library, cluster.processes.path())?);
            for &workload in &settings.workloads {
                let id = opened.len() as u64 + 1;
                let session = Session::open(common.clone(), worker.clone(), workload, id).await?;
                workloads::prepare(&session).await?;
                opened.push(session);
            }
        }
        let mut sessions = JoinSet::new();
        for session in opened {
            sessions.spawn_local(workloads::run(session));
        }
        Ok(Self { settings: settings.clone(), common, sessions })
    }

    /// Does to the nodes what faults have asked for.
    pub(super) fn step(&self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.common.nodes.carry_out(cluster)
    }

    /// Lets every session end its round, and with it its fault.
    pub(super) async fn finish(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.common.is_over.set(true);
        while !self.sessions.is_empty() {
            self.step(cluster)?;
            if let Ok(Some(Err(error))) =
                tokio::time::timeout(TICK, self.sessions.join_next()).await
            {
                return Err(HarnessError::Machine(format!("a session has broken off: {error}")));
            }
        }
        let lines = self.common.records.borrow().achievements();
        for line in lines {
            self.common.recorder.say(&line);
        }
        Ok(())
    }

    /// Runs all checkers. Takes from the history what those of [`starling_sim`] cannot judge.
    pub(super) fn judge(&self, history: &mut History) -> Vec<Violation> {
        let records = self.common.records.borrow();
        operations::identify_events(history, &records.deletes);
        let found = judge(history).violations.into_iter();
        // That checker needs whole change logs, and judges nothing that a client does.
        let found = found.filter(|(checker, _)| *checker != "local log");
        found.map(|(_, violation)| violation).chain(records.violations()).collect()
    }

    /// What the run has done too rarely for its checkers to mean anything.
    pub(super) fn shortfall(&self) -> Option<String> {
        self.common.records.borrow().shortfall(&self.settings)
    }
}
