//! Simulated clients: sessions that send requests, time out, retry and vanish.
//!
//! Invariants:
//!
//! - A client has one operation in flight at a time. All its requests and answers are in the
//!   history.
//! - A retry has the request id of the first attempt, and is made only for writes whose outcome is
//!   unknown.
//! - Some clients soon repeat a write at another node, as the client library does, and limit the
//!   stamp of each attempt. An answer to the attempt before counts once the last one is over.
//! - A client that gave up or vanished takes no more answers.
//! - Clients create keyspaces too; once one is created, all of them use it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::{HybridTime, Stamp};
use starling_core::groups::records::GROUPS;
use starling_core::keyspaces::DEFAULT_KEYSPACE;
use starling_core::types::{ConnectionId, Input};
use starling_storage::RequestId;
use starling_wire::codec::{Blob, Text, WireAttributes, WireStamp};
use starling_wire::{
    Condition, Cursor, Durability, ErrorCode, ErrorKind, GroupOffset, GroupRefusal, GroupRequest,
    GroupResponse, Header, KeyspaceSettings, Level, Request, Response, Version, WireNode,
};

use super::event::Event;
use super::keyspaces::{SHED, is_built_in};
use super::world::{NOBODY, World};
use crate::history::{Ask, Operation, Place, Reply, Seen};
use crate::workload::Workload;

/// Shortest and longest timeout of a request, in milliseconds.
pub(super) const TIMEOUT_MS_MIN: u32 = 300;
pub(super) const TIMEOUT_MS_MAX: u32 = 6_000;
/// Attempts per write.
const ATTEMPTS_MAX: u8 = 4;
/// Consumer groups of a run.
const GROUPS_MAX: u64 = 3;
/// How long clients that repeat soon wait for the answer to a write, in microseconds; the wait
/// doubles with each attempt.
const SOON_US: RangeInclusive<u64> = 4_000..=100_000;
/// How far a client's idea of the cluster time is ahead at most, in milliseconds. A real client
/// asks a node for the time now and then.
const AHEAD_MS_MAX: u64 = 200;
/// Recent stamps kept for reads as of a stamp.
const STAMPS_MAX: usize = 64;

/// One session.
#[derive(Debug)]
struct Client {
    id: u64,
    sequence: u64,
    /// Whether it sends what it has seen.
    session: bool,
    seen: u64,
    /// When it repeats a write that is not answered, in microseconds, once it knows the cluster's
    /// time; 0: after the write's timeout.
    soon_us: u64,
    /// The cluster's time when the simulation began, in milliseconds; 0: unknown.
    began_ms: u64,
    /// The node that it prefers.
    home: usize,
    current: Option<usize>,
    /// When it gives up on the current operation, in microseconds.
    patient_until_us: u64,
    /// When it next checks `patient_until_us`; never later than that. Operations that are answered
    /// in time share one alarm.
    alarm_us: Option<u64>,
    /// The operation to retry.
    again: Option<usize>,
    /// The attempt before the current one if it is still open, and its answer.
    earlier: Option<(usize, Option<Reply>)>,
    /// The scan or history whose next page it requests.
    page: Option<usize>,
    due_us: u64,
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
            sequence: 0,
            session: random.random_range(0..2) == 0,
            seen: 0,
            soon_us: if random.random_range(0..2) == 0 { random.random_range(SOON_US) } else { 0 },
            began_ms: 0,
            home: index % nodes,
            current: None,
            patient_until_us: 0,
            alarm_us: None,
            again: None,
            earlier: None,
            page: None,
            due_us: 0,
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
            sessions: clients,
            coordinators: BTreeMap::new(),
            interval_us,
            stopped: false,
        }
    }

    /// Draws the next operation and its keyspace.
    fn draw(&mut self, now_us: u64) -> (String, Ask) {
        let due = self.unmade.iter().position(|(at_us, _)| *at_us <= now_us);
        if let Some(due) = due
            && self.random.random_range(0..4) == 0
        {
            return create(&self.unmade[due].1);
        }
        if let Some(shed) = &self.shed
            && self.random.random_range(0..16) == 0
        {
            return match self.random.random_range(0..100) {
                0 => (SHED.to_owned(), Ask::Drop),
                1..6 => create(shed),
                _ => (SHED.to_owned(), self.workload.draw(1).1),
            };
        }
        let whichever = self.random.random_range(0..1_000);
        if 970 <= whichever {
            let group = self.random.random_range(0..GROUPS_MAX);
            let ask = if whichever < 985 {
                Ask::Commit { group, offset: self.random.random() }
            } else {
                Ask::Offset { group }
            };
            return (GROUPS.to_owned(), ask);
        }
        if whichever == 0 {
            // Creating a keyspace again with the same settings succeeds.
            return create(&self.all[self.random.random_range(0..self.all.len())]);
        }
        let (keyspace, mut ask) = self.workload.draw(self.keyspaces.len());
        let mut keyspace = self.keyspaces[keyspace].clone();
        if whichever < 5 {
            // It may not exist yet.
            let which = self.random.random_range(0..self.all.len());
            keyspace.clone_from(&self.all[which].name.0);
        }
        if let Ask::Get { at, .. } = &mut ask
            && !self.stamps.is_empty()
            && self.random.random_range(0..10) == 0
        {
            *at = Some(self.stamps[self.random.random_range(0..self.stamps.len())]);
        }
        if let Ask::Write { key, level, durability, condition, .. } = &mut ask
            && self.random.random_range(0..self.conditional) == 0
        {
            let newest = self.newest.get(&(keyspace.clone(), key.clone()));
            // Sometimes it has been replaced.
            let which = usize::from(self.random.random_range(0..4) == 0);
            let expected = newest.map(|newest| newest[which]).filter(|it| *it != Stamp::ZERO);
            *condition =
                Some(expected.map_or(Condition::Absent, |it| Condition::Version(it.into())));
            // What such writes always have.
            (*level, *durability) = (Some(Level::Quorum), Some(Durability::Sync));
        }
        (keyspace, ask)
    }

    /// Remembers new keyspaces and stamps from an answer.
    fn learn(&mut self, operation: &Operation) {
        if let Reply::Created { .. } = operation.reply
            && operation.keyspace != SHED
            && !self.keyspaces.contains(&operation.keyspace)
        {
            self.keyspaces.push(operation.keyspace.clone());
            self.unmade.retain(|(_, settings)| settings.name.as_str() != operation.keyspace);
        }
        let stamp = match &operation.reply {
            Reply::Written { stamp, .. } | Reply::Conflict(Some(stamp)) => *stamp,
            Reply::Value(Some(seen)) => seen.stamp,
            _ => return,
        };
        if let Some(key) = operation.key() {
            let newest = self.newest.entry((operation.keyspace.clone(), key.clone()));
            let newest = newest.or_insert([Stamp::ZERO; 2]);
            if newest[0] < stamp {
                *newest = [stamp, newest[0]];
            }
        }
        if self.stamps.len() < STAMPS_MAX {
            self.stamps.push(stamp);
        } else {
            let place = self.random.random_range(0..STAMPS_MAX);
            self.stamps[place] = stamp;
        }
    }

    /// The greatest hybrid time that an event of this attempt may have, packed, if the client
    /// repeats it soon; otherwise 0.
    fn until(&self, slot: usize, now_us: u64, ask: &Ask, attempt: u8) -> u64 {
        let client = &self.sessions[slot];
        if !matches!(ask, Ask::Write { .. }) || client.soon_us == 0 || client.began_ms == 0 {
            return 0;
        }
        let until_ms = client.began_ms + (now_us + (client.soon_us << attempt)) / 1000;
        let until = HybridTime::new(until_ms, 0).packed();
        if client.seen < until { until } else { 0 }
    }

    /// Whether the run has [`SHED`].
    pub(super) fn has_shed(&self) -> bool {
        self.shed.is_some()
    }

    /// Names of the keyspaces that are known to exist.
    pub(super) fn keyspaces(&self) -> &[String] {
        &self.keyspaces
    }

    /// Whether no client has an operation in flight.
    pub(super) fn idle(&self) -> bool {
        self.sessions.iter().all(|client| client.current.is_none())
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
        if self.clients.sessions[slot].current.is_some() {
            return;
        }
        let nodes = self.nodes.len();
        let clients = &mut self.clients;
        let client = &mut clients.sessions[slot];
        if let Some(earlier) = client.again.take() {
            let earlier = &self.history.operations[earlier];
            let (request, attempt) = (earlier.request, earlier.attempt + 1);
            let (keyspace, ask) = (earlier.keyspace.clone(), earlier.ask.clone());
            let coordinator = clients.random.random_range(0..nodes);
            self.ask(Some(slot), request, attempt, coordinator, keyspace, ask);
            return;
        }
        if clients.stopped {
            return;
        }
        client.sequence += 1;
        client.due_us = self.now_us + clients.random.random_range(1..2 * clients.interval_us);
        let request = RequestId { client: client.id, sequence: client.sequence };
        let is_home = clients.random.random_range(0..4) > 0;
        let coordinator = if is_home { client.home } else { clients.random.random_range(0..nodes) };
        let page = client.page.take();
        let page = page.and_then(|earlier| next_page(&self.history.operations[earlier]));
        let (keyspace, ask) = match page {
            Some(page) => page,
            None => clients.draw(self.now_us),
        };
        let coordinator = match &ask {
            // Some have not heard yet that another node coordinates it.
            Ask::Commit { group, .. } | Ask::Offset { group }
                if self.clients.random.random_range(0..8) > 0 =>
            {
                self.clients.coordinators.get(group).copied().unwrap_or(coordinator)
            }
            _ => coordinator,
        };
        self.ask(Some(slot), request, 0, coordinator, keyspace, ask);
    }

    /// Sends a request and records it; returns the operation's index. The answer arrives as an
    /// event.
    pub(super) fn ask(
        &mut self,
        slot: Option<usize>,
        request: RequestId,
        attempt: u8,
        coordinator: usize,
        keyspace: String,
        ask: Ask,
    ) -> usize {
        let operation = self.history.operations.len();
        let is_long = self.clients.random.random_range(0..8) == 0;
        let longest_ms = if is_long { TIMEOUT_MS_MAX } else { 2_000 };
        let timeout_ms = self.clients.random.random_range(TIMEOUT_MS_MIN..longest_ms);
        let running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        if let (Some(slot), Some(now_ms)) = (slot, running.map(|it| it.core.time_ms()).max()) {
            let began_ms = &mut self.clients.sessions[slot].began_ms;
            *began_ms = (now_ms + AHEAD_MS_MAX).saturating_sub(self.now_us / 1000).min(*began_ms);
        }
        let until = slot.map_or(0, |slot| self.clients.until(slot, self.now_us, &ask, attempt));
        let session = slot.map(|slot| &mut self.clients.sessions[slot]);
        let observed =
            session.as_ref().filter(|it| it.session || 0 < it.soon_us).map_or(0, |it| it.seen);
        if let Some(client) = session {
            client.current = Some(operation);
        }
        let header = Header { request, attempt, timeout_ms, epoch: 1, observed, until };
        let input = Input::Request {
            connection: ConnectionId(request.client),
            id: operation as u64,
            header,
            request: wire(&keyspace, &ask),
        };
        self.history.operations.push(Operation {
            client: request.client,
            request,
            attempt,
            coordinator: self.nodes[coordinator].id,
            observed,
            until,
            keyspace,
            ask,
            from_us: self.now_us,
            to_us: None,
            reply: Reply::None,
        });
        let way_us = self.network.way(0);
        if self.nodes[coordinator].running.is_some() {
            self.at_life(way_us, coordinator, Event::Input(Box::new(input)));
        }
        let Some(client) = slot else { return operation };
        // Some clients vanish, and some give up before the timeout that they sent.
        let patience_us = match self.clients.random.random_range(0..300) {
            _ if 0 < until => self.clients.sessions[client].soon_us << attempt,
            0 => self.clients.random.random_range(0..3_000),
            1..4 => u64::from(timeout_ms) * 300,
            _ if self.nodes[coordinator].running.is_none() => way_us * 2,
            _ => u64::from(timeout_ms) * 1000 + 200_000,
        };
        self.clients.sessions[client].patient_until_us = self.now_us + patience_us;
        self.set_alarm(client);
        operation
    }

    fn set_alarm(&mut self, slot: usize) {
        let client = &mut self.clients.sessions[slot];
        let at_us = client.patient_until_us;
        if client.alarm_us.is_none_or(|alarm_us| at_us < alarm_us) {
            client.alarm_us = Some(at_us);
            self.at(at_us - self.now_us, NOBODY, Event::ClientAlarm(slot));
        }
    }

    pub(super) fn client_alarm(&mut self, slot: usize) {
        let client = &mut self.clients.sessions[slot];
        if client.alarm_us != Some(self.now_us) {
            // An earlier alarm has replaced this one.
            return;
        }
        client.alarm_us = None;
        let Some(operation) = client.current else { return };
        if self.now_us < client.patient_until_us {
            self.set_alarm(slot);
        } else if let Some((earlier, Some(reply))) = client.earlier.take() {
            self.take_answer(slot, earlier, reply);
        } else {
            client.current = None;
            self.client_goes_on(slot, operation, true);
        }
    }

    /// The client goes on with the answer to the attempt before the current one, whose time is
    /// over.
    fn take_answer(&mut self, slot: usize, operation: usize, reply: Reply) {
        let record = &mut self.history.operations[operation];
        record.to_us = Some(self.now_us);
        record.reply = reply;
        self.clients.learn(record);
        let client = &mut self.clients.sessions[slot];
        client.seen = client.seen.max(greatest(&self.history.operations[operation].reply));
        if let Some(last) = client.current.take() {
            // What comes next is newer than all attempts.
            client.seen = client.seen.max(self.history.operations[last].until);
        }
        self.client_goes_on(slot, operation, false);
    }

    pub(super) fn client_is_answered(&mut self, operation: usize, response: Response) {
        let now_us = self.now_us;
        if let Response::Group(GroupResponse::Refused(GroupRefusal::Moved(to))) = &response {
            self.note_moved(operation, *to);
        }
        let reply = reply_of(response);
        let is_earlier = |client: &Client| client.earlier == Some((operation, None));
        if let Some(slot) = self.clients.sessions.iter().position(is_earlier) {
            if matches!(reply, Reply::Written { .. }) {
                self.clients.sessions[slot].earlier = Some((operation, Some(reply)));
            }
            return;
        }
        let seen = greatest(&reply);
        let is_unknown = matches!(reply, Reply::Error { kind: ErrorKind::Unknown, .. });
        let slot = self.clients.sessions.iter().position(|it| it.current == Some(operation));
        let record = &mut self.history.operations[operation];
        // The final reads have no client.
        if slot.is_some() || FINAL_CLIENT <= record.client {
            record.to_us = Some(now_us);
            record.reply = reply;
            self.clients.learn(record);
        } else if record.until == 0 {
            self.history.stragglers.insert(record.request, now_us);
        }
        if let Some(slot) = slot {
            let client = &mut self.clients.sessions[slot];
            client.current = None;
            client.earlier = None;
            client.seen = client.seen.max(seen);
            if let Reply::Written { stamp, .. } = record.reply
                && record.attempt == 0
            {
                client.began_ms = stamp.time.physical_ms().saturating_sub(now_us / 1000);
            } else if matches!(record.reply, Reply::Error { .. }) {
                // It may not be what it seemed.
                client.began_ms = 0;
            }
            self.client_goes_on(slot, operation, is_unknown);
        }
    }

    /// Another node coordinates a group; `None`: nobody knows which.
    fn note_moved(&mut self, operation: usize, to: Option<WireNode>) {
        let (Ask::Commit { group, .. } | Ask::Offset { group }) =
            self.history.operations[operation].ask
        else {
            return;
        };
        match to.and_then(|to| self.nodes.iter().position(|node| node.id == to.0)) {
            Some(node) => self.clients.coordinators.insert(group, node),
            None => self.clients.coordinators.remove(&group),
        };
    }

    fn client_goes_on(&mut self, slot: usize, operation: usize, is_unknown: bool) {
        let record = &self.history.operations[operation];
        let is_write = matches!(record.ask, Ask::Write { .. } | Ask::Create { .. } | Ask::Drop);
        let clients = &mut self.clients;
        let client = &mut clients.sessions[slot];
        let has_more = matches!(
            record.reply,
            Reply::Rows { end: Some(_), .. } | Reply::Versions { more: true, .. }
        );
        client.page = has_more.then_some(operation);
        let chance = clients.random.random_range(0..100);
        let mut after_us = client.due_us.saturating_sub(self.now_us);
        let is_soon = 0 < record.until;
        if is_unknown && is_write && record.attempt + 1 < ATTEMPTS_MAX && (is_soon || chance < 60) {
            client.again = Some(operation);
            client.earlier = is_soon.then_some((operation, None));
            after_us = if is_soon { 1 } else { clients.random.random_range(1_000..300_000) };
        } else if is_unknown && chance < 90 {
            // The client vanishes, and a new one takes its place.
            client.id = clients.next_id;
            clients.next_id += 1;
            (client.sequence, client.seen) = (0, 0);
        }
        if is_unknown && is_soon {
            // What comes next is later than this attempt, and not ahead of the cluster's time.
            client.seen = client.seen.max(record.until);
            after_us = after_us.max(client.patient_until_us.saturating_sub(self.now_us));
        }
        self.at(after_us, NOBODY, Event::ClientActs(slot));
    }
}

/// Client numbers from here on belong to the final reads of the simulator.
pub(super) const FINAL_CLIENT: u64 = 1 << 40;

fn create(settings: &KeyspaceSettings) -> (String, Ask) {
    (settings.name.0.clone(), Ask::Create { settings: settings.clone() })
}

/// The request for the next page.
fn next_page(operation: &Operation) -> Option<(String, Ask)> {
    if let (Ask::Versions { key, limit, level, .. }, Reply::Versions { versions, .. }) =
        (&operation.ask, &operation.reply)
    {
        let from = Stamp::from_bits(versions.last()?.stamp.to_bits() + 1)?;
        let (key, limit, level) = (key.clone(), *limit, *level);
        let ask = Ask::Versions { key, from, limit, level };
        return Some((operation.keyspace.clone(), ask));
    }
    let Ask::Scan { prefix, limit, level, .. } = &operation.ask else { return None };
    let Reply::Rows { end, .. } = &operation.reply else { return None };
    let after = Some(end.clone()?);
    let ask = Ask::Scan { prefix: prefix.clone(), after, limit: *limit, level: *level };
    Some((operation.keyspace.clone(), ask))
}

/// Converts an operation to its request.
pub(super) fn wire(keyspace: &str, ask: &Ask) -> Request {
    let keyspace = Text(keyspace.to_owned());
    match ask {
        Ask::Write { key, action, payload, level, durability, condition } => Request::Write {
            keyspace,
            key: Blob(key.clone()),
            action: *action,
            attributes: WireAttributes::default(),
            payload: Blob(payload.clone()),
            level: *level,
            durability: *durability,
            condition: *condition,
        },
        Ask::Get { key, at, level, .. } => {
            Request::Get { keyspace, key: Blob(key.clone()), at: at.map(WireStamp), level: *level }
        }
        Ask::Versions { key, from, limit, level, .. } => Request::History {
            keyspace,
            key: Blob(key.clone()),
            from: (*from).into(),
            to: Stamp::MAX.into(),
            descending: false,
            limit: *limit,
            level: *level,
        },
        Ask::Scan { prefix, after, limit, level } => Request::Scan {
            keyspace,
            prefix: Blob(prefix.clone()),
            cursor: after.as_ref().map(|place| Cursor {
                partition: place.partition,
                after: place.key.clone().map(Blob),
            }),
            limit: *limit,
            deletes: false,
            level: *level,
        },
        Ask::Create { settings } => Request::KeyspaceCreate { settings: settings.clone() },
        Ask::Drop => Request::KeyspaceDrop { name: keyspace, id: None },
        Ask::Commit { group, offset } => {
            let (keyspace, note) = (DEFAULT_KEYSPACE.into(), Text::default());
            let offset = GroupOffset { keyspace, id: 0, partition: 0, offset: *offset, note };
            of_group(*group, GroupRequest::Commit { member: None, offsets: vec![offset].into() })
        }
        Ask::Offset { group } => of_group(*group, GroupRequest::Offsets),
    }
}

fn of_group(group: u64, request: GroupRequest) -> Request {
    Request::Group { group: Text(format!("group-{group}")), request }
}

fn seen(version: Version) -> Seen {
    Seen {
        stamp: version.stamp.0,
        request: version.request,
        action: version.action,
        payload: version.payload.0,
    }
}

pub(super) fn reply_of(response: Response) -> Reply {
    match response {
        Response::Written { stamp, superseded, acks, late } => {
            Reply::Written { stamp: stamp.0, superseded, acks, late }
        }
        Response::Conflict { newest } => Reply::Conflict(newest.map(|stamp| stamp.0)),
        Response::Value { version } => Reply::Value(version.map(seen)),
        Response::History { versions, more } => {
            Reply::Versions { versions: versions.0.into_iter().map(seen).collect(), more }
        }
        Response::NotKept { .. } => Reply::NotKept,
        Response::Page { rows, cursor } => {
            let rows = rows.0.into_iter().map(|row| (row.key.0, seen(row.version)));
            let end = cursor
                .map(|it| Place { partition: it.partition, key: it.after.map(|after| after.0) });
            Reply::Rows { rows: rows.collect(), end }
        }
        Response::KeyspaceCreated { nodes } => Reply::Created { nodes },
        Response::KeyspaceDropped { nodes } => Reply::Dropped { nodes },
        Response::Error(error) => Reply::Error { code: error.code, kind: error.kind() },
        Response::Group(GroupResponse::Done) => Reply::Committed,
        Response::Group(GroupResponse::Offsets(offsets)) => {
            Reply::Offset(offsets.first().map(|it| it.offset))
        }
        Response::Group(GroupResponse::Refused(GroupRefusal::Moved(_))) => {
            // What was written may still be found by the next coordinator.
            Reply::Error { code: ErrorCode::NotHome, kind: ErrorKind::Unknown }
        }
        other => panic!("nobody asked for {other:?}"),
    }
}

/// The greatest hybrid time in a reply, packed.
fn greatest(reply: &Reply) -> u64 {
    let packed = |stamp: &Stamp| stamp.time.packed();
    match reply {
        Reply::Written { stamp, .. } | Reply::Conflict(Some(stamp)) => packed(stamp),
        Reply::Value(Some(seen)) => packed(&seen.stamp),
        Reply::Versions { versions, .. } => {
            versions.iter().map(|seen| packed(&seen.stamp)).max().unwrap_or(0)
        }
        Reply::Rows { rows, .. } => {
            rows.iter().map(|(_, seen)| packed(&seen.stamp)).max().unwrap_or(0)
        }
        Reply::None
        | Reply::Conflict(None)
        | Reply::Value(None)
        | Reply::NotKept
        | Reply::Created { .. }
        | Reply::Dropped { .. }
        | Reply::Committed
        | Reply::Offset(_)
        | Reply::Error { .. } => 0,
    }
}
