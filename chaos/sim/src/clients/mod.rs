//! Simulated clients: sessions that send requests, time out, retry and vanish.
//!
//! Invariants:
//!
//! - A client has one request in flight at a time. Each attempt of it is an operation in the
//!   history.
//! - Most clients retry with the client library's own state machine (`library.rs`). The others are
//!   careless (`careless.rs`).
//! - A client that gave up or vanished takes no more answers.

mod appends;
mod careless;
mod choice;
mod library;
mod messages;

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_client_core::Session;
use starling_clock::Stamp;
use starling_core::types::{ConnectionId, Input};
use starling_storage::RequestId;
use starling_wire::{GroupRefusal, GroupResponse, Header, KeyspaceSettings, Response, WireNode};

use super::event::Event;
use super::keyspaces::is_built_in;
use super::world::{NOBODY, World, any_of};
use crate::history::{Command, Operation, Reply};
use crate::workload::Workload;
use appends::Appends;
use careless::Careless;
use choice::next_page;
use library::Library;
pub(crate) use library::REFRESHES;
pub(crate) use messages::{reply_of, seen, wire};

/// Shortest and longest timeout of a request, in milliseconds.
pub(super) const TIMEOUT_MS_MIN: u32 = 300;
pub(super) const TIMEOUT_MS_MAX: u32 = 6_000;
/// Client numbers from here on belong to the final reads of the simulator.
pub(super) const FINAL_CLIENT: u64 = 1 << 40;
/// One in this many clients does without the client library.
const CARELESS_ONE_IN: u32 = 3;

/// One session.
#[derive(Debug, Default)]
struct Client {
    id: u64,
    sequence: u64,
    session: Session,
    /// `None` for a careless client.
    library: Option<Library>,
    /// Also for the requests of groups, which the library does not repeat on its own.
    careless: Careless,
    /// When it stops waiting, in microseconds.
    wake_us: u64,
    /// When it next checks `wake_us`; never later than that. Requests that are answered in time
    /// share one alarm.
    alarm_us: Option<u64>,
    /// The scan or history whose next page it requests.
    page: Option<usize>,
    /// When its next request is due.
    due_us: u64,
}

impl Client {
    fn is_busy(&self) -> bool {
        self.careless.current.is_some() || self.library.as_ref().is_some_and(Library::is_busy)
    }
}

/// A request, and the node that is asked first.
#[derive(Clone, Debug)]
pub(super) struct Intent {
    pub(super) request: RequestId,
    pub(super) coordinator: usize,
    pub(super) keyspace: String,
    pub(super) command: Command,
}

impl Intent {
    /// Whether it may have taken effect without an answer, and is safe to repeat.
    fn is_write(&self) -> bool {
        matches!(
            self.command,
            Command::Write { .. } | Command::Append { .. } | Command::Create { .. } | Command::Drop
        )
    }
}

/// All clients, and what their operations are drawn from.
#[derive(Debug)]
pub(super) struct Clients {
    random: ChaCha8Rng,
    pub(super) workload: Workload,
    /// All keyspaces of the run; the first one always exists.
    all: Vec<KeyspaceSettings>,
    /// The keyspace that is dropped and recreated, if this run has one.
    shed: Option<KeyspaceSettings>,
    /// Keyspaces that are known to exist.
    keyspaces: Vec<String>,
    /// Keyspaces that are not known to exist yet, and when clients start to create them.
    unmade: Vec<(u64, KeyspaceSettings)>,
    /// Recently seen stamps.
    stamps: Vec<Stamp>,
    /// The newest known stamp of each key, and the one before, by keyspace and key.
    newest: BTreeMap<(String, Bytes), [Stamp; 2]>,
    sessions: Vec<Client>,
    /// The node that was last said to coordinate each group.
    coordinators: BTreeMap<u64, usize>,
    /// One in this many writes is conditional.
    conditional: u32,
    /// Set if some writes are appends.
    appends: Option<Appends>,
    /// Average time between the operations of one client, in microseconds.
    interval_us: u64,
    next_id: u64,
    /// Clients start no new operations.
    pub(super) stopped: bool,
}

impl Clients {
    /// `count` clients that together send `per_second` operations per second. They start to create
    /// all keyspaces before `until_us`.
    pub(super) fn new(
        seed: u64,
        workload: Workload,
        (all, shed): (Vec<KeyspaceSettings>, Option<KeyspaceSettings>),
        (nodes, count, per_second): (usize, usize, u64),
        until_us: u64,
    ) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let (built_in, drawn) = all.iter().partition::<Vec<_>, _>(|it| is_built_in(it));
        let at_once = random.random_range(0..2) == 0;
        let begin = |settings: &KeyspaceSettings| {
            let at_us = if at_once { 0 } else { random.random_range(0..until_us) };
            (at_us, settings.clone())
        };
        let unmade = drawn.into_iter().map(begin).collect();
        let keyspaces = built_in.into_iter().map(|it| it.name.0.clone()).collect();
        let client = |index: usize| Client {
            id: index as u64 + 1,
            library: (!random.random_ratio(1, CARELESS_ONE_IN))
                .then(|| Library::new(&mut random, nodes)),
            careless: Careless::new(&mut random),
            ..Client::default()
        };
        let clients: Vec<Client> = (0..count).map(client).collect();
        let conditional = random.random_range(2..=16);
        let interval_us = (count as u64 * 1_000_000 / per_second.max(1)).max(1);
        Self {
            random,
            workload,
            all,
            shed,
            keyspaces,
            unmade,
            stamps: Vec::new(),
            newest: BTreeMap::new(),
            next_id: count as u64 + 1,
            conditional,
            appends: None,
            sessions: clients,
            coordinators: BTreeMap::new(),
            interval_us,
            stopped: false,
        }
    }

    /// Whether the run has [`SHED`](super::keyspaces::SHED).
    pub(super) fn has_shed(&self) -> bool {
        self.shed.is_some()
    }

    /// Names of the keyspaces that are known to exist.
    pub(super) fn keyspaces(&self) -> &[String] {
        &self.keyspaces
    }

    /// Whether no client has a request in flight.
    pub(super) fn idle(&self) -> bool {
        !self.sessions.iter().any(Client::is_busy)
    }

    fn draw_timeout_ms(&mut self) -> u32 {
        let longest_ms = if self.random.random_ratio(1, 8) { TIMEOUT_MS_MAX } else { 2_000 };
        self.random.random_range(TIMEOUT_MS_MIN..longest_ms)
    }

    /// A client vanishes, and a new one takes its place.
    fn replace(&mut self, slot: usize) {
        let client = &mut self.sessions[slot];
        (client.id, client.sequence, client.session) = (self.next_id, 0, Session::default());
        self.next_id += 1;
    }
}

impl World {
    /// Starts all clients, spread over one interval.
    pub(super) fn start_clients(&mut self) {
        for client in 0..self.clients.sessions.len() {
            let after_us = self.clients.random.random_range(0..self.clients.interval_us);
            self.at(after_us, NOBODY, Event::ClientActs(client));
        }
    }

    pub(super) fn client_acts(&mut self, slot: usize) {
        if self.repeat_carelessly(slot) || self.clients.stopped || self.is_connecting(slot) {
            return;
        }
        let intent = self.next_intent(slot);
        let is_of_group = matches!(intent.command, Command::Commit { .. } | Command::Offset { .. });
        if self.clients.sessions[slot].library.is_some() && !is_of_group {
            self.begin_call(slot, intent);
        } else {
            self.ask_carelessly(slot, intent, 0);
        }
    }

    fn next_intent(&mut self, slot: usize) -> Intent {
        let clients = &mut self.clients;
        let client = &mut clients.sessions[slot];
        client.sequence += 1;
        client.due_us = self.now_us + clients.random.random_range(1..2 * clients.interval_us);
        let request = RequestId { client: client.id, sequence: client.sequence };
        let is_home = clients.random.random_range(0..4) > 0;
        let home = self.in_service[slot % self.in_service.len()];
        let mut coordinator =
            if is_home { home } else { any_of(&self.in_service, &mut clients.random) };
        let page = client.page.take();
        let page = page.and_then(|earlier| next_page(&self.history.operations[earlier]));
        let (keyspace, command) = page.unwrap_or_else(|| clients.draw(self.now_us));
        // Some have not heard yet that another node coordinates it.
        if let Command::Commit { group, .. } | Command::Offset { group } = &command
            && clients.random.random_range(0..8) > 0
        {
            coordinator = clients.coordinators.get(group).copied().unwrap_or(coordinator);
        }
        Intent { request, coordinator, keyspace, command }
    }

    /// Sends a read that belongs to no client. Its answer is recorded whenever it arrives.
    pub(super) fn send_final_read(&mut self, intent: &Intent) {
        let (request, timeout_ms) = (intent.request, self.clients.draw_timeout_ms());
        let header = Header { request, attempt: 0, timeout_ms, epoch: 0, observed: 0, until: 0 };
        self.send_attempt(intent, intent.coordinator, header);
    }

    /// Sends an attempt and records it; returns the operation's index. The answer arrives as an
    /// event.
    fn send_attempt(&mut self, intent: &Intent, coordinator: usize, header: Header) -> usize {
        let (operation, request) = (self.history.operations.len(), header.request);
        self.history.operations.push(Operation {
            client: request.client,
            request,
            attempt: header.attempt,
            coordinator: self.nodes[coordinator].id,
            observed: header.observed,
            until: header.until,
            keyspace: intent.keyspace.clone(),
            command: intent.command.clone(),
            from_us: self.now_us,
            to_us: None,
            reply: Reply::None,
        });
        if self.nodes[coordinator].running.is_some() {
            let input = Input::Request {
                connection: ConnectionId(request.client),
                id: operation as u64,
                header,
                request: wire(&intent.keyspace, &intent.command),
            };
            let way_us = self.network.way(0);
            self.at_life(way_us, coordinator, Event::Input(Box::new(input)));
        }
        operation
    }

    /// Lets a client wait until `at_us`, unless an answer comes first.
    fn wake_client_at(&mut self, slot: usize, at_us: u64) {
        let (client, at_us) = (&mut self.clients.sessions[slot], at_us.max(self.now_us));
        client.wake_us = at_us;
        if client.alarm_us.is_none_or(|alarm_us| at_us < alarm_us) {
            client.alarm_us = Some(at_us);
            self.at(at_us - self.now_us, NOBODY, Event::ClientAlarm(slot));
        }
    }

    pub(super) fn client_alarm(&mut self, slot: usize) {
        let client = &mut self.clients.sessions[slot];
        // An earlier alarm may have replaced this one.
        if client.alarm_us.take_if(|alarm_us| *alarm_us == self.now_us).is_none()
            || !client.is_busy()
        {
            return;
        }
        let wake_us = client.wake_us;
        if self.now_us < wake_us {
            self.wake_client_at(slot, wake_us);
        } else if client.careless.current.is_some() {
            self.end_careless_attempt(slot, None);
        } else {
            self.wake_call(slot);
        }
    }

    pub(super) fn client_is_answered(&mut self, operation: usize, response: Response) {
        if let Response::Group(GroupResponse::Refused(GroupRefusal::Moved(to))) = &response {
            self.note_moved(operation, *to);
        }
        let Operation { client, request, until, .. } = self.history.operations[operation];
        if FINAL_CLIENT <= client {
            return self.record_reply(operation, reply_of(response));
        }
        let is_taken = match self.clients.sessions.iter().position(|it| it.id == client) {
            Some(slot) if self.clients.sessions[slot].careless.awaits(operation) => {
                self.end_careless_attempt(slot, Some(response));
                true
            }
            Some(slot) => self.answer_call(slot, operation, response),
            None => false,
        };
        if !is_taken && until == 0 {
            self.history.stragglers.insert(request, self.now_us);
        }
    }

    /// The client takes this as the answer to an attempt, now.
    fn record_reply(&mut self, operation: usize, reply: Reply) {
        let record = &mut self.history.operations[operation];
        (record.to_us, record.reply) = (Some(self.now_us), reply);
        self.clients.learn(record);
        if self.ring_operator.is_planned {
            self.clients.give_up_creating(record);
        }
    }

    /// Another node coordinates a group; `None`: nobody knows which.
    fn note_moved(&mut self, operation: usize, to: Option<WireNode>) {
        let (Command::Commit { group, .. } | Command::Offset { group }) =
            self.history.operations[operation].command
        else {
            return;
        };
        match to.and_then(|to| self.nodes.iter().position(|node| node.id == to.0)) {
            Some(node) => self.clients.coordinators.insert(group, node),
            None => self.clients.coordinators.remove(&group),
        };
    }

    /// Schedules a client's next request; `answered` is the attempt that ended the last one.
    fn client_goes_on(&mut self, slot: usize, answered: Option<usize>) {
        let has_more = |operation: &usize| {
            matches!(
                self.history.operations[*operation].reply,
                Reply::Rows { end: Some(_), .. } | Reply::Versions { more: true, .. }
            )
        };
        let client = &mut self.clients.sessions[slot];
        client.page = answered.filter(has_more);
        let after_us = client.due_us.saturating_sub(self.now_us);
        self.at(after_us, NOBODY, Event::ClientActs(slot));
    }
}
