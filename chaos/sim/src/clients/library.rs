//! Clients that run the client library's [`Retry`]. This file only stands in for the library's
//! connections and timers; every decision about a retry is the library's.
//!
//! Invariants:
//!
//! - An error is recorded when it arrives. An answer is recorded when the library returns it, and
//!   only then: that is when its promises begin.
//! - If the library says that nothing happened, the history says so of every attempt.
//! - A client learns the cluster time, the epoch, the members and their state from a node, as the
//!   library does.

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use starling_client_core::Health;
use starling_client_core::retry::{
    Action, Context, Event as Told, Failure, Nodes, Options, Retry, Role, Scope,
};
use starling_clock::NodeId;
use starling_core::types::{ConnectionId, Input};
use starling_wire::{ErrorCode, ErrorKind, Header, Request, RequestId, Response};

use super::{Client, Intent, reply_of, wire};
use crate::event::Event;
use crate::history::{Command, Reply};
use crate::world::{NOBODY, World, any_of, instant};

/// The connection over which all clients ask for the members.
pub(crate) const REFRESHES: ConnectionId = ConnectionId(1 << 52);
/// The shortest and the longest time between two refreshes, in microseconds.
const REFRESH_US: Range<u64> = 100_000..10_000_000;
/// How long a node that has failed is avoided, in microseconds.
const AVOID_US: u64 = 250_000;
/// The library's default.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// In a run with faults, one in this many attempts loses its connection soon after it is sent, and
/// one in this many requests has a timeout that may end it in the middle of a round.
const MISHAP_ONE_IN: u32 = 100;

/// What the library would know of the nodes, and the request in flight.
#[derive(Debug)]
pub(super) struct Library {
    /// By index, all nodes that it has heard of.
    peers: Vec<Peer>,
    epoch: u64,
    /// How long answers seem to take. It differs between clients, and so do their hedge delays.
    usual_time: Duration,
    /// Whether a refresh was requested and has not been answered.
    is_stale: bool,
    /// The id of the last refresh, and when it was sent.
    refresh: (u64, u64),
    call: Option<Call>,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    is_member: bool,
    health: Health,
    avoided_until_us: u64,
    /// Its answers so far.
    heard: u64,
    /// When the last one came.
    heard_at_us: u64,
}

#[derive(Debug)]
struct Call {
    retry: Retry,
    intent: Intent,
    /// All attempts, as operations.
    attempts: Vec<usize>,
    /// The node of the current round, and its attempts.
    node: usize,
    first: Option<usize>,
    hedge: Option<usize>,
    waiting: Waiting,
}

/// What happens when a call wakes up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Waiting {
    Pause,
    Answer,
    /// As `Answer`, but the connection of the first attempt breaks.
    Loss,
}

impl Peer {
    const NEW: Self = Self {
        is_member: true,
        health: Health::Good,
        avoided_until_us: 0,
        heard: 0,
        heard_at_us: 0,
    };
}

impl Library {
    pub(super) fn new(random: &mut ChaCha8Rng, nodes: usize) -> Self {
        Self {
            peers: vec![Peer::NEW; nodes],
            epoch: 1,
            usual_time: Duration::from_micros(250 << random.random_range(0..7)),
            is_stale: true,
            refresh: (0, 0),
            call: None,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.call.is_some()
    }
}

impl Client {
    fn library(&mut self) -> &mut Library {
        self.library.as_mut().expect("it is not a careless client")
    }

    fn call(&mut self) -> &mut Call {
        self.library().call.as_mut().expect("a request is in flight")
    }

    /// Tells the library's machine of an event, and returns what it wants next.
    fn step(&mut self, now_us: u64, event: Told) -> Action {
        let library = self.library.as_mut().expect("it is not a careless client");
        let call = library.call.as_mut().expect("a request is in flight");
        let nodes = View {
            peers: &library.peers,
            epoch: library.epoch,
            first: call.intent.coordinator,
            now_us,
        };
        let context = Context { now: instant(now_us), session: &self.session, nodes: &nodes };
        let step = call.retry.handle(context, event);
        if let Some(node) = step.avoid {
            library.peers[index(node)].avoided_until_us = now_us + AVOID_US;
        }
        library.is_stale |= step.refresh;
        step.action
    }
}

/// The nodes for one request. Unlike the library's routing it ignores the ring, so that every node
/// coordinates every key.
struct View<'a> {
    peers: &'a [Peer],
    epoch: u64,
    first: usize,
    now_us: u64,
}

impl Nodes for View<'_> {
    fn epoch(&self) -> u64 {
        self.epoch
    }

    fn next_turn(&self) -> usize {
        self.first
    }

    fn pick(
        &self,
        turn: usize,
        tried: &[NodeId],
        failed: Option<NodeId>,
    ) -> Option<(NodeId, Health)> {
        let in_turn = (0..self.peers.len()).map(|step| (turn + step) % self.peers.len());
        let nodes = in_turn.filter(|&at| self.peers[at].is_member).map(|at| {
            let (node, peer) = (NodeId(at as u64 + 1), self.peers[at]);
            let is_avoided = Some(node) == failed || self.now_us < peer.avoided_until_us;
            (node, if is_avoided { Health::Bad } else { peer.health })
        });
        nodes.filter(|(node, _)| !tried.contains(node)).min_by_key(|(_, health)| *health)
    }

    fn is_closed(&self) -> bool {
        false
    }
}

impl World {
    /// Whether a new client still waits for a node to tell it the cluster time. It acts again
    /// later.
    pub(super) fn is_connecting(&mut self, slot: usize) -> bool {
        let client = &mut self.clients.sessions[slot];
        let Some(library) = client.library.as_mut().filter(|_| !client.session.knows_time()) else {
            return false;
        };
        library.is_stale = true;
        self.refresh_if_due(slot);
        self.at(10_000, NOBODY, Event::ClientActs(slot));
        true
    }

    pub(super) fn begin_call(&mut self, slot: usize, intent: Intent) {
        let timeout_ms = if self.has_mishap() {
            1 << self.clients.random.random_range(0..8)
        } else {
            self.clients.draw_timeout_ms()
        };
        let has_key = matches!(
            intent.command,
            Command::Write { .. }
                | Command::Append { .. }
                | Command::Get { .. }
                | Command::Versions { .. }
        );
        let options = Options {
            id: intent.request,
            scope: if has_key { Scope::Key } else { Scope::Any },
            is_write: intent.is_write(),
            is_repeated: false,
            deadline: instant(self.now_us + u64::from(timeout_ms) * 1000),
            silence_timeout: SILENCE_TIMEOUT,
            after: 0,
            caller: None,
        };
        self.clients.sessions[slot].library().call = Some(Call {
            retry: Retry::new(&wire(&intent.keyspace, &intent.command), options),
            node: intent.coordinator,
            intent,
            attempts: Vec::new(),
            first: None,
            hedge: None,
            waiting: Waiting::Pause,
        });
        self.tell_call(slot, Told::Resume);
    }

    pub(super) fn wake_call(&mut self, slot: usize) {
        let client = &mut self.clients.sessions[slot];
        let Call { node, waiting, .. } = *client.call();
        let Peer { heard, heard_at_us, .. } = client.library().peers[node];
        let quiet = Duration::from_micros(self.now_us - heard_at_us);
        let event = match waiting {
            Waiting::Pause => Told::Resume,
            Waiting::Answer => Told::Timeout { sent: true, progress: (heard, 0), quiet },
            Waiting::Loss => Told::Lost { role: Role::First, sent: true },
        };
        self.tell_call(slot, event);
    }

    /// A node that exits closes its connections, after the answers that are on their way.
    pub(crate) fn lose_connections_to(&mut self, node: usize) {
        for slot in 0..self.clients.sessions.len() {
            let library = self.clients.sessions[slot].library.as_mut();
            if let Some(call) = library.and_then(|library| library.call.as_mut())
                && (call.node, call.waiting) == (node, Waiting::Answer)
            {
                call.waiting = Waiting::Loss;
                let wake_us = self.clients.sessions[slot].wake_us.min(self.now_us + 1_000);
                self.wake_client_at(slot, wake_us);
            }
        }
    }

    /// Returns whether the client was waiting for this answer.
    pub(super) fn answer_call(
        &mut self,
        slot: usize,
        operation: usize,
        response: Response,
    ) -> bool {
        let Some(library) = &mut self.clients.sessions[slot].library else { return false };
        let coordinator = index(self.history.operations[operation].coordinator);
        if let Some(peer) = library.peers.get_mut(coordinator) {
            peer.heard += 1;
            peer.heard_at_us = self.now_us;
        }
        let role = match &library.call {
            Some(call) if call.waiting == Waiting::Pause => return false,
            Some(call) if call.first == Some(operation) => Role::First,
            Some(call) if call.hedge == Some(operation) => Role::Hedge,
            _ => return false,
        };
        if let Response::Error(error) = &response {
            self.record_reply(operation, Reply::Error { code: error.code, kind: error.kind() });
        }
        self.tell_call(slot, Told::Answered(role, response));
        true
    }

    /// Tells the library's machine of an event, and carries out its actions until it has to wait.
    fn tell_call(&mut self, slot: usize, mut event: Told) {
        let (waiting, wake_at) = loop {
            match self.clients.sessions[slot].step(self.now_us, event) {
                Action::Connect(node) => event = self.connect_client(slot, index(node)),
                Action::Send { header, wake_at } => {
                    let node = self.clients.sessions[slot].call().node;
                    self.send_for_call(slot, Role::First, node, header);
                    if self.has_mishap() {
                        let lost_us = self.now_us + self.clients.random.random_range(0..3_000);
                        break (Waiting::Loss, wake_at.min(instant(lost_us)));
                    }
                    break (Waiting::Answer, wake_at);
                }
                Action::Hedge { node, header, wake_at } => {
                    self.send_for_call(slot, Role::Hedge, index(node), header);
                    break (Waiting::Answer, wake_at);
                }
                Action::Wait(wake_at) => break (Waiting::Answer, wake_at),
                Action::Pause(until) => break (Waiting::Pause, until),
                Action::Done(result) => return self.end_call(slot, result),
            }
        };
        self.clients.sessions[slot].call().waiting = waiting;
        let wake_us = u64::try_from(wake_at.0.as_nanos().div_ceil(1000)).expect("runs are short");
        self.wake_client_at(slot, wake_us);
        self.refresh_if_due(slot);
    }

    fn has_mishap(&mut self) -> bool {
        !self.history.is_harmless && self.clients.random.random_ratio(1, MISHAP_ONE_IN)
    }

    /// The connection to a node that is down may still seem open.
    fn connect_client(&mut self, slot: usize, node: usize) -> Told {
        let is_refused = self.nodes[node].running.is_none()
            && (self.nodes[node].is_gone || self.clients.random.random());
        let client = &mut self.clients.sessions[slot];
        let call = client.call();
        (call.node, call.first, call.hedge) = (node, None, None);
        let Library { peers, usual_time, .. } = client.library();
        if is_refused {
            peers[node].avoided_until_us = self.now_us + AVOID_US;
            return Told::Unreachable("it is down".to_owned());
        }
        Told::Connected { usual_time: *usual_time, progress: (peers[node].heard, 0) }
    }

    fn send_for_call(&mut self, slot: usize, role: Role, node: usize, header: Header) {
        let intent = self.clients.sessions[slot].call().intent.clone();
        let operation = self.send_attempt(&intent, node, header);
        let call = self.clients.sessions[slot].call();
        call.attempts.push(operation);
        match role {
            Role::First => call.first = Some(operation),
            Role::Hedge => call.hedge = Some(operation),
        }
    }

    fn end_call(&mut self, slot: usize, result: Result<(Role, Response), Failure>) {
        let call = self.clients.sessions[slot].library().call.take().expect("it was in flight");
        let is_denied = match &result {
            Ok((_, response)) => matches!(response, Response::Conflict { .. }),
            Err(failure) => call.intent.is_write() && !matches!(failure, Failure::Unknown(_)),
        };
        self.history.failed.extend(call.attempts.last().filter(|_| result.is_err()));
        let mut answered = None;
        match result {
            Ok((role, response)) => {
                answered = if role == Role::First { call.first } else { call.hedge };
                self.record_reply(answered.expect("it was sent"), reply_of(response));
            }
            Err(Failure::Unknown(_)) if self.clients.random.random() => self.clients.replace(slot),
            Err(_) => {}
        }
        for &attempt in call.attempts.iter().filter(|_| is_denied) {
            if self.history.operations[attempt].reply == Reply::None {
                let (code, kind) = (ErrorCode::Unavailable, ErrorKind::NothingHappened);
                self.record_reply(attempt, Reply::Error { code, kind });
            }
        }
        self.refresh_if_due(slot);
        self.client_goes_on(slot, answered);
    }

    /// Asks any node for the members and the cluster time.
    fn refresh_if_due(&mut self, slot: usize) {
        let library = self.clients.sessions[slot].library();
        let pause_us = if library.is_stale { REFRESH_US.start } else { REFRESH_US.end };
        if self.now_us < library.refresh.1 + pause_us {
            return;
        }
        let id = self.next_number();
        let library = self.clients.sessions[slot].library();
        (library.refresh, library.is_stale) = ((id, self.now_us), true);
        let node = any_of(&self.in_service, &mut self.clients.random);
        if self.nodes[node].running.is_none() {
            return;
        }
        let request = RequestId { client: REFRESHES.0, sequence: id };
        let header =
            Header { request, attempt: 0, timeout_ms: 1_000, epoch: 0, observed: 0, until: 0 };
        let request = Request::Topology { tables: false };
        let input = Box::new(Input::Request { connection: REFRESHES, id, header, request });
        let way_us = self.network.way(0);
        self.at_life(way_us, node, Event::Input(input));
    }

    /// Hands the members to the client that has asked for them, unless it has asked again.
    pub(crate) fn answer_refresh(&mut self, id: u64, response: &Response) {
        let Response::Topology(topology) = response else { return };
        for Client { library, session, .. } in &mut self.clients.sessions {
            let Some(library) = library.as_mut().filter(|it| it.refresh.0 == id) else { continue };
            session.note_time(instant(self.now_us), instant(library.refresh.1), topology.time_ms);
            library.is_stale = false;
            if topology.epoch < library.epoch {
                continue;
            }
            library.epoch = topology.epoch;
            library.peers.resize(self.nodes.len(), Peer::NEW);
            library.peers.iter_mut().for_each(|peer| peer.is_member = false);
            for member in topology.members.iter() {
                if let Some(peer) = library.peers.get_mut(index(member.node.0)) {
                    (peer.is_member, peer.health) = (true, Health::of(member.liveness));
                }
            }
        }
    }
}

fn index(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("nodes are few")
}
