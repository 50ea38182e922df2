//! What a script does to the ring: nodes join, and an operator gives commands.

use starling_clock::NodeId;
use starling_core::keyspaces::DEFAULT_KEYSPACE;
use starling_storage::{Traffic, Work};
use starling_wire::{Request, Response, RingEdit, RingPhase, RingRequest};

use super::Script;
use crate::history::{RingFacts, Sides};
use crate::moves::{RING_OPERATOR, request_of};

/// How often [`Script::edit`] asks, and the pause in between, in milliseconds.
const EDITS_MAX: usize = 100;
const PAUSE_MS: u64 = 100;

impl Script {
    /// Lets a new node join in this zone, waits until its disk is admitted, and returns its id.
    pub fn join(&mut self, zone: &str) -> u64 {
        let NodeId(id) = self.world.add_node(zone);
        self.run_until(|script| script.is_up(id) && script.core(id).disks().is_complete());
        id
    }

    /// Sends a request about the ring to a running node, and waits for the answer.
    pub fn ask_ring(&mut self, id: u64, request: RingRequest) -> Response {
        self.ask_as_operator(id, Request::Ring(request))
    }

    /// Sends a request that is none of the script's client, and waits for the answer.
    pub(crate) fn ask_as_operator(&mut self, id: u64, request: Request) -> Response {
        let number = self.send_as_operator(id, request);
        let is_answered = |script: &Self| {
            script.world.ring_operator.answer.as_ref().is_some_and(|(of, _)| *of == number)
        };
        self.run_until(is_answered);
        self.world.ring_operator.answer.take().map(|(_, response)| response).expect("it is there")
    }

    /// Returns the number of the request.
    fn send_as_operator(&mut self, id: u64, request: Request) -> u64 {
        self.running(id);
        let (node, number) = (self.index(id), self.world.next_number());
        self.world.ask_ring(Some(node), (RING_OPERATOR, number), request);
        number
    }

    /// Sends an edit of the target with all consent, and does not wait.
    pub(crate) fn send_edit(&mut self, id: u64, edit: RingEdit) {
        self.send_as_operator(id, Request::Ring(request_of(edit)));
    }

    /// Edits the target with all consent, and repeats that until it succeeds.
    ///
    /// # Panics
    /// If it never does.
    pub fn edit(&mut self, id: u64, edit: RingEdit) {
        let request = request_of(edit);
        for attempt in 1.. {
            match self.ask_ring(id, request.clone()) {
                Response::Ring(_) => return,
                other => assert!(attempt < EDITS_MAX, "{other:?} to {request:?}"),
            }
            self.run_ms(PAUSE_MS);
        }
    }

    /// The latest epoch that any node has installed.
    pub fn ring(&self) -> &RingFacts {
        self.world.ring()
    }

    /// The epoch of a running node.
    pub fn epoch(&self, id: u64) -> u64 {
        self.core(id).cluster().epoch().number()
    }

    /// Lets time pass until the first node has installed an epoch in this phase.
    pub fn run_until_phase(&mut self, phase: RingPhase) {
        self.run_until(|script| script.ring().phase == phase);
    }

    /// Lets time pass until no change is in progress or due, and former members have ended.
    pub fn settle(&mut self) {
        self.run_until(|script| script.world.is_ring_settled());
    }

    /// The old and the new replicas of a key of `default`, in the latest epoch.
    pub fn sides(&self, key: &str) -> (Vec<u64>, Vec<u64>) {
        let partitioning = self.world.history.keyspaces[DEFAULT_KEYSPACE].partitioning;
        let partition = partitioning.ring_partition_of(key.as_bytes());
        let Sides { old, new } = &self.ring().sides[DEFAULT_KEYSPACE][partition as usize];
        (old.iter().map(|node| node.0).collect(), new.iter().map(|node| node.0).collect())
    }

    /// Kills a node for good, so that it can be declared dead.
    pub fn lose(&mut self, id: u64) {
        self.world.give_up(self.index(id), false);
    }

    /// Whether a node has ended for good.
    pub fn has_ended(&self, id: u64) -> bool {
        self.world.nodes[self.index(id)].is_gone
    }

    /// How often the disks of all nodes have been synced.
    pub fn syncs(&self) -> u64 {
        self.world.nodes.iter().map(|node| node.disk.syncs()).sum()
    }

    /// The bytes that a kind of work has read from the present disks of all nodes, and written to them.
    pub fn disk_traffic(&self, work: Work) -> Traffic {
        let all = || self.world.nodes.iter().map(|node| node.disk.traffic(work));
        Traffic {
            read: all().map(|traffic| traffic.read).sum(),
            written: all().map(|traffic| traffic.written).sum(),
        }
    }

    /// How many packets of gossip nodes have sent.
    pub fn gossip_packets(&self) -> u64 {
        self.world.gossip_packets
    }

    /// How many messages nodes have sent to each other, without gossip, and how many of them were
    /// about the ring.
    pub fn messages(&self) -> (u64, u64) {
        (self.world.messages, self.world.ring_messages)
    }
}
