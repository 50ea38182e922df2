//! [`Rig`]: drives a core, executes its storage requests, and keeps its other outputs for the test.

use std::sync::Arc;

use starling_clock::{ClockConfig, DiskId, NodeId};
use starling_gossip::GossipConfig;
use starling_ring::{Epoch, Member, Partitions};
use starling_storage::{Config, Event, Identity, SimDisk, Storage};
use starling_wire::codec::{Blob, WireAttributes};
use starling_wire::{
    Action, ErrorCode, Header, KeyspaceSettings, Level, Request, RequestId, Response,
};

use crate::base::limits::Limits;
use crate::local::executor::{Reader, Writer};
use crate::local::storage::{StorageAnswer, StorageFailure, StorageRequest};
use crate::peer::{PeerMessage, ReadAnswer, ReadQuery, WriteOutcome};
use crate::topology::disks::{DiskTable, Installed, Stage};
use crate::*;

pub(super) const START_MS: u64 = 1_700_000_000_000;

/// Selects the requests that storage fails.
pub(super) type Chosen = fn(&StorageRequest) -> bool;

/// The core and its surroundings.
pub(super) struct Rig {
    pub(super) core: Core,
    disk: SimDisk,
    pub(super) writer: Writer,
    pub(super) reader: Reader,
    pub(super) now: Now,
    config: CoreConfig,
    /// Requests that storage does not answer until `hold` is unset.
    pub(super) held: Vec<(Ticket, StorageRequest)>,
    pub(super) hold: bool,
    /// Storage fails the selected requests in this way.
    pub(super) fail: Option<(Chosen, StorageFailure)>,
    /// Outputs other than storage requests.
    pub(super) outputs: Vec<Output>,
    next_request: u64,
}

fn open(disk: &SimDisk, node: NodeId) -> Storage {
    let identity = Identity { cluster: "test".into(), node, disk: DiskId(node.0) };
    // Filling the default reserve would take most of a test's time.
    let config = Config { reserve_bytes: 64 << 10, ..Config::default() };
    Storage::open(Arc::new(disk.clone()), config, identity).unwrap()
}

/// The table of disks in a cluster whose nodes have all met.
pub(super) fn disks(nodes: u64) -> DiskTable {
    let mut table = DiskTable::default();
    for node in 1..=nodes {
        let (disk, stage) = (DiskId(node), Stage::Complete);
        table.merge(NodeId(node), Installed { generation: 1, disk, stage, changes: 1 });
    }
    table
}

/// The formats of all nodes.
pub(super) const FORMATS: NodeFormats = NodeFormats::at(format::NEWEST);

impl Rig {
    /// Node 1 of a cluster of `nodes`, which has met all others before; none is connected.
    pub(super) fn new(nodes: u64, limits: Limits) -> Self {
        let mut rig = Self::make(nodes, limits);
        rig.run();
        rig.vouch();
        rig
    }

    fn make(nodes: u64, limits: Limits) -> Self {
        let member = |node| Member { node: NodeId(node), zone: String::new(), weight: 1 };
        let members: Vec<_> = (1..=nodes).map(member).collect();
        let address = |node| format!("127.0.0.1:{}", 4000 + node);
        let config = CoreConfig {
            cluster: "test".into(),
            node: NodeId(1),
            disk: DiskId(1),
            changes_end: 1,
            erasures: starling_storage::ErasureReport::default(),
            has_lost_data: false,
            joined: None,
            software: "test".into(),
            commit: String::new(),
            formats: FORMATS,
            epoch: Epoch::new(1, Partitions::new(16).unwrap(), members).unwrap(),
            addresses: (1..=nodes).map(|node| (NodeId(node), address(node))).collect(),
            kafka: String::new(),
            gossip: GossipConfig::default(),
            clock: ClockConfig::default(),
            limits,
        };
        let now = Now { mono: Instant(0), wall_ms: START_MS };
        let disk = SimDisk::new(7);
        let mut writer = Writer::new(open(&disk, NodeId(1)));
        let known =
            StorageRequest::Meta { name: META_DISKS.to_owned(), value: disks(nodes).encode() };
        writer.execute(vec![(Ticket(0), known)]);
        let metas = writer.storage().metas("");
        Self {
            core: Core::new(config.clone(), &metas, 1, now).unwrap(),
            reader: writer.reader(),
            disk,
            writer,
            now,
            config,
            held: Vec::new(),
            hold: false,
            fail: None,
            outputs: Vec::new(),
            next_request: 0,
        }
    }

    /// Restarts the process without a graceful stop; the others answer it.
    pub(super) fn restart(self) -> Self {
        let mut rig = self.restart_alone();
        rig.vouch();
        rig
    }

    /// Restarts the process; nobody answers it.
    pub(super) fn restart_alone(self) -> Self {
        let Self { disk, now, config, writer, reader, .. } = self;
        drop((writer, reader));
        disk.restart(starling_storage::CrashMode::LoseUnsynced);
        let writer = Writer::new(open(&disk, NodeId(1)));
        let metas = writer.storage().metas("");
        let mut core = Core::new(config.clone(), &metas, 2, now).unwrap();
        core.observe_recovered(writer.storage().recovered_stamp());
        let mut rig = Self {
            core,
            reader: writer.reader(),
            disk,
            writer,
            now,
            config,
            held: Vec::new(),
            hold: false,
            fail: None,
            outputs: Vec::new(),
            next_request: 1000,
        };
        rig.run();
        rig
    }

    /// The others confirm that this node's disk was not replaced.
    fn vouch(&mut self) {
        let nodes = self.config.addresses.len() as u64;
        for node in 2..=nodes {
            let disks = disks(nodes).to_wire().into();
            self.say(
                node,
                PeerMessage::DisksKept {
                    admitted: true,
                    time: 0,
                    keyspaces: Stamp::ZERO.into(),
                    disks,
                },
            );
        }
        assert!(self.core.disks().is_complete());
    }

    /// The ring partition of a key.
    pub(super) fn place(&self, keyspace: &str, key: &[u8]) -> u32 {
        let keyspace = self.core.keyspaces().get(keyspace).expect("it exists");
        self.core.cluster().partitioning(keyspace).ring_partition_of(key)
    }

    /// Executes storage requests until there are none.
    pub(super) fn run(&mut self) {
        loop {
            let mut batch = if self.hold { Vec::new() } else { std::mem::take(&mut self.held) };
            while let Some(output) = self.core.poll_output() {
                match output {
                    Output::Storage { ticket, request } if self.hold => {
                        self.held.push((ticket, request));
                    }
                    Output::Storage { ticket, request } => batch.push((ticket, request)),
                    // Connected peers know the disks already.
                    Output::Peer { message: PeerMessage::Disks { .. }, .. } => {}
                    other => self.outputs.push(other),
                }
            }
            if batch.is_empty() {
                return;
            }
            for (ticket, request) in batch {
                let answer = self.execute(ticket, request);
                self.core.handle(self.now, Input::StorageDone { ticket, answer });
            }
        }
    }

    fn execute(&mut self, ticket: Ticket, request: StorageRequest) -> StorageAnswer {
        if let Some((chosen, failure)) = self.fail
            && chosen(&request)
        {
            return StorageAnswer::Failed(failure);
        }
        if request.is_write_lane() {
            let mut answers = self.writer.execute(vec![(ticket, request)]);
            return answers.pop().unwrap().1;
        }
        self.reader.execute(request)
    }

    /// Syncs storage.
    pub(super) fn sync(&mut self) {
        self.writer.storage_mut().sync().unwrap();
    }

    /// Tells the core where the change log ends, and returns that.
    pub(super) fn publish(&mut self) -> u64 {
        let (_, end) = self.writer.storage().change_range();
        self.input(Input::ChangesGrew { end });
        end
    }

    pub(super) fn input(&mut self, input: Input) {
        self.core.handle(self.now, input);
        self.run();
    }

    /// Lets time pass, and wakes the core when it asks for that.
    pub(super) fn pass(&mut self, ms: u64) {
        let end = self.now.mono.plus_ms(ms);
        while let Some(at) = self.core.poll_timeout().filter(|at| *at <= end) {
            let passed = at.since_ms(self.now.mono);
            self.now = Now { mono: at.max(self.now.mono), wall_ms: self.now.wall_ms + passed };
            self.input(Input::Timeout);
        }
        let passed = end.since_ms(self.now.mono);
        self.now = Now { mono: end, wall_ms: self.now.wall_ms + passed };
    }

    /// Like [`Self::pass`], while the connected peers answer pings, so that none of them is
    /// degraded.
    pub(super) fn pass_with_pings(&mut self, ms: u64) {
        for passed in (0..ms).step_by(100) {
            let kernel = &mut self.core.kernel;
            kernel.cluster.members().for_each(|node| kernel.membership.handle_answer(node));
            self.pass(100.min(ms - passed));
        }
    }

    /// Connects a peer, which reports its time.
    pub(super) fn connect(&mut self, node: u64) {
        self.input(Input::PeerConnected { peer: NodeId(node), address: None, formats: FORMATS });
        self.tell_time(node, 0);
    }

    /// A peer reports its time; its clocks are ahead by this much.
    pub(super) fn tell_time(&mut self, node: u64, ahead_ms: i64) {
        let time_ms = self.now.wall_ms.saturating_add_signed(ahead_ms);
        let message = PeerMessage::Time { wall_ms: time_ms, time_ms, age_ms: time_ms };
        self.say(node, message);
    }

    /// Sends a request; returns its id.
    pub(super) fn send(&mut self, header: Header, request: Request) -> u64 {
        self.next_request += 1;
        let (connection, id) = (ConnectionId(1), self.next_request);
        self.input(Input::Request { connection, id, header, request });
        id
    }

    /// The answer to a request, if there is one; there is never another.
    pub(super) fn answer(&mut self, id: u64) -> Option<Response> {
        let is_it = |output: &Output| matches!(output, Output::Answer { id: of, .. } if *of == id);
        assert!(self.outputs.iter().filter(|output| is_it(output)).count() <= 1);
        let at = self.outputs.iter().position(is_it)?;
        match self.outputs.remove(at) {
            Output::Answer { response, .. } => Some(*response),
            other => panic!("{other:?}"),
        }
    }

    /// Sends a request that this node answers on its own.
    pub(super) fn ask(&mut self, request: Request) -> Response {
        let header = self.header();
        let id = self.send(header, request);
        self.answer(id).expect("answered at once")
    }

    /// Sends a request that must be refused.
    pub(super) fn code(&mut self, header: Header, request: Request) -> ErrorCode {
        let id = self.send(header, request);
        code_of(self.answer(id).expect("answered at once"))
    }

    pub(super) fn header(&self) -> Header {
        let request = RequestId { client: 9, sequence: self.next_request + 1 };
        Header { request, attempt: 0, timeout_ms: 2000, epoch: 0, observed: 0, until: 0 }
    }

    /// Takes the messages to a peer, except those with the time and about logs.
    pub(super) fn messages(&mut self, node: u64) -> Vec<PeerMessage> {
        let mut messages = Vec::new();
        self.outputs.retain(|output| match output {
            Output::Peer { to, message } if *to == NodeId(node) => {
                if !matches!(
                    message,
                    PeerMessage::Time { .. } | PeerMessage::Times { .. } | PeerMessage::Logs { .. }
                ) {
                    messages.push(message.clone());
                }
                false
            }
            _ => true,
        });
        messages
    }

    /// Takes the only write to a peer: its op, whether it is direct, and its event.
    pub(super) fn write_to(&mut self, node: u64) -> (u64, bool, Event) {
        match &self.messages(node)[..] {
            [PeerMessage::Write { op, direct, events, .. }] => {
                (*op, *direct, Event::decode(&events[0].0).unwrap().0)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Takes the only query to a peer.
    pub(super) fn read_to(&mut self, node: u64) -> (u64, ReadQuery) {
        match &self.messages(node)[..] {
            [PeerMessage::Read { op, query, .. }] => (*op, query.clone()),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn say(&mut self, node: u64, message: PeerMessage) {
        self.input(Input::Peer { from: NodeId(node), message });
    }

    pub(super) fn written(&mut self, node: u64, op: u64, outcome: WriteOutcome) {
        self.say(node, PeerMessage::Written { op, outcomes: vec![outcome].into() });
    }

    pub(super) fn read_done(&mut self, node: u64, op: u64, answer: ReadAnswer) {
        self.say(node, PeerMessage::ReadDone { op, answer });
    }

    /// The number of hints that storage holds for a node.
    pub(super) fn hints(&self, node: u64) -> u64 {
        let targets = self.writer.storage().hint_targets();
        let found = targets.iter().find(|(target, ..)| *target == NodeId(node));
        found.map_or(0, |(_, pending, _)| *pending)
    }
}

pub(super) fn code_of(response: Response) -> ErrorCode {
    match response {
        Response::Error(error) => {
            assert!(!error.message.is_empty());
            error.code
        }
        other => panic!("{other:?}"),
    }
}

pub(super) fn blob(text: &str) -> Blob {
    Blob(text.as_bytes().to_vec().into())
}

pub(super) fn put(key: &str, payload: &str) -> Request {
    put_at(key, payload, None)
}

pub(super) fn put_at(key: &str, payload: &str, level: Option<Level>) -> Request {
    Request::Write {
        keyspace: "default".into(),
        key: blob(key),
        action: Action::Put,
        attributes: WireAttributes::default(),
        payload: blob(payload),
        level,
        durability: None,
        condition: None,
    }
}

pub(super) fn get(key: &str) -> Request {
    Request::Get { keyspace: "default".into(), key: blob(key), at: None, level: None }
}

pub(super) fn settings(name: &str, replication: u8) -> KeyspaceSettings {
    KeyspaceSettings { name: name.into(), replication, ..KeyspaceSettings::default() }
}
