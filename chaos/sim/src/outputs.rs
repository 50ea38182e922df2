//! Feeds inputs to a core and carries out its outputs.
//!
//! Invariants:
//!
//! - An input keeps the core's thread busy for a while; its outputs leave after that, in order.
//! - Some messages go through the codec, and must decode to what was encoded.

use rand::RngExt;
use starling_clock::NodeId;
use starling_core::format::NodeFormats;
use starling_core::keyspaces::IndexSpec;
use starling_core::peer::PeerMessage;
use starling_core::reads::SHORT_GETS;
use starling_core::storage::{StorageAnswer, StorageRequest};
use starling_core::types::{ConnectionId, Input, Output, SubscriptionId, Ticket};
use starling_event::is_lock_key;
use starling_storage::Change;
use starling_wire::codec;
use starling_wire::{ChangesFrom, ChangesItem, ChangesRequest, LogItem, Response};

use super::clients::REFRESHES;
use super::consumers::TABLES;
use super::erasures::{ERASURES, ErasureClients};
use super::event::Event;
use super::expiry::{EXPIRY, ExpiryClients};
use super::indexes::INDEXES;
use super::members::MEMBERS;
use super::moves::{JOINS, RING_OPERATOR};
use super::node::guard;
use super::operator::OPERATOR;
use super::queues::QUEUES;
use super::topics::TOPICS;
use super::transactions::TRANSACTIONS;
use super::world::{NOBODY, World};
use crate::history::{IncidentKind, TailItem, Tailed, Withheld};

/// About one in this many reads takes as long as that many further ones.
const OVERTAKEN_EVERY: u64 = 7;
const OVERTAKEN_READS: u64 = 10;
/// Time that the core takes per input, and the read lane per read, in microseconds.
const INPUT_US: u64 = 2;
const READ_US: u64 = 15;
/// One in this many messages goes through the codec.
const CODEC_EVERY: u64 = 8;

impl World {
    /// Gives the core an input and carries out its outputs. A node that gathers inputs does so a little later.
    pub(super) fn input(&mut self, node: usize, input: Box<Input>) {
        let Some(running) = self.nodes[node].running.as_mut() else { return };
        if 0 < running.gathers_us && input.is_batchable() {
            let (is_first, after_us) = (running.gathered.is_empty(), running.gathers_us);
            running.gathered.push(*input);
            if is_first {
                self.at_life(after_us, node, Event::Batch);
            }
            return;
        }
        if !running.gathered.is_empty() {
            self.carry_out(node);
        }
        self.feed(node, *input);
        self.carry_out(node);
    }

    /// Gives the core an input. Batchable inputs reach it together, before any other input or output.
    pub(super) fn feed(&mut self, node: usize, input: Input) {
        if !input.is_batchable() {
            self.feed_gathered(node);
            self.feed_batch(node, vec![input]);
        } else if let Some(running) = self.nodes[node].running.as_mut() {
            running.gathered.push(input);
        }
    }

    fn feed_gathered(&mut self, node: usize) {
        let Some(running) = self.nodes[node].running.as_mut() else { return };
        if !running.gathered.is_empty() {
            let inputs = std::mem::take(&mut running.gathered);
            self.feed_batch(node, inputs);
        }
    }

    fn feed_batch(&mut self, node: usize, inputs: Vec<Input>) {
        for input in &inputs {
            self.watch_input(node, input);
            if let Input::StorageDone { answer: StorageAnswer::Changes { changes, .. }, .. } = input
            {
                self.note_withheld(node, changes);
            }
        }
        let now = self.now(node);
        let cost_us = INPUT_US * self.nodes[node].slow * inputs.len() as u64;
        let Some(running) = self.nodes[node].running.as_mut() else { return };
        running.core_until_us = running.core_until_us.max(now.mono.0) + cost_us;
        if let Err(message) = guard(|| running.core.handle_all(now, inputs)) {
            self.panicked(node, message);
        }
        self.note_ring(node);
    }

    /// Carries out the core's outputs.
    pub(super) fn carry_out(&mut self, node: usize) {
        self.feed_gathered(node);
        while let Some(running) = self.nodes[node].running.as_mut()
            && let Some(output) = running.core.poll_output()
        {
            self.do_output(node, output);
        }
        self.note_keyspaces(node);
        let now_us = self.now_us;
        let Some(running) = self.nodes[node].running.as_mut() else { return };
        running.epoch = running.core.cluster().epoch().number();
        running.timer_us = running.core.poll_timeout().map(|at| at.0.max(now_us));
        if !running.subscribed && running.core.is_serving() {
            running.subscribed = true;
            self.subscribe(node);
        }
        self.look_after_index_service(node);
    }

    fn do_output(&mut self, node: usize, output: Output) {
        // The core has one thread: its outputs leave once it has handled all earlier inputs.
        let busy_us = self.running(node).core_until_us.saturating_sub(self.now_us);
        match output {
            Output::Storage { ticket, request } => self.ask_storage(node, busy_us, ticket, request),
            Output::Peer { to, message } => self.send_message(node, busy_us, to, message),
            Output::Gossip { to, bytes } => {
                self.gossip_packets += 1;
                let from = self.nodes[node].id;
                self.send(node, to, busy_us, Input::Gossip { from, bytes });
            }
            Output::PushPull { to, bytes } => {
                let exchange = self.next_number();
                let (from, life) = (self.nodes[node].id, self.nodes[node].life);
                self.exchanges.insert(exchange, (node, life));
                self.send(node, to, busy_us, Input::PushPull { from, exchange, bytes });
            }
            Output::PushPullAnswer { exchange, bytes } => {
                if let Some((requester, life)) = self.exchanges.remove(&exchange)
                    && self.nodes[requester].life == life
                {
                    let (from, to) = (self.nodes[node].id, self.nodes[requester].id);
                    self.send(node, to, busy_us, Input::PushPullAnswer { from, bytes });
                }
            }
            Output::Answer { connection, id, response } => {
                self.route_answer(node, busy_us, (connection, id), response);
            }
            Output::Produced { id, result } if ErasureClients::owns(id) => {
                self.take_erasable_batch(id, result.of(0).is_ok());
            }
            Output::Produced { id, result } if ExpiryClients::owns(id) => {
                self.take_timed_batch(id, &result.of(0));
            }
            Output::Produced { id, result } if TOPICS.0 <= id => self.take_produced(id, &result),
            Output::Produced { id, result } => {
                self.inbox.as_mut().expect("a script has sent it").take_produced(id, result.of(0));
            }
            Output::SubscriptionItem { subscription, item } => {
                let inbox = self.inbox.as_mut();
                match inbox.and_then(|inbox| inbox.items_mut(subscription)) {
                    Some(items) => items.push(item),
                    None => self.tail(node, subscription, &item),
                }
                let ready = Input::SubscriptionReady { subscription };
                let after_us = busy_us + self.running(node).consumer_us;
                self.at_life(after_us, node, Event::Input(Box::new(ready)));
            }
            Output::LogItem { subscription, item } => {
                self.route_log_item(node, subscription, &item);
            }
            Output::Dial { peer, .. } => {
                let peer = peer.expect("members have ids");
                let peer = self.index_of(peer);
                self.at_life(busy_us + 500, node, Event::Dial(peer));
            }
            Output::Stopped => self.stopped(node),
            Output::SetBack => self.set_back(node),
            Output::Removed { is_dead } => self.leave(node, is_dead),
            Output::Foreign { peer } => {
                self.panicked(node, format!("it takes node {peer} for one of another cluster"));
            }
            Output::KeepFormats(formats) => self.keep_formats(node, formats),
            Output::Abandoned { .. } => unreachable!("a node runs once at a time"),
        }
    }

    fn route_answer(
        &mut self,
        node: usize,
        busy_us: u64,
        (connection, id): (ConnectionId, u64),
        response: Box<Response>,
    ) {
        match connection {
            MEMBERS => self.answer_member(node, id, *response),
            OPERATOR => self.answer_operator(id, *response),
            RING_OPERATOR => self.answer_ring_operator(id, *response),
            JOINS => self.answer_joiner(id, *response),
            REFRESHES => self.answer_refresh(id, &response),
            TOPICS => self.take_answer_about_topics(id, *response),
            EXPIRY => self.take_timed_answer(id, *response),
            ERASURES => self.take_erasing_answer(id, *response),
            QUEUES => self.take_queuing_answer(id, *response),
            TRANSACTIONS => self.take_transaction_answer(id, *response),
            INDEXES | SHORT_GETS => self.take_index_answer(node, id, *response),
            TABLES => self.answer_consumer(node, id, &response),
            _ => self.answer_client(node, busy_us, id, response),
        }
    }

    fn route_log_item(&mut self, node: usize, subscription: SubscriptionId, item: &LogItem) {
        if subscription.0 / INDEXES.0 == 1 {
            self.take_index_item(node, subscription, item.clone());
        } else if ErasureClients::owns(subscription.0) {
            self.take_erasable_item(node, subscription, item);
        } else if !self.take_followed(node, subscription, item) {
            self.log_item(node, subscription, item);
        }
    }

    fn keep_formats(&mut self, node: usize, formats: NodeFormats) {
        self.nodes[node].formats = Some(formats);
        self.at_life(0, node, Event::Input(Box::new(Input::FormatsKept(formats))));
    }

    fn log_item(&mut self, node: usize, subscription: SubscriptionId, item: &LogItem) {
        if self.take_topic_item(subscription, item) {
            return;
        }
        let scripted = self.inbox.as_mut().and_then(|it| it.log_items.get_mut(&subscription));
        let Some(items) = scripted else { return self.deliver(subscription, item) };
        items.push(item.clone());
        self.at_life(0, node, Event::Input(Box::new(Input::SubscriptionReady { subscription })));
    }

    fn answer_client(&mut self, node: usize, busy_us: u64, id: u64, response: Box<Response>) {
        let operation = usize::try_from(id).expect("it is an index");
        let mut epoch = self.running(node).epoch;
        if let Response::Written { stamp, .. } | Response::Appended { stamp, .. } = &*response {
            if self.ring_operator.is_planned {
                epoch = *self.first_acks.entry((node, stamp.0)).or_insert(epoch);
            }
            self.note_ack(operation, stamp.0, epoch);
        }
        if 1 < self.history.rings.len() {
            self.history.answered_in.insert(operation, epoch);
        }
        let after_us = busy_us + self.network.way(0) * self.nodes[node].slow;
        self.at(after_us, NOBODY, Event::Answered { operation, response });
    }

    fn ask_storage(&mut self, node: usize, busy_us: u64, ticket: Ticket, request: StorageRequest) {
        if let StorageRequest::Erase { erasures, .. } = &request {
            self.erasures.note(erasures);
        }
        let now_us = self.now_us;
        let cost_us = READ_US * self.nodes[node].slow * self.nodes[node].slow_disk;
        let running = self.running(node);
        if request.is_write_lane() {
            running.writes.push((ticket, request));
            if !std::mem::replace(&mut running.committing, true) {
                self.at_life(busy_us + 5, node, Event::Commit);
            }
            return;
        }
        running.reads_waiting += 1;
        if matches!(request, StorageRequest::Hide(_)) {
            // A node does that on the core's thread, without the disk.
            return self.at_life(busy_us, node, Event::Read(ticket, Box::new(request)));
        }
        running.reads_until_us = running.reads_until_us.max(now_us + busy_us) + cost_us;
        // A node reads on several threads, so later reads overtake one that waits for the disk.
        let is_overtaken = running.reads_until_us.is_multiple_of(OVERTAKEN_EVERY);
        let waits_us = if is_overtaken { OVERTAKEN_READS * READ_US } else { 0 };
        let after_us = running.reads_until_us - now_us + waits_us;
        self.at_life(after_us, node, Event::Read(ticket, Box::new(request)));
    }

    fn send_message(&mut self, node: usize, busy_us: u64, to: NodeId, mut message: PeerMessage) {
        self.watch_output(node, to, &message);
        self.messages += 1;
        self.ring_messages += u64::from(matches!(message, PeerMessage::Ring(_)));
        if self.messages.is_multiple_of(CODEC_EVERY) {
            let mut bytes = Vec::new();
            codec::encode(&message, &mut bytes);
            message = codec::decode(&bytes).expect("what was encoded decodes");
            self.trace.mix(&bytes);
        }
        let from = self.nodes[node].id;
        let peer = self.index_of(to);
        let connected = self.network.connection(node, peer).is_some();
        let queued = connected
            .then(|| self.network.enqueue(self.now_us, node, peer, size_on_link(&message)))
            .flatten();
        if let Some(queued_us) = queued {
            self.send(node, to, busy_us + queued_us, Input::Peer { from, message });
        } else {
            let unsent = Box::new(Input::Unsent { to, message });
            self.at_life(busy_us, node, Event::Input(unsent));
        }
    }

    #[expect(clippy::unused_self, reason = "nodes are this world's")]
    pub(super) fn index_of(&self, node: NodeId) -> usize {
        usize::try_from(node.0 - 1).expect("nodes are few")
    }

    fn send(&mut self, node: usize, to: NodeId, after_us: u64, input: Input) {
        let to = self.index_of(to);
        let Some(connection) = self.network.connection(node, to) else { return };
        let slow = self.nodes[node].slow.max(self.nodes[to].slow);
        let after_us = after_us + self.network.distance_us;
        let repeats = matches!(input, Input::Peer { .. });
        let [first, again] = self.network.ways(node, to, repeats);
        let input = Box::new(input);
        if let Some(way) = again {
            let input = input.clone();
            let arrival = Event::Arrival { from: node, connection, input };
            self.at(after_us + way * slow, to, arrival);
        }
        if let Some(way) = first {
            let arrival = Event::Arrival { from: node, connection, input };
            self.at(after_us + way * slow, to, arrival);
        }
    }

    pub(super) fn dial(&mut self, node: usize, peer: usize) {
        let address = super::node::address_of(NodeId(peer as u64 + 1));
        let hello = self.running(node).hello();
        // A node with another member list is rejected, and may dial a member that does not exist.
        let is_there = self.nodes.get(peer).is_some_and(|it| {
            let mut running = it.running.iter().filter(|_| !it.paused);
            running.any(|running| running.hello().check(&hello).is_ok())
        });
        if !is_there || self.network.is_broken(node, peer) {
            let failed = Box::new(Input::DialFailed { address });
            self.at_life(20_000, node, Event::Input(failed));
        } else if self.network.connect(node, peer) {
            let (own, other) = (self.nodes[node].id, self.nodes[peer].id);
            let formats = self.running(peer).core.formats();
            let dialled = Input::PeerConnected { peer: other, address: Some(address), formats };
            self.at_life(100, node, Event::Input(Box::new(dialled)));
            let formats = self.running(node).core.formats();
            let accepted = Input::PeerConnected { peer: own, address: None, formats };
            self.at_life(100, peer, Event::Input(Box::new(accepted)));
        }
    }

    /// Closes a pair's connection; both nodes notice within `within_us`.
    pub(super) fn disconnect(&mut self, a: usize, b: usize, within_us: u64) {
        if self.network.disconnect(a, b) {
            for (node, peer) in [(a, b), (b, a)] {
                let after_us = self.random.random_range(500..within_us);
                self.at_life(after_us, node, Event::PeerGone(peer));
            }
        }
    }

    fn subscribe(&mut self, node: usize) {
        let from = self.nodes[node].cursor.map_or(ChangesFrom::Oldest, ChangesFrom::Cursor);
        // Unique in the whole history.
        let subscription = SubscriptionId(self.nodes[node].life << 16 | self.nodes[node].id.0);
        let request = ChangesRequest {
            keyspace: None,
            prefix: codec::Blob::default(),
            partitions: None,
            from,
            follow: true,
        };
        if let Some(cursor) = self.nodes[node].cursor {
            self.note_tail(node, subscription, Tailed::From(cursor));
        }
        let subscribe = Box::new(Input::Subscribe { subscription, request });
        self.at_life(0, node, Event::Input(subscribe));
        self.at_life(0, node, Event::Work);
        self.incident(node, IncidentKind::Started);
        let core = &self.running(node).core;
        if core.keyspaces().ring().is_none() {
            let ring = core.cluster().digest();
            self.incident(node, IncidentKind::Serves { ring });
        }
    }

    /// Records which of the changes that a node has read from its log may be kept from consumers.
    fn note_withheld(&mut self, node: usize, changes: &[Change]) {
        let id = self.nodes[node].id;
        let Some(running) = &self.nodes[node].running else { return };
        let log = running.writer.storage().disk_id().0;
        for change in changes {
            let keyspace = change.event.keyspace;
            let stored = running.core.keyspaces().get_id(keyspace);
            let reason = if is_lock_key(&change.event.key) {
                Withheld::Lock
            } else if stored.is_some_and(|it| IndexSpec::of(&it.settings.name).is_some()) {
                Withheld::IndexEntry
            } else if self.history.dropped.contains_key(&keyspace)
                || running.core.keyspaces().get_live(keyspace).is_none()
            {
                Withheld::Keyspace(keyspace)
            } else {
                continue;
            };
            self.history.withheld.insert((id, log, change.sequence), reason);
        }
    }

    fn note_tail(&mut self, node: usize, subscription: SubscriptionId, what: Tailed) {
        let (at_us, id) = (self.now_us, self.nodes[node].id);
        let log = self.running(node).writer.storage().disk_id().0;
        let subscription = subscription.0;
        self.history.tails.push(TailItem { at_us, node: id, log, subscription, what });
    }

    fn tail(&mut self, node: usize, subscription: SubscriptionId, item: &ChangesItem) {
        match item {
            ChangesItem::Batch { changes, next, .. } => {
                for change in &changes.0 {
                    let change = Tailed::Change {
                        sequence: change.sequence,
                        keyspace: change.keyspace.0.clone(),
                        key: change.key.0.clone(),
                        stamp: change.version.stamp.0,
                        payload: change.version.payload.0.clone(),
                    };
                    self.note_tail(node, subscription, change);
                }
                self.note_tail(node, subscription, Tailed::Next(next.sequence));
                self.nodes[node].cursor = Some(*next);
            }
            ChangesItem::Gap { from, to } => {
                self.note_tail(node, subscription, Tailed::Gap { from: *from, to: *to });
                self.nodes[node].cursor = Some(*to);
            }
            ChangesItem::End { next } => self.nodes[node].cursor = Some(*next),
            ChangesItem::Error(_) => {}
        }
    }
}

/// The size by which a message counts as large. On real links, a bundle of small puts is never large. Simulated
/// links draw the line much lower, so a bundle counts as its largest event.
fn size_on_link(message: &PeerMessage) -> usize {
    match message {
        PeerMessage::Write { direct: true, events, .. } => {
            events.iter().map(|event| event.len()).max().unwrap_or(0)
        }
        _ => message.size(),
    }
}
