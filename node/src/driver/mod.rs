//! [`Driver`]: feeds inputs to the core and carries out its outputs, in order. It decides nothing.
//!
//! Invariants:
//!
//! - After each batch of inputs the core is drained completely, and only then do the storage
//!   threads get their requests: one wake-up per batch.
//! - The core is never re-entered: inputs that arise while an output is carried out are queued, and
//!   fed by the same call.
//! - Memory is bounded: unsent messages to peers here, storage requests by their queue, a client's
//!   requests and answers by its listener. At a limit, nothing more is read from clients and peers, and
//!   messages to a peer go back to the core.
//!
//! Everything here runs on one thread; no borrow of the driver is held across an `await`.

pub(crate) mod certificates;
mod formats;
mod greeting;
pub(crate) mod healing;
mod mailbox;
pub(crate) mod peer;
pub(crate) mod storage;
mod storage_queue;

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_client::transport::{Credentials, LargeFrameBudget, Resolver};
use starling_clock::NodeId;
use starling_wire::{ChangesItem, Header, LogItem, Request, Response, WireError};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::greeting::PeerError;
use self::peer::Links;
use self::storage::{StorageEvent, StorageThreads};
use self::storage_queue::StorageQueue;
use crate::access::Access;
use crate::data_dir::format::IdentityFile;
use crate::error::NodeError;
use crate::io::time::Clock;
use crate::listeners::{Asked, Clients, Door, RequestMetrics};
use starling_core::Core;
use starling_core::format::NodeFormats;
use starling_core::peer::{Hello, PeerMessage, Stranger};
use starling_core::process::Process;
use starling_core::producers::{Batch, Placed, Rejected};
use starling_core::types::{ConnectionId, Input, Instant, Output, SubscriptionId};

/// What a client speaks. Connections are counted by it, so that those of one kind cannot lock out
/// the others.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Protocol {
    /// Starling's own, over QUIC.
    Starling,
    /// That of Apache Kafka.
    Kafka,
}

/// The driver's counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) requests: RequestMetrics,
    /// Client connections by [`Protocol`].
    pub(crate) client_connections: [usize; 2],
    /// Connected peers.
    pub(crate) peers: usize,
}

/// An item for the stream of a subscription.
pub(crate) enum Item {
    /// Of a subscription to the node's own change log.
    Changes(Arc<ChangesItem>),
    /// Of one to the logs of partitions.
    Log(Arc<LogItem>),
}

impl Item {
    /// Whether the stream ends after it.
    pub(crate) fn is_last(&self) -> bool {
        match self {
            Self::Changes(item) => {
                matches!(**item, ChangesItem::End { .. } | ChangesItem::Error(_))
            }
            Self::Log(item) => matches!(**item, LogItem::End | LogItem::Error(_)),
        }
    }
}

/// The parameters of a driver.
pub(crate) struct DriverConfig {
    /// Sent to peers, with the age of the process: see [`Driver::hello`].
    pub(crate) hello: Hello,
    /// This node.
    pub(crate) node: NodeId,
    /// Has the formats of the data directory.
    pub(crate) identity: Arc<IdentityFile>,
    /// Whether the node was never started before.
    pub(crate) is_new: bool,
    /// For dialling peers.
    pub(crate) endpoint: quinn::Endpoint,
    /// For dialling peers.
    pub(crate) peer_config: RefCell<quinn::ClientConfig>,
    /// The credentials for checking connections; `certificates.rs` replaces them.
    pub(crate) credentials: watch::Sender<Credentials>,
    /// For dialling nodes: their names are resolved at each dial.
    pub(crate) resolver: Resolver,
    /// Most bytes that may wait for a peer.
    pub(crate) peer_queue_bytes: usize,
    /// Most bytes that may wait for a client.
    pub(crate) client_queue_bytes: usize,
    /// Longest payload that the core accepts.
    pub(crate) payload_size_max: usize,
    /// How long the node keeps its change log, in milliseconds.
    pub(crate) changes_age_ms_max: u64,
    /// Most client connections at a time, by [`Protocol`].
    pub(crate) connections_max: [usize; 2],
    /// What storage has found damaged.
    pub(crate) damage: starling_storage::DamageLog,
    /// Who may do what.
    pub(crate) access: Arc<Access>,
    /// Memory for large frames of clients.
    pub(crate) client_budget: LargeFrameBudget,
    /// Memory for large items of subscriptions that clients have not read yet.
    pub(crate) item_budget: LargeFrameBudget,
    /// Memory for large frames of peers: clients cannot use it up.
    pub(crate) peer_budget: LargeFrameBudget,
}

/// The state behind [`Driver`].
struct State {
    core: Core,
    storage: StorageThreads,
    clients: Clients,
    peers: BTreeMap<NodeId, Links>,
    subscriptions: BTreeMap<SubscriptionId, mpsc::Sender<Item>>,
    exchanges: BTreeMap<u64, oneshot::Sender<Bytes>>,
    /// Who waits for the batches of producers.
    batches: BTreeMap<u64, oneshot::Sender<Result<Placed, Rejected>>>,
    dialling: BTreeSet<String>,
    /// The last id given out; none is reused.
    names: u64,
    inputs: VecDeque<Input>,
    draining: bool,
    storage_queue: StorageQueue,
    armed_for: Option<Instant>,
    peer_messages_unsent: u64,
    /// A task waits until large writes may be read again.
    writes_wait: bool,
    /// Client connections by [`Protocol`], including those without a stream.
    client_connections: [usize; 2],
    /// A peer has talked to this node, so they have the same ring.
    is_known: bool,
    /// The peer that has reported another ring to this new node.
    other_ring: Option<NodeId>,
    /// Why this process must end.
    ended: Option<NodeError>,
    /// The core accepts requests.
    serving: bool,
    /// The core gets no more inputs.
    finished: bool,
}

/// The core and everything connected to it. Clones share it.
#[derive(Clone)]
pub(crate) struct Driver {
    state: Rc<RefCell<State>>,
    config: Rc<DriverConfig>,
    clock: Clock,
    /// The timer must be reset.
    rearm: Rc<Notify>,
    /// Storage accepts requests again.
    storage_room: Rc<Notify>,
    /// The core has room for large writes.
    write_room: Rc<Notify>,
    serving: Rc<Notify>,
    stopped: Rc<Notify>,
    other_ring: Rc<Notify>,
    ended: Rc<Notify>,
}

impl Driver {
    /// Starts without connections. Must be called inside a `LocalSet`.
    pub(crate) fn new(
        core: Core,
        storage: StorageThreads,
        clock: Clock,
        config: DriverConfig,
    ) -> Self {
        let state = State {
            core,
            storage,
            clients: Clients::default(),
            peers: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            exchanges: BTreeMap::new(),
            batches: BTreeMap::new(),
            dialling: BTreeSet::new(),
            names: 0,
            inputs: VecDeque::new(),
            draining: false,
            storage_queue: StorageQueue::default(),
            armed_for: None,
            peer_messages_unsent: 0,
            writes_wait: false,
            client_connections: [0; 2],
            is_known: false,
            other_ring: None,
            ended: None,
            serving: false,
            finished: false,
        };
        let notify = || Rc::new(Notify::new());
        Self {
            state: Rc::new(RefCell::new(state)),
            config: Rc::new(config),
            clock,
            rearm: notify(),
            storage_room: notify(),
            write_room: notify(),
            serving: notify(),
            stopped: notify(),
            other_ring: notify(),
            ended: notify(),
        }
    }

    /// Who may do what.
    pub(crate) fn access(&self) -> &Arc<Access> {
        &self.config.access
    }

    /// The parameters of the driver.
    pub(crate) fn config(&self) -> &DriverConfig {
        &self.config
    }

    /// The handshake that this process sends to peers now.
    pub(crate) fn hello(&self) -> Hello {
        Hello { age_ms: self.mono().0 / 1000, ..self.config.hello.clone() }
    }

    /// How long it is until then.
    pub(crate) fn until(&self, when: Instant) -> Duration {
        self.clock.until(when)
    }

    /// The monotonic clock.
    pub(crate) fn mono(&self) -> Instant {
        self.clock.mono()
    }

    /// Whether the core accepts requests.
    pub(crate) fn is_serving(&self) -> bool {
        self.state.borrow().core.is_serving()
    }

    /// An id that was not used before in this run of the node.
    pub(crate) fn name(&self) -> u64 {
        let mut state = self.state.borrow_mut();
        state.names += 1;
        state.names
    }

    /// A number that no other run of any node draws.
    pub(crate) fn draw(&self) -> u64 {
        xxh3_64_with_seed(&self.name().to_le_bytes(), self.config.hello.run)
    }

    /// The core's state, for listeners. Must not be held while anything is fed, or across an `await`.
    pub(crate) fn core(&self) -> Ref<'_, Core> {
        Ref::map(self.state.borrow(), |state| &state.core)
    }

    /// Feeds one input, and carries out everything that follows from it.
    pub(crate) fn feed(&self, input: Input) {
        self.feed_all([input]);
    }

    /// Feeds inputs that came together, and carries out everything that follows from them.
    pub(crate) fn feed_all(&self, inputs: impl IntoIterator<Item = Input>) {
        let draining = {
            let mut state = self.state.borrow_mut();
            if state.finished {
                return;
            }
            state.inputs.extend(inputs);
            std::mem::replace(&mut state.draining, true)
        };
        if draining {
            // The call that is draining the core feeds them.
            return;
        }
        let now = self.clock.now();
        loop {
            let output = {
                let mut state = self.state.borrow_mut();
                let State { core, inputs, .. } = &mut *state;
                for input in inputs.drain(..) {
                    core.handle(now, input);
                }
                core.poll_output()
            };
            match output {
                Some(output) => self.carry_out(output),
                None if self.state.borrow().inputs.is_empty() => break,
                None => {}
            }
        }
        let mut state = self.state.borrow_mut();
        state.draining = false;
        let State { storage, storage_queue, .. } = &mut *state;
        storage_queue.send(storage);
        if state.writes_wait && state.core.has_room_for_writes() {
            state.writes_wait = false;
            self.write_room.notify_waiters();
        }
        if !state.serving && state.core.is_serving() {
            state.serving = true;
            self.serving.notify_one();
        }
        let timeout = state.core.poll_timeout();
        if timeout.is_some() && (state.armed_for.is_none() || timeout < state.armed_for) {
            self.rearm.notify_one();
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
            Output::Answer { id, response, .. } => self.answer(id, &response),
            Output::Produced { id, result } => {
                let waiting = self.state.borrow_mut().batches.remove(&id);
                if let Some(waiting) = waiting {
                    // The producer may have left.
                    let _ = waiting.send(result);
                }
            }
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
                    let driver = self.clone();
                    tokio::task::spawn_local(async move {
                        peer::push_pull(driver, to, connection, bytes).await;
                    });
                }
            }
            Output::PushPullAnswer { exchange, bytes } => {
                let exchange = self.state.borrow_mut().exchanges.remove(&exchange);
                if let Some(exchange) = exchange {
                    // The receiver may be gone: then nobody wants the answer.
                    let _ = exchange.send(bytes);
                }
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
            Output::Stopped => self.stopped.notify_one(),
            Output::Abandoned { other } => self.end(NodeError::Abandoned { other }),
            Output::SetBack => self.end(NodeError::SetBack),
        }
    }

    /// Waits until the core accepts requests.
    pub(crate) async fn serving(&self) {
        self.serving.notified().await;
    }

    /// Waits until the core has finished everything.
    pub(crate) async fn stopped(&self) {
        self.stopped.notified().await;
    }

    /// Waits until a peer reports another ring to this new node; returns the peer.
    pub(crate) async fn other_ring(&self) -> NodeId {
        loop {
            let peer = self.state.borrow().other_ring;
            match peer {
                Some(peer) => return peer,
                None => self.other_ring.notified().await,
            }
        }
    }

    /// Makes this process end.
    pub(crate) fn end(&self, why: NodeError) {
        self.state.borrow_mut().ended = Some(why);
        self.ended.notify_one();
    }

    /// Waits until this process must end; returns why.
    pub(crate) async fn ended(&self) -> NodeError {
        loop {
            if let Some(why) = self.state.borrow_mut().ended.take() {
                return why;
            }
            self.ended.notified().await;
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
                None => self.rearm.notified().await,
                Some(when) => {
                    let wait = self.clock.until(when);
                    if wait.is_zero() {
                        // Other tasks run between two timeouts.
                        tokio::task::yield_now().await;
                        self.feed(Input::Timeout);
                        continue;
                    }
                    tokio::select! {
                        biased;
                        () = self.rearm.notified() => {}
                        () = tokio::time::sleep(wait) => {}
                    }
                }
            }
        }
    }

    /// Feeds the core storage's answers; returns if a storage thread is lost.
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
                self.storage_room.notify_waiters();
            }
        }
    }

    /// Whether storage accepts more requests.
    pub(crate) fn storage_has_room(&self) -> bool {
        self.state.borrow().storage_queue.has_room()
    }

    /// Waits until storage accepts more requests.
    pub(crate) async fn storage_room(&self) {
        while !self.storage_has_room() {
            self.storage_room.notified().await;
        }
    }

    /// Waits until the core has room for large writes.
    pub(crate) async fn write_room(&self) {
        loop {
            let told = {
                let mut state = self.state.borrow_mut();
                if state.core.has_room_for_writes() {
                    return;
                }
                state.writes_wait = true;
                self.write_room.notified()
            };
            told.await;
        }
    }

    /// Stops feeding the core: whatever ends later, ends without it.
    pub(crate) fn finish(&self) {
        self.state.borrow_mut().finished = true;
    }

    /// Stops the storage threads after everything is written and synced. Blocks. All tasks must
    /// have ended.
    pub(crate) fn stop_storage(self) {
        let state = Rc::try_unwrap(self.state);
        assert!(state.is_ok(), "all tasks have ended");
        if let Ok(state) = state {
            state.into_inner().storage.stop();
        }
    }
}

/// A client's connection, which counts until this is dropped.
pub(crate) struct Admitted {
    driver: Driver,
    protocol: Protocol,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.driver.state.borrow_mut().client_connections[self.protocol as usize] -= 1;
    }
}

/// Clients.
impl Driver {
    /// Counts a client's connection; returns `None` if the limit is reached.
    pub(crate) fn admit_client(&self, protocol: Protocol) -> Option<Admitted> {
        let count = &mut self.state.borrow_mut().client_connections[protocol as usize];
        if self.config.connections_max[protocol as usize] <= *count {
            return None;
        }
        *count += 1;
        Some(Admitted { driver: self.clone(), protocol })
    }

    /// A client has connected.
    pub(crate) fn open(&self, id: ConnectionId, door: Rc<dyn Door>) {
        self.state.borrow_mut().clients.open(id, door);
    }

    /// A client has disconnected.
    pub(crate) fn close(&self, id: ConnectionId) {
        let was_open = self.state.borrow_mut().clients.close(id);
        if was_open {
            self.feed(Input::ConnectionClosed { connection: id });
        }
    }

    /// Submits a client's requests, each with the id that the client gave it.
    pub(crate) fn request(&self, connection: ConnectionId, requests: Vec<(u64, Header, Request)>) {
        let now = self.mono();
        let mut inputs = Vec::with_capacity(requests.len());
        {
            let mut state = self.state.borrow_mut();
            let State { core, clients, .. } = &mut *state;
            for (id, header, request) in requests {
                let asked = Asked::of(&request, core.keyspaces());
                let id = clients.begin((connection, id), asked, now);
                inputs.push(Input::Request { connection, id, header, request });
            }
        }
        self.feed_all(inputs);
    }

    /// Submits a producer's batch. No answer comes if the node stops first.
    pub(crate) async fn produce(&self, batch: Batch) -> Result<Placed, Rejected> {
        let (id, since, (sender, answer)) = (self.name(), self.mono(), oneshot::channel());
        let actions: Vec<_> = batch.records.iter().map(|record| record.action).collect();
        self.state.borrow_mut().batches.insert(id, sender);
        self.feed(Input::Produce { id, batch: Box::new(batch) });
        let result = answer.await.expect("the sender stays until it is used");
        let took_us = self.mono().0 - since.0;
        self.state.borrow_mut().clients.count_records(&actions, &result, took_us);
        result
    }

    /// Answers a request that does not reach the core.
    pub(crate) fn refuse(&self, connection: ConnectionId, id: u64, error: WireError) {
        let response = Response::Error(error);
        let door = self.state.borrow_mut().clients.refuse(connection, &response);
        if let Some(door) = door {
            door.answer(id, &response);
        }
    }

    fn answer(&self, number: u64, response: &Response) {
        let now = self.mono();
        let answered = self.state.borrow_mut().clients.end(number, response, now);
        if let Some((door, id)) = answered {
            door.answer(id, response);
        }
    }

    /// Counters that the core does not have.
    pub(crate) fn metrics(&self) -> Metrics {
        let state = self.state.borrow();
        Metrics {
            requests: state.clients.metrics().clone(),
            client_connections: state.client_connections,
            peers: state.peers.len(),
        }
    }

    /// Registers a subscription's stream; its items arrive at the receiver.
    pub(crate) fn add_subscription(&self, id: SubscriptionId) -> mpsc::Receiver<Item> {
        let (sender, receiver) = mpsc::channel(1);
        let before = self.state.borrow_mut().subscriptions.insert(id, sender);
        assert!(before.is_none(), "names are used once");
        receiver
    }

    fn send_item(&self, subscription: SubscriptionId, item: Item) {
        if let Some(items) = self.state.borrow().subscriptions.get(&subscription) {
            let sent = items.try_send(item);
            assert!(
                !matches!(sent, Err(mpsc::error::TrySendError::Full(_))),
                "one item of a subscription is in flight at a time"
            );
        }
    }

    /// Removes a subscription's stream; returns `false` if it was removed before.
    pub(crate) fn remove_subscription(&self, id: SubscriptionId) -> bool {
        self.state.borrow_mut().subscriptions.remove(&id).is_some()
    }
}

/// Peers.
impl Driver {
    /// Called only while the core is drained: a message that cannot be sent is its next input.
    fn send_to_peer(&self, to: NodeId, message: PeerMessage) {
        let mut state = self.state.borrow_mut();
        let sent = match state.peers.get(&to).and_then(Links::preferred) {
            Some(link) => link.send(message, self.config.peer_queue_bytes),
            None => Err(message),
        };
        let Err(message) = sent else { return };
        state.peer_messages_unsent += 1;
        let unsent = state.peer_messages_unsent;
        // Logged at each power of two: a peer that is away must not fill the log.
        if unsent.is_power_of_two() {
            tracing::warn!(peer = %to, unsent, "messages to peers could not be sent so far");
        }
        state.inputs.push_back(Input::Unsent { to, message });
    }

    /// Whether a message that has waited must still be sent.
    pub(crate) fn is_wanted(&self, to: NodeId, message: &PeerMessage) -> bool {
        self.state.borrow().core.is_wanted(to, message)
    }

    fn dial(&self, peer: Option<NodeId>, address: String) {
        let mut state = self.state.borrow_mut();
        if peer.is_some_and(|peer| state.peers.contains_key(&peer)) {
            return;
        }
        if state.dialling.insert(address.clone()) {
            tokio::task::spawn_local(peer::dial(self.clone(), peer, address));
        }
    }

    /// A dial has succeeded or failed.
    pub(crate) fn dial_ended(&self, address: &str) {
        self.state.borrow_mut().dialling.remove(address);
    }

    /// The open connections to another process of `peer` that takes precedence over `process`, the
    /// one in use first; `None` if there are none.
    pub(crate) fn connections_to_rival(
        &self,
        peer: NodeId,
        process: &Process,
    ) -> Option<Vec<quinn::Connection>> {
        let state = self.state.borrow();
        let links = state.peers.get(&peer)?;
        let installed = state.core.disks().table().get(peer).map(|known| known.disk);
        let in_use = links.preferred().into_iter();
        let rivals = in_use.chain(links.all()).filter(|link| {
            link.process.run != process.run
                && link.process.precedes(process, installed)
                && link.connection.close_reason().is_none()
        });
        let connections: Vec<_> = rivals.map(|link| link.connection.clone()).collect();
        (!connections.is_empty()).then_some(connections)
    }

    /// A peer has sent what nodes send only within their ring.
    pub(crate) fn peer_talks(&self) {
        self.state.borrow_mut().is_known = true;
    }

    /// A peer has another ring. A node that has been in the cluster assumes that its own ring is
    /// right; a new one that no peer has talked to assumes that it is wrong.
    pub(crate) fn meet_other_ring(&self, peer: NodeId) {
        let mut state = self.state.borrow_mut();
        if self.config.is_new && !state.is_known {
            state.other_ring = Some(peer);
            self.other_ring.notify_one();
        }
    }

    /// A peer's stream is open. `dialled`: the address, if this node dialled.
    pub(crate) fn add_peer(&self, peer: NodeId, dialled: Option<String>, link: peer::Link) {
        let formats = link.formats;
        {
            let mut state = self.state.borrow_mut();
            let preferred_is_ours = self.config.node < peer;
            let links = state.peers.entry(peer).or_insert_with(|| Links::new(preferred_is_ours));
            links.add(dialled.is_some(), link);
        }
        self.feed(Input::PeerConnected { peer, address: dialled, formats });
    }

    /// A connection to a peer is lost.
    pub(crate) fn remove_peer(&self, peer: NodeId, link: u64) {
        let (next, was_in_use) = {
            let mut state = self.state.borrow_mut();
            let Some(links) = state.peers.get_mut(&peer) else { return };
            let was_in_use = links.is_in_use(link);
            links.remove(link);
            let next = links.preferred().map(|link| link.formats);
            if next.is_none() {
                state.peers.remove(&peer);
            }
            (next, was_in_use)
        };
        match next {
            None => self.feed(Input::PeerDisconnected { peer }),
            // Messages use the other connection from now on; those in transit are lost.
            Some(formats) if was_in_use => {
                self.feed(Input::PeerConnected { peer, address: None, formats });
            }
            Some(_) => {}
        }
    }

    /// Closes the connections to peers that do not allow the format that this node is about to use.
    pub(crate) fn refuse_older_peers(&self, own: NodeFormats) {
        for (&peer, links) in &self.state.borrow().peers {
            for link in links.all() {
                let nodes = [(self.config.node, own), (peer, link.formats)];
                if let Err(error) = Stranger::check_formats(nodes) {
                    PeerError::from(error).close(&link.connection);
                }
            }
        }
    }

    /// Registers a push-pull that the core will answer.
    pub(crate) fn add_exchange(&self) -> (u64, oneshot::Receiver<Bytes>) {
        let name = self.name();
        let (sender, receiver) = oneshot::channel();
        self.state.borrow_mut().exchanges.insert(name, sender);
        (name, receiver)
    }

    /// Nobody waits for the answer to a push-pull any more.
    pub(crate) fn remove_exchange(&self, name: u64) {
        self.state.borrow_mut().exchanges.remove(&name);
    }

    /// Finishes all streams, and waits until the other ends have read everything and closed their
    /// connections.
    pub(crate) async fn flush(&self) {
        let (clients, links) = {
            let state = self.state.borrow();
            // They take no more answers from here on.
            let clients: Vec<_> = state.clients.doors().map(|door| door.finish()).collect();
            let links = state.peers.values().flat_map(Links::all);
            let links = links.map(|link| (link.outbox.clone(), link.connection.clone()));
            (clients, links.collect::<Vec<_>>())
        };
        for (outbox, _) in &links {
            outbox.close();
        }
        for client in clients {
            client.await;
        }
        for (_, connection) in links {
            connection.closed().await;
        }
    }
}
