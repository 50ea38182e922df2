//! Builds histories by hand: three nodes, and one keyspace `ks` with three replicas, QUORUM and
//! `sync`.
//!
//! Every acknowledged write is on all replicas at the end, unless a test says otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::Partitioning;
use starling_storage::{
    Action, Change, Event, HistoryRetention, KeyspaceId, LogPosition, LogSlice, Logged, Marks,
    Provenance, RequestId,
};
use starling_wire::{Durability, ErrorCode, Level, RingPhase};

use crate::history::{
    Command, History, Incident, IncidentKind, KeyspaceFacts, Operation, Replica, Reply, RingFacts,
    Seen, Sides, TailItem, Tailed,
};

use super::{Facts, Guarantee, Violation};

pub(crate) const KEYSPACE: &str = "ks";

/// Change log id of every disk.
pub(crate) const LOG: u64 = 1;

/// Builds a history. Times are in microseconds; stamps are in milliseconds, by the coordinator,
/// whose id is also the client's.
#[derive(Clone, Debug)]
pub(crate) struct Builder {
    pub(crate) history: History,
    sequence: u64,
}

pub(crate) fn stamp(ms: u64, node: u64) -> Stamp {
    Stamp::new(HybridTime::new(ms, 0), NodeId(node))
}

impl Builder {
    pub(crate) fn new() -> Self {
        let nodes = vec![NodeId(1), NodeId(2), NodeId(3)];
        let keyspace = KeyspaceFacts {
            id: KeyspaceId::of(KEYSPACE, Stamp::ZERO),
            replication: 3,
            write_level: Level::Quorum,
            read_level: Level::Quorum,
            durability: Durability::Sync,
            retention: HistoryRetention::default(),
            partitioning: Partitioning::new(KEYSPACE, 1, 1),
            homes: vec![nodes.clone()],
            has_other_writers: false,
            log: crate::history::LogPromise::new(starling_wire::LogRetention::Node, None),
        };
        let history = History {
            replicas: nodes.iter().map(|&node| (node, Replica::default())).collect(),
            nodes,
            partitions: 1,
            wall_ms: 1_000,
            keyspaces: BTreeMap::from([(KEYSPACE.to_owned(), keyspace)]),
            healing_from_us: 1_000_000_000,
            healed_at_us: Some(1_000_000_001),
            ended_us: 1_000_000_002,
            ..History::default()
        };
        Self { history, sequence: 0 }
    }

    /// An epoch with these sides, whose nodes are its members.
    pub(crate) fn epoch(
        &mut self,
        epoch: u64,
        from_us: u64,
        phase: RingPhase,
        (old, new): (&[u64], &[u64]),
    ) {
        let [old, new] =
            [old, new].map(|side| side.iter().copied().map(NodeId).collect::<Vec<_>>());
        let members =
            old.iter().chain(&new).copied().collect::<BTreeSet<_>>().into_iter().collect();
        let (layout, target) = (old.clone(), new.clone());
        let sides = BTreeMap::from([(KEYSPACE.to_owned(), vec![Sides { old, new }])]);
        let ring =
            RingFacts { from_us, phase, layout, target, members, sides, ..RingFacts::default() };
        self.history.note_ring(epoch, ring);
    }

    /// An operation of a client, sent to the node with the client's number.
    pub(crate) fn operation(
        &mut self,
        client: u64,
        at: Range<u64>,
        command: Command,
        reply: Reply,
    ) -> usize {
        self.sequence += 1;
        let to_us = (reply != Reply::None).then_some(at.end);
        self.history.operations.push(Operation {
            client,
            request: RequestId { client, sequence: self.sequence },
            attempt: 0,
            coordinator: NodeId(client),
            observed: 0,
            until: 0,
            keyspace: KEYSPACE.to_owned(),
            command,
            from_us: at.start,
            to_us,
            reply,
        });
        self.history.operations.len() - 1
    }

    fn ask(&self, key: &str, action: Action) -> Command {
        let payload = match action {
            Action::Put => Bytes::from(format!("v{}", self.sequence + 1)),
            Action::Delete => Bytes::new(),
        };
        let key = Bytes::copy_from_slice(key.as_bytes());
        Command::Write { key, action, payload, level: None, durability: None, condition: None }
    }

    fn write(&mut self, action: Action, key: &str, client: u64, at: Range<u64>, ms: u64) -> Seen {
        let command = self.ask(key, action);
        let stamp = stamp(ms, client);
        let reply = Reply::Written { stamp, superseded: false, acks: 2, late: false };
        let index = self.operation(client, at, command, reply);
        let event = self.event(index, stamp);
        for node in [1, 2, 3] {
            self.hold(node, &event);
        }
        let Event { stamp, request, action, payload, .. } = event;
        Seen { stamp, request, action, payload }
    }

    /// A put that is answered with a stamp of its coordinator.
    pub(crate) fn put(&mut self, key: &str, client: u64, at: Range<u64>, ms: u64) -> Seen {
        self.write(Action::Put, key, client, at, ms)
    }

    /// A delete that is answered with a stamp of its coordinator.
    pub(crate) fn delete(&mut self, key: &str, client: u64, at: Range<u64>, ms: u64) -> Seen {
        self.write(Action::Delete, key, client, at, ms)
    }

    /// A put without an answer; no replica has it.
    pub(crate) fn lost_put(&mut self, key: &str, client: u64, at: Range<u64>) -> usize {
        let command = self.ask(key, Action::Put);
        self.operation(client, at, command, Reply::None)
    }

    /// A refused put; no replica has it.
    pub(crate) fn refused_put(
        &mut self,
        key: &str,
        client: u64,
        at: Range<u64>,
        code: ErrorCode,
    ) -> usize {
        let command = self.ask(key, Action::Put);
        self.operation(client, at, command, Reply::Error { code, kind: code.kind() })
    }

    /// The event that an operation wrote.
    pub(crate) fn event(&self, index: usize, stamp: Stamp) -> Event {
        let operation = &self.history.operations[index];
        let Command::Write { key, action, payload, .. } = &operation.command else {
            panic!("not a write")
        };
        Event {
            partition: 0,
            keyspace: KeyspaceId::of(KEYSPACE, Stamp::ZERO),
            key: key.clone(),
            stamp,
            request: operation.request,
            repeated: false,
            action: *action,
            attributes: Bytes::new(),
            payload: payload.clone(),
        }
    }

    /// The version that an operation wrote.
    pub(crate) fn seen(&self, index: usize, stamp: Stamp) -> Seen {
        let Event { stamp, request, action, payload, .. } = self.event(index, stamp);
        Seen { stamp, request, action, payload }
    }

    /// Adds the event to a replica's tables and change log.
    pub(crate) fn hold(&mut self, node: u64, event: &Event) {
        let replica = self.replica(node);
        replica.events.push(event.clone());
        let sequence = replica.changes.len() as u64 + 1;
        let (provenance, event) = (Provenance::Write, event.clone());
        replica.changes.push(Change {
            sequence,
            event,
            provenance,
            previous: starling_storage::Previous::Absent,
            again: None,
        });
        replica.change_range = (1, sequence + 1);
    }

    /// Puts what each replica has into the agreed log.
    pub(crate) fn cut(&mut self) {
        for replica in self.history.replicas.values_mut() {
            let changes = replica.changes.iter().cloned();
            let events = changes.zip(0..).map(|(change, offset)| {
                let marks = Marks::NONE;
                Logged { offset, marks, change }
            });
            let events: Vec<Logged> = events.collect();
            let Some(last) = events.last().map(|logged| &logged.change.event) else { continue };
            let (id, next) = (last.log(), events.len() as u64);
            let end = LogPosition { cuts: 1, next, up_to: last.stamp, ..LogPosition::default() };
            replica.logs.insert(id, LogSlice { first: 0, events, end });
        }
    }

    /// A replica, to be changed by a test.
    pub(crate) fn replica(&mut self, node: u64) -> &mut Replica {
        self.history.replicas.get_mut(&NodeId(node)).unwrap()
    }

    /// Removes an event from a replica's tables and change log.
    pub(crate) fn lose(&mut self, node: u64, stamp: Stamp) {
        let replica = self.replica(node);
        replica.events.retain(|event| event.stamp != stamp);
        replica.changes.retain(|change| change.event.stamp != stamp);
        for (sequence, change) in (1..).zip(&mut replica.changes) {
            change.sequence = sequence;
        }
        replica.change_range = (1, replica.changes.len() as u64 + 1);
    }

    /// A get of the newest version.
    pub(crate) fn get(&mut self, key: &str, client: u64, at: Range<u64>, seen: Option<Seen>) {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let command = Command::Get { key, at: None, level: None };
        self.operation(client, at, command, Reply::Value(seen));
    }

    /// A read of all versions.
    pub(crate) fn versions(&mut self, key: &str, client: u64, at: Range<u64>, versions: Vec<Seen>) {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let from = Stamp::ZERO;
        let command = Command::Versions { key, from, limit: 100, level: None };
        self.operation(client, at, command, Reply::Versions { versions, more: false });
    }

    /// A scan of the whole keyspace.
    pub(crate) fn scan(&mut self, client: u64, at: Range<u64>, rows: Vec<(&str, Seen)>) {
        let command = Command::Scan { prefix: Bytes::new(), after: None, limit: 100, level: None };
        let row = |(key, seen): (&str, Seen)| (Bytes::copy_from_slice(key.as_bytes()), seen);
        let rows = rows.into_iter().map(row).collect();
        self.operation(client, at, command, Reply::Rows { rows, end: None });
    }

    /// Adds an incident.
    pub(crate) fn incident(&mut self, at_us: u64, node: u64, what: IncidentKind) {
        self.history.incidents.push(Incident { at_us, node: NodeId(node), what });
        self.history.incidents.sort_by_key(|incident| incident.at_us);
    }

    /// Adds an item that a consumer of a node's change log received.
    pub(crate) fn tail(&mut self, at_us: u64, node: u64, subscription: u64, what: Tailed) {
        let item = TailItem { at_us, node: NodeId(node), log: LOG, subscription, what };
        self.history.tails.push(item);
    }

    /// A consumer receives the change at `sequence` of the node's change log.
    pub(crate) fn tail_change(&mut self, at_us: u64, node: u64, subscription: u64, sequence: u64) {
        let at = usize::try_from(sequence).unwrap() - 1;
        let event = self.replica(node).changes[at].event.clone();
        let Event { key, stamp, payload, .. } = event;
        let keyspace = KEYSPACE.to_owned();
        let what = Tailed::Change { sequence, keyspace, key, stamp, payload };
        self.tail(at_us, node, subscription, what);
    }

    pub(crate) fn finish(&self) -> History {
        self.history.clone()
    }

    /// Runs a checker.
    pub(crate) fn check(&self, checker: super::Checker) -> Vec<Violation> {
        let history = self.finish();
        checker(&Facts::new(&history))
    }

    /// Asserts that the checker finds nothing.
    pub(crate) fn passes(&self, checker: super::Checker) {
        let found = self.check(checker);
        assert!(found.is_empty(), "{found:#?}");
    }

    /// Asserts that the checker finds this and nothing else.
    pub(crate) fn fails(&self, checker: super::Checker, guarantee: Guarantee, what: &str) {
        let found = self.check(checker);
        assert!(!found.is_empty(), "nothing found");
        for violation in found {
            assert_eq!(violation.guarantee, guarantee, "{violation}");
            assert!(violation.what.contains(what), "{violation}");
        }
    }
}
