//! [`Driver`]: feeds inputs to the core and carries out its outputs, in order. The driver does the
//! I/O, and the core makes all decisions.
//!
//! ```text
//! network thread: quinn, the listeners of QUIC and Kafka, the core, timers
//!    |  batches of requests             ^  batches of answers
//!    v                                  |
//! storage-write: group commits, small background work
//! storage-read:  reads of single keys (16 threads)
//! storage-scan:  reads of many keys, the change log (4 threads)
//! storage-sync:  syncs that no commit has to wait for
//! storage-jobs:  flushes, merges, writes of logs
//! storage-merge: one merge at a time, at a low priority
//! storage-scrub: reads the disk to find damage
//! ```
//!
//! Invariants:
//!
//! - The core runs on one thread, which never waits for the disk once the node is serving.
//! - After each batch of inputs the core's outputs are drained completely, and only then do the
//!   storage threads get their requests. So they wake up once per batch.
//! - The core is never re-entered: inputs that arise while an output is carried out are queued, and
//!   fed by the same call.
//! - The driver knows listeners only through the commands in the [`Inbox`] (`clients.rs`).
//! - Memory is bounded: the driver limits unsent messages to peers, the storage queue limits
//!   storage requests, and each listener limits its clients' requests and answers. At a limit,
//!   nothing more is read from clients and peers, and messages to a peer are returned to the core
//!   as unsent.
//!
//! No borrow of the driver is held across an `await`.

pub(crate) mod certificates;
mod clients;
mod formats;
mod greeting;
pub(crate) mod healing;
mod link;
mod mailbox;
pub(crate) mod peer;
mod peer_table;
pub(crate) mod storage;
mod storage_jobs;
mod storage_laps;
mod storage_queue;
mod storage_readers;
mod storage_throttle;
pub(crate) mod vitals;

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use starling_client::transport::{Credentials, LargeFrameBudget, Resolver};
use starling_clock::NodeId;
use starling_core::peer::Hello;
use starling_core::types::{Input, Instant, Output};
use starling_core::{Core, StartError};
use tokio::sync::{Notify, watch};

use crate::access::Requirement;
use crate::data_dir::format::IdentityFile;
use crate::error::NodeError;
use crate::handle::{Inbox, Item, PublishedTime, Publisher, Snapshot};
use crate::io::time::Clock;
use crate::load::Load;
use clients::Clients;
use link::Links;
use storage::{StorageEvent, StorageThreads};
use storage_queue::StorageQueue;
use vitals::Vitals;

/// The parameters of a driver.
pub(crate) struct DriverConfig {
    /// A random number for this process, by which peers tell it from other processes with the same
    /// node id.
    pub(crate) run: u64,
    /// This node.
    pub(crate) node: NodeId,
    /// The identity file, which stores the data formats of the directory.
    pub(crate) identity: Arc<IdentityFile>,
    /// Whether the node was never started before.
    pub(crate) is_new: bool,
    /// The endpoint from which peers are dialled.
    pub(crate) endpoint: quinn::Endpoint,
    /// The QUIC settings for dialling peers.
    pub(crate) peer_config: RefCell<quinn::ClientConfig>,
    /// The credentials for checking connections; `certificates.rs` replaces them.
    pub(crate) credentials: watch::Sender<Credentials>,
    /// Resolves the addresses of nodes again for each dial.
    pub(crate) resolver: Resolver,
    /// The most bytes of messages that may be queued for one peer.
    pub(crate) peer_queue_bytes: usize,
    /// The most bytes of unanswered requests to storage.
    pub(crate) storage_queue_bytes: usize,
    /// See `limits.key_in_flight_max`.
    pub(crate) key_in_flight_max: usize,
    /// What storage has found damaged.
    pub(crate) damage: starling_storage::DamageLog,
    /// What the health shows besides the core's part.
    pub(crate) vitals: Vitals,
    /// Memory for large frames from peers. It is a separate budget, so that clients cannot use it
    /// up.
    pub(crate) peer_budget: LargeFrameBudget,
}

/// The state behind [`Driver`].
struct State {
    core: Core,
    storage: StorageThreads,
    clients: Clients,
    publisher: Publisher,
    requirement: Requirement,
    /// An input for which [`is_about_members`] holds has been fed since the last snapshot.
    members_may_differ: bool,
    peers: BTreeMap<NodeId, Links>,
    /// The core's answer to the push-pull exchange of gossip that is being fed, until it is taken.
    push_pull_answer: Option<Bytes>,
    dialling: BTreeSet<String>,
    /// Inputs not yet fed to the core.
    inputs: VecDeque<Input>,
    /// A call of `feed_all` is draining the core, and will also feed any new `inputs`.
    draining: bool,
    storage_queue: StorageQueue,
    /// The time for which the timer is set.
    armed_for: Option<Instant>,
    peer_messages_sent: u64,
    peer_messages_unsent: u64,
    /// A peer has talked to this node, which shows that both have the same ring.
    is_known: bool,
    /// Why this process must end.
    ended: Option<NodeError>,
    /// The core accepts requests.
    serving: bool,
    /// The core gets no more inputs.
    finished: bool,
}

impl State {
    /// Brings the snapshot and the requirement of logins up to date.
    fn publish(&mut self) {
        self.requirement.follow(&self.core);
        self.core.set_closed(self.requirement.is_unmet());
        self.publisher.update(&self.core, std::mem::take(&mut self.members_may_differ));
    }
}

/// The core and everything connected to it. Clones share it.
#[derive(Clone)]
pub(crate) struct Driver {
    state: Rc<RefCell<State>>,
    config: Rc<DriverConfig>,
    inbox: Arc<Inbox>,
    clock: Clock,
    signals: Rc<Signals>,
}

/// The notifications that the driver's tasks wait for.
#[derive(Default)]
struct Signals {
    /// The timer must be reset.
    rearm: Notify,
    /// Storage accepts requests again.
    storage_room: Notify,
    serving: Notify,
    stopped: Notify,
    removed: Notify,
    ended: Notify,
    /// A task has panicked while it fed the core.
    crashed: Notify,
}

/// Reports a panic that happens while this guard exists. The runtime would end only the task that has
/// panicked, and the node would stay up with a core that takes no more inputs.
struct CrashGuard<'a>(&'a Signals);

impl Drop for CrashGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.crashed.notify_one();
        }
    }
}

impl Driver {
    /// Starts without connections.
    pub(crate) fn new(
        core: Core,
        storage: StorageThreads,
        clock: Clock,
        config: DriverConfig,
    ) -> Self {
        let requirement = config.vitals.requirement.clone();
        requirement.follow(&core);
        let state = State {
            publisher: Publisher::new(&core),
            requirement,
            members_may_differ: false,
            core,
            storage,
            clients: Clients::new(Load::new(config.key_in_flight_max, config.run)),
            peers: BTreeMap::new(),
            push_pull_answer: None,
            dialling: BTreeSet::new(),
            inputs: VecDeque::new(),
            draining: false,
            storage_queue: StorageQueue::new(config.storage_queue_bytes),
            armed_for: None,
            peer_messages_sent: 0,
            peer_messages_unsent: 0,
            is_known: false,
            ended: None,
            serving: false,
            finished: false,
        };
        let state = Rc::new(RefCell::new(state));
        let config = Rc::new(config);
        Self { state, config, inbox: Arc::default(), clock, signals: Rc::default() }
    }

    /// Where listeners submit their commands.
    pub(crate) fn inbox(&self) -> &Arc<Inbox> {
        &self.inbox
    }

    /// A channel that yields the members and keyspaces whenever they change.
    pub(crate) fn snapshots(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.state.borrow().publisher.subscribe()
    }

    /// The cluster time, which the driver keeps up to date.
    pub(crate) fn time(&self) -> PublishedTime {
        self.state.borrow().publisher.time()
    }

    /// The parameters of the driver.
    pub(crate) fn config(&self) -> &DriverConfig {
        &self.config
    }

    /// The handshake that this process sends to peers now.
    fn hello(&self) -> Hello {
        let core = self.core();
        let cluster = core.cluster();
        Hello {
            cluster: cluster.name().into(),
            epoch: cluster.epoch().number(),
            epoch_digest: cluster.digest(),
            run: self.config.run,
            disk: core.disks().disk().0,
            age_ms: self.mono().0 / 1000,
        }
    }

    /// The monotonic clock.
    fn mono(&self) -> Instant {
        self.clock.mono()
    }

    /// Borrows the core. The borrow must not be held while an input is fed, or across an `await`.
    fn core(&self) -> Ref<'_, Core> {
        Ref::map(self.state.borrow(), |state| &state.core)
    }

    /// Feeds one input, and carries out everything that follows from it.
    pub(crate) fn feed(&self, input: Input) {
        self.feed_all([input]);
    }

    /// Feeds inputs that came together, and carries out everything that follows from them.
    fn feed_all(&self, inputs: impl IntoIterator<Item = Input>) {
        let draining = {
            let mut state = self.state.borrow_mut();
            if state.finished {
                return;
            }
            for input in inputs {
                state.members_may_differ |= is_about_members(&input);
                state.inputs.push_back(input);
            }
            std::mem::replace(&mut state.draining, true)
        };
        if draining {
            // An outer call is already draining the core, and will feed these inputs.
            return;
        }
        let _guard = CrashGuard(&self.signals);
        let now = self.clock.now();
        let next_output = || self.state.borrow_mut().core.poll_output();
        loop {
            {
                let mut state = self.state.borrow_mut();
                let State { core, inputs, .. } = &mut *state;
                core.handle_all(now, inputs.drain(..));
            }
            while let Some(output) = next_output() {
                self.carry_out(output);
            }
            if self.state.borrow().inputs.is_empty() {
                break;
            }
        }
        let mut state = self.state.borrow_mut();
        state.draining = false;
        state.publish();
        let State { storage, storage_queue, .. } = &mut *state;
        storage_queue.send(storage);
        self.inbox.set_storage_room(state.storage_queue.has_room());
        self.inbox.set_write_room(state.core.has_room_for_writes());
        if !state.serving && state.core.is_serving() {
            state.serving = true;
            self.signals.serving.notify_one();
        }
        let timeout = state.core.poll_timeout();
        if timeout.is_some() && (state.armed_for.is_none() || timeout < state.armed_for) {
            self.signals.rearm.notify_one();
        }
    }

    fn carry_out(&self, output: Output) {
        match output {
            Output::Storage { ticket, request } => {
                let mut state = self.state.borrow_mut();
                match state.storage.try_read(&request) {
                    Some(answer) => state.inputs.push_back(Input::StorageDone { ticket, answer }),
                    None => state.storage_queue.push(ticket, request),
                }
            }
            Output::Peer { to, message } => self.send_to_peer(to, message),
            Output::Answer { id, response, .. } => self.answer(id, *response),
            Output::Produced { id, result } => self.answer_producer(id, result),
            Output::Gossip { to, bytes } => {
                let state = self.state.borrow();
                if let Some(connection) = state.peers.get(&to).and_then(Links::connection)
                    && let Err(error) = connection.send_datagram(bytes)
                {
                    tracing::debug!(peer = %to, %error, "gossip was not sent");
                }
            }
            Output::PushPull { to, bytes } => {
                let connection = self.state.borrow().peers.get(&to).and_then(Links::connection);
                if let Some(connection) = connection {
                    tokio::task::spawn_local(peer::push_pull(self.clone(), to, connection, bytes));
                }
            }
            Output::PushPullAnswer { bytes, .. } => {
                self.state.borrow_mut().push_pull_answer = Some(bytes);
            }
            Output::SubscriptionItem { subscription, item } => {
                self.send_item(subscription, Item::Changes(item));
            }
            Output::LogItem { subscription, item } => {
                self.send_item(subscription, Item::Log(item));
            }
            Output::Dial { peer, address } => self.dial(peer, address),
            Output::KeepFormats(next) => {
                let driver = self.clone();
                tokio::task::spawn_local(async move { formats::keep(&driver, next).await });
            }
            Output::Stopped => self.signals.stopped.notify_one(),
            Output::Abandoned { other } => self.end(NodeError::Abandoned { other }),
            Output::SetBack => self.end(NodeError::SetBack),
            Output::Foreign { peer } => self.end(NodeError::Foreign { peer }),
            Output::Removed { is_dead } => self.leave(is_dead),
        }
    }

    /// Handles the removal of this node from the cluster.
    fn leave(&self, is_dead: bool) {
        if is_dead {
            return self.end(StartError::Removed { is_dead }.into());
        }
        // The other nodes are about to disconnect. Freeze the snapshot, so that Kafka clients are
        // still redirected to them.
        self.state.borrow_mut().publisher.freeze();
        self.signals.removed.notify_one();
    }

    /// Waits until the node has left the cluster in good order.
    pub(crate) async fn removed(&self) {
        self.signals.removed.notified().await;
    }

    /// Waits until the core accepts requests.
    pub(crate) async fn serving(&self) {
        self.signals.serving.notified().await;
    }

    /// Waits until the core has finished everything.
    pub(crate) async fn stopped(&self) {
        self.signals.stopped.notified().await;
    }

    /// Waits until the core has panicked.
    pub(crate) async fn crashed(&self) {
        self.signals.crashed.notified().await;
    }

    /// Makes this process end.
    fn end(&self, why: NodeError) {
        self.state.borrow_mut().ended = Some(why);
        self.signals.ended.notify_one();
    }

    /// Waits until this process must end; returns why.
    pub(crate) async fn ended(&self) -> NodeError {
        loop {
            if let Some(why) = self.state.borrow_mut().ended.take() {
                return why;
            }
            self.signals.ended.notified().await;
        }
    }

    /// Feeds the core its timeouts, forever.
    pub(crate) async fn run_timer(self) {
        loop {
            let timeout = {
                let mut state = self.state.borrow_mut();
                state.armed_for = state.core.poll_timeout();
                state.armed_for
            };
            match timeout {
                None => self.signals.rearm.notified().await,
                Some(when) => {
                    let wait = self.clock.until(when);
                    if wait.is_zero() {
                        // Let other tasks run between two timeouts.
                        tokio::task::yield_now().await;
                        self.feed(Input::Timeout);
                        continue;
                    }
                    tokio::select! {
                        biased;
                        () = self.signals.rearm.notified() => {}
                        () = tokio::time::sleep(wait) => {}
                    }
                }
            }
        }
    }

    /// Feeds storage's answers to the core. Returns only if a storage thread has died.
    pub(crate) async fn run_storage_answers(self) {
        let arrived = self.state.borrow().storage.events();
        let mut events = Vec::new();
        loop {
            arrived.take(&mut events).await;
            let mut inputs = Vec::with_capacity(events.len());
            let had_room = self.storage_has_room();
            for event in events.drain(..) {
                inputs.push(match event {
                    StorageEvent::Done(ticket, answer) => {
                        self.state.borrow_mut().storage_queue.handle_answer(ticket);
                        Input::StorageDone { ticket, answer }
                    }
                    StorageEvent::ChangesGrew(end) => Input::ChangesGrew { end },
                    StorageEvent::ThreadLost => return,
                });
            }
            self.feed_all(inputs);
            if !had_room && self.storage_has_room() {
                self.signals.storage_room.notify_waiters();
            }
        }
    }

    /// Whether storage accepts more requests.
    fn storage_has_room(&self) -> bool {
        self.state.borrow().storage_queue.has_room()
    }

    /// Waits until storage accepts more requests.
    async fn storage_room(&self) {
        while !self.storage_has_room() {
            self.signals.storage_room.notified().await;
        }
    }

    /// Stops feeding the core. Inputs that arrive later are dropped.
    pub(crate) fn finish(&self) {
        self.state.borrow_mut().finished = true;
        self.inbox.close();
    }

    /// Stops the storage threads after everything is written and synced. Blocks. All tasks must
    /// have ended.
    pub(crate) fn stop_storage(self) {
        let state = Rc::into_inner(self.state).expect("all tasks have ended");
        state.into_inner().storage.stop();
    }
}

/// Whether an input may change which members are reachable, or what gossip says about them.
fn is_about_members(input: &Input) -> bool {
    matches!(
        input,
        Input::Gossip { .. }
            | Input::PushPull { .. }
            | Input::PushPullAnswer { .. }
            | Input::PeerConnected { .. }
            | Input::PeerDisconnected { .. }
            | Input::Timeout
    )
}
