//! Golden transcripts of the log's protocol: what real cores send each other about one log.
//!
//! A line that begins with `>` is a command, and the lines below it are what follows:
//!
//! - `> put NODE` and `> put-if-absent NODE` write the one key, at that coordinator.
//! - `> stop NODE`, `> start NODE` and `> wipe NODE`, which starts it with an empty disk.
//! - `> lose-writes NODE`: from now on, no write or hint reaches it.
//! - `> pass MS`, or `> skip MS`, which shows no messages.
//! - `> logs` shows how far each node has the log.
//!
//! Nodes are named `a`, `b` and `c`, in the order in which they propose. A fourth is `d`.

mod backups;
mod producers;
mod ring;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

use starling_clock::{ClockConfig, DiskId, NodeId};
use starling_gossip::GossipConfig;
use starling_ring::{Epoch, Member, Partitions};
use starling_storage::{Config, CrashMode, Cut, Identity, LogId, SimDisk, Storage};
use starling_wire::codec::Blob;
use starling_wire::{Condition, Header, Request, RequestId, Response};

use super::rig::{FORMATS, START_MS, put};
use crate::base::limits::Limits;
use crate::local::executor::Writer;
use crate::peer::logs::{LogQuery, LogReply};
use crate::peer::{PeerMessage, ReadAnswer, ReadQuery};
use crate::{ConnectionId, Core, CoreConfig, Input, Instant, Now, Output};

const KEY: &str = "key";

struct Node {
    core: Core,
    writer: Writer,
}

#[derive(Default)]
struct Network {
    founders: u64,
    /// If there is one, it shows messages about the ring, instead of those about the log.
    ring: Option<ring::Observer>,
    ms: u64,
    nodes: BTreeMap<NodeId, Node>,
    disks: BTreeMap<NodeId, (DiskId, SimDisk)>,
    inputs: VecDeque<(NodeId, Input)>,
    /// The home replicas of the log, in order, and then any other node.
    homes: Vec<NodeId>,
    log: LogId,
    without_writes: BTreeSet<NodeId>,
    /// By sender and message number: which of its requests are shown.
    shown: BTreeMap<(NodeId, u64), Vec<bool>>,
    /// Numbers requests, runs and disks.
    last: u64,
    text: String,
}

impl Network {
    fn new(founders: u64) -> Self {
        let mut network = Self { founders, ..Self::default() };
        (1..=founders).for_each(|node| network.wipe(NodeId(node)));
        network.pass(3000);
        let core = &network.nodes[&NodeId(1)].core;
        let keyspace = core.keyspaces().get("default").unwrap();
        let partition = core.cluster().partitioning(keyspace).ring_partition_of(KEY.as_bytes());
        network.log = LogId { keyspace: keyspace.id, partition };
        network.homes =
            core.homes(keyspace, keyspace.settings.partition_of(KEY.as_bytes())).to_vec();
        let other = network.nodes.keys().find(|node| !network.homes.contains(node));
        network.homes.extend(other);
        network.text.clear();
        network
    }

    fn now(&self) -> Now {
        Now { mono: Instant(0).plus_ms(self.ms), wall_ms: START_MS + self.ms }
    }

    fn name(&self, node: NodeId) -> char {
        self.homes.iter().zip('a'..).find(|(home, _)| **home == node).map_or('?', |(_, name)| name)
    }

    fn wipe(&mut self, node: NodeId) {
        self.last += 1;
        self.disks.insert(node, (DiskId(self.last), SimDisk::new(self.last)));
        self.start(node);
    }

    fn start(&mut self, node: NodeId) {
        let (disk, files) = self.disks[&node].clone();
        let identity = Identity { cluster: "test".into(), node, disk };
        let config = Config { reserve_bytes: 64 << 10, ..Config::default() };
        let storage = Storage::open(Arc::new(files), config, identity).unwrap();
        let member = |node| Member { node: NodeId(node), zone: String::new(), weight: 1 };
        let members = (1..=self.founders).map(member).collect();
        let config = CoreConfig {
            cluster: "test".into(),
            node,
            disk,
            changes_end: storage.change_range().1,
            erasures: storage.erasure_report(),
            has_lost_data: false,
            joined: None,
            software: "test".into(),
            commit: String::new(),
            formats: FORMATS,
            epoch: Epoch::new(1, Partitions::new(16).unwrap(), members).unwrap(),
            addresses: (1..=self.founders)
                .map(|it| (NodeId(it), format!("node-{it}.test:4000")))
                .collect(),
            kafka: String::new(),
            gossip: GossipConfig::default(),
            clock: ClockConfig::default(),
            limits: Limits { floor_interval_ms: None, ..Limits::default() },
        };
        self.last += 1;
        let mut core = Core::new(config, &storage.metas(""), self.last << 32, self.now()).unwrap();
        core.observe_recovered(storage.recovered_stamp());
        let connected = |peer| Input::PeerConnected { peer, address: None, formats: FORMATS };
        for &other in self.nodes.keys() {
            self.inputs.extend([(node, connected(other)), (other, connected(node))]);
        }
        self.inputs.push_back((node, Input::Timeout));
        self.nodes.insert(node, Node { core, writer: Writer::new(storage) });
        self.run();
    }

    fn stop(&mut self, peer: NodeId) {
        self.nodes.remove(&peer).unwrap().writer.storage_mut().sync().unwrap();
        self.disks[&peer].1.restart(CrashMode::LoseUnsynced);
        self.inputs.extend(self.nodes.keys().map(|&node| (node, Input::PeerDisconnected { peer })));
        self.run();
    }

    fn write(&mut self, node: NodeId, expected: Option<Condition>) {
        let mut request = put(KEY, "value");
        if let Request::Write { condition, .. } = &mut request {
            *condition = expected;
        }
        self.request(node, request);
    }

    fn request(&mut self, node: NodeId, request: Request) {
        self.last += 1;
        let (connection, id) = (ConnectionId(1), self.last);
        let header = Header {
            request: RequestId { client: 9, sequence: id },
            attempt: 0,
            timeout_ms: 2000,
            epoch: 0,
            observed: 0,
            until: 0,
        };
        self.inputs.push_back((node, Input::Request { connection, id, header, request }));
        self.run();
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms {
            self.ms += 1;
            let now = self.now().mono;
            let is_due = |node: &Node| node.core.poll_timeout().is_some_and(|at| at <= now);
            let due = self.nodes.iter().filter(|(_, node)| is_due(node));
            self.inputs.extend(due.map(|(&node, _)| (node, Input::Timeout)));
            self.run();
        }
    }

    fn run(&mut self) {
        let now = self.now();
        while let Some((id, input)) = self.inputs.pop_front() {
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            node.core.handle(now, input);
            let outputs: Vec<Output> = std::iter::from_fn(|| node.core.poll_output()).collect();
            for output in outputs {
                self.carry_out(id, output);
            }
        }
    }

    fn carry_out(&mut self, from: NodeId, output: Output) {
        let next = match output {
            Output::Storage { ticket, request } => {
                let writer = &mut self.nodes.get_mut(&from).unwrap().writer;
                let answer = if request.is_write_lane() {
                    writer.execute(vec![(ticket, request)]).pop().unwrap().1
                } else {
                    writer.reader().execute(request)
                };
                (from, Input::StorageDone { ticket, answer })
            }
            Output::Peer { to, message: PeerMessage::Write { .. } }
                if self.without_writes.contains(&to) =>
            {
                return;
            }
            Output::Peer { to, message } => {
                self.show(from, to, &message);
                (to, Input::Peer { from, message })
            }
            Output::Produced { result, .. } => {
                let answer = producers::answer(&result);
                return writeln!(self.text, "{} answers: {answer}", self.name(from)).unwrap();
            }
            Output::Gossip { to, bytes } => (to, Input::Gossip { from, bytes }),
            Output::Answer { response, .. } => {
                let answer = match *response {
                    Response::Written { .. } => "written",
                    Response::Conflict { .. } => "conflict",
                    Response::KeyspaceCreated { .. } => "created",
                    other => &backups::answer(other),
                };
                return writeln!(self.text, "{} answers: {answer}", self.name(from)).unwrap();
            }
            _ => return,
        };
        self.inputs.push_back(next);
    }

    fn show(&mut self, from: NodeId, to: NodeId, message: &PeerMessage) {
        let said: Vec<String> = match message {
            _ if self.ring.is_some() => {
                self.ring.iter_mut().filter_map(|it| it.show(from, to, message)).collect()
            }
            PeerMessage::Logs { op, requests, copies, .. } => {
                let said: Vec<_> = requests.iter().map(|query| self.query(query)).collect();
                self.shown.insert((from, *op), said.iter().map(Option::is_some).collect());
                let copies = (!copies.is_empty()).then(|| format!("{} events", copies.len()));
                copies.into_iter().chain(said.into_iter().flatten()).collect()
            }
            PeerMessage::LogsDone { op, answers, .. } => {
                let shown = self.shown.remove(&(to, *op)).unwrap();
                let answers = answers.iter().chain(std::iter::repeat(&LogReply::Refused));
                answers.zip(shown).filter(|it| it.1).map(|(it, _)| self.reply(it)).collect()
            }
            PeerMessage::Judge { .. } => vec!["judge this write".into()],
            PeerMessage::Append { events, .. } => vec![format!("append {} events", events.len())],
            PeerMessage::Read { query: ReadQuery::Reached { next, .. }, .. } => {
                vec![format!("has the producer reached {next}?")]
            }
            PeerMessage::ReadDone { answer: ReadAnswer::Reached(next), .. } => {
                vec![format!("it has reached {next}")]
            }
            PeerMessage::Judged { .. } => vec!["judged".into()],
            _ => return,
        };
        if !said.is_empty() {
            let (from, to) = (self.name(from), self.name(to));
            writeln!(self.text, "{from} -> {to}: {}", said.join("; ")).unwrap();
        }
    }

    fn ballot(&self, (round, node): (u64, u64)) -> String {
        format!("{round}{}", self.name(NodeId(node)))
    }

    /// `None` if it is about another log.
    fn query(&self, query: &LogQuery) -> Option<String> {
        let log = query.clone().decode(crate::peer::logs::Receiver::default()).unwrap().log();
        log.is_none_or(|log| log == self.log).then(|| match query {
            LogQuery::Join { ballot, decided, .. } => {
                format!("prepare {} after cut {}", self.ballot(*ballot), decided.0)
            }
            LogQuery::Accept { ballot, number, cut, .. } => {
                format!("accept {} cut {number} of {} events", self.ballot(*ballot), events(cut))
            }
            LogQuery::AcceptAndDecide { ballot, number, cut, .. } => {
                let ballot = self.ballot(*ballot);
                format!("accept and decide {ballot} cut {number} of {} events", events(cut))
            }
            LogQuery::Offer { ballot, number, cut, .. } => {
                format!("offer {} cut {number} of {} events", self.ballot(*ballot), events(cut))
            }
            LogQuery::Decide { number, .. } => format!("cut {number} is decided"),
            LogQuery::Events { stamps, .. } => format!("send {} events", events(stamps)),
            LogQuery::Restore { first, events, end, .. } => {
                let end = if end.is_some() { ", the last" } else { "" };
                format!("restore {} events from {first}{end}", events.len())
            }
            LogQuery::Newest { .. } => "what is newest?".into(),
            LogQuery::Read { from, .. } => format!("read from {from}"),
            LogQuery::Advance { number, .. } => format!("advance to cut {number}"),
            other => format!("{other:?}").to_lowercase(),
        })
    }

    fn reply(&self, reply: &LogReply) -> String {
        match reply {
            LogReply::Report { position, pending, .. } => {
                format!("at cut {}, {} pending", position.0, events(pending))
            }
            LogReply::Newer(ballot) => format!("promised {}", self.ballot(*ballot)),
            LogReply::Lacks(stamps) => format!("lacks {} events", events(stamps)),
            LogReply::Newest(stamps) => format!("has {} keys", stamps.iter().flatten().count()),
            LogReply::At(position) => format!("at cut {}", position.0),
            LogReply::Decided(position) => format!("decided cut {}", position.0),
            LogReply::Events(events) => format!("{} events", events.len()),
            LogReply::Page { first, events, .. } => format!("{} events from {first}", events.len()),
            LogReply::Floors(floors) => format!("{} floors", floors.len()),
            other => format!("{other:?}").to_lowercase(),
        }
    }

    fn show_logs(&mut self) {
        for (home, name) in self.homes.iter().zip('a'..) {
            let Some(node) = self.nodes.get(home) else { continue };
            let end = node.writer.storage().view().log(self.log, 0, 1, 1).unwrap().end;
            writeln!(self.text, "{name} has {} events in {} cuts", end.next, end.cuts).unwrap();
        }
    }

    fn step(&mut self, command: &str) {
        let (verb, argument) = command.split_once(' ').unwrap_or((command, ""));
        let node = self.homes.iter().zip(["a", "b", "c", "d"]).find(|(_, name)| *name == argument);
        let (node, ms) = (node.map(|(node, _)| *node), argument.parse::<u64>());
        match (verb, node, ms) {
            ("put", Some(node), _) => self.write(node, None),
            ("put-if-absent", Some(node), _) => self.write(node, Some(Condition::Absent)),
            ("stop", Some(node), _) => self.stop(node),
            ("start", Some(node), _) => self.start(node),
            ("wipe", Some(node), _) => self.wipe(node),
            ("lose-writes", Some(node), _) => _ = self.without_writes.insert(node),
            ("pass", _, Ok(ms)) => self.pass(ms),
            ("skip", _, Ok(ms)) => {
                let shown = self.text.len();
                self.pass(ms);
                self.text.truncate(shown);
            }
            ("logs", ..) => self.show_logs(),
            _ => panic!("{command:?} is no command"),
        }
    }
}

fn events(cut: &Blob) -> usize {
    Cut::decode(cut).unwrap().0.events.len()
}

/// Runs the commands of a transcript, and compares. `UPDATE=1 cargo test` rewrites it instead: read
/// the diff before you commit it.
fn check(name: &str, mut network: Network, step: fn(&mut Network, &str)) {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("src/tests/transcripts/{name}.txt"));
    let expected = std::fs::read_to_string(&path).unwrap();
    for line in expected.lines().filter(|line| line.starts_with(['>', '#'])) {
        writeln!(network.text, "{line}").unwrap();
        if let Some(command) = line.strip_prefix("> ") {
            step(&mut network, command);
        }
    }
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, network.text).unwrap();
    } else {
        assert_eq!(network.text, expected, "{name}");
    }
}

#[test]
fn transcripts() {
    for name in
        ["cut", "takeover", "missing-events", "catch-up", "new-disk", "conditional", "offer"]
    {
        check(name, Network::new(3), Network::step);
    }
}
