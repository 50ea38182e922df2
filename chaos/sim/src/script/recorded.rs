//! Scripts whose requests go into a [`History`], for the checkers to judge.
//!
//! Invariant: all requests of such a script are sent from here, so that the number of a request is
//! the index of its operation.

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId};
use starling_core::groups::records::GROUPS;
use starling_core::keyspaces::DEFAULT_KEYSPACE;
use starling_wire::{Action, Header, KeyspaceSetting, LogRetention, Request, Response};

use super::{CLIENT, Pending, Script, TIMEOUT_MS};
use crate::clients::{reply_of, wire};
use crate::history::{Command, History, KeyspaceFacts, LogPromise, Operation, Reply};
use crate::keyspaces;
use crate::moves::first_ring;
use crate::node::Settings;

/// How often [`Script::call_until_answered`] asks, and the pause in between, in milliseconds.
const CALLS_MAX: usize = 60;
const PAUSE_MS: u64 = 50;

impl Script {
    /// As [`Script::new`]. A node that panics is left to the checkers.
    pub(crate) fn recorded(seed: u64, nodes: u64) -> Self {
        Self::recorded_with(seed, nodes, |_| {})
    }

    /// As [`Self::recorded`], with other limits or settings of storage.
    pub(crate) fn recorded_with(seed: u64, nodes: u64, tune: impl FnOnce(&mut Settings)) -> Self {
        let mut script = Self::forming(seed, nodes);
        tune(&mut script.world.settings);
        let mut script = Self { is_recorded: true, ..script.formed() };
        let world = &mut script.world;
        let groups = [keyspaces::of_groups(world.nodes.len())];
        world.history.keyspaces.extend(keyspaces::facts(&world.settings.epoch, &groups));
        let first = first_ring(&world.history);
        world.history.note_ring(1, first);
        world.unnoted.push(GROUPS.to_owned());
        script
    }

    /// Lets `default` keep its logs for ever. Nothing must have been written yet.
    pub(crate) fn keep_logs_forever(&mut self) {
        self.alter(KeyspaceSetting::LogRetention(LogRetention::Forever)).log =
            LogPromise::new(LogRetention::Forever, None);
    }

    /// Lets `default` keep no history, so that a tombstone goes together with what it hides.
    pub(crate) fn keep_newest_only(&mut self) {
        self.alter(KeyspaceSetting::HistoryVersionsMax(Some(1))).retention.versions_max = Some(1);
    }

    /// Alters `default`, and returns what the checkers know of it.
    fn alter(&mut self, setting: KeyspaceSetting) -> &mut KeyspaceFacts {
        let settings = vec![setting].into();
        let alter = Request::KeyspaceAlter { name: DEFAULT_KEYSPACE.into(), settings };
        let answer = self.ask_as_operator(1, alter);
        assert!(matches!(answer, Response::KeyspaceAltered { .. }), "{answer:?}");
        self.run_ms(PAUSE_MS);
        self.world.history.keyspaces.get_mut(DEFAULT_KEYSPACE).expect("it exists")
    }

    /// The partition of the ring that a key of `default` belongs to.
    pub(crate) fn partition(&self, key: &str) -> u32 {
        let partition = self.world.history.ring_partition(DEFAULT_KEYSPACE, key.as_bytes());
        partition.expect("`default` exists")
    }

    /// The home replicas of a key of `default`.
    pub(crate) fn homes(&self, key: &str) -> Vec<u64> {
        let homes = self.world.history.homes(DEFAULT_KEYSPACE, self.partition(key));
        homes.iter().map(|home| home.0).collect()
    }

    /// Sends a request of a client that has seen `observed`. The payload of a put begins with its
    /// number.
    pub(crate) fn send_recorded(
        &mut self,
        id: u64,
        mut command: Command,
        observed: HybridTime,
    ) -> Pending {
        let header = Header { observed: observed.packed(), ..self.header(TIMEOUT_MS) };
        if let Command::Write { payload, action: Action::Put, .. } = &mut command {
            *payload =
                Bytes::from([format!("v{}", self.next_request).as_bytes(), payload].concat());
        }
        let is_of_group = matches!(command, Command::Commit { .. } | Command::Offset { .. });
        let keyspace = if is_of_group { GROUPS } else { DEFAULT_KEYSPACE };
        let pending = self.send(id, header, wire(keyspace, &command));
        self.world.history.operations.push(Operation {
            client: CLIENT,
            request: header.request,
            attempt: 0,
            coordinator: NodeId(id),
            observed: header.observed,
            until: 0,
            keyspace: keyspace.to_owned(),
            command,
            from_us: self.world.now_us,
            to_us: None,
            reply: Reply::None,
        });
        pending
    }

    /// Waits for an answer, and records it.
    pub(crate) fn reply(&mut self, pending: Pending) -> Reply {
        let reply = reply_of(self.wait(pending));
        let operation = &mut self.world.history.operations[pending.0];
        (operation.to_us, operation.reply) = (Some(self.world.now_us), reply.clone());
        reply
    }

    /// Asks a node, as a client that has seen `observed`.
    pub(crate) fn call_after(&mut self, id: u64, command: Command, observed: HybridTime) -> Reply {
        let pending = self.send_recorded(id, command, observed);
        self.reply(pending)
    }

    /// Asks a node.
    pub(crate) fn call(&mut self, id: u64, command: Command) -> Reply {
        self.call_after(id, command, HybridTime::ZERO)
    }

    /// Asks these nodes in turn for a while, until one answers without an error. Returns the last
    /// one that was asked.
    pub(crate) fn call_until_answered(&mut self, ids: &[u64], command: &Command) -> u64 {
        let mut last = ids[0];
        for (&id, _) in ids.iter().cycle().zip(0..CALLS_MAX) {
            last = id;
            if !matches!(self.call(id, command.clone()), Reply::Error { .. }) {
                break;
            }
            self.run_ms(PAUSE_MS);
        }
        last
    }

    /// Ends all faults, starts all nodes, and lets the cluster heal.
    pub(crate) fn finish(mut self) -> History {
        self.end_all(|_| true);
        self.lose_stalled();
        for id in self.nodes() {
            if !self.is_up(id) && !self.has_ended(id) {
                self.start(id);
            }
        }
        // The final reads are answered as in any other run.
        self.world.inbox = None;
        self.world.end();
        self.world.history
    }
}
