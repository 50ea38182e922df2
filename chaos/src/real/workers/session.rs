//! [`Session`]: one client in a worker, with one call at a time, and the faults that are aimed at it.
//!
//! A session works in rounds of a few calls. In every third round, one call is hit by a fault. The
//! calls after it are those that a late attempt would undo, and the round ends with reads once the
//! fault is over.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use starling_client::Client;
use starling_clock::NodeId;
use starling_sim::report::FaultSpan;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_local};

use super::Workload;
use super::nodes::Nodes;
use super::records::Records;
use super::relay::Relay;
use super::strike::{Fault, Strike};
use super::worker::{Answer, Worker};
use crate::processes::{HarnessError, io_error};
use crate::real::recorder::Recorder;

/// One round in this many has a fault. It is odd, so that faults hit both variants of a round.
const AIMED_EVERY: u64 = 3;

/// What all sessions share.
pub(super) struct Common {
    pub(super) recorder: Rc<Recorder>,
    /// Reaches the nodes directly.
    pub(super) client: Client,
    pub(super) nodes: Nodes,
    pub(super) records: RefCell<Records>,
    pub(super) seed: u64,
    pub(super) is_over: Cell<bool>,
}

/// A fault that waits for its request, or is in progress.
struct Aimed {
    /// Dropped once the session has made the calls after that request.
    following: oneshot::Sender<()>,
    /// Ends with the fault, if the request has come.
    task: JoinHandle<Option<Fault>>,
}

/// See the module documentation.
pub(super) struct Session {
    pub(super) common: Rc<Common>,
    pub(super) workload: Workload,
    /// Unique in the run, and not 0.
    pub(super) id: u64,
    /// Its language and workload. Its keys begin with this, so a violation names both.
    pub(super) name: String,
    /// The number of the current round, from 1.
    pub(super) round: u64,
    /// How many calls it has made.
    pub(super) calls: u64,
    worker: Rc<Worker>,
    relay: Rc<Relay>,
    pub(super) random: ChaCha8Rng,
    aimed: Option<Aimed>,
    /// A call has ended as no call may, or has not ended at all.
    pub(super) has_failed: bool,
}

impl Session {
    /// Starts a relay, and has the worker make a client that knows only the relay's addresses.
    pub(super) async fn open(
        common: Rc<Common>,
        worker: Rc<Worker>,
        workload: Workload,
        id: u64,
    ) -> Result<Self, HarnessError> {
        let name = format!("{}-{}", worker.language, workload.name());
        let relay = Relay::start(&common.nodes.addresses).await.map_err(io_error("a relay"))?;
        let mut addresses: Vec<String> =
            relay.links.iter().map(|link| format!("http://{}", link.address)).collect();
        let first = usize::try_from(id).unwrap_or(0) % addresses.len();
        addresses.rotate_left(first);
        let opened = worker.call(id, "open", json!({ "addresses": addresses })).await;
        opened.map_err(|error| HarnessError::Machine(format!("the client of {name}: {error}")))?;
        let mut random = ChaCha8Rng::seed_from_u64(common.seed);
        random.set_stream(id);
        Ok(Self {
            common,
            workload,
            id,
            name,
            round: 0,
            calls: 0,
            worker,
            relay,
            random,
            aimed: None,
            has_failed: false,
        })
    }

    /// Pauses, and begins a round unless the load has ended.
    pub(super) async fn next_round(&mut self) -> bool {
        if self.round > 0 {
            tokio::time::sleep(self.workload.pause()).await;
        }
        self.round += 1;
        !self.has_failed && !self.common.is_over.get()
    }

    /// Whether this round has a fault.
    pub(super) fn is_aimed(&self) -> bool {
        self.round.is_multiple_of(AIMED_EVERY)
    }

    /// Whether this round is of the first of a workload's two variants.
    pub(super) fn is_first_variant(&self) -> bool {
        !self.round.is_multiple_of(2)
    }

    /// A key that no other round uses.
    pub(super) fn own_key(&self) -> String {
        format!("{}-{}", self.name, self.round)
    }

    pub(super) fn now_us(&self) -> u64 {
        self.common.recorder.clock.now_us()
    }

    /// Makes a call with the client.
    pub(super) async fn call(&mut self, call: &'static str, arguments: Value) -> Answer {
        self.calls += 1;
        match self.worker.call(self.id, call, arguments).await {
            Ok(answer) => {
                if matches!(answer, Answer::Done(_)) {
                    self.achieve(call);
                }
                answer
            }
            Err(error) => {
                self.fail(call, &error);
                Answer::Unknown
            }
        }
    }

    /// Counts something that has succeeded.
    pub(super) fn achieve(&self, what: &'static str) {
        self.common.records.borrow_mut().achieve(self.worker.language, self.workload, what);
    }

    /// Records that a call has ended as no call may. This round is the session's last.
    pub(super) fn fail(&mut self, call: &str, error: &str) {
        if !std::mem::replace(&mut self.has_failed, true) {
            let what = format!("a call of {} has ended without a proper answer", self.name);
            let evidence = format!("{call} in round {}: {error}", self.round);
            self.common.records.borrow_mut().fail(self.now_us(), what, evidence);
        }
    }

    /// If this round has a fault, aims it at the next request whose first line contains `needle`.
    /// The round must then call [`Self::settle`].
    pub(super) async fn aim(&mut self, needle: &'static str) {
        if !self.is_aimed() {
            return;
        }
        let common = self.common.clone();
        let strike = Strike::draw(&mut self.random, self.workload, &common.nodes);
        if strike.fault == Fault::Freeze {
            common.nodes.hiccup(self.relay.last_used()).await;
        }
        let target = format!("`{}` of {} in round {}", needle.trim(), self.name, self.round);
        let relay = self.relay.clone();
        let sprung = relay.arm(needle);
        let (following, followed) = oneshot::channel();
        let task = spawn_local(async move {
            let node = sprung.await.ok();
            if let Some(node) = node {
                let from_us = common.recorder.clock.now_us();
                strike.hit(&relay.links[node], &common.nodes, node, followed).await;
                record_fault(&common.recorder, strike.fault, node, from_us, &target);
            }
            if strike.fault.hits_node() {
                common.nodes.release();
            }
            node.map(|_| strike.fault)
        });
        self.aimed = Some(Aimed { following, task });
    }

    /// Waits until this round's fault is over, and a late request has had time to take effect.
    pub(super) async fn settle(&mut self) {
        let Some(Aimed { following, task }) = self.aimed.take() else { return };
        self.relay.disarm();
        drop(following);
        if let Some(fault) = task.await.expect("a strike does not panic") {
            self.achieve(fault.name());
        }
    }
}

/// Records a fault that has just ended.
fn record_fault(recorder: &Recorder, fault: Fault, index: usize, from_us: u64, target: &str) {
    let node = NodeId(index as u64 + 1);
    let kind = fault.name();
    let what = format!("{kind} at node {node}: {target}");
    if fault.hits_node() {
        recorder.say(&what);
    }
    let to_us = recorder.clock.now_us();
    recorder.faults.borrow_mut().push(FaultSpan { from_us, to_us, kind, nodes: vec![node], what });
}
